//! Bare nodes on a correct loop, which a test then breaks.
//!
//! A test breaks the transport by replacing `route`, the timing through `pass`, or one member
//! through its flags. Time is virtual, and members are identified by their index.

use std::{collections::VecDeque, time::Duration};

use quorate::{
    ClusterId, Config, Now,
    node::{Attachment, Node, Output, Request},
    store::{MemoryStore, StoreLog},
    tree::{Identities, Op, Secret, Txn},
};
use testkit::log::LogCapture;

use super::{CLUSTER, Packet, Route, TICK, config, id};

pub(super) struct Nodes {
    pub(super) members: Vec<Member>,
    /// The transport, which may change or drop each message. `Some` delivers all of them unchanged.
    pub(super) route: Route,
    pub(super) now: Duration,
    pub(super) log: LogCapture,
    /// The messages in flight, each with the time of its arrival.
    network: VecDeque<(Duration, Packet)>,
}

pub(super) struct Member {
    pub(super) node: Node,
    /// All responses and events that the node has produced.
    pub(super) outputs: Vec<Output>,
    /// Whether writes are confirmed without being persisted.
    pub(super) skips_writes: bool,
    /// Whether the node gets neither messages nor ticks.
    pub(super) is_paused: bool,
    log: StoreLog,
    store: MemoryStore,
}

impl Member {
    fn open(config: Config, store: MemoryStore) -> Self {
        let cluster = ClusterId::named(CLUSTER);
        let (log, restored) = StoreLog::open(store.clone(), cluster, config.id()).unwrap();
        let mut node = Node::open(config, restored).unwrap();
        node.found();
        Self { node, outputs: Vec::new(), skips_writes: false, is_paused: false, log, store }
    }
}

impl Nodes {
    /// Opens `count` nodes, which have had no input yet.
    pub(super) fn new(count: usize) -> Self {
        let log = LogCapture::default();
        let mut members = Vec::new();
        for index in 0..count {
            let config = config(index, count).logger(log.logger()).build().unwrap();
            members.push(Member::open(config, MemoryStore::new()));
        }
        Self { members, route: Some, now: Duration::ZERO, log, network: VecDeque::new() }
    }

    /// Starts `count` nodes, and runs until all are ready.
    pub(super) fn ready(count: usize) -> Self {
        let mut nodes = Self::new(count);
        nodes.run_until(Self::are_ready);
        nodes
    }

    pub(super) fn are_ready(&self) -> bool {
        self.members.iter().all(|member| member.node.status().check_ready().is_ok())
    }

    /// Restarts a node on its store.
    pub(super) fn restart(&mut self, index: usize) {
        let config = config(index, self.members.len()).build().unwrap();
        // This drops the old member, and so closes its log before the new one opens the store.
        let store = self.members.remove(index).store;
        self.members.insert(index, Member::open(config, store));
    }

    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        &mut self.members[index].node
    }

    /// Handles all outputs of a node: sends its messages, and persists and confirms its writes.
    pub(super) fn drain(&mut self, index: usize) {
        let Member { node, outputs, skips_writes, log, .. } = &mut self.members[index];
        while let Some(ready) = node.ready() {
            for message in ready.messages {
                let packet = Packet { from: id(index), to: message.to, bytes: message.bytes };
                if let Some(packet) = (self.route)(packet) {
                    self.network.push_back((self.now + LATENCY, packet));
                }
            }
            if let Some((write, token)) = ready.write {
                if !*skips_writes {
                    log.persist(&write).unwrap();
                }
                node.confirm(token).unwrap();
            }
            outputs.extend(ready.outputs);
        }
    }

    /// Lets `time` pass, delivers the messages that have arrived, and ticks each node once.
    pub(super) fn pass(&mut self, time: Duration) {
        self.now += time;
        while self.network.front().is_some_and(|(arrival, _)| *arrival <= self.now) {
            let (_, Packet { from, to, bytes }) = self.network.pop_front().unwrap();
            let index = super::index(to);
            if self.members[index].is_paused {
                continue;
            }
            self.drain(index);
            // A broken route causes errors here, which the tests read from the node's status.
            let _ = self.node(index).step(from, bytes);
            self.drain(index);
        }
        let now = Now { mono: self.now, wall_ms: 0 };
        for index in 0..self.members.len() {
            if self.members[index].is_paused {
                continue;
            }
            self.drain(index);
            self.node(index).tick(now).unwrap();
            self.drain(index);
        }
    }

    pub(super) fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.pass(TICK);
        }
    }

    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now + Duration::from_secs(120);
        while !is_done(self) {
            assert!(self.now < deadline, "timed out:\n{}", self.log.text());
            self.pass(TICK);
        }
    }

    /// Submits a request, and runs until its response.
    pub(super) fn ask(&mut self, index: usize, request: Request) -> Output {
        let own = self.node(index).submit(request).unwrap();
        let find = |nodes: &Self| {
            let is_own = |output: &&Output| match output {
                Output::Reply { ticket, .. } | Output::Session { ticket, .. } => *ticket == own,
                _ => false,
            };
            nodes.members[index].outputs.iter().find(is_own).cloned()
        };
        self.run_until(|nodes| find(nodes).is_some());
        find(self).unwrap()
    }

    /// Opens the one session of the test. The secret is always the same, so a further call attaches
    /// that session to the node `index`.
    pub(super) fn open_session(&mut self, index: usize, ttl: Duration) -> Attachment {
        let secret = Secret::from_bytes([7; 16]);
        let request = Request::OpenSession { secret, ttl, identities: Identities::none() };
        match self.ask(index, request) {
            Output::Session { result: Ok(attachment), .. } => attachment,
            other => panic!("no session: {other:?}"),
        }
    }
}

pub(super) fn put(path: &str) -> Txn {
    Txn::new(Op::Put { path: path.parse().unwrap(), data: "x".into() })
}

/// The time for which each message is in flight.
const LATENCY: Duration = Duration::from_millis(20);
