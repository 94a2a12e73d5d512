//! The console events of a server's process, and the name of its machine.

use std::{
    io,
    sync::{Arc, atomic::AtomicBool},
};

use signal_hook::consts::{SIGBREAK, SIGINT};

/// Ctrl+C and Ctrl+Break stop the server. Windows has no request to reload.
pub(crate) fn handle_signals(stop: &Arc<AtomicBool>, _on_reload: fn()) -> io::Result<()> {
    for signal in [SIGINT, SIGBREAK] {
        signal_hook::flag::register(signal, Arc::clone(stop))?;
    }
    Ok(())
}

pub(crate) fn file_limit() -> usize {
    usize::MAX
}

pub(crate) fn raise_file_limit() {}

pub(crate) fn host_name() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}
