//! The membership controller, which makes all decisions of an instance (docs/design/instances.md).
//!
//! The controller does no I/O, so the simulator runs it unchanged. Its owner, the `Instance`, calls
//! [`Controller::turn`] with the status of the node and the state of the connections, and carries
//! out the returned [`Action`]s. Probes and their responses arrive between turns.
//!
//! This file has the controller's state, its inputs and the order of a turn. The submodules have
//! the steps of a turn.

mod anchored;
mod callers;
mod conflicts;
mod copies;
mod exchange;
mod leader;
mod learner;
mod links;
mod quorum;
mod recovery;
mod states;
#[cfg(test)]
mod tests;
mod track_records;
mod voter_list;
mod waits;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub(crate) use self::links::{Links, TransportAction};
pub(crate) use self::quorum::stop_request;
use self::{callers::MetClusters, copies::Copies, leader::LeaderState};
use super::{
    anchor::{Patience, Protocol, Record, UnstartedStore},
    copy_check::CopyCheck,
    directory::{Directory, Location},
    discovery::{self, Cluster},
    lifecycle::{Lifecycle, LifecycleEvent},
    own_address::OwnAddress,
    peers::Peers,
    reconcile::ClusterChange,
    repair::{Challenges, Repair},
    rescue::{ALLOW_EMPTY, Rescue, RescueError},
    rescue_request::Requester,
    settings::Settings,
};
use crate::{
    base::{
        id::{Lineage, NodeId},
        mutant::Mutant,
        op::VoterList,
    },
    core::{
        consensus::OfferId,
        node::{
            OwnerReport, PermitNeeds, PermitRequest, Status, Waiting,
            bootstrap_check::{BootstrapApproval, BootstrapCheck},
        },
    },
};

/// A step that the owner of the controller must carry out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Pass this request to the transport.
    Transport(TransportAction),
    /// Start a node that bootstraps the cluster under this id.
    Bootstrap(NodeId, BootstrapApproval),
    /// Record durably that a cluster exists.
    RememberCluster,
    /// Start the node, which has waited for the check that its store is not a copy.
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
    Change(ClusterChange),
    /// Replace the cluster's list of voters. Repeated until the status shows another one.
    ReplaceVoterList(VoterList),
    /// Perform a linearizable read, and report the result with [`Controller::read_finished`].
    ConfirmQuorum,
    /// Ask the node for its longest TTL, which a rescue must wait out, and report it with
    /// [`Controller::set_longest_ttl`]. Repeated until then.
    MeasureLeases,
    /// With an anchor, take the store of a cluster that has ended out of use, and do not start its
    /// node.
    RetireStore,
    /// Delete the data that was kept of a former cluster.
    DiscardData,
    /// Record durably that this instance may be the founder of the cluster with this lineage.
    SaveIntent(Lineage),
    /// Start the first node of the cluster that this record of the anchor describes.
    Found(Box<Record>),
    /// Ask the leading node for a [`PermitRequest`], which says what the next renewal of the record
    /// must contain, and pass that to the protocol. Repeated until then.
    RequestPermit(PermitNeeds),
    /// Tell the node that the record has been renewed for this request, so that it may serve for a
    /// limited time (docs/design/anchor.md, "Automatic recovery").
    GrantPermit(PermitRequest),
    /// Tell the node with this boot that it has won the offer in the record (docs/design/anchor.md,
    /// "Tie-breaks").
    BreakTie { offer: OfferId, boot_nonce: u64 },
    /// Ask the node of the last voter to serve nothing while it waits for a successor, and tell the
    /// protocol once the node has stopped serving. Repeated until then.
    Suspend,
    /// Let the suspended node serve until this time.
    ServeUntil(Duration),
    /// Let the suspended node promote a second voter, its partner.
    AllowPartner,
    /// Let the node serve again.
    Unsuspend,
}

/// The purpose for which a node was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NodeStart {
    /// The node bootstraps a new cluster.
    Bootstrap,
    /// The node joins the cluster with this lineage. No other cluster may add it.
    Join(Option<Lineage>),
    /// The node continues with a store that has the data of a member.
    Resume,
    /// The node is the first member of a rescued cluster.
    Rescue,
}

/// The state machine that decides when an instance starts or stops its node, which peers it probes
/// and dials, and, on the leader, how the membership changes.
#[derive(Debug)]
pub(crate) struct Controller {
    settings: Settings,
    lifecycle: Lifecycle,
    node: Option<LocalNode>,
    /// The schedule and the results of the probes.
    peers: Peers,
    /// The addresses of the members.
    directory: Directory,
    /// The version of the directory that was last announced to the peers, by making all probes due.
    announced_version: u64,
    /// The entries of that version, without those of the peers in `parked`.
    announced_entries: Vec<(NodeId, Location)>,
    own_address: OwnAddress,
    /// The state of the connections in this turn.
    links: Links,
    /// The members that were connected in the previous turn.
    previously_connected: BTreeSet<NodeId>,
    /// The address that the transport dials for each member.
    dialed: BTreeMap<NodeId, String>,
    /// The address of each parked peer, which is one that this learner neither dials nor probes.
    parked: BTreeMap<NodeId, String>,
    /// Decides whether empty founders may start a cluster.
    bootstrap_check: BootstrapCheck,
    /// Whether the introductions report a request to found the cluster, as of the last turn.
    asks_to_found: bool,
    /// If the instance has an anchor, this decides in place of `bootstrap_check` and `callers`.
    anchor: Option<Protocol>,
    /// The clusters that this instance may join, and those that have only sent it probes.
    callers: MetClusters,
    /// The processes that use the id of a running member.
    copies: Copies,
    /// Whether the data directory shows that the instance has met its cluster.
    remembers_cluster: bool,
    /// The time at which the next probe is due.
    next_probe_at: Duration,
    is_leaving: bool,
    /// The founders that another member has last listed.
    learned_founders: BTreeSet<String>,
    /// The conclusions of the latest turn.
    report: TurnReport,
}

/// The running node.
#[derive(Debug)]
struct LocalNode {
    id: NodeId,
    /// The boot counter of the node's store.
    boot: u64,
    start: NodeStart,
    /// The latest status, and the time at which it arrived.
    status: Option<(Status, Duration)>,
    /// The clusters that this one has replaced in a rescue.
    succeeded: BTreeSet<Lineage>,
    /// The time since which the responsive voters have not been a quorum.
    isolated_since: Option<Duration>,
    /// The time since which the node has known no leader that commits.
    leaderless_since: Option<Duration>,
    /// With an anchor, whether the node has been a voter, or a learner that the leader was not
    /// about to promote. From then on, its readiness does not wait for a promotion.
    has_had_lasting_role: bool,
    /// The number of voters before a stand-in was removed, until the cluster has that many again.
    /// While this is set, the leader may give the vacant vote to any healthy learner, instead of
    /// keeping it for a founder.
    voters_with_stand_in: Option<usize>,
    /// While the cluster has no list of voters, the last one on which most voters have agreed.
    agreed_founders: BTreeSet<String>,
    leader: LeaderState,
    /// The requests of instances with damaged stores for proof of a quorum.
    challenges: Challenges,
    /// The reason why the last rescue was refused. It is reported until the node has a leader.
    refused_rescue: Option<RescueError>,
}

/// The conclusions of a turn, which the instance logs and passes to its handles and its node.
#[derive(Clone, Debug, Default)]
pub(super) struct TurnReport {
    /// The reason why the instance cannot serve, with the remedy.
    pub(super) waiting: Option<String>,
    /// The warnings, and the other conclusions that the node needs.
    pub(super) for_node: OwnerReport,
    /// One of the warnings in `for_node`, which is logged only if it lasts, because an ordinary
    /// update causes it too: the voters differ from the founders, or this instance's
    /// `recover_after` differs from the cluster's.
    pub(super) transient_warning: Option<String>,
    /// Whether the instance cannot serve because of its anchor.
    pub(super) waits_for_anchor: bool,
    /// While this leader serves without its anchor, the time for which it can go on.
    pub(super) outage_remaining: Option<Duration>,
    /// Whether the instance could probably renew the record if it led.
    reaches_anchor: bool,
    /// Whether a decision about the anchor is near that needs recent answers from all peers.
    needs_fresh_probes: bool,
    /// Whether nothing is due, so that turns can be skipped until something changes.
    is_idle: bool,
}

impl Controller {
    pub(crate) fn new(settings: Settings) -> Self {
        let mut directory = Directory::default();
        // The ids of the founders follow from their addresses, so they can be dialed before any
        // probe.
        for address in &settings.founders {
            directory.set(settings.founder_id(address), Location::at(address));
        }
        Self {
            bootstrap_check: discovery::new_check(&settings),
            asks_to_found: false,
            anchor: settings.anchor.map(|_| Protocol::new(&settings)),
            settings,
            lifecycle: Lifecycle::Starting,
            node: None,
            peers: Peers::default(),
            directory,
            announced_version: 0,
            announced_entries: Vec::new(),
            own_address: OwnAddress::default(),
            links: Links::default(),
            previously_connected: BTreeSet::new(),
            dialed: BTreeMap::new(),
            parked: BTreeMap::new(),
            callers: MetClusters::default(),
            copies: Copies::default(),
            remembers_cluster: false,
            next_probe_at: Duration::MAX,
            is_leaving: false,
            learned_founders: BTreeSet::new(),
            report: TurnReport { waiting: Some(STARTING.to_owned()), ..TurnReport::default() },
        }
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(super) fn directory(&mut self) -> &mut Directory {
        &mut self.directory
    }

    pub(super) fn report(&self) -> &TurnReport {
        &self.report
    }

    /// Returns the reason why the instance cannot serve, with the remedy.
    pub(crate) fn waiting(&self) -> Option<&str> {
        match &self.lifecycle {
            Lifecycle::Stopped { reason, .. } => Some(reason),
            _ => self.report.waiting.as_deref(),
        }
    }

    /// Returns the address by which an operator knows a member.
    pub(super) fn name(&self, id: NodeId) -> String {
        self.directory.name(&[id])
    }

    /// Returns whether the controller's thread may sleep instead of taking its regular turns. If
    /// the node's `current` status is given, it must also match the status of the last turn.
    pub(super) fn is_idle(&self, current: Option<&Status>) -> bool {
        if !self.report.is_idle {
            return false;
        }
        let Some(current) = current else { return true };
        let Some(known) = self.status() else { return false };
        // These are the fields that can make work due. Others, such as the indexes, change with
        // each write. `recovery` is the cluster wait, `is_commit_overdue` says that nothing
        // commits, `tie` that one of two voters has lost the other, and `synced` has the peers that
        // keep up.
        known.term == current.term
            && known.leader == current.leader
            && known.release == current.release
            && known.recovery == current.recovery
            && known.waiting == current.waiting
            && known.is_commit_overdue == current.is_commit_overdue
            && known.tie == current.tie
            && known.confirmed_offer == current.confirmed_offer
            && known.peers == current.peers
            && known.members == current.members
            && known.voter_list.version == current.voter_list.version
            && known.synced == current.synced
            && known.full_disks == current.full_disks
    }

    /// Returns the time at which an idle controller needs a turn.
    pub(super) fn next_probe_at(&self) -> Duration {
        match &self.anchor {
            Some(anchor) => self.next_probe_at.min(anchor.next_turn_at()),
            None => self.next_probe_at,
        }
    }

    /// Returns whether the instance has a member's data, and has not started its node yet.
    pub(super) fn is_verifying(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Verifying(_))
    }

    /// Records that the store has the data of a member. Returns whether its node must wait for
    /// [`Action::Resume`].
    pub(super) fn store_found(&mut self, store: UnstartedStore, now: Duration) -> bool {
        if let Some(check) = CopyCheck::new(store, &self.settings, &self.directory, now) {
            self.transition(LifecycleEvent::StoreFound(check));
        }
        self.is_verifying()
    }

    /// Records that the instance has no store. It looks for its cluster from `since` on.
    pub(super) fn store_absent(&mut self, has_met_cluster: bool, since: Duration) {
        self.bootstrap_check = discovery::new_check(&self.settings);
        self.remembers_cluster = has_met_cluster;
        // The cluster exists even if no member is reachable, so a bootstrap would start a second.
        if has_met_cluster && !Mutant::FoundsAgain.active() {
            self.bootstrap_check.remember_cluster();
        }
        self.node = None;
        // The instance forgets which founder address it had before the restart, because that
        // address belonged to the old store.
        self.own_address.remember(None, since);
        self.transition(LifecycleEvent::StoreAbsent(since));
    }

    /// Records that the store is unusable. The instance then asks for permission to replace it.
    pub(super) fn store_damaged(&mut self, cause: String, now: Duration) {
        self.node = None;
        self.transition(LifecycleEvent::DamageFound(Repair::new(cause, self.settings.nonce, now)));
    }

    /// Returns `false` if no other member can exist from which this instance could restore its
    /// data. `id` is the member id of the instance's own store, if it is known.
    pub(super) fn may_have_peers(&self, id: Option<NodeId>) -> bool {
        // A node that has the state of a cluster (`belongs`) knows whether there is another voter.
        if let Some(status) = self.status().filter(|status| status.belongs) {
            return status.members.iter().any(|(id, member)| member.voter && *id != status.id);
        }

        // Without the node's list of members, a peer may run at any address that is not this
        // instance's own.
        if self.settings.addresses().any(|address| self.may_lead_to_peer(address, id)) {
            return true;
        }
        self.directory.iter().any(|(other, location)| {
            Some(other) != id && self.may_lead_to_peer(&location.address, id)
        })
    }

    /// Returns `false` if `address` is known to be that of this instance, whose id is `own_id`.
    fn may_lead_to_peer(&self, address: &str, own_id: Option<NodeId>) -> bool {
        !self.peers.is_itself(address) && Some(self.settings.founder_id(address)) != own_id
    }

    /// Records that the instance has started a node. `boot` is the boot counter of its store.
    pub(super) fn node_started(&mut self, id: NodeId, boot: u64, start: NodeStart, now: Duration) {
        if start == NodeStart::Resume {
            // The instance keeps claiming the founder address that it had before its restart.
            // Probes cannot confirm that claim while DNS caches still have its old IP address.
            let founder = self.directory.get(id).and_then(|location| {
                let listed = self.settings.founders.get(&location.address);
                location.founder.as_ref().or(listed)
            });
            self.own_address.remember(founder.cloned(), now);
        }

        self.node = Some(LocalNode {
            id,
            boot,
            start,
            status: None,
            succeeded: BTreeSet::new(),
            isolated_since: None,
            leaderless_since: None,
            has_had_lasting_role: false,
            voters_with_stand_in: None,
            agreed_founders: BTreeSet::new(),
            leader: LeaderState::default(),
            challenges: Challenges::default(),
            refused_rescue: None,
        });
        // The transport drops its connections when the member id changes.
        self.dialed.clear();
        self.parked.clear();

        self.transition(match start {
            NodeStart::Bootstrap => LifecycleEvent::BootstrapStarted,
            NodeStart::Join(lineage) => LifecycleEvent::JoinStarted(lineage),
            NodeStart::Resume => LifecycleEvent::Admitted,
            NodeStart::Rescue => LifecycleEvent::RescueCompleted,
        });
    }

    /// Records that the instance has stopped. The first reason is kept.
    pub(super) fn stopped(&mut self, reason: String, has_left: bool) {
        if let Some(anchor) = &mut self.anchor {
            anchor.abort_rescue(RescueError::Ended { why: reason.clone() });
        }
        self.transition(LifecycleEvent::Stopped { reason, has_left });
    }

    /// Records that the instance has stopped, and is no longer a member.
    fn stop_after_leaving(&mut self) {
        let has_left = true;
        self.stopped(HAS_LEFT.to_owned(), has_left);
    }

    /// Begins to leave the cluster, with or without an anchor. The process stops when its
    /// `patience` [has run out](Self::is_out_of_patience), whether or not it has left by then.
    pub(crate) fn leave_within(&mut self, patience: Patience, now: Duration) {
        let Some(anchor) = &mut self.anchor else {
            self.leave();
            return;
        };
        anchor.leave(patience, now);
        self.is_leaving = true;
        self.probe_all_soon();
    }

    /// Returns whether a process that has been leaving for the time `waited` must stop now. It
    /// stays longer while a successor waits for its data.
    pub(crate) fn is_out_of_patience(
        &self,
        patience: Patience,
        waited: Duration,
        now: Duration,
    ) -> bool {
        let is_awaited = self.anchor.as_ref().is_some_and(|anchor| anchor.is_awaited(now));
        waited >= if is_awaited { patience.longest } else { patience.ordinary }
    }

    /// Asks the leader to remove this instance, which has no anchor.
    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
        // An instance without a node has no membership to give up.
        if matches!(self.lifecycle, Lifecycle::Discovering(_)) {
            self.stop_after_leaving();
        }
        self.probe_all_soon();
    }

    /// Returns whether the instance has an address to announce, for the simulator's checks.
    #[cfg(quorate_dev)]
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

    /// Starts a rescue. `lost` has the addresses of the members that are declared lost, or with an
    /// anchor possibly the word [`ALLOW_EMPTY`]. The requester receives exactly one outcome.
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
                self.probe_all_soon();
            }
            // Without an anchor, the lifecycle handles the rescue. It also refuses the request if
            // the instance has stopped.
            _ => {
                self.transition(LifecycleEvent::RescueRequested(Rescue::new(lost, requester, now)))
            }
        }
    }

    /// Withdraws the request of `requester`, which then gets no outcome. Returns `false`, and has
    /// no effect, if the rescue has passed its checks and begun to replace the cluster.
    pub(super) fn withdraw_rescue(&mut self, requester: &Requester) -> bool {
        if let Some(anchor) = &mut self.anchor {
            return anchor.withdraw_rescue(requester);
        }
        self.transition(LifecycleEvent::RescueWithdrawn(requester.clone()));
        !self.is_replacing()
    }

    /// Returns whether the node is being stopped so that a new cluster can start from its data.
    pub(super) fn is_replacing(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Replacing(_))
    }

    /// Handles the result of [`Action::MeasureLeases`]: the longest TTL that the node knows of.
    pub(super) fn set_longest_ttl(&mut self, ttl: Duration) {
        let limit = self.status().map_or(Duration::ZERO, |status| status.limits.session_ttl_max);
        if let Lifecycle::Rescuing(rescue) = &mut self.lifecycle {
            // A lost member may have opened a session that no survivor knows of. It is assumed to
            // have this instance's TTL, within the cluster's limit.
            rescue.set_longest_ttl(ttl.max(self.settings.session_ttl.min(limit)));
        }
    }

    /// Sets the lineages of the clusters that this one has replaced in a rescue.
    pub(super) fn set_succeeded(&mut self, lineages: BTreeSet<Lineage>) {
        let Some(node) = &mut self.node else { return };
        if node.succeeded != lineages {
            node.succeeded = lineages;
            self.probe_all_soon();
        }
    }

    /// Handles the result of [`Action::ConfirmQuorum`].
    pub(super) fn read_finished(&mut self, has_succeeded: bool, now: Duration) {
        if let Some(node) = &mut self.node {
            node.challenges.finish_read(has_succeeded, now);
        }
    }

    /// Probes all peers again in the next turn.
    pub(super) fn probe_all_soon(&mut self) {
        self.peers.make_all_due();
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
        let has_new_status = match status {
            Some(status) => self.update_status(status, now),
            None => false,
        };
        self.review_suspects(now);
        self.update_agreed_founders();
        self.update_own_location(now);
        self.advance_lifecycle(now);

        let mut actions = Vec::new();
        // This begins the turn's report, which the following steps complete.
        self.report = self.conflict_report(now);
        self.update_bootstrap_check(&mut actions, now);
        self.report.waiting = self.add_lifecycle_actions(&mut actions, now);
        self.consult_anchor(&mut actions, now);
        if let Some(refusal) = self.status().and_then(Status::refusal_of_old_peers) {
            // The anchor's protocol would blame the lack of a leader, and recommend a rescue.
            self.report.waiting = Some(refusal.to_owned());
        }
        // The node gives this reason to remote clients, because the reason that the node finds by
        // itself takes no account of probes or of the anchor.
        self.report.for_node.explanation.clone_from(&self.report.waiting);
        if let Some(node) = &mut self.node {
            if node.challenges.start_read(now) {
                actions.push(Action::ConfirmQuorum);
            }
        }
        // A decision on an old status could overlook the previous change of the membership.
        if has_new_status && matches!(self.lifecycle, Lifecycle::Active) {
            if let Some(change) = self.reconcile(now) {
                actions.push(Action::Change(change));
            } else if let Some(list) = self.next_voter_list(now) {
                actions.push(Action::ReplaceVoterList(list));
            }
        }

        let is_probing_often = self.update_links(&mut actions, now);
        self.report.is_idle = !is_probing_often && self.is_settled(now);
        actions
    }

    /// Returns whether the instance is a serving member with no work in progress.
    fn is_settled(&self, now: Duration) -> bool {
        let Some(node) = &self.node else { return false };
        matches!(self.lifecycle, Lifecycle::Active)
            && self.report.waiting.is_none()
            && self.previously_connected == self.links.connected
            && !self.is_leaving
            && self.applicants(now).next().is_none()
            && node.challenges.is_empty()
            && node.leader.is_idle()
            && !self.has_work_on_voter_list()
    }

    /// Applies `event` to the lifecycle, and makes all probes due so that peers learn of it.
    fn transition(&mut self, event: LifecycleEvent) {
        self.lifecycle.apply(event);
        self.probe_all_soon();
    }

    /// Returns the member id of the running node.
    fn id(&self) -> Option<NodeId> {
        self.node.as_ref().map(|node| node.id)
    }

    /// Returns the latest status of the running node.
    pub(super) fn status(&self) -> Option<&Status> {
        let (status, _) = self.node.as_ref()?.status.as_ref()?;
        Some(status)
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

    /// Records a new status of the node. Returns `false` if it is that of an earlier node.
    fn update_status(&mut self, status: Status, now: Duration) -> bool {
        let Some(node) = &mut self.node else { return false };
        if node.id != status.id {
            return false;
        }

        let is_isolated = match status.waiting {
            Some(Waiting::Voters(_)) => true,
            // A node that has lost its log's tail, or whose state has diverged, reports that in
            // place of missing voters.
            Some(Waiting::CutTail | Waiting::GoodState) => status.leader.is_none(),
            _ => false,
        };
        if is_isolated {
            node.isolated_since.get_or_insert(now);
        } else {
            node.isolated_since = None;
        }

        if status.leader.is_some() {
            node.refused_rescue = None;
            self.copies.note_leader();
        }
        if status.working_leader().is_some() {
            node.leaderless_since = None;
        } else {
            node.leaderless_since.get_or_insert(now);
        }

        // The node has the state of a cluster. The directory records that cluster's lineage, so
        // that the instance knows the lineage even without its store.
        if status.belongs && status.lineage != Lineage::NONE {
            self.directory.set_lineage(status.lineage);
        }
        if let Some((previous, _)) = node.status.replace((status, now)) {
            self.track_stand_ins(&previous);
            self.announce_new_members(&previous);
        }
        true
    }
}

const HAS_LEFT: &str = "the instance has left";
pub(super) const STARTING: &str = "the instance is starting";
/// The time without a quorum after which a member joins the cluster that has replaced its own. It
/// is much longer than an election, so that a working cluster is never given up.
const ISOLATION_MAX: Duration = Duration::from_secs(10);
