//! Fuzzes startup from recovered state that a member's own disk would never return.
//!
//! The first byte of an input selects the layer. `Consensus` is opened on a state that the input
//! describes from scratch, and a `Node` on the disk of a real member that the input mutates. A
//! *sound* disk is one without a change.

use std::sync::OnceLock;

use bytes::Bytes;
use slog::Logger;

use super::{
    input::Input,
    members::{Disk, Members, TICK, config, drained, id},
    protos,
};
use crate::{
    base::time::Now,
    core::{
        consensus::{Consensus, ConsensusFault, MembershipChange, Options, RestoredLog},
        node::Node,
        wire::{EntryKind, HardState, LogEntry, SnapshotMeta},
    },
};

/// Checks that consensus and a node either start and run, or return an error, for any hard state,
/// membership, applied index and entries.
pub(super) fn open(data: &[u8]) {
    let mut input = Input::new(data);
    match input.below(2) {
        0 => consensus(&mut input),
        _ => node(&mut input),
    }
}

/// Returns inputs for both layers. Those that begin with 0 open `Consensus`, and those with 1 make
/// one kind of `change` to the disk of a node. The other bytes are only a starting point for the
/// fuzzer's mutations.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let founder = [&[0][..], &founder_log()].concat();
    // Zeros describe an empty log without voters, as a member has before it joins.
    let joiner = vec![0; 24];
    let mut seeds = vec![founder.clone(), joiner, vec![1], vec![0]];
    seeds.extend((0..8).map(|kind| [&[1, kind, 3, 2, 1, 7][..], &[3, 0, 1, 2].repeat(6)].concat()));
    seeds.extend((0..6).map(|nth| [&founder[..], &[nth, 1, 2, 3].repeat(8)].concat()));
    seeds
}

/// Returns the bytes from which `restored_log` makes the log of one of three founders.
fn founder_log() -> Vec<u8> {
    // With 0x45, `Input::number` returns the element of `near` at the position in the next byte.
    let [one, two, three] = [[0x45, 0], [0x45, 1], [0x45, 2]];
    let hard_state = one.repeat(3);
    let snapshot_index_and_term = one.repeat(2);
    let voters = [&[3][..], &one, &two, &three].concat();
    let (no_learners, no_entries, may_vote) = (vec![0], vec![0], vec![1]);
    [hard_state, snapshot_index_and_term, voters, no_learners, no_entries, may_vote].concat()
}

/// Opens consensus on an arbitrary state. If that succeeds, neither the term nor the commit index
/// may be below what the state has.
fn consensus(input: &mut Input) {
    let restored = restored_log(input);
    let last_term = restored.entries.last().map_or(restored.snapshot.term, |entry| entry.term);
    let term_min = restored.hard_state.term.max(last_term);
    let commit_min = restored.hard_state.commit.max(restored.snapshot.index);
    if let Ok(consensus) = Consensus::open(options(), restored) {
        assert!(consensus.term() >= term_min, "the term decreased");
        assert!(consensus.commit() >= commit_min, "commit decreased");
        drive(consensus, input);
    }
}

/// Generates a hard state, a snapshot's metadata and entries, which need not fit together.
fn restored_log(input: &mut Input) -> RestoredLog {
    // Numbers near these make terms, indexes and ids agree often enough for the state to open.
    let small = [1, 2, 3, 4, 5, 6];
    let hard_state =
        HardState::new(input.number(&small), input.number(&small), input.number(&small));
    let (index, term) = (input.number(&small), input.number(&small));
    let ids = |input: &mut Input| {
        let count = input.below(5);
        (0..count).map(|_| input.number(&small)).collect::<Vec<u64>>()
    };
    let (voters, learners) = (ids(input), ids(input));
    let mut entries = Vec::new();
    let (mut next, mut entry_term) = (index.wrapping_add(1), term);
    for _ in 0..input.below(8) {
        entries.push(entry(input, &mut next, &mut entry_term));
    }
    let snapshot = SnapshotMeta { index, term, voters, learners };
    // This is false for a node that has cut a corrupt tail off its log, and so must not vote yet.
    let may_vote = input.below(4) > 0;
    RestoredLog { hard_state, snapshot, entries, may_vote }
}

/// Generates an entry, which usually follows the previous one. `next` is the index for this entry
/// and `term` the term of the previous one. Both are updated for the next call.
fn entry(input: &mut Input, next: &mut u64, term: &mut u64) -> LogEntry {
    match input.below(16) {
        0 => *next = input.number(&[*next]),
        1 => *term = input.number(&[*term]),
        2 => *term = term.saturating_add(1),
        _ => {}
    }
    let index = *next;
    *next = next.wrapping_add(1);
    let (kind, data) = match input.below(6) {
        0 => (EntryKind::Membership, input.bytes(20)),
        1 => {
            let member = id(u64::from(input.byte() % 6));
            let change = match input.below(3) {
                0 => MembershipChange::AddLearner(member),
                1 => MembershipChange::Promote(member),
                _ => MembershipChange::Remove(member),
            };
            (EntryKind::Membership, change.encode(Bytes::new()))
        }
        _ => (EntryKind::Normal, input.bytes(20)),
    };
    LogEntry::new(index, *term, kind, data)
}

/// Drives consensus as a node would.
fn drive(mut consensus: Consensus, input: &mut Input) {
    for _ in 0..STEPS_MAX {
        let before = (consensus.term(), consensus.commit());
        match input.below(8) {
            0 => drop(consensus.campaign()),
            1 => drop(consensus.propose(input.bytes(9))),
            2 => drop(consensus.read_index([input.byte(); 16])),
            _ => consensus.tick(),
        }
        while let Some(batch) = consensus.drain() {
            for entry in &batch.committed {
                if entry.kind == EntryKind::Membership {
                    let _ = consensus.apply_membership_entry(entry);
                }
                consensus.applied(entry.index);
            }
            consensus.persisted();
        }
        consensus.persisted();
        let panicked = matches!(consensus.ended(), Some(ConsensusFault::Panicked { .. }));
        assert!(!panicked, "{:?}", consensus.ended());
        assert!(consensus.term() >= before.0 && consensus.commit() >= before.1, "it goes back");
        if input.is_spent() {
            break;
        }
    }
}

/// Starts a node from a mutated disk of a real member.
fn node(input: &mut Input) {
    let mut disk = real_disk();
    let sound = input.is_spent();
    while !input.is_spent() {
        change(&mut disk, input);
    }
    let restored = disk.open();
    let hard_state = restored.hard_state.unwrap_or_default();
    let mut node = match Node::open(config(id(1)), restored) {
        Ok(node) => node,
        Err(error) => {
            assert!(!sound, "a sound disk: {error}");
            return;
        }
    };
    // Three seconds, which cover several election timeouts.
    for tick in 1..60_u32 {
        drained(&mut node, &mut disk);
        let now = Now { mono: TICK * tick, wall_ms: u64::from(tick) };
        assert_eq!(node.tick(now), Ok(()), "it was drained");
        let status = node.status();
        assert!(status.term >= hard_state.term, "the term decreased: {status:?}");
        assert!(status.commit >= hard_state.commit, "commit decreased: {status:?}");
        let ended = status.ended.map(|it| it.to_string()).unwrap_or_default();
        assert!(!ended.contains("panicked"), "{ended}");
    }
}

/// Makes one change to a disk: to its hard state, its local record (the member's unreplicated
/// data), the position of its snapshot, or an entry. It may also remove a whole part.
fn change(disk: &mut Disk, input: &mut Input) {
    let hard_state = disk.hard_state.unwrap_or_default();
    let near = [hard_state.term, hard_state.commit, hard_state.vote];
    match input.below(8) {
        0 => disk.hard_state = Some(HardState { term: input.number(&near), ..hard_state }),
        1 => disk.hard_state = Some(HardState { commit: input.number(&near), ..hard_state }),
        2 => disk.hard_state = Some(HardState { vote: input.number(&near), ..hard_state }),
        3 => {
            let record = disk.local.take().unwrap_or_default();
            disk.local = Some(protos::mutated(&record, &near, input).into());
        }
        4 => match &mut disk.snapshot {
            Some((index, _, _)) if input.below(2) == 0 => *index = input.number(&[*index]),
            Some((_, term, _)) => *term = input.number(&[*term]),
            None => {}
        },
        5 => match input.below(3) {
            0 => disk.snapshot = None,
            1 => disk.entries.clear(),
            _ => disk.local = None,
        },
        // The last two choices change an entry: 6 mutates its data, and 7 replaces it.
        choice => {
            let at = usize::from(input.short()) % disk.entries.len().max(1);
            let Some(entry) = disk.entries.get_mut(at) else {
                return;
            };
            if choice == 6 {
                entry.data = protos::mutated(&entry.data, &near, input).into();
                return;
            }
            let (mut next, mut term) = (entry.index, entry.term);
            *entry = self::entry(input, &mut next, &mut term);
        }
    }
}

/// Returns the disk of a member that has a snapshot, and entries after it.
fn real_disk() -> Disk {
    static DISK: OnceLock<Disk> = OnceLock::new();
    let make = || {
        let mut members = Members::founded();
        members.run_until(400, "the first leader", |it| it.leader().is_some());
        // With the small limits of `config`, these writes are enough for a snapshot.
        for n in 0..40 {
            members.create(id(1), &format!("/n{n}"));
            members.run(1);
        }
        members.run(20);
        match members.all.remove(&id(1)) {
            Some(member) => member.disk,
            None => panic!("it was started"),
        }
    };
    DISK.get_or_init(make).clone()
}

fn options() -> Options {
    Options {
        id: id(1),
        boot_nonce: 1,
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

/// The most calls that `drive` makes.
const STEPS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unmodified_input_is_a_real_disk() {
        let disk = real_disk();
        assert!(disk.snapshot.as_ref().is_some_and(|it| it.0 > 1), "it has taken a snapshot");
        assert!(disk.entries.len() > 3 && disk.local.is_some() && disk.hard_state.is_some());
    }

    /// Otherwise the seeds that begin with this log would never reach `drive`.
    #[test]
    fn the_log_of_the_founder_opens() {
        let restored = restored_log(&mut Input::new(&founder_log()));
        assert_eq!(restored.snapshot.voters, [1, 2, 3]);
        assert!(Consensus::open(options(), restored).is_ok());
    }
}
