//! Scenarios for self-healing hosts and a worker on an unreliable message transport
//! (docs/design/testing.md, "Numbered servers").
//!
//! They use only the API that an application has. Their operator starts processes and restores a
//! backup, but never changes the membership.
//!
//! The server at the position `at` has the number `at + 1`, which is also the id of its machine.

#[cfg(test)]
mod datagrams;
mod deployments;
mod scenarios;
#[cfg(test)]
mod tests;
mod workload;

use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

use bytes::Bytes;

pub(super) use self::deployments::families;
pub use self::scenarios::run_numbered;
use self::workload::Workload;
use crate::{
    base::{
        config::{Config, Limits},
        id::{ClusterId, NodeId},
    },
    client::Client,
    core::node::Status,
    driver::{Host, Probes},
    sim::{
        Cluster, Rng,
        builder::{CLUSTER, MachineKind},
        machine::{Machine, Setup, State},
        network::Datagrams,
        runner::Runner,
    },
    storage::wal::Keep,
};

/// A cluster of servers and a worker, with the checks of the scenarios.
struct World {
    cluster: Cluster,
    /// The number of servers. The machine of the worker follows them.
    size: usize,
    /// The id of the cluster with which servers start. A restore may change it.
    name: ClusterId,
    layout: Layout,
    conditions: Conditions,
    rng: Rng,
    workload: Workload,
}

/// The configuration with which servers start.
#[derive(Clone, Debug)]
struct Layout {
    /// The servers up to this number are founders, and the others join.
    founders: u64,
    /// The numbers of the servers that a founder's configuration lists as voters
    /// (`configured_members`).
    listed_by_founders: RangeInclusive<u64>,
    /// The same for a server that is not a founder.
    listed_by_others: RangeInclusive<u64>,
    /// Whether empty founders bootstrap without first listening for an existing cluster.
    found_at_once: bool,
    /// Whether nobody asks the empty founders to bootstrap.
    is_unasked: bool,
}

/// The network and the disks of a run.
#[derive(Clone, Copy, Debug)]
struct Conditions {
    servers: u64,
    /// The one-way time of each link.
    delay: Duration,
    /// The longest random delay in addition, by which messages overtake each other.
    jitter: Duration,
    /// The share of messages that are lost, in parts per million.
    loss_ppm: u32,
    /// The share of messages of which a copy arrives seconds later.
    duplicate_ppm: u32,
    message_bytes_max: usize,
    /// The duration of a sync.
    commit_latency: Duration,
    /// Whether the servers use the write-ahead log instead of a `Store`.
    uses_files: bool,
}

impl World {
    /// Creates a world in which no server runs yet.
    fn new(seed: u64, conditions: Conditions) -> Self {
        let Conditions { servers, delay, jitter, loss_ppm, duplicate_ppm, .. } = conditions;
        let builder = Cluster::builder()
            .seed(seed)
            .machines(MachineKind::HealingHost)
            .nodes(servers)
            .round_trips(move |_, _| 2 * delay)
            .commit_latency(conditions.commit_latency)
            .config(move |config| config.frame_bytes_max(conditions.message_bytes_max));
        let mut cluster = builder.build().expect("the configuration is valid");
        let datagrams = Datagrams { loss_ppm, jitter, late_copy_ppm: duplicate_ppm };
        cluster.network.datagrams = Some(datagrams);
        // A restore starts a new lineage, so the built-in checks must compare only the members of
        // the same lineage.
        cluster.histories.may_be_several = true;
        // The machines have no applications to poll, because `step` runs the workload. Any long
        // interval will do.
        cluster.poll_interval = 10 * POLL_INTERVAL;
        for server in &mut cluster.machines {
            server.setup = Setup::HealingHost { uses_store: !conditions.uses_files };
            // Small segments make the log start new ones often.
            server.segment_bytes = 16 << 10;
            // The scenario starts each server itself.
            server.state = State::Down(Duration::MAX);
        }
        let size = cluster.machines.len();
        cluster.add_client_machine();
        cluster.start(size).expect("a worker has no store that could fail");
        Self {
            workload: Workload::new(worker_of(&cluster)),
            cluster,
            size,
            name: ClusterId::named(CLUSTER),
            layout: Layout {
                founders: servers,
                listed_by_founders: 1..=servers,
                listed_by_others: 1..=servers,
                found_at_once: false,
                is_unasked: false,
            },
            conditions,
            rng: Rng::stream(seed, STREAM),
        }
    }

    fn now(&self) -> Duration {
        self.cluster.now
    }

    fn servers(&self) -> &[Machine] {
        &self.cluster.machines[..self.size]
    }

    fn servers_mut(&mut self) -> &mut [Machine] {
        &mut self.cluster.machines[..self.size]
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        self.start_from(at, None)
    }

    /// Starts a server with the configuration of the layout, and with a backup if there is one.
    fn start_from(&mut self, at: usize, backup: Option<Vec<Bytes>>) -> Result<(), String> {
        let layout = &self.layout;
        let number = self.cluster.machines[at].id;
        let founders = (1..=layout.founders).filter_map(NodeId::new);
        let is_founder = number.as_u64() <= layout.founders;
        let config = match backup {
            Some(backup) => Config::restoring(self.name, number, founders, backup),
            None if is_founder => Config::founding(self.name, number, founders),
            None => Config::joining(self.name, number),
        };
        let listed = if is_founder { &layout.listed_by_founders } else { &layout.listed_by_others };
        // A short log makes servers take snapshots, and catch up from them.
        let limits = Limits {
            snapshot_log_bytes: 16 << 10,
            log_tail_bytes_max: 4 << 10,
            ..Limits::default()
        };
        let config = config
            .configured_members(listed.clone().filter_map(NodeId::new))
            .found_at_once(layout.found_at_once)
            .limits(limits)
            .frame_bytes_max(self.conditions.message_bytes_max);
        self.start_with(at, config.build().map_err(|error| error.to_string())?)
    }

    fn start_with(&mut self, at: usize, config: Config) -> Result<(), String> {
        self.cluster.machines[at].config = config;
        self.cluster.machines[at].is_unasked = self.layout.is_unasked;
        self.cluster
            .start(at)
            .map_err(|found| format!("a server does not start: {}", found.why))?;
        // A host creates its health probes at the first call, and they observe its turns only from
        // then on.
        self.cluster.machines[at].probes();
        Ok(())
    }

    /// Cuts off one server from all other machines, or none.
    fn isolate(&mut self, server: Option<NodeId>) {
        self.cluster.network.isolated = server.into_iter().collect();
    }

    /// Returns whether all servers are ready, and are exactly the members and the voters.
    fn is_healthy(&self) -> bool {
        let statuses: Vec<Status> = self.servers().iter().filter_map(Machine::status).collect();
        let ids: BTreeSet<NodeId> = statuses.iter().map(|status| status.id).collect();
        let is_complete = |status: &Status| status.members.keys().eq(&ids) && voters(status) == ids;
        // The health probe of every server is called, as an orchestrator would do.
        let ready = self.servers().iter().filter_map(Machine::probes).map(|probes| probes.health());
        let ready = ready.filter(|health| health.ready.is_ok() && health.warnings.is_empty());
        ready.count() == self.size && statuses.iter().all(is_complete)
    }

    fn leader(&self) -> Option<usize> {
        let leads = |server: &Machine| server.host().is_some_and(|host| host.node().is_leader());
        self.servers().iter().position(leads)
    }

    /// Returns the chunks of a backup of the server at `at`.
    fn backup(&self, at: usize) -> Option<Vec<Bytes>> {
        Some(self.cluster.machines[at].host()?.node().image().chunks().collect())
    }
}

impl Runner for World {
    const TIMEOUT: Duration = Duration::from_secs(90);

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn step(&mut self, remaining: Duration) -> Result<(), String> {
        let now = self.now();
        self.workload.poll(&self.cluster.machines[..self.size], &mut self.rng, now);
        self.cluster.run_script_for(POLL_INTERVAL.min(remaining))
    }

    /// Exempts some servers from the check that no machine has two votes. If a configuration does
    /// not list a server, only the vote of its old member shows that it should vote. The leader
    /// therefore promotes the server's new member before it removes the old one.
    fn may_share_machine(&self, voter: NodeId) -> bool {
        let Layout { listed_by_founders, listed_by_others, .. } = &self.layout;
        // `homes` has the machine of each member, and a machine's id is its server's number.
        let number = self.cluster.homes[&voter].as_u64();
        !listed_by_founders.contains(&number) || !listed_by_others.contains(&number)
    }

    fn describe_setup(&self) -> String {
        format!("{:?}\n", self.conditions)
    }
}

/// The steps and observations of an operator.
impl Machine {
    /// Cuts the power, until the scenario starts the server again.
    fn crash(&mut self) {
        self.kill(Duration::MAX);
        self.disk.crash(Some(Keep::Nothing));
    }

    /// Stops the server and empties its disk, until the scenario starts it again.
    fn lose_disk(&mut self) {
        self.crash();
        self.empty_disk();
    }

    fn host(&self) -> Option<&Host> {
        self.process()?.host()
    }

    fn probes(&self) -> Option<Probes> {
        self.host().map(Host::probes)
    }
}

/// Returns the client of the worker, which runs on the last machine.
fn worker_of(cluster: &Cluster) -> Client {
    let process = cluster.machines.last().and_then(Machine::process);
    // `outside` has the client of a process that does not use a local member.
    process.and_then(|process| process.outside.as_ref()).expect("it never stops").client().clone()
}

fn voters(status: &Status) -> BTreeSet<NodeId> {
    status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id).collect()
}

/// The interval of the workload, of the checks, and of the conditions of waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An arbitrary number that separates the scenarios' random stream from the others of a seed.
const STREAM: u64 = 0x4e << 32;
