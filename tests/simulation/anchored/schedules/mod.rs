//! Schedules on a single replica with an anchor (docs/design/testing.md, "Schedules").
//!
//! This file runs the application. `pairs` compares it with the `model`, and `lost_trees` has the
//! other ways in which one cluster follows another. Times are seconds of the simulation.
//!
//! A *calendar* is the second of each minute at which the schedules are due. At first that is 30,
//! so the due times are 30, 90, 150 and so on. Each new pod has an empty disk, so its cluster
//! starts with an empty tree.
//!
//! `pairs` plays every ordered pair of the events in a schedule's life, such as a pause, a change
//! of the due times and a recovery without the tree.
//!
//! The runs, and the outcomes that `on_loss` reports, must equal those that a model predicts from
//! the rules in the manual.

mod lost_trees;
mod model;
mod pairs;

use std::{
    future::{pending, poll_fn},
    mem,
    rc::Rc,
    sync::Arc,
    task::Poll,
    time::{Duration, SystemTime},
};

use futures_lite::future::or;
use futures_util::{FutureExt as _, future::select_all};
use parking_lot::Mutex;

use super::{Deployment, PRODUCTION};
use crate::{
    client::Client,
    service::{FailurePolicy, Schedule, ScheduleOutcome, Service, Term},
    sim::{clock::WALL_MS, runner::Runner as _},
};

/// A deployment whose pod runs an at-least-once and an at-most-once schedule, each once a minute.
struct Scene {
    world: Deployment,
    pod: usize,
    shared: Shared,
}

type Shared = Arc<Mutex<State>>;

/// The state that the test shares with the application.
#[derive(Default)]
struct State {
    /// The second of each minute at which the schedules are due. `None` stops their calls.
    calendar: Option<u64>,
    /// The `Schedule::look_back` of the schedules that start from now on.
    look_back: Duration,
    /// Whether the jobs fail.
    is_broken: bool,
    /// The operator's commands that the application has yet to give.
    commands: Vec<Command>,
    /// In the order of [`PATHS`].
    results: [Results; 2],
}

#[derive(Clone, Copy, Debug)]
enum Command {
    Pause,
    Resume,
    /// Repairs the cause of any failures, and requests a run of this time.
    Run(u64),
    /// Deletes the subtree.
    Delete,
}

/// The events of one schedule, in the order in which the application has seen them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Results {
    /// The due times of all attempts, except the failed ones of an at-least-once schedule.
    runs: Vec<u64>,
    losses: Vec<(u64, ScheduleOutcome)>,
}

impl Scene {
    /// Starts a pod whose schedules are due at the second 30. With `recovers`, it has the shortest
    /// `recover_after`.
    fn new(recovers: bool) -> Self {
        // `ideal` has no faults, and its seed is 1. A pod that stops does not wait for another one
        // to take over its data.
        let world = Deployment { waits_for_successor: false, ..Deployment::ideal(recovers, 1) };
        let shared = Arc::new(Mutex::new(State { calendar: Some(30), ..State::default() }));
        let mut scene = Self { world, pod: 0, shared };
        scene.start_pod();
        scene
    }

    fn start_pod(&mut self) {
        self.pod = self.start_idle_pod();
        let shared = Arc::clone(&self.shared);
        self.world.pods[&self.pod].application.borrow_mut().side_work =
            Some(Rc::new(move |client| run(client, Arc::clone(&shared)).boxed_local()));
    }

    /// Starts a pod that runs no schedule and takes no lock.
    fn start_idle_pod(&mut self) -> usize {
        // `PRODUCTION` selects one of the deployment's environments.
        let pod = self.world.start(PRODUCTION);
        self.world.pods[&pod].application.borrow_mut().is_idle = true;
        pod
    }

    fn stop_pod(&mut self) {
        self.world.stop_all(PRODUCTION).unwrap();
    }

    fn replace_pod(&mut self) {
        self.world.kill(self.pod);
        self.start_pod();
    }

    /// Runs until this second of the simulation.
    fn run_to(&mut self, second: u64) {
        let remaining = Duration::from_secs(second).saturating_sub(self.world.cluster.now);
        self.world.run_for(remaining).unwrap();
    }

    fn results(&self) -> [Results; 2] {
        self.shared.lock().results.clone()
    }
}

/// Runs the schedules, starts them anew after each change of the calendar, and gives the commands.
async fn run(client: Client, shared: Shared) {
    // A failing run is retried every 7 s, and no test lasts long enough to use up the attempts.
    let delay = Duration::from_secs(7);
    let policy = FailurePolicy::restart(|_| ()).delays(delay, delay).run_attempts(1_000);
    let service = Service::with_ttl(client, Duration::from_secs(10)).with_failure_policy(policy);
    let deploy = async {
        loop {
            let calendar = shared.lock().calendar;
            let change = until(|| shared.lock().calendar != calendar);
            or(change, run_schedules(&service, calendar, &shared)).await;
        }
    };
    or(deploy, operate(&service, &shared)).await;
}

/// Runs both schedules with this calendar, and records their runs and their losses.
async fn run_schedules(service: &Service, calendar: Option<u64>, shared: &Shared) {
    let Some(second) = calendar else { return pending().await };
    let calls = [false, true].map(|is_at_most_once| {
        let kind = usize::from(is_at_most_once);
        let reported = Arc::clone(shared);
        let mut schedule = Schedule::every(Duration::from_secs(MINUTE))
            // The offset counts from the Unix epoch, and the simulation does not start at a full
            // minute.
            .offset(Duration::from_secs(START % MINUTE + second))
            .look_back(shared.lock().look_back)
            .on_loss(move |entry| {
                // An entry is a range of due times, with at most one in each minute. It may span a
                // change of the calendar, so its last time can be at another second of the minute
                // than the earlier ones.
                let last = seconds(*entry.times.end());
                let earlier = seconds(*entry.times.start())..last / MINUTE * MINUTE;
                for due in earlier.step_by(MINUTE as usize).chain([last]) {
                    reported.lock().results[kind].losses.push((due, entry.outcome));
                }
            });
        if is_at_most_once {
            schedule = schedule.at_most_once();
        }
        let shared = Arc::clone(shared);
        let job = move |due, term: Term| async move {
            let is_broken = shared.lock().is_broken;
            if is_at_most_once || !is_broken {
                shared.lock().results[kind].runs.push(seconds(due));
            }
            if is_broken {
                term.fail("the database is down");
            }
        };
        Box::pin(service.schedule(PATHS[kind], schedule, job))
    });
    let (result, ..) = select_all(calls).await;
    panic!("a schedule has ended with {result:?}");
}

/// Gives each command of the test to both schedules.
async fn operate(service: &Service, shared: &Shared) {
    loop {
        until(|| !shared.lock().commands.is_empty()).await;
        let commands = mem::take(&mut shared.lock().commands);
        for command in commands {
            for path in PATHS {
                let control = service.schedule_control(path);
                let result = match command {
                    Command::Pause => control.pause().await,
                    Command::Resume => control.resume().await,
                    Command::Run(due) => {
                        shared.lock().is_broken = false;
                        control.run(SystemTime::UNIX_EPOCH + Duration::from_secs(START + due)).await
                    }
                    Command::Delete => service.delete_tree(path).await.map(drop),
                };
                result.unwrap();
            }
        }
    }
}

/// Waits for `condition`. The simulator polls each application at a fixed interval.
async fn until(condition: impl Fn() -> bool) {
    poll_fn(|_| if condition() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Returns a wall-clock time as a second of the simulation.
fn seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() - START
}

const PATHS: [&str; 2] = ["/at-least-once", "/at-most-once"];
const MINUTE: u64 = 60;
/// The start of the simulation, in seconds since the Unix epoch.
const START: u64 = WALL_MS.unsigned_abs() / 1_000;
