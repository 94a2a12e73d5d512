//! The blocking sockets of the HTTP port.

use std::{
    io::{self, Read as _},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Instant,
};

/// Binds a listener whose accept queue holds `backlog` connections, where the system allows that.
/// The address `[::]` includes IPv4, unless the system is configured otherwise.
pub(crate) fn bind(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    rustix::net::listen(&listener, backlog)?;
    Ok(listener)
}

/// Waits for data until `deadline`, or until another thread shuts down the socket.
pub(crate) fn read(
    mut socket: &TcpStream,
    buffer: &mut [u8],
    deadline: Instant,
) -> io::Result<usize> {
    // A timeout of zero is an error, as it should be after the deadline.
    socket.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())))?;
    socket.read(buffer)
}
