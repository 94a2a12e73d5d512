//! Tests of `Reads`, the queues in which a member's reads wait, without a node.
//!
//! The arguments of `next_ready` are the applied index, the applied zxid, whether there is budget,
//! and the session whose write is about to be applied. The number passed to `pages_before` and
//! `has_any_before` is the sequence number of a write, and the one passed to `unblock` is that of
//! the session's last answered write.

use std::{iter, time::Duration};

use super::*;
use crate::{
    base::{
        config::Config,
        flow::Source,
        id::{ClusterId, NodeId},
        op::List,
        path::Path,
        time::Now,
    },
    core::{
        node::run_loop::clock::NodeClock,
        request::{
            Caller,
            Consistency::{Linearizable, Local},
        },
    },
};

const SESSION: SessionId = SessionId::new(1).unwrap();
/// The flow of `SESSION`. The other two are sessionless, of this process and of a remote client.
const OWN: Flow = Flow::Session(SESSION);
const PLAIN: Flow = Flow::Sessionless(Source::Local);
const REMOTE: Flow = Flow::Sessionless(Source::Connection { queue: 1, number: 1 });
/// A zxid that is never applied.
const LATER: Consistency = Consistency::AtLeast(Zxid::new(9));
const SMALL: ReadOp = ReadOp::Barrier;

fn page() -> ReadOp {
    ReadOp::List(List::of(Path::root()))
}

/// Returns these reads, with tickets from 1 on, which were submitted at tick 0.
fn reads(submitted: impl IntoIterator<Item = (Flow, ReadOp, Consistency)>) -> Reads {
    let id = NodeId::new(1).unwrap();
    let config = Config::founding(ClusterId::named("test"), id, [id]).build().unwrap();
    // The 1 is the nonce of this boot, and is arbitrary.
    let mut reads = Reads::new(ReadRounds::new(&config, 1));
    for (ticket, (flow, op, consistency)) in (1..).zip(submitted) {
        push(&mut reads, ticket, flow, op, consistency);
    }
    reads
}

fn push(reads: &mut Reads, ticket: u64, flow: Flow, op: ReadOp, consistency: Consistency) {
    let caller = if flow == OWN { Caller::Session(SESSION) } else { Caller::world() };
    let read = Read { caller, op, consistency };
    reads.push(Ticket(ticket), flow, read, SessionPosition::default(), 0);
}

/// Confirms all rounds at `index`. Returns the tickets of their reads.
fn confirm(reads: &mut Reads, index: u64) -> Vec<u64> {
    let confirmed: Vec<PendingRead> = reads.rounds.reads_mut().flat_map(mem::take).collect();
    let tickets = confirmed.iter().map(|read| read.ticket.0).collect();
    reads.at_index.entry(index).or_default().extend(confirmed);
    tickets
}

/// Takes the reads that are ready, and returns their tickets.
fn answer(reads: &mut Reads, has_budget: bool) -> Vec<u64> {
    let ready = iter::from_fn(|| reads.next_ready(0, Zxid::ZERO, has_budget, None));
    ready.map(|read| read.ticket.0).collect()
}

/// Returns five reads that each wait for something else: an index, the budget, a zxid, an earlier
/// read of the session, and a round.
fn waiting_in_every_way() -> Reads {
    let mut reads = reads([
        (PLAIN, SMALL, Linearizable),
        (PLAIN, page(), Local),
        (OWN, page(), LATER),
        (OWN, page(), Local),
    ]);
    // Index 9 is never applied.
    confirm(&mut reads, 9);
    push(&mut reads, 5, PLAIN, SMALL, Linearizable);
    assert!(answer(&mut reads, false).is_empty());
    reads
}

fn assert_all_ended(reads: &Reads, ended: &[PendingRead], count: u64) {
    let mut tickets: Vec<u64> = ended.iter().map(|read| read.ticket.0).collect();
    tickets.sort_unstable();
    assert_eq!(tickets, Vec::from_iter(1..=count));
    assert_eq!((reads.len(), reads.of_session(SESSION)), (0, 0));
    assert!(reads.pages.is_empty() && reads.at_index.is_empty() && reads.at_zxid.is_empty());
}

#[test]
fn a_read_times_out_whatever_it_waits_for() {
    let mut reads = waiting_in_every_way();
    // The arguments are the current tick and the timeout.
    assert!(reads.tick(9, 10).is_empty());
    let timed_out = reads.tick(10, 10);
    assert_all_ended(&reads, &timed_out, 5);
}

#[test]
fn a_read_ends_with_its_node_whatever_it_waits_for() {
    let mut reads = waiting_in_every_way();
    push(&mut reads, 6, PLAIN, SMALL, Local);
    let ended = reads.drain_all();
    assert_all_ended(&reads, &ended, 6);
}

#[test]
fn the_blocked_reads_of_a_detached_session_no_longer_count() {
    let mut reads = reads([(OWN, SMALL, LATER), (OWN, page(), Local)]);
    // Only the page is blocked. The first read has started, and remains until it is executed.
    assert_eq!(reads.drain_session(SESSION).len(), 1);
    assert_eq!((reads.len(), reads.pages_before(SESSION, 1)), (1, 0));
}

#[test]
fn unanswered_rounds_do_not_pile_up() {
    let mut reads = reads([]);
    let now = Now { mono: Duration::ZERO, wall_ms: 0 };
    // No round is ever confirmed. The member begins one every 20 ticks without reads, and forgets
    // it after 200, so about ten of the 50 remain. The `false` means that the member itself does
    // not wait for a round.
    for tick in 1..=1_000 {
        reads.tick(tick, 200);
        reads.rounds.begin(&NodeClock { now, tick, last_index: 0, counted_until: now.mono }, false);
    }
    assert!(reads.rounds.reads_mut().count() < 20);
}

#[test]
fn only_consecutive_linearizable_reads_of_a_session_run_together() {
    let mut behind_weaker = reads([(OWN, SMALL, LATER), (OWN, SMALL, Linearizable)]);
    assert!(confirm(&mut behind_weaker, 0).is_empty());

    let consistencies = [Linearizable, Linearizable, Local, Linearizable];
    let mut reads = reads(consistencies.map(|consistency| (OWN, SMALL, consistency)));
    assert_eq!(confirm(&mut reads, 0), [1, 2]);
    // `blocked` is the number of reads that still wait after each answer.
    for (ticket, blocked) in [(1, 2), (2, 1), (3, 0)] {
        assert_eq!(reads.next_ready(0, Zxid::ZERO, true, None).unwrap().ticket, Ticket(ticket));
        reads.unblock(SESSION, 0);
        assert_eq!(reads.blocked.get(&SESSION).map_or(0, VecDeque::len), blocked);
    }
    assert_eq!(confirm(&mut reads, 0), [4]);
    assert!(reads.blocked.is_empty());
}

#[test]
fn a_write_waits_only_for_the_earlier_pages_of_its_session_that_must_not_see_it() {
    let reads = reads([
        (OWN, page(), Local),
        (OWN, page(), LATER),
        (OWN, page(), Linearizable),
        (OWN, SMALL, Local),
        (PLAIN, page(), Local),
    ]);
    // The first two count. A linearizable page may see the write.
    assert_eq!(reads.pages_before(SESSION, 1), 2);
}

#[test]
fn a_read_that_waits_for_a_write_precedes_only_the_later_writes() {
    let mut reads = reads([]);
    let read = Read { caller: Caller::Session(SESSION), op: SMALL, consistency: Local };
    // The read was submitted after the session's write 1, which has not been answered yet.
    let position = SessionPosition { epoch: 1, after_seq: 1, answered: 0 };
    reads.push(Ticket(1), OWN, read, position, 0);
    assert!(!reads.has_any_before(SESSION, 1) && reads.has_any_before(SESSION, 2));
    reads.unblock(SESSION, 1);
    assert!(reads.has_any_before(SESSION, 2));
}

#[test]
fn without_budget_only_small_reads_and_the_pages_before_a_write_are_answered() {
    let mut small = reads([(OWN, SMALL, Local)]);
    assert_eq!(answer(&mut small, false), [1]);

    // `writer` is the session whose write is about to be applied.
    for (writer, is_answered) in [(SessionId::new(2), false), (Some(SESSION), true)] {
        let mut reads = reads([(OWN, page(), Local)]);
        assert_eq!(reads.next_ready(0, Zxid::ZERO, false, writer).is_some(), is_answered);
    }
}

#[test]
fn a_paused_page_is_resumed_before_a_write_of_its_session_unless_it_is_linearizable() {
    for (consistency, is_resumed) in [(Local, true), (Linearizable, false)] {
        let mut reads = reads([(OWN, page(), consistency)]);
        confirm(&mut reads, 0);
        let begun = reads.next_ready(0, Zxid::ZERO, true, None).unwrap();
        // A page is *paused* if its execution has begun, and is to be continued later.
        reads.pause(begun);
        assert_eq!(reads.of_session(SESSION), 1);
        assert_eq!(reads.resume_before_write(SESSION), is_resumed);
    }
}

#[test]
fn deferred_pages_take_turns_by_flow_and_no_new_page_passes_them() {
    let mut reads = reads([PLAIN, PLAIN, PLAIN, REMOTE].map(|flow| (flow, page(), Local)));
    assert!(answer(&mut reads, false).is_empty());
    push(&mut reads, 5, PLAIN, page(), Local);
    assert_eq!(answer(&mut reads, true), [1, 4, 2, 3, 5]);
}

#[test]
fn a_flow_whose_deferred_pages_fill_the_member_leaves_the_reserve_to_others() {
    // The *reserve* is room beyond the limit, for flows with few pending reads. `check_room` counts
    // the sessionless reads of each flow separately only once they are deferred. Until then, all
    // reads count against every sessionless flow.
    let limits = Limits { pending_count_max: 4_096, ..Limits::default() };
    let mut reads = reads(vec![(PLAIN, page(), Local); 4_096]);
    assert!(reads.check_room(PLAIN, &limits).is_err());
    assert!(answer(&mut reads, false).is_empty());
    assert!(reads.check_room(PLAIN, &limits).is_err());
    assert!(reads.check_room(REMOTE, &limits).is_ok());
}
