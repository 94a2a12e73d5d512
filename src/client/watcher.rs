//! Streams of changes: a watch, and who leads an election.

use std::{
    fmt,
    future::Future,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use crate::{
    client::{Changes, Error, call::Call, mailbox::Mailbox, state::stream::Stream},
    namespace::View,
    recipes::Leadership,
    request::WatchId,
};

/// A watch: every change from the moment of [`view`](Self::view) on, in order, none left out.
///
/// Take them with an iterator, [`next_timeout`](Self::next_timeout) or
/// [`next_async`](Self::next_async). A slow reader costs nothing but its own delay: the node
/// hands out no more than the buffer holds and keeps the place. When the history that it would
/// need is gone, the stream ends with [`Error::WatchEnded`]: read again, and watch from there.
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::Filter;
/// let mut watcher = client.watch(Filter::Subtree("/app".parse()?), None).wait()?;
/// for changes in &mut watcher {
///     for event in changes?.events {
///         println!("{:?} {}", event.kind, event.path);
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Watcher {
    id: WatchId,
    view: View,
    cell: Arc<Stream<Changes>>,
    mailbox: Arc<Mailbox>,
    buffer: u32,
    /// Events that were taken since credit was last given back.
    taken: u32,
}

impl Watcher {
    pub(crate) fn new(
        id: WatchId,
        view: View,
        cell: Arc<Stream<Changes>>,
        mailbox: Arc<Mailbox>,
        buffer: u32,
    ) -> Self {
        Self { id, view, cell, mailbox, buffer, taken: 0 }
    }

    /// Blocks until the next change, at most for `timeout`. `None` when none came in time, and
    /// after the end.
    ///
    /// # Panics
    ///
    /// In a simulation (`sim`), if it would block: give it no time there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<Changes, Error>> {
        let next = self.cell.take_within(Some(timeout), self.mailbox.is_simulated());
        self.took(next)
    }

    /// Waits for the next change, without a timeout. Returns `None` after the watch has ended.
    pub fn next_async(&mut self) -> impl Future<Output = Option<Result<Changes, Error>>> + '_ {
        std::future::poll_fn(|cx| self.poll_next(cx))
    }

    /// The next change, for a `Stream` of any library; `None` after the end.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Changes, Error>>> {
        match self.cell.poll_take(cx) {
            Poll::Ready(next) => Poll::Ready(self.took(next)),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Asks how far the watch has come: [`Changes`] without events say so, behind all that there is
    /// to tell.
    pub fn ask_progress(&self) {
        self.mailbox.call(Call::Progress(self.id));
    }

    /// The tree when the watch was armed, as whoever watches may see it. A watch from now on tells
    /// of what comes after it; one that resumes is first told of what led there.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Gives credit back, in portions of half the buffer.
    fn took(&mut self, next: Option<Result<Changes, Error>>) -> Option<Result<Changes, Error>> {
        if let Some(Ok(changes)) = &next {
            let events = u32::try_from(changes.events.len().max(1)).unwrap_or(u32::MAX);
            self.taken = self.taken.saturating_add(events);
            if self.taken >= self.buffer.div_ceil(2) {
                self.mailbox.call(Call::Credit(self.id, self.taken));
                self.taken = 0;
            }
        }
        next
    }
}

impl Iterator for Watcher {
    type Item = Result<Changes, Error>;

    /// Blocks until the next change; `None` after the end.
    fn next(&mut self) -> Option<Self::Item> {
        let next = self.cell.take_within(None, self.mailbox.is_simulated());
        self.took(next)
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

/// Who leads an election: always the latest, never an older one after a newer one.
///
/// ```no_run
/// # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// for leadership in client.observe(&"/app/leader".parse()?) {
///     let leadership = leadership?;
///     println!("{:?} leads with token {}", leadership.proposal, leadership.token);
/// }
/// # Ok(())
/// # }
/// ```
pub struct Observation {
    id: u64,
    cell: Arc<Stream<Leadership>>,
    mailbox: Arc<Mailbox>,
}

impl Observation {
    pub(crate) fn new(id: u64, cell: Arc<Stream<Leadership>>, mailbox: Arc<Mailbox>) -> Self {
        Self { id, cell, mailbox }
    }

    /// Blocks until the next leadership, at most for `timeout`. `None` when none came in time, and
    /// after the end.
    ///
    /// # Panics
    ///
    /// In a simulation (`sim`), if it would block: give it no time there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<Leadership, Error>> {
        self.cell.take_within(Some(timeout), self.mailbox.is_simulated())
    }

    /// Waits for the next leadership, without a timeout. Returns `None` after an error.
    pub fn next_async(&mut self) -> impl Future<Output = Option<Result<Leadership, Error>>> + '_ {
        std::future::poll_fn(|cx| self.poll_next(cx))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Leadership, Error>>> {
        self.cell.poll_take(cx)
    }
}

super::streams::impl_stream!(Watcher, Result<Changes, Error>, poll_next);
super::streams::impl_stream!(Observation, Result<Leadership, Error>, poll_next);

impl Iterator for Observation {
    type Item = Result<Leadership, Error>;

    /// Blocks until the next leadership; `None` after the end.
    fn next(&mut self) -> Option<Self::Item> {
        self.cell.take_within(None, self.mailbox.is_simulated())
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        self.mailbox.call(Call::Unobserve(self.id));
    }
}

impl fmt::Debug for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observation").finish_non_exhaustive()
    }
}
