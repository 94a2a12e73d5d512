//! Generates random commands, most of which are valid in the model's state.
//!
//! The weights are arbitrary, except that they keep most commands valid and still reach each error.
//! The file ends with the shorthands for operations that all tests of the namespace use.

use std::time::Duration;

use bytes::Bytes;

use super::Model;
use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, NodeId, Origin, Secret, SecretHash, SessionId, Zxid},
        op::{
            Acl, Check, ChildRange, Children, CreateMode, DigestId, Field, Grant, Guard,
            Identities, Identity, List, Op, Principal, Quota, Relation, Rights, Step, Txn, TxnBody,
        },
        path::Path,
    },
    core::command::{Command, KeepAlive},
};

/// A generator of commands, from a seed or from fuzzer input. Most are valid in the model's state.
pub(in crate::core::namespace) struct Random {
    seed: u64,
    /// Input that determines the choices until it is used up, starting with its last byte.
    input: Vec<u8>,
}

impl Random {
    pub(in crate::core::namespace) fn new(seed: u64) -> Self {
        Self { seed, input: Vec::new() }
    }

    /// Returns a generator whose choices are the bytes of a fuzzer's `input`, in order.
    pub(in crate::core::namespace) fn of(input: &[u8]) -> Self {
        Self { seed: 0, input: input.iter().rev().copied().collect() }
    }

    /// Whether the input has no choices left.
    pub(in crate::core::namespace) fn is_spent(&self) -> bool {
        self.input.is_empty()
    }

    /// Returns the next number of the SplitMix64 generator. This never uses the input.
    pub(in crate::core::namespace) fn next(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.seed;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..end`. Input supplies one byte for it, or two if `end` exceeds 256.
    pub(in crate::core::namespace) fn below(&mut self, end: u64) -> u64 {
        match (self.input.pop(), end) {
            (None, _) => self.next() % end,
            (Some(low), ..=256) => u64::from(low) % end,
            (Some(low), _) => {
                let high = self.input.pop().unwrap_or(0);
                u64::from(u16::from_le_bytes([low, high])) % end
            }
        }
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns the origin of an `OpenSession`, from one of two boots of a node. A repeated open is
    /// thus sometimes a retry, and sometimes a new attachment.
    fn opener(&mut self) -> Origin {
        let origin = origin(self.below(100));
        Origin { boot_nonce: origin.counter % 2, ..origin }
    }

    pub(in crate::core::namespace) fn command(&mut self, model: &Model) -> Command {
        let ids: Vec<_> = model.sessions.keys().copied().collect();
        // Usually a live session, and sometimes an id that may not exist.
        let session = match ids.len() as u64 {
            0 => SessionId::new(1 + self.below(5)).unwrap(),
            len if self.one_in(50) => SessionId::new(1 + self.below(len * 9)).unwrap(),
            len => ids[self.below(len) as usize],
        };
        // The model calls its state of a session a `Lease`.
        let lease = model.sessions.get(&session);
        let mut epoch = lease.map_or(1, |it| it.epoch);
        if self.one_in(20) {
            epoch = self.below(epoch + 3);
        }
        let last_seq = lease.map_or(0, |it| it.last_seq);
        // A gap, a retry, or the next number.
        let seq = match self.below(12) {
            0 => last_seq + 2 + self.below(3),
            1 | 2 => last_seq.saturating_sub(self.below(6)),
            _ => last_seq + 1,
        };
        // The command acknowledges some recent replies, rarely more than exist, or none.
        let acked = match self.below(3) {
            0 => last_seq.saturating_sub(self.below(4)),
            1 if self.one_in(20) => u64::MAX,
            _ => 0,
        };
        match self.below(40) {
            0 | 1 => Command::OpenSession {
                origin: self.opener(),
                // A known secret repeats the opening of that session.
                secret: match lease {
                    Some(lease) if self.one_in(4) => lease.secret,
                    _ => secret(self.next()),
                },
                ttl_us: self.below(3_000),
                identities: self.identities(),
            },
            2 => Command::AttachSession {
                origin: origin(self.below(100)),
                session,
                secret: match lease {
                    Some(lease) if !self.one_in(4) => lease.secret,
                    _ => secret(0),
                },
                epoch: epoch + self.below(3),
                identities: self.identities(),
            },
            3 if self.one_in(2) => Command::CloseSession { session, epoch, seq },
            4 | 5 => self.keep_alives(model, session, (epoch, acked)),
            6 => Command::Expire { lease: self.lease(model, session) },
            7 if self.one_in(2) => {
                let paths = (0..self.below(6)).map(|_| path(&self.node(model))).collect();
                let since = Zxid::new(model.zxid.saturating_sub(self.below(8)));
                Command::ReapUnused { paths, since }
            }
            7 => {
                let at = self.node(model);
                // A wrong `czxid` stands for an earlier znode of the same name.
                let czxid = model.stat(&at).unwrap_or_default().czxid.as_u64();
                let czxid = Zxid::new(czxid + u64::from(self.one_in(9)));
                Command::ReapNode { path: path(&at), czxid }
            }
            8..=15 => Command::PlainTxn {
                origin: origin(self.below(100)),
                identities: self.identities(),
                txn: self.txn(model, session),
            },
            _ => Command::SessionTxn { session, epoch, seq, acked, txn: self.txn(model, session) },
        }
    }

    /// Returns up to three keep-alives of various sessions and leases. Keep-alives are numbered,
    /// and about a third of these repeat the number of the latest one.
    fn keep_alives(
        &mut self,
        model: &Model,
        session: SessionId,
        (epoch, acked): (u64, u64),
    ) -> Command {
        let ids: Vec<_> = model.sessions.keys().copied().collect();
        let own = model.sessions.get(&session).map_or(0, |it| it.keep_alive);
        let items = (0..self.below(4)).map(|_| {
            let session = ids.get(self.below(6) as usize).copied().unwrap_or(session);
            let leases = model.leases(session);
            let lease = leases.get(self.below(4) as usize).copied();
            // `heard` has the epoch and the number of the lease's latest keep-alive. Without a
            // lease, `own` serves as a guess, although it may be another session's number.
            let heard = lease.map_or(own, |it| model.granted[&it].heard.1);
            KeepAlive {
                session,
                lease,
                epoch,
                number: heard + self.below(3),
                acked,
                short_ttl_us: None,
            }
        });
        Command::KeepAlives(items.collect())
    }

    fn txn(&mut self, model: &Model, session: SessionId) -> Txn {
        let mut txn = Txn::with_body(if self.one_in(3) {
            let then = self.steps(model, session);
            let otherwise = self.one_in(3).then(|| self.steps(model, session));
            TxnBody::Many { then, otherwise }
        } else {
            TxnBody::One(self.step(model, session, 18))
        });
        if self.one_in(3) {
            txn = txn.for_zookeeper();
        }
        txn = txn.with_parents(self.one_in(3));
        let sets_lifetime = |op: &Op| matches!(op, Op::PutLeased { .. } | Op::PutWithTtl { .. });
        if self.one_in(4) && !txn.ops().any(sets_lifetime) {
            txn = txn.lasting();
        } else if self.one_in(4) {
            txn = txn.for_recipe();
        }
        while self.one_in(6) {
            txn = txn.guard(self.guard(model, session));
        }
        txn
    }

    fn steps(&mut self, model: &Model, session: SessionId) -> Vec<Step> {
        (0..self.below(5)).map(|_| self.step(model, session, 6)).collect()
    }

    /// Returns a step, which is an operation and whether its empty data counts as ZooKeeper's null.
    /// The data is shorter than `bytes`, which is at most 18.
    fn step(&mut self, model: &Model, session: SessionId, bytes: u64) -> Step {
        let op = self.op(model, session, bytes);
        let empty =
            matches!(&op, Op::Create { data, .. } | Op::Set { data, .. } if data.is_empty());
        Step { op, null: empty && self.one_in(2), needs_ephemeral: false }
    }

    fn op(&mut self, model: &Model, session: SessionId, bytes: u64) -> Op {
        let version = |random: &mut Self| random.one_in(4).then(|| random.below(3));
        let data = "0123456789abcdefg"[..self.below(bytes) as usize].to_string();
        let at = self.node(model);
        // Kinds from 10 on are creations, which stop while the tree is large. That happens only
        // under limits that are wider than `tight`.
        let crowded = model.nodes.len() > 60;
        match self.below(if crowded { 10 } else { 22 }) {
            0 | 1 if self.one_in(4) => Op::PutLeased {
                path: path(&self.descendant(&at)),
                data: data.into(),
                lease: (!self.one_in(3)).then(|| self.lease(model, session)),
            },
            0 | 1 if self.one_in(5) => Op::PutWithTtl {
                path: path(&self.descendant(&at)),
                data: data.into(),
                ttl: Duration::from_millis(self.below(4)),
            },
            0 => put(&self.descendant(&at), &data),
            1 | 2 => set(&at, &data, version(self)),
            3 => delete_if_present(&self.descendant(&at)),
            4 if self.one_in(3) => Op::DeleteRange(self.range(&at)),
            4 | 5 => delete(&at, version(self)),
            _ if self.one_in(15) => self.access(&at),
            _ if self.one_in(9) => match self.one_in(3) {
                true => Op::Revoke { lease: self.lease(model, session) },
                false => Op::Grant { ttl: Duration::from_micros(self.below(3_000)) },
            },
            6 if self.one_in(3) => Op::DeleteTree { path: path(&at) },
            6 => Op::Check(self.guard(model, SessionId::new(1).unwrap())),
            7 if self.one_in(2) => Op::GetIfPresent { path: path(&self.descendant(&at)) },
            7 => Op::Get { path: path(&at) },
            8 => Op::Exists { path: path(&at) },
            9 => Op::List(self.list(&at)),
            kind => {
                let ttl = Duration::from_millis(self.below(3));
                let lease = self.lease(model, session);
                let mode = [
                    CreateMode::Persistent,
                    CreateMode::Persistent,
                    CreateMode::Persistent,
                    CreateMode::Ephemeral,
                    CreateMode::Ephemeral,
                    CreateMode::PersistentSequential,
                    CreateMode::EphemeralSequential,
                    CreateMode::Container,
                    CreateMode::Ttl(ttl),
                    CreateMode::SequentialTtl(ttl),
                    CreateMode::Leased(lease),
                    CreateMode::SequentialLeased(lease),
                ][kind as usize - 10];
                let name = NAMES[self.below(NAMES.len() as u64) as usize];
                let at = if self.one_in(4) { self.descendant(&at) } else { at };
                let at = format!("{}/{name}", at.trim_end_matches('/'));
                // The tree stays shallow: a deeper create is replaced by a harmless write.
                if at.matches('/').count() > 4 {
                    return set("/", &data, None);
                }
                let acl = self.one_in(5).then(|| self.acl());
                // A sequential prefix may end in a slash.
                let at = match mode.is_sequential() && self.one_in(3) {
                    true => &at[..at.len() - name.len()],
                    false => &at,
                };
                match create(at, &data, mode) {
                    Op::Create { path, data, mode, .. } => Op::Create { path, data, mode, acl },
                    other => other,
                }
            }
        }
    }

    /// Returns `at`, or sometimes a path below it, occasionally deep enough to exceed a limit. Ten
    /// levels exceed the `subtree_nodes_max` of `tight`.
    fn descendant(&mut self, at: &str) -> String {
        let levels = match self.below(24) {
            0 => 10,
            levels @ 1..=4 if at.matches('/').count() < 4 => levels,
            _ => 0,
        };
        let mut path = at.to_string();
        for _ in 0..levels {
            let name = NAMES[self.below(NAMES.len() as u64) as usize];
            path = format!("{}/{name}", path.trim_end_matches('/'));
        }
        path
    }

    /// Returns a lease, usually the session's own or one of its additional leases.
    fn lease(&mut self, model: &Model, session: SessionId) -> LeaseId {
        let leases = match self.one_in(8) {
            true => model.granted.keys().copied().collect(),
            false => model.leases(session),
        };
        leases.get(self.below(4) as usize).copied().unwrap_or(session.lease())
    }

    /// Returns an operation on the ACL or the quota of `at`.
    fn access(&mut self, at: &str) -> Op {
        let path = path(at);
        let some = |random: &mut Self, max| random.one_in(3).then(|| random.below(max));
        match self.below(4) {
            0 => Op::GetAcl { path },
            1 => {
                let quota = Quota {
                    nodes_hard: some(self, 20),
                    bytes_hard: some(self, 80),
                    nodes_soft: some(self, 20),
                    bytes_soft: None,
                };
                Op::SetQuota { path, quota: (!self.one_in(3)).then_some(quota) }
            }
            // The root keeps its open ACL, or most later commands could be refused.
            _ if at == "/" => Op::GetAcl { path },
            _ => Op::SetAcl { path, acl: self.acl(), version: some(self, 3) },
        }
    }

    fn acl(&mut self) -> Acl {
        let grants = (0..=self.below(2)).map(|_| Grant {
            principal: match self.below(6) {
                0..=2 => Principal::World,
                3 => Principal::Auth,
                user => Principal::Digest(user_id(user)),
            },
            // Two draws make each of the five permissions likely to be granted.
            rights: Rights::from_bits(self.below(32) as u8 | self.below(32) as u8).unwrap(),
        });
        Acl::new(grants.collect::<Vec<_>>()).unwrap()
    }

    pub(in crate::core::namespace) fn identities(&mut self) -> Identities {
        let all = [
            Identity::Digest(user_id(4)),
            Identity::Digest(user_id(5)),
            Identity::Ip([10, 0, 0, 1].into()),
            Identity::Super,
        ];
        Identities::new(all.into_iter().filter(|_| self.one_in(3))).unwrap()
    }

    fn guard(&mut self, model: &Model, session: SessionId) -> Guard {
        let at = self.node(model);
        let stat = model.stat(&at).unwrap_or_default();
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let is = relations[self.below(4) as usize];
        let fields = [
            (Field::Version, stat.version),
            (Field::Cversion, stat.cversion),
            (Field::Aversion, stat.aversion),
            (Field::Czxid, stat.czxid.as_u64()),
            (Field::Mzxid, stat.mzxid.as_u64()),
            (Field::Pzxid, stat.pzxid.as_u64()),
            (Field::Children, stat.children),
            (Field::DataLength, stat.data_length),
        ];
        let check = match self.below(9) {
            0 => Check::Exists(false),
            1 if self.one_in(2) => Check::Unwritten,
            1 | 2 => Check::Exists(true),
            3 => Check::Version(stat.version),
            4 => Check::Czxid(stat.czxid),
            5 => Check::Owner(stat.owner.unwrap_or(session.lease())),
            6 => Check::Value { is, to: "012"[..self.below(4) as usize].to_string().into() },
            _ => {
                let (field, value) = fields[self.below(8) as usize];
                // One below the actual value, equal to it, or one above.
                Check::Compare { field, is, to: (value + self.below(3)).saturating_sub(1) }
            }
        };
        if self.one_in(5) {
            let check = Check::AbsentOr(Box::new(check));
            return Guard { path: path(&self.descendant(&at)), check };
        }
        Guard { path: path(&at), check }
    }

    pub(in crate::core::namespace) fn list(&mut self, at: &str) -> List {
        let mut list = List::of(path(at)).limit(1 + self.below(4) as u32);
        if self.one_in(2) {
            list = list.prefix(["a", "a-", "b", "zz"][self.below(4) as usize]);
        }
        if self.one_in(2) {
            let names = ["a", "a-0000000001", "b.", "zz", "", "a/a", "b/a-/b", "a//b"];
            list = list.after(names[self.below(8) as usize]);
        }
        list.range = crate::base::op::NameRange::new(self.bound(), self.bound());
        list.is_recursive = self.one_in(2);
        list.with_count = self.one_in(3);
        list.only =
            [Children::All, Children::Persistent, Children::Ephemeral][self.below(3) as usize];
        list.with_stat = self.one_in(2);
        list.with_data = self.one_in(2);
        list
    }

    fn range(&mut self, at: &str) -> ChildRange {
        ChildRange {
            path: path(at),
            prefix: self.bound().unwrap_or_default(),
            start: self.bound(),
            end: self.bound(),
            limit: self.one_in(2).then(|| self.below(12) as u32),
        }
    }

    /// Returns an optional bound for a range of names.
    fn bound(&mut self) -> Option<Box<str>> {
        self.one_in(4).then(|| NAMES[self.below(NAMES.len() as u64) as usize].into())
    }

    /// Returns a path, usually of an existing znode.
    fn node(&mut self, model: &Model) -> String {
        let at = self.below(model.nodes.len() as u64) as usize;
        let mut text = model.nodes.keys().nth(at).unwrap().clone();
        if self.one_in(12) {
            text = format!("{}/none", text.trim_end_matches('/'));
        }
        text
    }
}

/// Returns the user 4 or 5. The numbers are the draws in `Random::acl` that select a user.
fn user_id(user: u64) -> DigestId {
    DigestId::new(["ann", "bob"][user as usize - 4], "hash").unwrap()
}

/// Returns limits that the generator often reaches.
pub(in crate::core::namespace) fn tight() -> Parameters {
    Parameters {
        tick_us: 10,
        advance_us_max: 100,
        renewal_us: 50,
        ttl_us_min: 200,
        ttl_us_max: 2_000,
        payload_bytes_max: 150,
        window_count_max: 5,
        // The 4,096 bytes that are reserved for the path in the next reply, five cached replies of
        // 192 bytes, and 20 bytes for the paths in those.
        window_bytes_max: 4096 + 5 * 192 + 20,
        history_count_max: 30,
        // About as much as 30 changes take, so that either limit of the history can be reached
        // first.
        history_bytes_max: 30 * 275,
        sessions_max: 6,
        txn_ops_max: 6,
        subtree_nodes_max: 8,
        container_grace_us: 300,
        session_leases_max: 3,
        leases_max: 7,
        ephemerals_max: 4,
        nodes_max: 35,
        quotas_only_warn: 0,
    }
}

/// The names of new znodes. They include bytes that sort before `/`, where the order of paths
/// differs from that of a traversal, and a name that collides with sequential names.
const NAMES: [&str; 6] = ["a", "b", "a-", "a b", "b.x", "a-0000000003"];

/// Returns the origin of request number `counter` of node 1, always in the same boot.
pub(in crate::core::namespace) fn origin(counter: u64) -> Origin {
    Origin { node: NodeId::new(1).unwrap(), boot_nonce: 5, counter }
}

pub(in crate::core::namespace) fn path(text: &str) -> Path {
    text.parse().unwrap()
}

pub(in crate::core::namespace) fn create(at: &str, data: &str, mode: CreateMode) -> Op {
    let path =
        if mode.is_sequential() { Path::sequential_prefix(at).unwrap() } else { path(at).into() };
    Op::Create { path, data: Bytes::copy_from_slice(data.as_bytes()), mode, acl: None }
}

/// Returns a write that fails unless the znode has `version`, if that is given.
pub(in crate::core::namespace) fn set(at: &str, data: &str, version: Option<u64>) -> Op {
    Op::Set { path: path(at), data: Bytes::copy_from_slice(data.as_bytes()), version }
}

/// Returns a deletion that fails unless the znode has `version`, if that is given.
pub(in crate::core::namespace) fn delete(at: &str, version: Option<u64>) -> Op {
    Op::Delete { path: path(at), version }
}

pub(in crate::core::namespace) fn put(at: &str, data: &str) -> Op {
    Op::Put { path: path(at), data: Bytes::copy_from_slice(data.as_bytes()) }
}

pub(in crate::core::namespace) fn delete_if_present(at: &str) -> Op {
    Op::DeleteIfPresent { path: path(at) }
}

/// Returns the hash of a session's secret, which differs for each `number`.
pub(in crate::core::namespace) fn secret(number: u64) -> SecretHash {
    Secret::from_bytes(u128::from(number).to_le_bytes()).hash()
}
