//! Tests of the state machine's guarantees, and the `Fixture` that they share.
//!
//! The tests apply commands directly to a `Namespace`, with no node and no log. Time passes only
//! through `begin_entry(advance_us, wall_ms)`, which advances the replicated clock and sets the
//! wall clock. Each transaction that changes something takes the next zxid, from 1 on, and so does
//! the opening of a session.
//!
//! The shorthands for operations are in `model::commands`. `model::compare` has `restored`, which
//! takes a state through a snapshot, and `check_indexes`. The size of the chunks that a test passes
//! to `restored` is arbitrary, unless the test says otherwise.
#![cfg_attr(fuzzing, allow(unused, reason = "fuzzers take the model alone"))]

// Fuzzers compile this module without `testkit`, which the modules with `cfg(test)` use.
mod access;
mod anchored;
#[cfg(test)]
mod digest;
mod history;
mod lease;
mod lifetime;
pub(crate) mod model;
#[cfg(test)]
#[cfg(feature = "tcp")]
mod positions;
mod put;
#[cfg(test)]
mod random;
mod ranges;
mod releases;
mod scans;
mod session;
#[cfg(test)]
mod snapshot;
mod tree;
mod txn;
mod walk;
mod zookeeper;

use bytes::Bytes;

use self::model::{
    Model,
    commands::{Random, create, delete, delete_if_present, origin, path, put, secret, set, tight},
    compare::{check_indexes, encoder, restored, snapshot},
};
use super::*;
use crate::base::{
    config::Config,
    id::{ClusterId, NodeId},
    op::{CreateMode, EventKind, Identities, Op, Stat, Usage},
    path::Path,
};

#[test]
fn a_node_is_created_read_set_and_deleted() {
    let mut fixture = Fixture::new();
    // The wall clock shows 77 ms. `pzxid` is the zxid of the last change of a znode's children, and
    // at first that of its creation.
    fixture.ns.begin_entry(0, 77);
    let reply = fixture.plain(create("/a", "x", CreateMode::Persistent));
    let Ok(Outcome::Created { path: made, stat }) = reply.result else {
        panic!("{reply:?}");
    };
    assert_eq!((reply.zxid, made), (Zxid::new(1), path("/a")));
    let expected = Stat {
        czxid: Zxid::new(1),
        mzxid: Zxid::new(1),
        pzxid: Zxid::new(1),
        ctime_ms: 77,
        mtime_ms: 77,
        data_length: 1,
        ..Stat::default()
    };
    assert_eq!(stat, expected);
    fixture.ns.begin_entry(0, 80);
    let reply = fixture.plain(set("/a", "yy", Some(0)));
    let expected =
        Stat { mzxid: Zxid::new(2), mtime_ms: 80, version: 1, data_length: 2, ..expected };
    assert_eq!(reply.result, Ok(Outcome::Set { stat: expected }));
    let view = fixture.ns.view();
    assert_eq!(view.read(&path("/a")), Ok((Bytes::from("yy"), expected)));
    assert_eq!(fixture.plain(delete("/a", Some(1))).result, Ok(Outcome::Deleted));
    assert_eq!(fixture.ns.view().stat(&path("/a")), Ok(None));
    assert_eq!(view.stat(&path("/a")), Ok(Some(expected)), "a view stays as it was");
    let kinds: Vec<_> = fixture.ns.drain_changes().iter().filter_map(|it| it.kind).collect();
    let all = [EventKind::Created, EventKind::DataChanged, EventKind::Deleted];
    assert_eq!(kinds, all);
    assert!(fixture.ns.drain_changes().is_empty());
}

/// A namespace with shorthands for tests.
struct Fixture {
    ns: Namespace,
    /// Numbers the requests outside a session.
    counter: u64,
    /// The epoch that every session uses.
    epoch: u64,
}

impl Fixture {
    fn new() -> Self {
        Self::with(parameters())
    }

    fn with(parameters: Parameters) -> Self {
        Self { ns: Namespace::new(parameters), counter: 0, epoch: 1 }
    }

    /// Opens an anonymous session with the epoch 1. Each session needs its own secret, because a
    /// known secret returns the existing session.
    fn open(&mut self, secret: SecretHash, ttl_us: u64) -> SessionId {
        self.open_as(secret, ttl_us, Identities::none())
    }

    fn open_as(&mut self, secret: SecretHash, ttl_us: u64, identities: Identities) -> SessionId {
        // The origin names the node, the boot and the request from which a command comes. `Fixture`
        // always uses the same boot of node 1, and the argument is the request's number.
        let origin = origin(0);
        let command = Command::OpenSession { origin, secret, ttl_us, identities };
        match self.ns.apply(command) {
            Applied::Session { result, .. } => result.unwrap().id,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a transaction of `session`.
    fn txn(&mut self, session: SessionId, seq: Seq, txn: impl Into<Txn>) -> Reply {
        let Seq { seq, acked } = seq;
        let epoch = self.epoch;
        let command = Command::SessionTxn { session, epoch, seq, acked, txn: txn.into() };
        match self.ns.apply(command) {
            Applied::Sequenced { reply, ended: false, .. } => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Applies an anonymous client's transaction outside any session.
    fn plain(&mut self, txn: impl Into<Txn>) -> Reply {
        self.plain_as(Identities::none(), txn)
    }

    fn plain_as(&mut self, identities: Identities, txn: impl Into<Txn>) -> Reply {
        self.counter += 1;
        let (origin, txn) = (origin(self.counter), txn.into());
        match self.ns.apply(Command::PlainTxn { origin, identities, txn }) {
            Applied::Plain { origin: it, reply } if it == origin => reply,
            other => panic!("{other:?}"),
        }
    }
}

/// The sequence number of a session's command, and the number up to which the command acknowledges
/// the replies. A session caches its replies for retries until then.
#[derive(Clone, Copy)]
struct Seq {
    seq: u64,
    acked: u64,
}

impl Seq {
    /// Returns the number `seq`, without an acknowledgement.
    fn new(seq: u64) -> Self {
        Self { seq, acked: 0 }
    }

    fn acked(self, acked: u64) -> Self {
        Self { acked, ..self }
    }
}

/// The number of a session's attachment.
#[derive(Clone, Copy)]
struct Epoch(u64);

/// A requested TTL that the cluster raises to its minimum.
const SHORTEST_TTL: u64 = 0;

/// Returns the default limits and intervals.
pub(super) fn parameters() -> Parameters {
    let id = NodeId::new(1).unwrap();
    Config::founding(ClusterId::named("test"), id, [id]).build().unwrap().parameters()
}
