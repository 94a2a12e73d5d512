//! The rules of one term: its notice, the locks within its job (docs/design/service.md, "Locks
//! within jobs"), its failure and its part in a shutdown.
//!
//! The host takes no turn, so a term changes only through the test's own calls. `stop_after` gives
//! notice when it is first polled, and ends the term later.

use super::*;
use crate::{
    client::{States, state::services::JOB_GRACE},
    service::{
        failure::TermFailure,
        term::{InnerLock, Loss},
    },
};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// A service that holds a lock, under a lease that outlasts any notice.
pub(super) struct Holder {
    pub(super) testbed: Testbed,
    pub(super) service: Service,
    pub(super) lock: HeldLock,
}

impl Holder {
    pub(super) fn new() -> Self {
        let mut testbed = sole_member();
        let service = Service::with_ttl(testbed.client(1), 60 * SECOND);
        let mut acquire = pin!(service.lock("/lock").acquire());
        let lock = testbed.finish(&mut acquire).unwrap();
        Self { testbed, service, lock }
    }

    /// Advances the clock, without a turn of any host.
    pub(super) fn pass(&self, time: Duration) {
        *self.testbed.now.lock().unwrap() += time;
    }

    /// Returns a new term under the lock's claim.
    fn term(&self) -> Term {
        let claim = self.lock.term();
        claim.nested(claim.token(), claim.fence(), &self.service.inner)
    }

    /// Returns a new term that, like that of a leader, gets no notice unless its job checks for it.
    fn leader(&self) -> Term {
        let term = self.term();
        term.skip_notice_unless_checked();
        term
    }

    /// Begins the job of a lock within `outer`. Dropping the `InnerLock` ends that job.
    fn enter(&self, outer: &Term) -> (Term, InnerLock) {
        let term = self.term();
        let entry = InnerLock::enter(outer, &term).expect("the job may take a lock");
        (term, entry)
    }

    fn begin_shutdown(&self) {
        self.service.inner.shutdown.begun.set(Error::ServiceClosed);
    }
}

impl WakeCounter {
    fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// Waits for the next state of `term`, and counts the wakeups for as long as the stream exists.
fn observe(term: &Term) -> (Arc<WakeCounter>, States) {
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut states = term.states();
    while let Poll::Ready(Some(_)) = states.poll_next(&mut Context::from_waker(&waker)) {}
    (wakes, states)
}

#[test]
fn a_lock_at_any_depth_has_5_s_from_its_start_and_then_all_terms_end() {
    let holder = Holder::new();
    let outer = holder.term();
    let mut notice = pin!(outer.stop_after(JOB_GRACE));
    poll(&mut notice);
    holder.pass(2 * SECOND);
    let (middle, _middle_entry) = holder.enter(&outer);
    holder.pass(2 * SECOND);
    let (innermost, _innermost_entry) = holder.enter(&middle);
    // A lock that begins during a notice has that notice too.
    assert!(innermost.is_stopping());

    // At 5 s the outer notice is over. The innermost lock began at 4 s, and has until 9 s.
    holder.pass(SECOND);
    poll(&mut notice);
    for job in [&outer, &middle, &innermost] {
        assert_eq!(poll(&mut pin!(job.locks_refused())), Some(()));
        assert!(InnerLock::enter(job, &holder.term()).is_none());
    }
    // A refused lock reports its error only once the term has ended. An earlier error could make
    // the job drop its other locks.
    let mut refusal = pin!(outer.lock_error_after_end());
    for _ in 0..4 {
        assert_eq!(poll(&mut notice), None);
        assert_eq!(poll(&mut refusal), None);
        holder.pass(SECOND);
    }
    assert_eq!(poll(&mut notice), Some(()));
    assert!(!outer.is_held() && !middle.is_held() && !innermost.is_held());
    // The refusal may yield once before it completes.
    assert_eq!(poll(&mut refusal).or_else(|| poll(&mut refusal)), Some(Error::LockLost));
}

#[test]
fn a_lock_from_before_a_short_notice_still_has_5_s() {
    let holder = Holder::new();
    let outer = holder.term();
    let _lock = holder.enter(&outer);
    let mut notice = pin!(outer.stop_after(SECOND));
    for _ in 0..5 {
        assert_eq!(poll(&mut notice), None);
        holder.pass(SECOND);
    }
    assert_eq!(poll(&mut notice), Some(()));
}

#[test]
fn after_the_notice_a_job_ends_with_its_last_lock_unless_it_has_time_of_its_own() {
    for has_time in [false, true] {
        let holder = Holder::new();
        let outer = holder.term();
        let mut notice = pin!(outer.stop_after(JOB_GRACE));
        poll(&mut notice);
        // The 5 s of the middle job end with the outer notice, unless that job began a second
        // later.
        let start = if has_time { SECOND } else { Duration::ZERO };
        holder.pass(start);
        let (middle, middle_entry) = holder.enter(&outer);
        holder.pass(4 * SECOND - start);
        let [first, second] = [(); 2].map(|()| holder.enter(&middle));
        holder.pass(SECOND);
        poll(&mut notice);

        drop(first);
        assert!(middle.is_held());
        drop(second);
        assert_eq!(middle.is_held(), has_time);
        assert!(outer.is_held());
        drop(middle_entry);
        assert!(!outer.is_held());
    }
}

#[test]
fn a_lock_that_has_seen_a_notice_interrupts_the_job_around_it() {
    for is_shutdown in [false, true] {
        let holder = Holder::new();
        let outer = holder.term();
        let (inner, entry) = holder.enter(&outer);
        if is_shutdown {
            holder.begin_shutdown();
        } else {
            poll(&mut pin!(outer.stop_after(JOB_GRACE)));
        }
        // The next call is the job's first look at its notice, which is what interrupts it.
        assert!(inner.is_uninterrupted());
        assert!(inner.is_stopping());
        assert!(!inner.is_uninterrupted() && outer.is_uninterrupted());
        drop(entry);
        assert!(!outer.is_uninterrupted());
    }
}

#[test]
fn only_the_refusal_of_a_shutdown_waits_and_not_for_the_locks_around_the_job() {
    let holder = Holder::new();
    let outer = holder.term();
    let (job, _entry) = holder.enter(&outer);
    let (sibling, _sibling_entry) = holder.enter(&outer);
    holder.begin_shutdown();
    // `delay_refusal` holds back the error of a lock that a shutdown has refused to a job, until
    // the other locks have ended. Any other error is reported at once.
    assert_eq!(poll(&mut pin!(job.delay_refusal(&Error::PlaceLost))), Some(()));

    let closed = Error::ServiceClosed;
    let mut refusal = pin!(job.delay_refusal(&closed));
    // After the other locks have ended, the refusal still sleeps for `RETRY_DELAY`, and yields.
    let mut is_over = || {
        (0..3).any(|_| {
            holder.pass(RETRY_DELAY);
            poll(&mut refusal).is_some()
        })
    };
    assert!(!is_over());
    sibling.end();
    assert!(is_over());
}

#[test]
fn a_shutdown_cuts_off_a_leader_for_good_as_soon_as_it_holds_no_lock() {
    let holder = Holder::new();
    // `idle` has released its lock before the shutdown, `busy` holds one across its start, and
    // `late` takes one only afterwards.
    let [idle, late, busy] = [(); 3].map(|()| holder.leader());
    drop(holder.enter(&idle));
    assert!(idle.is_held());
    let lock = holder.enter(&busy);
    let (idle_wakes, _idle_states) = observe(&idle);

    holder.begin_shutdown();
    assert!(idle_wakes.count() > 0 && !idle.is_held());
    let _late_lock = holder.enter(&late);
    assert!(!late.is_held());

    let (busy_wakes, _busy_states) = observe(&busy);
    assert!(busy.is_held());
    drop(lock);
    assert!(busy_wakes.count() > 0 && !busy.is_held());
}

#[test]
fn a_shutdown_waits_for_a_leader_that_has_checked_for_notice_and_has_not_ended() {
    let checks: [fn(&Term); 2] = [|term| _ = term.is_stopping(), |term| drop(term.stopping())];
    for check in checks {
        let Holder { testbed: _trio, service, lock } = Holder::new();
        let claim = lock.term();
        // The lock itself must not delay the shutdown.
        claim.end();
        let [running, ended] = [(); 2].map(|()| {
            let term = claim.nested(claim.token(), claim.fence(), &service.inner);
            term.skip_notice_unless_checked();
            term
        });
        ended.end();
        check(&ended);
        assert!(service.inner.shutdown.is_empty());
        check(&running);
        service.inner.shutdown.begun.set(Error::ServiceClosed);
        assert!(running.is_held() && !service.inner.shutdown.is_empty());
    }
}

#[test]
fn only_a_notice_above_5_s_is_long_and_it_extends_to_the_locks_of_the_same_service() {
    let holder = Holder::new();
    // A shutdown of the service waits longer for a term with a *long* notice than for other jobs.
    let other = Service::new(holder.service.client().clone());
    for (notice, is_long) in [(JOB_GRACE, false), (JOB_GRACE + SECOND, true)] {
        let [run, lock] = [(); 2].map(|()| holder.term());
        run.set_notice(notice);
        run.share_notice_with(&lock);
        assert_eq!(lock.has_long_notice_in(&holder.service.inner), is_long);
        assert!(!lock.has_long_notice_in(&other.inner));
    }
}

#[test]
fn a_term_whose_lease_has_run_out_is_interrupted_before_its_job_has_looked() {
    let holder = Holder::new();
    // Each of these terms meets the loss in another way: its job returns, its job checks for
    // notice, or the term is asked for the reason of the loss.
    let [returning, checking, reported] = [(); 3].map(|()| holder.term());
    let wakes = Arc::new(WakeCounter::default());
    checking.wake_on_change(&Waker::from(Arc::clone(&wakes)));
    // The TTL is 60 s.
    holder.pass(61 * SECOND);
    assert!(!returning.is_uninterrupted());
    assert_eq!(reported.loss(), Some(Loss::Unconfirmed));
    assert!(checking.is_stopping());
    assert_eq!(wakes.count(), 1, "the reporter learns of a loss that the job has seen");
}

#[test]
fn a_claim_that_another_client_removes_is_reported_as_deleted() {
    let Holder { mut testbed, service, lock } = Holder::new();
    testbed.wait(service.client().delete(&lock.term().fence().path, None)).unwrap();
    assert_eq!(testbed.until("the loss", |_| lock.term().loss()), Loss::Deleted);
}

#[test]
fn the_reporter_sees_each_poll_of_a_job_while_it_lasts() {
    let holder = Holder::new();
    let term = holder.term();
    let wakes = Arc::new(WakeCounter::default());
    term.wake_on_change(&Waker::from(Arc::clone(&wakes)));
    let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
    let [first, second] =
        [(); 2].map(|()| term.catch_poll(cx, |_| term.poll_in_progress()).unwrap());
    // Each poll has its own number. The reporter's waker fires only once.
    assert!(first.is_some() && second.is_some() && first != second);
    assert_eq!((term.poll_in_progress(), wakes.count()), (None, 1));
}

#[test]
fn every_failure_ends_the_term_and_a_timeout_outranks_a_later_panic() {
    let holder = Holder::new();
    let [panicked, timed_out, finished] = [(); 3].map(|()| holder.term());
    let panic = || std::panic::resume_unwind(Box::new("broken"));

    assert_eq!(panicked.catch::<()>(panic), None);
    assert!(!panicked.is_held());
    assert!(matches!(panicked.take_failure(), Some(TermFailure::Panic(_))));

    assert_eq!(timed_out.time_out(), Some(FailureCause::TimedOut));
    assert!(!timed_out.is_held());
    assert_eq!(timed_out.catch::<()>(panic), None);
    assert!(matches!(timed_out.take_failure(), Some(TermFailure::Timeout)));

    // Another thread reports an error after the call has seen the job end.
    assert!(finished.take_failure().is_none());
    finished.fail("too late");
    assert!(!finished.is_held());
    assert!(finished.take_failure().is_none());
}

#[test]
fn the_end_of_all_terms_wakes_a_job_and_makes_its_release_fail() {
    let Holder { mut testbed, service, lock } = Holder::new();
    let (wakes, _states) = observe(lock.term());
    service.inner.terms_ended.set(Error::ServiceClosed);
    assert!(wakes.count() > 0);
    assert_eq!(testbed.wait(lock.release()), Err(Error::LockLost));
}
