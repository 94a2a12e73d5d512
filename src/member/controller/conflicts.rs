//! Detection of other clusters with the same name, and of disagreements about the founders.
//!
//! Each turn starts a new [`TurnReport`] from the latest introductions. Its warnings are for the
//! operator. Its conflict goes to the node, where it makes a sole voter refuse clients
//! (docs/design/identity.md, "Configured peers"). So does the age of a cluster that misses a member
//! at a sole founder's address (docs/design/identity.md, "Two clusters with one name").

use std::{collections::BTreeSet, time::Duration};

use super::{Controller, TurnReport};
use crate::{
    base::{
        collections::{self, CollectOrdered},
        mutant::Mutant,
    },
    core::node::{Conflict, Status, bootstrap_check::BootstrapWait},
    driver::probes::stopping,
    member::{
        discovery::list,
        introduction::{InstanceStage, Introduction},
        own_address::DNS_CACHE_MAX,
        peers::Peers,
    },
};

/// Returns a member of a cluster that has replaced this one in a rescue. A peer's `succeeded` lists
/// the clusters that its own has replaced.
pub(super) fn member_of_successor<'a>(
    peers: &'a Peers,
    status: Option<&Status>,
    now: Duration,
) -> Option<&'a Introduction> {
    let status = status?;
    peers.recent(InstanceStage::Member, now).find(|peer| {
        // In release 0.2, a client could write a cluster's own lineage into the list of those that
        // it has replaced, so a member of this cluster does not count.
        let is_outsider = peer.lineage.is_some_and(|lineage| lineage != status.lineage);
        peer.succeeded.contains(&status.lineage) && is_outsider
    })
}

impl Controller {
    /// Returns a report with the warnings and the conflict that follow from the latest probes.
    pub(super) fn conflict_report(&self, now: Duration) -> TurnReport {
        let mut report = TurnReport::default();
        let Some(status) = self.status() else { return report };
        if !self.lifecycle.is_member() {
            return report;
        }
        // With an anchor, instances have no fixed addresses, so another cluster may well answer at
        // the former address of a peer. The anchor's record shows whether that cluster is a rival.
        if self.anchor.is_some() {
            report.for_node.warnings = self.copy_warnings(now);
            return report;
        }

        for peer in self.peers.recent(InstanceStage::Member, now) {
            if self.is_foreign(peer, status) {
                self.report_foreign_peer(peer, status, &mut report);
            }
        }

        // An ordinary update causes this warning too, so it is logged only if it lasts.
        report.transient_warning = self.voters_warning(status);
        report.for_node.warnings.extend(report.transient_warning.clone());
        match self.listed_voters() {
            Some(voters) => report.for_node.warnings.extend(self.outdated_founders_warning(voters)),
            None => report.for_node.warnings.extend(self.founder_warnings()),
        }
        report.for_node.warnings.extend(self.sole_voter_warning(status));
        report.for_node.warnings.extend(self.copy_warnings(now));
        // This warns of founder addresses at which several processes have answered within
        // `DNS_CACHE_MAX`, a minute. The period is long, because a load balancer is probed rarely,
        // and may lead to one instance several times in a row.
        let shared = self.bootstrap_check.shared_names(now, DNS_CACHE_MAX);
        report
            .for_node
            .warnings
            .extend(shared.map(|name| BootstrapWait::Shared(name.clone()).to_string()));

        collections::sort(&mut report.for_node.warnings);
        report.for_node.warnings.dedup();
        report
    }

    /// Adds the warning and the conflict that follow from `peer`, a member of another cluster.
    fn report_foreign_peer(&self, peer: &Introduction, status: &Status, report: &mut TurnReport) {
        let is_predecessor = self.is_predecessor(peer, status);
        let configured = self.configured_address(peer);
        let address = configured.unwrap_or(peer.location.name());

        // The survivors of a predecessor are expected, unless they have a quorum.
        if !is_predecessor || peer.is_serving {
            report.for_node.warnings.push(format!(
                "possible split brain: the instance at {address} belongs to another cluster \
                 with this name; stop one of the two clusters, and restart its instances with \
                 empty directories"
            ));
        }

        // Only a peer at a configured address causes a conflict, and a predecessor normally does
        // not, because a restored cluster waits for most of its founders before it serves. Without
        // founders there is no such wait, so only the conflict keeps this cluster from serving
        // beside a predecessor that serves too.
        let is_unguarded = peer.is_serving && self.settings.founders.is_empty();
        if (!is_predecessor || is_unguarded) && configured.is_some() {
            report.for_node.conflict =
                Some(Conflict { address: address.clone(), lineage: peer.lineage });
        }

        if !self.is_rival(peer, status) {
            return;
        }
        if let Some(since_ms) = peer.member_since_ms {
            let earliest = report.for_node.rival_since_ms.get_or_insert(since_ms);
            *earliest = since_ms.min(*earliest);
        } else if peer.is_serving {
            // Without the peer's age, either cluster may be the second one. This one therefore
            // keeps its store, and only refuses clients while the other serves.
            report.for_node.conflict =
                Some(Conflict { address: address.clone(), lineage: peer.lineage });
        }
    }

    /// Returns whether this instance is a sole founder, and `peer` belongs to a cluster that it may
    /// have grown into before it lost its disk.
    fn is_rival(&self, peer: &Introduction, status: &Status) -> bool {
        let founders = &self.settings.founders;
        let Some(address) = founders.first() else { return false };
        // Until a restarted node leads, its log may still add voters.
        let is_alone = founders.len() == 1 && self.leads() && stopping::voters(status).count() == 1;
        // A restore or a rescue is an operator's decision, whichever of the two it has started.
        let is_first_of_line = status.predecessors.is_empty() && !self.is_predecessor(peer, status);
        is_alone
            && is_first_of_line
            && !peer.descends_from(status.lineage)
            && peer.misses_member_at(address)
            && self.peers.includes_itself(address)
            && !Mutant::SoleFounderServesOn.active()
    }

    /// Returns whether `peer` is a member of another cluster than this instance.
    fn is_foreign(&self, peer: &Introduction, status: &Status) -> bool {
        match peer.lineage {
            Some(_) => !peer.may_share(self.lineage()),
            // Without a lineage, the peer is foreign if neither it nor this instance lists the
            // other as a member. A peer that has just started has no log, and knows no members yet.
            None => {
                let is_listed = peer.id.is_some_and(|id| status.members.contains_key(&id));
                peer.log_end.index > 0 && !is_listed && !peer.lists(Some(status.id))
            }
        }
    }

    /// Returns whether `peer` may belong to a cluster that this one was restored or rescued from.
    fn is_predecessor(&self, peer: &Introduction, status: &Status) -> bool {
        if status.predecessors.iter().any(|lineage| peer.may_share(Some(*lineage))) {
            return true;
        }
        // `succeeded` has the clusters that this one has replaced in a rescue. Unlike
        // `predecessors`, it also covers the rescues of releases before 0.3.
        let Some(node) = &self.node else { return false };
        node.succeeded.iter().any(|lineage| peer.may_share(Some(*lineage)))
    }

    /// Returns the founder address or seed that belongs to `peer`.
    fn configured_address(&self, peer: &Introduction) -> Option<&String> {
        // Instances that have each run alone list only themselves, whatever `founders` says now.
        self.founders().iter().chain(self.settings.addresses()).find(|address| {
            *address == peer.location.name()
                || self.peers.responders(address).any(|other| other.nonce == peer.nonce)
        })
    }

    /// Describes the difference between the configured founders and the cluster's list of `voters`.
    fn outdated_founders_warning(&self, voters: &BTreeSet<String>) -> Option<String> {
        let founders = &self.settings.founders;
        (!founders.is_empty() && founders != voters).then(|| {
            format!(
                "this instance's `founders` ({}) differ from the cluster's list of voters ({}), \
                 which stays in force: correct `founders` for the next start, or change the list \
                 with `quorate members set-voters`",
                list(founders),
                list(voters)
            )
        })
    }

    /// Describes the difference between the listed and the actual voters.
    fn voters_warning(&self, status: &Status) -> Option<String> {
        let founders = self.founders();
        let voters = status.members.iter().filter(|(_, member)| member.voter);
        let voters = voters.map(|(id, _)| self.directory.name(&[*id])).collect_set();
        if founders.is_empty() || voters == *founders {
            return None;
        }
        Some(format!(
            "the voters ({}) differ from the listed ones ({}): if this persists, start an \
             instance at each listed address, or change the list with `quorate members set-voters`",
            list(&voters),
            list(founders)
        ))
    }

    /// Describes a cluster of several instances that is configured to have only one voter.
    fn sole_voter_warning(&self, status: &Status) -> Option<String> {
        let voters: Vec<_> = status.members.iter().filter(|(_, member)| member.voter).collect();
        // With more founders, `voters_warning` reports the missing ones.
        if voters.len() != 1 || status.members.len() == 1 || self.founders().len() > 1 {
            return None;
        }
        Some(format!(
            "all instances depend on the only voter, {}, and stop serving without it: list three \
             instances with `quorate members set-voters`",
            self.directory.name(&[*voters[0].0])
        ))
    }

    /// Describes the members that have other founders.
    fn founder_warnings(&self) -> Vec<String> {
        let founders = &self.settings.founders;
        let mut warnings = Vec::new();
        if founders.is_empty() {
            return warnings;
        }
        for peer in self.peers.introductions() {
            let is_member = peer.stage == InstanceStage::Member && peer.may_share(self.lineage());
            // A member that has only seeds lists no founders.
            let has_other_founders = !peer.founders.is_empty() && peer.founders != *founders;
            if !is_member || !has_other_founders || peer.location.name().is_empty() {
                continue;
            }
            warnings.push(format!(
                "the member at {} lists different founders ({}) than this instance: start all \
                 instances with the same list",
                peer.location.name(),
                list(&peer.founders)
            ));
        }
        warnings
    }
}
