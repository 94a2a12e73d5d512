//! A thread that waits as a task does: woken by a waker.

use std::{sync::Arc, task::Wake, time::Duration};

use parking_lot::{Condvar, Mutex};

/// What wakes a thread that waits.
#[derive(Debug, Default)]
pub(super) struct Parker {
    woken: Mutex<bool>,
    changed: Condvar,
}

impl Parker {
    /// Blocks until it was woken since the last call, at most for `timeout`.
    pub(super) fn wait(&self, timeout: Option<Duration>) {
        let mut woken = self.woken.lock();
        let asleep = |woken: &mut bool| !*woken;
        match timeout {
            None => self.changed.wait_while(&mut woken, asleep),
            Some(timeout) => {
                self.changed.wait_while_for(&mut woken, asleep, timeout);
            }
        }
        *woken = false;
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        *self.woken.lock() = true;
        self.changed.notify_one();
    }
}
