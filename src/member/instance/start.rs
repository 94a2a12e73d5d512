//! The deferral of the application's calls while an instance with an anchor starts
//! (docs/design/anchor.md, "The start of a process").
//!
//! With automatic recovery, a restarted member may have to wait for a recovery too, so the requests
//! stay in the mailbox until the member knows a leader. Requests are deferred only at the start of
//! a process, and not when it loses its cluster later. The usual limit on the size of the mailbox
//! applies to them.
//!
//! The requests of remote clients are not deferred: an instance that cannot serve turns those
//! clients away, and reports what its controller is waiting for. The node's own reason would be
//! misleading, because the node knows nothing of the record.

use std::time::Duration;

use super::Instance;
use crate::{
    base::config::{ANCHORED_TTL_MAX, RecoveryWait},
    core::request::RequestError,
    member::{anchor::OUTAGE_MARGIN, controller::STARTING},
};

impl Instance {
    /// Defers the calls of the handles, and their timeouts.
    pub(super) fn begin_start(&mut self, now: Duration) {
        let controller = self.controller.lock();
        let own_wait = controller.settings().recover_after();
        // With automatic recovery, the start may first have to wait until a dead cluster can be
        // replaced.
        let mut recovery_time = own_wait.and_then(RecoveryWait::finite).unwrap_or_default();
        // `outage` is the longest outage of the anchor that a cluster should serve through
        // (`outlast_anchor_outage`). A new instance may replace a dead cluster only that much
        // later, plus 2 % for the drift of clocks and the margin that the leader adds. An
        // application that gave up earlier would restart, and begin the wait anew.
        if let (Some(_), Some(outage)) = (own_wait, controller.settings().outage()) {
            let drift = outage / 50;
            recovery_time += outage + drift + OUTAGE_MARGIN;
        }
        drop(controller);
        let ends_at = now + START_TIME + recovery_time;
        self.start_ends_at = Some(ends_at);
        let shared = self.client.shared();
        shared.start.set_waiting(ends_at, STARTING.to_owned());
        shared.mailbox.defer();
    }

    /// Admits the deferred calls if the start has ended, and otherwise fails the overdue ones.
    pub(super) fn advance_start(&mut self, now: Duration) {
        let Some(ends_at) = self.start_ends_at else { return };
        let controller = self.controller.lock();
        // The start ends once the node is a member. With automatic recovery it also needs a leader,
        // because a restarted member without one may have to wait for a recovery.
        let may_recover = controller.settings().recover_after().is_some();
        let has_started = controller
            .member_status()
            .is_some_and(|status| status.leader.is_some() || !may_recover);
        let reason = controller.waiting().unwrap_or(STARTING).to_owned();
        drop(controller);

        let shared = self.client.shared();
        if has_started {
            self.start_ends_at = None;
            shared.start.finish(now);
            shared.mailbox.admit();
            return;
        }
        shared.start.set_waiting(ends_at, reason);
        // A call's timeout counts from its arrival or from `ends_at`, whichever is later. The calls
        // that arrived before `cutoff` have timed out by now.
        let timeout = *shared.request_timeout.lock();
        let error = shared.start.timeout_error(RequestError::NoLeader);
        shared.mailbox.give_up_deferred(now, shared.start.cutoff(timeout, now), &error);
    }
}

/// The time that a start without a recovery may take: the wait until the leases of a previous
/// cluster have expired, which is their longest TTL, and 10 s for some calls to the anchor.
const START_TIME: Duration = ANCHORED_TTL_MAX.saturating_add(Duration::from_secs(10));
