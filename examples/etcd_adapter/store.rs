//! An ordered store of byte keys with etcd's ranges, transactions, leases and watches.
//!
//! Each key is a child of one znode, and each call is one call of quorate. The README beside this
//! file lists the differences from etcd.

use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use quorate::{
    Bytes, Error, Path, Service, Zxid,
    tree::{
        Check, Child, ChildRange, Content, Detail, EventKind, Field, Filter, Guard, LeaseId, List,
        Op, Outcome, Relation, Stat, Txn, Watch,
    },
};

/// The keys below one znode. As in etcd, a call that is refused affects no other.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    service: Service,
    root: Path,
}

pub(crate) type Key = Vec<u8>;

/// A key with its value and metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) key: Key,
    pub(crate) value: Bytes,
    /// The number of puts since the key was created, including that one.
    pub(crate) version: u64,
    pub(crate) created: Zxid,
    pub(crate) modified: Zxid,
    pub(crate) lease: Option<LeaseId>,
}

#[derive(Clone, Debug)]
pub(crate) enum Keys {
    Prefix(Key),
    /// From the first key up to, but excluding, the second.
    Between(Key, Key),
    From(Key),
}

/// The first entries of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Range {
    pub(crate) entries: Vec<Entry>,
    /// The number of keys in the whole range.
    pub(crate) count: u64,
}

/// A condition of a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Compare {
    /// The key exists, and its value satisfies the relation.
    Value(Key, Relation, Bytes),
    /// The key does not exist, or its value satisfies the relation.
    AbsentOrValue(Key, Relation, Bytes),
    /// An absent key has version 0.
    Version(Key, Relation, u64),
    /// The key exists, and was last put at this revision.
    Modified(Key, Zxid),
}

impl Compare {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Value(key, ..)
            | Self::AbsentOrValue(key, ..)
            | Self::Version(key, ..)
            | Self::Modified(key, _) => key,
        }
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Get(Key),
    /// Reads up to this many entries, and at most one page.
    Range(Keys, u32),
    /// The key ends with the lease, if there is one. The store's service must have granted it.
    Put(Key, Bytes, Option<LeaseId>),
    /// In etcd, a put under a new lease that nothing keeps alive. Unlike there, a later put without
    /// a lease restarts the TTL instead of removing it.
    PutWithTtl(Key, Bytes, Duration),
    Delete(Key),
    DeleteRange(Keys),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Response {
    Get(Option<Entry>),
    Range(Range),
    Put,
    /// The number of deleted keys.
    Deleted(u64),
}

/// A change to a key. A deletion has no entry after it, and a creation none before it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Event {
    pub(crate) before: Option<Entry>,
    pub(crate) after: Option<Entry>,
}

impl Store {
    /// Opens the store at `root`, which is created if necessary.
    pub(crate) async fn open(service: Service, root: Path) -> Result<Self, Error> {
        service.create(&root, "").await?;
        Ok(Self { service, root })
    }

    /// Reads up to `limit` entries from one snapshot. Also returns its revision. For all entries,
    /// pass `u32::MAX` in place of etcd's 0.
    pub(crate) async fn range(&self, keys: &Keys, limit: u32) -> Result<(Range, Zxid), Error> {
        let scan = self.service.scan(self.list(keys, limit).scan_limit(limit)).await?;
        let revision = scan.zxid();
        let count = scan.total().expect("the list asks for the count");
        let entries = scan.into_stream().map_ok(listed).try_collect().await?;
        Ok((Range { entries, count }, revision))
    }

    /// Deletes a range of any size, in several transactions if it exceeds the limit for one.
    /// Returns the number of deleted keys.
    pub(crate) async fn delete_range(&self, keys: &Keys) -> Result<u64, Error> {
        Ok(self.service.delete_in_steps(self.children(keys)).await?.nodes)
    }

    /// Atomically runs `then` if all conditions hold, and `otherwise` if not. Returns whether they
    /// held, and the responses of that branch.
    pub(crate) async fn txn(
        &self,
        conditions: &[Compare],
        then: &[Request],
        otherwise: &[Request],
    ) -> Result<(bool, Vec<Response>), Error> {
        let ops = |requests: &[Request]| -> Result<Vec<Op>, Error> {
            requests.iter().map(|request| self.op(request)).collect()
        };
        let mut txn = Txn::all(ops(then)?).or_else(ops(otherwise)?);
        for condition in conditions {
            txn = txn.guard(self.guard(condition)?);
        }
        let Outcome::Txn { held, results } = self.service.txn(txn).await?.outcome else {
            unreachable!("a transaction with branches has this outcome");
        };
        let requests = if held { then } else { otherwise };
        Ok((held, requests.iter().zip(results).map(response).collect()))
    }

    /// Returns the changes after `revision`, one transaction at a time and with its revision.
    ///
    /// `revision` must come from this store. An earlier one would report the creation of its root.
    pub(crate) async fn watch(
        &self,
        revision: Zxid,
    ) -> Result<impl Stream<Item = Result<(Zxid, Vec<Event>), Error>> + Unpin + use<>, Error> {
        let watch = Watch {
            from: Some(revision),
            kinds: vec![EventKind::Created, EventKind::DataChanged, EventKind::Deleted],
            detail: Detail::BeforeAndAfter,
            ..Watch::of(Filter::Subtree(self.root.clone()), WATCH_BUFFER)
        };
        let watcher = self.service.client().watch_with(watch).await?.into_stream();
        Ok(watcher
            .map_ok(|changes| (changes.zxid, changes.events.into_iter().map(event).collect())))
    }

    fn op(&self, request: &Request) -> Result<Op, Error> {
        Ok(match request {
            Request::Get(key) => Op::GetIfPresent { path: self.path(key)? },
            Request::Range(keys, limit) => Op::List(self.list(keys, *limit)),
            Request::Put(key, value, lease) => {
                Op::PutLeased { path: self.path(key)?, data: value.clone(), lease: *lease }
            }
            Request::PutWithTtl(key, value, ttl) => {
                Op::PutWithTtl { path: self.path(key)?, data: value.clone(), ttl: *ttl }
            }
            Request::Delete(key) => Op::DeleteIfPresent { path: self.path(key)? },
            Request::DeleteRange(keys) => Op::DeleteRange(self.children(keys)),
        })
    }

    fn guard(&self, condition: &Compare) -> Result<Guard, Error> {
        let or_absent = |check| Check::AbsentOr(Box::new(check));
        let version = |is, to| Check::Compare { field: Field::Version, is, to };
        let check = match condition.clone() {
            Compare::Value(_, is, to) => Check::Value { is, to },
            Compare::AbsentOrValue(_, is, to) => or_absent(Check::Value { is, to }),
            Compare::Version(_, Relation::Less, 0) => version(Relation::Less, 0),
            Compare::Version(_, is, 0) => Check::Exists(is != Relation::Equal),
            // A znode's first version is 0.
            Compare::Version(_, is @ (Relation::Less | Relation::NotEqual), to) => {
                or_absent(version(is, to - 1))
            }
            Compare::Version(_, is, to) => version(is, to - 1),
            Compare::Modified(_, revision) => {
                Check::Compare { field: Field::Mzxid, is: Relation::Equal, to: revision.as_u64() }
            }
        };
        Ok(Guard { path: self.path(condition.key())?, check })
    }

    fn list(&self, keys: &Keys, limit: u32) -> List {
        let list = List::of(self.root.clone()).with_data().with_stat().with_count().limit(limit);
        match keys {
            Keys::Prefix(prefix) if prefix.is_empty() => list,
            Keys::Prefix(prefix) => list.prefix(name(prefix)),
            Keys::Between(start, end) => list.start(name(start)).end(name(end)),
            Keys::From(start) => list.start(name(start)),
        }
    }

    fn children(&self, keys: &Keys) -> ChildRange {
        let range = ChildRange::of(self.root.clone());
        match keys {
            Keys::Prefix(prefix) if prefix.is_empty() => range,
            Keys::Prefix(prefix) => range.prefix(name(prefix)),
            Keys::Between(start, end) => range.start(name(start)).end(name(end)),
            Keys::From(start) => range.start(name(start)),
        }
    }

    fn path(&self, key: &[u8]) -> Result<Path, Error> {
        Ok(self.root.join(&name(key))?)
    }
}

fn response((request, outcome): (&Request, Outcome)) -> Response {
    match (request, outcome) {
        (Request::Get(key), Outcome::Node { data, stat }) => {
            Response::Get(Some(entry(key.clone(), data, stat)))
        }
        (Request::Get(_), _) => Response::Get(None),
        (_, Outcome::Listed(page)) => Response::Range(Range {
            count: page.count.expect("the list asks for the count"),
            entries: page.children.into_iter().map(listed).collect(),
        }),
        (_, Outcome::DeletedRange { nodes, .. }) => Response::Deleted(nodes),
        (Request::Delete(_), outcome) => Response::Deleted((outcome == Outcome::Deleted).into()),
        _ => Response::Put,
    }
}

fn event(event: quorate::tree::Event) -> Event {
    let entry = |content: Box<Content>| entry(key(event.path.name()), content.data, content.stat);
    Event { before: event.before.map(entry), after: event.after.map(entry) }
}

fn listed(child: Child) -> Entry {
    let (value, stat) = child.data.zip(child.stat).expect("each key has the ACL of the root");
    entry(key(&child.name), value, stat)
}

fn entry(key: Key, value: Bytes, stat: Stat) -> Entry {
    Entry {
        key,
        value,
        version: stat.version + 1,
        created: stat.czxid,
        modified: stat.mzxid,
        lease: stat.owner,
    }
}

fn name(key: &[u8]) -> String {
    Path::encode_key(key)
}

fn key(name: &str) -> Key {
    Path::decode_key(name).expect("only the store writes below its root")
}

/// The number of events that a watch buffers.
const WATCH_BUFFER: u32 = 1_024;
