//! The clients of gateways: their requests, in order, and the events for each gateway.
//!
//! Each client has one session, and gets its responses in the order of its requests. The gateway
//! itself gets all changes of the tree. While the node is crowded, requests wait here instead of
//! being refused, and the clients take turns.
//!
//! The node is *crowded* while half of its capacity for pending requests is in use. Even then, it
//! has a *reserve* for the small requests of clients that have nothing in flight. In a
//! [`ConnectionId`], `queue` is the id of the gateway, and `number` is the gateway's number for its
//! client. The gateway gets each response as a `GatewayEvent::Guest` with that number.
//!
//! Invariant: each request that expects a response gets exactly one, unless its gateway has ended,
//! or the request needs a session that its client does not have here. That client gets
//! `GatewayAnswer::Over` instead, on which the ZooKeeper gateway closes the connection.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    sync::Arc,
};

use foldhash::fast::FixedState;

use super::loads::ip_address;
use crate::{
    base::{
        collections::{SmallMap, SmallMapExt},
        flow::{Flow, Source},
        id::{Secret, SessionId, Zxid},
        op::{EventKind, Filter, Identities, OpError},
        path::Path,
    },
    client::{
        Changes, Error, NodeGone,
        state::gateway::{GatewayAnswer, GatewayCell, GatewayEvent, GatewayRequest},
    },
    core::{
        node::Node,
        request::{
            Attachment, Caller, ClientKind, ClientLoad, Detach, Endpoint, Load, Output, Read,
            Request, RequestError, Seq, SessionEndpoint, SubmitError, Ticket, Watch, WatchId,
        },
        session::attached::SessionWrite,
    },
    driver::dispatch::{
        ids::ConnectionId,
        routes::{Routed, Routes, Waiter, WatchOwner},
        sessions::Sessions,
    },
};

/// The open gateways of a member.
#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// The gateways, by id.
    open: SmallMap<u64, OpenGateway>,
    /// The clients whose requests wait for capacity, in round-robin order.
    waiting_clients: VecDeque<ConnectionId>,
    /// The clients in `waiting_clients` whose last request in flight has just been answered. Their
    /// next request may fit into the node's reserve.
    idle: Vec<ConnectionId>,
    /// The total load of the clients that have left.
    pub(super) closed_load: Load,
    /// Whether the cluster could be replaced at the last tick.
    was_replaceable: bool,
}

#[derive(Debug)]
struct OpenGateway {
    /// The state that is shared with the gateway, including the queue of its events.
    cell: Arc<GatewayCell>,
    /// A watch on the whole tree.
    watch: WatchId,
    clients: HashMap<u64, Client, FixedState>,
    /// The events that were not yet passed to the gateway.
    events: Vec<GatewayEvent>,
}

/// A client of a gateway.
#[derive(Debug, Default)]
struct Client {
    /// The client's session, while it is attached to this member.
    attachment: Option<Attachment>,
    /// The IP address, for the report of the load.
    address: String,
    load: Load,
    /// Whether the client is waiting for its first attachment.
    is_opening: bool,
    /// Whether the client was last told that automatic recovery may replace this cluster.
    is_replaceable: bool,
    /// The attach request in flight, kept for retries.
    attaching: Option<Attaching>,
    /// The number of accepted requests. `answered` counts their responses.
    requested: u64,
    answered: u64,
    /// Refusals that wait for the responses to earlier requests, with their request numbers.
    held_refusals: VecDeque<(u64, GatewayAnswer)>,
    /// The requests that wait for capacity.
    waiting: VecDeque<GatewayRequest>,
    /// Whether the client is in `Gateways::waiting_clients`. It is if any request waits.
    is_queued: bool,
}

/// A request to attach a session, without its epoch.
#[derive(Clone, Debug)]
struct Attaching {
    session: SessionId,
    secret: Secret,
    identities: Identities,
    retries_left: u32,
}

impl Gateways {
    /// Handles requests from the clients of a gateway.
    pub(super) fn request(
        &mut self,
        cell: Arc<GatewayCell>,
        requests: Vec<(u64, GatewayRequest)>,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let gateway = cell.id;
        if cell.outgoing.is_over() || !self.open(cell, node, routes) {
            return;
        }
        for (client, request) in requests {
            let id = ConnectionId::gateway(gateway, client);
            if let Some(request) = self.hold_back(id, request, node) {
                self.submit(id, request, node, routes);
            }
        }
    }

    /// Submits waiting requests round-robin while there is capacity. Returns whether there were
    /// any.
    pub(super) fn pump(&mut self, node: &mut Node, routes: &mut Routes) -> bool {
        let mut submitted = false;
        for id in mem::take(&mut self.idle) {
            let Some(client) = self.client(id) else { continue };
            if !client.waiting.front().is_some_and(|next| client.has_reserve(id, next, node)) {
                continue;
            }
            if let Some(request) = client.waiting.pop_front() {
                submitted = true;
                self.submit(id, request, node, routes);
            }
        }

        while !self.waiting_clients.is_empty() && !node.is_crowded() {
            let Some(id) = self.waiting_clients.pop_front() else {
                break;
            };
            let Some(client) = self.client(id) else {
                continue;
            };
            let next = client.waiting.pop_front();
            client.is_queued = !client.waiting.is_empty();
            if client.is_queued {
                self.waiting_clients.push_back(id);
            }
            if let Some(request) = next {
                submitted = true;
                self.submit(id, request, node, routes);
            }
        }
        submitted
    }

    pub(super) fn has_clients(&self) -> bool {
        self.open.values().any(|gateway| !gateway.clients.is_empty())
    }

    /// While the node has no leader, or has another reason to refuse clients, this refuses the
    /// clients that wait for a session. Another member may be able to serve them, and waiting here
    /// would use up their session's TTL.
    pub(super) fn tick(&mut self, node: &Node) {
        self.announce_change_of_recovery(node);
        if node.has_leader() && node.refusal().is_none() {
            return;
        }
        for gateway in self.open.values_mut() {
            let OpenGateway { clients, events, .. } = gateway;
            clients.retain(|&id, client| {
                if client.is_opening {
                    let refusal = GatewayAnswer::Session(Err(Error::Submit(SubmitError::NoLeader)));
                    events.push(GatewayEvent::Guest(id, refusal));
                }
                !client.is_opening
            });
        }
    }

    /// Handles an output for a client, or for the watch of its gateway.
    pub(super) fn receive(
        &mut self,
        id: ConnectionId,
        routed: Routed,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        match routed {
            Routed::Answer(_, output) => self.answer(id, output, node, routes),
            Routed::Renewed { until, .. } => {
                self.announce_recovery(id, node);
                self.deliver(id, GatewayAnswer::Renewed(until));
            }
            Routed::Detached { cause, .. } => self.detached(id, cause),
            Routed::Changes(_, changes) => self.changed(id.queue, changes.into_changes()),
            Routed::WatchEnded(_, cause) => {
                self.end_gateway(id.queue, Error::WatchEnded(cause), node, routes);
            }
            // Gateways have no additional leases, claims, followers, deferred watches or progress
            // notifications. Only a transaction without a session can be `Refused` after it was
            // accepted, and gateways submit none.
            Routed::LeaseRenewed { .. }
            | Routed::LeaseEnded { .. }
            | Routed::Claim(..)
            | Routed::Armed(..)
            | Routed::Progress(..)
            | Routed::Access(..)
            | Routed::Refused(..) => {}
        }
    }

    /// Delivers the response to a request.
    fn answer(&mut self, id: ConnectionId, output: Output, node: &mut Node, routes: &mut Routes) {
        if let Some(client) = self.client(id) {
            client.load.count_response(&output);
        }
        let answer = match output {
            Output::Reply { zxid, result, .. } => {
                let result = match result {
                    Ok(Some(outcome)) => Ok(outcome),
                    // Only a membership change has no outcome, and gateways make none.
                    Ok(None) => Err(Error::unexpected_write_response()),
                    Err(error) => Err(Error::from(error)),
                };
                GatewayAnswer::Reply { zxid, result }
            }
            Output::Read { zxid, result, .. } => {
                GatewayAnswer::Read { zxid, result: result.map_err(Error::from) }
            }
            Output::Session { result: Ok(attachment), .. } => {
                if let Some(client) = self.client(id) {
                    client.attaching = None;
                    client.is_opening = false;
                    client.attachment = Some(attachment);
                }
                self.announce_recovery(id, node);
                GatewayAnswer::Session(Ok(attachment))
            }
            Output::Session { result: Err(error), .. } => {
                if self.attach_again(id, &error, node, routes) {
                    return;
                }
                GatewayAnswer::Session(Err(error.into()))
            }
            _ => return,
        };

        let Some(gateway) = self.open.get_mut(&id.queue) else {
            return;
        };
        if let Some(client) = gateway.clients.get_mut(&id.number) {
            gateway.events.push(GatewayEvent::Guest(id.number, answer));
            client.answered += 1;
            client.deliver_held_refusals(id.number, &mut gateway.events);
            if client.answered == client.requested && !client.waiting.is_empty() {
                // With nothing in flight, the client's next request may use the reserve.
                self.idle.push(id);
            }
        }
    }

    /// Tells a client if automatic recovery was turned on or off since its last renewal. While
    /// recovery is on, another cluster may replace this one, so the gateway must not let the client
    /// trust its session beyond the deadline of the last renewal.
    fn announce_recovery(&mut self, id: ConnectionId, node: &Node) {
        let is_replaceable = node.is_replaceable();
        let Some(client) = self.client(id) else { return };
        if mem::replace(&mut client.is_replaceable, is_replaceable) != is_replaceable {
            self.deliver(id, GatewayAnswer::Replaceable(is_replaceable));
        }
    }

    /// Tells all attached clients at once if the cluster has become replaceable. A closed gate
    /// confirms no renewal with which they could learn of that.
    fn announce_change_of_recovery(&mut self, node: &Node) {
        let is_replaceable = node.is_replaceable();
        if mem::replace(&mut self.was_replaceable, is_replaceable) || !is_replaceable {
            return;
        }
        let mut attached = Vec::new();
        for (&gateway, open) in self.open.iter() {
            let clients = open.clients.iter().filter(|(_, client)| client.attachment.is_some());
            attached.extend(clients.map(|(&number, _)| ConnectionId::gateway(gateway, number)));
        }
        for id in attached {
            self.announce_recovery(id, node);
        }
    }

    /// Sends a client an unsolicited message.
    fn deliver(&mut self, id: ConnectionId, answer: GatewayAnswer) {
        if let Some(gateway) = self.open.get_mut(&id.queue) {
            gateway.events.push(GatewayEvent::Guest(id.number, answer));
        }
    }

    /// Handles the end of a client's attachment.
    fn detached(&mut self, id: ConnectionId, cause: Detach) {
        let Some(client) = self.client(id) else {
            return;
        };
        client.attachment = None;
        // While the client attaches its session again, `Moved` may only mean that the new
        // attachment has ended the old one. The response to the attach tells the client whether it
        // still has the session.
        if client.attaching.is_none() || cause != Detach::Moved {
            self.deliver(id, GatewayAnswer::Over(cause));
        }
    }

    /// Queues changes of the tree for a gateway.
    fn changed(&mut self, gateway: u64, changes: Changes) {
        if let Some(gateway) = self.open.get_mut(&gateway) {
            gateway.events.push(GatewayEvent::Changes(changes));
        }
    }

    /// Passes the queued events to the gateways, and ends those that cannot keep up.
    pub(super) fn hand_over(&mut self, node: &mut Node, routes: &mut Routes) {
        let mut overflowed = Vec::new();
        for (&id, gateway) in &mut self.open {
            if !gateway.cell.outgoing.deliver(&mut gateway.events) {
                overflowed.push(id);
            }
        }
        for id in overflowed {
            // In `Error::Full`, `max` is usually the capacity of the host's inbox. It is 0 here,
            // because the full queue is the gateway's own.
            self.end_gateway(id, Error::Full { max: 0 }, node, routes);
        }
    }

    /// Removes a gateway and its clients.
    pub(super) fn remove(&mut self, id: u64, node: &mut Node, routes: &mut Routes) {
        let Some(gateway) = self.open.remove(&id) else {
            return;
        };
        routes.unwatch(gateway.watch, node);
        for (number, client) in gateway.clients {
            self.closed_load += client.load;
            client.leave(ConnectionId::gateway(id, number), routes);
        }
    }

    /// Ends a gateway, and with it all pending requests of its clients.
    fn end_gateway(&mut self, id: u64, why: Error, node: &mut Node, routes: &mut Routes) {
        if let Some(gateway) = self.open.get_mut(&id) {
            gateway.end(why);
        }
        self.remove(id, node, routes);
    }

    /// Ends all gateways, because the node has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        self.waiting_clients.clear();
        for (_, mut gateway) in mem::take(&mut self.open) {
            // The requests of its clients may have been submitted, so their outcomes are unknown.
            let were_submitted = true;
            gateway.end(gone.error(were_submitted));
        }
    }

    /// Returns the load of each connected client.
    pub(super) fn loads(&self) -> impl Iterator<Item = ClientLoad> {
        self.open.iter().flat_map(|(&queue, gateway)| {
            gateway.clients.iter().map(move |(&number, client)| ClientLoad {
                kind: ClientKind::Gateway,
                connection: (queue, number),
                address: client.address.clone(),
                name: None,
                sessions: client.session().into_iter().collect(),
                load: client.load,
            })
        })
    }

    /// Returns whether the client is still connected.
    pub(super) fn is_connected(&self, id: ConnectionId) -> bool {
        self.open.get(&id.queue).is_some_and(|gateway| gateway.clients.contains_key(&id.number))
    }

    fn client(&mut self, id: ConnectionId) -> Option<&mut Client> {
        self.open.get_mut(&id.queue)?.clients.get_mut(&id.number)
    }

    /// Registers a gateway on its first call. Returns `false` if that fails.
    fn open(&mut self, cell: Arc<GatewayCell>, node: &mut Node, routes: &mut Routes) -> bool {
        if self.open.contains_key(&cell.id) {
            return true;
        }
        // The gateway serves its clients' watches itself, so it needs all changes, whatever the
        // ACLs. The watch gets the highest possible credit, `u32::MAX`.
        let kinds = vec![EventKind::Created, EventKind::DataChanged, EventKind::Deleted];
        let caller = Caller::Plain(Identities::superuser());
        let filter = Filter::Subtree(Path::root());
        match SessionEndpoint::watch(node, Watch { caller, kinds, ..Watch::of(filter, u32::MAX) }) {
            Ok(watch) => {
                let id = cell.id;
                // The watch belongs to the whole gateway, so the numbers of the client and the
                // request are not used.
                routes.watch(watch, WatchOwner::Connection(ConnectionId::gateway(id, 0), 0));
                let clients = HashMap::default();
                let events = Vec::new();
                self.open.insert(id, OpenGateway { cell, watch, clients, events });
                true
            }
            Err(error) => {
                cell.end(error.into());
                false
            }
        }
    }

    /// Returns `request` if it can be submitted now. Queues it if there is no capacity, or if
    /// earlier requests of the client are queued.
    fn hold_back(
        &mut self,
        id: ConnectionId,
        request: GatewayRequest,
        node: &Node,
    ) -> Option<GatewayRequest> {
        // Neither takes any capacity, and a keep-alive that waited could lose the session.
        if matches!(request, GatewayRequest::KeepAlive | GatewayRequest::Leave) {
            return Some(request);
        }
        let clients = &mut self.open.get_mut(&id.queue)?.clients;
        let client = match request {
            GatewayRequest::Open { .. } | GatewayRequest::Attach { .. } => clients
                .entry(id.number)
                .or_insert_with(|| Client { is_opening: true, ..Client::default() }),
            _ => clients.get_mut(&id.number)?,
        };
        if client.waiting.is_empty()
            && (!node.is_crowded() || client.has_reserve(id, &request, node))
        {
            return Some(request);
        }

        if !client.is_queued {
            client.is_queued = true;
            self.waiting_clients.push_back(id);
        }
        client.waiting.push_back(request);
        None
    }

    /// Submits a request. A refusal is delivered after the responses to earlier requests.
    fn submit(
        &mut self,
        id: ConnectionId,
        request: GatewayRequest,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let Some(gateway) = self.open.get_mut(&id.queue) else {
            return;
        };
        if matches!(request, GatewayRequest::Leave) {
            if let Some(client) = gateway.clients.remove(&id.number) {
                self.closed_load += client.load;
                client.leave(id, routes);
            }
            return;
        }
        let Some(client) = gateway.clients.get_mut(&id.number) else {
            return;
        };
        if matches!(request, GatewayRequest::KeepAlive) {
            if let Some(session) = client.session() {
                routes.sessions.keep_alive(node, session, routes.now);
            }
            return;
        }

        client.count(&request);
        // Flow control gives the requests without a session a fair share for each source. All
        // clients of a gateway count as one source.
        node.set_source(id.source());
        let submitted = client.submit(request, node, &mut routes.sessions);
        node.set_source(Source::Local);

        match submitted.map_err(|answer| *answer) {
            Ok((ticket, write)) => {
                client.requested += 1;
                // The gateway matches responses with requests by their order.
                let unused_number = 0;
                routes.expect(ticket, write, Waiter::Connection(id, unused_number));
            }
            // `Over` says that the client has no session here. It is no response to the request, so
            // it is neither counted nor held back.
            Err(over @ GatewayAnswer::Over(_)) => {
                gateway.events.push(GatewayEvent::Guest(id.number, over));
            }
            Err(refusal) => {
                client.requested += 1;
                client.held_refusals.push_back((client.requested, refusal));
                client.deliver_held_refusals(id.number, &mut gateway.events);
            }
        }
    }

    /// Retries a refused attach request if that may succeed. Returns whether it did.
    fn attach_again(
        &mut self,
        id: ConnectionId,
        refusal: &RequestError,
        node: &mut Node,
        routes: &mut Routes,
    ) -> bool {
        let Some(client) = self.client(id) else {
            return false;
        };
        let ticket = client.attach_again(refusal, node);
        match ticket {
            Some(ticket) => routes.expect(ticket, None, Waiter::Connection(id, 0)),
            None => client.attaching = None,
        }
        ticket.is_some()
    }
}

impl OpenGateway {
    fn end(&mut self, why: Error) {
        self.cell.outgoing.deliver(&mut self.events);
        self.cell.end(why);
    }
}

impl Client {
    fn session(&self) -> Option<SessionId> {
        self.attachment.map(|attachment| attachment.session)
    }

    /// Adds a request to the client's load, and records the address that it names.
    fn count(&mut self, request: &GatewayRequest) {
        match request {
            GatewayRequest::Open { identities, .. } => {
                self.address = ip_address(identities);
                self.load.count_write(0);
            }
            GatewayRequest::Attach { identities, .. } => self.address = ip_address(identities),
            GatewayRequest::Txn(txn) => self.load.count_write(txn.bytes()),
            GatewayRequest::Read(..) => self.load.reads += 1,
            GatewayRequest::Close | GatewayRequest::KeepAlive | GatewayRequest::Leave => {}
        }
    }

    /// Returns whether `request` need not wait although the node is crowded, because it is small
    /// and the client has no other in flight.
    fn has_reserve(&self, id: ConnectionId, request: &GatewayRequest, node: &Node) -> bool {
        let (session, bytes) = match request {
            GatewayRequest::Attach { session, .. } => (Some(*session), 0),
            GatewayRequest::Txn(txn) => (self.session(), txn.bytes()),
            _ => (self.session(), 0),
        };
        let flow = match session {
            Some(session) => Flow::Session(session),
            None => Flow::Openings(id.source()),
        };
        // The reserve is measured in encoded bytes, and `bytes` counts only paths and data. The
        // command is not encoded yet, so four times that plus 1 KiB serves as a generous bound.
        let encoded_bytes_max = 4 * bytes + (1 << 10);
        self.answered == self.requested && node.has_reserve_for(flow, encoded_bytes_max)
    }

    /// Submits a request, or returns its immediate response.
    fn submit(
        &mut self,
        request: GatewayRequest,
        node: &mut Node,
        sessions: &mut Sessions,
    ) -> Result<(Ticket, Option<SessionWrite>), Box<GatewayAnswer>> {
        match request {
            GatewayRequest::Open { secret, ttl, identities, seen } => {
                check_seen(seen, node.zxid()).map_err(session_refusal)?;
                let request = Request::OpenSession { secret, ttl, identities };
                let ticket = SessionEndpoint::submit(node, request).map_err(session_refusal)?;
                Ok((ticket, None))
            }
            GatewayRequest::Attach { session, secret, identities, seen } => {
                check_seen(seen, node.zxid()).map_err(session_refusal)?;
                let ticket =
                    self.attach(session, secret, identities, node).map_err(session_refusal)?;
                Ok((ticket, None))
            }
            GatewayRequest::Txn(txn) => {
                self.submit_write(|seq| Request::SessionTxn { seq, txn }, node, sessions)
            }
            GatewayRequest::Close => {
                self.submit_write(|seq| Request::CloseSession { seq }, node, sessions)
            }
            GatewayRequest::Read(op, consistency) => {
                let session = self.session().ok_or_else(no_session)?;
                let read = Read { caller: Caller::Session(session), op, consistency };
                match SessionEndpoint::read(node, read) {
                    Ok(ticket) => Ok((ticket, None)),
                    Err(error) => {
                        let result = Err(Error::Submit(error));
                        Err(Box::new(GatewayAnswer::Read { zxid: Zxid::ZERO, result }))
                    }
                }
            }
            // `Gateways::submit` handles these, which have no response.
            GatewayRequest::KeepAlive | GatewayRequest::Leave => Err(no_session()),
        }
    }

    /// Submits a request to attach `session`, and keeps it for retries. Each attachment of a
    /// session needs a higher epoch than the last.
    fn attach(
        &mut self,
        session: SessionId,
        secret: Secret,
        identities: Identities,
        node: &mut Node,
    ) -> Result<Ticket, SubmitError> {
        // A client that reattaches its own session continues from its own epoch, without retries,
        // so that it fails if the session has moved. Otherwise its delayed writes could follow
        // those of the session's next owner.
        let (previous, retries_left) = match self.attachment {
            Some(own) if own.session == session => (own.epoch, 0),
            _ => (node.session_epoch(session).unwrap_or(0), RETRIES_MAX),
        };
        let attaching = Attaching { session, secret, identities, retries_left };
        let ticket = SessionEndpoint::submit(node, attaching.request(previous.saturating_add(1)))?;
        self.attaching = Some(attaching);
        Ok(ticket)
    }

    /// Submits the write that `request` builds from the session's next sequence number.
    fn submit_write(
        &self,
        request: impl FnOnce(Seq) -> Request,
        node: &mut Node,
        sessions: &mut Sessions,
    ) -> Result<(Ticket, Option<SessionWrite>), Box<GatewayAnswer>> {
        let session = self.session().ok_or_else(no_session)?;
        let zxid = node.zxid();
        let others_have_room = node.others_have_room();
        let error = match sessions.submit(node, session, request) {
            Ok((ticket, write)) => return Ok((ticket, Some(write))),
            // Another member may have disk space, so the client is told that its session has moved,
            // which makes it connect to another member.
            Err(SubmitError::DiskFull) if others_have_room => {
                Error::SessionOver { session, cause: Detach::Moved }
            }
            Err(error) => Error::Submit(error),
        };
        Err(Box::new(GatewayAnswer::Reply { zxid, result: Err(error) }))
    }

    /// Retries with the next epoch if the session's epoch was newer than this member knew.
    fn attach_again(&mut self, refusal: &RequestError, node: &mut Node) -> Option<Ticket> {
        let RequestError::Op(OpError::Moved { epoch, .. }) = refusal else {
            return None;
        };
        let attaching = self.attaching.as_mut()?;
        attaching.retries_left = attaching.retries_left.checked_sub(1)?;
        SessionEndpoint::submit(node, attaching.request(epoch.saturating_add(1))).ok()
    }

    /// Delivers the refusals whose earlier requests have all been answered.
    fn deliver_held_refusals(&mut self, number: u64, events: &mut Vec<GatewayEvent>) {
        while let Some(&(request_number, _)) = self.held_refusals.front() {
            if request_number != self.answered + 1 {
                break;
            }
            self.answered += 1;
            if let Some((_, refusal)) = self.held_refusals.pop_front() {
                events.push(GatewayEvent::Guest(number, refusal));
            }
        }
    }

    /// Forgets the session of a client that has disconnected, unless another client has attached
    /// it. The session stays open.
    fn leave(self, id: ConnectionId, routes: &mut Routes) {
        if let Some(session) = self.session() {
            routes.sessions.release(session, id);
        }
    }
}

impl Attaching {
    fn request(&self, epoch: u64) -> Request {
        let Self { session, secret, identities, .. } = self.clone();
        Request::Attach { session, secret, epoch, identities }
    }
}

/// Returns the response to an open or attach request that was refused.
fn session_refusal(error: SubmitError) -> Box<GatewayAnswer> {
    Box::new(GatewayAnswer::Session(Err(Error::Submit(error))))
}

/// Returns the message that a client without a session here gets in place of a response.
fn no_session() -> Box<GatewayAnswer> {
    Box::new(GatewayAnswer::Over(Detach::Moved))
}

/// Refuses a client that has seen a newer state than this member has applied, because its reads
/// would go back in time.
fn check_seen(seen: Zxid, applied: Zxid) -> Result<(), SubmitError> {
    if seen > applied {
        return Err(SubmitError::Behind { from: seen, applied });
    }
    Ok(())
}

/// The maximum number of retries when other clients attach the session concurrently.
const RETRIES_MAX: u32 = 8;
