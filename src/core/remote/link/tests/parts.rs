//! Transactions whose events arrive in several messages.
//!
//! Each part but the last is a `FirstEvents`, and the last is an `Events`.

use super::*;
use crate::base::op::{Event, EventKind};

const ZXID: Zxid = Zxid::new(9);

/// Returns a link with a registered watch, and the watch's number, which the member's messages
/// repeat.
fn watching() -> (Link, u64) {
    let mut link = link();
    fail_over(&mut link);
    let WatchId(number) = link.watch(Watch::of(Filter::Subtree(path("/")), 10)).unwrap();
    arm(&mut link, number);
    (link, number)
}

/// Lets the member confirm the registration of the watch.
fn arm(link: &mut Link, number: u64) {
    let lineage = Lineage::from_bytes([1; 16]);
    tell(link, number, ServerPayload::Armed { zxid: Zxid::ZERO, lineage });
}

/// Returns one event, for the deletion of the znode `at`.
fn events(at: &str) -> Vec<Event> {
    vec![Event {
        zxid: ZXID,
        kind: EventKind::Deleted,
        path: path(at),
        czxid: ZXID,
        before: None,
        after: None,
        acl: None,
        acl_above: None,
    }]
}

#[test]
fn a_transaction_that_is_cut_off_is_delivered_once() {
    let (mut link, number) = watching();
    let first = || ServerPayload::FirstEvents { zxid: ZXID, events: events("/a").into() };
    tell(&mut link, number, first());
    fail_over(&mut link);
    arm(&mut link, number);
    tell(&mut link, number, first());
    tell(&mut link, number, ServerPayload::Events { zxid: ZXID, events: events("/b").into() });
    let delivered = std::iter::from_fn(|| link.next_event()).flat_map(|event| match event {
        LinkEvent::Output(Output::Events { events, .. }) => events,
        _ => Vec::new(),
    });
    assert_eq!(Vec::from_iter(delivered.map(|event| event.path)), [path("/a"), path("/b")]);
}

#[test]
fn a_client_stays_with_a_member_while_the_parts_of_a_transaction_arrive() {
    let (mut link, number) = watching();
    // The member does not answer the reads with which the link checks it periodically. The parts
    // alone keep the client there, until they stop after 30 s.
    for second in 1..60 {
        link.begin_turn(Duration::from_secs(second));
        if second < 30 {
            let part = ServerPayload::FirstEvents { zxid: ZXID, events: events("/a").into() };
            tell(&mut link, number, part);
        }
        link.tick();
        assert!(
            second >= 30 || link.reason_to_leave().is_none(),
            "{second}: {:?}",
            link.reason_to_leave()
        );
    }
    assert!(link.reason_to_leave().is_some());
}

#[test]
fn a_client_leaves_a_member_that_sends_edits_to_data_that_it_does_not_have() {
    let (mut link, number) = watching();
    let event = Box::new(events("/a").remove(0));
    // An edited event has only the changed lines of a value, and this watch has no earlier value.
    tell(&mut link, number, ServerPayload::EditedEvent { base: Zxid::ZERO, event });
    assert!(!link.is_up());
    while let Some(event) = link.next_event() {
        assert!(!matches!(event, LinkEvent::Output(Output::Events { .. })));
    }
}
