//! Checkers for the histories that clients observe, one property per file.
//!
//! Record the requests and responses, and then call `check`. The public checkers do not depend on
//! the simulator, so a test of real processes can use them too. Record events in the order in which
//! the clients saw them, and leave operations without a response open.
//!
//! ```
//! use quorate::internal::simulation::check::{Linear, Operation, Seen};
//! let mut history = Linear::new();
//! // Call `begin` before a request is sent.
//! let write = history.begin(1, Operation::Create { value: 7 });
//! let _killed = history.begin(1, Operation::Set { value: 8, expected: None });
//! // Call `end` after its response is read. The second write never gets a response.
//! history.end(write, Seen::Done);
//! let read = history.begin(1, Operation::Read);
//! history.end(read, Seen::Found(8, 1));
//! assert!(history.check().is_ok(), "the unanswered write was applied");
//! ```

mod acl;
mod exactly_once;
mod fifo;
mod holders;
mod lease;
mod linear;
mod lock;
#[cfg(test)]
pub(super) mod mirror;
mod moves;
mod order;
mod restore;
mod transactions;
mod votes;
mod watch;

pub use acl::Leaks;
pub use exactly_once::ExactlyOnce;
pub use fifo::Fifo;
pub(super) use holders::{Claim, Holders};
pub use lease::Leases;
pub use linear::{Linear, Operation, Seen};
pub use lock::Locks;
pub use moves::Moves;
pub(super) use restore::check_restores;
pub use transactions::{Test, Told, Transaction, Transactions};
pub(super) use votes::check_votes;
pub use watch::Watches;
