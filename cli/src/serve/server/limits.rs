//! The replicated limits: those of a new cluster, and their update when the options change.

use std::time::Duration;

use quorate::{
    Consistency,
    client::{Client, Completion},
    options::Limits,
    status::Status,
};

use super::Options;
use crate::console;

impl Options {
    /// Returns the limits of a new cluster.
    pub(crate) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        limits.container_grace = self.container_interval_ms.unwrap_or(limits.container_grace);
        limits.subtree_nodes_max = SUBTREE_NODES_MAX;
        limits.session_ttl_min = TIMEOUT_MIN;
        limits.session_ttl_max = TIMEOUT_MAX;
        limits.quotas_only_warn = self.enforce_quota == Some(false);
        limits.payload_bytes_max = self.jute_maxbuffer.unwrap_or(limits.payload_bytes_max);
        limits.window_bytes_max = limits.payload_bytes_max.saturating_mul(WINDOW_PER_PACKET);
        // The queue of pending writes must have room for the largest one, with its paths and ACL.
        let pending = limits.payload_bytes_max.saturating_add(1 << 20);
        limits.pending_bytes_max = limits.pending_bytes_max.max(pending);
        limits
    }
}

/// Applies the options that are set explicitly to the limits of a running cluster.
pub(super) struct LimitUpdater<'a> {
    client: Client,
    options: &'a Options,
    /// The update in flight. A failed one is retried after the next status.
    update: Option<Completion<()>>,
    /// The error of the last update, which is not printed twice in a row.
    last_error: String,
}

impl<'a> LimitUpdater<'a> {
    pub(super) fn new(client: Client, options: &'a Options) -> Self {
        Self { client, options, update: None, last_error: String::new() }
    }

    /// Waits briefly for a raised size limit to take effect, so that the first clients get it.
    pub(super) fn wait_for_first_update(&mut self) {
        // `jute.maxbuffer` is ZooKeeper's name for the limit on a packet and on a znode's data.
        if self.options.jute_maxbuffer.is_none() {
            return;
        }
        let Some(Ok(status)) = self.client.status().wait_timeout(FIRST_UPDATE_STEP_TIMEOUT) else {
            return;
        };
        // The member's state may lag behind the log, so the status is taken again after a
        // linearizable read. A member that has not joined a cluster (`belongs`) has no limits to
        // update.
        if status.belongs && self.wanted(&status) != status.limits {
            let read = self.client.exists(&quorate::Path::root(), Consistency::Linearizable);
            // The braces move `read` into a temporary, which `wait_timeout` can borrow mutably.
            match { read }.wait_timeout(FIRST_UPDATE_STEP_TIMEOUT) {
                Some(Ok(_)) => {}
                // A denial by an ACL is linearizable too.
                Some(Err(error)) if error.op().is_some() => {}
                _ => return,
            }
            let Some(Ok(status)) = self.client.status().wait_timeout(FIRST_UPDATE_STEP_TIMEOUT)
            else {
                return;
            };
            self.update(&status);
            // Wait for the update, and forget it once it has a result. One that is still in flight
            // is left to the main loop.
            self.update.take_if(|update| update.wait_timeout(FIRST_UPDATE_STEP_TIMEOUT).is_some());
        }
    }

    /// Starts an update if one is needed. Never blocks.
    pub(super) fn update(&mut self, status: &Status) {
        if let Some(update) = &mut self.update {
            let Some(result) = update.try_take() else { return };
            self.update = None;
            let error = result.err().map(|error| error.to_string()).unwrap_or_default();
            if !error.is_empty() && error != self.last_error {
                console::log(format_args!(
                    "warning: cannot update the limits of the cluster, retrying: {error}"
                ));
            }
            self.last_error = error;
            // `status` may predate the update.
            return;
        }
        // A member that lags would compare stale limits. The test is readiness, which allows a
        // small lag, because under load a member with a slow disk may never catch up completely.
        let is_current = status.check_ready().is_ok();
        let wanted = self.wanted(status);
        if is_current && wanted != status.limits {
            self.update = Some(self.client.set_limits(wanted));
        }
    }

    /// Returns the cluster's limits with this server's options applied.
    ///
    /// Any server raises the size limit, and none lowers it. Only the leader applies the other
    /// options, so that servers with different options do not undo each other's changes.
    fn wanted(&self, status: &Status) -> Limits {
        let own = self.options.limits();
        let mut wanted = status.limits.clone();
        if self.options.jute_maxbuffer > Some(wanted.payload_bytes_max) {
            wanted.payload_bytes_max = own.payload_bytes_max;
            wanted.window_bytes_max = wanted.window_bytes_max.max(own.window_bytes_max);
        }
        if status.leader == Some(status.id) {
            let Options { enforce_quota, container_interval_ms, .. } = *self.options;
            wanted.quotas_only_warn =
                enforce_quota.map_or(wanted.quotas_only_warn, |enforces| !enforces);
            wanted.container_grace = container_interval_ms.unwrap_or(wanted.container_grace);
        }
        wanted
    }
}

/// The shortest session timeout that the cluster grants. It does not depend on `--tick-ms`, because
/// it must be the same on all members, while `--tick-ms` may differ.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest session timeout that the cluster grants.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
/// The highest value that `Limits::subtree_nodes_max` allows. ZooKeeper's protocol cannot delete a
/// subtree, so for its clients this only limits the size of a subtree on which a quota is set.
const SUBTREE_NODES_MAX: usize = 1 << 20;
/// The ratio of a session's reply window, the bytes of its unacknowledged replies, to the packet
/// size. The results of one transaction may fill half of the window, and so the size of 16 packets.
/// That suffices for a packet full of deletions: each takes 19 bytes, and its result counts as 192,
/// or about ten times as much.
const WINDOW_PER_PACKET: usize = 32;
/// The timeout of each step of the first update. Without a quorum, the server must still start.
const FIRST_UPDATE_STEP_TIMEOUT: Duration = Duration::from_secs(1);
