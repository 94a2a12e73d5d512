//! The observations of all processes, and the guarantees that they must meet.
//!
//! The calls of the recipes report here, and each method checks the new fact against all earlier
//! ones. The parent module lists the checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use crate::{
    base::id::NodeId,
    client::{Client, LeaseState},
    core::recipes::Layout,
    service::Term,
    sim::{
        check::{Claim, Holders},
        clock::WALL_MS,
        swarm::services::Failure,
    },
};

#[derive(Default)]
pub(in crate::sim::swarm::services) struct Model {
    /// The first violation.
    pub(in crate::sim::swarm::services) failure: Option<Failure>,
    /// The number of results and jobs that were checked.
    pub(in crate::sim::swarm::services) checked: u64,
    /// The jobs that have started. Each is dropped when it ends.
    holders: Vec<Weak<Holder>>,
    /// The checker of each resource, by its name.
    resources: BTreeMap<String, Holders>,
    /// The events that may happen only once.
    taken: BTreeSet<String>,
    /// The number of additions to the counter that have begun.
    additions: i64,
    /// The highest result of an addition.
    counter: i64,
    barriers: Vec<Barrier>,
    /// The earliest due time of the at-least-once schedule that has not been run to its end.
    next_due: Option<SystemTime>,
    /// Whether an operator has tried an eviction, after which any call may lose its lock.
    pub(super) has_evicted: bool,
    /// The number of requests for a run of `RequestedSchedule`, less the requested runs that have
    /// started.
    pub(super) open_requests: u64,
    /// The number of transfers that each account has had, as far as they were acknowledged.
    pub(super) transfers: [i64; super::transactions::ACCOUNTS],
    /// The highest token that a holder has written, with an acknowledgement.
    pub(super) handed_over: u64,
}

/// Something that only a limited number of jobs may hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Resource {
    Semaphore(Layout),
    ReadWrite,
    Leader,
    Schedule {
        is_at_most_once: bool,
    },
    /// The schedule of which an operator requests runs.
    RequestedSchedule,
    Partition(u32),
}

/// A running job.
pub(super) struct Holder {
    pub(super) term: Term,
    node: NodeId,
    pub(super) resource: Resource,
    /// The part of the resource's capacity that the job takes.
    weight: u32,
    client: Client,
    /// The end of the term's lease as reported when the job started, on the clock of `client`. The
    /// job may rely on that time even if the term ends earlier.
    deadline: Duration,
}

/// The waits that have begun at one barrier, and the rounds in which it has let any pass.
#[derive(Default)]
struct Barrier {
    arrivals: u32,
    rounds: BTreeSet<u64>,
}

impl Model {
    pub(super) fn fail(&mut self, check: &'static str, message: String) {
        self.failure.get_or_insert(Failure::new(check, message));
    }

    /// Records a job, which runs until the result is dropped.
    pub(super) fn acquire(&mut self, holder: Holder) -> Arc<Holder> {
        self.checked += 1;
        let resource = holder.resource;
        let rivals = self.running().filter(|rival| rival.resource == resource && rival.may_work());
        let rivals: Vec<Claim> = rivals.map(|rival| rival.claim()).collect();
        let holders = self
            .resources
            .entry(format!("{resource:?}"))
            .or_insert_with(|| Holders::with_capacity(resource.capacity()));
        if let Err(why) = holders.hold(&holder.claim(), &rivals) {
            self.fail("recipe holders", format!("{resource:?}: {why}"));
        }
        let holder = Arc::new(holder);
        self.holders.retain(|holder| holder.strong_count() > 0);
        self.holders.push(Arc::downgrade(&holder));
        holder
    }

    /// Describes a partition without an owner, or the shares if another machine owns at least two
    /// partitions more than `node`.
    pub(super) fn unbalanced(&self, node: NodeId) -> Option<String> {
        let mut shares = BTreeMap::from([(node, 0)]);
        for partition in 0..PARTITIONS {
            let is_owner = |holder: &Arc<Holder>| {
                holder.resource == Resource::Partition(partition) && holder.term.is_held()
            };
            let Some(owner) = self.running().find(is_owner) else {
                return Some(format!("partition {partition} has no owner"));
            };
            *shares.entry(owner.node).or_default() += 1;
        }
        shares
            .values()
            .any(|share| *share > shares[&node] + 1)
            .then(|| format!("the shares are {shares:?}"))
    }

    /// Records an event, and fails if it has occurred before.
    pub(super) fn take_once(&mut self, event: String) {
        self.checked += 1;
        if let Some(event) = self.taken.replace(event) {
            self.fail("recipe uniqueness", format!("{event} occurred twice"));
        }
    }

    /// Records the start of an addition of 1. Returns the value that its result must exceed.
    pub(super) fn begin_count(&mut self) -> i64 {
        self.additions += 1;
        self.counter
    }

    /// Checks the result of an addition. It must be new, above the `floor` from `begin_count`, and
    /// at most the number of additions.
    pub(super) fn counted(&mut self, floor: i64, value: i64) {
        self.take_once(format!("count {value}"));
        self.counter = self.counter.max(value);
        if !(floor + 1..=self.additions).contains(&value) {
            let message = format!("counted {value} after {floor}, in {} additions", self.additions);
            self.fail("recipe updates", message);
        }
    }

    /// Records the start of a wait, and returns the number of its barrier. A barrier is replaced
    /// after about two rounds, because a cancelled wait may or may not count as an arrival, and
    /// many of those would make the check in `pass` too lenient.
    pub(super) fn arrive(&mut self) -> usize {
        if self.barriers.last().is_none_or(|barrier| barrier.arrivals > 2 * BARRIER_SIZE) {
            self.barriers.push(Barrier::default());
        }
        let newest = self.barriers.len() - 1;
        self.barriers[newest].arrivals += 1;
        newest
    }

    /// Records that a wait has ended in `round`. Each round needs `BARRIER_SIZE` arrivals.
    pub(super) fn pass(&mut self, barrier: usize, round: u64) {
        self.checked += 1;
        let Barrier { arrivals, rounds } = &mut self.barriers[barrier];
        rounds.insert(round);
        if rounds.len() as u32 * BARRIER_SIZE > *arrivals {
            let message =
                format!("barrier {barrier} opened in rounds {rounds:?} for {arrivals} calls");
            self.fail("recipe barriers", message);
        }
    }

    /// Checks that a run of the at-least-once schedule does not overtake an unfinished due time.
    pub(super) fn begin_run(&mut self, due: SystemTime) {
        // The first run sets the expected time. So does any run while the expected time is before
        // `WALL_MS`, the wall-clock time at the simulation's start: a schedule that began on a
        // wrong clock skips such times, because they were never due.
        let start = SystemTime::UNIX_EPOCH + Duration::from_millis(WALL_MS.unsigned_abs());
        let next =
            *self.next_due.insert(self.next_due.filter(|next| *next >= start).unwrap_or(due));
        if due > next {
            self.fail("recipe schedules", format!("{due:?} is run before {next:?} is done"));
        }
    }

    /// Records that the due times before `next` are done or given up.
    pub(super) fn end_run(&mut self, next: SystemTime) {
        self.next_due = self.next_due.max(Some(next));
    }

    pub(super) fn running(&self) -> impl Iterator<Item = Arc<Holder>> {
        self.holders.iter().filter_map(Weak::upgrade)
    }
}

impl Resource {
    pub(super) fn capacity(self) -> u32 {
        match self {
            Self::Semaphore(_) => 2,
            // More than the readers of any run. A writer takes all of it.
            Self::ReadWrite => 1_000,
            Self::Leader | Self::Schedule { .. } | Self::RequestedSchedule | Self::Partition(_) => {
                1
            }
        }
    }
}

impl Holder {
    pub(super) fn new(
        node: NodeId,
        resource: Resource,
        weight: u32,
        term: Term,
        client: Client,
    ) -> Self {
        let deadline = match term.state() {
            LeaseState::Held { until } => until,
            _ => Duration::ZERO,
        };
        Self { term, node, resource, weight, client, deadline }
    }

    fn claim(&self) -> Claim {
        Claim::new(format!("machine {}", self.node), self.term.token()).with_weight(self.weight)
    }

    /// Returns whether the job is entitled to assume that it holds its resource.
    fn may_work(&self) -> bool {
        self.client.now() < self.deadline || self.term.is_held()
    }
}

/// The number of participants that open a barrier.
pub(super) const BARRIER_SIZE: u32 = 3;
/// The number of partitions in the group.
pub(super) const PARTITIONS: u32 = 5;
