//! The signals that the holder forwards to its job.

use std::{
    fs,
    io::{self, Read as _},
    os::unix::net::UnixStream,
    process::{self, Command, Stdio},
    thread,
};

use rustix::process::{Signal, WaitId, WaitIdOptions, waitid};

use super::{POLL_INTERVAL, suspension::Suspension, terminal};
use crate::console;

/// The handlers of the forwarded signals. They prevent the default action, which ends the process.
pub(super) struct Handlers {
    signals: signal_hook::iterator::Signals,
    /// The signals that were ignored when the process started, and have no handler.
    ignored: Vec<Signal>,
    /// Receives a byte for each SIGCHLD.
    child_events: UnixStream,
}

/// The signals of the holder.
pub(crate) struct Signals {
    pub(super) handlers: Handlers,
    /// The thread that handles Ctrl-Z and the other signals for job control.
    pub(super) suspension: Suspension,
    /// Whether SIGHUP means that the terminal was closed. Otherwise it asks the user's command to
    /// reload, and does not stop this process.
    has_terminal: bool,
    /// Whether any signal has asked this process to stop.
    stopping: bool,
    /// Whether SIGINT has arrived.
    interrupted: bool,
}

impl Handlers {
    pub(super) fn install() -> io::Result<Self> {
        // Without a handler, SIGCHLD may also be inherited as ignored, and the kernel then discards
        // the exit status of a child.
        let (child_events, writer) = UnixStream::pair()?;
        child_events.set_read_timeout(Some(POLL_INTERVAL))?;
        signal_hook::low_level::pipe::register(Signal::CHILD.as_raw(), writer)?;
        // A signal that is ignored, as under `nohup`, gets no handler. `exec` resets a handled
        // signal to its default action, so the job would no longer ignore it.
        let ignored = ignored_by_proc().unwrap_or_else(ignored_by_shell);
        let forwarded = FORWARDED.into_iter().map(|(signal, _)| signal);
        let handled = forwarded.filter(|signal| !ignored.contains(signal)).map(Signal::as_raw);
        let signals = signal_hook::iterator::Signals::new(handled)?;
        Ok(Self { signals, ignored, child_events })
    }

    /// Sleeps for about [`POLL_INTERVAL`], or until a child has exited.
    pub(super) fn pause(&self) {
        // The signal either interrupts this read or ends it with its byte.
        let read = (&self.child_events).read(&mut [0; 64]);
        let is_woken = !read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if is_woken && matches!(waitid(WaitId::All, peek), Ok(None)) {
            // A child has stopped. Others of its group, such as a nested `quorate lock`, may stop a
            // moment later, and would miss a SIGCONT that is sent at once.
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the signals that have arrived since the last call.
    pub(super) fn take(&mut self) -> Vec<Signal> {
        self.signals.pending().filter_map(Signal::from_named_raw).collect()
    }
}

impl Signals {
    /// Calls `prepare`, and then installs the handlers.
    ///
    /// The signals for job control are blocked before `prepare`, so that its threads inherit the
    /// mask. The handlers come after it, so that Ctrl-C still ends the process if `prepare` hangs.
    pub(crate) fn install<T>(prepare: impl FnOnce() -> T) -> io::Result<(Self, T)> {
        let suspension = Suspension::start()?;
        let prepared = prepare();
        let handlers = Handlers::install()?;
        let has_terminal = terminal::exists();
        Ok((
            Self { handlers, suspension, has_terminal, stopping: false, interrupted: false },
            prepared,
        ))
    }

    /// Returns whether a signal has asked this process to stop. Discards the pending signals, so it
    /// must not be called while a job runs.
    pub(crate) fn is_stopping(&mut self) -> bool {
        self.take();
        self.stopping
    }

    /// Returns whether SIGINT is among the signals that have asked this process to stop.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted
    }

    /// Ends this process with SIGINT, or returns if that signal cannot end it.
    ///
    /// After Ctrl-C, a shell stops its script only if the command has died of the signal. It takes
    /// any exit code, even 130, to mean that the command has handled it.
    pub(crate) fn raise_interrupt(&self) {
        // The first process of a container survives the signal, and `signal_hook` would then abort.
        if self.handlers.ignored.contains(&Signal::INT) || process::id() == 1 {
            return;
        }
        // Dropping a `FlushGuard` writes out the queued messages. The one in `main` will not be
        // dropped, because the signal ends the process.
        drop(console::FlushGuard);
        let _ = signal_hook::low_level::emulate_default_handler(Signal::INT.as_raw());
    }

    /// Returns the signals that have arrived since the last call.
    pub(super) fn take(&mut self) -> Vec<Signal> {
        let received = self.handlers.take();
        let stops = |signal: &Signal| {
            is_stop_request(*signal) || *signal == Signal::HUP && self.has_terminal
        };
        self.stopping |= received.iter().any(stops);
        self.interrupted |= received.contains(&Signal::INT);
        received
    }
}

/// Returns whether the signal asks the whole job to stop. Any other is forwarded to the command
/// alone. That includes SIGHUP, even on a terminal, where it also asks the holder to stop.
pub(super) fn is_stop_request(signal: Signal) -> bool {
    matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT)
}

/// Returns the forwarded signals that are ignored, if the system reports them. This needs no shell,
/// which a container may lack.
fn ignored_by_proc() -> Option<Vec<Signal>> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    // The mask is hexadecimal, and its lowest bit stands for signal 1.
    let mask = u128::from_str_radix(mask.trim(), 16).ok()?;
    let forwarded = FORWARDED.into_iter().map(|(signal, _)| signal);
    Some(forwarded.filter(|signal| mask & (1 << (signal.as_raw() - 1)) != 0).collect())
}

/// Returns the forwarded signals that are ignored. Reading a disposition needs unsafe code, but
/// POSIX lets no script trap a signal that was ignored when its shell started.
fn ignored_by_shell() -> Vec<Signal> {
    // The shell sends itself each signal, and prints the names of those that it could trap.
    const SCRIPT: &str = r#"for name; do trap "echo $name" $name; kill -s $name $$; done"#;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SCRIPT, "sh"]).args(FORWARDED.map(|(_, name)| name)).env_clear();
    let output = shell.stdin(Stdio::null()).stderr(Stdio::null()).output();
    let Some(output) = output.ok().filter(|output| output.status.success()) else {
        return Vec::new();
    };
    let trapped = String::from_utf8_lossy(&output.stdout);
    let ignored =
        FORWARDED.into_iter().filter(|(_, name)| !trapped.lines().any(|line| line == *name));
    ignored.map(|(signal, _)| signal).collect()
}

/// The signals that are forwarded unless they are ignored, with their names in a shell.
const FORWARDED: [(Signal, &str); 7] = [
    (Signal::TERM, "TERM"),
    (Signal::INT, "INT"),
    (Signal::HUP, "HUP"),
    (Signal::QUIT, "QUIT"),
    (Signal::USR1, "USR1"),
    (Signal::USR2, "USR2"),
    (Signal::ALARM, "ALRM"),
];
