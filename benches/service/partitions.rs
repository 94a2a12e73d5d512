//! The time that partitions take to settle after a join, and the number that move.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use quorate::{
    client::Client,
    service::{Service, Term},
};
use tokio::time::{Instant, sleep};

use crate::{Outcome, load::Tasks, scenarios::Scale, table::Row};

/// Distributes the partitions over remote clients of all `members`, and then adds one client.
pub(crate) async fn join(members: &[SocketAddr], scale: Scale) -> Outcome<Row> {
    let partitions = scale.of(PARTITIONS);
    let clients = scale.of(CLIENTS);
    let mut fleet = Fleet { partitions, tasks: Tasks::default(), jobs: Jobs::default() };
    for member in members.iter().cycle().take(clients) {
        fleet.add_client(member)?;
    }
    fleet.settle().await?;

    let starts_before = fleet.jobs.lock().starts;
    let joined = Instant::now();
    fleet.add_client(&members[0])?;
    let settled = fleet.settle().await?;
    let moves = fleet.jobs.lock().starts - starts_before;
    fleet.tasks.cancel().await;
    Ok(Row::Join { time: settled - joined, moves, minimum: partitions / (clients + 1) })
}

struct Fleet {
    partitions: usize,
    tasks: Tasks,
    jobs: Jobs,
}

impl Fleet {
    fn add_client(&mut self, member: &SocketAddr) -> Outcome {
        let service = Service::new(Client::connect([member]).start()?);
        let jobs = self.jobs.clone();
        let client = jobs.lock().running.len();
        jobs.lock().running.push(0);
        let job = move |_: u32, term: Term| async move {
            let _running = RunningJob::start(jobs, client);
            term.stopping().await;
        };
        let count = u32::try_from(self.partitions)?;
        self.tasks.spawn(async move |_| service.partitions("/partitions", count, job).await);
        Ok(())
    }

    /// Waits until all partitions run in even shares and stay there. Returns the time at which the
    /// last job started.
    async fn settle(&self) -> Outcome<Instant> {
        loop {
            sleep(Duration::from_millis(100)).await;
            // Fails if a client has.
            self.tasks.reach(0).await?;
            let Counts { running, last_start, .. } = &*self.jobs.lock();
            let fair = self.partitions / running.len();
            let is_even = running.iter().sum::<usize>() == self.partitions
                && running.iter().all(|share| (fair..=fair + 1).contains(share));
            if let Some(last) = last_start.filter(|it| is_even && it.elapsed() >= QUIET_TIME) {
                return Ok(last);
            }
        }
    }
}

#[derive(Clone, Default)]
struct Jobs(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    /// The number of running jobs of each client.
    running: Vec<usize>,
    starts: usize,
    last_start: Option<Instant>,
}

impl Jobs {
    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("no job has panicked")
    }
}

/// Counts a job until it returns or is dropped.
struct RunningJob {
    jobs: Jobs,
    client: usize,
}

impl RunningJob {
    fn start(jobs: Jobs, client: usize) -> Self {
        let mut counts = jobs.lock();
        counts.running[client] += 1;
        counts.starts += 1;
        counts.last_start = Some(Instant::now());
        drop(counts);
        Self { jobs, client }
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.jobs.lock().running[self.client] -= 1;
    }
}

pub(crate) const PARTITIONS: usize = 10_000;
pub(crate) const CLIENTS: usize = 100;
const QUIET_TIME: Duration = Duration::from_secs(2);
