//! The decision of an instance without data: join a cluster, bootstrap one, or wait.
//!
//! Founders bootstrap only if all of them are empty, and no instance with data has responded or
//! called while they listened. Empty founders alone prove nothing, because the votes may have moved
//! to other instances.

use std::{collections::BTreeSet, time::Duration};

use super::{
    introduction::{Introduction, Stage},
    peers::{Peers, RECENT, Responder},
    settings::Settings,
};
use crate::{
    id::{Lineage, NodeId},
    mutant::Mutant,
    tcp::ProbeError,
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// Wait, for this reason.
    Wait(String),
    /// Bootstrap the cluster as the founder with this id.
    Bootstrap(NodeId),
    Join(Cluster),
}

/// An existing cluster, as its members describe it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cluster {
    /// `None` if only 0.2 members have responded.
    pub(super) lineage: Option<Lineage>,
    pub(super) members: BTreeSet<NodeId>,
}

/// The addresses of two members that belong to different clusters of the same name.
#[derive(Debug)]
pub(super) struct Ambiguity([String; 2]);

/// Returns the cluster that an instance without data should join, if any is reachable.
pub(super) fn find_cluster(peers: &Peers, now: Duration) -> Result<Option<Cluster>, Ambiguity> {
    let all: Vec<&Introduction> = peers.recent(Stage::Member, now).collect();
    // The survivors of a replaced cluster do not count, unless it still works. A restore replaces
    // it only once the new cluster is in service: until then it may be a mistake.
    let is_obsolete = |lineage: Lineage| {
        let replaces = |it: &&Introduction| {
            it.lineage != Some(lineage)
                && (it.succeeded.contains(&lineage) || (it.is_serving && it.descends_from(lineage)))
        };
        all.iter().any(replaces)
            && !all.iter().any(|it| it.lineage == Some(lineage) && it.is_serving)
    };
    let members: Vec<_> = all.iter().filter(|it| !it.lineage.is_some_and(is_obsolete)).collect();
    for (at, one) in members.iter().enumerate() {
        if let Some(other) = members[at + 1..].iter().find(|other| are_apart(one, other)) {
            return Err(Ambiguity([one, other].map(|it| it.location.name().clone())));
        }
    }
    let entries = members.iter().flat_map(|it| &it.peers);
    let cluster = Cluster {
        lineage: members.iter().find_map(|it| it.lineage),
        members: entries.filter(|it| it.is_member).map(|it| it.id).collect(),
    };
    Ok((!members.is_empty()).then_some(cluster))
}

/// Returns whether two members belong to different clusters.
fn are_apart(one: &Introduction, other: &Introduction) -> bool {
    match one.lineage.zip(other.lineage) {
        Some((one, other)) => one != other,
        None => !one.lists(other.id) && !other.lists(one.id),
    }
}

/// The inputs of the decision.
#[derive(Debug)]
pub(super) struct Discovery<'a> {
    pub(super) settings: &'a Settings,
    pub(super) peers: &'a Peers,
    /// The founder address that leads to this instance.
    pub(super) own: Option<&'a String>,
    /// `false` once the instance has been a member.
    pub(super) may_bootstrap: bool,
    /// Whether a connection has arrived that was meant for some member.
    pub(super) was_mistaken_for_member: bool,
    pub(super) listened: Duration,
    pub(super) now: Duration,
}

impl Discovery<'_> {
    pub(super) fn decide(&self) -> Decision {
        match find_cluster(self.peers, self.now) {
            Ok(Some(cluster)) => Decision::Join(cluster),
            Ok(None) => self.check_bootstrap().map_or_else(Decision::Wait, Decision::Bootstrap),
            Err(Ambiguity([one, other])) => Decision::Wait(format!(
                "found two clusters with this name, one at {one} and one at {other}: stop or \
                 rename one of them, or list only one of them in `founders` and `seeds`"
            )),
        }
    }

    /// Returns the id to bootstrap with, or the reason to wait.
    fn check_bootstrap(&self) -> Result<NodeId, String> {
        let Settings { founders, seeds, found_at_once, .. } = self.settings;
        if founders.is_empty() {
            return Err(format!(
                "no member of the cluster responds at {}: start one, and check that `seeds` lists \
                 it",
                self.describe(seeds.iter())
            ));
        }
        let mut silent = founders.iter().filter(|it| self.responder(it).is_none()).peekable();
        if silent.peek().is_some() {
            return Err(format!(
                "waiting for the founders {}: start the ones that are down, and check that all \
                 founders can reach each other",
                self.describe(silent)
            ));
        }
        self.check_founders()?;
        let Some(own) = self.own else {
            return Err("waiting for the founders to bootstrap the cluster; this instance is not \
                        one of them"
                .to_owned());
        };
        // With several founders, such connections are a normal part of the bootstrap.
        if founders.len() == 1 && self.was_mistaken_for_member {
            return Err(
                "members of an existing cluster are connecting to this address, so no new \
                        cluster is bootstrapped: list one of them in `seeds` to join it"
                    .to_owned(),
            );
        }
        let period = if founders.len() == 1 { LISTEN_ALONE } else { LISTEN };
        if self.listened < period && !found_at_once && !Mutant::SkipsListening.active() {
            return Err(format!(
                "listening for an existing cluster for {period:?} before bootstrapping a new one"
            ));
        }
        Ok(self.settings.founder_id(own))
    }

    /// Checks that the founders are distinct, empty, and configured alike.
    fn check_founders(&self) -> Result<(), String> {
        let founders = &self.settings.founders;
        for address in founders {
            let responder = self.responder(address);
            let is_alias = |it: &&String| *it > address && self.responder(it) == responder;
            if let Some(alias) = founders.iter().find(is_alias).filter(|_| responder.is_some()) {
                return Err(format!(
                    "the founders {address} and {alias} are the same instance: list each founder \
                     once, or wait for stale DNS entries to expire"
                ));
            }
            let peer = self.peers.responder(address);
            if let Some(peer) = peer.filter(|it| it.founders != *founders) {
                return Err(format!(
                    "{address} lists different founders ({}) than this instance ({}): start all \
                     instances with the same list",
                    list(&peer.founders),
                    list(founders)
                ));
            }
            let only_joins = match peer {
                Some(peer) => peer.stage == Stage::Joining,
                None => self.peers.is_itself(address) && !self.may_bootstrap,
            };
            if only_joins {
                return Err(format!(
                    "the instance at {address} is waiting for an existing cluster, so no new one \
                     is bootstrapped: start that cluster's members, or restart the instance with \
                     an empty directory to give that cluster up"
                ));
            }
        }
        Ok(())
    }

    /// Returns the instance that has recently responded at `address`.
    fn responder(&self, address: &str) -> Option<&Responder> {
        let result = self.peers.result(address).filter(|it| self.now <= it.at + RECENT)?;
        Some(&result.responder).filter(|it| !matches!(it, Responder::None(_)))
    }

    /// Lists addresses, each with the result of its latest probe.
    fn describe<'a>(&self, addresses: impl Iterator<Item = &'a String>) -> String {
        let describe = |address: &String| match self.peers.result(address).map(|it| &it.responder) {
            Some(Responder::None(ProbeError { member: Some(_), .. })) => {
                format!("{address} (a member of an earlier release runs there)")
            }
            Some(Responder::None(ProbeError { why, .. })) => format!("{address} ({why})"),
            _ => format!("{address} (no member has responded yet)"),
        };
        addresses.map(describe).collect::<Vec<_>>().join(", ")
    }
}

pub(super) fn list(addresses: &BTreeSet<String>) -> String {
    Vec::from_iter(addresses.iter().map(String::as_str)).join(", ")
}

/// The time for which empty founders listen. A distant member must be heard within it: its SYN is
/// repeated within a second, and its probe then needs up to five round trips of 300 ms.
const LISTEN: Duration = Duration::from_secs(3);
/// The same for a sole founder. It also covers the slower probes of 0.2 members.
const LISTEN_ALONE: Duration = Duration::from_secs(5);
