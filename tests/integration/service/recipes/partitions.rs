//! Partition assignment: the members of a group share numbered partitions, and run a job for each
//! that they own.
//!
//! Most tests run in a `Sim`, with a group of 12 partitions at `/ingest`.

use std::{
    future::pending,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use quorate::{
    Error, Service,
    service::{Assignment, Group, Partitioning, Term},
    tree::{Op, Rights},
};

use super::{Log, SETTLE};
use crate::service::fixture::{
    Access, Members, SECOND, Sim, Task, acl_without, on_member_and_remote, path, value, wait_until,
};

/// Joins the group as `name`. Each job logs its start, and writes `name` as a checkpoint on notice.
fn join(
    sim: &mut Sim,
    service: &Service,
    name: &'static str,
    starts: &Log<u32>,
) -> Task<Result<(), Error>> {
    let starts = starts.clone();
    let job = move |partition, term: Term| async move {
        starts.push(partition);
        term.stopping().await;
        let _ = term.put(format!("/checkpoints/{partition}"), name).await;
    };
    sim.spawn(service.partitions("/ingest", Partitioning::new(12).address(name), job))
}

/// Returns the numbers of partitions that `a`, `b` and `c` own.
fn shares(assignment: &Assignment) -> [usize; 3] {
    ["a", "b", "c"].map(|name| assignment.iter().filter(|(_, owner)| *owner == name).count())
}

#[test]
fn joins_leaves_and_growth_move_the_minimum_after_a_checkpoint() {
    on_member_and_remote(|mut sim| {
        let (a, b) = (sim.service(sim.peer), sim.service(sim.peer));
        let c = sim.service_with_ttl(sim.local, 2 * SECOND);
        let routes = sim.wait(b.follow_partitions("/ingest")).unwrap();
        let checkpoints = sim.wait(b.follow_tree("/checkpoints")).unwrap();
        // Counts the partitions whose latest checkpoint was written by `a`.
        let by_a = || checkpoints.latest().values().filter(|name| *name == "a").count();
        let starts = Log::new();
        // Waits for these shares, and checks that `moves` jobs have started since the last call.
        let expect = |sim: &mut Sim, expected: [usize; 3], moves: usize| {
            sim.run_until(|| shares(&routes.latest()) == expected);
            sim.run_for(SETTLE);
            assert_eq!((shares(&routes.latest()), starts.take().len()), (expected, moves));
        };
        assert_eq!(routes.latest().count(), 0);
        let of_a = join(&mut sim, &a, "a", &starts);
        expect(&mut sim, [12, 0, 0], 12);
        assert_eq!(routes.latest().owner(11).unwrap(), "a");
        assert_eq!(routes.latest().owner(12), None);
        let _of_b = join(&mut sim, &b, "b", &starts);
        expect(&mut sim, [6, 6, 0], 6);
        assert_eq!(by_a(), 6);
        let _of_c = join(&mut sim, &c, "c", &starts);
        expect(&mut sim, [4, 4, 4], 4);

        // The oldest member, which writes the plan, shuts down.
        sim.wait(a.close()).unwrap();
        assert_eq!(sim.join(of_a), Err(Error::ServiceClosed));
        expect(&mut sim, [0, 6, 6], 4);
        // `a` has given up all 12, but `b` may have overwritten two checkpoints when it passed
        // partitions on to `c`.
        assert!(by_a() >= 10);

        // A group can grow only if it exists, and cannot shrink.
        let missing = sim.wait(b.grow_partitions("/unused", 16)).unwrap_err();
        assert!(missing.to_string().contains("holds nothing"), "{missing}");
        sim.wait(b.grow_partitions("/ingest", 16)).unwrap();
        expect(&mut sim, [0, 8, 8], 4);
        assert!(matches!(
            sim.wait(b.grow_partitions("/ingest", 12)),
            Err(Error::InvalidArgument { .. })
        ));

        // `c` is partitioned until its session has expired, and then joins again.
        sim.isolate(sim.local);
        expect(&mut sim, [0, 16, 0], 8);
        sim.cluster.nodes().into_iter().for_each(|node| sim.cluster.mend(sim.local, node));
        expect(&mut sim, [0, 8, 8], 8);
    });
}

#[test]
fn a_job_that_ignores_its_notice_is_dropped_and_a_strategy_decides() {
    on_member_and_remote(|mut sim| {
        let (service, terms) = (sim.service(sim.local), Log::new());
        // The strategy gives the only partition to the member that has joined last.
        let newest = |group: &Group| vec![group.members.len() - 1];
        let options = Partitioning::new(1).notice(2 * SECOND).strategy(newest);
        let log = terms.clone();
        let job = move |_, term| {
            log.push(term);
            pending::<()>()
        };
        let _first = sim.spawn(service.partitions("/ingest", options.clone(), job.clone()));
        sim.run_until(|| terms.entries().len() == 1);
        let _second = sim.spawn(service.partitions("/ingest", options, job));
        sim.run_for(SECOND);
        let [old] = &terms.entries()[..] else { panic!("it moved during the notice") };
        assert!(old.is_stopping() && old.is_held());
        sim.run_for(SECOND + SETTLE);
        assert!(terms.entries()[1].token() > old.token() && !old.is_held());
        assert!(matches!(sim.wait(old.put("/late", "")), Err(Error::TermLost { .. })));
    });
}

#[test]
fn a_group_whose_znodes_are_deleted_starts_again() {
    on_member_and_remote(|mut sim| {
        let (service, starts) = (sim.service(sim.local), Log::new());
        let _member = join(&mut sim, &service, "a", &starts);
        for deleted in ["/ingest", "/ingest/owners", "/ingest/plan", "/ingest/members"] {
            sim.run_for(SETTLE);
            sim.wait(service.txn(Op::DeleteTree { path: path(deleted) }.into())).unwrap();
            starts.take();
            sim.run_for(2 * SECOND);
            let routes = sim.wait(service.follow_partitions("/ingest")).unwrap();
            assert!(
                shares(&routes.latest()) == [12, 0, 0] && starts.take().len() >= 12,
                "{deleted}"
            );
        }
    });
}

#[test]
fn a_blocking_job_keeps_its_partition_until_it_returns() {
    let (_cluster, member) = Members::single();
    let running = AtomicU32::new(0);
    let other = Service::with_ttl(member.client().clone(), testkit::wait::NEVER);
    let options = Partitioning::new(2).notice(Duration::ZERO);
    thread::scope(|scope| {
        let first = scope.spawn(|| {
            member.partitions_blocking("/ingest", options.clone(), |_, term| {
                running.fetch_add(1, Ordering::SeqCst);
                wait_until(|| !term.is_held());
                // The job lingers, so that a partition that moved too early would be noticed.
                thread::sleep(Duration::from_millis(100));
                running.fetch_sub(1, Ordering::SeqCst);
            })
        });
        wait_until(|| running.load(Ordering::SeqCst) == 2);
        let second = other.partitions_blocking("/ingest", 2, |_, term| {
            term.put("/done", "yes").wait().map(|()| running.load(Ordering::SeqCst))
        });
        // The second member's job saw only one of the first member's two jobs. The other one had
        // returned before its partition moved.
        assert_eq!(second, Ok(1));
        member.close().wait().unwrap();
        assert_eq!(first.join().unwrap(), Err(Error::ServiceClosed));
    });
    assert_eq!(other.get("/done").wait(), Ok(value("yes")));
}

#[test]
fn a_stalled_planner_does_not_stop_the_others_from_taking_over() {
    on_member_and_remote(|mut sim| {
        let (service, starts) = (sim.service(sim.local), Log::new());
        let routes = sim.wait(service.follow_partitions("/ingest")).unwrap();
        // The first member claims all partitions, and is then never polled again.
        let mut stalled = service.partitions("/ingest", 12, |_, _| pending::<()>());
        sim.wait(async {
            tokio::select! {
                biased;
                _ = &mut stalled => unreachable!(),
                _ = service.sleep(SETTLE) => {}
            }
        });
        let _other = join(&mut sim, &service, "b", &starts);
        let plan = sim.wait(service.follow("/ingest/plan")).unwrap();
        // The plan has one line for each member, so a second line shows that the other member has
        // planned for two.
        sim.run_until(|| plan.latest().unwrap().contains(&b'\n'));
        // `shares` counts only the names `a` to `c`, so the unnamed stalled member still has all.
        assert_eq!(shares(&routes.latest()), [0; 3], "it keeps what it has claimed");
    });
}

#[test]
fn a_missing_permission_ends_the_call() {
    for (znode, right) in [("/ingest/plan", Rights::READ), ("/ingest/owners", Rights::CREATE)] {
        let mut sim = Sim::new(Access::Member);
        let (service, starts) = (sim.service(sim.local), Log::new());
        let first = join(&mut sim, &service, "a", &starts);
        sim.run_for(SETTLE);
        sim.wait(service.client().set_acl(&path(znode), acl_without(right), None)).unwrap();
        // The growth and the second member make the first read a new plan and give up partitions.
        sim.wait(service.grow_partitions("/ingest", 13)).unwrap();
        let _second = join(&mut sim, &service, "b", &starts);
        assert!(sim.join(first).unwrap_err().to_string().contains("permission denied"));
    }
}

#[test]
#[should_panic = "after the notice"]
fn a_late_panic_of_a_blocking_job_reaches_the_caller() {
    let (_cluster, member) = Members::single();
    let _ = member.partitions_blocking(
        "/ingest",
        Partitioning::new(1).notice(Duration::ZERO),
        |_, _| {
            drop(member.close());
            // The sleep lets the shutdown end the term, so that the panic comes after the notice.
            thread::sleep(Duration::from_millis(200));
            panic!("after the notice");
        },
    );
}

#[test]
fn a_shutdown_lets_a_job_finish_its_work_under_a_permit() {
    on_member_and_remote(|mut sim| {
        let (service, results) = (sim.service(sim.local), Log::new());
        let (jobs, log) = (service.clone(), results.clone());
        let job = move |_, term: Term| async move {
            while !term.is_stopping() {
                let result = jobs.semaphore("/limit", 1).run(|_| jobs.sleep(2 * SECOND)).await;
                log.push((result, term.is_held()));
            }
        };
        let member = sim.spawn(service.partitions("/ingest", 1, job));
        sim.run_for(SECOND);
        sim.wait(service.close()).unwrap();
        assert_eq!(sim.join(member), Err(Error::ServiceClosed));
        // The work under the permit has finished during the notice, with the partition still held.
        // The outer `Ok` is the semaphore's, and the inner one is that of `sleep`.
        assert_eq!(results.entries(), [(Ok(Ok(())), true)]);
    });
}
