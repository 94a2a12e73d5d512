//! The attempts of a transaction or an update (docs/design/recipes.md, "Updates and transactions").
//!
//! An attempt reads, and then writes under guards on what it has read. A *conflict* is an attempt
//! whose guard has failed, because another write came between. This file decides when the next
//! attempt may begin, so that every caller makes progress. Safety rests on the guards alone.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use sha2::{Digest as _, Sha256};

use super::{
    inner::Inner,
    priority::{self, BusyQueues, Scope},
    update_queue::QueuedUpdate,
    writer::Writer,
};
use crate::{
    base::{
        collections::CollectOrdered,
        op::{Op, OpError, Page, Txn},
        path::Path,
        time::doubled,
    },
    client::{Client, Completion, Error, Written},
};

/// The state of one call between its attempts.
pub(super) struct Attempts {
    writer: Writer,
    service: Arc<Inner>,
    /// The call's place among those that contend for the same subtree.
    queued: Option<QueuedUpdate>,
    /// Whether the call must acquire the lock of that subtree before each attempt. It must after
    /// repeated conflicts, or if others wait for that lock.
    needs_cluster_lock: bool,
    /// The root of the smallest subtree that has all contested znodes.
    contested: Option<Path>,
    /// The parents of those znodes.
    scope: Scope,
    conflicts: u32,
    /// The conflicts since the call has entered its queue.
    conflicts_in_queue: u32,
    /// Whether the last attempt has ended with a wait for another call, so that this one need not.
    has_yielded: bool,
    started_at: Duration,
    /// The time that the last attempt has taken. The calls that wait behind this one use it to
    /// judge whether this call has overrun, and then stop waiting for it.
    duration: Duration,
    /// The total time of the conflicts and their delays, without the waits for a turn.
    time_lost: Duration,
    /// This read is made beside those of the attempt, so that it adds no round trip.
    busy_queues: Option<Completion<Page>>,
}

impl Attempts {
    /// Starts a call. One that knows its only `path` in advance takes turns from the start.
    pub(super) fn new(writer: Writer, path: Option<&Path>) -> Result<Self, Error> {
        let service = writer.service()?;
        Ok(Self {
            queued: path.map(|path| QueuedUpdate::new(&service, path)),
            writer,
            service,
            needs_cluster_lock: false,
            contested: None,
            scope: Scope::default(),
            conflicts: 0,
            conflicts_in_queue: 0,
            has_yielded: false,
            started_at: Duration::ZERO,
            duration: Duration::ZERO,
            time_lost: Duration::ZERO,
            busy_queues: None,
        })
    }

    pub(super) fn service(&self) -> &Arc<Inner> {
        &self.service
    }

    /// Waits for the turn of the next attempt.
    pub(super) async fn begin(&mut self) -> Result<(), Error> {
        if let Some(queued) = &mut self.queued {
            queued.wait().await;
            if self.needs_cluster_lock {
                queued.wait_in_cluster(self.duration).await?;
            }
        }
        self.started_at = self.service.client.now();
        self.busy_queues = Some(BusyQueues::read(&self.service.client));
        Ok(())
    }

    /// Makes the write of an attempt. Returns `false` if it was not applied, and the call needs
    /// another attempt.
    pub(super) async fn commit(&mut self, txn: Txn) -> Result<bool, Error> {
        if !self.may_write(&txn).await {
            return Ok(false);
        }
        let written = self.writer.txn(txn).await;
        self.is_applied(written).await
    }

    /// Returns whether it is this attempt's turn to write `txn`. Otherwise the attempt has ended.
    pub(super) async fn may_write(&mut self, txn: &Txn) -> bool {
        let read = self.busy_queues.take().expect("the attempt has begun");
        let busy = BusyQueues::new(read.await);
        // Writing now would pass the services that wait in the cluster.
        if !self.needs_cluster_lock && self.queued.as_ref().is_some_and(|own| own.is_behind(&busy))
        {
            self.needs_cluster_lock = true;
            return false;
        }
        if !mem::take(&mut self.has_yielded) && self.yield_to_others(txn, &busy).await {
            self.has_yielded = true;
            return false;
        }
        // A call that keeps losing asks for priority on all that it reads.
        if self.conflicts + 1 >= CONFLICTS_BEFORE_WIDENING {
            let checks = txn
                .ops()
                .filter_map(|op| if let Op::Check(guard) = op { Some(guard) } else { None });
            for guard in txn.guards().iter().chain(checks) {
                self.contest(&guard.path);
            }
        }
        true
    }

    /// Takes the result of an attempt's write. Returns `false` if the call needs another attempt.
    pub(super) async fn is_applied(
        &mut self,
        write: Result<Written, Error>,
    ) -> Result<bool, Error> {
        let Err(error) = write else { return Ok(true) };
        let Some(path) = conflict(&error) else { return Err(error) };
        self.record_conflict(path.clone()).await.map(|()| false)
    }

    /// Counts a conflict at `path`, and waits for a while. Fails if the call must give up.
    pub(super) async fn record_conflict(&mut self, path: Path) -> Result<(), Error> {
        self.contest(&path);
        let client = &self.service.client;
        self.conflicts += 1;
        self.duration = client.now().saturating_sub(self.started_at);
        self.time_lost += self.duration;

        // The lock of a larger subtree delays more writers, and most calls succeed without it.
        let is_wide = self.conflicts >= CONFLICTS_BEFORE_WIDENING;
        let root = self.contested.as_ref().filter(|_root| is_wide).unwrap_or(&path);
        let is_new_queue = self.queued.as_ref().is_none_or(|queued| queued.root() != root);
        if is_new_queue {
            self.queued = Some(QueuedUpdate::new(&self.service, root));
            self.conflicts_in_queue = 0;
        } else {
            self.conflicts_in_queue += 1;
        }
        if let Some(queued) = self.queued.as_mut().filter(|queued| *queued.root() != path) {
            queued.scope.clone_from(&self.scope);
        }
        self.needs_cluster_lock |= is_wide || self.conflicts_in_queue >= CONFLICTS_BEFORE_QUEUEING;

        // After the first few attempts, the later calls of this service no longer wait, so that
        // this call cannot hold them up until its timeout. Each queue gets those attempts, and the
        // depth of the paths bounds their number.
        if self.conflicts_in_queue < CONFLICTS_MIN {
            self.extend();
        } else if self.time_lost >= client.call_timeout() {
            return Err(Error::Contended { path, attempts: self.conflicts });
        }
        // The queue separates the calls that take turns, and a delay would hold all of them up.
        if is_new_queue {
            return Ok(());
        }
        let backoff = backoff(client, self.conflicts_in_queue);
        self.time_lost += backoff;
        client.sleep(backoff).await;
        Ok(())
    }

    /// Makes the later calls of this service wait for one more attempt.
    fn extend(&self) {
        if let Some(queued) = &self.queued {
            queued.extend(self.duration);
        }
    }

    fn contest(&mut self, path: &Path) {
        self.contested = Some(common_root(self.contested.take().unwrap_or(path.clone()), path));
        self.scope.add(path);
    }

    /// Waits for a call that has priority where `txn` writes. Returns whether there was one.
    async fn yield_to_others(&self, txn: &Txn, busy: &BusyQueues) -> bool {
        let written = txn.ops().filter_map(|op| match op {
            Op::Put { path, .. } | Op::DeleteIfPresent { path } => Some(path),
            _ => None,
        });
        let touched: BTreeSet<&str> = written.flat_map(Path::upward).collect_set();
        let own = self.queued.as_ref().map(QueuedUpdate::root);
        let is_rival = |root: &&&str| match own {
            // A call with priority yields only to those above it, so no two wait for each other.
            Some(own) if self.needs_cluster_lock => {
                own.upward().skip(1).any(|above| above == **root)
            }
            own => own.is_none_or(|own| own.as_str() != **root),
        };
        let rivals: Vec<&str> = touched.iter().filter(is_rival).copied().collect();
        for root in rivals {
            if priority::yield_at(&self.service, root, busy, &touched, || self.extend()).await {
                return true;
            }
        }
        false
    }
}

/// Returns the path of the guard that has refused a write, if another attempt may succeed.
pub(super) fn conflict(error: &Error) -> Option<&Path> {
    match error.op_cause()? {
        // A fence is a guard too, but its failure is final.
        _ if matches!(error, Error::TermLost { .. }) => None,
        OpError::GuardFailed { path, .. } => Some(path),
        _ => None,
    }
}

/// Returns the deepest path at or above both.
fn common_root(mut root: Path, other: &Path) -> Path {
    while !other.upward().any(|ancestor| ancestor == root.as_str()) {
        let Some(parent) = root.parent() else { break };
        root = parent;
    }
    root
}

/// Returns a random delay, which separates writers that do not take turns.
fn backoff(client: &Client, conflicts: u32) -> Duration {
    let longest = BACKOFF_MAX.min(doubled(BACKOFF_MIN, conflicts - 1));
    // Derived from the clock with a portable hash, so that a simulation is reproducible on every
    // target.
    let hash = Sha256::new()
        .chain_update(client.now().as_nanos().to_le_bytes())
        .chain_update(client.next_id().to_le_bytes())
        .finalize();
    // A fraction of `longest`, in steps of 1/1024.
    let jitter = u16::from_le_bytes([hash[0], hash[1]]) % 1024;
    longest * u32::from(jitter) / 1024
}

/// The number of conflicts after which a call asks other services to wait for it.
const CONFLICTS_BEFORE_QUEUEING: u32 = 2;
/// The number of conflicts after which that request covers all that the call reads.
const CONFLICTS_BEFORE_WIDENING: u32 = 3;
/// The fewest conflicts before a call gives up. Even when it is a call's turn, it can lose to
/// attempts that others had begun earlier.
const CONFLICTS_MIN: u32 = 5;
/// The longest delay after the first conflict. It doubles with each further one, up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
