//! Writes from the servers and from the worker, and the check that none is lost or repeated.
//!
//! There are two kinds. Creations without a session go through a random server or the worker, and
//! `check` looks for them in the tree. The worker's puts through its `Service` are only counted, to
//! show that it is still served.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;

use crate::{
    base::{
        op::{CreateMode, Filter, Op, Txn},
        path::Path,
    },
    client::{Client, Completion, Written},
    core::namespace::{Contents, View},
    service::Service,
    sim::{Rng, machine::Machine},
};

/// A write every `WRITE_INTERVAL`. Each creates a sequential znode with unique data, so a repeated
/// write shows as a second znode.
pub(super) struct Workload {
    worker: Client,
    service: Service,
    pub(super) is_paused: bool,
    next_at: Duration,
    /// The number of creations so far, which is the data of the latest.
    writes: u64,
    /// The writes without a session that are in flight, each with its unique data.
    pending: Vec<(Bytes, Completion<Written>)>,
    /// The data of the creations that have succeeded.
    acknowledged: BTreeSet<Bytes>,
    /// The worker's write through its session, and the number of those that have succeeded.
    put: Option<Completion<()>>,
    /// The number of successful writes of the worker's session.
    pub(super) puts: u64,
}

impl Workload {
    pub(super) fn new(worker: Client) -> Self {
        Self {
            service: Service::new(worker.clone()),
            worker,
            is_paused: false,
            next_at: Duration::ZERO,
            writes: 0,
            pending: Vec::new(),
            acknowledged: BTreeSet::new(),
            put: None,
            puts: 0,
        }
    }

    /// Collects results, and starts the writes that are due.
    pub(super) fn poll(&mut self, servers: &[Machine], rng: &mut Rng, now: Duration) {
        self.pending.retain_mut(|(data, write)| {
            let Some(result) = write.try_take() else { return true };
            self.acknowledged.extend(result.ok().map(|_| data.clone()));
            false
        });
        if let Some(result) = self.put.as_mut().and_then(Completion::try_take) {
            self.puts += u64::from(result.is_ok());
            self.put = None;
        }
        if self.is_paused || now < self.next_at {
            return;
        }
        self.next_at = now + WRITE_INTERVAL;
        let bytes = rng.below(PUT_BYTES_MAX) as usize;
        self.put.get_or_insert_with(|| self.service.put("/worker", vec![7; bytes]));
        // Half of the indexes are beyond the servers, so the worker makes half of the writes. It
        // also makes those of a server that is down.
        let host =
            servers.get(rng.below(2 * servers.len() as u64) as usize).and_then(Machine::host);
        let client = host.map_or_else(|| self.worker.clone(), |host| host.client());
        self.writes += 1;
        let data = Bytes::from(self.writes.to_string());
        let path = Path::sequential_prefix(PREFIX).expect("a valid prefix");
        let mode = CreateMode::PersistentSequential;
        let create = Op::Create { path, data: data.clone(), mode, acl: None };
        self.pending.push((data, client.txn(Txn::new(create))));
    }

    /// Returns whether no creation is in flight. The put does not matter, as `check` ignores it.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Fails if `view` lacks an acknowledged write, or has any write twice.
    pub(super) fn check(&self, view: View) -> Result<(), String> {
        let mut found = BTreeSet::new();
        let znodes = Contents::new(view, &Filter::Subtree(Path::root()));
        for (_, znode) in znodes.filter(|(path, _)| path.as_str().starts_with(PREFIX)) {
            let data = znode.data;
            if !found.insert(data.clone()) {
                return Err(format!("write {data:?} was applied twice"));
            }
        }
        let lost = self.acknowledged.difference(&found).next();
        lost.map_or(Ok(()), |data| Err(format!("the acknowledged write {data:?} is lost")))
    }
}

const PREFIX: &str = "/write-";
const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// The largest put of the worker. It exceeds the limits of 256 and 1,200 bytes that some runs set
/// on a message, so that those runs must split it.
const PUT_BYTES_MAX: u64 = 3_000;
