//! The handshake of an outgoing connection, and the ways in which such a connection fails
//! (docs/design/frames.md, "Over TCP").

use std::{
    io::{self, Read, Write},
    time::Duration,
};

use thiserror::Error;

use super::{
    hello::{HELLO_BYTES, Hello, TcpRefusal, WELCOME_BYTES, Welcome},
    local_users::Stranger,
    noise::{ANSWER_BYTES, Offered, Prologue},
    options::TcpOptions,
    secret::{CHALLENGE_BYTES, CHALLENGE_MAGIC, ClusterSecret},
};
use crate::{
    base::{id::NodeId, release::Release},
    sys::net::Stream,
};

/// A handshake whose hello was sent. It times out at `until`.
#[derive(Debug)]
pub(crate) struct OutboundHandshake {
    pub(crate) stream: Stream,
    pub(crate) until: Duration,
    /// The hello as it was sent. The proof of the secret covers these bytes.
    hello: [u8; HELLO_BYTES],
    /// Set once the peer's challenge is answered.
    offered: Option<Box<Offered>>,
    /// The bytes of the peer's current message that have arrived so far.
    received: Vec<u8>,
}

impl OutboundHandshake {
    /// Sends the hello on an established connection. TLS is started first if there are
    /// certificates, unless `omits_tls` is set to reach a peer that may have no certificates yet.
    pub(crate) fn new(
        mut stream: Stream,
        hello: &Hello,
        options: &TcpOptions,
        omits_tls: bool,
        now: Duration,
    ) -> Result<Self, DialFault> {
        stream.set_nodelay();
        #[cfg(feature = "tls-no-provider")]
        if !omits_tls {
            if let Some(certificates) = &options.certificates {
                stream.secure(certificates.connect()?);
            }
        }
        #[cfg(not(feature = "tls-no-provider"))]
        let _ = omits_tls;
        let hello = hello.encode();
        // This cannot block, because the send buffer of a new socket has room for the hello.
        stream.write_all(&hello).map_err(|error| DialFault::before_response(error, options))?;

        // With `TcpOptions::streams`, `stream` is one of a pair of local sockets. The application
        // may still be dialing the peer, so the timeout includes the time for that.
        let dialing =
            if options.streams.is_some() { options.connect_timeout } else { Duration::ZERO };
        let until = now.saturating_add(options.handshake_timeout + dialing);
        Ok(Self { stream, until, hello, offered: None, received: Vec::new() })
    }

    /// Advances the handshake: answers the peer's challenge, if it sends one, and reads its
    /// welcome. Returns `None` until the welcome has arrived in full.
    ///
    /// If the peer refuses the hello because the hello is addressed to another member, the peer's
    /// own id is stored in `other_member`.
    pub(crate) fn advance(
        &mut self,
        options: &TcpOptions,
        other_member: &mut Option<NodeId>,
    ) -> Result<Option<Welcome>, DialFault> {
        let Self { stream, received, .. } = self;
        // The first four bytes tell a challenge from a welcome.
        match fill(stream, received, CHALLENGE_MAGIC.len()) {
            Ok(false) => return Ok(None),
            Ok(true) => {}
            Err(error) if received.is_empty() => {
                return Err(DialFault::before_response(error, options));
            }
            Err(error) => return Err(error.into()),
        }

        if received.starts_with(OUTDATED_CHALLENGE_MAGIC) {
            return Err(DialFault::Outdated);
        }

        // A peer that requires a secret sends a challenge before its welcome.
        if self.offered.is_none() && received.starts_with(CHALLENGE_MAGIC) {
            let secret = options.secret.as_ref().ok_or(DialFault::NoSecret)?;
            if !fill(stream, received, CHALLENGE_BYTES)? {
                return Ok(None);
            }
            if let Some(&challenge) = received.first_chunk() {
                let (offer, offered) = Prologue { hello: self.hello, challenge }.offer(secret)?;
                stream.write_all(&offer)?;
                self.offered = Some(Box::new(offered));
            }
            received.clear();
        }

        if !fill(stream, received, WELCOME_BYTES)? {
            return Ok(None);
        }
        let welcome = received.first_chunk().ok_or(TcpRefusal::Garbage).and_then(Welcome::decode);
        let welcome = welcome.map_err(DialFault::InvalidResponse)?;
        if welcome.verdict == Err(TcpRefusal::OtherReceiver) {
            *other_member = Some(welcome.from);
        }
        if welcome.verdict == Err(TcpRefusal::Unproven) {
            if let Some(stray) = options.secret.as_ref().and_then(ClusterSecret::stray_bytes) {
                return Err(DialFault::StrayBytes(stray));
            }
        }
        welcome.verdict.map_err(DialFault::Refused)?;

        // Authentication is mutual: the bytes after the welcome prove that the peer has the secret
        // too.
        let proof_bytes = if self.offered.is_some() { ANSWER_BYTES } else { 0 };
        if !fill(stream, received, WELCOME_BYTES + proof_bytes)? {
            return Ok(None);
        }
        let (encoded, proof) = received.split_at(WELCOME_BYTES);
        match self.offered.take() {
            Some(offered) => {
                stream.seal(offered.finish(encoded, proof).ok_or(DialFault::Unproven)?);
            }
            // The peer sent no challenge, and so has not proven the secret. `accept_unproven`
            // allows that while a running cluster introduces a secret.
            None if options.secret.is_none() || options.accept_unproven => {}
            None => return Err(DialFault::Unproven),
        }
        Ok(Some(welcome))
    }
}

/// Reads until `bytes` has `length` bytes. Returns `false` if that would block.
pub(super) fn fill(stream: &mut Stream, bytes: &mut Vec<u8>, length: usize) -> io::Result<bool> {
    while bytes.len() < length {
        // The size is arbitrary, because a longer message only takes more reads.
        let mut part = [0; 64];
        let room = (length - bytes.len()).min(part.len());
        match stream.read(&mut part[..room]) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => bytes.extend_from_slice(&part[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// The reason for which an outgoing connection could not be established, or has ended.
#[derive(Debug, Error)]
pub(crate) enum DialFault {
    #[error("failed to resolve the address: {0}")]
    Resolve(#[source] io::Error),
    #[error("the host name resolved to no addresses")]
    NoAddress,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("invalid handshake response: {0}")]
    InvalidResponse(#[source] TcpRefusal),
    #[error("the peer refused the connection: {0}")]
    Refused(#[source] TcpRefusal),
    #[error("the address belongs to another member, with id {id}")]
    OtherMember { id: NodeId },
    #[error("the peer requires a secret, but none is configured")]
    NoSecret,
    #[error("the peer did not authenticate with the cluster secret")]
    Unproven,
    #[error("the peer runs a release before {0}: upgrade it to {0} first", Release::FLOOR)]
    Outdated,
    #[error("the peer refused the secret, which {0}: use an exact copy of the peer's file")]
    StrayBytes(&'static str),
    #[error(
        "the address belongs to {0}, and a member without a secret talks only to its own user and \
         root: set a secret on both"
    )]
    Stranger(#[from] Stranger),
    #[error(
        "connection closed without a handshake response: check that members listen on this port"
    )]
    ClosedBeforeResponse,
    #[error(
        "the application closed the stream before the handshake: check that it can dial this \
         address, and that the peer passes the stream to `Streams::accept`"
    )]
    StreamClosed,
    #[error("the peer stopped responding to liveness probes")]
    Silent,
    #[error("the connection was closed because the peer's address changed")]
    AddressChanged,
}

impl DialFault {
    /// Returns whether a process of the same cluster has responded, and authentication has failed.
    /// That includes `Clear`, the refusal of a connection without TLS.
    pub(super) fn is_authentication(&self) -> bool {
        use TcpRefusal::{Clear, OtherUser, Unproven};
        match self {
            Self::Refused(refusal) => matches!(refusal, Unproven | Clear | OtherUser),
            Self::Stranger(stranger) => !matches!(stranger, Stranger::Gone),
            _ => matches!(
                self,
                Self::NoSecret | Self::Unproven | Self::Outdated | Self::StrayBytes(_)
            ),
        }
    }

    /// Returns whether the peer has closed the connection without giving a reason.
    pub(super) fn is_close(&self) -> bool {
        match self {
            Self::Io(error) => is_close(error),
            _ => matches!(self, Self::ClosedBeforeResponse | Self::StreamClosed),
        }
    }

    /// Classifies an error that occurred before the peer had sent anything.
    fn before_response(error: io::Error, options: &TcpOptions) -> Self {
        match &options.streams {
            // An application that cannot reach the peer closes its local socket.
            Some(_) if is_close(&error) => Self::StreamClosed,
            None if error.kind() == io::ErrorKind::UnexpectedEof => Self::ClosedBeforeResponse,
            _ => error.into(),
        }
    }
}

fn is_close(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

/// The magic of the challenge of a release before 0.10, whose proof encrypts nothing.
const OUTDATED_CHALLENGE_MAGIC: &[u8; 4] = b"QRTC";
