//! The report of a session before it is written (docs/design/operating.md, "The report of a
//! session").
//!
//! The stored [`SessionRecord`] has ages, which change all the time. A [`Draft`] has points in time
//! on the client's clock instead, so two drafts differ only if the facts do.
//!
//! A `contended` line stays after the wait, so that the next wait at that recipe costs no write. If
//! the report would have more than 64 such lines, it keeps only those of the current waits. The
//! `contended` lines thus cost one write for each recipe that is added, and one for each later
//! claim there that lasts a second.

use std::{
    collections::{BTreeMap, BTreeSet},
    process,
    time::Duration,
};

use crate::{
    base::id::Zxid,
    client::Client,
    service::{
        name,
        operating::{RecentFailure, SessionRecord},
    },
};

/// The facts that the report of a session should state. Each claim is identified by the czxid of
/// its znode, and each recipe by the checksum of its path.
#[derive(Default)]
pub(super) struct Draft {
    /// The name of the instance.
    pub(super) name: String,
    /// The longest TTL that the session has had. A report without it cannot be parsed.
    pub(super) ttl: Duration,
    /// The times at which claims were granted. A znode is created when the wait for its claim
    /// begins, so its age would overstate the time for which a claim that has waited is held.
    pub(super) held_since: BTreeMap<Zxid, Duration>,
    /// The starts of the scheduled runs in progress, by the claims of their leaders.
    pub(super) running_since: BTreeMap<Zxid, Duration>,
    /// The times since which async jobs have been blocking their threads.
    pub(super) stalled_since: BTreeMap<Zxid, Duration>,
    /// The times at which the jobs of leaders have returned.
    pub(super) finished_at: BTreeMap<Zxid, Duration>,
    /// The recipes at which calls of the service have waited. At these, a reader takes a claim that
    /// `held_since` lacks to have just been granted. At any other recipe, it takes such a claim to
    /// have been granted when its znode was created.
    pub(super) contended: BTreeSet<u32>,
    pub(super) failures: Vec<NotedFailure>,
    /// Whether a claim may be missing from `held_since`, for example because that list is full.
    pub(super) is_truncated: bool,
}

/// The latest failure of one leader's or partition's job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NotedFailure {
    /// The checksum of the recipe's path.
    pub(super) checksum: u32,
    /// `None` for the job of a leader.
    pub(super) partition: Option<u32>,
    /// The number of consecutive failures.
    pub(super) count: u32,
    pub(super) failed_at: Duration,
}

impl Draft {
    /// Returns whether this differs from the `stored` draft by enough to be worth a write.
    ///
    /// An entry for a claim or a failure that is over misleads no reader, so its removal does not
    /// count. The end of a run or a stall does count, because its entry would claim that it still
    /// goes on. `ttl` is not compared, because it is the same in all drafts of one session.
    pub(super) fn is_worth_writing(&self, stored: &Self) -> bool {
        self.held_since.keys().any(|claim| !stored.held_since.contains_key(claim))
            || self.finished_at.keys().any(|claim| !stored.finished_at.contains_key(claim))
            || self.contended != stored.contended
            || (self.is_truncated && !stored.is_truncated)
            || self.failures.iter().any(|failure| !stored.failures.contains(failure))
            || self.name != stored.name
            || self.running_since != stored.running_since
            || self.stalled_since != stored.stalled_since
    }

    /// Returns the report to store at `now`, which also describes this process.
    pub(super) fn to_report(&self, client: &Client, now: Duration) -> SessionRecord {
        let ages = |times: &BTreeMap<Zxid, Duration>| {
            let mut ages = times.clone();
            for value in ages.values_mut() {
                *value = now.saturating_sub(*value);
            }
            ages
        };
        let failures = self.failures.iter().map(|failure| RecentFailure {
            checksum: failure.checksum,
            partition: failure.partition,
            count: failure.count,
            age: now.saturating_sub(failure.failed_at),
        });
        SessionRecord {
            name: self.name.clone(),
            host: name::host(client),
            // A simulation must not depend on the process that runs it.
            pid: if client.signal().is_simulated() { 0 } else { process::id() },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ttl: self.ttl,
            held: ages(&self.held_since),
            contended: self.contended.clone(),
            finished: ages(&self.finished_at),
            running: ages(&self.running_since),
            stalled: ages(&self.stalled_since),
            failures: failures.collect(),
            is_truncated: self.is_truncated,
        }
    }
}
