//! Tests membership changes under message loss, crashes between send and sync, compaction,
//! truncated log tails and snapshot transfers. Members must never disagree, and the cluster must
//! make progress once the faults end.
//!
//! A member whose tail is cut has lost its last entry in a crash.

use testkit::length;

use super::*;

/// One run with random faults.
struct Churn {
    cluster: Cluster,
    draw: Random,
    /// The messages in flight, by the tick after which they arrive and a unique number. Each comes
    /// with its sender and its receiver.
    late: BTreeMap<(u64, u64), (u64, u64, RaftMessage)>,
    /// The number of the last message.
    number: u64,
    /// The id of the next learner. Ids are never reused.
    next_id: u64,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The matched index of each peer, by leader, term and peer.
    matched: BTreeMap<(u64, u64, u64), u64>,
    /// The data of every entry that any member has applied, by index.
    truth: BTreeMap<u64, Bytes>,
    seen: Seen,
}

/// Counts of the events that a run must exercise to be meaningful.
#[derive(Default, Debug)]
struct Seen {
    /// The terms that had a leader.
    leaders: usize,
    /// The applied membership changes, counted on each member.
    changes: usize,
    /// The snapshots that leaders have sent.
    installs: usize,
    crashes: usize,
    cut_tails: usize,
    /// The truncations after which the member has become able to vote again.
    healed_tails: usize,
    /// Turns after which a member had several pending writes.
    behind: usize,
}

#[test]
#[ignore = "slow"]
fn members_change_under_faults_and_all_agree() {
    // Without slow disks, every write is durable at once, so none is ever queued behind another.
    assert_eq!(run_all(false).behind, 0);
}

#[test]
#[ignore = "slow"]
fn members_with_slow_disks_change_under_faults_and_all_agree() {
    let all = run_all(true);
    assert!(all.behind > of_all(1_000), "{all:?}");
}

/// Runs every seed, with slow disks if `slow` is set, and asserts that each kind of event occurred
/// often enough.
fn run_all(slow: bool) -> Seen {
    let mut all = Seen::default();
    for seed in 1..=seed_count() as u64 {
        let mut churn = Churn::new(seed);
        churn.cluster.slow = slow.then_some(Random(XorShift(seed | 1 << 32)));
        let seen = churn.run();
        all.behind += seen.behind;
        all.leaders += seen.leaders;
        all.changes += seen.changes;
        all.installs += seen.installs;
        all.crashes += seen.crashes;
        all.cut_tails += seen.cut_tails;
        all.healed_tails += seen.healed_tails;
    }
    assert!(all.leaders > of_all(100), "{all:?}");
    assert!(all.changes > of_all(100), "{all:?}");
    assert!(all.installs > of_all(40), "{all:?}");
    assert!(all.crashes > of_all(200), "{all:?}");
    assert!(all.cut_tails > of_all(20), "{all:?}");
    assert!(all.healed_tails > of_all(20), "{all:?}");
    all
}

/// Returns the lower bound for a count. `count` is the bound for the 24 seeds of a full-length run.
/// A short run must reach a third of its share, because a smaller sample varies more.
fn of_all(count: usize) -> usize {
    length::pick(count * seed_count() / 24 / 3, count)
}

/// Returns the number of seeds: 2 by default, and 24 if the tests run at full length.
fn seed_count() -> usize {
    length::pick(2, 24)
}

impl Churn {
    fn new(seed: u64) -> Self {
        Self {
            cluster: Cluster::new(&[1, 2, 3], &[]),
            // The odd factor spreads the bits of a small seed, and xorshift needs a state above 0.
            draw: Random(XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)),
            late: BTreeMap::new(),
            number: 0,
            next_id: 4,
            leaders: BTreeMap::new(),
            matched: BTreeMap::new(),
            truth: BTreeMap::new(),
            seen: Seen::default(),
        }
    }

    /// Runs 1,500 ticks with faults, and then 300 without, in which the cluster must recover.
    fn run(mut self) -> Seen {
        for tick in 0..1_500 {
            self.turn(tick, true);
        }
        self.cluster.cut.clear();
        for tick in 1_500..1_800 {
            self.turn(tick, false);
        }
        self.check_recovered();
        self.seen.leaders = self.leaders.len();
        self.seen
    }

    /// Runs one tick on every member, and checks the invariants. Faults are injected only if
    /// `faulty` is set.
    fn turn(&mut self, tick: u64, faulty: bool) {
        if faulty {
            self.disturb(tick);
        }
        for node in self.nodes() {
            let behind = self.cluster.members[&node].writes.len();
            self.seen.behind += usize::from(behind > 1);
            // With faults, a disk sometimes completes nothing. Without them, it always makes
            // progress.
            if !faulty || self.draw.below(4) > 0 {
                self.cluster.persist(node, self.draw.below(3) + u64::from(!faulty));
                self.cluster.drain(node);
            }
            self.cluster.node(node).tick();
            self.cluster.drain(node);
        }
        self.transfer_snapshots(tick, faulty);
        let due: Vec<_> = self.late.range(..(tick, 0)).map(|(&key, _)| key).collect();
        for key in due {
            if let Some((from, to, message)) = self.late.remove(&key) {
                self.cluster.deliver(from, to, message);
            }
        }
        for sent in mem::take(&mut self.cluster.network) {
            self.post(tick, sent, faulty);
        }
        self.check();
    }

    /// Puts a message in flight. With faults, one in 20 is lost, one in 30 of the rest is
    /// duplicated, and each is delayed by up to two ticks. A duplicate is delayed by up to 19.
    fn post(&mut self, tick: u64, sent: (u64, u64, RaftMessage), faulty: bool) {
        self.number += 1;
        if !faulty {
            self.late.insert((tick, self.number), sent);
        } else if self.draw.below(20) > 0 {
            if self.draw.below(30) == 0 {
                // The offset keeps the key of the duplicate apart from those of all originals.
                let again = (tick + self.draw.below(20), self.number + (1 << 40));
                self.late.insert(again, sent.clone());
            }
            let delay = self.draw.below(3);
            self.late.insert((tick + delay, self.number), sent);
        }
    }

    /// Proposes an entry on a random member, and may inject a fault or a membership change. The
    /// partition changes every 60 ticks.
    fn disturb(&mut self, tick: u64) {
        let nodes = self.nodes();
        let node = nodes[self.draw.below(nodes.len() as u64) as usize];
        if tick.is_multiple_of(60) {
            self.cluster.cut.clear();
            if self.draw.below(2) == 0 {
                self.cluster.isolate(node);
            }
        }
        let data = Bytes::from(format!("{tick} by {node}"));
        let _ = self.cluster.node(node).propose(data);
        // In half of the ticks, nothing else happens.
        match self.draw.below(40) {
            0 => self.crash(node, false),
            1 if self.draw.below(4) == 0 => self.crash(node, true),
            2 => {
                let to = nodes[self.draw.below(nodes.len() as u64) as usize];
                let _ = self.cluster.node(node).transfer_leader(id(to));
            }
            3..8 => {
                let applied = self.cluster.node(node).applied_index();
                let keep = self.draw.below(4);
                self.cluster.node(node).compact(applied.saturating_sub(keep));
            }
            8..10 => self.snapshot_here(node),
            10..20 => self.change(),
            _ => {}
        }
    }

    /// Proposes a membership change on the leader, if there is one.
    fn change(&mut self) {
        let Some(lead) = self.cluster.lead() else {
            return;
        };
        let consensus = self.cluster.node(lead);
        let (voters, learners) = (consensus.voters(), consensus.learners());
        // The cluster keeps between three and six members.
        let change = match self.draw.below(3) {
            0 if voters.len() + learners.len() < 6 => {
                MembershipChange::AddLearner(id(self.next_id))
            }
            1 if !learners.is_empty() => {
                let at = self.draw.below(learners.len() as u64) as usize;
                MembershipChange::Promote(learners[at])
            }
            _ if voters.len() > 3 => {
                let at = self.draw.below(voters.len() as u64) as usize;
                MembershipChange::Remove(voters[at])
            }
            _ => return,
        };
        let taken = self.cluster.node(lead).propose_change(change, Bytes::new());
        if taken.is_ok() && change == MembershipChange::AddLearner(id(self.next_id)) {
            // The learner starts with an empty log (`nothing`).
            self.cluster.add(self.next_id, nothing());
            self.next_id += 1;
        }
    }

    /// Crashes a node after it has sent its immediate messages, but before all writes are synced.
    /// With `cut_tail`, it also loses its last entry, unless it knows that entry to be committed.
    fn crash(&mut self, node: u64, cut_tail: bool) {
        if let Some(batch) = self.cluster.node(node).drain() {
            self.cluster.send(node, batch.messages);
        }
        let member = self.cluster.members.get_mut(&node).unwrap();
        for _ in 0..self.draw.below(member.writes.len() as u64 + 1) {
            // The write is durable, but was never reported as such.
            let write = member.writes.pop_front().unwrap();
            member.persist(write);
        }
        // Only one member at a time loses its tail, or no quorum might be left.
        let alone = self.cluster.members.values().all(|m| m.consensus.may_vote());
        let mut may_vote = self.cluster.node(node).may_vote();
        let disk = &mut self.cluster.members.get_mut(&node).unwrap().disk;
        let known = disk.hard_state.commit.max(disk.snapshot.index);
        if cut_tail && alone && disk.entries.last().is_some_and(|e| e.index > known) {
            disk.entries.pop();
            may_vote = false;
            self.seen.cut_tails += 1;
        }
        self.cluster.restart(node, may_vote);
        self.seen.crashes += 1;
        for other in self.nodes() {
            self.cluster.node(other).unreachable(id(node));
        }
    }

    /// Takes a local snapshot, and keeps part of the log before it.
    fn snapshot_here(&mut self, node: u64) {
        let member = self.cluster.members.get_mut(&node).unwrap();
        let index = member.consensus.applied_index();
        // Index 1 is the snapshot with which every founder starts.
        if index <= 1 {
            return;
        }
        let Some(term) = member.consensus.term_at(index) else {
            return;
        };
        let ids = |ids: Vec<NodeId>| ids.into_iter().map(NodeId::as_u64).collect();
        member.disk.snapshot = SnapshotMeta {
            index,
            term,
            voters: ids(member.consensus.voters()),
            learners: ids(member.consensus.learners()),
        };
        member.disk.snapshot_state = member.state.clone();
        let drop_to = index.saturating_sub(3);
        member.disk.entries.retain(|entry| entry.index > drop_to);
    }

    /// Completes or fails each snapshot transfer that a leader has requested.
    fn transfer_snapshots(&mut self, tick: u64, faulty: bool) {
        for (leader, to, meta) in mem::take(&mut self.cluster.needed) {
            let cut = self.cluster.cut.contains(&(leader, to));
            let lost = cut || (faulty && self.draw.below(3) == 0);
            if lost || !self.cluster.members.contains_key(&to) {
                self.cluster.node(leader).report_snapshot(id(to), false);
                continue;
            }
            self.cluster.stage(leader, to, &meta);
            let consensus = self.cluster.node(leader);
            let message = consensus.snapshot_message(id(to), meta.index, meta.term);
            consensus.report_snapshot(id(to), message.is_some());
            if let Some(message) = message {
                self.seen.installs += 1;
                self.post(tick, (leader, to, message), faulty);
            }
        }
    }

    /// Asserts that no member has stopped or seen a peer misbehave, that each term has one leader,
    /// that raft and the storage agree on the membership, and that all have applied the same
    /// entries.
    fn check(&mut self) {
        // Removals are only counted. A removed member keeps running until the end of the run,
        // because the members that do not know of the removal yet may still need its vote.
        for (_, _, applied) in mem::take(&mut self.cluster.changes) {
            self.seen.changes += usize::from(applied.change.is_some());
        }
        for (&node, member) in &self.cluster.members {
            let consensus = &member.consensus;
            assert_eq!(consensus.ended(), None, "{consensus:?}");
            // A correct peer's message may be ignored, but must never count as misbehavior.
            let of_correct_peers = |rejected: &Rejected| matches!(rejected, Rejected::Ignored(_));
            assert!(consensus.rejected_counts().keys().all(of_correct_peers), "{consensus:?}");
            if consensus.role() == RaftRole::Leader {
                let known = *self.leaders.entry(consensus.term()).or_insert(node);
                assert_eq!(known, node, "two lead in term {}", consensus.term());
                for peer in self.cluster.members.keys() {
                    let Some(progress) = consensus.progress(id(*peer)) else {
                        continue;
                    };
                    let key = (node, consensus.term(), *peer);
                    let known = self.matched.insert(key, progress.matched).unwrap_or(0);
                    // Within a term, a matched index must not fall while the leader still has that
                    // entry.
                    assert!(progress.matched >= known || consensus.term_at(known).is_none());
                }
            }
            // While a term, a vote or a snapshot is being written, raft's membership may differ
            // from that of the storage.
            if consensus.is_blocked() {
                continue;
            }
            let mut raft = consensus.raw.raft.prs().conf().to_conf_state();
            raft.voters.sort_unstable();
            raft.learners.sort_unstable();
            let members = consensus.raw.store().members();
            assert_eq!(raft.voters, members.voters, "{consensus:?}");
            assert_eq!(raft.learners, members.learners, "{consensus:?}");
            // This runs at every tick, so it compares only the latest entries.
            for (&index, data) in member.state.iter().rev().take(20) {
                let truth = self.truth.entry(index).or_insert_with(|| data.clone());
                assert_eq!(truth, data, "{node} applied something else at {index}");
            }
        }
        let healed = self.cluster.members.values().all(|m| m.consensus.may_vote());
        if healed {
            self.seen.healed_tails = self.seen.cut_tails;
        }
    }

    /// Asserts that a last entry reaches every remaining member, and that all of them may vote.
    fn check_recovered(&mut self) {
        let lead = self.cluster.lead().expect("somebody leads");
        let consensus = self.cluster.node(lead);
        let members = [consensus.voters(), consensus.learners()].concat();
        self.cluster.members.retain(|&node, _| members.contains(&id(node)));
        assert_eq!(self.cluster.members.len(), members.len());
        self.cluster.node(lead).propose(Bytes::from_static(b"last")).unwrap();
        // These ticks are later than the arrival of every message that is still in flight.
        for tick in 2_000..2_020 {
            self.turn(tick, false);
        }
        for (node, member) in &self.cluster.members {
            let last = member.state.values().next_back();
            assert_eq!(last, Some(&Bytes::from_static(b"last")), "{node}");
            assert!(member.consensus.may_vote());
        }
    }

    fn nodes(&self) -> Vec<u64> {
        self.cluster.members.keys().copied().collect()
    }
}
