//! The owners of the sessions that are attached through a host: handles and connections.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use crate::{
    base::{collections::CollectOrdered, id::SessionId, op::Txn},
    client::{
        Error, LeaseState, NodeGone, Shared,
        lease::LeaseCell,
        state::{gate::UnreadRefusal, session::SessionCell},
    },
    core::{
        request::{Detach, Endpoint, Request, Ticket},
        session::attached::{self, SessionWrite},
    },
    driver::dispatch::ids::ConnectionId,
};

/// The sessions of a host.
pub(crate) type Sessions = attached::Sessions<SessionOwner>;

/// The owner of an attached session.
pub(crate) enum SessionOwner {
    Handle(HandleSession),
    /// A client in another process, which requests its own keep-alives.
    Connection(ConnectionId),
}

/// The additional state of a session that a handle owns.
pub(crate) struct HandleSession {
    pub(super) cell: Arc<SessionCell>,
    shared: Arc<Shared>,
    /// Whether a remote member has refused a write, so that it and all later ones were taken back,
    /// and no result for the application reports that yet.
    has_unreported_gap: bool,
}

impl SessionOwner {
    pub(super) fn handle(cell: Arc<SessionCell>, shared: Arc<Shared>) -> Self {
        Self::Handle(HandleSession { cell, shared, has_unreported_gap: false })
    }
}

impl attached::SessionOwner for SessionOwner {
    /// A weak reference, so that the keep-alives stop when the last handle is dropped.
    type Lease = Weak<LeaseCell>;

    fn is_local(&self) -> bool {
        matches!(self, Self::Handle(_))
    }

    fn has_valid_lease(&self, _: Duration) -> bool {
        // The handles' clock decides, as it does for a guard, and not the time of the turn.
        let Self::Handle(handle) = self else { return false };
        matches!(handle.cell.state_on(&handle.shared), LeaseState::Held { .. })
    }

    fn wants(lease: &Self::Lease) -> bool {
        lease.upgrade().is_some_and(|cell| !cell.is_over())
    }

    fn end(lease: &Self::Lease) {
        if let Some(cell) = lease.upgrade() {
            cell.end();
        }
    }
}

impl Sessions {
    /// Returns up to `max` of the sessions that handles own, oldest first.
    pub(crate) fn of_handles(&self, max: usize) -> Vec<SessionId> {
        self.local().collect_set().into_iter().take(max).collect()
    }

    /// Forgets a session of a client that has disconnected, unless another owner has attached it.
    /// The session stays open.
    pub(crate) fn release(&mut self, id: SessionId, client: ConnectionId) {
        if matches!(self.owner(id), Some(SessionOwner::Connection(owner)) if *owner == client) {
            self.remove(id);
        }
    }

    /// Returns whether the session of `cell` is attached here, and the handle with this cell owns
    /// it.
    pub(super) fn is_owned_by(&self, cell: &Arc<SessionCell>) -> bool {
        let owner = self.owner(cell.id);
        matches!(owner, Some(SessionOwner::Handle(handle)) if Arc::ptr_eq(&handle.cell, cell))
    }

    /// Like [`submit`](Self::submit), if this handle still owns the session.
    pub(super) fn submit_for_handle(
        &mut self,
        endpoint: &mut dyn Endpoint,
        cell: &Arc<SessionCell>,
        txn: Txn,
    ) -> Result<(Ticket, SessionWrite), Error> {
        if !self.is_owned_by(cell) {
            return Err(session_over_error(cell));
        }
        // Fails if too many of the session's requests are waiting. Contenders call `submit`
        // directly, so that the application's load cannot keep them from releasing a lock.
        endpoint.check_backlog(cell.id)?;
        Ok(self.submit(endpoint, cell.id, |seq| Request::SessionTxn { seq, txn })?)
    }

    /// Closes a handle's session.
    pub(super) fn close(
        &mut self,
        endpoint: &mut dyn Endpoint,
        cell: &Arc<SessionCell>,
    ) -> Result<(Ticket, SessionWrite), Error> {
        if !self.is_owned_by(cell) {
            return Err(session_over_error(cell));
        }
        // Stop the keep-alives first, so that the session expires if the close fails.
        self.stop_keep_alives(cell.id);
        Ok(self.submit(endpoint, cell.id, |seq| Request::CloseSession { seq })?)
    }

    /// Takes back a write that the member has refused, and all later ones.
    pub(super) fn open_gap(&mut self, write: SessionWrite) {
        self.take_back(write);
        if let Some(SessionOwner::Handle(handle)) = self.owner_mut(write.session) {
            handle.has_unreported_gap = true;
        }
    }

    /// Withholds further writes until the application has read the result of `write`, if that is
    /// the first of the application's writes to be taken back. The write that the member refused
    /// may have been a contender's, whose result the application never sees.
    pub(super) fn report_gap(&mut self, write: SessionWrite) -> Option<UnreadRefusal> {
        let SessionOwner::Handle(handle) = self.owner_mut(write.session)? else { return None };
        // The gate fails the handle's later writes until the returned value is dropped, which
        // happens when the application reads the result.
        std::mem::take(&mut handle.has_unreported_gap).then(|| handle.cell.host_gate.refuse())
    }

    /// Forgets all sessions, because the endpoint has stopped. If another endpoint follows, the
    /// sessions and leases of handles end, and must be opened again.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        let sessions = self.take_all();
        // If the host has stopped for good, the handles find that out from the host itself.
        if !matches!(gone, NodeGone::Replaced) {
            return;
        }
        for (owner, leases) in sessions {
            let SessionOwner::Handle(handle) = owner else { continue };
            handle.cell.end(Detach::NodeEnded);
            for lease in &leases {
                <SessionOwner as attached::SessionOwner>::end(lease);
            }
        }
    }
}

/// Returns the error for a write of a session that is not attached here. If the cell has not
/// recorded why, another owner has attached the session.
pub(super) fn session_over_error(cell: &SessionCell) -> Error {
    cell.over_error().unwrap_or(Error::SessionOver { session: cell.id, cause: Detach::Moved })
}
