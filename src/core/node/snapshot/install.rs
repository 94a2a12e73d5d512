//! Installing a snapshot from the leader (docs/design/requests.md, "When a snapshot is installed").
//!
//! The snapshot is durable, verified and decoded before Raft learns of it.

use std::mem;

use crate::{
    base::{id::Zxid, op::Reply},
    core::{
        namespace::Namespace,
        node::{Ended, Node, cluster::membership::Membership, verification::digests::EntryDigest},
        request::{Detach, RequestError, Unknown},
        wire::SnapshotMeta,
    },
};

impl Node {
    /// Switches to the state of a snapshot, once the manifest refers to it.
    pub(in crate::core::node) fn install(&mut self, meta: &SnapshotMeta) {
        let Some((namespace, membership, bytes)) = self.take_staged(meta.index) else {
            let why = format!("snapshot {} was installed without having been received", meta.index);
            self.end(Ended::Consensus { why });
            return;
        };

        let previous_zxid = self.namespace.zxid();
        // The snapshot covers all entries that were waiting to be applied.
        self.unapplied.clear();
        self.membership = membership;
        // The ids of removed members are never reused, so their pins can be discarded.
        self.admission.forget(&self.membership.removed);
        // A state that was copied from a peer to end a quarantine may already include the
        // snapshot's index (`covers`). That state is kept, unless it has diverged again.
        if !self.integrity.covers(meta.index) || self.is_quarantined() {
            self.switch_state(meta.index, namespace);
        }

        // The snapshot on disk is now the leader's, so an earlier divergence of this member has
        // left no trace in it.
        self.integrity.quarantine = None;
        self.admission.clear_divergence();
        self.log.snapshot_installed(meta.index, bytes, self.clock.tick);
        // No staged snapshot is left for Raft to accept.
        self.consensus.expect_snapshot(None);
        self.consensus.applied(meta.index);

        self.resume_after_switch(previous_zxid);
        // The snapshot may cover the entry of a pending membership change, which this member then
        // never applies.
        if self.pending.change.as_ref().is_some_and(|change| change.sent.is_some()) {
            self.end_change(Err(RequestError::Unknown(Unknown::SnapshotInstalled)));
        }
        if self.membership.removed.contains(&self.config.id) {
            self.end(Ended::Removed { id: self.config.id });
        }
    }

    /// Ends the incoming transfer. If it has delivered the whole snapshot at `index`, returns the
    /// decoded state and membership, and the size of the snapshot in bytes.
    fn take_staged(&mut self, index: u64) -> Option<(Namespace, Membership, usize)> {
        let incoming = self.transfers.incoming.take()?;
        if incoming.id.index != index {
            return None;
        }
        let (namespace, membership) = *incoming.decoded?;
        let bytes = usize::try_from(incoming.offset).unwrap_or(usize::MAX);
        Some((namespace, membership, bytes))
    }

    /// Replaces the state with `namespace`, the state at `index`.
    pub(in crate::core::node) fn switch_state(&mut self, index: u64, namespace: Namespace) {
        let old = mem::replace(&mut self.namespace, namespace);
        // Freeing a large tree takes long, so the caller of the node does it, possibly on another
        // thread.
        self.drain.garbage.add(Some(old));
        self.scans.clear();
        // The old state may have applied only some commands of an entry. The new state does not
        // include those, so that entry starts again from its first command.
        self.unapplied.rewind();
        self.log.applied = index;
        // The hashes by which members compare their states start over with the new state.
        self.integrity.digests.restart(EntryDigest::new(index, &self.namespace));
    }

    /// Resumes requests after the state was replaced by a newer or a correct one. Both the old and
    /// the new state include everything up to `zxid`.
    ///
    /// Sessions that have expired or moved in between are detached first, so that their watches
    /// deliver no later events.
    pub(in crate::core::node) fn resume_after_switch(&mut self, zxid: Zxid) {
        for (session, epoch, _) in self.pending.unanswered() {
            match self.namespace.session(session) {
                None => self.detach(session, Detach::Expired),
                Some(state) if state.epoch != epoch => self.detach(session, Detach::Moved),
                Some(_) => {}
            }
        }
        // No events were reported for the skipped entries. Watches take them from the history in
        // the new state, and the claims of locks are checked against its tree.
        self.watches.installed(zxid);
        self.check_restored(None);
        self.claims.installed(&self.namespace);
        // Any command submitted so far may be in the new state. `answer_from_snapshot` resolves
        // those.
        self.pending.installed();
    }

    /// Returns whether a snapshot was installed and the watches have caught up.
    pub(in crate::core::node) fn may_answer_from_snapshot(&self) -> bool {
        // `last_ticket_before_snapshot` is set from an installation until its commands are
        // answered. The events of a transaction must be delivered before its response.
        self.pending.last_ticket_before_snapshot.is_some()
            && !self.is_stopped_or_quarantined()
            && !self.watches.wants_catch_up()
    }

    /// Answers the commands submitted before the last install, once the watches have caught up.
    pub(in crate::core::node) fn answer_from_snapshot(&mut self) {
        if !self.may_answer_from_snapshot() {
            return;
        }
        let zxid = self.namespace.zxid();
        for (session, epoch, seqs) in self.pending.unanswered() {
            let Some(state) = self.namespace.session(session) else {
                continue;
            };
            for seq in seqs.into_iter().filter(|&seq| seq <= state.last_seq) {
                // The command was applied before the snapshot was taken, so its result is known
                // only if the session still has it cached.
                let (zxid, result) = match self.namespace.cached_reply(session, seq) {
                    Some(Reply { zxid, result }) => (zxid, result.map_err(RequestError::Op)),
                    None => (zxid, Err(RequestError::Unknown(Unknown::SnapshotInstalled))),
                };
                let answer = self.pending.answer_seq(session, epoch, seq, zxid, result);
                self.drain.outputs.extend(answer);
            }
            // The session's remaining commands are not in the snapshot, so they are sent again.
            // Reads that waited for the answered ones can start.
            self.pending.resend.insert(session);
            self.unblock(session);
        }

        // The entries that have ended these leases were skipped, so their holders are told here.
        for (session, lease) in self.pending.leases() {
            if self.namespace.lease(lease).is_none() {
                self.end_lease(session, lease);
            }
        }
        // The snapshot may include keep-alives and other commands in flight, whose entries this
        // member will never apply. Keep-alives are sent again under new numbers, because the state
        // machine ignores a number that it has seen.
        self.pending.keep_alives.renumber(self.clock.now.mono);
        // Of the commands that were sent outside a session, one that opens or attaches a session is
        // sent again, unless the snapshot already has the epoch that it asks for. All others fail
        // with an unknown outcome.
        let epoch_of = |session| self.namespace.session(session).map(|state| state.epoch);
        self.pending.fail_installed_attaches(epoch_of, zxid, &mut self.drain.outputs);
        self.pending.answer_installed(zxid, &mut self.drain.outputs);
    }
}
