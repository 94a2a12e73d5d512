//! The reports by which a follower learns what an ACL hides from its watch (docs/design/service.md,
//! "Hidden changes").

#![cfg_attr(not(feature = "driver"), allow(dead_code, reason = "only a host has followers"))]

/// A member's report to a follower, a local copy of the znodes at one path.
///
/// It precedes the watch's events and progress notifications for the same and later transactions. A
/// watch that resumes on another member therefore loses no report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// The path is readable or absent.
    Granted,
    /// The path exists, and is unreadable.
    Denied,
    /// Like `Granted`, and the copy must be loaded again, because it may have missed a change that
    /// no event will make up for.
    Outdated,
    /// Like `Granted`, and a znode of the copy has become unreadable, so its later changes are
    /// hidden. Only a copy that must be exact is loaded again for that.
    Shrunk,
}
