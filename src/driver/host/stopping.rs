//! The host's part in the permission to stop (docs/design/instances.md, "Permission to stop").

use std::time::Duration;

use super::Host;

impl Host {
    /// Releases a permission that names this member but was not granted to this process, such as
    /// one from before a restart. This waits until the member is ready, because the next voter may
    /// stop as soon as the permission is free.
    pub(super) fn release_stale_permission(&mut self, now: Duration) {
        if now >= self.next_permission_release
            && self.permission.is_stale(&self.node.view(), self.id)
            && self.node.status().check_ready().is_ok()
        {
            self.next_permission_release = now.saturating_add(RELEASE_INTERVAL);
            self.permission.release(&self.client(), self.id);
        }
    }

    /// Keeps the permission from expiring during a shutdown, which may wait minutes for a scheduled
    /// run. Another voter could otherwise get it, and stop at the same time as this one.
    pub(super) fn renew_permission(&mut self, now: Duration) {
        if now >= self.next_permission_renewal && self.shared.services.is_shutting_down() {
            self.next_permission_renewal = now.saturating_add(RENEWAL_INTERVAL);
            self.permission.renew(&self.client(), &self.node.view(), self.id);
        }
    }

    /// Exchanges with the probes the facts that they need while the disk hangs.
    ///
    /// A member that was allowed to stop because of its disk stays blocked, so that no other voter
    /// counts on it if the disk recovers. The reports of other voters are taken here, because a
    /// blocked host takes no other input.
    pub(super) fn follow_permission(&mut self, now: Duration) {
        self.node.set_withdrawn(self.permission.withdrawal_left(now).is_some());
        self.permission.set_disk_hung(self.node.blocked_for() >= self.request_timeout / 2);
        if let Some(probes) = self.probes.get() {
            for report in self.inbox.take_reports() {
                probes.receive(report);
            }
        }
    }
}

/// The time after which a release that has failed is repeated.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between renewals. A permission lasts a minute, so several renewals may fail.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
