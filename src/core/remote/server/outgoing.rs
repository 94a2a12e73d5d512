//! The queue from a host to the code that owns the connections of gateway or remote clients.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;

/// A bounded queue of messages, in the order in which the node has produced them. The host adds
/// them in batches, and the consumer, which may be on another thread, takes all of them at once.
pub(crate) struct Outgoing<T> {
    messages: Mutex<Vec<T>>,
    messages_max: usize,
    has_ended: AtomicBool,
    /// The callback that tells the consumer of new messages, and of the end.
    wake: Mutex<Arc<dyn Fn() + Send + Sync>>,
}

impl<T> Outgoing<T> {
    /// Creates a queue. `wake` is called on the host's thread when messages become available.
    pub(crate) fn new(messages_max: usize, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            messages: Mutex::default(),
            messages_max,
            has_ended: AtomicBool::new(false),
            wake: Mutex::new(Arc::new(wake)),
        }
    }

    /// Replaces the waker, for a new consumer. That consumer must check for messages once, because
    /// it is not woken for those that are already queued.
    pub(crate) fn set_waker(&self, wake: impl Fn() + Send + Sync + 'static) {
        *self.wake.lock() = Arc::new(wake);
    }

    /// Moves a batch into the queue. If too many messages are already waiting, returns `false` and
    /// leaves `batch` as it is.
    pub(crate) fn deliver(&self, batch: &mut Vec<T>) -> bool {
        if batch.is_empty() {
            return true;
        }
        let mut messages = self.messages.lock();
        if messages.len().saturating_add(batch.len()) > self.messages_max {
            return false;
        }
        // If messages are waiting, the consumer has already been woken for them.
        if messages.is_empty() {
            // Swapping gives the host an empty allocation to reuse.
            mem::swap(&mut *messages, batch);
            drop(messages);
            self.wake();
        } else {
            messages.append(batch);
        }
        true
    }

    /// Ends the queue, with an optional `last` message. Further calls have no effect.
    pub(crate) fn end(&self, last: Option<T>) {
        if !self.has_ended.swap(true, Ordering::AcqRel) {
            self.messages.lock().extend(last);
            self.wake();
        }
    }

    /// Swaps the queued messages with `empty`, whose allocation is reused.
    pub(crate) fn take(&self, empty: &mut Vec<T>) {
        mem::swap(&mut *self.messages.lock(), empty);
    }

    /// Returns whether the queue has ended. It may still have messages.
    pub(crate) fn is_over(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    fn wake(&self) {
        // The waker may be application code, so it runs without the lock.
        let wake = Arc::clone(&self.wake.lock());
        wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_end_of_a_queue_adds_its_message() {
        let outgoing = Outgoing::new(8, || {});
        outgoing.end(Some("first"));
        outgoing.end(Some("second"));
        let mut messages = Vec::new();
        outgoing.take(&mut messages);
        assert_eq!(messages, ["first"]);
    }
}
