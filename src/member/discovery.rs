//! The decision of an instance without data: join a cluster, bootstrap one, or wait.
//!
//! The rule for a bootstrap is that of [`BootstrapCheck`]. This module passes introductions to
//! that check, and turns the check's reasons to wait into messages for the operator.

use std::{collections::BTreeSet, fmt, net::SocketAddr, time::Duration};

use super::{
    announcement,
    introduction::{InstanceStage, Introduction},
    peers::{Peers, Responder},
    settings::Settings,
};
use crate::{
    base::{
        collections::CollectOrdered,
        id::{Lineage, NodeId},
    },
    core::node::bootstrap_check::{
        BootstrapApproval, BootstrapCheck, BootstrapWait, CheckOptions, Name, ProcessId,
        ReportedState, listening_period,
    },
    transport::tcp::ProbeError,
};

/// The next step of an instance without data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// Wait, for this reason.
    Wait(String),
    /// Bootstrap the cluster as the founder with this id.
    Bootstrap(NodeId, BootstrapApproval),
    Join(Cluster),
}

/// An existing cluster, as its members describe it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cluster {
    /// `None` if no member has named it yet, because they are starting.
    pub(super) lineage: Option<Lineage>,
    /// The ids that the members list.
    pub(super) members: BTreeSet<NodeId>,
}

/// The addresses of two members that belong to different clusters of the same name.
#[derive(Debug)]
pub(super) struct Ambiguity([String; 2]);

impl fmt::Display for Ambiguity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = &self.0;
        write!(
            f,
            "found two clusters with this name, one at {one} and one at {other}: stop or rename \
             one of them, or list only one of them in `founders` and `seeds`"
        )
    }
}

/// Returns the cluster that an instance without data should join, if any is reachable.
pub(super) fn find_cluster(
    settings: &Settings,
    peers: &Peers,
    now: Duration,
) -> Result<Option<Cluster>, Ambiguity> {
    let all: Vec<&Introduction> = peers.recent(InstanceStage::Member, now).collect();
    let mut members = Vec::new();
    for &peer in &all {
        if !peer.lineage.is_some_and(|lineage| is_obsolete(lineage, &all, settings, peers)) {
            members.push(peer);
        }
    }
    if members.is_empty() {
        return Ok(None);
    }

    for (at, one) in members.iter().enumerate() {
        if let Some(other) =
            members[at + 1..].iter().find(|other| are_in_different_clusters(one, other))
        {
            return Err(Ambiguity([one, other].map(|peer| peer.location.name().clone())));
        }
    }

    let entries = members.iter().flat_map(|member| &member.peers);
    let cluster = Cluster {
        lineage: members.iter().find_map(|member| member.lineage),
        members: entries.filter(|entry| entry.is_member).map(|entry| entry.id).collect_set(),
    };
    Ok(Some(cluster))
}

/// Returns whether the cluster `lineage` has been replaced by that of one of the `members`, so that
/// its survivors do not count.
fn is_obsolete(
    lineage: Lineage,
    members: &[&Introduction],
    settings: &Settings,
    peers: &Peers,
) -> bool {
    // A cluster that still works counts in any case.
    if members.iter().any(|member| member.lineage == Some(lineage) && member.is_serving) {
        return false;
    }

    let is_lost = has_lost_majority(settings, peers, lineage);
    members.iter().any(|member| {
        let is_rescue = member.succeeded.contains(&lineage);
        // A restore may be a mistake. It replaces the old cluster only once the new one is in
        // service, or the old one has lost a majority of its founders.
        let is_restore = member.descends_from(lineage) && (member.is_serving || is_lost);
        member.lineage != Some(lineage) && (is_rescue || is_restore)
    })
}

/// Returns whether most founders are known to lack the data of `lineage`. This instance has no
/// data, so its own address counts.
fn has_lost_majority(settings: &Settings, peers: &Peers, lineage: Lineage) -> bool {
    let mut lost = 0;
    for address in &settings.founders {
        // A founder whose lineage is unknown may have the data, so `may_share` accepts it.
        let lacks_data = peers.responder(address).is_some_and(|peer| {
            peer.stage != InstanceStage::Member || !peer.may_share(Some(lineage))
        });
        if lacks_data || peers.is_itself(address) {
            lost += 1;
        }
    }
    lost * 2 > settings.founders.len()
}

/// Returns whether two members belong to different clusters.
fn are_in_different_clusters(one: &Introduction, other: &Introduction) -> bool {
    match (one.lineage, other.lineage) {
        (Some(one), Some(other)) => one != other,
        // A member that is starting sends no lineage, so the lists of members must decide.
        _ => !one.lists(other.id) && !other.lists(one.id),
    }
}

/// Returns the bootstrap check of an instance that has just begun to look for its cluster.
pub(super) fn new_check(settings: &Settings) -> BootstrapCheck {
    let options = CheckOptions {
        period: listening_period(settings.founders.len()),
        found_at_once: settings.found_at_once,
        is_restore: false,
    };
    let founders = settings.founders.iter().map(|address| name(address));
    BootstrapCheck::new(process(settings.nonce), founders, options)
}

/// Passes an introduction to the bootstrap check. If `peer` is a response, `asked` is the address
/// that was probed.
pub(super) fn report(
    check: &mut BootstrapCheck,
    settings: &Settings,
    asked: Option<&str>,
    peer: &Introduction,
    now: Duration,
) {
    // A nonce identifies a process.
    let is_own = peer.nonce == settings.nonce;
    let report = match peer.stage {
        // An instance that reaches itself at a founder address is one of the empty founders.
        _ if is_own => ReportedState::Empty,
        InstanceStage::Member => ReportedState::Data,
        // Such a peer waits for an existing cluster, which is a reason not to bootstrap one.
        InstanceStage::Joining => ReportedState::OnlyJoins,
        InstanceStage::Empty | InstanceStage::Bootstrapping => {
            // An instance that has only seeds lists no founders, which is no disagreement.
            if peer.founders.is_empty() || peer.founders == settings.founders {
                ReportedState::Empty
            } else {
                ReportedState::OtherFounders(Some(list(&peer.founders)))
            }
        }
    };

    if peer.asks_to_found && !is_own && peer.founders == settings.founders {
        check.peer_was_asked(now);
    }

    // The check must know which process claims each founder address. A process claims the address
    // at which its own probes reach itself. The claim of a member is ignored, because after a
    // restart it may still claim the address that it has lost.
    if peer.stage != InstanceStage::Member {
        if let Some(claim) = &peer.location.founder {
            check.claimed(&name(claim), process(peer.nonce), now);
        }
    }
    match asked {
        Some(address) => check.answered(&name(address), process(peer.nonce), report, now),
        None if peer.location.name().is_empty() => {
            check.contacted(&name("an unknown address"), report, now);
        }
        None => check.contacted(&name(peer.location.name()), report, now),
    }
}

/// Tells the check which of the configured addresses have not answered. An address is *pending* if
/// its answer may still come and must be awaited, and *silent* if any of its socket addresses has
/// not answered.
pub(super) fn report_silence(check: &mut BootstrapCheck, settings: &Settings, peers: &Peers) {
    // An address is pending while a process runs there that has not introduced itself. A seed is
    // also pending until each of its socket addresses has a result. A founder is not, because its
    // name may have unused addresses, for which only the check's listening period waits.
    let pending = settings
        .addresses()
        .filter(|address| {
            let is_incomplete_seed =
                settings.seeds.contains(*address) && !peers.is_complete(address);
            is_incomplete_seed || peers.running_process_error(address).is_some()
        })
        .map(|address| name(address))
        .collect_set();
    let silent = settings
        .addresses()
        .filter(|address| peers.has_silent_socket(address))
        .map(|address| name(address))
        .collect_set();
    check.set_unanswered(pending, silent);
}

/// Returns a warning if this instance listens for other machines, although all its founders and
/// seeds are loopback addresses.
pub(super) fn loopback_warning(settings: &Settings) -> Option<String> {
    let is_exposed = !settings.listen.ip().is_loopback();
    if !is_exposed || !settings.addresses().all(|address| is_loopback(address)) {
        return None;
    }
    Some(format!(
        "this instance listens on {}, but its founders ({}) are all on this machine: every \
         machine with this configuration starts a cluster of its own. List the addresses at \
         which the other machines reach the founders",
        settings.listen,
        list(&settings.founders)
    ))
}

/// Returns whether `address` leads every machine to itself.
fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(socket) => socket.ip().is_loopback() || socket.ip().is_unspecified(),
        Err(_) => address.starts_with("localhost:"),
    }
}

/// Returns the name by which the bootstrap check knows `address`.
pub(super) fn name(address: &str) -> Name {
    Name::Address(address.to_owned())
}

fn process(nonce: u64) -> ProcessId {
    ProcessId(nonce.into())
}

/// The inputs of the decision.
#[derive(Debug)]
pub(super) struct Discovery<'a> {
    pub(super) settings: &'a Settings,
    pub(super) peers: &'a Peers,
    pub(super) check: &'a BootstrapCheck,
    pub(super) now: Duration,
}

impl Discovery<'_> {
    /// Joins a cluster if one is reachable, and otherwise follows the bootstrap check.
    pub(super) fn decide(&self) -> Decision {
        match find_cluster(self.settings, self.peers, self.now) {
            // A member names no lineage and no members until its node's first status. This instance
            // waits for them, because if it asked to join without naming a lineage, any cluster of
            // this name could add it.
            Ok(Some(cluster)) if cluster.lineage.is_none() && cluster.members.is_empty() => {
                Decision::Wait("waiting for a member of the cluster that is starting".to_owned())
            }
            Ok(Some(cluster)) => Decision::Join(cluster),
            Ok(None) => match self.check.decide(self.now) {
                // The approval names the founder address that leads to this instance.
                Ok(approval) => Decision::Bootstrap(
                    self.settings.founder_id(&approval.founder.to_string()),
                    approval,
                ),
                Err(wait) => Decision::Wait(self.explain(&wait)),
            },
            Err(ambiguity) => Decision::Wait(ambiguity.to_string()),
        }
    }

    /// Describes the bootstrap check's reason to wait, with the results of the probes.
    pub(super) fn explain(&self, wait: &BootstrapWait) -> String {
        let Settings { founders, seeds, .. } = self.settings;
        match wait {
            _ if founders.is_empty() => format!(
                "no member of the cluster responds at {}: start one, and check that `seeds` lists \
                 it",
                self.describe(seeds.iter())
            ),
            // A standalone member only waits for the answer to its own first probe, and its user
            // knows of no founders.
            BootstrapWait::SilentFounders(_) if founders.iter().eq([STANDALONE_ADDRESS]) => {
                super::controller::STARTING.to_owned()
            }
            BootstrapWait::SilentFounders(names) => {
                // The check's message is reused, with the results of the probes in place of the
                // bare names.
                let silent = founders.iter().filter(|address| names.contains(&name(address)));
                let text = BootstrapWait::SilentFounders(vec![name(&self.describe(silent))]);
                match self.listener_remedy() {
                    Some(remedy) => format!(
                        "{text}. This instance listens on {}, where no founder address can lead: \
                         {remedy}",
                        self.settings.listen
                    ),
                    None => text.to_string(),
                }
            }
            BootstrapWait::Shared(founder) => {
                // Several processes answer at one founder address. With only one socket address,
                // that is a load balancer.
                let sockets = self.peers.answering_sockets(&founder.to_string());
                let found = Vec::from_iter(sockets.iter().map(SocketAddr::to_string));
                let found = if found.len() > 1 { found.join(", ") } else { "them in turn".into() };
                format!("{wait}. Probes have reached {found}")
            }
            BootstrapWait::Pending(pending) => {
                match self.peers.running_process_error(&pending.to_string()) {
                    Some(error) => {
                        BootstrapWait::Pending(name(&format!("{pending} ({})", error.why)))
                            .to_string()
                    }
                    None => wait.to_string(),
                }
            }
            BootstrapWait::OtherFounders(..) => {
                format!("{wait}. This one lists {}", list(founders))
            }
            _ => wait.to_string(),
        }
    }

    /// Lists addresses, each with the result of its latest probe.
    fn describe<'a>(&self, addresses: impl Iterator<Item = &'a String>) -> String {
        let described = addresses.map(|address| describe_address(self.peers, address));
        described.collect::<Vec<_>>().join(", ")
    }

    /// Returns the remedy if the listener serves no address of the kind that the founders have,
    /// such as IPv6.
    fn listener_remedy(&self) -> Option<String> {
        // With the application's own streams, there is no listener.
        let listen = Some(self.settings.listen).filter(|listen| listen.port() != 0)?;
        let sockets = self.settings.founders.iter().flat_map(|name| self.peers.sockets(name));
        let remedies = sockets.map(|socket| announcement::remedy(&socket.to_string(), listen));
        remedies.collect::<Option<Vec<_>>>()?.pop()
    }
}

/// Returns `address` with the result of its latest probe.
pub(super) fn describe_address(peers: &Peers, address: &str) -> String {
    match peers.result(address).map(|result| &result.responder) {
        Some(Responder::None(ProbeError { why, .. })) => format!("{address} ({why})"),
        Some(Responder::Several) => format!("{address} (it leads to several instances)"),
        _ => format!("{address} (no member has responded yet)"),
    }
}

/// Formats addresses for a message, separated by commas.
pub(super) fn list(addresses: &BTreeSet<String>) -> String {
    Vec::from_iter(addresses.iter().map(String::as_str)).join(", ")
}

/// The address of a standalone member, which is its own only founder. Its network is within the
/// process, so no socket has this address.
pub(super) const STANDALONE_ADDRESS: &str = "standalone:1";
