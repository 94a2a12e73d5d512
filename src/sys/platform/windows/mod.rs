//! Windows.

pub(crate) mod directory;
pub(crate) mod file;
#[cfg(feature = "driver")]
pub(crate) mod net;
mod retry;
#[cfg(feature = "driver")]
pub(crate) mod system;
