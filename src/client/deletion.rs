//! Deletions that may take several transactions.
//!
//! The cluster limits the number of znodes that one transaction deletes. A deletion first tries a
//! single, atomic transaction, and continues in smaller *steps* if that is refused as too large.
//! The caller supplies `submit`, so the same code serves a client, a session, a service and a term.

use crate::{
    base::{
        id::Zxid,
        op::{ChildRange, LimitName, Op, OpError, Outcome, Txn},
        path::Path,
    },
    client::{Completion, Error, Written},
};

/// The result of a deletion that may take several transactions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Deletion {
    /// The number of deleted znodes.
    pub nodes: u64,
    /// The number of transactions that deleted them. With more than one, the deletion was not
    /// atomic.
    pub steps: u64,
    /// The cluster's zxid after the last transaction, or 0 if there was nothing to delete.
    pub zxid: Zxid,
}

impl Deletion {
    /// Deletes a range up to its limit, in one transaction if it fits. The first transaction is
    /// submitted before this returns, so that it is ordered with the caller's other writes.
    pub(crate) fn of_range<S: Fn(Txn) -> Completion<Written> + Send + Sync>(
        range: ChildRange,
        submit: S,
    ) -> impl Future<Output = Result<Self, Error>> + Send {
        let first = submit(Op::DeleteRange(range.clone()).into());
        async move {
            let mut deletion = Self::default();
            let has_more = match first.await {
                Err(error) if is_too_large(&error) => true,
                written => deletion.add(&written?),
            };
            if has_more {
                deletion.finish_range(range, &submit).await?;
            }
            Ok(deletion)
        }
    }

    /// Like [`of_range`](Self::of_range), for a znode and its descendants.
    pub(crate) fn of_tree<S: Fn(Txn) -> Completion<Written> + Send + Sync>(
        path: Path,
        submit: S,
    ) -> impl Future<Output = Result<Self, Error>> + Send {
        let whole = Txn::new(Op::DeleteTree { path: path.clone() });
        // Submitted outside the future, so that it is ordered with the caller's other writes.
        let mut attempt = submit(whole.clone());
        async move {
            let mut deletion = Self::default();
            loop {
                match attempt.await {
                    // Delete the descendants in steps. The next attempt then deletes the znode
                    // itself, with any children that were created meanwhile.
                    Err(error) if is_too_large(&error) => {
                        deletion.finish_range(ChildRange::of(path.clone()), &submit).await?;
                    }
                    // A subtree that does not exist counts as deleted.
                    Err(error) if error.is_no_node() => return Ok(deletion),
                    written => {
                        deletion.add(&written?);
                        return Ok(deletion);
                    }
                }
                attempt = submit(whole.clone());
            }
        }
    }

    /// Deletes `range` step by step, until it is empty or its limit is reached.
    async fn finish_range(
        &mut self,
        range: ChildRange,
        submit: &impl Fn(Txn) -> Completion<Written>,
    ) -> Result<(), Error> {
        let total = range.limit.map_or(u64::MAX, u64::from);
        while self.nodes < total {
            let left = u32::try_from(total - self.nodes).unwrap_or(u32::MAX);
            let step = Op::DeleteRange(range.clone().limit(left.min(STEP_NODES)));
            let has_more = self.add(&submit(step.into()).await?);
            if !has_more {
                break;
            }
        }
        Ok(())
    }

    /// Counts a transaction. Returns whether it has left znodes to delete.
    fn add(&mut self, written: &Written) -> bool {
        let (nodes, more) = match written.outcome {
            Outcome::DeletedRange { nodes, more } => (nodes, more),
            Outcome::DeletedTree { nodes } => (nodes, false),
            // A deletion submits only the two operations above, so no other outcome is expected.
            _ => (0, false),
        };
        self.nodes += nodes;
        self.steps += u64::from(nodes > 0);
        self.zxid = written.zxid;
        more
    }
}

/// Returns whether the cluster has refused a transaction for deleting too many znodes at once.
fn is_too_large(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::Limit { limit: LimitName::SubtreeNodes, .. }))
}

/// The number of znodes per step. Other writes wait while a step is applied, and the default buffer
/// of a watch holds about this many events.
const STEP_NODES: u32 = 1_000;
