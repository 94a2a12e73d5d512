//! Addressing by server number, for a transport that does not follow changes of member ids
//! (docs/design/identity.md, "Servers that lose their store").
//!
//! A frame names member ids, and travels between *addresses*. An address is the name that the
//! transport has for a member: its server's number, or else its id. [`Addressing`] translates
//! between the two. `admission::numbered` finds out which id a server has now. A server's new id is
//! the *successor* of its old one.

#[cfg(feature = "driver")]
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

#[cfg(feature = "driver")]
use crate::{
    base::mutant::Mutant,
    core::{node::Restored, wire::Pin},
};
use crate::{
    base::{config::Config, id::NodeId},
    core::node::{Ended, Node, cluster::membership::Membership},
};

/// The rule by which the transport names members. By default, it uses their ids.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core::node) struct Addressing {
    /// The modulus that turns a member id into a server number, if the transport uses numbers.
    modulus: Option<NonZeroU64>,
    /// The number of this server, if the transport uses numbers.
    own: Option<NodeId>,
}

impl Addressing {
    pub(in crate::core::node) fn new(config: &Config) -> Self {
        if !config.addresses_by_number {
            return Self::default();
        }
        let by_number = Self { modulus: config.id_modulus, own: None };
        Self { own: Some(by_number.address_of(config.id)), ..by_number }
    }

    /// Returns the address for a frame to `id`, or `None` if that is another id of this server, to
    /// which nothing can be sent.
    pub(in crate::core::node) fn route(self, id: NodeId) -> Option<NodeId> {
        let address = self.address_of(id);
        if self.own == Some(address) { None } else { Some(address) }
    }

    /// Returns the name that the transport has for a member.
    pub(in crate::core::node) fn address_of(self, id: NodeId) -> NodeId {
        let Some(modulus) = self.modulus else { return id };
        // An id cannot be 0, so server 0 has no address other than its id.
        NodeId::new(id.as_u64() % modulus).unwrap_or(id)
    }

    /// Returns the members that the transport knows as `address`, or else `address` itself.
    pub(in crate::core::node) fn ids_at(
        self,
        address: NodeId,
        membership: &Membership,
    ) -> Vec<NodeId> {
        let members = membership.members.keys().copied();
        let ids: Vec<NodeId> = members.filter(|id| self.address_of(*id) == address).collect();
        if ids.is_empty() { vec![address] } else { ids }
    }

    pub(in crate::core::node) fn is_numbered(self) -> bool {
        self.modulus.is_some()
    }
}

impl Ended {
    /// Returns whether the cluster has rejected this member's id, so that it may accept the same
    /// server under another one. This is meaningful only for a member without data.
    pub(crate) fn rejects_id(&self) -> bool {
        // A wiped member that joins may notice its loss first from a heartbeat whose commit index
        // is beyond its log, which stops it with `Consensus`.
        matches!(self, Self::Wiped { .. } | Self::Removed { .. } | Self::Consensus { .. })
    }
}

impl Node {
    /// Returns the name that the transport has for a member.
    #[cfg(feature = "driver")]
    pub(crate) fn address_of(&self, id: NodeId) -> NodeId {
        self.addressing.address_of(id)
    }

    /// Returns the members that the transport knows as `address`, or else `address` itself.
    pub(crate) fn ids_at(&self, address: NodeId) -> Vec<NodeId> {
        self.addressing.ids_at(address, &self.membership)
    }

    /// Returns whether the host replaces this node with one that has a new id, after `ended`.
    pub(crate) fn rejoins_after(&self, ended: &Ended) -> bool {
        self.is_numbered() && !self.has_state() && ended.rejects_id()
    }

    pub(super) fn is_numbered(&self) -> bool {
        self.addressing.is_numbered()
    }
}

#[cfg(feature = "driver")]
impl Node {
    /// Returns the ids that have recently answered at their addresses with a probe, a frame that
    /// describes its sender.
    ///
    /// A probe does not show that its sender has the store of a member, and any frame may be a late
    /// copy. A member must therefore also have acknowledged the latest change of the membership,
    /// which a replaced id cannot have done if that change has added its successor.
    pub(crate) fn answering(&self) -> BTreeSet<NodeId> {
        let cx = self.admission_context();
        let mut ids = self.admission.recent_answers(&cx);
        ids.retain(|&id| {
            // An id that was never a member cannot have acknowledged a change, so its probe must
            // suffice.
            cx.is_outsider(id) || (self.is_responsive(id) && self.has_latest_change(id))
        });
        ids
    }

    fn has_latest_change(&self, member: NodeId) -> bool {
        self.consensus.has_latest_change(member) || Mutant::LateCopyBelieved.active()
    }

    /// Returns each unresponsive member whose server answers with another id, with that id.
    pub(crate) fn successors(&self) -> BTreeMap<NodeId, NodeId> {
        let mut successors = BTreeMap::new();
        // This member may itself be the successor of an earlier id of its server.
        for new in self.answering().into_iter().chain([self.config.id]) {
            for old in self.ids_at(self.address_of(new)) {
                if old != new && !self.is_responsive(old) {
                    successors.insert(old, new);
                }
            }
        }
        successors
    }

    /// Returns the state for an empty joining node that replaces this one on the same open store.
    ///
    /// A new boot would tell the new node's requests from the old node's. The boot can stay the
    /// same here, because no request of a node without state can have reached a log.
    pub(crate) fn restored_as_joiner(&self) -> Restored {
        let own = self.admission.incarnation();
        let mut restored = Restored::new(own.store, own.boot);
        restored.local = Some(self.admission.local_record_of_joiner());
        restored
    }

    /// Returns whether a write has been issued and is not durable yet.
    pub(crate) fn is_writing(&self) -> bool {
        self.disk.writes_in_flight() > 0
    }
}

#[cfg(feature = "driver")]
impl Restored {
    /// Returns whether a process with a cluster's data has contacted this store while it was empty.
    /// The store then never bootstraps a cluster.
    pub(crate) fn has_met_cluster(&self) -> bool {
        self.local_record().is_some_and(|local_record| local_record.has_met_cluster)
    }

    /// Returns the member id that this store last had, or `None` if that was a founder's or is not
    /// recorded.
    pub(crate) fn joined_as(&self) -> Option<NodeId> {
        let local_record = self.local_record()?;
        if local_record.founder {
            return None;
        }
        // The pins in the store's local record name the store of each known member, including this
        // one.
        let pins = Pin::decode_all(local_record.pins).ok()?;
        pins.into_iter().find(|pin| pin.incarnation.store == self.store).map(|pin| pin.node)
    }
}

/// Returns whether `id` is not the first member id of its server.
///
/// The first id is the server's number, except that server 0 starts with the id `modulus`. Later
/// ids add at least twice the modulus to the number.
pub(crate) fn is_replacement(id: NodeId, modulus: NonZeroU64) -> bool {
    id.as_u64() / modulus >= 2
}

/// Returns the *marker*, an id that holds the place of the server of `id` when it is added as an
/// observer, a learner that must not be promoted. Returns `None` if that id would be out of range.
///
/// A server whose marker is a member or a removed id is not promoted automatically, even if a
/// configuration lists that server as a voter. The server's real id later replaces the marker,
/// which then stays among the removed ids. Those are replicated for good, so the marker outlasts
/// restarts and changes of the leader.
pub(crate) fn observer_marker(id: NodeId, modulus: NonZeroU64) -> Option<NodeId> {
    let number = id.as_u64() % modulus;
    NodeId::new(modulus.get().checked_mul(MARKER_FACTOR)?.checked_add(number)?)
}

/// The multiple of the modulus in a marker id. It is above the multiples in the ids that servers
/// take, which are the 9,000 from 2 to 9,001 (`FACTORS` in `driver::numbered`). With the modulus of
/// 10^12, it keeps a marker below 2^53, so that JSON parsers do not round it.
const MARKER_FACTOR: u64 = 9_005;
