//! Polling for a condition. Every function panics if the condition does not hold by [`DEADLINE`].

use std::{
    fmt::Display,
    panic, thread,
    time::{Duration, Instant},
};

/// The timeout for a condition. It is generous, because only a failing test reaches it.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A timeout or TTL that cannot expire while a test waits.
///
/// To show that the code does not wait for a timeout, set it to this, and wait for the result.
pub const NEVER: Duration = Duration::from_secs(900);

/// Waits until `condition` holds. `what` describes it in the panic message.
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(()));
}

/// Waits until `find` returns a value, and returns it.
#[track_caller]
pub fn until_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    poll(Duration::from_millis(5), || find().ok_or(what))
}

/// Repeats an expensive `attempt`, such as running a program, until it succeeds. The panic message
/// includes the last error.
#[track_caller]
pub fn until_ok<T, E: Display>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    poll(Duration::from_millis(50), || attempt().map_err(|error| format!("{what}: {error}")))
}

/// Runs a blocking `call` on another thread, and waits for its result.
#[track_caller]
pub fn until_returns<T: Send + 'static>(
    what: &str,
    call: impl FnOnce() -> T + Send + 'static,
) -> T {
    let thread = thread::spawn(call);
    until(what, || thread.is_finished());
    thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
}

#[track_caller]
fn poll<T, E: Display>(interval: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(what) => assert!(start.elapsed() < DEADLINE, "timed out waiting for: {what}"),
        }
        thread::sleep(interval);
    }
}
