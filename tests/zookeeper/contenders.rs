//! Handles of this crate that contend for a lock with clients of ZooKeeper.
//!
//! Each holder of `/locks/one` increments `/count`, so the final count shows whether an update was
//! lost.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use quorate::{
    Consistency, Service,
    service::Layout,
    tree::{Op, Txn},
};

use crate::cluster::{Cluster, path};

/// The shared state under the lock, used to check mutual exclusion.
#[derive(Default)]
pub(crate) struct Protected {
    held: AtomicBool,
    /// The sequence number of the newest holder's znode.
    newest: AtomicU64,
}

impl Protected {
    /// Records a new holder, whose znode is `name`. Checks that it is the only one, and that its
    /// sequence number exceeds all earlier ones. The very first number may be 0.
    pub(crate) fn enter(&self, name: &str) {
        assert!(!self.held.swap(true, Ordering::AcqRel), "two holders at once");
        // ZooKeeper's sequence numbers have ten digits.
        let number: u64 = name[name.len() - 10..].parse().expect("a number at its end");
        let before = self.newest.swap(number, Ordering::AcqRel);
        assert!(before < number + u64::from(number == 0), "{number} holds after {before}");
    }

    pub(crate) fn leave(&self) {
        self.held.store(false, Ordering::Release);
    }
}

/// Acquires the lock `ROUNDS` times, and increments the count in a fenced write each time.
pub(crate) async fn lock_as_handle(service: Service, protected: Arc<Protected>) {
    let count = path("/count");
    for _ in 0..ROUNDS {
        let guard = service.lock("/locks/one").data("a handle").acquire().await.expect("the lock");
        protected.enter(guard.term().fence().path.as_str());
        let read = service.client().get(&count, Consistency::Linearizable);
        let (data, stat) = read.await.expect("read");
        let (data, version) = (next(&data).into(), Some(stat.version));
        let set = Op::Set { path: count.clone(), data, version };
        guard.term().txn(Txn::new(set)).await.expect("it holds");
        protected.leave();
        guard.release().await.expect("released");
    }
    service.close().await.expect("closed");
}

/// Returns the decimal number after `count`.
pub(crate) fn next(count: &[u8]) -> String {
    let count: usize = String::from_utf8_lossy(count).parse().expect("a number");
    (count + 1).to_string()
}

/// Returns a service on the member `at`, with a TTL that outlasts the test.
pub(crate) fn service(cluster: &Cluster, at: usize, layout: Layout) -> Service {
    Service::with_ttl(cluster.handle(at).clone(), testkit::wait::NEVER).with_layout(layout)
}

/// The number of times that each contender acquires the lock.
pub(crate) const ROUNDS: usize = 8;
