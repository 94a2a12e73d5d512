//! The state that handles share with the host, and the messages that pass through it. A *cell* is a
//! value that the host writes and handles read.
//!
//! Nothing here imports a handle, a call or the mailbox. `tests/tidy` checks this.

pub(crate) mod contact;
pub(super) mod expiry;
pub(crate) mod feed;
pub(crate) mod followed;
pub(crate) mod gate;
pub(crate) mod gateway;
pub(crate) mod latency;
pub(crate) mod retried;
pub(crate) mod services;
pub(crate) mod session;
pub(crate) mod snapshot;
pub(crate) mod start;
pub(crate) mod stream;
#[cfg(test)]
pub(crate) mod test_hooks;
pub(crate) mod writes;
