//! Every refusal, against writes and locks, on a member and on a remote client.
//!
//! The tests force all members to return one `SubmitError` for a while, and compare what then
//! happens to each call with the table in `expected` (docs/design/service.md, "Refusals").

use std::{collections::HashSet, future::ready, mem::discriminant, pin::pin, time::Duration};

use super::{id, path, poll, remote::RemoteClient};
use crate::{
    base::{
        config::Config,
        id::{ClusterId, LeaseId, SessionId, Zxid},
        op::{Identities, LimitName, List},
        path::Path,
        release::Release,
    },
    client::{Client, Error},
    core::{
        recipes::State,
        request::{Consistency, MembershipError, Misuse, SubmitError},
    },
    service::Service,
};

/// The result of a call that is refused for a while.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    /// It succeeds once the refusals end.
    Waits,
    Fails,
}

/// The fates of a write and a lock.
type Fates = [Fate; 2];

const WAIT: Fates = [Fate::Waits; 2];
const FAIL: Fates = [Fate::Fails; 2];

/// Returns one refusal of each kind.
fn refusals() -> Vec<SubmitError> {
    let session = SessionId::new(1).unwrap();
    let second = Duration::from_secs(1);
    // A configuration without founders is invalid, which gives a sample of `SubmitError::Limits`.
    let invalid = Config::founding(ClusterId::named("testbed"), id(1), []).build().unwrap_err();
    vec![
        SubmitError::NotAttached { session, epoch: 1 },
        SubmitError::NoLease { session, lease: LeaseId::new(2).unwrap() },
        SubmitError::OutOfSequence { expected: 1, actual: 2 },
        SubmitError::Limit { limit: LimitName::PathBytes, value: 2, max: 1 },
        Path::new("relative").unwrap_err().into(),
        SubmitError::Reserved { path: "/quorate".into() },
        SubmitError::Overloaded { what: "pending_count_max", max: 1 },
        SubmitError::RateLimited { session, what: "operations", max: 1, retry_after: second / 10 },
        SubmitError::DiskFull,
        SubmitError::DiskHangs { waited: second },
        SubmitError::Quarantined,
        SubmitError::Conflict { address: "peer".into() },
        SubmitError::NoLeader,
        SubmitError::Membership(MembershipError::UnderWay),
        SubmitError::Behind { from: Zxid::new(2), applied: Zxid::new(1) },
        SubmitError::Compacted { from: Zxid::new(1), resume_at: Zxid::new(2) },
        invalid.into(),
        SubmitError::NeedsRelease { needed: Release::FLOOR, held_back_by: [id(3)].into() },
        SubmitError::NotHere { what: "view", instead: "read" },
        SubmitError::FoundersVote,
        SubmitError::NotRebuildable { path: "/a".into() },
        SubmitError::Refused { why: "unknown".into() },
        SubmitError::Unreachable { tried: "peer".into() },
        SubmitError::MemberTooOld { version: 5 },
        SubmitError::NotAuthenticated { tried: "peer".into() },
        Misuse::ForeignToken.into(),
        SubmitError::Ended("removed".into()),
    ]
}

/// Returns the fates on a member and on a remote client. A new kind of refusal must be added here
/// and to [`refusals`].
fn expected(refusal: &SubmitError) -> (Fates, Fates) {
    use Fate::{Fails, Waits};
    match refusal {
        SubmitError::Overloaded { .. }
        | SubmitError::RateLimited { .. }
        | SubmitError::DiskHangs { .. }
        | SubmitError::Quarantined
        | SubmitError::Conflict { .. }
        | SubmitError::NoLeader
        | SubmitError::Membership(_)
        | SubmitError::Behind { .. } => (WAIT, WAIT),
        // A write that waited would hold up the deletes that free space. A remote client tries
        // other members.
        SubmitError::DiskFull => ([Fails, Waits], WAIT),
        // These mean that the session is lost. On a member, the service continues its writes and
        // locks in its next session. A remote client attaches its session again.
        SubmitError::NotAttached { .. } | SubmitError::Ended(_) => (WAIT, WAIT),
        // A remote client attaches its session again, so that both sides agree on the number.
        SubmitError::OutOfSequence { .. } => (FAIL, WAIT),
        // In practice only a watch gets this. The refused request is not repeated, which ends the
        // write. The error counts as transient, so the lock starts over.
        SubmitError::Compacted { .. } => ([Fails, Waits], [Fails, Waits]),
        // No member sends this, so the protocol carries it as an unknown refusal.
        SubmitError::Unreachable { .. } => (WAIT, FAIL),
        SubmitError::NoLease { .. }
        | SubmitError::Limit { .. }
        | SubmitError::Path(_)
        | SubmitError::Reserved { .. }
        | SubmitError::NotRebuildable { .. }
        | SubmitError::Limits(_)
        | SubmitError::NeedsRelease { .. }
        | SubmitError::MemberTooOld { .. }
        | SubmitError::NotAuthenticated { .. }
        | SubmitError::NotHere { .. }
        | SubmitError::FoundersVote
        | SubmitError::Refused { .. }
        | SubmitError::Misuse(_) => (FAIL, FAIL),
    }
}

/// Makes all members answer every request with `refusal`, or ends that.
fn refuse(world: &mut RemoteClient, refusal: Option<&SubmitError>) {
    for host in world.testbed.hosts.iter_mut().flatten() {
        host.node_mut().forced_refusal = refusal.cloned();
    }
}

/// Starts a write and a lock while all members refuse everything for a while. Returns
/// the error of each, or `None` if it has succeeded.
fn call(world: &mut RemoteClient, service: &Service, refusal: &SubmitError) -> [Option<Error>; 2] {
    // The service must have an open session before the refusals begin.
    world.wait(service.put("/value", "")).unwrap();
    refuse(world, Some(refusal));
    let mut write = service.put("/value", "");
    let mut lock = pin!(service.with_lock("/lock", |_| ready(())));
    let mut results = [None, None];
    let mut steps = 0;
    world.until("the calls end", |world| {
        steps += 1;
        if steps == REFUSED_STEPS {
            refuse(world, None);
        }
        let [written, locked] = &mut results;
        *written = written.take().or_else(|| write.try_take());
        *locked = locked.take().or_else(|| poll(&mut lock));
        results.iter().all(Option::is_some).then_some(())
    });
    refuse(world, None);
    results.map(|result| result.unwrap().err())
}

/// Checks the table for `client`. `is_exact` is set for a member's own client, which gets each
/// refusal unchanged, and not for a remote one, which gets it through the protocol.
fn check_table(mut world: RemoteClient, client: Client, is_exact: bool) {
    let service = Service::with_ttl(client, Duration::from_secs(60));
    for refusal in refusals() {
        // No node returns this refusal. A remote client gets it in place of those for which the
        // protocol has no code, so the cases of those refusals cover it.
        if !is_exact && matches!(refusal, SubmitError::Refused { .. }) {
            continue;
        }
        let errors = call(&mut world, &service, &refusal);
        let fates =
            errors.each_ref().map(|error| error.as_ref().map_or(Fate::Waits, |_| Fate::Fails));
        let (on_member, on_remote) = expected(&refusal);
        assert_eq!(fates, if is_exact { on_member } else { on_remote }, "{refusal:?}: {errors:?}");
        for error in errors.iter().flatten() {
            assert!(!error.outcome_unknown(), "{refusal:?}: {error}");
            if is_exact {
                assert_eq!(error.to_string(), refusal.to_string());
            } else {
                let is_lost_watch = matches!(refusal, SubmitError::Compacted { .. });
                assert_eq!(error.is_transient(), is_lost_watch, "{refusal:?}: {error}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_refusal_on_a_member_is_retried_or_reported() {
    let kinds: HashSet<_> = refusals().iter().map(discriminant).collect();
    assert_eq!(kinds.len(), refusals().len());
    let world = RemoteClient::new();
    let client = world.testbed.client(1);
    check_table(world, client, true);
}

#[test]
#[ignore = "slow"]
fn a_refusal_on_a_remote_client_is_retried_or_reported() {
    let world = RemoteClient::new();
    let client = world.client.clone();
    check_table(world, client, false);
}

#[test]
fn a_follower_that_a_remote_client_cannot_serve_ends() {
    let mut world = RemoteClient::new();
    // A remote client has the identities of its connection, and cannot act as any other.
    let client = world.client.with_identities(Identities::superuser());
    let ended = world.wait(Service::new(client).follow_leader("/election"));
    assert!(matches!(ended, Err(Error::Submit(SubmitError::NotHere { .. }))), "{ended:?}");
}

#[test]
#[ignore = "slow"]
fn a_waiter_that_is_refused_permanently_leaves_the_queue_and_the_holder_stays() {
    let mut world = RemoteClient::new();
    let session = world.testbed.session(1);
    let guard = world.lock(&session);
    let other = world.testbed.session(2);
    let mut waiter = other.lock(&path("/lock"));
    // One turn of member 2 submits the waiter's znode. The listing that follows is refused. The
    // wall-clock time of the turn is arbitrary.
    world.testbed.hosts[1]
        .as_mut()
        .unwrap()
        .turn(crate::Now { mono: other.client().now(), wall_ms: 7 });
    let refusal = SubmitError::Refused { why: "unknown".into() };
    refuse(&mut world, Some(&refusal));
    let error = world.until("the wait ends", |_| waiter.try_take()).unwrap_err();
    assert_eq!(error, refusal.into());
    world.run(Duration::from_millis(100));
    refuse(&mut world, None);
    let contenders = |world: &mut RemoteClient| {
        let list = other.list(List::of(path("/lock")), Consistency::Linearizable);
        world.wait(list).unwrap().children.len()
    };
    assert_eq!(contenders(&mut world), 2, "its delete was refused, too");
    // A host repeats a refused delete at its next check of the contenders, within 5 s.
    world.run(Duration::from_secs(6));
    assert_eq!(contenders(&mut world), 1);
    assert!(matches!(guard.state(), State::Held { .. }));
}

/// The duration of the refusals, in steps. It covers the tick of a remote client's recipes, and
/// their retry.
const REFUSED_STEPS: u32 = 40;
