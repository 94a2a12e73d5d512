//! The TLS state of a client's connection.

use std::{io, iter};

use crate::{sys::net::Stream, zookeeper::SecurePort};

/// The progress of a connection towards TLS, and within it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientTls {
    /// The client does not use TLS.
    Plain,
    /// The port takes both TLS and plaintext clients, and this one has sent nothing yet.
    Undecided,
    /// The client uses TLS, and its certificate has not been examined yet.
    Uncertified,
    /// The handshake is complete, and the subject of any certificate has become an identity.
    Certified(PacketCursor),
}

/// The position of the next output within a packet of ZooKeeper's protocol.
///
/// Each packet must end a TLS record. The Python client kazoo reads one packet whenever its socket
/// is readable, and would not notice a second packet in a record that it has already decrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct PacketCursor {
    /// The unsent bytes of a packet whose beginning has been sent.
    left: usize,
}

impl ClientTls {
    /// Begins the handshake on `stream`.
    pub(super) fn accept(stream: &mut Stream, port: &SecurePort) -> io::Result<Self> {
        // With `takes_anybody`, a client needs no certificate.
        let session = port.certificates.accept(port.takes_anybody).map_err(io::Error::other)?;
        stream.secure(session);
        Ok(Self::Uncertified)
    }

    /// Tells a TLS client from a plaintext one, once the first byte has arrived.
    pub(super) fn detect(stream: &mut Stream, port: &SecurePort) -> io::Result<Self> {
        match stream.first_byte()? {
            None => Ok(Self::Undecided),
            Some(HANDSHAKE_RECORD) => Self::accept(stream, port),
            Some(_) => Ok(Self::Plain),
        }
    }
}

impl PacketCursor {
    /// Writes as much of `output` as the stream accepts, and returns the number of bytes written.
    pub(super) fn write(&mut self, stream: &mut Stream, output: &[u8]) -> io::Result<usize> {
        let count = stream.write_records(self.parts(output))?;
        self.advance(output, count);
        Ok(count)
    }

    /// Splits `output` at the ends of packets.
    fn parts(self, mut output: &[u8]) -> impl Iterator<Item = &[u8]> {
        let mut left = self.left;
        iter::from_fn(move || {
            // The first part may be the rest of a packet that has been begun.
            let length = if left > 0 { left } else { packet_bytes(output) };
            let (part, rest) = output.split_at(length.min(output.len()));
            left = 0;
            output = rest;
            (!part.is_empty()).then_some(part)
        })
    }

    /// Moves the cursor past the first `count` bytes of `output`.
    fn advance(&mut self, output: &[u8], count: usize) {
        let mut end = self.left;
        while end < count {
            end += packet_bytes(&output[end..]);
        }
        self.left = end - count;
    }
}

/// Returns the size of the packet at the start of `output`, including its 4-byte length prefix.
///
/// The response to a four-letter word is plain text without a prefix. The result is then arbitrary,
/// which is harmless, because that text may be split anywhere.
fn packet_bytes(output: &[u8]) -> usize {
    let length = output.first_chunk().map(|prefix| i32::from_be_bytes(*prefix));
    length.map_or(output.len(), |length| usize::try_from(length).unwrap_or(0) + 4)
}

/// The first byte from a TLS client. A plaintext client starts with 0, the high byte of a length,
/// or with the lowercase letter of a four-letter word.
const HANDSHAKE_RECORD: u8 = 0x16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_with_packets_wherever_a_write_has_stopped() {
        let packet = |length: u8| [&[0, 0, 0, length][..], &vec![0xff; length.into()]].concat();
        let output = [packet(3), packet(0), packet(9)].concat();
        // The offsets at which the packets end. Each has a 4-byte prefix before its content.
        let ends = [7, 11, 24];
        // Two writes stop at the offsets `first` and `second`.
        for first in 0..output.len() {
            for second in first..output.len() {
                let mut cursor = PacketCursor::default();
                cursor.advance(&output, first);
                cursor.advance(&output[first..], second - first);
                let found = cursor.parts(&output[second..]).scan(second, |end, part| {
                    *end += part.len();
                    Some(*end)
                });
                assert!(found.eq(ends.into_iter().filter(|end| *end > second)), "{first} {second}");
            }
        }
    }
}
