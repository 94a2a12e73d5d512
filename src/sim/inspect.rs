//! The state of a simulated cluster, as tests and checks see it.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    base::id::NodeId,
    client::Client,
    core::{
        namespace::View,
        node::{Node, Status},
    },
    sim::{
        Cluster, FaultEvent, FaultKind,
        builder::MachineKind,
        machine::{Machine, State},
    },
};

impl Cluster {
    /// Returns the virtual time since the start of the run.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the ids of all machines, including those that have left the cluster.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.machines.iter().map(|machine| machine.id).collect()
    }

    /// Returns a client of a member, if its process is running.
    pub fn client(&self, node: NodeId) -> Option<Client> {
        Some(self.machine(node)?.process()?.client().clone())
    }

    /// Returns the tree that a member has applied, if its process is running.
    pub fn view(&self, node: NodeId) -> Option<View> {
        Some(self.node(node)?.view())
    }

    /// Returns the status of a member, if its process is running.
    pub fn status(&self, node: NodeId) -> Option<Status> {
        Some(self.node(node)?.status())
    }

    /// Returns whether a member's process is running. A paused process counts as running.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.machine(node).and_then(Machine::process).is_some()
    }

    /// Returns the reason why a member has stopped permanently, if it has.
    pub fn is_dead(&self, node: NodeId) -> Option<&str> {
        match &self.machine(node)?.state {
            State::Dead(why) => Some(why),
            _ => None,
        }
    }

    /// Returns the number of times that a member has started, and the time on its monotonic clock.
    pub fn clock(&self, node: NodeId) -> Option<(u64, Duration)> {
        let machine = self.machine(node)?;
        Some((machine.lives, machine.clock.at(self.now)))
    }

    /// Returns the running leader with the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let nodes = self.machines.iter().filter_map(|machine| Some((machine.node()?, machine.id)));
        let leaders = nodes.filter(|(node, _)| node.is_leader());
        let latest = leaders.max_by_key(|(node, _)| node.basic_status().term);
        latest.map(|(_, id)| id)
    }

    /// Returns whether all of `nodes` are running, and have the same applied index and state.
    pub fn agree(&self, nodes: &[NodeId]) -> bool {
        let seen = |node: &NodeId| {
            let node = self.node(*node)?;
            Some((node.basic_status().applied, node.digest()))
        };
        let mut seen = nodes.iter().map(seen);
        seen.next().is_some_and(|first| first.is_some() && seen.all(|other| other == first))
    }

    /// Returns the running member with the highest applied index.
    pub fn most_applied(&self) -> Option<NodeId> {
        let nodes = self.machines.iter().filter_map(|machine| Some((machine.node()?, machine.id)));
        nodes.max_by_key(|(node, _)| node.basic_status().applied).map(|(_, id)| id)
    }

    /// Returns the minority that destructive faults may affect.
    pub fn victims(&self) -> &[NodeId] {
        &self.victims
    }

    /// Returns whether a destructive fault has affected a member.
    pub fn is_destroyed(&self, node: NodeId) -> bool {
        self.machine(node).is_some_and(|machine| machine.destroyed)
    }

    /// Returns the faults that have had an effect, in order. A fault that needs a disk write, such
    /// as [`FaultKind::FailedWrite`], is listed once that write has happened.
    pub fn faults(&self) -> &[FaultEvent] {
        &self.injected
    }

    /// Returns the number of injected faults of each kind.
    ///
    /// The first [`FaultKind::Rollback`] of a member is not a rollback yet: it stops the process
    /// and copies the disk, for the next one to restore.
    pub fn fault_counts(&self) -> &BTreeMap<FaultKind, u64> {
        &self.counts
    }

    /// Returns a hash of all events so far. Runs with the same plan have the same hash.
    pub fn trace_hash(&self) -> u64 {
        self.trace
    }

    /// Returns the total number of turns of all members.
    pub fn turns(&self) -> u64 {
        self.turns
    }

    /// Returns the members of the cluster according to its leader or, without a leader, the member
    /// with the highest applied index.
    pub fn members(&self) -> Vec<NodeId> {
        let Some(status) = self.reference() else { return self.nodes() };
        status.members.keys().filter_map(|member| self.machine_of(*member)).collect()
    }

    /// Returns the machines of the voters in the membership of `reference`. A voter whose machine
    /// has since taken another member id is listed as [`NO_MACHINE`], because it still counts in
    /// the size of a quorum.
    pub(super) fn voters(&self) -> Vec<NodeId> {
        let members = self.reference().into_iter().flat_map(|status| status.members);
        let voters = members.filter(|(_, entry)| entry.voter);
        voters.map(|(member, _)| self.machine_of(member).unwrap_or(NO_MACHINE)).collect()
    }

    /// Returns the status whose membership counts: that of the leader or, without a leader, that of
    /// the member with the highest applied index.
    pub(super) fn reference(&self) -> Option<Status> {
        self.status(self.leader().or_else(|| self.most_applied())?)
    }

    /// Returns the machine that runs a member, or has run it last.
    pub(super) fn machine_of(&self, member: NodeId) -> Option<NodeId> {
        // A plain host always has the id of its machine. Other members can take new ids.
        if self.kind == MachineKind::Host {
            return Some(member);
        }
        let machine = self.machines.iter().find(|machine| machine.member == Some(member))?;
        Some(machine.id)
    }

    pub(super) fn node(&self, node: NodeId) -> Option<&Node> {
        self.machine(node)?.node()
    }

    /// Describes the state of all machines in one line.
    pub(super) fn describe_members(&self) -> String {
        let descriptions: Vec<String> = self.machines.iter().map(describe).collect();
        descriptions.join("; ")
    }
}

fn describe(machine: &Machine) -> String {
    let id = machine.id;
    let status = match (&machine.state, machine.node()) {
        (State::Down(_), _) => return format!("{id} is down"),
        (State::Dead(why), _) => return format!("{id} is dead ({why})"),
        (State::Up(_), None) => return format!("{id} has no node"),
        (State::Up(_), Some(node)) => node.status(),
    };
    let Status { role, term, commit, applied, last_index, digest, .. } = status;
    let name = if status.id == id { id.to_string() } else { format!("{id} (as {})", status.id) };
    let log = format!("applied {applied}, committed {commit} of {last_index}");
    let state = status.divergence.map_or(String::new(), |divergence| format!(", {divergence:?}"));
    let waits = status.waiting.map_or(String::new(), |waiting| format!(", waits for {waiting:?}"));
    format!("{name} is {role:?} of term {term}, {log}, digest {digest:016x}{state}{waits}")
}

/// An id that no machine has: their ids are either small numbers, or hashes whose lowest bit is
/// set.
const NO_MACHINE: NodeId = NodeId::new(1 << 60).expect("it is not 0");
