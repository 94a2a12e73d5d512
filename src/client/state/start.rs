//! The start of a member with an anchor, which can take longer than the request timeout
//! (docs/design/anchor.md, "The start of a process").
//!
//! An application that exits on its first timeout would be restarted before any founding could
//! complete. The timeouts of early calls therefore count only from the end of the time that a start
//! may take.

use std::time::Duration;

use parking_lot::Mutex;

use crate::client::Error;

/// The progress of a member's start. The default is that of a member that has started long ago.
#[derive(Debug, Default)]
pub(crate) struct StartProgress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The time at which the start has ended, on the client's clock. Until then, it is the time by
    /// which the start should end.
    ends_at: Duration,
    /// A description of the cause of the wait, for errors and warnings. `None` once the start has
    /// ended.
    waits_for: Option<String>,
}

impl StartProgress {
    /// Records that the member is starting, and should have finished at `ends_at`.
    #[cfg(feature = "tcp")]
    pub(crate) fn set_waiting(&self, ends_at: Duration, reason: String) {
        *self.0.lock() = State { ends_at, waits_for: Some(reason) };
    }

    /// Records that the start has ended.
    #[cfg(feature = "tcp")]
    pub(crate) fn finish(&self, now: Duration) {
        *self.0.lock() = State { ends_at: now, waits_for: None };
    }

    /// Returns the time from which a wait that has begun at `since` counts as a delay.
    pub(crate) fn counts_from(&self, since: Duration) -> Duration {
        since.max(self.0.lock().ends_at)
    }

    /// Returns the time before which a call must have arrived in order to have timed out by `now`.
    pub(crate) fn cutoff(&self, timeout: Duration, now: Duration) -> Duration {
        let cutoff = now.saturating_sub(timeout);
        // No call times out until `timeout` after `ends_at`, the actual or expected end of the
        // start.
        if cutoff < self.0.lock().ends_at { Duration::ZERO } else { cutoff }
    }

    /// Returns the error of a call that has timed out without any effect. That is `usual`, unless
    /// the member has yet to start.
    pub(crate) fn timeout_error(&self, usual: impl Into<Error>) -> Error {
        match self.waits_for() {
            Some(why) => Error::NotStarted { why },
            None => usual.into(),
        }
    }

    /// Returns the reason why the member is still starting, or `None` if it has started.
    pub(crate) fn waits_for(&self) -> Option<String> {
        self.0.lock().waits_for.clone()
    }
}
