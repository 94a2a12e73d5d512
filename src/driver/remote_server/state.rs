//! The state that a member reports to its clients: when they connect, and when it changes.

use std::{mem, time::Duration};

use super::RemoteServer;
use crate::{
    client::state::remote_queue::RemoteQueue,
    driver::ids::RemoteId,
    remote::{MemberState, PROTOCOL_VERSION, ServerPayload},
    request::Endpoint,
};

/// The record of what the clients have been told, and when.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The last time at which there was a leader, or at which clients were notified of its absence.
    led_at: Duration,
    /// Whether the clients have been told that this member has lost its quorum.
    told_of_isolation: bool,
    /// The time at which the clients were told that this member is stopping.
    stopping_since: Option<Duration>,
    /// The time at which the addresses are next checked for changes.
    next_refresh: Duration,
}

/// The addresses of the other members, beginning with those of the voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct AddressList {
    addresses: Vec<String>,
    voters: usize,
}

impl RemoteServer {
    /// Tells the clients of changed addresses. Also tells them if this member has lost its quorum
    /// or has had no leader for a while, so that they try another.
    pub(in crate::driver) fn tick(&mut self, endpoint: &dyn Endpoint, now: Duration) {
        let announcer = &mut self.announcer;
        let is_isolated = endpoint.has_lost_quorum();
        let was_isolated = mem::replace(&mut announcer.told_of_isolation, is_isolated);
        let is_overdue = now.saturating_sub(announcer.led_at) >= LEADERLESS_MAX;
        if endpoint.has_leader() && endpoint.refusal().is_none() {
            announcer.led_at = now;
            // Without a leader, the same message would make the clients leave.
            if now >= announcer.next_refresh {
                announcer.next_refresh = now.saturating_add(REFRESH_INTERVAL);
                self.announce(endpoint, |announced, current| announced != Some(current));
            }
        } else if is_overdue || is_isolated && !was_isolated {
            announcer.led_at = now;
            self.announce(endpoint, |_, _| true);
        }
    }

    /// Tells the clients, once, that this member is stopping. Returns `true` while some of them
    /// may still be waiting for responses before they move.
    pub(in crate::driver) fn dismiss_clients(
        &mut self,
        endpoint: &dyn Endpoint,
        now: Duration,
    ) -> bool {
        if self.clients.is_empty() {
            return false;
        }
        let is_first = self.announcer.stopping_since.is_none();
        let since = *self.announcer.stopping_since.get_or_insert(now);
        if is_first {
            self.announce(endpoint, |_, _| true);
        }
        now.saturating_sub(since) < DISMISSAL_MAX
    }

    /// Sends the state to a client that has just connected.
    pub(super) fn greet(&mut self, id: RemoteId, endpoint: &dyn Endpoint) {
        let Some(queue) = self.remote_queues.get_mut(&id.remote_queue) else { return };
        let current = AddressList::new(&queue.remote_queue, endpoint);
        if self.clients.len() == 1 {
            queue.announced = Some(current.clone());
        }
        queue.announced.take_if(|announced| *announced != current);
        self.send(id, 0, self.state(current, endpoint));
    }

    /// Sends the state to the clients of each queue for which `is_due` holds, given the addresses
    /// that they have and the current ones.
    fn announce(
        &mut self,
        endpoint: &dyn Endpoint,
        is_due: impl Fn(Option<&AddressList>, &AddressList) -> bool,
    ) {
        let mut clients: Vec<RemoteId> = self.clients.keys().copied().collect();
        clients.sort_unstable();
        for clients in clients.chunk_by(|one, next| one.remote_queue == next.remote_queue) {
            let Some(queue) = self.remote_queues.get_mut(&clients[0].remote_queue) else {
                continue;
            };
            let current = AddressList::new(&queue.remote_queue, endpoint);
            if is_due(queue.announced.as_ref(), &current) {
                queue.announced = Some(current.clone());
                let state = self.state(current, endpoint);
                clients.iter().for_each(|&id| self.send(id, 0, state.clone()));
            }
        }
    }

    fn state(&self, list: AddressList, endpoint: &dyn Endpoint) -> ServerPayload {
        let stopping = self.announcer.stopping_since.map(|_| "it is stopping".to_owned());
        let refusal = stopping.or_else(|| endpoint.refusal());
        ServerPayload::State(MemberState {
            zxid: endpoint.zxid(),
            lineage: endpoint.lineage(),
            // Clients of release 0.2 ignore the refusal, but leave a member without a leader.
            led: endpoint.has_leader() && refusal.is_none(),
            version: PROTOCOL_VERSION,
            addresses: list.addresses,
            voters: list.voters,
            cluster: endpoint.cluster(),
            predecessors: endpoint.predecessors().to_vec(),
            refusal,
        })
    }
}

impl AddressList {
    /// Lists the peers that are members. The transport keeps dialing a removed one for a while.
    fn new(remote_queue: &RemoteQueue, endpoint: &dyn Endpoint) -> Self {
        let known = remote_queue.addresses.lock();
        let members = endpoint.members();
        if members.is_empty() {
            // A joining node does not know the members yet.
            return Self { addresses: known.values().cloned().collect(), voters: 0 };
        }
        let of_kind = |voters: bool| {
            let members = members.iter().filter(move |(_, is_voter)| *is_voter == voters);
            members.filter_map(|(id, _)| known.get(id).cloned())
        };
        let mut addresses: Vec<String> = of_kind(true).collect();
        let voters = addresses.len();
        addresses.extend(of_kind(false));
        Self { addresses, voters }
    }
}

/// The time without a leader after which clients are notified.
const LEADERLESS_MAX: Duration = Duration::from_secs(2);
/// The time for which a member that is stopping waits for its clients to move.
const DISMISSAL_MAX: Duration = Duration::from_millis(300);
/// The shortest time between two announcements of addresses, which go to every client.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
