//! The loop that runs a scripted scenario, with the checks that all such scenarios share.
//!
//! When a machine heals, the leader normally removes the old member before it promotes the new one.
//! It uses the opposite order if the vote of the old member is the only evidence that a server
//! should vote. Each kind of scenario lists its exemptions in `may_share_machine`.

use std::time::Duration;

use crate::{
    base::id::NodeId,
    core::node::Status,
    sim::{Cluster, check::check_votes},
};

/// A cluster that a script drives step by step. Machines are given by their positions.
///
/// After every step, `check_votes` checks that no machine has two votes, as it could if it had
/// rejoined under a new member id while its old member still votes. This is in addition to the
/// checks that the cluster itself makes after each turn of a member.
pub(super) trait Runner: Sized {
    /// The time after which a [`wait`](Self::wait) fails.
    const TIMEOUT: Duration;

    fn cluster(&self) -> &Cluster;

    /// Runs the cluster for a short time, with the workload and the checks of this kind of
    /// scenario. `remaining` is the time that is left until the limit of the current `run_until`.
    fn step(&mut self, remaining: Duration) -> Result<(), String>;

    /// Returns whether `voter` is exempt from `check_votes`, and so may vote beside another member
    /// that has run on the same machine.
    fn may_share_machine(&self, _voter: NodeId) -> bool {
        false
    }

    /// Describes the state that the machines do not show, in whole lines.
    fn describe_setup(&self) -> String {
        String::new()
    }

    /// Runs until `done` returns a value, or for at most `limit`.
    fn run_until<T>(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let end = self.cluster().now + limit;
        while self.cluster().now < end {
            if let Some(found) = done(self) {
                return Ok(Some(found));
            }
            self.step(end - self.cluster().now)?;
            check_votes(self.cluster(), |voter| !self.may_share_machine(voter))?;
        }
        Ok(done(self))
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        self.run_until(time, |_| None::<()>).map(drop)
    }

    /// Runs until `done` returns a value. Fails after [`TIMEOUT`](Self::TIMEOUT), with a message
    /// that names the `expectation`, such as "a write returns".
    fn wait<T>(
        &mut self,
        expectation: &str,
        done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, String> {
        let found = self.run_until(Self::TIMEOUT, done)?;
        found.ok_or_else(|| format!("it takes over {:?} until {expectation}", Self::TIMEOUT))
    }

    fn status(&self, at: usize) -> Option<Status> {
        self.cluster().machines[at].status()
    }

    /// Describes the setup and every machine, for the report of a failure.
    fn describe(&self) -> String {
        let mut text = format!("at {:?}\n{}", self.cluster().now, self.describe_setup());
        for at in 0..self.cluster().machines.len() {
            text += &match self.status(at) {
                Some(status) => format!("machine {at}: {}\n", describe_member(&status)),
                None => format!("machine {at} runs no node\n"),
            };
        }
        text
    }
}

fn describe_member(status: &Status) -> String {
    let Status { id, role, term, applied, lineage, .. } = status;
    let votes = status.members.iter().map(|(id, member)| (id.as_u64(), member.voter));
    format!(
        "{id} is {role:?} of term {term} in {lineage}, applied {applied}, ready {:?}, votes {:?}",
        status.check_ready(),
        Vec::from_iter(votes)
    )
}
