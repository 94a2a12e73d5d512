//! Many contenders of one host wait for the same lock, and share a copy of its queue
//! (docs/design/service.md, "Long queues").

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use super::{path, remote::RemoteClient};
use crate::{
    base::{
        op::{Acl, CreateMode, Grant, Identities, Op, Principal, Rights},
        path::Path,
    },
    client::{Acquire, Error, Session},
    core::remote::ServerPayload,
    service::Service,
};

/// Opens a session through a member's own client.
fn open_session(world: &mut RemoteClient, member: u64) -> Session {
    let opened = world.testbed.client(member).open_session(Duration::from_secs(60));
    world.wait(opened).unwrap()
}

/// Joins the queue of `/lock`, and waits until the contender knows how many are ahead.
fn enqueue(world: &mut RemoteClient, session: &Session) -> Acquire {
    let acquire = session.lock(&path("/lock"));
    world.until("its position is known", |_| acquire.ahead());
    acquire
}

#[test]
#[ignore = "slow"]
fn waiters_of_several_hosts_get_the_lock_in_order() {
    let mut world = RemoteClient::new();
    let sessions = [open_session(&mut world, 1), open_session(&mut world, 2), world.session(60)];
    let mut holder = world.lock(&sessions[0]);
    let mut waiters = VecDeque::new();
    // Each round adds a waiter, from the sessions in an irregular order. Every fifth round also
    // cancels a waiter, and every third hands the lock over.
    for round in 0..150 {
        let waiter = enqueue(&mut world, &sessions[round * round % 7 % 3]);
        assert_eq!(waiter.ahead(), Some(waiters.len() + 1));
        waiters.push_back(waiter);
        if round % 5 == 4 {
            waiters.remove(round % waiters.len());
        }
        if round % 3 == 2 {
            let token = holder.token();
            assert!(waiters.iter_mut().all(|waiter| waiter.try_take().is_none()));
            drop(holder);
            let mut next = waiters.pop_front().unwrap();
            holder = world.until("the next holder", |_| next.try_take()).unwrap();
            assert!(holder.token() > token);
        }
        world.run(Duration::from_millis(40));
    }
}

#[test]
#[ignore = "slow"]
fn a_handover_does_not_list_the_queue() {
    let mut world = RemoteClient::new();
    let session = world.session(60);
    let mut holder = world.lock(&session);
    let mut waiters: VecDeque<_> = (0..20).map(|_| enqueue(&mut world, &session)).collect();
    world.told.clear();
    for _ in 0..40 {
        waiters.push_back(enqueue(&mut world, &session));
        drop(holder);
        let mut next = waiters.pop_front().unwrap();
        holder = world.until("the next holder", |_| next.try_take()).unwrap();
    }
    assert_eq!(listings(&world), 0);
}

#[test]
fn a_burst_of_readers_and_writers_lists_the_queue_only_a_few_times() {
    let mut world = RemoteClient::new();
    let service = Service::new(world.client.clone());
    let completed = Arc::new(AtomicUsize::new(0));
    world.wait(service.put("/lock", "")).unwrap();
    for number in 0..200 {
        // Of every 50 calls, one writes, 24 read, and 25 try to read without waiting.
        let lock = match number % 50 {
            0 => service.write_lock("/lock"),
            1..25 => service.read_lock("/lock"),
            _ => service.read_lock("/lock").timeout(Duration::ZERO),
        };
        let completed = Arc::clone(&completed);
        world.client.spawn(async move {
            let result = lock.run(async |_| ()).await;
            assert!(matches!(result, Ok(()) | Err(Error::NotAcquired { .. })), "{result:?}");
            completed.fetch_add(1, Ordering::Relaxed);
        });
    }
    world.until("all calls", |_| (completed.load(Ordering::Relaxed) == 200).then_some(()));
    // The bound is not exact. Without the shared queue, each of the 200 calls would list.
    assert!(listings(&world) < 10, "{} listings", listings(&world));
}

/// Returns the number of listings that the remote client has received.
fn listings(world: &RemoteClient) -> usize {
    let is_listing = |telling: &ServerPayload| match telling {
        ServerPayload::Reply { result, .. } => {
            matches!(result, Ok(Some(crate::base::op::Outcome::Listed(_))))
        }
        ServerPayload::Found { outcome, .. } => {
            matches!(outcome, crate::core::node::ReadOutcome::Listed(_))
        }
        _ => false,
    };
    world.told.iter().filter(|tell| is_listing(&tell.what)).count()
}

/// No event reports a contender whose znode this host may not read.
#[test]
fn a_contender_that_an_acl_hides_is_not_overtaken() {
    let mut world = RemoteClient::new();
    let session = open_session(&mut world, 1);
    let mut holder = world.lock(&session);
    let earlier = [(); 3].map(|()| enqueue(&mut world, &session));
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).ok();
    let hidden = Op::Create {
        path: Path::sequential_prefix("/lock/hidden-lock-").unwrap(),
        data: "".into(),
        mode: CreateMode::PersistentSequential,
        acl,
    };
    let admin = world.testbed.client(2).with_identities(Identities::superuser());
    let hidden = world.wait(admin.txn(hidden.into())).unwrap();
    let mut last = enqueue(&mut world, &session);
    // The holder, the three earlier waiters and the hidden znode are ahead.
    assert_eq!(last.ahead(), Some(5));
    for mut next in earlier {
        drop(holder);
        holder = world.until("the next holder", |_| next.try_take()).unwrap();
    }
    drop(holder);
    world.run(Duration::from_secs(1));
    assert!(last.try_take().is_none(), "the hidden contender holds the lock");
    world.wait(admin.delete(hidden.path().unwrap(), None)).unwrap();
    let _guard = world.until("the hidden deletion is noticed", |_| last.try_take()).unwrap();
}

/// Without the right to read, the shared queue gets no event for the new contender's own znode, and
/// lags. The contender must then list the queue itself, which reveals the refusal.
#[test]
fn a_waiter_learns_that_it_may_no_longer_read_the_queue() {
    let mut world = RemoteClient::new();
    let session = open_session(&mut world, 1);
    let _holder = world.lock(&session);
    let _earlier = [(); 3].map(|()| enqueue(&mut world, &session));
    let rights = Rights::CREATE | Rights::DELETE;
    let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    world.wait(session.set_acl(&path("/lock"), acl, None)).unwrap();
    let mut refused = session.lock(&path("/lock"));
    let error = world.until("a refusal", |_| refused.try_take()).unwrap_err();
    assert!(matches!(error.op(), Some(crate::base::op::OpError::NoAuth { .. })), "{error}");
    // The refused contender has left. The holder and the three waiters remain.
    assert_eq!(world.wait(session.client().status()).unwrap().ephemerals, 4);
}

#[test]
fn a_cancelled_waiter_is_deleted_once_that_is_permitted_again() {
    let mut world = RemoteClient::new();
    let session = open_session(&mut world, 1);
    let holder = world.lock(&session);
    let cancelled = enqueue(&mut world, &session);
    let mut next = enqueue(&mut world, &session);
    // Without the right to delete, the cancelled waiter cannot remove its znode.
    let rights = Rights::READ | Rights::ADMIN;
    let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    world.wait(session.set_acl(&path("/lock"), acl, None)).unwrap();
    drop(cancelled);
    world.run(Duration::from_secs(1));
    world.wait(session.set_acl(&path("/lock"), Acl::open(), None)).unwrap();
    drop(holder);
    let _guard = world.until("the next holder", |_| next.try_take()).unwrap();
}

#[test]
fn a_lock_needs_no_permission_on_ancestors_that_exist() {
    let mut world = RemoteClient::new();
    let session = open_session(&mut world, 1);
    world.wait(session.create(&path("/team"), "", CreateMode::Persistent)).unwrap();
    let read_only = Acl::new([Grant { principal: Principal::World, rights: Rights::READ }]);
    world.wait(session.set_acl(&Path::root(), read_only.unwrap(), None)).unwrap();
    let mut acquire = session.lock(&path("/team/locks/a"));
    let guard = world.until("the lock", |_| acquire.try_take()).unwrap();
    assert!(guard.fence().path.as_str().starts_with("/team/locks/a/"));
}
