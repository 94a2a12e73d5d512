//! The deadline of a session or lease, shared by the host and the handles.
//!
//! The *observers* are the streams and jobs that wait for the lease to be suspended or to resume.
//! They share one timer, and a timely renewal only moves that timer. The cost of a renewal
//! therefore does not depend on how many locks the session holds.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    base::time::as_micros,
    sys::task::{Clock, Notify, Subscription, Timer, Timers},
};

/// The deadline of one session or lease, with the means to wake its observers.
#[derive(Debug)]
pub(crate) struct Expiry {
    /// The TTL at the creation. `until` subtracts it from the deadline to get the time of the last
    /// renewal, because only the pauses of the machine after that time shorten the lease.
    ttl: Duration,
    /// The deadline that the latest renewal has confirmed, in microseconds on the client's clock.
    until_us: AtomicU64,
    /// The number of renewals that have arrived after the lease had run out. A service whose TTL
    /// was shortened by the option `fast_takeover` takes several late renewals as a sign that its
    /// TTL is too short.
    late_renewals: AtomicU64,
    /// Wakes the observers.
    changed: Notify,
    /// Notifies `changed` at the deadline. It is set only once an observer has subscribed.
    timer: Mutex<Option<Timer>>,
}

impl Expiry {
    pub(in crate::client) fn new(ttl: Duration, until: Duration) -> Self {
        let until_us = AtomicU64::new(as_micros(until));
        let late_renewals = AtomicU64::new(0);
        Self { ttl, until_us, late_renewals, changed: Notify::default(), timer: Mutex::default() }
    }

    /// Returns the time before which the lease cannot expire. Pauses of the machine that the clock
    /// has not counted are subtracted, because the cluster's time went on during them.
    pub(in crate::client) fn until(&self, clock: &Clock) -> Duration {
        clock.earliest_end(self.renewed_until(), self.ttl)
    }

    /// Returns the deadline of the last renewal, not corrected for pauses.
    pub(in crate::client) fn renewed_until(&self) -> Duration {
        Duration::from_micros(self.until_us.load(Ordering::Acquire))
    }

    pub(crate) fn late_renewals(&self) -> u64 {
        self.late_renewals.load(Ordering::Relaxed)
    }

    /// Records a renewal, and wakes the observers if they may have seen the lease suspended.
    pub(crate) fn renew(&self, until: Duration, clock: &Clock) {
        if clock.now() >= self.renewed_until() {
            self.late_renewals.fetch_add(1, Ordering::Relaxed);
        }
        // A deadline that a holder was given must stay valid, so it never moves back.
        self.until_us.fetch_max(as_micros(until), Ordering::AcqRel);
        // If the timer is not yet due, no observer has seen the lease suspended, and none needs to
        // be woken.
        let is_timer_moved = self.timer.lock().as_mut().is_some_and(|timer| {
            clock.now() < timer.deadline() && timer.reschedule(self.until(clock))
        });
        if !is_timer_moved {
            self.notify();
        }
    }

    /// Subscribes to the lease being suspended, resumed or ended.
    pub(in crate::client) fn subscribe(
        &self,
        timers: &Arc<Timers>,
        subscription: &mut Subscription,
    ) {
        subscription.add(&self.changed);
        let mut timer = self.timer.lock();
        if !timer.as_ref().is_some_and(Timer::is_pending) {
            *timer = None;
            let until = self.until(&timers.clock);
            // A lease that is already suspended needs no timer. Its next renewal wakes the
            // observers.
            if timers.clock.now() < until {
                timers.set(&mut timer, until, &self.changed.waker());
            }
        }
    }

    /// Wakes the observers.
    pub(in crate::client) fn notify(&self) {
        self.changed.notify_all();
    }
}

impl Drop for Expiry {
    fn drop(&mut self) {
        // An observer with a weak reference must find out that the lease is gone.
        self.notify();
    }
}
