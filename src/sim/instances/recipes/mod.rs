//! The progress check of the recipes (docs/design/testing.md, "Recipes on simulated instances").

mod application;
mod scenarios;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

pub(super) use self::application::Application;
use self::application::{Observed, PAUSE, Settings};
use super::World;

/// The state of the check, while the permanent machines run their applications.
pub(super) struct Recipes {
    settings: Settings,
    observed: Arc<Mutex<Observed>>,
    crash_loop: Option<CrashLoop>,
}

struct CrashLoop {
    at: usize,
    downtime: Duration,
    lifetime: Duration,
    next_crash: Duration,
}

impl World {
    /// Gives the application on machine `at` its turn, after starting it if necessary.
    pub(super) fn turn_application(&mut self, at: usize) {
        let Some(recipes) = self.recipes.as_ref().filter(|_| at < self.size) else { return };
        let Some(process) = &mut self.machines[at].process else { return };
        recipes.observed.lock().now = self.now;
        let application = process.application.get_or_insert_with(|| {
            let client = process.host_context.client();
            Application::start(at, client, recipes.settings, &recipes.observed)
        });
        if application.poll() {
            process.wake_host(self.now);
        }
    }

    /// Reports a failure that an application has seen, and keeps a crash loop going.
    pub(super) fn check_recipes(&mut self) -> Result<(), String> {
        let Some(recipes) = &mut self.recipes else { return Ok(()) };
        recipes.observed.lock().failure.take().map_or(Ok(()), Err)?;
        let Some(crashes) = &mut recipes.crash_loop else { return Ok(()) };
        if self.now >= crashes.next_crash {
            crashes.next_crash = self.now + crashes.downtime + crashes.lifetime;
            self.machines[crashes.at].kill(self.now + crashes.downtime);
        }
        let observed = recipes.observed.lock();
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

    fn start_recipes(&mut self) {
        let settings = Settings {
            // This outlasts any single failure of the leader, with a split vote.
            ttl: self.recovery_time() + self.conditions.commit_latency * 6,
            interval: Duration::from_secs(1) + self.call_time() * 2,
            partitions: (SHARE * self.size) as u32,
        };
        self.recipes = Some(Recipes { settings, observed: Arc::default(), crash_loop: None });
    }

    fn stop_recipes(&mut self) {
        self.recipes = None;
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            process.application = None;
            process.wake_host(self.now);
        }
    }

    fn recipes(&self) -> &Recipes {
        self.recipes.as_ref().expect("the applications run")
    }

    /// Describes work that is not being done now by the machines in `healthy`.
    fn stalled_work(&self, healthy: &[usize]) -> Option<String> {
        let Recipes { settings, observed, .. } = self.recipes();
        let observed = observed.lock();
        let is_recent = |time: Option<&Duration>, limit: Duration| {
            time.is_some_and(|time| self.now <= *time + limit)
        };
        let call = self.call_time();
        if !healthy.iter().any(|at| is_recent(observed.led_at.get(at), PAUSE + call * 2)) {
            return Some("no leader writes".into());
        }
        let limit = settings.interval + call * 2;
        if !healthy.iter().any(|at| is_recent(observed.ran_for.get(at), limit)) {
            return Some("the schedule is late".into());
        }
        // A worker may wait for all others, at both the lock and the semaphore.
        let limit = PAUSE * 4 + call * (4 + 2 * self.size as u32);
        if let Some(at) = healthy.iter().find(|at| !is_recent(observed.worked_at.get(at), limit)) {
            return Some(format!("machine {at} waits for the lock or a permit"));
        }
        let share = |at: &usize| observed.owners.values().filter(|(owner, _)| owner == at).count();
        let shares: Vec<usize> = healthy.iter().map(share).collect();
        let count = settings.partitions as usize;
        let is_even = |share: &usize| share.abs_diff(count / healthy.len()) <= 1;
        let is_settled = shares.iter().sum::<usize>() == count
            && shares.iter().all(|share| *share >= count / healthy.len() && is_even(share));
        (!is_settled).then(|| format!("machines {healthy:?} run {shares:?} of {count} partitions"))
    }
}

/// The number of partitions for each machine.
const SHARE: usize = 3;
