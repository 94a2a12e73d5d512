//! The members that a server dials, if its transport names them by their ids.
//!
//! The addresses are *given* by the configuration, or *recorded* in the replicated state, which
//! also lists the servers that have since joined or moved.
//!
//! The new id arrives in a refused handshake, which is not authenticated. The leader therefore also
//! dials the new id, and waits for a complete handshake.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use super::{Action, Addresses, ensemble::of_server, is_same_server, server};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::NodeId,
    },
    core::node::Status,
};

/// The state of a transport's connection to one member id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connection {
    /// The id that is dialed.
    pub peer: NodeId,
    /// The address at which it is dialed.
    pub address: String,
    /// Whether the handshake has completed.
    pub is_established: bool,
    /// The id of the process that has answered the last attempt at `address`, if that is not
    /// `peer`. This is not authenticated.
    pub answered_by: Option<NodeId>,
}

/// The member ids that a server dials, and their addresses.
#[derive(Debug)]
pub(super) struct Dialer {
    /// The id of this server's member.
    id: NodeId,
    /// The configured addresses, including that of this server.
    given: Addresses,
    /// The new id (the *successor* of the old one) and the address of each server that has answered
    /// a dial of its old id, by server number. An entry is removed when that new id becomes a
    /// member.
    successors: SmallMap<u64, (NodeId, String)>,
    /// The ids that the transport has been told to dial.
    links: SmallMap<NodeId, PeerAddresses>,
}

/// The addresses of one peer.
#[derive(Debug)]
struct PeerAddresses {
    /// The result of [`Dialer::fallback_address`], which is usually from the configuration.
    given: String,
    /// The address in the replicated state.
    recorded: Option<String>,
    /// The time at which the current address was chosen.
    dialed_at: Duration,
    /// The last time at which the peer was a member or expected to become one.
    wanted_at: Duration,
}

impl Dialer {
    /// Dials the servers in `given` for the member `id`.
    pub(super) fn new(id: NodeId, given: Addresses, actions: &mut Vec<Action>) -> Self {
        let mut dialer = Self { id, given, successors: SmallMap::new(), links: SmallMap::new() };
        dialer.connect(BTreeSet::new(), &Addresses::new(), Duration::ZERO, actions);
        dialer
    }

    /// Dials all members, and the new ids of their servers.
    pub(super) fn update(
        &mut self,
        status: &Status,
        connections: &[Connection],
        recorded: &Addresses,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        self.find_successors(status, connections);
        let mut wanted = status.members.keys().copied().collect_set();
        wanted.extend(recorded.keys());
        wanted.extend(self.successors.values().map(|(successor, _)| successor));
        self.connect(wanted, recorded, now, actions);
        self.try_other_addresses(connections, now, actions);
    }

    /// Updates [`successors`](Self::successors) from the answers to the dials.
    fn find_successors(&mut self, status: &Status, connections: &[Connection]) {
        for connection in connections {
            if let Some(id) = connection.answered_by {
                if is_same_server(id, connection.peer) {
                    self.successors.insert(server(id), (id, connection.address.clone()));
                }
            }
        }

        // An answer is not authenticated, so a completed handshake with another id of the same
        // server overrules it.
        self.successors.retain(|_, (id, _)| {
            let has_rival = connections.iter().any(|other| {
                other.is_established && other.peer != *id && is_same_server(other.peer, *id)
            });
            !status.members.contains_key(id) && !has_rival
        });
    }

    /// Dials `wanted`, and the configured servers that have no id among them.
    fn connect(
        &mut self,
        mut wanted: BTreeSet<NodeId>,
        recorded: &Addresses,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        let servers = wanted.iter().chain([&self.id]).map(|member| server(*member)).collect_set();
        // The configuration names a server by its first member id, which is dialed only while no
        // current id of that server is known.
        wanted.extend(self.given.keys().filter(|id| !servers.contains(&server(**id))));
        wanted.remove(&self.id);

        for &id in &wanted {
            let Some(given) = self.fallback_address(id, recorded).cloned() else { continue };
            // A server may have recorded the address on which it listens, such as `0.0.0.0`.
            let recorded = recorded.get(&id).filter(|address| !is_wildcard(address)).cloned();
            let dialed_at = match self.links.get(&id) {
                Some(link) if link.recorded == recorded && link.given == given => link.dialed_at,
                _ => {
                    actions.push(Action::Dial(id, recorded.as_ref().unwrap_or(&given).clone()));
                    now
                }
            };
            self.links.insert(id, PeerAddresses { given, recorded, dialed_at, wanted_at: now });
        }

        // Stay connected to a removed member for a while, so that it learns of its removal. If its
        // server has a new id, the old member no longer runs, and is dropped at once.
        self.links.retain(|id, link| {
            let is_recent = now.saturating_sub(link.wanted_at) < REMOVAL_GRACE;
            let stays = wanted.contains(id) || (is_recent && !servers.contains(&server(*id)));
            if !stays {
                actions.push(Action::Disconnect(*id));
            }
            stays
        });
    }

    /// Returns the address of the server of `id`, preferably from the configuration.
    fn fallback_address<'a>(&'a self, id: NodeId, recorded: &'a Addresses) -> Option<&'a String> {
        let successor = self.successors.get(&server(id)).map(|(_, address)| address);
        let given = self.given.get(&id).or_else(|| of_server(&self.given, id));
        given.or_else(|| of_server(recorded, id)).or(successor)
    }

    /// Alternates between the given and the recorded address of each unreachable member, because
    /// either may be the more recent one.
    fn try_other_addresses(
        &mut self,
        connections: &[Connection],
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        for connection in connections.iter().filter(|connection| !connection.is_established) {
            let Some(link) = self.links.get_mut(&connection.peer) else { continue };
            let Some(recorded) = link.recorded.as_ref() else { continue };
            if now.saturating_sub(link.dialed_at) >= ADDRESS_TIMEOUT {
                link.dialed_at = now;
                let other = if connection.address == link.given { recorded } else { &link.given };
                actions.push(Action::Dial(connection.peer, other.clone()));
            }
        }
    }
}

/// Returns `true` if `address` is only for listening, and leads to no other machine.
pub fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

/// The time for which a member that is no longer listed stays connected.
const REMOVAL_GRACE: Duration = Duration::from_secs(60);
/// The time for which one address is tried. Connecting can take 2 s, after a backoff of 1 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    /// Updates `dialer` at the time `seconds`, and returns its actions. Server 2 is a member with
    /// the recorded `address`, or has been removed if that is `None`.
    fn connect(dialer: &mut Dialer, address: Option<&str>, seconds: u64) -> Vec<Action> {
        let mut recorded = Addresses::new();
        if let Some(address) = address {
            recorded.insert(id(2), address.to_owned());
        }
        let wanted = recorded.keys().copied().collect();
        let mut actions = Vec::new();
        dialer.connect(wanted, &recorded, Duration::from_secs(seconds), &mut actions);
        actions
    }

    #[test]
    fn a_member_is_dialed_at_each_new_address_and_until_a_minute_after_its_removal() {
        let mut dialer = Dialer::new(id(1), Addresses::new(), &mut Vec::new());
        assert_eq!(connect(&mut dialer, Some("a:1"), 0), [Action::Dial(id(2), "a:1".into())]);
        assert_eq!(connect(&mut dialer, Some("a:1"), 1), []);
        assert_eq!(connect(&mut dialer, Some("b:1"), 2), [Action::Dial(id(2), "b:1".into())]);
        // The server was last a member at second 2, so `REMOVAL_GRACE` ends at second 62.
        assert_eq!(connect(&mut dialer, None, 61), []);
        assert_eq!(connect(&mut dialer, None, 62), [Action::Disconnect(id(2))]);
        assert_eq!(connect(&mut dialer, None, 63), []);
    }
}
