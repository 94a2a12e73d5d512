//! The settings of the server's process: its output, its limit of open files, and its signals.

use std::{
    io,
    sync::{Arc, atomic::AtomicBool},
};

use crate::{
    console,
    platform::process::{file_limit, handle_signals, raise_file_limit},
};

/// Prepares the process for serving, and returns the flag that a request to stop sets.
pub(crate) fn prepare() -> io::Result<Arc<AtomicBool>> {
    raise_file_limit();
    let stop = Arc::new(AtomicBool::new(false));
    // A reader of the log that stalls must not block the member.
    console::detach()?;
    handle_signals(&stop, || {
        console::log("ignoring SIGHUP: restart the server to apply a new configuration");
    })?;
    Ok(stop)
}

/// Warns if the limit of open files allows fewer clients than the options do.
pub(super) fn check_file_limit(connections_max: usize) {
    let limit = file_limit();
    // The last quarter is reserved for the store and the connections between members.
    if limit / 4 * 3 < connections_max {
        console::log(format_args!(
            "warning: the limit of open files is {limit}, and clients may use at most three \
             quarters of it: for {connections_max} connections, raise it (`ulimit -n`, or \
             LimitNOFILE in systemd)"
        ));
    }
}
