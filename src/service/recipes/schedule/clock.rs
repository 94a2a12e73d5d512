//! The time by which a schedule runs (docs/design/schedules.md, "Clocks"). The leader collects
//! [`Readings`] of several clocks, chooses a [`Verdict`] among them, and runs by that.
//!
//! Clocks are compared by their *offset*: the wall-clock time minus this instance's monotonic time,
//! in milliseconds. It stays the same while a clock runs normally, and a change by more than clocks
//! normally differ is a step.
//!
//! Each remote client counts as a clock of its own.

use super::{as_millis, unix_ms};
use crate::service::Service;

/// This machine's wall clock, or the time of others if they have outvoted it.
pub(super) struct ScheduleClock {
    service: Service,
    /// The clock by which the schedule runs.
    verdict: Verdict,
    /// The offset of this machine's clock when it was last compared or read.
    machine_offset: i128,
    /// Whether this call of `Service::schedule` was the first to lead the schedule, whose progress
    /// thus began on this clock. If the clock proves wrong, such progress may share its error and
    /// need a correction.
    pub(super) has_begun_progress: bool,
}

/// The offsets of the clocks that a leader has asked.
pub(super) struct Readings {
    /// The offset of this machine's clock.
    pub(super) own: i128,
    /// The offsets of the other candidates that have answered.
    pub(super) witnesses: Vec<i128>,
    /// The offset of the Raft leader's clock, if that is known and is not this machine's. It gets
    /// no vote in `majority`, because it may be the clock of a witness, which would then count
    /// twice.
    pub(super) cluster: Option<i128>,
}

/// The clock that a leader has chosen to run by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    pub(super) offset: i128,
    /// Whether two machines agree on it.
    pub(super) is_confirmed: bool,
}

/// The change of the schedule's time from one verdict to the next.
#[derive(Clone, Copy)]
pub(super) struct ClockStep {
    /// The distance by which the time has moved forward, or 0 if it has moved back.
    pub(super) ms: u64,
    /// Whether the earlier time is proven wrong: no second machine had confirmed it, and others
    /// have now outvoted this machine.
    pub(super) is_refutation: bool,
    /// Whether the progress began on the clock that has moved, and so may share its error.
    pub(super) has_begun_progress: bool,
}

impl ScheduleClock {
    pub(super) fn new(service: &Service) -> Self {
        let own = own_offset(service);
        let verdict = Verdict { offset: own, is_confirmed: false };
        Self { service: service.clone(), verdict, machine_offset: own, has_begun_progress: false }
    }

    /// Runs by `verdict` from now on, which was reached from `readings`. Returns the change.
    pub(super) fn set(&mut self, readings: &Readings, verdict: Verdict) -> ClockStep {
        let ms = u64::try_from(verdict.offset - self.verdict.offset).unwrap_or(0);
        // If this machine's own clock has made the step, as when the machine wakes from sleep, the
        // earlier time may have been right.
        let is_outvoted = verdict.is_confirmed && verdict.offset != readings.own;
        let is_refutation = is_outvoted && !self.verdict.is_confirmed;
        self.verdict = verdict;
        self.machine_offset = readings.own;
        ClockStep { ms, is_refutation, has_begun_progress: self.has_begun_progress }
    }

    /// Returns the time in milliseconds since the Unix epoch. It ignores a step of this machine's
    /// clock, and follows small adjustments.
    pub(super) fn now(&mut self) -> u64 {
        let own = own_offset(&self.service);
        // A small change is an adjustment, as by NTP, and is followed. After a step, the time goes
        // on by the monotonic clock until the next verdict.
        if self.is_own() && agree(own, self.machine_offset) {
            self.machine_offset = own;
            self.verdict.offset = own;
            return unix_ms(self.service.system_time());
        }
        time_of(&self.service, self.verdict.offset)
    }

    /// Returns whether this machine's clock has stepped since the last verdict.
    pub(super) fn has_stepped(&self) -> bool {
        !agree(own_offset(&self.service), self.machine_offset)
    }

    /// Returns whether the time is that of this machine.
    pub(super) fn is_own(&self) -> bool {
        self.verdict.offset == self.machine_offset
    }

    pub(super) fn verdict(&self) -> Verdict {
        self.verdict
    }
}

impl Readings {
    /// Returns the offset on which most instances agree, and their number. Returns `None` if no two
    /// agree, or if as many agree on another time.
    pub(super) fn majority(&self) -> Option<(i128, usize)> {
        let offsets: Vec<i128> = [self.own].into_iter().chain(self.witnesses.clone()).collect();
        let most = offsets.iter().map(|offset| votes_for(*offset, &offsets)).max()?;
        if most < 2 {
            return None;
        }

        // Several offsets can have the most votes. They must be readings of the same time.
        let mut winners =
            offsets.iter().copied().filter(|offset| votes_for(*offset, &offsets) == most);
        let first = winners.next()?;
        if winners.all(|other| agree(other, first)) { Some((first, most)) } else { None }
    }

    /// Chooses a time. `progress` is the offset that a clock would have if it showed the time of
    /// the last run now.
    pub(super) fn verdict(&self, progress: i128) -> Verdict {
        if let Some((offset, _)) = self.majority() {
            return Verdict { offset, is_confirmed: true };
        }
        // Of two clocks that disagree, the earlier one does less harm if it is wrong, because it
        // only delays runs. A clock that shows a time before the last run is probably wrong, and is
        // not considered.
        let offsets = self.witnesses.iter().copied().chain(self.cluster).chain([self.own]);
        let earliest = offsets.filter(|offset| *offset >= progress - TOLERANCE_MS).min();
        let offset = match earliest {
            // This machine's clock is preferred to one that agrees with it, because `now` can then
            // follow its adjustments, while another clock is known from one reading only.
            Some(earliest) if !agree(earliest, self.own) => earliest,
            Some(_) | None => self.own,
        };

        // An instance without witnesses has only the Raft leader to confirm its time. With
        // witnesses, the Raft leader does not count, as in `majority`.
        let is_confirmed = offset == self.own
            && self.witnesses.is_empty()
            && self.cluster.is_some_and(|cluster| agree(cluster, self.own));
        Verdict { offset, is_confirmed }
    }
}

/// Returns the number of `offsets` that agree with `offset`.
fn votes_for(offset: i128, offsets: &[i128]) -> usize {
    offsets.iter().filter(|other| agree(**other, offset)).count()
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

/// Returns the offset of this machine's wall clock.
pub(super) fn own_offset(service: &Service) -> i128 {
    offset_of(service, unix_ms(service.system_time()))
}

/// Returns whether two offsets are close enough to count as the same time.
pub(super) fn agree(one: i128, other: i128) -> bool {
    (one - other).abs() <= TOLERANCE_MS
}

/// The greatest difference at which two clocks agree. It covers the time in which a reading reaches
/// the leader.
const TOLERANCE_MS: i128 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::Testbed;

    const HOUR: i128 = 3_600_000;

    #[test]
    fn the_verdict_is_that_of_most_instances_or_else_the_earliest_clock_since_the_record() {
        // This machine's offset is 0, and the last run was two hours ago by its clock. Each case
        // has the offsets of the witnesses, that of the Raft leader, the expected offset, and
        // whether that is confirmed.
        let cases: [(&[i128], Option<i128>, i128, bool); 13] = [
            // Clocks agree up to `TOLERANCE_MS`.
            (&[10_000], None, 0, true),
            (&[10_001], None, 0, false),
            (&[HOUR, HOUR], Some(0), HOUR, true),
            // Two pairs of instances disagree.
            (&[0, -HOUR, -HOUR], None, -HOUR, false),
            (&[0, HOUR, HOUR], None, 0, false),
            // An earlier clock wins, unless it is before the last run by more than the tolerance.
            (&[-HOUR], None, -HOUR, false),
            (&[-3 * HOUR], None, 0, false),
            (&[-2 * HOUR - 10_000], None, -2 * HOUR - 10_000, false),
            // The Raft leader confirms only an instance that has no witnesses.
            (&[], Some(-5_000), 0, true),
            (&[HOUR], Some(0), 0, false),
            (&[], Some(HOUR), 0, false),
            (&[], Some(-HOUR), -HOUR, false),
            (&[], None, 0, false),
        ];
        for (witnesses, cluster, offset, is_confirmed) in cases {
            let readings = Readings { own: 0, witnesses: witnesses.to_vec(), cluster };
            let expected = Verdict { offset, is_confirmed };
            assert_eq!(readings.verdict(-2 * HOUR), expected, "{witnesses:?}, {cluster:?}");
        }
    }

    #[test]
    fn a_time_is_refuted_only_if_it_was_unconfirmed_and_others_outvote_this_machine() {
        let testbed = Testbed::new();
        let service = Service::new(testbed.client(1));
        // The verdict moves forward by an hour. `own` is this machine's offset at that moment, and
        // `expected` says whether the step is a refutation.
        for (was_confirmed, own, is_confirmed, expected) in [
            (false, 0, true, true),
            (true, 0, true, false),
            (false, 0, false, false),
            // This machine's clock has made the step too, as after a suspension.
            (false, HOUR, true, false),
        ] {
            let mut clock = ScheduleClock::new(&service);
            let readings = |own| Readings { own, witnesses: Vec::new(), cluster: None };
            clock.set(&readings(0), Verdict { offset: 0, is_confirmed: was_confirmed });
            let step = clock.set(&readings(own), Verdict { offset: HOUR, is_confirmed });
            assert_eq!((step.ms, step.is_refutation), (3_600_000, expected));
        }
    }
}
