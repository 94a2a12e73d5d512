//! Looks up single sockets with `sock_diag(7)`. Unlike `/proc/net/tcp`, that takes no longer on a
//! machine with many connections.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::OwnedFd,
};

use bytes::BufMut as _;
use rustix::{
    io::Errno,
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink},
};

use super::SocketOwner;

/// A connection to the kernel. It stays open, so that a lookup needs no free file descriptor.
#[derive(Debug)]
pub(crate) struct SocketOwners {
    kernel: OwnedFd,
    /// Whether this process is in a user namespace, in which all outside users have one id.
    has_unmapped_users: bool,
}

impl SocketOwners {
    /// Connects to the kernel, and tries a lookup of this process's own socket at `listening`.
    /// Returns `None` if the kernel or a sandbox does not offer lookups.
    ///
    /// # Errors
    ///
    /// Fails if the process lacks file descriptors or memory.
    pub(crate) fn open(listening: SocketAddr) -> io::Result<Option<Self>> {
        let unconnected: IpAddr = match listening.ip().to_canonical() {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let has_unmapped_users = fs::read_to_string("/proc/self/uid_map")
            .is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]));
        let tried = rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            Some(netlink::SOCK_DIAG),
        )
        .map(|kernel| Self { kernel, has_unmapped_users })
        .and_then(|this| this.look_up(listening, (unconnected, 0).into()).map(|_| this));
        match tried {
            Ok(this) => Ok(Some(this)),
            Err(error @ (Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS)) => {
                Err(error.into())
            }
            Err(_) => Ok(None),
        }
    }

    /// Returns the owner of the socket that is connected from `local` to `peer`.
    pub(crate) fn of(&self, local: SocketAddr, peer: SocketAddr) -> io::Result<SocketOwner> {
        let socket = match self.look_up(local, peer) {
            Err(Errno::NOENT) => return Ok(SocketOwner::Unknown),
            found => found?,
        };
        // Without such a connection, the kernel returns a socket that listens at `local`.
        if socket.peer_port != peer.port() {
            return Ok(SocketOwner::Unknown);
        }
        // The kernel reports root for a socket that its owner has closed, whose bytes can still be
        // read at the other end.
        if socket.inode == 0 {
            return Ok(SocketOwner::Closed);
        }
        // This process may have that id too, and would then trust everyone.
        if self.has_unmapped_users && socket.user == UNMAPPED_USER {
            return Ok(SocketOwner::Unknown);
        }
        let is_trusted = socket.user == 0 || socket.user == rustix::process::geteuid().as_raw();
        Ok(if is_trusted { SocketOwner::Trusted } else { SocketOwner::Other(socket.user) })
    }

    fn look_up(&self, local: SocketAddr, peer: SocketAddr) -> Result<Socket, Errno> {
        rustix::net::send(&self.kernel, &request(local, peer), SendFlags::empty())?;
        // The kernel has answered when `send` returns. It cuts off the attributes that follow.
        let mut response = [0; 88];
        rustix::net::recv(&self.kernel, &mut response, RecvFlags::empty())?;
        let short = |at: usize| [response[at], response[at + 1]];
        let word = |at: usize| std::array::from_fn(|byte| response[at + byte]);
        if u16::from_ne_bytes(short(4)) != SOCK_DIAG_BY_FAMILY {
            // An `nlmsgerr` starts with the negated error code.
            return Err(Errno::from_raw_os_error(-i32::from_ne_bytes(word(16))));
        }
        Ok(Socket {
            peer_port: u16::from_be_bytes(short(22)),
            user: u32::from_ne_bytes(word(80)),
            inode: u32::from_ne_bytes(word(84)),
        })
    }
}

/// The needed fields of an `inet_diag_msg`.
struct Socket {
    peer_port: u16,
    user: u32,
    inode: u32,
}

/// Encodes an `nlmsghdr` and an `inet_diag_req_v2`.
fn request(local: SocketAddr, peer: SocketAddr) -> [u8; REQUEST_BYTES] {
    // A lookup by IPv4 addresses also finds an IPv6 socket that has their mapped forms.
    let ips = [local, peer].map(|address| address.ip().to_canonical());
    let family = if ips[0].is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let mut request = [0; REQUEST_BYTES];
    let mut out = &mut request[..];
    out.put_u32_ne(REQUEST_BYTES as u32);
    out.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    out.put_u16_ne(NLM_F_REQUEST);
    out.put_u64_ne(0); // the sequence number and the sender
    out.put_slice(&[family.as_raw() as u8, IPPROTO_TCP, 0, 0]);
    out.put_u32_ne(u32::MAX); // any state
    out.put_u16(local.port());
    out.put_u16(peer.port());
    for ip in ips {
        match ip {
            IpAddr::V4(ip) => {
                out.put_slice(&ip.octets());
                out.put_bytes(0, 12);
            }
            IpAddr::V6(ip) => out.put_slice(&ip.octets()),
        }
    }
    out.put_u32_ne(0); // any interface
    out.put_u64_ne(u64::MAX); // no cookie
    request
}

/// The kernel's default for `overflowuid`.
const UNMAPPED_USER: u32 = 65_534;
const REQUEST_BYTES: usize = 72;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_and_connected_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let owners = SocketOwners::open(server).unwrap().expect("the kernel has `sock_diag`");
        let dialed = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let mapped = |address: SocketAddr| {
            SocketAddr::from((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), address.port()))
        };
        for (local, peer) in [(client, server), (server, client), (mapped(client), mapped(server))]
        {
            assert_eq!(owners.of(local, peer).unwrap(), SocketOwner::Trusted, "{local}");
        }

        let elsewhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        assert_eq!(owners.of(client, elsewhere).unwrap(), SocketOwner::Unknown);
        assert_eq!(owners.of(server, elsewhere).unwrap(), SocketOwner::Unknown, "the listener");
        drop(dialed);
        // A program that another test starts has a copy of the descriptor for a moment.
        testkit::wait::until("the socket is closed", || {
            owners.of(client, server).unwrap() == SocketOwner::Closed
        });
    }
}
