//! The leader of a schedule: its handovers, clocks, attempts and writes (docs/design/schedules.md).
//!
//! The tests use the `Scene` of `outcomes`, and its times. The leader is the instance that has won
//! the election at `/job/leader`, and need not be the Raft leader.

mod attempts;
mod changes;
mod clocks;
mod commands;
mod interruptions;
mod pauses;
mod status;
mod storage;
mod turns;

use std::{
    future::ready,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use super::{
    outcomes::{Scene, at, from_5_every, millis},
    *,
};
use crate::{
    base::op::{OpError, Rights},
    service::{
        Schedule,
        ScheduleOutcome::{Done, GivenUp, Missed, Paused},
    },
};

type Call = Task<Result<(), Error>>;

impl Scene {
    /// Runs `schedule` on a machine, with a job that logs its `name` and takes `duration`.
    fn call_named(
        &mut self,
        index: usize,
        name: char,
        schedule: Schedule,
        duration: Duration,
        names: &Log<char>,
    ) -> Call {
        let timer = self.fleet.client(index);
        let names = names.clone();
        let call = self.call(&self.service(index), schedule, move |_, _| {
            names.push(name);
            timer.sleep(duration)
        });
        // The instance joins the election before the next one, so the order of the calls is that of
        // the queue.
        self.fleet.run_for(PROMPT);
        call
    }

    /// Runs an hourly job that returns only when it is told to stop.
    fn call_with_policy(&mut self, policy: &FailurePolicy) -> Call {
        let service = self.service(0).with_failure_policy(policy.clone());
        self.call(&service, from_5_every(3_600), |_, term| term.stopping())
    }

    /// Leaves the znodes of a schedule whose only instance has stopped at 4.5 s.
    fn abandon(&mut self, schedule: Schedule) {
        let _call = self.call_on(0, schedule);
        self.run_to(4);
    }

    /// Runs until the write for the first due time is halfway done. The scene must have slow
    /// writes, which take 50 ms.
    fn run_into_first_write(&mut self) {
        self.fleet.run_for(5 * SECOND + 25 * MS - self.fleet.cluster.now());
    }

    /// Returns the number of writes to the candidates' znodes in the next `period`.
    fn count_candidate_writes(&mut self, period: Duration) -> u64 {
        let before = self.sum_candidate_versions();
        self.fleet.run_for(period);
        self.sum_candidate_versions() - before
    }

    fn sum_candidate_versions(&mut self) -> u64 {
        let followed = self.fleet.wait(self.operator().follow_tree("/job/leader")).unwrap();
        let tree = self.fleet.cluster.view(self.fleet.nodes[0]).unwrap();
        followed.latest().keys().map(|path| tree.stat(path).unwrap().unwrap().version).sum()
    }
}

/// Returns a policy that restarts a job after a constant delay.
fn with_delay(delay: Duration) -> FailurePolicy {
    // `policy` restarts failed jobs, and reports them to the log, which nothing reads here.
    Log::new().policy().delays(delay, delay)
}
