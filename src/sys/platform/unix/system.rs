//! The clock, the limits of the process, and the names of the machine.

use std::{env, ffi::CStr, fs, io, time::Duration};

use rustix::{
    system::{Uname, uname},
    time::{ClockId, clock_gettime},
};

/// Reads a monotonic clock that also advances while the machine sleeps
/// (docs/design/platforms.md, "Clocks").
pub(crate) fn monotonic() -> Duration {
    let time = clock_gettime(CLOCK);
    let seconds = Duration::from_secs(u64::try_from(time.tv_sec).unwrap_or(0));
    seconds + Duration::from_nanos(u64::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the process's current limit of open files, if it has one and may read it.
#[cfg(any(feature = "tcp", feature = "zookeeper"))]
pub(crate) fn descriptors_max() -> Option<u64> {
    // rustix assumes that `getrlimit` cannot fail, but a sandbox may refuse its system call. The
    // same call for a process that cannot exist shows that, and has no effect.
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Pid, Resource, Rlimit, prlimit};
        static IS_ALLOWED: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
            let limit = Rlimit { current: None, maximum: None };
            prlimit(Pid::from_raw(i32::MAX), Resource::Nofile, limit)
                .is_err_and(|error| error == rustix::io::Errno::SRCH)
        });
        if !*IS_ALLOWED {
            return None;
        }
    }
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// Returns the number of the process's open files, if the system reports it.
pub(crate) fn descriptors_open() -> Option<u64> {
    let listed = || fs::read_dir(DESCRIPTORS).ok().map(|entries| entries.count() as u64);
    if cfg!(target_vendor = "apple") {
        return listed();
    }
    // Since Linux 6.2, the size of the directory is the number of descriptors. Older kernels report
    // 0.
    match fs::metadata(DESCRIPTORS).map_or(0, |metadata| metadata.len()) {
        0 => listed(),
        reported => Some(reported),
    }
}

/// Returns the id that the kernel has chosen at its start. Fails unless [`HAS_BOOT_ID`].
pub(crate) fn boot_id() -> io::Result<Vec<u8>> {
    if !HAS_BOOT_ID {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has a boot id"));
    }
    fs::read("/proc/sys/kernel/random/boot_id")
}

/// Returns the name of this machine or container.
pub(crate) fn host_name() -> String {
    kernel_name("hostname", Uname::nodename)
}

pub(crate) fn os_name() -> String {
    kernel_name("ostype", Uname::sysname)
}

/// Returns the version of the operating system, or an empty string if it is unknown.
pub(crate) fn os_version() -> String {
    kernel_name("osrelease", Uname::release)
}

/// Returns the name of the user from the environment, or an empty string.
pub(crate) fn user_name() -> String {
    env::var("USER").unwrap_or_default()
}

pub(crate) fn user_home() -> String {
    env::var("HOME").unwrap_or_default()
}

/// Reads a field of `uname`. Its `file` is preferred where it exists, because rustix assumes that
/// the system call cannot fail, but a sandbox may refuse it.
fn kernel_name(file: &str, field: fn(&Uname) -> &CStr) -> String {
    match fs::read_to_string(format!("/proc/sys/kernel/{file}")) {
        Ok(name) => name.trim_end().to_owned(),
        Err(_) => field(&uname()).to_string_lossy().into_owned(),
    }
}

/// Whether the kernel has an id that changes with every start of the machine.
pub(crate) const HAS_BOOT_ID: bool = cfg!(any(target_os = "linux", target_os = "android"));
/// Whether other threads still run during the thread-local destructors of the main thread. Only
/// then can the exit hook of remote clients, which is such a destructor, wait for their threads.
pub(crate) const THREADS_RUN_AT_EXIT: bool = true;

/// The directory that has an entry for each open file of this process.
const DESCRIPTORS: &str = if cfg!(target_vendor = "apple") { "/dev/fd" } else { "/proc/self/fd" };
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
/// On Apple's systems this clock counts sleep, unlike that of `Instant`.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;
