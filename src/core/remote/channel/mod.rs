//! Reliable connections between clients and members, over a transport that may lose, duplicate and
//! reorder messages (docs/design/remote.md, "Over a message transport").
//!
//! This file has the receiving half of a [`Channel`], and `sender` the sending half. `client` opens
//! a client's channels, and `driver::server::channels` accepts them on a member.
//!
//! Invariants: each frame is delivered at most once, and in order. No packet exceeds the size
//! limit. At most [`WINDOW_SEGMENTS`] segments and one incomplete frame are buffered in each
//! direction. The order is asserted in `next_frame`, the size is asserted in `encode`, and the
//! buffers are checked by `check_invariants`.
//!
//! An acknowledgement has a bitmap of the next 256 segments, so only a lost one is sent again. The
//! limit on the segments in flight shrinks only after heavy loss, which means that a queue has
//! overflowed. Occasional loss must not throttle the connection to a distant peer.

mod client;
mod packet;
mod sender;
#[cfg(test)]
mod tests;

use std::{mem, time::Duration};

use bytes::Bytes;
use thiserror::Error;

pub(crate) use self::{client::ClientChannels, packet::Packet};
use self::{
    packet::{Ack, FrameSegment, HEADER_BYTES, PACKET_BYTES_MAX, WINDOW_SEGMENTS},
    sender::Sender,
};
use crate::base::collections::SlabMap;
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::ensure;

/// One end of an established connection.
#[derive(Debug)]
pub(crate) struct Channel {
    /// The number by which the member identifies the channel. Every packet carries it.
    token: u64,
    sender: Sender,
    /// The first segment that has not been consumed.
    next: u64,
    /// The received segments from `next` on.
    received: SlabMap<u64, FrameSegment>,
    /// The consumed part of an incomplete frame.
    frame: Vec<u8>,
    /// Whether an acknowledgement must be sent, even if there is no segment to carry it.
    owes_ack: bool,
}

/// The error for a frame that exceeds the receiver's limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("a frame exceeds the limit of {0} bytes")]
pub(crate) struct FrameTooLong(usize);

impl Channel {
    /// Creates a channel whose packets have at most `bytes_max` bytes. `round_trip` is the estimate
    /// until the first measurement.
    pub(crate) fn new(token: u64, bytes_max: usize, round_trip: Duration) -> Self {
        Self {
            token,
            sender: Sender::new(bytes_max.min(PACKET_BYTES_MAX) - HEADER_BYTES, round_trip),
            next: 0,
            received: SlabMap::new(),
            frame: Vec::new(),
            owes_ack: false,
        }
    }

    /// Processes the contents of a data packet.
    pub(crate) fn receive(&mut self, ack: Ack, segment: Option<FrameSegment>, now: Duration) {
        self.sender.acknowledge(&ack, now);
        let Some(segment) = segment else { return };
        // A duplicate is acknowledged too, because the earlier acknowledgement may have been lost.
        self.owes_ack = true;
        if (self.next..self.next + WINDOW_SEGMENTS as u64).contains(&segment.number) {
            self.received.insert(segment.number, segment);
        }
    }

    /// Returns the next complete frame. The peer has to pause if this is not called.
    pub(crate) fn next_frame(&mut self, bytes_max: usize) -> Result<Option<Bytes>, FrameTooLong> {
        while let Some(segment) = self.received.remove(&self.next) {
            debug_assert_eq!(segment.number, self.next, "a segment is consumed out of order");
            self.next += 1;
            // The segment window has moved, and the peer may be waiting for that.
            self.owes_ack = true;
            if self.frame.len() + segment.bytes.len() > bytes_max {
                return Err(FrameTooLong(bytes_max));
            }
            self.frame.extend_from_slice(&segment.bytes);
            if segment.ends_frame {
                return Ok(Some(mem::take(&mut self.frame).into()));
            }
        }
        Ok(None)
    }

    /// Returns the packets that are due. The closure `next_frame` supplies the next frame to send.
    /// It is called only when that frame can begin at once, so that waiting messages stay with the
    /// caller, where urgent ones can pass them.
    pub(crate) fn transmit(
        &mut self,
        now: Duration,
        next_frame: impl FnMut() -> Option<Bytes>,
    ) -> Vec<Bytes> {
        let segments = self.sender.transmit(now, next_frame);
        let owes_ack = mem::take(&mut self.owes_ack);
        let ack = Ack::new(self.next, self.received.keys().copied());
        // Every segment carries the acknowledgement, so only an idle sender needs a packet for it.
        if owes_ack && segments.is_empty() {
            return vec![self.encode(ack, None)];
        }
        segments.into_iter().map(|segment| self.encode(ack, Some(segment))).collect()
    }

    fn encode(&self, ack: Ack, segment: Option<FrameSegment>) -> Bytes {
        let packet = Packet::Data { token: self.token, ack, segment }.encode();
        let bytes_max = self.sender.segment_bytes + HEADER_BYTES;
        debug_assert!(packet.len() <= bytes_max, "a packet exceeds {bytes_max} bytes");
        packet
    }

    /// Returns whether [`next_frame`](Self::next_frame) would consume a segment.
    pub(crate) fn is_readable(&self) -> bool {
        self.received.contains_key(&self.next)
    }

    /// Returns the time of the next retransmission, if any segment is outstanding.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.sender.deadline()
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let window = self.next..self.next + WINDOW_SEGMENTS as u64;
        let ends =
            self.received.first_key_value().into_iter().chain(self.received.iter().next_back());
        for (number, _) in ends {
            ensure!(window.contains(number), "segment {number} is buffered outside {window:?}");
        }
        self.sender.check_invariants()
    }
}
