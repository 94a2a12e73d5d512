//! Batched status queries for four-letter words.
//!
//! At most one query is in flight, regardless of the number of clients. Words that arrive in the
//! meantime share the next query.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use crate::{
    base::op::Identities,
    client::{Client, Completion, Error},
    core::{namespace::View, node::Status},
    zookeeper::words::Word,
};

/// The four-letter words that are waiting for the member's status.
pub(super) struct StatusQueries {
    client: Client,
    /// Wakes the listener when a result arrives.
    waker: Waker,
    /// Connection ids and their words, in arrival order.
    waiting: Vec<(u64, Word)>,
    in_flight: Option<StatusQuery>,
}

struct StatusQuery {
    words: Vec<(u64, Word)>,
    status: Fetch<Status>,
    /// A view is an immutable copy of the tree. It is fetched only for the word `dump`, which lists
    /// sessions and their ephemeral znodes, because writes cost more while a view exists.
    view: Option<Fetch<View>>,
}

/// A request to the member, or its result. The result is kept until the other request of the query
/// has one too.
enum Fetch<T> {
    Pending(Completion<T>),
    Done(Result<T, Error>),
}

/// The result of a query, with the words that were waiting for it.
pub(super) struct QueryResult {
    pub(super) words: Vec<(u64, Word)>,
    pub(super) status: Result<Status, Error>,
    pub(super) view: Option<View>,
}

impl StatusQueries {
    pub(super) fn new(client: &Client, waker: Waker) -> Self {
        // Words are not authenticated, and `dump` lists ephemeral znodes regardless of their ACLs.
        let client = client.with_identities(Identities::superuser());
        Self { client, waker, waiting: Vec::new(), in_flight: None }
    }

    pub(super) fn submit(&mut self, connection: u64, word: Word) {
        self.waiting.push((connection, word));
    }

    /// Starts a query if words are waiting and none is in flight. Returns its result once complete.
    pub(super) fn poll(&mut self) -> Option<QueryResult> {
        if self.in_flight.is_none() && !self.waiting.is_empty() {
            let words = std::mem::take(&mut self.waiting);
            let needs_view = words.iter().any(|(_, word)| *word == Word::Dump);
            let status = Fetch::Pending(self.client.status());
            let view = needs_view.then(|| Fetch::Pending(self.client.view()));
            self.in_flight = Some(StatusQuery { words, status, view });
        }
        let mut status_query = self.in_flight.take()?;
        let mut context = Context::from_waker(&self.waker);
        // Both are polled before either is tested, so that each registers the waker.
        let has_status = status_query.status.poll(&mut context);
        let has_view = status_query.view.as_mut().is_none_or(|view| view.poll(&mut context));
        if !(has_status && has_view) {
            self.in_flight = Some(status_query);
            return None;
        }
        let status = status_query.status.done()?;
        let view = status_query.view.and_then(Fetch::done).and_then(Result::ok);
        Some(QueryResult { words: status_query.words, status, view })
    }

    /// Returns whether words are waiting and no query is in flight, so that `poll` must be called
    /// again without waiting for a wakeup.
    pub(super) fn has_more(&self) -> bool {
        self.in_flight.is_none() && !self.waiting.is_empty()
    }
}

impl<T> Fetch<T> {
    /// Returns whether the result is available. If not, registers the waker.
    fn poll(&mut self, context: &mut Context<'_>) -> bool {
        if let Self::Pending(answer) = self {
            match Pin::new(answer).poll(context) {
                Poll::Ready(result) => *self = Self::Done(result),
                Poll::Pending => return false,
            }
        }
        true
    }

    fn done(self) -> Option<Result<T, Error>> {
        match self {
            Self::Done(result) => Some(result),
            Self::Pending(_) => None,
        }
    }
}
