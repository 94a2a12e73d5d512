//! Linux, macOS and other Unix systems.

pub(crate) mod file;
#[cfg(feature = "driver")]
pub(crate) mod net;
#[cfg(feature = "driver")]
pub(crate) mod system;
