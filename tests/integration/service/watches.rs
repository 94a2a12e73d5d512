//! Watches beside large transactions.
//!
//! A watch that starts in the past or has run out of credit reads from the member's history. The
//! tests shorten that to 100 changes, and delete 300 znodes in one transaction, a single step of
//! `delete_in_steps`. The member must keep such a transaction long enough for its watches.

use quorate::{
    Error, Service,
    error::SubmitError,
    options::Limits,
    tree::{ChildRange, Detail, Filter, List, Op, Txn, Watch},
};

use super::fixture::{Access, DEADLINE, Members, SECOND, Sim, connect, path};

/// Puts `count` children, and returns their range.
fn fill(sim: &mut Sim, service: &Service, parent: &str, count: usize) -> ChildRange {
    let put = |key| Op::Put { path: path(&format!("{parent}/{key}")), data: "x".into() };
    sim.wait(service.txn(Txn::all((0..count).map(put)))).unwrap();
    ChildRange::of(path(parent))
}

fn with_short_history(access: Access) -> Sim {
    let mut limits = Limits::default();
    limits.history_count_max = 100;
    Sim::with_limits(access, limits)
}

#[test]
#[ignore = "slow"]
fn a_watch_starts_from_before_a_transaction_that_exceeds_the_history() {
    for access in [Access::Member, Access::Remote] {
        let mut sim = with_short_history(access);
        let service = sim.service(sim.local);
        let elsewhere = fill(&mut sim, &service, "/elsewhere", 300);
        // The scan only provides a zxid from before the two writes.
        let scan = sim.wait(service.scan(List::of(path("/config")))).unwrap();
        sim.wait(service.put("/config/before", "")).unwrap();
        sim.wait(service.delete_in_steps(elsewhere)).unwrap();
        let watch = || service.client().watch(Filter::Children(path("/config")), Some(scan.zxid()));
        let mut watcher = sim.wait(watch()).unwrap().without_view();
        let changes = sim.wait(watcher.next()).unwrap().unwrap();
        assert_eq!(changes.events[0].path, path("/config/before"));

        // The member keeps the large transaction only for the request timeout of 10 s.
        sim.run_for(11 * SECOND);
        assert!(matches!(sim.wait(watch()), Err(Error::Submit(SubmitError::Compacted { .. }))));
    }
}

#[test]
fn a_watch_without_credit_gets_a_transaction_that_exceeds_the_history() {
    for access in [Access::Member, Access::Remote] {
        let mut sim = with_short_history(access);
        let service = sim.service(sim.local);
        let tables = ["/tables/a", "/tables/b"].map(|at| fill(&mut sim, &service, at, 300));
        // The first deletion uses up this credit of 16, so the second finds the watch without any.
        let watch = Watch::of(Filter::Subtree(path("/tables")), 16);
        let mut watcher = sim.wait(service.client().watch_with(watch)).unwrap();
        let deletions = tables.map(|table| service.delete_in_steps(table));
        deletions
            .into_iter()
            .for_each(|deletion| assert_eq!(sim.wait(deletion).unwrap().nodes, 300));
        for _ in 0..2 {
            assert_eq!(sim.wait(watcher.next()).unwrap().unwrap().events.len(), 300);
        }
    }
}

#[test]
#[ignore = "slow"]
fn remote_watches_get_a_transaction_that_exceeds_a_frame_and_the_backlog() {
    let (_cluster, member) = Members::single();
    for key in 0..40 {
        member.put(format!("/blobs/{key}"), vec![key; 1_000_000]).wait().unwrap();
    }
    // The events have the old data, so the one deletion sends 40 MB to each watch. That is more
    // than fits into one frame, or into the backlog, the member's queue for a connection.
    let remote = connect(&member);
    let watch = Watch {
        detail: Detail::BeforeAndAfter,
        ..Watch::of(Filter::Children(path("/blobs")), 1_024)
    };
    let watchers = [(); 2].map(|()| remote.client().watch_with(watch.clone()).wait().unwrap());
    member.delete_in_steps(ChildRange::of(path("/blobs"))).wait().unwrap();
    for mut watcher in watchers {
        let events = watcher.next_timeout(DEADLINE).unwrap().unwrap().events;
        assert_eq!(events.len(), 40);
        for event in events {
            // Each byte of a value is its key, so the last one shows that the value is complete.
            assert_eq!(event.before.unwrap().data[999_999].to_string(), event.path.name());
        }
    }
}
