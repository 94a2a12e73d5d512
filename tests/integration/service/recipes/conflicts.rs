//! Invalid arguments and conflicting uses of a path fail, and change nothing.
//!
//! A recipe marks its znode with its kind and size, so that another recipe, or the same one with
//! another size, is refused there.

use std::{future::pending, time::Duration};

use quorate::{
    Error, Service,
    service::{Layout, Partitioning, Schedule},
};

use super::SETTLE;
use crate::service::fixture::{Access, SECOND, Sim};

/// A recipe with its parameter: a limit, a number of participants or partitions, an interval, or
/// the size of a block of ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Use {
    Lock,
    Semaphore(u32),
    /// A semaphore whose znodes are laid out as by kazoo, and not as by Curator, the default.
    KazooSemaphore(u32),
    Barrier(u32),
    Partitions(u32),
    Schedule(Duration),
    Ids(u32),
}

impl Use {
    async fn run(self, service: Service, path: String) -> Result<(), Error> {
        match self {
            Self::Lock => service.with_lock(path, |_| pending()).await,
            Self::Semaphore(limit) => service.semaphore(path, limit).run(|_| pending()).await,
            Self::KazooSemaphore(limit) => {
                service.with_layout(Layout::Kazoo).semaphore(path, limit).run(|_| pending()).await
            }
            Self::Barrier(size) => service.barrier(path, size).await.map(drop),
            Self::Partitions(count) => {
                service.partitions(path, count, |_, _| pending::<()>()).await
            }
            Self::Schedule(every) => {
                service.schedule(path, Schedule::every(every), |_, _| pending::<()>()).await
            }
            Self::Ids(block) => service.ids(path, block).next().await.map(drop),
        }
    }
}

/// Runs a call that must fail, and checks that the tree is as it was.
#[track_caller]
fn refused(sim: &mut Sim, service: &Service, call: Use, path: &str) -> Error {
    let tree = sim.wait(service.follow_tree("/")).unwrap();
    let before = tree.latest();
    let error = sim.wait(call.run(service.clone(), path.into())).unwrap_err();
    // A write of the failed call would need time to reach `tree`.
    sim.run_for(SETTLE / 5);
    assert_eq!(tree.latest(), before, "{call:?}");
    assert!(!error.is_transient() && !error.outcome_unknown());
    error
}

/// Returns a cluster with the default grace period for containers, which is so long that none is
/// deleted while a test compares trees.
fn start() -> (Sim, Service) {
    let sim = Sim::with_limits(Access::Member, quorate::options::Limits::default());
    let service = sim.service(sim.local);
    (sim, service)
}

/// One valid use of each recipe. The tests index this array, so its order matters.
const USES: [Use; 6] = [
    Use::Lock,
    Use::Semaphore(2),
    Use::Barrier(2),
    Use::Partitions(2),
    Use::Schedule(Duration::from_secs(86_400)),
    Use::Ids(2),
];

#[test]
fn two_recipes_or_sizes_cannot_share_a_path() {
    let (mut sim, service) = start();
    let other_sizes =
        [Use::Semaphore(3), Use::KazooSemaphore(2), Use::Barrier(3), Use::Partitions(3)];
    let mut tasks = Vec::new();
    for (index, first) in USES.into_iter().enumerate() {
        let path = format!("/{index}");
        tasks.push(sim.spawn(first.run(service.clone(), path.clone())));
        sim.run_for(SETTLE);
        for second in USES.into_iter().chain(other_sizes).filter(|second| *second != first) {
            let error = refused(&mut sim, &service, second, &path);
            assert!(
                matches!(&error, Error::Conflict { path: at, .. } if at.as_str() == path),
                "{error}"
            );
        }
    }
    // `/5` belongs to `USES[5]`, whose first block has moved the next id to 3.
    let error = sim.wait(service.counter("/5").add(1)).unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with(r#"/5 holds "quorate:ids 3", but the call expects a counter"#)
    );
}

#[test]
fn foreign_znodes_are_left_alone() {
    let (mut sim, service) = start();
    for path in ["/value", "/app/members", "/app/waiting", "/app/last", "/full/leases/stray"] {
        sim.wait(service.put(path, "mine")).unwrap();
    }
    // Only a plain lock accepts a znode with foreign data. The barrier, the partitions and the
    // schedule would each use one of the children of `/app`.
    let cases = USES[1..]
        .iter()
        .map(|call| (*call, "/value"))
        .chain(USES[2..5].iter().map(|call| (*call, "/app")));
    for (call, path) in cases {
        assert!(matches!(refused(&mut sim, &service, call, path), Error::Conflict { .. }));
    }
    // A semaphore keeps its permits in `leases`, where `stray` is not a permit's name.
    let error = sim.wait(Use::Semaphore(1).run(service, "/full".into())).unwrap_err();
    assert!(matches!(error, Error::Conflict { path, .. } if path.name() == "stray"));
}

#[test]
fn arguments_are_checked() {
    let (mut sim, service) = start();
    let zero = [
        Use::Semaphore(0),
        Use::Barrier(0),
        Use::Partitions(0),
        Use::Schedule(Duration::ZERO),
        Use::Ids(0),
    ];
    // A barrier has at most 10,000 participants, and a group at most 65,536 partitions.
    let huge = [Use::Semaphore(u32::MAX), Use::Barrier(10_001), Use::Partitions(65_537)];
    for call in zero.into_iter().chain(huge) {
        assert!(matches!(refused(&mut sim, &service, call, "/a"), Error::InvalidArgument { .. }));
    }
    // A path must begin with a slash.
    for call in USES {
        assert!(matches!(refused(&mut sim, &service, call, "relative"), Error::Submit(_)));
    }
    // The function must return a due time after its argument.
    let backwards = service.schedule("/a", Schedule::new(|after| after - SECOND), async |_, _| ());
    assert!(matches!(sim.wait(backwards), Err(Error::InvalidArgument { .. })));
    // A plan has the index of an owner for each partition. The first lacks a partition, and the
    // second names a member that does not exist.
    for plan in [vec![0], vec![0, 1]] {
        let partitioning = Partitioning::new(2).strategy(move |_| plan.clone());
        let result = sim.wait(service.partitions("/b", partitioning, async |_, _| ()));
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
        sim.run_for(SETTLE);
    }
}
