//! The replicated state machine: a tree of znodes, the sessions, and the last changes.
//!
//! Pure and deterministic: the same commands give the same state, byte for byte, on every replica.
//! There is no clock (time comes in with each entry), no randomness, no IO, and no map is iterated
//! in hash order. It knows nothing of raft, of members and of other nodes.
//!
//! Invariants, on top of those that the parts state:
//! - A command that fails changes neither the tree nor the set of sessions, and takes no zxid.
//! - All that one command changed carries one zxid.
//! - Every part is persistent (structural sharing), so that a view or a frozen state is O(1).

mod access;
#[cfg(feature = "driver")]
mod contents;
mod digest;
mod ending;
mod execute;
mod frozen;
mod history;
mod lease;
mod list;
mod look_ahead;
mod names;
mod numbering;
mod past;
mod put;
mod quota;
mod record;
mod replica;
mod replies;
mod restore;
mod session;
mod sessions;
mod snapshot;
mod table;
mod tree;
mod view;
mod walk;
mod weight;
mod znode;

#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used, reason = "what does not hold fails the test")]
pub(crate) mod tests;

use std::{fmt, sync::Arc};

#[cfg(feature = "driver")]
pub(crate) use self::contents::Contents;
#[cfg(feature = "driver")]
pub(crate) use self::record::{
    limit_name, limit_named, reply_from_record, reply_to_record, stat_from_record, stat_to_record,
};
pub(crate) use self::{
    access::Lists,
    digest::Digest,
    frozen::Frozen,
    history::Change,
    restore::{Ancestry, RestoreKind},
    session::SessionState,
    snapshot::{Decoder, Encoder},
};
pub use self::{
    past::{Diff, Difference, DifferenceKind, Past, PastError},
    replica::Replica,
    view::View,
};

use crate::{
    command::{Command, KeepAlive},
    config::Parameters,
    id::{LeaseId, Lineage, Origin, SecretHash, SessionId, Zxid},
    mutant::Mutant,
    op::{Acl, Detail, Identities, LimitName, OpError, Outcome, Reply, Txn},
    path::Path,
    release::Release,
};

use self::{
    access::Actor,
    history::History,
    session::{Admission, Opener, ReplyWindow},
    sessions::Sessions,
    tree::Tree,
    znode::Stamp,
};

/// The state of one replica.
///
/// It is fed entries in log order: [`begin_entry`](Self::begin_entry), then each command to
/// [`apply_telling`](Self::apply_telling).
pub(crate) struct Namespace {
    state: Frozen,
    /// Of the command that is being applied.
    changes: Vec<Change>,
    #[cfg(any(test, fuzzing))]
    told: Vec<Change>,
    /// No access control list was replaced after this transaction. Not part of the state: after a
    /// restart it may be later than it need be.
    lists_replaced: Zxid,
}

impl Namespace {
    /// The state before the first command: the root, no session, zxid 0.
    pub(crate) fn new(parameters: Parameters) -> Self {
        Self::thaw(Frozen {
            parameters,
            widest: parameters,
            release: Release::FIRST,
            lineage: Lineage::NONE,
            ancestry: Ancestry::default(),
            zxid: Zxid::ZERO,
            clock_us: 0,
            wall_ms: 0,
            tree: Tree::new(&parameters),
            sessions: Sessions::new(),
            history: History::new(Zxid::ZERO),
        })
    }

    /// The state goes on from here.
    pub(crate) fn thaw(state: Frozen) -> Self {
        Self {
            lists_replaced: state.zxid,
            state,
            changes: Vec::new(),
            #[cfg(any(test, fuzzing))]
            told: Vec::new(),
        }
    }

    /// Moves the clocks before the commands of an entry (docs/design/sessions.md, "Replicated
    /// time").
    ///
    /// One advance is at most an election timeout. The wall clock is the leader's, which may have
    /// been wrong before and decides nothing; the first release never let it go back.
    pub(crate) fn begin_entry(&mut self, advance_us: u64, wall_ms: u64) {
        let state = &mut self.state;
        let advance_us = advance_us.min(state.parameters.advance_us_max);
        state.clock_us = state.clock_us.saturating_add(advance_us);
        let least_ms = if state.release == Release::FIRST { state.wall_ms } else { 0 };
        state.wall_ms = wall_ms.max(least_ms);
    }

    /// Applies a command, and keeps its changes for a test to look at.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn apply(&mut self, command: Command) -> Applied {
        let mut told = std::mem::take(&mut self.told);
        let applied = self.apply_telling(&command, |changes, _| told.extend_from_slice(changes));
        self.told = told;
        applied
    }

    /// Applies one command; checks are made here, alike on every replica. What it has changed, if
    /// anything, is shown to `tell` on its way into the history.
    pub(crate) fn apply_telling(
        &mut self,
        command: &Command,
        tell: impl FnOnce(&[Change], &Self),
    ) -> Applied {
        let applied = self.carry_out(command);
        if !self.changes.is_empty() {
            tell(&self.changes, self);
            self.keep_changes();
        }
        applied
    }

    /// Moves those of a command into the history.
    fn keep_changes(&mut self) {
        let Frozen { history, parameters, .. } = &mut self.state;
        self.changes.drain(..).for_each(|change| history.push(change));
        history.trim(parameters);
    }

    fn carry_out(&mut self, command: &Command) -> Applied {
        if matches!(command, Command::PlainTxn { .. } | Command::OpenSession { .. }) {
            // A restored cluster that has served a client is in service.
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
                match self.open_session(&origin, (secret, identities.clone()), ttl_us) {
                    Ok((opened, old)) => self.session_applied(origin, Ok(opened), old),
                    Err(error) => self.session_applied(origin, Err(error), None),
                }
            }
            Command::AttachSession { origin, session, secret, epoch, ref identities } => {
                let (deadline_us, sessions) = (self.deadline_base(), &mut self.state.sessions);
                match sessions.attach(session, secret, (epoch, identities.clone()), deadline_us) {
                    Ok((attached, old)) => self.session_applied(origin, Ok(attached), Some(old)),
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
            Command::PinStore { store, .. } => {
                if self.state.lineage == Lineage::NONE {
                    self.begin_lineage(store);
                }
                Applied::Nothing
            }
            Command::SetLimits { origin, limits } => {
                self.set_limits(&limits);
                Applied::Administered { origin }
            }
            Command::RaiseRelease { origin, release } => {
                self.state.release = self.state.release.max(release);
                match origin {
                    Some(origin) => Applied::Administered { origin },
                    None => Applied::Nothing,
                }
            }
            Command::AwaitVoters { count } => {
                self.state.ancestry.await_voters(count);
                Applied::Nothing
            }
            Command::CompareStates { .. } => Applied::Nothing,
        }
    }

    /// What the commands have changed since the last call.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn drain_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.told)
    }

    /// How much somebody may learn of a change (docs/design/watches.md, "Who may learn of a
    /// change"): who could read the node under every list of its transaction and, if that very node
    /// still lives, can now.
    pub(crate) fn learns(
        &self,
        lists: &Lists<'_>,
        change: &Change,
        who: &Identities,
    ) -> Option<Detail> {
        let then = lists.allow(change, who)?;
        // Most changes are told at once: a node's list is what it was then.
        (change.zxid > self.lists_replaced || self.state.tree.shows(change, who)).then_some(then)
    }

    /// The list of the parent of a change's node; of one that has gone with its child, the last.
    /// Without one, everything is granted to everybody.
    pub(crate) fn acl_above<'a>(&'a self, lists: &Lists<'a>, change: &Change) -> Option<&'a Acl> {
        let above = change.path.parent_str()?;
        match self.state.tree.get(above) {
            Some(znode) => znode.acl(),
            None => lists.last(above)?.acl(),
        }
    }

    /// Who a session is, as the attachment in force has it.
    ///
    /// # Errors
    ///
    /// [`OpError::SessionEnded`], or [`OpError::Moved`] when another attachment is in force.
    pub(crate) fn identities(&self, id: SessionId, epoch: u64) -> Result<&Identities, OpError> {
        self.state.sessions.identities(id, epoch)
    }

    /// The tree as it is now, for somebody who may see everything; O(1).
    pub(crate) fn view(&self) -> View {
        let Frozen { lineage, zxid, clock_us, tree, sessions, .. } = &self.state;
        View::new((*lineage, *zxid, *clock_us), tree.clone(), sessions.clone())
    }

    /// The tree as it is now, and as it was; O(1).
    pub(crate) fn past(&self) -> Past {
        Past::new(self.view(), self.state.history.clone())
    }

    /// Everything as it is now; O(1).
    pub(crate) fn freeze(&self) -> Frozen {
        self.state.clone()
    }

    /// What everything comes to; O(1).
    pub(crate) fn digest(&self) -> Digest {
        self.state.digest()
    }

    /// What everything but the parameters comes to; cheaper, for it is asked after each
    /// transaction.
    pub(crate) fn mark(&self) -> u64 {
        self.state.mark()
    }

    /// The last transaction.
    pub(crate) fn zxid(&self) -> Zxid {
        self.state.zxid
    }

    /// Of which history its zxids are.
    pub(crate) fn lineage(&self) -> Lineage {
        self.state.lineage
    }

    /// The replicated clock.
    pub(crate) fn clock_us(&self) -> u64 {
        self.state.clock_us
    }

    /// The release whose rules are in force.
    pub(crate) fn release(&self) -> Release {
        self.state.release
    }

    /// What all replicas agreed on.
    pub(crate) fn parameters(&self) -> &Parameters {
        &self.state.parameters
    }

    /// How many sessions live.
    pub(crate) fn sessions(&self) -> usize {
        self.state.sessions.len()
    }

    /// Returns the longest TTL of any session or lease.
    #[cfg(feature = "tcp")]
    pub(crate) fn longest_ttl(&self) -> std::time::Duration {
        let sessions = self.state.sessions.by_id.values().map(|it| it.ttl_us);
        let leases = self.state.sessions.leases.values().map(|it| it.ttl_us);
        std::time::Duration::from_micros(sessions.chain(leases).max().unwrap_or(0))
    }

    /// How many znodes there are, the root included, and how many of them have an owner.
    pub(crate) fn znodes(&self) -> (usize, u64) {
        (self.state.tree.len(), self.state.tree.weight.owned)
    }

    /// Bytes of all paths and data.
    pub(crate) fn tree_bytes(&self) -> u64 {
        self.state.tree.weight.bytes
    }

    /// Whether anything waits for the clock.
    pub(crate) fn has_deadlines(&self) -> bool {
        !self.state.sessions.is_empty() || self.state.tree.has_deadlines()
    }

    /// The sessions and leases whose deadline is `clock_us` or earlier, earliest first: at most
    /// `max`, and no more than own the nodes of one session, but at least one.
    pub(crate) fn due(&self, clock_us: u64, max: usize) -> Vec<LeaseId> {
        self.state.sessions.due(clock_us, max, self.state.parameters.ephemerals_max)
    }

    /// The nodes that may be removed at `clock_us`, each with the transaction that created it:
    /// those that waited longest first, at most `max`.
    pub(crate) fn due_nodes(&self, clock_us: u64, max: usize) -> Vec<(Path, Zxid)> {
        let tree = &self.state.tree;
        let named = |path: &Arc<str>| {
            let znode = tree.get(path)?;
            Some((Path::from_shared_checked(Arc::clone(path)), znode.czxid))
        };
        tree.due(clock_us).take(max).filter_map(named).collect()
    }

    /// A session, if it lives.
    pub(crate) fn session(&self, id: SessionId) -> Option<SessionState> {
        self.state.sessions.get(id).map(|it| it.state(id))
    }

    /// Whose a lease beside the session's own is, and its time to live.
    pub(crate) fn lease(&self, id: LeaseId) -> Option<(SessionId, u64)> {
        self.state.sessions.lease(id).map(|it| (it.session, it.ttl_us))
    }

    /// The kept reply to a session's command (docs/design/requests.md, "When a snapshot is
    /// installed").
    pub(crate) fn cached_reply(&self, id: SessionId, seq: u64) -> Option<Reply> {
        self.state.sessions.get(id)?.cached(seq).cloned()
    }

    /// The last transaction whose changes are no longer all kept: a watch resumes from here on.
    pub(crate) fn history_floor(&self) -> Zxid {
        self.state.history.floor()
    }

    /// The changes after `zxid`, in order; starts in O(log n).
    ///
    /// # Errors
    ///
    /// The floor, when `zxid` lies below it.
    pub(crate) fn history_after(&self, zxid: Zxid) -> Result<impl Iterator<Item = &Change>, Zxid> {
        self.state.history.after(zxid)
    }

    /// What is beyond a new limit stays; only the history is shortened at once.
    fn set_limits(&mut self, limits: &Parameters) {
        let state = &mut self.state;
        state.parameters = limits.with_intervals_of(&state.parameters);
        state.widest = state.widest.widest(&state.parameters);
        state.tree.set_limits(&state.parameters);
        state.history.trim(&state.parameters);
    }

    fn apply_session_txn(
        &mut self,
        id: SessionId,
        epoch: u64,
        seq: u64,
        acked: u64,
        txn: &Txn,
    ) -> Reply {
        let state = &mut self.state;
        let room_bytes = session::room_bytes(txn, &state.parameters);
        let window = ReplyWindow { acked, room_bytes };
        match state.sessions.begin(id, epoch, seq, window, &state.parameters) {
            (Admission::Refuse(error), _) => self.reply(Err(error)),
            (Admission::Cached(reply), _) => reply,
            (Admission::Next, who) => {
                let result = self.execute(txn, &Actor { session: Some(id), who });
                let reply = self.reply(result);
                self.state.sessions.record(id, reply.clone());
                reply
            }
        }
    }

    /// Also gives the epoch of the attachment that this one ended.
    fn open_session(
        &mut self,
        origin: &Origin,
        (secret, identities): (SecretHash, Identities),
        ttl_us: u64,
    ) -> Result<(SessionState, Option<u64>), OpError> {
        let opener = (Opener { node: origin.node, boot_nonce: origin.boot_nonce }, identities);
        let base_us = self.deadline_base();
        let state = &mut self.state;
        let known = state.sessions.with_secret(secret);
        if let Some(id) = known.filter(|_| !Mutant::SecretIgnored.active()) {
            return state.sessions.reopen(id, opener, base_us);
        }
        let at = (base_us, state.zxid.next());
        let opened = state.sessions.open(secret, opener, ttl_us, at, &state.parameters)?;
        state.zxid = at.1;
        Ok((opened, None))
    }

    fn apply_keep_alives(&mut self, items: &[KeepAlive]) -> Applied {
        let base_us = self.deadline_base();
        let (accepted, refused) =
            items.iter().copied().partition(|item| self.state.sessions.keep_alive(item, base_us));
        Applied::KeepAlives { accepted, refused }
    }

    /// When the next transaction happens.
    fn stamp(&self) -> Stamp {
        let Frozen { zxid, wall_ms, clock_us, .. } = self.state;
        Stamp { zxid: zxid.next(), wall_ms, clock_us }
    }

    /// What the TTL of a session or a lease is added to.
    fn deadline_base(&self) -> u64 {
        self.state.parameters.deadline_base(self.state.clock_us)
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

/// What a broken memory does: nothing that is counted notices.
#[cfg(any(test, feature = "sim"))]
impl Namespace {
    /// A time that decides nothing, so that nobody is told anything else before it is found.
    pub(crate) fn corrupt_time(&mut self) {
        self.state.tree.corrupt_time();
    }
}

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

/// What a command did, and whom to tell.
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
    /// A session was opened or attached, or was not.
    Session {
        origin: Origin,
        zxid: Zxid,
        result: Result<SessionState, OpError>,
        /// The epoch of the attachment that this one ended.
        moved_from: Option<u64>,
    },
    /// Keep-alives; a refused one names no attachment in force, or is not the newest.
    KeepAlives { accepted: Vec<KeepAlive>, refused: Vec<KeepAlive> },
    /// The session and its ephemeral nodes are gone; `epoch` is that of its last attachment.
    Expired { session: SessionId, epoch: u64 },
    /// The lease of this session and its ephemeral nodes are gone.
    LeaseExpired { lease: LeaseId, session: SessionId },
    /// The deadline has moved, or the session or lease has ended before.
    NotExpired { lease: LeaseId },
    /// The node is gone.
    Reaped { path: Path },
    /// The node is gone already, another one, or not due.
    NotReaped { path: Path },
    /// The cluster's limits or rules are what an administrator has asked for.
    Administered { origin: Origin },
    /// The command is not for this state machine.
    Nothing,
}

fn limit(limit: LimitName, value: usize, max: usize) -> OpError {
    OpError::Limit { limit, value: value as u64, max: max as u64 }
}
