//! Blocking of a thread until a waker is called.

use std::{sync::Arc, task::Wake, time::Duration};

use parking_lot::{Condvar, Mutex};

/// A waker that unblocks a thread.
#[derive(Debug, Default)]
pub(crate) struct Parker {
    woken: Mutex<bool>,
    changed: Condvar,
}

impl Parker {
    /// Blocks for at most `timeout`, unless woken since the last call.
    pub(crate) fn wait(&self, timeout: Option<Duration>) {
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
