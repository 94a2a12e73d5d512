//! Tests of reads that wait for a later state, and of the requests that wait for such reads.

use super::*;
use crate::base::{
    id::{Lineage, Zxid},
    op::OpError,
};

const AT: NodeId = NodeId::new(1).unwrap();
const TTL: Duration = Duration::from_secs(10);

fn with_session(limits: Limits, ttl: Duration) -> (Cluster, SessionId) {
    let mut cluster = Cluster::with_limits(1, limits);
    cluster.elect();
    let session = cluster.open_session(AT, 1, ttl).session;
    (cluster, session)
}

fn read(cluster: &mut Cluster, caller: Caller, op: ReadOp, consistency: Consistency) -> Ticket {
    cluster.node(AT).read(Read { caller, op, consistency }).unwrap()
}

/// Submits a read that waits for `count` more transactions.
fn read_later(cluster: &mut Cluster, session: SessionId, count: u64) -> Ticket {
    let later = Zxid::new(cluster.node(AT).zxid().as_u64() + count);
    read(cluster, Caller::Session(session), ReadOp::Barrier, Consistency::AtLeast(later))
}

fn result(cluster: &Cluster, ticket: Ticket) -> Option<Result<ReadOutcome, RequestError>> {
    match cluster.answer(AT, ticket)? {
        Output::Read { result, .. } => Some(result.clone()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_read_that_times_out_lets_the_next_one_of_its_session_start() {
    let limits = Limits { request_ticks_max: 5, ..Limits::default() };
    let (mut cluster, session) = with_session(limits, TTL);
    let first = read_later(&mut cluster, session, 1);
    cluster.run(3);
    let next = read(&mut cluster, Caller::Session(session), ReadOp::Barrier, Consistency::Local);
    cluster.run(2);
    assert_eq!(result(&cluster, first), Some(Err(RequestError::TimedOut)));
    assert_eq!(result(&cluster, next), Some(Ok(ReadOutcome::Barrier)));
}

#[test]
fn the_blocked_reads_of_a_session_fail_when_it_moves() {
    let (mut cluster, session) = with_session(Limits::default(), TTL);
    // These transactions never come, so the next read stays blocked.
    read_later(&mut cluster, session, 9);
    let blocked = read_later(&mut cluster, session, 0);
    cluster.submit(AT, attach(session, Secret::from_bytes([1; 16]), 2));
    cluster.settle();
    assert_eq!(result(&cluster, blocked), Some(Err(OpError::SessionEnded { session }.into())));
}

#[test]
fn a_session_is_closed_as_soon_as_its_earlier_reads_are_answered() {
    let (mut cluster, session) = with_session(Limits::default(), TTL);
    let earlier = read_later(&mut cluster, session, 2);
    let write = cluster.submit_seq(AT, session, 1, create("/a")).unwrap();
    let seq = Seq { session, epoch: 1, seq: 2, acked: 0 };
    let close = cluster.submit(AT, Request::CloseSession { seq });
    cluster.settle();
    assert!(cluster.reply(AT, write).is_ok(), "other writes do not wait");
    assert!(cluster.answer(AT, close).is_none());

    // This is the second transaction, for which the read is waiting.
    cluster.write(AT, create("/b")).unwrap();
    assert_eq!(result(&cluster, earlier), Some(Ok(ReadOutcome::Barrier)));
    assert!(cluster.reply(AT, close).is_ok());
}

/// A write waits for its session's earlier pages if reading them at once would take too long. The
/// 30 pages may take 120 ms, at `PAGE_TIME_MAX` (4 ms) each. Requests may queue for an eighth of
/// the TTL, and pages may take a third of that time, which is less than 120 ms only with the TTL of
/// 2 s.
#[test]
fn a_write_waits_for_fewer_pages_of_its_session_if_a_ttl_is_short() {
    for (ttl, waits) in [(TTL, false), (Duration::from_secs(2), true)] {
        let (mut cluster, session) = with_session(Limits::default(), ttl);
        // The node derives the time for which requests may queue from the TTL at each tick.
        cluster.run(1);
        read_later(&mut cluster, session, 1);
        for _ in 0..30 {
            let page = ReadOp::List(List::of(crate::Path::root()));
            read(&mut cluster, Caller::Session(session), page, Consistency::Local);
        }
        let write = cluster.submit_seq(AT, session, 1, create("/a")).unwrap();
        cluster.settle();
        assert_eq!(cluster.answer(AT, write).is_none(), waits);
        cluster.write(AT, create("/b")).unwrap();
        assert!(cluster.reply(AT, write).is_ok());
    }
}

#[test]
fn local_reads_wait_for_the_state_that_a_replaced_node_had_reached() {
    let mut cluster = Cluster::elected(1);
    let (lineage, zxid) = cluster.node(AT).read_position();
    let floor = (lineage, zxid.next());
    cluster.node(AT).set_read_floor(Some(floor));
    let local = read(&mut cluster, Caller::world(), ReadOp::Barrier, Consistency::Local);
    let fresh = read(&mut cluster, Caller::world(), ReadOp::Barrier, Consistency::Linearizable);
    cluster.run(2);
    assert_eq!(result(&cluster, local), None);
    assert_eq!(result(&cluster, fresh), Some(Ok(ReadOutcome::Barrier)));
    assert_eq!(cluster.node(AT).read_position(), floor, "the next node inherits it");

    cluster.write(AT, create("/a")).unwrap();
    assert_eq!(result(&cluster, local), Some(Ok(ReadOutcome::Barrier)));
    assert_eq!(cluster.node(AT).check_read_floor(), Ok(()));
    cluster.write(AT, create("/b")).unwrap();
    assert_eq!(cluster.node(AT).read_position(), (lineage, floor.1.next()));
}

#[test]
fn local_reads_stop_waiting_for_a_state_of_another_lineage() {
    let mut cluster = Cluster::new(3);
    cluster.node(AT).set_read_floor(Some((Lineage::from_bytes([7; 16]), Zxid::new(100))));
    let local = read(&mut cluster, Caller::world(), ReadOp::Barrier, Consistency::Local);
    cluster.drain(AT);
    assert_eq!(result(&cluster, local), None, "the node may still get that lineage");
    cluster.elect();
    cluster.run(1);
    assert_eq!(result(&cluster, local), Some(Ok(ReadOutcome::Barrier)));
}
