//! The conditions under which a restarted member starts its node (docs/design/anchor.md,
//! "Restarts").
//!
//! The write of a restarted member adds its address, so that members which have all moved find each
//! other. It also removes a won offer if the member's log reaches the floor, and raises the floor
//! to the end of that log. Otherwise a winner that restarts before it has demoted its partner would
//! block both: its win is gone, and the loser would go on ignoring it.
//!
//! It would not be enough to make only a sole voter write: an idle voter that has promoted its
//! successor is one of two.

use super::{OVERDUE, Protocol, READING, blank_record, idling::is_idle_by};
use crate::{
    base::mutant::Mutant,
    core::consensus::Commit,
    member::{
        anchor::{
            facts::{Decision, Facts, Step, UnstartedStore},
            record::{Record, RecordRelation},
        },
        introduction::{InstanceStage, Introduction},
    },
};

impl Protocol {
    /// Decides for a member whose node has not started yet.
    pub(super) fn decide_as_restarted(
        &mut self,
        store: &UnstartedStore,
        facts: &Facts<'_>,
    ) -> Decision {
        let restarted_at = *self.restarted_at.get_or_insert(facts.now);
        let relation = self.relation(&[&[store.lineage], &store.predecessors[..]].concat());
        if relation == Some(RecordRelation::Replaced) {
            return Decision::step(Step::Retire);
        }
        // A read may be stale, but this instance's own write has compared with the latest record.
        let is_confirmed =
            self.register.reading().is_some_and(|last| last.is_just_written(facts.now));
        if is_confirmed || Mutant::ResumesUnasked.active() {
            return Decision::step(Step::Resume);
        }
        if let Some(term) = term_of_quorum_without(store, facts) {
            // The member may not have read the floor. A store that was rolled back to a time when
            // it was the only voter would then elect itself.
            self.register.raise_floor(store.lineage, Commit { term, index: 0 });
            return Decision::step(Step::Resume);
        }

        let Some(record) = self.register.record().cloned() else {
            self.register.replace(blank_record());
            return Decision::wait(READING);
        };
        // The record may be that of a distant successor, because it lists only the latest
        // predecessors. The member gives up its cluster once it could join or found another one,
        // but first gives its own quorum time to answer.
        if relation == Some(RecordRelation::Unrelated) && !Mutant::ResumesBesideUnrelated.active() {
            let can_move = record.is_vacant() || facts.leader_of(record.lineage()).is_some();
            if can_move && facts.now >= restarted_at + OVERDUE {
                return Decision::step(Step::Retire);
            }
            return Decision::wait(self.split_brain_message());
        }
        // The cluster has gone on without this member, whose write could make a renewal fail. A
        // member without a leader shows that the cluster may need this one again.
        let is_missed = facts.peers.iter().any(|peer| {
            peer.stage == InstanceStage::Member
                && peer.lineage == Some(store.lineage)
                && peer.leader().is_none()
        });
        let is_left_behind = self.is_below_floor(store.lineage, store.log_end) && !is_missed;
        if is_left_behind && !self.may_amend(&record) {
            return Decision::wait(self.unreachable_cluster_message());
        }
        self.write_back(record, store, facts);
        Decision::wait(READING)
    }

    /// Writes `record` again, without the statements that the start of this member makes false.
    fn write_back(&mut self, mut record: Record, store: &UnstartedStore, facts: &Facts<'_>) {
        // Members that have all moved find each other only through the record.
        if record.age_of_data(store.lineage).is_some() {
            record.list_address(&facts.address);
        }

        // If this member has won a tie-break, the win has ended with its process. The loser would
        // wait for that process for as long as the record shows the win. A store below the floor is
        // a copy, whose original may still use the win.
        let is_won = record.offer.is_some_and(|offer| offer.winner.is_some());
        let is_intact = record.lineage() == Some(store.lineage)
            && !self.is_below_floor(store.lineage, store.log_end);
        if is_won && is_intact && !Mutant::RestartKeepsWin.active() {
            record.offer = None;
            // If the winner has gone on alone, only the floor now keeps the loser from leading with
            // the vote of a copy. The store's commit index may lag, so the end of its log counts.
            record.commit = Commit { term: store.log_end.term, index: store.log_end.index };
        }

        if !is_idle_by(&record, store.lineage, store.id) {
            // The write is no renewal, or members that keep crashing would prevent a recovery or a
            // rescue.
            self.register.amend(record);
            return;
        }
        // The node is going to serve, and the schedules may then run beyond their positions.
        if !Mutant::RestartStaysIdle.active() {
            record.idle = None;
            record.put_positions_in_doubt();
        }
        self.register.replace(record);
    }
}

/// Returns the term of a leader that has a quorum without the member of `store`. That member's
/// start gives the cluster no quorum that it did not have.
fn term_of_quorum_without(store: &UnstartedStore, facts: &Facts<'_>) -> Option<u64> {
    let others: Vec<&Introduction> = facts
        .peers
        .iter()
        .copied()
        .filter(|peer| peer.lineage == Some(store.lineage) && peer.id != Some(store.id))
        .collect();
    for leader in others.iter().filter(|peer| peer.id.is_some() && peer.leader() == peer.id) {
        let term = leader.log_end.term;
        let follows =
            |peer: &&Introduction| peer.leader() == leader.id && peer.log_end.term == term;
        let voters = leader.peers.iter().filter(|entry| entry.is_member && !entry.is_learner);
        let following = voters
            .clone()
            .filter(|voter| others.iter().any(|peer| peer.id == Some(voter.id) && follows(peer)));
        // A process that has just woken up still reports what it knew before. If this member has
        // led since, its log ends in a later term.
        if term >= store.log_end.term && following.count() * 2 > voters.count() {
            return Some(term);
        }
        if Mutant::TrustsAnyLeader.active() {
            return Some(0);
        }
    }
    None
}
