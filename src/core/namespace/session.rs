//! Sessions: leases on the replicated clock, with exactly-once, in-order execution
//! (docs/design/sessions.md, "Sequence numbers").
//!
//! Invariants:
//! - A session caches exactly the replies to the sequence numbers after `acked`, up to `last_seq`.
//! - A session's `ephemerals` are exactly the znodes whose owner is the session's own lease.

use std::sync::Arc;

use imbl::OrdSet;

use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, NodeId, SecretHash, SessionId, Zxid},
        mutant::Mutant,
        op::{Identities, LimitName, OpError, Outcome, Reply, Txn},
    },
    core::namespace::{
        digest::{self, Fingerprint, Sum},
        list::child_bytes,
        replies::Replies,
    },
};

/// The member and boot on which a session was opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Opener {
    pub(super) node: NodeId,
    /// A random number that identifies the boot.
    pub(super) boot_nonce: u64,
}

/// The state of a session. Its id is the key in the map.
#[derive(Clone)]
pub(super) struct Session {
    /// The hash of the secret that a client must present to attach the session.
    pub(super) secret: SecretHash,
    pub(super) ttl_us: u64,
    /// The time on the replicated clock from which the session can expire.
    pub(super) deadline_us: u64,
    /// The number of the current attachment.
    pub(super) epoch: u64,
    /// The sequence number of the last applied command.
    pub(super) last_seq: u64,
    /// The client has all replies up to this sequence number. Invariant: at most `last_seq`.
    pub(super) acked: u64,
    /// The number of the newest keep-alive of this attachment.
    pub(super) keep_alive: u64,
    /// The zxid of the transaction that opened the session.
    pub(super) opened: Zxid,
    /// The member and boot whose request to open the session has created the current epoch. `None`
    /// after an attach. A repeated request from the same opener keeps the epoch, while one from
    /// another opener needs a new epoch.
    pub(super) opener: Option<Opener>,
    /// `None` for an anonymous client.
    who: Option<Arc<Who>>,
    pub(super) ephemerals: OrdSet<Arc<str>>,
    /// The session's additional leases.
    pub(super) leases: OrdSet<LeaseId>,
    /// The number of ephemeral znodes of the session and its leases.
    pub(super) owned: u64,
    replies: Replies,
    /// The total size of `replies`.
    reply_bytes: u64,
    /// The digest of the cached replies.
    replies_sum: Sum,
}

impl Session {
    pub(super) fn new(secret: SecretHash, ttl_us: u64, deadline_us: u64, opened: Zxid) -> Self {
        Self {
            secret,
            ttl_us,
            deadline_us,
            epoch: FIRST_EPOCH,
            last_seq: 0,
            acked: 0,
            keep_alive: 0,
            opened,
            opener: None,
            who: None,
            ephemerals: OrdSet::new(),
            leases: OrdSet::new(),
            owned: 0,
            replies: Replies::default(),
            reply_bytes: 0,
            replies_sum: Sum::default(),
        }
    }

    /// Returns the identities of the current attachment.
    pub(super) fn identities(&self) -> &Identities {
        self.who.as_ref().map_or(&ANONYMOUS, |who| &who.identities)
    }

    pub(super) fn set_identities(&mut self, identities: Identities) {
        self.who = if identities.as_slice().is_empty() {
            None
        } else {
            Some(Arc::new(Who { hash: digest::of_identities(&identities), identities }))
        };
    }

    /// Returns the identities' contribution to the digest.
    pub(super) fn identities_hash(&self) -> u64 {
        self.who.as_ref().map_or(0, |who| who.hash)
    }

    /// Decides whether to execute a command (docs/design/sessions.md, "Sequence numbers"). A close
    /// has no `window`, because its reply is not cached.
    pub(super) fn admit(
        &mut self,
        id: SessionId,
        epoch: u64,
        seq: u64,
        window: Option<ReplyWindow>,
        parameters: &Parameters,
    ) -> SequenceAdmission {
        if epoch != self.epoch && !Mutant::MovedGoesOn.active() {
            return SequenceAdmission::Refuse(OpError::Moved { session: id, epoch: self.epoch });
        }
        if Mutant::GapTaken.active() && seq > self.last_seq + 1 {
            self.acknowledge(self.last_seq);
            self.acked = seq - 1;
            self.last_seq = seq - 1;
        }
        let expected = self.last_seq + 1;
        if seq > expected {
            return SequenceAdmission::Refuse(OpError::Gap { expected, actual: seq });
        }
        // This comes before the check of the reply window, because the acknowledgement may make
        // room.
        if let Some(window) = window {
            self.acknowledge(window.acked);
        }
        if seq < expected && !Mutant::RepeatApplied.active() {
            return match self.cached(seq) {
                Some((reply, _)) => SequenceAdmission::Cached(reply.clone()),
                None => SequenceAdmission::Refuse(OpError::AlreadyAcknowledged { seq }),
            };
        }
        match window {
            Some(window) => self.check_window(window.room_bytes, parameters),
            None => SequenceAdmission::Next,
        }
    }

    /// Drops the cached replies up to `acked`.
    pub(super) fn acknowledge(&mut self, acked: u64) {
        let acked = acked.min(self.last_seq);
        while self.acked < acked {
            self.acked += 1;
            if let Some((reply, fingerprint)) = self.replies.get(0) {
                self.reply_bytes -= cached_bytes(reply);
                self.replies_sum.remove(digest::of_reply(self.acked, reply, fingerprint));
                self.replies.drop_oldest();
            }
        }
    }

    /// Records a keep-alive, and frees unused reply capacity, which an idle session does not need.
    pub(super) fn record_keep_alive(&mut self, number: u64, acked: u64) {
        self.keep_alive = number;
        self.acknowledge(acked);
        self.replies.shrink();
    }

    /// Consumes the next sequence number and caches its reply.
    pub(super) fn record(&mut self, reply: Reply, fingerprint: Option<Fingerprint>) {
        if Mutant::RepliesDropped.active() {
            self.acknowledge(self.last_seq);
        }
        self.last_seq += 1;
        self.restore(reply, fingerprint);
    }

    /// Caches the reply to a sequence number that is already consumed.
    pub(super) fn restore(&mut self, reply: Reply, fingerprint: Option<Fingerprint>) {
        self.reply_bytes += cached_bytes(&reply);
        let seq = self.acked + self.replies.len() as u64 + 1;
        self.replies_sum.add(digest::of_reply(seq, &reply, fingerprint));
        self.replies.push(reply, fingerprint);
    }

    /// Returns the cached reply to `seq`, and its fingerprint.
    pub(super) fn cached(&self, seq: u64) -> Option<(&Reply, Option<Fingerprint>)> {
        let index = seq.checked_sub(self.acked)?.checked_sub(1)?;
        self.replies.get(usize::try_from(index).ok()?)
    }

    /// Returns the digest of the cached replies.
    pub(super) fn replies_sum(&self) -> Sum {
        self.replies_sum
    }

    pub(super) fn window_count(&self) -> u64 {
        self.replies.len() as u64
    }

    pub(super) fn window_bytes(&self) -> u64 {
        self.reply_bytes
    }

    pub(super) fn state(&self, id: SessionId) -> SessionState {
        SessionState {
            id,
            epoch: self.epoch,
            ttl_us: self.ttl_us,
            deadline_us: self.deadline_us,
            last_seq: self.last_seq,
            acked: self.acked,
            keep_alive: self.keep_alive,
            window_count: self.window_count(),
            window_bytes: self.window_bytes(),
        }
    }

    /// Refuses a command unless the cache has room for one more reply of `room_bytes`.
    fn check_window(&self, room_bytes: u64, parameters: &Parameters) -> SequenceAdmission {
        let count = self.window_count() + 1;
        if count > parameters.window_count_max {
            return SequenceAdmission::Refuse(OpError::Limit {
                limit: LimitName::WindowCount,
                value: count,
                max: parameters.window_count_max,
            });
        }
        // The reply is not known yet, so the largest possible one must fit.
        let bytes = self.reply_bytes + room_bytes;
        if bytes > parameters.window_bytes_max {
            return SequenceAdmission::Refuse(OpError::Limit {
                limit: LimitName::WindowBytes,
                value: bytes,
                max: parameters.window_bytes_max,
            });
        }
        SequenceAdmission::Next
    }

    /// Simulates memory corruption of the oldest cached reply.
    #[cfg(test)]
    pub(super) fn corrupt(&mut self) {
        let reply = self.replies.oldest_mut().expect("a reply is cached");
        reply.zxid = Zxid::new(reply.zxid.as_u64() ^ 1);
    }
}

/// A session's identities with their precomputed hash.
struct Who {
    identities: Identities,
    hash: u64,
}

/// The inputs for checking a command against the session's *reply window*: its cached replies,
/// whose count and size are limited.
#[derive(Clone, Copy)]
pub(super) struct ReplyWindow {
    /// The client has all replies up to this sequence number.
    pub(super) acked: u64,
    /// The maximum size of the command's reply.
    pub(super) room_bytes: u64,
}

/// The decision on a sequenced command.
pub(super) enum SequenceAdmission {
    /// The command is next in sequence and is executed.
    Next,
    /// The command was already applied.
    Cached(Reply),
    /// The command has no effect, and its sequence number is not consumed.
    Refuse(OpError),
}

/// A summary of a session, for the `Node`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionState {
    pub(crate) id: SessionId,
    pub(crate) epoch: u64,
    pub(crate) ttl_us: u64,
    /// On the replicated clock.
    pub(crate) deadline_us: u64,
    pub(crate) last_seq: u64,
    pub(crate) acked: u64,
    /// The newest keep-alive of this attachment.
    pub(crate) keep_alive: u64,
    /// The number of cached replies. `window_bytes` is their size.
    pub(crate) window_count: u64,
    pub(crate) window_bytes: u64,
}

/// The longest path that an error names although it is not in the request. Replies are replicated
/// state, so the replay of stored logs depends on this value.
pub(super) const FOREIGN_PATH_BYTES_MAX: usize = 4096;

/// Returns the size of the largest possible reply to `txn`.
pub(super) fn room_bytes(txn: &Txn, parameters: &Parameters) -> u64 {
    // A reply has one path, which is either from the request or a foreign one.
    let path = txn.path_bytes().max(FOREIGN_PATH_BYTES_MAX) as u64;
    // The results of reads, or of several operations, may take up to half of the reply window.
    let results = if txn.may_have_large_result() { parameters.window_bytes_max / 2 } else { 0 };
    REPLY_BYTES + path.max(results)
}

/// Returns the size of a reply that counts against `window_bytes_max`.
fn cached_bytes(reply: &Reply) -> u64 {
    let bytes = match &reply.result {
        Ok(outcome) => outcome_bytes(outcome),
        Err(error) => error_bytes(error),
    };
    REPLY_BYTES + bytes
}

/// Returns the size of one operation's outcome within a transaction's results.
pub(super) fn in_txn_bytes(outcome: &Outcome) -> u64 {
    REPLY_BYTES + outcome_bytes(outcome)
}

/// Returns the size of an outcome, excluding the fixed size of a reply.
pub(crate) fn outcome_bytes(outcome: &Outcome) -> u64 {
    match outcome {
        Outcome::Created { path, .. } => path.as_str().len() as u64,
        Outcome::Node { data, .. } => data.len() as u64,
        Outcome::Listed(page) => {
            let children = page.children.iter().map(child_bytes).sum::<usize>();
            children as u64 + page.resume.as_ref().map_or(0, |resume| resume.len() as u64)
        }
        Outcome::Txn { results, .. } => results.iter().map(in_txn_bytes).sum(),
        Outcome::Acl { acl, .. } => acl.bytes() as u64,
        Outcome::Set { .. }
        | Outcome::AclSet { .. }
        | Outcome::QuotaSet
        | Outcome::Granted { .. }
        | Outcome::Revoked { .. }
        | Outcome::Deleted
        | Outcome::DeletedTree { .. }
        | Outcome::DeletedRange { .. }
        | Outcome::Absent
        | Outcome::Checked
        | Outcome::Exists(_)
        | Outcome::Closed => 0,
    }
}

/// Returns the size of an error, excluding the fixed size of a reply.
fn error_bytes(error: &OpError) -> u64 {
    match error {
        OpError::NoNode { path }
        | OpError::NodeExists { path }
        | OpError::BadVersion { path, .. }
        | OpError::NotEmpty { path, .. }
        | OpError::NoChildrenForEphemerals { path }
        | OpError::NotRebuildable { path }
        | OpError::Ephemeral { path }
        | OpError::NoAuth { path, .. }
        | OpError::InvalidAcl { path }
        | OpError::Quota { path, .. }
        | OpError::GuardFailed { path, .. } => path.as_str().len() as u64,
        OpError::InTxn { cause, .. } => error_bytes(cause),
        _ => 0,
    }
}

static ANONYMOUS: Identities = Identities::none();
/// The approximate memory use of a reply, excluding its path.
const REPLY_BYTES: u64 = 192;
/// The epoch of a newly opened session.
pub(crate) const FIRST_EPOCH: u64 = 1;
