//! Periodic checks that make up for events which an ACL hides, and retries of refused deletes
//! (docs/design/service.md, "Permissions and locks").

use std::{collections::BTreeSet, time::Duration};

use super::{ArmedWatch, Machine, Runners, contention::Contention};
use crate::{
    base::{
        cost::{self, Unit},
        op::Identities,
    },
    core::{
        recipes::Input,
        request::{
            Caller, Consistency, Output, Read, ReadOp, ReadOutcome, SessionEndpoint, WatchId,
        },
        session::routes::{RequestKind, RunnerRoutes},
    },
};

/// The progress of the periodic pass over all runners that need a check. One pass can take several
/// ticks.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The earliest time at which the next sweep starts.
    next_start: Duration,
    /// The runner id at which the current sweep continues, or `None` between two sweeps.
    cursor: Option<u64>,
    /// The contenders that wait for a predecessor, and the orphans. Holders need no check.
    pub(super) runners: BTreeSet<u64>,
}

impl Sweep {
    /// Adds the runner `id` to the sweeps or removes it, according to the state of its machine.
    pub(super) fn update(&mut self, id: u64, machine: &Machine) {
        let needs_checks = match machine {
            Machine::Contender(contention) => contention.contender.predecessor().is_some(),
            Machine::Orphan(..) => true,
            // This is a copy of a queue that contenders share. If it misses a deletion, the check
            // of a waiter corrects it, in `watched_znode_read`.
            Machine::Queue(..) => false,
        };
        if needs_checks {
            self.runners.insert(id);
        } else {
            self.runners.remove(&id);
        }
    }
}

impl Runners {
    /// Starts or continues a sweep, with a bounded number of requests.
    pub(super) fn sweep(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        if self.sweep.cursor.is_none() && routes.now() >= self.sweep.next_start {
            self.sweep.next_start = routes.now().saturating_add(INTERVAL);
            self.sweep.cursor = Some(0);
        }
        let Some(first) = self.sweep.cursor.take() else { return };

        let mut requests = 0;
        for &id in self.sweep.runners.range(first..) {
            cost::count(Unit::Visit, 1);
            let runner = self.running.get_mut(&id).expect("an ended runner leaves the sweep");
            if requests == REQUESTS_PER_TICK {
                self.sweep.cursor = Some(id);
                return;
            }
            match &mut runner.machine {
                Machine::Contender(contention) => {
                    if !check_predecessor(id, contention, &runner.watches, endpoint, routes) {
                        continue;
                    }
                }
                Machine::Orphan(contender, _) => {
                    // These are the failures of the orphan's refused requests. They were kept back
                    // until now, because the orphan repeats a request as soon as it learns of the
                    // failure.
                    for input in runner.at_next_sweep.drain(..) {
                        contender.handle(input);
                    }
                    // This makes the orphan submit its delete again.
                    contender.leave();
                    self.dirty.insert(id);
                }
                Machine::Queue(..) => continue,
            }
            requests += 1;
        }
    }

    /// Handles the response to a check. Makes the runner `id` list its queue again if the znode of
    /// `watch` has changed without an event.
    pub(super) fn watched_znode_read(&mut self, id: u64, watch: WatchId, output: &Output) {
        // After an error, the next sweep asks again.
        let Output::Read { result: Ok(ReadOutcome::Exists(stat)), .. } = output else {
            return;
        };
        let Some(runner) = self.running.get_mut(&id) else { return };
        // If the watch has ended since the check was sent, the response is obsolete.
        let Some(armed) = runner.watches.iter().find(|armed| armed.id == watch) else {
            return;
        };
        match &mut runner.machine {
            Machine::Contender(contention) if stat.is_none() => {
                // The predecessor is gone. Reporting the watch as ended makes the contender list
                // its queue again.
                let ended = Input::WatchEnded(armed.filter.clone());
                // The copy of the queue that the contenders share has missed the deletion, too.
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
    endpoint: &mut dyn SessionEndpoint,
    routes: &mut dyn RunnerRoutes,
) -> bool {
    let Some(predecessor) = contention.contender.predecessor() else { return false };
    let Some(watch) = watches.iter().find(|watch| watch.filter == *predecessor) else {
        return false;
    };

    // A waiter that is far back gets its first check later. In a long queue that moves, the checks
    // would otherwise cost more than the handovers.
    let skips = contention.contender.ahead().unwrap_or(0) / CONTENDERS_AHEAD_PER_SKIP;
    if contention.skipped_sweeps < skips.min(SKIPS_MAX) {
        contention.skipped_sweeps += 1;
        return false;
    }

    read_watched(id, watch, &contention.identities, endpoint, routes);
    true
}

/// Asks for the stat of the znode that the runner `id` watches.
fn read_watched(
    id: u64,
    watch: &ArmedWatch,
    identities: &Identities,
    endpoint: &mut dyn SessionEndpoint,
    routes: &mut dyn RunnerRoutes,
) {
    let read = Read {
        caller: Caller::Plain(identities.clone()),
        op: ReadOp::Exists(watch.filter.path().clone()),
        consistency: Consistency::Local,
    };
    // If this is refused, the next sweep asks again.
    if let Ok(ticket) = endpoint.read(read) {
        routes.expect_read(ticket, id, RequestKind::Exists(watch.id));
    }
}

/// The time from the start of one sweep to the start of the next.
const INTERVAL: Duration = Duration::from_secs(5);
/// The most checks that start in one tick, so that a sweep of many waiters does not crowd out other
/// requests.
const REQUESTS_PER_TICK: usize = 64;
/// The number of contenders ahead for which a waiter's first check comes one sweep later.
const CONTENDERS_AHEAD_PER_SKIP: usize = 32;
/// The most sweeps that a waiter skips, so that its first check comes within a minute.
const SKIPS_MAX: usize = 11;
