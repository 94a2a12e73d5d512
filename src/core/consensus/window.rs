//! The number of appends in flight to a peer that has lost one (docs/design/raft.md, "Lost
//! appends").

use std::collections::BTreeSet;

use super::{Consensus, RaftRole, Replication, status::Progress};
use crate::base::{
    collections::{SmallMap, SmallMapExt},
    id::NodeId,
};

/// The reduced append windows. All other peers have the configured one.
pub(super) type Windows = SmallMap<NodeId, AppendWindow>;

/// The reduced append window of one peer.
#[derive(Debug)]
pub(super) struct AppendWindow {
    /// The number of appends that may be in flight.
    messages: usize,
    /// The size up to which the append window doubles with each round trip. Above it, the window
    /// grows slowly.
    threshold: usize,
    /// The number of acknowledgements since the loss.
    acknowledgements: usize,
    ticks_since_loss: u32,
}

impl Consensus {
    /// Sets the peers whose links are congested.
    pub(crate) fn set_congested(&mut self, peers: BTreeSet<NodeId>) {
        self.congested = peers;
    }

    /// Adapts the append window of `peer` to its response to an append. `before` is its earlier
    /// progress.
    pub(super) fn adapt_window(&mut self, peer: NodeId, before: &Progress) {
        let Some(after) = self.progress(peer) else { return };
        let max = self.options.inflight_max;
        // raft goes back to probing when the peer rejects an append that follows a gap.
        let is_loss =
            before.replication == Replication::Replicate && after.replication == Replication::Probe;
        if is_loss {
            let messages = self.windows.get(&peer).map_or(max, |window| window.messages.min(max));
            // On a congested link, even two messages can overflow a short queue. Other losses, as
            // in most reconnects, say little about the link, so the append window stays larger.
            let min = if self.congested.contains(&peer) { 1 } else { MESSAGES_MIN };
            self.windows.insert(peer, AppendWindow::after_loss(messages, min));
        }

        let Some(window) = self.windows.get_mut(&peer) else { return };
        if after.matched > before.matched {
            window.grow();
        }
        let messages = window.messages.min(max);
        self.set_window(peer, messages);
    }

    /// Restores the append window of each peer that has kept up without a loss for several election
    /// timeouts (`lag_ticks_max`).
    pub(super) fn tick_windows(&mut self) {
        for window in self.windows.values_mut() {
            window.ticks_since_loss = window.ticks_since_loss.saturating_add(1);
        }

        let mut restored = Vec::new();
        for (&peer, window) in &self.windows {
            let has_recovered =
                window.ticks_since_loss > self.lag_ticks_max() && self.keeps_up(peer);
            // This member no longer leads, or the peer has been removed.
            let is_obsolete = self.role() != RaftRole::Leader || self.progress(peer).is_none();
            if has_recovered || is_obsolete {
                restored.push(peer);
            }
        }
        for peer in restored {
            self.windows.remove(&peer);
            self.set_window(peer, self.options.inflight_max);
        }
    }

    fn set_window(&mut self, peer: NodeId, messages: usize) {
        self.call("set_window", |raw| raw.raft.adjust_max_inflight_msgs(peer.as_u64(), messages));
    }
}

impl AppendWindow {
    /// Returns the append window that follows one of `messages`. It starts small, grows quickly to
    /// half of the earlier size, and is never below `min`.
    fn after_loss(messages: usize, min: usize) -> Self {
        let threshold = (messages / 2).max(min);
        let messages = threshold.min(FIRST_BURST_MAX);
        Self { messages, threshold, acknowledgements: 0, ticks_since_loss: 0 }
    }

    /// Counts an acknowledgement. One more message for each of them doubles the append window per
    /// round trip.
    fn grow(&mut self) {
        self.acknowledgements += 1;
        if self.messages < self.threshold
            || self.acknowledgements.is_multiple_of(ACKS_PER_SLOW_STEP)
        {
            self.messages += 1;
        }
    }
}

/// The smallest append window, unless the link is congested.
const MESSAGES_MIN: usize = 4;
/// The largest append window directly after a loss, which raft fills in one burst. This is 1 MiB
/// with the default size of a message.
const FIRST_BURST_MAX: usize = 16;
/// Above its threshold, an append window grows by one message for this many acknowledgements.
const ACKS_PER_SLOW_STEP: usize = 8;
