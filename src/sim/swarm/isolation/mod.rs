//! Checks that no client can hurt another (docs/design/flow-control.md, "Guarantees").
//!
//! One offender makes a mistake within the default limits, while a job runs on every machine. This
//! has a cluster of its own, because the other workloads need small limits and faults.

mod bystander;
mod offenses;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    num::NonZeroU64,
    rc::Rc,
    time::Duration,
};

use self::offenses::Offense;
use super::zookeeper::crowd::Crowd;
use crate::{
    client::Client,
    id::NodeId,
    sim::{
        Application, Cluster, Instance, Plan, Program, Rng, Violation,
        builder::MachineKind,
        clients::{ClientKind, Sockets, Streams},
        sleep,
    },
};

/// The way in which the offender reaches the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Leader,
    Follower,
    /// It is the client on the last machine.
    Client,
    ZooKeeper,
}

/// What a seed has drawn.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    offense: Offense,
    way: Way,
    machines: MachineKind,
    clients: ClientKind,
    megabits: u64,
    round_trip: Duration,
    /// Selects the server of ZooKeeper's offenders.
    choice: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Phase {
    #[default]
    Start,
    Idle,
    Offense,
    /// The offender's last request has been answered.
    Recovery,
    Calm,
}

/// The state that the applications share with the check.
#[derive(Default)]
struct Shared {
    phase: Cell<Phase>,
    offender: Cell<Option<NodeId>>,
    /// The machine whose client follows the path that the offender writes.
    follower: Cell<Option<NodeId>>,
    /// The longest write of each bystander, by the phase in which it began.
    writes: RefCell<BTreeMap<(Bystander, Phase), Duration>>,
    failure: RefCell<Option<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Bystander {
    Job(NodeId),
    ZooKeeper(NodeId),
}

impl Shared {
    fn record(&self, bystander: Bystander, began_in: Phase, time: Duration) {
        let mut writes = self.writes.borrow_mut();
        let longest = writes.entry((bystander, began_in)).or_default();
        *longest = time.max(*longest);
    }

    fn fail(&self, why: String) {
        self.failure.borrow_mut().get_or_insert(why);
    }

    fn longest(&self, bystander: Bystander, phase: Phase) -> Option<Duration> {
        self.writes.borrow().get(&(bystander, phase)).copied()
    }
}

/// Runs one offender beside a new cluster.
///
/// # Errors
///
/// Returns the first guarantee that does not hold for another client.
pub fn run_offender(seed: u64) -> Result<(), Violation> {
    let scenario = Scenario::draw(seed);
    scenario.run(seed).map_err(|mut violation| {
        violation.why = format!("{}\n  {scenario:?}", violation.why).into();
        violation
    })
}

impl Scenario {
    fn draw(seed: u64) -> Self {
        let mut rng = Rng::stream(seed, STREAM);
        let offense = Offense::ALL[(seed % Offense::ALL.len() as u64) as usize];
        let ways = offense.ways();
        let machines = MachineKind::ALL[rng.below(MachineKind::ALL.len() as u64) as usize];
        let has_workers = matches!(machines, MachineKind::Host | MachineKind::HealingHost);
        let is_worker = rng.chance(333_000) && has_workers;
        Self {
            offense,
            way: ways[rng.below(ways.len() as u64) as usize],
            machines,
            clients: if is_worker { ClientKind::Worker } else { ClientKind::Remote },
            megabits: if rng.chance(500_000) { 10 } else { 100 },
            round_trip: rng.between(Duration::ZERO, ROUND_TRIP_MAX),
            choice: rng.next(),
        }
    }

    fn run(self, seed: u64) -> Result<(), Violation> {
        let shared = Rc::new(Shared::default());
        let mut cluster = self.cluster(seed, &shared);
        let is_ready = |cluster: &Cluster, id| cluster.node(id).is_some_and(|node| node.is_ready());
        let members = cluster.nodes();
        let leader = cluster.run_until(START_MAX, |cluster| {
            cluster.leader().filter(|_| members.iter().all(|id| is_ready(cluster, *id)))
        })?;
        let followers: Vec<NodeId> = members.into_iter().filter(|id| *id != leader).collect();
        let neighbor = cluster.add_client_machine();
        let last = cluster.add_client_machine();
        // All other links are ten times as fast.
        let narrow = match self.offense {
            Offense::BulkLoad => Some(followers[1]),
            Offense::EventsOfAnotherWriter => Some(neighbor),
            _ => None,
        };
        if let Some(narrow) = narrow {
            let links = &mut cluster.network.links;
            links.narrow = links.bandwidth.map(|bandwidth| (narrow, bandwidth));
            links.bandwidth = NonZeroU64::new(10 * self.megabits * 1_000_000);
        }
        shared.follower.set(narrow.filter(|narrow| *narrow == neighbor));
        shared.offender.set(Some(match self.way {
            Way::Leader => leader,
            Way::Follower | Way::ZooKeeper => followers[0],
            Way::Client => last,
        }));
        let bystanders = cluster.nodes().into_iter().map(Bystander::Job);
        let bystanders: Vec<_> = bystanders.chain([Bystander::ZooKeeper(neighbor)]).collect();
        let all_write = |phase| bystanders.iter().all(|own| shared.longest(*own, phase).is_some());
        cluster.run_until(START_MAX, |_| all_write(Phase::Start).then_some(()))?;
        let term = cluster.status(leader).expect("it runs").term;

        for (phase, time) in [(Phase::Idle, IDLE), (Phase::Offense, OFFENSE_MAX)] {
            shared.phase.set(phase);
            let end = cluster.now() + time;
            cluster.run_until(2 * time, |cluster| {
                let has_failed = shared.failure.borrow().is_some();
                (shared.phase.get() != phase || has_failed || cluster.now() >= end).then_some(())
            })?;
        }
        if shared.phase.get() == Phase::Offense {
            shared.fail("the offender's requests are not all answered".to_owned());
        }
        cluster.run_for(RECOVERY)?;
        shared.phase.set(Phase::Calm);
        cluster.run_for(IDLE)?;

        let last_term = cluster.nodes().into_iter().filter_map(|id| cluster.status(id));
        if last_term.map(|status| status.term).max() != Some(term) {
            return Err(cluster.violation("isolation", "there was an election"));
        }
        bystanders.iter().for_each(|bystander| self.check_writes(*bystander, &shared));
        shared.failure.take().map_or(Ok(()), |why| Err(cluster.violation("isolation", why)))
    }

    fn check_writes(self, bystander: Bystander, shared: &Shared) {
        // A response waits for the earlier events of its own client.
        let has_events = |machine| {
            shared.follower.get() == Some(machine)
                || self.offense.watches()
                    && self.way == Way::Client
                    && shared.offender.get() == Some(machine)
        };
        if matches!(bystander, Bystander::Job(machine) if has_events(machine)) {
            return;
        }
        let idle = shared.longest(bystander, Phase::Idle).unwrap_or_default();
        let delay_max = Duration::from_secs(if self.megabits < 100 { 5 } else { 1 });
        let bounds = [
            (Phase::Offense, idle + delay_max),
            (Phase::Recovery, idle + delay_max),
            (Phase::Calm, 2 * idle + CALM_MARGIN),
        ];
        for (phase, bound) in bounds {
            match shared.longest(bystander, phase) {
                Some(time) if time > bound => shared.fail(format!(
                    "a write of {bystander:?} took {time:.3?} in {phase:?}, and {idle:.3?} before"
                )),
                None if phase == Phase::Calm => {
                    shared.fail(format!("{bystander:?} does not write"))
                }
                _ => {}
            }
        }
    }

    fn cluster(self, seed: u64, shared: &Rc<Shared>) -> Cluster {
        let sockets = Sockets::default();
        let streams = Streams::new(sockets.clone(), Rng::stream(seed, STREAM + 1));
        let shared = Rc::clone(shared);
        let builder = Cluster::builder()
            .plan(&Plan::new(seed))
            .machines(self.machines)
            .costs(true)
            .disk_thread(true)
            .commit_latency(COMMIT)
            .bandwidth(self.megabits * 1_000_000)
            .round_trips(move |_, _| self.round_trip)
            .application(move |machine| self.programs(machine, &shared, &sockets));
        let mut cluster = builder.build().expect("the defaults are valid");
        cluster.break_ppm = 0;
        cluster.client_machines = self.clients;
        cluster.zookeeper = Some(streams);
        cluster
    }

    fn programs(self, machine: NodeId, shared: &Rc<Shared>, sockets: &Sockets) -> Programs {
        let state = Rc::clone(shared);
        let job = Program::new(async move |client| bystander::job(client, machine, &state).await);
        let state = Rc::clone(shared);
        let own_sockets = sockets.clone();
        let zookeeper = Program::new(async move |client: Client| {
            if machine.as_u64() == NEIGHBOR {
                let crowd = Crowd::new(client, own_sockets, machine, self.choice);
                bystander::zookeeper(crowd, machine, &state).await;
            }
        });
        let state = Rc::clone(shared);
        let sockets = sockets.clone();
        let offender = Program::new(async move |client: Client| {
            while state.phase.get() < Phase::Offense {
                sleep(&client, Duration::from_millis(100)).await;
            }
            if state.offender.get() != Some(machine) {
                return;
            }
            let crowd = Crowd::new(client.clone(), sockets, machine, self.choice);
            let crowd = (self.way == Way::ZooKeeper).then_some(crowd);
            if let Err(why) = self.offense.commit(&client, crowd, self.megabits).await {
                state.fail(format!("the offender has failed: {why}"));
            }
            state.phase.set(Phase::Recovery);
        });
        Programs([job, zookeeper, offender])
    }
}

struct Programs([Program; 3]);

impl Application for Programs {
    fn poll(&mut self, at: &mut Instance<'_>) {
        self.0.iter_mut().for_each(|program| program.poll(at));
    }
}

/// The id of the first machine that is no member.
const NEIGHBOR: u64 = 4;
const START_MAX: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(2);
const OFFENSE_MAX: Duration = Duration::from_secs(150);
const RECOVERY: Duration = Duration::from_secs(2);
/// A write may meet the snapshot that the offense has made due.
const CALM_MARGIN: Duration = Duration::from_millis(100);
const ROUND_TRIP_MAX: Duration = Duration::from_millis(20);
const COMMIT: Duration = Duration::from_millis(2);
const STREAM: u64 = 0x5c << 32;
