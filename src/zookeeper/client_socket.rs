//! A connection with its socket, and what is counted of it.

use std::{
    io::{self, Read as _, Write as _},
    mem,
    net::SocketAddr,
    time::Duration,
};

use crate::{
    net::Stream,
    zookeeper::{connection::Connection, traffic::Traffic},
};

pub(super) struct ClientSocket {
    pub(super) stream: Stream,
    pub(super) connection: Connection,
    pub(super) peer: SocketAddr,
    /// Of the wall clock.
    pub(super) since_ms: u64,
    /// Since it was opened, or set back.
    pub(super) traffic: Traffic,
    /// It speaks TLS, and its certificate was not looked at.
    #[cfg(feature = "tls-no-provider")]
    pub(super) is_unknown: bool,
    /// It is among those that are touched.
    pub(super) touched: bool,
    /// Nothing more is sent; until then the client may close its side.
    pub(super) lingers: Option<Duration>,
}

impl ClientSocket {
    /// Puts it among those that have something to do.
    pub(super) fn touch(&mut self, id: u64, touched: &mut Vec<u64>) {
        if !mem::replace(&mut self.touched, true) {
            touched.push(id);
        }
    }

    /// Once the client has said something, its certificate is known.
    #[cfg(feature = "tls-no-provider")]
    pub(super) fn certify(&mut self) {
        if !std::mem::take(&mut self.is_unknown) {
            return;
        }
        if let Some(subject) = self.stream.certificate().map(crate::tls::subject) {
            match subject {
                Some(subject) => self.connection.certify(&subject),
                None => self.connection.abort(),
            }
        }
    }

    /// Sends what is to be sent next; returns how many bytes have left.
    pub(super) fn send(&mut self) -> io::Result<usize> {
        match self.connection.has_parted() {
            // The end of the connection follows at once, and leaves in the same packet.
            true => self.stream.write_last(self.connection.output()),
            false => self.stream.write(self.connection.output()),
        }
    }

    /// Whether the client says nothing more, and all that it has said was read: then nothing is
    /// taken back if the socket is closed at once.
    pub(super) fn has_parted(&self) -> bool {
        self.connection.has_parted() && self.stream.is_read_empty()
    }

    /// All has been sent: says so, and goes on reading for a while. To close a socket with bytes
    /// that were not read would take back what the client has not read yet.
    pub(super) fn linger(&mut self, now: Duration) {
        if self.lingers.is_none() {
            self.lingers = Some(now.saturating_add(LINGER_MAX));
            self.stream.finish();
        }
    }

    /// Reads what is of no interest any more. Returns whether the client may be sending yet.
    pub(super) fn pass_over(&mut self, buffer: &mut [u8], now: Duration) -> bool {
        for _ in 0..PASSED_OVER_MAX {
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

/// How long a client may take to close its side.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// Buffers that are read in a round from who is to say nothing more.
const PASSED_OVER_MAX: usize = 4;
