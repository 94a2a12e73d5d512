//! The fuzz target for the znodes of a schedule.
//!
//! An input is a byte of options, the 8 bytes of `last`, and then the data of the notes, the
//! outcomes, the attempts, the runs, a request and the pauses, each after its length in 2 bytes.
//! The target takes the steps of a new leader, without its requests to the cluster.

use std::time::Duration;

use bytes::BufMut;

use super::{
    Schedule, ScheduleOutcome,
    attempts::AttemptCount,
    clock::ClockStep,
    control::{encode_request, parse_request},
    outcomes::Outcomes,
    pauses::SchedulePauses,
    progress::ScheduleProgress,
    schedule_entries, system_time, upcoming_times,
};
use crate::{
    base::{id::Zxid, op::Stat},
    service::operating::{RESUME, Run},
};

/// Continues a schedule from the znodes in `input`.
///
/// # Panics
///
/// Panics if the schedule would stop without an error or a warning, or leaves invalid progress.
pub(crate) fn run(input: &[u8]) {
    let Some((&[options], rest)) = input.split_first_chunk() else { return };
    let Some((last, mut rest)) = rest.split_first_chunk() else { return };
    let [notes, outcomes, attempts, runs, request, pauses] = [(); 6].map(|()| take_data(&mut rest));
    let has = |option: u8| options & option != 0;
    let schedule = schedule_with(options);
    let runs = Run::parse_all(runs);
    for entry in schedule_entries(outcomes, &runs) {
        assert!(!entry.times.is_empty(), "{entry}");
    }
    if let Some(due) = parse_request(request) {
        assert_eq!(parse_request(&encode_request(due)), Some(due), "{:?}", system_time(due));
    }

    // Progress that no leader has written has version 0. Its znode is older than all times of the
    // seeds.
    let stat = Stat { version: u64::from(!has(NEW)), ctime_ms: NOW - 100_000, ..Stat::default() };
    let mut progress =
        ScheduleProgress::new(u64::from_be_bytes(*last), &stat, notes, Outcomes::parse(outcomes));
    // Give the times up to `last` their outcomes, and take over the count of attempts. The latest
    // attempt is stored as a child znode, which is assumed to exist.
    progress.reconcile(&schedule, &runs);
    let has_latest_attempt = true;
    progress.inherit_attempts(AttemptCount::parse(attempts, has_latest_attempt));
    if has(RESTORED) {
        progress.note_restore(&schedule, NOW);
    }
    // Correct progress that is far from `NOW`, as a leader does whose clock has neither moved nor
    // been proven wrong by other machines (a *refutation*).
    let step = ClockStep { ms: 0, is_refutation: false, has_begun_progress: has(NEW) };
    progress.correct(&schedule, NOW, step, has(CONFIRMED));
    if progress.too_far_ahead_by(NOW).is_some() {
        // The real schedule ends with an error here, so it does not stop in silence.
        return;
    }
    // Replace the listed times with those of `schedule`, if they differ.
    progress.adopt(&schedule, NOW);
    if has(RESUMED) {
        let mut pauses = SchedulePauses::parse(pauses).unwrap_or_default();
        // The resumption is newer than the list of the seeds, whose mzxid is 5.
        pauses.add(RESUME, &Stat { mzxid: Zxid::new(9), mtime_ms: NOW - 5_000, ..stat });
        // The clock that has dated the commands is 1 ms ahead, and this leader has never seen the
        // schedule unpaused.
        let skew = -1;
        let running_at = 0;
        pauses.convert(skew, running_at, NOW);
        pauses.remove_passed(progress.last());
        // The 0 means that no due time is too late to run.
        progress.skip_pauses(&schedule, &pauses.ended(), 0, NOW).expect("the interval is valid");
        assert_eq!(SchedulePauses::parse(&pauses.encode()), Some(pauses));
    }
    // The times up to `oldest` are too late to run.
    let oldest = if has(LIMITED) { NOW - 10_000 } else { 0 };
    catch_up(&mut progress, &schedule, oldest);
}

/// Returns inputs with the znodes that leaders write. Each has a schedule that began 90 s ago, gave
/// up its first time, and has started its second.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // Each line has the due time, the start, the duration, the outcome, the cause of the run, the
    // instance and the message.
    let runs = format!(
        "quorate:runs\n{0}\t{0}\t5\tfailed\tdue\tweb\tno disk\n{1}\t{1}\t5\tok\tdue\tweb\t\n",
        NOW - 89_000,
        NOW - 88_000
    );
    let step = ClockStep { ms: 0, is_refutation: false, has_begun_progress: false };
    let mut seeds = Vec::new();
    for options in [0, AT_MOST_ONCE | LIMITED | CONFIRMED, LIMITED | RESTORED, RESUMED | NEW] {
        let schedule = schedule_with(options);
        let mut progress = ScheduleProgress::new(NOW - 90_000, &Stat::default(), &[], None);
        progress.adopt(&schedule, NOW - 90_000);
        progress.complete(&schedule, NOW - 89_000, ScheduleOutcome::GivenUp);
        // Record the second time as started, punctually, and without an outcome yet.
        progress.open(&schedule, NOW - 88_000, NOW - 88_000);
        if options & AT_MOST_ONCE != 0 {
            // Run a time early on a clock that is ahead, and then correct the progress to a time
            // that two machines confirm (`true`). The progress then has a period that must not run
            // again.
            progress.outcomes.close(ScheduleOutcome::Done);
            let early = NOW + 100_000;
            let due = progress.next_due(&schedule, early, early).expect("the interval is valid");
            progress.complete(&schedule, due.expect("it never ends"), ScheduleOutcome::Done);
            progress.correct(&schedule, NOW - 20_000, step, true);
        } else if options & RESUMED != 0 {
            // This leaves a change of the due times in progress.
            progress.adopt(&Schedule::every(Duration::from_secs(7)), NOW - 30_000);
        }
        let mut input = vec![options];
        input.put_u64(progress.last());
        let attempts = AttemptCount { due: NOW - 87_000, started: 2 }.encode();
        let request = encode_request(NOW - 89_000);
        // The numbers are the czxid and the mzxid of the latest command, the count of times that
        // are converted to the schedule's clock, and the start and the end of one pause.
        let pauses = format!("quorate:pauses 0 5 1 {} {}", NOW - 95_000, NOW - 80_000).into();
        for data in [
            progress.notes(),
            progress.outcomes.encode(),
            attempts,
            runs.clone().into(),
            request,
            pauses,
        ] {
            input.put_u16(data.len().try_into().expect("the znodes are small"));
            input.put_slice(&data);
        }
        seeds.push(input);
    }
    seeds
}

/// Runs up to `RUNS_MAX` of the overdue times after `oldest`, and checks the progress after each.
fn catch_up(progress: &mut ScheduleProgress, schedule: &Schedule, oldest: u64) {
    for _ in 0..RUNS_MAX {
        let next = progress.next_due(schedule, oldest, NOW).expect("the interval is valid");
        let Some(due) = next.filter(|due| *due <= NOW) else {
            let runs_soon = next.is_some_and(|due| due <= NOW + SILENCE_MAX_MS);
            let warns = ScheduleProgress::omits_coming_times(schedule, next, NOW);
            assert!(runs_soon || warns, "the schedule waits for {next:?} in silence");
            return;
        };
        if schedule.is_at_most_once {
            // An at-most-once run is recorded as started first, and gets its outcome afterwards.
            progress.open(schedule, due, NOW);
            progress.outcomes.close(ScheduleOutcome::Done);
        } else {
            progress.complete(schedule, due, ScheduleOutcome::Done);
        }
        progress.outcomes.trim();
        let stored = progress.outcomes.encode();
        assert_eq!(stored.len(), Outcomes::BYTES);
        let entries = schedule_entries(&stored, &[]);
        let is_done = entries.iter().any(|entry| {
            entry.outcome == ScheduleOutcome::Done && entry.times.contains(&system_time(due))
        });
        assert!(is_done, "the run of {due} has no outcome: {entries:?}");
        assert_eq!(progress.outcomes.until, progress.last());
        let upcoming = upcoming_times(&progress.last().to_be_bytes(), &progress.notes());
        assert!(upcoming.iter().all(|time| *time > due), "{upcoming:?} after {due}");
    }
}

fn schedule_with(options: u8) -> Schedule {
    let schedule = Schedule::every(Duration::from_secs(1));
    if options & AT_MOST_ONCE == 0 { schedule } else { schedule.at_most_once() }
}

/// Takes the data of one znode from the front of `input`.
fn take_data<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let Some((length, rest)) = input.split_first_chunk() else { return &[] };
    let (data, rest) = rest.split_at(rest.len().min(u16::from_be_bytes(*length).into()));
    *input = rest;
    data
}

/// The current time of every input, in milliseconds since the Unix epoch.
const NOW: u64 = 1_700_000_000_000;
/// The most runs of one input. It is more than the times that the progress lists.
const RUNS_MAX: usize = 20;
/// The longest wait without a warning: the interval, and the minute by which the progress may be
/// ahead of the clock.
const SILENCE_MAX_MS: u64 = 61_000;
/// The bits of an input's options follow. With this one, the schedule runs at most once.
const AT_MOST_ONCE: u8 = 1;
/// The schedule has a `max_delay` of 10 s.
const LIMITED: u8 = 2;
/// Two machines agree on the time.
const CONFIRMED: u8 = 4;
/// The progress is from before a restore.
const RESTORED: u8 = 8;
/// An operator has just resumed the schedule.
const RESUMED: u8 = 16;
/// No leader has written the progress yet.
const NEW: u8 = 32;
