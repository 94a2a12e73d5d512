//! Finds the changes that an ACL hides from the followers of the application
//! (docs/design/service.md, "Hidden changes").
//!
//! A *follower* is a local copy of a path, a *cell* is the state that it shares with its handles,
//! and a *group* is a set of followers that share one watch. A *denial* is the error that keeps a
//! group from following its path. Only cells with `is_checked` are checked here, because recipes
//! check their own.
//!
//! No event reports that a znode has become unreadable, or that an unreadable znode was deleted.
//! Each group therefore counts the znodes that its copy may have, and periodically asks for their
//! number in the tree. The read is denied if the path is unreadable. If the tree has fewer znodes,
//! a deletion was hidden, and the group is loaded again.
//!
//! A group with `Scope::Value` follows a single znode, and any other follows znodes below its path.
//! A group is *in sync* once its watch has caught up after its snapshot, and *reloading* while a
//! remote client waits for a new snapshot.

use std::{collections::BTreeSet, mem, time::Duration};

use slog::warn;

use super::{Follows, Group};
use crate::{
    client::{
        Error,
        state::{
            followed::{FollowedCell, Scope, Snapshot},
            stream::Delivery,
        },
    },
    dispatch::routes::{Routes, Waiter},
    id::Zxid,
    namespace::View,
    op::{EventKind, OpError},
    path::Path,
    request::{Consistency, Endpoint, Output, Read, ReadOp, ReadOutcome, RequestError},
};

/// The schedule of the checks, and their recent warnings.
#[derive(Default)]
pub(super) struct Checks {
    /// The time of each group's next check. A group whose check is in flight has no entry.
    due: BTreeSet<(Duration, u64)>,
    /// The paths that a warning has named within [`WARNING_INTERVAL`], each with the time.
    warned: Vec<(Path, Duration)>,
}

/// The state of the checks of one group.
pub(super) struct GroupCheck {
    /// The error with which an ACL or a limit denies following the path. Each cell has a copy.
    pub(super) denial: Option<Error>,
    /// Whether the member of a remote client has sent a snapshot without the path, and no check has
    /// shown yet whether the path is absent or unreadable.
    pub(super) may_be_denied: bool,
    /// Whether the calls that wait for the first value also wait for the check in flight.
    pub(super) delays_calls: bool,
    /// The number of znodes in the snapshot, plus the creations and minus the deletions since. It
    /// is `None` for a large snapshot, which the host does not walk, until the first check provides
    /// it.
    znode_count: Option<u64>,
    /// The zxid of the snapshot, or of the last transaction after it.
    zxid: Zxid,
    /// The time of the group's entry in [`Checks::due`].
    due_at: Option<Duration>,
}

impl Follows {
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
    pub(super) fn start_check(
        &mut self,
        id: u64,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        let group = self.groups.get_mut(&id).expect("a removed group has no check");
        self.checks.forget(id, &group.check);
        group.check.due_at = None;
        // A group without a watch is about to be loaded again, and that schedules another check.
        if group.watch.is_none() {
            return;
        }

        let cell = group.any_cell();
        let path = cell.path.clone();
        // For a single value, existence is the whole count. An empty copy has no znode that could
        // be gone, so only the permission matters.
        let op = if cell.scope == Scope::Value || group.check.znode_count == Some(0) {
            ReadOp::Exists(path)
        } else {
            // Further znodes would not change the result, so the member need not visit them.
            ReadOp::Descendants {
                path,
                max: group.check.znode_count.unwrap_or(ReadOp::DESCENDANTS_MAX),
            }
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
        let Some(group) = self.groups.get_mut(&id) else { return };
        if let Some(Output::Read { zxid, result, .. }) = output {
            // The answer counts only if the group's copy is settled, and not newer than the answer.
            // An older answer could contradict the events since.
            let is_current = group.is_in_sync && !group.is_reloading && zxid >= group.check.zxid;
            if is_current && group.record_check(result) {
                self.reloads.insert(id, now);
            }
        }
        group.check.may_be_denied = false;
        // If the group has lost its watch since the check began, the calls wait for the next load.
        if mem::take(&mut group.check.delays_calls) && group.is_in_sync {
            group.complete_calls();
        }
        self.warn_of_denial(id, now);
        self.set_due(id, now.saturating_add(INTERVAL));
    }

    /// Schedules the first check after a snapshot, unless the group needs no checks.
    pub(super) fn schedule_check(&mut self, id: u64, now: Duration) {
        let group = &self.groups[&id];
        if !group.any_cell().is_checked {
            return;
        }
        // A possible denial is checked at once, but only if the watch has caught up. Otherwise
        // `set_in_sync` starts that check, and a second one would double the requests of a client
        // that starts many followers.
        let must_check_denial = group.check.may_be_denied && group.is_in_sync;
        // A snapshot that was too large to count needs its first check at once, for the count.
        let is_urgent = must_check_denial || group.check.znode_count.is_none();
        let at = if is_urgent { now } else { now.saturating_add(INTERVAL) };
        self.set_due(id, at);
    }

    /// Reports that the member has no room for the watch of the group `id`, until the next load or
    /// check succeeds.
    pub(in crate::dispatch) fn report_lack_of_room(
        &mut self,
        id: u64,
        error: Error,
        now: Duration,
    ) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let cell = group.any_cell();
        let path = cell.path.clone();
        // Only checked cells ever have their denial cleared, so an unchecked one must not get one.
        if cell.is_checked {
            group.set_denial(Some(error.clone()));
        }
        self.warn(path, &error, now);
    }

    /// Logs why the group `id` cannot read its path, if it cannot.
    pub(super) fn warn_of_denial(&mut self, id: u64, now: Duration) {
        let group = &self.groups[&id];
        if let Some(denial) = group.check.denial.clone() {
            self.warn(group.any_cell().path.clone(), &denial, now);
        }
    }

    /// Logs that `path` cannot be followed, unless a recent warning has named this path, or
    /// [`WARNED_PATHS_MAX`] others.
    fn warn(&mut self, path: Path, why: &Error, now: Duration) {
        let warned = &mut self.checks.warned;
        warned.retain(|(_, at)| now.saturating_sub(*at) < WARNING_INTERVAL);
        if warned.len() == WARNED_PATHS_MAX || warned.iter().any(|(other, _)| *other == path) {
            return;
        }
        let remedy = match why.op() {
            Some(OpError::NoAuth { .. }) => "check the password and the ACL",
            _ => "free some room on the members, or raise the limit",
        };
        warn!(self.shared.logger(), "a followed path is not readable, so its copy is empty or \
            outdated: {remedy}"; "path" => %path, "why" => %why);
        warned.push((path, now));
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
    /// Creates the state for a cell. A cell that an earlier node of this member has handed back
    /// keeps its denial.
    pub(super) fn new(cell: &FollowedCell) -> Self {
        Self {
            denial: cell.denial(),
            may_be_denied: false,
            delays_calls: false,
            znode_count: None,
            zxid: Zxid::ZERO,
            due_at: None,
        }
    }

    /// Starts to count from a snapshot. There is none if a single followed znode has become
    /// unreadable: the copy then keeps its last value, which counts as 1.
    pub(super) fn load(&mut self, zxid: Zxid, snapshot: Option<&Snapshot>) {
        self.zxid = zxid;
        self.may_be_denied = false;
        self.znode_count = match snapshot {
            Some(Snapshot::Znodes(znodes)) => Some(znodes.len() as u64),
            Some(Snapshot::View(_)) => None,
            None => Some(1),
        };
    }

    /// Takes over the followers of another group. Their copies may have more outdated znodes, so
    /// the higher count applies.
    pub(super) fn merge(&mut self, other: &Self) {
        self.znode_count = self.znode_count.max(other.znode_count);
    }
}

impl Group {
    /// Counts the znodes that a transaction creates and deletes. Returns whether it ends a denial.
    pub(super) fn count_changes(&mut self, changes: &Delivery) -> bool {
        let cell = self.any_cell();
        // The count already includes a transaction up to `check.zxid`.
        if !cell.is_checked || changes.zxid <= self.check.zxid {
            return false;
        }

        let mut znode_count = self.check.znode_count;
        let mut ends_denial = false;
        for event in changes.events.iter() {
            // Only a readable znode has events, so an event for the path shows that it is readable
            // again.
            ends_denial |= self.check.denial.is_some() && event.path == cell.path;
            znode_count = match event.kind {
                EventKind::Deleted => znode_count.map(|count| count.saturating_sub(1)),
                // Any other event shows that the single followed znode exists.
                _ if cell.scope == Scope::Value => Some(1),
                EventKind::Created => znode_count.map(|count| count + 1),
                _ => znode_count,
            };
        }

        self.check.znode_count = znode_count;
        self.check.zxid = changes.zxid;
        if ends_denial {
            self.set_denial(None);
        }
        ends_denial
    }

    /// Records whether the path is readable in a member's own tree.
    pub(super) fn note_denial_in(&mut self, view: &View) {
        let cell = self.any_cell();
        if !cell.is_checked {
            return;
        }
        let denial = match view.stat(&cell.path) {
            Err(denial @ OpError::NoAuth { .. }) => Some(RequestError::Op(denial).into()),
            Ok(_) | Err(_) => None,
        };
        self.set_denial(denial);
    }

    pub(super) fn set_denial(&mut self, denial: Option<Error>) {
        if self.check.denial == denial {
            return;
        }
        for cell in self.cells.values() {
            cell.set_denial(denial.clone());
        }
        self.check.denial = denial;
    }

    /// Records the result of a check. Returns whether the copy has a znode that is gone.
    fn record_check(&mut self, result: Result<ReadOutcome, RequestError>) -> bool {
        let (found, has_more) = match result {
            Ok(ReadOutcome::Exists(stat)) => (u64::from(stat.is_some()), false),
            // The copy's count includes the path itself.
            Ok(ReadOutcome::Descendants { nodes, more }) => (nodes + 1, more),
            Err(RequestError::Op(OpError::NoNode { .. })) => (0, false),
            Err(denial @ RequestError::Op(OpError::NoAuth { .. })) => {
                self.set_denial(Some(denial.into()));
                return false;
            }
            // After any other error, the next check asks again.
            Ok(_) | Err(_) => return false,
        };
        self.set_denial(None);
        // The first check of a large snapshot only provides the count. With `has_more`, the member
        // has stopped counting early, so `found` proves nothing.
        let counted = *self.check.znode_count.get_or_insert(found);
        found < counted && !has_more
    }
}

/// The time from the answer to one check of a group to its next check.
const INTERVAL: Duration = Duration::from_secs(10);
/// The most checks in one tick. Each may visit [`ReadOp::DESCENDANTS_MAX`] znodes.
const CHECKS_PER_TICK: usize = 16;
/// The time after which the warning about a path is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The most paths that the warnings of one interval name.
const WARNED_PATHS_MAX: usize = 10;
