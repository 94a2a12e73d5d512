//! The interface between the client handles and the member or link that serves them.

use std::time::Duration;

use crate::{
    id::{ClusterId, LeaseId, Lineage, NodeId, Secret, SessionId, Zxid},
    namespace::View,
    request::{AdminRequest, Chunks, Read, Request, SubmitError, Ticket, Watch, WatchId},
};

/// The server of client requests: everything that a [`driver`](crate::driver) needs from a member.
///
/// Responses, events and detachments are returned as [`Output`](super::Output)s, in apply order.
pub(crate) trait Endpoint {
    /// Submits a command to the cluster.
    fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError>;

    /// Exempts the session write that was just submitted from the request timeout.
    fn disable_timeout(&mut self, session: SessionId, ticket: Ticket);

    /// Submits a read.
    fn read(&mut self, read: Read) -> Result<Ticket, SubmitError>;

    /// Registers a watch.
    fn watch(&mut self, watch: Watch) -> Result<WatchId, SubmitError>;

    /// Registers a watch, and returns the tree at that moment if it is available locally.
    /// Otherwise, a later event confirms the registration and, if `content` is set, has the initial
    /// znodes.
    fn arm(&mut self, watch: Watch, content: bool) -> Result<(WatchId, Option<View>), SubmitError>;

    /// Answers a remote client's administrative request, if this is a member.
    fn admin_request(&mut self, what: AdminRequest) -> Result<Chunks, SubmitError>;

    /// Requests the content of a watch again. Returns `false` if the caller must arm a new watch
    /// instead.
    fn reload(&mut self, watch: WatchId) -> bool;

    /// Allows a watch to deliver `events` more events.
    fn credit(&mut self, watch: WatchId, events: u32);

    /// Requests a progress notification from a watch.
    fn progress(&mut self, watch: WatchId);

    /// Cancels a watch, which produces no further output.
    fn unwatch(&mut self, watch: WatchId);

    /// Stops serving a session without closing it.
    fn leave_session(&mut self, session: SessionId);

    /// Marks the secret of an open request as generated, so that a retry may use a new one.
    fn may_draw_again(&mut self, ticket: Ticket);

    /// Returns the secret that a session was opened with, if it differs from the requested one.
    fn session_secret(&self, session: SessionId) -> Option<Secret>;

    /// Returns the zxid of the last applied transaction.
    fn zxid(&self) -> Zxid;

    /// Returns the lineage of that zxid.
    fn lineage(&self) -> Lineage;

    /// Returns the lineages that this one continues, if this is a member.
    fn predecessors(&self) -> &[Lineage] {
        &[]
    }

    /// Returns the id of the cluster, if this is a member.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Returns the members, each with whether it is a voter, if this is a member.
    fn members(&self) -> Vec<(NodeId, bool)> {
        Vec::new()
    }

    /// Returns the reason why this member refuses clients even if it has a leader.
    fn refusal(&self) -> Option<String> {
        None
    }

    /// Returns the epoch of a session's current attachment, if known.
    fn session_epoch(&self, session: SessionId) -> Option<u64>;

    /// Returns whether a leader is known, or this is the only voter and about to lead. No request
    /// takes effect without a leader.
    fn has_leader(&self) -> bool;

    /// Returns whether this member has resigned as the leader, and knows of no election since.
    fn has_lost_quorum(&self) -> bool {
        false
    }

    /// Returns whether another member may have free disk space.
    fn others_have_room(&self) -> bool;

    /// Returns whether the pending requests have reached half their limit. Callers that can queue
    /// their own requests should leave the remaining capacity to others.
    fn is_crowded(&self) -> bool;

    /// Returns the TTL of a session's additional lease.
    fn lease_ttl(&self, lease: LeaseId) -> Option<Duration>;

    /// Returns the time that is recorded for a request submitted now, on the clients' clock.
    fn now(&self) -> Duration;

    /// Returns the earliest expiry of a lease that was requested at `asked`, on the clients' clock.
    fn earliest_end(&self, asked: Duration, ttl: Duration) -> Duration;
}
