//! The rarely needed constructors and options of a host. Most are shorthands for calls on
//! [`HostBuilder`](super::HostBuilder) or on [`Inbox`].
//!
//! The methods that [`Host::builder`] has replaced are hidden from the documentation. They remain
//! because programs of earlier releases call them.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;

use super::{Host, HostError};
use crate::{
    config::Config,
    driver::{Inbox, Log, Storage, Transport, disk::Executor, random::RandomSource},
    id::NodeId,
    node::Restored,
    op::Identities,
    task::Clock,
};

/// # Rarely needed
///
/// [`Host::builder`] and [`Inbox::deliver_from_worker`] cover these in most programs.
impl Host {
    /// Opens a host like `Host::builder(config).open(storage)`.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be opened, or does not match the configuration.
    #[doc(hidden)]
    pub fn manual(config: Config, storage: impl Into<Storage>) -> Result<Self, HostError> {
        Self::builder(config).open(storage)
    }

    /// Opens a host for the member that `config` describes, creating the data directory `dir` if it
    /// does not exist. `inbox` must be the inbox to which `transport` delivers.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be opened, and in the same cases as [`new`](Self::new).
    #[doc(hidden)]
    pub fn open(
        config: Config,
        dir: &Path,
        transport: impl Transport + 'static,
        inbox: Inbox,
    ) -> Result<Self, HostError> {
        Self::with_storage(config, dir, transport, inbox)
    }

    /// Opens a host like [`open`](Self::open), on any [`Storage`], such as a
    /// [`Store`](crate::store::Store) of the application.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be opened, and in the same cases as [`new`](Self::new).
    #[doc(hidden)]
    pub fn with_storage(
        config: Config,
        storage: impl Into<Storage>,
        transport: impl Transport + 'static,
        inbox: Inbox,
    ) -> Result<Self, HostError> {
        // `None` makes the store draw its id from the system. The last argument is a flag that
        // cancels the open, and nothing sets it here.
        let (log, restored) = storage.into().open(&config, None, Arc::default())?;
        Self::new(config, log, restored, transport, inbox)
    }

    /// Creates a host for the member that `config` describes, from the state restored from `log`.
    /// `inbox` must be the inbox to which `transport` delivers.
    ///
    /// # Errors
    ///
    /// Returns a [`HostError`] if the restored state or the transport does not match the
    /// configuration, or if the inbox was already used by a host.
    #[doc(hidden)]
    pub fn new(
        config: Config,
        log: Log,
        restored: Restored,
        transport: impl Transport + 'static,
        inbox: Inbox,
    ) -> Result<Self, HostError> {
        // `false` makes a plain host, which does not heal itself.
        Self::standalone(config, log, restored, Box::new(transport), inbox, false)
    }

    /// Moves all disk access to two threads, so that [`turn`](Self::turn) never blocks.
    ///
    /// Concurrent writes then also share an fsync. Dropping the host waits up to 5 s for the
    /// threads to close the storage, whereas [`close`](Self::close) returns without waiting. To use
    /// threads of the application instead, see
    /// [`HostBuilder::disk_jobs`](super::HostBuilder::disk_jobs). This method has no effect on a
    /// host that has that option, or on one with a transport, whose `Driver` starts a disk thread.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be started.
    pub fn with_disk_threads(mut self) -> io::Result<Self> {
        if self.is_manual() && !self.disk.runs_jobs_elsewhere() {
            self.disk.spawn_on(Executor::threads(self.id)?, &self.shared.signal);
        }
        Ok(self)
    }

    /// Replaces the handles' clock and the source of session secrets and recipe ids, for
    /// simulation. The clock must be the one that supplies the time of each turn. Call this before
    /// [`client`](Self::client).
    ///
    /// The store is already open, so its id and boot nonce have come from the system. For runs that
    /// repeat byte for byte, use [`HostBuilder::simulated`](super::HostBuilder::simulated).
    ///
    /// The handles must be used on the thread that turns the host. Blocking on a pending result
    /// there would deadlock, so it panics instead.
    #[must_use]
    #[doc(hidden)]
    pub fn simulated(
        mut self,
        clock: Clock,
        entropy: impl FnMut() -> [u8; 16] + Send + 'static,
    ) -> Self {
        self.simulate(clock, RandomSource::new(entropy));
        self
    }

    /// Queues a message from a [`ClientHost`](crate::driver::ClientHost) to which you have given an
    /// id. Its responses are in [`Turn::messages`](super::Turn::messages), addressed to `from`.
    ///
    /// No member or other client may have that id. It need not survive a restart. The rest is as
    /// for [`Inbox::deliver_from_worker`], which needs no id.
    pub fn step_client(&self, from: NodeId, identities: Identities, message: Bytes) {
        self.inbox.deliver_from_client(from, identities, message);
    }
}
