//! Falls back to a longer TTL if the network is too slow for the configured one
//! (docs/design/recipes.md, "Late renewals"). No safety rule depends on this check.
//!
//! Each periodic check that finds a new late renewal counts as a *strike* against the session.
//!
//! The session that replaces a late one has twice the TTL, or the TTL that the latency needs if
//! that is more, but at most the default TTL. During a fallback, the service periodically times an
//! empty write. The fallback ends once that write takes at most a quarter of the configured TTL.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use slog::{info, warn};

use super::Ttl;
use crate::{
    base::{id::SessionId, op::Txn},
    client::{Client, Error},
    service::{Service, inner::Inner, writes::WriteOrigin},
    sys::task::Task,
};

/// The state of the fallback, which lasts across sessions.
#[derive(Default)]
pub(super) struct Fallback {
    /// The TTL that new sessions ask for instead of the configured one.
    pub(super) ttl: Option<Duration>,
    late_renewals: Option<LateRenewals>,
    /// The task that ends the fallback once writes are fast again.
    end_task: Option<Task>,
}

/// The late renewals of one session.
struct LateRenewals {
    session: SessionId,
    /// The total number of late renewals at the last check.
    total: u64,
    /// The number of checks that have found new ones, with no long gap between them.
    strikes: u32,
    /// The time of the latest strike.
    latest_at: Duration,
}

impl Inner {
    /// Replaces a session whose renewals keep arriving late with one that has a longer TTL.
    pub(in crate::service) fn check_renewals(self: &Arc<Self>) {
        let Some((session, _)) = self.session.current() else { return };
        let ttl = session.ttl();
        // If renewals are late even at the default TTL, the cluster is overloaded, and new sessions
        // would only add to that.
        if ttl >= Service::TTL {
            return;
        }

        let late_total = session.cell().expiry.late_renewals();
        let strikes =
            self.session.fallback.lock().count_strikes(session.id(), late_total, self.client.now());
        if strikes < STRIKES_MAX {
            return;
        }

        // `allowance(1)` is twice the measured time of a write.
        let longer = longer_ttl(ttl, self.client.shared().write_latency.allowance(1));
        warn!(self.client.shared().logger(), "renewals keep arriving after the lease has run out, \
            so this instance falls back to a longer TTL: choose one that suits the latency of \
            the network and the disks"; "ttl" => ?ttl, "fallback" => ?longer);
        let end_task =
            self.client.spawn_cancellable(end_when_fast(Arc::downgrade(self), self.client.clone()));
        let fallback =
            Fallback { ttl: Some(longer), late_renewals: None, end_task: Some(end_task) };
        // Dropping a task calls wakers, which must not happen under the lock.
        let _earlier = std::mem::replace(&mut *self.session.fallback.lock(), fallback).end_task;
        // A session's TTL cannot grow, so only a new session gets the longer one.
        self.session.abandon();
    }

    /// Times an empty write, and ends the fallback if the write took at most a quarter of the
    /// configured TTL. New sessions then ask for that TTL again. Returns whether the fallback has
    /// ended.
    async fn try_end_fallback(self: &Arc<Self>) -> Result<bool, Error> {
        let Some((session, granted)) = self.session.current() else { return Ok(false) };
        let (Ttl::Regular(configured) | Ttl::Short(configured)) = self.session.ttl;

        let limits = self.client.status().await?.limits;
        let start = self.client.now();
        self.txn(WriteOrigin::Session(Arc::clone(session.cell())), Txn::all([])).await?;
        // A write that only just fits into the TTL would soon bring the fallback back.
        if self.client.now().saturating_sub(start) > configured / 4 {
            return Ok(false);
        }

        self.session.fallback.lock().ttl = None;
        // The current session can be shortened only for a fast takeover (`Ttl::Short`), and only if
        // it was granted the cluster's minimum TTL, as it is if the fallback's TTL does not exceed
        // that minimum. Otherwise it keeps the longer TTL, because replacing the session would
        // interrupt the jobs.
        if matches!(self.session.ttl, Ttl::Short(_)) && granted <= limits.session_ttl_min {
            session.shorten(configured);
            info!(self.client.shared().logger(), "writes are fast again, so this instance returns \
                to its own TTL"; "ttl" => ?configured);
        }
        Ok(true)
    }
}

impl Fallback {
    /// Records that `session` has had `late_total` late renewals. Returns its number of strikes.
    fn count_strikes(&mut self, session: SessionId, late_total: u64, now: Duration) -> u32 {
        if self.late_renewals.as_ref().is_some_and(|earlier| earlier.session != session) {
            self.late_renewals = None;
        }
        let late_renewals = self.late_renewals.get_or_insert(LateRenewals {
            session,
            total: 0,
            strikes: 0,
            latest_at: now,
        });
        if now.saturating_sub(late_renewals.latest_at) > GAP_MAX {
            late_renewals.strikes = 0;
        }
        // The end of an outage brings several late renewals at once, which count as one strike.
        if late_total > late_renewals.total {
            late_renewals.total = late_total;
            late_renewals.strikes += 1;
            late_renewals.latest_at = now;
        }
        late_renewals.strikes
    }
}

/// Returns the TTL that replaces `ttl`, if a write may take as long as `write_time`. It is at least
/// doubled, so that a few fallbacks reach the default, which is the limit.
fn longer_ttl(ttl: Duration, write_time: Duration) -> Duration {
    (MARGIN + write_time).max(2 * ttl).min(Service::TTL)
}

/// Ends the fallback once its cause is gone. It holds the service weakly while it sleeps, so that
/// the service can be dropped.
async fn end_when_fast(weak: Weak<Inner>, client: Client) {
    loop {
        client.sleep(LATENCY_CHECK_INTERVAL).await;
        let Some(service) = weak.upgrade() else { return };
        // After an error the longer TTL stays, and the next round tries again.
        if client.is_stopped() || service.try_end_fallback().await == Ok(true) {
            return;
        }
    }
}

/// The number of strikes that starts a fallback. It is more than a few elections or stalls in a row
/// can cause.
const STRIKES_MAX: u32 = 6;
/// The time without a strike after which the count starts again. It is longer than the interval of
/// keep-alives at any TTL that is checked.
const GAP_MAX: Duration = Duration::from_secs(5);
/// The part of the shortest workable TTL that does not depend on the latency
/// (docs/design/sessions.md, "The margin for an election").
const MARGIN: Duration = Duration::from_secs(1);
/// The interval at which a fallback times a write, to find out whether it can end.
const LATENCY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_longer_ttl_is_at_least_doubled_suits_the_latency_and_is_at_most_the_default() {
        assert_eq!(longer_ttl(2 * SECOND, SECOND), 4 * SECOND);
        // The write time plus `MARGIN` exceeds the doubled TTL.
        assert_eq!(longer_ttl(SECOND / 2, 2 * SECOND), 3 * SECOND);
        assert_eq!(longer_ttl(6 * SECOND, SECOND), Service::TTL);
    }

    #[test]
    fn strikes_start_again_after_a_gap_and_with_each_session() {
        let [first, second] = [1, 2].map(|id| SessionId::new(id).unwrap());
        let mut fallback = Fallback::default();
        // The arguments are the session, its total of late renewals, and the time of the check.
        assert_eq!(fallback.count_strikes(first, 3, SECOND), 1);
        assert_eq!(fallback.count_strikes(first, 3, 2 * SECOND), 1);
        assert_eq!(fallback.count_strikes(first, 4, SECOND + GAP_MAX), 2);
        assert_eq!(fallback.count_strikes(first, 5, 60 * SECOND), 1);
        assert_eq!(fallback.count_strikes(second, 0, 61 * SECOND), 0);
        assert_eq!(fallback.count_strikes(second, 1, 62 * SECOND), 1);
    }
}
