//! The target `calls`: three bare nodes on the documented loop, whose calls, restarts and
//! partitions the input chooses.
//!
//! No node is ever paused, so the events alone must show at most one holder of each path. At the
//! end, every call must finish, each mirror must equal the tree, and no claim may be left in it.

use std::{collections::BTreeMap, mem, time::Duration};

use bytes::Bytes;

use super::input::Input;
use crate::{
    ClusterId, Config, NodeId, Now, Path, Zxid,
    base::op::{Op, Txn},
    core::node::{CallId, Event, Fence, Node},
    storage::{disk::Disk, store::MemoryStore},
};

pub(super) fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let mut cluster = Cluster {
        servers: (0..3).map(|index| Server::open(index, MemoryStore::new())).collect(),
        now: Duration::ZERO,
        network: Vec::new(),
        cut_off: None,
    };
    for _ in 0..STEPS_MAX {
        if input.is_spent() {
            break;
        }
        let index = input.below(3);
        match input.below(20) {
            0..5 => cluster.pass(1),
            5 => cluster.pass(input.below(120)),
            6 => cluster.cut_off = Some(index).filter(|_| cluster.cut_off.is_none()),
            7 => cluster.network.retain(|(_, to, _)| *to != index),
            8 => {
                let store = cluster.servers.remove(index).store;
                cluster.servers.insert(index, Server::open(index, store));
            }
            _ => cluster.servers[index].call(&mut input),
        }
    }
    cluster.finish();
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let bytes = |seed: u8| (0..=255_u8).map(move |at| at.wrapping_mul(seed).rotate_left(5) ^ seed);
    [3, 41, 107, 211].map(|seed| bytes(seed).collect()).into()
}

struct Cluster {
    servers: Vec<Server>,
    now: Duration,
    /// The messages in flight, with the indexes of their senders and receivers.
    network: Vec<(usize, usize, Bytes)>,
    cut_off: Option<usize>,
}

impl Cluster {
    fn pass(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += STEP;
            let now = Now { mono: self.now, wall_ms: 0 };
            for (from, to, bytes) in mem::take(&mut self.network) {
                if self.cut_off != Some(from) && self.cut_off != Some(to) {
                    let _ = self.servers[to].node.step(id(from), bytes);
                }
            }
            for index in 0..self.servers.len() {
                self.servers[index].tick_and_drain(index, now, &mut self.network);
                let mut holders = BTreeMap::new();
                for call in self.servers.iter().flat_map(|server| server.calls.values()) {
                    if let Call::Claim { path, fence: Some(fence), is_released: false, .. } = call {
                        assert_eq!(holders.insert(path, fence), None, "{fence:?} is held too");
                    }
                }
            }
        }
    }

    fn pass_until(&mut self, what: &str, is_done: impl Fn(&Server) -> bool) {
        let deadline = self.now + Duration::from_secs(60);
        while !self.servers.iter().all(&is_done) {
            let calls = || Vec::from_iter(self.servers.iter().map(|server| &server.calls));
            assert!(self.now < deadline, "timed out before {what}: {:#?}", calls());
            self.pass(1);
        }
    }

    fn finish(mut self) {
        self.cut_off = None;
        let is_mirror = |call: &Call| matches!(call, Call::Mirror(_));
        for server in &mut self.servers {
            let others = server.calls.iter().filter(|(_, call)| !is_mirror(call));
            for call in Vec::from_iter(others.map(|(id, _)| *id)) {
                server.release(call);
            }
        }
        self.pass_until("the calls have ended", |server| server.calls.values().all(is_mirror));
        self.pass_until("the claims have left, and the mirrors are current", |server| {
            let view = server.node.view();
            let znodes = view.subtree(&Path::root()).expect("it has no ACL");
            let znodes = znodes.filter(|(path, ..)| !path.as_str().starts_with("/quorate"));
            let (mut values, mut has_claims) = (BTreeMap::new(), false);
            for (path, data, stat) in znodes {
                has_claims |= stat.owner.is_some();
                values.extend(path.as_str().starts_with(DATA).then_some((path, data)));
            }
            let is_current =
                |call: &Call| matches!(call, Call::Mirror(Some(copy)) if *copy == values);
            !has_claims && server.calls.values().all(is_current)
        });
    }
}

struct Server {
    node: Node,
    disk: Disk,
    store: MemoryStore,
    /// The calls that have not had their last event.
    calls: BTreeMap<CallId, Call>,
    /// The latest fence of this node, which may be stale.
    fence: Option<Fence>,
    /// The latest write that has succeeded, and the zxid after it.
    last_write: Option<(CallId, Zxid)>,
}

#[derive(Debug)]
enum Call {
    Write,
    Read,
    Claim { path: &'static str, fence: Option<Fence>, is_election: bool, is_released: bool },
    Lease,
    Leader,
    Mirror(Option<BTreeMap<Path, Bytes>>),
}

impl Server {
    fn open(index: usize, store: MemoryStore) -> Self {
        let config = Config::founding(ClusterId::named("fuzz"), id(index), [0, 1, 2].map(id));
        let config = config.build().expect("valid");
        let (mut node, disk) = Disk::open(config, store.clone()).expect("it is intact");
        node.found();
        node.set_session_ttl(TTL).expect("it has had no call");
        Self { node, disk, store, calls: BTreeMap::new(), fence: None, last_write: None }
    }

    fn call(&mut self, input: &mut Input) {
        let path = format!("{DATA}/{}", ["a", "a/b", "c", ""][input.below(4)]);
        let claim =
            |path, is_election| Call::Claim { path, fence: None, is_election, is_released: false };
        let node = &mut self.node;
        let (made, call) = match (input.below(16), &self.fence) {
            (0, _) => (node.put(path, input.bytes(4)), Call::Write),
            (1, _) => (node.delete(path), Call::Write),
            (2, Some(fence)) => (node.put_fenced(fence, path, input.bytes(4)), Call::Write),
            (2, None) => (node.get_view(), Call::Read),
            (3, _) => (node.get(path), Call::Read),
            (4 | 5, _) => (node.lock("/lock"), claim("/lock", false)),
            (6, _) => (node.join_election("/leader", "me"), claim("/leader", true)),
            (7, _) => (node.create_ephemeral("/only", "me"), claim("/only", false)),
            (8, _) => (node.grant_lease(TTL), Call::Lease),
            (9, _) => (node.follow_leader("/leader"), Call::Leader),
            (10, _) => (node.watch_tree(DATA), Call::Mirror(None)),
            _ => {
                let chosen = self.calls.keys().nth(input.below(self.calls.len() + 1)).copied();
                return chosen.into_iter().for_each(|call| self.release(call));
            }
        };
        // A path that ends with a slash is refused at once.
        if let Ok(id) = made {
            assert!(self.calls.insert(id, call).is_none());
        }
    }

    fn release(&mut self, call: CallId) {
        self.node.release(call);
        if let Some(Call::Claim { is_released, .. }) = self.calls.get_mut(&call) {
            *is_released = true;
        }
    }

    fn tick_and_drain(&mut self, index: usize, now: Now, network: &mut Vec<(usize, usize, Bytes)>) {
        self.node.tick(now).expect("no token is dropped");
        while let Some(ready) = self.node.ready() {
            let receiver = |to: NodeId| to.as_u64() as usize - 1;
            network.extend(ready.messages.into_iter().map(|it| (index, receiver(it.to), it.bytes)));
            self.disk.persist(&mut self.node, ready.write);
            assert!(ready.outputs.is_empty(), "{:?}", ready.outputs);
            ready.events.into_iter().for_each(|event| self.handle(event));
        }
        let timeout = self.node.timeout(now).expect("the node runs");
        assert!(!timeout.is_zero() || self.node.has_more(), "the loop would spin");
        for (&id, call) in &self.calls {
            if let Call::Claim { fence, is_released, .. } = call {
                assert_eq!(self.node.held(id, now), fence.clone().filter(|_| !is_released));
            }
        }
    }

    fn handle(&mut self, event: Event) {
        let Some(id) = event.call() else { return };
        let call = self.calls.get_mut(&id).unwrap_or_else(|| panic!("{event:?} follows the end"));
        let has_ended = match (call, event) {
            (Call::Write, Event::Written { zxid, .. }) => {
                let last = self.last_write.replace((id, zxid));
                assert!(last.is_none_or(|last| last.0 < id && last.1 <= zxid), "{id:?} is late");
                true
            }
            (Call::Claim { fence: held @ None, .. }, Event::Acquired { fence, .. }) => {
                (*held, self.fence) = (Some(fence.clone()), Some(fence));
                false
            }
            (Call::Claim { fence: held @ Some(_), is_election, .. }, Event::Lost { .. }) => {
                *held = None;
                !*is_election
            }
            (Call::Lease, Event::Granted { lease, .. }) => {
                let path = format!("{DATA}/{lease}").parse().expect("valid");
                let put = Op::PutLeased { path, data: Bytes::new(), lease: Some(lease) };
                self.calls.insert(self.node.txn(Txn::new(put)).expect("accepted"), Call::Write);
                false
            }
            (Call::Mirror(copy), Event::Loaded { view, .. }) => {
                let znodes = view.subtree(&DATA.parse().expect("valid")).expect("it has no ACL");
                *copy = Some(znodes.map(|(path, data, _)| (path, data)).collect());
                false
            }
            (Call::Mirror(Some(copy)), Event::Changed { changes, .. }) => {
                for change in changes {
                    match change.after {
                        Some(after) => copy.insert(change.path, after.data),
                        None => copy.remove(&change.path),
                    };
                }
                false
            }
            (Call::Leader, Event::Leader { .. }) => false,
            (Call::Read, Event::Value { .. } | Event::Loaded { .. })
            | (
                Call::Read
                | Call::Write
                | Call::Lease
                | Call::Claim { path: "/only", fence: None, .. }
                | Call::Claim { is_released: true, .. },
                Event::Failed { .. },
            )
            | (
                Call::Claim { is_released: true, .. }
                | Call::Lease
                | Call::Leader
                | Call::Mirror(_),
                Event::Released { .. },
            )
            | (Call::Lease, Event::Lost { .. }) => true,
            (call, event) => panic!("{call:?} has got {event:?}"),
        };
        if has_ended {
            self.calls.remove(&id);
        }
    }
}

fn id(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1).expect("it is not 0")
}

/// The subtree that is written and mirrored.
const DATA: &str = "/data";
const TTL: Duration = Duration::from_secs(2);
/// The time that a message takes, and by which a loop may oversleep.
const STEP: Duration = Duration::from_millis(25);
const STEPS_MAX: usize = 300;
