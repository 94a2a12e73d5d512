//! A `Lifecycle` stops its servers, its jobs and its member in order, and shuts down only at the
//! signal.
//!
//! The signal stands for SIGTERM. `NEVER` is a time that no test reaches, so a test fails at
//! `DEADLINE` if the code waits for it.
//!
//! A task that fails causes no shutdown, because the process will restart and must remain a member.

use std::{future::pending, io, sync::Arc, time::Duration};

use quorate::{Member, service::Schedule};
use quorate_anchors::{Lifecycle, RunError};
use testkit::wait::{DEADLINE, NEVER};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

#[tokio::test]
async fn the_signal_stops_the_servers_then_the_jobs_and_then_the_member() {
    let member = start().await;
    let (signal, mut lifecycle) = with_signal();
    let (events, mut received) = mpsc::unbounded_channel();
    lead(&member, &mut lifecycle, events.clone());
    assert_eq!(received.recv().await, Some("leading"));
    let handler = Arc::clone(&member);
    lifecycle.serve(|stopping| async move {
        stopping.await;
        // A shutdown that did not wait would refuse this lock.
        sleep(Duration::from_millis(200)).await;
        handler.lock("/order").acquire().await?.release().await?;
        events.send("request finished")?;
        anyhow::Ok(())
    });

    signal.send(()).unwrap();
    run(lifecycle, &member).await.unwrap();
    assert_eq!(received.try_recv(), Ok("request finished"));
    assert_eq!(received.try_recv(), Ok("progress saved"));
    assert!(!is_running(&member).await);
}

#[tokio::test]
async fn a_failed_job_gives_the_others_notice_but_causes_no_shutdown() {
    let member = start().await;
    let (_signal, mut lifecycle) = with_signal();
    let (events, mut received) = mpsc::unbounded_channel();
    lead(&member, &mut lifecycle, events);
    assert_eq!(received.recv().await, Some("leading"));
    // The error must name the place of the `spawn`, which is the next line.
    let place = format!("{}:{}:", file!(), line!() + 1);
    lifecycle.spawn(async { Err::<(), _>(anyhow::anyhow!("refused").context("no database")) });

    let message = run(lifecycle, &member).await.unwrap_err().to_string();
    assert!(message.contains(&place), "{message}");
    assert!(message.ends_with("has failed: no database: refused"), "{message}");
    assert_eq!(received.try_recv(), Ok("progress saved"));
    assert!(is_running(&member).await);
}

#[tokio::test]
async fn any_end_of_a_job_or_a_server_is_an_error_without_a_shutdown() {
    async fn panics() -> io::Result<()> {
        panic!("out of tea")
    }
    type Spawn = fn(&mut Lifecycle);
    // Each case adds one task, and has a part of the reason that `run` must report.
    let cases: [(Spawn, &str); 4] = [
        (|lifecycle| lifecycle.spawn(async { io::Result::Ok(()) }), "has returned"),
        (|lifecycle| lifecycle.serve(|_| async { io::Result::Ok(()) }), "has returned"),
        (|lifecycle| lifecycle.spawn(panics()), "has panicked: out of tea"),
        (|lifecycle| lifecycle.serve(|_| panics()), "has panicked: out of tea"),
    ];
    for (spawn, expected) in cases {
        let member = start().await;
        let (_signal, mut lifecycle) = with_signal();
        spawn(&mut lifecycle);
        let error = run(lifecycle, &member).await.unwrap_err();
        assert!(matches!(&error, RunError::TaskEnded { why, .. } if why.contains(expected)));
        assert!(is_running(&member).await);
    }
}

#[tokio::test]
async fn the_error_that_a_job_returns_is_reported_with_its_causes() {
    let member = start().await;
    let (_signal, mut lifecycle) = with_signal();
    let job = async |_| Err::<(), _>(anyhow::anyhow!("refused").context("no database"));
    lifecycle.spawn(member.lead("/leader", job));
    let message = run(lifecycle, &member).await.unwrap_err().to_string();
    assert!(message.contains("has failed: no database: refused"), "{message}");
}

#[tokio::test]
async fn a_job_that_ignores_its_long_notice_does_not_delay_the_exit_after_a_failure() {
    let member = start().await;
    let (_signal, mut lifecycle) = with_signal();
    let (events, mut received) = mpsc::unbounded_channel();
    // The job never ends, and its notice outlasts the test.
    let times = Schedule::every(Duration::from_secs(1)).notice(NEVER);
    lifecycle.spawn(member.schedule("/report", times, move |_, _| async move {
        events.send("running").unwrap();
        pending::<()>().await
    }));
    assert_eq!(received.recv().await, Some("running"));
    lifecycle.spawn(async { Err::<(), _>("no database") });
    let message = run(lifecycle, &member).await.unwrap_err().to_string();
    // The lifecycle has stopped waiting for the job, and adds that the jobs move only when their
    // session expires.
    assert!(message.contains("no database; the jobs move only when"), "{message}");
}

#[tokio::test]
async fn a_signal_during_the_stop_after_a_failure_still_causes_the_shutdown() {
    let member = start().await;
    let (signal, mut lifecycle) = with_signal();
    lifecycle.spawn(async { Err::<(), _>("no database") });
    lifecycle.serve(|stopping| async move {
        stopping.await;
        signal.send(()).map_err(|()| "the lifecycle is gone")
    });
    let message = run(lifecycle, &member).await.unwrap_err().to_string();
    assert!(message.ends_with("no database"), "{message}");
    assert!(!is_running(&member).await);
}

#[tokio::test]
async fn a_server_that_fails_after_the_signal_is_reported_after_the_shutdown() {
    let member = start().await;
    let mut lifecycle = Lifecycle::until(async {}).drain_timeout(NEVER);
    lifecycle.serve(|stopping| async {
        stopping.await;
        Err::<(), _>("cannot flush")
    });
    let message = run(lifecycle, &member).await.unwrap_err().to_string();
    assert!(message.ends_with("cannot flush"), "{message}");
    assert!(!is_running(&member).await);
}

#[tokio::test]
async fn tasks_that_never_end_do_not_prevent_the_shutdown() {
    let member = start().await;
    let mut lifecycle = Lifecycle::until(async {}).drain_timeout(Duration::from_millis(10));
    lifecycle.serve(|_| pending::<io::Result<()>>());
    lifecycle.spawn(pending::<io::Result<()>>());
    run(lifecycle, &member).await.unwrap();
    assert!(!is_running(&member).await);
}

#[tokio::test]
async fn a_service_without_tasks_waits_for_the_signal() {
    let member = start().await;
    let (signal, lifecycle) = with_signal();
    let owner = Arc::clone(&member);
    let running = tokio::spawn(async move { run(lifecycle, &owner).await });
    sleep(Duration::from_millis(200)).await;
    // The sleep has given a lifecycle that ends too early the time to do so.
    assert!(!running.is_finished());
    signal.send(()).unwrap();
    running.await.unwrap().unwrap();
    assert!(!is_running(&member).await);
}

/// Starts a member that is a cluster of its own, and whose session never expires.
async fn start() -> Arc<Member> {
    let member = Member::standalone().session_ttl(NEVER).start().expect("it needs no resources");
    member.ready().await.expect("it elects itself");
    Arc::new(member)
}

/// Returns the sender of the signal, and a lifecycle that runs until it is sent.
fn with_signal() -> (oneshot::Sender<()>, Lifecycle) {
    let (signal, received) = oneshot::channel();
    let lifecycle = Lifecycle::until(async { received.await.expect("the test keeps the sender") });
    (signal, lifecycle.drain_timeout(NEVER))
}

/// Spawns a leader that writes through its term when it gets notice.
fn lead(member: &Member, lifecycle: &mut Lifecycle, events: mpsc::UnboundedSender<&'static str>) {
    lifecycle.spawn(member.lead("/leader", move |term| {
        let events = events.clone();
        async move {
            events.send("leading").expect("the test keeps the receiver");
            term.stopping().await;
            term.put("/progress", "saved").await.expect("the term lasts through the notice");
            events.send("progress saved").expect("the test keeps the receiver");
        }
    }));
}

async fn run(lifecycle: Lifecycle, member: &Member) -> Result<(), RunError> {
    timeout(DEADLINE, lifecycle.run(member)).await.expect("the lifecycle ends")
}

async fn is_running(member: &Member) -> bool {
    member.health_async().await.alive.is_ok()
}
