//! A simulated operator who changes the membership: adds a machine, promotes it, and removes
//! another member.
//!
//! A *job* is here one such sequence of changes. The operator leaves temporary learners alone.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    base::id::NodeId,
    client::{Client, Completion},
    core::node::Status,
    sim::{Cluster, Rng},
};

/// The state of the operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    job: Option<Job>,
    /// The members whose removal was requested. They may stop at any time.
    pub(super) removed: BTreeSet<NodeId>,
    /// The number of completed changes.
    pub(super) done: u64,
    /// The last time at which it asked a leader to transfer its leadership.
    pub(super) transferred_at: Option<Duration>,
}

/// A sequence of changes. Each is requested through any member until the leader confirms it.
#[derive(Debug)]
struct Job {
    steps: Vec<Step>,
    /// Chooses the member to send a request to.
    rng: Rng,
    /// The time at which the job is given up.
    until: Duration,
    /// The time at which the operator next looks at the membership.
    next: Duration,
    /// The time and the completion of the pending request.
    asked: Option<(Duration, Completion<()>)>,
}

/// One change of the membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Add(NodeId),
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
}

impl Cluster {
    /// Starts a change selected by `draw`, unless one is in progress. Returns whether it did.
    pub(super) fn begin_change(&mut self, draw: u64) -> bool {
        if self.operator.job.is_some() {
            return false;
        }
        let Some(status) = self.leader().and_then(|leader| self.status(leader)) else {
            return false;
        };
        let unfinished = self.operator.removed.iter().find(|id| status.members.contains_key(id));
        let learner =
            status.members.iter().find(|(id, member)| !member.voter && !self.is_temporary(**id));
        let steps = match (unfinished, learner) {
            // Changes with an unknown outcome are finished first.
            (Some(id), _) => vec![Step::Remove(*id)],
            (None, Some((id, _))) => vec![Step::Promote(*id)],
            (None, None) => {
                let leaver = self.leaver(&status, draw);
                let machines =
                    self.machines.iter().filter(|machine| !self.is_temporary(machine.id));
                let is_full = machines.count() >= MACHINES_MAX;
                // Separate bits of `draw` make three independent choices, each with a probability
                // of 1/4: no machine joins (bits 8 and 9), no member leaves (10 and 11), and the
                // leaving member is only demoted (12 and 13).
                let new = match ((draw >> 8) & 3, &leaver) {
                    (0, Some(_)) => None,
                    _ if is_full => None,
                    _ => Some(self.join()),
                };
                let joins = new.into_iter().flat_map(|id| [Step::Add(id), Step::Promote(id)]);
                let demotes = (draw >> 12) & 3 == 0;
                let step = if demotes { Step::Demote } else { Step::Remove };
                let leaves = leaver.filter(|_| (draw >> 10) & 3 != 0).map(step);
                joins.chain(leaves).collect()
            }
        };
        if steps.is_empty() {
            return false;
        }
        let rng = Rng::new(draw);
        self.operator.job =
            Some(Job { steps, rng, until: self.now + JOB_MAX, next: self.now, asked: None });
        true
    }

    /// Chooses a voter to remove, preferably a dead one. Returns `None` unless the voters that no
    /// destructive fault may affect (the non-victims) remain a majority without it.
    fn leaver(&self, status: &Status, draw: u64) -> Option<NodeId> {
        let voters: Vec<NodeId> =
            status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id).collect();
        let dead = voters.iter().find(|id| self.is_dead(**id).is_some());
        let drawn = voters.get((draw % voters.len().max(1) as u64) as usize);
        let leaver = *dead.or(drawn)?;
        let whole = |id: &&NodeId| **id != leaver && !self.victims.contains(id);
        let whole = voters.iter().filter(whole).count();
        (voters.len() > 1 && whole > (voters.len() - 1) / 2).then_some(leaver)
    }

    /// Returns the time of the operator's next action.
    pub(super) fn operator_at(&self) -> Option<Duration> {
        self.operator.job.as_ref().map(|job| job.next)
    }

    /// Continues the change in progress.
    pub(super) fn operate(&mut self) {
        let now = self.now;
        let due = self.operator_at().is_some_and(|at| at <= now);
        let Some(mut job) = due.then(|| self.operator.job.take()).flatten() else {
            return;
        };
        job.next = now + LOOK_INTERVAL;
        // The leader's current view counts, whatever the response was. A request that gets no
        // response for too long is abandoned.
        let is_over = |(at, asked): &mut (Duration, Completion<()>)| {
            asked.try_take().is_some() || now.saturating_sub(*at) >= ANSWER_MAX
        };
        job.asked.take_if(is_over);
        let leader = self.leader().and_then(|id| Some((self.client(id)?, self.status(id)?)));
        if let Some((leader, status)) = leader.filter(|_| job.asked.is_none()) {
            while job.steps.first().is_some_and(|step| step.is_done(&status)) {
                job.steps.remove(0);
                self.operator.done += 1;
            }
            if let Some(step) = job.steps.first() {
                if let Step::Remove(id) = step {
                    self.operator.removed.insert(*id);
                }
                // For a step against the leader, `Step::ask` requests a transfer of the leadership.
                // Its time tells the swarm's checks that an election is expected.
                if [Step::Remove(status.id), Step::Demote(status.id)].contains(step) {
                    self.operator.transferred_at = Some(now);
                }
                let running: Vec<Client> =
                    status.members.keys().filter_map(|id| self.client(*id)).collect();
                let any = running.get(job.rng.below(running.len() as u64) as usize);
                let asked = step.ask(any.unwrap_or(&leader), &status);
                job.asked = Some((now, asked));
            }
        }
        let over = job.steps.is_empty() || now >= job.until;
        self.operator.job = (!over).then_some(job);
    }

    /// Returns whether the simulated operator has requested a member's removal. Such a member may
    /// stop making progress.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.operator.removed.contains(&node)
    }

    /// Returns the number of membership changes that the simulated operator has completed.
    pub fn changes(&self) -> u64 {
        self.operator.done
    }
}

impl Operator {
    /// Stops the operator. Requests already made may still take effect.
    pub(super) fn stop(&mut self) {
        self.job = None;
    }
}

impl Step {
    /// Returns whether the leader's `status` shows the change. A member that has been removed
    /// meanwhile needs no promotion or demotion.
    fn is_done(self, status: &Status) -> bool {
        match self {
            Self::Add(id) => status.members.contains_key(&id),
            Self::Promote(id) => status.members.get(&id).is_none_or(|member| member.voter),
            Self::Demote(id) => status.members.get(&id).is_none_or(|member| !member.voter),
            Self::Remove(id) => !status.members.contains_key(&id),
        }
    }

    /// Requests the change through `client`. If it removes or demotes the leader, whose `status`
    /// this is, a transfer of the leadership is requested first.
    fn ask(self, client: &Client, status: &Status) -> Completion<()> {
        match self {
            Self::Add(id) => client.add_learner(id),
            Self::Promote(id) => client.promote(id),
            Self::Remove(id) | Self::Demote(id) if id == status.id => {
                let others =
                    status.members.iter().filter(|(other, member)| **other != id && member.voter);
                match others.map(|(other, _)| *other).next_back() {
                    Some(other) => client.transfer_leader(other),
                    None => client.remove(id),
                }
            }
            Self::Demote(id) => client.demote(id),
            Self::Remove(id) => client.remove(id),
        }
    }
}

/// The timeout of one job. The next job continues an unfinished change.
const JOB_MAX: Duration = Duration::from_secs(15);
/// The timeout for one member's response.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The interval at which the operator compares the membership with its job.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of machines in a run, including those that have left, but without the
/// temporary learners.
const MACHINES_MAX: usize = 11;
