//! The part of the command line's platform module that the server uses.

#[cfg_attr(unix, path = "../../cli/src/platform/unix/process.rs")]
#[cfg_attr(windows, path = "../../cli/src/platform/windows/process.rs")]
#[expect(dead_code, reason = "the rest is for zoo.cfg")]
pub(crate) mod process;
