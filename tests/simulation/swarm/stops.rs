//! Checks that a voter gets the permission to stop exactly if a quorum remains without it.
//!
//! One voter, the *asker*, asks repeatedly while more and more of the others fail. Only one voter
//! may have the permission at a time.

use std::{
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::progress::Bounds;
use crate::{
    base::id::NodeId,
    sim::{Cluster, Rng, Violation},
};

/// Asks voters for the permission, with all of them up, with one more than a quorum, and with a
/// bare quorum.
pub(super) fn check(
    cluster: &mut Cluster,
    live: &[NodeId],
    bounds: Bounds,
    rng: &mut Rng,
) -> Result<(), Violation> {
    cluster.run_for(bounds.catch_up())?;
    let mut others = cluster.voters();
    let count = others.len();
    // The expected decisions hold only if this check controls which voters are down.
    if !others.iter().all(|voter| live.contains(voter) && !cluster.is_leaving(*voter)) {
        return Ok(());
    }
    let asker = others.swap_remove(rng.below(count as u64) as usize);
    // The number of voters that can be down without the loss of the quorum.
    let spare = (count - 1) / 2;
    if spare > 0 {
        if let Err(why) = ask(cluster, asker, bounds)? {
            let why = format!("{asker} may not stop, although all {count} voters are up: {why}");
            return Err(cluster.violation("stops", why));
        }
        if ask(cluster, others[0], bounds)?.is_ok() {
            let why = format!("{asker} and {} both have permission to stop", others[0]);
            return Err(cluster.violation("stops", why));
        }
    }
    // `spare` of the other voters fail, in two steps. Once those in `first` are down, the quorum
    // can still lose one voter, so the asker may stop. Once `last` has failed too, it may not.
    let (last, first) =
        others[..spare].split_last().map_or((None, &[][..]), |(last, first)| (Some(*last), first));
    // They must stay down for the two decisions that follow and the waits before those, which this
    // time covers generously.
    for other in first {
        cluster.crash(*other, None, 4 * DECISION_MAX + 2 * bounds.catch_up());
    }
    if !first.is_empty() {
        cluster.run_for(LAG + bounds.catch_up())?;
        if let Err(why) = ask(cluster, asker, bounds)? {
            let why = format!("{asker} may not stop, although a quorum of {count} remains: {why}");
            return Err(cluster.violation("stops", why));
        }
    }
    let leader = cluster.leader().filter(|leader| *leader != asker && Some(*leader) != last);
    match (last, leader.filter(|_| rng.chance(500_000))) {
        // If the leader is neither the asker nor `last`, then in half of the runs (500,000 in a
        // million) `last` is only cut off from the leader. It still responds to the asker, but gets
        // no entries, and so must not count for the quorum.
        (Some(last), Some(leader)) => {
            cluster.cut(leader, last);
            cluster.run_for(LAG + bounds.catch_up())?;
        }
        (Some(last), None) => cluster.crash(last, None, 2 * DECISION_MAX),
        (None, _) => {}
    }
    // The refusal must not depend on the time since the failure.
    cluster.run_for(rng.between(Duration::ZERO, Duration::from_secs(2)))?;
    if ask(cluster, asker, bounds)?.is_ok() {
        let why = format!("{asker} may stop, although {spare} other of {count} voters have failed");
        return Err(cluster.violation("stops", why));
    }
    cluster.heal();
    cluster.run_for(bounds.catch_up())
}

/// Returns the decision on one request of `voter`. The inner error is the reason for a refusal.
fn ask(
    cluster: &mut Cluster,
    voter: NodeId,
    bounds: Bounds,
) -> Result<Result<(), String>, Violation> {
    let machine = cluster.machine(voter).expect("a live voter has a machine");
    let Some(mut request) = machine.may_stop() else { return Ok(Err("it is down".to_owned())) };
    cluster.run_until(DECISION_MAX + bounds.call(), |_| {
        match request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(decision) => Some(decision),
            Poll::Pending => None,
        }
    })
}

/// The request timeout of 10 s, within which `may_stop` decides, and a margin.
const DECISION_MAX: Duration = Duration::from_secs(12);
/// The time after which a voter without entries is known to lag, and a silent leader is replaced.
const LAG: Duration = Duration::from_secs(3);
