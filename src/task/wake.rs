//! Calls into application code from the host.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    task::Waker,
};

/// # Panics
///
/// In a simulation, whose only thread would wait for itself.
pub(crate) fn refuse_to_wait(simulated: bool) {
    assert!(
        !simulated,
        "a blocking wait would deadlock the simulation's only thread; poll, or use `try_take`"
    );
}

/// Wakes a task.
pub(crate) fn wake(waker: Waker) {
    guarded(|| waker.wake());
}

/// Calls application code, such as a waker. A panic is reported by the panic hook and does not stop
/// the node.
pub(crate) fn guarded(call: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(call));
}
