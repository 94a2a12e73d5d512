//! The configuration of a numbered server, and that of its member.
//!
//! *Ensemble* is ZooKeeper's word for the servers of a cluster, and an *observer* is one that is
//! configured not to vote.

use std::collections::{BTreeMap, BTreeSet};

use super::{Role, configure, is_same_server};
use crate::{
    base::{
        config::{Config, ConfigBuilder},
        id::{ClusterId, NodeId},
    },
    core::node::Status,
};

/// The `host:port` of each member or server.
pub type Addresses = BTreeMap<NodeId, String>;

/// One server's configuration of the cluster. Each server is named by its first member id.
#[derive(Clone, Debug)]
pub struct Ensemble {
    /// This server.
    pub server: NodeId,
    /// Whether this server listens for other servers.
    pub has_peer_address: bool,
    /// The addresses of all configured servers, including this one.
    pub addresses: Addresses,
    /// The servers that are listed as voters. They are also the founders.
    pub voters: BTreeSet<NodeId>,
    /// The servers that are listed as observers.
    pub observers: BTreeSet<NodeId>,
    /// The servers of a running cluster, if this one is told to join it.
    pub join: Option<BTreeSet<NodeId>>,
    /// Whether this server gives up its store after its removal, and waits to be added again.
    pub rejoins_after_removal: bool,
}

impl Ensemble {
    /// Returns the configuration of the member `id`. `has_state` is whether its store has data.
    pub fn member_config(
        &self,
        cluster: ClusterId,
        id: NodeId,
        role: Role,
        has_state: bool,
    ) -> ConfigBuilder {
        // The founders matter only until the bootstrap is complete. But `Config::founding` requires
        // that they include `id`, so a member that has data and is not listed as a voter is named
        // as the only founder. So is a server for which no voters are listed.
        let is_sole_founder = self.voters.is_empty() || (has_state && !self.voters.contains(&id));
        let config = match role {
            Role::Joiner => Config::joining(cluster, id),
            Role::Founder if is_sole_founder => Config::founding(cluster, id, [id]),
            Role::Founder => Config::founding(cluster, id, self.voters.iter().copied()),
        };

        // The node is told the servers that should vote (`configured`), and their number.
        let mut configured = self.voters.clone();
        let mut voter_count = configured.len();
        if role == Role::Founder && has_state {
            // The store may be a restored backup, whose member is a voter even if not listed. A
            // restored cluster serves only once it has a majority of `voter_count`, or two restores
            // would cause split brain. The servers that this one was told to join therefore count
            // as voters too.
            configured.extend(self.join.iter().flatten().filter(|id| !self.is_observer(**id)));
            let is_listed = configured.iter().any(|other| is_same_server(*other, id));
            voter_count = configured.len();
            // This member counts even if it is not listed. If nothing is listed, the count stays 0,
            // which means unknown.
            if !is_listed && !configured.is_empty() {
                voter_count += 1;
            }
            // The node warns if the actual voters differ from `configured`. A list of servers to
            // join need not name the joining server itself, so that omission must not count.
            if self.join.is_some() && !is_listed {
                configured.insert(id);
            }
        }
        // `configure` marks the member as that of a numbered server.
        configure(config.configured_voters(voter_count).configured_members(configured))
    }

    pub(super) fn is_observer(&self, id: NodeId) -> bool {
        self.observers.iter().any(|observer| is_same_server(*observer, id))
    }

    pub(super) fn has_other_servers(&self) -> bool {
        self.addresses.keys().any(|id| *id != self.server)
    }
}

/// Returns the addresses to write to the replicated state, which currently has `recorded`.
///
/// A member gets the `configured` address of its server. Without one, a member that has no recorded
/// address inherits that of the member that it has replaced.
pub fn published_addresses<T: Clone>(
    status: &Status,
    configured: &BTreeMap<NodeId, T>,
    recorded: &BTreeMap<NodeId, T>,
) -> BTreeMap<NodeId, T> {
    let mut published = BTreeMap::new();
    for &id in status.members.keys() {
        let mut address = configured.get(&id).or_else(|| of_server(configured, id));
        // A member that is left out of the result keeps its recorded address.
        if address.is_none() && !recorded.contains_key(&id) {
            address = of_server(recorded, id);
        }
        if let Some(address) = address {
            published.insert(id, address.clone());
        }
    }
    published
}

/// Returns the first entry whose key belongs to the same server as `id`.
pub(super) fn of_server<T>(entries: &BTreeMap<NodeId, T>, id: NodeId) -> Option<&T> {
    entries.iter().find(|(other, _)| is_same_server(**other, id)).map(|(_, entry)| entry)
}
