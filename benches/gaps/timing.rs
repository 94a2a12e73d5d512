//! The timing of calls, in milliseconds.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::measure::median;

use crate::Outcome;

/// Returns the time of one call.
pub(crate) fn once(call: impl FnOnce() -> Outcome) -> Outcome<f64> {
    let start = Instant::now();
    call()?;
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

/// Repeats a call for `window`, and at least three times. Returns its median time.
pub(crate) fn repeated(window: Duration, mut call: impl FnMut() -> Outcome) -> Outcome<f64> {
    let start = Instant::now();
    let mut times = Vec::new();
    while times.len() < 3 || start.elapsed() < window {
        times.push(once(&mut call)?);
    }
    Ok(median(&times))
}

/// Runs `work` while each of `threads` threads repeats `call`, which gets the number of its thread.
/// Returns the result of `work`, and the time of the slowest call.
pub(crate) fn beside<T>(
    threads: usize,
    call: impl Fn(usize) -> Outcome + Sync,
    work: impl FnOnce() -> Outcome<T>,
) -> Outcome<(T, f64)> {
    let is_done = AtomicBool::new(false);
    let repeat = |number| -> Result<f64, String> {
        let mut slowest = 0.0_f64;
        loop {
            slowest = slowest.max(once(|| call(number)).map_err(|error| error.to_string())?);
            if is_done.load(Relaxed) {
                return Ok(slowest);
            }
        }
    };
    thread::scope(|scope| {
        let callers: Vec<_> =
            (0..threads).map(|number| scope.spawn(move || repeat(number))).collect();
        let result = work();
        is_done.store(true, Relaxed);
        let mut slowest = 0.0_f64;
        for caller in callers {
            slowest = slowest.max(caller.join().map_err(|_| "a caller has panicked")??);
        }
        Ok((result?, slowest))
    })
}
