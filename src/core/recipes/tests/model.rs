//! A small model of the namespace, with clients whose responses can fail, be stale or be delayed.
//!
//! Each change has a zxid of its own and exactly one event, so a count of events is also a zxid.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use testkit::random::XorShift;

use crate::{
    base::{
        id::{SessionId, Zxid},
        op::{Check, CreateMode, Event, EventKind, Filter, Guard, Op, OpError, Outcome, Stat, Txn},
        path::Path,
    },
    core::recipes::{Action, Failure, Input},
};

/// Returns a random id, which a contender puts into the name of its znode.
pub(super) fn random_id(rng: &mut XorShift) -> [u8; 16] {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
    id[8..].copy_from_slice(&rng.next_u64().to_le_bytes());
    id
}

#[derive(Clone)]
pub(super) struct Znode {
    pub(super) data: Bytes,
    pub(super) stat: Stat,
    /// The number that its next sequential child gets.
    next: u64,
}

/// A tree that records an event for every change, and deletes a session's znodes with it.
#[derive(Default)]
pub(super) struct Model {
    pub(super) zxid: u64,
    pub(super) nodes: BTreeMap<String, Znode>,
    pub(super) events: Vec<Event>,
    /// The tree after each zxid, for stale reads.
    history: Vec<BTreeMap<String, Znode>>,
}

impl Model {
    pub(super) fn new() -> Self {
        let mut model = Self::default();
        model.history.push(BTreeMap::new());
        model
    }

    /// Records the event and the resulting tree of a change, whose zxid the caller has taken.
    fn commit(&mut self, kind: EventKind, path: &str, czxid: Zxid) {
        self.events.push(Event {
            zxid: Zxid::new(self.zxid),
            kind,
            path: path.parse().expect("made from a path"),
            czxid,
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        });
        self.history.push(self.nodes.clone());
    }

    /// Applies a transaction of one of the shapes that the recipes submit.
    pub(super) fn apply(&mut self, session: SessionId, txn: &Txn) -> Result<Outcome, OpError> {
        // This is the transaction by which a contender joins in the layout of kazoo, a ZooKeeper
        // client. If the queue's znode is missing, the first two operations create it and the
        // contender's znode. Otherwise the third creates only the latter. `held` is whether the
        // guard holds.
        if let [Guard { path, check: Check::Exists(false) }] = txn.guards() {
            let held = !self.nodes.contains_key(path.as_str());
            let ops = Vec::from_iter(txn.ops().cloned());
            let mut results = Vec::new();
            for (index, op) in (0..).zip(if held { &ops[..2] } else { &ops[2..] }) {
                let result = self.apply(session, &op.clone().into());
                results
                    .push(result.map_err(|cause| OpError::InTxn { index, cause: cause.into() })?);
            }
            return Ok(Outcome::Txn { held, results });
        }
        // All other guards check the `czxid` of a znode.
        for (index, Guard { path, check }) in txn.guards().iter().enumerate() {
            let node = self.nodes.get(path.as_str());
            if !matches!(check, Check::Czxid(czxid) if node.is_some_and(|n| n.stat.czxid == *czxid))
            {
                let (index, path) = (index as u64, path.clone());
                return Err(OpError::GuardFailed { index, path });
            }
        }
        match txn.ops().next().unwrap() {
            Op::Create { path, data, mode, .. } => self.create(session, path.as_str(), data, *mode),
            Op::Delete { path, .. } => {
                let missing = OpError::NoNode { path: path.clone() };
                let node = self.nodes.remove(path.as_str()).ok_or(missing)?;
                self.zxid += 1;
                self.commit(EventKind::Deleted, path.as_str(), node.stat.czxid);
                Ok(Outcome::Deleted)
            }
            other => panic!("no recipe asks for {other:?}"),
        }
    }

    fn create(
        &mut self,
        session: SessionId,
        prefix: &str,
        data: &Bytes,
        mode: CreateMode,
    ) -> Result<Outcome, OpError> {
        let parent = &prefix[..prefix.rfind('/').expect("absolute")];
        let mut name = prefix.to_owned();
        // The model has no znode for the root, which always exists.
        if !parent.is_empty() {
            let path = parent.parse().expect("a path");
            let parent = self.nodes.get_mut(parent);
            let parent = parent.ok_or(OpError::NoNode { path })?;
            if mode.is_sequential() {
                name = format!("{prefix}{:010}", parent.next);
                parent.next += 1;
            }
        }
        let path: Path = name.parse().expect("a path");
        if self.nodes.contains_key(&name) {
            return Err(OpError::NodeExists { path });
        }
        self.zxid += 1;
        let zxid = Zxid::new(self.zxid);
        let stat = Stat {
            czxid: zxid,
            mzxid: zxid,
            owner: mode.is_ephemeral().then_some(session.lease()),
            ..Stat::default()
        };
        let (data, next) = (data.clone(), 0);
        self.nodes.insert(name.clone(), Znode { data, stat, next });
        self.commit(EventKind::Created, &name, zxid);
        Ok(Outcome::Created { path, stat })
    }

    /// Deletes the znodes of a session, each with its own zxid.
    pub(super) fn expire(&mut self, session: SessionId) {
        let owned = |node: &Znode| node.stat.owner == Some(session.lease());
        while let Some((path, _)) = self.nodes.iter().find(|(_, node)| owned(node)) {
            let path = path.clone();
            let node = self.nodes.remove(&path).expect("just found");
            self.zxid += 1;
            self.commit(EventKind::Deleted, &path, node.stat.czxid);
        }
    }

    /// Returns the names of the children of `parent`, in the tree as of the zxid `at`.
    pub(super) fn children(&self, at: u64, parent: &Path) -> Result<Vec<String>, OpError> {
        let nodes = &self.history[at as usize];
        if !nodes.contains_key(parent.as_str()) {
            let path = parent.clone();
            return Err(OpError::NoNode { path });
        }
        let below = format!("{parent}/");
        let names = nodes.keys().filter_map(|path| path.strip_prefix(&below));
        Ok(names.filter(|name| !name.contains('/')).map(str::to_owned).collect())
    }
}

/// The session of one recipe, and its requests and responses in flight.
pub(super) struct Client {
    pub(super) session: SessionId,
    /// The request that awaits its response.
    pub(super) out: Option<Action>,
    /// Each watch, with the zxid up to which it has had its events.
    pub(super) watches: Vec<(Filter, u64)>,
    /// The responses and events that the recipe has not handled yet.
    pub(super) inputs: VecDeque<Input>,
    /// The zxid that this client's member has applied, and up to which events are delivered.
    pub(super) events_seen: usize,
    /// The error of the session's writes, once it has ended.
    pub(super) over: Option<OpError>,
}

impl Client {
    pub(super) fn new(session: u64) -> Self {
        Self {
            session: SessionId::new(session).expect("small"),
            out: None,
            watches: Vec::new(),
            inputs: VecDeque::new(),
            events_seen: 0,
            over: None,
        }
    }

    /// Accepts an action of the recipe. A watch takes effect at once, and a request awaits
    /// `answer`.
    pub(super) fn take(&mut self, action: Action) {
        match action {
            Action::Watch { filter, from } => self.watches.push((filter, from.as_u64())),
            Action::Unwatch(filter) => self.watches.retain(|watch| watch.0 != filter),
            action => {
                assert!(self.out.is_none(), "one question at a time");
                self.out = Some(action);
            }
        }
    }

    /// Responds to the pending request, randomly with a failure, a stale tree or small pages.
    pub(super) fn answer(&mut self, model: &mut Model, rng: &mut XorShift, faults: Faults) {
        let Some(action) = self.out.take() else {
            return;
        };
        // The values 0 to 2 select a failure, and the others a normal response. A write is then
        // known not to be applied (0), or has an unknown outcome and is not applied (1) or applied
        // (2).
        let fault = if faults == Faults::On { rng.below(8) } else { 7 };
        let input = match action {
            Action::Submit(txn) => {
                let result = match fault {
                    _ if self.over.is_some() => Err(Failure::Op(self.over.clone().expect("some"))),
                    0 => Err(Failure::NotDone),
                    1 => Err(Failure::Unknown),
                    2 => {
                        let _ = model.apply(self.session, &txn);
                        Err(Failure::Unknown)
                    }
                    _ => model.apply(self.session, &txn).map_err(Failure::Op),
                };
                let zxid = Zxid::new(model.zxid);
                Input::Replied { zxid, result }
            }
            Action::List { path, after, at_least } => {
                let at = self.stale(model, rng, at_least);
                let limit = 1 + rng.below(4) as usize;
                let result = model.children(at, &path).map(|names| {
                    let after = after.unwrap_or_default();
                    let mut names: Vec<_> = names.into_iter().filter(|it| *it > after).collect();
                    let more = names.len() > limit;
                    names.truncate(limit);
                    (names, more)
                });
                Input::Listed {
                    zxid: Zxid::new(at),
                    result: match fault {
                        0 => Err(Failure::NotDone),
                        _ => result.map_err(Failure::Op),
                    },
                }
            }
            Action::Get { path, at_least } => {
                let at = self.stale(model, rng, at_least);
                let node = model.history[at as usize].get(path.as_str()).cloned();
                Input::Read {
                    zxid: Zxid::new(at),
                    result: Ok(node.map(|node| (node.data, node.stat))),
                }
            }
            Action::Watch { .. } | Action::Unwatch(_) => unreachable!("not a question"),
        };
        self.inputs.push_back(input);
    }

    /// Returns a random zxid that is at least `at_least`, and not older than this client's member
    /// has applied.
    fn stale(&self, model: &Model, rng: &mut XorShift, at_least: Zxid) -> u64 {
        let from = at_least.as_u64().max(self.events_seen as u64);
        from + rng.below(model.zxid - from + 1)
    }

    /// Delivers events up to a randomly advancing point in the history. With faults, one call in 20
    /// also ends a watch.
    pub(super) fn watch(&mut self, model: &Model, rng: &mut XorShift, faults: Faults) {
        let upto = self.events_seen + rng.below(3) as usize;
        self.events_seen = upto.min(model.events.len()).max(self.events_seen);
        if faults == Faults::On && !self.watches.is_empty() && rng.below(20) == 0 {
            let at = rng.below(self.watches.len() as u64) as usize;
            let (filter, _) = self.watches.swap_remove(at);
            self.inputs.push_back(Input::WatchEnded(filter));
        }
        for (filter, from) in &mut self.watches {
            for event in &model.events[..self.events_seen] {
                let zxid = event.zxid.as_u64();
                if zxid > *from && filter.matches(event) {
                    self.inputs.push_back(Input::Event(event.clone()));
                }
            }
            *from = (*from).max(self.events_seen as u64);
        }
    }
}

/// Whether requests fail and watches end at random.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Faults {
    On,
    Off,
}
