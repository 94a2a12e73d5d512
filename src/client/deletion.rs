//! Deletions that may take several transactions.
//!
//! The cluster limits the number of znodes that one transaction deletes. A deletion first tries a
//! single, atomic transaction, and continues in smaller *steps* if that is refused as too large.
//! The caller supplies `submit`, so the same code serves a client, a session, a service and a term.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use crate::{
    base::{
        id::Zxid,
        op::{ChildRange, LimitName, Op, OpError, Outcome, Txn},
        path::Path,
    },
    client::{Client, Completion, Error, Written},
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

/// Marks a deletion as cancelled when it is dropped. Each step is submitted under the same lock.
struct Cancellation(Arc<Mutex<bool>>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        *self.0.lock() = true;
    }
}

impl Deletion {
    /// Deletes a range up to its limit, in one transaction if it fits. The first transaction is
    /// submitted before this returns, and none after the result is dropped, so that the caller can
    /// order its other writes with them.
    pub(crate) fn of_range(
        client: &Client,
        range: ChildRange,
        submit: impl Fn(Txn) -> Completion<Written> + Send + Sync + 'static,
    ) -> Completion<Self> {
        let first = submit(Op::DeleteRange(range.clone()).into());
        // Cancelling the task would not suffice, because the host may be running it just then.
        let is_cancelled = Arc::new(Mutex::new(false));
        let cancellation = Cancellation(Arc::clone(&is_cancelled));
        let submit = move |txn| {
            let is_cancelled = is_cancelled.lock();
            if *is_cancelled { Completion::ready(Err(Error::Taken)) } else { submit(txn) }
        };
        let steps = client.run_cancellable_write(async move {
            let mut deletion = Self::default();
            let has_more = match first.await {
                Err(error) if is_too_large(&error) => true,
                written => deletion.add(&written?),
            };
            if has_more {
                deletion.finish_range(range, &submit).await?;
            }
            Ok(deletion)
        });
        // Unlike a task of the host, this one is dropped at once with its result.
        client.run_inline(async move {
            let _cancellation = cancellation;
            steps.await
        })
    }

    /// Deletes a znode and its descendants, in one transaction if they fit.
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

    /// Deletes `range` step by step, until it is empty or its limit is reached. Several steps are
    /// in flight, and this waits for all of them, so that none is applied after the result.
    async fn finish_range(
        &mut self,
        range: ChildRange,
        submit: &impl Fn(Txn) -> Completion<Written>,
    ) -> Result<(), Error> {
        let mut unassigned = range.limit.map_or(u64::MAX, u64::from).saturating_sub(self.nodes);
        let mut in_flight = VecDeque::new();
        let mut has_more = true;
        let mut failure: Option<Error> = None;
        loop {
            while has_more && unassigned > 0 && in_flight.len() < STEPS_IN_FLIGHT {
                let limit = unassigned.min(STEP_NODES);
                unassigned -= limit;
                let step = Op::DeleteRange(range.clone().limit(limit as u32));
                in_flight.push_back((limit, submit(step.into())));
            }
            let Some((limit, step)) = in_flight.pop_front() else {
                return failure.map_or(Ok(()), Err);
            };
            let before = self.nodes;
            match step.await {
                Ok(written) => has_more &= self.add(&written),
                Err(error) => {
                    has_more = false;
                    // The caller must learn if any step may still be applied.
                    if failure.is_none() || error.outcome_unknown() {
                        failure = Some(error);
                    }
                }
            }
            // The cluster's limit on a transaction may be below that of a step.
            unassigned += limit.saturating_sub(self.nodes - before);
        }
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
        self.zxid = self.zxid.max(written.zxid);
        more
    }
}

/// Returns whether the cluster has refused a transaction for deleting too many znodes at once.
fn is_too_large(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::Limit { limit: LimitName::SubtreeNodes, .. }))
}

/// The number of znodes per step. Other writes wait while a step is applied, and the default buffer
/// of a watch holds about this many events.
const STEP_NODES: u64 = 1_000;
/// The number of steps that share a round trip. A later write of the caller waits for all of them.
/// Members keep their changes for the watches that fall behind (`core/namespace/overflow.rs`).
const STEPS_IN_FLIGHT: usize = 8;

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use futures_util::FutureExt;

    use super::*;

    /// Deletes from a range of `nodes` znodes, of which a transaction may take `per_step`. The
    /// steps from `failing` on fail with those errors. Also returns the limit of each step.
    fn delete(
        limit: Option<u32>,
        (nodes, per_step): (u64, u64),
        (failing, errors): (usize, &[Error]),
    ) -> (Result<u64, Error>, Vec<u32>) {
        let left = Cell::new(nodes);
        let limits = RefCell::new(Vec::new());
        let submit = |txn: Txn| {
            let Some(Op::DeleteRange(range)) = txn.ops().next() else { panic!("{txn:?}") };
            let index = limits.borrow().len();
            limits.borrow_mut().push(range.limit.unwrap());
            if let Some(error) = index.checked_sub(failing).and_then(|index| errors.get(index)) {
                return Completion::ready(Err(error.clone()));
            }
            let nodes = left.get().min(per_step).min(range.limit.unwrap().into());
            left.set(left.get() - nodes);
            let outcome = Outcome::DeletedRange { nodes, more: left.get() > 0 };
            Completion::ready(Ok(Written { zxid: Zxid::new(7), outcome }))
        };
        let mut deletion = Deletion::default();
        let range = ChildRange { limit, ..ChildRange::of(Path::root()) };
        let result = deletion.finish_range(range, &submit).now_or_never().unwrap();
        assert_eq!(deletion.zxid, Zxid::new(7));
        (result.map(|()| deletion.nodes), limits.take())
    }

    #[test]
    fn the_steps_in_flight_never_exceed_the_limit_together() {
        let no_errors = (0, &[][..]);
        assert_eq!(
            delete(Some(2_500), (9_000, 9_000), no_errors),
            (Ok(2_500), vec![1_000, 1_000, 500])
        );
        // The cluster deletes less than each step asks for.
        assert_eq!(delete(Some(2_500), (9_000, 300), no_errors).0, Ok(2_500));
        // Seven further steps are in flight when the sixth reports the end.
        assert_eq!(delete(None, (5_500, 9_000), no_errors), (Ok(5_500), vec![1_000; 13]));
    }

    #[test]
    fn a_failure_ends_the_steps_and_reports_any_unknown_outcome() {
        let known = Error::ServiceClosed;
        for (errors, expected) in [
            ([known.clone(), Error::Withheld], known.clone()),
            ([known, Error::timed_out()], Error::timed_out()),
        ] {
            let (result, limits) = delete(None, (99_000, 9_000), (2, &errors));
            assert_eq!((result, limits.len()), (Err(expected), 2 + STEPS_IN_FLIGHT));
        }
    }
}
