//! The speeds that are assumed for a network link whose speed has not been measured.

use std::time::Duration;

/// The speed of a link, in bytes per second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkSpeed(u64);

impl LinkSpeed {
    /// The slowest supported link, 1 Mbit/s. Timeouts allow for it.
    pub(crate) const SLOWEST: Self = Self(128_000);
    /// The slowest link on which one client's load is guaranteed not to cost another its session,
    /// 10 Mbit/s (docs/design/flow-control.md, "Guarantees").
    pub(crate) const ISOLATING: Self = Self(1_250_000);
    /// The highest speed at which a member retransmits, about 5 Mbit/s, so a 10 Mbit/s link still
    /// carries new data.
    pub(crate) const RETRANSMIT: Self = Self(640 << 10);

    /// Returns the time that the link takes to carry `bytes`.
    pub(crate) fn time(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.0 as f64)
    }

    /// Returns the number of bytes that the link carries in one tick of the default length.
    pub(crate) const fn bytes_per_tick(self) -> usize {
        (self.0 / TICKS_PER_SECOND) as usize
    }
}

/// The number of ticks per second with the default tick interval.
const TICKS_PER_SECOND: u64 = 20;
