//! Answers the listings of contenders from a [`SharedQueue`], where several wait for one lock
//! (docs/design/service.md, "Long queues").
//!
//! Like each contender, the shared queue is a state machine that a [`Runner`] drives. It is only a
//! cache. A contender lists the queue itself if the cache has failed, lags or does not contain its
//! znode.

use std::{borrow::Cow, collections::HashMap, mem};

use foldhash::fast::RandomState;

use super::{Machine, Runner, Runners};
use crate::{
    base::{
        collections::{Key, SlabMap, SlabSet},
        id::Zxid,
        op::Identities,
        path::Path,
    },
    core::recipes::{Action, Failure, Input, queue::SharedQueue},
};

/// The contenders of one endpoint, grouped by the path of their lock or election.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// The map is never iterated, so its random order cannot affect a simulation. The random seed
    /// protects it from paths that were chosen to collide.
    groups: HashMap<Path, Group, RandomState>,
    /// The paths of the groups that may have unanswered requests. Each has the zxid of its shared
    /// queue at the last tick, which shows whether the queue lags, or `None` if it had none
    /// yet.
    waiting: SlabMap<Path, Option<Zxid>>,
}

/// The contenders for one path that have the same identities.
#[derive(Debug)]
struct Group {
    identities: Identities,
    contender_count: usize,
    /// The runner id of the shared queue, once a contender has needed one.
    queue: Option<u64>,
    /// The requests that wait for the shared queue to catch up, lowest zxid first.
    requests: SlabSet<PositionRequest>,
}

/// A contender's request for its position, as of the zxid `at_least` or later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PositionRequest {
    at_least: Zxid,
    /// The runner id of the contender.
    contender: u64,
}

impl Key for PositionRequest {
    type Repr = (u64, u64);

    fn repr(&self) -> Cow<'_, (u64, u64)> {
        Cow::Owned((self.at_least.as_u64(), self.contender))
    }
}

impl Queues {
    /// Adds a contender to the group of its path. Returns `false` if the group has other
    /// identities, which may be allowed to see other znodes.
    pub(super) fn add_contender(&mut self, path: &Path, identities: &Identities) -> bool {
        let group = self.groups.entry(path.clone()).or_insert_with(|| Group {
            identities: identities.clone(),
            contender_count: 0,
            queue: None,
            requests: SlabSet::new(),
        });
        if group.identities != *identities {
            return false;
        }
        group.contender_count += 1;
        true
    }

    /// Removes a contender. Returns the id of the shared queue if that is now unused.
    pub(super) fn remove_contender(&mut self, path: &Path) -> Option<u64> {
        let group = self.groups.get_mut(path)?;
        group.contender_count -= 1;
        if group.contender_count > 0 {
            return None;
        }
        self.waiting.remove(path);
        self.groups.remove(path)?.queue
    }

    /// Returns the runner id of the shared queue of `path`.
    pub(super) fn queue_of(&self, path: &Path) -> Option<u64> {
        self.groups.get(path)?.queue
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Runners {
    /// Passes `action` to the shared queue if it is a listing that the queue can answer. Returns
    /// `false` if the caller must perform the action itself.
    pub(super) fn query_shared_queue(&mut self, id: u64, action: &Action) -> bool {
        // A request for a later page belongs to a listing that the contender has started itself.
        let Action::List { path, after: None, at_least } = action else { return false };
        let Some(contention) = self.running.get_mut(&id).and_then(Runner::contention) else {
            return false;
        };
        // `bypass_queue` sets `must_list_itself` for one listing. `shares_queue` is false for a
        // contender outside the group: one that has other identities, or has held its znode from
        // the start.
        let lists_itself = mem::take(&mut contention.must_list_itself) || !contention.shares_queue;
        // The shared queue only tells the position of a known znode, which `seeking` returns. It
        // cannot answer the listing by which a contender finds out whether its creation was
        // applied.
        let seeks_position = contention.contender.seeking().is_some();
        if lists_itself || !seeks_position {
            return false;
        }
        let Some(group) = self.queues.groups.get_mut(path) else { return false };
        // A lone contender has no other with which to share the copy of the queue.
        if group.contender_count <= 1 {
            return false;
        }

        group.requests.insert(PositionRequest { at_least: *at_least, contender: id });
        self.queues.waiting.entry(path.clone()).or_default();
        if let Some(queue) = group.queue {
            self.dirty.insert(queue);
        } else {
            self.queue_count += 1;
            let queue_id = *group.queue.insert(QUEUE_IDS + self.queue_count);
            let queue = Box::new(SharedQueue::new(path.clone(), *at_least));
            let machine = Machine::Queue(queue, group.identities.clone());
            self.start(queue_id, machine);
        }
        true
    }

    /// If the runner `id` is a shared queue, answers the requests that it has caught up with.
    pub(super) fn answer_from_queue(&mut self, id: u64) {
        while let Some(queue) = self.running.get(&id).and_then(Runner::queue) {
            let Some(group) = self.queues.groups.get_mut(queue.path()) else { return };
            // A failed queue is forgotten, so that the next request starts a new one. The pending
            // requests are still resolved below.
            if queue.has_failed() {
                group.queue = None;
            }
            let Some(&request) = group.requests.first() else {
                self.queues.waiting.remove(queue.path());
                return;
            };
            // A queue that is still being listed has no zxid.
            let has_caught_up = queue.zxid().is_some_and(|zxid| zxid >= request.at_least);
            if !has_caught_up && !queue.has_failed() {
                return;
            }

            group.requests.remove(&request);
            let machine = self.running.get(&request.contender).map(|runner| &runner.machine);
            let position = match machine {
                Some(Machine::Contender(contention)) => {
                    contention.contender.seeking().and_then(|own| queue.position(own.path.name()))
                }
                _ => None,
            };
            let contention = self.running.get_mut(&request.contender).and_then(Runner::contention);
            match (contention, position) {
                (Some(contention), Some(position)) => {
                    contention.contender.handle_position(position);
                    self.dirty.insert(request.contender);
                }
                // The shared queue has failed or lacks the contender's znode, or the contender has
                // ended.
                _ => self.bypass_queue(request.contender),
            }
        }
    }

    /// Makes contenders list their queue themselves if the shared queue has not advanced for a
    /// tick. An ACL may hide the events that the shared queue needs in order to catch up.
    pub(super) fn bypass_lagging_queues(&mut self) {
        let mut lagging = Vec::new();
        self.queues.waiting.retain(|path, last_zxid| {
            let Some(group) = self.queues.groups.get_mut(path) else { return false };
            let zxid = group.queue.and_then(|id| self.running.get(&id)?.queue()?.zxid());
            let previous = mem::replace(last_zxid, zxid);
            if zxid.is_some() && zxid == previous {
                lagging.extend(mem::take(&mut group.requests));
            }
            !group.requests.is_empty()
        });
        for request in lagging {
            self.bypass_queue(request.contender);
        }
    }

    /// Makes the contender `id` list the queue itself, by failing the listing that it has asked
    /// for.
    fn bypass_queue(&mut self, id: u64) {
        if let Some(contention) = self.running.get_mut(&id).and_then(Runner::contention) {
            contention.must_list_itself = true;
            // `NotDone` makes the contender repeat its request. The failure says nothing about the
            // tree, so it has no zxid.
            self.feed(id, Input::Listed { zxid: Zxid::ZERO, result: Err(Failure::NotDone) });
        }
    }
}

/// The start of the ids of shared queues, which no caller's id reaches.
const QUEUE_IDS: u64 = 1 << 63;
