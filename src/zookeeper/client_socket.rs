//! A client's socket, together with its sans-IO [`Connection`] and its statistics.

use std::{
    io::{self, Read as _, Write as _},
    mem,
    net::SocketAddr,
    time::Duration,
};

#[cfg(feature = "tls-no-provider")]
use crate::zookeeper::{
    SecurePort,
    client_tls::{ClientTls, PacketCursor},
};
use crate::{
    sys::net::Stream,
    zookeeper::{connection::Connection, traffic::Traffic},
};

pub(super) struct ClientSocket {
    pub(super) stream: Stream,
    pub(super) connection: Connection,
    pub(super) peer: SocketAddr,
    /// The time at which the connection was accepted, in milliseconds since the Unix epoch.
    pub(super) accepted_at_ms: u64,
    /// Statistics since the accept or the last reset.
    pub(super) traffic: Traffic,
    #[cfg(feature = "tls-no-provider")]
    pub(super) tls: ClientTls,
    /// Whether the socket is *touched*: it has work, and is in the list of sockets that the
    /// listener serves next. The flag keeps it from being added twice.
    pub(super) touched: bool,
    /// The deadline for the client to close its side, once all output has been sent. Until then the
    /// socket *lingers*.
    pub(super) lingers_until: Option<Duration>,
}

impl ClientSocket {
    /// Adds the socket to the list of those that the listener will serve, unless it is there
    /// already.
    pub(super) fn touch(&mut self, id: u64, touched: &mut Vec<u64>) {
        if !mem::replace(&mut self.touched, true) {
            touched.push(id);
        }
    }

    /// Discards the connection, without reading the rest of its input, if the client has closed it
    /// while its request to resume a session is pending.
    ///
    /// Reading up to the end can take several turns. The member could resume the session meanwhile,
    /// and apply the writes in that input after those of the client's next connection.
    pub(super) fn discard_if_abandoned(&mut self) {
        if self.stream.has_ended() && self.connection.is_resuming() {
            self.connection.hang_up();
        }
    }

    /// Adds the subject of the client's certificate, if it has one, to the connection's identities.
    /// Call this when data has arrived, because the TLS handshake is complete by then.
    ///
    /// Fails if `port` requires a certificate and there is none, which a custom TLS configuration
    /// may have let pass.
    #[cfg(feature = "tls-no-provider")]
    pub(super) fn certify(&mut self, port: &SecurePort) -> io::Result<()> {
        // The client does not use TLS, or its certificate has been examined already.
        if self.tls != ClientTls::Uncertified {
            return Ok(());
        }
        if self.stream.certificate().is_none() && !port.takes_anybody {
            return Err(io::Error::new(io::ErrorKind::InvalidData, NO_CERTIFICATE));
        }
        self.tls = ClientTls::Certified(PacketCursor::default());
        if let Some(subject) = self.stream.certificate().map(crate::transport::tls::subject) {
            match subject {
                Some(subject) => self.connection.certify(&subject),
                // The subject cannot be read. Continuing would serve the client under the wrong
                // identities.
                None => self.connection.abort(),
            }
        }
        Ok(())
    }

    /// Writes pending output, and returns the number of bytes written.
    pub(super) fn send(&mut self) -> io::Result<usize> {
        let output = self.connection.output();
        // With TLS, the cursor makes each packet end a TLS record. The client kazoo reads one
        // packet whenever its socket is readable, and would miss a second one in the same record.
        #[cfg(feature = "tls-no-provider")]
        if let ClientTls::Certified(cursor) = &mut self.tls {
            return cursor.write(&mut self.stream, output);
        }
        if self.connection.has_parted() {
            // The client has closed its session, so the socket is about to be closed. The FIN can
            // share a TCP segment with this data.
            return self.stream.write_last(output);
        }
        self.stream.write(output)
    }

    /// Returns whether the socket need not linger: the client has closed its session and all input
    /// has been read, so closing causes no reset.
    pub(super) fn can_skip_linger(&self) -> bool {
        self.connection.has_parted() && self.stream.is_read_empty()
    }

    /// Shuts down the write side and keeps reading for a while. Closing a socket with unread input
    /// would reset the connection and discard responses that the client has not read.
    pub(super) fn linger(&mut self, now: Duration) {
        if self.lingers_until.is_none() {
            self.lingers_until = Some(now.saturating_add(LINGER_MAX));
            self.stream.finish();
        }
    }

    /// Reads and discards input. Returns whether the socket should keep lingering: the client has
    /// not closed its side, and the deadline has not passed.
    pub(super) fn discard_input(&mut self, buffer: &mut [u8], now: Duration) -> bool {
        for _ in 0..DISCARD_READS_MAX {
            match self.stream.read(buffer) {
                Ok(0) => return false,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => return false,
            }
        }
        self.lingers_until.is_some_and(|until| now < until)
    }
}

#[cfg(feature = "tls-no-provider")]
const NO_CERTIFICATE: &str = "the client has presented no certificate: require one in the \
    server's TLS configuration, or set `SecurePort::takes_anybody`";
/// The time that a client has to close its side.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The number of reads per turn from a lingering socket, so that a client that keeps sending cannot
/// hold up the turn.
const DISCARD_READS_MAX: usize = 4;
