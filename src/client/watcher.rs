//! The stream of watch events, which the host pushes into a shared buffer.

use std::{
    fmt,
    future::Future,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use crate::{
    client::{
        Changes, Error,
        call::Call,
        mailbox::Mailbox,
        state::stream::{Delivery, Stream},
    },
    core::{namespace::View, request::WatchId},
};

/// A watch, which yields every change after its [`view`](Self::view), in order and without gaps.
///
/// Await [`next`](Self::next), use the watcher as a `Stream`, or iterate over
/// [`blocking`](Self::blocking). A slow reader delays only itself: the node sends no more events
/// than the buffer holds, and resumes from its history. If that history has been compacted, the
/// stream ends with [`Error::WatchEnded`]. Read the tree again and start a new watch from there.
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::tree::Filter;
/// let watcher = client.watch(Filter::Subtree("/app".parse()?), None).wait()?;
/// for changes in watcher.without_view().blocking() {
///     for event in changes?.events {
///         println!("{:?} {}", event.kind, event.path);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[doc(alias("WatchStream", "PersistentWatcher"))]
pub struct Watcher {
    id: WatchId,
    view: View,
    cell: Arc<Stream<Delivery>>,
    mailbox: Arc<Mailbox>,
    /// The capacity of the buffer in events, which is the watch's total credit.
    buffer: u32,
    /// The number of events consumed since credit was last returned.
    consumed: u32,
}

impl Watcher {
    pub(crate) fn new(
        id: WatchId,
        view: View,
        cell: Arc<Stream<Delivery>>,
        mailbox: Arc<Mailbox>,
        buffer: u32,
    ) -> Self {
        Self { id, view, cell, mailbox, buffer, consumed: 0 }
    }

    /// Blocks for at most `timeout` until the next change. Returns `None` on timeout, and after the
    /// watch has ended.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<Changes, Error>> {
        let next = self.cell.take_within(Some(timeout), self.mailbox.signal().loop_thread());
        self.consume(next)
    }

    /// Waits for the next change, without a timeout. Returns `None` after the watch has ended.
    #[expect(clippy::should_implement_trait, reason = "an iterator would block async code")]
    pub fn next(&mut self) -> impl Future<Output = Option<Result<Changes, Error>>> + '_ {
        std::future::poll_fn(|cx| self.poll_next(cx))
    }

    /// Polls for the next change. Returns `Ready(None)` after the watch has ended.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Changes, Error>>> {
        match self.cell.poll_take(cx, self.mailbox.signal().loop_thread()) {
            Poll::Ready(next) => Poll::Ready(self.consume(next)),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Requests a progress notification: a [`Changes`] without events, delivered after all pending
    /// events.
    ///
    /// The request is dropped while the host's queue of calls is full. Wait for the notification
    /// with a timeout, and ask again.
    #[doc(alias = "request_progress")]
    pub fn ask_progress(&self) {
        self.mailbox.call(Call::Progress(self.id));
    }

    /// Returns the tree at the time that the watch was registered, subject to the caller's
    /// permissions. On a remote client it has only a zxid; use [`scan`](crate::Client::scan).
    ///
    /// A new watch yields only later changes. A resumed watch first yields the changes that led up
    /// to this view.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Drops the znodes of the [view](Self::view), which then has only its zxid and lineage.
    ///
    /// Otherwise a watch in a member's process keeps the tree of its first moment in memory, which
    /// costs a full copy once all znodes have changed. [`into_stream`](Self::into_stream) also
    /// drops the znodes.
    #[must_use]
    pub fn without_view(mut self) -> Self {
        self.view = View::absent(self.view.lineage(), self.view.zxid());
        self
    }

    /// Converts an item that the reader has taken from the buffer, and counts its events as
    /// consumed. Credit is returned to the node in batches of half the buffer.
    fn consume(&mut self, next: Option<Result<Delivery, Error>>) -> Option<Result<Changes, Error>> {
        let next = next.map(|next| next.map(Delivery::into_changes));
        if let Some(Ok(changes)) = &next {
            // A progress notification has no events, but has cost one credit.
            let events = u32::try_from(changes.events.len().max(1)).unwrap_or(u32::MAX);
            self.consumed = self.consumed.saturating_add(events);
            if self.consumed >= self.buffer.div_ceil(2) {
                // Unlike a request for progress, this call is accepted even by a full mailbox.
                self.mailbox.call(Call::Credit(self.id, self.consumed));
                self.consumed = 0;
            }
        }
        next
    }
}

impl Watcher {
    /// Blocks until the next change. Returns `None` after the watch has ended.
    fn next_blocking(&mut self) -> Option<Result<Changes, Error>> {
        // On the host's own thread, `loop_thread`, this wait would never end, and panics instead.
        let next = self.cell.take_within(None, self.mailbox.signal().loop_thread());
        self.consume(next)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.mailbox.call(Call::Unwatch(self.id));
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("id", &self.id).finish_non_exhaustive()
    }
}

// `into_stream` first calls `without_view`.
super::streams::impl_stream!(Watcher, Result<Changes, Error>, poll_next, without_view);
