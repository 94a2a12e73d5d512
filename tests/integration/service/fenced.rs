//! The writes of a term are fenced: the cluster applies them only while the term's lock is held.
//!
//! The holder is on `sim.local`, and its *fence* is its znode.

use futures_util::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use quorate::{
    Error, Service,
    options::Limits,
    service::{Partitioning, Term},
    tree::{ChildRange, Op, Txn},
};

use super::fixture::{Access, SECOND, Sim, on_member_and_remote, path, value};

type Write = fn(&Term) -> BoxFuture<'static, Result<(), Error>>;

/// Each write, with a path whose value it changes.
const WRITES: [(&str, Write); 14] = [
    ("/a", |term| term.put("/a", "new").boxed()),
    ("/b", |term| term.put_with_ttl("/b", "new", 60 * SECOND).boxed()),
    ("/new", |term| term.create("/new", "new").map_ok(drop).boxed()),
    ("/c", |term| term.update("/c", |_| "new").map_ok(drop).boxed()),
    ("/d", |term| term.try_update("/d", |_| Ok::<_, ()>("new")).map_ok(drop).boxed()),
    ("/e", |term| term.update_json("/e", |_| 2).map_ok(drop).boxed()),
    ("/f", |term| term.put_json("/f", &2).boxed()),
    ("/g", |term| term.delete("/g").boxed()),
    ("/h/x", |term| term.delete_tree("/h").map_ok(drop).boxed()),
    ("/i/x", |term| term.delete_in_steps(ChildRange::of(path("/i"))).map_ok(drop).boxed()),
    ("/j", |term| term.counter("/j").add(1).map_ok(drop).boxed()),
    ("/group/owners", |term| term.grow_partitions("/group", 2).boxed()),
    ("/slots", |term| term.set_semaphore_limit("/slots", 2).boxed()),
    ("/new-slots", |term| term.set_semaphore_limit("/new-slots", 2).boxed()),
];

/// Creates the values, the semaphore and the group of partitions that `WRITES` change.
fn prepare(sim: &mut Sim, service: &Service) {
    for at in ["/a", "/b", "/c", "/d", "/e", "/f", "/g", "/h/x", "/i/x", "/j"] {
        sim.wait(service.put(at, "1")).unwrap();
    }
    sim.wait(service.set_semaphore_limit("/slots", 1)).unwrap();
    let owner = service.clone();
    // The call creates the group of one partition, which stays after the task is dropped.
    let _group = sim.spawn(async move {
        owner.partitions("/group", Partitioning::new(1), |_, _| std::future::pending::<()>()).await
    });
    sim.run_for(SECOND);
}

#[test]
fn every_write_of_a_term_is_applied_while_it_is_held() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        prepare(&mut sim, &service);
        let (term, _job) = sim.hold(&service, "/lock");
        for (at, write) in WRITES {
            let before = sim.read(at);
            sim.wait(write(&term)).unwrap();
            assert_ne!(sim.read(at), before, "{at}");
        }
    });
}

#[test]
fn no_write_of_a_term_is_applied_once_its_lock_is_gone() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        prepare(&mut sim, &service);
        for (at, write) in WRITES {
            let before = sim.read(at);
            let (term, _job) = sim.hold(&service, "/lock");
            // The deletion of the fence is queued just ahead of the write. The holder cannot know
            // of it yet, so only the cluster can refuse the write.
            drop(service.delete(term.fence().path));
            let result = sim.wait(write(&term));
            assert!(matches!(result, Err(Error::TermLost { .. })), "{at}: {result:?}");
            assert_eq!(sim.read(at), before, "{at}");
        }
    });
}

#[test]
fn a_deletion_of_a_deposed_holder_stops_before_its_successor_writes() {
    let mut limits = Limits::default();
    // Deleting 400 znodes then takes 200 writes, so the holder can be deposed in the middle.
    limits.subtree_nodes_max = 2;
    for access in [Access::Member, Access::Remote] {
        let mut sim = Sim::with_limits(access, limits.clone());
        let old = sim.service_with_ttl(sim.local, 4 * SECOND);
        let put = |key| Op::Put { path: path(&format!("/staging/{key}")), data: "".into() };
        sim.wait(old.txn(Txn::all((0..400).map(put)))).unwrap();
        let (term, _job) = sim.hold(&old, "/lock");
        let deletion = term.delete_tree("/staging");
        // This is enough for some of the 200 writes, but not for all.
        sim.run_for(SECOND / 50);
        assert!(!deletion.is_done());
        // The pause is longer than the holder's TTL.
        sim.cluster.pause(sim.local, 9 * SECOND);

        let new = sim.service(sim.peer);
        let (successor, _job) = sim.hold(&new, "/lock");
        sim.wait(successor.put("/staging/result", "new")).unwrap();
        assert!(matches!(sim.wait(deletion), Err(Error::TermLost { .. })));
        // A deletion that went on would remove the successor's value in this time.
        sim.run_for(5 * SECOND);
        assert_eq!(sim.read("/staging/result"), value("new"));
    }
}
