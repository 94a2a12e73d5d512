//! The writes of a [`Term`]. Each passes through `writer.rs`, like the same write of a service, and
//! the write queue adds the term's fence to its transaction.
//!
//! The *fence* is a guard that fails once the znode of the term's claim is gone.

use std::time::Duration;

use bytes::Bytes;

#[cfg(doc)]
use super::Service;
use super::{Counter, Operation, Term};
#[cfg(doc)]
use crate::client::Error;
use crate::{
    base::op::{ChildRange, Txn},
    client::{Completion, Deletion, Written},
};

/// Fenced writes. Each is the call of [`Service`] with the same name, but is applied only if no
/// other holder has taken over.
///
/// Each [starts and is ordered](Service#when-a-call-starts) as that call is, and is applied at most
/// once. A write has no timeout: without a quorum it waits until the lease runs out, which takes at
/// most the session's TTL. A job can still write while a [shutdown](Service::close) waits for it to
/// end.
///
/// # Errors
///
/// Each fails with [`Error::TermLost`] if the lease runs out or the lock is lost first, and
/// [`Error::outcome_unknown`] then tells whether it may have been applied. It also fails if an
/// argument is invalid, the cluster refuses it, or the member's disk is full. If the term is lost
/// and a condition of the write fails too, the result reports the condition.
///
/// A call that reads first, such as [`update`](Self::update), also fails if that read times out,
/// or with [`Error::Contended`].
impl Term {
    /// Writes a value like [`Service::put`], fenced by this term.
    pub fn put(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Completion<()> {
        self.writer().put(path.as_ref(), data.into())
    }

    /// Writes a value that expires like [`Service::put_with_ttl`], fenced by this term.
    pub fn put_with_ttl(
        &self,
        path: impl AsRef<str>,
        data: impl Into<Bytes>,
        ttl: Duration,
    ) -> Completion<()> {
        self.writer().put_with_ttl(path.as_ref(), data.into(), ttl)
    }

    /// Creates a znode like [`Service::create`], fenced by this term.
    pub fn create(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Completion<bool> {
        self.writer().create(path.as_ref(), data.into())
    }

    /// Replaces a value like [`Service::update`], fenced by this term.
    pub fn update<'a, B: Into<Bytes>>(
        &self,
        path: impl AsRef<str>,
        change: impl FnMut(Option<Bytes>) -> B + Send + 'a,
    ) -> Operation<'a, Bytes> {
        self.writer().update(path, change)
    }

    /// Replaces a value like [`Service::try_update`], fenced by this term.
    pub fn try_update<'a, B: Into<Bytes>, E: Send + 'a>(
        &self,
        path: impl AsRef<str>,
        change: impl FnMut(Option<Bytes>) -> Result<B, E> + Send + 'a,
    ) -> Operation<'a, Result<Bytes, E>> {
        self.writer().try_update(path, change)
    }

    /// Deletes a znode like [`Service::delete`], fenced by this term.
    pub fn delete(&self, path: impl AsRef<str>) -> Completion<()> {
        self.writer().delete(path.as_ref())
    }

    /// Deletes a subtree like [`Service::delete_tree`]. Each step is fenced by this term.
    pub fn delete_tree(&self, path: impl AsRef<str>) -> Completion<Deletion> {
        self.writer().delete_tree(path.as_ref())
    }

    /// Deletes a range like [`Service::delete_in_steps`]. Each step is fenced by this term.
    pub fn delete_in_steps(&self, range: ChildRange) -> Completion<Deletion> {
        self.writer().delete_in_steps(range)
    }

    /// Submits a transaction like [`Service::txn`], fenced by this term.
    ///
    /// A lock creates the missing znodes at and above its path as containers. A value that
    /// [`Op::Set`](crate::tree::Op::Set) writes to one is deleted with its znode once the lock is
    /// unused. To keep the value, use [`Op::Put`](crate::tree::Op::Put), which makes the znode
    /// persistent.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.writer().txn(txn)
    }

    /// Returns a counter like [`Service::counter`], whose additions are fenced by this term.
    pub fn counter(&self, path: impl AsRef<str>) -> Counter {
        Counter::new(self.writer(), path.as_ref())
    }

    /// Adds partitions like [`Service::grow_partitions`], fenced by this term.
    pub fn grow_partitions(&self, path: impl AsRef<str>, count: u32) -> Operation<'static, ()> {
        self.writer().grow_partitions(path.as_ref(), count)
    }

    /// Sets a limit like [`Service::set_semaphore_limit`], fenced by this term.
    pub fn set_semaphore_limit(&self, path: impl AsRef<str>, limit: u32) -> Operation<'static, ()> {
        self.writer().set_semaphore_limit(self.layout(), path.as_ref(), limit)
    }
}
