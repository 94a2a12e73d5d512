//! The rule for when a handover is worth its writes (docs/design/schedules.md, "Terms and turns").
//!
//! The *share* of a host is the number of schedules that it takes part in, divided by the number of
//! candidates, and rounded up. Each host counts these itself, so the check needs no write.
//!
//! A schedule is *heavy* if its last run alone took at least 5 s. To compute their share of those,
//! waiting candidates must know which schedules are heavy, so the leader says that in the data of
//! its znode.

use std::time::Duration;

use parking_lot::Mutex;

use crate::client::{Client, state::services::ScheduleCounts};

/// Counts one call of `schedule` among those of its host, until it is dropped.
pub(super) struct Share {
    client: Client,
    state: Mutex<CallState>,
    /// The last time that this call has ended a turn early, which limits how often it does so.
    last_early_handover: Mutex<Option<EarlyHandover>>,
}

/// The counts of its host in which a call is included, beside [`ScheduleCounts::calls`].
#[derive(Clone, Copy, Default)]
struct CallState {
    leads: bool,
    is_heavy: bool,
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
pub(super) struct LeadershipTurn<'a> {
    share: &'a Share,
    runs: u64,
    /// The total duration of the runs.
    run_time: Duration,
}

impl Share {
    pub(super) fn new(client: &Client) -> Self {
        let share = Self {
            client: client.clone(),
            state: Mutex::default(),
            last_early_handover: Mutex::new(None),
        };
        share.counts().lock().calls += 1;
        share
    }

    pub(super) fn begin_turn(&self) -> LeadershipTurn<'_> {
        self.set_leads(true);
        LeadershipTurn { share: self, runs: 0, run_time: Duration::ZERO }
    }

    /// Notes whether the last run was long, on whichever instance it took place.
    pub(super) fn set_heavy(&self, is_heavy: bool) {
        self.recount(&mut self.counts().lock(), |state| state.is_heavy = is_heavy);
    }

    pub(super) fn is_heavy(&self) -> bool {
        self.state.lock().is_heavy
    }

    fn set_leads(&self, leads: bool) {
        self.recount(&mut self.counts().lock(), |state| state.leads = leads);
    }

    /// Changes the state of this call, and the `counts` of its host with it.
    fn recount(&self, counts: &mut ScheduleCounts, change: impl FnOnce(&mut CallState)) {
        let mut state = self.state.lock();
        // Take this call out of the counts, and add it again with its new state.
        counts.leaders -= usize::from(state.leads);
        counts.heavy_calls -= usize::from(state.is_heavy);
        counts.heavy_leaders -= usize::from(state.leads && state.is_heavy);
        change(&mut state);
        counts.leaders += usize::from(state.leads);
        counts.heavy_calls += usize::from(state.is_heavy);
        counts.heavy_leaders += usize::from(state.leads && state.is_heavy);
    }

    fn counts(&self) -> &Mutex<ScheduleCounts> {
        &self.client.shared().services.schedules
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_heavy(false);
        let shared = self.client.shared();
        // If this cluster then stops, the anchor passes `stopped_at` to the next one, which reports
        // the due times since then as lost. No run starts once a shutdown has begun, so the start
        // of a shutdown is used if there is one.
        let stopped_at = shared.services.shutdown_began_at().unwrap_or_else(|| shared.clock.wall());
        let mut counts = self.counts().lock();
        counts.calls -= 1;
        counts.stopped_at = Some(stopped_at);
    }
}

impl LeadershipTurn<'_> {
    pub(super) fn add_run(&mut self, duration: Duration) {
        self.runs += 1;
        self.run_time += duration;
        self.share.set_heavy(duration >= TURN_RUN_TIME);
        if let Some(handover) = &mut *self.share.last_early_handover.lock() {
            handover.runs += 1;
        }
    }

    /// Returns whether the leader should look for a successor. `candidates` is the number of
    /// instances that take part in this schedule, including the leader.
    ///
    /// If so, this turn stops counting as a leadership of its host at once. If it counted until the
    /// handover, all schedules that are due together would see the same excess, and would all
    /// leave.
    pub(super) fn begin_handover(&mut self, candidates: usize) -> bool {
        // Early handovers are limited to one in `TURN_RUNS` runs, unless the candidates have
        // changed. Instances that run different schedules may otherwise all be above their shares
        // for ever.
        let last = *self.share.last_early_handover.lock();
        let may_end_early =
            last.is_none_or(|last| last.runs >= TURN_RUNS || last.candidates != candidates);

        let mut counts = self.share.counts().lock();
        let ends = if self.share.is_heavy() && counts.heavy_calls > 1 {
            // Under the usual rule, each run of a heavy schedule would end its turn, and several
            // would move to the same successor together. So one leaves only if its host leads more
            // than its share of them. A single heavy schedule follows the usual rule.
            counts.heavy_leaders > counts.heavy_calls.div_ceil(candidates.max(1))
        } else {
            let has_excess = counts.leaders > counts.calls.div_ceil(candidates.max(1));
            self.is_over() || (has_excess && may_end_early)
        };
        if ends {
            self.share.recount(&mut counts, |state| state.leads = false);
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
        self.share.set_leads(true);
    }

    fn is_over(&self) -> bool {
        self.runs >= TURN_RUNS || self.run_time >= TURN_RUN_TIME
    }
}

impl Drop for LeadershipTurn<'_> {
    fn drop(&mut self) {
        self.share.set_leads(false);
    }
}

/// The number of runs after which a turn is over. A handover takes up to 13 writes, so one regular
/// and one early handover in that many runs cost less than one write for each run.
const TURN_RUNS: u64 = 32;
/// The time in runs after which a turn is over, because the job then costs more than a handover.
const TURN_RUN_TIME: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::Testbed;

    fn add_short_runs(turn: &mut LeadershipTurn<'_>, count: u64) {
        for _ in 0..count {
            turn.add_run(Duration::ZERO);
        }
    }

    #[test]
    fn a_turn_is_over_after_32_runs_or_after_5_s_in_runs() {
        let testbed = Testbed::new();
        let share = Share::new(&testbed.client(1));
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
        let testbed = Testbed::new();
        let client = testbed.client(1);
        // A call that has ended counts neither as a call nor as a leader.
        drop(Share::new(&client).begin_turn());
        let shares = [(); 4].map(|()| Share::new(&client));
        let mut turns = shares.each_ref().map(Share::begin_turn);
        // The host leads four schedules. Its share is four with one candidate, and two with two.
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
        // A turn that leaves is subtracted only once, so there is still one too many after it.
        assert!(leaving.begin_handover(2) && leaving.begin_handover(2));
        drop(leaving);
        assert!(second.begin_handover(2) && !third.begin_handover(2));
    }

    #[test]
    fn a_host_keeps_its_share_of_the_heavy_schedules_whatever_else_it_leads() {
        let testbed = Testbed::new();
        let client = testbed.client(1);
        // Neither a heavy call that has ended nor the light ones count.
        Share::new(&client).set_heavy(true);
        let _light = [(); 20].map(|()| Share::new(&client));
        // Other hosts lead these two. With the four below, there are six heavy schedules, so the
        // share among three candidates is two.
        let elsewhere = [(); 2].map(|()| Share::new(&client));
        for share in &elsewhere {
            share.set_heavy(true);
        }
        let shares = [(); 4].map(|()| Share::new(&client));
        let mut turns = shares.each_ref().map(Share::begin_turn);
        for turn in &mut turns {
            add_short_runs(turn, TURN_RUNS);
            turn.add_run(TURN_RUN_TIME);
        }
        assert_eq!(turns.each_mut().map(|turn| turn.begin_handover(3)), [true, true, false, false]);
    }

    #[test]
    fn a_call_ends_a_turn_early_once_in_32_runs_or_when_its_candidates_change() {
        let testbed = Testbed::new();
        let client = testbed.client(1);
        let [other, share] = [(); 2].map(|()| Share::new(&client));
        // The host's share of the two schedules is one, so a turn of `share` is always an excess.
        let _other_turn = other.begin_turn();
        let ends_early = |candidates| share.begin_turn().begin_handover(candidates);

        // A handover at the regular end of a turn does not count as early.
        let mut whole = share.begin_turn();
        add_short_runs(&mut whole, 32);
        whole.complete_handover(2);
        drop(whole);
        assert!(ends_early(2));

        // This handover is early.
        share.begin_turn().complete_handover(2);
        add_short_runs(&mut share.begin_turn(), 31);
        assert!(!ends_early(2) && ends_early(3));
        add_short_runs(&mut share.begin_turn(), 1);
        assert!(ends_early(2));
    }
}
