//! Leader election.
//!
//! An election is a lock whose znodes have another name, and whose data is each candidate's
//! *proposal*: the value that it publishes as the leader, such as its address. The state machine is
//! [`Contender`].

use std::time::Duration;

use bytes::Bytes;

use crate::{
    op::{Guard, Op, Txn},
    path::Path,
    recipes::{
        Action, Input, Layout, State,
        contender::{Contender, OwnZnode},
        layout::ContenderRole,
    },
};

/// A candidate in a leader election. The candidate that has waited longest is the leader.
///
/// Use an [`Observer`](crate::node::recipes::Observer) to track the current leader.
///
/// ```
/// use std::time::Duration;
/// use quorate::node::recipes::{Election, Layout, State};
/// let mut election = Election::new(Layout::Kazoo, "/app/leader".parse()?);
/// election.campaign([7; 16], "10.0.0.1:4000".into());
/// assert!(election.action().is_some());
/// assert_eq!(election.state(Duration::ZERO), State::Waiting { ahead: None });
/// assert_eq!(election.proclaim("10.0.0.1:4001".into()), None); // only a leader proclaims
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
#[derive(Clone, Debug)]
#[doc(alias("LeaderLatch", "leader election"))]
pub struct Election {
    layout: Layout,
    contender: Contender,
}

impl Election {
    /// Creates an idle candidate for the election at `path`.
    pub fn new(layout: Layout, path: Path) -> Self {
        Self { layout, contender: Contender::new(layout, path) }
    }

    /// Processes a response or event.
    pub fn handle(&mut self, input: Input) {
        self.contender.handle(input);
    }

    /// Enters the election. `id` must be 16 bytes from a good random source, generated anew for
    /// each call. Observers see `proposal` once this candidate is the leader.
    ///
    /// Call this again after [`State::Lost`] to re-enter the election. Does nothing if the
    /// candidate is already waiting or is the leader.
    pub fn campaign(&mut self, id: [u8; 16], proposal: Bytes) {
        self.contender.contend(self.layout.prefix(ContenderRole::Candidate, id), proposal);
    }

    /// Gives up the leadership, or withdraws from the election. The candidate's znode is deleted
    /// even if the outcome of its creation is not yet known.
    pub fn resign(&mut self) {
        self.contender.leave();
    }

    /// Returns the next action to perform, if any.
    #[must_use = "dropping an action leaves the recipe waiting for its response"]
    pub fn action(&mut self) -> Option<Action> {
        self.contender.action()
    }

    /// Returns the state at time `now` on the caller's monotonic clock. That clock must not run
    /// slow, or the leadership would seem to be held after its lease has ended.
    pub fn state(&self, now: Duration) -> State {
        self.contender.state(now)
    }

    /// Returns a transaction that replaces the leader's proposal, or `None` if this candidate is
    /// not the leader. The transaction has no effect once another candidate is the leader.
    pub fn proclaim(&self, proposal: Bytes) -> Option<Txn> {
        let own = self.contender.held()?;
        let set = Op::Set { path: own.path.clone(), data: proposal, version: None };
        Some(Txn::new(set).guard(own.fence()))
    }

    /// Returns a guard that passes only while this candidate is the leader, or `None` if it is not
    /// the leader. Add the guard to each transaction that only the leader may perform.
    #[doc(alias = "fencing")]
    pub fn fence(&self) -> Option<Guard> {
        self.contender.held().map(OwnZnode::fence)
    }
}
