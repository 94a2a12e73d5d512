//! The parts of flow control that members and remote clients share (docs/design/flow-control.md).
//!
//! [`Budget`] bounds the work of one turn, [`FairQueue`] shares a queue among [`Flow`]s, and
//! [`Throughput`] sizes the windows.

mod budget;
mod link;
mod queue;
mod queue_time;
mod throughput;

use std::borrow::Cow;

#[cfg(feature = "driver")]
pub(crate) use self::budget::TURN_WORK_MAX;
pub(crate) use self::{
    budget::{Budget, Stage},
    link::LinkSpeed,
    queue::{FairQueue, FlowAdmission},
    queue_time::QueueTime,
    throughput::{Throughput, WINDOW_BYTES_MIN},
};
use crate::base::{collections::Key, id::SessionId};

/// A group of requests that keep their order among themselves. When requests have to wait, each
/// flow gets an equal share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Flow {
    /// The requests of one session.
    Session(SessionId),
    /// The requests of one sender that belong to no session.
    Sessionless(Source),
    /// The requests by which one sender opens sessions. They form one flow however many there are,
    /// so that together they get a single share.
    Openings(Source),
}

impl Key for Flow {
    type Repr = Self;

    fn repr(&self) -> Cow<'_, Self> {
        Cow::Borrowed(self)
    }
}

/// The sender of requests that have no session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Source {
    /// This process.
    #[default]
    Local,
    /// A remote client, or all clients of a gateway such as the ZooKeeper listener. `queue`
    /// identifies the transport or gateway, and `number` the remote client within a transport. All
    /// clients of a gateway share one number.
    #[cfg(feature = "driver")]
    Connection { queue: u64, number: u64 },
}
