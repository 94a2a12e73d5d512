//! The dispatcher, which runs the calls of handles on an `Endpoint`: a node, or the link of a
//! remote client. It does no IO, and both kinds of host run it in their turns.
//!
//! The module `session` has the rules, and this one connects them to handles and connections. Each
//! file imports only those that are listed before it:
//!
//! - `ids` identifies the clients in other processes.
//! - `sessions` has the owners of sessions.
//! - `routes` has the owners of tickets and watches.
//! - `follows` keeps the local copies of followed paths up to date.
//! - `holders` has the handles of contenders.
//! - `dispatcher` takes the calls, and delivers the outputs.

mod dispatcher;
mod follows;
mod holders;
pub(crate) mod ids;
pub(crate) mod routes;
pub(crate) mod sessions;

pub(crate) use dispatcher::{Dispatcher, Entropy};
