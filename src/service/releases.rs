//! The releases that outlast their own call (docs/design/service.md, "Releases").
//!
//! A call without a timeout simply queues behind the old znodes. The release of a guard or a
//! candidate is always recorded, because the application may drop the result of `release` or
//! `resign` without waiting for it.

use std::{
    collections::BTreeSet,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{inner::Inner, recipes::RecipeClaim, registry::Registry};
use crate::{
    base::{op::Outcome, path::Path},
    client::{Acquire, Client, Completion, Error, completion::Promise},
    sys::task::Notify,
};

/// The releases of each path that has any in progress.
#[derive(Default)]
pub(super) struct ClaimReleases(Registry<PathReleases>);

#[derive(Default)]
struct PathReleases {
    progress: Mutex<ReleaseProgress>,
    /// Notified when the oldest release has ended.
    advanced: Notify,
}

/// The releases of one path, which are numbered in the order of their start. Only the unfinished
/// ones are stored, so a release that an outage holds up does not make later ones accumulate.
#[derive(Default)]
struct ReleaseProgress {
    /// The numbers of the releases in progress.
    unfinished: BTreeSet<u64>,
    /// The number of the release that has started last.
    last_number: u64,
    /// The highest number of a release that has failed, with its error.
    failure: Option<(u64, Error)>,
}

/// An owner of znodes that keep other calls from getting a lock, such as a claim or a place in a
/// queue.
pub(super) trait ClaimRelease {
    /// Starts to delete the znodes. The result completes once they are gone, or that has failed.
    fn start_release(self, client: &Client) -> Completion<()>;
}

/// A value that is released if it is dropped, as happens when its call is cancelled. The service
/// records that release, so that later calls can wait for it.
pub(super) struct Tracked<T: ClaimRelease> {
    /// `None` only once this has been consumed.
    value: Option<T>,
    service: Arc<Inner>,
    /// The path of the recipe.
    path: Path,
}

impl ClaimReleases {
    /// Records a release of the recipe at `path`, until `release` completes.
    pub(super) fn track(&self, path: &Path, release: Completion<()>) {
        if !release.is_done() {
            self.track_and_report(path, release, Promise::default());
        }
    }

    /// Like [`track`](Self::track), and fills `report` with the result of `release`.
    fn track_and_report(&self, path: &Path, release: Completion<()>, report: Promise<()>) {
        let releases = self.0.get_or_create(path, PathReleases::default);
        let number = releases.progress.lock().begin();
        release.on_result(move |result| {
            let was_oldest = releases.progress.lock().finish(number, &result);
            if was_oldest {
                releases.advanced.notify_all();
            }
            // The last handle removes the path from the registry. Drop this one first, so that a
            // caller that is woken by `report` finds no leftover entry.
            drop(releases);
            report.fill(result);
        });
    }

    /// Waits for the releases at `path` that are in progress now. Later ones do not prolong the
    /// wait.
    ///
    /// Fails if the last of them has failed, so a caller that has just started a release gets its
    /// error, and not that of an earlier call. The failure of a later release counts too, because
    /// only the failure with the highest number is stored.
    pub(super) async fn wait(&self, path: &Path) -> Result<(), Error> {
        let releases = self.0.get_or_create(path, PathReleases::default);
        let Some(last) = releases.progress.lock().unfinished.last().copied() else { return Ok(()) };
        releases.advanced.wait_for(|| releases.progress.lock().result_up_to(last)).await
    }
}

impl ReleaseProgress {
    /// Adds a release, and returns its number.
    fn begin(&mut self) -> u64 {
        self.last_number += 1;
        self.unfinished.insert(self.last_number);
        self.last_number
    }

    /// Removes a release. Returns whether it was the oldest.
    fn finish(&mut self, number: u64, result: &Result<(), Error>) -> bool {
        if let Err(error) = result {
            if self.failure.as_ref().is_none_or(|(failed, _)| *failed < number) {
                self.failure = Some((number, error.clone()));
            }
        }
        let was_oldest = self.unfinished.first() == Some(&number);
        let was_unfinished = self.unfinished.remove(&number);
        debug_assert!(was_unfinished, "release {number} has ended twice");
        was_oldest
    }

    /// Returns the result of [`ClaimReleases::wait`], once the releases up to `last` have ended.
    fn result_up_to(&self, last: u64) -> Option<Result<(), Error>> {
        if self.unfinished.first().is_some_and(|oldest| *oldest <= last) {
            return None;
        }
        match &self.failure {
            Some((failed, error)) if *failed >= last => Some(Err(error.clone())),
            Some(_) | None => Some(Ok(())),
        }
    }
}

impl<T: ClaimRelease> Tracked<T> {
    pub(super) fn new(service: &Arc<Inner>, path: &Path, value: T) -> Self {
        Self { value: Some(value), service: Arc::clone(service), path: path.clone() }
    }

    /// Returns the value without releasing it. The caller becomes responsible for the release.
    pub(super) fn into_inner(mut self) -> T {
        self.value.take().expect("it is consumed only once")
    }
}

impl Tracked<Completion<()>> {
    /// Fills `promise` with the result. The release is recorded at once, because this value is
    /// consumed here, and the caller may never wait for `promise`. Later calls must still be able
    /// to wait for the release.
    pub(super) fn report_to(self, promise: Promise<()>) {
        let service = Arc::clone(&self.service);
        let path = self.path.clone();
        service.releases.track_and_report(&path, self.into_inner(), promise);
    }
}

impl<T: ClaimRelease> Deref for Tracked<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("it has not been consumed")
    }
}

impl<T: ClaimRelease> DerefMut for Tracked<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("it has not been consumed")
    }
}

impl<T: ClaimRelease> Drop for Tracked<T> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            let client = &self.service.client;
            self.service.releases.track(&self.path, value.start_release(client));
        }
    }
}

/// A release that has already started.
impl ClaimRelease for Completion<()> {
    fn start_release(self, _: &Client) -> Completion<()> {
        self
    }
}

/// A place in a queue.
impl ClaimRelease for Acquire {
    fn start_release(self, _: &Client) -> Completion<()> {
        self.leave()
    }
}

impl ClaimRelease for RecipeClaim {
    fn start_release(self, client: &Client) -> Completion<()> {
        let (released, promise) = client.promise();
        self.release(promise);
        released
    }
}

/// A transaction that may create a claim, with the results of its operations.
impl ClaimRelease for Completion<(Vec<Outcome>, Option<RecipeClaim>)> {
    fn start_release(mut self, client: &Client) -> Completion<()> {
        if self.is_done() {
            return match self.try_take() {
                Some(Ok((_, Some(claim)))) => claim.start_release(client),
                // There is no claim, or the call has taken it.
                Some(Ok((_, None)) | Err(_)) | None => Completion::ready(Ok(())),
            };
        }
        let host = client.clone();
        // The transaction is still in flight. Wait for it, and release whatever it has created.
        client.run(async move {
            match self.await? {
                (_, Some(claim)) => claim.start_release(&host).await,
                (_, None) => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_the_releases_before_it_in_every_order_and_with_every_failure() {
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        for order in orders {
            // Each of the three bits says whether one of the releases fails.
            for failures in 0..8 {
                let fails = |index: usize| failures & (1 << index) != 0;
                let mut progress = ReleaseProgress::default();
                let numbers = [(); 3].map(|()| progress.begin());
                let mut ended = [false; 3];
                for index in order {
                    let result = if fails(index) { Err(Error::PlaceLost) } else { Ok(()) };
                    let is_oldest = !ended[..index].contains(&false);
                    assert_eq!(progress.finish(numbers[index], &result), is_oldest);
                    ended[index] = true;

                    // The wait has begun between the second release and the third.
                    let has_failed = fails(1) || (ended[2] && fails(2));
                    let expected = (ended[0] && ended[1]).then_some(has_failed);
                    let found = progress.result_up_to(numbers[1]).map(|result| result.is_err());
                    assert_eq!(found, expected, "{order:?}, {failures:03b}");
                }
            }
        }
    }
}
