//! Any input from a peer or a disk must give a typed error or a typed stop. It must never cause a
//! panic, a decreasing term or commit index, or the loss of an acknowledged write.
//!
//! The main test is a fuzzer with a fixed seed. It records the frames of a real run, mutates them,
//! and feeds them to nodes in every role.

use std::{
    panic,
    sync::atomic::{AtomicUsize, Ordering},
};

use testkit::{length, random::XorShift};

use super::*;
use crate::core::wire::{
    Body, Chunk, FRAME_BYTES_MAX, Forward, Hello, Pin, RaftMessage, Refusal, SnapshotMeta,
};

struct Random(XorShift);

impl Random {
    /// Returns a number below `n`.
    fn next(&mut self, n: u64) -> u64 {
        self.0.below(n)
    }

    /// Returns a boundary value, a value close to `near`, or a random one. Terms and indexes must
    /// be below 2^62, so that is one of the boundaries.
    fn number(&mut self, near: u64) -> u64 {
        match self.next(8) {
            0 => 0,
            1 => u64::MAX - self.next(3),
            2 => (1 << 62) - 2 + self.next(4),
            3 | 4 => near.saturating_add(self.next(5)).saturating_sub(2),
            5 => self.next(20),
            // The generator's state is rotated, because its low bits have selected this arm.
            _ => self.0.0.rotate_left(17),
        }
    }

    fn bytes(&mut self, max: u64) -> Bytes {
        let length = self.next(max + 1);
        (0..length).map(|_| self.next(256) as u8).collect::<Vec<u8>>().into()
    }
}

/// The number of panics on the fuzzer's thread, including those that were caught.
static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Returns the frames of an election, writes, reads, a snapshot and a membership change.
fn real_frames() -> Vec<Frame> {
    // These limits make a few writes cause a snapshot in several chunks, and a comparison of
    // states.
    let limits = Limits {
        log_tail_bytes_max: 2_000,
        snapshot_chunk_bytes: 512,
        compare_entries_max: 4,
        ..Limits::default()
    };
    let mut cluster = Cluster::with_limits(3, limits);
    cluster.keeps_sent_frames = true;
    let leader = cluster.elect();
    let other = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.kill(other);
    for n in 0..60 {
        cluster.write(leader, create(&format!("/n{n}"))).expect("written");
    }
    cluster.start(other);
    cluster.run(10);
    let read = Read {
        caller: Caller::world(),
        op: ReadOp::Barrier,
        consistency: Consistency::Linearizable,
    };
    cluster.node(other).read(read).expect("taken");
    cluster.write(other, create("/by-a-follower")).expect("written");
    cluster.join(4);
    assert_eq!(cluster.change(other, Request::AddLearner(id(4))), Ok(()));
    assert!(cluster.change(other, Request::AddLearner(id(4))).is_err(), "it is one");
    cluster.node(other).transfer_leader(leader).expect("a voter");
    cluster.run(10);
    cluster.restart(leader);
    let leader = cluster.elect();
    // A state is corrupted, detected and replaced.
    let follower = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.node(follower).namespace.corrupt_clock();
    for n in 0..10 {
        cluster.write(leader, create(&format!("/m{n}"))).expect("written");
    }
    cluster.run(20);
    let frames = cluster.sent.iter().map(|bytes| Frame::decode(bytes, usize::MAX));
    let frames: Vec<Frame> = frames.collect::<Result<_, _>>().expect("our own frames");
    let kinds: Vec<_> = frames.iter().map(|it| std::mem::discriminant(&it.body)).collect();
    let distinct: std::collections::HashSet<_> = kinds.into_iter().collect();
    // The run has produced every kind of frame except `Refused`.
    assert_eq!(distinct.len(), 18, "all but a refusal");
    frames
}

/// Changes one field. The message types include some that raft does not have.
fn mutate_raft(draw: &mut Random, message: &mut RaftMessage) {
    match draw.next(14) {
        0 => message.kind = draw.next(25) as u32,
        1 => message.term = draw.number(message.term),
        2 => message.log_term = draw.number(message.log_term),
        3 => message.index = draw.number(message.index),
        4 => message.commit = draw.number(message.commit),
        5 => message.commit_term = draw.number(message.commit_term),
        6 => message.reject = !message.reject,
        7 => message.reject_hint = draw.number(message.index),
        8 => message.context = draw.bytes(20),
        9 => message.priority = draw.number(0) as i64,
        10 => message.request_snapshot = draw.number(1),
        11 => {
            let voters = (0..draw.next(4)).map(|_| draw.number(2)).collect();
            let learners = (0..draw.next(3)).map(|_| draw.number(2)).collect();
            let (index, term) = (draw.number(message.index), draw.number(message.term));
            message.snapshot = Some(SnapshotMeta { index, term, voters, learners });
        }
        12 => {
            let index = draw.number(message.index.saturating_add(1));
            let kind = match draw.next(2) {
                0 => crate::core::wire::EntryKind::Normal,
                _ => crate::core::wire::EntryKind::Membership,
            };
            let entry = LogEntry::new(index, draw.number(message.term), kind, draw.bytes(40));
            message.entries.push(entry);
        }
        _ => {
            let at = draw.next(message.entries.len() as u64 + 1) as usize;
            if let Some(entry) = message.entries.get_mut(at) {
                entry.index = draw.number(entry.index);
                entry.term = draw.number(entry.term);
            }
        }
    }
}

/// Changes some fields of a frame. The sizes of random bytes are arbitrary.
fn mutate(draw: &mut Random, body: &mut Body) {
    match body {
        Body::Raft(message) => mutate_raft(draw, message),
        Body::Forward(Forward { commands, .. }) => *commands = draw.bytes(60),
        Body::Hello(Hello { pins, bootstrap, opening, .. }) => {
            *bootstrap ^= draw.next(2) as u32;
            opening.before.since = draw.number(opening.before.since);
            opening.last_index = draw.number(opening.last_index);
            for Pin { incarnation, .. } in pins {
                incarnation.boot.counter = draw.number(incarnation.boot.counter);
            }
        }
        Body::SnapshotOffer { index, term } => {
            (*index, *term) = (draw.number(*index), draw.number(*term));
        }
        Body::SnapshotPull { index, offset, .. } => {
            (*index, *offset) = (draw.number(*index), draw.number(*offset));
        }
        Body::SnapshotChunk(Chunk { index, offset, bytes, crc, .. }) => match draw.next(4) {
            0 => *index = draw.number(*index),
            1 => *offset = draw.number(*offset),
            2 => *bytes = draw.bytes(600),
            _ => *crc = Some(draw.next(1 << 32) as u32),
        },
        Body::SnapshotStaged { index, term, .. } => {
            (*index, *term) = (draw.number(*index), draw.number(*term));
        }
        Body::ReadIndexReply { index, term, .. } => {
            (*index, *term) = (draw.number(*index), draw.number(*term));
        }
        Body::Refused { reason, known, promise, .. } => {
            promise.index = draw.number(promise.index);
            *reason = [Refusal::Wiped, Refusal::RolledBack, Refusal::Removed, Refusal::NotAMember]
                [draw.next(4) as usize];
            *known = None;
        }
        Body::ReadIndex { context, .. } => context[0] = draw.next(256) as u8,
        Body::DigestReport(report) => match draw.next(3) {
            0 => report.index = draw.number(report.index),
            1 => report.version = draw.next(3) as u32,
            _ => report.digest = draw.number(report.digest),
        },
        Body::DigestAsk { index } | Body::StateAsk { index } => *index = draw.number(*index),
        Body::MarksAsk { after } => *after = crate::Zxid::new(draw.number(after.as_u64())),
        Body::Marks { items, .. } => match draw.next(3) {
            0 => items.reverse(),
            1 => items.clear(),
            _ => items.iter_mut().for_each(|item| item.1 = draw.number(item.1)),
        },
        Body::StateOffer { index, term } => {
            (*index, *term) = (draw.number(*index), draw.number(*term));
        }
        Body::ChangeAsk(ask) => match draw.next(3) {
            0 => ask.change = draw.bytes(40),
            1 => ask.term = draw.number(ask.term),
            _ => ask.number = draw.number(ask.number),
        },
        Body::ChangeRefused { context, why } => {
            context[0] = draw.next(256) as u8;
            if let Some(why) = why {
                (why.reason, why.node) = (draw.next(12) as u32, draw.number(why.node));
            }
        }
        Body::PeerProbe(probe) => probe.is_response ^= true,
        Body::TransferAsk { to, number, .. } => {
            (*to, *number) = (id(1 + draw.next(5)), draw.number(*number));
        }
    }
}

/// Returns a cluster with a leader, a pre-candidate, a quarantined follower, the learner 4, and the
/// empty node 5 that was never added.
fn subjects() -> Cluster {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.join(4);
    cluster.submit(leader, Request::AddLearner(id(4)));
    cluster.run(5);
    for n in 0..5 {
        cluster.write(leader, create(&format!("/n{n}"))).expect("written");
    }
    // One follower is partitioned and campaigns. Another node has never been added.
    let lonely = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.lose = Box::new(move |frame| frame.to == lonely || frame.from == lonely);
    cluster.run(25);
    // The other follower has a corrupt state, and waits for a replacement.
    let quarantined = (1..=3).map(id).find(|&it| it != leader && it != lonely).expect("another");
    // 3 stands for the log index at which the states have differed, and is arbitrary.
    cluster.node(quarantined).integrity.quarantine = Some(Quarantine::reopened(3));
    cluster.lose = Box::new(|_| false);
    cluster.join(5);
    cluster
}

/// The message type in raft-rs.
const PRE_VOTE_RESPONSE: u32 = 18;
/// Returns the number of frames to feed, which is lower unless the tests run at full length.
fn frame_count() -> usize {
    length::pick(2_000, 100_000)
}

#[test]
#[ignore = "slow"]
fn hundred_thousand_mutated_frames_in_every_role_and_no_panic() {
    let hook = panic::take_hook();
    let before = PANICS.load(Ordering::SeqCst);
    // Also count panics that consensus catches, but not the failed assertions of other tests.
    panic::set_hook(Box::new(move |info| {
        let thread = std::thread::current();
        if thread.name().is_some_and(|name| name.contains("hundred_thousand_mutated")) {
            PANICS.fetch_add(1, Ordering::SeqCst);
        }
        hook(info);
    }));
    let frames = real_frames();
    let mut draw = Random(XorShift(0x1234_5678_9abc_def1));
    // These count the frames, the accepted frames, and the replacements of the cluster.
    let (mut fed, mut taken, mut renewed) = (0, 0, 0);
    let mut roles = std::collections::BTreeMap::new();
    let mut cluster = subjects();
    while fed < frame_count() {
        let members: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        let to = members[draw.next(members.len() as u64) as usize];
        let from = id(1 + draw.next(5));
        let status = cluster.nodes[&to].status();
        *roles.entry(format!("{:?}", status.role)).or_insert(0) += 1;
        let mut frame = frames[draw.next(frames.len() as u64) as usize].clone();
        frame.from = from;
        frame.to = to;
        // Give the frame the identity of its sender, and often the current term, so that it passes
        // the first checks.
        if let Some(sender) = cluster.nodes.get(&from) {
            frame.incarnation = sender.admission.incarnation();
        }
        if let Body::Raft(message) = &mut frame.body {
            if draw.next(2) == 0 {
                message.term = status.term;
            }
        }
        for _ in 0..draw.next(3) {
            mutate(&mut draw, &mut frame.body);
        }
        if status.role == Role::PreCandidate && draw.next(50) == 0 {
            // Random input rarely produces a candidate, so grant the pre-vote occasionally.
            let (kind, term) = (PRE_VOTE_RESPONSE, status.term + 1);
            frame.body = Body::Raft(RaftMessage { kind, term, ..RaftMessage::default() });
        }
        let mut bytes = frame.encode();
        if draw.next(20) == 0 {
            let mut flipped = bytes.to_vec();
            let at = draw.next(flipped.len() as u64) as usize;
            flipped[at] ^= 1 << draw.next(8);
            bytes = flipped.into();
        }
        fed += 1;
        taken += usize::from(cluster.node(to).step(from, bytes).is_ok());
        cluster.drain(to);
        let after = cluster.nodes[&to].status();
        assert!(after.term >= status.term, "the term goes back: {status:?} {after:?}");
        assert!(after.commit >= status.commit, "the commit goes back: {status:?} {after:?}");
        cluster.network.clear();
        // Replace the cluster when a node has stopped, and occasionally so that the roles return.
        if after.ended.is_some() || draw.next(500) == 0 {
            renewed += 1;
            cluster = subjects();
        }
    }
    let _ = panic::take_hook();
    assert_eq!(PANICS.load(Ordering::SeqCst), before, "caught ones included");
    assert!(taken > frame_count() / 10, "many are valid: {taken}");
    // The floor on `renewed` only shows that the cluster was replaced at times. The frames have
    // reached all five roles: leader, follower, pre-candidate, candidate and learner.
    assert!(renewed > frame_count() / 10_000 && roles.len() == 5, "{renewed} {roles:?}");
}

/// The leader's frames have more overhead per command than the frame that forwarded it.
#[test]
#[ignore = "slow"]
fn a_command_that_does_not_fit_a_leaders_frame_is_refused() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    let leader = cluster.leader().expect("elected");
    let other = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    // The size makes the forwarded frame just fit, as the assertion below confirms.
    let (path, data) = (crate::Path::root(), vec![0; FRAME_BYTES_MAX - 130].into());
    let txn = Op::Set { path, data, version: None }.into();
    let session = SessionId::new(1).expect("not 0");
    let commands = Command::SessionTxn { session, epoch: 1, seq: 1, acked: 0, txn }.encode();
    let term = cluster.nodes[&leader].status().term;
    let frame = Frame {
        cluster: ClusterId::named("test"),
        from: other,
        to: leader,
        incarnation: cluster.nodes[&other].admission.incarnation(),
        // No earlier frame has had this number, so the leader does not drop this one as a
        // duplicate.
        body: Body::Forward(Forward { commands, term, number: 100 }),
    };
    let frame = frame.encode();
    assert!((FRAME_BYTES_MAX - 20..=FRAME_BYTES_MAX).contains(&frame.len()), "{}", frame.len());
    let refused = cluster.node(leader).step(other, frame);
    cluster.settle();
    cluster.write(leader, create("/on")).expect("it goes on");
    assert!(matches!(refused, Err(StepError::Message { .. })), "{refused:?}");
}
