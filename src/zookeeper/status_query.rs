//! What is asked of the node for whoever asks the listener about it.
//!
//! One inquiry is out; what is asked meanwhile goes with the next one. So however many ask, the
//! node answers one at a time.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use crate::{
    client::{Client, Completion, Error},
    namespace::View,
    node::Status,
    op::Identities,
    zookeeper::words::Word,
};

/// The words that wait for the node.
pub(super) struct StatusQueries {
    client: Client,
    waker: Waker,
    /// By whom, in the order in which they came.
    waiting: Vec<(u64, Word)>,
    out: Option<StatusQuery>,
}

struct StatusQuery {
    words: Vec<(u64, Word)>,
    status: Fetch<Status>,
    /// Only for words that need it: while views are asked for, writes are dearer.
    view: Option<Fetch<View>>,
}

enum Fetch<T> {
    Waits(Completion<T>),
    Done(Result<T, Error>),
}

/// What the node said.
pub(super) struct QueryResult {
    pub(super) words: Vec<(u64, Word)>,
    pub(super) status: Result<Status, Error>,
    pub(super) view: Option<View>,
}

impl StatusQueries {
    pub(super) fn new(client: &Client, waker: Waker) -> Self {
        let client = client.with_identities(Identities::superuser());
        Self { client, waker, waiting: Vec::new(), out: None }
    }

    pub(super) fn submit(&mut self, connection: u64, word: Word) {
        self.waiting.push((connection, word));
    }

    /// What there is, when the node has answered; asks what waits, when nothing is out.
    pub(super) fn poll(&mut self) -> Option<QueryResult> {
        if self.out.is_none() && !self.waiting.is_empty() {
            let words = std::mem::take(&mut self.waiting);
            let looks = words.iter().any(|(_, word)| *word == Word::Dump);
            let status = Fetch::Waits(self.client.status());
            let view = looks.then(|| Fetch::Waits(self.client.view()));
            self.out = Some(StatusQuery { words, status, view });
        }
        let mut status_query = self.out.take()?;
        let mut context = Context::from_waker(&self.waker);
        let known = status_query.status.poll(&mut context);
        let seen = status_query.view.as_mut().is_none_or(|view| view.poll(&mut context));
        if !(known && seen) {
            self.out = Some(status_query);
            return None;
        }
        let status = status_query.status.done()?;
        let view = status_query.view.and_then(Fetch::done).and_then(Result::ok);
        Some(QueryResult { words: status_query.words, status, view })
    }

    /// Whether something waits that could be asked now.
    pub(super) fn has_more(&self) -> bool {
        self.out.is_none() && !self.waiting.is_empty()
    }
}

impl<T> Fetch<T> {
    /// Whether it is answered; else the waker is called then.
    fn poll(&mut self, context: &mut Context<'_>) -> bool {
        if let Self::Waits(answer) = self {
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
            Self::Waits(_) => None,
        }
    }
}
