//! The time in the record at which jobs could last run (docs/design/schedules.md, "A lost tree").
//!
//! Times other than the argument of `run` are seconds of the wall clock, which the tests set
//! independently.

use super::*;
use crate::client::state::services::ScheduleCounts;

const SECOND: Duration = Duration::from_secs(1);

impl Instance {
    /// Returns a ready follower with one running schedule, whose record has the time `recorded`.
    fn active_at(recorded: u32) -> Self {
        // This is voter 1, which follows member 2.
        let mut voter = Self::voter_with_leader(Some(2));
        voter.record().active_at = Some(recorded * SECOND);
        // The voter must read the record before it is ready. If it knew no recorded time by then,
        // it would assume that there was no previous cluster, and skip the startup.
        voter.run(1);
        let status = &mut voter.member().status;
        status.waiting = None;
        status.belongs = true;
        status.lag = None;
        status.check_ready().unwrap();
        voter.set_schedules(1, None);
        voter
    }

    /// Reports `calls` running schedules, and the time at which a schedule has last stopped.
    fn set_schedules(&mut self, calls: usize, stopped_at: Option<u32>) {
        let stopped_at = stopped_at.map(|time| time * SECOND);
        let counts = ScheduleCounts { calls, stopped_at, ..ScheduleCounts::default() };
        self.protocol.activity().set_schedules(&counts);
    }

    /// Runs for 11 s while the wall clock shows `wall`, and returns the time in the record. That
    /// covers two renewals. `shutdown` is the time at which a shutdown has begun, if one has.
    fn time_after(&mut self, wall: u32, shutdown: Option<u32>) -> u64 {
        self.protocol.activity().set_wall(wall * SECOND, shutdown.map(|began| began * SECOND));
        self.run(11);
        self.record().active_at.unwrap().as_secs()
    }
}

#[test]
fn the_time_advances_from_the_end_of_the_startup_to_the_start_of_a_shutdown() {
    // The time 9,000 comes from a clock that was ahead, and must be corrected downwards.
    for recorded in [50, 9_000] {
        let mut voter = Instance::active_at(recorded);
        // The first 11 s are within the startup, and the next 11 s go beyond it.
        assert_eq!(voter.time_after(100, None), u64::from(recorded));
        assert_eq!(voter.time_after(110, None), 110);
        assert_eq!(voter.time_after(120, Some(113)), 113);
        // Another instance has stopped later.
        voter.record().active_at = Some(118 * SECOND);
        assert_eq!(voter.time_after(130, Some(113)), 118);
    }
}

#[test]
fn a_member_without_a_leader_restores_the_time_of_a_deleted_record() {
    let mut voter = Instance::active_at(50);
    // These two steps pass the startup, so that the record gets the time 110.
    voter.time_after(100, None);
    voter.time_after(110, None);
    // Without a leader, the member can run no jobs, so its time stays at 110.
    voter.member().status.leader = None;
    voter.record = None;
    assert_eq!(voter.time_after(120, None), 110);
}

#[test]
fn the_time_stands_still_for_five_minutes_before_the_first_schedule_and_after_the_last() {
    let mut voter = Instance::active_at(50);
    voter.set_schedules(0, None);
    // The next step ends just before the five minutes of the startup, and the one after it beyond.
    voter.run(285);
    assert_eq!(voter.time_after(400, None), 50);
    assert_eq!(voter.time_after(410, None), 410);
    voter.set_schedules(1, Some(415));
    assert_eq!(voter.time_after(420, None), 420);
    voter.set_schedules(0, Some(425));
    // 295 s and 305 s have passed since the last schedule stopped.
    assert_eq!(voter.time_after(720, None), 425);
    assert_eq!(voter.time_after(730, None), 730);
}
