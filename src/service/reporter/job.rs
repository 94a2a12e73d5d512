//! The log records and metrics of one running job, and its lines in the report of the session.

use std::{collections::BTreeMap, time::Duration};

use slog::{debug, info, warn};

use super::{ENTRIES_MAX, changes::JobSubscription, draft::Draft};
use crate::{
    base::{id::Zxid, path::Path},
    client::Session,
    service::{
        Term,
        inner::Inner,
        meter::{Counted, Meter, Metric},
        operating::recipe_checksum,
        term::Loss,
    },
};

/// The purpose of a claim, which decides what is logged about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::service) enum ClaimRole {
    /// A lock or semaphore permits, with the recipe's label in the metrics.
    Lock(&'static str),
    /// The leadership of an election.
    Leadership,
    /// The leadership of a schedule, which can move every few seconds.
    Scheduler,
    /// A scheduled run, under the claim of its leader.
    Run,
    /// The membership in a group, under which the jobs of its partitions run.
    Membership,
    /// One partition of a group.
    Partition,
}

/// The reporter's state for one job.
pub(super) struct RunningJob {
    pub(super) term: Term,
    pub(super) role: ClaimRole,
    /// The checksum of the recipe's path, if the recipe has a queue of waiters.
    pub(super) recipe_checksum: Option<u32>,
    /// Tells the reporter when the job needs another check.
    pub(super) subscription: Option<JobSubscription>,
    began_at: Duration,
    /// Whether the job has waited for its claim. The claim's znode is then noticeably older than
    /// the job, so that the report must state the job's age.
    pub(super) has_waited: bool,
    /// The number of the poll that was in progress at the last check, and the time at which a check
    /// first saw it.
    poll: Option<(u64, Duration)>,
    /// Counts the job in the gauge of stalled jobs, for as long as it is stalled.
    stall: Option<Counted>,
    is_loss_reported: bool,
}

/// A change of a job that has yet to be logged. The caller logs it after releasing its locks.
pub(super) struct JobEvent {
    term: Term,
    role: ClaimRole,
    change: Change,
}

enum Change {
    Lost(Loss),
    Stalled,
    /// The job has run again, after a stall of this length.
    Resumed(Duration),
}

impl RunningJob {
    /// Logs the start of a job that has waited for its claim for `waited`.
    pub(super) fn begin(term: Term, role: ClaimRole, waited: Duration) -> Self {
        let path = term.path();
        let token = term.token().as_u64();
        // The other jobs can begin many times a second, which would flood the log.
        if role == ClaimRole::Leadership {
            info!(term.logger(), "acquired a leadership"; "path" => %path, "token" => token);
        } else {
            debug!(term.logger(), "a job has begun"; "path" => %path, "token" => token);
        }

        let began_at = term.client().now();
        let recipe_checksum = match role {
            ClaimRole::Lock(_) | ClaimRole::Leadership | ClaimRole::Scheduler => {
                Some(recipe_checksum(&role.root(term.path())))
            }
            ClaimRole::Run | ClaimRole::Membership | ClaimRole::Partition => None,
        };
        Self {
            began_at,
            recipe_checksum,
            term,
            role,
            // A membership and a partition have no queue. Their znodes are created when they are
            // granted, and so are as old as the job, however long it has waited.
            has_waited: waited >= AGE_PRECISION
                && !matches!(role, ClaimRole::Membership | ClaimRole::Partition),
            subscription: None,
            poll: None,
            stall: None,
            is_loss_reported: false,
        }
    }

    /// Logs any change that no check has seen yet, and the end of a leadership.
    pub(super) fn end(mut self, service: &Inner) {
        let now = service.client.now();
        for event in self.check(service, now).into_iter().flatten() {
            event.log();
        }

        // Only a leadership logs its end, and one that was lost has already done so.
        if self.role != ClaimRole::Leadership || self.is_loss_reported {
            return;
        }
        let why = if service.shutdown.begun.get().is_some() {
            "the service is shutting down"
        } else {
            // `obstacle` names a drain or a full disk.
            service.fitness.obstacle(self.term.path()).unwrap_or("the job has ended")
        };
        info!(self.term.logger(), "gave up a leadership";
            "path" => %self.term.path(), "why" => why);
    }

    /// Returns the changes of the job's claim and of its polling since the last check.
    pub(super) fn check(&mut self, service: &Inner, now: Duration) -> [Option<JobEvent>; 2] {
        let changes = [self.check_claim(service), self.check_poll(now)];
        changes.map(|change| {
            Some(JobEvent { change: change?, term: self.term.clone(), role: self.role })
        })
    }

    /// Returns the loss of the claim, the first time that it is seen.
    fn check_claim(&mut self, service: &Inner) -> Option<Change> {
        // A run shares the claim of its schedule's leader, whose job reports the loss. In a
        // shutdown, claims end on purpose.
        if self.role == ClaimRole::Run || service.terms_ended.get().is_some() {
            return None;
        }
        let loss = self.term.loss()?;
        if self.is_loss_reported {
            return None;
        }
        self.is_loss_reported = true;
        Some(Change::Lost(loss))
    }

    /// Detects that one poll of an async job has lasted for [`STALL_MIN`], and that such a poll has
    /// returned.
    fn check_poll(&mut self, now: Duration) -> Option<Change> {
        let current = self.term.poll_in_progress();
        match self.poll {
            Some((poll, since)) if current == Some(poll) => {
                if self.stall.is_some() || now.saturating_sub(since) < STALL_MIN {
                    return None;
                }
                self.stall = Some(self.role.meter(self.term.path()).count(&STALLED));
                Some(Change::Stalled)
            }
            // No poll is in progress, or another one than at the last check.
            earlier => {
                self.poll = current.map(|poll| (poll, now));
                let was_stalled = self.stall.take().is_some();
                match earlier {
                    Some((_, since)) if was_stalled => {
                        Some(Change::Resumed(now.saturating_sub(since)))
                    }
                    Some(_) | None => None,
                }
            }
        }
    }

    /// Returns whether the passing of time alone can change what is reported of this job: a run is
    /// listed once it is old enough, and a poll in progress can become a stall.
    pub(super) fn needs_periodic_check(&self) -> bool {
        self.role == ClaimRole::Run || self.poll.is_some()
    }

    /// Returns whether the job's claim belongs to `session`.
    pub(super) fn is_of(&self, session: &Session) -> bool {
        self.term.session().id == session.id()
    }

    /// Adds the times at which the job began and stalled to `draft`. A job that has not waited for
    /// its claim, and ends within `AGE_PRECISION`, adds nothing, and so costs no write.
    pub(super) fn describe(&self, draft: &mut Draft, now: Duration) {
        // The report identifies a claim by the czxid of its znode, which is also its fencing token.
        let claim = self.term.ownership().token();
        if self.role == ClaimRole::Run && now.saturating_sub(self.began_at) >= AGE_PRECISION {
            try_insert(&mut draft.running_since, claim, self.began_at);
        }

        if self.has_waited || self.is_contended(draft, now) {
            let is_listed = try_insert(&mut draft.held_since, claim, self.began_at);
            draft.is_truncated |= !is_listed;
        }

        if self.stall.is_some() {
            if let Some((_, since)) = self.poll {
                try_insert(&mut draft.stalled_since, claim, since);
            }
        }
    }

    /// Returns whether the claim must be listed although its job has not waited. If any call of
    /// this service has waited at a recipe, `quorate jobs` does not trust the ages of the znodes
    /// there, and takes an unlisted claim for one that was just granted.
    fn is_contended(&self, draft: &Draft, now: Duration) -> bool {
        now.saturating_sub(self.began_at) >= AGE_PRECISION
            && self.recipe_checksum.is_some_and(|checksum| draft.contended.contains(&checksum))
    }
}

impl JobEvent {
    pub(super) fn log(self) {
        let logger = self.term.logger();
        let path = self.term.path();
        match self.change {
            Change::Lost(loss) => {
                let meter = self.role.meter(path);
                let why = loss.description();
                // Any loss but a deletion affects the whole session, so the job of the membership
                // warns of it once for all partitions.
                if self.role == ClaimRole::Partition && loss != Loss::Deleted {
                    debug!(logger, "lost a partition"; "path" => %path, "why" => why);
                    return;
                }
                meter.add(&LOSSES, Some(("cause", loss.label())), 1);
                let claim = self.role.claim_description();
                warn!(logger, "lost {}", claim; "path" => %path, "why" => why);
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

impl ClaimRole {
    /// Returns the words for the claim in a log record.
    fn claim_description(self) -> &'static str {
        match self {
            Self::Lock(_) => "a lock",
            Self::Leadership => "a leadership",
            Self::Scheduler | Self::Run => "the leadership of a schedule",
            Self::Membership => "the partitions of a group",
            Self::Partition => "a partition",
        }
    }

    /// Returns the metrics of the recipe to which a term with this `path` belongs.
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
        // The number of levels by which the term's path lies below the recipe's. That path is
        // `<recipe>/leader` for a schedule, and `<recipe>/owners/<number>` for a partition.
        let depth = match self {
            Self::Lock(_) | Self::Leadership | Self::Membership => 0,
            Self::Scheduler | Self::Run => 1,
            Self::Partition => 2,
        };
        let root = (0..depth).try_fold(path.clone(), |path, _| path.parent());
        root.unwrap_or_else(|| path.clone())
    }

    /// Creates the series of the losses metric at zero, because an alert misses an increase that is
    /// also the first sample.
    pub(in crate::service) fn prepare_losses(self, path: &Path) {
        let meter = self.meter(path);
        for loss in Loss::ALL {
            meter.add(&LOSSES, Some(("cause", loss.label())), 0);
        }
    }
}

/// Adds an entry to one list of a report. Returns `false` if the list is full.
fn try_insert(entries: &mut BTreeMap<Zxid, Duration>, claim: Zxid, time: Duration) -> bool {
    if entries.len() >= ENTRIES_MAX {
        return false;
    }
    entries.insert(claim, time);
    true
}

const LOSSES: Metric = Metric::new("quorate_recipe_losses_total", "claims that jobs have lost");
const STALLED: Metric = Metric::new("quorate_jobs_stalled", "async jobs that block their threads");

/// The precision of the ages that an operator sees.
pub(super) const AGE_PRECISION: Duration = Duration::from_secs(1);
/// The length of one poll from which an async job counts as stalled.
const STALL_MIN: Duration = Duration::from_secs(5);
