//! A client's endpoint, which sends requests to one member and fails over to the next.
//!
//! It owns no socket, clock or source of randomness. The owner of the socket reports connects and
//! disconnects, passes in received frames, and sends outgoing ones.
//!
//! Each request, watch and keep-alive has a number, which the member repeats in its responses. A
//! message that concerns the whole connection has the number 0. A request waits in `pending` until
//! it is answered, so that it can be sent again to the next member. The submodules add the methods
//! of [`Link`] for one topic each. The rules that comments cite by number are in
//! docs/design/remote.md, "Rules".
//!
//! Invariants: each submitted request other than a keep-alive is answered exactly once, and a
//! session's writes keep their sequence numbers across connections until answered. Both are checked
//! by `Link::check_invariants`. A write without a session is never resent. Asserted in
//! `Link::note_sent`.

mod admin;
mod affinity;
mod chunks;
mod claims;
mod connection;
mod endpoint;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod keep_alives;
mod liveness;
mod loads;
mod pages;
mod refusals;
mod requests;
mod responses;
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
    sessions::{LinkSession, Reattachment, SessionAttempt, SessionTakeover},
    watches::LinkWatch,
    windows::{ReceiveWindow, SendWindow},
};
use crate::{
    base::{
        collections::{SlabMap, SlabSet},
        id::{ClusterId, Lineage, SessionId, Zxid},
        mutant::Mutant,
        op::Identities,
    },
    core::{
        remote::{
            ClientMessage, ClientPayload, Password, ServerMessage, ServerPayload, ZnodeEntry,
            protocol::ProtocolError,
        },
        request::{
            Access, Caller, ClaimStatus, Output, RequestError, SubmitError, Ticket, WatchId,
        },
    },
};

/// The settings of a link that the application can change.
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

    /// Returns the options with this timeout, clamped to at least `BUSY_TICK_INTERVAL`, at which
    /// timeouts are checked, and at most an hour.
    pub(crate) fn with_request_timeout(self, timeout: Duration) -> Self {
        let request_timeout = timeout.clamp(Duration::from_millis(100), Duration::from_secs(3_600));
        Self { request_timeout, ..self }
    }
}

/// A client's requests, sessions and watches, independent of the member that serves them.
pub(crate) struct Link {
    pub(crate) options: LinkOptions,
    /// The source of random bytes, for the secrets and epochs of sessions.
    random_bytes: Box<dyn FnMut() -> Option<[u8; 16]> + Send>,
    /// The user name and password.
    login: Option<(String, Password)>,
    /// The name of this client, as it was last sent to the connected member, which shows it in its
    /// list of clients.
    announced_name: Option<String>,
    /// The time of the current turn.
    now: Duration,
    /// The last number that was assigned to a request, a watch or a keep-alive.
    last_number: u64,
    connection: ConnectionState,
    liveness: Liveness,
    /// The reads and writes that no member has answered yet, by number.
    pending: BTreeMap<u64, Pending>,
    /// The total size of the transactions in `pending`.
    pending_bytes: usize,
    /// The number of accepted requests whose response the host has not taken yet.
    unanswered: usize,
    /// The limit on the pages of scans in flight.
    pages: pages::PageWindow,
    /// The session and request number of each write whose caller still waits. The key is not the
    /// sequence number, because two writes can have the same: a close takes over that of a refused
    /// write, which the handles may also use again.
    awaited_writes: SlabSet<(SessionId, u64)>,
    sessions: SlabMap<SessionId, LinkSession>,
    /// The sessions whose requests are paced after a refusal, or were until recently.
    throttles: SlabMap<SessionId, throttle::Throttle>,
    /// Open and attach requests in flight, by number.
    attach_attempts: SlabMap<u64, SessionAttempt>,
    /// The link's latest attempt to attach each of its sessions again.
    reattachments: SlabMap<SessionId, Reattachment>,
    /// The application's latest attempt to take over each session from another client, until the
    /// result is known. It is kept apart from `sessions`, because it must outlive an attachment of
    /// that session that the link already has.
    takeovers: SlabMap<SessionId, SessionTakeover>,
    /// Keep-alives in flight, by number.
    renewals: SlabMap<u64, Renewal>,
    /// The watches and claims, by number.
    watches: SlabMap<u64, LinkWatch>,
    /// The watches of each session.
    session_watches: SlabSet<(SessionId, u64)>,
    /// Watches that must deliver their missed events before any request is sent.
    lagging_watches: BTreeSet<u64>,
    /// The claims that the member has yet to check, each with its session. The handles are not told
    /// of that session's renewals meanwhile.
    unchecked_claims: SlabSet<(SessionId, u64)>,
    /// The changes in the status of claims, until the host takes them.
    claim_updates: VecDeque<(WatchId, ClaimStatus)>,
    /// The new watches and the loads in progress, each with the time of its last progress.
    arming_watches: SlabMap<u64, Duration>,
    /// The shortest time from the request for a chunk of content to its arrival on this connection.
    fastest_chunk: Option<Duration>,
    /// The shortest TTL of any session or lease, updated at each tick.
    ttl_min: Duration,
    /// The requests for a status, an image and the like, by number.
    admin_requests: SlabMap<u64, PendingAdminRequest>,
    /// Whether a member without a leader may provide an image.
    allows_stale_images: bool,
    /// Watches that the member refused for now, and that are retried at the next tick.
    watches_to_retry: Vec<u64>,
    /// The highest zxid that was reported to the application. Later reads are at least as new.
    seen_zxid: Zxid,
    /// Set while the link finds out whether a member that is behind `seen_zxid` has lost data.
    rollback_check: Option<RollbackCheck>,
    /// The clusters whose members the link accepts.
    affinity: Affinity,
    /// Whether the address of the current connection is known only from other members.
    is_address_learned: bool,
    /// The reason why the connected member is unusable, if that is not just the lack of a leader.
    rejection: Option<String>,
    /// The protocol version of the connected member, if that is too old for this client.
    unsupported_version: Option<u32>,
    /// The messages for the member. A request that does not fit into the send window moves from
    /// here to the queue of that window.
    outbox: VecDeque<ClientMessage>,
    /// The limit on the requests in flight.
    send_window: SendWindow,
    /// The limit on the data that the member may send.
    receive_window: ReceiveWindow,
    /// The events that the host has yet to take.
    link_events: VecDeque<LinkEvent>,
    /// The addresses that the member has reported, until the dialer takes them.
    reported_addresses: Option<ReportedAddresses>,
    /// The addresses that have failed since a member last served the link, each with its error.
    /// Requests that time out meanwhile report this text.
    failed_addresses: Option<String>,
}

/// The state of the connection to the current member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConnectionState {
    /// No connection exists.
    Down,
    /// The member has not reported its state yet.
    New { since: Duration },
    /// The member has no leader, and receives only admin requests that need none.
    Leaderless {
        /// The time at which the member first reported its state, or at which the last chunk of an
        /// admin response arrived. The link leaves the member `SILENCE_MAX` later.
        since: Duration,
        /// Whether the member may be asked for an image.
        allows_images: bool,
    },
    /// Requests are being sent.
    Up {
        /// The last time that the member was known to be in contact with a quorum.
        quorum_at: Duration,
        /// The number of the unanswered probe, if any, and the start of its timeout. A probe is a
        /// read that only a member with a quorum can answer.
        probe: Option<(u64, Duration)>,
    },
    /// The member refuses new requests, and has until this time to answer those that cannot be
    /// repeated on another one.
    Leaving { until: Duration },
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
    /// The write was dropped without being applied, because an earlier write of its session was
    /// rejected.
    Withheld(Ticket),
    /// A watch was registered, and reports all changes after `zxid`.
    Armed { watch: WatchId, zxid: Zxid, lineage: Lineage },
    /// The initial znodes of a watch, which precede its first event.
    Content { watch: WatchId, zxid: Zxid, nodes: Vec<ZnodeEntry> },
    /// Responses may overtake the events of a follower, until its next progress notification.
    Behind(WatchId),
    /// The watch of a follower has ended, because its changes leave no room for its content.
    ChangesTooFast(WatchId),
    /// The member's report of what ACLs hide from the watch of a follower.
    Access(WatchId, Access),
    /// A watch could not be registered.
    Unarmed(WatchId, SubmitError),
    /// A member has no room for an established watch. The link goes on looking for one that has.
    NoRoom(WatchId, SubmitError),
    /// The response to an administrative request, in the chunks in which it has arrived.
    AdminResponse(Ticket, Result<Vec<Bytes>, RequestError>),
}

impl Link {
    /// Creates a disconnected link. `random_bytes` returns `None` if its source fails.
    pub(crate) fn new(
        options: LinkOptions,
        now: Duration,
        random_bytes: impl FnMut() -> Option<[u8; 16]> + Send + 'static,
    ) -> Self {
        Self {
            options,
            random_bytes: Box::new(random_bytes),
            login: None,
            announced_name: None,
            now,
            last_number: 0,
            connection: ConnectionState::Down,
            liveness: Liveness::default(),
            pending: BTreeMap::new(),
            pending_bytes: 0,
            unanswered: 0,
            pages: pages::PageWindow::default(),
            awaited_writes: SlabSet::new(),
            sessions: SlabMap::new(),
            throttles: SlabMap::new(),
            attach_attempts: SlabMap::new(),
            reattachments: SlabMap::new(),
            takeovers: SlabMap::new(),
            renewals: SlabMap::new(),
            watches: SlabMap::new(),
            session_watches: SlabSet::new(),
            lagging_watches: BTreeSet::new(),
            unchecked_claims: SlabSet::new(),
            claim_updates: VecDeque::new(),
            arming_watches: SlabMap::new(),
            fastest_chunk: None,
            ttl_min: Duration::MAX,
            admin_requests: SlabMap::new(),
            is_address_learned: false,
            allows_stale_images: false,
            watches_to_retry: Vec::new(),
            seen_zxid: Zxid::ZERO,
            rollback_check: None,
            affinity: Affinity::Any,
            rejection: None,
            unsupported_version: None,
            outbox: VecDeque::new(),
            send_window: SendWindow::default(),
            receive_window: ReceiveWindow::default(),
            link_events: VecDeque::new(),
            reported_addresses: None,
            failed_addresses: None,
        }
    }

    /// Sets the user and password that are sent first on each connection.
    pub(crate) fn log_in(&mut self, user: String, password: Password) {
        self.login = Some((user, password));
    }

    /// Sends the name of this client, unless the member already has it.
    pub(crate) fn announce_name(&mut self, name: &str) {
        if self.is_up() && self.announced_name.as_deref() != Some(name) {
            self.announced_name = Some(name.to_owned());
            self.outbox.push_back(ClientMessage::unnumbered(ClientPayload::Name(name.into())));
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
        // This is reset as soon as the member turns out to be usable.
        self.liveness.unusable_connections = self.liveness.unusable_connections.saturating_add(1);
    }

    /// Reports that the connection was lost or closed.
    pub(crate) fn disconnected(&mut self) {
        if self.connection == ConnectionState::Down {
            return;
        }

        self.connection = ConnectionState::Down;
        self.rejection = None;
        self.unsupported_version = None;
        self.rollback_check = None;
        self.outbox.clear();
        self.announced_name = None;
        self.send_window = SendWindow::default();
        self.receive_window = ReceiveWindow::default();
        self.liveness.disconnected();
        self.pages = pages::PageWindow::default();
        self.throttles.clear();
        self.attach_attempts.clear();
        self.renewals.clear();
        self.watches_to_retry.clear();
        self.lagging_watches.clear();
        self.unchecked_claims.clear();
        self.fastest_chunk = None;

        // These outlive the connection, and are resumed on the next one.
        for session in self.sessions.values_mut() {
            session.disconnected();
        }
        for watch in self.watches.values_mut() {
            watch.connection_lost();
        }
        self.give_up_broken_loads();
        for request in self.admin_requests.values_mut() {
            request.disconnected();
        }
        self.reset_requests();
    }

    /// Records the addresses that failed since the last connection, each with its error.
    pub(crate) fn set_failed_addresses(&mut self, members: String) {
        self.failed_addresses = Some(members);
    }

    /// Returns those addresses and errors while the link has no usable member.
    pub(crate) fn failed_addresses(&self) -> Option<&str> {
        if self.is_up() { None } else { self.failed_addresses.as_deref() }
    }

    /// Returns the reason to close the connection and fail over, if there is one.
    pub(crate) fn reason_to_leave(&self) -> Option<&str> {
        match self.connection {
            ConnectionState::Left(why) if !Mutant::NeverLeaves.active() => {
                Some(self.rejection.as_deref().unwrap_or(why))
            }
            _ => None,
        }
    }

    /// Returns whether the member has said that it cannot serve, as opposed to failing to respond.
    pub(crate) fn was_turned_away(&self) -> bool {
        self.connection == ConnectionState::Left(CANNOT_SERVE)
    }

    /// Returns the protocol version of the member, if the link leaves it for being too old.
    pub(crate) fn unsupported_version(&self) -> Option<u32> {
        self.unsupported_version
    }

    /// Fails the calls that wait for a member, because none of the known members can serve them.
    pub(crate) fn refuse_waiting_calls(&mut self, error: &SubmitError) {
        self.refuse_unsent_requests(error);
        self.refuse_admin_requests(error);
        self.refuse_arming_watches(error);
    }

    /// Returns whether the connected member has reported its state, and the link stays with it.
    pub(crate) fn has_accepted_member(&self) -> bool {
        matches!(self.connection, ConnectionState::Up { .. } | ConnectionState::Leaderless { .. })
    }

    /// Takes the addresses that the member has reported since the last call.
    pub(crate) fn take_addresses(&mut self) -> Option<ReportedAddresses> {
        self.reported_addresses.take()
    }

    /// Processes a frame from the member.
    pub(crate) fn receive(&mut self, frame: Bytes) -> Result<(), ProtocolError> {
        // The first call notes that the member is alive, and the second advances the receive
        // window.
        self.note_data_received();
        self.note_received(frame.len());
        for message in ServerMessage::all(frame) {
            self.handle_message(message?);
        }
        self.finish_leaving();
        Ok(())
    }

    /// Returns the next frame, of roughly `bytes_max` bytes at most. Its requests count as sent.
    pub(crate) fn send(&mut self, bytes_max: usize) -> Option<Bytes> {
        self.send_pages();
        let mut frame = BytesMut::new();
        while frame.len() < bytes_max {
            let Some(message) = self.next_message() else {
                break;
            };
            message.put(&mut frame);
            self.note_sent(&message);
        }
        if frame.is_empty() { None } else { Some(frame.freeze()) }
    }

    /// Takes the next event for the host.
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
        self.time_out_requests();
        self.time_out_admin_requests();
        self.time_out_watches();
        self.check_connection();
        self.check_liveness();
        self.finish_leaving();
        self.retry_refused_watches();
        self.maintain_leases();
        self.time_out_attempts();
        self.forget_old_takeovers();
    }

    /// Returns the time until the next tick is needed.
    pub(crate) fn time_until_tick(&self) -> Duration {
        let is_idle = self.is_up()
            && self.pending.is_empty()
            && self.attach_attempts.is_empty()
            && !self.liveness.is_pinging()
            && self.watches_to_retry.is_empty()
            && self.arming_watches.is_empty();
        // An idle link must still notice an overdue keep-alive within a small part of the TTL.
        if is_idle { (self.ttl_min / 16).min(IDLE_TICK_INTERVAL_MAX) } else { BUSY_TICK_INTERVAL }
    }

    /// Passes a message from the member to the handler for its kind, unless the message must wait
    /// or be discarded.
    fn handle_message(&mut self, message: ServerMessage) {
        // Most messages wait while the link checks whether the cluster has lost data.
        let Some(ServerMessage { number, what }) = self.defer_during_check(message) else { return };
        self.send_window.received(number, &what, self.now);

        let is_leaving =
            matches!(self.connection, ConnectionState::Left(_) | ConnectionState::Leaving { .. });
        if is_leaving && !self.is_needed_while_leaving(number, &what) {
            return self.ignore_watch(number);
        }
        if self.admin_requests.contains_key(&number) {
            return self.handle_admin_response(number, what);
        }
        // If this is a page of a scan whose request has timed out, its place in the window of pages
        // becomes free only now.
        if !self.pending.contains_key(&number) {
            self.pages.answered_late(number);
        }
        // A request that was sent behind a refused one is sent again, so its response is ignored.
        if self.discard_if_superseded(number) {
            return;
        }
        if let Some(what) = self.defer_during_transfer(number, what) {
            self.handle_payload(number, what);
        }
    }

    fn handle_payload(&mut self, number: u64, what: ServerPayload) {
        match what {
            // The chunks of pending admin requests were handled above.
            ServerPayload::Chunk { last, .. } => self.discard_late_chunk(number, last),
            ServerPayload::State(state) => self.handle_state(state),
            ServerPayload::Reply { zxid, result } => self.handle_reply(number, zxid, result),
            ServerPayload::Found { zxid, outcome } => self.handle_found(number, zxid, outcome),
            ServerPayload::Attached(attachment) => self.handle_attached(number, attachment),
            ServerPayload::Refused(error) => self.handle_refusal(number, error),
            ServerPayload::Renewed => self.handle_renewal(number, None),
            ServerPayload::RenewedFor(ttl) => self.handle_renewal(number, Some(ttl)),
            ServerPayload::ClaimChecked(status) => self.claim_checked(number, status),
            ServerPayload::ClaimRemoved => self.claim_checked(number, ClaimStatus::Removed),
            ServerPayload::LeaseEnded { session, lease } => self.lease_ended(session, lease),
            ServerPayload::Detached { session, epoch, cause } => {
                self.handle_detached(session, epoch, cause)
            }
            ServerPayload::Events { zxid, events } => {
                self.handle_events(number, zxid, events.into_vec())
            }
            ServerPayload::FirstEvents { events, .. } => {
                self.handle_first_events(number, events.into_vec())
            }
            ServerPayload::EditedEvent { base, event } => {
                self.handle_edited_event(number, base, *event)
            }
            ServerPayload::Progress(zxid) => self.handle_progress(number, zxid),
            ServerPayload::Access(access) => {
                self.link_events.push_back(LinkEvent::Access(WatchId(number), access));
            }
            ServerPayload::WatchEnded(cause) => self.watch_ended(number, cause),
            ServerPayload::Armed { zxid, lineage } => self.handle_armed(number, zxid, lineage),
            ServerPayload::Content { zxid, nodes, last } => {
                self.handle_content(number, zxid, nodes, last)
            }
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
            | ServerPayload::Access(_)
            | ServerPayload::Progress(_) => {
                self.watches.get(&number).is_some_and(LinkWatch::is_requested)
            }
            // The holder of the claim must stop as early as possible.
            ServerPayload::ClaimRemoved => true,
            _ => self.is_sessionless(number),
        }
    }

    /// Returns whether the connected member serves requests.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.connection, ConnectionState::Up { .. })
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Records that the application may have seen the state at `zxid`.
    fn note_zxid(&mut self, zxid: Zxid) {
        self.seen_zxid = self.seen_zxid.max(zxid);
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
            Self::Refused(..) | Self::Withheld(_) | Self::AdminResponse(..) => true,
            Self::Armed { .. }
            | Self::Content { .. }
            | Self::Behind(_)
            | Self::ChangesTooFast(_)
            | Self::Access(..)
            | Self::Unarmed(..)
            | Self::NoRoom(..) => false,
        }
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("connection", &self.connection)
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
    if !who.as_slice().is_empty() {
        return Err(SubmitError::NotHere {
            what: "identities of its own",
            instead: "they are determined by its connection",
        });
    }
    Ok(())
}

/// The time between two ticks of a busy link, and the longest such time of an idle one.
const BUSY_TICK_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_TICK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The maximum number of pending requests, and their total size.
const PENDING_MAX: usize = 8_192;
const PENDING_BYTES_MAX: usize = 64 << 20;
/// The longest wait for a response from a member, before the extra time that `liveness` allows for
/// slow commits.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The reason for leaving a member that has said that it cannot serve this client.
/// `was_turned_away` recognizes that case by this text, so it is stored even if `Link::rejection`
/// has a more exact one.
const CANNOT_SERVE: &str = "it has no leader";
