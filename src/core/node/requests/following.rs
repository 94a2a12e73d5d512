//! Tracks the current leader, and forwards commands, read rounds and leader-only requests to it
//! (docs/design/requests.md, "Frames of commands").

use bytes::Bytes;

use crate::{
    base::id::NodeId,
    core::{
        command::{Command, KEEP_ALIVES_MAX},
        node::{
            Node,
            replication::leader::{Leadership, count_fitting},
            requests::{pending::outbox::Outbox, replay::ReplayWindows, rounds::RoundRequest},
        },
        request::{SubmitError, listed},
        wire::{Body, Forward},
    },
};

/// This member's view of the leader, and the numbering of the frames exchanged with it.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Following {
    /// The current leader, which may be this member.
    pub(in crate::core::node) leader: Option<NodeId>,
    /// The Raft term at the last drain.
    pub(in crate::core::node) term: u64,
    /// Whether this member was the leader of `term`, and has stepped down.
    pub(in crate::core::node) has_resigned: bool,
    /// The last tick at which a leader was known.
    pub(in crate::core::node) leader_known_tick: u64,
    /// The number of the last frame that is subject to deduplication by the leader.
    last_number: u64,
    /// The frames that this member has accepted as the leader.
    pub(in crate::core::node) replays: ReplayWindows,
}

impl Following {
    /// Returns a new frame number, which the leader uses to detect duplicates.
    pub(in crate::core::node) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl Node {
    /// Handles a change of leader or term.
    pub(in crate::core::node) fn handle_leader_change(&mut self) {
        let leader = self.consensus.leader();
        let term = self.consensus.term();
        if (leader, term) == (self.following.leader, self.following.term) {
            return;
        }
        self.report_leader(leader, term);
        // A leader loses its role within its own term only by stepping down.
        self.following.has_resigned = self.leadership.is_some() && term == self.following.term;
        self.following.leader = leader;
        self.following.term = term;
        // The previous leader will not answer the rounds in flight, so a new round begins.
        self.reads.rounds.repeat();

        // A member that leads again in a new term starts with a new `Leadership`.
        self.leadership = None;
        if leader == Some(self.config.id) {
            // If the state has sessions or other deadlines, the new leader expects the members to
            // resend their keep-alives.
            let has_deadlines = self.namespace.has_deadlines();
            self.leadership = Some(Leadership::begin(self.clock.tick, has_deadlines));
            // Under automatic recovery, these two steps decide whether the new leader may serve
            // before it has renewed the anchor's record. The first closes the gate if the log may
            // have a `recover_after` that is not applied yet, and the second takes over the
            // previous leader's permit to serve.
            self.find_unapplied_cluster_wait();
            self.inherit_permit();
            // The first leader of a new cluster activates the newest rules in its first entry.
            self.tick_releases();
            // This puts the ids of the members' stores at the front of that entry. They must
            // precede all other commands, because the first id starts the lineage. In a restored
            // cluster, it also advances the zxid by the wall clock, so that two restores of one
            // backup issue different fencing tokens.
            self.pin_members();
        } else {
            // Only a leader answers the rounds of other members.
            self.reads.rounds.drop_remote();
        }

        if leader.is_some() {
            self.pending.leader_changed();
            #[cfg(feature = "metrics")]
            self.counts.led(term);
        }
    }

    /// Logs a warning, once, if there has been no leader for a long time.
    pub(in crate::core::node) fn tick_leaderless(&mut self) {
        let timeout_ticks = u64::from(self.config.election_ticks) * LEADERLESS_ELECTIONS;
        // The difference equals the timeout at only one tick of each period without a leader.
        if self.clock.tick - self.following.leader_known_tick != timeout_ticks
            || self.is_stopped_or_quarantined()
        {
            return;
        }
        let why = match self.waiting() {
            Some(waiting) => waiting.describe(|ids: &[NodeId]| self.name_members(ids)),
            None => NO_LEADER.to_owned(),
        };
        slog::warn!(self.config.logger, "no leader is known, so this member cannot write";
            "why" => why);
    }

    /// Lists members by address, because the user of a `Member` knows its peers only that way.
    /// Lists their ids instead if any address is unknown.
    pub(in crate::core::node) fn name_members(&self, ids: &[NodeId]) -> String {
        let addresses: Option<Vec<&str>> =
            ids.iter().map(|id| self.peers.get(id).map(|peer| peer.address.as_str())).collect();
        match addresses {
            Some(addresses) => addresses.join(" and "),
            None => listed(ids),
        }
    }

    /// Forwards commands and read rounds to the leader, if this member is a follower.
    pub(in crate::core::node) fn forward_to_leader(&mut self) {
        let leader = match self.following.leader {
            Some(leader) if leader != self.config.id => leader,
            _ => return,
        };
        // A cluster that was restored from a backup takes no writes until it has enough voters.
        if self.pending.has_outbox() && self.waits_after_restore().is_none() {
            self.forward_outbox(leader);
        }
        if let Some(RoundRequest { context, is_deferrable }) = self.begin_round() {
            // Under automatic recovery, the request also carries this voter's promise, which
            // extends the leader's permit to serve. A round is deferrable if no read waits for it.
            let promise = self.promises.latest();
            self.send(leader, Body::ReadIndex { context, is_deferrable, promise });
        }
    }

    /// Sends the due retransmissions, the keep-alives, and the commands that fit into the command
    /// window, this member's limit on commands in flight.
    fn forward_outbox(&mut self, leader: NodeId) {
        let term = self.following.term;
        for (number, commands) in self.pending.take_retransmits(term) {
            self.send_forward(leader, number, commands.concat().into());
        }

        // A follower cannot see the leader's buffer, so only its own window limits it.
        let leader_has_room = true;
        let Outbox { commands, keep_alives, plain } =
            self.pending.take_outbox(term, leader_has_room, &mut self.reads);
        for items in keep_alives.chunks(KEEP_ALIVES_MAX) {
            let command = Command::KeepAlives(items.to_vec()).encode();
            let number = self.following.next_number();
            self.send_forward(leader, number, command);
        }
        self.forward_commands(leader, &commands, &plain);
    }

    /// Sends `commands` in frames of limited size. `plain` has the index and the ticket of each
    /// sessionless command among them.
    fn forward_commands(&mut self, leader: NodeId, commands: &[Bytes], mut plain: &[(usize, u64)]) {
        let mut start = 0;
        while start < commands.len() {
            let end =
                start + count_fitting(&commands[start..], self.config.limits.message_bytes_max);
            let number = self.following.next_number();
            self.send_forward(leader, number, commands[start..end].concat().into());

            // A sessionless command must be retransmitted under the same frame number.
            let (sent, later) = plain.split_at(plain.partition_point(|&(index, _)| index < end));
            self.pending.note_frame(number, sent);
            start = end;
            plain = later;
        }
    }

    /// Asks the leader to allow sessions with TTLs below the usual minimum, if this member is
    /// configured for a fast takeover. The request is repeated at each heartbeat until it has been
    /// applied (docs/design/sessions.md, "Short sessions").
    pub(in crate::core::node) fn tick_fast_takeover(&mut self) {
        // The rules below the floor may ignore the command.
        let is_due = self.config.fast_takeover.is_some()
            && !self.namespace.allows_short_sessions()
            && !self.is_below_release_floor()
            && self.clock.tick.is_multiple_of(u64::from(self.config.heartbeat_ticks));
        if !is_due {
            return;
        }
        let Some(leader) = self.following.leader else { return };

        let command = Command::AllowShortSessions.encode();
        let bytes_max = self.config.limits.pending_bytes_max;
        match &mut self.leadership {
            Some(leadership) if leadership.has_room(command.len(), bytes_max) => {
                leadership.push(command);
            }
            None if leader != self.config.id => {
                let number = self.following.next_number();
                self.send_forward(leader, number, command);
            }
            // The buffer is full, or this member has just lost its leadership. The next heartbeat
            // tries again.
            _ => {}
        }
    }

    /// Asks the leader to transfer its leadership to `to`.
    pub(in crate::core::node) fn ask_for_transfer(
        &mut self,
        to: NodeId,
    ) -> Result<(), SubmitError> {
        let leader = self.following.leader.ok_or(SubmitError::NoLeader)?;
        // This is input like any other, so the caller must drain the node before its next tick.
        self.drain.is_due = true;
        let term = self.following.term;
        let number = self.following.next_number();
        self.send(leader, Body::TransferAsk { to, term, number });
        Ok(())
    }

    /// Resends the pending commands, membership change and read rounds, which the leader may have
    /// rejected because it had not yet verified this member's current boot.
    pub(in crate::core::node) fn resend_to_leader(&mut self) {
        self.pending.resend_all();
        self.repeat_change();
        self.reads.rounds.repeat();
    }

    fn send_forward(&mut self, leader: NodeId, number: u64, commands: Bytes) {
        let term = self.following.term;
        self.send(leader, Body::Forward(Forward { commands, term, number }));
    }
}

/// The number of election timeouts without a leader after which a warning is logged.
const LEADERLESS_ELECTIONS: u64 = 20;
const NO_LEADER: &str =
    "the voters have not elected a leader: check that they can reach each other in both directions";
