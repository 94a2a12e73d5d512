//! Follows the markers with which `quorate drain` asks this instance to give up its jobs
//! (docs/design/operating.md, "The authority for a drain").
//!
//! A job, which is identified by its path, has one possible marker for each [`DrainScope`], and is
//! drained while a marker with authority exists. `fitness.rs` acts on the result.
//!
//! A job has at most eight possible markers, and jobs share the watches on their common paths. No
//! event reports a change of an ACL, so while a marker exists, each job reads its own ACL and that
//! of the marker's parent periodically. A marker that an ACL hides looks absent, so the service
//! also tries to read the markers, and warns once if it may not.

use std::{
    convert::Infallible,
    future::pending,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::select_all;
use slog::{info, warn};

use super::{
    Followed,
    hidden::{CheckedZnode, IDLE_CHECK_INTERVAL, check, is_denied, poll_hidden_changes},
    name,
    operating::{DrainScope, acl_in_force, drain_markers},
    registry::{Registered, Registry},
};
use crate::{
    base::path::Path,
    client::{Client, Error},
    core::request::Consistency,
    sys::task::Until,
};

/// The markers that the jobs of one service follow. Jobs share those of their common ancestors.
#[derive(Default)]
pub(super) struct Markers {
    /// One follower for each path of a marker.
    followed: Registry<Followed<Option<Bytes>>>,
    /// Whether the log already says that an ACL hides a marker.
    has_warned_of_access: AtomicBool,
}

/// One job's view of one marker.
struct Marker {
    scope: DrainScope,
    path: Path,
    /// This job's own clone of the follower, so that each job sees every change.
    value: Followed<Option<Bytes>>,
    /// Whether the log already says that the job ignores the current marker.
    has_warned: bool,
    /// Keeps the follower in the registry, where other jobs find it.
    _shared: Registered<Followed<Option<Bytes>>>,
}

/// The state of one job's drain.
struct JobDrain<'a, R> {
    client: &'a Client,
    job: &'a Path,
    is_drained: bool,
    /// Called with `is_drained` after each check of the markers.
    report: R,
}

/// Whether a marker that a follower has reported drains a job.
enum Authority {
    /// The marker drains the job.
    Sufficient,
    /// A client that may not change the job can have created the marker.
    Insufficient,
    /// The marker no longer exists.
    Deleted,
}

impl Markers {
    /// Calls `report` with whether this instance must give up `job`, and again after each change.
    ///
    /// If the markers cannot be followed, the job counts as not drained. Such a failure could
    /// otherwise keep every job from running. In contrast, if a marker exists and the check of its
    /// authority fails, the previous result stands until a retry succeeds.
    pub(super) async fn follow(
        &self,
        client: &Client,
        job: &Path,
        report: impl Fn(bool) + Send + Sync,
    ) -> Infallible {
        let mut drain = JobDrain { client, job, is_drained: false, report };
        loop {
            let name = name::of(client);
            let follow = async {
                // The followers end only when the member stops, which the job's own requests then
                // report.
                let Err(_stopped) = drain.track(self.open(client, job, &name)).await;
                (drain.report)(false);
                // New followers would end at once too, so the loop must not go on.
                pending::<()>().await;
            };
            // The paths of the markers contain the name, so a new name needs new followers.
            let renamed = client
                .shared()
                .name_changed
                .wait_for(|| if name::of(client) == name { None } else { Some(()) });
            // `follow` never completes, so the result only says that the instance has a new name.
            let _ = follow.until(renamed).await;
        }
    }

    /// Warns once if an ACL hides a marker, which a follower would take for an absent one. Never
    /// completes. Each check covers only the job that `next_job` returns, which keeps the cost
    /// independent of the number of jobs.
    pub(super) async fn check_access(
        &self,
        client: &Client,
        mut next_job: impl FnMut() -> Option<Path>,
    ) {
        let mut znodes_to_check = || {
            if self.has_warned_of_access.load(Ordering::Relaxed) {
                return Vec::new();
            }
            let Some(job) = next_job() else { return Vec::new() };
            // A marker that is created without an ACL of its own inherits that of
            // `/quorate/drained`, so a denial here predicts a hidden marker.
            let mut paths = vec![drain_markers()];
            paths.extend(locations(&job, &name::of(client)).map(|(_, path)| path));
            // `shown_by` would name a follower to reload if its znode is gone. That is unnecessary
            // here, because `read_authority` finds a deletion that an ACL has hidden.
            paths.into_iter().map(|path| CheckedZnode { path, shown_by: None }).collect()
        };
        let on_denied = |error: &Error| {
            if !self.has_warned_of_access.swap(true, Ordering::Relaxed) {
                warn!(client.shared().logger(), "this instance may not read its drain marker, so a \
                    drain may not move its jobs: give it the permission to read"; "why" => %error);
            }
        };
        // `check` reads each znode once, and `poll_hidden_changes` repeats that after each
        // `IDLE_CHECK_INTERVAL`.
        check(client, znodes_to_check(), &on_denied).await;
        poll_hidden_changes(client, IDLE_CHECK_INTERVAL, || async {}, znodes_to_check, on_denied)
            .await
    }

    /// Starts to follow all possible markers of `job` for the instance called `name`.
    fn open(&self, client: &Client, job: &Path, name: &str) -> Vec<Marker> {
        let mut markers = Vec::new();
        for (scope, path) in locations(job, name) {
            let shared =
                self.followed.get_or_create(&path, || Followed::value(client, path.clone()));
            let value = Followed::clone(&shared);
            markers.push(Marker { scope, path, value, has_warned: false, _shared: shared });
        }
        markers
    }
}

impl<R: Fn(bool)> JobDrain<'_, R> {
    /// Reports whether the job is drained once all `markers` are loaded, and again whenever that
    /// may have changed. Returns only if the member stops.
    async fn track(&mut self, mut markers: Vec<Marker>) -> Result<Infallible, Error> {
        // The first change of a follower is its initial load.
        for marker in &markers {
            marker.value.changed().await?;
        }

        loop {
            let recheck_delay = self.check_markers(&mut markers).await?;

            let changed = select_all(markers.iter().map(|marker| Box::pin(marker.value.changed())));
            // `select_all` also returns the index and the remaining futures, which are not needed.
            let changed = async { changed.await.0 };
            let Some(delay) = recheck_delay else {
                changed.await?;
                continue;
            };
            // A change and the end of the delay both lead to another check.
            if let Ok(Err(stopped)) = changed.until(self.client.sleep(delay)).await {
                return Err(stopped);
            }
        }
    }

    /// Checks the markers that exist, and reports the result. Returns the delay after which the
    /// check must be repeated even if no marker changes.
    async fn check_markers(&mut self, markers: &mut [Marker]) -> Result<Option<Duration>, Error> {
        let mut recheck_delay = None;
        let mut all_checked = true;
        let mut draining_marker = None;
        for marker in markers {
            if marker.value.get().is_none() {
                // A marker that is created again gets a new warning.
                marker.has_warned = false;
                continue;
            }
            // No event reports a change of the ACLs on which the authority depends. If the check of
            // an earlier marker has failed, its shorter delay is kept.
            recheck_delay = recheck_delay.or(Some(RECHECK_INTERVAL));
            match self.drains_job(marker).await {
                Ok(true) => draining_marker = Some(marker.path.clone()),
                Ok(false) => {}
                Err(error) if self.client.is_stopped() => return Err(error),
                Err(_) => {
                    all_checked = false;
                    recheck_delay = Some(RETRY_INTERVAL);
                }
            }
        }

        // A read that has failed must not let a drained instance take on work.
        if all_checked || draining_marker.is_some() {
            self.set(draining_marker.as_ref());
        }
        Ok(recheck_delay)
    }

    /// Returns whether `marker` still exists and has authority over the job. Warns once of a marker
    /// that exists and is ignored.
    async fn drains_job(&self, marker: &mut Marker) -> Result<bool, Error> {
        let why = match self.read_authority(marker).await {
            Ok(Authority::Sufficient) => return Ok(true),
            Ok(Authority::Deleted) => return Ok(false),
            Ok(Authority::Insufficient) => {
                "a client that may not change the job can have created it".to_owned()
            }
            // An ACL denies the reads, so the marker is ignored like one without authority.
            Err(error) if is_denied(&error) => error.to_string(),
            Err(error) => return Err(error),
        };
        if !marker.has_warned {
            marker.has_warned = true;
            warn!(self.client.shared().logger(), "a job ignores a drain marker: to drain this \
                instance, run `quorate drain`";
                "path" => %self.job, "marker" => %marker.path, "why" => why);
        }
        Ok(false)
    }

    /// Compares the ACL that protects `marker` with the ACL of the job.
    async fn read_authority(&self, marker: &Marker) -> Result<Authority, Error> {
        // Both reads start now, so that they overlap with the one below.
        let job_read = acl_in_force(self.client, self.job);
        let scope_read = marker.scope.znode().map(|path| acl_in_force(self.client, path));
        // If an ACL hides the marker from this client, no event reports its deletion, and the
        // follower keeps its last value.
        if self.client.exists(&marker.path, Consistency::Local).await?.is_none() {
            return Ok(Authority::Deleted);
        }

        let scope_acl = match scope_read {
            Some(read) => Some(read.await?),
            None => None,
        };
        let job_acl = job_read.await?;
        if DrainScope::has_authority(scope_acl.as_ref(), &job_acl) {
            Ok(Authority::Sufficient)
        } else {
            Ok(Authority::Insufficient)
        }
    }

    /// Reports that `marker` drains the job, or that none does.
    fn set(&mut self, marker: Option<&Path>) {
        let logger = self.client.shared().logger();
        match marker {
            Some(marker) if !self.is_drained => {
                info!(logger, "this instance is drained, and gives up a job until `quorate \
                    undrain`"; "path" => %self.job, "marker" => %marker);
            }
            None if self.is_drained => {
                info!(logger, "this instance is no longer drained"; "path" => %self.job);
            }
            _ => {}
        }
        self.is_drained = marker.is_some();
        (self.report)(self.is_drained);
    }
}

/// Returns the possible markers for `job`. A scope is left out if the path of its marker would be
/// too long.
fn locations(job: &Path, name: &str) -> impl Iterator<Item = (DrainScope, Path)> {
    DrainScope::all_for(job).into_iter().filter_map(move |scope| {
        let path = scope.marker(name).ok()?;
        Some((scope, path))
    })
}

/// The interval at which the authority of a marker is checked again, for as long as it exists. A
/// change of an ACL can take this long to affect a drain.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed check of a marker's authority is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
