//! The work of a turn that depends on the [`Lifecycle`] state: the transitions that follow from the
//! status and the probes, and the actions of each state (docs/design/instances.md, "Lifecycle").
//!
//! With founders, the probes of peers drive these transitions. With an anchor, its record does, and
//! `anchored.rs` takes over in these states:
//!
//! | state | with founders | with an anchor |
//! |---|---|---|
//! | `Verifying` | resumes unless the store is a copy | also waits for the record |
//! | `Discovering` | joins or bootstraps, as the peers allow | does what the record says |
//! | `Bootstrapping`, `Joining` | ends if peers show another cluster | ends if the record does |
//! | `Active` | retires if isolated beside a successor | retires if the record has a successor |

use std::time::Duration;

use super::{Action, Controller, ISOLATION_MAX, STARTING, conflicts};
use crate::{
    base::{id::Lineage, mutant::Mutant},
    core::node::bootstrap_check::{self, BootstrapWait},
    member::{
        copy_check::Verdict,
        discovery::{self, Decision, Discovery, find_cluster},
        introduction::InstanceStage,
        lifecycle::{Lifecycle, LifecycleEvent},
        rescue::SurvivorView,
    },
};

impl Controller {
    /// Applies the transitions that follow from the node's status and the latest probes.
    pub(super) fn advance_lifecycle(&mut self, now: Duration) {
        // `belongs` means that the node has the state of a bootstrapped cluster.
        let belongs = self.status().is_some_and(|status| status.belongs);
        match &self.lifecycle {
            Lifecycle::Bootstrapping | Lifecycle::Joining(_) if belongs => {
                self.transition(LifecycleEvent::Admitted);
            }
            // The anchor decides which cluster is the right one, whatever peers say.
            _ if self.anchor.is_some() => {}
            Lifecycle::Bootstrapping => self.advance_bootstrap(now),
            Lifecycle::Joining(target) => self.advance_join(*target, now),
            Lifecycle::Active => self.retire_if_replaced(now),
            Lifecycle::Rescuing(_) => self.advance_rescue(now),
            _ => {}
        }
    }

    /// Gives up the bootstrap if a cluster exists that does not list this node.
    fn advance_bootstrap(&mut self, now: Duration) {
        let has_other_cluster = self
            .peers
            .recent(InstanceStage::Member, now)
            .any(|peer| peer.lineage.is_some() && !peer.lists(self.id()));
        if has_other_cluster {
            self.transition(LifecycleEvent::Superseded);
        }
    }

    /// Makes sure that a joining node applies to only one cluster, whose lineage is `target`.
    fn advance_join(&mut self, target: Option<Lineage>, now: Duration) {
        // An error means that members of two different clusters answer.
        let found = find_cluster(&self.settings, &self.peers, now).map(|cluster| cluster?.lineage);
        match (target, found) {
            (None, Ok(Some(lineage))) => {
                self.transition(LifecycleEvent::ClusterFound(Some(lineage)))
            }
            // There are two clusters, and this instance has named no lineage in its probes. Both
            // could therefore add its id, so the node gives up that id.
            (None, Err(_)) => self.transition(LifecycleEvent::Superseded),
            // The first cluster may have added this id, so the second needs another.
            (Some(first), Ok(Some(second))) if first != second => {
                self.transition(LifecycleEvent::Superseded);
            }
            _ => {}
        }
    }

    /// Gives up the node's store if another survivor has rescued the cluster.
    fn retire_if_replaced(&mut self, now: Duration) {
        // A cluster that still has a quorum is never given up, whatever others claim.
        let isolated_since = self.node.as_ref().and_then(|node| node.isolated_since);
        let is_isolated = isolated_since.is_some_and(|at| now >= at + ISOLATION_MAX);
        if is_isolated && conflicts::member_of_successor(&self.peers, self.status(), now).is_some()
        {
            self.transition(LifecycleEvent::Superseded);
        }
    }

    /// Polls the rescue in progress, and applies its outcome.
    fn advance_rescue(&mut self, now: Duration) {
        let Lifecycle::Rescuing(rescue) = &mut self.lifecycle else { return };
        let Some(node) = &mut self.node else { return };
        let Some((status, _)) = &node.status else { return };

        let successor = conflicts::member_of_successor(&self.peers, Some(status), now);
        let survivor =
            SurvivorView { status, directory: &self.directory, peers: &self.peers, successor };
        match rescue.poll(&survivor, now) {
            Ok(false) => {}
            Ok(true) => self.transition(LifecycleEvent::RescueApproved),
            Err(error) => {
                node.refused_rescue = Some(error.clone());
                self.transition(LifecycleEvent::RescueRefused(error));
            }
        }
    }

    /// Gives the bootstrap check the facts that no peer states in a probe, such as the silence of a
    /// founder, and acts on an objection that the check has found.
    pub(super) fn update_bootstrap_check(&mut self, actions: &mut Vec<Action>, now: Duration) {
        let may_found =
            matches!(self.lifecycle, Lifecycle::Discovering(_) | Lifecycle::Bootstrapping);
        if !may_found || self.anchor.is_some() {
            return;
        }
        discovery::report_silence(&mut self.bootstrap_check, &self.settings, &self.peers);

        // A connection that was meant for another member suggests that a cluster exists. That
        // counts only for a sole founder without a node: such connections are a normal part of a
        // bootstrap with several founders, and also occur once a sole founder has started its node.
        let is_alone = self.settings.founders.len() == 1 && self.node.is_none();
        if is_alone {
            // The source of that connection has not shown that it has data, so it is reported as
            // `Unknown`, which prevents a bootstrap only while such connections keep coming.
            if let Some(source) = self.links.misdirected_from {
                let name = discovery::name(&source.to_string());
                self.bootstrap_check.contacted(&name, bootstrap_check::ReportedState::Unknown, now);
            }
        }

        // An instance that has met a cluster records that durably, so that it does not bootstrap
        // after a restart either.
        if self.bootstrap_check.has_met_cluster() && !self.remembers_cluster {
            self.remembers_cluster = true;
            actions.push(Action::RememberCluster);
        }

        self.asks_to_found = self.may_found() && self.bootstrap_check.was_asked(now);

        // An objection can also arrive after the node has started, and must then keep the node from
        // finishing its bootstrap.
        self.report.for_node.suspends_bootstrap = self.node.is_some()
            && match self.bootstrap_check.decide(now) {
                // A silent founder needs no suspension, because the node waits for that founder in
                // its own handshake with the other founders.
                Ok(_) | Err(BootstrapWait::SilentFounders(_)) => {
                    self.anchor.is_none() && !self.bootstrap_check.is_wanted(now)
                }
                Err(_) => true,
            };
    }

    /// Adds the actions of the current state. Returns the reason why the instance cannot serve.
    pub(super) fn add_lifecycle_actions(
        &self,
        actions: &mut Vec<Action>,
        now: Duration,
    ) -> Option<String> {
        match &self.lifecycle {
            Lifecycle::Starting => Some(STARTING.to_owned()),
            Lifecycle::Verifying(check) => {
                match check.verdict(&self.peers, &self.directory, now) {
                    Verdict::Undecided => {}
                    // The anchor must show first that the cluster has not been replaced.
                    Verdict::Start if self.anchor.is_some() => {}
                    Verdict::Start => actions.push(Action::Resume),
                    Verdict::Copy(address) => actions.push(Action::RejectCopy(address)),
                }
                Some(STARTING.to_owned())
            }
            // After a store was set aside, the search starts only at the later time `since`, so
            // that an instance that is rejected again and again does not fill its disk with old
            // stores.
            Lifecycle::Discovering(since) if now < *since => {
                Some("waiting before rejoining the cluster with an empty store".to_owned())
            }
            // With an anchor, `consult_anchor` adds the actions of these states.
            Lifecycle::Discovering(_) | Lifecycle::Bootstrapping | Lifecycle::Joining(_)
                if self.anchor.is_some() =>
            {
                self.node_waiting(now)
            }
            Lifecycle::Discovering(_) => {
                match self.discovery(now).decide() {
                    Decision::Wait(reason) => {
                        return self.waits_for_stranger().or(Some(self.with_listener_hint(reason)));
                    }
                    Decision::Bootstrap(id, approval) => {
                        actions.push(Action::Bootstrap(id, approval))
                    }
                    Decision::Join(cluster) => actions.push(Action::Join(cluster)),
                }
                Some(STARTING.to_owned())
            }
            Lifecycle::Bootstrapping => match self.bootstrap_check.decide(now) {
                // The check has met a cluster with data. That is usually the one being
                // bootstrapped, so the node's own reason for waiting is reported, unless a stranger
                // has called.
                Err(BootstrapWait::HasMet(_)) => {
                    self.waits_for_stranger().or_else(|| self.node_waiting(now))
                }
                Ok(_) | Err(BootstrapWait::SilentFounders(_)) => self.node_waiting(now),
                Err(wait) => Some(self.discovery(now).explain(&wait)),
            },
            Lifecycle::Joining(_) => {
                let node_reason = self.node_waiting(now)?;
                match find_cluster(&self.settings, &self.peers, now) {
                    Ok(_) => Some(node_reason),
                    Err(ambiguity) => Some(ambiguity.to_string()),
                }
            }
            Lifecycle::Active => {
                // A member has reported that this store is a copy, whose original still runs.
                if let Some(address) = self.running_original(now) {
                    actions.push(Action::RejectCopy(address.clone()));
                }
                self.node_waiting(now)
            }
            Lifecycle::Rescuing(rescue) => {
                // The rescue must wait until the old leases have expired.
                if rescue.needs_longest_ttl() {
                    actions.push(Action::MeasureLeases);
                }
                // If the node serves, the rescue is going to be refused, and must not make the
                // member unready meanwhile.
                if self.node_waiting(now).is_some() { Some(rescue.describe()) } else { None }
            }
            Lifecycle::Replacing(_) | Lifecycle::Retiring => {
                if let Some(id) = self.id() {
                    actions.push(Action::StopNode(id));
                }
                let purpose = if self.is_leaving { "leave the" } else { "move to a new" };
                Some(format!("stopping the node to {purpose} cluster"))
            }
            Lifecycle::Damaged(repair) => {
                // Without a confirmed quorum, the store may hold writes that the cluster needs.
                if repair.is_confirmed() || Mutant::RepairsUnasked.active() {
                    actions.push(Action::ReplaceStore);
                }
                Some(repair.describe())
            }
            Lifecycle::Stopped { reason, .. } => Some(reason.clone()),
        }
    }

    fn discovery(&self, now: Duration) -> Discovery<'_> {
        Discovery {
            settings: &self.settings,
            peers: &self.peers,
            check: &self.bootstrap_check,
            now,
        }
    }

    /// Returns the reason why the node cannot serve, followed by the reason why the last rescue was
    /// refused. Returns `None` if it serves.
    fn node_waiting(&self, now: Duration) -> Option<String> {
        let Some(status) = self.status() else { return Some(STARTING.to_owned()) };
        let reason = match &status.waiting {
            Some(waiting) => {
                self.describe_lost_majority(waiting, now).unwrap_or_else(|| self.describe(waiting))
            }
            None => self.unreachable_leader()?,
        };
        match self.node.as_ref().and_then(|node| node.refused_rescue.as_ref()) {
            Some(error) => Some(format!("{reason}. No rescue: {error}")),
            None => Some(reason),
        }
    }
}
