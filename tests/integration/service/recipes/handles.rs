//! Elections and locks that are held through a handle instead of a closure.

use quorate::{Error, Service};

use super::SETTLE;
use crate::service::fixture::{SECOND, on_member_and_remote, value};

#[test]
fn one_candidate_leads_until_it_resigns() {
    on_member_and_remote(|mut sim| {
        let other = sim.service(sim.peer);
        let first = sim.wait(sim.service(sim.local).join_election("/leader", "a")).unwrap();
        let old = sim.wait(first.elected()).unwrap();
        let second = sim.wait(other.join_election("/leader", "b")).unwrap();
        let elected = sim.spawn(second.elected());
        let leader = sim.wait(other.follow_leader("/leader")).unwrap();
        sim.run_for(SETTLE);
        assert!(first.is_leader() && !second.is_leader());
        assert_eq!(first.term().unwrap().token(), old.token());
        assert!(second.term().is_none() && !elected.is_finished());
        assert_eq!(leader.latest(), value("a"));

        sim.wait(first.resign()).unwrap();
        assert!(!first.is_leader() && !old.is_held());
        sim.run_for(SETTLE);
        assert!(elected.take().unwrap().token() > old.token());
        assert_eq!(leader.latest(), value("b"));
        // A candidate that has resigned has given up its place in the queue for good.
        assert_eq!(sim.wait(first.elected()).unwrap_err(), Error::PlaceLost);
    });
}

#[test]
fn a_partitioned_candidate_stops_leading_before_its_successor_starts_and_campaigns_again() {
    on_member_and_remote(|mut sim| {
        let service = sim.service_with_ttl(sim.local, 3 * SECOND);
        let first = sim.wait(service.join_election("/leader", "a")).unwrap();
        sim.wait(first.elected()).unwrap();
        let second = sim.wait(sim.service(sim.peer).join_election("/leader", "b")).unwrap();
        sim.isolate(sim.local);
        let successor = sim.wait(second.elected()).unwrap();
        assert!(!first.is_leader());

        sim.cluster.heal();
        drop(second);
        assert!(sim.wait(first.elected()).unwrap().token() > successor.token());
    });
}

#[test]
fn a_held_lock_excludes_others_until_it_is_released_or_dropped() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let other = sim.service(sim.peer);
        for is_dropped in [false, true] {
            let held = sim.wait(service.lock("/lock").acquire()).unwrap();
            let term = held.term().clone();
            assert_eq!(term.ttl(), Service::TTL);
            sim.wait(term.put("/value", "held")).unwrap();
            let refused = sim.wait(other.try_lock("/lock").acquire());
            assert!(matches!(refused, Err(Error::NotAcquired { .. })), "{refused:?}");
            let waiter = sim.spawn(other.lock("/lock").acquire());
            sim.run_for(SETTLE);
            assert!(!waiter.is_finished());

            if is_dropped {
                drop(held);
            } else {
                sim.wait(held.release()).unwrap();
            }
            let next = sim.join(waiter).unwrap();
            assert!(next.term().token() > term.token());
            assert!(sim.wait(term.put("/value", "stale")).is_err());
            assert_eq!(sim.read("/value"), value("held"));
            sim.wait(next.release()).unwrap();
        }
    });
}

#[test]
fn the_release_of_a_lock_that_has_expired_reports_the_loss() {
    on_member_and_remote(|mut sim| {
        let service = sim.service_with_ttl(sim.local, 3 * SECOND);
        let held = sim.wait(service.lock("/lock").acquire()).unwrap();
        sim.isolate(sim.local);
        let _next = sim.wait(sim.service(sim.peer).lock("/lock").acquire()).unwrap();
        assert!(!held.term().is_held());
        sim.cluster.heal();
        sim.wait(held.term().states().lost());
        assert_eq!(sim.wait(held.release()), Err(Error::LockLost));
    });
}
