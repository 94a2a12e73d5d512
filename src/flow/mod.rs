//! The parts of flow control that members and remote clients share (docs/design/flow-control.md).

mod budget;
mod link;
mod queue;
mod queue_time;
mod throughput;

#[cfg(feature = "driver")]
pub(crate) use self::budget::TURN_WORK_MAX;
pub(crate) use self::{
    budget::{Budget, Stage},
    link::LinkSpeed,
    queue::{Admission, FairQueue},
    queue_time::QueueTime,
    throughput::{Throughput, WINDOW_BYTES_MIN},
};
use crate::id::SessionId;

/// Requests that keep their order, and take turns with those of other flows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Flow {
    Session(SessionId),
    Sessionless(Source),
    /// The requests that open sessions. Thousands of them are still one flow.
    Openings(Source),
}

/// The sender of requests that have no session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Source {
    /// This process.
    #[default]
    Local,
    /// A remote client, or all clients of a gateway.
    #[cfg(feature = "driver")]
    Connection { queue: u64, number: u64 },
}
