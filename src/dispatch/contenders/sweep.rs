//! Periodic checks for changes of permissions, which no event reports.
//!
//! The deletion of a predecessor is hidden if the waiter may not read that znode, so waiters ask
//! whether it still exists. Observers check the znode that they watch in the same way. A contender
//! whose delete was denied or refused tries it again.

use std::{collections::BTreeSet, time::Duration};

use super::{ArmedWatch, Machine, Recipes, contention::Contention};
use crate::{
    cost::{self, Unit},
    dispatch::{
        ids::RecipeRequest,
        routes::{Routes, Waiter},
    },
    op::Identities,
    recipes::Input,
    request::{Caller, Consistency, Endpoint, Output, Read, ReadOp, ReadOutcome, WatchId},
};

/// The progress of the periodic pass over all recipes that need a check. One pass can take several
/// ticks.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    next_start: Duration,
    /// The recipe id at which the current sweep continues.
    cursor: Option<u64>,
    /// The contenders that wait for a predecessor, the orphans and the observers. Holders need no
    /// check.
    pub(super) recipes: BTreeSet<u64>,
}

impl Sweep {
    /// Adds or removes a recipe that has handled its inputs.
    pub(super) fn update(&mut self, id: u64, machine: &Machine) {
        let needs_checks = match machine {
            Machine::Contender(contention) => contention.contender.predecessor().is_some(),
            Machine::Orphan(..) | Machine::Observer(..) => true,
            Machine::Queue(..) => false,
        };
        if needs_checks {
            self.recipes.insert(id);
        } else {
            self.recipes.remove(&id);
        }
    }
}

impl Recipes {
    /// Starts or continues a sweep, with a bounded number of requests.
    pub(super) fn sweep(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        if self.sweep.cursor.is_none() && routes.now >= self.sweep.next_start {
            self.sweep.next_start = routes.now.saturating_add(INTERVAL);
            self.sweep.cursor = Some(0);
        }
        let Some(first) = self.sweep.cursor.take() else { return };

        let mut requests = 0;
        for &id in self.sweep.recipes.range(first..) {
            cost::count(Unit::Visit, 1);
            let recipe = self.running.get_mut(&id).expect("an ended recipe leaves the sweep");
            if requests == REQUESTS_PER_TICK {
                self.sweep.cursor = Some(id);
                return;
            }
            match &mut recipe.machine {
                Machine::Contender(contention) => {
                    if !check_predecessor(id, contention, &recipe.watches, endpoint, routes) {
                        continue;
                    }
                }
                Machine::Orphan(contender, _) => {
                    for input in recipe.at_next_sweep.drain(..) {
                        contender.handle(input);
                    }
                    contender.leave();
                    self.dirty.insert(id);
                }
                Machine::Observer(_, identities, _) => {
                    let Some(watch) = recipe.watches.first() else { continue };
                    read_watched(id, watch, identities, endpoint, routes);
                }
                Machine::Queue(..) => continue,
            }
            requests += 1;
        }
    }

    /// Makes a recipe list its queue again if the znode of `watch` has changed without an event.
    pub(super) fn watched_znode_read(&mut self, id: u64, watch: WatchId, output: &Output) {
        let Output::Read { zxid, result: Ok(ReadOutcome::Exists(stat)), .. } = output else {
            return;
        };
        let Some(recipe) = self.running.get_mut(&id) else { return };
        let Some(armed) = recipe.watches.iter().find(|armed| armed.id == watch) else {
            return;
        };
        match &mut recipe.machine {
            Machine::Observer(observer, ..) => {
                observer.check_watched(*zxid, stat.as_ref());
                self.dirty.insert(id);
            }
            Machine::Contender(contention) if stat.is_none() => {
                let ended = Input::WatchEnded(armed.filter.clone());
                // The shared queue has missed the deletion, too.
                if let Some(queue) = self.queues.queue_of(contention.contender.path()) {
                    self.feed(queue, ended.clone());
                }
                self.feed(id, ended);
            }
            Machine::Contender(_) | Machine::Orphan(..) | Machine::Queue(..) => {}
        }
    }
}

/// Asks whether the predecessor of the contender `id` still exists. Returns `false` if the
/// contender needs no check in this sweep.
fn check_predecessor(
    id: u64,
    contention: &mut Contention,
    watches: &[ArmedWatch],
    endpoint: &mut dyn Endpoint,
    routes: &mut Routes,
) -> bool {
    let Some(predecessor) = contention.contender.predecessor() else { return false };
    let Some(watch) = watches.iter().find(|watch| watch.filter == *predecessor) else {
        return false;
    };

    // In a long queue that moves, the checks would cost more than the handovers.
    let skips = contention.contender.ahead().unwrap_or(0) / PLACES_PER_SKIP;
    if contention.skipped_sweeps < skips.min(SKIPS_MAX) {
        contention.skipped_sweeps += 1;
        return false;
    }

    read_watched(id, watch, contention.session.client().identities(), endpoint, routes);
    true
}

/// Asks for the stat of the znode that the recipe `id` watches.
fn read_watched(
    id: u64,
    watch: &ArmedWatch,
    identities: &Identities,
    endpoint: &mut dyn Endpoint,
    routes: &mut Routes,
) {
    let read = Read {
        caller: Caller::Plain(identities.clone()),
        op: ReadOp::Exists(watch.filter.path().clone()),
        consistency: Consistency::Local,
    };
    // If this is refused, the next sweep asks again.
    if let Ok(ticket) = endpoint.read(read) {
        routes.expect(ticket, None, Waiter::Recipe(id, RecipeRequest::Exists(watch.id)));
    }
}

/// The time from the start of one sweep to the start of the next.
const INTERVAL: Duration = Duration::from_secs(5);
const REQUESTS_PER_TICK: usize = 64;
/// The number of contenders ahead for which a waiter's first check comes one sweep later.
const PLACES_PER_SKIP: usize = 32;
/// The most sweeps that a waiter skips, so that its first check comes within a minute.
const SKIPS_MAX: usize = 11;
