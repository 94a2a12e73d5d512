//! Tests of readiness (docs/design/requests.md, "Readiness").
//!
//! A member without reads starts a read round once per second.

use std::{cell::RefCell, rc::Rc};

use super::*;
use crate::core::wire::Body;

/// The ticks after which a member that has fallen behind must have noticed: the allowed lag of ten
/// election timeouts, and two more ticks.
const LIMIT_TICKS: usize = 102;

fn readiness(cluster: &Cluster, at: NodeId) -> Result<(), NotReady> {
    cluster.nodes[&at].status().check_ready()
}

fn has_entries(frame: &Frame) -> bool {
    matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty())
}

/// Only the heartbeats of a round have a context.
fn is_of_round(frame: &Frame) -> bool {
    matches!(&frame.body, Body::Raft(message) if !message.context.is_empty())
}

#[test]
fn idle_members_stay_ready_with_one_round_of_the_leader_per_second() {
    let mut cluster = Cluster::elected(5);
    let leader = cluster.leader().expect("elected");
    cluster.keeps_sent_frames = true;
    for _ in 0..200 {
        cluster.run(1);
        assert!((1..=5).all(|member| readiness(&cluster, id(member)).is_ok()));
    }
    let frames = cluster.sent.iter().map(|bytes| Frame::decode(bytes, usize::MAX).expect("ours"));
    // Each round has its own context in the leader's heartbeats. 200 ticks are 10 s.
    let contexts =
        frames.filter(|frame| frame.from == leader).filter_map(|frame| match frame.body {
            Body::Raft(message) if !message.context.is_empty() => Some(message.context),
            _ => None,
        });
    let rounds = contexts.collect::<BTreeSet<_>>().len();
    // One round more or fewer may fall into that time.
    assert!((9..=11).contains(&rounds), "{rounds}");
}

#[test]
fn a_member_that_gets_only_heartbeats_is_lagging() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    cluster.lose = Box::new(move |frame| frame.to == at && has_entries(frame));
    cluster.write(leader, create("/missed")).expect("written");
    cluster.run(LIMIT_TICKS);
    assert!(matches!(readiness(&cluster, at), Err(NotReady::Lagging { entries: 1, .. })));
    assert_eq!(readiness(&cluster, leader), Ok(()));

    // A restart must not make the member forget that it lags.
    cluster.restart(at);
    for _ in 0..20 {
        cluster.run(1);
        assert!(readiness(&cluster, at).is_err());
    }
    cluster.lose = Box::new(|_| false);
    cluster.run(3);
    assert_eq!(readiness(&cluster, at), Ok(()));
}

#[test]
fn a_member_that_cannot_send_is_not_ready() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.lose = Box::new(move |frame| frame.from == at);
    cluster.run(LIMIT_TICKS);
    assert!(matches!(readiness(&cluster, at), Err(NotReady::Unconfirmed { .. })));
}

#[test]
fn a_leader_that_cannot_commit_is_not_ready() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.lose = Box::new(has_entries);
    cluster.submit(leader, plain(create("/stuck")));
    cluster.run(LIMIT_TICKS);
    assert!(matches!(readiness(&cluster, leader), Err(NotReady::Unconfirmed { .. })));
    cluster.lose = Box::new(|_| false);
    cluster.run(3);
    assert_eq!(readiness(&cluster, leader), Ok(()));
}

#[test]
fn late_acknowledgements_do_not_show_that_a_leader_is_current() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let delayed = Rc::new(RefCell::new(Vec::new()));
    let held = Rc::clone(&delayed);
    cluster.lose = Box::new(move |frame| {
        if frame.to == leader {
            held.borrow_mut().push((frame.from, frame.encode()));
        }
        frame.to == leader
    });
    cluster.submit(leader, plain(create("/late")));
    cluster.settle();

    // The leader's process is paused for 6 s. It then ticks, and reads what has arrived meanwhile.
    cluster.lose = Box::new(|_| true);
    let mut now = Now { mono: cluster.now + Duration::from_secs(6), wall_ms: 1 };
    cluster.node(leader).tick(now).expect("drained");
    cluster.drain(leader);
    for (from, bytes) in delayed.take() {
        cluster.node(leader).step(from, bytes).expect("accepted");
        cluster.drain(leader);
    }
    assert!(cluster.exists(leader, "/late"));
    now.mono += Duration::from_millis(50);
    cluster.node(leader).tick(now).expect("drained");
    cluster.drain(leader);
    assert!(matches!(readiness(&cluster, leader), Err(NotReady::Unconfirmed { .. })));
}

#[test]
fn a_leader_stays_ready_by_its_commits_if_no_round_completes() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.lose = Box::new(is_of_round);
    for n in 0..2 * LIMIT_TICKS {
        cluster.write(leader, create(&format!("/{n}"))).expect("written");
        cluster.run(1);
        assert_eq!(readiness(&cluster, leader), Ok(()));
    }
}

#[test]
fn a_commit_that_takes_several_ticks_keeps_the_leader_ready() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    for n in 0..LIMIT_TICKS / 2 {
        cluster.lose = Box::new(|frame| is_of_round(frame) || has_entries(frame));
        cluster.submit(leader, plain(create(&format!("/{n}"))));
        cluster.run(2);
        cluster.lose = Box::new(is_of_round);
        cluster.run(3);
        assert_eq!(readiness(&cluster, leader), Ok(()));
    }
}

#[test]
fn commits_do_not_show_that_a_follower_is_current() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    // The appends may have been on their way for any time, so only a round is evidence.
    cluster.lose = Box::new(is_of_round);
    for n in 0..LIMIT_TICKS {
        cluster.write(leader, create(&format!("/{n}"))).expect("written");
        cluster.run(1);
    }
    assert!(matches!(readiness(&cluster, at), Err(NotReady::Unconfirmed { .. })));
}

#[test]
fn a_member_with_a_full_disk_is_not_ready() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.node(at).set_disk(DiskUse { is_full: true, ..DiskUse::default() });
    assert_eq!(readiness(&cluster, at), Err(NotReady::DiskFull));
    cluster.node(at).set_disk(DiskUse::default());
    assert!(readiness(&cluster, at).is_err(), "it may have refused entries");
    cluster.run(10);
    assert_eq!(readiness(&cluster, at), Ok(()));
}

#[test]
fn a_remote_client_sees_the_same_readiness() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.lose = Box::new(move |frame| frame.from == at);
    for is_ready in [true, false] {
        let chunks = cluster.node(at).admin_request(crate::core::request::AdminRequest::Status);
        // This small status fits into the first chunk of the response.
        let (piece, _) = chunks.expect("a status").take();
        let status = Status::from_pieces(vec![piece]).expect("valid");
        assert_eq!(status.check_ready(), readiness(&cluster, at));
        assert_eq!(status.check_ready().is_ok(), is_ready);
        cluster.run(LIMIT_TICKS);
    }
}
