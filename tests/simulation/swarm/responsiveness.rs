//! Checks that every call gets a response within a second while no fault is active. This includes
//! calls on a member that has just restarted and must first find its peers, and calls in flight on
//! a connection that breaks.
//!
//! For four seconds, each member gets a random call every 50 ms. Meanwhile, restarts of a follower
//! alternate with broken connections to the leader. A call that is lost in either must be repeated
//! at once, and not only after its timeout.

use std::time::Duration;

use crate::{
    base::{
        id::NodeId,
        op::{CreateMode, Filter},
        path::Path,
    },
    client::{Client, Completion, Error, Session},
    core::{node::Status, request::Consistency},
    sim::{Cluster, Rng, Violation},
};

/// A pending call.
struct Call {
    /// The machine on which the call was made.
    at: NodeId,
    /// The virtual time of the call.
    asked: Duration,
    /// The kind of call, for the message of a violation.
    what: &'static str,
    /// Polls for the response, which is an error if the outcome is unknown.
    answered: Box<dyn FnMut() -> Option<Result<(), Error>>>,
}

/// Makes every kind of call on these members, while restarting some followers, one at a time.
pub(super) fn check(
    cluster: &mut Cluster,
    live: &[NodeId],
    rng: &mut Rng,
) -> Result<(), Violation> {
    match cluster.run_until(QUIET_MAX, |cluster| is_quiet(cluster, live).then_some(())) {
        // The wait has timed out, because a member is waiting for an operator or for members that
        // are gone. The limits of this check do not apply then.
        Err(failure) if failure.check == "progress" => return Ok(()),
        quiet => quiet?,
    }
    let mut calls = Vec::new();
    let end = cluster.now() + ROUNDS * PAUSE;
    let mut next_restart = cluster.now();
    let mut next_break = cluster.now() + RESTARTS / 2;
    while cluster.now() < end || !calls.is_empty() {
        if cluster.now() >= next_restart && cluster.now() < end {
            next_restart += RESTARTS;
            if let Some(node) = restart(cluster, live, rng) {
                // The calls of that process have died with it.
                calls.retain(|call: &Call| call.at != node);
                cluster.run_for(2 * DOWN)?;
                // Call the member before it has heard from any peer.
                let now = cluster.now();
                let client = cluster.client(node).into_iter();
                calls.extend(
                    client.flat_map(|client| [(); 4].map(|()| submit(&client, (node, now), rng))),
                );
            }
        }
        if cluster.now() < end {
            // Connections break less often than `ANSWERED_MAX`, so that a call is lost only once,
            // and not on every retry.
            if cluster.now() >= next_break {
                next_break += RESTARTS;
                disconnect(cluster, live, &mut calls, rng)?;
            }
            for node in live {
                let client = cluster.client(*node);
                calls.extend(client.map(|client| submit(&client, (*node, cluster.now()), rng)));
            }
        }
        cluster.run_for(PAUSE)?;
        observe(cluster, &mut calls)?;
    }
    Ok(())
}

/// Returns whether all members closely follow one leader, are not waiting, and have noticed that
/// their disks have free space again.
fn is_quiet(cluster: &Cluster, live: &[NodeId]) -> bool {
    let leader = cluster.leader();
    let Some(Status { id, applied: newest, .. }) = leader.and_then(|node| cluster.status(node))
    else {
        return false;
    };
    live.iter().all(|node| {
        cluster.status(*node).is_some_and(|status| {
            let follows = status.leader == Some(id) && status.applied + LAG_MAX >= newest;
            follows && status.waiting.is_none() && !status.disk.is_full
        })
    })
}

/// Restarts a follower immediately, if a quorum remains. Only a follower whose disk is up to date
/// is chosen. Entries that it has applied but not written would have to be resent, possibly as a
/// snapshot, which could delay its responses.
fn restart(cluster: &mut Cluster, live: &[NodeId], rng: &mut Rng) -> Option<NodeId> {
    let voters = cluster.voters();
    let up = voters.iter().filter(|id| live.contains(id)).count();
    let leader = cluster.leader()?;
    // The leader knows the number of entries that each peer has not acknowledged, and which peers
    // are synced (up to date).
    let lags = cluster.node(leader)?.lags();
    let mut synced = cluster.status(leader)?.synced;
    // A member that has just installed a snapshot counts as synced, although the leader may be
    // about to drop the entries that it has not yet acknowledged.
    synced.retain(|member| lags[member] <= LAG_MAX);
    let synced = synced.into_iter().filter_map(|member| cluster.machine_of(member));
    let followers: Vec<NodeId> = synced.filter(|node| live.contains(node)).collect();
    // Without this follower, the running voters must still be a majority.
    if 2 * (up.max(1) - 1) <= voters.len() || followers.is_empty() {
        return None;
    }
    let node = followers[rng.below(followers.len() as u64) as usize];
    cluster.crash(node, None, DOWN);
    Some(node)
}

/// Makes a call on a random follower, and breaks its connection to the leader within a millisecond,
/// so that the request or its response may be lost.
fn disconnect(
    cluster: &mut Cluster,
    live: &[NodeId],
    calls: &mut Vec<Call>,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let node = live[rng.below(live.len() as u64) as usize];
    let leader = cluster.leader();
    let client = cluster.client(node);
    let Some((leader, client)) = leader.filter(|leader| *leader != node).zip(client) else {
        return Ok(());
    };
    calls.push(submit(&client, (node, cluster.now()), rng));
    cluster.run_for(rng.between(Duration::ZERO, Duration::from_millis(1)))?;
    cluster.disconnect(node, leader);
    Ok(())
}

/// Makes a random call on machine `at`, at the time `asked`.
fn submit(client: &Client, (at, asked): (NodeId, Duration), rng: &mut Rng) -> Call {
    let path: Path = format!("/calm-{at}").parse().expect("valid");
    fn waits<T: 'static>(mut call: Completion<T>) -> Box<dyn FnMut() -> Option<Result<(), Error>>> {
        Box::new(move || Some(call.try_take()?.map(drop)))
    }
    let (what, answered) = match rng.below(5) {
        0 => ("a write", waits(client.set(&path, "", None))),
        1 => ("a creation", waits(client.create(&path, "", CreateMode::Persistent))),
        2 => ("a read", waits(client.exists(&path, Consistency::Linearizable))),
        3 => ("a watch", waits(client.watch(Filter::Node(path), None))),
        _ => ("a session", session(client.open_session(TTL))),
    };
    Call { at, asked, what, answered }
}

/// Opens a session, and closes it again.
fn session(mut opening: Completion<Session>) -> Box<dyn FnMut() -> Option<Result<(), Error>>> {
    let mut closing = None;
    Box::new(move || {
        if closing.is_none() {
            match opening.try_take()? {
                Ok(session) => closing = Some(session.close()),
                Err(error) => return Some(Err(error)),
            }
        }
        Some(closing.as_mut()?.try_take()?.map(drop))
    })
}

/// Removes the calls that have ended. Fails if one is late or has an error. An error of the
/// operation itself, such as a missing znode, counts as a response.
fn observe(cluster: &Cluster, calls: &mut Vec<Call>) -> Result<(), Violation> {
    let now = cluster.now();
    let mut late = None;
    // A removal that was requested earlier may take effect only now. The calls on a machine whose
    // member is no longer in the membership need no response.
    if let Some(status) = cluster.leader().and_then(|id| cluster.status(id)) {
        calls.retain(|call| {
            cluster.machine(call.at).is_some_and(|own| own.entry(&status).is_some())
        });
    }
    calls.retain_mut(|call| match (call.answered)() {
        None if now - call.asked > ANSWERED_MAX => {
            late = Some(format!("{} at member {} has no response", call.what, call.at));
            false
        }
        None => true,
        Some(Err(error)) if error.op().is_none() => {
            late = Some(format!("{} at member {}: {error}", call.what, call.at));
            false
        }
        Some(_) => false,
    });
    late.map_or(Ok(()), |why| Err(cluster.violation("calm", why)))
}

/// The highest sum of a round trip and a commit for which the limits below hold. Slower runs skip
/// this check.
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(10);
/// The TTL of the sessions, which are closed at once.
const TTL: Duration = Duration::from_secs(2);
/// The time allowed for restarted members to catch up.
const QUIET_MAX: Duration = Duration::from_secs(10);
/// The maximum lag of a follower, in entries. A greater lag may require a snapshot.
const LAG_MAX: u64 = 16;
/// The time that a process takes to restart.
const DOWN: Duration = Duration::from_millis(1);
/// The interval between two rounds of calls.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of rounds of calls, which take four seconds in all.
const ROUNDS: u32 = 80;
/// The interval between two restarts, and between two broken connections.
const RESTARTS: Duration = Duration::from_millis(1_300);
/// The time in which every call must get its response.
const ANSWERED_MAX: Duration = Duration::from_secs(1);
