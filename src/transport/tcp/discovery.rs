//! Discovery requests (probes), with which members find each other before they know any ids
//! (docs/design/frames.md, "Discovery").
//!
//! A request is the first frame of a connection whose hello is addressed to [`ANY_NODE`] or
//! [`ANY_HOST`]. It is opaque to this module, and so is the response.
//!
//! A `Member` and a standalone host each accept only one of these ids, so they do not answer each
//! other's requests. A responder of the other kind, or of a release without the exchange, refuses
//! the hello as addressed to another member. The welcome with that refusal still tells the
//! initiator the responder's id.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::BufMut;

use super::{
    frames::{FrameReader, StreamFault},
    inbound::RETURNED_FRAME_TAG,
};
use crate::{base::id::NodeId, sys::net::Stream};

/// The callbacks for discovery. They run on the event loop's thread, so they must not block.
#[expect(clippy::type_complexity, reason = "each callback is documented where it is declared")]
pub(crate) struct DiscoveryHandler {
    /// The receiver id that marks a hello as a discovery request for this handler.
    pub(crate) receiver: NodeId,
    /// Returns the response to a request from the given IP address.
    pub(crate) answer: Box<dyn Fn(IpAddr, &[u8]) -> Vec<u8> + Send + Sync>,
    /// Receives each result of a request to the given address (`host:port`).
    pub(crate) on_response: Box<dyn Fn(&str, ProbeOutcome) + Send + Sync>,
}

/// The result of a probe at one of the socket addresses of a name.
#[derive(Debug)]
pub(crate) struct ProbeOutcome {
    /// All socket addresses of the name. Empty if the lookup has failed, or if the application
    /// opens the connections itself (`streams.rs`).
    pub(crate) sockets: Vec<SocketAddr>,
    /// The socket address that was probed, or `None` if the name has none. It can be missing from
    /// `sockets`, if the name was looked up again while the probe was in flight.
    pub(crate) socket: Option<SocketAddr>,
    pub(crate) result: Result<Answer, ProbeError>,
}

impl ProbeOutcome {
    /// Returns the value of `socket` in each of the outcomes that a probe of this name has: each of
    /// its socket addresses, or a single `None` if it has none.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = Option<SocketAddr>> {
        self.sockets.iter().copied().map(Some).chain(self.sockets.is_empty().then_some(None))
    }
}

/// The response to a probe.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) bytes: Vec<u8>,
    /// The local address of the connection, from which a member that listens on all interfaces can
    /// learn its own.
    pub(crate) local_ip: Option<IpAddr>,
}

/// The error of a failed probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProbeError {
    pub(crate) why: String,
    /// Whether a process of this cluster runs at the address, although the probe has failed. That
    /// process may have the cluster's data.
    pub(crate) is_running: bool,
}

impl ProbeError {
    /// Creates the error of an address at which no process of this cluster is known to run.
    pub(crate) fn silent(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_running: false }
    }
}

impl fmt::Debug for DiscoveryHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DiscoveryHandler")
    }
}

/// An incoming discovery connection.
#[derive(Debug)]
pub(super) struct InboundDiscovery {
    /// The IP address of the requester.
    address: IpAddr,
    reader: FrameReader,
    /// The bytes that remain to be written.
    unsent: Vec<u8>,
    /// The time at which the connection is closed, even if it is still active.
    pub(super) until: Duration,
}

impl InboundDiscovery {
    /// Takes over a connection after its handshake.
    pub(super) fn new(address: IpAddr, until: Duration) -> Self {
        Self { address, reader: FrameReader::new(PROBE_BYTES_MAX), unsent: Vec::new(), until }
    }

    /// Reads requests and writes their responses. The outer error is the socket's, and the inner
    /// one means that the peer has sent malformed data.
    pub(super) fn step(
        &mut self,
        stream: &mut Stream,
        discovery_handler: &DiscoveryHandler,
    ) -> io::Result<Result<(), StreamFault>> {
        while stream.is_readable() {
            match self.reader.fill(stream) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            loop {
                match self.reader.next() {
                    // A liveness probe. The connection ends too soon to need a response to it.
                    Ok(Some(request)) if request.is_empty() => {}
                    Ok(Some(request)) if self.unsent.len() < PROBE_BYTES_MAX => {
                        let answer = (discovery_handler.answer)(self.address, &request);
                        // Like every frame that travels back to the side that has dialed, the
                        // response consists of a tag, the length and the bytes.
                        self.unsent.put_u8(RETURNED_FRAME_TAG);
                        self.unsent.put_u32_le(u32::try_from(answer.len()).unwrap_or(0));
                        self.unsent.put_slice(&answer);
                    }
                    // The peer is not reading its responses, so this request is dropped to bound
                    // `unsent`.
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(fault) => return Ok(Err(fault)),
                }
            }
        }
        while !self.unsent.is_empty() {
            match io::Write::write(stream, &self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(Ok(()))
    }
}

/// The receiver id in the hello of a discovery request, whose sender does not know the real id.
pub(crate) const ANY_NODE: NodeId = match NodeId::new((1 << 62) - 1) {
    Some(id) => id,
    None => panic!("the greatest node id is valid"),
};
/// The receiver id of discovery requests between hosts that are not part of a `Member`.
pub(super) const ANY_HOST: NodeId = NodeId::new((1 << 62) - 2).expect("it is a valid id");
/// The maximum size of a discovery request or response.
pub(crate) const PROBE_BYTES_MAX: usize = 64 << 10;
