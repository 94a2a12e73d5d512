//! Calls that read or control the local member directly, without going through the log.
//!
//! A member can replace its node, and the new node may start with an older tree. Each call that
//! exposes the tree therefore first calls `Node::check_read_floor`, which fails until the new node
//! has reached the state that the handles may already have seen.

use std::fmt;

use crate::{
    base::id::NodeId,
    client::{Error, completion::Promise},
    core::{
        namespace::{Past, View},
        node::{Image, Node, Status},
        remote::NO_VIEW,
        request::{Caller, ClientLoads, SubmitError},
    },
};

/// A call that the member answers at once, without the log. A remote client forwards every kind but
/// `OnNode` and `Command` to its member.
pub(crate) enum LocalCall {
    Status(Promise<Status>),
    /// Asks for a snapshot of the whole applied state.
    Image(Promise<Image>),
    TransferLeader(NodeId, Promise<()>),
    /// Asks for the request counts of the member's clients. The server for remote clients keeps
    /// those and answers over the connection, so this call fails in a member's own process.
    Loads(Promise<ClientLoads>),
    /// Runs a function on the node, which is possible only in a member's process.
    OnNode {
        /// The error with which a remote client refuses the call.
        elsewhere: SubmitError,
        run: NodeFn,
    },
    /// A command of the `Member` that owns the node. It has no result, and is dropped if there is
    /// no node.
    #[cfg(feature = "tcp")]
    Command(Box<dyn FnOnce(&mut Node) + Send>),
}

/// A function that is called with the node, or with the reason why the call is refused.
type NodeFn = Box<dyn FnOnce(Result<&mut Node, Error>) + Send>;

impl LocalCall {
    /// Creates the call that returns the tree as `caller` may see it.
    pub(super) fn view(caller: Caller, promise: Promise<View>) -> Self {
        Self::on_node(NO_VIEW, promise, move |node| {
            node.check_read_floor()?;
            Ok(node.view_of(&caller)?)
        })
    }

    /// Creates the call that returns the tree and its history as `caller` may see them.
    pub(super) fn past(caller: Caller, promise: Promise<Past>) -> Self {
        Self::on_node(NO_HISTORY, promise, move |node| {
            node.check_read_floor()?;
            Ok(node.past_of(&caller)?)
        })
    }

    /// Creates a call that fills `promise` with the result of `run`. On a remote client it fails
    /// with `elsewhere`.
    pub(super) fn on_node<T: 'static>(
        elsewhere: SubmitError,
        promise: Promise<T>,
        run: impl FnOnce(&mut Node) -> Result<T, Error> + Send + 'static,
    ) -> Self {
        Self::OnNode { elsewhere, run: Box::new(|node| promise.fill(node.and_then(run))) }
    }

    /// Executes the call on the member's own node.
    pub(crate) fn answer(self, node: &mut Node) {
        match self {
            Self::Status(promise) => promise.fill(Ok(node.status())),
            Self::Image(promise) => {
                promise.fill(node.check_read_floor().map(|()| node.image()).map_err(Error::from));
            }
            Self::TransferLeader(to, promise) => {
                promise.fill(node.transfer_leader(to).map_err(Error::from));
            }
            Self::Loads(promise) => promise.fill(Err(NO_LOADS.into())),
            Self::OnNode { run, .. } => run(Ok(node)),
            #[cfg(feature = "tcp")]
            Self::Command(command) => command(node),
        }
    }

    /// Fails the call without executing it.
    pub(crate) fn refuse(self, error: Error) {
        match self {
            Self::Status(promise) => promise.fill(Err(error)),
            Self::Image(promise) => promise.fill(Err(error)),
            Self::TransferLeader(_, promise) => promise.fill(Err(error)),
            Self::Loads(promise) => promise.fill(Err(error)),
            Self::OnNode { run, .. } => run(Err(error)),
            #[cfg(feature = "tcp")]
            Self::Command(_) => {}
        }
    }
}

impl fmt::Debug for LocalCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalCall")
    }
}

// The errors of calls that this kind of client cannot make.
pub(crate) const NO_MEMBER: SubmitError =
    SubmitError::NotHere { what: "local member", instead: IN_A_MEMBER };
const NO_HISTORY: SubmitError =
    SubmitError::NotHere { what: "access to the history", instead: IN_A_MEMBER };
const NO_LOADS: SubmitError =
    SubmitError::NotHere { what: "list of clients", instead: "call this on a remote client" };
const IN_A_MEMBER: &str = "call this in a member's process";
