//! Counts the work of a thread (docs/design/flow-control.md, "The budget of a turn").
//!
//! The count bounds a turn without a clock, and lets work take virtual time in the simulator. Only
//! differences between two readings are used, so a run does not depend on what the thread did
//! before it.

use std::{cell::Cell, time::Duration};

/// A kind of work whose amount depends on the input.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    /// A znode or a change that is examined.
    Visit,
    /// A znode that is created, changed or deleted, or whose change is undone. Passing the events
    /// of one transaction to one reader takes about as long, and so does encoding them for a
    /// client.
    Change,
    /// An event that is built for a watch.
    Event,
    /// A byte that is encoded or decoded.
    Byte,
}

impl Unit {
    /// Returns the time that `amount` units take.
    pub(crate) fn time(self, amount: u64) -> Duration {
        Duration::from_nanos(amount.saturating_mul(self.picoseconds()) / 1_000)
    }

    /// Returns the time for one unit, as `cargo bench --bench costs` has measured it on one EPYC
    /// core of a virtual machine.
    const fn picoseconds(self) -> u64 {
        match self {
            Self::Visit => 120_000,
            Self::Change => 1_200_000,
            Self::Event => 175_000,
            Self::Byte => 700,
        }
    }
}

thread_local! {
    // The total may wrap around, because only differences are used.
    static PICOSECONDS: Cell<u64> = const { Cell::new(0) };
}

/// Adds `amount` units to the work of this thread.
#[inline]
pub(crate) fn count(unit: Unit, amount: usize) {
    let added = unit.picoseconds().wrapping_mul(amount as u64);
    PICOSECONDS.set(PICOSECONDS.get().wrapping_add(added));
}

/// A reading of all the work that this thread has counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Spent(u64);

impl Spent {
    #[inline]
    pub(crate) fn now() -> Self {
        Self(PICOSECONDS.get())
    }

    /// Returns the time for the work since an `earlier` reading.
    #[inline]
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.wrapping_sub(earlier.0) / 1_000)
    }

    /// Returns the time for the work since this reading.
    #[inline]
    pub(crate) fn elapsed(self) -> Duration {
        Self::now().since(self)
    }
}
