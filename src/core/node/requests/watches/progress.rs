//! The schedule of the periodic progress notifications.
//!
//! A watch that has reported the newest zxid *rests*: it leaves the schedule until the tree
//! changes, so that a member at rest does no work for it.

use crate::{
    base::{
        collections::SlabSet,
        cost::{self, Unit},
        id::Zxid,
    },
    core::request::WatchId,
};

/// The watches with periodic progress notifications.
#[derive(Debug, Default)]
pub(super) struct ProgressSchedule {
    by_tick: SlabSet<(u64, WatchId)>,
    by_zxid: SlabSet<(Zxid, WatchId)>,
}

/// The next occasion to look at a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Due {
    AtTick(u64),
    /// The watch rests until the tree is newer than this.
    AfterZxid(Zxid),
}

impl ProgressSchedule {
    pub(super) fn insert(&mut self, id: WatchId, due: Due) {
        match due {
            Due::AtTick(tick) => self.by_tick.insert((tick, id)),
            Due::AfterZxid(zxid) => self.by_zxid.insert((zxid, id)),
        };
    }

    pub(super) fn remove(&mut self, id: WatchId, due: Due) {
        match due {
            Due::AtTick(tick) => self.by_tick.remove(&(tick, id)),
            Due::AfterZxid(zxid) => self.by_zxid.remove(&(zxid, id)),
        };
    }

    /// Removes and returns a watch that is due at `tick`, or with the tree at `zxid`.
    pub(super) fn pop(&mut self, tick: u64, zxid: Zxid) -> Option<WatchId> {
        // The resting watches go first. The others are due again and again, and could starve them.
        let id = if self.by_zxid.first().is_some_and(|(rests_at, _)| *rests_at < zxid) {
            self.by_zxid.pop_first()?.1
        } else if self.by_tick.first().is_some_and(|(due, _)| *due <= tick) {
            self.by_tick.pop_first()?.1
        } else {
            return None;
        };
        cost::count(Unit::Visit, 1);
        Some(id)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.by_tick.is_empty() && self.by_zxid.is_empty()
    }
}
