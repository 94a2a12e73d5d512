//! A fair semaphore in the layouts of Curator and kazoo.
//!
//! Permits are ephemeral znodes, which one transaction creates if there is room. A caller that has
//! to wait joins a mutex, and only the holder of the mutex watches the permits.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{
    Attempt, Claim, Lock, RECHECK_INTERVAL, Recipe, Request, check_range,
    definition::{Definition, Size, conflict, foreign},
};
use crate::{
    client::{Error, notify::unless, recipe::Held, state::followed::Scope},
    mutant::Mutant,
    op::{Check, Children, CreateMode, Field, Guard, List, Relation, Txn},
    path::Path,
    recipes::{Layout, layout::Role},
    request::Consistency,
    service::{Followed, Operation, RETRY_DELAY, Service, parse_path, snapshots::Znodes},
};

impl Service {
    /// Returns one permit of the semaphore at `path`, which has `limit` permits in the whole
    /// cluster.
    ///
    /// Waiters are served in order of arrival. The first caller stores the limit, and a job fails
    /// with [`Error::Conflict`] if its caller names another one. Use
    /// [`set_semaphore_limit`](Self::set_semaphore_limit) to change it.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn upload() {}
    /// let uploads = service.semaphore("/uploads", 8);
    /// uploads.run(|_| upload()).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "InterProcessSemaphoreV2", alias = "concurrency_limit")]
    pub fn semaphore(&self, path: impl AsRef<str>, limit: u32) -> Lock {
        self.permits(path, limit, 1)
    }

    /// Returns `count` permits of a [`semaphore`](Self::semaphore), which are acquired together or
    /// not at all. `count` must be at most the limit, and at most 1,024.
    pub fn permits(&self, path: impl AsRef<str>, limit: u32, count: u32) -> Lock {
        let semaphore =
            parse_path(path).and_then(|path| Semaphore::new(self.layout, path, limit, count));
        Lock(Request::new(self, semaphore))
    }

    /// Sets the limit of the semaphore at `path`, for current waiters and all later callers.
    /// Holders keep their permits.
    ///
    /// From then on, this limit applies whichever one a caller names. In kazoo's layout a caller
    /// with another limit fails instead, as kazoo's own clients do.
    ///
    /// # Errors
    ///
    /// Fails if `limit` is 0 or the path has another use, and otherwise as
    /// [`update`](Self::update) does.
    pub fn set_semaphore_limit(&self, path: impl AsRef<str>, limit: u32) -> Operation<'static, ()> {
        let (service, layout, path) = (Arc::clone(&self.inner), self.layout, parse_path(path));
        Operation::new(self.client(), async move {
            let semaphore = Semaphore::new(layout, path?, limit, 1)?;
            let definition = &semaphore.definition;
            if service.read(definition.path.clone()).await?.is_none_or(|(data, _)| data.is_empty())
            {
                definition.ensure(&service).await?;
            }
            let change = |old: Option<Bytes>| {
                old.map(|old| semaphore.limit(&old)).transpose()?;
                let limit = Size { value: limit, is_set: layout == Layout::Curator };
                Ok((format!("{}{limit}", definition.marker).into(), ()))
            };
            service.modify(&definition.path, change).await?
        })
    }
}

struct Semaphore {
    layout: Layout,
    definition: Definition,
    mutex: Path,
    /// The parent of the permits.
    permits: Path,
    count: u32,
    /// The data of the semaphore's znode when permits were last taken.
    last_stored: Mutex<Bytes>,
}

/// The guards of the transaction that takes permits, by index.
mod guards {
    /// This one and those before it check the definition.
    pub(super) const DEFINED: u64 = 2;
    pub(super) const FIRST_IN_QUEUE: u64 = 3;
}

impl Semaphore {
    fn new(layout: Layout, path: Path, limit: u32, count: u32) -> Result<Self, Error> {
        check_range("semaphore limit", limit, i32::MAX as u32)?;
        check_range("number of permits", count, limit.min(COUNT_MAX))?;
        let (marker, mutex, permits) = match layout {
            Layout::Curator => ("quorate:semaphore ", path.join("locks")?, path.join("leases")?),
            Layout::Kazoo => ("", parse_path(format!("{path}-__lock__"))?, path.clone()),
        };
        let parts = [&mutex, &permits].into_iter().filter(|part| **part != path);
        let parts = parts.map(|part| (part.clone(), Bytes::new())).collect();
        // A kazoo client creates the znodes only once.
        let is_container = layout == Layout::Curator;
        let definition =
            Definition { path, marker, size: Some(limit), is_container, is_shared: true, parts };
        let last_stored = Mutex::new(definition.data());
        Ok(Self { layout, definition, mutex, permits, count, last_stored })
    }

    fn limit(&self, data: &[u8]) -> Result<Size, Error> {
        let unexpected =
            || conflict(self.path(), data, format!("a semaphore in the {:?} layout", self.layout));
        Size::parse(self.definition.marker, data).ok_or_else(unexpected)
    }

    async fn take(&self, attempt: &Attempt) -> Result<Claim, Error> {
        let mut stored = self.last_stored.lock().clone();
        let mut mutex = None;
        let mut delay = Duration::ZERO;
        loop {
            let limit = self.limit(&stored)?.value;
            // The permits fit if fewer than this many are taken.
            let bound = limit - check_range("number of permits", self.count, limit)? + 1;
            let txn = self.transaction(attempt, &stored, bound, mutex.as_ref())?;
            let error = match attempt.claim(txn).await {
                Ok((_, claim)) => {
                    *self.last_stored.lock() = stored;
                    return claim.ok_or(Error::PlaceLost);
                }
                Err(error) => error,
            };
            match (error.failed_guard(), &mutex) {
                (None, _) => return Err(error),
                (Some(..=guards::DEFINED), _) => {
                    stored = self.definition.ensure(attempt.inner()).await?
                }
                (Some(_), None) => {
                    attempt.report_blocked().await;
                    mutex = Some(attempt.join(Role::Lock, &self.mutex).await?);
                }
                (Some(guards::FIRST_IN_QUEUE), Some(_)) => return Err(Error::PlaceLost),
                (Some(_), Some(mutex)) => {
                    let client = &attempt.inner().client;
                    // If an ACL hides permits, there always seems to be room.
                    client.sleep(delay).await;
                    delay = RETRY_DELAY;
                    let gives_up =
                        unless(mutex.ownership().states().lost(), client.sleep(RECHECK_INTERVAL));
                    unless(gives_up, self.wait_for_room(attempt, &stored, bound))
                        .await
                        .unwrap_or(Ok(()))?;
                }
            }
        }
    }

    fn transaction(
        &self,
        attempt: &Attempt,
        stored: &Bytes,
        bound: u32,
        mutex: Option<&Held>,
    ) -> Result<Txn, Error> {
        let mut creates = Vec::new();
        for _ in 0..self.count {
            let id = attempt.unique_name();
            let (name, mode) = match self.layout {
                Layout::Curator => (format!("_c_{id}-lease-"), CreateMode::EphemeralSequential),
                Layout::Kazoo => (id, CreateMode::Ephemeral),
            };
            creates.push(attempt.create(self.permits.join(&name)?, mode));
        }
        let guard = |path: &Path, check| Guard { path: path.clone(), check };
        let fewer_than = |to| Check::Compare { field: Field::Children, is: Relation::Less, to };
        let bound = u64::from(bound) + u64::from(Mutant::ExtraPermit.active());
        Ok(Txn::all(creates)
            .guard(guard(self.path(), Check::Value { is: Relation::Equal, to: stored.clone() }))
            .guard(guard(&self.mutex, Check::Exists(true)))
            .guard(guard(&self.permits, Check::Exists(true)))
            .guard(mutex.map_or(guard(&self.mutex, fewer_than(1)), |held| held.ownership().fence()))
            .guard(guard(&self.permits, fewer_than(bound))))
    }

    /// Waits until fewer than `bound` permits are taken, or the limit changes.
    async fn wait_for_room(
        &self,
        attempt: &Attempt,
        stored: &Bytes,
        bound: u32,
    ) -> Result<(), Error> {
        let client = &attempt.inner().client;
        let count = |znodes: &Znodes| znodes.len();
        let taken = Followed::load(client, self.permits.clone(), Scope::EphemeralChildren, count);
        let limit = Followed::value(client, self.path().clone()).loaded();
        // A persistent znode would take a permit for ever.
        let persistent = List::of(self.permits.clone()).only(Children::Persistent).limit(1);
        if let Ok(page) = client.list(persistent, Consistency::Local).await {
            if let Some(child) = page.children.first() {
                return Err(foreign(&self.permits.join(&child.name)?, &self.definition.data()));
            }
        }
        // An error would cost the place in the queue, so it only ends this wait.
        let (Ok(taken), Ok(limit)) = (taken.await, limit.await) else { return Ok(()) };
        while taken.get() >= bound as usize && limit.get().as_ref() == Some(stored) {
            match unless(limit.changed(), taken.changed()).await {
                Ok(Err(error)) | Err(Err(error)) => return Err(error),
                Ok(Ok(_)) | Err(Ok(_)) => {}
            }
        }
        Ok(())
    }
}

impl Recipe for Semaphore {
    fn path(&self) -> &Path {
        &self.definition.path
    }

    fn acquire<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Result<Claim, Error>> {
        Box::pin(self.take(attempt))
    }
}

/// The most permits of one call. Each is a znode.
const COUNT_MAX: u32 = 1024;
