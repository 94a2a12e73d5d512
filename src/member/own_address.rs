//! The addresses that an instance announces for itself (docs/design/instances.md, "Addresses").
//!
//! An instance whose `advertise` is a founder address claims it without a probe, because behind NAT
//! it may be unable to reach that address.
//!
//! Unless the option `advertise` names one, the announced addresses are the founder address that it
//! claims, the IP address that it listens on, and the source IP addresses of its probes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::{
    directory::{ALTERNATES_MAX, Location},
    peers::{Peers, Responder},
    settings::Settings,
};
use crate::base::{
    collections::{self, SmallMap},
    id::NodeId,
    mutant::Mutant,
};

/// What an instance has learned about its own addresses.
#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    /// The founder address at which this instance's probes reach itself.
    verified: Option<String>,
    /// The founder address that it had before its restart, and the time at which that claim ends.
    ///
    /// A founder that restarts at a new IP address cannot verify its name until DNS caches expire.
    /// It must not lose its vote to the instance that has its old IP address in the meantime.
    remembered: Option<(String, Duration)>,
    /// For each probed address, the source IP addresses of this instance's connection to it.
    source_ips: SmallMap<String, Vec<IpAddr>>,
}

impl OwnAddress {
    /// Returns the founder address that probes have shown to be this instance's.
    pub(super) fn founder(&self) -> Option<&String> {
        self.verified.as_ref()
    }

    /// Claims `founder` without proof for [`DNS_CACHE_MAX`], or drops such a claim if it is `None`.
    pub(super) fn remember(&mut self, founder: Option<String>, now: Duration) {
        self.remembered = founder.map(|address| (address, now + DNS_CACHE_MAX));
    }

    /// Drops a claim without proof if its address is no longer among the `founders`.
    pub(super) fn forget_unless_among(&mut self, founders: &BTreeSet<String>) {
        self.remembered.take_if(|(address, _)| !founders.contains(address));
    }

    /// Records the source address that the peer at `address` saw, and that of the local socket.
    /// They differ behind NAT or a proxy.
    pub(super) fn observe(&mut self, address: &str, seen: Option<IpAddr>, local: Option<IpAddr>) {
        // The peer sees no address if its application accepts streams without one.
        let seen = seen.filter(|ip| !ip.is_unspecified());
        // A dual-stack socket reports an IPv4 address in its IPv6 form.
        let ips = seen.into_iter().chain(local).map(|ip| ip.to_canonical());
        self.source_ips.insert(address.to_owned(), ips.collect());
    }

    /// Re-evaluates the claim to a founder address from the latest probes.
    pub(super) fn update(
        &mut self,
        settings: &Settings,
        founders: &BTreeSet<String>,
        peers: &Peers,
        id: Option<NodeId>,
        now: Duration,
    ) {
        self.verified = self.choose_founder(settings, founders, peers, id, now);

        if let Some((address, expires_at)) = &self.remembered {
            if now >= *expires_at || self.verified.as_ref() == Some(address) {
                self.remembered = None;
            }
        }

        // Forget the source IP addresses of connections to peers that no longer answer. While no
        // peer answers at all, they are kept, because they are all that this instance knows.
        if self.source_ips.keys().any(|address| peers.responders(address).next().is_some()) {
            self.source_ips.retain(|address, _| peers.responders(address).next().is_some());
        }
    }

    /// Returns the founder address to claim, among those that lead to this instance.
    ///
    /// A founder's member id is derived from its address, and that address is preferred. The next
    /// choice is the current claim, so that the claim does not change without need.
    fn choose_founder(
        &self,
        settings: &Settings,
        founders: &BTreeSet<String>,
        peers: &Peers,
        id: Option<NodeId>,
        now: Duration,
    ) -> Option<String> {
        for founder in founders {
            if peers.is_itself(founder) && Some(settings.founder_id(founder)) == id {
                return Some(founder.clone());
            }
        }
        if let Some(current) = self.verified.as_ref().filter(|own| founders.contains(*own)) {
            if may_still_lead_here(current, peers, now) || Mutant::KeepsVote.active() {
                return Some(current.clone());
            }
        }
        founders.iter().find(|founder| peers.is_itself(founder)).cloned()
    }

    /// Returns the location to announce, without the fields that describe the node.
    pub(super) fn location(
        &self,
        settings: &Settings,
        founders: &BTreeSet<String>,
        peers: &Peers,
    ) -> Location {
        let remembered = self.remembered.as_ref().map(|(address, _)| address);
        let founder = remembered.or(self.verified.as_ref()).cloned();
        if let Some(address) = &settings.advertise {
            return Location { founder, ..Location::at(address) };
        }

        // Peers know an instance without a founder address by its `address`. None is therefore
        // announced until this instance has found its founder address, or has probed them all.
        let is_undecided = founders.iter().any(|founder| peers.result(founder).is_none());
        if self.verified.is_none() && is_undecided {
            return Location { founder, ..Location::default() };
        }

        let mut addresses = Vec::new();
        // While an earlier claim is unconfirmed, DNS answers may be stale, so only IP addresses are
        // announced.
        if self.remembered.is_none() {
            addresses.extend(self.verified.clone());
        }
        for ip in self.ips(settings) {
            let address = SocketAddr::new(ip, settings.listen.port()).to_string();
            // There is room for one preferred address and `ALTERNATES_MAX` others.
            if !addresses.contains(&address) && addresses.len() <= ALTERNATES_MAX {
                addresses.push(address);
            }
        }

        let mut addresses = addresses.into_iter();
        // The receiver completes a bare port with the source address of the connection.
        let address = addresses.next().unwrap_or_else(|| format!(":{}", settings.listen.port()));
        Location { address, alternates: addresses.collect(), founder, ..Location::default() }
    }

    /// Returns the IP addresses at which this instance may be reachable, the most likely first.
    fn ips(&self, settings: &Settings) -> Vec<IpAddr> {
        let mut ips: Vec<IpAddr> = self.source_ips.values().flatten().copied().collect();
        // A sidecar proxy connects to its application from a loopback address, at which other
        // machines cannot reach this instance, so such addresses go last.
        collections::sort_by_key(&mut ips, IpAddr::is_loopback);
        let own = match settings.anchor {
            // With an anchor, the builder has replaced an unspecified address by that of the
            // default route.
            Some(anchor) => anchor.ip,
            None => settings.listen.ip(),
        };
        if !own.is_unspecified() {
            ips.insert(0, own);
        }
        ips
    }
}

/// Returns whether probes of `address` reach this instance, or have been failing only briefly. A
/// claim is thus kept while the name also leads to other instances, whereas a new claim needs a
/// name that leads only here (`is_itself`).
fn may_still_lead_here(address: &str, peers: &Peers, now: Duration) -> bool {
    let has_failed_briefly = peers.result(address).is_some_and(|result| {
        matches!(result.responder, Responder::None(_))
            && now < result.unchanged_since + PROBE_FAILURE_MAX
    });
    peers.includes_itself(address) || has_failed_briefly
}

/// The time for which a founder address is still claimed while probes of it fail, so that a short
/// outage of DNS moves no vote.
const PROBE_FAILURE_MAX: Duration = Duration::from_secs(10);
/// The time for which a name may still resolve to its old address: twice the default cache time of
/// CoreDNS.
pub(super) const DNS_CACHE_MAX: Duration = Duration::from_secs(60);
