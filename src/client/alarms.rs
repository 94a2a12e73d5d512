//! Who waits for what no packet tells: that a moment has come, or that a lease is over.
//!
//! The host looks after them: with each tick, and at the moment at which the next one is due.

use std::{
    collections::BTreeMap,
    fmt,
    future::{Future, poll_fn},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::client::{Client, Shared, completion::wake};

#[derive(Default)]
pub(crate) struct Alarms {
    waiting: Mutex<BTreeMap<u64, Waiting>>,
    /// The host has ended: nobody looks any more.
    over: AtomicBool,
    /// One was set, or may have become due, since the host looked.
    stale: AtomicBool,
}

/// Somebody who waits.
struct Waiting {
    /// Until when it is not due, unless something happens; `None` once it is.
    until: Box<dyn Fn() -> Option<Duration> + Send>,
    waker: Waker,
}

impl Alarms {
    /// Wakes those that are due, and says whether there were any; with the earliest moment at which
    /// another one may be.
    pub(crate) fn ring(&self) -> (bool, Option<Duration>) {
        self.stale.store(false, Ordering::SeqCst);
        let (mut next, mut due) = (None::<Duration>, Vec::new());
        self.waiting.lock().retain(|_, it| match (it.until)() {
            Some(until) => {
                next = Some(next.map_or(until, |next| next.min(until)));
                true
            }
            None => {
                due.push(it.waker.clone());
                false
            }
        });
        let rang = !due.is_empty();
        due.into_iter().for_each(wake);
        (rang, next)
    }

    /// What `ring` said last holds no more. Returns whether it did until now.
    pub(crate) fn mark_stale(&self) -> bool {
        !self.stale.swap(true, Ordering::SeqCst)
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.stale.load(Ordering::SeqCst)
    }

    /// The host has ended: wakes everybody.
    pub(crate) fn end(&self) {
        self.over.store(true, Ordering::Release);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_values().for_each(|it| wake(it.waker));
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }
}

impl fmt::Debug for Alarms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Alarms({} waiting)", self.waiting.lock().len())
    }
}

/// Wakes a task once; dropped, it does not.
pub(crate) struct Alarm {
    shared: Arc<Shared>,
    id: u64,
}

impl Alarm {
    /// Wakes `waker` once `until` gives `None`; before, it says when that may be. Whoever sets it
    /// looks again afterwards: what happened before is nobody's to tell.
    pub(crate) fn set(
        client: &Client,
        waker: &Waker,
        until: impl Fn() -> Option<Duration> + Send + 'static,
    ) -> Self {
        let (shared, id) = (Arc::clone(&client.shared), client.next_id());
        let waiting = Waiting { until: Box::new(until), waker: waker.clone() };
        shared.alarms.waiting.lock().insert(id, waiting);
        if shared.alarms.mark_stale() {
            // An idle host would sleep past its next tick.
            shared.mailbox.nudge();
        }
        if shared.alarms.is_over() {
            wake(waker.clone());
        }
        Self { shared, id }
    }

    /// Wakes this one instead; `false` if it has woken somebody already.
    pub(crate) fn pass_to(&self, waker: &Waker) -> bool {
        let mut waiting = self.shared.alarms.waiting.lock();
        let waiting = waiting.get_mut(&self.id);
        waiting.is_some_and(|it| {
            it.waker.clone_from(waker);
            true
        })
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        let waiting = self.shared.alarms.waiting.lock().remove(&self.id);
        // What it looks at may be the last of its kind, and is dropped outside of the lock.
        drop(waiting);
    }
}

impl fmt::Debug for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Alarm({})", self.id)
    }
}

impl Client {
    /// Ends when so much time has passed, or the member has ended; a tick late at most.
    pub(crate) fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        let (client, until) = (self.clone(), self.now().saturating_add(time));
        let mut alarm = None::<Alarm>;
        poll_fn(move |cx| {
            if client.now() >= until || client.is_over() {
                return Poll::Ready(());
            }
            if !alarm.as_ref().is_some_and(|it| it.pass_to(cx.waker())) {
                let clock = client.clone();
                let left = move || (clock.now() < until).then_some(until);
                alarm = Some(Alarm::set(&client, cx.waker(), left));
            }
            Poll::Pending
        })
    }

    /// Whether the member has ended, and nobody answers any more.
    pub(crate) fn is_over(&self) -> bool {
        self.shared.alarms.is_over()
    }
}
