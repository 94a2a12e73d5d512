//! One recipe, with its holders and waiters, as the command line has found it in the tree.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate::{
    Path, Zxid,
    internal::operating::{Run, is_placeholder},
    service::ScheduleEntry,
    tree::{SessionId, Stat},
};

use super::{Problem, index::kazoo_mutex};
use crate::format;

pub(crate) struct Job {
    pub(crate) path: Path,
    pub(crate) kind: Kind,
    /// In the order of the queue, or of the partitions.
    pub(crate) holders: Vec<Claim>,
    /// In the order in which they are served.
    pub(crate) waiters: Vec<Claim>,
    /// The members of the group that shares the partitions. Empty for other kinds.
    pub(crate) members: Vec<Claim>,
    pub(crate) problems: Vec<Problem>,
    /// The names of the instances that have a claim, and are drained of this job.
    pub(crate) drained: BTreeSet<String>,
}

pub(crate) enum Kind {
    Lock,
    ReadWriteLock,
    Election,
    /// The limit is `None` if Curator, ZooKeeper's library for Java, has created the semaphore,
    /// because Curator does not store it.
    Semaphore {
        limit: Option<u32>,
    },
    Barrier {
        size: u32,
    },
    Partitions {
        count: u32,
    },
    Schedule(ScheduleState),
}

pub(crate) struct ScheduleState {
    /// The next due times. Only the instance that runs the schedule can compute them, and it lists
    /// a few in a znode.
    pub(crate) upcoming: Vec<u64>,
    /// The recent attempts to run the job, oldest first. A due time can have several, or none.
    pub(crate) runs: Vec<Run>,
    /// The final outcomes of the recent due times, oldest first.
    pub(crate) entries: Vec<ScheduleEntry>,
    /// The time at which it was paused. Like all times here, it is in Unix milliseconds.
    pub(crate) paused_ms: Option<u64>,
    /// Whether an operator has requested a run that has not started.
    pub(crate) is_requested: bool,
}

/// A znode that stands for a holder, a waiter or a member.
pub(crate) struct Claim {
    pub(crate) path: Path,
    /// `None` if the znode is not ephemeral.
    pub(crate) session: Option<SessionId>,
    /// The zxid of its creation, which is also a holder's fencing token.
    pub(crate) czxid: Zxid,
    /// The time since which it holds or waits, or 0 if the cluster has no wall clock.
    pub(crate) since_ms: u64,
    /// Whether `since_ms` is exact. Otherwise it is the time at which the holder began to wait.
    pub(crate) is_exact: bool,
    /// Whether it was granted so recently that its holder has not published the time yet.
    pub(crate) is_new: bool,
    pub(crate) partition: Option<u32>,
    /// The age of a scheduled run that has lasted for over a second.
    pub(crate) running: Option<Duration>,
    /// The time for which the holder's job has blocked its task without yielding.
    pub(crate) stalled: Option<Duration>,
    /// The start of the znode's data. It is shown in place of the owner's name if the session has
    /// not published that name in a znode of its own.
    pub(crate) data: Option<String>,
    /// Whether it stands in for a claim that is being evicted. Such a znode keeps the next holder
    /// out until the lease of the evicted one has run out.
    is_placeholder: bool,
}

impl Job {
    pub(super) fn new(path: Path, kind: Kind) -> Self {
        Self {
            path,
            kind,
            holders: Vec::new(),
            waiters: Vec::new(),
            members: Vec::new(),
            problems: Vec::new(),
            drained: BTreeSet::new(),
        }
    }

    pub(crate) fn claims(&self) -> impl Iterator<Item = &Claim> {
        self.holders.iter().chain(&self.waiters).chain(&self.members)
    }

    /// Returns the claims of each holder.
    pub(crate) fn holders_by_session(&self) -> BTreeMap<Option<SessionId>, Vec<&Claim>> {
        let mut sessions: BTreeMap<_, Vec<&Claim>> = BTreeMap::new();
        for claim in &self.holders {
            sessions.entry(claim.session).or_default().push(claim);
        }
        sessions
    }

    /// Returns whether this is work that runs for long, and that a drained instance hands over to
    /// another. A lock is not: it stays until its holder releases it.
    pub(crate) fn can_move(&self) -> bool {
        matches!(self.kind, Kind::Election | Kind::Partitions { .. } | Kind::Schedule(_))
    }

    /// Returns the notes for the job's row in a table, apart from its holders and problems.
    pub(crate) fn remarks(&self, now_ms: u64) -> Vec<String> {
        let mut remarks = Vec::new();
        let first = self.holders.first();
        match &self.kind {
            Kind::Lock | Kind::Election => {
                let holder = first.filter(|claim| !claim.is_placeholder());
                remarks.extend(holder.map(|claim| format!("token {}", claim.czxid.as_u64())));
            }
            Kind::ReadWriteLock | Kind::Partitions { .. } | Kind::Semaphore { limit: None } => {}
            Kind::Semaphore { limit: Some(limit) } => {
                remarks.push(format!("{} of {limit} permits taken", self.holders.len()));
            }
            Kind::Barrier { size } => {
                remarks.push(format!("{} of {size} have arrived", self.waiters.len()));
            }
            Kind::Schedule(schedule) => {
                let running = first.and_then(|claim| claim.running);
                remarks.extend(running.map(|age| format!("running for {}", format::duration(age))));
                if schedule.is_requested {
                    remarks.push("a run is requested".to_owned());
                }
                if schedule.paused_ms.is_none() {
                    if let Some(due) = schedule.upcoming.iter().find(|due| **due > now_ms) {
                        remarks.push(format!("next {}", format::relative(*due, now_ms)));
                    }
                }
            }
        }
        // The waiters of a job that can move are standbys, which are meant to wait for ever. Only
        // other jobs show the wait.
        if !self.can_move() {
            if let Some(wait) = self.waiters.iter().filter_map(|claim| claim.age(now_ms)).max() {
                remarks.push(format!("longest wait {}", format::duration(wait)));
            }
        }
        remarks
    }

    /// Returns the subtrees that contain the job's znodes. The Python library kazoo keeps the
    /// waiters of a semaphore in a sibling.
    pub(super) fn subtrees(&self) -> impl Iterator<Item = Path> {
        let mutex = matches!(self.kind, Kind::Semaphore { .. }).then(|| kazoo_mutex(&self.path));
        [self.path.clone()].into_iter().chain(mutex)
    }
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::ReadWriteLock => "rw-lock",
            Self::Election => "election",
            Self::Semaphore { .. } => "semaphore",
            Self::Barrier { .. } => "barrier",
            Self::Partitions { .. } => "partitions",
            Self::Schedule(_) => "schedule",
        }
    }
}

impl Claim {
    pub(super) fn new(path: Path, stat: &Stat) -> Self {
        Self {
            is_placeholder: is_placeholder(&path, stat),
            path,
            session: stat.owner.and_then(|owner| SessionId::new(owner.as_u64())),
            czxid: stat.czxid,
            since_ms: stat.ctime_ms,
            is_exact: true,
            is_new: false,
            partition: None,
            running: None,
            stalled: None,
            data: None,
        }
    }

    /// Returns the time for which it has held or waited, or `None` without a wall clock.
    pub(crate) fn age(&self, now_ms: u64) -> Option<Duration> {
        (self.since_ms > 0).then(|| Duration::from_millis(now_ms.saturating_sub(self.since_ms)))
    }

    /// Formats the age, with `<=` if it is an upper bound.
    pub(crate) fn age_text(&self, now_ms: u64) -> String {
        if self.is_new {
            return "new".to_owned();
        }
        let bound = if self.is_exact { "" } else { "<=" };
        let seconds = |age: Duration| {
            if age.as_secs() == 0 {
                "<1s".to_owned()
            } else {
                format!("{bound}{}", format::duration(age))
            }
        };
        self.age(now_ms).map_or("?".to_owned(), seconds)
    }

    /// Returns whether it stands in for a claim that is being evicted.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.is_placeholder
    }
}
