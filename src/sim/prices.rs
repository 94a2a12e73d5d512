//! The virtual time that counted work takes (docs/design/testing.md, "Work takes time").

use std::time::Duration;

use crate::cost::{self, Unit};

/// The picoseconds that all the work of this thread has taken up to some point. Only a difference
/// is rounded, so that the earlier runs on a thread do not affect the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Spent(u64);

impl Spent {
    pub(super) fn now() -> Self {
        let products = PRICES.map(|(unit, price)| cost::counted(unit).wrapping_mul(price));
        Self(products.into_iter().fold(0, u64::wrapping_add))
    }

    /// Returns the time for the work since an `earlier` reading.
    pub(super) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.wrapping_sub(earlier.0) / 1_000)
    }
}

/// The picoseconds for each unit. `cargo bench --bench costs` has measured them on one core of the
/// machine that docs/performance.md describes.
const PRICES: [(Unit, u64); 4] =
    [(Unit::Visit, 120_000), (Unit::Change, 1_200_000), (Unit::Event, 175_000), (Unit::Byte, 700)];
