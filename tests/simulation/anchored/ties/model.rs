//! The rules of `core/consensus/tie_break.rs` under random faults, without nodes and without time.
//!
//! Any process may claim its offer at any moment, also while its partner is healthy. Claims and
//! their replies are late, leaders read stale offers, the record is deleted, and the voters change
//! all the time. That gives far more interleavings than the instances, which claim only after a
//! loss.
//!
//! A member is only a `Consensus` and a disk. After each step, the model checks that no committed
//! entry was replaced, no term has two leaders, and no read is stale. At the end, either of two
//! voters must be able to go on alone. A *process* is one boot of a member.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use bytes::Bytes;
use slog::Logger;

use crate::{
    base::id::NodeId,
    core::{
        consensus::{
            Consensus, MembershipChange, OfferId, Options, Process, RaftRole, RaftWrite,
            RestoredLog,
        },
        wire::{EntryKind, HardState, LogEntry, RaftMessage, SnapshotMeta},
    },
    sim::{Rng, anchored::ensure},
};

/// Four members, a network, and the offer in a record.
struct Model {
    rng: Rng,
    members: Vec<Member>,
    /// The messages in flight, each with its sender and its receiver.
    network: VecDeque<(Process, NodeId, RaftMessage)>,
    /// Each member reaches only those on the same side.
    sides: [u64; MEMBERS],
    /// The offer in the record, and its winner.
    record: Option<(OfferId, Option<Process>)>,
    /// The claims on their way to the record.
    claims: Vec<(OfferId, Process)>,
    /// The replies to successful claims, on their way back.
    wins: Vec<(OfferId, Process)>,
    /// The term and the data of each entry that any member has applied.
    applied: BTreeMap<u64, (u64, Bytes)>,
    /// The leader of each term.
    leaders: BTreeMap<u64, NodeId>,
    /// For each read, the last index that was applied anywhere when it began.
    reads: Vec<u64>,
    /// Whether writes stay in flight for a random time.
    has_slow_disks: bool,
    /// The probability that a leader is cut off just after it has applied a membership entry.
    isolation_ppm: u32,
    /// Whether a copy of a disk has run. Only from then on does `deliver` apply `must_ignore`, the
    /// rule against another process of the confirmed partner. Until then, members accept their
    /// restarted partners, as real ones do if the record has no offer.
    has_copy: bool,
    tie_breaks: u64,
}

struct Member {
    process: Process,
    consensus: Consensus,
    disk: RestoredLog,
    /// The writes that are not durable yet.
    writes: VecDeque<RaftWrite>,
}

/// Runs one seed. Returns the number of ties that were broken.
pub(super) fn run(seed: u64) -> Result<u64, String> {
    let mut model = Model::new(seed);
    let result = model.run_with_faults(seed).and_then(|()| model.lose_one_of_two());
    result.map_err(|why| format!("the model of seed {seed}: {why}"))?;
    Ok(model.tie_breaks)
}

impl Model {
    fn new(seed: u64) -> Self {
        // The second argument only selects a random stream.
        let mut rng = Rng::stream(seed, 0x5b << 32);
        // All members start in term 1, without a vote, and with the snapshot at index 1 committed.
        let disk = RestoredLog {
            hard_state: HardState::new(1, 0, 1),
            snapshot: SnapshotMeta { index: 1, term: 1, voters: vec![1, 2, 3], learners: vec![4] },
            entries: Vec::new(),
            may_vote: true,
        };
        let members = (0..MEMBERS).map(|at| Member::start(id(at), disk.clone(), rng.next()));
        Self {
            members: members.collect(),
            has_slow_disks: rng.chance(300_000),
            isolation_ppm: if rng.chance(500_000) { 250_000 } else { 0 },
            rng,
            network: VecDeque::new(),
            sides: [0; MEMBERS],
            record: None,
            claims: Vec::new(),
            wins: Vec::new(),
            applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
            reads: Vec::new(),
            has_copy: false,
            tie_breaks: 0,
        }
    }

    /// Takes `STEPS` random steps, each on a random member.
    fn run_with_faults(&mut self, seed: u64) -> Result<(), String> {
        // Slow replies let the voters and the offer change between a claim and its use.
        let claim_ppm = [1_000_000, 1_000_000, 250_000, 60_000][(seed % 4) as usize];
        let reply_ppm = [1_000_000, 300_000, 100_000][(seed % 3) as usize];
        for _ in 0..STEPS {
            let at = self.rng.below(MEMBERS as u64) as usize;
            // The ranges are the frequencies of the steps, in thousandths.
            match self.rng.below(1000) {
                0..600 if !self.network.is_empty() => self.move_message()?,
                0..800 => self.members[at].consensus.tick(),
                800..830 => {
                    let data = Bytes::copy_from_slice(&self.rng.bytes());
                    // Only a leader accepts this, and the following calls.
                    let _ = self.members[at].consensus.propose(data);
                }
                830..840 => self.begin_read(at),
                840..860 => self.read_offer(at),
                860..900 => self.confirm(at),
                900..930 => self.change_voters(at),
                930..955 if self.rng.chance(claim_ppm) => self.claim(at),
                955..975 => self.land_claim(),
                975..988 if self.rng.chance(reply_ppm) => self.report_win(),
                988..990 => self.record = None,
                990..996 => {
                    // With one side, this heals the network.
                    let count = 1 + self.rng.below(2);
                    self.sides = [0; MEMBERS].map(|_| self.rng.below(count));
                }
                // Cutting off one member after another lets a change reach only a bare quorum.
                996..999 => self.isolate(at),
                999 => self.restart(at),
                _ => {}
            }
            self.drain(at)?;
        }
        Ok(())
    }

    /// Ends all faults. If two voters remain, cuts one off, and expects the other to go on.
    fn lose_one_of_two(&mut self) -> Result<(), String> {
        self.sides = [0; MEMBERS];
        self.claims.clear();
        self.wins.clear();
        self.has_slow_disks = false;
        self.isolation_ppm = 0;
        self.run_calmly(None)?;

        let leads = |at: &usize| self.members[*at].consensus.committed_in_term();
        let leader = (0..MEMBERS).find(leads).ok_or("there is no leader without faults")?;
        let Some(follower) = self.members[leader].consensus.other_voter() else { return Ok(()) };
        let mut pair = [leader, position(follower)];
        pair.rotate_left(self.rng.below(2) as usize);
        let [survivor, lost] = pair;
        if self.rng.chance(500_000) {
            self.run_on_a_copy(survivor)?;
        }
        self.sides[lost] = 1;
        self.run_calmly(Some(survivor))?;

        let consensus = &self.members[survivor].consensus;
        let is_alone = consensus.committed_in_term() && consensus.other_voter().is_none();
        ensure(is_alone, "the survivor does not go on")
    }

    /// Lets a copy of a member's disk take its place for a while, as if the member had restarted.
    fn run_on_a_copy(&mut self, at: usize) -> Result<(), String> {
        let copy = Member::start(id(at), self.members[at].disk.clone(), self.rng.next());
        let original = mem::replace(&mut self.members[at], copy);
        self.has_copy = true;
        self.run_calmly(None)?;
        self.members[at] = original;
        Ok(())
    }

    /// Runs without faults. The `survivor` keeps claiming. Without one, the leader keeps
    /// confirming.
    fn run_calmly(&mut self, survivor: Option<usize>) -> Result<(), String> {
        for _ in 0..CALM_TICKS {
            for at in 0..MEMBERS {
                self.members[at].consensus.tick();
                if survivor.is_none() {
                    self.read_offer(at);
                    self.confirm(at);
                } else if survivor == Some(at) {
                    self.claim(at);
                    self.land_claim();
                    self.report_win();
                }
                // A winner makes the next offer, as any leader does.
                if survivor == Some(at) && self.members[at].consensus.partner().is_none() {
                    self.read_offer(at);
                    self.confirm(at);
                }
                self.drain(at)?;
            }
            while !self.network.is_empty() {
                self.deliver(0)?;
            }
        }
        Ok(())
    }

    fn isolate(&mut self, at: usize) {
        self.sides = [0; MEMBERS];
        self.sides[at] = 1;
    }

    /// Delivers, drops or duplicates a message, usually one of the oldest.
    fn move_message(&mut self) -> Result<(), String> {
        let reach = if self.rng.chance(50_000) { usize::MAX } else { 3 };
        let at = self.rng.below(self.network.len().min(reach) as u64) as usize;
        match self.rng.below(25) {
            0 => drop(self.network.remove(at)),
            1 => self.network.push_back(self.network[at].clone()),
            _ => self.deliver(at)?,
        }
        Ok(())
    }

    /// Delivers the message at the position `at` of the network, unless a partition is in its way.
    fn deliver(&mut self, at: usize) -> Result<(), String> {
        let (sender, to, message) = self.network.remove(at).expect("the position is in range");
        let to = position(to);
        let is_ignored = self.has_copy && self.members[to].consensus.must_ignore(sender, &message);
        if self.sides[position(sender.member)] == self.sides[to] && !is_ignored {
            // A rejection that reveals a fault also stops the member, which `drain` reports.
            let _ = self.members[to].consensus.step(sender.member, message);
        }
        self.drain(to)
    }

    /// Begins a linearizable read. Its context is its position in `reads`.
    fn begin_read(&mut self, at: usize) {
        let context = (self.reads.len() as u128).to_le_bytes();
        self.reads.push(self.applied.keys().next_back().copied().unwrap_or(0));
        let _ = self.members[at].consensus.read_index(context);
    }

    /// Tells a leader the open offer, which it first makes if the record has none. The leader keeps
    /// that offer until its next read, however the record changes.
    fn read_offer(&mut self, at: usize) {
        if self.members[at].consensus.role() != RaftRole::Leader {
            return;
        }
        if self.record.is_none_or(|(_, winner)| winner.is_some()) {
            self.record = OfferId::new(self.rng.next()).map(|offer| (offer, None));
        }
        self.members[at].consensus.set_open_offer(self.record.map(|(offer, _)| offer));
    }

    /// Lets a leader of two voters confirm its offer with the other one's current process.
    fn confirm(&mut self, at: usize) {
        if let Some(follower) = self.members[at].consensus.other_voter() {
            let process = self.members[position(follower)].process;
            self.members[at].consensus.confirm_offer(process);
        }
    }

    /// Proposes to promote or to demote a random member.
    fn change_voters(&mut self, at: usize) {
        let target = id(self.rng.below(MEMBERS as u64) as usize);
        let consensus = &mut self.members[at].consensus;
        // At most one of the two is accepted: only one fits the target's role, and no change is
        // accepted while another is pending.
        for change in [MembershipChange::Promote(target), MembershipChange::Demote(target)] {
            let _ = consensus.propose_change(change, Bytes::new());
        }
    }

    /// Sends a claim to the record, if the member has an offer that it may claim.
    fn claim(&mut self, at: usize) {
        let member = &self.members[at];
        if let Some(offer) = member.consensus.claimable_offer() {
            self.claims.push((offer, member.process));
        }
    }

    /// Lets a random claim reach the record.
    fn land_claim(&mut self) {
        if self.claims.is_empty() {
            return;
        }
        let at = self.rng.below(self.claims.len() as u64) as usize;
        let (offer, process) = self.claims.swap_remove(at);
        if self.record == Some((offer, None)) {
            self.record = Some((offer, Some(process)));
            self.wins.push((offer, process));
        }
    }

    /// Lets a random winner learn of its win, unless it has restarted since.
    fn report_win(&mut self) {
        if self.wins.is_empty() {
            return;
        }
        let at = self.rng.below(self.wins.len() as u64) as usize;
        let (offer, process) = self.wins.swap_remove(at);
        let member = &mut self.members[position(process.member)];
        if member.process == process {
            member.consensus.set_won_offer(offer);
        }
    }

    /// Crashes a member. Of the oldest write in flight, only the entries may become durable.
    fn restart(&mut self, at: usize) {
        let member = &mut self.members[at];
        if let Some(write) = member.writes.pop_front() {
            member.save(RaftWrite { hard_state: None, ..write });
        }
        *member = Member::start(id(at), member.disk.clone(), self.rng.next());
    }

    /// Sends, applies and persists the output of a member, and checks it.
    fn drain(&mut self, at: usize) -> Result<(), String> {
        loop {
            let member = &mut self.members[at];
            if member.consensus.break_tie().is_some() {
                self.tie_breaks += 1;
            }
            if let Some(batch) = member.consensus.drain() {
                member.writes.extend(batch.write);
                self.send(at, batch.messages);
                for (context, index) in batch.reads {
                    let required = self.reads[u128::from_le_bytes(context) as usize];
                    ensure(index >= required, "a read is stale")?;
                }
                for entry in batch.committed {
                    self.apply(at, entry)?;
                }
                continue;
            }

            if self.has_slow_disks && self.rng.chance(500_000) {
                break;
            }
            let Some(write) = member.writes.pop_front() else { break };
            member.save(write);
            let held = member.consensus.persisted();
            self.send(at, held);
        }

        let consensus = &self.members[at].consensus;
        if let Some(ended) = consensus.ended() {
            return Err(format!("member {} has stopped: {ended}", id(at)));
        }
        // A term that is not durable yet can be lost in a crash, and then get another leader. A
        // member is blocked while it writes its term or its vote.
        if consensus.role() == RaftRole::Leader && !consensus.is_blocked() {
            let leader = *self.leaders.entry(consensus.term()).or_insert(id(at));
            ensure(leader == id(at), "a term has two leaders")?;
        }
        Ok(())
    }

    fn send(&mut self, from: usize, messages: Vec<(NodeId, RaftMessage)>) {
        for (to, message) in messages {
            self.network.push_back((self.members[from].process, to, message));
        }
    }

    fn apply(&mut self, at: usize, entry: LogEntry) -> Result<(), String> {
        let content = (entry.term, entry.data.clone());
        let first = self.applied.entry(entry.index).or_insert_with(|| content.clone());
        ensure(*first == content, "a committed entry was replaced")?;
        let consensus = &mut self.members[at].consensus;
        if entry.kind == EntryKind::Membership {
            consensus.apply_membership_entry(&entry).map_err(|error| error.to_string())?;
        }
        consensus.applied(entry.index);
        // The other members then have the change, but do not know that it is committed.
        let has_changed =
            entry.kind == EntryKind::Membership && consensus.role() == RaftRole::Leader;
        if has_changed && self.rng.chance(self.isolation_ppm) {
            self.isolate(at);
        }
        Ok(())
    }
}

impl Member {
    fn start(id: NodeId, disk: RestoredLog, boot_nonce: u64) -> Self {
        let options = Options {
            id,
            boot_nonce,
            seed: boot_nonce,
            election_ticks: 10,
            heartbeat_ticks: 2,
            // With one entry in each message, a member can stop between any two.
            message_bytes_max: 1,
            inflight_max: 16,
            uncommitted_bytes_max: 1 << 20,
            committed_bytes_max: 1 << 16,
            logger: Logger::root(slog::Discard, slog::o!()),
        };
        let consensus = Consensus::open(options, disk.clone()).expect("the disk is consistent");
        let process = Process { member: id, boot_nonce };
        Self { process, consensus, disk, writes: VecDeque::new() }
    }

    /// Makes a write durable.
    fn save(&mut self, write: RaftWrite) {
        if let Some(first) = write.entries.first() {
            self.disk.entries.retain(|entry| entry.index < first.index);
            self.disk.entries.extend(write.entries);
        }
        if let Some(hard_state) = write.hard_state {
            self.disk.hard_state = hard_state;
        }
    }
}

fn id(position: usize) -> NodeId {
    NodeId::new(position as u64 + 1).expect("it is not 0")
}

fn position(id: NodeId) -> usize {
    id.as_u64() as usize - 1
}

const MEMBERS: usize = 4;
/// The number of random steps in one run.
const STEPS: usize = 6_000;
/// Enough for several elections, and for the slowest member to catch up.
const CALM_TICKS: usize = 150;
