//! The hello that opens a connection, and the welcome that answers it (docs/design/frames.md,
//! "Over TCP").
//!
//! Both messages have a fixed size. This module performs no I/O.

use std::fmt;

use bytes::{Buf, BufMut};
use thiserror::Error;

use crate::base::id::{ClusterId, NodeId};

/// The initiator's first message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hello {
    pub(crate) cluster: ClusterId,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    /// Whether the responder may send frames back on this connection, as it does if it has no
    /// address for the initiator.
    pub(crate) accepts_frames: bool,
    /// Whether the initiator can prove a secret.
    pub(crate) has_secret: bool,
    /// Whether the initiator has certificates, even if this connection omits TLS.
    pub(crate) has_certificates: bool,
    /// Whether the initiator is a member rather than a remote client.
    pub(crate) is_member: bool,
}

impl Hello {
    pub(super) fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        let mut out = &mut bytes[..];
        out.put_slice(HELLO_MAGIC);
        out.put_u16_le(STREAM_VERSION);
        out.put_u16_le(self.flags());
        out.put_slice(self.cluster.as_bytes());
        out.put_u64_le(self.from.as_u64());
        out.put_u64_le(self.to.as_u64());
        write_checksum(&mut bytes);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Self, TcpRefusal> {
        let mut rest = verified_body(bytes, HELLO_MAGIC)?;
        let flags = rest.get_u16_le();
        let has_secret = flags & FLAG_HAS_SECRET != 0;
        // A release before 0.10 offers a proof after which nothing is encrypted.
        if has_secret && flags & FLAG_NOISE == 0 {
            return Err(TcpRefusal::Unproven);
        }
        let mut cluster = [0; 16];
        rest.copy_to_slice(&mut cluster);
        let from = NodeId::new(rest.get_u64_le()).ok_or(TcpRefusal::Garbage)?;
        let to = NodeId::new(rest.get_u64_le()).ok_or(TcpRefusal::Garbage)?;
        let cluster = ClusterId::from_bytes(cluster);
        Ok(Self {
            cluster,
            from,
            to,
            accepts_frames: flags & FLAG_ACCEPTS_FRAMES != 0,
            has_secret,
            has_certificates: flags & FLAG_HAS_CERTIFICATES != 0,
            is_member: flags & FLAG_CLIENT == 0,
        })
    }

    fn flags(&self) -> u16 {
        let mut flags = 0;
        if self.accepts_frames {
            flags |= FLAG_ACCEPTS_FRAMES;
        }
        if self.has_secret {
            flags |= FLAG_HAS_SECRET | FLAG_NOISE;
        }
        if self.has_certificates {
            flags |= FLAG_HAS_CERTIFICATES;
        }
        if !self.is_member {
            flags |= FLAG_CLIENT;
        }
        flags
    }

    /// Checks that member `id` of `cluster` accepts this hello. `discovery` is the placeholder id
    /// to which discovery requests are addressed, or `None` if such requests are not accepted.
    pub(super) fn check(
        &self,
        cluster: ClusterId,
        id: NodeId,
        discovery: Option<NodeId>,
    ) -> Result<(), TcpRefusal> {
        // The hello of a remote client names neither a cluster nor a member.
        if !self.is_member {
            return Ok(());
        }
        if self.cluster != cluster {
            return Err(TcpRefusal::OtherCluster);
        }
        // A discovery request is sent to an address whose member is unknown, and may come from this
        // member itself.
        if Some(self.to) == discovery {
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

/// The responder's reply to a hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Welcome {
    /// The id of the responder.
    pub(super) from: NodeId,
    /// Whether the connection is accepted, or else the reason for the refusal.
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
        write_checksum(&mut bytes);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; WELCOME_BYTES]) -> Result<Self, TcpRefusal> {
        let mut rest = verified_body(bytes, WELCOME_MAGIC)?;
        let verdict = match rest.get_u16_le() {
            0 => Ok(()),
            code => Err(TcpRefusal::from_code(code)),
        };
        let from = NodeId::new(rest.get_u64_le()).ok_or(TcpRefusal::Garbage)?;
        Ok(Self { from, verdict })
    }
}

/// The reason for which a connection is closed before its first frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Error)]
#[non_exhaustive]
pub enum TcpRefusal {
    /// The first bytes are not a valid handshake message. The other side usually speaks another
    /// protocol, such as ZooKeeper's: point it at the right port. It may also use TLS while this
    /// member has no certificates.
    #[error("the first bytes are not a quorate handshake")]
    Garbage,
    /// The peer uses a different protocol version. Run a compatible release on both sides.
    #[error("the peer uses an incompatible protocol version")]
    Version,
    /// The hello's checksum does not match. If this recurs, check the network path, including any
    /// proxy.
    #[error("the handshake checksum does not match")]
    Checksum,
    /// The peer belongs to another cluster. Use the same cluster name on all members, or correct
    /// the address.
    #[error("the peer belongs to another cluster")]
    OtherCluster,
    /// The connection was meant for another member: an address is out of date. Correct the list of
    /// peers.
    #[error("the connection was meant for another member")]
    OtherReceiver,
    /// The sender has the receiver's id: a member dials itself, or two members share an id. Correct
    /// the list of peers.
    #[error("the sender has the receiver's own id")]
    Itself,
    /// The handshake did not complete in time. Check that the other side is a quorate member or
    /// client, and that it is not overloaded.
    #[doc(alias = "timeout")]
    #[error("the handshake timed out")]
    Late,
    /// A connection limit is reached. Find the source of the connections, or raise the limits in
    /// [`TcpOptions`](super::TcpOptions) and the limit of open files.
    #[error("the connection limit is reached")]
    Full,
    /// The peer did not authenticate with the cluster secret, or is a client without credentials at
    /// an address that requires them. Give all members the same secret, and each client a secret
    /// that they accept.
    #[doc(alias = "unauthenticated")]
    #[error(
        "the connection was not authenticated: the secret is missing or wrong, or the member takes \
         clients without credentials only at other addresses"
    )]
    Unproven,
    /// The peer connected without TLS, but TLS is required. Give the peer a certificate.
    #[doc(alias = "plaintext")]
    #[error("the connection is unencrypted, but only TLS is taken on this port")]
    Clear,
    /// The TLS handshake failed, or the peer's certificate is not that of a member. Check that the
    /// certificate has not expired, is from a trusted CA, and has the name `member.CLUSTER`.
    #[error("no valid member certificate for this cluster was presented")]
    Untrusted,
    /// The member has neither a secret nor certificates, and the peer runs as another user of the
    /// machine, other than root. Give the member [a secret](crate::manual::securing#a-secret), and
    /// the peer one that it accepts.
    #[error(
        "a member without a secret admits only its own user and root: set a secret on the member \
         and on this peer"
    )]
    OtherUser,
}

impl TcpRefusal {
    /// Returns the number that stands for this refusal in a welcome.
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
            Self::OtherUser => 12,
        }
    }

    /// Returns the remedy that the refusing side logs.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Garbage => {
                "this is the member port; ZooKeeper clients must use the ZooKeeper port, and \
                peers can use TLS only if this member has certificates"
            }
            Self::Checksum | Self::Late => "check the network path, including any proxy",
            Self::Version => "run compatible releases on all members",
            Self::OtherCluster => {
                "give all members the same cluster name, and check their \
                addresses"
            }
            Self::OtherReceiver | Self::Itself => "correct the addresses of the members",
            Self::Full => "check the source of the connections, and the limit of open files",
            Self::Unproven => "give all members the same secret, and clients one that they accept",
            Self::Clear => "give all members certificates",
            Self::Untrusted => "give all members certificates issued for this cluster",
            Self::OtherUser => "set a secret to admit other users of this machine",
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
            12 => Self::OtherUser,
            // Code 1, and any code that a later release adds.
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
pub(super) fn write_checksum(bytes: &mut [u8]) {
    let (head, tail) = bytes.split_at_mut(bytes.len() - 4);
    tail.copy_from_slice(&crc32c::crc32c(head).to_le_bytes());
}

/// Verifies the magic, version and checksum, and returns the bytes after the version.
fn verified_body<'a>(bytes: &'a [u8], magic: &[u8; 4]) -> Result<&'a [u8], TcpRefusal> {
    let (head, tail) = bytes.split_at(bytes.len() - 4);
    if head[..4] != magic[..] {
        return Err(TcpRefusal::Garbage);
    }
    // The version is checked before the checksum, whose position may differ in another version.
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
/// The version of the stream protocol: the handshake, the length prefixes of frames, and the empty
/// frames that test whether a connection is alive.
pub(super) const STREAM_VERSION: u16 = 1;
const FLAG_ACCEPTS_FRAMES: u16 = 1;
const FLAG_HAS_SECRET: u16 = 2;
const FLAG_CLIENT: u16 = 4;
const FLAG_NOISE: u16 = 8;
const FLAG_HAS_CERTIFICATES: u16 = 16;
const HELLO_MAGIC: &[u8; 4] = b"QRTH";
const WELCOME_MAGIC: &[u8; 4] = b"QRTW";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::tcp::discovery::ANY_NODE;

    fn node(id: u64) -> NodeId {
        NodeId::new(id).expect("tests use small ids")
    }

    fn hello() -> Hello {
        Hello {
            cluster: ClusterId::named("a"),
            from: node(1),
            to: node(2),
            accepts_frames: true,
            has_secret: true,
            has_certificates: false,
            is_member: true,
        }
    }

    #[test]
    fn round_trips() {
        assert_eq!(Hello::decode(&hello().encode()), Ok(hello()));
        let of_client = Hello {
            is_member: false,
            accepts_frames: false,
            has_secret: false,
            has_certificates: true,
            ..hello()
        };
        assert_eq!(Hello::decode(&of_client.encode()), Ok(of_client));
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
        let check = |hello: Hello, cluster, id| hello.check(cluster, id, None);
        assert_eq!(check(hello(), cluster, node(2)), Ok(()));
        let other = ClusterId::named("b");
        assert_eq!(check(hello(), other, node(2)), Err(TcpRefusal::OtherCluster));
        assert_eq!(check(hello(), cluster, node(3)), Err(TcpRefusal::OtherReceiver));
        // The sender has the id of the receiver, which only a discovery request may have.
        let echo = Hello { from: node(2), ..hello() };
        assert_eq!(check(echo, cluster, node(2)), Err(TcpRefusal::Itself));
        let probe_request = Hello { to: ANY_NODE, ..echo };
        assert_eq!(probe_request.check(cluster, node(2), Some(ANY_NODE)), Ok(()));
        assert_eq!(check(probe_request, cluster, node(2)), Err(TcpRefusal::OtherReceiver));
    }

    #[test]
    fn codes_are_their_own() {
        for code in 1..=12 {
            assert_eq!(TcpRefusal::from_code(code).code(), code);
        }
    }
}
