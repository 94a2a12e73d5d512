//! Partitions in a fleet whose instances fail, share several groups, and shut down.

use std::{
    collections::BTreeSet,
    panic::{self, AssertUnwindSafe},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use quorate::{
    Error, Member, NodeId, Service,
    service::FailurePolicy,
    service::{Group, Partitioning, Term, partition_of},
};
use tokio::sync::mpsc;

use super::{Log, SETTLE};
use crate::service::fixture::{
    Access, Members, SECOND, Sim, Task, connect, on_member_and_remote, value, wait_until,
};

/// The number of partitions of an `Instance`'s group.
const COUNT: u32 = 6;
const TTL: Duration = Duration::from_secs(3);

/// One call of `partitions`, whose jobs wait for their notice.
struct Instance {
    service: Service,
    _call: Task<Result<(), Error>>,
}

impl Instance {
    fn start(sim: &mut Sim, node: NodeId, identity: &'static str) -> Self {
        let service = sim.service_with_ttl(node, TTL);
        let options = Partitioning::new(COUNT).identity(identity);
        let call = sim.spawn(service.partitions("/ingest", options, |_, term| term.stopping()));
        sim.run_for(SETTLE);
        Self { service, _call: call }
    }

    fn share(&self) -> BTreeSet<u32> {
        let is_owned =
            |partition: &u32| self.service.partition_term("/ingest", *partition).is_some();
        (0..COUNT).filter(is_owned).collect()
    }
}

#[test]
fn a_restarted_instance_inherits_its_share_and_takes_none_from_others() {
    let mut sim = Sim::new(Access::Member);
    let [local, peer] = [sim.local, sim.peer];
    let healthy = Instance::start(&mut sim, peer, "a");
    let mut sick = Instance::start(&mut sim, local, "b");
    let shares = [healthy.share(), sick.share()];
    // The machine is down for a tenth of a second, so the old session outlives the restart.
    let restart = |sim: &mut Sim| {
        sim.crash(local, SECOND / 10);
        sim.await_start(local);
        Instance::start(sim, local, "b")
    };
    // The old session keeps its partitions until it expires. They then go to the restarted
    // instance.
    sick = restart(&mut sim);
    assert_eq!(healthy.share(), shares[0]);
    sim.run_for(TTL + SECOND);
    assert_eq!([healthy.share(), sick.share()], shares);

    // After a repeated crash, the instance gets no partitions until it has run for four TTLs, so
    // that a crash loop does not keep interrupting the jobs of healthy instances.
    sick = restart(&mut sim);
    sim.run_for(3 * TTL);
    assert_eq!([healthy.share().len(), sick.share().len()], [6, 0]);
    let new = Instance::start(&mut sim, peer, "c");
    assert_eq!(new.share().len(), 3, "a new instance does not wait");
    sim.run_for(TTL + SECOND);
    assert_eq!([&healthy, &sick, &new].map(|instance| instance.share().len()), [2; 3]);
}

#[test]
fn neither_an_orderly_restart_nor_a_shared_identity_delays_a_share() {
    on_member_and_remote(|mut sim| {
        let node = sim.local;
        let _other = Instance::start(&mut sim, node, "a");
        let closed = Instance::start(&mut sim, node, "b");
        sim.wait(closed.service.close()).unwrap();
        let dropped = Instance::start(&mut sim, node, "b");
        assert_eq!(dropped.share().len(), 3);
        drop(dropped);
        sim.run_for(SETTLE);
        let restarted = Instance::start(&mut sim, node, "b");
        assert_eq!(restarted.share().len(), 3);
        let twin = Instance::start(&mut sim, node, "b");
        assert_eq!([restarted.share().len(), twin.share().len()], [2, 2]);
    });
}

#[test]
fn remote_clients_on_one_machine_share_an_identity_that_is_not_that_of_their_member() {
    let (_cluster, member) = Members::single();
    for service in [connect(&member), connect(&member), member.service().clone()] {
        let call = service.partitions("/ingest", 1, async |_, term| term.fail("no database"));
        call.wait().unwrap_err();
    }
    // A failed call leaves the znode `<identity>-instance`, by which the group recognizes a
    // restart. The two remote clients have one identity in common, and the member has its own.
    let members = member.follow_tree("/ingest/members").wait().unwrap().latest();
    assert_eq!(members.keys().filter(|path| path.name().ends_with("-instance")).count(), 2);
}

#[test]
fn small_groups_leave_no_instance_idle_and_then_stay_put() {
    // Five instances share `groups` groups of `count` partitions each. That is 10 or 12 in all, so
    // each instance must own two or three.
    for (groups, count) in [(10, 1), (5, 2), (4, 3)] {
        let mut sim = Sim::new(Access::Member);
        let starts = Log::new();
        let mut fleet = Vec::new();
        for _ in 0..5 {
            let service = sim.service(sim.local);
            let starts = starts.clone();
            let job = move |partition, term: Term| {
                starts.push(partition);
                term.stopping()
            };
            let call = |group| service.partitions(format!("/topics/{group}"), count, job.clone());
            let calls = sim.spawn(join_all((0..groups).map(call).collect::<Vec<_>>()));
            fleet.push((service, calls));
            sim.run_for(SETTLE);
        }
        sim.run_for(2 * SECOND);
        // The shares have settled. No job may start after this point, since that would be a move.
        starts.take();
        sim.run_for(2 * SECOND);
        assert_eq!(starts.take(), [0_u32; 0]);
        for (service, _) in &fleet {
            let all = (0..groups).flat_map(|group| (0..count).map(move |number| (group, number)));
            let term = |(group, number)| service.partition_term(format!("/topics/{group}"), number);
            let load = all.filter_map(term).count();
            assert!((2..=3).contains(&load), "{load} of {groups} x {count}");
        }
    }
}

#[test]
fn a_failed_partition_is_restarted_alone_with_backoff() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let failures = Log::new();
        let starts = Log::new();
        let reported = failures.clone();
        let policy = FailurePolicy::restart(move |failure| reported.push(failure.clone()));
        let service = service.with_failure_policy(policy);
        let log = starts.clone();
        let job = move |partition, term: Term| async move {
            log.push(partition);
            let attempt = log.entries().iter().filter(|started| **started == partition).count();
            // Partition 1 panics, returns without notice, and panics again. Then it works.
            match (partition, attempt) {
                (1, 1 | 3) => panic::resume_unwind(Box::new("a bad record")),
                (1, 2) => {}
                _ => term.stopping().await,
            }
        };
        let call = sim.spawn(service.partitions("/ingest", 3, job));
        sim.run_until(|| failures.entries().len() == 3);
        assert!(service.partition_term("/ingest", 1).is_none());
        sim.run_for(SECOND);
        assert!(service.partition_term("/ingest", 1).is_some() && !call.is_finished());
        // Three first starts, and three restarts of partition 1.
        assert_eq!(starts.entries().len(), 3 + 3);
        let reports: Vec<_> = failures.entries().iter().map(ToString::to_string).collect();
        let expected = [
            "panicked: a bad record (failure 1; it restarts in 100ms)",
            "returned without notice (failure 2; it restarts in 200ms)",
            "panicked: a bad record (failure 3; it restarts in 400ms)",
        ];
        assert_eq!(reports, expected.map(|end| format!("the job of partition 1 of /ingest {end}")));
    });
}

#[test]
fn a_panic_gives_the_other_jobs_notice_before_it_reaches_the_caller() {
    let (_cluster, member) = Members::single();
    for is_blocking in [false, true] {
        let group = format!("/ingest-{is_blocking}");
        // Partition 1 panics once all three jobs run. The other two must still save a checkpoint.
        let running = &AtomicU32::new(0);
        let saved = &AtomicU32::new(0);
        let service = member.service();
        let job = move |partition, term: Term| async move {
            running.fetch_add(1, Ordering::SeqCst);
            while running.load(Ordering::SeqCst) < 3 {
                service.sleep(Duration::from_millis(1)).await.unwrap();
            }
            if partition == 1 {
                panic::resume_unwind(Box::new("a bad record"));
            }
            term.stopping().await;
            term.put(format!("/checkpoints/{partition}"), "").await.unwrap();
            saved.fetch_add(1, Ordering::SeqCst);
        };
        let ended = panic::catch_unwind(AssertUnwindSafe(|| {
            if !is_blocking {
                return service.partitions(&group, 3, job).wait();
            }
            service.partitions_blocking(&group, 3, |partition, term| {
                let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                runtime.block_on(job(partition, term));
            })
        }));
        assert_eq!(ended.unwrap_err().downcast_ref(), Some(&"a bad record"));
        wait_until(|| saved.load(Ordering::SeqCst) == 2);
    }
}

/// docs/service.md teaches this way to run partitions until a signal arrives.
#[tokio::test]
async fn a_spawned_call_saves_its_checkpoints_when_a_signal_shuts_the_member_down() {
    let member = Member::standalone().start().unwrap();
    let (sender, mut events) = mpsc::unbounded_channel();
    let service = member.service().clone();
    let job = move |partition, term: Term| async move {
        sender.send(None).unwrap();
        term.stopping().await;
        let checkpoint = format!("/checkpoints/{partition}");
        term.put(&checkpoint, "saved").await.unwrap();
        sender.send(service.get(&checkpoint).await.unwrap()).unwrap();
    };
    // In place of a signal, this waits until each job has reported its start with `None`.
    let signal = async {
        for _ in 0..COUNT {
            events.recv().await;
        }
    };
    tokio::select! {
        ended = tokio::spawn(member.partitions("/ingest", COUNT, job)) => panic!("{ended:?}"),
        () = signal => {}
    }
    member.shutdown().await.unwrap();
    for _ in 0..COUNT {
        assert_eq!(events.try_recv(), Ok(value("saved")));
    }
}

#[test]
fn a_key_moves_only_to_a_new_partition() {
    let mut moved = 0;
    for key in (0..1_000).map(|number| format!("key-{number}")) {
        let before = partition_of(&key, 4);
        let after = partition_of(&key, 5);
        assert!(before < 4);
        if after != before {
            assert_eq!(after, 4);
            moved += 1;
        }
    }
    // The fifth partition should take about a fifth of the keys.
    assert!((150..250).contains(&moved), "{moved} keys have moved");
}

#[test]
fn a_balanced_plan_moves_no_partition_that_can_stay() {
    // The second list has each partition's current owner, as an index into the first. The unowned
    // partition goes to `a`, which has fewer.
    let group = Group::new(vec!["a".into(), "b".into()], vec![Some(1), None, Some(1), Some(0)]);
    assert_eq!(group.balance(), [1, 0, 1, 0]);
}
