//! The bound on the work of one turn (docs/design/flow-control.md, "The budget of a turn").
//!
//! A turn usually has one drain. A turn in which a disk write completes has two, each with its own
//! budget: one for the result of that write, and one after the turn has taken its input.

use std::time::Duration;

use crate::base::mutant::Mutant;

/// A part of a turn whose work depends on what clients have asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// Applying commands, including the events for the watches that are up to date.
    Apply,
    /// Delivering events after their command was applied: from the history to lagging watches, or
    /// by copying a list of events that several watches share.
    Events,
    /// Reading pages, such as those of lists and scans.
    Reads,
}

/// The work that each stage has done in this turn, as [`cost`](crate::base::cost) counts it.
///
/// A stage checks the budget before each step, so it can exceed the budget by one step. Both arrays
/// are indexed by [`Stage`].
#[derive(Debug, Default)]
pub(crate) struct Budget {
    used: [Duration; 3],
    /// Whether [`close`](Self::close) has ended the stage for this turn.
    is_closed: [bool; 3],
}

impl Budget {
    /// Returns whether `stage` may take another step. `uncharged` is work that the stage has done,
    /// but has not passed to [`charge`](Self::charge) yet.
    #[inline]
    pub(crate) fn allows(&self, stage: Stage, uncharged: Duration) -> bool {
        if Mutant::TurnsUnbounded.active() {
            return true;
        }
        if self.is_closed[stage as usize] {
            return false;
        }
        // The minimum share keeps one busy stage from starving the others.
        self.used[stage as usize] + uncharged < SHARE_MIN
            || self.used.iter().sum::<Duration>() + uncharged < TURN_WORK_MAX
    }

    /// Adds `work` to the work that `stage` has done in this turn.
    pub(crate) fn charge(&mut self, stage: Stage, work: Duration) {
        self.used[stage as usize] += work;
    }

    /// Ends `stage` for this turn, although the budget may have room. For example, a read that has
    /// paused within a page closes its stage, so that writes are applied before the page continues.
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
