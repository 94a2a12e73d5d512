//! The connections to other servers. Their addresses come from the options and from
//! `/zookeeper/config`, which also lists members that have since joined or moved.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use quorate::{
    NodeId,
    node::Status,
    tcp::{PeerStatus, TcpHandle},
    zookeeper::ServerAddress,
};

use super::{Addresses, ids};
use crate::console;

/// The peers that the transport connects to.
pub(super) struct Peers {
    transport: TcpHandle,
    id: NodeId,
    /// The addresses from the options, including that of this server.
    given: Addresses,
    /// By server number, an id that has answered in place of another id of that server and is not a
    /// member yet, with its address.
    successors: BTreeMap<u64, (NodeId, String)>,
    links: BTreeMap<NodeId, Link>,
}

/// The addresses of one peer.
struct Link {
    given: String,
    /// The address in `/zookeeper/config`.
    recorded: Option<String>,
    /// The time at which the current address was chosen.
    dialed_at: Duration,
    /// The last time at which the peer was a member or expected to become one.
    wanted_at: Duration,
}

impl Peers {
    /// Dials the servers in `given`.
    pub(super) fn new(transport: TcpHandle, id: NodeId, given: Addresses) -> Self {
        let mut peers =
            Self { transport, id, given, successors: BTreeMap::new(), links: BTreeMap::new() };
        peers.connect(BTreeSet::new(), &BTreeMap::new(), Duration::ZERO);
        peers
    }

    /// Connects to all members, and returns what the connections show about them.
    pub(super) fn update(
        &mut self,
        status: &Status,
        recorded: &BTreeMap<NodeId, ServerAddress>,
        now: Duration,
    ) -> ids::Peers {
        let connections = self.transport.status().peers;
        self.find_successors(status, &connections);
        let mut wanted: BTreeSet<NodeId> = status.members.keys().copied().collect();
        wanted.extend(
            recorded.keys().chain(self.successors.values().map(|(successor, _)| successor)),
        );
        self.connect(wanted, recorded, now);
        self.try_other_addresses(&connections, now);
        let connected = connections.iter().filter(|connection| connection.connected);
        let answer = |connection: &PeerStatus| Some((connection.peer, connection.answered_by?));
        ids::Peers {
            connected: connected.map(|connection| connection.peer).collect(),
            answered_by: connections.iter().filter_map(answer).collect(),
            recorded: recorded.keys().copied().collect(),
            observers: BTreeSet::new(),
        }
    }

    fn find_successors(&mut self, status: &Status, connections: &[PeerStatus]) {
        for connection in connections {
            let is_successor = |id: &NodeId| ids::is_same_server(*id, connection.peer);
            if let Some(id) = connection.answered_by.filter(is_successor) {
                self.successors.insert(ids::server(id), (id, connection.address.clone()));
            }
        }
        self.successors.retain(|_, (id, _)| {
            let is_rival = |link: &PeerStatus| {
                link.connected && link.peer != *id && ids::is_same_server(link.peer, *id)
            };
            !status.members.contains_key(id) && !connections.iter().any(is_rival)
        });
    }

    /// Dials `wanted`, and the configured servers that have no id among them.
    fn connect(
        &mut self,
        mut wanted: BTreeSet<NodeId>,
        recorded: &BTreeMap<NodeId, ServerAddress>,
        now: Duration,
    ) {
        let servers: BTreeSet<u64> =
            wanted.iter().chain([&self.id]).map(|member| ids::server(*member)).collect();
        wanted.extend(self.given.keys().filter(|id| !servers.contains(&ids::server(**id))));
        wanted.remove(&self.id);
        for &id in &wanted {
            let Some(given) = self.fallback_address(id, recorded) else { continue };
            let recorded = recorded
                .get(&id)
                .map(|server| server.peer.clone())
                .filter(|address| !is_wildcard(address));
            let dialed_at = match self.links.get(&id) {
                Some(link) if link.recorded == recorded && link.given == given => link.dialed_at,
                _ => {
                    dial(&self.transport, id, recorded.as_ref().unwrap_or(&given));
                    now
                }
            };
            self.links.insert(id, Link { given, recorded, dialed_at, wanted_at: now });
        }
        // Stay connected to a removed member for a while, so that it learns of its removal, unless
        // its server has a new id.
        self.links.retain(|id, link| {
            let is_recent = now.saturating_sub(link.wanted_at) < REMOVAL_GRACE;
            let stays = wanted.contains(id) || is_recent && !servers.contains(&ids::server(*id));
            if !stays {
                self.transport.disconnect(*id);
            }
            stays
        });
    }

    /// Returns the address of the server of `id`, preferably from the options.
    fn fallback_address(
        &self,
        id: NodeId,
        recorded: &BTreeMap<NodeId, ServerAddress>,
    ) -> Option<String> {
        let recorded = recorded.iter().map(|(id, server)| (id, &server.peer));
        let successor = self.successors.get(&ids::server(id)).map(|(id, address)| (id, address));
        let mut all = self.given.iter().chain(recorded).chain(successor);
        let of_server =
            all.find(|(other, _)| ids::is_same_server(**other, id)).map(|(_, address)| address);
        self.given.get(&id).or(of_server).cloned()
    }

    /// Alternates between the given and the recorded address of each unreachable member, because
    /// either may be the more recent one.
    fn try_other_addresses(&mut self, connections: &[PeerStatus], now: Duration) {
        for connection in connections.iter().filter(|connection| !connection.connected) {
            let Some(link) = self.links.get_mut(&connection.peer) else { continue };
            let Some(recorded) = link.recorded.as_ref() else { continue };
            if now.saturating_sub(link.dialed_at) >= ADDRESS_TIMEOUT {
                link.dialed_at = now;
                let other = if connection.address == link.given { recorded } else { &link.given };
                dial(&self.transport, connection.peer, other);
            }
        }
    }
}

fn dial(transport: &TcpHandle, id: NodeId, address: &str) {
    if let Err(error) = transport.connect(id, address) {
        console::log(format_args!("cannot connect to member {id} at {address}: {error}"));
    }
}

/// Returns `true` if `address` is only for listening, and leads to no other machine.
pub(super) fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

/// The time for which a member that is no longer listed stays connected.
const REMOVAL_GRACE: Duration = Duration::from_secs(60);
/// The time for which one address is tried. Connecting can take 2 s, after a backoff of 1 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
