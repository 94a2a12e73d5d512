//! The stand-in for a `Member` that currently has no node, for example while it looks for its
//! cluster. It reports the reason in the status, and leaves requests queued until there is a node.
//!
//! It keeps no state for remote clients. They disconnect from a member that has no leader, at the
//! latest once they have its status, so the next node need not learn of their connections.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    base::{
        config::Config,
        id::{Boot, StoreId},
        time::Now,
    },
    client::{Shared, call::Call, mailbox::Calls},
    core::{
        node::{Node, OpenError, Restored, Waiting},
        remote::{
            ClientMessage, ClientPayload, ConnectionEvent, MemberState, PROTOCOL_VERSION,
            ServerMessage, ServerPayload,
        },
        request::{AdminRequest, RequestError},
    },
    driver::{HostContext, handle_loop::HandleLoop},
};

/// An endpoint that responds in place of a node.
#[derive(Debug)]
pub(crate) struct PlaceholderEndpoint {
    /// A joining node that receives no messages. It only supplies the status of a non-member.
    node: Node,
    request_timeout: Duration,
    /// The reason for which the member is waiting.
    why: Arc<Mutex<String>>,
    /// Whether remote clients are told that reason. Otherwise they wait for the next node.
    answers_remote_clients: bool,
}

/// A placeholder together with the handles that it serves in one turn.
struct PlaceholderLoop<'a> {
    endpoint: &'a PlaceholderEndpoint,
    context: &'a HostContext,
}

impl PlaceholderEndpoint {
    pub(crate) fn new(joining: Config, why: Arc<Mutex<String>>) -> Result<Self, OpenError> {
        let request_timeout = joining.tick_interval() * joining.limits().request_ticks_max;
        // No peer ever sees this node, so its store and boot need no identity.
        let store = StoreId::from_bytes([0; 16]);
        let boot = Boot { counter: 1, nonce: 0 };
        let node = Node::open(joining, Restored::new(store, boot))?;
        Ok(Self { node, request_timeout, why, answers_remote_clients: false })
    }

    /// Makes the placeholder turn remote clients away with its reason, and tell them its status.
    pub(crate) fn answering_remote_clients(self) -> Self {
        Self { answers_remote_clients: true, ..self }
    }

    /// Answers status requests, fails the requests that have timed out, and runs the timers and
    /// tasks of handles. Returns the time of the next turn.
    pub(crate) fn turn(&self, context: &HostContext, now: Now) -> Duration {
        if self.answers_remote_clients {
            self.answer_remote_clients(&context.shared);
        }
        PlaceholderLoop { endpoint: self, context }.serve_handles(now.mono);
        context.shared.timers.next_deadline(now.mono + TURN_INTERVAL)
    }

    /// Takes the events of remote clients from the mailbox, and responds to them. Other calls stay
    /// queued.
    fn answer_remote_clients(&self, shared: &Shared) {
        for (_, call) in shared.mailbox.take_remote() {
            let Call::Remote { remote_queue, connection_events } = call else { continue };
            let mut responses = Vec::new();
            for (connection, event) in connection_events {
                if let Some(response) = self.response_to(event) {
                    responses.push((connection, response));
                }
            }
            remote_queue.outgoing.deliver(&mut responses);
        }
    }

    /// Returns the state for a new connection, or the response to a request for the status.
    fn response_to(&self, event: ConnectionEvent) -> Option<ServerMessage> {
        match event {
            ConnectionEvent::Connected(_) => {
                // The default state has no leader and no lineage, so the client leaves, and does
                // not commit itself to any cluster.
                let state = MemberState {
                    version: PROTOCOL_VERSION,
                    cluster: Some(self.node.cluster_id()),
                    refusal: Some(self.why.lock().clone()),
                    ..MemberState::default()
                };
                Some(ServerMessage {
                    number: ServerMessage::UNSOLICITED,
                    what: ServerPayload::State(state),
                })
            }
            ConnectionEvent::Message(message) => {
                let ClientMessage { number, what } = *message;
                if !matches!(what, ClientPayload::Admin(AdminRequest::Status)) {
                    return None;
                }
                let data = self.node.encode_status(Some(&self.why.lock()));
                Some(ServerMessage { number, what: ServerPayload::Chunk { data, last: true } })
            }
            ConnectionEvent::Address(_)
            | ConnectionEvent::MemberCredentials
            | ConnectionEvent::Authenticated(_)
            | ConnectionEvent::Disconnected => None,
        }
    }
}

impl HandleLoop for PlaceholderLoop<'_> {
    type Time = Duration;

    fn shared(&self) -> &Shared {
        &self.context.shared
    }

    fn takes_input(&self) -> bool {
        // There is no node to submit calls and writes to, so they stay queued.
        false
    }

    fn advance(&mut self, now: Duration) -> bool {
        let PlaceholderEndpoint { node, request_timeout, why, .. } = self.endpoint;
        let HostContext { inbox, shared, .. } = self.context;

        // There is no node to pass the frames to. Their senders retransmit them.
        inbox.take_all();

        // The time that a member takes to start does not count against its first calls.
        let cutoff = shared.start.cutoff(*request_timeout, now);
        // The error is `NotStarted` instead, while the member has yet to start.
        let error = shared.start.timeout_error(RequestError::NoLeader);
        // This fails the calls from before `cutoff`, and returns all requests for the status. A
        // host would pass the calls that it has already taken, but the placeholder takes none.
        for promise in shared.mailbox.give_up(&mut Calls::new(), now, cutoff, &error).status {
            let mut status = node.status();
            status.waiting = Some(Waiting::Cluster(why.lock().clone()));
            promise.fill(Ok(status));
        }

        // The handles read the timeout from here, and no host may have set it yet.
        *shared.request_timeout.lock() = *request_timeout;
        // This fails the writes of services whose deadlines have passed.
        shared.writes.give_up(&error);
        // No work remains for another turn.
        false
    }
}

/// The interval between checks for timeouts.
const TURN_INTERVAL: Duration = Duration::from_millis(100);
