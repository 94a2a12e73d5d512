//! Directed scenarios for rules of a member and its local clients that random faults rarely test.
//!
//! Each scenario arranges the situation in which one rule matters, and checks the guarantee that an
//! application relies on. If that situation does not arise, it reports a violation of `"setup"` or
//! `"progress"` and does not pass.

use std::time::Duration;

use futures_util::FutureExt;
use quorate::{
    Error, NodeId, Path, Service,
    internal::operating::{Eviction, evict},
    options::Limits,
    sim::{Builder, Cluster, Violation},
    tree::{CreateMode, List, Op, Txn},
};

/// Checks that a write that was applied is never reported as having had no effect, even if its
/// session ends before the response arrives (docs/design/requests.md, "When a snapshot is
/// installed").
pub(super) fn end_session_with_unanswered_write(seed: u64) -> Result<(), Violation> {
    let (mut cluster, [leader, follower, other]) = start(with_short_log(seed))?;
    let client = cluster.client(follower).expect("no member crashes");
    let mut opening = client.open_session(TTL);
    let session = succeed(&mut cluster, "opening a session", || opening.try_take())?;

    // The write reaches the leader, but the follower does not learn that it has committed.
    cluster.cut_one_way(leader, follower);
    cluster.cut(other, follower);
    let written = path("/written");
    let mut write = session.create(&written, "", CreateMode::Persistent);
    cluster.run_until(WAIT_MAX, |cluster| cluster.view(leader)?.stat(&written).ok()?)?;

    // Without its keep-alives, the session expires.
    cluster.cut(leader, follower);
    cluster.run_until(WAIT_MAX, |cluster| (cluster.status(leader)?.sessions == 0).then_some(()))?;

    // The log would give the follower the result of the write. A snapshot does not, because the
    // cached responses were dropped with the session.
    overflow_log(&mut cluster, leader)?;
    if let Some(result) = write.try_take() {
        let why = format!("the write returned {result:?} while its member was cut off");
        return Err(cluster.violation(SETUP, why));
    }
    cluster.heal();

    match cluster.run_until(WAIT_MAX, |_| write.try_take())? {
        Ok(_) => Err(cluster.violation(SETUP, "the response to the write was not lost")),
        Err(error) if !error.outcome_unknown() => {
            let why = format!("{written} was created, but its write failed definitely: {error}");
            Err(cluster.violation("unknown outcome", why))
        }
        Err(_) if session.over().is_none() => {
            Err(cluster.violation(SETUP, "the write failed before the session ended"))
        }
        Err(_) => Ok(()),
    }
}

/// Checks that an eviction passes a lock to the next contender only after its holder has stopped
/// relying on it, even if the holder is cut off (docs/design/operating.md, "Eviction").
pub(super) fn evict_isolated_holder(seed: u64) -> Result<(), Violation> {
    let (mut cluster, [leader, holder, successor]) = start(Cluster::builder().seed(seed))?;
    let lock = path("/lock");
    let [mut locking, mut waiting] = [holder, successor].map(|node| {
        let client = cluster.client(node).expect("no member crashes");
        Service::with_ttl(client, TTL).lock(&lock).acquire()
    });
    let guard = succeed(&mut cluster, "locking", || (&mut locking).now_or_never())?;
    let term = guard.term();

    // The holder's claim is the only child until the successor joins the queue.
    let claim = cluster.run_until(WAIT_MAX, |cluster| {
        let page = cluster.view(leader)?.list(&List::of(lock.clone())).ok()?;
        page.children.first()?.path(&lock).ok()
    })?;
    cluster.run_until(WAIT_MAX, |cluster| {
        assert!((&mut waiting).now_or_never().is_none(), "the lock is held");
        (cluster.view(successor)?.stat(&lock).ok()??.children == 2).then_some(())
    })?;

    // A holder that saw the deletion of its claim would give up the lock at once.
    cluster.cut(holder, leader);
    cluster.cut(holder, successor);
    let evictor = cluster.client(leader).expect("no member crashes");
    let evictions = vec![Eviction::Place(claim.clone(), term.token())];
    let mut eviction = evict(&evictor, evictions, term.ttl());
    cluster.run_until(WAIT_MAX, |cluster| {
        cluster.view(leader)?.stat(&claim).ok()?.is_none().then_some(())
    })?;
    if !term.is_held() {
        return Err(cluster.violation(SETUP, "the holder gave up the lock before its eviction"));
    }

    let next_guard =
        succeed(&mut cluster, "locking after the eviction", || (&mut waiting).now_or_never())?;
    if term.is_held() {
        let why = format!(
            "member {successor} acquired {lock} with token {}, while the evicted member {holder} \
             still held it with token {}",
            next_guard.term().token(),
            term.token(),
        );
        return Err(cluster.violation("mutual exclusion", why));
    }
    if succeed(&mut cluster, "the eviction", || eviction.try_take())? == 0 {
        return Err(cluster.violation(SETUP, "the eviction did not find the claim"));
    }
    Ok(())
}

/// Checks that a lagging member catches up although chunks of its snapshot are lost
/// (docs/design/snapshots.md, "Transfer").
pub(super) fn interrupt_snapshot_transfer(seed: u64) -> Result<(), Violation> {
    // On a slow link, the transfer lasts long enough to be interrupted.
    let builder = with_short_log(seed).bandwidth(SLOW_LINK_BITS_PER_SECOND);
    let (mut cluster, [leader, follower, other]) = start(builder)?;
    let term = |cluster: &Cluster| cluster.status(leader).map(|status| status.term);
    let applied = |cluster: &Cluster| cluster.status(follower).map(|status| status.applied);
    let first_term = term(&cluster);

    cluster.cut(follower, leader);
    cluster.cut(follower, other);
    overflow_log(&mut cluster, leader)?;
    let applied_before = applied(&cluster);
    cluster.heal();
    cluster.run_for(PART_OF_TRANSFER)?;

    // A follower that is in contact with the leader, but applies nothing, is receiving a snapshot.
    let has_leader = cluster.status(follower).is_some_and(|status| status.leader == Some(leader));
    if !has_leader || applied(&cluster) != applied_before {
        return Err(cluster.violation(SETUP, "the follower is not receiving a snapshot"));
    }
    cluster.cut(follower, leader);
    cluster.run_for(OUTAGE)?;
    if applied(&cluster) != applied_before {
        return Err(cluster.violation(SETUP, "the outage did not interrupt the transfer"));
    }
    cluster.heal();

    cluster.run_for(WAIT_MAX)?;
    if applied(&cluster) == applied_before {
        let why = format!("member {follower} has no snapshot {WAIT_MAX:?} after chunks were lost");
        return Err(cluster.violation("catch-up", why));
    }
    // A new leader would offer a snapshot of its own, and so hide a transfer that is stuck.
    if term(&cluster) != first_term {
        return Err(cluster.violation(SETUP, "the leader changed during the transfer"));
    }
    cluster.run_until(WAIT_MAX, |cluster| cluster.agree(&[leader, follower]).then_some(()))
}

/// Checks that a value that was put into a container outlasts the container's grace period
/// (docs/design/tree.md, "Put and delete if present").
///
/// The swarm puts values only into the containers of recipes. Those are transient, so they have no
/// grace period, and stay once they have a value.
pub(super) fn put_into_container(seed: u64) -> Result<(), Violation> {
    let (mut cluster, [leader, ..]) = start(Cluster::builder().seed(seed))?;
    let client = cluster.client(leader).expect("no member crashes");
    let written = path("/written");
    let unwritten = path("/unwritten");
    for container in [&written, &unwritten] {
        // The grace period begins with the deletion of the last child.
        let child = path(&format!("{container}/child"));
        let mut write = client.create(container, "", CreateMode::Container);
        succeed(&mut cluster, "creating a container", || write.try_take())?;
        let mut write = client.create(&child, "", CreateMode::Persistent);
        succeed(&mut cluster, "creating its child", || write.try_take())?;
        let mut write = client.delete(&child, None);
        succeed(&mut cluster, "deleting its child", || write.try_take())?;
    }
    let mut put = client.txn(Txn::new(Op::Put { path: written.clone(), data: "value".into() }));
    succeed(&mut cluster, "the put", || put.try_take())?;

    cluster.run_for(Limits::default().container_grace + WAIT_MAX)?;
    let view = cluster.view(leader).expect("no member crashes");
    if !matches!(view.stat(&unwritten), Ok(None)) {
        return Err(cluster.violation(SETUP, "the container without a value was not deleted"));
    }
    if !matches!(view.stat(&written), Ok(Some(_))) {
        let why = format!("the value of {written} disappeared without a delete");
        return Err(cluster.violation("durability", why));
    }
    Ok(())
}

/// Returns a builder for a cluster in which a member soon needs a snapshot if it lags.
fn with_short_log(seed: u64) -> Builder {
    Cluster::builder().seed(seed).config(|config| {
        let mut limits = Limits::default();
        limits.log_tail_bytes_max = LOG_BYTES;
        limits.snapshot_chunk_bytes = CHUNK_BYTES;
        config.limits(limits)
    })
}

/// Starts three members without random faults. Returns the leader, followed by the others.
fn start(builder: Builder) -> Result<(Cluster, [NodeId; 3]), Violation> {
    let mut cluster = builder.nodes(3).build().expect("the limits are valid");
    cluster.run_for(STARTUP)?;
    let leader = cluster.run_until(WAIT_MAX, |cluster| cluster.leader())?;
    let mut followers = cluster.nodes();
    followers.retain(|node| *node != leader);
    Ok((cluster, [leader, followers[0], followers[1]]))
}

/// Writes much more than the leader's log retains, so that a member that is cut off needs a
/// snapshot.
fn overflow_log(cluster: &mut Cluster, leader: NodeId) -> Result<(), Violation> {
    let client = cluster.client(leader).expect("no member crashes");
    for number in 0..STATE_BYTES / VALUE_BYTES {
        let filler = path(&format!("/filler-{number}"));
        let mut write = client.create(&filler, vec![0; VALUE_BYTES], CreateMode::Persistent);
        succeed(cluster, "filling the log", || write.try_take())?;
    }
    Ok(())
}

/// Runs the cluster until `poll` returns the result of `step`, which must be a success.
fn succeed<T>(
    cluster: &mut Cluster,
    step: &str,
    mut poll: impl FnMut() -> Option<Result<T, Error>>,
) -> Result<T, Violation> {
    let result = cluster.run_until(WAIT_MAX, |_| poll())?;
    result.map_err(|error| cluster.violation(SETUP, format!("{step} failed: {error}")))
}

fn path(text: &str) -> Path {
    text.parse().expect("the paths of the scenarios are valid")
}

/// The check that fails if a scenario cannot arrange its situation.
const SETUP: &str = "setup";
/// The time in which the members found the cluster and elect a leader.
const STARTUP: Duration = Duration::from_secs(3);
/// The limit on each wait. It is several times what any step needs.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Much less than the request timeout, so that a session expires before its write times out.
const TTL: Duration = Duration::from_secs(3);
const LOG_BYTES: usize = 4 << 10;
const CHUNK_BYTES: usize = 1 << 10;
const VALUE_BYTES: usize = 1 << 10;
const STATE_BYTES: usize = 64 << 10;
/// At this rate, a snapshot of `STATE_BYTES` takes four seconds.
const SLOW_LINK_BITS_PER_SECOND: u64 = 128 << 10;
/// Enough for a transfer on the slow link to begin, but not to finish.
const PART_OF_TRANSFER: Duration = Duration::from_millis(1_500);
/// Enough for the chunks in flight to be lost.
const OUTAGE: Duration = Duration::from_secs(1);
