//! The storage of a bare [`Node`], in a directory or a [`Store`](crate::store::Store).
//!
//! The documentation of [`node`](crate::node) shows the loop.

#![cfg_attr(not(feature = "driver"), allow(dead_code, unreachable_pub, reason = "hosts use more"))]

pub(crate) mod jobs;
pub(crate) mod log;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use thiserror::Error;

use self::{
    jobs::{Job, JobResult, JobRunner, RETRY_INTERVAL, SCRUB_INTERVAL},
    log::Storage,
};
use crate::{
    base::config::Config,
    core::node::{Node, OpenError, Token, Write},
    storage::{store::StoreError, wal::WalError},
};

/// The open storage of a node, which persists its writes on the caller's thread.
///
/// Dropping it and its node is always safe, and the storage can then be opened again.
#[derive(Debug)]
#[doc(alias("Storage", "MemStorage"))]
pub struct Disk {
    runner: JobRunner<()>,
    /// The time of the next check of the stored files, on the node's clock.
    next_scrub: Duration,
}

/// An error from [`Disk::open`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DiskOpenError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The application's store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The stored state does not match the configuration.
    #[error(transparent)]
    Node(#[from] OpenError),
}

impl Disk {
    /// Opens a node on its storage: a directory as a `&Path` or `PathBuf`, which is created if
    /// necessary, or a [`Store`](crate::store::Store). A restart makes the same call.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be opened, or does not match the configuration.
    pub fn open(
        config: Config,
        storage: impl Into<Storage>,
    ) -> Result<(Node, Self), DiskOpenError> {
        let entropy = None;
        let is_closed = Arc::default();
        let (log, restored) = storage.into().open(&config, entropy, is_closed)?;
        log.warn_if_exposed(&config.logger);
        let mut node = Node::open(config, restored)?;
        let mut disk = Self { runner: JobRunner::observed(log, ()), next_scrub: Duration::ZERO };
        disk.persist(&mut node, None);
        Ok((node, disk))
    }

    /// Makes the [`write`](crate::node::Ready::write) of a batch durable, and confirms it. Call
    /// this for every batch, also if it has no write, after sending its messages.
    ///
    /// It also installs snapshots, frees the space of old entries and checks the stored files, and
    /// blocks for as long as that takes. If the disk is full, the write waits and is retried in
    /// later calls. Any other failure stops the node, which [`Node::timeout`] then reports.
    #[doc(alias("advance", "append"))]
    pub fn persist(&mut self, node: &mut Node, write: Option<(Write, Token)>) {
        let now = node.latest_time();
        let is_scrub_due = now >= self.next_scrub;
        if is_scrub_due {
            self.next_scrub = now.saturating_add(SCRUB_INTERVAL);
        } else if write.is_none() && !self.runner.is_waiting() {
            return;
        }

        let write = write.map(|(write, token)| Job::Write(write, token));
        let mut results = VecDeque::new();
        self.runner.run(write.into_iter().chain(is_scrub_due.then_some(Job::Scrub)), &mut results);
        while let Some(result) = results.pop_front() {
            match result {
                // The token of another node is refused, and its drop stops that node.
                JobResult::Durable(token) => _ = node.confirm(token),
                JobResult::Failed(token, why) => node.failed(token, why),
                JobResult::Broken(why) => node.disk_failed(why),
                JobResult::SnapshotDropped => node.snapshot_dropped(),
                JobResult::Chore(chore) => {
                    self.runner.run([Job::ChoreDone(chore.run())], &mut results)
                }
            }
        }
        node.set_disk(self.runner.disk_use);

        let until_scrub = self.next_scrub.saturating_sub(now);
        let is_waiting = self.runner.is_waiting();
        node.request_batch(if is_waiting { until_scrub.min(RETRY_INTERVAL) } else { until_scrub });
    }
}
