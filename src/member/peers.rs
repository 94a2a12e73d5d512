//! The results of probing addresses, and the latest introduction of each instance.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use super::introduction::{Introduction, Stage};
use crate::{id::NodeId, node::bootstrap_check::RECENT, tcp::ProbeError};

#[derive(Debug, Default)]
pub(super) struct Peers {
    probes: BTreeMap<String, Probe>,
    /// By the nonce of the process.
    contacts: BTreeMap<u64, Contact>,
}

/// The latest introduction of another instance, from a probe in either direction.
#[derive(Debug)]
pub(super) struct Contact {
    pub(super) at: Duration,
    pub(super) introduction: Introduction,
}

/// The outcome of the latest probes of an address, at all socket addresses of its name.
#[derive(Debug)]
pub(super) struct ProbeResult {
    pub(super) responder: Responder,
    pub(super) at: Duration,
    /// The time at which the latest probe before this result was sent.
    pub(super) asked_at: Duration,
    /// The time of the first of the consecutive probes that had this responder.
    pub(super) since: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Responder {
    /// The address leads to this instance.
    Itself,
    /// It leads to the process with this nonce.
    Peer(u64),
    /// It is a name with socket addresses that lead to different processes.
    Several,
    None(ProbeError),
}

#[derive(Debug, Default)]
struct Probe {
    /// The time of the last probe, or `None` if the next one is due at once.
    sent_at: Option<Duration>,
    /// The time of the last probe, whether or not the next one is due.
    asked_at: Duration,
    /// While a probe is in flight, the time at which it is considered lost.
    deadline: Option<Duration>,
    /// The latest responder at each socket address of the name, once there has been a result.
    sockets: BTreeMap<Option<SocketAddr>, Option<Responder>>,
    result: Option<ProbeResult>,
}

impl Probe {
    fn responders(&self) -> impl Iterator<Item = &Responder> {
        self.sockets.values().flatten().filter(|responder| !matches!(responder, Responder::None(_)))
    }

    fn is_complete(&self) -> bool {
        !self.sockets.is_empty() && self.sockets.values().all(Option::is_some)
    }

    /// Returns the responder of the whole name, if `latest` is evidence for it.
    fn combine(&self, latest: Responder) -> Option<Responder> {
        let mut responders = self.responders();
        let Some(first) = responders.next() else {
            return self.is_complete().then_some(latest);
        };
        let combined =
            if responders.all(|other| other == first) { first.clone() } else { Responder::Several };
        let is_new = self.result.as_ref().is_none_or(|result| result.responder != combined);
        (is_new || !matches!(latest, Responder::None(_))).then_some(combined)
    }
}

impl Peers {
    /// Returns the addresses that are due, and marks them as in flight.
    ///
    /// `intervals` has every address of interest. All others are forgotten.
    pub(super) fn start_probes(
        &mut self,
        intervals: &BTreeMap<String, Duration>,
        now: Duration,
    ) -> Vec<String> {
        self.probes.retain(|address, _| intervals.contains_key(address));
        self.contacts.retain(|_, contact| now.saturating_sub(contact.at) < CONTACT_RETENTION);
        let mut in_flight = 0;
        let mut due = Vec::new();
        for (address, interval) in intervals {
            let probe = self.probes.get(address);
            let due_at = probe.and_then(|last| last.sent_at).map(|at| at + *interval);
            if probe.and_then(|last| last.deadline).is_some_and(|deadline| now < deadline) {
                in_flight += 1;
            } else if due_at.is_none_or(|at| at <= now) {
                due.push((due_at, address));
            }
        }
        // The most overdue first, so that unreachable addresses cannot starve the others.
        due.sort();
        due.truncate(IN_FLIGHT_MAX.saturating_sub(in_flight));
        for (_, address) in &due {
            let probe = self.probes.entry((*address).clone()).or_default();
            probe.sent_at = Some(now);
            probe.asked_at = now;
            probe.deadline = Some(now + PROBE_TIMEOUT);
        }
        due.into_iter().map(|(_, address)| address.clone()).collect()
    }

    /// Returns the time at which the next of these probes is due.
    pub(super) fn next_due(&self, intervals: &BTreeMap<String, Duration>) -> Duration {
        let due_at = |(address, interval): (&String, &Duration)| {
            let probe = self.probes.get(address).filter(|probe| probe.deadline.is_none())?;
            Some(probe.sent_at? + *interval)
        };
        intervals.iter().filter_map(due_at).min().unwrap_or(Duration::MAX)
    }

    /// Makes all addresses due. One with a probe in flight is probed again afterwards.
    pub(super) fn refresh(&mut self) {
        self.probes.values_mut().for_each(|probe| probe.sent_at = None);
    }

    /// The same for one address.
    pub(super) fn refresh_address(&mut self, address: &str) {
        if let Some(probe) = self.probes.get_mut(address) {
            probe.sent_at = None;
        }
    }

    /// Records that a probe has ended without a result that is of use.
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
        let mut earlier = std::mem::take(&mut probe.sockets);
        probe.sockets = sockets.iter().map(|key| (*key, earlier.remove(key).flatten())).collect();
        probe.sockets.insert(socket, Some(responder.clone()));
        let Some(responder) = probe.combine(responder) else { return };
        let is_same = |last: &ProbeResult| match (&last.responder, &responder) {
            (Responder::None(_), Responder::None(_)) => true,
            (last, new) => last == new,
        };
        let since = probe.result.take().filter(is_same).map_or(now, |last| last.since);
        probe.result = Some(ProbeResult { responder, at: now, asked_at: probe.asked_at, since });
    }

    pub(super) fn record_contact(&mut self, introduction: Introduction, now: Duration) {
        // Two clusters with the same founders use the same ids, so the id alone is not enough.
        let is_earlier_process = |known: &Introduction| {
            known.id.is_some()
                && known.id == introduction.id
                && known.may_share(introduction.lineage)
        };
        self.contacts.retain(|_, known| !is_earlier_process(&known.introduction));
        if self.contacts.len() < CONTACTS_MAX || self.contacts.contains_key(&introduction.nonce) {
            self.contacts.insert(introduction.nonce, Contact { at: now, introduction });
        }
    }

    pub(super) fn result(&self, address: &str) -> Option<&ProbeResult> {
        self.probes.get(address)?.result.as_ref()
    }

    /// Returns whether each socket address of `address` has had a result.
    pub(super) fn is_complete(&self, address: &str) -> bool {
        self.probes.get(address).is_some_and(Probe::is_complete)
    }

    /// Returns the error of a process at `address` that runs, and has not told its state.
    pub(super) fn withheld_state(&self, address: &str) -> Option<&ProbeError> {
        self.probes.get(address)?.sockets.values().find_map(|responder| match responder {
            Some(Responder::None(error)) if error.is_running => Some(error),
            _ => None,
        })
    }

    /// Returns whether `address` is silent, or has a silent socket address that could be another
    /// machine's.
    pub(super) fn has_silent_socket(&self, address: &str) -> bool {
        let Some(probe) = self.probes.get(address) else { return true };
        let mut sockets = probe.sockets.iter();
        probe.responders().next().is_none()
            || sockets.any(|(socket, responder)| {
                matches!(responder, Some(Responder::None(_)))
                    && socket.is_none_or(|socket| !socket.ip().is_loopback())
            })
    }

    /// Returns the socket addresses of `address` at which an instance has responded.
    pub(super) fn answering_sockets(&self, address: &str) -> Vec<SocketAddr> {
        let sockets = self.probes.get(address).into_iter().flat_map(|probe| &probe.sockets);
        let is_answer = |responder: &Responder| !matches!(responder, Responder::None(_));
        let answering = sockets.filter(|(_, responder)| responder.as_ref().is_some_and(is_answer));
        answering.filter_map(|(socket, _)| *socket).collect()
    }

    /// Returns whether any socket address of `address` leads to this instance.
    pub(super) fn includes_itself(&self, address: &str) -> bool {
        let mut responders = self.probes.get(address).into_iter().flat_map(Probe::responders);
        responders.any(|responder| *responder == Responder::Itself)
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

    /// Returns the instances that were heard from at or after `since`.
    pub(super) fn heard_since(&self, since: Duration) -> impl Iterator<Item = &Introduction> {
        self.contacts()
            .filter(move |contact| contact.at >= since)
            .map(|contact| &contact.introduction)
    }

    /// Returns the recently heard instances that are in `stage`.
    pub(super) fn recent(
        &self,
        stage: Stage,
        now: Duration,
    ) -> impl Iterator<Item = &Introduction> {
        self.heard_since(now.saturating_sub(RECENT)).filter(move |peer| peer.stage == stage)
    }
}

/// Longer than the slowest probe interval.
const CONTACT_RETENTION: Duration = Duration::from_secs(15);
const CONTACTS_MAX: usize = 512;
/// The transport reports every result sooner, unless it had to drop the probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Below the transport's limit.
const IN_FLIGHT_MAX: usize = 60;
