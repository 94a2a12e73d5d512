//! The TCP transport of simulated servers. A server dials its peers by address, and the handshake
//! checks their member ids. It also probes their *names*, the addresses at which it expects them.

use std::{mem, net::Ipv4Addr, time::Duration};

use crate::{
    base::id::NodeId,
    core::node::{Message, PresenceSource},
    driver::numbered::{Connection, is_same_server},
    sim::{Cluster, machine::Machine, packet::Route},
};

impl Cluster {
    /// Gives the transport, the listener and the supervisor of a server their turn, if that is due.
    pub(in crate::sim) fn run_server(&mut self, at: usize) {
        let machine = &self.machines[at];
        let Some((server, own)) = machine.server().zip(machine.member) else { return };
        if server.due > self.now {
            return;
        }
        let mut connections = Vec::new();
        for (&peer, address) in &server.dials {
            let responder = self.listener_at(at, address).map(|to| &self.machines[to]);
            // The handshake fails if another member listens at the address, and both sides learn
            // that.
            let answered_by = responder.and_then(|other| other.member).filter(|id| *id != peer);
            if let Some(other) = responder.and_then(Machine::server) {
                if answered_by.is_some() {
                    // The responder's host learns the sender and the intended receiver.
                    other.probes.lock().findings.misdirected.insert((own, peer));
                }
            }
            let is_established = responder.is_some() && answered_by.is_none();
            connections.push(Connection {
                peer,
                address: address.clone(),
                is_established,
                answered_by,
            });
        }
        self.probe_names(at);
        self.machines[at].turn_server(&connections, self.now);
    }

    /// Returns the machine that the frame of a server goes to, and the way there.
    pub(in crate::sim) fn route_of_server(
        &self,
        from: usize,
        message: &Message,
    ) -> Option<(usize, Route)> {
        if self.machines[from].server()?.dials.contains_key(&message.to) {
            // The connection counts as established since the time zero, so it adds no handshake.
            return Some((self.connection(from, message.to)?, Route::Dialed(Duration::ZERO)));
        }
        // The TCP transport answers a member that it does not dial on that member's own connection.
        // Such frames may have at most 4 KiB, and travel with the response to the next liveness
        // check of the connection, which is simulated at each full second.
        let own = self.machines[from].member?;
        let is_caller = |at: &usize| {
            self.machines[*at].member == Some(message.to) && self.connection(*at, own) == Some(from)
        };
        let to = (0..self.machines.len()).find(is_caller)?;
        if message.bytes.len() > 4 << 10 {
            return None;
        }
        Some((to, Route::Returned(Duration::from_secs(self.now.as_secs() + 1))))
    }

    /// Returns the machine of the running server that `from` reaches at `address`. The `view` of
    /// `from` stands for its own DNS records, which may lead to another address.
    pub(super) fn listener_at(&self, from: usize, address: &String) -> Option<usize> {
        let address = self.machines[from].server_settings()?.view.get(address).unwrap_or(address);
        self.machines.iter().position(|machine| {
            machine.server().is_some()
                && machine.server_settings().is_some_and(|settings| settings.address == *address)
        })
    }

    /// Returns the machine to which a server has a connection for the member `id`.
    fn connection(&self, from: usize, id: NodeId) -> Option<usize> {
        let to = self.listener_at(from, self.machines[from].server()?.dials.get(&id)?)?;
        if self.machines[to].member == Some(id) { Some(to) } else { None }
    }

    /// Exchanges presences with the processes at the addresses that the host has asked for.
    fn probe_names(&self, at: usize) {
        let machine = &self.machines[at];
        let Some((server, settings)) = machine.server().zip(machine.server_settings()) else {
            return;
        };
        let own = settings.ensemble.server;
        let due = mem::take(&mut server.probes.lock().due);
        let request = server.probes.lock().presence.clone();
        for member in due {
            // A server does not dial itself, so a probe of its own name uses the configured
            // address.
            let is_own = machine.member == Some(member) && is_same_server(member, own);
            let address = if is_own {
                settings.ensemble.addresses.get(&own)
            } else {
                server.dials.get(&member)
            };
            let responder = address.and_then(|address| self.listener_at(at, address));
            let Some(other) = responder.and_then(|to| self.machines[to].server()) else { continue };
            // Any IP address will do that differs for each machine.
            let source = PresenceSource::Caller(Ipv4Addr::new(10, 1, 0, at as u8).into());
            other.probes.lock().findings.presences.push((source, request.clone()));
            let response = other.probes.lock().presence.clone();
            server.probes.lock().findings.presences.push((PresenceSource::Asked(member), response));
        }
    }
}
