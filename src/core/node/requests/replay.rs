//! The leader's detection of duplicate frames of commands (docs/design/requests.md, "Frames of
//! commands").
//!
//! This state belongs to the Raft term, not to a `Leadership`. A leader whose state has diverged
//! loses its `Leadership` until that state is replaced, and can then go on in the same term.

use std::collections::BTreeSet;

use crate::base::{collections::SmallMap, id::NodeId, mutant::Mutant};

/// The frames that this member has accepted as the leader of one term.
#[derive(Debug, Default)]
pub(in crate::core::node) struct ReplayWindows {
    term: u64,
    windows: SmallMap<NodeId, ReplayWindow>,
}

/// The frames that have arrived from one boot of a member.
#[derive(Debug, Default)]
struct ReplayWindow {
    /// The nonce of the sender's boot. Frame numbers start anew with each boot.
    nonce: u64,
    /// The highest frame number that has arrived.
    highest: u64,
    /// The numbers below `highest` that were lost, sent to earlier leaders, or are still in flight.
    missing: BTreeSet<u64>,
}

impl ReplayWindows {
    /// Records a frame, and returns whether it has arrived for the first time. A frame that is too
    /// old to tell counts as a duplicate, and its sender gets no response.
    pub(in crate::core::node) fn accept(
        &mut self,
        term: u64,
        from: NodeId,
        nonce: u64,
        number: u64,
    ) -> bool {
        // A frame names its term, and is accepted only in that term.
        if self.term != term {
            *self = Self { term, windows: SmallMap::new() };
        }
        let window = self.windows.entry(from).or_default();
        // `nonce` is that of the boot under which the admission has last accepted the sender, so a
        // late frame of an earlier boot cannot reset the replay window.
        if window.nonce != nonce {
            *window = ReplayWindow { nonce, ..ReplayWindow::default() };
        }

        if number > window.highest {
            // The skipped frames may still arrive. Only the newest are remembered, which bounds the
            // memory whatever number a peer sends.
            let skipped = number - window.highest - 1;
            window.missing.extend(number - skipped.min(MISSING_MAX)..number);
            while window.missing.len() as u64 > MISSING_MAX {
                window.missing.pop_first();
            }
            window.highest = number;
            return true;
        }
        window.missing.remove(&number) || Mutant::FrameTakenAgain.active()
    }
}

/// The most missing frames that are remembered for one member. An older one that still arrives
/// counts as a duplicate.
const MISSING_MAX: u64 = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_taken_once_however_many_have_overtaken_it() {
        let (mut windows, from) = (ReplayWindows::default(), NodeId::new(2).expect("not 0"));
        // All frames are of term 1 and of the boot with nonce 1, except in the last two lines.
        let mut takes = |number| windows.accept(1, from, 1, number);
        // The frames before 5 went to an earlier leader, or are late.
        assert!(takes(5) && !takes(5) && takes(3) && !takes(3));
        assert!((7..5_000).all(&mut takes));
        assert!(takes(6) && !takes(6) && !takes(4_999) && takes(4));
        // Of many missing frames, only the newest `MISSING_MAX` are remembered.
        assert!(takes(10_000) && !takes(2) && takes(9_999) && !takes(9_999) && !takes(5_001));
        assert!(takes(u64::MAX) && takes(u64::MAX - 1) && !takes(9_998));
        assert!(windows.accept(1, from, 2, 1), "another opening begins anew");
        assert!(windows.accept(2, from, 2, 1), "so does another term");
    }
}
