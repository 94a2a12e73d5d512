//! The releases that no call waits for (docs/design/service.md, "Releases").
//!
//! A call that fails or is cancelled ends before its znodes are deleted. A later call with a
//! timeout waits for that, because it would otherwise give up on a lock that is free.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{
    inner::{Inner, Latch},
    recipes::Claim,
    registry::Registry,
};
use crate::{
    client::{Acquire, Client, Completion, Error, completion::Promise, recipe::Held},
    op::Outcome,
    path::Path,
};

/// The latest release of each path that has one in progress.
#[derive(Default)]
pub(super) struct Releases(Registry<Mutex<Option<Released>>>);

/// The result of a release. It is set once all earlier releases at its path have ended too.
type Released = Latch<Result<(), Error>>;

/// An owner of znodes that keep other calls from getting a lock, such as a claim or a place in a
/// queue.
pub(super) trait Release {
    /// Starts to delete the znodes. The result completes once they are gone, or that has failed.
    fn start_release(self, client: &Client) -> Completion<()>;
}

/// A value that is released if it is dropped, as happens when its call is cancelled. The service
/// records that release, so that later calls can wait for it.
pub(super) struct Tracked<T: Release> {
    /// `None` only once this has been consumed.
    value: Option<T>,
    service: Arc<Inner>,
    /// The path of the recipe.
    path: Path,
}

impl Releases {
    /// Records a release of the recipe at `path`, until `release` completes.
    pub(super) fn track(&self, client: &Client, path: &Path, release: Completion<()>) {
        if !release.is_done() {
            self.track_and_report(client, path, release, Promise::default());
        }
    }

    /// Like [`track`](Self::track), and fills `report` with the result of `release`.
    fn track_and_report(
        &self,
        client: &Client,
        path: &Path,
        release: Completion<()>,
        report: Promise<()>,
    ) {
        let entry = self.0.get_or_create(path, Mutex::default);
        let done = Latch::new();
        let previous = entry.lock().replace(done.clone());
        client.spawn(async move {
            let result = release.await;
            report.fill(result.clone());
            if let Some(previous) = previous {
                // Only the order matters here. The host has logged a release that was refused.
                let _ = previous.wait().await;
            }
            done.set(result);
            // The task holds the entry, so that later calls find the latch until it is set.
            drop(entry);
        });
    }

    /// Waits for the releases at `path` that are in progress now, and returns the result of the
    /// last. Later ones do not prolong the wait. It may never end if the host stops.
    pub(super) async fn wait(&self, path: &Path) -> Result<(), Error> {
        let latest = self.0.get_or_create(path, Mutex::default).lock().clone();
        match latest {
            Some(latest) => latest.wait().await,
            None => Ok(()),
        }
    }
}

impl<T: Release> Tracked<T> {
    pub(super) fn new(service: &Arc<Inner>, path: &Path, value: T) -> Self {
        Self { value: Some(value), service: Arc::clone(service), path: path.clone() }
    }

    /// Returns the value without releasing it. The caller becomes responsible for the release.
    pub(super) fn into_inner(mut self) -> T {
        self.value.take().expect("it is consumed only once")
    }
}

impl Tracked<Completion<()>> {
    /// Fills `promise` with the result. The release is recorded at once, because the completion of
    /// `promise` may be dropped unread.
    pub(super) fn report_to(self, promise: Promise<()>) {
        let service = Arc::clone(&self.service);
        let path = self.path.clone();
        service.releases.track_and_report(&service.client, &path, self.into_inner(), promise);
    }
}

impl<T: Release> Deref for Tracked<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("it has not been consumed")
    }
}

impl<T: Release> DerefMut for Tracked<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("it has not been consumed")
    }
}

impl<T: Release> Drop for Tracked<T> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            let client = &self.service.client;
            self.service.releases.track(client, &self.path, value.start_release(client));
        }
    }
}

/// A release that has already started.
impl Release for Completion<()> {
    fn start_release(self, _: &Client) -> Completion<()> {
        self
    }
}

/// A place in a queue.
impl Release for Acquire<Held> {
    fn start_release(self, _: &Client) -> Completion<()> {
        self.leave()
    }
}

impl Release for Claim {
    fn start_release(self, client: &Client) -> Completion<()> {
        let (released, promise) = client.promise();
        self.release(promise);
        released
    }
}

/// A transaction that may create a claim.
impl Release for Completion<(Vec<Outcome>, Option<Claim>)> {
    fn start_release(mut self, client: &Client) -> Completion<()> {
        if self.is_done() {
            return match self.try_take() {
                Some(Ok((_, Some(claim)))) => claim.start_release(client),
                // There is no claim, or the call has taken it.
                Some(Ok((_, None)) | Err(_)) | None => Completion::ready(Ok(())),
            };
        }
        let host = client.clone();
        client.run(async move {
            match self.await? {
                (_, Some(claim)) => claim.start_release(&host).await,
                (_, None) => Ok(()),
            }
        })
    }
}
