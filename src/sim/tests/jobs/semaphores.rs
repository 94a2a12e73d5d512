//! Semaphores whose znodes are missing, hidden or changed while callers arrive and wait
//! (docs/design/recipes.md, "Semaphore").
//!
//! A holder has a znode below `leases`, and a waiter one below `locks`. The waiters of a service
//! share one copy of both. A *distant* waiter, which has over 16 places ahead of it, does not keep
//! that copy current.

use super::{fixtures::*, operating::path, thresholds::hold, *};
use crate::{
    base::{
        config::Limits,
        op::{CreateMode, Identities, Op, OpError, Rights, Txn},
        path::Path,
    },
    core::{recipes::Layout, request::Consistency},
};

/// The semaphore `/slots`, whose only permit is held.
struct Taken {
    fleet: Fleet,
    service: Service,
    permit: Lock,
    terms: Log<Term>,
    holder: Option<Task<Result<(), Error>>>,
}

impl Taken {
    fn new(layout: Layout) -> Self {
        let mut fleet = sole_member();
        let service = fleet.service(0).with_layout(layout);
        let permit = service.semaphore("/slots", 1);
        let terms = Log::new();
        let holder = Some(hold(&mut fleet, &permit, &terms));
        // By then the service has written the znode that describes its session, so that write does
        // not disturb later counts.
        fleet.run_for(SECOND);
        assert_eq!(terms.len(), 1);
        Self { fleet, service, permit, terms, holder }
    }

    fn add_waiter(&mut self) -> Task<Result<(), Error>> {
        let waiter = hold(&mut self.fleet, &self.permit, &self.terms);
        self.fleet.run_for(PROMPT);
        waiter
    }

    /// Creates a sequential znode of which no event reaches the service, and returns its owner.
    fn add_hidden(&mut self, prefix: &str) -> Service {
        let admin = Service::new(self.service.client().with_identities(Identities::superuser()));
        let create = Op::Create {
            path: Path::sequential_prefix(prefix).unwrap(),
            data: "".into(),
            mode: CreateMode::EphemeralSequential,
            acl: Some(everyone(Rights::ADMIN)),
        };
        self.fleet.wait(admin.txn(create.into())).unwrap();
        admin
    }
}

#[test]
fn a_caller_asks_for_at_most_the_limit_and_at_most_1024_permits() {
    let mut fleet = sole_member();
    for (limit, count) in [(2, 3), (2_000, 1_025)] {
        let result = fleet.wait(fleet.service(0).permits("/slots", limit, count).acquire());
        assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
    }
}

#[test]
fn a_free_permit_is_granted_without_a_wait_whichever_znodes_exist() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    // Each row has the path of a semaphore, and a znode with its data that exists beforehand. The
    // last is a semaphore with a limit of 1 that lacks `leases` and `locks`.
    for (at, existing) in [
        ("/new/parent/slots", None),
        ("/empty", Some(("/empty", ""))),
        ("/of-curator", Some(("/of-curator/leases", ""))),
        ("/without-parts", Some(("/without-parts", "quorate:semaphore 1"))),
    ] {
        if let Some((znode, data)) = existing {
            fleet.wait(service.put(znode, data)).unwrap();
        }
        let permit = service.semaphore(at, 1).timeout(Duration::ZERO);
        assert_eq!(fleet.wait(permit.run(async |_| ())), Ok(()), "{at}");
    }
}

#[test]
fn a_limit_can_be_set_before_the_first_use_but_not_on_other_data() {
    let mut fleet = sole_member();
    let service = fleet.service(0);
    fleet.wait(service.put("/empty", "")).unwrap();
    for at in ["/new/parent/slots", "/empty"] {
        fleet.wait(service.set_semaphore_limit(at, 2)).unwrap();
        let permit = service.semaphore(at, 1).timeout(Duration::ZERO);
        // The limit that was set overrides the 1 that the caller names.
        let _guards = [(); 2].map(|()| fleet.wait(permit.acquire()).unwrap());
    }

    fleet.wait(service.put("/value", "mine")).unwrap();
    let result = fleet.wait(service.set_semaphore_limit("/value", 2));
    assert!(matches!(result, Err(Error::Conflict { .. })), "{result:?}");
    assert_eq!(fleet.wait(service.get("/value")), Ok(Some("mine".into())));
}

#[test]
fn an_unused_semaphore_is_deleted_after_a_whole_grace_period_except_in_the_layout_of_kazoo() {
    let limits = Limits { container_grace: 2 * SECOND, ..Limits::default() };
    let builder = Cluster::builder().nodes(1).config(move |config| config.limits(limits.clone()));
    let mut fleet = Fleet::of(builder);
    let service = fleet.service(0);
    fleet.wait(service.semaphore("/used-once", 1).run(async |_| ())).unwrap();
    let kazoo = service.with_layout(Layout::Kazoo);
    fleet.wait(kazoo.semaphore("/of-kazoo", 1).run(async |_| ())).unwrap();
    fleet.wait(service.semaphore("/slots", 1).run(async |_| ())).unwrap();
    fleet.run_for(1_500 * MS);

    // The next caller repairs this, which starts the grace period of 2 s again.
    fleet.wait(service.delete("/slots/leases")).unwrap();
    fleet.wait(service.semaphore("/slots", 1).run(async |_| ())).unwrap();
    fleet.run_for(1_800 * MS);
    // Both `leases` and `locks` still exist, just before the end of that period.
    assert_eq!(children(&fleet, "/slots"), 2);
    fleet.run_for(5 * SECOND);
    for at in ["/slots", "/used-once"] {
        assert_eq!(
            fleet.wait(service.client().exists(&path(at), Consistency::Local)),
            Ok(None),
            "{at}"
        );
    }
    // A client of kazoo would not create its znodes again.
    assert_eq!(fleet.wait(service.get("/of-kazoo")), Ok(Some("1".into())));
}

#[test]
fn a_caller_without_a_wait_gives_up_without_joining_the_queue() {
    let mut test = Taken::new(Layout::Curator);
    let _guard = test.fleet.wait(test.service.lock("/lock").acquire()).unwrap();
    for lock in [test.permit.clone(), test.service.lock("/lock")] {
        let before = writes(&test.service);
        let result = test.fleet.wait(lock.timeout(Duration::ZERO).acquire());
        assert!(matches!(result, Err(Error::NotAcquired { .. })), "{result:?}");
        assert_eq!(writes(&test.service), before);
    }
}

#[test]
fn a_caller_that_may_not_create_its_place_fails() {
    let mut test = Taken::new(Layout::Curator);
    let deny = test.service.client().set_acl(&path("/slots/locks"), everyone(Rights::READ), None);
    test.fleet.wait(deny).unwrap();
    let error = test.add_waiter().take().unwrap_err();
    assert!(matches!(error.op_cause(), Some(OpError::NoAuth { .. })), "{error}");
}

#[test]
fn a_waiter_fails_if_it_may_no_longer_list_the_permits_or_the_places() {
    for part in ["/slots/leases", "/slots/locks"] {
        let mut test = Taken::new(Layout::Curator);
        let waiter = test.add_waiter();
        let acl = everyone(Rights::CREATE | Rights::DELETE);
        test.fleet.wait(test.service.client().set_acl(&path(part), acl, None)).unwrap();
        // A waiter lists the znodes again every 5 s.
        test.fleet.expect(Duration::ZERO..=6 * SECOND, || waiter.is_finished());
        assert!(matches!(waiter.take().unwrap_err().op(), Some(OpError::NoAuth { .. })), "{part}");
    }
}

#[test]
fn a_waiter_fails_if_the_limit_is_changed_to_one_that_it_cannot_use() {
    for layout in [Layout::Curator, Layout::Kazoo] {
        let mut fleet = sole_member();
        let service = fleet.service(0).with_layout(layout);
        let _guard = fleet.wait(service.semaphore("/slots", 2).acquire()).unwrap();
        let waiter = fleet.spawn(service.permits("/slots", 2, 2).acquire());
        fleet.run_for(PROMPT);
        fleet.wait(service.set_semaphore_limit("/slots", 1)).unwrap();
        fleet.run_for(PROMPT);
        // In Curator's layout the new limit applies, and is below the two semaphore permits that
        // the waiter wants. In kazoo's layout, any limit but the caller's own is a conflict.
        match (layout, waiter.take()) {
            (Layout::Curator, Err(Error::InvalidArgument { .. }))
            | (Layout::Kazoo, Err(Error::Conflict { .. })) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_waiter_creates_the_parent_of_the_permits_again() {
    let mut test = Taken::new(Layout::Curator);
    drop(test.holder.take());
    // A client of Curator holds the mutex while it has no semaphore permit yet. `leases` may then
    // be empty, and be deleted by the cluster. The test takes both steps itself.
    let mutex = test.fleet.wait(test.service.lock("/slots/locks").acquire()).unwrap();
    let _waiter = test.add_waiter();
    test.fleet.wait(test.service.delete("/slots/leases")).unwrap();
    // A waiter lists the znodes again every 5 s, and so finds the parent missing.
    test.fleet.run_for(6 * SECOND);
    drop(mutex);
    test.fleet.expect(Duration::ZERO..=3 * PROMPT, || test.terms.len() == 2);
}

#[test]
fn a_waiter_in_the_layout_of_kazoo_sees_the_release_of_the_mutex() {
    let mut test = Taken::new(Layout::Kazoo);
    // In this layout, the mutex is a sibling of the semaphore.
    let mutex = test.fleet.wait(test.service.lock("/slots-__lock__").acquire()).unwrap();
    let _waiter = test.add_waiter();
    drop(test.holder.take());
    test.fleet.run_for(PROMPT);
    assert_eq!(test.terms.len(), 1);
    drop(mutex);
    test.fleet.expect(Duration::ZERO..=PROMPT, || test.terms.len() == 2);
}

#[test]
fn a_waiter_does_not_pass_a_hidden_place() {
    let mut test = Taken::new(Layout::Curator);
    // The copy detects a hidden place by a gap in the sequence numbers. It takes the first creation
    // that it sees for a gap in any case, so two waiters come first, from which it learns the next
    // number.
    let earlier = [test.add_waiter(), test.add_waiter()];
    let _owner = test.add_hidden("/slots/locks/x-lock-");
    let _waiter = test.add_waiter();
    drop(earlier);
    test.fleet.run_for(PROMPT);
    drop(test.holder.take());
    test.fleet.run_for(3 * PROMPT);
    assert_eq!(test.terms.len(), 1);
}

#[test]
fn a_waiter_tries_only_once_for_a_permit_that_is_hidden() {
    let mut test = Taken::new(Layout::Curator);
    let _waiter = test.add_waiter();
    let _owner = test.add_hidden("/slots/leases/x-lease-");
    drop(test.holder.take());
    // The waiter's copy shows a free semaphore permit, so its first attempt falls into this second.
    // The next second must have no further one.
    test.fleet.run_for(SECOND);
    let before = writes(&test.service);
    test.fleet.run_for(SECOND);
    assert_eq!((test.terms.len(), writes(&test.service)), (1, before));
}

#[test]
fn a_hidden_release_is_found_within_30_s_although_events_keep_arriving() {
    let mut test = Taken::new(Layout::Curator);
    let _waiter = test.add_waiter();
    let permit = test.terms.last().fence().path;
    let hide = Op::SetAcl { path: permit.clone(), acl: everyone(Rights::ADMIN), version: None };
    let delete = Op::Delete { path: permit, version: None };
    test.fleet.wait(test.service.txn(Txn::all([hide, delete]))).unwrap();
    // These 33 s of events must not keep the copy from being loaded again.
    for _ in 0..11 {
        test.fleet.wait(test.service.put("/slots/notes", "")).unwrap();
        test.fleet.run_for(3 * SECOND);
    }
    assert_eq!(test.terms.len(), 2);
}

#[test]
fn a_waiter_that_is_polled_late_is_not_taken_for_as_distant_as_a_later_one() {
    let mut test = Taken::new(Layout::Curator);
    let mut early = Polled::new(test.permit.acquire());
    while children(&test.fleet, "/slots/locks") == 0 {
        step(&mut test.fleet, &mut early);
    }
    let others = test.fleet.service(0).semaphore("/slots", 1);
    // These places put the service's next waiter over 16 places back, while `early` is first.
    let _others = [(); 20].map(|()| test.fleet.spawn(others.acquire()));
    test.fleet.run_for(PROMPT);
    let _distant = test.add_waiter();

    let early = test.fleet.spawn(early.into_inner());
    test.fleet.run_for(PROMPT);
    drop(test.holder.take());
    test.fleet.expect(Duration::ZERO..=PROMPT, || early.is_finished());
    assert!(early.take().is_ok());
}

#[test]
fn a_waiter_whose_turn_has_come_gets_its_permit_although_that_outlasts_its_timeout() {
    let mut test = Taken::new(Layout::Curator);
    let remote = add_remote_client(&mut test.fleet);
    let permit = test.fleet.service(remote).semaphore("/slots", 1).timeout(SECOND);
    let mut waiter = Polled::new(permit.acquire());
    // The waiter has its place after these steps. At 45 ms each, they also use up over half of its
    // timeout.
    for _ in 0..12 {
        step(&mut test.fleet, &mut waiter);
    }
    drop(test.holder.take());
    test.fleet.run_for(PROMPT);
    // The write that takes the semaphore permit now outlasts the timeout.
    test.fleet.cluster.pause(test.fleet.nodes[0], SECOND);
    assert!(test.fleet.wait(waiter.into_inner()).is_ok());
}

#[test]
fn a_waiter_keeps_its_place_while_its_listings_time_out() {
    let mut test = Taken::new(Layout::Curator);
    let remote = add_remote_client(&mut test.fleet);
    let service = Service::with_ttl(test.fleet.client(remote), 60 * SECOND);
    let _waiter = test.fleet.spawn(service.semaphore("/slots", 1).acquire());
    test.fleet.run_for(4 * SECOND);
    let places = test.fleet.wait(test.service.list("/slots/locks")).unwrap();
    assert_eq!(places.len(), 1);

    // The next listing begins after a second, and times out 10 s later.
    let [member, machine] = [0, remote].map(|index| test.fleet.nodes[index]);
    test.fleet.cluster.cut(member, machine);
    test.fleet.run_for(13 * SECOND);
    test.fleet.cluster.mend(member, machine);
    test.fleet.wait(service.put("/connected", "")).unwrap();
    test.fleet.run_for(3 * PROMPT);
    assert_eq!(test.fleet.wait(test.service.list("/slots/locks")), Ok(places));
}

#[test]
fn distant_waiters_rest_time_out_and_pass_a_dead_waiter() {
    let mut fleet = sole_member();
    let [near, far] = [0, 0].map(|index| fleet.service(index));
    let holder = fleet.wait(near.permits("/slots", 2, 2).acquire()).unwrap();
    let permit = near.semaphore("/slots", 2);
    let mut ahead = Vec::from_iter((0..4).map(|_| fleet.spawn(permit.run(async |_| ()))));
    fleet.run_for(PROMPT);
    // With 15 more behind it, this is the one place that the distant waiter watches. Its call is
    // never polled again, so the place never goes.
    let mut dead = Polled::new(permit.acquire());
    while children(&fleet, "/slots/locks") == 4 {
        step(&mut fleet, &mut dead);
    }
    ahead.extend((0..15).map(|_| fleet.spawn(permit.run(async |_| ()))));
    fleet.run_for(PROMPT);
    let distant = fleet.spawn(far.semaphore("/slots", 2).acquire());
    fleet.run_for(PROMPT);

    let requests = || far.client().shared().test_hooks.submitted.lock().all;
    let before = requests();
    let impatient = fleet.spawn(far.semaphore("/slots", 2).timeout(SECOND).acquire());
    fleet.expect(about(SECOND), || impatient.is_finished());
    // A waiter that kept listing the queue would make far more requests in this second.
    assert!(requests() - before < 20, "{} requests", requests() - before);

    // The dead waiter blocks only one of the two semaphore permits. No event tells the distant
    // waiter that the others have gone, but it checks the progress of the queue every second.
    drop(holder);
    fleet.expect(Duration::ZERO..=2 * SECOND, || distant.is_finished());
}
