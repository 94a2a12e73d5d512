//! The barrier between a member and panics of the application (docs/design/run-loop.md, "Panics").
//!
//! A panic that ends a task stops the host, and one in the destructor of a cancelled task aborts
//! the process. Any task may turn out to be the last owner of a value, so values of the application
//! are wrapped where they enter the crate, and not where they are dropped. The panic hook still
//! reports each panic.
//!
//! A panic has these effects:
//!
//! - It is ignored in a waker, the `wake` of a gateway, the callback of a failure policy, and their
//!   destructors.
//! - It is also ignored in the destructor of a panic's payload, of an `Anchor`, its call or its
//!   error, or of the owner of `Bytes` in a claim, a registration or `create` of a `Service`.
//! - It loses one log record or sample in the logger of a service, a task, the transport or the
//!   ZooKeeper listener, and in the recorder of a recipe's or an anchor's metrics.
//! - In a call to an `Anchor` or the function that dials a stream, that attempt fails, and is
//!   repeated.
//! - In a write to the disk or to a `Store`, the member stops, as after a failed write.
//! - The member also stops for a panic in the rest of a turn: in the node's logger or recorder, a
//!   `Transport`, a reply callback, or the owner of other `Bytes`. On the application's own loop,
//!   the panic propagates to the caller of `turn`.
//! - So it does for one in the controller with its logger and `configure`, the `Display` of an
//!   anchor's error, a TLS provider, or any code of this crate.

use std::{
    mem,
    ops::{Deref, DerefMut},
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};

use crate::base::config::escaping_logger;

/// Calls code of the application, and ignores its panic.
pub(crate) fn guarded(call: impl FnOnce()) {
    let Err(payload) = catch_unwind(AssertUnwindSafe(call)) else { return };
    // The payload is a value of the application too. That of a second panic is leaked, because the
    // chain could be endless.
    if let Err(second) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        mem::forget(second);
    }
}

/// A value of the application, whose destructor is [`guarded`].
#[derive(Debug)]
pub(crate) struct Guarded<T>(Option<T>);

impl<T> Guarded<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Some(value))
    }

    pub(crate) fn into_inner(mut self) -> T {
        self.0.take().expect(PRESENT)
    }
}

impl<T: Default> Default for Guarded<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Deref for Guarded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect(PRESENT)
    }
}

impl<T> DerefMut for Guarded<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect(PRESENT)
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        guarded(|| drop(self.0.take()));
    }
}

/// Returns `data` with a guarded destructor, because `Bytes::from_owner` accepts any owner.
pub(crate) fn guarded_bytes(data: Bytes) -> Bytes {
    // `Bytes` with an owner are never unique, so the usual `Vec` or `String` needs no allocation.
    if data.is_unique() {
        return data;
    }
    Bytes::from_owner(Guarded::new(data))
}

impl AsRef<[u8]> for Guarded<Bytes> {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Returns a logger that loses a record if `logger` panics at it, and that escapes its text.
pub(crate) fn guarded_logger(logger: Logger) -> Logger {
    Logger::root(Guarded::new(escaping_logger(logger)), slog::o!())
}

impl Drain for Guarded<Logger> {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        guarded(|| _ = Drain::log(&**self, record, values));
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        let mut is_enabled = false;
        guarded(|| is_enabled = Drain::is_enabled(&**self, level));
        is_enabled
    }
}

const PRESENT: &str = "it is taken only when the wrapper is consumed";
