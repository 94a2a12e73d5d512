//! Sockets on Unix. These comments also state what the items of the same name must do on Windows.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    os::fd::{AsRawFd as _, OwnedFd},
};

use mio::net::{TcpListener, TcpStream};
use rustix::{
    io::Errno,
    net::{SendAncillaryBuffer, SendFlags, sendmsg, sockopt},
};

/// One of a connected pair of sockets.
pub(crate) type PairedSocket = std::os::unix::net::UnixStream;

/// Returns a connected pair of blocking sockets.
pub(crate) fn pair() -> io::Result<(PairedSocket, PairedSocket)> {
    PairedSocket::pair()
}

/// Wraps a non-blocking socket of a pair. It takes the same system calls as a TCP socket, except
/// for those that concern addresses and TCP options.
pub(crate) fn paired_as_tcp(socket: PairedSocket) -> TcpStream {
    TcpStream::from_std(OwnedFd::from(socket).into())
}

/// Binds a non-blocking listener.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok(TcpListener::from_std(listener))
}

/// Frees the port for all copies of the descriptor, where the system allows that.
pub(crate) fn stop_listening(listener: &TcpListener) {
    let _ = rustix::net::shutdown(listener, rustix::net::Shutdown::Both);
}

/// Changes the length of the kernel's accept queue, where the system allows that. A second `listen`
/// does this on Unix.
pub(crate) fn set_backlog(listener: &TcpListener, backlog: i32) -> io::Result<()> {
    super::ignore_unsupported(rustix::net::listen(listener, backlog))
}

/// Returns whether an IPv6 listener also accepts IPv4.
pub(crate) fn is_dual_stack(listener: &TcpListener) -> bool {
    sockopt::ipv6_v6only(listener) == Ok(false)
}

/// Returns the number of a socket, which is below the limit of open files if there is one.
pub(crate) fn descriptor(socket: &TcpStream) -> usize {
    usize::try_from(socket.as_raw_fd()).expect("an open descriptor is not negative")
}

/// Sets the options that [`send`] needs.
pub(crate) fn prepare(socket: &TcpStream) {
    // Apple's systems suppress SIGPIPE with a socket option, which the standard library does not
    // set on a pair. An error is ignored: the call fails if the peer is already gone, and an
    // accepted socket has inherited the option from its listener.
    #[cfg(target_vendor = "apple")]
    let _ = sockopt::set_socket_nosigpipe(socket, true);
    // On other systems, the parameter would be unused.
    let _ = socket;
}

/// Writes without raising SIGPIPE, which would kill a host process that does not ignore it.
pub(crate) fn send(socket: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    // The kernel handles `send` faster than `sendmsg`.
    if let [only] = slices {
        return Ok(rustix::net::send(socket, only, NO_SIGPIPE)?);
    }
    Ok(sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), NO_SIGPIPE)?)
}

/// Like [`send`], for the last bytes before a close, which can then share a packet with the FIN.
pub(crate) fn send_last(socket: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::net::send(socket, bytes, MORE | NO_SIGPIPE)?)
}

/// Whether a short read is enough to get a new readiness event when more data arrives, without
/// reading until `WouldBlock` (see `epoll(7)`).
pub(crate) const SHORT_READ_MEANS_EMPTY: bool =
    cfg!(any(target_os = "linux", target_os = "android"));
/// Whether a non-blocking connect is complete once `peer_addr` succeeds. Otherwise only a readiness
/// event shows that.
pub(crate) const PEER_MEANS_CONNECTED: bool = true;
/// The error code for an address family that the machine lacks.
pub(crate) const NO_ADDRESS_FAMILY: i32 = Errno::AFNOSUPPORT.raw_os_error();

#[cfg(not(target_vendor = "apple"))]
const NO_SIGPIPE: SendFlags = SendFlags::NOSIGNAL;
/// On Apple's systems, [`prepare`] sets `SO_NOSIGPIPE` instead.
#[cfg(target_vendor = "apple")]
const NO_SIGPIPE: SendFlags = SendFlags::empty();
/// Makes the kernel hold the data back until the next write or the close.
#[cfg(any(target_os = "linux", target_os = "android"))]
const MORE: SendFlags = SendFlags::MORE;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const MORE: SendFlags = SendFlags::empty();

#[cfg(test)]
mod tests {
    use std::{
        net::Shutdown,
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
    };

    use super::*;

    #[test]
    fn writing_to_a_closed_socket_raises_no_sigpipe() {
        let raised = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(signal_hook::consts::SIGPIPE, Arc::clone(&raised)).unwrap();
        let listener = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let dialed = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = testkit::wait::until_ok("the connection", || listener.accept());
        let (paired, _other) = pair().unwrap();
        for socket in [TcpStream::from_std(dialed), accepted, paired_as_tcp(paired)] {
            prepare(&socket);
            // After this, a write without protection would raise SIGPIPE.
            socket.shutdown(Shutdown::Write).unwrap();
            let slices = [IoSlice::new(b"a"), IoSlice::new(b"b")];
            for sent in [send(&socket, &slices), send_last(&socket, b"c")] {
                assert_eq!(sent.map_err(|error| error.kind()), Err(io::ErrorKind::BrokenPipe));
            }
        }
        assert!(!raised.load(Ordering::SeqCst));
    }
}
