//! The member ids of a server.
//!
//! A server keeps its number (`myid`) for life, but Raft must not see one id with two stores. The
//! first member id of a server is its number. After the loss of its store, it takes a random
//! multiple of [`MODULUS`] plus its number, so that the last digits still identify the server.

use std::{
    hash::{BuildHasher as _, RandomState},
    num::NonZeroU64,
};

use quorate::NodeId;

/// Ids that are equal modulo this number belong to one server.
pub(crate) const MODULUS: NonZeroU64 = NonZeroU64::new(1_000_000_000_000).expect("it is not 0");

/// Returns the number of the server that has the member id `id`.
pub(crate) fn server(id: NodeId) -> u64 {
    id.as_u64() % MODULUS
}

pub(crate) fn is_same_server(one: NodeId, other: NodeId) -> bool {
    server(one) == server(other)
}

/// Returns whether `id` is not the first member id of its server.
pub(crate) fn is_replacement(id: NodeId) -> bool {
    id.as_u64() >= 2 * MODULUS.get()
}

/// Returns a new member id for the server of `id`. If it was used before, the peers reject it like
/// the previous one, and the server draws again.
pub(crate) fn replacement(id: NodeId) -> NodeId {
    let factor = 2 + RandomState::new().hash_one(id) % FACTORS;
    NodeId::new(factor * MODULUS.get() + server(id)).expect("it is between 1 and 2^53")
}

/// Keeps ids below 2^53, so that JSON parsers do not round them.
const FACTORS: u64 = 9_000;
