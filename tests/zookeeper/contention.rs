//! ZooKeeper clients and handles contend for the same lock and the same election, in Curator's
//! layout.

use std::sync::Arc;

use quorate::service::Layout;
use tokio::task::JoinSet;
use zookeeper_client::{Acls, Client, LockOptions, LockPrefix};

use crate::{
    cluster::{Cluster, MEMBERS, PERSISTENT, client, path, run},
    contenders::{Protected, ROUNDS, lock_as_handle, next, service},
};

#[test]
fn one_lock_serves_clients_and_handles_in_turn() {
    let cluster = Cluster::start();
    run(async move {
        let protected = Arc::new(Protected::default());
        let zk = client(&cluster.all()).await;
        zk.create("/locks", b"", &PERSISTENT).await.expect("created");
        zk.create("/locks/one", b"", &PERSISTENT).await.expect("created");
        zk.create("/count", b"0", &PERSISTENT).await.expect("created");
        let mut contenders = JoinSet::new();
        for at in 0..MEMBERS {
            let zk = client(&cluster.one(at)).await;
            contenders.spawn(lock_as_client(zk, Arc::clone(&protected)));
            let service = service(&cluster, at, Layout::Curator);
            contenders.spawn(lock_as_handle(service, Arc::clone(&protected)));
        }
        while let Some(ended) = contenders.join_next().await {
            ended.expect("nothing went wrong");
        }
        zk.sync("/").await.expect("synced");
        let (count, _) = zk.get_data("/count").await.expect("read");
        // Each member has one client and one handle.
        let expected = (2 * MEMBERS * ROUNDS).to_string();
        assert_eq!(String::from_utf8_lossy(&count), expected, "no step was lost or done twice");
        assert_eq!(zk.list_children("/locks/one").await.expect("listed"), [""; 0]);
    });
}

/// Does with a ZooKeeper client what `lock_as_handle` does. Dropping the lock releases it.
async fn lock_as_client(zk: Client, protected: Arc<Protected>) {
    for _ in 0..ROUNDS {
        let prefix = LockPrefix::new_curator("/locks/one", "lock-").expect("valid");
        let lock = zk.lock(prefix, b"a client", anyone()).await.expect("the lock");
        protected.enter(lock.lock_path());
        zk.sync("/count").await.expect("synced");
        let (count, stat) = zk.get_data("/count").await.expect("read");
        let next = next(&count);
        // Fenced by a check of the lock's own node.
        lock.set_data("/count", next.as_bytes(), Some(stat.version)).await.expect("it holds");
        protected.leave();
    }
}

#[test]
fn one_election_elects_clients_and_handles_in_turn() {
    let mut cluster = Cluster::start();
    run(async move {
        let election = path("/app/leader");
        let one = client(&cluster.all()).await;
        one.create("/app", b"", &PERSISTENT).await.expect("created");
        one.create("/app/leader", b"", &PERSISTENT).await.expect("created");
        // An election is a lock whose znodes are named as by Curator's `LeaderLatch`. Their data is
        // the candidate's proposal.
        let prefix = || LockPrefix::new_curator("/app/leader", "latch-").expect("valid");
        let leads = one.lock(prefix(), b"client 1", anyone()).await.expect("it leads");
        // The Raft leader will be killed, so the other candidates connect to the other two members.
        let killed = cluster.leader().await;
        let (stays, stays_too) = ((killed + 1) % MEMBERS, (killed + 2) % MEMBERS);
        let service = service(&cluster, stays, Layout::Curator);
        let leader = service.follow_leader(&election).await.expect("it is loaded");
        let await_leader = async |name: &'static str| {
            while leader.changed().await.expect("it lives") != Some(name.into()) {}
        };
        await_leader("client 1").await;
        let candidate = service.join_election(&election, "handle").await.expect("it has queued");
        let two = client(&cluster.one(stays_too)).await;
        let mut third = tokio::spawn(async move {
            let leads = two.lock(prefix(), b"client 2", anyone()).await.expect("it leads");
            leads.into_owned()
        });
        // Waits until all three candidates are in the queue.
        while one.list_children("/app/leader").await.expect("listed").len() < 3 {
            tokio::task::yield_now().await;
        }
        cluster.kill(killed);
        cluster.leader().await;
        assert!(!candidate.is_leader() && !third.is_finished(), "the first one leads on");
        // The first client must be connected again before it can release its leadership.
        while one.sync("/").await.is_err() {
            tokio::task::yield_now().await;
        }
        drop(leads);
        let term = candidate.elected().await.expect("it leads");
        await_leader("handle").await;
        assert!(!third.is_finished(), "one at a time");
        // The handle's session ends, and with it its leadership.
        service.close().await.expect("closed");
        let last = (&mut third).await.expect("it leads");
        let (data, stat) = last.client().get_data(last.lock_path()).await.expect("read");
        assert_eq!(data, b"client 2");
        assert!(stat.czxid as u64 > term.token().as_u64(), "a newer leader has a larger token");
    });
}

fn anyone() -> LockOptions<'static> {
    LockOptions::new(Acls::anyone_all())
}
