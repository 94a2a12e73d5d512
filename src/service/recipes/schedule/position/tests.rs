//! The stored form of a position, and the choice of the schedules that get a place
//! (docs/design/schedules.md, "A lost tree").
//!
//! In `next_due(schedule, 0, now)`, the 0 means that no due time is too late to run.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::*;
use crate::{
    base::{
        config::AnchoredStart,
        id::{Lineage, Zxid},
        op::Stat,
    },
    driver::tests::Testbed,
    service::{
        Schedule, Service,
        recipes::schedule::encode_time,
        tests::{sole_member, sole_member_with},
    },
};

const NOW: u64 = 1_800_000_000_000;
const DAY: u64 = 86_400_000;

fn daily() -> Schedule {
    Schedule::every(Duration::from_millis(DAY))
}

/// Returns the position of a schedule that has run for some weeks.
fn position_of(schedule: &Schedule) -> SchedulePosition {
    // New progress has no notes and no outcomes. `adopt` lists the schedule's due times in it.
    let mut progress = ScheduleProgress::new(NOW, &Stat::default(), &[], None);
    progress.adopt(schedule, NOW);
    for _ in 0..20 {
        let due = progress.next_due(schedule, 0, NOW).unwrap().unwrap();
        progress.complete(schedule, due, ScheduleOutcome::Done);
    }
    SchedulePosition {
        progress,
        attempts: AttemptCount::default(),
        attempted_at: None,
        commands: Commands::default(),
    }
}

/// Returns the position of a schedule that has an unreported loss, fails, is paused, has been
/// restored, and has a request.
fn troubled_position() -> SchedulePosition {
    let mut position = position_of(&daily());
    let progress = &mut position.progress;
    let due = progress.next_due(&daily(), 0, NOW).unwrap().unwrap();
    progress.complete(&daily(), due, ScheduleOutcome::GivenUp);
    // The time is that of the restore, up to which the outcomes of runs may have been lost.
    progress.note_restore(&daily(), due - DAY);
    position.attempts = AttemptCount { due: due + DAY, started: 3 };
    progress.inherit_attempts(position.attempts);
    progress.outcomes.has_attempt_failed = true;
    // The small offsets only keep the times distinct.
    position.attempted_at = Some(due + DAY + 9);
    position.commands.rerun = Some(due);
    let stat = Stat { ctime_ms: due + DAY + 99, mzxid: Zxid::new(1), ..Stat::default() };
    // An empty command pauses the schedule.
    position.commands.pauses.add(b"", &stat);
    position
}

/// Returns the number of characters that `position` takes in the anchor's record. Those are a
/// prefix of two characters, and the base64 of an 8-byte key and the encoding.
fn characters(position: &SchedulePosition) -> usize {
    " ?".len() + ((8 + position.encode().len()) * 4).div_ceil(3)
}

#[test]
fn a_position_keeps_what_the_next_leader_acts_on() {
    let position = troubled_position();
    let mut read = SchedulePosition::decode(&position.encode()).unwrap();
    assert_eq!((read.attempts, read.attempted_at), (position.attempts, position.attempted_at));
    assert_eq!(read.commands.rerun, position.commands.rerun);
    // A pause is *open* while it has no end.
    assert!(read.commands.pauses.is_open());
    assert_eq!(read.progress.notes(), position.progress.notes());
    assert_eq!(read.progress.failing_time(), Some(position.attempts.due));
    assert_eq!(read.progress.outcomes.restored_at, position.progress.outcomes.restored_at);
    assert_eq!(SchedulePosition::decode(&read.encode()).as_ref(), Some(&read), "a second trip");

    // A position that was not exact gives up its requested run, whose outcome is then unknown.
    read.give_up_requests();
    let losses = read.progress.outcomes.take_unreported();
    let outcomes: Vec<_> = losses.iter().map(|loss| loss.to_public().outcome).collect();
    assert_eq!(outcomes, [ScheduleOutcome::GivenUp, ScheduleOutcome::Unknown]);
    assert_eq!((losses[0].attempts, read.commands.rerun), (1, None));
}

#[test]
fn the_format_is_stable_and_all_places_fit_in_the_record() {
    let mut data = position_of(&daily()).encode().to_vec();
    let hex: Vec<String> = data.iter().map(|byte| format!("{byte:02x}")).collect();
    // These bytes are pinned, because other releases must be able to read them.
    let progress = "809890edb7342081f0b25280b899290080f0bdd40c0000";
    let outcomes = "00010000010080d0c69d0c01";
    // The zeros at the end are the rest of an untroubled position: no attempts, pauses or requests.
    assert_eq!(hex.concat(), [progress, outcomes, "0000000000"].concat());
    data.extend(b"a later release");
    assert!(SchedulePosition::decode(&data).is_some());

    // `StoredPosition::PLACES` assumes these sizes.
    assert!(characters(&position_of(&daily())) <= 66);
    assert!(characters(&troubled_position()) <= 100, "{}", characters(&troubled_position()));
}

#[test]
fn uneven_times_are_cut_and_a_change_then_reports_the_rest_as_missed() {
    // It is due at 0 s and 3 s of every 10 s. A position keeps only evenly spaced times.
    let uneven = Schedule::new(|after| {
        let after = super::super::unix_ms(after);
        let next = after / 10_000 * 10_000 + if after % 10_000 < 3_000 { 3_000 } else { 10_000 };
        super::super::system_time(next)
    });
    let mut progress = SchedulePosition::decode(&position_of(&uneven).encode()).unwrap().progress;
    let last = progress.last();
    // Losing the later times must not make the same schedule look like a changed one.
    assert!(!progress.is_changed_by(&uneven));

    // The times change after 25 s. The position has kept the first two of the overdue times, and
    // the new schedule cannot compute the others.
    progress.adopt(&daily(), last + 25_000);
    for due in [last + 3_000, last + 10_000] {
        assert_eq!(progress.next_due(&daily(), 0, last + 25_000), Ok(Some(due)));
        progress.complete(&daily(), due, ScheduleOutcome::Done);
    }
    let losses = progress.outcomes.take_unreported();
    assert_eq!(losses.len(), 1);
    assert_eq!(losses[0].to_public().outcome, ScheduleOutcome::Missed);
}

#[test]
fn a_position_keeps_the_times_that_ran_early_and_a_change_in_progress() {
    // The numbers are the last time, the start and the end of the gap, the time of a change, the
    // count of rewinds, two times for each rewind, and the upcoming times
    // (`ScheduleProgress::notes`). The *gap* is a period that the clock has jumped over. A *rewind*
    // has set the progress back after such a jump, and its two times enclose the runs that were
    // made early.
    for numbers in ["50 10 20 0 2 60 70 80 90", "50 0 0 65 0 60", "50 0 0 75 0 60 70"] {
        let notes = format!("quorate:times {numbers}");
        let progress = ScheduleProgress::new(50, &Stat::default(), notes.as_bytes(), None);
        let position = SchedulePosition { progress, ..position_of(&daily()) };
        let read = SchedulePosition::decode(&position.encode()).unwrap().progress;
        // `has_unlisted_times` would mean that overdue times of the old schedule were cut.
        assert_eq!((read.notes(), read.outcomes.has_unlisted_times), (notes.into(), false));
    }
}

#[test]
fn a_call_restores_the_pause_and_the_attempts_and_only_exact_requests() {
    for is_exact in [false, true] {
        let mut position = troubled_position();
        position.commands.request = Some(NOW);
        let inherited = StoredPosition::from_body(key("/job"), is_exact, &position.encode());
        let mut testbed = sole_member_with(Some(start_with(inherited)));
        let service = Service::new(testbed.client(1));
        let scheduler = Scheduler::new(&service, "/job", daily()).unwrap();
        testbed.finish(scheduler.define()).unwrap();

        // `define` has created the schedule's znodes. `quorate-run` is the request for a run now,
        // and `quorate-rerun` the request to repeat a due time.
        let mut get = |name: &str| testbed.wait(service.get(format!("/job/{name}"))).unwrap();
        assert_eq!(get("quorate-paused"), Some(Bytes::new()));
        // The latest attempt is stored as a child, and is not included in the count in the data.
        let has_latest = get("quorate-attempts/latest").is_some();
        assert_eq!(
            AttemptCount::parse(&get(AttemptCount::NAME).unwrap(), has_latest),
            position.attempts
        );
        assert_eq!(get("quorate-run").is_some(), is_exact);
        assert_eq!(
            get("quorate-rerun"),
            position.commands.rerun.filter(|_| is_exact).map(encode_request)
        );
    }
}

#[test]
fn a_damaged_position_is_refused_or_leaves_a_record_that_works() {
    let data = troubled_position().encode();
    for length in 0..data.len() {
        assert_eq!(SchedulePosition::decode(&data[..length]), None, "{length}");
    }
    for index in 0..data.len() {
        for byte in 0..=u8::MAX {
            let mut damaged = data.to_vec();
            damaged[index] = byte;
            let Some(mut position) = SchedulePosition::decode(&damaged) else { continue };
            position.give_up_requests();
            position.progress.reconcile(&daily(), &[]);
            position.progress.adopt(&daily(), NOW);
            position.progress.next_due(&daily(), 0, NOW).unwrap();
            assert!(SchedulePosition::decode(&position.encode()).is_some());
        }
    }
}

/// Returns the start of a cluster that an anchor has named, and that inherits `position`.
fn start_with(position: StoredPosition) -> AnchoredStart {
    AnchoredStart {
        positions: vec![position],
        lineage: Lineage::from_bytes([1; 16]),
        predecessors: Arc::default(),
        zxid: Zxid::new(1 << 40),
        recovery: None,
        inherited: 0,
        downtime: None,
    }
}

fn key(path: &str) -> u64 {
    StoredPosition::key_of(&Path::new(path).unwrap())
}

#[test]
fn a_schedule_that_runs_takes_the_place_of_one_that_no_instance_has() {
    let mut testbed = sole_member();
    let service = Service::new(testbed.client(1));
    // There are two more schedules than places.
    let paths: Vec<String> = (0..StoredPosition::PLACES + 2).map(|it| format!("/{it}")).collect();
    let keys = |paths: &[String]| -> BTreeSet<u64> { paths.iter().map(|it| key(it)).collect() };
    for path in &paths {
        // These three znodes make a schedule that a leader has begun.
        drop(service.put(path, "quorate:schedule"));
        drop(service.put(format!("{path}/last"), encode_time(NOW)));
        drop(service.put(format!("{path}/quorate-times"), ""));
    }
    let mut has_left = false;
    // The `running` schedules get a candidate, and the `placed` ones have a place already. Returns
    // the keys that get a place, and the number of running schedules that get none.
    let mut survey_with_candidates = |running: &[String], placed: &[String]| {
        for path in running {
            drop(service.put(format!("{path}/leader/candidate"), ""));
        }
        if running.len() == 1 && !std::mem::replace(&mut has_left, true) {
            // The only candidate has just left, as in a shutdown.
            drop(service.delete(format!("{}/leader/candidate", running[0])));
        }
        // Writes apply in order, so this waits for all earlier ones.
        testbed.wait(service.put("/last", "")).unwrap();
        let view = testbed.wait(service.client().on_node(|node| node.view())).unwrap();
        let survey = Survey::take(&view, &keys(placed));
        (survey.positions.iter().map(|position| position.key).collect(), survey.without_place)
    };

    assert_eq!(survey_with_candidates(&[], &[]), (keys(&paths[2..]), 0), "the latest ones");
    assert_eq!(survey_with_candidates(&[], &paths[..128]), (keys(&paths[..128]), 0));
    // The schedule that has just been in use displaces the oldest of the unused ones.
    assert_eq!(survey_with_candidates(&paths[128..129], &paths[..128]), (keys(&paths[1..129]), 0));
    // If all schedules run, those that have a place keep it, and the other two get none.
    assert_eq!(survey_with_candidates(&paths, &paths[..128]), (keys(&paths[..128]), 2));
}

#[test]
fn an_inherited_position_is_passed_on_with_new_commands_until_a_leader_has_continued_it() {
    for is_exact in [false, true] {
        let data = position_of(&daily()).encode();
        let inherited = StoredPosition::from_body(key("/job"), is_exact, &data);
        let mut testbed = sole_member_with(Some(start_with(inherited.clone())));
        let service = Service::new(testbed.client(1));
        let mut survey_after = |path: &str, data: Bytes| {
            testbed.wait(service.put(path, data)).unwrap();
            let view = testbed.wait(service.client().on_node(|node| node.view())).unwrap();
            Survey::take(&view, &BTreeSet::new())
        };

        // Each step adds one znode of the schedule. `obsolete` lists the inherited positions that
        // may be deleted.
        let survey = survey_after("/job", "quorate:schedule".into());
        assert_eq!((survey.positions, survey.obsolete), (vec![inherited], vec![]));

        // Until a leader has continued the schedule, this `last` does not count, but a pause does.
        survey_after("/job/last", encode_time(NOW + 99 * DAY));
        let survey = survey_after("/job/quorate-paused", Bytes::new());
        let position = SchedulePosition::decode(&survey.positions[0].data).unwrap();
        assert_eq!(position.progress.last(), position_of(&daily()).progress.last());
        assert!(position.commands.pauses.is_open());
        assert_eq!((survey.positions[0].is_exact, survey.obsolete), (is_exact, vec![]));

        // A leader has continued the schedule once it has written this znode.
        let survey = survey_after("/job/quorate-times", Bytes::new());
        let position = SchedulePosition::decode(&survey.positions[0].data).unwrap();
        assert_eq!(position.progress.last(), NOW + 99 * DAY);
        assert!(survey.positions[0].is_exact);
        assert_eq!(survey.obsolete, [StoredPosition::path(key("/job"))]);
    }
}

#[test]
fn the_deletion_of_a_subtree_finds_the_position_that_a_survey_has_taken_below_it() {
    let survey = |testbed: &mut Testbed| {
        let view = testbed.wait(testbed.client(1).on_node(|node| node.view())).unwrap();
        Survey::take(&view, &BTreeSet::new()).positions
    };
    let mut testbed = sole_member();
    let service = Service::new(testbed.client(1));
    drop(service.put("/app/jobs/job", "quorate:schedule"));
    drop(service.put("/app/jobs/job/last", encode_time(NOW)));
    testbed.wait(service.put("/app/jobs/job/quorate-times", "")).unwrap();
    let positions = survey(&mut testbed);

    let mut testbed = sole_member_with(Some(start_with(positions[0].clone())));
    assert_eq!(survey(&mut testbed), positions);
    let service = Service::new(testbed.client(1));
    assert_eq!(testbed.wait(service.delete_tree("/app")).unwrap().nodes, 0);
    assert_eq!(survey(&mut testbed), []);
}
