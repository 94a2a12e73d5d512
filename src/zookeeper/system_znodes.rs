//! The znodes that every ZooKeeper has: made by the first server, and `/zookeeper/config` kept up
//! with the members.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    client::{Client, Completion, Error, Written},
    id::NodeId,
    node::{Consistency, MemberEntry, RequestError, Status},
    op::{Acl, CreateMode, Grant, Identities, Op, OpError, Principal, Rights, Stat, Txn},
    path::Path,
    zookeeper::{options::ServerAddress, report::serves, servers},
};

/// Makes them, and rewrites the one that names the members.
#[derive(Debug)]
pub(super) struct SystemZnodes {
    client: Client,
    servers: BTreeMap<NodeId, ServerAddress>,
    /// To be made, the last one first.
    left: Vec<Op>,
    step: Step,
    /// The members of whom the node is known to tell.
    published: Option<BTreeMap<NodeId, MemberEntry>>,
    /// What the node said when it was read last, and where the members are by it.
    config: String,
    found: Arc<Mutex<BTreeMap<NodeId, ServerAddress>>>,
    /// Whether it may say something else now.
    unread: bool,
    reads: Option<Completion<(Bytes, Stat)>>,
    next_check: Duration,
}

/// What is under way.
#[derive(Debug)]
enum Step {
    Nothing,
    Makes(Completion<Written>),
    /// Have the members changed?
    Asks(Box<Completion<Status>>),
    /// What does the node say of them?
    Reads(Completion<(Bytes, Stat)>),
    /// Who are they now? Whoever is named there has joined by then, or has left.
    Compares(Bytes, Stat, Box<Completion<Status>>),
    Writes(Completion<Written>),
}

impl SystemZnodes {
    pub(super) fn new(client: &Client, servers: &BTreeMap<NodeId, ServerAddress>) -> Self {
        let client = client.with_identities(Identities::superuser());
        let mut znodes = Self {
            client,
            servers: servers.clone(),
            left: nodes(),
            step: Step::Nothing,
            published: None,
            config: String::new(),
            found: Arc::default(),
            unread: true,
            reads: None,
            next_check: Duration::ZERO,
        };
        znodes.tick(Duration::ZERO);
        znodes
    }

    /// What `/zookeeper/config` says.
    pub(super) fn config(&self) -> &str {
        &self.config
    }

    /// Where the members are by it, now and later.
    pub(super) fn found(&self) -> Arc<Mutex<BTreeMap<NodeId, ServerAddress>>> {
        Arc::clone(&self.found)
    }

    /// A node has changed.
    pub(super) fn notice(&mut self, path: &Path) {
        if path.as_str() == CONFIG {
            (self.published, self.unread) = (None, true);
        }
    }

    /// Goes a step on, when the last one is done.
    pub(super) fn tick(&mut self, now: Duration) {
        self.read_on();
        self.step = match std::mem::replace(&mut self.step, Step::Nothing) {
            Step::Nothing => self.begin(now),
            Step::Makes(mut asked) => match asked.try_take() {
                None => Step::Makes(asked),
                Some(Ok(_)) => self.made(now),
                Some(Err(Error::Request(RequestError::Op(OpError::NodeExists { .. })))) => {
                    self.made(now)
                }
                // There is no leader yet; it is asked for again.
                Some(Err(_)) => self.begin(now),
            },
            Step::Asks(mut asked) => match asked.try_take() {
                None => Step::Asks(asked),
                Some(Ok(status)) if self.has_changed_since(&status) => match Path::new(CONFIG) {
                    Ok(path) => Step::Reads(self.client.get(&path, Consistency::Local)),
                    Err(_) => Step::Nothing,
                },
                Some(_) => Step::Nothing,
            },
            Step::Reads(mut asked) => match asked.try_take() {
                None => Step::Reads(asked),
                Some(Ok((data, stat))) => {
                    Step::Compares(data, stat, Box::new(self.client.status()))
                }
                Some(Err(_)) => {
                    self.left = nodes();
                    Step::Nothing
                }
            },
            Step::Compares(data, stat, mut asked) => match asked.try_take() {
                None => Step::Compares(data, stat, asked),
                Some(Ok(status)) if serves(&status) => self.compare(status, &data, &stat),
                Some(_) => Step::Nothing,
            },
            Step::Writes(mut asked) => match asked.try_take() {
                None => Step::Writes(asked),
                // Somebody else was faster, or all is well: it is read again.
                Some(_) => Step::Nothing,
            },
        };
    }

    fn begin(&mut self, now: Duration) -> Step {
        if let Some(op) = self.left.last() {
            return Step::Makes(self.client.txn(Txn::new(op.clone())));
        }
        if now < self.next_check {
            return Step::Nothing;
        }
        self.next_check = now.saturating_add(CHECK_INTERVAL);
        self.unread = true;
        Step::Asks(Box::new(self.client.status()))
    }

    /// Reads what the node says here, whoever wrote it: also while there is no leader, for the
    /// members have to find each other then.
    fn read_on(&mut self) {
        let asked = self.reads.as_mut().map(Completion::try_take);
        match (asked, Path::new(CONFIG)) {
            (None, Ok(path)) if self.unread => {
                self.unread = false;
                self.reads = Some(self.client.get(&path, Consistency::Local));
            }
            (Some(Some(said)), _) => {
                self.reads = None;
                if let Ok((data, _)) = said {
                    self.config = String::from_utf8_lossy(&data).into_owned();
                    *self.found.lock() = servers::addresses(&self.config);
                }
            }
            _ => {}
        }
    }

    fn made(&mut self, now: Duration) -> Step {
        self.left.pop();
        self.begin(now)
    }

    fn has_changed_since(&self, status: &Status) -> bool {
        serves(status) && self.published.as_ref() != Some(&status.members)
    }

    /// Writes what the node must say, unless it does: only over what was read.
    fn compare(&mut self, status: Status, data: &[u8], stat: &Stat) -> Step {
        let cluster = (status.id, status.zxid, &status.members);
        let rewritten = servers::rewritten(&String::from_utf8_lossy(data), cluster, &self.servers);
        match (rewritten, Path::new(CONFIG)) {
            (Some(text), Ok(path)) => {
                Step::Writes(self.client.set(&path, text, Some(stat.version)))
            }
            _ => {
                self.published = Some(status.members);
                Step::Nothing
            }
        }
    }
}

/// To be made, the last one first.
fn nodes() -> Vec<Op> {
    let node = |path: &str, acl| {
        let path = Path::new(path).ok()?.into();
        let (data, mode) = (Bytes::new(), CreateMode::Persistent);
        Some(Op::Create { path, data, mode, acl: Some(acl) })
    };
    let read = Grant { principal: Principal::World, rights: Rights::READ };
    let readable = Acl::new([read]).unwrap_or_else(|_| Acl::open());
    let nodes = [
        node(CONFIG, readable),
        node("/zookeeper/quota", Acl::open()),
        node("/zookeeper", Acl::open()),
    ];
    nodes.into_iter().flatten().collect()
}

pub(super) const CONFIG: &str = "/zookeeper/config";
/// How often the members are looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
