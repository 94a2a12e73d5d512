//! Members that are dropped: during their shutdown, or by the thread that polls their jobs.
//!
//! A drop waits for the member's jobs to end, which would deadlock on the thread that must poll
//! them. Most tests therefore run on a runtime with one thread, and fail by hanging. Jobs report
//! their progress on the channel `steps`.

use futures_util::FutureExt as _;
use testkit::log::LogCapture;
use tokio::{runtime, sync::mpsc};

use super::{
    anchored::{InMemory, builder},
    *,
};
use crate::service::{Schedule, Term};

fn one_thread() -> runtime::Runtime {
    runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn dropping_a_member_does_not_cancel_its_shutdown_and_nothing_warns() {
    let (world, anchor, log) = (World::new(&[]), InMemory::default(), LogCapture::default());
    one_thread().block_on(async {
        let mut all = Vec::new();
        for dir in ["1", "2", "3"] {
            // The calls to the anchor need this thread.
            let builder =
                world.builder(dir, "127.0.0.1:0").anchor(anchor.clone(), tokio::spawn, &["/"]);
            // The first member stops last, and then waits for a successor for half of its patience.
            // A lower patience keeps that wait short.
            let patience = if all.is_empty() { Duration::from_secs(16) } else { DEADLINE };
            let member = builder.leave_on_stop(patience).logger(log.logger()).start().unwrap();
            member.ready().await.unwrap();
            all.push(member);
        }
        until("all vote", || (members(&all[0]) == (3, 3)).then_some(()));

        while let Some(member) = all.pop() {
            let shutdown = member.shutdown();
            drop(member);
            shutdown.await.unwrap();
        }
    });
    assert!(anchor.record.lock().as_ref().unwrap().contains("state closed"));
    // The empty prefix selects all records.
    let levels = log.levels_of("");
    assert!(!levels.iter().any(|level| level.is_at_least(slog::Level::Warning)), "{}", log.text());
}

#[test]
fn a_shutdown_that_nothing_awaits_does_not_block_the_thread_of_its_anchor() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    one_thread().block_on(async {
        let start = |dir| {
            world
                .builder(dir, "127.0.0.1:0")
                .anchor(anchor.clone(), tokio::spawn, &["/"])
                .start()
                .unwrap()
        };
        let first = start("1");
        first.put("/value", "kept").await.unwrap();
        drop(first.shutdown());
        drop(first);
        assert_eq!(start("2").get("/value").await, Ok(Some("kept".into())));
    });
}

#[test]
fn an_instance_that_has_left_keeps_one_old_store_and_cannot_revive_its_cluster() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    let first = builder(&world, "1", &anchor).start().unwrap();
    first.put("/old", "").wait().unwrap();
    for _ in 0..3 {
        let second = builder(&world, "2", &anchor).start().unwrap();
        ready(&[&second]);
        // Nothing else waits for this shutdown, so dropping the member must.
        drop(second.shutdown());
        drop(second);
        until("it has left", || (members(&first) == (1, 1)).then_some(()));
    }
    let has = |name| world.data.path().join("2").join(name).exists();
    // A store has a `MANIFEST`. Each departure has moved the store to `set-aside-1`, in place of
    // the previous one.
    assert_eq!(["MANIFEST", "set-aside-1/MANIFEST", "set-aside-2"].map(has), [false, true, false]);

    drop(first);
    // With the record deleted, any data that the instance had kept could found a cluster.
    *anchor.record.lock() = None;
    assert_eq!(builder(&world, "2", &anchor).start().unwrap().get("/old").wait(), Ok(None));
}

#[test]
fn a_member_does_not_wait_for_jobs_that_only_its_dropping_thread_could_poll() {
    // The last two kinds are schedules: one whose run is in progress, and one between two runs.
    for kind in ["lead", "lock", "partitions", "run", "idle schedule"] {
        one_thread().block_on(async {
            let member = Member::standalone().start().unwrap();
            let (step, mut steps) = mpsc::unbounded_channel();
            let job = move |term: Term| {
                step.send(()).unwrap();
                async move {
                    if kind != "idle schedule" {
                        term.stopping().await;
                    }
                }
            };
            // With this notice, a drop that waited for the run would never end.
            let schedule = Schedule::every(Duration::from_secs(1)).notice(NEVER);
            tokio::spawn(match kind {
                "lead" => member.lead("/job", job).boxed(),
                "lock" => member.with_lock("/job", job).boxed(),
                "partitions" => member.partitions("/job", 2, move |_, term| job(term)).boxed(),
                _ => member.schedule("/job", schedule, move |_, term| job(term)).boxed(),
            });
            steps.recv().await.unwrap();

            let service = member.service().clone();
            assert!(service.jobs_need_this_thread(), "{kind}");
            assert!(!thread::spawn(move || service.jobs_need_this_thread()).join().unwrap());
            drop(member);
        });
    }
}

#[test]
fn a_call_that_owns_its_member_can_be_dropped_by_a_thread_that_has_never_polled_it() {
    // The first job of the call takes the member, so dropping the call drops the member. `other` is
    // a job that still runs then, and that no thread polls any more.
    for kind in ["lead", "lock", "partitions", "run"] {
        let member = Member::standalone().start().unwrap();
        let service = member.service().clone();
        let member = Arc::new(Mutex::new(Some(member)));
        let (step, mut steps) = mpsc::unbounded_channel();
        let job = move |owns_member: bool| {
            let member = if owns_member { member.lock().take() } else { None };
            step.send(()).unwrap();
            async move {
                let _member = member;
                std::future::pending::<()>().await;
            }
        };
        // With this notice, a drop that waited for the run would never end.
        let schedule = || Schedule::every(Duration::from_secs(1)).notice(NEVER);
        let other_job = job.clone();
        let other = service.schedule("/other", schedule(), move |_, _| other_job(false));
        let call = match kind {
            "lead" => service.lead("/job", move |_| job(true)).boxed(),
            "lock" => service.with_lock("/job", move |_| job(true)).boxed(),
            "partitions" => service.partitions("/job", 1, move |_, _| job(true)).boxed(),
            _ => service.schedule("/job", schedule(), move |_, _| job(true)).boxed(),
        };

        let mut calls = (call, other);
        one_thread().block_on(async {
            // Polls both calls until both jobs have started.
            for _ in 0..2 {
                tokio::select! {
                    _ = &mut calls.0 => unreachable!(),
                    _ = &mut calls.1 => unreachable!(),
                    _ = steps.recv() => {}
                }
            }
        });
        let dropping = thread::spawn(move || drop(calls));
        until(kind, || dropping.is_finished().then_some(()));
    }
}

#[test]
fn a_job_on_another_thread_keeps_its_notice_beside_one_that_cannot_be_polled() {
    one_thread().block_on(async {
        let member = Member::standalone().start().unwrap();
        let (step, mut steps) = mpsc::unbounded_channel();
        let job = move |term: Term| async move {
            step.send(()).unwrap();
            term.stopping().await;
            // The job takes a part of its notice to finish, and must keep its lock meanwhile.
            thread::sleep(Duration::from_millis(600));
            assert!(term.is_held());
            step.send(()).unwrap();
        };
        tokio::spawn(member.with_lock("/here", job.clone()));
        let elsewhere = member.with_lock("/elsewhere", job);
        let elsewhere = thread::spawn(|| elsewhere.wait());
        for _ in 0..2 {
            steps.recv().await.unwrap();
        }
        drop(member);
        // A job that has seen its notice may have returned early, so the call of its lock fails.
        elsewhere.join().unwrap().expect_err("it has seen its notice");
        steps.try_recv().expect("it has finished");
    });
}

#[test]
fn the_job_of_a_member_that_is_dropped_during_its_shutdown_can_finish() {
    one_thread().block_on(async {
        let member = Member::standalone().start().unwrap();
        let (step, mut steps) = mpsc::unbounded_channel();
        tokio::spawn(member.with_lock("/lock", move |term| async move {
            step.send(()).unwrap();
            term.stopping().await;
            step.send(()).unwrap();
        }));
        steps.recv().await.unwrap();
        let shutdown = member.shutdown();
        drop(member);
        shutdown.await.unwrap();
        steps.try_recv().expect("it has finished");
    });
}

#[test]
fn an_address_that_the_listener_cannot_serve_is_a_warning() {
    let (world, log) = (World::new(&[]), LogCapture::default());
    let builder = builder(&world, "1", &InMemory::default()).logger(log.logger());
    // The instance listens on an IPv4 address, but advertises an IPv6 one.
    drop(builder.advertise("[::1]:0").start().unwrap());
    assert_eq!(log.levels_of("other instances cannot connect"), [slog::Level::Warning]);
}
