//! The node's side of the bootstrap check (docs/design/identity.md, "The bootstrap check").
//!
//! Until a founder has bootstrapped its cluster, it probes every member that it knows of, and
//! passes the answers and all other contacts to the [`BootstrapCheck`]. It agrees to a bootstrap
//! only while the check gives it an approval. The agreement itself is in `identity::founding`.

use std::{collections::BTreeSet, mem, time::Duration};

#[cfg(feature = "driver")]
use bytes::Bytes;

use super::{
    Action, Admission, Context, StoreIdentity,
    bootstrap_check::{
        BOOTSTRAP_TAG, BootstrapApproval, BootstrapCheck, BootstrapWait, CheckOptions, Name,
        ProcessId, ReportedState, listening_period,
    },
};
#[cfg(feature = "driver")]
use crate::core::wire::Body;
use crate::{
    base::{
        collections::CollectOrdered,
        config::Config,
        id::{Lineage, NodeId, StoreId},
        mutant::Mutant,
    },
    core::{
        node::{StepError, Waiting},
        wire::{Frame, PeerProbe, Refusal},
    },
};

/// The state of a node's bootstrap check.
#[derive(Debug)]
pub(super) struct Bootstrap {
    check: BootstrapCheck,
    /// The latest decision of the check.
    decision: Result<BootstrapApproval, BootstrapWait>,
    /// Whether the owner of the node, which runs a check of its own, has withdrawn its approval.
    is_suspended: bool,
    /// The known non-founders that have answered a probe.
    answered_non_founders: BTreeSet<NodeId>,
    /// The members with an address for whose answer the transport still waits.
    pending: BTreeSet<NodeId>,
    /// Whether the bootstrap has been logged, or does not happen in this boot.
    is_logged: bool,
    /// The lifetime of the requests to found the cluster from before the first tick.
    early_lifetime: Duration,
    /// The monotonic time at which those requests and all later ones have expired. `None` until the
    /// first tick has told the time.
    requests_end_at: Option<Duration>,
}

/// The results of a transport's own probes, which reach every address of a member's name.
#[cfg(feature = "driver")]
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The [presence](crate::node::Node::presence) of other processes.
    pub(crate) presences: Vec<(PresenceSource, Bytes)>,
    /// The members with an address that has had no result yet, or at which authentication fails.
    pub(crate) pending: BTreeSet<NodeId>,
    /// The sender and the intended receiver of each connection that was meant for another member.
    pub(crate) misdirected: BTreeSet<(NodeId, NodeId)>,
}

/// The way in which a transport has obtained a presence.
#[cfg(feature = "driver")]
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "tcp"), allow(dead_code, reason = "only TCP probes names"))]
pub(crate) enum PresenceSource {
    /// The presence is the answer at an address of this member.
    Asked(NodeId),
    /// The presence is the request of a process at this address.
    Caller(std::net::IpAddr),
}

impl Bootstrap {
    pub(super) fn new(config: &Config, identity: &StoreIdentity) -> Self {
        let founders = config.founders.iter().flatten().copied();
        // The members of an existing cluster greet a missing member once per election timeout, so a
        // shorter period could miss them.
        let period = listening_period(founders.clone().count()).max(config.election_timeout());
        let options = CheckOptions {
            period: if config.is_unreachable { Duration::ZERO } else { period },
            found_at_once: config.found_at_once,
            is_restore: identity.is_of_backup(),
        };
        let own = process_id(identity.own.store);
        let mut check = BootstrapCheck::new(own, founders.map(Name::Member), options);
        if identity.has_met_cluster() {
            check.remember_cluster();
        }
        // A node does not probe itself, so it enters its own answer.
        check.answered(&Name::Member(config.id), own, ReportedState::Empty, Duration::ZERO);

        Self {
            decision: check.decide(Duration::ZERO),
            check,
            // `owner_approves` is the result of the owner's own check, or `None` without one.
            is_suspended: config.owner_approves == Some(false),
            answered_non_founders: BTreeSet::new(),
            pending: BTreeSet::new(),
            is_logged: !identity.started_without_cluster(),
            early_lifetime: Duration::ZERO,
            requests_end_at: None,
        }
    }

    /// Withdraws an old request. The check's own time counts ticks, and so omits a pause.
    fn expire_request(&mut self, cx: &Context<'_>) {
        if cx.tick > 0 && cx.mono > self.requests_end_at(cx) {
            self.check.withdraw_request();
        }
    }

    /// Records the end of a request in monotonic time.
    fn note_request(&mut self, cx: &Context<'_>, lifetime: Duration) {
        if cx.tick == 0 {
            self.early_lifetime = self.early_lifetime.max(lifetime);
            return;
        }
        self.expire_request(cx);
        self.requests_end_at = Some(self.requests_end_at(cx).max(cx.mono + lifetime));
    }

    fn requests_end_at(&mut self, cx: &Context<'_>) -> Duration {
        *self.requests_end_at.get_or_insert(cx.mono + self.early_lifetime)
    }

    /// Returns `true` if the node may agree to a bootstrap, and complete it.
    fn is_approved(&self) -> bool {
        self.decision.is_ok() && !self.is_suspended
    }
}

impl StoreIdentity {
    /// Completes the bootstrap of a sole founder that has an approval without asking or listening.
    pub(in crate::core::node) fn found_alone_if_approved(&mut self, config: &Config) {
        if Bootstrap::new(config, self).is_approved() {
            self.found_alone();
        }
    }
}

impl Admission {
    /// Takes a request to found the cluster, which counts for `lifetime`. Returns `false` unless
    /// this member could do that.
    pub(in crate::core::node) fn ask_to_found(
        &mut self,
        cx: &Context<'_>,
        lifetime: Duration,
    ) -> bool {
        self.bootstrap.note_request(cx, lifetime);
        self.identity.awaits_bootstrap() && self.bootstrap.check.ask(lifetime, uptime(cx))
    }

    /// Returns `true` while the other founders must be told of a request to found the cluster.
    pub(super) fn asks_to_found(&self, cx: &Context<'_>) -> bool {
        self.identity.awaits_bootstrap() && self.bootstrap.check.was_asked(uptime(cx))
    }

    /// Withdraws or restores the approval of the node's owner.
    #[cfg(any(test, feature = "tcp"))]
    pub(in crate::core::node) fn suspend_bootstrap(&mut self, is_suspended: bool) {
        self.bootstrap.is_suspended = is_suspended;
        // The approval is cleared for either value of `is_suspended`. The next tick or frame
        // decides again, and grants the approval if both the owner and the check allow it.
        self.identity.set_approved(false);
    }

    pub(super) fn tick_founding(&mut self, cx: &Context<'_>, out: &mut Vec<Action>) {
        if self.identity.awaits_bootstrap() {
            // The check wants a recent answer from every founder, including this one.
            let name = Name::Member(cx.config.id);
            let own = process_id(self.identity.own.store);
            self.bootstrap.check.answered(&name, own, ReportedState::Empty, uptime(cx));
            self.probe_known_members(cx, out);
            self.decide_bootstrap(cx);
        }

        // The decision above may have completed the bootstrap.
        if !self.identity.awaits_bootstrap() && cx.membership.members.contains_key(&cx.config.id) {
            self.log_bootstrap(cx.config);
            // Only the first call has an effect. The time tells which of two clusters with one name
            // is older.
            self.identity.set_member_since_ms(cx.wall_ms);
        }
    }

    /// Passes a frame that reaches a founder before its bootstrap to the check. Returns `Err` if
    /// the frame must not be processed further.
    pub(super) fn check_contact_before_bootstrap(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let from = frame.from;
        let store = frame.incarnation.store;
        if !self.identity.is_founder(from) {
            return Err(self.refuse_non_founder(cx, frame, out));
        }

        if is_from_empty_founder(frame) {
            self.report_to_check(cx, Some(from), from, store, ReportedState::Empty);
        }
        // The founder has lost its disk, or its id was started twice. The store that was seen first
        // keeps the id for as long as it sends frames.
        if self.identity.has_pinned_other_store(from, store) && cx.is_responsive(from) {
            return Err(StepError::Refused { from, why: "another store is using its id" });
        }
        Ok(())
    }

    /// Refuses a frame from a process that this founder does not list. The contact counts against
    /// the bootstrap, unless this founder restores a backup that takes precedence over the sender.
    fn refuse_non_founder(
        &mut self,
        cx: &Context<'_>,
        frame: &Frame,
        out: &mut Vec<Action>,
    ) -> StepError {
        let from = frame.from;
        let store = frame.incarnation.store;
        let is_empty_founder = is_from_empty_founder(frame);
        // With numbered servers, a backup is restored on only one of them.
        if is_empty_founder && cx.addressing.is_numbered() && self.identity.is_of_backup() {
            // The other servers are empty, and will join this one.
            return StepError::Refused { from, why: "this server is restoring a backup" };
        }
        if self
            .strangers
            .latest_probe(from, store)
            .is_some_and(|probe| cx.is_superseded_by_restore(probe))
        {
            // Ask again, because the sender may have lacked a leader only during an election.
            self.probe_once_per_tick(cx, from, out);
            return StepError::Refused { from, why: "a restore has replaced its cluster" };
        }

        // This is the store that the sender's log records for this member's id.
        let recorded_store = frame.body.hello().and_then(|hello| hello.receiver);
        let report = match recorded_store {
            Some(_) => ReportedState::Data,
            None if is_empty_founder => ReportedState::OtherFounders(None),
            None => ReportedState::Unknown,
        };
        self.report_to_check(cx, None, from, store, report);
        if let Some(recorded) = recorded_store {
            if recorded != self.identity.own.store && self.verify_rejecter(cx, from, store, out) {
                // The sender knows this id with another store, and `verify_rejecter` has found that
                // this member must stop for that sender's rejection. It ends as a member that has
                // lost its disk.
                self.end_wiped(cx, recorded, out);
            }
        }

        if !is_empty_founder && self.refusals.allow_request_once_per_tick(from) {
            // The responses may name the store that the peer has recorded, and show its data.
            self.request_hello(cx, from, None, out);
            self.send_probe(cx, from, out);
        }
        self.refuse(cx, from, frame.incarnation, Refusal::NotAMember, out)
    }

    /// Passes a probe to the check. `asked` is the member at whose address it was the answer, if
    /// the transport knows that.
    pub(super) fn report_probe(
        &mut self,
        cx: &Context<'_>,
        asked: Option<NodeId>,
        from: NodeId,
        store: StoreId,
        probe: PeerProbe,
    ) {
        if self.has_state(cx) {
            return;
        }
        let answering = asked.unwrap_or(from);
        if self.known_non_founders(cx).contains(&answering) {
            self.bootstrap.answered_non_founders.insert(answering);
        }

        let report = if probe.lineage != Lineage::NONE {
            // The sender has data. A cluster that this restore replaces must not delay it.
            if cx.is_superseded_by_restore(probe) {
                ReportedState::Empty
            } else {
                ReportedState::Data
            }
        } else if self.identity.is_of_backup() {
            // Only a process with data can delay a restore.
            ReportedState::Empty
        } else if probe.only_joins {
            ReportedState::OnlyJoins
        } else if probe.is_joining || self.identity.is_founder(from) {
            ReportedState::Empty
        } else {
            // The sender is an empty founder that this one does not list. A probe does not name
            // its founders.
            ReportedState::OtherFounders(None)
        };
        // The transport also probes this process, whose own request must not prolong itself.
        if probe.asks_to_found && self.identity.is_founder(from) && from != cx.config.id {
            self.bootstrap.check.peer_was_asked(uptime(cx));
        }
        self.report_to_check(cx, asked, from, store, report);
    }

    /// Records that `from` is a member of a cluster that knows this member's server.
    pub(super) fn note_existing_cluster(&mut self, cx: &Context<'_>, from: NodeId, store: StoreId) {
        if !self.has_state(cx) {
            self.report_to_check(cx, None, from, store, ReportedState::Data);
        }
    }

    /// Records that `from` treats this server as its peer, without proof that `from` has data. For
    /// example, `from` has addressed another id of this server, which only an existing cluster
    /// would know. Such a contact delays the bootstrap for one listening period.
    pub(super) fn note_unverified_contact(&mut self, cx: &Context<'_>, from: NodeId) {
        if self.identity.awaits_bootstrap() && !self.identity.is_of_backup() {
            self.bootstrap.check.contacted(&Name::Member(from), ReportedState::Unknown, uptime(cx));
            self.decide_bootstrap(cx);
        }
    }

    /// Returns the reason why the check keeps this founder from bootstrapping.
    pub(in crate::core::node) fn waits_for_approval(&self) -> Option<Waiting> {
        if !self.identity.awaits_bootstrap() {
            return None;
        }
        let Err(wait) = &self.bootstrap.decision else { return None };
        match wait {
            // In these two cases, `StoreIdentity::waiting` names the founders that are silent,
            // which is more useful. `lacks_greeting` holds if another founder has sent no `Hello`
            // yet.
            BootstrapWait::SilentFounders(_) => None,
            BootstrapWait::Listening(_) | BootstrapWait::Pending(_) | BootstrapWait::Unasked
                if self.identity.lacks_greeting() =>
            {
                None
            }
            // The founder listens for calls from the members of an existing cluster.
            BootstrapWait::Listening(_) => Some(Waiting::Calls),
            BootstrapWait::HasMet(Some(Name::Member(id)))
            | BootstrapWait::Contacted(Name::Member(id)) => Some(Waiting::LivingCluster(*id)),
            BootstrapWait::OtherFounders(Name::Member(id), _) => Some(Waiting::OtherBootstrap(*id)),
            BootstrapWait::Shared(name) => Some(Waiting::Cluster(format!(
                "several processes answer as {name}, or at its address: give each founder an id \
                 and an address of its own, and not those of a load balancer or a shared DNS name"
            ))),
            other => Some(Waiting::Cluster(other.to_string())),
        }
    }

    /// Returns `true` if this is an empty founder whose peers already have a cluster, which cannot
    /// have been bootstrapped with its store. Its server then joins that cluster instead.
    pub(in crate::core::node) fn is_late_founder(&self, cx: &Context<'_>) -> bool {
        if !self.identity.awaits_bootstrap() || !self.identity.has_met_cluster() {
            return false;
        }
        if self.has_other_founders() {
            return true;
        }
        // If all other servers have taken new ids since their bootstrap, no founder is left to
        // report a different list. The sign of such a cluster is that a configured address leads to
        // a member whose id is not that of a founder. The cluster's bootstrap can have included
        // this store only if this store has pinned every founder.
        let founders = self.identity.awaited_founders();
        let is_left_out = founders.iter().any(|id| self.identity.pin(*id).is_none());
        is_left_out && self.reached_members(cx).iter().any(|(id, _)| !self.identity.is_founder(*id))
    }

    /// Returns `true` if this member has no data, and will never be part of a bootstrap.
    pub(super) fn only_joins(&self, cx: &Context<'_>) -> bool {
        !self.has_state(cx) && self.identity.has_met_cluster()
    }

    /// Returns `true` if a founder on this member's list has a different list or configuration.
    fn has_other_founders(&self) -> bool {
        matches!(self.identity.waiting(), Some(Waiting::Unlisted(_) | Waiting::OtherBootstrap(_)))
    }

    /// Passes the state of the process `from` to the check, and decides again. `asked` is the
    /// member at whose address that process has answered.
    fn report_to_check(
        &mut self,
        cx: &Context<'_>,
        asked: Option<NodeId>,
        from: NodeId,
        store: StoreId,
        report: ReportedState,
    ) {
        let now = uptime(cx);
        let check = &mut self.bootstrap.check;
        if let Some(asked) = asked {
            // This only records which process holds the name. The process may have another id than
            // `asked`, so its report is entered under its own id below.
            check.answered(&Name::Member(asked), process_id(store), ReportedState::Empty, now);
        }
        check.contacted(&Name::Member(from), report, now);

        // Only a store that could bootstrap later must durably record that it has met a cluster.
        // That is the store of a founder, or of a healing server, which is the only kind of joining
        // member that can become a founder again.
        if check.has_met_cluster() && (cx.config.founders.is_some() || cx.config.heals) {
            self.identity.set_met_cluster();
        }
        self.decide_bootstrap(cx);
    }

    /// Asks the check for its decision, and grants or withdraws the approval. Granting it may
    /// complete the bootstrap.
    fn decide_bootstrap(&mut self, cx: &Context<'_>) {
        if !self.identity.awaits_bootstrap() {
            return;
        }
        let known = self.known_non_founders(cx);
        let silent =
            known.difference(&self.bootstrap.answered_non_founders).copied().map(Name::Member);
        let pending = self.bootstrap.pending.iter().copied().map(Name::Member);
        self.bootstrap.check.set_unanswered(pending.collect_set(), silent.collect_set());

        let previous_wait = self.waits_for_approval();
        self.bootstrap.expire_request(cx);
        self.bootstrap.decision = self.bootstrap.check.decide(uptime(cx));
        self.log_new_objection(cx.config, previous_wait.as_ref());

        if !cx.config.found_at_once {
            // A peer may have confirmed long before this founder has finished listening, and have
            // met a cluster since. A confirmation therefore counts only while the peer keeps
            // sending. `found_at_once` skips the listening, and so leaves no such gap.
            for founder in self.identity.awaited_founders() {
                if !cx.is_responsive(founder) {
                    self.identity.withdraw_confirmation(founder);
                }
            }
        }
        self.identity.set_approved(self.bootstrap.is_approved());
    }

    /// Logs the decision if it is an objection, and of another kind than the previous wait. The
    /// decision is made on every tick, and must not fill the log.
    fn log_new_objection(&self, config: &Config, previous_wait: Option<&Waiting>) {
        let is_routine = matches!(
            self.bootstrap.decision,
            Ok(_)
                | Err(BootstrapWait::Listening(_)
                    | BootstrapWait::Pending(_)
                    | BootstrapWait::SilentFounders(_))
        );
        if is_routine {
            return;
        }
        let Some(why) = self.waits_for_approval() else { return };
        if previous_wait.map(mem::discriminant) != Some(mem::discriminant(&why)) {
            slog::warn!(config.logger, "bootstrap is delayed"; "why" => %why);
        }
    }

    /// Logs the completed bootstrap, once.
    fn log_bootstrap(&mut self, config: &Config) {
        if self.bootstrap.is_logged {
            return;
        }
        self.bootstrap.is_logged = true;
        if config.owner_approves.is_some() {
            // An owner with a check of its own has logged its approval.
            return;
        }
        match &self.bootstrap.decision {
            Ok(approval) => approval.log(&config.logger),
            Err(_) => slog::info!(config.logger, #BOOTSTRAP_TAG,
                "the other founders have bootstrapped a new cluster with this member"),
        }
    }

    /// Probes the members that the configuration or the transport names, once per heartbeat.
    fn probe_known_members(&self, cx: &Context<'_>, out: &mut Vec<Action>) {
        if !cx.is_due_every(cx.config.heartbeat_ticks) || Mutant::AsksOnlyFounders.active() {
            return;
        }
        for member in self.known_non_founders(cx) {
            self.send_probe(cx, member, out);
        }
        // With `found_at_once`, the greetings of the founders are evidence enough. But a founder
        // that disagrees may already have a cluster, which only a probe shows.
        if !cx.config.found_at_once || self.has_other_founders() {
            for founder in self.identity.awaited_founders() {
                self.send_probe(cx, founder, out);
            }
        }
    }

    /// Returns the other members that the configuration or the transport names, except for the
    /// founders.
    fn known_non_founders(&self, cx: &Context<'_>) -> BTreeSet<NodeId> {
        let mut known = cx.config.configured_members.clone();
        if !cx.config.found_at_once {
            known.extend(cx.peers.keys());
        }
        known.retain(|id| *id != cx.config.id && !self.identity.is_founder(*id));
        known
    }
}

#[cfg(feature = "driver")]
impl Admission {
    /// Passes the results of a transport's probes to the check.
    pub(in crate::core::node) fn check_findings(
        &mut self,
        cx: &Context<'_>,
        findings: Findings,
        out: &mut Vec<Action>,
    ) {
        self.bootstrap.pending = findings.pending;
        for (source, bytes) in findings.presences {
            self.check_presence(cx, source, &bytes, out);
        }
        for (from, to) in findings.misdirected {
            // The connection was meant for another id of this server, which only a cluster would
            // know.
            if cx.is_same_server(to, cx.config.id) {
                self.note_unverified_contact(cx, from);
            }
        }
        self.decide_bootstrap(cx);
    }

    /// Passes one presence, an encoded frame with a probe, to the check. Ignores invalid bytes.
    fn check_presence(
        &mut self,
        cx: &Context<'_>,
        source: PresenceSource,
        bytes: &Bytes,
        out: &mut Vec<Action>,
    ) {
        let Ok(frame) = Frame::decode(bytes, bytes.len()) else { return };
        let Body::PeerProbe(mut probe) = frame.body else { return };
        let store = frame.incarnation.store;
        if store == self.identity.own.store {
            // A process that only joins keeps founders from bootstrapping. The transport also
            // probes this process, which must not object to its own bootstrap in that way.
            probe.only_joins = false;
        }

        // An answer shows which store and cluster a configured address leads to. A caller with data
        // is recorded only so that the reason for a wait can name it.
        let asked = match source {
            PresenceSource::Asked(member) => {
                self.note_reached(cx, store, probe.lineage, out);
                Some(member)
            }
            PresenceSource::Caller(address) => {
                if probe.lineage != Lineage::NONE {
                    self.note_caller(cx, frame.from, store, Some(address));
                }
                None
            }
        };
        self.report_probe(cx, asked, frame.from, store, probe);
    }

    /// Returns the members whose addresses the transport must probe, and the time until it must do
    /// so again.
    pub(in crate::core::node) fn names_to_probe(
        &self,
        cx: &Context<'_>,
    ) -> (BTreeSet<NodeId>, Duration) {
        let mut names = cx.configured_members();
        let interval = super::bootstrap_check::search_interval(names.len());
        // This member's own name is probed too, because it may also lead to other processes.
        names.insert(cx.config.id);
        if cx.config.found_at_once {
            // This option turns off the search for an existing cluster.
            return (BTreeSet::new(), interval);
        }

        if self.identity.awaits_bootstrap() {
            names.extend(self.known_non_founders(cx));
            names.extend(self.identity.awaited_founders());
            return (names, FOUNDER_PROBE_INTERVAL);
        }

        // A connection keeps leading to the old process when a name moves, so an empty founder that
        // has taken over a member's name would otherwise never hear of this cluster. One member is
        // enough to tell it, so followers leave that to their leader.
        if self.has_state(cx) && (cx.leader.is_none() || cx.is_leader) {
            (names, interval)
        } else {
            (BTreeSet::new(), interval)
        }
    }
}

/// Returns `true` if the frame is the `Hello` of a founder that has not completed a bootstrap.
fn is_from_empty_founder(frame: &Frame) -> bool {
    frame.body.hello().is_some_and(|hello| hello.founder && !hello.founded)
}

/// Returns the time for the check, which is derived from the number of ticks.
fn uptime(cx: &Context<'_>) -> Duration {
    cx.config.tick_interval.saturating_mul(u32::try_from(cx.tick).unwrap_or(u32::MAX))
}

/// Returns the id by which the check tells processes apart. Each process has a store of its own.
fn process_id(store: StoreId) -> ProcessId {
    ProcessId(u128::from_le_bytes(*store.as_bytes()))
}

/// The interval at which an empty founder has the transport probe all names. It is short, because a
/// load balancer at a founder's address is detected only once different processes have answered
/// there, which can take many connections.
#[cfg(feature = "driver")]
const FOUNDER_PROBE_INTERVAL: Duration = Duration::from_millis(200);
