//! Listening sockets.

use std::{
    io,
    net::{Ipv6Addr, SocketAddr},
};

use crate::sys::{net::ListeningSocket, platform::net};

/// A listening socket, for either plaintext or TLS.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) socket: ListeningSocket,
    pub(super) is_secure: bool,
}

/// Binds each of the addresses that this machine has. Fails if it has none.
pub(super) fn bind(addresses: &[SocketAddr]) -> io::Result<Vec<ListeningSocket>> {
    let mut sockets: Vec<ListeningSocket> = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        // A host name may resolve to the same address twice.
        if addresses[..index].contains(address) {
            continue;
        }
        let mut address = *address;
        // Port 0 asks for a free port. All addresses share the one that the first has got.
        if address.port() == 0 {
            if let Some(first) = sockets.first() {
                address.set_port(first.local_addr()?.port());
            }
        }
        // If an earlier wildcard socket already accepts on this address, binding it would fail.
        if sockets.iter().any(|socket| covers(socket, address)) {
            continue;
        }
        match ListeningSocket::bind(address) {
            Ok(socket) => {
                // After an outage, all clients reconnect at once. A client that finds the accept
                // queue full repeats its SYN only after 1 s.
                net::set_backlog(&socket, ACCEPT_QUEUE_LENGTH)?;
                sockets.push(socket);
            }
            Err(error) if is_unavailable(&error) => {}
            Err(error) => return Err(error),
        }
    }
    if sockets.is_empty() { Err(io::ErrorKind::AddrNotAvailable.into()) } else { Ok(sockets) }
}

/// Returns whether `socket` is a dual-stack wildcard socket that already accepts on `address`.
fn covers(socket: &ListeningSocket, address: SocketAddr) -> bool {
    let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port()));
    socket.local_addr().is_ok_and(|local| local == wildcard) && net::is_dual_stack(socket)
}

/// Returns whether the error means that this machine lacks the address or its family.
fn is_unavailable(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable
        || error.raw_os_error() == Some(net::NO_ADDRESS_FAMILY)
}

/// The requested length of the kernel's accept queue, which is a generous value. The kernel may
/// reduce it to its own limit (`somaxconn` on Linux).
const ACCEPT_QUEUE_LENGTH: i32 = 4096;
