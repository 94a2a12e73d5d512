//! Finds the changes that an ACL hides from the watch of a follower, and reports their effect
//! (docs/design/service.md, "Hidden changes").
//!
//! A change is *hidden* if the watch selects it but gets no event for it. A report names no znode,
//! so that it reveals only what the follower's client could find out by reading.
//!
//! A copy is outdated after the hidden deletion of the followed path. It is also outdated after a
//! hidden deletion below that path, if a znode that the client could read has been hidden since the
//! snapshot. Znodes that were never readable thus come and go without a reload. A write that hides
//! nothing from a watch causes no further work for it. Only a znode's own ACL decides whether it is
//! readable, so those of its ancestors cause no report.
//!
//! A watch that catches up from the history, after a failover or the installation of a snapshot,
//! gets the reports for those changes too. The first report precedes the snapshot, so
//! `Followed::error` is correct as soon as `follow` returns.

#![cfg_attr(not(feature = "driver"), allow(dead_code, reason = "only a host has followers"))]

use super::Watches;
use crate::{
    base::{
        op::{EventKind, Identities},
        path::Path,
    },
    core::{
        namespace::{Change, Namespace},
        request::{Access, WatchId},
    },
};

/// The effects of the changes that one transaction hides from a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct HiddenChanges {
    /// Whether there are any.
    exist: bool,
    /// Whether one of their znodes was readable before or after its change, and so may be in the
    /// copy or belong there.
    hide_readable: bool,
    /// Whether one of them is a deletion.
    delete: bool,
    /// Whether one of them calls for a reload, whatever the copy has.
    need_reload: bool,
}

/// The state of the reports for one watch.
#[derive(Debug)]
pub(super) struct AccessTracker {
    /// Whether the watched path was unreadable at the last report.
    is_denied: bool,
    /// Whether the copy may have a znode that has become unreadable. Other unreadable znodes can
    /// come and go without a report.
    may_have_hidden: bool,
    /// Whether `Outdated` was reported. Once is enough, because a reload replaces the watch.
    is_outdated: bool,
    /// Whether `Shrunk` was reported, which is also needed only once.
    has_shrunk: bool,
}

impl Watches {
    /// Starts the reports for a watch that was just inserted, and returns the first.
    pub(crate) fn report_access(&mut self, id: WatchId, namespace: &Namespace) -> Option<Access> {
        let cursor = self.cursors.get_mut(&id)?;
        let is_denied = namespace.denies_reading(cursor.watch.filter.path(), &cursor.identities);
        // This member does not know what was hidden from a resumed watch before its position.
        let may_have_hidden = cursor.watch.from.is_some();
        cursor.access = Some(AccessTracker {
            is_denied,
            may_have_hidden,
            is_outdated: false,
            has_shrunk: false,
        });
        Some(if is_denied { Access::Denied } else { Access::Granted })
    }

    /// Takes the oldest report.
    pub(crate) fn next_access_report(&mut self) -> Option<(WatchId, Access)> {
        self.access_reports.pop_front()
    }

    /// Takes the reports for the watches that meet `condition`, and returns those watches.
    pub(crate) fn take_reported(&mut self, condition: impl Fn(WatchId) -> bool) -> Vec<WatchId> {
        let watches = self.access_reports.iter().map(|&(watch, _)| watch);
        let reported = watches.filter(|&watch| condition(watch)).collect();
        self.access_reports.retain(|&(watch, _)| !condition(watch));
        reported
    }

    pub(crate) fn has_access_reports(&self) -> bool {
        !self.access_reports.is_empty()
    }
}

impl HiddenChanges {
    /// Adds a change that is hidden from `who`, whose watch is at the path `watched`.
    pub(super) fn add(
        &mut self,
        change: &Change,
        watched: &Path,
        who: &Identities,
        namespace: &Namespace,
    ) {
        let is_deletion = change.kind == Some(EventKind::Deleted);
        self.exist = true;
        self.hide_readable |= change.was_readable_by(who);
        self.delete |= is_deletion;
        // A recipe may wait for the deletion of a znode that it could never read.
        self.need_reload |= is_deletion && change.path == *watched;
        // A transaction hides all changes of a path if it is unreadable after any of them, although
        // the last one may leave a readable znode.
        self.need_reload |= namespace.is_result_readable(change, who);
    }

    pub(super) fn exist(self) -> bool {
        self.exist
    }
}

impl AccessTracker {
    /// Returns whether a transaction with these hidden changes can cause a report.
    pub(super) fn is_affected_by(&self, hidden: HiddenChanges) -> bool {
        // A denial begins with a hidden change, but may end with a visible one.
        hidden.exist || self.is_denied
    }

    /// Records a transaction, and returns the report that is due, if any. `is_denied` is whether
    /// the watched path is unreadable now.
    pub(super) fn record(&mut self, hidden: HiddenChanges, is_denied: bool) -> Option<Access> {
        let was_denied = std::mem::replace(&mut self.is_denied, is_denied);
        self.may_have_hidden |= hidden.hide_readable;
        // A client must not learn of changes below a path that it may not read. It loads such a
        // subtree again when the denial ends.
        if is_denied {
            return if was_denied { None } else { Some(Access::Denied) };
        }
        let needs_reload = hidden.need_reload || (hidden.delete && self.may_have_hidden);
        if needs_reload && !self.is_outdated {
            self.is_outdated = true;
            return Some(Access::Outdated);
        }
        if hidden.hide_readable && !self.has_shrunk {
            self.has_shrunk = true;
            return Some(Access::Shrunk);
        }
        if was_denied { Some(Access::Granted) } else { None }
    }
}
