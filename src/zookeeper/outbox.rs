//! A connection's output buffer of length-prefixed packets. Large data is not copied.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::zookeeper::{
    code::ErrorCode,
    jute::Jute,
    record::{ReplyHeader, StatRecord},
};

/// The unsent output: first the `chunks`, and then the `tail`.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Large data that is shared with the tree, and the former tails that precede it.
    chunks: VecDeque<Bytes>,
    /// The buffer to which new packets are appended.
    tail: Vec<u8>,
    /// Bytes already sent from the first chunk, or from the tail if there are no chunks.
    sent: usize,
    /// The total number of unsent bytes.
    unsent_bytes: usize,
}

impl Outbox {
    /// Queues a packet with a length prefix.
    pub(super) fn packet(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.tail.len();
        // The 4-byte prefix is filled in once the length is known.
        self.tail.extend_from_slice(&[0; 4]);
        write(&mut self.tail);
        let length = self.tail.len() - start - 4;
        let prefix = i32::try_from(length).unwrap_or(i32::MAX);
        self.tail[start..start + 4].copy_from_slice(&prefix.to_be_bytes());
        self.unsent_bytes += length + 4;
    }

    /// Queues bytes without a length prefix.
    pub(super) fn raw(&mut self, bytes: Bytes) {
        self.unsent_bytes += bytes.len();
        let former_tail = std::mem::take(&mut self.tail);
        let chunks =
            [Bytes::from(former_tail), bytes].into_iter().filter(|chunk| !chunk.is_empty());
        self.chunks.extend(chunks);
    }

    /// Queues the response to the request that the client has numbered `xid`. `zxid` is the highest
    /// one that the connection has seen, including that of this response.
    pub(super) fn reply(
        &mut self,
        (xid, zxid): (i32, i64),
        code: ErrorCode,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        self.packet(|out| {
            ReplyHeader { xid, zxid, err: code.number() }.write(out);
            body(out);
        });
    }

    /// Queues a response with a znode's data and stat, such as that to `getData`. `None` is
    /// ZooKeeper's null data. Small data is copied, and large data becomes a chunk of its own.
    pub(super) fn node(
        &mut self,
        (xid, zxid): (i32, i64),
        data: Option<&Bytes>,
        stat: &StatRecord,
    ) {
        let Some(data) = data.filter(|data| data.len() >= SHARED_BYTES_MIN) else {
            return self.reply((xid, zxid), ErrorCode::Ok, |out| {
                data.map(|data| &data[..]).write(out);
                stat.write(out);
            });
        };
        // The packet has a header, the length of the data, the data and the stat. The header and
        // the stat have fixed sizes.
        let length = HEADER_BYTES + 4 + data.len() + StatRecord::BYTES_MIN;
        i32::try_from(length).unwrap_or(i32::MAX).write(&mut self.tail);
        ReplyHeader { xid, zxid, err: 0 }.write(&mut self.tail);
        i32::try_from(data.len()).unwrap_or(i32::MAX).write(&mut self.tail);
        let former_tail = std::mem::take(&mut self.tail);
        // `sent` stays valid: if it referred to the tail, that is now the first chunk.
        self.chunks.push_back(Bytes::from(former_tail));
        self.chunks.push_back(data.clone());
        stat.write(&mut self.tail);
        self.unsent_bytes += length + 4;
    }

    /// Returns the next bytes to send, which are empty if nothing is queued.
    pub(super) fn front(&self) -> &[u8] {
        let first = self.chunks.front().map_or(&self.tail[..], |chunk| &chunk[..]);
        first.get(self.sent..).unwrap_or_default()
    }

    /// Records that the first `bytes` bytes that `front` has returned were sent.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.sent += bytes;
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        match self.chunks.front() {
            Some(chunk) if self.sent >= chunk.len() => {
                self.sent = 0;
                self.chunks.pop_front();
            }
            None if self.sent >= self.tail.len() => {
                self.sent = 0;
                self.tail.clear();
                self.tail.shrink_to(TAIL_BYTES_KEPT);
            }
            // The tail of a busy connection may never become empty, so drop its sent part. Waiting
            // until that part is the larger half keeps the cost of moving the rest low.
            None if self.sent > TAIL_BYTES_KEPT && self.sent > self.tail.len() / 2 => {
                self.tail.drain(..self.sent);
                self.sent = 0;
            }
            _ => {}
        }
    }

    /// Returns the number of unsent bytes.
    pub(super) fn len(&self) -> usize {
        self.unsent_bytes
    }
}

/// Data of at least this size is shared with the tree instead of copied.
const SHARED_BYTES_MIN: usize = 8 << 10;
const HEADER_BYTES: usize = ReplyHeader::BYTES_MIN;
/// The capacity that an empty tail retains.
const TAIL_BYTES_KEPT: usize = 64 << 10;
