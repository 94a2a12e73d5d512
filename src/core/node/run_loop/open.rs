//! Construction of a node from the state that its log has recovered.
//!
//! The initial state has one of three sources. A used store has a snapshot. A founder with a new
//! store builds the bootstrap snapshot, and persists it with its first write
//! (docs/design/identity.md, "Founding"). A member that joins starts empty, and later receives a
//! snapshot from the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use thiserror::Error;

use crate::{
    base::{
        config::{Backup, Config},
        id::{Boot, Incarnation},
        time::Now,
    },
    core::{
        consensus::{Consensus, Options, RestoredLog},
        namespace::{Decoder, Namespace, RestoreKind, Scans},
        node::replication::entries::Unapplied,
        node::{
            Node,
            admission::{Admission, LocalRecordError, StoreIdentity},
            cluster::fragments::Fragments,
            cluster::numbered::Addressing,
            cluster::order::Order,
            cluster::{
                full_disks::FullDisks, heard::PeerActivity, membership::Membership,
                owner::OwnerInput, releases::Releases, ties::Ties,
            },
            invariants::LogEnd,
            replication::{commit_progress::CommitProgress, log::AppliedLog, promises::Promises},
            reporting::mistakes::Mistakes,
            reporting::readiness::Freshness,
            requests::rounds::ReadRounds,
            requests::{
                claims::Claims, early::EarlyRequests, following::Following,
                pending::PendingCommands, reads::Reads, watches::Watches,
            },
            run_loop::{
                clock::{NodeClock, TickSchedule},
                disk::DiskWrites,
                drain::Drain,
                ready::{Restored, RestoredSnapshot, SnapshotWrite, Write},
            },
            snapshot::schedule::SnapshotSchedule,
            snapshot::transfer::{Local, SnapshotId, SnapshotSource, Transfers, decode},
            verification::{
                digests::{Digests, EntryDigest},
                integrity::Integrity,
            },
        },
        wire::{HardState, SnapshotMeta, record_bytes_max},
    },
};

/// An error returned by [`Node::open`]. The log has not been modified.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The member's local record cannot be used.
    #[error(transparent)]
    Local(#[from] LocalRecordError),
    /// The snapshot cannot be decoded.
    /// [Replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "snapshot {index} cannot be used: {why}; if the data directory cannot be repaired, the \
         member must rejoin with an empty one (without `Member` or `self_healing`, remove it and \
         add a new id as a learner)"
    )]
    Snapshot {
        /// The index of the last entry that the snapshot covers.
        index: u64,
        /// A description of the problem.
        why: String,
    },
    /// The backup cannot be used. It is truncated or corrupt, so use another one.
    #[error("the backup cannot be used: {why}")]
    Backup {
        /// A description of the problem.
        why: String,
    },
    /// The log contains entries or votes, but its base snapshot is missing. Put the missing files
    /// back, or [replace the member](crate::manual::operating#replacing-a-member).
    #[error(
        "the log has entries or votes but no snapshot; restore the missing files, or rejoin with \
         an empty data directory (without `Member` or `self_healing`, remove this member and add a \
         new id as a learner)"
    )]
    NoSnapshot,
    /// One of the store's last 16 boots had the same [nonce](crate::node::Boot::nonce). The node
    /// would mistake that boot's requests for its own, and acknowledge writes that never happened.
    /// Generate a random nonce at each start.
    #[error(
        "boot nonce {nonce} was already used by this store: generate a random one each time that \
         the store is opened, as `Wal` and `StoreLog` do"
    )]
    RepeatedNonce {
        /// The nonce.
        nonce: u64,
    },
    /// The member is configured with different intervals than its cluster. Use those of the
    /// founders.
    #[error(transparent)]
    OtherParameters(crate::base::config::OtherParameters),
    /// The recovered log is inconsistent.
    /// [Replace the member](crate::manual::operating#replacing-a-member).
    #[error("the log cannot be used: {why}; the member must rejoin with an empty store")]
    Log {
        /// A description of the problem.
        why: String,
    },
    /// The [limits of the store](crate::store::Store::record_bytes_max) are too small for those of
    /// the member. Raise the former, or lower the latter on all members.
    #[error(
        "the store accepts records of {max} bytes, but the limits allow records of {needed}: raise \
         its limits, or lower `pending_bytes_max`, `entry_bytes_max` and `message_bytes_max` on \
         all members to 1,024 bytes less than the store accepts"
    )]
    #[non_exhaustive]
    StoreLimit {
        /// The size of the largest record that the store accepts.
        max: usize,
        /// The size of the largest record that the member may write.
        needed: usize,
    },
    /// The log has passed verification, but reading it again for the replay has failed. Check the
    /// disk and the limit on open files, and open the store again.
    #[error("failed to replay the log: {why}; open the store again")]
    Read {
        /// A description of the problem.
        why: String,
    },
}

impl Node {
    /// Creates a node from the state that its log has recovered.
    ///
    /// With a new store, the node bootstraps or joins a cluster, depending on `config`. Drain the
    /// node before its first tick.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the store or the backup is unusable or does not match `config`.
    pub fn open(mut config: Config, mut restored: Restored) -> Result<Self, OpenError> {
        let needed = record_bytes_max(&config.limits);
        if restored.record_bytes_max < needed {
            return Err(OpenError::StoreLimit { max: restored.record_bytes_max, needed });
        }

        let own = Incarnation { store: restored.store, boot: restored.boot };
        let backup = config.backup.take();
        // A node stores its local record with its first write.
        let was_used = restored.local.is_some();
        let backup_crc = backup.as_ref().map(|backup| backup.crc);
        // A backup is restored only into a new store. Later starts use the store's own snapshot.
        let to_restore = if was_used { None } else { backup.as_ref() };
        let founding = match &config.founders {
            Some(founders) => {
                let namespace = founding_namespace(&config, to_restore)?;
                Some(Founding::new(&config, founders, namespace))
            }
            None => None,
        };

        // Founders compare this checksum, so that they never start from different states.
        let bootstrap_crc = founding.as_ref().map_or(0, |founding| founding.crc);
        let founders = config.founders.clone();
        let mut identity = StoreIdentity::new(config.id, own, bootstrap_crc, backup_crc, founders);
        if let Some(local_record) = restored.local.clone() {
            identity.restore(local_record)?;
        }
        // A sole founder that need not look for an existing cluster bootstraps at once.
        identity.found_alone_if_approved(&config);
        if identity.repeats_nonce() {
            return Err(OpenError::RepeatedNonce { nonce: own.boot.nonce });
        }

        if config.founders.is_none() {
            ignore_unused_bootstrap(&mut restored);
        }
        if restored.tail_cut {
            identity.set_tail_cut();
        }
        let mut raised_hard_state = None;
        if config.accept_cut_tail && identity.is_recovering() {
            raised_hard_state = accept_cut_tail(&config, &mut identity, &mut restored);
        }

        // Entries always follow a snapshot, and a founder stores one with its first write.
        let needs_snapshot = !restored.entries.is_empty() || (was_used && founding.is_some());
        if needs_snapshot && restored.snapshot.is_none() {
            return Err(OpenError::NoSnapshot);
        }

        let snapshot_bytes = restored.snapshot.as_ref().map_or(0, RestoredSnapshot::bytes);
        let (namespace, membership, next_write) =
            initial_state(&config, &mut restored, founding, &mut identity)?;
        let hard_state = raised_hard_state.or(next_write.hard_state);
        let next_write = Write { hard_state, ..next_write };
        // The local record may still list members whose removal is part of the snapshot.
        identity.forget(&membership.removed);

        let snapshot = match (&restored.snapshot, &config.founders) {
            (Some(snapshot), _) => SnapshotId { index: snapshot.index, term: snapshot.term },
            (None, Some(_)) => FOUNDING,
            // A member that joins has no snapshot until it receives one from the leader.
            (None, None) => SnapshotId { index: 0, term: 0 },
        };
        // The recovered entries count towards the next snapshot, or a member that restarts often
        // would never take one. The schedule of snapshots starts at tick 0.
        let mut schedule = SnapshotSchedule::new(snapshot_bytes, 0);
        schedule.growth.add(restored.entries.iter().filter(|entry| entry.index > snapshot.index));
        let log = RestoredLog {
            hard_state: restored.hard_state.or(next_write.hard_state).unwrap_or_default(),
            snapshot: match snapshot.index {
                0 => SnapshotMeta::default(),
                index => membership.meta(index, snapshot.term),
            },
            entries: restored.entries,
            may_vote: !identity.is_recovering(),
        };

        let state = (namespace, membership, AppliedLog::new(snapshot.index, schedule));
        // The backlog has the committed entries that were too many to load at once.
        let mut node = match restored.backlog {
            None => {
                let consensus = open_consensus(&config, own.boot, log)?;
                Self::assemble(config, consensus, identity, state, next_write)
            }
            Some(backlog) => {
                // Applying entries needs a complete node. It is built with a temporary Raft
                // instance at the snapshot, which the replay replaces with the real one.
                let at_snapshot = RestoredLog {
                    hard_state: HardState::default(),
                    snapshot: log.snapshot.clone(),
                    entries: Vec::new(),
                    may_vote: false,
                };
                let consensus = open_consensus(&config, own.boot, at_snapshot)?;
                let mut node = Self::assemble(config, consensus, identity, state, next_write);
                node.consensus = node.replay(&backlog, log)?;
                node
            }
        };

        let consensus = &node.consensus;
        // Peers compare this state with the one that the member has confirmed to them, to detect a
        // store that was rolled back.
        node.admission.set_start(consensus.term(), consensus.vote(), consensus.last_index());
        node.log_end = LogEnd::of(consensus);
        // The budget of a turn does not pause the applying of these entries, so that the first
        // drain restores the state that the store has.
        node.unapplied.restored_through = consensus.commit();
        node.begin_restoring();
        // A long recovered log makes a snapshot due at once.
        node.log.schedule.recovered(&node.config);
        Ok(node)
    }

    /// Builds a node from its recovered parts. All other parts start empty.
    fn assemble(
        config: Config,
        consensus: Consensus,
        identity: StoreIdentity,
        (namespace, membership, log): (Namespace, Membership, AppliedLog),
        next_write: Write,
    ) -> Self {
        // The digests are the hashes by which members compare their states. The first is that of
        // the snapshot.
        let mut digests = Digests::default();
        digests.restart(EntryDigest::new(log.snapshot_index, &namespace));
        // The disk accepts the completion of a write only if this member and this boot issued it.
        let owner = (config.id, identity.own.boot);
        Self {
            clock: NodeClock {
                now: Now { mono: Duration::ZERO, wall_ms: 0 },
                tick: 0,
                last_index: 0,
                counted_until: Duration::ZERO,
            },
            tick_schedule: TickSchedule::default(),
            disk: DiskWrites::new(owner, config.election_ticks, next_write),
            log_end: LogEnd::default(),
            drain: Drain { is_due: true, ..Drain::default() },
            unapplied: Unapplied::default(),
            source: Default::default(),
            fragments: Fragments::new(config.frame_bytes_max, identity.own.boot.nonce),
            addressing: Addressing::new(&config),
            order: Order::default(),
            is_hosted: false,
            mistakes: Mistakes::default(),
            heard: PeerActivity::default(),
            owner: OwnerInput::default(),
            releases: Releases::default(),
            full_disks: FullDisks::default(),
            peers: BTreeMap::new(),
            consensus,
            commit_progress: CommitProgress::default(),
            promises: Promises::default(),
            ties: Ties::default(),
            following: Following::default(),
            leadership: None,
            membership,
            namespace,
            log,
            transfers: Transfers::default(),
            // If an earlier boot has found its state diverged, the node resumes replacing it.
            integrity: Integrity::new(digests, identity.diverged_at()),
            early: EarlyRequests::default(),
            restoring: None,
            pending: PendingCommands::default(),
            scans: Scans::default(),
            reads: Reads::new(ReadRounds::new(&config, identity.own.boot.nonce)),
            freshness: Freshness::new(&config),
            watches: Watches::default(),
            claims: Claims::default(),
            calls: None,
            #[cfg(feature = "metrics")]
            counts: crate::core::node::reporting::counts::Counts::default(),
            elections: Default::default(),
            certificates: Vec::new(),
            transport_warnings: Vec::new(),
            #[cfg(feature = "driver")]
            local_load: crate::core::request::Load::default(),
            ended: None,
            violation: None,
            #[cfg(test)]
            forced_refusal: None,
            admission: Admission::new(&config, identity),
            config,
        }
    }
}

/// Returns the state with which a founder would start a new cluster.
fn founding_namespace(config: &Config, backup: Option<&Backup>) -> Result<Namespace, OpenError> {
    let namespace = match backup {
        Some(backup) => read_backup(config, backup)?,
        None => Namespace::new(config.parameters()),
    };
    // With an anchor, the initial state also records which clusters this one succeeds.
    let Some(start) = &config.anchored else {
        return Ok(namespace);
    };
    namespace.into_anchored(start, config.release).map_err(|error| OpenError::Backup {
        why: format!("cannot write `/quorate/founded`: {error}"),
    })
}

/// Returns a member's initial state, from its snapshot or from the bootstrap of a new cluster, and
/// the write that persists that state if the store does not have it yet.
fn initial_state(
    config: &Config,
    restored: &mut Restored,
    founding: Option<Founding>,
    identity: &mut StoreIdentity,
) -> Result<(Namespace, Membership, Write), OpenError> {
    let Some(snapshot) = &mut restored.snapshot else {
        let Some(Founding { namespace, membership, write, .. }) = founding else {
            let namespace = Namespace::new(config.parameters());
            return Ok((namespace, Membership::default(), Write::default()));
        };
        return Ok((namespace, membership, write));
    };

    // Each chunk is freed once it is decoded, so that the tree can reuse its memory.
    let state =
        decode_chunks(Decoder::new(config.cluster), mem::take(&mut snapshot.chunks).into_iter());
    let index = snapshot.index;
    let (namespace, membership) = state.map_err(|why| OpenError::Snapshot { index, why })?;
    // A member with other intervals than its cluster would measure time differently.
    if let Some(other) = namespace.parameters().other_interval(&config.parameters()) {
        return Err(OpenError::OtherParameters(other));
    }

    // The configuration may have changed since the bootstrap snapshot was stored. That matters only
    // while the bootstrap is not complete.
    let is_bootstrapping = restored.entries.is_empty() && !identity.takes_part_in_raft();
    let changed_founding = founding.filter(|founding| {
        is_bootstrapping && !founding.is_stored(identity, &namespace, &membership)
    });
    let Some(configured) = changed_founding else {
        return Ok((namespace, membership, Write::default()));
    };

    // The bootstrap has not completed, so the current configuration replaces the stored one. The
    // data of a backup is read only at the first start, and so is taken from the stored snapshot.
    let initial = if identity.is_of_backup() { namespace } else { configured.namespace };
    let founders = config.founders.iter().flatten().copied().collect();
    let founding = Founding::new(config, &founders, initial);
    identity.set_bootstrap(founding.crc);
    Ok((founding.namespace, founding.membership, founding.write))
}

/// Hides the bootstrap snapshot that remains after [`Restored::abandon_bootstrap`], which turns a
/// founder that has not bootstrapped into a member that joins.
///
/// Every bootstrap snapshot has the same index and term, so Raft would mistake it for that of the
/// leader. It stays on disk until the leader's snapshot replaces it.
fn ignore_unused_bootstrap(restored: &mut Restored) {
    if restored.has_only_bootstrap() {
        restored.snapshot = None;
        // Without the snapshot, nothing is committed. The term and the vote must stay.
        restored.hard_state =
            restored.hard_state.map(|state| HardState::new(state.term, state.vote, 0));
    }
}

/// Lets the member vote without its truncated tail, at the operator's request. The lost batch may
/// have contained a vote, so the term is advanced past it. Returns the hard state to persist.
fn accept_cut_tail(
    config: &Config,
    identity: &mut StoreIdentity,
    restored: &mut Restored,
) -> Option<HardState> {
    slog::warn!(
        config.logger,
        "a damaged tail was truncated from the log, but this member votes because \
         `accept_cut_tail` is set: its last acknowledged writes may be lost; unset the option \
         before the next start"
    );
    identity.set_recovering(false);
    // If the term saturates, `Consensus::open` rejects the hard state like any invalid stored one.
    let state = restored.hard_state?;
    let term = state.term.saturating_add(TERMS_SKIPPED);
    restored.hard_state = Some(HardState::new(term, NO_VOTE, state.commit));
    restored.hard_state
}

/// The initial state of a cluster, which is identical on every founder.
struct Founding {
    namespace: Namespace,
    membership: Membership,
    /// The bootstrap snapshot.
    write: Write,
    /// The checksum of the bootstrap snapshot.
    crc: u32,
}

impl Founding {
    /// Returns `true` if the stored initial state matches this one. Limits are not compared if they
    /// come from a backup.
    fn is_stored(
        &self,
        identity: &StoreIdentity,
        namespace: &Namespace,
        membership: &Membership,
    ) -> bool {
        let difference = namespace.parameters().difference(self.namespace.parameters());
        *membership == self.membership && (difference.is_none() || identity.is_of_backup())
    }

    /// Encodes `namespace` as the bootstrap snapshot of a cluster whose voters are `founders`.
    fn new(config: &Config, founders: &BTreeSet<crate::NodeId>, namespace: Namespace) -> Self {
        let membership = Membership::founding(founders);
        let frozen = namespace.freeze();
        let cluster = config.cluster;
        let source = SnapshotSource { frozen, cluster, membership: membership.clone() };
        let SnapshotId { index, term } = FOUNDING;
        let mut local = Local::new(FOUNDING, &source, FOUNDING_CHUNK_BYTES);
        let mut snapshot = Vec::new();
        // Each call encodes one chunk, and the last one appends `Finish` and returns `true`.
        while !local.write(1, FOUNDING_CHUNK_BYTES, &mut snapshot) {}
        let crc = match snapshot.last() {
            Some(SnapshotWrite::Finish { crc, .. }) => *crc,
            _ => 0,
        };
        snapshot.push(SnapshotWrite::Install { index, term, reset_log: true });
        // The snapshot counts as committed.
        let hard_state = Some(HardState::new(term, NO_VOTE, index));
        let write = Write { snapshot, hard_state, ..Write::default() };
        Self { namespace, membership, write, crc }
    }
}

/// Returns the initial state of a cluster that is restored from `backup`.
fn read_backup(config: &Config, backup: &Backup) -> Result<Namespace, OpenError> {
    let chunks = backup.chunks.iter().cloned();
    let (namespace, _) =
        decode_chunks(Decoder::of_backup(), chunks).map_err(|why| OpenError::Backup { why })?;
    if let Some(other) = namespace.parameters().other_interval(&config.parameters()) {
        return Err(OpenError::OtherParameters(other));
    }
    // A rescue passes the state of a surviving member as the backup.
    let kind = if config.is_rescue { RestoreKind::Rescue } else { RestoreKind::Backup };
    namespace.into_restored(kind).map_err(|why| OpenError::Backup { why: why.into() })
}

/// Decodes a whole snapshot.
fn decode_chunks(
    mut decoder: Decoder,
    chunks: impl Iterator<Item = bytes::Bytes>,
) -> Result<(Namespace, Membership), String> {
    for chunk in chunks {
        decoder.feed(chunk).map_err(|error| error.to_string())?;
    }
    decode(decoder)
}

pub(super) fn open_consensus(
    config: &Config,
    boot: Boot,
    log: RestoredLog,
) -> Result<Consensus, OpenError> {
    Consensus::open(options(config, boot), log)
        .map_err(|error| OpenError::Log { why: error.to_string() })
}

fn options(config: &Config, boot: Boot) -> Options {
    Options {
        id: config.id,
        boot_nonce: boot.nonce,
        seed: config.seed,
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        message_bytes_max: config.limits.message_bytes_max,
        inflight_max: config.limits.inflight_max,
        uncommitted_bytes_max: config.limits.uncommitted_bytes_max,
        committed_bytes_max: COMMITTED_BYTES_MAX,
        logger: config.logger.clone(),
    }
}

/// The position of the bootstrap snapshot. Raft requires a non-zero index and term.
pub(super) const FOUNDING: SnapshotId = SnapshotId { index: 1, term: 1 };
/// The chunk size in which the bootstrap snapshot is written.
const FOUNDING_CHUNK_BYTES: usize = 1 << 20;
/// The number of terms that a member skips if it may have lost a vote. The term of that vote is
/// unknown, so the number is far more than one lost batch is likely to span.
const TERMS_SKIPPED: u64 = 1_000;
/// The maximum size of the committed entries that Raft hands to the node in one batch.
const COMMITTED_BYTES_MAX: usize = 4 << 20;

/// The vote in the hard state of a member that has not voted in its term.
const NO_VOTE: u64 = 0;
