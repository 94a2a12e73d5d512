//! The settings of the server's process: its output, its limit of open files, and its signals.

use std::{
    io,
    sync::{Arc, atomic::AtomicBool},
    thread,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ},
    iterator::Signals,
};

use crate::console;

/// Prepares the process for serving, and returns the flag that SIGTERM and SIGINT set.
pub(crate) fn prepare() -> io::Result<Arc<AtomicBool>> {
    raise_file_limit();
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    // With a handler, a write to a log that has reached `ulimit -f` only fails.
    signal_hook::flag::register(SIGXFSZ, Arc::default())?;
    let mut hangups = Signals::new([SIGHUP])?;
    console::detach()?;
    thread::Builder::new().name("quorate-signals".into()).spawn(move || {
        for _ in hangups.forever() {
            console::log("ignoring SIGHUP: restart the server to apply a new configuration");
        }
    })?;
    Ok(stop)
}

/// Returns the limit of open files.
pub(crate) fn file_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Warns if the limit of open files allows fewer clients than the options do.
pub(super) fn check_file_limit(connections_max: usize) {
    let limit = file_limit();
    if limit / 4 * 3 < connections_max {
        console::log(format_args!(
            "warning: the limit of open files is {limit}, and clients may use at most three \
             quarters of it: for {connections_max} connections, raise it (`ulimit -n`, or \
             LimitNOFILE in systemd)"
        ));
    }
}

/// Raises the soft limit to the hard one. The soft limit is low only for the sake of `select`.
fn raise_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && current.is_some_and(|current| current < OPEN_MAX) {
        let _ = set(Some(OPEN_MAX));
    }
}

/// The soft limit that macOS accepts, whose hard limit is usually infinite.
const OPEN_MAX: u64 = 10_240;
