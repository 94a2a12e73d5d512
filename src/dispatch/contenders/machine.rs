//! The state machine of a recipe, and what differs between its kinds.

use std::sync::Arc;

use super::{CREDIT, WAITER_PROGRESS_TICKS, contention::Contention};
use crate::{
    client::state::stream::Stream,
    id::{SessionId, Zxid},
    op::{EventKind, Filter, Identities},
    recipes::{Action, Leadership, Observer, contender::Contender, queue::SharedQueue},
    request::{Caller, Watch},
};

/// The kinds of recipe.
#[derive(Debug)]
pub(super) enum Machine {
    /// A place in the queue of a lock or an election.
    Contender(Box<Contention>),
    /// An election observer, with the identities of its client.
    Observer(Box<Observer>, Identities, Arc<Stream<Leadership>>),
    /// The copy of a queue that several contenders share, with their identities.
    Queue(Box<SharedQueue>, Identities),
    /// A contender whose znode could not be deleted. It does not keep its session open.
    Orphan(Box<Contender>, SessionId),
}

impl Machine {
    /// Returns the watch that this kind of recipe needs for `filter`.
    pub(super) fn watch(&self, filter: Filter, from: Zxid) -> Watch {
        let watch = Watch { caller: self.caller(), from: Some(from), ..Watch::of(filter, CREDIT) };
        match self {
            // A watch that outlived its znode would read the rest of the history, so a burst of
            // short claims would take quadratic time.
            Self::Contender(_) | Self::Orphan(..) => {
                let is_remote =
                    matches!(self, Self::Contender(own) if own.session.client().is_remote());
                let progress_ticks = if is_remote { WAITER_PROGRESS_TICKS } else { None };
                Watch { kinds: vec![EventKind::Deleted], once: true, progress_ticks, ..watch }
            }
            Self::Observer(..) => watch,
            Self::Queue(..) => Watch { credit: u32::MAX, ..watch },
        }
    }

    pub(super) fn action(&mut self) -> Option<Action> {
        match self {
            Self::Contender(contention) => contention.contender.action(),
            Self::Observer(observer, ..) => observer.action(),
            Self::Queue(queue, _) => queue.action(),
            Self::Orphan(contender, _) => contender.action(),
        }
    }

    /// Returns the session of a contender that has yet to get its znode.
    pub(super) fn joining_in(&self) -> Option<SessionId> {
        match self {
            Self::Contender(own) if own.contender.is_joining() => Some(own.session.id()),
            _ => None,
        }
    }

    /// Returns the caller of the recipe's reads and watches.
    pub(super) fn caller(&self) -> Caller {
        match self {
            // Use the session, so that a read is ordered after its earlier writes.
            Self::Contender(contention) => Caller::Session(contention.session.id()),
            Self::Orphan(_, session) => Caller::Session(*session),
            Self::Observer(_, identities, _) | Self::Queue(_, identities) => {
                Caller::Plain(identities.clone())
            }
        }
    }

    /// Returns the session in which the recipe writes.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.caller().session()
    }
}
