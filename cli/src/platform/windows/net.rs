//! The blocking sockets of the HTTP port.
//!
//! `../unix/net.rs` documents what each item must do.

use std::{
    io::{self, Read as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

use socket2::{Domain, Socket, Type};

pub(crate) fn bind(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // Unlike on Unix, `[::]` excludes IPv4 by default.
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    // Windows cuts a positive backlog to 200. It takes a negative one, which its macro
    // `SOMAXCONN_HINT` produces, for the exact length.
    socket.listen(-backlog)?;
    Ok(socket.into())
}

/// A socket whose reads another thread can end. It polls, because on Windows a shutdown does not
/// wake a blocked read, and discards the data that has arrived.
pub(crate) struct Connection {
    pub(crate) socket: TcpStream,
    has_ended: Mutex<bool>,
    ended: Condvar,
}

impl Connection {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self { socket, has_ended: Mutex::new(false), ended: Condvar::new() }
    }

    pub(crate) fn read(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<usize> {
        self.socket.set_nonblocking(true)?;
        let mut has_ended = self.has_ended.lock().unwrap_or_else(PoisonError::into_inner);
        while Instant::now() < deadline {
            match (&self.socket).read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The response is written with blocking calls.
                result => return self.socket.set_nonblocking(false).and(result),
            }
            if *has_ended {
                return Ok(0);
            }
            let waited = self.ended.wait_timeout(has_ended, POLL_INTERVAL);
            has_ended = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    pub(crate) fn end_input(&self) {
        *self.has_ended.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.ended.notify_all();
    }
}

/// The longest time for which a waiting read does not notice that data has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
