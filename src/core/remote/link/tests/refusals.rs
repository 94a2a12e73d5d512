//! Requests that a member refuses (docs/design/remote.md, "Refusals").

use super::{fixtures::*, *};

fn refuse(link: &mut Link, number: u64, error: SubmitError) {
    tell(link, number, ServerPayload::Refused(error));
}

/// Refuses a request for 200 ms, with a limit that hardly slows the later ones.
fn pause(link: &mut Link, session: SessionId, number: u64) {
    refuse(link, number, rate_limited(session, 1_000, 200 * MS));
}

#[test]
fn a_request_fails_once_three_members_have_refused_it_for_a_full_disk() {
    let (mut link, session) = link_with_session();
    let write = session_write(&mut link, session, 1);
    for _ in 0..2 {
        refuse(&mut link, write, SubmitError::DiskFull);
        assert!(link.reason_to_leave().is_some());
        assert_eq!(numbers_of(&move_session(&mut link, session)), [write]);
    }
    reported(&mut link);
    refuse(&mut link, write, SubmitError::DiskFull);
    assert_eq!(link.reason_to_leave(), None);
    assert_eq!(reported(&mut link), [LinkEvent::Refused(Ticket(write), SubmitError::DiskFull)]);
}

#[test]
fn a_write_that_has_timed_out_tries_the_other_members_again_after_a_pause() {
    let (mut link, session) = link_with_session();
    let write = session_write(&mut link, session, 1);
    run_for(&mut link, REQUEST_TIMEOUT);
    // A write that has timed out is never dropped, because it must be applied before the session's
    // later ones. Each round tries three members.
    for _ in 0..2 {
        for _ in 0..2 {
            refuse(&mut link, write, SubmitError::DiskFull);
            assert!(link.reason_to_leave().is_some());
            assert_eq!(numbers_of(&move_session(&mut link, session)), [write]);
        }
        refuse(&mut link, write, SubmitError::DiskFull);
        // The pause is 3 s.
        assert_eq!(run_for(&mut link, 2 * SECOND), []);
        assert_eq!(numbers_of(&run_for(&mut link, 2 * SECOND)), [write]);
    }
}

#[test]
fn a_temporary_refusal_is_reported_unless_the_request_has_waited_in_the_link() {
    let (mut link, session) = link_with_session();
    let direct = session_write(&mut link, session, 1);
    pause(&mut link, session, direct);
    assert!(matches!(reported(&mut link)[..], [LinkEvent::Refused(..)]));

    for is_submitted_in_outage in [false, true] {
        let (mut link, session) = link_with_session();
        if is_submitted_in_outage {
            link.disconnected();
        }
        let delayed = session_write(&mut link, session, 1);
        move_session(&mut link, session);
        reported(&mut link);
        pause(&mut link, session, delayed);
        assert_eq!(numbers_of(&run_for(&mut link, 300 * MS)), [delayed]);

        // The backlog has used up the member's allowance for the next write too.
        let next = session_write(&mut link, session, 2);
        assert_eq!(numbers(&mut link), [next]);
        pause(&mut link, session, next);
        assert_eq!(numbers_of(&run_for(&mut link, 300 * MS)), [next]);
        assert_eq!(reported(&mut link), []);
    }
}

/// Returns a link whose member has refused a write, while a later read is in flight. Also returns
/// the session, and the numbers of both requests.
fn paused_session() -> (Link, SessionId, [u64; 2]) {
    let (mut link, session) = link_with_session();
    let write = session_write(&mut link, session, 1);
    let read = read(&mut link, Caller::Session(session));
    move_session(&mut link, session);
    reported(&mut link);
    pause(&mut link, session, write);
    (link, session, [write, read])
}

fn answer_read(link: &mut Link, number: u64) {
    let result = Ok(Some(Outcome::Exists(None)));
    tell(link, number, ServerPayload::Reply { zxid: Zxid::ZERO, result });
}

#[test]
fn the_requests_behind_a_refused_one_are_sent_again_in_order() {
    let (mut link, session, [write, read]) = paused_session();
    let later = session_write(&mut link, session, 2);
    assert_eq!(run_for(&mut link, SECOND), [], "the read is still in flight");
    answer_read(&mut link, read);
    assert_eq!(reported(&mut link), [], "the read has overtaken the write");
    assert_eq!(numbers_of(&run_for(&mut link, 100 * MS)), [write, read, later]);
}

#[test]
fn the_pause_of_a_session_ends_with_its_connection() {
    let (mut link, session, requests) = paused_session();
    assert_eq!(numbers_of(&move_session(&mut link, session)), requests);
    reported(&mut link);
    answer(&mut link, requests[0]);
    answer_read(&mut link, requests[1]);
    assert_eq!(reported(&mut link).len(), 2);
}

#[test]
fn the_pace_recovers_slowly_after_a_second_refusal() {
    let (mut link, session) = link_with_session();
    link.disconnected();
    let writes = Vec::from_iter((1..=200).map(|seq| session_write(&mut link, session, seq)));
    let mut in_flight = move_session(&mut link, session);
    // Each round runs for the pause of 100 ms and a further 990 ms. In the first round, the link
    // sends at the rate that the refusal names, 80 per second. In the next, it is an eighth slower.
    for expected in [80, 70] {
        for number in numbers_of(&in_flight) {
            refuse(&mut link, number, rate_limited(session, 80, 100 * MS));
        }
        in_flight = run_for(&mut link, 1_090 * MS);
        assert_eq!(numbers_of(&in_flight), writes[..expected]);
    }
}

#[test]
fn a_session_is_renewed_while_its_close_waits_behind_a_backlog() {
    let (mut link, session) = link_with_session();
    link.disconnected();
    let writes = Vec::from_iter((1..=20).map(|seq| session_write(&mut link, session, seq)));
    move_session(&mut link, session);
    for number in writes {
        refuse(&mut link, number, rate_limited(session, 1, SECOND));
    }
    close(&mut link, session, 21);

    let mut renewed_at = Vec::new();
    for second in 1..=15 {
        for message in run_for(&mut link, SECOND) {
            if matches!(message.what, ClientPayload::Request(Request::KeepAlive { .. })) {
                tell(&mut link, message.number, ServerPayload::Renewed);
                renewed_at.push(second);
            }
        }
    }
    // The link renews the session after every third of the TTL, until the close has timed out.
    assert_eq!(renewed_at, [2, 4, 6, 8]);
}
