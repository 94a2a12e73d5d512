//! Ctrl-Z and the other signals for job control, which must stop the job together with the holder.
//!
//! These signals are blocked, and a thread waits for them. A handler could stop the holder only
//! with SIGSTOP, which takes effect even where no shell would ever continue the process. The
//! supervisor inherits the mask, and so never stops.

use std::{
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use nix::sys::signal::{SigSet, Signal, raise};

use super::{
    POLL_INTERVAL,
    channel::{Message, Sender},
};

/// The holder's handle to the thread.
#[derive(Clone, Default)]
pub(super) struct Suspension {
    /// The channel to the supervisor, while a job runs.
    job: Arc<Mutex<Option<Sender>>>,
}

impl Suspension {
    /// Starts the thread. No other thread may exist yet, because it would lack the mask.
    pub(super) fn start() -> io::Result<Self> {
        block()?;
        let continued = Arc::new(AtomicBool::new(false));
        signal_hook::flag::register(Signal::SIGCONT as i32, Arc::clone(&continued))?;
        let suspension = Self::default();
        let own = suspension.clone();
        let run = move || {
            while let Ok(signal) = signals().wait() {
                own.handle(signal, &continued);
            }
        };
        thread::Builder::new().name("quorate-suspension".into()).spawn(run)?;
        Ok(suspension)
    }

    pub(super) fn set_job(&self, job: Option<Sender>) {
        *self.job.lock().unwrap_or_else(PoisonError::into_inner) = job;
    }

    /// Stops the job and this process, and continues the job afterwards. The handler of SIGCONT
    /// sets `continued`.
    fn handle(&self, signal: Signal, continued: &AtomicBool) {
        // SIGTTIN or SIGTTOU: a process of the holder's group has used the terminal from the
        // background. The cause may be that the job has borrowed the terminal, so the holder does
        // not stop, but asks the supervisor to give the terminal back.
        if signal != Signal::SIGTSTP && self.send(Message::TerminalWanted) {
            return;
        }
        self.send(Message::Suspend);
        continued.store(false, Ordering::Release);
        let only = SigSet::from(signal);
        // Raising the unblocked signal stops the process, until a shell continues it. The kernel
        // discards the signal if the process group is orphaned, which means that it has no shell.
        let _ = only.thread_unblock().and_then(|()| raise(signal));
        let _ = only.thread_block();
        if !continued.load(Ordering::Acquire) {
            // The handler of SIGCONT may be running on another thread, and not have set the flag
            // yet. If the flag stays unset, the kernel has discarded the stop.
            thread::sleep(POLL_INTERVAL);
        }
        self.send(Message::Resume { has_stopped: continued.load(Ordering::Acquire) });
    }

    /// Sends a message to the supervisor. Returns `false` if no job runs, or the send fails.
    fn send(&self, message: Message) -> bool {
        let job = self.job.lock().unwrap_or_else(PoisonError::into_inner);
        job.as_ref().is_some_and(|sender| sender.send(message).is_ok())
    }
}

/// Blocks the signals for job control in this thread, and in those that it starts.
pub(super) fn block() -> io::Result<()> {
    Ok(signals().thread_block()?)
}

/// Undoes [`block`], which a program would otherwise inherit.
pub(super) fn unblock() -> io::Result<()> {
    Ok(signals().thread_unblock()?)
}

fn signals() -> SigSet {
    [Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU].into_iter().collect()
}
