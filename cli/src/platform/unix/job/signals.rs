//! The signals that the holder forwards to its job.

use std::{
    fs::{self, File},
    io,
    sync::Arc,
};

use rustix::process::Signal;
use signal_hook::iterator::{SignalsInfo, exfiltrator::WithRawSiginfo};

/// The handlers of the forwarded signals. They prevent the default action, which ends the process.
pub(crate) struct Signals {
    pending: SignalsInfo<WithRawSiginfo>,
    /// Whether SIGHUP means that the terminal was closed. Otherwise it requests a reload.
    has_terminal: bool,
    stopping: bool,
}

pub(super) struct Received {
    pub(super) signal: Signal,
    /// Whether a terminal has sent the signal to its whole foreground process group.
    pub(super) from_keyboard: bool,
}

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        // If SIGCHLD is inherited as ignored, the exit status of a child is discarded.
        signal_hook::flag::register(Signal::CHILD.as_raw(), Arc::default())?;
        // A handler would undo `nohup`: the job inherits only ignored signals.
        let ignored = ignored_signals();
        let others = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];
        let others = others.into_iter().filter(|it| ignored & (1 << (it.as_raw() - 1)) == 0);
        let handled = [Signal::TERM, Signal::INT].into_iter().chain(others).map(Signal::as_raw);
        let pending = SignalsInfo::new(handled)?;
        Ok(Self { pending, has_terminal: has_terminal(), stopping: false })
    }

    /// Returns whether a signal has asked this process to stop. Discards the pending signals, so it
    /// must not be called while a job runs.
    pub(crate) fn is_stopping(&mut self) -> bool {
        self.take();
        self.stopping
    }

    /// Returns the signals that have arrived since the last call.
    pub(super) fn take(&mut self) -> Vec<Received> {
        let mut received = Vec::new();
        for info in self.pending.pending() {
            let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
            self.stopping |= is_stop_request(signal) || signal == Signal::HUP && self.has_terminal;
            let from_keyboard =
                matches!(signal, Signal::INT | Signal::QUIT) && info.si_code == SI_KERNEL;
            received.push(Received { signal, from_keyboard });
        }
        received
    }
}

/// Returns whether the signal asks the whole job to stop. Any other is meant for the command alone.
pub(super) fn is_stop_request(signal: Signal) -> bool {
    matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT)
}

/// Returns whether this process has a controlling terminal.
pub(super) fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Returns the mask of the ignored signals, or 0 if the system does not report it.
fn ignored_signals() -> u128 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// The `si_code` of a signal that Linux itself has sent.
const SI_KERNEL: i32 = 0x80;
