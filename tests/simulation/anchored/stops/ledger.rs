//! Two schedules that every pod runs, and the check that each due time gets one true outcome.
//!
//! The ledger hears only from the jobs and from `on_loss`. It reads no znode, so it outlives every
//! tree. Times are milliseconds since the Unix epoch.
//!
//! An *event* is one stop or kill of a scenario. It may permit outcomes that are otherwise wrong,
//! until `end_event`.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::future::join3;
use parking_lot::Mutex;

use crate::{
    client::Error,
    service::{FailurePolicy, Schedule, ScheduleOutcome, Service, Term},
    sim::{clock::WALL_MS, sleep},
};

/// The state that a scenario shares with the applications of all its pods.
#[derive(Default)]
pub(in super::super) struct Ledger {
    /// The due times of the at-least-once schedule, and then those of the at-most-once one.
    times: [Arc<Mutex<Times>>; 2],
    /// The operator's pending command: `true` to pause the schedules, and `false` to resume them.
    /// It is `None` once an application has stored it.
    pub(super) order: Option<bool>,
    /// Whether an instance of an earlier release has rewritten the record without the positions in
    /// the present event. The next cluster then cannot know which times were overdue, and reports
    /// no outcome for them.
    pub(super) may_lack_positions: bool,
}

/// The fate of one schedule's due times.
#[derive(Default)]
struct Times {
    is_at_most_once: bool,
    /// The due times whose job has started.
    started: BTreeSet<u64>,
    /// The due times whose job has completed without an interruption.
    returned: BTreeSet<u64>,
    /// The outcomes that `on_loss` has reported.
    losses: BTreeMap<u64, ScheduleOutcome>,
    /// The times up to this one were checked at the end of an earlier event.
    checked_until: u64,
    /// Whether the present event has killed an instance that was not idle.
    is_in_doubt: bool,
    /// Whether the present event may have lost the tree.
    may_lack_tree: bool,
    /// The time at which a pause was ordered, if the present event has one.
    pause_ordered_at: Option<u64>,
    /// The time at which a pause was stored, while it lasts.
    paused_at: Option<u64>,
    failure: Option<String>,
}

impl Ledger {
    /// Permits the repeats and the unknown outcomes that follow a kill, after which the next
    /// cluster may lack the results of recent runs.
    pub(super) fn expect_doubt(&mut self) {
        for times in &self.times {
            times.lock().is_in_doubt = true;
        }
    }

    /// Permits the at-most-once schedule to skip the times that are overdue in a new tree.
    pub(in super::super) fn expect_new_tree(&mut self) {
        for times in &self.times {
            times.lock().may_lack_tree = true;
        }
    }

    /// Asks the applications to pause or to resume the schedules, at the virtual time `now`.
    pub(super) fn order_pause(&mut self, is_paused: bool, now: Duration) {
        self.order = Some(is_paused);
        for times in &self.times {
            let mut times = times.lock();
            times.pause_ordered_at.get_or_insert(WALL_MS.unsigned_abs() + now.as_millis() as u64);
            times.paused_at = None;
        }
    }

    /// Withdraws all permissions of the event that has ended.
    pub(super) fn end_event(&mut self) {
        self.may_lack_positions = false;
        for times in &self.times {
            let mut times = times.lock();
            times.is_in_doubt = false;
            times.may_lack_tree = false;
            times.pause_ordered_at = None;
            times.checked_until = times.returned.last().copied().unwrap_or(0);
        }
    }

    /// Returns the number of at-most-once times that have started.
    pub(super) fn starts(&self) -> usize {
        self.times[1].lock().started.len()
    }

    /// Returns whether both schedules have started a time that is due after `time` of the
    /// simulation.
    pub(super) fn have_started_after(&self, time: Duration) -> bool {
        let time = WALL_MS.unsigned_abs() + time.as_millis() as u64;
        self.times.iter().all(|times| times.lock().started.last().is_some_and(|due| *due > time))
    }

    pub(super) fn have_run(&self) -> bool {
        self.times.iter().all(|times| !times.lock().returned.is_empty())
    }

    pub(in super::super) fn take_failure(&self) -> Option<String> {
        self.times.iter().find_map(|times| times.lock().failure.take())
    }

    /// Fails unless each time up to `end` of the simulation has run or was reported.
    pub(super) fn check_settled(&self, end: Duration) -> Result<(), String> {
        let end = WALL_MS.unsigned_abs() + end.as_millis() as u64;
        for (path, times) in PATHS.into_iter().zip(&self.times) {
            let times = times.lock();
            let first = *times.started.first().ok_or(format!("{path} has never run"))?;
            let mut checked = first.max(times.checked_until)..=end;
            if self.may_lack_positions {
                // Earlier times may be hidden, so only the first one after `end` must have an
                // outcome.
                checked = end / INTERVAL_MS * INTERVAL_MS + INTERVAL_MS..=end + INTERVAL_MS;
            }
            for due in checked.step_by(INTERVAL_MS as usize) {
                if !times.returned.contains(&due) && !times.losses.contains_key(&due) {
                    return Err(format!("{path} has no outcome for {}", shown(due)));
                }
            }
        }
        Ok(())
    }
}

impl Times {
    /// Records the start of a job, and checks that it was allowed.
    fn note_start(&mut self, due: u64) {
        let is_repeat = !self.started.insert(due);
        // The first time after a pause may start before the schedule's leader learns of that pause.
        let why = if self.paused_at.is_some_and(|at| due > at + INTERVAL_MS) {
            "runs during a pause"
        } else if is_repeat && self.is_at_most_once {
            "starts twice"
        } else if self.returned.contains(&due) && !self.is_in_doubt {
            "is repeated after its success"
        } else {
            return;
        };
        self.fail(due, why);
    }

    /// Records an outcome that `on_loss` has reported, and checks that it is true.
    fn note_loss(&mut self, due: u64, outcome: ScheduleOutcome) {
        self.losses.insert(due, outcome);
        let has_started = self.started.contains(&due);
        // A shutdown can end the only attempt of an at-most-once time, even after the schedule has
        // stored that attempt and before the job has started.
        let is_cut_off = self.is_at_most_once && !self.returned.contains(&due);
        let is_in_pause = self.pause_ordered_at.is_some_and(|at| due >= at);
        let is_true = match outcome {
            ScheduleOutcome::Unknown => {
                self.is_in_doubt || (is_cut_off && (has_started || self.may_lack_tree))
            }
            // A leader can start a time of a pause before it learns of that pause. If a shutdown
            // then interrupts the run, the pause skips a time that has had an attempt.
            ScheduleOutcome::GivenUp => {
                is_cut_off || (is_in_pause && !self.returned.contains(&due))
            }
            ScheduleOutcome::Paused => is_in_pause && !has_started,
            _ => false,
        };
        if !is_true {
            self.fail(due, &format!("is reported as {outcome:?}"));
        }
    }

    fn fail(&mut self, due: u64, why: &str) {
        let path = PATHS[usize::from(self.is_at_most_once)];
        self.failure.get_or_insert(format!("{path}: the time {} {why}", shown(due)));
    }
}

/// Runs both schedules, and gives the operator's commands.
pub(in super::super) async fn run(service: &Service, ledger: Rc<RefCell<Ledger>>) {
    let service = service.with_failure_policy(FailurePolicy::restart(|_| ()));
    let [at_least_once, at_most_once] = ledger.borrow().times.clone();
    at_most_once.lock().is_at_most_once = true;
    let schedules = [at_least_once, at_most_once].map(|times| run_schedule(&service, times));
    let [first, second] = schedules;
    join3(first, second, operate(&service, &ledger)).await;
}

/// Runs one schedule until its service closes.
async fn run_schedule(service: &Service, times: Arc<Mutex<Times>>) {
    let is_at_most_once = times.lock().is_at_most_once;
    let reported = Arc::clone(&times);
    // The notice is shorter than a run, so that a shutdown can interrupt one.
    let mut schedule = Schedule::every(Duration::from_millis(INTERVAL_MS))
        .notice(RUN_TIME / 4)
        .on_loss(move |entry| {
            let first = unix_ms(*entry.times.start()).next_multiple_of(INTERVAL_MS);
            for due in (first..=unix_ms(*entry.times.end())).step_by(INTERVAL_MS as usize) {
                reported.lock().note_loss(due, entry.outcome);
            }
        });
    if is_at_most_once {
        schedule = schedule.at_most_once();
    }
    let client = service.client().clone();
    let ending = Arc::clone(&times);
    let job = move |due, term: Term| async move {
        times.lock().note_start(unix_ms(due));
        client.sleep(RUN_TIME).await;
        // A job that has seen its notice counts as interrupted.
        if !term.is_stopping() {
            times.lock().returned.insert(unix_ms(due));
        }
    };
    let ended = service.schedule(PATHS[usize::from(is_at_most_once)], schedule, job).await;
    match ended {
        Err(Error::ServiceClosed | Error::Closed { .. }) => {}
        other => ending.lock().failure = Some(format!("the schedule has ended with {other:?}")),
    }
}

/// Gives the command that `Ledger::order` asks for, until both schedules have stored it.
async fn operate(service: &Service, ledger: &RefCell<Ledger>) {
    loop {
        sleep(service.client(), RUN_TIME).await;
        let Some(is_paused) = ledger.borrow().order else { continue };
        let mut is_stored = true;
        for path in PATHS {
            let control = service.schedule_control(path);
            is_stored &= if is_paused { control.pause() } else { control.resume() }.await.is_ok();
        }
        let mut ledger = ledger.borrow_mut();
        if is_stored && ledger.order == Some(is_paused) {
            ledger.order = None;
            for times in &ledger.times {
                times.lock().paused_at = is_paused.then(|| unix_ms(service.system_time()));
            }
        }
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Returns a due time as a time of the simulation.
fn shown(due: u64) -> String {
    format!("{:?}", Duration::from_millis(due.saturating_sub(WALL_MS.unsigned_abs())))
}

const PATHS: [&str; 2] = ["/at-least-once", "/at-most-once"];
/// The interval of both schedules. It is long enough that a backlog shrinks on the slowest network.
const INTERVAL_MS: u64 = 8_000;
/// The duration of each job.
const RUN_TIME: Duration = Duration::from_secs(2);
