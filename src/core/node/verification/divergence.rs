//! Detection and replacement of a diverged state (docs/design/divergence.md, "Quarantine").
//!
//! A quarantined member first looks for the transaction after which its state began to differ. The
//! result only helps the operator to find the cause. The repair does not depend on it.
//!
//! The fetched state may be ahead of the entries that the member has applied, whose commands it
//! then skips. The membership is not replaced with the state, so the member still applies the
//! membership changes and the pins in those entries. The note of the quarantine in the local record
//! is cleared only when a snapshot of the new state is durable, so a member that restarts before
//! then is quarantined again.

use std::{collections::BTreeSet, mem};

use crate::{
    base::{collections::CollectOrdered, id::NodeId, mutant::Mutant},
    core::{
        namespace::{Decoder, Digest},
        node::{
            Ended, Node, StepError,
            snapshot::{
                incoming::{IncomingSnapshot, Received},
                outgoing::OutgoingSnapshot,
                transfer::{SnapshotId, remove_matching},
            },
            verification::{
                digests::{EntryDigest, Minority},
                integrity::{Phase, Quarantine, ReceivedState, Replaced, Retry, Verdict},
            },
        },
        wire::{Body, Chunk, DigestReport},
    },
};

impl Node {
    /// Returns whether this member's state has diverged from that of a majority of the voters.
    ///
    /// A quarantined member neither votes nor answers requests until it has copied the state of
    /// another member.
    #[doc(alias = "diverged")]
    pub fn is_quarantined(&self) -> bool {
        self.integrity.quarantine.is_some()
    }

    /// Proposes a comparison if this member is the leader and one is due.
    pub(in crate::core::node) fn propose_comparison(&mut self) {
        let timeout_ticks = u64::from(self.config.election_ticks) * COMPARE_ELECTIONS;
        let entries_max = self.config.limits.compare_entries_max;
        let digests = &self.integrity.digests;
        let is_due = digests.is_due(entries_max, self.clock.tick, timeout_ticks);
        // A single member has no peer to compare with. A new leader first applies the entries of
        // earlier terms, which may already request a comparison.
        if !is_due || self.membership.members.len() < 2 || !self.consensus.committed_in_term() {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            if let Some(EntryDigest { index, digest, .. }) = digests.last() {
                let report = DigestReport { index, version: Digest::VERSION, digest };
                leadership.propose_comparison(digests.compared_index, report);
            }
        }
    }

    /// Starts a comparison requested by the log, and sends this member's digest to all peers.
    pub(in crate::core::node) fn compare_states(&mut self, report: DigestReport) {
        let own = self.config.id;
        let voters = self.membership.voters();
        let digests = &mut self.integrity.digests;
        let Some(digest) = digests.start_comparison(report.index, own, voters, self.clock.tick)
        else {
            return;
        };
        // Only a majority of the voters' reports decides, so a difference from the digest in the
        // leader's request is only logged.
        if report.version == Digest::VERSION && report.digest != digest {
            slog::info!(
                self.config.logger,
                "state digest differs from that of the leader that requested the comparison";
                "index" => report.index, "own" => digest, "other" => report.digest
            );
        }
        for to in self.others() {
            self.report_digest(to, report.index, digest);
        }
    }

    /// Evaluates the pending comparisons, and answers deferred digest requests.
    pub(in crate::core::node) fn compare_digests(&mut self) {
        // A snapshot that Raft has accepted replaces the state anyway.
        if self.is_stopped_or_quarantined()
            || self.consensus.is_installing()
            || Mutant::DigestNotCompared.active()
        {
            return;
        }
        for (to, index, digest) in self.integrity.digests.take_answers() {
            self.report_digest(to, index, digest);
        }

        let timeout_ticks = u64::from(self.config.election_ticks) * UNRESOLVED_ELECTIONS;
        let digests = &mut self.integrity.digests;
        let was_unresolved = digests.unresolved.is_some();
        if let Some(minority) = digests.compare(self.clock.tick, timeout_ticks) {
            self.quarantine(&minority);
            return;
        }

        // An unresolved divergence is logged only when it begins.
        if was_unresolved {
            return;
        }
        if let Some((index, _)) = &digests.unresolved {
            slog::error!(
                self.config.logger,
                "the states of the voters have diverged, and no majority agrees: start the voters \
                 that are down, or else restart all of them, one at a time";
                "index" => index
            );
        }
    }

    /// Retries requests that have timed out, and drops inactive state transfers.
    pub(in crate::core::node) fn tick_divergence(&mut self) {
        let tick = self.clock.tick;
        let election_ticks = u64::from(self.config.election_ticks);
        // A quarantined member takes no part in comparisons, and only drives its replacement.
        if let Some(quarantine) = &mut self.integrity.quarantine {
            match quarantine.poll_timeout(tick, election_ticks) {
                Some(Retry::SameRequest) => self.repeat_repair_request(),
                Some(Retry::NextPeer) => self.try_next_peer(),
                None => {}
            }
            return;
        }
        if self.is_stopped_or_quarantined() {
            return;
        }

        let missing = self.integrity.digests.missing_reports(self.config.id, tick, election_ticks);
        for (to, index) in missing {
            self.send(to, Body::DigestAsk { index });
        }
        self.compare_digests();

        let inactive_ticks_max = u64::from(self.config.limits.transfer_ticks_max);
        let stalled = remove_matching(&mut self.transfers.to_quarantined, |transfer| {
            transfer.is_inactive(tick, inactive_ticks_max)
        });
        self.drain.garbage.add(stalled);
    }

    /// Handles a verification message while this member is not quarantined.
    pub(in crate::core::node) fn handle_verification_message(&mut self, from: NodeId, body: Body) {
        let digests = &mut self.integrity.digests;
        match body {
            // Digests of different versions of the hash function cannot be compared.
            Body::DigestReport(report) if report.version == Digest::VERSION => {
                digests.record_report(from, report.index, report.digest);
                self.compare_digests();
            }
            Body::DigestAsk { index } => match digests.digest_at(index) {
                Some(digest) => self.report_digest(from, index, digest),
                None if index > self.log.applied => digests.defer_request(from, index),
                // The digest is no longer retained, or a snapshot has skipped that index.
                None => {}
            },
            // A quarantined peer searches for its first bad transaction after the zxid `after`.
            Body::MarksAsk { after } => {
                let items = digests.marks_after(after);
                self.send(from, Body::Marks { after, items });
            }
            Body::StateAsk { index } => self.offer_state(from, index),
            _ => {}
        }
    }

    /// Handles a message during quarantine. Only messages that help to replace the state are used.
    pub(in crate::core::node) fn handle_in_quarantine(
        &mut self,
        from: NodeId,
        body: Body,
    ) -> Result<(), StepError> {
        // This is the last entry that the local state includes, in whole or in part.
        let begun_index = self.begun_index();
        let Some(quarantine) = &mut self.integrity.quarantine else {
            return Ok(());
        };
        let is_current_peer = quarantine.peer == Some(from);
        match (&quarantine.phase, body) {
            // `searched` is the zxid after which the marks were last requested. A response for
            // another zxid answers an earlier request, and is ignored.
            (Phase::Search(searched), Body::Marks { after, items })
                if is_current_peer && *searched == after =>
            {
                quarantine.search(&self.integrity.digests, &items);
                self.send_repair_request();
            }
            // An older state would lack entries that this member has already begun to apply.
            (Phase::RequestState, Body::StateOffer { index, term })
                if is_current_peer && index >= begun_index =>
            {
                let id = SnapshotId { index, term };
                let cluster = self.config.cluster;
                let incoming =
                    IncomingSnapshot::new(from, id, Decoder::new(cluster), self.clock.tick);
                quarantine.phase = Phase::Fetch(Box::new(incoming));
                // Earlier votes were for the index of another copy. The new ones are requested now,
                // so that they can arrive during the transfer.
                quarantine.votes.clear();
                self.request_digests(index);
                self.send_repair_request();
            }
            (_, Body::DigestReport(report))
                if report.version == Digest::VERSION
                    && quarantine.index() == Some(report.index) =>
            {
                quarantine.votes.insert(from, report.digest);
                self.verify();
            }
            (_, Body::SnapshotChunk(chunk)) if is_current_peer => {
                return self.take_state_chunk(from, chunk);
            }
            _ => {}
        }
        Ok(())
    }

    fn report_digest(&mut self, to: NodeId, index: u64, digest: u64) {
        let version = Digest::VERSION;
        self.send(to, Body::DigestReport(DigestReport { index, version, digest }));
    }

    /// Asks all known peers for their digest at `index`.
    fn request_digests(&mut self, index: u64) {
        for to in self.known_members() {
            self.send(to, Body::DigestAsk { index });
        }
    }

    /// Returns the peers that a quarantined member may query. Its own membership is not enough:
    /// those members may all have left, and others may have joined. The result therefore also has
    /// the *pinned* members, whose stores the admission has recorded, and the voters of a received
    /// state.
    fn known_members(&self) -> BTreeSet<NodeId> {
        let mut all = self.admission.pinned_members().chain(self.others()).collect_set();
        if let Some(Quarantine { phase: Phase::Verify(received), .. }) = &self.integrity.quarantine
        {
            all.extend(&received.voters);
        }
        all.remove(&self.config.id);
        all
    }

    /// Quarantines this member, which pauses its consensus.
    fn quarantine(&mut self, minority: &Minority) {
        slog::error!(
            self.config.logger,
            "this member's state has diverged from the majority of voters and is being replaced: \
             test the memory of this machine";
            "index" => minority.index, "own" => minority.own_digest,
            "majority" => minority.majority_digest
        );
        // The index is stored, so that a restart does not trust a snapshot of the diverged state.
        self.admission.set_diverged_at(minority.index);
        // Nothing that depends on the diverged state may leave this member: no proposal, no
        // response to a follower's read, and no queued message.
        self.leadership = None;
        self.reads.rounds.drop_remote();
        self.drain.messages.clear();
        // Snapshots in progress may hold the diverged state, which must not spread.
        self.drop_staging();
        self.drain.garbage.add(Some(mem::take(&mut self.transfers)));
        self.integrity.quarantine = Some(Quarantine::found(minority, self.config.id));
        self.send_repair_request();
    }

    /// Sends the next request needed to replace the state.
    fn send_repair_request(&mut self) {
        self.send_current_repair_request(false);
    }

    /// Sends the last request again, because it has timed out.
    fn repeat_repair_request(&mut self) {
        self.send_current_repair_request(true);
    }

    fn send_current_repair_request(&mut self, is_repeat: bool) {
        let begun_index = self.begun_index();
        let Some(quarantine) = &mut self.integrity.quarantine else {
            return;
        };
        let request = quarantine.next_request(begun_index, self.clock.tick, is_repeat);
        match (request, quarantine.peer) {
            // Confirming a state takes a majority, so this request goes to all peers.
            (Body::DigestAsk { index }, _) => self.request_digests(index),
            (request, Some(peer)) => self.send(peer, request),
            _ => {}
        }
    }

    /// Starts over with the next peer in the order of ids, or with the first after the last.
    fn try_next_peer(&mut self) {
        let all = self.known_members();
        if let Some(quarantine) = &mut self.integrity.quarantine {
            // `None` orders before every id.
            let next = all.iter().copied().find(|&id| quarantine.peer < Some(id));
            quarantine.peer = next.or(all.first().copied());
            let old = mem::replace(&mut quarantine.phase, Phase::RequestState);
            self.drain.garbage.add(Some(old));
            self.send_repair_request();
        }
    }

    /// Takes an immutable copy of this member's state and offers it to a quarantined peer, if the
    /// state is at `from_index` or later, and is not in the middle of an entry.
    fn offer_state(&mut self, to: NodeId, from_index: u64) {
        let index = self.log.applied;
        let Some(term) = self.consensus.term_at(index) else {
            return;
        };
        // A state that this member has itself copied may be ahead of its log.
        if index < from_index || self.consensus.applied_index() < index || self.is_within_entry() {
            return;
        }
        let id = SnapshotId { index, term };
        // A repeated request keeps the transfer in progress, unless the state has advanced since.
        if self.transfers.to_quarantined.get(&to).is_none_or(|transfer| transfer.id != id) {
            let outgoing =
                OutgoingSnapshot::new(id, self.snapshot_source(), &self.config, self.clock.tick);
            self.drain.garbage.add(self.transfers.to_quarantined.insert(to, outgoing));
        }
        self.send(to, Body::StateOffer { index, term });
    }

    /// Handles a chunk of the state that this quarantined member is copying.
    fn take_state_chunk(&mut self, from: NodeId, chunk: Chunk) -> Result<(), StepError> {
        let Some(quarantine) = &mut self.integrity.quarantine else {
            return Ok(());
        };
        let Phase::Fetch(incoming) = &mut quarantine.phase else {
            return Ok(());
        };
        // The writes for the chunk are discarded. The copy reaches the disk later, as a snapshot of
        // this member.
        match incoming.receive(chunk, self.clock.tick, &mut Vec::new()) {
            Received::NoProgress => {}
            Received::More => self.send_repair_request(),
            Received::Finished => {
                let index = incoming.id.index;
                if let Some(decoded) = incoming.decoded.take() {
                    let (namespace, membership) = *decoded;
                    quarantine.begin_verification(index, namespace, &membership);
                    // The received membership may include voters that have not been queried yet.
                    self.send_repair_request();
                    self.verify();
                }
            }
            Received::Corrupt(why) => {
                self.try_next_peer();
                return Err(StepError::Message {
                    from,
                    why: format!("received a damaged state: {why}"),
                });
            }
        }
        Ok(())
    }

    /// Adopts the received state if a majority of the voters has confirmed it, and tries another
    /// peer if a majority has a different state.
    fn verify(&mut self) {
        match self.integrity.quarantine.as_ref().and_then(Quarantine::verdict) {
            Some(Verdict::Confirmed) => self.replace_state(),
            Some(Verdict::Rejected) => self.try_next_peer(),
            None => {}
        }
    }

    /// Ends the quarantine, and switches to the verified state.
    fn replace_state(&mut self) {
        let Some(Quarantine { mismatch, phase: Phase::Verify(received), .. }) =
            self.integrity.quarantine.take()
        else {
            return;
        };
        let ReceivedState { index, namespace, .. } = *received;
        // The copied state has the cluster's time intervals, such as that of a tick. If they differ
        // from this member's configuration, this member would measure time differently.
        if let Some(other) = namespace.parameters().other_interval(&self.config.parameters()) {
            self.end(Ended::OtherParameters(other));
            return;
        }

        slog::info!(
            self.config.logger, "replaced the diverged state with a copy from another member";
            "index" => index, "first_bad" => ?mismatch.first_bad
        );
        // Watches resume after the last transaction that both states include.
        let common_zxid = self.namespace.zxid().min(namespace.zxid());
        self.integrity.replaced = Some(Replaced { mismatch, index });
        self.switch_state(index, namespace);
        // Take a snapshot as soon as the log has reached this index.
        self.log.demand_snapshot();
        self.resume_after_switch(common_zxid);
        // The next drain then sees a change of the leader. If this member is still the Raft leader,
        // that restores `leadership`, which the quarantine has dropped.
        self.following.leader = None;
        self.following.term = 0;
    }
}

/// The maximum delay between a change and the next comparison, in election timeouts.
const COMPARE_ELECTIONS: u64 = 20;
/// The election timeouts to wait for missing reports before differing digests without a majority
/// are reported as unresolved.
const UNRESOLVED_ELECTIONS: u64 = 2;
