//! The semaphore under contention, and beside contenders that rely on its mutex
//! (docs/design/recipes.md, "Semaphore").

use std::{cell::RefCell, future::pending, rc::Rc, time::Duration};

use futures_util::FutureExt;
use quorate::{
    Consistency, Error, Path, Service,
    service::{Layout, Lock},
    tree::{Acl, CreateMode, Grant, Identities, Op, Principal, Rights},
};

use super::{Log, SETTLE, contend, granted};
use crate::service::fixture::{Access, SECOND, Sim, concurrently, on_member_and_remote, path};

const LAYOUTS: [Layout; 2] = [Layout::Curator, Layout::Kazoo];

/// Returns a request for `count` permits of the semaphore `/s`, which has `limit` of them.
fn permits(layout: Layout, service: &Service, limit: u32, count: u32) -> Lock {
    service.with_layout(layout).permits("/s", limit, count)
}

fn in_each_layout(test: impl Fn(Sim, Layout) + Sync) {
    concurrently(LAYOUTS, |layout| on_member_and_remote(|sim| test(sim, layout)));
}

#[derive(Default)]
struct Usage {
    /// The number of permits that are held at the moment.
    held: u32,
    /// The time for which permits were held, summed over the permits.
    busy: Duration,
}

#[test]
fn more_callers_than_permits_keep_the_permits_in_use() {
    const LIMIT: u32 = 12;
    // Each job holds `count` permits for this long. There are five callers for each permit.
    const JOB: Duration = Duration::from_millis(200);
    concurrently(
        [(Layout::Curator, 1), (Layout::Kazoo, 1), (Layout::Curator, 2)],
        |(layout, count)| {
            let mut sim = Sim::new(Access::Member);
            let services: Vec<_> =
                sim.cluster.nodes().iter().map(|node| sim.service(*node)).collect();
            let usage = Rc::new(RefCell::new(Usage::default()));
            let mut workers = Vec::new();
            for service in services.iter().cycle().take(5 * LIMIT as usize) {
                let service = service.clone();
                let usage = Rc::clone(&usage);
                workers.push(sim.spawn(async move {
                    let job = async |_| {
                        usage.borrow_mut().held += count;
                        assert!(usage.borrow().held <= LIMIT);
                        service.sleep(JOB).await.unwrap();
                        usage.borrow_mut().held -= count;
                        usage.borrow_mut().busy += JOB * count;
                    };
                    while permits(layout, &service, LIMIT, count).run(job).await.is_ok() {}
                }));
            }
            sim.run_for(SECOND);
            // The first second is a warm-up, and is not measured.
            usage.borrow_mut().busy = Duration::ZERO;
            sim.run_for(4 * SECOND);
            let share = usage.borrow().busy.div_duration_f64(4 * SECOND * LIMIT);
            // The bound leaves a margin for the handovers, during which a permit is idle.
            assert!(share >= 0.85, "{layout:?} with {count} permits uses {share:.2} of the limit");
        },
    );
}

#[test]
fn a_crashed_waiter_blocks_only_the_permits_that_it_asked_for() {
    concurrently(LAYOUTS, |layout| {
        for count in [1, 2] {
            let mut sim = Sim::new(Access::Member);
            let service = sim.service(sim.peer);
            let doomed = sim.service(sim.local);
            let log = Log::new();
            // `h` holds all four permits, and `w` is cut off while it waits for `count` of them.
            // `a` gets the rest without waiting. `b` gets one only when the session of `w` has
            // expired.
            let holder = contend(&mut sim, permits(layout, &service, 4, 4), 'h', &log);
            let _waiter = contend(&mut sim, permits(layout, &doomed, 4, count), 'w', &log);
            sim.isolate(sim.local);
            drop(holder);
            let eager = permits(layout, &service, 4, 4 - count).timeout(Duration::ZERO);
            sim.run_for(SETTLE);
            let _rest = contend(&mut sim, eager, 'a', &log);
            let _last = contend(&mut sim, permits(layout, &service, 4, 1), 'b', &log);
            assert_eq!(granted(&mut sim, &log), "ah", "{layout:?}");
            sim.run_until(|| log.entries() == ['b']);
        }
    });
}

#[test]
fn waiters_of_several_services_are_served_in_order() {
    in_each_layout(|mut sim, layout| {
        let services = [sim.service(sim.local), sim.service(sim.peer)];
        let log = Log::new();
        let mut tasks = Vec::new();
        for (name, service) in ('a'..='f').zip(services.iter().cycle()) {
            tasks.push(contend(&mut sim, permits(layout, service, 2, 1), name, &log));
        }
        assert_eq!(granted(&mut sim, &log), "ab");
        // `d` gives up its place.
        drop(tasks.remove(3));
        for next in ["c", "e", "f"] {
            drop(tasks.remove(0));
            assert_eq!(granted(&mut sim, &log), next, "{layout:?}");
        }
    });
}

/// Curator and kazoo take the mutex as a plain lock.
#[test]
fn no_permit_is_created_while_another_client_holds_the_mutex() {
    in_each_layout(|mut sim, layout| {
        let service = sim.service(sim.local);
        let log = Log::new();
        // `parent` is the znode whose children are the permits.
        let (mutex, parent) = match layout {
            Layout::Kazoo => ("/s-__lock__", "/s"),
            _ => ("/s/locks", "/s/leases"),
        };
        // `h` holds all three permits. The queue at the mutex is then `a`, the plain lock `f`, and
        // `b` to `d`. When `h` leaves, only `a` may take a permit, although two more are free.
        let holder = contend(&mut sim, permits(layout, &service, 3, 3), 'h', &log);
        let _earlier = contend(&mut sim, permits(layout, &service, 3, 1), 'a', &log);
        let other = sim.service(sim.peer).with_layout(layout);
        let foreign = contend(&mut sim, other.lock(mutex), 'f', &Log::new());
        let _later = ['b', 'c', 'd']
            .map(|name| contend(&mut sim, permits(layout, &service, 3, 1), name, &log));
        drop(holder);
        // This is longer than the 5 s after which a waiter checks the queue without an event.
        sim.run_for(6 * SECOND);
        assert_eq!(granted(&mut sim, &log), "ah", "{layout:?}");
        let stat = sim.wait(service.client().exists(&path(parent), Consistency::Linearizable));
        assert_eq!(stat.unwrap().unwrap().children, 1);
        drop(foreign);
        assert_eq!(granted(&mut sim, &log), "bc", "{layout:?}");
    });
}

/// No event reports a znode that the service may not read, but the service must still count it.
///
/// Each case has the prefix of the hidden znode, and the contenders that get one of the two permits
/// while it exists.
#[test]
fn a_permit_or_contender_that_an_acl_hides_is_not_passed() {
    concurrently(
        [("/s/leases/x-lease-", "abcd"), ("/s/locks/x-lock-", "abcde")],
        |(prefix, served)| {
            let layout = Layout::Curator;
            let mut sim = Sim::new(Access::Member);
            let service = sim.service(sim.local);
            let log = Log::new();
            let join =
                |sim: &mut Sim, name| contend(sim, permits(layout, &service, 2, 1), name, &log);
            let mut tasks: Vec<_> = ('a'..='e').map(|name| join(&mut sim, name)).collect();
            // This znode is a further permit, or a contender for the mutex behind `e`. `z` must
            // wait until it is gone.
            let hidden = Op::Create {
                path: Path::sequential_prefix(prefix).unwrap(),
                data: "".into(),
                mode: CreateMode::EphemeralSequential,
                acl: Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).ok(),
            };
            let admin = Service::new(service.client().with_identities(Identities::superuser()));
            sim.wait(admin.txn(hidden.into())).unwrap();
            let _last = join(&mut sim, 'z');
            // The holders leave one by one, until only the last of `served` is left to hold.
            for _ in 0..served.len() - 1 {
                drop(tasks.remove(0));
                sim.run_for(SETTLE);
            }
            assert_eq!(granted(&mut sim, &log), served, "{prefix}");
            sim.wait(admin.close()).unwrap();
            drop(tasks);
            sim.run_until(|| log.entries().contains(&'z'));
        },
    );
}

#[test]
fn callers_that_keep_trying_for_a_permit_do_not_lock_each_other_out() {
    concurrently(LAYOUTS, |layout| {
        let mut sim = Sim::new(Access::Member);
        let log = Log::new();
        let mut tasks = Vec::new();
        for caller in 0..6 {
            let service = sim.service([sim.local, sim.peer][caller % 2]);
            let log = log.clone();
            tasks.push(sim.spawn(async move {
                let permit = permits(layout, &service, 2, 1).timeout(Duration::ZERO);
                // Each caller has another period, so that their attempts overlap in changing ways.
                while service.sleep(Duration::from_millis(5 + caller as u64)).await.is_ok() {
                    let _ = permit.run(async |_| log.push(())).await;
                }
            }));
        }
        let deadline = sim.cluster.now() + SETTLE;
        sim.run_until(|| log.entries().len() > 10);
        assert!(sim.cluster.now() <= deadline, "{layout:?}: the callers have held each other up");
    });
}

/// A service stops watching the queue while all its waiters have many others ahead of them. Such a
/// *distant* waiter, here `z` behind 20 others, must still be served: when the holder releases,
/// when one of those ahead has stalled too, and when the limit is raised.
#[test]
fn distant_waiters_time_out_pass_a_dead_waiter_and_follow_the_limit() {
    on_member_and_remote(|mut sim| {
        let log = Log::new();
        let near = sim.service(sim.peer);
        let far = sim.service(sim.local);
        let job = |_| pending::<()>();
        // A waiter that is never polled again keeps its place, like that of a crashed process.
        for case in ["release", "stall", "raise"] {
            let at = format!("/{case}");
            let holder = contend(&mut sim, near.permits(&at, 2, 2), 'h', &Log::new());
            let mut stalled = Box::pin(near.semaphore(&at, 2).run(job));
            let mut ahead = Vec::new();
            for number in 0..20 {
                if case == "stall" && number == 4 {
                    assert!(stalled.as_mut().now_or_never().is_none());
                } else {
                    ahead.push(sim.spawn(near.semaphore(&at, 2).run(async |_| ())));
                }
                // This lets each waiter join the queue before the next.
                sim.run_for(Duration::from_millis(30));
            }
            let _last = contend(&mut sim, far.semaphore(&at, 2), 'z', &log);
            let impatient = far.semaphore(&at, 2).timeout(SETTLE).run(job);
            assert!(matches!(sim.wait(impatient), Err(Error::NotAcquired { .. })));
            if case == "raise" {
                sim.wait(near.set_semaphore_limit(&at, 30)).unwrap();
            } else {
                drop(holder);
            }
            // No watch tells `z` of a stall or a raise. Its check finds them, which a distant
            // waiter makes once a second.
            sim.run_for(if case == "release" { SETTLE } else { 2 * SECOND });
            assert_eq!(granted(&mut sim, &log), "z", "{case}");
        }
    });
}
