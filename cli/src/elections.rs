//! The recent elections. Each member reports its own *account* of how it lost a leader, and this
//! module merges them.

use std::collections::BTreeMap;

use quorate::{NodeId, internal::Election};
use serde_json::{Value, json};

use crate::{fleet::Statuses, format};

/// The loss of one leader, with the account of each member that has seen it.
pub(crate) struct Merged<'a> {
    /// Never empty. The accounts that name a specific cause come first, earliest first, so the
    /// first is the best explanation.
    accounts: Vec<(NodeId, Election)>,
    statuses: &'a Statuses,
}

/// Returns the elections, oldest first.
pub(crate) fn merge(statuses: &Statuses) -> Vec<Merged<'_>> {
    // An account has the Raft term of the lost leader, which is the same on all members.
    let mut by_term: BTreeMap<u64, BTreeMap<NodeId, Election>> = BTreeMap::new();
    for status in statuses.all() {
        // A member that was paused or cut off has lost a leader that the others still have.
        let is_real = |election: &&Election| {
            let has_lost = |other: &quorate::status::Status| other.term > election.term;
            let still_leads = |other: &quorate::status::Status| {
                other.term == election.term && other.leader == Some(other.id)
            };
            statuses.all().any(has_lost) || !statuses.all().any(still_leads)
        };
        for election in quorate::internal::elections(status).iter().filter(is_real) {
            by_term.entry(election.term).or_default().insert(status.id, election.clone());
        }
    }
    let merged = by_term.into_values().map(|accounts| {
        let mut accounts = Vec::from_iter(accounts);
        // A member gives the cause `replaced` if it has only seen others begin an election. That
        // explains nothing, so those accounts come last.
        accounts.sort_by_key(|(_, election)| (election.cause == "replaced", election.at_ms));
        Merged { accounts, statuses }
    });
    merged.collect()
}

impl Merged<'_> {
    /// Returns the address of a member if it is known, because a random id means nothing to an
    /// operator.
    fn name(&self, member: NodeId) -> String {
        let address = self.statuses.address(member).map(|address| format::text(address, 64));
        address.unwrap_or_else(|| format!("member {member}"))
    }

    fn first(&self) -> &Election {
        &self.accounts[0].1
    }

    /// Returns one line that says when which leader was lost, and which member has succeeded it.
    pub(crate) fn summary(&self) -> String {
        let Election { at_ms, previous, term, .. } = self.first();
        // `successor` is the next leader that a member has seen, with the time until then.
        let outcome = match self.accounts.iter().find_map(|(_, election)| election.successor) {
            Some((leader, outage)) => {
                let again = if leader == *previous { " again" } else { "" };
                // A member reads its clock once in each tick, so an outage of zero only means that
                // it was shorter than a tick.
                let delay = (!outage.is_zero())
                    .then(|| format!("{} after that was noticed", format::duration(outage)));
                format!(
                    "{} led{again} {}",
                    self.name(leader),
                    delay.as_deref().unwrap_or("as soon as that was noticed")
                )
            }
            None => "no leader has followed".to_owned(),
        };
        let previous = self.name(*previous);
        format!("{}: leader {previous} of term {term} was lost; {outcome}", format::time(*at_ms))
    }

    /// Returns each distinct reason, with the members that give it. `annotate` adds the address to
    /// each member id in a reason.
    pub(crate) fn reasons(&self) -> Vec<String> {
        let mut reasons: Vec<(&str, Vec<String>)> = Vec::new();
        for (member, election) in &self.accounts {
            match reasons.iter_mut().find(|(why, _)| *why == election.why) {
                Some((_, members)) => members.push(self.name(*member)),
                None => reasons.push((&election.why, vec![self.name(*member)])),
            }
        }
        let line = |(why, members): (&str, Vec<String>)| {
            format!("{}: {}", members.join(", "), self.statuses.names.annotate(why))
        };
        reasons.into_iter().map(line).collect()
    }

    pub(crate) fn json(&self) -> Value {
        let account = |(member, election): &(NodeId, Election)| {
            json!({
                "member": member.to_string(),
                "member_address": self.statuses.names.address(*member),
                "at_ms": election.at_ms,
                "cause": election.cause,
                "why": election.why,
                "successor": election.successor.map(|(leader, _)| leader.to_string()),
                "outage_ms": election.successor.map(|(_, outage)| format::millis(outage)),
            })
        };
        json!({
            "term": self.first().term,
            "leader": self.first().previous.to_string(),
            "cause": self.first().cause,
            "accounts": self.accounts.iter().map(account).collect::<Vec<_>>(),
        })
    }
}
