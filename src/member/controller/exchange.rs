//! Probes: building this instance's introduction, and learning from those of others.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::Controller;
use crate::{
    id::NodeId,
    member::{
        directory::Location,
        discovery,
        introduction::{Introduction, LogPosition, PeerEntry, Stage},
        lifecycle::Lifecycle,
        peers::Responder,
        rescue,
    },
    mutant::Mutant,
    node::Status,
    tcp::{Answer, ProbeError, ProbeOutcome},
};

impl Controller {
    /// Handles a probe that came from `source`, and returns the response.
    pub(crate) fn respond(&mut self, source: IpAddr, request: &[u8], now: Duration) -> Vec<u8> {
        // Until the directory has been read, the instance must not claim to be empty.
        if matches!(self.lifecycle, Lifecycle::Starting) {
            return Vec::new();
        }
        let mut response = Introduction { seen: source.to_string(), ..self.introduction() };
        if let Lifecycle::Verifying(check) = &self.lifecycle {
            // A copy that starts at the same time must recognize this instance as its original.
            response.id = Some(check.id);
            response.lineage = self.directory.lineage();
            return response.encode();
        }
        let request = Introduction::decode(request);
        if let Some(mut request) = request.filter(|request| request.nonce != self.settings.nonce) {
            let port =
                request.location.address.strip_prefix(':').and_then(|port| port.parse().ok());
            if let Some(port) = port.filter(|_| !source.is_unspecified()) {
                request.location.address = SocketAddr::new(source, port).to_string();
            }
            if self.may_be_copy(&request, None) {
                response.original = self.check_suspect(&request, source, now);
                return response.encode();
            }
            // The quorum of a restored cluster that is not in service proves nothing.
            let is_serving = self.is_serving();
            if let Some(node) = self.node.as_mut().filter(|_| is_serving) {
                response.confirmed =
                    request.challenge.filter(|challenge| node.challenges.receive(*challenge, now));
            }
            discovery::report(&mut self.check, &self.settings, None, &request, now);
            self.note_request(source, &request);
            self.answer_applicant(&request, &mut response);
            self.learn(request, now);
        }
        response.encode()
    }

    /// Handles the result of a probe of one socket address of `address`.
    pub(crate) fn probe_finished(&mut self, address: &str, outcome: ProbeOutcome, now: Duration) {
        let mut sockets: Vec<Option<SocketAddr>> = outcome.addresses().collect();
        if Mutant::AsksOneAddress.active() {
            sockets.truncate(1);
        }
        // The name may have moved while the request was in flight.
        if !sockets.contains(&outcome.socket) {
            return self.peers.end_probe(address);
        }
        let result = outcome.result.and_then(decode);
        if let Ok((response, _)) = &result {
            discovery::report(&mut self.check, &self.settings, Some(address), response, now);
        }
        let responder = match result {
            Ok((response, _)) if response.nonce == self.settings.nonce => Responder::Itself,
            Ok((response, local)) => {
                self.address.observe(address, response.seen.parse().ok(), local);
                if let Lifecycle::Damaged(repair) = &mut self.lifecycle {
                    repair.receive(&response, self.directory.lineage());
                }
                if let Some(original) = response.original.clone() {
                    self.copies.note_original(original, now);
                }
                self.note_response(address, &response);
                let nonce = response.nonce;
                if !self.may_be_copy(&response, Some(address)) {
                    self.learn(response, now);
                }
                Responder::Peer(nonce)
            }
            Err(unanswered) => {
                // A 0.1 member does not respond to probes, but names its id when it refuses them.
                if let Some(id) = unanswered.member {
                    self.directory.merge(id, Location::at(address));
                }
                Responder::None(unanswered)
            }
        };
        self.peers.record_probe(address, &sockets, outcome.socket, responder, now);
        self.report.is_idle = false;
    }

    /// Re-evaluates this instance's own addresses, and enters them in the directory.
    pub(super) fn update_own_location(&mut self, now: Duration) {
        self.address.update(&self.settings, &self.peers, self.id(), now);
        if let Some(id) = self.id() {
            self.directory.set(id, self.location());
        }
    }

    /// Returns the instances that ask this cluster to add them.
    pub(super) fn applicants(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        let joining = self.peers.recent(Stage::Joining, now);
        let joining = joining.filter(|peer| self.is_of_own_cluster(peer) && !peer.location.leaves);
        joining.filter_map(|peer| peer.id)
    }

    /// Returns whether `peer` may be a member of this instance's cluster, or an applicant to it.
    fn is_of_own_cluster(&self, peer: &Introduction) -> bool {
        match (&self.anchor, &peer.anchored) {
            (None, None) => peer.may_share(self.lineage()),
            (Some(_), Some(_)) => peer.lineage.is_some() && peer.lineage == self.lineage(),
            _ => false,
        }
    }

    pub(super) fn introduction(&self) -> Introduction {
        if self.is_verifying() {
            // The cluster of the original must learn nothing from a copy.
            let nonce = self.settings.nonce;
            return Introduction { nonce, stage: Stage::Joining, ..Introduction::default() };
        }
        let status = self.status();
        let members = status.map(|current| &current.members).filter(|all| !all.is_empty());
        let entry = |(id, location): (NodeId, &Location)| PeerEntry {
            id,
            location: location.clone(),
            is_member: members.is_some_and(|all| all.contains_key(&id)),
            is_synced: status.is_some_and(|current| current.synced.contains(&id)),
            is_unreachable: self.leads()
                && Some(id) != self.id()
                && !self.links.connected.contains(&id),
        };
        // Former members are left out, or peers would keep reminding each other of them.
        let entries =
            self.directory.iter().filter(|(id, _)| members.is_none_or(|all| all.contains_key(id)));
        let node = self.node.as_ref().filter(|_| self.lifecycle.is_member());
        let log_end = status.map(LogPosition::end_of);
        Introduction {
            nonce: self.settings.nonce,
            stage: self.stage(),
            id: self.id().filter(|_| {
                !matches!(self.lifecycle, Lifecycle::Retiring | Lifecycle::Stopped { .. })
            }),
            location: self.location(),
            founders: self.settings.founders.clone(),
            seen: String::new(),
            lineage: self.lineage(),
            predecessors: status
                .iter()
                .flat_map(|current| &current.predecessors)
                .copied()
                .collect(),
            succeeded: node.map(|node| node.succeeded.clone()).unwrap_or_default(),
            is_serving: self.is_serving(),
            cannot_vote: status.is_some_and(rescue::cannot_vote),
            stopping: status.and_then(|status| status.stopping),
            log_end: log_end.unwrap_or_default(),
            peers: entries.map(entry).collect(),
            challenge: match &self.lifecycle {
                Lifecycle::Damaged(repair) => Some(repair.challenge()),
                _ => None,
            },
            confirmed: None,
            original: None,
            vacancy: None,
            anchored: self.anchored_introduction(),
        }
    }

    pub(super) fn location(&self) -> Location {
        Location {
            boot: self.node.as_ref().map_or(0, |node| node.boot),
            leaves: self.is_leaving,
            ..self.address.location(&self.settings, &self.peers)
        }
    }

    fn is_serving(&self) -> bool {
        let is_serving = |status: &Status| status.leader.is_some() && status.waiting.is_none();
        self.lifecycle.is_member() && self.status().is_some_and(is_serving)
    }

    /// Returns the configured founders or, without any, those of the other members.
    pub(super) fn founders(&self) -> &BTreeSet<String> {
        if self.settings.founders.is_empty() {
            &self.learned_founders
        } else {
            &self.settings.founders
        }
    }

    fn stage(&self) -> Stage {
        // An instance that is not a founder must not keep the founders from their first start.
        let is_forbidden = self.settings.never_found && self.address.founder().is_some();
        let may_bootstrap = self.anchor.is_none() && !is_forbidden && !self.check.has_met_cluster();
        match self.lifecycle {
            Lifecycle::Discovering(_) if may_bootstrap => Stage::Empty,
            Lifecycle::Bootstrapping => Stage::Bootstrapping,
            Lifecycle::Active | Lifecycle::Rescuing(_) | Lifecycle::Replacing(_) => Stage::Member,
            _ => Stage::Joining,
        }
    }

    pub(super) fn learn(&mut self, introduction: Introduction, now: Duration) {
        self.report.is_idle = false;
        // Its addresses would lead this instance, and then the other founders, to that cluster.
        if self.is_stranger(&introduction) {
            return;
        }
        // An instance without data may belong to another environment, and so may its addresses.
        let is_member = introduction.stage == Stage::Member;
        // Another cluster with the same founders has the same member ids, at other addresses.
        if self.is_of_own_cluster(&introduction) && !self.is_verifying() {
            if !introduction.founders.is_empty() && is_member {
                self.learned_founders.clone_from(&introduction.founders);
            }
            let lineage = self.lineage();
            let contacts = self.peers.contacts().map(|contact| &contact.introduction);
            let in_contact = contacts
                .filter(|peer| peer.may_share(lineage) && !peer.location.address.is_empty());
            let first_hand: BTreeSet<_> =
                in_contact.filter_map(|peer| peer.id).chain(self.id()).collect();
            let sender = self.status().zip(introduction.id);
            let is_listed = sender.is_some_and(|(status, id)| status.members.contains_key(&id));
            for peer in &introduction.peers {
                // A parked peer does not speak for itself, so a member that only a cluster of
                // copies has added could replace its address with that of its copy.
                let is_trusted = is_listed || !self.parked.contains_key(&peer.id);
                if is_member && is_trusted && !first_hand.contains(&peer.id) {
                    self.directory.merge(peer.id, peer.location.clone());
                }
            }
            if let Some(id) = introduction.id.filter(|id| Some(*id) != self.id()) {
                self.directory.set(id, introduction.location.clone());
            }
        }
        self.peers.record_contact(introduction, now);
    }
}

/// Returns the introduction in a response, and the local address of its connection.
fn decode(answer: Answer) -> Result<(Introduction, Option<IpAddr>), ProbeError> {
    let why = match Introduction::decode(&answer.bytes) {
        Some(introduction) => return Ok((introduction, answer.local_ip)),
        None if answer.bytes.is_empty() => "it is still starting",
        None => "its response is malformed",
    };
    Err(ProbeError { why: why.into(), member: None, is_running: answer.bytes.is_empty() })
}
