//! The source of incoming connections: a listening socket, or the application.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
};

use mio::Interest;

use super::streams::Acceptor;
use crate::sys::{
    net::{ListeningSocket, Registration, Stream},
    platform,
};

/// The source of incoming connections.
#[derive(Debug)]
pub(super) enum Listener {
    Socket(ListeningSocket),
    /// The application accepts the connections, and passes them in through `Streams`. The address
    /// is the one on which the application says that it listens. Nothing is bound here.
    Application(Acceptor, SocketAddr),
}

impl Listener {
    /// Binds a socket to the first address of `listen` that works. If the address is in use, not
    /// local or privileged, the error names the addresses that were tried.
    ///
    /// Other errors, such as a lack of file descriptors, may have no `ErrorKind` by which a caller
    /// could recognize them. They are returned unchanged, because wrapping drops the OS error code.
    pub(super) fn bind(listen: impl ToSocketAddrs) -> io::Result<Self> {
        let addresses: Vec<SocketAddr> = listen.to_socket_addrs()?.collect();
        let mut bound = Err(io::Error::new(io::ErrorKind::InvalidInput, NO_ADDRESS));
        for address in &addresses {
            bound = ListeningSocket::bind(*address);
            if bound.is_ok() {
                break;
            }
        }
        let listener = bound.map_err(|error| match error.kind() {
            kind @ (io::ErrorKind::AddrInUse
            | io::ErrorKind::AddrNotAvailable
            | io::ErrorKind::PermissionDenied) => {
                let tried: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
                io::Error::new(kind, format!("cannot bind {}: {error}", tried.join(" or ")))
            }
            _ => error,
        })?;
        Ok(Self::Socket(listener))
    }

    /// Makes the event loop run a turn when a connection arrives.
    pub(super) fn register(&mut self, registration: &Registration) -> io::Result<()> {
        match self {
            Self::Socket(socket) => {
                return registration.register(&mut **socket, LISTENER, READABLE);
            }
            Self::Application(acceptor, _) => acceptor.set_waker(registration.service_waker()),
        }
        Ok(())
    }

    pub(super) fn deregister(&mut self, registration: &Registration) {
        if let Self::Socket(socket) = self {
            registration.deregister(&mut **socket);
        }
    }

    /// Sets the length of the kernel's queue of connections that wait to be accepted.
    pub(super) fn set_backlog(&self, backlog: i32) -> io::Result<()> {
        match self {
            Self::Socket(socket) => platform::net::set_backlog(socket, backlog),
            Self::Application(..) => Ok(()),
        }
    }

    pub(super) fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Socket(socket) => socket.accept().map(|(tcp, peer)| (Stream::new(tcp), peer)),
            Self::Application(acceptor, _) => acceptor.accept(),
        }
    }

    /// Returns whether the application has passed in a connection that waits to be accepted. Such a
    /// connection only wakes the event loop, without a readiness event for `LISTENER`, so the
    /// caller must ask.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self, Self::Application(acceptor, _) if acceptor.is_ready())
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Socket(socket) => socket.local_addr(),
            Self::Application(_, address) => Ok(*address),
        }
    }

    /// Returns the number of file descriptors that one connection uses.
    pub(super) fn descriptors_per_connection(&self) -> usize {
        match self {
            Self::Socket(_) => 1,
            // The application's own stream, and the pair of local sockets through which the
            // application relays that stream to the transport.
            Self::Application(..) => 3,
        }
    }
}

/// The number under which the listening socket is registered with the event loop. The higher
/// numbers belong to the sockets of dialed peers, and then to incoming connections.
pub(super) const LISTENER: usize = 0;
const READABLE: Interest = Interest::READABLE;
const NO_ADDRESS: &str = "could not resolve to any addresses";
