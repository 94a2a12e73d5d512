//! The only voter of a cluster with an anchor limits its leases while it waits for a successor
//! (docs/design/anchor.md, "Idling").
//!
//! A suspended node opens its gate (`gate.rs`) only for the time that its owner names, with or
//! without automatic recovery. It also keeps every other member from leading, because another
//! leader would not be suspended: it gives no vote, and allows no quorum without itself.

#[cfg(feature = "tcp")]
use std::time::Duration;

use crate::{
    base::mutant::Mutant,
    core::{
        command::{Command, Entry},
        consensus::asks_for_vote,
        node::{Node, admission::bootstrap_check::RECENT},
        wire::RaftMessage,
    },
};

/// The limits on a node while the anchor's record may say that its cluster is idle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(not(feature = "tcp"), expect(dead_code, reason = "only a `Member` has an anchor"))]
pub(in crate::core::node) enum Suspension {
    #[default]
    Off,
    /// The node must stay the only voter.
    Alone,
    /// The node may promote a second voter, its *partner*. That voter can lead only by winning a
    /// tie-break in the anchor's record, which also ends the idle state.
    WithPartner,
}

/// The state of a node that no longer serves, from which its successor can start.
#[cfg(feature = "tcp")]
#[derive(Debug)]
pub(crate) struct FinalState {
    /// The time from now within which all leases end.
    pub(crate) longest_ttl: Duration,
    pub(crate) view: crate::core::namespace::View,
    /// Whether `view` has every entry that is known to be committed. Otherwise a learner may have
    /// applied one that it lacks.
    pub(crate) is_complete: bool,
}

/// The calls of the `Member` that owns the node.
#[cfg(feature = "tcp")]
impl Node {
    /// Suspends this node if it is the only voter, and ends a suspension otherwise. Returns the
    /// node's state once it has applied its whole log, so the caller repeats the call until then.
    pub(crate) fn suspend(&mut self) -> Option<FinalState> {
        let is_alone = self.is_only_voter();
        self.owner.suspension = if is_alone { Suspension::Alone } else { Suspension::Off };
        self.owner.serves_until = Duration::ZERO;
        self.drain.is_due = true;
        // The rest of the log may open a session, or promote another voter.
        let has_applied_all = self.log.applied >= self.consensus.last_index();
        if is_alone && has_applied_all { Some(self.final_state()) } else { None }
    }

    /// Lets a suspended node serve until this time.
    pub(crate) fn serve_until(&mut self, until: Duration) {
        self.owner.serves_until = until;
        self.drain.is_due = true;
    }

    /// Lets a suspended node promote one other voter.
    pub(crate) fn allow_partner(&mut self) {
        if self.is_suspended() {
            self.owner.suspension = Suspension::WithPartner;
            self.drain.is_due = true;
        }
    }

    pub(crate) fn unsuspend(&mut self) {
        self.owner.suspension = Suspension::Off;
        self.drain.is_due = true;
    }

    pub(crate) fn final_state(&self) -> FinalState {
        FinalState {
            longest_ttl: self.longest_ttl(),
            view: self.view(),
            is_complete: self.log.applied >= self.consensus.commit(),
        }
    }
}

/// The effects of a suspension on the node.
impl Node {
    pub(in crate::core::node) fn is_suspended(&self) -> bool {
        self.owner.suspension != Suspension::Off
    }

    /// Notes that a client in another process is connected, or tries to connect.
    #[cfg(feature = "driver")]
    pub(crate) fn note_remote_client(&mut self) {
        self.owner.remote_client_seen_at = Some(self.clock.now.mono);
    }

    /// Returns whether such a client has been seen recently. One that was refused tries again
    /// within that time.
    pub(in crate::core::node) fn has_remote_clients(&self) -> bool {
        self.owner.remote_client_seen_at.is_some_and(|at| self.clock.now.mono < at + RECENT)
    }

    /// Returns whether the suspension closes the gate.
    pub(super) fn is_suspended_without_permit(&self) -> bool {
        self.is_suspended() && self.latest_input_time() >= self.owner.serves_until
    }

    /// Returns whether a promotion must wait for the end of the suspension.
    pub(in crate::core::node) fn defers_promotion(&self) -> bool {
        match self.owner.suspension {
            Suspension::Off => false,
            Suspension::Alone => true,
            // Only one partner is allowed, because two other voters could form a quorum without
            // this node.
            Suspension::WithPartner => !self.is_only_voter(),
        }
    }

    /// Records the id of a learner's store in the log, which its promotion needs. The leader
    /// usually queues that command for its next entry, which the closed gate holds back. This
    /// method therefore proposes an entry of its own.
    pub(super) fn pin_successor(&mut self) {
        // An entry that is not applied yet may be this same proposal from an earlier drain.
        let has_applied_all = self.log.applied >= self.consensus.last_index();
        if self.owner.suspension != Suspension::WithPartner || !has_applied_all {
            return;
        }
        let mut commands = Vec::new();
        for (&node, member) in &self.membership.members {
            // The log lacks this member's store, but the admission knows it from the member's
            // frames.
            if let (None, Some(pin)) = (member.store, self.admission.pin(node)) {
                commands.push(Command::PinStore { node, store: pin.store }.encode());
            }
        }
        if !commands.is_empty() && self.disk.has_room() {
            // If Raft refuses the entry,
            // the next drain proposes it again.
            let _ = self
                .consensus
                .propose(Entry::encode_without_advance(self.clock.now.wall_ms, &commands));
        }
    }

    /// Returns whether `message` must be dropped, because it asks a suspended node for its vote.
    pub(in crate::core::node) fn withholds_vote(&self, message: &RaftMessage) -> bool {
        self.is_suspended() && asks_for_vote(message) && !Mutant::VotesWhileIdle.active()
    }

    fn is_only_voter(&self) -> bool {
        self.membership.voters().into_iter().eq([self.config.id])
    }
}
