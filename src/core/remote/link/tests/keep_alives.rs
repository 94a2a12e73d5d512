//! The renewal of sessions and leases across members (rule 3 of docs/design/remote.md).

use super::{fixtures::*, *};
use crate::base::id::LeaseId;

const LEASE: LeaseId = LeaseId::new(9).unwrap();

/// Lets the first write of `session` grant [`LEASE`].
fn grant(link: &mut Link, session: SessionId, ttl: Duration) {
    let number = session_write(link, session, 1);
    all_sent(link);
    let result = Ok(Some(Outcome::Granted { lease: LEASE, ttl }));
    tell(link, number, ServerPayload::Reply { zxid: Zxid::ZERO, result });
    reported(link);
}

fn keep_lease_alive(link: &mut Link, session: SessionId) -> Result<Ticket, SubmitError> {
    link.submit(Request::KeepLeaseAlive { session, epoch: 1, lease: LEASE })
}

fn keep_alive(link: &mut Link, session: SessionId) -> u64 {
    link.submit(Request::KeepAlive { session, epoch: 1, acked: 0 }).unwrap().0
}

/// Returns the lease of each keep-alive among the messages, and `None` for that of a session.
fn renewals(sent: Vec<ClientMessage>) -> Vec<Option<LeaseId>> {
    let leases = sent.into_iter().filter_map(|message| match message.what {
        ClientPayload::Request(Request::KeepAlive { .. }) => Some(None),
        ClientPayload::Request(Request::KeepLeaseAlive { lease, .. }) => Some(Some(lease)),
        _ => None,
    });
    leases.collect()
}

/// Connects to the next member, and confirms the attachment. Returns the keep-alives that follow.
fn renewals_after_a_move(link: &mut Link, session: SessionId) -> Vec<Option<LeaseId>> {
    let (number, epoch) = attach_request(&connect(link));
    confirm_attachment(link, session, number, epoch)
}

/// Answers the attach request `number`, and returns the keep-alives that follow.
fn confirm_attachment(
    link: &mut Link,
    session: SessionId,
    number: u64,
    epoch: u64,
) -> Vec<Option<LeaseId>> {
    let until = Duration::ZERO;
    let attachment = Attachment { session, epoch, ttl: TTL, until, last_seq: 1, lineage: LINEAGE };
    tell(link, number, ServerPayload::Attached(attachment));
    renewals(all_sent(link))
}

/// Returns a link at 1 s whose session has granted `LEASE` with its first write.
fn link_with_lease() -> (Link, SessionId) {
    let (mut link, session) = link_with_session();
    grant(&mut link, session, TTL);
    link.begin_turn(SECOND);
    (link, session)
}

#[test]
fn only_an_unconfirmed_keep_alive_is_sent_again_to_the_next_member() {
    for is_confirmed in [false, true] {
        let (mut link, session) = link_with_lease();
        keep_alive(&mut link, session);
        keep_lease_alive(&mut link, session).unwrap();
        for number in numbers(&mut link) {
            if is_confirmed {
                tell(&mut link, number, ServerPayload::Renewed);
            }
        }
        // The attachment renews the session itself.
        let expected = if is_confirmed { vec![] } else { vec![Some(LEASE)] };
        assert_eq!(renewals_after_a_move(&mut link, session), expected);
    }
}

#[test]
fn a_keep_alive_waits_until_its_session_is_attached_to_a_member_that_serves() {
    let (mut link, session) = link_with_lease();
    tell(&mut link, 0, ServerPayload::State(stopping()));
    keep_lease_alive(&mut link, session).unwrap();
    assert_eq!(all_sent(&mut link), []);

    let (number, epoch) = attach_request(&connect(&mut link));
    link.begin_turn(link.now + MS);
    keep_alive(&mut link, session);
    assert_eq!(all_sent(&mut link), []);
    assert_eq!(confirm_attachment(&mut link, session, number, epoch), [None, Some(LEASE)]);
}

#[test]
fn a_lease_that_the_handles_no_longer_keep_is_not_renewed_after_an_outage() {
    for is_closing in [false, true] {
        let (mut link, session) = link_with_lease();
        link.disconnected();
        keep_lease_alive(&mut link, session).unwrap();
        if is_closing {
            close(&mut link, session, 2);
        } else {
            // The handles have not asked for a keep-alive for longer than the TTL.
            link.begin_turn(link.now + TTL + MS);
        }
        assert_eq!(renewals_after_a_move(&mut link, session), []);
    }
}

#[test]
fn a_refused_keep_alive_is_sent_again_unless_its_lease_has_ended() {
    let (mut link, session) = link_with_lease();
    let Ticket(number) = keep_lease_alive(&mut link, session).unwrap();
    all_sent(&mut link);
    tell(&mut link, number, ServerPayload::Refused(SubmitError::NoLeader));
    let sent = run_for(&mut link, 100 * MS);
    assert_eq!(renewals(sent.clone()), [Some(LEASE)]);

    let no_lease = SubmitError::NoLease { session, lease: LEASE };
    tell(&mut link, sent[0].number, ServerPayload::Refused(no_lease.clone()));
    let events = reported(&mut link);
    assert!(matches!(events[..], [LinkEvent::Output(Output::LeaseEnded { lease: LEASE, .. })]));
    assert_eq!(keep_lease_alive(&mut link, session), Err(no_lease));
    // The ended lease is neither renewed again nor held against the member.
    assert_eq!(run_for(&mut link, TTL), []);
    assert_eq!(link.reason_to_leave(), None);
}

#[test]
fn a_keep_alive_acknowledges_the_replies_that_the_handles_have_received() {
    let (mut link, session) = link_with_lease();
    let request = Request::KeepAlive { session, epoch: 1, acked: 1 };
    link.submit(request.clone()).unwrap();
    assert_eq!(payloads(&mut link), [ClientPayload::Request(request)]);
}

#[test]
fn each_member_is_asked_for_the_short_ttl_after_the_attachment() {
    let ttl = 500 * MS;
    let (mut link, session) = link_with_session();
    link.shorten_session(session, ttl);
    assert_eq!(payloads(&mut link), [ClientPayload::Shorten { session, epoch: 1, ttl }]);
    tell(&mut link, 0, ServerPayload::State(stopping()));
    link.shorten_session(session, ttl);
    assert_eq!(all_sent(&mut link), []);

    let (number, epoch) = attach_request(&connect_to(&mut link, member_at(APPLIED)));
    link.shorten_session(session, ttl);
    assert_eq!(all_sent(&mut link), []);
    tell(&mut link, number, attached(session, epoch, TTL));
    assert_eq!(payloads(&mut link).pop(), Some(ClientPayload::Shorten { session, epoch, ttl }));
}

#[test]
fn a_lease_ends_with_the_short_ttl_once_the_member_has_confirmed_that() {
    let ttl = 500 * MS;
    let (mut link, session) = link_with_session();
    let number = keep_alive(&mut link, session);
    tell(&mut link, number, ServerPayload::RenewedFor(ttl));
    let [LinkEvent::Output(Output::Renewed { until, .. })] = reported(&mut link)[..] else {
        panic!("no renewal was reported")
    };
    assert!(until <= ttl, "{until:?}");
    assert_eq!(link.session_ttl(session), Some(ttl));
}

#[test]
fn a_member_that_does_not_confirm_a_keep_alive_is_left_when_a_move_can_help_most() {
    // Each case has the TTL, the time of the attach's commit, the time of the keep-alive, and the
    // time at which the link leaves. All are in milliseconds, and the last two count from the
    // request to attach.
    let cases = [
        // Without slack, the member has a sixth of the TTL, and at least 0.8 s.
        (6_000, 0, 2_000, 3_000),
        (3_000, 0, 1_000, 1_800),
        // It has that time even if the lease is running out.
        (6_000, 100, 3_500, 4_500),
        // The slack ends after two thirds of the lease,
        (6_000, 500, 2_000, 4_000),
        // but not before the member has had 0.6 s for the leader's next batch of renewals, and
        // twice the time of a commit,
        (6_000, 500, 3_000, 4_600),
        // and the member gets all of the slack if a move would take more than a sixth of the TTL,
        // or the lease has already ended.
        (6_000, 1_200, 2_000, 6_600),
        (6_000, 500, 6_500, 9_000),
    ];
    for (ttl, commit_time, sent_at, expected) in cases {
        // The first member opens the session without any delay. The link must judge the second
        // member only by that member's own `commit_time`.
        let mut link = connected_link();
        let session = open(&mut link, 7, ttl * MS);
        let began = 10 * SECOND;
        link.begin_turn(began);
        let (number, epoch) = attach_request(&connect(&mut link));
        link.begin_turn(began + commit_time * MS);
        tell(&mut link, number, attached(session, epoch, ttl * MS));

        link.begin_turn(began + sent_at * MS);
        keep_alive(&mut link, session);
        let left_at = began + sent_at * MS + time_with_member(&mut link);
        assert_eq!(left_at, began + expected * MS, "{ttl}, {commit_time}, {sent_at}");
    }
}

/// Returns the time until the link leaves a member that sends data, but no confirmation.
fn time_with_member(link: &mut Link) -> Duration {
    let began = link.now;
    while link.reason_to_leave().is_none() && link.now < began + 2 * TTL {
        link.note_data_received();
        run_for(link, 100 * MS);
    }
    link.now - began
}

#[test]
fn the_confirmation_of_a_keep_alive_does_not_excuse_a_later_one() {
    let (mut link, session) = link_with_session();
    let first = keep_alive(&mut link, session);
    link.begin_turn(500 * MS);
    keep_alive(&mut link, session);
    tell(&mut link, first, ServerPayload::Renewed);
    // The member has a sixth of the TTL from the second keep-alive.
    assert_eq!(time_with_member(&mut link), SECOND);
}

#[test]
fn a_member_need_not_confirm_the_keep_alive_of_a_session_that_is_closing() {
    let (mut link, session) = link_with_session();
    keep_alive(&mut link, session);
    close(&mut link, session, 1);
    run_for(&mut link, TTL);
    assert_eq!(link.reason_to_leave(), None);
}

#[test]
fn keep_alives_that_share_the_confirmation_of_a_later_one_are_forgotten() {
    let (mut link, session) = link_with_session();
    for second in 1..=200 {
        keep_alive(&mut link, session);
        let later = keep_alive(&mut link, session);
        tell(&mut link, later, ServerPayload::Renewed);
        link.begin_turn(second * SECOND);
        link.maintain_leases();
    }
    // The link forgets an unconfirmed keep-alive after 60 s, so about 60 of the 200 remain.
    assert!(link.renewals.len() < 100, "{}", link.renewals.len());
}

#[test]
fn an_idle_link_ticks_sixteen_times_within_the_shortest_ttl_that_it_keeps() {
    let (mut link, session) = link_with_session();
    assert_eq!(link.time_until_tick(), TTL / 16);
    grant(&mut link, session, 2 * SECOND);
    let Ticket(number) = keep_lease_alive(&mut link, session).unwrap();
    assert_eq!(link.time_until_tick(), 2 * SECOND / 16);
    tell(&mut link, number, ServerPayload::Renewed);
    run_for(&mut link, 3 * SECOND);
    // The lease no longer counts, because its last keep-alive is older than its TTL.
    assert_eq!(link.time_until_tick(), TTL / 16);
}
