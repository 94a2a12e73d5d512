//! The kinds of state machine that a [`Runner`](super::Runner) can drive, and the requests in which
//! they differ.

use super::{WAITER_PROGRESS_TICKS, WATCH_CREDIT, contention::Contention};
use crate::{
    base::{
        id::{SessionId, Zxid},
        op::{EventKind, Filter, Identities},
    },
    core::{
        recipes::{Action, contender::Contender, queue::SharedQueue},
        request::{Caller, Watch},
    },
};

/// A sans-IO state machine of `crate::core::recipes`.
#[derive(Debug)]
pub(super) enum Machine {
    /// A contender that a call waits for, or that holds its lock.
    Contender(Box<Contention>),
    /// A *shared queue*: the copy of a queue from which several contenders get their positions,
    /// with their identities.
    Queue(Box<SharedQueue>, Identities),
    /// A contender whose calls have ended, but whose znode could not be deleted yet.
    Orphan(Box<Contender>, SessionId),
}

impl Machine {
    /// Returns the watch that this kind of machine needs for the changes of `filter` after `from`.
    pub(super) fn watch(&self, filter: Filter, from: Zxid, is_remote: bool) -> Watch {
        let watch =
            Watch { caller: self.caller(), from: Some(from), ..Watch::of(filter, WATCH_CREDIT) };
        match self {
            // A contender needs only the deletion of the znode. If its watch went on after that
            // event, it would read the rest of the history, and a burst of short claims would take
            // quadratic time.
            Self::Contender(_) | Self::Orphan(..) => {
                // Progress notifications advance the position of an idle watch, so that a remote
                // client can resume the watch on another member without needing old history.
                let progress_ticks = if is_remote { WAITER_PROGRESS_TICKS } else { None };
                Watch { kinds: vec![EventKind::Deleted], once: true, progress_ticks, ..watch }
            }
            // A shared queue whose watch waited for credit would fall behind, and hold up all its
            // contenders.
            Self::Queue(..) => Watch { credit: u32::MAX, ..watch },
        }
    }

    /// Takes the next request or change of a watch that the machine asks for.
    pub(super) fn action(&mut self) -> Option<Action> {
        match self {
            Self::Contender(contention) => contention.contender.action(),
            Self::Queue(queue, _) => queue.action(),
            Self::Orphan(contender, _) => contender.action(),
        }
    }

    /// Returns the session of a contender that has yet to get its znode. `Joins` limits the number
    /// of such contenders in each session.
    pub(super) fn joining_in(&self) -> Option<SessionId> {
        match self {
            Self::Contender(contention) if contention.contender.is_joining() => {
                Some(contention.session)
            }
            _ => None,
        }
    }

    /// Returns the caller of the machine's reads and watches.
    pub(super) fn caller(&self) -> Caller {
        match self {
            // Use the session, so that a read is ordered after its earlier writes.
            Self::Contender(contention) => Caller::Session(contention.session),
            Self::Orphan(_, session) => Caller::Session(*session),
            Self::Queue(_, identities) => Caller::Plain(identities.clone()),
        }
    }

    /// Returns the session in which the machine writes. Only contenders and orphans have one.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.caller().session()
    }
}
