//! The application of every instance: both schedules, and the commands of an operator.
//!
//! It checks nothing itself. It reports each start, return and loss through `Shared`, and the
//! `Ledger` of that schedule judges them.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_lite::future::or;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use super::{INTERVAL_MS, Kind, SECOND, Scenario};
use crate::{
    base::id::NodeId,
    client::{Client, Error},
    service::{
        FailureCause, FailurePolicy, Schedule, ScheduleEntry, Service, Term,
        operating::drain_marker,
    },
    sim::{Rng, sleep},
};

/// A fact that an application knows. Times are in milliseconds since the Unix epoch.
#[derive(Debug)]
pub(super) enum Report {
    /// The job of this due time has started.
    Started(u64),
    /// The job has returned, without an error.
    Returned(u64),
    /// The schedule has passed this to `on_loss`.
    Loss(ScheduleEntry),
    /// The failure policy has heard that this time is given up.
    GivenUp(u64),
    /// The request for a run of this time is stored.
    Requested(u64),
    /// A call has ended with an error that no fault explains.
    Ended(Error),
}

/// A command that the next free instance carries out.
pub(super) enum Command {
    Pause(Kind),
    Resume(Kind),
    /// Requests a run for this time.
    Run(Kind, u64),
    /// Drains the instance on this machine for this long.
    Drain(NodeId, Duration),
}

/// The state that the instances share with the check.
pub(super) struct Shared(Mutex<State>);

struct State {
    reports: Vec<(Kind, Report)>,
    commands: VecDeque<Command>,
    /// The instances that must close their services.
    restarts: BTreeSet<NodeId>,
    rng: Rng,
}

/// One service of an instance.
#[derive(Clone)]
struct Instance {
    service: Service,
    scenario: Scenario,
    shared: Arc<Shared>,
}

/// Runs both schedules, on one service after another.
pub(super) async fn run(client: Client, node: NodeId, scenario: Scenario, shared: Arc<Shared>) {
    loop {
        let service = Service::with_ttl(client.clone(), TTL);
        service.set_name(node.to_string()).expect("a number is a valid name");
        let instance = Instance { service, scenario, shared: Arc::clone(&shared) };
        let calls = join_all(Kind::ALL.map(|kind| instance.keep_calling(kind)));
        let restart = async {
            while !shared.0.lock().restarts.remove(&node) {
                sleep(&client, POLL_INTERVAL).await;
            }
        };
        let life = async {
            or(restart, instance.operate()).await;
            // If this fails, the session expires instead.
            let _ = instance.service.close().await;
        };
        join(calls, life).await;
    }
}

impl Instance {
    /// Calls the schedule again whenever its job has ended the call, until the service is closed.
    async fn keep_calling(&self, kind: Kind) {
        loop {
            match self.call(kind).await.expect_err("a schedule ends only with an error") {
                Error::ServiceClosed => return,
                // Without a failure policy, a planned error of the job ends the call.
                Error::JobFailed { .. } if !self.scenario.has_policy => {}
                // The member has stopped, or is being replaced.
                Error::Closed { .. } => {}
                error => self.shared.report(kind, Report::Ended(error)),
            }
            sleep(self.service.client(), POLL_INTERVAL).await;
        }
    }

    async fn call(&self, kind: Kind) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let mut schedule = Schedule::every(Duration::from_millis(INTERVAL_MS))
            .max_delay(self.scenario.max_delay.unwrap_or(Duration::MAX))
            .notice(self.scenario.notice)
            .on_loss(move |entry| shared.report(kind, Report::Loss(entry.clone())));
        if kind == Kind::AtMostOnce {
            schedule = schedule.at_most_once();
        }
        let mut service = self.service.clone();
        if self.scenario.has_policy {
            let shared = Arc::clone(&self.shared);
            let policy = FailurePolicy::restart(move |failure| {
                if let (FailureCause::GivenUp, Some(due)) = (&failure.cause, failure.due) {
                    shared.report(kind, Report::GivenUp(unix_ms(due)));
                }
            });
            // Two attempts and short delays let a time be given up within seconds. The timeout is
            // shorter than the longest runs of `work`.
            let policy = policy.run_attempts(2).run_timeout(2 * SECOND).delays(SECOND / 2, SECOND);
            service = service.with_failure_policy(policy);
        }
        let instance = self.clone();
        service
            .schedule(kind.path(), schedule, move |due, term| instance.work(kind, due, term))
            .await
    }

    /// Takes some time, and then returns, fails or heeds its notice.
    async fn work(self, kind: Kind, due: SystemTime, term: Term) {
        let due = unix_ms(due);
        self.shared.report(kind, Report::Started(due));
        let (time, ending) = {
            let rng = &mut self.shared.0.lock().rng;
            // A few runs outlast the interval, the policy's timeout and `max_delay`.
            let longest = if rng.chance(60_000) { 4 * SECOND } else { SECOND / 2 };
            (rng.between(Duration::ZERO, longest), rng.below(8))
        };
        if self.service.sleep(time).await.is_err() {
            return term.fail("the member has stopped");
        }
        // One run in eight fails, and three in eight look at their notice.
        match ending {
            0 => term.fail("a planned error"),
            // The job heeds its notice. It returns unfinished, so its time must not count as done.
            1..=3 if term.is_stopping() => {}
            _ => self.shared.report(kind, Report::Returned(due)),
        }
    }

    /// Carries out commands. Any of them may fail, which the check allows for.
    async fn operate(&self) {
        let control = |kind: Kind| self.service.schedule_control(kind.path());
        loop {
            sleep(self.service.client(), POLL_INTERVAL).await;
            let Some(command) = self.shared.0.lock().commands.pop_front() else { continue };
            match command {
                Command::Pause(kind) => drop(control(kind).pause().await),
                Command::Resume(kind) => drop(control(kind).resume().await),
                Command::Run(kind, due) => {
                    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(due);
                    if control(kind).run(time).await.is_ok() {
                        self.shared.report(kind, Report::Requested(due));
                    }
                }
                Command::Drain(node, time) => {
                    // The instance is drained for as long as this znode exists.
                    let marker = drain_marker(&node.to_string()).expect("it is a valid name");
                    drop(self.service.put_with_ttl(marker, "", time).await);
                }
            }
        }
    }
}

impl Shared {
    pub(super) fn new(rng: Rng) -> Self {
        Self(Mutex::new(State {
            reports: Vec::new(),
            commands: VecDeque::new(),
            restarts: BTreeSet::new(),
            rng,
        }))
    }

    /// Makes the instance on `node` close its service, and start another.
    pub(super) fn restart(&self, node: NodeId) {
        self.0.lock().restarts.insert(node);
    }

    pub(super) fn order(&self, command: Command) {
        self.0.lock().commands.push_back(command);
    }

    pub(super) fn has_commands(&self) -> bool {
        !self.0.lock().commands.is_empty()
    }

    pub(super) fn take_reports(&self) -> Vec<(Kind, Report)> {
        mem::take(&mut self.0.lock().reports)
    }

    fn report(&self, kind: Kind, report: Report) {
        self.0.lock().reports.push((kind, report));
    }
}

pub(super) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The TTL of the services, and thus about the time after which a crashed leader is replaced.
const TTL: Duration = Duration::from_secs(3);
/// The interval at which an instance looks for commands, and repeats a call that has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
