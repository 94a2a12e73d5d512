//! Accepting connections. One that exceeds a limit is accepted too, into the `overflow`.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use mio::net::TcpStream;

use super::{Server, sockets::Port};
#[cfg(feature = "tls-no-provider")]
use crate::zookeeper::client_tls::ClientTls;
use crate::{
    base::id::Secret,
    sys::net::{DescriptorBudget, Stream},
    zookeeper::{client_socket::ClientSocket, connection::Connection, traffic::Traffic},
};

impl Server {
    /// Accepts all waiting connections, one port after the other.
    pub(super) fn accept(&mut self, now: Duration) {
        self.may_accept = false;
        self.retries_accept = false;
        let mut port_index = 0;
        while let Some(Port { socket, is_secure }) = self.ports.get(port_index) {
            let is_secure = *is_secure;
            match socket.accept() {
                Ok((socket, peer)) => self.add_connection((socket, is_secure), peer, now),
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => port_index += 1,
                    // One aborted connection does not mean that the kernel's accept queue is empty.
                    io::ErrorKind::ConnectionAborted
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::Interrupted => {}
                    // Out of descriptors or memory. No readiness event signals recovery, so the
                    // next tick tries again.
                    _ => return self.retries_accept = true,
                },
            }
        }
    }

    #[cfg_attr(
        not(feature = "tls-no-provider"),
        expect(unused_variables, reason = "no port is secure")
    )]
    fn add_connection(
        &mut self,
        (socket, is_secure): (TcpStream, bool),
        peer: SocketAddr,
        now: Duration,
    ) {
        // As in ZooKeeper, an IPv4 client of a dual-stack socket keeps its IPv4 address.
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let mut stream = Stream::new(socket);
        let budget = DescriptorBudget::current();
        let limit = self.limit_reached(peer.ip(), &stream, budget);
        if limit.is_some() {
            // The overflow has at most `probes_max` connections, a small share of the process's
            // file descriptors.
            self.make_room_in_overflow(budget.probes_max(), now);
        }
        // The secret becomes the password of a new session. If the gateway has ended, or there is
        // no randomness, the socket is dropped so that the client tries another server.
        let secret = if self.is_gateway_gone { None } else { crate::sys::random::bytes().ok() };
        let Some(secret) = secret else {
            self.rejected += 1;
            return;
        };
        let id = self.next_connection_id;
        // The id is also the socket's token in the event loop.
        let Ok(token) = usize::try_from(id) else {
            return;
        };
        stream.set_nodelay();
        if stream.register(&self.registration, token).is_err() {
            return;
        }
        #[cfg(feature = "tls-no-provider")]
        let tls = match &self.options.secure {
            Some(secure) if is_secure => {
                let Ok(tls) = ClientTls::accept(&mut stream, secure) else { return };
                tls
            }
            // This port takes both TLS and plaintext, and the client's first byte will decide.
            Some(secure) if secure.shares_plain_ports => ClientTls::Undecided,
            _ => ClientTls::Plain,
        };
        self.next_connection_id += 1;
        let secret = Secret::from_bytes(secret);
        let id_and_address = (id, peer.ip());
        let connection =
            Connection::new(Arc::clone(&self.connection_options), id_and_address, secret, now);
        // The listener carries out `reconfig`, and makes connections take turns for large reads.
        // The numbering maps member ids to the server numbers that clients see.
        let mut connection = connection.with_reconfig().with_listings_in_turn();
        connection.set_numbering(self.numbering);
        // Clients must not see an incomplete `/zookeeper/config`, so their requests wait until the
        // listener has written it, and is established. `await_system_znodes` releases the requests.
        // The flag is in `scrapes` because the threads that ask for metrics read it too.
        if !self.scrapes.is_established() {
            connection.hold_requests();
        }
        if let Some(limit) = limit {
            connection.deny_session();
            self.overflow.insert(id, limit);
        } else {
            *self.connections_by_address.entry(peer.ip()).or_default() += 1;
        }
        let client_socket = ClientSocket {
            stream,
            connection,
            peer,
            accepted_at_ms: self.clock.now().wall_ms,
            traffic: Traffic::default(),
            #[cfg(feature = "tls-no-provider")]
            tls,
            touched: false,
            lingers_until: None,
        };
        // Touching the socket makes the listener serve it in this turn.
        self.client_sockets.entry(id).or_insert(client_socket).touch(id, &mut self.touched);
    }
}
