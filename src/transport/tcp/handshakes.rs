//! Admission control for incoming handshakes (docs/design/frames.md, "Admission of handshakes").
//!
//! Invariants: handshakes are bounded in number, in duration, and in the time that they take from
//! one turn of the event loop. A handshake that is making progress is never closed for the sake of
//! a client or an unidentified connection.
//!
//! A *step* accepts one connection, or processes the bytes that have arrived for one handshake. The
//! *backlog* is the kernel's queue of connections that wait to be accepted.
//!
//! A handshake is in one of four stages, of which the first three share the limit `handshakes_max`.
//!
//! A *silent* one has received neither a complete hello nor the start of TLS. The oldest is evicted
//! for a new connection, after a short grace period. One in *TLS* or of a *client* is never
//! evicted, and clients may use only half of the limit, so that the hellos of members can still be
//! read. Those of *members* have their own limit, at which the oldest is evicted.
//!
//! The event loop that runs the handshakes also carries the heartbeats, which a flood of expensive
//! TLS handshakes must not delay. Each iteration of the loop therefore spends a limited time on
//! handshakes. It takes those of members first, and accepts new connections last, so that the
//! handshakes that have begun finish in time.

use std::{
    collections::VecDeque,
    io::{self, Read as _, Write as _},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use mio::event::Event;
use slog::{debug, warn};

use super::{
    discovery::ANY_NODE,
    hello::{HELLO_BYTES, Hello, TcpRefusal, Welcome},
    listener::{LISTENER, Listener},
    network::LocalContext,
    options::TcpOptions,
    refused::Refused,
    responder::{Acceptance, Rejection, Responder},
    status::InboundStatus,
};
use crate::{
    base::{
        collections::{SlabMap, SlabSet, SmallMap},
        config::MEMBERS_MAX,
        id::NodeId,
    },
    sys::net::{DescriptorBudget, LogRateLimiter, Registration, Stream},
};

/// The incoming connections that have not completed their handshake.
#[derive(Debug)]
pub(super) struct Handshakes {
    listener: Listener,
    /// The time of the next `accept`, or `Duration::MAX` until the event loop reports a new
    /// connection. After a lack of file descriptors it is the time of the retry, because no event
    /// reports that some are free again.
    accepts_at: Duration,
    /// The budget of file descriptors, as it was when a connection last arrived.
    budget: DescriptorBudget,
    /// The handshakes, other than those of members, that use a descriptor from the reserve for the
    /// store and the members.
    reserved: SlabSet<usize>,
    /// By socket number, which is also the order of age and of deadlines.
    pending: SlabMap<usize, Pending>,
    /// The numbers of the pending handshakes in each [`Stage`].
    stages: [SlabSet<usize>; 4],
    /// The handshakes that have had an event since their last step.
    ready: VecDeque<usize>,
    /// The socket number for the next connection. Numbers are never reused.
    next_number: usize,
    /// The connections that have completed their handshake in this turn.
    authenticated: Vec<Authenticated>,
    /// The refused connections that stay open, so that their initiators can read the reason.
    refused: Refused,
    /// The sender and the intended receiver of the connections that were meant for other members,
    /// with the address that they came from.
    pub(super) misdirected: SmallMap<(NodeId, NodeId), IpAddr>,
    log_limiter: LogRateLimiter,
    /// Only the counters of accepted and refused connections are used.
    status: InboundStatus,
}

/// A handshake in progress.
#[derive(Debug)]
struct Pending {
    stream: Stream,
    address: SocketAddr,
    accepted_at: Duration,
    responder: Responder,
    /// The hello, once it has arrived and was admitted.
    hello: Option<Hello>,
    /// Whether the handshake is listed in `Handshakes::ready`.
    is_ready: bool,
}

/// The progress of a handshake, which determines the limit that it counts towards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Neither a complete hello nor the start of a TLS handshake has arrived.
    Silent,
    /// The TLS handshake has started, and the hello follows it.
    #[cfg_attr(not(feature = "tls-no-provider"), expect(dead_code, reason = "there is no TLS"))]
    Tls,
    /// A client has sent its hello, and has yet to prove a secret.
    Client,
    /// A member has sent its hello, possibly for a discovery request, and has yet to prove a
    /// secret.
    Member,
}

/// A connection whose initiator is authenticated.
#[derive(Debug)]
pub(super) struct Authenticated {
    pub(super) number: usize,
    pub(super) stream: Stream,
    pub(super) address: SocketAddr,
    pub(super) hello: Hello,
    pub(super) acceptance: Acceptance,
}

impl Handshakes {
    pub(super) fn new(listener: Listener, options: &TcpOptions) -> io::Result<Self> {
        let this = Self {
            budget: DescriptorBudget::current(),
            reserved: SlabSet::new(),
            listener,
            accepts_at: Duration::ZERO,
            pending: SlabMap::new(),
            stages: Default::default(),
            ready: VecDeque::new(),
            next_number: FIRST_NUMBER,
            authenticated: Vec::new(),
            refused: Refused::default(),
            misdirected: SmallMap::new(),
            log_limiter: LogRateLimiter::default(),
            status: InboundStatus::default(),
        };
        // The length of the backlog follows the limit on handshakes, so that a connection waits
        // there for about the duration of one handshake. In a much longer queue, every initiator
        // could time out before it is accepted.
        let backlog = i32::try_from(this.shared_max(options)).unwrap_or(i32::MAX);
        this.listener.set_backlog(backlog.clamp(BACKLOG_MIN, BACKLOG_MAX))?;
        Ok(this)
    }

    /// Handles an event for the listener or for a pending handshake.
    pub(super) fn notice(&mut self, number: usize, event: &Event) {
        if number == LISTENER {
            self.connection_arrived();
        }
        let Some(pending) = self.pending.get_mut(&number) else { return };
        pending.stream.notice(event);
        if !std::mem::replace(&mut pending.is_ready, true) {
            // Members go first, so that a crowd of clients cannot delay an election.
            match pending.stage() {
                Stage::Member => self.ready.push_front(number),
                _ => self.ready.push_back(number),
            }
        }
    }

    /// Moves the sockets to another event loop.
    pub(super) fn move_to(
        &mut self,
        local: &LocalContext,
        registration: &Registration,
    ) -> io::Result<()> {
        self.listener.deregister(&local.registration);
        self.listener.register(registration)?;
        self.accepts_at = Duration::ZERO;
        for (&number, pending) in &mut self.pending {
            pending.stream.deregister(&local.registration);
            pending.stream.register(registration, number)?;
        }
        Ok(())
    }

    /// Advances handshakes and accepts connections for a bounded time, and returns the connections
    /// that have been authenticated.
    pub(super) fn turn(&mut self, local: &LocalContext, now: Duration) -> Vec<Authenticated> {
        // Connections that the application has accepted cause no socket event.
        if self.listener.is_ready() {
            self.connection_arrived();
        }
        self.refused.close_due(now);
        let steps_min = match &local.options {
            options if options.has_certificates() => 1,
            options if options.secret.is_some() => STEPS_MIN_WITH_SECRET,
            _ => STEPS_MIN,
        };
        let is_out_of_time = |steps: usize, limit: Duration| {
            steps >= steps_min && local.clock.now().saturating_sub(now) >= limit
        };
        for steps in 1.. {
            // Started handshakes come first, so that they finish before their deadlines under load.
            match self.ready.pop_front() {
                Some(number) => self.step(number, local, now),
                None if now >= self.next_accept(&local.options) => self.accept(local, now),
                None => break,
            }
            if is_out_of_time(steps, TURN_MAX) {
                break;
            }
        }
        // The handshakes of a burst time out together, so closing them has a time limit too.
        for steps in 1.. {
            let Some((oldest, deadline)) = self.next_deadline(&local.options) else { break };
            if now < deadline {
                break;
            }
            self.close(oldest, TcpRefusal::Late.into(), local, now);
            if is_out_of_time(steps, 2 * TURN_MAX) {
                break;
            }
        }
        std::mem::take(&mut self.authenticated)
    }

    /// Counts and logs a refusal, and reports it to an initiator that speaks the protocol.
    pub(super) fn refuse(
        &mut self,
        mut stream: Stream,
        address: SocketAddr,
        Rejection { refusal, claimed, hello }: Rejection,
        local: &LocalContext,
        now: Duration,
    ) {
        *self.status.refused.entry(refusal).or_default() += 1;
        let is_misdirected = refusal == TcpRefusal::OtherReceiver;
        // The hello was addressed to another member id. This member's host learns from that which
        // peers have an outdated address. The limit bounds the memory.
        if is_misdirected && self.misdirected.len() < MEMBERS_MAX {
            if let Some(hello) = hello {
                self.misdirected.insert((hello.from, hello.to), address.ip());
            }
        }
        let protocol_refusals = [TcpRefusal::Version, TcpRefusal::Checksum, TcpRefusal::Clear];
        // `claimed` describes the initiator's hello or its TLS error, if there was one. That, or
        // one of these refusals (`Clear`: TLS is required), suggests that the initiator speaks this
        // protocol and can decode a welcome.
        if !claimed.is_empty() || protocol_refusals.contains(&refusal) {
            let welcome = Welcome { from: local.id, verdict: Err(refusal) };
            // The send buffer of a new socket has room for the welcome, so this fails only if the
            // socket is closed.
            let _ = stream.write(&welcome.encode());
            // Closing a socket with unread input resets the connection, and the initiator could
            // then lose the welcome. A hello that has arrived is therefore read and discarded.
            let _ = stream.read(&mut [0; HELLO_BYTES]);
            // A descriptor from the reserve is freed at once, even if the initiator then misses the
            // reason.
            if !self.budget.is_reserved(&stream) {
                stream.deregister(&local.registration);
                self.refused.keep(stream, now);
            }
        }
        let logger = &local.options.logger;
        if refusal == TcpRefusal::Late {
            // No warning, because TCP health checks connect without sending anything.
            debug!(logger, "incoming handshake was not completed"; "address" => %address);
        } else if is_misdirected && local.discovery_receiver() == Some(ANY_NODE) {
            // Only a `Member` answers discovery requests under `ANY_NODE`. It needs no warning,
            // because it learns addresses by itself, and has a temporary id while it starts.
            debug!(logger, "a connection was meant for another member"; "address" => %address);
        } else if self.log_limiter.is_due(address.ip(), format!("{refusal} {claimed}"), now) {
            warn!(logger, "connection refused: {}", refusal.remedy(); "address" => %address,
                "why" => %refusal, "claimed" => claimed);
        }
    }

    /// Returns the time at which a turn is due even without an event. It may be in the past.
    pub(super) fn next_turn(&self, options: &TcpOptions) -> Duration {
        if !self.ready.is_empty() {
            return Duration::ZERO;
        }
        let deadline = self.next_deadline(options).map_or(Duration::MAX, |(_, deadline)| deadline);
        deadline.min(self.next_accept(options)).min(self.refused.next_deadline())
    }

    pub(super) fn status(&self) -> &InboundStatus {
        &self.status
    }

    pub(super) fn budget(&self) -> DescriptorBudget {
        self.budget
    }

    /// Returns the limit that is shared by all handshakes not known to be from members. It is lower
    /// than the configured one if the process has too few file descriptors.
    fn shared_max(&self, options: &TcpOptions) -> usize {
        // A connection that the application accepts and relays takes more than one descriptor.
        let descriptors = self.listener.descriptors_per_connection();
        options.handshakes_max.min(self.budget.handshakes_max().div_ceil(descriptors))
    }

    /// Returns whether a new connection must wait or replace another. Once new sockets take their
    /// descriptors from the reserve, connections are identified one at a time, so that members can
    /// still connect.
    fn is_full(&self, options: &TcpOptions) -> bool {
        !self.reserved.is_empty()
            || self.pending.len() - self.stage(Stage::Member).len() >= self.shared_max(options)
    }

    fn stage(&self, stage: Stage) -> &SlabSet<usize> {
        &self.stages[stage as usize]
    }

    /// Returns the number of the oldest handshake, and the time at which it times out.
    fn next_deadline(&self, options: &TcpOptions) -> Option<(usize, Duration)> {
        let (&number, oldest) = self.pending.first_key_value()?;
        Some((number, oldest.accepted_at.saturating_add(options.handshake_timeout)))
    }

    /// Returns the time from which a connection can be accepted. At the limit, new connections wait
    /// in the backlog until a handshake ends or a silent connection can be evicted.
    fn next_accept(&self, options: &TcpOptions) -> Duration {
        if !self.is_full(options) {
            return self.accepts_at;
        }
        let silent = self.stage(Stage::Silent).first().and_then(|number| self.pending.get(number));
        let evicts_at = silent
            .map_or(Duration::MAX, |handshake| handshake.accepted_at.saturating_add(SILENT_GRACE));
        self.accepts_at.max(evicts_at)
    }

    /// Makes the next turn accept, and reads the limit of open files again, which may have changed.
    pub(super) fn connection_arrived(&mut self) {
        self.accepts_at = Duration::ZERO;
        self.budget = DescriptorBudget::current();
    }

    fn accept(&mut self, local: &LocalContext, now: Duration) {
        let (mut stream, address) = match self.listener.accept() {
            Ok(accepted) => accepted,
            Err(error) => return self.accept_failed(&error, local, now),
        };
        self.status.accepted += 1;
        if self.is_full(&local.options) {
            self.evict_oldest(Stage::Silent, local, now);
        }
        let number = self.next_number;
        self.next_number += 1;
        stream.set_nodelay();
        if let Err(error) = stream.register(&local.registration, number) {
            return self.accept_failed(&error, local, now);
        }
        // The hello may have arrived already, so the first step does not wait for an event.
        let responder = Responder::default();
        let pending =
            Pending { stream, address, accepted_at: now, responder, hello: None, is_ready: true };
        self.insert(number, pending);
        self.ready.push_back(number);
    }

    fn accept_failed(&mut self, error: &io::Error, local: &LocalContext, now: Duration) {
        match error.kind() {
            io::ErrorKind::WouldBlock => self.accepts_at = Duration::MAX,
            // These do not affect the next connection in the backlog.
            io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted => {}
            // The process is out of file descriptors or memory, possibly only for a moment.
            _ => {
                let count = &mut self.status.accept_failures;
                *count += 1;
                // Ever rarer warnings keep a lasting shortage from flooding the log.
                if count.is_power_of_two() {
                    warn!(local.options.logger, "failed to accept a connection: check the limit \
                        of open files"; "why" => %error, "count" => *count);
                }
                self.accepts_at = now.saturating_add(ACCEPT_PAUSE);
            }
        }
    }

    fn step(&mut self, number: usize, local: &LocalContext, now: Duration) {
        // The step may change the stage, so the handshake is taken out and filed again. It may also
        // have been closed since its event.
        let Some(mut pending) = self.remove(number) else { return };
        pending.is_ready = false;
        match self.advance(&mut pending, local, now) {
            Ok(None) => self.insert(number, pending),
            Ok(Some((hello, acceptance))) => {
                let Pending { stream, address, .. } = pending;
                self.authenticated.push(Authenticated {
                    number,
                    stream,
                    address,
                    hello,
                    acceptance,
                });
            }
            Err(rejection) => self.refuse(pending.stream, pending.address, rejection, local, now),
        }
    }

    /// Processes the bytes that have arrived. Returns `None` until the handshake is complete.
    fn advance(
        &mut self,
        pending: &mut Pending,
        local: &LocalContext,
        now: Duration,
    ) -> Result<Option<(Hello, Acceptance)>, Rejection> {
        let Pending { stream, responder, .. } = pending;
        let hello = match pending.hello {
            Some(hello) => hello,
            None => {
                let Some(hello) = responder.read_hello(stream, local)? else { return Ok(None) };
                self.admit(&hello, local, now)?;
                *pending.hello.insert(hello)
            }
        };
        let acceptance = responder.authenticate(&hello, stream, local)?;
        Ok(acceptance.map(|acceptance| (hello, acceptance)))
    }

    /// Applies the limit for the kind of initiator that `hello` claims to be.
    fn admit(
        &mut self,
        hello: &Hello,
        local: &LocalContext,
        now: Duration,
    ) -> Result<(), Rejection> {
        if hello.is_member {
            if self.stage(Stage::Member).len() >= MEMBER_HANDSHAKES_MAX {
                self.evict_oldest(Stage::Member, local, now);
            }
        } else if self.stage(Stage::Client).len() >= self.shared_max(&local.options).div_ceil(2) {
            // The other half stays available for reading hellos, which may be from members.
            return Err(Rejection::of(hello, TcpRefusal::Full));
        }
        Ok(())
    }

    fn evict_oldest(&mut self, stage: Stage, local: &LocalContext, now: Duration) {
        if let Some(&oldest) = self.stage(stage).first() {
            self.close(oldest, TcpRefusal::Full.into(), local, now);
        }
    }

    fn close(&mut self, number: usize, rejection: Rejection, local: &LocalContext, now: Duration) {
        if let Some(pending) = self.remove(number) {
            self.refuse(pending.stream, pending.address, rejection, local, now);
        }
    }

    fn insert(&mut self, number: usize, pending: Pending) {
        self.stages[pending.stage() as usize].insert(number);
        if pending.stage() != Stage::Member && self.budget.is_reserved(&pending.stream) {
            self.reserved.insert(number);
        }
        self.pending.insert(number, pending);
    }

    fn remove(&mut self, number: usize) -> Option<Pending> {
        let pending = self.pending.remove(&number)?;
        self.stages[pending.stage() as usize].remove(&number);
        self.reserved.remove(&number);
        Some(pending)
    }
}

impl Pending {
    fn stage(&self) -> Stage {
        match self.hello {
            Some(hello) if hello.is_member => Stage::Member,
            Some(_) => Stage::Client,
            #[cfg(feature = "tls-no-provider")]
            None if self.stream.is_tls() => Stage::Tls,
            None => Stage::Silent,
        }
    }
}

/// The socket number of the first connection. Lower ones belong to the listener and to the
/// connections that this member dials.
const FIRST_NUMBER: usize = 1 << 20;
/// The bounds of the kernel's queue of connections. The upper one limits the time that a connection
/// waits while TLS handshakes use all of the processor.
const BACKLOG_MIN: i32 = 128;
const BACKLOG_MAX: i32 = 1_024;
/// Enough for a connection and a discovery request from every member at once.
const MEMBER_HANDSHAKES_MAX: usize = 2 * MEMBERS_MAX;
/// The time for which a silent connection cannot be evicted. Its first bytes usually arrive just
/// after it is accepted.
const SILENT_GRACE: Duration = Duration::from_millis(20);
/// The time for which a turn advances handshakes, so that a burst of them does not delay
/// heartbeats. The turn then closes late ones until twice that time has passed.
const TURN_MAX: Duration = Duration::from_millis(5);
/// The steps that a turn takes regardless of the time, unless TLS makes them expensive. On an
/// overloaded machine, the time limit alone would let connections time out in the backlog.
const STEPS_MIN: usize = 128;
/// The same if every third step computes a key exchange.
const STEPS_MIN_WITH_SECRET: usize = 32;
/// The pause after `accept` has failed for lack of resources.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
