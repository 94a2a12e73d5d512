//! The znodes that a lock creates for its path, and leaves behind (see `Service::lock`).
//!
//! A lock creates the missing ancestors of its claim as containers. Each goes a grace period after
//! its last child.

use super::{
    fixtures::{add_remote_client, children, everyone, sole_member, writes},
    operating::path,
    *,
};
use crate::{
    base::{
        config::Limits,
        op::{Lifetime, Op, Quota, Rights},
    },
    core::recipes::Layout,
};

/// Returns one kind of lock for a path.
type Kind = fn(&Service, &str) -> Lock;

const KINDS: [(&str, Kind); 5] = [
    ("lock", |service, at| service.lock(at)),
    ("read", |service, at| service.read_lock(at)),
    ("write", |service, at| service.write_lock(at)),
    ("permit", |service, at| service.semaphore(at, 1)),
    ("permits", |service, at| service.permits(at, 3, 3)),
];

const LOCK: &str = "/orders/17/payment";
const GRACE: Duration = SECOND;

/// Returns a cluster of one member with the grace period `GRACE`.
fn short_grace_member() -> Fleet {
    let limits = Limits { container_grace: GRACE, ..Limits::default() };
    let builder = Cluster::builder().nodes(1);
    Fleet::of(builder.config(move |config| config.limits(limits.clone())))
}

/// Returns the znodes of `/orders` that remain for good.
fn leftovers(fleet: &mut Fleet) -> Vec<String> {
    // A semaphore has four levels, and each waits for the grace period and a renewal interval.
    fleet.run_for(4 * (GRACE + 600 * MS));
    znodes_of_locks(fleet)
}

/// A way in which the holding of a lock ends.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Released,
    Dropped,
    /// A second caller waits, and takes over.
    HandedOver,
    /// A second caller waits, and gives up.
    WaiterTimedOut,
    /// The holder releases in the same instant in which its waiter is cancelled.
    WaiterCancelled,
    /// Another client deletes the holder's znodes.
    Deleted,
    Shutdown,
    /// The holder's session expires.
    Expired,
}

#[test]
fn no_ending_of_any_kind_of_lock_leaves_a_znode() {
    use Ending::*;
    let mut fleet = short_grace_member();
    let remote = add_remote_client(&mut fleet);
    for (name, kind) in KINDS {
        for machine in [0, remote] {
            for ending in
                [Released, Dropped, HandedOver, WaiterTimedOut, WaiterCancelled, Deleted, Shutdown]
            {
                // Readers do not wait for each other, so the rival of a read lock is the write
                // lock.
                let rival = if name == "read" { KINDS[2].1 } else { kind };
                end_lock(&mut fleet, machine, [kind, rival], ending);
                let is_kept = znodes_of_locks(&fleet).iter().any(|at| at == LOCK);
                assert!(is_kept, "{name}, {ending:?}");
                let left = leftovers(&mut fleet);
                assert_eq!(left, [""; 0], "{name} on machine {machine}, {ending:?}");
            }
        }
    }
    for (name, kind) in KINDS {
        // Each needs a new machine, because the previous one stays cut off.
        let machine = add_remote_client(&mut fleet);
        end_lock(&mut fleet, machine, [kind; 2], Expired);
        assert_eq!(leftovers(&mut fleet), [""; 0], "{name}");
    }
}

/// Acquires a lock of `kind` on a machine, and ends it. A second caller asks for a `rival` lock.
fn end_lock(fleet: &mut Fleet, machine: usize, [kind, rival]: [Kind; 2], ending: Ending) {
    let service = fleet.service(machine);
    let held = fleet.wait(kind(&service, LOCK).acquire()).unwrap();
    // These are the three znodes of the path, and at least one claim.
    assert!(znodes_of_locks(fleet).len() > 3);
    match ending {
        Ending::Released => fleet.wait(held.release()).unwrap(),
        Ending::Dropped => drop(held),
        Ending::HandedOver => {
            let waiter = fleet.spawn(rival(&service, LOCK).run(|_| async {}));
            fleet.run_for(SECOND);
            drop(held);
            fleet.until(|| waiter.is_finished());
            waiter.take().unwrap();
        }
        Ending::WaiterTimedOut => {
            let refused = fleet.wait(rival(&service, LOCK).timeout(SECOND).acquire());
            assert!(matches!(refused, Err(Error::NotAcquired { .. })), "{refused:?}");
            drop(held);
        }
        Ending::WaiterCancelled => {
            let mut waiter = Polled::new(rival(&service, LOCK).acquire());
            // These steps take any kind of waiter into the queue.
            for _ in 0..6 {
                fixtures::step(fleet, &mut waiter);
            }
            drop((held, waiter));
        }
        Ending::Deleted => {
            let view = fleet.cluster.view(fleet.nodes[0]).unwrap();
            for at in znodes_of_locks(fleet) {
                if view.stat(&path(&at)).unwrap().unwrap().owner.is_some() {
                    // The znode may be gone already, because the holder deletes its other semaphore
                    // permits when it has lost one.
                    let delete = Op::DeleteIfPresent { path: path(&at) };
                    fleet.wait(fleet.client(0).txn(delete.into())).unwrap();
                }
            }
        }
        Ending::Shutdown => {
            drop(held);
            let job = fleet.spawn(kind(&service, LOCK).run(|_| pending::<()>()));
            fleet.run_for(SECOND);
            fleet.wait(service.close()).unwrap();
            fleet.until(|| job.is_finished());
        }
        Ending::Expired => {
            fleet.isolate(machine);
            // This is longer than the TTL.
            fleet.run_for(12 * SECOND);
        }
    }
    fleet.run_for(PROMPT);
}

#[test]
fn a_call_that_is_cancelled_at_any_step_leaves_no_znode() {
    let mut fleet = short_grace_member();
    let remote = add_remote_client(&mut fleet);
    for (name, kind) in KINDS {
        for machine in [0, remote] {
            let service = fleet.service(machine);
            // Each round cancels the call one poll later, until it gets as far as the lock.
            for polls in 1.. {
                let mut call = Polled::new(kind(&service, LOCK).acquire());
                let mut is_acquired = false;
                for _ in 0..polls {
                    is_acquired = is_acquired || call.poll().is_ready();
                    fleet.run_for(MS);
                }
                drop(call);
                fleet.run_for(PROMPT);
                assert_eq!(leftovers(&mut fleet), [""; 0], "{name} after {polls} polls");
                if is_acquired {
                    break;
                }
            }
        }
    }
}

#[test]
fn an_election_and_a_refused_attempt_leave_no_znode() {
    let mut fleet = short_grace_member();
    let service = fleet.service(0);
    let candidate = fleet.wait(service.join_election(LOCK, "")).unwrap();
    fleet.wait(candidate.resign()).unwrap();
    assert_eq!(leftovers(&mut fleet), [""; 0]);

    // The quota has room for the parents, but not for the znode of the holder.
    let quota = Some(Quota { nodes_hard: Some(3), ..Quota::default() });
    fleet.wait(service.put("/orders", "")).unwrap();
    fleet.wait(fleet.client(0).txn(Op::SetQuota { path: path("/orders"), quota }.into())).unwrap();
    for (name, kind) in KINDS {
        fleet.wait(kind(&service, LOCK).acquire()).unwrap_err();
        fleet.run_for(PROMPT);
        assert_eq!(znodes_of_locks(&fleet), ["/orders"], "{name}");
    }
}

#[test]
fn a_path_stays_for_the_whole_grace_period_of_each_level() {
    let mut fleet = sole_member();
    fleet.wait(fleet.service(0).with_lock("/orders/17", |_| async {})).unwrap();
    fleet.run_for(59 * SECOND);
    assert_eq!(znodes_of_locks(&fleet), ["/orders", "/orders/17"]);
    fleet.run_for(60 * SECOND);
    assert_eq!(znodes_of_locks(&fleet), ["/orders"]);
    fleet.run_for(5 * SECOND);
    assert_eq!(znodes_of_locks(&fleet), [""; 0]);
}

#[test]
fn a_path_that_has_become_a_semaphore_is_deleted() {
    let mut fleet = short_grace_member();
    let service = fleet.service(0);
    let held = fleet.wait(service.lock(LOCK).acquire()).unwrap();
    fleet.wait(service.semaphore("/orders/17", 4).run(|_| async {})).unwrap();
    fleet.wait(held.release()).unwrap();
    assert_eq!(leftovers(&mut fleet), [""; 0]);
}

#[test]
fn a_put_a_set_an_acl_or_a_quota_keeps_a_path() {
    let parent = || path("/orders/17");
    let acl = everyone(Rights::ALL);
    let quota = Some(Quota { nodes_hard: Some(100), ..Quota::default() });
    let changes = [
        Op::Set { path: parent(), data: "value".into(), version: None },
        Op::Put { path: parent(), data: "".into() },
        Op::SetAcl { path: parent(), acl, version: None },
        Op::SetQuota { path: parent(), quota },
    ];
    for change in &changes {
        let mut fleet = short_grace_member();
        let held = fleet.wait(fleet.service(0).lock(LOCK).acquire()).unwrap();
        fleet.wait(fleet.client(0).txn(change.clone().into())).unwrap();
        fleet.wait(held.release()).unwrap();
        fleet.run_for(6 * GRACE);
        assert_eq!(znodes_of_locks(&fleet), ["/orders", "/orders/17"], "{change:?}");
    }
}

#[test]
fn a_semaphore_that_was_held_beyond_the_grace_period_can_be_used_and_is_deleted() {
    let mut fleet = short_grace_member();
    let semaphore = fleet.service(0).semaphore(LOCK, 2);
    let held = fleet.wait(semaphore.acquire()).unwrap();
    fleet.run_for(3 * GRACE);
    fleet.wait(semaphore.run(|_| async {})).unwrap();
    fleet.wait(held.release()).unwrap();
    assert_eq!(leftovers(&mut fleet), [""; 0]);
}

#[test]
fn a_semaphore_takes_two_writes_whether_it_is_unused_or_in_use() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    for machine in [0, remote] {
        let service = fleet.service(machine);
        // The first call of a service also opens its session.
        fleet.wait(service.with_lock("/other", |_| async {})).unwrap();
        let semaphore = service.semaphore(LOCK, 2);
        let check_rounds = |fleet: &mut Fleet| {
            let before = writes(&service);
            for _ in 0..3 {
                fleet.wait(semaphore.run(|_| async {})).unwrap();
            }
            // Each of the three rounds creates its semaphore permit, and deletes it.
            assert_eq!(writes(&service) - before, 6, "machine {machine}");
        };
        check_rounds(&mut fleet);
        let other = fleet.wait(semaphore.acquire()).unwrap();
        check_rounds(&mut fleet);
        // The two children are the parent of the semaphore permits, and that of the waiters' queue.
        assert_eq!(children(&fleet, LOCK), 2);
        fleet.wait(other.release()).unwrap();
        check_rounds(&mut fleet);
        fleet.wait(service.delete_tree("/orders")).unwrap();
    }
}

#[test]
fn the_path_of_a_lock_is_persistent_in_the_layout_of_kazoo() {
    let mut fleet = sole_member();
    let service = Service::with_ttl(fleet.client(0), 10 * SECOND).with_layout(Layout::Kazoo);
    fleet.wait(service.with_lock("/orders/1", |_| async {})).unwrap();
    let view = fleet.cluster.view(fleet.nodes[0]).unwrap();
    let lifetime = |name: &str| view.stat(&path(name)).unwrap().unwrap().lifetime;
    // kazoo creates the path of a lock only once, and fails if it is deleted later. The parents are
    // containers in either layout.
    assert_eq!(
        [lifetime("/orders"), lifetime("/orders/1")],
        [Lifetime::Container, Lifetime::Unlimited]
    );
}

/// Returns the paths of `/orders` and of all znodes below it.
fn znodes_of_locks(fleet: &Fleet) -> Vec<String> {
    let view = fleet.cluster.view(fleet.nodes[0]).unwrap();
    let mut found = Vec::new();
    let mut unvisited = vec!["/orders".to_owned()];
    while let Some(at) = unvisited.pop() {
        let Ok(page) = view.list(&crate::base::op::List::of(path(&at))) else { continue };
        unvisited.extend(page.children.iter().map(|child| format!("{at}/{}", child.name)));
        found.push(at);
    }
    found
}
