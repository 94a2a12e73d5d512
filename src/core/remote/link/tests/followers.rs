//! Watches that begin with the content of their znodes, and are loaded again after a gap.

use super::{fixtures::*, *};
use crate::core::remote::edits::{Base, EditEncoder};

const COMPACTED: ServerPayload =
    ServerPayload::WatchEnded(WatchEnd::Compacted { resume_at: Zxid::new(9) });

/// Returns a link with a follower that has loaded its content at zxid 5, and the number of the
/// follower's watch.
fn following() -> (Link, u64) {
    let mut link = connected_link();
    let number = follow(&mut link, Filter::Children(path("/a")));
    all_sent(&mut link);
    load(&mut link, number, 5);
    all_sent(&mut link);
    reported(&mut link);
    (link, number)
}

/// Delivers a whole load at `zxid`: the registration, empty content, and the notice that the watch
/// has caught up.
fn load(link: &mut Link, number: u64, zxid: u64) {
    for message in [armed(zxid), content(zxid, &[], true), progress(zxid)] {
        tell(link, number, message);
    }
}

/// Returns whether the messages have a request for the present content of a follower.
fn requests_content(sent: &[ClientMessage]) -> bool {
    sent.iter().any(|message| match &message.what {
        ClientPayload::Watch { watch, content, .. } => *content && watch.from.is_none(),
        _ => false,
    })
}

#[test]
fn content_is_fetched_in_chunks_and_reported_whole_from_one_member() {
    let mut link = connected_link();
    let number = follow(&mut link, Filter::Children(path("/a")));
    all_sent(&mut link);
    tell(&mut link, number, armed(5));
    tell(&mut link, number, content(5, &[("/a/old", b"")], false));
    assert_eq!(payloads(&mut link), [ClientPayload::More]);
    reported(&mut link);

    assert!(requests_content(&connect(&mut link)));
    tell(&mut link, number, armed(7));
    tell(&mut link, number, content(7, &[("/a/b", b"")], false));
    tell(&mut link, number, content(7, &[("/a/c", b"")], true));
    let nodes = entries(&[("/a/b", b""), ("/a/c", b"")]);
    let whole = LinkEvent::Content { watch: WatchId(number), zxid: Zxid::new(7), nodes };
    assert_eq!(reported(&mut link), [whole]);
    assert_eq!(watch_request(&connect(&mut link)).from, Some(Zxid::new(7)));
}

#[test]
fn a_follower_times_out_only_if_its_load_stalls() {
    let steps = [armed(5), content(5, &[], false), content(5, &[], true), progress(5)];
    for count in 1..=steps.len() {
        let mut link = connected_link();
        let number = follow(&mut link, Filter::Children(path("/a")));
        // The steps together may take longer than the request timeout of 10 s.
        for step in &steps[..count] {
            run_for(&mut link, 4 * SECOND);
            tell(&mut link, number, step.clone());
        }
        let mut has_failed_after = |time| {
            run_for(&mut link, time);
            reported(&mut link).iter().any(|event| matches!(event, LinkEvent::Unarmed(..)))
        };
        assert!(!has_failed_after(SECOND), "after {count} steps");
        assert_eq!(has_failed_after(REQUEST_TIMEOUT), count < steps.len(), "after {count} steps");
    }
}

#[test]
fn only_a_follower_leaves_a_member_whose_tree_is_older_than_the_client_has_seen() {
    for is_follower in [true, false] {
        let mut link = connected_link();
        see(&mut link, 50);
        let number = if is_follower {
            follow(&mut link, Filter::Node(path("/a")))
        } else {
            link.watch(Watch { from: Some(Zxid::new(5)), ..node_watch(1) }).unwrap().0
        };
        tell(&mut link, number, armed(49));
        assert_eq!(link.reason_to_leave().is_some(), is_follower);
        assert_eq!(reported(&mut link).is_empty(), is_follower);
    }
}

#[test]
fn a_follower_resumes_after_a_failover_and_requests_wait_for_it() {
    let (mut link, number) = following();
    let read = read(&mut link, Caller::world());
    let sent = connect(&mut link);
    assert!(!requests_content(&sent));
    assert_eq!(watch_request(&sent).credit, u32::MAX, "responses would overtake its events");
    tell(&mut link, number, armed(APPLIED));
    tell(&mut link, number, changes(6, 5));
    assert!(!numbers(&mut link).contains(&read));
    tell(&mut link, number, progress(APPLIED));
    assert!(numbers(&mut link).contains(&read));
}

#[test]
fn a_follower_is_loaded_again_after_two_failed_replays() {
    let (mut link, _) = following();
    // The first two failovers each ask for a replay, which the next failover interrupts. A member
    // closes a connection with too many queued events, so further replays might never complete.
    assert_eq!([(); 3].map(|()| requests_content(&connect(&mut link))), [false, false, true]);
}

#[test]
fn a_follower_whose_events_are_gone_is_loaded_again_before_any_response() {
    let refusal = SubmitError::Compacted { from: Zxid::new(5), resume_at: Zxid::new(9) };
    for gap in [COMPACTED, ServerPayload::Refused(refusal)] {
        let (mut link, number) = following();
        let read = read(&mut link, Caller::world());
        connect(&mut link);
        tell(&mut link, number, gap);
        let sent = all_sent(&mut link);
        assert!(requests_content(&sent) && !numbers_of(&sent).contains(&read), "{sent:?}");
        load(&mut link, number, APPLIED);
        assert!(numbers(&mut link).contains(&read));
    }

    // Here the gap occurs without a failover. Responses that reflect the missed events may be in
    // flight, so the link must leave the connection, or they would arrive before the new content.
    let (mut link, number) = following();
    tell(&mut link, number, COMPACTED);
    assert!(link.reason_to_leave().is_some());
    assert!(requests_content(&connect(&mut link)));
    assert_eq!(reported(&mut link), [LinkEvent::Behind(WatchId(number))]);
}

#[test]
fn a_follower_ends_if_its_events_are_gone_again_before_it_has_caught_up() {
    let (mut link, number) = following();
    link.reload(WatchId(number));
    for message in [armed(7), content(7, &[], true), COMPACTED] {
        tell(&mut link, number, message);
    }
    let last = reported(&mut link).pop();
    assert!(matches!(last, Some(LinkEvent::Output(Output::WatchEnded { .. }))), "{last:?}");
}

#[test]
fn a_reload_holds_back_no_request_and_is_behind_only_if_it_takes_several_chunks() {
    for is_last in [true, false] {
        let (mut link, number) = following();
        write(&mut link, 1);
        all_sent(&mut link);
        link.reload(WatchId(number));
        let later = write(&mut link, 1);
        let sent = all_sent(&mut link);
        assert!(requests_content(&sent) && numbers_of(&sent).contains(&later), "{sent:?}");
        // The old watch goes on until the member has replaced it.
        for message in [changes(6, 1), armed(7), content(7, &[], is_last)] {
            tell(&mut link, number, message);
        }
        let events = reported(&mut link);
        assert!(matches!(events[0], LinkEvent::Output(Output::Events { .. })), "{events:?}");
        assert_eq!(events[1] == LinkEvent::Behind(WatchId(number)), !is_last, "{events:?}");
    }
}

#[test]
fn the_events_during_a_transfer_follow_its_content() {
    let mut link = connected_link();
    let number = follow(&mut link, Filter::Children(path("/a")));
    assert!(payloads(&mut link).contains(&ClientPayload::Credit(u32::MAX)));
    for message in [armed(5), content(5, &[], false), changes(6, 1), progress(6), changes(7, 1)] {
        tell(&mut link, number, message);
    }
    assert!(matches!(reported(&mut link)[..], [LinkEvent::Armed { .. }]));
    all_sent(&mut link);
    tell(&mut link, number, content(5, &[], true));
    let zxid_of = |event| match event {
        LinkEvent::Content { zxid, .. } | LinkEvent::Output(Output::Events { zxid, .. }) => zxid,
        other => panic!("{other:?}"),
    };
    assert!(reported(&mut link).into_iter().map(zxid_of).eq([5, 6, 7].map(Zxid::new)));
    assert_eq!(payloads(&mut link), [ClientPayload::Progress]);
    assert_eq!(watch_request(&connect(&mut link)).from, Some(Zxid::new(7)));
}

#[test]
fn more_chunks_are_requested_until_they_take_longer() {
    let mut link = connected_link();
    let number = follow(&mut link, Filter::Children(path("/a")));
    all_sent(&mut link);
    tell(&mut link, number, armed(5));
    let mut requests_after = |time| {
        run_for(&mut link, time);
        tell(&mut link, number, content(5, &[], false));
        payloads(&mut link).iter().filter(|what| **what == ClientPayload::More).count()
    };
    assert_eq!([Duration::ZERO; 4].map(&mut requests_after), [1, 2, 2, 2]);
    assert_eq!([SECOND / 5; 5].map(&mut requests_after), [0, 0, 0, 1, 1]);
}

#[test]
fn a_load_is_given_up_when_its_third_transfer_breaks() {
    let mut link = connected_link();
    let number = follow(&mut link, Filter::Children(path("/a")));
    for transfer in 1..=3 {
        tell(&mut link, number, armed(5));
        tell(&mut link, number, content(5, &[], false));
        assert_eq!(requests_content(&connect(&mut link)), transfer < 3);
    }
    assert_eq!(reported(&mut link).pop(), Some(LinkEvent::ChangesTooFast(WatchId(number))));
}

#[test]
fn a_reload_requests_the_content_once() {
    let (mut link, number) = following();
    link.reload(WatchId(number));
    assert!(requests_content(&all_sent(&mut link)));
    link.reload(WatchId(number));
    assert_eq!(run_for(&mut link, SECOND), [], "the content is on its way");

    // The reload begins before or after the loss of the connection.
    for is_connected in [true, false] {
        let (mut link, number) = following();
        read(&mut link, Caller::world());
        if !is_connected {
            link.disconnected();
        }
        link.reload(WatchId(number));
        assert!(requests_content(&connect(&mut link)));
        assert_eq!(run_for(&mut link, SECOND), []);
    }
}

#[test]
fn only_the_follower_of_a_value_asks_for_edits() {
    let mut link = connected_link();
    let of_value = follow(&mut link, Filter::Node(path("/a")));
    follow(&mut link, Filter::Children(path("/a")));
    link.watch(node_watch(1)).unwrap();
    let mut sent = all_sent(&mut link);
    sent.retain(|message| matches!(message.what, ClientPayload::Watch { takes_edits: true, .. }));
    assert_eq!(numbers_of(&sent), [of_value]);
}

#[test]
fn edits_apply_to_the_last_data_and_invalid_ones_do_not_move_the_position() {
    // Edits apply only to values of at least 512 bytes.
    let value = |lines: u64| "a line\n".repeat(100 + lines as usize).into_bytes();
    let mut link = connected_link();
    let number = follow(&mut link, Filter::Node(path("/a")));
    let first = value(5);
    let chunks = [content(5, &[("/a", &first)], false), content(5, &[], true)];
    for message in [armed(5)].into_iter().chain(chunks) {
        tell(&mut link, number, message);
    }
    reported(&mut link);

    let mut encoder = EditEncoder::default();
    encoder.begin(number);
    encoder.replace(number, Base::of_content(Zxid::new(5), &entries(&[("/a", &first)])));
    let mut edits = |zxid| encoder.encode(number, &[change(zxid, &value(zxid))]).unwrap();
    for zxid in [6, 7] {
        tell(&mut link, number, edits(zxid));
        let events = vec![change(zxid, &value(zxid))];
        let restored = Output::Events { watch: WatchId(number), zxid: Zxid::new(zxid), events };
        assert_eq!(reported(&mut link), [LinkEvent::Output(restored)]);
    }

    // The client never gets the base of the next edits.
    edits(8);
    tell(&mut link, number, edits(9));
    tell(&mut link, number, progress(9));
    assert_eq!(watch_request(&connect(&mut link)).from, Some(Zxid::new(7)));
}
