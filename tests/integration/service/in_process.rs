//! Standalone members, test clusters, and stopping a member from async code.
//!
//! These are real members in real time. `#[tokio::test]` runs all tasks on one thread, so a call
//! that blocked it would keep the jobs from ending.

use std::{future::pending, time::Instant};

use quorate::{
    Member,
    client::Error,
    member::{MemberError, TestCluster},
    service::Service,
};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

use super::fixture::{DEADLINE, LONG_TTL, Members};

/// Gives each member of a test cluster timeouts that a busy machine does not reach. The first
/// parameter is the index of the member.
fn patient(_: usize, builder: quorate::member::Builder) -> quorate::member::Builder {
    builder.session_ttl(LONG_TTL).configure(fixtures::cluster::patient)
}

/// Spawns a job that holds `/lock` until it is dropped, and waits until it runs.
async fn hold_lock(service: &Service) -> JoinHandle<Result<(), Error>> {
    let (started, has_started) = oneshot::channel();
    let job = tokio::spawn(service.with_lock("/lock", move |_| {
        started.send(()).unwrap();
        pending()
    }));
    has_started.await.unwrap();
    job
}

#[tokio::test]
async fn shutdown_lets_jobs_on_the_same_thread_end_and_hands_over() {
    let cluster = TestCluster::start_with(3, patient).await.unwrap();
    assert_eq!(cluster.members().len(), 3);
    let member = cluster.member(0);
    let job = hold_lock(member.service()).await;
    let shutdown = member.shutdown();
    // The member still serves while the job has its notice.
    assert_eq!(member.put("/during-the-notice", "").await, Ok(()));
    shutdown.await.unwrap();
    assert!(member.put("/late", "").await.is_err());
    assert!(job.is_finished());
    // The lock is free, although the TTL outlasts the test. If the shutdown had kept the job from
    // being polled, it would have left the session to expire.
    timeout(DEADLINE, hold_lock(cluster.member(1).service())).await.unwrap();
    // A second shutdown succeeds too.
    member.shutdown().await.unwrap();
}

#[test]
fn shutdown_can_be_waited_for_and_is_not_cancelled_by_a_drop() {
    let member = Member::standalone().start().unwrap();
    member.shutdown().wait().unwrap();
    assert!(member.health().alive.is_err());

    let member = Member::standalone().start().unwrap();
    drop(member.shutdown());
    testkit::wait::until("the stop", || member.health().alive.is_err());
}

#[test]
fn a_standalone_member_keeps_its_data_only_in_a_directory() {
    let data = tempfile::tempdir().unwrap();
    // Each case has the data directory, if any, and the value that a restart finds.
    for (directory, expected) in [(None, None), (Some(data.path()), Some("12".into()))] {
        let start = || {
            let since = Instant::now();
            // The member must lead at once. If it waited for this election timeout of more than
            // eight minutes, its requests would fail.
            let builder = Member::standalone().configure(|config| config.election_ticks(10_000));
            let builder = directory.into_iter().fold(builder, |builder, it| builder.data(it));
            let member = builder.start().unwrap();
            let value = member.get("/price").wait().unwrap();
            println!("first read after {:?}, in {directory:?}", since.elapsed());
            (member, value)
        };
        let (member, value) = start();
        assert_eq!(value, None);
        member.put("/price", "12").wait().unwrap();
        // A standalone member has no socket.
        assert_eq!(member.transport().local_addr().port(), 0);
        drop(member);
        assert_eq!(start().1, expected);
    }
}

#[test]
fn a_standalone_member_refuses_addresses_and_the_data_of_a_cluster() {
    let refused = [
        ("listen", Member::standalone().listen("127.0.0.1:0")),
        ("advertise", Member::standalone().advertise("a:1")),
        ("founders", Member::standalone().founders(["a:1"])),
        ("seeds", Member::standalone().seeds(["a:1"])),
    ];
    for (name, builder) in refused {
        let error = builder.start().unwrap_err();
        assert!(matches!(error, MemberError::InProcess { option } if option == name), "{error}");
    }
    assert!(matches!(Member::standalone().data("").start(), Err(MemberError::NoDirectory)));

    let (cluster, _founder) = Members::single();
    let data = tempfile::tempdir().unwrap();
    // A learner of another cluster leaves its store in `data`, which overrides the fixture's
    // directory that the empty string names.
    let learner = cluster.builder("").data(data.path()).start().unwrap();
    learner.put("/price", "12").wait().unwrap();
    drop(learner);
    let error = Member::standalone().data(data.path()).start().unwrap_err();
    assert!(matches!(error, MemberError::Store(_)), "{error}");
}

#[tokio::test]
async fn a_test_cluster_keeps_its_data_across_restarts() {
    let cluster = TestCluster::start_with(3, patient).await.unwrap();
    let remote = Service::new(cluster.connect().start().unwrap());
    remote.put("/price", "12").await.unwrap();
    for index in 0..3 {
        cluster.stop(index).await.unwrap();
    }
    assert!(cluster.member(0).get("/price").await.is_err());
    // Two of the three are a quorum.
    for index in 0..2 {
        cluster.restart(index).await.unwrap();
    }
    assert_eq!(cluster.member(1).get("/price").await.unwrap(), Some("12".into()));

    let running = cluster.member(0);
    let job = hold_lock(running.service()).await;
    // The restart of a running member stops it first, which ends its job.
    let restarted = cluster.restart(0).await.unwrap();
    assert!(job.await.unwrap().is_err() && running.health().alive.is_err());
    restarted.put("/price", "13").await.unwrap();
    assert_eq!(remote.get("/price").await.unwrap(), Some("13".into()));
}

#[tokio::test]
async fn dropping_a_test_cluster_stops_its_members_without_blocking() {
    let cluster = TestCluster::start_with(1, patient).await.unwrap();
    let member = cluster.member(0);
    let job = hold_lock(member.service()).await;
    drop(cluster);
    // The member waits for the job, which this thread has not polled yet.
    let has_stopped =
        || matches!(member.health().check_alive(), Err(quorate::driver::Unhealthy::Stopped(_)));
    assert!(!has_stopped());
    assert!(job.await.unwrap().is_err());
    testkit::wait::until("the stop", has_stopped);
}

#[test]
fn the_size_of_a_test_cluster_is_checked() {
    for count in [0, 8, usize::MAX] {
        let error = TestCluster::start(count).wait().unwrap_err();
        assert!(matches!(error, MemberError::ClusterSize { actual, max: 7 } if actual == count));
    }
}
