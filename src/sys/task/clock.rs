//! The clock by which handles decide whether a lease is still held.

use std::{fmt, sync::Arc, time::Duration};

/// The monotonic clock that the handles use. The node's ticks use the same clock.
#[derive(Clone)]
pub struct Clock {
    read: Arc<dyn Fn() -> Duration + Send + Sync>,
    /// Returns the total length of the pauses that were detected after a given time.
    pub(super) paused_since: Arc<dyn Fn(Duration) -> Duration + Send + Sync>,
    /// Returns the time since the Unix epoch. Without it, the monotonic time is used.
    wall: Option<Arc<dyn Fn() -> Duration + Send + Sync>>,
}

/// The detected pauses of the machine: the times for which it stood still while its monotonic clock
/// did too, as when a virtual machine is suspended. The cluster's time goes on meanwhile, so a
/// pause shortens every lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pauses {
    /// Newest first. The last entry also includes all older pauses.
    last: [Pause; PAUSES_MAX],
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    /// The monotonic time at which the pause was detected.
    seen_at: Duration,
    length: Duration,
}

impl Pauses {
    pub(crate) const NONE: Self =
        Self { last: [Pause { seen_at: Duration::ZERO, length: Duration::ZERO }; PAUSES_MAX] };

    /// Records a pause.
    pub(crate) fn add(&mut self, seen_at: Duration, length: Duration) {
        // The oldest pause is merged into the next. It then counts as more recent than it was,
        // which can only shorten a lease.
        let [.., newer, oldest] = &mut self.last;
        newer.length = newer.length.saturating_add(oldest.length);
        self.last.rotate_right(1);
        self.last[0] = Pause { seen_at, length };
    }

    /// Returns the total length of the pauses that were detected after `moment`.
    pub(crate) fn since(&self, moment: Duration) -> Duration {
        let later = self.last.iter().filter(|pause| pause.seen_at > moment);
        later.fold(Duration::ZERO, |sum, pause| sum.saturating_add(pause.length))
    }
}

/// The number of pauses that are tracked separately. A lease rarely spans more.
const PAUSES_MAX: usize = 8;

impl Clock {
    /// Creates a clock from a function. The time must never go backwards, and may run fast but not
    /// slow. With a slow clock, a handle would rely on a lease that has expired. A clock that
    /// stands still, like the one below, is therefore only for tests.
    ///
    /// ```
    /// use std::time::Duration;
    /// let stopped = quorate::client::Clock::new(|| Duration::from_secs(7));
    /// assert_eq!(stopped.now(), Duration::from_secs(7));
    /// ```
    pub fn new(read: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self { read: Arc::new(read), paused_since: Arc::new(|_| Duration::ZERO), wall: None }
    }

    /// Sets the source of the time since the Unix epoch.
    pub(crate) fn with_wall(self, wall: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self { wall: Some(Arc::new(wall)), ..self }
    }

    /// Returns the time since the Unix epoch.
    pub(crate) fn wall(&self) -> Duration {
        self.wall.as_ref().unwrap_or(&self.read)()
    }

    /// Sets the function that returns the total length of the pauses after a given time.
    pub(crate) fn with_pauses(
        self,
        since: impl Fn(Duration) -> Duration + Send + Sync + 'static,
    ) -> Self {
        Self { paused_since: Arc::new(since), ..self }
    }

    /// Returns the current time.
    pub fn now(&self) -> Duration {
        (self.read)()
    }

    /// Returns the deadline of a lease that was renewed until `until`, less the pauses since that
    /// renewal, which was `ttl` earlier.
    pub(crate) fn earliest_end(&self, until: Duration, ttl: Duration) -> Duration {
        until.saturating_sub((self.paused_since)(until.saturating_sub(ttl)))
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Clock({:?})", self.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_shortens_earlier_renewals() {
        let second = Duration::from_secs(1);
        let clock = Clock::new(move || 20 * second);
        let mut pauses = Pauses::NONE;
        // Repeated corrections of the wall clock look like pauses, which add up.
        (1..=100).for_each(|_| pauses.add(9 * second, second / 5));
        pauses.add(15 * second, 7 * second);
        let clock = clock.with_pauses(move |moment| pauses.since(moment));
        // A lease that was renewed at 14 s loses the last pause, of 7 s. One that was renewed at
        // 15 s loses nothing, and one that was renewed at 8 s also loses the earlier 20 s.
        assert_eq!(clock.earliest_end(24 * second, 10 * second), 17 * second);
        assert_eq!(clock.earliest_end(25 * second, 10 * second), 25 * second);
        assert_eq!(clock.earliest_end(38 * second, 30 * second), 11 * second, "it saw all");
    }
}
