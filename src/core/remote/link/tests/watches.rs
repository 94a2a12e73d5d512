//! The position, the credit and the refusals of a watch (rule 5 of docs/design/remote.md).

use std::num::NonZeroU32;

use super::{fixtures::*, *};

/// Returns the credit that the link grants in its next frame.
fn granted(link: &mut Link) -> Vec<u32> {
    let credits = payloads(link).into_iter().filter_map(|what| match what {
        ClientPayload::Credit(events) => Some(events),
        _ => None,
    });
    credits.collect()
}

#[test]
fn a_watch_resumes_where_its_last_message_has_left_it() {
    for (last, position) in [(None, 5), (Some(changes(7, 1)), 7), (Some(progress(9)), 9)] {
        let (mut link, session) = link_with_session();
        let caller = Caller::Session(session);
        let number = establish(&mut link, Watch { caller: caller.clone(), ..node_watch(10) });
        if let Some(message) = last {
            tell(&mut link, number, message);
        }
        let resumed = watch_request(&move_session(&mut link, session));
        assert_eq!(resumed.from, Some(Zxid::new(position)));
        assert_eq!(resumed.lineage, Some(LINEAGE));
        assert_eq!(resumed.caller, caller);
        assert!(resumed.progress_ticks.is_some(), "an idle watch must keep its position recent");

        reported(&mut link);
        tell(&mut link, number, armed(APPLIED));
        assert_eq!(reported(&mut link), []);
    }
}

#[test]
fn requests_wait_after_a_failover_until_no_watch_can_deliver_missed_events() {
    // A watch stops holding back requests once it has caught up, has ended, or has used its credit
    // of 10.
    let ways_to_catch_up: [fn(&mut Link, u64); 5] = [
        |link, number| tell(link, number, progress(APPLIED)),
        |link, number| link.unwatch(WatchId(number)),
        |link, number| tell(link, number, ServerPayload::WatchEnded(WatchEnd::Detached)),
        |link, number| tell(link, number, changes(8, 9)),
        // The watch still has credit, but has replayed 10 events, as many as its buffer holds. It
        // may never catch up with the load.
        |link, number| {
            link.credit(WatchId(number), 1);
            tell(link, number, changes(8, 9));
        },
    ];
    for (index, catch_up) in ways_to_catch_up.into_iter().enumerate() {
        let mut link = connected_link();
        let watches = [(); 2].map(|()| establish(&mut link, node_watch(10)));
        let read = read(&mut link, Caller::world());
        let mut sent = numbers_of(&connect(&mut link));
        for number in watches {
            tell(&mut link, number, armed(APPLIED));
            tell(&mut link, number, changes(7, 1));
            sent.extend(numbers(&mut link));
            assert!(!sent.contains(&read), "case {index}");
            catch_up(&mut link, number);
        }
        assert!(numbers(&mut link).contains(&read), "case {index}");
    }
}

#[test]
fn a_watch_without_credit_does_not_hold_back_requests_after_a_failover() {
    let mut link = connected_link();
    let number = establish(&mut link, node_watch(2));
    tell(&mut link, number, changes(7, 2));
    let read = read(&mut link, Caller::world());
    assert!(numbers_of(&connect(&mut link)).contains(&read));
}

#[test]
fn the_member_gets_the_credit_of_the_application_once_half_of_it_is_missing() {
    let mut link = connected_link();
    let number = establish(&mut link, node_watch(10));
    tell(&mut link, number, changes(6, 2));
    link.credit(WatchId(number), 2);
    assert_eq!(all_sent(&mut link), []);
    tell(&mut link, number, changes(7, 3));
    link.credit(WatchId(number), 3);
    assert_eq!(granted(&mut link), [5]);

    // The watch ends up with a credit of six, of which the member has three. The other three are
    // half of it.
    tell(&mut link, number, changes(8, 3));
    link.credit(WatchId(number), 3);
    tell(&mut link, number, changes(9, 4));
    assert_eq!(granted(&mut link), [3]);
    assert_eq!(watch_request(&connect(&mut link)).credit, 6);
}

#[test]
fn only_the_progress_that_the_application_wants_is_reported_and_charged_to_it() {
    let mut link = connected_link();
    let number = establish(&mut link, node_watch(10));
    let watch = WatchId(number);
    let notice = |zxid| LinkEvent::Output(Output::Progress { watch, zxid: Zxid::new(zxid) });
    // The response to a write shows zxid 9, so the requested notice must reach that zxid.
    see(&mut link, 9);
    link.progress(watch);
    assert_eq!(payloads(&mut link), [ClientPayload::Progress]);
    // The first notice was on its way before the request, and the last is periodic.
    for zxid in [8, 9, 10] {
        tell(&mut link, number, progress(zxid));
    }
    assert_eq!(reported(&mut link), [notice(8), notice(9)]);
    // The link returns the credit of the unwanted notice itself. The application pays for the other
    // two.
    assert_eq!(granted(&mut link), [1]);
    assert_eq!(watch_request(&connect(&mut link)).credit, 8);

    let periodic = Watch { progress_ticks: NonZeroU32::new(1), ..node_watch(10) };
    let number = establish(&mut link, periodic);
    tell(&mut link, number, progress(11));
    assert!(matches!(reported(&mut link)[..], [LinkEvent::Output(Output::Progress { .. })]));
}

#[test]
fn the_credit_of_a_watch_is_limited_only_while_it_replays_much_history() {
    let past = Some(Zxid::new(1));
    for (from, credit, is_limited) in [(None, 5_000, false), (past, 1, false), (past, 5_000, true)]
    {
        let mut link = connected_link();
        let WatchId(number) = link.watch(Watch { from, ..node_watch(credit) }).unwrap();
        let sent = all_sent(&mut link);
        if is_limited {
            assert_eq!(watch_request(&sent).credit, 1_024);
            assert_eq!(sent[1].what, ClientPayload::Progress);
            tell(&mut link, number, armed(APPLIED));
            tell(&mut link, number, progress(APPLIED));
            // Of the first 1,024, the notice has used one.
            assert_eq!(granted(&mut link), [5_000 - 1_023]);
        } else {
            assert_eq!(watch_request(&sent).credit, credit);
            assert_eq!(sent.len(), 1, "{sent:?}");
        }
    }
}

#[test]
fn only_consecutive_replays_that_have_begun_count_as_failed() {
    let mut link = connected_link();
    let number = establish(&mut link, node_watch(5_000));
    connect(&mut link);
    // The first replay fails. The stopping member begins none, so the credit shrinks only once.
    connect_to(&mut link, stopping());
    assert_eq!(watch_request(&connect(&mut link)).credit, 128);
    tell(&mut link, number, armed(APPLIED));
    tell(&mut link, number, progress(APPLIED));
    assert_eq!(watch_request(&connect(&mut link)).credit, 1_024);
}

#[test]
fn a_member_hears_only_of_the_watches_that_it_was_asked_for() {
    let mut link = connected_link();
    let [kept, cancelled] = [(); 2].map(|()| WatchId(establish(&mut link, node_watch(2))));
    // The member of this new connection has not reported its state, so it was asked for no watch.
    link.connected();
    link.credit(kept, 8);
    link.progress(kept);
    link.unwatch(cancelled);
    link.watch(Watch { from: Some(Zxid::ZERO), ..node_watch(1) }).unwrap();
    assert_eq!(all_sent(&mut link), []);

    tell(&mut link, 0, ServerPayload::State(member_at(APPLIED)));
    all_sent(&mut link);
    link.unwatch(kept);
    let unwatch = ClientMessage { number: kept.0, what: ClientPayload::Unwatch };
    assert_eq!(all_sent(&mut link), [unwatch]);
}

#[test]
fn only_a_watch_that_is_still_not_registered_times_out() {
    let mut link = connected_link();
    establish(&mut link, node_watch(1));
    let [cancelled, late] = [(); 2].map(|()| link.watch(node_watch(1)).unwrap());
    all_sent(&mut link);
    link.unwatch(cancelled);
    run_for(&mut link, REQUEST_TIMEOUT - SECOND);
    assert_eq!(reported(&mut link), []);

    let sent = run_for(&mut link, 2 * SECOND);
    assert_eq!(sent, [ClientMessage { number: late.0, what: ClientPayload::Unwatch }]);
    let events = reported(&mut link);
    assert!(matches!(events[..], [LinkEvent::Unarmed(watch, _)] if watch == late), "{events:?}");
}

/// The link's reaction to the refusal of a watch.
#[derive(PartialEq, Debug)]
enum Reaction {
    /// It asks the same member again.
    Retries,
    /// It leaves the member.
    Moves,
    /// It fails the call that has requested the watch.
    Fails,
    /// It ends the watch.
    Ends,
}

#[test]
fn a_refusal_fails_a_new_watch_but_ends_an_established_one_only_if_its_events_are_gone() {
    let from = Zxid::new(5);
    let behind = SubmitError::Behind { from, applied: Zxid::ZERO };
    let compacted = SubmitError::Compacted { from, resume_at: Zxid::new(9) };
    // The session and the rate of this refusal do not matter.
    let limited = rate_limited(SessionId::new(7).unwrap(), 1, MS);
    // Each case has the refusal, the reaction for a new watch, and that for an established one.
    let cases = [
        (behind, Reaction::Retries, Reaction::Retries),
        (limited, Reaction::Fails, Reaction::Retries),
        (compacted, Reaction::Fails, Reaction::Ends),
        (SubmitError::Overloaded { what: "watches", max: 1 }, Reaction::Fails, Reaction::Moves),
        (SubmitError::Quarantined, Reaction::Moves, Reaction::Moves),
    ];
    for (error, if_new, if_established) in cases {
        for (is_established, expected) in [(false, if_new), (true, if_established)] {
            let mut link = connected_link();
            let WatchId(number) = link.watch(Watch { from: Some(from), ..node_watch(1) }).unwrap();
            if is_established {
                tell(&mut link, number, armed(5));
                reported(&mut link);
            }
            connect(&mut link);
            tell(&mut link, number, ServerPayload::Refused(error.clone()));

            let is_retried = !run_for(&mut link, 100 * MS).is_empty();
            let reaction = match reported(&mut link)[..] {
                [] if is_retried => Reaction::Retries,
                [] | [LinkEvent::NoRoom(..)] if link.reason_to_leave().is_some() => Reaction::Moves,
                [LinkEvent::Unarmed(..)] => Reaction::Fails,
                [LinkEvent::Output(Output::WatchEnded { .. })] => Reaction::Ends,
                _ => panic!("no valid reaction to {error:?}"),
            };
            assert_eq!(reaction, expected, "{error:?}, {is_established}");
            let is_over = matches!(reaction, Reaction::Fails | Reaction::Ends);
            assert_eq!(connect(&mut link).is_empty(), is_over, "{error:?}, {is_established}");
        }
    }
}

#[test]
fn the_number_of_watches_is_bounded() {
    let mut link = link();
    let watch = node_watch(1);
    // This is the link's `WATCHES_MAX`.
    for _ in 0..65_536 {
        link.watch(watch.clone()).unwrap();
    }
    assert!(matches!(link.watch(watch), Err(SubmitError::Overloaded { .. })));
}
