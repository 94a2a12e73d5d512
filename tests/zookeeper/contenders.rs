//! Handles of this crate that contend for a lock with clients of ZooKeeper.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use quorate::{Op, Txn, client::Session, node::Consistency, recipes::Layout};

use crate::cluster::{Cluster, path};

/// The shared state under the lock, used to check mutual exclusion.
#[derive(Default)]
pub(crate) struct Protected {
    held: AtomicBool,
    /// The number of the newest holder's node.
    newest: AtomicU64,
}

impl Protected {
    /// A holder comes; the number of its node is above that of each before it.
    pub(crate) fn enter(&self, name: &str) {
        assert!(!self.held.swap(true, Ordering::AcqRel), "two holders at once");
        let number: u64 = name[name.len() - 10..].parse().expect("a number at its end");
        let before = self.newest.swap(number, Ordering::AcqRel);
        assert!(before < number + u64::from(number == 0), "{number} holds after {before}");
    }

    pub(crate) fn leave(&self) {
        self.held.store(false, Ordering::Release);
    }
}

pub(crate) async fn lock_as_handle(session: Session, layout: Layout, protected: Arc<Protected>) {
    let count = path("/count");
    for _ in 0..ROUNDS {
        let guard =
            session.lock_with(layout, &path("/locks/one"), "a handle").await.expect("the lock");
        protected.enter(guard.fence().path.as_str());
        let read = session.client().get(&count, Consistency::Linearizable);
        let (data, stat) = read.await.expect("read");
        let (data, version) = (next(&data).into(), Some(stat.version));
        let set = Op::Set { path: count.clone(), data, version };
        guard.txn(Txn::new(set)).await.expect("it holds");
        protected.leave();
        guard.release().await.expect("released");
    }
    session.close().await.expect("closed");
}

pub(crate) fn next(count: &[u8]) -> String {
    let count: usize = String::from_utf8_lossy(count).parse().expect("a number");
    (count + 1).to_string()
}

pub(crate) async fn session(cluster: &Cluster, at: usize) -> Session {
    cluster.handle(at).open_session(testkit::wait::NEVER).await.expect("a session")
}

/// The number of times that each contender acquires the lock.
pub(crate) const ROUNDS: usize = 8;
