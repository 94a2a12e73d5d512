//! Recognizes late copies of the pieces of frames that their sender has long forgotten
//! (docs/design/frames.md, "Fragments").
//!
//! Frame ids count up within a boot of the sender. The newest id is sampled once per
//! [`RETAINED_TICKS`], so all ids below the sample before the last are older than that.
//!
//! The sender may still retain such a frame, if it is very large or its pieces are being requested.
//! A stale id therefore only keeps a piece from beginning a frame. A frame that the receiver has
//! already begun still gets its pieces.

use super::{FRAMES_MAX, RETAINED_TICKS};
use crate::base::{
    collections::{SmallMap, SmallMapExt},
    id::NodeId,
};

/// The progress of the ids of each boot of each sender. The ids of a boot count up from a random
/// number, so their upper half tells the boots apart.
#[derive(Debug, Default)]
pub(super) struct StaleIds(SmallMap<(NodeId, u64), NewestIds>);

/// The newest frame id of one boot, now and at two earlier times.
#[derive(Debug)]
struct NewestIds {
    newest: u64,
    /// The newest id at the start of the current period of [`RETAINED_TICKS`].
    last_sample: Option<u64>,
    /// The newest id at the start of the period before it. Earlier ids are stale.
    stale_below: Option<u64>,
    /// The tick of the last frame. The least recently used boot is evicted first.
    used_tick: u64,
}

impl StaleIds {
    /// Records the id of a frame. Call this only once two of its pieces have arrived, because a
    /// damaged id in a single piece would make the current frames look stale.
    pub(super) fn note(&mut self, from: NodeId, id: u64, tick: u64) {
        let fresh = NewestIds { newest: id, last_sample: None, stale_below: None, used_tick: tick };
        let ids = self.0.entry((from, boot_of(id))).or_insert(fresh);
        ids.newest = ids.newest.max(id);
        ids.used_tick = tick;

        // Each restart of a sender adds a boot, so the table is bounded like those of the frames.
        if self.0.len() > FRAMES_MAX {
            let oldest = self.0.iter().min_by_key(|(_, ids)| ids.used_tick);
            let (&oldest, _) = oldest.expect("it is not empty");
            self.0.remove(&oldest);
        }
    }

    /// Returns whether frame `id` is stale: a later frame of the same boot has arrived at least
    /// [`RETAINED_TICKS`] ago.
    pub(super) fn contains(&self, from: NodeId, id: u64) -> bool {
        let stale_below = self.0.get(&(from, boot_of(id))).and_then(|ids| ids.stale_below);
        stale_below.is_some_and(|limit| id < limit)
    }

    /// Samples the newest ids at the start of each period.
    pub(super) fn tick(&mut self, tick: u64) {
        if tick.is_multiple_of(RETAINED_TICKS) {
            for ids in self.0.values_mut() {
                ids.stale_below = ids.last_sample.replace(ids.newest);
            }
        }
    }
}

/// Returns the part of a frame id that identifies the sender's boot.
fn boot_of(id: u64) -> u64 {
    id >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frames_of_one_boot_do_not_make_those_of_another_stale() {
        let from = NodeId::new(1).unwrap();
        let mut stale = StaleIds::default();
        // Frame 5 of boot 9 arrives at tick 0. Two samples later, only the earlier frames of that
        // boot are stale, and not those of boot 3.
        stale.note(from, (9 << 32) + 5, 0);
        for tick in 1..=2 * RETAINED_TICKS {
            stale.tick(tick);
        }
        assert!(stale.contains(from, (9 << 32) + 4));
        assert!(!stale.contains(from, (9 << 32) + 5) && !stale.contains(from, (3 << 32) + 4));
    }
}
