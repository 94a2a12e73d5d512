//! The workloads. Each sample builds its state in a new service, and removes it afterwards.

use std::{
    future::{pending, ready},
    hint::black_box,
    net::SocketAddr,
    rc::Rc,
    str::FromStr,
    time::Duration,
};

use quorate::{Consistency, client::Client, service::Service};
use tokio::time::{Instant, sleep};

use crate::{
    Access, Outcome,
    claims::{self, Claim, WAITERS},
    load::{Tasks, WINDOW, cpu_time, pipeline},
    partitions::{self, CLIENTS, PARTITIONS},
    table::Row,
    throughput,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scenario {
    Puts,
    Locks,
    LockWaiters,
    ChangeWaiters,
    Followers,
    Tree,
    History,
    IdleLocks,
    Acquire(Claim),
    Wake(Claim),
    Partitions,
    /// Holds the number of writes in flight.
    Throughput(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scale {
    Full,
    /// One round at a tenth of all sizes and counts, to check that the benchmark works.
    Quick,
}

impl Scale {
    pub(crate) fn of(self, full: usize) -> usize {
        match self {
            Self::Full => full,
            Self::Quick => full / 10,
        }
    }
}

impl Scenario {
    pub(crate) const ALL: [Self; 19] = [
        Self::Puts,
        Self::Locks,
        Self::LockWaiters,
        Self::ChangeWaiters,
        Self::Followers,
        Self::Tree,
        Self::History,
        Self::IdleLocks,
        Self::Acquire(Claim::Lock),
        Self::Acquire(Claim::Read),
        Self::Acquire(Claim::Write),
        Self::Acquire(Claim::Permit),
        Self::Wake(Claim::Lock),
        Self::Wake(Claim::Write),
        Self::Wake(Claim::Permit),
        Self::Partitions,
        Self::Throughput(1),
        Self::Throughput(64),
        Self::Throughput(512),
    ];

    pub(crate) fn name(self) -> String {
        let name = match self {
            Self::Puts => "puts",
            Self::Locks => "locks",
            Self::LockWaiters => "lock_waiters",
            Self::ChangeWaiters => "change_waiters",
            Self::Followers => "followers",
            Self::Tree => "tree",
            Self::History => "history",
            Self::IdleLocks => "idle_locks",
            Self::Acquire(Claim::Lock) => "acquire_lock",
            Self::Acquire(Claim::Read) => "acquire_read",
            Self::Acquire(Claim::Write) => "acquire_write",
            Self::Acquire(Claim::Permit) => "acquire_permit",
            Self::Wake(Claim::Lock) => "wake_lock",
            Self::Wake(Claim::Read) => "wake_read",
            Self::Wake(Claim::Write) => "wake_write",
            Self::Wake(Claim::Permit) => "wake_permit",
            Self::Partitions => "partitions",
            Self::Throughput(in_flight) => return format!("put_{in_flight}"),
        };
        name.to_owned()
    }

    pub(crate) fn accesses(self) -> &'static [Access] {
        match self {
            Self::Partitions => &[Access::Remote],
            _ => &[Access::Member, Access::Remote],
        }
    }

    /// Describes what the row measures.
    pub(crate) fn describe(self, scale: Scale) -> String {
        match self {
            Self::Puts => "a pipelined put to one of N znodes".into(),
            Self::Locks => "acquiring and releasing a lock while N others are held".into(),
            Self::LockWaiters => "queueing, acquiring and releasing a lock with N waiters".into(),
            Self::ChangeWaiters => "completing one of N pending changed() on one value".into(),
            Self::Followers => "a put that wakes one of N followers, each of its own znode".into(),
            Self::Tree => "a put and changed() on a tree of N znodes, keeping the last map".into(),
            Self::History => {
                let puts = scale.of(HISTORY_PUTS);
                format!("a put among the first and the last {} of {puts}", puts / 10)
            }
            Self::IdleLocks => "the share of a core with no lock, and with the larger N".into(),
            Self::Acquire(claim) => {
                format!("latency of a put, and of acquiring and releasing {}", claim.describe())
            }
            Self::Wake(claim) => {
                let [few, many] = WAITERS.map(|count| scale.of(count));
                let claim = claim.describe();
                format!("watch events per release of {claim}, with {few} and {many} waiters")
            }
            Self::Partitions => format!(
                "the fewest and the actual moves, and the time to settle, when a client joins {} \
                 that own {} partitions",
                scale.of(CLIENTS),
                scale.of(PARTITIONS)
            ),
            Self::Throughput(in_flight) => {
                format!("throughput of Session::set and of put, with {in_flight} in flight")
            }
        }
    }

    pub(crate) async fn measure(
        self,
        client: &Client,
        members: &[SocketAddr],
        scale: Scale,
    ) -> Outcome<Row> {
        match self {
            Self::Puts => compare(client, scale, 50_000, puts).await,
            Self::Locks => compare(client, scale, 5_000, locks).await,
            Self::LockWaiters => compare(client, scale, 500, lock_waiters).await,
            Self::ChangeWaiters => compare(client, scale, 1_000_000, change_waiters).await,
            Self::Followers => compare(client, scale, 30_000, followers).await,
            Self::Tree => compare(client, scale, 500, tree).await,
            Self::History => history(&Service::new(client.clone()), scale).await,
            Self::IdleLocks => idle_locks(&Service::new(client.clone()), scale).await,
            Self::Acquire(claim) => claims::uncontended(client, scale, claim).await,
            Self::Wake(claim) => claims::wakeups(client, scale, claim).await,
            Self::Partitions => partitions::join(members, scale).await,
            Self::Throughput(in_flight) => throughput::put_and_set(client, scale, in_flight).await,
        }
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|scenario| scenario.name() == name).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("unknown scenario {name:?}: must be one of {names}")
        })
    }
}

/// One sample: `operations` operations on the znodes at `paths`, whose number is the size.
struct Sample {
    service: Service,
    paths: Vec<String>,
    operations: usize,
}

impl Sample {
    /// Creates the znodes, which also opens the session.
    async fn new(service: Service, size: usize, operations: usize) -> Outcome<Self> {
        let paths: Vec<_> = (0..size).map(|item| format!("/items/{item:05}")).collect();
        pipeline(paths.iter().map(|path| service.put(path, VALUE))).await?;
        Ok(Self { service, paths, operations })
    }

    /// Returns one path per operation, spread over all znodes.
    fn targets(&self) -> impl Iterator<Item = &String> {
        // A prime stride visits every znode before it repeats one.
        (0..self.operations).map(|operation| &self.paths[operation * 7_919 % self.paths.len()])
    }

    async fn remove(self) -> Outcome {
        self.service.close().await?;
        let cleaner = Service::new(self.service.client().clone());
        pipeline(self.paths.iter().map(|path| cleaner.delete(path))).await
    }
}

/// Runs `workload` at both sizes. The sizes alternate so that noise affects both, and the cheapest
/// sample of each counts, because noise only adds cost.
async fn compare(
    client: &Client,
    scale: Scale,
    operations: usize,
    workload: impl AsyncFn(&Sample) -> Outcome<Duration>,
) -> Outcome<Row> {
    let operations = scale.of(operations);
    let mut cheapest = [Duration::MAX; 2];
    let rounds = if scale == Scale::Quick { 1 } else { ROUNDS };
    for _ in 0..rounds {
        for (size, cheapest) in SIZES.into_iter().zip(&mut cheapest) {
            let service = Service::new(client.clone());
            let sample = Sample::new(service, scale.of(size), operations).await?;
            *cheapest = workload(&sample).await?.min(*cheapest);
            sample.remove().await?;
        }
    }
    let [base_us, scaled_us] = cheapest.map(|time| micros_each(time, operations));
    Ok(Row::Growth { base_us, scaled_us })
}

fn micros_each(time: Duration, operations: usize) -> f64 {
    time.as_secs_f64() * 1e6 / operations as f64
}

async fn puts(sample: &Sample) -> Outcome<Duration> {
    cpu_time(pipeline(sample.targets().map(|path| sample.service.put(path, VALUE)))).await
}

/// Acquires a lock at each path, and holds them until the tasks are cancelled.
async fn hold(service: &Service, paths: &[String]) -> Outcome<Tasks> {
    let mut holders = Tasks::default();
    for batch in paths.chunks(WINDOW) {
        let target = holders.count() + batch.len();
        for path in batch {
            holders.spawn(|held| {
                service.with_lock(path, move |_| {
                    held.increment();
                    pending()
                })
            });
        }
        holders.reach(target).await?;
    }
    Ok(holders)
}

/// Spawns a task that takes and releases `lock` until it is cancelled.
fn spawn_contender(tasks: &mut Tasks, service: &Service, lock: String) {
    let service = service.clone();
    tasks.spawn(async move |released| {
        loop {
            service.with_lock(&lock, |_| ready(())).await?;
            released.increment();
        }
    });
}

async fn locks(sample: &Sample) -> Outcome<Duration> {
    let holders = hold(&sample.service, &sample.paths).await?;
    let mut workers = Tasks::default();
    for worker in 0..LOCK_WORKERS {
        spawn_contender(&mut workers, &sample.service, format!("/workers/{worker}"));
    }
    workers.reach(4 * LOCK_WORKERS).await?;
    let time = cpu_time(workers.reach(workers.count() + sample.operations)).await?;
    // Fails if a lock was lost in the meantime.
    holders.reach(0).await?;
    workers.cancel().await;
    holders.cancel().await;
    Ok(time)
}

async fn lock_waiters(sample: &Sample) -> Outcome<Duration> {
    let Sample { service, paths, operations } = sample;
    let lock = "/queue".parse()?;
    let gate = hold(service, &["/queue".to_owned()]).await?;
    let mut waiters = Tasks::default();
    let mut queued = 0;
    for batch in paths.chunks(WINDOW) {
        for _ in batch {
            spawn_contender(&mut waiters, service, "/queue".to_owned());
        }
        queued += batch.len() as u64;
        while service.client().get(&lock, Consistency::Local).await?.1.children <= queued {
            sleep(Duration::from_millis(1)).await;
        }
    }
    // Waiters still look for their predecessors after their znodes exist.
    settle().await?;
    gate.cancel().await;
    waiters.reach(20).await?;
    // Each waiter queues again, so the queue keeps its length.
    let time = cpu_time(waiters.reach(waiters.count() + operations)).await?;
    waiters.cancel().await;
    Ok(time)
}

/// Waits until this process is nearly idle.
async fn settle() -> Outcome {
    while core_share(Duration::from_millis(100)).await? > 0.25 {}
    Ok(())
}

async fn change_waiters(sample: &Sample) -> Outcome<Duration> {
    let Sample { service, paths, operations } = sample;
    let followed = Rc::new(service.follow(&paths[0]).await?);
    followed.get();
    let mut waiters = Tasks::default();
    for _ in paths {
        let followed = Rc::clone(&followed);
        waiters.spawn(async move |waiting| {
            loop {
                let changed = followed.changed();
                waiting.increment();
                changed.await?;
            }
        });
    }
    waiters.reach(paths.len()).await?;
    let changes = async {
        for _ in 0..operations / paths.len() {
            let target = waiters.count() + paths.len();
            service.put(&paths[0], VALUE).await?;
            waiters.reach(target).await?;
        }
        Ok(())
    };
    let with_waiters = cpu_time(changes).await?;
    waiters.cancel().await;
    // The smaller size needs more puts for as many wakeups, which would flatter the ratio.
    let puts_alone = cpu_time(async {
        for _ in 0..operations / paths.len() {
            service.put(&paths[0], VALUE).await?;
        }
        Ok(())
    });
    let time = with_waiters.checked_sub(puts_alone.await?);
    Ok(time.ok_or("the puts alone cost more than with waiters: the machine is too noisy")?)
}

async fn followers(sample: &Sample) -> Outcome<Duration> {
    let service = &sample.service;
    let mut followers = Tasks::default();
    for batch in sample.paths.chunks(WINDOW) {
        let target = followers.count() + batch.len();
        for path in batch {
            let starting = service.follow(path);
            followers.spawn(async move |changes| {
                let followed = starting.await?;
                loop {
                    followed.changed().await?;
                    changes.increment();
                }
            });
        }
        followers.reach(target).await?;
    }
    let targets: Vec<_> = sample.targets().collect();
    let changes = async {
        // No znode is written twice in a batch, so every put is one change.
        for batch in targets.chunks(FOLLOWER_BATCH) {
            let target = followers.count() + batch.len();
            pipeline(batch.iter().map(|path| service.put(path, VALUE))).await?;
            followers.reach(target).await?;
        }
        Ok(())
    };
    let time = cpu_time(changes).await?;
    followers.cancel().await;
    Ok(time)
}

async fn tree(sample: &Sample) -> Outcome<Duration> {
    let followed = sample.service.follow_tree("/items").await?;
    let mut last = followed.get();
    // One put at a time, because a batch of changes would share the cost of copying the map.
    let time = cpu_time(async {
        for path in sample.targets() {
            sample.service.put(path, VALUE).await?;
            last = followed.changed().await?;
        }
        Ok(())
    });
    let time = time.await?;
    black_box(last);
    Ok(time)
}

async fn history(service: &Service, scale: Scale) -> Outcome<Row> {
    // The first and the last tenth are measured in slices, and the median slice counts. That leaves
    // out snapshots, which fall into only one of them.
    let slice = scale.of(HISTORY_PUTS) / (10 * HISTORY_SLICES);
    let sample = Sample::new(service.clone(), scale.of(SIZES[0]), slice).await?;
    let mut times = Vec::new();
    for _ in 0..10 * HISTORY_SLICES {
        times.push(puts(&sample).await?);
    }
    let median = |slices: &mut [Duration]| {
        slices.sort();
        micros_each(slices[slices.len() / 2], slice)
    };
    let base_us = median(&mut times[..HISTORY_SLICES]);
    let scaled_us = median(&mut times[9 * HISTORY_SLICES..]);
    Ok(Row::Growth { base_us, scaled_us })
}

async fn idle_locks(service: &Service, scale: Scale) -> Outcome<Row> {
    // At full scale this covers several lease renewals.
    let period = Duration::from_millis(scale.of(10_000) as u64);
    let sample = Sample::new(service.clone(), scale.of(SIZES[1]), 0).await?;
    sleep(period / 5).await;
    let baseline = core_share(period / 2).await?;
    let holders = hold(service, &sample.paths).await?;
    sleep(period / 5).await;
    let loaded = core_share(period).await?;
    // Fails if a lock was lost in the meantime.
    holders.reach(0).await?;
    Ok(Row::Idle { baseline, loaded })
}

/// Returns the share of one core that this process uses during `period`.
async fn core_share(period: Duration) -> Outcome<f64> {
    let start = Instant::now();
    let used = cpu_time(async {
        sleep(period).await;
        Ok(())
    });
    Ok(used.await?.div_duration_f64(start.elapsed()))
}

pub(crate) const SIZES: [usize; 2] = [1_000, 10_000];
const ROUNDS: usize = 3;
const VALUE: &[u8] = &[7; 64];
const LOCK_WORKERS: usize = 32;
const FOLLOWER_BATCH: usize = 100;
const HISTORY_PUTS: usize = 1_000_000;
const HISTORY_SLICES: usize = 5;
