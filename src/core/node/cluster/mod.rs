//! The membership, and the exchange of frames with the other members.
//!
//! A frame from a peer passes `fragments`, `order` and the node's admission before `peers`
//! dispatches it.
//!
//! | module | purpose |
//! |---|---|
//! | `admitting` | connects the node to its admission |
//! | `changes`, `membership` | requests to change the members, and the replicated result |
//! | `fragments`, `order` | split frames, and frames that have overtaken earlier ones |
//! | `heard`, `full_disks`, `releases` | which peers respond, lack space, or run which release |
//! | `next_leader` | the target of a leadership transfer |
//! | `numbered` | transports that name servers by number instead of by member id |
//! | `owner` | the input from the `Member` that runs the node |
//! | `restore` | the wait of a restored cluster for its voters |
//! | `ties` | the loss of one of two voters |

mod admitting;
pub(super) mod changes;
pub(super) mod fragments;
pub(super) mod full_disks;
pub(super) mod heard;
pub(super) mod membership;
mod next_leader;
pub(super) mod numbered;
pub(super) mod order;
pub(super) mod owner;
pub(super) mod peers;
pub(crate) mod releases;
pub(super) mod restore;
pub(super) mod ties;
