//! Leader election and a fair lock, as state machines over znodes.
//!
//! The recipes are sans-IO: they consume responses and produce the next [`Action`], and have no
//! access to a handle, a clock or a node. `session::contenders` runs them.
//!
//! **After each [`Input`], take actions until there are none left.** At most one action that
//! expects a response is in flight at a time.
//!
//! A contender watches only its predecessor, which avoids the herd effect. Its fencing token is the
//! czxid of its znode, and increases with each holder. A contender that has lost its ownership
//! never holds the same token again.
//!
//! Znode names and ordering follow the ZooKeeper recipes (Curator's `LockInternals`, kazoo's
//! `Lock`): contenders are ordered by the sequence number at the end of the name, regardless of
//! which client created the znode.

pub(crate) mod contender;
mod creation;
pub(crate) mod follower;
pub(crate) mod layout;
pub(crate) mod listing;
pub(crate) mod queue;
#[cfg(test)]
mod tests;

#[cfg(feature = "driver")]
use std::time::Duration;

use bytes::Bytes;

use crate::base::{
    id::Zxid,
    op::{Event, Filter, OpError, Outcome, Stat, Txn},
    path::Path,
};

pub use layout::Layout;

/// An operation that the caller must perform for a recipe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Submit this transaction in the contender's session. Respond with [`Input::Replied`].
    Submit(Txn),
    /// List a page of children. Respond with [`Input::Listed`].
    List {
        /// The path of the parent znode.
        path: Path,
        /// If set, only names that sort after this one are listed.
        after: Option<String>,
        /// The minimum zxid of the response. Any member that has applied it can serve the read.
        at_least: Zxid,
    },
    /// Read a znode. Respond with [`Input::Read`].
    Get {
        /// The path of the znode.
        path: Path,
        /// The minimum zxid of the response. Any member that has applied it can serve the read.
        at_least: Zxid,
    },
    /// Set a watch, and report its results with [`Input::Event`] and [`Input::WatchEnded`]. If the
    /// watch cannot be set, respond with [`Input::WatchEnded`].
    Watch {
        /// The znodes to watch. The filter also identifies the watch.
        filter: Filter,
        /// The zxid after which events must be delivered.
        from: Zxid,
    },
    /// Cancel the watch that has this filter.
    Unwatch(Filter),
}

impl Action {
    /// Returns whether the action expects a response. The recipe produces no other such action
    /// until it has received that response.
    pub(crate) fn has_answer(&self) -> bool {
        !matches!(self, Self::Watch { .. } | Self::Unwatch(_))
    }
}

/// A response or event that the caller passes to a recipe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Input {
    /// The response to [`Action::Submit`].
    Replied {
        /// The reply's zxid.
        zxid: Zxid,
        /// The result of the transaction.
        result: Result<Outcome, Failure>,
    },
    /// The response to [`Action::List`].
    Listed {
        /// The zxid at which the tree was read.
        zxid: Zxid,
        /// The names in this page, and whether more pages follow.
        result: Result<(Vec<String>, bool), Failure>,
    },
    /// The response to [`Action::Get`].
    Read {
        /// The zxid at which the tree was read.
        zxid: Zxid,
        /// The data and stat of the znode, or `None` if it does not exist.
        result: Result<Option<(Bytes, Stat)>, Failure>,
    },
    /// A watch delivered an event.
    Event(Event),
    /// A watch has ended, and events may have been missed.
    WatchEnded(Filter),
}

/// The reason why a recipe's [`Action`] failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The replicated state machine rejected the operation.
    Op(OpError),
    /// The operation may have been applied. The recipe finds out with a read in its session, which
    /// waits for the operation.
    Unknown,
    /// The operation had no effect. The recipe retries it.
    NotDone,
}

/// The state of a contender at a given time on the caller's clock.
#[cfg(feature = "driver")]
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum State {
    /// The contender is not in the queue.
    Idle,
    /// The contender is waiting in the queue, or is joining it.
    Waiting {
        /// The number of contenders ahead at the last check, or `None` before the first check.
        ahead: Option<usize>,
    },
    /// The contender holds the lock or the leadership exclusively.
    Held {
        /// The fencing token: the czxid of the contender's znode. It increases with each holder.
        token: Zxid,
        /// The time on the caller's monotonic clock until which ownership is guaranteed without
        /// further renewals.
        until: Duration,
    },
    /// The session was not renewed in time, so ownership may have been lost. Stop the protected
    /// work and wait for the next state.
    Suspended {
        /// The fencing token, which remains valid if the session turns out to be alive.
        token: Zxid,
    },
    /// The contender has permanently lost its ownership or its position in the queue.
    Lost,
    /// The cluster rejected one of the contender's operations.
    Failed(OpError),
}
