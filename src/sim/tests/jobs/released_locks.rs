//! A call with a timeout is not refused by a lock that its own service has given up.
//!
//! A call that fails or is cancelled cannot wait for its release, so its znode remains for a moment
//! (docs/design/service.md, "Releases").

use super::*;

/// A way for a call to end without waiting for its release.
#[derive(Clone, Copy, Debug)]
enum End {
    Failed,
    /// The job leaves a write behind, which the release waits for.
    CancelledWhileWriting,
    CancelledWhileReleasing,
    /// The call is dropped this long after its first poll, in whatever state it is then.
    CancelledAfter(Duration),
}

impl End {
    /// Makes a call for `lock`, and ends it in this way.
    fn perform(self, fleet: &mut Fleet, lock: &Lock) {
        let terms = Log::new();
        let started = terms.clone();
        let call = fleet.spawn(lock.run(async move |term| {
            started.push(term.clone());
            match self {
                Self::Failed => term.fail("no database"),
                Self::CancelledWhileReleasing => {}
                Self::CancelledWhileWriting | Self::CancelledAfter(_) => pending().await,
            }
        }));
        match self {
            Self::CancelledAfter(time) => fleet.run_for(time),
            _ => drop(fleet.until(|| terms.len() == 1)),
        }
        if matches!(self, Self::CancelledWhileWriting) {
            drop(terms.last().put("/progress", "1"));
        }
        drop(call);
    }
}

/// Returns a cluster in which a read overtakes a release, because only writes wait for the disk.
fn slow_writes() -> Builder {
    Cluster::builder().disk_thread(true).commit_latency(2 * MS)
}

/// Returns pairs of locks that exclude each other.
fn rivals(service: &Service) -> [[Lock; 2]; 4] {
    [
        [service.lock("/lock"), service.lock("/lock")],
        [service.write_lock("/rw"), service.read_lock("/rw")],
        [service.read_lock("/rw"), service.write_lock("/rw")],
        [service.permits("/slots", 3, 3), service.permits("/slots", 3, 3)],
    ]
}

#[test]
#[ignore = "slow"]
fn a_lock_is_free_for_its_service_as_soon_as_a_call_has_ended() {
    for is_remote in [false, true] {
        let mut fleet = Fleet::of(slow_writes().outside(is_remote));
        let service = fleet.service(0);
        let ends = [End::Failed, End::CancelledWhileWriting, End::CancelledWhileReleasing];
        // A commit takes 2 ms, so cancellations every 3 ms meet each stage of the acquisition.
        for end in ends.into_iter().chain((0..10).map(|step| End::CancelledAfter(3 * step * MS))) {
            for [first, second] in rivals(&service) {
                end.perform(&mut fleet, &first);
                let again = fleet.wait(second.timeout(Duration::ZERO).run(async |_| ()));
                assert_eq!(again, Ok(()), "{end:?}, {first:?}, remote: {is_remote}");
            }
        }
    }
}

#[test]
fn a_waiter_that_was_cancelled_does_not_refuse_the_next_call() {
    let mut fleet = Fleet::of(slow_writes());
    let service = fleet.service(0);
    for [first, second] in rivals(&service) {
        let terms = Log::new();
        let started = terms.clone();
        let holder = fleet.spawn(second.run(move |term| {
            started.push(term);
            pending::<()>()
        }));
        fleet.until(|| terms.len() == 1);
        let mut waiter = Polled::new(first.run(async |_| ()));
        // The waiter is polled until it has joined the queue.
        let end = fleet.cluster.now() + PROMPT;
        fleet.run(SECOND, |cluster| waiter.poll().is_pending() && cluster.now() >= end);
        let refused = fleet.wait(first.clone().timeout(Duration::ZERO).run(async |_| ()));
        assert!(matches!(refused, Err(Error::NotAcquired { .. })), "{refused:?}");
        // The waiter is not polled any more, so it does not learn that the lock is its own.
        drop(holder);
        fleet.run_for(PROMPT);
        drop(waiter);
        assert_eq!(fleet.wait(second.timeout(Duration::ZERO).run(async |_| ())), Ok(()));
    }
}
