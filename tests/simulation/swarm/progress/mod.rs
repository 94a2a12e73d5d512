//! The check that healthy clients make progress throughout a run (docs/design/testing.md,
//! "Progress").
//!
//! A [`Probe`] in each process records what it waits for. [`Health`] knows from the injected faults
//! when each client is excused, and [`Bounds`] how long everything may take at other times.
//! `bounds.rs` lists the checks and the excuses.

mod bounds;
mod condition;
mod health;
mod probe;
mod readiness;
#[cfg(test)]
mod tests;

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

pub(in crate::sim) use self::bounds::{Bounds, Failure};
use self::{
    health::{Health, Timeline},
    probe::{Call, Hold, Journal, Probe},
    readiness::Freshness,
};
use super::Coverage;
use crate::{
    base::id::NodeId,
    sim::{Application, Cluster},
};

/// The progress check of one run.
#[derive(Debug)]
pub(in crate::sim) struct Progress {
    bounds: Bounds,
    health: Health,
    /// The check that a ready member has a recent tree.
    freshness: Freshness,
    /// The journal of the latest process on each machine.
    journals: BTreeMap<NodeId, Rc<RefCell<Journal>>>,
    checked_at: Duration,
    /// The number of faults that had been injected at the last check.
    faults: usize,
    is_stopped: bool,
    /// Statistics of how much the check has covered, and how much was excused.
    pub(in crate::sim) coverage: Coverage,
}

impl Progress {
    pub(in crate::sim) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            health: Health::new(bounds),
            freshness: Freshness::default(),
            journals: BTreeMap::new(),
            checked_at: Duration::ZERO,
            faults: 0,
            is_stopped: false,
            coverage: Coverage::default(),
        }
    }

    /// Returns the probe for a process that is starting on `node`.
    pub(in crate::sim) fn probe(&mut self, node: NodeId) -> impl Application + use<> {
        let journal =
            Journal { now: self.checked_at, is_stopped: self.is_stopped, ..Journal::default() };
        let journal = Rc::new(RefCell::new(journal));
        self.journals.insert(node, Rc::clone(&journal));
        Probe::new(journal, self.bounds)
    }

    /// Ends the check, and makes the probes close their sessions.
    pub(in crate::sim) fn stop(&mut self) {
        self.is_stopped = true;
        self.journals.values().for_each(|journal| journal.borrow_mut().is_stopped = true);
    }

    pub(in crate::sim) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Checks all clients. Must be called after every step. An error has the name of the failed
    /// check and the reason.
    pub(in crate::sim) fn observe(
        &mut self,
        cluster: &Cluster,
    ) -> Result<(), (&'static str, String)> {
        if self.is_stopped {
            return Ok(());
        }
        let now = cluster.now();
        self.journals.values().for_each(|journal| journal.borrow_mut().now = now);
        // A new fault, whether planned or injected by hand, causes a check at once, because it may
        // be over before the next regular one.
        let faults = cluster.faults().len() + cluster.by_hand().len();
        if now < self.checked_at + CHECK_INTERVAL && faults == self.faults {
            return Ok(());
        }
        self.faults = faults;
        let elapsed = now - std::mem::replace(&mut self.checked_at, now);
        // `update` returns whether the leader of an undisturbed cluster has just failed.
        self.coverage.failovers += u64::from(self.health.update(cluster));
        self.freshness.record(cluster);
        self.coverage.time += elapsed;
        // The check is in force while at least one client has no excuse.
        if self.health.timelines.iter().any(|timeline| timeline.calm_from <= now) {
            self.coverage.in_force += elapsed;
            // A member that the operator is removing does not count as a fault.
            let is_faulty = |(at, timeline): (usize, &Timeline)| {
                timeline.caught_up > now && !cluster.is_leaving(cluster.machines[at].id)
            };
            if self.health.timelines.iter().enumerate().any(is_faulty) {
                self.coverage.beside_faults += elapsed;
            }
        }
        for (at, machine) in cluster.machines.iter().enumerate() {
            let Some(journal) = self.journals.get(&machine.id).cloned() else { continue };
            let timeline = self.health.timelines[at];
            let journal = &mut *journal.borrow_mut();
            let blame = |check, why| {
                let calm = timeline.calm_from;
                (check, format!("{why} on machine {}, undisturbed from {calm:.3?}", machine.id))
            };
            // A member that is ready must be recent, and one without an excuse must be ready.
            if timeline.is_ready {
                self.freshness.check(now, machine).map_err(|why| ("readiness", why))?;
            } else if now > timeline.calm_from + self.bounds.call() {
                let status = cluster.status(machine.id).expect("a healthy member runs");
                let why = format!("readiness is {:?}", status.check_ready());
                return Err(blame("readiness", why));
            }
            self.check_calls(journal, &timeline).map_err(|why| blame("timely calls", why))?;
            self.check_holds(journal, &timeline).map_err(|why| blame("kept leases", why))?;
        }
        Ok(())
    }

    /// Returns the time from which no client on `nodes` is excused for the faults so far.
    pub(in crate::sim) fn calm_from(&self, cluster: &Cluster, nodes: &[NodeId]) -> Duration {
        let machines = cluster.machines.iter().zip(&self.health.timelines);
        let chosen = machines.filter(|(machine, _)| nodes.contains(&machine.id));
        chosen.map(|(_, timeline)| timeline.calm_from).max().unwrap_or_default()
    }

    /// Checks that no call without an excuse has failed, and that the pending one is not overdue.
    fn check_calls(&mut self, journal: &mut Journal, timeline: &Timeline) -> Result<(), String> {
        // The readiness of the member on its machine means nothing to a remote client.
        let is_remote = self.bounds.is_remote;
        // The time from which a call that began at `since` is not excused. A member that was ready
        // by then has claimed to have caught up, so `serves_from` allows it no time for that.
        let owed_from =
            |since| if is_remote { timeline.calm_from } else { timeline.serves_from(since) };
        for (call, since, error) in journal.results.drain(..) {
            if since < owed_from(since) {
                continue;
            }
            self.coverage.calls += 1;
            if let Some(error) = error {
                return Err(format!("{call} of {since:.3?} failed ({error})"));
            }
        }
        let Some((call, since)) = journal.call else {
            return Ok(());
        };
        let limit = match call {
            Call::Write | Call::Read => self.bounds.call(),
            Call::Lock => self.bounds.lock(),
        };
        if journal.now > since.max(owed_from(since)).max(timeline.gave_up_at) + limit {
            return Err(format!("{call} of {since:.3?} takes longer than {limit:.3?}"));
        }
        Ok(())
    }

    /// Checks that no hold is lost without an excuse, and that each is renewed in time.
    fn check_holds(&self, journal: &mut Journal, timeline: &Timeline) -> Result<(), String> {
        let now = journal.now;
        let holds = journal.holds.iter().flatten().copied();
        let lapsed = holds.clone().filter(|hold| hold.until < now);
        for hold in journal.losses.drain(..).chain(lapsed) {
            // A TTL with the margin for an election must survive the failure of one other member.
            // That margin grows with each split vote of the election.
            let is_tolerant = hold.ttl >= self.bounds.failover_ttl(self.health.split_votes);
            let excused = if is_tolerant { timeline.one_failure_from } else { timeline.calm_from };
            // The loss is a violation if the excuses had ended when the keep-alive was due. Drift
            // may have made it due slightly earlier, for which 2% of the TTL are allowed.
            if excused + hold.ttl / 50 <= due(&hold).min(now) {
                return Err(format!("{hold} is lost"));
            }
        }
        let limit = self.bounds.renewal();
        for hold in holds {
            let since =
                due(&hold).max(hold.renewed).max(timeline.calm_from).max(timeline.gave_up_at);
            if now > since + limit {
                return Err(format!("{hold} is not renewed within {limit:.3?} of {since:.3?}"));
            }
        }
        Ok(())
    }
}

/// Returns the time at which the keep-alive that extends `hold` is due.
fn due(hold: &Hold) -> Duration {
    hold.until.saturating_sub(bounds::margin(hold.ttl))
}

/// The interval between two checks, unless a fault begins earlier.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
