//! The parts of a read round that concern the leader's permit: its state, and the promises with
//! which the voters extend it (docs/design/anchor.md, "Outages of the anchor").

use std::time::Duration;

use crate::base::{id::Zxid, proto, time::as_micros};

/// The state of the leader's permit when it responds to a read round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PermitNotice {
    /// The zxid of the transaction that set the cluster wait. The wait can change, so this
    /// identifies the value under which the permit was granted.
    pub(crate) cluster_wait_zxid: Zxid,
    /// The time for which the permit still lasts.
    pub(crate) remaining: Duration,
    /// The time on the leader's clock, if it asks the receiver for a [`PermitPromise`].
    pub(crate) asked_at: Option<Duration>,
}

/// A voter's statement that it has restarted its wait for a recovery, at some time after the
/// leader's `asked_at`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PermitPromise {
    /// The term of the leader that has asked. `asked_at` is on that leader's clock, so it means
    /// nothing in another term.
    pub(crate) term: u64,
    /// The `asked_at` of the `PermitNotice` that this promise answers.
    pub(crate) asked_at: Duration,
}

impl PermitNotice {
    pub(super) fn to_proto(self) -> proto::PermitNotice {
        proto::PermitNotice {
            setting_zxid: self.cluster_wait_zxid.as_u64(),
            remaining_us: as_micros(self.remaining),
            asked_at_us: self.asked_at.map(as_micros),
        }
    }

    pub(super) fn from_proto(proto: proto::PermitNotice) -> Self {
        Self {
            cluster_wait_zxid: Zxid::new(proto.setting_zxid),
            remaining: Duration::from_micros(proto.remaining_us),
            asked_at: proto.asked_at_us.map(Duration::from_micros),
        }
    }
}

impl PermitPromise {
    pub(super) fn to_proto(self) -> proto::PermitPromise {
        proto::PermitPromise { term: self.term, asked_at_us: as_micros(self.asked_at) }
    }

    pub(super) fn from_proto(proto: proto::PermitPromise) -> Self {
        Self { term: proto.term, asked_at: Duration::from_micros(proto.asked_at_us) }
    }
}
