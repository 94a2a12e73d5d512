//! Tests of two channels on a bad link, in virtual time.
//!
//! The link has a round trip of 80 ms. `Channel::new` takes an arbitrary token, the size limit of a
//! packet, and the first estimate of the round trip.

use std::collections::{BTreeMap, VecDeque};

use testkit::random::SplitMix;

use super::*;
use crate::base::invariant::assert_detected;

const MILLISECOND: Duration = Duration::from_millis(1);
/// The size limit of a packet, which leaves 1,135 bytes for its segment.
const LIMIT: usize = 1_200;

/// Two channels, of which the first sends `unsent` to the second.
struct Pair {
    now: Duration,
    ends: [Channel; 2],
    unsent: VecDeque<Bytes>,
    delivered: Vec<Bytes>,
    /// Whether the second channel's frames are consumed.
    is_reading: bool,
    /// The packets in flight, by their time of arrival and their number. Each has the index of its
    /// receiver in `ends`.
    flying: BTreeMap<(Duration, u64), (usize, Bytes)>,
    /// The number of packets sent so far, which also keeps the keys of `flying` distinct.
    packets: u64,
    random: SplitMix,
    loss_percent: u64,
    duplicate_percent: u64,
    jitter_us: u64,
    /// The number of packets of one burst that the link takes. It drops the rest, as a short queue
    /// does.
    burst_max: usize,
}

impl Pair {
    fn new(frames: &[Bytes]) -> Self {
        Self {
            now: Duration::ZERO,
            ends: [(); 2].map(|()| Channel::new(7, LIMIT, 80 * MILLISECOND)),
            unsent: frames.iter().cloned().collect(),
            delivered: Vec::new(),
            is_reading: true,
            flying: BTreeMap::new(),
            packets: 0,
            random: SplitMix(1),
            loss_percent: 0,
            duplicate_percent: 0,
            jitter_us: 1_000,
            burst_max: usize::MAX,
        }
    }

    /// Runs until nothing is outstanding, or until `end`.
    fn run(&mut self, end: Duration) {
        while self.now < end {
            while let Some(entry) =
                self.flying.first_entry().filter(|entry| entry.key().0 <= self.now)
            {
                let (to, packet) = entry.remove();
                let Some(Packet::Data { ack, segment, .. }) = Packet::decode(&packet) else {
                    panic!("only data is sent");
                };
                self.ends[to].receive(ack, segment, self.now);
            }
            while self.is_reading {
                let Some(frame) = self.ends[1].next_frame(usize::MAX).unwrap() else { break };
                self.delivered.push(frame);
            }
            let data = self.ends[0].transmit(self.now, || self.unsent.pop_front());
            let acks = self.ends[1].transmit(self.now, || None);
            assert_eq!(self.ends.iter().try_for_each(Channel::check_invariants), Ok(()));
            self.send(1, data);
            self.send(0, acks);
            // Jump to the next arrival or the sender's next timeout.
            let arrival = self.flying.keys().next().map(|(at, _)| *at);
            let Some(next) = arrival.into_iter().chain(self.ends[0].deadline()).min() else {
                return;
            };
            assert!(next > self.now, "the loop would spin");
            self.now = next.max(self.now + MILLISECOND);
        }
    }

    /// Puts a burst of packets on the link to `ends[to]`, with its losses, duplicates and jitter.
    fn send(&mut self, to: usize, packets: Vec<Bytes>) {
        for (position, packet) in packets.into_iter().enumerate() {
            assert!(packet.len() <= LIMIT);
            let copies = 1 + u64::from(self.random.below(100) < self.duplicate_percent);
            for _ in 0..copies {
                self.packets += 1;
                let jitter = Duration::from_micros(self.random.below(self.jitter_us));
                if position < self.burst_max && self.random.below(100) >= self.loss_percent {
                    let arrival = (self.now + 40 * MILLISECOND + jitter, self.packets);
                    self.flying.insert(arrival, (to, packet.clone()));
                }
            }
        }
    }
}

/// Returns `count` distinguishable frames, whose sizes `bytes` computes from their indexes.
fn frames(count: usize, bytes: impl Fn(usize) -> usize) -> Vec<Bytes> {
    (0..count).map(|number| vec![number as u8; bytes(number)].into()).collect()
}

#[test]
fn frames_arrive_once_and_in_order_despite_loss_duplicates_and_reordering() {
    let sent = frames(60, |number| number * 97 % 4_000);
    for seed in 0..20 {
        let mut pair = Pair { random: SplitMix(seed), ..Pair::new(&sent) };
        pair.loss_percent = 25;
        pair.duplicate_percent = 25;
        pair.jitter_us = 100_000;
        pair.run(60_000 * MILLISECOND);
        assert!(pair.delivered == sent, "seed {seed}");
    }
}

#[test]
fn light_loss_does_not_throttle_a_long_link() {
    let sent = frames(4, |_| 1_000_000);
    let mut pair = Pair { loss_percent: 1, ..Pair::new(&sent) };
    pair.run(5_000 * MILLISECOND);
    assert!(pair.delivered == sent);
}

#[test]
fn a_large_frame_passes_a_short_queue_without_flooding_it() {
    let sent = frames(1, |_| 200_000);
    let mut pair = Pair { burst_max: 6, ..Pair::new(&sent) };
    pair.run(10_000 * MILLISECOND);
    assert!(pair.delivered == sent);
    // The retransmissions and acknowledgements may at most triple the number of segments.
    assert!(pair.packets < 3 * 200_000 / 1_135, "{} packets were sent", pair.packets);
}

#[test]
fn a_receiver_that_does_not_read_pauses_the_sender_until_it_does() {
    let sent = frames(1_000, |_| 100);
    let mut pair = Pair { is_reading: false, ..Pair::new(&sent) };
    pair.run(5_000 * MILLISECOND);
    // Each frame is one segment, and `WINDOW_SEGMENTS` segments may be sent and not yet consumed.
    assert_eq!(pair.unsent.len(), sent.len() - WINDOW_SEGMENTS);
    pair.is_reading = true;
    // The acknowledgement that reopens the segment window is lost, so the sender must repeat a
    // segment to get another.
    pair.loss_percent = 100;
    pair.run(6_000 * MILLISECOND);
    pair.loss_percent = 0;
    pair.run(20_000 * MILLISECOND);
    assert!(pair.delivered == sent);
}

#[test]
fn a_frame_above_the_limit_is_refused_before_it_is_complete() {
    let mut pair = Pair { is_reading: false, ..Pair::new(&frames(1, |_| 1 << 20)) };
    pair.run(100 * MILLISECOND);
    assert_eq!(pair.ends[1].next_frame(5_000), Err(FrameTooLong(5_000)));
}

#[test]
fn packets_survive_encoding_and_damaged_ones_are_ignored() {
    let segment = FrameSegment { number: 9, bytes: "data".into(), ends_frame: true };
    // This acknowledges all segments below the first number, and the first and the last of the 255
    // that may follow it.
    let ack = Ack::new(u64::MAX - 300, [u64::MAX - 299, u64::MAX - 45].into_iter());
    for packet in [
        Packet::Open { nonce: 1, bytes_max: 256 },
        Packet::Accept { nonce: 1, bytes_max: PACKET_BYTES_MAX, token: 2 },
        Packet::Close { token: 2 },
        Packet::Data { token: 2, ack, segment: None },
        Packet::Data { token: 2, ack, segment: Some(segment) },
    ] {
        let encoded = packet.encode();
        assert_eq!(Packet::decode(&encoded), Some(packet));
        for position in 0..encoded.len() {
            let mut damaged = encoded.to_vec();
            damaged[position] ^= 1;
            assert_eq!(Packet::decode(&damaged), None);
            assert_eq!(Packet::decode(&encoded[..position]), None);
        }
    }
    // 256 bytes are the lowest size limit that a peer may name.
    assert_eq!(Packet::decode(&Packet::Open { nonce: 1, bytes_max: 255 }.encode()), None);
}

#[test]
fn broken_invariants_are_detected() {
    let valid = || {
        let mut channel = Channel::new(7, LIMIT, MILLISECOND);
        let segment = FrameSegment { number: 1, bytes: "a".into(), ends_frame: true };
        channel.receive(Ack::default(), Some(segment), Duration::ZERO);
        channel
    };
    // Each pair has a part of the expected message, and a corruption of the valid channel.
    assert_detected::<Channel>(
        valid,
        Channel::check_invariants,
        &[
            ("segment 1 is buffered outside", |channel| channel.next = 2),
            ("is buffered outside", |channel| {
                channel.received.insert(WINDOW_SEGMENTS as u64, channel.received[&1].clone());
            }),
        ],
    );
}

#[test]
fn a_packet_above_the_size_limit_is_ignored() {
    for (excess, is_valid) in [(0, true), (1, false)] {
        let bytes = vec![0; PACKET_BYTES_MAX - HEADER_BYTES + excess].into();
        let segment = Some(FrameSegment { number: 0, bytes, ends_frame: true });
        let encoded = Packet::Data { token: 2, ack: Ack::default(), segment }.encode();
        assert_eq!(Packet::decode(&encoded).is_some(), is_valid);
    }
}

/// Sends a frame of one segment at `now`, and returns the number of packets.
fn send_one(channel: &mut Channel, now: Duration) -> usize {
    let mut frame = Some(Bytes::from("a"));
    channel.transmit(now, || frame.take()).len()
}

/// Acknowledges all segments below `next`.
fn acknowledge(channel: &mut Channel, next: u64, now: Duration) {
    channel.receive(Ack::new(next, std::iter::empty()), None, now);
}

#[test]
fn the_timeout_runs_from_the_last_acknowledgement_and_not_from_later_segments() {
    let mut channel = Channel::new(7, LIMIT, 80 * MILLISECOND);
    send_one(&mut channel, Duration::ZERO);
    let deadline = channel.deadline();
    send_one(&mut channel, 50 * MILLISECOND);
    assert_eq!(channel.deadline(), deadline);
    acknowledge(&mut channel, 1, 80 * MILLISECOND);
    assert!(channel.deadline() > deadline);
}

#[test]
fn the_timeout_doubles_up_to_half_a_second() {
    let mut channel = Channel::new(7, LIMIT, 20 * MILLISECOND);
    let mut now = Duration::ZERO;
    send_one(&mut channel, now);
    // The first timeout is the estimate of 20 ms, plus four times its initial deviation of 10 ms.
    for expected in [60, 120, 240, 480, 500, 500] {
        let deadline = channel.deadline().unwrap();
        assert_eq!(deadline - now, expected * MILLISECOND);
        now = deadline;
        assert_eq!(channel.transmit(now, || None).len(), 1);
    }
}

#[test]
fn the_timeout_follows_the_round_trip_and_its_variation() {
    // Returns the timeout after many of these round trips, each of which follows a lost segment.
    // The loss doubles the timeout, and the next measurement must undo that.
    let timeout_after = |round_trips: &[u32]| {
        let mut channel = Channel::new(7, LIMIT, 20 * MILLISECOND);
        let mut now = Duration::ZERO;
        let mut next = 0;
        for &round_trip in round_trips.iter().cycle().take(40) {
            send_one(&mut channel, now);
            now = channel.deadline().unwrap();
            channel.transmit(now, || None);
            acknowledge(&mut channel, next + 1, now);

            send_one(&mut channel, now);
            now += round_trip * MILLISECOND;
            next += 2;
            acknowledge(&mut channel, next, now);
        }
        send_one(&mut channel, now);
        (channel.deadline().unwrap() - now).as_millis()
    };
    // Without variation, the timeout is the round trip and the least margin of 25 ms.
    assert_eq!(timeout_after(&[100]), 125);
    // The mean is 100 ms, and four times the deviation of about 80 ms is added.
    let varying = timeout_after(&[20, 180]);
    assert!((400..500).contains(&varying), "{varying}");
}

#[test]
fn heavy_loss_halves_the_segments_in_flight_and_they_then_grow_slowly() {
    let mut channel = Channel::new(7, LIMIT, 80 * MILLISECOND);
    let burst = |channel: &mut Channel, now| channel.transmit(now, || Some("a".into())).len();
    // The limit starts at 16, and doubles with each round trip until a segment is lost.
    assert_eq!(burst(&mut channel, Duration::ZERO), 16);
    acknowledge(&mut channel, 16, 80 * MILLISECOND);
    assert_eq!(burst(&mut channel, 80 * MILLISECOND), 32);

    // None of the 32 segments is acknowledged before the timeout.
    let now = channel.deadline().unwrap();
    assert_eq!(burst(&mut channel, now), 16);
    acknowledge(&mut channel, 32, now);
    // After a heavy loss, a round trip raises the limit by only an eighth.
    assert_eq!(burst(&mut channel, now), 18);
}
