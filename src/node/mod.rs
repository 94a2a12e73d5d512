//! The sans-IO node: consensus and namespace, composed.
//!
//! **Feed inputs, then drain [`Node::ready`] until it is empty; tick only a drained node. What must
//! be durable first comes out of [`Node::persisted`], and only there.**
//!
//! ```text
//! loop {
//!     inputs:   node.tick(now) | node.step(from, bytes) | node.submit(request) | ..
//!     while let Some(ready) = node.ready() {
//!         send     ready.messages               // may leave at once
//!         if let Some((write, token)) = ready.write {
//!             persist  write                    // one fsync; else: node.failed(token, why)
//!             send     node.persisted(token)    // votes and acks: they do not exist earlier
//!         }
//!         deliver  ready.outputs                // replies and watch events, in apply order
//!     }
//! }
//! ```
//!
//! A drain is bounded: if the node [has more](Node::has_more), the loop goes on at once, with the
//! tick if it is due.
//!
//! The writes may also be persisted by another thread, in order, while the loop goes on: whoever
//! does that hands the tokens back in the same order, and feeds the node only while it is not
//! [blocked](Node::is_blocked). A driver that persists at once never meets that.
//!
//! The node owns no clock, thread, socket, file, random source or lock. It never panics on what
//! comes from a peer, a client or a disk: it ends in a typed state instead, see [`Ended`].

mod cluster;
mod replication;
mod reporting;
mod requests;
mod run_loop;
mod snapshot;
mod verification;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use crate::{
    command::CommandError,
    config::OtherParameters,
    id::{Boot, Incarnation, StoreId},
    request::{
        Armed, Attachment, Caller, Consistency, Detach, MembershipError, Misuse, Output, Read,
        ReadOp, ReadOutcome, Request, RequestError, Seq, SubmitError, Ticket, Unknown, Watch,
        WatchEnd, WatchId,
    },
    wire::{EntryKind, FrameError, HardState, LogEntry},
};
pub use cluster::configured::Conflict;
pub use cluster::identity::LocalRecordError;
pub use cluster::peers::StepError;
pub use cluster::releases::Upgrade;
#[cfg(feature = "sim")]
pub(crate) use reporting::basic_status::BasicStatus;
pub use reporting::status::{
    DiskError, DiskFault, DiskUse, Divergence, Ended, MemberEntry, Mismatch, Peer, Role, Status,
};
pub use reporting::waiting::Waiting;
pub use run_loop::open::OpenError;
pub use run_loop::ready::{
    Garbage, Message, Ready, Restored, RestoredSnapshot, SnapshotWrite, Token, Write,
};
pub use snapshot::transfer::Image;

/// The old name of [`MemberEntry`].
#[deprecated(since = "0.2.0", note = "renamed to `MemberEntry`")]
pub type Member = MemberEntry;

use crate::{
    config::Config,
    consensus::Consensus,
    id::{Lineage, NodeId, SessionId, Zxid},
    mutant::Mutant,
    namespace::{Namespace, Past, View},
    node::{
        cluster::configured::ConfiguredPeers,
        cluster::founding::CallsHeard,
        cluster::full_disks::FullDisks,
        cluster::heard::Heard,
        cluster::identity::Identity,
        cluster::membership::Membership,
        cluster::peers::Refusals,
        cluster::releases::Releases,
        replication::leader::Leadership,
        replication::log::AppliedLog,
        requests::following::Following,
        requests::pending::{PendingCommands, refuse_if},
        requests::reads::Reads,
        requests::watches::Watches,
        run_loop::clock::Clock,
        run_loop::disk::Disk,
        run_loop::drain::Drain,
        snapshot::transfer::Transfers,
        verification::integrity::Integrity,
    },
    op::Identities,
    time::Now,
    wire::{Body, Frame},
};

/// One member of the cluster.
///
/// Its methods are of four kinds: *feed* (`tick`, `step`, `unreachable`), *command* (`submit`,
/// `read`, `watch`, ..), *drain* (`ready`, `persisted`, `failed`), and getters that take `&self`.
/// The module's documentation has the run loop.
#[derive(Debug)]
pub struct Node {
    config: Config,
    clock: Clock,
    disk: Disk,
    /// As the driver has said.
    peers: BTreeMap<NodeId, Peer>,
    drain: Drain,
    /// Who this member is, and whom it listens to.
    identity: Identity,
    refusals: Refusals,
    heard: Heard,
    founding: CallsHeard,
    configured: ConfiguredPeers,
    releases: Releases,
    full_disks: FullDisks,
    consensus: Consensus,
    following: Following,
    /// While this member leads.
    leadership: Option<Leadership>,
    /// The members, as of the last entry that was applied.
    membership: Membership,
    /// The replicated state.
    namespace: Namespace,
    log: AppliedLog,
    /// Snapshots that are on their way.
    transfers: Transfers,
    integrity: Integrity,
    pending: PendingCommands,
    reads: Reads,
    watches: Watches,
    #[cfg(feature = "metrics")]
    counts: reporting::counts::Counts,
    ended: Option<Ended>,
}

impl Node {
    /// Tells the node what time it is: call it once per tick interval, on a drained node.
    ///
    /// A driver that was held up calls it once and does not make up for the ticks it missed.
    ///
    /// # Errors
    ///
    /// [`Misuse`] when the node is blocked or not drained; nothing happens then.
    pub fn tick(&mut self, now: Now) -> Result<(), Misuse> {
        self.disk.look(now.mono, self.clock.tick);
        self.check_no_write()?;
        if self.drain.is_due {
            return Err(Misuse::NotDrained);
        }
        if self.ended.is_some() {
            return Ok(());
        }
        let passed_us = self.clock.advance(now, self.config.tick_interval);
        self.clock.last_index = self.consensus.last_index();
        self.drain.is_due = true;
        self.warn_of_stalled_write();
        self.refusals.told.clear();
        self.refusals.asked.clear();
        let committed = self.consensus.committed_in_term();
        if let Some(leadership) = &mut self.leadership {
            leadership.tick(passed_us, committed);
        }
        if self.identity.takes_part() && !self.is_out() {
            self.consensus.tick();
        }
        self.tick_waiting();
        self.tick_leaderless();
        self.tick_divergence();
        self.tick_transfers();
        self.tick_founding();
        self.tick_greetings();
        self.tick_configured();
        self.tick_releases();
        self.tick_restore();
        self.tick_disks();
        Ok(())
    }

    /// Says that a peer cannot be reached; a hint that saves messages.
    pub fn unreachable(&mut self, peer: NodeId) {
        if self.check_no_write().is_ok() && !self.is_out() {
            self.drain.is_due = true;
            self.consensus.unreachable(peer);
        }
    }

    /// Whether half of what may wait does: who can wait himself is to leave the rest to others.
    #[cfg(feature = "driver")]
    pub(crate) fn is_crowded(&self) -> bool {
        let limits = &self.config.limits;
        self.reads.len() > limits.pending_count_max / 2 || self.pending.is_crowded(limits)
    }

    /// Says what the disk holds. As long as it is nearly full, [`submit`](Self::submit) refuses new
    /// sessions and what grows the tree, so that the log has room for what makes room; and if this
    /// member leads, it hands over to one that has room.
    pub fn set_disk(&mut self, disk: DiskUse) {
        let was_out_of_space = self.disk.is_out_of_space();
        self.disk.usage = disk;
        if self.disk.is_out_of_space() && !was_out_of_space {
            slog::warn!(self.config.logger, "{}", Waiting::DiskFull);
        }
    }

    /// Says how the transport reaches the other members, for [`status`](Self::status).
    pub fn set_peers(&mut self, peers: BTreeMap<NodeId, Peer>) {
        self.peers = peers;
    }

    /// Takes a read. Its answer comes out of [`ready`](Self::ready), under the ticket.
    ///
    /// # Errors
    ///
    /// [`SubmitError`]: the read was not taken.
    pub fn read(&mut self, read: Read) -> Result<Ticket, SubmitError> {
        self.check_running()?;
        self.check_no_conflict()?;
        let max = self.config.limits.pending_count_max;
        refuse_if(self.reads.len() >= max, "pending_count_max", max)?;
        let position = match read.caller {
            Caller::Plain(_) => requests::reads::SessionPosition::default(),
            Caller::Session(session) => {
                let max = self.config.limits.session_pending_count_max;
                let queue = self.pending.attached(session)?;
                let is_full = self.reads.of_session(session) >= max;
                refuse_if(is_full, "session_pending_count_max", max)?;
                queue.check_rate(session, &self.config, self.clock.tick)?;
                let position = queue.position();
                self.pending.charge(session, &self.config);
                position
            }
        };
        let ticket = self.pending.take_ticket();
        self.drain.is_due = true;
        self.reads.push(ticket, read, position, self.clock.tick);
        Ok(ticket)
    }

    /// Arms a watch and shows the tree at the same moment, so that nothing falls between the two.
    /// Neither shows more than the caller may read.
    ///
    /// # Errors
    ///
    /// [`SubmitError::Compacted`] when the watch is to resume from before the history, or from
    /// another one ([`Watch::lineage`]);
    /// [`SubmitError::Behind`] when it is to resume from what this node has not applied yet;
    /// [`SubmitError::NotAttached`] when its session is not attached here;
    /// [`SubmitError::Overloaded`] past the number of watches; [`SubmitError::RateLimited`].
    pub fn watch(&mut self, watch: Watch) -> Result<Armed, SubmitError> {
        self.check_running()?;
        let who = self.who(&watch.caller)?;
        let max = self.config.limits.watches_max;
        refuse_if(self.watches.len() >= max, "watches_max", max)?;
        let zxid = self.namespace.zxid();
        let from = watch.from.unwrap_or(zxid);
        let from = if Mutant::WatchHurries.active() { from.min(zxid) } else { from };
        let own = Some(self.namespace.lineage()).filter(|&it| it != Lineage::NONE);
        if watch.from.is_some() && own.is_some_and(|own| watch.lineage.is_some_and(|it| it != own))
        {
            return Err(SubmitError::Compacted { from, resume_at: zxid });
        }
        if from > zxid {
            return Err(SubmitError::Behind { from, applied: zxid });
        }
        if from < self.namespace.history_floor() && !Mutant::WatchGap.active() {
            let resume_at = self.namespace.history_floor();
            return Err(SubmitError::Compacted { from, resume_at });
        }
        if let Caller::Session(session) = watch.caller {
            let queue = self.pending.attached(session)?;
            queue.check_rate(session, &self.config, self.clock.tick)?;
            self.pending.charge(session, &self.config);
        }
        let id = WatchId(self.pending.take_ticket().0);
        self.drain.is_due = true;
        let view = self.view().seen_by(who.clone());
        self.watches.insert(id, watch, who, from, zxid);
        Ok(Armed { id, view })
    }

    /// Lets a watch hand out `events` more.
    pub fn credit(&mut self, watch: WatchId, events: u32) {
        self.drain.is_due = true;
        self.watches.credit(watch, events);
    }

    /// Asks a watch to say by [`Output::Progress`] how far it has come, once it has caught up and
    /// has credit for it.
    pub fn progress(&mut self, watch: WatchId) {
        self.drain.is_due = true;
        self.watches.ask_progress(watch, self.namespace.zxid(), &mut self.drain.outputs);
    }

    /// Ends a watch; nothing of it comes out any more.
    pub fn unwatch(&mut self, watch: WatchId) {
        self.watches.remove(watch);
    }

    /// Begins to hand the leadership to another voter, as far as it has caught up. There is nothing
    /// to hand over to itself. A node that does not lead asks the leader, and does not hear what
    /// becomes of it.
    ///
    /// # Errors
    ///
    /// [`SubmitError::NoLeader`], or [`SubmitError::Membership`] when `to` is no voter.
    pub fn transfer_leader(&mut self, to: NodeId) -> Result<(), SubmitError> {
        self.check_running()?;
        self.check_no_write()?;
        if !self.membership.members.get(&to).is_some_and(|member| member.voter) {
            return Err(SubmitError::Membership(MembershipError::NotAMember(to)));
        }
        if self.leadership.is_none() {
            return self.ask_for_transfer(to);
        }
        if to == self.config.id {
            return Ok(());
        }
        self.drain.is_due = true;
        let moved = self.consensus.transfer_leader(to);
        moved.map_err(|_| SubmitError::Membership(MembershipError::UnderWay))
    }

    /// A leader that is to end hands its leadership to a voter that keeps up, once; returns whether
    /// it still leads, and there is one.
    #[cfg(feature = "driver")]
    pub(crate) fn hand_over(&mut self) -> bool {
        if !self.is_leader() || self.check_running().is_err() {
            return false;
        }
        if self.leadership.as_ref().is_some_and(|it| it.heir.is_some()) {
            return true;
        }
        let progress = |id: &NodeId| Some((self.consensus.progress(*id)?, *id));
        let mut voters = self.others();
        voters.retain(|id| self.membership.members.get(id).is_some_and(|it| it.voter));
        let replicating = voters.iter().filter_map(progress);
        let replicating = replicating
            .filter(|(it, _)| it.replication == crate::consensus::Replication::Replicate);
        let heir = replicating.max_by_key(|(it, _)| it.active).map(|(_, id)| id);
        if let Some(leadership) = &mut self.leadership {
            leadership.heir = heir;
        }
        heir.is_some_and(|heir| self.transfer_leader(heir).is_ok())
    }

    /// Campaigns now instead of waiting for the election timeout, if this node may.
    pub fn campaign(&mut self) {
        if self.check_no_write().is_ok() && !self.is_out() && self.identity.takes_part() {
            self.drain.is_due = true;
            let _ = self.consensus.campaign();
        }
    }

    /// The tree as this node has applied it, frozen; made in O(1), readable on any thread. In
    /// [quarantine](Self::is_quarantined) it is the bad one.
    ///
    /// It is the embedding application's own, and sees everything. For somebody else there is
    /// [`view_of`](Self::view_of).
    pub fn view(&self) -> View {
        self.namespace.view()
    }

    /// Returns the replicated state, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// The same, as somebody may see it: what they may not read is refused.
    ///
    /// # Errors
    ///
    /// [`SubmitError::NotAttached`] when the session is not attached here.
    pub fn view_of(&self, caller: &Caller) -> Result<View, SubmitError> {
        self.check_running()?;
        Ok(self.view().seen_by(self.who(caller)?))
    }

    /// The tree as it is here, and at every zxid that is retained.
    pub fn past(&self) -> Past {
        self.namespace.past()
    }

    /// The same, as somebody may see it: what they might not read then, or may not read now, is
    /// refused.
    ///
    /// # Errors
    ///
    /// [`SubmitError::NotAttached`] when the session is not attached here.
    pub fn past_of(&self, caller: &Caller) -> Result<Past, SubmitError> {
        self.check_running()?;
        Ok(self.past().seen_by(self.who(caller)?))
    }

    /// The whole state as this node has applied it, frozen in O(1), to be compared with others' or
    /// kept as a backup.
    pub fn image(&self) -> Image {
        Image::new(self.log.applied, self.source())
    }

    /// The last transaction that this node has applied.
    pub fn zxid(&self) -> Zxid {
        self.namespace.zxid()
    }

    /// The epoch of a session's attachment in force, as this node has applied it: the next one must
    /// be greater.
    pub fn session_epoch(&self, session: SessionId) -> Option<u64> {
        self.namespace.session(session).map(|it| it.epoch)
    }

    /// Why the node has ended, if it has.
    pub fn ended(&self) -> Option<&Ended> {
        self.ended.as_ref()
    }

    /// Whether this node leads.
    pub fn is_leader(&self) -> bool {
        self.leadership.is_some() && self.ended.is_none()
    }

    /// Who that is, as this node has applied it.
    fn who(&self, caller: &Caller) -> Result<Identities, SubmitError> {
        let session = match caller {
            Caller::Plain(identities) => return Ok(identities.clone()),
            Caller::Session(session) => *session,
        };
        let epoch = self.pending.attached(session)?.epoch;
        // After a snapshot was installed another attachment may be in force.
        let who = self.namespace.identities(session, epoch).cloned();
        who.map_err(|_| SubmitError::NotAttached { session, epoch })
    }

    /// Consensus takes nothing while a write waits to be handed out.
    fn check_no_write(&self) -> Result<(), Misuse> {
        self.disk.check(self.clock.tick)?;
        match self.disk.held.is_some() {
            true => Err(Misuse::NotDrained),
            false => Ok(()),
        }
    }

    fn check_running(&self) -> Result<(), SubmitError> {
        self.disk.check(self.clock.tick)?;
        match &self.ended {
            Some(ended) => Err(SubmitError::Ended(ended.to_string())),
            None if self.is_quarantined() => Err(SubmitError::Quarantined),
            None => Ok(()),
        }
    }

    /// Whether the node has no part in anything: it has ended, or its state is not to be used.
    fn is_out(&self) -> bool {
        self.ended.is_some() || self.is_quarantined()
    }

    fn others(&self) -> Vec<NodeId> {
        let members = self.membership.members.keys().copied();
        members.filter(|&id| id != self.config.id).collect()
    }

    fn frame(&self, to: NodeId, body: Body) -> Message {
        let frame = Frame {
            cluster: self.config.cluster,
            from: self.config.id,
            to,
            incarnation: self.identity.own,
            body,
        };
        Message::new(to, frame.encode())
    }

    fn send(&mut self, to: NodeId, body: Body) {
        let message = self.frame(to, body);
        self.drain.messages.push(message);
    }
}
