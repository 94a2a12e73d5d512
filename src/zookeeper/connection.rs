//! The sans-IO state machine for one client connection.
//!
//! **Feed it bytes, responses and time, then drain its requests and its output.** It owns no
//! socket, clock or thread, and is independent of other connections. Its *owner* is the code that
//! does this, usually the listener. A *listing* is a read that may visit many znodes.
//!
//! Invariants:
//! - Responses are sent in request order. An event is queued as soon as it is delivered.
//! - A write is not submitted while an earlier sync is pending. The member answers the reads
//!   between them after the sync, and they must not see that write.
//! - Buffering is bounded. At a limit, input is not parsed, and the caller must stop reading.

mod answers;
mod life;
mod pauses;
mod requests;
mod seen_paths;
mod skipped_acls;
mod turns;

use std::{fmt, mem, net::IpAddr, sync::Arc, time::Duration};

use bytes::{Buf as _, Bytes, BytesMut};

use self::{seen_paths::SeenPaths, turns::Permit};
use crate::{
    client::{GatewayAnswer, GatewayRequest},
    id::{Secret, Zxid},
    mutant::Mutant,
    node::Attachment,
    op::{Event, Identities, Identity},
    path::Path,
    zookeeper::{
        code::{ErrorCode, EventType, OpCode, SYNC_CONNECTED, xid},
        jute::Jute,
        options::ConnectionOptions,
        outbox::Outbox,
        reconfig::Reconfig,
        record::{ReplyHeader, WatcherEvent},
        servers::Numbering,
        slot::{Slot, Slots},
        traffic::Traffic,
        watches::Watches,
    },
};

/// The sans-IO state machine for one ZooKeeper client connection.
///
/// Feed it bytes, responses and time, then drain [`take_asks`](Self::take_asks) and
/// [`output`](Self::output). [`Listener`](crate::zookeeper::Listener) does this for TCP sockets.
pub struct Connection {
    options: Arc<ConnectionOptions>,
    /// The connection's id in `Watches`.
    id: u64,
    phase: Phase,
    input: BytesMut,
    /// The length of the complete packets at the start of `input`.
    complete_bytes: usize,
    /// The client's requests that await a response, in order.
    slots: Slots,
    /// The requests for the member that the owner has yet to take.
    asks: Vec<GatewayRequest>,
    outbox: Outbox,
    seen_paths: SeenPaths,
    secret: Secret,
    session: Option<Attachment>,
    identities: Identities,
    /// The latest zxid sent to the client.
    zxid: Zxid,
    /// The time at which the connection was accepted.
    accepted_at: Duration,
    /// The time of the client's last activity.
    last_activity: Duration,
    /// The time at which the last keep-alive was submitted to the member.
    last_keep_alive: Duration,
    /// The time of the oldest keep-alive that the member has not confirmed.
    unconfirmed_since: Option<Duration>,
    now: Duration,
    traffic: Traffic,
    /// The client has closed its session and will send nothing more.
    parted: bool,
    /// The client has closed its side. Packets already received are still submitted.
    hung_up: bool,
    /// Whether a request for a session closes the connection.
    denies_session: bool,
    /// Whether the requests behind the handshake have to wait.
    holds_requests: bool,
    /// Whether the client has tried SASL since the owner last asked.
    has_tried_sasl: bool,
    /// Whether the owner handles `reconfig` requests.
    reconfigures: bool,
    /// The `reconfig` request that the owner has yet to take.
    reconfig: Option<Reconfig>,
    /// The number of listings that the connection may start without waiting for its turn.
    listings: Permit,
    /// Whether this connection's responses and notifications wait in the listener's backlog.
    lags: bool,
    /// Whether the next write waits until the notifications of earlier ones have been queued.
    holds_writes: bool,
    /// Whether another cluster may replace this one once the session can have expired.
    is_replaceable: bool,
    numbering: Numbering,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waiting for the first packet.
    Handshake,
    /// Waiting for the response to a four-letter word.
    Word,
    /// Waiting for a session. `says_read_only` is set if the handshake had a `read_only` field.
    Opening {
        says_read_only: bool,
        /// Whether the handshake asked for an existing session.
        resumes: bool,
    },
    Serving,
    /// Waiting for the session to reattach with the identity that request `xid` authenticated.
    Identifying {
        xid: i32,
    },
    /// Waiting for a membership change.
    Reconfiguring,
    /// Flushing the remaining output.
    Closing,
    Closed,
}

impl Connection {
    /// Creates a connection from `peer`, which `id` identifies in [`Watches`].
    ///
    /// `secret` becomes the password if the client opens a new session. It must be unpredictable.
    pub fn new(
        options: Arc<ConnectionOptions>,
        (id, peer): (u64, IpAddr),
        secret: Secret,
        now: Duration,
    ) -> Self {
        let identities = Identities::new([Identity::Ip(peer)]).unwrap_or_default();
        Self {
            options,
            id,
            phase: Phase::Handshake,
            input: BytesMut::new(),
            complete_bytes: 0,
            slots: Slots::default(),
            asks: Vec::new(),
            outbox: Outbox::default(),
            seen_paths: SeenPaths::default(),
            secret,
            session: None,
            identities,
            zxid: Zxid::ZERO,
            accepted_at: now,
            last_activity: now,
            last_keep_alive: now,
            unconfirmed_since: None,
            now,
            traffic: Traffic::default(),
            parted: false,
            hung_up: false,
            denies_session: false,
            holds_requests: false,
            has_tried_sasl: false,
            reconfigures: false,
            reconfig: None,
            listings: Permit::Any,
            lags: false,
            holds_writes: false,
            is_replaceable: false,
            numbering: Numbering::default(),
        }
    }

    /// Sets the numbers under which the client sees the servers in `/zookeeper/config`.
    pub(super) fn set_numbering(&mut self, numbering: Numbering) {
        self.numbering = numbering;
    }

    /// Adds the subject of the client's certificate as an identity, before the first packet.
    #[cfg(feature = "tls-no-provider")]
    pub(super) fn certify(&mut self, subject: &str) {
        let identities = crate::op::Subject::new(subject).ok().and_then(|subject| {
            let own = self.identities.as_slice().iter().cloned();
            Identities::new(own.chain([Identity::X509(subject)])).ok()
        });
        match identities {
            Some(identities) => self.identities = identities,
            // Continuing would serve the client under the wrong identities.
            None => self.abort(),
        }
    }

    /// Processes bytes received from the client.
    pub fn receive(&mut self, bytes: &[u8], watches: &mut Watches, now: Duration) {
        self.now = now;
        self.traffic.received_bytes += bytes.len() as u64;
        self.input.extend_from_slice(bytes);
        // Every complete packet counts as activity, even if it cannot be processed yet.
        while let Some(packet) = self.complete_packet_length(self.complete_bytes) {
            self.complete_bytes += packet;
            self.last_activity = now;
        }
        self.advance(watches, now);
    }

    /// Processes a response from the member. Responses must be passed in the member's order.
    pub fn answer(&mut self, answer: GatewayAnswer, watches: &mut Watches, now: Duration) {
        self.now = now;
        match (self.phase, answer) {
            (Phase::Closing | Phase::Closed, _) => return,
            (Phase::Opening { says_read_only, .. }, GatewayAnswer::Session(result)) => {
                self.finish_handshake(result, says_read_only, now);
            }
            (Phase::Identifying { xid }, GatewayAnswer::Session(Ok(attachment))) => {
                self.session = Some(attachment);
                self.phase = Phase::Serving;
                self.last_keep_alive = now;
                self.unconfirmed_since = None;
                self.respond_to_auth(xid, ErrorCode::Ok);
            }
            (phase, GatewayAnswer::Over(cause)) if phase.has_session() => self.handle_detach(cause),
            (_, GatewayAnswer::Renewed(until)) => return self.renewed(until),
            (_, GatewayAnswer::Replaceable(is_replaceable)) => {
                self.is_replaceable = is_replaceable;
                return;
            }
            (Phase::Serving, GatewayAnswer::Reply { zxid, result }) => {
                self.answer_write(zxid, result)
            }
            (Phase::Serving, GatewayAnswer::Read { zxid, result }) => {
                self.answer_read(zxid, result, watches);
            }
            _ => self.abort(),
        }
        self.advance(watches, now);
    }

    /// Queues an event for one of this connection's watches, if the ACL lets the client see it.
    pub fn event(&mut self, notification: (EventType, &Path), event: &Event) {
        let (kind, path) = notification;
        let who = &self.identities_at(path.as_str());
        let shown = match kind {
            EventType::NodeChildrenChanged => event.shows_above_to(who),
            _ => event.shows_to(who),
        };
        if !self.phase.has_session() || !shown {
            return;
        }
        self.send_event(Some(event.zxid), kind, path);
    }

    /// Advances time: sends keep-alives to the member and enforces timeouts.
    pub fn tick(&mut self, now: Duration) {
        self.now = now;
        let silent = now.saturating_sub(self.last_activity);
        let timeout = self.timeout();
        match self.phase {
            Phase::Handshake | Phase::Opening { .. } | Phase::Word => {
                if now.saturating_sub(self.accepted_at) > self.options.handshake_max {
                    self.abort();
                }
            }
            Phase::Serving | Phase::Identifying { .. } | Phase::Reconfiguring => {
                self.keep_alive(now);
                if silent > timeout || self.is_cut_off(now) {
                    self.abort();
                }
            }
            // The client did not read the remaining output in time.
            Phase::Closing if silent > timeout => self.abort(),
            Phase::Closing | Phase::Closed => {}
        }
    }

    /// Signals the end of input. The connection closes after processing all complete packets,
    /// or immediately if it is still resuming a session.
    pub fn hang_up(&mut self) {
        self.hung_up = true;
        if self.is_resuming() && !Mutant::ReplacedConnectionWrites.active() {
            // The client may have resumed the session elsewhere. This handshake would take it back,
            // and the writes behind the handshake would follow the client's later ones.
            self.asks.clear();
            self.abort();
        } else if self.complete_bytes == 0 {
            self.abort();
        }
    }

    /// Returns whether the member has yet to answer a handshake that resumes a session.
    pub(crate) fn is_resuming(&self) -> bool {
        matches!(self.phase, Phase::Opening { resumes: true, .. })
    }

    /// Discards unprocessed input. Requests already submitted are still answered.
    pub(super) fn stop_listening(&mut self) {
        self.input = BytesMut::new();
        self.complete_bytes = 0;
    }

    /// Restricts a new connection to four-letter words.
    pub(super) fn deny_session(&mut self) {
        self.denies_session = true;
    }

    /// Makes requests wait until [`release_requests`](Self::release_requests).
    pub(super) fn hold_requests(&mut self) {
        self.holds_requests = true;
    }

    pub(super) fn release_requests(&mut self, watches: &mut Watches, now: Duration) {
        self.holds_requests = false;
        self.now = now;
        self.advance(watches, now);
    }

    /// Returns whether the client has tried SASL since the last call.
    pub(super) fn take_sasl_attempt(&mut self) -> bool {
        mem::take(&mut self.has_tried_sasl)
    }

    /// Closes the connection immediately. The session survives until it times out.
    pub fn abort(&mut self) {
        // The output would otherwise be sent, as soon as the connection has no session.
        if self.withholds_output() {
            self.outbox = Outbox::default();
        }
        let asked = matches!(self.phase, Phase::Opening { .. });
        let session = self.session.take();
        if session.is_some() && self.last_activity > self.last_keep_alive {
            self.asks.push(GatewayRequest::KeepAlive);
        }
        if session.is_some() || asked {
            self.asks.push(GatewayRequest::Leave);
        }
        self.phase = Phase::Closed;
        self.slots = Slots::default();
    }

    /// Closes the connection after flushing its output. The session survives until it times out.
    pub fn leave(&mut self) {
        if self.phase != Phase::Closed {
            self.abort();
            self.phase = Phase::Closing;
        }
    }

    /// Records that `bytes` bytes of [`output`](Self::output) were sent.
    pub fn sent(&mut self, bytes: usize, watches: &mut Watches, now: Duration) {
        self.now = now;
        // While input is paused, consuming output counts as activity.
        if self.phase == Phase::Closing || !self.wants_input() {
            self.last_activity = now;
        }
        let full = self.outbox.len() >= OUTPUT_BYTES_MAX;
        self.outbox.sent(bytes);
        if full {
            self.advance(watches, now);
        }
    }

    /// Passes the queued requests for the member to `take`. They must be submitted in this order.
    pub fn take_asks(&mut self, mut take: impl FnMut(GatewayRequest)) {
        for ask in self.asks.drain(..) {
            take(ask);
        }
    }

    /// Returns the next bytes to send, which are empty if nothing is queued, or if the output
    /// waits for a renewal of the session.
    pub fn output(&self) -> &[u8] {
        if self.withholds_output() { &[] } else { self.outbox.front() }
    }

    /// Returns whether the connection accepts more input. If not, stop reading from the socket.
    ///
    /// It accepts input while responses are pending, because a ping may follow the requests, and
    /// while it resumes a session, because the client may hang up.
    pub fn wants_input(&self) -> bool {
        let listens =
            self.phase == Phase::Handshake || self.is_resuming() || self.phase.has_session();
        listens
            && !self.hung_up
            && self.input.len() < self.options.packet_bytes_max.saturating_add(4)
    }

    /// Returns whether the connection has ended, so that the socket should be closed.
    pub fn is_over(&self) -> bool {
        match self.phase {
            Phase::Closed => true,
            Phase::Closing => self.outbox.len() == 0,
            _ => false,
        }
    }

    /// Returns whether a tick has queued a request or ended the connection.
    pub(super) fn wants_service(&self) -> bool {
        !self.asks.is_empty() || self.is_over()
    }

    /// Returns whether the connection has closed gracefully and flushed its output. The client may
    /// still be sending.
    pub fn is_finished(&self) -> bool {
        self.phase == Phase::Closing && self.outbox.len() == 0
    }

    /// Returns whether the client has closed its session, so that no more input is expected.
    pub fn has_parted(&self) -> bool {
        self.parted
    }

    /// Takes the four-letter word, if the client sent one instead of a handshake. Respond with
    /// [`answer_word`](Self::answer_word).
    pub fn take_word(&mut self) -> Option<[u8; 4]> {
        let word = self.word()?;
        self.input = BytesMut::new();
        self.phase = Phase::Word;
        self.traffic.received += 1;
        Some(word)
    }

    /// Queues the response to a four-letter word, and closes the connection once it is sent.
    pub fn answer_word(&mut self, text: Bytes) {
        if self.phase == Phase::Word {
            // The timeout for reading the response starts now.
            self.phase = Phase::Closing;
            self.last_activity = self.now;
            self.traffic.sent += 1;
            self.outbox.raw(text);
        }
    }

    /// Returns the session while it is attached through this connection.
    pub fn session(&self) -> Option<&Attachment> {
        self.session.as_ref()
    }

    /// Returns the traffic statistics of this connection since the last call.
    pub fn take_traffic(&mut self) -> Traffic {
        mem::take(&mut self.traffic)
    }

    /// Returns the number of requests that await a response.
    pub fn pending(&self) -> usize {
        self.slots.len()
    }

    /// Returns whether all requests have been answered and all output has been sent.
    pub fn is_idle(&self) -> bool {
        let waits =
            matches!(self.phase, Phase::Opening { .. } | Phase::Identifying { .. } | Phase::Word);
        self.slots.is_empty() && self.asks.is_empty() && self.outbox.len() == 0 && !waits
    }

    /// Returns the bytes used by incomplete packets, pending requests and unsent output.
    pub fn held_bytes(&self) -> usize {
        self.input.capacity() + self.slots.kept_bytes + self.outbox.len()
    }

    /// Returns the four-letter word with which the input starts, if there has been no handshake.
    fn word(&self) -> Option<[u8; 4]> {
        let word: [u8; 4] = self.input.get(..4)?.try_into().ok()?;
        (self.phase == Phase::Handshake && word.iter().all(u8::is_ascii_lowercase)).then_some(word)
    }

    /// Returns whether the phase and the limits on buffering allow another packet to be processed.
    fn takes_requests(&self) -> bool {
        (self.phase == Phase::Handshake || self.phase == Phase::Serving && !self.holds_requests)
            && self.slots.len() < self.options.requests_max
            && self.slots.views < VIEWS_MAX
            && self.slots.kept_bytes < KEPT_BYTES_MAX
            && self.outbox.len() < OUTPUT_BYTES_MAX
    }

    /// Processes as much buffered input as possible.
    fn advance(&mut self, watches: &mut Watches, now: Duration) {
        self.answer_local_requests(watches);
        while self.takes_requests() && self.word().is_none() {
            let Some(packet) = self.next_packet() else {
                break;
            };
            self.traffic.received += 1;
            match self.phase {
                Phase::Handshake if self.denies_session => return self.abort(),
                Phase::Handshake => self.connect(&packet),
                _ => self.request(packet),
            }
            self.answer_local_requests(watches);
        }
        if self.hung_up && self.complete_bytes == 0 {
            return self.abort();
        }
        if self.phase == Phase::Serving {
            self.keep_alive(now);
        }
    }

    /// Returns the size, including its prefix, of the packet at offset `at` if it is complete.
    fn complete_packet_length(&self, at: usize) -> Option<usize> {
        let rest = self.input.get(at..)?;
        let length: [u8; 4] = rest.get(..4)?.try_into().ok()?;
        let length = usize::try_from(i32::from_be_bytes(length)).ok()?.checked_add(4)?;
        (length <= rest.len()).then_some(length)
    }

    /// Takes the next packet from the input, without its length prefix, if it is complete and does
    /// not have to wait. An invalid length closes the connection.
    fn next_packet(&mut self) -> Option<Bytes> {
        let length: [u8; 4] = self.input.get(..4)?.try_into().ok()?;
        let length = usize::try_from(i32::from_be_bytes(length)).ok();
        // A negative length is rejected regardless of the limit.
        let Some(length) = length.filter(|length| *length <= self.options.packet_bytes_max) else {
            self.abort();
            return None;
        };
        if self.input.len() < 4 + length {
            // Do not reserve memory for the announced length, which is untrusted.
            return None;
        }
        if self.phase == Phase::Serving && self.must_wait() {
            return None;
        }
        if self.listings == Permit::One {
            self.listings = Permit::None;
        }
        self.complete_bytes = self.complete_bytes.saturating_sub(4 + length);
        self.input.advance(4);
        Some(self.input.split_to(length).freeze())
    }

    /// Returns the operation of the next packet, which follows the length prefix and the xid.
    fn next_op(&self) -> Option<OpCode> {
        OpCode::from_number(i32::from_be_bytes(self.input.get(8..12)?.try_into().ok()?))
    }

    /// Returns whether the next packet must wait: a write waits for earlier syncs and while writes
    /// are held, a listing for its turn, and `auth` and `reconfig` for all earlier requests.
    fn must_wait(&self) -> bool {
        match self.next_op() {
            Some(op) if op.is_listing() => self.listings == Permit::None,
            Some(OpCode::Auth | OpCode::Reconfig) => !self.slots.is_empty(),
            // Closing a session only releases its znodes, which should not be delayed.
            Some(OpCode::CloseSession) => self.slots.syncs > 0,
            Some(op) => op.is_write() && (self.slots.syncs > 0 || self.holds_writes),
            None => false,
        }
    }

    /// Takes the oldest pending request, and records it as answered in the statistics.
    fn next_slot(&mut self) -> Option<Slot> {
        let slot = self.slots.pop()?;
        self.traffic.answered(&slot.header, (slot.since, self.now), self.wire_zxid());
        Some(slot)
    }

    /// Queues an event. The events that a client missed while it was disconnected are sent without
    /// a zxid: a client that recorded it and then disconnected before receiving the rest would not
    /// request them again.
    fn send_event(&mut self, zxid: Option<Zxid>, kind: EventType, path: &Path) {
        // A ping may be answered before the other events of this transaction.
        self.zxid = self.zxid.max(zxid.map_or(Zxid::ZERO, Zxid::before));
        let zxid = zxid.map_or(-1, |zxid| i64::try_from(zxid.as_u64()).unwrap_or(i64::MAX));
        self.traffic.sent += 1;
        if self.outbox.len() > WAITING_BYTES_MAX {
            // The client is not reading, and events would accumulate without limit.
            return self.abort();
        }
        self.outbox.packet(|out| {
            ReplyHeader { xid: xid::EVENT, zxid, err: 0 }.write(out);
            let path = path.as_str();
            WatcherEvent { kind: kind.number(), state: SYNC_CONNECTED, path }.write(out);
        });
    }

    fn wire_zxid(&self) -> i64 {
        i64::try_from(self.zxid.as_u64()).unwrap_or(i64::MAX)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Its buffers can hold passwords.
        f.debug_struct("Connection")
            .field("id", &self.id)
            .field("phase", &self.phase)
            .field("identities", &self.identities)
            .finish_non_exhaustive()
    }
}

impl Phase {
    /// Returns whether the client has a session and receives events.
    fn has_session(self) -> bool {
        matches!(self, Self::Serving | Self::Identifying { .. } | Self::Reconfiguring)
    }
}

/// The unsent bytes at which request processing pauses.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The unsent bytes above which a further event or view read closes the connection.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The bytes of pending requests at which request processing pauses.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of pending view reads, each of which may have a large response.
const VIEWS_MAX: usize = 16;
