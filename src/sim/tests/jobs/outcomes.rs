//! The outcomes of due times, and the reports of their losses (docs/schedules.md).
//!
//! The other tests of schedules share the `Scene` of this file. Its times are seconds from the
//! start of the simulation. The first due time is usually 5, and `run_to(7)` stops at 7.5 s,
//! between two due times. `(5, 6, Done)` is an entry for the times 5 and 6.
//!
//! docs/design/schedules.md lists the znodes below `/job`.

use std::{future::ready, time::SystemTime};

use testkit::log::LogCapture;

use super::{operating::TTL, *};
use crate::{
    base::op::{Acl, Grant, Principal, Quota, Rights},
    service::{
        FailureCause, Schedule, ScheduleControl, ScheduleEntry,
        ScheduleOutcome::{self, Done, GivenUp, Missed, Paused, Unknown},
    },
};

/// A cluster whose instances run a schedule at `/job`, and report to the same logs.
pub(super) struct Scene {
    pub(super) fleet: Fleet,
    /// The due time of each attempt, in seconds after [`START`].
    pub(super) starts: Log<u64>,
    pub(super) terms: Log<Term>,
    /// The losses that the schedule has reported to the application.
    pub(super) losses: Log<ScheduleEntry>,
    pub(super) log: LogCapture,
    pub(super) control: ScheduleControl,
}

/// The first and the last time of an entry, in seconds after [`START`], and its outcome.
type Summary = (u64, u64, ScheduleOutcome);

impl Scene {
    pub(super) fn new() -> Self {
        Self::of(Cluster::builder())
    }

    /// Returns a scene with one member, which is faster to simulate.
    pub(super) fn single() -> Self {
        Self::of(Cluster::builder().nodes(1))
    }

    /// Like [`single`](Self::single), but each write is in flight for 50 ms.
    pub(super) fn with_slow_writes() -> Self {
        Self::of(Cluster::builder().nodes(1).commit_latency(50 * MS))
    }

    pub(super) fn of(builder: Builder) -> Self {
        let fleet = Fleet::of(builder.start_time(at(0)));
        let log = LogCapture::default();
        for index in 0..fleet.nodes.len() {
            fleet.client(index).shared().set_logger(log.logger());
        }
        let control = fleet.service(fleet.nodes.len() - 1).schedule_control("/job");
        Self { fleet, starts: Log::new(), terms: Log::new(), losses: Log::new(), log, control }
    }

    /// Runs `schedule` on `service`. `job` gets the due time in seconds after [`START`].
    pub(super) fn call<J: Future<Output = ()> + Send + 'static>(
        &mut self,
        service: &Service,
        schedule: Schedule,
        job: impl FnOnce(u64, Term) -> J + Clone + Send + 'static,
    ) -> Task<Result<(), Error>> {
        let starts = self.starts.clone();
        let terms = self.terms.clone();
        let losses = self.losses.clone();
        let schedule = schedule.on_loss(move |entry| losses.push(entry.clone()));
        self.fleet.spawn(service.schedule("/job", schedule, move |due, term: Term| {
            starts.push(seconds(due));
            terms.push(term.clone());
            job(seconds(due), term)
        }))
    }

    /// Runs `schedule` on a new service of a machine, with a job that returns at once.
    pub(super) fn call_on(&mut self, index: usize, schedule: Schedule) -> Task<Result<(), Error>> {
        self.call(&self.service(index), schedule, |_, _| ready(()))
    }

    pub(super) fn service(&self, index: usize) -> Service {
        Service::with_ttl(self.fleet.client(index), TTL)
    }

    /// Returns a new service on the last machine, which is the one that won the first Raft
    /// election.
    pub(super) fn operator(&self) -> Service {
        self.service(self.fleet.nodes.len() - 1)
    }

    /// Takes `steps` without polling the calls that have been made so far.
    pub(super) fn while_stalled(&mut self, steps: impl FnOnce(&mut Self)) {
        let stalled = self.fleet.executor.stall_all();
        steps(self);
        self.fleet.executor.resume(stalled);
    }

    /// Runs until half a second after this many seconds from [`START`].
    pub(super) fn run_to(&mut self, seconds: u32) {
        self.fleet.run_for(seconds * SECOND + SECOND / 2 - self.fleet.cluster.now());
    }

    pub(super) fn await_starts(&mut self, count: usize) {
        self.fleet.until(|| self.starts.len() >= count);
    }

    /// Returns the stored entries.
    pub(super) fn entries(&mut self) -> Vec<Summary> {
        summarize(&self.fleet.wait(self.control.status()).unwrap().entries)
    }

    /// Returns the losses that have been reported.
    pub(super) fn reported(&self) -> Vec<Summary> {
        summarize(&self.losses.entries())
    }

    /// Returns the number of log lines about the schedule that contain `text`.
    pub(super) fn count_lines(&self, text: &str) -> usize {
        let log = self.log.text();
        log.lines().filter(|line| line.contains(text) && line.contains("path=/job")).count()
    }

    /// Writes the child `name` of `/job`.
    pub(super) fn put(&mut self, name: &str, data: impl Into<bytes::Bytes>) {
        self.fleet.wait(self.operator().put(format!("/job/{name}"), data)).unwrap();
    }

    /// Replaces the ACL of `path` with one that grants `rights` to everyone.
    pub(super) fn set_rights(&mut self, path: &str, rights: Rights) {
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        self.fleet
            .wait(self.operator().client().set_acl(&path.parse().unwrap(), acl, None))
            .unwrap();
    }

    pub(super) fn delete(&mut self, path: &str) {
        self.fleet.wait(self.operator().delete(path)).unwrap();
    }

    /// Reads the child `name` of `/job`, which must exist.
    pub(super) fn get(&mut self, name: &str) -> bytes::Bytes {
        self.fleet.wait(self.operator().get(format!("/job/{name}"))).unwrap().unwrap()
    }
}

/// Returns a schedule that is first due at 5 s, and then every `interval` seconds.
pub(super) fn from_5_every(interval: u64) -> Schedule {
    Schedule::new(move |after| match after.duration_since(at(5)) {
        Ok(elapsed) => at(5 + (elapsed.as_secs() / interval + 1) * interval),
        Err(_) => at(5),
    })
}

/// Returns the time that is `seconds` after the start of the simulation.
pub(super) fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(START + seconds)
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(at(0)).unwrap().as_secs()
}

/// Like `at`, in milliseconds since the Unix epoch, as the znodes store it.
pub(super) fn millis(seconds: u64) -> u64 {
    (START + seconds) * 1_000
}

fn summarize(entries: &[ScheduleEntry]) -> Vec<Summary> {
    let summarize = |entry: &ScheduleEntry| {
        (seconds(*entry.times.start()), seconds(*entry.times.end()), entry.outcome)
    };
    entries.iter().map(summarize).collect()
}

#[test]
#[ignore = "slow"]
fn the_times_of_an_outage_beyond_the_max_delay_are_one_loss_that_is_reported_once() {
    for schedule in [from_5_every(1), from_5_every(1).at_most_once()] {
        let mut scene = Scene::new();
        let schedule = schedule.max_delay(2 * SECOND);
        let first = scene.call_on(0, schedule.clone());
        scene.run_to(6);
        drop(first);
        scene.run_to(26);
        let second = scene.call_on(0, schedule.clone());
        scene.run_to(27);
        drop(second);
        let _third = scene.call_on(1, schedule);
        scene.run_to(28);
        // When the schedule returns at 26.5 s, the times up to 24 are over 2 s late.
        assert_eq!(scene.entries(), [(5, 6, Done), (7, 24, Missed), (25, 28, Done)]);
        assert_eq!(scene.reported(), [(7, 24, Missed)]);
        let text = "from 2026-01-15T00:00:07Z to 2026-01-15T00:00:24Z was missed";
        assert_eq!(scene.count_lines(text), 1, "{}", scene.log.text());
    }
}

#[test]
fn a_missed_time_is_reported_long_before_the_next_is_due() {
    let mut scene = Scene::new();
    let nightly = from_5_every(86_400).max_delay(SECOND);
    let first = scene.call_on(0, nightly.clone());
    scene.run_to(4);
    drop(first);
    scene.run_to(7);
    let _second = scene.call_on(1, nightly);
    scene.fleet.expect(Duration::ZERO..=PROMPT, || scene.losses.len() == 1);
    assert_eq!(scene.entries(), [(5, 5, Missed)]);
    assert_eq!(scene.fleet.wait(scene.control.status()).unwrap().next, Some(at(86_405)));
}

#[test]
#[ignore = "slow"]
fn a_run_that_a_shutdown_cuts_and_that_is_not_repeated_is_given_up() {
    // The run is cut after its notice of 5 s. The first schedule never repeats a run, and for the
    // second it is too late by then.
    let hourly = from_5_every(3_600);
    for schedule in [hourly.clone().at_most_once(), hourly.max_delay(3 * SECOND)] {
        for has_policy in [false, true] {
            let mut scene = Scene::new();
            let failures = Log::new();
            let [leaving, staying] = [0, 1].map(|index| {
                let service = scene.service(index);
                if has_policy { service.with_failure_policy(failures.policy()) } else { service }
            });
            let _cut = scene.call(&leaving, schedule.clone(), |_, _| pending());
            scene.await_starts(1);
            let _next = scene.call(&staying, schedule.clone(), |_, _| ready(()));
            scene.fleet.wait(leaving.close()).unwrap();
            scene.fleet.run_for(SECOND);
            assert_eq!(scene.entries(), [(5, 5, GivenUp)]);
            assert_eq!(scene.reported(), [(5, 5, GivenUp)]);
            let heard: Vec<_> = failures.entries().into_iter().map(|why| why.cause).collect();
            assert_eq!(heard, vec![FailureCause::GivenUp; usize::from(has_policy)]);
        }
    }
}

#[test]
fn an_at_most_once_run_that_a_drain_cuts_is_reported_by_its_own_instance() {
    let mut scene = Scene::new();
    let service = scene.service(0);
    service.set_name("web").unwrap();
    let _call = scene.call(&service, from_5_every(3_600).at_most_once(), |_, term| term.stopping());
    scene.await_starts(1);
    assert_eq!(scene.entries(), []);
    scene.fleet.wait(scene.service(1).put("/quorate/drained/web", "")).unwrap();
    scene.fleet.expect(Duration::ZERO..=PROMPT, || scene.losses.len() == 1);
    assert_eq!(scene.entries(), [(5, 5, GivenUp)]);
}

#[test]
fn an_at_most_once_run_that_ends_its_call_is_shown_at_once_and_reported_by_the_next_leader() {
    let mut scene = Scene::new();
    let schedule = from_5_every(3_600).at_most_once();
    let call =
        scene.call(&scene.service(0), schedule.clone(), async |_, term| term.fail("no disk"));
    scene.fleet.until(|| call.is_finished());
    scene.fleet.run_for(PROMPT);
    assert_eq!(scene.entries(), [(5, 5, GivenUp)]);
    let _next = scene.call_on(1, schedule);
    scene.fleet.run_for(PROMPT);
    assert_eq!(scene.reported(), [(5, 5, GivenUp)]);
}

#[test]
fn a_crash_leaves_the_outcome_of_an_at_most_once_run_unknown() {
    let mut scene = Scene::new();
    let schedule = from_5_every(3_600).at_most_once();
    let _crashed = scene.call(&scene.service(0), schedule.clone(), |_, _| pending());
    scene.await_starts(1);
    let _next = scene.call_on(1, schedule);
    scene.fleet.restart(0);
    scene.fleet.until(|| scene.losses.len() == 1);
    assert_eq!(scene.reported(), [(5, 5, Unknown)]);
}

#[test]
fn a_successor_reports_a_loss_whose_leader_has_failed_after_storing_it() {
    let mut scene = Scene::new();
    let schedule = from_5_every(3_600).max_delay(SECOND);
    let first = scene.call_on(0, schedule.clone());
    scene.run_to(4);
    drop(first);
    scene.run_to(7);
    let losses = scene.losses.clone();
    let reporting = schedule.clone().on_loss(move |entry| losses.push(entry.clone()));
    let mut call = Polled::new(scene.service(0).schedule("/job", reporting, |_, _| ready(())));
    let path = "/job/quorate-outcomes".parse().unwrap();
    let nodes = scene.fleet.nodes.clone();
    // The call is polled until the loss is stored, and dropped before it can report that.
    scene.fleet.run(SECOND, |cluster| {
        let (data, _) = cluster.view(nodes[0]).unwrap().read(&path).unwrap();
        let is_stored = !crate::service::operating::schedule_entries(&data, &[]).is_empty();
        is_stored || call.poll().is_ready()
    });
    drop(call);
    assert_eq!(scene.reported(), []);
    let _next = scene.call_on(1, schedule);
    scene.fleet.run_for(SECOND);
    assert_eq!(scene.reported(), [(5, 5, Missed)]);
}

#[test]
fn a_time_that_is_failing_when_a_pause_is_skipped_is_given_up() {
    let mut scene = Scene::new();
    let failures = Log::new();
    let policy = failures.policy().delays(60 * SECOND, 60 * SECOND);
    let service = scene.service(0).with_failure_policy(policy);
    let _call = scene.call(&service, from_5_every(1), async |due, term| {
        if due == 5 {
            term.fail("no database");
        }
    });
    scene.run_to(5);
    scene.fleet.wait(scene.control.pause()).unwrap();
    scene.run_to(8);
    scene.fleet.wait(scene.control.resume()).unwrap();
    scene.run_to(9);
    assert_eq!(scene.entries(), [(5, 5, GivenUp), (6, 8, Paused), (9, 9, Done)]);
    assert_eq!(scene.reported(), [(5, 5, GivenUp), (6, 8, Paused)]);
    assert_eq!((failures.last().cause, failures.last().due), (FailureCause::GivenUp, Some(at(5))));
}

#[test]
#[ignore = "slow"]
fn a_time_that_is_due_keeps_its_turn_when_the_function_no_longer_returns_it() {
    for is_failing in [true, false] {
        let mut scene = Scene::new();
        let policy = Log::new().policy().run_attempts(2);
        let service = scene.service(0).with_failure_policy(policy);
        let starts = scene.starts.clone();
        // The function returns time 5 only until any run has started: its own first attempt, or the
        // requested run below.
        let until_first_start =
            Schedule::from_fn(
                move |after| {
                    if after < at(5) && starts.is_empty() { Some(at(5)) } else { None }
                },
            );
        let timer = service.clone();
        let _call = scene.call(&service, until_first_start, async move |due, term| {
            if due == 5 {
                term.fail("no database");
            } else {
                timer.sleep(2 * SECOND).await.unwrap();
            }
        });
        scene.run_to(4);
        if !is_failing {
            // This requests an extra run for the past time 1. That run takes 2 s, during which time
            // 5 becomes due.
            scene.fleet.wait(scene.control.run(at(1))).unwrap();
        }
        scene.run_to(7);
        assert!(scene.starts.entries().ends_with(&[5, 5]), "{:?}", scene.starts.entries());
        assert_eq!(scene.reported(), [(5, 5, GivenUp)]);
    }
}

#[test]
#[ignore = "slow"]
fn only_the_old_times_that_a_change_drops_are_missed() {
    // The progress lists the 16 old times from 6 to 21, and those that are overdue at the `restart`
    // still run. If all 16 are overdue, the old schedule may have had more, so the period from the
    // last of them to the restart is missed.
    for (restart, expected) in
        [(15, vec![(5, 15, Done)]), (25, vec![(5, 21, Done), (21, 25, Missed)])]
    {
        let mut scene = Scene::new();
        let old = scene.call_on(0, from_5_every(1));
        scene.run_to(5);
        drop(old);
        scene.run_to(restart);
        let _new = scene.call_on(0, Schedule::every(3_600 * SECOND).offset(10 * SECOND));
        scene.fleet.run_for(SECOND);
        assert_eq!(scene.entries(), expected);
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_leaves_the_outcomes_of_the_times_that_it_skips_unknown() {
    for schedule in [from_5_every(1).at_most_once(), from_5_every(1).max_delay(SECOND / 2)] {
        // These machines run a `Member` instead of a plain `Host`.
        let mut scene = Scene::of(Fleet::members());
        let call = scene.call_on(0, schedule.clone());
        scene.await_starts(1);
        scene.fleet.run_for(SECOND / 2);
        let backup = scene.fleet.backup();
        scene.await_starts(3);
        drop(call);
        scene.fleet.restore(&backup);
        let _call = scene.call_on(0, schedule);
        scene.await_starts(4);
        let starts = scene.starts.entries();
        // The loss covers the times from the first one after the backup up to the first run after
        // the restore.
        assert_eq!(scene.reported(), [(starts[1], starts[3] - 1, Unknown)]);
    }
}

/// A stored tree of release 0.5 has `last` and the list of runs, but no outcomes for them.
#[test]
fn the_times_that_an_old_release_has_passed_get_their_outcomes_from_its_runs() {
    let mut scene = Scene::new();
    let call = scene.call_on(0, from_5_every(1));
    scene.run_to(5);
    drop(call);
    scene.run_to(12);
    // A line has the due time, the start, the duration in ms, the outcome, the origin, the instance
    // and a message.
    let line = |(due, outcome)| format!("{0}\t{0}\t1\t{outcome}\tdue\told\t\n", millis(due));
    let lines = [(8, "failed"), (8, "ok"), (9, "ok"), (10, "given_up")].map(line);
    scene.put("quorate-runs", format!("quorate:runs\n{}", lines.concat()));
    scene.put("last", millis(11).to_be_bytes().to_vec());
    let _call = scene.call_on(0, from_5_every(1));
    scene.fleet.run_for(PROMPT);
    // The passed times that the list lacks are unknown.
    let losses = [(6, 7, Unknown), (10, 10, GivenUp), (11, 11, Unknown)];
    assert_eq!(scene.reported(), losses);
    let all = [(5, 5, Done), losses[0], (8, 9, Done), losses[1], losses[2], (12, 12, Done)];
    assert_eq!(scene.entries(), all);
}

#[test]
fn setting_the_record_back_removes_the_later_outcomes() {
    let mut scene = Scene::new();
    let service = scene.service(0).with_failure_policy(Log::new().policy().run_attempts(1));
    let call = scene.call(&service, from_5_every(1), async |due, term| {
        if due == 7 {
            term.fail("no database");
        }
    });
    scene.run_to(8);
    drop(call);
    assert_eq!(scene.entries(), [(5, 6, Done), (7, 7, GivenUp), (8, 8, Done)]);
    scene.put("last", millis(5).to_be_bytes().to_vec());
    let _call = scene.call_on(0, from_5_every(1));
    scene.run_to(9);
    assert_eq!(scene.entries(), [(5, 9, Done)]);
    assert_eq!(scene.starts.entries(), [5, 6, 7, 8, 6, 7, 8, 9]);
}

#[test]
fn a_schedule_whose_outcomes_do_not_fit_its_quota_warns_and_goes_on() {
    for has_policy in [false, true] {
        let mut scene = Scene::single();
        let schedule = from_5_every(1).max_delay(SECOND);
        let first = scene.call_on(0, schedule.clone());
        scene.run_to(5);
        drop(first);
        scene.delete("/job/quorate-outcomes");
        let used =
            ["last", "quorate-times", "quorate-runs"].map(|name| scene.get(name).len() as u64);
        // This leaves room for the other znodes to grow, but not for the outcomes.
        let quota = Quota { bytes_hard: Some(used.iter().sum::<u64>() + 300), ..Quota::default() };
        let path = "/job".parse().unwrap();
        scene.fleet.wait(scene.fleet.client(0).set_quota(&path, Some(quota))).unwrap();
        scene.run_to(8);
        let mut service = scene.service(0);
        if has_policy {
            service = service.with_failure_policy(Log::new().policy());
        }
        let _second = scene.call(&service, schedule, |_, _| ready(()));
        scene.run_to(9);
        assert_eq!(scene.starts.entries(), [5, 8, 9]);
        assert_eq!(scene.reported(), [(6, 7, Missed)]);
        assert_eq!(scene.count_lines("quota exceeded"), 1, "{}", scene.log.text());
        assert_eq!(scene.entries(), []);
    }
}

#[test]
fn the_last_time_of_a_calendar_is_run_after_a_restart_and_the_call_then_stays() {
    let mut scene = Scene::new();
    let once = Schedule::from_fn(|after| if after < at(5) { Some(at(5)) } else { None });
    let first = scene.call_on(0, once.clone());
    scene.run_to(4);
    drop(first);
    scene.run_to(7);
    let calls = [0, 1].map(|index| scene.call_on(index, once.clone()));
    scene.run_to(10);
    assert_eq!((scene.starts.entries(), scene.entries()), (vec![5], vec![(5, 5, Done)]));
    assert_eq!(scene.fleet.wait(scene.control.status()).unwrap().next, None);
    assert!(!calls.iter().any(Task::is_finished));
}

#[test]
fn an_instance_that_starts_while_its_function_returns_past_times_runs_the_next() {
    let mut scene = Scene::new();
    // A function in local time can return past times while the clocks go back.
    let repeats_an_hour = Schedule::new(|after| if after < at(3_000) { at(0) } else { at(86_400) });
    let call = scene.call_on(0, repeats_an_hour);
    scene.fleet.run_for(SECOND);
    assert_eq!(scene.fleet.wait(scene.control.status()).unwrap().next, Some(at(86_400)));
    assert!(!call.is_finished());
}

#[test]
#[ignore = "slow"]
fn no_content_of_its_znodes_stops_a_schedule_without_a_warning() {
    type Znode = (&'static str, Vec<u8>);
    let last = millis(5);
    // The notes have the last time; the start and the end of a period that a clock has leapt over;
    // the time from which changed times apply; the number of *rewinds*, at which the progress was
    // set back; the period that each rewind omits; and the upcoming times
    // (`ScheduleProgress::notes`). `rest` begins with the time of the change.
    let notes = |rest: String| ("quorate-times", format!("quorate:times {last} 0 0 {rest}").into());
    // Each case has a znode with its data, and the warning if that stops the schedule.
    let cases: [(Znode, Option<&str>); 7] = [
        // The progress is 1,000 s ahead.
        (("last", millis(1_000).to_be_bytes().to_vec()), Some("omits its next times")),
        // One rewind omits all later times.
        (notes(format!("0 1 {last} {}", u64::MAX)), Some("omits its next times")),
        // A change and the only upcoming time lie far ahead.
        (notes(format!("{} 0 {}", millis(99_999), millis(9_999))), None),
        (("quorate-outcomes", b"nonsense".into()), None),
        // Time 6 has had `u32::MAX` attempts.
        (("quorate-attempts", format!("quorate:attempts {} 4294967295", millis(6)).into()), None),
        // The request for a run names no time.
        (("quorate-rerun", b"yesterday".into()), None),
        // The znode of a pause has a child, and so cannot be deleted.
        (("quorate-paused/child", Vec::new()), None),
    ];
    for ((name, data), warning) in cases {
        let mut scene = Scene::new();
        let service = scene.service(0).with_failure_policy(Log::new().policy());
        let schedule = from_5_every(1).at_most_once();
        // Only an at-least-once schedule counts attempts.
        let schedule = if name == "quorate-attempts" { schedule.at_least_once() } else { schedule };
        let first = scene.call(&service, schedule.clone(), |_, _| ready(()));
        scene.run_to(5);
        drop(first);
        scene.put(name, data);
        if name.starts_with("quorate-paused") {
            scene.fleet.wait(scene.control.resume()).unwrap();
        }
        let call = scene.call(&service, schedule, |_, _| ready(()));
        // A leader that finds the progress ahead first waits 4 s for its clock to be corrected.
        scene.run_to(if name == "last" { 11 } else { 7 });
        match warning {
            Some(text) => assert_eq!(scene.count_lines(text), 1, "{name}: {}", scene.log.text()),
            None => assert_eq!(scene.starts.last(), 7, "{name}"),
        }
        assert!(!call.is_finished(), "{name}");
    }
}

/// A sample of the swarm's check of the outcomes, with restores and jumps of the clocks.
#[test]
#[ignore = "slow"]
fn every_due_time_gets_one_outcome_under_faults() {
    // By default only seed 3 runs, which has both restores and jumps.
    for seed in testkit::length::pick(3..4, 0..12) {
        crate::sim::swarm::run_schedules(seed).unwrap();
    }
}

/// 2026-01-15T00:00:00Z, in seconds since the Unix epoch.
const START: u64 = 1_768_435_200;
