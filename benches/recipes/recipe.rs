//! The recipes, and one call of each.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use quorate::{Error, Member, Service, service::Ids};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recipe {
    Lock,
    ReadWrite,
    Semaphore { limit: u32 },
    Lead,
    Counter,
    Ids,
    Barrier,
    Partitions,
    Schedule,
}

impl Recipe {
    pub(crate) const ALL: [Self; 11] = [
        Self::Lock,
        Self::ReadWrite,
        Self::Semaphore { limit: LIMITS[0] },
        Self::Semaphore { limit: LIMITS[1] },
        Self::Semaphore { limit: LIMITS[2] },
        Self::Lead,
        Self::Counter,
        Self::Ids,
        Self::Barrier,
        Self::Partitions,
        Self::Schedule,
    ];

    pub(crate) fn name(self) -> String {
        match self {
            Self::Semaphore { limit } => format!("semaphore_{limit}"),
            Self::ReadWrite => "read_write".to_owned(),
            _ => format!("{self:?}").to_lowercase(),
        }
    }

    /// Describes one call.
    pub(crate) fn describe(self) -> String {
        let call = match self {
            Self::Lock => "an empty job under one lock",
            Self::ReadWrite => "an empty job under one read-write lock; every tenth writes",
            Self::Semaphore { limit } => {
                return format!("a job of {:?} under one permit", job(limit));
            }
            Self::Lead => "an empty job as the leader of one election",
            Self::Counter => "an addition to one counter",
            Self::Ids => "an id from a source of its own, with a block size of 1",
            Self::Barrier => "three arrivals at one barrier of three",
            Self::Partitions => "joining a new group, running its partition and leaving",
            Self::Schedule => "a run of 10 ms of one schedule",
        };
        call.to_owned()
    }

    /// Returns the time over which the callers start. Jobs of equal length that start together
    /// would keep ending together.
    pub(crate) fn stagger(self) -> Duration {
        match self {
            Self::Semaphore { limit } => job(limit),
            _ => JOB_MIN,
        }
    }

    /// Returns a number of callers that keeps the recipe busy.
    pub(crate) fn callers(self) -> usize {
        match self {
            Self::Semaphore { limit } => contenders(limit),
            // A call spends most of its time waiting for its group.
            Self::Partitions => 256,
            _ => 48,
        }
    }
}

/// Returns the number of callers of a contended semaphore.
pub(crate) fn contenders(limit: u32) -> usize {
    (limit + (limit / 4).max(4)) as usize
}

/// Returns the duration of a job under one of `limit` permits.
pub(crate) fn job(limit: u32) -> Duration {
    JOB_MIN.max(Duration::from_secs(limit.into()) / JOBS_PER_SECOND_MAX)
}

/// One recipe on the services of all members.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) recipe: Recipe,
    pub(crate) services: Arc<[Service]>,
    calls: Arc<AtomicUsize>,
}

impl Target {
    pub(crate) fn new(recipe: Recipe, members: &[Member]) -> Self {
        let services = members.iter().map(|member| member.service().clone()).collect();
        Self { recipe, services, calls: Arc::default() }
    }

    /// Returns a number that no other call has.
    pub(crate) fn next_number(&self) -> usize {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }

    /// Makes one call on the next member. Returns the time for which it held a permit.
    pub(crate) async fn call(&self) -> Result<Duration, Error> {
        let number = self.next_number();
        let service = &self.services[number % self.services.len()];
        match self.recipe {
            Recipe::Lock => service.with_lock(PATH, async |_| ()).await?,
            Recipe::ReadWrite if number.is_multiple_of(10) => {
                service.write_lock(PATH).run(async |_| ()).await?;
            }
            Recipe::ReadWrite => service.read_lock(PATH).run(async |_| ()).await?,
            Recipe::Semaphore { limit } => {
                return service.semaphore(PATH, limit).run(|_| hold_permit(limit)).await;
            }
            Recipe::Lead => service.lead(PATH, |_| async {}).await?,
            Recipe::Counter => drop(service.counter(PATH).add(1).await?),
            Recipe::Ids => drop(Ids::next(&service.ids(PATH, 1)).await?),
            Recipe::Barrier => {
                let arrive = |member: usize| self.services[member].barrier(PATH, 3);
                tokio::try_join!(arrive(0), arrive(1), arrive(2))?;
            }
            Recipe::Partitions => {
                service.partitions(format!("{PATH}/{number}"), 1, |_, _| async {}).await?;
            }
            Recipe::Schedule => unreachable!("a schedule makes its own calls"),
        }
        Ok(Duration::ZERO)
    }
}

async fn hold_permit(limit: u32) -> Duration {
    let start = Instant::now();
    tokio::time::sleep(job(limit)).await;
    start.elapsed()
}

pub(crate) const LIMITS: [u32; 3] = [8, 96, 1_000];
const JOB_MIN: Duration = Duration::from_millis(50);
/// A semaphore with many permits has longer jobs, or its row would measure the processors.
const JOBS_PER_SECOND_MAX: u32 = 2_000;
const PATH: &str = "/bench";
