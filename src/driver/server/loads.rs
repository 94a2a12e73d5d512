//! The list of a member's clients and their load, which `quorate clients` shows.

use std::{cmp::Reverse, mem};

use parking_lot::Mutex;

use super::Server;
use crate::{
    base::{
        collections,
        op::{Identities, Identity},
    },
    core::{
        node::Node,
        request::{ClientKind, ClientLoad, ClientLoads, Load},
    },
    driver::dispatch::routes::{Routed, Routes},
};

impl Server {
    /// Answers the remote clients that have asked for the load. `own_name` is the name of this
    /// process.
    pub(super) fn report_loads(
        &mut self,
        node: &Node,
        routes: &Routes,
        own_name: &Mutex<Option<String>>,
    ) {
        let requests = mem::take(&mut self.remote.load_requests);
        if requests.is_empty() {
            return;
        }
        let report = self.client_loads(node, routes, own_name).encode();
        for (id, number) in requests {
            self.remote.send_report(id, number, report.clone());
        }
    }

    /// Lists the busiest clients, followed by the sums for this process and for closed connections.
    fn client_loads(
        &self,
        node: &Node,
        routes: &Routes,
        own_name: &Mutex<Option<String>>,
    ) -> ClientLoads {
        // The node counts the requests of this process, and the dispatcher counts what they
        // receive.
        let mut local = node.local_load();
        local += routes.owners.local_load;
        let mut closed = self.remote.closed_load;
        closed += self.gateways.closed_load;

        let mut clients: Vec<_> = self.remote.loads().chain(self.gateways.loads()).collect();
        collections::sort_by_key(&mut clients, |client| {
            // The connection breaks ties, so that the order does not depend on that of a hash map.
            (Reverse(client.load.messages()), client.connection)
        });
        clients.truncate(CLIENTS_MAX);
        for client in clients.iter_mut().skip(NAMES_MAX) {
            client.name = None;
        }

        let sessions = routes.sessions.of_handles(SESSIONS_MAX);
        let name = own_name.lock().clone();
        clients.push(ClientLoad { name, sessions, ..summary(ClientKind::Local, local) });
        clients.push(summary(ClientKind::Closed, closed));
        ClientLoads { member: node.id(), clients }
    }
}

impl Load {
    /// Counts an output that is sent to a client.
    pub(super) fn count_routed(&mut self, routed: &Routed) {
        match routed {
            Routed::Answer(_, output) => self.count_response(output),
            Routed::Changes(_, delivery) => self.events += delivery.events.len() as u64,
            _ => {}
        }
    }
}

/// Returns a row of the report that belongs to no single connection.
fn summary(kind: ClientKind, load: Load) -> ClientLoad {
    ClientLoad {
        kind,
        // The ids of a connection's queue and of the connection in it. This row has neither.
        connection: (0, 0),
        address: String::new(),
        name: None,
        sessions: Vec::new(),
        load,
    }
}

/// Returns the IP address among `identities`, if there is one.
pub(super) fn ip_address(identities: &Identities) -> String {
    let address = identities.as_slice().iter().find_map(|identity| match identity {
        Identity::Ip(address) => Some(address.to_string()),
        _ => None,
    });
    address.unwrap_or_default()
}

/// The most clients in a report. With this and the next two limits, a report can be sent as one
/// chunk of an admin response.
const CLIENTS_MAX: usize = 4_096;
/// The most clients whose names are reported.
const NAMES_MAX: usize = 1_024;
/// The most sessions that are listed for one client.
pub(super) const SESSIONS_MAX: usize = 16;
