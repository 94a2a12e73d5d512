//! The limits, the order and the outcomes of reads and writes.

use bytes::Bytes;

use super::{
    super::{PENDING_BYTES_MAX, PENDING_MAX},
    fixtures::*,
    *,
};
use crate::{
    base::op::{CreateMode, LimitName, List, OpError, Txn},
    core::request::{RequestError, Unknown},
};

fn submit_txn(link: &mut Link, txn: Txn) -> Result<Ticket, SubmitError> {
    link.submit(Request::Txn { identities: Identities::none(), txn })
}

/// Returns a transaction whose size is `bytes`.
fn txn_of(bytes: usize) -> Txn {
    put(bytes - put(0).bytes())
}

/// Takes the results of the reads and writes that were answered, each with its number.
fn results(link: &mut Link) -> Vec<(u64, Result<(), RequestError>)> {
    let results = reported(link).into_iter().filter_map(|event| match event {
        LinkEvent::Output(Output::Reply { ticket, result, .. }) => {
            Some((ticket.0, result.map(drop)))
        }
        LinkEvent::Output(Output::Read { ticket, result, .. }) => {
            Some((ticket.0, result.map(drop)))
        }
        _ => None,
    });
    results.collect()
}

#[test]
fn a_session_that_the_client_does_not_hold_cannot_be_used() {
    let (mut link, session) = link_with_session();
    link.leave_session(session);
    let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
    let caller = Caller::Session(session);
    let op = ReadOp::Exists(path("/a"));
    let errors = [
        link.submit(Request::SessionTxn { seq, txn: put(1) }).err(),
        link.submit(Request::CloseSession { seq }).err(),
        link.read(Read { caller: caller.clone(), op, consistency: Consistency::Local }).err(),
        link.watch(Watch { caller, ..node_watch(1) }).err(),
    ];
    for error in errors {
        assert!(matches!(error, Some(SubmitError::NotAttached { .. })), "{error:?}");
    }
}

#[test]
fn a_request_that_no_member_could_decode_is_refused_at_once() {
    let mut link = connected_link();
    let mut list_after = |bytes: usize| {
        let op = ReadOp::List(List::of(path("/a")).after("x".repeat(bytes)));
        link.read(Read { caller: Caller::world(), op, consistency: Consistency::Local })
    };
    let longest = list_after(Path::BYTES_MAX).unwrap();
    let too_long = list_after(Path::BYTES_MAX + 1);
    assert!(matches!(too_long, Err(SubmitError::Limit { limit: LimitName::PathBytes, .. })));

    // Only the prefix of a sequential znode may end with a slash.
    let path = Path::sequential_prefix("/a/").unwrap();
    let create = Op::Create { path, data: Bytes::new(), mode: CreateMode::Persistent, acl: None };
    assert!(matches!(submit_txn(&mut link, create.into()), Err(SubmitError::Path(_))));

    let too_large = submit_txn(&mut link, txn_of(PENDING_BYTES_MAX + 1));
    assert!(matches!(too_large, Err(SubmitError::Limit { limit: LimitName::TxnBytes, .. })));
    assert_eq!(sent(&mut link), [longest]);
}

#[test]
fn the_requests_that_wait_for_a_member_are_bounded_in_number_and_in_size() {
    let small = put(0).bytes();
    // Each case has the sizes of requests that exactly reach one of the limits.
    let cases =
        [vec![small; PENDING_MAX], vec![PENDING_BYTES_MAX], vec![PENDING_BYTES_MAX - small, small]];
    for sizes in cases {
        let mut link = link();
        let txn = put(0);
        for bytes in sizes {
            let txn = if bytes == small { txn.clone() } else { txn_of(bytes) };
            submit_txn(&mut link, txn).unwrap();
        }
        assert!(matches!(submit_txn(&mut link, txn), Err(SubmitError::Overloaded { .. })));
    }
}

#[test]
fn a_timeout_tells_whether_the_request_may_have_had_an_effect() {
    let tried = "a:1 (refused)".to_owned();
    let mut link = connected_link();
    let sent_write = write(&mut link, 1);
    let sent_read = read(&mut link, Caller::world());
    run_for(&mut link, REQUEST_TIMEOUT);
    let unknown = RequestError::Unknown(Unknown::TimedOut);
    assert_eq!(
        results(&mut link),
        [(sent_write, Err(unknown)), (sent_read, Err(RequestError::TimedOut))]
    );

    let sent_read = read(&mut link, Caller::world());
    all_sent(&mut link);
    link.disconnected();
    let unsent = write(&mut link, 1);
    run_for(&mut link, REQUEST_TIMEOUT);
    assert_eq!(
        results(&mut link),
        [(sent_read, Err(RequestError::TimedOut)), (unsent, Err(RequestError::NoLeader))]
    );

    // Once dials have failed, a request that no member has seen names them.
    connect(&mut link);
    read(&mut link, Caller::world());
    all_sent(&mut link);
    link.disconnected();
    link.set_failed_addresses(tried.clone());
    let unsent = write(&mut link, 1);
    run_for(&mut link, REQUEST_TIMEOUT);
    let events = reported(&mut link);
    assert!(matches!(events[0], LinkEvent::Output(Output::Read { .. })), "{events:?}");
    assert_eq!(events[1], LinkEvent::Refused(Ticket(unsent), SubmitError::Unreachable { tried }));
    assert_eq!(connect(&mut link), []);
}

#[test]
fn a_write_of_a_session_that_has_timed_out_is_still_sent_but_reported_only_once() {
    for is_answered in [true, false] {
        let (mut link, session) = link_with_session();
        link.disconnected();
        let timed_out = session_write(&mut link, session, 1);
        let patient = session_write(&mut link, session, 2);
        link.disable_timeout(session, Ticket(patient));
        run_for(&mut link, REQUEST_TIMEOUT + SECOND);
        let unknown = RequestError::Unknown(Unknown::TimedOut);
        assert_eq!(results(&mut link), [(timed_out, Err(unknown))]);

        assert_eq!(numbers_of(&move_session(&mut link, session)), [timed_out, patient]);
        answer(&mut link, patient);
        if is_answered {
            answer(&mut link, timed_out);
        } else {
            let cause = Detach::Expired;
            // The move has raised the epoch to 2.
            tell(&mut link, 0, ServerPayload::Detached { session, epoch: 2, cause });
        }
        assert_eq!(results(&mut link), [(patient, Ok(()))]);
    }
}

#[test]
fn the_end_of_a_session_tells_which_of_its_requests_may_have_had_an_effect() {
    // `None` stands for a client that leaves the session.
    for cause in [Some(Detach::Expired), Some(Detach::Moved), None] {
        let (mut link, session) = link_with_session();
        let sent = session_write(&mut link, session, 1);
        let read = read(&mut link, Caller::Session(session));
        all_sent(&mut link);
        let unsent = session_write(&mut link, session, 2);
        let close = close(&mut link, session, 3);
        match cause {
            Some(cause) => tell(&mut link, 0, ServerPayload::Detached { session, epoch: 1, cause }),
            None => link.leave_session(session),
        }

        let unknown = Err(RequestError::Unknown(Unknown::SessionEnded));
        let ended = Err(RequestError::Op(OpError::SessionEnded { session }));
        let mut expected = vec![(sent, unknown.clone()), (read, ended.clone())];
        // After an expiry, the unsent write is known to have failed, and the close has reached its
        // goal.
        if cause == Some(Detach::Expired) {
            expected.extend([(unsent, ended), (close, Ok(()))]);
        } else {
            expected.extend([(unsent, unknown.clone()), (close, unknown)]);
        }
        assert_eq!(results(&mut link), expected, "{cause:?}");
        assert_eq!(all_sent(&mut link), []);
    }
}

/// A close discards the replies that the session retains for repeated writes (rule 7 of
/// docs/design/remote.md).
#[test]
fn a_close_waits_for_the_earlier_writes_and_holds_back_the_later_ones() {
    let (mut link, session) = link_with_session();
    let earlier = session_write(&mut link, session, 1);
    let close = close(&mut link, session, 2);
    session_write(&mut link, session, 3);
    assert_eq!(numbers(&mut link), [earlier]);
    answer(&mut link, earlier);
    assert_eq!(numbers(&mut link), [close]);
}

#[test]
fn a_write_whose_member_has_lost_the_session_is_sent_again_with_the_next_attachment() {
    let (mut link, session) = link_with_session();
    let write = session_write(&mut link, session, 1);
    all_sent(&mut link);
    answer_with_error(&mut link, write, RequestError::Unknown(Unknown::NodeEnded));
    tell(&mut link, 0, ServerPayload::Detached { session, epoch: 1, cause: Detach::NodeEnded });
    assert!(link.reason_to_leave().is_some());
    assert_eq!(reported(&mut link), []);
    assert_eq!(numbers_of(&move_session(&mut link, session)), [write]);
}

#[test]
fn no_read_is_older_than_a_state_that_the_client_has_seen() {
    let ways_to_see_zxid_9: [fn(&mut Link); 6] = [
        |link| see(link, 9),
        |link| {
            let number = read(link, Caller::world());
            let result = Err(OpError::NoNode { path: path("/a") }.into());
            tell(link, number, ServerPayload::Reply { zxid: Zxid::new(9), result });
        },
        |link| {
            let watch = link.watch(node_watch(10)).unwrap();
            tell(link, watch.0, armed(9));
        },
        |link| {
            let number = establish(link, node_watch(10));
            tell(link, number, changes(9, 1));
        },
        |link| {
            let number = establish(link, node_watch(10));
            tell(link, number, progress(9));
        },
        |link| {
            let number = follow(link, Filter::Node(path("/a")));
            tell(link, number, armed(5));
            tell(link, number, content(9, &[], true));
        },
    ];
    // Each read must be sent with the higher of its own zxid and 9.
    let at_least = |zxid| Consistency::AtLeast(Zxid::new(zxid));
    for (index, see_zxid_9) in ways_to_see_zxid_9.into_iter().enumerate() {
        let mut link = connected_link();
        see_zxid_9(&mut link);
        for (consistency, floor) in [(Consistency::Local, 9), (at_least(3), 9), (at_least(12), 12)]
        {
            let op = ReadOp::Exists(path("/a"));
            link.read(Read { caller: Caller::world(), op, consistency }).unwrap();
            let Some(ClientPayload::Read(read)) = payloads(&mut link).pop() else {
                panic!("no read was sent")
            };
            assert_eq!(read.consistency, at_least(floor), "case {index}");
        }
    }
}

#[test]
fn a_link_is_waited_for_until_each_call_with_a_timeout_has_its_result() {
    let calls: [fn(&mut Link, SessionId); 4] = [
        |link, _| _ = write(link, 1),
        |link, session| _ = session_write(link, session, 1),
        |link, _| _ = link.admin_request(AdminRequest::Status),
        |link, _| _ = link.watch(node_watch(1)).unwrap(),
    ];
    for (index, call) in calls.into_iter().enumerate() {
        let (mut link, session) = link_with_session();
        call(&mut link, session);
        assert!(link.has_waiting_caller(), "call {index}");
        run_for(&mut link, REQUEST_TIMEOUT);
        assert!(!link.has_waiting_caller(), "call {index}");
    }

    let (mut link, session) = link_with_session();
    let patient = session_write(&mut link, session, 1);
    link.disable_timeout(session, Ticket(patient));
    assert!(!link.has_waiting_caller());
}

#[test]
fn a_flush_waits_only_for_the_requests_of_sessions_that_a_member_may_answer_in_time() {
    let (mut link, session) = link_with_session();
    write(&mut link, 1);
    // A link is *flushed* if a process that exits has nothing to wait for.
    assert!(link.is_flushed());
    session_write(&mut link, session, 1);
    assert!(!link.is_flushed());
    run_for(&mut link, REQUEST_TIMEOUT);
    assert!(link.is_up() && link.is_flushed());

    session_write(&mut link, session, 2);
    assert!(!link.is_flushed());
    link.disconnected();
    assert!(link.is_flushed());
}

#[test]
fn an_admin_request_starts_over_on_the_next_member_and_reports_its_error() {
    let chunk = |data: &'static str, last| ServerPayload::Chunk { data: data.into(), last };
    let mut link = connected_link();
    let ticket = link.admin_request(AdminRequest::Image);
    all_sent(&mut link);
    tell(&mut link, ticket.0, chunk("old", false));
    assert_eq!(numbers_of(&connect(&mut link)), [ticket.0]);
    tell(&mut link, ticket.0, chunk("new", true));
    assert_eq!(reported(&mut link), [LinkEvent::AdminResponse(ticket, Ok(vec!["new".into()]))]);

    let ticket = link.admin_request(AdminRequest::Image);
    answer_with_error(&mut link, ticket.0, RequestError::NoLeader);
    // No timeout may be reported after the error.
    run_for(&mut link, REQUEST_TIMEOUT);
    let failed = LinkEvent::AdminResponse(ticket, Err(RequestError::NoLeader));
    assert_eq!(reported(&mut link), [failed]);
}

#[test]
fn only_the_abandoned_reads_are_forgotten_while_no_member_is_connected() {
    let mut link = link();
    let abandoned_write = write(&mut link, 1);
    read(&mut link, Caller::world());
    let awaited_read = read(&mut link, Caller::world());
    // A request is *abandoned* if its caller has left. The closure selects those.
    link.forget_abandoned_reads(|ticket| ticket != Ticket(awaited_read));
    let mut sent = numbers_of(&connect(&mut link));
    answer(&mut link, abandoned_write);
    sent.extend(numbers(&mut link));
    assert_eq!(sent, [abandoned_write, awaited_read]);
}
