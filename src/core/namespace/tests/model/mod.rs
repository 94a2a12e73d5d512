//! A simple reference model of the state machine, built on sorted maps.
//!
//! The model implements the same rules with no indexes and no undo log. `commands` generates
//! commands for both, and `compare` checks that they agree, down to which of several errors is
//! reported. Sizes that the replicated limits count are repeated here as literals, so that a change
//! of the real ones fails a test.
//!
//! In all files of the model, `actor` is the caller's session, if any, and `who` its identities.
//! `done` collects the changes of the current transaction. The order of the checks is that of the
//! real state machine, because it decides which error is reported.

mod acl;
pub(in crate::core::namespace) mod commands;
pub(in crate::core::namespace) mod compare;
mod lease;
mod put;
mod range;
mod session;
mod transient;
mod txn;

use std::{collections::BTreeMap, rc::Rc};

use bytes::Bytes;

use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, NodeId, SecretHash, SessionId, Zxid},
        op::{
            Acl, Content, Event, EventKind, Grant, Identities, Lifetime, OpError, Outcome, Quota,
            Reply, Stat,
        },
        path::Path,
        release::Release,
    },
    core::{
        command::Command,
        namespace::{Applied, Namespace},
    },
};

use self::{
    commands::{Random, tight},
    compare::{apply_to_both, check_indexes, compare, compare_past, restored},
};

/// Runs commands generated from `input`. The state machine must match the model, and keep its
/// digest through a snapshot.
pub(crate) fn run(input: &[u8]) {
    let parameters = tight();
    let (mut model, mut ns) = (Model::new(parameters), Namespace::new(parameters));
    let mut random = Random::of(input);
    while !random.is_spent() {
        // Only one command in four begins an entry, so several share one. The largest advance of
        // the clock, 120 us, exceeds the `advance_us_max` of `tight`.
        if random.below(4) == 0 {
            let (advance_us, wall_ms) = (random.below(4) * 40, random.below(1000));
            model.begin_entry(advance_us, wall_ms);
            ns.begin_entry(advance_us, wall_ms);
        }
        let command = random.command(&model);
        apply_to_both(&mut ns, &mut model, command);
        // The state sometimes goes through a snapshot, in chunks of a random size.
        if random.below(100) == 0 {
            ns = restored(&ns, 1 + random.below(200) as usize);
            check_indexes(&ns);
            compare_past(&ns, &model, &mut random);
        }
    }
    let ns = restored(&ns, 1 << 16);
    compare(&ns, &model, &mut random);
}

/// The whole state, and the scratch values of the current transaction.
#[derive(Clone)]
pub(in crate::core::namespace) struct Model {
    pub(in crate::core::namespace) parameters: Parameters,
    /// The release whose rules the cluster follows.
    release: Release,
    pub(in crate::core::namespace) zxid: u64,
    pub(in crate::core::namespace) clock_us: u64,
    pub(in crate::core::namespace) wall_ms: u64,
    pub(in crate::core::namespace) nodes: BTreeMap<String, Node>,
    pub(in crate::core::namespace) sessions: BTreeMap<SessionId, Lease>,
    /// The additional leases of all sessions.
    pub(in crate::core::namespace) granted: BTreeMap<LeaseId, Granted>,
    /// Whether the current transaction has changed state other than a znode, such as a lease. It
    /// then takes a zxid although it has no event.
    pub(in crate::core::namespace) quiet: bool,
    /// Whether the current transaction is that of a ZooKeeper client, which has 32-bit counters.
    zookeeper: bool,
    /// Whether the creates of the current transaction also create their parents.
    creates_parents: bool,
    /// Whether its puts and sets make their znodes persistent.
    is_lasting: bool,
    /// Whether its sets leave a transient container as it is.
    has_sets_of_recipe: bool,
    /// The number of znodes that the current transaction may still delete recursively, create as
    /// parents, or count, as for a new quota.
    pub(in crate::core::namespace) nodes_left: u64,
    /// The next id of a session or of an additional lease.
    pub(in crate::core::namespace) next_session: u64,
    pub(in crate::core::namespace) history: Vec<Change>,
    /// The latest zxid whose changes have left the history.
    pub(in crate::core::namespace) floor: Zxid,
    /// The events since `apply_to_both` last took them.
    pub(in crate::core::namespace) changes: Vec<Event>,
    /// A full copy of the znodes after each transaction since the history floor.
    pub(in crate::core::namespace) states: BTreeMap<u64, Rc<BTreeMap<String, Node>>>,
}

/// One change, with the znode's data, stat and ACL before and after it.
#[derive(Clone)]
pub(in crate::core::namespace) struct Change {
    pub(in crate::core::namespace) zxid: u64,
    /// `None` for a change of a quota.
    kind: Option<EventKind>,
    path: Path,
    before: Option<(Content, Option<Acl>)>,
    after: Option<(Content, Option<Acl>)>,
}

/// A znode.
#[derive(Clone, Default)]
pub(in crate::core::namespace) struct Node {
    pub(in crate::core::namespace) data: Vec<u8>,
    /// The stat without `data_length` and `children`, which `Model::stat` computes.
    stat: Stat,
    /// The number that its next sequential child gets.
    sequence: u64,
    /// The replicated clock when the data was replaced.
    touched_us: u64,
    /// The start of the grace period: the replicated clock when the last child was deleted. It
    /// stays 0 while a container skips that period.
    emptied_us: u64,
    /// The ACL entries. Empty means the open ACL.
    acl: Vec<Grant>,
    quota: Option<Quota>,
}

/// A session, with its own lease.
#[derive(Clone)]
pub(in crate::core::namespace) struct Lease {
    pub(in crate::core::namespace) secret: SecretHash,
    pub(in crate::core::namespace) ttl_us: u64,
    pub(in crate::core::namespace) deadline_us: u64,
    pub(in crate::core::namespace) epoch: u64,
    /// The node and the boot that opened the session, by which a repeated opening is recognized as
    /// a retry. `None` after an `AttachSession`.
    opener: Option<(NodeId, u64)>,
    pub(in crate::core::namespace) last_seq: u64,
    /// The sequence number up to which the client has acknowledged its replies.
    acked: u64,
    /// The number of the newest keep-alive of the current attachment.
    pub(in crate::core::namespace) keep_alive: u64,
    identities: Identities,
    /// The replies that are cached for retries, by sequence number.
    pub(in crate::core::namespace) replies: BTreeMap<u64, Reply>,
}

/// An additional lease of a session.
#[derive(Clone)]
pub(in crate::core::namespace) struct Granted {
    pub(in crate::core::namespace) session: SessionId,
    pub(in crate::core::namespace) ttl_us: u64,
    pub(in crate::core::namespace) deadline_us: u64,
    /// The epoch and the number of the newest keep-alive.
    pub(in crate::core::namespace) heard: (u64, u64),
}

impl Model {
    pub(in crate::core::namespace) fn new(parameters: Parameters) -> Self {
        let nodes = BTreeMap::from([("/".to_string(), Node::default())]);
        Self {
            parameters,
            release: Release::FIRST,
            zxid: 0,
            clock_us: 0,
            wall_ms: 0,
            states: BTreeMap::from([(0, Rc::new(nodes.clone()))]),
            nodes,
            sessions: BTreeMap::new(),
            granted: BTreeMap::new(),
            quiet: false,
            zookeeper: false,
            creates_parents: false,
            is_lasting: false,
            has_sets_of_recipe: false,
            nodes_left: 0,
            next_session: 1,
            history: Vec::new(),
            floor: Zxid::ZERO,
            changes: Vec::new(),
        }
    }

    /// Advances the replicated clock and sets the wall clock, as the start of a log entry does.
    pub(in crate::core::namespace) fn begin_entry(&mut self, advance_us: u64, wall_ms: u64) {
        self.clock_us += advance_us.min(self.parameters.advance_us_max);
        // Under the rules of the first release, the wall clock never goes back.
        if self.release > Release::FIRST || wall_ms > self.wall_ms {
            self.wall_ms = wall_ms;
        }
    }

    pub(in crate::core::namespace) fn apply(&mut self, command: Command) -> Applied {
        match command {
            Command::SessionTxn { session, epoch, seq, acked, txn } => {
                // `admit` returns a reply if the command is refused, or is a retry.
                let reply = match self.admit(session, epoch, seq, Some((acked, &txn))) {
                    Err(reply) => reply,
                    Ok(()) => {
                        let who = self.sessions[&session].identities.clone();
                        let result = self.execute(&txn, Some(session), &who);
                        let reply = self.reply(result);
                        let lease = self.sessions.get_mut(&session).unwrap();
                        lease.last_seq = seq;
                        lease.replies.insert(seq, reply.clone());
                        reply
                    }
                };
                Applied::Sequenced { session, epoch, seq, reply, ended: false }
            }
            Command::CloseSession { session, epoch, seq } => {
                let (reply, ended) = match self.admit(session, epoch, seq, None) {
                    Err(reply) => (reply, false),
                    Ok(()) => {
                        self.end(session);
                        (self.reply(Ok(Outcome::Closed)), true)
                    }
                };
                Applied::Sequenced { session, epoch, seq, reply, ended }
            }
            Command::PlainTxn { origin, identities, txn } => {
                let result = self.execute(&txn, None, &identities);
                let reply = self.reply(result);
                Applied::Plain { origin, reply }
            }
            Command::OpenSession { origin, secret, ttl_us, identities } => {
                let (result, moved_from) = self.open(&origin, (secret, identities), ttl_us);
                Applied::Session { origin, zxid: Zxid::new(self.zxid), result, moved_from }
            }
            Command::AttachSession { origin, session, secret, epoch, identities } => {
                // This is the epoch of the attachment that the command replaces.
                let moved_from = self.sessions.get(&session).map(|it| it.epoch);
                let result = self.attach(session, secret, epoch, identities);
                Applied::Session {
                    origin,
                    zxid: Zxid::new(self.zxid),
                    moved_from: moved_from.filter(|_| result.is_ok()),
                    result,
                }
            }
            Command::KeepAlives(items) => {
                let (accepted, refused) = items.into_iter().partition(|it| self.keep_alive(it));
                Applied::KeepAlives { accepted, refused }
            }
            Command::Expire { lease } => self.expire(lease),
            Command::ReapNode { path, czxid } => self.reap(path, czxid),
            Command::ReapUnused { paths, since } => self.reap_unused(&paths, since),
            // The generator never makes these commands, nor `PinStore` and `CompareStates` below,
            // so the model ignores them.
            Command::AwaitVoters { .. } | Command::AllowShortSessions | Command::SetRecovery(_) => {
                Applied::Nothing
            }
            Command::SetLimits { origin, limits } => {
                // The intervals of a cluster, such as its tick, never change.
                self.parameters = limits.with_intervals_of(&self.parameters);
                Applied::Administered { origin }
            }
            Command::RaiseRelease { origin, release } => {
                self.release = self.release.max(release);
                origin.map_or(Applied::Nothing, |origin| Applied::Administered { origin })
            }
            Command::SetVoterList { origin, .. } => Applied::Administered { origin },
            Command::PinStore { .. } | Command::CompareStates { .. } => Applied::Nothing,
        }
    }

    pub(in crate::core::namespace) fn stat(&self, path: &str) -> Option<Stat> {
        let node = self.nodes.get(path)?;
        Some(Stat {
            data_length: node.data.len() as u64,
            children: self.children(path).len() as u64,
            ..node.stat
        })
    }

    pub(in crate::core::namespace) fn quota(&self, path: &str) -> Option<Quota> {
        self.nodes[path].quota
    }

    pub(in crate::core::namespace) fn children(&self, parent: &str) -> Vec<String> {
        let children = self.nodes.keys().filter(|it| it.len() > 1 && before(it) == parent);
        let mut names: Vec<_> = children.map(|it| name(it).to_string()).collect();
        names.sort();
        names
    }

    fn reply(&self, result: Result<Outcome, OpError>) -> Reply {
        Reply { zxid: Zxid::new(self.zxid), result }
    }

    /// Returns a copy with the znodes as they were after a transaction.
    pub(in crate::core::namespace) fn at(&self, zxid: u64) -> Self {
        Self { zxid, nodes: (*self.states[&zxid]).clone(), ..self.clone() }
    }

    pub(in crate::core::namespace) fn content(&self, path: &str) -> Option<Content> {
        let data = Bytes::from(self.nodes.get(path)?.data.clone());
        Some(Content { data, stat: self.stat(path)? })
    }

    /// Returns the change of the current transaction that has led from `before` to the present
    /// state of the znode.
    fn change(
        &self,
        kind: EventKind,
        path: &str,
        before: Option<(Content, Option<Acl>)>,
    ) -> Change {
        let (zxid, kind, after) = (self.zxid + 1, Some(kind), self.image(path));
        Change { zxid, kind, path: path.parse().unwrap(), before, after }
    }

    /// Returns what a change records of a znode, or `None` if the znode does not exist.
    fn image(&self, path: &str) -> Option<(Content, Option<Acl>)> {
        Some((self.content(path)?, acl_of(&self.nodes[path])))
    }

    /// Removes a znode from the tree, as part of the transaction that `commit` records next.
    fn unlink(&mut self, path: &str) -> Change {
        let image = self.image(path);
        self.nodes.remove(path).unwrap();
        if let Some(parent) = self.nodes.get_mut(before(path)) {
            parent.stat.cversion += 1;
            parent.stat.pzxid = Zxid::new(self.zxid + 1);
        }
        if self.children(before(path)).is_empty() {
            let release = self.release;
            let parent = self.nodes.get_mut(before(path)).unwrap();
            parent.emptied_us = if parent.skips_grace(release) { 0 } else { self.clock_us };
        }
        self.change(EventKind::Deleted, path, image)
    }

    /// Returns the time at which the TTL or the grace period of a znode ends.
    pub(in crate::core::namespace) fn lifetime_end(&self, path: &str) -> Option<u64> {
        let node = &self.nodes[path];
        if !self.children(path).is_empty() {
            return None;
        }
        match node.stat.lifetime {
            Lifetime::Container if node.skips_grace(self.release) => None,
            // A container that has never had a child stays.
            Lifetime::Container if node.stat.cversion > 0 => {
                Some(node.emptied_us + self.parameters.container_grace_us)
            }
            Lifetime::Ttl(ttl) => Some(node.touched_us + ttl.as_micros() as u64),
            _ => None,
        }
    }

    fn reap(&mut self, path: Path, czxid: Zxid) -> Applied {
        let same = self.stat(path.as_str()).is_some_and(|stat| stat.czxid == czxid);
        // From the rules of 0.6 on, the deadline has a margin of one tick, as that of a lease does.
        let margin_us = if self.release >= Release::V0_6 { self.parameters.tick_us } else { 0 };
        let is_over = |end_us| end_us + margin_us <= self.clock_us;
        let due = same && self.lifetime_end(path.as_str()).is_some_and(is_over);
        if !due {
            return Applied::NotReaped { path };
        }
        let change = self.unlink(path.as_str());
        self.commit(vec![change]);
        Applied::Reaped { path }
    }

    /// Records the changes of a transaction, and trims the history to its limits.
    fn commit(&mut self, mut changes: Vec<Change>) {
        self.remove_unused_containers(&mut changes);
        self.zxid += 1;
        self.changes.extend(changes.iter().filter_map(Change::event));
        self.history.extend(changes);
        // A change counts with its path, and so does the old value that it keeps. 192 and 128 are
        // their fixed costs, `CHANGE_BYTES` and `VALUE_BYTES` of the real history.
        let bytes = |history: &[Change]| -> u64 {
            let before = |(content, acl): &(Content, Option<Acl>)| {
                128 + content.data.len() + acl.as_ref().map_or(0, Acl::bytes)
            };
            let weight = |change: &Change| {
                let path = change.path.as_str().len();
                192 + path + change.before.as_ref().map_or(0, |it| path + before(it))
            };
            history.iter().map(|it| weight(it) as u64).sum()
        };
        while self.history.len() as u64 > self.parameters.history_count_max
            || bytes(&self.history) > self.parameters.history_bytes_max
        {
            let oldest = self.history[0].zxid;
            self.floor = Zxid::new(oldest);
            self.history.retain(|it| it.zxid != oldest);
        }
        self.states.insert(self.zxid, Rc::new(self.nodes.clone()));
        self.states.retain(|zxid, _| *zxid >= self.floor.as_u64());
    }
}

impl Change {
    /// Returns the event, with the contents before and after the change.
    pub(in crate::core::namespace) fn event(&self) -> Option<Event> {
        let (content, _) = self.after.as_ref().or(self.before.as_ref())?;
        let boxed = |it: &(Content, Option<Acl>)| Box::new(it.0.clone());
        Some(Event {
            zxid: Zxid::new(self.zxid),
            kind: self.kind?,
            path: self.path.clone(),
            czxid: content.stat.czxid,
            before: self.before.as_ref().map(boxed),
            after: self.after.as_ref().map(boxed),
            acl: None,
            acl_above: None,
        })
    }
}

/// Returns the ACL as it appears in an event.
fn acl_of(node: &Node) -> Option<Acl> {
    (!node.acl.is_empty()).then(|| Acl::new(node.acl.clone()).unwrap())
}

/// Returns the text before the last `/`: the parent of a path or of a sequential prefix.
fn before(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

/// Returns the accounted size of a cached reply: a fixed 192 bytes, and its contents. The formula
/// is replicated, so it must never change.
fn reply_bytes(reply: &Reply) -> u64 {
    192 + match &reply.result {
        Ok(outcome) => outcome_bytes(outcome),
        Err(OpError::InTxn { cause, .. }) => error_path(cause),
        Err(error) => error_path(error),
    }
}

/// Returns the accounted size of an outcome. A listed child counts 64 bytes, its stat 128, and each
/// result of a transaction as much as a reply.
fn outcome_bytes(outcome: &Outcome) -> u64 {
    match outcome {
        Outcome::Created { path, .. } => path.as_str().len() as u64,
        Outcome::Node { data, .. } => data.len() as u64,
        Outcome::Listed(page) => {
            let mut bytes = page.resume.as_ref().map_or(0, String::len);
            for child in &page.children {
                bytes += 64 + child.name.len();
                bytes += if child.stat.is_some() { 128 } else { 0 };
                bytes += child.data.as_ref().map_or(0, |data| data.len());
            }
            bytes as u64
        }
        Outcome::Acl { acl, .. } => acl.bytes() as u64,
        Outcome::Txn { results, .. } => results.iter().map(|it| 192 + outcome_bytes(it)).sum(),
        _ => 0,
    }
}

/// Returns the length of the path that an error names, or 0.
fn error_path(error: &OpError) -> u64 {
    match error {
        OpError::NoNode { path }
        | OpError::NodeExists { path }
        | OpError::BadVersion { path, .. }
        | OpError::NotEmpty { path, .. }
        | OpError::NoChildrenForEphemerals { path }
        | OpError::Ephemeral { path }
        | OpError::NoAuth { path, .. }
        | OpError::InvalidAcl { path }
        | OpError::Quota { path, .. }
        | OpError::GuardFailed { path, .. } => path.as_str().len() as u64,
        _ => 0,
    }
}
