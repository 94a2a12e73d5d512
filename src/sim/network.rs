//! The simulated network: frames in flight, and the faults that affect them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    driver::Transport,
    id::NodeId,
    node::Message,
    sim::{Distribution, FaultKind, Rng, connections::Connections, disk::Disk, links::Links},
};

/// A host's transport. It records each sent message with the disk time elapsed in the turn.
#[derive(Clone, Debug)]
pub(super) struct SimTransport {
    disk: Disk,
    sent: Arc<Mutex<Vec<(Duration, Message)>>>,
}

impl SimTransport {
    pub(super) fn new(disk: Disk) -> Self {
        Self { disk, sent: Arc::default() }
    }

    /// Returns the messages sent since the last call.
    pub(super) fn take(&self) -> Vec<(Duration, Message)> {
        std::mem::take(&mut *self.sent.lock())
    }
}

impl Transport for SimTransport {
    fn send(&mut self, message: Message) {
        // A machine without power sends nothing.
        if !self.disk.is_dark() {
            self.sent.lock().push((self.disk.busy(), message));
        }
    }
}

/// The current network conditions.
#[derive(Clone, Debug)]
pub(super) struct Conditions {
    pub(super) loss_ppm: u32,
    pub(super) duplication_ppm: u32,
    pub(super) reordering_ppm: u32,
    /// The time for which a reordered frame is held back.
    pub(super) held_back: RangeInclusive<Duration>,
    /// The mean additional delay of frames.
    pub(super) delay: Duration,
    /// The distribution of that delay.
    pub(super) distribution: Distribution,
    /// Whether these conditions are those of datagrams. They then excuse no delay, and a loss
    /// closes no connection.
    pub(super) are_normal: bool,
}

impl Conditions {
    const GOOD: Self = Self {
        loss_ppm: 0,
        duplication_ppm: 0,
        reordering_ppm: 0,
        held_back: Duration::ZERO..=Duration::ZERO,
        delay: Duration::ZERO,
        distribution: Distribution::Exponential,
        are_normal: false,
    };

    /// Returns whether a fault loses, reorders or delays frames on all links.
    pub(super) fn are_unreliable(&self) -> bool {
        !self.are_normal && (self.loss_ppm > 0 || self.reordering_ppm > 0 || !self.delay.is_zero())
    }

    /// Ends the effect of a fault of this kind.
    pub(super) fn reset(&mut self, kind: FaultKind) {
        match kind {
            FaultKind::Loss => self.loss_ppm = 0,
            FaultKind::Duplication => self.duplication_ppm = 0,
            FaultKind::Reordering => self.reordering_ppm = 0,
            _ => {
                let Self { delay, distribution, .. } = Self::GOOD;
                (self.delay, self.distribution) = (delay, distribution);
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Network {
    rng: Rng,
    pub(super) conditions: Conditions,
    links: Links,
    connections: Connections,
    /// The machines that have no power, and so do not even refuse connections.
    silent: BTreeSet<NodeId>,
    flying: BinaryHeap<Reverse<Frame>>,
    /// The number of faults that cut each link (from, to).
    cut: BTreeMap<(NodeId, NodeId), u32>,
    /// The links that the test has cut manually.
    cut_by_hand: BTreeSet<(NodeId, NodeId)>,
    /// The time until which each link is stalled.
    clogged: BTreeMap<(NodeId, NodeId), Duration>,
    /// The time until which a frame that a fault has delayed holds up its link.
    delayed: BTreeMap<(NodeId, NodeId), Duration>,
    /// The arrival time of each link's last frame, which keeps later frames in order.
    last: BTreeMap<(NodeId, NodeId), Duration>,
    number: u64,
}

/// Ordered by arrival.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Frame {
    pub(super) at: Duration,
    number: u64,
    /// The time before which the frame cannot arrive even without faults.
    earliest: Duration,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// Empty for the notice that the sender's connection has closed.
    pub(super) bytes: Bytes,
}

impl Network {
    pub(super) fn new(rng: Rng, links: Links) -> Self {
        Self {
            rng,
            conditions: Conditions::GOOD,
            links,
            connections: Connections::default(),
            silent: BTreeSet::new(),
            flying: BinaryHeap::new(),
            cut: BTreeMap::new(),
            cut_by_hand: BTreeSet::new(),
            clogged: BTreeMap::new(),
            delayed: BTreeMap::new(),
            last: BTreeMap::new(),
            number: 0,
        }
    }

    /// Links a new machine to all others.
    pub(super) fn add_machine(&mut self, node: NodeId) {
        self.links.add_machine(node);
    }

    /// Makes a machine unreachable until its process starts again.
    pub(super) fn silence(&mut self, node: NodeId) {
        self.silent.insert(node);
    }

    /// Handles the start or end of a process, and drops the frames in flight from or to it.
    pub(super) fn restarted(&mut self, now: Duration, node: NodeId, runs: bool) {
        self.connections.restarted(now, node, runs);
        if runs {
            self.silent.remove(&node);
        }
        self.flying.retain(|Reverse(frame)| frame.from != node && frame.to != node);
    }

    /// Breaks the connection from one member to another.
    pub(super) fn disconnect(&mut self, now: Duration, link: (NodeId, NodeId)) {
        self.connections.broke(now, link);
        self.flying.retain(|Reverse(frame)| (frame.from, frame.to) != link);
        self.notify_closed(now, link);
    }

    /// Tells the receiver of a link that its connection has closed, after the frames in flight.
    pub(super) fn notify_closed(&mut self, now: Duration, link: (NodeId, NodeId)) {
        let earliest = now + self.latency(link);
        let at = earliest + DELAY_MIN + self.rng.exponential(DELAY);
        let at = self.last.get(&link).map_or(at, |last| at.max(*last));
        self.number += 1;
        let (from, to) = link;
        let bytes = Bytes::new();
        self.flying.push(Reverse(Frame { at, number: self.number, earliest, from, to, bytes }));
    }

    /// Sends a frame at `now`.
    pub(super) fn send(&mut self, now: Duration, from: NodeId, message: Message) {
        let Message { to, bytes, .. } = message;
        let link = (from, to);
        if self.cut.contains_key(&link) {
            return;
        }
        if self.rng.chance(self.conditions.loss_ppm) {
            if !self.conditions.are_normal && self.rng.chance(RESET_PPM) {
                self.notify_closed(now, link);
            }
            return;
        }
        let Some(greeting) = self.connections.carries(now, link) else {
            return;
        };
        let copies = 1 + u32::from(self.rng.chance(self.conditions.duplication_ppm));
        let latency = self.latency(link);
        let earliest = now + self.links.transmit(now, link, bytes.len()) + latency;
        for _ in 0..copies {
            let mean = DELAY + self.conditions.delay;
            let mut at = earliest
                + greeting * latency
                + (1 + greeting) * DELAY_MIN
                + self.conditions.distribution.draw(mean, &mut self.rng);
            if let Some(until) = self.clogged.get(&link) {
                at = at.max(*until);
            }
            if self.rng.chance(self.conditions.reordering_ppm) {
                at += self.rng.within(&self.conditions.held_back);
            } else {
                // Frames stay in order, as on a TCP connection.
                let last = self.last.entry(link).or_default();
                at = at.max(*last);
                *last = at;
                if !self.conditions.delay.is_zero() {
                    self.delayed.insert(link, at);
                }
            }
            self.number += 1;
            let (number, bytes) = (self.number, bytes.clone());
            self.flying.push(Reverse(Frame { at, number, earliest, from, to, bytes }));
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.flying.peek().map(|frame| frame.0.at)
    }

    /// Returns the next frame that arrives by `now`. Frames in flight on a cut link are lost.
    pub(super) fn arrived(&mut self, now: Duration) -> Option<Frame> {
        loop {
            if self.next_at()? > now {
                return None;
            }
            let Reverse(frame) = self.flying.pop()?;
            if !self.cut.contains_key(&(frame.from, frame.to)) {
                return Some(frame);
            }
        }
    }

    /// Returns whether a frame sent now would arrive.
    pub(super) fn passes(&self, link: (NodeId, NodeId)) -> bool {
        let is_silent = self.silent.contains(&link.0) || self.silent.contains(&link.1);
        link.0 == link.1 || !(is_silent || self.cut.contains_key(&link))
    }

    /// Returns whether the link between two machines is neither cut nor stalled in any direction.
    pub(super) fn is_clear(&self, now: Duration, one: NodeId, other: NodeId) -> bool {
        let is_clogged = |link| self.clogged.get(&link).max(self.delayed.get(&link)) > Some(&now);
        [(one, other), (other, one)].into_iter().all(|link| self.passes(link) && !is_clogged(link))
    }

    /// Returns whether a machine has no power.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains(&node)
    }

    /// Returns the steady one-way time of a link. It is zero within a machine.
    pub(super) fn latency(&self, link: (NodeId, NodeId)) -> Duration {
        self.links.latency(link)
    }

    pub(super) fn cut(&mut self, links: &[(NodeId, NodeId)]) {
        for link in links {
            *self.cut.entry(*link).or_default() += 1;
        }
    }

    pub(super) fn mend(&mut self, links: &[(NodeId, NodeId)]) {
        for link in links {
            if let Some(count) = self.cut.get_mut(link) {
                *count -= 1;
                if *count == 0 {
                    self.cut.remove(link);
                }
            }
        }
    }

    /// Cuts a link manually. This is idempotent.
    pub(super) fn cut_by_hand(&mut self, link: (NodeId, NodeId)) {
        if self.cut_by_hand.insert(link) {
            self.cut(&[link]);
        }
    }

    /// Returns whether the test has cut the link between two members, in either direction.
    pub(super) fn is_cut_by_hand(&self, one: NodeId, other: NodeId) -> bool {
        self.cut_by_hand.contains(&(one, other)) || self.cut_by_hand.contains(&(other, one))
    }

    /// Undoes a manual cut. Cuts made by faults remain until those end.
    pub(super) fn mend_by_hand(&mut self, link: (NodeId, NodeId)) {
        if self.cut_by_hand.remove(&link) {
            self.mend(&[link]);
        }
    }

    pub(super) fn clog(&mut self, link: (NodeId, NodeId), until: Duration) {
        let clogged = self.clogged.entry(link).or_default();
        *clogged = until.max(*clogged);
    }

    /// Ends all network faults, and delivers the delayed frames as soon as their links allow.
    pub(super) fn heal(&mut self, now: Duration) {
        let hurry = |frame: Frame| Frame { at: frame.at.min(frame.earliest.max(now)), ..frame };
        self.flying = self.flying.drain().map(|Reverse(frame)| Reverse(hurry(frame))).collect();
        self.cut.clear();
        self.cut_by_hand.clear();
        self.clogged.clear();
        self.delayed.clear();
        self.last.clear();
        self.connections.hurry();
        self.conditions = Conditions::GOOD;
    }
}

/// The probability that the receiver of a lost frame sees its connection close.
const RESET_PPM: u32 = 100_000;
/// The minimum latency of a frame.
const DELAY_MIN: Duration = Duration::from_micros(100);
/// The mean additional latency.
const DELAY: Duration = Duration::from_micros(300);

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn network() -> (Network, [NodeId; 2]) {
        let mut network = Network::new(Rng::new(1), Links::new());
        let nodes = [1, 2].map(|id| NodeId::new(id).expect("not 0"));
        nodes.iter().for_each(|node| network.restarted(Duration::ZERO, *node, true));
        (network, nodes)
    }

    /// Found by a seed: frames that a clogged line had held up came two seconds after the heal, a
    /// keep-alive of an owner that was dead by then among them, and its session ended as much
    /// later.
    #[test]
    fn what_was_held_up_arrives_when_the_network_is_healed() {
        let (mut network, [from, to]) = network();
        network.clog((from, to), LONG);
        network.send(Duration::ZERO, from, Message::new(to, "late".into()));
        assert!(network.arrived(LONG / 2).is_none());
        network.heal(LONG / 2);
        assert_eq!(network.arrived(LONG / 2).map(|it| it.bytes), Some("late".into()));
    }

    #[test]
    fn a_line_that_a_fault_has_cut_is_not_mended_by_hand() {
        let (mut network, [from, to]) = network();
        let arrives = |network: &mut Network| {
            network.send(Duration::ZERO, from, Message::new(to, "x".into()));
            network.arrived(LONG).is_some()
        };
        network.cut(&[(from, to)]);
        network.mend_by_hand((from, to));
        assert!(!arrives(&mut network), "nobody has cut it by hand");
        network.cut_by_hand((from, to));
        network.cut_by_hand((from, to));
        network.mend(&[(from, to)]);
        assert!(!arrives(&mut network), "it is cut by hand");
        network.mend_by_hand((from, to));
        assert!(arrives(&mut network));
    }
}
