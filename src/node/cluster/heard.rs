//! Whom this member has heard, and lately enough to count on.
//!
//! A leader answers for the next step of its cluster: a change of the members that leaves no
//! majority of voters which are heard and keep up would stop it, maybe for good.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    consensus::MembershipChange,
    id::NodeId,
    mutant::Mutant,
    node::{Node, cluster::membership::Membership},
};

/// The tick at which each member was last heard.
#[derive(Debug, Default)]
pub(in crate::node) struct Heard {
    last: BTreeMap<NodeId, u64>,
    /// Since when a change of the voters waits for them to be heard.
    pub(in crate::node) roll_call: Option<u64>,
}

impl Heard {
    /// A frame of this member was taken.
    pub(in crate::node) fn note(&mut self, member: NodeId, tick: u64) {
        self.last.insert(member, tick);
    }

    pub(in crate::node) fn forget(&mut self, member: NodeId) {
        self.last.remove(&member);
    }

    /// Whether it was heard within so many ticks.
    pub(in crate::node) fn within(&self, member: NodeId, tick: u64, ticks: u64) -> bool {
        self.last.get(&member).is_some_and(|last| tick - last <= ticks)
    }
}

impl Node {
    /// Whether a member was heard within an election timeout; this one always is.
    pub(in crate::node) fn hears(&self, member: NodeId) -> bool {
        let ticks = u64::from(self.config.election_ticks);
        member == self.config.id || self.heard.within(member, self.clock.tick, ticks)
    }

    /// The voters that are not heard.
    pub(in crate::node) fn silent(&self, membership: &Membership) -> BTreeSet<NodeId> {
        membership.voters().into_iter().filter(|id| !self.hears(*id)).collect()
    }

    /// Whether this leader can count on a member for the next entry. One that is heard may lack
    /// much of the log.
    pub(in crate::node) fn keeps_up(&self, member: NodeId) -> bool {
        let lags = !self.consensus.keeps_up(member) && !Mutant::LaggingCounted.active();
        member == self.config.id || self.hears(member) && !lags
    }

    /// The voters that this leader cannot count on, if the others are no majority after the change.
    pub(in crate::node) fn lost_majority(
        &self,
        change: MembershipChange,
    ) -> Option<BTreeSet<NodeId>> {
        let mut after = self.membership.clone();
        after.apply(change);
        let mut missing = after.voters();
        let voters = missing.len();
        missing.retain(|id| !self.keeps_up(*id));
        let stops = (voters - missing.len()) * 2 <= voters && !Mutant::MajorityUnchecked.active();
        stops.then_some(missing)
    }

    /// Whether a majority of the voters after a change was heard since this leader was asked for
    /// one. Until then a member that has just stopped looks like one that lives.
    pub(in crate::node) fn has_called_roll(&mut self, change: MembershipChange) -> bool {
        let (mut after, tick) = (self.membership.clone(), self.clock.tick);
        after.apply(change);
        let voters = after.voters();
        if voters == self.membership.voters() || Mutant::MajorityUnchecked.active() {
            return true;
        }
        // Who still waits for a change asks again with each tick.
        let is_open = |since: &u64| tick - since <= 2 * u64::from(self.config.election_ticks);
        let since = self.heard.roll_call.filter(is_open).unwrap_or(tick);
        let has_answered = |id: &NodeId| self.heard.last.get(id).is_some_and(|last| *last > since);
        let lives =
            |id: &&NodeId| **id == self.config.id || has_answered(id) && self.keeps_up(**id);
        let is_over = voters.iter().filter(lives).count() * 2 > voters.len();
        self.heard.roll_call = (!is_over).then_some(since);
        is_over
    }
}
