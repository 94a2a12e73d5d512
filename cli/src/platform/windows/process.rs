//! The console events of a server's process, and the name of its machine.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Ctrl+C and Ctrl+Break stop the server. Windows has no request to reload.
pub(crate) fn handle_signals(stop: &Arc<AtomicBool>, _on_reload: fn()) -> io::Result<()> {
    let stop = Arc::clone(stop);
    ctrlc::set_handler(move || stop.store(true, Ordering::Release)).map_err(io::Error::other)
}

/// Windows has no limit on open files that a server could reach or raise.
pub(crate) fn file_limit() -> usize {
    usize::MAX
}

pub(crate) fn raise_file_limit() {}

pub(crate) fn host_name() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}
