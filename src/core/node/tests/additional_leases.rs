//! Tests of additional leases (docs/design/sessions.md, "Leases"), and of the number of entries
//! needed to renew and expire many of them.
//!
//! The TTL of a lease is 2 s, or 40 ticks. The holder's deadline is 99% of the TTL, which allows
//! for clock drift. In the calls of `keep_alive`, the number after the session is the epoch.

use testkit::length;

use super::{
    leases::{LeaseKind, Subject, TTL, check_random_faults},
    *,
};
use crate::{
    base::{id::LeaseId, op::LeaseStat},
    core::command::{CommandBatch, Entry, KeepAlive},
};

/// A TTL with which a session outlasts the test without keep-alives.
pub(super) const LONG: Duration = Duration::from_secs(3_600);

/// Grants a lease with the write `seq` of `session`.
pub(super) fn grant(cluster: &mut Cluster, at: NodeId, session: SessionId, seq: u64) -> LeaseId {
    let txn = Op::Grant { ttl: TTL }.into();
    let ticket = cluster.submit_seq(at, session, seq, txn).expect("taken");
    cluster.settle();
    match cluster.reply(at, ticket) {
        Ok(Outcome::Granted { lease, ttl: TTL }) => lease,
        other => panic!("{other:?}"),
    }
}

fn keep_alive(cluster: &mut Cluster, at: NodeId, session: SessionId, epoch: u64, lease: LeaseId) {
    cluster.submit(at, Request::KeepLeaseAlive { session, epoch, lease });
}

/// Returns each deadline that the member has reported for an additional lease.
pub(super) fn renewals(cluster: &Cluster, at: NodeId) -> Vec<Duration> {
    let outputs = cluster.outputs[&at].iter();
    outputs
        .filter_map(|output| match output {
            Output::LeaseRenewed { until, .. } => Some(*until),
            _ => None,
        })
        .collect()
}

/// Performs a linearizable read in `session`, and returns its response.
fn look(cluster: &mut Cluster, at: NodeId, session: SessionId, op: ReadOp) -> Output {
    let consistency = Consistency::Linearizable;
    let read = Read { caller: Caller::Session(session), op, consistency };
    let ticket = cluster.node(at).read(read).expect("taken");
    cluster.settle();
    cluster.answer(at, ticket).expect("answered").clone()
}

fn stat(cluster: &mut Cluster, at: NodeId, session: SessionId, lease: LeaseId) -> LeaseStat {
    match look(cluster, at, session, ReadOp::Lease(lease)) {
        Output::Read { result: Ok(ReadOutcome::Lease(stat)), .. } => stat,
        other => panic!("{other:?}"),
    }
}

fn lives(cluster: &Cluster, at: NodeId, lease: LeaseId) -> bool {
    cluster.nodes[&at].namespace.lease(lease).is_some()
}

#[test]
fn a_lease_deadline_counts_from_the_committed_keep_alive() {
    let mut cluster = Cluster::elected(3);
    let subject = Subject::open(&mut cluster, LeaseKind::Granted);
    subject.check_deadline_after_a_lost_keep_alive(&mut cluster);
    let Subject { at, session, lease, .. } = subject;
    let told = Output::LeaseEnded { session, epoch: 1, lease };
    assert!(cluster.outputs[&at].contains(&told));
    assert_eq!(cluster.nodes[&at].status().sessions, 1, "its session lives on");
    // Ended and unknown leases are refused immediately.
    let node = cluster.node(at);
    let gone = node.submit(Request::KeepLeaseAlive { session, epoch: 1, lease });
    assert_eq!(gone, Err(SubmitError::NoLease { session, lease }));
    // The session's own lease is renewed only by `Request::KeepAlive`.
    let lease = session.lease();
    let own = node.submit(Request::KeepLeaseAlive { session, epoch: 1, lease });
    assert_eq!(own, Err(SubmitError::NoLease { session, lease }));
}

#[test]
fn no_granted_lease_ends_early_and_each_ends() {
    // The tests use 24 seeds if they run at full length.
    for seed in 1..=length::pick(6, 24) {
        check_random_faults(LeaseKind::Granted, seed);
    }
}

/// A keep-alive that the old leader did not log is resent to the new one immediately, and the
/// remaining time is unchanged.
#[test]
fn a_new_leader_keeps_the_remaining_time_of_a_lease() {
    let mut cluster = Cluster::elected(3);
    let old = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, LONG).session;
    let (lease, other) = (grant(&mut cluster, at, session, 1), grant(&mut cluster, at, session, 2));
    // Use up most of the TTL of both leases. Only `lease` then gets a keep-alive.
    cluster.run(30);
    let left = stat(&mut cluster, at, session, other).remaining;
    // 0.5 s are left, but the replicated clock may be a renewal interval behind.
    assert!(left < Duration::from_millis(1_100), "{left:?}");
    keep_alive(&mut cluster, at, session, 1, lease);
    let sent = cluster.now;
    cluster.settle();
    assert!(renewals(&cluster, at).is_empty(), "it is held, and not in the log");
    let new = (1..=3).map(id).find(|&it| it != old && it != at).expect("a third");
    cluster.node(old).transfer_leader(new).expect("a voter");
    cluster.settle();
    assert_eq!(cluster.leader(), Some(new));
    let now = stat(&mut cluster, at, session, other).remaining;
    assert!(now <= left, "nothing is armed anew: {now:?} of {left:?}");
    // The new leader logs the resent keep-alive within this time.
    cluster.run(25);
    assert_eq!(renewals(&cluster, at), [sent + TTL.mul_f64(0.99)]);
    // `other` gets no keep-alive, so it expires by the end of this run.
    cluster.run(12);
    assert!(lives(&cluster, at, lease) && !lives(&cluster, at, other));
}

#[test]
fn a_lease_outlives_a_move_of_its_session_and_ends_with_it() {
    let mut cluster = Cluster::elected(3);
    let (at, leader) = (follower(&cluster), cluster.leader().expect("elected"));
    let session = cluster.open_session(at, 1, TTL).session;
    let lease = grant(&mut cluster, at, session, 1);
    let txn = create_as("/mine", CreateMode::Leased(lease));
    cluster.submit_seq(at, session, 2, txn).expect("taken");
    keep_alive(&mut cluster, at, session, 1, lease);
    cluster.run(12);
    let secret = Secret::from_bytes([1; 16]);
    cluster.submit(leader, attach(session, secret, 5));
    cluster.run(1);
    let node = cluster.node(at);
    let moved = node.submit(Request::KeepLeaseAlive { session, epoch: 1, lease });
    assert_eq!(moved, Err(SubmitError::NotAttached { session, epoch: 1 }));
    // Keep both alive on the new member for more than two TTLs.
    for _ in 0..12 {
        cluster.run(8);
        keep_alive(&mut cluster, leader, session, 5, lease);
        cluster.submit(leader, Request::KeepAlive { session, epoch: 5, acked: 0 });
    }
    // The loop has spanned about nine renewal intervals, so this bound is loose.
    assert!(renewals(&cluster, leader).len() > 5);
    assert!(cluster.exists(at, "/mine"));
    let stat = stat(&mut cluster, leader, session, lease);
    assert_eq!((stat.session, stat.nodes, stat.ttl), (session, 1, TTL));
    let owned = look(&mut cluster, leader, session, ReadOp::Owned { lease, after: None });
    let paths = vec!["/mine".parse().expect("valid")];
    let page = Ok(ReadOutcome::Owned(crate::base::op::Owned { paths, resume: None }));
    assert!(matches!(owned, Output::Read { result, .. } if result == page));
    // A session cannot read the lease of another session.
    let other = cluster.open_session(leader, 2, LONG).session;
    let refused = look(&mut cluster, leader, other, ReadOp::Lease(lease));
    let no = Err(RequestError::Op(crate::base::op::OpError::NoLease { lease }));
    assert!(matches!(refused, Output::Read { result, .. } if result == no));
    // The session expires without its own keep-alives, even if the lease is kept alive.
    for _ in 0..12 {
        cluster.run(5);
        let _ = cluster.node(leader).submit(Request::KeepLeaseAlive { session, epoch: 5, lease });
    }
    assert!(cluster.nodes[&at].namespace.session(session).is_none());
    assert!(!lives(&cluster, at, lease) && !cluster.exists(at, "/mine"));
    cluster.assert_agreement();
}

/// The expiry is part of a snapshot, so this member never applies its entry.
#[test]
fn a_lease_that_ended_before_an_installed_snapshot_is_reported() {
    let mut cluster = super::snapshots::cluster();
    let (at, leader) = (follower(&cluster), cluster.leader().expect("elected"));
    let session = cluster.open_session(at, 1, LONG).session;
    let (ends, stays) = (grant(&mut cluster, at, session, 1), grant(&mut cluster, at, session, 2));
    keep_alive(&mut cluster, at, session, 1, ends);
    cluster.run(12);
    cluster.outputs.get_mut(&at).expect("runs").clear();
    cluster.lose = Box::new(move |frame| frame.to == at);
    for _ in 0..8 {
        // The keep-alives of `stays` are given directly to the leader, as if its holder had another
        // route.
        cluster.run(8);
        // A keep-alive is stale unless its number exceeds that of the earlier ones. The applied
        // index keeps growing, and the offset is arbitrary.
        let number = 1_000 + cluster.nodes[&leader].log.applied;
        let (lease, epoch, acked) = (Some(stays), 1, 0);
        let renewal = KeepAlive { session, lease, epoch, number, acked, short_ttl_us: None };
        cluster.node(leader).leadership.as_mut().expect("leads").hold_keep_alive(renewal);
    }
    // These writes push the expiry out of the leader's short log.
    super::snapshots::fill(&mut cluster, leader, "more", 100);
    assert!(!lives(&cluster, leader, ends) && lives(&cluster, leader, stays));
    assert!(lives(&cluster, at, ends), "it has heard nothing");
    cluster.lose = Box::new(|_| false);
    cluster.run(30);
    assert!(cluster.exists(at, "/more-99") && !lives(&cluster, at, ends));
    let told: Vec<_> =
        cluster.outputs[&at].iter().filter(|it| matches!(it, Output::LeaseEnded { .. })).collect();
    assert_eq!(told, [&Output::LeaseEnded { session, epoch: 1, lease: ends }]);
}

#[test]
fn a_revoked_lease_is_reported_before_its_reply() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, LONG).session;
    let (lease, other) = (grant(&mut cluster, at, session, 1), grant(&mut cluster, at, session, 2));
    keep_alive(&mut cluster, at, session, 1, lease);
    let txn = Txn::all([Op::Revoke { lease }, Op::Revoke { lease: other }]);
    let ticket = cluster.submit_seq(at, session, 3, txn).expect("taken");
    cluster.outputs.get_mut(&at).expect("runs").clear();
    cluster.run(12);
    let outputs = &cluster.outputs[&at];
    let ended = |lease| Output::LeaseEnded { session, epoch: 1, lease };
    assert_eq!(outputs[..2], [ended(lease), ended(other)]);
    assert!(matches!(outputs[2], Output::Reply { ticket: it, .. } if it == ticket));
    // The keep-alive that was held when the lease was revoked must not yield a deadline.
    assert!(renewals(&cluster, at).is_empty(), "nothing is promised any more");
    assert_eq!(cluster.nodes[&at].status().sessions, 1);
}

/// 10,000 sessions with a TTL of 10 s need at most two entries per second.
#[test]
#[ignore = "slow"]
fn keep_alives_of_ten_thousand_sessions_are_two_entries_a_second() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let ttl = Duration::from_secs(10);
    let open = |n: u64| open(Secret::from_bytes(u128::from(n).to_le_bytes()), ttl);
    let tickets: Vec<_> = (0..10_000).map(|n| cluster.submit(at, open(n))).collect();
    cluster.run(20);
    let mut sessions = Vec::new();
    for output in &cluster.outputs[&at] {
        if let Output::Session { result: Ok(session), .. } = output {
            sessions.push(session.session);
        }
    }
    assert_eq!(sessions.len(), tickets.len());
    let first = cluster.nodes[&at].status().last_index;
    cluster.outputs.get_mut(&at).expect("runs").clear();
    // Like a client, each session sends a keep-alive every third of its TTL, which is 3,333 ms, or
    // `each` ticks of 50 ms. The sessions are spread evenly over those ticks.
    let (seconds, each) = (20, 3_333 / 50);
    for tick in 0..seconds * 20 {
        for session in sessions.iter().skip(tick % each).step_by(each) {
            let (session, epoch, acked) = (*session, 1, 0);
            cluster.submit(at, Request::KeepAlive { session, epoch, acked });
        }
        cluster.run(1);
    }
    let entries = cluster.nodes[&at].status().last_index - first;
    // One more entry compares the members' states.
    assert!(entries <= 2 * seconds as u64 + 1, "{entries} in {seconds} s");
    let renewed = |it: &&Output| matches!(it, Output::Renewed { .. });
    let renewed = cluster.outputs[&at].iter().filter(renewed).count();
    // About 60,000 keep-alives were sent.
    assert!(renewed > 50_000, "{renewed}");
    assert_eq!(cluster.nodes[&at].status().sessions, 10_000, "and all of them live");
}

/// No entries are written once the last lease and session have ended.
#[test]
fn an_idle_cluster_whose_leases_have_ended_writes_nothing() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    grant(&mut cluster, at, session, 1);
    cluster.run(80);
    assert!(!cluster.nodes[&at].namespace.has_deadlines());
    // The last change is followed by one comparison of states, within 20 election timeouts.
    cluster.run(300);
    let (last, writes) = (cluster.nodes[&at].status().last_index, cluster.disks[&at].writes);
    cluster.run(200);
    assert_eq!(cluster.nodes[&at].status().last_index, last);
    assert_eq!(cluster.disks[&at].writes, writes);
}

/// Ten sessions are due at once. Each renewal interval expires at most four, earliest deadline
/// first, which together own no more than the six znodes that one session may own.
#[test]
fn piled_up_expiries_are_spread() {
    let limits = Limits { expiries_max: 4, ephemerals_max: 6, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    cluster.elect();
    let at = follower(&cluster);
    let mut sessions = Vec::new();
    for n in 1..=10 {
        let session = cluster.open_session(at, n, TTL).session;
        sessions.push(session);
        for node in 1..=if n <= 2 { 5 } else { 0 } {
            let txn = create_as(&format!("/n{n}-{node}"), CreateMode::Ephemeral);
            cluster.submit_seq(at, session, node, txn).expect("taken");
        }
    }
    cluster.settle();
    let last = cluster.disks[&at].entries.last().expect("some").index;
    cluster.run(100);
    assert_eq!(cluster.nodes[&at].status().sessions, 0);
    // `spread` has the number of expiries in each entry that has any.
    let mut spread = Vec::new();
    let mut ended = Vec::new();
    for entry in cluster.disks[&at].entries.iter().filter(|it| it.index > last) {
        let mut commands = match Entry::decode(entry.data.clone()) {
            Ok(entry) => entry.commands,
            Err(_) => continue,
        };
        let before = ended.len();
        while let Some(Ok(command)) = CommandBatch::next_command(&mut commands) {
            if let Command::Expire { lease } = command {
                ended.push(lease);
            }
        }
        spread.extend((ended.len() > before).then_some(ended.len() - before));
    }
    // The first two sessions own five znodes each, so they cannot share an entry.
    assert_eq!(spread, [1, 4, 4, 1], "two with five nodes, and four at a time");
    let expected: Vec<_> = sessions.iter().map(|it| it.lease()).collect();
    assert_eq!(ended, expected);
}
