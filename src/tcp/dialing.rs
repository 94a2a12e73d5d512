//! The way to a connection: one address after the other, then the greeting, with proofs if there
//! are secrets or certificates.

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
    /// Finds what a name stands for.
    lookup: Option<Lookup>,
    /// Addresses that were not tried, the next one last.
    left: Vec<SocketAddr>,
    until: Duration,
    /// Why the last one was none.
    fault: DialFault,
}

/// The hello was sent, and has until then to be answered.
#[derive(Debug)]
pub(crate) struct OutboundHandshake {
    pub(crate) stream: Stream,
    pub(crate) until: Duration,
    hello: [u8; HELLO_BYTES],
    /// How the peer's challenge was answered.
    transcript: Option<Transcript>,
    answer: Vec<u8>,
}

/// What is next.
pub(crate) enum Next {
    /// Another step.
    Step,
    /// Nothing before this moment, unless there is news.
    At(Duration),
}

impl Connecting {
    /// To an address, or a name, which is looked up anew each time.
    pub(crate) fn to(address: &str, registration: &Registration) -> Result<Self, DialFault> {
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

    /// Tries one address after the other; `None` as soon as a stream is connected.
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
    /// Says hello on a connection that stands.
    pub(crate) fn new(
        mut stream: Stream,
        hello: &Hello,
        options: &TcpOptions,
        in_clear: bool,
        now: Duration,
    ) -> Result<Self, DialFault> {
        stream.set_nodelay()?;
        #[cfg(feature = "tls-no-provider")]
        if let Some(certificates) = options.certificates.as_ref().filter(|_| !in_clear) {
            stream.secure(certificates.connect()?);
        }
        #[cfg(not(feature = "tls-no-provider"))]
        let _ = in_clear;
        let hello = hello.encode();
        // A new socket has room for it.
        stream.write_all(&hello)?;
        let until = now.saturating_add(options.handshake_timeout);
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
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && answer.is_empty() => {
                return Err(DialFault::ProbeError);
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

/// Reads until `bytes` has so many; returns whether it has.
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

/// Why there is no connection to a peer.
#[derive(Debug, Error)]
pub(crate) enum DialFault {
    #[error("the address cannot be resolved: {0}")]
    Resolve(#[source] io::Error),
    #[error("the name stands for no address")]
    NoAddress,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the answer is not right: {0}")]
    Answer(#[source] TcpRefusal),
    #[error("the peer refuses: {0}")]
    Refused(#[source] TcpRefusal),
    #[error("node {id} answers there")]
    OtherMember { id: NodeId },
    #[error("the peer asks for a secret, and this member has none")]
    NoSecret,
    #[error("the peer does not prove that it knows the cluster's secret")]
    Unproven,
    #[error(
        "it closes the connection without an answer: is this where members listen for members?"
    )]
    ProbeError,
    #[error("the peer gave no sign of life")]
    Silent,
    #[error("the connection is no longer wanted")]
    Closed,
}

/// Addresses of one name that are tried.
const ADDRESSES_MAX: usize = 8;
