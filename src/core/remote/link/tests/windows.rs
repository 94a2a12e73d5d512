//! The windows of a connection, and the *patience* of a link: the time for which it waits for a
//! busy member before it moves to another (docs/design/flow-control.md, "Windows").
//!
//! A window starts at 128 KiB, so one write of 200,000 bytes fills it. A chunk for an unknown
//! number, such as 9 or 99, only serves to use up the window from the member.
//!
//! The numbers in `keep_alive(session, 1, 0)` are the epoch and the last acknowledged sequence
//! number, and the number in `Watch::of` is the credit.

use std::collections::BTreeSet;

use super::{fixtures::*, *};
use crate::{
    base::op::{Child, List, OpError, Page},
    core::{
        remote::ConnectionBacklog,
        request::{Claim, ClaimStatus, RequestError},
    },
};

#[test]
fn keep_alives_and_small_writes_of_other_flows_pass_a_backlog() {
    let mut link = link();
    let session = open_session(&mut link, TTL, Duration::ZERO);
    let large = Vec::from_iter((0..5).map(|_| write(&mut link, 200_000)));
    assert_eq!(numbers(&mut link), large[..1]);
    let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
    let small = link.submit(Request::SessionTxn { seq, txn: put(10) }).unwrap().0;
    let keep_alive = link.keep_alive(session, 1, 0).unwrap().0;
    assert_eq!(numbers(&mut link), [keep_alive, small]);
    answer(&mut link, large[0]);
    // The answered bytes add to the window, which then is not full until a second write is sent.
    assert_eq!(numbers(&mut link), large[1..3], "the window has grown");
}

#[test]
fn a_write_that_times_out_in_the_link_is_never_sent() {
    let mut link = link();
    fail_over(&mut link);
    let (first, second) = (write(&mut link, 200_000), write(&mut link, 200_000));
    assert_eq!(numbers(&mut link), [first]);
    // The request timeout is 10 s.
    link.begin_turn(Duration::from_secs(10));
    link.time_out_requests();
    let last = std::iter::from_fn(|| link.next_event()).last();
    let result = Err(crate::core::request::RequestError::NoLeader);
    let unsent = Output::Reply { ticket: Ticket(second), zxid: Zxid::ZERO, result };
    assert_eq!(last, Some(LinkEvent::Output(unsent)));
    answer(&mut link, first);
    assert!(numbers(&mut link).is_empty());
}

#[test]
fn fewer_requests_are_in_flight_than_stop_a_member_from_reading() {
    let mut link = link();
    fail_over(&mut link);
    (0..5_000).for_each(|_| _ = write(&mut link, 1));
    // The bounds are loose: many requests are in flight, but clearly fewer than 1,024.
    assert!((512..1_000).contains(&numbers(&mut link).len()));
}

#[test]
fn the_end_of_the_window_precedes_the_first_request_and_moves_with_the_received_data() {
    let mut link = link();
    write(&mut link, 1);
    link.connected();
    tell(&mut link, 0, ServerPayload::State(member("a", 1, &[])));
    tell(&mut link, 9, ServerPayload::Chunk { data: vec![0; 100_000].into(), last: true });
    let sent = payloads(&mut link);
    use ClientPayload::{ReceiveWindowEnd, Request};
    assert!(matches!(sent[..], [ReceiveWindowEnd(_), Request(_), ReceiveWindowEnd(_)]), "{sent:?}");
}

#[test]
fn a_short_ttl_shortens_the_window_from_the_member() {
    // Returns the time that the data which the member may still send takes at 10 MB/s.
    let queue_time = |ttl: Duration| {
        let mut link = link();
        let session = open_session(&mut link, ttl, Duration::ZERO);
        link.keep_alive(session, 1, 0).unwrap();
        link.open_receive_window();
        let mut window = 0;
        for frames in 1..=50 {
            link.now += 10 * MS;
            link.note_received(100_000);
            for message in all_sent(&mut link) {
                if let ClientPayload::ReceiveWindowEnd(end) = message.what {
                    window = end.saturating_sub(frames * 100_000);
                }
            }
        }
        Duration::from_micros(window / 10)
    };
    let [short, usual] = [500 * MS, TTL].map(queue_time);
    // The data may queue for an eighth of the TTL, and at most for 300 ms.
    assert!((60 * MS..90 * MS).contains(&short), "{short:?}");
    assert!((290 * MS..330 * MS).contains(&usual), "{usual:?}");
}

#[test]
fn watches_and_admin_requests_count_against_the_window() {
    let requests: [fn(&mut Link); 3] = [
        |link| _ = link.watch(Watch::of(Filter::Node(path("/a")), 1)).unwrap(),
        |link| {
            // With `true`, the watch begins with its initial content, as that of a follower does.
            _ = crate::core::request::Endpoint::arm(
                link,
                Watch::of(Filter::Node(path("/a")), 1),
                true,
            )
            .unwrap()
        },
        |link| _ = link.admin_request(AdminRequest::Status),
    ];
    for request in requests {
        let mut link = link();
        fail_over(&mut link);
        // These are more requests than a member leaves unanswered.
        for _ in 0..1_100 {
            request(&mut link);
        }
        // A `ConnectionBacklog` is the member's side of the connection. It refuses one request in
        // each round.
        let mut member = ConnectionBacklog::default();
        let mut unanswered = BTreeSet::new();
        for _ in 0..1_100 {
            for message in all_sent(&mut link) {
                member.received(&mut message.clone());
                unanswered.insert(message.number);
            }
            assert!(member.takes_more(), "the member reads no more keep-alives");
            let number = unanswered.pop_first().expect("each response makes room");
            let what = ServerPayload::Refused(SubmitError::Overloaded { what: "watches", max: 1 });
            tell(&mut link, number, what.clone());
            member.push(ServerMessage { number, what });
            member.fill(&mut Vec::new(), usize::MAX);
        }
    }
}

#[test]
fn the_rest_of_an_image_that_has_timed_out_is_fetched_so_that_the_member_frees_it() {
    let mut link = link();
    fail_over(&mut link);
    let Ticket(number) = link.admin_request(AdminRequest::Image);
    assert!(numbers(&mut link).contains(&number));
    // The member stays responsive, but sends no chunk.
    for second in 1..=10 {
        link.begin_turn(Duration::from_secs(second));
        tell(&mut link, 0, ServerPayload::State(member("orders", 1, &[])));
        link.tick();
    }
    let events: Vec<_> = std::iter::from_fn(|| link.next_event()).collect();
    assert!(format!("{events:?}").contains("TimedOut"), "{events:?}");

    for last in [false, false, true] {
        tell(&mut link, number, ServerPayload::Chunk { data: "chunk".into(), last });
        let more = ClientMessage { number, what: ClientPayload::More };
        assert_eq!(all_sent(&mut link).contains(&more), !last);
        assert!(link.next_event().is_none(), "the caller already has its result");
    }
}

#[test]
fn no_message_about_a_watch_overtakes_its_request() {
    let mut link = link();
    fail_over(&mut link);
    let writes = [write(&mut link, 200_000), write(&mut link, 200_000)];
    // A watch with a starting zxid waits for room like any other request.
    let watch = Watch { from: Some(Zxid::ZERO), ..Watch::of(Filter::Node(path("/a")), 2) };
    let [kept, cancelled] = [(); 2].map(|()| link.watch(watch.clone()));
    let kept = kept.unwrap();
    link.credit(kept, 8);
    link.progress(kept);
    link.unwatch(cancelled.unwrap());
    assert!(!numbers(&mut link).contains(&kept.0));
    answer(&mut link, writes[0]);
    let sent = Vec::from_iter(all_sent(&mut link).into_iter().map(|message| message.what));
    assert!(
        matches!(
            sent[..],
            [
                ClientPayload::Request(_),
                ClientPayload::Watch { .. },
                ClientPayload::Progress,
                ClientPayload::Credit(8)
            ]
        ),
        "{sent:?}"
    );
}

#[test]
fn no_write_overtakes_a_watch_that_starts_when_it_arrives() {
    // A watch without a starting zxid would miss the changes of a write that overtook it. The
    // second case has more watches than may be in flight, so they need several rounds.
    for count in [1, 2_000] {
        let mut link = link();
        let session = open_session(&mut link, TTL, Duration::ZERO);
        for _ in 0..2 {
            write(&mut link, 200_000);
        }
        let watch = Watch::of(Filter::Node(path("/a")), 1);
        let mut watches = Vec::from_iter((0..=count).map(|_| link.watch(watch.clone()).unwrap().0));
        let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
        let later = link.submit(Request::SessionTxn { seq, txn: put(10) }).unwrap().0;
        let cancelled = watches.pop().unwrap();
        link.unwatch(WatchId(cancelled));
        let mut sent = Vec::new();
        for _ in 0..4 {
            for message in all_sent(&mut link) {
                if matches!(message.what, ClientPayload::Watch { .. }) {
                    let lineage = Lineage::from_bytes([1; 16]);
                    let armed = ServerPayload::Armed { zxid: Zxid::ZERO, lineage };
                    tell(&mut link, message.number, armed);
                    sent.push(message.number);
                } else if message.number == later {
                    sent.push(later);
                }
            }
        }
        watches.push(later);
        assert_eq!(sent, watches);
    }
}

/// Tracks a claim, fails over, and confirms the attachment and a keep-alive. Returns the link and
/// the number of the claim.
fn claim_after_a_failover() -> (Link, u64) {
    let mut link = link();
    let session = open_session(&mut link, TTL, Duration::ZERO);
    let claim = Claim { session, path: path("/a"), as_of: Zxid::ZERO };
    let (WatchId(claim), _) = link.track_claim(claim).unwrap();
    tell(&mut link, claim, ServerPayload::ClaimChecked(ClaimStatus::Present));
    link.claim_updates.clear();
    link.connected();
    tell(&mut link, 0, ServerPayload::State(member("a", 1, &[])));
    let attach = all_sent(&mut link).pop().unwrap().number;
    let lineage = Lineage::from_bytes([1; 16]);
    let attachment = Attachment { session, epoch: 2, ttl: TTL, until: MS, last_seq: 0, lineage };
    tell(&mut link, attach, ServerPayload::Attached(attachment));
    let keep_alive = link.keep_alive(session, 2, 0).unwrap().0;
    tell(&mut link, keep_alive, ServerPayload::Renewed);
    (link, claim)
}

#[test]
fn a_new_attachment_is_reported_only_after_the_check_of_its_claims() {
    for status in [ClaimStatus::Present, ClaimStatus::Removed] {
        let (mut link, claim) = claim_after_a_failover();
        assert!(matches!(all_sent(&mut link)[0].what, ClientPayload::Claim(_)));
        assert!(!is_renewed(&mut link));
        tell(&mut link, claim, ServerPayload::ClaimChecked(status));
        assert_eq!(link.next_claim_update(), Some((WatchId(claim), status)));
        assert!(is_renewed(&mut link));
    }
}

#[test]
fn another_attachment_on_the_same_connection_checks_the_claims_again_and_nothing_else() {
    let mut link = link();
    let session = open_session(&mut link, TTL, Duration::ZERO);
    let claim = Claim { session, path: path("/a"), as_of: Zxid::ZERO };
    let (WatchId(claim), _) = link.track_claim(claim).unwrap();
    let watch =
        Watch { caller: Caller::Session(session), ..Watch::of(Filter::Node(path("/b")), 9) };
    let WatchId(watch) = link.watch(watch).unwrap();
    all_sent(&mut link);
    let lineage = Lineage::from_bytes([1; 16]);
    tell(&mut link, claim, ServerPayload::ClaimChecked(ClaimStatus::Present));
    tell(&mut link, watch, ServerPayload::Armed { zxid: Zxid::ZERO, lineage });

    link.attach_again(session);
    let attach = all_sent(&mut link).pop().unwrap().number;
    let attachment = Attachment { session, epoch: 2, ttl: TTL, until: MS, last_seq: 0, lineage };
    tell(&mut link, attach, ServerPayload::Attached(attachment));
    assert_eq!(numbers(&mut link), [claim]);
    assert!(!is_renewed(&mut link));
    tell(&mut link, claim, ServerPayload::ClaimChecked(ClaimStatus::Present));
    assert!(is_renewed(&mut link));
}

#[test]
fn a_member_that_cannot_check_a_claim_is_left_without_a_renewal() {
    let (mut link, claim) = claim_after_a_failover();
    tell(&mut link, claim, ServerPayload::ClaimChecked(ClaimStatus::Detached));
    assert!(link.reason_to_leave().is_some() && !is_renewed(&mut link));
    assert_eq!(link.next_claim_update(), None);
}

#[test]
fn late_confirmations_do_not_extend_the_patience_beyond_the_lease() {
    let mut link = link();
    let session = open_session(&mut link, TTL, 10 * MS);
    let sent_at = link.now;
    let keep_alive = link.keep_alive(session, 1, 0).unwrap().0;
    link.begin_turn(sent_at + 2_000 * MS);
    tell(&mut link, keep_alive, ServerPayload::Renewed);
    link.keep_alive(session, 1, 0).unwrap();
    // The first confirmation has taken 2 s, and the second never comes. Other data keeps arriving.
    // The result is in tenths of a second since the first keep-alive.
    let left_at = (21..200).find(|tenths| {
        link.begin_turn(sent_at + 100 * tenths * MS);
        link.note_data_received();
        link.maintain_leases();
        link.reason_to_leave().is_some()
    });
    // That is 4 s, two thirds of the lease that the first keep-alive has renewed. The link keeps
    // the last third for a failover.
    assert_eq!(left_at, Some(40));
}

#[test]
fn a_member_that_has_confirmed_every_keep_alive_is_not_left_for_a_late_one() {
    let mut link = link();
    let session = open_session(&mut link, TTL, 10 * MS);
    let sent_at = link.now;
    let keep_alive = link.keep_alive(session, 1, 0).unwrap().0;
    link.begin_turn(sent_at + 10 * MS);
    tell(&mut link, keep_alive, ServerPayload::Renewed);
    for tenths in 1..60 {
        link.begin_turn(sent_at + 100 * tenths * MS);
        link.note_data_received();
        link.maintain_leases();
        assert_eq!(link.reason_to_leave(), None, "after {tenths} tenths of a second");
    }
}

#[test]
fn a_short_session_leaves_a_silent_member_early_and_a_busy_one_at_the_end_of_its_lease() {
    // With a TTL of 600 ms, a confirmation may take five twelfths of the TTL. Halfway through that
    // time the link sends one ping, whose response extends the limit to two thirds of the TTL.
    for (answers_pings, expected_ms) in [(false, 250), (true, 400)] {
        let mut link = link();
        let session = open_session(&mut link, 600 * MS, Duration::ZERO);
        let sent_at = link.now;
        link.keep_alive(session, 1, 0).unwrap();
        all_sent(&mut link);
        let mut pings = 0;
        let left_at = (1..1_000).find(|millis| {
            link.begin_turn(sent_at + *millis * MS);
            link.maintain_leases();
            for ping in all_sent(&mut link) {
                pings += 1;
                if answers_pings {
                    let outcome = crate::core::request::ReadOutcome::Barrier;
                    tell(
                        &mut link,
                        ping.number,
                        ServerPayload::Found { zxid: Zxid::ZERO, outcome },
                    );
                }
            }
            link.reason_to_leave().is_some()
        });
        assert_eq!((left_at, pings), (Some(expected_ms), 1));
    }
}

#[test]
fn a_short_lease_does_not_make_a_client_leave_a_distant_member_that_is_healthy() {
    let mut link = link();
    let session = open_session(&mut link, 3_000 * MS, 450 * MS);
    // The keep-alive waits for longer than its usual timeout of 800 ms, and the lease is running
    // out. But a member whose commits take 450 ms needs that time even if it is healthy.
    link.begin_turn(link.now + 600 * MS);
    link.keep_alive(session, 1, 0).unwrap();
    link.begin_turn(link.now + 1_050 * MS);
    link.note_data_received();
    link.maintain_leases();
    assert_eq!(link.reason_to_leave(), None, "it may wait for a batch and then for a commit");
}

#[test]
fn a_replay_that_keeps_failing_gets_less_credit() {
    let mut link = link();
    fail_over(&mut link);
    let WatchId(number) = link.watch(Watch::of(Filter::Node(path("/a")), 5_000)).unwrap();
    let (zxid, lineage) = (Zxid::ZERO, Lineage::from_bytes([1; 16]));
    tell(&mut link, number, ServerPayload::Armed { zxid, lineage });
    // After a failover, the new member *replays* the events that the watch has missed, with a
    // credit of at most 1,024. Each connection that ends during a replay divides that credit by 8,
    // down to 16.
    let credit = |_| {
        fail_over(&mut link).into_iter().find_map(|message| match message.what {
            ClientPayload::Watch { watch, .. } => Some(watch.credit),
            _ => None,
        })
    };
    assert_eq!(Vec::from_iter((0..4).filter_map(credit)), [1_024, 128, 16, 16]);
}

#[test]
fn the_requests_of_a_lost_connection_take_no_room_on_the_next() {
    let mut link = link();
    fail_over(&mut link);
    let lost = write(&mut link, 200_000);
    assert_eq!(numbers(&mut link), [lost]);
    fail_over(&mut link);
    let next = write(&mut link, 200_000);
    assert_eq!(numbers(&mut link), [next]);
}

#[test]
fn lists_count_with_their_responses_and_leave_room_for_other_flows() {
    let mut link = link();
    let session = open_session(&mut link, TTL, Duration::ZERO);
    let op = ReadOp::List(crate::base::op::List::of(path("/a")));
    let read = Read { caller: Caller::world(), op, consistency: Consistency::Local };
    let lists = Vec::from_iter((0..100).map(|_| link.read(read.clone()).unwrap().0));
    // Before the first response, a list counts as 8 KiB.
    assert_eq!(numbers(&mut link), lists[..16]);
    link.send_window.record_list_size(200_000);
    for number in &lists[..15] {
        let result = Err(RequestError::Op(OpError::NoNode { path: path("/a") }));
        tell(&mut link, *number, ServerPayload::Reply { zxid: Zxid::ZERO, result });
    }
    // The 15 responses have added 120 KiB to the window, and each further list counts as 200,000
    // bytes, so the second one fills it.
    assert_eq!(numbers(&mut link), lists[16..18], "the window is twice as large now");
    let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
    let small = link.submit(Request::SessionTxn { seq, txn: put(10) }).unwrap().0;
    assert_eq!(numbers(&mut link), [small]);
}

/// Refuses the requests, and then all that follow them, so that none is left in the window.
fn refuse_all(link: &mut Link, mut in_flight: Vec<u64>) {
    while let Some(number) = in_flight.pop() {
        tell(link, number, ServerPayload::Refused(rejected()));
        in_flight.extend(numbers(link));
    }
}

#[test]
fn the_size_of_a_large_list_is_expected_of_the_next_ones_until_all_are_answered() {
    for is_follower in [false, true] {
        // The initial content of a follower counts as a list too.
        let request = |link: &mut Link| {
            if is_follower {
                follow(link, Filter::Children(path("/a")));
            } else {
                let op = ReadOp::List(List::of(path("/a")));
                let consistency = Consistency::Local;
                link.read(Read { caller: Caller::world(), op, consistency }).unwrap();
            }
        };
        let submit = |link: &mut Link, count: usize| {
            for _ in 0..count {
                request(link);
            }
            let mut sent = numbers(link);
            // The link also moves its window, and asks for the progress of a follower.
            sent.retain(|number| *number != 0);
            sent.dedup();
            sent
        };
        let mut link = connected_link();
        // Other requests in flight do not keep the estimate alive.
        let unanswered = write(&mut link, 1);
        assert_eq!(numbers(&mut link), [unanswered]);
        let first = submit(&mut link, 2);
        let data = vec![0; 200_000];
        if is_follower {
            tell(&mut link, first[0], armed(0));
            tell(&mut link, first[0], content(0, &[("/a/b", &data)], true));
        } else {
            let children =
                vec![Child { name: "b".into(), stat: None, data: Some(data.into()), acl: None }];
            let page = Page {
                children,
                resume: None,
                stat: crate::base::op::Stat::default(),
                count: None,
            };
            let result = Ok(Some(Outcome::Listed(page)));
            tell(&mut link, first[0], ServerPayload::Reply { zxid: Zxid::ZERO, result });
        }
        // The response has raised the expected size of a list to about 200,000 bytes.
        let second = submit(&mut link, 10);
        assert_eq!(second.len(), 1);

        // The window counts only the throughput of the last 0.3 s. A second later, it therefore has
        // room for only one such list.
        for number in [first[1], second[0]] {
            tell(&mut link, number, ServerPayload::Refused(rejected()));
        }
        link.begin_turn(link.now + SECOND);
        let third = submit(&mut link, 0);
        assert_eq!(third.len(), 1);

        // With no list left, the expected size is 8 KiB again, of which the window holds 16.
        refuse_all(&mut link, third);
        link.begin_turn(link.now + SECOND);
        assert_eq!(submit(&mut link, 100).len(), 16);
    }
}

#[test]
fn only_a_few_small_requests_of_each_flow_pass_a_full_window() {
    let mut link = connected_link();
    let [light, heavy] = [7, 8].map(|id| open(&mut link, id, TTL));
    write(&mut link, 200_000);
    all_sent(&mut link);
    let seq = Seq { session: heavy, epoch: 1, seq: 1, acked: 0 };
    // A request of over 1 KiB is not small, so this one waits.
    link.submit(Request::SessionTxn { seq, txn: put(2_000) }).unwrap();
    let small = Vec::from_iter((1..=10).map(|seq| session_write(&mut link, light, seq)));
    assert_eq!(numbers(&mut link), small[..4]);
    answer(&mut link, small[0]);
    assert_eq!(numbers(&mut link), small[4..5]);
}

#[test]
fn many_light_flows_do_not_stop_a_member_from_reading_or_pass_a_new_watch() {
    let mut link = connected_link();
    let sessions = Vec::from_iter((1..=40).map(|id| open(&mut link, id, TTL)));
    // One flow fills the room that all flows share, which is 896 requests. The 160 reads of the
    // light flows then exceed the 96 that are reserved for them.
    for _ in 0..900 {
        write(&mut link, 1);
    }
    for session in sessions {
        for _ in 0..4 {
            read(&mut link, Caller::Session(session));
        }
    }
    let mut member = ConnectionBacklog::default();
    let sent = all_sent(&mut link);
    for message in &sent {
        member.received(&mut message.clone());
    }
    assert!(member.takes_more(), "the member reads no more keep-alives");

    let watch = link.watch(node_watch(1)).unwrap();
    assert!(numbers(&mut link).is_empty());
    answer(&mut link, sent[0].number);
    assert_eq!(numbers(&mut link), [watch.0]);
}

#[test]
fn the_next_room_goes_to_the_first_waiting_watch_that_is_not_cancelled() {
    let (mut link, session) = link_with_session();
    for _ in 0..1_024 {
        link.watch(node_watch(1)).unwrap();
    }
    let in_flight = numbers(&mut link);
    // Numbers are consecutive, so this is the first watch that has found no room.
    let waiting = in_flight.last().unwrap() + 1;
    link.unwatch(WatchId(waiting));
    all_sent(&mut link);
    session_write(&mut link, session, 1);
    tell(&mut link, in_flight[0], armed(0));
    assert_eq!(numbers(&mut link), [waiting + 1]);
}

#[test]
fn a_request_with_a_response_in_chunks_counts_until_the_last_one() {
    let mut link = connected_link();
    let Ticket(number) = link.admin_request(AdminRequest::Image);
    all_sent(&mut link);
    for last in [false, true] {
        tell(&mut link, number, ServerPayload::Chunk { data: "chunk".into(), last });
        assert_eq!(link.send_window.has_sent(number), !last);
    }
}

#[test]
fn the_chunks_of_an_image_in_flight_are_those_that_the_link_carries_in_100_ms() {
    // A member may send chunks of 1 MiB.
    for (chunk_ms, kib, expected) in [(0, 256, 8), (0, 1_024, 2), (45, 256, 2), (2_000, 256, 1)] {
        let data = bytes::Bytes::from(vec![0; kib << 10]);
        let mut link = connected_link();
        let Ticket(number) = link.admin_request(AdminRequest::Image);
        all_sent(&mut link);
        // The number of requests that the member has yet to answer.
        let mut in_flight = 1;
        let mut most = 0;
        for chunk in 0..12 {
            link.begin_turn(Duration::from_millis(chunk * chunk_ms));
            tell(&mut link, number, ServerPayload::Chunk { data: data.clone(), last: false });
            let sent = all_sent(&mut link);
            in_flight += sent.iter().filter(|message| message.what == ClientPayload::More).count();
            in_flight -= 1;
            most = most.max(in_flight);
        }
        assert_eq!(most, expected, "{kib} KiB in {chunk_ms} ms");
    }
}

#[test]
fn requests_that_wait_for_room_are_not_sent_to_a_member_that_is_stopping() {
    let mut link = connected_link();
    let [first, _] = [(); 2].map(|()| write(&mut link, 200_000));
    assert_eq!(numbers(&mut link), [first]);
    tell(&mut link, 0, ServerPayload::State(stopping()));
    answer(&mut link, first);
    assert!(numbers(&mut link).is_empty());
}

#[test]
fn the_window_from_the_member_begins_anew_on_each_connection() {
    let mut link = link();
    let first = fail_over(&mut link);
    tell(&mut link, 9, ServerPayload::Chunk { data: vec![0; 100_000].into(), last: true });
    // The first messages include the end of the window, which must not count the earlier chunk.
    assert_eq!(fail_over(&mut link), first);
}

#[test]
fn both_windows_cover_the_round_trip_to_a_distant_member() {
    let round_trip = 500 * MS;
    let mut link = link();
    link.set_dial_time(round_trip);
    connect(&mut link);
    for _ in 0..10 {
        write(&mut link, 200_000);
    }
    let first = numbers(&mut link);
    link.begin_turn(round_trip);
    answer(&mut link, first[0]);
    let chunk = ServerPayload::Chunk { data: vec![0; 200_000].into(), last: true };
    tell(&mut link, 99, chunk.clone());

    link.begin_turn(2 * round_trip);
    tell(&mut link, 99, chunk);
    let sent = payloads(&mut link);
    let writes = sent.iter().filter(|what| matches!(what, ClientPayload::Request(_)));
    // The answered write still counts a round trip later, and has widened the window for two.
    assert_eq!(writes.count(), 2);
    // The end counts all bytes of the connection. It is the 400,000 bytes that have arrived, plus a
    // window that both chunks have widened by as much.
    let is_wide = |what| matches!(what, ClientPayload::ReceiveWindowEnd(end) if end > 800_000);
    assert!(sent.into_iter().any(is_wide));
}

#[test]
fn a_page_that_has_timed_out_keeps_a_place_only_if_it_was_sent() {
    // The pages of scans have a window of their own, with a *place* for each of four full pages.
    let scan = |link: &mut Link| {
        let op = ReadOp::Scan { list: Box::new(List::of(path("/a"))), snapshot: None };
        link.read(Read { caller: Caller::world(), op, consistency: Consistency::Local }).unwrap().0
    };
    let mut link = connected_link();
    let first = [(); 8].map(|()| scan(&mut link));
    assert_eq!(numbers(&mut link), first[..4]);
    run_for(&mut link, REQUEST_TIMEOUT);
    let second = [(); 8].map(|()| scan(&mut link));
    assert!(numbers(&mut link).is_empty());
    for &number in &first[..4] {
        tell(&mut link, number, ServerPayload::Refused(rejected()));
    }
    assert_eq!(numbers(&mut link), second[..4]);
}

#[test]
fn an_admin_request_that_times_out_in_the_link_is_never_sent() {
    let mut link = connected_link();
    let [first, _] = [(); 2].map(|()| write(&mut link, 200_000));
    link.admin_request(AdminRequest::TransferLeader(crate::NodeId::new(2).unwrap()));
    assert_eq!(numbers_of(&run_for(&mut link, REQUEST_TIMEOUT)), [first]);
    answer(&mut link, first);
    assert!(numbers(&mut link).is_empty());
}
