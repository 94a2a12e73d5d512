//! Tests of the handles of additional leases.

use super::*;
use crate::client::{Lease, LeaseState, SessionKey};

const TTL: Duration = Duration::from_secs(3);

fn granted(testbed: &mut Testbed, session: &Session) -> Lease {
    let lease = session.grant_lease(TTL);
    testbed.wait(lease).expect("granted")
}

fn is_held(lease: &Lease) -> bool {
    matches!(lease.state(), LeaseState::Held { .. })
}

#[test]
fn a_lease_lives_while_its_handle_does_and_is_revoked_alone() {
    let mut testbed = Testbed::new();
    let session = testbed.session(2);
    let asked = session.client().now();
    let lease = granted(&mut testbed, &session);
    // Without a keep-alive, the lease is valid for its TTL from the time of the request.
    assert!(is_held(&lease) && lease.until() <= asked + TTL);
    let (here, own) = (path("/leased"), path("/own"));
    let stat = testbed.wait(lease.create(&here, "")).expect("made").stat().copied();
    assert_eq!(stat.and_then(|it| it.owner), Some(lease.id()));
    let prefix = Path::sequential_prefix("/seq-").expect("valid");
    testbed.wait(lease.create_sequential(prefix, "")).expect("made");
    testbed.wait(session.create(&own, "", CreateMode::Ephemeral)).expect("made");
    // These 12 s are four TTLs, so the lease survives only through renewals.
    for _ in 0..12 {
        testbed.run(Duration::from_secs(1));
        assert!(is_held(&lease));
    }
    let left = testbed.wait(lease.remaining()).expect("it lives");
    // Only the two znodes that were created through the lease count, and `/own` does not.
    assert_eq!((left.nodes, left.ttl, lease.ttl()), (2, TTL, TTL));
    // The lease is renewed after each third of its TTL, so about 2 to 3 s remain. Both bounds are
    // generous.
    assert!(left.remaining > Duration::from_secs(1) && left.remaining < TTL * 2);
    let owned = testbed.wait(lease.owned(None)).expect("it lives");
    assert_eq!(
        owned,
        crate::base::op::Owned { paths: vec![here.clone(), path("/seq-0000000001")], resume: None }
    );
    let other = lease.clone();
    let revoked = lease.revoke();
    assert_eq!(other.state(), LeaseState::Lost, "at once");
    testbed.wait(revoked).expect("revoked");
    let client = testbed.client(2);
    assert_eq!(testbed.wait(client.exists(&here, Consistency::Local)), Ok(None));
    assert!(testbed.wait(client.exists(&own, Consistency::Local)).expect("read").is_some());
    assert!(session.over().is_none());
}

#[test]
#[ignore = "slow"]
fn a_lease_without_a_handle_ends_by_itself_and_its_session_does_not() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    let lease = granted(&mut testbed, &session);
    testbed.wait(lease.create(&path("/leased"), "")).expect("made");
    let second = lease.clone();
    drop(lease);
    // Each wait of 8 s is more than twice the TTL, so a lease without renewals expires in it.
    testbed.run(Duration::from_secs(8));
    let exists = |testbed: &mut Testbed| {
        let client = testbed.client(1);
        testbed.wait(client.exists(&path("/leased"), Consistency::Local)).expect("read").is_some()
    };
    assert!(exists(&mut testbed) && is_held(&second), "a clone is a handle, too");
    drop(second);
    testbed.run(Duration::from_secs(8));
    assert!(!exists(&mut testbed) && session.over().is_none());
}

/// The deadline follows the shorter of the lease's TTL and its session's.
#[test]
fn a_lease_that_is_cut_off_is_suspended_before_it_ends() {
    let long = Duration::from_secs(60);
    for (session_ttl, ttl) in [(long, TTL), (TTL, long)] {
        let mut testbed = Testbed::new();
        let leader = testbed.leader();
        let away = leader % 3 + 1;
        let session = testbed.client(away).open_session(session_ttl);
        let session = testbed.wait(session).expect("opened");
        let lease = session.grant_lease(ttl);
        let lease = testbed.wait(lease).expect("granted");
        testbed.wait(lease.create(&path("/leased"), "")).expect("made");
        testbed.board.isolate(id(away));
        let there = testbed.client(leader);
        testbed.until("it is suspended", |_| (!is_held(&lease)).then_some(()));
        assert_eq!(lease.state(), LeaseState::Suspended);
        let seen = testbed.wait(there.exists(&path("/leased"), Consistency::Local)).expect("read");
        assert!(seen.is_some(), "the handle knows before the cluster acts");
        // This outlasts the shorter of the two TTLs, which is 3 s in both cases.
        testbed.run(Duration::from_secs(5));
        assert_eq!(testbed.wait(there.exists(&path("/leased"), Consistency::Local)), Ok(None));
        testbed.board.heal();
        testbed.until("it learns", |_| (lease.state() == LeaseState::Lost).then_some(()));
        assert_eq!(session.over().is_none(), session_ttl == long);
    }
}

#[test]
fn a_lease_moves_with_its_session() {
    let mut testbed = Testbed::new();
    let here = testbed.session(1);
    let lease = granted(&mut testbed, &here);
    testbed.wait(lease.create(&path("/leased"), "")).expect("made");
    // The session is left without closing it, and attached on member 2 with the next epoch.
    let key = here.leave();
    assert_eq!(lease.state(), LeaseState::Lost, "here it is over");
    let next = SessionKey::new(key.session, key.secret, key.epoch + 1);
    let attach = testbed.client(2).attach(next);
    let there = testbed.wait(attach).expect("attached");
    let again = testbed.wait(there.lease(lease.id())).expect("it lives");
    assert_eq!((again.id(), again.ttl()), (lease.id(), TTL));
    testbed.until("it is renewed there", |_| is_held(&again).then_some(()));
    testbed.run(Duration::from_secs(10));
    assert!(is_held(&again));
    assert_eq!(testbed.wait(again.remaining()).expect("it lives").nodes, 1);
    let both = testbed.wait(there.lease(lease.id())).expect("it lives");
    assert!(is_held(&both), "handles share what is known");
    let nobody = crate::base::id::LeaseId::new(1 << 50).expect("small");
    let none = testbed.wait(there.lease(nobody)).expect_err("never granted");
    assert!(none.to_string().contains("no lease"), "{none}");
    testbed.wait(there.close()).expect("closed");
    assert_eq!(again.state(), LeaseState::Lost);
}

/// Members are partitioned when the requests are made, and elect a leader only much later.
#[test]
fn a_session_or_lease_that_was_granted_late_is_renewed_in_time() {
    let ttl = Duration::from_secs(2);
    let mut testbed = Testbed::new();
    let older = testbed.client(1).open_session(Duration::from_secs(60));
    let older = testbed.wait(older).expect("opened");
    (1..=3).for_each(|n| testbed.board.isolate(id(n)));
    testbed.run(Duration::from_secs(3));
    let session = testbed.client(1).open_session(ttl);
    let lease = older.grant_lease(ttl);
    // A lease counts from its request, so little of it is left when the grant arrives.
    testbed.run(ttl * 2 / 3);
    testbed.board.heal();
    let session = testbed.wait(session).expect("opened");
    let lease = testbed.wait(lease).expect("granted");
    // A step takes 10 ms, so this runs for 4 s, which is twice the TTL.
    for _ in 0..400 {
        testbed.step();
        assert!(is_held(&lease) && session.client().now() < session.until());
    }
}
