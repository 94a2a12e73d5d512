//! Submits the requests of one remote client, restricted to its own identities and sessions.

use super::{RemoteClient, RemoteSession, Renewal, SubmitRejection};
use crate::{
    base::{
        id::{LeaseId, SessionId},
        op::{Identities, reserved::SERVER_LIST},
    },
    core::{
        namespace::SNAPSHOTS_MAX,
        node::Node,
        request::{Caller, Read, ReadOutcome, Request, SessionEndpoint, SubmitError, Ticket},
    },
};

impl RemoteClient {
    /// Submits a request with the client's identities. Keep-alives have no ticket.
    pub(super) fn request(
        &mut self,
        number: u64,
        request: Request,
        node: &mut Node,
    ) -> Result<Option<Ticket>, SubmitRejection> {
        let identities = self.identities.clone();
        let request = match request {
            // The address of a new server is part of a membership change.
            Request::Txn { txn, .. } if self.may_administer() && txn.only_sets(SERVER_LIST) => {
                Request::Txn { identities: Identities::superuser(), txn }
            }
            Request::Txn { txn, .. } => Request::Txn { identities, txn },
            Request::OpenSession { secret, ttl, .. } => {
                let request = Request::OpenSession { secret, ttl, identities };
                // `submit` refuses a new session on a full disk, so that the client moves to a
                // member with room. If no other member has room, the session is opened anyway,
                // because a service needs one to delete anything: `reopen_session` is `submit`
                // without that check.
                let ticket = if node.others_have_room() {
                    SessionEndpoint::submit(node, request)?
                } else {
                    SessionEndpoint::reopen_session(node, request)?
                };
                self.openings.insert(number, secret);
                return Ok(Some(ticket));
            }
            Request::Attach { session, secret, epoch, .. } => {
                Request::Attach { session, secret, epoch, identities }
            }
            Request::SessionTxn { seq, .. } | Request::CloseSession { seq }
                if !self.has_attached(seq.session, seq.epoch) =>
            {
                return Err(not_attached(seq.session, seq.epoch).into());
            }
            Request::SessionTxn { .. } | Request::CloseSession { .. } => request,
            Request::KeepAlive { session, epoch, .. } => {
                return Ok(self.keep_alive(number, (session, epoch), None, request, node)?);
            }
            Request::KeepLeaseAlive { session, epoch, lease } => {
                return Ok(self.keep_alive(
                    number,
                    (session, epoch),
                    Some(lease),
                    request,
                    node,
                )?);
            }
            // The remaining requests change the cluster.
            request if self.may_administer() => request,
            _ => return Err(SubmitRejection::NotSuperuser),
        };
        Ok(Some(SessionEndpoint::submit(node, request)?))
    }

    /// Submits a read with the client's identities, or in one of its sessions.
    pub(super) fn read(&self, read: Read, node: &mut Node) -> Result<Ticket, SubmitError> {
        let caller = self.caller(&read.caller)?;
        SessionEndpoint::read(node, Read { caller, ..read })
    }

    /// Submits a keep-alive, and remembers its number until a renewal confirms it.
    fn keep_alive(
        &mut self,
        number: u64,
        (session, epoch): (SessionId, u64),
        lease: Option<LeaseId>,
        request: Request,
        node: &mut Node,
    ) -> Result<Option<Ticket>, SubmitError> {
        let attached = match self.sessions.get_mut(&session) {
            Some(attached) if attached.epoch == epoch => attached,
            _ => return Err(not_attached(session, epoch)),
        };
        let ttl = match lease {
            None => attached.ttl,
            Some(lease) => node.lease_ttl(lease).ok_or(SubmitError::NoLease { session, lease })?,
        };
        SessionEndpoint::submit(node, request)?;

        if attached.renewals.len() >= RENEWALS_MAX {
            attached.prune_renewals(lease, node);
        }
        let accepted_at = node.now();
        let until = node.earliest_end(accepted_at, ttl);
        attached.renewals.push_back(Renewal { number, lease, accepted_at, until });
        Ok(None)
    }

    /// Remembers the snapshot of a scan that has further pages.
    pub(super) fn remember_scan(&mut self, found: &ReadOutcome) {
        let ReadOutcome::Scanned { page, snapshot: (_, zxid) } = found else { return };
        // The last page names no position at which to resume.
        if page.head.resume.is_none() {
            return;
        }
        let is_new = self.scanned.insert(*zxid);
        // The node keeps no more snapshots than this, so the oldest is likely to be gone.
        if is_new && self.scanned.len() > SNAPSHOTS_MAX {
            self.scanned.pop_first();
        }
    }

    /// Returns whether the client has attached `session` with this epoch.
    pub(super) fn has_attached(&self, session: SessionId, epoch: u64) -> bool {
        self.sessions.get(&session).is_some_and(|attached| attached.epoch == epoch)
    }

    /// Restricts `caller` to the client's own identities and sessions.
    pub(super) fn caller(&self, caller: &Caller) -> Result<Caller, SubmitError> {
        match caller {
            Caller::Plain(_) => Ok(Caller::Plain(self.identities.clone())),
            Caller::Session(session) if self.sessions.contains_key(session) => Ok(caller.clone()),
            Caller::Session(session) => Err(SubmitError::not_attached_in_any_epoch(*session)),
        }
    }
}

impl RemoteSession {
    /// Makes room for a keep-alive of `lease`. Forgets the oldest keep-alives of that lease, and
    /// every keep-alive whose lease has ended.
    fn prune_renewals(&mut self, lease: Option<LeaseId>, node: &Node) {
        // A later keep-alive of a lease covers the earlier ones, but not those of other leases.
        let count = self.renewals.iter().filter(|renewal| renewal.lease == lease).count();
        let mut excess = count.saturating_sub(LEASE_RENEWALS_MAX - 1);
        self.renewals.retain(|renewal| {
            if excess > 0 && renewal.lease == lease {
                excess -= 1;
                return false;
            }
            renewal.lease.is_none_or(|lease| node.lease_ttl(lease).is_some())
        });
    }
}

fn not_attached(session: SessionId, epoch: u64) -> SubmitError {
    SubmitError::NotAttached { session, epoch }
}

/// The number of a session's uncommitted keep-alives at which they are pruned. They pile up while
/// there is no quorum.
const RENEWALS_MAX: usize = 64;
/// The number of its newest keep-alives that a lease keeps when it is pruned.
const LEASE_RENEWALS_MAX: usize = 8;
