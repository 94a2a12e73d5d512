//! A thread that waits as a task does: woken by a waker.

use std::{
    future::Future,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::client::{Client, completion::refuse_to_wait};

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

impl Client {
    /// Polls a future on this thread until it is ready, at most for `timeout`.
    ///
    /// # Panics
    ///
    /// In a simulation, if it would block.
    pub(crate) fn block_on<T>(
        &self,
        timeout: Option<Duration>,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        let parker = Arc::new(Parker::default());
        let waker = Arc::clone(&parker).into();
        let until = timeout.map(|timeout| self.now().saturating_add(timeout));
        loop {
            if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(result);
            }
            let left = until.map(|until| until.saturating_sub(self.now()));
            if left == Some(Duration::ZERO) {
                return None;
            }
            refuse_to_wait(self.mailbox().is_simulated());
            parker.wait(left);
        }
    }
}
