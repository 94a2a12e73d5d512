//! Outgoing connections: name resolution, connecting to each address in turn, and the handshake.

use std::{
    io::{self, Read, Write},
    mem,
    net::{SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use thiserror::Error;

use super::{
    hello::{HELLO_BYTES, Hello, TcpRefusal, WELCOME_BYTES, Welcome},
    options::TcpOptions,
    secret::{CHALLENGE_BYTES, CHALLENGE_MAGIC, SUM_BYTES, Transcript},
};
use crate::{
    id::NodeId,
    net::{BlockingTask, Registration, Stream},
};

type Lookup = BlockingTask<io::Result<Vec<SocketAddr>>>;

#[derive(Debug)]
pub(crate) struct Connecting {
    pub(crate) stream: Option<Stream>,
    /// The socket address that was tried last.
    pub(super) address: Option<SocketAddr>,
    /// The DNS lookup in progress.
    lookup: Option<Lookup>,
    /// The untried addresses, in reverse order.
    left: Vec<SocketAddr>,
    until: Duration,
    /// The error of the last address.
    fault: DialFault,
}

/// A handshake whose hello was sent. It times out at `until`.
#[derive(Debug)]
pub(crate) struct OutboundHandshake {
    pub(crate) stream: Stream,
    pub(crate) until: Duration,
    hello: [u8; HELLO_BYTES],
    /// The challenge and the proof, once the challenge is answered.
    transcript: Option<Transcript>,
    answer: Vec<u8>,
}

/// The time of the next step of a connection.
pub(crate) enum Next {
    /// Immediately.
    Step,
    /// At this time, or earlier if there is an event.
    At(Duration),
}

impl Connecting {
    /// Starts an attempt to connect to `address`. A host name is resolved for each attempt.
    pub(crate) fn to(
        address: &str,
        number: usize,
        options: &TcpOptions,
        registration: &Registration,
    ) -> Result<Self, DialFault> {
        if let Some(streams) = &options.streams {
            let mut stream = streams.dial(address)?;
            stream.register(registration, number)?;
            return Ok(Self { stream: Some(stream), ..Self::new(Vec::new(), None) });
        }
        if let Ok(address) = address.parse() {
            return Ok(Self::to_socket(address));
        }
        let name = address.to_owned();
        let look_up = move || name.to_socket_addrs().map(Iterator::collect);
        Ok(Self::new(Vec::new(), Some(BlockingTask::start(registration.service_waker(), look_up)?)))
    }

    /// Starts an attempt to connect to one socket address.
    pub(super) fn to_socket(address: SocketAddr) -> Self {
        Self::new(vec![address], None)
    }

    fn new(left: Vec<SocketAddr>, lookup: Option<Lookup>) -> Self {
        let fault = DialFault::NoAddress;
        Self { stream: None, address: None, lookup, left, until: Duration::ZERO, fault }
    }

    /// Tries each address in turn. Returns `None` once a stream is connected.
    pub(crate) fn step(
        &mut self,
        number: usize,
        options: &TcpOptions,
        registration: &Registration,
        now: Duration,
    ) -> Result<Option<Next>, DialFault> {
        if let Some(lookup) = &mut self.lookup {
            let Some(found) = lookup.poll(registration.service_waker()) else {
                return Ok(Some(Next::At(Duration::MAX)));
            };
            self.lookup = None;
            self.left = found.map_err(DialFault::Resolve)?;
            self.left.truncate(ADDRESSES_MAX);
            self.left.reverse();
        }
        if let Some(stream) = &self.stream {
            match stream.is_connected() {
                Some(Ok(())) => return Ok(None),
                None if now < self.until => return Ok(Some(Next::At(self.until))),
                None => self.fault = io::Error::from(io::ErrorKind::TimedOut).into(),
                Some(Err(error)) => self.fault = error.into(),
            }
            self.stream = None;
        }
        let Some(address) = self.left.pop() else {
            return Err(mem::replace(&mut self.fault, DialFault::NoAddress));
        };
        self.address = Some(address);
        self.until = now.saturating_add(options.connect_timeout);
        let connect = || {
            let mut stream = Stream::connect(address)?;
            stream.register(registration, number)?;
            io::Result::Ok(stream)
        };
        match connect() {
            Ok(stream) => self.stream = Some(stream),
            Err(error) => self.fault = error.into(),
        }
        Ok(Some(Next::Step))
    }
}

impl OutboundHandshake {
    /// Sends the hello on an established connection.
    pub(crate) fn new(
        mut stream: Stream,
        hello: &Hello,
        options: &TcpOptions,
        in_clear: bool,
        now: Duration,
    ) -> Result<Self, DialFault> {
        stream.set_nodelay();
        #[cfg(feature = "tls-no-provider")]
        if let Some(certificates) = options.certificates.as_ref().filter(|_| !in_clear) {
            stream.secure(certificates.connect()?);
        }
        #[cfg(not(feature = "tls-no-provider"))]
        let _ = in_clear;
        let hello = hello.encode();
        // The send buffer of a new socket has room for it.
        stream.write_all(&hello).map_err(|error| DialFault::before_response(error, options))?;
        // The application may still be dialing.
        let dialing = options.streams.as_ref().map_or(Duration::ZERO, |_| options.connect_timeout);
        let until = now.saturating_add(options.handshake_timeout + dialing);
        Ok(Self { stream, until, hello, transcript: None, answer: Vec::new() })
    }

    /// Answers the peer's challenge, and waits for its welcome.
    pub(crate) fn welcome(
        &mut self,
        options: &TcpOptions,
        answerer: &mut Option<NodeId>,
    ) -> Result<Option<Welcome>, DialFault> {
        let Self { stream, answer, .. } = self;
        match fill(stream, answer, CHALLENGE_MAGIC.len()) {
            Ok(false) => return Ok(None),
            Ok(true) => {}
            Err(error) if answer.is_empty() => {
                return Err(DialFault::before_response(error, options));
            }
            Err(error) => return Err(error.into()),
        }
        if self.transcript.is_none() && answer.starts_with(CHALLENGE_MAGIC) {
            let secret = options.secret.as_ref().ok_or(DialFault::NoSecret)?;
            if !fill(stream, answer, CHALLENGE_BYTES)? {
                return Ok(None);
            }
            if let Some(&challenge) = answer.first_chunk() {
                let (hello, proof) = (self.hello, secret.prove(&self.hello, &challenge)?);
                stream.write_all(&proof)?;
                self.transcript = Some(Transcript { hello, challenge, proof });
            }
            answer.clear();
        }
        if !fill(stream, answer, WELCOME_BYTES)? {
            return Ok(None);
        }
        let welcome = answer.first_chunk().ok_or(TcpRefusal::Garbage).and_then(Welcome::decode);
        let welcome = welcome.map_err(DialFault::Answer)?;
        if welcome.verdict == Err(TcpRefusal::OtherReceiver) {
            *answerer = Some(welcome.from);
        }
        welcome.verdict.map_err(DialFault::Refused)?;
        match (&options.secret, &self.transcript) {
            (Some(secret), Some(transcript)) => {
                if !fill(stream, answer, WELCOME_BYTES + SUM_BYTES)? {
                    return Ok(None);
                }
                let (welcome, sum) = answer.split_at(WELCOME_BYTES);
                if !secret.is_sealed(transcript, welcome, sum) {
                    return Err(DialFault::Unproven);
                }
            }
            (Some(_), None) if !options.accept_unproven => return Err(DialFault::Unproven),
            _ => {}
        }
        Ok(Some(welcome))
    }
}

/// Reads until `bytes` has `length` bytes. Returns `false` if that would block.
pub(super) fn fill(stream: &mut Stream, bytes: &mut Vec<u8>, length: usize) -> io::Result<bool> {
    while bytes.len() < length {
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

/// The reason for which an outgoing connection failed.
#[derive(Debug, Error)]
pub(crate) enum DialFault {
    #[error("failed to resolve the address: {0}")]
    Resolve(#[source] io::Error),
    #[error("the host name resolved to no addresses")]
    NoAddress,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("invalid handshake response: {0}")]
    Answer(#[source] TcpRefusal),
    #[error("the peer refused the connection: {0}")]
    Refused(#[source] TcpRefusal),
    #[error("the address belongs to another member, with id {id}")]
    OtherMember { id: NodeId },
    #[error("the peer requires a secret, but none is configured")]
    NoSecret,
    #[error("the peer did not authenticate with the cluster secret")]
    Unproven,
    #[error(
        "connection closed without a handshake response: check that members listen on this port"
    )]
    ProbeError,
    #[error(
        "the application closed the stream before the handshake: check that it can dial this \
         address, and that the peer passes the stream to `Streams::accept`"
    )]
    StreamClosed,
    #[error("the peer stopped responding to liveness probes")]
    Silent,
    #[error("the connection was closed because the peer's address changed")]
    Closed,
}

impl DialFault {
    /// Classifies an error that occurred before the peer had sent anything.
    fn before_response(error: io::Error, options: &TcpOptions) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        match (error.kind(), &options.streams) {
            (UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe, Some(_)) => {
                Self::StreamClosed
            }
            (UnexpectedEof, None) => Self::ProbeError,
            _ => error.into(),
        }
    }
}

/// The maximum number of addresses to try for one host name.
const ADDRESSES_MAX: usize = 8;
