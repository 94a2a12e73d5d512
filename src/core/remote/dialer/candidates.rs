//! The addresses that a client knows, and the order in which it dials them.
//!
//! The list of addresses from a member with a leader replaces those that were reported earlier. The
//! list of a member without a leader may be out of date, so it only adds addresses, and removes
//! none.

use std::time::Duration;

use crate::{
    base::{
        collections::{CollectOrdered, SmallMap, SmallMapExt},
        mutant::Mutant,
        time::doubled,
    },
    core::remote::link::ReportedAddresses,
};

/// The known addresses of members, each with its recent history.
#[derive(Debug)]
pub(super) struct CandidateAddresses(SmallMap<String, CandidateAddress>);

/// The recent history of one address.
#[derive(Debug, Default)]
struct CandidateAddress {
    /// Whether the application has given the address. Such an address is never forgotten.
    is_given: bool,
    /// Whether a member has reported the address as that of a voter.
    is_voter: bool,
    /// Whether a socket to it is open.
    is_dialed: bool,
    /// The number of failures since a member last served the client.
    failures: u32,
    /// The last of those failures, with its error message.
    failure: Option<(DialFailure, String)>,
    /// The end of the backoff after the last failure.
    retry_at: Duration,
    /// The time until which the other addresses get their turn first.
    avoided_until: Duration,
}

/// The way in which an address has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DialFailure {
    /// No connection was established.
    Unreachable,
    /// The member has closed the connection, or said that it cannot serve.
    Declined,
    /// The member has accepted the connection, and then failed to serve the client.
    Abandoned,
    /// The member's version of the protocol is too old for this client.
    TooOld,
    /// The member and the client have no credentials in common.
    Unauthenticated,
}

impl CandidateAddresses {
    pub(super) fn new(given: Vec<String>) -> Self {
        let candidates = given.into_iter().map(|address| {
            (address, CandidateAddress { is_given: true, ..CandidateAddress::default() })
        });
        Self(candidates.collect_small_map())
    }

    /// Adds the addresses that a member has reported. A complete list replaces the earlier ones. A
    /// member does not list itself, so addresses with an open socket are kept too.
    pub(super) fn learn(&mut self, reported: ReportedAddresses) {
        let ReportedAddresses { addresses, voters, is_complete } = reported;
        if is_complete {
            self.0.retain(|address, candidate| {
                candidate.is_given || candidate.is_dialed || addresses.contains(address)
            });
        }
        for (position, address) in addresses.into_iter().enumerate() {
            if self.0.len() < ADDRESSES_MAX || self.0.contains_key(&address) {
                let candidate = self.0.entry(address).or_default();
                // The first `voters` addresses are those of voters. An incomplete list may be out
                // of date, so it cannot demote a voter.
                let stays_voter = candidate.is_voter && !is_complete;
                candidate.is_voter = position < voters || stays_voter;
            }
        }
    }

    /// Marks the best address that is due as dialed, and returns it with its number of failures.
    /// `random` is from 0 to 1, and spreads the clients over equally good addresses.
    pub(super) fn dial(&mut self, now: Duration, random: f64) -> Option<(String, u32)> {
        let best_rank = self.due(now).map(|(_, candidate, _)| candidate.rank()).min()?;
        let best: Vec<&String> = self
            .due(now)
            .filter(|(_, candidate, _)| candidate.rank() == best_rank)
            .map(|(address, ..)| address)
            .collect();
        // The remainder keeps the index in range if `random` is exactly 1.
        let address = best[(random * best.len() as f64) as usize % best.len()].clone();
        let candidate = self.0.get_mut(&address)?;
        candidate.is_dialed = true;
        Some((address, candidate.failures))
    }

    /// Records that the socket to an address was closed without a failure.
    pub(super) fn release(&mut self, address: &str) {
        if let Some(candidate) = self.0.get_mut(address) {
            candidate.is_dialed = false;
        }
    }

    /// Records a failure, and backs off. `random` is from 0 to 1.
    pub(super) fn fail(
        &mut self,
        address: &str,
        failure: DialFailure,
        why: String,
        now: Duration,
        random: f64,
    ) {
        let Some(candidate) = self.0.get_mut(address) else { return };
        let doubled = doubled(BACKOFF_MIN, candidate.failures);
        // The backoff is from half to all of the capped value, so that clients that have failed
        // together do not retry together.
        let backoff = doubled.min(BACKOFF_MAX).mul_f64(0.5 + random / 2.0);
        candidate.retry_at = now.saturating_add(backoff);
        if matches!(failure, DialFailure::Abandoned | DialFailure::TooOld) {
            candidate.avoided_until = now.saturating_add(AVOIDANCE);
        }
        candidate.is_dialed = false;
        candidate.failures = candidate.failures.saturating_add(1);
        candidate.failure = Some((failure, why));
    }

    /// Forgets the failures, because a member serves the client.
    pub(super) fn reset(&mut self) {
        for candidate in self.0.values_mut() {
            candidate.failures = 0;
            candidate.failure = None;
        }
    }

    /// Returns whether the application has given `address`.
    pub(super) fn is_given(&self, address: &str) -> bool {
        self.0.get(address).is_some_and(|candidate| candidate.is_given)
    }

    /// Returns whether the last dial of `address` has found a member that is too old.
    pub(super) fn is_too_old(&self, address: &str) -> bool {
        self.0.get(address).is_some_and(CandidateAddress::is_too_old)
    }

    /// Returns whether that holds for every address.
    pub(super) fn are_all_too_old(&self) -> bool {
        self.0.values().all(CandidateAddress::is_too_old)
    }

    /// Returns whether each address that has answered its last dial has refused the credentials,
    /// and there is one.
    pub(super) fn refuse_credentials(&self) -> bool {
        let failures =
            || self.0.values().map(|candidate| candidate.failure.as_ref().map(|(kind, _)| *kind));
        failures().any(|kind| kind == Some(DialFailure::Unauthenticated))
            && failures().all(|kind| {
                matches!(kind, Some(DialFailure::Unauthenticated | DialFailure::Unreachable))
            })
    }

    /// Returns the earliest time at which an address is due.
    pub(super) fn next_due(&self) -> Duration {
        self.waiting().map(|(_, _, at)| at).min().unwrap_or(Duration::MAX)
    }

    /// Lists the addresses that have failed, each with its last error.
    pub(super) fn describe_failures(&self) -> String {
        let failures = self.0.iter().filter_map(|(address, candidate)| {
            candidate.failure.as_ref().map(|(_, why)| format!("{address}: {why}"))
        });
        failures.collect::<Vec<_>>().join("; ")
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the entries of [`waiting`](Self::waiting) that may be dialed at `now`.
    fn due(&self, now: Duration) -> impl Iterator<Item = (&String, &CandidateAddress, Duration)> {
        self.waiting().filter(move |(_, _, due_at)| *due_at <= now)
    }

    /// Returns the addresses that may be dialed, each with the time from which it is due.
    fn waiting(&self) -> impl Iterator<Item = (&String, &CandidateAddress, Duration)> {
        // The preferred addresses and the others each have their own limit of sockets, so that
        // silent learners never hold up a voter.
        let preferred_have_room = self.has_room(true);
        let others_have_room = self.has_room(false);
        let has_alternative = self.0.values().any(CandidateAddress::may_serve);
        self.0
            .iter()
            .filter(move |(_, candidate)| {
                let has_room =
                    if candidate.is_preferred() { preferred_have_room } else { others_have_room };
                has_room && !candidate.is_dialed
            })
            .map(move |(address, candidate)| {
                (address, candidate, candidate.due_at(has_alternative))
            })
    }

    /// Returns whether another socket may be opened to a preferred address, or to any other.
    fn has_room(&self, is_preferred: bool) -> bool {
        let dialed = self.0.values().filter(|candidate| candidate.is_dialed);
        dialed.filter(|candidate| candidate.is_preferred() == is_preferred).count() < DIALS_MAX
    }
}

impl CandidateAddress {
    /// Returns the time from which the address may be dialed. `has_alternative` says whether any
    /// address [may serve](Self::may_serve) the client.
    fn due_at(&self, has_alternative: bool) -> Duration {
        // A member that accepts connections and then fails to serve is avoided for a while, if
        // another address may serve. Dials overlap, so such a member nearby would otherwise connect
        // before a healthy one far away every time.
        if has_alternative && !self.may_serve() {
            self.retry_at.max(self.avoided_until)
        } else {
            self.retry_at
        }
    }

    /// Returns whether the address is *preferred*: it is given or a voter's, and so is dialed
    /// before those of learners. Learners come and go, and nothing answers at the address of one
    /// that has gone.
    fn is_preferred(&self) -> bool {
        self.is_given || self.is_voter || Mutant::DialsOneByOne.active()
    }

    /// Returns a key that sorts the best address first.
    fn rank(&self) -> (bool, u32) {
        (!self.is_preferred(), self.failures)
    }

    fn is_too_old(&self) -> bool {
        matches!(self.failure, Some((DialFailure::TooOld, _)))
    }

    /// Returns whether the address is untried, or has a member that may serve after an election.
    fn may_serve(&self) -> bool {
        matches!(self.failure, None | Some((DialFailure::Declined, _)))
    }
}

/// The backoff after the first failure of an address, and the limit of its doubling.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The time for which an address is avoided after `DialFailure::Abandoned` or `TooOld`. It covers
/// an election or a distant handshake. It is limited because the other members may go on declining
/// the client, while the avoided one has recovered.
const AVOIDANCE: Duration = Duration::from_secs(2);
/// The number of sockets that may be open to preferred addresses, and also to the others.
const DIALS_MAX: usize = 32;
/// The number of addresses above which no more are learned.
const ADDRESSES_MAX: usize = 1_024;
