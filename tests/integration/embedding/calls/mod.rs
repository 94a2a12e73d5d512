//! The calls of bare nodes, on the documented loop and in virtual time.

mod claims;
mod storage;
mod watches;
mod writes;

use std::{collections::BTreeSet, mem, time::Duration};

use quorate::{
    Bytes, ClusterId, Config, Error, NodeId, Now, Path,
    disk::Disk,
    node::{CallId, Event, Fence, Node},
    options::ConfigBuilder,
    store::MemoryStore,
    tree::{Acl, Grant, Identities, List, Op, OpError, Principal, Rights},
};
use testkit::log::LogCapture;

use super::SECOND;

/// Nodes, which are identified by their index.
struct Cluster {
    servers: Vec<Server>,
    now: Duration,
    network: Vec<(usize, usize, Bytes)>,
    cut_off: BTreeSet<usize>,
    /// The nodes that get neither messages nor ticks.
    paused: BTreeSet<usize>,
    /// The events that the test has not taken, each with its time.
    events: Vec<(Duration, Event)>,
    log: LogCapture,
    configure: fn(ConfigBuilder) -> ConfigBuilder,
}

struct Server {
    node: Node,
    disk: Disk,
    store: MemoryStore,
}

impl Cluster {
    /// Opens three nodes, which have had no input.
    fn with(configure: fn(ConfigBuilder) -> ConfigBuilder) -> Self {
        let mut cluster = Self {
            servers: Vec::new(),
            now: Duration::ZERO,
            network: Vec::new(),
            cut_off: BTreeSet::new(),
            paused: BTreeSet::new(),
            events: Vec::new(),
            log: LogCapture::default(),
            configure,
        };
        cluster.servers = (0..3).map(|index| cluster.open(index, MemoryStore::new())).collect();
        cluster.node(0).found();
        cluster
    }

    /// Starts three nodes. Node 0 is the Raft leader, and a superuser.
    fn ready_with(configure: fn(ConfigBuilder) -> ConfigBuilder) -> Self {
        let mut cluster = Self::with(configure);
        cluster.node(0).set_identities(Identities::superuser()).unwrap();
        cluster.until(|it| it.servers.iter().all(|it| it.node.status().check_ready().is_ok()));
        cluster.run(SECOND);
        if let Some(leader) = cluster.servers[1..].iter_mut().find(|it| it.node.is_leader()) {
            leader.node.transfer_leader(id(0)).unwrap();
        }
        cluster.run(SECOND);
        assert!(cluster.node(0).is_leader());
        cluster
    }

    fn ready() -> Self {
        Self::ready_with(|config| config)
    }

    fn open(&self, index: usize, store: MemoryStore) -> Server {
        let config = Config::founding(ClusterId::named("calls"), id(index), [0, 1, 2].map(id));
        let config = (self.configure)(config.logger(self.log.logger())).build().unwrap();
        let (node, disk) = Disk::open(config, store.clone()).unwrap();
        Server { node, disk, store }
    }

    fn restart(&mut self, index: usize) {
        let store = self.servers.remove(index).store;
        let server = self.open(index, store);
        self.servers.insert(index, server);
    }

    fn node(&mut self, index: usize) -> &mut Node {
        &mut self.servers[index].node
    }

    fn time(&self) -> Now {
        Now { mono: self.now, wall_ms: 0 }
    }

    fn held(&self, index: usize, call: CallId) -> Option<Fence> {
        self.servers[index].node.held(call, self.time())
    }

    fn step(&mut self) {
        self.now += STEP;
        for (from, to, bytes) in mem::take(&mut self.network) {
            if !self.cut_off.contains(&from)
                && !self.cut_off.contains(&to)
                && !self.paused.contains(&to)
            {
                let _ = self.node(to).step(id(from), bytes);
            }
        }
        let now = self.time();
        for (index, Server { node, disk, .. }) in self.servers.iter_mut().enumerate() {
            if self.paused.contains(&index) {
                continue;
            }
            node.tick(now).unwrap();
            while let Some(ready) = node.ready() {
                let messages = ready.messages.into_iter();
                self.network
                    .extend(messages.map(|it| (index, it.to.as_u64() as usize - 1, it.bytes)));
                disk.persist(node, ready.write);
                self.events.extend(ready.events.into_iter().map(|event| (now.mono, event)));
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        self.until(|cluster| cluster.now >= end);
    }

    #[track_caller]
    fn until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now + 120 * SECOND;
        while !is_done(self) {
            assert!(self.now < deadline, "timed out: {:#?}\n{}", self.events, self.log.text());
            self.step();
        }
    }

    fn has_event(&self, call: CallId) -> bool {
        self.events.iter().any(|(_, event)| event.call() == Some(call))
    }

    /// Waits for the next event of a call, and returns it with its time.
    #[track_caller]
    fn timed_event(&mut self, call: CallId) -> (Duration, Event) {
        self.until(|cluster| cluster.has_event(call));
        let at = self.events.iter().position(|(_, event)| event.call() == Some(call));
        self.events.remove(at.unwrap())
    }

    #[track_caller]
    fn event(&mut self, call: CallId) -> Event {
        self.timed_event(call).1
    }

    /// Makes a call, and waits for its first event.
    #[track_caller]
    fn ask(
        &mut self,
        index: usize,
        call: impl FnOnce(&mut Node) -> Result<CallId, Error>,
    ) -> Event {
        let call = call(self.node(index)).unwrap();
        self.event(call)
    }

    #[track_caller]
    fn acquired(&mut self, call: CallId) -> Fence {
        match self.event(call) {
            Event::Acquired { fence, .. } => fence,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn failure(&mut self, call: CallId) -> Error {
        match self.event(call) {
            Event::Failed { error, .. } => error,
            other => panic!("{other:?}"),
        }
    }

    /// Applies an operation as the superuser.
    #[track_caller]
    fn apply(&mut self, op: Op) {
        let event = self.ask(0, |node| node.txn(op.into()));
        assert!(matches!(event, Event::Written { .. }), "{event:?}");
    }

    #[track_caller]
    fn put(&mut self, at: &str, data: &'static str) {
        self.apply(Op::Put { path: path(at), data: data.into() });
    }

    /// Leaves other clients only these rights on a znode.
    #[track_caller]
    fn restrict(&mut self, at: &str, rights: Rights) {
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        self.apply(Op::SetAcl { path: path(at), acl, version: None });
    }

    #[track_caller]
    fn value(&mut self, index: usize, at: &str) -> Option<Bytes> {
        match self.ask(index, |node| node.get(at)) {
            Event::Value { znode, .. } => znode.map(|(data, _)| data),
            other => panic!("{other:?}"),
        }
    }

    fn children(&mut self, at: &str) -> usize {
        let Event::Loaded { view, .. } = self.ask(0, Node::get_view) else { panic!("no view") };
        view.list(&List::of(path(at))).map_or(0, |page| page.children.len())
    }
}

fn id(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1).unwrap()
}

fn path(text: &str) -> Path {
    text.parse().unwrap()
}

fn is_denied(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::NoAuth { .. }))
}

/// The time that a message takes.
const STEP: Duration = Duration::from_millis(10);
