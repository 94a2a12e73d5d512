//! Members whose disks are full: each tells the others, and one that leads hands over to one that
//! has room.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::NodeId,
    node::{Node, Role},
};

/// What the members have told of their disks.
#[derive(Debug, Default)]
pub(in crate::node) struct FullDisks {
    /// When each last said that it has no room.
    told: BTreeMap<NodeId, u64>,
    /// What this member told last.
    own: bool,
}

impl FullDisks {
    pub(in crate::node) fn tell(&mut self, member: NodeId, is_full: bool, tick: u64) {
        match is_full {
            true => drop(self.told.insert(member, tick)),
            false => drop(self.told.remove(&member)),
        }
    }
}

impl Node {
    /// The members that have no room for more, as far as this one knows. One that was not heard of
    /// for a while may have room again.
    pub(in crate::node) fn full_disks(&self) -> BTreeSet<NodeId> {
        let (tick, valid) = (self.clock.tick, u64::from(self.config.election_ticks) * VALID);
        let told = self.full_disks.told.iter().filter(|(_, at)| tick - **at <= valid);
        let own = self.disk.usage.is_full.then_some(self.config.id);
        told.map(|(member, _)| *member).chain(own).collect()
    }

    /// Warns when a write has taken an election timeout. A write that waits for space was already
    /// reported by [`set_disk`](Self::set_disk).
    pub(in crate::node) fn warn_of_stalled_write(&self) {
        let is_due = self.disk.waited(self.clock.tick) == u64::from(self.config.election_ticks);
        if is_due && !self.disk.is_out_of_space() {
            slog::warn!(
                self.config.logger,
                "the disk has taken an election timeout for one write: check whether it is busy, \
                 or the process is out of file descriptors or memory; this member pauses until \
                 the write is done, and the others may elect another leader"
            );
        }
    }

    /// Returns the error for a request that the node cannot accept because it is blocked.
    #[cfg(feature = "driver")]
    pub(crate) fn blocked_error(&self) -> crate::node::SubmitError {
        match self.disk.is_out_of_space() {
            true => crate::node::SubmitError::DiskFull,
            false => crate::node::SubmitError::DiskHangs { waited: self.disk.stands_for() },
        }
    }

    /// Tells the others when this member's disk is full, again and again, and when it is no more.
    pub(in crate::node) fn tick_disks(&mut self) {
        let is_full = self.disk.usage.is_full;
        let news = std::mem::replace(&mut self.full_disks.own, is_full) != is_full;
        let again = is_full && self.clock.tick % u64::from(self.config.election_ticks) == 0;
        if self.is_out() || !(news || again) {
            return;
        }
        match is_full {
            true if news => slog::warn!(
                self.config.logger,
                "the disk is nearly full: free space; until then this member refuses what makes \
                 the tree grow"
            ),
            false => slog::info!(self.config.logger, "the disk has room again"),
            true => {}
        }
        for member in self.others() {
            self.greet(member, false);
        }
        if again {
            self.yield_leadership();
        }
    }

    /// A leader without room could only refuse.
    fn yield_leadership(&mut self) {
        if self.role() != Role::Leader {
            return;
        }
        let full = self.full_disks();
        let votes = |id: &NodeId| self.membership.members.get(id).is_some_and(|it| it.voter);
        let has_room = self.synced().into_iter().filter(|id| votes(id) && !full.contains(id));
        let matched = |id: &NodeId| self.consensus.progress(*id).map_or(0, |it| it.matched);
        if let Some(to) = has_room.max_by_key(matched) {
            slog::info!(self.config.logger, "handing over to a member that has room";
                "peer" => to.as_u64());
            // If nothing comes of it, it is tried again.
            let _ = self.transfer_leader(to);
        }
    }
}

/// For so many election timeouts the word of a member counts.
const VALID: u64 = 4;
