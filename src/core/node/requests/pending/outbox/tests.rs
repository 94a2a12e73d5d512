//! Tests of when `PendingCommands` sends and resends the commands of a member to its leader.
//!
//! Each command starts with a number, its sequence number or its ticket, so that a test can list
//! what was sent. Session commands usually have the numbers 1, 2, 3, and sessionless (*plain*) ones
//! 10, 20, 30. The first resend is due after 10 ticks, and a request times out after 200.
//!
//! A sessionless command is *in doubt* if it was sent to an earlier leader, which may still log it.
//! `take_plain` stands for the answer to a sessionless command. The number passed to `take` and
//! `take_retransmits` is the leader's term.

use super::*;
use crate::{
    base::{
        config::{Config, Limits},
        flow::{Source, WINDOW_BYTES_MIN},
        id::{ClusterId, LeaseId, NodeId, Zxid},
        op::{Op, Outcome},
        time::Now,
    },
    core::{
        command::{Command, CommandBatch},
        node::{requests::rounds::ReadRounds, run_loop::clock::NodeClock},
        request::{Output, RequestError, Seq, Ticket, Unknown},
    },
};

/// A first resend after 10 ticks. No time of an answer has been measured, and no read round
/// confirmed.
const RESEND: ResendTiming = ResendTiming {
    first_ticks: 10,
    answer_ticks: 0,
    confirmed_tick: 0,
    tick_interval: Duration::from_millis(50),
};

impl PendingCommands {
    /// Takes the commands for the leader of `term`. `room` tells whether it can accept any.
    fn take(&mut self, term: u64, room: bool) -> Outbox {
        self.take_outbox(term, room, &mut Reads::new(ReadRounds::new(&config(), 1)))
    }

    fn push_sessionless(&mut self, ticket: Ticket, command: Bytes) {
        let flow = Flow::Sessionless(Source::Local);
        self.push_plain(ticket, flow, Duration::ZERO, command, Duration::ZERO);
    }
}

fn config() -> Config {
    let id = NodeId::new(1).expect("valid");
    Config::founding(ClusterId::named("test"), id, [id]).build().expect("valid")
}

/// Returns pending commands with one session, in epoch 1 and with a TTL of 1 s.
fn attached() -> (PendingCommands, SessionId) {
    let session = SessionId::new(1).expect("valid");
    let mut pending = PendingCommands::default();
    // The arguments are the epoch, the TTL in microseconds, and the last applied sequence number.
    pending.attach(session, 1, 1_000_000, 0);
    (pending, session)
}

fn push(pending: &mut PendingCommands, session: SessionId, seq: u64) {
    let command = Bytes::copy_from_slice(&seq.to_le_bytes());
    let place = Seq { session, epoch: 1, seq, acked: 0 };
    pending.push_seq(Ticket(seq), &place, command, Duration::ZERO);
}

fn answer(pending: &mut PendingCommands, session: SessionId, seq: u64) {
    assert!(pending.answer_seq(session, 1, seq, Zxid::ZERO, Ok(Outcome::Deleted)).is_some());
}

/// Advances to the tick with that number, while there is a leader.
fn tick(pending: &mut PendingCommands, tick: u64) {
    pending.tick(&clock(tick), Some(RESEND), 200, Zxid::ZERO, &mut Vec::new());
}

fn clock(tick: u64) -> NodeClock {
    let now = Now { mono: Duration::from_millis(50 * tick), wall_ms: 0 };
    NodeClock { now, tick, last_index: 0, counted_until: now.mono }
}

/// Takes the commands that are due to be sent, and returns their numbers.
fn sent(pending: &mut PendingCommands) -> Vec<u64> {
    pending.take(1, true).commands.iter().map(number_of).collect()
}

/// The size of a command that holds only its number.
const SMALL: usize = 8;
/// The size of a command that fills the command window, and is a backlog.
const LARGE: usize = WINDOW_BYTES_MIN as usize + 1;
const LOCAL: Flow = Flow::Sessionless(Source::Local);
/// The flow of the requests that open sessions.
const OPENINGS: Flow = Flow::Openings(Source::Local);

/// Returns a command of `bytes` that starts with `number`.
fn numbered(number: u64, bytes: usize) -> Bytes {
    let mut command = number.to_le_bytes().to_vec();
    command.resize(bytes, 0);
    command.into()
}

fn number_of(command: &Bytes) -> u64 {
    u64::from_le_bytes(command[..SMALL].try_into().expect("8 bytes"))
}

fn push_large(pending: &mut PendingCommands, session: SessionId, seq: u64) {
    let place = Seq { session, epoch: 1, seq, acked: 0 };
    pending.push_seq(Ticket(seq), &place, numbered(seq, LARGE), Duration::ZERO);
}

fn push_plain(pending: &mut PendingCommands, flow: Flow, ticket: u64, bytes: usize) {
    let command = numbered(ticket, bytes);
    pending.push_plain(Ticket(ticket), flow, Duration::ZERO, command, Duration::ZERO);
}

/// Sends a sessionless command in the frame with the number `frame`.
fn send_in_frame(pending: &mut PendingCommands, frame: u64, ticket: u64, bytes: usize) {
    push_plain(pending, LOCAL, ticket, bytes);
    let outbox = pending.take(1, true);
    assert_eq!(outbox.plain.len(), 1);
    pending.note_frame(frame, &outbox.plain);
}

/// Ticks until commands are sent again. Returns that tick and their numbers.
fn first_copies(pending: &mut PendingCommands) -> (u64, Vec<u64>) {
    for now in pending.tick + 1..100 {
        tick(pending, now);
        if pending.has_outbox() {
            let frames = pending.take_retransmits(1);
            let mut copies: Vec<u64> = frames.values().flatten().map(number_of).collect();
            copies.extend(sent(pending));
            return (now, copies);
        }
    }
    panic!("nothing is sent again");
}

#[test]
fn a_session_that_is_being_answered_sends_nothing_again() {
    let (mut pending, session) = attached();
    for now in 1..=100 {
        tick(&mut pending, now);
        push(&mut pending, session, now);
        assert_eq!(sent(&mut pending), [now]);
        // Each command is answered eight ticks after it was sent.
        if now > 8 {
            answer(&mut pending, session, now - 8);
        }
    }
    // The answers stop, so the remaining commands are resent at growing intervals.
    let resent: Vec<u64> = (101..=200)
        .filter(|&now| {
            tick(&mut pending, now);
            let sent = sent(&mut pending);
            assert!(sent.is_empty() || sent == (93..=100).collect::<Vec<_>>(), "{sent:?}");
            !sent.is_empty()
        })
        .collect();
    assert_eq!(resent, [110, 130, 170], "a repeat without an answer doubles the wait");
}

#[test]
fn a_repeat_has_each_command_once_and_one_gap_asks_for_one() {
    let (mut pending, session) = attached();
    for seq in 1..=3 {
        push(&mut pending, session, seq);
    }
    assert_eq!(sent(&mut pending), [1, 2, 3]);
    for seq in 4..=6 {
        push(&mut pending, session, seq);
    }
    // A *gap* is a command that was applied before its predecessor, and so had no effect.
    pending.handle_gap(session);
    assert_eq!(sent(&mut pending), [1, 2, 3, 4, 5, 6]);
    // The other commands behind the gap report it too, but the repeat is already on its way.
    pending.handle_gap(session);
    assert!(sent(&mut pending).is_empty());
    answer(&mut pending, session, 1);
    pending.handle_gap(session);
    assert_eq!(sent(&mut pending), [2, 3, 4, 5, 6]);
}

#[test]
fn a_command_outside_a_session_is_repeated_in_its_frame_and_in_its_term() {
    let (mut pending, _) = attached();
    for ticket in 1..=3 {
        pending.push_sessionless(Ticket(ticket), Bytes::copy_from_slice(&[ticket as u8]));
    }
    let outbox = pending.take(1, true);
    // Each pair is a position in the outbox and a ticket.
    assert_eq!(outbox.plain, [(0, 1), (1, 2), (2, 3)]);
    pending.note_frame(7, &outbox.plain[..2]);
    pending.note_frame(8, &outbox.plain[2..]);
    assert!(pending.take_retransmits(1).is_empty());
    pending.take_plain(1);
    let mut repeated = Vec::new();
    for now in 1..=100 {
        tick(&mut pending, now);
        let frames = pending.take_retransmits(1);
        if !frames.is_empty() {
            repeated.push(now);
            let frame = |commands: &[u8]| commands.iter().map(|&it| vec![it].into()).collect();
            assert_eq!(frames, SlabMap::from([(7, frame(&[2])), (8, frame(&[3]))]));
        }
    }
    assert_eq!(repeated, [10, 30, 70], "more rarely each time");
    // Another leader gets these commands only once it is certain that they had no effect.
    pending.resend_all();
    assert!(pending.take_retransmits(2).is_empty());
    pending.earlier_terms_ended(2);
    assert_eq!(pending.take(2, true).plain, [(0, 2), (1, 3)]);
}

#[test]
fn a_backlog_that_moves_is_not_repeated_but_a_frame_that_it_has_skipped_is() {
    let (mut pending, _) = attached();
    for ticket in 1..=30 {
        pending.push_sessionless(Ticket(ticket), Bytes::new());
        let outbox = pending.take(1, true);
        pending.note_frame(ticket, &outbox.plain);
    }
    // A frame is answered every two ticks, except for frame 28, which was lost.
    for ticket in (1..=30).filter(|&ticket| ticket != 28) {
        tick(&mut pending, 2 * ticket);
        let repeated: Vec<u64> = pending.take_retransmits(1).into_keys().collect();
        // Frame 28 is overdue once frame 29 has been answered before it.
        assert_eq!(repeated, if ticket == 30 { vec![28] } else { Vec::new() }, "{ticket}");
        pending.take_plain(ticket);
    }
}

#[test]
fn what_waits_for_room_stays_here_and_is_given_up_unsent() {
    let (mut pending, _) = attached();
    pending.push_sessionless(Ticket(1), Bytes::from_static(b"12345678"));
    assert!(pending.take(1, false).commands.is_empty());
    let mut out = Vec::new();
    pending.tick(&clock(200), None, 200, Zxid::ZERO, &mut out);
    let unsent = Err(RequestError::NoLeader);
    let reply = Output::Reply { ticket: Ticket(1), zxid: Zxid::ZERO, result: unsent };
    assert_eq!(out, [reply]);
    assert!(pending.take(1, true).commands.is_empty(), "it was said to do nothing");
}

#[test]
fn a_new_leader_gets_each_command_once_and_those_in_doubt_only_after_the_earlier_terms() {
    let (mut pending, session) = attached();
    push(&mut pending, session, 1);
    tick(&mut pending, 1);
    push_plain(&mut pending, OPENINGS, 20, SMALL);
    push_plain(&mut pending, LOCAL, 30, SMALL);
    assert_eq!(sent(&mut pending), [1, 20, 30]);
    push_plain(&mut pending, LOCAL, 40, SMALL);
    pending.leader_changed();
    // Only 30 is in doubt. A copy of 1 or of the opening 20 is harmless, and 40 was never sent.
    assert_eq!(sent(&mut pending), [1, 20, 40]);

    pending.earlier_terms_ended(1);
    assert!(sent(&mut pending).is_empty(), "the leader of that term may still log them");
    pending.earlier_terms_ended(2);
    pending.earlier_terms_ended(3);
    // `sent` always uses term 1, so 40 counts as sent to an earlier leader too.
    assert_eq!(sent(&mut pending), [30, 40]);
}

#[test]
fn commands_that_were_lost_with_a_leader_leave_the_window() {
    let (mut pending, session) = attached();
    push_large(&mut pending, session, 1);
    assert_eq!(sent(&mut pending), [1]);
    pending.leader_changed();
    assert_eq!(sent(&mut pending), [1]);

    let (mut pending, session) = attached();
    send_in_frame(&mut pending, 1, 10, LARGE);
    push(&mut pending, session, 1);
    pending.leader_changed();
    assert!(sent(&mut pending).is_empty(), "the command in doubt fills the window");
    pending.earlier_terms_ended(2);
    assert_eq!(sent(&mut pending), [10]);
}

/// Returns pending commands whose last answer took `latency` ticks, and a sessionless command that
/// has been unsent for `age` ticks.
fn with_unsent_command(latency: u64, age: u64) -> PendingCommands {
    let (mut pending, session) = attached();
    push(&mut pending, session, 1);
    sent(&mut pending);
    tick(&mut pending, latency);
    answer(&mut pending, session, 1);
    push_plain(&mut pending, LOCAL, 10, SMALL);
    tick(&mut pending, latency + age);
    pending
}

#[test]
fn a_sessionless_command_is_not_sent_if_it_would_time_out_before_its_answer() {
    // Each case has the latency and the age in ticks, and whether the command is sent. The answer
    // gets twice the last latency, but at most half of the timeout of 200 ticks.
    let cases = [(20, 159, true), (20, 160, false), (80, 99, true), (80, 100, false)];
    for (latency, age, is_sent) in cases {
        let mut pending = with_unsent_command(latency, age);
        assert_eq!(sent(&mut pending) == [10], is_sent, "latency {latency}, age {age}");
    }

    // The latency of one leader says nothing about the next.
    for has_ticked in [false, true] {
        let mut pending = with_unsent_command(20, 160);
        pending.leader_changed();
        if has_ticked {
            tick(&mut pending, 181);
        }
        assert_eq!(sent(&mut pending), [10]);
    }
}

#[test]
fn a_request_to_attach_passes_a_full_window() {
    let (mut pending, session) = attached();
    send_in_frame(&mut pending, 1, 10, LARGE);
    push_plain(&mut pending, OPENINGS, 20, SMALL);
    // A request to attach has no sequence number, but belongs to the flow of its session.
    push_plain(&mut pending, Flow::Session(session), 30, SMALL);
    assert_eq!(sent(&mut pending), [30]);
}

#[test]
fn commands_that_time_out_without_a_leader_leave_nothing_behind() {
    let (mut pending, session) = attached();
    push_plain(&mut pending, LOCAL, 10, SMALL);
    push_plain(&mut pending, Flow::Session(session), 20, SMALL);
    tick(&mut pending, 200);
    assert!(!pending.has_outbox());
    assert!(pending.plain_usage.is_empty());
}

#[test]
fn a_session_command_that_times_out_is_reported_once_and_still_sent() {
    let (mut pending, session) = attached();
    push(&mut pending, session, 1);
    push(&mut pending, session, 2);
    pending.disable_timeout(session, Ticket(2));
    let mut out = Vec::new();
    for now in [199, 200, 201] {
        pending.tick(&clock(now), None, 200, Zxid::ZERO, &mut out);
        assert_eq!(out.is_empty(), now == 199);
    }
    let result = Err(RequestError::Unknown(Unknown::TimedOut));
    assert_eq!(out, [Output::Reply { ticket: Ticket(1), zxid: Zxid::ZERO, result }]);
    assert_eq!(sent(&mut pending), [1, 2]);
}

/// A session pauses when the cluster's cache of its replies is full, until it acknowledges some.
#[test]
fn a_paused_session_resumes_with_its_newest_acknowledgement() {
    // Returns the sequence number of each command that is sent, and the one up to which that
    // command acknowledges replies.
    let acknowledgements = |pending: &mut PendingCommands| -> Vec<(u64, u64)> {
        let decode = |command| match CommandBatch(command).next_command() {
            Some(Ok(Command::SessionTxn { seq, acked, .. })) => (seq, acked),
            other => panic!("{other:?}"),
        };
        pending.take(1, true).commands.into_iter().map(decode).collect()
    };
    for acknowledges_first in [false, true] {
        let (mut pending, session) = attached();
        for seq in 1..=3 {
            let txn = Op::Get { path: crate::Path::root() }.into();
            let command = Command::SessionTxn { session, epoch: 1, seq, acked: 0, txn }.encode();
            let place = Seq { session, epoch: 1, seq, acked: 0 };
            pending.push_seq(Ticket(seq), &place, command, Duration::ZERO);
        }
        assert_eq!(acknowledgements(&mut pending), [(1, 0), (2, 0), (3, 0)]);
        answer(&mut pending, session, 1);

        // The keep-alive, in epoch 1, acknowledges reply 1. Command 2 finds the cache full.
        if acknowledges_first {
            pending.keep_alive(session, 1, 1, Duration::ZERO).unwrap();
            pending.pause(session, 2);
        } else {
            pending.pause(session, 2);
            assert!(acknowledgements(&mut pending).is_empty());
            pending.keep_alive(session, 1, 1, Duration::ZERO).unwrap();
        }
        assert_eq!(acknowledgements(&mut pending), [(2, 1), (3, 1)]);
    }
}

#[test]
fn a_paused_session_leaves_the_window_to_other_flows() {
    let (mut pending, session) = attached();
    push_large(&mut pending, session, 1);
    push_plain(&mut pending, LOCAL, 10, SMALL);
    assert_eq!(sent(&mut pending), [1]);
    pending.pause(session, 1);
    assert_eq!(sent(&mut pending), [10]);
}

#[test]
fn a_heavy_command_waits_until_earlier_work_is_applied_or_overdue() {
    let (mut pending, session) = attached();
    // `work` is the estimated time to apply a command. One such command uses up all the work that
    // may be in flight.
    let work = Duration::from_millis(200);
    for ticket in [10, 20, 30] {
        pending.push_plain(Ticket(ticket), LOCAL, Duration::ZERO, numbered(ticket, SMALL), work);
    }
    push(&mut pending, session, 1);
    assert_eq!(sent(&mut pending), [10, 1]);
    pending.take_plain(10);
    assert_eq!(sent(&mut pending), [20]);
    // Without an answer, the next command is sent after the estimated work and a timeout.
    let patience = work + crate::core::node::requests::pending::window::IDLE_TIMEOUT;
    let overdue_tick = (0..100).find(|tick| clock(*tick).now.mono >= patience).unwrap();
    tick(&mut pending, overdue_tick - 1);
    assert!(sent(&mut pending).is_empty());
    tick(&mut pending, overdue_tick);
    assert_eq!(sent(&mut pending), [30]);
}

#[test]
fn of_a_large_backlog_only_the_newest_command_is_repeated_and_late() {
    let (mut pending, session) = attached();
    push(&mut pending, session, 1);
    push_large(&mut pending, session, 2);
    assert_eq!(sent(&mut pending), [1, 2]);
    // A backlog adds five times the first timeout of 10 ticks.
    assert_eq!(first_copies(&mut pending), (60, vec![2]));

    let (mut pending, _) = attached();
    send_in_frame(&mut pending, 1, 10, SMALL);
    send_in_frame(&mut pending, 2, 20, LARGE);
    assert_eq!(first_copies(&mut pending), (60, vec![20]));
}

#[test]
fn the_timeout_of_an_overtaken_command_counts_from_when_it_was_sent() {
    // A later frame overtakes it, even in a backlog.
    let (mut pending, _) = attached();
    send_in_frame(&mut pending, 1, 10, SMALL);
    send_in_frame(&mut pending, 2, 20, SMALL);
    send_in_frame(&mut pending, 3, 30, LARGE);
    tick(&mut pending, 5);
    pending.take_plain(20);
    assert_eq!(first_copies(&mut pending), (10, vec![10]));

    // A session command of a later tick overtakes it.
    let (mut pending, session) = attached();
    send_in_frame(&mut pending, 1, 10, SMALL);
    tick(&mut pending, 1);
    push(&mut pending, session, 1);
    sent(&mut pending);
    tick(&mut pending, 5);
    answer(&mut pending, session, 1);
    assert_eq!(first_copies(&mut pending), (10, vec![10]));
}

#[test]
fn the_timeout_of_a_command_that_was_sent_with_an_answered_one_counts_from_that_answer() {
    let (mut pending, session) = attached();
    send_in_frame(&mut pending, 1, 10, SMALL);
    send_in_frame(&mut pending, 1, 20, SMALL);
    push(&mut pending, session, 1);
    sent(&mut pending);
    tick(&mut pending, 5);
    pending.take_plain(10);
    // The first timeout of 10 ticks counts from the answer at tick 5.
    assert_eq!(first_copies(&mut pending), (15, vec![20, 1]));
}

#[test]
fn a_read_round_that_began_after_the_copies_of_a_large_command_leaves_at_most_one_on_the_link() {
    // The 128,000 bytes beyond the command window take a second, or 20 ticks, on the slowest link.
    let resent_bytes = WINDOW_BYTES_MIN as usize + 128_000;
    // Each case has the number of copies, the tick at which the last confirmed read round began,
    // and the ticks for which the copies may still occupy the link. They were last sent at tick 5,
    // so only a round that began at tick 6 follows them. That round may still have overtaken one
    // copy, if the copy is sent in pieces.
    for (resends, confirmed_tick, ticks) in [(3, 5, 60), (3, 6, 20), (0, 6, 0)] {
        let attempt = CommandAttempt { first_tick: 0, tick: 5, resends, resent_bytes };
        assert_eq!(ResendTiming { confirmed_tick, ..RESEND }.copying_ticks(attempt), ticks);
    }
}

#[test]
fn session_commands_that_the_leader_has_rejected_are_sent_again_at_once() {
    let (mut pending, session) = attached();
    push(&mut pending, session, 1);
    assert_eq!(sent(&mut pending), [1]);
    pending.resend_all();
    assert_eq!(sent(&mut pending), [1]);
}

/// An installed snapshot may include any command that was sent before it. A second copy of a
/// request to open a session is harmless, but a sessionless write could be applied twice.
#[test]
fn after_a_snapshot_an_open_request_is_sent_again_and_a_write_has_an_unknown_outcome() {
    let mut pending = PendingCommands::default();
    let write = pending.take_ticket();
    let open = pending.take_ticket();
    push_plain(&mut pending, LOCAL, write.0, SMALL);
    push_plain(&mut pending, OPENINGS, open.0, SMALL);
    sent(&mut pending);
    pending.installed();
    let mut out = Vec::new();
    pending.answer_installed(Zxid::ZERO, &mut out);
    let result = Err(RequestError::Unknown(Unknown::SnapshotInstalled));
    assert_eq!(out, [Output::Reply { ticket: write, zxid: Zxid::ZERO, result }]);
    assert_eq!(sent(&mut pending), [open.0]);
}

#[test]
fn no_keep_alive_is_sent_for_a_lease_that_has_ended_or_a_session_that_has_moved() {
    let (mut pending, session) = attached();
    let lease = LeaseId::new(2).expect("valid");
    pending.keep_lease_alive(session, 1, lease, 1_000_000, Duration::ZERO).unwrap();
    pending.end_lease(session, lease);
    assert!(pending.leases().is_empty() && !pending.has_outbox());

    pending.keep_alive(session, 1, 0, Duration::ZERO).unwrap();
    pending.detach(session, Unknown::SessionEnded, Zxid::ZERO, &mut Vec::new());
    pending.leader_changed();
    assert!(!pending.has_outbox());
}

#[test]
fn the_size_of_the_pending_commands_decides_about_crowding_and_the_reserve() {
    // A member is *crowded* above half of its limit. The *reserve* is room beyond the limit, here
    // 128 KiB, which a flow may use while it holds up to 1 KiB.
    let limits = Limits { pending_bytes_max: 1 << 20, ..Limits::default() };
    let mut pending = PendingCommands::default();
    push_plain(&mut pending, LOCAL, 10, 1 << 19);
    assert!(!pending.is_crowded(&limits));
    push_plain(&mut pending, LOCAL, 20, SMALL);
    assert!(pending.is_crowded(&limits));
    assert!(!pending.has_reserve_for(LOCAL, SMALL, &limits));

    pending.take_plain(10);
    assert!(pending.has_reserve_for(LOCAL, SMALL, &limits));
    push_plain(&mut pending, OPENINGS, 30, (1 << 20) + (128 << 10));
    assert!(!pending.has_reserve_for(LOCAL, SMALL, &limits), "the reserve is used up");
}
