//! The checks of a node's invariants (docs/design/run-loop.md, "Invariants").
//!
//! The checks that guard the disk and the applied state run in every build, before a write is
//! issued or an entry is applied. A bug then stops the node instead of damaging its store. The
//! remaining checks scan the node's memory, and run only in tests and in the simulator.

use crate::{
    base::invariant::ensure,
    core::{
        consensus::{Consensus, RaftWrite},
        node::{Ended, Node, SnapshotWrite},
        wire::{HardState, LogEntry},
    },
};

/// The Raft state that the store has once all writes so far are durable.
#[derive(Debug, Default)]
pub(super) struct LogEnd {
    /// The index of the last entry, or of the snapshot if no entry follows it.
    index: u64,
    term: u64,
    /// The member that got the vote in `term`, or 0.
    vote: u64,
}

impl Node {
    /// Checks that the next write, which includes `raft`, may follow the earlier ones, and records
    /// where it leaves the log.
    pub(super) fn check_and_record_write(
        &mut self,
        raft: Option<&RaftWrite>,
    ) -> Result<(), String> {
        self.disk.check_next_write()?;
        // Entries may be dropped only by the write that installs a snapshot of them. A crash could
        // otherwise leave the store with neither.
        if let Some(to) = self.disk.next.compact_to {
            let mut steps = self.disk.next.snapshot.iter();
            let is_covered = steps
                .any(|step| matches!(step, SnapshotWrite::Install { index, .. } if *index >= to));
            ensure!(is_covered, "the log would be compacted to index {to} without a snapshot");
        }
        if let Some(raft) = raft {
            self.log_end.advance(raft, self.consensus.applied_index())?;
        }
        Ok(())
    }

    /// Checks that the entry at `index` is the next one to apply.
    pub(super) fn check_next_entry(&self, index: u64) -> Result<(), String> {
        let applied = self.log.applied;
        // After this member's state has diverged from that of the others, it is replaced by a copy
        // from a peer, which can be ahead of the log. An entry that the copy covers does not
        // advance the applied index.
        let is_next =
            if self.integrity.covers(index) { index <= applied } else { index == applied + 1 };
        ensure!(is_next, "entry {index} would be applied to the state at index {applied}");
        // The tail, which lists the applied entries that are in memory, includes covered entries,
        // and so must continue in either case.
        if let Some(last) = self.log.tail.last_index() {
            ensure!(index == last + 1, "entry {index} would follow entry {last} in the log tail");
        }
        Ok(())
    }

    /// Stops the node because an invariant does not hold. Its memory cannot be trusted, so it sends
    /// no queued message and issues no further write.
    pub(crate) fn end_with_violation(&mut self, violation: String) {
        let why =
            format!("{VIOLATED}: {violation}; restart the member, and please report this as a bug");
        // The first violation is kept, because later ones may only follow from it.
        self.violation.get_or_insert(violation);
        // This is the write that has been prepared, but not passed to the caller yet.
        self.disk.held = None;
        self.drain.messages.clear();
        self.end(Ended::Consensus { why });
    }

    /// Checks the invariants of all parts. Also fails if a violation has stopped the node.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        self.disk.check_invariants()?;
        self.log.check_invariants()?;
        self.fragments.check_invariants()?;
        self.order.check_invariants(&self.config, self.clock.tick)?;
        self.early.check_invariants()?;
        self.pending.check_invariants()?;
        self.check_claims()?;
        self.reads.rounds.check_invariants()?;
        self.freshness.check_invariants()?;
        // These are the snapshots for lagging members, and the copies of the state for diverged
        // ones.
        for outgoing in
            self.transfers.outgoing.values().chain(self.transfers.to_quarantined.values())
        {
            outgoing.check_invariants()?;
        }
        Ok(())
    }
}

#[cfg(any(feature = "tcp", feature = "sim"))]
impl Ended {
    /// Returns whether a violated invariant has stopped the node. Unlike other errors of consensus,
    /// this is no evidence that the node's store is damaged.
    pub(crate) fn is_violation(&self) -> bool {
        matches!(self, Self::Consensus { why } if why.starts_with(VIOLATED))
    }
}

/// The prefix by which the message of a violation is recognized.
const VIOLATED: &str = "an internal invariant is violated";

impl LogEnd {
    /// Returns the state with which Raft was opened.
    pub(super) fn of(consensus: &Consensus) -> Self {
        Self { index: consensus.last_index(), term: consensus.term(), vote: consensus.vote() }
    }

    /// Updates the state to include `write`. Fails if the write leaves a gap in the log, replaces
    /// an entry up to `applied`, or takes back a term or a vote.
    fn advance(&mut self, write: &RaftWrite, applied: u64) -> Result<(), String> {
        if let Some(index) = write.install.as_ref().map(|meta| meta.index) {
            ensure!(index >= applied, "snapshot {index} would replace applied entry {applied}");
            self.index = index;
        }
        if let Some(&LogEntry { index: first, .. }) = write.entries.first() {
            let end = self.index;
            ensure!(first <= end + 1, "entry {first} would be written after entry {end}");
            ensure!(first > applied, "entry {first} would be replaced after it was applied");
            for (&LogEntry { index, .. }, expected) in write.entries.iter().zip(first..) {
                ensure!(index == expected, "entry {index} would be written as entry {expected}");
                self.index = index;
            }
        }
        if let Some(HardState { term, vote, .. }) = write.hard_state {
            ensure!(term >= self.term, "term {term} would be written after term {}", self.term);
            // A second vote in one term could elect two leaders.
            let may_vote = term > self.term || self.vote == 0 || vote == self.vote;
            ensure!(may_vote, "the vote in term {term} would change from {} to {vote}", self.vote);
            self.term = term;
            self.vote = vote;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        base::invariant::{Corruption, assert_detected},
        core::{
            node::{
                Output,
                tests::{Cluster, create, id, plain},
            },
            wire::{EntryKind, SnapshotMeta},
        },
    };

    /// Returns the leader of a cluster with one member.
    fn leader() -> Node {
        Cluster::elected(1).nodes.remove(&id(1)).expect("it runs")
    }

    fn assert_stopped(node: &Node, expected: &str) {
        let why = node.ended().expect(expected).to_string();
        assert!(why.contains(expected) && why.ends_with("report this as a bug"), "{why}");
        assert!(node.check_invariants().is_err_and(|why| why.contains(expected)));
    }

    /// Drains a node that must neither write nor send, and returns its outputs.
    fn drain_without_writes(node: &mut Node) -> Vec<Output> {
        // This changes the member's local record, which a running node would have to write.
        node.admission.set_recovering(true);
        let mut outputs = Vec::new();
        while let Some(ready) = node.ready() {
            assert!(ready.write.is_none() && ready.messages.is_empty(), "{ready:?}");
            outputs.extend(ready.outputs);
        }
        outputs
    }

    #[test]
    fn a_write_that_would_damage_the_log_stops_the_node_instead() {
        // Each row has a part of the expected error, and the corruption that must cause it.
        let corruptions: [Corruption<Node>; 3] = [
            ("would be written after entry", |node| node.log_end.index -= 1),
            ("would be written after term", |node| node.log_end.term += 1),
            ("without a snapshot", |node| node.disk.next.compact_to = Some(2)),
        ];
        for (expected, corrupt) in corruptions {
            let mut node = leader();
            node.submit(plain(create("/a"))).expect("there is room");
            corrupt(&mut node);
            let outputs = drain_without_writes(&mut node);
            assert!(matches!(outputs[..], [Output::Reply { result: Err(_), .. }]), "{outputs:?}");
            assert_stopped(&node, expected);
        }
    }

    #[test]
    fn an_entry_out_of_order_stops_the_node_before_it_is_applied() {
        // `tail.push` takes the index of an entry and the size of its data.
        let corruptions: [Corruption<Node>; 3] = [
            ("would be applied to the state", |node| node.log.applied -= 1),
            ("would be applied to the state", |node| node.log.applied += 1),
            ("in the log tail", |node| node.log.tail.push(node.log.applied + 1, 0)),
        ];
        for (expected, corrupt) in corruptions {
            let mut node = leader();
            // The entry of `/a` becomes durable, and so is the next to apply. `/b` is still
            // pending.
            node.submit(plain(create("/a"))).expect("there is room");
            let (_, token) = node.ready().and_then(|ready| ready.write).expect("its entry");
            node.confirm(token).expect("its own token");
            node.submit(plain(create("/b"))).expect("there is room");
            let zxid = node.zxid();
            corrupt(&mut node);
            // The stop fails both requests, and neither is applied.
            assert_eq!(drain_without_writes(&mut node).len(), 2);
            assert_eq!(node.zxid(), zxid);
            assert_stopped(&node, expected);
        }
    }

    #[test]
    fn a_write_must_continue_the_log_the_term_and_the_vote() {
        // The log ends at entry 9 in term 3, with a vote for member 1, and 7 entries are applied.
        // The valid write replaces entries 8 and 9. `HardState::new` takes the term, the vote and
        // the commit index.
        let valid = || {
            let entry = |index| LogEntry::new(index, 3, EntryKind::Normal, Bytes::new());
            let hard_state = Some(HardState::new(3, 1, 7));
            RaftWrite { entries: vec![entry(8), entry(9)], hard_state, ..RaftWrite::default() }
        };
        let check = |write: &RaftWrite| LogEnd { index: 9, term: 3, vote: 1 }.advance(write, 7);
        assert_detected::<RaftWrite>(
            valid,
            check,
            &[
                ("11 would be written after entry 9", |write| write.entries[0].index = 11),
                ("7 would be replaced", |write| write.entries[0].index = 7),
                ("10 would be written as entry 9", |write| write.entries[1].index = 10),
                ("after term 3", |write| write.hard_state = Some(HardState::new(2, 1, 7))),
                ("from 1 to 2", |write| write.hard_state = Some(HardState::new(3, 2, 7))),
                ("snapshot 0 would replace", |write| write.install = Some(SnapshotMeta::default())),
            ],
        );
    }

    #[test]
    fn broken_invariants_are_detected() {
        assert_detected::<Node>(
            leader,
            Node::check_invariants,
            &[
                ("the size of the log tail", |node| node.log.tail.bytes += 1),
                ("after the applied index", |node| node.log.tail.push(node.log.applied + 1, 0)),
                ("are not consecutive", |node| {
                    node.log.tail.push(1, 0);
                    node.log.tail.push(1, 0);
                }),
            ],
        );
    }
}
