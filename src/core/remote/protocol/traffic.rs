//! How flow control counts each message (docs/design/flow-control.md, "Windows").
//!
//! A link and its member must count the same messages, so both ask this module. Its matches have no
//! wildcard arm: a new kind of message does not compile until it has a class.

use super::{ClientPayload, ServerPayload};
use crate::core::request::Request;

/// The class of a message from a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TrafficClass {
    /// A request of the application. It waits for room in the link's send window, and the member
    /// counts it until it has sent the [response](ServerPayload::is_counted_response).
    Windowed,
    /// A request on which a lease depends. The member counts it, but it does not wait for the
    /// link's send window, which leaves a reserve for it.
    Urgent,
    /// The check of a claim. It does not wait for the link's send window. The member answers it at
    /// once and ahead of all data, and limits the checks separately.
    ClaimCheck,
    /// A keep-alive, or a message that only controls an earlier request or the connection. Neither
    /// side counts it.
    Uncounted,
}

impl ClientPayload {
    /// Returns the class of this message.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn traffic(&self) -> TrafficClass {
        match self {
            Self::Request(request) => match request {
                Request::KeepAlive { .. } | Request::KeepLeaseAlive { .. } => {
                    TrafficClass::Uncounted
                }
                Request::Attach { .. } => TrafficClass::Urgent,
                Request::OpenSession { .. }
                | Request::SessionTxn { .. }
                | Request::Txn { .. }
                | Request::CloseSession { .. }
                | Request::AddLearner(_)
                | Request::Promote(_)
                | Request::Demote(_)
                | Request::Remove(_)
                | Request::ForceRemove(_)
                | Request::SetLimits(_)
                | Request::SetVoterList(_)
                | Request::FinishUpgrade => TrafficClass::Windowed,
            },
            Self::Read(_) | Self::Watch { .. } | Self::Admin(_) => TrafficClass::Windowed,
            Self::Claim(_) => TrafficClass::ClaimCheck,
            Self::ReceiveWindowEnd(_)
            | Self::OutdatedWindow
            | Self::Shorten { .. }
            | Self::EndScan(_)
            | Self::Credit(_)
            | Self::Progress
            | Self::Unwatch
            | Self::Login { .. }
            | Self::Name(_)
            | Self::More => TrafficClass::Uncounted,
        }
    }
}

impl ServerPayload {
    /// Returns whether this is the message after which a [windowed](TrafficClass::Windowed) or
    /// [urgent](TrafficClass::Urgent) request no longer counts.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn is_counted_response(&self) -> bool {
        match self {
            Self::Reply { .. }
            | Self::Found { .. }
            | Self::Attached(_)
            | Self::Refused(_)
            | Self::Armed { .. } => true,
            // An admin request counts until its whole response is sent.
            Self::Chunk { last, .. } => *last,
            Self::Renewed
            | Self::RenewedFor(_)
            | Self::ClaimChecked(_)
            | Self::ClaimRemoved
            | Self::LeaseEnded { .. }
            | Self::Detached { .. }
            | Self::Events { .. }
            | Self::FirstEvents { .. }
            | Self::EditedEvent { .. }
            | Self::Progress(_)
            | Self::Access(_)
            | Self::WatchEnded(_)
            | Self::Content { .. }
            | Self::State(_) => false,
        }
    }
}
