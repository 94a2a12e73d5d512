use bytes::Bytes;

use super::*;
use crate::{
    op::{Content, Event, EventKind, Filter, Stat},
    path::Path,
    request::{Caller, Claim, ClaimStatus, Consistency, Read, ReadOp, Watch},
};

const MIB: usize = 1 << 20;

fn backlog() -> Backlog {
    let mut backlog = Backlog::default();
    let watch = Watch::of(Filter::Node(Path::root()), 1);
    receive(
        &mut backlog,
        1,
        ClientPayload::Watch {
            watch,
            content: false,
            in_parts: true,
            is_claim: false,
            takes_edits: false,
        },
    );
    receive(&mut backlog, 0, ClientPayload::WindowEnd(u64::MAX));
    backlog
}

fn receive(backlog: &mut Backlog, number: u64, what: ClientPayload) {
    backlog.received(&ClientMessage { number, what });
}

/// Returns the numbers of the messages that can be sent.
fn sent(backlog: &mut Backlog) -> Vec<u64> {
    let mut frame = Vec::new();
    backlog.fill(&mut frame, usize::MAX);
    ServerMessage::all(frame.into()).map(|message| message.unwrap().number).collect()
}

/// Answers the read `number` of `session` with a value of `bytes`.
fn answer(backlog: &mut Backlog, number: u64, session: u64, bytes: usize) {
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
    for sizes in [[2, 45, 2], [45, 2, 2], [2, 2, 45]] {
        let mut backlog = backlog();
        for (zxid, count) in (1..).zip(sizes) {
            backlog.push(deletion(zxid, count, MIB));
        }
        assert!(!backlog.has_too_many_events(), "{sizes:?}");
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
    receive(&mut backlog, 0, ClientPayload::WindowEnd(1_500));
    for zxid in 1..=3 {
        backlog.push(deletion(zxid, 1, 1_000));
    }
    assert_eq!(sent(&mut backlog), [1, 1]);
    assert!(!backlog.has_sendable());
    backlog.push(renewal(9));
    assert_eq!(sent(&mut backlog), [9]);
    receive(&mut backlog, 0, ClientPayload::WindowEnd(3_000));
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
    receive(&mut backlog, 0, ClientPayload::WindowEnd(0));
    for number in 2..2_000 {
        answer(&mut backlog, number, 0, 1);
    }
    assert!(!backlog.takes_more());
    sent(&mut backlog);
    assert!(backlog.takes_more());
}

#[test]
fn a_confirmation_never_overtakes_the_deletion_of_a_claim() {
    let mut backlog = backlog();
    let watch = Watch::of(Filter::Node(Path::root()), 1);
    receive(
        &mut backlog,
        2,
        ClientPayload::Watch {
            watch,
            content: false,
            in_parts: true,
            is_claim: true,
            takes_edits: false,
        },
    );
    backlog.push(deletion(1, 1, 1));
    backlog.push(ServerMessage { number: 2, ..deletion(2, 1, 1) });
    backlog.push(renewal(9));
    assert_eq!(sent(&mut backlog), [2, 9, 1]);
}

#[test]
fn the_removal_of_a_claim_passes_a_closed_window_ahead_of_the_next_confirmation() {
    let mut backlog = backlog();
    receive(&mut backlog, 0, ClientPayload::WindowEnd(0));
    backlog.push(deletion(1, 1, 1));
    backlog.push(ServerMessage { number: 2, what: ServerPayload::ClaimRemoved });
    backlog.push(renewal(9));
    assert_eq!(sent(&mut backlog), [2, 9]);
}

#[test]
fn a_burst_of_checks_pauses_the_reading_but_does_not_open_the_window() {
    let mut backlog = backlog();
    receive(&mut backlog, 0, ClientPayload::WindowEnd(0));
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
fn a_client_that_cannot_name_its_claims_gets_everything_in_order() {
    let mut backlog = Backlog::default();
    answer(&mut backlog, 2, 0, MIB);
    backlog.push(deletion(1, 1, 1));
    backlog.push(renewal(9));
    assert_eq!(sent(&mut backlog), [2, 1, 9]);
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
    assert_eq!(sent(&mut backlog), [1, 1, 2, 5, 3, 4]);
}

#[test]
fn the_end_of_a_session_follows_its_responses() {
    let mut backlog = backlog();
    for number in 2..=4 {
        answer(&mut backlog, number, 7, MIB);
    }
    let (session, cause) = (SessionId::new(7).unwrap(), crate::request::Detach::Expired);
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
    assert!(queued.is_some_and(|transactions| transactions > 100), "{queued:?}");
}
