//! Sends the same random calls to etcd and, through the example `etcd_adapter`, to a remote client.
//! All results and all events must be equal, also when several clients race for a key.
//!
//! `cargo run --example etcd_differential -- [SEEDS [CALLS]]` needs `etcd` in `PATH`.
//!
//! `Store` is the adapter, and `Reference` makes the same calls to etcd. A *revision* is etcd's
//! number of a transaction, for which the adapter uses the zxid.

mod reference;
#[path = "../../examples/etcd_adapter/store.rs"]
mod store;

use std::{env, error::Error, time::Duration};

use futures_util::{Stream, TryStreamExt, future::try_join_all};
use quorate::{Bytes, Path, Service, Zxid, client::Lease, member::TestCluster, tree::Relation};
use testkit::random::SplitMix;

use self::{
    reference::{Reference, interval},
    store::{Compare, Event, Key, Keys, Request, Response, Store},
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
    for seed in 0..argument(1, 10)? {
        println!("seed {seed}");
        let mut services = Vec::new();
        for _ in 0..4 {
            services.push(Service::with_ttl(cluster.connect().start()?, TTL));
        }
        let mut run = Run::start(services, seed).await?;
        run.fill().await?;
        for _ in 0..calls {
            run.call().await?;
        }
        run.range(&Keys::Prefix(Key::new()), u32::MAX).await?;
        run.let_keys_expire().await?;
        println!("{calls} calls and {} events are equal", run.events);
    }
    Ok(())
}

/// The two stores of one seed.
struct Run {
    random: SplitMix,
    service: Service,
    store: Store,
    /// The other clients, which use the same keys.
    rivals: Vec<(Service, Store)>,
    watch: Watch,
    etcd: Reference,
    leases: Vec<Lease>,
    /// The revision of an earlier range, and etcd's changes since then.
    replay: (Zxid, Vec<Changes>),
    /// The number of events that were compared.
    events: usize,
}

impl Run {
    async fn start(services: Vec<Service>, seed: u64) -> Outcome<Self> {
        let root = Path::new(&format!("/seed-{seed}"))?;
        let mut rivals = Vec::new();
        for service in services {
            rivals.push((service.clone(), Store::open(service, root.clone()).await?));
        }
        let (service, store) = rivals.pop().expect("there are clients");
        let (_, revision) = store.range(&Keys::Prefix(Key::new()), 1).await?;
        Ok(Self {
            random: SplitMix(seed),
            watch: Box::new(store.watch(revision).await?),
            service,
            store,
            rivals,
            etcd: Reference::start()?,
            leases: Vec::new(),
            replay: (revision, Vec::new()),
            events: 0,
        })
    }

    /// Puts more keys than fit into one page of a listing, and reads a range of several pages. Each
    /// transaction stays below the 1,000 operations that etcd is started with.
    async fn fill(&mut self) -> Outcome {
        for batch in 0..3 {
            let key = |number| format!("a/{number}.{batch}").into_bytes();
            let put = |number| Request::Put(key(number), "filler".into(), None);
            self.txn(&[], &Vec::from_iter((0..800).map(put)), &[]).await?;
        }
        self.range(&Keys::Prefix("a/".into()), 2_100).await.map(drop)
    }

    /// Makes one random call to both stores. The ranges are percentages.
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
            58..61 => self.race().await,
            61 => self.refuse_one_of_many().await,
            _ => {
                // A few transactions have 128 conditions, which is etcd's default limit.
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

    /// Runs `then` if the conditions `when` hold, and `otherwise` if not.
    async fn txn(&mut self, when: &[Compare], then: &[Request], otherwise: &[Request]) -> Outcome {
        let result = self.store.txn(when, then, otherwise).await?;
        self.expect(result, when, then, otherwise).await
    }

    /// Runs a transaction in etcd, and checks that it has `result` there too.
    async fn expect(
        &mut self,
        result: (bool, Vec<Response>),
        when: &[Compare],
        then: &[Request],
        otherwise: &[Request],
    ) -> Outcome {
        let expected = self.etcd.txn(when, then, otherwise)?;
        self.compare_events().await?;
        // This must follow `compare_events`, which maps the new revision to its zxid.
        let expected = self.etcd.responses(&expected, [then, otherwise]);
        assert_eq!(result, expected, "if {when:?} then {then:?} else {otherwise:?}");
        Ok(())
    }

    /// Lets all rivals claim one key at once, each under its own lease, if it is unchanged. etcd
    /// then gets the same claims, beginning with those that have won.
    async fn race(&mut self) -> Outcome {
        let key = self.key();
        let (_, read) = self.store.txn(&[], &[Request::Get(key.clone())], &[]).await?;
        let [Response::Get(seen)] = &read[..] else { unreachable!("it is a read") };
        // The condition compares the revision or the version. An absent key has version 0.
        let unchanged = [match seen {
            Some(seen) if self.random.below(3) == 0 => {
                Compare::Modified(key.clone(), seen.modified)
            }
            _ => {
                let version = seen.as_ref().map_or(0, |seen| seen.version);
                Compare::Version(key.clone(), Relation::Equal, version)
            }
        }];
        let grants = self.rivals.iter().map(|(service, _)| service.grant_lease(TTL));
        let leases = try_join_all(grants).await?;
        let mut claims = Vec::new();
        for lease in &leases {
            self.etcd.grant(lease.id())?;
            claims.push([Request::Put(key.clone(), "mine".into(), Some(lease.id()))]);
        }
        let racing = self.rivals.iter().zip(&claims);
        let results =
            try_join_all(racing.map(|((_, store), claim)| store.txn(&unchanged, claim, &[])));
        let mut results = Vec::from_iter(results.await?.into_iter().zip(&claims));
        results.sort_by_key(|((has_won, _), _)| !has_won);
        for (result, claim) in results {
            self.expect(result, &unchanged, claim, &[]).await?;
        }
        for lease in leases {
            self.etcd.revoke(lease.id())?;
            lease.revoke().await?;
            self.compare_events().await?;
        }
        Ok(())
    }

    /// Sends puts to the adapter at once. One is too large, and must not affect the others.
    async fn refuse_one_of_many(&mut self) -> Outcome {
        let oversized = [Request::Put(self.key(), vec![0; 2 << 20].into(), None)];
        let puts = Vec::from_iter((0..20).map(|_| [self.put()]));
        let others = try_join_all(puts.iter().map(|put| self.store.txn(&[], put, &[])));
        let (refused, results) =
            futures_util::future::join(self.store.txn(&[], &oversized, &[]), others).await;
        assert!(refused.is_err());
        for (result, put) in results?.into_iter().zip(&puts) {
            self.expect(result, &[], put, &[]).await?;
        }
        Ok(())
    }

    /// Gives keys of each kind a short TTL, and renews one of them with a long one. The two stores
    /// delete the others at different times, so no events can be compared afterwards.
    async fn let_keys_expire(&mut self) -> Outcome {
        let key = |name: &str| format!("ttl/{name}").into_bytes();
        let expiring = |name, ttl| Request::PutWithTtl(key(name), "expires".into(), ttl);
        let lease = self.rivals[0].0.grant_lease(TTL).await?;
        self.etcd.grant(lease.id())?;
        let leased = [Request::Put(key("leased"), "".into(), Some(lease.id()))];
        let result = self.rivals[0].1.txn(&[], &leased, &[]).await?;
        self.expect(result, &[], &leased, &[]).await?;
        self.txn(&[], &[Request::Put(key("persistent"), "".into(), None)], &[]).await?;
        let names = ["leased", "new", "persistent", "renewed"];
        self.txn(&[], &names.map(|name| expiring(name, SHORT_TTL)), &[]).await?;
        self.txn(&[], &[expiring("renewed", LONG_TTL)], &[]).await?;
        // The TTLs must not depend on the session of the client that has set them.
        self.service.close().await?;

        let keys = Keys::Prefix(key(""));
        // This waits for up to 15 times the short TTL.
        for _ in 0..60 {
            let (range, _) = self.rivals[0].1.range(&keys, u32::MAX).await?;
            if range.count <= 1 && range == self.etcd.range(&keys, u32::MAX)? {
                assert_eq!(range.entries[0].key, key("renewed"));
                return Ok(());
            }
            tokio::time::sleep(SHORT_TTL / 4).await;
        }
        Err("the keys have not expired in both stores".into())
    }

    /// Grants a lease, or revokes a random one if there are three.
    async fn change_leases(&mut self) -> Outcome {
        if self.leases.len() < 3 {
            let lease = self.service.grant_lease(TTL).await?;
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

    /// Compares the events of the last call, if it has changed anything in etcd. Surplus events of
    /// the adapter stay in its watch, and fail the next comparison.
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
        if self.random.below(8) == 0 {
            return Request::PutWithTtl(self.key(), self.value(), LONG_TTL);
        }
        // There are at most three leases, so most puts get none.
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

    /// Returns a short key, so that calls often meet. Its bytes are ones that the adapter escapes
    /// in the name of a znode, or that sort next to those.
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
    let (Request::Put(key, ..) | Request::PutWithTtl(key, ..)) = put else { return false };
    match request {
        Request::Put(other, ..) | Request::PutWithTtl(other, ..) | Request::Delete(other) => {
            other == key
        }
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

/// The TTL of sessions and leases, which are kept alive, and the longest wait for an event.
const TTL: Duration = Duration::from_secs(60);
/// The TTL of the keys whose expiry is awaited.
const SHORT_TTL: Duration = Duration::from_secs(3);
/// Longer than a run.
const LONG_TTL: Duration = Duration::from_secs(3_600);
