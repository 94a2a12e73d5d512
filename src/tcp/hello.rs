//! The first bytes of a connection: who dials whom, and the answer.
//!
//! A pure codec of fixed size. It knows no socket.
//!
//! ```text
//! hello    0 4 magic "QRTH"  4 2 version  6 2 flags (1: the dialing side takes frames, too;
//!                                                 2: it can prove that it knows the secret,
//!                                                 4: it is a client, and no member)
//!          8 16 cluster     24 8 from     32 8 to
//!         40 4 CRC32C of bytes 0..40
//! welcome  0 4 magic "QRTW"  4 2 version  6 2 code (0: go on)     8 8 who answers
//!         16 4 CRC32C of bytes 0..16                     all numbers little-endian
//! ```

use std::fmt;

use bytes::{Buf, BufMut};
use thiserror::Error;

use super::discovery::ANY_NODE;
use crate::id::{ClusterId, NodeId};

/// What the dialing side says first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hello {
    pub(crate) cluster: ClusterId,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    /// Whether the dialing side takes frames on this connection: release 0.1 does not.
    pub(crate) hears: bool,
    /// Whether it answers a challenge: see `secret`.
    pub(crate) proves: bool,
    /// Whether it is a member, and no client of any.
    pub(crate) serves: bool,
}

impl Hello {
    pub(super) fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        let mut out = &mut bytes[..];
        out.put_slice(HELLO_MAGIC);
        out.put_u16_le(STREAM_VERSION);
        let flags = [self.hears, self.proves, !self.serves];
        out.put_u16_le(flags.iter().rev().fold(0, |sum, it| sum << 1 | u16::from(*it)));
        out.put_slice(self.cluster.as_bytes());
        out.put_u64_le(self.from.as_u64());
        out.put_u64_le(self.to.as_u64());
        framed(&mut bytes);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Self, TcpRefusal> {
        let mut rest = unframed(bytes, HELLO_MAGIC)?;
        let flags = rest.get_u16_le();
        let [hears, proves, asks] = [1, 2, 4].map(|flag| flags & flag != 0);
        let mut cluster = [0; 16];
        rest.copy_to_slice(&mut cluster);
        let from = NodeId::new(rest.get_u64_le()).ok_or(TcpRefusal::Garbage)?;
        let to = NodeId::new(rest.get_u64_le()).ok_or(TcpRefusal::Garbage)?;
        let cluster = ClusterId::from_bytes(cluster);
        Ok(Self { cluster, from, to, hears, proves, serves: !asks })
    }

    /// Whether the member `id` of `cluster` listens to this; to a question if it `answers` any.
    pub(super) fn check(
        &self,
        cluster: ClusterId,
        id: NodeId,
        answers: bool,
    ) -> Result<(), TcpRefusal> {
        if !self.serves {
            return Ok(());
        }
        if self.cluster != cluster {
            return Err(TcpRefusal::OtherCluster);
        }
        if self.to == ANY_NODE && answers {
            return Ok(());
        }
        if self.to != id {
            return Err(TcpRefusal::OtherReceiver);
        }
        if self.from == id {
            return Err(TcpRefusal::Itself);
        }
        Ok(())
    }
}

/// What the listening side answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Welcome {
    pub(super) from: NodeId,
    pub(super) verdict: Result<(), TcpRefusal>,
}

impl Welcome {
    pub(super) fn encode(&self) -> [u8; WELCOME_BYTES] {
        let mut bytes = [0; WELCOME_BYTES];
        let mut out = &mut bytes[..];
        out.put_slice(WELCOME_MAGIC);
        out.put_u16_le(STREAM_VERSION);
        out.put_u16_le(self.verdict.err().map_or(0, TcpRefusal::code));
        out.put_u64_le(self.from.as_u64());
        framed(&mut bytes);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; WELCOME_BYTES]) -> Result<Self, TcpRefusal> {
        let mut rest = unframed(bytes, WELCOME_MAGIC)?;
        let verdict = match rest.get_u16_le() {
            0 => Ok(()),
            code => Err(TcpRefusal::from_code(code)),
        };
        let from = NodeId::new(rest.get_u64_le()).ok_or(TcpRefusal::Garbage)?;
        Ok(Self { from, verdict })
    }
}

/// Why a connection is closed before its first frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Error)]
#[non_exhaustive]
pub enum TcpRefusal {
    /// The first bytes are not those of a member of any cluster.
    #[error("the first bytes are not a member's hello")]
    Garbage,
    /// The other side speaks another version of the protocol.
    #[error("the other side speaks another version of the stream protocol")]
    Version,
    /// The hello's checksum does not match.
    #[error("the hello's checksum does not match")]
    Checksum,
    /// The other side belongs to another cluster.
    #[error("the other side belongs to another cluster")]
    OtherCluster,
    /// The connection was meant for another member: an address is out of date.
    #[error("the connection was meant for another member")]
    OtherReceiver,
    /// The sender has the receiver's own id: an address points back, or an id is used twice.
    #[error("the sender has the receiver's own id")]
    Itself,
    /// No whole hello came before the deadline.
    #[error("no whole hello came before the deadline")]
    Late,
    /// As many connections as allowed are open.
    #[error("as many connections as allowed are open")]
    Full,
    /// The other side does not prove that it knows the secret.
    #[error("the other side does not prove that it knows the cluster's secret")]
    Unproven,
    /// The other side speaks in the clear, and only TLS is taken.
    #[error("the other side speaks in the clear, and only TLS is taken")]
    Clear,
    /// The other side has no certificate of a member.
    #[error("the other side has no certificate of a member of this cluster")]
    Untrusted,
}

impl TcpRefusal {
    fn code(self) -> u16 {
        match self {
            Self::Garbage => 1,
            Self::Version => 2,
            Self::Checksum => 3,
            Self::OtherCluster => 4,
            Self::OtherReceiver => 5,
            Self::Itself => 6,
            Self::Late => 7,
            Self::Full => 8,
            Self::Unproven => 9,
            Self::Clear => 10,
            Self::Untrusted => 11,
        }
    }

    /// What to do about it, in the log of the side that refuses.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Garbage | Self::Checksum | Self::Late => {
                "this port is for members, and clients have one of their own"
            }
            Self::Version => "run releases that work together",
            Self::OtherCluster => "give all members the same cluster, and their own addresses",
            Self::OtherReceiver | Self::Itself => "correct the addresses of the members",
            Self::Full => "see who opens so many connections, and the limit of open files",
            Self::Unproven => "give all members the same secret",
            Self::Clear => "give all members certificates",
            Self::Untrusted => "give all members certificates of this cluster",
        }
    }

    fn from_code(code: u16) -> Self {
        match code {
            2 => Self::Version,
            3 => Self::Checksum,
            4 => Self::OtherCluster,
            5 => Self::OtherReceiver,
            6 => Self::Itself,
            7 => Self::Late,
            8 => Self::Full,
            9 => Self::Unproven,
            10 => Self::Clear,
            11 => Self::Untrusted,
            _ => Self::Garbage,
        }
    }
}

impl fmt::Display for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from {} to {} of {}", self.from, self.to, self.cluster)
    }
}

/// Writes the checksum of everything before it into the last four bytes.
pub(super) fn framed(bytes: &mut [u8]) {
    let (head, tail) = bytes.split_at_mut(bytes.len() - 4);
    tail.copy_from_slice(&crc32c::crc32c(head).to_le_bytes());
}

/// The bytes after the version, once magic, version and checksum are right.
pub(super) fn unframed<'a>(bytes: &'a [u8], magic: &[u8; 4]) -> Result<&'a [u8], TcpRefusal> {
    let (head, tail) = bytes.split_at(bytes.len() - 4);
    if head[..4] != magic[..] {
        return Err(TcpRefusal::Garbage);
    }
    if head[4..6] != STREAM_VERSION.to_le_bytes() {
        return Err(TcpRefusal::Version);
    }
    if crc32c::crc32c(head).to_le_bytes() != tail {
        return Err(TcpRefusal::Checksum);
    }
    Ok(&head[6..])
}

pub(super) const HELLO_BYTES: usize = 44;
pub(super) const WELCOME_BYTES: usize = 20;
/// The version of the stream protocol: hello, welcome, prefixes, probes.
const STREAM_VERSION: u16 = 1;
const HELLO_MAGIC: &[u8; 4] = b"QRTH";
const WELCOME_MAGIC: &[u8; 4] = b"QRTW";

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).expect("tests use small ids")
    }

    fn hello() -> Hello {
        Hello {
            cluster: ClusterId::named("a"),
            from: node(1),
            to: node(2),
            hears: true,
            proves: true,
            serves: true,
        }
    }

    #[test]
    fn round_trips() {
        assert_eq!(Hello::decode(&hello().encode()), Ok(hello()));
        let asks = Hello { serves: false, hears: false, ..hello() };
        assert_eq!(Hello::decode(&asks.encode()), Ok(asks));
        for verdict in [Ok(()), Err(TcpRefusal::OtherCluster), Err(TcpRefusal::Full)] {
            let welcome = Welcome { from: node(9), verdict };
            assert_eq!(Welcome::decode(&welcome.encode()), Ok(welcome));
        }
    }

    #[test]
    fn every_flipped_bit_is_refused() {
        let good = hello().encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Hello::decode(&bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn says_whom_it_listens_to() {
        let cluster = ClusterId::named("a");
        let check = |hello: Hello, cluster, id| hello.check(cluster, id, false);
        assert_eq!(check(hello(), cluster, node(2)), Ok(()));
        let other = ClusterId::named("b");
        assert_eq!(check(hello(), other, node(2)), Err(TcpRefusal::OtherCluster));
        assert_eq!(check(hello(), cluster, node(3)), Err(TcpRefusal::OtherReceiver));
        let echo = Hello { from: node(2), ..hello() };
        assert_eq!(check(echo, cluster, node(2)), Err(TcpRefusal::Itself));
        let probe_request = Hello { to: ANY_NODE, ..echo };
        assert_eq!(probe_request.check(cluster, node(2), true), Ok(()));
        assert_eq!(check(probe_request, cluster, node(2)), Err(TcpRefusal::OtherReceiver));
    }

    #[test]
    fn codes_are_their_own() {
        for code in 1..=11 {
            assert_eq!(TcpRefusal::from_code(code).code(), code);
        }
    }
}
