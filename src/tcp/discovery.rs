//! Questions to whoever answers at an address: so members find each other before they know any id.
//!
//! A question is the first frame of a connection whose hello is for [`ANY_NODE`], and its answer
//! comes back on the same one. What they say is not known here.

use std::{fmt, io, net::IpAddr, time::Duration};

use bytes::BufMut;

use super::{
    frames::{FrameReader, StreamFault},
    inbound::ANSWER,
};
use crate::{id::NodeId, net::Stream};

#[expect(clippy::type_complexity, reason = "two functions, each with its line above")]
/// Takes questions and answers on the thread that serves the sockets, so neither may wait.
pub(crate) struct DiscoveryHandler {
    /// Answers a question that came from this address.
    pub(crate) answer: Box<dyn Fn(IpAddr, &[u8]) -> Vec<u8> + Send + Sync>,
    /// Hears what became of a question to this address (`host:port`).
    pub(crate) on_response: Box<dyn Fn(&str, Result<Answer, ProbeError>) + Send + Sync>,
}

/// The response to a probe.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) bytes: Vec<u8>,
    /// The local address of the connection.
    pub(crate) local_ip: Option<IpAddr>,
}

/// Why a question has no answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProbeError {
    pub(crate) why: String,
    /// Who listens there, and takes no questions: release 0.1 does not.
    pub(crate) member: Option<NodeId>,
}

impl fmt::Debug for DiscoveryHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DiscoveryHandler")
    }
}

/// A connection on which somebody asks.
#[derive(Debug)]
pub(super) struct InboundProbe {
    address: IpAddr,
    reader: FrameReader,
    /// What is to be written.
    out: Vec<u8>,
    /// It is closed then, however slowly it speaks.
    pub(super) until: Duration,
}

impl InboundProbe {
    pub(super) fn new(address: IpAddr, welcome: Vec<u8>, until: Duration) -> Self {
        Self { address, reader: FrameReader::new(PROBE_BYTES_MAX), out: welcome, until }
    }

    /// Reads questions, and answers them.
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
                    Ok(Some(probe_request)) if probe_request.is_empty() => {}
                    Ok(Some(probe_request)) if self.out.len() < PROBE_BYTES_MAX => {
                        let answer = (discovery_handler.answer)(self.address, &probe_request);
                        self.out.put_u8(ANSWER);
                        self.out.put_u32_le(u32::try_from(answer.len()).unwrap_or(0));
                        self.out.put_slice(&answer);
                    }
                    // It asks, and takes no answer.
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(fault) => return Ok(Err(fault)),
                }
            }
        }
        while !self.out.is_empty() {
            match io::Write::write(stream, &self.out) {
                Ok(count) => drop(self.out.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(Ok(()))
    }
}

/// The receiver of a hello by whoever does not know who answers there.
pub(crate) const ANY_NODE: NodeId = match NodeId::new((1 << 62) - 1) {
    Some(id) => id,
    None => panic!("it is the greatest id"),
};
/// Of one question or answer.
pub(crate) const PROBE_BYTES_MAX: usize = 64 << 10;
