//! The processes of a job, as its supervisor sees them.

use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitOptions, getpgid, kill_process, kill_process_group,
        test_kill_process_group, wait,
    },
};

use super::{Descendants, terminal::Terminal};

pub(super) struct Processes {
    /// The id of the command, and of its process group.
    pid: Pid,
    descendants: Option<Descendants>,
    pub(super) terminal: Option<Terminal>,
    /// The exit status of the command, once it has been reaped.
    status: Option<ExitStatus>,
    /// The signal that has stopped a child since the supervisor last asked.
    stopped_by: Option<Signal>,
}

impl Processes {
    pub(super) fn new(pid: Pid, descendants: Option<Descendants>) -> Self {
        Self { pid, descendants, terminal: Terminal::of_job(pid), status: None, stopped_by: None }
    }

    pub(super) fn is_command_running(&self) -> bool {
        self.status.is_none()
    }

    pub(super) fn take_stop(&mut self) -> Option<Signal> {
        self.stopped_by.take()
    }

    /// Reaps the children that have exited. Returns the command's status if no process is left.
    pub(super) fn reap(&mut self) -> Option<ExitStatus> {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                // An adopted process may reuse the command's id.
                Ok(Some((pid, status))) if pid == self.pid && self.status.is_none() => {
                    if let Some(signal) = status.stopping_signal() {
                        self.stopped_by = Signal::from_named_raw(signal);
                        continue;
                    }
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                    self.terminal.iter_mut().for_each(Terminal::take_back);
                }
                Ok(Some(_)) => {}
                Err(Errno::CHILD) => break,
                Ok(None) | Err(_) => return None,
            }
        }
        // Orphans that this process has not adopted can be found only through their group.
        let has_orphans = self.descendants.is_none() && test_kill_process_group(self.pid).is_ok();
        self.status.filter(|_| !has_orphans)
    }

    pub(super) fn signal_command(&self, signal: Signal) {
        if self.status.is_none() {
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Sends a signal for job control to the command's group, as a terminal would.
    pub(super) fn signal_group(&self, signal: Signal) {
        if self.status.is_none() {
            self.outside_of_job(|| {
                let _ = kill_process_group(self.pid, signal);
            });
        }
    }

    /// Sends the signals to every process. One that has exited or is not ours is skipped.
    pub(super) fn signal_all(&self, signals: &[Signal]) {
        let listed = self.descendants.as_ref().map(Descendants::list);
        self.outside_of_job(|| {
            // A process that keeps forking is faster than the listing, but cannot escape its group.
            if signals.contains(&Signal::KILL) {
                kill_group_of_job(self.pid, listed.as_deref().unwrap_or_default());
            }
            for &signal in signals {
                match &listed {
                    Some(pids) => pids.iter().for_each(|&pid| {
                        let _ = kill_process(pid, signal);
                    }),
                    None => {
                        let _ = kill_process_group(self.pid, signal);
                    }
                }
            }
        });
    }

    fn outside_of_job(&self, signal: impl FnOnce()) {
        match &self.terminal {
            Some(terminal) => terminal.outside_of_job(signal),
            None => signal(),
        }
    }
}

/// Kills `group` if a process of `job` is in it. Otherwise its id may belong to an unrelated group.
fn kill_group_of_job(group: Pid, job: &[Pid]) {
    if job.iter().any(|&pid| getpgid(Some(pid)) == Ok(group)) {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;

    use super::*;

    #[test]
    fn a_group_is_killed_only_while_the_job_has_a_process_in_it() {
        for (is_in_job, cause) in [(true, Signal::KILL), (false, Signal::TERM)] {
            let mut child =
                std::process::Command::new("sleep").arg("60").process_group(0).spawn().unwrap();
            let group = Pid::from_child(&child);
            kill_group_of_job(group, &[if is_in_job { group } else { rustix::process::getpid() }]);
            let _ = kill_process(group, Signal::TERM);
            assert_eq!(child.wait().unwrap().signal(), Some(cause.as_raw()));
        }
    }
}
