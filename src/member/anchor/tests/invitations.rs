//! Invitations, with which a cluster pauses its renewals for the write of a new instance
//! (docs/design/anchor.md, "Invitations").
//!
//! `NONCE` is the nonce of the tested instance, and 9 that of some other process.

use super::{
    super::record::{Invitation, Offer},
    *,
};
use crate::core::consensus::OfferId;

/// Returns an invitation with a pause of `seconds`.
fn invitation(seconds: u64, nonces: &[u64]) -> Option<Invitation> {
    Some(Invitation { pause: Duration::from_secs(seconds), nonces: nonces.to_vec() })
}

impl Instance {
    /// Lets the process with the nonce 0 ask for an invitation, and report that its calls to the
    /// anchor take `call_seconds`.
    fn hear_request(&mut self, call_seconds: u64) {
        let asks_with_call_time = Some(Duration::from_secs(call_seconds));
        self.hear(Anchored { asks_with_call_time, ..Anchored::default() });
    }
}

#[test]
fn a_newcomer_applies_only_if_anybody_may_or_it_is_invited_or_the_renewal_is_overdue() {
    // Each case has the invitation, the time for which the newcomer must not write, and the
    // invitation after its write. A renewal is overdue after 10 s and the pause.
    for (recorded, seconds, remaining) in [
        (None, 0, None),
        (invitation(5, &[9, NONCE]), 0, invitation(5, &[9])),
        (invitation(0, &[]), 10, invitation(0, &[])),
        (invitation(5, &[9]), 15, invitation(5, &[9])),
    ] {
        let mut newcomer = Instance::new(State::Running, 0);
        newcomer.record().invitation = recorded;
        newcomer.run(seconds);
        assert_eq!(newcomer.writes, 0);
        assert_eq!(newcomer.protocol.asks_for_invitation().is_some(), seconds > 0);
        newcomer.run(2);
        assert_eq!(newcomer.record().applicants, [NONCE]);
        assert_eq!(newcomer.record().invitation, remaining);
        assert_eq!(newcomer.protocol.asks_for_invitation(), None);
    }
}

#[test]
fn a_newcomer_that_is_not_invited_blames_the_connection_and_asks_only_while_its_anchor_works() {
    let mut newcomer = Instance::new(State::Running, 0);
    newcomer.record().invitation = invitation(0, &[]);
    newcomer.run(2);
    newcomer.assert_waits_for("check that this instance can connect");
    newcomer.fails_reads = true;
    newcomer.run(2);
    assert_eq!(newcomer.protocol.asks_for_invitation(), None);
}

#[test]
fn a_leader_invites_at_once_and_pauses_until_the_process_has_applied_or_its_time_is_over() {
    // The pause is three calls and 1.5 s, rounded up. No call takes more than 5 s, whatever a peer
    // claims.
    for (call_seconds, pause, applies) in [(3, 11, false), (3, 11, true), (3_600, 17, false)] {
        let mut leader = Instance::voter_with_leader(Some(1));
        // The leader makes its first renewal.
        leader.run(2);
        leader.hear_request(call_seconds);
        leader.run(1);
        assert_eq!(leader.record().invitation, invitation(pause, &[0]));

        let writes = leader.writes;
        if applies {
            // The process applies, which uses up its invitation.
            leader.record().applicants = vec![0];
            leader.record().invitation = invitation(pause, &[]);
            leader.run(5);
            assert_eq!(leader.record().invitation, None);
        } else {
            // The leader writes nothing until the pause is almost over, and renews at its first
            // read after the pause. It reads every 5 s.
            leader.run(pause as u32 - 2);
            assert_eq!(leader.writes, writes);
            leader.run(7);
        }
        assert_eq!(leader.writes, writes + 1);
    }
}

#[test]
fn a_mark_is_cancelled_despite_an_invitation() {
    let mut leader = Instance::voter_with_leader(Some(1));
    leader.record().state = State::Rescuing { allows_empty: false };
    leader.record().invitation = invitation(60, &[9]);
    leader.run(1);
    assert_eq!(leader.record().state, State::Running);
}

#[test]
fn a_leader_under_a_setting_pauses_only_while_its_permit_lasts() {
    // The last 3 s of a permit are reserved for a handover to another voter, so the leader pauses
    // only if more is left.
    for (permit_seconds, renews) in [(0, true), (3, true), (4, false)] {
        let mut leader = Instance::under_setting(1);
        leader.record().invitation = invitation(60, &[9]);
        leader.report_permit().until = Some(Duration::from_secs(permit_seconds));
        assert_eq!(leader.run(1).is_some(), renews, "{permit_seconds}");
    }
}

#[test]
fn a_leader_under_a_setting_reserves_the_pause() {
    // Seven calls of 3 s, 1 s for turns and 3 s for a handover are 25 s. The pause adds 11 s. Three
    // of the calls are for the leader's renewals, and four for that of the next leader.
    let mut leader = Instance::under_setting(1);
    leader.hear_request(3);
    let Some(Step::RequestPermit(needs)) = leader.run(1) else { panic!("it does not renew") };
    assert_eq!(needs.permit_time, Duration::from_secs(36));
}

#[test]
fn a_process_that_asks_during_a_renewal_is_not_invited_without_a_reserve() {
    let mut leader = Instance::under_setting(1);
    leader.run(1);
    // The node's request is for a permit of 10 s. With the process that asks next, 36 s are needed,
    // as in the previous test, so the leader must ask again instead of writing.
    let request = leader.permit_request();
    leader.protocol.set_permit_request(request);
    leader.hear_request(3);
    let Some(Step::RequestPermit(needs)) = leader.turn() else { panic!("it does not ask again") };
    assert_eq!((needs.permit_time, leader.writes), (Duration::from_secs(36), 0));
}

#[test]
fn a_newcomer_with_a_slow_call_waits_for_its_name_if_the_cluster_is_known_to_invite() {
    // A call of more than 500 ms is slow. Invitations and the offer for tie-breaks both came with
    // release 0.8, so an offer in the record shows that the cluster invites. A slow newcomer then
    // waits until an invitation names its nonce.
    for (has_offer, milliseconds, applies) in
        [(true, 500, true), (true, 501, false), (false, 501, true)]
    {
        let mut newcomer = Instance::new(State::Running, 0);
        let offer = Offer { id: OfferId::MAX, winner: None };
        newcomer.record().offer = has_offer.then_some(offer);
        newcomer.call_time = Duration::from_millis(milliseconds);
        newcomer.run(5);
        assert_eq!(newcomer.writes, usize::from(applies));
    }
}
