//! Random and mutated messages in every role, and runs on a network with loss and delay.
//!
//! All runs have fixed seeds. A panic counts as a failure even if `Consensus` catches it.

use std::{cell::Cell, sync::Once};

use testkit::length;

use super::*;
use crate::{
    base::id::{Boot, ClusterId, Incarnation, StoreId},
    core::wire::{Body, Frame},
};

thread_local! {
    static PANICS: Cell<u64> = const { Cell::new(0) };
}

/// Counts every panic of this thread, including caught ones.
fn count_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with(|panics| panics.set(panics.get() + 1));
            before(info);
        }));
    });
    PANICS.with(|panics| panics.set(0));
}

/// Returns node 1 as a learner of the voters 2 and 3, with entries 2 to 5 of term 2.
fn learner() -> Consensus {
    let mut node = Consensus::open(options(1), founding(&[2, 3], &[1])).unwrap();
    // The arguments of `append` are the term, the index and term of the preceding entry, the commit
    // index and the entries.
    node.step(id(2), append(2, (1, 1), 4, entries(2, 5, 2))).unwrap();
    flush(&mut node);
    node
}

/// Like `follower`, after a damaged tail was cut from its log at the start, so that it may not
/// vote.
fn without_tail() -> Consensus {
    let restored = RestoredLog {
        hard_state: HardState::new(2, 0, 4),
        entries: entries(2, 5, 2),
        may_vote: false,
        ..founding(&[1, 2, 3], &[])
    };
    Consensus::open(options(1), restored).unwrap()
}

/// Returns an empty node, which knows no members.
fn joiner() -> Consensus {
    Consensus::open(options(1), nothing()).unwrap()
}

#[test]
fn messages_as_follower_never_panic() {
    hammer(1, follower, |node| node.role() == RaftRole::Follower);
}

#[test]
fn messages_as_pre_candidate_never_panic() {
    hammer(2, pre_candidate, |node| node.role() == RaftRole::PreCandidate);
}

#[test]
fn messages_as_candidate_never_panic() {
    hammer(3, candidate, |node| node.role() == RaftRole::Candidate);
}

#[test]
#[ignore = "slow"]
fn messages_as_leader_never_panic() {
    hammer(4, leader, |node| node.role() == RaftRole::Leader);
}

#[test]
fn messages_as_learner_never_panic() {
    hammer(5, learner, |node| node.learners() == [id(1)]);
}

#[test]
fn messages_as_joiner_never_panic() {
    hammer(6, joiner, |node| node.voters().is_empty());
}

#[test]
fn messages_without_the_tail_never_panic() {
    hammer(7, without_tail, |node| !node.may_vote());
}

/// Steps messages until enough of them have arrived while `in_role` held. `make` returns a new node
/// in that role, which replaces one that has stopped or left it. Each test has its own `seed`.
fn hammer(seed: u64, make: fn() -> Consensus, in_role: fn(&Consensus) -> bool) {
    count_panics();
    let mut draw = Random(XorShift(0x9e37_79b9 + seed));
    let real = real_messages();
    let mut node = make();
    let (mut stepped, mut accepted) = (0, 0u64);
    while stepped < message_count() {
        // A node that has left the role goes on for a few messages, which covers the transitions.
        if node.ended().is_some() || (!in_role(&node) && draw.below(4) == 0) {
            node = make();
        }
        stepped += u64::from(in_role(&node));
        let message = draw_message(&mut draw, &node, &real);
        let staged = message.snapshot.as_ref().map(|meta| (meta.index, meta.term));
        // Sometimes the snapshot that the message names has not been staged.
        let is_staged = staged.is_some() && draw.below(8) > 0;
        node.expect_snapshot(if is_staged { staged } else { None });
        // Most messages come from the other voters, and some from a non-member or the node itself.
        let from = [2, 2, 2, 3, 3, 9, 1][draw.below(7) as usize];
        let before = (node.term(), node.commit());
        accepted += u64::from(node.step(id(from), message).is_ok());
        assert!(node.term() >= before.0 && node.commit() >= before.1);
        own_input(&mut draw, &mut node);
        let panicked = matches!(node.ended(), Some(ConsensusFault::Panicked { .. }));
        assert!(!panicked, "{:?}", node.ended());
    }
    assert_eq!(PANICS.with(Cell::get), 0, "a panic was caught");
    // If validation rejected nearly everything, the test would say nothing about raft.
    assert!(accepted > message_count() / 100, "only {accepted} reached raft");
}

/// Returns the number of messages for each role, which is larger if the tests run at full length.
fn message_count() -> u64 {
    length::pick(10_000, 100_000)
}

/// Performs a random action of the node's run loop between messages.
fn own_input(draw: &mut Random, node: &mut Consensus) {
    match draw.below(24) {
        0..8 => {
            let before = node.term();
            flush(node);
            assert_eq!(node.term(), before);
        }
        8 => node.tick(),
        9 => {
            let _ = node.campaign();
        }
        10 => {
            let _ = node.propose(Bytes::from_static(b"own"));
        }
        11 => {
            let _ = node.read_index([draw.below(200) as u8; 16]);
        }
        12 => {
            let _ = node.transfer_leader(id(2));
        }
        13 => {
            let change = match draw.below(3) {
                0 => MembershipChange::AddLearner(id(4)),
                1 => MembershipChange::Promote(id(4)),
                _ => MembershipChange::Remove(id(3)),
            };
            let _ = node.propose_change(change, Bytes::new());
        }
        // The flag says whether the snapshot was delivered.
        14 => node.report_snapshot(id(2), draw.below(2) == 0),
        15 => node.unreachable(id(3)),
        16 => node.compact(draw.below(12)),
        17 => {
            // The next message then arrives while a write is pending.
            let _ = node.drain();
        }
        _ => {}
    }
}

/// Returns a blank or a recorded message, with up to three mutations.
fn draw_message(draw: &mut Random, node: &Consensus, real: &[RaftMessage]) -> RaftMessage {
    let mut message = if draw.below(3) == 0 {
        RaftMessage {
            kind: KINDS[draw.below(10) as usize],
            term: node.term() + draw.below(3),
            ..RaftMessage::default()
        }
    } else {
        let mut message = real[draw.below(real.len() as u64) as usize].clone();
        if draw.below(2) == 0 {
            shift(&mut message, node);
        }
        message
    };
    for _ in 0..draw.below(4) {
        mutate(draw, &mut message, node);
    }
    message
}

/// Adjusts a recorded message to this node's term and log.
fn shift(message: &mut RaftMessage, node: &Consensus) {
    message.term = node.term().max(1);
    message.log_term = message.log_term.min(message.term);
    if message.kind == APPEND {
        message.index = node.last_index();
        message.log_term = node.term_at(message.index).unwrap_or(1);
        for (entry, index) in message.entries.iter_mut().zip(message.index + 1..) {
            (entry.index, entry.term) = (index, message.term);
        }
    }
}

/// Changes one field of `message`, or its list of entries.
fn mutate(draw: &mut Random, message: &mut RaftMessage, node: &Consensus) {
    // The value for a numeric field: a boundary, one near the node's own state, or a small one.
    let number = match draw.below(8) {
        0 => 0,
        1 => u64::MAX - draw.below(2),
        2 => (1 << 62) - 1 + draw.below(2),
        3 => node.last_index() + draw.below(3),
        4 => node.commit() + draw.below(2),
        5 => node.term() + draw.below(2),
        _ => draw.below(12),
    };
    match draw.below(15) {
        // raft has the kinds 0 to 18, so this includes forbidden ones and an unknown one.
        0 => message.kind = draw.below(20) as u32,
        1 => message.term = number,
        2 => message.log_term = number,
        3 => message.index = number,
        4 => message.commit = number,
        5 => message.commit_term = number,
        6 => message.reject = !message.reject,
        7 => message.reject_hint = number,
        8 => message.priority = number as i64,
        9 => message.request_snapshot = number,
        // A context is valid if it is empty or has 16 bytes, like the argument of `read_index`.
        10 => message.context = Bytes::from(vec![7; [0, 1, 16, 17][draw.below(4) as usize]]),
        11 => {
            // The last three lists are invalid: empty, unsorted, and with a duplicate.
            let members = [&[1, 2, 3][..], &[2, 3], &[1], &[], &[3, 1], &[1, 1]];
            let voters = members[draw.below(6) as usize];
            // `meta` takes the index, the term, the voters and the learners.
            message.snapshot = Some(meta(number, draw.below(4), voters, &[4]));
            message.kind = SNAPSHOT;
        }
        12 => {
            let kind = [EntryKind::Normal, EntryKind::Membership][draw.below(2) as usize];
            let data = match draw.below(3) {
                // These bytes are not a valid membership change.
                0 => Bytes::from_static(b"\xff\x01"),
                1 => MembershipChange::Remove(id(draw.below(4) + 1)).encode(Bytes::new()),
                _ => MembershipChange::AddLearner(id(draw.below(9) + 1)).encode(Bytes::new()),
            };
            let entry = LogEntry::new(number, draw.below(6), kind, data);
            message.entries.push(entry);
        }
        13 => drop(message.entries.pop()),
        _ => message.entries.reverse(),
    }
}

/// Returns the messages of a successful run.
fn real_messages() -> Vec<RaftMessage> {
    let mut messages = Vec::new();
    run(3, 400, |_, _, message| messages.push(message.clone()));
    messages
}

/// Returns all messages sent during a run on a network with loss and delay, as encoded frames. The
/// test of determinism compares them between runs, so the ids in the frames are arbitrary.
pub(super) fn lossy_run(seed: u64) -> Vec<Bytes> {
    let mut sent = Vec::new();
    run(seed, 3_000, |from, to, message| {
        let frame = Frame {
            cluster: ClusterId::from_bytes([1; 16]),
            from: id(from),
            to: id(to),
            incarnation: Incarnation {
                store: StoreId::from_bytes([from as u8; 16]),
                boot: Boot { counter: 1, nonce: from },
            },
            body: Body::Raft(message.clone()),
        };
        sent.push(frame.encode());
    });
    sent
}

/// Runs three voters with 10% message loss, delays, occasional partitions and leadership transfers.
/// All members must agree at the end. `saw` gets the sender, the receiver and each message that is
/// sent.
fn run(seed: u64, ticks: u64, mut saw: impl FnMut(u64, u64, &RaftMessage)) {
    // The factor spreads small seeds over all bits. `| 1` avoids 0, which xorshift never leaves.
    let mut draw = Random(XorShift(seed.wrapping_mul(0x1234_5678_9abc_def1) | 1));
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    // The messages in flight, by the tick after which they arrive and a unique number.
    let mut late: BTreeMap<(u64, u64), (u64, u64, RaftMessage)> = BTreeMap::new();
    let mut number = 0;
    // The last 60 ticks have no faults, so that the members can converge.
    for tick in 0..ticks + 60 {
        let lossy = tick < ticks;
        if lossy && tick % 100 == 0 {
            cluster.cut.clear();
            // Half of these ids belong to no member, which leaves the network whole.
            cluster.isolate(draw.below(6) + 1);
        } else if !lossy {
            cluster.cut.clear();
        }
        for node in 1..=3 {
            cluster.node(node).tick();
            if lossy {
                let data = Bytes::from(format!("{tick}/{node}"));
                let _ = cluster.node(node).propose(data);
                if draw.below(200) == 0 {
                    let _ = cluster.node(node).transfer_leader(id(draw.below(3) + 1));
                }
                if draw.below(20) == 0 {
                    let _ = cluster.node(node).read_index((tick as u128).to_be_bytes());
                }
            }
        }
        cluster.drain_all();
        let keys: Vec<_> = late.range(..(tick, 0)).map(|(&key, _)| key).collect();
        for key in keys {
            let (from, to, message) = late.remove(&key).unwrap();
            cluster.deliver(from, to, message);
        }
        for (from, to, message) in mem::take(&mut cluster.network) {
            saw(from, to, &message);
            number += 1;
            if !lossy || draw.below(10) > 0 {
                let delay = if lossy { draw.below(4) } else { 0 };
                late.insert((tick + delay, number), (from, to, message));
            }
        }
        agree(&cluster);
    }
    let states: Vec<_> = cluster.members.values().map(|m| &m.state).collect();
    // Agreement would prove little if hardly any entry had been committed.
    assert!(states[0].len() as u64 > ticks / 10, "{}", states[0].len());
    assert!(states.windows(2).all(|pair| pair[0] == pair[1]));
}

/// Asserts that members have applied the same entry at each index, and that none has stopped.
fn agree(cluster: &Cluster) {
    for member in cluster.members.values() {
        assert_eq!(member.consensus.ended(), None);
        let last = member.state.last_key_value();
        for other in cluster.members.values() {
            // The latest entry of each member is compared with the members that have applied as
            // many.
            let (Some((index, data)), true) = (last, other.state.len() >= member.state.len())
            else {
                continue;
            };
            assert_eq!(other.state.get(index), Some(data), "at {index}");
        }
    }
}

/// The message types that a peer may send.
const KINDS: [u32; 10] = [
    APPEND,
    APPEND_RESPONSE,
    VOTE,
    VOTE_RESPONSE,
    SNAPSHOT,
    HEARTBEAT,
    HEARTBEAT_RESPONSE,
    TIMEOUT_NOW,
    PRE_VOTE,
    PRE_VOTE_RESPONSE,
];
