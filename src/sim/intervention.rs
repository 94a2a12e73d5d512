//! The states that a cluster cannot leave by itself, and the operator who resolves them after
//! [`Cluster::heal`] (docs/design/testing.md, "Interventions").

use std::time::Duration;

use crate::{
    base::id::NodeId,
    core::node::{Divergence, Waiting},
    sim::{Cluster, DeedKind, FaultKind},
};

/// What the faults so far have done to a voter's ability to vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ability {
    /// It votes, or will once it runs.
    Votes,
    /// It abstains, because it has truncated a torn write. It never acknowledged that write, but
    /// only the simulator knows that.
    Abstains,
    /// It was killed, or its data is destroyed or corrupt.
    Lost,
}

impl Cluster {
    /// Returns whether the faults so far have together done more damage than the cluster can
    /// repair by itself, even after they have ended.
    ///
    /// That is the case if no leader can be elected, because too many voters are dead, are cut off
    /// manually, have a corrupt state, or have truncated a torn write ([`Waiting::CutTail`]). It is
    /// also the case if a corrupt state has spread so far that no state has a majority
    /// ([`Divergence::Unresolved`]). After [`heal`](Self::heal), a simulated operator resolves the
    /// truncated writes.
    pub fn needs_operator(&self) -> bool {
        let voters = self.abilities();
        // The states differ, and none of them has a majority.
        let is_divided = |(node, _): &(NodeId, Ability)| {
            let divergence = self.status(*node).and_then(|status| status.divergence);
            matches!(divergence, Some(Divergence::Unresolved { .. }))
        };
        let is_stuck = !voters.is_empty() && !self.can_elect(&voters, &[Ability::Votes]);
        is_stuck || (self.has_rotted() && voters.iter().any(is_divided))
    }

    /// Restarts the voters that abstain with `accept_cut_tail`, if the cluster is healed and needs
    /// their votes.
    pub(super) fn intervene(&mut self) {
        if self.intervenes_at.is_none_or(|at| at > self.now) {
            return;
        }
        self.intervenes_at = Some(self.now + LOOK_INTERVAL);
        if self.leader().is_some() {
            return;
        }
        let voters = self.abilities();
        let would_help = self.can_elect(&voters, &[Ability::Votes, Ability::Abstains]);
        // The operator acts only if the abstaining voters are both necessary and enough for a
        // quorum.
        if !would_help || self.can_elect(&voters, &[Ability::Votes]) {
            return;
        }
        for (node, _) in voters.into_iter().filter(|(_, ability)| *ability == Ability::Abstains) {
            self.did(node, DeedKind::AcceptCutTail);
            self.stop(node, None, RESTART);
            self.machine_mut(node).expect("it reported its status").accepts_cut_tail = true;
        }
    }

    /// Returns whether some voter can reach a quorum. Only voters with an ability in `counted` take
    /// part. Only manual cuts count as obstacles, because the scheduled ones end by themselves.
    fn can_elect(&self, voters: &[(NodeId, Ability)], counted: &[Ability]) -> bool {
        let able = voters.iter().filter(|(_, ability)| counted.contains(ability));
        let able = able.map(|(node, _)| *node);
        able.clone().any(|candidate| {
            let reached =
                able.clone().filter(|node| !self.network.is_cut_by_hand(candidate, *node));
            2 * reached.count() > voters.len()
        })
    }

    /// Returns the machine of each voter, with its ability to vote.
    fn abilities(&self) -> Vec<(NodeId, Ability)> {
        self.voters().into_iter().map(|node| (node, self.ability(node))).collect()
    }

    /// Returns the ability of the voter on machine `node`. A reason for not voting counts only if
    /// an injected fault explains it, so that no bug is mistaken for damage.
    fn ability(&self, node: NodeId) -> Ability {
        let is_killed =
            self.by_hand.iter().any(|deed| deed.node == node && deed.kind == DeedKind::Kill);
        let Some(machine) = self.machine(node).filter(|_| !is_killed) else {
            return Ability::Lost;
        };
        match self.status(node).map(|status| status.waiting) {
            // The member runs, and waits for nothing.
            Some(None) => Ability::Votes,
            _ if machine.destroyed => Ability::Lost,
            Some(Some(Waiting::CatchUp | Waiting::CutTail)) if machine.is_torn => Ability::Abstains,
            // Its state differs from that of the others, and it waits for a copy of theirs.
            Some(Some(Waiting::GoodState)) if self.has_rotted() => Ability::Lost,
            _ => Ability::Votes,
        }
    }

    /// Returns whether a member does not vote because it has truncated a torn write.
    pub(super) fn abstains(&self, node: NodeId) -> bool {
        self.ability(node) == Ability::Abstains
    }

    /// Returns whether a fault has corrupted a member's memory.
    pub(super) fn has_rotted(&self) -> bool {
        self.counts.contains_key(&FaultKind::MemoryRot)
    }
}

/// The interval at which the operator checks a healed cluster for a lost quorum.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The time that the restart of a member takes.
const RESTART: Duration = Duration::from_millis(10);
