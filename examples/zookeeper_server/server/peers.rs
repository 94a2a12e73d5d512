//! Where the other members are: on the command line, and in `/zookeeper/config`, which also tells
//! of those that have joined or moved since.

use std::{collections::BTreeMap, time::Duration};

use quorate::{
    NodeId,
    tcp::{TcpHandle, parse_peers},
    zookeeper::ServerAddress,
};

use super::{Failure, options::Options};

impl Options<'_> {
    /// Of `--peers`, `--join` or `--clients`.
    pub(crate) fn addresses(&self, name: &str) -> Result<BTreeMap<NodeId, String>, Failure> {
        let Some(list) = self.values.get(name) else { return Ok(BTreeMap::new()) };
        parse_peers(list).map_err(|error| format!("{name}: {error}").into())
    }

    /// Those that begin the cluster. A server alone that has an address for others may get some.
    pub(crate) fn peers(&self) -> Result<BTreeMap<NodeId, String>, Failure> {
        let mut peers = self.addresses("--peers")?;
        let alone = peers.is_empty() && !self.values.contains_key("--join");
        if alone && self.values.contains_key("--peer") {
            peers.insert(self.id()?, self.address("--peer")?.to_owned());
        }
        Ok(peers)
    }
}

/// Whom the transport reaches, and where.
pub(crate) struct Peers {
    transport: TcpHandle,
    id: NodeId,
    /// Where those of the command line are. The transport dials them from the start.
    given: BTreeMap<NodeId, String>,
    /// Where members are as they were last told of, and when that was.
    told: BTreeMap<NodeId, (String, Duration)>,
    /// Whether there is a connection is looked at then.
    next_look: Duration,
}

impl Peers {
    pub(crate) fn new(
        transport: TcpHandle,
        id: NodeId,
        given: impl Iterator<Item = (NodeId, String)>,
    ) -> Self {
        let (given, told) = (given.collect(), BTreeMap::new());
        Self { transport, id, given, told, next_look: Duration::ZERO }
    }

    /// Reaches all that are told of.
    pub(crate) fn follow(&mut self, servers: &BTreeMap<NodeId, ServerAddress>, now: Duration) {
        for (&id, server) in servers.iter().filter(|it| *it.0 != self.id) {
            let known = self.told.insert(id, (server.peer.clone(), now));
            if known.is_none_or(|(address, _)| address != server.peer) {
                self.dial(id, &server.peer);
                self.next_look = now + PATIENCE;
            }
        }
        // One that was removed has to hear of it.
        let Self { transport, given, told, .. } = self;
        told.retain(|id, (_, last)| {
            let stays = now.saturating_sub(*last) < FAREWELL;
            match given.get(id) {
                _ if stays => {}
                // A restored backup may have had an outdated address for it.
                Some(address) => drop(transport.connect(*id, address)),
                None => transport.disconnect(*id),
            }
            stays
        });
        if now >= self.next_look {
            self.next_look = now + PATIENCE;
            self.try_elsewhere();
        }
    }

    /// Nobody knows which is newer, the command line or what the cluster wrote down: while a
    /// member is not reached, both are tried in turns.
    fn try_elsewhere(&self) {
        let moved = |(id, given): &(&NodeId, &String)| {
            self.told.get(id).is_some_and(|(told, _)| told != *given)
        };
        let moved: Vec<_> = self.given.iter().filter(moved).collect();
        if moved.is_empty() {
            return;
        }
        for peer in self.transport.status().peers.iter().filter(|it| !it.connected) {
            if let Some((id, given)) = moved.iter().find(|it| *it.0 == peer.peer) {
                let told = self.told.get(id).map_or(*given, |(told, _)| told);
                self.dial(**id, if peer.address == **given { told } else { given });
            }
        }
    }

    fn dial(&self, id: NodeId, address: &str) {
        if let Err(error) = self.transport.connect(id, address) {
            eprintln!("member {id} cannot be reached: {error}");
        }
    }
}

/// How long a member that is told of no more is reached.
const FAREWELL: Duration = Duration::from_secs(60);
/// How long one address is tried: to connect may take 2 s, and the pause before it 1 s.
const PATIENCE: Duration = Duration::from_secs(5);
