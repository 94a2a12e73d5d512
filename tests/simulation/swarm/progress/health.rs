//! The periods in which the client on each machine must make progress.
//!
//! A client without an excuse is *calm*. Each machine has a `Timeline` with the times at which its
//! excuses end. A fault moves them into the future, by the times in `Bounds`.
//!
//! A *remote client* here is also a worker on a `ClientHost`.

use std::time::Duration;

use super::{
    bounds::{Bounds, Failure},
    condition::{Condition, conditions},
};
use crate::{
    base::id::NodeId,
    core::node::Waiting,
    sim::{Cluster, clients::ClientKind, machine::Machine},
};

/// The recent history of all machines.
#[derive(Debug)]
pub(super) struct Health {
    bounds: Bounds,
    /// In the order of [`Cluster::nodes`].
    pub(super) timelines: Vec<Timeline>,
    /// The position of the last machine that was seen to lead.
    leader: Option<usize>,
    /// The term in which it led.
    term: u64,
    /// The term of the last leader that has failed.
    failed_term: u64,
    /// Whether that leader could still send. The others then start an election only after it has
    /// stepped down, which takes about as long as a split vote.
    was_heard: bool,
    /// The number of terms since then that have had no leader, plus one if it `was_heard`. Each
    /// raises the TTL that a session needs to survive the failover.
    pub(super) split_votes: u32,
    /// The time by which the last election that a fault has caused must be over.
    elected_by: Duration,
}

/// The recent history of one machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline {
    pub(super) condition: Condition,
    /// The number of times that its process has started, or had a connection broken manually.
    resets: u64,
    /// The time since which its member has been ready, if it became ready after its last fault.
    ready_since: Option<Duration>,
    /// Whether its member was ready at the last update.
    pub(super) is_ready: bool,
    /// The time until which the faults of other machines excuse its client.
    disturbed_until: Duration,
    /// The time at which its condition last changed.
    changed: Duration,
    /// The time from which its member must have caught up.
    pub(super) caught_up: Duration,
    /// The time from which its client is undisturbed. It may be in the future.
    pub(super) calm_from: Duration,
    /// The time from which at most one failure of another member has disturbed its client. A
    /// session whose TTL allows for a failover must not be lost from then on.
    pub(super) one_failure_from: Duration,
    /// The member that its remote client uses, and the failure of that member, if any.
    server: Option<(NodeId, Option<Failure>)>,
    /// The number of its remote client's connections that the simulator has broken.
    breaks: u64,
    /// The member that owed its remote client an overdue keep-alive at the last update.
    late_server: Option<NodeId>,
    /// The time at which that client last left such a member, and had to repeat its requests.
    pub(super) gave_up_at: Duration,
}

impl Health {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            timelines: Vec::new(),
            leader: None,
            term: 0,
            failed_term: 0,
            was_heard: false,
            split_votes: 0,
            elected_by: Duration::ZERO,
        }
    }

    /// Takes the active faults into account. Returns whether the leader of a calm cluster has
    /// failed.
    pub(super) fn update(&mut self, cluster: &Cluster) -> bool {
        let now = cluster.now();
        self.timelines.resize(cluster.machines.len(), Timeline::NEW);
        // The longer of the two bounds for a failover.
        let election = self.bounds.failover(Failure::Silent);
        // `reference` is the status whose membership counts. All clients are excused until there is
        // a cluster. A sole founder first listens for other members (`Waiting::Calls`), which takes
        // longer than an election.
        let reference = cluster.reference().filter(|status| status.waiting != Some(Waiting::Calls));
        let Some(reference) = reference else {
            let until = now + self.bounds.catch_up() + election;
            self.timelines.iter_mut().for_each(|timeline| timeline.interrupt(until));
            return false;
        };
        let is_voter = |machine: &Machine| machine.votes_in(&reference);
        let mut leader_failure = None;
        let mut has_lost_voter = false;
        for (at, condition) in conditions(cluster, &reference).into_iter().enumerate() {
            let machine = &cluster.machines[at];
            let failure = self.timelines[at].update(now, machine, condition, self.bounds);
            has_lost_voter |= failure.is_some() && is_voter(machine);
            leader_failure = leader_failure.or(failure.filter(|_| self.leader == Some(at)));
        }
        if leader_failure.is_some() {
            self.failed_term = self.term;
            self.was_heard = self.leader.is_some_and(|at| is_heard(cluster, &cluster.machines[at]));
        }
        // The first term after the failure is the regular election, and each further one a split
        // vote, of which at most nine count.
        if now < self.elected_by {
            let nodes = cluster.machines.iter().filter_map(Machine::node);
            let term = nodes.map(|node| node.basic_status().term).max();
            self.split_votes = term.unwrap_or(0).saturating_sub(self.failed_term + 1).min(9) as u32;
            self.split_votes += u32::from(self.was_heard);
        }
        let leader = cluster.leader();
        self.leader = cluster.machines.iter().position(|m| Some(m.id) == leader).or(self.leader);

        if leader.is_some() {
            self.term = reference.term;
        }

        // A voter counts towards a quorum only once it has had time to catch up.
        let voters = cluster.machines.iter().zip(&self.timelines).filter(|(m, _)| is_voter(m));
        let ready = voters.filter(|(_, timeline)| timeline.caught_up <= now);
        let has_quorum =
            2 * ready.count() > reference.members.values().filter(|entry| entry.voter).count();
        // The simulated operator has recently asked for a transfer of the leadership.
        let is_transferring = cluster.operator.transferred_at.is_some_and(|at| now < at + election);
        // A second voter has failed during the election.
        let spoils_election = has_lost_voter && now < self.elected_by;
        // The conditions under which no election can be expected to have ended.
        if !has_quorum || is_transferring || spoils_election || self.is_deposed(cluster) {
            self.elected_by = now + election;
            self.timelines.iter_mut().for_each(|timeline| timeline.interrupt(now + election));
        }
        self.follow_leader(now);

        let failover = leader_failure.map(|failure| self.bounds.failover(failure));
        let was_calm = self.timelines.iter().any(|timeline| timeline.calm_from <= now);
        self.elected_by = self.elected_by.max(now + failover.unwrap_or_default());
        for at in 0..self.timelines.len() {
            let relocation = self.follow_server(cluster, at);
            // If the leader and the client's member fail together, their times add up.
            if let Some(pause) = failover.into_iter().chain(relocation).reduce(|a, b| a + b) {
                // A client that moves during an election is served only after it.
                self.timelines[at].tolerate((now + pause).max(self.elected_by));
            }
        }
        failover.is_some() && was_calm
    }

    /// Returns whether a member is returning with a later term than the leader's. A member that has
    /// truncated a damaged end of its log does so, and may vote again only after a commit of a
    /// later term.
    fn is_deposed(&self, cluster: &Cluster) -> bool {
        let Some(leader) = self.leader.map(|at| cluster.machines[at].id) else {
            return false;
        };
        // The later term deposes the leader if it can reach the leader now, or has already done so.
        // The link may have failed since then.
        let has_heard =
            cluster.node(leader).is_some_and(|node| node.basic_status().term > self.term);
        cluster.machines.iter().zip(&self.timelines).any(|(machine, timeline)| {
            let term = machine.node().map(|node| node.basic_status().term);
            let is_heard = has_heard || cluster.network.passes((machine.id, leader));
            timeline.caught_up > cluster.now()
                && machine.id != leader
                && is_heard
                && term > Some(self.term)
        })
    }

    /// Excuses all clients while a faulty member leads, because nothing forces it to step down.
    fn follow_leader(&mut self, now: Duration) {
        let Some(leader) = self.leader.map(|at| self.timelines[at]) else {
            return;
        };
        // A healthy leader excuses no client, and a failed one is replaced, which `update` handles.
        if leader.caught_up <= now || matches!(leader.condition, Condition::Failed(_)) {
            return;
        }
        let until = leader.caught_up.max(leader.changed + self.bounds.failover(Failure::Silent));
        self.elected_by = self.elected_by.max(until);
        self.timelines.iter_mut().for_each(|timeline| timeline.interrupt(until));
    }

    /// Follows the connection of the remote client on machine `at`. Returns the time that it has to
    /// move, if the connection has just failed.
    fn follow_server(&mut self, cluster: &Cluster, at: usize) -> Option<Duration> {
        let now = cluster.now();
        let own = &cluster.machines[at];
        let client = own.process()?.outside.as_ref()?;
        // The bounds allow one trip for a request, but it waits behind the client's earlier bytes.
        if client.is_uploading() {
            self.timelines[at].interrupt(now);
        }
        self.timelines[at].follow_renewals(now, client.server(), client.has_overdue_keep_alive());
        let breaks = std::mem::replace(&mut self.timelines[at].breaks, client.breaks());
        // The simulator also breaks connections at random, without any fault of a machine.
        let broken = (breaks < client.breaks()).then_some(Failure::Closed);
        let bounds = self.bounds;
        let machines = cluster.machines.iter().zip(&self.timelines);
        // The addresses that a dial may try first and get no response from. Each delays the dial. A
        // worker has no connections, so every failed machine is silent to it. A temporary machine,
        // one of the learners that come and go, is tried early only if the client was configured
        // with its address.
        let silent = machines.clone().enumerate().filter(|(position, (machine, timeline))| {
            let is_silent = match timeline.condition {
                Condition::Failed(_) if cluster.clients == ClientKind::Worker => true,
                condition => condition == Condition::Failed(Failure::Silent),
            };
            let is_reached = cluster.network.is_clear(now, own.id, machine.id);
            let is_dialed_first = !cluster.is_temporary(machine.id) || client.was_given(*position);
            (is_silent || !is_reached) && is_dialed_first
        });
        let silent = silent.count() as u32;
        // A client may take this long to leave a member that responds, but cannot serve it.
        let may_stay = now + bounds.relocation(Failure::Silent, silent);
        let mut running = machines.filter(|(machine, _)| machine.process().is_some());
        if client.is_balanced() && running.any(|(_, timeline)| timeline.caught_up > now) {
            // The client knows only the address of a load balancer, which may choose the faulty
            // member again and again.
            self.timelines[at].interrupt(may_stay);
        }
        // The previous member is examined as well as the current one, because a client may leave a
        // member in the very step in which that member fails.
        let before = self.timelines[at].server;
        let mut failure = None;
        for server in before.map(|(server, _)| server).into_iter().chain(client.server()) {
            let position = cluster.machines.iter().position(|machine| machine.id == server);
            let timeline = self.timelines[position.expect("clients connect to known machines")];
            let found = match timeline.condition {
                // Nothing tells a worker that the process of its server has ended.
                Condition::Failed(_) if cluster.clients == ClientKind::Worker => {
                    Some(Failure::Silent)
                }
                Condition::Failed(failure) => Some(failure),
                _ if !cluster.network.is_clear(now, own.id, server) => Some(Failure::Silent),
                _ => None,
            };
            if found.is_none() && timeline.caught_up > now {
                // The member is faulty or catching up, but it responds, so the client may stay with
                // it.
                self.timelines[at].interrupt(may_stay);
            }
            // A failure excuses the client only once, when it is first seen.
            failure = failure.or(found.filter(|_| before != Some((server, found))));
            self.timelines[at].server = client.server().map(|_| (server, found));
        }
        failure.or(broken).map(|failure| bounds.relocation(failure, silent))
    }
}

/// Returns whether a member runs, and its frames reach another one.
fn is_heard(cluster: &Cluster, machine: &Machine) -> bool {
    let runs =
        |machine: &Machine| machine.process().is_some() && machine.paused_until <= cluster.now;
    let mut others = cluster.machines.iter().filter(|other| other.id != machine.id && runs(other));
    runs(machine) && others.any(|other| cluster.network.passes((machine.id, other.id)))
}

impl Timeline {
    /// A machine whose process has not started yet.
    pub(super) const NEW: Self = Self {
        condition: Condition::Failed(Failure::Closed),
        resets: 0,
        ready_since: None,
        is_ready: false,
        disturbed_until: Duration::ZERO,
        changed: Duration::ZERO,
        caught_up: Duration::ZERO,
        calm_from: Duration::ZERO,
        one_failure_from: Duration::ZERO,
        server: None,
        breaks: 0,
        late_server: None,
        gave_up_at: Duration::ZERO,
    };

    /// Returns the time from which a local call that starts at `since` must make progress. A member
    /// that has become ready claims that it has caught up, so from then on only the faults of other
    /// machines excuse the call.
    pub(super) fn serves_from(&self, since: Duration) -> Duration {
        let is_claimed = self.ready_since.is_some_and(|ready| ready <= since);
        if is_claimed { self.disturbed_until } else { self.calm_from }
    }

    /// Records the member that the remote client uses, and whether it owes an overdue keep-alive.
    pub(super) fn follow_renewals(&mut self, now: Duration, server: Option<NodeId>, is_late: bool) {
        if self.late_server.is_some() && self.late_server != server {
            self.gave_up_at = now;
        }
        self.late_server = if is_late { server } else { None };
    }

    /// Records the machine's own condition. Returns its failure, if that has just begun.
    fn update(
        &mut self,
        now: Duration,
        machine: &Machine,
        condition: Condition,
        bounds: Bounds,
    ) -> Option<Failure> {
        let resets = machine.lives + machine.disconnects;
        let was_reset = std::mem::replace(&mut self.resets, resets) != resets;
        // A restart between two updates counts as a failure, although the machine is up again.
        let condition = if was_reset { Condition::Failed(Failure::Closed) } else { condition };
        let before = std::mem::replace(&mut self.condition, condition);
        if before != condition {
            self.changed = now;
        }
        let is_ready = machine.node().is_some_and(|node| node.is_ready());
        let was_ready = std::mem::replace(&mut self.is_ready, is_ready);
        // The previous condition must be healthy too. A fault may have lasted until now, because a
        // paused cluster takes no steps, and so has no updates.
        if condition == Condition::Healthy && before == Condition::Healthy {
            self.ready_since = self.ready_since.or((is_ready && !was_ready).then_some(now));
            return None;
        }
        self.ready_since = None;
        // A write that has begun on a slow disk takes its time, even if the fault ends.
        let written = machine.process().map_or(now, |process| process.disk_busy_until().max(now));
        self.caught_up = self.caught_up.max(written + bounds.catch_up());
        self.delay(self.caught_up);
        match condition {
            Condition::Failed(failure) if !matches!(before, Condition::Failed(_)) => Some(failure),
            _ => None,
        }
    }

    /// Excuses the client until `until`, for the failure of one other member.
    fn tolerate(&mut self, until: Duration) {
        self.disturbed_until = self.disturbed_until.max(until);
        // From the end of the earlier excuses on, this failure is the only one.
        self.one_failure_from = self.calm_from;
        self.calm_from = self.calm_from.max(until);
    }

    /// Excuses the client until `until`, for a fault of its own machine.
    fn delay(&mut self, until: Duration) {
        self.calm_from = self.calm_from.max(until);
        self.one_failure_from = self.calm_from;
    }

    /// Excuses the client until `until`, for any other fault of other machines.
    fn interrupt(&mut self, until: Duration) {
        self.disturbed_until = self.disturbed_until.max(until);
        self.delay(until);
    }
}
