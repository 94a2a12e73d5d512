//! Tests of whole nodes, and the `Cluster` fixture that they share.
//!
//! A `Cluster` runs real nodes in one thread. The test drives time, decides which frames are lost,
//! and can inspect the private state of each node. Writes are durable immediately, and frames
//! arrive in order and take no time. A member is *drained* when its outputs have been collected,
//! and the cluster has *settled* when no frame is in flight.
//!
//! Members have the ids 1, 2, 3 and so on. The first ones are the founders. In the tests, `at` is
//! the member that gets a request or is inspected, and the number passed to `Watch::of` is the
//! credit.
//!
//! The number in `cluster.run(n)` is in ticks, and usually follows from one of these defaults:
//!
//! - A tick takes 50 ms, and the leader sends a heartbeat every 2 ticks.
//! - The election timeout is 10 ticks. A follower campaigns after 10 to 20 ticks of silence.
//! - The renewal interval, for which the leader collects keep-alives, is 10 ticks.
//! - A request times out after 200 ticks.
//!
//! A run of 2 to 5 ticks typically lets a heartbeat and its responses pass.

mod acl;
mod additional_leases;
mod calls;
mod changes;
mod claims;
mod configured_peers;
mod cut_tail;
mod divergence;
mod early;
mod elections;
mod entries;
mod flow_control;
mod footprint;
mod founding;
mod full_disks;
mod identity;
mod inputs;
mod invalid_input;
mod leases;
mod limits;
mod members;
mod mistakes;
mod neighbors;
#[cfg(feature = "tcp")]
mod permits;
mod proposals;
mod readiness;
mod reads;
mod reaping;
mod rebuildable;
mod releases;
mod reserved;
mod responsiveness;
mod restores;
mod run_loop;
mod sessions;
mod snapshots;
#[cfg(feature = "tcp")]
mod suspension;
#[cfg(feature = "tcp")]
mod ties;
mod transfers;
mod turns;
mod waiting_reads;
mod watch_contract;
mod watches;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;

use super::{
    cluster::changes::{PendingChange, Sent},
    verification::integrity::Quarantine,
    *,
};
use crate::{
    ClusterId, Config, Now,
    base::{
        config::Limits,
        config::OtherParameters,
        id::{Boot, NodeId, Origin as OriginId, Secret, SessionId, StoreId},
        op::{CreateMode, List, Op, Outcome, Txn},
        release::Release,
    },
    core::{
        command::{Command, Entry},
        consensus::MembershipChange,
        request::{Detach, RequestError, Unknown, WatchEnd},
        wire::{EntryKind, Frame, HardState, LogEntry},
    },
};

pub(super) fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("ids are not 0")
}

/// Returns a transaction that creates a persistent znode with the data `x`.
pub(super) fn create(path: &str) -> Txn {
    create_as(path, CreateMode::Persistent)
}

pub(super) fn create_as(path: &str, mode: CreateMode) -> Txn {
    // This also accepts a path that ends with a slash, as that of a sequential znode may.
    let path = crate::Path::sequential_prefix(path).expect("a valid path");
    Op::Create { path, data: Bytes::from_static(b"x"), mode, acl: None }.into()
}

/// Returns a request without a session or identities.
pub(super) fn plain(txn: Txn) -> Request {
    Request::Txn { identities: Identities::none(), txn }
}

pub(super) fn open(secret: Secret, ttl: Duration) -> Request {
    Request::OpenSession { secret, ttl, identities: Identities::none() }
}

pub(super) fn attach(session: SessionId, secret: Secret, epoch: u64) -> Request {
    Request::Attach { session, secret, epoch, identities: Identities::none() }
}

/// Returns the follower with the lowest id in a cluster of three.
fn follower(cluster: &Cluster) -> NodeId {
    let leader = cluster.leader().expect("elected");
    (1..=3).map(id).find(|&it| it != leader).expect("a follower")
}

/// A disk that contains only the persisted writes.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) store: StoreId,
    /// The number of times that the disk was opened.
    pub(super) boots: u64,
    /// Is added to each boot nonce. A test sets it on a copy of a disk, so that the boots of the
    /// copy differ from those of the original.
    pub(super) image: u64,
    /// The local record, which holds the member's identity and the stores of its peers.
    pub(super) local: Option<Bytes>,
    pub(super) hard_state: Option<HardState>,
    pub(super) entries: Vec<LogEntry>,
    /// The index, the term and the chunks of the installed snapshot.
    pub(super) snapshot: Option<(u64, u64, Vec<Bytes>)>,
    /// The same for the snapshot that is being written.
    staged: Option<(u64, u64, Vec<Bytes>)>,
    /// The number of snapshots that were started, including a founder's bootstrap snapshot.
    pub(super) begun: usize,
    /// The number of persisted writes.
    pub(super) writes: usize,
    /// Whether its last batch was truncated, and may have been acknowledged.
    pub(super) tail_cut: bool,
}

impl Disk {
    /// Returns an empty disk whose store id consists of the byte `store`.
    pub(super) fn new(store: u8) -> Self {
        Self {
            store: StoreId::from_bytes([store; 16]),
            boots: 0,
            image: 0,
            local: None,
            hard_state: None,
            entries: Vec::new(),
            snapshot: None,
            staged: None,
            begun: 0,
            writes: 0,
            tail_cut: false,
        }
    }

    pub(super) fn persist(&mut self, write: &Write) {
        self.writes += 1;
        for step in &write.snapshot {
            match step {
                SnapshotWrite::Begin { index, term } => {
                    self.staged = Some((*index, *term, Vec::new()));
                    self.begun += 1;
                }
                SnapshotWrite::Chunk { offset, bytes } => {
                    let staged = &mut self.staged.as_mut().expect("begun").2;
                    let length: usize = staged.iter().map(Bytes::len).sum();
                    assert_eq!(*offset, length as u64, "chunks follow each other");
                    staged.push(bytes.clone());
                }
                SnapshotWrite::Finish { length, crc } => {
                    let staged = self.staged.as_ref().expect("begun").2.concat();
                    assert_eq!((*length, *crc), (staged.len() as u64, crc32c::crc32c(&staged)));
                }
                SnapshotWrite::Install { index, term, reset_log } => {
                    let staged = self.staged.take().expect("finished");
                    assert_eq!((staged.0, staged.1), (*index, *term));
                    self.snapshot = Some(staged);
                    if *reset_log {
                        self.entries.clear();
                    }
                }
                SnapshotWrite::Discard => self.staged = None,
            }
        }
        // The node has noted the cut in its local record, so the disk no longer reports it.
        self.tail_cut &= write.local.is_none();
        self.local = write.local.clone().or(self.local.take());
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(write.entries.iter().cloned());
        }
        self.hard_state = write.hard_state.or(self.hard_state);
        if let Some(to) = write.compact_to {
            let covered = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.0);
            assert!(to <= covered, "the log up to {to} goes, and the snapshot ends at {covered}");
            self.entries.retain(|entry| entry.index > to);
        }
    }

    /// Begins a new boot, and returns what a store would recover.
    pub(super) fn open(&mut self) -> Restored {
        self.boots += 1;
        // The nonce is reproducible, and differs between boots, stores and copies of a store.
        let nonce = (self.boots << 8) + (u64::from(self.store.as_bytes()[0]) << 32) + self.image;
        let boot = Boot { counter: self.boots, nonce };
        let mut restored = Restored::new(self.store, boot);
        restored.local = self.local.clone();
        restored.hard_state = self.hard_state;
        restored.entries = self.entries.clone();
        restored.tail_cut = self.tail_cut;
        let snapshot = self.snapshot.clone();
        restored.snapshot =
            snapshot.map(|(index, term, chunks)| RestoredSnapshot::new(index, term, chunks));
        restored
    }
}

/// Members, their disks and the network between them.
///
/// The fields that describe a configuration apply to members that start afterwards. To set them for
/// the founders, a test begins with `Cluster::new(0)`, which has no members, and calls `join`.
pub(super) struct Cluster {
    /// The running members.
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) disks: BTreeMap<NodeId, Disk>,
    /// All outputs of each member. They survive a restart, although the new node numbers its
    /// tickets from 1 again, so a test may have to clear them.
    pub(super) outputs: BTreeMap<NodeId, Vec<Output>>,
    /// The frames in flight, with their sender and receiver.
    network: VecDeque<(NodeId, NodeId, Bytes)>,
    /// Returns whether a frame is lost.
    pub(super) lose: Box<dyn FnMut(&Frame) -> bool>,
    pub(super) now: Duration,
    pub(super) founders: Vec<NodeId>,
    pub(super) limits: Limits,
    /// The operations per second and the burst that each session is allowed.
    pub(super) session_rate: Option<(u32, u32)>,
    /// The frames that were sent while `keeps_sent_frames` was set, including the lost ones.
    pub(super) sent: Vec<Bytes>,
    pub(super) keeps_sent_frames: bool,
    /// Whether a member may vote although its disk reports `tail_cut`.
    pub(super) accept_cut_tail: bool,
    /// Whether the founders skip the period in which they listen for an existing cluster.
    pub(super) found_at_once: bool,
    /// Whether each node is asked to found a cluster when it starts.
    pub(super) is_asked: bool,
    /// Whether the wall clock stays at 0, so that zxids count the writes.
    pub(super) counts_from_zero: bool,
    /// The name from which the cluster id is derived.
    pub(super) name: &'static str,
    /// The backup from which the founders start.
    pub(super) backup: Option<Vec<Bytes>>,
    /// Adjusts the configuration of each member.
    pub(super) configure:
        fn(NodeId, crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
    /// The number of values that were returned to be dropped on another thread.
    pub(super) garbage: usize,
    /// The release that each member claims to run, if that is not the release of this build.
    pub(super) releases: BTreeMap<NodeId, Release>,
}

pub(super) const TICK: Duration = Duration::from_millis(50);

impl Cluster {
    /// Starts that many founders. No tick has passed, so there is no leader yet.
    pub(super) fn new(founders: u64) -> Self {
        Self::with_limits(founders, Limits::default())
    }

    pub(super) fn with_limits(founders: u64, limits: Limits) -> Self {
        let founders: Vec<NodeId> = (1..=founders).map(id).collect();
        let mut this = Self {
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            outputs: BTreeMap::new(),
            network: VecDeque::new(),
            lose: Box::new(|_| false),
            now: Duration::from_secs(1),
            founders: founders.clone(),
            limits,
            session_rate: None,
            sent: Vec::new(),
            keeps_sent_frames: false,
            accept_cut_tail: false,
            found_at_once: true,
            is_asked: true,
            counts_from_zero: false,
            name: "test",
            backup: None,
            configure: |_, builder| builder,
            garbage: 0,
            releases: BTreeMap::new(),
        };
        for id in founders {
            let store = u8::try_from(id.as_u64()).expect("few");
            this.disks.insert(id, Disk::new(store));
            this.start(id);
        }
        this
    }

    /// Returns three founders of a new cluster that is restored from a backup, with a leader. Their
    /// disks get consecutive store ids, beginning with `stores`.
    pub(super) fn restored(name: &'static str, stores: u8, backup: &[Bytes]) -> Self {
        let mut this = Self::new(0);
        this.founders = (1..=3).map(id).collect();
        (this.name, this.backup) = (name, Some(backup.to_vec()));
        for (member, store) in this.founders.clone().into_iter().zip(stores..) {
            this.disks.insert(member, Disk::new(store));
            this.start(member);
        }
        this.elect();
        this
    }

    /// Returns a cluster of that many founders, with a leader.
    pub(super) fn elected(founders: u64) -> Self {
        let mut this = Self::new(founders);
        this.elect();
        this
    }

    /// Runs until there is a leader, and returns it. This takes at least one tick.
    pub(super) fn elect(&mut self) -> NodeId {
        for _ in 0..400 {
            self.run(1);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("no leader: {:#?}", self.nodes.values().map(Node::status).collect::<Vec<_>>());
    }

    /// Returns the leader with the highest term, if it has committed an entry in that term.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let leaders = self.nodes.values().filter(|node| node.is_leader());
        let latest = leaders.max_by_key(|node| node.status().term)?;
        latest.consensus.committed_in_term().then_some(latest.config.id)
    }

    pub(super) fn config(&self, member: NodeId) -> Config {
        let cluster = ClusterId::named(self.name);
        let founders = self.founders.iter().copied();
        let builder = match (self.founders.contains(&member), &self.backup) {
            (true, None) => Config::founding(cluster, member, founders),
            (true, Some(it)) => Config::restoring(cluster, member, founders, it.iter().cloned()),
            (false, _) => Config::joining(cluster, member),
        };
        // The rules of a newer release are activated after 400 ticks instead of the default hour.
        let builder = builder.accept_cut_tail(self.accept_cut_tail).upgrade_delay(TICK * 400);
        let builder = match self.session_rate {
            Some((per_second, burst)) => builder.session_rate(per_second, burst),
            None => builder,
        };
        let builder = (self.configure)(member, builder.found_at_once(self.found_at_once));
        let config = builder.limits(self.limits.clone()).build().expect("a valid set-up");
        Config { release: self.releases.get(&member).copied().unwrap_or(Release::OWN), ..config }
    }

    /// Opens a node on the member's disk.
    pub(super) fn start(&mut self, member: NodeId) {
        let restored = self.disks.get_mut(&member).expect("a disk").open();
        let mut node = Node::open(self.config(member), restored).expect("opens");
        if self.is_asked {
            node.found();
        }
        self.nodes.insert(member, node);
        self.outputs.entry(member).or_default();
        self.drain(member);
    }

    /// Starts a member on an empty disk. It is a founder if `founders` lists it, and otherwise
    /// waits to be added.
    pub(super) fn join(&mut self, member: u64) {
        let store = u8::try_from(member).expect("few");
        self.disks.insert(id(member), Disk::new(store));
        self.start(id(member));
    }

    /// Crashes a member. Its disk remains, and the frames from and to it are lost.
    pub(super) fn kill(&mut self, member: NodeId) {
        self.nodes.remove(&member);
        self.network.retain(|(from, to, _)| *from != member && *to != member);
    }

    pub(super) fn restart(&mut self, member: NodeId) {
        self.kill(member);
        self.start(member);
    }

    pub(super) fn node(&mut self, member: NodeId) -> &mut Node {
        self.nodes.get_mut(&member).expect("runs")
    }

    /// Drains one node, and persists its writes immediately.
    pub(super) fn drain(&mut self, member: NodeId) {
        let Some(node) = self.nodes.get_mut(&member) else {
            return;
        };
        let mut messages = Vec::new();
        while let Some(ready) = node.ready() {
            messages.extend(ready.messages);
            self.garbage += ready.garbage.items.len();
            if let Some((write, token)) = ready.write {
                self.disks.get_mut(&member).expect("a disk").persist(&write);
                // This reports the write as durable, and takes the messages that waited for it.
                messages.extend(node.confirm_and_take(token).expect("its own token"));
            }
            self.outputs.get_mut(&member).expect("started").extend(ready.outputs);
        }
        assert_eq!(node.check_invariants(), Ok(()), "member {member}");
        for message in messages {
            if self.keeps_sent_frames {
                self.sent.push(message.bytes.clone());
            }
            self.network.push_back((member, message.to, message.bytes));
        }
    }

    /// Delivers frames until none are in flight.
    pub(super) fn settle(&mut self) {
        for member in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.drain(member);
        }
        let mut delivered = 0;
        while let Some((from, to, bytes)) = self.network.pop_front() {
            delivered += 1;
            assert!(delivered < 100_000, "the cluster never falls silent");
            let frame = Frame::decode(&bytes, usize::MAX).expect("our own frame");
            if (self.lose)(&frame) {
                continue;
            }
            let Some(node) = self.nodes.get_mut(&to) else {
                continue;
            };
            // Frames may be refused, for example those of a removed member.
            let _ = node.step(from, bytes);
            self.drain(to);
        }
    }

    /// Lets that many ticks pass, and delivers all frames before and after each.
    pub(super) fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.settle();
            self.now += TICK;
            self.tick_all();
            self.settle();
        }
    }

    /// Ticks and drains each member, without advancing `now` or delivering frames.
    pub(super) fn tick_all(&mut self) {
        let wall_ms =
            if self.counts_from_zero { 0 } else { 1_000_000 + self.now.as_millis() as u64 };
        let now = Now { mono: self.now, wall_ms };
        for member in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.node(member).tick(now).expect("drained");
            self.drain(member);
        }
    }

    pub(super) fn submit(&mut self, at: NodeId, request: Request) -> Ticket {
        self.node(at).submit(request).expect("taken")
    }

    /// Returns the response to a request, if there is one yet.
    pub(super) fn answer(&self, at: NodeId, ticket: Ticket) -> Option<&Output> {
        self.outputs[&at].iter().find(|output| match output {
            Output::Reply { ticket: it, .. }
            | Output::Session { ticket: it, .. }
            | Output::Read { ticket: it, .. } => *it == ticket,
            _ => false,
        })
    }

    /// Returns the reply, or panics with the outputs that arrived instead.
    pub(super) fn reply(&self, at: NodeId, ticket: Ticket) -> Result<Outcome, RequestError> {
        match self.answer(at, ticket) {
            Some(Output::Reply { result, .. }) => {
                result.clone().map(|outcome| outcome.expect("a transaction has an outcome"))
            }
            other => panic!("no reply to {ticket:?} at {at}: {other:?}"),
        }
    }

    /// Submits a transaction outside any session, and waits for its reply.
    pub(super) fn write(&mut self, at: NodeId, txn: Txn) -> Result<Outcome, RequestError> {
        let ticket = self.submit(at, plain(txn));
        self.settle();
        self.reply(at, ticket)
    }

    /// Opens a session whose secret consists of the byte `secret`. The same byte repeats the
    /// request, so each session needs its own. A new session has epoch 1.
    pub(super) fn open_session(&mut self, at: NodeId, secret: u8, ttl: Duration) -> Attachment {
        let secret = Secret::from_bytes([secret; 16]);
        let ticket = self.submit(at, open(secret, ttl));
        self.settle();
        match self.answer(at, ticket) {
            Some(Output::Session { result: Ok(attachment), .. }) => *attachment,
            other => panic!("no session: {other:?}"),
        }
    }

    /// Requests a membership change on a member, and waits for the result.
    pub(super) fn change(&mut self, at: NodeId, request: Request) -> Result<(), RequestError> {
        let ticket = self.submit(at, request);
        self.run(3);
        if self.changed(at, ticket).is_none() {
            // The leader confirms the quorum of some changes with a round of heartbeats.
            self.run(3);
        }
        self.changed(at, ticket).expect("answered")
    }

    /// Returns the result of a request that has no outcome, such as a membership change, if it has
    /// been answered.
    pub(super) fn changed(&self, at: NodeId, ticket: Ticket) -> Option<Result<(), RequestError>> {
        match self.answer(at, ticket)? {
            Output::Reply { result, .. } => Some(result.clone().map(|none| assert_eq!(none, None))),
            other => panic!("no reply: {other:?}"),
        }
    }

    /// Submits the write with the sequence number `seq` in the first epoch of a session. It
    /// acknowledges no earlier reply.
    pub(super) fn submit_seq(
        &mut self,
        at: NodeId,
        session: SessionId,
        seq: u64,
        txn: Txn,
    ) -> Result<Ticket, SubmitError> {
        let seq = Seq { session, epoch: 1, seq, acked: 0 };
        self.node(at).submit(Request::SessionTxn { seq, txn })
    }

    /// Returns whether the member's own tree has the znode, regardless of ACLs.
    pub(super) fn exists(&self, at: NodeId, path: &str) -> bool {
        let stat = self.nodes[&at].view().stat(&path.parse().expect("valid"));
        stat.expect("it sees everything").is_some()
    }

    /// Returns the commands in a member's persisted log.
    pub(super) fn logged(&self, at: NodeId) -> Vec<Command> {
        let mut commands = Vec::new();
        for entry in &self.disks[&at].entries {
            if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
                let mut batch = Entry::decode(entry.data.clone()).expect("valid").commands;
                while let Some(command) = batch.next_command() {
                    commands.push(command.expect("valid"));
                }
            }
        }
        commands
    }

    /// Asserts that all live nodes have applied the same entries.
    pub(super) fn assert_agreement(&mut self) {
        self.settle();
        let state = |node: &Node| (node.image().index(), node.image().checksum());
        let states: Vec<_> = self.nodes.values().map(state).collect();
        for pair in states.windows(2) {
            assert_eq!(pair[0].0, pair[1].0, "all have applied the same index");
            assert!(pair[0].1 == pair[1].1, "all have the same state");
        }
    }
}
