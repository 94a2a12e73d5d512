//! Limits the copies of a large append to a peer that is being probed (docs/design/raft.md, "Lost
//! appends").
//!
//! Even the copies that this limit allows can keep a short queue in the network full forever. A
//! connection that has lost many pieces of one split frame therefore counts as *congested* for a
//! while. Its window can then fall to one message, and all but small probes are repeated only once
//! per election timeout.
//!
//! These limits apply only to congested connections, because most other losses come from a
//! reconnect, after which the limits would needlessly slow down the catch-up. The detection is not
//! exact: a connection that breaks in the middle of a burst also loses many pieces, and so gets the
//! stricter limits although its queue is not short.

use raft::{
    ProgressState,
    eraftpb::{Message, MessageType},
};

use super::Consensus;
use crate::base::collections::{SmallMap, SmallMapExt};

/// The large probe that each peer was sent recently, by raft's id of the peer.
pub(super) type RecentProbes = SmallMap<u64, RecentProbe>;

/// A probe that must not be repeated yet. A copy has the same `term` and `index`.
#[derive(Debug)]
pub(super) struct RecentProbe {
    term: u64,
    /// The index of the entry that precedes those in the probe.
    index: u64,
    /// The ticks until it may be repeated. Invariant: it is positive.
    ticks_left: usize,
}

impl Consensus {
    /// Drops the copies of recent probes. A later response to a heartbeat produces another copy.
    pub(super) fn drop_repeated_probes(&mut self, messages: &mut Vec<Message>) {
        messages.retain(|message| !self.is_probe(message) || self.admit_probe(message));
    }

    fn is_probe(&self, message: &Message) -> bool {
        let progress = self.raw.raft.prs().get(message.to);
        message.get_msg_type() == MessageType::MsgAppend
            && progress.is_some_and(|progress| progress.state == ProgressState::Probe)
    }

    /// Returns whether `probe` may be sent. If so, records how long its copies must be dropped.
    fn admit_probe(&mut self, probe: &Message) -> bool {
        let &Message { to, term, index, .. } = probe;
        let recent = self.recent_probes.get(&to);
        if recent.is_some_and(|recent| (recent.term, recent.index) == (term, index)) {
            return false;
        }

        let bytes: usize = probe.entries.iter().map(|entry| entry.data.len()).sum();
        // A probe that was really lost is repeated after an election timeout at the latest.
        let ticks_max = self.options.election_ticks as usize;
        // A link is congested if it has recently lost many pieces of a split frame. The peer may
        // then still be fetching the pieces of an earlier copy.
        let is_congested = self.congested.iter().any(|peer| peer.as_u64() == to);
        let ticks_left = if is_congested && bytes > CONGESTED_BYTES_MAX {
            ticks_max
        } else {
            (bytes / BYTES_PER_TICK).min(ticks_max)
        };
        if ticks_left > 0 {
            self.recent_probes.insert(to, RecentProbe { term, index, ticks_left });
        }
        true
    }

    /// Forgets the probes that may now be repeated.
    pub(super) fn tick_probes(&mut self) {
        self.recent_probes.retain_mut(|_, probe| {
            probe.ticks_left -= 1;
            probe.ticks_left > 0
        });
    }
}

/// The bandwidth that the copies of a probe may use. Each multiple of this size adds a tick of
/// delay.
const BYTES_PER_TICK: usize = crate::base::flow::LinkSpeed::RETRANSMIT.bytes_per_tick();
/// The largest probe that is repeated for every heartbeat on a congested link. A probe this small
/// has too few pieces to fill the link's queue.
const CONGESTED_BYTES_MAX: usize = 4 << 10;
