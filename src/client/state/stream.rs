//! The buffer between the host and the reader of a watch.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    base::{
        id::Zxid,
        op::{Event, EventList},
    },
    client::Error,
    sys::task::{Guarded, LoopThread, block_on, wake},
};

/// The events of one transaction.
#[doc(alias = "WatchResponse")]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Changes {
    /// The zxid of the transaction. Pass it to a later watch to resume from here.
    pub zxid: Zxid,
    /// The events that match the watch. Empty in a progress notification, which confirms that all
    /// events up to `zxid` were delivered ([`Watch::progress_ticks`](crate::tree::Watch)).
    pub events: Vec<Event>,
}

/// [`Changes`] that have not reached their reader. Until then, the watches of one member share the
/// event list of a large transaction. `into_changes` makes each watch's own copy on the reader's
/// thread, and not on the host's.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) zxid: Zxid,
    pub(crate) events: EventList,
}

impl Delivery {
    pub(crate) fn into_changes(self) -> Changes {
        Changes { zxid: self.zxid, events: self.events.into_vec() }
    }
}

/// The buffer between a host and the reader of a stream. The credit of its watch bounds it.
pub(crate) struct Stream<T> {
    state: Mutex<StreamState<T>>,
}

struct StreamState<T> {
    items: VecDeque<T>,
    /// The error that ended the stream, until the reader has taken it.
    error: Option<Error>,
    /// Whether further items may arrive.
    is_open: bool,
    /// The waker of the reader, while it waits.
    waker: Option<Guarded<Waker>>,
}

impl<T> Stream<T> {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::new(StreamState {
                items: VecDeque::new(),
                error: None,
                is_open: true,
                waker: None,
            }),
        }
    }

    pub(crate) fn push(&self, item: T) {
        self.change(|state| state.items.push_back(item));
    }

    /// Ends the stream with an error, which the reader gets after the buffered items. Only the
    /// first end counts.
    pub(crate) fn end(&self, why: Error) {
        self.change(|state| {
            if state.is_open {
                state.error = Some(why);
            }
            state.is_open = false;
        });
    }

    /// Ends the stream without an error.
    pub(crate) fn finish(&self) {
        self.change(|state| state.is_open = false);
    }

    /// Modifies the state, and wakes the reader after the lock has been released.
    fn change(&self, change: impl FnOnce(&mut StreamState<T>)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            wake(waker.into_inner());
        }
    }

    /// Blocks for at most `timeout` until there is an item. Returns `None` on timeout, and after
    /// the end of the stream. `loop_thread` is the host's thread, on which a wait without a timeout
    /// panics instead of hanging.
    pub(in crate::client) fn take_within(
        &self,
        timeout: Option<Duration>,
        loop_thread: &LoopThread,
    ) -> Option<Result<T, Error>> {
        let next = self.state.lock().take();
        // A call that is not going to wait skips `block_on`, which allocates a parker.
        if next.is_some() || timeout == Some(Duration::ZERO) {
            return next;
        }
        block_on(Some(loop_thread), timeout, poll_fn(|cx| self.poll_take(cx, loop_thread)))?
    }

    pub(in crate::client) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        loop_thread: &LoopThread,
    ) -> Poll<Option<Result<T, Error>>> {
        let mut state = self.state.lock();
        if state.items.is_empty() && state.is_open {
            if loop_thread.is_forked() {
                state.is_open = false;
                return Poll::Ready(Some(Err(Error::Forked)));
            }
            state.waker = Some(Guarded::new(cx.waker().clone()));
            return Poll::Pending;
        }
        Poll::Ready(state.take())
    }
}

impl<T> StreamState<T> {
    fn take(&mut self) -> Option<Result<T, Error>> {
        match self.items.pop_front() {
            Some(item) => Some(Ok(item)),
            None => self.error.take().map(Err),
        }
    }
}

impl<T> fmt::Debug for Stream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        write!(f, "Stream({} items, open {})", state.items.len(), state.is_open)
    }
}
