//! Makes the loops of all members slow and irregular, and checks that an abandoned session expires
//! neither early nor late, and that the leader stays.
//!
//! An application that runs a member on its own loop may do other work between two turns. Here a
//! pause of the machine stands for that work.

use std::time::Duration;

use super::progress::Bounds;
use crate::{
    base::id::NodeId,
    sim::{Cluster, Rng, Violation},
};

/// The loops, each of which does other work between its turns.
struct Loops<'a> {
    /// The machines whose loops are slow.
    live: &'a [NodeId],
    /// The longest pause between two turns.
    work_max: Duration,
    rng: &'a mut Rng,
}

/// Opens a session on the leader, abandons it, and measures when it expires. Does nothing unless
/// there is a leader, and all voters are in `live` and none is being removed.
pub(super) fn check(
    cluster: &mut Cluster,
    live: &[NodeId],
    bounds: Bounds,
    rng: &mut Rng,
) -> Result<(), Violation> {
    cluster.run_for(bounds.catch_up())?;
    let is_steady = |voter: &NodeId| live.contains(voter) && !cluster.is_leaving(*voter);
    let leader = cluster.leader().filter(|_| cluster.voters().iter().all(is_steady));
    let Some((leader, client)) = leader.zip(leader.and_then(|id| cluster.client(id))) else {
        return Ok(());
    };
    let term = |cluster: &Cluster| cluster.status(cluster.leader()?).map(|status| status.term);
    let first_term = term(cluster);
    let work_max = rng.between(WORK_MAX / 2, WORK_MAX);
    let mut loops = Loops { live, work_max, rng };

    let asked_at = cluster.now();
    let mut opening = client.open_session(TTL);
    let opened = loops.run_until(cluster, PATIENCE, |_| opening.try_take())?;
    let Some(Ok(session)) = opened else {
        return Err(cluster.violation("slow turns", format!("no session opens: {opened:?}")));
    };
    // `leave` stops the keep-alives without closing the session.
    let lease = session.leave().session.lease();
    let opened_at = cluster.now();
    let is_gone = |cluster: &Cluster| cluster.view(leader)?.lease(lease).is_none().then_some(());
    // The expiry may be late by a renewal interval (the 500 ms for which the leader collects
    // keep-alives), by the time for which the leader postpones expiries after a delay (1 s), and by
    // seven slow turns for the renewal, the proposal and its commit.
    let late_max = Duration::from_millis(500 + 1_000) + 7 * work_max + bounds.call();
    let ended = loops.run_until(cluster, TTL + late_max, is_gone)?;
    let why = if term(cluster) != first_term {
        format!("member {leader} was deposed by turns that are at most {work_max:?} apart")
    } else if ended.is_none() {
        format!("a session of {TTL:?} lives after {:?}", cluster.now() - opened_at)
    } else if cluster.now() < asked_at + TTL {
        format!("a session of {TTL:?} has expired after {:?}", cluster.now() - asked_at)
    } else {
        return cluster.run_for(bounds.catch_up());
    };
    Err(cluster.violation("slow turns", why))
}

impl Loops<'_> {
    /// Runs the cluster until `done` has a result, at most for `limit`.
    fn run_until<T>(
        &mut self,
        cluster: &mut Cluster,
        limit: Duration,
        mut done: impl FnMut(&Cluster) -> Option<T>,
    ) -> Result<Option<T>, Violation> {
        let end = cluster.now() + limit;
        while cluster.now() < end {
            let now = cluster.now();
            for id in self.live {
                let machine = cluster.machine_mut(*id);
                if let Some(machine) = machine.filter(|machine| machine.paused_until + STEP <= now)
                {
                    machine.paused_until = now + self.rng.between(Duration::ZERO, self.work_max);
                }
            }
            cluster.run_for(STEP)?;
            if let Some(result) = done(cluster) {
                return Ok(Some(result));
            }
        }
        Ok(None)
    }
}

/// The longest pause of any run. Together with the heartbeat interval and the syncs of a turn, it
/// stays below the election timeout.
const WORK_MAX: Duration = Duration::from_millis(300);
/// The least time for which a loop takes turns, between two pieces of other work.
const STEP: Duration = Duration::from_millis(5);
/// The TTL of the abandoned session.
const TTL: Duration = Duration::from_secs(6);
/// The time to wait for the session to open: the request timeout of 10 s, and a margin.
const PATIENCE: Duration = Duration::from_secs(11);
