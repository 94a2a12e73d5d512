//! Taking over a snapshot from a leader (docs/design/requests.md, "When a snapshot is installed").
//!
//! By the time raft hears of it, the snapshot is durable, verified and decoded. After the switch,
//! watches go on from the history inside it, then sequenced commands are answered from its session
//! table, then everything else that was sent has an unknown outcome.

use std::mem;

use crate::{
    id::Zxid,
    namespace::Namespace,
    node::{Detach, Ended, Node, RequestError, Unknown, verification::digests::EntryDigest},
    op::Reply,
    wire::SnapshotMeta,
};

impl Node {
    /// The manifest names the snapshot: the state is switched.
    pub(in crate::node) fn install(&mut self, meta: &SnapshotMeta) {
        let mut incoming = self.transfers.incoming.take().filter(|it| it.id.index == meta.index);
        let bytes = incoming.as_ref().map_or(0, |it| it.offset);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let staged = incoming.as_mut().and_then(|it| it.staged.take());
        let Some((namespace, membership)) = staged.map(|staged| *staged) else {
            let why = format!("snapshot {} was installed without having been received", meta.index);
            return self.end(Ended::Consensus { why });
        };
        let before = self.namespace.zxid();
        self.membership = membership;
        self.identity.forget(&self.membership.removed);
        // A state that is beyond the snapshot stays.
        if !self.integrity.covers(meta.index) || self.is_quarantined() {
            self.switch_state(meta.index, namespace);
        }
        // What the disk holds is a good state again.
        self.integrity.quarantine = None;
        self.identity.set_diverged_at(0);
        self.log.snapshot_installed(meta.index, bytes);
        self.consensus.expect_snapshot(None);
        self.consensus.applied(meta.index);
        self.go_on_after_switch(before);
        if self.pending.change.as_ref().is_some_and(|change| change.sent.is_some()) {
            self.end_change(Err(RequestError::Unknown(Unknown::SnapshotInstalled)));
        }
        if self.membership.removed.contains(&self.config.id) {
            self.end(Ended::Removed { id: self.config.id });
        }
    }

    /// Replaces the state by that after an entry.
    pub(in crate::node) fn switch_state(&mut self, index: u64, namespace: Namespace) {
        let old = mem::replace(&mut self.namespace, namespace);
        self.drain.garbage.add(Some(old));
        self.log.applied = index;
        self.integrity.digests.restart(EntryDigest::new(index, &self.namespace));
    }

    /// The state was replaced by a later one, or by the right one; both have all up to `zxid`.
    /// Sessions that have ended in between, or moved, are over here before their watches tell of
    /// what came after that.
    pub(in crate::node) fn go_on_after_switch(&mut self, zxid: Zxid) {
        for (session, epoch, _) in self.pending.unanswered() {
            match self.namespace.session(session) {
                None => self.detach(session, Detach::Expired),
                Some(state) if state.epoch != epoch => self.detach(session, Detach::Moved),
                Some(_) => {}
            }
        }
        self.watches.installed(zxid);
        self.pending.installed();
    }

    /// Whether a snapshot was installed and the watches have read on.
    pub(in crate::node) fn may_answer_from_snapshot(&self) -> bool {
        let waits = self.pending.installed_at.is_some() && !self.is_out();
        waits && !self.watches.wants_catch_up()
    }

    /// Answers what was submitted before the last install, once the watches have read on.
    pub(in crate::node) fn answer_from_snapshot(&mut self) {
        if !self.may_answer_from_snapshot() {
            return;
        }
        let zxid = self.namespace.zxid();
        for (session, epoch, seqs) in self.pending.unanswered() {
            let Some(state) = self.namespace.session(session) else {
                continue;
            };
            for seq in seqs.into_iter().filter(|&seq| seq <= state.last_seq) {
                // It was applied before the snapshot was taken.
                let (zxid, result) = match self.namespace.cached_reply(session, seq) {
                    Some(Reply { zxid, result }) => (zxid, result.map_err(RequestError::Op)),
                    None => (zxid, Err(RequestError::Unknown(Unknown::SnapshotInstalled))),
                };
                let answer = self.pending.answer_seq(session, epoch, seq, zxid, result);
                self.drain.outputs.extend(answer);
            }
            self.pending.resend.insert(session);
            self.unblock(session);
        }
        for (session, lease) in self.pending.leases() {
            if self.namespace.lease(lease).is_none() {
                self.end_lease(session, lease);
            }
        }
        self.pending.answer_installed(zxid, &mut self.drain.outputs);
    }
}
