//! The blocking sockets of the HTTP port.

use std::{
    io::{self, Read as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Condvar, Mutex, PoisonError},
    time::{Duration, Instant},
};

use socket2::{Domain, Socket, Type};

pub(crate) fn bind(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    // `SOMAXCONN_HINT` negates its argument. A positive one is cut to 200.
    socket.listen(-backlog)?;
    Ok(socket.into())
}

/// It polls, because a shutdown does not wake a blocked read, and discards what has arrived.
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

const POLL_INTERVAL: Duration = Duration::from_millis(10);
