//! Coverage checks, which detect a set of runs that passed but tested too little.

use quorate::sim::FaultKind;

use crate::totals::Totals;

impl Totals {
    /// Returns the reason why the runs are inconclusive, although none has failed.
    pub(super) fn coverage_gap(&self, calm: bool) -> Option<&'static str> {
        match () {
            () if !calm && !self.covers_all_faults() => {
                Some("inconclusive: at least one kind of fault was never injected")
            }
            () if !self.decides() => {
                Some("inconclusive: more than 1% of the histories are undecided")
            }
            () if !self.recovers() => {
                Some("more than 5% of the runs need an operator, which is too many to be chance")
            }
            () if !self.checks_progress() => {
                Some("inconclusive: the progress check was in force for less than 10% of the time")
            }
            () => None,
        }
    }

    /// Returns `true` if every kind of fault occurred, or there were too few runs to expect that.
    fn covers_all_faults(&self) -> bool {
        let mut drawn = FaultKind::ALL.into_iter().filter(|kind| kind.is_survivable());
        self.runs < RUNS_FOR_ALL || drawn.all(|kind| self.total.faults.contains_key(&kind))
    }

    /// Returns `true` if the checker reached a verdict on nearly all histories.
    fn decides(&self) -> bool {
        self.total.undecided <= UNDECIDED_FEW.max(self.total.histories / 100)
    }

    /// Returns `true` if the faults left the progress check enough time, or there were too few runs
    /// to expect that.
    fn checks_progress(&self) -> bool {
        let progress = self.total.progress;
        self.runs < RUNS_FOR_PROGRESS || progress.in_force >= progress.time / 10
    }

    /// Returns `true` if nearly all runs recovered without an operator.
    fn recovers(&self) -> bool {
        self.stuck + self.intervened <= STUCK_FEW.max(self.runs * STUCK_PERCENT_MAX / 100)
    }
}

/// Counts up to these are tolerated regardless of the number of runs.
const UNDECIDED_FEW: u64 = 5;
const STUCK_FEW: u64 = 3;
/// About 2% is normal: one of three members was rolled back, and another lost its log tail.
const STUCK_PERCENT_MAX: u64 = 5;
/// The number of runs in which every kind of fault occurs, with a wide margin.
const RUNS_FOR_ALL: u64 = 1_000;
const RUNS_FOR_PROGRESS: u64 = 100;
