//! The cost of a member at rest, as the mean of three in this process. Needs Linux.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::{cpu::cpu_of, resident::resident_bytes};
use quorate::Member;

use crate::{Outcome, systems::ready_members};

pub(crate) fn measure(dir: &Path, window: Duration) -> Outcome {
    let members = ready_members(dir)?;
    println!("| idle member | % of a core | MiB | commits per second | MB written per day |");
    println!("|---|---|---|---|---|");
    let start = Instant::now();
    while members[0].client().status().wait()?.sessions > 0 {
        if start.elapsed() > CLOSING_MAX {
            return Err(format!("unused sessions are still open after {CLOSING_MAX:?}").into());
        }
        thread::sleep(Duration::from_millis(500));
    }
    // The members compare their states once more, up to 10 s after the last change.
    thread::sleep(Duration::from_secs(10));
    print_row("nothing is held", &members, window)?;
    let _held = members[0].lock("/held").acquire().wait()?;
    print_row("a lock is held", &members, window)?;
    println!();
    Ok(())
}

fn print_row(state: &str, members: &[Member], window: Duration) -> Outcome {
    // The writes that have led to this state must not count.
    thread::sleep(Duration::from_secs(2));
    let applied = || members[0].client().status().wait().map(|status| status.applied);
    let applied_before = applied()?;
    let written_before = written_bytes()?;
    let cpu_before = cpu_of("");
    thread::sleep(window);

    let count = members.len() as f64;
    let seconds = window.as_secs_f64();
    let cpu = 100.0 * cpu_of("").saturating_sub(cpu_before).as_secs_f64() / seconds / count;
    let resident = resident_bytes().map_err(|error| error.to_string())?;
    let memory = resident as f64 / f64::from(1 << 20) / count;
    let commits = (applied()? - applied_before) as f64 / seconds;
    let written = (written_bytes()? - written_before) as f64 / 1e6 / seconds * 86_400.0 / count;
    println!("| {state} | {cpu:.2} | {memory:.1} | {commits:.1} | {written:.0} |");
    Ok(())
}

/// Returns the bytes that this process has sent to its disks.
fn written_bytes() -> Outcome<u64> {
    let counters = fs::read_to_string("/proc/self/io")?;
    let bytes = counters.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(bytes.ok_or("/proc/self/io has no write_bytes")?.parse()?)
}

const CLOSING_MAX: Duration = Duration::from_secs(60);
