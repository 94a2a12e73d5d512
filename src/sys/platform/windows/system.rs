//! The clock, the limits of the process, and the names of the machine.
//!
//! The items of the same name in `unix/system.rs` document what each must do.

use std::{
    env, io,
    sync::LazyLock,
    time::{Duration, Instant},
};

/// Returns the time since the first call. `Instant` reads `QueryPerformanceCounter`, which counts
/// sleep.
pub(crate) fn monotonic() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Windows has no limit of open files.
pub(crate) fn descriptors_max() -> Option<u64> {
    None
}

pub(crate) fn descriptors_open() -> Option<u64> {
    None
}

pub(crate) fn boot_id() -> io::Result<Vec<u8>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has a boot id"))
}

pub(crate) fn host_name() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}

pub(crate) fn os_name() -> String {
    "Windows".to_owned()
}

pub(crate) fn os_version() -> String {
    String::new()
}

pub(crate) fn user_name() -> String {
    env::var("USERNAME").unwrap_or_default()
}

pub(crate) fn user_home() -> String {
    env::var("USERPROFILE").unwrap_or_default()
}

pub(crate) const HAS_BOOT_ID: bool = false;
/// Windows ends all other threads before it runs the thread-local destructors of the main thread.
pub(crate) const THREADS_RUN_AT_EXIT: bool = false;
