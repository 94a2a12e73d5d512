//! A remote client beside the last instance while that waits for a successor
//! (docs/design/anchor.md, "Idling").

use std::time::Duration;

use super::{Deployment, PRODUCTION, seconds};
use crate::sim::{
    anchored::{ensure, scenarios::Script},
    runner::Runner as _,
};

impl Deployment {
    /// The successor comes later than the worker's TTL, as after the drain of a machine.
    fn serve_a_worker_until_the_successor_comes(&mut self) -> Result<(), String> {
        self.hand_over_beside_a_worker(Duration::ZERO, seconds(12))
    }

    /// The renewals pause for the successor's application, and each takes 6 s.
    fn serve_a_worker_through_a_handover_at_a_slow_anchor(&mut self) -> Result<(), String> {
        self.hand_over_beside_a_worker(seconds(3), Duration::ZERO)
    }

    /// Checks that a worker keeps its lock if the successor starts `delay` after the first idle
    /// record, and if each call to the anchor takes at least `call_time`.
    fn hand_over_beside_a_worker(
        &mut self,
        call_time: Duration,
        delay: Duration,
    ) -> Result<(), String> {
        self.start_with_schedules(1)?;
        let worker = self.start_worker_with_lock()?;
        let token = self.newest_token();
        let latency = &mut self.anchor().latency;
        latency.read = latency.read.max(call_time);
        latency.write = latency.write.max(call_time);
        self.run_for(4 * call_time)?;
        self.without_recovery(|world| {
            world.stop(0);
            world.wait_until_idle()?;
            world.run_for(delay)?;
            world.start(PRODUCTION);
            world.wait_until("the old pod has left", |world| !world.pods.contains_key(&0))?;
            world.run_for(seconds(12))?;
            let is_kept = world.claim(worker).is_some() && world.newest_token() == token;
            world.workers[&worker].borrow_mut().keeps_lock = false;
            ensure(is_kept, "the worker has lost its lock")
        })?;
        self.settle_schedules()
    }

    /// The worker is cut off with its lock when the instance is killed. The next cluster must wait
    /// for that lease, but for no operator.
    fn kill_the_idle_instance_beside_a_worker(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        let worker = self.start_worker_with_lock()?;
        self.ledger().borrow_mut().expect_doubt();
        self.stop(0);
        self.wait_until_idle()?;
        self.run_for(seconds(12))?;
        self.kill(0);
        self.isolate(worker);
        self.forget_writes(PRODUCTION);
        let ttl_max = seconds(if self.recover_after.is_some() { 10 } else { 30 });
        self.expect_ready_successor(seconds(13) + ttl_max)?;
        self.workers[&worker].borrow_mut().keeps_lock = false;
        self.settle_schedules()
    }

    /// A worker connects to the idle instance, which can no longer lengthen the record's wait. A
    /// lease would outlast that wait.
    fn connect_a_worker_to_an_idle_instance_without_its_anchor(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        self.stop(0);
        self.wait_until_idle()?;
        self.anchor().unreachable_from.insert(0);
        let worker = self.start_worker();
        self.workers[&worker].borrow_mut().keeps_lock = true;
        self.run_for(seconds(8))?;
        ensure(self.claim(worker).is_none(), "the worker has got the lock")?;

        self.heal();
        let served = self.run_until(seconds(11), |world| world.claim(worker))?;
        ensure(served.is_some(), "the worker is not served although the anchor is back")?;
        self.workers[&worker].borrow_mut().keeps_lock = false;
        self.start(PRODUCTION);
        Ok(())
    }

    /// Once the worker has gone, a kill is as cheap as without one, and costs no run.
    fn kill_the_idle_instance_after_its_worker_has_gone(&mut self) -> Result<(), String> {
        self.start_with_schedules(1)?;
        let worker = self.start_worker_with_lock()?;
        self.stop(0);
        self.wait_until_idle()?;
        self.workers[&worker].borrow_mut().is_stopping = true;
        self.wait_until("the worker has closed its session", |world| {
            world.workers[&worker].borrow().has_stopped
        })?;
        self.cluster.end_client_machine(worker);
        self.run_for(seconds(10))?;
        self.kill(0);
        self.forget_writes(PRODUCTION);
        self.expect_ready_successor(seconds(10))?;
        self.settle_schedules()
    }

    fn start_worker_with_lock(&mut self) -> Result<usize, String> {
        let worker = self.start_worker();
        self.workers[&worker].borrow_mut().keeps_lock = true;
        self.wait("the worker has the lock", |world| world.claim(worker))?;
        // The worker keeps the lock only after its first write under it has succeeded.
        self.run_for(seconds(8))?;
        Ok(worker)
    }
}

pub(super) const SCRIPTS: &[Script] = scripts! {
    serve_a_worker_until_the_successor_comes
    kill_the_idle_instance_beside_a_worker
    connect_a_worker_to_an_idle_instance_without_its_anchor
    kill_the_idle_instance_after_its_worker_has_gone
    serve_a_worker_through_a_handover_at_a_slow_anchor
};
