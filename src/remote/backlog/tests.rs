use bytes::Bytes;

use super::*;
use crate::{
    op::{Content, EventKind, Filter, Stat},
    path::Path,
    request::Watch,
};

const MIB: usize = 1 << 20;

fn backlog() -> Backlog {
    let mut backlog = Backlog::default();
    let watch = Watch::of(Filter::Node(Path::root()), 1);
    backlog.received(&ClientPayload::Watch { watch, content: false, in_parts: true });
    backlog
}

/// Returns a transaction that deletes `count` values of `bytes` each.
fn deletion(zxid: u64, count: usize, bytes: usize) -> ServerMessage {
    let zxid = Zxid::new(zxid);
    let content = Content { data: Bytes::from(vec![0; bytes]), stat: Stat::default() };
    let event = Event {
        zxid,
        kind: EventKind::Deleted,
        path: Path::root(),
        czxid: zxid,
        before: Some(Box::new(content)),
        after: None,
        acl: None,
        acl_above: None,
    };
    ServerMessage { number: 1, what: ServerPayload::Events { zxid, events: vec![event; count] } }
}

#[test]
fn the_largest_transaction_is_exempt_from_the_limit_wherever_it_stands() {
    for sizes in [[2, 45, 2], [45, 2, 2], [2, 2, 45]] {
        let mut backlog = backlog();
        (1..).zip(sizes).for_each(|(zxid, count)| backlog.push(deletion(zxid, count, MIB)));
        assert!(!backlog.has_too_many_events(), "{sizes:?}");
        backlog.push(deletion(4, 29, MIB));
        assert!(backlog.has_too_many_events(), "{sizes:?}");
        while backlog.next_message().is_some() {}
        backlog.push(deletion(5, 100, MIB));
        assert!(!backlog.has_too_many_events(), "nothing is left of the others");
    }
}

#[test]
fn one_transaction_passes_many_watches() {
    let mut backlog = backlog();
    (0..100).for_each(|_| backlog.push(deletion(1, 1, MIB / 2)));
    assert!(!backlog.has_too_many_events());
}

#[test]
fn only_a_renewal_overtakes_the_rest_of_a_transaction() {
    let mut backlog = backlog();
    backlog.push(deletion(1, 3, MIB));
    backlog.push(ServerMessage { number: 1, what: ServerPayload::Progress(Zxid::new(2)) });
    backlog.next_message().unwrap();
    backlog.push(ServerMessage { number: 2, what: ServerPayload::Renewed });
    let rest = Vec::from_iter(std::iter::from_fn(|| backlog.next_message()).map(|sent| sent.what));
    use ServerPayload::{Events, FirstEvents, Progress, Renewed};
    assert!(matches!(rest[..], [Renewed, FirstEvents { .. }, Events { .. }, Progress(_)]));
    assert!(backlog.is_empty());
}
