//! The times within which a cluster must make progress (docs/design/testing.md, "Progress"), and
//! the shortest TTLs (docs/design/sessions.md, "The margin for an election"). They include the
//! syncs of the log's maintenance.
//!
//! R is the longest round trip, and C the commit latency, which is the duration of one sync. The
//! round trip between a client and its member is r, which equals R for a remote client, and 0 for a
//! local one.
//!
//! The log's *maintenance* is the start of new segments and the writing of snapshots.
//!
//! # Checks
//!
//! These hold for a client that no fault excuses:
//!
//! - `timely calls`: No call fails. A write or a linearizable read takes at most
//!   0.2 s + 3R + 12C + r, and a free lock three times that.
//! - `kept leases`: A keep-alive is acknowledged within 65% (see `margin`) of the TTL
//!   1 s + 4R + 20C + 2r. No session, lease or job with at least that TTL is lost.
//! - `readiness`: The client's member is ready. Under any fault, a member that runs and is ready
//!   has all entries that were committed 5.1 s ago.
//!
//! # Excuses
//!
//! - A faulty machine excuses its own client during the fault, and for 2.2 s + 12R + 12C to catch
//!   up. Local calls are not excused once the member has become ready.
//! - The end of the leader's process excuses all clients for 1.45 s + 10R + 10C, which allows for
//!   one split vote.
//! - A leader that falls silent, or transfers its leadership, excuses all clients for
//!   2.45 s + 10R + 10C.
//! - If no quorum has caught up, a voter fails during an election, or a member returns with a later
//!   term, all clients are excused until 2.45 s + 10R + 10C after the end of that condition.
//! - A faulty leader that still reaches a quorum is not replaced, so it excuses all clients for as
//!   long as it excuses its own client.
//! - A remote client whose connection closes is excused for 0.4 s + 8R + 4C. Each silent machine
//!   adds 0.25 s, except a temporary learner whose address the client was not given.
//! - A remote client whose member falls silent is excused for 6.4 s + 5R + 6C more.
//! - A remote client may use a faulty member that still responds, or a load balancer with such a
//!   member behind it. The client is excused meanwhile, and afterwards for as long as if its member
//!   had fallen silent.
//! - A worker is excused while it sends a frame that has more segments than may be in flight. With
//!   messages of 256 bytes, a value of 8 KiB can take five round trips.
//!
//! Any other fault of a minority excuses no other client.
//!
//! A remote client may leave a healthy member when slow commits have used up two thirds of a lease
//! (docs/design/remote.md, "Choosing a member"). The times of its pending call and keep-alives then
//! start again, but no failed call and no lost lease is excused.
//!
//! # TTLs
//!
//! One failure of a leader or of a remote client's member does not excuse the loss of a session,
//! lease or job whose TTL is at least 2.7 s + 10R + 17C. Each split vote adds 1.5 times
//! (1.5 s + 3R + 3C), and so does a leader that can send but not receive. A remote client adds 2r,
//! and 1.5 times (0.65 s + 8R + 4C).
//!
//! The probes use the shortest TTL for a steady leader, the shortest for a failover, and longer
//! ones. The two shortest TTLs allow for the log's maintenance, which the swarm's segments of
//! 64 KiB make frequent.

use std::time::Duration;

use crate::sim::world::World;

/// The bounds for one world, under the default tick, election timeout and renewal interval.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Bounds {
    /// The longest round trip between two machines.
    round_trip: Duration,
    /// The duration of a sync.
    commit: Duration,
    /// Whether the clients reach their members over the network.
    pub(super) is_remote: bool,
    /// The time that a keep-alive may take in addition, because it is lost and repeated.
    pub(super) keep_alive_retry: Duration,
}

impl Bounds {
    pub(in crate::sim) fn new(world: &World, is_remote: bool) -> Self {
        Self {
            round_trip: world.round_trip_max(),
            commit: world.commit_latency,
            is_remote,
            keep_alive_retry: Duration::ZERO,
        }
    }

    /// Returns `fixed_ms` milliseconds, plus `round_trips` times R, plus `commits` times C.
    pub(in crate::sim) fn sum(self, fixed_ms: u64, round_trips: u32, commits: u32) -> Duration {
        Duration::from_millis(fixed_ms) + self.round_trip * round_trips + self.commit * commits
    }

    /// Returns the round trip between a client and its member.
    fn client_trip(self) -> Duration {
        if self.is_remote { self.round_trip } else { Duration::ZERO }
    }

    /// Returns the time for a write or a linearizable read. It includes the syncs for a new segment
    /// and a snapshot.
    pub(in crate::sim) fn call(self) -> Duration {
        self.sum(200, 3, 12) + self.client_trip()
    }

    /// Returns the time to acquire a free lock. If its parent is missing, that takes three writes.
    pub(super) fn lock(self) -> Duration {
        3 * self.call()
    }

    /// Returns the time from the moment at which a keep-alive is due to its acknowledgement.
    pub(in crate::sim) fn renewal(self) -> Duration {
        margin(self.renewal_ttl())
    }

    /// Returns the time for which the failure of a leader disturbs the others.
    pub(in crate::sim) fn failover(self, failure: Failure) -> Duration {
        match failure {
            Failure::Closed => self.sum(1_450, 10, 10),
            Failure::Silent => self.sum(2_450, 10, 10),
        }
    }

    /// Returns the time that a remote client takes to move from a failed member to a healthy one,
    /// if `silent` of the voters and of the addresses that it was given do not respond.
    pub(super) fn relocation(self, failure: Failure, silent: u32) -> Duration {
        let dial = self.sum(400, 8, 4) + DIAL_STAGGER * silent;
        match failure {
            Failure::Closed => dial,
            Failure::Silent => self.sum(6_400, 5, 6) + dial,
        }
    }

    /// Returns the time that a member takes to reconnect and catch up after a fault has ended.
    pub(in crate::sim) fn catch_up(self) -> Duration {
        self.sum(2_200, 12, 12)
    }

    /// Returns the shortest TTL that is held without a gap while nothing fails.
    pub(in crate::sim) fn steady_ttl(self) -> Duration {
        self.renewal_ttl().max(TTL_MIN)
    }

    /// Returns the TTL whose [`margin`] is just enough for a renewal.
    fn renewal_ttl(self) -> Duration {
        // A keep-alive has about two thirds of a TTL (see `margin`), so any further delay needs 1.5
        // times as much TTL. The same factor applies in `failover_ttl`.
        self.sum(1_000, 4, 20) + 2 * self.client_trip() + self.keep_alive_retry * 3 / 2
    }

    /// Returns the shortest TTL that is held without a gap while one member fails, if the
    /// election has `split_votes`.
    pub(super) fn failover_ttl(self, split_votes: u32) -> Duration {
        // A remote client notices an unanswered keep-alive before the election is over, so only the
        // time for its dial counts, with one silent address.
        let relocation = self.is_remote.then(|| self.relocation(Failure::Closed, 1));
        let pause = self.sum(1_500, 3, 3) * split_votes + relocation.unwrap_or_default();
        self.sum(2_700, 10, 17) + 2 * self.client_trip() + pause * 3 / 2
    }
}

/// The way in which a member fails, as the others see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::sim) enum Failure {
    /// Its process has ended, which closes its connections.
    Closed,
    /// It no longer responds.
    Silent,
}

/// Returns the time from the moment at which a keep-alive is due to the end of the last guarantee.
/// A keep-alive is due after a third of the TTL, so this is two thirds of the TTL, less the
/// allowance for drift.
pub(super) fn margin(ttl: Duration) -> Duration {
    ttl * MARGIN_PERCENT / 100
}

/// The time after which a remote client also dials the next address.
const DIAL_STAGGER: Duration = Duration::from_millis(250);
/// Two thirds, less the allowance for drift; see `margin`.
const MARGIN_PERCENT: u32 = 65;
/// The default of [`Limits::session_ttl_min`](crate::options::Limits::session_ttl_min).
const TTL_MIN: Duration = Duration::from_secs(2);
