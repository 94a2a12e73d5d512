//! Linux, macOS and other Unix systems.

pub(crate) mod directory;
pub(crate) mod file;
#[cfg(feature = "driver")]
pub(crate) mod net;
#[cfg(feature = "driver")]
pub(crate) mod system;

use std::io;

use rustix::io::Errno;

/// Ignores the errors with which a system or a sandbox refuses a call that is only a hint.
fn ignore_unsupported(result: rustix::io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_refusal(error) => Ok(()),
        result => Ok(result?),
    }
}

fn is_refusal(error: Errno) -> bool {
    [Errno::NOSYS, Errno::INVAL, Errno::OPNOTSUPP, Errno::PERM, Errno::ACCESS].contains(&error)
}
