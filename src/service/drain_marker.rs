//! Follows the znodes with which an operator drains this instance of a job
//! (docs/design/operating.md, "The authority for a drain").

use std::{
    convert::Infallible,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::select_all;
use slog::{info, warn};

use super::{
    Followed, name,
    operating::{DrainScope, acl_in_force, drain_markers},
    registry::{Registered, Registry},
};
use crate::{
    client::{Client, Error},
    op::OpError,
    path::Path,
    request::Consistency,
    task::Until,
};

/// The markers that the jobs of one service follow. Jobs share those of their common ancestors.
#[derive(Default)]
pub(super) struct Markers {
    followed: Registry<Followed<Option<Bytes>>>,
    has_warned_of_access: AtomicBool,
}

/// One job's view of one marker.
struct Marker {
    scope: DrainScope,
    path: Path,
    value: Followed<Option<Bytes>>,
    /// Whether the log already says that the current marker does not count.
    has_warned: bool,
    _shared: Registered<Followed<Option<Bytes>>>,
}

/// The state of one job's drain.
struct JobDrain<'a, R> {
    client: &'a Client,
    job: &'a Path,
    is_drained: bool,
    report: R,
}

impl Markers {
    /// Calls `report` with whether this instance is drained of `job`, and again after each change.
    ///
    /// A marker that cannot be followed does not drain, so that it never keeps all work from
    /// running.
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
                // The followers end only when the member stops, which the job then finds out.
                let Err(_stopped) = drain.track(self.open(client, job, &name)).await;
                (drain.report)(false);
                pending::<()>().await;
            };
            let is_renamed = || (name::of(client) != name).then_some(());
            // `follow` never completes, so the result only says that the instance has a new name.
            let _ = follow.until(client.shared().name_changed.wait_for(is_renamed)).await;
        }
    }

    /// Warns once if an ACL hides a marker of `job`. No event reports such a marker.
    pub(super) fn check_access(self: &Arc<Self>, client: &Client, job: &Path) {
        if self.has_warned_of_access.load(Ordering::Relaxed) {
            return;
        }
        // A marker that a plain write creates there inherits the ACL of the parent.
        let mut paths = vec![drain_markers()];
        paths.extend(locations(job, &name::of(client)).map(|(_, path)| path));
        let reads: Vec<_> =
            paths.iter().map(|path| client.exists(path, Consistency::Local)).collect();
        let markers = Arc::clone(self);
        let logger = client.shared().logger();
        client.spawn(async move {
            for read in reads {
                let Err(error) = read.await else { continue };
                if is_denied(&error) && !markers.has_warned_of_access.swap(true, Ordering::Relaxed)
                {
                    warn!(logger, "this instance may not read its drain marker, so a drain may not \
                        move its jobs: give it the permission to read"; "why" => %error);
                }
            }
        });
    }

    fn open(&self, client: &Client, job: &Path, name: &str) -> Vec<Marker> {
        let open = |(scope, path): (DrainScope, Path)| {
            let shared =
                self.followed.get_or_create(&path, || Followed::value(client, path.clone()));
            let value = Followed::clone(&shared);
            Marker { scope, path, value, has_warned: false, _shared: shared }
        };
        locations(job, name).map(open).collect()
    }
}

impl<R: Fn(bool)> JobDrain<'_, R> {
    /// Reports the verdict once all `markers` are loaded, and again whenever it may have changed.
    async fn track(&mut self, mut markers: Vec<Marker>) -> Result<Infallible, Error> {
        for marker in &markers {
            marker.value.changed().await?;
        }
        loop {
            let mut recheck = None;
            let mut is_known = true;
            let mut valid = None;
            for marker in &mut markers {
                if marker.value.get().is_none() {
                    marker.has_warned = false;
                    continue;
                }
                // No event reports a change of the ACLs on which the authority depends.
                recheck = recheck.or(Some(RECHECK_INTERVAL));
                match self.counts(marker).await {
                    Ok(true) => valid = Some(marker.path.clone()),
                    Ok(false) => {}
                    Err(error) if self.client.is_stopped() => return Err(error),
                    Err(_) => {
                        is_known = false;
                        recheck = Some(RETRY_INTERVAL);
                    }
                }
            }
            // A read that has failed must not let a drained instance take on work.
            if is_known || valid.is_some() {
                self.set(valid.as_ref());
            }
            let changed = select_all(markers.iter().map(|marker| Box::pin(marker.value.changed())));
            let changed = async { changed.await.0 };
            match recheck {
                Some(delay) => changed.until(self.client.sleep(delay)).await.unwrap_or(Ok(None)),
                None => changed.await,
            }?;
        }
    }

    /// Returns whether a marker that was seen still exists, and has authority over the job.
    async fn counts(&self, marker: &mut Marker) -> Result<bool, Error> {
        let authority = async {
            let job = acl_in_force(self.client, self.job);
            let scope = marker.scope.znode().map(|path| acl_in_force(self.client, path));
            // A follower keeps its last value if the marker is hidden and then deleted.
            if self.client.exists(&marker.path, Consistency::Local).await?.is_none() {
                return Ok(None);
            }
            let scope = match scope {
                Some(read) => Some(read.await?),
                None => None,
            };
            Ok(Some(DrainScope::has_authority(scope.as_ref(), &job.await?)))
        };
        let why = match authority.await {
            Ok(Some(true)) => return Ok(true),
            Ok(None) => return Ok(false),
            Ok(Some(false)) => {
                "a client that may not change the job can have created it".to_owned()
            }
            Err(error) if is_denied(&error) => error.to_string(),
            Err(error) => return Err(error),
        };
        if !marker.has_warned {
            marker.has_warned = true;
            warn!(self.client.shared().logger(), "a job ignores a drain marker: to drain this \
                instance, run `quorate drain` of release 0.6 or later";
                "path" => %self.job, "marker" => %marker.path, "why" => why);
        }
        Ok(false)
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

/// Returns the possible markers for `job`. No marker fits below a path of almost the full length.
fn locations(job: &Path, name: &str) -> impl Iterator<Item = (DrainScope, Path)> {
    DrainScope::all_for(job).into_iter().filter_map(move |scope| {
        let path = scope.marker(name).ok()?;
        Some((scope, path))
    })
}

fn is_denied(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::NoAuth { .. }))
}

/// The interval at which the authority of a marker is checked again, for as long as it exists.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
