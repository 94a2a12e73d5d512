//! The seam between clients and whoever answers them.

use std::time::Duration;

use crate::{
    id::{ClusterId, LeaseId, Lineage, Secret, SessionId, Zxid},
    namespace::View,
    request::{AdminRequest, Chunks, Read, Request, SubmitError, Ticket, Watch, WatchId},
};

/// Whoever answers the requests of clients: all that a [`driver`](crate::driver) asks of a member.
///
/// Answers, events and the ends of attachments come back as [`Output`](super::Output)s, in the
/// order in which the endpoint has applied them.
pub(crate) trait Endpoint {
    /// Takes a command for the cluster.
    fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError>;

    /// Exempts the session write that was just submitted from the request timeout.
    fn disable_timeout(&mut self, session: SessionId, ticket: Ticket);

    /// Takes a read.
    fn read(&mut self, read: Read) -> Result<Ticket, SubmitError>;

    /// Arms a watch.
    fn watch(&mut self, watch: Watch) -> Result<WatchId, SubmitError>;

    /// Arms a watch, and gives the tree at the same moment, if it can be had here. If not, whoever
    /// watches is told when the watch stands, and what was there then if `content` is wanted.
    fn arm(&mut self, watch: Watch, content: bool) -> Result<(WatchId, Option<View>), SubmitError>;

    /// What a client outside the cluster wants to know of the member, if this is one.
    fn admin_request(&self, what: AdminRequest) -> Option<Chunks>;

    /// Requests the content of a watch again. Returns `false` if the caller must arm a new watch
    /// instead.
    fn reload(&mut self, watch: WatchId) -> bool;

    /// Lets a watch hand out `events` more.
    fn credit(&mut self, watch: WatchId, events: u32);

    /// Asks a watch to say how far it has come.
    fn progress(&mut self, watch: WatchId);

    /// Ends a watch; nothing of it comes out any more.
    fn unwatch(&mut self, watch: WatchId);

    /// Nobody here has the session any more, which lives on.
    fn leave_session(&mut self, session: SessionId);

    /// The secret of an opening was drawn, and may be another one if it is asked for again.
    fn may_draw_again(&mut self, ticket: Ticket);

    /// The secret under which a session was opened, if that is not the one that was asked for.
    fn session_secret(&self, session: SessionId) -> Option<Secret>;

    /// The last transaction that was applied.
    fn zxid(&self) -> Zxid;

    /// Of which history that is.
    fn lineage(&self) -> Lineage;

    /// Returns the lineages that this one continues, if this is a member.
    fn predecessors(&self) -> &[Lineage] {
        &[]
    }

    /// Returns the id of the cluster, if this is a member.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Returns the reason why this member refuses clients even if it has a leader.
    fn refusal(&self) -> Option<String> {
        None
    }

    /// The epoch of a session's attachment in force, as far as it is known.
    fn session_epoch(&self, session: SessionId) -> Option<u64>;

    /// Whether a leader is known, or is about to be, for there is nobody else: without one nothing
    /// that is submitted takes effect.
    fn has_leader(&self) -> bool;

    /// Whether another member may have room on its disk.
    fn others_have_room(&self) -> bool;

    /// Whether half of what may wait does: who can wait himself is to leave the rest to others.
    fn is_crowded(&self) -> bool;

    /// How long a lease beside a session's own lives without renewal.
    fn lease_ttl(&self, lease: LeaseId) -> Option<Duration>;

    /// As which moment it counts when something is asked for now, by the clock of the clients.
    fn now(&self) -> Duration;

    /// The earliest end of a lease that was asked for at `asked`, by the clock of the clients.
    fn earliest_end(&self, asked: Duration, ttl: Duration) -> Duration;
}
