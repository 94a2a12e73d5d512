//! Clocks and timers that are virtual in a simulation.

use std::time::{Duration, SystemTime};

use super::{Operation, Service};
use crate::client::Error;

/// # Time
impl Service {
    /// Waits until `duration` has passed since this call. It needs no runtime, and uses virtual
    /// time in a simulation.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Closed`] if the member stops first, because the timer runs on its host.
    pub fn sleep(&self, duration: Duration) -> Operation<'static, ()> {
        let client = self.client().clone();
        let sleep = client.sleep(duration);
        Operation::new(self.client(), async move {
            sleep.await;
            // The sleep also ends when the host stops.
            if client.is_stopped() { Err(Error::stopped_without_effect()) } else { Ok(()) }
        })
    }

    /// Returns the monotonic time since an arbitrary start. Lease deadlines use the same clock.
    pub fn now(&self) -> Duration {
        self.client().now()
    }

    /// Returns the wall-clock time of this machine, or of the simulated one.
    pub fn system_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.client().shared().clock.wall()
    }
}
