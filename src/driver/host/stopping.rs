//! The upkeep of the permission to stop that needs the host's turns (docs/design/instances.md,
//! "Permission to stop"). `probes` has the request for it.

use std::time::Duration;

use super::Host;

impl Host {
    /// Releases a permission that names this member but was not granted to this process, such as
    /// one from before a restart. This waits until the member is ready, because the next voter may
    /// stop as soon as the permission is free.
    pub(super) fn release_stale_permission(&mut self, now: Duration) {
        if now >= self.next_permission_release
            && self.stop_permission.is_stale(&self.node.view(), self.id)
            && self.node.status().check_ready().is_ok()
        {
            self.next_permission_release = now.saturating_add(RELEASE_INTERVAL);
            self.stop_permission.release(&self.client(), self.id);
        }
    }

    /// Keeps the permission from expiring during a shutdown, which may wait minutes for a scheduled
    /// run. Another voter could otherwise get it, and stop at the same time as this one.
    pub(super) fn renew_permission(&mut self, now: Duration) {
        if now >= self.next_permission_renewal && self.shared.services.is_shutting_down() {
            self.next_permission_renewal = now.saturating_add(RENEWAL_INTERVAL);
            self.stop_permission.renew(&self.client(), &self.node.view(), self.id);
        }
    }

    /// Exchanges with the probes the facts that they need while the disk hangs.
    ///
    /// A member whose disk hangs cannot write the znode, and may be allowed to stop without it.
    /// That member is then *withdrawn* for a minute: its node stays blocked, as it is by a hung
    /// write, so that no other voter counts on it if the disk recovers. The probes ask the other
    /// voters whether they are up. Their reports are taken here, because a blocked host takes no
    /// other input.
    pub(super) fn sync_stop_permission(&mut self, now: Duration) {
        self.node.set_withdrawn(self.stop_permission.withdrawal_left(now).is_some());
        // The disk counts as hung after half of the request timeout. A write of the permission's
        // znode is then unlikely to succeed in time.
        self.stop_permission.set_disk_hung(self.node.blocked_for() >= self.request_timeout / 2);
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
