//! Scenarios in which instances ask for permission to stop, as `Member::may_stop` does. The
//! permission is the znode `reserved::STOPPING`.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::run::Run;
use crate::{
    base::{op::reserved, path::Path},
    sim::runner::Runner as _,
};

impl Run {
    /// A rolling restart. Each founder gets permission at its first request, while no other does.
    pub(super) fn restart_with_permission(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        for at in 0..founders {
            let other = (at + 1) % founders;
            self.may_stop(at)?.map_err(|why| format!("machine {at} may not stop: {why}"))?;
            if self.may_stop(other)?.is_ok() {
                return Err(format!("machines {at} and {other} both have permission to stop"));
            }
            self.crash(at);
            self.wait("the founder is ready again", |world| world.is_ready(at).then_some(()))?;
            let ready_at = self.world.cluster.now();
            let permission = Path::new(reserved::STOPPING).expect("the constant is a valid path");
            self.wait("the permission is released", |world| {
                let view = world.cluster.machines[at].node()?.view();
                matches!(view.stat(&permission), Ok(None)).then_some(())
            })?;
            if self.world.cluster.now() > ready_at + RELEASE_MAX {
                return Err(format!("the permission of machine {at} was left to expire"));
            }
        }
        Ok(())
    }

    /// No voter gets permission if the others that are up would not be a quorum.
    pub(super) fn ask_to_stop_without_a_spare_voter(&mut self) -> Result<(), String> {
        let founders = self.world.founders();
        let first = self.any_founder();
        // Half of the voters fail, rounded down, so that the rest are no quorum without `first`.
        for offset in 1..=founders / 2 {
            let at = (first + offset) % founders;
            if self.rng.below(2) == 0 {
                self.shut_down(at);
            } else {
                self.world.isolate(at);
            }
        }
        self.world.run_for(self.rng.between(Duration::from_secs(1), Duration::from_secs(5)))?;
        match self.may_stop(first)? {
            Ok(()) => Err(format!("machine {first} may stop, although the quorum needs it")),
            Err(_) => Ok(()),
        }
    }

    /// Returns the decision on one request to stop. The outer error is a failure of the run, and
    /// the inner one a refusal.
    pub(super) fn may_stop(&mut self, at: usize) -> Result<Result<(), String>, String> {
        let request = self.world.cluster.machines[at].may_stop().ok_or("the founder is down")?;
        self.complete("the request to stop is decided", request)
    }

    /// Runs the cluster until `call` has completed.
    fn complete<T>(&mut self, goal: &str, call: impl Future<Output = T>) -> Result<T, String> {
        let mut call = pin!(call);
        self.wait(goal, |_| match call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        })
    }
}

/// The time in which a restarted voter must release its permission. It allows for a read and a
/// write on the longest links and the slowest disks, and is far below the expiry of 60 s.
const RELEASE_MAX: Duration = Duration::from_secs(10);
