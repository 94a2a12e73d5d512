//! A connection together with its socket and statistics.

use std::{
    io::{self, Read as _, Write as _},
    mem,
    net::SocketAddr,
    time::Duration,
};

#[cfg(feature = "tls-no-provider")]
use crate::zookeeper::client_tls::{ClientTls, PacketCursor};
use crate::{
    net::Stream,
    zookeeper::{connection::Connection, traffic::Traffic},
};

pub(super) struct ClientSocket {
    pub(super) stream: Stream,
    pub(super) connection: Connection,
    pub(super) peer: SocketAddr,
    /// The wall-clock time at which the connection was accepted.
    pub(super) since_ms: u64,
    /// Statistics since the accept or the last reset.
    pub(super) traffic: Traffic,
    #[cfg(feature = "tls-no-provider")]
    pub(super) tls: ClientTls,
    /// Whether the connection is in the listener's `touched` list.
    pub(super) touched: bool,
    /// The deadline for the client to close its side, once all output has been sent.
    pub(super) lingers: Option<Duration>,
}

impl ClientSocket {
    /// Schedules the connection to be served.
    pub(super) fn touch(&mut self, id: u64, touched: &mut Vec<u64>) {
        if !mem::replace(&mut self.touched, true) {
            touched.push(id);
        }
    }

    /// Discards a connection that has ended while it resumes a session. Reading up to the end can
    /// take several turns, and the member could resume the session meanwhile.
    pub(super) fn discard_if_abandoned(&mut self) {
        if self.stream.has_ended() && self.connection.is_resuming() {
            self.connection.hang_up();
        }
    }

    /// Applies the client's certificate, which is available once the first data has arrived.
    #[cfg(feature = "tls-no-provider")]
    pub(super) fn certify(&mut self) {
        if self.tls != ClientTls::Uncertified {
            return;
        }
        self.tls = ClientTls::Certified(PacketCursor::default());
        if let Some(subject) = self.stream.certificate().map(crate::tls::subject) {
            match subject {
                Some(subject) => self.connection.certify(&subject),
                None => self.connection.abort(),
            }
        }
    }

    /// Writes pending output, and returns the number of bytes written.
    pub(super) fn send(&mut self) -> io::Result<usize> {
        let output = self.connection.output();
        #[cfg(feature = "tls-no-provider")]
        if let ClientTls::Certified(cursor) = &mut self.tls {
            return cursor.write(&mut self.stream, output);
        }
        if self.connection.has_parted() {
            // The FIN follows immediately, and can share a TCP segment with this data.
            return self.stream.write_last(output);
        }
        self.stream.write(output)
    }

    /// Returns whether the client has closed its session and all input has been read, so that the
    /// socket can be closed without losing output.
    pub(super) fn has_parted(&self) -> bool {
        self.connection.has_parted() && self.stream.is_read_empty()
    }

    /// Shuts down the write side and keeps reading for a while. Closing a socket with unread input
    /// would reset the connection and discard responses that the client has not read.
    pub(super) fn linger(&mut self, now: Duration) {
        if self.lingers.is_none() {
            self.lingers = Some(now.saturating_add(LINGER_MAX));
            self.stream.finish();
        }
    }

    /// Reads and discards input. Returns whether the client may still be sending.
    pub(super) fn discard_input(&mut self, buffer: &mut [u8], now: Duration) -> bool {
        for _ in 0..DISCARD_READS_MAX {
            match self.stream.read(buffer) {
                Ok(0) => return false,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => return false,
            }
        }
        self.lingers.is_some_and(|until| now < until)
    }
}

/// The time that a client has to close its side.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The number of reads per turn from a lingering connection.
const DISCARD_READS_MAX: usize = 4;
