//! Opening sessions, and attaching them to the next member (rules 1 and 6 of
//! docs/design/remote.md).

use super::{fixtures::*, *};
use crate::{
    base::op::OpError,
    core::request::{RequestError, Unknown},
};

/// The first epoch of another holder than the one that has opened a session.
const FOREIGN_EPOCH: u64 = 1 << 40;

fn detach(link: &mut Link, session: SessionId, epoch: u64, cause: Detach) {
    tell(link, 0, ServerPayload::Detached { session, epoch, cause });
}

/// Like `take_over`, and answers the check of the key.
fn take_over_with_valid_key(link: &mut Link, session: SessionId, epoch: u64) -> u64 {
    let number = take_over(link, session, epoch);
    assert_eq!(attach_request(&all_sent(link)), (number, 1));
    answer_with_error(link, number, OpError::Moved { session, epoch: epoch - 1 });
    number
}

/// Takes the events, and returns the cause if they report the end of a session.
fn cause_of_end(link: &mut Link) -> Option<Detach> {
    reported(link).into_iter().find_map(|event| match event {
        LinkEvent::Output(Output::Detached { cause, .. }) => Some(cause),
        _ => None,
    })
}

#[test]
fn a_session_is_opened_again_only_with_a_new_secret() {
    for is_generated in [true, false] {
        // The closure supplies the new secret. The link may use it only if the first one was
        // generated, and not chosen by the application.
        let mut link = Link::new(LinkOptions::DEFAULT, Duration::ZERO, || Some([2; 16]));
        let ticket = Ticket(request_session(&mut link, TTL));
        if is_generated {
            link.allow_new_secret(ticket);
        }
        let mut secrets = Vec::new();
        for _ in 0..2 {
            for message in connect(&mut link) {
                if let ClientPayload::Request(Request::OpenSession { secret, .. }) = message.what {
                    secrets.push(secret);
                }
            }
        }

        if is_generated {
            assert_eq!(secrets, [SECRET, Secret::from_bytes([2; 16])]);
            let session = SessionId::new(7).unwrap();
            tell(&mut link, ticket.0, attached(session, 1, TTL));
            assert_eq!(link.session_secret(session), Some(secrets[1]));
        } else {
            assert_eq!(secrets, [SECRET]);
            let result = Err(RequestError::Unknown(Unknown::ConnectionLost));
            let lost = LinkEvent::Output(Output::Session { ticket, result });
            assert_eq!(reported(&mut link), [lost]);
        }
    }
}

#[test]
fn each_attempt_to_attach_a_session_has_a_higher_epoch() {
    let (mut link, _) = link_with_session();
    let epochs = [(); 3].map(|()| attach_request(&connect(&mut link)).1);
    assert_eq!(epochs, [2, 3, 4]);
}

#[test]
fn a_link_that_meets_its_own_attachment_supersedes_it() {
    // With `has_caller`, the application has requested the attachment. Otherwise a failover causes
    // it.
    for has_caller in [false, true] {
        let (mut link, session) = link_with_session();
        if has_caller {
            link.leave_session(session);
            take_over_with_valid_key(&mut link, session, 2);
        }
        let (number, tried) = attach_request(&connect(&mut link));
        // This epoch has the link's own holder bits, so it is that of an attempt whose response was
        // lost.
        answer_with_error(&mut link, number, OpError::Moved { session, epoch: tried + 5 });
        let (number, epoch) = attach_request(&all_sent(&mut link));
        assert_eq!(epoch, tried + 6);

        tell(&mut link, number, attached(session, epoch, TTL));
        match &reported(&mut link)[..] {
            [LinkEvent::Output(Output::Session { result: Ok(_), .. })] => assert!(has_caller),
            [LinkEvent::Output(Output::Renewed { .. })] => assert!(!has_caller),
            events => panic!("{events:?}"),
        }
    }
}

#[test]
fn a_session_that_has_expired_or_has_another_holder_is_not_taken_back() {
    let session = SessionId::new(7).unwrap();
    let cases = [
        (OpError::SessionEnded { session }, Detach::Expired),
        (OpError::Moved { session, epoch: FOREIGN_EPOCH }, Detach::Moved),
    ];
    for (error, cause) in cases {
        let (mut link, _) = link_with_session();
        let (number, _) = attach_request(&connect(&mut link));
        answer_with_error(&mut link, number, error);
        assert_eq!(cause_of_end(&mut link), Some(cause));
        assert_eq!(all_sent(&mut link), []);
        assert_eq!(connect(&mut link), []);
    }
}

#[test]
fn a_link_gives_up_a_session_rather_than_use_an_epoch_of_the_next_holder() {
    let (mut link, session) = link_with_session();
    let (number, _) = attach_request(&connect(&mut link));
    // This is the holder's last epoch.
    tell(&mut link, number, attached(session, (1 << 20) - 1, TTL));
    assert_eq!(connect(&mut link), []);
    assert_eq!(cause_of_end(&mut link), Some(Detach::Moved));
}

#[test]
fn a_newer_key_takes_back_a_session_that_this_link_has_lost() {
    // The link leaves the session, learns that it has moved, or fails to take it back with an old
    // key.
    let ways_to_lose: [fn(&mut Link, SessionId); 3] = [
        |link, session| link.leave_session(session),
        |link, session| detach(link, session, 2, Detach::Moved),
        |link, session| {
            link.leave_session(session);
            let ticket = Ticket(take_over_with_valid_key(link, session, 3));
            all_sent(link);
            let error = OpError::Moved { session, epoch: FOREIGN_EPOCH };
            answer_with_error(link, ticket.0, error.clone());
            let failed = Output::Session { ticket, result: Err(error.into()) };
            assert_eq!(reported(link).pop(), Some(LinkEvent::Output(failed)));
        },
    ];
    for (index, lose) in ways_to_lose.into_iter().enumerate() {
        let (mut link, session) = link_with_session();
        move_session(&mut link, session);
        lose(&mut link, session);
        take_over_with_valid_key(&mut link, session, FOREIGN_EPOCH);
        let (_, epoch) = attach_request(&all_sent(&mut link));
        assert!(epoch > FOREIGN_EPOCH, "case {index}");
    }
}

#[test]
fn the_end_of_an_earlier_attachment_does_not_end_the_session() {
    let (mut link, session) = link_with_session();
    move_session(&mut link, session);
    for (epoch, expected) in [(1, None), (2, Some(Detach::Moved))] {
        detach(&mut link, session, epoch, Detach::Moved);
        assert_eq!(cause_of_end(&mut link), expected);
    }
}

#[test]
fn a_member_that_refuses_to_attach_a_session_again_is_left_at_once() {
    let (mut link, session) = link_with_session();
    let (number, _) = attach_request(&connect(&mut link));
    tell(&mut link, number + 1, ServerPayload::Refused(SubmitError::DiskFull));
    assert_eq!(link.reason_to_leave(), None, "that is the refusal of another request");
    tell(&mut link, number, ServerPayload::Refused(SubmitError::DiskFull));
    assert!(link.reason_to_leave().is_some());

    move_session(&mut link, session);
    assert!(is_renewed(&mut link));
    // 5 s are well beyond the 2 s in which an attach must be answered.
    run_for(&mut link, 5 * SECOND);
    assert_eq!(link.reason_to_leave(), None);
}

#[test]
fn an_attempt_on_a_lost_connection_is_not_held_against_the_next_member() {
    let (mut link, session) = link_with_session();
    connect(&mut link);
    move_session(&mut link, session);
    run_for(&mut link, 5 * SECOND);
    assert_eq!(link.reason_to_leave(), None);
}

#[test]
fn a_session_that_arrives_after_its_caller_has_timed_out_is_left_to_expire() {
    let mut link = link();
    link.options = link.options.with_request_timeout(SECOND);
    connect(&mut link);
    let number = request_session(&mut link, TTL);
    run_for(&mut link, SECOND);
    // This event is the timeout.
    assert_eq!(reported(&mut link).len(), 1);
    tell(&mut link, number, attached(SessionId::new(7).unwrap(), 1, TTL));
    assert_eq!(reported(&mut link), []);
    assert_eq!(connect(&mut link), []);
}

#[test]
fn the_remaining_watches_of_a_session_end_with_it() {
    for is_left in [false, true] {
        let (mut link, session) = link_with_session();
        let watch = Watch { caller: Caller::Session(session), ..node_watch(10) };
        let [cancelled, remaining] = [(); 2].map(|()| establish(&mut link, watch.clone()));
        link.unwatch(WatchId(cancelled));
        if is_left {
            link.leave_session(session);
        } else {
            detach(&mut link, session, 1, Detach::Expired);
            let ended = Output::WatchEnded { watch: WatchId(remaining), cause: WatchEnd::Detached };
            let events = reported(&mut link);
            // The last event, which is left out, is the end of the session itself.
            assert_eq!(events[..events.len() - 1], [LinkEvent::Output(ended)]);
        }

        // A watch that waited for the session would hold back this read forever.
        let read = read(&mut link, Caller::world());
        assert_eq!(numbers_of(&connect(&mut link)), [read]);
    }
}

#[test]
fn a_member_that_rejects_a_call_for_a_session_is_not_left() {
    let session = SessionId::new(7).unwrap();
    let refusal = ServerPayload::Refused(SubmitError::Overloaded { what: "sessions", max: 1 });
    let failure = OpError::SessionEnded { session };
    let failure = ServerPayload::Reply { zxid: Zxid::ZERO, result: Err(failure.into()) };
    for response in [refusal, failure] {
        for is_new in [true, false] {
            let mut link = connected_link();
            let number = if is_new {
                request_session(&mut link, TTL)
            } else {
                take_over(&mut link, session, 2)
            };
            all_sent(&mut link);
            tell(&mut link, number, response.clone());
            assert_eq!(reported(&mut link).len(), 1);
            run_for(&mut link, 5 * SECOND);
            assert_eq!(link.reason_to_leave(), None, "{is_new}, {response:?}");
        }
    }
}

#[test]
fn a_call_to_attach_a_session_of_this_link_ends_the_earlier_attachment() {
    let (mut link, session) = link_with_session();
    // The key has the first epoch of the next holder.
    let ticket = Ticket(take_over_with_valid_key(&mut link, session, 1 << 20));
    let (number, epoch) = attach_request(&all_sent(&mut link));
    tell(&mut link, number, attached(session, epoch, TTL));
    let events = reported(&mut link);
    let [
        LinkEvent::Output(Output::Detached { cause: Detach::Moved, .. }),
        LinkEvent::Output(Output::Session { ticket: answered, result: Ok(_) }),
    ] = events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!(answered, ticket);
    assert_eq!(attach_request(&connect(&mut link)).1, epoch + 1);
}

#[test]
fn a_call_that_repeats_the_secret_of_a_session_of_this_link_takes_that_session_over() {
    let (mut link, session) = link_with_session();
    let ticket = Ticket(request_session(&mut link, TTL));
    all_sent(&mut link);
    tell(&mut link, ticket.0, attached(session, 1, TTL));

    // With the same epoch, both handles could use one sequence number.
    let (number, epoch) = attach_request(&all_sent(&mut link));
    assert!(epoch > 1);
    reported(&mut link);
    tell(&mut link, number, attached(session, epoch, TTL));
    let events = reported(&mut link);
    let [
        LinkEvent::Output(Output::Detached { cause: Detach::Moved, .. }),
        LinkEvent::Output(Output::Session { ticket: answered, result: Ok(_) }),
    ] = events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!(answered, ticket);
}

#[test]
fn a_key_that_leaves_no_epoch_for_a_new_holder_is_refused() {
    let mut link = connected_link();
    take_over_with_valid_key(&mut link, SessionId::new(7).unwrap(), u64::MAX);
    assert_eq!(all_sent(&mut link), []);
    let events = reported(&mut link);
    assert!(matches!(events[..], [LinkEvent::Output(Output::Session { result: Err(_), .. })]));
}

#[test]
fn a_key_is_checked_again_if_its_call_has_timed_out_during_the_check() {
    let session = SessionId::new(7).unwrap();
    let mut link = link();
    link.options = link.options.with_request_timeout(SECOND);
    connect(&mut link);
    let number = take_over(&mut link, session, 2);
    run_for(&mut link, SECOND);
    answer_with_error(&mut link, number, OpError::Moved { session, epoch: 1 });
    let number = take_over(&mut link, session, 2);
    assert_eq!(attach_request(&all_sent(&mut link)), (number, 1));
}

#[test]
fn a_key_of_the_holder_that_this_link_is_trying_is_checked_like_any_other() {
    let session = SessionId::new(7).unwrap();
    let mut link = connected_link();
    take_over_with_valid_key(&mut link, session, 2);
    let (_, tried) = attach_request(&all_sent(&mut link));
    assert_eq!(attach_request(&connect(&mut link)).1, tried + 1);
    // Adding a small number keeps the holder bits of the epoch that the link is trying.
    let number = take_over(&mut link, session, tried + 9);
    assert_eq!(attach_request(&all_sent(&mut link)), (number, 1));
}

#[test]
fn a_takeover_that_has_timed_out_is_remembered_only_while_its_session_can_live() {
    let mut link = connected_link();
    take_over_with_valid_key(&mut link, SessionId::new(7).unwrap(), 5);
    // A takeover is remembered for an hour, which is the longest TTL by default.
    for (minutes, remembered) in [(30, 1), (90, 0)] {
        link.begin_turn(minutes * 60 * SECOND);
        link.tick();
        assert!(link.pending.is_empty());
        assert_eq!(link.takeovers.len(), remembered);
    }
}

#[test]
fn a_link_without_a_member_forgets_only_the_reads_that_nobody_waits_for() {
    let mut link = connected_link();
    let read =
        Read { caller: Caller::world(), op: ReadOp::Barrier, consistency: Consistency::Local };
    let [_abandoned, awaited] = [(); 2].map(|()| link.read(read.clone()).unwrap());
    // The closure says whether a read is abandoned. A connected link keeps such reads too.
    link.forget_abandoned_reads(|ticket| ticket != awaited);
    assert_eq!(link.pending.len(), 2);

    link.disconnected();
    let write = request_session(&mut link, TTL);
    link.forget_abandoned_reads(|ticket| ticket != awaited);
    assert!(link.pending.keys().eq(&[awaited.0, write]));
}
