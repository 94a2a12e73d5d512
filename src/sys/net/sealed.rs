//! The encrypted records of a connection whose ends share a secret (docs/design/frames.md,
//! "Records").
//!
//! Invariants: no byte is returned before its whole record is verified. An idle connection holds no
//! buffer.
//!
//! The content of a record is smaller than Noise allows, because a receiver sees progress only with
//! each complete record, and a slow link must not look silent.

use std::{
    fmt,
    io::{self, IoSlice, Read, Write},
};

use snow::TransportState;

/// The keys and buffers of one connection. Its methods take the non-blocking stream below it.
pub(crate) struct Sealed {
    keys: TransportState,
    /// The bytes that were read from the stream, and not decrypted yet.
    received: Vec<u8>,
    /// The size of the next read. A small one is cheaper to prepare, and suffices for a lone call.
    read_bytes: usize,
    /// The decrypted bytes that did not fit into the caller's buffer.
    opened: Vec<u8>,
    /// The records that the stream has yet to take.
    unsent: Vec<u8>,
}

impl Sealed {
    pub(crate) fn new(keys: TransportState) -> Self {
        let [received, opened, unsent] = Default::default();
        Self { keys, received, read_bytes: READ_BYTES_MIN, opened, unsent }
    }

    /// Returns whether a read would return data without reading from the stream.
    pub(super) fn has_input(&self) -> bool {
        !self.opened.is_empty() || first_record(&self.received).is_some()
    }

    /// Returns decrypted data, and reads from `stream` until there is some.
    pub(crate) fn read(&mut self, stream: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.has_input() {
            // The lengths of frames reveal a truncated message, so the end needs no record.
            if self.receive(stream)? == 0 {
                return Ok(0);
            }
        }

        let mut filled = move_front(&mut self.opened, buffer);
        let mut consumed = 0;
        while let Some(record) = first_record(&self.received[consumed..]) {
            let room = &mut buffer[filled..];
            if room.is_empty() {
                break;
            }
            consumed += PREFIX_BYTES + record.len();
            if room.len() >= record.len() {
                filled += open(&mut self.keys, record, room)?;
            } else {
                let mut whole = vec![0; record.len()];
                let length = open(&mut self.keys, record, &mut whole)?;
                whole.truncate(length);
                self.opened = whole;
                filled += move_front(&mut self.opened, room);
            }
        }
        remove_front(&mut self.received, consumed);
        Ok(filled)
    }

    /// Reads from `stream` once.
    fn receive(&mut self, stream: &mut impl Read) -> io::Result<usize> {
        let start = self.received.len();
        self.received.resize(start + self.read_bytes, 0);
        let result = stream.read(&mut self.received[start..]);
        let count = *result.as_ref().unwrap_or(&0);
        self.received.truncate(start + count);
        self.read_bytes = (4 * count).clamp(READ_BYTES_MIN, BATCH_BYTES);
        if count == 0 {
            self.received.shrink_to_fit();
        }
        result
    }

    /// Encrypts the start of `slices`, and sends what `stream` accepts. Returns the number of bytes
    /// that were taken, of which [`flush`](Self::flush) must send the rest.
    pub(crate) fn write(
        &mut self,
        stream: &mut impl Write,
        slices: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        self.flush(stream)?;
        if !self.unsent.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let parts = slices.iter().flat_map(|slice| slice.chunks(RECORD_BYTES_MAX));
        // The size is known in advance, so that the buffer need not be moved while it grows.
        let mut size = 0;
        let mut count = 0;
        for part in parts.clone() {
            size += PREFIX_BYTES + part.len() + TAG_BYTES;
            count += 1;
            if size >= BATCH_BYTES {
                break;
            }
        }
        self.unsent.reserve_exact(size);
        let mut taken = 0;
        for part in parts.take(count) {
            self.seal(part)?;
            taken += part.len();
        }
        self.flush(stream)?;
        Ok(taken)
    }

    /// Appends the record for `part` to the unsent bytes.
    fn seal(&mut self, part: &[u8]) -> io::Result<()> {
        let length = part.len() + TAG_BYTES;
        self.unsent.extend(u16::try_from(length).expect("a part fits a record").to_be_bytes());
        let start = self.unsent.len();
        self.unsent.resize(start + length, 0);
        self.keys.write_message(part, &mut self.unsent[start..]).map_err(io::Error::other)?;
        if self.keys.sending_nonce().is_multiple_of(RECORDS_PER_KEY) {
            self.keys.rekey_outgoing();
        }
        Ok(())
    }

    /// Sends the waiting records until `stream` would block.
    pub(crate) fn flush(&mut self, stream: &mut impl Write) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match stream.write(&self.unsent) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => remove_front(&mut self.unsent, count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The decrypted bytes can hold passwords.
        f.debug_struct("Sealed").finish_non_exhaustive()
    }
}

/// Returns the first record of `bytes` without its prefix, if it is complete.
fn first_record(bytes: &[u8]) -> Option<&[u8]> {
    let (prefix, rest) = bytes.split_first_chunk::<PREFIX_BYTES>()?;
    rest.get(..usize::from(u16::from_be_bytes(*prefix)))
}

/// Verifies and decrypts `record`. Returns the length of its content.
fn open(keys: &mut TransportState, record: &[u8], content: &mut [u8]) -> io::Result<usize> {
    // No sender writes an empty record, which the caller would take for the end of the stream.
    let length = keys.read_message(record, content).ok().filter(|length| *length > 0);
    let length = length.ok_or_else(|| {
        let why = "an encrypted record was changed in transit: check the network path";
        io::Error::new(io::ErrorKind::InvalidData, why)
    })?;
    if keys.receiving_nonce().is_multiple_of(RECORDS_PER_KEY) {
        keys.rekey_incoming();
    }
    Ok(length)
}

/// Moves as many bytes as fit from the front of `from` to `to`, and returns their number.
fn move_front(from: &mut Vec<u8>, to: &mut [u8]) -> usize {
    let count = from.len().min(to.len());
    to[..count].copy_from_slice(&from[..count]);
    remove_front(from, count);
    count
}

/// Removes the first `count` bytes, and frees the buffer if those were all.
fn remove_front(bytes: &mut Vec<u8>, count: usize) {
    if count == bytes.len() {
        *bytes = Vec::new();
    } else {
        bytes.drain(..count);
    }
}

const PREFIX_BYTES: usize = 2;
/// The size of the authentication tag of AES-GCM.
pub(crate) const TAG_BYTES: usize = 16;
/// The largest content of a record. A slow link shows progress only with each complete record.
const RECORD_BYTES_MAX: usize = 16 << 10;
/// The size of a large read, and that at which a write takes no further records.
const BATCH_BYTES: usize = 64 << 10;
const READ_BYTES_MIN: usize = 1 << 10;
/// The records after which a direction changes its key. They have at most 1 GiB, far below the
/// amount that AES-GCM can safely encrypt with one key.
const RECORDS_PER_KEY: u64 = 1 << 16;

#[cfg(test)]
mod tests;
