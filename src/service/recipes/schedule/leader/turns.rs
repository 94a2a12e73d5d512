//! The handover of a schedule to the next instance (docs/design/schedules.md, "Terms and turns").
//!
//! After a run, the leader resigns if there is time for a handover, its turn is over (`share.rs`),
//! and the next candidate proves to be alive and to have the same due times.
//!
//! The leader also stays if the candidate has another next due time, or a clock that does not
//! agree, because the schedule would then alternate between the times of two instances that
//! disagree.

use std::time::Duration;

use super::{ANSWER_MAX, Leader, Scheduler, as_millis, clock};
use crate::{
    base::op::Txn,
    client::Error,
    service::{RETRY_DELAY, recipes::schedule::candidates::NO_DUE_TIME},
    sys::task::Until,
};

impl Leader<'_> {
    /// Returns whether this leader should resign, so that another instance makes the next run.
    pub(super) async fn should_hand_over(&mut self) -> Result<bool, Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        let now = self.clock.now();
        let tenure = service.now().saturating_sub(self.tenure_began_at);
        // While the schedule's progress is surprisingly far from
        // the current time, as during a catch-up, a successor would first spend seconds on checking
        // its clock.
        if tenure < TENURE_MIN || self.progress.is_surprising(schedule, now) {
            return Ok(false);
        }

        // `idle` is the time until the next run. It is zero if that is overdue, or if there is
        // none.
        let next_due = schedule.peek(self.progress.last()).unwrap_or(0);
        let idle = Duration::from_millis(next_due.saturating_sub(now));
        let latency = &service.client().shared().write_latency;
        // `allowance(n)` is twice the measured time of `n` writes, so the allowance for half of
        // `HANDOVER_WRITES` is the expected time of a handover. `RETRY_DELAY` (100 ms) serves as a
        // lower bound.
        let handover = latency.allowance(HANDOVER_WRITES / 2).max(RETRY_DELAY);
        // Asking the successor and handing over take about `handover` each. A schedule that never
        // has that much time between two runs may be late once in a while, but only with a margin
        // of two against `max_delay`, so that no time is skipped.
        let may_be_late =
            tenure >= BUSY_TENURE_MIN && idle.saturating_add(schedule.max_delay) >= 4 * handover;
        if idle < 2 * handover && !may_be_late {
            return Ok(false);
        }

        let candidates = self.candidates.count();
        // `begin_handover` returns whether the turn is over.
        if !self.turn.begin_handover(candidates) {
            return Ok(false);
        }

        self.tenure_began_at = service.now();
        // The successor's answer may take half of the time until the next run, up to `ANSWER_MAX`
        // (1 s), but always gets the time of a handover.
        let patience = (idle / 2).min(ANSWER_MAX).max(handover);
        // A successor whose clock is ahead may find the next due time overdue, and skip it. Its
        // clock may therefore be ahead by at most `max_delay` plus a quarter of the idle time.
        let ahead_max = schedule.max_delay.saturating_add(idle / 4);
        let has_successor = self.has_successor(patience, ahead_max).await?;
        if has_successor {
            self.turn.complete_handover(candidates);
        } else {
            self.turn.cancel_handover();
        }
        Ok(has_successor)
    }

    /// Returns whether the next candidate answers within `patience`, and has the same due times.
    /// One that has crashed would stop the schedule until its session expires. One whose clock is
    /// ahead by more than `ahead_max` would skip due times.
    pub(super) async fn has_successor(
        &mut self,
        patience: Duration,
        ahead_max: Duration,
    ) -> Result<bool, Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        // `witness_paths` are the next candidates on other machines, and only those can be asked.
        // An unknown candidate could come before the one that answers, and would make no runs.
        if self.candidates.witness_paths().is_empty() || self.candidates.has_unknown_candidate() {
            return Ok(false);
        }

        let deadline = service.now() + patience;
        // The question is written to the leader's znode, and the candidates answer in theirs.
        let (question, data) = self.candidates.question();
        self.write(Txn::all([self.set_own_data(data)])).await?;
        loop {
            if let Some(successor) = self.candidates.successor(&question) {
                // `successor.time` is the reading of the candidate's wall clock. Wall clocks are
                // compared by their offsets from the monotonic clock of this machine.
                let offset = clock::offset_of(service, successor.time);
                let next_due = schedule.peek(successor.time).unwrap_or(NO_DUE_TIME);
                let own_offset = self.clock.verdict().offset;
                // `agree` allows a difference of 10 s in either direction.
                return Ok(clock::agree(offset, own_offset)
                    && offset - own_offset <= i128::from(as_millis(ahead_max))
                    && successor.next_due == next_due);
            }
            let expiry = service.client().sleep(deadline.saturating_sub(service.now()));
            let Ok(changed) = self.candidates.changed().until(expiry).await else {
                return Ok(false);
            };
            changed?;
        }
    }
}

/// The least time after which a leader hands over between two runs. It bounds the writes that a
/// frequent schedule spends on that.
const TENURE_MIN: Duration = Duration::from_secs(5);
/// The least time after which a leader hands over although that delays the next run.
const BUSY_TENURE_MIN: Duration = Duration::from_secs(60);
/// The writes and reads that a handover takes, one after another.
const HANDOVER_WRITES: u32 = 8;
