//! Access to the operating system, and the event loop and the executor that run on it.

#[cfg(feature = "driver")]
pub(crate) mod net;
pub(crate) mod platform;
pub(crate) mod random;
#[cfg(feature = "tcp")]
pub(crate) mod small_file;
#[cfg(feature = "driver")]
pub(crate) mod task;
