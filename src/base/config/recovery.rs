//! The wait of automatic recovery, and the times that follow from it (docs/design/anchor.md,
//! "Automatic recovery").

use std::time::Duration;

use super::ANCHORED_TTL_MAX;
use crate::base::id::Zxid;

/// The time without a renewal of the anchor's record after which a cluster may be replaced.
///
/// Invariant: the seconds are from [`MIN`](Self::MIN) to [`MAX`](Self::MAX), or the wait is
/// [`ENDLESS`](Self::ENDLESS).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecoveryWait {
    seconds: u32,
}

/// The cluster wait, which is part of the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClusterWait {
    pub(crate) wait: RecoveryWait,
    /// The transaction that has set the wait. If the wait is changed and changed back, this keeps a
    /// permit from before the changes from counting again.
    pub(crate) zxid: Zxid,
}

impl RecoveryWait {
    /// The shortest wait. A TTL is at most half of the wait, so this still allows a service's
    /// default TTL of 10 s.
    pub(crate) const MIN: Duration = Duration::from_secs(20);
    pub(crate) const MAX: Duration = Duration::from_secs(3_600);
    /// The wait of a cluster that is turning recovery off. Its leader still needs permits, until it
    /// has written this wait to the record, because the record's earlier wait still allows a
    /// recovery.
    pub(crate) const ENDLESS: Self = Self { seconds: u32::MAX };

    /// Rounds `wait` up to whole seconds. Returns `None` if it is out of range.
    pub(crate) fn new(wait: Duration) -> Option<Self> {
        if !(Self::MIN..=Self::MAX).contains(&wait) {
            return None;
        }
        Some(Self { seconds: round_up_to_seconds(wait).as_secs().try_into().ok()? })
    }

    /// Returns `None` unless `seconds` is a result of [`encode`](Self::encode).
    pub(crate) fn decode(seconds: u32) -> Option<Self> {
        if seconds == Self::ENDLESS.seconds {
            return Some(Self::ENDLESS);
        }
        Self::new(Duration::from_secs(seconds.into()))
    }

    /// Returns the number that represents the wait in log entries and snapshots.
    pub(crate) fn encode(self) -> u32 {
        self.seconds
    }

    /// Returns the wait, unless it is endless.
    pub(crate) fn finite(self) -> Option<Duration> {
        if self == Self::ENDLESS { None } else { Some(self.duration()) }
    }

    /// Returns the longest TTL of a new session or lease. It leaves at least half of the wait for
    /// the permit, and obeys the limit that applies to every cluster with an anchor.
    pub(crate) fn ttl_max(self) -> Duration {
        (self.duration() / 2).min(ANCHORED_TTL_MAX)
    }

    /// Returns the time for which a leader may serve after a renewal of the record. The leases that
    /// it grants in that time end within the wait.
    pub(crate) fn permit_time(self) -> Duration {
        self.duration() - self.ttl_max()
    }

    fn duration(self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }
}

/// Rounds a wait up, because the anchor's record stores whole seconds.
pub(crate) fn round_up_to_seconds(wait: Duration) -> Duration {
    Duration::from_secs(wait.as_secs() + u64::from(wait.subsec_nanos() > 0))
}
