//! The identification of a worker, and the means to reply to it.

use std::{fmt, sync::Arc};

use bytes::Bytes;

/// A worker, and the means to send to it.
#[derive(Clone)]
pub(in crate::driver) struct Route {
    /// The application's name for the worker.
    pub(in crate::driver) address: Arc<str>,
    pub(in crate::driver) reply: Arc<dyn Fn(Bytes) + Send + Sync>,
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}
