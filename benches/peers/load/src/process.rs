//! The resources that this process uses, as Linux reports them.

use std::{fs, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::sleep;

/// Prints the memory and the CPU time of the idle cluster.
pub(crate) async fn at_rest() {
    sleep(crate::WARM_UP).await;
    let before = cpu_time();
    sleep(crate::phase_time()).await;
    let percent = 100.0 * (cpu_time() - before).div_duration_f64(crate::phase_time());
    let status = fs::read_to_string("/proc/self/status").expect("this is Linux");
    let mib = field(&status, "VmRSS:") / 1024.0;
    println!(r#"{{"phase": "rest", "mib": {mib:.1}, "cpu_percent": {percent:.3}}}"#);
}

pub(crate) fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).expect("it is not negative")
}

/// Returns the number of times that the threads have gone to sleep. Each needs a wakeup.
pub(crate) fn sleeps() -> f64 {
    let threads = fs::read_dir("/proc/self/task").expect("this is Linux");
    // A thread may end before its file is read.
    let statuses =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    statuses.map(|status| field(&status, "voluntary_ctxt_switches:")).sum()
}

/// Returns the number of allocations, or 0 without the feature `allocations`.
pub(crate) fn allocations() -> usize {
    #[cfg(feature = "allocations")]
    {
        use stats_alloc::StatsAlloc;
        #[global_allocator]
        static ALLOCATOR: StatsAlloc<std::alloc::System> = StatsAlloc::system();
        ALLOCATOR.stats().allocations + ALLOCATOR.stats().reallocations
    }
    #[cfg(not(feature = "allocations"))]
    0
}

/// Returns the first number in the first line that starts with `label`.
fn field(text: &str, label: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.expect("the kernel reports this field")
}
