//! The interface between the simulator and the application under test.

use std::time::Duration;

use crate::{base::id::NodeId, client::Client, sim::Rng};

/// The application under test on one member. It runs as in production, but is polled instead of
/// having its own threads.
///
/// It is dropped when its process dies, and created again on restart. Share any state that outlives
/// a process, such as the application's own files, with the test (`Rc<RefCell<..>>`).
pub(crate) trait Application {
    /// Makes progress without blocking. It is called every 10 ms, and after each turn in which its
    /// member delivered something to a handle.
    ///
    /// Read completions and acquisitions with `try_take`, or poll them as futures.
    fn poll(&mut self, at: &mut Instance<'_>);
}

/// The context in which an application is polled.
#[derive(Debug)]
pub(crate) struct Instance<'a> {
    /// A client of the member that the application runs on.
    pub(crate) client: &'a Client,
    /// The id of the member.
    pub(crate) node: NodeId,
    /// The number of times that the member has started, including this one.
    pub(crate) life: u64,
    /// The time since the process started, on its monotonic clock, which may drift and jump.
    pub(crate) now: Duration,
    /// The random number generator. Any other source of randomness makes runs irreproducible.
    pub(crate) rng: &'a mut Rng,
    /// The member's host, for calls on its node.
    #[cfg(quorate_dev)]
    pub(crate) host: Option<&'a mut crate::driver::Host>,
}

/// An application that does nothing.
#[derive(Debug)]
pub(super) struct Idle;

impl Application for Idle {
    fn poll(&mut self, _: &mut Instance<'_>) {}
}
