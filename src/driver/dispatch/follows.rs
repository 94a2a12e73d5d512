//! Keeps followed paths up to date (docs/design/service.md, "Followers").
//!
//! When a follower's watch ends, the follower is loaded again before any further response is
//! delivered, or its handles are told that it is behind (`loading`).
//!
//! The member reports the changes that an ACL hides from a watch (`access`).
//!
//! A write costs one event for each group of followers whose path is at or above the written znode,
//! whatever the number of handles.
//!
//! A new follower starts with a snapshot and a watch of its own. It cannot start from the copy of
//! an older follower, which may have znodes that have since become unreadable. Once the new watch
//! and the older one have both caught up and delivered the same transaction, they are at the same
//! position. The watch with the newer snapshot is then cancelled, and its followers read the other
//! feed.
//!
//! A follower is loaded after a linearizable read, which proves that the node has caught up. No
//! such read completes during an outage. So if the node has no leader, but has caught up at some
//! time since its start, the follower is loaded from the node's tree without the read. If a repair
//! or a recovery replaces the node, existing followers keep their values until the new node has
//! caught up.
//!
//! A watch gets no events for a znode while an ACL makes that znode unreadable, so the copy can
//! become outdated. A follower therefore also watches ACL changes. The event of an ACL change that
//! makes a znode readable carries the znode's data, which is enough to correct a single value. A
//! subtree is loaded again.

mod access;
mod loading;

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use self::access::{GroupAccess, Warnings};
use crate::{
    base::{
        collections::{self, SlabMap},
        cost::{self, Unit},
        id::Zxid,
        mutant::Mutant,
        op::EventKind,
        path::Path,
    },
    client::{
        Error, Shared,
        state::{
            feed::Feed,
            followed::{FollowedCell, Freshness, Scope},
            snapshot::UnfinishedCopy,
            stream::Delivery,
        },
    },
    core::request::{Caller, Consistency, Endpoint, Read, ReadOp, SubmitError, Ticket, WatchId},
    driver::dispatch::routes::{Routes, Waiter, WatchOwner},
    sys::task::Notify,
};

/// The followers of one host. Each is represented by a [`FollowedCell`], which it shares with its
/// handles.
pub(super) struct Follows {
    shared: Arc<Shared>,
    /// The groups by their ids. A group has the id of the cell that it has started with.
    groups: SlabMap<u64, Group>,
    /// The path and id of each group.
    by_path: BTreeSet<(Path, u64)>,
    /// The group of each cell.
    group_of: SlabMap<u64, u64>,
    /// For each [selection](Group::selection), the newest recorded transaction and a group whose
    /// watch is exactly at that transaction. The next group that records it is merged with that
    /// group.
    merge_targets: SlabMap<u64, (Zxid, u64)>,
    /// The linearizable reads in flight, each with the groups that are loaded after it.
    barriers: SlabMap<Ticket, Vec<u64>>,
    /// Groups whose barrier or watch failed. They are retried at the next tick.
    retries: Vec<u64>,
    /// The groups that are to be loaded again, each with the due time.
    reloads: SlabMap<u64, Duration>,
    /// The snapshots that still hold a view of the tree, oldest first.
    copies: Vec<UnfinishedCopy>,
    warnings: Warnings,
    /// The notifications for the changes in this batch of outputs.
    pending_wakeups: Vec<Notify>,
    /// Whether this node has caught up with a leader since it started, so that its tree is not the
    /// empty one of a joining member. Never set on remote clients, which have no tree.
    has_caught_up: bool,
}

/// The followers that share one watch.
struct Group {
    /// The cells by their ids. Invariant: there is at least one.
    cells: SlabMap<u64, Arc<FollowedCell>>,
    /// Identifies the followed znodes. Groups have the same number if they have the same path,
    /// scope and identities, and only those can be merged.
    selection: u64,
    /// `None` until the group is loaded, and again after its watch has ended or was refused.
    watch: Option<WatchId>,
    /// The changes after the last snapshot, once there is one.
    feed: Option<Arc<Feed>>,
    /// Whether the watch delivers its events before the responses that reflect them. On a member,
    /// this holds as soon as the group is loaded.
    is_in_sync: bool,
    /// Whether a remote client has requested a new snapshot for the same watch.
    is_reloading: bool,
    /// Set if the znodes have changed too fast for a load since the group was last in sync. It is
    /// the earliest time for the next attempt.
    outpaced_until: Option<Duration>,
    /// The number of snapshots since the handles were last up to date.
    loads_while_behind: u32,
    access: GroupAccess,
}

impl Follows {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            groups: SlabMap::new(),
            by_path: BTreeSet::new(),
            group_of: SlabMap::new(),
            merge_targets: SlabMap::new(),
            barriers: SlabMap::new(),
            retries: Vec::new(),
            reloads: SlabMap::new(),
            copies: Vec::new(),
            warnings: Warnings::default(),
            pending_wakeups: Vec::new(),
            has_caught_up: false,
        }
    }

    /// Takes over the followers that handles have created, and those that the previous node of this
    /// member has handed back. Returns whether there were any.
    pub(super) fn adopt(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) -> bool {
        let cells = mem::take(&mut *self.shared.followed.lock());
        if cells.is_empty() {
            return false;
        }

        // The groups that may be loaded only once the endpoint has caught up.
        let mut waiting = Vec::new();
        for (id, cell) in cells.into_iter().filter(|(_, cell)| !cell.is_dropped()) {
            // With `Freshness::Local`, the caller accepts the tree as it is.
            let accepts_any_tree =
                cell.freshness == Freshness::Local || Mutant::FollowsEmptyTree.active();
            self.add_group(cell);
            if accepts_any_tree {
                self.arm(id, endpoint, routes);
            } else {
                waiting.push(id);
            }
        }
        if !waiting.is_empty() {
            self.start_barrier(waiting, endpoint, routes);
        }
        true
    }

    /// Removes the follower with the id `cell`, and the watch of its group if it was the last.
    pub(super) fn remove(&mut self, cell: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let Some(id) = self.group_of.remove(&cell) else { return };
        let group = self.groups.get_mut(&id).expect("each cell has a group");
        if group.cells.len() > 1 {
            group.cells.remove(&cell);
        } else {
            self.remove_group(id, endpoint, routes);
        }
    }

    /// Loads the group of the follower with the id `cell` again, at the next tick.
    pub(super) fn request_reload(&mut self, cell: u64, now: Duration) {
        if let Some(&id) = self.group_of.get(&cell) {
            self.reloads.insert(id, now);
        }
    }

    /// Records the events of one transaction for the group `id`, and merges the group if another
    /// one is at the same transaction.
    pub(super) fn record(
        &mut self,
        id: u64,
        changes: Delivery,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        let Some(group) = self.groups.get(&id) else { return };
        let Some(feed) = &group.feed else { return };
        if group.is_paused() {
            return;
        }
        let cell = group.any_cell();
        // A mirror has no unreadable znodes if the member reports them.
        let is_exact = cell.scope == Scope::Mirror && group.access.has_reports;
        let has_new_acl = || changes.events.iter().any(|event| event.kind == EventKind::AclChanged);
        if cell.scope != Scope::Value && !is_exact && has_new_acl() {
            // The reload drops the znodes that are unreadable, or were deleted while they were. A
            // single value needs none, because the event itself has its data.
            let deadline = group.access.reload_deadline.unwrap_or(Duration::MAX);
            self.reloads.insert(id, routes.now.saturating_add(RELOAD_DELAY).min(deadline));
        }

        let zxid = changes.zxid;
        let is_recorded = cell.record(feed, changes.into_changes(), &mut self.pending_wakeups);
        // Only a group that is exactly at this transaction can be merged. The snapshot of any other
        // may be newer, or is about to be replaced.
        if is_recorded && group.is_in_sync && !group.is_reloading {
            let selection = group.selection;
            self.try_merge(id, selection, zxid, endpoint, routes);
        }
    }

    /// Merges the group `id`, which has just recorded `zxid`, with another group of its `selection`
    /// that is at the same transaction. If the group is ahead of the others, it becomes the target
    /// for them instead.
    fn try_merge(
        &mut self,
        id: u64,
        selection: u64,
        zxid: Zxid,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        let (target_zxid, target) = self.merge_targets.entry(selection).or_insert((zxid, id));
        if *target_zxid < zxid {
            *target_zxid = zxid;
            *target = id;
        } else if *target_zxid == zxid && *target != id {
            // The watch that has run since the older snapshot knows of every znode that was hidden
            // from either group, so only that one reports all their deletions. This order also
            // bounds the moves of cells, each of which keeps its previous feed until it is read: a
            // new follower never moves the cells of earlier ones.
            let mut ids = [id, *target];
            collections::sort_by_key(&mut ids, |id| {
                (self.groups[id].feed.as_ref().map(|feed| feed.snapshot_zxid), *id)
            });
            let [older, newer] = ids;
            *target = older;
            self.merge(newer, older, endpoint, routes);
        }
    }

    /// Wakes the readers that wait for a change. This runs once for each batch of outputs, so that
    /// a reader is not woken for each transaction in it.
    pub(super) fn wake(&mut self) {
        cost::count(Unit::Change, self.pending_wakeups.len());
        for changed in self.pending_wakeups.drain(..) {
            changed.notify_all();
        }
    }

    /// Handles the response to a barrier, the linearizable read for which new groups wait.
    pub(super) fn barrier_done(
        &mut self,
        ticket: Ticket,
        result: Result<(), Error>,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        if result.is_ok() {
            self.set_caught_up(endpoint, routes);
        }
        for id in self.barriers.remove(&ticket).unwrap_or_default() {
            match &result {
                // A remote client has no tree to fall back on.
                Err(error) if self.shared.is_remote() => self.load_failed(id, error.clone()),
                // The tree may still be empty, so the group must not be loaded from it.
                Err(_) if !self.has_caught_up => self.retries.push(id),
                // The barrier has succeeded, or this node has caught up before and so may load from
                // its own tree in spite of the error.
                _ => self.arm(id, endpoint, routes),
            }
        }
    }

    /// Records that this node has applied a request of its own, and so everything before it. The
    /// followers that were taken over from this member's previous node are loaded now, because they
    /// must reflect that request before its caller gets the response.
    pub(super) fn set_caught_up(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        if self.has_caught_up || self.shared.is_remote() {
            return;
        }
        self.has_caught_up = true;
        // A cell has a version above 0 once it has been loaded, here by the previous node.
        let with_value = self.groups.iter().filter(|(_, group)| group.any_cell().version() > 0);
        let ids: Vec<u64> = with_value.map(|(&id, _)| id).collect();
        for id in ids {
            self.arm(id, endpoint, routes);
        }
    }

    /// Replaces a watch that has ended and may have missed events.
    pub(super) fn watch_ended(
        &mut self,
        id: u64,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        self.forget_watch(id);
        self.arm(id, endpoint, routes);
        if let Some(group) = self.groups.get_mut(&id) {
            group.publish_lag();
        }
    }

    /// Handles a failed load. A new follower reports the error, and others keep their last value.
    pub(super) fn load_failed(&mut self, id: u64, error: Error) {
        // If a call waits for too long, the service's warning names this error as the cause.
        self.shared.retried.record(error.clone(), self.shared.clock.now());
        self.forget_watch(id);
        // The member has no room for another watch. That is logged, and shown to the application.
        if matches!(error, Error::Submit(SubmitError::Overloaded { .. })) {
            self.report_lack_of_room(id, error.clone(), self.shared.clock.now());
        }
        if let Some(group) = self.groups.get_mut(&id) {
            group.set_has_reports(false);
            group.publish_lag();
            for cell in group.cells.values() {
                // Only the first result counts, so this does not affect a follower that has a
                // value.
                cell.set_loaded(Err(error.clone()));
            }
            self.retries.push(id);
        }
    }

    /// Returns whether a retry, a reload or a copy is pending.
    pub(super) fn waits_for_a_tick(&self) -> bool {
        !(self.retries.is_empty() && self.reloads.is_empty() && self.copies.is_empty())
    }

    /// Retries the loads that have failed, and starts the reloads that are due.
    pub(super) fn tick(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        self.retries.retain(|id| self.groups.contains_key(id));
        let is_due = |id: &mut u64| self.groups[id].outpaced_until <= Some(routes.now);
        let retry: Vec<u64> = self.retries.extract_if(.., is_due).collect();
        if self.has_caught_up && !endpoint.has_leader() {
            // Without a quorum no barrier can complete, and the local tree is the newest state that
            // can be known.
            for id in mem::take(&mut self.barriers).into_values().flatten().chain(retry) {
                self.arm(id, endpoint, routes);
            }
        } else if !retry.is_empty() || self.needs_first_barrier(endpoint) {
            self.start_barrier(retry, endpoint, routes);
        }

        let due = self.reloads.iter().filter(|(_, at)| **at <= routes.now);
        let ids: Vec<u64> = due.map(|(&id, _)| id).collect();
        for id in ids {
            self.reloads.remove(&id);
            self.reload(id, endpoint, routes);
        }
        self.advance_copies();
        self.repeat_warnings(routes.now);
    }

    /// Hands all followers back, for the next node of this member.
    pub(super) fn end(&mut self) {
        self.wake();
        self.by_path.clear();
        self.group_of.clear();
        self.merge_targets.clear();
        self.warnings = Warnings::default();
        let groups = mem::take(&mut self.groups).into_values();
        self.shared.followed.lock().extend(groups.flat_map(|group| group.cells));
    }

    /// Adds a group that has only `cell`, and no watch yet.
    fn add_group(&mut self, cell: Arc<FollowedCell>) {
        let id = cell.id;
        // Reuse the selection of a group that follows the same znodes, so that the two can be
        // merged.
        let same_path = self.by_path.range((cell.path.clone(), 0)..=(cell.path.clone(), u64::MAX));
        let mut others = same_path.map(|(_, other)| &self.groups[other]);
        let equivalent = others.find(|other| other.any_cell().follows_same_as(&cell));
        let selection = equivalent.map_or(id, |other| other.selection);

        self.by_path.insert((cell.path.clone(), id));
        self.group_of.insert(id, id);
        // An earlier node of this member may have handed the cell back.
        cell.set_has_reports(false);
        let group = Group {
            access: GroupAccess::new(cell.denial()),
            cells: std::iter::once((id, cell)).collect(),
            selection,
            watch: None,
            feed: None,
            is_in_sync: false,
            is_reloading: false,
            outpaced_until: None,
            loads_while_behind: 0,
        };
        self.groups.insert(id, group);
    }

    /// Removes a group, and cancels its watch.
    fn remove_group(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) -> Group {
        self.stop_merging(id);
        self.reloads.remove(&id);
        let group = self.groups.remove(&id).expect("the caller has found it");
        self.warnings.denied.remove(&id);
        self.by_path.remove(&(group.any_cell().path.clone(), id));
        if let Some(watch) = group.watch {
            routes.unwatch(watch, endpoint);
        }
        group
    }

    /// Moves the followers of one group to another that has recorded the same last transaction.
    fn merge(&mut self, from: u64, to: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        // The moved followers still need their pending reload.
        if let Some(&at) = self.reloads.get(&from) {
            self.reloads.entry(to).or_insert(at);
        }
        let Group { cells, access, selection, .. } = self.remove_group(from, endpoint, routes);
        cost::count(Unit::Change, cells.len());
        let group = self.groups.get_mut(&to).expect("a removed group is no merge target");
        debug_assert_eq!(group.selection, selection, "the groups follow different znodes");
        group.access.reload_deadline = group.access.reload_deadline.or(access.reload_deadline);
        let feed = group.feed.as_ref().expect("it has recorded a transaction");
        for (id, cell) in cells {
            // Both groups are at the same transaction, so the cell needs no new snapshot.
            cell.join(feed, None);
            cell.set_denial(group.access.denial.clone());
            cell.set_has_reports(group.access.has_reports);
            self.group_of.insert(id, to);
            group.cells.insert(id, cell);
        }
        if group.access.reload_deadline.is_some() {
            group.publish_lag();
        }
    }

    /// Keeps a group from being merged at the last transaction that it has recorded.
    fn stop_merging(&mut self, id: u64) {
        let Some(group) = self.groups.get(&id) else { return };
        if self.merge_targets.get(&group.selection).is_some_and(|(_, target)| *target == id) {
            self.merge_targets.remove(&group.selection);
        }
    }

    /// Records that a group has no watch any more. Its followers keep their values.
    fn forget_watch(&mut self, id: u64) {
        self.stop_merging(id);
        if let Some(group) = self.groups.get_mut(&id) {
            group.watch = None;
            group.is_in_sync = false;
        }
    }

    /// Loads a group from a new snapshot, on the same watch if the endpoint supports that.
    fn reload(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let Some(watch) = group.watch else { return };
        // A link can ask for a new snapshot on the same watch. A node needs a new watch.
        if endpoint.reload(watch) {
            // A merge could cancel the watch, and with it the reload.
            group.is_reloading = true;
            self.stop_merging(id);
        } else {
            routes.unwatch(watch, endpoint);
            self.watch_ended(id, endpoint, routes);
        }
    }

    /// Returns whether to send a barrier although no group waits for one.
    ///
    /// A member with a service thereby finds out early that it has caught up, so that it can still
    /// start followers if it loses the quorum later.
    fn needs_first_barrier(&self, endpoint: &dyn Endpoint) -> bool {
        !self.has_caught_up
            && !self.shared.is_remote()
            && self.barriers.is_empty()
            && !self.shared.services.is_empty()
            && endpoint.has_leader()
    }

    /// Sends a linearizable read, after which the groups `ids` are loaded.
    fn start_barrier(&mut self, ids: Vec<u64>, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let consistency = Consistency::Linearizable;
        // A barrier reads no znode, so it needs no identities.
        match endpoint.read(Read { caller: Caller::world(), op: ReadOp::Barrier, consistency }) {
            Ok(ticket) => {
                routes.expect(ticket, None, Waiter::Barrier);
                self.barriers.insert(ticket, ids);
            }
            Err(error) if self.shared.is_remote() => {
                for id in ids {
                    self.load_failed(id, error.clone().into());
                }
            }
            // A member does not fail the calls, but tries again at the next tick.
            Err(_) => self.retries.extend(ids),
        }
    }

    /// Gives a group a watch and a snapshot, unless it has a watch or has been removed.
    fn arm(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let Some(group @ Group { watch: None, .. }) = self.groups.get_mut(&id) else {
            return;
        };
        // A link sends the watched znodes only if it is asked to. A node always returns a view.
        let with_content = true;
        match endpoint.arm(group.any_cell().watch(), with_content) {
            Ok((watch, view)) => {
                group.watch = Some(watch);
                routes.watch(watch, WatchOwner::Follower(id));
                // A remote client receives the first report and the znodes later. The report comes
                // first, so that `Followed::error` is right when the call completes.
                if let Some(access) = endpoint.report_access(watch) {
                    self.access_reported(id, access, routes.now);
                }
                if let Some(view) = view {
                    self.load_view(id, view);
                }
            }
            Err(error) => self.load_failed(id, error.into()),
        }
    }
}

impl Group {
    /// Returns a cell that stands for the path, scope and identities of all.
    fn any_cell(&self) -> &FollowedCell {
        self.cells.values().next().expect("a group has a cell")
    }
}

/// The time from the last ACL change to the reload, so that a recursive change causes only one.
const RELOAD_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests;
