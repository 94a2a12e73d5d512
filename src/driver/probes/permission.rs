//! A process's knowledge of its own permission to stop, and the release and renewal of that
//! permission (docs/design/instances.md, "Permission to stop"). `stopping` has the request for it.
//!
//! Invariant: no release is in flight while a request is. The release could delete the permission
//! that the request has just obtained, and two voters would then stop at once.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use super::reserved::ReservedZnodes;
use crate::{
    base::{
        id::NodeId,
        op::{Check, Guard, Op, Txn, reserved},
        path::Path,
        time::as_micros,
    },
    client::Client,
    core::{namespace::View, request::Consistency},
    sys::task::Notify,
};

/// The state of the permission, which the successive hosts of a member share with its health
/// probes. The pre-stop probe is the one that requests the permission.
#[derive(Debug, Default)]
pub(crate) struct Permission {
    state: Mutex<State>,
    /// Notified when `State::is_releasing` is cleared.
    release_ended: Notify,
    /// Whether the disk has hung for so long that the member is of no use to the quorum.
    is_disk_hung: AtomicBool,
    /// The time until which the member takes no part in the cluster. A member whose disk hangs
    /// cannot write the znode, and *withdraws* in this way instead, so that no other voter counts
    /// on it if its disk recovers before it stops.
    withdrawn_until_us: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// The number of requests in progress.
    requests: usize,
    /// Whether the last request that has tried to acquire the permission was granted.
    is_granted: bool,
    /// Whether a release is in flight.
    is_releasing: bool,
}

/// A request that is in progress until this is dropped.
pub(super) struct RequestGuard<'a>(&'a Permission);

/// A release that is in flight until this is dropped.
struct ReleaseGuard(Arc<Permission>);

impl Permission {
    /// Returns whether `view` names the member `id` as the holder, although this process was not
    /// granted the permission. The znode is then from before the start of the process, or from a
    /// request that has failed.
    pub(crate) fn is_stale(&self, view: &View, id: NodeId) -> bool {
        let is_own = view.read(&STOPPING).is_ok_and(|(holder, _)| is_holder(&holder, id));
        is_own && !self.state.lock().is_wanted()
    }

    /// Releases the permission if the member `id` has it, unless this process wants it.
    pub(crate) fn release(self: &Arc<Self>, client: &Client, id: NodeId) {
        let mut state = self.state.lock();
        if state.is_wanted() || state.is_releasing {
            return;
        }
        state.is_releasing = true;
        drop(state);

        let releasing = ReleaseGuard(Arc::clone(self));
        let znodes = ReservedZnodes::new(client);
        let read = znodes.client().get(&STOPPING, Consistency::Linearizable);
        client.spawn(async move {
            if let Some((_, stat)) = read.await.ok().filter(|(holder, _)| is_holder(holder, id)) {
                // The delete may be applied after it has timed out, and must not end a later
                // permission then.
                let unchanged = Guard { path: STOPPING.clone(), check: Check::Czxid(stat.czxid) };
                let delete = Op::Delete { path: STOPPING.clone(), version: Some(stat.version) };
                // If this fails, the host finds the permission stale and releases it again.
                let _ = znodes.txn(Txn::new(delete).guard(unchanged)).await;
            }
            drop(releasing);
        });
    }

    /// Renews the permission, if this process was granted it and `view` shows that the member `id`
    /// still has it. The znode has a TTL, which each write to it restarts.
    pub(crate) fn renew(&self, client: &Client, view: &View, id: NodeId) {
        let Ok((holder, stat)) = view.read(&STOPPING) else { return };
        let is_granted = self.state.lock().is_granted;
        if is_granted && is_holder(&holder, id) {
            // The write may be applied late, and must not overwrite the permission of another
            // member then.
            let unchanged = Guard { path: STOPPING.clone(), check: Check::Czxid(stat.czxid) };
            let renew = Op::Set { path: STOPPING.clone(), data: holder, version: None };
            // If this fails, the next renewal comes long before the permission expires.
            drop(ReservedZnodes::new(client).txn(Txn::new(renew).guard(unchanged)));
        }
    }

    /// Waits until no release is in flight.
    pub(crate) async fn released(&self) {
        self.release_ended
            .wait_for(|| if self.state.lock().is_releasing { None } else { Some(()) })
            .await;
    }

    /// Records the start of a request. No release starts until the returned guard is dropped.
    pub(super) fn begin_request(&self) -> RequestGuard<'_> {
        self.state.lock().requests += 1;
        RequestGuard(self)
    }

    pub(crate) fn set_disk_hung(&self, is_hung: bool) {
        self.is_disk_hung.store(is_hung, Ordering::SeqCst);
    }

    /// Keeps the member from taking part in the cluster until `until`, if its disk hangs. Returns
    /// whether the disk hangs.
    pub(super) fn withdraw_if_hung(&self, until: Duration) -> bool {
        let is_hung = self.is_disk_hung();
        if is_hung {
            self.withdrawn_until_us.store(as_micros(until), Ordering::SeqCst);
        }
        is_hung
    }

    pub(super) fn is_disk_hung(&self) -> bool {
        self.is_disk_hung.load(Ordering::SeqCst)
    }

    /// Returns the time for which the member still takes no part.
    pub(crate) fn withdrawal_left(&self, now: Duration) -> Option<Duration> {
        let until = Duration::from_micros(self.withdrawn_until_us.load(Ordering::SeqCst));
        if until > now { Some(until - now) } else { None }
    }
}

impl State {
    /// Returns whether this process has the permission, or is asking for it.
    fn is_wanted(&self) -> bool {
        self.requests > 0 || self.is_granted
    }
}

impl RequestGuard<'_> {
    /// Records whether this request has obtained the permission.
    pub(super) fn set_granted(&self, is_granted: bool) {
        self.0.state.lock().is_granted = is_granted;
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().requests -= 1;
    }
}

impl Drop for ReleaseGuard {
    fn drop(&mut self) {
        self.0.state.lock().is_releasing = false;
        self.0.release_ended.notify_all();
    }
}

fn is_holder(data: &[u8], id: NodeId) -> bool {
    data == id.to_string().as_bytes()
}

/// The znode that names the holder.
pub(super) static STOPPING: LazyLock<Path> =
    LazyLock::new(|| Path::new(reserved::STOPPING).expect("the constant is a valid path"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_permission_is_wanted_during_a_request_and_after_a_grant() {
        let permission = Permission::default();
        let is_wanted = || permission.state.lock().is_wanted();
        for is_granted in [false, true] {
            assert!(!is_wanted());
            let request = permission.begin_request();
            assert!(is_wanted());
            request.set_granted(is_granted);
            drop(request);
            assert_eq!(is_wanted(), is_granted);
        }
    }
}
