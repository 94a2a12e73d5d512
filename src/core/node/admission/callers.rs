//! The clusters that an empty server may join (docs/design/identity.md, "Callers").
//!
//! The address of a self-healing server may have belonged to a server of another cluster. The
//! server therefore asks to join only a cluster that it has *reached*: a member of that cluster has
//! answered a probe at an address from the server's own configuration.
//!
//! A self-healing server could never get an answer that counts if its transport has no address of
//! any peer, or if the caller's release answers no probes. In those two cases, it joins the cluster
//! of any caller.

use std::{collections::BTreeSet, net::IpAddr};

use super::{Action, Admission, Context};
use crate::{
    base::{
        collections::SlabSet,
        config::MEMBERS_MAX,
        id::{Lineage, NodeId, StoreId},
        mutant::Mutant,
    },
    core::{
        node::{StepError, Waiting},
        wire::{Body, Frame, Hello, PeerProbe, Refusal},
    },
};

/// The processes and clusters to which the configuration has led, and those that have only called.
#[derive(Debug, Default)]
pub(super) struct Callers {
    /// The clusters of which a member has answered at a configured address.
    reached_clusters: BTreeSet<Lineage>,
    /// The stores that have answered at a configured address.
    reached_stores: SlabSet<StoreId>,
    /// The first caller that has the data of a cluster, and had not been reached when it called.
    first_caller: Option<CallingProcess>,
}

/// A process that has called. The message that explains this server's wait names it.
#[derive(Debug)]
struct CallingProcess {
    id: NodeId,
    store: StoreId,
    /// The address from which it has called, if the transport has reported that.
    source: Option<IpAddr>,
    /// The tick of the first call.
    tick: u64,
}

impl Admission {
    /// Records whether a probe is the answer at a configured address, or only a call.
    pub(super) fn note_answer_or_call(
        &mut self,
        cx: &Context<'_>,
        from: NodeId,
        store: StoreId,
        probe: PeerProbe,
        out: &mut Vec<Action>,
    ) {
        // If the transport has no address for a caller, it may send a probe back on the caller's
        // own connection, so a response alone proves nothing. `peers` has the configured addresses,
        // by member id or by server number (`address_of`). A server without any address can only be
        // called, so it accepts every response. It knows this only after the first tick, at which
        // the transport reports its addresses.
        let has_address =
            cx.peers.contains_key(&from) || cx.peers.contains_key(&cx.addressing.address_of(from));
        let can_only_be_called = cx.peers.is_empty() && cx.tick > 0;
        if probe.is_response && (has_address || can_only_be_called) {
            self.note_reached(cx, store, probe.lineage, out);
        } else if probe.lineage != Lineage::NONE && !self.may_join_cluster(cx, probe.lineage) {
            self.note_caller(cx, from, store, None);
            if !probe.is_response && self.joins_by_itself(cx) {
                // The caller is probed too. Its lineage is recorded first, because a probe to a
                // process of unknown lineage would ask that process to add this server.
                self.record_probe(cx, from, store, probe);
                self.probe_configured_servers(cx, from, out);
            }
        }
    }

    /// Records a process that has answered at a configured address.
    pub(super) fn note_reached(
        &mut self,
        cx: &Context<'_>,
        store: StoreId,
        lineage: Lineage,
        out: &mut Vec<Action>,
    ) {
        let Callers { reached_clusters, reached_stores, .. } = &mut self.callers;
        // Store ids are random, so this evicts an arbitrary one. A later probe reaches it again.
        if reached_stores.len() >= REACHED_MAX {
            reached_stores.pop_first();
        }
        reached_stores.insert(store);

        if lineage == Lineage::NONE || reached_clusters.len() >= REACHED_MAX {
            return;
        }
        let is_new = reached_clusters.insert(lineage);
        if is_new && self.joins_by_itself(cx) {
            // Earlier probes of this cluster were answered without applying to it.
            self.answer_probes_again(cx, lineage, out);
        }
    }

    /// Records a caller that has a cluster's data, so that the reason for a wait can name it.
    pub(super) fn note_caller(
        &mut self,
        cx: &Context<'_>,
        id: NodeId,
        store: StoreId,
        source: Option<IpAddr>,
    ) {
        let caller = CallingProcess { id, store, source, tick: cx.tick };
        let first = self.callers.first_caller.get_or_insert(caller);
        if first.store == store && source.is_some() {
            first.source = source;
        }
    }

    /// Rejects a frame that would draw an empty server into a cluster that it has not reached.
    pub(super) fn check_caller(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        if !self.joins_by_itself(cx) {
            return Ok(());
        }
        let from = frame.from;
        let store = frame.incarnation.store;
        let hello = frame.body.hello();

        // Only the frames of an existing cluster are refused. Empty founders greet and reject each
        // other as well, and must be able to bootstrap.
        let is_from_unknown_cluster = match &frame.body {
            // `founded` means that the sender has completed a bootstrap or joins a cluster. A
            // cluster that knows this store has added it, or was bootstrapped with it.
            Body::Hello(hello) => hello.founded && !self.is_named_in(hello),
            Body::Refused { reason, .. } => {
                // One empty founder rejects another for these two reasons.
                !matches!(reason, Refusal::NotAMember | Refusal::OtherBootstrap)
            }
            // Raft's messages and all other frames are sent only within a cluster.
            _ => true,
        };
        // A pinned store has been accepted before.
        let is_pinned = self.identity.pinned_store(from) == Some(store);
        if !is_from_unknown_cluster || is_pinned || self.may_join_cluster_of(cx, from, store) {
            return Ok(());
        }

        // The frame is refused, but still counts against a bootstrap. If the caller's log records a
        // store for this member's id (`receiver`), that forbids a bootstrap for good. Any other
        // call only delays it.
        if hello.is_some_and(|hello| hello.receiver.is_some()) {
            self.note_caller(cx, from, store, None);
            self.note_existing_cluster(cx, from, store);
        }
        self.note_unverified_contact(cx, from);
        self.probe_configured_servers(cx, from, out);
        Err(StepError::Refused { from, why: "no configured server has answered for its cluster" })
    }

    /// Asks `caller` and all configured servers for their clusters, at most once per tick.
    pub(super) fn probe_configured_servers(
        &mut self,
        cx: &Context<'_>,
        caller: NodeId,
        out: &mut Vec<Action>,
    ) {
        let mut servers = cx.config.configured_members.clone();
        servers.extend(cx.peers.keys());
        servers.insert(caller);
        for server in servers {
            if !cx.is_same_server(server, cx.config.id) {
                self.probe_once_per_tick(cx, server, out);
            }
        }
    }

    /// Returns `true` if the configuration leads to that store of `id`, or to its cluster.
    pub(super) fn may_join_cluster_of(&self, cx: &Context<'_>, id: NodeId, store: StoreId) -> bool {
        let probe = self.strangers.latest_probe(id, store);
        let lineage = probe.map_or(Lineage::NONE, |probe| probe.lineage);
        self.callers.reached_stores.contains(&store) || self.may_join_cluster(cx, lineage)
    }

    /// Returns `true` if the configuration leads to that cluster. A member that does not heal never
    /// joins by itself, so it may join any cluster to which an operator adds it.
    pub(super) fn may_join_cluster(&self, cx: &Context<'_>, lineage: Lineage) -> bool {
        !cx.config.heals
            || self.callers.reached_clusters.contains(&lineage)
            || Mutant::ServerJoinsAnyCaller.active()
    }

    /// Returns the wait of an empty server that has met only a cluster that it may not join.
    pub(in crate::core::node) fn waits_for_stranger(&self, cx: &Context<'_>) -> Option<Waiting> {
        let CallingProcess { id, source, tick: call_tick, .. } =
            self.callers.first_caller.as_ref()?;
        // A server's own cluster often calls before the probes have reached it.
        let should_have_reached = cx.tick - call_tick >= cx.election_timeouts(REACH_ELECTIONS);
        if !self.joins_by_itself(cx)
            || !self.callers.reached_clusters.is_empty()
            || !should_have_reached
        {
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

    /// Returns `true` if this is an empty server that would join a cluster without an operator. One
    /// that was given a backup bootstraps a cluster from that instead.
    fn joins_by_itself(&self, cx: &Context<'_>) -> bool {
        cx.config.heals && !self.has_state(cx) && !self.identity.is_of_backup()
    }

    /// Returns `true` if the sender of `hello` already knows this store.
    fn is_named_in(&self, hello: &Hello) -> bool {
        let own = self.identity.own.store;
        hello.receiver == Some(own) || hello.pins.iter().any(|pin| pin.incarnation.store == own)
    }
}

/// The maximum number of reached stores, and of reached clusters. It leaves room for every member
/// of a cluster to replace its store.
const REACHED_MAX: usize = 2 * MEMBERS_MAX;
/// The election timeouts within which the probes of a server normally reach its cluster.
const REACH_ELECTIONS: u64 = 6;
