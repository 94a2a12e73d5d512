//! The replicated state machine: the tree of znodes, the sessions and the history of changes
//! (docs/design/tree.md).
//!
//! It is pure and deterministic, and independent of Raft and of the cluster's membership. Members
//! of different releases must reach the same state, so each change of behaviour is guarded by a
//! comparison with the replicated `release` (docs/design/releases.md, "Rules in force").
//!
//! Invariants, in addition to those of the submodules:
//! - A failed command changes neither the tree nor the set of sessions, and consumes no zxid.
//! - All changes of one command have the same zxid.
//! - All data structures are persistent (structural sharing), so taking a view or freezing the
//!   state is O(1).

mod access;
mod anchored;
#[cfg(feature = "driver")]
mod contents;
mod deadlines;
mod digest;
mod ending;
mod estimate;
mod execute;
mod frozen;
mod history;
mod lease;
mod list;
mod look_ahead;
mod names;
mod numbering;
mod overflow;
mod past;
mod positions;
mod prompt_removal;
mod protos;
mod put;
mod quota;
mod range;
mod replica;
mod replies;
mod restore;
mod rules;
mod scans;
mod session;
mod sessions;
pub(crate) mod snapshot;
mod table;
mod tree;
mod unused;
mod view;
mod voter_list;
mod walk;
mod weight;
mod znode;

#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used, reason = "what does not hold fails the test")]
pub(crate) mod tests;

use std::{fmt, num::NonZeroU64, sync::Arc};

#[cfg(feature = "driver")]
pub(crate) use self::contents::Contents;
#[cfg(feature = "driver")]
pub(crate) use self::protos::{
    limit_name, limit_named, reply_from_proto, reply_to_proto, stat_from_proto, stat_to_proto,
};
#[cfg(feature = "driver")]
pub(crate) use self::session::FIRST_EPOCH;
#[cfg(feature = "zookeeper")]
pub(crate) use self::snapshot::{Assembler, ForeignZnode};
pub(crate) use self::{
    access::{TxnAcls, VisibilityKey},
    digest::Digest,
    frozen::Frozen,
    history::Change,
    list::page_work,
    restore::{Ancestry, RestoreKind},
    scans::{PageReader, Scans},
    session::{SessionState, outcome_bytes},
    snapshot::{Decoder, Encoder},
    unused::UnusedContainer,
};
pub use self::{
    past::{Diff, Difference, DifferenceKind, Past, PastError},
    protos::ScanPage,
    replica::Replica,
    view::View,
};
#[cfg(feature = "driver")]
pub(crate) use self::{
    restore::{RESTORE_JUMP, may_have_been_restored},
    scans::SNAPSHOTS_MAX,
};

use crate::{
    base::{
        config::Parameters,
        flow::QueueTime,
        id::{LeaseId, Lineage, Origin, SecretHash, SessionId, Zxid},
        mutant::Mutant,
        op::{Acl, Detail, Identities, LimitName, OpError, Outcome, Reply, Txn},
        path::Path,
        release::Release,
    },
    core::command::{Command, KeepAlive},
};

use self::{
    access::Actor,
    digest::Fingerprint,
    history::History,
    overflow::Overflow,
    session::{Opener, ReplyWindow, SequenceAdmission},
    sessions::Sessions,
    tree::Tree,
    znode::Stamp,
};

/// The state of one replica.
///
/// Entries are applied in log order: call [`begin_entry`](Self::begin_entry), then
/// [`apply_and_notify`](Self::apply_and_notify) for each command.
pub(crate) struct Namespace {
    state: Frozen,
    /// The changes of the command that is being applied.
    changes: Vec<Change>,
    /// The changes that have left the history but are still kept for this member's watches.
    overflow: Overflow,
    /// The changes that `apply` has recorded for the next call of `drain_changes`.
    #[cfg(any(test, fuzzing))]
    undrained_changes: Vec<Change>,
    /// No ACL was replaced after this zxid. It is not replicated, and may be later than necessary
    /// after a restart.
    acls_replaced: Zxid,
}

impl Namespace {
    /// Creates the initial state: only the root, no sessions, and zxid 0.
    pub(crate) fn new(parameters: Parameters) -> Self {
        Self::from_frozen(Frozen {
            parameters,
            widest: parameters,
            release: Release::FIRST,
            lineage: Lineage::NONE,
            ancestry: Ancestry::default(),
            voter_list: None,
            allows_short_sessions: false,
            zxid: Zxid::ZERO,
            clock_us: 0,
            wall_ms: 0,
            tree: Tree::new(&parameters),
            sessions: Sessions::new(),
            history: History::new(Zxid::ZERO),
        })
    }

    /// Creates a namespace that continues from an immutable copy of a state.
    pub(crate) fn from_frozen(state: Frozen) -> Self {
        Self {
            acls_replaced: state.zxid,
            state,
            changes: Vec::new(),
            overflow: Overflow::default(),
            #[cfg(any(test, fuzzing))]
            undrained_changes: Vec::new(),
        }
    }

    /// Advances the clocks before an entry's commands are applied (docs/design/sessions.md,
    /// "Replicated time").
    ///
    /// One advance is at most an election timeout. The wall clock is the leader's; it affects no
    /// decision, and may go back to correct an earlier error.
    pub(crate) fn begin_entry(&mut self, advance_us: u64, wall_ms: u64) {
        let state = &mut self.state;
        let advance_us = advance_us.min(state.parameters.advance_us_max);
        state.clock_us = state.clock_us.saturating_add(advance_us);
        let wall_ms_min = if state.rules().wall_clock_may_go_back { 0 } else { state.wall_ms };
        state.wall_ms = wall_ms.max(wall_ms_min);
    }

    /// Applies a command and records its changes for tests.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn apply(&mut self, command: Command) -> Applied {
        let mut recorded = std::mem::take(&mut self.undrained_changes);
        let applied =
            self.apply_and_notify(&command, |changes, _| recorded.extend_from_slice(changes));
        self.undrained_changes = recorded;
        applied
    }

    /// Validates and applies one command. Its changes, if any, are passed to `notify` before they
    /// move to the history.
    pub(crate) fn apply_and_notify(
        &mut self,
        command: &Command,
        notify: impl FnOnce(&[Change], &Self),
    ) -> Applied {
        let applied = self.dispatch(command);
        if !self.changes.is_empty() {
            if self.state.rules().removes_promptly {
                self.remove_emptied_containers();
            }
            notify(&self.changes, self);
            self.keep_changes();
        }
        applied
    }

    /// Runs the handler of `command`, which leaves its changes in `self.changes`.
    fn dispatch(&mut self, command: &Command) -> Applied {
        if matches!(command, Command::PlainTxn { .. } | Command::OpenSession { .. }) {
            // A cluster that was restored from a backup waits for its voters before it serves
            // clients. These commands come from a client, which shows that the cluster has begun to
            // serve, so the wait is over.
            self.state.ancestry.awaited_voters = None;
        }
        match *command {
            Command::SessionTxn { session, epoch, seq, acked, ref txn } => Applied::Sequenced {
                session,
                epoch,
                seq,
                reply: self.apply_session_txn(session, epoch, seq, acked, txn),
                ended: false,
            },
            Command::PlainTxn { origin, ref identities, ref txn } => {
                let result = self.execute(txn, &Actor { session: None, who: identities.clone() });
                let reply = self.reply(result);
                Applied::Plain { origin, reply }
            }
            Command::OpenSession { origin, secret, ttl_us, ref identities } => {
                match self.open_session(&origin, secret, identities.clone(), ttl_us) {
                    Ok((opened, moved_from)) => {
                        self.session_applied(origin, Ok(opened), moved_from)
                    }
                    Err(error) => self.session_applied(origin, Err(error), None),
                }
            }
            Command::AttachSession { origin, session, secret, epoch, ref identities } => {
                let base_us = self.deadline_base();
                let sessions = &mut self.state.sessions;
                match sessions.attach(session, secret, (epoch, identities.clone()), base_us) {
                    Ok((attached, old_epoch)) => {
                        self.session_applied(origin, Ok(attached), Some(old_epoch))
                    }
                    Err(error) => self.session_applied(origin, Err(error), None),
                }
            }
            Command::CloseSession { session, epoch, seq } => {
                let (reply, ended) = self.close_session(session, epoch, seq);
                Applied::Sequenced { session, epoch, seq, reply, ended }
            }
            Command::KeepAlives(ref items) => self.apply_keep_alives(items),
            Command::Expire { lease } => self.expire(lease),
            Command::ReapNode { ref path, czxid } => self.reap_node(path.clone(), czxid),
            Command::ReapUnused { ref paths, since } => self.reap_unused(paths, since),
            // This command records a member's store in the log.
            Command::PinStore { store, .. } => {
                // The node records the store itself. Store ids are random, so the first one also
                // serves as the lineage, which tells this cluster's zxids from those of any other.
                if self.state.lineage == Lineage::NONE {
                    self.begin_lineage(store);
                }
                Applied::Nothing
            }
            Command::SetLimits { origin, limits } => {
                self.set_limits(&limits);
                Applied::Administered { origin }
            }
            Command::SetVoterList { origin, ref list } => {
                self.set_voter_list(list);
                Applied::Administered { origin }
            }
            Command::RaiseRelease { origin, release } => {
                self.state.release = self.state.release.max(release);
                // An earlier cluster that was lost may have left its fencing tokens in a database.
                if self.state.rules().starts_zxids_at_clock && self.state.zxid == Zxid::ZERO {
                    self.add_wall_clock_to_zxid();
                }
                match origin {
                    Some(origin) => Applied::Administered { origin },
                    None => Applied::Nothing,
                }
            }
            Command::AwaitVoters { count } => {
                // A restored cluster needs this number of voters before it serves clients.
                self.state.ancestry.await_voters(count);
                Applied::Nothing
            }
            Command::AllowShortSessions => {
                self.state.allows_short_sessions |= self.state.rules().has_short_sessions;
                Applied::Nothing
            }
            // This command changes the cluster wait, the replicated `recover_after`.
            Command::SetRecovery(wait) => {
                self.set_recovery(wait);
                Applied::Nothing
            }
            // The node compares the digests, which does not change the state.
            Command::CompareStates { .. } => Applied::Nothing,
        }
    }

    /// Returns the changes since the last call.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn drain_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.undrained_changes)
    }

    /// Returns the detail in which `who` may see a change, or `None` if it is hidden
    /// (docs/design/watches.md, "Who may learn of a change"). `who` must be able to read the znode
    /// under every ACL that it had in the transaction and, if the same znode still exists, now.
    pub(crate) fn visible_detail(
        &self,
        txn_acls: &TxnAcls<'_>,
        change: &Change,
        who: &Identities,
    ) -> Option<Detail> {
        let detail = txn_acls.visible_detail(change, who)?;
        // Most changes are delivered before any ACL is replaced, so the lookup can be skipped.
        if change.zxid <= self.acls_replaced && !self.state.tree.allows_reading_now(change, who) {
            return None;
        }
        Some(detail)
    }

    /// Returns whether `who` could read the znode after `change`, and has not lost that permission.
    pub(crate) fn is_result_readable(&self, change: &Change, who: &Identities) -> bool {
        change.after.as_ref().is_some_and(|value| value.is_readable_by(who))
            && self.state.tree.allows_reading_now(change, who)
    }

    /// Returns whether there is a znode at `path` that `who` may not read.
    pub(crate) fn denies_reading(&self, path: &Path, who: &Identities) -> bool {
        self.state.tree.get(path.as_str()).is_some_and(|znode| !znode.is_readable_by(who))
    }

    /// Returns a key that is equal for watchers that may see the same events of the transaction
    /// `zxid`, which has several changes.
    pub(crate) fn visibility_key(
        &self,
        txn_acls: &TxnAcls<'_>,
        zxid: Zxid,
        who: &Identities,
    ) -> VisibilityKey {
        txn_acls.visibility_key(who, zxid, self.acls_replaced)
    }

    /// Returns the ACL of the changed znode's parent, or its last ACL if the same transaction
    /// deleted it. `None` means an open ACL.
    pub(crate) fn acl_above<'a>(
        &'a self,
        txn_acls: &TxnAcls<'a>,
        change: &Change,
    ) -> Option<&'a Acl> {
        let parent = change.path.parent_str()?;
        match self.state.tree.get(parent) {
            Some(znode) => znode.acl(),
            None => txn_acls.last(parent)?.acl(),
        }
    }

    /// Returns the identities of a session's current attachment.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::SessionEnded`], or [`OpError::Moved`] if `epoch` is not the current one.
    pub(crate) fn identities(&self, id: SessionId, epoch: u64) -> Result<&Identities, OpError> {
        self.state.sessions.identities(id, epoch)
    }

    /// Returns a superuser's view of the current tree, in O(1).
    pub(crate) fn view(&self) -> View {
        let Frozen { lineage, zxid, clock_us, tree, sessions, .. } = &self.state;
        View::new((*lineage, *zxid, *clock_us), tree.clone(), sessions.clone())
    }

    /// Returns the current tree and its history, in O(1).
    pub(crate) fn past(&self) -> Past {
        Past::new(self.view(), self.state.history.clone())
    }

    /// Returns a copy of the whole state, in O(1).
    pub(crate) fn freeze(&self) -> Frozen {
        self.state.clone()
    }

    /// Returns the digest of the whole state, in O(1).
    pub(crate) fn digest(&self) -> Digest {
        self.state.digest()
    }

    /// Returns the [mark](Frozen::mark) of the state.
    pub(crate) fn mark(&self) -> u64 {
        self.state.mark()
    }

    /// Returns the zxid of the latest transaction.
    pub(crate) fn zxid(&self) -> Zxid {
        self.state.zxid
    }

    /// Returns `true` only if the znode at `path` exists and has had no event after `zxid`.
    pub(crate) fn is_unchanged_since(&self, path: &Path, zxid: Zxid) -> bool {
        let stat = self.state.tree.get(path.as_str()).map(|znode| znode.stat());
        // A stat does not record when the ACL was changed, so any such change (`aversion`) may be a
        // later one.
        stat.is_some_and(|stat| stat.czxid.max(stat.mzxid) <= zxid && stat.aversion == 0)
    }

    /// Returns whether `session` owns a znode at `path` that was created no later than `zxid`.
    pub(crate) fn has_owned_since(&self, session: SessionId, path: &Path, zxid: Zxid) -> bool {
        let stat = self.state.tree.get(path.as_str()).map(|znode| znode.stat());
        stat.is_some_and(|stat| stat.owner == Some(session.lease()) && stat.czxid <= zxid)
    }

    pub(crate) fn lineage(&self) -> Lineage {
        self.state.lineage
    }

    pub(crate) fn clock_us(&self) -> u64 {
        self.state.clock_us
    }

    /// Returns the voter that has permission to stop, which it takes by creating a reserved znode
    /// with its id. Voters stop one at a time, so that the cluster keeps its quorum.
    pub(crate) fn stopping_member(&self) -> Option<crate::base::id::NodeId> {
        let holder = self.state.tree.get(crate::base::op::reserved::STOPPING)?;
        crate::base::id::NodeId::new(std::str::from_utf8(holder.data()).ok()?.parse().ok()?)
    }

    /// Returns whether the znode at `path` is ephemeral, or `None` if there is none.
    pub(crate) fn is_ephemeral(&self, path: &str) -> Option<bool> {
        self.state.tree.get(path).map(|znode| znode.owner.is_some())
    }

    /// Returns whether the parent of the sessions' reports exists, and has a restrictive ACL.
    pub(crate) fn protects_session_reports(&self) -> bool {
        let parent = self.state.tree.get(crate::base::op::reserved::SESSIONS);
        parent.is_some_and(|znode| znode.acl().is_some())
    }

    /// Returns the release whose rules are active.
    pub(crate) fn release(&self) -> Release {
        self.state.release
    }

    /// Replaces the rules, also by earlier ones, as no command can.
    #[cfg(test)]
    pub(crate) fn force_release(&mut self, release: Release) {
        self.state.release = release;
    }

    pub(crate) fn parameters(&self) -> &Parameters {
        &self.state.parameters
    }

    /// Returns whether a keep-alive can lower the TTL of its session below the minimum
    /// (docs/design/sessions.md, "Short sessions").
    pub(crate) fn allows_short_sessions(&self) -> bool {
        self.state.allows_short_sessions
    }

    /// Returns the renewal interval: the time for which the leader collects keep-alives and
    /// expiries before it proposes them. A session with a short TTL shortens it.
    pub(crate) fn renewal_us(&self) -> u64 {
        self.state.parameters.renewal_us_for(self.state.sessions.shortest_ttl_us())
    }

    /// Returns the longest delay that queued data may cause for keep-alives and their
    /// acknowledgements. It is a fraction of the shortest TTL, because that session would be the
    /// first to expire.
    pub(crate) fn queue_time(&self) -> QueueTime {
        let shortest_us = self.state.sessions.shortest_ttl_us().unwrap_or(u64::MAX);
        QueueTime::for_ttl(std::time::Duration::from_micros(shortest_us))
    }

    /// Returns the TTL of a session.
    pub(crate) fn session_ttl_us(&self, id: SessionId) -> Option<u64> {
        self.state.sessions.get(id).map(|session| session.ttl_us)
    }

    /// Returns the number of live sessions.
    pub(crate) fn sessions(&self) -> usize {
        self.state.sessions.len()
    }

    /// Returns the longest TTL of any session or lease.
    #[cfg(feature = "tcp")]
    pub(crate) fn longest_ttl(&self) -> std::time::Duration {
        // A session that was shortened may still have the deadline of its earlier TTL.
        let base_us = self.deadline_base();
        let sessions = self.state.sessions.by_id.values();
        let sessions =
            sessions.map(|session| session.ttl_us.max(session.deadline_us.saturating_sub(base_us)));
        let leases = self.state.sessions.leases.values().map(|lease| lease.ttl_us);
        std::time::Duration::from_micros(sessions.chain(leases).max().unwrap_or(0))
    }

    /// Returns the number of znodes, including the root, and the number of ephemeral znodes.
    pub(crate) fn znodes(&self) -> (usize, u64) {
        (self.state.tree.len(), self.state.tree.weight.owned)
    }

    /// Returns the total size of all paths and data.
    pub(crate) fn tree_bytes(&self) -> u64 {
        self.state.tree.weight.bytes
    }

    /// Returns whether any deadline is pending on the replicated clock.
    pub(crate) fn has_deadlines(&self) -> bool {
        !self.state.sessions.is_empty() || self.state.tree.deadlines.any(self.state.rules())
    }

    /// Returns the sessions and leases whose deadline is at or before `clock_us`, earliest first.
    /// Stops at `max`, or when together they would own more than `ephemerals_max` znodes, but
    /// always includes the first. That bounds the time needed to apply the expiries.
    pub(crate) fn due(&self, clock_us: u64, max: usize) -> Vec<LeaseId> {
        self.state.sessions.due(clock_us, max, self.state.parameters.ephemerals_max)
    }

    /// Returns the path and `czxid` of up to `max` znodes that can be reaped at `clock_us`,
    /// earliest deadline first.
    ///
    /// A znode is due one tick after its deadline, because the replicated clock may have lagged by
    /// that much when the deadline was set. The result only decides which commands the leader
    /// proposes, so members need not agree on it. Unlike `reap_node`, this can therefore add that
    /// margin under the rules of every release.
    pub(crate) fn due_nodes(&self, clock_us: u64, max: usize) -> Vec<(Path, Zxid)> {
        let Frozen { tree, parameters, .. } = &self.state;
        let with_czxid = |(_, path): (u64, &Arc<str>)| {
            let znode = tree.get(path)?;
            Some((Path::from_shared_checked(Arc::clone(path)), znode.czxid))
        };
        let is_due = |end_us| parameters.with_margin(end_us) <= clock_us;
        tree.deadlines
            .ended(self.state.rules(), is_due, max)
            .into_iter()
            .filter_map(with_czxid)
            .collect()
    }

    pub(crate) fn session(&self, id: SessionId) -> Option<SessionState> {
        self.state.sessions.get(id).map(|session| session.state(id))
    }

    /// Returns the session and the TTL of an additional lease.
    pub(crate) fn lease(&self, id: LeaseId) -> Option<(SessionId, u64)> {
        self.state.sessions.lease(id).map(|lease| (lease.session, lease.ttl_us))
    }

    /// Returns the cached reply to a session's command (docs/design/requests.md, "When a snapshot
    /// is installed").
    pub(crate) fn cached_reply(&self, id: SessionId, seq: u64) -> Option<Reply> {
        let (reply, _) = self.state.sessions.get(id)?.cached(seq)?;
        Some(reply.clone())
    }

    /// Returns whether the cached reply to `seq` is known to belong to another transaction than
    /// `txn`.
    pub(crate) fn has_applied_other(&self, id: SessionId, seq: u64, txn: &Txn) -> bool {
        match self.state.sessions.get(id).and_then(|session| session.cached(seq)) {
            Some((_, Some(fingerprint))) => fingerprint != Fingerprint::of(txn),
            Some((_, None)) | None => false,
        }
    }

    /// Returns the oldest zxid after which the replicated history has all changes.
    pub(crate) fn history_floor(&self) -> Zxid {
        self.state.history.floor()
    }

    /// Returns the changes after `zxid`, in order. Finding the first takes O(log n).
    ///
    /// # Errors
    ///
    /// Returns the history floor if `zxid` is below it.
    pub(crate) fn history_after(&self, zxid: Zxid) -> Result<impl Iterator<Item = &Change>, Zxid> {
        self.state.history.after(zxid)
    }

    /// Sets new limits, but keeps the cluster's timing intervals, which never change, and the cap
    /// on TTLs if it has an anchor. Existing state that exceeds the limits is kept, except that the
    /// history is trimmed.
    fn set_limits(&mut self, limits: &Parameters) {
        self.state.parameters = limits.with_intervals_of(&self.state.parameters);
        self.limit_ttls();
        let state = &mut self.state;
        // `widest` is the most permissive value that each limit has had, for checking snapshots.
        state.widest = state.widest.widest(&state.parameters);
        state.tree.set_limits(&state.parameters);
        // There are no new changes, but this also trims the history.
        self.keep_changes();
    }

    /// Executes a session's transaction if `seq` is the next number, and caches its reply. A retry
    /// gets the cached reply instead. The client has received all replies up to `acked`.
    fn apply_session_txn(
        &mut self,
        id: SessionId,
        epoch: u64,
        seq: u64,
        acked: u64,
        txn: &Txn,
    ) -> Reply {
        let state = &mut self.state;
        // The session's cache of replies must have room for the largest possible one.
        let room_bytes = session::room_bytes(txn, &state.parameters);
        let window = ReplyWindow { acked, room_bytes };
        match state.sessions.begin(id, epoch, seq, window, &state.parameters) {
            (SequenceAdmission::Refuse(error), _) => self.reply(Err(error)),
            (SequenceAdmission::Cached(reply), _) => reply,
            (SequenceAdmission::Next, who) => {
                let result = self.execute(txn, &Actor { session: Some(id), who });
                let reply = self.reply(result);
                let keeps_fingerprints = self.state.rules().keeps_fingerprints;
                let fingerprint = keeps_fingerprints.then(|| Fingerprint::of(txn));
                self.state.sessions.record(id, reply.clone(), fingerprint);
                reply
            }
        }
    }

    /// Opens a session. Also returns the epoch of the attachment that this replaced, if any.
    fn open_session(
        &mut self,
        origin: &Origin,
        secret: SecretHash,
        identities: Identities,
        ttl_us: u64,
    ) -> Result<(SessionState, Option<u64>), OpError> {
        let opener = (Opener { node: origin.node, boot_nonce: origin.boot_nonce }, identities);
        let base_us = self.deadline_base();
        let state = &mut self.state;
        // A repeated request has the same secret, and must not open a second session.
        if let Some(id) = state.sessions.with_secret(secret) {
            if !Mutant::SecretIgnored.active() {
                return state.sessions.reopen(id, opener, base_us);
            }
        }
        let zxid = state.zxid.next();
        // These are the limits with the lower cap on TTLs that automatic recovery needs.
        let parameters = state.lease_parameters();
        let opened = state.sessions.open(secret, opener, ttl_us, (base_us, zxid), &parameters)?;
        state.zxid = zxid;
        Ok((opened, None))
    }

    /// Renews the session or lease of each keep-alive that is not stale.
    fn apply_keep_alives(&mut self, items: &[KeepAlive]) -> Applied {
        let base_us = self.deadline_base();
        let Frozen { sessions, parameters, allows_short_sessions, .. } = &mut self.state;
        let mut accepted = Vec::new();
        let mut refused = Vec::new();
        for item in items {
            // `base_us` is the start of the new TTL. A keep-alive may ask for a shorter TTL, which
            // is ignored until the cluster allows short sessions.
            let short_us = if *allows_short_sessions { item.short_ttl_us } else { None };
            if sessions.keep_alive(item, base_us, short_us.map(NonZeroU64::get), parameters) {
                accepted.push(*item);
            } else {
                refused.push(*item);
            }
        }
        Applied::KeepAlives { accepted, refused }
    }

    /// Returns the zxid and times of the next transaction.
    fn stamp(&self) -> Stamp {
        let Frozen { zxid, wall_ms, clock_us, .. } = self.state;
        Stamp { zxid: zxid.next(), wall_ms, clock_us, rules: self.state.rules() }
    }

    /// Returns the time to which a TTL is added to get the deadline of a session or lease. It is
    /// one tick ahead of the replicated clock, which may lag that far behind the arrival of the
    /// request.
    fn deadline_base(&self) -> u64 {
        self.state.parameters.with_margin(self.state.clock_us)
    }

    fn reply(&self, result: Result<Outcome, OpError>) -> Reply {
        Reply { zxid: self.state.zxid, result }
    }

    fn session_applied(
        &self,
        origin: Origin,
        result: Result<SessionState, OpError>,
        moved_from: Option<u64>,
    ) -> Applied {
        Applied::Session { origin, zxid: self.state.zxid, result, moved_from }
    }
}

/// A simulated divergence of this replica from the others.
#[cfg(feature = "sim")]
impl Namespace {
    /// Corrupts a timestamp that affects no decision, so that no reply differs before detection.
    pub(crate) fn corrupt_time(&mut self) {
        self.state.tree.corrupt_time();
    }
}

/// Simulated memory corruption of each part of the state.
#[cfg(test)]
impl Namespace {
    pub(crate) fn corrupt_clock(&mut self) {
        self.state.clock_us += 1;
    }

    pub(crate) fn corrupt_data(&mut self, path: &str, data: bytes::Bytes) {
        self.state.tree.corrupt(path, &data);
    }

    pub(crate) fn corrupt_reply(&mut self, session: SessionId) {
        self.state.sessions.corrupt(session);
    }

    pub(crate) fn corrupt_history(&mut self) {
        self.state.history.corrupt();
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

/// The result of a command, and the recipient of its reply.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Applied {
    /// A session's transaction, or its close.
    Sequenced {
        session: SessionId,
        epoch: u64,
        seq: u64,
        reply: Reply,
        /// Whether this command ended the session.
        ended: bool,
    },
    /// A transaction outside any session.
    Plain { origin: Origin, reply: Reply },
    /// The result of opening or attaching a session.
    Session {
        origin: Origin,
        zxid: Zxid,
        result: Result<SessionState, OpError>,
        /// The epoch of the attachment that this one replaced.
        moved_from: Option<u64>,
    },
    /// A batch of keep-alives. A refused one has a stale epoch or is not the newest.
    KeepAlives { accepted: Vec<KeepAlive>, refused: Vec<KeepAlive> },
    /// The session expired and its ephemeral znodes were deleted. `epoch` is its last epoch.
    Expired { session: SessionId, epoch: u64 },
    /// An additional lease expired and its ephemeral znodes were deleted.
    LeaseExpired { lease: LeaseId, session: SessionId },
    /// The deadline was extended, or the session or lease had already ended.
    NotExpired { lease: LeaseId },
    /// The container or TTL znode was deleted.
    Reaped { path: Path },
    /// The znode was already deleted, was recreated, or is not due.
    NotReaped { path: Path },
    /// An administrator's change to the limits or the active release was applied.
    Administered { origin: Origin },
    /// The command has no reply.
    Nothing,
}

fn limit(limit: LimitName, value: usize, max: usize) -> OpError {
    OpError::Limit { limit, value: value as u64, max: max as u64 }
}
