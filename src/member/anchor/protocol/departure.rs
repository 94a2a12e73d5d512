//! The times of an orderly stop: how long the last voter waits for a successor, and how long the
//! process stays for one (docs/design/anchor.md, "Waiting for a successor").
//!
//! A closed record makes all instances discard their data. If the voter has won a tie-break, and no
//! other member has caught up since, the loser may have the only other copy of the tree. The voter
//! then stops without closing, and leaves its store and the idle record, exactly as a kill would.
//!
//! The limits on a stop count from the beginning of the stop, and the last quarter of each is
//! reserved for the write that closes the record. A cluster without a leader cannot admit a
//! successor, so the wait for one that has not joined restarts while there is no leader. The
//! longest patience does not apply with `wait_for_successor(false)`, or to an instance that could
//! hand nothing over, because it lacks disk space, or needs the anchor and cannot use it.

use std::time::Duration;

use super::{Idling, Protocol};
use crate::{
    base::mutant::Mutant,
    member::anchor::facts::{DataRank, Facts, InstanceStanding, MemberFacts, Step, Successor},
};

/// The time after which a process that leaves its cluster stops, whether or not it has left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Patience {
    pub(crate) ordinary: Duration,
    /// Applies instead while a successor waits for the tree that this instance has.
    pub(crate) longest: Duration,
}

/// An orderly stop in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Departure {
    began_at: Duration,
    patience: Patience,
    /// The start of the wait for a successor. It begins anew while there is no leader, because the
    /// cluster cannot admit one then.
    waits_since: Duration,
    /// Whether the last turn has found a successor that waits for this instance's tree.
    pub(super) is_awaited: bool,
    /// The last time at which `is_awaited` was `true`.
    awaited_at: Option<Duration>,
    /// Whether the last turn has found that the last voter waits for no successor any longer.
    has_waited: bool,
    /// Whether this instance has stopped its node as the last member.
    closes: bool,
}

impl Patience {
    /// The patience of an instance with an anchor, unless the application sets one. The ordinary
    /// one is twice the wait for a successor, which leaves time for the closing. The longest covers
    /// a recovery, and the time to copy a large tree three times on a slow disk.
    pub(crate) const DEFAULT: Self =
        Self { ordinary: SUCCESSOR_WAIT.saturating_mul(2), longest: Duration::from_secs(300) };

    /// Returns a patience that is not extended for a successor.
    pub(crate) const fn exactly(time: Duration) -> Self {
        Self { ordinary: time, longest: time }
    }
}

impl Protocol {
    /// Begins an orderly stop. A second call changes nothing.
    pub(in crate::member) fn leave(&mut self, patience: Patience, now: Duration) {
        self.departure.get_or_insert(Departure {
            began_at: now,
            patience,
            waits_since: now,
            is_awaited: false,
            awaited_at: None,
            has_waited: false,
            closes: false,
        });
    }

    /// Returns whether the node is being stopped as the last one of its cluster.
    pub(in crate::member) fn is_closing(&self) -> bool {
        self.departure.is_some_and(|departure| departure.closes)
    }

    /// Returns whether the process should go on after its ordinary patience.
    pub(in crate::member) fn is_awaited(&self, now: Duration) -> bool {
        let Some(departure) = self.departure else { return false };
        // No turn is taken while the instance writes its tree, so `is_awaited` from the last turn
        // counts until the next. Once no successor waits any longer, the process gets another
        // quarter of its ordinary patience, to repeat a failed call to the anchor or to close the
        // cluster.
        let reserve = departure.patience.ordinary / 4;
        departure.is_awaited || departure.awaited_at.is_some_and(|at| now < at + reserve)
    }

    /// Brings the departure up to date, if there is one.
    pub(super) fn track_departure(&mut self, facts: &Facts<'_>) {
        let Some(mut departure) = self.departure else { return };
        let leader = match &facts.standing {
            InstanceStanding::Member(member) => member.status.working_leader(),
            _ => None,
        };
        // The wait restarts while there is no leader that commits. A survivor that recovers the
        // cluster during its stop would otherwise close the new cluster at once.
        if leader.is_none() && !Mutant::ClosesAfterRecovery.active() {
            departure.waits_since = facts.now;
        }
        match facts.standing {
            // The instance has its data, but cannot rank that at present, so the last result stays.
            InstanceStanding::InTransition | InstanceStanding::Restarting(_) => {}
            // A winner that cannot write its idle record must not hold up the next cluster.
            InstanceStanding::Member(_) if departure.has_waited => departure.is_awaited = false,
            _ => departure.is_awaited = self.has_waiting_successor(facts),
        }
        if departure.is_awaited {
            departure.awaited_at = Some(facts.now);
        }
        self.departure = Some(departure);
    }

    /// Returns the step with which the last voter ends, once it has waited long enough.
    pub(super) fn end_as_last_voter(
        &mut self,
        member: &MemberFacts<'_>,
        now: Duration,
    ) -> Option<Step> {
        let has_waited = member.is_last_voter && self.has_waited_for_successor(member, now);
        // A closed record would make the loser of a tie delete its tree. The winner leaves the idle
        // record instead, just as a kill would.
        let leaves_record = self.is_lone_winner() && !Mutant::ClosesBesideLoser.active();
        let departure = self.departure.as_mut()?;
        departure.has_waited = has_waited;
        departure.closes = has_waited && !leaves_record;
        if !has_waited {
            None
        } else if !leaves_record {
            Some(Step::Retire)
        } else if self.has_own_line(member.status) {
            Some(Step::Stop)
        } else {
            None
        }
    }

    /// Returns whether the time for which the last voter waits for a successor is over.
    fn has_waited_for_successor(&self, member: &MemberFacts<'_>, now: Duration) -> bool {
        // The cluster is not closed beside a successor that has the tree. If the handover fails,
        // the idle record lets the successor found a cluster from its own copy, whereas a closed
        // record would make it delete that copy.
        if member.successor == Successor::CaughtUp && self.is_idling() {
            return false;
        }
        let may_stay_longer = self.may_stay_longer(Some(member));
        let Some(departure) = self.departure else { return false };
        let Patience { ordinary, longest } = departure.patience;
        // A closing that is planned for after the end of the process would leave the record open.
        let process_limit = if may_stay_longer { longest } else { ordinary };
        // The closer a successor is to having the tree, the longer it is waited for. One that is
        // `Waiting` answers probes but belongs to no cluster yet, one that has `Joined` runs a
        // node, and one that has `CaughtUp` has the tree. `wait` limits the wait for the successor,
        // and `patience` the whole stop.
        let (wait, patience) = match member.successor {
            // If the process stops earlier, the open record lets this successor keep the tree.
            Successor::CaughtUp => (Duration::MAX, longest),
            Successor::Joined => (Duration::MAX, process_limit),
            Successor::Missing | Successor::Waiting if !self.waits_for_successor => {
                (Duration::ZERO, ordinary)
            }
            // This successor may never join, for example because it belongs to another environment.
            // It gets only the ordinary patience, less the quarter for the closing. That wait
            // restarts while there is no leader, so the whole stop may still take longer.
            Successor::Waiting => (ordinary / 4 * 3, process_limit),
            Successor::Missing => (SUCCESSOR_WAIT.min(ordinary / 2), ordinary),
        };
        // While the node is `Suspending`, it has been asked to idle but has not confirmed that, and
        // may not have applied its whole log. A closed record could then not state exactly how far
        // each schedule has run.
        let has_waited =
            now >= departure.waits_since.saturating_add(wait) && self.idling != Idling::Suspending;
        // The last quarter of the patience is left for the write to the anchor.
        let is_out_of_time = now >= departure.began_at.saturating_add(patience / 4 * 3);
        has_waited || is_out_of_time
    }

    /// Returns whether a successor can keep this process beyond its ordinary patience. `member` is
    /// `None` unless the node of this instance is a member.
    fn may_stay_longer(&self, member: Option<&MemberFacts<'_>>) -> bool {
        // Without disk space, this instance could neither add a successor nor found a cluster.
        let is_disk_full = member.is_some_and(|member| member.status.disk.is_full);
        self.waits_for_successor && self.space_shortage.is_none() && !is_disk_full
    }

    /// Returns whether an instance that stays is going to get its tree from this one.
    fn has_waiting_successor(&self, facts: &Facts<'_>) -> bool {
        let Some(record) = self.register.record() else { return false };
        let Some(own_rank) = self.own_rank(record, facts) else { return false };
        let member = match &facts.standing {
            InstanceStanding::Member(member) => Some(member),
            _ => None,
        };
        if !self.may_stay_longer(member) {
            return false;
        }
        if let Some(member) = member {
            if member.status.working_leader() == Some(member.status.id) {
                // An idle node resumes only after a write to the anchor. While the anchor fails, it
                // can therefore hand nothing over.
                let is_stuck = self.is_idling() && self.is_anchor_failing();
                return member.successor != Successor::Missing && !is_stuck;
            }
        }
        // This instance does not lead. If another does, that leader has the tree. Without any
        // leader, only automatic recovery (`own_wait`) can pass the tree on.
        let may_recover = self.own_wait.is_some() && !self.is_anchor_failing();
        if facts.leader_of(record.lineage()).is_some() || !may_recover {
            return false;
        }

        // This instance is needed only if a peer stays, and no peer can pass on data that is as
        // good.
        let mut has_successor = false;
        for peer in &facts.peers {
            let data = peer.anchored.as_ref().and_then(|anchored| anchored.data);
            let rank = data.and_then(|data| DataRank::of(record, data));
            let stays = !peer.location.leaves;
            if rank > Some(own_rank) || (rank == Some(own_rank) && stays) {
                return false;
            }
            has_successor |= stays;
        }
        has_successor
    }
}

/// The time that an orchestrator has to start a replacement for the last instance.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(20);
