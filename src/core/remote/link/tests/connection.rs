//! The choice of a member, the timeouts for leaving it, and the check for a rollback
//! (docs/design/remote.md, "Choosing a member").

use super::{fixtures::*, *};

#[test]
fn a_member_gets_more_time_for_its_state_after_a_recent_timeout() {
    let mut link = link();
    link.begin_turn(100 * SECOND);
    // Each case has a pause in seconds, and the timeout in milliseconds. The timeout doubles up to
    // 3 s, and starts over after 30 s.
    for (pause, expected) in [(0, 1_000), (0, 2_000), (0, 3_000), (30, 1_000)] {
        link.begin_turn(link.now + pause * SECOND);
        link.connected();
        assert_eq!(time_to_leave(&mut link, false), expected);
    }
}

#[test]
fn a_distant_member_and_the_only_member_get_more_time_for_their_state() {
    // The link waits for twice the timeout of a ping, and that timeout is 500 ms plus the dial
    // time. If it knows only one member (no *choice*), it waits for 3 s.
    for (dial_time, has_choice, expected) in [(400, true, 1_800), (0, false, 3_000)] {
        let mut link = link();
        link.set_dial_time(dial_time * MS);
        link.set_has_choice(has_choice);
        link.connected();
        assert_eq!(time_to_leave(&mut link, false), expected);
    }
}

#[test]
fn a_slow_dial_excuses_a_late_keep_alive_only_if_commits_are_slow_too() {
    // Returns the time for which a keep-alive may stay unconfirmed. All times are in milliseconds.
    let patience = |dial_time: u32, commit_time: u32| {
        let mut link = link();
        link.set_dial_time(dial_time * MS);
        connect(&mut link);
        let number = request_session(&mut link, TTL);
        all_sent(&mut link);
        link.begin_turn(link.now + commit_time * MS);
        let session = SessionId::new(7).unwrap();
        tell(&mut link, number, attached(session, 1, TTL));

        link.keep_alive(session, 1, 0).unwrap();
        time_to_leave(&mut link, true)
    };
    // A dial may be slow only because it has lost a packet. The link therefore counts at most five
    // times the duration of a commit as the dial time.
    assert_eq!(patience(1_000, 0), patience(0, 0));
    assert!(patience(1_000, 40) > patience(0, 40));
    assert!(patience(1_000, 300) > patience(1_000, 40));
}

#[test]
fn a_member_that_is_silent_after_a_request_to_attach_is_left_early() {
    let (mut link, _) = link_with_session();
    connect(&mut link);
    // The ping times out.
    assert_eq!(time_to_leave(&mut link, false), 700);
}

#[test]
fn a_member_is_not_left_for_a_ping_that_would_wait_behind_much_data() {
    let (mut link, session) = link_with_session();
    let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
    link.submit(Request::SessionTxn { seq, txn: put(300_000) }).unwrap();
    all_sent(&mut link);
    assert_eq!(time_to_leave(&mut link, false), 6_000, "the quorum probe times out");
}

#[test]
fn events_and_confirmations_excuse_a_late_response_to_a_probe() {
    for has_events in [true, false] {
        let (mut link, session) = link_with_session();
        let watch = establish(&mut link, node_watch(100));
        for second in 1..20 {
            link.begin_turn(second * SECOND);
            if has_events {
                // One event, with a new zxid in each second.
                tell(&mut link, watch, changes(second.into(), 1));
            } else {
                let Ticket(number) = link.keep_alive(session, 1, 0).unwrap();
                tell(&mut link, number, ServerPayload::Renewed);
            }
            link.tick();
        }
        assert_eq!(link.reason_to_leave(), None);
    }
}

#[test]
fn the_delay_before_a_reconnect_doubles_with_each_unusable_member() {
    let mut link = link();
    read(&mut link, Caller::world());
    // While a request is waiting, the delay starts at 50 ms, and is at most 300 ms. The first
    // member below already doubles it.
    for expected in [100, 200, 300] {
        connect_to(&mut link, MemberState { has_leader: false, ..member_at(0) });
        assert_eq!(link.reconnect_delay_max(), expected * MS);
    }
    connect(&mut link);
    assert_eq!(link.reconnect_delay_max(), 50 * MS);
}

#[test]
fn a_link_ticks_often_only_while_it_waits_for_something() {
    assert_eq!(connected_link().time_until_tick(), SECOND);
    // The link waits for a member, a write, a new watch, a ping, an attachment, and the retry of a
    // watch.
    let ways_to_wait: [fn(&mut Link); 6] = [
        |link| link.disconnected(),
        |link| _ = write(link, 1),
        |link| _ = link.watch(node_watch(1)).unwrap(),
        |link| link.ping(),
        |link| {
            open(link, 7, 60 * SECOND);
            connect(link);
        },
        |link| {
            let number = establish(link, node_watch(1));
            connect(link);
            let behind = SubmitError::Behind { from: Zxid::new(5), applied: Zxid::ZERO };
            tell(link, number, ServerPayload::Refused(behind));
        },
    ];
    for (index, wait) in ways_to_wait.into_iter().enumerate() {
        let mut link = connected_link();
        wait(&mut link);
        assert_eq!(link.time_until_tick(), 100 * MS, "case {index}");
    }
}

#[test]
fn only_a_member_with_a_leader_knows_all_addresses() {
    let leaderless = MemberState { has_leader: false, ..member_at(0) };
    // Each case has whether the link was already using the member, the state that the member
    // reports, and whether its list of addresses counts as complete, if it is taken at all.
    let cases = [
        (false, member_at(0), Some(true)),
        (false, leaderless.clone(), Some(false)),
        (false, stopping(), None),
        // A member that was in use had a leader a moment ago.
        (true, leaderless, Some(true)),
        (true, stopping(), Some(true)),
    ];
    for (is_in_use, state, expected) in cases {
        let mut link = connected_link();
        link.take_addresses();
        if !is_in_use {
            link.connected();
        }
        tell(&mut link, 0, ServerPayload::State(state.clone()));
        let is_complete = link.take_addresses().map(|reported| reported.is_complete);
        assert_eq!(is_complete, expected, "{is_in_use}, {state:?}");
    }
}

#[test]
fn a_repeated_state_neither_attaches_sessions_again_nor_revives_a_member_that_was_left() {
    let (mut link, _) = link_with_session();
    tell(&mut link, 0, ServerPayload::State(member_at(APPLIED)));
    assert_eq!(all_sent(&mut link), []);
    tell(&mut link, 0, ServerPayload::State(stopping()));
    tell(&mut link, 0, ServerPayload::State(member_at(APPLIED)));
    assert!(link.reason_to_leave().is_some());
}

#[test]
fn a_member_that_refuses_clients_is_not_asked_for_an_image() {
    let mut link = link();
    // The link then asks even a member without a leader for an image, but not a stopping one.
    link.allow_stale_images();
    link.admin_request(AdminRequest::Image);
    assert_eq!(connect_to(&mut link, stopping()), []);
    assert_eq!(link.reason_to_leave(), Some("it is stopping"));

    link.connected();
    time_to_leave(&mut link, false);
    assert_ne!(link.reason_to_leave(), Some("it is stopping"), "that was the previous member");
}

#[test]
fn a_stopping_member_is_not_waited_for_on_account_of_an_unsent_write() {
    let mut link = connected_link();
    write(&mut link, 1);
    tell(&mut link, 0, ServerPayload::State(stopping()));
    assert!(link.reason_to_leave().is_some());
}

/// Connects to a member that is behind zxid 50, and returns the number of the probe that it gets.
fn begin_rollback_check(link: &mut Link) -> u64 {
    let sent = connect_to(link, member_at(40));
    match sent[..] {
        [ClientMessage { number, what: ClientPayload::Read(Read { op: ReadOp::Barrier, .. }) }] => {
            number
        }
        _ => panic!("expected only a probe: {sent:?}"),
    }
}

/// Answers the probe at `zxid`. Less than 50 proves a rollback.
fn end_rollback_check(link: &mut Link, probe: u64, zxid: u64) {
    let outcome = crate::core::request::ReadOutcome::Barrier;
    tell(link, probe, ServerPayload::Found { zxid: Zxid::new(zxid), outcome });
}

#[test]
fn requests_and_watches_wait_until_a_member_that_is_behind_has_disproved_a_rollback() {
    let mut link = connected_link();
    see(&mut link, 50);
    let from = Some(Zxid::new(50));
    let probe = begin_rollback_check(&mut link);
    let watch = link.watch(Watch { from, ..node_watch(10) }).unwrap();
    let write = write(&mut link, 1);
    assert_eq!(all_sent(&mut link), []);
    end_rollback_check(&mut link, probe, 50);
    assert_eq!(numbers(&mut link), [watch.0, write]);
    assert_eq!(reported(&mut link), []);
}

#[test]
fn the_check_for_a_rollback_ends_with_its_member() {
    let mut link = connected_link();
    see(&mut link, 50);
    begin_rollback_check(&mut link);
    let write = write(&mut link, 1);
    tell(&mut link, 0, ServerPayload::State(stopping()));
    assert!(link.reason_to_leave().is_some());
    assert_eq!(numbers_of(&connect(&mut link)), [write]);
}

#[test]
fn a_member_that_sends_without_end_during_the_check_for_a_rollback_is_left() {
    let mut link = connected_link();
    see(&mut link, 50);
    begin_rollback_check(&mut link);
    // The link defers at most 2^18 messages.
    for _ in 0..300_000 {
        link.defer_during_check(ServerMessage { number: 0, what: ServerPayload::Renewed });
    }
    assert!(link.reason_to_leave().is_some());
}

#[test]
fn a_rollback_ends_the_watches_that_have_a_position_and_reloads_the_followers() {
    let mut link = connected_link();
    let established = establish(&mut link, node_watch(10));
    let follower = follow(&mut link, Filter::Node(path("/a")));
    // The follower is registered at zxid 50, gets its empty content in one chunk, and has caught
    // up.
    for message in [armed(50), content(50, &[], true), progress(50)] {
        tell(&mut link, follower, message);
    }
    reported(&mut link);
    let probe = begin_rollback_check(&mut link);
    let positioned = link.watch(Watch { from: Some(Zxid::new(50)), ..node_watch(10) }).unwrap();
    let fresh = link.watch(node_watch(10)).unwrap();
    end_rollback_check(&mut link, probe, 40);

    let ended = [WatchId(established), positioned]
        .map(|watch| LinkEvent::Output(Output::WatchEnded { watch, cause: WatchEnd::RolledBack }));
    assert_eq!(reported(&mut link), ended);
    let requested = all_sent(&mut link).into_iter().filter_map(|message| match message.what {
        ClientPayload::Watch { content, .. } => Some((message.number, content)),
        _ => None,
    });
    // Only the follower requests the content of its znodes.
    assert_eq!(Vec::from_iter(requested), [(follower, true), (fresh.0, false)]);
}
