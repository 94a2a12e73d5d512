//! The node's side of the bootstrap check (docs/design/identity.md, "The bootstrap check").
//!
//! A founder that has not bootstrapped probes every member that it knows of, and passes the
//! answers and all other contacts to the check. It agrees to a bootstrap only with a permit.

use std::{collections::BTreeSet, mem, time::Duration};

#[cfg(feature = "driver")]
use bytes::Bytes;

use super::bootstrap_check::{
    BootstrapCheck, CheckOptions, Name, Permit, ProcessId, Report, Wait, listening_period,
};
#[cfg(feature = "driver")]
use crate::wire::Body;
use crate::{
    config::Config,
    id::{Lineage, NodeId, StoreId},
    mutant::Mutant,
    node::{Node, StepError, cluster::identity::Identity, reporting::waiting::Waiting},
    wire::{Frame, PeerProbe, Refusal},
};

/// The state of a node's bootstrap check.
#[derive(Debug)]
pub(in crate::node) struct Bootstrap {
    check: BootstrapCheck,
    /// The latest decision.
    decision: Result<Permit, Wait>,
    /// Whether the owner of the node, which runs a check of its own, has withdrawn its permit.
    is_suspended: bool,
    /// The named members that have answered a probe.
    answered: BTreeSet<NodeId>,
    /// The members with an address for whose answer the transport still waits.
    pending: BTreeSet<NodeId>,
    is_logged: bool,
}

/// The results of a transport's own probes, which reach every address of a member's name.
#[cfg(feature = "driver")]
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The [presence](Node::presence) of other processes.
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
    /// It is the answer at an address of this member.
    Asked(NodeId),
    /// It is the request of a process at this address.
    Caller(std::net::IpAddr),
}

impl Bootstrap {
    pub(in crate::node) fn new(config: &Config, identity: &Identity) -> Self {
        let founders = config.founders.iter().flatten().copied();
        let options = CheckOptions {
            period: listening_period(founders.clone().count()).max(config.election_timeout()),
            found_at_once: config.found_at_once,
            never_found: config.never_found,
            is_restore: identity.is_of_backup(),
        };
        let own = process(identity.own.store);
        let mut check = BootstrapCheck::new(own, founders.map(Name::Member), options);
        if identity.has_met_cluster() {
            check.remember_cluster();
        }
        check.answered(&Name::Member(config.id), own, Report::Empty, Duration::ZERO);
        Self {
            decision: check.decide(Duration::ZERO),
            check,
            is_suspended: config.owner_permits == Some(false),
            answered: BTreeSet::new(),
            pending: BTreeSet::new(),
            is_logged: !identity.bootstraps(),
        }
    }

    /// Returns whether the node may agree to a bootstrap, and complete it.
    pub(in crate::node) fn is_permitted(&self) -> bool {
        self.decision.is_ok() && !self.is_suspended
    }
}

impl Node {
    /// Withdraws or restores the permit of the node's owner.
    #[cfg(feature = "tcp")]
    pub(crate) fn suspend_bootstrap(&mut self, is_suspended: bool) {
        self.bootstrap.is_suspended = is_suspended;
        // The next tick or frame renews the permit.
        self.identity.set_permitted(false);
    }

    pub(in crate::node) fn tick_founding(&mut self) {
        if !self.identity.takes_part() {
            let own = process(self.identity.own.store);
            let now = self.check_time();
            self.bootstrap.check.answered(&Name::Member(self.config.id), own, Report::Empty, now);
            self.ask_named_members();
            self.decide_bootstrap();
        }
        if self.belongs() {
            self.log_bootstrap();
            self.identity.set_member_since_ms(self.clock.now.wall_ms);
        }
    }

    /// Returns the reason why the check keeps this founder from bootstrapping.
    pub(in crate::node) fn waits_for_permit(&self) -> Option<Waiting> {
        let wait =
            self.bootstrap.decision.as_ref().err().filter(|_| !self.identity.takes_part())?;
        Some(match wait {
            // The handshake between the founders names them more precisely.
            Wait::SilentFounders(_) => return None,
            Wait::Listening(_) | Wait::Pending(_) if self.identity.lacks_greeting() => return None,
            Wait::Listening(_) => Waiting::Calls,
            Wait::HasMet(Some(Name::Member(id))) | Wait::Contacted(Name::Member(id)) => {
                Waiting::LivingCluster(*id)
            }
            Wait::OtherFounders(Name::Member(id), _) => Waiting::OtherBootstrap(*id),
            Wait::Shared(name) => Waiting::Cluster(format!(
                "several processes answer as {name}, or at its address: give each founder an id \
                 and an address of its own, and not those of a load balancer or a shared DNS name"
            )),
            other => Waiting::Cluster(other.to_string()),
        })
    }

    /// Passes a frame that reaches a founder before its bootstrap to the check. Returns `Err` if
    /// the frame must not be processed further.
    pub(super) fn check_contact(&mut self, frame: &Frame) -> Result<(), StepError> {
        let from = frame.from;
        let store = frame.incarnation.store;
        let hello = frame.body.hello();
        let is_empty_founder = hello.is_some_and(|hello| hello.founder && !hello.founded);
        if self.identity.is_founder(from) {
            if is_empty_founder {
                self.report(Some(from), from, store, Report::Empty);
            }
            // A disk was lost, or the id was started twice. The first store wins while it is
            // active.
            let is_other = self.identity.pinned_store(from).is_some_and(|pinned| pinned != store);
            if is_other && self.hears(from) {
                return Err(StepError::Refused { from, why: "another store is using its id" });
            }
            return Ok(());
        }
        if is_empty_founder && self.is_numbered() && self.identity.is_of_backup() {
            // The other servers are empty, and will join this one.
            return Err(StepError::Refused { from, why: "this server is restoring a backup" });
        }
        if self.is_superseded(from, store) {
            return Err(StepError::Refused { from, why: "a restore has replaced its cluster" });
        }
        let known = hello.and_then(|hello| hello.receiver);
        let report = match known {
            Some(_) => Report::Data,
            None if is_empty_founder => Report::OtherFounders(String::new()),
            None => Report::Unknown,
        };
        self.report(None, from, store, report);
        if let Some(known) = known.filter(|known| *known != self.identity.own.store) {
            if self.believes(from, store) {
                self.end_wiped(known);
            }
        }
        if !is_empty_founder && self.refusals.asked.insert(from) {
            // The responses may name the store that the peer has recorded, and show its data.
            self.greet(from, true);
            self.send_probe(from, false);
        }
        Err(self.refuse(from, frame.incarnation, Refusal::NotAMember))
    }

    /// Passes a probe to the check. `asked` is the member at whose address it was the answer.
    pub(super) fn check_probe(
        &mut self,
        asked: Option<NodeId>,
        from: NodeId,
        store: StoreId,
        probe: PeerProbe,
    ) {
        if self.has_state() {
            return;
        }
        if let Some(named) = asked.or(Some(from)).filter(|id| self.named_members().contains(id)) {
            self.bootstrap.answered.insert(named);
        }
        let is_restore = self.identity.is_of_backup();
        let report = if probe.lineage != Lineage::NONE {
            if self.is_obsolete(probe) { Report::Empty } else { Report::Data }
        } else if is_restore {
            Report::Empty
        } else if probe.only_joins {
            Report::OnlyJoins
        } else if probe.is_joining || self.identity.is_founder(from) {
            Report::Empty
        } else {
            Report::OtherFounders(String::new())
        };
        self.report(asked, from, store, report);
    }

    /// Records that `from` is a member of a cluster that knows this member's server.
    pub(super) fn met_cluster(&mut self, from: NodeId, store: StoreId) {
        if !self.has_state() {
            self.report(None, from, store, Report::Data);
        }
    }

    /// Records that `from` has addressed this server under another id, which only members know.
    pub(super) fn note_other_id(&mut self, from: NodeId) {
        if !self.identity.takes_part() && !self.identity.is_of_backup() {
            self.bootstrap.check.contacted(&Name::Member(from), Report::Unknown, self.check_time());
            self.decide_bootstrap();
        }
    }

    /// Returns whether this is an empty founder whose peers have a cluster with other founders.
    pub(in crate::node) fn is_late_founder(&self) -> bool {
        if self.identity.takes_part() || !self.identity.has_met_cluster() {
            return false;
        }
        // Servers that have all taken new ids cannot say that they list other founders. No
        // bootstrap can have included this store, unless it has pinned every founder.
        let founders = self.identity.unconfirmed();
        let is_left_out = founders.iter().any(|id| self.identity.pinned_store(*id).is_none());
        self.has_other_founders()
            || is_left_out && self.reached_members().any(|(id, _)| !self.identity.is_founder(id))
    }

    /// Returns whether a founder of this member's list has another list.
    fn has_other_founders(&self) -> bool {
        matches!(self.identity.waiting(), Some(Waiting::Unlisted(_) | Waiting::OtherBootstrap(_)))
    }

    /// Returns whether this member has no data, and will never be part of a bootstrap.
    pub(super) fn only_joins(&self) -> bool {
        let is_forbidden = self.bootstrap.decision == Err(Wait::Forbidden);
        let is_founder = !self.identity.takes_part();
        !self.has_state() && (self.identity.has_met_cluster() || is_founder && is_forbidden)
    }

    /// Returns whether this member has the state of a cluster.
    pub(crate) fn has_state(&self) -> bool {
        self.identity.takes_part() && !self.membership.members.is_empty()
    }

    fn report(&mut self, asked: Option<NodeId>, from: NodeId, store: StoreId, report: Report) {
        let now = self.check_time();
        let check = &mut self.bootstrap.check;
        if let Some(asked) = asked {
            check.answered(&Name::Member(asked), process(store), Report::Empty, now);
        }
        check.contacted(&Name::Member(from), report, now);
        // A member that joins can become a founder again only under the policy for servers.
        if check.has_met_cluster() && (self.config.founders.is_some() || self.config.heals) {
            self.identity.set_met_cluster();
        }
        self.decide_bootstrap();
    }

    fn decide_bootstrap(&mut self) {
        if self.identity.takes_part() {
            return;
        }
        let named = self.named_members();
        let silent =
            named.difference(&self.bootstrap.answered).copied().map(Name::Member).collect();
        let pending = self.bootstrap.pending.iter().copied().map(Name::Member).collect();
        self.bootstrap.check.set_unanswered(pending, silent);
        let before = self.waits_for_permit();
        self.bootstrap.decision = self.bootstrap.check.decide(self.check_time());
        let is_objection = !matches!(
            self.bootstrap.decision,
            Ok(_) | Err(Wait::Listening(_) | Wait::Pending(_) | Wait::SilentFounders(_))
        );
        let is_new =
            |why: &Waiting| before.as_ref().map(mem::discriminant) != Some(mem::discriminant(why));
        if let Some(why) = self.waits_for_permit().filter(|why| is_objection && is_new(why)) {
            slog::warn!(self.config.logger, "bootstrap is delayed"; "why" => %why);
        }
        if !self.config.found_at_once {
            // A founder may have agreed long before this one has listened, and then met a cluster.
            let founders = self.identity.unconfirmed().into_iter();
            for founder in founders.filter(|id| !self.hears(*id)).collect::<Vec<_>>() {
                self.identity.withdraw_confirmation(founder);
            }
        }
        self.identity.set_permitted(self.bootstrap.is_permitted());
    }

    fn log_bootstrap(&mut self) {
        if mem::replace(&mut self.bootstrap.is_logged, true) {
            return;
        }
        // An owner with a check of its own has logged its permit.
        match &self.bootstrap.decision {
            _ if self.config.owner_permits.is_some() => {}
            Ok(permit) => permit.log(&self.config.logger),
            Err(_) => slog::info!(self.config.logger, #super::bootstrap_check::BOOTSTRAP_TAG,
                "the other founders have bootstrapped a new cluster with this member"),
        }
    }

    /// Probes the members that the configuration or the transport names, once per heartbeat.
    fn ask_named_members(&mut self) {
        let every = u64::from(self.config.heartbeat_ticks);
        if self.clock.tick % every != 1 % every || Mutant::AsksOnlyFounders.active() {
            return;
        }
        let asks_founders = !self.config.found_at_once || self.has_other_founders();
        let founders = if asks_founders { self.identity.unconfirmed() } else { Vec::new() };
        for member in self.named_members().into_iter().chain(founders) {
            self.send_probe(member, false);
        }
    }

    /// Returns the other members that this one knows of, except for the founders.
    fn named_members(&self) -> BTreeSet<NodeId> {
        let peers = self.peers.keys().filter(|_| !self.config.found_at_once);
        let named = self.config.configured_members.iter().chain(peers).copied();
        named.filter(|id| *id != self.config.id && !self.identity.is_founder(*id)).collect()
    }

    fn check_time(&self) -> Duration {
        self.config.tick_interval.saturating_mul(u32::try_from(self.clock.tick).unwrap_or(u32::MAX))
    }
}

#[cfg(feature = "driver")]
impl Node {
    /// Returns this member's description of itself for the probes of a transport.
    pub(crate) fn presence(&self) -> Bytes {
        self.frame(self.config.id, Body::PeerProbe(self.probe(true))).bytes
    }

    /// Returns the members whose addresses the transport must probe, and the time until it must do
    /// so again.
    pub(crate) fn names_to_probe(&self) -> (BTreeSet<NodeId>, Duration) {
        let mut names = self.configured_members();
        let interval = super::bootstrap_check::search_interval(names.len());
        names.insert(self.config.id);
        if self.config.found_at_once {
            return (BTreeSet::new(), interval);
        }
        if !self.identity.takes_part() {
            names.extend(self.named_members().into_iter().chain(self.identity.unconfirmed()));
            return (names, FOUNDER_PROBE_INTERVAL);
        }
        // A connection outlives a change of its name, so an empty founder that has taken the name
        // over would otherwise never hear of this cluster.
        let searches = self.has_state() && self.consensus.leader().is_none_or(|_| self.is_leader());
        (if searches { names } else { BTreeSet::new() }, interval)
    }

    /// Returns whether [`check_findings`](Self::check_findings) can have an effect.
    pub(crate) fn needs_findings(&self) -> bool {
        !self.has_state()
    }

    /// Passes the results of a transport's probes to the check.
    pub(crate) fn check_findings(&mut self, findings: Findings) {
        if self.has_state() || self.ended.is_some() {
            return;
        }
        self.drain.is_due = true;
        self.bootstrap.pending = findings.pending;
        for (source, bytes) in findings.presences {
            let Ok(frame) = Frame::decode(&bytes, bytes.len()) else { continue };
            let Body::PeerProbe(probe) = frame.body else { continue };
            // This process may have answered itself before it met a cluster.
            let is_own = frame.incarnation.store == self.identity.own.store;
            let probe = PeerProbe { only_joins: probe.only_joins && !is_own, ..probe };
            let store = frame.incarnation.store;
            let asked = match source {
                PresenceSource::Asked(member) => {
                    self.note_reached(store, probe.lineage);
                    Some(member)
                }
                PresenceSource::Caller(address) => {
                    if probe.lineage != Lineage::NONE {
                        self.note_stranger(frame.from, store, Some(address));
                    }
                    None
                }
            };
            self.check_probe(asked, frame.from, store, probe);
        }
        for (from, to) in findings.misdirected {
            if self.is_same_server(to, self.config.id) {
                self.note_other_id(from);
            }
        }
        self.decide_bootstrap();
    }
}

fn process(store: StoreId) -> ProcessId {
    ProcessId(u128::from_le_bytes(*store.as_bytes()))
}

/// The interval at which an empty founder has the transport probe all names. A load balancer
/// shows itself only over many connections.
#[cfg(feature = "driver")]
const FOUNDER_PROBE_INTERVAL: Duration = Duration::from_millis(200);
