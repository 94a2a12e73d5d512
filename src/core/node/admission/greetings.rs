//! The exchange of `Hello` messages (docs/design/identity.md, "Greetings").
//!
//! Peers need a `Hello` to accept a new boot, founders use it to agree on the bootstrap, and it
//! tells an empty process that a cluster exists.

use std::collections::BTreeSet;

use super::{Action, Admission, Context, context::MISSING_ELECTIONS};
use crate::{
    base::id::{Incarnation, NodeId},
    core::{
        node::StepError,
        wire::{Body, Hello, PeerProbe, Pin},
    },
};

impl Admission {
    /// Processes the `Hello` in a frame that [`check_frame`](Self::check_frame) has accepted.
    pub(in crate::core::node) fn handle_hello(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        sender: Incarnation,
        hello: &Hello,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        // The peer's pin of this member may show that this store was rolled back.
        if let Some(ended) = self.identity.check_for_own_rollback(hello) {
            self.end(ended, out);
            return Ok(());
        }
        if let Err(reason) = self.identity.record_hello(from, hello) {
            return Err(self.refuse(cx, from, sender, reason, out));
        }

        if !self.identity.awaits_bootstrap() {
            // `configured` has the results of probing the configured peers. The sender is a member
            // of this cluster, so an earlier result that showed it in a second cluster no longer
            // applies.
            self.configured.forget(from);
        }
        out.push(Action::RecordAnnouncement {
            peer: from,
            release: hello.release,
            is_disk_full: hello.disk_full,
        });

        if hello.reply {
            // The response asks for no reply, or the exchange would never end.
            self.send_hello(cx, from, false, Some(sender.boot.nonce), out);
            // A leader that has not pinned this boot may have rejected this member's requests, so
            // they are resent. A leader that has pinned this boot asks for a `Hello` only because
            // it hears nothing from this member. The member's frames may be queued behind a large
            // command, and resent requests would lengthen that queue.
            // `followed_leader` is the leader to which this member sends its requests.
            let own = Pin { node: cx.config.id, incarnation: self.identity.own };
            if cx.followed_leader == Some(from) && !hello.pins.contains(&own) {
                out.push(Action::ResendToLeader);
            }
        }
        Ok(())
    }

    /// Sends a `Hello` that asks `to` for its own. `answers` is as in `send_hello`.
    pub(super) fn request_hello(
        &self,
        cx: &Context<'_>,
        to: NodeId,
        answers: Option<u64>,
        out: &mut Vec<Action>,
    ) {
        self.send_hello(cx, to, true, answers, out);
    }

    /// Sends a `Hello` with this member's identity and the store that its log records for `to`.
    ///
    /// `reply` asks `to` for its own `Hello`. `answers` is the boot nonce in the frame to which
    /// this one responds. It proves to `to` that this `Hello` is not a delayed one from before its
    /// boot.
    pub(in crate::core::node) fn send_hello(
        &self,
        cx: &Context<'_>,
        to: NodeId,
        reply: bool,
        answers: Option<u64>,
        out: &mut Vec<Action>,
    ) {
        out.push(Action::Send(to, Body::Hello(self.hello_for(cx, to, reply, answers))));
    }

    /// Greets a process of another cluster that has answered for the server of a missing member,
    /// but under another id.
    ///
    /// That server may have lost its disk, and founded a second cluster under its first id. It gets
    /// the `Hello` that is meant for the missing member, and so stops if its cluster is younger.
    pub(super) fn greet_in_place_of_member(
        &self,
        cx: &Context<'_>,
        from: NodeId,
        probe: PeerProbe,
        out: &mut Vec<Action>,
    ) {
        if !probe.is_response || !cx.is_outsider(from) || !cx.is_unrelated(probe.lineage) {
            return;
        }
        for &member in cx.membership.members.keys() {
            if cx.is_same_server(member, from) && is_missing(cx, member) {
                out.push(Action::Send(from, Body::Hello(self.hello_for(cx, member, false, None))));
            }
        }
    }

    fn hello_for(&self, cx: &Context<'_>, to: NodeId, reply: bool, answers: Option<u64>) -> Hello {
        let receiver = cx.membership.store(to);
        // The process at the address of a missing member may have lost its disk and founded a
        // second cluster. The time since which the sender has been a member tells that process
        // which of the two clusters is older. 0 means that no time is sent.
        let member_since_ms = if receiver.is_some() && is_missing(cx, to) {
            self.identity.member_since_ms()
        } else {
            0
        };
        Hello {
            receiver,
            release: cx.config.release,
            disk_full: cx.is_disk_full,
            member_since_ms,
            // During a bootstrap, confirms that `to` has pinned the same stores as this founder.
            agrees: self.identity.agrees(to),
            answers,
            ..self.identity.greeting(reply)
        }
    }

    /// Sends periodic `Hello` messages.
    ///
    /// During the bootstrap, they go to the other founders. Afterwards they go to members that have
    /// not seen this boot, so that all of them reject an older copy of this store. They also go to
    /// unresponsive members, which may have lost their disks and could bootstrap another cluster.
    pub(super) fn tick_hellos(&self, cx: &Context<'_>, out: &mut Vec<Action>) {
        let mut recipients = BTreeSet::new();
        if self.identity.awaits_bootstrap() {
            if cx.is_due_every(cx.config.heartbeat_ticks) {
                recipients.extend(self.identity.awaited_founders());
            }
        } else if cx.is_due_every(cx.config.election_ticks) {
            recipients.extend(self.identity.awaiting_hello(cx.membership));
            recipients.extend(unresponsive_members(cx));
            recipients.extend(possible_newcomers(cx));
        } else if cx.tick < u64::from(cx.config.election_ticks) && cx.followed_leader.is_none() {
            // Peers ignore a new boot until its `Hello`, so the first election waits for this.
            recipients.extend(self.identity.awaiting_hello(cx.membership));
        }

        for member in recipients {
            if !needs_no_connection(cx, member) {
                self.request_hello(cx, member, None, out);
            }
        }
    }

    /// Requests the pins of all peers after a frame from an unknown sender, which may have joined
    /// while this member was away.
    pub(super) fn request_pins(&mut self, cx: &Context<'_>, out: &mut Vec<Action>) {
        for &member in cx.membership.members.keys() {
            if member != cx.config.id && self.refusals.allow_request_once_per_tick(member) {
                self.request_hello(cx, member, None, out);
            }
        }
    }
}

/// Returns `true` if `member` has sent no frame for several election timeouts of this boot.
fn is_missing(cx: &Context<'_>, member: NodeId) -> bool {
    let ticks = cx.election_timeouts(MISSING_ELECTIONS);
    cx.tick > ticks && !cx.activity.within(member, cx.tick, ticks)
}

/// Returns the unresponsive members that this member must contact. Followers exchange no messages,
/// so this is left to the leader if there is one.
fn unresponsive_members(cx: &Context<'_>) -> Vec<NodeId> {
    if !cx.is_leader && cx.followed_leader.is_some() {
        return Vec::new();
    }
    cx.membership.members.keys().copied().filter(|id| !cx.is_responsive(*id)).collect()
}

/// Returns the connected peers that are not in this member's log, once it has long had no leader.
/// They may have replaced every member that it knows, and only they can then tell it that it was
/// removed.
fn possible_newcomers(cx: &Context<'_>) -> Vec<NodeId> {
    let is_stranded = !cx.is_joining()
        && cx.followed_leader.is_none()
        && cx.tick - cx.leader_known_tick >= cx.election_timeouts(MISSING_ELECTIONS);
    if !is_stranded {
        return Vec::new();
    }
    let connected = cx.peers.iter().filter(|(_, peer)| peer.connected);
    connected.map(|(id, _)| *id).filter(|id| cx.is_outsider(*id)).collect()
}

/// Returns `true` if this member and `peer` are learners that need no connection to each other
/// (docs/design/instances.md, "Connections").
///
/// Only a `Member`, which sets `owner_chooses_voters`, leaves out these connections. A `Hello`
/// would make it open one.
fn needs_no_connection(cx: &Context<'_>, peer: NodeId) -> bool {
    // During an upgrade, every member must learn the releases of all others, from their greetings.
    let is_upgrade_pending = cx.rules < cx.config.release.rules();
    cx.config.owner_chooses_voters
        && cx.is_learner(cx.config.id)
        && cx.is_learner(peer)
        && cx.followed_leader.is_some_and(|leader| leader != peer)
        && !is_upgrade_pending
}
