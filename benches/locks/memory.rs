//! The memory of a system's servers, from `/proc`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::Outcome;

/// Forgets the peak of this process, which earlier scenarios have raised.
pub(crate) fn reset_own_peak() -> Outcome {
    Ok(fs::write("/proc/self/clear_refs", "5")?)
}

/// Returns the peak resident memory of this process, in bytes.
pub(crate) fn own_peak() -> Outcome<u64> {
    bytes_in(Path::new("/proc/self/status"), "VmHWM:").ok_or_else(|| "no VmHWM".into())
}

/// Returns the mean of the peak resident memory of the servers whose arguments name `dir`.
pub(crate) fn mean_peak_of_servers(dir: &Path) -> Outcome<u64> {
    let dir = dir.to_string_lossy();
    let mut peaks = Vec::new();
    for process in processes()? {
        let arguments = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        if arguments.contains(&*dir) {
            peaks.extend(bytes_in(&process.join("status"), "VmHWM:"));
        }
    }
    let mean = peaks.iter().sum::<u64>().checked_div(peaks.len() as u64);
    mean.ok_or_else(|| format!("no process has {dir} among its arguments").into())
}

/// Returns the present memory of all processes that work in `dir`. Shared pages count once.
pub(crate) fn total_of_processes_in(dir: &Path) -> Outcome<u64> {
    let mut total = 0;
    for process in processes()? {
        if fs::read_link(process.join("cwd")).is_ok_and(|current| current.starts_with(dir)) {
            total += bytes_in(&process.join("smaps_rollup"), "Pss:").unwrap_or(0);
        }
    }
    Ok(total)
}

fn processes() -> Outcome<Vec<PathBuf>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().parse::<u32>().is_ok() {
            processes.push(entry.path());
        }
    }
    Ok(processes)
}

/// Returns the size that follows `label` in `file`, or `None` if its process has ended.
fn bytes_in(file: &Path, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let size = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(1024 * size.trim_end_matches("kB").trim().parse::<u64>().ok()?)
}
