//! Streams of state changes for sessions, leases, locks and leaderships.
//!
//! A state is computed from the clock on demand, and is not queued. The stream only remembers the
//! kind of state that it has last yielded, and is woken by everything that may change it.

use std::{
    fmt,
    future::{Future, poll_fn},
    mem::{Discriminant, discriminant},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use crate::{
    client::{Client, LeaseState},
    sys::task::Subscription,
};

/// Something that has a [`LeaseState`].
pub(crate) trait Observable: Send + Sync {
    fn state(&self, client: &Client) -> LeaseState;

    /// Subscribes to everything that can change the state.
    fn subscribe(&self, client: &Client, subscription: &mut Subscription);
}

/// A stream of the state changes of a session, lease, lock, leadership or registration.
///
/// The first item is the current state, and [`LeaseState::Lost`] is the last. A slow reader sees
/// only the newest state. A renewal is not a change.
///
/// The reader is woken when the lease's deadline passes, even if the member is partitioned. The
/// stream does not keep the observed handle alive.
///
/// ```no_run
/// # fn example(session: quorate::client::Session) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::client::LeaseState;
/// for state in session.states().blocking() {
///     match state {
///         LeaseState::Held { .. } => println!("held"),
///         LeaseState::Suspended => println!("suspended: the session may have expired"),
///         _ => println!("lost"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "streams do nothing unless polled"]
pub struct States {
    client: Client,
    source: Box<dyn Observable>,
    /// The variant that was yielded last. A renewal changes only the deadline, so it is not
    /// yielded.
    reported: Option<Discriminant<LeaseState>>,
    /// The notifications that wake the reader.
    subscription: Subscription,
}

impl States {
    pub(crate) fn new(client: &Client, source: impl Observable + 'static) -> Self {
        let subscription = Subscription::default();
        Self { client: client.clone(), source: Box::new(source), reported: None, subscription }
    }

    /// Blocks for at most `timeout` until the next state. Returns `None` on timeout, and after the
    /// last state.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<LeaseState> {
        let client = self.client.clone();
        client.block_on_timeout(Some(timeout), self.next()).flatten()
    }

    /// Waits for the next state, without a timeout. Returns `None` after the last.
    #[expect(clippy::should_implement_trait, reason = "an iterator would block async code")]
    pub fn next(&mut self) -> impl Future<Output = Option<LeaseState>> + Send + '_ {
        poll_fn(|cx| self.poll_next(cx))
    }

    /// Polls for the next state. Returns `Ready(None)` after the last.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<LeaseState>> {
        if self.reported == Some(discriminant(&LeaseState::Lost)) {
            return Poll::Ready(None);
        }
        // Nothing has been yielded yet. The first item is the current state, so there is nothing to
        // wait for.
        if self.reported.is_none() {
            return Poll::Ready(self.changed_state());
        }
        // Subscribe before reading the state, or a change in between would be missed.
        self.subscription.set_waker(cx.waker());
        self.subscription.add(&self.client.shared.timers.on_stop);
        self.source.subscribe(&self.client, &mut self.subscription);
        match self.changed_state() {
            Some(state) => Poll::Ready(Some(state)),
            None => Poll::Pending,
        }
    }

    /// Waits until the state is [`LeaseState::Lost`], which is final.
    ///
    /// ```no_run
    /// # async fn example(term: quorate::Term) {
    /// term.states().lost().await;
    /// # }
    /// ```
    pub async fn lost(mut self) {
        while self.next().await.is_some() {}
    }

    /// Polls `work`, but only right after the clock has confirmed that the lease is held. Returns
    /// `Ready(None)` as soon as the lease is suspended or lost.
    pub(crate) fn poll_while_held<T>(
        &mut self,
        work: Pin<&mut impl Future<Output = T>>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<T>> {
        // Only the effect matters: `reported` is now the current kind of state.
        self.changed_state();
        // A discriminant ignores the deadline.
        let held = discriminant(&LeaseState::Held { until: Duration::ZERO });
        if self.reported != Some(held) {
            return Poll::Ready(None);
        }
        if let Poll::Ready(output) = work.poll(cx) {
            return Poll::Ready(Some(output));
        }
        // The lease was held, so any change ends the work.
        self.poll_next(cx).map(|_| None)
    }

    /// Returns the current state, unless it was the last one reported.
    fn changed_state(&mut self) -> Option<LeaseState> {
        let state = if self.client.is_stopped() {
            LeaseState::Lost
        } else {
            self.source.state(&self.client)
        };
        let kind = Some(discriminant(&state));
        if self.reported == kind {
            return None;
        }
        self.reported = kind;
        // The reader is no longer waiting. Its next poll subscribes to the sources that matter in
        // the new state.
        self.subscription = Subscription::default();
        Some(state)
    }
}

super::streams::impl_stream!(States, LeaseState, poll_next);

impl States {
    /// Blocks until the next state. Returns `None` after the last.
    fn next_blocking(&mut self) -> Option<LeaseState> {
        let client = self.client.clone();
        client.block_on(self.next())
    }
}

impl fmt::Debug for States {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "States(now {:?})", self.source.state(&self.client))
    }
}
