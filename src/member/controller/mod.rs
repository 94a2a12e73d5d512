//! The membership controller: all decisions of an instance, without I/O, so that the simulator runs
//! them unchanged. See docs/design/instances.md.

mod anchored;
mod callers;
mod conflicts;
mod copies;
mod exchange;
mod leader;
mod learner;
mod links;
mod quorum;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub(crate) use self::links::{Links, TransportAction};
pub(crate) use self::quorum::stop_request;
use self::{callers::Callers, copies::Copies, leader::LeaderState};
use super::{
    anchor::{Protocol, Record},
    copy_check::{CopyCheck, Verdict},
    directory::{Directory, Location},
    discovery::{self, Cluster, Decision, Discovery, find_cluster},
    introduction::Stage,
    lifecycle::{Event, Lifecycle},
    own_address::OwnAddress,
    peers::Peers,
    reconcile::Change,
    repair::{Challenges, Repair},
    rescue::{ALLOW_EMPTY, Requester, Rescue, RescueError, Survivor},
    settings::Settings,
};
use crate::{
    id::{Lineage, NodeId},
    mutant::Mutant,
    node::{
        Conflict, Status, Waiting,
        bootstrap_check::{self, BootstrapCheck, Permit, Wait},
    },
};

/// A step that the owner of the controller must carry out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Transport(TransportAction),
    /// Start a node that bootstraps the cluster under this id.
    Bootstrap(NodeId, Permit),
    /// Record durably that a cluster exists.
    RememberCluster,
    /// Start the node that has waited for the check of its store.
    Resume,
    /// Stop, because the store is a copy of that of the member at this address.
    RejectCopy(String),
    /// Start a node that joins this cluster.
    Join(Cluster),
    /// Stop the node with this id. Repeated until it has stopped.
    StopNode(NodeId),
    /// Set the damaged store aside.
    ReplaceStore,
    /// Request a change, and report the result with [`Controller::change_finished`].
    Change(Change),
    /// Perform a linearizable read, and report the result with [`Controller::read_finished`].
    ConfirmQuorum,
    /// Call [`Controller::set_longest_ttl`]. Repeated until that is done.
    MeasureLeases,
    /// Keep the data of the store that has waited for its check, and do not start its node.
    KeepData,
    /// Delete the kept data.
    DiscardData,
    /// Record durably that this instance may be the founder of the cluster with this lineage.
    SaveIntent(Lineage),
    /// Start the first node of the cluster that this record of the anchor describes.
    Found(Record),
}

/// The purpose for which a node was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NodeStart {
    Bootstrap,
    /// It joins the cluster with this lineage. No other one may add it.
    Join(Option<Lineage>),
    /// Its store has the data of a member.
    Resume,
    /// It is the first member of a rescued cluster.
    Rescue,
}

#[derive(Debug)]
pub(crate) struct Controller {
    settings: Settings,
    lifecycle: Lifecycle,
    node: Option<LocalNode>,
    peers: Peers,
    directory: Directory,
    /// The version of the directory that all peers have been told of.
    announced: u64,
    /// The entries of that version that were not parked.
    announced_entries: Vec<(NodeId, Location)>,
    address: OwnAddress,
    links: Links,
    /// The connected members of the previous turn.
    previously_connected: BTreeSet<NodeId>,
    /// The address that the transport dials for each member.
    dialed: BTreeMap<NodeId, String>,
    /// The address of each peer that this learner neither dials nor probes.
    parked: BTreeMap<NodeId, String>,
    check: BootstrapCheck,
    /// If the instance has an anchor, this decides in place of `check` and `callers`.
    anchor: Option<Protocol>,
    callers: Callers,
    copies: Copies,
    /// Whether the data directory shows that the instance has met its cluster.
    remembers_cluster: bool,
    /// The time at which the next probe is due.
    next_probe_at: Duration,
    is_leaving: bool,
    /// The founders that another member has last listed.
    learned_founders: BTreeSet<String>,
    /// The conclusions of the latest turn.
    report: Report,
}

/// The running node.
#[derive(Debug)]
struct LocalNode {
    id: NodeId,
    boot: u64,
    start: NodeStart,
    /// The latest status, and the time at which it arrived.
    status: Option<(Status, Duration)>,
    /// The clusters that this one has replaced in a rescue.
    succeeded: BTreeSet<Lineage>,
    /// The time since which the responsive voters have not been a quorum.
    isolated_since: Option<Duration>,
    /// The time since which the node has known no leader.
    leaderless_since: Option<Duration>,
    /// With an anchor, whether the node has been a voter, or a learner beside enough voters.
    has_had_role: bool,
    /// While the vote of a former stand-in is vacant, the number of voters that there were with it.
    voters_with_stand_in: Option<usize>,
    leader: LeaderState,
    challenges: Challenges,
    refused_rescue: Option<RescueError>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    /// The reason why the instance cannot serve, with the remedy.
    pub(super) waiting: Option<String>,
    /// Problems that need an operator, but do not stop this instance.
    pub(super) warnings: Vec<String>,
    /// The one of them that also applies while the cluster changes its voters, as after a restore.
    pub(super) voters_differ: Option<String>,
    /// A configured peer whose history is unrelated to this cluster's.
    pub(super) conflict: Option<Conflict>,
    /// Whether the node must not complete the bootstrap that it has begun.
    pub(super) suspends_bootstrap: bool,
    /// Whether nothing is due, so that turns can be skipped until something changes.
    is_idle: bool,
}

impl Controller {
    pub(crate) fn new(settings: Settings) -> Self {
        let mut directory = Directory::default();
        for address in &settings.founders {
            directory.set(settings.founder_id(address), Location::at(address));
        }
        Self {
            check: discovery::new_check(&settings),
            anchor: settings.anchor.map(|_| Protocol::new(&settings)),
            settings,
            lifecycle: Lifecycle::Starting,
            node: None,
            peers: Peers::default(),
            directory,
            announced: 0,
            announced_entries: Vec::new(),
            address: OwnAddress::default(),
            links: Links::default(),
            previously_connected: BTreeSet::new(),
            dialed: BTreeMap::new(),
            parked: BTreeMap::new(),
            callers: Callers::default(),
            copies: Copies::default(),
            remembers_cluster: false,
            next_probe_at: Duration::MAX,
            is_leaving: false,
            learned_founders: BTreeSet::new(),
            report: Report { waiting: Some(STARTING.to_owned()), ..Report::default() },
        }
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(super) fn directory(&mut self) -> &mut Directory {
        &mut self.directory
    }

    pub(super) fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the reason why the instance cannot serve, with the remedy.
    pub(crate) fn waiting(&self) -> Option<&str> {
        match &self.lifecycle {
            Lifecycle::Stopped { reason, .. } => Some(reason),
            _ => self.report.waiting.as_deref(),
        }
    }

    /// Describes a wait of the node for the user of a `Member`, who knows addresses but no ids.
    pub(super) fn describe(&self, waiting: &Waiting) -> String {
        match waiting {
            Waiting::Admission if self.anchor.is_some() => format!(
                "waiting for the leader to add this instance: if this persists, check that the \
                 other instances can connect to {}, or set `advertise`",
                self.location().address
            ),
            Waiting::Admission => {
                "waiting for the leader to add this instance: if this persists, check that a \
                 majority of the voters is running with its data"
                    .to_owned()
            }
            _ => waiting.describe(|ids| self.directory.name(ids)),
        }
    }

    /// Returns the address by which an operator knows a member.
    pub(super) fn name(&self, id: NodeId) -> String {
        self.directory.name(&[id])
    }

    /// Returns whether turns can be skipped, as long as the node has this status.
    pub(super) fn is_idle(&self, current: Option<&Status>) -> bool {
        let is_unchanged = |current: &Status| {
            self.status().is_some_and(|known| {
                (known.term, known.leader, known.release)
                    == (current.term, current.leader, current.release)
                    && (&known.waiting, &known.peers) == (&current.waiting, &current.peers)
                    && (&known.members, &known.synced) == (&current.members, &current.synced)
            })
        };
        self.report.is_idle && current.is_none_or(is_unchanged)
    }

    /// Returns the time at which an idle controller needs a turn.
    pub(super) fn next_probe_at(&self) -> Duration {
        self.next_probe_at.min(self.anchor.as_ref().map_or(Duration::MAX, Protocol::next_turn_at))
    }

    /// Returns whether the instance has a member's data, and has not started its node yet.
    pub(super) fn is_verifying(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Verifying(_))
    }

    /// Records that the store has the data of member `id`. Returns whether its node must wait for
    /// [`Action::Resume`].
    pub(super) fn store_found(&mut self, id: NodeId, lineage: Lineage, now: Duration) -> bool {
        if let Some(check) = CopyCheck::new(id, lineage, &self.settings, &self.directory, now) {
            self.transition(Event::StoreFound(check));
        }
        self.is_verifying()
    }

    /// Records that the instance has no store. It looks for its cluster from `since` on.
    pub(super) fn store_absent(&mut self, has_met_cluster: bool, since: Duration) {
        self.check = discovery::new_check(&self.settings);
        self.remembers_cluster = has_met_cluster;
        if has_met_cluster && !Mutant::FoundsAgain.active() {
            self.check.remember_cluster();
        }
        self.node = None;
        self.address.remember(None, since);
        self.transition(Event::StoreAbsent(since));
    }

    pub(super) fn store_damaged(&mut self, cause: String, now: Duration) {
        self.node = None;
        self.transition(Event::DamageFound(Repair::new(cause, self.settings.nonce, now)));
    }

    /// Returns `false` if no other member can exist that could replace the store of member `id`.
    pub(super) fn may_have_peers(&self, id: Option<NodeId>) -> bool {
        if let Some(status) = self.status().filter(|status| status.belongs) {
            return status.members.iter().any(|(id, member)| member.voter && *id != status.id);
        }
        let is_other = |address: &String| {
            !self.peers.is_itself(address) && Some(self.settings.founder_id(address)) != id
        };
        let mut others = self.directory.iter().filter(|(other, _)| Some(*other) != id);
        self.settings.addresses().any(is_other)
            || others.any(|(_, location)| is_other(&location.address))
    }

    pub(super) fn node_started(&mut self, id: NodeId, boot: u64, start: NodeStart, now: Duration) {
        if start == NodeStart::Resume {
            let name = self.directory.get(id).map(Location::name);
            let founder = name.filter(|address| self.settings.founders.contains(*address));
            self.address.remember(founder.cloned(), now);
        }
        self.node = Some(LocalNode {
            id,
            boot,
            start,
            status: None,
            succeeded: BTreeSet::new(),
            isolated_since: None,
            leaderless_since: None,
            has_had_role: false,
            voters_with_stand_in: None,
            leader: LeaderState::default(),
            challenges: Challenges::default(),
            refused_rescue: None,
        });
        // The transport drops its connections when the member id changes.
        self.dialed.clear();
        self.parked.clear();
        self.transition(match start {
            NodeStart::Bootstrap => Event::BootstrapStarted,
            NodeStart::Join(lineage) => Event::JoinStarted(lineage),
            NodeStart::Resume => Event::Admitted,
            NodeStart::Rescue => Event::RescueCompleted,
        });
    }

    /// Records that the instance has stopped. The first reason is kept.
    pub(super) fn stopped(&mut self, reason: String, has_left: bool) {
        if let Some(anchor) = &mut self.anchor {
            anchor.abort_rescue(RescueError::Ended { why: reason.clone() });
        }
        self.transition(Event::Stopped { reason, has_left });
    }

    /// Like [`leave`](Self::leave), for an instance that stops after `patience` in any case.
    pub(crate) fn leave_within(&mut self, patience: Duration, now: Duration) {
        let Some(anchor) = &mut self.anchor else { return self.leave() };
        anchor.leave(patience, now);
        self.is_leaving = true;
        self.refresh();
    }

    /// Asks the leader to remove this instance, which has no anchor.
    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
        if matches!(self.lifecycle, Lifecycle::Discovering(_)) {
            self.stopped(HAS_LEFT.to_owned(), true);
        }
        self.refresh();
    }

    /// Returns whether the instance has an address to announce, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn has_address(&self) -> bool {
        self.id().is_some_and(|id| self.directory.get(id).is_some())
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Returns `None` while the instance runs, and then whether it has left its cluster.
    pub(crate) fn has_left(&self) -> Option<bool> {
        match self.lifecycle {
            Lifecycle::Stopped { has_left, .. } => Some(has_left),
            _ => None,
        }
    }

    /// Starts a rescue. The requester receives exactly one outcome.
    pub(crate) fn request_rescue(
        &mut self,
        lost: BTreeSet<String>,
        requester: Requester,
        now: Duration,
    ) {
        let is_running = self.has_left().is_none();
        match &mut self.anchor {
            Some(anchor) if is_running => {
                anchor.request_rescue(lost.contains(ALLOW_EMPTY), requester, now);
                self.refresh();
            }
            _ => self.transition(Event::RescueRequested(Rescue::new(lost, requester, now))),
        }
    }

    /// Returns whether the node is being stopped so that a new cluster can start from its data.
    pub(super) fn is_replacing(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Replacing(_))
    }

    pub(super) fn set_longest_ttl(&mut self, ttl: Duration) {
        let limit = self.status().map_or(Duration::ZERO, |status| status.limits.session_ttl_max);
        if let Lifecycle::Rescuing(rescue) = &mut self.lifecycle {
            // A lost member may have opened a session that no survivor knows of.
            rescue.set_longest_ttl(ttl.max(self.settings.session_ttl.min(limit)));
        }
    }

    pub(super) fn set_succeeded(&mut self, lineages: BTreeSet<Lineage>) {
        if let Some(node) = self.node.as_mut().filter(|node| node.succeeded != lineages) {
            node.succeeded = lineages;
            self.refresh();
        }
    }

    pub(super) fn read_finished(&mut self, has_succeeded: bool, now: Duration) {
        if let Some(node) = &mut self.node {
            node.challenges.finish_read(has_succeeded, now);
        }
    }

    /// Probes all peers again in the next turn.
    pub(super) fn refresh(&mut self) {
        self.peers.refresh();
        self.report.is_idle = false;
    }

    /// Returns the steps that are due. `status` is a new status of the node, if one has arrived.
    pub(super) fn turn(
        &mut self,
        status: Option<Status>,
        links: Links,
        now: Duration,
    ) -> Vec<Action> {
        self.previously_connected = std::mem::replace(&mut self.links, links).connected;
        let has_new_status = status.is_some_and(|status| self.update_status(status, now));
        self.clear_suspects(now);
        self.update_own_location(now);
        self.advance(now);

        let mut actions = Vec::new();
        self.report = self.conflict_report(now);
        self.update_check(&mut actions, now);
        self.report.waiting = self.act(&mut actions, now);
        self.consult_anchor(&mut actions, now);
        if let Some(node) = &mut self.node {
            actions.extend(node.challenges.start_read(now).then_some(Action::ConfirmQuorum));
        }
        if has_new_status && matches!(self.lifecycle, Lifecycle::Active) {
            actions.extend(self.reconcile(now).map(Action::Change));
        }
        let is_probing_often = self.update_links(&mut actions, now);
        self.report.is_idle = matches!(self.lifecycle, Lifecycle::Active)
            && self.report.waiting.is_none()
            && self.previously_connected == self.links.connected
            && !(self.is_leaving || is_probing_often)
            && self.applicants(now).next().is_none()
            && self
                .node
                .as_ref()
                .is_some_and(|node| node.challenges.is_empty() && node.leader.is_idle());
        actions
    }

    fn transition(&mut self, event: Event) {
        self.lifecycle.apply(event);
        self.refresh();
    }

    fn id(&self) -> Option<NodeId> {
        self.node.as_ref().map(|node| node.id)
    }

    fn status(&self) -> Option<&Status> {
        Some(&self.node.as_ref()?.status.as_ref()?.0)
    }

    /// Returns the lineage of this instance's cluster, or of the one that it is joining.
    fn lineage(&self) -> Option<Lineage> {
        match self.lifecycle {
            Lifecycle::Joining(lineage) => lineage,
            _ => self
                .status()
                .map(|status| status.lineage)
                .filter(|lineage| *lineage != Lineage::NONE),
        }
    }

    /// Returns `false` if the status is that of an earlier node.
    fn update_status(&mut self, status: Status, now: Duration) -> bool {
        let Some(node) = self.node.as_mut().filter(|node| node.id == status.id) else {
            return false;
        };
        let is_isolated = match status.waiting {
            Some(Waiting::Voters(_)) => true,
            // These take precedence over missing voters in the status.
            Some(Waiting::CutTail | Waiting::GoodState) => status.leader.is_none(),
            _ => false,
        };
        node.isolated_since = node.isolated_since.or(Some(now)).filter(|_| is_isolated);
        node.refused_rescue.take_if(|_| status.leader.is_some());
        if status.leader.is_some() {
            self.copies.note_leader();
            node.leaderless_since = None;
        } else {
            node.leaderless_since.get_or_insert(now);
        }
        if status.belongs && status.lineage != Lineage::NONE {
            self.directory.set_lineage(status.lineage);
        }
        if let Some((previous, _)) = node.status.replace((status, now)) {
            self.track_stand_ins(&previous);
            self.announce_new_members(&previous);
        }
        true
    }

    /// Applies the transitions that follow from the node's status and the latest probes.
    fn advance(&mut self, now: Duration) {
        let belongs = self.status().is_some_and(|status| status.belongs);
        match &self.lifecycle {
            Lifecycle::Bootstrapping | Lifecycle::Joining(_) if belongs => {
                self.transition(Event::Admitted);
            }
            // The anchor decides which cluster is the right one, whatever peers say.
            _ if self.anchor.is_some() => {}
            Lifecycle::Bootstrapping => {
                let mut members = self.peers.recent(Stage::Member, now);
                if members.any(|peer| peer.lineage.is_some() && !peer.lists(self.id())) {
                    drop(members);
                    self.transition(Event::Superseded);
                }
            }
            Lifecycle::Joining(target) => {
                let cluster = find_cluster(&self.settings, &self.peers, now);
                match (*target, cluster.map(|cluster| cluster?.lineage)) {
                    (None, Ok(found @ Some(_))) => self.transition(Event::ClusterFound(found)),
                    // Both clusters would add an instance that names no lineage.
                    (None, Err(_)) => self.transition(Event::Superseded),
                    // The first cluster may have added this id, so the second needs another.
                    (Some(first), Ok(Some(second))) if first != second => {
                        self.transition(Event::Superseded);
                    }
                    _ => {}
                }
            }
            Lifecycle::Active => {
                // A cluster that still has a quorum is never given up, whatever others claim.
                let isolated_since = self.node.as_ref().and_then(|node| node.isolated_since);
                let is_isolated = isolated_since.is_some_and(|at| now >= at + ISOLATION_MAX);
                if is_isolated && conflicts::successor(&self.peers, self.status(), now).is_some() {
                    self.transition(Event::Superseded);
                }
            }
            Lifecycle::Rescuing(_) => self.advance_rescue(now),
            _ => {}
        }
    }

    fn advance_rescue(&mut self, now: Duration) {
        let Lifecycle::Rescuing(rescue) = &mut self.lifecycle else { return };
        let Some(node) = &mut self.node else { return };
        let Some((status, _)) = &node.status else { return };
        let successor = conflicts::successor(&self.peers, Some(status), now);
        let survivor =
            Survivor { status, directory: &self.directory, peers: &self.peers, successor };
        match rescue.poll(&survivor, now) {
            Ok(false) => {}
            Ok(true) => self.transition(Event::RescueApproved),
            Err(error) => {
                node.refused_rescue = Some(error.clone());
                self.transition(Event::RescueRefused(error));
            }
        }
    }

    /// Gives the bootstrap check the facts that do not come with an introduction.
    fn update_check(&mut self, actions: &mut Vec<Action>, now: Duration) {
        let may_found =
            matches!(self.lifecycle, Lifecycle::Discovering(_) | Lifecycle::Bootstrapping);
        if !may_found || self.anchor.is_some() {
            return;
        }
        discovery::report_silence(&mut self.check, &self.settings, &self.peers);
        // With several founders, such connections are a normal part of the bootstrap. So are they
        // once a sole founder has started its node.
        let is_alone = self.settings.founders.len() == 1 && self.node.is_none();
        if is_alone {
            // The caller has proved nothing, so it objects only while it keeps calling.
            if let Some(source) = self.links.misdirected_from {
                let name = discovery::name(&format!("this address from {source}"));
                self.check.contacted(&name, bootstrap_check::Report::Unknown, now);
            }
        }
        if self.check.has_met_cluster() && !std::mem::replace(&mut self.remembers_cluster, true) {
            actions.push(Action::RememberCluster);
        }
        // The node's own handshake waits for a silent founder.
        let is_withdrawn = |wait: Wait| !matches!(wait, Wait::SilentFounders(_));
        self.report.suspends_bootstrap =
            self.node.is_some() && self.check.decide(now).is_err_and(is_withdrawn);
    }

    /// Adds the actions of the current state. Returns the reason why the instance cannot serve.
    fn act(&self, actions: &mut Vec<Action>, now: Duration) -> Option<String> {
        match &self.lifecycle {
            Lifecycle::Starting => Some(STARTING.to_owned()),
            Lifecycle::Verifying(check) => {
                actions.extend(match check.verdict(&self.peers, &self.directory, now) {
                    Verdict::Undecided => None,
                    // The anchor must show first that the cluster has not been replaced.
                    Verdict::Start if self.anchor.is_some() => None,
                    Verdict::Start => Some(Action::Resume),
                    Verdict::Copy(address) => Some(Action::RejectCopy(address)),
                });
                Some(STARTING.to_owned())
            }
            Lifecycle::Discovering(since) if now < *since => {
                Some("waiting before rejoining the cluster with an empty store".to_owned())
            }
            Lifecycle::Discovering(_) | Lifecycle::Bootstrapping | Lifecycle::Joining(_)
                if self.anchor.is_some() =>
            {
                self.node_waiting()
            }
            Lifecycle::Discovering(_) => {
                actions.push(match self.discovery(now).decide() {
                    Decision::Wait(reason) => return self.waits_for_stranger().or(Some(reason)),
                    Decision::Bootstrap(id, permit) => Action::Bootstrap(id, permit),
                    Decision::Join(cluster) => Action::Join(cluster),
                });
                Some(STARTING.to_owned())
            }
            Lifecycle::Bootstrapping => match self.check.decide(now) {
                // The cluster that it has met is usually the one that it is bootstrapping.
                Err(Wait::HasMet(_)) => self.waits_for_stranger().or_else(|| self.node_waiting()),
                Ok(_) | Err(Wait::SilentFounders(_)) => self.node_waiting(),
                Err(wait) => Some(self.discovery(now).explain(&wait)),
            },
            Lifecycle::Joining(_) => match find_cluster(&self.settings, &self.peers, now) {
                Ok(_) => self.node_waiting(),
                Err(ambiguity) => self.node_waiting().map(|_| ambiguity.to_string()),
            },
            Lifecycle::Active => {
                actions.extend(self.running_original(now).cloned().map(Action::RejectCopy));
                self.node_waiting()
            }
            Lifecycle::Rescuing(rescue) => {
                actions.extend(rescue.needs_longest_ttl().then_some(Action::MeasureLeases));
                // A request that is going to be refused must not make a healthy member unready.
                self.node_waiting().map(|_| rescue.describe())
            }
            Lifecycle::Replacing(_) | Lifecycle::Retiring => {
                actions.extend(self.id().map(Action::StopNode));
                let purpose = if self.is_leaving { "leave the" } else { "move to a new" };
                Some(format!("stopping the node to {purpose} cluster"))
            }
            Lifecycle::Damaged(repair) => {
                let is_confirmed = repair.is_confirmed() || Mutant::RepairsUnasked.active();
                actions.extend(is_confirmed.then_some(Action::ReplaceStore));
                Some(repair.describe())
            }
            Lifecycle::Stopped { reason, .. } => Some(reason.clone()),
        }
    }

    fn discovery(&self, now: Duration) -> Discovery<'_> {
        Discovery { settings: &self.settings, peers: &self.peers, check: &self.check, now }
    }

    fn node_waiting(&self) -> Option<String> {
        let Some(status) = self.status() else { return Some(STARTING.to_owned()) };
        let reason = match &status.waiting {
            Some(waiting) => self.describe(waiting),
            None => self.unreachable_leader()?,
        };
        match self.node.as_ref().and_then(|node| node.refused_rescue.as_ref()) {
            Some(error) => Some(format!("{reason}. No rescue: {error}")),
            None => Some(reason),
        }
    }
}

const HAS_LEFT: &str = "the instance has left";
const STARTING: &str = "the instance is starting";
/// The time without a quorum after which a member joins the cluster that has replaced its own.
const ISOLATION_MAX: Duration = Duration::from_secs(10);
