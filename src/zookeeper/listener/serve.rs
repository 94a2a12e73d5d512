//! The work for each connection in one turn: reading, submitting requests and writing.
//!
//! Only the sockets in `touched` are served. A socket is added there when it becomes ready, when
//! its connection gets output, and when it has work left for the next turn.
//!
//! A connection ends in one of two ways. If it is *aborted*, its socket is closed at once. If it is
//! closed *gracefully*, its output is sent first, and the socket then lingers
//! (docs/design/zookeeper.md, "Closing connections").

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
        let mut read_count = 0;
        let started_at = self.client.now();
        // The time budget keeps a burst of handshakes from delaying Raft heartbeats.
        while read_count < touched.len()
            && self.client.now().saturating_sub(started_at) <= STAGE_TIME_MAX
        {
            self.read(touched[read_count], now);
            read_count += 1;
        }
        // Unserved connections go first next turn, so that a busy client cannot starve them.
        let touched_again = mem::replace(&mut self.touched, touched.split_off(read_count));
        self.touched.extend(touched_again);
        // Submit before writing, so that the member need not wait for those system calls.
        self.gateway.send(mem::take(&mut self.member_requests));
        for id in touched {
            self.write(id, now);
        }
        self.start_listings(now);
        // Writing and the listings may have produced further requests.
        self.gateway.send(mem::take(&mut self.member_requests));
    }

    /// Starts the listings whose turn has come.
    fn start_listings(&mut self, now: Duration) {
        while let Some(id) =
            self.listings.next(|id| self.client_sockets.get(&id).map(|socket| &socket.connection))
        {
            let client_socket = self.client_sockets.get_mut(&id).expect("it was just found");
            client_socket.connection.start_listing(&mut self.watches, now);
            client_socket.connection.take_asks(|request| self.member_requests.push((id, request)));
            // Queue the connection again if its next request is another listing.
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
        // A lingering socket only waits for the client to close its side.
        if client_socket.lingers_until.is_some() {
            if !client_socket.discard_input(&mut self.buffer, now) {
                self.close(id);
            } else if client_socket.stream.is_readable() {
                client_socket.touch(id, &mut self.touched);
            }
            return;
        }
        // On a port that takes both TLS and plaintext, the client's first byte decides.
        #[cfg(feature = "tls-no-provider")]
        if client_socket.tls == ClientTls::Undecided {
            if let Some(secure) = &self.options.secure {
                match ClientTls::detect(&mut client_socket.stream, secure) {
                    Ok(tls) => client_socket.tls = tls,
                    Err(_) => client_socket.connection.abort(),
                }
            }
        }
        let mut reads_left = READS_PER_TURN;
        let mut word = None;
        // `drain_deadline` is set while the listener is stopping. It then takes no new requests.
        while client_socket.stream.is_readable()
            && self.drain_deadline.is_none()
            && client_socket.connection.wants_input()
        {
            // More input may be waiting, and the socket will not signal that again.
            if reads_left == 0 {
                client_socket.touch(id, &mut self.touched);
                break;
            }
            reads_left -= 1;
            let read = client_socket.stream.read(&mut self.buffer);
            // The subject of a client's certificate becomes one of its identities.
            #[cfg(feature = "tls-no-provider")]
            let read = match (read, &self.options.secure) {
                (Ok(count @ 1..), Some(secure)) => client_socket.certify(secure).map(|()| count),
                (read, _) => read,
            };
            match read {
                // The client has closed its side.
                Ok(0) => client_socket.connection.hang_up(),
                Ok(count) => {
                    client_socket.connection.receive(&self.buffer[..count], &mut self.watches, now);
                    // A four-letter word may take the place of the handshake. Take it now: the
                    // client may close its side right after sending it.
                    word = client_socket.connection.take_word();
                }
                // The stream now reports that it is not readable, which ends the loop.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                #[cfg(feature = "tls-no-provider")]
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    // The TLS layer reports its failures as invalid data.
                    client_socket.connection.abort();
                    let peer = client_socket.peer;
                    let why = crate::transport::tls::explain(error);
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
        // If the client has hung up while it resumes a session, its unread writes are dropped. The
        // member could otherwise apply them after the writes of the client's next connection.
        client_socket.discard_if_abandoned();
        client_socket.connection.take_asks(|request| self.member_requests.push((id, request)));
        self.follow_up(id);
        if let Some(letters) = word {
            self.take_word(id, letters);
        }
    }

    /// Acts on what a connection has recorded while it processed packets: a `reconfig` to start, an
    /// attempt at SASL to log, a listing that waits for its turn, and its statistics.
    fn follow_up(&mut self, id: u64) {
        if let Some(client_socket) = self.client_sockets.get_mut(&id) {
            if let Some(request) = client_socket.connection.take_reconfig() {
                self.reconfigs.begin(id, request);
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
                // The stream now reports that it is not writable, which ends the loop.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => {
                    client_socket.connection.abort();
                    break;
                }
            }
        }
        // Sending may have unblocked requests that were waiting for buffer space.
        client_socket.connection.take_asks(|request| self.member_requests.push((id, request)));
        // A listener that is stopping closes each connection once its requests are answered.
        if self.drain_deadline.is_some() && client_socket.connection.is_idle() {
            client_socket.connection.leave();
            client_socket.connection.take_asks(|request| self.member_requests.push((id, request)));
        }
        let has_ended_gracefully = client_socket.connection.is_finished();
        // The last responses may still be in the TLS buffer, so the socket stays open for them. The
        // connection's timeout limits that wait.
        let is_flushing = has_ended_gracefully && client_socket.stream.has_unsent();
        // Closing a socket with unread input would reset the connection, and discard responses that
        // the client has not read. Lingering is skipped only if no more input can arrive.
        if has_ended_gracefully && !is_flushing && !client_socket.can_skip_linger() {
            client_socket.linger(now);
        }
        let wants_input = self.drain_deadline.is_none() && client_socket.connection.wants_input();
        // Input that was left unread causes no further readiness event, so the socket must be
        // served again.
        if client_socket.stream.is_readable()
            && (wants_input || client_socket.lingers_until.is_some())
        {
            client_socket.touch(id, &mut self.touched);
        }
        // `is_over` covers both an abort and a graceful close. A lingering socket is closed by
        // `read`.
        let has_ended = client_socket.connection.is_over();
        let may_close = has_ended && !is_flushing && client_socket.lingers_until.is_none();
        self.follow_up(id);
        if may_close {
            self.close(id);
        }
    }

    /// Closes a socket at once, and removes its watches. The session survives until it times out.
    pub(super) fn close(&mut self, id: u64) {
        let Some(mut client_socket) = self.client_sockets.remove(&id) else {
            return;
        };
        client_socket.connection.abort();
        client_socket.connection.take_asks(|request| self.member_requests.push((id, request)));
        self.watches.leave(id);
        // `overflow` has the connections that were accepted beyond a limit, only for a four-letter
        // word. `connections_by_address` does not count them.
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
        self.gateway.send(mem::take(&mut self.member_requests));
    }
}

/// The number of reads per connection and turn. More would delay the member, which shares the event
/// loop, and the other connections.
const READS_PER_TURN: usize = 1;
