//! The membership changes by which votes follow the healthy instances (docs/design/anchor.md,
//! "Votes").
//!
//! These rules only choose a change. The node refuses any change that would cost the quorum. A
//! cluster with founders uses the rules of `reconcile.rs` instead.

use std::time::Duration;

use crate::{
    base::{config::ANCHORED_TTL_MAX, id::NodeId, mutant::Mutant},
    member::reconcile::ClusterChange,
};

/// The leader's view of its cluster.
#[derive(Clone, Debug)]
pub(in crate::member) struct ClusterView {
    pub(in crate::member) leader: NodeId,
    pub(in crate::member) members: Vec<MemberView>,
    /// The instances that ask to be added, and are not members yet.
    pub(in crate::member) applicants: Vec<NodeId>,
    /// Whether two voters would survive the loss of either. That needs a working anchor, and an
    /// open offer in the record.
    pub(in crate::member) breaks_ties: bool,
}

/// The leader's view of one member.
#[derive(Clone, Copy, Debug)]
pub(in crate::member) struct MemberView {
    pub(in crate::member) id: NodeId,
    pub(in crate::member) is_voter: bool,
    /// Whether the member is responsive and has caught up.
    pub(in crate::member) is_healthy: bool,
    /// The time for which a voter has not been healthy, or a learner has not been heard at all.
    pub(in crate::member) absent_for: Duration,
    /// The time for which the leader has known the current process of a learner.
    pub(in crate::member) running_for: Duration,
    /// Whether the member would probably lose a vote again soon, because its disk is nearly full or
    /// it keeps falling behind.
    pub(in crate::member) is_unreliable: bool,
    /// Whether the member has asked to be removed.
    pub(in crate::member) leaves: bool,
    /// Identifies the machine on which the member runs, if that is known.
    pub(in crate::member) machine: Option<u64>,
}

impl MemberView {
    /// Returns whether the member is healthy, and stays in the cluster.
    fn is_available(&self) -> bool {
        self.is_healthy && !self.leaves
    }
}

impl ClusterView {
    /// Returns the changes that the cluster needs now, the most urgent first.
    pub(in crate::member) fn changes(&self) -> Vec<ClusterChange> {
        let mut changes = Vec::new();
        changes.extend(self.demote_absent_voter());
        changes.extend(self.promote());
        changes.extend(self.release_leaving_voter());
        changes.extend(self.demote_surplus_voter());
        for learner in self.members.iter().filter(|member| !member.is_voter) {
            if learner.leaves || learner.absent_for >= LEARNER_ABSENCE_MAX {
                changes.push(ClusterChange::Remove(learner.id));
            }
        }
        changes.extend(self.applicants.iter().map(|id| ClusterChange::Add(*id)));
        changes
    }

    /// Demotes an absent voter before its replacement is promoted. In the opposite order, a failure
    /// of the replacement would leave only two of four voters up, which are no quorum.
    fn demote_absent_voter(&self) -> Option<ClusterChange> {
        let absent = self.voters().find(|voter| voter.absent_for >= VOTER_ABSENCE_MAX)?;
        // The absent voter is in the way if there are too many voters, or if a voter wants to
        // leave. Of three voters, a healthy one could not leave while another is absent, because
        // the one healthy voter that remained would be no quorum of two.
        let is_in_the_way =
            self.voters().count() > VOTERS || self.voters().any(|voter| voter.leaves);
        let is_replaceable = self.candidate().is_some();
        // With one of three voters absent, the cluster survives no further loss. With only two
        // voters it does, by a tie-break.
        let prevents_tie_break = self.breaks_ties && !Mutant::KeepsDeadThirdVoter.active();
        let is_useless = (is_replaceable || prevents_tie_break) && !Mutant::DeadVoterStays.active();
        if is_in_the_way || is_useless {
            return Some(ClusterChange::Demote(absent.id));
        }
        None
    }

    /// Fills a vacancy, or adds a fourth voter in place of one that leaves or shares its machine.
    fn promote(&self) -> Option<ClusterChange> {
        let candidate = self.candidate()?;
        let voters = self.voters().count();
        if voters == 1 && !self.may_share_sole_vote(candidate) {
            return None;
        }
        // A further voter raises the quorum, so a surplus or unhealthy voter must go first.
        if voters > VOTERS || !self.voters().all(|voter| voter.is_healthy) {
            return None;
        }
        if voters < VOTERS {
            return Some(ClusterChange::Promote(candidate.id));
        }
        // The candidate has a machine of its own, while two voters share one.
        let spreads_votes = candidate.machine.is_some()
            && self.neighbors(candidate) == 0
            && self.voters().any(|voter| self.neighbors(voter) > 0);
        if spreads_votes || self.voters().any(|voter| voter.leaves) {
            return Some(ClusterChange::Promote(candidate.id));
        }
        None
    }

    /// Returns whether the only voter may make `candidate` the second one.
    ///
    /// Without tie-breaks, two voters are no quorum without either of them. A new instance whose
    /// application fails at its start would then take the healthy one down.
    fn may_share_sole_vote(&self, candidate: &MemberView) -> bool {
        // The promotion is allowed if a tie-break covers the risk, a third voter follows at once,
        // the candidate has proved itself, or the only voter is leaving.
        let available = self.members.iter().filter(|member| member.is_available()).count();
        self.breaks_ties
            || available >= VOTERS
            || candidate.running_for >= PROBATION
            || self.voters().any(|voter| voter.leaves)
    }

    /// Removes a voter that leaves, even if no other instance takes its vote.
    fn release_leaving_voter(&self) -> Option<ClusterChange> {
        let leaving = self.voters().filter(|voter| voter.leaves);
        // Unhealthy voters go first, because the quorum needs the healthy ones. The leader goes
        // last, because it must hand over before it can be removed.
        let voter = leaving.min_by_key(|voter| (voter.id == self.leader, voter.is_healthy))?;
        if voter.id != self.leader {
            return Some(ClusterChange::Remove(voter.id));
        }
        let successor = self.voters().find(|voter| voter.is_available())?;
        Some(ClusterChange::HandOver(successor.id))
    }

    /// Demotes a follower if there are too many voters, preferably one that shares its machine.
    fn demote_surplus_voter(&self) -> Option<ClusterChange> {
        if self.voters().filter(|voter| voter.is_available()).count() <= VOTERS {
            return None;
        }
        let followers = self.voters().filter(|voter| voter.id != self.leader);
        followers
            .max_by_key(|voter| self.neighbors(voter))
            .map(|voter| ClusterChange::Demote(voter.id))
    }

    /// Returns the learner that gets the next vote: the one with the fewest voters on its machine.
    fn candidate(&self) -> Option<&MemberView> {
        // As the second voter, an unreliable member would soon stop all commits, lose its vote in a
        // tie-break, and get it again. It is accepted only in place of a voter that leaves, because
        // the tree could otherwise be lost.
        let accepts_unreliable = self.voters().any(|voter| voter.leaves);
        let learners = self.members.iter().filter(|member| {
            !member.is_voter
                && member.is_available()
                && (!member.is_unreliable || accepts_unreliable)
        });
        // A known machine is preferred, because an unknown one may be that of a voter.
        learners.min_by_key(|learner| {
            (learner.is_unreliable, self.neighbors(learner), learner.machine.is_none())
        })
    }

    /// Returns the number of other voters that stay, and run on the machine of `member`.
    fn neighbors(&self, member: &MemberView) -> usize {
        if member.machine.is_none() {
            return 0;
        }
        let others = self.voters().filter(|voter| voter.id != member.id && !voter.leaves);
        others.filter(|voter| voter.machine == member.machine).count()
    }

    fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.is_voter)
    }
}

/// The number of voters, if there are that many instances.
pub(crate) const VOTERS: usize = 3;
/// The time after which a process counts as having survived the start of its application. Until
/// then, the second instance gets no vote if ties cannot be broken, and a restarted leader outlasts
/// no outage of the anchor. It is not derived from any timeout of the cluster.
pub(crate) const PROBATION: Duration = Duration::from_secs(60);
/// The absence after which a voter is demoted. It can be short, because a demoted member keeps its
/// store and its sessions.
const VOTER_ABSENCE_MAX: Duration = Duration::from_secs(5);
/// The absence after which a learner is removed. By then its sessions have expired, so a learner
/// that returns loses nothing by joining anew.
const LEARNER_ABSENCE_MAX: Duration = ANCHORED_TTL_MAX;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns one of the 18 kinds of member: voter or learner; healthy, leaving or dead; and on
    /// one of three machines. `kind` is the sum of 0 (voter) or 1 (learner); 0 (healthy), 2
    /// (leaving) or 4 (dead); and 6 times the machine. `number` is the member's id.
    fn member(number: u64, kind: u64) -> MemberView {
        let is_dead = kind / 2 % 3 == 2;
        MemberView {
            id: NodeId::new(number).unwrap(),
            is_voter: kind.is_multiple_of(2),
            is_healthy: !is_dead,
            absent_for: if is_dead { LEARNER_ABSENCE_MAX } else { Duration::ZERO },
            running_for: PROBATION,
            is_unreliable: false,
            leaves: kind / 2 % 3 == 1,
            machine: Some(kind / 6),
        }
    }

    /// Returns a cluster without tie-breaks, which the first of `members` leads.
    fn view(members: Vec<MemberView>) -> ClusterView {
        ClusterView { leader: members[0].id, members, applicants: Vec::new(), breaks_ties: false }
    }

    fn has_quorum(cluster: &ClusterView) -> bool {
        cluster.voters().filter(|voter| voter.is_healthy).count() * 2 > cluster.voters().count()
    }

    /// Applies the most urgent change until none is left, and returns the final cluster. Each
    /// change must keep the quorum, and leave at most one surplus voter. Twenty changes are ample
    /// for five members, so more mean that the rules go in a circle.
    fn settle(mut cluster: ClusterView) -> ClusterView {
        for _ in 0..20 {
            let Some(&change) = cluster.changes().first() else { return cluster };
            assert_ne!(change.member(), cluster.leader, "{cluster:?}");
            let at =
                cluster.members.iter().position(|member| member.id == change.member()).unwrap();
            match change {
                ClusterChange::HandOver(id) => cluster.leader = id,
                ClusterChange::Remove(_) => drop(cluster.members.remove(at)),
                _ => cluster.members[at].is_voter = matches!(change, ClusterChange::Promote(_)),
            }
            assert!(has_quorum(&cluster) && cluster.voters().count() <= 4, "{cluster:?}");
            if matches!(change, ClusterChange::Promote(_)) {
                assert!(cluster.voters().all(|voter| voter.is_healthy), "{cluster:?}");
            }
        }
        panic!("the changes never end: {cluster:?}");
    }

    #[test]
    fn every_small_cluster_settles_on_healthy_voters_on_different_machines() {
        // `code` enumerates all clusters of five members. Its lowest bit says whether the leader
        // leaves, the next bit whether ties can be broken, and the rest has the kinds of the other
        // four members as digits in base 18.
        for code in 0..4 * 18_u64.pow(4) {
            let kinds = [0, 1, 2, 3].map(|digit| code / 4 / 18_u64.pow(digit) % 18);
            // The same members in another order add no case.
            if !kinds.is_sorted() {
                continue;
            }
            let mut members = vec![member(1, code % 2 * 2)];
            members.extend((2..).zip(kinds).map(|(number, kind)| member(number, kind)));
            let start = ClusterView { breaks_ties: code / 2 % 2 == 1, ..view(members) };
            // Without a quorum no change is possible, and the rules never make a fifth voter.
            if !has_quorum(&start) || start.voters().count() > 4 {
                continue;
            }
            let end = settle(start.clone());
            let staying: Vec<_> = start.members.iter().filter(|it| it.is_available()).collect();
            // If every member leaves or is dead, only the leader remains, with no successor.
            if staying.is_empty() {
                assert_eq!(end.members.len(), 1, "{start:?}");
                continue;
            }
            let voters: Vec<_> = end.voters().filter(|it| it.is_healthy).collect();
            let machines =
                |all: &[&MemberView]| BTreeSet::from_iter(all.iter().map(|it| it.machine));
            assert_eq!(voters.len(), staying.len().min(VOTERS), "{start:?}");
            assert_eq!(machines(&voters), machines(&staying), "{start:?}");
            assert!(end.voters().count() <= VOTERS, "{start:?}");
            // Without tie-breaks, a dead voter that no learner can replace keeps its vote.
            let may_stay = |it: &MemberView| it.is_healthy || (it.is_voter && !end.breaks_ties);
            let is_needed = |it: &MemberView| !it.leaves && may_stay(it);
            assert!(end.members.iter().all(is_needed), "{start:?}");
        }
    }

    #[test]
    fn without_tie_breaks_a_sole_voter_keeps_its_vote_from_a_new_and_single_learner() {
        let young = |member| MemberView { running_for: PROBATION / 2, ..member };
        // Each row has the members, and whether member 2 is promoted. The rows are: a young learner
        // alone; beside a leaving learner; beside a dead one; beside a second young one; beside a
        // second voter; with a leader that leaves; and a learner after its probation.
        for (members, promotes) in [
            (vec![member(1, 0), young(member(2, 1))], false),
            (vec![member(1, 0), young(member(2, 1)), member(3, 3)], false),
            (vec![member(1, 0), young(member(2, 1)), member(3, 5)], false),
            (vec![member(1, 0), young(member(2, 1)), young(member(3, 1))], true),
            (vec![member(1, 0), young(member(2, 1)), young(member(3, 0))], true),
            (vec![member(1, 2), young(member(2, 1))], true),
            (vec![member(1, 0), member(2, 1)], true),
        ] {
            let promotion = ClusterChange::Promote(members[1].id);
            let cluster = view(members);
            assert_eq!(cluster.changes().contains(&promotion), promotes, "{cluster:?}");
            assert!(ClusterView { breaks_ties: true, ..cluster }.changes().contains(&promotion));
        }
    }

    #[test]
    fn an_unreliable_learner_gets_only_a_vote_that_would_otherwise_be_lost() {
        // Member 2 is a healthy learner on another machine, whose disk is full. The leader stays
        // (kind 0) or leaves (kind 2).
        let full = MemberView { is_unreliable: true, ..member(2, 7) };
        assert_eq!(view(vec![member(1, 0), full]).changes(), []);
        assert_eq!(view(vec![member(1, 2), full]).changes(), [ClusterChange::Promote(full.id)]);
        // A reliable learner is preferred, even on the leader's machine.
        let other = member(3, 1);
        assert_eq!(
            view(vec![member(1, 2), full, other]).changes(),
            [ClusterChange::Promote(other.id)]
        );
    }

    #[test]
    fn a_short_absence_and_an_unknown_machine_move_no_vote() {
        let changes = |third, fourth| {
            let members = vec![member(1, 0), member(2, 0), third, fourth];
            view(members).changes()
        };
        // All three voters share a machine, and the fourth member is a healthy learner on another
        // (kind 7). At first, the third voter is down (kind 4), but not for long enough.
        let restarting = MemberView { absent_for: VOTER_ABSENCE_MAX / 2, ..member(3, 4) };
        assert_eq!(changes(restarting, member(4, 7)), []);
        assert_eq!(changes(member(3, 0), MemberView { machine: None, ..member(4, 7) }), []);
    }

    #[test]
    fn a_learner_on_the_machine_of_a_leaving_voter_is_preferred_to_one_beside_a_staying_voter() {
        let on = |machine, member| MemberView { machine: Some(machine), ..member };
        // Members 1 and 2 are voters that stay, 3 is a voter that leaves, and 4 and 5 are learners.
        let members = vec![
            on(1, member(1, 0)),
            on(2, member(2, 0)),
            on(3, member(3, 2)),
            on(1, member(4, 1)),
            on(3, member(5, 1)),
        ];
        let expected = ClusterChange::Promote(members[4].id);
        let cluster = view(members);
        assert_eq!(cluster.changes()[0], expected);
    }
}
