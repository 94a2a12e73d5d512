//! A sustained load: writes at a constant rate, whose results are ignored.

use std::time::Duration;

use crate::{
    base::{op::CreateMode, path::Path},
    sim::{Cluster, machine::Machine},
};

/// The state of the load.
#[derive(Debug)]
pub(super) struct Load {
    path: Path,
    interval: Duration,
    /// The time of the next write.
    pub(super) next_at: Duration,
    writes: usize,
}

impl Cluster {
    /// Sets the rate of a sustained load, which is 0 at first and at most 1,000,000 per second.
    ///
    /// The running members take turns to write the znode `/load`, without waiting for the results.
    /// The load is not a fault, so it continues after [`heal`](Self::heal). Set it to 0 before
    /// waiting for members with long round trips to [`agree`](Self::agree), because they may never
    /// have the same applied index while writes keep arriving.
    pub fn set_load(&mut self, writes_per_second: u32) {
        // A rate of 0 gives `None`, which ends the load.
        let interval = Duration::from_secs(1).checked_div(writes_per_second.min(RATE_MAX));
        let path = "/load".parse().expect("valid");
        self.load = interval.map(|interval| Load { path, interval, next_at: self.now, writes: 0 });
    }

    /// Makes the next write of the load, if it is due.
    pub(super) fn apply_load(&mut self) {
        let now = self.now;
        let Some(load) = self.load.as_mut().filter(|load| load.next_at <= now) else {
            return;
        };
        load.next_at = now + load.interval;
        load.writes += 1;
        let running = self.machines.iter_mut().filter(|machine| machine.paused_until <= now);
        let mut running: Vec<_> = running.filter_map(Machine::process_mut).collect();
        // The write is skipped if no process runs.
        let Some(turn) = load.writes.checked_rem(running.len()) else {
            return;
        };
        let process = &mut running[turn];
        let data = load.writes.to_string();
        // The znode is created by whichever member does not see it yet.
        if process.node().is_some_and(|node| matches!(node.view().stat(&load.path), Ok(Some(_)))) {
            drop(process.client().set(&load.path, data, None));
        } else {
            drop(process.client().create(&load.path, data, CreateMode::Persistent));
        }
        process.wake(now);
    }
}

/// The highest rate. It keeps the interval above zero, so that virtual time passes between writes.
const RATE_MAX: u32 = 1_000_000;
