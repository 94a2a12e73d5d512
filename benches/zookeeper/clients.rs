//! Many ZooKeeper clients on one thread, with non-blocking sockets and this crate's codec.

use std::{
    collections::VecDeque,
    error::Error,
    io::{ErrorKind, Read as _, Write as _},
    net::SocketAddr,
    time::{Duration, Instant},
};

use mio::{Events, Interest, Poll, Token};
use quorate::internal::zookeeper::{ConnectRequest, ConnectResponse, OpCode, Request, Response};

use crate::connection::Connection;

/// Clients, each with a session of its own.
pub(crate) struct Clients {
    poll: Poll,
    lines: Vec<Client>,
    events: Events,
    buffer: Vec<u8>,
    touched: Vec<usize>,
}

/// One client.
pub(crate) struct Client {
    server: SocketAddr,
    stream: Connection,
    opened: bool,
    /// Received bytes that have not been decoded yet.
    input: Vec<u8>,
    output: Vec<u8>,
    /// The opcode and send time of each request in flight, oldest first.
    sent: VecDeque<(OpCode, Instant)>,
    xid: i32,
}

/// A packet that a client has received.
pub(crate) enum Received {
    /// The session is open.
    Opened,
    /// The response to a request with this opcode, which was sent at this time.
    Answer(OpCode, Instant),
    /// A watch has fired.
    Event,
}

impl Clients {
    /// Connects `count` clients to the servers, round-robin, and opens their sessions.
    pub(crate) fn open(servers: &[SocketAddr], count: usize) -> Result<Self, Box<dyn Error>> {
        let mut this = Self {
            poll: Poll::new()?,
            lines: Vec::with_capacity(count),
            events: Events::with_capacity(1024),
            buffer: vec![0; 256 << 10],
            touched: Vec::new(),
        };
        // Connect in batches, because a server's listen backlog is limited.
        let (mut opened, start) = (0, Instant::now());
        while opened < count {
            while this.lines.len() < count && this.lines.len() < opened + CONNECTING_MAX {
                let line = Client::connect(servers[this.lines.len() % servers.len()]);
                this.lines.push(line?);
                this.register(this.lines.len() - 1)?;
            }
            this.turn(|_, _, told| {
                opened += usize::from(matches!(told, Received::Opened));
                Ok(())
            })?;
            if start.elapsed() > OPENING_MAX {
                return Err(format!("{opened} of {count} sessions in {OPENING_MAX:?}").into());
            }
        }
        Ok(this)
    }

    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Queues a request of a client. The next turn sends it.
    pub(crate) fn ask(&mut self, client: usize, request: &Request<'_>) {
        self.with(client, |line| line.ask(request, Instant::now()));
    }

    /// Like [`ask`](Self::ask), but for several requests.
    pub(crate) fn with(&mut self, client: usize, ask: impl FnOnce(&mut Client)) {
        ask(&mut self.lines[client]);
        self.touched.push(client);
    }

    /// Returns the number of requests without a response.
    pub(crate) fn requests_in_flight(&self) -> usize {
        self.lines.iter().map(|it| it.sent.len()).sum()
    }

    /// Waits until every request has a response.
    pub(crate) fn settle(&mut self) -> Result<(), Box<dyn Error>> {
        while self.requests_in_flight() > 0 {
            self.turn(|_, _, _| Ok(()))?;
        }
        Ok(())
    }

    /// Replaces a client's connection and session with new ones.
    pub(crate) fn replace(&mut self, client: usize) -> Result<(), Box<dyn Error>> {
        let server = self.lines[client].server;
        self.poll.registry().deregister(&mut self.lines[client].stream.socket)?;
        self.lines[client] = Client::connect(server)?;
        self.register(client)
    }

    /// Sends the queued requests, waits for input, and handles all received packets.
    pub(crate) fn turn(
        &mut self,
        mut told: impl FnMut(usize, &mut Client, Received) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        for client in std::mem::take(&mut self.touched) {
            self.lines[client].flush()?;
        }
        let _ = self.poll.poll(&mut self.events, Some(Duration::from_millis(10)));
        for event in &self.events {
            let client = event.token().0;
            let Some(line) = self.lines.get_mut(client) else {
                continue;
            };
            if event.is_readable() || event.is_read_closed() {
                line.read(&mut self.buffer, |line, it| told(client, line, it))?;
            }
            line.flush()?;
        }
        Ok(())
    }

    fn register(&mut self, client: usize) -> Result<(), Box<dyn Error>> {
        let both = Interest::READABLE | Interest::WRITABLE;
        let stream = &mut self.lines[client].stream.socket;
        Ok(self.poll.registry().register(stream, Token(client), both)?)
    }
}

impl Client {
    fn connect(server: SocketAddr) -> Result<Self, Box<dyn Error>> {
        let stream = Connection::connect(server)?;
        let (input, mut output) = (Vec::new(), Vec::new());
        packet(&mut output, |out| {
            let hello = ConnectRequest {
                protocol_version: 0,
                last_zxid_seen: 0,
                timeout: SESSION_TIMEOUT_MS,
                session: 0,
                password: Some(&[0; 16]),
                read_only: Some(false),
            };
            hello.encode(out);
        });
        let (opened, sent, xid) = (false, VecDeque::new(), 0);
        Ok(Self { server, stream, opened, input, output, sent, xid })
    }

    /// Like [`Clients::ask`], but measures the latency from `since`.
    pub(crate) fn ask(&mut self, request: &Request<'_>, since: Instant) {
        self.xid = self.xid.wrapping_add(1).max(1);
        let xid = self.xid;
        packet(&mut self.output, |out| request.encode(xid, out));
        self.sent.push_back((request.op(), since));
    }

    fn flush(&mut self) -> Result<(), Box<dyn Error>> {
        let mut written = 0;
        while written < self.output.len() {
            match self.stream.write(&self.output[written..]) {
                Ok(count) => written += count,
                // Treat a socket that is still connecting like one whose send buffer is full.
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::NotConnected => break,
                Err(error) => return Err(error.into()),
            }
        }
        self.output.drain(..written);
        Ok(self.stream.flush()?)
    }

    fn read(
        &mut self,
        buffer: &mut [u8],
        mut told: impl FnMut(&mut Self, Received) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        loop {
            match self.stream.read(buffer) {
                // This is expected after the session was closed.
                Ok(0) if self.opened && self.sent.is_empty() => return Ok(()),
                Ok(0) => return Err("a server has closed a connection".into()),
                Ok(count) => {
                    self.input.extend_from_slice(&buffer[..count]);
                    self.take(&mut told)?;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Decodes the complete packets in the input.
    fn take(
        &mut self,
        told: &mut impl FnMut(&mut Self, Received) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Some((head, tail)) = rest.split_first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*head))?;
            let Some((packet, tail)) = tail.split_at_checked(length) else {
                break;
            };
            rest = tail;
            let understood = self.decode_packets(packet)?;
            told(self, understood)?;
        }
        let taken = input.len() - rest.len();
        self.input = input;
        self.input.drain(..taken);
        Ok(())
    }

    fn decode_packets(&mut self, packet: &[u8]) -> Result<Received, Box<dyn Error>> {
        if !self.opened {
            let response = ConnectResponse::decode(packet)?;
            self.opened = response.timeout > 0;
            return self.opened.then_some(Received::Opened).ok_or_else(|| "no session".into());
        }
        if packet.starts_with(&EVENT_XID.to_be_bytes()) {
            Response::decode(None, packet)?;
            return Ok(Received::Event);
        }
        let (op, since) = self.sent.pop_front().ok_or("received a response without a request")?;
        let (header, _) = Response::decode(Some(op), packet)?;
        match header.err {
            0 => Ok(Received::Answer(op, since)),
            err => Err(format!("{op:?} failed with error {err}").into()),
        }
    }
}

/// Writes a length-prefixed packet.
fn packet(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    write(out);
    let length = i32::try_from(out.len() - start - 4).unwrap_or(i32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// The number of sessions that are opened concurrently.
const CONNECTING_MAX: usize = 256;
const OPENING_MAX: Duration = Duration::from_secs(60);
const SESSION_TIMEOUT_MS: i32 = 40_000;
const EVENT_XID: i32 = -1;
