//! The choice of the addresses that an instance probes and dials, and of the probe intervals
//! (docs/design/instances.md, "Probes").
//!
//! A probe is one exchange, whereas a dialed address has a lasting connection, which carries the
//! frames of the node.
//!
//! An address other than a founder's is probed often only while a decision waits for the answer,
//! such as a join, a rescue or a promotion. News does not wait for these intervals: when a known
//! address changes, for example, the instance probes all addresses at once. The probes of the
//! leader are how learners hear of the peers that they park.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use super::{Action, Controller, NodeStart};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::NodeId,
    },
    core::node::{Role, Status, bootstrap_check::search_interval},
    member::{
        anchor::AnchorCall,
        directory::Location,
        introduction::{InstanceStage, Introduction},
        lifecycle::Lifecycle,
    },
};

/// The state of the transport.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    /// The members to which this instance has a working outgoing connection.
    pub(crate) connected: BTreeSet<NodeId>,
    /// The source of a connection that was meant for another member, if one has arrived since the
    /// last turn. Such a connection suggests that a cluster exists, and so delays a bootstrap.
    pub(crate) misdirected_from: Option<IpAddr>,
}

/// A request to the transport.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TransportAction {
    /// Send this request to every address of the name, and report each result with
    /// [`Controller::probe_finished`].
    Probe(String, Vec<u8>),
    /// Use this address for new connections to the member.
    Dial(NodeId, String),
    /// Close the connection to the member at this address, and drop all frames for it.
    Park(NodeId, String),
    /// Forget a member that is dialed or parked.
    Disconnect(NodeId),
    /// Make this call to the anchor, and report the result with [`Controller::anchor_replied`].
    CallAnchor(AnchorCall),
}

impl Controller {
    /// Returns the reason why this member cannot send requests to the leader that it hears from.
    pub(super) fn unreachable_leader(&self) -> Option<String> {
        let status = self.status()?;
        let leader = status.leader?;
        // The status is a turn older than the links, so it may name a leader that has just stopped.
        let is_connected =
            self.links.connected.contains(&leader) || self.previously_connected.contains(&leader);
        if leader == status.id || is_connected {
            return None;
        }

        let address = self.dialed.get(&leader).map_or("an unknown address", String::as_str);
        Some(format!(
            "cannot connect to the leader at {address}: check that this instance can resolve that \
             address and open connections to it"
        ))
    }

    /// Adds the probes and dials that are due. Returns whether any address is probed so frequently
    /// that the controller must not sleep.
    pub(super) fn update_links(&mut self, actions: &mut Vec<Action>, now: Duration) -> bool {
        if matches!(self.lifecycle, Lifecycle::Starting | Lifecycle::Stopped { .. }) {
            return false;
        }
        actions.extend(self.update_dials(now).into_iter().map(Action::Transport));
        self.announce_changes();

        let intervals = self.probe_intervals();
        let due = self.peers.start_probes(&intervals, now);
        self.next_probe_at = self.peers.next_due(&intervals);
        if !due.is_empty() {
            let mut request = self.introduction();
            for address in due {
                // If `address` is a founder address that no running member holds, this invites an
                // empty instance there to join as that founder. Otherwise the string is empty.
                request.vacancy = Some(self.vacancy(&address));
                actions.push(Action::Transport(TransportAction::Probe(address, request.encode())));
            }
        }
        intervals.values().any(|interval| *interval <= SEARCH_INTERVAL)
    }

    /// Returns the dials that are due.
    pub(in crate::member) fn update_dials(&mut self, now: Duration) -> Vec<TransportAction> {
        let mut actions = Vec::new();
        let Some(node) = &self.node else { return actions };
        // A new node is given its dials once it has reported a status. A restarted node gets them
        // at once, because it hears from its leader before that. Without a connection of its own,
        // each of its replies would travel back on the leader's connection, and so would wait for
        // up to a second, until the transport's next liveness probe.
        if node.status.is_none() && node.start != NodeStart::Resume {
            return actions;
        }
        let own_id = node.id;

        // A joining node does not know the members yet. `possible_members` is then `None`, which
        // stands for every entry of the directory.
        let status = self.status().filter(|status| !status.members.is_empty());
        let possible_members = status.map(|status| self.possible_members(status, now));
        self.directory
            .expire(|id| possible_members.as_ref().is_none_or(|ids| ids.contains(&id)), now);

        // `None` means that no peer is parked.
        let unparked = self.peers_to_connect(now);
        let mut were_parked = std::mem::take(&mut self.parked);
        for (id, location) in self.directory.iter().filter(|(id, _)| *id != own_id) {
            if unparked.as_ref().is_some_and(|unparked| !unparked.contains(&id)) {
                // The transport is told only of a newly parked peer, or a new address.
                if were_parked.remove(&id).as_ref() != Some(&location.address) {
                    actions.push(TransportAction::Park(id, location.address.clone()));
                }
                self.dialed.remove(&id);
                self.parked.insert(id, location.address.clone());
                continue;
            }

            // A former member that a probe has found down, at any time since `Duration::ZERO`, is
            // no longer dialed. With an anchor, every rolling update leaves such members behind,
            // and the transport would warn that each of them is unreachable.
            let is_former = self.is_former_anchored_member(id);
            if is_former && self.is_down(id, Duration::ZERO) {
                if self.dialed.remove(&id).is_some() {
                    actions.push(TransportAction::Disconnect(id));
                }
                continue;
            }

            // A former member that had a link is followed to a new address, and one that has come
            // back is dialed anew, so that they learn of their removal.
            let is_possible_member = possible_members.as_ref().is_none_or(|ids| ids.contains(&id));
            let had_link = self.dialed.contains_key(&id) || were_parked.contains_key(&id);
            let has_returned = is_former
                && self.introduction_of(id).is_some_and(|peer| peer.stage == InstanceStage::Member);
            if !is_possible_member && !had_link && !has_returned {
                continue;
            }
            // The first address at which a probe has reached the member is dialed, and its
            // preferred address only if there is none.
            let verified = location.addresses().find(|address| self.peers.leads_to(address, id));
            let address = verified.unwrap_or(&location.address);
            // The old address of a peer may be this instance's by now.
            if !self.peers.is_itself(address) && self.dialed.get(&id) != Some(address) {
                self.dialed.insert(id, address.clone());
                actions.push(TransportAction::Dial(id, address.clone()));
            }
        }

        // The transport forgets the peers that are neither parked nor dialed any longer.
        were_parked.retain(|id, _| !self.dialed.contains_key(id));
        actions.extend(were_parked.into_keys().map(TransportAction::Disconnect));
        self.dialed.retain(|id, _| {
            let is_known = self.directory.get(*id).is_some();
            if !is_known {
                actions.push(TransportAction::Disconnect(*id));
            }
            is_known
        });
        actions
    }

    /// Returns whether this instance has an anchor, and its current list of members lacks `id`.
    fn is_former_anchored_member(&self, id: NodeId) -> bool {
        let Some(status) = self.member_status() else { return false };
        // The list may be out of date unless this member knows a leader that is on it.
        let is_current = status.leader.is_some_and(|leader| status.members.contains_key(&leader));
        self.anchor.is_some() && is_current && !status.members.contains_key(&id)
    }

    /// Returns the ids that are or may soon be members. The node's own list is not enough: after
    /// an absence it lacks the members that have joined since, and one of those may lead.
    fn possible_members(&self, status: &Status, now: Duration) -> BTreeSet<NodeId> {
        let reported = self
            .peers
            .introductions()
            .filter(|peer| peer.may_share(self.lineage()))
            .flat_map(|peer| &peer.peers)
            .filter(|entry| entry.is_member)
            .map(|entry| entry.id);
        let known = status.members.keys().copied().chain([status.id]);
        known.chain(self.applicants(now)).chain(reported).collect_set()
    }

    /// Returns every address that this instance probes, with its interval.
    fn probe_intervals(&self) -> SmallMap<String, Duration> {
        if let Lifecycle::Verifying(check) = &self.lifecycle {
            let mut addresses = check.addresses.clone();
            if self.anchor.is_some() {
                // Besides its own former addresses, at which it looks for an original of its store,
                // the member probes all peers, including those that have joined in its absence. If
                // they have a quorum, it can start its node without a write to the anchor.
                addresses.extend(self.directory.iter().map(|(_, known)| known.address.clone()));
                addresses.extend(self.recorded_addresses().iter().cloned());
            }
            return addresses
                .into_iter()
                .map(|address| (address, SEARCH_INTERVAL))
                .collect_small_map();
        }

        let mut addresses = self.founders().iter().collect_set();
        // The configured founders may be outdated, and serve only to find the cluster.
        if self.status().is_none_or(|status| status.leader.is_none()) {
            addresses.extend(&self.settings.founders);
        }
        addresses.extend(&self.settings.seeds);
        addresses.extend(self.requested_voters().into_iter().flatten());
        for (id, location) in self.directory.iter() {
            if Some(id) != self.id() && !self.parked.contains_key(&id) {
                addresses.extend(self.addresses_to_try(id, location));
            }
        }
        addresses.extend(self.recorded_addresses());
        addresses
            .into_iter()
            .map(|address| (address.clone(), self.probe_interval(address)))
            .collect_small_map()
    }

    /// Returns the preferred address of a member, and its alternates if that does not lead to it.
    fn addresses_to_try<'a>(
        &self,
        id: NodeId,
        location: &'a Location,
    ) -> impl Iterator<Item = &'a String> + use<'a> {
        let preferred = &location.address;
        let has_failed =
            self.peers.result(preferred).is_some() && !self.peers.leads_to(preferred, id);
        location.addresses().take(if has_failed { usize::MAX } else { 1 })
    }

    /// Returns the probe interval of `address`. If the address leads to several processes, the
    /// shortest of their intervals applies.
    fn probe_interval(&self, address: &String) -> Duration {
        // A recovery, a handover or a new list of voters must be decided on recent answers.
        let is_requested = self.requested_voters().is_some_and(|list| list.contains(address));
        if self.report.needs_fresh_probes || is_requested {
            return SEARCH_INTERVAL;
        }
        let is_founder = self.may_be_founder_address(address);
        let status = match self.status() {
            Some(status) if matches!(self.lifecycle, Lifecycle::Active) => status,
            _ => return if is_founder { FOUNDER_SEARCH_INTERVAL } else { SEARCH_INTERVAL },
        };

        // A connection stays open when its host name moves to another process, so an empty founder
        // that has taken the name over hears of this cluster only through a probe. The leader, or
        // every member while there is none, must send a probe within the time for which an empty
        // founder listens before it bootstraps. With `found_at_once`, there is no such period.
        let watches_founder = is_founder && !self.settings.found_at_once;
        let healthy_interval =
            if watches_founder && status.leader.is_none_or(|leader| leader == status.id) {
                search_interval(self.founders().len())
            } else {
                SETTLED_INTERVAL
            };
        // This interval is for an address without a running member. At a founder address, an empty
        // founder may start at any time, and must hear from this member before it bootstraps a
        // second cluster.
        let vacant_interval = if is_founder { FOUNDER_SEARCH_INTERVAL } else { RETRY_INTERVAL };

        let shortest = self
            .peers
            .responders(address)
            .map(|peer| match self.running_member_id(peer) {
                Some(id) if status.leader.is_some() => {
                    // The leader needs recent answers from a member that it may soon remove or
                    // promote.
                    let is_voter = status.members.get(&id).is_some_and(|entry| entry.voter);
                    let may_change = !status.synced.contains(&id) || (is_founder && !is_voter);
                    if status.role == Role::Leader && may_change {
                        RETRY_INTERVAL
                    } else {
                        healthy_interval
                    }
                }
                _ => vacant_interval,
            })
            .min();
        // An address of this instance has no responder, but is not vacant.
        let is_own = self.peers.includes_itself(address)
            || self.settings.advertise.as_ref() == Some(address);
        match shortest {
            Some(interval) if is_own => interval.min(healthy_interval),
            Some(interval) => interval,
            None if is_own => healthy_interval,
            None => vacant_interval,
        }
    }

    /// Returns whether an empty founder could start at `address`.
    fn may_be_founder_address(&self, address: &str) -> bool {
        if self.anchor.is_some() {
            return false;
        }
        // An instance that has not heard of any founders must assume that its seeds are founders.
        if self.founders().is_empty() {
            return self.settings.seeds.contains(address);
        }
        self.founders().contains(address)
    }

    /// Returns the id of `peer`, if it is a member of this cluster that is connected or parked.
    fn running_member_id(&self, peer: &Introduction) -> Option<NodeId> {
        let id = peer.id?;
        let is_member = peer.stage == InstanceStage::Member && peer.may_share(self.lineage());
        let is_up = self.links.connected.contains(&id) || self.parked.contains_key(&id);
        if is_member && is_up { Some(id) } else { None }
    }
}

/// The probe interval for a founder address that may have no live member. An empty founder there
/// listens for only 3 s before it bootstraps.
const FOUNDER_SEARCH_INTERVAL: Duration = Duration::from_millis(300);
/// The probe interval for other addresses while this instance joins, rescues or repairs.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The probe interval for other addresses without a healthy member.
const RETRY_INTERVAL: Duration = Duration::from_millis(1_500);
/// The probe interval for the address of a healthy member.
const SETTLED_INTERVAL: Duration = Duration::from_secs(10);
