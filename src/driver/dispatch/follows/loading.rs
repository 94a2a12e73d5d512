//! Gives followers their snapshots, and tells their handles while they are behind
//! (docs/design/service.md, "Followers").

use std::{mem, sync::Arc, time::Duration};

use slog::warn;

use super::{Follows, Group, access::RELOAD_INTERVAL};
use crate::{
    base::{
        cost::{self, Unit},
        id::Zxid,
    },
    client::{
        Error,
        state::{feed::Feed, followed::Scope, snapshot::Snapshot},
    },
    core::{
        namespace::{Contents, View},
        remote::ZnodeEntry,
    },
};

impl Follows {
    /// Replaces the state of a group with that of a member's own tree.
    pub(super) fn load_view(&mut self, id: u64, view: View) {
        let zxid = view.zxid();
        let filter = self.groups[&id].any_cell().filter();
        let (snapshot, unfinished) = Snapshot::of(Contents::new(view, &filter));
        self.copies.extend(unfinished);
        self.load(id, zxid, snapshot);
        self.set_in_sync(id);
    }

    /// Replaces the state of a group with the znodes that a member has sent.
    pub(in crate::driver::dispatch) fn load_znodes(
        &mut self,
        id: u64,
        zxid: Zxid,
        nodes: Vec<ZnodeEntry>,
    ) {
        self.load(id, zxid, Snapshot::received(nodes));
    }

    /// Records that the watch of a group has caught up after its snapshot, and completes the calls
    /// that wait for the first value.
    pub(in crate::driver::dispatch) fn set_in_sync(&mut self, id: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        if !mem::replace(&mut group.is_in_sync, true) {
            group.outpaced_until = None;
            group.publish_lag();
            for cell in group.cells.values() {
                cell.set_loaded(Ok(()));
            }
        }
    }

    /// Records that responses may overtake the events of a group's watch.
    pub(in crate::driver::dispatch) fn fell_behind(&mut self, id: u64) {
        self.stop_merging(id);
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.is_in_sync = false;
        group.publish_lag();
    }

    /// Fails the load of a group whose changes fill the connection. The next attempt waits, because
    /// each one delays the client's other calls.
    pub(in crate::driver::dispatch) fn changes_too_fast(&mut self, id: u64, now: Duration) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.outpaced_until = Some(now.saturating_add(RELOAD_INTERVAL));
        let error = Error::ChangesTooFast { path: group.any_cell().path.clone() };
        warn!(self.shared.logger(), "a followed path cannot be loaded"; "why" => %error);
        self.load_failed(id, error);
    }

    /// Copies further znodes out of the views that unread snapshots hold.
    pub(super) fn advance_copies(&mut self) {
        let mut budget = COPIED_PER_TICK;
        self.copies.retain(|copy| copy.advance(&mut budget));
    }

    /// Starts a new feed for the changes after the snapshot at `zxid`.
    fn load(&mut self, id: u64, zxid: Zxid, mut snapshot: Snapshot) {
        self.stop_merging(id);
        self.reloads.remove(&id);
        let Some(group) = self.groups.get_mut(&id) else { return };
        // The member's report precedes the snapshot. A single znode that has become unreadable
        // keeps its last value, because its absence would look like a deletion.
        let is_hidden = group.any_cell().scope == Scope::Value && group.access.denial.is_some();
        snapshot.may_hide_root = group.access.denial.is_some() || !group.access.has_reports;
        let feed = Arc::new(Feed::after(zxid));
        cost::count(Unit::Change, group.cells.len());
        for cell in group.cells.values() {
            let keeps_value = is_hidden && cell.version() > 0;
            cell.join(&feed, (!keeps_value).then(|| snapshot.clone()));
        }
        group.feed = Some(feed);
        group.access.reload_deadline = None;
        group.is_reloading = false;
        group.loads_while_behind = group.loads_while_behind.saturating_add(1);
        group.publish_lag();
    }
}

impl Group {
    /// Tells the application's handles whether their copies may lack acknowledged writes.
    pub(super) fn publish_lag(&mut self) {
        let cell = self.any_cell();
        // A recipe guards its writes, and must not wait for a reload to see the other changes.
        if !cell.is_of_application {
            return;
        }
        let path = cell.path.clone();
        let is_behind =
            !self.is_in_sync || self.access.reload_deadline.is_some() || self.is_paused();
        if !is_behind || self.access.denial.is_some() {
            self.loads_while_behind = 0;
        }
        // A change of an ACL during each load can keep a copy behind for ever.
        let lag = if self.outpaced_until.is_some() || self.loads_while_behind > FUTILE_LOADS_MAX {
            Some(Error::ChangesTooFast { path })
        } else {
            is_behind.then_some(Error::Behind { path })
        };
        for cell in self.cells.values() {
            cell.set_lag(lag.clone());
        }
    }
}

/// The number of znodes that the host copies for unread snapshots in one tick.
const COPIED_PER_TICK: usize = 8_192;
/// The number of loads after which a copy may still be behind, before that becomes an error.
const FUTILE_LOADS_MAX: u32 = 2;
