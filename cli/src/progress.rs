//! Progress reports for steps that can take long.

use std::{
    io::{self, IsTerminal as _},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use crate::print;

/// Runs `work`. While it runs, prints `describe()` and the elapsed time to standard error at
/// intervals. Work that is quick prints nothing.
pub(crate) fn report<T>(describe: impl Fn() -> String + Sync, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let tick = || print::note(format_args!("{} ({} s)", describe(), start.elapsed().as_secs()));
    run_with_ticks(INTERVAL, &tick, work)
}

/// Like [`report`], but prints nothing unless standard error is a terminal.
pub(crate) fn report_on_terminal<T>(
    describe: impl Fn() -> String + Sync,
    work: impl FnOnce() -> T,
) -> T {
    if io::stderr().is_terminal() { report(describe, work) } else { work() }
}

fn run_with_ticks<T>(interval: Duration, tick: &(dyn Fn() + Sync), work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        // Nothing is ever sent. `_running` is dropped when `work` returns or panics, which ends the
        // other thread at once.
        let (_running, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        work()
    })
}

const INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn only_long_work_is_reported() {
        let ticks = AtomicU32::new(0);
        let tick = || {
            ticks.fetch_add(1, Ordering::Relaxed);
        };
        assert_eq!(run_with_ticks(testkit::wait::DEADLINE, &tick, || 7), 7);
        assert_eq!(ticks.load(Ordering::Relaxed), 0);
        run_with_ticks(Duration::from_millis(1), &tick, || {
            testkit::wait::until("two reports", || ticks.load(Ordering::Relaxed) >= 2);
        });
    }
}
