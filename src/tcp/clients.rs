//! The connections of clients outside the cluster, between this member's sockets and its node.
//!
//! Invariants: who takes no answers is asked for no more requests; a quiet connection costs no
//! buffer; one that says nothing for long is closed.

use std::{
    collections::{HashMap, VecDeque},
    io::{self, Read as _, Write as _},
    mem,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use foldhash::fast::FixedState;
use mio::event::Event;
use slog::{debug, warn};

use super::{
    frames::{PREFIX_BYTES, length_of, prefix_of},
    network::Home,
};
use crate::{
    client::desk::{Desk, Knock},
    net::{Place, Stream},
    op::{DigestId, Identities, Identity},
    remote::{Ask, Asked, Tell, Telling},
    request::Request,
};

#[derive(Debug, Default)]
pub(super) struct Clients {
    /// By the number of the socket.
    lines: HashMap<usize, Line, FixedState>,
    /// Those that may have something to do.
    touched: Vec<usize>,
    /// Where the node that answers at present is met.
    desk: Option<Arc<Desk>>,
    desks: u64,
    told: Vec<(u64, Tell)>,
    knocks: Vec<(u64, Knock)>,
    /// For whatever comes, from whom ever.
    buffer: Vec<u8>,
    next_look: Duration,
}

#[derive(Debug)]
struct Line {
    stream: Stream,
    address: SocketAddr,
    who: Vec<Identity>,
    /// What has come of a frame that is not whole.
    rest: BytesMut,
    tells: VecDeque<Tell>,
    /// Of the events among them.
    event_bytes: usize,
    /// What is being written, and how much of it has left.
    out: Vec<u8>,
    written: usize,
    unanswered: usize,
    heard: Duration,
    touched: bool,
}

/// A connection that has said a right hello.
#[derive(Debug)]
pub(super) struct Newcomer {
    pub(super) number: usize,
    pub(super) stream: Stream,
    pub(super) address: SocketAddr,
    /// What it is told first.
    pub(super) welcome: Vec<u8>,
}

impl Clients {
    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Takes what the loop says of a socket, if it is one of these.
    pub(super) fn notice(&mut self, number: usize, event: &Event) -> bool {
        let Some(line) = self.lines.get_mut(&number) else { return false };
        line.stream.notice(event);
        line.touch(number, &mut self.touched);
        true
    }

    /// Another loop tells of their sockets from now on.
    pub(super) fn move_to(&mut self, home: &Home, place: &Place) -> io::Result<()> {
        for (&number, line) in &mut self.lines {
            line.stream.deregister(&home.place);
            line.stream.register(place, number)?;
            line.touch(number, &mut self.touched);
        }
        if let Some(desk) = &self.desk {
            let bell = place.bell().clone();
            desk.ring_there(move || bell.ring());
        }
        Ok(())
    }

    pub(super) fn admit(&mut self, newcomer: Newcomer, home: &Home, now: Duration) {
        let Newcomer { number, stream, address, welcome } = newcomer;
        let who = identities(&stream, address);
        debug!(home.options.logger, "a client has connected"; "address" => %address,
            "identities" => ?who);
        let mut line = Line {
            stream,
            address,
            who: who.clone(),
            rest: BytesMut::new(),
            tells: VecDeque::new(),
            event_bytes: 0,
            out: welcome,
            written: 0,
            unanswered: 0,
            heard: now,
            touched: false,
        };
        line.touch(number, &mut self.touched);
        self.lines.insert(number, line);
        self.knocks.push((number as u64, Knock::Here(all(who, home))));
    }

    /// Reads, asks and answers, a bounded part of what there is. Returns whether there is more, and
    /// when something is due though there is no news.
    pub(super) fn turn(
        &mut self,
        home: &Home,
        addresses: impl Fn() -> Vec<String>,
        now: Duration,
    ) -> (bool, Duration) {
        self.take_told(home, addresses);
        if self.buffer.is_empty() && !self.lines.is_empty() {
            self.buffer = vec![0; READ_BYTES];
        }
        for number in mem::take(&mut self.touched) {
            let Some(line) = self.lines.get_mut(&number) else { continue };
            line.touched = false;
            let (buffer, knocks) = (&mut self.buffer, &mut self.knocks);
            let served = line.write().and_then(|()| line.read(number, buffer, knocks, home, now));
            let served = served.and_then(|()| line.check_events());
            match served {
                Ok(()) if line.stream.is_readable() && line.takes_more() => {
                    line.touch(number, &mut self.touched);
                }
                Ok(()) => {}
                Err(error) => self.close(number, &error.to_string(), home),
            }
        }
        if now >= self.next_look {
            self.next_look = now.saturating_add(LOOK_INTERVAL);
            self.look(home, now);
        }
        self.hand_over(home);
        let next = if self.lines.is_empty() { Duration::MAX } else { self.next_look };
        (!self.touched.is_empty(), next)
    }

    fn take_told(&mut self, home: &Home, addresses: impl Fn() -> Vec<String>) {
        let Some(desk) = self.desk.clone() else { return };
        desk.take(&mut self.told);
        for (number, mut tell) in self.told.drain(..) {
            let Some(number) = usize::try_from(number).ok() else { continue };
            let Some(line) = self.lines.get_mut(&number) else { continue };
            match &mut tell.what {
                Telling::State(state) => state.addresses = addresses(),
                Telling::Reply { .. }
                | Telling::Found { .. }
                | Telling::Attached(_)
                | Telling::Refused(_)
                | Telling::Piece { last: true, .. }
                | Telling::Armed { .. } => line.unanswered = line.unanswered.saturating_sub(1),
                _ => {}
            }
            line.event_bytes += tell.event_bytes();
            line.tells.push_back(tell);
            line.touch(number, &mut self.touched);
        }
        if desk.is_over() {
            // Another member answers, or the next node of this one.
            self.desk = None;
            self.knocks.clear();
            for number in self.lines.keys().copied().collect::<Vec<_>>() {
                if let Some(line) = self.lines.get_mut(&number) {
                    // What is told last still leaves, if there is room for it.
                    let _ = line.write();
                }
                self.close(number, "the node has ended", home);
            }
        }
    }

    /// Closes those that say nothing, or take nothing.
    fn look(&mut self, home: &Home, now: Duration) {
        let idle = |it: &Line| {
            let is_silent = now.saturating_sub(it.heard) >= SILENCE_MAX;
            let why = if is_silent { "it says nothing" } else { "it takes no answers" };
            (is_silent || it.tells.len() > TELLS_MAX).then_some(why)
        };
        let idle: Vec<_> =
            self.lines.iter().filter_map(|(&number, it)| Some((number, idle(it)?))).collect();
        idle.into_iter().for_each(|(number, why)| self.close(number, why, home));
    }

    fn close(&mut self, number: usize, why: &str, home: &Home) {
        let Some(mut line) = self.lines.remove(&number) else { return };
        line.stream.deregister(&home.place);
        self.knocks.push((number as u64, Knock::Gone));
        debug!(home.options.logger, "the connection of a client has ended";
            "address" => %line.address, "why" => why);
    }

    /// Hands over what was asked.
    fn hand_over(&mut self, home: &Home) {
        if self.knocks.is_empty() {
            return;
        }
        let desks = &mut self.desks;
        let desk = self.desk.get_or_insert_with(|| {
            *desks += 1;
            let bell = home.place.bell().clone();
            Arc::new(Desk::new(*desks, move || bell.ring()))
        });
        home.inbox.knock(desk, mem::take(&mut self.knocks));
    }
}

impl Line {
    fn touch(&mut self, number: usize, touched: &mut Vec<usize>) {
        if !mem::replace(&mut self.touched, true) {
            touched.push(number);
        }
    }

    /// Whether it may ask for more: not while much waits to be answered, or to be sent.
    fn takes_more(&self) -> bool {
        self.unanswered < UNANSWERED_MAX && self.tells.len() < UNANSWERED_MAX
    }

    /// A watch goes on elsewhere, or here on the next connection, from what has arrived.
    fn check_events(&self) -> io::Result<()> {
        let fits = self.event_bytes <= EVENT_BYTES_MAX;
        fits.then_some(()).ok_or_else(|| io::Error::other("it takes no events"))
    }

    /// Reads one block, and takes what is whole.
    fn read(
        &mut self,
        number: usize,
        buffer: &mut [u8],
        knocks: &mut Vec<(u64, Knock)>,
        home: &Home,
        now: Duration,
    ) -> io::Result<()> {
        if !self.stream.is_readable() || !self.takes_more() {
            return Ok(());
        }
        match self.stream.read(buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => self.rest.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        }
        self.heard = now;
        while let Some(frame) = self.next_frame(home.options.frame_bytes_max)? {
            for ask in Ask::all(frame) {
                let ask = ask.map_err(|it| {
                    warn!(home.options.logger, "a client sends what no client of this release or \
                        an earlier one does: its connection is closed";
                        "address" => %self.address, "why" => %it);
                    io::Error::new(io::ErrorKind::InvalidData, it)
                })?;
                if let Asked::Login { user, password } = &ask.what {
                    self.who
                        .extend(DigestId::of_password(user, password).ok().map(Identity::Digest));
                    self.who.truncate(Identities::MAX - 1);
                    knocks.push((number as u64, Knock::Known(all(self.who.clone(), home))));
                    continue;
                }
                self.unanswered += usize::from(is_answered(&ask.what));
                knocks.push((number as u64, Knock::Ask(Box::new(ask))));
            }
        }
        if self.rest.is_empty() {
            // Of ten thousand, most say nothing for a while.
            self.rest = BytesMut::new();
        }
        Ok(())
    }

    fn next_frame(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let Some(prefix) = self.rest.first_chunk() else { return Ok(None) };
        let length = length_of(*prefix, bytes_max)
            .map_err(|it| io::Error::new(io::ErrorKind::InvalidData, it))?;
        if self.rest.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        let frame = self.rest.split_to(PREFIX_BYTES + length).freeze();
        Ok(Some(frame.slice(PREFIX_BYTES..)))
    }

    /// Writes what waits, as far as the socket takes it.
    fn write(&mut self) -> io::Result<()> {
        loop {
            if self.written == self.out.len() {
                self.fill();
            }
            if self.out.is_empty() {
                return Ok(());
            }
            match self.stream.write(&self.out[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Puts the next words into one frame.
    fn fill(&mut self) {
        self.written = 0;
        if self.out.capacity() > OUT_BYTES_KEPT {
            self.out = Vec::new();
        }
        self.out.clear();
        if self.tells.is_empty() {
            return;
        }
        self.out.extend_from_slice(&[0; PREFIX_BYTES]);
        while self.out.len() < OUT_BYTES {
            let Some(tell) = self.tells.pop_front() else { break };
            self.event_bytes -= tell.event_bytes();
            tell.put(&mut self.out);
        }
        let prefix = prefix_of(self.out.len() - PREFIX_BYTES);
        self.out[..PREFIX_BYTES].copy_from_slice(&prefix);
    }
}

/// Who speaks on a connection, as far as that is proven.
fn identities(stream: &Stream, address: SocketAddr) -> Vec<Identity> {
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        expect(unused_mut, reason = "there are no certificates")
    )]
    let mut all = vec![Identity::Ip(address.ip().to_canonical())];
    #[cfg(feature = "tls-no-provider")]
    if let Some(subject) = stream.certificate().and_then(crate::tls::subject) {
        all.extend(crate::op::Subject::new(&subject).ok().map(Identity::X509));
    }
    #[cfg(not(feature = "tls-no-provider"))]
    let _ = stream;
    all
}

/// With the right to do everything, if one of them has it.
fn all(mut who: Vec<Identity>, home: &Home) -> Identities {
    if who.iter().any(|it| home.options.superusers.contains(it)) {
        who.push(Identity::Super);
    }
    Identities::new(who).unwrap_or_default()
}

fn is_answered(what: &Asked) -> bool {
    match what {
        Asked::Request(Request::KeepAlive { .. } | Request::KeepLeaseAlive { .. }) => false,
        Asked::Request(_) | Asked::Read(_) | Asked::Watch { .. } | Asked::Inquire(_) => true,
        _ => false,
    }
}

/// What is read at once.
const READ_BYTES: usize = 64 << 10;
/// What is written at once, and what of its room is kept for a quiet connection.
const OUT_BYTES: usize = 64 << 10;
const OUT_BYTES_KEPT: usize = 1 << 10;
/// Requests of one client that are not answered, before no more are read.
const UNANSWERED_MAX: usize = 1_024;
/// Answers and events that wait for one client, before it is given up.
const TELLS_MAX: usize = 65_536;
/// Data in events that wait for one client: they keep old values in memory.
const EVENT_BYTES_MAX: usize = 32 << 20;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A client that lives says so every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);
