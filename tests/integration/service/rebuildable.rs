//! What works, and what is refused, where the application has listed no subtree as rebuildable.

use std::{
    convert::Infallible,
    time::{Duration, SystemTime},
};

use fixtures::cluster::patient;
use quorate::{
    Client, Error, Member, Service, Term,
    error::SubmitError,
    member::MemberError,
    service::{FailurePolicy, Schedule},
};
use tokio::{sync::mpsc, time::sleep};

/// Runs `check` on a member and on a remote client.
fn on_each_client(check: impl AsyncFn(Service)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    for is_remote in [false, true] {
        let data = tempfile::tempdir().unwrap();
        let builder = Member::builder("pods").data(data.path()).listen("127.0.0.1:0");
        let builder = builder.founders(["127.0.0.1:0"]).found_at_once(true).configure(patient);
        let member = builder.rebuildable(&[]).start().unwrap();
        let service = if is_remote {
            Service::new(Client::connect([member.transport().local_addr()]).start().unwrap())
        } else {
            Service::clone(&member)
        };
        runtime.block_on(check(service));
    }
}

/// Waits for a znode that a recipe creates in the background, where it ignores a refusal.
async fn await_znode(service: &Service, path: &str) {
    let creation = async {
        while service.get(path).await.unwrap().is_none() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(testkit::wait::DEADLINE, creation).await.expect(path);
}

#[test]
fn values_are_refused_with_both_remedies() {
    on_each_client(async |service| {
        let lock = service.lock("/lock").acquire().await.unwrap();
        for result in [
            service.put("/a", "1").await,
            lock.term().put("/a", "1").await,
            service.create("/a", "1").await.map(drop),
            service.update("/a", |_| "1").await.map(drop),
            service.counter("/a").add(1).await.map(drop),
            service.put_with_ttl("/a", "1", Duration::from_secs(60)).await,
        ] {
            let error = result.unwrap_err();
            assert_eq!(error, Error::Submit(SubmitError::NotRebuildable { path: "/a".into() }));
            let text = error.to_string();
            assert!(text.contains("list it") && text.contains("founders with disks"), "{text}");
        }
        assert!(lock.term().is_held());
        assert_eq!(service.get("/a").await, Ok(None));
    });
}

#[test]
fn recipes_and_their_limits_need_no_subtree() {
    on_each_client(async |service| {
        service.semaphore("/pool", 1).acquire().await.unwrap().release().await.unwrap();
        service.set_semaphore_limit("/pool", 2).await.unwrap();
        service.set_semaphore_limit("/new-pool", 2).await.unwrap();
        service.barrier("/barrier", 1).await.unwrap();
        service.ids("/ids", 1).next().await.unwrap();
        let registration = service.register("/instances", "old").await.unwrap();
        registration.update("new").await.unwrap();

        let (owned, mut owners) = mpsc::unbounded_channel();
        let own = |partition, term: Term| {
            owned.send(partition).unwrap();
            async move { term.stopping().await }
        };
        let grow = async {
            assert_eq!(owners.recv().await, Some(0));
            service.grow_partitions("/shards", 2).await.unwrap();
            assert_eq!(owners.recv().await, Some(1));
        };
        tokio::select! {
            ended = service.partitions("/shards", 1, own) => panic!("{ended:?}"),
            () = grow => {}
        }
    });
}

#[test]
fn schedules_keep_their_records_and_obey_operators() {
    on_each_client(async |service| {
        let (ran, mut runs) = mpsc::unbounded_channel::<SystemTime>();
        let job = |due, _| {
            ran.send(due).unwrap();
            async {}
        };
        let operate = async {
            let due = runs.recv().await.unwrap();
            for record in ["/job/quorate-runs", "/job/quorate-outcomes"] {
                await_znode(&service, record).await;
            }
            let control = service.schedule_control("/job");
            control.pause().await.unwrap();
            control.resume().await.unwrap();
            control.run(due).await.unwrap();
            while runs.recv().await != Some(due) {}
        };
        let schedule = Schedule::every(Duration::from_secs(1));
        tokio::select! {
            ended = service.schedule("/job", schedule, job) => panic!("{ended:?}"),
            () = operate => {}
        }
    });
}

#[test]
fn the_last_failure_of_a_job_is_recorded() {
    on_each_client(async |service| {
        let service = service.with_failure_policy(FailurePolicy::restart(|_| {}));
        let job = |term: Term| async move {
            term.fail("broken");
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            ended = service.lead("/leader", job) => panic!("{ended:?}"),
            () = await_znode(&service, "/leader.quorate-failure") => {}
        }
    });
}

#[test]
fn an_invalid_subtree_fails_the_start() {
    let started = Member::standalone().rebuildable(&["cache"]).start();
    assert!(matches!(started, Err(MemberError::Subtree(_))), "{started:?}");
}
