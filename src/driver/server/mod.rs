//! The serving of clients in other processes: remote clients, and those of a `Gateway`.
//!
//! Only a member serves clients, so this code works with the node itself. It shares the
//! dispatcher's routing tables, because a session has one owner, whether a handle or a connection.
//! The member numbers the writes of a gateway's clients, whereas remote clients number their own.

mod channels;
mod gateways;
mod loads;
mod remote;
mod route;

use std::{mem, time::Duration};

use parking_lot::Mutex;
use slog::Logger;

use self::{channels::Channels, gateways::Gateways, remote::RemoteServer};
pub(super) use self::{channels::ClientPacket, route::Route};
use crate::{
    client::{NodeGone, call::Call},
    core::{node::Node, request::Output},
    driver::dispatch::{
        Dispatcher,
        ids::{ClientProtocol, ConnectionId},
        routes::{Routed, Routes},
    },
};

/// The part of a host that serves the clients of gateways, and remote clients.
#[derive(Debug)]
pub(super) struct Server {
    gateways: Gateways,
    remote: RemoteServer,
    /// The connections of the remote clients that use the host's own transport instead of TCP.
    channels: Channels,
    logger: Logger,
}

impl Server {
    /// Creates the server. `bytes_max` is the size limit for a message on the host's transport.
    /// `nonce` must differ between boots, so that a connection on that transport is not mistaken
    /// for one of an earlier boot.
    pub(super) fn new(bytes_max: usize, nonce: u64, logger: Logger) -> Self {
        Self {
            gateways: Gateways::default(),
            remote: RemoteServer::default(),
            channels: Channels::new(bytes_max, nonce),
            logger,
        }
    }

    /// Handles the messages of the clients that use the host's transport.
    pub(super) fn receive(
        &mut self,
        packets: impl Iterator<Item = ClientPacket>,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        for packet in packets {
            self.channels.receive(packet, routes.now);
        }
        if let Some((queue, events)) = self.channels.take_events(routes.now) {
            self.remote.connection_events(queue, events, node, routes);
        }
    }

    /// Sends the messages to the clients that use the host's transport. Returns whether another
    /// turn has work for them.
    pub(super) fn transmit(&mut self, now: Duration) -> bool {
        self.channels.transmit(now)
    }

    /// Returns the time of the next retransmission to a client on the host's transport.
    pub(super) fn deadline(&self) -> Duration {
        self.channels.deadline()
    }

    /// Handles a call from a gateway or a transport. Returns any other call.
    pub(super) fn call(
        &mut self,
        call: Call,
        node: &mut Node,
        routes: &mut Routes,
    ) -> Option<Call> {
        match call {
            Call::Gateway { gateway, requests } => {
                self.gateways.request(gateway, requests, node, routes);
            }
            Call::GatewayGone(gateway) => self.gateways.remove(gateway, node, routes),
            Call::Remote { remote_queue, connection_events } => {
                self.remote.connection_events(&remote_queue, connection_events, node, routes);
            }
            call => return Some(call),
        }
        None
    }

    /// Handles the outputs that the dispatcher has routed to connections. Call this after each
    /// output, so that the tables are up to date for the next.
    pub(super) fn deliver(&mut self, node: &mut Node, dispatcher: &mut Dispatcher) {
        while let Some((id, routed)) = dispatcher.routes.next_routed() {
            if let Routed::Answer(number, Output::Session { result: Ok(attachment), .. }) = &routed
            {
                let routes = &mut dispatcher.routes;
                // A request to open a session with the secret of an existing one returns that
                // session, which another client may still use. The member then attaches the session
                // again for the new client, and the result of that attach answers the request.
                if self.remote.replace_opened(id, *number, attachment, node, routes) {
                    continue;
                }
                // The connection becomes the session's owner only if it is still open. A client
                // that has left would never give the session up again.
                if self.is_connected(id) {
                    dispatcher.attach_connection(id, attachment, node);
                }
            }
            match id.protocol {
                ClientProtocol::Gateway => {
                    self.gateways.receive(id, routed, node, &mut dispatcher.routes)
                }
                ClientProtocol::Remote => self.remote.receive(id, routed),
            }
        }
    }

    /// Tells clients if this member cannot serve them, or if the members' addresses have changed.
    pub(super) fn tick(&mut self, node: &mut Node, now: Duration) {
        if self.gateways.has_clients() || self.remote.has_clients() {
            node.note_remote_client();
        }
        self.gateways.tick(node);
        self.remote.tick(node, now);
        self.remote.log_refusals(&self.logger, now);
    }

    /// Submits the requests that wait for capacity. Returns whether there were any.
    pub(super) fn pump(&mut self, node: &mut Node, routes: &mut Routes) -> bool {
        self.gateways.pump(node, routes)
    }

    /// Passes the queued messages to the gateways and the transport, and answers the remote clients
    /// that have asked for a report of each client's load. `own_name` is the name of this process
    /// in that report.
    pub(super) fn hand_over(
        &mut self,
        node: &mut Node,
        routes: &mut Routes,
        own_name: &Mutex<Option<String>>,
    ) {
        self.gateways.hand_over(node, routes);
        self.report_loads(node, routes, own_name);
        self.remote.hand_over();
    }

    /// Tells remote clients to move to another member. Returns `true` while they are doing so.
    pub(super) fn dismiss_clients(&mut self, node: &mut Node, now: Duration) -> bool {
        let is_waiting = self.remote.dismiss_clients(node, now);
        self.remote.hand_over();
        is_waiting
    }

    /// Disconnects all clients, because the node has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        mem::take(&mut self.gateways).end(gone);
        mem::take(&mut self.remote).end();
        self.channels.end();
    }

    fn is_connected(&self, id: ConnectionId) -> bool {
        match id.protocol {
            ClientProtocol::Gateway => self.gateways.is_connected(id),
            ClientProtocol::Remote => self.remote.is_connected(id),
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        self.channels.check_invariants()
    }
}
