//! The results of probing addresses, and the latest introduction of each instance.
//!
//! Each socket address of a name is probed, and their results are combined into one
//! [`ProbeResult`]. A process is identified by its nonce, because an empty instance has no member
//! id, and one that runs on a copied store has the id of the original.

use std::{net::SocketAddr, time::Duration};

use super::introduction::{InstanceStage, Introduction};
use crate::{
    base::{
        collections::{self, CollectOrdered, SmallMap, SmallMapExt},
        id::{Lineage, NodeId},
    },
    core::node::bootstrap_check::RECENT,
    transport::tcp::ProbeError,
};

/// The error of a probe that a process has answered before it has read its data directory.
pub(super) const STILL_STARTING: &str = "it is still starting";

/// The schedule and the results of an instance's probes.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The state of each address that is probed.
    probes: SmallMap<String, Probe>,
    /// The other processes that were heard from, by their nonces.
    contacts: SmallMap<u64, Contact>,
}

/// The latest introduction of another instance, from a probe in either direction.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) heard_at: Duration,
    pub(super) introduction: Introduction,
}

/// The outcome of the latest probes of an address, at all socket addresses of its name.
#[derive(Debug)]
pub(super) struct ProbeResult {
    pub(super) responder: Responder,
    /// The time at which this result arrived.
    pub(super) received_at: Duration,
    /// The time at which the address had last been probed when this result arrived.
    pub(super) sent_at: Duration,
    /// The time of the first of the consecutive probes that had this responder.
    pub(super) unchanged_since: Duration,
}

/// The process that has answered a probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Responder {
    /// The address leads to this instance.
    Itself,
    /// The address leads to the process with this nonce.
    Peer(u64),
    /// The address is a name with socket addresses that lead to different processes.
    Several,
    /// No process has answered with an introduction.
    None(ProbeError),
}

impl Responder {
    fn has_answered(&self) -> bool {
        !matches!(self, Self::None(_))
    }

    /// Returns whether both are the same process, or both are failures of any kind.
    fn is_same_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::None(_), Self::None(_)) => true,
            _ => self == other,
        }
    }
}

/// The schedule and the results of the probes of one address.
#[derive(Debug, Default)]
struct Probe {
    /// The time from which the interval to the next probe counts, or `None` if that is due at once.
    interval_from: Option<Duration>,
    /// The time at which the last probe was sent.
    sent_at: Duration,
    /// While a probe is in flight, the time at which it is considered lost.
    deadline: Option<Duration>,
    /// The latest responder at each socket address of the name, or `None` before its first result.
    /// The key is `None` if there is no socket address, as after a failed lookup.
    sockets: SmallMap<Option<SocketAddr>, Option<Responder>>,
    /// The combination of those results.
    result: Option<ProbeResult>,
}

impl Probe {
    /// Returns the responders at those socket addresses that have answered.
    fn responders(&self) -> impl Iterator<Item = &Responder> {
        self.sockets.values().flatten().filter(|responder| responder.has_answered())
    }

    /// Returns whether each socket address has had a result.
    fn is_complete(&self) -> bool {
        !self.sockets.is_empty() && self.sockets.values().all(Option::is_some)
    }

    /// Returns the responder of the whole name after the result `latest` at one socket address, or
    /// `None` if that result says nothing new about the name.
    fn combine(&self, latest: Responder) -> Option<Responder> {
        let mut responders = self.responders();
        let Some(first) = responders.next() else {
            // The name is silent only once all its socket addresses have failed.
            return if self.is_complete() { Some(latest) } else { None };
        };
        let combined =
            if responders.all(|other| other == first) { first.clone() } else { Responder::Several };

        // A failure at one socket address must not make an earlier answer at another look recent.
        let is_new = self.result.as_ref().is_none_or(|result| result.responder != combined);
        if is_new || latest.has_answered() { Some(combined) } else { None }
    }
}

impl Peers {
    /// Returns the addresses that are due, and marks them as in flight.
    ///
    /// `intervals` has every address of interest. All others are forgotten.
    pub(super) fn start_probes(
        &mut self,
        intervals: &SmallMap<String, Duration>,
        now: Duration,
    ) -> Vec<String> {
        self.probes.retain(|address, _| intervals.contains_key(address));
        self.contacts.retain(|_, contact| now.saturating_sub(contact.heard_at) < CONTACT_RETENTION);

        let mut in_flight = 0;
        let mut due = Vec::new();
        for (address, interval) in intervals {
            let probe = self.probes.get(address);
            let due_at = probe.and_then(|last| last.interval_from).map(|at| at + *interval);
            if probe.and_then(|last| last.deadline).is_some_and(|deadline| now < deadline) {
                in_flight += 1;
            } else if due_at.is_none_or(|at| at <= now) {
                due.push((due_at, address));
            }
        }

        // The most overdue go first, so that unreachable addresses cannot starve the others.
        collections::sort(&mut due);
        due.truncate(IN_FLIGHT_MAX.saturating_sub(in_flight));
        for (_, address) in &due {
            let probe = self.probes.entry((*address).clone()).or_default();
            probe.interval_from = Some(now);
            probe.sent_at = now;
            probe.deadline = Some(now + PROBE_TIMEOUT);
        }
        due.into_iter().map(|(_, address)| address.clone()).collect()
    }

    /// Returns the earliest time at which one of the addresses in `intervals` is due.
    pub(super) fn next_due(&self, intervals: &SmallMap<String, Duration>) -> Duration {
        let mut earliest = Duration::MAX;
        for (address, interval) in intervals {
            let Some(probe) = self.probes.get(address) else { continue };
            // A probe in flight needs no timer, because its result wakes the controller. If the
            // transport has dropped the probe, a periodic turn repeats it after its deadline.
            if probe.deadline.is_some() {
                continue;
            }
            if let Some(interval_from) = probe.interval_from {
                earliest = earliest.min(interval_from + *interval);
            }
        }
        earliest
    }

    /// Makes all addresses due. One with a probe in flight is probed again afterwards.
    pub(super) fn make_all_due(&mut self) {
        for probe in self.probes.values_mut() {
            probe.interval_from = None;
        }
    }

    /// Makes one address due. If a probe of it is in flight, it is probed again afterwards.
    pub(super) fn make_due(&mut self, address: &str) {
        if let Some(probe) = self.probes.get_mut(address) {
            probe.interval_from = None;
        }
    }

    /// Ends a probe without recording its result, which is outdated if the name no longer resolves
    /// to the probed socket address.
    pub(super) fn end_probe(&mut self, address: &str) {
        if let Some(probe) = self.probes.get_mut(address) {
            probe.deadline = None;
        }
    }

    /// Records the responder at `socket`, which is one of the `sockets` of `address`.
    pub(super) fn record_probe(
        &mut self,
        address: &str,
        sockets: &[Option<SocketAddr>],
        socket: Option<SocketAddr>,
        responder: Responder,
        now: Duration,
    ) {
        let probe = self.probes.entry(address.to_owned()).or_default();
        probe.deadline = None;

        // Results are kept only for the socket addresses to which the name still resolves.
        let mut earlier = std::mem::take(&mut probe.sockets);
        probe.sockets =
            sockets.iter().map(|key| (*key, earlier.remove(key).flatten())).collect_small_map();
        probe.sockets.insert(socket, Some(responder.clone()));

        let Some(responder) = probe.combine(responder) else { return };
        let unchanged_since = match &probe.result {
            Some(last) if last.responder.is_same_as(&responder) => last.unchanged_since,
            _ => now,
        };
        probe.result = Some(ProbeResult {
            responder,
            received_at: now,
            sent_at: probe.sent_at,
            unchanged_since,
        });
    }

    /// Stores an introduction, in place of any earlier one of the same process or member.
    pub(super) fn record_contact(&mut self, introduction: Introduction, now: Duration) {
        if introduction.id.is_some() {
            // An earlier entry is of the same member only if its lineage may be the same too,
            // because two clusters with the same founders use the same ids.
            self.contacts.retain(|_, contact| {
                let known = &contact.introduction;
                known.id != introduction.id || !known.may_share(introduction.lineage)
            });
        }
        if self.contacts.len() < CONTACTS_MAX || self.contacts.contains_key(&introduction.nonce) {
            self.contacts.insert(introduction.nonce, Contact { heard_at: now, introduction });
        }
    }

    pub(super) fn forget_cluster(&mut self, lineage: Lineage) {
        self.contacts.retain(|_, contact| contact.introduction.lineage != Some(lineage));
    }

    /// Returns the latest result of the probes of `address`.
    pub(super) fn result(&self, address: &str) -> Option<&ProbeResult> {
        self.probes.get(address)?.result.as_ref()
    }

    /// Returns whether each socket address of `address` has had a result.
    pub(super) fn is_complete(&self, address: &str) -> bool {
        self.probes.get(address).is_some_and(Probe::is_complete)
    }

    /// Returns the error of a probe that has found a running process at `address`, but no
    /// introduction. That process may have data: it is still starting, or fails authentication.
    pub(super) fn running_process_error(&self, address: &str) -> Option<&ProbeError> {
        self.probes.get(address)?.sockets.values().find_map(|responder| match responder {
            Some(Responder::None(error)) if error.is_running => Some(error),
            _ => None,
        })
    }

    /// Returns whether a process of this cluster at `address` has answered its latest probe, but
    /// has not read its data directory yet.
    pub(super) fn is_starting(&self, address: &str) -> bool {
        let Some(probe) = self.probes.get(address) else { return false };
        probe.sockets.values().any(|responder| {
            matches!(responder, Some(Responder::None(error)) if error.why == STILL_STARTING)
        })
    }

    /// Returns whether `address` is silent, or has a silent socket address that could be another
    /// machine's.
    pub(super) fn has_silent_socket(&self, address: &str) -> bool {
        let Some(probe) = self.probes.get(address) else { return true };
        if probe.responders().next().is_none() {
            return true;
        }
        // A silent loopback address cannot hide another machine, as when `localhost` has two
        // addresses.
        probe.sockets.iter().any(|(socket, responder)| {
            matches!(responder, Some(Responder::None(_)))
                && socket.is_none_or(|socket| !socket.ip().is_loopback())
        })
    }

    /// Returns the socket addresses to which `address` has last resolved.
    pub(super) fn sockets(&self, address: &str) -> impl Iterator<Item = SocketAddr> {
        self.probes
            .get(address)
            .into_iter()
            .flat_map(|probe| probe.sockets.keys())
            .flatten()
            .copied()
    }

    /// Returns the socket addresses of `address` at which an instance has responded.
    pub(super) fn answering_sockets(&self, address: &str) -> Vec<SocketAddr> {
        let Some(probe) = self.probes.get(address) else { return Vec::new() };
        probe
            .sockets
            .iter()
            .filter(|(_, responder)| responder.as_ref().is_some_and(Responder::has_answered))
            .filter_map(|(socket, _)| *socket)
            .collect()
    }

    /// Returns whether any socket address of `address` leads to this instance.
    pub(super) fn includes_itself(&self, address: &str) -> bool {
        let Some(probe) = self.probes.get(address) else { return false };
        probe.responders().any(|responder| *responder == Responder::Itself)
    }

    /// Returns the other instances that have responded at any socket address of `address`.
    pub(super) fn responders(&self, address: &str) -> impl Iterator<Item = &Introduction> {
        let responders = self.probes.get(address).into_iter().flat_map(Probe::responders);
        responders.filter_map(|responder| self.introduction(responder))
    }

    /// Returns whether the latest probes of `address` reached only this instance.
    pub(super) fn is_itself(&self, address: &str) -> bool {
        self.result(address).is_some_and(|result| result.responder == Responder::Itself)
    }

    /// Returns the other instance that answered the latest probes of `address`, if only one did.
    pub(super) fn responder(&self, address: &str) -> Option<&Introduction> {
        self.introduction(&self.result(address)?.responder)
    }

    fn introduction(&self, responder: &Responder) -> Option<&Introduction> {
        match responder {
            Responder::Peer(nonce) => Some(&self.contacts.get(nonce)?.introduction),
            Responder::Itself | Responder::Several | Responder::None(_) => None,
        }
    }

    /// Returns whether the latest probes of `address` reached only the member `id`.
    pub(super) fn leads_to(&self, address: &str, id: NodeId) -> bool {
        self.responder(address).is_some_and(|peer| peer.id == Some(id))
    }

    pub(super) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.contacts.values()
    }

    /// Returns the latest introduction of each instance that is still remembered.
    pub(super) fn introductions(&self) -> impl Iterator<Item = &Introduction> {
        self.contacts().map(|contact| &contact.introduction)
    }

    /// Returns the instances that were heard from at or after `since`.
    pub(super) fn heard_since(&self, since: Duration) -> impl Iterator<Item = &Introduction> {
        self.contacts()
            .filter(move |contact| contact.heard_at >= since)
            .map(|contact| &contact.introduction)
    }

    /// Returns the instances in `stage` that were heard from within the last few seconds
    /// (`RECENT`).
    pub(super) fn recent(
        &self,
        stage: InstanceStage,
        now: Duration,
    ) -> impl Iterator<Item = &Introduction> {
        self.heard_since(now.saturating_sub(RECENT)).filter(move |peer| peer.stage == stage)
    }
}

/// The time for which an introduction is kept. It is longer than the slowest probe interval.
const CONTACT_RETENTION: Duration = Duration::from_secs(15);
/// The number of introductions that are kept, which bounds the memory that other processes can
/// occupy by probing this instance.
const CONTACTS_MAX: usize = 512;
/// The time after which a probe counts as lost. The transport reports every result sooner, unless
/// it had to drop the probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of addresses that are probed at a time. It is below the transport's limit.
const IN_FLIGHT_MAX: usize = 60;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Lineage;

    /// Returns the time that is `seconds` after the start.
    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn silent() -> Responder {
        Responder::None(ProbeError::silent("refused"))
    }

    #[test]
    fn the_number_of_probes_in_flight_is_limited() {
        // There are more addresses than `IN_FLIGHT_MAX`, and each is due once per second.
        let intervals = (0..99).map(|port| (format!("a:{port}"), at(1))).collect();
        let mut peers = Peers::default();
        let first = peers.start_probes(&intervals, at(0));
        assert_eq!(first.len(), IN_FLIGHT_MAX);
        peers.end_probe(&first[0]);
        assert_eq!(peers.start_probes(&intervals, at(1)).len(), 1);
    }

    #[test]
    fn a_failure_at_one_socket_does_not_refresh_the_answer_at_another() {
        // The name `a:1` has two socket addresses. The first answers, and `other` is silent.
        for (other, is_suspicious) in [("10.0.0.2:1", true), ("[::1]:1", false)] {
            let sockets = ["10.0.0.1:1", other].map(|socket| socket.parse().ok());
            let mut peers = Peers::default();
            peers.record_probe("a:1", &sockets, sockets[0], Responder::Itself, at(1));
            peers.record_probe("a:1", &sockets, sockets[1], silent(), at(2));
            assert_eq!(peers.result("a:1").unwrap().received_at, at(1));
            // Only an address of another machine could hide a member.
            assert_eq!(peers.has_silent_socket("a:1"), is_suspicious);

            // The name no longer resolves to the address that has answered.
            peers.record_probe("a:1", &sockets[1..], sockets[1], silent(), at(3));
            assert!(peers.has_silent_socket("a:1"));
        }
    }

    #[test]
    fn an_introduction_replaces_that_of_the_same_id_only_within_a_cluster() {
        let mut peers = Peers::default();
        // All three processes have the member id 1. `byte` selects the lineage, so process 3
        // replaces process 1, and process 2 belongs to another cluster.
        for (nonce, byte) in [(1, 1), (2, 2), (3, 1)] {
            let lineage = Some(Lineage::from_bytes([byte; 16]));
            let peer =
                Introduction { nonce, id: NodeId::new(1), lineage, ..Introduction::default() };
            peers.record_contact(peer, at(0));
        }
        assert_eq!(Vec::from_iter(peers.introductions().map(|peer| peer.nonce)), [2, 3]);
    }
}
