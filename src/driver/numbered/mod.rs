//! The policy for servers with fixed numbers (docs/design/identity.md, "Servers that lose their
//! store").
//!
//! A [`Supervisor`] makes all decisions of a server, for `quorate serve` and for a self-healing
//! host. [`StoreDir`] and [`Controller`] carry them out on a directory and on the membership.
//!
//! This module is public only for `quorate serve`, and is exempt from semantic versioning.
//! Applications use [`HostBuilder::self_healing`](super::HostBuilder::self_healing).

pub(crate) mod command_request;
mod dialer;
mod ensemble;
mod founding_request;
mod policy;
mod start;
mod store_dir;
mod supervisor;

use std::num::NonZeroU64;

pub use self::{
    command_request::{COMMAND_MARK, CommandRequest},
    dialer::{Connection, is_wildcard},
    ensemble::{Addresses, Ensemble, published_addresses},
    founding_request::{FoundingCommand, FoundingRequests},
    policy::{Change, Controller, Peers},
    start::{Deployment, Start, StartCause, StoreState, choose_start},
    store_dir::{OpenStore, StoreDir},
    supervisor::{Action, JoinReason, Opening, Role, Stop, StoreAction, StoreFacts, Supervisor},
};
use crate::{
    base::{config::ConfigBuilder, id::NodeId},
    core::node::bootstrap_check,
};

/// The `slog` tag of the log record of a bootstrap, by which the command line recognizes it.
pub const BOOTSTRAP_TAG: &str = bootstrap_check::BOOTSTRAP_TAG;
/// The `slog` tag of the log record that gives the cause of an election.
pub const ELECTION_TAG: &str = crate::core::node::ELECTION_TAG;

/// Ids that are equal modulo this number belong to one server.
pub const MODULUS: NonZeroU64 = NonZeroU64::new(1_000_000_000_000).expect("it is not 0");

/// Configures a member whose owner runs a [`Supervisor`].
pub fn configure(config: ConfigBuilder) -> ConfigBuilder {
    // `healed_by_policy` declares that the supervisor changes the membership.
    config.id_modulus(MODULUS).healed_by_policy()
}

/// Returns the number of the server that has the member id `id`.
pub fn server(id: NodeId) -> u64 {
    id.as_u64() % MODULUS
}

/// Returns whether two member ids belong to one server.
pub fn is_same_server(one: NodeId, other: NodeId) -> bool {
    server(one) == server(other)
}

/// Returns a new member id for the server of `id`. If the result happens to be an id that was used
/// before, the peers reject it, and the server draws again.
pub fn replacement(id: NodeId, random: u64) -> NodeId {
    // The factors 0 and 1 belong to first ids: no id can be 0, so server 0 starts with `MODULUS`.
    let factor = 2 + random % FACTORS;
    NodeId::new(factor * MODULUS.get() + server(id)).expect("it is between 1 and 2^53")
}

/// Returns whether `id` is not the first member id of its server.
fn is_replacement(id: NodeId) -> bool {
    crate::core::node::is_replacement(id, MODULUS)
}

/// The number of multiples of [`MODULUS`] from which a new id is drawn. It keeps ids below 2^53, so
/// that JSON parsers do not round them.
const FACTORS: u64 = 9_000;
