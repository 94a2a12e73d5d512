//! The rule for when a handover is worth its writes (docs/design/schedules.md, "Terms and turns").
//!
//! A leadership is a *turn*. It is over after a number of runs, or an amount of time in runs. It
//! ends early if its host leads more than its *share* of the schedules that it takes part in.

use std::time::Duration;

use parking_lot::Mutex;

use crate::client::{Client, state::services::ScheduleCounts};

/// Counts one call of `schedule` among those of its host, until it is dropped.
pub(super) struct Share {
    client: Client,
    last_early_handover: Mutex<Option<EarlyHandover>>,
}

/// A handover before the end of a turn, because the host led too many schedules.
#[derive(Clone, Copy)]
struct EarlyHandover {
    /// The number of candidates at the time of the handover.
    candidates: usize,
    /// The runs that this call has made since.
    runs: u64,
}

/// The runs of one leadership.
pub(super) struct Turn<'a> {
    share: &'a Share,
    runs: u64,
    run_time: Duration,
    /// Whether this is one of [`ScheduleCounts::leaders`].
    is_counted: bool,
}

impl Share {
    pub(super) fn new(client: &Client) -> Self {
        let share = Self { client: client.clone(), last_early_handover: Mutex::new(None) };
        share.counts().lock().calls += 1;
        share
    }

    pub(super) fn begin_turn(&self) -> Turn<'_> {
        self.counts().lock().leaders += 1;
        Turn { share: self, runs: 0, run_time: Duration::ZERO, is_counted: true }
    }

    fn counts(&self) -> &Mutex<ScheduleCounts> {
        &self.client.shared().services.schedules
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.counts().lock().calls -= 1;
    }
}

impl Turn<'_> {
    pub(super) fn add_run(&mut self, duration: Duration) {
        self.runs += 1;
        self.run_time += duration;
        if let Some(handover) = &mut *self.share.last_early_handover.lock() {
            handover.runs += 1;
        }
    }

    /// Returns whether the leader should look for a successor.
    ///
    /// If so, this turn stops counting as a leadership of its host at once. Otherwise all schedules
    /// that are due together would see the same excess, and all would leave.
    pub(super) fn begin_handover(&mut self, candidates: usize) -> bool {
        // Early handovers are limited, because instances that run different schedules may all be
        // above their shares for ever.
        let last = *self.share.last_early_handover.lock();
        let may_end_early =
            last.is_none_or(|last| last.runs >= TURN_RUNS || last.candidates != candidates);

        let mut counts = self.share.counts().lock();
        let has_excess = counts.leaders > counts.calls.div_ceil(candidates.max(1));
        let ends = self.is_over() || (has_excess && may_end_early);
        if ends && self.is_counted {
            self.is_counted = false;
            counts.leaders -= 1;
        }
        ends
    }

    /// Records that a successor has answered.
    pub(super) fn complete_handover(&self, candidates: usize) {
        if !self.is_over() {
            *self.share.last_early_handover.lock() = Some(EarlyHandover { candidates, runs: 0 });
        }
    }

    /// Records that the leader stays.
    pub(super) fn cancel_handover(&mut self) {
        if !self.is_counted {
            self.is_counted = true;
            self.share.counts().lock().leaders += 1;
        }
    }

    fn is_over(&self) -> bool {
        self.runs >= TURN_RUNS || self.run_time >= TURN_RUN_TIME
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if self.is_counted {
            self.share.counts().lock().leaders -= 1;
        }
    }
}

/// The number of runs after which a turn is over. The handover at its end and one early handover
/// together add less than one write to each run.
const TURN_RUNS: u64 = 32;
/// The time in runs after which a turn is over, because the job then costs more than a handover.
const TURN_RUN_TIME: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::Trio;

    fn add_short_runs(turn: &mut Turn<'_>, count: u64) {
        for _ in 0..count {
            turn.add_run(Duration::ZERO);
        }
    }

    #[test]
    fn a_turn_is_over_after_32_runs_or_after_5_s_in_runs() {
        let trio = Trio::new();
        let share = Share::new(&trio.client(1));
        for (runs, duration) in [(32, Duration::ZERO), (5, Duration::from_secs(1))] {
            let mut turn = share.begin_turn();
            for run in 1..=runs {
                turn.add_run(duration);
                assert_eq!(turn.begin_handover(2), run == runs, "after {run} of {runs} runs");
            }
        }
    }

    #[test]
    fn a_host_hands_over_only_the_schedules_beyond_its_share() {
        let trio = Trio::new();
        let client = trio.client(1);
        // A call that has ended counts neither as a call nor as a leader.
        drop(Share::new(&client).begin_turn());
        let shares = [(); 4].map(|()| Share::new(&client));
        let mut turns = shares.each_ref().map(Share::begin_turn);
        assert!(!turns[0].begin_handover(1));
        for _ in 0..2 {
            let ends = turns.each_mut().map(|turn| turn.begin_handover(2));
            assert_eq!(ends, [true, true, false, false]);
            // No successor answers, so the host still leads all four.
            turns[0].cancel_handover();
            turns[1].cancel_handover();
            turns[2].cancel_handover();
        }

        let [mut leaving, mut second, mut third, _fourth] = turns;
        assert!(leaving.begin_handover(2) && leaving.begin_handover(2));
        drop(leaving);
        assert!(second.begin_handover(2) && !third.begin_handover(2));
    }

    #[test]
    fn a_call_ends_a_turn_early_once_in_32_runs_or_when_its_candidates_change() {
        let trio = Trio::new();
        let client = trio.client(1);
        let [other, share] = [(); 2].map(|()| Share::new(&client));
        let _other_turn = other.begin_turn();
        let ends_early = |candidates| share.begin_turn().begin_handover(candidates);

        let mut whole = share.begin_turn();
        add_short_runs(&mut whole, 32);
        whole.complete_handover(2);
        drop(whole);
        assert!(ends_early(2));

        share.begin_turn().complete_handover(2);
        add_short_runs(&mut share.begin_turn(), 31);
        assert!(!ends_early(2) && ends_early(3));
        add_short_runs(&mut share.begin_turn(), 1);
        assert!(ends_early(2));
    }
}
