//! The clusters that an empty server may join (docs/design/identity.md, "Callers").
//!
//! A server that heals takes a new id and applies by itself. Its address may have belonged to a
//! server of another cluster with the same number, so a call from a cluster is not enough for that.
//! The server's own probes must have reached it.

use std::{collections::BTreeSet, net::IpAddr};

use crate::{
    config::MEMBERS_MAX,
    id::{Lineage, NodeId, StoreId},
    mutant::Mutant,
    node::{Node, StepError, Waiting},
    release::Release,
    wire::{Body, Frame, Hello, PeerProbe, Refusal},
};

/// The processes and clusters to which the configuration has led, and those that have only called.
#[derive(Debug, Default)]
pub(super) struct Callers {
    reached_clusters: BTreeSet<Lineage>,
    /// These include the callers of releases that do not answer probes.
    reached_stores: BTreeSet<StoreId>,
    /// The first caller that has the data of any other cluster.
    stranger: Option<Stranger>,
}

#[derive(Debug)]
struct Stranger {
    id: NodeId,
    store: StoreId,
    source: Option<IpAddr>,
    tick: u64,
}

impl Node {
    /// Draws the conclusions from a probe that has come in a frame.
    pub(super) fn note_route(&mut self, from: NodeId, store: StoreId, probe: PeerProbe) {
        // A transport may return frames on the connection of a caller that it has no address for.
        // It first reports its addresses at a tick.
        let is_dialed = self.peers.contains_key(&from)
            || self.peers.contains_key(&self.address_of(from))
            || self.peers.is_empty() && self.clock.tick > 0;
        if probe.is_response && is_dialed {
            self.note_reached(store, probe.lineage);
        } else if probe.lineage != Lineage::NONE && !self.leads_to_cluster(probe.lineage) {
            self.note_stranger(from, store, None);
            if !probe.is_response && self.chooses_cluster() {
                self.probe_configured_servers(from);
            }
        }
    }

    /// Records a process that has answered at a configured address.
    pub(super) fn note_reached(&mut self, store: StoreId, lineage: Lineage) {
        let Callers { reached_clusters, reached_stores, .. } = &mut self.strangers.callers;
        if reached_stores.len() >= REACHED_MAX {
            reached_stores.pop_first();
        }
        reached_stores.insert(store);
        let has_room = reached_clusters.len() < REACHED_MAX;
        let is_new = lineage != Lineage::NONE && has_room && reached_clusters.insert(lineage);
        if is_new && self.chooses_cluster() {
            self.answer_probes_again(lineage);
        }
    }

    /// Records a caller that has a cluster's data, for the reason of a wait.
    pub(super) fn note_stranger(&mut self, id: NodeId, store: StoreId, source: Option<IpAddr>) {
        let new = Stranger { id, store, source, tick: self.clock.tick };
        let stranger = self.strangers.callers.stranger.get_or_insert(new);
        if stranger.store == store {
            stranger.source = source.or(stranger.source);
        }
    }

    /// Rejects a frame that would draw an empty server into a cluster that it has not reached.
    pub(super) fn check_caller(&mut self, frame: &Frame) -> Result<(), StepError> {
        if !self.chooses_cluster() {
            return Ok(());
        }
        let from = frame.from;
        let store = frame.incarnation.store;
        let hello = frame.body.hello();
        if hello.is_some_and(|hello| hello.release < ANSWERS_PROBES) {
            self.note_reached(store, Lineage::NONE);
        }
        // Empty founders greet and reject each other as well.
        let has_cluster = match &frame.body {
            Body::Hello(hello) => hello.founded && !self.is_named_in(hello),
            Body::Refused { reason, .. } => {
                !matches!(reason, Refusal::NotAMember | Refusal::OtherBootstrap)
            }
            _ => true,
        };
        let is_pinned = self.identity.pinned_store(from) == Some(store);
        if !has_cluster || is_pinned || self.leads_to(from, store) {
            return Ok(());
        }
        if hello.is_some_and(|hello| hello.receiver.is_some()) {
            self.note_stranger(from, store, None);
            self.met_cluster(from, store);
        }
        self.note_other_id(from);
        self.probe_configured_servers(from);
        Err(StepError::Refused { from, why: "no configured server has answered for its cluster" })
    }

    /// Returns whether the configuration leads to that process, or to its cluster.
    pub(super) fn leads_to(&self, id: NodeId, store: StoreId) -> bool {
        let lineage = self.history(id, store).map_or(Lineage::NONE, |probe| probe.lineage);
        self.strangers.callers.reached_stores.contains(&store) || self.leads_to_cluster(lineage)
    }

    /// Returns whether the configuration leads to a cluster. A member that does not heal never
    /// joins by itself, so its operator's word is enough.
    pub(super) fn leads_to_cluster(&self, lineage: Lineage) -> bool {
        !self.config.heals
            || self.strangers.callers.reached_clusters.contains(&lineage)
            || Mutant::ServerJoinsAnyCaller.active()
    }

    /// Returns the wait of an empty server that has met only a cluster that it may not join.
    pub(in crate::node) fn waits_for_stranger(&self) -> Option<Waiting> {
        let Callers { reached_clusters, stranger, .. } = &self.strangers.callers;
        let Stranger { id, source, tick, .. } = stranger.as_ref()?;
        // A server's own cluster often calls before the probes have reached it.
        let patience = u64::from(self.config.election_ticks) * PATIENCE_ELECTIONS;
        let has_asked = self.clock.tick - tick >= patience;
        if !self.chooses_cluster() || !reached_clusters.is_empty() || !has_asked {
            return None;
        }
        let source = source.map(|source| format!(" at {source}")).unwrap_or_default();
        Some(Waiting::Cluster(format!(
            "member {id}{source} belongs to an existing cluster and has contacted this server, but \
             no configured server answers for that cluster, so it is not joined, and no new one is \
             bootstrapped: to join it, start the configured servers, or list that one. If it \
             belongs to another environment, give each environment its own cluster name and \
             secret, and restart this server with an empty data directory"
        )))
    }

    /// Asks `caller` and all configured servers for their clusters, at most once per tick.
    pub(super) fn probe_configured_servers(&mut self, caller: NodeId) {
        let mut servers = self.config.configured_members.clone();
        servers.extend(self.peers.keys().chain([&caller]));
        for server in servers {
            if !self.is_same_server(server, self.config.id) && self.refusals.asked.insert(server) {
                self.send_probe(server, false);
            }
        }
    }

    /// Returns whether this is an empty server that would join a cluster by itself.
    fn chooses_cluster(&self) -> bool {
        self.config.heals && !self.has_state() && !self.identity.is_of_backup()
    }

    /// Returns whether the sender of `hello` already knows this store.
    fn is_named_in(&self, hello: &Hello) -> bool {
        let own = self.identity.own.store;
        hello.receiver == Some(own) || hello.pins.iter().any(|pin| pin.incarnation.store == own)
    }
}

/// The first release that answers probes.
pub(super) const ANSWERS_PROBES: Release = Release::V0_3;
const REACHED_MAX: usize = 2 * MEMBERS_MAX;
/// The election timeouts within which the probes of a server normally reach its cluster.
const PATIENCE_ELECTIONS: u64 = 6;
