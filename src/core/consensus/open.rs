//! Consensus startup: validates the recovered state before passing it to raft.
//!
//! raft assumes that its initial state is durable (H5 in docs/design/raft.md, "Hazards"), so the
//! log must have been synced during recovery. raft also panics if that state is inconsistent (C1).

use raft::ReadOnlyOption;
use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};
use thiserror::Error;

use crate::{
    base::{id::NodeId, mutant::Mutant},
    core::wire::{EntryKind, HardState, LogEntry, SnapshotMeta},
};

use super::{
    convert,
    membership::Members,
    storage::{EntryPosition, TailStore},
    validate::NUMBER_END,
};

/// The consensus configuration of a member.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) id: NodeId,
    /// The random number of this run of the member. In a tie-break, it tells this process from a
    /// restart or a copy of the member.
    pub(crate) boot_nonce: u64,
    /// The seed from which the election timeouts are derived.
    pub(crate) seed: u64,
    /// The shortest election timeout. The longest is twice as long.
    pub(crate) election_ticks: u32,
    /// The interval between the heartbeats of a leader.
    pub(crate) heartbeat_ticks: u32,
    /// The maximum size of the entries in one message, unless a single entry is larger.
    pub(crate) message_bytes_max: usize,
    /// The maximum number of unacknowledged messages to one follower.
    pub(crate) inflight_max: usize,
    /// The maximum total size of uncommitted entries.
    pub(crate) uncommitted_bytes_max: usize,
    /// The maximum size of the committed entries in one batch, unless a single entry is larger.
    pub(crate) committed_bytes_max: usize,
    pub(crate) logger: Logger,
}

impl Options {
    /// Returns the logger to pass to raft.
    pub(super) fn logger_for_raft(&self) -> Logger {
        Logger::root(RaftLog(self.logger.clone()), slog::o!())
    }

    /// Returns raft's validated configuration, for a log that is applied up to `applied`.
    pub(super) fn to_raft(&self, applied: u64) -> Result<raft::Config, OpenError> {
        let uncommitted = self.uncommitted_bytes_max as u64;
        let config = raft::Config {
            id: self.id.as_u64(),
            election_tick: self.election_ticks as usize,
            heartbeat_tick: self.heartbeat_ticks as usize,
            applied,
            // raft requires the message limit to be at most the uncommitted limit.
            max_size_per_msg: (self.message_bytes_max as u64).min(uncommitted),
            max_inflight_msgs: self.inflight_max,
            // Without `check_quorum` and `pre_vote`, an isolated leader would never step down, and
            // a member that returns from a partition would depose a healthy leader (hazard L3).
            check_quorum: true,
            pre_vote: true,
            // Lease reads depend on bounded clock drift and pauses. A heartbeat round does not.
            read_only_option: if Mutant::ReadUnconfirmed.active() {
                ReadOnlyOption::LeaseBased
            } else {
                ReadOnlyOption::Safe
            },
            // raft can merge entries into an append that they do not follow (H13).
            batch_append: false,
            // Use equal priorities: any one voter with an up-to-date log must be electable.
            priority: 0,
            max_uncommitted_size: uncommitted,
            // raft applies this limit to each of three calls whose entries end up in one batch:
            // before, with and after a `Ready`.
            max_committed_size_per_ready: (self.committed_bytes_max as u64 / 3).max(1),
            ..raft::Config::default()
        };

        if self.committed_bytes_max == 0 || self.message_bytes_max == 0 {
            let why = "committed_bytes_max and message_bytes_max must not be 0";
            return Err(OpenError::Options(why.into()));
        }
        // The validation of raft doubles this number in a `usize`, which may have 32 bits.
        if self.election_ticks > u32::MAX / 2 {
            return Err(OpenError::Options("election_ticks must be less than 2^31".into()));
        }
        config.validate().map_err(|error| OpenError::Options(error.to_string()))?;
        Ok(config)
    }
}

/// A drain that logs raft's records at debug level, because the node itself logs everything that
/// matters to an operator.
///
/// The records that raft itself logs below the info level are dropped. They contain whole messages,
/// including client data and identities.
struct RaftLog(Logger);

impl Drain for RaftLog {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if !record.level().is_at_least(Level::Info) {
            return Ok(());
        }
        let at_debug = slog::record_static!(Level::Debug, "raft");
        Drain::log(&self.0, &Record::new(&at_debug, record.msg(), record.kv()), values)
    }
}

/// The Raft state recovered from disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RestoredLog {
    pub(crate) hard_state: HardState,
    /// The current snapshot. It has index 0 and no members if the store is still empty.
    pub(crate) snapshot: SnapshotMeta,
    /// Contiguous entries, starting directly after the snapshot or overlapping it.
    pub(crate) entries: Vec<LogEntry>,
    /// `false` if the log may lack entries that this member has acknowledged, as when recovery has
    /// cut off a corrupt end of the log on disk.
    pub(crate) may_vote: bool,
}

/// The reason why consensus cannot start.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub(crate) enum OpenError {
    /// The options are invalid.
    #[error("invalid Raft configuration: {0}")]
    Options(String),
    /// There is a log but no snapshot.
    #[error("the log ({entries} entries, hard state {hard_state:?}) has no snapshot")]
    NoSnapshot {
        /// The recovered hard state.
        hard_state: HardState,
        /// The number of recovered entries.
        entries: usize,
    },
    /// The snapshot has an invalid membership, index or term.
    #[error("the snapshot at index {index} (term {term}) has invalid metadata")]
    Snapshot {
        /// The index of the snapshot.
        index: u64,
        /// The term of the snapshot.
        term: u64,
    },
    /// An entry is inconsistent with the preceding entry or the snapshot.
    #[error(
        "entry {index} (term {term}) cannot follow entry {previous_index} (term {previous_term})"
    )]
    Entries {
        /// The index of the entry.
        index: u64,
        /// The term of the entry.
        term: u64,
        /// The index of the preceding entry.
        previous_index: u64,
        /// The term of the preceding entry.
        previous_term: u64,
    },
    /// The commit index is beyond the end of the log.
    #[error("entries up to {commit} were committed, but the log ends at {last_index}")]
    CommitLost {
        /// The commit index.
        commit: u64,
        /// The last index in the log.
        last_index: u64,
    },
    /// The hard state has a term or a vote that is out of range.
    #[error("the term or vote of the hard state is out of range: {0:?}")]
    HardState(HardState),
    /// raft failed to start for a reason that the earlier checks should have caught.
    #[error("failed to start Raft: {0}")]
    Raft(String),
}

impl RestoredLog {
    /// Validates the state, and returns raft's storage and the initial hard state.
    pub(super) fn into_store(self) -> Result<(TailStore, HardState), OpenError> {
        let HardState { term, vote, .. } = self.hard_state;
        if term >= NUMBER_END || vote >= NUMBER_END {
            return Err(OpenError::HardState(self.hard_state));
        }
        let snapshot = EntryPosition { index: self.snapshot.index, term: self.snapshot.term };
        let members = self.members()?;
        // This includes the entries that `tail` drops because the snapshot has replaced them.
        let term_seen = self.entries.last().map_or(0, |entry| entry.term).max(snapshot.term);
        let (base, entries) = tail(snapshot, self.entries)?;
        let last_index = entries.last().map_or(base.index, |entry| entry.index);

        let mut hard_state = repair_hard_state(self.hard_state, snapshot, last_index, term_seen)?;
        hard_state.commit = hard_state.commit.max(last_but_one_membership_index(&entries));
        let initial_hard_state = convert::hard_state_to_raft(hard_state);

        // Entries covered by the snapshot count as applied. The membership is known only from the
        // snapshot's index on.
        let mut store = TailStore::new(base, Members::default(), initial_hard_state);
        store.append(entries.into_iter().map(convert::entry_to_raft).collect());
        store.restore_members(snapshot.index, members);
        Ok((store, hard_state))
    }

    /// Returns the validated membership of the snapshot, which is empty in a new store.
    fn members(&self) -> Result<Members, OpenError> {
        let meta = &self.snapshot;
        // Index 0 means that there is no snapshot. Only a member that waits to join has none, and
        // it has no entries or commits either.
        if meta.index == 0 {
            let is_blank = meta.term == 0 && meta.voters.is_empty() && meta.learners.is_empty();
            if is_blank && self.entries.is_empty() && self.hard_state.commit == 0 {
                return Ok(Members::default());
            }
            return Err(OpenError::NoSnapshot {
                hard_state: self.hard_state,
                entries: self.entries.len(),
            });
        }

        let in_range = meta.index < NUMBER_END && (1..NUMBER_END).contains(&meta.term);
        match Members::of_snapshot(meta) {
            Some(members) if in_range => Ok(members),
            _ => Err(OpenError::Snapshot { index: meta.index, term: meta.term }),
        }
    }
}

/// Returns the position before the in-memory tail, and the tail's entries.
///
/// Entries covered by the snapshot are kept if the log reaches the snapshot without a gap, so that
/// a lagging peer can still get them. An append must name the term of the preceding entry, so the
/// first of them is then removed and becomes the position before the tail.
fn tail(
    snapshot: EntryPosition,
    mut entries: Vec<LogEntry>,
) -> Result<(EntryPosition, Vec<LogEntry>), OpenError> {
    check_entries(snapshot, &entries)?;
    if entries.last().is_none_or(|last| last.index < snapshot.index) {
        return Ok((snapshot, Vec::new()));
    }
    if entries[0].index > snapshot.index {
        return Ok((snapshot, entries));
    }
    let base = position(&entries.remove(0));
    Ok((base, entries))
}

/// Checks that the entries are consecutive, that their terms do not decrease, and that they agree
/// with the snapshot and leave no gap after it.
fn check_entries(snapshot: EntryPosition, entries: &[LogEntry]) -> Result<(), OpenError> {
    let Some(first) = entries.first() else {
        return Ok(());
    };
    let mut previous = if first.index > snapshot.index {
        snapshot
    } else {
        // The predecessor of the first entry is unknown, so it gets the lowest valid term.
        EntryPosition { index: first.index.wrapping_sub(1), term: 1 }
    };
    for entry in entries {
        let follows =
            previous.index.checked_add(1) == Some(entry.index) && entry.index < NUMBER_END;
        let agrees = entry.index != snapshot.index || entry.term == snapshot.term;
        let in_order = entry.term >= previous.term && entry.term < NUMBER_END;
        if !follows || !agrees || !in_order {
            return Err(OpenError::Entries {
                index: entry.index,
                term: entry.term,
                previous_index: previous.index,
                previous_term: previous.term,
            });
        }
        previous = position(entry);
    }
    Ok(())
}

fn position(entry: &LogEntry) -> EntryPosition {
    EntryPosition { index: entry.index, term: entry.term }
}

/// Returns the index of the last membership entry but one, or 0.
///
/// That entry is committed, because a leader proposes a membership change only after it has applied
/// the previous one. A crash can separate the entries of a write from its commit index. The member
/// would then campaign with voters that are two changes old, whose quorum need not overlap with the
/// present one.
fn last_but_one_membership_index(entries: &[LogEntry]) -> u64 {
    let mut changes = entries.iter().rev().filter(|entry| entry.kind == EntryKind::Membership);
    changes.nth(1).map_or(0, |entry| entry.index)
}

/// Raises the commit index to the snapshot's index, and the term to `term_seen`.
///
/// Applied entries are committed, and holding an entry implies having seen its term. The hard state
/// can lag because a crash can interrupt a write between its entries and its hard state.
fn repair_hard_state(
    mut hard_state: HardState,
    snapshot: EntryPosition,
    last_index: u64,
    term_seen: u64,
) -> Result<HardState, OpenError> {
    hard_state.commit = hard_state.commit.max(snapshot.index);
    if hard_state.commit > last_index {
        let commit = hard_state.commit;
        return Err(OpenError::CommitLost { commit, last_index });
    }
    if hard_state.term < term_seen {
        hard_state.term = term_seen;
        // The stored vote belongs to the older term.
        hard_state.vote = 0;
    }
    Ok(hard_state)
}
