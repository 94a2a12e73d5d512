//! Counts the work of a thread, so that the simulator can let it take virtual time
//! (docs/design/testing.md, "Work takes time").
//!
//! Nothing but the simulator reads the counts. Without the feature `sim`, there are none.

#[cfg(feature = "sim")]
use std::cell::Cell;

/// A kind of work whose amount depends on the input.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    /// A znode or a change that is examined.
    Visit,
    /// A znode that is created, changed or deleted, or whose change is undone.
    Change,
    /// An event that is built for a watch.
    Event,
    /// A byte that is encoded or decoded.
    Byte,
}

#[cfg(feature = "sim")]
thread_local! {
    static COUNTS: [Cell<u64>; 4] = const { [const { Cell::new(0) }; 4] };
}

/// Adds `amount` units to the work of this thread.
#[inline]
#[cfg_attr(not(feature = "sim"), expect(unused_variables, reason = "nothing is counted"))]
pub(crate) fn count(unit: Unit, amount: usize) {
    #[cfg(feature = "sim")]
    COUNTS.with(|counts| {
        let count = &counts[unit as usize];
        count.set(count.get().wrapping_add(amount as u64));
    });
}

/// Returns the units that this thread has counted so far.
#[cfg(feature = "sim")]
pub(crate) fn counted(unit: Unit) -> u64 {
    COUNTS.with(|counts| counts[unit as usize].get())
}
