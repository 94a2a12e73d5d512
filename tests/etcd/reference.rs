//! Makes the calls of the *adapter*, the example `etcd_adapter`, to a real etcd, so that
//! `differential.rs` can compare the results.
//!
//! etcd's results are translated only where examples/etcd_adapter/README.md lists a difference:
//! - Revisions have other numbers. Each is mapped to the zxid of the same change.
//! - A key that moves to another lease is deleted and created again.
//! - A key with a TTL has no lease. In etcd, it has one of its own.
//!
//! Messages are written and read by their field numbers, which are those of etcd's `rpc.proto` and
//! `kv.proto`. `number` is a numeric field, `bytes` writes bytes or a nested message, and `get` and
//! `repeated` read those. Field 1 of every response is a header, whose field 3 is the revision.
//!
//! | message | fields |
//! |---|---|
//! | key-value | 1 key, 3 revision of the last write, 4 version, 5 value, 6 lease |
//! | range | 1 key, 2 end, 3 limit; response: 2 key-values, 4 count |
//! | put | 1 key, 2 value, 3 lease |
//! | delete | 1 key, 2 end; response: 2 number of deleted keys |
//! | transaction | 1 comparisons, 2 then, 3 otherwise; response: 2 succeeded, 3 responses |
//! | operation, and its response | 1 range, 2 put, 3 delete |
//! | comparison | 1 relation, 2 target, 3 key, 4 version, 6 revision, 7 value |
//! | lease grant | 1 TTL in seconds, 2 id |
//! | lease revoke | 1 id |
//! | watch | 1 creation (1 key, 2 end, 6 with previous values); response: 11 events |
//! | event | 1 type (1 is a deletion), 2 key-value, 3 previous key-value |

use std::{collections::BTreeMap, io};

use fixtures::etcd::{Connection, Etcd, Fields, Message};
use quorate::{
    Zxid,
    tree::{LeaseId, Relation},
};

use crate::store::{Compare, Entry, Event, Key, Keys, Range, Request, Response};

/// An etcd server, with a connection for calls and one for a watch of all keys.
pub(crate) struct Reference {
    calls: Connection,
    watch: Connection,
    /// The revision of the latest response.
    revision: u64,
    /// The zxid of each revision whose events were taken.
    zxids: BTreeMap<u64, Zxid>,
    /// For each key, the revisions that created it or moved it to another lease.
    beginnings: BTreeMap<Key, Vec<u64>>,
    /// The id of the last lease that stands for a TTL.
    last_ttl_lease: u64,
    _server: Etcd,
}

impl Reference {
    pub(crate) fn start() -> io::Result<Self> {
        let server = Etcd::start()?;
        let mut watch = server.connect()?;
        let with_previous = bounds(&Keys::Prefix(Key::new())).number(6, 1);
        let created = watch.call("Watch/Watch", &Message::new().bytes(1, with_previous))?;
        let revision = created.get(1).number(3);
        Ok(Self {
            calls: server.connect()?,
            watch,
            revision,
            zxids: BTreeMap::from([(revision, Zxid::ZERO)]),
            beginnings: BTreeMap::new(),
            last_ttl_lease: TTL_LEASES,
            _server: server,
        })
    }

    pub(crate) fn range(&mut self, keys: &Keys, limit: u32) -> io::Result<Range> {
        let response = self.call("KV/Range", &bounds(keys).number(3, limit.into()))?;
        Ok(self.to_range(&response))
    }

    pub(crate) fn delete_range(&mut self, keys: &Keys) -> io::Result<u64> {
        Ok(self.call("KV/DeleteRange", &bounds(keys))?.number(2))
    }

    pub(crate) fn grant(&mut self, lease: LeaseId) -> io::Result<()> {
        // Nothing renews the lease in etcd, so its TTL must outlast the run.
        let request = Message::new().number(1, 3_600).number(2, lease.as_u64());
        self.call("Lease/LeaseGrant", &request).map(drop)
    }

    pub(crate) fn revoke(&mut self, lease: LeaseId) -> io::Result<()> {
        self.call("Lease/LeaseRevoke", &Message::new().number(1, lease.as_u64())).map(drop)
    }

    /// Runs a transaction. Pass its result to [`responses`](Self::responses) after its events.
    pub(crate) fn txn(
        &mut self,
        conditions: &[Compare],
        then: &[Request],
        otherwise: &[Request],
    ) -> io::Result<Fields> {
        let mut txn = Message::new();
        for condition in conditions {
            txn = txn.bytes(1, self.compare(condition)?);
        }
        for (field, requests) in [(2, then), (3, otherwise)] {
            for request in requests {
                txn = txn.bytes(field, self.operation(request)?);
            }
        }
        self.call("KV/Txn", &txn)
    }

    /// Translates the result of a transaction: whether its conditions held, and the responses to
    /// the branch that ran. Its events must have been taken, which gives its revision a zxid.
    pub(crate) fn responses(
        &self,
        txn: &Fields,
        branches: [&[Request]; 2],
    ) -> (bool, Vec<Response>) {
        let held = txn.number(2) == 1;
        let response = |(request, response): (&Request, Fields)| match request {
            Request::Get(_) => Response::Get(self.to_range(&response.get(1)).entries.pop()),
            Request::Range(..) => Response::Range(self.to_range(&response.get(1))),
            Request::Put(..) | Request::PutWithTtl(..) => Response::Put,
            Request::Delete(_) | Request::DeleteRange(_) => {
                Response::Deleted(response.get(3).number(2))
            }
        };
        (held, branches[usize::from(!held)].iter().zip(txn.repeated(3)).map(response).collect())
    }

    /// Returns whether the last call has changed anything.
    pub(crate) fn has_events(&self) -> bool {
        !self.zxids.contains_key(&self.revision)
    }

    /// Returns the events of the last call, which corresponds to the transaction `zxid`.
    pub(crate) fn events(&mut self, zxid: Zxid) -> io::Result<Vec<Event>> {
        self.zxids.insert(self.revision, zxid);
        let mut events = Vec::new();
        for event in self.watch.response()?.repeated(11) {
            let mut before = event.repeated(3).next().map(|previous| self.to_entry(&previous));
            if event.number(1) == 1 {
                events.push(Event { before, after: None });
                continue;
            }
            let put = event.get(2);
            // The key has moved to another lease, which the adapter reports as a deletion first.
            if before.is_some() && lease(&event.get(3)) != lease(&put) {
                events.push(Event { before: before.take(), after: None });
            }
            if before.is_none() {
                let beginnings = self.beginnings.entry(put.get(1).0.to_vec()).or_default();
                beginnings.push(put.number(3));
            }
            events.push(Event { before, after: Some(self.to_entry(&put)) });
        }
        Ok(events)
    }

    fn call(&mut self, method: &str, request: &Message) -> io::Result<Fields> {
        let response = self.calls.call(method, request)?;
        self.revision = response.get(1).number(3);
        Ok(response)
    }

    fn compare(&mut self, condition: &Compare) -> io::Result<Message> {
        let key = condition.key();
        let current = self.call("KV/Range", &Message::new().bytes(1, key))?.repeated(2).next();
        let compare = |is: &Relation| {
            // The position of each relation is its number in etcd.
            let relations =
                [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
            let code = relations.iter().position(|relation| relation == is).expect("one of four");
            Message::new().number(1, code as u64).bytes(3, key)
        };
        // The targets are 0 for the version, which is the default, 2 for the revision, and 3 for
        // the value. An absent key has version 0.
        Ok(match (condition, current) {
            // etcd has no disjunction. Nothing else writes, so the read above decides it.
            (Compare::AbsentOrValue(..), None) => compare(&Relation::Equal).number(4, 0),
            (Compare::Value(_, is, to) | Compare::AbsentOrValue(_, is, to), _) => {
                compare(is).number(2, 3).bytes(7, to)
            }
            (Compare::Version(_, is, to), _) => compare(is).number(4, *to),
            (Compare::Modified(_, zxid), _) => {
                let known = self.zxids.iter().find(|(_, known)| *known == zxid);
                let (revision, _) = known.expect("its events were compared");
                compare(&Relation::Equal).number(2, 2).number(6, *revision)
            }
        })
    }

    fn to_range(&self, response: &Fields) -> Range {
        let entries = response.repeated(2).map(|entry| self.to_entry(&entry)).collect();
        Range { entries, count: response.number(4) }
    }

    fn to_entry(&self, entry: &Fields) -> Entry {
        let mut beginnings = self.beginnings[&entry.get(1).0[..]].iter();
        let created = beginnings.rfind(|revision| **revision <= entry.number(3));
        Entry {
            key: entry.get(1).0.to_vec(),
            value: entry.get(5).0,
            version: entry.number(4),
            created: self.zxids[created.expect("it was created")],
            modified: self.zxids[&entry.number(3)],
            lease: lease(entry),
        }
    }

    fn operation(&mut self, request: &Request) -> io::Result<Message> {
        let single = |key| Message::new().bytes(1, key);
        let (field, operation) = match request {
            Request::Get(key) => (1, single(key)),
            Request::Range(keys, limit) => (1, bounds(keys).number(3, u64::from(*limit))),
            Request::Put(key, value, lease) => {
                (2, single(key).bytes(2, value).number(3, lease.map_or(0, LeaseId::as_u64)))
            }
            Request::PutWithTtl(key, value, ttl) => {
                self.last_ttl_lease += 1;
                let grant = Message::new().number(1, ttl.as_secs()).number(2, self.last_ttl_lease);
                self.call("Lease/LeaseGrant", &grant)?;
                (2, single(key).bytes(2, value).number(3, self.last_ttl_lease))
            }
            Request::Delete(key) => (3, single(key)),
            Request::DeleteRange(keys) => (3, bounds(keys)),
        };
        Ok(Message::new().bytes(field, operation))
    }
}

/// Returns the lease of a key-value, unless it only stands for a TTL.
fn lease(entry: &Fields) -> Option<LeaseId> {
    Some(entry.number(6)).filter(|id| *id < TTL_LEASES).and_then(LeaseId::new)
}

/// Returns the first key of a range, and the key that ends it, if any.
pub(crate) fn interval(keys: &Keys) -> (Key, Option<Key>) {
    match keys.clone() {
        Keys::Between(start, end) => (start, Some(end)),
        Keys::From(start) => (start, None),
        Keys::Prefix(prefix) => {
            // The end is the prefix with its last byte incremented, after dropping bytes of 0xff.
            let last = prefix.iter().rposition(|&byte| byte < u8::MAX);
            let end = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
            (prefix, end)
        }
    }
}

/// Returns a request with the fields `key` and `range_end`, in which a zero byte is no bound.
fn bounds(keys: &Keys) -> Message {
    let (start, end) = interval(keys);
    // `max` replaces only the empty key, which sorts before the zero byte.
    Message::new().bytes(1, start.max(vec![0])).bytes(2, end.unwrap_or(vec![0]))
}

/// The leases that stand for a TTL have ids above this, and quorate's leases have lower ones.
const TTL_LEASES: u64 = 1 << 60;
