//! The sans-IO core of a member, with the tick-and-ready API.
//!
//! A [`Node`] owns no clock, thread, socket, file, random source or lock. Your loop gives it the
//! time and the messages of its peers, makes [calls](Node#calls) on it, and drains [`Node::ready`]:
//!
//! ```
//! use std::{error::Error, path::Path, time::Duration};
//!
//! use quorate::{Bytes, Config, NodeId, disk::Disk, driver::SystemClock, node::Event};
//!
//! fn run(
//!     config: Config,
//!     send: impl Fn(NodeId, Bytes), // it may lose, repeat and reorder messages
//!     receive: impl Fn(Duration) -> Option<(NodeId, Bytes)>, // it waits for at most that time
//! ) -> Result<(), Box<dyn Error>> {
//!     let (mut node, mut disk) = Disk::open(config, Path::new("/var/lib/orders"))?;
//!     node.join_election("/leader", "orders-1")?;
//!     let clock = SystemClock::start();
//!     loop {
//!         node.tick(clock.now())?;
//!         while let Some(ready) = node.ready() {
//!             for message in ready.messages {
//!                 send(message.to, message.bytes);
//!             }
//!             disk.persist(&mut node, ready.write);
//!             for event in ready.events {
//!                 match event {
//!                     Event::Acquired { fence, .. } => {
//!                         // The cluster refuses this write if another leader has taken over.
//!                         node.put_fenced(&fence, "/route", "orders-1")?;
//!                     }
//!                     Event::Lost { .. } => println!("no longer the leader; it campaigns again"),
//!                     Event::Failed { error, .. } => eprintln!("a call has failed: {error}"),
//!                     _ => {}
//!                 }
//!             }
//!         }
//!         if let Some((from, bytes)) = receive(node.timeout(clock.now())?) {
//!             let _ = node.step(from, bytes); // the node reports a peer whose messages it rejects
//!         }
//!     }
//! }
//! ```
//!
//! Each server builds its `config` with [`Config::founding`]. Empty founders wait until one of them
//! gets a call of [`Node::found`], and then a few seconds more. [The
//! manual](crate::manual::embedding) has the rules for the transport and the clock, and compares
//! the node with a [`Host`](crate::driver::Host).
//!
//! The node never panics on input from a peer, a client or a disk. After a fatal error it stops,
//! and [`Node::timeout`] returns the cause. [`Status::mistakes`] and the log name the mistakes that
//! it detects in a loop.
//!
//! # Coming from raft-rs
//!
//! | raft-rs | here |
//! |---|---|
//! | `RawNode::new` with a `Storage` | [`Disk::open`] with a directory or a `Store` |
//! | `tick`, on a timer | [`Node::tick`], on every pass; [`Node::timeout`] replaces the timer |
//! | `step` | [`Node::step`], with the sender and the bytes; go on after an error |
//! | `has_ready`, `ready` | [`Node::ready`], until it returns `None` |
//! | `messages`, `persisted_messages` | [`Ready::messages`]; the latter come in a later batch |
//! | `entries`, `hs`, `snapshot`, `advance`, and compaction | [`Disk::persist`] |
//! | `committed_entries`, `advance_apply` | the node applies them, and returns [`Ready::events`] |
//! | `propose`, on the leader | [`Node::put`] and [`Node::txn`], on any member |
//! | `read_index` | [`Node::get`] and [`Node::get_view`], on any member |
//! | `propose_conf_change` | [`Node::submit`], as with [`Request::AddLearner`] |
//! | `report_unreachable` | [`Node::unreachable`] |
//! | work that only the Raft leader does | [`Node::join_election`], whose leader is exclusive |
//!
//! [`Disk::open`]: crate::disk::Disk::open
//! [`Disk::persist`]: crate::disk::Disk::persist
//!
//! # Persisting writes yourself
//!
//! Without a `Disk`, open the node with [`Node::open`]. Make each [`Ready::write`] durable, and
//! then pass its token to [`Node::confirm`], or to [`Node::failed`] after an error.
//!
//! Another thread may persist the writes, in order, while the loop continues. In that case, return
//! the tokens in the same order, and hold incoming messages back while the node [is
//! blocked](Node::is_blocked). A loop that persists synchronously never finds it blocked.
//!
//! # Protocol adapters
//!
//! A server that speaks for clients of its own can [`submit`](Node::submit), [`read`](Node::read)
//! and [`watch`](Node::watch) in their sessions, and gets the responses in [`Ready::outputs`]. It
//! then renews those sessions, numbers their writes as [`Seq`] describes, and returns the credit of
//! watches.

// This file has the fields of `Node` and its simplest methods. Each submodule adds the methods of
// one concern.

pub(crate) mod admission;
mod calls;
pub(crate) mod cluster;
mod invariants;
mod replication;
pub(crate) mod reporting;
mod requests;
mod run_loop;
pub(crate) mod snapshot;
mod verification;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt};

pub use crate::{
    base::id::{Boot, Incarnation, StoreId},
    core::{
        request::{
            Armed, Attachment, Caller, Misuse, Output, Read, ReadOp, ReadOutcome, Request, Seq,
            Ticket, WatchId,
        },
        wire::{EntryKind, FrameError, HardState, LogEntry},
    },
};
#[cfg(feature = "driver")]
pub(crate) use admission::Findings;
pub use admission::LocalRecordError;
#[cfg(feature = "tcp")]
pub(crate) use admission::PresenceSource;
#[cfg(feature = "driver")]
pub(crate) use admission::bootstrap_check;
pub use calls::{CallId, Event, Fence};
#[cfg(feature = "driver")]
pub(crate) use cluster::numbered::is_replacement;
#[cfg(feature = "zookeeper")]
pub(crate) use cluster::numbered::observer_marker;
#[cfg(feature = "tcp")]
pub(crate) use cluster::owner::OwnerReport;
pub use cluster::peers::StepError;
#[cfg(feature = "tcp")]
pub(crate) use cluster::ties::{Recorded, RecordedOffer};
#[cfg(feature = "tcp")]
pub(crate) use replication::permits::{ListedVoters, PermitNeeds, PermitRequest};
pub(crate) use replication::promises::PermitStatus;
#[cfg(feature = "tcp")]
pub(crate) use replication::suspension::FinalState;
#[cfg(feature = "sim")]
pub(crate) use reporting::basic_status::BasicStatus;
pub(crate) use reporting::certificates::CertificateExpiry;
#[cfg(feature = "driver")]
pub(crate) use reporting::elections::ELECTION_TAG;
#[cfg(feature = "driver")]
pub(crate) use reporting::elections::Election;
pub use run_loop::open::OpenError;
pub use run_loop::ready::{
    Garbage, Message, Ready, Restored, RestoredSnapshot, SnapshotWrite, Token, Write,
};
pub(crate) use run_loop::replay::ReplayBacklog;
pub use snapshot::transfer::Image;

// These are public in the module `status`.
#[cfg_attr(not(feature = "driver"), allow(unused_imports, reason = "the driver reads some"))]
pub(crate) use self::{
    admission::Conflict,
    cluster::releases::Upgrade,
    reporting::{
        mistakes::Mistake,
        readiness::NotReady,
        status::{
            DiskError, DiskFault, DiskUse, Divergence, Ended, MemberEntry, Mismatch, Peer, Role,
            Status,
        },
        waiting::Waiting,
    },
};

use self::reporting::elections::{Cause, Elections};
use crate::{
    base::{
        collections::CollectOrdered,
        config::Config,
        cost::{self, Unit},
        flow::{Flow, Source},
        id::{Lineage, NodeId, SessionId, Zxid},
        mutant::Mutant,
        op::Identities,
        time::Now,
    },
    core::{
        consensus::Consensus,
        namespace::{Namespace, Past, Scans, View},
        node::{
            admission::Admission,
            cluster::fragments::Fragments,
            cluster::full_disks::FullDisks,
            cluster::heard::PeerActivity,
            cluster::membership::Membership,
            cluster::numbered::Addressing,
            cluster::order::Order,
            cluster::owner::OwnerInput,
            cluster::releases::Releases,
            cluster::ties::Ties,
            invariants::LogEnd,
            replication::commit_progress::CommitProgress,
            replication::entries::Unapplied,
            replication::leader::Leadership,
            replication::log::AppliedLog,
            replication::promises::Promises,
            reporting::mistakes::Mistakes,
            reporting::readiness::Freshness,
            requests::claims::Claims,
            requests::early::EarlyRequests,
            requests::following::Following,
            requests::pending::{PendingCommands, refuse_if},
            requests::reads::Reads,
            requests::watches::Watches,
            run_loop::clock::{NodeClock, TickSchedule},
            run_loop::disk::DiskWrites,
            run_loop::drain::Drain,
            snapshot::transfer::Transfers,
            verification::integrity::Integrity,
        },
        request::{Consistency, MembershipError, SubmitError, Watch},
        wire::{Body, Frame},
    },
};

/// The sans-IO state machine of one cluster member.
///
/// Its methods fall into four groups: inputs (`tick`, `step`, `disconnected`), requests (`submit`,
/// `read`, `watch` and others), outputs (`ready`, `confirm`, `failed`), and getters that take
/// `&self`. The [module documentation](crate::node) shows the run loop.
#[doc(alias("RawNode"))]
pub struct Node {
    config: Config,
    clock: NodeClock,
    /// Decides which calls of `tick` count, if the node is bare.
    tick_schedule: TickSchedule,
    /// The next write, the writes in flight, and the disk usage.
    disk: DiskWrites,
    /// The Raft state after all writes so far, against which each new write is checked.
    log_end: LogEnd,
    /// Connection states, as reported by the driver.
    peers: BTreeMap<NodeId, Peer>,
    /// The messages and outputs that wait for the next call of `ready`.
    drain: Drain,
    /// The translation of member ids to the names that the transport uses.
    addressing: Addressing,
    /// Splits the frames that exceed the transport's size limit, and reassembles those of peers.
    fragments: Fragments,
    /// Frames that are held back until an earlier one from their sender has arrived.
    order: Order,
    /// Whether a `Host` drives the node, instead of the application's own loop. A host:
    ///
    /// - reports when its input has arrived, so a long gap between two ticks may count against
    ///   leases as more than one tick interval;
    /// - takes a list of events that several watches share, without a copy for each watch;
    /// - takes the refusals of requests that `submit` has deferred, which no `Output` can carry;
    /// - withholds credit and acknowledgements on behalf of slow clients, which is no [`Mistake`].
    is_hosted: bool,
    /// The evidence of mistakes in the application's loop.
    mistakes: Mistakes,
    /// Decides which peers are accepted, and whether a cluster may be bootstrapped or joined.
    admission: Admission,
    /// The tick of the last accepted frame from each peer.
    heard: PeerActivity,
    /// The input from the `Member` that owns this node, if there is one.
    owner: OwnerInput,
    /// The releases that the peers run, which decide whether the cluster can be upgraded.
    releases: Releases,
    /// The members that have announced a full disk.
    full_disks: FullDisks,
    consensus: Consensus,
    /// Detects a cluster that commits nothing although it should.
    commit_progress: CommitProgress,
    /// This member's knowledge of the leader's permit to serve under automatic recovery.
    promises: Promises,
    /// The state of the tie-break, by which one of two voters goes on after the loss of the other.
    ties: Ties,
    /// The leader and the term as of the last drain.
    following: Following,
    /// `Some` while this member is the leader.
    leadership: Option<Leadership>,
    /// The membership as of the last applied entry.
    membership: Membership,
    /// The replicated state.
    namespace: Namespace,
    /// The applied index, and the applied entries that stay in memory for lagging members.
    log: AppliedLog,
    /// The committed entries that wait for the budget of a later drain.
    unapplied: Unapplied,
    /// Snapshots that are being written, sent or received.
    transfers: Transfers,
    /// The digests by which members compare their states, and the state of a quarantine.
    integrity: Integrity,
    /// The sender of the sessionless requests that are being submitted.
    source: Source,
    /// The requests that wait until this member knows the cluster's rules and limits.
    early: EarlyRequests,
    /// Set until the node has applied all entries that it may have applied before it was opened.
    restoring: Option<requests::restoring::Restoring>,
    /// The unanswered writes, and the sessions that are attached to this member.
    pending: PendingCommands,
    reads: Reads,
    /// The views of the tree from which unfinished scans read their next pages.
    scans: Scans,
    /// The evidence of how recent the tree is, on which readiness depends.
    freshness: Freshness,
    watches: Watches,
    /// The ephemeral znodes whose holders must learn of a deletion before their next renewal.
    claims: Claims,
    /// The calls of the application, from its first one on. This is taken out while they use the
    /// node.
    calls: Option<Box<calls::Calls>>,
    #[cfg(feature = "metrics")]
    counts: reporting::counts::Counts,
    /// The causes for which recent leaders were lost.
    elections: Elections,
    certificates: Vec<CertificateExpiry>,
    transport_warnings: Vec<String>,
    /// The counts of the requests of the handles in this process.
    #[cfg(feature = "driver")]
    local_load: crate::core::request::Load,
    /// The reason why the node has stopped permanently.
    ended: Option<Ended>,
    /// The violated invariant that has stopped the node. Nothing is written or applied after it.
    violation: Option<String>,
    /// The error with which a test makes the node refuse all requests.
    #[cfg(test)]
    pub(crate) forced_refusal: Option<SubmitError>,
}

impl Node {
    /// Ticks the node of a host, which schedules the ticks itself. Fails if the node is blocked or
    /// not drained.
    #[cfg(feature = "driver")]
    pub(crate) fn tick_drained(&mut self, now: Now) -> Result<(), Misuse> {
        self.begin_tick(now)?;
        if self.needs_drain() {
            return Err(Misuse::NotDrained);
        }
        self.run_tick(now);
        Ok(())
    }

    /// Does the part of a tick that even a blocked node needs, and then fails if it is blocked.
    fn begin_tick(&mut self, now: Now) -> Result<(), Misuse> {
        self.with_calls(|calls, node| calls.advance_time(now.mono, node));
        // The caller's time is the only measure of a write that blocks the node.
        self.disk.update_blocked(now.mono, self.clock.tick);
        // A long pause or a slow write may explain the next election in the status.
        self.note_delays(self.clock.missed_ticks(now, self.config.tick_interval));
        self.disk.check(self.clock.tick)
    }

    /// Returns whether input has arrived since the last drain, or a write has not been passed to
    /// the caller.
    fn needs_drain(&self) -> bool {
        self.drain.is_due || self.disk.held.is_some()
    }

    /// Advances all timers of a drained node by one tick.
    fn run_tick(&mut self, now: Now) {
        if self.ended.is_some() {
            return;
        }
        let missed_ticks = self.clock.missed_ticks(now, self.config.tick_interval);
        self.tick_schedule.count(now.mono, self.config.tick_interval);

        let previous = self.clock.now.mono;
        // Raft makes up for the ticks that a slow loop has missed, but not for those of a pause,
        // which may have stopped the other members as well.
        let is_pause = now.mono.saturating_sub(previous) > self.config.turn_time_max();
        self.consensus.missed_ticks(missed_ticks, is_pause);
        self.clock.advance(now);
        // On the leader, this lets the elapsed time count against leases.
        self.count_time(now.mono);
        debug_assert!(self.clock.now.mono >= previous, "the clock has gone back");
        // An idle host may defer ticks, but not the first one after a new entry, which may have
        // renewed a lease. `idle_ticks` detects such an entry by this index.
        self.clock.last_index = self.consensus.last_index();

        self.tick_freshness();
        self.drain.is_due = true;
        self.warn_of_hung_write();
        self.tick_consensus();
        self.tick_commit_progress();
        self.update_tie();
        // This releases the local reads that wait for the state of a replaced node (see `read`).
        self.tick_read_floor();
        self.tick_restoring();
        self.tick_requests();
        self.tick_keep_alives();
        // This asks the leader to allow very short sessions, if this member is configured for them.
        self.tick_fast_takeover();
        // This accounts for the time for which slow followers hold up the leader's proposals.
        self.tick_pace();
        // This warns if there has been no leader for long.
        self.tick_leaderless();
        self.tick_divergence();
        self.tick_transfers();
        self.tick_admission();
        self.tick_releases();
        self.tick_restore();
        self.tick_disks();
        self.tick_mistakes();
        self.tick_fragments();
        // The pieces of an incomplete frame show that their sender is alive.
        self.tick_pieces();
        self.tick_order();
        if self.ended.is_none() && !self.is_blocked() {
            self.with_calls(calls::Calls::tick);
        }
    }

    /// Advances the leader's timers and those of Raft.
    fn tick_consensus(&mut self) {
        let has_committed = self.consensus.committed_in_term();
        if let Some(leadership) = &mut self.leadership {
            leadership.tick(has_committed);
        }

        // A tick could start a campaign. A stopped or quarantined member must not campaign, and
        // neither must a founder whose bootstrap is not complete.
        if !self.admission.takes_part_in_raft() || self.is_stopped_or_quarantined() {
            return;
        }
        self.elect_first_leader();
        // A sole voter has no leader to wait for, so it need not wait for the election timeout.
        let has_campaigned =
            self.admission_context().elects_itself() && self.consensus.campaign().is_ok();
        if !has_campaigned {
            self.consensus.tick();
        }
    }

    /// Requests the missing pieces of split frames once per [link tick](Config::link_ticks), and
    /// tells Raft which links are congested. A link tick has a minimum length, because a shorter
    /// tick interval does not make the network faster.
    fn tick_fragments(&mut self) {
        let tick = self.clock.tick;
        if self.config.link_ticks(tick) > self.config.link_ticks(tick - 1) {
            self.fragments.tick(&mut self.drain.messages);
        }
        let congested = self.fragments.congested().flat_map(|address| self.ids_at(address));
        self.consensus.set_congested(congested.collect_set());
    }

    /// Reports that a peer is unreachable. This is only a hint, which avoids needless messages.
    pub fn unreachable(&mut self, peer: NodeId) {
        // The hint is optional, so it is dropped if Raft cannot take it now.
        if self.check_no_write().is_ok() && !self.is_stopped_or_quarantined() {
            self.drain.is_due = true;
            self.consensus.unreachable(peer);
            if let Some(leadership) = &mut self.leadership {
                leadership.disconnected(peer);
            }
        }
    }

    /// Reports that the connection on which `peer` sends to this member has closed. Call this after
    /// stepping the last frame of that connection. The node may be [blocked](Self::is_blocked).
    ///
    /// If `peer` is the leader, and a quorum of the voters gets this hint, they elect another one
    /// without waiting for the election timeout. A false or missing hint is safe, and a false hint
    /// on a minority does not depose the leader.
    #[doc(alias("ForgetLeader", "forget_leader"))]
    pub fn disconnected(&mut self, peer: NodeId) {
        if !self.is_stopped_or_quarantined() {
            self.drain.is_due = true;
            self.note_likely_cause(peer, Cause::Disconnected);
            // If `peer` leads, Raft forgets it as the leader, and campaigns early.
            self.consensus.suspect(peer);
            self.heard.note_closed(peer);
            self.update_tie();
            if let Some(leadership) = &mut self.leadership {
                leadership.disconnected(peer);
            }
        }
    }

    /// Returns `true` if half of the capacity for pending requests is in use. Callers that can
    /// queue their requests should leave the rest to those that cannot.
    #[cfg(feature = "driver")]
    pub(crate) fn is_crowded(&self) -> bool {
        let limits = &self.config.limits;
        self.reads.len() > limits.pending_count_max / 2 || self.pending.is_crowded(limits)
    }

    /// Returns whether a request of `flow` with `bytes` fits into the reserve beyond the limits,
    /// and so would be accepted even by a crowded node. Only the flows that have few pending
    /// requests may use that reserve.
    #[cfg(feature = "driver")]
    pub(crate) fn has_reserve_for(&self, flow: Flow, bytes: usize) -> bool {
        let limits = &self.config.limits;
        self.pending.has_reserve_for(flow, bytes, limits)
            && self.reads.check_room(flow, limits).is_ok()
    }

    /// Sets the sender of the following requests that have no session.
    #[cfg(feature = "driver")]
    pub(crate) fn set_source(&mut self, source: Source) {
        self.source = source;
    }

    /// Reports the disk usage.
    ///
    /// While the disk is nearly full, [`submit`](Self::submit) rejects new sessions and writes that
    /// grow the tree, which leaves log space for writes that shrink it. A leader also transfers its
    /// leadership to a voter that has free space.
    pub fn set_disk(&mut self, disk: DiskUse) {
        let was_out_of_space = self.disk.is_out_of_space();
        if self.disk.usage.is_full && !disk.is_full {
            // A snapshot that was dropped for lack of space may fit now.
            self.disk.next_staging_tick = 0;
            // The member may have refused entries, so it must show again that its tree is recent.
            self.freshness.invalidate();
        }
        self.disk.usage = disk;
        if self.disk.is_out_of_space() && !was_out_of_space {
            slog::warn!(self.config.logger, "{}", Waiting::DiskFull);
        }
    }

    /// Reports the transport's connections to the other members, for [`status`](Self::status).
    pub fn set_peers(&mut self, peers: BTreeMap<NodeId, Peer>) {
        self.peers = peers;
    }

    /// Returns the Raft leader, at less cost than [`status`](Self::status).
    #[cfg(feature = "driver")]
    pub(crate) fn known_leader(&self) -> Option<NodeId> {
        self.consensus.leader()
    }

    /// Reports the problems of the transport, for [`status`](Self::status).
    #[cfg(feature = "driver")]
    pub(crate) fn set_transport_warnings(&mut self, warnings: Vec<String>) {
        self.transport_warnings = warnings;
    }

    /// Reports the certificates that the member's ports present, for [`status`](Self::status).
    #[cfg(feature = "driver")]
    pub(crate) fn set_certificates(&mut self, certificates: Vec<CertificateExpiry>) {
        self.certificates = certificates;
    }

    /// Submits a read. [`ready`](Self::ready) returns its response under the returned ticket.
    ///
    /// # Errors
    ///
    /// Returns a [`SubmitError`] if the read was not accepted.
    pub fn read(&mut self, mut read: Read) -> Result<Ticket, SubmitError> {
        self.check_running()?;
        // If a peer has another history under this cluster's name, serving would cause split brain.
        self.check_no_conflict()?;
        let flow = self.flow_of(&read.caller);
        self.reads.check_room(flow, &self.config.limits)?;
        // The position names the writes of the session that the read must follow. `charge` counts
        // the read against the session's rate limit.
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

        // If this node replaces one that had a newer tree, a local read waits for that state, so
        // that it does not go back in time.
        if read.consistency == Consistency::Local {
            if let Some(floor) = self.unreached_read_floor() {
                read.consistency = Consistency::AtLeast(floor);
            }
        }

        let ticket = self.pending.take_ticket();
        self.drain.is_due = true;
        self.reads.push(ticket, flow, read, position, self.clock.tick);
        Ok(ticket)
    }

    /// Registers a watch and atomically returns a view of the tree, so that no change is missed
    /// between the two. Both are restricted to the znodes that the caller may read.
    ///
    /// The watch starts from the state that this node has applied. Just after [`open`](Self::open),
    /// that can be older than the state of its previous run, so first make a linearizable read.
    ///
    /// # Errors
    ///
    /// Returns [`SubmitError::Compacted`] if the watch resumes from before the retained history or
    /// from another lineage ([`Watch::lineage`]), and [`SubmitError::Behind`] if it resumes from a
    /// zxid that this node has not applied yet.
    ///
    /// Returns [`SubmitError::NotAttached`] if the session is not attached to this node,
    /// [`SubmitError::Overloaded`] if the limit on watches is reached, and
    /// [`SubmitError::RateLimited`] if the session exceeds its rate limit.
    pub fn watch(&mut self, watch: Watch) -> Result<Armed, SubmitError> {
        let (id, identities, from) = self.admit_watch(&watch)?;
        let view = self.view().seen_by(identities.clone());
        let flow = self.flow_of(&watch.caller);
        self.watches.insert(id, watch, identities, from, flow, &self.namespace);
        Ok(Armed { id, view })
    }

    /// Checks a new watch. Returns its id, the identities of its caller, and its start.
    fn admit_watch(&mut self, watch: &Watch) -> Result<(WatchId, Identities, Zxid), SubmitError> {
        self.check_running()?;
        let identities = self.identities_of(&watch.caller)?;
        let max = self.config.limits.watches_max;
        refuse_if(self.watches.len() >= max, "watches_max", max)?;
        let from = self.start_of_watch(watch)?;
        if let Caller::Session(session) = watch.caller {
            let queue = self.pending.attached(session)?;
            queue.check_rate(session, &self.config, self.clock.tick)?;
            self.pending.charge(session, &self.config);
        }

        self.drain.is_due = true;
        // Watch ids and tickets come from one counter.
        Ok((WatchId(self.pending.take_ticket().0), identities, from))
    }

    /// Returns the zxid after which a watch starts, or fails if this node cannot deliver every
    /// event from there on.
    fn start_of_watch(&self, watch: &Watch) -> Result<Zxid, SubmitError> {
        let applied = self.namespace.zxid();
        let mut from = watch.from.unwrap_or(applied);
        if Mutant::WatchHurries.active() {
            from = from.min(applied);
        }

        // A zxid of another lineage names no position in this history. A member that has no lineage
        // yet cannot tell.
        let own = self.namespace.lineage();
        let is_other_lineage =
            own != Lineage::NONE && watch.lineage.is_some_and(|lineage| lineage != own);
        if watch.from.is_some() && is_other_lineage {
            return Err(SubmitError::Compacted { from, resume_at: applied });
        }
        if from > applied {
            return Err(SubmitError::Behind { from, applied });
        }
        // The history has only the changes after this zxid.
        let floor = self.namespace.watch_floor();
        if from < floor && !Mutant::WatchGap.active() {
            return Err(SubmitError::Compacted { from, resume_at: floor });
        }
        Ok(from)
    }

    /// Allows a watch to deliver `events` more events.
    pub fn credit(&mut self, watch: WatchId, events: u32) {
        self.drain.is_due = true;
        self.watches.credit(watch, events);
    }

    /// Requests an [`Output::Progress`] from a watch. It is delivered once the watch has caught up
    /// and has credit.
    pub fn progress(&mut self, watch: WatchId) {
        self.drain.is_due = true;
        self.watches.ask_progress(watch, self.namespace.zxid(), &mut self.drain.outputs);
    }

    /// Cancels a watch. It produces no further output.
    pub fn unwatch(&mut self, watch: WatchId) {
        self.watches.remove(watch);
    }

    /// Starts a leadership transfer to the voter `to`, which takes over once it has caught up.
    ///
    /// A transfer from the leader to itself has no effect. A follower forwards the request to the
    /// leader, and is not notified of the outcome.
    ///
    /// # Errors
    ///
    /// Returns [`SubmitError::NoLeader`] if no leader is known, or [`SubmitError::Membership`] if
    /// `to` is not a voter.
    pub fn transfer_leader(&mut self, to: NodeId) -> Result<(), SubmitError> {
        self.check_running()?;
        self.check_no_write()?;
        let Some(member) = self.membership.members.get(&to) else {
            return Err(SubmitError::Membership(MembershipError::NotAMember(to)));
        };
        if !member.voter {
            return Err(SubmitError::Membership(MembershipError::NotAVoter(to)));
        }
        if self.leadership.is_none() {
            return self.ask_for_transfer(to);
        }
        if to == self.config.id {
            return Ok(());
        }

        self.drain.is_due = true;
        // A suspended node, the last voter of a cluster that its anchor may show as idle, lets no
        // other member lead. It would deny the vote that the transfer needs.
        if self.is_suspended() || self.consensus.transfer_leader(to).is_err() {
            return Err(SubmitError::Membership(MembershipError::UnderWay));
        }
        // The purpose appears in the status and the log, as the cause of the next election.
        let purpose = if self.is_handing_over() {
            "because this member is stopping"
        } else if self.disk.usage.is_full {
            "because this member's disk is full"
        } else {
            "on request"
        };
        self.note_likely_cause(self.config.id, Cause::Transfer(Some(purpose)));
        Ok(())
    }

    /// Returns the id of this member.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Starts a single leadership transfer to an up-to-date voter before shutdown. Returns `true`
    /// if this member is still the leader and has such a successor.
    #[cfg(feature = "driver")]
    pub(crate) fn hand_over(&mut self) -> bool {
        if !self.is_leader() || self.check_running().is_err() {
            return false;
        }
        if self.is_handing_over() {
            return true;
        }

        let status = self.status();
        let excluded = Default::default();
        // A transfer to a voter that lags would have to wait until that voter has caught up.
        let successor = status.next_leader(&excluded).filter(|id| status.synced.contains(id));
        if let Some(leadership) = &mut self.leadership {
            leadership.successor = successor;
        }
        let Some(successor) = successor else { return false };
        self.transfer_leader(successor).is_ok()
    }

    /// Returns `true` if this leader has chosen a successor because it is stopping.
    fn is_handing_over(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.successor.is_some())
    }

    /// Returns the time to allow for the messages of a leadership transfer: three round trips, each
    /// estimated by the last read round (a request for the commit index) and limited to an election
    /// timeout.
    #[cfg(feature = "driver")]
    pub(crate) fn transfer_time(&self) -> std::time::Duration {
        let ticks = self.reads.rounds.round_ticks().min(self.config.election_ticks.into());
        self.config.tick_interval * 3 * u32::try_from(ticks).expect("it is at most a u32")
    }

    /// Starts an election of the Raft leader without waiting for the election timeout, if this node
    /// is eligible. For a leader of the application, use [`join_election`](Self::join_election).
    pub fn campaign(&mut self) {
        if self.check_no_write().is_ok()
            && !self.is_stopped_or_quarantined()
            && self.admission.takes_part_in_raft()
        {
            self.drain.is_due = true;
            // An error means that this member is not eligible.
            let _ = self.consensus.campaign();
        }
    }

    /// Returns an immutable view of the applied tree. It is created in O(1) and can be read on any
    /// thread. In [quarantine](Self::is_quarantined), it shows the diverged state.
    ///
    /// The view bypasses ACLs, because it is meant for the embedding application. Use
    /// [`view_of`](Self::view_of) for other callers.
    pub fn view(&self) -> View {
        self.namespace.view()
    }

    /// Returns the replicated state.
    #[cfg(any(feature = "sim", feature = "tcp"))]
    pub(crate) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns a [view](Self::view) that enforces ACLs for `caller`.
    ///
    /// # Errors
    ///
    /// Returns [`SubmitError::NotAttached`] if the session is not attached to this node.
    pub fn view_of(&self, caller: &Caller) -> Result<View, SubmitError> {
        self.check_running()?;
        Ok(self.view().seen_by(self.identities_of(caller)?))
    }

    /// Returns the applied tree together with its state at every retained zxid.
    pub fn past(&self) -> Past {
        self.namespace.past()
    }

    /// Returns the [history](Self::past) with ACLs enforced for `caller`. A read must be permitted
    /// both at the requested zxid and now.
    ///
    /// # Errors
    ///
    /// Returns [`SubmitError::NotAttached`] if the session is not attached to this node.
    pub fn past_of(&self, caller: &Caller) -> Result<Past, SubmitError> {
        self.check_running()?;
        Ok(self.past().seen_by(self.identities_of(caller)?))
    }

    /// Returns a snapshot of the whole applied state in O(1), for use as a backup or for comparison
    /// with other members.
    #[doc(alias("snapshot", "backup"))]
    pub fn image(&self) -> Image {
        self.whole_image()
    }

    /// Returns the zxid of the last applied transaction.
    pub fn zxid(&self) -> Zxid {
        self.namespace.zxid()
    }

    /// Returns the epoch of a session's current attachment, according to the applied state. The
    /// next attachment must use a greater epoch.
    pub fn session_epoch(&self, session: SessionId) -> Option<u64> {
        self.namespace.session(session).map(|state| state.epoch)
    }

    /// Returns the reason why the node has stopped, or `None` if it is running.
    pub fn ended(&self) -> Option<&Ended> {
        self.ended.as_ref()
    }

    /// Returns `true` if this node is the Raft leader, as far as it knows.
    ///
    /// **This is not a lease.** A node that is paused or cut off still returns `true` after the
    /// others have elected another leader. For work that only one process may do, use an
    /// [election](Self::join_election) or a [lock](Self::lock).
    pub fn is_leader(&self) -> bool {
        self.leadership.is_some() && self.ended.is_none()
    }

    /// Returns the identities of `caller`, according to the applied state.
    fn identities_of(&self, caller: &Caller) -> Result<Identities, SubmitError> {
        let session = match caller {
            Caller::Plain(identities) => return Ok(identities.clone()),
            Caller::Session(session) => *session,
        };
        let epoch = self.pending.attached(session)?.epoch;
        // An installed snapshot may contain a newer attachment.
        let identities = self.namespace.identities(session, epoch).cloned();
        identities.map_err(|_| SubmitError::NotAttached { session, epoch })
    }

    /// Returns the flow against whose share of the node's capacity a request of `caller` counts.
    fn flow_of(&self, caller: &Caller) -> Flow {
        match caller.session() {
            Some(session) => Flow::Session(session),
            None => Flow::Sessionless(self.source),
        }
    }

    /// Fails while the node is blocked or holds back a write, because Raft accepts no input then.
    fn check_no_write(&self) -> Result<(), Misuse> {
        self.disk.check(self.clock.tick)?;
        if self.disk.held.is_some() {
            return Err(Misuse::NotDrained);
        }
        Ok(())
    }

    /// Fails if the node accepts no requests, because it is blocked, stopped or quarantined.
    fn check_running(&self) -> Result<(), SubmitError> {
        #[cfg(test)]
        if let Some(refusal) = &self.forced_refusal {
            return Err(refusal.clone());
        }
        self.disk.check(self.clock.tick)?;
        match &self.ended {
            Some(ended) => Err(SubmitError::Ended(ended.to_string())),
            None if self.is_quarantined() => Err(SubmitError::Quarantined),
            None => Ok(()),
        }
    }

    /// Records that a `Host` drives this node.
    #[cfg(feature = "driver")]
    pub(crate) fn set_hosted(&mut self) {
        self.is_hosted = true;
    }

    fn is_stopped_or_quarantined(&self) -> bool {
        self.ended.is_some() || self.is_quarantined()
    }

    /// Returns the members other than this one.
    fn others(&self) -> Vec<NodeId> {
        let members = self.membership.members.keys().copied();
        members.filter(|&id| id != self.config.id).collect()
    }

    /// Encodes a frame from this boot of the member to the member `to`.
    fn frame(&self, to: NodeId, body: Body) -> Message {
        let frame = Frame {
            cluster: self.config.cluster,
            from: self.config.id,
            to,
            incarnation: self.admission.incarnation(),
            body,
        };
        let bytes = frame.encode();
        cost::count(Unit::Byte, bytes.len());
        Message::new(to, bytes)
    }

    /// Queues a frame for the next drain. If the transport names servers by number, a frame for an
    /// earlier member id of this same server is dropped.
    fn send(&mut self, to: NodeId, body: Body) {
        let message = self.frame(to, body);
        if let Some(address) = self.addressing.route(to) {
            self.fragments.send(Message::new(address, message.bytes), &mut self.drain.messages);
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the other fields, because the log contains the hashes of passwords.
        f.debug_struct("Node").field("id", &self.config.id()).finish_non_exhaustive()
    }
}
