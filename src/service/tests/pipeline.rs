//! Tests of the write queue (docs/design/service.md, "Writes") in which the test takes the place of
//! the host, and so chooses the result of each attempt and the order of the results.
//!
//! Writes are numbered from 1. `send` returns the numbers of the writes that the queue submits, and
//! `succeed` and `fail` give one of them its result.

use super::*;
use crate::{
    base::id::{SessionId, Zxid},
    client::{
        Completion, Written,
        state::{
            session::SessionCell,
            writes::{Outlet, QueuedWrite, WriteQueue},
        },
    },
    core::request::{RequestError, SubmitError},
};

/// A service with an open session and a lock, whose host takes no further turn.
pub(super) struct Queue {
    testbed: Testbed,
    pub(super) service: Service,
    pub(super) lock: HeldLock,
}

impl Queue {
    pub(super) fn new() -> Self {
        let mut testbed = sole_member();
        let service = service(&testbed, 1);
        let mut acquire = pin!(service.lock("/lock").acquire());
        let lock = testbed.finish(&mut acquire).unwrap();
        Self::of(testbed, service, lock)
    }

    pub(super) fn of(testbed: Testbed, service: Service, lock: HeldLock) -> Self {
        Self { testbed, service, lock }
    }

    pub(super) fn put(&self) -> Completion<()> {
        self.service.put("/value", "")
    }

    /// Advances the queue, and returns the numbers of the writes that it sends.
    pub(super) fn send(&self) -> Vec<u64> {
        let mut sent = Vec::new();
        let mut submit = |_: &Arc<SessionCell>, _: Txn, write: QueuedWrite| {
            sent.push(write.position);
            Ok(())
        };
        self.advance(Outlet::Open(&mut submit));
        sent
    }

    /// Takes in the new calls, and offers the queue `outlet` for its writes. That is either a
    /// function that submits them, or the reason why the host is blocked.
    fn advance(&self, outlet: Outlet<'_>) {
        self.service.inner.accept();
        Arc::clone(&self.service.inner).advance(outlet);
    }

    pub(super) fn succeed(&self, position: u64) {
        let written = Written { zxid: Zxid::ZERO, outcome: Outcome::Exists(None) };
        self.service.inner.respond(position, Ok(written), &mut Vec::new());
    }

    fn fail(&self, position: u64, error: impl Into<Error>) {
        self.service.inner.respond(position, Err(error.into()), &mut Vec::new());
    }

    /// Advances the clock, without a turn of the host.
    pub(super) fn pass(&self, time: Duration) {
        *self.testbed.now.lock().unwrap() += time;
    }

    /// Advances the clock until all calls so far have timed out.
    pub(super) fn pass_timeout(&self) {
        self.pass(self.service.client().call_timeout());
    }
}

const OVERLOADED: SubmitError = SubmitError::Overloaded { what: "requests", max: 1 };
const NOTHING: [u64; 0] = [];

/// Returns the cluster's rejection of a write whose session had ended, so that it was not applied.
/// In contrast, `Error::session_ended` is for a write whose outcome is unknown.
fn session_ended() -> Error {
    RequestError::Op(OpError::SessionEnded { session: SessionId::new(1).unwrap() }).into()
}

#[test]
fn a_refused_write_is_retried_first_and_alone_after_its_delay() {
    let session = SessionId::new(1).unwrap();
    let retry_after = Duration::from_millis(30);
    let limited = SubmitError::RateLimited { session, what: "writes", max: 1, retry_after };
    for (refusal, delay) in [
        (OVERLOADED.into(), RETRY_DELAY),
        (session_ended(), RETRY_DELAY),
        (limited.into(), retry_after),
    ] {
        let queue = Queue::new();
        let _sent = [(); 3].map(|()| queue.put());
        assert_eq!(queue.send(), [1, 2, 3]);
        queue.fail(2, refusal);
        let _later = [(); 2].map(|()| queue.put());
        assert_eq!(queue.send(), NOTHING, "a later write would overtake the refused one");
        // A host fails the writes behind a refused one with this error.
        queue.fail(3, Error::Withheld);

        queue.succeed(1);
        assert_eq!(queue.send(), NOTHING);
        let wakeup = queue.service.client().shared().timers.next_deadline(Duration::MAX);
        assert_eq!(wakeup, queue.service.now() + delay);
        queue.pass(delay);
        assert_eq!(queue.send(), [2]);
        queue.succeed(2);
        assert_eq!(queue.send(), [3, 4], "each success doubles the window");
    }
}

#[test]
fn a_write_that_times_out_reports_what_has_held_it_up() {
    let queue = Queue::new();
    let [mut unanswered, mut refused] = [(); 2].map(|()| queue.put());
    assert_eq!(queue.send(), [1, 2]);
    queue.fail(2, OVERLOADED);
    queue.pass_timeout();
    queue.send();
    assert_eq!(unanswered.try_take(), Some(Err(Error::timed_out())));
    assert!(!refused.try_take().unwrap().unwrap_err().outcome_unknown());
    queue.succeed(1);

    let mut retried = queue.put();
    assert_eq!(queue.send(), [3]);
    queue.fail(3, OVERLOADED);
    queue.pass_timeout();
    queue.send();
    assert_eq!(retried.try_take(), Some(Err(OVERLOADED.into())));

    // After a success, that refusal is no longer the cause. An unsent write without a known cause
    // reports `NoLeader`.
    let _applied = queue.put();
    assert_eq!(queue.send(), [4]);
    queue.succeed(4);
    let mut unsent = queue.put();
    queue.service.inner.accept();
    queue.pass_timeout();
    assert_eq!(queue.send(), NOTHING);
    assert_eq!(unsent.try_take(), Some(Err(RequestError::NoLeader.into())));
}

#[test]
fn a_write_is_not_retried_after_a_full_disk_or_an_unknown_outcome() {
    let queue = Queue::new();
    for (position, error) in (1..).zip([SubmitError::DiskFull.into(), Error::session_ended()]) {
        let mut put = queue.put();
        assert_eq!(queue.send(), [position]);
        queue.fail(position, error.clone());
        assert_eq!(put.try_take(), Some(Err(error)));
    }
}

#[test]
fn the_writes_in_flight_are_limited_in_number_and_size() {
    // The limits are 1,024 writes and 8 MiB. One more write is made than fits.
    for (size, window) in [(0, 1_024), (1 << 20, 8)] {
        let queue = Queue::new();
        let data = bytes::Bytes::from(vec![0; size]);
        let mut puts = Vec::from_iter((0..=window).map(|_| queue.service.put("/a", data.clone())));
        assert_eq!(queue.send().len(), window);
        queue.pass_timeout();
        queue.send();
        let error = puts[window].try_take().unwrap().unwrap_err();
        assert!(matches!(error, Error::Submit(SubmitError::Overloaded { .. })), "{error}");
    }
}

#[test]
fn a_full_queue_refuses_further_writes() {
    // This is `QUEUED_MAX`.
    let max = 1 << 17;
    let queue = Queue::new();
    let _accepted = queue.put();
    queue.service.inner.accept();
    // Callbacks take the same room as writes, and are cheaper to create. With the first write, they
    // leave room for one more.
    for _ in 2..max {
        queue.service.inner.after_writes(|| ());
    }
    assert!(!queue.put().is_done());
    assert_eq!(queue.put().try_take(), Some(Err(Error::Full { max })));
}

#[test]
fn a_blocked_host_refuses_writes_only_after_a_request_timeout_without_a_break() {
    let queue = Queue::new();
    let why = Error::from(SubmitError::DiskFull);
    // Two of these periods exceed the request timeout, and one does not.
    let over_half = *queue.service.client().shared().request_timeout.lock() * 51 / 100;
    let _first = queue.put();
    queue.advance(Outlet::Blocked(&why));
    // The host is no longer blocked, so the time until here must not count.
    assert_eq!(queue.send(), [1]);

    queue.pass(over_half);
    let mut second = queue.put();
    queue.service.inner.accept();
    queue.succeed(1);
    for _ in 0..2 {
        queue.advance(Outlet::Blocked(&why));
        assert!(!second.is_done());
        queue.pass(over_half);
    }
    queue.advance(Outlet::Blocked(&why));
    assert_eq!(second.try_take(), Some(Err(why.clone())));

    let third = queue.put();
    queue.advance(Outlet::Blocked(&why));
    assert!(!third.is_done(), "the wait starts again after the queue has been empty");
}

#[test]
fn a_flush_waits_for_earlier_writes_of_both_kinds_and_ends_with_the_host() {
    let mut queue = Queue::new();
    let _plain = queue.put();
    let first_flush = queue.service.inner.flush();
    let _fenced = queue.lock.term().put("/value", "");
    let mut second_flush = queue.service.inner.flush();
    // The flushes have numbers too.
    assert_eq!(queue.send(), [1, 3]);
    assert!(!first_flush.is_done());
    queue.succeed(1);
    assert!(first_flush.is_done() && !second_flush.is_done());
    // Dropping the host fails the fenced write. A flush waits only for results, so it succeeds.
    queue.testbed.hosts[0] = None;
    assert_eq!(second_flush.try_take(), Some(Ok(())));
}

#[test]
fn only_the_errors_that_show_the_loss_of_its_term_interrupt_a_job() {
    let failed_guard =
        |path| Error::from(RequestError::Op(OpError::GuardFailed { index: 0, path }));
    for case in ["other guard", "fence", "ended session", "lost response"] {
        let queue = Queue::new();
        let term = queue.lock.term();
        // `is_unknown` is `None` for an error that does not show a loss.
        let (error, is_unknown) = match case {
            "other guard" => (failed_guard(path("/other")), None),
            "fence" => (failed_guard(term.fence().path), Some(false)),
            "ended session" => (session_ended(), Some(false)),
            _ => (Error::session_ended(), Some(true)),
        };
        let mut put = term.put("/value", "");
        assert_eq!(queue.send(), [1]);
        queue.fail(1, error);
        let loss = match put.try_take().expect("it is not retried").unwrap_err() {
            Error::TermLost { outcome_unknown, .. } => Some(outcome_unknown),
            _ => None,
        };
        assert_eq!(loss, is_unknown, "{case}");
        assert_eq!(term.is_stopping(), loss.is_some(), "{case}");
    }
}

#[test]
fn the_write_of_a_term_fails_when_its_lease_runs_out() {
    let queue = Queue::new();
    let shared = queue.service.client().shared();
    let mut put = queue.lock.term().put("/value", "");
    assert_eq!(queue.send(), [1]);
    // This discards the wake-up from the `put`. No further call wakes the queue, so the end of the
    // lease has to.
    drop(shared.writes.accept());
    queue.pass(TTL);
    shared.timers.fire();
    assert!(shared.writes.has_woken());
    queue.send();
    let error = put.try_take().expect("it has failed").unwrap_err();
    assert!(matches!(error, Error::TermLost { outcome_unknown: true, .. }), "{error}");
}

#[test]
fn after_a_shutdown_has_ended_all_terms_only_a_job_that_still_runs_may_write() {
    let Queue { mut testbed, service, lock } = Queue::new();
    // A shutdown sets this once the jobs have used up their notice.
    service.inner.terms_ended.set(Error::ServiceClosed);
    assert_eq!(testbed.wait(service.put("/value", "")), Err(Error::ServiceClosed));
    assert_eq!(testbed.wait(lock.term().put("/progress", "")), Ok(()));

    // The znode of the lock still exists, so the fence alone would let this write pass.
    lock.term().end();
    let late = lock.term().put("/progress", "late").try_take();
    assert!(matches!(late, Some(Err(Error::TermLost { outcome_unknown: false, .. }))), "{late:?}");
}

#[test]
fn a_write_reports_why_the_cluster_refuses_it_a_session() {
    let Queue { mut testbed, service, lock: _lock } = Queue::new();
    let client = service.client();
    let mut limits = testbed.wait(client.status()).unwrap().limits;
    // The fixture's service has the only session.
    limits.sessions_max = 1;
    testbed.wait(client.set_limits(limits)).unwrap();
    let refusal = testbed.wait(client.open_session(TTL)).unwrap_err();
    assert_eq!(testbed.wait(Service::new(client.clone()).put("/value", "")), Err(refusal));
}
