//! Fuzzes Raft and other messages between members, by mutating real ones.
//!
//! The first byte of an input selects the member's role (`roles.rs`). The rest selects ticks and
//! messages. Byte 6 of an encoded frame is the kind of its body.

use std::sync::OnceLock;

use super::{
    input::Input,
    members::{Member, Members, NodeInput, TICK, id},
    protos,
    roles::{ROLES, RoleFixture, role_fixture},
    samples,
};
use crate::{
    base::id::Incarnation,
    core::{
        node::{Request, Status},
        wire::{Body, Frame, FrameError, RaftMessage},
    },
};

/// Sends mutated messages to a member in any role of a running cluster of three. Nothing may panic,
/// the term and commit index must not decrease, and a rejected message must have no effect.
pub(super) fn peer_message(data: &[u8]) {
    let mut input = Input::new(data);
    let role_fixture = role_fixture(input.below(ROLES));
    // `refused` stays set as long as the member has rejected every message.
    let (mut target, mut now, mut refused) = (role_fixture.life.again(), role_fixture.now, true);
    let mut before = target.node.status();
    for _ in 0..MESSAGES_MAX {
        if input.is_spent() {
            break;
        }
        if input.below(8) == 0 {
            now += TICK;
            target.feed(&NodeInput::Tick(now));
        } else {
            let (taken, _) = target.feed(&message(role_fixture, &before, &mut input));
            refused &= !taken;
        }
        let after = target.node.status();
        assert!(after.term >= before.term, "the term goes back: {before:?} {after:?}");
        assert!(after.commit >= before.commit, "the commit goes back: {before:?} {after:?}");
        let ended = after.ended.as_ref().map(|it| it.to_string()).unwrap_or_default();
        assert!(!ended.contains("panicked"), "{ended}");
        before = after;
    }
    if refused {
        comes_back(role_fixture, target);
    }
}

/// Checks that a member that rejected every message rejoins its peers and catches up.
fn comes_back(role_fixture: &RoleFixture, target: Member) {
    let mut members = Members::started(role_fixture.later.clone());
    members.now = role_fixture.now + TICK * MESSAGES_MAX as u32;
    members.all.insert(role_fixture.member, target);
    members.run(1);
    members.campaign(role_fixture.peers[0].0);
    // Member 4 is the learner, or has not been added yet. The check requires only the founders 1 to
    // 3 to catch up, within a generous 400 ticks.
    let there =
        |it: &Members| it.exists(role_fixture.member, "/after") || role_fixture.member.as_u64() > 3;
    members.run_until(400, "after refusals alone it is as before", there);
    assert_eq!(members.all[&role_fixture.member].node.ended(), None);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    // For each role: a repeated short pattern, and one that varies all choices. The first byte of
    // each group is 1, which selects a message and not a tick. The other bytes are arbitrary.
    let plain = |role: u8| [vec![role], [1, 0, 0, 0, 1, 0, 9].repeat(12)].concat();
    let changed = |role: u8| {
        let messages = (0..24_u8).flat_map(|nth| {
            [1, nth * 7, nth, nth % 3, 1 + nth % 3, nth % 4, nth * 11, nth * 5, nth * 3, nth]
        });
        std::iter::once(role).chain(messages).collect()
    };
    (0..ROLES as u8).flat_map(|role| [plain(role), changed(role)]).collect()
}

/// Generates the next message for a member with this status.
fn message(role_fixture: &RoleFixture, status: &Status, input: &mut Input) -> NodeInput {
    let mut frame = real_frames()[usize::from(input.short()) % real_frames().len()].clone();
    // The sender is usually a peer, and otherwise the member itself or an unknown id.
    let (from, incarnation) = match input.below(16) {
        0 => (role_fixture.member, status.incarnation),
        1 => (id(9), frame.incarnation),
        at => role_fixture.peers[at % role_fixture.peers.len()],
    };
    (frame.from, frame.to, frame.incarnation) = (from, role_fixture.member, incarnation);
    if let Body::Raft(message) = &mut frame.body {
        fit(message, status, input.below(4));
    }
    let bytes = frame.encode();
    let (head, body) = bytes.split_at(samples::HEADER_BYTES);
    // The body gets up to three mutations, and one frame in 16 also gets an arbitrary kind.
    // `sealed` then corrects the length and the checksum, so that the frame reaches its decoder.
    // `near` has numbers that a mutation may use, because they mean something to the receiver.
    let near = [status.term, status.last_index, status.commit];
    let mut body = body.to_vec();
    for _ in 0..input.below(4) {
        body = protos::mutated(&body, &near, input);
    }
    let kind = match input.below(16) {
        0 => input.byte(),
        _ => head[6],
    };
    NodeInput::Frame(from, samples::sealed(head, kind.into(), &body))
}

/// Adjusts a real message so that it may match the term and the log of its receiver. `how` leaves
/// it unchanged (0), gives it the receiver's term (1) or the next one (2), or also makes it follow
/// the receiver's last entry (3).
fn fit(message: &mut RaftMessage, status: &Status, how: usize) {
    if how == 0 {
        return;
    }
    message.term = status.term + u64::from(how == 2);
    message.log_term = message.log_term.min(message.term);
    if how == 3 {
        (message.index, message.log_term) = (status.last_index, status.term);
        message.commit = status.commit;
        for (entry, index) in message.entries.iter_mut().zip(message.index + 1..) {
            (entry.index, entry.term) = (index, message.term);
        }
    }
}

/// Returns the frames of a real run, plus one of each rare kind.
fn real_frames() -> &'static [Frame] {
    static FRAMES: OnceLock<Vec<Frame>> = OnceLock::new();
    FRAMES.get_or_init(|| thinned(recorded()))
}

/// Records the frames of a bootstrap, elections, writes, reads, a snapshot and a membership change.
fn recorded() -> Vec<Frame> {
    let mut members = Members::founded();
    members.sent = Some(Vec::new());
    // The restart repeats the greetings, which were sent before the recording began.
    (1..=3).for_each(|it| members.restart(id(it)));
    members.run_until(400, "the first leader", |it| it.leader().is_some());
    let leader = members.leader().unwrap_or(id(1));
    let follower = [1, 2, 3].map(id).into_iter().find(|it| *it != leader).unwrap_or(leader);
    members.cut_off = Some(follower);
    for n in 0..40 {
        members.create(leader, &format!("/n{n}"));
        members.run(1);
    }
    // The follower has missed so much that it needs a snapshot.
    members.cut_off = None;
    members.run(60);
    members.create(follower, "/by-a-follower");
    members.read(follower);
    members.run(5);
    members.add(4);
    members.leader().map(|leader| members.submit(leader, Request::AddLearner(id(4))));
    members.run(20);
    // Cutting off the leader makes the others hold an election.
    members.cut_off = members.leader();
    members.run(60);
    let sent = members.sent.take().unwrap_or_default();
    let frames: Result<Vec<Frame>, FrameError> =
        sent.iter().map(|bytes| Frame::decode(bytes, usize::MAX)).collect();
    frames.unwrap_or_default()
}

/// Keeps a few frames of each kind, so that all kinds are equally likely.
fn thinned(sent: Vec<Frame>) -> Vec<Frame> {
    let incarnation = sent.first().map(|frame| frame.incarnation);
    let rare = samples::bodies().into_iter().map(|body| frame_of(body, incarnation));
    let kind = |frame: &Frame| match &frame.body {
        // Each kind of Raft message, and its rejection, counts apart from the kinds of frames.
        Body::Raft(message) => 100 + u64::from(message.kind) * 2 + u64::from(message.reject),
        _ => frame.encode()[6].into(),
    };
    let mut taken = std::collections::BTreeMap::<u64, Vec<Frame>>::new();
    for frame in sent.into_iter().chain(rare) {
        let of_kind = taken.entry(kind(&frame)).or_default();
        if of_kind.len() < OF_KIND_MAX && !of_kind.iter().any(|it| it.body == frame.body) {
            of_kind.push(frame);
        }
    }
    taken.into_values().flatten().collect()
}

fn frame_of(body: Body, incarnation: Option<Incarnation>) -> Frame {
    let incarnation = incarnation.unwrap_or(samples::incarnation());
    Frame { cluster: samples::cluster(), from: id(1), to: id(2), incarnation, body }
}

/// The most ticks and messages of one input.
const MESSAGES_MAX: usize = 64;
/// The number of frames that are kept of each kind.
const OF_KIND_MAX: usize = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_frame_of_each_kind() {
        let kinds: std::collections::BTreeSet<u8> =
            real_frames().iter().map(|frame| frame.encode()[6]).collect();
        // Frames have 20 kinds of bodies.
        assert_eq!(kinds, (1..=20).collect());
        let sent: std::collections::BTreeSet<u8> =
            recorded().iter().map(|frame| frame.encode()[6]).collect();
        // A real run must send the hello, Raft messages, forwarded commands, reads, the transfer of
        // a snapshot and a digest (docs/design/frames.md).
        assert!(sent.is_superset(&[1, 3, 4, 5, 6, 7, 8, 9, 10, 11].into()), "{sent:?}");
        let raft = real_frames().iter().filter_map(|frame| match &frame.body {
            Body::Raft(message) => Some(message.kind),
            _ => None,
        });
        let raft: std::collections::BTreeSet<u32> = raft.collect();
        // Peers may send ten kinds of Raft messages. The run has no leadership transfer, which
        // would send the tenth.
        assert!(raft.len() >= 9, "{raft:?}");
    }
}
