//! One connection of a client: bytes in, bytes out, and between them what it asks of a node.
//!
//! **Feed bytes, answers and time; then take what it asks, and what it sends, until there is no
//! more.** It owns no socket, clock or thread, and knows no other connection.
//!
//! Invariants:
//! - Answers leave in the order of the requests; an event leaves when it is told.
//! - A write is not asked for while a sync before it waits: the node answers what was asked in
//!   between after the sync, from a tree without that write.
//! - What waits is bounded: past a bound, bytes are not looked at, and are not to be read either.

mod answers;
mod life;
mod pauses;
mod requests;

use std::{mem, net::IpAddr, sync::Arc, time::Duration};

use bytes::{Buf as _, Bytes, BytesMut};

use crate::{
    client::{GatewayAnswer, GatewayRequest},
    id::{Secret, Zxid},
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
        slot::{Slot, Slots},
        traffic::Traffic,
        watches::Watches,
    },
};

/// A connection of a client; see the [module](crate::zookeeper).
#[derive(Debug)]
pub struct Connection {
    options: Arc<ConnectionOptions>,
    /// Its number among the watches.
    id: u64,
    phase: Phase,
    input: BytesMut,
    /// Bytes of whole packets, with which the input begins.
    whole: usize,
    slots: Slots,
    asks: Vec<GatewayRequest>,
    outbox: Outbox,
    secret: Secret,
    session: Option<Attachment>,
    identities: Identities,
    /// The newest transaction that the client was told of.
    zxid: Zxid,
    /// When it was opened, when the client was last heard of, and when the node was told so.
    opened: Duration,
    heard: Duration,
    kept: Duration,
    /// Since when the node has not confirmed that the session lives on.
    unrenewed: Option<Duration>,
    now: Duration,
    traffic: Traffic,
    /// The client has ended its session, and says nothing more.
    parted: bool,
    /// The client sends nothing more; what it has sent is still asked for.
    hung_up: bool,
    /// Whether somebody takes changes of the members, and one that was asked for.
    reconfigures: bool,
    reconfig: Option<Reconfig>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waits for the first packet.
    Handshake,
    /// Waits for the answer to a four-letter word.
    Word,
    /// Waits for a session; the client said whether a server that only reads will do.
    Opening {
        says_read_only: bool,
    },
    Serving,
    /// Waits for the session's attachment under one more identity, which this packet proved.
    Identifying {
        xid: i32,
    },
    /// Waits for a change of the members.
    Reconfiguring,
    /// Sends what there is to send.
    Closing,
    Closed,
}

impl Connection {
    /// A connection from `peer`, which has the number `id` among the [`Watches`]. `secret` is of a
    /// session that it may open: 16 bytes that nobody can guess.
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
            whole: 0,
            slots: Slots::default(),
            asks: Vec::new(),
            outbox: Outbox::default(),
            secret,
            session: None,
            identities,
            zxid: Zxid::ZERO,
            opened: now,
            heard: now,
            kept: now,
            unrenewed: None,
            now,
            traffic: Traffic::default(),
            parted: false,
            hung_up: false,
            reconfigures: false,
            reconfig: None,
        }
    }

    /// The client has shown a certificate with this subject, before it has said anything.
    #[cfg(feature = "tls-no-provider")]
    pub(super) fn certify(&mut self, subject: &str) {
        let identities = crate::op::Subject::new(subject).ok().and_then(|subject| {
            let own = self.identities.as_slice().iter().cloned();
            Identities::new(own.chain([Identity::X509(subject)])).ok()
        });
        match identities {
            Some(identities) => self.identities = identities,
            // It would be taken for somebody else.
            None => self.abort(),
        }
    }

    /// Takes bytes of the client.
    pub fn receive(&mut self, bytes: &[u8], watches: &mut Watches, now: Duration) {
        self.now = now;
        self.traffic.received_bytes += bytes.len() as u64;
        self.input.extend_from_slice(bytes);
        // Each whole packet says that the client lives, also if it has to wait.
        while let Some(packet) = self.first_length(self.whole) {
            self.whole += packet;
            self.heard = now;
        }
        self.advance(watches, now);
    }

    /// Takes what the node answers, in its order.
    pub fn answer(&mut self, answer: GatewayAnswer, watches: &mut Watches, now: Duration) {
        self.now = now;
        match (self.phase, answer) {
            (Phase::Closing | Phase::Closed, _) => return,
            (Phase::Opening { says_read_only }, GatewayAnswer::Session(result)) => {
                self.opened(result, says_read_only, now);
            }
            (Phase::Identifying { xid }, GatewayAnswer::Session(Ok(attachment))) => {
                self.session = Some(attachment);
                self.phase = Phase::Serving;
                (self.kept, self.unrenewed) = (now, None);
                self.identified(xid, ErrorCode::Ok);
            }
            (phase, GatewayAnswer::Over(cause)) if phase.has_session() => self.over(cause),
            (_, GatewayAnswer::Renewed(until)) => return self.renewed(until),
            (Phase::Serving, GatewayAnswer::Reply { zxid, result }) => self.replied(zxid, result),
            (Phase::Serving, GatewayAnswer::Read { zxid, result }) => {
                self.read(zxid, result, watches);
            }
            _ => self.abort(),
        }
        self.advance(watches, now);
    }

    /// Takes an event of a watch that this connection had.
    pub fn event(&mut self, notification: (EventType, &Path), event: &Event) {
        let (kind, path) = notification;
        let shown = match kind {
            EventType::NodeChildrenChanged => event.shows_above_to(&self.identities),
            _ => event.shows_to(&self.identities),
        };
        if !self.phase.has_session() || !shown {
            return;
        }
        self.send_event(Some(event.zxid), kind, path);
    }

    /// Takes time: tells the node that the client lives, and ends what is past its time.
    pub fn tick(&mut self, now: Duration) {
        self.now = now;
        let (silent, timeout) = (now.saturating_sub(self.heard), self.timeout());
        match self.phase {
            Phase::Handshake | Phase::Opening { .. } | Phase::Word => {
                if now.saturating_sub(self.opened) > self.options.handshake_max {
                    self.abort();
                }
            }
            Phase::Serving | Phase::Identifying { .. } | Phase::Reconfiguring => {
                self.keep_alive(now);
                if silent > timeout || self.is_cut_off(now) {
                    self.abort();
                }
            }
            // It has had its time to take what was sent.
            Phase::Closing if silent > timeout => self.abort(),
            Phase::Closing | Phase::Closed => {}
        }
    }

    /// The client sends nothing more. Ends the connection once all whole packets were looked at.
    pub fn hang_up(&mut self) {
        self.hung_up = true;
        if self.whole == 0 {
            self.abort();
        }
    }

    /// Looks at no further packet. What was asked for is still answered.
    pub(super) fn stop_listening(&mut self) {
        (self.input, self.whole) = (BytesMut::new(), 0);
    }

    /// The client is gone, or is to go: its session lives on for its time-out.
    pub fn abort(&mut self) {
        let asked = matches!(self.phase, Phase::Opening { .. });
        let session = self.session.take();
        if session.is_some() && self.heard > self.kept {
            self.asks.push(GatewayRequest::KeepAlive);
        }
        if session.is_some() || asked {
            self.asks.push(GatewayRequest::Leave);
        }
        self.phase = Phase::Closed;
        self.slots = Slots::default();
    }

    /// Ends it when what there is to send has left; the session lives on for its time-out.
    pub fn leave(&mut self) {
        if self.phase != Phase::Closed {
            self.abort();
            self.phase = Phase::Closing;
        }
    }

    /// So many bytes of [`output`](Self::output) have left.
    pub fn sent(&mut self, bytes: usize, watches: &mut Watches, now: Duration) {
        self.now = now;
        // Who is not read shows by what it takes that it lives.
        if self.phase == Phase::Closing || !self.wants_input() {
            self.heard = now;
        }
        let full = self.outbox.len() >= OUTPUT_BYTES_MAX;
        self.outbox.sent(bytes);
        if full {
            self.advance(watches, now);
        }
    }

    /// Takes what it asks of the node, in this order.
    pub fn take_asks(&mut self, mut take: impl FnMut(GatewayRequest)) {
        self.asks.drain(..).for_each(&mut take);
    }

    /// What is to be sent next; empty if nothing is.
    pub fn output(&self) -> &[u8] {
        self.outbox.front()
    }

    /// Whether it takes more bytes: else leave them where they are. It does so also while answers
    /// wait, for a ping may come behind the requests.
    pub fn wants_input(&self) -> bool {
        let listens = self.phase == Phase::Handshake || self.phase.has_session();
        listens
            && !self.hung_up
            && self.input.len() < self.options.packet_bytes_max.saturating_add(4)
    }

    /// Whether it is over: close it.
    pub fn is_over(&self) -> bool {
        match self.phase {
            Phase::Closed => true,
            Phase::Closing => self.outbox.len() == 0,
            _ => false,
        }
    }

    /// Whether time alone has led to something to ask, or to its end.
    pub(super) fn wants_service(&self) -> bool {
        !self.asks.is_empty() || self.is_over()
    }

    /// Whether it has sent all that it had to, and ended itself: the client may still be sending.
    pub fn is_finished(&self) -> bool {
        self.phase == Phase::Closing && self.outbox.len() == 0
    }

    /// Whether the client itself has ended the session: nothing is to come from it any more.
    pub fn has_parted(&self) -> bool {
        self.parted
    }

    /// Takes the first four bytes, if they are no length of a packet: a word, to be answered with
    /// [`answer_word`](Self::answer_word).
    pub fn take_word(&mut self) -> Option<[u8; 4]> {
        let word = self.word()?;
        self.input = BytesMut::new();
        self.phase = Phase::Word;
        self.traffic.received += 1;
        Some(word)
    }

    /// Answers a word, and ends.
    pub fn answer_word(&mut self, text: Bytes) {
        if self.phase == Phase::Word {
            // From here on it has its time to take it.
            (self.phase, self.heard) = (Phase::Closing, self.now);
            self.traffic.sent += 1;
            self.outbox.raw(text);
        }
    }

    /// The session, while it is attached here.
    pub fn session(&self) -> Option<&Attachment> {
        self.session.as_ref()
    }

    /// What went through it since the last call.
    pub fn take_traffic(&mut self) -> Traffic {
        mem::take(&mut self.traffic)
    }

    /// Requests that wait for an answer.
    pub fn pending(&self) -> usize {
        self.slots.len()
    }

    /// Whether the client waits for nothing that it has asked for.
    pub fn is_idle(&self) -> bool {
        let waits =
            matches!(self.phase, Phase::Opening { .. } | Phase::Identifying { .. } | Phase::Word);
        self.slots.is_empty() && self.asks.is_empty() && self.outbox.len() == 0 && !waits
    }

    /// Bytes that it holds: of packets that are not complete or wait, and of what is to be sent.
    pub fn held_bytes(&self) -> usize {
        self.input.capacity() + self.slots.kept_bytes + self.outbox.len()
    }

    fn word(&self) -> Option<[u8; 4]> {
        let word: [u8; 4] = self.input.get(..4)?.try_into().ok()?;
        (self.phase == Phase::Handshake && word.iter().all(u8::is_ascii_lowercase)).then_some(word)
    }

    fn takes_requests(&self) -> bool {
        matches!(self.phase, Phase::Handshake | Phase::Serving)
            && self.slots.len() < self.options.requests_max
            && self.slots.views < VIEWS_MAX
            && self.slots.kept_bytes < KEPT_BYTES_MAX
            && self.outbox.len() < OUTPUT_BYTES_MAX
    }

    /// Goes on with the bytes that have come.
    fn advance(&mut self, watches: &mut Watches, now: Duration) {
        self.take_turns(watches);
        while self.takes_requests() && self.word().is_none() {
            let Some(packet) = self.next_packet() else {
                break;
            };
            self.traffic.received += 1;
            match self.phase {
                Phase::Handshake => self.connect(&packet),
                _ => self.request(packet),
            }
            self.take_turns(watches);
        }
        if self.hung_up && self.whole == 0 {
            return self.abort();
        }
        if self.phase == Phase::Serving {
            self.keep_alive(now);
        }
    }

    /// Bytes of the packet that begins there, with its length, if all of it has come.
    fn first_length(&self, at: usize) -> Option<usize> {
        let rest = self.input.get(at..)?;
        let length: [u8; 4] = rest.get(..4)?.try_into().ok()?;
        let length = usize::try_from(i32::from_be_bytes(length)).ok()?.checked_add(4)?;
        (length <= rest.len()).then_some(length)
    }

    fn next_packet(&mut self) -> Option<Bytes> {
        let length: [u8; 4] = self.input.get(..4)?.try_into().ok()?;
        let length = usize::try_from(i32::from_be_bytes(length)).ok();
        // A negative one is refused whatever the bound is.
        let Some(length) = length.filter(|it| *it <= self.options.packet_bytes_max) else {
            self.abort();
            return None;
        };
        if self.input.len() < 4 + length {
            // Room is made for what has come, not for what is said to come.
            return None;
        }
        if self.phase == Phase::Serving && self.must_wait() {
            return None;
        }
        self.whole = self.whole.saturating_sub(4 + length);
        self.input.advance(4);
        Some(self.input.split_to(length).freeze())
    }

    /// Whether the next packet has to wait for an answer: a write behind a sync, and what nothing
    /// else is done beside behind anything.
    fn must_wait(&self) -> bool {
        let op: Option<[u8; 4]> = self.input.get(8..12).and_then(|it| it.try_into().ok());
        match op.and_then(|op| OpCode::from_number(i32::from_be_bytes(op))) {
            Some(OpCode::Auth | OpCode::Reconfig) => !self.slots.is_empty(),
            Some(op) => self.slots.syncs > 0 && op.is_write(),
            None => false,
        }
    }

    fn next_slot(&mut self) -> Option<Slot> {
        let slot = self.slots.pop()?;
        self.traffic.answered(&slot.header, (slot.since, self.now), self.wire_zxid());
        Some(slot)
    }

    /// Sends an event. What a client has missed is told without a zxid: if it took one for seen,
    /// and were cut off before the rest, it would not ask for that again.
    fn send_event(&mut self, zxid: Option<Zxid>, kind: EventType, path: &Path) {
        self.zxid = self.zxid.max(zxid.unwrap_or(Zxid::ZERO));
        let zxid = zxid.map_or(-1, |zxid| i64::try_from(zxid.as_u64()).unwrap_or(i64::MAX));
        self.traffic.sent += 1;
        if self.outbox.len() > WAITING_BYTES_MAX {
            // A client that takes nothing: what it has to be told has no end.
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

impl Phase {
    /// Whether the client has its session, and is told of events.
    fn has_session(self) -> bool {
        matches!(self, Self::Serving | Self::Identifying { .. } | Self::Reconfiguring)
    }
}

/// Bytes to be sent from which on no request is looked at.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Bytes to be sent above which a client that is told more takes too little.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Bytes of packets that wait from which on no request is looked at.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// Reads of the whole tree that wait: each may have a long answer.
const VIEWS_MAX: usize = 16;
