//! A manually driven cluster of nodes, with in-memory disks and a network that can partition one
//! member.
//!
//! The members 1 to 3 are the founders. Frames arrive in order and take no time, and each write is
//! durable at once.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;

use super::samples::{NODE, cluster, create_txn};
use crate::{
    base::{
        config::{Config, Limits},
        id::{Boot, NodeId, StoreId},
        op::Identities,
        path::Path,
        time::Now,
    },
    core::{
        node::{
            Caller, Node, Read, ReadOp, Request, Restored, RestoredSnapshot, SnapshotWrite, Ticket,
            Write,
        },
        request::Consistency,
        wire::{Frame, HardState, LogEntry},
    },
};

/// The cluster.
pub(super) struct Members {
    pub(super) all: BTreeMap<NodeId, Member>,
    /// The recording of each member since its last start.
    lives: BTreeMap<NodeId, Recording>,
    /// The frames in flight, each with its sender and its receiver.
    network: VecDeque<(NodeId, NodeId, Bytes)>,
    /// The member that is partitioned from all others.
    pub(super) cut_off: Option<NodeId>,
    /// Selects frames to drop on all links.
    pub(super) lose: Option<fn(&Frame) -> bool>,
    pub(super) now: Duration,
    /// All sent frames, if recording is enabled.
    pub(super) sent: Option<Vec<Bytes>>,
}

/// A node and its disk.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) disk: Disk,
}

/// The initial disk of a node and its inputs since, except requests. Replaying them reproduces the
/// node, unless a request that was submitted to it has changed its state.
#[derive(Clone, Debug)]
pub(super) struct Recording {
    member: NodeId,
    disk: Disk,
    inputs: Vec<NodeInput>,
}

/// An input of a node.
#[derive(Clone, Debug)]
pub(super) enum NodeInput {
    Tick(Duration),
    Frame(NodeId, Bytes),
    Campaign,
}

/// The persisted state of a node.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    /// The byte that its store id repeats.
    store: u8,
    /// The number of times that it has been opened.
    boots: u64,
    /// The local record in which the node keeps its own state beside the log. It is opaque to the
    /// disk.
    pub(super) local: Option<Bytes>,
    pub(super) hard_state: Option<HardState>,
    pub(super) entries: Vec<LogEntry>,
    /// The index, the term and the chunks of the installed snapshot.
    pub(super) snapshot: Option<(u64, u64, Vec<Bytes>)>,
    /// The same for a snapshot that is still being written.
    staged: Option<(u64, u64, Vec<Bytes>)>,
}

impl Disk {
    pub(super) fn new(store: u8) -> Self {
        Self {
            store,
            boots: 0,
            local: None,
            hard_state: None,
            entries: Vec::new(),
            snapshot: None,
            staged: None,
        }
    }

    /// Applies a node's write as a real log would.
    fn persist(&mut self, write: &Write) {
        for step in &write.snapshot {
            match step {
                SnapshotWrite::Begin { index, term } => {
                    self.staged = Some((*index, *term, Vec::new()));
                }
                SnapshotWrite::Chunk { bytes, .. } => {
                    self.staged.iter_mut().for_each(|staged| staged.2.push(bytes.clone()));
                }
                SnapshotWrite::Finish { .. } => {}
                SnapshotWrite::Install { reset_log, .. } => {
                    self.snapshot = self.staged.take().or(self.snapshot.take());
                    if *reset_log {
                        self.entries.clear();
                    }
                }
                SnapshotWrite::Discard => self.staged = None,
            }
        }
        self.local = write.local.clone().or(self.local.take());
        if let Some(first) = write.entries.first() {
            // New entries replace those at and after their first index.
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(write.entries.iter().cloned());
        }
        self.hard_state = write.hard_state.or(self.hard_state);
        if let Some(to) = write.compact_to {
            self.entries.retain(|entry| entry.index > to);
        }
    }

    /// Returns the state that the next boot recovers.
    pub(super) fn open(&mut self) -> Restored {
        self.boots += 1;
        // A real nonce is random. This one only has to differ between boots.
        let boot = Boot { counter: self.boots, nonce: self.boots + 1_000 };
        let mut restored = Restored::new(StoreId::from_bytes([self.store; 16]), boot);
        restored.local = self.local.clone();
        restored.hard_state = self.hard_state;
        restored.entries = self.entries.clone();
        let snapshot = self.snapshot.clone();
        restored.snapshot =
            snapshot.map(|(index, term, it)| RestoredSnapshot::new(index, term, it));
        restored
    }
}

impl Member {
    /// Starts a member from its disk, and returns it with its first frames.
    fn start(member: NodeId, mut disk: Disk) -> (Self, Vec<(NodeId, Bytes)>) {
        let mut node = match Node::open(config(member), disk.open()) {
            Ok(node) => node,
            Err(error) => panic!("a sound disk of {member}: {error}"),
        };
        node.found();
        let messages = drained(&mut node, &mut disk);
        (Self { node, disk }, messages)
    }

    /// Feeds and drains the node. Returns whether it accepted the input, and the frames it sent.
    pub(super) fn feed(&mut self, input: &NodeInput) -> (bool, Vec<(NodeId, Bytes)>) {
        let taken = match input {
            NodeInput::Tick(mono) => {
                let now = Now { mono: *mono, wall_ms: mono.as_millis() as u64 };
                assert_eq!(self.node.tick(now), Ok(()), "it was drained");
                true
            }
            NodeInput::Frame(from, bytes) => self.node.step(*from, bytes.clone()).is_ok(),
            NodeInput::Campaign => {
                self.node.campaign();
                true
            }
        };
        (taken, drained(&mut self.node, &mut self.disk))
    }
}

impl Recording {
    /// Replays the recording, and returns a new node in the state of the original.
    pub(super) fn again(&self) -> Member {
        let (mut member, _) = Member::start(self.member, self.disk.clone());
        self.inputs.iter().for_each(|input| drop(member.feed(input)));
        member
    }
}

impl Members {
    /// Creates three founders, without a leader yet.
    pub(super) fn founded() -> Self {
        Self::started([1, 2, 3].map(|member| (id(member.into()), Disk::new(member))))
    }

    /// Starts members from these disks.
    pub(super) fn started(disks: impl IntoIterator<Item = (NodeId, Disk)>) -> Self {
        let mut this = Self {
            all: BTreeMap::new(),
            lives: BTreeMap::new(),
            network: VecDeque::new(),
            cut_off: None,
            lose: None,
            now: Duration::from_secs(1),
            sent: None,
        };
        disks.into_iter().for_each(|(member, disk)| this.start(member, disk));
        this
    }

    /// Starts an empty member, which waits until a leader adds it to the cluster.
    pub(super) fn add(&mut self, member: u8) {
        self.start(id(member.into()), Disk::new(member));
    }

    pub(super) fn restart(&mut self, member: NodeId) {
        if let Some(old) = self.all.remove(&member) {
            self.start(member, old.disk);
        }
    }

    fn start(&mut self, member: NodeId, disk: Disk) {
        // The frames of the member's previous boot are lost with its connections.
        self.network.retain(|(from, to, _)| *from != member && *to != member);
        self.lives.insert(member, Recording { member, disk: disk.clone(), inputs: Vec::new() });
        let (started, messages) = Member::start(member, disk);
        self.all.insert(member, started);
        self.send(member, messages);
    }

    /// Returns a member's initial disk and its inputs since.
    pub(super) fn life(&self, member: NodeId) -> Recording {
        self.lives[&member].clone()
    }

    fn send(&mut self, from: NodeId, messages: Vec<(NodeId, Bytes)>) {
        for (to, bytes) in messages {
            self.sent.iter_mut().for_each(|sent| sent.push(bytes.clone()));
            self.network.push_back((from, to, bytes));
        }
    }

    fn feed(&mut self, member: NodeId, input: NodeInput) {
        let fed = self.all.get_mut(&member).map(|it| it.feed(&input));
        self.lives.get_mut(&member).into_iter().for_each(|life| life.inputs.push(input.clone()));
        self.send(member, fed.map(|(_, messages)| messages).unwrap_or_default());
    }

    /// Drains the output of all nodes.
    fn drain(&mut self) {
        for member in self.ids() {
            let messages = self.all.get_mut(&member).map(|it| drained(&mut it.node, &mut it.disk));
            self.send(member, messages.unwrap_or_default());
        }
    }

    fn ids(&self) -> Vec<NodeId> {
        self.all.keys().copied().collect()
    }

    /// Ticks all nodes, and delivers frames until none is in flight.
    pub(super) fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.settle();
            for member in self.ids() {
                self.feed(member, NodeInput::Tick(self.now));
            }
            self.now += TICK;
            self.settle();
        }
    }

    /// Runs until `done`. Panics with `what` if that takes more than `ticks` ticks.
    pub(super) fn run_until(&mut self, ticks: usize, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..ticks {
            if done(self) {
                return;
            }
            self.run(1);
        }
        let told: Vec<_> = self.all.values().map(|it| it.node.status()).collect();
        panic!("{what}: not within {ticks} ticks: {told:#?}");
    }

    /// Makes a member campaign without waiting for its election timeout.
    pub(super) fn campaign(&mut self, member: NodeId) {
        self.feed(member, NodeInput::Campaign);
        self.settle();
    }

    /// Delivers frames until none is in flight.
    pub(super) fn settle(&mut self) {
        self.drain();
        let mut delivered = 0;
        while let Some((from, to, bytes)) = self.network.pop_front() {
            delivered += 1;
            assert!(delivered < 100_000, "the cluster never falls silent");
            let cut = [from, to].iter().any(|it| self.cut_off == Some(*it));
            let lost = self.lose.is_some_and(|lose| {
                Frame::decode(&bytes, usize::MAX).is_ok_and(|frame| lose(&frame))
            });
            if !cut && !lost {
                self.feed(to, NodeInput::Frame(from, bytes));
            }
        }
    }

    /// Returns the leader with the highest term that is not partitioned.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let members = self.all.iter().filter(|(id, _)| self.cut_off != Some(**id));
        let leaders = members.filter(|(_, it)| it.node.is_leader());
        leaders.max_by_key(|(_, it)| it.node.status().term).map(|(id, _)| *id)
    }

    /// Submits a request through the member `at`. Returns `None` if that is missing or refuses it.
    pub(super) fn submit(&mut self, at: NodeId, request: Request) -> Option<Ticket> {
        self.all.get_mut(&at)?.node.submit(request).ok()
    }

    /// Requests the creation of a znode through a member, which may be partitioned.
    pub(super) fn create(&mut self, at: NodeId, path: &str) {
        let (identities, txn) = (Identities::none(), create_txn(path));
        self.submit(at, Request::Txn { identities, txn });
    }

    /// Begins a linearizable read through a member, and ignores its result.
    pub(super) fn read(&mut self, at: NodeId) {
        let (caller, op) = (Caller::world(), ReadOp::Barrier);
        let read = Read { caller, op, consistency: Consistency::Linearizable };
        let _ = self.all.get_mut(&at).map(|it| it.node.read(read));
    }

    pub(super) fn exists(&self, at: NodeId, path: &str) -> bool {
        let path = Path::new(path).unwrap_or_else(|_| Path::root());
        let stat = self.all.get(&at).map(|it| it.node.view().stat(&path));
        matches!(stat, Some(Ok(Some(_))))
    }
}

/// Drains a node, persists its writes immediately, and returns its frames.
pub(super) fn drained(node: &mut Node, disk: &mut Disk) -> Vec<(NodeId, Bytes)> {
    let mut messages = Vec::new();
    while let Some(ready) = node.ready() {
        messages.extend(ready.messages);
        if let Some((write, token)) = ready.write {
            disk.persist(&write);
            // This reports the write as durable, and returns the frames that have waited for it.
            match node.confirm_and_take(token) {
                Ok(acknowledged) => messages.extend(acknowledged),
                Err(misuse) => panic!("its own token: {misuse}"),
            }
        }
    }
    messages.into_iter().map(|message| (message.to, message.bytes)).collect()
}

/// Returns a configuration with founders 1 to 3, small and frequent snapshots, and short election
/// timeouts.
pub(super) fn config(member: NodeId) -> Config {
    let builder = match member.as_u64() {
        1..=3 => Config::founding(cluster(), member, [1, 2, 3].map(id)),
        _ => Config::joining(cluster(), member),
    };
    let limits = Limits {
        log_tail_bytes_max: 2_000,
        snapshot_log_bytes: 1_024,
        snapshot_chunk_bytes: 512,
        // The members compare the digests of their states every four entries.
        compare_entries_max: 4,
        ..Limits::default()
    };
    match builder.limits(limits).heartbeat_ticks(1).election_ticks(4).build() {
        Ok(config) => config,
        Err(error) => panic!("the set-up is valid: {error}"),
    }
}

/// Returns this id, or the id 1 in place of an invalid one.
pub(super) fn id(id: u64) -> NodeId {
    NodeId::new(id).unwrap_or(NODE)
}

/// The time that passes with each tick.
pub(super) const TICK: Duration = Duration::from_millis(50);
