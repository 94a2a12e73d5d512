//! Hosts in virtual time on a correct loop, which a test then breaks.
//!
//! A test breaks the transport by replacing `route`, or the timing through `sleep` and `pass`.
//! Messages are delivered at once. Hosts are identified by their index.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate::{
    Host,
    client::Clock,
    driver::{Health, Probes},
    store::MemoryStore,
};
use testkit::log::LogCapture;

use super::{Packet, Route, TICK, config, index};

pub(super) struct Hosts {
    pub(super) hosts: Vec<Host>,
    /// The transport, which may change or drop each message. `Some` delivers all of them unchanged.
    pub(super) route: Route,
    pub(super) log: LogCapture,
    pub(super) clock: Clock,
    /// The virtual time, which `clock` reads.
    micros: Arc<AtomicU64>,
    probes: Vec<Probes>,
}

impl Hosts {
    pub(super) fn new(count: usize) -> Self {
        let log = LogCapture::default();
        let micros = Arc::<AtomicU64>::default();
        let read = Arc::clone(&micros);
        let clock = Clock::new(move || Duration::from_micros(read.load(Relaxed)));
        let mut hosts = Vec::new();
        for index in 0..count {
            let config = config(index, count).logger(log.logger()).build().unwrap();
            let builder = Host::builder(config).simulated(clock.clone(), entropy(index));
            hosts.push(builder.open(MemoryStore::new()).unwrap());
        }
        hosts[0].found();
        let probes = hosts.iter().map(Host::probes).collect();
        Self { hosts, route: Some, log, clock, micros, probes }
    }

    pub(super) fn are_ready(&self) -> bool {
        self.probes.iter().all(|probes| probes.health().ready.is_ok())
    }

    pub(super) fn health(&self, index: usize) -> Health {
        self.probes[index].health()
    }

    /// Lets `time` pass without a turn.
    pub(super) fn sleep(&self, time: Duration) {
        self.micros.fetch_add(u64::try_from(time.as_micros()).unwrap(), Relaxed);
    }

    /// Lets `time` pass, and turns each host once.
    pub(super) fn pass(&mut self, time: Duration) {
        self.sleep(time);
        for sender in 0..self.hosts.len() {
            let host = &mut self.hosts[sender];
            let from = host.id();
            for message in host.turn(host.now()).messages {
                let packet = Packet { from, to: message.to, bytes: message.bytes };
                if let Some(Packet { from, to, bytes }) = (self.route)(packet) {
                    self.hosts[index(to)].inbox().deliver(from, bytes);
                }
            }
        }
    }

    /// Turns the hosts twice per tick until `is_done`, for at most two virtual minutes.
    pub(super) fn run_until(&mut self, mut is_done: impl FnMut(&Self) -> bool) {
        let deadline = self.clock.now() + Duration::from_secs(120);
        while !is_done(self) {
            assert!(self.clock.now() < deadline, "timed out:\n{}", self.log.text());
            self.pass(TICK / 2);
        }
    }
}

/// Returns a source of bytes that no other `index` repeats.
pub(super) fn entropy(index: usize) -> impl FnMut() -> [u8; 16] + Send + 'static {
    let mut count = (index as u128) << 32;
    move || {
        count += 1;
        count.to_le_bytes()
    }
}
