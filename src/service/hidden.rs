//! Finds the changes that an ACL hides from a follower (docs/design/service.md, "Hidden changes").
//!
//! A recipe that depends on a [`Followed`] runs [`poll_hidden_changes`] beside it, which reads the
//! znode while the member makes no reports for that follower.
//!
//! A follower lacks reports while it has no watch. The recipes then read the claim of a partition's
//! previous owner, the plan, the members and the count of a group, the pause of a schedule, and a
//! registration. A denied read of a claim shows that it still exists. A schedule that is denied
//! warns and stays paused, and a registration ignores the denial, because it needs no `READ`
//! permission.

use std::{future::pending, mem, time::Duration};

use bytes::Bytes;
use futures_lite::future::or;

use super::{Followed, RETRY_DELAY};
use crate::{
    base::{op::OpError, path::Path},
    client::{Client, Error, call::Call},
    core::request::Consistency,
};

/// A znode that [`poll_hidden_changes`] looks at. [`Followed::checked_znode`] returns that of a
/// follower.
pub(super) struct CheckedZnode {
    pub(super) path: Path,
    /// The id of a follower that shows the znode, and must be loaded again if the znode is gone.
    pub(super) shown_by: Option<u64>,
}

/// Makes a [`check`] whenever `interval` has passed and the future from `is_needed` completes.
/// Never completes itself. `T` lets the caller race it against a future with any output.
pub(super) async fn poll_hidden_changes<T, F: Future<Output = ()>>(
    client: &Client,
    interval: Duration,
    is_needed: impl Fn() -> F,
    mut znodes: impl FnMut() -> Vec<CheckedZnode>,
    on_denied: impl Fn(&Error) + Sync,
) -> T {
    // The sleep of a stopped host ends at once, so the loop would spin. The caller learns of the
    // stop from its followers.
    while !client.is_stopped() {
        client.sleep(interval).await;
        is_needed().await;
        check(client, znodes(), &on_denied).await;
    }
    pending().await
}

/// Makes one local read for each of the `znodes`.
///
/// If an ACL denies a read, `on_denied` gets the error. If a follower shows a znode that is gone,
/// the follower is loaded again, and so reports the deletion as an ordinary change.
pub(super) async fn check(
    client: &Client,
    znodes: Vec<CheckedZnode>,
    on_denied: &(dyn Fn(&Error) + Sync),
) {
    for znode in znodes {
        match (client.exists(&znode.path, Consistency::Local).await, znode.shown_by) {
            (Ok(None), Some(follower)) => client.call(Call::Reload(follower)),
            (Err(error), _) if is_denied(&error) => on_denied(&error),
            // After any other error, the next check asks again.
            (Ok(_) | Err(_), _) => {}
        }
    }
}

/// Waits until the znode of `followed` has been deleted. Never completes if the member stops first.
///
/// This also works for a znode that was never readable. If the znode may become unreadable during
/// the wait, [`poll_hidden_changes`] must run too.
pub(super) async fn deleted(client: &Client, followed: &Followed<Option<Bytes>>) {
    let path = followed.checked_znode().path;
    let (_, version) = followed.read();
    // A version above 0 means that the follower is loaded. The first wait is then skipped: an
    // earlier call may have marked the load as seen, and a hidden znode has no further change, so
    // `changed` could wait forever.
    let mut skips_first_wait = version > 0;
    while mem::take(&mut skips_first_wait) || followed.changed().await.is_ok() {
        // A znode that this service may not read appears as absent too, so only a read can confirm
        // the deletion.
        while followed.get().is_none() && !client.is_stopped() {
            let error = match client.exists(&path, Consistency::Linearizable).await {
                Ok(None) => return,
                // The follower has not caught up with the znode's creation.
                Ok(Some(_)) => None,
                Err(error) => Some(error),
            };
            let retry = async {
                let is_transient = error.as_ref().is_some_and(Error::is_transient);
                client.sleep(if is_transient { RETRY_DELAY } else { WAITER_CHECK_INTERVAL }).await;
                // The report of the hidden znode's deletion will reload the follower.
                if error.as_ref().is_some_and(is_denied) {
                    followed.lacks_reports().await;
                }
            };
            or(retry, async { drop(followed.changed().await) }).await;
        }
    }
    pending().await
}

/// Makes a local read at each [`IDLE_CHECK_INTERVAL`] at which `followed` lacks reports, until one
/// finds no znode at its path. Never completes if the member stops first.
///
/// Unlike a reload, this also works while the member has no room for a watch.
pub(super) async fn found_missing(client: &Client, followed: &Followed<Option<Bytes>>) {
    let path = followed.checked_znode().path;
    while !client.is_stopped() {
        client.sleep(IDLE_CHECK_INTERVAL).await;
        followed.lacks_reports().await;
        if client.exists(&path, Consistency::Local).await == Ok(None) {
            return;
        }
    }
    pending().await
}

/// Returns whether an ACL has denied a request.
pub(super) fn is_denied(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::NoAuth { .. }))
}

/// The interval of the checks while a job waits for a deletion. It is the longest delay that a
/// hidden deletion adds.
pub(super) const WAITER_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval of the checks that a recipe makes while no job waits for their result.
pub(super) const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
