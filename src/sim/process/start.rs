//! The start of a process, for each way in which a machine can run quorate (`Setup`).
//!
//! Every source of randomness of the production code is replaced by one that derives from the
//! machine's seed.

use std::{mem, path::Path, sync::Arc, time::Duration};

use super::{HostLoop, Line, Process, host::Jobs};
use crate::{
    base::config::Config,
    core::node::Restored,
    driver::{Host, HostContext, HostError, Inbox, Storage},
    sim::{
        Application, Rng,
        machine::{DIR, Machine, Setup},
    },
    storage::{
        store::StoreError,
        wal::{Wal, WalError, WalOptions},
    },
};

/// The reason why a process does not start, or why its instance or server has stopped by itself.
#[derive(Debug)]
pub(in crate::sim) struct Failure {
    /// Whether the disk has refused an operation, so that another start may succeed.
    pub(in crate::sim) is_transient: bool,
    pub(in crate::sim) why: String,
}

impl Machine {
    /// Opens the store, and returns a process that runs `application`.
    pub(in crate::sim) fn open(
        &mut self,
        now: Duration,
        application: Box<dyn Application>,
    ) -> Result<Process, Failure> {
        let mut rng = self.boot(now);
        let mut config = self.config.clone();
        // The simulated operator sets this option for one start. It lets a member vote although it
        // has truncated an incomplete write from its log.
        config.accept_cut_tail |= mem::take(&mut self.accepts_cut_tail);
        let line = Line::new(self.disk.clone());
        let is_asked = self.is_asked_to_found(&config);
        let mut host = match self.setup {
            Setup::Host => self.open_host(config, &line, &mut rng)?,
            Setup::HealingHost { uses_store } => {
                // `jump` moves the clock, and `advance` makes the new time visible to handles.
                self.clock.jump(now, CLOCK_ORIGIN);
                self.clock.advance(now);
                self.open_healing_host(config, uses_store, &mut rng)?
            }
            #[cfg(quorate_dev)]
            Setup::Instance(_) => return self.open_instance(now, config, line, application, rng),
            #[cfg(quorate_dev)]
            Setup::Server(_) => return self.open_server(now, line, application, rng),
            Setup::Client => {
                // No host serves this client. The application gets a remote client or a worker
                // instead.
                let context = HostContext::simulated(Inbox::new(), self.clock.handle());
                let client = context.client();
                return Ok(Process::new(client, context.inbox, line, application, rng, now));
            }
        };
        if is_asked {
            host.host.found();
        }
        // Opening the store takes no time, unless the disk is slow.
        let opened = if self.disk.is_slow() { now + self.disk.busy() } else { now };
        let client = host.host.client();
        let mut process = Process::new(client, host.host.inbox(), line, application, rng, opened);
        process.host = Some(host);
        self.openings += 1;
        Ok(process)
    }

    /// Returns whether a process with `config` is asked to found its cluster. That happens at every
    /// start, which is the worst that an operator can do, but only to the first founder.
    pub(super) fn is_asked_to_found(&self, config: &Config) -> bool {
        !self.is_unasked && config.founders.iter().flatten().next() == Some(&config.id())
    }

    /// Opens a plain host, which runs as under a `Driver`.
    fn open_host(&self, config: Config, line: &Line, rng: &mut Rng) -> Result<HostLoop, HostError> {
        let (wal, restored) = self.open_log(&config, rng)?;
        let builder = Host::builder(config);
        let mut secrets = Rng::new(rng.next());
        let host = builder
            .simulated(self.clock.handle(), move || secrets.bytes())
            .transport(line.clone(), Inbox::new())
            .open((wal, restored))?;
        Ok(HostLoop::driven(host, self.disk_thread))
    }

    /// Opens a self-healing host on the application's loop, with a `Store` or with the log.
    fn open_healing_host(
        &self,
        config: Config,
        uses_store: bool,
        rng: &mut Rng,
    ) -> Result<HostLoop, HostError> {
        let storage: Storage =
            if uses_store { self.disk.clone().into() } else { self.open_log(&config, rng)?.into() };
        let mut entropy = Rng::new(rng.next());
        let mut builder = Host::builder(config)
            .self_healing()
            .simulated(self.clock.handle(), move || entropy.bytes());
        let jobs = Jobs::default();
        if self.disk_thread {
            let queue = Arc::clone(&jobs);
            builder = builder.disk_jobs(move |job| queue.lock().push_back(job));
        }
        Ok(HostLoop::manual(builder.open(storage)?, jobs))
    }

    /// Opens the log on the simulated disk, with random bytes that come from the seed.
    pub(super) fn open_log(
        &self,
        config: &Config,
        rng: &mut Rng,
    ) -> Result<(Wal, Restored), WalError> {
        // One draw has 16 bytes, and the rest of the seed stays zero.
        let mut entropy = [0; 32];
        entropy[..16].copy_from_slice(&rng.bytes());
        let options = WalOptions {
            entropy: Some(entropy),
            segment_bytes: self.segment_bytes,
            // As in production, the node reads its log in pieces when it opens.
            stream_entries: true,
            ..WalOptions::default()
        };
        let fs = Arc::new(self.disk.clone());
        Wal::open_on(fs, Path::new(DIR), config.cluster(), config.id(), options)
    }
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Self {
        let is_transient = matches!(
            error,
            HostError::Wal(WalError::Io { .. } | WalError::NoSpace { .. })
                | HostError::Store(StoreError::Commit(_))
        );
        Self { is_transient, why: error.to_string() }
    }
}

/// The first reading of the clock of a healing host. An application's own loop may pass times with
/// any origin, so a large value reveals code that assumes a start at zero.
const CLOCK_ORIGIN: Duration = Duration::from_secs(1_700_000_000);
