//! Sends the same random calls to etcd and, through the example `etcd_adapter`, to a remote client.
//! All results and all events must be equal.
//!
//! `cargo run --example etcd_differential -- [SEEDS [CALLS]]` needs `etcd` in `PATH`.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "etcd is a real server")]

mod etcd;
mod reference;
#[path = "../../examples/etcd_adapter/store.rs"]
mod store;

use std::{env, error::Error, time::Duration};

use futures_util::{Stream, TryStreamExt};
use quorate::{Bytes, Path, Session, Zxid, client::Lease, member::TestCluster, tree::Relation};
use testkit::random::SplitMix;

use self::{
    reference::{Reference, interval},
    store::{Compare, Event, Key, Keys, Request, Store},
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
/// The events of one transaction, with its revision.
type Changes = (Zxid, Vec<Event>);
type Watch = Box<dyn Stream<Item = Result<Changes, quorate::Error>> + Unpin>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let argument = |index, default| env::args().nth(index).map_or(Ok(default), |text| text.parse());
    let calls = argument(2, 1_000)?;
    let cluster = TestCluster::start(3).await?;
    let client = cluster.connect().start()?;
    for seed in 0..argument(1, 10)? {
        println!("seed {seed}");
        let mut run = Run::start(client.open_session(TTL).await?, seed).await?;
        run.fill().await?;
        for _ in 0..calls {
            run.call().await?;
        }
        run.range(&Keys::Prefix(Key::new()), u32::MAX).await?;
        println!("{calls} calls and {} events are equal", run.events);
    }
    Ok(())
}

/// The two stores of one seed.
struct Run {
    random: SplitMix,
    session: Session,
    store: Store,
    watch: Watch,
    etcd: Reference,
    leases: Vec<Lease>,
    /// The revision of an earlier range, and etcd's changes since then.
    replay: (Zxid, Vec<Changes>),
    events: usize,
}

impl Run {
    async fn start(session: Session, seed: u64) -> Outcome<Self> {
        let store = Store::open(session.clone(), Path::new(&format!("/seed-{seed}"))?).await?;
        let (_, revision) = store.range(&Keys::Prefix(Key::new()), 1).await?;
        Ok(Self {
            random: SplitMix(seed),
            watch: Box::new(store.watch(revision).await?),
            session,
            store,
            etcd: Reference::start()?,
            leases: Vec::new(),
            replay: (revision, Vec::new()),
            events: 0,
        })
    }

    /// Puts more keys than fit into one page.
    async fn fill(&mut self) -> Outcome {
        for batch in 0..3 {
            let key = |number| format!("a/{number}.{batch}").into_bytes();
            let put = |number| Request::Put(key(number), "filler".into(), None);
            self.txn(&[], &Vec::from_iter((0..800).map(put)), &[]).await?;
        }
        self.range(&Keys::Prefix("a/".into()), 2_100).await.map(drop)
    }

    async fn call(&mut self) -> Outcome {
        match self.random.below(100) {
            0..30 => {
                let put = self.put();
                self.txn(&[], &[put], &[]).await
            }
            30..50 => {
                let keys = self.keys();
                let limit = [1, 2, 7, u32::MAX][self.random.below(4) as usize];
                self.range(&keys, limit).await.map(drop)
            }
            50..52 => {
                let keys = self.keys();
                let deleted = self.store.delete_range(&keys).await?;
                assert_eq!(deleted, self.etcd.delete_range(&keys)?, "{keys:?}");
                self.compare_events().await
            }
            52..56 => self.change_leases().await,
            56..58 => self.replay().await,
            _ => {
                let count = if self.random.below(40) == 0 { 128 } else { self.random.below(3) };
                let conditions: Vec<_> = (0..count).map(|_| self.condition()).collect();
                let branches = [self.branch(), self.branch()];
                self.txn(&conditions, &branches[0], &branches[1]).await
            }
        }
    }

    async fn range(&mut self, keys: &Keys, limit: u32) -> Outcome<Zxid> {
        let (range, revision) = self.store.range(keys, limit).await?;
        assert_eq!(range, self.etcd.range(keys, limit)?, "{keys:?}, up to {limit}");
        Ok(revision)
    }

    async fn txn(&mut self, when: &[Compare], then: &[Request], otherwise: &[Request]) -> Outcome {
        let result = self.store.txn(when, then, otherwise).await?;
        let expected = self.etcd.txn(when, then, otherwise)?;
        self.compare_events().await?;
        let expected = self.etcd.responses(&expected, [then, otherwise]);
        assert_eq!(result, expected, "if {when:?} then {then:?} else {otherwise:?}");
        Ok(())
    }

    async fn change_leases(&mut self) -> Outcome {
        if self.leases.len() < 3 {
            let lease = self.session.grant_lease(TTL).await?;
            self.etcd.grant(lease.id())?;
            self.leases.push(lease);
            return Ok(());
        }
        let lease = self.leases.swap_remove(self.random.below(3) as usize);
        self.etcd.revoke(lease.id())?;
        lease.revoke().await?;
        self.compare_events().await
    }

    /// Checks that a watch from the revision of an earlier range has every change since then.
    async fn replay(&mut self) -> Outcome {
        let mut watch = self.store.watch(self.replay.0).await?;
        for expected in &self.replay.1 {
            assert_eq!(&next(&mut watch).await?, expected);
        }
        self.replay = (self.range(&Keys::Prefix(Key::new()), u32::MAX).await?, Vec::new());
        Ok(())
    }

    /// Compares the events of the last call. Events that etcd lacks fail the next comparison.
    async fn compare_events(&mut self) -> Outcome {
        if self.etcd.has_events() {
            let (zxid, events) = next(&mut self.watch).await?;
            let expected = self.etcd.events(zxid)?;
            assert_eq!(events, expected, "at {zxid}");
            self.events += events.len();
            self.replay.1.push((zxid, expected));
        }
        Ok(())
    }

    /// Returns requests in which a key that is put is not written again, as etcd requires.
    fn branch(&mut self) -> Vec<Request> {
        let mut requests: Vec<Request> = Vec::new();
        for _ in 0..self.random.below(5) {
            let request = match self.random.below(20) {
                0..5 => Request::Get(self.key()),
                5..8 => Request::Range(self.keys(), 1 + self.random.below(5) as u32),
                8..16 => self.put(),
                16..19 => Request::Delete(self.key()),
                _ => Request::DeleteRange(self.keys()),
            };
            if !requests
                .iter()
                .any(|other| writes_put(other, &request) || writes_put(&request, other))
            {
                requests.push(request);
            }
        }
        requests
    }

    fn put(&mut self) -> Request {
        let lease = self.leases.get(self.random.below(8) as usize).map(Lease::id);
        Request::Put(self.key(), self.value(), lease)
    }

    fn condition(&mut self) -> Compare {
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let is = relations[self.random.below(4) as usize];
        match self.random.below(3) {
            0 => Compare::Value(self.key(), is, self.value()),
            1 => Compare::AbsentOrValue(self.key(), is, self.value()),
            _ => Compare::Version(self.key(), is, self.random.below(3)),
        }
    }

    fn keys(&mut self) -> Keys {
        match self.random.below(8) {
            0 => Keys::From(self.key()),
            1..5 => Keys::Prefix(self.key()),
            // An end of one zero byte would mean no end to etcd.
            _ => Keys::Between(self.key(), self.key().max(vec![0, 0])),
        }
    }

    /// Returns a short key of bytes that are escaped in a name, or sort next to those.
    fn key(&mut self) -> Key {
        let length = [1, 1, 2, 2, 2, 3][self.random.below(6) as usize];
        (0..length).map(|_| b"\0!./0a~\xff"[self.random.below(8) as usize]).collect()
    }

    fn value(&mut self) -> Bytes {
        ["", "a", "ab", "b"][self.random.below(4) as usize].into()
    }
}

/// Returns whether `put` is a put of a key that `request` writes.
fn writes_put(request: &Request, put: &Request) -> bool {
    let Request::Put(key, ..) = put else { return false };
    match request {
        Request::Put(other, ..) | Request::Delete(other) => other == key,
        Request::DeleteRange(keys) => {
            let (start, end) = interval(keys);
            *key >= start && end.is_none_or(|end| *key < end)
        }
        Request::Get(_) | Request::Range(..) => false,
    }
}

async fn next(
    watch: &mut (impl Stream<Item = Result<Changes, quorate::Error>> + Unpin),
) -> Outcome<Changes> {
    Ok(tokio::time::timeout(TTL, watch.try_next()).await??.ok_or("the watch has ended")?)
}

const TTL: Duration = Duration::from_secs(60);
