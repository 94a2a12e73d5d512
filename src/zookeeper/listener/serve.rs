//! The work for each connection in one turn: reading, submitting requests and writing.

use std::{
    collections::hash_map::Entry,
    io::{self, Read as _},
    mem,
    time::Duration,
};

use super::{STAGE_TIME_MAX, Server};
#[cfg(feature = "tls-no-provider")]
use crate::zookeeper::client_tls::ClientTls;

impl Server {
    /// Serves all connections that have pending work.
    pub(super) fn serve(&mut self, now: Duration) {
        let mut touched = mem::take(&mut self.touched);
        let mut read = 0;
        let began = self.client.now();
        // The time budget keeps a burst of handshakes from delaying Raft heartbeats.
        while read < touched.len() && self.client.now().saturating_sub(began) <= STAGE_TIME_MAX {
            self.read(touched[read], now);
            read += 1;
        }
        // Unserved connections go first next turn, so that a busy client cannot starve them.
        let again = mem::replace(&mut self.touched, touched.split_off(read));
        self.touched.extend(again);
        self.gateway.send(mem::take(&mut self.asks));
        for id in touched {
            self.write(id, now);
        }
        self.start_listings(now);
        self.gateway.send(mem::take(&mut self.asks));
    }

    /// Starts the listings whose turn has come.
    fn start_listings(&mut self, now: Duration) {
        while let Some(id) =
            self.listings.next(|id| self.client_sockets.get(&id).map(|socket| &socket.connection))
        {
            let client_socket = self.client_sockets.get_mut(&id).expect("it was just found");
            client_socket.connection.start_listing(&mut self.watches, now);
            client_socket.connection.take_asks(|ask| self.asks.push((id, ask)));
            self.listings.notice(id, &client_socket.connection);
            client_socket.touch(id, &mut self.touched);
        }
    }

    /// Passes a socket's input to its connection, and collects the resulting requests.
    pub(super) fn read(&mut self, id: u64, now: Duration) {
        let Some(client_socket) = self.client_sockets.get_mut(&id) else {
            return;
        };
        client_socket.touched = false;
        if client_socket.lingers.is_some() {
            if !client_socket.discard_input(&mut self.buffer, now) {
                self.close(id);
            } else if client_socket.stream.is_readable() {
                client_socket.touch(id, &mut self.touched);
            }
            return;
        }
        #[cfg(feature = "tls-no-provider")]
        if client_socket.tls == ClientTls::Undecided {
            if let Some(secure) = &self.options.secure {
                match ClientTls::detect(&mut client_socket.stream, secure) {
                    Ok(tls) => client_socket.tls = tls,
                    Err(_) => client_socket.connection.abort(),
                }
            }
        }
        let mut left = READS_PER_TURN;
        let mut word = None;
        while client_socket.stream.is_readable()
            && self.draining.is_none()
            && client_socket.connection.wants_input()
        {
            if left == 0 {
                client_socket.touch(id, &mut self.touched);
                break;
            }
            left -= 1;
            match client_socket.stream.read(&mut self.buffer) {
                Ok(0) => client_socket.connection.hang_up(),
                Ok(count) => {
                    #[cfg(feature = "tls-no-provider")]
                    client_socket.certify();
                    client_socket.connection.receive(&self.buffer[..count], &mut self.watches, now);
                    // Take the word now: the client may close its side right after sending it.
                    word = client_socket.connection.take_word();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                #[cfg(feature = "tls-no-provider")]
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    client_socket.connection.abort();
                    let peer = client_socket.peer;
                    let why = crate::tls::explain(error);
                    if self.log_limiter.is_due(peer.ip(), why.clone(), now) {
                        if let Some(secure) = &self.options.secure {
                            slog::warn!(secure.logger, "the TLS handshake or connection of a \
                                client failed"; "address" => %peer, "why" => why);
                        }
                    }
                }
                Err(_) => client_socket.connection.abort(),
            }
        }
        client_socket.discard_if_abandoned();
        client_socket.connection.take_asks(|ask| self.asks.push((id, ask)));
        self.serve_connection(id);
        if let Some(letters) = word {
            self.take_word(id, letters);
        }
    }

    /// Collects a connection's statistics, and starts its `reconfig` if it has requested one.
    fn serve_connection(&mut self, id: u64) {
        if let Some(client_socket) = self.client_sockets.get_mut(&id) {
            if let Some(asked) = client_socket.connection.take_reconfig() {
                self.reconfigs.begin(id, asked);
            }
            if client_socket.connection.take_sasl_attempt() {
                let peer = client_socket.peer;
                if self.log_limiter.is_due(peer.ip(), "sasl".into(), self.client.now()) {
                    if let Some(logger) = self.client.mailbox().logger() {
                        slog::warn!(logger, "a client has tried SASL, which is not supported: use \
                            a certificate or the scheme `digest`, and remove the client's JAAS \
                            configuration"; "address" => %peer);
                    }
                }
            }
            self.listings.notice(id, &client_socket.connection);
            let recent = client_socket.connection.take_traffic();
            client_socket.traffic.absorb(&recent);
            self.traffic.absorb(&recent);
        }
    }

    /// Sends a connection's output, and closes the socket if the connection has ended.
    pub(super) fn write(&mut self, id: u64, now: Duration) {
        let Some(client_socket) = self.client_sockets.get_mut(&id) else {
            return;
        };
        while client_socket.stream.is_writable() && !client_socket.connection.output().is_empty() {
            match client_socket.send() {
                Ok(0) => {
                    client_socket.connection.abort();
                    break;
                }
                Ok(count) => client_socket.connection.sent(count, &mut self.watches, now),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => {
                    client_socket.connection.abort();
                    break;
                }
            }
        }
        // Sending may have unblocked requests that were waiting for buffer space.
        client_socket.connection.take_asks(|ask| self.asks.push((id, ask)));
        if self.draining.is_some() && client_socket.connection.is_idle() {
            client_socket.connection.leave();
            client_socket.connection.take_asks(|ask| self.asks.push((id, ask)));
        }
        // The last responses may still be in the TLS buffer. The connection's timeout applies.
        let is_flushing =
            client_socket.connection.is_finished() && client_socket.stream.has_unsent();
        if client_socket.connection.is_finished() && !is_flushing && !client_socket.has_parted() {
            client_socket.linger(now);
        }
        let reads = self.draining.is_none() && client_socket.connection.wants_input();
        if client_socket.stream.is_readable() && (reads || client_socket.lingers.is_some()) {
            client_socket.touch(id, &mut self.touched);
        }
        let is_over =
            client_socket.connection.is_over() && !is_flushing && client_socket.lingers.is_none();
        self.serve_connection(id);
        if is_over {
            self.close(id);
        }
    }

    /// Closes a socket at once, and removes its watches. The session survives until it times out.
    pub(super) fn close(&mut self, id: u64) {
        let Some(mut client_socket) = self.client_sockets.remove(&id) else {
            return;
        };
        client_socket.connection.abort();
        client_socket.connection.take_asks(|ask| self.asks.push((id, ask)));
        self.watches.leave(id);
        if self.overflow.contains(id) {
            self.leave_overflow(id, client_socket.peer.ip());
        } else if let Entry::Occupied(mut address_count) =
            self.connections_by_address.entry(client_socket.peer.ip())
        {
            *address_count.get_mut() -= 1;
            if *address_count.get() == 0 {
                address_count.remove();
            }
        }
        client_socket.stream.deregister(&self.registration);
    }

    pub(super) fn close_all(&mut self) {
        let all: Vec<u64> = self.client_sockets.keys().copied().collect();
        for id in all {
            self.close(id);
        }
        self.gateway.send(mem::take(&mut self.asks));
    }
}

/// The number of reads per connection and turn. More would delay the member, which shares the event
/// loop, and the other connections.
const READS_PER_TURN: usize = 1;
