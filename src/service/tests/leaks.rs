//! Repeated calls leave nothing behind, whether they complete or are cancelled.
//!
//! Each call is repeated for several rounds. In a round, it is cancelled after 0, 1, 2 and more
//! steps of 10 ms, and then runs to its end. The `Counts` must be the same after the last round as
//! after the first.

use std::{
    future::{Future, pending},
    pin::Pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use futures_util::future::try_join;
use testkit::length;

use super::{WakeCounter, path, remote::RemoteClient};
use crate::{
    base::op::{Filter, Op},
    client::Client,
    service::{Schedule, Service, Term, inner::Latch},
    sys::task::Until,
};

/// Everything that a call could leave behind on its host or in the cluster.
#[derive(PartialEq, Eq, Debug)]
struct Counts {
    wakers: usize,
    timers: usize,
    tasks: usize,
    write_queues: usize,
    watches: usize,
    requests: usize,
    sessions: usize,
    znodes: usize,
}

/// One service on a cluster of three members.
struct Harness {
    world: RemoteClient,
    service: Service,
    /// Every waker of a call holds a reference to this, so its count shows the wakers that are
    /// kept.
    wakes: Arc<WakeCounter>,
    /// Each call is cancelled after every number of steps below this one.
    cancelled_steps: usize,
    /// The number of times that this is repeated for each call.
    rounds: usize,
}

impl Harness {
    /// Starts the service on the client that `client` selects: a member's, or the remote one.
    fn new(client: fn(&RemoteClient) -> Client) -> Self {
        let mut world = RemoteClient::new();
        let admin = world.testbed.client(1);
        let mut limits = world.wait(admin.status()).unwrap().limits;
        // Empty containers must be gone by the time that `counts` looks.
        limits.container_grace = Duration::from_millis(100);
        world.wait(admin.set_limits(limits)).unwrap();
        let service = Service::new(client(&world));
        for parent in ["/values", "/workers"] {
            world.wait(service.put(parent, "")).unwrap();
        }
        // The first job adds the session's *report*, an ephemeral znode that describes its jobs to
        // operators. It stays until the session ends, so it must exist before the first count.
        let mut job = Box::pin(service.lead("/leader", |_| pending::<()>()));
        for _ in 0..30 {
            assert!(super::poll(&mut job.as_mut()).is_none());
            world.run(Duration::from_millis(100));
        }
        drop(job);
        // A service closes a session that it does not use, as during a long series of reads. The
        // counts would then fall.
        service.inner.session.keep_open();
        Self { world, service, wakes: Arc::default(), cancelled_steps: 12, rounds: round_count() }
    }

    fn counts(&mut self) -> Counts {
        // Releases, and the deletion of empty containers, need this time to finish.
        self.world.run(Duration::from_millis(800));
        let hosts = self.world.testbed.hosts.iter().flatten();
        let statuses: Vec<_> = hosts.map(|host| host.node().status()).collect();
        let shared = self.service.client().shared();
        Counts {
            wakers: Arc::strong_count(&self.wakes),
            timers: shared.timers.len(),
            tasks: shared.tasks.len(),
            write_queues: shared.writes.len(),
            watches: statuses.iter().map(|status| status.watches).sum(),
            requests: statuses.iter().map(|status| status.pending).sum(),
            sessions: statuses[0].sessions,
            znodes: statuses[0].znodes,
        }
    }

    /// Checks that the counts are those of `start` again, except for two timers that may stay.
    fn check_back_at(&mut self, start: Counts) {
        let end = self.counts();
        // One timer is shared by all observers of the session, and the other checks whether the
        // session is used.
        assert!(end.timers <= 2, "{end:?}");
        assert_eq!(Counts { timers: start.timers, ..end }, start);
    }

    /// Polls `call` until it completes or `steps` have passed. Returns whether it completed.
    fn drive(&mut self, mut call: Pin<Box<impl Future>>, steps: usize) -> bool {
        // Each call has a waker of its own, as if it ran in a task of its own.
        let waker = Waker::from(Arc::new(TaskWaker(Arc::clone(&self.wakes))));
        for _ in 0..steps {
            if call.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return true;
            }
            self.world.step();
        }
        false
    }

    /// Runs `call` to completion, and cancels it at each of its first steps.
    fn check<F: Future>(&mut self, name: &str, call: impl Fn(Service) -> F) {
        let mut before = None;
        for _ in 0..self.rounds {
            for steps in 0..self.cancelled_steps {
                self.drive(Box::pin(call(self.service.clone())), steps);
            }
            assert!(self.drive(Box::pin(call(self.service.clone())), 500), "{name} hangs");
            // The first round may start the one timer that all observers of the session share.
            before = before.or_else(|| Some(self.counts()));
        }
        let after = self.counts();
        assert_eq!(before.as_ref(), Some(&after), "{name}");
        // The one reference to the counter is the harness's own.
        assert_eq!((after.wakers, after.sessions), (1, 1), "{name}");
    }
}

/// The waker of one call.
struct TaskWaker(Arc<WakeCounter>);

impl std::task::Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
    }
}

fn check_all_calls(client: fn(&RemoteClient) -> Client) {
    let mut harness = Harness::new(client);
    let start = harness.counts();
    harness.check("put, get and delete", async |service| {
        let put = service.put("/values/a", "1");
        let get = service.get("/values/a");
        let delete = service.delete("/values/a");
        put.await.unwrap();
        get.await.unwrap();
        delete.await.unwrap();
    });
    harness.check("a refused put", async |service| {
        // The value exceeds the default limit of a payload by one byte.
        service.put("/values/a", vec![0; 1 << 20]).await.unwrap_err();
    });
    harness.check("follow, follow_tree and living", async |service| {
        service.follow("/values/a").await.unwrap().changed().await.unwrap();
        service.follow_tree("/values").await.unwrap().changed().await.unwrap();
        service.living("/workers").await.unwrap().changed().await.unwrap();
    });
    let followed = harness.world.wait(harness.service.follow("/values/quiet")).unwrap();
    // This reads the initial value, so that `changed` has to wait.
    followed.get();
    harness.check("a changed that times out", async |service| {
        followed.changed().until(service.client().sleep(SHORT)).await.unwrap_err();
    });
    drop(followed);
    harness.check("register and update", async |service| {
        let registration = service.register("/workers", "1").await.unwrap();
        registration.update("2").await.unwrap();
        registration.states().lost().until(service.client().sleep(SHORT)).await.unwrap_err();
        registration.remove().await.unwrap();
    });
    harness.check("with_lock", async |service| {
        let work = async |term: Term| {
            term.put("/values", "").await.unwrap();
            term.txn(Op::Exists { path: path("/values") }.into()).await.unwrap();
        };
        service.with_lock("/locks/nested/a", work).await.unwrap();
    });
    harness.check("guards that are released and dropped", async |service| {
        let lock = service.lock("/locks/guarded");
        lock.acquire().await.unwrap().release().await.unwrap();
        let _held = lock.acquire().await.unwrap();
        lock.acquire().until(service.client().sleep(SHORT)).await.unwrap_err();
    });
    harness.check("candidates that resign and are dropped", async |service| {
        let first = service.join_election("/leader", "").await.unwrap();
        let second = service.join_election("/leader", "").await.unwrap();
        first.resign().await.unwrap();
        second.elected().await.unwrap();
    });
    harness.check("a lead that times out", async |service| {
        let lead = service.lead("/leader", |_| pending::<()>());
        lead.until(service.client().sleep(SHORT)).await.unwrap_err();
    });
    harness.check("a wait for a lock that times out", async |service| {
        let inner = async |_| {
            let wait = service.with_lock("/locks/b", async |_| unreachable!("the lock is held"));
            wait.until(service.client().sleep(SHORT)).await.unwrap_err();
        };
        service.with_lock("/locks/b", inner).await.unwrap();
    });
    harness.check("a service that is closed", async |service| {
        let other = Service::new(service.client().clone());
        let _registration = other.register("/workers", "").await.unwrap();
        other.close().await.unwrap();
    });
    harness.check("sessions, leases and watches", async |service| {
        let client = service.client();
        let session = client.open_session(Duration::from_secs(10)).await.unwrap();
        let lease = session.grant_lease(Duration::from_secs(10)).await.unwrap();
        let mut watcher = client.watch(Filter::Node(path("/values/quiet")), None).await.unwrap();
        let waits = watcher.next().until(lease.states().lost());
        waits.until(client.sleep(SHORT)).await.unwrap_err();
    });
    harness.check_back_at(start);
}

fn check_all_recipes(client: fn(&RemoteClient) -> Client) {
    // A recipe takes more steps than a plain call, so fewer rounds are affordable.
    let mut harness =
        Harness { cancelled_steps: 48, rounds: round_count().min(8) / 2, ..Harness::new(client) };
    let start = harness.counts();
    harness.check("update, create, counters and ids", async |service| {
        service.ready().await.unwrap();
        service.update("/kept/value", |_| "1").await.unwrap();
        service.create("/kept/value", "2").await.unwrap();
        service.counter("/kept/counter").add(1).await.unwrap();
        service.ids("/kept/ids", 1).next().await.unwrap();
    });
    #[cfg(feature = "serde")]
    harness.check("follow_json", async |service| {
        service.follow_json::<u8>("/kept/value").await.unwrap().changed().await.unwrap();
    });
    harness.check("lead_with and follow_leader", async |service| {
        let job = |_| service.follow_leader("/leader");
        service.lead_with("/leader", "me", job).await.unwrap();
    });
    // The task that watches a job for an operator's drain outlives the job, with its watches, until
    // the session's report shows the job's end, which takes up to 5 s. Without this wait, the task
    // would end during the next check, and change its counts.
    harness.world.run(Duration::from_secs(6));
    let at_rest = harness.counts();
    assert_eq!((at_rest.tasks, at_rest.watches), (start.tasks, start.watches));
    harness.check("a reader, and a writer that gives up", async |service| {
        let writer = service.write_lock("/locks/rw").timeout(SHORT);
        let job = |_| writer.run(async |_| ());
        service.read_lock("/locks/rw").run(job).await.unwrap().unwrap_err();
    });
    harness.check("permits, and a waiter that gives up", async |service| {
        // The job below takes both of the two semaphore permits, so this waiter times out.
        let waiter = service.semaphore("/limits/a", 2).timeout(3 * SHORT);
        let job = |_| waiter.run(async |_| ());
        service.permits("/limits/a", 2, 2).run(job).await.unwrap().unwrap_err();
    });
    harness.check("a barrier", async |service| {
        let wait = || service.barrier("/kept/barrier", 2);
        try_join(wait(), wait()).await.unwrap();
    });
    harness.check("a schedule", async |service| {
        let runs = Latch::new();
        let job = async |_, _| {
            runs.set(());
        };
        let schedule = Schedule::every(SHORT).max_delay(SHORT);
        service.schedule("/kept/schedule", schedule, job).until(runs.wait()).await.unwrap_err();
    });
    harness.check("partitions", async |service| {
        let _routes = service.follow_partitions("/kept/partitions").await.unwrap();
        let job = async |partition, term: Term| {
            // The job of partition 0 returns at once, which ends the call and stops the other two.
            if partition > 0 {
                term.stopping().await;
            }
        };
        service.partitions("/kept/partitions", 3, job).await.unwrap();
    });
    // Only values, and the definitions of recipes, remain. The one ephemeral is the session's
    // report. `counts` is called only to let the releases finish.
    harness.counts();
    assert_eq!(harness.world.wait(harness.world.client.status()).unwrap().ephemerals, 1);
    harness.world.wait(harness.service.txn(Op::DeleteTree { path: path("/kept") }.into())).unwrap();
    harness.check_back_at(start);
}

#[test]
#[ignore = "slow"]
fn recipes_on_a_member_leave_nothing_behind() {
    check_all_recipes(|world| world.testbed.client(2));
}

#[test]
#[ignore = "slow"]
fn recipes_on_a_remote_client_leave_nothing_behind() {
    check_all_recipes(|world| world.client.clone());
}

#[test]
#[ignore = "slow"]
fn calls_on_a_member_leave_nothing_behind() {
    check_all_calls(|world| world.testbed.client(2));
}

#[test]
#[ignore = "slow"]
fn calls_on_a_remote_client_leave_nothing_behind() {
    check_all_calls(|world| world.client.clone());
}

/// Returns the number of rounds, which is higher if the tests run at full length.
fn round_count() -> usize {
    length::pick(2, 40)
}

/// The time after which a test gives up a wait that would never end: four steps.
const SHORT: Duration = Duration::from_millis(40);
