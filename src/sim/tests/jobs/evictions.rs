//! An eviction that finds other znodes than it expects, or whose requests fail
//! (docs/design/operating.md, "Eviction").

use super::{fixtures::*, operating::TTL, *};
use crate::{
    base::op::{OpError, Rights},
    core::request::Consistency,
    service::{
        HeldLock,
        operating::{Eviction, evict, ttl_to_await},
    },
};

/// Acquires `/lock`, and returns its guard and the eviction of its claim.
fn hold_with_data(fleet: &mut Fleet) -> (HeldLock, Vec<Eviction>) {
    let service = Service::with_ttl(fleet.client(0), TTL);
    let guard = fleet.wait(service.lock("/lock").data("the holder").acquire()).unwrap();
    let eviction = Eviction::Place(guard.term().fence().path, guard.term().token());
    (guard, vec![eviction])
}

/// A placeholder inherits the ACL of its parent, which could disclose the data of a protected
/// claim.
#[test]
fn a_placeholder_has_the_data_of_its_claim_only_if_it_has_the_same_acl() {
    for (is_protected, expected) in [(false, "the holder"), (true, "")] {
        let mut fleet = sole_member();
        let operator = fleet.service(0);
        let (guard, evictions) = hold_with_data(&mut fleet);
        if is_protected {
            let claim = guard.term().fence().path;
            fleet.wait(operator.client().set_acl(&claim, everyone(Rights::READ), None)).unwrap();
        }
        let _eviction = fleet.spawn(evict(operator.client(), evictions, TTL));
        fleet.until(|| !guard.term().is_held());
        let names = fleet.wait(operator.list("/lock")).unwrap();
        let placeholder = format!("/lock/{}", names[0]).parse().unwrap();
        let read = operator.client().get(&placeholder, Consistency::Local);
        assert_eq!(fleet.wait(read).unwrap().0, expected);
    }
}

#[test]
fn an_eviction_of_claims_that_are_gone_returns_at_once_and_leaves_no_session() {
    let mut fleet = sole_member();
    let (guard, _) = hold_with_data(&mut fleet);
    let claim = guard.term().fence().path;
    let earlier = fleet.cluster.status(fleet.nodes[0]).unwrap();
    let gone = vec![
        // No znode has this path.
        Eviction::Place("/lock/a-lock-0000000007".parse().unwrap(), guard.term().token()),
        // Another znode has taken this path.
        Eviction::Partition(claim, crate::base::id::Zxid::ZERO),
    ];
    let eviction = fleet.spawn(evict(&fleet.client(0), gone, TTL));
    fleet.expect(Duration::ZERO..=PROMPT, || eviction.is_finished());
    assert_eq!(eviction.take(), Ok(0));
    assert_eq!(fleet.cluster.status(fleet.nodes[0]).unwrap().sessions, earlier.sessions);
    assert!(guard.term().is_held());
}

#[test]
fn an_eviction_that_an_acl_denies_fails() {
    let mut fleet = sole_member();
    let (guard, evictions) = hold_with_data(&mut fleet);
    let acl = everyone(Rights::READ | Rights::CREATE);
    fleet.wait(fleet.client(0).set_acl(&"/lock".parse().unwrap(), acl, None)).unwrap();
    let error = fleet.wait(evict(&fleet.client(0), evictions, TTL)).unwrap_err();
    assert!(matches!(error.op_cause(), Some(OpError::NoAuth { .. })), "{error}");
    assert!(guard.term().is_held());
}

/// Taking a timeout for the end of the lease would let an eviction skip its wait.
#[test]
fn the_ttl_of_a_lease_is_unknown_if_its_read_times_out() {
    let mut fleet = sole_member();
    let remote = add_remote_client(&mut fleet);
    let client = fleet.client(remote);
    let session = fleet.wait(client.open_session(TTL)).unwrap();
    let lease = session.id().lease();
    fleet.wait(session.close()).unwrap();
    fleet.run_for(PROMPT);

    fleet.cluster.cut(fleet.nodes[0], fleet.nodes[remote]);
    let ttl = fleet.spawn(ttl_to_await(&client, lease));
    // The request timeout is 10 s.
    fleet.expect(Duration::ZERO..=11 * SECOND, || ttl.is_finished());
    assert!(ttl.take().unwrap_err().is_transient());
}
