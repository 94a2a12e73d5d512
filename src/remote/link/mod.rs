//! A client's endpoint, which sends requests to one member and fails over to the next.
//!
//! It owns no socket, clock or source of randomness. The owner of the socket reports connects and
//! disconnects, passes in received frames, and sends outgoing ones.
//!
//! Invariants: each submitted request other than a keep-alive is answered exactly once, and a
//! session's writes keep their sequence numbers across connections until answered. Both are checked
//! by `Link::check_invariants`. A write without a session is never resent. Asserted in `send`.

mod admin;
mod affinity;
mod claims;
mod endpoint;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod keep_alives;
mod liveness;
mod pages;
mod refusals;
mod requests;
mod rollback;
mod sessions;
#[cfg(test)]
mod tests;
mod throttle;
mod watches;
mod windows;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Duration,
};

use bytes::{Bytes, BytesMut};

use self::{
    admin::PendingAdminRequest,
    affinity::Affinity,
    keep_alives::Renewal,
    liveness::Liveness,
    requests::Pending,
    rollback::RollbackCheck,
    sessions::{Attempt, LinkSession},
    watches::{LinkWatch, Purpose},
    windows::{ReceiveWindow, SendWindow},
};
use crate::{
    id::{ClusterId, Lineage, Secret, SessionId, Zxid},
    mutant::Mutant,
    namespace::View,
    op::{EventList, Identities},
    release::Release,
    remote::{
        ClientMessage, ClientPayload, MemberState, NO_VIEW, PROTOCOL_VERSION, Password,
        ServerMessage, ServerPayload, ZnodeEntry, protocol::ProtocolError,
    },
    request::{
        Caller, Claim, ClaimStatus, Consistency, Endpoint, Output, Read, ReadOp, Request,
        RequestError, SubmitError, Ticket, Watch, WatchId,
    },
    time::lease_deadline,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkOptions {
    /// The maximum drift between the clocks of the client and the members.
    pub(crate) max_drift_ppm: u32,
    pub(crate) request_timeout: Duration,
}

impl LinkOptions {
    /// The same as the members' defaults.
    pub(crate) const DEFAULT: Self =
        Self { max_drift_ppm: 10_000, request_timeout: Duration::from_secs(10) };

    /// Returns the options with this timeout, clamped to one tick of the client and to an hour.
    pub(crate) fn with_request_timeout(self, timeout: Duration) -> Self {
        let request_timeout = timeout.clamp(Duration::from_millis(100), Duration::from_secs(3_600));
        Self { request_timeout, ..self }
    }
}

/// A client's requests, sessions and watches, independent of the member that serves them.
pub(crate) struct Link {
    pub(crate) options: LinkOptions,
    draw: Box<dyn FnMut() -> Option<[u8; 16]> + Send>,
    /// The user name and password.
    login: Option<(String, Password)>,
    /// The name that the connected member has been sent.
    announced_name: Option<String>,
    now: Duration,
    /// The last number that was assigned to a request, a watch or a keep-alive.
    last: u64,
    connection: ConnectionState,
    liveness: Liveness,
    pending: BTreeMap<u64, Pending>,
    pending_bytes: usize,
    /// The number of accepted requests whose response the host has not taken yet.
    unanswered: usize,
    pages: pages::PageWindow,
    /// The session and request number of each write whose caller still waits. Sequence numbers are
    /// not unique: a close can take one that the handles use again.
    awaited: BTreeSet<(SessionId, u64)>,
    sessions: BTreeMap<SessionId, LinkSession>,
    /// The sessions whose backlog the current member takes only slowly, or has just taken.
    throttles: BTreeMap<SessionId, throttle::Throttle>,
    /// Open and attach requests in flight, by number.
    attempts: BTreeMap<u64, Attempt>,
    /// The highest epoch with which an attachment of each session was attempted.
    tried: BTreeMap<SessionId, u64>,
    /// Keep-alives in flight, by number.
    renewals: BTreeMap<u64, Renewal>,
    watches: BTreeMap<u64, LinkWatch>,
    /// The watches of each session.
    session_watches: BTreeSet<(SessionId, u64)>,
    /// Watches that must deliver their missed events before any request is sent.
    lagging: BTreeSet<u64>,
    /// The claims that the current attachment of their session has yet to check, each with that
    /// session. Its renewals are kept from the handles meanwhile.
    unchecked_claims: BTreeSet<(SessionId, u64)>,
    /// The changes in the status of claims, until the host takes them.
    claim_updates: VecDeque<(WatchId, ClaimStatus)>,
    /// New watches that are not established yet, each with the time of its last progress.
    arming: BTreeMap<u64, Duration>,
    /// Watches whose content is requested again as soon as no request is in flight.
    reloads: Vec<u64>,
    /// The protocol version of the connected member.
    member_version: u32,
    /// The shortest TTL of any session or lease, updated at each tick.
    ttl_min: Duration,
    admin_requests: BTreeMap<u64, PendingAdminRequest>,
    /// Whether a member without a leader may provide an image.
    stale_images: bool,
    /// Watches that the member refused for now, and that are retried at the next tick.
    early: Vec<u64>,
    /// The highest zxid that was reported to the application. Later reads are at least as new.
    seen: Zxid,
    rollback_check: Option<RollbackCheck>,
    affinity: Affinity,
    /// The reason why the connected member is unusable, if that is not just the lack of a leader.
    rejection: Option<String>,
    /// The messages to send to the member, before they meet the window.
    out: VecDeque<ClientMessage>,
    window: SendWindow,
    incoming: ReceiveWindow,
    link_events: VecDeque<LinkEvent>,
    /// The addresses that the member has reported, until the dialer takes them.
    addresses: Option<ReportedAddresses>,
    /// The addresses that failed, each with its error.
    tried_members: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConnectionState {
    /// No connection exists.
    Down,
    /// The member has not reported its state yet.
    New { since: Duration },
    /// The member has no leader, and receives only admin requests that need none.
    Leaderless {
        /// The time of the first state or of the last chunk.
        since: Duration,
        /// Whether the member may be asked for an image.
        images: bool,
    },
    /// Requests are being sent.
    Up {
        /// The last time that the member was known to be in contact with a quorum.
        led: Duration,
        /// The number and send time of the unanswered probe, if any.
        probe: Option<(u64, Duration)>,
    },
    /// The member refuses new requests, and has until this time to answer those that cannot be
    /// repeated on another one.
    Draining { until: Duration },
    /// The member was abandoned for this reason.
    Left(&'static str),
}

/// The addresses of the other members, as one member knows them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReportedAddresses {
    pub(crate) addresses: Vec<String>,
    /// The number of leading addresses that are known to be those of voters.
    pub(crate) voters: usize,
    /// Whether the member is in contact with a leader, and so knows the current members.
    pub(crate) is_complete: bool,
}

/// An event from a link to its host.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum LinkEvent {
    /// The same output as from a local member.
    Output(Output),
    /// The request was rejected and has no effect. A session write's sequence number is free again.
    Refused(Ticket, SubmitError),
    /// The write was withheld, because an earlier write of its session was rejected.
    Withheld(Ticket),
    /// A watch was registered, and reports all changes after `zxid`.
    Armed { watch: WatchId, zxid: Zxid, lineage: Lineage },
    /// The initial znodes of a watch, which precede its first event.
    Content { watch: WatchId, zxid: Zxid, nodes: Vec<ZnodeEntry> },
    /// A watch could not be registered.
    Unarmed(WatchId, SubmitError),
    /// The response to an administrative request.
    Learned(Ticket, Result<Vec<Bytes>, RequestError>),
}

impl Link {
    /// Creates a disconnected link. `draw` generates random bytes.
    pub(crate) fn new(
        options: LinkOptions,
        now: Duration,
        draw: impl FnMut() -> Option<[u8; 16]> + Send + 'static,
    ) -> Self {
        Self {
            options,
            draw: Box::new(draw),
            login: None,
            announced_name: None,
            now,
            last: 0,
            connection: ConnectionState::Down,
            liveness: Liveness::default(),
            pending: BTreeMap::new(),
            pending_bytes: 0,
            unanswered: 0,
            pages: pages::PageWindow::default(),
            awaited: BTreeSet::new(),
            sessions: BTreeMap::new(),
            throttles: BTreeMap::new(),
            attempts: BTreeMap::new(),
            tried: BTreeMap::new(),
            renewals: BTreeMap::new(),
            watches: BTreeMap::new(),
            session_watches: BTreeSet::new(),
            lagging: BTreeSet::new(),
            unchecked_claims: BTreeSet::new(),
            claim_updates: VecDeque::new(),
            arming: BTreeMap::new(),
            reloads: Vec::new(),
            member_version: PROTOCOL_VERSION,
            ttl_min: Duration::MAX,
            admin_requests: BTreeMap::new(),
            stale_images: false,
            early: Vec::new(),
            seen: Zxid::ZERO,
            rollback_check: None,
            affinity: Affinity::Any,
            rejection: None,
            out: VecDeque::new(),
            window: SendWindow::default(),
            incoming: ReceiveWindow::default(),
            link_events: VecDeque::new(),
            addresses: None,
            tried_members: None,
        }
    }

    /// Sets the user and password that are sent first on each connection.
    pub(crate) fn log_in(&mut self, user: String, password: Password) {
        self.login = Some((user, password));
    }

    /// Sends the name of this client, unless the member has it or could not decode it.
    pub(crate) fn announce_name(&mut self, name: &str) {
        if self.is_up() && self.member_version >= 5 && self.announced_name.as_deref() != Some(name)
        {
            self.announced_name = Some(name.to_owned());
            self.out.push_back(ClientMessage { number: 0, what: ClientPayload::Name(name.into()) });
        }
    }

    /// Accepts only a member of this cluster at first contact.
    pub(crate) fn expect_cluster(&mut self, cluster: ClusterId) {
        self.affinity = Affinity::Named(cluster);
    }

    /// Sets the current time for the input that follows.
    pub(crate) fn begin_turn(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    /// Reports a new connection. Nothing is sent until the member has reported its state.
    pub(crate) fn connected(&mut self) {
        self.disconnected();
        self.connection = ConnectionState::New { since: self.now };
        self.liveness.unusable = self.liveness.unusable.saturating_add(1);
    }

    /// Reports that the connection was lost or closed.
    pub(crate) fn disconnected(&mut self) {
        if self.connection == ConnectionState::Down {
            return;
        }
        self.connection = ConnectionState::Down;
        self.rejection = None;
        self.rollback_check = None;
        self.out.clear();
        self.announced_name = None;
        self.window = SendWindow::default();
        self.incoming = ReceiveWindow::default();
        self.liveness.disconnected();
        self.pages = pages::PageWindow::default();
        self.throttles.clear();
        self.attempts.clear();
        self.renewals.clear();
        self.early.clear();
        self.lagging.clear();
        self.unchecked_claims.clear();
        self.reloads.clear();
        self.member_version = PROTOCOL_VERSION;
        self.sessions.values_mut().for_each(LinkSession::disconnected);
        self.watches.values_mut().for_each(LinkWatch::connection_lost);
        self.admin_requests.values_mut().for_each(PendingAdminRequest::disconnected);
        self.mark_in_doubt();
    }

    /// Records the addresses that failed since the last connection, each with its error.
    pub(crate) fn tried(&mut self, members: String) {
        self.tried_members = Some(members);
    }

    /// Returns the reason to close the connection and fail over, if there is one.
    pub(crate) fn leaves(&self) -> Option<&str> {
        match self.connection {
            ConnectionState::Left(why) if !Mutant::NeverLeaves.active() => {
                Some(self.rejection.as_deref().unwrap_or(why))
            }
            _ => None,
        }
    }

    /// Returns whether the member has said that it cannot serve, as opposed to failing to respond.
    pub(crate) fn was_turned_away(&self) -> bool {
        self.connection == ConnectionState::Left(LEADERLESS)
    }

    /// Returns whether the connected member has reported its state, and the link stays with it.
    pub(crate) fn has_accepted_member(&self) -> bool {
        matches!(self.connection, ConnectionState::Up { .. } | ConnectionState::Leaderless { .. })
    }

    /// Takes the addresses that the member has reported since the last call.
    pub(crate) fn take_addresses(&mut self) -> Option<ReportedAddresses> {
        self.addresses.take()
    }

    /// Processes a frame from the member.
    pub(crate) fn receive(&mut self, frame: Bytes) -> Result<(), ProtocolError> {
        self.heard();
        self.note_received(frame.len());
        for tell in ServerMessage::all(frame) {
            self.handle_message(tell?);
        }
        self.finish_draining();
        Ok(())
    }

    /// Returns the next frame, of roughly `bytes_max` bytes at most. Its requests count as sent.
    pub(crate) fn send(&mut self, bytes_max: usize) -> Option<Bytes> {
        self.send_pages();
        let mut frame = BytesMut::new();
        while frame.len() < bytes_max {
            let Some(ask) = self.next_message() else {
                break;
            };
            // The request may have been accepted before the member's version was known.
            if let Err(error) = self.check_payload(&ask.what) {
                self.refused(ask.number, error);
                continue;
            }
            ask.put(&mut frame);
            self.note_sent(&ask);
        }
        (!frame.is_empty()).then(|| frame.freeze())
    }

    pub(crate) fn next_event(&mut self) -> Option<LinkEvent> {
        let event = self.link_events.pop_front()?;
        if event.is_response() {
            debug_assert!(self.unanswered > 0, "{event:?} answers no request");
            self.unanswered = self.unanswered.saturating_sub(1);
        }
        Some(event)
    }

    /// Times out overdue requests, and abandons an unresponsive member.
    pub(crate) fn tick(&mut self) {
        self.give_up();
        self.time_out_admin_requests();
        self.time_out_watches();
        self.start_reloads();
        let now = self.now;
        // A client with no sessions, watches or requests probes only to stay connected.
        let is_used =
            !(self.watches.is_empty() && self.sessions.is_empty() && self.pending.is_empty());
        let quiet_max = if is_used { QUIET_MAX } else { UNUSED_QUIET_MAX };
        let awaits_response = self.admin_requests.values().any(PendingAdminRequest::is_sent);
        // Only sessions keep the measurement of commits up to date.
        let has_session = !(self.sessions.is_empty() && self.attempts.is_empty());
        let slack = if has_session { self.liveness.slack() } else { Duration::ZERO };
        match &mut self.connection {
            ConnectionState::Leaderless { since, .. }
                if !awaits_response || now.saturating_sub(*since) >= SILENCE_MAX =>
            {
                self.connection = ConnectionState::Left(LEADERLESS);
            }
            ConnectionState::New { since }
                if now.saturating_sub(*since) >= self.liveness.state_timeout() =>
            {
                self.liveness.timed_out(now);
                self.connection = ConnectionState::Left("it did not report its state");
            }
            ConnectionState::Up { probe: Some((_, requested_at)), .. }
                if now.saturating_sub(*requested_at) >= SILENCE_MAX + slack =>
            {
                self.connection = ConnectionState::Left("it cannot reach a quorum");
            }
            ConnectionState::Up { led, probe: None } if now.saturating_sub(*led) >= quiet_max => {
                self.probe()
            }
            _ => {}
        }
        self.check_liveness();
        self.finish_draining();
        self.arm_early();
        self.maintain_leases();
        self.time_out_attempts();
    }

    /// Returns the time until the next tick is needed.
    pub(crate) fn rest(&self) -> Duration {
        let is_idle = self.is_up()
            && self.pending.is_empty()
            && self.attempts.is_empty()
            && !self.liveness.is_pinging()
            && self.early.is_empty()
            && self.arming.is_empty();
        if is_idle { (self.ttl_min / 16).min(REST_MAX) } else { REST_MIN }
    }

    fn handle_message(&mut self, message: ServerMessage) {
        let Some(ServerMessage { number, what }) = self.defer_during_check(message) else { return };
        self.window.received(number, &what, self.now);
        if matches!(self.connection, ConnectionState::Left(_) | ConnectionState::Draining { .. })
            && !self.is_needed_while_leaving(number, &what)
        {
            // The watch's later events would move its cursor past what it has missed.
            self.watches.get_mut(&number).into_iter().for_each(LinkWatch::disconnected);
            return;
        }
        if self.admin_requests.contains_key(&number) {
            return match what {
                ServerPayload::Chunk { data, last } => self.receive_chunk(number, data, last),
                ServerPayload::Reply { result: Err(error), .. } => {
                    self.admin_requests.remove(&number);
                    self.link_events.push_back(LinkEvent::Learned(Ticket(number), Err(error)));
                }
                ServerPayload::Refused(error) => self.refuse_admin_request(number, error),
                _ => self.leave("it sent an unexpected response"),
            };
        }
        if !self.pending.contains_key(&number) {
            self.pages.answered_late(number);
        }
        if self.discard_if_superseded(number) {
            return;
        }
        match what {
            ServerPayload::Chunk { .. } => {}
            ServerPayload::State(state) => self.handle_state(state),
            ServerPayload::Reply { zxid, result } => self.replied(number, zxid, result),
            ServerPayload::Found { zxid, outcome } => self.found(number, zxid, outcome),
            ServerPayload::Attached(attachment) => self.attached(number, attachment),
            ServerPayload::Refused(error) => self.refused(number, error),
            ServerPayload::Renewed => self.renewed(number, None),
            ServerPayload::RenewedFor(ttl) => self.renewed(number, Some(ttl)),
            ServerPayload::ClaimChecked(status) => self.claim_checked(number, status),
            ServerPayload::ClaimRemoved => self.claim_checked(number, ClaimStatus::Removed),
            ServerPayload::LeaseEnded { session, lease } => self.lease_ended(session, lease),
            ServerPayload::Detached { session, epoch, cause } => {
                self.detached(session, epoch, cause)
            }
            ServerPayload::Events { zxid, events } => self.events(number, zxid, events.into_vec()),
            ServerPayload::FirstEvents { events, .. } => {
                self.first_events(number, events.into_vec())
            }
            ServerPayload::EditedEvent { base, event } => self.edited_event(number, base, *event),
            ServerPayload::Progress(zxid) => self.progressed(number, zxid),
            ServerPayload::WatchEnded(cause) => self.watch_ended(number, cause),
            ServerPayload::Armed { zxid, lineage } => self.armed(number, zxid, lineage),
            ServerPayload::Content { zxid, nodes, last } => self.content(number, zxid, nodes, last),
        }
    }

    /// Returns whether to process a message from a member that the client is leaving. A session's
    /// requests are resent in order to the next member, so their responses are ignored.
    fn is_needed_while_leaving(&self, number: u64, what: &ServerPayload) -> bool {
        match what {
            // Events must still precede the responses that reflect them.
            ServerPayload::Events { .. }
            | ServerPayload::FirstEvents { .. }
            | ServerPayload::EditedEvent { .. }
            | ServerPayload::Progress(_) => {
                self.watches.get(&number).is_some_and(LinkWatch::is_requested)
            }
            // The holder must stop as early as possible.
            ServerPayload::ClaimRemoved => true,
            _ => self.is_plain(number),
        }
    }

    fn handle_state(&mut self, state: MemberState) {
        if let Err(foreign) = self.affinity.check(&state) {
            self.rejection = Some(foreign.to_string());
            self.connection = ConnectionState::Left(LEADERLESS);
            return;
        }
        // A member that refuses clients may be a restored copy of a cluster that is still running.
        self.rejection = state.refusal;
        let has_history = state.lineage != Lineage::NONE;
        if self.rejection.is_none() && has_history && state.lineage != self.affinity.lineage() {
            // Zxids of different lineages are not comparable.
            self.affinity = Affinity::Pinned(state.lineage);
            self.seen = Zxid::ZERO;
            self.sessions.values_mut().for_each(|its| its.applied_seq = 0);
        }
        // A member without a history may be about to join any cluster.
        let is_own = state.lineage == self.affinity.lineage();
        let is_ignored = self.is_up() && Mutant::DialsOneByOne.active();
        if is_own && (self.rejection.is_none() || self.is_up()) && !is_ignored {
            self.addresses = Some(ReportedAddresses {
                addresses: state.addresses,
                voters: state.voters,
                is_complete: state.led && has_history || self.is_up(),
            });
        }
        self.member_version = state.version;
        let has_state = has_history && self.rejection.is_none();
        if !(state.led && has_state) {
            self.handle_leaderless(self.stale_images && has_state);
        } else if matches!(
            self.connection,
            ConnectionState::New { .. } | ConnectionState::Leaderless { .. }
        ) {
            self.connection = ConnectionState::Up { led: self.now, probe: None };
            self.liveness.unusable = 0;
            self.tried_members = None;
            self.resume(state.zxid);
        }
    }

    /// Stays with a member that has no leader only if it can answer a pending admin request.
    fn handle_leaderless(&mut self, images: bool) {
        match self.connection {
            ConnectionState::New { .. } if self.has_leaderless_request(images) => {
                self.connection = ConnectionState::Leaderless { since: self.now, images };
                if images {
                    self.send_login();
                }
                self.send_admin_requests();
            }
            // The member repeats its state while an image is being transferred.
            ConnectionState::Leaderless { images: true, .. } if images => {}
            ConnectionState::Up { .. } if self.rejection.is_some() => {
                // No keep-alives are sent meanwhile.
                let until = self.now + (self.ttl_min / 4).clamp(DRAIN_MIN, DRAIN_MAX);
                self.connection = ConnectionState::Draining { until };
            }
            _ => self.connection = ConnectionState::Left(LEADERLESS),
        }
    }

    /// Leaves a member that refuses new requests, once no outcome depends on staying.
    fn finish_draining(&mut self) {
        if let ConnectionState::Draining { until } = self.connection {
            if self.now >= until || !self.has_unrepeatable() {
                self.connection = ConnectionState::Left(LEADERLESS);
            }
        }
    }

    fn send_login(&mut self) {
        if let Some((user, password)) = self.login.clone() {
            self.out.push_back(ClientMessage {
                number: 0,
                what: ClientPayload::Login { user, password },
            });
        }
    }

    /// Resends all unanswered requests, once a member that has applied `zxid` is usable.
    fn resume(&mut self, zxid: Zxid) {
        self.send_login();
        self.open_receive_window();
        self.check_for_rollback(zxid);
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.attach_again(session);
        }
        self.resume_watches();
        self.send_admin_requests();
        self.send_all();
    }

    /// Sends a read that needs a quorum. A member's reported state is not enough, as it may be
    /// stale.
    fn probe(&mut self) {
        let number = self.next_number();
        if let ConnectionState::Up { probe, .. } = &mut self.connection {
            *probe = Some((number, self.now));
        }
        let what = ClientPayload::Read(Read {
            caller: Caller::world(),
            op: ReadOp::Barrier,
            consistency: Consistency::Linearizable,
        });
        self.out.push_back(ClientMessage { number, what });
    }

    /// Returns whether `number` is that of the last probe.
    fn is_probed(&mut self, number: u64) -> bool {
        let ConnectionState::Up { led, probe } = &mut self.connection else { return false };
        let requested_at = probe.take_if(|(probe, _)| *probe == number);
        requested_at.map(|(_, requested_at)| *led = requested_at).is_some()
    }

    /// Restarts the timeout of the probe, because its response is behind what has just arrived,
    /// and only a member with a quorum produces that for long.
    fn excuse_probe(&mut self) {
        if let ConnectionState::Up { probe: Some((_, waits_since)), .. } = &mut self.connection {
            *waits_since = self.now;
        }
    }

    fn leave(&mut self, why: &'static str) {
        if matches!(self.connection, ConnectionState::Up { .. }) {
            self.connection = ConnectionState::Left(why);
        }
    }

    /// Returns whether the connected member serves requests.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.connection, ConnectionState::Up { .. })
    }

    fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn saw(&mut self, zxid: Zxid) {
        self.seen = self.seen.max(zxid);
    }

    fn emit(&mut self, output: Output) {
        self.link_events.push_back(LinkEvent::Output(output));
    }
}

impl LinkEvent {
    /// Returns whether this is the final event of a request.
    fn is_response(&self) -> bool {
        match self {
            Self::Output(output) => {
                matches!(
                    output,
                    Output::Reply { .. } | Output::Read { .. } | Output::Session { .. }
                )
            }
            Self::Refused(..) | Self::Withheld(_) | Self::Learned(..) => true,
            Self::Armed { .. } | Self::Content { .. } | Self::Unarmed(..) => false,
        }
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("line", &self.connection)
            .field("pending", &self.pending.len())
            .field("sessions", &self.sessions.len())
            .field("watches", &self.watches.len())
            .finish_non_exhaustive()
    }
}

/// Rejects explicit identities: the member derives them from the connection.
fn check_caller(caller: &Caller) -> Result<(), SubmitError> {
    match caller {
        Caller::Plain(who) => check_identities(who),
        Caller::Session(_) => Ok(()),
    }
}

fn check_identities(who: &Identities) -> Result<(), SubmitError> {
    if who.as_slice().is_empty() {
        Ok(())
    } else {
        Err(SubmitError::NotHere {
            what: "identities of its own",
            instead: "they are determined by its connection",
        })
    }
}

const REST_MIN: Duration = Duration::from_millis(100);
const REST_MAX: Duration = Duration::from_secs(1);
/// The maximum number of pending requests, and their total size.
const PENDING_MAX: usize = 8_192;
const PENDING_BYTES_MAX: usize = 64 << 20;
/// The interval between quorum probes, and their timeout.
const QUIET_MAX: Duration = Duration::from_secs(3);
const UNUSED_QUIET_MAX: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The limits of the time for which a member that is stopping may still answer requests in flight.
const DRAIN_MIN: Duration = Duration::from_millis(300);
const DRAIN_MAX: Duration = Duration::from_secs(2);
const LEADERLESS: &str = "it has no leader";
