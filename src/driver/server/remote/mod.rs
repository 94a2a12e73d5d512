//! The member side of the [remote protocol](crate::core::remote).
//!
//! The transport (`tcp::remote_connections`) decodes the messages of remote clients and passes them
//! to the run loop. [`RemoteServer`] submits them to the node in order, and returns the responses
//! through a [`RemoteQueue`]. A connection can use only the sessions that it has attached.
//!
//! A connection is identified by a [`ConnectionId`]: the id of its transport's queue, and its
//! number there. Here and in the submodules, the parameter `number` is the client's own number for
//! a request, a watch, a claim or a keep-alive.

mod admin;
mod claims;
mod old_clients;
mod openings;
mod state;
mod submission;

use std::{
    collections::{HashMap, VecDeque},
    iter::Peekable,
    mem,
    sync::Arc,
    time::Duration,
};

use foldhash::fast::FixedState;

use self::{
    old_clients::RefusalLog,
    state::{AddressList, StateAnnouncements},
};
use crate::{
    base::{
        collections::{SlabMap, SlabSet, SmallMap, SmallMapExt},
        flow::Source,
        id::{LeaseId, Secret, SessionId, Zxid},
        op::{Identities, OpError, Outcome, Rights},
        path::Path,
    },
    client::state::stream::Delivery,
    core::{
        namespace::Contents,
        node::Node,
        remote::{
            ClientMessage, ClientPayload, ConnectionEvent, RemoteQueue, ServerMessage,
            ServerPayload, ZnodeEntry,
        },
        request::{
            Attachment, Chunks, Detach, Endpoint, Load, Output, ReadOutcome, RequestError,
            SessionEndpoint, SubmitError, Ticket, Watch, WatchEnd, WatchId,
        },
    },
    driver::dispatch::{
        ids::ConnectionId,
        routes::{Routed, Routes, Waiter, WatchOwner},
    },
};

/// The remote clients of a member, on all transports.
#[derive(Debug, Default)]
pub(super) struct RemoteServer {
    /// The queue of each transport, by its id.
    remote_queues: SmallMap<u64, OpenQueue>,
    clients: HashMap<ConnectionId, RemoteClient, FixedState>,
    /// The times and facts that decide when the clients are next told this member's state.
    state_announcements: StateAnnouncements,
    refusal_log: RefusalLog,
    /// The total load of the clients that have disconnected.
    pub(super) closed_load: Load,
    /// The unanswered requests for the report of the load: the latest request number of each
    /// client.
    pub(super) load_requests: SlabMap<ConnectionId, u64>,
}

/// The queue to one transport.
#[derive(Debug)]
struct OpenQueue {
    remote_queue: Arc<RemoteQueue>,
    /// The messages that were not yet passed to the queue.
    outgoing: Vec<(u64, ServerMessage)>,
    /// The members' addresses that were last sent to this queue's clients, or `None` if those
    /// differ between clients, because one has connected since the addresses changed.
    announced: Option<AddressList>,
}

/// The member's state for one connection.
#[derive(Debug, Default)]
struct RemoteClient {
    /// The identities against which ACLs are checked.
    identities: Identities,
    /// Whether it has shown a secret or a certificate with which it could join as a member.
    has_member_credentials: bool,
    /// The address, the name that the client has announced, and the counts of its requests. These
    /// are only for the report of the load, and for the log.
    address: String,
    name: Option<String>,
    load: Load,
    /// Whether it has set its receive window, as a supported client does before its first request.
    has_window: bool,
    /// The number of its requests that the node has accepted and not answered.
    unanswered: usize,
    /// The secrets of the unanswered requests that open a session, by the client's number for them.
    /// The module `openings` needs the secret if it must attach the session anew.
    openings: HashMap<u64, Secret, FixedState>,
    sessions: SlabMap<SessionId, RemoteSession>,
    /// The node's id of each watch, by the client's number for it.
    watches: HashMap<u64, WatchId, FixedState>,
    /// The node's id of each tracked claim, by the client's number for it. Claims and watches share
    /// their ids and their routes.
    claims: SlabMap<u64, WatchId>,
    /// The watches whose initial content is still being sent.
    contents: HashMap<u64, UnsentContent, FixedState>,
    /// The responses to admin requests that are still being sent.
    chunks: HashMap<u64, Chunks, FixedState>,
    /// The zxids of the latest snapshots in which the client has begun a scan of several pages. A
    /// snapshot here is a view of the tree that the node keeps for the later pages. The client may
    /// release only these snapshots.
    scanned: SlabSet<Zxid>,
}

/// The rest of a watch's initial content.
#[derive(Debug)]
struct UnsentContent {
    zxid: Zxid,
    znodes: Peekable<Contents>,
    /// The credit that the watch gets after the last chunk.
    credit: u32,
}

/// A session that a client has attached.
#[derive(Debug)]
struct RemoteSession {
    /// The epoch of the attachment. Requests with another one belong to an earlier attachment.
    epoch: u64,
    /// The TTL that the client was told when it attached the session.
    ttl: Duration,
    /// The keep-alives that were submitted and are not confirmed yet.
    renewals: VecDeque<Renewal>,
}

/// The messages that a client wants for a watch besides its events.
#[derive(Clone, Copy, Debug)]
struct WatchExtras {
    /// Whether the client first gets the znodes that the watch covers.
    content: bool,
    /// Whether it gets reports of what ACLs hide.
    takes_reports: bool,
}

/// A keep-alive that waits for its commit.
#[derive(Debug)]
struct Renewal {
    number: u64,
    /// The lease that is renewed, or `None` for the session itself.
    lease: Option<LeaseId>,
    /// The time at which the node accepted the keep-alive.
    accepted_at: Duration,
    /// The deadline that the keep-alive will guarantee: the earliest time at which the lease can
    /// expire once the keep-alive has committed.
    until: Duration,
}

/// The reason why a client's request was not submitted.
#[derive(Debug)]
enum SubmitRejection {
    /// The request changes the cluster, which only a superuser may do.
    NotSuperuser,
    /// The member has refused the request, and nothing has happened.
    Refused(SubmitError),
}

impl RemoteServer {
    /// Handles the connection events of a remote queue.
    pub(super) fn connection_events(
        &mut self,
        remote_queue: &Arc<RemoteQueue>,
        connection_events: Vec<(u64, ConnectionEvent)>,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        self.remote_queues.entry(remote_queue.id).or_insert_with(|| OpenQueue {
            remote_queue: Arc::clone(remote_queue),
            outgoing: Vec::new(),
            announced: None,
        });

        for (connection, connection_event) in connection_events {
            let id = ConnectionId::remote(remote_queue.id, connection);
            match connection_event {
                ConnectionEvent::Connected(identities) => {
                    self.clients.insert(id, RemoteClient { identities, ..RemoteClient::default() });
                    // A client that is refused leaves before the next tick.
                    node.note_remote_client();
                    self.send_initial_state(id, node);
                }
                ConnectionEvent::Address(address) => {
                    if let Some(client) = self.clients.get_mut(&id) {
                        client.address = address;
                    }
                }
                ConnectionEvent::MemberCredentials => {
                    if let Some(client) = self.clients.get_mut(&id) {
                        client.has_member_credentials = true;
                    }
                }
                ConnectionEvent::Authenticated(identities) => {
                    if let Some(client) = self.clients.get_mut(&id) {
                        client.identities = identities;
                    }
                }
                ConnectionEvent::Message(message) => {
                    let ClientMessage { number, what } = *message;
                    // The node shares its capacity for requests without a session fairly among
                    // their sources, and each connection is one source.
                    node.set_source(id.source());
                    self.handle_request(id, number, what, node, routes);
                    node.set_source(Source::Local);
                }
                ConnectionEvent::Disconnected => self.remove_client(id, node, routes),
            }
        }
    }

    /// Passes the outgoing messages to the transport.
    pub(super) fn hand_over(&mut self) {
        for queue in self.remote_queues.values_mut() {
            let has_room = queue.remote_queue.outgoing.deliver(&mut queue.outgoing);
            debug_assert!(
                has_room,
                "a remote queue is unbounded: the transport bounds each connection"
            );
        }
    }

    /// Closes all queues, because the node has stopped. Clients retry on another member, or on this
    /// one once it runs a new node.
    pub(super) fn end(&mut self) {
        self.clients.clear();
        self.hand_over();
        for (_, queue) in mem::take(&mut self.remote_queues) {
            queue.remote_queue.outgoing.end(None);
        }
    }

    fn send(&mut self, id: ConnectionId, number: u64, what: ServerPayload) {
        if let Some(queue) = self.remote_queues.get_mut(&id.queue) {
            queue.outgoing.push((id.number, ServerMessage { number, what }));
        }
    }

    fn send_unsolicited(&mut self, id: ConnectionId, what: ServerPayload) {
        self.send(id, ServerMessage::UNSOLICITED, what);
    }

    /// Passes an output on to its client.
    pub(super) fn receive(&mut self, id: ConnectionId, routed: Routed) {
        // A client that was refused is still connected, and must get no further responses.
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.load.count_routed(&routed);
        match routed {
            Routed::Answer(number, output) => self.forward_response(id, number, output),
            Routed::Refused(number, error) => {
                self.respond(id, number, ServerPayload::Refused(error))
            }
            Routed::Renewed { session, asked, ttl, .. } => {
                // The renewal of a session covers the keep-alives that the node had accepted by the
                // time `asked`. The renewal of an additional lease, below, names only its new
                // deadline, and covers the keep-alives that promise no later one.
                self.renewed(id, session, Some(ttl), |renewal| {
                    renewal.lease.is_none() && renewal.accepted_at <= asked
                });
            }
            Routed::LeaseRenewed { session, lease, until } => {
                self.renewed(id, session, None, |renewal| {
                    renewal.lease == Some(lease) && renewal.until <= until
                });
            }
            Routed::LeaseEnded { session, lease } => {
                self.send_unsolicited(id, ServerPayload::LeaseEnded { session, lease });
            }
            Routed::Detached { session, cause } => self.detached(id, session, cause),
            Routed::Changes(number, Delivery { zxid, events }) => {
                self.send(id, number, ServerPayload::Events { zxid, events });
            }
            Routed::Armed(number, zxid, lineage) => {
                self.send(id, number, ServerPayload::Armed { zxid, lineage });
            }
            Routed::Progress(number, zxid) => self.send(id, number, ServerPayload::Progress(zxid)),
            Routed::Access(number, access) => self.send(id, number, ServerPayload::Access(access)),
            Routed::WatchEnded(number, cause) => self.watch_ended(id, number, cause),
            Routed::Claim(number, status) => self.claim_ended(id, number, status),
        }
    }

    /// Sends the response to a request that the node had accepted.
    fn respond(&mut self, id: ConnectionId, number: u64, what: ServerPayload) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.unanswered = client.unanswered.saturating_sub(1);
            client.openings.remove(&number);
        }
        self.send(id, number, what);
    }

    /// Converts the node's response to a message, and sends it.
    fn forward_response(&mut self, id: ConnectionId, number: u64, output: Output) {
        let payload = match output {
            Output::Reply { zxid, result, .. } => ServerPayload::Reply { zxid, result },
            Output::Read { zxid, result: Ok(found), .. } => {
                if let Some(client) = self.client(id) {
                    client.remember_scan(&found);
                }
                read_result_payload(zxid, found)
            }
            Output::Read { zxid, result: Err(error), .. } => {
                ServerPayload::Reply { zxid, result: Err(error) }
            }
            Output::Session { result: Ok(attachment), .. } => {
                self.attached(id, &attachment);
                ServerPayload::Attached(attachment)
            }
            Output::Session { result: Err(error), .. } => {
                ServerPayload::Reply { zxid: Zxid::ZERO, result: Err(error) }
            }
            _ => return,
        };
        self.respond(id, number, payload);
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    /// Returns whether a client is still connected.
    pub(super) fn is_connected(&self, id: ConnectionId) -> bool {
        self.clients.contains_key(&id)
    }

    /// Records that a client has attached a session.
    fn attached(&mut self, id: ConnectionId, attachment: &Attachment) {
        let &Attachment { session, epoch, ttl, .. } = attachment;
        if let Some(client) = self.clients.get_mut(&id) {
            client
                .sessions
                .insert(session, RemoteSession { epoch, ttl, renewals: VecDeque::new() });
        }
    }

    /// Handles a committed renewal, which confirms the keep-alives for which `is_covered` holds.
    /// Only the newest of them is answered. `session_ttl` is the current TTL if the session itself
    /// was renewed.
    fn renewed(
        &mut self,
        id: ConnectionId,
        session: SessionId,
        session_ttl: Option<Duration>,
        is_covered: impl Fn(&Renewal) -> bool,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let Some(attached) = client.sessions.get_mut(&session) else { return };
        let mut newest = None;
        attached.renewals.retain(|renewal| {
            let covered = is_covered(renewal);
            if covered {
                newest = Some(renewal.number);
            }
            !covered
        });
        let Some(number) = newest else { return };

        // The client computes its deadline from the TTL, so it must learn of a shorter one.
        let confirmation = match session_ttl {
            Some(ttl) if ttl < attached.ttl => ServerPayload::RenewedFor(ttl),
            _ => ServerPayload::Renewed,
        };
        self.send(id, number, confirmation);
    }

    /// Tells a client that its attachment of a session has ended.
    fn detached(&mut self, id: ConnectionId, session: SessionId, cause: Detach) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        if let Some(RemoteSession { epoch, .. }) = client.sessions.remove(&session) {
            self.send_unsolicited(id, ServerPayload::Detached { session, epoch, cause });
        }
    }

    /// Forgets a watch that has ended.
    fn watch_ended(&mut self, id: ConnectionId, number: u64, cause: WatchEnd) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.watches.remove(&number);
            client.contents.remove(&number);
        }
        self.send(id, number, ServerPayload::WatchEnded(cause));
    }

    /// Handles a message from a client.
    fn handle_request(
        &mut self,
        id: ConnectionId,
        number: u64,
        what: ClientPayload,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        match &what {
            ClientPayload::Request(request) => client.load.count_request(request),
            ClientPayload::Read(_) | ClientPayload::Watch { .. } | ClientPayload::Claim(_) => {
                client.load.reads += 1
            }
            _ => {}
        }

        match what {
            ClientPayload::Request(_) | ClientPayload::Read(_) | ClientPayload::Watch { .. }
                if !client.has_window =>
            {
                self.refuse_old_client(id, number, node, routes);
            }
            ClientPayload::OutdatedWindow => {}
            ClientPayload::Request(request) => {
                let submitted = client.request(number, request, node);
                self.route_or_refuse(id, number, submitted, node, routes);
            }
            ClientPayload::Read(read) => {
                let submitted = client.read(read, node).map(Some).map_err(SubmitRejection::Refused);
                self.route_or_refuse(id, number, submitted, node, routes);
            }
            ClientPayload::Watch { watch, content, takes_reports, .. } => {
                self.watch(id, number, watch, WatchExtras { content, takes_reports }, node, routes);
            }
            ClientPayload::Claim(claim) => self.track_claim(id, number, claim, node, routes),
            ClientPayload::More => {
                // The client asks for the next chunk, either of an admin response or of the initial
                // content of a watch.
                if !self.send_chunk(id, number) {
                    self.send_contents(id, number, node);
                }
            }
            ClientPayload::Admin(what) => self.admin_request(id, number, what, node),
            ClientPayload::Credit(events) => {
                if let Some(&watch) = client.watches.get(&number) {
                    node.credit(watch, events);
                }
            }
            ClientPayload::Progress => {
                if let Some(&watch) = client.watches.get(&number) {
                    node.progress(watch);
                }
            }
            ClientPayload::Unwatch => {
                client.forget_claim(number, node, routes);
                client.contents.remove(&number);
                if let Some(watch) = client.watches.remove(&number) {
                    routes.unwatch(watch, node);
                }
            }
            ClientPayload::EndScan(zxid) => {
                // The client may release only a snapshot that it has read here. If its scan began
                // on another member, this member's snapshot with the same zxid belongs to other
                // scans.
                if client.scanned.contains(&zxid) {
                    node.end_scan(zxid);
                }
            }
            // The client wants its later keep-alives to ask for a TTL below the cluster's minimum.
            ClientPayload::Shorten { session, epoch, ttl } => {
                if client.has_attached(session, epoch) {
                    node.shorten_session(session, ttl);
                }
            }
            ClientPayload::Name(name) => client.name = Some(name),
            // The transport holds back the data that would exceed the window.
            ClientPayload::ReceiveWindowEnd(_) => client.has_window = true,
            // The transport checks credentials.
            ClientPayload::Login { .. } => {}
        }
    }

    /// Routes the future response to a request that the node has accepted, or sends the refusal.
    fn route_or_refuse(
        &mut self,
        id: ConnectionId,
        number: u64,
        submitted: Result<Option<Ticket>, SubmitRejection>,
        node: &Node,
        routes: &mut Routes,
    ) {
        match submitted {
            Ok(Some(ticket)) => {
                if let Some(client) = self.client(id) {
                    client.unanswered += 1;
                }
                let session_write = None;
                routes.expect(ticket, session_write, Waiter::Connection(id, number));
            }
            // A keep-alive is answered by `renewed`.
            Ok(None) => {}
            Err(SubmitRejection::NotSuperuser) => {
                let right = Rights::ADMIN;
                self.fail(id, number, OpError::NoAuth { path: Path::root(), right }, node);
            }
            Err(SubmitRejection::Refused(error)) => {
                self.send(id, number, ServerPayload::Refused(error))
            }
        }
    }

    fn client(&mut self, id: ConnectionId) -> Option<&mut RemoteClient> {
        self.clients.get_mut(&id)
    }

    fn fail(&mut self, id: ConnectionId, number: u64, error: OpError, node: &Node) {
        let zxid = node.zxid();
        let result = Err(RequestError::Op(error));
        self.send(id, number, ServerPayload::Reply { zxid, result });
    }

    /// Registers a watch.
    fn watch(
        &mut self,
        id: ConnectionId,
        number: u64,
        watch: Watch,
        WatchExtras { content, takes_reports }: WatchExtras,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let credit = watch.credit;
        let filter = watch.filter.clone();
        let registered = client.caller(&watch.caller).and_then(|caller| {
            // The events wait for the last chunk of the content, unless the client grants credit.
            let credit = if content { 0 } else { credit };
            // This registers the watch, and also returns the tree as of that moment.
            node.arm(Watch { caller, credit, ..watch }, content)
        });
        let (watch, view) = match registered {
            Ok(armed) => armed,
            Err(error) => return self.send(id, number, ServerPayload::Refused(error)),
        };

        // A client that reloads its copy of the znodes reuses the number of its previous watch,
        // which ends here.
        if let Some(previous) = client.watches.insert(number, watch) {
            routes.unwatch(previous, node);
        }
        routes.watch(watch, WatchOwner::Connection(id, number));
        // A member that has just started confirms the watch later, with `Routed::Armed`.
        let Some(view) = view else { return };
        let zxid = view.zxid();
        let lineage = view.lineage();
        if content {
            let znodes = Contents::new(view, &filter).peekable();
            client.contents.insert(number, UnsentContent { zxid, znodes, credit });
        }
        self.send(id, number, ServerPayload::Armed { zxid, lineage });
        if takes_reports {
            let access = node.report_access(watch).expect("the watch was just armed");
            self.send(id, number, ServerPayload::Access(access));
        }
        if content {
            self.send_contents(id, number, node);
        }
    }

    /// Sends the next chunk of a watch's initial content.
    fn send_contents(&mut self, id: ConnectionId, number: u64, node: &mut Node) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let Some(unsent) = client.contents.get_mut(&number) else { return };
        let UnsentContent { zxid, credit, .. } = *unsent;

        let mut nodes = Vec::new();
        let mut bytes = 0;
        while nodes.len() < CONTENT_NODES && bytes < CONTENT_BYTES {
            let Some((path, content)) = unsent.znodes.next() else { break };
            bytes += path.as_str().len() + content.data.len();
            nodes.push(ZnodeEntry { path, content });
        }
        let last = unsent.znodes.peek().is_none();
        client.load.read_bytes += bytes as u64;

        if last {
            client.contents.remove(&number);
            if let Some(&watch) = client.watches.get(&number) {
                node.credit(watch, credit);
            }
        }
        self.send(id, number, ServerPayload::Content { zxid, nodes, last });
    }

    /// Removes a disconnected client. Its sessions stay open, but get no more keep-alives.
    fn remove_client(&mut self, id: ConnectionId, node: &mut Node, routes: &mut Routes) {
        let Some(client) = self.clients.remove(&id) else { return };
        self.closed_load += client.load;
        for session in client.sessions.into_keys() {
            routes.sessions.release(session, id);
        }
        for watch in client.watches.into_values() {
            routes.unwatch(watch, node);
        }
        for claim in client.claims.into_values() {
            routes.unwatch(claim, node);
        }
    }
}

impl From<SubmitError> for SubmitRejection {
    fn from(error: SubmitError) -> Self {
        Self::Refused(error)
    }
}

/// Encodes a read result, as a `Reply` if it is also a possible outcome of an operation.
fn read_result_payload(zxid: Zxid, found: ReadOutcome) -> ServerPayload {
    let outcome = match found {
        ReadOutcome::Node { data, stat } => Outcome::Node { data, stat },
        ReadOutcome::Exists(stat) => Outcome::Exists(stat),
        ReadOutcome::Listed(page) => Outcome::Listed(page),
        ReadOutcome::Acl { acl, stat } => Outcome::Acl { acl, stat },
        outcome => return ServerPayload::Found { zxid, outcome },
    };
    ServerPayload::Reply { zxid, result: Ok(Some(outcome)) }
}

/// The size limits of one chunk of initial content.
const CONTENT_NODES: usize = 2_048;
const CONTENT_BYTES: usize = 256 << 10;
