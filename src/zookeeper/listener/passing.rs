//! The responses that pass a backlog of notifications (docs/design/flow-control.md, "The ZooKeeper
//! port").

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
};

use crate::{
    client::{GatewayAnswer, GatewayEvent},
    op::Event,
    path::Path,
    zookeeper::watches::Watches,
};

/// Removes and returns the results of writes and keep-alives whose connections are not notified of
/// any earlier change in `events`. A read stays in line, because it may set a watch.
pub(super) fn take_passing(
    events: &mut VecDeque<GatewayEvent>,
    watches: &Watches,
) -> Vec<(u64, GatewayAnswer)> {
    let mut passing = Vec::new();
    let mut waiting = BTreeSet::new();
    let mut roots = BTreeSet::new();
    let mut rest = mem::take(events);
    for event in rest.drain(..rest.len().min(EVENTS_MAX)) {
        match event {
            GatewayEvent::Changes(changes) => {
                roots.extend(common_root(&changes.events));
                events.push_back(GatewayEvent::Changes(changes));
            }
            GatewayEvent::Guest(id, answer) => {
                let may_pass =
                    matches!(answer, GatewayAnswer::Reply { .. } | GatewayAnswer::Renewed(_))
                        && !waiting.contains(&id)
                        && !is_notified(watches, id, &roots);
                if may_pass {
                    passing.push((id, answer));
                } else {
                    waiting.insert(id);
                    events.push_back(GatewayEvent::Guest(id, answer));
                }
            }
            other => events.push_back(other),
        }
    }
    events.append(&mut rest);
    passing
}

/// Returns the deepest znode at or above all paths of `events`.
fn common_root(events: &[Event]) -> Option<Path> {
    let mut root = events.first()?.path.clone();
    for event in events {
        while !root.contains(&event.path) {
            root = root.parent().expect("the root contains every path");
        }
    }
    Some(root)
}

/// Returns whether a change at or below one of `roots` may fire a watch of `connection`.
fn is_notified(watches: &Watches, connection: u64, roots: &BTreeSet<Path>) -> bool {
    let pairs =
        watches.paths_of(connection).flat_map(|own| roots.iter().map(move |root| (own, root)));
    let mut numbered = pairs.enumerate();
    numbered.any(|(number, (own, root))| {
        number == PAIRS_MAX || own.contains(root) || root.contains(own)
    })
}

/// These bound the time of the search. What lies beyond them waits in line.
pub(super) const EVENTS_MAX: usize = 1_024;
const PAIRS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        client::{Changes, Error},
        id::Zxid,
        op::EventKind,
        zookeeper::watches::Kind,
    };

    fn deletions(paths: [&str; 2]) -> GatewayEvent {
        let zxid = Zxid::new(1);
        let event = |path: &str| Event {
            zxid,
            kind: EventKind::Deleted,
            path: path.parse().unwrap(),
            czxid: zxid,
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        };
        GatewayEvent::Changes(Changes { zxid, events: paths.map(event).into() })
    }

    #[test]
    fn only_the_results_of_connections_without_a_related_watch_pass_and_none_passes_its_own() {
        let mut watches = Watches::default();
        for (connection, path) in [(1, "/a/b/1"), (2, "/a"), (3, "/a/c"), (4, "/z")] {
            watches.add((connection, 10), Kind::Recursive, path.parse().unwrap()).unwrap();
        }
        let renewed = |id| GatewayEvent::Guest(id, GatewayAnswer::Renewed(Duration::ZERO));
        let read = GatewayAnswer::Read { zxid: Zxid::ZERO, result: Err(Error::Taken) };
        let mut events =
            VecDeque::from([deletions(["/a/b/1", "/a/b/2"]), GatewayEvent::Guest(6, read)]);
        events.extend((1..=6).map(renewed));
        events.extend([deletions(["/z/1", "/z/2"]), renewed(4), renewed(5)]);
        let passing = take_passing(&mut events, &watches).into_iter().map(|(id, _)| id);
        assert_eq!(passing.collect::<Vec<_>>(), [3, 4, 5, 5]);
        assert_eq!(events.len(), 7);
    }
}
