//! The time by which a schedule runs (docs/design/schedules.md).
//!
//! Clocks are compared by their *offset*: the wall-clock time minus this instance's monotonic time,
//! in milliseconds. It stays the same while a clock runs normally.

use super::{as_millis, unix_ms};
use crate::service::Service;

/// This machine's wall clock, or the time of others if they have outvoted it.
pub(super) struct Clock {
    service: Service,
    verdict: Verdict,
    /// The offset of this machine's clock when it was last compared or read.
    own: i128,
    /// Whether this call was the first to lead the schedule.
    pub(super) has_begun_record: bool,
}

/// The offsets of the clocks that a leader has asked.
pub(super) struct Readings {
    pub(super) own: i128,
    /// Those of other candidates.
    pub(super) witnesses: Vec<i128>,
    /// That of the Raft leader, unless it is this machine. It may be that of a witness.
    pub(super) cluster: Option<i128>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    pub(super) offset: i128,
    /// Whether two machines agree on it.
    pub(super) is_confirmed: bool,
}

/// The move from one verdict to the next.
#[derive(Clone, Copy)]
pub(super) struct Step {
    /// The distance forward, or 0.
    pub(super) ms: u64,
    /// Whether other machines have outvoted a time that none had confirmed.
    pub(super) is_refutation: bool,
    /// Whether the schedule began on the clock that has moved.
    pub(super) has_begun_record: bool,
}

impl Clock {
    pub(super) fn new(service: &Service) -> Self {
        let own = own_offset(service);
        let verdict = Verdict { offset: own, is_confirmed: false };
        Self { service: service.clone(), verdict, own, has_begun_record: false }
    }

    /// Follows the verdict on `readings`.
    pub(super) fn set(&mut self, readings: &Readings, verdict: Verdict) -> Step {
        let ms = u64::try_from(verdict.offset - self.verdict.offset).unwrap_or(0);
        let is_outvoted = verdict.is_confirmed && verdict.offset != readings.own;
        let is_refutation = is_outvoted && !self.verdict.is_confirmed;
        self.verdict = verdict;
        self.own = readings.own;
        Step { ms, is_refutation, has_begun_record: self.has_begun_record }
    }

    /// Returns the time in milliseconds since the Unix epoch. It ignores a step of this machine's
    /// clock, and follows small adjustments.
    pub(super) fn now(&mut self) -> u64 {
        let own = own_offset(&self.service);
        if self.is_own() && agree(own, self.own) {
            self.own = own;
            self.verdict.offset = own;
            return unix_ms(self.service.system_time());
        }
        time_of(&self.service, self.verdict.offset)
    }

    /// Returns whether this machine's clock has stepped since the last verdict.
    pub(super) fn has_stepped(&self) -> bool {
        !agree(own_offset(&self.service), self.own)
    }

    /// Returns whether the time is that of this machine.
    pub(super) fn is_own(&self) -> bool {
        self.verdict.offset == self.own
    }

    pub(super) fn verdict(&self) -> Verdict {
        self.verdict
    }
}

impl Readings {
    /// Returns the offset on which most instances agree, and their number. They must be at least
    /// two, and more than agree on another.
    pub(super) fn majority(&self) -> Option<(i128, usize)> {
        let offsets: Vec<i128> = [self.own].into_iter().chain(self.witnesses.clone()).collect();
        let votes = |offset: i128| offsets.iter().filter(|other| agree(**other, offset)).count();
        let most = offsets.iter().copied().map(votes).max().filter(|most| *most > 1)?;
        let mut winners = offsets.iter().copied().filter(|offset| votes(*offset) == most);
        let first = winners.next()?;
        winners.all(|other| agree(other, first)).then_some((first, most))
    }

    /// Chooses a time. `record` is the offset of a clock that shows the time of the last run.
    pub(super) fn verdict(&self, record: i128) -> Verdict {
        if let Some((offset, _)) = self.majority() {
            return Verdict { offset, is_confirmed: true };
        }
        // Of two clocks that disagree, the earlier one does less harm if it is wrong, unless it is
        // before the last run.
        let offsets = self.witnesses.iter().copied().chain(self.cluster).chain([self.own]);
        let earliest = offsets.filter(|offset| *offset >= record - TOLERANCE_MS).min();
        let offset = earliest.filter(|offset| !agree(*offset, self.own)).unwrap_or(self.own);
        let is_confirmed = offset == self.own
            && self.witnesses.is_empty()
            && self.cluster.is_some_and(|cluster| agree(cluster, self.own));
        Verdict { offset, is_confirmed }
    }
}

/// Returns the offset of a clock that shows `time` now.
pub(super) fn offset_of(service: &Service, time: u64) -> i128 {
    i128::from(time) - i128::from(as_millis(service.now()))
}

/// Returns the time that a clock with `offset` shows now.
pub(super) fn time_of(service: &Service, offset: i128) -> u64 {
    let time = offset + i128::from(as_millis(service.now()));
    u64::try_from(time.max(0)).unwrap_or(u64::MAX)
}

pub(super) fn own_offset(service: &Service) -> i128 {
    offset_of(service, unix_ms(service.system_time()))
}

pub(super) fn agree(one: i128, other: i128) -> bool {
    (one - other).abs() <= TOLERANCE_MS
}

/// Clocks agree within this. It covers the time in which a reading reaches the leader.
const TOLERANCE_MS: i128 = 10_000;
