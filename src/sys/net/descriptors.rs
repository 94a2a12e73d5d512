//! The budget of file descriptors, which all listeners of the process share.
//!
//! The system always assigns the lowest free number, so the number of a new socket shows how many
//! descriptors are in use, including those of the application. Each kind of connection may keep
//! only the numbers below its ceiling, and listeners need no shared state:
//!
//! ```text
//! 0                                                  3/4          7/8        limit
//! | ZooKeeper clients                         |       |            |           |
//! | remote clients                                    |            |           |
//! | handshakes on a member port                                    |           |
//! | the store, members, probes and the application                             |
//! ```
//!
//! The last part below each ceiling for clients is [kept for other addresses](is_kept_for_others).
//!
//! Windows has no such limit, so only the listeners' own limits apply there.
//!
//! The *reserve* is the range above the ceiling for handshakes. The *probes* are connections that
//! only check a member's health, such as ZooKeeper's four-letter words (`ruok`, `srvr`).

use super::Stream;
use crate::sys::platform;

/// The ceilings for one value of the process's limit of open files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DescriptorBudget {
    limit: usize,
}

impl DescriptorBudget {
    /// Reads the current limit, which the process may change at any time.
    pub(crate) fn current() -> Self {
        let limit = platform::system::descriptors_max();
        Self { limit: limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX) }
    }

    /// Returns whether `stream` may stay open for a ZooKeeper client's session.
    pub(crate) fn admits_zookeeper_client(self, stream: &Stream) -> bool {
        stream.descriptor() < self.zookeeper_ceiling()
    }

    /// Returns whether `stream` takes a descriptor that is kept for ZooKeeper clients at other IP
    /// addresses. Its own address has `address_connections` connections.
    pub(crate) fn is_kept_for_other_zookeeper_clients(
        self,
        stream: &Stream,
        address_connections: usize,
    ) -> bool {
        is_kept_for_others(self.zookeeper_ceiling(), stream.descriptor(), address_connections)
    }

    /// Returns whether `stream` may stay open for a remote client, whose address has
    /// `address_connections` connections.
    pub(crate) fn admits_remote_client(self, stream: &Stream, address_connections: usize) -> bool {
        let ceiling = self.client_ceiling();
        let descriptor = stream.descriptor();
        descriptor < ceiling && !is_kept_for_others(ceiling, descriptor, address_connections)
    }

    /// Returns whether `stream` takes a descriptor from the reserve for the store and the members.
    pub(crate) fn is_reserved(self, stream: &Stream) -> bool {
        stream.descriptor() >= self.limit - self.reserve()
    }

    /// Returns the number of concurrent handshakes that one member port may have.
    pub(crate) fn handshakes_max(self) -> usize {
        self.limit.div_ceil(8)
    }

    /// Returns the number of connections that a ZooKeeper listener may keep above its ceiling, so
    /// that it still answers four-letter words.
    pub(crate) fn probes_max(self) -> usize {
        (self.limit / 128).clamp(PROBES_MIN, PROBES_MAX)
    }

    /// Returns the size of the reserve: an eighth of the limit. Under a low limit it is
    /// [`RESERVE_MIN`], but at most a quarter.
    fn reserve(self) -> usize {
        (self.limit / 8).max(RESERVE_MIN.min(self.limit / 4))
    }

    /// Returns the ceiling for remote clients. It leaves the reserve, and as much again for
    /// handshakes.
    fn client_ceiling(self) -> usize {
        self.limit - 2 * self.reserve()
    }

    /// Returns the ceiling for ZooKeeper clients. It leaves room for four-letter words and for
    /// remote clients, such as an operator's commands. The member's own files and connections may
    /// need that room too: after one is closed, a ZooKeeper client may take its low number, so that
    /// it is reopened with a higher one.
    fn zookeeper_ceiling(self) -> usize {
        self.client_ceiling()
            .saturating_sub((self.limit / 16).clamp(2 * PROBES_MIN, 4 * PROBES_MAX))
    }
}

/// Returns whether the free places of a limit are kept from an address that has
/// `address_connections` connections, so that a host that leaks connections cannot lock out the
/// others.
///
/// Any address may fill fifteen sixteenths of the `capacity`. Beyond that, it must have fewer
/// connections than there are free places, so a second such host leaves room too.
pub(crate) fn is_kept_for_others(capacity: usize, used: usize, address_connections: usize) -> bool {
    capacity.saturating_sub(used) <= address_connections.min(capacity / 16)
}

/// The smallest reserve: enough for a store and the connections of a few members.
const RESERVE_MIN: usize = 64;
/// The bounds of the number of connections for four-letter words.
const PROBES_MIN: usize = 4;
const PROBES_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ceilings_leave_a_reserve_at_any_limit() {
        // For a limit: the ceiling for ZooKeeper clients, that for remote clients, and the reserve.
        let ceilings = |limit| {
            let budget = DescriptorBudget { limit };
            (budget.zookeeper_ceiling(), budget.client_ceiling(), budget.reserve())
        };
        assert_eq!(ceilings(0), (0, 0, 0));
        assert_eq!(ceilings(64), (24, 32, 16));
        assert_eq!(ceilings(256), (112, 128, 64));
        assert_eq!(ceilings(1_024), (704, 768, 128));
        assert_eq!(ceilings(65_536), (49_024, 49_152, 8_192));
        assert!(ceilings(usize::MAX).0 > 1 << 31);
    }

    #[test]
    fn each_host_that_leaks_connections_leaves_room_for_the_next() {
        let mut used = 0;
        // Four hosts in turn take all that they can get of 1,600 places. The first gets fifteen
        // sixteenths, and each further one half of the rest.
        for expected in [1_500, 50, 25, 13] {
            let mut address_connections = 0;
            while !is_kept_for_others(1_600, used, address_connections) {
                used += 1;
                address_connections += 1;
            }
            assert_eq!(address_connections, expected);
        }
        // An address without connections gets even the last place.
        assert!(!is_kept_for_others(1_600, 1_599, 0));
        assert!(!is_kept_for_others(15, 14, 14), "a small limit keeps nothing");
    }
}
