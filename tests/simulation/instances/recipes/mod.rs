//! The progress check of the recipes (docs/design/testing.md, "Recipes on simulated instances").
//!
//! `application.rs` uses every recipe on each permanent machine, and `scenarios.rs` disturbs it.
//! This file starts and stops the applications, and decides whether all work is being done
//! (`stalled_work`).

mod application;
mod scenarios;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use self::application::{Application, Observed, PAUSE, Settings};
use super::World;
use crate::{
    base::id::NodeId,
    sim::{self, Instance},
};

/// The applications of all processes, which run only during the check.
#[derive(Clone, Default)]
pub(super) struct Applications(Rc<RefCell<Shared>>);

#[derive(Default)]
struct Shared {
    /// The settings and the observations of the check, and the number of machines that take part.
    /// `None` while the check does not run.
    check: Option<(Settings, Arc<Mutex<Observed>>, usize)>,
    /// The application of each machine's latest process, by the machine's position. The reference
    /// is weak, so that an application ends with its process.
    slots: BTreeMap<usize, Weak<RefCell<Option<Application>>>>,
}

/// The application of one process.
pub(super) struct Slot {
    at: usize,
    application: Rc<RefCell<Option<Application>>>,
    shared: Applications,
}

/// The state of the check, while the permanent machines run their applications.
pub(super) struct Recipes {
    settings: Settings,
    observed: Arc<Mutex<Observed>>,
    crash_loop: Option<CrashLoop>,
}

/// A machine whose process is killed again and again.
struct CrashLoop {
    at: usize,
    /// The time from each kill to the next start.
    downtime: Duration,
    /// The time from each start to the next kill.
    lifetime: Duration,
    next_crash: Duration,
}

impl Applications {
    /// Returns the application for a process that is starting on `machine`.
    pub(super) fn start(&self, machine: NodeId) -> Slot {
        // The machines have the ids 1, 2, 3 and so on.
        let at = machine.as_u64() as usize - 1;
        let application = Rc::default();
        self.0.borrow_mut().slots.insert(at, Rc::downgrade(&application));
        Slot { at, application, shared: self.clone() }
    }

    /// Calls `act` with the application on machine `at`, if it runs.
    fn with(&self, at: usize, act: impl FnOnce(&mut Application)) -> Result<(), String> {
        let slot = self.0.borrow().slots.get(&at).and_then(Weak::upgrade);
        let slot = slot.ok_or("the machine is down")?;
        slot.borrow_mut().as_mut().map(act).ok_or_else(|| "the application has not started".into())
    }
}

impl sim::Application for Slot {
    fn poll(&mut self, at: &mut Instance<'_>) {
        let shared = self.shared.0.borrow();
        let mut application = self.application.borrow_mut();
        // The application runs only during the check, and only on the permanent machines.
        let Some((settings, observed, _)) = shared.check.as_ref().filter(|check| self.at < check.2)
        else {
            *application = None;
            return;
        };
        let start = || Application::start(self.at, at.client.clone(), *settings, observed);
        application.get_or_insert_with(start).poll();
    }
}

impl World {
    /// Reports a failure that an application has seen, and keeps a crash loop going.
    pub(super) fn check_recipes(&mut self) -> Result<(), String> {
        let Some(recipes) = &mut self.recipes else { return Ok(()) };
        recipes.observed.lock().now = self.cluster.now;
        recipes.observed.lock().failure.take().map_or(Ok(()), Err)?;
        let Some(crashes) = &mut recipes.crash_loop else { return Ok(()) };
        if self.cluster.now >= crashes.next_crash {
            crashes.next_crash = self.cluster.now + crashes.downtime + crashes.lifetime;
            self.cluster.machines[crashes.at].kill(self.cluster.now + crashes.downtime);
        }
        let observed = recipes.observed.lock();
        // The crashing machine may hold up its own share of the partitions, but no more.
        let healthy = observed.owners.values().filter(|(at, _)| *at != crashes.at).count();
        if healthy + SHARE < recipes.settings.partitions as usize {
            return Err(format!(
                "no progress: beside the crash loop of machine {}, the others run only {healthy} \
                 of {} partitions",
                crashes.at, recipes.settings.partitions
            ));
        }
        Ok(())
    }

    /// Starts the applications, with a TTL and a schedule that fit the latencies of the run.
    fn start_recipes(&mut self) {
        let settings = Settings {
            // This outlasts any single failure of the leader, with a split vote.
            ttl: self.recovery_time() + self.conditions.commit_latency * 6,
            interval: Duration::from_secs(1) + self.call_time() * 2,
            partitions: (SHARE * self.size) as u32,
        };
        let observed = Arc::default();
        self.applications.0.borrow_mut().check = Some((settings, Arc::clone(&observed), self.size));
        self.recipes = Some(Recipes { settings, observed, crash_loop: None });
        self.poll_applications();
    }

    fn stop_recipes(&mut self) {
        self.recipes = None;
        self.applications.0.borrow_mut().check = None;
        self.poll_applications();
    }

    /// Makes all applications due now, so that they notice a change at once.
    fn poll_applications(&mut self) {
        let processes =
            self.cluster.machines.iter_mut().filter_map(|machine| machine.process_mut());
        processes.for_each(|process| process.poll_by(self.cluster.now));
    }

    fn recipes(&self) -> &Recipes {
        self.recipes.as_ref().expect("the applications run")
    }

    /// Describes work that is not being done now by the machines in `healthy`.
    fn stalled_work(&self, healthy: &[usize]) -> Option<String> {
        let Recipes { settings, observed, .. } = self.recipes();
        let observed = observed.lock();
        let is_recent = |time: Option<&Duration>, limit: Duration| {
            time.is_some_and(|time| self.cluster.now <= *time + limit)
        };
        let call = self.call_time();
        // `led_at` has the time of each machine's last write as the leader, and `ran_for` the due
        // time of its last scheduled run. Either may be late by two calls.
        if !healthy.iter().any(|at| is_recent(observed.led_at.get(at), PAUSE + call * 2)) {
            return Some("no leader writes".into());
        }
        let limit = settings.interval + call * 2;
        if !healthy.iter().any(|at| is_recent(observed.ran_for.get(at), limit)) {
            return Some("the schedule is late".into());
        }
        // After its rest, a worker acquires and releases both the lock and a semaphore permit,
        // which takes four calls. At each of the two, it may also wait for a call of every machine.
        let limit = PAUSE * 4 + call * (4 + 2 * self.size as u32);
        if let Some(at) = healthy.iter().find(|at| !is_recent(observed.worked_at.get(at), limit)) {
            return Some(format!("machine {at} waits for the lock or a permit"));
        }
        let share = |at: &usize| observed.owners.values().filter(|(owner, _)| owner == at).count();
        let shares: Vec<usize> = healthy.iter().map(share).collect();
        let count = settings.partitions as usize;
        // All partitions must run, and each machine must have the rounded-down average or one more.
        let is_even = |share: &usize| share.abs_diff(count / healthy.len()) <= 1;
        let is_settled = shares.iter().sum::<usize>() == count
            && shares.iter().all(|share| *share >= count / healthy.len() && is_even(share));
        (!is_settled).then(|| format!("machines {healthy:?} run {shares:?} of {count} partitions"))
    }
}

/// The number of partitions for each machine.
const SHARE: usize = 3;
