//! The claims of a session (docs/design/claims.md).

use super::{fixtures::*, *};
use crate::core::request::{Claim, ClaimStatus};

const PRESENT: ServerPayload = ServerPayload::ClaimChecked(ClaimStatus::Present);

/// Sends a claim of `session`, which stays unchecked, and returns its number.
fn track(link: &mut Link, session: SessionId) -> u64 {
    let claim = Claim { session, path: path("/a"), as_of: Zxid::ZERO };
    let (WatchId(number), _) = link.track_claim(claim).unwrap();
    all_sent(link);
    number
}

/// Tracks a claim that the member finds present.
fn hold(link: &mut Link, session: SessionId) -> u64 {
    let number = track(link, session);
    tell(link, number, PRESENT);
    link.next_claim_update().unwrap();
    number
}

#[test]
fn a_checked_claim_is_tracked_until_it_is_released() {
    let (mut link, session) = link_with_session();
    let number = hold(&mut link, session);
    run_for(&mut link, 2 * REQUEST_TIMEOUT);
    assert_eq!(reported(&mut link), []);
    link.unwatch(WatchId(number));
    assert_eq!(all_sent(&mut link), [ClientMessage { number, what: ClientPayload::Unwatch }]);
}

#[test]
fn a_claim_that_was_never_granted_does_not_hold_back_renewals() {
    let (mut link, session) = link_with_session();
    track(&mut link, session);
    move_session(&mut link, session);
    assert!(is_renewed(&mut link));
}

#[test]
fn a_renewal_is_reported_once_and_only_when_all_claims_are_checked() {
    let (mut link, session) = link_with_session();
    let [released, first, second] = [(); 3].map(|()| hold(&mut link, session));
    move_session(&mut link, session);
    // The renewal is held back for the three claims. One is released while there is no connection,
    // which leaves two of them unchecked.
    link.disconnected();
    link.unwatch(WatchId(released));
    assert!(!is_renewed(&mut link));

    // This move brings a second renewal. Only one of the two may be reported in the end.
    move_session(&mut link, session);
    tell(&mut link, first, PRESENT);
    assert!(!is_renewed(&mut link));
    tell(&mut link, second, PRESENT);
    assert_eq!(reported(&mut link).len(), 1);
}

#[test]
fn a_member_that_takes_a_watch_for_a_claim_is_left() {
    let mut link = connected_link();
    let number = establish(&mut link, node_watch(1));
    // This message is invalid for an ordinary watch, which must resume on the next member.
    tell(&mut link, number, ServerPayload::ClaimRemoved);
    assert!(link.reason_to_leave().is_some());
    assert_eq!(watch_request(&connect(&mut link)).from, Some(Zxid::new(5)));
}
