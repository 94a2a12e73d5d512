//! The simulated world: members, the network between them, and time.
//!
//! The simulation advances from one event to the next, on one thread, in an order that depends only
//! on the seed.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    client::Client,
    config::{Config, ConfigBuilder},
    driver::HostError,
    id::NodeId,
    namespace::View,
    node::{DiskFault, Ended, Status},
    sim::{
        Application, Builder, Deed, FaultEvent, FaultId, FaultKind, Plan, Rng, Strengths,
        Violation,
        builder::Invariant,
        check::Agreement,
        churn::Operator,
        disk::Disk,
        faults::Schedule,
        inject::Undo,
        learners::Learners,
        load::Load,
        member::{Member, Process, State, TurnOutput},
        network::Network,
        remote_client::{Connection, Direction, Environment, Presence},
        rng::mix,
    },
    wal::WalError,
};

/// A simulated cluster with an application on each member.
///
/// ```
/// use std::time::Duration;
/// use quorate::{CreateMode, sim::{Cluster, Faults}};
/// let mut cluster = Cluster::builder().seed(7).nodes(3).faults(Faults::swarm()).build()?;
/// let leader = cluster.run_until(Duration::from_secs(30), |it| it.leader())?;
/// let client = cluster.client(leader).expect("it runs");
/// let mut write = client.create(&"/a".parse()?, "1", CreateMode::Persistent);
/// let written = cluster.run_until(Duration::from_secs(30), |_| write.try_take())?;
/// println!("{written:?} after {:?}", cluster.now());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Cluster {
    pub(super) now: Duration,
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    pub(super) members: Vec<Member>,
    pub(super) network: Network,
    pub(super) schedule: Option<Schedule>,
    pub(super) strengths: Strengths,
    /// The time at which the fault schedule starts.
    pub(super) grace: Duration,
    /// The actions that end the active faults, ordered by time.
    pub(super) undo: BTreeMap<(Duration, FaultId), Undo>,
    pub(super) injected: Vec<FaultEvent>,
    pub(super) by_hand: Vec<Deed>,
    pub(super) counts: BTreeMap<FaultKind, u64>,
    /// The minority that destructive faults may affect.
    pub(super) victims: Vec<NodeId>,
    /// Whether the other scheduled faults also affect only that minority and its links.
    pub(super) is_confined: bool,
    pub(super) operator: Operator,
    /// The time at which the cluster is next examined for a lost quorum, once it is healed.
    pub(super) intervenes_at: Option<Duration>,
    pub(super) learners: Option<Learners>,
    pub(super) load: Option<Load>,
    pub(super) commit_latency: Duration,
    pub(super) has_hashed_ids: bool,
    pub(super) disk_thread: bool,
    outside: bool,
    pub(super) configure: Box<dyn Fn(ConfigBuilder) -> ConfigBuilder>,
    application: Box<dyn FnMut(NodeId) -> Box<dyn Application>>,
    pub(super) agreement: Agreement,
    invariants: Vec<Invariant>,
    trace: u64,
    turns: u64,
}

impl Cluster {
    /// Returns a builder for a cluster.
    pub fn builder() -> Builder {
        Builder::new()
    }

    pub(super) fn new(builder: Builder, configs: Vec<Config>) -> Self {
        let grace = builder.grace_period();
        let seed = builder.plan.seed();
        let mut rng = Rng::stream(seed, WORLD);
        let disk = || Disk::new().with_commit_latency(builder.commit_latency);
        let members: Vec<Member> = configs
            .into_iter()
            .map(|config| Member::new(config, rng.next(), disk(), builder.disk_thread))
            .collect();
        let mut victims: Vec<NodeId> = members.iter().map(|member| member.id).collect();
        while victims.len() > (members.len() - 1) / 2 {
            victims.swap_remove(rng.below(victims.len() as u64) as usize);
        }
        let mut network = Network::new(Rng::stream(seed, NETWORK), builder.links);
        members.iter().for_each(|member| network.add_machine(member.id));
        let learners = builder
            .learner_interval
            .map(|interval| Learners::new(interval, grace, Rng::stream(seed, LEARNERS)));
        let drawn = builder.faults.drawn(seed);
        Self {
            now: Duration::ZERO,
            plan: builder.plan,
            rng,
            members,
            network,
            schedule: Some(Schedule::new(&drawn, seed)),
            strengths: drawn.strengths,
            grace,
            undo: BTreeMap::new(),
            injected: Vec::new(),
            by_hand: Vec::new(),
            counts: BTreeMap::new(),
            victims,
            is_confined: false,
            operator: Operator::default(),
            intervenes_at: None,
            learners,
            load: None,
            commit_latency: builder.commit_latency,
            has_hashed_ids: builder.has_hashed_ids,
            disk_thread: builder.disk_thread,
            outside: builder.outside,
            configure: builder.configure,
            application: builder.application,
            agreement: Agreement::default(),
            invariants: builder.invariants,
            trace: seed,
            turns: 0,
        }
    }

    /// Runs the simulation for `time` of virtual time.
    ///
    /// # Errors
    ///
    /// Returns the first violation of a check or an invariant.
    pub fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.now + time;
        while self.now < end {
            self.step(end)?;
        }
        Ok(())
    }

    /// Runs the simulation until `done` returns `Some`, for at most `limit` of virtual time.
    ///
    /// # Errors
    ///
    /// Returns the first violation of a check or an invariant, or a violation of `"progress"` if
    /// `limit` is reached.
    pub fn run_until<T>(
        &mut self,
        limit: Duration,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> Result<T, Violation> {
        let end = self.now + limit;
        loop {
            if let Some(result) = done(self) {
                return Ok(result);
            }
            if self.now >= end {
                let why = format!("timed out after {limit:?}; {}", self.describe_members());
                return Err(self.violation("progress", why));
            }
            self.step(end)?;
        }
    }

    /// Advances to the next event, but not past `end`.
    fn step(&mut self, end: Duration) -> Result<(), Violation> {
        let members = self.members.iter().filter_map(Member::next_at);
        let faults = self.schedule.as_ref().and_then(Schedule::next_at);
        let faults = faults.map(|at| at + self.grace);
        let undo = self.undo.first_key_value().map(|((at, _), _)| *at);
        let learners = self.learners.as_ref().map(|learners| learners.next_at);
        let load = self.load.as_ref().map(|load| load.next_at);
        let others = [self.network.next_at(), faults, undo, self.operator_at(), learners, load];
        let next = members.chain(others.into_iter().flatten()).min();
        self.now = self.now.max(next.unwrap_or(end)).min(end);
        for member in &self.members {
            member.clock.advance(self.now);
        }
        self.end_faults();
        if faults.is_some_and(|at| at <= self.now) {
            self.begin_faults();
        }
        self.operate();
        self.intervene();
        self.manage_learners();
        self.apply_load();
        self.connect();
        while let Some(frame) = self.network.arrived(self.now) {
            self.record(&[frame.from.as_u64(), frame.to.as_u64(), frame.bytes.len() as u64]);
            self.record(&[crc32c::crc32c(&frame.bytes).into()]);
            let now = self.now;
            if let Some(process) = self.member_mut(frame.to).and_then(Member::process_mut) {
                process.deliver(now, frame.from, frame.bytes);
            }
        }
        for at in 0..self.members.len() {
            self.run_member(at)?;
        }
        if self.outside {
            (0..self.members.len()).for_each(|at| self.run_outside(at));
        }
        self.check_invariants()
    }

    /// Exchanges the messages of the remote client on machine `at`.
    fn run_outside(&mut self, at: usize) {
        let (now, own) = (self.now, self.members[at].id);
        if self.members[at].paused_until > now {
            return;
        }
        let Some(mut outside) = self.members[at].process_mut().and_then(|it| it.outside.take())
        else {
            return;
        };
        let presence = |member: &Member| match member.state {
            State::Up(_) => (member.id, Presence::Running(member.lives)),
            State::Down(_) => (member.id, Presence::Refusing),
            State::Dead(_) => (member.id, Presence::Silent),
        };
        let machines: Vec<(NodeId, Presence)> = self.members.iter().map(presence).collect();
        let Self { members, network, .. } = self;
        let clock = members[at].clock.clone();
        let passes = |to: NodeId, way| match way {
            Direction::ToMember => network.passes((own, to)),
            Direction::ToClient => network.passes((to, own)),
        };
        let mut connection_event = |line: &Connection, connection_event| {
            let member = members.iter_mut().find(|it| it.id == line.to);
            if let Some(process) = member.and_then(Member::process_mut) {
                process.connection_events(now, &line.remote_queue, (line.number, connection_event));
            }
        };
        let told = outside.run(&mut Environment {
            now,
            own,
            shown: clock.show(now).mono,
            when: &|mono| clock.when(mono),
            machines: &machines,
            passes: &passes,
            latency: &|to| network.latency((own, to)),
            connection_event: &mut connection_event,
        });
        if let Some(process) = self.members[at].process_mut() {
            process.give_back(outside, now, told);
        }
    }

    /// Notifies the network of the processes that have stopped or started.
    fn connect(&mut self) {
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            let life = if member.process().is_some() { member.lives } else { 0 };
            if std::mem::replace(&mut member.connected, life) == life {
                continue;
            }
            let (id, lost_power) = (member.id, std::mem::take(&mut member.lost_power));
            self.network.restarted(self.now, id, life > 0);
            if life == 0 && lost_power {
                self.network.silence(id);
            } else if life == 0 {
                for peer in self.members.iter().filter(|it| it.id != id) {
                    self.network.notify_closed(self.now, (id, peer.id));
                }
            }
        }
    }

    fn run_member(&mut self, at: usize) -> Result<(), Violation> {
        let (now, member) = (self.now, &mut self.members[at]);
        if member.next_at().is_none_or(|next| next > now) {
            return Ok(());
        }
        match &member.state {
            State::Down(_) => return self.start(at),
            State::Dead(_) => return Ok(()),
            State::Up(_) => {}
        }
        let id = member.id;
        if let Some(TurnOutput { sent, ended }) = member.turn(now) {
            self.turns += 1;
            self.note_strikes(at);
            let dark = self.members[at].disk.is_dark();
            // A node that is blocked on its disk or has ended is not bound by non-durable state.
            let holds = ended.is_none()
                && self.members[at].process().is_some_and(|it| !it.node().is_blocked());
            for (after, message) in sent {
                if self.members[at]
                    .config
                    .frame_bytes_max
                    .is_some_and(|it| message.bytes.len() > it)
                {
                    let why = format!("{message:?} of member {id} exceeds the transport's limit");
                    return Err(self.violation("message size", why));
                }
                // Otherwise the member's status is observed directly, below.
                if dark || !holds {
                    self.agreement.sent(id, &message.bytes);
                }
                self.agreement.spreads(id, message.to, &message.bytes);
                self.network.send(after, id, message);
            }
            if dark {
                self.power_off(at);
                return Ok(());
            }
            let member = &self.members[at];
            if let Some(process) = member.process().filter(|_| holds) {
                let seen = process.node().basic_status();
                let observed = self.agreement.observe(id, member.lives, &seen, process.node());
                self.record(&[id.as_u64(), seen.term, seen.commit, seen.applied, seen.zxid]);
                observed.map_err(|(check, why)| self.violation(check, why))?;
                if self.members[at].wiped && seen.term > FOUNDING_TERM {
                    let why = format!("member {id} participates although it has lost its disk");
                    return Err(self.violation("identity", why));
                }
            }
            if let Some(ended) = ended {
                return self.ended(at, &ended);
            }
        }
        self.members[at].poll(now);
        Ok(())
    }

    /// Starts a member's process.
    fn start(&mut self, at: usize) -> Result<(), Violation> {
        let (now, id) = (self.now, self.members[at].id);
        if self.members[at].destroyed {
            // Its earlier state no longer binds it.
            self.agreement.forget(id);
        }
        let application = (self.application)(id);
        self.members[at].disk.begin_turn();
        let started = self.members[at].start(now, application, self.outside);
        self.record(&[id.as_u64(), self.members[at].lives]);
        self.note_strikes(at);
        let Err(error) = started else {
            return Ok(());
        };
        let member = &mut self.members[at];
        if member.disk.is_dark() {
            self.power_off(at);
            return Ok(());
        }
        match &error {
            HostError::Wal(WalError::Io { .. } | WalError::NoSpace { .. }) => {
                member.state = State::Down(now + RESTART);
                Ok(())
            }
            _ if member.destroyed => {
                member.state = State::Dead(error.to_string());
                Ok(())
            }
            _ => Err(self.violation("opening", format!("member {id}: {error}"))),
        }
    }

    /// Handles a node that has ended: restarts its process, unless a restart would not help.
    fn ended(&mut self, at: usize, ended: &Ended) -> Result<(), Violation> {
        let now = self.now;
        let member = &mut self.members[at];
        if matches!(ended, Ended::DiskFailed { fault: DiskFault::Failed, .. }) {
            member.disk.crash(None);
            member.state = State::Down(now + RESTART);
            return Ok(());
        }
        let (id, destroyed) = (member.id, member.destroyed);
        let taken_in = member.wiped && matches!(ended, Ended::Consensus { .. });
        member.state = State::Dead(ended.to_string());
        let left = matches!(ended, Ended::Removed { .. }) && self.is_leaving(id);
        match (destroyed && !taken_in) || left {
            true => Ok(()),
            false => Err(self.violation("ending", format!("member {id}: {ended}"))),
        }
    }

    fn check_invariants(&mut self) -> Result<(), Violation> {
        let mut invariants = std::mem::take(&mut self.invariants);
        let mut broken = None;
        for Invariant { holds } in &mut invariants {
            if let Err((check, why)) = holds(self) {
                broken = Some(self.violation(&check, why));
                break;
            }
        }
        self.invariants = invariants;
        broken.map_or(Ok(()), Err)
    }

    /// Creates a violation of `check` at the current time, with the plan that replays this run.
    pub fn violation(&self, check: &str, why: impl Into<String>) -> Violation {
        let mut why = why.into();
        if !self.by_hand.is_empty() {
            let done: Vec<String> = self.by_hand.iter().map(Deed::to_string).collect();
            why = format!("{why}\n  by hand: {}", done.join("; "));
        }
        Violation::new(&self.plan, self.now, check, why, self.injected.clone())
    }

    /// Describes the state of all members in one line.
    fn describe_members(&self) -> String {
        let tell = |member: &Member| match &member.state {
            State::Down(_) => format!("{} is down", member.id),
            State::Dead(why) => format!("{} is dead ({why})", member.id),
            State::Up(process) => {
                let status = process.node().status();
                let Status { role, term, commit, applied, last_index, .. } = status;
                let waits =
                    status.waiting.map_or(String::new(), |it| format!(", waits for {it:?}"));
                let log = format!("applied {applied}, committed {commit} of {last_index}");
                let state = status.divergence.map_or(String::new(), |it| format!(", {it:?}"));
                let digest = status.digest;
                format!(
                    "{} is {role:?} of term {term}, {log}, digest {digest:016x}{state}{waits}",
                    member.id
                )
            }
        };
        let told: Vec<String> = self.members.iter().map(tell).collect();
        told.join("; ")
    }

    /// Returns the virtual time since the start of the run.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the ids of all machines, including those that have left the cluster.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.members.iter().map(|member| member.id).collect()
    }

    /// Returns a client of a member, if its process is running.
    pub fn client(&self, node: NodeId) -> Option<Client> {
        Some(self.process(node)?.client().clone())
    }

    /// Returns the tree that a member has applied, if its process is running.
    pub fn view(&self, node: NodeId) -> Option<View> {
        Some(self.process(node)?.node().view())
    }

    /// Returns the status of a member, if its process is running.
    pub fn status(&self, node: NodeId) -> Option<Status> {
        Some(self.process(node)?.node().status())
    }

    /// Returns whether a member's process is running. A paused process counts as running.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.process(node).is_some()
    }

    /// Returns the reason why a member has stopped permanently, if it has.
    pub fn is_dead(&self, node: NodeId) -> Option<&str> {
        match &self.member(node)?.state {
            State::Dead(why) => Some(why),
            _ => None,
        }
    }

    /// Returns the number of times that a member has started, and the time on its monotonic clock.
    pub fn clock(&self, node: NodeId) -> Option<(u64, Duration)> {
        let member = self.member(node)?;
        Some((member.lives, member.clock.at(self.now)))
    }

    /// Returns the running leader with the highest term.
    pub fn leader(&self) -> Option<NodeId> {
        let nodes = self.members.iter().filter_map(|it| Some((it.process()?.node(), it.id)));
        let leaders = nodes.filter(|(node, _)| node.is_leader());
        let latest = leaders.max_by_key(|(node, _)| node.basic_status().term);
        latest.map(|(_, id)| id)
    }

    /// Returns whether all of `nodes` are running, and have the same applied index and state.
    pub fn agree(&self, nodes: &[NodeId]) -> bool {
        let seen = |node: &NodeId| {
            let node = self.process(*node)?.node();
            Some((node.basic_status().applied, node.digest()))
        };
        let mut seen = nodes.iter().map(seen);
        seen.next().is_some_and(|first| first.is_some() && seen.all(|it| it == first))
    }

    /// Returns the running member with the highest applied index.
    pub fn most_applied(&self) -> Option<NodeId> {
        let nodes = self.members.iter().filter_map(|it| Some((it.process()?.node(), it.id)));
        nodes.max_by_key(|(node, _)| node.basic_status().applied).map(|(_, id)| id)
    }

    /// Returns the minority that destructive faults may affect.
    pub fn victims(&self) -> &[NodeId] {
        &self.victims
    }

    /// Returns whether a destructive fault has affected a member.
    pub fn is_destroyed(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.destroyed)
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

    pub(super) fn record(&mut self, what: &[u64]) {
        self.trace = mix(self.trace ^ self.now.as_nanos() as u64);
        for number in what {
            self.trace = mix(self.trace ^ number);
        }
    }

    pub(super) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == node)
    }

    pub(super) fn member_mut(&mut self, node: NodeId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.id == node)
    }

    fn process(&self, node: NodeId) -> Option<&Process> {
        self.member(node)?.process()
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("now", &self.now)
            .field("plan", &self.plan)
            .field("members", &self.members)
            .finish_non_exhaustive()
    }
}

/// The initial Raft term of a cluster.
const FOUNDING_TERM: u64 = 1;
const WORLD: u64 = 3 << 32;
const NETWORK: u64 = 4 << 32;
const LEARNERS: u64 = 0x55 << 32;
/// The delay before a process that has exited is restarted.
const RESTART: Duration = Duration::from_millis(700);
