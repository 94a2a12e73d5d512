//! Applies a member's reports of what an ACL hides from followers, and warns of denials
//! (docs/design/service.md, "Hidden changes").
//!
//! A reload costs as much as the subtree is large, so the reloads of a follower that keeps becoming
//! outdated are `RELOAD_INTERVAL` apart. If it is outdated again before each one has completed, its
//! error becomes `ChangesTooFast` with the third.

use std::{collections::BTreeSet, mem, time::Duration};

use slog::warn;

use super::{Follows, Group, RELOAD_DELAY};
use crate::{
    base::{
        op::{OpError, Rights},
        path::Path,
    },
    client::{Error, state::followed::Scope},
    core::request::{Access, RequestError},
};

/// A group's knowledge of what is hidden from it.
#[derive(Default)]
pub(super) struct GroupAccess {
    /// Whether a member reports the hidden changes. None does from the start of the group, or from
    /// a failed load, until a member has confirmed a watch.
    pub(super) has_reports: bool,
    /// The error with which an ACL or a limit denies following the path. Each cell has a copy.
    pub(super) denial: Option<Error>,
    /// The latest time for the reload, while the group is outdated.
    pub(super) reload_deadline: Option<Duration>,
    /// The earliest time for the reload if the group becomes outdated again.
    next_reload_from: Duration,
}

/// The denials of the application's followers, and the recent warnings.
#[derive(Default)]
pub(super) struct Warnings {
    /// The groups whose warning is repeated, because they still have a denial.
    pub(super) denied: BTreeSet<u64>,
    /// The paths that a warning has named within [`WARNING_INTERVAL`], each with the time.
    warned: Vec<(Path, Duration)>,
}

impl Follows {
    /// Handles a member's report for the group `id`.
    pub(in crate::driver::dispatch) fn access_reported(
        &mut self,
        id: u64,
        access: Access,
        now: Duration,
    ) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.set_has_reports(true);
        let cell = group.any_cell();
        if access == Access::Denied {
            let denial = OpError::NoAuth { path: cell.path.clone(), right: Rights::READ };
            return self.set_denial(id, Some(RequestError::Op(denial).into()), now);
        }

        // The member says nothing of the znodes below a path while that is unreadable.
        let ends_denial = group.access.denial.is_some() && cell.scope != Scope::Value;
        // Only a reload tells the application which znodes are hidden.
        let is_inexact = access == Access::Shrunk && cell.is_of_application;
        if access == Access::Outdated || ends_denial || is_inexact {
            self.set_outdated(id, now);
        }
        self.set_denial(id, None, now);
    }

    /// Schedules the reload of a group that has missed a change.
    fn set_outdated(&mut self, id: u64, now: Duration) {
        // A mirror records nothing until the reload, so no other group may take its position.
        self.stop_merging(id);
        let group = self.groups.get_mut(&id).expect("the caller has found it");
        let access = &mut group.access;
        if access.reload_deadline.is_some() {
            return;
        }
        let deadline = now.saturating_add(RELOAD_INTERVAL);
        let at = access.next_reload_from.clamp(now.saturating_add(RELOAD_DELAY), deadline);
        access.reload_deadline = Some(deadline);
        access.next_reload_from = at.saturating_add(RELOAD_INTERVAL);
        self.reloads.entry(id).or_insert(at);
        group.publish_lag();
    }

    /// Reports that the member has no room for the watch of the group `id`, until a member has
    /// confirmed a watch.
    pub(in crate::driver::dispatch) fn report_lack_of_room(
        &mut self,
        id: u64,
        error: Error,
        now: Duration,
    ) {
        let Some(group) = self.groups.get(&id) else { return };
        // `set_denial` logs nothing for a recipe, which cannot find this cause by a read.
        self.warn(group.any_cell().path.clone(), &error, now);
        self.set_denial(id, Some(error), now);
    }

    /// Replaces the denial of the group `id`.
    fn set_denial(&mut self, id: u64, denial: Option<Error>, now: Duration) {
        let group = &self.groups[&id];
        if group.any_cell().scope == Scope::Mirror {
            match (&group.access.denial, &denial) {
                (None, Some(_)) => self.stop_merging(id),
                // The mirror has recorded nothing during the denial.
                (Some(_), None) => self.set_outdated(id, now),
                (None, None) | (Some(_), Some(_)) => {}
            }
        }
        let group = self.groups.get_mut(&id).expect("the caller has found it");
        if group.access.denial != denial {
            for cell in group.cells.values() {
                cell.set_denial(denial.clone());
            }
            group.access.denial.clone_from(&denial);
            group.publish_lag();
        }
        let cell = group.any_cell();
        match denial {
            // A recipe decides itself what a denial means.
            Some(denial) if cell.is_of_application => {
                let path = cell.path.clone();
                self.warnings.denied.insert(id);
                self.warn(path, &denial, now);
            }
            Some(_) | None => {
                self.warnings.denied.remove(&id);
            }
        }
    }

    /// Repeats the warnings of the denials that last, once an earlier warning has expired.
    pub(super) fn repeat_warnings(&mut self, now: Duration) {
        let Warnings { denied, warned } = &mut self.warnings;
        let count = warned.len();
        warned.retain(|(_, at)| now.saturating_sub(*at) < WARNING_INTERVAL);
        if warned.len() == count {
            return;
        }
        let ids: Vec<u64> = denied.iter().copied().take(WARNED_PATHS_MAX).collect();
        for id in ids {
            let group = &self.groups[&id];
            let denial = group.access.denial.clone().expect("a listed group has a denial");
            self.warn(group.any_cell().path.clone(), &denial, now);
        }
    }

    /// Logs that `path` cannot be followed, unless a recent warning has named this path, or
    /// [`WARNED_PATHS_MAX`] others.
    fn warn(&mut self, path: Path, why: &Error, now: Duration) {
        let warned = &mut self.warnings.warned;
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
}

impl Group {
    /// Returns whether this is a mirror that must stay at its last transaction until it is loaded
    /// again. With the later changes but without the hidden ones, it would be no state of the tree.
    pub(super) fn is_paused(&self) -> bool {
        self.any_cell().scope == Scope::Mirror
            && (self.access.reload_deadline.is_some() || self.access.denial.is_some())
    }

    /// Records whether a member reports the hidden changes, and tells the cells.
    pub(super) fn set_has_reports(&mut self, has_reports: bool) {
        if mem::replace(&mut self.access.has_reports, has_reports) != has_reports {
            for cell in self.cells.values() {
                cell.set_has_reports(has_reports);
            }
        }
    }
}

impl GroupAccess {
    /// Creates the state for a cell with this denial. A cell that an earlier node of this member
    /// has handed back may have one.
    pub(super) fn new(denial: Option<Error>) -> Self {
        Self { denial, ..Self::default() }
    }
}

/// The time between the reloads of a group that keeps becoming outdated. It is also the longest
/// time for which changes of ACLs can put off such a reload.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which the warning about a path is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The most paths that the warnings of one interval name.
const WARNED_PATHS_MAX: usize = 10;
