//! The boots that peers report, and the promises that a new boot must keep
//! (docs/design/identity.md, "Greetings").

use super::*;

/// Returns a `Hello` of the leader that reports an incarnation, which is a store and a boot, of
/// `member`.
fn report(member: u64, incarnation: Incarnation) -> Frame {
    greeting(2, 2, 2, Hello { pins: vec![pin(member, incarnation)], ..member_hello(1) })
}

/// Returns the evidence in the only action, which must be a rejection.
fn evidence(actions: &[Action]) -> (Option<Incarnation>, DurablePromise) {
    let [Action::Send(_, Body::Refused { known, promise, .. })] = actions else {
        panic!("no rejection: {actions:?}");
    };
    (known.map(|pin| pin.incarnation), *promise)
}

#[test]
fn a_boot_is_rejected_with_the_latest_one_that_any_member_knows() {
    let restart = |counter| greeting(3, 3, counter, answer_after(boot(3, counter - 1)));
    // `latest` is the boot counter that the rejection of boot 1 must name.
    for (name, frames, latest) in [
        ("a report", vec![report(3, boot(3, 2))], 2),
        ("an older report", vec![report(3, boot(3, 3)), report(3, boot(3, 2))], 3),
        ("a report of another store", vec![report(3, boot(3, 2)), report(3, boot(9, 5))], 2),
        ("a pin after the report", vec![report(3, boot(3, 2)), restart(2), restart(3)], 3),
    ] {
        let mut fixture = Fixture::follower();
        fixture.receive_all(&[plain(3, 3, 1)]);
        fixture.receive_all(&frames);
        let (known, _) = evidence(&fixture.receive_all(&[plain(3, 3, 1)]));
        assert_eq!(known, Some(boot(3, latest)), "{name}");
    }
}

#[test]
fn the_store_in_the_log_replaces_one_that_was_pinned_earlier() {
    let mut fixture = Fixture::follower();
    // The learner is first known with the store 9. The log then records its original store.
    fixture.receive_all(&[plain(4, 9, 5), report(4, boot(9, 6))]);
    fixture.node.membership.pin(id(4), boot(4, 1).store);
    // The first frame replaces the pin, and so counts as a restart.
    for has_restarted in [true, false] {
        assert_eq!(fixture.receive(&plain(4, 4, 1)).0, Ok(Verdict::Accept { has_restarted }));
    }
    assert_eq!(describe(&fixture.receive_all(&[plain(4, 9, 5)])), "reject 4 as Wiped");
}

#[test]
fn peers_can_introduce_only_a_bounded_number_of_unknown_members() {
    let unknown = 100..1_100;
    let pins = unknown.clone().map(|member| pin(member, boot(8, 1))).collect();
    let mut fixture = Fixture::follower();
    fixture.receive_all(&[greeting(2, 2, 2, Hello { pins, ..member_hello(1) })]);

    let identity = &fixture.admission.identity;
    let known = unknown.filter(|member| identity.knows_of(id(*member), boot(8, 1).store)).count();
    // Of the 1,000 that were reported, at most `INTRODUCED_MAX` (64) are kept. The range only
    // requires some small bound.
    assert!((1..=100).contains(&known), "{known}");
}

#[test]
fn the_promises_of_the_latest_term_add_up() {
    let promise = |term, vote, index| DurablePromise { term, vote, index };
    for (confirmed, expected) in [
        ([promise(5, 0, 7), promise(5, 1, 0)], promise(5, 1, 7)),
        ([promise(5, 1, 7), promise(5, 0, 9)], promise(5, 1, 9)),
        ([promise(5, 1, 7), promise(6, 0, 3)], promise(6, 0, 3)),
        // A later leader may have replaced the entries that a delayed message acknowledges.
        ([promise(6, 0, 3), promise(5, 1, 7)], promise(6, 0, 3)),
    ] {
        let mut fixture = Fixture::follower();
        for promise in confirmed {
            fixture.admission.record_promise(id(2), promise);
        }
        // The new boot reports an empty state, so it is rejected with the promise as evidence.
        let emptied = greeting(2, 2, 3, answer_after(boot(2, 2)));
        assert_eq!(evidence(&fixture.receive_all(&[emptied])).1, expected, "{confirmed:?}");
    }
}

/// A promise may have been made after the start of the boot that receives the rejection. That boot
/// would then wrongly conclude that it has opened a rolled-back store.
#[test]
fn the_rejection_of_a_boot_that_is_not_new_has_no_promise() {
    // A twin has the counter of the pinned boot, but another nonce.
    let mut twin = plain(2, 2, 2);
    twin.incarnation.boot.nonce += 100;
    for frame in [plain(2, 2, 1), twin] {
        let mut fixture = Fixture::follower();
        fixture.admission.record_promise(id(2), DurablePromise { term: 5, vote: 0, index: 0 });
        assert_eq!(evidence(&fixture.receive_all(&[frame])).1, DurablePromise::default());
    }
}

#[test]
fn a_peer_that_has_reported_a_cut_tail_is_released_from_its_promises() {
    let mut fixture = Fixture::follower();
    fixture.admission.record_promise(id(2), DurablePromise { term: 5, vote: 0, index: 0 });
    // Boot 3 reports that the tail of its log was cut. Neither boot has the promised term, so boot
    // 4, which reports no cut, is accepted only if the promise was dropped.
    for (counter, recovering) in [(3, true), (4, false)] {
        let mut hello = answer_after(boot(2, counter - 1));
        hello.opening.recovering = recovering;
        let (verdict, _) = fixture.receive(&greeting(2, 2, counter, hello));
        assert_eq!(verdict, Ok(Verdict::Accept { has_restarted: true }), "boot {counter}");
    }
}

#[test]
fn a_member_stops_for_a_lost_promise_only_if_an_earlier_boot_made_it_and_no_tail_was_cut() {
    // The fixture reopens the store of member 1, and so is its second boot. `known` is the boot of
    // member 1 that the rejecting peer has pinned.
    for (known, is_recovering, stops) in [(1, false, true), (2, false, false), (1, true, false)] {
        let mut fixture = Fixture::open(joining(), Fixture::joiner().local_record);
        fixture.admission.set_recovering(is_recovering);
        // The store has opened in term 4, before the promised term, with no vote and no entries.
        fixture.admission.set_start(4, 0, 0);
        let body = Body::Refused {
            reason: Refusal::RolledBack,
            known: Some(pin(1, boot(1, known))),
            promise: DurablePromise { term: 5, vote: 0, index: 0 },
            answers: None,
        };
        let actions = fixture.receive_all(&[frame(2, boot(2, 1), body)]);
        let has_stopped = matches!(actions[..], [Action::End(Ended::Forgot { .. })]);
        assert_eq!(has_stopped, stops, "boot {known}, recovering: {is_recovering}");
    }
}

#[test]
fn a_peer_is_greeted_until_it_has_accepted_this_boot() {
    // `reply` asks for a greeting in return, and `answers` names the boot whose frame has caused
    // this one. A peer that asks in response to a frame has not accepted that boot yet.
    let own_nonce = Some(boot(1, 1).boot.nonce);
    for (reply, answers, is_greeted_again) in
        [(false, own_nonce, false), (true, None, false), (true, own_nonce, true)]
    {
        let mut fixture = Fixture::follower();
        fixture.receive_all(&[greeting(2, 2, 2, Hello { reply, answers, ..member_hello(1) })]);
        let actions = describe(&fixture.tick());
        assert_eq!(actions.contains("greet 2"), is_greeted_again, "{reply}, {answers:?}");
    }
}
