//! The loops of a member and of a worker, with UDP as their transport.
//!
//! The datagrams are not authenticated, so use this transport only on a trusted network.

use std::{
    collections::BTreeMap,
    io,
    net::{AddrParseError, Ipv4Addr, SocketAddr},
};

use quorate::{
    Bytes, Identities, NodeId,
    driver::{ClientHost, Host},
    node::Ended,
};
use tokio::time::sleep;

/// The largest datagram that passes most networks without IP fragmentation.
pub const DATAGRAM_BYTES: usize = 1_200;

/// The address of each server, by its number.
pub type Servers = BTreeMap<NodeId, SocketAddr>;

/// A UDP socket of tokio, or of a simulated network.
pub trait Socket {
    /// Sends a datagram without waiting. If that fails, quorate sends it again.
    fn send(&self, datagram: &[u8], to: SocketAddr);

    /// Receives a datagram, and returns its length and source. It must be cancel safe.
    fn receive(&self, buffer: &mut [u8]) -> impl Future<Output = io::Result<(usize, SocketAddr)>>;
}

/// Turns a member until it ends.
pub async fn run_member(host: &mut Host, socket: impl Socket, servers: &Servers) -> Ended {
    let mut buffer = [0; DATAGRAM_BYTES];
    loop {
        let turn = host.turn(host.now());
        for message in turn.messages {
            let server = servers.get(&message.to).copied();
            socket.send(&message.bytes, server.unwrap_or_else(|| worker_address(message.to)));
        }
        if let Some(ended) = turn.ended {
            return ended;
        }
        tokio::select! {
            biased; // so that a simulation repeats exactly
            Ok((length, source)) = socket.receive(&mut buffer) => {
                let message = Bytes::copy_from_slice(&buffer[..length]);
                if let Some(server) = server_at(servers, source) {
                    host.step(server, message);
                } else if let Some(worker) = worker_at(source) {
                    host.step_client(worker, Identities::none(), message);
                }
            }
            () = host.woken() => {}
            () = sleep(turn.timeout) => {}
        }
    }
}

/// Turns a worker, which is not a member, for as long as this is polled.
pub async fn run_worker(mut host: ClientHost, socket: impl Socket, servers: Servers) {
    let mut buffer = [0; DATAGRAM_BYTES];
    loop {
        let turn = host.turn(host.now());
        turn.messages.iter().for_each(|message| socket.send(&message.bytes, servers[&message.to]));
        tokio::select! {
            biased;
            Ok((length, source)) = socket.receive(&mut buffer) => {
                if let Some(server) = server_at(&servers, source) {
                    host.step(server, Bytes::copy_from_slice(&buffer[..length]));
                }
            }
            () = host.woken() => {}
            () = sleep(turn.timeout) => {}
        }
    }
}

/// Parses the addresses of the servers 1, 2, 3 and so on.
pub fn parse_servers(addresses: &[String]) -> Result<Servers, AddrParseError> {
    let numbered = (1..).filter_map(NodeId::new).zip(addresses);
    numbered.map(|(number, address)| Ok((number, address.parse()?))).collect()
}

fn server_at(servers: &Servers, source: SocketAddr) -> Option<NodeId> {
    servers.iter().find(|(_, address)| **address == source).map(|(number, _)| *number)
}

/// The id of a worker is its IPv4 address and port, so a member needs no table of workers.
fn worker_at(source: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V4(source) = source else { return None };
    NodeId::new(u64::from(source.ip().to_bits()) << 16 | u64::from(source.port()))
}

fn worker_address(id: NodeId) -> SocketAddr {
    (Ipv4Addr::from_bits((id.as_u64() >> 16) as u32), id.as_u64() as u16).into()
}

impl Socket for tokio::net::UdpSocket {
    fn send(&self, datagram: &[u8], to: SocketAddr) {
        let _ = self.try_send_to(datagram, to);
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.recv_from(buffer).await
    }
}
