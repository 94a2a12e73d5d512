//! The state that a member reports to its clients: when they connect, and when it changes.
//!
//! A client stays only with a member whose state has a leader and no refusal. Sending any other
//! state therefore makes it move to another member.

use std::{mem, time::Duration};

use super::RemoteServer;
use crate::{
    base::collections::{self, SlabSet},
    client::state::contact::LEADERLESS_MAX,
    core::{
        node::Node,
        remote::{MemberState, PROTOCOL_VERSION, RemoteQueue, ServerPayload},
        request::Endpoint as _,
    },
    driver::dispatch::ids::ConnectionId,
};

/// The states that were sent to the clients, and their times.
#[derive(Debug, Default)]
pub(super) struct StateAnnouncements {
    /// The last time at which the member could serve clients, or told them that it cannot.
    served_or_announced_at: Duration,
    /// Whether the clients have been told that this member has lost its quorum.
    has_announced_isolation: bool,
    /// Whether all watches have been asked for their positions, because this member is stopping.
    has_requested_progress: bool,
    /// The time at which the clients were told that this member is stopping.
    stopping_since: Option<Duration>,
    /// The last time since then at which a client was waiting for a response.
    busy_at: Duration,
    /// The time at which the addresses are next checked for changes.
    next_refresh: Duration,
}

/// The addresses of the other members, beginning with those of the voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct AddressList {
    addresses: Vec<String>,
    /// The number of leading `addresses` that belong to voters.
    voters: usize,
}

/// The condition under which the state is sent to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Announce {
    Always,
    IfAddressesChanged,
}

impl RemoteServer {
    /// Tells the clients of changed addresses. Also tells them if this member has lost its quorum
    /// or has had no leader for a while, so that they try another.
    pub(in crate::driver::server) fn tick(&mut self, node: &Node, now: Duration) {
        let announcements = &mut self.state_announcements;
        let is_isolated = node.has_lost_quorum();
        let was_isolated = mem::replace(&mut announcements.has_announced_isolation, is_isolated);
        let is_overdue = now.saturating_sub(announcements.served_or_announced_at) >= LEADERLESS_MAX;

        if node.has_leader() && node.refusal().is_none() {
            announcements.served_or_announced_at = now;
            // Addresses are announced only with a leader. A state without one makes clients leave.
            if now >= announcements.next_refresh {
                announcements.next_refresh = now.saturating_add(REFRESH_INTERVAL);
                self.announce(node, Announce::IfAddressesChanged);
            }
        } else if is_overdue || (is_isolated && !was_isolated) {
            // A usual election ends within `LEADERLESS_MAX`, so clients are told only after that
            // time. A leader that has stepped down for lack of a quorum (`is_isolated`) is probably
            // partitioned, so it tells them at once.
            announcements.served_or_announced_at = now;
            self.announce(node, Announce::Always);
        }
    }

    /// Tells the clients, once, that this member is stopping. Returns `true` while some of them
    /// may still be waiting for responses before they move.
    pub(in crate::driver::server) fn dismiss_clients(
        &mut self,
        node: &mut Node,
        now: Duration,
    ) -> bool {
        if self.clients.is_empty() {
            return false;
        }

        // A client resumes each watch on the next member from its last reported position. The
        // position of a quiet watch may be older than the history, so all watches report a new one
        // first. The node needs a turn for that, so the state that makes clients leave waits for
        // the next call.
        if !self.state_announcements.has_requested_progress {
            self.state_announcements.has_requested_progress = true;
            let watches = self.clients.values().flat_map(|client| client.watches.values());
            let watches: SlabSet<_> = watches.copied().collect();
            for &watch in &watches {
                node.progress(watch);
            }
            if !watches.is_empty() {
                return true;
            }
        }

        // Once `stopping_since` is set, the state has a refusal, which makes the clients move.
        let is_first = self.state_announcements.stopping_since.is_none();
        let since = *self.state_announcements.stopping_since.get_or_insert(now);
        if is_first {
            self.announce(node, Announce::Always);
        }
        if is_first || self.clients.values().any(|client| client.unanswered > 0) {
            self.state_announcements.busy_at = now;
        }
        now.saturating_sub(self.state_announcements.busy_at) < DISMISSAL_QUIET
            && now.saturating_sub(since) < DISMISSAL_MAX
    }

    /// Sends the state to a client that has just connected.
    pub(super) fn send_initial_state(&mut self, id: ConnectionId, node: &Node) {
        let Some(queue) = self.remote_queues.get_mut(&id.queue) else { return };
        let current = AddressList::new(&queue.remote_queue, node);
        // If this is the only client, all of them have the current list.
        if self.clients.len() == 1 {
            queue.announced = Some(current.clone());
        } else if queue.announced.as_ref() != Some(&current) {
            // The clients now have different lists, so the next refresh goes to all of them.
            queue.announced = None;
        }
        self.send_unsolicited(id, state(current, self.refusal(node), node));
    }

    /// Makes one client leave, with a state that refuses it for the reason `why`.
    pub(super) fn send_refusing_state(&mut self, id: ConnectionId, why: String, node: &Node) {
        let Some(queue) = self.remote_queues.get(&id.queue) else { return };
        // The client may replace its addresses with these, so the list must be complete.
        let current = AddressList::new(&queue.remote_queue, node);
        self.send_unsolicited(id, state(current, Some(why), node));
    }

    /// Sends the state to the clients. A queue links the node to one source of connections, such as
    /// the TCP transport, and has its own list of addresses.
    fn announce(&mut self, node: &Node, when: Announce) {
        let mut clients: Vec<ConnectionId> = self.clients.keys().copied().collect();
        // This groups the clients by queue, and makes the order independent of the hash map.
        collections::sort(&mut clients);
        for clients in clients.chunk_by(|one, next| one.queue == next.queue) {
            let Some(queue) = self.remote_queues.get_mut(&clients[0].queue) else {
                continue;
            };
            let current = AddressList::new(&queue.remote_queue, node);
            if when == Announce::Always || queue.announced.as_ref() != Some(&current) {
                queue.announced = Some(current.clone());
                let state = state(current, self.refusal(node), node);
                for &id in clients {
                    self.send_unsolicited(id, state.clone());
                }
            }
        }
    }

    /// Returns the reason why the member refuses all clients, if it does.
    fn refusal(&self, node: &Node) -> Option<String> {
        if self.state_announcements.stopping_since.is_some() {
            return Some("it is stopping".to_owned());
        }
        node.refusal()
    }
}

impl AddressList {
    /// Lists the addresses of the peers that are members. The queue's own list may have more,
    /// because the transport keeps dialing a removed member for a while.
    fn new(remote_queue: &RemoteQueue, node: &Node) -> Self {
        let known = remote_queue.addresses.lock();
        let members = Vec::from_iter(node.member_roles());
        if members.is_empty() {
            // A joining node does not know the members yet.
            return Self { addresses: known.values().cloned().collect(), voters: 0 };
        }

        let mut addresses = Vec::new();
        let mut learners = Vec::new();
        for (id, is_voter) in members {
            let Some(address) = known.get(&id) else { continue };
            if is_voter {
                addresses.push(address.clone());
            } else {
                learners.push(address.clone());
            }
        }
        let voters = addresses.len();
        addresses.append(&mut learners);
        Self { addresses, voters }
    }
}

/// Returns the message with the member's current state.
fn state(list: AddressList, refusal: Option<String>, node: &Node) -> ServerPayload {
    // `predecessors` are the earlier lineages that this cluster continues, newest first.
    // `inherited` below counts those whose tree the cluster has kept. It is `None` unless the
    // cluster was founded with automatic recovery.
    let (lineage, predecessors) = node.lineages();
    ServerPayload::State(MemberState {
        zxid: node.zxid(),
        lineage,
        // A refused client of any release leaves a member without a leader.
        has_leader: node.has_leader() && refusal.is_none(),
        version: PROTOCOL_VERSION,
        addresses: list.addresses,
        voters: list.voters,
        cluster: Some(node.cluster_id()),
        predecessors: predecessors.to_vec(),
        inherited: node.inherited_lineages(),
        refusal,
    })
}

/// The time for which a member that is stopping waits for its clients to move.
const DISMISSAL_MAX: Duration = Duration::from_secs(2);
/// That wait ends early if no request is in progress for this time, which exceeds a round trip.
const DISMISSAL_QUIET: Duration = Duration::from_millis(400);
/// The shortest time between two announcements of addresses, which go to every client.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
