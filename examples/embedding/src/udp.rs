//! The loop of servers and workers, with UDP as its transport.
//!
//! The datagrams are not authenticated, so use this transport only on a trusted network.

use std::{
    collections::BTreeMap,
    io,
    net::{AddrParseError, SocketAddr},
    sync::Arc,
};

use quorate::{
    Bytes, NodeId,
    driver::{AnyHost, Inbox},
    status::Ended,
    tree::Identities,
};
use tokio::time::timeout;

/// The largest datagram that passes most networks without IP fragmentation.
pub const DATAGRAM_BYTES: usize = 1_200;

/// The address of each server, by its number.
pub type Servers = BTreeMap<NodeId, SocketAddr>;

/// A UDP socket of tokio, or of a simulated network.
pub trait Socket: Send + Sync + 'static {
    /// Sends a datagram without waiting. If that fails, quorate sends it again.
    fn send(&self, datagram: &[u8], to: SocketAddr);

    /// Receives a datagram, and returns its length and source. It must be cancel safe.
    fn receive(&self, buffer: &mut [u8]) -> impl Future<Output = io::Result<(usize, SocketAddr)>>;
}

/// Turns a server or a worker until it ends.
pub async fn run(mut host: impl AnyHost, socket: impl Socket, servers: Servers) -> Ended {
    let socket = Arc::new(socket);
    let inbox = host.inbox();
    let mut buffer = [0; DATAGRAM_BYTES];
    loop {
        let turn = host.turn(host.now());
        for message in turn.messages {
            servers.get(&message.to).inspect(|address| socket.send(&message.bytes, **address));
        }
        if let Some(ended) = turn.ended {
            return ended;
        }
        tokio::select! {
            biased; // so that a simulation repeats exactly
            Ok((length, source)) = socket.receive(&mut buffer) => {
                let message = Bytes::copy_from_slice(&buffer[..length]);
                deliver(message, source, &inbox, &socket, &servers);
            }
            _ = timeout(turn.timeout, host.woken()) => {}
        }
    }
}

/// Parses the addresses of the servers 1, 2, 3 and so on.
pub fn parse_servers(addresses: &[String]) -> Result<Servers, AddrParseError> {
    let numbered = (1..).filter_map(NodeId::new).zip(addresses);
    numbered.map(|(number, address)| Ok((number, address.parse()?))).collect()
}

fn deliver(
    message: Bytes,
    source: SocketAddr,
    inbox: &Inbox,
    socket: &Arc<impl Socket>,
    servers: &Servers,
) {
    if let Some((number, _)) = servers.iter().find(|(_, address)| **address == source) {
        inbox.deliver(*number, message);
    } else {
        let socket = Arc::clone(socket);
        let reply = move |bytes: Bytes| socket.send(&bytes, source);
        inbox.deliver_from_worker(source, Identities::none(), message, reply);
    }
}

impl Socket for tokio::net::UdpSocket {
    fn send(&self, datagram: &[u8], to: SocketAddr) {
        let _ = self.try_send_to(datagram, to);
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.recv_from(buffer).await
    }
}
