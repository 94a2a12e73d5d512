//! The requests that are submitted to this member, from submission to response
//! (docs/design/requests.md).
//!
//! - A write is validated in [`submit`], waits in [`pending`] until this member applies it, and is
//!   forwarded to the leader by [`following`]. [`keep_alives`] tracks the renewals of sessions and
//!   leases.
//! - A read waits in [`reads`], if it is linearizable also for one of the [`rounds`], and is
//!   executed by [`answers`].
//! - [`watches`] and [`claims`] report later changes of the tree. [`restoring`] keeps a new watch
//!   from reporting the changes that a restarted member applies again.
//! - [`capacity`] and [`rate`] limit the requests, and [`early`] holds those that a member might
//!   refuse only because it has not applied the cluster's current rules and limits yet. On the
//!   leader, [`replay`] detects a forwarded duplicate.
//! - `endpoint`, `serving` and `inquiry` are the interfaces for handles, for the server of remote
//!   clients, and for admin requests.

mod answers;
mod capacity;
pub(super) mod claims;
pub(super) mod early;
pub(super) mod endpoint;
pub(super) mod following;
#[cfg(feature = "driver")]
pub(super) mod inquiry;
pub(super) mod keep_alives;
pub(super) mod pending;
pub(super) mod rate;
pub(super) mod reads;
mod rebuildable;
pub(super) mod replay;
pub(super) mod restoring;
pub(super) mod rounds;
#[cfg(feature = "driver")]
pub(super) mod serving;
pub(super) mod submit;
pub(super) mod watches;
