//! Answers the listings of contenders from a [`SharedQueue`], where several wait for one lock.
//!
//! The shared queue is only a cache. A contender lists the queue itself if the cache has failed,
//! has stalled or does not contain its znode.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
};

use foldhash::fast::RandomState;

use super::{Machine, Recipe, Recipes};
use crate::{
    id::Zxid,
    op::Identities,
    path::Path,
    recipes::{Action, Failure, Input, queue::SharedQueue},
};

/// The contenders of one host, grouped by the path of their lock or election.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// It is never iterated, so its random order cannot affect a run.
    groups: HashMap<Path, Group, RandomState>,
    /// The groups that have had unanswered requests. Each has the zxid of its shared queue at the
    /// last tick, which shows whether the queue has stalled.
    waiting: BTreeMap<Path, Option<Zxid>>,
}

/// The contenders for one path that have the same identities.
#[derive(Debug)]
struct Group {
    identities: Identities,
    contenders: usize,
    /// The recipe id of the shared queue.
    queue: Option<u64>,
    /// The requests that wait for the shared queue to catch up, lowest zxid first.
    requests: BTreeSet<PositionRequest>,
}

/// A contender's request for its position, as of the zxid `at_least` or later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PositionRequest {
    at_least: Zxid,
    contender: u64,
}

impl Queues {
    /// Adds a contender to the group of its path. Returns `false` if the group has other
    /// identities, which may be allowed to see other znodes.
    pub(super) fn join(&mut self, path: &Path, identities: &Identities) -> bool {
        let group = self.groups.entry(path.clone()).or_insert_with(|| Group {
            identities: identities.clone(),
            contenders: 0,
            queue: None,
            requests: BTreeSet::new(),
        });
        if group.identities != *identities {
            return false;
        }
        group.contenders += 1;
        true
    }

    /// Removes a contender. Returns the id of the shared queue if that is now unused.
    pub(super) fn leave(&mut self, path: &Path) -> Option<u64> {
        let group = self.groups.get_mut(path)?;
        group.contenders -= 1;
        if group.contenders > 0 {
            return None;
        }
        self.waiting.remove(path);
        self.groups.remove(path)?.queue
    }

    /// Returns the recipe id of the shared queue of `path`.
    pub(super) fn queue_of(&self, path: &Path) -> Option<u64> {
        self.groups.get(path)?.queue
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Recipes {
    /// Passes `action` to the shared queue if it is a listing that the queue can answer. Returns
    /// `false` if the caller must perform the action itself.
    pub(super) fn query_shared_queue(&mut self, id: u64, action: &Action) -> bool {
        let Action::List { path, after: None, at_least } = action else { return false };
        let Some(contention) = self.running.get_mut(&id).and_then(Recipe::contention) else {
            return false;
        };
        let lists_itself = mem::take(&mut contention.lists_next) || !contention.shares_queue;
        if lists_itself || contention.contender.seeking().is_none() {
            return false;
        }
        let Some(group) = self.queues.groups.get_mut(path) else { return false };
        // A lone contender has no other with which to share the copy of the queue.
        if group.contenders <= 1 {
            return false;
        }

        group.requests.insert(PositionRequest { at_least: *at_least, contender: id });
        self.queues.waiting.entry(path.clone()).or_default();
        if let Some(queue) = group.queue {
            self.dirty.insert(queue);
        } else {
            let queue_id = *group.queue.insert(contention.session.client().next_id());
            let queue = Box::new(SharedQueue::new(path.clone(), *at_least));
            let machine = Machine::Queue(queue, group.identities.clone());
            self.run(queue_id, machine);
        }
        true
    }

    /// If the recipe `id` is a shared queue, answers the requests that it has caught up with.
    pub(super) fn answer_from_queue(&mut self, id: u64) {
        while let Some(queue) = self.running.get(&id).and_then(Recipe::queue) {
            let Some(group) = self.queues.groups.get_mut(queue.path()) else { return };
            // The next request starts a new shared queue. The pending ones are still resolved
            // below.
            if queue.has_failed() {
                group.queue = None;
            }
            let Some(&request) = group.requests.first() else {
                self.queues.waiting.remove(queue.path());
                return;
            };
            if queue.zxid() < Some(request.at_least) && !queue.has_failed() {
                return;
            }

            group.requests.remove(&request);
            let machine = self.running.get(&request.contender).map(|recipe| &recipe.machine);
            let position = match machine {
                Some(Machine::Contender(contention)) => {
                    contention.contender.seeking().and_then(|own| queue.position(own.path.name()))
                }
                _ => None,
            };
            let contention = self.running.get_mut(&request.contender).and_then(Recipe::contention);
            match (contention, position) {
                (Some(contention), Some(position)) => {
                    contention.contender.handle_position(position);
                    self.dirty.insert(request.contender);
                }
                _ => self.bypass_queue(request.contender),
            }
        }
    }

    /// Lets contenders list a queue that has not advanced for a tick. An ACL may hide its events.
    pub(super) fn bypass_stalled_queues(&mut self) {
        let mut stalled = Vec::new();
        self.queues.waiting.retain(|path, last_zxid| {
            let Some(group) = self.queues.groups.get_mut(path) else { return false };
            let zxid = group.queue.and_then(|id| self.running.get(&id)?.queue()?.zxid());
            let previous = mem::replace(last_zxid, zxid);
            if zxid.is_some() && zxid == previous {
                stalled.extend(mem::take(&mut group.requests));
            }
            !group.requests.is_empty()
        });
        for request in stalled {
            self.bypass_queue(request.contender);
        }
    }

    /// Makes the contender `id` list the queue itself, by failing the listing that it has asked
    /// for.
    fn bypass_queue(&mut self, id: u64) {
        if let Some(contention) = self.running.get_mut(&id).and_then(Recipe::contention) {
            contention.lists_next = true;
            self.feed(id, Input::Listed { zxid: Zxid::ZERO, result: Err(Failure::NotDone) });
        }
    }
}
