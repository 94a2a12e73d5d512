//! Connections between members, one per direction as in the TCP transport. When one breaks, the
//! frames in flight are lost, as are those sent before it is reestablished.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::base::id::NodeId;

/// The state of all connections. A link is a pair of machines: (from, to).
#[derive(Debug, Default)]
pub(super) struct Connections {
    /// The members whose processes are running.
    listening: BTreeSet<NodeId>,
    /// The links with an established connection.
    open: BTreeSet<(NodeId, NodeId)>,
    /// The time of each broken link's next connection attempt, and the number of failed attempts.
    redialed: BTreeMap<(NodeId, NodeId), (Duration, u32)>,
}

impl Connections {
    /// Handles the start (`runs`) or the end of a process, and closes its previous connections.
    pub(super) fn restarted(&mut self, now: Duration, node: NodeId, runs: bool) {
        if runs {
            self.listening.insert(node);
        } else {
            self.listening.remove(&node);
        }
        let ended = |(from, to): &(NodeId, NodeId)| *from == node || *to == node;
        let broken: Vec<_> = self.open.iter().copied().filter(ended).collect();
        self.open.retain(|link| !ended(link));
        // A new process dials without a pause. Only its peers back off before they dial it again.
        self.redialed.retain(|(from, _), _| *from != node);
        broken.into_iter().filter(|(from, _)| *from != node).for_each(|link| self.broke(now, link));
    }

    /// Closes a connection, and schedules a reconnect.
    pub(super) fn broke(&mut self, now: Duration, link: (NodeId, NodeId)) {
        self.open.remove(&link);
        self.redialed.insert(link, (now + BACKOFF_MIN, 0));
    }

    /// Returns `None` if a frame sent now is dropped. Otherwise returns its delay in one-way trips,
    /// which covers the handshake for the first frame of a connection.
    pub(super) fn carries(&mut self, now: Duration, link: (NodeId, NodeId)) -> Option<u32> {
        if self.open.contains(&link) {
            return Some(0);
        }
        let (next, attempts) = self.redialed.get(&link).copied().unwrap_or_default();
        if now < next {
            return None;
        }
        if self.listening.contains(&link.1) {
            self.redialed.remove(&link);
            self.open.insert(link);
            return Some(GREETING_FRAMES);
        }
        // The pause doubles with each failure. The limit of 10 only keeps the shift in range.
        let pause = (BACKOFF_MIN * (1 << attempts.min(10))).min(BACKOFF_MAX);
        self.redialed.insert(link, (now + pause, attempts + 1));
        None
    }

    /// Makes all pending reconnects due now.
    pub(super) fn hurry(&mut self) {
        self.redialed.clear();
    }
}

/// The first and the longest pause between two attempts to connect, as in `TcpOptions`.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The one-way trips needed to connect, accept and exchange hellos.
const GREETING_FRAMES: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_ends_with_a_process_and_is_dialed_again() {
        let (mut connections, ms) = (Connections::default(), Duration::from_millis);
        let [one, other] = [1, 2].map(|id| NodeId::new(id).expect("not 0"));
        connections.restarted(ms(0), one, true);
        assert_eq!(connections.carries(ms(0), (one, other)), None, "nobody listens");
        connections.restarted(ms(10), other, true);
        // The failed attempt at 0 ms allows the next one after `BACKOFF_MIN`, at 20 ms.
        assert_eq!(connections.carries(ms(15), (one, other)), None, "it waits");
        assert_eq!(connections.carries(ms(20), (one, other)), Some(GREETING_FRAMES));
        assert_eq!(connections.carries(ms(20), (one, other)), Some(0));
        // After a restart, `other` may dial at once, while `one` backs off until 50 ms.
        connections.restarted(ms(30), other, false);
        connections.restarted(ms(31), other, true);
        assert_eq!(connections.carries(ms(40), (one, other)), None, "it was broken");
        assert_eq!(connections.carries(ms(40), (other, one)), Some(GREETING_FRAMES));
        assert_eq!(connections.carries(ms(50), (one, other)), Some(GREETING_FRAMES));
    }
}
