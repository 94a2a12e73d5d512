//! The bound on the work of one turn.

use std::time::Duration;

use crate::mutant::Mutant;

/// A part of a turn whose work depends on what clients have asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// Applying commands, with the events for the watches that are up to date.
    Apply,
    /// Delivering events later than that.
    Events,
    /// Reading pages.
    Reads,
}

/// The work that each stage has done in this turn, as [`cost`](crate::cost) counts it.
///
/// A stage asks before each step, so it can exceed the budget by one step.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    used: [Duration; 3],
    is_closed: [bool; 3],
}

impl Budget {
    /// Returns whether `stage` may take another step, after it has done the work `uncharged`.
    #[inline]
    pub(crate) fn allows(&self, stage: Stage, uncharged: Duration) -> bool {
        let has_room = self.used[stage as usize] + uncharged < SHARE_MIN
            || self.used.iter().sum::<Duration>() + uncharged < TURN_WORK_MAX;
        has_room && !self.is_closed[stage as usize] || Mutant::TurnsUnbounded.active()
    }

    pub(crate) fn charge(&mut self, stage: Stage, work: Duration) {
        self.used[stage as usize] += work;
    }

    /// Ends `stage` for this turn, although the budget may have room.
    pub(crate) fn close(&mut self, stage: Stage) {
        self.is_closed[stage as usize] = true;
    }
}

/// The work after which a turn ends. It is a third of the default tick.
pub(crate) const TURN_WORK_MAX: Duration = Duration::from_millis(16);
/// The work that a stage may do even if the others have used up the budget.
const SHARE_MIN: Duration = Duration::from_millis(4);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_may_use_the_whole_budget_and_the_others_still_get_their_share() {
        let mut budget = Budget::default();
        assert!(budget.allows(Stage::Apply, TURN_WORK_MAX / 2));
        assert!(!budget.allows(Stage::Apply, TURN_WORK_MAX));
        budget.charge(Stage::Apply, 10 * TURN_WORK_MAX);
        assert!(budget.allows(Stage::Reads, SHARE_MIN / 2));
        assert!(!budget.allows(Stage::Reads, SHARE_MIN));
        budget.close(Stage::Events);
        assert!(!budget.allows(Stage::Events, Duration::ZERO));
    }
}
