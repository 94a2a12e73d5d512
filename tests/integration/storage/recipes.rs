//! Recipes continue from the znodes that `tests/stores/common/mod.rs` left behind.
//!
//! That writer has added 41 to the counter, reserved the ids 1 to 100, raised the semaphore's limit
//! to 3, completed the barrier's rounds 0 and 1, and grown the group to 4 partitions. The tests in
//! the sibling modules `releases` and `member_directories` call these checks.

use std::{
    future::pending,
    time::{Duration, SystemTime},
};

use quorate::{
    Error, Service,
    service::{Partitioning, Schedule, Term},
};
use tokio::{select, sync::mpsc, try_join};

/// Uses each recipe whose state outlives its users. Where the store still has the writer's claims,
/// the calls wait until those have expired.
pub(crate) async fn check_persistent_state(service: &Service) -> Result<(), Error> {
    assert_eq!(service.counter("/recipes/counter").add(1).await?, 42);
    let id = service.ids("/recipes/ids", 100).next().await?;
    if service.client().status().await?.predecessors.is_empty() {
        assert_eq!(id, 101);
    } else {
        assert!(id > 1 << 40, "the ids have not jumped in a restore: {id}");
    }

    // The writer has stored the fencing token with which it held the lock.
    let old_token = service.get("/recipes/token").await?.expect("the stored token");
    let old_token: u64 = String::from_utf8_lossy(&old_token).parse().expect("a number");
    let token = |term: Term| async move { term.token().as_u64() };
    assert!(service.with_lock("/recipes/lock", token).await? > old_token);

    // The stored limit of 3 overrides the 1 that the callers name, so three nested permits are
    // granted.
    let permit = || service.semaphore("/recipes/semaphore", 1);
    let innermost = |_| permit().run(|_| async {});
    permit().run(|_| permit().run(innermost)).await???;

    // A barrier returns the number of its round. Its stored size is 2, and another size is refused.
    let arrive = || service.barrier("/recipes/barrier", 2);
    assert_eq!(try_join!(arrive(), arrive())?, (2, 2));
    let resized = service.barrier("/recipes/barrier", 3).await;
    assert!(matches!(resized, Err(Error::Conflict { .. })), "{resized:?}");

    // The stored number of partitions also overrides the one that the caller names.
    let partitioning = Partitioning::new(2).address("new");
    let own = service.partitions("/recipes/partitions", partitioning, |_, _| pending::<()>());
    let routes = service.follow_partitions("/recipes/partitions").await?;
    let all_owned = async {
        while routes.latest().iter().filter(|(_, owner)| *owner == "new").count() < 4 {
            routes.changed().await?;
        }
        Ok(())
    };
    select! {
        ended = own => panic!("the partitions ended: {ended:?}"),
        owned = all_owned => owned,
    }
}

/// Takes over the election, the read-write lock and the schedule, which were stored with claims.
pub(crate) async fn check_takeover(service: &Service) -> Result<(), Error> {
    let leader = service.lead_with("/recipes/leader", "new", |_| async {
        service.follow_leader("/recipes/leader").await.map(|leader| leader.latest())
    });
    assert_eq!(leader.await?, Some("new".into()));
    service.write_lock("/recipes/shared").run(|_| async {}).await?;

    // `last` has the last due time, in big-endian milliseconds. With the writer's interval, the
    // first run must be the one that follows it, however old, because an at-least-once schedule
    // catches up on missed runs.
    let last = service.get("/recipes/schedule/last").await?.expect("the time of the last run");
    let last_ms = u64::from_be_bytes(last[..].try_into().expect("8 bytes"));
    let interval = Duration::from_secs(2);
    let (sender, mut runs) = mpsc::unbounded_channel();
    let job = move |due, _| async move { sender.send(due).expect("the receiver outlives the job") };
    let first = select! {
        ended = service.schedule("/recipes/schedule", Schedule::every(interval), job) => {
            panic!("the schedule ended: {ended:?}")
        }
        due = runs.recv() => due,
    };
    assert_eq!(first, Some(SystemTime::UNIX_EPOCH + Duration::from_millis(last_ms) + interval));
    Ok(())
}
