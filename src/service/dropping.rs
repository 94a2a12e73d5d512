//! Records that a thread is dropping a call (docs/design/service.md, "A member that its job owns").
//!
//! The thread is marked during the drop of an `Operation` or a `WhileHeld`. A type that holds code
//! of the application has a [`DropStart`] as its first field and a [`DropEnd`] as its last. A
//! `Drop` of the type itself would run before its fields are dropped, and the borrow checker would
//! then restrict what the application's code in it may borrow.
//!
//! A shutdown that finds the mark knows that it may be blocking some async jobs, but not which. To
//! find out, it wakes them all. If another thread of the runtime then polls a job, the shutdown
//! waits for that job as usual. Once only jobs remain that no thread has polled within `POLL_WAIT`,
//! the shutdown stops waiting, and the session expires.

use std::cell::Cell;

/// A field that marks the thread when it is dropped, until a [`DropEnd`] is dropped.
pub(super) struct DropStart;

/// A field that removes the mark of a [`DropStart`] when it is dropped.
pub(super) struct DropEnd;

/// Returns whether this thread is within the destructor of a call.
pub(super) fn is_dropping_a_call() -> bool {
    DEPTH.get() > 0
}

impl Drop for DropStart {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() + 1);
    }
}

impl Drop for DropEnd {
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

thread_local! {
    /// The number of calls that this thread is dropping. A job can own further calls.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}
