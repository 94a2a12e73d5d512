//! The discovery requests of a host that is not part of a `Member` (docs/design/identity.md, "The
//! bootstrap check").
//!
//! A connection reaches one address of a name, and outlives a change of that name. These requests
//! reach all of its present addresses. Each request and each response carries the sender's
//! *presence*: the encoded `PeerProbe` in which a node describes itself.

use std::{collections::BTreeSet, mem, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    discovery::{DiscoveryHandler, ProbeOutcome},
    network::Network,
};
use crate::{
    collections::{CollectOrdered, SmallMap},
    config::MEMBERS_MAX,
    driver::NameProbes,
    id::NodeId,
    node::{Findings, PresenceSource},
};

#[derive(Debug, Default)]
struct State {
    presence: Bytes,
    /// The members that are probed, with their addresses.
    members: SmallMap<NodeId, Member>,
    presences: Vec<(PresenceSource, Bytes)>,
}

#[derive(Debug)]
struct Member {
    address: String,
    /// The socket addresses of the member's name that have answered or were silent. This becomes
    /// `None` once every address has answered or was silent, and the member is then no longer
    /// pending.
    finished: Option<BTreeSet<Option<SocketAddr>>>,
    /// Whether the last request was refused by a release that does not support these requests. Such
    /// a member logs each refusal, so it is asked less often.
    is_earlier_release: bool,
    asked_at: Duration,
}

/// Makes a transport answer name probes, with an empty presence until its host has set one. Returns
/// the host's side.
pub(super) fn name_probes(network: &Arc<Mutex<Network>>, receiver: NodeId) -> NameProbes {
    let network = Arc::clone(network);
    let shared = Arc::<Mutex<State>>::default();
    network.lock().receive(Arc::new(handler(&shared, receiver)));
    NameProbes::new(move |presence, members| {
        // The handler takes its lock while the network is locked, so the order must be the same.
        let mut network = network.lock();
        let now = network.local().clock.now();
        let mut state = shared.lock();
        state.presence = presence.clone();
        if !members.is_empty() {
            state.members.retain(|id, _| members.contains(id));
        }
        for &id in members {
            let Some(address) = network.address_of(id) else { continue };
            if state.ask(id, &address, now) {
                network.probe(address, presence.clone());
            }
        }
        let pending = state.members.iter().filter(|(_, member)| member.finished.is_some());
        Findings {
            pending: pending.map(|(id, _)| *id).collect_set(),
            presences: mem::take(&mut state.presences),
            misdirected: network.take_misdirected().keys().copied().collect_set(),
        }
    })
}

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
    /// Records that `id` is to be asked at `address`. Returns `false` if that must wait.
    fn ask(&mut self, id: NodeId, address: &str, now: Duration) -> bool {
        let member = self.members.entry(id).or_insert_with(|| Member {
            address: String::new(),
            finished: Some(BTreeSet::new()),
            is_earlier_release: false,
            asked_at: now,
        });
        let is_paused = member.is_earlier_release && now < member.asked_at + EARLIER_RELEASE_PAUSE;
        if is_paused && member.address == address {
            return false;
        }
        address.clone_into(&mut member.address);
        member.asked_at = now;
        true
    }

    /// Records the outcome of a request to `address`, for each member that has this address.
    fn finish(&mut self, address: &str, outcome: &ProbeOutcome) {
        let mut asked = Vec::new();
        for (id, member) in self.members.iter_mut().filter(|(_, member)| member.address == address)
        {
            // An empty presence does not count as running: its host may be opened much later.
            if outcome.result.as_ref().is_err_and(|error| error.is_running) {
                member.finished.get_or_insert_default().remove(&outcome.socket);
            } else if let Some(finished) = &mut member.finished {
                finished.insert(outcome.socket);
                if outcome.addresses().all(|socket| finished.contains(&socket)) {
                    member.finished = None;
                }
            }
            let is_refused = outcome.result.as_ref().is_err_and(|error| error.member.is_some());
            member.is_earlier_release = is_refused && outcome.sockets.len() <= 1;
            asked.push(*id);
        }
        if let Ok(answer) = &outcome.result {
            for id in asked {
                self.push(PresenceSource::Asked(id), &answer.bytes);
            }
        }
    }

    fn push(&mut self, source: PresenceSource, presence: &[u8]) {
        if self.presences.len() < 4 * MEMBERS_MAX && presence.len() <= PRESENCE_BYTES_MAX {
            self.presences.push((source, Bytes::copy_from_slice(presence)));
        }
    }
}

/// The size above which a presence is ignored. It is ten times the size of a valid one.
const PRESENCE_BYTES_MAX: usize = 1 << 10;
/// The interval between requests to a member that refuses them, and warns of each.
const EARLIER_RELEASE_PAUSE: Duration = Duration::from_secs(60);
