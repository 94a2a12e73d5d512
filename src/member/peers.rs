//! The results of probing addresses, and the latest introduction of each instance.

use std::{collections::BTreeMap, time::Duration};

use super::introduction::{Introduction, Stage};
use crate::{id::NodeId, tcp::ProbeError};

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

/// The outcome of the latest probe of an address.
#[derive(Debug)]
pub(super) struct ProbeResult {
    pub(super) responder: Responder,
    pub(super) at: Duration,
    /// The time of the first of the consecutive probes that had this responder.
    pub(super) since: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Responder {
    /// The address leads to this instance.
    Itself,
    /// It leads to the process with this nonce.
    Peer(u64),
    None(ProbeError),
}

#[derive(Debug, Default)]
struct Probe {
    /// The time of the last probe, or `None` if the next one is due at once.
    sent_at: Option<Duration>,
    /// While a probe is in flight, the time at which it is considered lost.
    deadline: Option<Duration>,
    result: Option<ProbeResult>,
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
        self.contacts.retain(|_, it| now.saturating_sub(it.at) < CONTACT_RETENTION);
        let mut in_flight = 0;
        let mut due = Vec::new();
        for (address, interval) in intervals {
            let probe = self.probes.get(address);
            let due_at = probe.and_then(|it| it.sent_at).map(|at| at + *interval);
            if probe.and_then(|it| it.deadline).is_some_and(|deadline| now < deadline) {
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
            probe.deadline = Some(now + PROBE_TIMEOUT);
        }
        due.into_iter().map(|(_, address)| address.clone()).collect()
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

    pub(super) fn record_probe(&mut self, address: &str, responder: Responder, now: Duration) {
        let probe = self.probes.entry(address.to_owned()).or_default();
        let is_same = |last: &ProbeResult| match (&last.responder, &responder) {
            (Responder::None(_), Responder::None(_)) => true,
            (last, new) => last == new,
        };
        let since = probe.result.take().filter(is_same).map_or(now, |last| last.since);
        probe.deadline = None;
        probe.result = Some(ProbeResult { responder, at: now, since });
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

    /// Returns whether the latest probe of `address` reached this instance.
    pub(super) fn is_itself(&self, address: &str) -> bool {
        self.result(address).is_some_and(|it| it.responder == Responder::Itself)
    }

    /// Returns the other instance that responded to the latest probe of `address`.
    pub(super) fn responder(&self, address: &str) -> Option<&Introduction> {
        match self.result(address)?.responder {
            Responder::Peer(nonce) => Some(&self.contacts.get(&nonce)?.introduction),
            Responder::Itself | Responder::None(_) => None,
        }
    }

    /// Returns whether the latest probe of `address` reached the member `id`.
    pub(super) fn leads_to(&self, address: &str, id: NodeId) -> bool {
        self.responder(address).is_some_and(|it| it.id == Some(id))
    }

    pub(super) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.contacts.values()
    }

    /// Returns the instances that were heard from at or after `since`.
    pub(super) fn heard_since(&self, since: Duration) -> impl Iterator<Item = &Introduction> {
        self.contacts().filter(move |it| it.at >= since).map(|it| &it.introduction)
    }

    /// Returns the recently heard instances that are in `stage`.
    pub(super) fn recent(
        &self,
        stage: Stage,
        now: Duration,
    ) -> impl Iterator<Item = &Introduction> {
        self.heard_since(now.saturating_sub(RECENT)).filter(move |it| it.stage == stage)
    }
}

/// The age up to which a response describes the present. Instances that are not members of the
/// same cluster probe each other more often than this.
pub(super) const RECENT: Duration = Duration::from_secs(5);
/// Longer than the slowest probe interval.
const CONTACT_RETENTION: Duration = Duration::from_secs(15);
const CONTACTS_MAX: usize = 512;
/// The transport reports every result sooner, unless it had to drop the probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Below the transport's limit.
const IN_FLIGHT_MAX: usize = 60;
