//! A non-blocking TCP connection, with optional TLS and optional encrypted records above that.
//!
//! Readiness events are edge-triggered: after a call would block, the event loop reports the next
//! change once. The flags `readable` and `writable` remember that report, and save system calls
//! that could only block. [`Stream`] and [`Socket`] each have a pair, because TLS buffers data in
//! both directions.

use std::{
    io::{self, IoSlice, Read, Write},
    net::{Shutdown, SocketAddr},
};

use mio::{Interest, event::Event, net::TcpStream};

use super::Registration;
#[cfg(feature = "tcp")]
use super::Sealed;
use crate::sys::platform::net::{self, PEER_MEANS_CONNECTED, PairedSocket, SHORT_READ_MEANS_EMPTY};

/// A non-blocking connection and its readiness state.
#[derive(Debug)]
pub(crate) struct Stream {
    socket: Socket,
    /// Whether more data may be available to read.
    readable: bool,
    /// Whether a write may be accepted.
    writable: bool,
    #[cfg(feature = "tls-no-provider")]
    session: Option<Box<rustls::Connection>>,
    /// Encrypted TLS records that `write_records` has produced. They are sent before those in
    /// `session`.
    #[cfg(feature = "tls-no-provider")]
    records: Vec<u8>,
    /// Set once a handshake with a secret has finished.
    #[cfg(feature = "tcp")]
    sealed: Option<Box<Sealed>>,
}

/// The TCP socket below the TLS layer, and its readiness state.
#[derive(Debug)]
struct Socket {
    tcp: TcpStream,
    /// Whether `tcp` is one of a pair of local sockets, which may have no address and no options.
    is_paired: bool,
    /// Whether only an event can show the result of connecting, and none has arrived yet.
    awaits_connection: bool,
    readable: bool,
    writable: bool,
    /// Whether the peer has closed or the socket has failed. If so, read until EOF or the error.
    has_ended: bool,
    /// Whether a write has failed, so that no more data can be sent.
    is_broken: bool,
}

impl Stream {
    /// Wraps a socket. Its readiness is unknown, so it is assumed to be readable and writable.
    pub(crate) fn new(tcp: TcpStream) -> Self {
        net::prepare(&tcp);
        Self {
            socket: Socket {
                tcp,
                is_paired: false,
                awaits_connection: false,
                readable: true,
                writable: true,
                has_ended: false,
                is_broken: false,
            },
            readable: true,
            writable: true,
            #[cfg(feature = "tls-no-provider")]
            session: None,
            #[cfg(feature = "tls-no-provider")]
            records: Vec::new(),
            #[cfg(feature = "tcp")]
            sealed: None,
        }
    }

    /// Starts to connect. [`is_connected`](Self::is_connected) returns the result.
    pub(crate) fn connect(address: SocketAddr) -> io::Result<Self> {
        let mut stream = Self::new(TcpStream::connect(address)?);
        // On Unix, a socket is connected once it has a peer address. On Windows, only the first
        // event shows that.
        stream.socket.awaits_connection = !PEER_MEANS_CONNECTED;
        Ok(stream)
    }

    /// Creates a connected pair of a stream and a blocking socket.
    #[cfg(feature = "tcp")]
    pub(crate) fn pair() -> io::Result<(Self, PairedSocket)> {
        let (own, other) = net::pair()?;
        Ok((Self::paired(own)?, other))
    }

    /// Wraps one of a pair of local sockets.
    #[cfg(feature = "tcp")]
    pub(crate) fn paired(socket: PairedSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let mut stream = Self::new(net::paired_as_tcp(socket));
        stream.socket.is_paired = true;
        Ok(stream)
    }

    /// Registers the socket with the event loop, which reports its events under `number`.
    pub(crate) fn register(
        &mut self,
        registration: &Registration,
        number: usize,
    ) -> io::Result<()> {
        // An event for the previous event loop may have been lost, so the next calls must try.
        self.readable = true;
        self.writable = true;
        self.socket.readable = true;
        self.socket.writable = true;
        let both = Interest::READABLE | Interest::WRITABLE;
        registration.register(&mut self.socket.tcp, number, both)
    }

    pub(crate) fn deregister(&mut self, registration: &Registration) {
        registration.deregister(&mut self.socket.tcp);
    }

    /// Updates the readiness state from an event, and flushes pending encrypted data.
    pub(crate) fn notice(&mut self, event: &Event) {
        let socket = &mut self.socket;
        socket.awaits_connection = false;
        socket.has_ended |= event.is_read_closed() || event.is_error();
        socket.readable |= event.is_readable() || socket.has_ended;
        // After an error, a write must be attempted, because only that returns the error.
        socket.writable |= event.is_writable() || event.is_error();
        self.readable |= socket.readable;
        self.writable |= socket.writable;
        #[cfg(feature = "tls-no-provider")]
        if self.session.is_some() && self.flush_tls().is_err() {
            // The next read reports the error.
            self.readable = true;
        }
        #[cfg(feature = "tcp")]
        if let Some(Err(_)) = self.with_sealed(|sealed, below| sealed.flush(below)) {
            self.readable = true;
        }
    }

    pub(crate) fn is_readable(&self) -> bool {
        #[cfg(feature = "tcp")]
        if self.sealed.as_ref().is_some_and(|sealed| sealed.has_input()) {
            return true;
        }
        self.readable
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.writable
    }

    /// Returns the number of the socket's file descriptor.
    pub(super) fn descriptor(&self) -> usize {
        net::descriptor(&self.socket.tcp)
    }

    #[cfg(feature = "tcp")]
    pub(crate) fn local_ip(&self) -> Option<std::net::IpAddr> {
        self.socket.tcp.local_addr().ok().map(|address| address.ip())
    }

    /// Returns the address of this end, and that of the other.
    #[cfg(feature = "tcp")]
    pub(crate) fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        Ok((self.socket.tcp.local_addr()?, self.socket.tcp.peer_addr()?))
    }

    /// Returns `true` while the TLS layer holds written data that the socket has yet to take.
    /// Closing the connection would discard it. An event follows whenever some of it is sent.
    pub(crate) fn has_unsent(&self) -> bool {
        #[cfg(feature = "tls-no-provider")]
        let is_buffered = !self.records.is_empty()
            || self.session.as_ref().is_some_and(|session| session.wants_write());
        #[cfg(not(feature = "tls-no-provider"))]
        let is_buffered = false;
        is_buffered && !self.socket.is_broken
    }

    /// Shuts down the write side of the connection. See [`has_unsent`](Self::has_unsent).
    pub(crate) fn finish(&mut self) {
        #[cfg(feature = "tls-no-provider")]
        if let Some(session) = &mut self.session {
            session.send_close_notify();
            // Ignore errors: the peer may already be gone.
            let _ = self.flush_tls();
        }
        let _ = self.socket.tcp.shutdown(Shutdown::Write);
    }

    /// Returns the result of connecting, or `None` while the attempt is in progress.
    pub(crate) fn is_connected(&self) -> Option<io::Result<()>> {
        // A pair of local sockets is connected from the start.
        if self.socket.is_paired {
            return Some(Ok(()));
        }
        if self.socket.awaits_connection {
            return None;
        }
        let tcp = &self.socket.tcp;
        if let Ok(Some(error)) = tcp.take_error() {
            return Some(Err(error));
        }
        match (tcp.peer_addr(), tcp.local_addr()) {
            // A TCP self-connection, which can happen if a local port has no listener.
            (Ok(peer), Ok(local)) if peer == local => Some(Err(io::Error::other(
                "connection refused: no process is listening on the \
                    port",
            ))),
            (Ok(_), _) => Some(Ok(())),
            (Err(error), _) if error.kind() == io::ErrorKind::NotConnected => None,
            (Err(error), _) => Some(Err(error)),
        }
    }

    /// Sets `TCP_NODELAY`, so that small responses are sent immediately.
    pub(crate) fn set_nodelay(&self) {
        if !self.socket.is_paired {
            // On macOS this call fails after a reset, which the next read or write reports.
            let _ = self.socket.tcp.set_nodelay(true);
        }
    }
}

#[cfg(feature = "tcp")]
impl Stream {
    /// Encrypts all further bytes in both directions.
    pub(crate) fn seal(&mut self, sealed: Sealed) {
        self.sealed = Some(Box::new(sealed));
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        #[cfg(feature = "tls-no-provider")]
        if self.is_tls() {
            return true;
        }
        self.sealed.is_some()
    }

    /// If the connection has encrypted records, calls `action` with them and the stream below them.
    fn with_sealed<T>(&mut self, action: impl FnOnce(&mut Sealed, &mut Self) -> T) -> Option<T> {
        let mut sealed = self.sealed.take()?;
        let result = action(&mut sealed, self);
        self.sealed = Some(sealed);
        Some(result)
    }
}

#[cfg(feature = "tls-no-provider")]
impl Stream {
    /// Switches the connection to TLS, starting with the handshake of `session`.
    pub(crate) fn secure(&mut self, mut session: rustls::Connection) {
        session.set_buffer_limit(Some(TLS_BUFFER_BYTES_MAX));
        self.session = Some(Box::new(session));
        self.readable = true;
        self.writable = true;
    }

    /// Peeks at the first received byte. Returns `None` if no data has arrived yet.
    pub(crate) fn first_byte(&mut self) -> io::Result<Option<u8>> {
        if !self.readable {
            return Ok(None);
        }
        let mut byte = [0];
        match retry_interrupted(|| self.socket.tcp.peek(&mut byte)) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => Ok(Some(byte[0])),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                self.socket.readable = false;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the peer's certificate, once it has presented a trusted one.
    pub(crate) fn certificate(&self) -> Option<&rustls::pki_types::CertificateDer<'static>> {
        self.session.as_ref()?.peer_certificates()?.first()
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.session.is_some()
    }

    /// Writes pending TLS data until the socket would block.
    fn flush_tls(&mut self) -> io::Result<()> {
        let Some(session) = &mut self.session else { return Ok(()) };
        while !self.records.is_empty() {
            match self.socket.write(&self.records) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                // An idle connection keeps no buffer.
                Ok(count) if count == self.records.len() => self.records = Vec::new(),
                Ok(count) => drop(self.records.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        while session.wants_write() {
            match session.write_tls(&mut self.socket) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns decrypted data, and reads from the socket until there is some. This also drives the
    /// TLS handshake.
    fn read_decrypted(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let Some(session) = &mut self.session else { return Ok(0) };
            match session.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
            // Accept EOF without `close_notify`: length prefixes reveal any truncated message.
            if session.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
            let processed = session.process_new_packets();
            // Flush before returning an error, so that the peer receives the TLS alert.
            let sent = self.flush_tls();
            let state =
                processed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            self.socket.has_ended |= state.peer_has_closed();
            sent?;
        }
    }

    /// Encrypts as much of `slices` as the session's buffer takes, and sends what the socket
    /// accepts.
    fn write_encrypted(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return Ok(0) };
        let count = session.writer().write_vectored(slices)?;
        self.flush_tls()?;
        if count == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }
}

#[cfg(feature = "zookeeper")]
impl Stream {
    /// Returns whether the peer has closed or the socket has failed. Data may remain to be read.
    pub(crate) fn has_ended(&self) -> bool {
        self.socket.has_ended
    }

    /// Writes to a TLS connection so that no TLS record has bytes of two `parts`. All records share
    /// one system call. Returns the number of bytes that were taken.
    ///
    /// The parts are packets of ZooKeeper's protocol. Some clients need each packet to end a record
    /// (see `PacketCursor` in `zookeeper::client_tls`).
    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn write_records<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<usize> {
        // Flush first. Otherwise a full buffer could refuse all parts and then be emptied by the
        // flush below, after which no event would prompt the caller to write again.
        self.flush_tls()?;
        let session = self.session.as_mut().expect("the caller has switched the stream to TLS");
        let mut taken = 0;
        for part in parts {
            if self.records.len() >= TLS_BUFFER_BYTES_MAX {
                break;
            }
            let count = session.writer().write(part)?;
            taken += count;
            while session.wants_write() {
                session.write_tls(&mut self.records)?;
            }
            if count < part.len() {
                break;
            }
        }
        self.flush_tls()?;
        self.writable = taken > 0;
        if taken == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(taken) }
    }

    /// Writes the last bytes before a close, so that they can share a packet with the FIN.
    pub(crate) fn write_last(&mut self, bytes: &[u8]) -> io::Result<usize> {
        #[cfg(feature = "tls-no-provider")]
        if self.is_tls() {
            return self.write(bytes);
        }
        if self.writable {
            let result = retry_interrupted(|| net::send_last(&self.socket.tcp, bytes));
            self.writable = result.is_ok();
            return result;
        }
        self.write(bytes)
    }

    /// Returns `true` if all received data has been read. Closing then causes no reset that could
    /// discard data already sent.
    pub(crate) fn is_read_empty(&self) -> bool {
        let is_empty = || match self.socket.tcp.peek(&mut [0]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        !self.readable && is_empty()
    }
}

impl Read for Stream {
    /// Reads available data. After `WouldBlock`, the event loop reports when there is more.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        #[cfg(feature = "tcp")]
        if let Some(result) = self.with_sealed(|sealed, below| sealed.read(below, buffer)) {
            return result;
        }
        if !self.readable {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        #[cfg(feature = "tls-no-provider")]
        if self.is_tls() {
            let result = self.read_decrypted(buffer);
            // A short read means that no decrypted data is left, but the socket may have more, or
            // an end to report.
            let Socket { readable, has_ended, .. } = self.socket;
            let is_more = |count: &usize| *count == buffer.len() || readable || has_ended;
            self.readable = result.as_ref().is_ok_and(is_more);
            return result;
        }
        let result = self.socket.read(buffer);
        self.readable = self.socket.readable;
        result
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.writable {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        #[cfg(feature = "tcp")]
        if let Some(result) = self.with_sealed(|sealed, below| sealed.write(below, slices)) {
            return result;
        }
        #[cfg(feature = "tls-no-provider")]
        if self.is_tls() {
            let result = self.write_encrypted(slices);
            self.writable = result.is_ok();
            return result;
        }
        let result = self.socket.write_vectored(slices);
        self.writable = self.socket.writable;
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.readable {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let result = retry_interrupted(|| self.tcp.read(buffer));
        self.readable = match &result {
            // On Linux, a short read means that the socket is drained, and new data causes a new
            // event. Other systems need a read that would block.
            Ok(count) => self.has_ended || *count == buffer.len() || !SHORT_READ_MEANS_EMPTY,
            Err(_) => false,
        };
        result
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if !self.writable {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let result = retry_interrupted(|| net::send(&self.tcp, slices));
        self.writable = result.is_ok();
        self.is_broken |=
            result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock);
        result
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Retries `call` while it is interrupted by a signal.
fn retry_interrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// The maximum outgoing data that a TLS session buffers while the socket is not writable.
#[cfg(feature = "tls-no-provider")]
const TLS_BUFFER_BYTES_MAX: usize = 256 << 10;
