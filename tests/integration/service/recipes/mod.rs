//! Tests of the recipes. Other tests, among them the swarm, check their safety under random
//! interleavings.
//!
//! Dropping a task cancels its call, and so releases its lock.

mod conflicts;
mod failures;
mod fleet;
mod handles;
mod locks;
mod overload;
mod partitions;
mod placement;
mod results;
mod schedule_control;
mod schedules;
mod semaphore;
mod values;

use std::{future::pending, time::Duration};

use quorate::{Error, service::Lock};
use testkit::log::Log;

use super::fixture::{SECOND, Sim, Task};

/// Joins the queue of `lock`. Once it is acquired, logs `name` and holds it until the task is
/// dropped.
fn contend(sim: &mut Sim, lock: Lock, name: char, log: &Log<char>) -> Task<Result<(), Error>> {
    let log = log.clone();
    let task = sim.spawn(lock.run(move |_| {
        log.push(name);
        pending()
    }));
    sim.run_for(SETTLE);
    task
}

/// Lets the cluster settle, and returns the names that were logged since the last call, sorted.
fn granted(sim: &mut Sim, log: &Log<char>) -> String {
    sim.run_for(SETTLE);
    let mut names = log.take();
    names.sort_unstable();
    names.into_iter().collect()
}

/// Long enough for a few round trips, and shorter than any timeout or retry by polling.
const SETTLE: Duration = SECOND.checked_div(2).unwrap();
