//! Scenarios for ensembles of `quorate serve` (docs/design/testing.md, "Deployments").
//!
//! The servers run the supervisor, the data directory, `/zookeeper/config` and `reconfig` of the
//! real command. Their configuration changes only if a scenario edits it, as a static `zoo.cfg`.
//!
//! Machines are given by their positions (`at`), and servers by their `number` in `zoo.cfg`, from 1
//! on. An *environment*, such as production, is a set of addresses. As in ZooKeeper, an *ensemble*
//! is a cluster, a *participant* is a voter, and an *observer* a learner.

mod life_cycle;
mod neighbors;
#[cfg(test)]
mod second_cluster;
mod transport;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    ops::Range,
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        id::{Lineage, NodeId},
        op::CreateMode,
        path::Path,
    },
    core::node::Status,
    driver::numbered::{Ensemble, is_same_server},
    sim::{
        Cluster,
        deployments::{Family, Outcome},
        machine::{Setup, State},
        process::ServerSettings,
        runner::Runner,
    },
};

/// Servers of one or more ensembles. They are given by the positions of their machines.
struct World {
    cluster: Cluster,
    /// The servers that a `reconfig` has ever added as observers.
    added_as_observers: BTreeSet<NodeId>,
}

pub(super) fn families() -> Vec<Family> {
    life_cycle::families().into_iter().chain(neighbors::families()).collect()
}

/// Runs a procedure on machines that are all down, and have no configuration yet.
fn run<T: Debug>(machines: usize, case: &T, procedure: fn(&mut World, &T) -> Outcome) -> Outcome {
    // Each case has its own seed, which stays the same when other cases are added.
    let seed = crc32c::crc32c(format!("{case:?}").as_bytes());
    // The builder only provides the machines. `configure` later makes each of them a server.
    let builder = Cluster::builder().seed(seed.into()).nodes(1);
    let mut cluster = builder.build().expect("the defaults are valid");
    for _ in 1..machines {
        cluster.join();
    }
    // Restores and second ensembles have lineages of their own, so the built-in checks must compare
    // only the members of the same lineage.
    cluster.histories.may_be_several = true;
    // The machines have no applications to poll.
    cluster.poll_interval = 10 * SECOND;
    for machine in &mut cluster.machines {
        machine.member = None;
        machine.state = State::Down(Duration::MAX);
    }
    let mut world = World { cluster, added_as_observers: BTreeSet::new() };
    procedure(&mut world, case).map_err(|why| format!("{why}\n{}", world.describe()))
}

/// Returns the address of a server in an environment, with ZooKeeper's usual port for peers.
fn address(environment: &str, number: usize) -> String {
    format!("{environment}-{number}:2888")
}

fn id(number: usize) -> NodeId {
    NodeId::new(number as u64).expect("numbers start at 1")
}

/// The steps of an operator.
impl World {
    /// Makes `machines` the servers 1, 2 and so on of an environment. Each lists them all, and the
    /// first `voters` as participants.
    fn configure(&mut self, environment: &str, machines: Range<usize>, voters: usize) {
        for (number, at) in (1..).zip(machines.clone()) {
            self.configure_one(at, environment, number, voters, machines.len());
        }
    }

    /// Makes machine `at` the server `number` of an environment. It lists the first `listed`
    /// servers, of which the first `voters` are participants.
    fn configure_one(
        &mut self,
        at: usize,
        environment: &str,
        number: usize,
        voters: usize,
        listed: usize,
    ) {
        let ensemble = Ensemble {
            server: id(number),
            has_peer_address: true,
            addresses: (1..=listed).map(|other| (id(other), address(environment, other))).collect(),
            voters: (1..=voters).map(id).collect(),
            observers: (voters + 1..=listed).map(id).collect(),
            join: None,
            rejoins_after_removal: true,
        };
        self.cluster.machines[at].setup = Setup::Server(Box::new(ServerSettings {
            address: address(environment, number),
            ensemble,
            // The server has no overrides of DNS, and no supervisor from an earlier member.
            view: BTreeMap::new(),
            continuing: None,
        }));
    }

    fn settings(&mut self, at: usize) -> &mut ServerSettings {
        self.cluster.machines[at].server_settings_mut()
    }

    /// Starts those of `machines` that are down.
    fn start(&mut self, machines: Range<usize>) {
        for machine in &mut self.cluster.machines[machines] {
            machine.start_at(self.cluster.now);
        }
    }

    /// Kills the processes, until `start` is called for them.
    fn stop(&mut self, machines: Range<usize>) {
        for at in machines {
            self.cluster.machines[at].kill(Duration::MAX);
            // A server that is replacing its member keeps its supervisor, but a killed one does
            // not.
            self.settings(at).continuing = None;
        }
    }

    /// Stops the machines, and gives them empty disks.
    fn empty(&mut self, machines: Range<usize>) {
        self.stop(machines.clone());
        for machine in &mut self.cluster.machines[machines] {
            machine.empty_disk();
        }
    }

    /// Starts the first cluster on `machines`, and returns its lineage. It has the znode `/data`.
    fn bootstrap(&mut self, machines: Range<usize>) -> Result<Lineage, String> {
        self.start(machines.clone());
        self.wait_until_ready(machines.clone())?;
        self.write(machines.start, "/data")?;
        // This gives every member the time to record the store ids of the others.
        self.run_for(SECOND)?;
        Ok(self.required_status(machines.start)?.lineage)
    }

    fn backup(&self, at: usize) -> Result<Vec<Bytes>, String> {
        Ok(self.cluster.machines[at].node().ok_or("the server is down")?.image().chunks().collect())
    }

    fn restore(&mut self, at: usize, backup: &[Bytes]) -> Result<(), String> {
        self.stop(at..at + 1);
        let now = self.cluster.now;
        self.cluster.machines[at].restore(backup, now).map_err(|error| error.to_string())
    }

    /// Replaces the cluster on `machines` by one that is restored on the first.
    fn restore_in_place(&mut self, machines: Range<usize>) -> Result<(), String> {
        let backup = self.backup(machines.start)?;
        self.empty(machines.clone());
        self.restore(machines.start, &backup)?;
        self.start(machines.clone());
        self.wait_until_ready(machines.clone())?;
        self.wait_for_members(machines.clone(), machines.len())
    }

    /// Starts a server on an empty disk after `pause`, and waits until it has replaced its previous
    /// member.
    fn replace_disk(&mut self, at: usize, pause: Duration) -> Result<(), String> {
        let old = self.required_status(at)?;
        self.empty(at..at + 1);
        self.run_for(pause)?;
        self.start(at..at + 1);
        self.wait_until_ready(at..at + 1)?;
        let new = self.required_status(at)?;
        if votes(&old) && (!votes(&new) || new.members.contains_key(&old.id)) {
            return Err("a replacement is ready before it votes in its predecessor's place".into());
        }
        Ok(())
    }

    /// Sends a `reconfig` to the server on machine `at`, with ZooKeeper's lists of joining and
    /// leaving servers. Makes up to three attempts while another change is in progress.
    fn reconfig(&mut self, at: usize, joining: &str, leaving: &str) -> Result<(), String> {
        let mut result = Ok(());
        for _ in 0..3 {
            let machine = &mut self.cluster.machines[at];
            let until = machine.clock.at(self.cluster.now) + 10 * SECOND;
            let server = machine.server_mut().ok_or("the server is down")?;
            server.administration.reconfig(joining, leaving, until);
            result = self.wait("the reconfig returns", |world| {
                world.cluster.machines[at].server_mut()?.administration.result.take()
            })?;
            if !result.as_ref().is_err_and(|why| why.contains("ReconfigInProgress")) {
                break;
            }
            self.run_for(SECOND)?;
        }
        result.map_err(|why| format!("the reconfig fails: {why}"))
    }

    /// Adds the server `number` at `address`, with a `reconfig` through machine `at`.
    fn add(&mut self, at: usize, address: &str, number: usize, votes: bool) -> Result<(), String> {
        if !votes {
            self.added_as_observers.insert(id(number));
        }
        let role = if votes { "participant" } else { "observer" };
        // ZooKeeper's syntax also has a port for elections, and one for clients.
        self.reconfig(at, &format!("server.{number}={address}:3888:{role};2181"), "")
    }

    fn transfer_leader(&mut self, to: usize) -> Result<(), String> {
        let id = self.required_status(to)?.id;
        let client = self.cluster.client(self.cluster.machines[to].id).ok_or("it is down")?;
        drop(client.transfer_leader(id));
        self.wait("it leads", |world| world.status(to).filter(|own| own.leader == Some(id)))?;
        self.run_for(SECOND / 2)
    }

    fn write(&mut self, at: usize, path: &str) -> Result<(), String> {
        let client = self.cluster.client(self.cluster.machines[at].id).ok_or("it is down")?;
        let path = Path::new(path).map_err(|error| error.to_string())?;
        let mut write = client.create(&path, "", CreateMode::Persistent);
        let result = self.wait("a write returns", |_| write.try_take())?;
        result.map(drop).map_err(|error| format!("a write at machine {at} fails: {error}"))
    }
}

/// Observations.
impl World {
    fn wait_until_ready(&mut self, machines: Range<usize>) -> Result<(), String> {
        self.wait("the servers are ready", |world| {
            machines.clone().all(|at| world.is_ready(at)).then_some(())
        })
    }

    /// Waits until `machines` are ready and exactly the members, of which the first `voters` vote.
    fn wait_for_members(&mut self, machines: Range<usize>, voters: usize) -> Result<(), String> {
        self.wait("the membership is complete", |world| {
            let statuses: Vec<Status> =
                machines.clone().map(|at| world.status(at)).collect::<Option<_>>()?;
            let roles = statuses.iter().enumerate().map(|(index, own)| (own.id, index < voters));
            let expected: BTreeSet<(NodeId, bool)> = roles.collect();
            let is_complete = |status: &Status| {
                let members = status.members.iter().map(|(id, member)| (*id, member.voter));
                status.check_ready().is_ok() && members.eq(expected.iter().copied())
            };
            statuses.iter().all(is_complete).then_some(())
        })
    }

    /// Returns the status of a server that must be running.
    fn required_status(&self, at: usize) -> Result<Status, String> {
        self.status(at).ok_or_else(|| format!("machine {at} is down"))
    }

    fn is_ready(&self, at: usize) -> bool {
        let machine = &self.cluster.machines[at];
        // The ZooKeeper listener serves clients only once it has set up `/zookeeper/config`.
        machine.node().is_some_and(|node| node.is_ready())
            && machine.server().is_some_and(|server| server.administration.is_established())
    }

    fn has(&self, at: usize, path: &str) -> bool {
        let path = Path::new(path).expect("scenarios use valid paths");
        let node = self.cluster.machines[at].node();
        node.is_some_and(|node| node.view().stat(&path).is_ok_and(|stat| stat.is_some()))
    }

    /// Checks that a server waits, and that its reason contains `cause`.
    fn check_wait(&self, at: usize, cause: &str) -> Result<(), String> {
        let reason = self
            .required_status(at)?
            .waiting
            .map(|waiting| waiting.to_string())
            .unwrap_or_default();
        if reason.contains(cause) {
            return Ok(());
        }
        Err(format!("machine {at} waits with {reason:?} instead of {cause:?}"))
    }
}

impl Runner for World {
    const TIMEOUT: Duration = Duration::from_secs(40);

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn step(&mut self, remaining: Duration) -> Result<(), String> {
        self.cluster.run_script_for(POLL_INTERVAL.min(remaining))?;
        // No scenario gives a server a reason to exit.
        for (at, machine) in self.cluster.machines.iter().enumerate() {
            if let State::Dead(why) = &machine.state {
                return Err(format!("machine {at} has exited: {why}"));
            }
        }
        Ok(())
    }

    /// Exempts former observers from the check that no machine has two votes. If one of them loses
    /// its disk, only the vote of its old member shows that the new member should vote. The leader
    /// therefore promotes the new member before it removes the old one.
    fn may_share_machine(&self, voter: NodeId) -> bool {
        self.added_as_observers.iter().any(|server| is_same_server(*server, voter))
    }
}

fn votes(status: &Status) -> bool {
    status.members.get(&status.id).is_some_and(|member| member.voter)
}

const PRODUCTION: &str = "production";
const SECOND: Duration = Duration::from_secs(1);
/// The longest time for which empty founders listen for an existing cluster (5 s), plus the time
/// for an election. A cluster that is going to start has done so by then.
const LISTENED: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
