//! A simulation of self-healing hosts and a worker on an unreliable message transport
//! (docs/design/testing.md, "Numbered servers").
//!
//! It uses only the API that an application has. Its operator starts processes and restores a
//! backup, but never changes the membership.

mod deployments;
mod scenarios;
mod server;
#[cfg(test)]
mod tests;
mod workload;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    pin::Pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

pub(super) use self::deployments::families;
pub use self::scenarios::run_numbered;
use self::{server::Server, workload::Workload};
use crate::{
    driver::{ClientHost, Woken, numbered},
    id::{ClusterId, NodeId},
    node::{Message, Role, Status},
    op::Identities,
    sim::Rng,
    task::Clock,
};

struct World {
    environment: Environment,
    rng: Rng,
    servers: Vec<Server>,
    worker: ClientHost,
    worker_due: Duration,
    /// The messages by their time of arrival, each with its sender.
    flying: BTreeMap<(Duration, u64), (NodeId, Message)>,
    sent: u64,
    isolated: Option<NodeId>,
    workload: Workload,
    /// The leader of each term of the current cluster.
    leaders: BTreeMap<u64, NodeId>,
}

/// The surroundings that all hosts of a run share.
#[derive(Clone, Debug)]
struct Environment {
    cluster: ClusterId,
    layout: Layout,
    conditions: Conditions,
    now: Arc<Mutex<Duration>>,
    entropy: Arc<Mutex<Rng>>,
}

/// The configuration with which servers start.
#[derive(Clone, Debug)]
struct Layout {
    /// The servers up to this number are founders, and the others join.
    founders: u64,
    /// The configured members of a founder, and of any other server.
    listed_by_founders: RangeInclusive<u64>,
    listed_by_others: RangeInclusive<u64>,
    found_at_once: bool,
    never_found: bool,
}

#[derive(Clone, Copy, Debug)]
struct Conditions {
    servers: u64,
    delay: Duration,
    jitter: Duration,
    loss_ppm: u32,
    /// The share of messages of which a copy arrives up to [`LATE_COPY_MAX`] later.
    duplicate_ppm: u32,
    message_bytes_max: usize,
    commit_latency: Duration,
    /// Whether the servers use the write-ahead log instead of a `Store`.
    uses_files: bool,
}

impl World {
    /// Creates a world in which no server runs yet.
    fn new(seed: u64, conditions: Conditions) -> Self {
        let mut rng = Rng::stream(seed, STREAM);
        let environment = Environment {
            cluster: ClusterId::named("numbered"),
            layout: Layout {
                founders: conditions.servers,
                listed_by_founders: 1..=conditions.servers,
                listed_by_others: 1..=conditions.servers,
                found_at_once: false,
                never_found: false,
            },
            conditions,
            now: Arc::new(Mutex::new(START)),
            entropy: Arc::new(Mutex::new(Rng::new(rng.next()))),
        };
        let numbers = environment.numbers();
        let worker = ClientHost::new(environment.cluster, numbers, conditions.message_bytes_max);
        let worker = worker.expect("a valid configuration");
        let worker = worker.simulated(environment.clock(), environment.entropy());
        Self {
            servers: environment.numbers().map(Server::new).collect(),
            workload: Workload::new(worker.client()),
            environment,
            rng,
            worker,
            worker_due: START,
            flying: BTreeMap::new(),
            sent: 0,
            isolated: None,
            leaders: BTreeMap::new(),
        }
    }

    fn now(&self) -> Duration {
        *self.environment.now.lock()
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        self.servers[at].start(&self.environment, None)
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        self.run_until(time, |_| None::<()>).map(drop)
    }

    /// Runs until `done` returns a value, and fails if that takes longer than [`PATIENCE`].
    fn wait<T>(
        &mut self,
        what: &str,
        done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, String> {
        let found = self.run_until(PATIENCE, done)?;
        found.ok_or_else(|| format!("it takes over {PATIENCE:?} until {what}"))
    }

    fn run_until<T>(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let end = self.now() + limit;
        while self.now() < end {
            if let Some(found) = done(self) {
                return Ok(Some(found));
            }
            self.check_members()?;
            let now = self.now();
            self.workload.poll(&self.servers, &mut self.rng, now);
            let until = end.min(now + POLL_INTERVAL);
            while self.now() < until {
                self.step(until)?;
            }
        }
        Ok(None)
    }

    /// Does all that is due, and advances the time to the next event, or at most to `end`.
    fn step(&mut self, end: Duration) -> Result<(), String> {
        let now = self.now();
        while let Some(entry) = self.flying.first_entry().filter(|entry| entry.key().0 <= now) {
            let (from, message) = entry.remove();
            self.deliver(from, message);
        }
        for at in 0..self.servers.len() {
            let number = self.servers[at].number;
            let messages = self.servers[at].turn(&self.environment, &mut self.rng)?;
            messages.into_iter().try_for_each(|message| self.send(number, message))?;
        }
        while self.worker_due <= now || has_work(self.worker.woken()) {
            let turn = self.worker.turn(self.worker.now());
            self.worker_due = now + turn.timeout.max(TIMER_RESOLUTION);
            turn.messages.into_iter().try_for_each(|message| self.send(WORKER, message))?;
        }
        let arrival = self.flying.keys().next().map(|(at, _)| *at);
        let events = self.servers.iter().filter_map(Server::next_at).chain(arrival);
        *self.environment.now.lock() =
            events.fold(end.min(self.worker_due), Duration::min).max(now);
        Ok(())
    }

    fn send(&mut self, from: NodeId, message: Message) -> Result<(), String> {
        let conditions = self.environment.conditions;
        let is_known = message.to == WORKER || message.to.as_u64() <= conditions.servers;
        if !is_known || message.to == from || message.bytes.len() > conditions.message_bytes_max {
            let bytes = message.bytes.len();
            return Err(format!("{from} has sent {bytes} bytes to {}", message.to));
        }
        let mut delays = Vec::new();
        if !self.rng.chance(conditions.loss_ppm) {
            delays.push(self.rng.between(Duration::ZERO, conditions.jitter));
        }
        if self.rng.chance(conditions.duplicate_ppm) {
            delays.push(self.rng.between(Duration::ZERO, LATE_COPY_MAX));
        }
        for delay in delays {
            self.sent += 1;
            let arrival = self.now() + conditions.delay + delay;
            self.flying.insert((arrival, self.sent), (from, message.clone()));
        }
        Ok(())
    }

    fn deliver(&self, from: NodeId, Message { to, bytes, .. }: Message) {
        if self.isolated.is_some_and(|isolated| isolated == from || isolated == to) {
            return;
        }
        if to == WORKER {
            return self.worker.step(from, bytes);
        }
        let Some(host) = self.servers[to.as_u64() as usize - 1].host() else { return };
        if from == WORKER {
            host.step_client(from, Identities::none(), bytes);
        } else {
            host.step(from, bytes);
        }
    }

    /// Checks that no term has two leaders, and that no server has two votes. The policy gives a
    /// server that the leader does not list its new vote before it removes the old one.
    fn check_members(&mut self) -> Result<(), String> {
        for status in self.servers.iter().filter_map(Server::status) {
            let is_leader = status.role == Role::Leader;
            if is_leader && *self.leaders.entry(status.term).or_insert(status.id) != status.id {
                return Err(format!("term {} has two leaders", status.term));
            }
            let Layout { listed_by_founders, listed_by_others, .. } = &self.environment.layout;
            let is_listed = |id: &NodeId| {
                let number = numbered::server(*id);
                listed_by_founders.contains(&number) && listed_by_others.contains(&number)
            };
            let voters = Vec::from_iter(voters(&status).into_iter().filter(is_listed));
            let numbers: BTreeSet<u64> = voters.iter().copied().map(numbered::server).collect();
            if numbers.len() < voters.len() {
                return Err(format!("a server has two votes: the voters are {voters:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether all servers are ready, and are exactly the members and the voters.
    fn is_healthy(&self) -> bool {
        let statuses: Vec<Status> = self.servers.iter().filter_map(Server::status).collect();
        let ids: BTreeSet<NodeId> = statuses.iter().map(|status| status.id).collect();
        let is_complete = |status: &Status| status.members.keys().eq(&ids) && voters(status) == ids;
        // Every probe is called, as an orchestrator would.
        let ready = self.servers.iter().filter_map(Server::probes).map(|probes| probes.health());
        let ready = ready.filter(|health| health.ready.is_ok() && health.warnings.is_empty());
        ready.count() == self.servers.len() && statuses.iter().all(is_complete)
    }

    fn leader(&self) -> Option<usize> {
        let leads = |server: &Server| server.host().is_some_and(|host| host.node().is_leader());
        self.servers.iter().position(leads)
    }

    /// Returns the chunks of a backup of the server at `at`.
    fn backup(&self, at: usize) -> Option<Vec<Bytes>> {
        Some(self.servers[at].host()?.node().image().chunks().collect())
    }

    /// Describes the world, for the report of a failure.
    fn describe(&self) -> String {
        let line = |server: &Server| {
            let Some(status) = server.status() else {
                return format!("{} is down\n", server.number);
            };
            let members = status.members.iter().map(|(id, member)| (id.as_u64(), member.voter));
            let state = (status.role, status.term, status.applied, status.check_ready());
            format!("{}: {state:?} {:?}\n", status.id, Vec::from_iter(members))
        };
        let servers: String = self.servers.iter().map(line).collect();
        format!("at {:?} in {:?}\n{servers}", self.now() - START, self.environment.conditions)
    }
}

impl Environment {
    fn numbers(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.conditions.servers).filter_map(NodeId::new)
    }

    fn clock(&self) -> Clock {
        let now = Arc::clone(&self.now);
        Clock::new(move || *now.lock())
    }

    fn entropy(&self) -> impl FnMut() -> [u8; 16] + Send + use<> {
        let rng = Arc::clone(&self.entropy);
        move || rng.lock().bytes()
    }
}

fn voters(status: &Status) -> BTreeSet<NodeId> {
    status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id).collect()
}

/// Returns whether a loop that awaits `woken` would take another turn.
fn has_work(mut woken: Woken) -> bool {
    // The first poll only yields.
    (0..2).any(|_| Pin::new(&mut woken).poll(&mut Context::from_waker(Waker::noop())).is_ready())
}

const WORKER: NodeId = NodeId::new(100).expect("it is not 0");
/// The first reading of the clock, which is also the time since the Unix epoch.
const START: Duration = Duration::from_secs(1_700_000_000);
/// The interval of the workload, of the checks, and of the conditions of waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(90);
const LATE_COPY_MAX: Duration = Duration::from_secs(5);
const TIMER_RESOLUTION: Duration = Duration::from_micros(100);
const STREAM: u64 = 0x4e << 32;
