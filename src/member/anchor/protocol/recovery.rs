//! The replacement of a cluster whose leader has stopped renewing the record
//! (docs/design/anchor.md, "Rules of a recovery").
//!
//! The mark and the founding obey the wait in the record, whatever the instance's own wait is. An
//! idle record is replaced in the same way, but without a mark.
//!
//! An outage of the anchor is no evidence of the leader's death, so failed reads pause the count
//! towards a mark. If they restarted it, an anchor that fails now and then would prevent every
//! recovery. A failed write does restart it.

use std::time::Duration;

use super::{Protocol, RESCUE};
use crate::{
    base::{config::RecoveryWait, mutant::Mutant},
    member::{
        anchor::{
            facts::{Decision, Facts, MemberFacts, Step},
            record::{MARK_WAIT, Record, RecordRelation, State},
            register::Reading,
        },
        rescue::with_drift,
    },
};

impl Protocol {
    /// Returns whether an automatic recovery has begun, so that the survivors must compare their
    /// data.
    pub(in crate::member) fn is_marked(&self) -> bool {
        self.register.record().is_some_and(Record::is_automatic_mark)
    }

    /// Returns whether this process has tried to found a cluster as an automatic recovery.
    pub(in crate::member) fn is_recovering(&self) -> bool {
        self.is_recovering
    }

    /// Decides for a member whose cluster `own` has a cluster wait, or is about to get one. Returns
    /// `None` where the rules for all clusters with an anchor apply.
    pub(super) fn decide_with_recovery(
        &mut self,
        own: &Record,
        relation: RecordRelation,
        member: &MemberFacts<'_>,
        facts: &Facts<'_>,
    ) -> Option<Decision> {
        let status = member.status;
        let leads = self.renewals.has_tenure();
        match relation {
            RecordRelation::Current | RecordRelation::Rescuing if leads => {
                Some(self.renew_for_permit(own.clone(), status, facts))
            }
            _ if status.recovery.is_none() => None,
            // A follower does not renew the record, because that would keep a cluster alive whose
            // leader cannot serve. It marks the record like any other instance.
            RecordRelation::Current if status.working_leader().is_some() => {
                self.mark_if_abandoned(facts);
                Some(Decision::default())
            }
            // A follower with a working leader cancels an operator's mark (`is_marked` is true only
            // of an automatic one). The rescue would wait only for leases, but a leader that cannot
            // see the mark may have minutes of its permit left. This member does not know that
            // time, so it writes `own`, which states no wait. No instance may recover from such a
            // record, however long it stays unchanged.
            RecordRelation::Rescuing
                if status.working_leader().is_some()
                    && !self.is_marked()
                    && !Mutant::FollowerAllowsRescue.active() =>
            {
                self.write_renewal(own.clone(), status, facts);
                Some(Decision::default())
            }
            RecordRelation::Rescuing => Some(self.try_to_found(facts)),
            RecordRelation::Unrelated if !Mutant::OverwritesUnrelated.active() => {
                Some(self.decide_beside_unrelated_record(own, member, facts))
            }
            RecordRelation::Current
            | RecordRelation::Outdated
            | RecordRelation::Replaced
            | RecordRelation::Unrelated => None,
        }
    }

    /// Marks the record if its cluster has not renewed it for all but the last part of its wait.
    pub(super) fn mark_if_abandoned(&mut self, facts: &Facts<'_>) {
        let is_due = self.time_until_mark(facts).is_some_and(|(_, remaining)| remaining.is_zero());
        if !is_due {
            return;
        }
        let Some(record) = self.register.record() else { return };
        // An instance without data does not mark while it hears a leader, because it would
        // have to leave the founding to that cluster's members, which have data. The record may
        // also be a copy from another environment, and must then stay unchanged so that the
        // instance can report that cause.
        if self.own_rank(record, facts).is_none() && facts.leader_of(record.lineage()).is_some() {
            return;
        }

        // A founder does not renew the record while it writes a large tree. Replacing it would gain
        // nothing, because any other founder would take as long.
        if self.is_founder_at_work(facts.now) {
            return;
        }

        let state = State::Rescuing { allows_empty: !self.never_found };
        self.register.replace(Record { state, wait: Some(MARK_WAIT), ..record.clone() });
    }

    /// Returns the wait that applies to this instance, and the time until it may mark the record.
    /// Returns `None` if the record allows no recovery.
    pub(super) fn time_until_mark(&self, facts: &Facts<'_>) -> Option<(Duration, Duration)> {
        let reading = self.register.reading()?;
        let mut wait = reading.record.as_ref()?.recovery_wait()?;
        if Mutant::MarksByOwnOption.active() {
            wait = self.own_wait.and_then(RecoveryWait::finite).unwrap_or(wait);
        }
        let remaining = |wait: Duration, passed: Duration| {
            // The mark is due `MARK_WAIT` before the end of `wait`, because the founder waits that
            // long after the mark. The 2 % cover the drift of clocks.
            let silence = wait - MARK_WAIT;
            (silence + silence / 50).saturating_sub(passed)
        };
        let for_any_instance = remaining(wait, reading.unrenewed_for());
        // A cluster that outlasts outages of its anchor gives its own voters a shorter wait.
        // `passed` counts from the last renewal, or from this voter's last promise to the leader
        // not to mark the record, whichever is later.
        if let Some((short_wait, passed)) = self.wait_as_voter(reading, facts) {
            let for_voter = remaining(short_wait, passed);
            if for_voter < for_any_instance {
                return Some((short_wait, for_voter));
            }
        }
        Some((wait, for_any_instance))
    }

    /// Notes whether an instance answers from which a recovery should continue instead.
    pub(super) fn note_better_data(&mut self, facts: &Facts<'_>) {
        let Some(record) = self.register.record() else { return };
        if facts.best_possible_rank(record) > self.own_rank(record, facts) {
            self.better_data_heard_at = Some(facts.now);
        }
    }

    /// Returns the reason why this instance may not replace `record` yet, which is an automatic
    /// mark or that of an idle cluster.
    ///
    /// A leader that is still heard is no such reason, because its permit runs out within the wait.
    pub(super) fn reason_not_to_recover(
        &self,
        record: &Record,
        reading: &Reading,
        facts: &Facts<'_>,
    ) -> Option<String> {
        let has_data = self.own_rank(record, facts).is_some();
        let wait = with_drift(record.idle_wait().unwrap_or(MARK_WAIT));
        if self.is_founder_at_work(facts.now) && record.is_automatic_mark() {
            return Some(
                "recovering: the founder of the new cluster is still writing its tree; if this \
                 persists, check its disk, or stop it"
                    .to_owned(),
            );
        }
        // Only time in which the anchor has worked counts. After an outage, the leader and the best
        // survivor would otherwise lose a race against whichever instance reconnects first.
        let marked_for = reading.unrenewed_for();

        // The probes are out of date after a short pause of this process, so better data counts for
        // a while after it was heard. Under an idle record, one poll interval is enough, because
        // the last voter renews that record for as long as it lives.
        let remembered_for = if record.idle_wait().is_some() { super::POLL_INTERVAL } else { wait };
        let hears_better_data =
            self.better_data_heard_at.is_some_and(|at| facts.now < at + remembered_for);
        // A survivor defers to better data only for a limited time. An instance without data defers
        // for as long as any data answers, because it would lose the whole tree.
        let defers = if has_data || Mutant::EmptyStopsDeferring.active() {
            let is_patient = marked_for < wait + DEFERENCE || Mutant::DefersForever.active();
            hears_better_data && is_patient && !Mutant::NeverDefers.active()
        } else {
            hears_better_data
        };
        if defers {
            return Some(
                "recovering: an instance with more recent data starts the new cluster; if this \
                 persists, restore its access to the anchor and its disk space, or stop it to \
                 give up its data"
                    .to_owned(),
            );
        }
        if !has_data && self.never_found && !Mutant::RecoversDespiteNeverFound.active() {
            return Some(format!(
                "recovering: no instance with data answers, and `never_found` forbids an empty \
                 tree; if none will return, run `{RESCUE} --allow-empty`"
            ));
        }
        let head_start = if has_data { Duration::ZERO } else { HEAD_START };
        if marked_for < wait + head_start {
            return Some(format!(
                "recovering: waiting for the leases of the previous cluster to expire; the new \
                 cluster starts within about {:.0?}",
                wait + head_start
            ));
        }
        None
    }

    /// Decides for a member with a cluster wait whose anchor names an unrelated cluster. That may
    /// be a distant successor, because a record lists only the latest predecessors.
    fn decide_beside_unrelated_record(
        &mut self,
        own: &Record,
        member: &MemberFacts<'_>,
        facts: &Facts<'_>,
    ) -> Decision {
        // Every founding raises the zxid, so a record with a higher one than this cluster's is that
        // of a successor. A record with a lower one may come from a stale read.
        if self.register.record().is_some_and(|record| record.zxid > own.zxid) {
            return Decision::step(Step::Retire);
        }
        // This member has long had no quorum, so it moves to the record's cluster once that admits
        // it. The argument `None` says that this is no former member of that cluster, and so needs
        // proof that the cluster uses this anchor.
        if member.is_isolated {
            if self.joinable_cluster(None, facts).is_some() {
                return Decision::step(Step::Retire);
            }
            self.apply_for_admission(facts);
        }
        Decision { warning: Some(self.split_brain_message()), ..Decision::default() }
    }
}

/// The time for which a survivor leaves the founding to one with better data, which may be unable
/// to use the anchor. It covers a read and a write at their timeouts.
const DEFERENCE: Duration = Duration::from_secs(10);
/// The time for which an instance without data leaves the founding to a survivor that it cannot
/// hear, for example because of a wrong network policy. It covers the interval between two reads.
const HEAD_START: Duration = Duration::from_secs(2);
