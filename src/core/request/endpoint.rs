//! The interface between clients and the member or link that serves them.

use std::time::Duration;

use crate::{
    base::id::SessionId,
    core::request::{Claim, ClaimStatus, Read, Request, SubmitError, Ticket, Watch, WatchId},
};
#[cfg(feature = "driver")]
use crate::{
    base::{
        id::{Secret, Zxid},
        op::EventList,
    },
    core::{
        namespace::View,
        request::{Access, Attachment},
    },
};

/// The server of a session's requests: a node in this process, or a link to a remote one.
///
/// Responses, events and detachments are returned as [`Output`](super::Output)s, in apply order.
pub(crate) trait SessionEndpoint {
    /// Submits a command to the cluster.
    fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError>;

    /// Like [`submit`](Self::submit), for the opening of a session that a full disk must not
    /// prevent, because it replaces one that a service has closed for being unused. The service
    /// needs a session even to delete znodes. For a remote client, the member decides whether this
    /// exemption applies.
    fn reopen_session(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        self.submit(request)
    }

    /// Exempts the session write that was just submitted from the request timeout. The write queue
    /// of a service has deadlines of its own, and must eventually learn each write's outcome.
    fn disable_timeout(&mut self, session: SessionId, ticket: Ticket);

    /// Submits a read.
    fn read(&mut self, read: Read) -> Result<Ticket, SubmitError>;

    /// Registers a watch.
    fn watch(&mut self, watch: Watch) -> Result<WatchId, SubmitError>;

    /// Tracks a claim, the znode of a lock or a leadership, until its id is passed to
    /// [`unwatch`](Self::unwatch). Returns the claim's status if that is known at once. Otherwise
    /// the status is the claim's first update.
    fn track_claim(&mut self, claim: Claim) -> Result<(WatchId, Option<ClaimStatus>), SubmitError>;

    /// Allows a watch to deliver `events` more events.
    fn credit(&mut self, watch: WatchId, events: u32);

    /// Cancels a watch, or stops tracking a claim. Neither produces further output.
    fn unwatch(&mut self, watch: WatchId);

    /// Makes the later keep-alives of a session ask for a shorter TTL, for a fast takeover. The
    /// cluster's minimum TTL limits only the opening of a session, so `ttl` may be below it.
    fn shorten_session(&mut self, session: SessionId, ttl: Duration);

    /// Returns the current TTL of a session. A TTL can only fall, so every renewal so far was for
    /// at least this long.
    fn session_ttl(&self, session: SessionId) -> Option<Duration>;

    /// Returns the earliest expiry of a lease that was requested at `asked`, on the same clock as
    /// `asked`, which is that of the handles. The result allows for a leader whose clock runs
    /// faster, and so ends the lease before `asked + ttl`.
    fn earliest_end(&self, asked: Duration, ttl: Duration) -> Duration;
}

/// The further requests that a host makes for its handles and its connections.
#[cfg(feature = "driver")]
pub(crate) trait Endpoint: SessionEndpoint {
    /// Fails if the session has so many requests waiting that there is no room for another one of
    /// the application. Recipes skip this check, so that an application's load cannot keep them
    /// from releasing a lock.
    fn check_backlog(&self, session: SessionId) -> Result<(), SubmitError>;

    /// Returns the next change in the status of a tracked claim.
    ///
    /// The removal of a claim is available here before any later renewal of its session is
    /// reported. The caller must therefore take all updates before it acts on a renewal.
    fn next_claim_update(&mut self) -> Option<(WatchId, ClaimStatus)>;

    /// Returns the events for an [`Output::Events`](super::Output::Events) whose own list is empty
    /// because several watches share the events. Call this once for each such output, in order.
    fn take_shared_events(&mut self) -> EventList;

    /// Registers (*arms*) a watch together with its starting state, so that no change between the
    /// two is missed.
    ///
    /// A node returns a view of the tree. A link has none: a later event confirms the registration
    /// and, if `content` is set, carries the current state of the watched znodes. A node that has
    /// just started may also confirm a watch without `content` later.
    fn arm(&mut self, watch: Watch, content: bool) -> Result<(WatchId, Option<View>), SubmitError>;

    /// Makes a node report what ACLs hide from a watch that was just [armed](Self::arm), and
    /// returns the first report. A link returns `None`: it asks for reports on each watch with
    /// content, and passes them on as events.
    fn report_access(&mut self, watch: WatchId) -> Option<Access>;

    /// Returns a node's next report for a watch. The caller must take all reports before it passes
    /// on an output, which could move the watch's position past their cause.
    fn next_access_report(&mut self) -> Option<(WatchId, Access)>;

    /// Requests the watched znodes of an [armed](Self::arm) watch again. Only a link can do that. A
    /// node returns `false`, and the caller must arm a new watch instead.
    fn reload(&mut self, watch: WatchId) -> bool;

    /// Requests a progress notification, which names the zxid up to which a watch has delivered all
    /// events.
    fn progress(&mut self, watch: WatchId);

    /// Releases the snapshot of a scan that ends before its last page. A scan reads all its pages
    /// from one snapshot of the tree, which `zxid` identifies.
    fn end_scan(&mut self, zxid: Zxid);

    /// Stops serving a session without closing it.
    fn leave_session(&mut self, session: SessionId);

    /// Decides whether `opener` may use the attachment that its request to open a session has
    /// returned.
    ///
    /// A repeated request with the same secret returns the same attachment, which an earlier client
    /// may still use. In that case, this returns the higher epoch with which `opener` must attach
    /// the session first.
    fn assign_opened(&mut self, attachment: &Attachment, opener: OpenerKind) -> Option<u64>;

    /// Marks the secret of a request to open a session as generated, and not chosen by the
    /// application, so that a retry may use a new one. With the same secret, a delayed copy of the
    /// first attempt could move the session back to the member that a link has left.
    fn allow_new_secret(&mut self, ticket: Ticket);

    /// Returns the secret that a session was opened with, which a link's retry may have replaced.
    /// `None` means that the requested secret applies.
    fn session_secret(&self, session: SessionId) -> Option<Secret>;

    /// Returns whether a leader is known, or this is the only voter and about to lead. No request
    /// takes effect without a leader.
    fn has_leader(&self) -> bool;
}

/// The kind of client that has asked to open a session.
#[cfg(feature = "driver")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OpenerKind {
    /// A handle in the process of the endpoint.
    Handle,
    /// A client in another process.
    Remote,
}
