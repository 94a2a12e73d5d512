//! The addresses of the other members. They come from the command line and from
//! `/zookeeper/config`, which also lists members that have since joined or moved.

use std::{collections::BTreeMap, time::Duration};

use quorate::{
    NodeId,
    tcp::{TcpHandle, parse_peers},
    zookeeper::ServerAddress,
};

use super::{Failure, options::Options};

impl Options<'_> {
    /// Parses the addresses in `--peers`, `--join` or `--clients`.
    pub(crate) fn addresses(&self, name: &str) -> Result<BTreeMap<NodeId, String>, Failure> {
        let Some(list) = self.values.get(name) else { return Ok(BTreeMap::new()) };
        parse_peers(list).map_err(|error| format!("{name}: {error}").into())
    }

    /// Returns the founders. A single server with a peer address is listed, so that others can
    /// join.
    pub(crate) fn peers(&self) -> Result<BTreeMap<NodeId, String>, Failure> {
        let mut peers = self.addresses("--peers")?;
        let alone = peers.is_empty() && !self.values.contains_key("--join");
        if alone && self.values.contains_key("--peer") {
            peers.insert(self.id()?, self.address("--peer")?.to_owned());
        }
        Ok(peers)
    }
}

/// The peers that the transport connects to, and their addresses.
pub(crate) struct Peers {
    transport: TcpHandle,
    id: NodeId,
    /// The addresses from the command line. The transport dials them at startup.
    given: BTreeMap<NodeId, String>,
    /// The address that `/zookeeper/config` last listed for each member, and the time of that.
    recorded: BTreeMap<NodeId, (String, Duration)>,
    /// The time of the next connectivity check.
    next_check: Duration,
}

impl Peers {
    pub(crate) fn new(
        transport: TcpHandle,
        id: NodeId,
        given: impl Iterator<Item = (NodeId, String)>,
    ) -> Self {
        let (given, recorded) = (given.collect(), BTreeMap::new());
        Self { transport, id, given, recorded, next_check: Duration::ZERO }
    }

    /// Connects to all members in `servers`.
    pub(crate) fn follow(&mut self, servers: &BTreeMap<NodeId, ServerAddress>, now: Duration) {
        for (&id, server) in servers.iter().filter(|it| *it.0 != self.id) {
            let known = self.recorded.insert(id, (server.peer.clone(), now));
            if known.is_none_or(|(address, _)| address != server.peer) {
                self.dial(id, &server.peer);
                self.next_check = now + ADDRESS_TIMEOUT;
            }
        }
        // Stay connected to a removed member for a while, so that it learns of its removal.
        let Self { transport, given, recorded, .. } = self;
        recorded.retain(|id, (_, last)| {
            let stays = now.saturating_sub(*last) < REMOVAL_GRACE;
            match given.get(id) {
                _ if stays => {}
                // A restored backup may have had an outdated address for it.
                Some(address) => drop(transport.connect(*id, address)),
                None => transport.disconnect(*id),
            }
            stays
        });
        if now >= self.next_check {
            self.next_check = now + ADDRESS_TIMEOUT;
            self.try_other_addresses();
        }
    }

    /// Alternates between the command-line address and the recorded address of each unreachable
    /// member, because either may be the more recent one.
    fn try_other_addresses(&self) {
        let moved = |(id, given): &(&NodeId, &String)| {
            self.recorded.get(id).is_some_and(|(recorded, _)| recorded != *given)
        };
        let moved: Vec<_> = self.given.iter().filter(moved).collect();
        if moved.is_empty() {
            return;
        }
        for peer in self.transport.status().peers.iter().filter(|it| !it.connected) {
            if let Some((id, given)) = moved.iter().find(|it| *it.0 == peer.peer) {
                let recorded = self.recorded.get(id).map_or(*given, |(recorded, _)| recorded);
                self.dial(**id, if peer.address == **given { recorded } else { given });
            }
        }
    }

    fn dial(&self, id: NodeId, address: &str) {
        if let Err(error) = self.transport.connect(id, address) {
            eprintln!("cannot connect to member {id} at {address}: {error}");
        }
    }
}

/// The time for which a member that is no longer listed stays connected.
const REMOVAL_GRACE: Duration = Duration::from_secs(60);
/// The time for which one address is tried. Connecting can take 2 s, after a backoff of 1 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
