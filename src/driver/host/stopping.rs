//! The host's part in the permission to stop (docs/design/instances.md, "Permission to stop").

use std::time::Duration;

use super::Host;

impl Host {
    /// Releases a permission that this process does not want, once the member is ready.
    pub(super) fn release_stale_permission(&mut self, now: Duration) {
        if now >= self.next_release
            && self.permission.is_stale(&self.node.view(), self.id)
            && self.node.status().check_ready().is_ok()
        {
            self.next_release = now.saturating_add(RELEASE_INTERVAL);
            self.permission.release(&self.client(), self.id);
        }
    }

    /// Keeps the permission from expiring during a shutdown, which may wait minutes for a scheduled
    /// run. Another voter could otherwise get it, and stop at the same time as this one.
    pub(super) fn renew_permission(&mut self, now: Duration) {
        if now >= self.next_renewal && self.shared.services.is_shutting_down() {
            self.next_renewal = now.saturating_add(RENEWAL_INTERVAL);
            self.permission.renew(&self.client(), &self.node.view(), self.id);
        }
    }

    /// Tells the probes whether the disk hangs, and keeps a member that may stop for that reason
    /// from taking part again.
    pub(super) fn follow_permission(&mut self, now: Duration) {
        self.node.set_withdrawn(self.permission.withdrawal_left(now).is_some());
        self.permission.set_disk_hung(self.node.blocked_for() >= self.request_timeout / 2);
        if let Some(probes) = self.probes.get() {
            self.inbox.take_reports().into_iter().for_each(|report| probes.receive(report));
        }
    }
}

/// The time after which a release that has failed is repeated.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// A fraction of the minute that a permission lasts.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
