//! The signals and limits of a server's process, and the name of its machine.

use std::{
    io,
    sync::{Arc, atomic::AtomicBool},
    thread,
};

use quorate::internal::descriptors_max;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ},
    iterator::Signals,
};

/// Sets `stop` when the process is asked to stop, and calls `on_reload` when it is asked to reload
/// its configuration.
pub(crate) fn handle_signals(stop: &Arc<AtomicBool>, on_reload: fn()) -> io::Result<()> {
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(stop))?;
    }
    // SIGXFSZ would kill the process when a file reaches `ulimit -f`. With a handler, the write
    // only fails.
    signal_hook::flag::register(SIGXFSZ, Arc::default())?;
    let mut hangups = Signals::new([SIGHUP])?;
    let wait = move || {
        for _ in hangups.forever() {
            on_reload();
        }
    };
    thread::Builder::new().name("quorate-signals".into()).spawn(wait).map(drop)
}

/// Returns the limit of open files.
pub(crate) fn file_limit() -> usize {
    let limit = descriptors_max();
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Raises the soft limit of open files to the hard one. The soft limit is low by default only for
/// programs that use `select`, which this one does not.
pub(crate) fn raise_file_limit() {
    // There is no limit, or a sandbox would refuse `getrlimit`.
    if descriptors_max().is_none() {
        return;
    }
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && current.is_some_and(|current| current < OPEN_MAX) {
        let _ = set(Some(OPEN_MAX));
    }
}

pub(crate) fn host_name() -> String {
    quorate::internal::host_name()
}

/// The soft limit to fall back to. On macOS, the hard limit is usually infinite, but this is the
/// highest soft limit that is accepted.
const OPEN_MAX: u64 = 10_240;
