//! The discovery requests of a host that is not part of a `Member` (docs/design/identity.md, "The
//! bootstrap check").
//!
//! A regular connection reaches only one socket address of a peer's name, and stays open if the
//! name later resolves to others. These requests reach all present addresses of the name. Each
//! request and each response carries the sender's presence, an encoded `PeerProbe`.
//!
//! A socket address is *settled* once it has answered with a presence, or has shown no sign of a
//! process of this cluster. A member is *pending* until all addresses of its name are settled, and
//! the bootstrap waits for it.

use std::{mem, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    discovery::{DiscoveryHandler, ProbeOutcome},
    network::Network,
};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        config::MEMBERS_MAX,
        id::NodeId,
    },
    core::node::{Findings, PresenceSource},
    driver::NameProbes,
};

/// The state that the host shares with the discovery handler on the event loop.
#[derive(Debug, Default)]
struct State {
    /// This node's own presence.
    presence: Bytes,
    /// The members that are probed, with their addresses.
    members: SmallMap<NodeId, ProbedMember>,
    /// The presences of other nodes that the host has not taken yet.
    presences: Vec<(PresenceSource, Bytes)>,
}

#[derive(Debug)]
struct ProbedMember {
    address: String,
    /// The settled socket addresses of the member's name while the member is pending, and `None`
    /// afterwards. An inner `None` stands for a name without socket addresses.
    settled: Option<SmallMap<Option<SocketAddr>, ()>>,
}

/// Makes a transport answer the requests that are addressed to `receiver`, the id that marks a
/// discovery request. The answer is an empty presence until the host has set one. Returns the
/// handle with which the host asks others.
pub(super) fn name_probes(network: &Arc<Mutex<Network>>, receiver: NodeId) -> NameProbes {
    let network = Arc::clone(network);
    let shared = Arc::<Mutex<State>>::default();
    network.lock().set_discovery_handler(Arc::new(handler(&shared, receiver)));
    // The host calls this periodically, with its presence and the members to ask now.
    NameProbes::new(move |presence, members| {
        // The handler locks the state while the network is locked. Locking the two in the other
        // order here could deadlock.
        let mut network = network.lock();
        let mut state = shared.lock();
        state.presence = presence.clone();
        // A call that asks no member only collects results, and keeps the earlier requests.
        if !members.is_empty() {
            state.members.retain(|id, _| members.contains(id));
        }
        for &id in members {
            let Some(address) = network.address_of(id) else { continue };
            state.ask(id, &address);
            network.probe(address, presence.clone());
        }
        let pending = state.members.iter().filter(|(_, member)| member.settled.is_some());
        Findings {
            pending: pending.map(|(id, _)| *id).collect_set(),
            presences: mem::take(&mut state.presences),
            // The sender and the intended receiver of each connection that was meant for another
            // member id. Such a connection is a further sign of an existing cluster.
            misdirected: network.take_misdirected().keys().copied().collect_set(),
        }
    })
}

/// Returns the callbacks that answer other hosts' requests with this node's presence, and that
/// record the outcomes of this host's own requests.
fn handler(state: &Arc<Mutex<State>>, receiver: NodeId) -> DiscoveryHandler {
    let responder = Arc::clone(state);
    let prober = Arc::clone(state);
    DiscoveryHandler {
        receiver,
        answer: Box::new(move |source, request| {
            let mut state = responder.lock();
            state.push(PresenceSource::Caller(source), request);
            state.presence.to_vec()
        }),
        on_response: Box::new(move |address, outcome| prober.lock().finish(address, &outcome)),
    }
}

impl State {
    /// Records that `id` is being asked at `address`.
    fn ask(&mut self, id: NodeId, address: &str) {
        let member = self.members.entry(id).or_insert_with(|| ProbedMember {
            address: String::new(),
            settled: Some(SmallMap::new()),
        });
        address.clone_into(&mut member.address);
    }

    /// Records the outcome of a request to `address`, for each member that has this address.
    fn finish(&mut self, address: &str, outcome: &ProbeOutcome) {
        let mut asked = Vec::new();
        for (id, member) in self.members.iter_mut().filter(|(_, member)| member.address == address)
        {
            // A process of this cluster that runs but gives no presence, as after a failed
            // authentication, may have the cluster's data. The member is then pending again.
            // Any other outcome settles the address. That includes an empty presence, which comes
            // from a transport that has no host yet. Such a transport may stay without a host for
            // long, so the bootstrap does not wait for it.
            if outcome.result.as_ref().is_err_and(|error| error.is_running) {
                member.settled.get_or_insert_default().remove(&outcome.socket);
            } else if let Some(settled) = &mut member.settled {
                settled.insert(outcome.socket, ());
                if outcome.addresses().all(|socket| settled.contains_key(&socket)) {
                    member.settled = None;
                }
            }
            asked.push(*id);
        }
        if let Ok(answer) = &outcome.result {
            for id in asked {
                self.push(PresenceSource::Asked(id), &answer.bytes);
            }
        }
    }

    /// Keeps a presence for the host. The limits bound the memory that callers can fill.
    fn push(&mut self, source: PresenceSource, presence: &[u8]) {
        if self.presences.len() < PRESENCES_MAX && presence.len() <= PRESENCE_BYTES_MAX {
            self.presences.push((source, Bytes::copy_from_slice(presence)));
        }
    }
}

/// The number of presences that wait for the host: a few for each possible member.
const PRESENCES_MAX: usize = 4 * MEMBERS_MAX;
/// The size above which a presence is ignored. It is ten times the size of a valid one.
const PRESENCE_BYTES_MAX: usize = 1 << 10;
