//! A fair lock: the public interface of a [`Contender`], which has the state machine.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    op::Guard,
    path::Path,
    recipes::{
        Action, Input, Layout, State,
        contender::{Contender, OwnZnode},
        layout::ContenderRole,
    },
};

/// A contender for a distributed lock, which is granted in FIFO order.
///
/// Call [`acquire`](Self::acquire), then pass in inputs and take actions until there are none left.
/// [`state`](Self::state) can be called at any time.
///
/// ```
/// use std::time::Duration;
/// use quorate::node::recipes::{Action, Layout, Lock, State};
/// let mut lock = Lock::new(Layout::Curator, "/locks/a".parse()?);
/// lock.acquire([7; 16], "me".into()); // 16 bytes from a good random source
/// let action = lock.action();
/// assert!(matches!(action, Some(Action::Submit(_)))); // its place in the queue
/// assert_eq!(lock.action(), None); // waits for the reply, to be fed to `handle`
/// assert_eq!(lock.state(Duration::ZERO), State::Waiting { ahead: None });
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
#[derive(Clone, Debug)]
#[doc(alias("mutex", "InterProcessMutex"))]
pub struct Lock {
    layout: Layout,
    contender: Contender,
}

impl Lock {
    /// Creates an idle contender for the lock at `path`. `layout` selects the names of its znodes,
    /// so that it can contend with the clients of Curator or of kazoo.
    pub fn new(layout: Layout, path: Path) -> Self {
        Self { layout, contender: Contender::new(layout, path) }
    }

    /// Processes a response or event.
    pub fn handle(&mut self, input: Input) {
        self.contender.handle(input);
    }

    /// Joins the queue of the lock. `id` must be 16 bytes from a good random source, generated anew
    /// for each call: the contender finds its znode by this id if the response to the creation is
    /// lost. `data` is readable by other clients, and should identify the contender.
    ///
    /// Call this again after [`State::Lost`] to rejoin the queue; any znode left from the previous
    /// attempt is deleted first. Does nothing if the contender is already waiting or holds the
    /// lock.
    pub fn acquire(&mut self, id: [u8; 16], data: Bytes) {
        self.contender.contend(self.layout.prefix(ContenderRole::Lock, id), data);
    }

    /// Releases the lock, or stops waiting for it. The contender's znode is deleted even if the
    /// outcome of its creation is not yet known.
    pub fn release(&mut self) {
        self.contender.leave();
    }

    /// Returns the next action to perform, if any.
    #[must_use = "dropping an action leaves the recipe waiting for its response"]
    pub fn action(&mut self) -> Option<Action> {
        self.contender.action()
    }

    /// Returns the state at time `now` on the clock of [`Now::mono`](crate::Now::mono).
    pub fn state(&self, now: Duration) -> State {
        self.contender.state(now)
    }

    /// Returns a guard that passes only while this contender holds the lock, or `None` if it does
    /// not hold it. Add the guard to each transaction that only the holder may perform.
    #[doc(alias = "fencing")]
    pub fn fence(&self) -> Option<Guard> {
        self.contender.held().map(OwnZnode::fence)
    }
}
