//! The simulated network: packets in flight, and the faults that affect them.
//!
//! A *link* is one direction between two machines: (from, to). Probabilities are in parts per
//! million (`ppm`).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    ops::{Range, RangeInclusive},
    time::Duration,
};

use crate::{
    base::id::NodeId,
    sim::{
        Distribution, FaultKind, Rng,
        connections::Connections,
        links::Links,
        packet::{Packet, Payload, Route},
    },
};

/// The steady behavior of a transport that has no connections. It is not a fault.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Datagrams {
    pub(super) loss_ppm: u32,
    /// The longest additional delay. Unless it is zero, datagrams overtake each other.
    pub(super) jitter: Duration,
    /// The share of datagrams of which a copy arrives up to [`LATE_COPY_MAX`] later.
    pub(super) late_copy_ppm: u32,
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
}

impl Conditions {
    const GOOD: Self = Self {
        loss_ppm: 0,
        duplication_ppm: 0,
        reordering_ppm: 0,
        held_back: Duration::ZERO..=Duration::ZERO,
        delay: Duration::ZERO,
        distribution: Distribution::Exponential,
    };

    /// Returns whether a fault loses, reorders or delays frames on all links.
    pub(super) fn are_unreliable(&self) -> bool {
        self.loss_ppm > 0 || self.reordering_ppm > 0 || !self.delay.is_zero()
    }

    /// Ends the effect of a fault of this kind.
    pub(super) fn reset(&mut self, kind: FaultKind) {
        match kind {
            FaultKind::Loss => self.loss_ppm = 0,
            FaultKind::Duplication => self.duplication_ppm = 0,
            FaultKind::Reordering => self.reordering_ppm = 0,
            // The remaining kind is `Delay`.
            _ => {
                let Self { delay, distribution, .. } = Self::GOOD;
                self.delay = delay;
                self.distribution = distribution;
            }
        }
    }
}

/// The packets between all machines, and the state of each link.
#[derive(Debug)]
pub(super) struct Network {
    rng: Rng,
    pub(super) conditions: Conditions,
    /// `None` if the members use connections.
    pub(super) datagrams: Option<Datagrams>,
    pub(super) links: Links,
    connections: Connections,
    /// The machines that have no power, and so do not even refuse connections.
    silent: BTreeSet<NodeId>,
    /// The packets in flight, with the next to arrive on top.
    flying: BinaryHeap<Reverse<Packet>>,
    /// The number of faults that cut each link (from, to).
    cut: BTreeMap<(NodeId, NodeId), u32>,
    /// The links that the test has cut manually.
    cut_by_hand: BTreeSet<(NodeId, NodeId)>,
    /// The machines that a scenario has cut off from all others, including later ones.
    pub(super) isolated: BTreeSet<NodeId>,
    /// A machine that receives no frame above this size, so that it hears only heartbeats.
    pub(super) lagging: Option<(NodeId, usize)>,
    /// While this is set, it collects all that is sent, even on a link that is cut.
    pub(super) recording: Option<Vec<((NodeId, NodeId), Payload)>>,
    /// The time until which each link is stalled.
    clogged: BTreeMap<(NodeId, NodeId), Duration>,
    /// The arrival time of each link's last frame that a `Delay` fault has affected. The link does
    /// not count as clear before then, even if the fault has ended.
    delayed: BTreeMap<(NodeId, NodeId), Duration>,
    /// The arrival time of each link's last frame, which keeps later frames in order.
    last: BTreeMap<(NodeId, NodeId), Duration>,
    /// The number of packets so far.
    number: u64,
}

impl Network {
    pub(super) fn new(rng: Rng, links: Links) -> Self {
        Self {
            rng,
            conditions: Conditions::GOOD,
            datagrams: None,
            links,
            connections: Connections::default(),
            silent: BTreeSet::new(),
            flying: BinaryHeap::new(),
            cut: BTreeMap::new(),
            cut_by_hand: BTreeSet::new(),
            isolated: BTreeSet::new(),
            lagging: None,
            recording: None,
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

    /// Returns the way in which the frames of hosts travel.
    pub(super) fn route(&self) -> Route {
        if self.datagrams.is_some() { Route::Datagram } else { Route::Connection }
    }

    /// Returns the number of packets so far.
    pub(super) fn packets(&self) -> u64 {
        self.number
    }

    /// Handles the start (`runs`) or the end of a process, and drops what is in flight on its
    /// connections.
    pub(super) fn restarted(&mut self, now: Duration, node: NodeId, runs: bool) {
        self.connections.restarted(now, node, runs);
        if runs {
            self.silent.remove(&node);
        }
        // Frames that wait for a link are lost with their connection, but datagrams are not.
        if self.datagrams.is_none() {
            self.links.clear_queues(node);
        }
        self.flying.retain(|Reverse(packet)| {
            !packet.needs_connection || (packet.link.0 != node && packet.link.1 != node)
        });
    }

    /// Breaks the connection on which `sender` sends over a link.
    pub(super) fn disconnect(&mut self, now: Duration, link: (NodeId, NodeId), sender: NodeId) {
        self.connections.broke(now, link);
        self.flying.retain(|Reverse(packet)| !packet.needs_connection || packet.link != link);
        self.notify_closed(now, link, sender);
    }

    /// Tells the receiver of a link that the connection of `sender` has closed, after the frames in
    /// flight. `sender` is the id under which transports address the member, which may differ from
    /// the id of its machine in `link`.
    pub(super) fn notify_closed(&mut self, now: Duration, link: (NodeId, NodeId), sender: NodeId) {
        if self.datagrams.is_some() {
            return;
        }
        let earliest = now + self.latency(link);
        let at = earliest + DELAY_MIN + self.rng.exponential(DELAY);
        let at = self.last.get(&link).map_or(at, |last| at.max(*last));
        self.push(earliest..at, link, Route::Connection, Payload::Closed { sender });
    }

    /// Sends a payload at `now`.
    pub(super) fn send(
        &mut self,
        now: Duration,
        link: (NodeId, NodeId),
        route: Route,
        payload: Payload,
    ) {
        if let Some(recording) = &mut self.recording {
            recording.push((link, payload.clone()));
        }
        let is_too_large = |(machine, bytes_max)| link.1 == machine && payload.len() > bytes_max;
        if self.is_cut(link) || self.lagging.is_some_and(is_too_large) {
            return;
        }
        // Only a connection can report that it has closed, or that a frame is arriving in parts.
        let sender = match payload {
            Payload::Frame { sender, .. } if route != Route::Datagram => Some(sender),
            _ => None,
        };
        if self.rng.chance(self.conditions.loss_ppm) {
            if let Some(sender) = sender.filter(|_| self.rng.chance(RESET_PPM)) {
                self.notify_closed(now, link, sender);
            }
            return;
        }
        let (start, greeting) = match route {
            Route::Connection => (now, self.connections.carries(now, link)),
            #[cfg(quorate_dev)]
            Route::Dialed(established_at) => (now.max(established_at), Some(0)),
            // The frame travels back on the receiver's own connection, so it waits for no other
            // frame.
            #[cfg(quorate_dev)]
            Route::Returned(leaves_at) => {
                let at = leaves_at + self.latency(link) + DELAY_MIN;
                return self.push(at..at, link, route, payload);
            }
            Route::Datagram => (now, Some(0)),
        };
        // `greeting` is the number of one-way trips that a handshake adds before this frame. It is
        // `None` if there is no connection, and the frame is lost.
        let Some(greeting) = greeting else { return };
        let is_duplicated = self.rng.chance(self.conditions.duplication_ppm);
        // A full queue drops the frame.
        let Some(transmitted) = self.links.transmit(start, link, payload.len()) else { return };
        let latency = self.latency(link);
        let earliest = transmitted.end + latency;
        // Each trip of the handshake and the frame itself also take `DELAY_MIN`.
        let ready = earliest + greeting * latency + (1 + greeting) * DELAY_MIN;
        if let Some(sender) = sender {
            self.report_parts(transmitted.start + latency..earliest, link, sender);
        }
        let datagrams = self.datagrams.filter(|_| route == Route::Datagram);
        if let Some(datagrams) = datagrams {
            if self.rng.chance(datagrams.late_copy_ppm) {
                let at = ready + self.rng.between(Duration::ZERO, LATE_COPY_MAX);
                self.push(at..at, link, route, payload.clone());
            }
            if self.rng.chance(datagrams.loss_ppm) {
                return;
            }
        }
        let jitter = datagrams.map_or(Duration::ZERO, |datagrams| datagrams.jitter);
        if is_duplicated {
            let at = self.arrival(ready, link, jitter);
            self.push(earliest..at, link, route, payload.clone());
        }
        let at = self.arrival(ready, link, jitter);
        self.push(earliest..at, link, route, payload);
    }

    /// Makes a payload arrive at `at`, whatever the faults do until then.
    #[cfg(quorate_dev)]
    pub(super) fn post(&mut self, at: Duration, link: (NodeId, NodeId), payload: Payload) {
        self.push(at..at, link, Route::Datagram, payload);
    }

    /// Reports the parts of a frame that takes long to arrive, as the TCP transport does.
    fn report_parts(&mut self, arriving: Range<Duration>, link: (NodeId, NodeId), sender: NodeId) {
        let mut earliest = arriving.start + PARTIAL_FRAME_INTERVAL;
        while earliest < arriving.end {
            // A part cannot arrive during a stall, or before the previous frame.
            let held_until = self.clogged.get(&link).max(self.last.get(&link));
            let at = held_until.map_or(earliest, |until| earliest.max(*until));
            self.push(earliest..at, link, Route::Connection, Payload::Partial { sender });
            earliest += PARTIAL_FRAME_INTERVAL;
        }
    }

    /// Draws the arrival of a packet that could arrive at `ready` on a perfect network.
    fn arrival(&mut self, ready: Duration, link: (NodeId, NodeId), jitter: Duration) -> Duration {
        let mean = DELAY + self.conditions.delay;
        let mut at = ready + self.conditions.distribution.draw(mean, &mut self.rng);
        if let Some(until) = self.clogged.get(&link) {
            at = at.max(*until);
        }
        if self.rng.chance(self.conditions.reordering_ppm) {
            return at + self.rng.within(&self.conditions.held_back);
        }
        // Frames stay in order, as on a TCP connection.
        let last = self.last.entry(link).or_default();
        at = at.max(*last);
        *last = at;
        if !self.conditions.delay.is_zero() {
            self.delayed.insert(link, at);
        }
        if jitter.is_zero() { at } else { at + self.rng.between(Duration::ZERO, jitter) }
    }

    /// Puts a payload in flight. It arrives at `arrival.end`. `arrival.start` is the earliest time
    /// without faults, to which `heal` may bring it forward.
    fn push(
        &mut self,
        arrival: Range<Duration>,
        link: (NodeId, NodeId),
        route: Route,
        payload: Payload,
    ) {
        self.number += 1;
        self.flying.push(Reverse(Packet {
            at: arrival.end,
            number: self.number,
            earliest: arrival.start,
            link,
            needs_connection: route != Route::Datagram,
            payload,
        }));
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.flying.peek().map(|packet| packet.0.at)
    }

    /// Returns the next packet that arrives by `now`. Those in flight on a cut link are lost.
    pub(super) fn arrived(&mut self, now: Duration) -> Option<Packet> {
        loop {
            if self.next_at()? > now {
                return None;
            }
            let Reverse(packet) = self.flying.pop()?;
            // Only a probe is not perishable, because its fate was decided when it was sent.
            if !(self.is_cut(packet.link) && packet.payload.is_perishable()) {
                return Some(packet);
            }
        }
    }

    /// Returns whether a frame sent now would arrive.
    pub(super) fn passes(&self, link: (NodeId, NodeId)) -> bool {
        let is_silent = self.silent.contains(&link.0) || self.silent.contains(&link.1);
        link.0 == link.1 || !(is_silent || self.is_cut(link))
    }

    /// Returns whether any link of a machine is cut, or drops its large frames.
    #[cfg(quorate_dev)]
    pub(super) fn impairs(&self, node: NodeId) -> bool {
        self.lagging.is_some_and(|(lagging, _)| lagging == node)
            || self.isolated.contains(&node)
            || self.cut.keys().any(|&(from, to)| from == node || to == node)
    }

    fn is_cut(&self, (from, to): (NodeId, NodeId)) -> bool {
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        from != to && (is_isolated || self.cut.contains_key(&(from, to)))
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

    /// Cuts links for one fault. Each stays cut until all faults that cut it have called `mend`.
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

    /// Holds back the frames of a link until the given time.
    pub(super) fn clog(&mut self, link: (NodeId, NodeId), until: Duration) {
        let clogged = self.clogged.entry(link).or_default();
        *clogged = until.max(*clogged);
    }

    /// Ends all network faults, and delivers the delayed frames as soon as their links allow.
    pub(super) fn heal(&mut self, now: Duration) {
        let hurry = |Reverse(packet): Reverse<Packet>| {
            Reverse(Packet { at: packet.at.min(packet.earliest.max(now)), ..packet })
        };
        self.flying = self.flying.drain().map(hurry).collect();
        self.isolated.clear();
        self.lagging = None;
        self.cut.clear();
        self.cut_by_hand.clear();
        self.clogged.clear();
        self.delayed.clear();
        self.last.clear();
        // Broken connections are dialed again without waiting for their backoff.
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
/// The longest delay of the second copy of a datagram.
const LATE_COPY_MAX: Duration = Duration::from_secs(5);
/// The interval at which the parts of a slow frame are reported, as in the TCP transport.
const PARTIAL_FRAME_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests;
