//! Finds the changes that an ACL hides from the application's followers, for a remote client whose
//! member runs a release before 0.9 and so does not report them (docs/design/service.md, "Members
//! without reports").

use std::{collections::BTreeSet, mem, time::Duration};

use super::{Follows, Group, RELOAD_DELAY, access::Detection};
use crate::{
    client::state::{followed::Scope, stream::Delivery},
    dispatch::routes::{Routes, Waiter},
    id::Zxid,
    op::{EventKind, OpError},
    request::{Consistency, Endpoint, Output, Read, ReadOp, ReadOutcome, RequestError},
};

/// The schedule of the checks.
#[derive(Default)]
pub(super) struct Checks {
    /// The time of each group's next check. A group whose check is in flight has no entry.
    due: BTreeSet<(Duration, u64)>,
}

/// The state of the checks of one group.
#[derive(Default)]
pub(super) struct GroupCheck {
    /// Whether the snapshot lacks the path, and no check has shown yet whether the path is absent
    /// or unreadable.
    may_be_denied: bool,
    /// Whether the calls that wait for the first value also wait for the check in flight.
    delays_calls: bool,
    /// The number of znodes in the snapshot, plus the creations and minus the deletions since.
    znode_count: u64,
    /// The zxid of the snapshot, or of the last transaction after it.
    zxid: Zxid,
    /// The time of the group's entry in [`Checks::due`].
    due_at: Option<Duration>,
}

impl Follows {
    /// Starts to count from a snapshot at `zxid`, and schedules the first check.
    pub(super) fn count_snapshot(
        &mut self,
        id: u64,
        zxid: Zxid,
        znode_count: usize,
        has_path: bool,
        now: Duration,
    ) {
        let group = self.groups.get_mut(&id).expect("the caller has found it");
        if !group.needs_checks() {
            return;
        }
        group.check.zxid = zxid;
        group.check.znode_count = znode_count as u64;
        // A member omits unreadable znodes, so only a check can tell whether a missing path is
        // absent or unreadable.
        group.check.may_be_denied = !has_path;
        // That check is made at once, but only if the watch has caught up. Otherwise `set_in_sync`
        // starts it, and a second one would double the requests of a client that starts many
        // followers.
        let is_urgent = !has_path && group.is_in_sync;
        self.set_due(id, if is_urgent { now } else { now.saturating_add(INTERVAL) });
        if has_path {
            self.set_denial(id, None, now);
        }
    }

    /// Counts the znodes that a transaction creates and deletes.
    pub(super) fn count_changes(&mut self, id: u64, changes: &Delivery, now: Duration) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        // The count already includes a transaction up to `check.zxid`.
        if !group.needs_checks() || changes.zxid <= group.check.zxid {
            return;
        }

        let cell = group.any_cell();
        let is_value = cell.scope == Scope::Value;
        let mut count = group.check.znode_count;
        let mut ends_denial = false;
        for event in changes.events.iter() {
            // Only a readable znode has events, so an event for the path shows that it is readable
            // again.
            ends_denial |= group.access.denial.is_some() && event.path == cell.path;
            count = match event.kind {
                EventKind::Deleted => count.saturating_sub(1),
                // Any other event shows that the single followed znode exists.
                _ if is_value => 1,
                EventKind::Created => count + 1,
                _ => count,
            };
        }
        group.check.znode_count = count;
        group.check.zxid = changes.zxid;

        if ends_denial {
            self.set_denial(id, None, now);
            // No check has looked for hidden deletions during the denial.
            if !is_value {
                self.reloads.insert(id, now.saturating_add(RELOAD_DELAY));
            }
        }
    }

    /// Starts the check for which the calls of a new group must wait, if its path may be
    /// unreadable. Returns whether they must.
    pub(super) fn check_before_calls(
        &mut self,
        id: u64,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) -> bool {
        let group = self.groups.get_mut(&id).expect("the caller has found it");
        let must_wait = group.needs_checks() && group.check.may_be_denied;
        if must_wait {
            group.check.delays_calls = true;
            self.start_check(id, endpoint, routes);
        }
        must_wait
    }

    /// Starts a bounded number of the checks that are due.
    pub(super) fn start_due_checks(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        for _ in 0..CHECKS_PER_TICK {
            match self.checks.due.first() {
                Some(&(at, id)) if at <= routes.now => self.start_check(id, endpoint, routes),
                Some(_) | None => return,
            }
        }
    }

    /// Asks for the number of znodes that the group `id` follows.
    fn start_check(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let group = self.groups.get_mut(&id).expect("a removed group has no check");
        self.checks.forget(id, &group.check);
        group.check.due_at = None;
        // A group without a watch is about to be loaded again, and that schedules another check.
        // The checks end if the client has moved to a member that makes reports.
        if group.watch.is_none() || !group.needs_checks() {
            return;
        }

        let cell = group.any_cell();
        let path = cell.path.clone();
        // For a single value, existence is the whole count. An empty copy has no znode that could
        // be gone, so only the permission matters.
        let op = if cell.scope == Scope::Value || group.check.znode_count == 0 {
            ReadOp::Exists(path)
        } else {
            // Further znodes would not change the result, so the member need not visit them.
            ReadOp::Descendants { path, max: group.check.znode_count }
        };
        match endpoint.read(Read { caller: cell.caller(), op, consistency: Consistency::Local }) {
            Ok(ticket) => routes.expect(ticket, None, Waiter::Check(id)),
            Err(_) => self.check_done(id, None, routes.now),
        }
    }

    /// Handles the response to a check, or with `None` its refusal, and schedules the next check.
    pub(in crate::dispatch) fn check_done(
        &mut self,
        id: u64,
        output: Option<Output>,
        now: Duration,
    ) {
        let Some(group) = self.groups.get(&id) else { return };
        if let Some(Output::Read { zxid, result, .. }) = output {
            // The answer counts only if the group's copy is settled, and not newer than the answer.
            // An older answer could contradict the events or the reports since.
            let is_current = group.is_in_sync && !group.is_reloading && zxid >= group.check.zxid;
            if is_current && group.needs_checks() {
                self.record_check(id, result, now);
            }
        }
        let group = self.groups.get_mut(&id).expect("it was found above");
        group.check.may_be_denied = false;
        // If the group has lost its watch since the check began, the calls wait for the next load.
        if mem::take(&mut group.check.delays_calls) && group.is_in_sync {
            group.complete_calls();
        }
        self.set_due(id, now.saturating_add(INTERVAL));
    }

    /// Records the result of a check, and reloads a copy that has a znode that is gone.
    fn record_check(&mut self, id: u64, result: Result<ReadOutcome, RequestError>, now: Duration) {
        let (found, has_more) = match result {
            Ok(ReadOutcome::Exists(stat)) => (u64::from(stat.is_some()), false),
            // The copy's count includes the path itself.
            Ok(ReadOutcome::Descendants { nodes, more }) => (nodes.saturating_add(1), more),
            Err(RequestError::Op(OpError::NoNode { .. })) => (0, false),
            Err(denial @ RequestError::Op(OpError::NoAuth { .. })) => {
                return self.set_denial(id, Some(denial.into()), now);
            }
            // After any other error, the next check asks again.
            Ok(_) | Err(_) => return,
        };
        self.set_denial(id, None, now);
        // With `has_more`, the member has stopped counting early, so `found` proves nothing.
        if found < self.groups[&id].check.znode_count && !has_more {
            self.reloads.insert(id, now);
        }
    }

    /// Replaces the time of the next check of the group `id`.
    fn set_due(&mut self, id: u64, at: Duration) {
        let check = &mut self.groups.get_mut(&id).expect("the caller has found it").check;
        self.checks.forget(id, check);
        check.due_at = Some(at);
        self.checks.due.insert((at, id));
    }
}

impl Checks {
    /// Cancels the next check of the group `id`.
    pub(super) fn forget(&mut self, id: u64, check: &GroupCheck) {
        if let Some(at) = check.due_at {
            self.due.remove(&(at, id));
        }
    }
}

impl GroupCheck {
    /// Takes over the followers of another group. Their copies may have more outdated znodes, so
    /// the higher count applies.
    pub(super) fn merge(&mut self, other: &Self) {
        self.znode_count = self.znode_count.max(other.znode_count);
    }
}

impl Group {
    /// Returns whether the host checks this group. A recipe makes its own checks.
    fn needs_checks(&self) -> bool {
        self.access.detection == Detection::Checks && self.any_cell().is_of_application
    }
}

/// The time from the answer to one check of a group to its next check.
const INTERVAL: Duration = Duration::from_secs(10);
/// The most checks in one tick. Each may visit [`ReadOp::DESCENDANTS_MAX`] znodes.
const CHECKS_PER_TICK: usize = 16;
