//! The part of the command line's platform module that the server uses.

#[cfg_attr(unix, path = "../../cli/src/platform/unix/process.rs")]
#[cfg_attr(windows, path = "../../cli/src/platform/windows/process.rs")]
#[expect(dead_code, clippy::disallowed_types, reason = "the rest is for zoo.cfg and the HTTP port")]
pub(crate) mod process;
