//! The blocking sockets of the HTTP port.

use std::{
    io::{self, Read as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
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

/// It polls, because a shutdown does not wake a thread that is blocked in a read.
pub(crate) fn read(
    mut socket: &TcpStream,
    buffer: &mut [u8],
    deadline: Instant,
) -> io::Result<usize> {
    socket.set_nonblocking(true)?;
    while Instant::now() < deadline {
        match socket.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(POLL_INTERVAL),
            result => return socket.set_nonblocking(false).and(result),
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

const POLL_INTERVAL: Duration = Duration::from_millis(10);
