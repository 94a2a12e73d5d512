//! Requests of local clients, from submission to response.

mod answers;
mod capacity;
pub(super) mod claims;
pub(super) mod early;
#[cfg(feature = "driver")]
pub(super) mod endpoint;
pub(super) mod following;
#[cfg(feature = "driver")]
pub(super) mod inquiry;
pub(super) mod keep_alives;
pub(super) mod pending;
pub(super) mod rate;
pub(super) mod reads;
pub(super) mod replay;
pub(super) mod rounds;
#[cfg(feature = "driver")]
pub(super) mod serving;
pub(super) mod submit;
pub(super) mod watches;
