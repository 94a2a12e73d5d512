//! Statistics over many runs.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use quorate::{internal::simulation::Report, sim::FaultKind};

/// The totals of many runs.
pub(super) struct Totals {
    /// The number of planned runs.
    all: u64,
    started: Instant,
    pub(super) runs: u64,
    /// The sums of the additive counters.
    pub(super) total: Report,
    /// The longest times from the end of the faults to a leader and to a write, with their seeds.
    slowest_leader: (Duration, u64),
    slowest: (Duration, u64),
    /// The runs in which the simulated operator restarted members.
    pub(super) intervened: u64,
    /// The runs that still needed an operator at their end.
    pub(super) stuck: u64,
}

impl Totals {
    pub(super) fn of(all: u64) -> Self {
        Self {
            all,
            started: clock(),
            runs: 0,
            total: Report::default(),
            slowest_leader: (Duration::ZERO, 0),
            slowest: (Duration::ZERO, 0),
            intervened: 0,
            stuck: 0,
        }
    }

    pub(super) fn add(&mut self, seed: u64, report: &Report) {
        let total = &mut self.total;
        self.runs += 1;
        total.simulated += report.simulated;
        total.histories += report.histories;
        total.undecided += report.undecided;
        total.turns += report.turns;
        total.answered += report.answered;
        total.told += report.told;
        total.marks += report.marks;
        total.acquired += report.acquired;
        total.changes += report.changes;
        total.moves += report.moves;
        total.exchanged += report.exchanged;
        total.shown += report.shown;
        total.service_calls += report.service_calls;
        total.service_jobs += report.service_jobs;
        total.recipe_results += report.recipe_results;
        total.zookeeper_answers += report.zookeeper_answers;
        total.zookeeper_locks += report.zookeeper_locks;
        total.healed += report.healed;
        total.killed += report.killed;
        total.cut += report.cut;
        total.progress.time += report.progress.time;
        total.progress.in_force += report.progress.in_force;
        total.progress.beside_faults += report.progress.beside_faults;
        total.progress.calls += report.progress.calls;
        total.progress.failovers += report.progress.failovers;
        self.intervened += u64::from(report.interventions > 0);
        match report.recovery {
            Some((leader, write)) => {
                self.slowest_leader = self.slowest_leader.max((leader, seed));
                self.slowest = self.slowest.max((write, seed));
            }
            None => self.stuck += 1,
        }
        for (kind, count) in &report.faults {
            *total.faults.entry(*kind).or_default() += count;
        }
    }

    /// Shows a progress bar on a terminal, and otherwise prints a line for every 10%.
    pub(super) fn progress(&self) {
        let is_terminal = io::stderr().is_terminal();
        let tenth = |runs: u64| runs * 10 / self.all.max(1);
        if !is_terminal && tenth(self.runs) == tenth(self.runs.saturating_sub(1)) {
            return;
        }
        let seconds = (clock() - self.started).as_secs_f64().max(0.001);
        let (rate, speed) =
            (self.runs as f64 / seconds, self.total.simulated.as_secs_f64() / seconds);
        let done = format!("{}/{}  {rate:.1} seeds/s  {speed:.0} x real time", self.runs, self.all);
        if !is_terminal {
            eprintln!("{done}");
            return;
        }
        let bar = "#".repeat((self.runs * 30 / self.all.max(1)) as usize);
        eprint!("\r[{bar:<30}] {done} ");
        let _ = io::stderr().flush();
    }

    pub(super) fn table(&self) {
        let simulated = self.total.simulated.as_secs_f64();
        let seconds = (clock() - self.started).as_secs_f64().max(0.001);
        println!(
            "\n\n{} runs in {seconds:.1} s: {:.1} seeds/s",
            self.runs,
            self.runs as f64 / seconds
        );
        println!(
            "{:.2} simulated hours, {:.0} x real time",
            simulated / 3600.0,
            simulated / seconds
        );
        println!("{} event loop iterations", self.total.turns);
        println!("{} responses, {} transactions watched", self.total.answered, self.total.told);
        println!("{} watch progress notifications", self.total.marks);
        println!(
            "{} multi-znode transactions, {} reads of restricted znodes",
            self.total.exchanged, self.total.shown
        );
        println!("{} locks won, {} sessions moved", self.total.acquired, self.total.moves);
        println!(
            "{} responses to ZooKeeper clients, {} of their writes under a lock",
            self.total.zookeeper_answers, self.total.zookeeper_locks
        );
        println!("{} machines healed", self.total.healed);
        println!("{} service calls, {} jobs", self.total.service_calls, self.total.service_jobs);
        println!("{} results of recipes", self.total.recipe_results);
        println!("{} membership changes", self.total.changes);
        println!("{} of {} histories undecided", self.total.undecided, self.total.histories);
        println!("{} runs needed an operator to accept truncated logs", self.intervened);
        println!("{} runs did not recover from diverged states", self.stuck);
        let progress = self.total.progress;
        let percent = |part: Duration| 100 * part.as_millis() / progress.time.as_millis().max(1);
        println!(
            "progress check: in force for {}% of the time, {}% beside a faulty minority",
            percent(progress.in_force),
            percent(progress.beside_faults)
        );
        println!("                {} calls, {} failovers", progress.calls, progress.failovers);
        let ((leader, seed), (write, other)) = (self.slowest_leader, self.slowest);
        println!("slowest failover: {:.3} s to a leader (seed {seed})", leader.as_secs_f64());
        println!("                  {:.3} s to a write (seed {other})\n", write.as_secs_f64());
        for kind in FaultKind::ALL {
            match self.total.faults.get(&kind).copied().unwrap_or(0) {
                0 if !kind.is_survivable() => println!("{kind:<18} {:>8}", "separate"),
                count => println!("{kind:<18} {count:>8}"),
            }
        }
        println!("{:<18} {:>8}", "faults", self.total.faults.values().sum::<u64>());
        println!("\npermanent faults, injected last:");
        println!("{:<18} {:>8}", "dead members", self.total.killed);
        println!("{:<18} {:>8}", "cut links", self.total.cut);
    }
}

#[expect(clippy::disallowed_methods, reason = "measures the speed of the simulator")]
pub(super) fn clock() -> Instant {
    Instant::now()
}
