//! Whether a member or a remote client still learns of its cluster's changes.

use std::time::Duration;

use parking_lot::Mutex;

use crate::core::request::SubmitError;

/// The host's latest report, which its followers show as their error.
#[derive(Debug, Default)]
pub(crate) struct Contact(Mutex<Report>);

#[derive(Debug, Default)]
enum Report {
    #[default]
    Connected,
    /// A member has had a leader. This expires, because a member whose disk hangs, or that is
    /// between two nodes, reports nothing.
    HasLeader { until: Duration },
    /// A remote client has tried these addresses in vain.
    Unreachable { tried: String },
}

impl Contact {
    /// Reports that a member has a leader, and will report that again within `interval`.
    pub(crate) fn confirm_leader(&self, now: Duration, interval: Duration) {
        *self.0.lock() = Report::HasLeader { until: now.saturating_add(interval + LEADERLESS_MAX) };
    }

    /// Reports the addresses at which a remote client has failed, or `None` if it has a member.
    pub(crate) fn set_failed_addresses(&self, tried: Option<&str>) {
        *self.0.lock() = match tried {
            Some(tried) => Report::Unreachable { tried: tried.to_owned() },
            None => Report::Connected,
        };
    }

    /// Returns the reason why no changes arrive.
    pub(crate) fn error(&self, now: Duration) -> Option<SubmitError> {
        match &*self.0.lock() {
            Report::HasLeader { until } if now > *until => Some(SubmitError::NoLeader),
            Report::Connected | Report::HasLeader { .. } => None,
            Report::Unreachable { tried } => {
                Some(SubmitError::Unreachable { tried: tried.clone() })
            }
        }
    }
}

/// The time without a leader after which clients and followers are told. A usual election is
/// shorter.
pub(crate) const LEADERLESS_MAX: Duration = Duration::from_secs(2);
