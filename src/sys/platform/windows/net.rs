//! Sockets (docs/design/platforms.md, "Sockets on Windows").
//!
//! The items of the same name in `unix/net.rs` document what each must do.

use std::{
    io::{self, IoSlice, Write as _},
    net::{Ipv4Addr, SocketAddr},
    os::windows::io::AsRawSocket as _,
    time::Duration,
};

use mio::net::{TcpListener, TcpStream};
use socket2::{Domain, SockRef, Socket, Type};

use super::retry::retry;

/// A loopback connection, because the standard library has no Unix sockets on Windows.
pub(crate) type PairedSocket = std::net::TcpStream;

pub(crate) fn pair() -> io::Result<(PairedSocket, PairedSocket)> {
    pair_through(&std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
}

/// Connects to `listener`, and returns both ends of that connection.
fn pair_through(listener: &std::net::TcpListener) -> io::Result<(PairedSocket, PairedSocket)> {
    let dialed = PairedSocket::connect(listener.local_addr()?)?;
    // Any local process can connect first, so connections from other addresses are discarded.
    for _ in 0..=STRANGERS_MAX {
        let (accepted, peer) = listener.accept()?;
        if peer == dialed.local_addr()? {
            let _ = accepted.set_nodelay(true);
            let _ = dialed.set_nodelay(true);
            return Ok((accepted, dialed));
        }
    }
    Err(io::Error::other("cannot create a pair of sockets: another process connects to its port"))
}

pub(crate) fn paired_as_tcp(socket: PairedSocket) -> TcpStream {
    TcpStream::from_std(socket)
}

pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    retry(RELEASE_TIMEOUT, is_in_use, || bind_once(address))
}

fn bind_once(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // As on Linux and macOS, `[::]` stands for all addresses.
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(TcpListener::from_std(socket.into()))
}

/// A new process inherits no socket here.
pub(crate) fn stop_listening(_: &TcpListener) {}

/// Windows ignores a second `listen`, so [`bind`] sets a backlog that suits all listeners.
pub(crate) fn set_backlog(_: &TcpListener, _: i32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn is_dual_stack(listener: &TcpListener) -> bool {
    SockRef::from(listener).only_v6().is_ok_and(|is_only_v6| !is_only_v6)
}

pub(crate) fn descriptor(socket: &TcpStream) -> usize {
    usize::try_from(socket.as_raw_socket()).expect("a handle has the size of a pointer")
}

/// Does nothing, because Windows has no SIGPIPE.
pub(crate) fn prepare(_: &TcpStream) {}

/// Writes through `mio`, which reports the socket as writable again only after its own call would
/// have blocked.
pub(crate) fn send(mut socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    socket.write_vectored(slices)
}

/// Writes the last bytes before a close. This is a plain write, whereas the Unix version lets the
/// bytes share a packet with the FIN.
pub(crate) fn send_last(mut socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    socket.write(bytes)
}

/// `mio` reports new data only after a read has returned `WouldBlock`.
pub(crate) const SHORT_READ_MEANS_EMPTY: bool = false;
/// Whether a non-blocking connect is complete once `peer_addr` succeeds. Here, an outgoing
/// connection counts as established only after its first event.
pub(crate) const PEER_MEANS_CONNECTED: bool = false;
/// `WSAEAFNOSUPPORT`.
pub(crate) const NO_ADDRESS_FAMILY: i32 = 10_047;

/// The time that Windows gets to release the port of a listener that has just been closed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// A queue of 4,096 connections, written as `SOMAXCONN_HINT(4096)`, a macro that negates its
/// argument.
const BACKLOG: i32 = -4096;
/// The number of foreign connections that the creation of one pair discards.
const STRANGERS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_port_that_is_released_late_is_bound() {
        // While `earlier` is open, a `bind` of its address fails after `RELEASE_TIMEOUT`. The last
        // `bind` succeeds, because the port is released while it retries.
        let earlier = bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = earlier.local_addr().unwrap();
        assert_eq!(bind(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(earlier);
        });
        assert_eq!(bind(address).unwrap().local_addr().unwrap(), address);
    }

    #[test]
    fn a_pair_excludes_a_connection_that_arrives_first() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut stranger = PairedSocket::connect(listener.local_addr().unwrap()).unwrap();
        let (mut one, mut other) = pair_through(&listener).unwrap();
        one.write_all(b"x").unwrap();
        assert_eq!(other.read(&mut [0]).unwrap(), 1);
        // The stranger's connection was closed, which shows as the end of the stream or as a reset.
        assert_eq!(stranger.read(&mut [0]).unwrap_or(0), 0);
    }
}
