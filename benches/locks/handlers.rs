//! Concurrent handlers that each lock a new name, as the requests of a web service do.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use fixtures::bench::measure::percentile;

use crate::Outcome;

/// The load of one row of the table.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) handlers: usize,
    /// The time of the measurement, without any warm-up.
    pub(crate) window: Duration,
}

/// A measurement in progress.
pub(crate) struct Stopwatch {
    began: Instant,
    cpu_before: Duration,
}

/// The wall time of a measurement, and the CPU time of all servers and clients.
pub(crate) struct Elapsed {
    wall: Duration,
    cpu: Duration,
}

pub(crate) struct Throughput {
    pub(crate) elapsed: Elapsed,
    /// The time of each acquisition and release.
    pub(crate) samples_ns: Vec<u64>,
}

/// One row of the table.
pub(crate) struct Row {
    pub(crate) throughput: Throughput,
    /// The peak memory of one server.
    pub(crate) memory_bytes: u64,
}

impl Stopwatch {
    pub(crate) fn start() -> Outcome<Self> {
        Ok(Self { began: Instant::now(), cpu_before: busy_time()? })
    }

    pub(crate) fn stop(self) -> Outcome<Elapsed> {
        Ok(Elapsed { wall: self.began.elapsed(), cpu: busy_time()? - self.cpu_before })
    }
}

impl Throughput {
    /// Runs each of `clients` on its own thread. They lock names that start with `prefix`.
    pub(crate) fn of_threads(
        clients: &mut [impl FnMut(&str) -> Outcome + Send],
        prefix: &str,
        window: Duration,
    ) -> Outcome<Self> {
        let stopwatch = Stopwatch::start()?;
        let end = Instant::now() + window;
        thread::scope(|scope| {
            let mut handlers = Vec::new();
            for (number, client) in clients.iter_mut().enumerate() {
                handlers.push(scope.spawn(move || -> Outcome<Vec<u64>> {
                    let mut samples = Vec::new();
                    while Instant::now() < end {
                        let began = Instant::now();
                        client(&format!("{prefix}{number}-{}", samples.len()))?;
                        samples.push(u64::try_from(began.elapsed().as_nanos())?);
                    }
                    Ok(samples)
                }));
            }
            let mut samples_ns = Vec::new();
            for handler in handlers {
                samples_ns.extend(handler.join().map_err(|_| "a handler has panicked")??);
            }
            Ok(Self { elapsed: stopwatch.stop()?, samples_ns })
        })
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.samples_ns.len() as f64 / self.elapsed.wall.as_secs_f64()
    }
}

impl Row {
    pub(crate) fn print_head() {
        print!("| system | handlers | locks per second | median, ms | p99 ");
        println!("| CPU per lock, us | peak MiB per server |");
        println!("|---|---|---|---|---|---|---|");
    }

    pub(crate) fn print(self, system: &str, handlers: usize) {
        let rate = self.throughput.per_second();
        let Throughput { elapsed, mut samples_ns } = self.throughput;
        let [median, p99] = [0.5, 0.99].map(|share| percentile(&mut samples_ns, share) / 1e3);
        let cpu = elapsed.cpu.as_secs_f64() * 1e6 / samples_ns.len() as f64;
        let memory = self.memory_bytes >> 20;
        println!(
            "| {system} | {handlers} | {rate:.0} | {median:.1} | {p99:.1} | {cpu:.0} | {memory} |"
        );
    }
}

/// Returns the time for which the cores of this machine have been busy. Unlike the time of a
/// process, that covers servers and clients alike, and the kernel's work for their disks.
fn busy_time() -> Outcome<Duration> {
    let counters = fs::read_to_string("/proc/stat")?;
    let ticks = counters.split_whitespace().skip(1).take(7).map(str::parse::<u64>);
    let [user, nice, system, _idle, _iowait, interrupts, soft_interrupts] =
        ticks.collect::<Result<Vec<_>, _>>()?[..]
    else {
        return Err("/proc/stat has too few counters".into());
    };
    // Linux reports these in hundredths of a second.
    Ok(Duration::from_millis(10 * (user + nice + system + interrupts + soft_interrupts)))
}
