//! Instances with an anchor, under an orchestrator that gives each pod a new address and an empty
//! disk (docs/design/anchor.md, "Tests").
//!
//! The scenarios in this directory share these words:
//!
//! - A *pod* runs one instance and its application, which keeps taking a lock. It is given by the
//!   position of its simulated machine. `start` takes the lowest free position, so the first pods
//!   are 0, 1, 2.
//! - An *environment* (production or staging) is the pods that share an anchor.
//! - A *script* is a named sequence of steps. `play` runs one, ends its faults, and checks that the
//!   cluster is then healthy and has every acknowledged write. A script that may lose writes calls
//!   `forget_writes`.
//!
//! Many scripts assert nothing themselves, because these checks run after every step: one pod at a
//! time holds the lock, no lease outlasts the record's wait, the environments share no cluster, and
//! an idle cluster serves only remote clients.

mod application;
#[cfg(test)]
mod endings;
mod events;
mod outages;
mod recovery;
mod register;
mod restarts;
mod scenarios;
#[cfg(test)]
mod schedules;
#[cfg(test)]
mod starts;
mod stops;
mod swarm;
mod ties;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    rc::Rc,
    time::Duration,
};

use futures_lite::future::or;

use self::{
    application::{Application, Observed},
    register::Register,
    stops::ledger::Ledger,
};
pub use self::{
    outages::run_outages, recovery::run_recovery, scenarios::run_anchored, stops::run_stops,
    swarm::run_anchor_swarm, ties::run_tie_breaks,
};
use crate::{
    base::{
        config::RecoveryWait,
        id::{Lineage, NodeId, Zxid},
        release::Release,
    },
    member::anchor::{self, Patience, VOTERS},
    sim::{
        Cluster, Faults, Program, Rng, builder::MachineKind, check::Claim, clients::ClientKind,
        machine::State, runner::Runner, world::World as Conditions,
    },
};

/// Two environments with the same cluster name on one network. Pods are given by the positions of
/// their simulated machines, which later pods reuse.
struct Deployment {
    cluster: Cluster,
    /// The network and the disks of this run.
    conditions: Conditions,
    rng: Rng,
    pods: BTreeMap<usize, Pod>,
    /// The applications on the machines that run only a remote client of production.
    workers: BTreeMap<usize, Rc<RefCell<Application>>>,
    environments: [Environment; 2],
    /// The application that starts with the next process on each simulated machine.
    applications: Rc<RefCell<BTreeMap<NodeId, Rc<RefCell<Application>>>>>,
    /// The number of physical machines, which several pods may share.
    machines: u64,
    /// The option `recover_after` of the pods that start from now on.
    recover_after: Option<RecoveryWait>,
    /// The option `outlast_anchor_outage` of new pods.
    anchor_outage: Option<Duration>,
    /// The release that new pods announce.
    release: Release,
    /// Whether a new pod, if it is the last one, waits for a successor before it stops.
    waits_for_successor: bool,
    /// The time that the disks of new pods take for each byte.
    time_per_byte: Duration,
    /// Set if the applications of new pods run schedules, whose outcomes the ledger checks.
    ledger: Option<Rc<RefCell<Ledger>>>,
    /// The zxid of production's cluster when its record became idle, or `None` if it is not idle.
    idle_zxid: Option<Zxid>,
    /// Whether the applications check that a cluster answers no request that was sent after it
    /// could have been replaced.
    checks_answers: bool,
    /// Whether those applications also keep writing, so that a pause of the cluster shows.
    keeps_writing: bool,
    /// Whether the run must do without a rescue by an operator.
    is_unattended: bool,
    /// The addresses of former pods.
    free_ips: Vec<Ipv4Addr>,
    /// The members that have run in former pods.
    former_members: BTreeSet<NodeId>,
}

struct Environment {
    anchor: Register,
    observed: Rc<RefCell<Observed>>,
}

struct Pod {
    environment: usize,
    application: Rc<RefCell<Application>>,
    /// The time that an orderly stop may take.
    patience: Patience,
    /// The time at which the instance has begun to leave.
    leaves_since: Option<Duration>,
    /// Whether the pod has had a node, so that its disk may have data.
    has_run_node: bool,
}

impl Deployment {
    /// Creates a deployment without pods.
    fn new(conditions: Conditions, faults: Faults, seed: u64) -> Self {
        let applications: Rc<RefCell<BTreeMap<_, Rc<RefCell<Application>>>>> = Rc::default();
        let shared = Rc::clone(&applications);
        let mut conditions = conditions;
        // The simulator must add no learners and no load of its own.
        conditions.learner_interval = None;
        conditions.load = 0;
        let builder = conditions
            .configure(Cluster::builder())
            .seed(seed)
            .machines(MachineKind::Member)
            .nodes(1)
            .faults(faults)
            .application(move |machine| {
                let application = Rc::clone(&shared.borrow()[&machine]);
                // A new process does not hold the lock of the previous one.
                application.borrow_mut().term = None;
                Program::new(|client| application::run(client, application))
            });
        let mut cluster = builder.build().expect("the defaults are valid");
        // A cluster has at least one machine. This one stays off until the first pod takes it.
        cluster.machines[0].state = State::Dead(NO_POD.to_owned());
        // Each founding starts another lineage, whose log is checked separately.
        cluster.histories.may_be_several = true;
        // This is the interval at which an idle application is polled.
        cluster.poll_interval = 5 * STEP;
        // The second argument only selects a random stream.
        let mut rng = Rng::stream(seed, 0x5a << 32);
        let environments = [(); 2].map(|()| Environment {
            anchor: Register::new(Rng::new(rng.next())),
            observed: Rc::default(),
        });
        Self {
            cluster,
            conditions,
            machines: 1 + rng.below(5),
            rng,
            pods: BTreeMap::new(),
            workers: BTreeMap::new(),
            environments,
            applications,
            recover_after: None,
            anchor_outage: None,
            release: Release::OWN,
            waits_for_successor: true,
            time_per_byte: Duration::ZERO,
            ledger: None,
            idle_zxid: None,
            checks_answers: false,
            keeps_writing: false,
            is_unattended: false,
            free_ips: Vec::new(),
            former_members: BTreeSet::new(),
        }
    }

    /// Returns a deployment without faults, with the shortest `recover_after` or without any.
    #[cfg(test)]
    fn ideal(recovers: bool, seed: u64) -> Self {
        let recover_after = if recovers { RecoveryWait::new(RecoveryWait::MIN) } else { None };
        Self { recover_after, ..Self::new(Conditions::IDEAL, Faults::none(), seed) }
    }

    /// Starts a pod with an empty disk, often at the address of a former one.
    fn start(&mut self, environment: usize) -> usize {
        let is_free = |at: &usize| !self.pods.contains_key(at) && !self.workers.contains_key(at);
        let at = (0..).find(is_free).expect("the pods are finite");
        if at == self.cluster.machines.len() {
            self.cluster.join();
        }
        let reused = if self.rng.chance(500_000) { self.free_ips.pop() } else { None };
        let ip = reused.unwrap_or_else(|| self.cluster.names.unused_ip());
        let machine = &mut self.cluster.machines[at];
        // This schedules the start of the pod's process, within a second.
        machine.kill(self.cluster.now + self.rng.between(STEP, Duration::from_secs(1)));
        machine.empty_disk();
        machine.disk.limit_throughput(self.time_per_byte);
        machine.config.release = self.release;
        let settings = machine.settings_mut();
        settings.ip = ip;
        // The anchor takes the place of the founders, and any pod may found the cluster.
        settings.founders.clear();
        settings.never_found = false;
        settings.recover_after = self.recover_after;
        settings.anchor_outage = self.anchor_outage;
        settings.waits_for_successor = self.waits_for_successor;
        // This gives the instance an anchor, and places it on one of the physical machines.
        settings.anchored_on = Some(self.rng.below(self.machines));
        let application = Rc::new(RefCell::new(Application {
            pod: at,
            observed: Rc::clone(&self.environments[environment].observed),
            // Below, at and above 10 s, the longest TTL that the shortest `recover_after` allows.
            ttl: Duration::from_secs([6, 10, 30][self.rng.below(3) as usize]),
            ledger: self.ledger.clone(),
            ..Application::default()
        }));
        if self.checks_answers {
            let observed = Rc::clone(&self.environments[environment].observed);
            let keeps_writing = self.keeps_writing;
            application.borrow_mut().side_work = Some(Rc::new(move |client| {
                let checks = application::check_answers(client.clone(), Rc::clone(&observed));
                if !keeps_writing {
                    return Box::pin(checks);
                }
                Box::pin(or(checks, application::keep_writing(client, Rc::clone(&observed))))
            }));
        }
        self.applications.borrow_mut().insert(machine.id, Rc::clone(&application));
        let patience = Patience::DEFAULT;
        let pod =
            Pod { environment, application, patience, leaves_since: None, has_run_node: false };
        self.pods.insert(at, pod);
        at
    }

    /// Starts a machine whose application competes for the lock through a remote client.
    fn start_worker(&mut self) -> usize {
        self.cluster.client_machines = ClientKind::Remote;
        let id = self.cluster.add_client_machine();
        let at = self.cluster.machines.len() - 1;
        let application = Rc::new(RefCell::new(Application {
            pod: at,
            observed: Rc::clone(&self.environments[PRODUCTION].observed),
            ttl: Duration::from_secs(10),
            ..Application::default()
        }));
        self.applications.borrow_mut().insert(id, Rc::clone(&application));
        self.workers.insert(at, application);
        at
    }

    /// Begins an orderly stop, as `Member::shutdown` does.
    fn stop(&mut self, at: usize) {
        self.pods[&at].application.borrow_mut().is_stopping = true;
    }

    /// Deletes a pod with its disk.
    fn kill(&mut self, at: usize) {
        self.pods.remove(&at);
        let unused = self.cluster.names.unused_ip();
        let machine = &mut self.cluster.machines[at];
        machine.state = State::Dead(NO_POD.to_owned());
        self.free_ips.push(std::mem::replace(&mut machine.settings_mut().ip, unused));
        for (member, home) in &self.cluster.homes {
            if *home == machine.id {
                self.former_members.insert(*member);
            }
        }
    }

    /// Restarts the process of a pod, which keeps its disk and its address.
    fn crash(&mut self, at: usize, down: Duration) {
        self.cluster.machines[at].kill(self.cluster.now + down);
    }

    /// Like [`crash`](Self::crash), for a pod that may be stopping. The new process knows nothing
    /// of that stop.
    fn restart(&mut self, at: usize, down: Duration) {
        self.crash(at, down);
        let pod = self.pods.get_mut(&at).expect("the pod exists");
        pod.leaves_since = None;
        pod.application.borrow_mut().is_stopping = false;
        pod.application.borrow_mut().has_stopped = false;
    }

    /// Ends the freeze of a pod before its time.
    fn wake(&mut self, at: usize) {
        let machine = &mut self.cluster.machines[at];
        machine.paused_until = Duration::ZERO;
        // The responses to these probes are held back until the planned end of the freeze.
        if let Some(instance) = machine.instance_mut() {
            instance.probes.clear();
        }
    }

    /// Cuts a pod off from all other pods.
    fn isolate(&mut self, at: usize) {
        self.cluster.network.isolated.insert(self.cluster.machines[at].id);
    }

    /// Ends all partitions and outages.
    fn heal(&mut self) {
        self.cluster.network.heal(self.cluster.now);
        self.anchor().end_outages();
    }

    /// Runs until `is_done`. Fails if that takes unreasonably long.
    fn wait_until(
        &mut self,
        expectation: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        self.wait(expectation, |world| is_done(world).then_some(()))
    }

    /// Waits until the environment is healthy and its applications work. Checks that no
    /// acknowledged write is lost, and returns the lineage.
    fn settle(&mut self, environment: usize) -> Result<Lineage, String> {
        self.wait_until("the cluster is healthy", |world| world.is_healthy(environment))?;
        let observed = Rc::clone(&self.environments[environment].observed);
        let written = observed.borrow().acknowledged.clone();
        self.wait_until("a lock holder writes", |world| {
            observed.borrow().acknowledged.len() > written.len() && world.is_healthy(environment)
        })?;
        let leader = self.leader(environment).expect("the cluster is healthy");
        let view = self.cluster.machines[leader].node().expect("it leads").view();
        for path in written {
            ensure(matches!(view.stat(&path), Ok(Some(_))), &format!("{path} is lost"))?;
        }
        Ok(view.lineage())
    }

    /// Permits the loss of all writes so far.
    fn forget_writes(&mut self, environment: usize) {
        self.environments[environment].observed.borrow_mut().acknowledged.clear();
        if let Some(ledger) = &self.ledger {
            ledger.borrow_mut().expect_new_tree();
        }
    }

    /// Passes the calls of the instances to their anchors, and the replies that have arrived to the
    /// processes that made the calls.
    fn exchange_calls(&mut self) {
        let now = self.cluster.now;
        for (&at, pod) in &mut self.pods {
            let machine = &mut self.cluster.machines[at];
            pod.has_run_node |= machine.node().is_some();
            // `lives` counts the starts of the process, so that no reply reaches a later one.
            let caller = (at, machine.lives);
            let Some(instance) = machine.instance_mut() else { continue };
            for call in instance.anchor_calls.drain(..) {
                self.environments[pod.environment].anchor.submit(caller, call, now);
            }
        }
        for environment in &mut self.environments {
            for ((at, life), number, reply) in environment.anchor.advance(now) {
                let machine = &mut self.cluster.machines[at];
                let Some(controller) = machine.controller() else { continue };
                if machine.lives == life {
                    controller.lock().anchor_replied(number, reply, machine.clock.at(now));
                    machine.instance_mut().expect("it has a controller").wake_controller(now);
                }
            }
        }
    }

    /// Continues the orderly stops: an instance leaves once its application has closed its service,
    /// and its pod is deleted once it has left or has run out of patience.
    fn advance_stops(&mut self) {
        let now = self.cluster.now;
        let mut ended = Vec::new();
        for (&at, pod) in &mut self.pods {
            let application = pod.application.borrow();
            if !application.is_stopping {
                continue;
            }
            let machine = &self.cluster.machines[at];
            // A pod whose process is down has nothing left to stop.
            let Some(controller) = machine.controller() else {
                ended.push(at);
                continue;
            };
            if application.has_stopped && pod.leaves_since.is_none() {
                controller.lock().leave_within(pod.patience, machine.clock.at(now));
                pod.leaves_since = Some(now);
            }
            let controller = controller.lock();
            let is_late = pod.leaves_since.is_some_and(|since| {
                controller.is_out_of_patience(pod.patience, now - since, machine.clock.at(now))
            });
            if controller.has_left().is_some() || is_late {
                ended.push(at);
            }
        }
        for at in ended {
            self.kill(at);
        }
    }

    /// Checks that each environment has at most one lock holder, and that they share no cluster.
    fn check(&self) -> Result<(), String> {
        // The environment in which each lineage has been seen.
        let mut owners = BTreeMap::new();
        for (number, environment) in self.environments.iter().enumerate() {
            if let Some(failure) = environment.observed.borrow_mut().failure.take() {
                return Err(failure);
            }
            // This is set once the record's wait is over, so that another cluster could be founded.
            let replaceable_since = environment.anchor.replaceable_since(self.cluster.now);
            environment.observed.borrow_mut().replaceable_since = replaceable_since;
            let mut rivals = Vec::new();
            let mut machines = self.pods_of(number);
            if number == PRODUCTION {
                machines.extend(self.workers.keys());
            }
            for at in machines {
                if let Some(claim) = self.claim(at) {
                    // No lease may be held from then on. Unlike the check for an overlap, this
                    // finds a lease that is too long even if no other pod has taken the lock yet.
                    if let Some(since) = replaceable_since {
                        return Err(format!("{claim} outlasts the record's wait, at {since:?}"));
                    }
                    environment.observed.borrow().holders.check_overlap(&claim, &rivals)?;
                    rivals.push(claim);
                }
                let Some(node) = self.cluster.machines[at].node() else { continue };
                let lineage = node.namespace().lineage();
                if lineage != Lineage::NONE && *owners.entry(lineage).or_insert(number) != number {
                    return Err(format!("pod {at} is in the cluster of another anchor"));
                }
            }
        }
        Ok(())
    }

    /// Checks that a cluster without remote clients changes nothing while its record says that it
    /// is idle.
    fn check_idleness(&mut self) -> Result<(), String> {
        if !self.workers.is_empty() {
            return Ok(());
        }
        let Some(lineage) = self.anchor().idle_lineage() else {
            self.idle_zxid = None;
            return Ok(());
        };
        let nodes = self.pods.keys().filter_map(|at| self.cluster.machines[*at].node());
        let trees = nodes.map(|node| node.namespace()).filter(|tree| tree.lineage() == lineage);
        let Some(newest) = trees.max_by_key(|tree| tree.zxid()) else { return Ok(()) };
        let zxid = newest.zxid();
        // The leader's change of the cluster wait takes a zxid, but is no write of a client.
        let changes_wait = newest.recovery().is_some_and(|setting| setting.zxid == zxid);
        if changes_wait && self.idle_zxid.is_some_and(|last| last.as_u64() + 1 == zxid.as_u64()) {
            self.idle_zxid = Some(zxid);
        }
        ensure(zxid <= *self.idle_zxid.get_or_insert(zxid), "an idle cluster has served a write")
    }

    /// Returns the anchor of production.
    fn anchor(&mut self) -> &mut Register {
        &mut self.environments[PRODUCTION].anchor
    }

    fn pods_of(&self, environment: usize) -> Vec<usize> {
        let own = self.pods.iter().filter(|(_, pod)| pod.environment == environment);
        own.map(|(at, _)| *at).collect()
    }

    /// Returns the claim of a pod or a worker that runs and holds the lock.
    fn claim(&self, at: usize) -> Option<Claim> {
        self.cluster.machines[at].process()?;
        self.workers.get(&at).unwrap_or_else(|| &self.pods[&at].application).borrow().claim()
    }

    fn leader(&self, environment: usize) -> Option<usize> {
        let mut pods = self.pods_of(environment).into_iter();
        pods.find(|at| self.cluster.machines[*at].node().is_some_and(|node| node.is_leader()))
    }

    /// Returns the pods that the leader counts as voters.
    fn voters(&self, environment: usize) -> Vec<usize> {
        let status = self.leader(environment).and_then(|leader| self.status(leader));
        let mut pods = self.pods_of(environment);
        pods.retain(|at| {
            let machine = &self.cluster.machines[*at];
            machine.node().is_some() && status.as_ref().is_some_and(|known| machine.votes_in(known))
        });
        pods
    }

    /// Returns the reason why the instance of a pod is not ready, or an empty string.
    fn waiting(&self, at: usize) -> String {
        let Some(controller) = self.cluster.machines[at].controller() else { return String::new() };
        controller.lock().waiting().unwrap_or_default().to_owned()
    }

    fn is_ready(&self, at: usize) -> bool {
        self.cluster.machines[at].is_instance_ready()
    }

    /// Returns whether all pods are ready members of the cluster in the record, which lists them,
    /// and as many vote as should, on as many machines as possible.
    fn is_healthy(&self, environment: usize) -> bool {
        let pods = self.pods_of(environment);
        let voters = self.voters(environment);
        let machines = |pods: &[usize]| {
            let used = pods.iter().map(|at| self.cluster.machines[*at].settings().anchored_on);
            used.collect::<BTreeSet<_>>().len().min(VOTERS)
        };
        if voters.len() != pods.len().clamp(1, VOTERS) || machines(&voters) != machines(&pods) {
            return false;
        }
        let Some(record) = self.environments[environment].anchor.record() else { return false };
        record.state == anchor::State::Running
            && pods.iter().all(|&at| {
                let machine = &self.cluster.machines[at];
                let address = format!("{}:{}", machine.settings().ip, super::process::PORT);
                let is_member = machine.node().is_some_and(|node| {
                    // A survivor without a quorum stays ready until it notices the loss.
                    let has_quorum = 2 * voters.len() > node.voters().count();
                    Some(node.namespace().lineage()) == record.lineage()
                        && node.voters().count() <= VOTERS
                        && has_quorum
                });
                is_member
                    && record.members.contains(&address)
                    && !self.pods[&at].application.borrow().is_stopping
                    && self.is_ready(at)
            })
    }
}

impl Runner for Deployment {
    /// Long enough for an unreliable anchor to answer steadily for the wait of a record.
    const TIMEOUT: Duration = Duration::from_secs(300);

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The anchors work at a fixed interval, so a step is never shortened.
    fn step(&mut self, _remaining: Duration) -> Result<(), String> {
        self.cluster.run_script_for(STEP)?;
        self.exchange_calls();
        self.advance_stops();
        // `pauses` measures the periods in which no write succeeds.
        self.environments[PRODUCTION].observed.borrow_mut().pauses.advance(STEP);
        let failure = self.ledger.as_ref().and_then(|ledger| ledger.borrow().take_failure());
        if let Some(failure) = failure {
            return Err(failure);
        }
        self.check_idleness()?;
        self.check()
    }

    /// Exempts the members of deleted pods from the check that no machine has two votes, because a
    /// new pod has nothing to do with the deleted one whose simulated machine it reuses.
    fn may_share_machine(&self, voter: NodeId) -> bool {
        self.former_members.contains(&voter)
    }

    fn describe_setup(&self) -> String {
        let mut text = format!("{}\n", self.conditions);
        for (number, environment) in self.environments.iter().enumerate() {
            text += &format!("environment {number}: {:?}\n", environment.anchor.text());
            for at in self.pods_of(number) {
                let settings = self.cluster.machines[at].settings();
                text += &format!("  {at} at {} on {:?}: ", settings.ip, settings.anchored_on);
                text += &format!("{:?}\n", self.waiting(at));
            }
        }
        text
    }
}

/// Fails with the message `otherwise`, unless the condition `holds`.
fn ensure(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

// The positions in `Deployment::environments`.
const PRODUCTION: usize = 0;
const STAGING: usize = 1;
/// The reason why a simulated machine without a pod is dead.
const NO_POD: &str = "it runs no pod";
/// The interval at which the anchors work and the checks run.
const STEP: Duration = Duration::from_millis(50);
