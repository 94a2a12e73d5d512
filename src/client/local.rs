//! Calls that read or control the local member directly, without going through the log.

use crate::{
    client::{Error, completion::Promise},
    id::NodeId,
    namespace::{Past, View},
    node::{Image, Node, Status},
    request::Caller,
};

/// A call that the member answers at once.
#[derive(Debug)]
pub(crate) enum LocalCall {
    Status(Promise<Status>),
    View(Caller, Promise<View>),
    Past(Caller, Promise<Past>),
    Image(Promise<Image>),
    TransferLeader(NodeId, Promise<()>),
    /// Stops this member, whose cluster has a successor.
    #[cfg(feature = "tcp")]
    Succeed(NodeId, Promise<()>),
    #[cfg(feature = "tcp")]
    LongestTtl(Promise<std::time::Duration>),
    /// Sets or clears a conflict with a peer.
    #[cfg(feature = "tcp")]
    SetConflict(Option<crate::node::Conflict>),
    #[cfg(feature = "tcp")]
    SetWarnings(Vec<String>),
}

impl LocalCall {
    pub(crate) fn answer(self, node: &mut Node) {
        match self {
            Self::Status(promise) => promise.fill(Ok(node.status())),
            Self::View(caller, promise) => {
                promise.fill(node.view_of(&caller).map_err(Error::from));
            }
            Self::Past(caller, promise) => {
                promise.fill(node.past_of(&caller).map_err(Error::from));
            }
            Self::Image(promise) => promise.fill(Ok(node.image())),
            Self::TransferLeader(to, promise) => {
                promise.fill(node.transfer_leader(to).map_err(Error::from));
            }
            #[cfg(feature = "tcp")]
            Self::Succeed(id, promise) => {
                node.succeeded(id);
                promise.fill(Ok(()));
            }
            #[cfg(feature = "tcp")]
            Self::LongestTtl(promise) => promise.fill(Ok(node.longest_ttl())),
            #[cfg(feature = "tcp")]
            Self::SetConflict(conflict) => node.set_conflict(conflict),
            #[cfg(feature = "tcp")]
            Self::SetWarnings(warnings) => node.set_warnings(warnings),
        }
    }

    pub(crate) fn refuse(self, error: Error) {
        match self {
            Self::Status(promise) => promise.fill(Err(error)),
            Self::View(_, promise) => promise.fill(Err(error)),
            Self::Past(_, promise) => promise.fill(Err(error)),
            Self::Image(promise) => promise.fill(Err(error)),
            Self::TransferLeader(_, promise) => promise.fill(Err(error)),
            #[cfg(feature = "tcp")]
            Self::Succeed(_, promise) => promise.fill(Err(error)),
            #[cfg(feature = "tcp")]
            Self::LongestTtl(promise) => promise.fill(Err(error)),
            #[cfg(feature = "tcp")]
            Self::SetConflict(_) | Self::SetWarnings(_) => {}
        }
    }
}
