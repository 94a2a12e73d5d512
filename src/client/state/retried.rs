//! The latest refusal after which the host retried a request, without reporting it to the caller.

use std::time::Duration;

use parking_lot::Mutex;

use crate::client::Error;

/// The latest retried refusal, with its time on the client's clock. Contenders and followers have
/// no timeout, so their callers see no error. The warnings about a call that makes no progress name
/// this refusal as the likely cause. No decision depends on it.
#[derive(Debug, Default)]
pub(crate) struct RetriedRefusal(Mutex<Option<(Duration, Error)>>);

impl RetriedRefusal {
    pub(crate) fn record(&self, error: Error, now: Duration) {
        *self.0.lock() = Some((now, error));
    }

    /// Returns the refusal, if it has occurred at or after `time`.
    pub(crate) fn since(&self, time: Duration) -> Option<Error> {
        let latest = self.0.lock();
        latest.as_ref().filter(|(at, _)| *at >= time).map(|(_, error)| error.clone())
    }
}
