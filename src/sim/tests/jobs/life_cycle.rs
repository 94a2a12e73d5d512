//! The startup of a service, and the stages of its shutdown
//! (docs/jobs.md, "The time of a shutdown").

use super::*;
use crate::base::{
    op::{Acl, DigestId, Grant, Principal, Rights},
    path::Path,
};

#[test]
#[ignore = "slow"]
fn a_tenant_that_may_not_read_the_root_is_ready_when_the_cluster_has_a_quorum() {
    for is_remote in [false, true] {
        let mut fleet = Fleet::of(Cluster::builder().outside(is_remote));
        let service = Service::with_ttl(fleet.client(0), 30 * SECOND);
        let admin = Principal::Digest(DigestId::of_password("admin", "password").unwrap());
        let acl = Acl::new([Grant { principal: admin, rights: Rights::ALL }]).unwrap();
        fleet.wait(service.client().set_acl(&Path::root(), acl, None)).unwrap();
        assert_eq!(fleet.wait(service.ready()), Ok(()));

        // `ready` checks for a quorum with a linearizable read of the root. It must wait for one,
        // although the session is still open and the member could deny the read of the root by
        // itself.
        (0..3).for_each(|index| fleet.isolate(index));
        let ready = fleet.spawn(service.ready());
        // This is longer than the request timeout.
        fleet.run_for(12 * SECOND);
        assert!(!ready.is_finished());
        fleet.cluster.heal();
        fleet.until(|| ready.is_finished());
        assert_eq!(ready.take(), Ok(()));
    }
}

/// Each of the five stages takes almost all of its time.
#[test]
#[ignore = "slow"]
fn the_slowest_shutdown_ends_within_the_documented_bound() {
    for is_remote in [false, true] {
        let mut fleet = Fleet::of(Cluster::builder().outside(is_remote));
        let service = Service::with_ttl(fleet.client(0), 60 * SECOND);
        let terms = Log::new();
        let hang = |term| {
            terms.push(term);
            pending::<()>()
        };
        // These calls are not polled again, like jobs that block their threads.
        let mut early = Polled::new(service.with_lock("/early", hang));
        fleet.until(|| early.poll().is_pending() && terms.len() == 1);
        let start = fleet.cluster.now();
        let closed = fleet.spawn(service.close());
        // Stage 1 is almost over, and this lock gets its own 5 s in stage 2.
        fleet.run_for(4_800 * MS);
        let mut late = Polled::new(service.with_lock("/late", hang));
        fleet.until(|| late.poll().is_pending() && terms.len() == 2);
        // Without a quorum, stages 4 and 5 must time out.
        (0..3).for_each(|index| fleet.isolate(index));
        fleet.run_for(5 * SECOND - PROMPT);
        // This write is made just before the term ends. A write of a term has no timeout of its
        // own, so it holds up stage 4.
        drop(terms.last().put("/progress", "1"));
        fleet.expect(Duration::ZERO..=SECOND / 2, || !terms.last().is_held());
        // Stage 3 waits up to 5 s for the blocked calls.
        fleet.run_for(4_800 * MS);
        drop((early, late));
        fleet.until(|| closed.is_finished());
        let took = fleet.cluster.now() - start;
        // The three stages of 5 s are followed by two request timeouts, for the write and the
        // close.
        assert!((34 * SECOND..=36 * SECOND).contains(&took), "{took:?}, remote: {is_remote}");
        assert!(closed.take().is_err());
        assert!(took <= documented_bound());
    }
}

/// Reads the bound from the manual, so that the two cannot drift apart.
fn documented_bound() -> Duration {
    let manual = include_str!("../../../../docs/jobs.md");
    let (_, rest) = manual.split_once("A shutdown takes at most ").expect("it states the bound");
    let (seconds, _) = rest.split_once(" s").unwrap();
    Duration::from_secs(seconds.parse().unwrap())
}
