//! Keeps followed paths up to date, with one watch each (docs/design/service.md, "Followers").
//!
//! A follower is loaded only from a tree that has caught up with the leader. When its watch ends,
//! it is loaded again before any further response is delivered.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use crate::{
    client::{
        Error, Shared,
        state::followed::{FollowedCell, Freshness},
    },
    dispatch::routes::{Routes, Waiter, Watching},
    mutant::Mutant,
    request::{Caller, Consistency, Endpoint, Read, ReadOp, Ticket, WatchId},
};

pub(super) struct Follows {
    shared: Arc<Shared>,
    followers: BTreeMap<u64, Follower>,
    /// The linearizable reads in flight, each with the followers that are loaded after it.
    barriers: BTreeMap<Ticket, Vec<u64>>,
    /// Followers whose barrier or watch failed. They are retried at the next tick.
    retry: Vec<u64>,
    /// Followers that are to be loaded again, and when.
    reloads: BTreeMap<u64, Duration>,
    /// Whether this node has caught up with a leader since it started. Never set on remote clients.
    caught_up: bool,
}

struct Follower {
    cell: Arc<FollowedCell>,
    watch: Option<WatchId>,
}

impl Follows {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            followers: BTreeMap::new(),
            barriers: BTreeMap::new(),
            retry: Vec::new(),
            reloads: BTreeMap::new(),
            caught_up: false,
        }
    }

    /// Adopts new followers, and those of the previous node. Returns whether there were any.
    pub(super) fn adopt(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) -> bool {
        let cells = mem::take(&mut *self.shared.followed.lock());
        if cells.is_empty() {
            return false;
        }
        let mut waiting = Vec::new();
        for (id, cell) in cells.into_iter().filter(|(_, cell)| !cell.is_dropped()) {
            let is_local = cell.freshness == Freshness::Local || Mutant::FollowsEmptyTree.active();
            self.followers.insert(id, Follower { cell, watch: None });
            if is_local {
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

    pub(super) fn remove(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        if let Some(Follower { watch: Some(watch), .. }) = self.followers.remove(&id) {
            routes.unwatch(watch, endpoint);
        }
    }

    /// Handles the response to a barrier.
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
                Err(error) if self.shared.is_remote() => self.failed(id, error.clone()),
                Err(_) if !self.caught_up => self.retry.push(id),
                _ => self.arm(id, endpoint, routes),
            }
        }
    }

    /// Records that this node has applied a request of its own, and so everything before it. The
    /// followers of the previous node are loaded now, because they must reflect that request.
    pub(super) fn set_caught_up(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        if self.caught_up || self.shared.is_remote() {
            return;
        }
        self.caught_up = true;
        let loaded = self.followers.iter().filter(|(_, follower)| follower.cell.version() > 0);
        for id in loaded.map(|(&id, _)| id).collect::<Vec<_>>() {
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
        if let Some(follower) = self.followers.get_mut(&id) {
            follower.watch = None;
            self.arm(id, endpoint, routes);
        }
    }

    /// Handles a failed load. A new follower reports the error, and others keep their last value.
    pub(super) fn failed(&mut self, id: u64, error: Error) {
        if let Some(follower) = self.followers.get_mut(&id) {
            follower.watch = None;
            follower.cell.set_loaded(Err(error));
            self.retry.push(id);
        }
    }

    /// Schedules a reload of a subtree in which an ACL has changed: no event reports the znodes
    /// that were deleted while they were unreadable.
    pub(super) fn acl_changed(&mut self, id: u64, now: Duration) {
        self.reloads.insert(id, now.saturating_add(RELOAD_DELAY));
    }

    pub(super) fn waits_for_a_tick(&self) -> bool {
        !(self.retry.is_empty() && self.reloads.is_empty())
    }

    pub(super) fn tick(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let mut retry = mem::take(&mut self.retry);
        retry.retain(|id| self.followers.contains_key(id));
        if self.caught_up && !endpoint.has_leader() {
            // Without a quorum, the local tree is the newest state that can be known.
            for id in mem::take(&mut self.barriers).into_values().flatten().chain(retry) {
                self.arm(id, endpoint, routes);
            }
        } else if !retry.is_empty() || self.needs_first_barrier(endpoint) {
            self.start_barrier(retry, endpoint, routes);
        }
        let due = self.reloads.iter().filter(|(_, at)| **at <= routes.now);
        for id in due.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.reloads.remove(&id);
            let watch = self.followers.get(&id).and_then(|follower| follower.watch);
            if let Some(watch) = watch.filter(|watch| !endpoint.reload(*watch)) {
                routes.unwatch(watch, endpoint);
                self.watch_ended(id, endpoint, routes);
            }
        }
    }

    /// Hands all followers back, for the next node of this member.
    pub(super) fn end(&mut self) {
        let followers = mem::take(&mut self.followers).into_iter();
        self.shared.followed.lock().extend(followers.map(|(id, follower)| (id, follower.cell)));
    }

    /// A member with a service finds out early that it has caught up, so that it can still start
    /// followers if it loses the quorum later.
    fn needs_first_barrier(&self, endpoint: &dyn Endpoint) -> bool {
        !self.caught_up
            && !self.shared.is_remote()
            && self.barriers.is_empty()
            && !self.shared.services.is_empty()
            && endpoint.has_leader()
    }

    fn start_barrier(&mut self, ids: Vec<u64>, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let consistency = Consistency::Linearizable;
        match endpoint.read(Read { caller: Caller::world(), op: ReadOp::Barrier, consistency }) {
            Ok(ticket) => {
                routes.expect(ticket, None, Waiter::Barrier);
                self.barriers.insert(ticket, ids);
            }
            Err(error) if self.shared.is_remote() => {
                ids.into_iter().for_each(|id| self.failed(id, error.clone().into()));
            }
            Err(_) => self.retry.extend(ids),
        }
    }

    fn arm(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let Some(follower @ Follower { watch: None, .. }) = self.followers.get_mut(&id) else {
            return;
        };
        match endpoint.arm(follower.cell.watch(), true) {
            Ok((watch, view)) => {
                follower.watch = Some(watch);
                routes.watch(watch, Watching::Follower(Arc::clone(&follower.cell)));
                // A remote client receives the znodes later.
                if let Some(view) = view {
                    follower.cell.load_view(view);
                    follower.cell.set_loaded(Ok(()));
                }
            }
            Err(error) => self.failed(id, error.into()),
        }
    }
}

/// The time from the last ACL change to the reload, so that a recursive change causes only one.
const RELOAD_DELAY: Duration = Duration::from_millis(500);
