//! Tests of `Consensus`, the wrapper around raft-rs, and the fixtures that they share.
//!
//! "Hazard C3" and the like refer to docs/design/raft.md, "Hazards", and "Storage rule" to
//! docs/design/storage.md, "Rules".
//!
//! Many tests take node 1 in one role (`follower`, `pre_candidate`, `candidate` or `leader`), and
//! feed it handmade messages from the members 2 and 3. Others use a small in-memory `Cluster`. A
//! founder starts with a snapshot at index 1 in term 1, so its first entry has index 2, and the
//! first leader has term 2. Each new leader appends an empty entry. A heartbeat is sent every 2
//! ticks, and the election timeout is randomized between 10 and 20.
//!
//! A write is *out* until `persisted` is called, which returns the messages that were held for it.

mod churn;
mod commands;
mod contract;
mod elections;
mod fuzz;
mod hazards;
mod liveness;
mod panics;
mod replication;
mod rules;
mod tie_break;
mod truncated_tail;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
};

use bytes::Bytes;
use slog::Logger;
use testkit::random::XorShift;

use super::{
    command::{ApplyError, CampaignError, ProposeError, ReadError, TransferError},
    ended::SafetyViolation,
    status::Replication,
    validate::Misbehaving,
    *,
};
use crate::core::wire::{EntryKind, LogEntry, SnapshotMeta};

/// Members with their disks, and the network between them.
pub(super) struct Cluster {
    pub(super) members: BTreeMap<u64, Member>,
    /// The messages in flight, as (sender, receiver, message).
    pub(super) network: VecDeque<(u64, u64, RaftMessage)>,
    /// Links that drop all messages, by sender and receiver.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// The snapshots that leaders have requested, as (leader, receiver, metadata).
    pub(super) needed: Vec<(u64, u64, SnapshotMeta)>,
    /// The confirmed reads, as (member, context, index).
    pub(super) reads: Vec<(u64, [u8; 16], u64)>,
    /// The applied membership entries, as (member, index, result).
    pub(super) changes: Vec<(u64, u64, AppliedChange)>,
    /// If set, writes stay pending for a random time. Otherwise they are durable immediately.
    pub(super) slow: Option<Random>,
}

/// A node with its disk and its state machine.
pub(super) struct Member {
    pub(super) consensus: Consensus,
    pub(super) disk: Disk,
    /// Pending writes, oldest first, each with the snapshot that was staged at the time.
    pub(super) writes: VecDeque<(RaftWrite, BTreeMap<u64, Bytes>)>,
    /// The data of each applied entry, by index.
    pub(super) state: BTreeMap<u64, Bytes>,
    /// The state of the snapshot that is ready to be installed.
    pub(super) staged: BTreeMap<u64, Bytes>,
}

/// The durable state of a member, from which it restarts.
#[derive(Clone)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    pub(super) snapshot: SnapshotMeta,
    /// The member's `state` as of the snapshot.
    pub(super) snapshot_state: BTreeMap<u64, Bytes>,
    pub(super) entries: Vec<LogEntry>,
}

pub(super) fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("ids of tests are valid")
}

/// Returns the options of a member, whose boot nonce equals its id.
pub(super) fn options(node: u64) -> Options {
    Options {
        id: id(node),
        boot_nonce: node,
        seed: 42,
        election_ticks: 10,
        heartbeat_ticks: 2,
        message_bytes_max: 1 << 16,
        inflight_max: 16,
        uncommitted_bytes_max: 1 << 20,
        committed_bytes_max: 1 << 16,
        logger: Logger::root(slog::Discard, slog::o!()),
    }
}

pub(super) fn meta(index: u64, term: u64, voters: &[u64], learners: &[u64]) -> SnapshotMeta {
    SnapshotMeta { index, term, voters: voters.to_vec(), learners: learners.to_vec() }
}

/// Returns the initial log of the founders of a cluster with these members.
pub(super) fn founding(voters: &[u64], learners: &[u64]) -> RestoredLog {
    RestoredLog {
        // Term 1, no vote, and the snapshot as the commit index.
        hard_state: HardState::new(1, 0, 1),
        snapshot: meta(1, 1, voters, learners),
        entries: Vec::new(),
        may_vote: true,
    }
}

/// Returns the initial log of an empty member.
pub(super) fn nothing() -> RestoredLog {
    RestoredLog {
        hard_state: HardState::default(),
        snapshot: SnapshotMeta::default(),
        entries: Vec::new(),
        may_vote: true,
    }
}

/// Returns an entry whose data names its index and term, so that entries of different terms differ.
pub(super) fn entry(index: u64, term: u64) -> LogEntry {
    let data = Bytes::from(format!("{index}@{term}"));
    LogEntry::new(index, term, EntryKind::Normal, data)
}

/// Returns the entries from `from` up to and including `to`.
pub(super) fn entries(from: u64, to: u64, term: u64) -> Vec<LogEntry> {
    (from..=to).map(|index| entry(index, term)).collect()
}

/// Returns a message with only its kind and term set.
pub(super) fn message(kind: u32, term: u64) -> RaftMessage {
    RaftMessage { kind, term, ..RaftMessage::default() }
}

/// Returns an append of the leader of `term`. The pair is the index and the term of the entry that
/// precedes `entries`.
pub(super) fn append(
    term: u64,
    (index, log_term): (u64, u64),
    commit: u64,
    entries: Vec<LogEntry>,
) -> RaftMessage {
    RaftMessage { index, log_term, commit, entries, ..message(APPEND, term) }
}

pub(super) fn heartbeat(term: u64, commit: u64) -> RaftMessage {
    RaftMessage { commit, ..message(HEARTBEAT, term) }
}

/// Returns a request of the kind `VOTE` or `PRE_VOTE`, from a candidate whose log ends at `index`
/// in `log_term`.
pub(super) fn vote_request(kind: u32, term: u64, index: u64, log_term: u64) -> RaftMessage {
    RaftMessage { index, log_term, ..message(kind, term) }
}

/// Drains and persists everything. Returns the sent messages and the committed entries.
pub(super) fn flush(node: &mut Consensus) -> (Vec<(NodeId, RaftMessage)>, Vec<LogEntry>) {
    let (mut sent, mut committed) = (node.persisted(), Vec::new());
    while let Some(batch) = node.drain() {
        sent.extend(batch.messages);
        for entry in &batch.committed {
            if entry.kind == EntryKind::Membership {
                node.apply_membership_entry(entry).expect("in order");
            }
            node.applied(entry.index);
        }
        committed.extend(batch.committed);
        sent.extend(node.persisted());
    }
    (sent, committed)
}

/// Returns node 1 of the voters 1, 2 and 3, which follows node 2 in term 2. Its log is 2..=5,
/// committed up to 4.
pub(super) fn follower() -> Consensus {
    let mut node = Consensus::open(options(1), founding(&[1, 2, 3], &[])).unwrap();
    let message = append(2, (1, 1), 4, entries(2, 5, 2));
    node.step(id(2), message).unwrap();
    flush(&mut node);
    assert_eq!((node.last_index(), node.commit(), node.term()), (5, 4, 2));
    node
}

/// Like `follower`, but without a leader and requesting pre-votes in term 2.
pub(super) fn pre_candidate() -> Consensus {
    let mut node = follower();
    node.campaign().unwrap();
    flush(&mut node);
    assert_eq!(node.role(), RaftRole::PreCandidate);
    node
}

/// Like `follower`, but requesting votes in term 3.
pub(super) fn candidate() -> Consensus {
    let mut node = pre_candidate();
    node.step(id(2), message(PRE_VOTE_RESPONSE, 3)).unwrap();
    flush(&mut node);
    assert_eq!((node.role(), node.term()), (RaftRole::Candidate, 3));
    node
}

/// Like `follower`, but leading in term 3. Its log is 2..=6, committed up to 6.
pub(super) fn leader() -> Consensus {
    let mut node = candidate();
    node.step(id(2), message(VOTE_RESPONSE, 3)).unwrap();
    flush(&mut node);
    let ack = RaftMessage { index: 6, ..message(APPEND_RESPONSE, 3) };
    node.step(id(2), ack).unwrap();
    flush(&mut node);
    assert_eq!((node.role(), node.commit()), (RaftRole::Leader, 6));
    node
}

impl Cluster {
    pub(super) fn new(voters: &[u64], learners: &[u64]) -> Self {
        let mut cluster = Self {
            members: BTreeMap::new(),
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            needed: Vec::new(),
            reads: Vec::new(),
            changes: Vec::new(),
            slow: None,
        };
        for &node in voters.iter().chain(learners) {
            cluster.add(node, founding(voters, learners));
        }
        cluster
    }

    pub(super) fn add(&mut self, node: u64, restored: RestoredLog) {
        let disk = Disk {
            hard_state: restored.hard_state,
            snapshot: restored.snapshot.clone(),
            snapshot_state: BTreeMap::new(),
            entries: restored.entries.clone(),
        };
        let consensus = Consensus::open(options(node), restored).unwrap();
        let (state, staged) = (BTreeMap::new(), BTreeMap::new());
        let writes = VecDeque::new();
        self.members.insert(node, Member { consensus, disk, writes, state, staged });
    }

    /// Crashes a node, and restarts it from its disk. `may_vote` is false for a node that may have
    /// lost acknowledged entries.
    pub(super) fn restart(&mut self, node: u64, may_vote: bool) {
        let member = self.members.get_mut(&node).unwrap();
        let restored = RestoredLog {
            hard_state: member.disk.hard_state,
            snapshot: member.disk.snapshot.clone(),
            entries: member.disk.entries.clone(),
            may_vote,
        };
        member.state = member.disk.snapshot_state.clone();
        member.writes.clear();
        member.consensus = Consensus::open(options(node), restored).unwrap();
    }

    pub(super) fn node(&mut self, node: u64) -> &mut Consensus {
        &mut self.members.get_mut(&node).unwrap().consensus
    }

    /// Drains one member, and persists its writes immediately unless disks are slow.
    pub(super) fn drain(&mut self, node: u64) {
        while let Some(batch) = self.node(node).drain() {
            self.send(node, batch.messages);
            let needed = batch.snapshots_needed.into_iter();
            self.needed.extend(needed.map(|(to, meta)| (node, to.as_u64(), meta)));
            let reads = batch.reads.into_iter();
            self.reads.extend(reads.map(|(context, index)| (node, context, index)));
            self.apply(node, batch.committed);
            let member = self.members.get_mut(&node).unwrap();
            let staged = member.staged.clone();
            member.writes.extend(batch.write.map(|write| (write, staged)));
            // A slow disk completes a random number of writes after a third of the batches.
            let count = match &mut self.slow {
                Some(draw) => match draw.below(3) {
                    0 => draw.below(member.writes.len() as u64 + 1),
                    _ => 0,
                },
                None => member.writes.len() as u64,
            };
            self.persist(node, count);
        }
    }

    /// Makes the oldest `count` writes of a member durable, and reports that to it.
    pub(super) fn persist(&mut self, node: u64, count: u64) {
        for _ in 0..count {
            let member = self.members.get_mut(&node).unwrap();
            let Some(write) = member.writes.pop_front() else {
                return;
            };
            member.persist(write);
            let held = member.consensus.persisted();
            self.send(node, held);
        }
    }

    fn apply(&mut self, node: u64, committed: Vec<LogEntry>) {
        let member = self.members.get_mut(&node).unwrap();
        for entry in committed {
            let index = entry.index;
            if entry.kind == EntryKind::Membership {
                let change = member.consensus.apply_membership_entry(&entry).expect("in order");
                self.changes.push((node, index, change));
            }
            let again = member.state.insert(index, entry.data);
            assert!(again.is_none(), "{node} applied {index} twice");
            member.consensus.applied(index);
        }
    }

    pub(super) fn send(&mut self, from: u64, messages: Vec<(NodeId, RaftMessage)>) {
        let kept = messages.into_iter().map(|(to, message)| (from, to.as_u64(), message));
        self.network.extend(kept);
    }

    pub(super) fn drain_all(&mut self) {
        let nodes: Vec<u64> = self.members.keys().copied().collect();
        for node in nodes {
            self.drain(node);
        }
    }

    /// Delivers messages until none are left.
    pub(super) fn settle(&mut self) {
        self.drain_all();
        for _ in 0..10_000 {
            let Some((from, to, message)) = self.network.pop_front() else {
                return;
            };
            self.deliver(from, to, message);
        }
        panic!("the cluster does not come to rest");
    }

    /// Steps a message and drains its receiver, unless the link is cut or the receiver is gone.
    pub(super) fn deliver(&mut self, from: u64, to: u64, message: RaftMessage) {
        if self.cut.contains(&(from, to)) || !self.members.contains_key(&to) {
            return;
        }
        // A node may ignore a message, as it does during a barrier, which is like a loss.
        let _ = self.node(to).step(id(from), message);
        self.drain(to);
    }

    /// Ticks every member `ticks` times, and delivers all messages after each round.
    pub(super) fn tick_all(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let nodes: Vec<u64> = self.members.keys().copied().collect();
            for node in nodes {
                self.node(node).tick();
            }
            self.settle();
        }
    }

    pub(super) fn elect(&mut self, node: u64) {
        self.node(node).campaign().unwrap();
        self.settle();
        assert_eq!(self.node(node).role(), RaftRole::Leader);
        assert!(self.node(node).committed_in_term());
    }

    pub(super) fn propose(&mut self, node: u64, data: &'static str) {
        self.node(node).propose(Bytes::from(data)).unwrap();
        self.settle();
    }

    /// Proposes a membership change with the context `why`, and delivers all messages.
    pub(super) fn change(&mut self, node: u64, change: MembershipChange) {
        self.node(node).propose_change(change, Bytes::from_static(b"why")).unwrap();
        self.settle();
    }

    /// Transfers the snapshot that `leader` needs for `to`, and stages it for installation.
    pub(super) fn stage(&mut self, leader: u64, to: u64, meta: &SnapshotMeta) {
        let state = self.members[&leader].state.range(..=meta.index);
        let state = state.map(|(&index, data)| (index, data.clone())).collect();
        let member = self.members.get_mut(&to).unwrap();
        member.staged = state;
        member.consensus.expect_snapshot(Some((meta.index, meta.term)));
    }

    /// Returns the leader with the highest term.
    pub(super) fn lead(&self) -> Option<u64> {
        let leads = |(_, member): &(&u64, &Member)| member.consensus.role() == RaftRole::Leader;
        self.members
            .iter()
            .filter(leads)
            .max_by_key(|(_, member)| member.consensus.term())
            .map(|(&node, _)| node)
    }

    /// Cuts all links of `node`, in both directions, until `cut` is cleared.
    pub(super) fn isolate(&mut self, node: u64) {
        for &other in self.members.keys().filter(|&&other| other != node) {
            self.cut.extend([(node, other), (other, node)]);
        }
    }
}

impl Member {
    /// Writes to the disk, without telling the node. An installed snapshot also replaces the state.
    fn persist(&mut self, (write, staged): (RaftWrite, BTreeMap<u64, Bytes>)) {
        if let Some(meta) = write.install {
            self.state = staged.clone();
            self.disk.snapshot_state = staged;
            self.disk.snapshot = meta;
            self.disk.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            // New entries replace those at and after their first index.
            self.disk.entries.retain(|entry| entry.index < first.index);
            self.disk.entries.extend(write.entries);
        }
        if let Some(hard_state) = write.hard_state {
            self.disk.hard_state = hard_state;
        }
    }
}

/// A seeded generator, which makes runs reproducible.
pub(super) struct Random(pub(super) XorShift);

impl Random {
    pub(super) fn next(&mut self) -> u64 {
        // This is the output step of xorshift64*.
        self.0.next_u64().wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        // The low bits of this generator are its weakest.
        (self.next() >> 16) % end
    }
}

// The values of `eraftpb::MessageType` that peers may send. Tests of the forbidden ones use their
// numbers: 2 is a proposal, 13 a transfer request, 15 a read request and 16 its response.
pub(super) const APPEND: u32 = 3;
pub(super) const APPEND_RESPONSE: u32 = 4;
pub(super) const VOTE: u32 = 5;
pub(super) const VOTE_RESPONSE: u32 = 6;
pub(super) const SNAPSHOT: u32 = 7;
pub(super) const HEARTBEAT: u32 = 8;
pub(super) const HEARTBEAT_RESPONSE: u32 = 9;
pub(super) const TIMEOUT_NOW: u32 = 14;
pub(super) const PRE_VOTE: u32 = 17;
pub(super) const PRE_VOTE_RESPONSE: u32 = 18;
