//! The sans-IO state machine for one client connection.
//!
//! **Feed it bytes, responses and time, then drain its requests and its output.** It owns no
//! socket, clock or thread, and is independent of other connections. Its *owner* is the code that
//! does this, usually the listener.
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
mod skipped_acls;
mod turns;

use std::{fmt, mem, net::IpAddr, sync::Arc, time::Duration};

use bytes::{Buf as _, Bytes, BytesMut};

use self::turns::ListingAllowance;
use crate::{
    base::{
        id::{Secret, Zxid},
        mutant::Mutant,
        op::{Event, Identities, Identity},
        path::Path,
    },
    client::{GatewayAnswer, GatewayRequest},
    core::node::Attachment,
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
pub(crate) struct Connection {
    options: Arc<ConnectionOptions>,
    /// The connection's id in `Watches`.
    id: u64,
    phase: Phase,
    /// The bytes from the client that have not been processed. Each packet has a 4-byte length
    /// prefix.
    input: BytesMut,
    /// The length of the complete packets at the start of `input`.
    complete_bytes: usize,
    /// The client's requests that await a response, in order.
    slots: Slots,
    /// The requests for the member that the owner has yet to take.
    member_requests: Vec<GatewayRequest>,
    /// The bytes for the client that have not been sent.
    outbox: Outbox,
    /// The session's password: a random one for a new session, or else the one in the handshake.
    secret: Secret,
    /// The attachment of the client's session, while this connection has it.
    session: Option<Attachment>,
    /// The identities that the client has proven: its address, its certificate and its passwords.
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
    /// The time that the owner has last passed in.
    now: Duration,
    traffic: Traffic,
    /// Whether the client has closed its session, and so will send nothing more.
    has_closed_session: bool,
    /// Whether the client has closed its side. Packets already received are still submitted.
    hung_up: bool,
    /// Whether a handshake closes the connection, because it was accepted beyond a limit and may
    /// only send a four-letter word.
    denies_session: bool,
    /// Whether the requests behind the handshake wait until the listener has created
    /// `/zookeeper/config`, which the client must not see incomplete.
    holds_requests: bool,
    /// Whether the client has tried SASL since the owner last asked. SASL is not supported, so the
    /// owner logs a warning.
    has_tried_sasl: bool,
    /// Whether the owner handles `reconfig` requests, which change the membership.
    accepts_reconfig: bool,
    /// The `reconfig` request that the owner has yet to take.
    reconfig: Option<Reconfig>,
    /// The number of listings that the connection may start without waiting for its turn: any
    /// number if the owner does not schedule them, and otherwise one or none.
    listing_allowance: ListingAllowance,
    /// Whether this connection's responses and notifications wait in the listener's backlog.
    lags: bool,
    /// Whether the next write waits, because earlier ones have left very many notifications in the
    /// listener's backlog.
    holds_writes: bool,
    /// Whether the cluster has automatic recovery, so that another cluster may grant this session's
    /// locks after its earliest expiry. See [`withholds_output`](Self::withholds_output).
    is_replaceable: bool,
    /// Maps member ids to the server numbers that the client sees in `/zookeeper/config`.
    numbering: Numbering,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waiting for the first packet.
    Handshake,
    /// Waiting for the owner to answer a four-letter word.
    Word,
    /// Waiting for the member to open or resume the session.
    Opening {
        /// Whether the handshake had the field `read_only`. The response must have it only if so.
        says_read_only: bool,
        /// Whether the handshake asked for an existing session.
        resumes: bool,
    },
    /// Processing requests.
    Serving,
    /// Waiting for the session to reattach with the identity that the `auth` request `xid` has
    /// added. The member checks ACLs against the identities of the attachment.
    Identifying { xid: i32 },
    /// Waiting for a membership change.
    Reconfiguring,
    /// Flushing the remaining output.
    Closing,
    /// Ended. The socket is closed even if output remains.
    Closed,
}

impl Connection {
    /// Creates a connection from `peer`, which `id` identifies in [`Watches`].
    ///
    /// `secret` becomes the password if the client opens a new session. It must be unpredictable.
    pub(crate) fn new(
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
            member_requests: Vec::new(),
            outbox: Outbox::default(),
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
            has_closed_session: false,
            hung_up: false,
            denies_session: false,
            holds_requests: false,
            has_tried_sasl: false,
            accepts_reconfig: false,
            reconfig: None,
            listing_allowance: ListingAllowance::Any,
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
        let identities = crate::base::op::Subject::new(subject).ok().and_then(|subject| {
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
    pub(crate) fn receive(&mut self, bytes: &[u8], watches: &mut Watches, now: Duration) {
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
    pub(crate) fn answer(&mut self, answer: GatewayAnswer, watches: &mut Watches, now: Duration) {
        self.now = now;
        match (self.phase, answer) {
            (Phase::Closing | Phase::Closed, _) => return,
            (Phase::Opening { says_read_only, .. }, GatewayAnswer::Session(result)) => {
                self.finish_handshake(result, says_read_only, now);
            }
            (Phase::Identifying { xid }, GatewayAnswer::Session(Ok(attachment))) => {
                self.session = Some(attachment);
                self.phase = Phase::Serving;
                // Reattaching has renewed the session.
                self.last_keep_alive = now;
                self.unconfirmed_since = None;
                self.respond_to_auth(xid, ErrorCode::Ok);
            }
            // `Over` means that the session has ended, or has moved to another connection.
            (phase, GatewayAnswer::Over(cause)) if phase.has_session() => self.handle_detach(cause),
            // `Renewed` confirms a keep-alive. Like `Replaceable`, it frees no slot, so there is no
            // need to `advance`.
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
            // The response does not fit the phase, or reattaching the session has failed.
            _ => self.abort(),
        }
        self.advance(watches, now);
    }

    /// Queues an event for one of this connection's watches, if the ACL lets the client see it.
    pub(crate) fn event(&mut self, notification: (EventType, &Path), event: &Event) {
        let (kind, path) = notification;
        // With the option `skips_acls`, the client counts as the superuser outside `/quorate`.
        // Otherwise the identities do not depend on the path.
        let who = &self.identities_at(path.as_str());
        let is_readable = match kind {
            // This notification is about the parent of the znode that has changed, so the parent's
            // ACL applies.
            EventType::NodeChildrenChanged => event.shows_above_to(who),
            _ => event.shows_to(who),
        };
        if !self.phase.has_session() || !is_readable {
            return;
        }
        self.send_event(Some(event.zxid), kind, path);
    }

    /// Advances time: sends keep-alives to the member and enforces timeouts.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.now = now;
        let silence = now.saturating_sub(self.last_activity);
        let timeout = self.timeout();
        match self.phase {
            Phase::Handshake | Phase::Opening { .. } | Phase::Word => {
                if now.saturating_sub(self.accepted_at) > self.options.handshake_max {
                    self.abort();
                }
            }
            Phase::Serving | Phase::Identifying { .. } | Phase::Reconfiguring => {
                self.keep_alive(now);
                // The client is cut off if this member cannot renew its session, which is about to
                // expire. It must then try another member.
                if silence > timeout || self.is_cut_off(now) {
                    self.abort();
                }
            }
            // The client did not read the remaining output in time.
            Phase::Closing if silence > timeout => self.abort(),
            Phase::Closing | Phase::Closed => {}
        }
    }

    /// Signals the end of input. The connection closes after processing all complete packets,
    /// or immediately if it is still resuming a session.
    pub(crate) fn hang_up(&mut self) {
        self.hung_up = true;
        if self.is_resuming() && !Mutant::ReplacedConnectionWrites.active() {
            // The client may have resumed the session elsewhere. This handshake would take it back,
            // and the writes behind the handshake would follow the client's later ones.
            self.member_requests.clear();
            self.abort();
        } else if self.complete_bytes == 0 {
            // Otherwise `advance` aborts once it has processed the last complete packet.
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

    /// Restricts a new connection to four-letter words, because it exceeds a connection limit.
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
    pub(crate) fn abort(&mut self) {
        // Output is withheld if it would let the client trust its session beyond the last renewal.
        // `withholds_output` needs the session, which is given up below, so the output would be
        // released. Drop it instead.
        if self.withholds_output() {
            self.outbox = Outbox::default();
        }
        let is_opening = matches!(self.phase, Phase::Opening { .. });
        let session = self.session.take();
        // The client counts its session timeout from its last packet, so report activity that no
        // keep-alive has covered yet.
        if session.is_some() && self.last_activity > self.last_keep_alive {
            self.member_requests.push(GatewayRequest::KeepAlive);
        }
        // `Leave` tells the member that the client has disconnected. It is also needed during the
        // handshake, because the member may be about to attach the session.
        if session.is_some() || is_opening {
            self.member_requests.push(GatewayRequest::Leave);
        }
        self.phase = Phase::Closed;
        self.slots = Slots::default();
    }

    /// Closes the connection after flushing its output. The session survives until it times out.
    pub(crate) fn leave(&mut self) {
        if self.phase != Phase::Closed {
            // `abort` releases the session. Unlike `Closed`, `Closing` lets the output be sent.
            self.abort();
            self.phase = Phase::Closing;
        }
    }

    /// Records that `bytes` bytes of [`output`](Self::output) were sent.
    pub(crate) fn sent(&mut self, bytes: usize, watches: &mut Watches, now: Duration) {
        self.now = now;
        // While input is not read, the client's pings go unnoticed. Its reading of output then
        // counts as activity, so that it is not timed out.
        if self.phase == Phase::Closing || !self.wants_input() {
            self.last_activity = now;
        }
        let was_full = self.outbox.len() >= OUTPUT_PAUSE_BYTES;
        self.outbox.sent(bytes);
        // Requests were paused for lack of space, and may now continue.
        if was_full {
            self.advance(watches, now);
        }
    }

    /// Passes the queued requests for the member to `take`. They must be submitted in this order.
    pub(crate) fn take_asks(&mut self, mut take: impl FnMut(GatewayRequest)) {
        for request in self.member_requests.drain(..) {
            take(request);
        }
    }

    /// Returns the next bytes to send, which are empty if nothing is queued, or if the output
    /// waits for a renewal of the session.
    pub(crate) fn output(&self) -> &[u8] {
        if self.withholds_output() { &[] } else { self.outbox.front() }
    }

    /// Returns whether the connection accepts more input. If not, stop reading from the socket.
    ///
    /// It accepts input while responses are pending, because a ping may follow the requests, and
    /// while it resumes a session, because the client may hang up.
    pub(crate) fn wants_input(&self) -> bool {
        let is_open_for_input =
            self.phase == Phase::Handshake || self.is_resuming() || self.phase.has_session();
        // The buffer must have room for the largest packet and its length prefix, but no more.
        is_open_for_input
            && !self.hung_up
            && self.input.len() < self.options.packet_bytes_max.saturating_add(4)
    }

    /// Returns whether the connection has ended, so that the socket should be closed. It was either
    /// aborted, or [closed gracefully](Self::is_finished).
    pub(crate) fn is_over(&self) -> bool {
        match self.phase {
            Phase::Closed => true,
            Phase::Closing => self.outbox.len() == 0,
            _ => false,
        }
    }

    /// Returns whether the owner must serve the connection, because a tick has queued a request or
    /// ended it.
    pub(super) fn wants_service(&self) -> bool {
        !self.member_requests.is_empty() || self.is_over()
    }

    /// Returns whether the connection has closed gracefully and flushed its output. The client may
    /// still be sending.
    ///
    /// This implies [`is_over`](Self::is_over).
    pub(crate) fn is_finished(&self) -> bool {
        self.phase == Phase::Closing && self.outbox.len() == 0
    }

    /// Returns whether the client has closed its session, so that no more input is expected.
    pub(crate) fn has_parted(&self) -> bool {
        self.has_closed_session
    }

    /// Takes the four-letter word, if the client sent one instead of a handshake. Respond with
    /// [`answer_word`](Self::answer_word).
    pub(crate) fn take_word(&mut self) -> Option<[u8; 4]> {
        let word = self.word()?;
        self.input = BytesMut::new();
        self.phase = Phase::Word;
        self.traffic.received += 1;
        Some(word)
    }

    /// Queues the response to a four-letter word, and closes the connection once it is sent.
    pub(crate) fn answer_word(&mut self, text: Bytes) {
        if self.phase == Phase::Word {
            // The timeout for reading the response starts now.
            self.phase = Phase::Closing;
            self.last_activity = self.now;
            self.traffic.sent += 1;
            self.outbox.raw(text);
        }
    }

    /// Returns the session while it is attached through this connection.
    pub(crate) fn session(&self) -> Option<&Attachment> {
        self.session.as_ref()
    }

    /// Returns the traffic statistics of this connection since the last call.
    pub(crate) fn take_traffic(&mut self) -> Traffic {
        mem::take(&mut self.traffic)
    }

    /// Returns the number of requests that await a response.
    pub(crate) fn pending(&self) -> usize {
        self.slots.len()
    }

    /// Returns whether all requests have been answered and all output has been sent.
    pub(crate) fn is_idle(&self) -> bool {
        let awaits_answer =
            matches!(self.phase, Phase::Opening { .. } | Phase::Identifying { .. } | Phase::Word);
        self.slots.is_empty()
            && self.member_requests.is_empty()
            && self.outbox.len() == 0
            && !awaits_answer
    }

    /// Returns the bytes used by incomplete packets, pending requests and unsent output.
    pub(crate) fn held_bytes(&self) -> usize {
        self.input.capacity() + self.slots.kept_bytes + self.outbox.len()
    }

    /// Returns the four-letter word with which the input starts, if there has been no handshake.
    fn word(&self) -> Option<[u8; 4]> {
        let word: [u8; 4] = self.input.get(..4)?.try_into().ok()?;
        // Read as a length prefix, four lowercase letters exceed 1 GiB, so this is no packet.
        (self.phase == Phase::Handshake && word.iter().all(u8::is_ascii_lowercase)).then_some(word)
    }

    /// Returns whether the phase and the limits on buffering allow another packet to be processed.
    fn takes_requests(&self) -> bool {
        (self.phase == Phase::Handshake || self.phase == Phase::Serving && !self.holds_requests)
            && self.slots.len() < self.options.requests_max
            && self.slots.views < VIEWS_MAX
            && self.slots.kept_bytes < KEPT_BYTES_MAX
            && self.outbox.len() < OUTPUT_PAUSE_BYTES
    }

    /// Processes as much buffered input as possible.
    fn advance(&mut self, watches: &mut Watches, now: Duration) {
        // Requests that need no result from the member, such as pings, are answered as soon as all
        // earlier ones are.
        self.answer_local_requests(watches);
        // A four-letter word is not a packet, and stays in the input until `take_word`.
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
        // The client has closed its side, and its last complete packet has been submitted.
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
        // `start_listing` grants the allowance only when the next packet is a listing, so this
        // packet uses it up.
        if self.listing_allowance == ListingAllowance::One {
            self.listing_allowance = ListingAllowance::None;
        }
        self.complete_bytes = self.complete_bytes.saturating_sub(4 + length);
        self.input.advance(4);
        Some(self.input.split_to(length).freeze())
    }

    /// Returns the operation of the next packet, which follows the length prefix and the xid, of 4
    /// bytes each.
    fn next_op(&self) -> Option<OpCode> {
        OpCode::from_number(i32::from_be_bytes(self.input.get(8..12)?.try_into().ok()?))
    }

    /// Returns whether the next packet must wait: a write waits for earlier syncs and while writes
    /// are held, a listing for its turn, and `auth` and `reconfig` for all earlier requests,
    /// because the connection processes nothing else while either is pending.
    fn must_wait(&self) -> bool {
        match self.next_op() {
            Some(op) if op.is_listing() => self.listing_allowance == ListingAllowance::None,
            Some(OpCode::Auth | OpCode::Reconfig) => !self.slots.is_empty(),
            // Closing a session is not held with other writes, because other clients may be waiting
            // for its locks.
            Some(OpCode::CloseSession) => self.slots.syncs > 0,
            Some(op) => op.is_write() && (self.slots.syncs > 0 || self.holds_writes),
            None => false,
        }
    }

    /// Takes the oldest pending request, and records it as answered in the statistics.
    fn next_slot(&mut self) -> Option<Slot> {
        let slot = self.slots.pop()?;
        self.traffic.answered(&slot.header, (slot.arrived_at, self.now), self.wire_zxid());
        Some(slot)
    }

    /// Queues an event. The events that a client missed while it was disconnected are sent without
    /// a zxid: a client that recorded one and then disconnected before receiving the rest would not
    /// request them again.
    fn send_event(&mut self, zxid: Option<Zxid>, kind: EventType, path: &Path) {
        // Advance only to the zxid before this transaction. A ping may be answered before its other
        // events, and a client that has seen the zxid would not ask for those after a reconnect.
        self.zxid = self.zxid.max(zxid.map_or(Zxid::ZERO, Zxid::before));
        let zxid = zxid.map_or(NO_ZXID, |zxid| i64::try_from(zxid.as_u64()).unwrap_or(i64::MAX));
        self.traffic.sent += 1;
        if self.outbox.len() > OUTPUT_ABORT_BYTES {
            // The client is not reading, and events would accumulate without limit.
            return self.abort();
        }
        self.outbox.packet(|out| {
            ReplyHeader { xid: xid::EVENT, zxid, err: 0 }.write(out);
            let path = path.as_str();
            WatcherEvent { kind: kind.number(), state: SYNC_CONNECTED, path }.write(out);
        });
    }

    /// Returns the zxid for the header of a response.
    fn wire_zxid(&self) -> i64 {
        i64::try_from(self.zxid.as_u64()).unwrap_or(i64::MAX)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The buffers are omitted, because they can hold passwords.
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
const OUTPUT_PAUSE_BYTES: usize = 1 << 20;
/// The unsent bytes above which a further event, or a response from a view, closes the connection.
/// Pausing does not bound those: events need no request, and earlier requests may have large
/// responses.
const OUTPUT_ABORT_BYTES: usize = 64 << 20;
/// The bytes of pending requests at which request processing pauses.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of pending view reads, each of which may have a large response.
const VIEWS_MAX: usize = 16;

/// The zxid of a reply that has none.
const NO_ZXID: i64 = -1;
