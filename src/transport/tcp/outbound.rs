//! The outgoing connection to one peer, and its bounded queue of frames (docs/design/frames.md,
//! "Over TCP" and "Changing addresses").
//!
//! Invariant: the frames that are queued for a peer or being written to it stay within the limits
//! of the options. A slow or unreachable peer affects only its own queue.
//!
//! An *attempt* resolves the peer's address, connects, and performs the handshake. The peer *makes
//! contact* when it opens a connection of its own to this member. A discovery request uses a
//! [`Peer`] of its own for one request and its response.
//!
//! `TcpHandle::connect` gives a peer a new address, closes the open connection, and forgets the
//! last address that worked. A `Member` that learns a new address from the cluster keeps both
//! instead. That address may not lead to the peer yet, because this member's DNS may still return
//! an old IP address for it.
//!
//! A connection that is kept may lead to a process that has died without closing it, so the member
//! marks the connection as *suspect* until the peer's next answer. A suspect connection is closed
//! as soon as a running peer would have answered the next probe, long before `silence_max`.
//!
//! A new incoming connection from a peer proves that the peer is running. This member then stops
//! backing off from the peer, and restarts an attempt or a connection that probably leads to an
//! address which the peer has left (`Peer::contacted`). Any other open connection to the peer
//! becomes suspect, because the peer may have restarted behind a firewall that silently drops the
//! packets of the old connection.

use std::{
    collections::VecDeque,
    io::{self, Read},
    mem,
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use mio::event::Event;
use slog::{debug, info, warn};

use super::{
    connecting::{Connecting, Progress, SocketNumber},
    dialing::{DialFault, OutboundHandshake},
    discovery::{Answer, PROBE_BYTES_MAX, ProbeError},
    fallback::Fallback,
    frames::FrameBatch,
    hello::{Hello, TcpRefusal, Welcome},
    inbound::{RETURNED_FRAME_BYTES_MAX, RETURNED_FRAME_TAG},
    network::LocalContext,
    options::TcpOptions,
    status::PeerStatus,
};
use crate::{
    base::{id::NodeId, release::Release, time::doubled},
    sys::net::Stream,
};

/// A peer that this member dials.
#[derive(Debug)]
pub(super) struct Peer {
    /// Identifies this peer to the event loop, which knows each socket by a number. The numbers of
    /// this peer's sockets are derived from this one.
    number: usize,
    queue: VecDeque<Bytes>,
    state: State,
    /// The socket addresses with which an attempt continues after a failure: the remaining ones of
    /// the peer's name, and the one at which the peer was last reached.
    fallback: Fallback,
    /// The start time of the current attempt.
    attempt_started_at: Duration,
    /// The number of recent failures in a row. Each doubles the backoff.
    backoff_level: u32,
    /// Set from a failure until the next successful handshake.
    outage: Option<Outage>,
    /// Whether this attempt omits TLS, because the peer may have no certificates yet.
    omits_tls: bool,
    /// Whether this attempt has begun with TLS, and the peer has closed it without a response.
    was_tls_ignored: bool,
    /// Whether the peer has made contact during this attempt.
    was_contacted: bool,
    /// The counters and the address. The `queued_*` fields include the frames that have left
    /// `queue` but are not completely written yet.
    status: PeerStatus,
    /// The member that last refused a hello because the hello was addressed to another id.
    other_member: Option<NodeId>,
    /// Whether an attempt has failed because the two sides do not accept each other's credentials.
    lacks_credentials: bool,
    /// The discovery request for which the connection is made, or `None` for a regular peer.
    request: Option<Bytes>,
    /// The response to `request`, until it is taken.
    response: Option<Bytes>,
}

/// A period without a connection to the peer.
#[derive(Debug)]
struct Outage {
    since: Duration,
    /// Whether the warning about the unreachable peer has been logged.
    is_logged: bool,
}

#[derive(Debug)]
enum State {
    /// Ready to be dialed.
    Due,
    /// Waiting for the next attempt. Frames are dropped until then, because they would be stale.
    BackingOff {
        until: Duration,
    },
    Connecting(Connecting),
    OutboundHandshake(Box<OutboundHandshake>),
    Connected(Box<Connection>),
}

/// The time of the next step.
enum Next {
    /// Immediately.
    Step,
    /// At this time, or earlier if there is an event.
    At(Duration),
}

#[derive(Debug)]
struct Connection {
    stream: Stream,
    /// The frames that are being written together. Once a part of it has been written (`is_begun`),
    /// it takes no further frames.
    batch: FrameBatch,
    /// The unparsed bytes from the peer: probe responses and returned frames.
    returned: BytesMut,
    established_at: Duration,
    /// The time at which the last liveness probe was queued.
    last_probed: Duration,
    /// The time at which the last byte was received.
    last_received: Duration,
    /// Whether the peer has changed its address or connected to this member since `last_received`.
    /// The peer may have restarted without closing this connection, so it must answer a probe
    /// promptly.
    is_suspect: bool,
}

impl Peer {
    pub(super) fn new(peer: NodeId, address: String, number: usize) -> Self {
        Self {
            number,
            queue: VecDeque::new(),
            state: State::Due,
            fallback: Fallback::default(),
            attempt_started_at: Duration::ZERO,
            backoff_level: 0,
            outage: None,
            omits_tls: false,
            was_tls_ignored: false,
            was_contacted: false,
            status: PeerStatus::new(peer, address),
            other_member: None,
            lacks_credentials: false,
            request: None,
            response: None,
        }
    }

    /// Creates the connection for one discovery request to `receiver`.
    pub(super) fn for_request(
        receiver: NodeId,
        address: String,
        number: usize,
        request: Bytes,
    ) -> Self {
        Self { request: Some(request), ..Self::new(receiver, address, number) }
    }

    pub(super) fn number(&self) -> usize {
        self.number
    }

    pub(super) fn status(&self) -> &PeerStatus {
        &self.status
    }

    pub(super) fn is_unencrypted(&self) -> bool {
        matches!(&self.state, State::Connected(connection) if !connection.stream.is_encrypted())
    }

    /// Takes the result of a discovery request, once there is one.
    pub(super) fn take_response(
        &mut self,
        local: &LocalContext,
        now: Duration,
    ) -> Option<Result<Answer, ProbeError>> {
        if let Some(bytes) = self.response.take() {
            let local_ip = self.state.stream().and_then(|stream| stream.local_ip());
            return Some(Ok(Answer { bytes: bytes.into(), local_ip }));
        }
        // `accept_unproven` allows peers that have no certificates yet, so try both with and
        // without TLS.
        let tries = 1 + u64::from(local.options.accept_unproven);
        let has_failed = self.status.failures >= tries;
        // The timeout counts only from the end of the handshake, because the lookup and the
        // handshake may take long, and have their own limits.
        let is_late = matches!(&self.state, State::Connected(connection)
            if now.saturating_sub(connection.established_at) >= DISCOVERY_TIMEOUT);
        if !has_failed && !is_late {
            return None;
        }

        // Only a member whose release has no discovery takes the request for a misdirected one.
        if let Some(member) = self.other_member {
            let floor = Release::FLOOR;
            let why = format!(
                "member {member} runs a release before {floor}: upgrade it to {floor} first"
            );
            return Some(Err(ProbeError { why, is_running: true }));
        }
        let why =
            self.status.last_failure.take().unwrap_or("the discovery request timed out".into());
        // A peer checks the cluster's id before the secret, so a failed authentication suggests
        // that a process of this cluster runs at the address.
        Some(Err(ProbeError { why, is_running: self.lacks_credentials }))
    }

    /// Queues a frame if there is room.
    pub(super) fn offer(&mut self, frame: Bytes, options: &TcpOptions) {
        let bytes = frame.len();
        let status = &mut self.status;
        let has_room = status.queued_frames < options.queue_count_max
            && status.queued_bytes + bytes <= options.queue_bytes_max;
        // The peer would take an empty frame for a liveness probe.
        if bytes > options.frame_bytes_max || bytes == 0 {
            status.dropped_oversize += 1;
        } else if matches!(self.state, State::BackingOff { .. }) {
            status.dropped_unreachable += 1;
        } else if !has_room && status.queued_frames > 0 {
            // Only a queue with frames counts as full. Otherwise a frame that is larger than
            // `queue_bytes_max` could never be sent.
            status.dropped_full += 1;
        } else {
            status.queued_frames += 1;
            status.queued_bytes += bytes;
            self.queue.push_back(frame);
        }
    }

    /// Changes the peer's address, and closes the connection to the old one.
    pub(super) fn redirect(&mut self, address: String, local: &LocalContext, now: Duration) {
        if self.status.address != address {
            self.restart(local, now);
            self.fallback = Fallback::default();
            self.status.address = address;
        }
    }

    /// Changes the peer's address for later attempts, and keeps an open connection.
    pub(super) fn relocate(&mut self, address: String, local: &LocalContext, now: Duration) {
        if self.status.address == address {
            return;
        }
        match &mut self.state {
            State::Connected(connection) => connection.is_suspect = true,
            // The handshake either verifies the peer or times out soon.
            State::OutboundHandshake(_) => {}
            State::Due | State::BackingOff { .. } | State::Connecting(_) => {
                self.restart(local, now)
            }
        }
        self.backoff_level = 0;
        self.status.address = address;
    }

    /// Handles a new connection from the peer, which proves that it is running. `has_moved` is
    /// whether the new connection has replaced a silent one from another IP address.
    pub(super) fn contacted(&mut self, has_moved: bool, local: &LocalContext, now: Duration) {
        match &mut self.state {
            // `backoff_level` is kept, so that a peer that connects but cannot be dialed does not
            // reset the backoff.
            State::BackingOff { .. } => self.state = State::Due,
            // The connection leads to the address that the peer has left.
            State::Connected(_) if has_moved => self.restart(local, now),
            State::Connected(connection) => connection.is_suspect = true,
            State::Connecting(_) => self.was_contacted = true,
            // An attempt is about to start, or has reached a process already.
            _ => {}
        }
    }

    /// Abandons the connection or attempt, and starts the next attempt without a pause.
    fn restart(&mut self, local: &LocalContext, now: Duration) {
        self.fail(&DialFault::AddressChanged, local, now);
        self.state = State::Due;
        self.backoff_level = 0;
    }

    /// Handles a readiness event for the socket.
    pub(super) fn notice(&mut self, number: SocketNumber, event: &Event) {
        if let State::Connecting(connecting) = &mut self.state {
            connecting.notice(number, event);
        } else if let Some(stream) = self.state.stream() {
            stream.notice(event);
        }
    }

    /// Moves the socket to another event loop.
    pub(super) fn move_to(
        &mut self,
        local: &LocalContext,
        registration: &crate::sys::net::Registration,
    ) -> io::Result<()> {
        if let State::Connecting(connecting) = &mut self.state {
            return connecting.move_to(&local.registration, registration);
        }
        let number = SocketNumber::first_of(self.number);
        let Some(stream) = self.state.stream() else { return Ok(()) };
        stream.deregister(&local.registration);
        stream.register(registration, number)
    }

    /// Writes as many queued frames as the socket accepts. Returns `false` if the write failed.
    pub(super) fn flush(&mut self, local: &LocalContext) -> bool {
        let State::Connected(connection) = &mut self.state else {
            return true;
        };
        if self.queue.is_empty() {
            return true;
        }
        let written = connection.write(&mut self.queue, &mut self.status);
        if let Err(error) = written {
            self.fail(&error.into(), local, local.clock.now());
            return false;
        }
        true
    }

    /// Advances as far as possible. Returns the time at which a turn is due even without an event.
    pub(super) fn turn(&mut self, local: &LocalContext, now: Duration) -> Duration {
        loop {
            match self.step(local, now) {
                Ok(Next::Step) => {}
                Ok(Next::At(moment)) => return moment,
                Err(fault) => match self.fallback.failed(fault) {
                    // The attempt goes on with other socket addresses, and does not count as failed
                    // yet.
                    Ok(addresses) => {
                        self.state =
                            State::Connecting(Connecting::to_sockets(addresses, self.number));
                    }
                    Err(fault) => self.fail(&fault, local, now),
                },
            }
        }
    }

    fn step(&mut self, local: &LocalContext, now: Duration) -> Result<Next, DialFault> {
        let options = &local.options;
        match &mut self.state {
            State::BackingOff { until } if now < *until => return Ok(Next::At(*until)),
            State::Due | State::BackingOff { .. } => {
                self.attempt_started_at = now;
                self.was_contacted = false;
                self.was_tls_ignored = false;
                self.fallback.begin();
                let connecting = Connecting::to(
                    &self.status.address,
                    self.number,
                    options,
                    &local.registration,
                )?;
                self.state = State::Connecting(connecting);
            }
            State::Connecting(connecting) => {
                let progress = connecting.step(options.connect_timeout, &local.registration, now);
                // The fallback must not repeat an address that this attempt has already tried.
                self.fallback.dialed(connecting);
                match progress? {
                    // The peer has made contact, so it runs, and this attempt probably waits at an
                    // address that the peer has left. Start over, but only once a distant peer has
                    // had time to respond at each address. `is_open` means that a socket is waiting
                    // for a response, and `stagger` is the delay with which the last address is
                    // dialed.
                    Progress::Waiting(timeout) if self.was_contacted && connecting.is_open() => {
                        let stale_at =
                            self.attempt_started_at + STALE_ATTEMPT + connecting.stagger();
                        if now < stale_at {
                            return Ok(Next::At(timeout.min(stale_at)));
                        }
                        self.restart(local, now);
                    }
                    Progress::Waiting(timeout) => return Ok(Next::At(timeout)),
                    Progress::Connected(stream, address) => {
                        self.fallback.connected(address, connecting.remaining());
                        self.start_handshake(stream, local, now)?;
                    }
                }
            }
            State::OutboundHandshake(handshake) => {
                let progress = handshake.advance(options, &mut self.other_member);
                self.was_tls_ignored |= options.has_certificates()
                    && !self.omits_tls
                    && progress.as_ref().is_err_and(DialFault::is_close);
                match progress? {
                    Some(welcome) => self.finish_handshake(&welcome, local, now)?,
                    None if now < handshake.until => return Ok(Next::At(handshake.until)),
                    None => return Err(io::Error::from(io::ErrorKind::TimedOut).into()),
                }
            }
            State::Connected(connection) => {
                connection.read(now, |frame| match self.request {
                    Some(_) => self.response = Some(frame),
                    // If the inbox is full, the frame is lost, as it may be on any transport.
                    None => drop(local.inbox.deliver(self.status.peer, frame)),
                })?;
                let next = connection.check_liveness(options, now)?;
                connection.write(&mut self.queue, &mut self.status)?;
                return Ok(Next::At(next));
            }
        }
        Ok(Next::Step)
    }

    fn start_handshake(
        &mut self,
        stream: Stream,
        local: &LocalContext,
        now: Duration,
    ) -> Result<(), DialFault> {
        let hello = Hello {
            cluster: local.cluster,
            from: local.id,
            to: self.status.peer,
            // This side reads returned frames.
            accepts_frames: true,
            has_secret: local.options.secret.is_some(),
            has_certificates: local.options.has_certificates(),
            is_member: true,
        };
        let handshake =
            OutboundHandshake::new(stream, &hello, &local.options, self.omits_tls, now)?;
        self.state = State::OutboundHandshake(Box::new(handshake));
        Ok(())
    }

    /// Completes the handshake, unless the welcome is from another member than the one that was
    /// dialed.
    fn finish_handshake(
        &mut self,
        welcome: &Welcome,
        local: &LocalContext,
        now: Duration,
    ) -> Result<(), DialFault> {
        let State::OutboundHandshake(handshake) = mem::replace(&mut self.state, State::Due) else {
            return Ok(());
        };
        local.users.check_dialed(&handshake.stream)?;
        let status = &mut self.status;
        // A discovery request is addressed to any member, so every id is right.
        if welcome.from != status.peer && self.request.is_none() {
            return Err(DialFault::OtherMember { id: welcome.from });
        }
        status.connected = true;
        status.answered_by = None;
        status.connections += 1;
        self.outage = None;
        let socket = self.fallback.succeeded();
        if self.request.is_none() {
            info!(local.options.logger, "connected"; "peer" => status.peer.as_u64(),
                "address" => &status.address, "socket" => socket);
        }
        self.state = State::Connected(Box::new(Connection {
            stream: handshake.stream,
            batch: FrameBatch::default(),
            returned: BytesMut::new(),
            established_at: now,
            last_probed: now,
            last_received: now,
            is_suspect: false,
        }));

        // A discovery request is queued only now, because it may take two attempts, and a failed
        // attempt drops the queue.
        if let Some(request) = self.request.clone() {
            self.offer(request, &local.options);
        }
        Ok(())
    }

    /// Records a failed attempt or a closed connection, and starts the backoff.
    fn fail(&mut self, fault: &DialFault, local: &LocalContext, now: Duration) {
        let options = &local.options;
        let status = &mut self.status;
        // A peer that has no certificates yet closes a connection that starts with TLS. So does one
        // that is restarting, but if that has certificates, it refuses the next attempt.
        self.omits_tls = options.accept_unproven && self.was_tls_ignored && !status.connected;
        status.connected = false;
        status.failures += 1;
        status.last_failure = Some(fault.to_string());
        self.lacks_credentials |= fault.is_authentication();
        // If another member runs at the peer's address, the status names that member.
        let is_other = matches!(fault, DialFault::Refused(TcpRefusal::OtherReceiver));
        status.answered_by = if is_other { self.other_member } else { None };

        status.dropped_unreachable += status.queued_frames as u64;
        status.queued_frames = 0;
        status.queued_bytes = 0;
        // Unlike `clear`, this frees the memory of a queue that has grown large.
        self.queue = VecDeque::new();
        // A connection that has lasted longer than a full backoff and a dial does not belong to a
        // series of quick failures, so it resets the backoff, regardless of which side closed it.
        let lifetime = now.saturating_sub(self.attempt_started_at);
        if lifetime > options.backoff_max + options.connect_timeout {
            self.backoff_level = 0;
        }
        let pause = backoff(options, local.id, status.peer, self.backoff_level);
        debug!(options.logger, "not connected"; "peer" => status.peer.as_u64(),
            "address" => &status.address, "why" => %fault, "attempt" => self.backoff_level,
            "pause_ms" => pause.as_millis() as u64);

        let outage = self.outage.get_or_insert(Outage { since: now, is_logged: false });
        if !outage.is_logged
            && self.request.is_none()
            && now.saturating_sub(outage.since) >= UNREACHABLE_WARNING_DELAY
        {
            outage.is_logged = true;
            warn!(options.logger, "peer is unreachable: start it, or correct its address, unless \
                it is being replaced";
                "peer" => status.peer.as_u64(), "address" => &status.address, "why" => %fault);
        }

        self.backoff_level = self.backoff_level.saturating_add(1);
        self.state = State::BackingOff { until: now.saturating_add(pause) };
    }
}

impl State {
    fn stream(&mut self) -> Option<&mut Stream> {
        match self {
            Self::Due | Self::BackingOff { .. } | Self::Connecting(_) => None,
            Self::OutboundHandshake(handshake) => Some(&mut handshake.stream),
            Self::Connected(connection) => Some(&mut connection.stream),
        }
    }
}

impl Connection {
    /// Writes as much as the stream accepts.
    fn write(&mut self, queue: &mut VecDeque<Bytes>, status: &mut PeerStatus) -> io::Result<()> {
        loop {
            while !self.batch.is_full() && !self.batch.is_begun() {
                let Some(frame) = queue.pop_front() else {
                    break;
                };
                self.batch.push(frame);
            }
            if self.batch.is_empty() || !self.batch.write_to(&mut self.stream)? {
                return Ok(());
            }
            let frames = self.batch.frames();
            let bytes = self.batch.bytes();
            status.sent_frames += frames as u64;
            status.sent_bytes += bytes as u64;
            status.queued_frames = status.queued_frames.saturating_sub(frames);
            status.queued_bytes = status.queued_bytes.saturating_sub(bytes);
            self.batch.clear();
        }
    }

    /// Reads probe responses and returned frames.
    fn read(&mut self, now: Duration, mut deliver: impl FnMut(Bytes)) -> io::Result<()> {
        for _ in 0..READS_PER_TURN {
            if !self.stream.is_readable() {
                break;
            }
            let mut bytes = [0; 4 * RETURNED_FRAME_BYTES_MAX];
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.returned.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            self.last_received = now;
            self.is_suspect = false;
        }
        while let Some(frame) = next_returned_frame(&mut self.returned) {
            deliver(frame);
        }
        Ok(())
    }

    /// Fails if the peer has been silent for too long, and queues a liveness probe if one is due.
    /// Returns the time of the next probe or timeout.
    fn check_liveness(
        &mut self,
        options: &TcpOptions,
        now: Duration,
    ) -> Result<Duration, DialFault> {
        let mut silence_max = options.silence_max;
        if self.is_suspect {
            // A running peer answers the next probe within about one round trip, which the
            // handshake's timeout covers.
            silence_max = silence_max.min(options.probe_interval + options.handshake_timeout);
        }
        let silent_at = self.last_received.saturating_add(silence_max);
        if now >= silent_at {
            return Err(DialFault::Silent);
        }
        // Probe slightly early if the thread is awake anyway, which saves a wakeup.
        let earliest = self.last_probed.saturating_add(options.probe_interval / 8 * 7);
        if now >= earliest && !self.batch.is_begun() {
            self.batch.push(Bytes::new());
            self.last_probed = now;
        }
        let next = self.last_probed.saturating_add(options.probe_interval);
        // If the probe is overdue, a partly written batch has delayed it. The socket's next event
        // then causes a turn, so only the timeout needs a timer.
        Ok(if now >= next { silent_at } else { next.min(silent_at) })
    }
}

/// Returns the next complete returned frame, which follows the byte `RETURNED_FRAME_TAG` and its
/// length. The bytes before that tag are probe responses, and are discarded.
fn next_returned_frame(returned: &mut BytesMut) -> Option<Bytes> {
    let start =
        returned.iter().position(|byte| *byte == RETURNED_FRAME_TAG).unwrap_or(returned.len());
    returned.advance(start);
    let length = returned.get(1..RETURNED_PREFIX_BYTES)?.get_u32_le() as usize;
    // A discovery response arrives as a returned frame, and is the only one that may exceed
    // `RETURNED_FRAME_BYTES_MAX`. Anything longer still is garbage, and must not be buffered.
    if length > PROBE_BYTES_MAX {
        returned.clear();
        return None;
    }
    if returned.len() < RETURNED_PREFIX_BYTES + length {
        return None;
    }
    returned.advance(RETURNED_PREFIX_BYTES);
    Some(returned.split_to(length).freeze())
}

/// Returns an exponential backoff with 50% jitter, so that members do not retry in lockstep.
fn backoff(options: &TcpOptions, id: NodeId, peer: NodeId, attempt: u32) -> Duration {
    let whole = doubled(options.backoff_min, attempt).min(options.backoff_max);
    // The jitter is a hash, which differs between members and attempts without a random source. The
    // result is between half of `whole` and all of it.
    let mut seed = [0; 20];
    seed[..8].copy_from_slice(&id.as_u64().to_le_bytes());
    seed[8..16].copy_from_slice(&peer.as_u64().to_le_bytes());
    seed[16..].copy_from_slice(&attempt.to_le_bytes());
    let draw = crc32c::crc32c(&seed) % 1_024;
    whole / 2 + whole / 2 * draw / 1_024
}

/// The time after which an unreachable peer is logged as a warning. A restart takes less.
const UNREACHABLE_WARNING_DELAY: Duration = Duration::from_secs(30);
/// The age at which an unanswered connection attempt is repeated if the peer has made contact:
/// twice the longest supported round trip.
const STALE_ATTEMPT: Duration = Duration::from_millis(600);
/// The size of the tag (1 byte) and the length (4 bytes) that precede a returned frame.
const RETURNED_PREFIX_BYTES: usize = 5;
/// The number of reads from a connection in one turn, which is about four times what the
/// largest discovery response needs. The limit keeps one peer from occupying the event loop.
const READS_PER_TURN: usize = 1 + PROBE_BYTES_MAX / RETURNED_FRAME_BYTES_MAX;
/// The timeout of a discovery request whose connection is established.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_within_its_bounds_and_differs() {
        let options = TcpOptions::default();
        let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("ids are not 0"));
        for attempt in 0..100 {
            let pause = backoff(&options, ids[0], ids[1], attempt);
            // Ten doublings of the default minimum already exceed the default maximum.
            let whole = (options.backoff_min * (1 << attempt.min(10))).min(options.backoff_max);
            assert!(pause >= whole / 2 && pause <= whole, "{attempt}: {pause:?}");
        }
        // Two members that dial the same peer must not pause for the same times.
        let pauses = |from, to| (0..8).map(move |at| backoff(&options, from, to, at));
        let here: Vec<_> = pauses.clone()(ids[0], ids[1]).collect();
        let there: Vec<_> = pauses(ids[2], ids[1]).collect();
        assert_ne!(here, there);
    }
}
