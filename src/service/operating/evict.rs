//! Takes claims from their holder without letting two jobs overlap (docs/design/operating.md,
//! "Eviction").
//!
//! The evictor reads the TTL with `ReadOp::Lease` outside any session, because a read in a session
//! sees only that session's own leases.
//!
//! A second evictor must not replace a placeholder, because its own wait could end sooner than that
//! of the first. The eviction of a partition also deletes the znode by which the evicted instance
//! belongs to the group, or the group would assign the partitions to that instance again.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::try_join3, stream};

use super::layout::{is_placeholder, placeholder};
use crate::{
    base::{
        id::{LeaseId, Zxid},
        mutant::Mutant,
        op::{Check, CreateMode, Guard, Op, OpError, Txn},
        path::Path,
    },
    client::{Answer, Client, Completion, Error, Session},
    core::request::{Consistency, ReadOp, ReadOutcome},
};

/// A znode to take from its owner, with its czxid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Eviction {
    /// A place in a queue, or a semaphore permit.
    Place(Path, Zxid),
    /// The claim on a partition.
    Partition(Path, Zxid),
    /// The znode by which an instance belongs to a group that shares partitions. No job runs under
    /// it, so it needs no placeholder.
    Membership(Path, Zxid),
}

/// The session that owns the placeholders. Dropping this leaves the session to expire, because
/// closing it would delete the placeholders too early.
struct Placeholders(Session);

/// Asks the member for the TTL that an eviction of the claims of `lease` must wait for. Returns
/// zero if the lease has ended.
pub fn ttl_to_await(client: &Client, lease: LeaseId) -> Completion<Duration> {
    let handle = client.clone();
    client.run_cancellable(async move {
        match handle.read(ReadOp::Lease(lease), Consistency::Linearizable).await {
            Ok(Answer { outcome: ReadOutcome::Lease(stat), .. }) => {
                // After its TTL was shortened so that its jobs move sooner after a crash, a session
                // keeps the deadline of the earlier TTL, so `remaining` can be far above `ttl`. Any
                // other deadline exceeds the TTL by at most a tick, which the margin of `evict`
                // covers. A tenth of the TTL tells the two cases apart.
                let has_later_deadline = stat.remaining > stat.ttl.saturating_add(stat.ttl / 10);
                Ok(if has_later_deadline { stat.remaining } else { stat.ttl })
            }
            Ok(_) => Err(Error::unexpected_read_response()),
            Err(error) if matches!(error.op(), Some(OpError::NoLease { .. })) => Ok(Duration::ZERO),
            Err(error) => Err(error),
        }
    })
}

/// Replaces each znode with a placeholder, and deletes those once every lease of up to `ttl` has
/// run out. Returns the number of znodes that still existed.
///
/// If this fails or is dropped, the placeholders stay until their session expires.
pub fn evict(client: &Client, evictions: Vec<Eviction>, ttl: Duration) -> Completion<usize> {
    // The additional quarter covers the drift of this machine's clock.
    let wait = ttl.saturating_add(ttl / 4);
    let handle = client.clone();
    client.run_cancellable(async move {
        // If this process dies, the session must still outlast the holders' leases, so its TTL is
        // twice the wait.
        let placeholders = Placeholders(handle.open_session(wait.saturating_mul(2)).await?);
        let session = placeholders.0.clone();

        let steps = stream::iter(evictions).map(|eviction| replace(session.clone(), eviction));
        let replaced = steps
            .buffered(IN_FLIGHT_MAX)
            .try_fold(0, |sum: usize, existed| async move { Ok(sum + usize::from(existed)) })
            .await?;

        if replaced > 0 && !Mutant::EvictsAtOnce.active() {
            handle.sleep(wait).await;
        }

        // If the session has ended, its placeholders may have been deleted too early.
        if let Some(lost) = session.cell().over_error() {
            return Err(lost);
        }
        session.close().await?;
        Ok(replaced)
    })
}

/// Replaces one znode with its placeholder. Returns whether the znode still existed.
async fn replace(session: Session, eviction: Eviction) -> Result<bool, Error> {
    let result = match eviction.txn(&session).await {
        Ok(Some(txn)) => session.txn(txn).await.map(|_| true),
        Ok(None) => Ok(false),
        Err(error) => Err(error),
    };
    match result {
        // The claim has been released, and another znode may have taken its path.
        Err(error) if error.is_no_node() || error.failed_guard().is_some() => Ok(false),
        result => result,
    }
}

impl Eviction {
    /// Builds the transaction that evicts this znode.
    ///
    /// Returns `None` if the znode is itself a placeholder, which may have to stay for longer than
    /// this eviction waits.
    async fn txn(&self, session: &Session) -> Result<Option<Txn>, Error> {
        let (Self::Place(path, czxid)
        | Self::Partition(path, czxid)
        | Self::Membership(path, czxid)) = self;
        let parent = path.parent().unwrap_or_else(Path::root);
        let reads = try_join3(
            session.get(path, Consistency::Linearizable),
            session.get_acl(path, Consistency::Linearizable),
            session.get_acl(&parent, Consistency::Linearizable),
        );
        let ((data, stat), (own_acl, _), (parent_acl, _)) = reads.await?;
        if is_placeholder(path, &stat) {
            return Ok(None);
        }

        // The placeholder inherits the parent's ACL, which must not disclose the claim's data.
        let data = if own_acl == parent_acl { data } else { Bytes::new() };
        let delete = Op::Delete { path: path.clone(), version: None };
        let txn = match self {
            // The placeholder is created first. A waiter may act between two events of one
            // transaction, and must not find the place empty.
            Self::Place(..) => {
                let placeholder_path = parent.join(&placeholder(path.name()))?;
                Txn::all([create_ephemeral(placeholder_path, data), delete])
            }
            // The next owner creates a fixed name, so the placeholder must take that name to keep
            // it out. The second write raises its version, which tells it from a claim.
            Self::Partition(..) => {
                let create = create_ephemeral(path.clone(), data.clone());
                let mark = Op::Set { path: path.clone(), data, version: None };
                Txn::all([delete, create, mark])
            }
            Self::Membership(..) => Txn::all([delete]),
        };
        Ok(Some(txn.guard(Guard { path: path.clone(), check: Check::Czxid(*czxid) })))
    }
}

impl Drop for Placeholders {
    fn drop(&mut self) {
        // After a success, `evict` has closed the session. Otherwise `leave` stops its keep-alives,
        // so that it expires.
        if !self.0.cell().is_lost() {
            self.0.clone().leave();
        }
    }
}

fn create_ephemeral(path: Path, data: Bytes) -> Op {
    Op::Create { path: path.into(), data, mode: CreateMode::Ephemeral, acl: None }
}

/// The most znodes that are replaced at a time. It is far below the limits on a session's requests.
const IN_FLIGHT_MAX: usize = 32;
