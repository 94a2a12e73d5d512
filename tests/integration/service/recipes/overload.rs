//! Recipes with many callers, and beside callers that are slow or have stopped.
//!
//! An `update` reads a value and writes it back if it is unchanged. One that keeps losing that race
//! queues for a *turn*, for which other updates wait, so that a slow caller is not starved.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::{
    Consistency, Error, NodeId, Path, Service,
    sim::{Cluster, Program},
    tree::{Acl, Grant, Principal, Rights},
};
use testkit::{executor::Polled, length};

use super::{Log, SETTLE};
use crate::service::fixture::{
    Access, SECOND, Sim, Task, concurrently, on_member_and_remote, path,
};

fn increment(old: Option<Bytes>) -> String {
    let old = old.map_or(0, |old| String::from_utf8_lossy(&old).parse::<u64>().unwrap());
    (old + 1).to_string()
}

/// Adds to the counter every few milliseconds, and logs each addition.
fn keep_adding(sim: &mut Sim, service: &Service, log: &Log<()>) -> Task<()> {
    let service = service.clone();
    let log = log.clone();
    sim.spawn(async move {
        while service.counter("/count").add(1).await.is_ok() {
            log.push(());
            service.sleep(Duration::from_millis(5)).await.unwrap();
        }
    })
}

/// Runs `future`, but polls it only every 20 ms, like a task on a busy runtime.
fn wait_slowly<T>(sim: &mut Sim, future: impl Future<Output = T>) -> T {
    let mut future = Polled::new(future);
    for _ in 0..1_000 {
        if let Some(output) = future.try_finish() {
            return output;
        }
        sim.run_for(Duration::from_millis(20));
    }
    panic!("it has not completed");
}

#[test]
fn concurrent_updates_rarely_repeat_their_change() {
    concurrently([1, 3], |instances| {
        let mut sim = Sim::new(Access::Member);
        let nodes = sim.cluster.nodes().into_iter().take(instances);
        let services: Vec<_> = nodes.map(|node| sim.service(node)).collect();
        let attempts = Log::new();
        let mut tasks = Vec::new();
        for service in services.iter().cycle().take(150) {
            let attempts = attempts.clone();
            tasks.push(sim.spawn(service.update("/count", move |old| {
                attempts.push(());
                increment(old)
            })));
        }
        let values: BTreeSet<_> = tasks.into_iter().map(|task| sim.join(task).unwrap()).collect();
        assert_eq!(values.len(), 150);
        let attempts = attempts.entries().len();
        // The updates of one service wait for each other, so only those of different services can
        // conflict. The test tolerates 20 repetitions for each further service.
        assert!(attempts <= 150 + 20 * (instances - 1), "{attempts} attempts on {instances}");
    });
}

#[test]
fn an_overloaded_lock_stays_in_use_while_its_waiters_time_out() {
    let jobs = Log::new();
    let log = jobs.clone();
    let application = move |node: NodeId| {
        let log = log.clone();
        Program::new(move |client| async move {
            let service = Service::new(client);
            service.ready().await.unwrap();
            // At round trips of 250 ms, the lock can serve about two jobs a second. It is offered
            // 18.
            let call = async |index: u64| {
                // Each machine calls six times a second, and the three are staggered.
                let arrival = Duration::from_millis(index * 167 + node.as_u64() * 55);
                service.sleep(arrival).await.unwrap();
                let lock = service.lock("/lock").timeout(2 * SECOND);
                let _ = lock.run(|_| async { log.push(index) }).await;
            };
            join_all((0..60).map(call)).await;
        })
    };
    let builder = Cluster::builder().round_trips(|_, _| SECOND / 4);
    builder.application(application).build().unwrap().run_for(20 * SECOND).unwrap();
    // Calls arrive every 167 ms on each machine, so these 30 indexes span 5 s. The lock must serve
    // half of the ten jobs that it could in that time.
    let served = jobs.entries().into_iter().filter(|index| (20..50).contains(index)).count();
    assert!(served >= 5, "{served} of the calls that arrived in 5 s of overload");
}

#[test]
fn callers_that_retry_after_any_timeout_all_get_their_turn() {
    let timeouts_ms = length::pick(vec![0, 900], vec![0, 200, 500, 900, 1_900]);
    // Each timeout is tried on a lock, and on a semaphore with three permits.
    let cases = timeouts_ms.into_iter().flat_map(|ms| [(ms, None), (ms, Some(3))]);
    concurrently(cases, |(timeout_ms, permits)| {
        let jobs = Log::new();
        let log = jobs.clone();
        let application = move |_| {
            let log = log.clone();
            Program::new(move |client| async move {
                let service = Service::new(client);
                let lock = permits.map_or(service.lock("/a"), |n| service.semaphore("/a", n));
                let lock = lock.timeout(Duration::from_millis(timeout_ms));
                // Each of the three machines has six callers, and each retries until it has run
                // once.
                let work = async |_| while lock.run(|_| async { log.push(()) }).await.is_err() {};
                join_all((0..6).map(work)).await;
            })
        };
        let builder = Cluster::builder().round_trips(|_, _| SECOND / 4);
        let mut cluster = builder.application(application).build().unwrap();
        while jobs.entries().len() < 18 && cluster.now() < 40 * SECOND {
            cluster.run_for(SECOND).unwrap();
        }
        assert_eq!(jobs.entries().len(), 18, "timeout of {timeout_ms} ms, {permits:?} permits");
    });
}

#[test]
fn a_slow_update_completes_beside_a_fast_one() {
    on_member_and_remote(|mut sim| {
        let slow = sim.service(sim.local);
        let additions = Log::new();
        // The fast caller uses another service first, and then the same one.
        for fast in [sim.service(sim.peer), slow.clone()] {
            let _fast = keep_adding(&mut sim, &fast, &additions);
            sim.run_for(PAUSE);
            let start = sim.cluster.now();
            wait_slowly(&mut sim, slow.update("/count", increment)).unwrap();
            assert!(sim.cluster.now() - start < 2 * SECOND);
            additions.take();
            sim.run_for(PAUSE);
            assert!(!additions.entries().is_empty(), "the fast caller continues");
        }
    });
}

#[test]
fn an_update_gives_up_beside_a_writer_that_does_not_take_turns() {
    // With only `READ` on the root, the caller cannot create the znode with which it would queue
    // for a turn.
    concurrently([Rights::ALL, Rights::READ], |rights| {
        let mut sim = Sim::new(Access::Member);
        let service = sim.service(sim.local);
        sim.wait(service.put("/count", "0")).unwrap();
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        sim.wait(service.client().set_acl(&Path::root(), acl, None)).unwrap();
        let interfere = |_| {
            // This is ordered before the update's own write.
            drop(service.put("/count", "0"));
            "1"
        };
        let error = sim.wait(service.update("/count", interfere)).unwrap_err();
        assert!(matches!(error, Error::Contended { .. }), "{error}");
        assert!(error.is_retryable() && !error.outcome_unknown());
        assert_eq!(sim.wait(service.counter("/count").get()), Ok(0));
    });
}

#[test]
fn an_update_that_stalls_with_the_turn_is_passed() {
    on_member_and_remote(|mut sim| {
        let stalled = sim.service(sim.local);
        let other = sim.service(sim.peer);
        let additions = Log::new();
        let _fast = keep_adding(&mut sim, &other, &additions);
        sim.run_for(PAUSE);
        // The update is polled so rarely that it loses its race twice, and takes the turn. That
        // shows when the other service's additions stop. It is never polled again, so the others
        // must pass it before its session could expire.
        let mut update = Polled::new(stalled.update("/count", increment));
        loop {
            assert!(update.poll().is_pending());
            additions.take();
            sim.run_for(PAUSE);
            if additions.entries().len() <= 1 {
                break;
            }
        }
        let start = sim.cluster.now();
        sim.run_until(|| additions.entries().len() > 10);
        sim.wait(stalled.counter("/count").add(1)).unwrap();
        assert!(sim.cluster.now() - start < Service::TTL);
    });
}

#[test]
fn queued_updates_time_out_together_without_a_quorum() {
    let mut sim = Sim::new(Access::Member);
    let counter = sim.service(sim.local).counter("/count");
    sim.wait(counter.add(1)).unwrap();
    sim.lose_quorum();
    let tasks: Vec<_> = (0..20).map(|_| sim.spawn(counter.add(1))).collect();
    // This covers one request timeout of 10 s, but not two in a row.
    sim.run_for(13 * SECOND);
    assert!(tasks.iter().all(Task::is_finished));
}

#[test]
fn a_burst_of_callers_reserves_its_ids_in_few_writes() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        // Blocks of two ids would take 100 writes if each were reserved on its own.
        let ids = service.ids("/ids", 2);
        let tasks: Vec<_> = (0..200).map(|_| sim.spawn(ids.next())).collect();
        let taken: BTreeSet<_> = tasks.into_iter().map(|task| sim.join(task).unwrap()).collect();
        assert!(taken.into_iter().eq(1..=200));
        let stat = sim.wait(service.client().exists(&path("/ids"), Consistency::Linearizable));
        // The version counts the writes after the creation, so at most two writes have reserved all
        // ids.
        assert!(stat.unwrap().unwrap().version <= 1);
    });
}

#[test]
fn a_barrier_that_has_opened_needs_no_quorum_to_return() {
    on_member_and_remote(|mut sim| {
        let mut slow = Polled::new(sim.service(sim.local).barrier("/done", 2));
        // The first caller is polled until it waits at the barrier, and then not until the quorum
        // is gone. A barrier returns the number of the round, from 0.
        for _ in 0..20 {
            assert!(slow.poll().is_pending());
            sim.run_for(Duration::from_millis(100));
        }
        assert_eq!(sim.wait(sim.service(sim.peer).barrier("/done", 2)), Ok(0));
        sim.run_for(PAUSE);
        sim.lose_quorum();
        assert_eq!(wait_slowly(&mut sim, slow.into_inner()), Ok(0));
    });
}

#[test]
fn a_burst_at_a_barrier_passes_in_full_rounds_without_retries() {
    on_member_and_remote(|mut sim| {
        let services = [sim.service(sim.local), sim.service(sim.peer)];
        let start = sim.cluster.now();
        let callers = services.iter().cycle().take(150);
        let tasks: Vec<_> = callers.map(|service| sim.spawn(service.barrier("/b", 3))).collect();
        let mut rounds: Vec<_> = tasks.into_iter().map(|task| sim.join(task).unwrap()).collect();
        rounds.sort_unstable();
        assert!(rounds.into_iter().eq((0..150).map(|caller| caller / 3)));
        assert!(sim.cluster.now() - start < SETTLE, "{:?}", sim.cluster.now() - start);
    });
}

/// The time of several additions.
const PAUSE: Duration = Duration::from_millis(100);
