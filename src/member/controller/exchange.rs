//! The exchange of introductions in probes (docs/design/instances.md, "Probes").
//!
//! A probe carries the [`Introduction`] of its sender, and the response that of its receiver. This
//! file builds the introduction of this instance, and learns addresses from those of its peers.
//!
//! An instance uses no addresses from a peer of another lineage. A founder's member id is derived
//! from the cluster name and its founder address, so two clusters with the same options have the
//! same ids, possibly on different machines. A member's report of its own address overrides
//! second-hand reports, and any report overrides the `MEMBERS` file.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::Controller;
use crate::{
    base::{collections::CollectOrdered, id::NodeId, mutant::Mutant},
    member::{
        directory::Location,
        discovery,
        introduction::{InstanceStage, Introduction, LogPosition, PeerEntry},
        lifecycle::Lifecycle,
        peers::{Responder, STILL_STARTING},
        rescue,
    },
    transport::tcp::{Answer, ProbeError, ProbeOutcome},
};

impl Controller {
    /// Handles a probe that came from `source`, and returns the response.
    pub(crate) fn respond(&mut self, source: IpAddr, request: &[u8], now: Duration) -> Vec<u8> {
        // Until the data directory has been read, the instance must not claim to be empty.
        if matches!(self.lifecycle, Lifecycle::Starting) {
            // The caller takes an empty response to mean that this process is starting.
            return Vec::new();
        }

        let mut response = Introduction { seen: source.to_string(), ..self.introduction() };
        if let Lifecycle::Verifying(check) = &self.lifecycle {
            // Unlike its probes, the responses of a verifying instance name its id and lineage. It
            // may be the original, which a copy that starts at the same time must recognize.
            response.id = Some(check.store.id);
            response.lineage = self.directory.lineage();
            return response.encode();
        }

        if let Some(request) = Introduction::decode(request) {
            // An instance also probes its own addresses, and learns nothing from those requests.
            if request.nonce != self.settings.nonce {
                self.handle_request(source, request, &mut response, now);
            }
        }
        response.encode()
    }

    /// Learns from the request of another process, and completes the `response` to it.
    fn handle_request(
        &mut self,
        source: IpAddr,
        mut request: Introduction,
        response: &mut Introduction,
        now: Duration,
    ) {
        // A caller that does not know its own IP address announces only a port.
        if let Some(port) = bare_port(&request.location.address) {
            if !source.is_unspecified() {
                request.location.address = SocketAddr::new(source, port).to_string();
            }
        }

        // Learning the address of a copy would redirect the frames for its original. Once the
        // original is known to run, the response tells the copy where.
        if self.may_be_copy(&request, None) {
            response.original = self.check_suspect(&request, source, now);
            return;
        }

        // A challenge asks for proof of a quorum, so that the caller may replace its damaged store.
        // The node gives that proof with a linearizable read, and a later response then confirms
        // the challenge. Only a member that serves does so: the quorum of a restored cluster that
        // is not in service yet proves nothing.
        if self.is_serving() {
            if let (Some(node), Some(challenge)) = (&mut self.node, request.challenge) {
                if node.challenges.receive(challenge, now) {
                    response.confirmed = Some(challenge);
                }
            }
        }

        discovery::report(&mut self.bootstrap_check, &self.settings, None, &request, now);
        // `note_request` decides whether this instance may join the caller's cluster.
        // `answer_applicant` tells the caller whether the anchor's record lists it as an applicant.
        self.note_request(source, &request);
        self.answer_applicant(&request, response);
        self.learn(request, now);
    }

    /// Handles the result of a probe of one socket address of `address`.
    pub(crate) fn probe_finished(&mut self, address: &str, outcome: ProbeOutcome, now: Duration) {
        let mut sockets: Vec<Option<SocketAddr>> = outcome.addresses().collect();
        if Mutant::AsksOneAddress.active() {
            sockets.truncate(1);
        }
        // The result is outdated if the name has stopped resolving to the probed socket address.
        if !sockets.contains(&outcome.socket) {
            self.peers.end_probe(address);
            return;
        }

        let result = match outcome.result.and_then(decode) {
            // Many routers do not let a machine reach its own public address, so the option stands
            // in for the answer. Any other process there would have answered.
            Err(error) if !error.is_running && self.advertises_founder_address(address) => {
                Ok((self.introduction(), None))
            }
            result => result,
        };
        if let Ok((response, _)) = &result {
            discovery::report(
                &mut self.bootstrap_check,
                &self.settings,
                Some(address),
                response,
                now,
            );
        }
        let responder = match result {
            Ok((response, _)) if response.nonce == self.settings.nonce => Responder::Itself,
            Ok((response, local_ip)) => {
                let nonce = response.nonce;
                self.handle_response(address, response, local_ip, now);
                Responder::Peer(nonce)
            }
            Err(unanswered) => Responder::None(unanswered),
        };
        self.peers.record_probe(address, &sockets, outcome.socket, responder, now);
        self.report.is_idle = false;
    }

    fn advertises_founder_address(&self, address: &str) -> bool {
        self.settings.advertise.as_deref() == Some(address) && self.founders().contains(address)
    }

    /// Learns from the response of another process at `address`. `local_ip` is this instance's end
    /// of the connection.
    fn handle_response(
        &mut self,
        address: &str,
        response: Introduction,
        local_ip: Option<IpAddr>,
        now: Duration,
    ) {
        // `seen` is the source address that the peer saw, from which this instance learns its own.
        self.own_address.observe(address, response.seen.parse().ok(), local_ip);
        if let Lifecycle::Damaged(repair) = &mut self.lifecycle {
            // The response may confirm a quorum, which permits this instance to replace its store.
            repair.receive(&response, self.directory.lineage());
        }
        if let Some(original) = response.original.clone() {
            self.copies.note_original(original, now);
        }
        self.note_response(address, &response);
        if !self.may_be_copy(&response, Some(address)) {
            self.learn(response, now);
        }
    }

    /// Re-evaluates this instance's own addresses, and enters them in the directory.
    pub(super) fn update_own_location(&mut self, now: Duration) {
        let founders = self.founders().clone();
        // A node that has just started has yet to apply its log, which may change the list.
        if self.status().is_some_and(|status| status.leader.is_some() && status.lag.is_none()) {
            self.own_address.forget_unless_among(&founders);
        }
        self.own_address.update(&self.settings, &founders, &self.peers, self.id(), now);
        if let Some(id) = self.id() {
            self.directory.set(id, self.location());
        }
    }

    /// Returns the instances that ask this cluster to add them.
    pub(super) fn applicants(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.peers
            .recent(InstanceStage::Joining, now)
            .filter(|peer| self.is_of_own_cluster(peer) && !peer.location.leaves)
            .filter_map(|peer| peer.id)
    }

    /// Returns whether `peer` may be a member of this instance's cluster, or an applicant to it.
    pub(super) fn is_of_own_cluster(&self, peer: &Introduction) -> bool {
        match (&self.anchor, &peer.anchored) {
            (None, None) => peer.may_share(self.lineage()),
            // With an anchor, addresses are reused at random, so a peer must name the lineage.
            (Some(_), Some(_)) => peer.lineage.is_some() && peer.lineage == self.lineage(),
            // A cluster with an anchor and one with founders never mix.
            _ => false,
        }
    }

    /// Returns the introduction of this instance, without the fields that depend on the recipient.
    pub(super) fn introduction(&self) -> Introduction {
        if self.is_verifying() {
            // This instance may be a copy. If its probes had its id and address, the cluster of the
            // original would take them for a move of that member.
            let nonce = self.settings.nonce;
            return Introduction {
                nonce,
                stage: InstanceStage::Joining,
                ..Introduction::default()
            };
        }

        let status = self.status();
        let id = match self.lifecycle {
            // The id is being given up, so no leader may add it or count on it.
            Lifecycle::Retiring | Lifecycle::Stopped { .. } => None,
            _ => self.id(),
        };
        let predecessors = match status {
            Some(status) => status.predecessors.iter().copied().collect_set(),
            None => BTreeSet::new(),
        };
        // `predecessors` are the clusters from which this one was restored or rescued. `succeeded`
        // has those that it has replaced in a rescue, whose members must give up their stores.
        let succeeded = match &self.node {
            Some(node) if self.lifecycle.is_member() => node.succeeded.clone(),
            _ => BTreeSet::new(),
        };
        Introduction {
            nonce: self.settings.nonce,
            stage: self.stage(),
            id,
            location: self.location(),
            founders: self.listed_voters().unwrap_or(&self.settings.founders).clone(),
            // `seen`, `confirmed`, `original` and `vacancy` depend on the recipient.
            seen: String::new(),
            lineage: self.lineage(),
            predecessors,
            succeeded,
            is_serving: self.is_serving(),
            cannot_vote: status.is_some_and(rescue::cannot_vote),
            stopping: status.and_then(|status| status.stopping),
            log_end: status.map(LogPosition::end_of).unwrap_or_default(),
            peers: self.peer_entries(),
            challenge: match &self.lifecycle {
                Lifecycle::Damaged(repair) => Some(repair.challenge()),
                _ => None,
            },
            confirmed: None,
            original: None,
            vacancy: None,
            asks_to_found: self.asks_to_found,
            member_since_ms: status.map(|status| status.member_since_ms).filter(|time| *time != 0),
            anchored: self.anchored_introduction(),
        }
    }

    /// Returns the entries of the directory that this instance passes on to its peers.
    fn peer_entries(&self) -> Vec<PeerEntry> {
        let status = self.status();
        // A joining node does not know the members yet.
        let knows_members = status.is_some_and(|status| !status.members.is_empty());

        let mut entries = Vec::new();
        for (id, location) in self.directory.iter() {
            let member = status.and_then(|status| status.members.get(&id));
            let is_member = member.is_some();
            // Former members are left out, or peers would keep reminding each other of them.
            if knows_members && !is_member {
                continue;
            }
            entries.push(PeerEntry {
                id,
                location: location.clone(),
                is_member,
                is_learner: member.is_some_and(|member| !member.voter),
                is_synced: status.is_some_and(|status| status.synced.contains(&id)),
                is_unreachable: self.leads()
                    && Some(id) != self.id()
                    && !self.links.connected.contains(&id),
            });
        }
        entries
    }

    /// Returns the location that this instance announces for itself.
    pub(super) fn location(&self) -> Location {
        Location {
            boot: self.node.as_ref().map_or(0, |node| node.boot),
            leaves: self.is_leaving,
            ..self.own_address.location(&self.settings, self.founders(), &self.peers)
        }
    }

    /// Returns whether this instance is a member that has a leader and serves clients.
    fn is_serving(&self) -> bool {
        let Some(status) = self.status() else { return false };
        self.lifecycle.is_member() && status.leader.is_some() && status.waiting.is_none()
    }

    /// Takes a request to found the cluster, which counts for `lifetime`. Returns `false` unless
    /// this instance waits for one.
    pub(crate) fn ask_to_found(&mut self, lifetime: Duration, now: Duration) -> bool {
        self.may_found() && self.bootstrap_check.ask(lifetime, now)
    }

    /// Returns whether this instance has no data, and knows founders that could start a cluster.
    pub(super) fn may_found(&self) -> bool {
        matches!(self.stage(), InstanceStage::Empty | InstanceStage::Bootstrapping)
            && !self.settings.founders.is_empty()
    }

    fn stage(&self) -> InstanceStage {
        // A peer in the stage `Joining` keeps the founders from bootstrapping.
        let may_bootstrap = self.anchor.is_none() && !self.bootstrap_check.has_met_cluster();
        match self.lifecycle {
            Lifecycle::Discovering(_) if may_bootstrap => InstanceStage::Empty,
            Lifecycle::Bootstrapping => InstanceStage::Bootstrapping,
            Lifecycle::Active | Lifecycle::Rescuing(_) | Lifecycle::Replacing(_) => {
                InstanceStage::Member
            }
            // In any other state, the instance has no data to offer, and must not count as an empty
            // founder.
            _ => InstanceStage::Joining,
        }
    }

    /// Records the introduction of a peer and, if the peer is of this cluster, its addresses.
    pub(super) fn learn(&mut self, introduction: Introduction, now: Duration) {
        self.report.is_idle = false;
        // A stranger is a member of a cluster that this instance may not join. Its addresses would
        // lead this instance, and then the other founders, to that cluster.
        if self.is_stranger(&introduction) {
            return;
        }

        // Only addresses from this cluster are used, because another cluster with the same founders
        // has the same member ids, at other addresses.
        if self.is_of_own_cluster(&introduction) && !self.is_verifying() {
            // Only a member is believed about others. An instance without data may belong to
            // another environment, and so may the addresses that it passes on.
            if introduction.stage == InstanceStage::Member {
                if !introduction.founders.is_empty() {
                    self.learned_founders.clone_from(&introduction.founders);
                }
                self.learn_second_hand_locations(&introduction);
            }
            if let Some(id) = introduction.id {
                if Some(id) != self.id() {
                    self.directory.set(id, introduction.location.clone());
                }
            }
        }
        self.peers.record_contact(introduction, now);
    }

    /// Merges the locations that `sender` reports for other instances into the directory. An
    /// instance's own report takes precedence over these.
    fn learn_second_hand_locations(&mut self, sender: &Introduction) {
        let lineage = self.lineage();
        // These instances have told their addresses themselves.
        let first_hand = self
            .peers
            .introductions()
            .filter(|peer| peer.may_share(lineage) && !peer.location.address.is_empty())
            .filter_map(|peer| peer.id)
            .chain(self.id())
            .collect_set();
        let is_sender_in_log = match (self.status(), sender.id) {
            (Some(status), Some(id)) => status.members.contains_key(&id),
            _ => false,
        };

        for peer in &sender.peers {
            // A parked peer does not report its own address, so nothing would correct a wrong one.
            // The sender is therefore believed only if this node has it in its membership: another
            // sender may belong to a cluster of copies, and name the address of the peer's copy.
            let is_trusted = is_sender_in_log || !self.parked.contains_key(&peer.id);
            if is_trusted && !first_hand.contains(&peer.id) {
                self.directory.merge(peer.id, peer.location.clone());
            }
        }
    }
}

/// Returns the port of an address without a host, such as `:7001`.
fn bare_port(address: &str) -> Option<u16> {
    address.strip_prefix(':')?.parse().ok()
}

/// Returns the introduction in a response, and the local address of its connection.
fn decode(answer: Answer) -> Result<(Introduction, Option<IpAddr>), ProbeError> {
    let why = match Introduction::decode(&answer.bytes) {
        Some(introduction) => return Ok((introduction, answer.local_ip)),
        None if answer.bytes.is_empty() => STILL_STARTING,
        None => "its response is malformed",
    };
    Err(ProbeError { why: why.into(), is_running: answer.bytes.is_empty() })
}
