//! The warning of a candidate whose times are not those of the leader (docs/design/schedules.md,
//! "Changed times").
//!
//! The leader hands over only to a candidate whose next due time is the same as its own. Of two
//! different jobs at the same path, one would therefore never run. If their next due times
//! sometimes coincide, the jobs would take turns as the leader, and each would run only part of the
//! time.
//!
//! A leader sees the times of another candidate only when it tries to hand over, which for a
//! nightly job may be 32 nights away. Each waiting candidate therefore compares the listed due
//! times with its own times periodically, at the cost of one local read, and warns if they keep
//! differing. So does a call that keeps changing the times back as the leader.

use std::{future::pending, time::Duration};

use slog::warn;

use super::{Scheduler, progress::ScheduleProgress};
use crate::core::request::Consistency;

impl Scheduler {
    /// Warns if the leader has listed other due times than this call's at two checks in a row.
    /// Never completes.
    pub(super) async fn warn_of_other_times(&self) {
        let client = self.service.client();
        let mut mismatches = 0_u64;
        while self.service.sleep(CHECK_INTERVAL).await.is_ok() {
            // Errors are ignored, because the campaign itself reports a cluster that cannot be
            // used.
            let Ok((notes, _)) = client.get(&self.paths.notes, Consistency::Local).await else {
                continue;
            };
            mismatches = if ScheduleProgress::has_other_times(&notes, &self.schedule) {
                mismatches + 1
            } else {
                0
            };
            // A single mismatch is normal during an update. Later ones do not repeat the warning.
            if mismatches == 2 {
                warn!(client.shared().logger(), "a schedule does not run, because its leader has \
                    other times: finish the update, or give each schedule a path of its own";
                    "path" => %self.path);
            }
        }
        pending().await
    }

    /// Records that this call, as a new leader, replaces the due times of the previous leader.
    /// Warns if the call's first such replacement, or its last warning, is at least
    /// [`CHECK_INTERVAL`] old.
    ///
    /// Instances that take turns as the leader may never stay candidates for the two checks that
    /// `warn_of_other_times` needs.
    pub(super) fn warn_of_repeated_change(&self) {
        let now = self.service.now();
        let mut changed_at = self.changed_times_at.lock();
        let earlier_change_at = *changed_at.get_or_insert(now);
        if now < earlier_change_at + CHECK_INTERVAL {
            return;
        }
        *changed_at = Some(now);
        warn!(self.service.client().shared().logger(), "a schedule takes turns with one that has \
            other times: finish the update, or give each schedule a path of its own";
            "path" => %self.path);
    }
}

/// The interval at which a waiting candidate compares the times. Most rolling updates are shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
