//! The membership changes by which the leader makes the voters converge to the founders
//! (docs/design/instances.md, "Reconciling the voters").
//!
//! These rules only choose a change. The node refuses any change that would cost the quorum.
//!
//! Without a recorded list, a stand-in is demoted only while all reachable voters have the same
//! founders. Otherwise each new leader could undo the moves of the previous one.
//!
//! A rolling update goes on to the next voter as soon as a replaced instance is ready. If that
//! instance were still a learner, the cluster could lack two votes. A learner that claims a founder
//! address therefore applies the same rules to its own status, to predict whether the leader will
//! promote it. If so, the learner is not ready until it is a voter.

use std::time::Duration;

use crate::base::{collections::CollectOrdered, config::MEMBERS_MAX, id::NodeId, mutant::Mutant};

/// One change of the membership or of the leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ClusterChange {
    /// Adds this instance as a learner.
    Add(NodeId),
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
    /// Transfers the leadership to this voter, because a leader cannot remove or demote itself.
    HandOver(NodeId),
}

impl ClusterChange {
    /// Returns the member that the change concerns.
    pub(super) fn member(self) -> NodeId {
        let (Self::Add(id)
        | Self::Promote(id)
        | Self::Demote(id)
        | Self::Remove(id)
        | Self::HandOver(id)) = self;
        id
    }
}

/// The leader's view of its cluster.
#[derive(Debug)]
pub(super) struct ObservedMembership<'a> {
    pub(super) leader: NodeId,
    pub(super) members: Vec<ObservedMember<'a>>,
    /// The instances that ask to be added, and are not members yet.
    pub(super) applicants: Vec<NodeId>,
    /// The desired number of voters, or 0 if the leader knows no founders.
    pub(super) founder_count: usize,
    /// Whether any later leader has the same list. One with another list could undo a demotion.
    pub(super) may_demote: bool,
    /// Whether an operator has just changed the list, so that no unlisted voter is expected back.
    pub(super) is_moving: bool,
    /// Whether the cluster was restored from a backup, and does not serve until a majority of the
    /// founders vote. That keeps two restores of one backup from both serving.
    pub(super) awaits_restored_voters: bool,
    /// Whether a voter without a founder address has been removed, and not replaced yet.
    pub(super) lacks_stand_in: bool,
}

/// The leader's view of one member.
#[derive(Clone, Debug)]
pub(super) struct ObservedMember<'a> {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    /// Whether the member is responsive and has caught up.
    pub(super) is_synced: bool,
    /// The time for which the member has been neither synced nor heard in a probe.
    pub(super) silent_for: Duration,
    /// Whether the member has asked to be removed.
    pub(super) leaves: bool,
    /// The `host:port` that the member announces, if the leader knows it.
    pub(super) address: Option<&'a str>,
    /// The founder address that the member has last claimed.
    pub(super) claim: Option<&'a str>,
    /// The time for which the leader's own probes of that address have reached the member.
    pub(super) verified_for: Duration,
}

impl ObservedMember<'_> {
    /// Returns whether the member is synced, and stays in the cluster.
    fn is_available(&self) -> bool {
        self.is_synced && !self.leaves
    }

    /// Returns whether two different members have the same founder address or network address.
    fn overlaps(&self, other: &Self) -> bool {
        let has_same_claim = self.claim.is_some() && self.claim == other.claim;
        let has_same_address = self.address.is_some() && self.address == other.address;
        self.id != other.id && (has_same_claim || has_same_address)
    }
}

impl<'a> ObservedMembership<'a> {
    /// Returns the changes that the cluster needs now, the most urgent first.
    pub(super) fn changes(&self) -> Vec<ClusterChange> {
        let mut changes = Vec::new();
        changes.extend(self.fill_vacancy().or_else(|| self.replace_stand_in()));
        changes.extend(self.replace_dead_voter());
        changes.extend(self.release_leaving_voter());
        for learner in self.learners() {
            if self.must_remove_learner(learner) {
                changes.push(ClusterChange::Remove(learner.id));
            }
        }
        changes.extend(self.applicants.iter().map(|id| ClusterChange::Add(*id)));
        changes.extend(self.demote_surplus_voter());
        changes.extend(self.return_vote_to_founder());
        changes
    }

    /// Returns whether the changes lead to the promotion of `learner`, if nothing else happens.
    pub(super) fn will_promote(mut self, learner: NodeId) -> bool {
        self.play_through().contains(&ClusterChange::Promote(learner))
    }

    /// Returns whether the changes give the votes to exactly the founders, if nothing else happens.
    pub(super) fn will_match_founders(mut self) -> bool {
        self.play_through();
        self.matches_founders()
    }

    /// Returns whether each founder address has one voter, and there is no other.
    pub(super) fn matches_founders(&self) -> bool {
        let claims = self.voters().filter_map(|voter| voter.claim).collect_set();
        claims.len() == self.founder_count && self.voters().count() == self.founder_count
    }

    /// Applies the changes one after another, and returns them.
    fn play_through(&mut self) -> Vec<ClusterChange> {
        let mut played = Vec::new();
        // Each member is promoted, demoted and removed at most once, and may also get the
        // leadership, which makes four changes.
        for _ in 0..4 * self.members.len() {
            let Some(&change) = self.changes().first() else { break };
            match change {
                // The state of an applicant is unknown, so no prediction is possible beyond its
                // arrival.
                ClusterChange::Add(_) => break,
                ClusterChange::HandOver(id) => self.leader = id,
                ClusterChange::Remove(id) => self.members.retain(|member| member.id != id),
                ClusterChange::Promote(id) | ClusterChange::Demote(id) => {
                    for member in &mut self.members {
                        if member.id == id {
                            member.is_voter = !member.is_voter;
                        }
                    }
                }
            }
            played.push(change);
        }
        played
    }

    fn voters(&self) -> impl Iterator<Item = &ObservedMember<'a>> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn learners(&self) -> impl Iterator<Item = &ObservedMember<'a>> {
        self.members.iter().filter(|member| !member.is_voter)
    }

    /// Returns the learners that hold a founder address and are ready to vote.
    fn candidates(&self) -> impl Iterator<Item = &ObservedMember<'a>> {
        self.learners()
            .filter(|learner| learner.is_available() && learner.verified_for >= VERIFIED_MIN)
    }

    /// Returns whether promoting `learner` could give one machine two votes. A synced voter that is
    /// leaving does not count, because it is removed right after the promotion.
    fn duplicates_voter(&self, learner: &ObservedMember<'a>) -> bool {
        self.voters().any(|voter| voter.overlaps(learner) && !(voter.leaves && voter.is_synced))
    }

    /// Returns whether `learner` shares no address with a voter, apart from the voter `removed`.
    fn has_own_address(&self, learner: &ObservedMember<'a>, removed: Option<NodeId>) -> bool {
        self.voters().all(|voter| Some(voter.id) == removed || !voter.overlaps(learner))
    }

    /// Promotes a founder while there are too few voters.
    fn fill_vacancy(&self) -> Option<ClusterChange> {
        let voters = self.voters().count();
        if voters >= self.founder_count {
            return None;
        }

        let mut candidates =
            self.candidates().filter(|candidate| !self.duplicates_voter(candidate));
        let first = candidates.next()?;
        // An even number of voters tolerates no more failures than one fewer, so they are added in
        // pairs. The exceptions are the last founder, and a restored cluster that cannot serve
        // without more voters.
        let is_useful = voters.is_multiple_of(2)
            || candidates.next().is_some()
            || voters + 1 == self.founder_count
            || self.awaits_restored_voters;
        if is_useful { Some(ClusterChange::Promote(first.id)) } else { None }
    }

    /// Gives the vacant vote of a stand-in to any healthy learner.
    fn replace_stand_in(&self) -> Option<ClusterChange> {
        if !self.lacks_stand_in || self.voters().count() >= self.founder_count {
            return None;
        }
        self.next_stand_in(None).map(|learner| ClusterChange::Promote(learner.id))
    }

    /// Returns a healthy learner that could vote once the voter `dead` has been removed.
    fn next_stand_in(&self, dead: Option<NodeId>) -> Option<&ObservedMember<'a>> {
        // Only founders may end the wait after a restore. Two restores of one backup could each
        // find other learners, but only one can have a majority of the founders.
        if self.awaits_restored_voters {
            return None;
        }
        self.learners()
            .find(|learner| learner.is_available() && self.has_own_address(learner, dead))
    }

    /// Removes a voter that is gone, before its replacement is promoted.
    ///
    /// In the opposite order, the failure of the replacement would leave only two of four voters
    /// up, which are no quorum.
    fn replace_dead_voter(&self) -> Option<ClusterChange> {
        // Without founders, the leader does not know how many voters the cluster should keep.
        if self.founder_count == 0 {
            return None;
        }
        let dead = self.voters().find(|voter| self.is_gone(voter))?;
        // A surplus voter needs no replacement.
        if self.voters().count() > self.founder_count {
            return Some(ClusterChange::Remove(dead.id));
        }

        // The voter is removed only once a replacement is ready.
        let founder =
            self.candidates().find(|candidate| self.has_own_address(candidate, Some(dead.id)));
        let replacement = match founder {
            Some(founder) => founder,
            // A dead stand-in has no address at which it could return, so any learner may replace
            // it. A dead founder keeps its vote until a candidate is ready.
            None if dead.claim.is_none() && dead.silent_for >= STAND_IN_SILENCE_MAX => {
                self.next_stand_in(Some(dead.id))?
            }
            None => return None,
        };
        if Mutant::PromotesFirst.active() {
            return Some(ClusterChange::Promote(replacement.id));
        }
        Some(ClusterChange::Remove(dead.id))
    }

    /// Returns whether `voter` is silent and is not expected back, because it is a stand-in or
    /// another member has taken over its address.
    fn is_gone(&self, voter: &ObservedMember<'a>) -> bool {
        let unlisted_max = if self.is_moving { REPLACED_SILENCE_MAX } else { STAND_IN_SILENCE_MAX };
        if voter.claim.is_none() && voter.silent_for >= unlisted_max {
            return true;
        }
        voter.silent_for >= REPLACED_SILENCE_MAX
            && self.members.iter().any(|successor| {
                // A claim counts only once the leader's probes have confirmed it for a while,
                // because one wrong DNS answer must not cost a voter its vote.
                let is_verified =
                    successor.claim.is_none() || successor.verified_for >= VERIFIED_MIN;
                successor.is_synced && is_verified && successor.overlaps(voter)
            })
    }

    /// Gives the vote of a leaving voter to a learner, and then removes it.
    fn release_leaving_voter(&self) -> Option<ClusterChange> {
        // With a surplus voter, the successor has been promoted already. Without founders, one
        // voter must remain.
        if self.voters().count() > self.founder_count.max(1) {
            // A voter that is not synced goes first, because the quorum does not depend on it.
            let voter =
                self.voters().filter(|voter| voter.leaves).min_by_key(|voter| voter.is_synced)?;
            return self.unless_leader(voter, ClusterChange::Remove(voter.id));
        }

        // Only founders may end the wait after a restore (see `next_stand_in`).
        // The leaving voter must also be synced, because a promotion beside a voter that is down
        // endangers the quorum (see `replace_dead_voter`).
        if self.awaits_restored_voters
            || !self.voters().any(|voter| voter.leaves && voter.is_synced)
        {
            return None;
        }
        // A learner with a founder address is preferred.
        let successor = self
            .learners()
            .filter(|learner| learner.is_available() && !self.duplicates_voter(learner))
            .min_by_key(|learner| learner.claim.is_none())?;
        Some(ClusterChange::Promote(successor.id))
    }

    /// Returns whether `learner` leaves, has been replaced, or has been silent for a long time.
    fn must_remove_learner(&self, learner: &ObservedMember<'a>) -> bool {
        let is_replaced = learner.silent_for >= REPLACED_SILENCE_MAX
            && self
                .members
                .iter()
                .any(|other| other.silent_for < REPLACED_SILENCE_MAX && other.overlaps(learner));
        // Dead learners must not keep an applicant out of a full cluster for long.
        let is_full = self.members.len() >= MEMBERS_MAX && !self.applicants.is_empty();
        let silence_max = if is_full { STAND_IN_SILENCE_MAX } else { LEARNER_SILENCE_MAX };
        learner.leaves || is_replaced || learner.silent_for >= silence_max
    }

    /// Demotes a voter that is not a founder, if enough healthy voters remain.
    fn demote_surplus_voter(&self) -> Option<ClusterChange> {
        let available = self.voters().filter(|voter| voter.is_available()).count();
        if available <= self.founder_count {
            return None;
        }
        let voter = self.demotable_stand_in()?;
        self.unless_leader(voter, ClusterChange::Demote(voter.id))
    }

    /// Promotes a founder in place of a healthy voter that is not one, which is demoted next.
    fn return_vote_to_founder(&self) -> Option<ClusterChange> {
        let is_stable = self.voters().all(ObservedMember::is_available);
        let is_complete = self.voters().count() == self.founder_count;
        if !is_stable || !is_complete || self.demotable_stand_in().is_none() {
            return None;
        }
        let founder = self.candidates().find(|candidate| {
            !self.duplicates_voter(candidate) && candidate.verified_for >= STABLE_CLAIM_MIN
        })?;
        Some(ClusterChange::Promote(founder.id))
    }

    /// Returns a healthy stand-in that may be demoted, preferably not the leader.
    fn demotable_stand_in(&self) -> Option<&ObservedMember<'a>> {
        if !self.may_demote || self.founder_count == 0 {
            return None;
        }
        self.voters()
            .filter(|voter| voter.is_available() && voter.claim.is_none())
            .min_by_key(|voter| voter.id == self.leader)
    }

    /// Returns `change`, or a leadership transfer if it would affect the leader.
    fn unless_leader(
        &self,
        voter: &ObservedMember<'a>,
        change: ClusterChange,
    ) -> Option<ClusterChange> {
        if voter.id != self.leader {
            return Some(change);
        }
        let others = self.voters().filter(|other| other.id != voter.id && other.is_available());
        // A founder is preferred, because a stand-in may be the next to lose its vote.
        let next_leader = others.min_by_key(|other| other.claim.is_none())?;
        Some(ClusterChange::HandOver(next_leader.id))
    }
}

/// The time for which the leader's probes must confirm a claim before it counts. That takes several
/// probes.
const VERIFIED_MIN: Duration = Duration::from_millis(500);
/// The time for which the leader's probes must confirm a claim before a healthy stand-in loses its
/// vote. It is longer than `VERIFIED_MIN`, because the cluster is in no hurry then.
const STABLE_CLAIM_MIN: Duration = Duration::from_secs(4);
/// The silence after which a member whose address another member holds is removed. It is twice the
/// 1.5 s that a probe can take (docs/design/instances.md, "Time limits").
const REPLACED_SILENCE_MAX: Duration = Duration::from_secs(3);
/// The silence after which a voter without a founder address is replaced by a healthy learner.
/// In a full cluster, a learner is also removed after this silence.
pub(super) const STAND_IN_SILENCE_MAX: Duration = Duration::from_secs(30);
/// The silence after which any learner is removed, so that dead ones do not fill the member limit.
const LEARNER_SILENCE_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::{ClusterChange::*, *};

    fn id(number: u64) -> NodeId {
        NodeId::new(number).expect("not 0")
    }

    /// A healthy learner at `address`. The founder addresses are `a`, `b` and `c`.
    fn learner(number: u64, address: &'static str) -> ObservedMember<'static> {
        let claim = Some(address).filter(|it| ["a", "b", "c"].contains(it));
        ObservedMember {
            id: id(number),
            is_voter: false,
            is_synced: true,
            silent_for: Duration::ZERO,
            leaves: false,
            address: Some(address),
            claim,
            verified_for: claim.map_or(Duration::ZERO, |_| STABLE_CLAIM_MIN),
        }
    }

    fn voter(number: u64, address: &'static str) -> ObservedMember<'static> {
        ObservedMember { is_voter: true, ..learner(number, address) }
    }

    /// Returns `member` after it has been unresponsive for `silent_for`.
    fn silent(member: ObservedMember<'static>, silent_for: Duration) -> ObservedMember<'static> {
        ObservedMember { is_synced: false, silent_for, verified_for: Duration::ZERO, ..member }
    }

    /// A cluster in which members 1 and 2 are healthy voters at `a` and `b`, and 1 leads.
    fn cluster(others: &[ObservedMember<'static>]) -> ObservedMembership<'static> {
        ObservedMembership {
            leader: id(1),
            members: [&[voter(1, "a"), voter(2, "b")], others].concat(),
            applicants: Vec::new(),
            founder_count: 3,
            may_demote: true,
            is_moving: false,
            awaits_restored_voters: false,
            lacks_stand_in: false,
        }
    }

    /// Returns the changes that the leader chooses in the `cluster` with these further members.
    fn changes(others: &[ObservedMember<'static>]) -> Vec<ClusterChange> {
        cluster(others).changes()
    }

    #[test]
    fn a_dead_voter_is_removed_before_its_replacement_is_promoted() {
        let dead = silent(voter(3, "c"), REPLACED_SILENCE_MAX);
        assert_eq!(changes(&[dead.clone(), learner(4, "c")]), [Remove(id(3))]);
        assert_eq!(changes(&[learner(4, "c")]), [Promote(id(4))]);

        // The voter stays while the learner lags, while the learner is no founder, and while the
        // voter's silence is too short.
        let catching_up = ObservedMember { is_synced: false, ..learner(4, "c") };
        assert_eq!(changes(&[dead.clone(), catching_up]), []);
        assert_eq!(changes(&[dead, learner(4, "x")]), []);
        assert_eq!(
            changes(&[silent(voter(3, "c"), REPLACED_SILENCE_MAX / 2), learner(4, "c")]),
            []
        );
    }

    #[test]
    fn a_learner_knows_whether_it_will_be_promoted() {
        let will_vote = |others: &[ObservedMember<'static>]| cluster(others).will_promote(id(4));
        assert!(
            will_vote(&[silent(voter(3, "c"), REPLACED_SILENCE_MAX), learner(4, "c")]),
            "after a removal"
        );
        assert!(will_vote(&[learner(4, "c")]));
        assert!(will_vote(&[voter(3, "x"), learner(4, "c")]), "in place of a stand-in");
        assert!(!will_vote(&[voter(3, "c"), learner(4, "c")]), "the voter is alive");
        assert!(!will_vote(&[silent(voter(3, "c"), REPLACED_SILENCE_MAX), learner(4, "x")]));
        let alone = |members| ObservedMembership { members, ..cluster(&[]) }.will_promote(id(4));
        assert!(!alone(vec![voter(1, "a"), learner(4, "c")]), "new voters come in pairs");
        assert!(alone(vec![voter(1, "a"), learner(2, "b"), learner(4, "c")]));
        assert!(!will_vote(&[learner(3, "c"), learner(4, "x")]), "another learner is promoted");
    }

    #[test]
    fn a_new_list_is_reached_only_if_no_healthy_voter_must_go_beside_a_dead_one() {
        let dead = |number, address| silent(voter(number, address), REPLACED_SILENCE_MAX);
        let is_reached = |others: &[ObservedMember<'static>]| {
            ObservedMembership { is_moving: true, ..cluster(others) }.will_match_founders()
        };
        assert!(is_reached(&[dead(3, "x"), learner(4, "c")]));
        assert!(is_reached(&[voter(3, "x"), learner(4, "c")]));
        assert!(is_reached(&[voter(3, "c"), voter(4, "x"), dead(5, "y")]));
        assert!(is_reached(&[dead(3, "c")]), "it keeps its vote");
        assert!(!is_reached(&[dead(3, "c"), voter(4, "x")]));
        assert!(!is_reached(&[voter(3, "x")]));
        assert_eq!(changes(&[dead(3, "x"), learner(4, "c")]), [], "a stand-in gets more time");
    }

    #[test]
    fn a_wrong_dns_answer_takes_no_vote_away() {
        assert_eq!(changes(&[voter(3, "c"), learner(4, "c")]), [], "the voter is healthy");
        let unverified = ObservedMember { verified_for: Duration::ZERO, ..learner(4, "c") };
        assert_eq!(changes(&[silent(voter(3, "c"), STAND_IN_SILENCE_MAX), unverified]), []);
        assert_eq!(
            changes(&[silent(voter(3, "b"), STAND_IN_SILENCE_MAX)]),
            [],
            "there is no replacement"
        );
        assert_eq!(changes(&[voter(3, "x")]), [], "a founder that cannot resolve its name");
    }

    #[test]
    fn a_vote_returns_to_a_founder() {
        // The voter at `x` is a stand-in. The founder at `c` is promoted first, and the stand-in is
        // demoted only once that founder is a healthy voter.
        assert_eq!(changes(&[voter(3, "x"), learner(4, "c")]), [Promote(id(4))]);
        assert_eq!(changes(&[voter(3, "x"), voter(4, "c")]), [Demote(id(3))]);
        assert_eq!(changes(&[voter(3, "x"), silent(voter(4, "c"), REPLACED_SILENCE_MAX)]), []);

        let led_by_stand_in =
            ObservedMembership { leader: id(3), ..cluster(&[voter(3, "x"), voter(4, "c")]) };
        assert_eq!(led_by_stand_in.changes(), [HandOver(id(1))]);
        for founder in [learner(4, "c"), voter(4, "c")] {
            let disputed =
                ObservedMembership { may_demote: false, ..cluster(&[voter(3, "x"), founder]) };
            assert_eq!(disputed.changes(), []);
        }
    }

    #[test]
    fn a_leaving_voter_gives_its_vote_to_a_founder_if_there_is_one() {
        let leaving = ObservedMember { leaves: true, ..voter(5, "old") };
        let both = [learner(3, "x"), learner(4, "c"), leaving.clone()];
        assert_eq!(changes(&both), [Promote(id(4))]);
        assert_eq!(changes(&[learner(3, "x"), leaving.clone()]), [Promote(id(3))]);
        assert_eq!(changes(&[voter(3, "x"), leaving.clone()]), [Remove(id(5))]);
        assert_eq!(changes(&[learner(3, "x"), silent(leaving, REPLACED_SILENCE_MAX)]), []);
    }

    #[test]
    fn only_founders_complete_a_restored_cluster() {
        let leaving = ObservedMember { leaves: true, ..voter(1, "a") };
        let with = |other| {
            let members = vec![leaving.clone(), other];
            ObservedMembership { members, awaits_restored_voters: true, ..cluster(&[]) }.changes()
        };
        assert_eq!(with(learner(2, "x")), []);
        assert_eq!(with(learner(2, "b")), [Promote(id(2))]);
    }

    #[test]
    fn dead_learners_make_room_in_a_full_cluster() {
        let dead = |number| ObservedMember {
            address: None,
            ..silent(learner(number, "x"), STAND_IN_SILENCE_MAX)
        };
        let mut full = cluster(&Vec::from_iter((3..=MEMBERS_MAX as u64).map(dead)));
        assert_eq!(full.changes(), []);
        // With an applicant, the cluster is full and a dead learner goes. With one member fewer,
        // there is room for the applicant.
        full.applicants.push(id(99));
        assert_eq!(full.changes()[0], Remove(id(3)));
        full.members.pop();
        assert_eq!(full.changes(), [Add(id(99))]);
    }

    #[test]
    fn a_founder_replaces_a_dead_voter_that_is_not_listed() {
        // Voter 5 has an address that is no longer in the list of founders, so it has no claim.
        let dead = silent(voter(5, "old"), STAND_IN_SILENCE_MAX);
        assert_eq!(changes(&[learner(4, "c"), dead.clone()]), [Remove(id(5))]);
        assert_eq!(changes(&[voter(4, "c"), dead.clone()]), [Remove(id(5))]);
        assert_eq!(changes(&[dead]), []);
    }

    #[test]
    fn any_healthy_learner_replaces_a_dead_stand_in_but_no_founder() {
        // Voter 5 has been silent at `address` for `time`. Learner 4 is healthy, but no founder.
        let dead = |address, time| [silent(voter(5, address), time), learner(4, "x")];
        assert_eq!(changes(&dead("old", STAND_IN_SILENCE_MAX)), [Remove(id(5))]);
        assert_eq!(
            changes(&dead("x", STAND_IN_SILENCE_MAX)),
            [Remove(id(5))],
            "at the same address"
        );
        assert_eq!(changes(&dead("x", REPLACED_SILENCE_MAX)), []);
        assert_eq!(changes(&dead("c", STAND_IN_SILENCE_MAX)), []);

        // The third vote is vacant. The arguments are the two flags of `ObservedMembership`, and a
        // learner.
        let vacant = |lacks_stand_in, awaits_restored_voters, other| {
            ObservedMembership { lacks_stand_in, awaits_restored_voters, ..cluster(&[other]) }
                .changes()
        };
        assert_eq!(vacant(true, false, learner(4, "x")), [Promote(id(4))]);
        // A vacancy that no stand-in has left is kept for a founder.
        assert_eq!(vacant(false, false, learner(4, "x")), [], "as after a rescue");
        assert_eq!(vacant(true, true, learner(4, "x")), [], "after a restore");
        assert_eq!(vacant(true, false, silent(learner(4, "x"), REPLACED_SILENCE_MAX)), []);
        assert_eq!(vacant(true, false, learner(4, "b")), [], "one machine would vote twice");
    }

    #[test]
    fn a_silent_learner_is_removed_once_another_has_its_address() {
        let dead = silent(learner(4, "x"), REPLACED_SILENCE_MAX);
        assert_eq!(changes(&[voter(3, "c"), dead.clone()]), []);
        assert_eq!(changes(&[voter(3, "c"), dead, learner(5, "x")]), [Remove(id(4))]);
    }

    fn leaving(member: ObservedMember<'static>) -> ObservedMember<'static> {
        ObservedMember { leaves: true, ..member }
    }

    #[test]
    fn members_are_the_same_machine_only_if_they_share_a_known_address_or_claim() {
        let dead = silent(learner(4, "x"), REPLACED_SILENCE_MAX);
        assert_eq!(changes(&[voter(3, "c"), dead.clone(), learner(5, "y")]), []);
        let unlocated = |member| ObservedMember { address: None, ..member };
        assert_eq!(
            changes(&[voter(3, "c"), unlocated(dead.clone()), unlocated(learner(5, "y"))]),
            []
        );
        let also_dead = silent(learner(5, "x"), REPLACED_SILENCE_MAX);
        assert_eq!(changes(&[voter(3, "c"), dead, also_dead]), []);

        let moved = ObservedMember { address: Some("10.0.0.4"), ..learner(4, "c") };
        assert_eq!(changes(&[silent(voter(3, "c"), REPLACED_SILENCE_MAX), moved]), [Remove(id(3))]);
    }

    #[test]
    fn only_a_healthy_learner_on_another_machine_than_the_voters_is_promoted() {
        // Learner 4 is not promoted if it lags or leaves, or if it is at `b`, where voter 2 runs.
        let lagging = |member| ObservedMember { is_synced: false, ..member };
        assert_eq!(changes(&[lagging(learner(4, "c"))]), []);
        assert_eq!(changes(&[leaving(learner(4, "c"))]), [Remove(id(4))]);
        assert_eq!(changes(&[leaving(voter(3, "x")), lagging(learner(4, "y"))]), []);
        assert_eq!(changes(&[leaving(voter(3, "x")), learner(4, "b")]), []);
        assert_eq!(changes(&[voter(3, "x"), learner(4, "b")]), []);

        // A leaving voter may share its machine with its successor only if it is sure to go next.
        assert_eq!(changes(&[leaving(voter(3, "x")), learner(4, "x")]), [Promote(id(4))]);
        let members = vec![voter(1, "a"), lagging(leaving(voter(2, "b"))), learner(4, "b")];
        assert_eq!(ObservedMembership { members, ..cluster(&[]) }.changes(), []);
    }

    #[test]
    fn a_vacancy_is_filled_if_that_adds_tolerance_or_completes_the_founders() {
        // The cluster has two voters. A third adds tolerance, unless only two founders exist.
        let with = |founder_count, other| {
            ObservedMembership { founder_count, ..cluster(&[other]) }.changes()
        };
        assert_eq!(with(5, learner(4, "c")), [Promote(id(4))]);
        assert_eq!(with(2, learner(4, "c")), []);
        // A second voter adds no tolerance, but it is the last founder.
        let members = vec![voter(1, "a"), learner(2, "b")];
        assert_eq!(
            ObservedMembership { members, founder_count: 2, ..cluster(&[]) }.changes(),
            [Promote(id(2))]
        );

        let complete = cluster(&[voter(3, "c"), learner(4, "x")]);
        assert_eq!(ObservedMembership { lacks_stand_in: true, ..complete }.changes(), []);
    }

    #[test]
    fn a_leader_that_knows_no_founders_takes_no_vote_away() {
        for third in [voter(3, "x"), silent(voter(3, "x"), STAND_IN_SILENCE_MAX)] {
            assert_eq!(ObservedMembership { founder_count: 0, ..cluster(&[third]) }.changes(), []);
        }
    }

    #[test]
    fn a_surplus_voter_is_removed_only_if_it_is_gone() {
        // With only two founders, voter 3 is a surplus voter.
        let with = |others: &[ObservedMember<'static>]| {
            ObservedMembership { founder_count: 2, ..cluster(others) }.changes()
        };
        let dead = |address| silent(voter(3, address), STAND_IN_SILENCE_MAX);
        assert_eq!(with(&[dead("c")]), [], "a founder may return");
        assert_eq!(with(&[dead("c"), learner(4, "c")]), [Remove(id(3))]);
        assert_eq!(with(&[dead("c"), ObservedMember { is_synced: false, ..learner(4, "c") }]), []);
        let unverified = ObservedMember { verified_for: Duration::ZERO, ..learner(4, "c") };
        assert_eq!(with(&[dead("c"), unverified]), []);
        let replaced = silent(voter(3, "x"), REPLACED_SILENCE_MAX);
        assert_eq!(with(&[replaced, learner(4, "x")]), [Remove(id(3))]);
    }

    #[test]
    fn a_founder_whose_address_a_stranger_has_taken_keeps_its_vote() {
        // Founder 3 still claims `c`. Learner 4 has its network address `x`, but no claim.
        let dead =
            ObservedMember { address: Some("x"), ..silent(voter(3, "c"), STAND_IN_SILENCE_MAX) };
        assert_eq!(changes(&[dead, learner(4, "x")]), []);
    }

    #[test]
    fn a_vote_moves_to_a_founder_only_in_a_stable_cluster() {
        // The founder's claim is younger than `STABLE_CLAIM_MIN`.
        let recent = ObservedMember { verified_for: VERIFIED_MIN, ..learner(4, "c") };
        assert_eq!(changes(&[voter(3, "x"), recent]), []);

        let mut degraded = cluster(&[voter(3, "x"), learner(4, "c")]);
        // Voter 2 lags.
        degraded.members[1].is_synced = false;
        assert_eq!(degraded.changes(), []);
        // With four voters, a stand-in is demoted before the founder is promoted.
        assert_eq!(changes(&[voter(3, "x"), voter(5, "y"), learner(4, "c")]), [Demote(id(3))]);
    }

    #[test]
    fn only_healthy_voters_are_demoted_or_get_the_leadership() {
        let lagging = ObservedMember { is_synced: false, ..voter(3, "x") };
        assert_eq!(changes(&[lagging, voter(4, "y"), voter(5, "c")]), [Demote(id(4))]);

        let mut cluster = cluster(&[voter(3, "c"), voter(4, "x")]);
        // The leader leaves, and voter 2 lags. Of the other two, the founder is preferred.
        cluster.members[0].leaves = true;
        cluster.members[1].is_synced = false;
        assert_eq!(cluster.changes(), [HandOver(id(3))]);
    }
}
