//! The exchange in which a `Member` renews the anchor's record for its leading node
//! (docs/design/anchor.md, "Rules of a recovery" and "Rules for outages").
//!
//! The `Member` takes a [`PermitRequest`] from the node, writes the record, and then returns the
//! request as granted. A node that hangs or waits for its disk issues no request, so its cluster
//! can be replaced.
//!
//! A cluster wait includes the zxid at which it was set, so that an old permit does not become
//! valid again if the wait is changed back. The wait in the record is at least the cluster wait.
//!
//! The record lists no voters if the permit lasts until the longer wait without any extension, or
//! if the leader's process has just restarted, and so may be in a crash loop. The longer wait need
//! not be replicated: a leader extends only a permit from a renewal of its own, and the other
//! instances read that wait from the record.
//!
//! A listed voter that has been demoted since the renewal must still promise, because the record
//! still gives it the shorter wait.

use std::time::Duration;

use super::{gate::Permit, promises::Extension};
use crate::{
    base::{
        collections::SlabMap,
        config::{ClusterWait, RecoveryWait, recovery::round_up_to_seconds},
        id::{Lineage, NodeId, Zxid},
        mutant::Mutant,
    },
    core::{
        command::{Command, Entry},
        consensus::Commit,
        node::Node,
    },
};

/// The lengths that the `Member` asks of a permit, beyond the one that the cluster wait gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PermitNeeds {
    /// The least length of the permit, which a slow anchor raises.
    pub(crate) permit_time: Duration,
    /// The total length to which the promises of the voters should be able to extend the permit.
    pub(crate) extended_time: Duration,
}

/// The state of a leader at one moment before a renewal of the record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PermitRequest {
    pub(crate) lineage: Lineage,
    /// The leader's last commit, which is of its own term.
    pub(crate) commit: Commit,
    /// The position of this request among those of its term.
    pub(crate) number: u64,
    /// The lengths that the `Member` has asked for.
    pub(crate) needs: PermitNeeds,
    /// The time at which the last confirmed read round began. A quorum has answered that round, so
    /// this leader had not been deposed by that time.
    pub(crate) confirmed_at: Option<Duration>,
    /// The cluster wait, or `None` without automatic recovery.
    pub(crate) cluster_wait: Option<ClusterWait>,
    /// The last applied transaction.
    pub(crate) zxid: Zxid,
    /// Whether the cluster was founded with automatic recovery, and with an empty tree. The record
    /// must then keep a rescue from returning to earlier data.
    pub(crate) started_empty: bool,
    /// The wait that the record must have. `None` is endless.
    pub(crate) record_wait: Option<Duration>,
    /// The voters that the record may give a shorter wait.
    pub(crate) listed: Option<ListedVoters>,
    /// The time from which the permit counts.
    pub(crate) issued_at: Duration,
    /// The end of the permit.
    pub(crate) until: Duration,
    /// The time beyond which no promise extends the permit. The record's wait covers this time.
    pub(crate) extendable_until: Duration,
}

/// The voters that may begin a recovery after a shorter wait than the record's. The permit can be
/// extended only while all of them promise not to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ListedVoters {
    /// The shorter wait. Each voter counts it from the renewal or from its own last promise,
    /// whichever is later.
    pub(crate) wait: Duration,
    pub(crate) ids: Vec<NodeId>,
}

impl PermitRequest {
    pub(crate) fn term(&self) -> u64 {
        self.commit.term
    }

    fn listed_ids(&self) -> &[NodeId] {
        self.listed.as_ref().map_or(&[], |listed| &listed.ids)
    }
}

impl Node {
    /// Prepares a renewal of the record. Returns `None` unless this node leads.
    ///
    /// A write can take effect without a reply, so from now on the node assumes that the record may
    /// have the waits of this request.
    pub(crate) fn request_permit(&mut self, needs: PermitNeeds) -> Option<PermitRequest> {
        // The record gets this leader's last commit, from which a deposed leader learns that there
        // is a later term. That works only if the commit is of this term.
        if !self.leads_now() || !self.consensus.committed_in_term() {
            return None;
        }
        let request = self.plan_renewal(needs)?;

        let gate = &mut self.leadership.as_mut()?.gate;
        gate.requests = request.number;
        // An extension of the present permit must be safe under the old record and under the new
        // one.
        if let Some(Permit { extension: Some(extension), .. }) = &mut gate.permit {
            if !Mutant::SentRenewalIgnored.active() {
                extension.end = extension.end.min(request.extendable_until);
                // A newly listed voter has promised nothing yet, which a time of zero stands for.
                for &id in request.listed_ids() {
                    extension.voters.entry(id).or_default();
                }
            }
        }
        Some(request)
    }

    /// Handles a successful renewal for `request`. If the cluster wait differs from `own_wait`,
    /// proposes the next step towards that. `None` turns automatic recovery off.
    pub(crate) fn grant_permit(&mut self, request: &PermitRequest, own_wait: Option<RecoveryWait>) {
        let is_current = self.leads_now()
            && request.lineage == self.namespace.lineage()
            && request.term() == self.consensus.term()
            && request.cluster_wait == self.namespace.recovery();
        let Some(leadership) = &mut self.leadership else { return };
        let gate = &mut leadership.gate;
        // No permit is granted if there has been a later request, or a new cluster wait is not
        // applied yet. Either may give the record a wait that does not cover this permit.
        if !is_current
            || request.number != gate.requests
            || self.log.applied < gate.wait_change_index
        {
            return;
        }

        // A permit is input to the node: it can release what is waiting at the gate.
        self.drain.is_due = true;
        if let Some(cluster_wait) = request.cluster_wait {
            let mut until = request.until;
            if Mutant::PermitCountsFromReply.active() {
                until += self.clock.counted_until - request.issued_at;
            }
            if Mutant::PermitIsWholeWait.active() {
                until += cluster_wait.wait.ttl_max();
            }
            // A renewal never shortens a permit of the same cluster wait. `plan_renewal` has chosen
            // a record's wait that covers the previous permit too.
            let previous = gate.permit.take().filter(|permit| permit.cluster_wait == cluster_wait);
            if let Some(previous) = &previous {
                until = until.max(previous.until);
            }
            let extension = extension_after(request, previous.and_then(|permit| permit.extension));
            gate.permit = Some(Permit { cluster_wait, until, extension });
        }

        let cluster_wait = request.cluster_wait.map(|current| current.wait);
        let next = next_wait(cluster_wait, own_wait);
        if next != cluster_wait {
            self.propose_cluster_wait(next);
        }
    }

    /// Chooses the length of the next permit, and the waits that the record needs for it.
    fn plan_renewal(&self, needs: PermitNeeds) -> Option<PermitRequest> {
        let gate = &self.leadership.as_ref()?.gate;
        // This is the time by which leases are counted, which can be later than that of the last
        // tick.
        let now = self.clock.counted_until;
        let cluster_wait = self.namespace.recovery();

        let usual_time =
            cluster_wait.map_or(Duration::ZERO, |cluster_wait| cluster_wait.wait.permit_time());
        let until = now.saturating_add(needs.permit_time.max(usual_time));
        // The record must also cover the present permit, which stays in force here, and which the
        // next leader may inherit.
        let mut covered_until = until;
        if let Some(permit) =
            gate.permit.as_ref().filter(|permit| Some(permit.cluster_wait) == cluster_wait)
        {
            if !Mutant::RenewalUndercutsPermit.active() {
                covered_until = until.max(permit.until);
            }
        }
        let unextended_wait = self.record_wait_for(covered_until - now);

        let voters = self.membership.voters();
        let extended_until = now.saturating_add(needs.extended_time);
        // After the loss of a sole voter, no listed voter would be left, so every recovery would
        // take the longer wait. A sole voter is therefore not listed.
        let is_extendable = voters.len() > 1 && extended_until > covered_until;
        let (record_wait, listed, extendable_until) = match unextended_wait {
            Some(wait) if is_extendable => {
                let listed = ListedVoters { wait, ids: voters.into_iter().collect() };
                (self.record_wait_for(needs.extended_time), Some(listed), extended_until)
            }
            _ => (unextended_wait, None, covered_until),
        };
        debug_assert!(until <= extendable_until, "the record's wait must cover the permit");
        Some(PermitRequest {
            lineage: self.namespace.lineage(),
            commit: Commit { term: self.consensus.term(), index: self.consensus.commit() },
            number: gate.requests + 1,
            needs,
            confirmed_at: gate.confirmed_at,
            cluster_wait,
            zxid: self.namespace.zxid(),
            // `inherited_lineages` is the number of earlier clusters whose tree this one continues,
            // or `None` unless it was founded with automatic recovery.
            started_empty: self.inherited_lineages() == Some(0),
            record_wait,
            listed,
            issued_at: now,
            until,
            extendable_until,
        })
    }

    /// Proposes `wait` as the cluster wait, if that is possible now. Otherwise the next renewal
    /// tries again.
    fn propose_cluster_wait(&mut self, wait: Option<RecoveryWait>) {
        // The entry could overtake the raise to the floor, and the rules before it may ignore it.
        if self.is_below_release_floor() {
            return;
        }
        // Raft accepts no proposal while the node is blocked by its disk, or has a write to the log
        // that the host has not drained yet.
        if self.check_no_write().is_err() {
            return;
        }
        // The entry bypasses the leader's buffer of commands, which waits at the gate.
        let entry = Entry::encode_without_advance(
            self.clock.now.wall_ms,
            &[Command::SetRecovery(wait).encode()],
        );
        if self.consensus.propose(entry).is_err() {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            // This closes the gate until the entry is applied.
            leadership.gate.wait_change_index = self.consensus.last_index();
        }
    }

    /// Returns the wait that the record needs for a permit of this length: the time after a renewal
    /// within which the permit and all leases end. Returns `None`, for an endless wait, if
    /// automatic recovery is off or is being turned off.
    fn record_wait_for(&self, permit_time: Duration) -> Option<Duration> {
        let cluster_wait = self.namespace.recovery()?.wait;
        cluster_wait.finite()?;
        let mut ttl = cluster_wait.ttl_max();
        if !Mutant::WaitIgnoresOlderSessions.active() {
            // A session that is older than the cluster wait can have a longer TTL than new ones
            // get.
            ttl = ttl.max(self.longest_ttl());
        }
        Some(round_up_to_seconds(permit_time + ttl))
    }

    /// Returns whether this node leads, also after the frames that have arrived since its last
    /// drain. `leadership` and `following.term` date from that drain, so they are checked against
    /// Raft.
    fn leads_now(&self) -> bool {
        self.leadership.is_some()
            && !self.is_stopped_or_quarantined()
            && self.consensus.leader() == Some(self.config.id)
            && self.consensus.term() == self.following.term
    }
}

/// Returns the conditions for extensions after the renewal for `request` has succeeded. No earlier
/// renewal can take effect any longer, so only the voters of this one count. Their promises from
/// `previous` stay valid.
fn extension_after(request: &PermitRequest, previous: Option<Extension>) -> Option<Extension> {
    let listed = request.listed.as_ref()?;
    let promised = previous.map(|extension| extension.voters).unwrap_or_default();
    let mut voters = SlabMap::new();
    for id in &listed.ids {
        voters.insert(*id, promised.get(id).copied().unwrap_or_default());
    }
    Some(Extension { voters, end: request.extendable_until })
}

/// Returns the next value of `cluster_wait` on its way to the leader's `own_wait`.
fn next_wait(
    cluster_wait: Option<RecoveryWait>,
    own_wait: Option<RecoveryWait>,
) -> Option<RecoveryWait> {
    // Turning recovery off takes two steps, because leaders need permits until the record has an
    // endless wait. Otherwise a leader that loses the anchor in between would serve beside the
    // cluster that replaces its own.
    let has_finite_wait = cluster_wait.and_then(RecoveryWait::finite).is_some();
    if own_wait.is_none() && has_finite_wait && !Mutant::TurnsOffInOneStep.active() {
        return Some(RecoveryWait::ENDLESS);
    }
    own_wait
}
