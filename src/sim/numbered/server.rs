//! A simulated server: its storage, and the process that turns its host and runs its disk jobs.

use std::{mem, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Environment, TIMER_RESOLUTION, has_work};
use crate::{
    config::{Config, Limits},
    driver::{Host, Probes, Storage},
    id::NodeId,
    node::{Message, Status},
    sim::Rng,
    store::MemoryStore,
    wal::{Keep, MemoryFs, Wal, WalOptions},
};

pub(super) struct Server {
    pub(super) number: NodeId,
    store: MemoryStore,
    files: MemoryFs,
    process: Option<Process>,
}

struct Process {
    host: Host,
    probes: Probes,
    due: Duration,
    /// The jobs that the host has spawned since its last turn.
    spawned: Arc<Mutex<Vec<Job>>>,
    /// The earlier ones, each with the time at which it takes effect.
    jobs: Vec<(Duration, Job)>,
}

type Job = Box<dyn FnOnce() + Send>;

impl Server {
    pub(super) fn new(number: NodeId) -> Self {
        Self { number, store: MemoryStore::new(), files: MemoryFs::new(), process: None }
    }

    /// Starts the process, with the configuration of the environment.
    pub(super) fn start(
        &mut self,
        environment: &Environment,
        backup: Option<Vec<Bytes>>,
    ) -> Result<(), String> {
        let cluster = environment.cluster;
        let layout = &environment.layout;
        let founders = (1..=layout.founders).filter_map(NodeId::new);
        let is_founder = self.number.as_u64() <= layout.founders;
        let config = match backup {
            Some(backup) => Config::restoring(cluster, self.number, founders, backup),
            None if is_founder => Config::founding(cluster, self.number, founders),
            None => Config::joining(cluster, self.number),
        };
        let listed = if is_founder { &layout.listed_by_founders } else { &layout.listed_by_others };
        let config = config
            .configured_members(listed.clone().filter_map(NodeId::new))
            .found_at_once(layout.found_at_once)
            .never_found(layout.never_found);
        let limits = Limits {
            snapshot_log_bytes: 16 << 10,
            log_tail_bytes_max: 4 << 10,
            ..Limits::default()
        };
        let config =
            config.limits(limits).frame_bytes_max(environment.conditions.message_bytes_max);
        let spawned = Arc::new(Mutex::new(Vec::new()));
        let queue = Arc::clone(&spawned);
        let host = Host::builder(config.build().map_err(|error| error.to_string())?)
            .self_healing()
            .disk_jobs(move |job| queue.lock().push(job))
            .simulated(environment.clock(), environment.entropy())
            .open(self.storage(environment)?)
            .map_err(|error| format!("server {} does not start: {error}", self.number))?;
        let probes = host.probes();
        self.process =
            Some(Process { host, probes, due: Duration::ZERO, spawned, jobs: Vec::new() });
        Ok(())
    }

    /// Drops the host with its outstanding writes, and cuts the power.
    pub(super) fn crash(&mut self) {
        let Some(Process { host, spawned, jobs, .. }) = self.process.take() else { return };
        let closed = host.close();
        let spawned = mem::take(&mut *spawned.lock());
        jobs.into_iter().map(|(_, job)| job).chain(spawned).for_each(|job| job());
        assert!(closed.is_done(), "the storage is closed once all jobs have run");
        self.files.crash(Keep::Nothing);
    }

    pub(super) fn lose_disk(&mut self) {
        self.crash();
        *self = Self::new(self.number);
    }

    /// Runs the jobs and turns that are due, and returns the messages to send.
    pub(super) fn turn(
        &mut self,
        environment: &Environment,
        rng: &mut Rng,
    ) -> Result<Vec<Message>, String> {
        let mut messages = Vec::new();
        let Some(process) = &mut self.process else { return Ok(messages) };
        let now = process.host.now();
        while let Some(position) = process.jobs.iter().position(|(at, _)| *at <= now.mono) {
            process.jobs.remove(position).1();
        }
        for _ in 0..TURNS_MAX {
            if now.mono < process.due && !has_work(process.host.woken()) {
                return Ok(messages);
            }
            let turn = process.host.turn(now);
            if let Some(ended) = turn.ended {
                return Err(format!("server {} has ended: {ended}", self.number));
            }
            messages.extend(turn.messages);
            process.due = now.mono + turn.timeout.max(TIMER_RESOLUTION);
            let latency = environment.conditions.commit_latency;
            for job in process.spawned.lock().drain(..) {
                process.jobs.push((now.mono + rng.between(latency / 2, latency), job));
            }
        }
        Err(format!("the loop of server {} spins", self.number))
    }

    /// Returns the time of its next activity.
    pub(super) fn next_at(&self) -> Option<Duration> {
        let process = self.process.as_ref()?;
        Some(process.jobs.iter().map(|(at, _)| *at).fold(process.due, Duration::min))
    }

    pub(super) fn host(&self) -> Option<&Host> {
        self.process.as_ref().map(|process| &process.host)
    }

    pub(super) fn probes(&self) -> Option<&Probes> {
        self.process.as_ref().map(|process| &process.probes)
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.host().map(|host| host.node().status())
    }

    fn storage(&self, environment: &Environment) -> Result<Storage, String> {
        if !environment.conditions.uses_files {
            return Ok(self.store.clone().into());
        }
        let mut draw = environment.entropy();
        let entropy = [draw(), draw()].as_flattened().try_into().ok();
        let options = WalOptions { entropy, segment_bytes: 16 << 10, ..WalOptions::default() };
        let files = Arc::new(self.files.clone());
        let opened =
            Wal::open_with(files, Path::new("/data"), environment.cluster, self.number, options);
        opened.map(Storage::from).map_err(|error| format!("server {}: {error}", self.number))
    }
}

/// The number of turns at one instant from which a host counts as spinning.
const TURNS_MAX: usize = 1_000;
