//! The `finish-upgrade` command (docs/design/releases.md, "Rules in force").
//!
//! A member asks only for the rules of its own release, so in a mixed cluster the answer depends on
//! the member: an older one may succeed without any effect, and a newer one may not serve yet. The
//! command therefore reads the status of every member, sends the request to those that have an
//! upgrade pending, and judges the result by the rules in force afterwards.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{
    Client, Error, NodeId,
    error::SubmitError,
    options::Release,
    status::{Status, Upgrade},
    tree::OpError,
};
use serde_json::{Value, json};

use crate::{cluster::Cluster, failure::Failure, member_names::MemberNames, print};

#[derive(Args)]
pub(crate) struct FinishUpgrade {}

/// The members that have reported their status.
struct Respondents {
    /// Those of the newest release come first. Invariant: not empty.
    members: Vec<Respondent>,
    /// The members that have not.
    silent: BTreeSet<NodeId>,
    names: MemberNames,
}

/// A member's status, and a client that is connected to that member.
struct Respondent {
    client: Client,
    status: Status,
}

impl FinishUpgrade {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let mut respondents = Respondents::find(cluster)?;
        let before = respondents.rules();
        if respondents.pending().is_none() {
            respondents.check_nothing_is_hidden()?;
            respondents.confirm_rules()?;
        } else {
            respondents.raise_rules()?;
        }

        let after = respondents.rules();
        let pending = respondents.pending();
        if let Some(upgrade) = pending {
            let cause = respondents.explain(upgrade.to, &upgrade.held_back_by);
            print::note(format_args!("warning: {}", print::line(&cause)));
        }
        let text = if after > before {
            format!("the rules of {after} are now in force, in place of those of {before}")
        } else {
            format!("the rules of {after} were already in force, and no upgrade is pending")
        };
        let result = json!({
            "previous_release": before.to_string(),
            "release": after.to_string(),
            "changed": after > before,
            "upgrade": pending.map(to_json),
        });
        print::result(cluster.json, &result, &text)
    }
}

impl Respondents {
    /// Asks all members for their status, at the addresses in `--connect` and at those that the
    /// members use among themselves. Either kind may be unreachable from this machine.
    fn find(cluster: &Cluster) -> Result<Self, Failure> {
        let client = cluster.client()?;
        let status = client.status().wait()?;
        let mut dialed = BTreeSet::new();
        let mut addresses = Vec::from_iter(cluster.addresses().into_iter().map(str::to_owned));
        let mut requests = Vec::new();
        let mut answers = vec![Respondent { client, status }];
        let mut found = Self { members: Vec::new(), silent: [].into(), names: Default::default() };

        let deadline = Instant::now() + TIMEOUT;
        loop {
            for answer in answers.drain(..) {
                addresses.extend(found.add(answer));
            }
            let is_complete = !found.members.is_empty() && found.silent.is_empty();
            if is_complete || Instant::now() >= deadline {
                break;
            }
            for address in addresses.drain(..) {
                if !dialed.insert(address.clone()) {
                    continue;
                }
                // An address that is invalid leaves its member silent.
                if let Ok(client) = cluster.connector(&[&address])?.start() {
                    requests.push((client.status(), client));
                }
            }
            thread::sleep(POLL_INTERVAL);
            requests.retain_mut(|(request, client)| {
                let Some(result) = request.try_take() else { return true };
                answers.extend(result.map(|status| Respondent { client: client.clone(), status }));
                false
            });
        }

        if found.members.is_empty() {
            return Err(Failure::failed(
                "no server that answers has joined a cluster yet: name another one in --connect",
            ));
        }
        found.names = MemberNames::of_peers(found.members.iter().map(|member| &member.status));
        found.members.sort_by_key(|member| Reverse(member.upgrade().map(|upgrade| upgrade.to)));
        Ok(found)
    }

    /// Adds a member that has answered, and returns the addresses of its peers.
    fn add(&mut self, answer: Respondent) -> Vec<String> {
        let status = &answer.status;
        // The request cannot be undone, so a wrong address must not lead it to another cluster.
        let is_new = match self.members.first() {
            Some(first) => first.status.lineage == status.lineage && self.silent.remove(&status.id),
            None if status.belongs => {
                self.silent.extend(status.members.keys().filter(|id| **id != status.id));
                true
            }
            None => false,
        };
        if !is_new {
            return Vec::new();
        }
        let peers = status.peers.iter().filter(|(id, _)| self.silent.contains(id));
        let addresses = peers.map(|(_, peer)| peer.address.clone()).collect();
        self.members.push(answer);
        addresses
    }

    /// Sends the request to one member after another, until the rules in force have changed.
    fn raise_rules(&mut self) -> Result<(), Failure> {
        let before = self.rules();
        let mut errors = Vec::new();
        for member in &mut self.members {
            if member.upgrade().is_none_or(|upgrade| upgrade.to <= before) || member.awaits_floor()
            {
                continue;
            }
            let result = member.client.finish_upgrade().wait();
            if let Err(error) = &result {
                // Every member would deny the permission.
                if matches!(error.op(), Some(OpError::NoAuth { .. })) {
                    return Err(Failure::of_superuser(REQUEST, error.clone()));
                }
            }
            // A success proves nothing, because the client may have failed over to an older member.
            // A request that has timed out may have had its effect.
            match member.client.status().wait() {
                Ok(status) if status.release > before => {
                    member.status = status;
                    return Ok(());
                }
                Ok(_) => errors.extend(result.err()),
                Err(error) => errors.push(result.err().unwrap_or(error)),
            }
        }
        Err(self.failure(errors))
    }

    /// Sends the request although it has no effect, so that a script finds out about a missing
    /// permission or quorum before an upgrade depends on it.
    fn confirm_rules(&self) -> Result<(), Failure> {
        let ready = self.members.iter().find(|member| member.status.check_ready().is_ok());
        let result = ready.unwrap_or(&self.members[0]).client.finish_upgrade().wait();
        result.map_err(|error| Failure::of_superuser(REQUEST, error))
    }

    /// Returns the failure for the `errors` of all members that were asked, newest release first.
    fn failure(&self, mut errors: Vec<Error>) -> Failure {
        let rules = self.rules();
        // If any request may still be applied, the command must not say that the rules stay.
        if let Some(index) = errors.iter().position(Error::outcome_unknown) {
            let failure = Failure::from(errors.swap_remove(index));
            return failure.reworded(|why| format!("{why}; it is safe to repeat the command"));
        }
        let stay = format!("the rules of {rules} stay in force");
        match errors.into_iter().next() {
            Some(Error::Submit(SubmitError::NeedsRelease { needed, held_back_by })) => {
                let cause = self.explain(needed, &held_back_by);
                let alternative = self.alternative().unwrap_or_default();
                Failure::failed(format!("{stay}: {cause}{alternative}"))
            }
            Some(error) => Failure::from(error).reworded(|why| format!("{stay}: {why}")),
            None if self.members.iter().all(Respondent::awaits_floor) => Failure::failed(format!(
                "{stay}: no member that answers serves under them. Repeat the command once a \
                 quorum runs, with a member of {FLOOR} in --connect if there is any"
            )),
            None => Failure::failed(format!(
                "{stay}: the request has reached only members of an earlier release. Repeat the \
                 command with the address of an upgraded member in --connect"
            )),
        }
    }

    /// Returns the way to reach [`FLOOR`] without the members that are down, if one waits for that.
    /// A leader of a later release raises the rules that far by itself.
    fn alternative(&self) -> Option<String> {
        let waiting = self.members.iter().filter(|member| member.awaits_floor());
        let waiting = Vec::from_iter(waiting.map(|member| &member.status));
        let is_voter =
            |status: &&&Status| status.members.get(&status.id).is_some_and(|own| own.voter);
        let leader = match waiting.iter().find(is_voter) {
            Some(voter) => format!("run `quorate transfer-leader {}`", voter.id),
            None if waiting.is_empty() => return None,
            None => "upgrade a voter, and name it in `quorate transfer-leader`".to_owned(),
        };
        Some(format!(
            ". To raise the rules to {FLOOR} without them, so that the upgraded members serve, \
             {leader} with a member of {FLOOR} in --connect"
        ))
    }

    /// Fails if a member that has not answered may have an upgrade pending.
    fn check_nothing_is_hidden(&self) -> Result<(), Failure> {
        let rules = self.rules();
        if self.silent.is_empty() || rules >= own_release() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "the rules of {rules} stay in force: the members that answer have no later ones, and \
             these members do not answer: {}. Upgrade and start all members, and repeat the \
             command",
            self.names.list(&self.silent)
        )))
    }

    /// Says why the rules of `release` are not in force, with the remedy.
    fn explain(&self, release: Release, held_back_by: &BTreeSet<NodeId>) -> String {
        if held_back_by.is_empty() {
            return format!("the upgrade to {release} is still pending: repeat the command");
        }
        format!(
            "the upgrade to {release} waits for these members, which are down or run an earlier \
             release: {}. Start each with {release}, or remove it with `quorate members remove` if \
             it is lost, and repeat the command",
            self.names.list(held_back_by)
        )
    }

    /// Returns the release whose rules are in force. A member that lags reports earlier ones.
    fn rules(&self) -> Release {
        let releases = self.members.iter().map(|member| member.status.release);
        releases.max().expect("a member has answered")
    }

    /// Returns the upgrade to the newest rules that any member has, unless they are in force.
    fn pending(&self) -> Option<&Upgrade> {
        let rules = self.rules();
        let upgrades = self.members.iter().filter_map(Respondent::upgrade);
        // A member that has just started does not know the releases of all others yet.
        upgrades
            .filter(|upgrade| upgrade.to > rules)
            .max_by_key(|upgrade| (upgrade.to, Reverse(upgrade.held_back_by.len())))
    }
}

impl Respondent {
    fn upgrade(&self) -> Option<&Upgrade> {
        self.status.upgrade.as_ref()
    }

    /// Returns whether the member refuses all clients, because the rules in force are too old.
    fn awaits_floor(&self) -> bool {
        self.status.release < FLOOR && self.upgrade().is_some_and(|upgrade| upgrade.to > FLOOR)
    }
}

/// Describes a pending upgrade for `--json`.
pub(crate) fn to_json(upgrade: &Upgrade) -> Value {
    let members = upgrade.held_back_by.iter();
    json!({
        "to": upgrade.to.to_string(),
        "held_back_by": Vec::from_iter(members.clone().map(|id| id.as_u64())),
        "held_back_by_text": Vec::from_iter(members.map(ToString::to_string)),
    })
}

/// Returns the release of this program.
fn own_release() -> Release {
    Release {
        major: env!("CARGO_PKG_VERSION_MAJOR").parse().expect("Cargo sets a number"),
        minor: env!("CARGO_PKG_VERSION_MINOR").parse().expect("Cargo sets a number"),
    }
}

/// The oldest rules under which the members of later releases serve.
const FLOOR: Release = Release { major: 0, minor: 10 };
const REQUEST: &str = "finishing an upgrade";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time to wait for the statuses of all members. A member that is down takes all of it.
const TIMEOUT: Duration = Duration::from_secs(3);
