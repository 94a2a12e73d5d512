//! The processes below this one, including those that have left their process group or session.

use std::{collections::HashMap, fs, path::Path, thread};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, kill_process, waitid, waitpid,
    },
};

use super::POLL_INTERVAL;

/// The descendants of this process that were started after [`track`](Self::track).
pub(super) struct Descendants {
    /// The children that already existed, and so do not belong to the user's command. A shell that
    /// has replaced itself with `quorate` can leave such children.
    unrelated: Vec<Pid>,
}

impl Descendants {
    /// Makes this process adopt its orphaned descendants. Returns `None` if the system cannot do
    /// that, or cannot list them.
    pub(super) fn track() -> Option<Self> {
        // The `/proc` of another PID namespace has other ids for the same processes.
        let own = fs::read_link("/proc/self").ok()?;
        let is_supported = own == Path::new(&std::process::id().to_string()) && adopt_orphans();
        if !is_supported {
            return None;
        }
        // Most processes have no child yet, and need not read the state of all others.
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let is_childless = matches!(waitid(WaitId::All, peek), Err(Errno::CHILD));
        let unrelated = if is_childless { None } else { children().remove(&getpid()) };
        Some(Self { unrelated: unrelated.unwrap_or_default() })
    }

    /// Lists the descendants, with parents before their children. Zombies are included.
    pub(super) fn list(&self) -> Vec<Pid> {
        let mut children = children();
        let mut found = children.remove(&getpid()).unwrap_or_default();
        found.retain(|pid| !self.unrelated.contains(pid));
        // This is a breadth-first search, with `found` as its queue.
        let mut next = 0;
        while let Some(parent) = found.get(next) {
            found.extend(children.remove(parent).unwrap_or_default());
            next += 1;
        }
        found
    }

    /// Kills and reaps all descendants, including those that are forked meanwhile.
    pub(super) fn kill(&self) {
        loop {
            let left = self.list();
            if left.is_empty() {
                return;
            }
            for pid in left {
                let _ = kill_process(pid, Signal::KILL);
                // A zombie stays in the list until it is reaped. Each becomes a child of this
                // process once its own parent is dead.
                let _ = waitpid(Some(pid), WaitOptions::NOHANG);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

#[cfg(target_os = "linux")]
fn adopt_orphans() -> bool {
    rustix::process::set_child_subreaper(Some(getpid())).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn adopt_orphans() -> bool {
    false
}

/// Returns the children of every process.
fn children() -> HashMap<Pid, Vec<Pid>> {
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    // Entries that cannot be read are skipped, and so are those that are not processes.
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(parse_pid) else { continue };
        // The process may have exited since the directory was read.
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        if let Some(parent) = parent_in(&String::from_utf8_lossy(&stat)) {
            children.entry(parent).or_default().push(pid);
        }
    }
    children
}

/// Parses the parent's id from `PID (NAME) STATE PARENT ...`. The name may contain any character.
fn parent_in(stat: &str) -> Option<Pid> {
    parse_pid(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?)
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse::<u32>().ok()?.try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_cannot_hide_its_parent() {
        // The name is `a) S 1 (b`, which imitates a parent 1. The real parent is 42.
        assert_eq!(parent_in("7 (a) S 1 (b) R 42 7 7 0"), Pid::from_raw(42));
        assert_eq!(parent_in("1 (init) S 0 1 1 0"), None);
        assert_eq!(parent_in(""), None);
    }
}
