//! The sessions of ZooKeeper clients survive the failure of their member, move between members, and
//! end no earlier than their timeout.
//!
//! A *detached* client does not close its session when it is dropped.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use quorate::Consistency;
use tokio::time::sleep;
use zookeeper_client::{AddWatchMode, Client, Error, EventType};

use crate::cluster::{
    Cluster, EPHEMERAL, MEMBERS, PERSISTENT, SEQUENTIAL, TIMEOUT_MIN, client, path, run,
};

#[test]
fn a_session_and_its_acknowledged_writes_outlive_each_member() {
    let mut cluster = Cluster::start();
    run(async move {
        let zk = client(&cluster.all()).await;
        for node in ["/log", "/watched"] {
            zk.create(node, b"", &PERSISTENT).await.expect("created");
        }
        let (mine, _) = zk.create("/mine", b"", &EPHEMERAL).await.expect("created");
        let (_, _, watched) = zk.get_and_watch_data("/watched").await.expect("read");
        let enough = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicUsize::new(0));
        let writes = tokio::spawn(write(zk.clone(), Arc::clone(&enough), Arc::clone(&count)));
        let more_writes = async || {
            let target = count.load(Ordering::Acquire) + 10;
            while count.load(Ordering::Acquire) < target && !writes.is_finished() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        // Kill each member in turn, which includes the one that serves the client.
        let leader = cluster.leader().await;
        for at in [leader, (leader + 1) % MEMBERS, (leader + 2) % MEMBERS] {
            more_writes().await;
            cluster.kill(at);
            cluster.leader().await;
            more_writes().await;
            cluster.restart(at);
        }
        enough.store(true, Ordering::Release);
        let written = writes.await.expect("it ends");
        for at in 0..MEMBERS {
            written.check(&cluster, at).await;
        }
        zk.sync("/").await.expect("the session lives");
        let stat = zk.check_stat("/mine").await.expect("read").expect("it is there");
        assert_eq!((stat.czxid, stat.ephemeral_owner), (mine.czxid, zk.session_id().0));
        let other = client(&cluster.one(0)).await;
        other.set_data("/watched", b"new", None).await.expect("set");
        let event = watched.changed().await;
        assert_eq!((event.event_type, &*event.path), (EventType::NodeDataChanged, "/watched"));
        let (_, gone) = other.check_and_watch_stat("/mine").await.expect("read");
        drop(zk);
        assert_eq!(gone.changed().await.event_type, EventType::NodeDeleted, "it was closed");
    });
}

/// The outcomes of a client's writes, each identified by the number in its data.
struct Writes {
    /// The sequence number of the znode that each acknowledged write has created.
    acknowledged: BTreeMap<u32, i64>,
    /// The writes whose connection was lost, which may or may not have been applied.
    unknown: Vec<u32>,
}

/// Creates sequential znodes one at a time until `enough` is set, and counts the acknowledged ones.
async fn write(zk: Client, enough: Arc<AtomicBool>, count: Arc<AtomicUsize>) -> Writes {
    let mut writes = Writes { acknowledged: BTreeMap::new(), unknown: Vec::new() };
    let mut number = 0;
    while !enough.load(Ordering::Acquire) {
        match zk.create("/log/n-", number.to_string().as_bytes(), &SEQUENTIAL).await {
            Ok((_, sequence)) => {
                writes.acknowledged.insert(number, sequence.into_i64());
                count.fetch_add(1, Ordering::Release);
            }
            // The client reports a reset of its socket as `Custom`.
            Err(Error::ConnectionLoss | Error::Custom(_)) => {
                writes.unknown.push(number);
                sleep(Duration::from_millis(10)).await;
            }
            Err(error) => panic!("the session lives: {error}"),
        }
        number += 1;
    }
    writes
}

impl Writes {
    /// Checks that member `at` has each acknowledged write once, under its reported name, and
    /// otherwise only writes with an unknown outcome.
    async fn check(&self, cluster: &Cluster, at: usize) {
        let handle = cluster.handle(at);
        // The linearizable read brings the view up to date.
        handle.exists(&path("/log"), Consistency::Linearizable).await.expect("read");
        let view = handle.view().await.expect("a view");
        let (mut found, mut list) = (BTreeMap::new(), quorate::tree::List::of(path("/log")));
        loop {
            let page = view.list(&list).expect("it is there");
            for child in page.children {
                let (data, _) = view.read(&path(&format!("/log/{}", child.name))).expect("read");
                let number: u32 = String::from_utf8_lossy(&data).parse().expect("a number");
                let sequence: i64 = child.name["n-".len()..].parse().expect("a number");
                assert_eq!(found.insert(number, sequence), None, "{number} is there twice");
            }
            match page.resume {
                Some(resume) => list = list.after(resume),
                None => break,
            }
        }
        for (number, sequence) in &self.acknowledged {
            assert_eq!(found.remove(number), Some(*sequence), "{number} was acknowledged");
        }
        assert!(found.keys().all(|number| self.unknown.contains(number)), "{found:?}");
        let numbers: Vec<_> = self.acknowledged.values().collect();
        assert!(numbers.is_sorted(), "in the order of the writes");
    }
}

#[test]
fn a_session_moves_to_another_member_by_its_password() {
    let cluster = Cluster::start();
    run(async move {
        // The session timeout is the tests' generous deadline, so that the session does not expire
        // during the move.
        let detached =
            Client::connector().with_session_timeout(testkit::wait::DEADLINE).with_detached();
        let one = detached.connect(&cluster.one(0)).await.expect("a session");
        one.create("/mine", b"1", &EPHEMERAL).await.expect("created");
        let session = one.into_session();
        let connector = Client::connector()
            .with_session_timeout(testkit::wait::DEADLINE)
            .with_session(session.clone());
        let two = connector.connect(&cluster.one(1)).await.expect("the session");
        assert_eq!(two.session_id(), session.id());
        two.sync("/mine").await.expect("synced");
        let (data, stat) = two.get_data("/mine").await.expect("it is there");
        assert_eq!((&*data, stat.ephemeral_owner), (&b"1"[..], session.id().0));
        assert_eq!(two.list_ephemerals("/").await.expect("listed"), ["/mine"]);
        two.set_data("/mine", b"2", Some(0)).await.expect("set");
        // This client is not detached, so dropping it closes the session.
        drop(two);
        let other = client(&cluster.one(2)).await;
        while other.check_stat("/mine").await.expect("read").is_some() {
            sleep(Duration::from_millis(10)).await;
        }
        let late = Client::connector().with_session(session).connect(&cluster.one(2)).await;
        assert_eq!(late.expect_err("it was closed"), Error::SessionExpired);
    });
}

/// The unit tests of a connection check in virtual time that a session does not end late either.
#[test]
fn the_end_of_a_session_is_seen_by_others_and_never_early() {
    let cluster = Cluster::start();
    run(async move {
        let other = client(&cluster.one(1)).await;
        let mut watcher = other.watch("/mine", AddWatchMode::Persistent).await.expect("armed");
        let connector = Client::connector().with_session_timeout(TIMEOUT_MIN).with_detached();
        let silent = connector.connect(&cluster.one(0)).await.expect("a session");
        assert_eq!(silent.session_timeout(), TIMEOUT_MIN);
        // The timeout counts from the last request, which is sent after this instant.
        let heard = Instant::now();
        silent.create("/mine", b"", &EPHEMERAL).await.expect("created");
        // This drops the connection without closing the session, which then has to expire.
        let session = silent.into_session();
        assert_eq!(watcher.changed().await.event_type, EventType::NodeCreated);
        let event = watcher.changed().await;
        assert_eq!((event.event_type, &*event.path), (EventType::NodeDeleted, "/mine"));
        assert!(heard.elapsed() >= TIMEOUT_MIN, "it has ended early");
        let late = Client::connector().with_session(session).connect(&cluster.all()).await;
        assert_eq!(late.expect_err("it has ended"), Error::SessionExpired);
    });
}
