//! The log records and metrics of one running job.

use std::{collections::BTreeMap, mem, time::Duration};

use slog::{debug, info, warn};

use super::{ENTRIES_MAX, changes::JobSubscription};
use crate::{
    client::Session,
    id::Zxid,
    path::Path,
    service::{
        Term,
        inner::Inner,
        meter::{Counted, Meter, Metric},
        operating::{RecentFailure, SessionRecord},
        term::Loss,
    },
};

/// The purpose of a claim, which decides what is logged about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::service) enum Role {
    /// A lock or permits, with the label of the recipe.
    Lock(&'static str),
    Leadership,
    /// The leadership of a schedule, which can move every few seconds.
    Scheduler,
    /// A scheduled run, under the claim of its leader.
    Run,
    Membership,
    Partition,
}

pub(super) struct RunningJob {
    pub(super) term: Term,
    pub(super) role: Role,
    /// The checksum of its recipe, if that has a queue of waiters.
    pub(super) queue: Option<u32>,
    pub(super) subscription: Option<JobSubscription>,
    began: Duration,
    /// Whether its znode is noticeably older than the job.
    has_waited: bool,
    /// The poll that was in progress at the last check, and the time at which it was first seen.
    poll: Option<(u64, Duration)>,
    stall: Option<Counted>,
    is_loss_reported: bool,
}

/// A change that is due to be logged.
pub(super) struct Notice {
    term: Term,
    role: Role,
    change: Change,
}

enum Change {
    Lost(Loss),
    Stalled,
    /// The job has run again, after a stall of this length.
    Resumed(Duration),
}

impl RunningJob {
    pub(super) fn begin(term: Term, role: Role, waited: Duration) -> Self {
        let path = term.path();
        let token = term.token().as_u64();
        if role == Role::Leadership {
            info!(term.logger(), "acquired a leadership"; "path" => %path, "token" => token);
        } else {
            debug!(term.logger(), "a job has begun"; "path" => %path, "token" => token);
        }
        Self {
            began: term.client().now(),
            queue: match role {
                Role::Lock(_) | Role::Leadership | Role::Scheduler => {
                    Some(RecentFailure::checksum_of(&role.root(term.path())))
                }
                Role::Run | Role::Membership | Role::Partition => None,
            },
            term,
            role,
            has_waited: waited >= BRIEF && !matches!(role, Role::Membership | Role::Partition),
            subscription: None,
            poll: None,
            stall: None,
            is_loss_reported: false,
        }
    }

    pub(super) fn end(mut self, service: &Inner) {
        let now = service.client.now();
        self.check(service, now).into_iter().flatten().for_each(Notice::log);
        if self.role != Role::Leadership || self.is_loss_reported {
            return;
        }
        let why = if service.drain.begun.get().is_some() {
            "the service is shutting down"
        } else {
            service.fitness.obstacle(self.term.path()).unwrap_or("the job has ended")
        };
        info!(self.term.logger(), "gave up a leadership";
            "path" => %self.term.path(), "why" => why);
    }

    pub(super) fn check(&mut self, service: &Inner, now: Duration) -> [Option<Notice>; 2] {
        let changes = [self.check_claim(service), self.check_poll(now)];
        changes.map(|change| {
            Some(Notice { change: change?, term: self.term.clone(), role: self.role })
        })
    }

    fn check_claim(&mut self, service: &Inner) -> Option<Change> {
        if self.role == Role::Run || service.closing.get().is_some() {
            return None;
        }
        let loss = self.term.loss()?;
        (!mem::replace(&mut self.is_loss_reported, true)).then_some(Change::Lost(loss))
    }

    fn check_poll(&mut self, now: Duration) -> Option<Change> {
        let current = self.term.poll_in_progress();
        match self.poll {
            Some((poll, since)) if current == Some(poll) => {
                let is_new = self.stall.is_none() && now.saturating_sub(since) >= STALL_MIN;
                is_new.then(|| {
                    self.stall = Some(self.role.meter(self.term.path()).count(&STALLED));
                    Change::Stalled
                })
            }
            earlier => {
                self.poll = current.map(|poll| (poll, now));
                let (_, since) = self.stall.take().and(earlier)?;
                Some(Change::Resumed(now.saturating_sub(since)))
            }
        }
    }

    /// Returns whether the passing of time alone can change what is reported of this job.
    pub(super) fn is_timed(&self) -> bool {
        self.role == Role::Run || self.poll.is_some()
    }

    /// Returns whether the record names this job even while it is at rest.
    pub(super) fn is_always_described(&self) -> bool {
        self.has_waited
    }

    pub(super) fn is_of(&self, session: &Session) -> bool {
        self.term.session().id == session.id()
    }

    /// Adds the times at which the job has begun and has stalled. A brief job costs no write.
    pub(super) fn describe(&self, record: &mut SessionRecord, now: Duration) {
        let claim = self.term.ownership().token();
        let add = |entries: &mut BTreeMap<Zxid, Duration>, time| {
            let has_room = entries.len() < ENTRIES_MAX;
            entries.extend(has_room.then_some((claim, time)));
            has_room
        };
        if self.role == Role::Run && now.saturating_sub(self.began) >= BRIEF {
            add(&mut record.running, self.began);
        }
        if self.has_waited || self.is_contended(record, now) {
            record.is_truncated |= !add(&mut record.held, self.began);
        }
        if let Some((_, since)) = self.poll.filter(|_| self.stall.is_some()) {
            add(&mut record.stalled, since);
        }
    }

    /// Returns whether a reader of `record` would wrongly take the claim for one that was just
    /// granted, unless it is listed.
    fn is_contended(&self, record: &SessionRecord, now: Duration) -> bool {
        now.saturating_sub(self.began) >= BRIEF
            && self.queue.is_some_and(|checksum| record.contended.contains(&checksum))
    }
}

impl Notice {
    pub(super) fn log(self) {
        let logger = self.term.logger();
        let path = self.term.path();
        match self.change {
            Change::Lost(loss) => {
                let meter = self.role.meter(path);
                let why = loss.description();
                // The membership reports what affects all partitions of the group.
                if self.role == Role::Partition && loss != Loss::Deleted {
                    return debug!(logger, "lost a partition"; "path" => %path, "why" => why);
                }
                meter.add(&LOSSES, Some(("cause", loss.label())), 1);
                warn!(logger, "lost {}", self.role.claim(); "path" => %path, "why" => why);
            }
            Change::Stalled => warn!(logger, "a job is stalled: it has blocked its thread for \
                {STALL_MIN:?}, and with it all jobs of the same task. Move blocking work to \
                another thread"; "path" => %path),
            Change::Resumed(stall) => {
                info!(logger, "a stalled job has resumed"; "path" => %path, "after" => ?stall);
            }
        }
    }
}

impl Role {
    fn claim(self) -> &'static str {
        match self {
            Self::Lock(_) => "a lock",
            Self::Leadership => "a leadership",
            Self::Scheduler | Self::Run => "the leadership of a schedule",
            Self::Membership => "the partitions of a group",
            Self::Partition => "a partition",
        }
    }

    /// Returns the series of the recipe to which a term with this `path` belongs.
    pub(in crate::service) fn meter(self, path: &Path) -> Meter {
        let recipe = match self {
            Self::Lock(recipe) => recipe,
            Self::Leadership => "election",
            Self::Scheduler | Self::Run => "schedule",
            Self::Membership | Self::Partition => "partitions",
        };
        Meter::new(recipe, &self.root(path))
    }

    /// Returns the path of the recipe to which a term with this `path` belongs.
    pub(in crate::service) fn root(self, path: &Path) -> Path {
        let depth = match self {
            Self::Lock(_) | Self::Leadership | Self::Membership => 0,
            Self::Scheduler | Self::Run => 1,
            Self::Partition => 2,
        };
        let root = (0..depth).try_fold(path.clone(), |path, _| path.parent());
        root.unwrap_or_else(|| path.clone())
    }

    /// Creates the series of losses before the first one.
    pub(in crate::service) fn prepare_losses(self, path: &Path) {
        let meter = self.meter(path);
        for loss in Loss::ALL {
            meter.add(&LOSSES, Some(("cause", loss.label())), 0);
        }
    }
}

const LOSSES: Metric = Metric::new("quorate_recipe_losses_total", "claims that jobs have lost");
const STALLED: Metric = Metric::new("quorate_jobs_stalled", "async jobs that block their threads");

/// The precision of the ages that an operator sees.
pub(super) const BRIEF: Duration = Duration::from_secs(1);
/// The length of one poll from which an async job counts as stalled.
const STALL_MIN: Duration = Duration::from_secs(5);
