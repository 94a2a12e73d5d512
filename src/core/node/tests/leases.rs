//! Tests of keep-alive acknowledgements and of replicated time (docs/design/sessions.md,
//! "Keep-alives").
//!
//! The holder's deadline is 99% of the TTL, which allows for clock drift. The replicated clock
//! counts microseconds, so a tick is 50,000.

use testkit::{
    length,
    random::{SplitMix, XorShift},
};

use super::*;
use crate::{base::id::LeaseId, core::wire::Body};

/// 40 ticks, which is the least TTL that the default limits allow.
pub(super) const TTL: Duration = Duration::from_secs(2);

/// Returns each deadline that the member has reported for a session.
fn renewals(cluster: &Cluster, at: NodeId) -> Vec<Duration> {
    let outputs = cluster.outputs[&at].iter();
    outputs
        .filter_map(|output| match output {
            Output::Renewed { until, .. } => Some(*until),
            _ => None,
        })
        .collect()
}

fn keep_alive(cluster: &mut Cluster, at: NodeId, session: SessionId) {
    cluster.submit(at, Request::KeepAlive { session, epoch: 1, acked: 0 });
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseKind {
    /// The lease of a session itself.
    Session,
    /// An additional lease of a session that outlasts the test.
    Granted,
}

/// The lease under test, whose holder is on a follower.
pub(super) struct Subject {
    kind: LeaseKind,
    pub(super) at: NodeId,
    pub(super) session: SessionId,
    pub(super) lease: LeaseId,
    /// The deadline that was promised before any keep-alive. The reply to a grant has none, so it
    /// is zero for an additional lease.
    until: Duration,
}

impl Subject {
    pub(super) fn open(cluster: &mut Cluster, kind: LeaseKind) -> Self {
        let at = follower(cluster);
        match kind {
            LeaseKind::Session => {
                let opened = cluster.open_session(at, 1, TTL);
                let session = opened.session;
                Self { kind, at, session, lease: session.lease(), until: opened.until }
            }
            LeaseKind::Granted => {
                let session = cluster.open_session(at, 1, additional_leases::LONG).session;
                // The grant is the session's write number 1.
                let lease = additional_leases::grant(cluster, at, session, 1);
                Self { kind, at, session, lease, until: Duration::ZERO }
            }
        }
    }

    /// The deadline must be based on the older, committed keep-alive, not on the dropped one.
    pub(super) fn check_deadline_after_a_lost_keep_alive(&self, cluster: &mut Cluster) {
        self.keep_alive(cluster);
        let sent = cluster.now;
        cluster.settle();
        // The leader holds this keep-alive for its next renewal, and the newer one is lost.
        cluster.run(4);
        self.keep_alive(cluster);
        cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
        cluster.run(10);
        let safe = TTL.mul_f64(0.99);
        assert_eq!(self.renewals(cluster), [sent + safe]);
        // The lease expires in the cluster, but not before that deadline.
        let mut ended = None;
        for _ in 0..60 {
            cluster.run(1);
            if ended.is_none() && !self.lives(cluster) {
                ended = Some(cluster.now);
            }
        }
        assert!(ended.expect("expires") >= sent + safe);
    }

    fn keep_alive(&self, cluster: &mut Cluster) {
        let Self { at, session, lease, .. } = *self;
        match self.kind {
            LeaseKind::Session => keep_alive(cluster, at, session),
            LeaseKind::Granted => {
                cluster.submit(at, Request::KeepLeaseAlive { session, epoch: 1, lease });
            }
        }
    }

    fn renewals(&self, cluster: &Cluster) -> Vec<Duration> {
        match self.kind {
            LeaseKind::Session => renewals(cluster, self.at),
            LeaseKind::Granted => additional_leases::renewals(cluster, self.at),
        }
    }

    fn lives(&self, cluster: &Cluster) -> bool {
        let node = &cluster.nodes[&self.at];
        match self.kind {
            LeaseKind::Session => node.status().sessions > 0,
            LeaseKind::Granted => node.namespace.lease(self.lease).is_some(),
        }
    }
}

/// Under random keep-alives, message loss, crashes and leadership transfers, a lease does not
/// expire before its TTL has passed since the last acknowledged keep-alive was sent. It expires
/// once the keep-alives stop.
pub(super) fn check_random_faults(kind: LeaseKind, seed: u64) {
    let mut random = XorShift(seed);
    let mut draw = move |n: u64| random.below(n);
    let mut cluster = Cluster::elected(3);
    let subject = Subject::open(&mut cluster, kind);
    let Subject { at, session, mut until, .. } = subject;
    let mut losses = SplitMix(seed);
    // One frame in eight is lost.
    cluster.lose = Box::new(move |_| losses.below(8) == 0);
    // The keep-alives and the changes of leader stop at this tick. The message loss goes on.
    let quiet_from = 60 + draw(100);
    // `lived` holds until the lease expires. `until` is the latest deadline reported to its holder.
    let mut lived = true;
    for tick in 0..400 {
        if lived && tick < quiet_from && draw(6) == 0 {
            subject.keep_alive(&mut cluster);
        }
        if tick < quiet_from && draw(25) == 0 {
            let leader = cluster.nodes.values().find(|node| node.is_leader());
            match leader.map(|node| node.config.id) {
                // The holder's member is never restarted, because that would detach the session.
                Some(leader) if leader != at && draw(2) == 0 => cluster.restart(leader),
                Some(leader) => {
                    let to = id(1 + draw(3));
                    let _ = cluster.node(leader).transfer_leader(to);
                }
                None => {}
            }
        }
        cluster.run(1);
        until = subject.renewals(&cluster).into_iter().fold(until, Duration::max);
        if lived && !subject.lives(&cluster) {
            lived = false;
            assert!(cluster.now >= until, "seed {seed}: {:?} before {until:?}", cluster.now);
        }
    }
    assert!(!lived, "seed {seed}: it ends once nobody keeps it alive");
    let has_session = cluster.nodes[&at].namespace.session(session).is_some();
    assert_eq!(has_session, kind == LeaseKind::Granted);
    cluster.lose = Box::new(|_| false);
    cluster.run(20);
    cluster.assert_agreement();
}

#[test]
fn a_deadline_counts_from_the_committed_keep_alive() {
    let mut cluster = Cluster::elected(3);
    let subject = Subject::open(&mut cluster, LeaseKind::Session);
    subject.check_deadline_after_a_lost_keep_alive(&mut cluster);
}

#[test]
fn no_lease_ends_early_and_each_ends() {
    // The number of seeds is 6 by default, and 39 if the tests run at full length.
    for seed in 1..=length::pick(6, 39) {
        check_random_faults(LeaseKind::Session, seed);
    }
}

/// The renewal of very many sessions is split into entries that every follower accepts.
#[test]
#[ignore = "slow"]
fn keep_alives_of_any_number_fit_into_frames() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, Duration::from_secs(60)).session;
    let before = cluster.nodes[&at].namespace.clock_us();
    // The large numbers give each keep-alive a long encoding.
    for n in 0..200_000 {
        let held = crate::core::command::KeepAlive {
            short_ttl_us: None,
            session: SessionId::new((1 << 55) + n).expect("valid"),
            lease: Some(LeaseId::new((1 << 54) + n).expect("valid")),
            epoch: 1 << 40,
            number: 1 << 40,
            acked: 1 << 40,
        };
        cluster.node(leader).leadership.as_mut().expect("leads").hold_keep_alive(held);
    }
    cluster.run(12);
    assert!(cluster.nodes[&at].namespace.clock_us() > before, "the clock moves");
    cluster.write(at, create("/a")).expect("commits go on");
    let refused: Vec<u64> = cluster.nodes.values().map(|it| it.status().refused_frames).collect();
    assert_eq!(refused, [0, 0, 0]);
    assert!(cluster.nodes[&at].namespace.session(session).is_some());
}

/// Commands that a follower forwards in one frame are split to fit the leader's entry size.
#[test]
fn forwarded_commands_are_split_into_entries_that_fit() {
    let limits = Limits { entry_bytes_max: 1 << 10, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    cluster.elect();
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let tickets: Vec<Ticket> = (1..=300)
        .map(|n| cluster.submit_seq(at, session, n, create(&format!("/n{n}"))).expect("taken"))
        .collect();
    cluster.run(3);
    for ticket in tickets {
        assert!(cluster.reply(at, ticket).is_ok());
    }
    let longest = cluster.disks[&at].entries.iter().map(|entry| entry.data.len()).max();
    // An entry may exceed the limit of 1,024 bytes for its commands by its header.
    assert!(longest.is_some_and(|bytes| bytes < 1_100), "{longest:?}");
}

/// A new leader does not know how much of its first tick passed before its election, so counting
/// that tick could advance the replicated clock too far.
#[test]
fn a_leaders_first_tick_does_not_count() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let clock = |cluster: &Cluster, member| cluster.nodes[&member].namespace.clock_us();
    keep_alive(&mut cluster, at, session);
    cluster.run(11);
    let before = clock(&cluster, leader);
    // Time that the leader has measured but not proposed is lost with the leadership.
    cluster.node(leader).transfer_leader(at).expect("a voter");
    cluster.settle();
    assert_eq!(cluster.leader(), Some(at));
    cluster.run(1);
    cluster.write(at, create("/a")).expect("written");
    let after = clock(&cluster, at);
    // The clock gains at most the 11 ticks of the run above, and not the new leader's first tick.
    assert!(after - before <= 11 * 50_000, "{}", after - before);
    let carried = after;
    cluster.write(at, create("/b")).expect("written");
    assert_eq!(clock(&cluster, at), carried, "no time has passed since the last entry");
    cluster.run(1);
    cluster.write(at, create("/c")).expect("written");
    assert_eq!(clock(&cluster, at), carried + 50_000, "its second tick counts");
}

/// A driver that was suspended for an hour ticks once, which counts as one tick interval.
#[test]
fn missed_ticks_are_not_made_up_for() {
    let mut cluster = Cluster::elected(1);
    let session = cluster.open_session(id(1), 1, TTL).session;
    cluster.run(20);
    let before = cluster.nodes[&id(1)].namespace.clock_us();
    cluster.now += Duration::from_secs(3_600);
    cluster.run(1);
    cluster.write(id(1), create("/a")).expect("written");
    // The clock gains at most the unproposed renewal interval before the pause, and one tick.
    assert!(cluster.nodes[&id(1)].namespace.clock_us() - before <= 11 * 50_000);
    assert!(cluster.nodes[&id(1)].namespace.session(session).is_some());
}

#[test]
fn the_clock_moves_while_a_deadline_exists_and_an_idle_cluster_writes_nothing() {
    let mut cluster = Cluster::elected(3);
    // The members compare their states once, within 200 ticks of the last change, which takes an
    // entry.
    cluster.run(200);
    let idle = cluster.disks[&id(1)].writes;
    let last = cluster.nodes[&id(1)].status().last_index;
    cluster.run(200);
    assert_eq!(cluster.nodes[&id(1)].status().last_index, last, "no deadline, no entry");
    assert_eq!(cluster.disks[&id(1)].writes, idle);
    let at = follower(&cluster);
    cluster.open_session(at, 1, Duration::from_secs(3_600));
    let last = cluster.nodes[&at].status().last_index;
    cluster.run(200);
    let entries = cluster.nodes[&at].status().last_index - last;
    // 200 ticks of 50 ms are 20 renewal intervals of 500 ms.
    assert!((18..=21).contains(&entries), "{entries}");
}

/// Transfers the leadership while a nearly expired lease has a keep-alive that is not yet logged.
/// Returns the new leader and the time at which the keep-alive was sent.
fn lost_keep_alive(cluster: &mut Cluster, at: NodeId, session: SessionId) -> (NodeId, Duration) {
    let old = cluster.leader().expect("elected");
    let new = (1..=3).map(id).find(|&it| it != old && it != at).expect("a third");
    let left_us = |cluster: &Cluster| {
        let node = &cluster.nodes[&old];
        let waiting = node.leadership.as_ref().expect("leads").unproposed_us;
        let deadline_us = node.namespace.session(session).expect("lives").deadline_us;
        deadline_us - node.namespace.clock_us() - waiting
    };
    // Wait until the session has at most two ticks left.
    while left_us(cluster) > 100_000 {
        cluster.run(1);
        // A write puts the elapsed time into the log, so that it is not lost with the leader.
        let path = crate::Path::root();
        cluster
            .write(old, Op::Set { path, data: Bytes::new(), version: None }.into())
            .expect("set");
    }
    keep_alive(cluster, at, session);
    cluster.settle();
    let state = cluster.nodes[&old].namespace.session(session).expect("lives");
    // `keep_alive` is the number of the session's last applied keep-alive, or 0 if there is none.
    assert_eq!(state.keep_alive, 0, "it is held, and not in the log");
    cluster.node(old).transfer_leader(new).expect("a voter");
    (new, cluster.now)
}

/// The *origin* of a keep-alive is the member through which its holder has sent it.
#[test]
fn an_origin_sends_its_newest_keep_alives_to_a_new_leader() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let (new, sent) = lost_keep_alive(&mut cluster, at, session);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(new));
    while cluster.now + TICK < sent + TTL.mul_f64(0.99) {
        cluster.run(1);
        assert!(cluster.nodes[&new].namespace.session(session).is_some(), "{:?}", cluster.now);
    }
    assert_eq!(renewals(&cluster, at), [sent + TTL.mul_f64(0.99)]);
    // The renewed TTL has passed, without a further keep-alive.
    cluster.run(40);
    assert!(cluster.nodes[&new].namespace.session(session).is_none());
}

/// The keep-alive that is resent to the new leader is lost too, but the next ones arrive in time.
#[test]
fn a_new_leader_expires_nothing_before_a_renewal_interval_after_its_first_commit() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let (new, _) = lost_keep_alive(&mut cluster, at, session);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(new));
    // In this time the leader's renewal is due once, and the deadline passes.
    cluster.run(12);
    let node = &cluster.nodes[&new];
    let deadline_us = node.namespace.session(session).expect("lives").deadline_us;
    assert!(node.namespace.clock_us() > deadline_us);
    cluster.lose = Box::new(|_| false);
    keep_alive(&mut cluster, at, session);
    cluster.run(12);
    assert!(cluster.nodes[&new].namespace.session(session).is_some());
    assert_eq!(renewals(&cluster, at).len(), 1);
}

/// The replicated clock stops while there is no leader, so the lease keeps its remaining time.
#[test]
fn a_lease_survives_an_outage_and_still_ends() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    cluster.run(20);
    for member in 1..=3 {
        cluster.kill(id(member));
    }
    cluster.now += Duration::from_secs(3_600);
    for member in 1..=3 {
        cluster.start(id(member));
    }
    let leader = cluster.elect();
    cluster.run(5);
    assert!(cluster.nodes[&leader].namespace.session(session).is_some(), "an outage ends nothing");
    // The session expires after its remaining time. The run also covers the renewal interval in
    // which a new leader expires nothing.
    cluster.run(80);
    assert!(cluster.nodes[&leader].namespace.session(session).is_none());
}

#[test]
fn ephemeral_nodes_end_with_their_session() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let txn = create_as("/mine", CreateMode::Ephemeral);
    cluster.submit_seq(at, session, 1, txn).expect("taken");
    cluster.run(2);
    assert!(cluster.exists(at, "/mine"));
    cluster.run(70);
    assert!(!cluster.exists(at, "/mine"));
    let ended = Output::Detached { session, epoch: 1, cause: Detach::Expired };
    assert!(cluster.outputs[&at].contains(&ended));
    let refused = cluster.submit_seq(at, session, 2, create("/late"));
    assert_eq!(refused, Err(SubmitError::NotAttached { session, epoch: 1 }));
}

/// The leader reaps due znodes in small batches, and advances the clock for them.
#[test]
fn containers_and_ttl_znodes_expire_on_replicated_time() {
    let container_grace = Duration::from_secs(1);
    let limits = Limits { container_grace, reaps_max: 2, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let at = follower(&cluster);
    for n in 0..5 {
        let mode = CreateMode::Ttl(Duration::from_secs(2));
        cluster.write(at, create_as(&format!("/t{n}"), mode)).expect("made");
    }
    cluster.write(at, create_as("/c", CreateMode::Container)).expect("made");
    cluster.write(at, create("/c/x")).expect("made");
    let delete =
        crate::base::op::Op::Delete { path: "/c/x".parse().expect("valid"), version: None };
    cluster.write(at, delete.into()).expect("deleted");
    let left = |cluster: &Cluster| (0..5).filter(|n| cluster.exists(at, &format!("/t{n}"))).count();
    // The container's grace period is 20 ticks, and the TTL is 40.
    cluster.run(19);
    assert!(cluster.exists(at, "/c") && left(&cluster) == 5, "nothing goes early");
    cluster.run(20);
    assert!(!cluster.exists(at, "/c"), "the grace, and an interval, are over");
    assert_eq!(left(&cluster), 5);
    // A new leader continues with the remaining time.
    cluster.kill(leader);
    cluster.elect();
    let mut seen = vec![left(&cluster)];
    for _ in 0..100 {
        cluster.run(1);
        let now = left(&cluster);
        if Some(&now) != seen.last() {
            seen.push(now);
        }
    }
    assert_eq!(seen, [5, 3, 1, 0], "at most two per batch");
    let applied = cluster.nodes[&at].status().applied;
    cluster.run(50);
    assert_eq!(cluster.nodes[&at].status().applied, applied, "an idle cluster writes nothing");
}

/// The limit that this test reaches is that of the leader's uncommitted entries, because no frame
/// arrives.
#[test]
fn a_leader_with_a_full_disk_makes_no_entries_and_loses_no_ticks() {
    let limits =
        Limits { uncommitted_bytes_max: 4_096, entry_bytes_max: 1_024, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    cluster.lose = Box::new(|_| true);
    for n in 0..100 {
        let txn = create(&format!("/a-name-of-some-length-{n}"));
        cluster.submit(leader, plain(txn));
    }
    cluster.run(1);
    // Returns the elapsed microseconds that the leader has not put into an entry yet.
    let waiting = |cluster: &Cluster| {
        let leadership = cluster.nodes[&leader].leadership.as_ref();
        u128::from(leadership.expect("it leads").unproposed_us)
    };
    let before = waiting(&cluster);
    for _ in 0..3 {
        cluster.run(1);
    }
    assert_eq!(waiting(&cluster) - before, 3 * TICK.as_micros(), "nothing has carried them");
    cluster.lose = Box::new(|_| false);
    cluster.run(20);
    assert!(cluster.exists(leader, "/a-name-of-some-length-99"), "they were only held back");
    cluster.assert_agreement();
}

#[test]
fn a_new_leader_renews_resent_keep_alives_at_its_second_tick() {
    let mut cluster = Cluster::elected(3);
    let (leader, at) = (cluster.leader().expect("elected"), follower(&cluster));
    let session = cluster.open_session(at, 1, TTL).session;
    keep_alive(&mut cluster, at, session);
    cluster.settle();
    cluster.node(leader).transfer_leader(at).expect("a voter");
    cluster.run(2);
    assert_eq!(renewals(&cluster, at).len(), 1);
}

/// The keep-alives of distant members arrive late, so a new leader logs keep-alives at every tick,
/// until one renewal interval after its first commit.
#[test]
fn a_new_leader_also_renews_the_keep_alives_that_arrive_after_the_first_ones() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let heir = follower(&cluster);
    let near = cluster.open_session(heir, 1, TTL).session;
    let distant = cluster.open_session(leader, 2, TTL).session;
    keep_alive(&mut cluster, heir, near);
    cluster.node(leader).transfer_leader(heir).expect("a voter");
    cluster.run(4);
    keep_alive(&mut cluster, leader, distant);
    cluster.run(1);
    assert_eq!(renewals(&cluster, leader).len(), 1);
}

/// The renewal interval and the election timeout are 10 ticks each. The repeated keep-alive then
/// waits for the leader's next renewal.
#[test]
fn a_lost_keep_alive_is_repeated_after_a_renewal_interval_and_an_election_timeout() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let ttl = Duration::from_secs(60);
    let session = cluster.open_session(at, 1, ttl).session;
    let sent = cluster.now;
    keep_alive(&mut cluster, at, session);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    cluster.run(19);
    assert!(renewals(&cluster, at).is_empty());
    cluster.run(12);
    assert_eq!(renewals(&cluster, at), [sent + ttl / 100 * 99]);
}

/// The short TTL is below the cluster's minimum of 2 s.
#[test]
fn one_member_with_a_fast_takeover_lets_sessions_shorten_their_ttl() {
    const SHORT: Duration = Duration::from_secs(1);
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.configure = |_, builder| builder.fast_takeover(SHORT);
    cluster.restart(at);
    // At its next heartbeat, the restarted member asks the leader to allow short sessions.
    cluster.run(6);
    let session = cluster.open_session(at, 1, TTL).session;
    // The session's next keep-alives ask for the short TTL.
    cluster.node(at).pending.keep_alives.shorten(session, crate::base::time::as_micros(SHORT));
    let sent = cluster.now;
    keep_alive(&mut cluster, at, session);
    cluster.run(11);
    assert_eq!(renewals(&cluster, at), [sent + SHORT / 100 * 99]);
}
