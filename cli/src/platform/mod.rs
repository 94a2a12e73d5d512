//! All that differs between operating systems. `unix` and `windows` have the same items, and those
//! of `unix` document what both must do.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use unix::{JobCommand, file, net, process};
#[cfg(windows)]
pub(crate) use windows::{JobCommand, file, net, process};
