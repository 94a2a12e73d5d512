//! The stages of a shutdown (docs/design/service.md, "Shutdown").
//!
//! A `Holder` is a service that holds a lock, and its `pass` advances the clock without a turn.

use std::sync::OnceLock;

use futures_util::FutureExt as _;

use super::{
    terms::{Holder, SECOND},
    *,
};
use crate::{
    client::state::services::{JOB_GRACE, Shutdown},
    service::shutdown::GracefulShutdown,
};

#[test]
fn a_host_knows_its_services_and_whether_one_is_shutting_down() {
    let mut testbed = sole_member();
    let client = testbed.client(1);
    let services = &client.shared().services;
    let service = service(&testbed, 1);
    assert!(!services.is_empty());
    let closed = service.close();
    assert!(services.is_shutting_down());
    testbed.wait(closed).unwrap();
    assert!(!services.is_shutting_down());
    drop(service);
    assert!(services.is_empty());
}

#[test]
fn a_service_without_jobs_refuses_all_calls_as_soon_as_it_is_closed() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    testbed.wait(service.put("/value", "")).unwrap();
    let _closed = service.close();
    assert_eq!(service.put("/value", "").try_take(), Some(Err(Error::ServiceClosed)));
    assert!(matches!(poll(&mut pin!(service.inner.session())), Some(Err(Error::ServiceClosed))));
    assert_eq!(service.inner.begin_job(), Err(Error::ServiceClosed));
}

#[test]
fn a_job_that_outlasts_its_term_can_save_its_progress_and_is_awaited_until_it_ends() {
    let Holder { mut testbed, service, lock } = Holder::new();
    let shut_down = || Arc::clone(&service.inner).shut_down(Error::ServiceClosed);
    // `jobs` completes once the jobs have ended, which takes at most `jobs_timeout`, and `session`
    // once the session is closed.
    let closing = shut_down();
    assert_eq!(closing.jobs_timeout, 3 * JOB_GRACE);
    testbed.until("the end of the term", |_| (!lock.term().is_held()).then_some(()));
    // Only the last of the three waits remains.
    assert_eq!(shut_down().jobs_timeout, JOB_GRACE);
    assert_eq!(testbed.wait(lock.term().put("/progress", "")), Ok(()));
    assert!(!closing.jobs.is_done());

    drop(lock);
    testbed.run(SECOND / 10);
    assert!(closing.jobs.is_done() && closing.session.is_done());
}

#[test]
fn each_run_with_a_long_notice_is_awaited_until_it_ends_or_its_own_limit_has_passed() {
    let holder = Holder::new();
    let client = holder.service.client();
    let shutdown = GracefulShutdown::new();
    // Each guard delays the shutdown for a run with the given notice. Only a long notice gets a
    // limit of its own.
    let _ordinary = shutdown.delay_for_run(JOB_GRACE).unwrap();
    assert_eq!(shutdown.longest_limit(), None);
    let _shorter = shutdown.delay_for_run(10 * SECOND).unwrap();
    let longer = shutdown.delay_for_run(20 * SECOND).unwrap();

    let mut wait = pin!(shutdown.wait_for_long_runs(client, client.now()));
    assert_eq!(poll(&mut wait), None);
    drop(longer);
    // The limit of the remaining run is its notice of 10 s plus `JOB_GRACE`.
    holder.pass(14 * SECOND);
    assert_eq!(poll(&mut wait), None);
    holder.pass(SECOND);
    assert_eq!(poll(&mut wait), Some(()));
}

#[test]
fn a_retry_ends_when_the_host_has_stopped() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    testbed.hosts[0] = None;
    // `back_off` waits before the retry of a transient error, such as this one.
    let result = poll(&mut pin!(service.inner.back_off(Error::PlaceLost)));
    assert!(matches!(result, Some(Err(Error::Closed { .. }))), "{result:?}");
}

/// The closure may own the member, whose drop waits for everything that delays a shutdown.
#[test]
fn a_cancelled_call_drops_its_closure_after_it_has_stopped_delaying_the_shutdown() {
    // When it is dropped, this records whether its service had no job left by then.
    struct State(Service, Arc<OnceLock<bool>>);

    impl Drop for State {
        fn drop(&mut self) {
            let inner = &self.0.inner;
            self.1.set(inner.shutdown.is_empty() && inner.reporter.terms().is_empty()).unwrap();
        }
    }

    for is_partition in [false, true] {
        let mut testbed = sole_member();
        let service = service(&testbed, 1);
        let was_idle = Arc::new(OnceLock::new());
        let state = Arc::new(State(service.clone(), Arc::clone(&was_idle)));
        let job = move || {
            let _state = &state;
            std::future::pending::<()>()
        };
        let mut call = if is_partition {
            service.partitions("/job", 1, move |_, _| job()).boxed()
        } else {
            service.lead("/job", move |_| job()).boxed()
        };
        testbed.until("the job runs", |_| {
            assert!(poll(&mut Pin::new(&mut call)).is_none());
            (!service.inner.reporter.terms().is_empty()).then_some(())
        });
        drop(call);
        assert_eq!(was_idle.get(), Some(&true), "partition: {is_partition}");
    }
}
