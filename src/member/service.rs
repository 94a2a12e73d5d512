//! The methods of [`Service`], on a member.
//!
//! `Deref` provides all of them. Those that release 0.2 had are also inherent methods, because a
//! path such as `Member::put` does not resolve through `Deref`. Add no more.

use std::{collections::BTreeMap, future::Future, ops::Deref, sync::Arc};

use bytes::Bytes;

use super::Member;
use crate::{
    client::{Completion, Error},
    path::Path,
    service::{Followed, JobOutput, Registration, Service, Term, WhileHeld},
};

impl Deref for Member {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// # Coordination
///
/// These are the most common calls. [`Service`] has the others, which work on a member too.
impl Member {
    /// Returns the service that this member dereferences to. Clone it for other threads and tasks.
    pub fn service(&self) -> &Service {
        &self.service
    }

    /// Runs a job whenever this instance is the leader. See [`Service::lead`].
    pub fn lead<F, J, O>(&self, path: impl AsRef<str>, job: F) -> WhileHeld<F, J, O::Value>
    where
        F: FnMut(Term) -> J,
        J: Future<Output = O>,
        O: JobOutput,
    {
        self.service.lead(path, job)
    }

    /// Runs a job on this thread whenever this instance leads. See [`Service::lead_blocking`].
    ///
    /// # Errors
    ///
    /// Fails as [`Service::lead_blocking`] does.
    pub fn lead_blocking<O: JobOutput>(
        &self,
        path: impl AsRef<str>,
        job: impl FnMut(Term) -> O,
    ) -> Result<O::Value, Error> {
        self.service.lead_blocking(path, job)
    }

    /// Runs work once under the fair lock at `path`. See [`Service::with_lock`].
    pub fn with_lock<F, J>(&self, path: impl AsRef<str>, work: F) -> WhileHeld<F, J>
    where
        F: FnOnce(Term) -> J,
        J: Future,
    {
        self.service.with_lock(path, work)
    }

    /// Runs work on this thread under a lock. See [`Service::with_lock_blocking`].
    ///
    /// # Errors
    ///
    /// Fails as [`Service::with_lock_blocking`] does.
    pub fn with_lock_blocking<T>(
        &self,
        path: impl AsRef<str>,
        work: impl FnOnce(Term) -> T,
    ) -> Result<T, Error> {
        self.service.with_lock_blocking(path, work)
    }

    /// Lists this instance below `parent` while it runs. See [`Service::register`].
    pub fn register(
        &self,
        parent: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Completion<Registration> {
        self.service.register(parent, data)
    }

    /// Follows the registrations below `parent`. See [`Service::living`].
    pub fn living(&self, parent: impl AsRef<str>) -> Completion<Followed<Vec<Bytes>>> {
        self.service.living(parent)
    }

    /// Follows the value at `path`. See [`Service::follow`].
    pub fn follow(&self, path: impl AsRef<str>) -> Completion<Followed<Option<Bytes>>> {
        self.service.follow(path)
    }

    /// Follows the subtree at `path`. See [`Service::follow_tree`].
    pub fn follow_tree(
        &self,
        path: impl AsRef<str>,
    ) -> Completion<Followed<Arc<BTreeMap<Path, Bytes>>>> {
        self.service.follow_tree(path)
    }

    /// Writes `data` to `path`, creating the znode if necessary. See [`Service::put`].
    pub fn put(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Completion<()> {
        self.service.put(path, data)
    }

    /// Reads the value at `path`, or `None` if there is no znode. See [`Service::get`].
    pub fn get(&self, path: impl AsRef<str>) -> Completion<Option<Bytes>> {
        self.service.get(path)
    }

    /// Deletes the znode at `path`, if it exists. See [`Service::delete`].
    pub fn delete(&self, path: impl AsRef<str>) -> Completion<()> {
        self.service.delete(path)
    }
}
