//! Checks that every due time gets one outcome, and that every loss is reported
//! (docs/design/testing.md, "Schedules").
//!
//! This has a cluster of its own, because the other workloads of the swarm cannot check their
//! histories across a restore.
//!
//! Three `Member`s each run an at-least-once and an at-most-once schedule, which are due every
//! second. A run causes `EVENTS` random events, and then waits until all due times are accounted
//! for. A `Ledger` for each schedule compares what the jobs have done with each version of its
//! progress.
//!
//! Half of the seeds have jumps of the wall clocks, and half have restores from a backup. To cover
//! the loss of the whole tree, each seed also plays one random run of the simulation of stopping
//! instances.
//!
//! - The outcome of a due time never changes, unless a jump of a clock or a restore moves the
//!   progress back, which makes later times due again.
//! - The outcome is true: the job has returned for a time that is done, and has not started for a
//!   time that is missed or paused.
//! - No job starts for a time that already has an outcome. No requested run, and no time of the
//!   at-most-once schedule, starts twice.
//! - At the end, all due times and requested runs have outcomes. The schedule's callback `on_loss`
//!   was called for each outcome other than *done*, and for nothing else.

mod application;
mod ledger;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use self::{
    application::{Command, Shared},
    ledger::{Ledger, Position},
};
use crate::{
    base::id::{NodeId, Zxid},
    sim::{Cluster, Plan, Program, Rng, Violation, builder::MachineKind, clock::WALL_MS},
};

/// The settings of one run, which are drawn from its seed.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    /// Whether the instances use remote clients.
    is_remote: bool,
    /// Whether the services have a failure policy, which retries a run and then gives it up.
    has_policy: bool,
    /// The delay after which a due time is missed, if there is one.
    max_delay: Option<Duration>,
    /// The time that a run gets to return when it must stop. It is shorter than many runs, or
    /// longer than all.
    notice: Duration,
    has_clock_jumps: bool,
    has_restores: bool,
}

/// One of the two schedules that every instance runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    AtLeastOnce,
    AtMostOnce,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Crash,
    /// All machines are down, for longer than `max_delay`.
    Outage,
    /// A process is stopped, and then continues.
    Freeze,
    /// A machine is cut off from all others for a while.
    Isolation,
    FullDisk,
    /// An instance closes its service, and starts another.
    Shutdown,
    Drain,
    /// An operator pauses a schedule.
    Pause,
    Resume,
    /// An operator requests an additional run.
    Request,
    /// The wall clock of one machine, or of all, jumps for a while.
    ClockJump,
    /// The first such event takes a backup, and the next restores it.
    BackupOrRestore,
}

/// One run of a scenario.
struct Run {
    scenario: Scenario,
    cluster: Cluster,
    rng: Rng,
    observer: Observer,
    backup: Option<Backup>,
    /// The number of runs that were requested so far.
    requests: u64,
    /// The events so far, for the message of a violation.
    history: Vec<String>,
}

/// Passes the reports of the applications, and each version of the progress, to the ledgers.
struct Observer {
    shared: Arc<Shared>,
    /// In the order of [`Kind::ALL`].
    ledgers: [Ledger; 2],
    /// The newest state of the tree that the ledgers have seen.
    zxid: Zxid,
}

/// A backup, with the state of the ledgers at the time when it was taken.
struct Backup {
    chunks: Vec<Bytes>,
    zxid: Zxid,
    /// The part of each ledger that a restore takes back.
    positions: [Position; 2],
}

/// Runs an at-least-once and an at-most-once schedule on a new cluster, under crashes, pauses,
/// restores and jumps of the clocks.
///
/// # Errors
///
/// Fails if a due time gets no outcome, several, or a false one, or if a loss is not reported.
pub fn run_schedules(seed: u64) -> Result<(), Violation> {
    let mut rng = Rng::stream(seed, STREAM);
    let scenario = Scenario {
        is_remote: rng.chance(333_000),
        has_policy: rng.chance(600_000),
        max_delay: if rng.chance(750_000) { Some(2 * SECOND) } else { None },
        notice: if rng.chance(500_000) { SECOND / 4 } else { 6 * SECOND },
        // Four consecutive seeds have all combinations of these two.
        has_clock_jumps: seed % 2 == 1,
        has_restores: seed % 4 >= 2,
    };
    let mut run = Run::new(scenario, seed, rng);
    run.complete().map_err(|mut violation| {
        let history = run.history.join("\n  ");
        violation.why = format!("{}\n  {scenario:?}\n  {history}", violation.why).into();
        violation
    })
}

impl Run {
    fn new(scenario: Scenario, seed: u64, mut rng: Rng) -> Self {
        let shared = Arc::new(Shared::new(Rng::new(rng.next())));
        let applications = Arc::clone(&shared);
        let builder = Cluster::builder()
            .plan(&Plan::new(seed))
            .machines(MachineKind::Member)
            .outside(scenario.is_remote)
            .break_connections()
            // A crash then often falls between two steps of a leader.
            .commit_latency(rng.between(Duration::ZERO, SECOND / 30))
            .application(move |node| {
                let shared = Arc::clone(&applications);
                Program::new(move |client| application::run(client, node, scenario, shared))
            });
        let ledgers = Kind::ALL.map(|kind| Ledger::new(kind, scenario));
        Self {
            scenario,
            cluster: builder.build().expect("the defaults are valid"),
            rng,
            observer: Observer { shared, ledgers, zxid: Zxid::ZERO },
            backup: None,
            requests: 0,
            history: Vec::new(),
        }
    }

    fn complete(&mut self) -> Result<(), Violation> {
        self.await_members()?;
        self.run_for(3 * SECOND)?;
        // An event that is listed several times is drawn more often.
        let mut events = Event::ORDINARY.to_vec();
        if self.scenario.has_clock_jumps {
            events.extend([Event::ClockJump; 2]);
        }
        if self.scenario.has_restores {
            events.extend([Event::BackupOrRestore; 4]);
        }
        for _ in 0..EVENTS {
            let event = self.rng.pick(&events).expect("there are events");
            self.cause(event)?;
            let pause = self.rng.between(Duration::ZERO, 3 * SECOND);
            self.run_for(pause)?;
        }
        self.settle()
    }

    /// Causes one event. Each uses only those of the random `node`, `kind` and `time` that it
    /// needs.
    fn cause(&mut self, event: Event) -> Result<(), Violation> {
        let nodes = self.cluster.nodes();
        let node = self.rng.pick(&nodes).expect("there are machines");
        let kind = self.rng.pick(&Kind::ALL).expect("there are kinds");
        let time = self.rng.between(SECOND / 10, 5 * SECOND);
        let now_ms = self.true_time();
        self.history.push(format!("{now_ms}: {event:?} (machine {node}, {kind:?}, {time:?})"));
        let shared = Arc::clone(&self.observer.shared);
        match event {
            Event::Crash => self.cluster.crash(node, None, time),
            Event::Outage => {
                for node in nodes {
                    // The outage lasts longer than the `max_delay` of 2 s.
                    self.cluster.crash(node, None, 2 * SECOND + time / 2);
                }
                self.await_members()?;
            }
            Event::Freeze => self.cluster.pause(node, time),
            Event::Isolation => {
                for other in &nodes {
                    self.cluster.cut(node, *other);
                }
                self.run_for(time)?;
                for other in &nodes {
                    self.cluster.mend(node, *other);
                }
            }
            Event::FullDisk => {
                self.cluster.machine(node).expect("it was listed").disk.set_full(true);
                self.run_for(time)?;
                self.cluster.machine(node).expect("it was listed").disk.set_full(false);
            }
            Event::Shutdown => shared.restart(node),
            Event::Drain => shared.order(Command::Drain(node, time)),
            Event::Pause => {
                self.observer.ledgers[kind as usize].note_pause();
                shared.order(Command::Pause(kind));
                self.run_for(time)?;
                // Other events often happen during a pause.
                if self.rng.chance(500_000) {
                    shared.order(Command::Resume(kind));
                }
            }
            Event::Resume => {
                for kind in Kind::ALL {
                    shared.order(Command::Resume(kind));
                }
            }
            Event::Request => {
                // The requested time is a few milliseconds after a recent due time, so it lies in
                // the past, and differs from all due times and other requests.
                self.requests += 1;
                let due = now_ms / INTERVAL_MS * INTERVAL_MS - INTERVAL_MS + self.requests;
                shared.order(Command::Run(kind, due));
            }
            Event::ClockJump => {
                let affected = if self.rng.chance(666_000) { nodes.clone() } else { vec![node] };
                // The jump is 5 to 100 s, forward or back.
                let skew_ms = self.rng.either_way(&(5_000..=100_000));
                self.history.push(format!("the clocks of {affected:?} jump by {skew_ms} ms"));
                self.set_skew(&affected, skew_ms);
                // The wrong time lasts about as long as the 4 s for which a schedule's leader waits
                // for a correction, and usually longer.
                self.run_for(3 * SECOND + time)?;
                self.set_skew(&nodes, 0);
            }
            Event::BackupOrRestore => match self.backup.take() {
                Some(backup) => self.restore(backup)?,
                None => self.backup = self.take_backup(),
            },
        }
        Ok(())
    }

    /// Returns `None` if no running member has the state that the ledgers have seen.
    fn take_backup(&self) -> Option<Backup> {
        let node = self.cluster.node(self.cluster.most_applied()?)?;
        let zxid = self.observer.zxid;
        if node.view().zxid() != zxid {
            return None;
        }
        let positions = self.observer.ledgers.each_ref().map(Ledger::position);
        Some(Backup { chunks: node.image().chunks().collect(), zxid, positions })
    }

    /// Empties all disks, restores `backup` on the first machine, and sets the ledgers back to it.
    fn restore(&mut self, backup: Backup) -> Result<(), Violation> {
        self.history.push("the cluster is restored".to_owned());
        let now = self.cluster.now();
        for machine in &mut self.cluster.machines {
            machine.kill(now + SECOND);
            machine.empty_disk();
        }
        // The new log has other entries at the same indexes, which the simulator's checks would
        // otherwise report.
        self.cluster.histories.may_be_several = true;
        self.cluster.machines[0].restore(&backup.chunks, now).expect("the backup is intact");
        self.observer.zxid = backup.zxid;
        for (ledger, position) in self.observer.ledgers.iter_mut().zip(backup.positions) {
            ledger.restore(position);
        }
        self.await_members()
    }

    /// Ends all faults and pauses, and waits until every time that is due by now is accounted for.
    fn settle(&mut self) -> Result<(), Violation> {
        let end_ms = self.true_time();
        self.history.push(format!("{end_ms}: no further events"));
        let deadline = self.cluster.now() + SETTLE_MAX;
        loop {
            // Resume again and again, because a resumption may have been lost with its instance, or
            // overtaken by a pause that was ordered earlier.
            if !self.observer.shared.has_commands() {
                for kind in Kind::ALL {
                    self.observer.shared.order(Command::Resume(kind));
                }
            }
            self.run_for(SECOND)?;
            let ledgers = &self.observer.ledgers;
            match ledgers.iter().try_for_each(|ledger| ledger.check_settled(end_ms)) {
                Ok(()) => return Ok(()),
                Err(why) if self.cluster.now() >= deadline => {
                    return Err(self.cluster.violation(CHECK, why));
                }
                Err(_) => {}
            }
        }
    }

    /// Sets the difference between the wall clocks of `nodes` and the true time.
    fn set_skew(&mut self, nodes: &[NodeId], skew_ms: i64) {
        let now = self.cluster.now();
        for node in nodes {
            let machine = self.cluster.machine_mut(*node).expect("it was listed");
            machine.clock.set_wall_skew(skew_ms);
            machine.clock_changed(now);
        }
    }

    /// Waits until all machines are voters and are ready.
    fn await_members(&mut self) -> Result<(), Violation> {
        let nodes = self.cluster.nodes();
        let deadline = self.cluster.now() + SETTLE_MAX;
        loop {
            self.run_for(SECOND / 4)?;
            let is_ready = |node: &NodeId| {
                self.cluster.status(*node).is_some_and(|status| {
                    let voters = status.members.values().filter(|member| member.voter).count();
                    status.check_ready().is_ok() && voters == nodes.len()
                })
            };
            if nodes.iter().all(is_ready) {
                return Ok(());
            }
            if self.cluster.now() >= deadline {
                return Err(self.cluster.violation("progress", "the members are not ready"));
            }
        }
    }

    /// Runs the cluster, and observes it after each step.
    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let Self { cluster, observer, .. } = self;
        let end = cluster.now() + time;
        cluster.run_until(time, |cluster| match observer.observe(cluster) {
            Err(why) => Some(Err(cluster.violation(CHECK, why))),
            Ok(()) if cluster.now() >= end => Some(Ok(())),
            Ok(()) => None,
        })?
    }

    /// Returns the time that a correct wall clock shows, in milliseconds since the Unix epoch.
    fn true_time(&self) -> u64 {
        WALL_MS.unsigned_abs() + self.cluster.now().as_millis() as u64
    }
}

impl Observer {
    fn observe(&mut self, cluster: &Cluster) -> Result<(), String> {
        for (kind, report) in self.shared.take_reports() {
            self.ledgers[kind as usize].note(report)?;
        }
        let Some(view) = cluster.most_applied().and_then(|node| cluster.view(node)) else {
            return Ok(());
        };
        if view.zxid() > self.zxid {
            self.zxid = view.zxid();
            for ledger in &mut self.ledgers {
                ledger.observe(&view)?;
            }
        }
        Ok(())
    }
}

impl Kind {
    const ALL: [Self; 2] = [Self::AtLeastOnce, Self::AtMostOnce];

    fn path(self) -> &'static str {
        match self {
            Self::AtLeastOnce => "/report",
            Self::AtMostOnce => "/mail",
        }
    }
}

impl Event {
    /// The events of every scenario. Crashes are twice as likely as the others.
    const ORDINARY: [Self; 11] = [
        Self::Crash,
        Self::Crash,
        Self::Outage,
        Self::Freeze,
        Self::Isolation,
        Self::FullDisk,
        Self::Shutdown,
        Self::Drain,
        Self::Pause,
        Self::Resume,
        Self::Request,
    ];
}

const SECOND: Duration = Duration::from_secs(1);
/// The interval of both schedules.
const INTERVAL_MS: u64 = 1_000;
/// The number of events in a run.
const EVENTS: usize = 12;
/// The limit for settling, and for the members to become ready. It is enough to catch up with the
/// longest backlog, or to wait for progress that a clock's jump has left ahead of the true time. Up
/// to a minute, a leader takes such a lead for a normal difference of clocks.
const SETTLE_MAX: Duration = Duration::from_secs(240);
/// The name under which a violation is reported.
const CHECK: &str = "schedule outcomes";
/// The id of this simulation's stream of random numbers.
const STREAM: u64 = 0x91 << 32;
