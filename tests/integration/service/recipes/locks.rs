//! Try-lock, the read-write lock, the semaphore and the lookup of a leader.

use std::{future::pending, time::Duration};

use quorate::{
    Error,
    error::RequestError,
    service::Layout,
    tree::{Op, Txn},
};

use super::{Log, SETTLE, contend, granted};
use crate::service::fixture::{SECOND, on_member_and_remote, path, value};

#[test]
fn a_timeout_covers_only_the_wait_for_other_holders() {
    on_member_and_remote(|mut sim| {
        let (service, other) = (sim.service(sim.local), sim.service(sim.peer));
        let locks = |service: &quorate::Service| {
            [service.lock("/a"), service.write_lock("/b"), service.semaphore("/c", 1)]
        };
        for (lock, rival) in locks(&service).into_iter().zip(locks(&other)) {
            let try_lock = lock.clone().timeout(Duration::ZERO);
            // Neither the requests that acquire a free lock nor the job count against the timeout.
            for _ in 0..3 {
                sim.wait(try_lock.run(|_| service.sleep(SETTLE))).unwrap().unwrap();
            }
            let holder = contend(&mut sim, rival, 'r', &Log::new());
            for timeout in [Duration::ZERO, SECOND] {
                let start = sim.cluster.now();
                let error = sim.wait(lock.clone().timeout(timeout).run(async |_| ())).unwrap_err();
                assert!(matches!(error, Error::NotAcquired { .. }), "{error}");
                assert!((timeout..timeout + SETTLE).contains(&(sim.cluster.now() - start)));
            }
            drop(holder);
            sim.run_for(SETTLE);
            sim.wait(try_lock.run(async |_| ())).expect("no waiter was left behind");
        }
        sim.lose_quorum();
        // Without a quorum, it is unknown whether the lock is held, so this is not `NotAcquired`.
        let error = sim.wait(service.try_lock("/a").run(async |_| ())).unwrap_err();
        assert_eq!(error, RequestError::TimedOut.into());
        assert!(error.to_string().contains("quorum"), "{error}");
    });
}

#[test]
fn readers_share_and_do_not_overtake_a_writer() {
    on_member_and_remote(|mut sim| {
        for layout in [Layout::Curator, Layout::Kazoo] {
            let (service, log) = (sim.service(sim.local).with_layout(layout), Log::new());
            let path = format!("/{layout:?}");
            let mut join = |lock, name| contend(&mut sim, lock, name, &log);
            let (a, b) = (join(service.read_lock(&path), 'a'), join(service.read_lock(&path), 'b'));
            let writer = join(service.write_lock(&path), 'w');
            let later = (join(service.read_lock(&path), 'c'), join(service.read_lock(&path), 'd'));
            let _plain = join(service.lock(&path), 'p');
            assert_eq!(granted(&mut sim, &log), "ab");
            drop(b);
            assert_eq!(granted(&mut sim, &log), "");
            drop(a);
            assert_eq!(granted(&mut sim, &log), "w");
            drop(writer);
            assert_eq!(granted(&mut sim, &log), "cd");
            drop(later);
            assert_eq!(granted(&mut sim, &log), "p");
        }
    });
}

#[test]
fn permits_are_granted_in_order_and_follow_a_changed_limit() {
    on_member_and_remote(|mut sim| {
        let (service, log) = (sim.service(sim.local), Log::new());
        let permits = |count| service.permits("/limit", 3, count);
        // The semaphore starts with 3 permits. `a` and `b` ask for two each, `c` and `d` for one.
        let mut join = |count, name| contend(&mut sim, permits(count), name, &log);
        let (a, b, c, d) = (join(2, 'a'), join(2, 'b'), join(1, 'c'), join(1, 'd'));
        assert_eq!(granted(&mut sim, &log), "a", "c would fit, but b is ahead of it");
        drop(a);
        assert_eq!(granted(&mut sim, &log), "bc");
        sim.wait(service.set_semaphore_limit("/limit", 4)).unwrap();
        assert_eq!(granted(&mut sim, &log), "d");
        sim.wait(service.set_semaphore_limit("/limit", 1)).unwrap();
        let e = contend(&mut sim, permits(1), 'e', &log);
        drop((b, c));
        assert_eq!(granted(&mut sim, &log), "");
        drop(d);
        assert_eq!(granted(&mut sim, &log), "e");
        drop(e);
        // The limit that was set must outlast the grace period after which unused containers are
        // deleted.
        sim.run_for(5 * SECOND);
        let error = sim.wait(permits(2).run(async |_| ())).unwrap_err();
        assert_eq!(error.to_string(), "invalid number of permits 2: must be from 1 to 1");
    });
}

#[test]
fn a_waiter_for_a_permit_outlives_its_session_and_the_holder_loses_its_term() {
    on_member_and_remote(|mut sim| {
        let (service, log) = (sim.service_with_ttl(sim.local, 2 * SECOND), Log::new());
        let holder = contend(&mut sim, service.semaphore("/limit", 1), 'a', &log);
        let _waiter = contend(&mut sim, service.semaphore("/limit", 1), 'b', &log);
        sim.isolate(sim.local);
        assert_eq!(sim.join(holder), Err(Error::LockLost));
        // This is twice the TTL, so the session expires with the waiter's znode.
        sim.run_for(4 * SECOND);
        sim.cluster.nodes().into_iter().for_each(|node| sim.cluster.mend(sim.local, node));
        sim.run_until(|| log.entries() == ['a', 'b']);
    });
}

#[test]
fn a_deleted_permit_ends_its_job() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let holder = contend(&mut sim, service.semaphore("/limit", 2), 'a', &Log::new());
        sim.wait(service.txn(Txn::new(Op::DeleteTree { path: path("/limit") }))).unwrap();
        assert_eq!(sim.join(holder), Err(Error::LockLost));
    });
}

#[test]
fn anyone_can_follow_the_leader() {
    on_member_and_remote(|mut sim| {
        let (service, other) = (sim.service(sim.local), sim.service(sim.peer));
        let leader = sim.wait(other.follow_leader("/leader")).unwrap();
        assert_eq!(leader.latest(), None);
        // The job consumes a captured value, which `lead_with` must accept.
        let owned = String::from("moved into the job");
        let job = |_| async move {
            pending::<()>().await;
            drop(owned);
        };
        let first = sim.spawn(service.lead_with("/leader", "first", job.clone()));
        sim.run_until(|| leader.latest() == value("first"));
        let second = sim.spawn(other.lead_with("/leader", "a second", job));
        sim.run_for(SETTLE);
        assert_eq!(leader.latest(), value("first"));
        drop(first);
        sim.run_until(|| leader.latest() == value("a second"));
        drop(second);
        sim.run_until(|| leader.latest().is_none());
    });
}

#[test]
fn callers_that_keep_trying_do_not_lock_each_other_out() {
    on_member_and_remote(|mut sim| {
        let log = Log::new();
        let mut tasks = Vec::new();
        for caller in 0..10 {
            let (service, log) = (sim.service([sim.local, sim.peer][caller % 2]), log.clone());
            tasks.push(sim.spawn(async move {
                // Each caller has its own pause, so that their attempts overlap in many ways.
                while service.sleep(Duration::from_millis(caller as u64)).await.is_ok() {
                    let _ = service.try_lock("/a").run(async |_| log.push(())).await;
                }
            }));
        }
        let deadline = sim.cluster.now() + SECOND;
        sim.run_until(|| log.entries().len() > 10);
        assert!(sim.cluster.now() <= deadline, "the callers have held each other up");
    });
}

#[test]
fn a_pending_claim_does_not_hold_up_a_release_during_an_outage() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let holder = sim.spawn(service.with_lock("/a", {
            let service = service.clone();
            move |_| service.sleep(SECOND)
        }));
        sim.run_for(SETTLE);
        sim.lose_quorum();
        // This claim of the same service cannot commit. The holder's call must still return.
        let _waiter = sim.spawn(service.semaphore("/limit", 1).run(async |_| ()));
        // The results are those of the lock and of the job's sleep.
        assert_eq!(sim.join(holder), Ok(Ok(())));
    });
}

#[test]
fn a_limit_that_was_set_overrides_that_of_any_caller() {
    on_member_and_remote(|mut sim| {
        let (service, log) = (sim.service(sim.local), Log::new());
        sim.wait(service.set_semaphore_limit("/limit", 1)).unwrap();
        let _tasks =
            ['a', 'b'].map(|name| contend(&mut sim, service.semaphore("/limit", 8), name, &log));
        assert_eq!(granted(&mut sim, &log), "a");
    });
}

#[test]
fn a_first_acquisition_that_is_cancelled_leaves_no_container() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.put("/all", "")).unwrap();
        // Each step cancels the calls half a millisecond later, to hit every stage of an
        // acquisition.
        for step in 0..40 {
            // The lock's call is only dropped. The semaphore's service is closed as well.
            let closed = sim.service(sim.local);
            sim.wait(closed.ready()).unwrap();
            let locks = [
                service.lock(format!("/all/{step}/a")),
                closed.semaphore(format!("/all/s{step}"), 3),
            ];
            let tasks = locks.map(|lock| sim.spawn(lock.run(|_| pending::<()>())));
            sim.run_for(Duration::from_micros(500 * step));
            drop((tasks, closed.close()));
        }
        let tree = sim.wait(service.follow_tree("/all")).unwrap();
        // Each level of empty containers is deleted within a grace period of one second, so this
        // wait is generous.
        sim.run_for(8 * SECOND);
        // Only `/all` itself is left.
        assert_eq!(tree.latest().len(), 1, "{:?}", tree.latest());
    });
}
