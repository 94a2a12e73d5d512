//! The dispatcher, which runs the calls of handles on an `Endpoint`: a node, or the link of a
//! remote client. It does no IO, and both kinds of host run it in their turns.
//!
//! Each file imports only those that are listed before it:
//!
//! - `ids` identifies the owners of requests.
//! - `sessions` numbers the writes of each session, and sends its keep-alives.
//! - `routes` maps the tickets and watches of the endpoint to their owners.
//! - `follows` keeps the local copies of followed paths up to date.
//! - `contenders` runs the contenders for locks and elections.
//! - `dispatcher` takes the calls, and delivers the outputs.

mod contenders;
mod dispatcher;
mod follows;
pub(crate) mod ids;
pub(crate) mod routes;
pub(crate) mod sessions;

pub(crate) use dispatcher::{Dispatcher, Entropy};
