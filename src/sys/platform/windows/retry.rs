//! Waiting for a file or a port that Windows has not released yet.

use std::{
    io, thread,
    time::{Duration, Instant},
};

/// Repeats `operation` for up to `timeout`, while it fails with a transient error.
pub(super) fn retry<T>(
    timeout: Duration,
    is_transient: impl Fn(&io::Error) -> bool,
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let start = Instant::now();
    let mut delay = DELAY_MIN;
    loop {
        match operation() {
            Err(error) if is_transient(&error) && start.elapsed() < timeout => thread::sleep(delay),
            result => return result,
        }
        delay = (delay * 2).min(DELAY_MAX);
    }
}

/// The first delay between attempts, which doubles up to [`DELAY_MAX`]. Most files are released
/// within milliseconds.
const DELAY_MIN: Duration = Duration::from_millis(1);
const DELAY_MAX: Duration = Duration::from_millis(50);
