//! The addresses that an instance probes and dials.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use super::{Action, Controller, LocalNode, NodeStart};
use crate::{
    id::NodeId,
    member::{
        anchor::Call,
        directory::Location,
        introduction::{Introduction, Stage},
        lifecycle::Lifecycle,
    },
    node::{Role, Status, bootstrap_check::search_interval},
};

/// The state of the transport.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    /// The members to which this instance has a working outgoing connection.
    pub(crate) connected: BTreeSet<NodeId>,
    /// The source of a connection since the last turn that was meant for another member.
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
    CallAnchor(Call),
}

impl Controller {
    /// Returns the reason why this member cannot send requests to the leader that it hears from.
    pub(super) fn unreachable_leader(&self) -> Option<String> {
        let status = self.status()?;
        // The status is a turn older than the links, so it may name a leader that has just stopped.
        let is_connected = |id: &NodeId| {
            self.links.connected.contains(id) || self.previously_connected.contains(id)
        };
        let is_unreachable = |id: &NodeId| *id != status.id && !is_connected(id);
        let leader = status.leader.filter(is_unreachable)?;
        let address = self.dialed.get(&leader).map_or("an unknown address", String::as_str);
        Some(format!(
            "cannot connect to the leader at {address}: check that this instance can resolve that \
             address and open connections to it"
        ))
    }

    /// Adds the probes and dials that are due. Returns whether any address is probed frequently.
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
                request.vacancy = Some(self.vacancy(&address));
                actions.push(Action::Transport(TransportAction::Probe(address, request.encode())));
            }
        }
        intervals.values().any(|interval| *interval <= SEARCH)
    }

    /// Returns the dials that are due.
    pub(in crate::member) fn update_dials(&mut self, now: Duration) -> Vec<TransportAction> {
        let mut actions = Vec::new();
        // A restarted node hears from its leader before its first status arrives. Without a
        // connection of its own, each of its replies would wait for up to a second.
        let is_known = |node: &&LocalNode| node.status.is_some() || node.start == NodeStart::Resume;
        let Some(own) = self.node.as_ref().filter(is_known).map(|node| node.id) else {
            return actions;
        };
        // A joining node does not know the members yet, and accepts any of them.
        let status = self.status().filter(|status| !status.members.is_empty());
        let wanted = status.map(|status| self.possible_members(status, now));
        self.directory.expire(|id| wanted.as_ref().is_none_or(|ids| ids.contains(&id)), now);

        let needed = self.needed_peers(now);
        let mut were_parked = std::mem::take(&mut self.parked);
        for (id, location) in self.directory.iter().filter(|(id, _)| *id != own) {
            if needed.as_ref().is_some_and(|needed| !needed.contains(&id)) {
                if were_parked.remove(&id).as_ref() != Some(&location.address) {
                    actions.push(TransportAction::Park(id, location.address.clone()));
                }
                self.dialed.remove(&id);
                self.parked.insert(id, location.address.clone());
                continue;
            }
            // A former member is followed to a new address, so that it learns of its removal.
            let is_wanted = wanted.as_ref().is_none_or(|ids| ids.contains(&id));
            if !is_wanted && !self.dialed.contains_key(&id) && !were_parked.contains_key(&id) {
                continue;
            }
            let verified = location.addresses().find(|address| self.peers.leads_to(address, id));
            let address = verified.unwrap_or(&location.address);
            if !self.peers.is_itself(address) && self.dialed.get(&id) != Some(address) {
                self.dialed.insert(id, address.clone());
                actions.push(TransportAction::Dial(id, address.clone()));
            }
        }
        were_parked.retain(|id, _| !self.dialed.contains_key(id));
        actions.extend(were_parked.into_keys().map(TransportAction::Disconnect));
        self.dialed.retain(|id, _| {
            let is_known = self.directory.get(*id).is_some();
            actions.extend((!is_known).then_some(TransportAction::Disconnect(*id)));
            is_known
        });
        actions
    }

    /// Returns the ids that are or may soon be members. The node's own list is not enough: after
    /// an absence it lacks the members that have joined since, and one of those may lead.
    fn possible_members(&self, status: &Status, now: Duration) -> BTreeSet<NodeId> {
        let contacts = self.peers.contacts().map(|contact| &contact.introduction);
        let entries =
            contacts.filter(|peer| peer.may_share(self.lineage())).flat_map(|peer| &peer.peers);
        let reported = entries.filter(|entry| entry.is_member).map(|entry| entry.id);
        let known = status.members.keys().copied().chain([status.id]);
        known.chain(self.applicants(now)).chain(reported).collect()
    }

    fn probe_intervals(&self) -> BTreeMap<String, Duration> {
        if let Lifecycle::Verifying(check) = &self.lifecycle {
            let mut addresses = check.addresses.clone();
            if self.anchor.is_some() {
                // A peer with a leader lets the member resume while the anchor is down.
                addresses.extend(self.directory.iter().map(|(_, known)| known.address.clone()));
            }
            return addresses.into_iter().map(|address| (address, SEARCH)).collect();
        }
        let others = self.directory.iter().filter(|(id, _)| Some(*id) != self.id());
        let others = others.filter(|(id, _)| !self.parked.contains_key(id));
        let addresses = others.flat_map(|(id, location)| self.addresses_to_try(id, location));
        let addresses = addresses.chain(self.recorded_addresses());
        let addresses: BTreeSet<&String> =
            self.founders().iter().chain(&self.settings.seeds).chain(addresses).collect();
        addresses
            .into_iter()
            .map(|address| (address.clone(), self.probe_interval(address)))
            .collect()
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

    fn probe_interval(&self, address: &String) -> Duration {
        // An instance that has not heard of any founders must assume that its seeds are.
        let founders = Some(self.founders()).filter(|founders| !founders.is_empty());
        let is_founder =
            self.anchor.is_none() && founders.unwrap_or(&self.settings.seeds).contains(address);
        let status = self.status().filter(|_| matches!(self.lifecycle, Lifecycle::Active));
        let Some(status) = status else {
            return if is_founder { FOUNDER_SEARCH } else { SEARCH };
        };
        // A connection outlives a change of its name, so an empty founder that has taken the name
        // over hears of this cluster only through a probe.
        let searches = is_founder && !self.settings.found_at_once;
        let settled = if searches && status.leader.is_none_or(|leader| leader == status.id) {
            search_interval(self.founders().len())
        } else {
            SETTLED
        };
        // An empty founder may start there at any time, and must hear from this member before it
        // bootstraps a second cluster.
        let vacant = if is_founder { FOUNDER_SEARCH } else { RETRY };
        let interval = |peer: &Introduction| {
            let is_member = peer.stage == Stage::Member && peer.may_share(self.lineage());
            let is_up =
                |id: &NodeId| self.links.connected.contains(id) || self.parked.contains_key(id);
            let member = peer.id.filter(|id| is_member && is_up(id));
            let Some(member) = member.filter(|_| status.leader.is_some()) else { return vacant };
            let is_voter = status.members.get(&member).is_some_and(|entry| entry.voter);
            let may_change = !status.synced.contains(&member) || (is_founder && !is_voter);
            if status.role == Role::Leader && may_change { RETRY } else { settled }
        };
        let is_own = self.peers.includes_itself(address)
            || self.settings.advertise.as_ref() == Some(address);
        let intervals = self.peers.responders(address).map(interval);
        intervals.chain(is_own.then_some(settled)).min().unwrap_or(vacant)
    }
}

/// The probe interval for a founder address that may have no live member.
const FOUNDER_SEARCH: Duration = Duration::from_millis(300);
/// The probe interval for other addresses while this instance joins, rescues or repairs.
const SEARCH: Duration = Duration::from_millis(500);
/// The probe interval for other addresses without a healthy member.
const RETRY: Duration = Duration::from_millis(1_500);
/// The probe interval for the address of a healthy member.
const SETTLED: Duration = Duration::from_secs(10);
