//! Measures the write latency of a large cluster while it writes snapshots and gains a member.

use std::{
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use fixtures::{bench::measure::percentile, cluster::Founders};
use quorate::client::{Completion, Session};

use crate::{Outcome, TTL, any_paths, create, is_writing_snapshot, members::leader, pipeline};

/// Prints the latency in each phase. Fails if a phase misses the target.
pub(crate) fn pauses(dir: &Path, znodes: usize) -> Outcome {
    let founders = Founders::new("bench", 3, dir).with_default_timeouts();
    let members = founders.start(|builder| builder);
    let client = members[leader(&members)?].client();
    create(client, 0..znodes, VALUE)?;
    let session = client.open_session(TTL).wait()?;
    let mut writes = any_paths(znodes).map(|path| session.set(&path, VALUE, None));
    // A snapshot that has already begun may not contain all znodes.
    while is_writing_snapshot(dir)? {
        thread::sleep(POLL_INTERVAL);
    }
    while !is_writing_snapshot(dir)? {
        pipeline(writes.by_ref().take(2_000), drop)?;
    }
    let snapshot = Phase::measure(&session, znodes, || Ok(is_writing_snapshot(dir)?))?;

    // A stall of the machine would raise the baseline, so the best of several samples counts.
    let sample = |_| Phase::measure(&session, znodes, || Ok(false));
    let samples = (0..BASELINE_SAMPLES).map(sample).collect::<Outcome<Vec<_>>>()?;
    let undisturbed = samples.into_iter().min_by(|a, b| a.p999.total_cmp(&b.p999));
    let undisturbed = undisturbed.ok_or("no sample was taken")?;

    let mut learner = None;
    let catch_up = Phase::measure(&session, znodes, || {
        let learner = match &learner {
            Some(learner) => learner,
            None => learner.insert(founders.learner("learner").start()?),
        };
        Ok(learner.health().ready.is_err())
    })?;

    let head = ["seconds", "p50 us", "p99 us", "p99.9 us", "max us", "ratio"];
    println!("{:<12}{}", "phase", head.map(|it| format!("{it:>10}")).concat());
    let phases = [("undisturbed", &undisturbed), ("snapshot", &snapshot), ("catch-up", &catch_up)];
    let mut missed = Vec::new();
    for (name, Phase { time, p50, p99, p999, max }) in phases {
        let ratio = p999 / undisturbed.p999;
        let cells = [time.as_secs_f64(), *p50, *p99, *p999, *max].map(|it| format!("{it:>10.0}"));
        println!("{name:<12}{}{ratio:>10.2}", cells.concat());
        missed.extend((ratio > RATIO_MAX).then_some(name));
    }
    match missed[..] {
        [] => Ok(()),
        _ => Err(format!("p99.9 exceeds {RATIO_MAX} times the undisturbed one: {missed:?}").into()),
    }
}

/// The duration of a phase, and its latencies in microseconds.
struct Phase {
    time: Duration,
    p50: f64,
    p99: f64,
    p999: f64,
    max: f64,
}

impl Phase {
    /// Writes at a constant rate while `lasts` holds, and for [`CLEAN_UP`] after that.
    ///
    /// Writes do not wait for each other, and their latency counts from the time at which they were
    /// due. A pause therefore affects as many samples as it would affect requests of users.
    fn measure(
        session: &Session,
        znodes: usize,
        mut lasts: impl FnMut() -> Outcome<bool>,
    ) -> Outcome<Self> {
        let began = Instant::now();
        let mut latencies = thread::scope(|scope| -> Outcome<_> {
            let (running, stopped) = mpsc::channel::<()>();
            let (sent, in_flight) = mpsc::channel();
            scope.spawn(move || {
                let mut paths = any_paths(znodes);
                let mut due = began;
                while stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
                    for path in paths.by_ref().take(WRITES_PER_BATCH) {
                        // The receiver ends early only with an error, which it reports.
                        let _ = sent.send((due, session.set(&path, VALUE, None)));
                    }
                    due += BATCH_INTERVAL;
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                }
            });
            let collector = scope.spawn(move || {
                let latency = |(due, write): (Instant, Completion<_>)| {
                    write.wait().map(|_| due.elapsed().as_nanos() as u64)
                };
                in_flight.into_iter().map(latency).collect::<Result<Vec<_>, _>>()
            });
            while lasts()? {
                thread::sleep(POLL_INTERVAL);
            }
            thread::sleep(CLEAN_UP);
            drop(running);
            Ok(collector.join().map_err(|_| "the collector panicked")??)
        })?;
        let [p50, p99, p999, max] =
            [0.5, 0.99, 0.999, 1.0].map(|share| percentile(&mut latencies, share));
        Ok(Self { time: began.elapsed(), p50, p99, p999, max })
    }
}

const VALUE: &[u8] = &[7; 64];
/// 5,000 writes per second.
const WRITES_PER_BATCH: usize = 5;
const BATCH_INTERVAL: Duration = Duration::from_millis(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which a finished snapshot is verified, and the files that it replaces are removed.
const CLEAN_UP: Duration = Duration::from_secs(5);
const BASELINE_SAMPLES: usize = 3;
const RATIO_MAX: f64 = 3.0;
