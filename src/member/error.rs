//! The errors of starting and running a [`Member`](super::Member).

use std::{io, path::PathBuf, time::Duration};

use thiserror::Error;

use super::Unhealthy;
use crate::{
    base::{
        config::{ConfigError, RecoveryWait},
        path::PathError,
    },
    core::node::Ended,
    driver::HostError,
    storage::wal::WalError,
    transport::tcp::TcpError,
};

/// The reason why an instance failed to start, or has stopped.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The member was started before a `fork`, and this is the child. The member goes on in the
    /// parent. Fork first, and then start the member.
    #[error("{}", crate::Error::Forked)]
    Forked,
    /// An address is malformed. Write it as `host:port`.
    #[error("invalid address `{text}`: must be `host:port`, with a port from 0 to 65535")]
    Place {
        /// The rejected text.
        text: String,
    },
    /// One of several founders has port 0, so the others could never connect to it. Give each
    /// founder a fixed port.
    #[error("invalid founder `{address}`: port 0 is allowed only for a sole founder")]
    FounderPort {
        /// The rejected address.
        address: String,
    },
    /// No data directory was given. Set one with [`Builder::data`](super::Builder::data).
    #[error("no data directory was given: set one with `data`")]
    NoDirectory,
    /// Neither founders nor seeds were given. List the voters with
    /// [`Builder::founders`](super::Builder::founders).
    #[error("no founders were given: list the voters with `founders`, the same on every instance")]
    NobodyNamed,
    /// Too many founders were given. List three or five, and let the other instances join as
    /// learners.
    #[error(
        "{actual} founders were given, but at most {max} may vote: list three or five, and let \
         the other instances join as learners"
    )]
    TooManyFounders {
        /// The number of founders that were given.
        actual: usize,
        /// The maximum.
        max: usize,
    },
    /// The listening address or a transport option cannot be used.
    #[error(transparent)]
    Transport(#[from] TcpError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] WalError),
    /// The contents of the store do not match the configuration.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The system has run out of threads or file descriptors. Raise the limits of the process.
    #[error("cannot create a thread or a file descriptor: {0}")]
    Thread(#[source] io::Error),
    /// The system failed to provide random bytes. Check that the process's sandbox allows
    /// `getrandom`.
    #[error("cannot get random bytes from the operating system: {why}")]
    NoRandomness {
        /// The underlying error message.
        why: String,
    },
    /// The node has stopped, and cannot recover by itself.
    #[error(transparent)]
    Ended(#[from] Ended),
    /// The data directory is a copy, and its original is running. Start this instance with an empty
    /// directory. To give another cluster the same data,
    /// [restore a backup](crate::manual::operating#restoring-a-backup).
    #[error(
        "the data directory is a copy of that of the member at {address}, which is running: start \
         this instance with an empty directory, or restore a backup to get a separate cluster. To \
         move the member here, stop it there and copy its directory again"
    )]
    #[non_exhaustive]
    Copy {
        /// The address of the original.
        address: String,
    },
    /// The store is damaged again, after it has been replaced repeatedly. Check or replace the
    /// disk, and then delete the file `REPAIRS`.
    #[error(
        "the store is damaged again after {attempts} replacements: check the disk, then delete {} \
         to allow further ones. The damage: {cause}",
        file.display()
    )]
    TooManyRepairs {
        /// The number of consecutive replacements.
        attempts: usize,
        /// The file that lists them.
        file: PathBuf,
        /// The present damage.
        cause: Box<MemberError>,
    },
    /// The instance has stopped, but could not leave the cluster. That had no quorum, or no other
    /// instance took over this one's vote in time. Restart it, or start another at its address.
    #[error(
        "failed to leave the cluster, because it has no quorum, or no other instance could replace \
         this one as a voter. It remains a member that is down: start it again, or start another \
         instance at its address"
    )]
    StillNeeded,
    /// An address was given for a standalone member, or for a member of a test cluster. Remove the
    /// option, or use [`Member::builder`](super::Member::builder).
    #[error(
        "`{option}` cannot be set on a standalone member or in a test cluster, which use no \
         network: remove it, or use `Member::builder`"
    )]
    InProcess {
        /// The method of the builder that was called.
        option: &'static str,
    },
    /// A test cluster would have no members, or too many. Ask for one to seven.
    #[error("invalid cluster size {actual}: must be from 1 to {max}")]
    ClusterSize {
        /// The requested number of members.
        actual: usize,
        /// The maximum.
        max: usize,
    },
    /// A member of a test cluster did not become ready. Correct the cause that the message gives.
    #[error("a member was not ready after {timeout:?}: {cause}")]
    NotReady {
        /// The time that it was given.
        timeout: Duration,
        /// Its last state.
        cause: Box<Unhealthy>,
    },
    /// Both an anchor and founders were given. Remove one of them.
    #[error("`anchor` and `founders` exclude each other: remove one of them")]
    AnchorAndFounders,
    /// The session TTL is too long for a cluster with an anchor, or for its `recover_after`. Lower
    /// the TTL.
    #[error(
        "invalid session TTL {ttl:?}: must be at most {max:?} in a cluster with an anchor, where \
         the limit is 30s or half of `recover_after`, whichever is less"
    )]
    #[non_exhaustive]
    TtlTooLong {
        /// The TTL that was given.
        ttl: Duration,
        /// The maximum.
        max: Duration,
    },
    /// An instance with an anchor listens on all interfaces, and the system has no default route.
    /// Listen on one address, or set [`Builder::advertise`](super::Builder::advertise).
    #[error(
        "cannot tell which address to enter in the anchor, because there is no default route: \
         listen on one address, or set `advertise`"
    )]
    NoOwnAddress,
    /// An anchor was given for the store of a cluster with founders or for a restored backup, or no
    /// anchor was given for the store of a cluster that has one. Use the earlier options, or an
    /// empty directory.
    #[error(
        "the store in {} belongs to a cluster {} an anchor, which cannot be converted: start the \
         instance with its earlier options, or with an empty directory",
        dir.display(),
        if *has_anchor { "with" } else { "without" }
    )]
    #[non_exhaustive]
    OtherKindOfCluster {
        /// The data directory.
        dir: PathBuf,
        /// Whether the store's cluster has an anchor.
        has_anchor: bool,
    },
    /// An instance with an anchor has stopped without leaving in an orderly way, which counts as a
    /// crash. If no quorum remains, the next instances need a [rescue](super::Member::rescue).
    #[error(
        "failed to leave the cluster in time, so the next instances may need a rescue. The \
         instance's last state: {why}"
    )]
    #[non_exhaustive]
    NotLeft {
        /// What the instance was waiting for.
        why: String,
    },
    /// `recover_after` was set without an anchor. Set an anchor, or remove the option.
    #[error("`recover_after` needs an anchor: set `anchor`, or remove the option")]
    RecoveryWithoutAnchor,
    /// A subtree that the application has listed as rebuildable is no valid path. Correct it as the
    /// message says.
    #[error("invalid rebuildable subtree: {0}")]
    Subtree(PathError),
    /// `never_found` was set without an anchor. Remove the option.
    #[error(
        "`never_found` needs an anchor: remove the option, because founders start a cluster only \
         when `quorate init` or `Member::found` asks them to"
    )]
    NeverFoundWithoutAnchor,
    /// The time of `recover_after` is out of range. Choose one from 20 s to one hour.
    #[error(
        "invalid `recover_after` {wait:?}: must be from {:?} to {:?}",
        RecoveryWait::MIN,
        RecoveryWait::MAX
    )]
    #[non_exhaustive]
    RecoveryOutOfRange {
        /// The time that was given.
        wait: Duration,
    },
    /// The time of `outlast_anchor_outage` is too long. Choose at most one hour.
    #[error(
        "invalid `outlast_anchor_outage` {outage:?}: must be at most {:?}; to outlast any outage, \
         remove `recover_after`",
        RecoveryWait::MAX
    )]
    #[non_exhaustive]
    OutageTooLong {
        /// The time that was given.
        outage: Duration,
    },
}
