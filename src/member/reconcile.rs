//! The membership changes by which the leader makes the voters converge to the founders.
//!
//! These rules only choose a change. The node refuses any change that would cost the quorum. See
//! docs/design/membership.md for the reasons behind each rule.

use std::time::Duration;

use crate::{config::MEMBERS_MAX, id::NodeId, mutant::Mutant};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Change {
    Add(NodeId),
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
    /// Transfers the leadership to this voter, because a leader cannot remove or demote itself.
    HandOver(NodeId),
}

impl Change {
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
pub(super) struct Membership<'a> {
    pub(super) leader: NodeId,
    pub(super) members: Vec<MemberState<'a>>,
    /// The instances that ask to be added, and are not members yet.
    pub(super) applicants: Vec<NodeId>,
    /// The desired number of voters, or 0 if the leader knows no founders.
    pub(super) founders: usize,
    /// Whether the rules of 0.3 are in force, and all reachable voters list the same founders.
    pub(super) may_demote: bool,
    /// Whether a restored cluster is waiting for a majority of its voters.
    pub(super) needs_voters: bool,
    /// Whether a voter without a founder address has been removed, and not replaced yet.
    pub(super) lacks_stand_in: bool,
}

#[derive(Clone, Debug)]
pub(super) struct MemberState<'a> {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    /// Whether it is responsive and has caught up.
    pub(super) is_synced: bool,
    /// The time for which it has been neither synced nor heard in a probe.
    pub(super) silent_for: Duration,
    pub(super) leaves: bool,
    pub(super) address: Option<&'a str>,
    /// The founder address that it last claimed.
    pub(super) claim: Option<&'a str>,
    /// The time for which the leader's own probes of that address have reached it.
    pub(super) verified_for: Duration,
}

impl MemberState<'_> {
    fn is_available(&self) -> bool {
        self.is_synced && !self.leaves
    }

    /// Returns whether two different members have the same founder address or network address.
    fn overlaps(&self, other: &Self) -> bool {
        let is_same = |one: Option<&str>, other| one.is_some() && one == other;
        self.id != other.id
            && (is_same(self.claim, other.claim) || is_same(self.address, other.address))
    }
}

impl<'a> Membership<'a> {
    /// Returns the changes that the cluster needs now, the most urgent first.
    pub(super) fn changes(&self) -> Vec<Change> {
        let voters = [
            self.fill_vacancy().or_else(|| self.replace_stand_in()),
            self.replace_dead_voter(),
            self.release_leaving_voter(),
        ];
        let applicants = self.applicants.iter().map(|id| Change::Add(*id));
        let optional = [self.demote_surplus_voter(), self.return_vote_to_founder()];
        let changes = voters.into_iter().flatten().chain(self.dead_learners()).chain(applicants);
        changes.chain(optional.into_iter().flatten()).collect()
    }

    /// Returns whether the changes lead to the promotion of `learner`, if nothing else happens.
    pub(super) fn will_promote(mut self, learner: NodeId) -> bool {
        // Each member is promoted, demoted and removed at most once.
        for _ in 0..4 * self.members.len() {
            match self.changes().first().copied() {
                None | Some(Change::Add(_)) => break,
                Some(Change::Promote(id)) if id == learner => return true,
                Some(Change::HandOver(id)) => self.leader = id,
                Some(Change::Remove(id)) => self.members.retain(|member| member.id != id),
                Some(Change::Promote(id) | Change::Demote(id)) => {
                    let changed = self.members.iter_mut().filter(|member| member.id == id);
                    changed.for_each(|member| member.is_voter = !member.is_voter);
                }
            }
        }
        false
    }

    fn voters(&self) -> impl Iterator<Item = &MemberState<'a>> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn learners(&self) -> impl Iterator<Item = &MemberState<'a>> {
        self.members.iter().filter(|member| !member.is_voter)
    }

    /// Returns the learners that hold a founder address and are ready to vote.
    fn candidates(&self) -> impl Iterator<Item = &MemberState<'a>> {
        self.learners()
            .filter(|learner| learner.is_available() && learner.verified_for >= VERIFIED_MIN)
    }

    /// Returns whether promoting `learner` could give one machine two votes.
    fn duplicates_voter(&self, learner: &MemberState<'a>) -> bool {
        self.voters().any(|voter| voter.overlaps(learner) && !(voter.leaves && voter.is_synced))
    }

    /// Promotes a founder while there are too few voters.
    fn fill_vacancy(&self) -> Option<Change> {
        let voters = self.voters().count();
        let mut candidates =
            self.candidates().filter(|candidate| !self.duplicates_voter(candidate));
        let first = candidates.next().filter(|_| voters < self.founders)?;
        // An even number of voters tolerates no more failures than one fewer, so add them in
        // pairs.
        let is_useful = voters % 2 == 0
            || candidates.next().is_some()
            || voters + 1 == self.founders
            || self.needs_voters;
        is_useful.then_some(Change::Promote(first.id))
    }

    /// Gives the vacant vote of a stand-in to any healthy learner.
    fn replace_stand_in(&self) -> Option<Change> {
        if !self.lacks_stand_in || self.voters().count() >= self.founders {
            return None;
        }
        self.next_stand_in(None).map(|learner| Change::Promote(learner.id))
    }

    /// Returns a healthy learner that could vote once the voter `dead` has been removed.
    fn next_stand_in(&self, dead: Option<NodeId>) -> Option<&MemberState<'a>> {
        // Only founders may end the wait after a restore: a second restore can find learners too.
        if self.needs_voters {
            return None;
        }
        self.learners().find(|learner| {
            learner.is_available()
                && self.voters().all(|voter| Some(voter.id) == dead || !voter.overlaps(learner))
        })
    }

    /// Removes a voter that is gone, before its replacement is promoted.
    ///
    /// In the opposite order, the failure of the replacement would leave two of four voters.
    fn replace_dead_voter(&self) -> Option<Change> {
        let is_gone = |voter: &&MemberState<'a>| {
            let has_taken_over = |successor: &MemberState<'a>| {
                let is_verified =
                    successor.claim.is_none() || successor.verified_for >= VERIFIED_MIN;
                successor.is_synced && is_verified && successor.overlaps(voter)
            };
            let is_replaced = voter.silent_for >= GONE && self.members.iter().any(has_taken_over);
            let is_unlisted = voter.silent_for >= UNLISTED && voter.claim.is_none();
            is_replaced || is_unlisted
        };
        let dead = self.voters().find(is_gone).filter(|_| self.founders > 0)?;
        if self.voters().count() > self.founders {
            return Some(Change::Remove(dead.id));
        }
        let is_free = |candidate: &&MemberState<'a>| {
            self.voters().all(|voter| voter.id == dead.id || !voter.overlaps(candidate))
        };
        let replacement = match self.candidates().find(is_free) {
            Some(founder) => founder,
            // A stand-in has no address at which it could return. A founder keeps its vote.
            None if dead.claim.is_none() && dead.silent_for >= UNLISTED => {
                self.next_stand_in(Some(dead.id))?
            }
            None => return None,
        };
        Some(if Mutant::PromotesFirst.active() {
            Change::Promote(replacement.id)
        } else {
            Change::Remove(dead.id)
        })
    }

    /// Gives the vote of a leaving voter to a learner, and then removes it.
    fn release_leaving_voter(&self) -> Option<Change> {
        let mut leaving = self.voters().filter(|voter| voter.leaves);
        if self.voters().count() > self.founders.max(1) {
            let voter = leaving.min_by_key(|voter| voter.is_synced)?;
            return self.unless_leader(voter, Change::Remove(voter.id));
        }
        // Only founders may end the wait after a restore: a second restore can find learners too.
        leaving.find(|voter| voter.is_synced && !self.needs_voters)?;
        let successors = self.learners().filter(|learner| learner.is_available());
        let successors = successors.filter(|learner| !self.duplicates_voter(learner));
        successors
            .min_by_key(|learner| learner.claim.is_none())
            .map(|learner| Change::Promote(learner.id))
    }

    /// Removes learners that leave, have been replaced, or have been silent for a long time.
    fn dead_learners(&self) -> impl Iterator<Item = Change> {
        let is_dead = |learner: &&MemberState<'a>| {
            let has_taken_over =
                |other: &MemberState<'a>| other.silent_for < GONE && other.overlaps(learner);
            let is_replaced = learner.silent_for >= GONE && self.members.iter().any(has_taken_over);
            let is_full = self.members.len() >= MEMBERS_MAX && !self.applicants.is_empty();
            let silence_max = if is_full { UNLISTED } else { LEARNER_SILENCE_MAX };
            learner.leaves || is_replaced || learner.silent_for >= silence_max
        };
        self.learners().filter(is_dead).map(|learner| Change::Remove(learner.id))
    }

    /// Demotes a voter that is not a founder, if enough healthy voters remain.
    fn demote_surplus_voter(&self) -> Option<Change> {
        let available = self.voters().filter(|voter| voter.is_available()).count();
        let voter = self.stand_in().filter(|_| available > self.founders)?;
        self.unless_leader(voter, Change::Demote(voter.id))
    }

    /// Promotes a founder in place of a healthy voter that is not one, which is demoted next.
    fn return_vote_to_founder(&self) -> Option<Change> {
        let is_stable = self.voters().all(MemberState::is_available);
        self.stand_in().filter(|_| is_stable && self.voters().count() == self.founders)?;
        let mut candidates =
            self.candidates().filter(|candidate| !self.duplicates_voter(candidate));
        candidates
            .find(|candidate| candidate.verified_for >= STABLE)
            .map(|candidate| Change::Promote(candidate.id))
    }

    /// Returns a healthy voter that claims no founder address, if it may be demoted.
    fn stand_in(&self) -> Option<&MemberState<'a>> {
        let stand_ins = self.voters().filter(|voter| voter.is_available() && voter.claim.is_none());
        let stand_in = stand_ins.min_by_key(|voter| voter.id == self.leader);
        stand_in.filter(|_| self.may_demote && self.founders > 0)
    }

    /// Returns `change`, or a leadership transfer if it would affect the leader.
    fn unless_leader(&self, voter: &MemberState<'a>, change: Change) -> Option<Change> {
        if voter.id != self.leader {
            return Some(change);
        }
        let others = self.voters().filter(|other| other.id != voter.id && other.is_available());
        others.min_by_key(|other| other.claim.is_none()).map(|other| Change::HandOver(other.id))
    }
}

/// A founder address counts as held after several probes have confirmed it.
const VERIFIED_MIN: Duration = Duration::from_millis(500);
/// The same, before a vote is taken from a healthy voter.
const STABLE: Duration = Duration::from_secs(4);
/// The silence after which a member whose address another member holds is removed.
const GONE: Duration = Duration::from_secs(3);
/// The silence after which a voter without a founder address is replaced by a healthy learner.
pub(super) const UNLISTED: Duration = Duration::from_secs(30);
/// The silence after which any learner is removed, so that dead ones do not fill the member limit.
const LEARNER_SILENCE_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::{Change::*, *};

    fn id(number: u64) -> NodeId {
        NodeId::new(number).expect("not 0")
    }

    /// A healthy learner at `address`. The founder addresses are `a`, `b` and `c`.
    fn learner(number: u64, address: &'static str) -> MemberState<'static> {
        let claim = Some(address).filter(|it| ["a", "b", "c"].contains(it));
        MemberState {
            id: id(number),
            is_voter: false,
            is_synced: true,
            silent_for: Duration::ZERO,
            leaves: false,
            address: Some(address),
            claim,
            verified_for: claim.map_or(Duration::ZERO, |_| STABLE),
        }
    }

    fn voter(number: u64, address: &'static str) -> MemberState<'static> {
        MemberState { is_voter: true, ..learner(number, address) }
    }

    fn silent(member: MemberState<'static>, silent_for: Duration) -> MemberState<'static> {
        MemberState { is_synced: false, silent_for, verified_for: Duration::ZERO, ..member }
    }

    /// A cluster in which members 1 and 2 are healthy voters at `a` and `b`, and 1 leads.
    fn cluster(others: &[MemberState<'static>]) -> Membership<'static> {
        Membership {
            leader: id(1),
            members: [&[voter(1, "a"), voter(2, "b")], others].concat(),
            applicants: Vec::new(),
            founders: 3,
            may_demote: true,
            needs_voters: false,
            lacks_stand_in: false,
        }
    }

    fn changes(others: &[MemberState<'static>]) -> Vec<Change> {
        cluster(others).changes()
    }

    #[test]
    fn a_dead_voter_is_removed_before_its_replacement_is_promoted() {
        let dead = silent(voter(3, "c"), GONE);
        assert_eq!(changes(&[dead.clone(), learner(4, "c")]), [Remove(id(3))]);
        assert_eq!(changes(&[learner(4, "c")]), [Promote(id(4))]);

        let catching_up = MemberState { is_synced: false, ..learner(4, "c") };
        assert_eq!(changes(&[dead.clone(), catching_up]), []);
        assert_eq!(changes(&[dead, learner(4, "x")]), []);
        assert_eq!(changes(&[silent(voter(3, "c"), GONE / 2), learner(4, "c")]), []);
    }

    #[test]
    fn a_learner_knows_whether_it_will_be_promoted() {
        let will_vote = |others: &[MemberState<'static>]| cluster(others).will_promote(id(4));
        assert!(will_vote(&[silent(voter(3, "c"), GONE), learner(4, "c")]), "after a removal");
        assert!(will_vote(&[learner(4, "c")]));
        assert!(will_vote(&[voter(3, "x"), learner(4, "c")]), "in place of a stand-in");
        assert!(!will_vote(&[voter(3, "c"), learner(4, "c")]), "the voter is alive");
        assert!(!will_vote(&[silent(voter(3, "c"), GONE), learner(4, "x")]));
        let alone = |members| Membership { members, ..cluster(&[]) }.will_promote(id(4));
        assert!(!alone(vec![voter(1, "a"), learner(4, "c")]), "new voters come in pairs");
        assert!(alone(vec![voter(1, "a"), learner(2, "b"), learner(4, "c")]));
    }

    #[test]
    fn a_wrong_dns_answer_takes_no_vote_away() {
        assert_eq!(changes(&[voter(3, "c"), learner(4, "c")]), [], "the voter is healthy");
        let unverified = MemberState { verified_for: Duration::ZERO, ..learner(4, "c") };
        assert_eq!(changes(&[silent(voter(3, "c"), UNLISTED), unverified]), []);
        assert_eq!(changes(&[silent(voter(3, "b"), UNLISTED)]), [], "there is no replacement");
        assert_eq!(changes(&[voter(3, "x")]), [], "a founder that cannot resolve its name");
    }

    #[test]
    fn a_vote_returns_to_a_founder() {
        assert_eq!(changes(&[voter(3, "x"), learner(4, "c")]), [Promote(id(4))]);
        assert_eq!(changes(&[voter(3, "x"), voter(4, "c")]), [Demote(id(3))]);
        assert_eq!(changes(&[voter(3, "x"), silent(voter(4, "c"), GONE)]), []);

        let led_by_stand_in =
            Membership { leader: id(3), ..cluster(&[voter(3, "x"), voter(4, "c")]) };
        assert_eq!(led_by_stand_in.changes(), [HandOver(id(1))]);
        for founder in [learner(4, "c"), voter(4, "c")] {
            let disputed = Membership { may_demote: false, ..cluster(&[voter(3, "x"), founder]) };
            assert_eq!(disputed.changes(), []);
        }
    }

    #[test]
    fn a_leaving_voter_gives_its_vote_to_a_founder_if_there_is_one() {
        let leaving = MemberState { leaves: true, ..voter(5, "old") };
        let both = [learner(3, "x"), learner(4, "c"), leaving.clone()];
        assert_eq!(changes(&both), [Promote(id(4))]);
        assert_eq!(changes(&[learner(3, "x"), leaving.clone()]), [Promote(id(3))]);
        assert_eq!(changes(&[voter(3, "x"), leaving.clone()]), [Remove(id(5))]);
        assert_eq!(changes(&[learner(3, "x"), silent(leaving, GONE)]), []);
    }

    #[test]
    fn only_founders_complete_a_restored_cluster() {
        let leaving = MemberState { leaves: true, ..voter(1, "a") };
        let with = |other| {
            let members = vec![leaving.clone(), other];
            Membership { members, needs_voters: true, ..cluster(&[]) }.changes()
        };
        assert_eq!(with(learner(2, "x")), []);
        assert_eq!(with(learner(2, "b")), [Promote(id(2))]);
    }

    #[test]
    fn dead_learners_make_room_in_a_full_cluster() {
        let dead = |number| MemberState { address: None, ..silent(learner(number, "x"), UNLISTED) };
        let mut full = cluster(&Vec::from_iter((3..=MEMBERS_MAX as u64).map(dead)));
        assert_eq!(full.changes(), []);
        full.applicants.push(id(99));
        assert_eq!(full.changes()[0], Remove(id(3)));
    }

    #[test]
    fn a_founder_replaces_a_dead_voter_that_is_not_listed() {
        let dead = silent(voter(5, "old"), UNLISTED);
        assert_eq!(changes(&[learner(4, "c"), dead.clone()]), [Remove(id(5))]);
        assert_eq!(changes(&[voter(4, "c"), dead.clone()]), [Remove(id(5))]);
        assert_eq!(changes(&[dead]), []);
    }

    #[test]
    fn any_healthy_learner_replaces_a_dead_stand_in_but_no_founder() {
        let dead = |address, time| [silent(voter(5, address), time), learner(4, "x")];
        assert_eq!(changes(&dead("old", UNLISTED)), [Remove(id(5))]);
        assert_eq!(changes(&dead("x", UNLISTED)), [Remove(id(5))], "at the same address");
        assert_eq!(changes(&dead("x", GONE)), []);
        assert_eq!(changes(&dead("c", UNLISTED)), []);

        let vacant = |lacks_stand_in, needs_voters, other| {
            Membership { lacks_stand_in, needs_voters, ..cluster(&[other]) }.changes()
        };
        assert_eq!(vacant(true, false, learner(4, "x")), [Promote(id(4))]);
        assert_eq!(vacant(false, false, learner(4, "x")), [], "as after a rescue");
        assert_eq!(vacant(true, true, learner(4, "x")), [], "after a restore");
        assert_eq!(vacant(true, false, silent(learner(4, "x"), GONE)), []);
        assert_eq!(vacant(true, false, learner(4, "b")), [], "one machine would vote twice");
    }

    #[test]
    fn a_silent_learner_is_removed_once_another_has_its_address() {
        let dead = silent(learner(4, "x"), GONE);
        assert_eq!(changes(&[voter(3, "c"), dead.clone()]), []);
        assert_eq!(changes(&[voter(3, "c"), dead, learner(5, "x")]), [Remove(id(4))]);
    }
}
