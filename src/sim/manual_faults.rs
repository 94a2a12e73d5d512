//! Faults that a test injects manually. They are not part of a `Plan`, which selects among the
//! faults that a seed schedules.

use std::{fmt, time::Duration};

use crate::{
    base::id::NodeId,
    sim::{Builder, Cluster, builder::member_id, machine::State},
    storage::wal::Keep,
};

/// A fault that was injected manually, through a method of [`Cluster`]. A plan cannot omit it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Deed {
    /// The time since the start of the run.
    pub(crate) at: Duration,
    /// The kind of fault.
    pub(crate) kind: DeedKind,
    /// The affected member. For a cut link, this is the sender.
    pub(crate) node: NodeId,
}

/// The kind of a manually injected fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub(crate) enum DeedKind {
    /// The member was stopped permanently.
    Kill,
    /// The process crashed, or its machine lost power, and stayed down for this duration.
    Crash(Duration),
    /// The process was paused for this duration.
    Pause(Duration),
    /// The link to this member was cut, so frames sent to it were dropped.
    Cut(NodeId),
    /// After [`Cluster::heal`], the simulated operator restarted the member with
    /// [`accept_cut_tail`](crate::options::ConfigBuilder::accept_cut_tail).
    AcceptCutTail,
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            DeedKind::Kill => write!(f, "{} killed", self.node)?,
            DeedKind::Crash(time) => write!(f, "{} down for {time:?}", self.node)?,
            DeedKind::Pause(time) => write!(f, "{} paused for {time:?}", self.node)?,
            DeedKind::Cut(to) => write!(f, "link from {} to {to} cut", self.node)?,
            DeedKind::AcceptCutTail => write!(f, "{} restarted with accept_cut_tail", self.node)?,
        }
        write!(f, " at {:.3} s", self.at.as_secs_f64())
    }
}

impl Cluster {
    /// Crashes a member's process, and restarts it after `down`.
    ///
    /// If `power` is set, the machine also loses power, and the value selects which unsynced data
    /// survives.
    pub fn crash(&mut self, node: NodeId, power: Option<Keep>, down: Duration) {
        self.did(node, DeedKind::Crash(down));
        self.stop(node, power, down);
    }

    /// Does the same as `crash`, without listing a manual fault.
    pub(super) fn stop(&mut self, node: NodeId, power: Option<Keep>, down: Duration) {
        let until = self.now + down;
        if let Some(machine) = self.machine_mut(node).filter(|machine| machine.process().is_some())
        {
            machine.state = State::Down(until);
            // Without power, the machine closes no connection, and its last write may be
            // incomplete.
            machine.lost_power = power.is_some();
            machine.is_torn |= power.is_some();
            machine.disk.crash(power);
        }
    }

    /// Adds a machine with a new id, and returns the id. The member waits until the leader adds it
    /// ([`Client::add_learner`](crate::client::Client::add_learner)).
    pub fn join(&mut self) -> NodeId {
        let id = member_id(self.plan.seed(), self.machines.len() as u64, self.has_hashed_ids);
        let config = Builder::joining(&*self.configure, self.plan.seed(), id);
        self.add_machine(config);
        id
    }

    /// Stops a member permanently.
    pub fn kill(&mut self, node: NodeId) {
        self.did(node, DeedKind::Kill);
        if let Some(machine) = self.machine_mut(node) {
            machine.state = State::Dead("killed".into());
        }
    }

    /// Pauses a member's process for `time`. It then resumes with its state intact.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate::{client::LeaseState, sim::Cluster};
    /// let second = Duration::from_secs(1);
    /// let mut cluster = Cluster::builder().build()?;
    /// let holder = cluster.run_until(30 * second, |it| it.leader())?;
    /// let mut opening = cluster.client(holder).expect("it runs").open_session(2 * second);
    /// let session = cluster.run_until(30 * second, |_| opening.try_take())??;
    /// cluster.pause(holder, 5 * second); // longer than the session's TTL
    /// cluster.run_for(5 * second)?;
    /// assert!(!matches!(session.state(), LeaseState::Held { .. }));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn pause(&mut self, node: NodeId, time: Duration) {
        self.did(node, DeedKind::Pause(time));
        self.suspend(node, time);
    }

    /// Does the same as `pause`, without listing a manual fault.
    pub(super) fn suspend(&mut self, node: NodeId, time: Duration) {
        let until = self.now + time;
        if let Some(machine) = self.machine_mut(node).filter(|machine| machine.process().is_some())
        {
            machine.paused_until = until.max(machine.paused_until);
        }
    }

    /// Partitions two members from each other, in both directions, until [`mend`](Self::mend) or
    /// [`heal`](Self::heal) is called.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate::sim::Cluster;
    /// let mut cluster = Cluster::builder().build()?;
    /// let nodes = cluster.nodes();
    /// cluster.cut(nodes[0], nodes[1]);
    /// cluster.run_for(Duration::from_secs(5))?;
    /// cluster.mend(nodes[0], nodes[1]);
    /// cluster.run_until(Duration::from_secs(5), |it| it.agree(&nodes).then_some(()))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "partition")]
    pub fn cut(&mut self, one: NodeId, other: NodeId) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Drops all frames from one member to another, in that direction only, until
    /// [`mend`](Self::mend) or [`heal`](Self::heal) is called.
    pub fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        self.did(from, DeedKind::Cut(to));
        self.network.cut_by_hand((from, to));
    }

    /// Breaks the connection from one member to another, and drops the frames in flight.
    pub(super) fn disconnect(&mut self, from: NodeId, to: NodeId) {
        let Some(machine) = self.machine_mut(from) else { return };
        // The swarm's progress check treats this like a restart, which also closes connections.
        machine.disconnects += 1;
        if let Some(sender) = machine.address() {
            self.network.disconnect(self.now, (from, to), sender);
        }
    }

    /// Restores a manually cut link, in both directions. If a scheduled fault also cuts the link,
    /// it stays cut until that fault ends.
    #[doc(alias = "reconnect")]
    pub fn mend(&mut self, one: NodeId, other: NodeId) {
        self.network.mend_by_hand((one, other));
        self.network.mend_by_hand((other, one));
    }

    /// Ends all faults, and injects no more. Links and disks work again, and crashed or paused
    /// processes resume. Dead members and destroyed data are not restored.
    ///
    /// Power failures and failed writes on several members can leave too few voters to elect a
    /// leader: see [`needs_operator`](Self::needs_operator). From now on, a simulated operator then
    /// restarts those members with
    /// [`accept_cut_tail`](crate::options::ConfigBuilder::accept_cut_tail), as a real one would
    /// have to. It does so only where that loses no acknowledged write, and a
    /// [`Violation`](super::Violation) lists each restart.
    pub fn heal(&mut self) {
        // The operator who resolves a lost quorum starts. The schedule of faults, the operator of
        // `FaultKind::Churn` and the temporary learners stop.
        self.intervenes_at = Some(self.now);
        self.schedule = None;
        self.operator.stop();
        if let Some(learners) = &mut self.learners {
            learners.stop();
        }
        // The pending ends of the faults are not needed, because everything is reset below.
        self.undo.clear();
        let now = self.now;
        self.network.heal(now);
        for machine in &mut self.machines {
            machine.disk.heal();
            // A `ClockJump` pauses the process until `jump_ends_at`, for the part of the jump that
            // a leader counts against leases. That pause must not be shortened, or the leader's
            // clock would run faster than the allowed drift.
            machine.paused_until = now.max(machine.jump_ends_at);
            machine.clock.set_drift(now, 0);
            machine.clock_changed(now);
            if let State::Down(until) = &mut machine.state {
                *until = now;
            }
        }
    }

    /// Returns the manually injected faults and the interventions after [`heal`](Self::heal), in
    /// order. Plans and fault counts do not include them.
    pub(crate) fn by_hand(&self) -> &[Deed] {
        &self.by_hand
    }

    /// Adds a manual fault or an intervention to the list of `by_hand`.
    pub(super) fn did(&mut self, node: NodeId, kind: DeedKind) {
        self.by_hand.push(Deed { at: self.now, kind, node });
    }
}
