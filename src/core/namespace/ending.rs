//! Closing and expiry of sessions and leases, and reaping of containers and TTL znodes. Each of
//! these is one transaction, which includes deleting the affected znodes.
//!
//! The leader proposes each expiry and reaping, and applying the command checks it again
//! (docs/design/sessions.md, "Expiry").
//!
//! The check in a `ReapNode` command includes the margin of one tick, because the znode may have
//! got a new deadline from a write that the leader had not applied when it proposed the removal.

use std::sync::Arc;

use super::{Applied, Namespace, session::SequenceAdmission};
use crate::base::{
    id::{LeaseId, SessionId, Zxid},
    mutant::Mutant,
    op::{Outcome, Reply},
    path::Path,
};

impl Namespace {
    /// Closes a session. The flag is `true` if this command ended it.
    pub(super) fn close_session(&mut self, id: SessionId, epoch: u64, seq: u64) -> (Reply, bool) {
        let state = &mut self.state;
        // `admit` checks the epoch and the sequence number. `None` skips the check for room among
        // the session's cached replies, because the reply to a close is not cached.
        let admission = state.sessions.admit(id, epoch, seq, None, &state.parameters);
        match admission {
            SequenceAdmission::Refuse(error) => (self.reply(Err(error)), false),
            SequenceAdmission::Cached(reply) => (reply, false),
            SequenceAdmission::Next => {
                self.end_session(id);
                (self.reply(Ok(Outcome::Closed)), true)
            }
        }
    }

    /// Ends a session or a lease whose deadline has passed.
    pub(super) fn expire(&mut self, lease: LeaseId) -> Applied {
        let clock_us = self.state.clock_us;
        // A keep-alive may have extended the deadline since the leader proposed this command.
        let is_due = |deadline_us| clock_us >= deadline_us || Mutant::ExpiryUnchecked.active();
        // Sessions and leases share one sequence of ids, so the id names one or the other.
        let id = lease.session();
        if let Some(session) = self.session(id).filter(|session| is_due(session.deadline_us)) {
            self.end_session(id);
            return Applied::Expired { session: id, epoch: session.epoch };
        }
        let granted =
            self.state.sessions.lease(lease).filter(|granted| is_due(granted.deadline_us));
        let Some(session) = granted.map(|granted| granted.session) else {
            return Applied::NotExpired { lease };
        };
        let ended = self.state.sessions.remove_lease(lease);
        self.remove_znodes(ended.into_iter().flat_map(|(_, ephemerals)| ephemerals));
        Applied::LeaseExpired { lease, session }
    }

    /// Deletes a znode if it is still due and has not been recreated.
    pub(super) fn reap_node(&mut self, path: Path, czxid: Zxid) -> Applied {
        let state = &self.state;
        let znode = state.tree.get(path.as_str());
        let znode = znode.filter(|znode| znode.czxid == czxid && !znode.skips_grace(state.rules()));
        let Some(end_us) = znode.and_then(|znode| state.tree.deadlines.lifetime_end(znode)) else {
            return Applied::NotReaped { path };
        };
        // The replicated clock can lag by up to a tick when a znode is written, so a margin of one
        // tick keeps a TTL from ending early.
        let has_margin = state.rules().reaps_with_margin;
        let deadline_us = if has_margin { state.parameters.with_margin(end_us) } else { end_us };
        if state.clock_us < deadline_us {
            return Applied::NotReaped { path };
        }
        self.remove_znodes([Arc::clone(path.shared())]);
        Applied::Reaped { path }
    }

    /// Removes the session, its leases and their ephemeral znodes, all in one transaction.
    pub(super) fn end_session(&mut self, id: SessionId) {
        let mut ephemerals = self.state.sessions.remove(id);
        if Mutant::OwnedStays.active() {
            ephemerals.clear();
        }
        self.remove_znodes(ephemerals);
    }

    /// Deletes childless znodes in one transaction, which takes a zxid even if there are none.
    fn remove_znodes(&mut self, paths: impl IntoIterator<Item = Arc<str>>) {
        // The zxid and the times of this transaction.
        let at = self.stamp();
        for path in paths {
            let change = self.state.tree.remove_leaf(path, at);
            self.changes.push(change);
        }
        self.state.zxid = at.zxid;
    }
}
