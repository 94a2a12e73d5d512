//! All that differs between operating systems (docs/design/platforms.md).
//!
//! No other module has a `cfg` for an operating system, except in tests. `unix` and `windows` have
//! the same items, and those of `unix` document what both must do.
#![cfg_attr(
    not(all(feature = "tcp", feature = "zookeeper")),
    allow(dead_code, unused_imports, reason = "each feature uses a part of it")
)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is the interface to the operating system"
)]

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use self::unix as os;
#[cfg(windows)]
use self::windows as os;

#[cfg(not(any(unix, windows)))]
compile_error!("quorate's features need Unix or Windows: set `default-features = false`");

mod lock;
#[cfg(feature = "tcp")]
pub(crate) mod socket_owners;

pub(crate) use lock::FileLock;
pub(crate) use os::{directory::Directory, file};
#[cfg(feature = "driver")]
pub(crate) use os::{net, system};

/// The process that has created a thread, a lock or a socket. After a `fork`, the child has a copy
/// of this value, but lacks the thread, and shares the lock or the socket with its parent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Creator(u32);

impl Creator {
    pub(crate) fn current() -> Self {
        Self(std::process::id())
    }

    /// Returns whether this runs in a child of the creator.
    pub(crate) fn is_forked(self) -> bool {
        self.0 != std::process::id()
    }
}

/// The ways in which a file of a [`Directory`] is opened. All of them allow reading.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OpenMode {
    Read,
    Write,
    /// For writing a file that must not exist yet.
    Create,
    /// For writing a file that is created if it is missing.
    WriteOrCreate,
}

/// The numbers that a file system reports about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

impl Space {
    /// Returns the free space, or `None` for a file system without a size, such as ramfs and many
    /// that run in user space.
    pub(crate) fn known_free_bytes(self) -> Option<u64> {
        (self.total_bytes > 0).then_some(self.free_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::Space;

    #[test]
    fn only_a_file_system_with_a_size_can_be_full() {
        assert_eq!(Space { free_bytes: 0, total_bytes: 0 }.known_free_bytes(), None);
        assert_eq!(Space { free_bytes: 0, total_bytes: 1 }.known_free_bytes(), Some(0));
    }
}
