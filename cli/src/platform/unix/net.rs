//! The blocking sockets of the HTTP port.

use std::{
    io::{self, Read as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    time::Instant,
};

/// Binds a listener whose accept queue holds `backlog` connections, where the system allows that.
/// The address `[::]` includes IPv4, unless the system is configured otherwise.
pub(crate) fn bind(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    // The standard library has no option for the backlog, but listening again changes it. After a
    // failure, the socket keeps its default.
    let _ = rustix::net::listen(&listener, backlog);
    Ok(listener)
}

/// A socket whose reads another thread can end.
pub(crate) struct Connection {
    pub(crate) socket: TcpStream,
}

impl Connection {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self { socket }
    }

    /// Waits for data until `deadline`.
    pub(crate) fn read(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<usize> {
        loop {
            // A timeout of zero is an error, as it should be after the deadline.
            let timeout = deadline.saturating_duration_since(Instant::now());
            self.socket.set_read_timeout(Some(timeout))?;
            match (&self.socket).read(buffer) {
                // Linux does not restart a read with a timeout after a signal or a pause of the
                // process. Returning the error would drop the request.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    /// Makes reads return what has arrived, and then report the end of the input.
    pub(crate) fn end_input(&self) {
        let _ = self.socket.shutdown(Shutdown::Read);
    }
}
