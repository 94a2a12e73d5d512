//! A `ClientHost` in the process of a simulated machine. Its messages are datagrams, and some of
//! them arrive once more after their server has restarted.
//!
//! Those replays check that a restarted server does not take the messages of an old connection for
//! those of a new one.

use std::{collections::BTreeMap, fmt, time::Duration};

use bytes::Bytes;

use crate::{
    base::id::NodeId,
    client::Client,
    core::remote::Link,
    driver::ClientHost,
    sim::{
        Cluster, Rng,
        machine::Machine,
        packet::{Payload, Route},
        process::is_woken,
    },
};

/// The loop of a `ClientHost`, as an application would run it.
pub(in crate::sim) struct Worker {
    host: ClientHost,
    client: Client,
    rng: Rng,
    /// The time of its next turn.
    turns_at: Duration,
    /// The messages to replay, by the machine of their server.
    copies: BTreeMap<NodeId, Copies>,
}

/// The first messages to one server. The first messages of an old connection are those that the
/// server is most likely to mistake for a part of a new connection.
#[derive(Default)]
struct Copies {
    /// The start count of the server's process.
    life: u64,
    /// The first messages to that process.
    current: Vec<Bytes>,
    /// The first messages to the previous process.
    old: Vec<Bytes>,
}

impl Worker {
    pub(super) fn new(
        machine: &Machine,
        servers: Vec<NodeId>,
        mut rng: Rng,
        now: Duration,
    ) -> Self {
        let config = &machine.config;
        let bytes_max = config.frame_bytes_max.unwrap_or(usize::MAX);
        let host = ClientHost::new(config.cluster(), servers, bytes_max);
        let mut entropy = Rng::new(rng.next());
        let host = host.expect("a cluster has a server, and a valid limit");
        let host = host.simulated(machine.clock.handle(), move || entropy.bytes());
        Self { client: host.client(), host, rng, turns_at: now, copies: BTreeMap::new() }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the server that the worker currently uses.
    pub(super) fn server(&self) -> Option<NodeId> {
        self.host.member()
    }

    pub(super) fn is_uploading(&self) -> bool {
        self.host.is_uploading()
    }

    pub(super) fn link(&self) -> &Link {
        self.host.link()
    }

    pub(super) fn next_at(&self) -> Duration {
        self.turns_at
    }

    pub(in crate::sim) fn deliver(&mut self, now: Duration, server: NodeId, bytes: Bytes) {
        self.host.inbox().deliver(server, bytes);
        self.wake(now);
    }

    /// Brings the next turn forward, if the host has input or calls to process.
    pub(super) fn wake(&mut self, now: Duration) {
        if is_woken(self.host.woken()) {
            self.turns_at = self.turns_at.min(now + HOP);
        }
    }

    /// Runs a turn on machine `at`, if one is due. Returns whether it did.
    pub(super) fn run(&mut self, cluster: &mut Cluster, at: usize) -> Result<bool, String> {
        let now = cluster.now;
        if self.turns_at > now {
            return Ok(false);
        }
        let machine = &cluster.machines[at];
        let own = machine.id;
        let bytes_max = machine.config.frame_bytes_max.unwrap_or(usize::MAX);
        let shown = machine.clock.show(now);
        let turn = self.host.turn(shown);
        self.turns_at = machine.clock.when(shown.mono + turn.timeout).max(now + HOP);
        // The turn may have left work for another one.
        self.wake(now);
        for message in turn.messages {
            let Some(server) = cluster.machine(message.to) else {
                return Err(format!("{message:?} is not addressed to a server"));
            };
            if message.bytes.len() > bytes_max {
                return Err(format!("{message:?} exceeds the transport's limit"));
            }
            let copies = self.copies.entry(server.id).or_default();
            let old = copies.exchange(server.lives, &message.bytes, &mut self.rng);
            for bytes in old.into_iter().chain([message.bytes]) {
                let payload = Payload::FromWorker(bytes);
                cluster.network.send(now, (own, message.to), Route::Datagram, payload);
            }
        }
        self.host.check_invariants()?;
        Ok(true)
    }
}

impl Copies {
    /// Records a message to the server's process with the start count `life`. Returns the messages
    /// to the previous process that must be replayed just before this one, which is usually none.
    fn exchange(&mut self, life: u64, message: &Bytes, rng: &mut Rng) -> Vec<Bytes> {
        if self.life != life {
            self.life = life;
            self.old = std::mem::take(&mut self.current);
        }
        if self.current.len() == COPIES_MAX {
            return Vec::new();
        }
        self.current.push(message.clone());
        if self.old.is_empty() || !rng.chance(REPLAY_PPM) {
            return Vec::new();
        }
        self.old.clone()
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("server", &self.server()).finish_non_exhaustive()
    }
}

/// Returns the name that the transport has for the worker on the machine at `position`. The name is
/// large and even, so no member has it: the id of a member is either a small number, or a hash
/// whose lowest bit is set.
pub(in crate::sim) fn worker_address(position: usize) -> NodeId {
    NodeId::new((1 << 61) + 2 * position as u64).expect("it has 62 bits and is not 0")
}

/// The shortest time between two turns.
const HOP: Duration = Duration::from_micros(100);
/// The number of messages to each process that are kept for a replay.
const COPIES_MAX: usize = 24;
/// The probability, in parts per million, that the old messages precede one of the first messages
/// to a new process.
const REPLAY_PPM: u32 = 150_000;
