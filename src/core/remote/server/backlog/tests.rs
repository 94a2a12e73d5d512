//! The order and the limits of the messages that wait for one client (docs/design/flow-control.md,
//! "From a member to a client").
//!
//! The tests pass requests to `receive` and responses to `push`, and check the numbers of the
//! messages that are sent. 1 is the watch of the fixture, 9 is usually a keep-alive, and 0 stands
//! for no request.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::{
    base::{
        op::{Content, Event, EventKind, Filter, SharedEvents, Stat},
        path::Path,
    },
    core::{
        remote::ZnodeEntry,
        request::{Caller, Claim, ClaimStatus, Consistency, Read, ReadOp, Watch, WatchEnd},
    },
};

const MIB: usize = 1 << 20;

/// Returns the backlog of a client with the watch 1 and an unlimited receive window.
fn backlog() -> ConnectionBacklog {
    let mut backlog = ConnectionBacklog::default();
    let watch = Watch::of(Filter::Node(Path::root()), 1);
    receive(
        &mut backlog,
        1,
        ClientPayload::Watch { watch, content: false, takes_edits: false, takes_reports: false },
    );
    receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(u64::MAX));
    backlog
}

fn receive(backlog: &mut ConnectionBacklog, number: u64, what: ClientPayload) {
    backlog.received(&mut ClientMessage { number, what });
}

/// Returns the numbers of the messages that can be sent.
fn sent(backlog: &mut ConnectionBacklog) -> Vec<u64> {
    let mut frame = Vec::new();
    backlog.fill(&mut frame, usize::MAX);
    ServerMessage::all(frame.into()).map(|message| message.unwrap().number).collect()
}

/// Answers the read `number` of `session` with a value of `bytes`. Session 0 is none.
fn answer(backlog: &mut ConnectionBacklog, number: u64, session: u64, bytes: usize) {
    let caller = SessionId::new(session).map_or(Caller::world(), Caller::Session);
    let read = Read { caller, op: ReadOp::Get(Path::root()), consistency: Consistency::Local };
    receive(backlog, number, ClientPayload::Read(read));
    let result = Ok(Some(Outcome::Node { data: vec![0; bytes].into(), stat: Stat::default() }));
    backlog.push(ServerMessage { number, what: ServerPayload::Reply { zxid: Zxid::ZERO, result } });
}

fn renewal(number: u64) -> ServerMessage {
    ServerMessage { number, what: ServerPayload::Renewed }
}

/// Returns a transaction that deletes `count` values of `bytes` each.
fn deletion(zxid: u64, count: usize, bytes: usize) -> ServerMessage {
    let zxid = Zxid::new(zxid);
    let content = Content { data: Bytes::from(vec![0; bytes]), stat: Stat::default() };
    let event = Event {
        zxid,
        kind: EventKind::Deleted,
        path: Path::root(),
        czxid: zxid,
        before: Some(Box::new(content)),
        after: None,
        acl: None,
        acl_above: None,
    };
    ServerMessage {
        number: 1,
        what: ServerPayload::Events { zxid, events: vec![event; count].into() },
    }
}

#[test]
fn the_largest_transaction_is_exempt_from_the_limit_wherever_it_stands() {
    // These are the sizes of three transactions, in MiB.
    for sizes in [[2, 45, 2], [45, 2, 2], [2, 2, 45]] {
        let mut backlog = backlog();
        for (zxid, count) in (1..).zip(sizes) {
            backlog.push(deletion(zxid, count, MIB));
        }
        assert!(!backlog.has_too_many_events(), "{sizes:?}");
        // With the two small transactions, 33 MiB are not exempt.
        backlog.push(deletion(4, 29, MIB));
        assert!(backlog.has_too_many_events(), "{sizes:?}");
        while backlog.next_message().is_some() {}
        backlog.push(deletion(5, 100, MIB));
        assert!(!backlog.has_too_many_events(), "nothing is left of the others");
    }
}

#[test]
fn one_transaction_passes_many_watches() {
    let mut backlog = backlog();
    // Each message stands for another watch. Together they have 50 MiB, but only one zxid.
    for _ in 0..100 {
        backlog.push(deletion(1, 1, MIB / 2));
    }
    assert!(!backlog.has_too_many_events());
}

#[test]
fn only_a_renewal_overtakes_the_rest_of_a_transaction() {
    let mut backlog = backlog();
    backlog.push(deletion(1, 3, MIB));
    backlog.push(ServerMessage { number: 1, what: ServerPayload::Progress(Zxid::new(2)) });
    backlog.next_message().unwrap();
    backlog.push(ServerMessage { number: 2, what: ServerPayload::Renewed });
    let rest = Vec::from_iter(std::iter::from_fn(|| backlog.next_message()).map(|sent| sent.what));
    use ServerPayload::{Events, FirstEvents, Progress, Renewed};
    assert!(matches!(rest[..], [Renewed, FirstEvents { .. }, Events { .. }, Progress(_)]));
    assert!(!backlog.has_sendable());
}

#[test]
fn data_waits_for_the_window_and_confirmations_do_not() {
    let mut backlog = backlog();
    receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(1_500));
    for zxid in 1..=3 {
        backlog.push(deletion(zxid, 1, 1_000));
    }
    // A message may be sent as long as it begins within the receive window.
    assert_eq!(sent(&mut backlog), [1, 1]);
    assert!(!backlog.has_sendable());
    backlog.push(renewal(9));
    assert_eq!(sent(&mut backlog), [9]);
    receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(3_000));
    assert_eq!(sent(&mut backlog), [1]);
}

#[test]
fn keep_alives_are_read_behind_any_number_of_events() {
    let mut backlog = backlog();
    for zxid in 1..5_000 {
        backlog.push(deletion(zxid, 1, 1));
    }
    assert!(backlog.takes_more());
}

#[test]
fn the_window_does_not_hold_while_its_next_end_cannot_be_read() {
    let mut backlog = backlog();
    receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(0));
    for number in 2..2_000 {
        answer(&mut backlog, number, 0, 1);
    }
    // The member has stopped reading, so it could not learn that the receive window has moved. It
    // must send the responses all the same.
    assert!(!backlog.takes_more());
    sent(&mut backlog);
    assert!(backlog.takes_more());
}

#[test]
fn the_removal_of_a_claim_passes_a_closed_window_ahead_of_the_next_confirmation() {
    let mut backlog = backlog();
    receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(0));
    backlog.push(deletion(1, 1, 1));
    backlog.push(ServerMessage { number: 2, what: ServerPayload::ClaimRemoved });
    backlog.push(renewal(9));
    assert_eq!(sent(&mut backlog), [2, 9]);
}

#[test]
fn a_burst_of_checks_pauses_the_reading_but_does_not_open_the_window() {
    let mut backlog = backlog();
    receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(0));
    backlog.push(deletion(1, 1, 1));
    let session = SessionId::new(7).unwrap();
    let claim = Claim { session, path: Path::root(), as_of: Zxid::ZERO };
    for number in 0..UNANSWERED_MAX as u64 {
        assert!(backlog.takes_more());
        receive(&mut backlog, 10 + number, ClientPayload::Claim(claim.clone()));
    }
    assert!(!backlog.takes_more() && !backlog.has_sendable());
    let what = ServerPayload::ClaimChecked(ClaimStatus::Present);
    backlog.push(ServerMessage { number: 10, what });
    assert_eq!(sent(&mut backlog), [10]);
    assert!(backlog.takes_more());
}

#[test]
fn other_flows_pass_large_values_but_no_value_passes_an_event() {
    let mut backlog = backlog();
    for zxid in 1..=2 {
        backlog.push(deletion(zxid, 1, 1));
    }
    answer(&mut backlog, 2, 7, MIB);
    answer(&mut backlog, 3, 7, MIB);
    answer(&mut backlog, 4, 7, 1);
    answer(&mut backlog, 5, 8, 1);
    // The two events go first. Large values and other messages then share the connection equally,
    // starting with a value. The small response 5 of session 8 thus passes the second large value
    // of session 7, whose own small response 4 keeps its place.
    assert_eq!(sent(&mut backlog), [1, 1, 2, 5, 3, 4]);
}

#[test]
fn the_end_of_a_session_follows_its_responses() {
    let mut backlog = backlog();
    for number in 2..=4 {
        answer(&mut backlog, number, 7, MIB);
    }
    let (session, cause) = (SessionId::new(7).unwrap(), crate::core::request::Detach::Expired);
    backlog.push(ServerMessage {
        number: 0,
        what: ServerPayload::Detached { session, epoch: 1, cause },
    });
    assert_eq!(sent(&mut backlog), [2, 3, 4, 0]);
}

#[test]
fn events_without_data_count_against_the_limit() {
    let mut backlog = backlog();
    let queued = (1..1_000).find(|zxid| {
        backlog.push(deletion(*zxid, 1_000, 0));
        backlog.has_too_many_events()
    });
    // The memory of the events alone reaches the limit, but not before 100,000 of them.
    assert!(queued.is_some_and(|transactions| transactions > 100), "{queued:?}");
}

/// Returns the request for a watch of `caller`, which takes no edits.
fn watch_of(caller: Caller) -> ClientPayload {
    let watch = Watch { caller, ..Watch::of(Filter::Node(Path::root()), 1) };
    ClientPayload::Watch { watch, content: false, takes_edits: false, takes_reports: false }
}

fn all_messages(backlog: &mut ConnectionBacklog) -> Vec<ServerPayload> {
    std::iter::from_fn(|| backlog.next_message()).map(|message| message.what).collect()
}

#[test]
fn the_events_of_a_session_keep_their_place_among_its_large_values() {
    let mut backlog = backlog();
    receive(&mut backlog, 9, watch_of(Caller::Session(SessionId::new(7).unwrap())));
    let event = |zxid| ServerMessage { number: 9, ..deletion(zxid, 1, 1) };
    backlog.push(event(1));
    answer(&mut backlog, 2, 8, MIB);
    answer(&mut backlog, 3, 8, MIB);
    answer(&mut backlog, 4, 7, MIB);
    backlog.push(event(2));
    answer(&mut backlog, 5, 7, 1);
    let (others, own): (Vec<u64>, Vec<u64>) =
        sent(&mut backlog).into_iter().partition(|number| [2, 3].contains(number));
    assert_eq!(own, [9, 4, 9, 5]);
    assert_eq!(others, [2, 3]);

    // With its values sent, a session's small responses pass those of others again. The last value
    // has used up the turn of the values, so 7 and 8 both pass 6.
    answer(&mut backlog, 6, 0, MIB);
    answer(&mut backlog, 7, 8, 1);
    answer(&mut backlog, 8, 7, 1);
    assert_eq!(sent(&mut backlog), [7, 8, 6]);
}

#[test]
fn a_large_value_and_the_rest_of_a_transaction_are_sendable_on_their_own() {
    let mut backlog = backlog();
    answer(&mut backlog, 2, 0, MIB);
    assert!(backlog.has_sendable());
    sent(&mut backlog);
    backlog.push(deletion(1, 2, MIB));
    backlog.next_message().unwrap();
    assert!(backlog.has_sendable());
}

#[test]
fn nothing_is_kept_of_a_request_that_was_answered_or_of_a_watch_that_has_ended() {
    let mut backlog = backlog();
    answer(&mut backlog, 2, 7, 1);
    let caller = Caller::Session(SessionId::new(7).unwrap());
    for number in [3, 4] {
        receive(&mut backlog, number, watch_of(caller.clone()));
    }
    receive(&mut backlog, 3, ClientPayload::Unwatch);
    backlog.push(ServerMessage { number: 4, what: ServerPayload::WatchEnded(WatchEnd::Fired) });
    assert!(backlog.sessions.is_empty());
}

/// Sends a change of a value with many lines to the watch `number`. Returns whether it is edited.
fn is_edited(backlog: &mut ConnectionBacklog, number: u64, data: &Bytes) -> bool {
    let zxid = Zxid::new(2);
    let event = Event {
        zxid,
        kind: EventKind::DataChanged,
        path: Path::root(),
        czxid: zxid,
        before: None,
        after: Some(Box::new(Content { data: data.clone(), stat: Stat::default() })),
        acl: None,
        acl_above: None,
    };
    let what = ServerPayload::Events { zxid, events: vec![event].into() };
    backlog.push(ServerMessage { number, what });
    matches!(all_messages(backlog).pop(), Some(ServerPayload::EditedEvent { .. }))
}

/// Registers the watch `number` of a *follower*, a client's copy of a value, and sends `data` as
/// its initial content.
fn follow(backlog: &mut ConnectionBacklog, number: u64, wants_edits: bool, data: &Bytes) {
    let mut request = watch_of(Caller::world());
    if let ClientPayload::Watch { takes_edits, .. } = &mut request {
        *takes_edits = wants_edits;
    }
    receive(backlog, number, request);
    let content = Content { data: data.clone(), stat: Stat::default() };
    for (nodes, last) in [(vec![ZnodeEntry { path: Path::root(), content }], false), (vec![], true)]
    {
        let what = ServerPayload::Content { zxid: Zxid::new(1), nodes, last };
        backlog.push(ServerMessage { number, what });
    }
    all_messages(backlog);
}

#[test]
fn only_a_follower_that_asks_for_edits_gets_them_and_only_of_a_long_value_with_lines() {
    let long = "a line\n".repeat(100);
    // An edit needs a value of at least 512 bytes, which 70 lines do not reach.
    for (wants_edits, data, expected) in [
        (true, long.clone(), true),
        (false, long, false),
        (true, "a line\n".repeat(70), false),
        (true, "x".repeat(700), false),
    ] {
        let mut backlog = backlog();
        let data = Bytes::from(data);
        follow(&mut backlog, 2, wants_edits, &data);
        assert_eq!(is_edited(&mut backlog, 2, &data), expected, "{wants_edits}, {data:?}");
    }
}

#[test]
fn edits_go_on_while_the_client_moves_its_window_and_cancels_its_old_followers() {
    let mut backlog = backlog();
    let data = Bytes::from("\n".to_owned() + &"x".repeat(MIB));
    // Together, these values exceed both limits of a connection: 4 MiB for the earlier values that
    // edits refer to, and 16 MiB for the data that edits stand for until the receive window moves.
    for number in 2..22 {
        follow(&mut backlog, number, true, &data);
        assert!(is_edited(&mut backlog, number, &data), "follower {number}");
        receive(&mut backlog, number, ClientPayload::Unwatch);
        receive(&mut backlog, 0, ClientPayload::ReceiveWindowEnd(u64::MAX));
    }
}

/// Returns the events of a transaction whose paths have this many MiB in all.
fn long_paths(mebibytes: usize) -> Vec<Event> {
    let ServerPayload::Events { events, .. } = deletion(1, 1, 0).what else { unreachable!() };
    let path = Path::new(&format!("/{}", "x".repeat(1_023))).unwrap();
    vec![Event { path, ..events[0].clone() }; mebibytes << 10]
}

#[test]
fn the_paths_of_a_transaction_count_once_if_its_watches_share_them() {
    let message = |zxid, events| ServerMessage {
        number: 1,
        what: ServerPayload::Events { zxid: Zxid::new(zxid), events },
    };
    // The second transaction is exempt, and the first has 20 MiB of paths.
    let half = long_paths(20);
    let shared_half = Arc::new(SharedEvents::new(half.clone()));
    for is_shared in [true, false] {
        let mut backlog = backlog();
        for _ in 0..2 {
            let events = if is_shared {
                EventList::Shared(Arc::clone(&shared_half))
            } else {
                half.clone().into()
            };
            backlog.push(message(1, events));
        }
        backlog.push(deletion(2, 100, MIB));
        assert_eq!(backlog.has_too_many_events(), !is_shared);
    }
}

#[test]
fn the_exemption_of_a_transaction_shrinks_as_its_messages_are_sent() {
    let mut backlog = backlog();
    for _ in 0..3 {
        backlog.push(deletion(1, 1, 20 * MIB));
    }
    backlog.next_message().unwrap();
    assert!(!backlog.has_too_many_events());
    all_messages(&mut backlog);
    assert!(backlog.large_event_bytes.is_empty());
    assert!(!backlog.has_too_many_events());
}

#[test]
fn only_the_result_of_a_check_makes_room_for_another_check() {
    let mut backlog = backlog();
    let claim =
        Claim { session: SessionId::new(7).unwrap(), path: Path::root(), as_of: Zxid::ZERO };
    for number in 0..UNANSWERED_MAX as u64 {
        receive(&mut backlog, 10 + number, ClientPayload::Claim(claim.clone()));
    }
    backlog.push(renewal(9));
    sent(&mut backlog);
    assert!(!backlog.takes_more());
}

#[test]
fn a_client_that_does_not_read_its_responses_or_confirmations_pauses_the_reading() {
    let causes: [fn(&mut ConnectionBacklog, u64); 2] = [
        |backlog, number| answer(backlog, number, 0, 1),
        |backlog, number| backlog.push(renewal(number)),
    ];
    for cause in causes {
        let mut backlog = backlog();
        // This answers the watch of the fixture.
        backlog.push(ServerMessage {
            number: 1,
            what: ServerPayload::Armed {
                zxid: Zxid::ZERO,
                lineage: crate::base::id::Lineage::NONE,
            },
        });
        sent(&mut backlog);
        for number in 0..1_024 {
            assert!(backlog.takes_more());
            cause(&mut backlog, 10 + number);
        }
        assert!(!backlog.takes_more());
    }
}

#[test]
fn the_parts_of_a_transaction_have_each_event_once() {
    let mut backlog = backlog();
    // Two of these five events fill a part.
    backlog.push(deletion(1, 5, PART_BYTES / 2));
    let sizes = all_messages(&mut backlog).into_iter().map(|what| match what {
        ServerPayload::FirstEvents { events, .. } | ServerPayload::Events { events, .. } => {
            events.len()
        }
        what => panic!("unexpected {what:?}"),
    });
    assert_eq!(Vec::from_iter(sizes), [2, 2, 1]);
}

#[test]
fn a_message_at_the_threshold_of_the_exemption_leaves_nothing_behind() {
    let mut backlog = backlog();
    // Only a message above `LARGE_BYTES` can be exempt. An event is larger than its data, so some
    // size in this range meets that threshold exactly.
    for bytes in LARGE_BYTES - 512..=LARGE_BYTES {
        backlog.push(deletion(1, 1, bytes));
        all_messages(&mut backlog);
        assert!(backlog.large_event_bytes.is_empty() && backlog.event_bytes == 0, "{bytes}");
    }
}

#[test]
fn only_a_few_unanswered_requests_get_an_extended_page() {
    let mut backlog = ConnectionBacklog::default();
    let mut list = crate::base::op::List::of(Path::root());
    list.set_fill_bytes(usize::MAX);
    let op = ReadOp::Scan { list: Box::new(list), snapshot: None };
    let read = Read { caller: Caller::world(), op, consistency: Consistency::Local };
    let granted = (0..100).map(|number| {
        let mut message = ClientMessage { number, what: ClientPayload::Read(read.clone()) };
        backlog.received(&mut message);
        let ClientPayload::Read(read) = message.what else { unreachable!() };
        read.op.list().unwrap().fill_bytes()
    });
    assert_eq!(granted.sum::<usize>(), 32 * MIB);
}
