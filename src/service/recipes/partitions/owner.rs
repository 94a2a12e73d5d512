//! The claim on one partition, and the task that runs its job.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;

use crate::{
    client::{Error, notify::unless},
    mutant::Mutant,
    op::{CreateMode, Guard, Op, OpError, Txn},
    path::Path,
    request::Consistency,
    service::{
        Followed, Term,
        inner::Latch,
        job::{JobGuard, check_released, run_while_held},
        recipes::{Attempt, Claim, RECHECK_INTERVAL, Recipe, Request, definition::foreign},
        registration::deleted,
    },
};

/// Claims a partition by creating its ephemeral znode, as soon as the previous owner's is gone.
pub(super) struct Owner {
    pub(super) path: Path,
    /// Stops a member that has left from acting on its old plan.
    pub(super) membership: Guard,
}

impl Recipe for Owner {
    fn path(&self) -> &Path {
        &self.path
    }

    fn acquire<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, Result<Claim, Error>> {
        Box::pin(async move {
            let client = &attempt.inner().client;
            loop {
                let create = attempt.create(self.path.clone(), CreateMode::Ephemeral);
                let error =
                    match attempt.claim(Txn::all([create]).guard(self.membership.clone())).await {
                        Ok((_, claim)) => return claim.ok_or(Error::PlaceLost),
                        Err(error) => error,
                    };
                match error.op_cause() {
                    Some(OpError::NodeExists { .. }) => {}
                    // The member is about to join again.
                    Some(OpError::GuardFailed { .. } | OpError::NoNode { .. }) => {
                        return Err(Error::PlaceLost);
                    }
                    _ => return Err(error),
                }
                let followed = Followed::value(client, self.path.clone());
                if client
                    .exists(&self.path, Consistency::Local)
                    .await?
                    .is_some_and(|it| it.owner.is_none())
                {
                    return Err(foreign(&self.path, b"quorate:partitions"));
                }
                let _ =
                    unless(client.sleep(RECHECK_INTERVAL), deleted(client, &self.path, &followed))
                        .await;
            }
        })
    }
}

/// Runs the job of one partition, in as many terms as it takes, until `revoked` is set. Returns the
/// output of a job that ended of its own accord.
pub(super) async fn own<T, J: Future<Output = Result<T, Error>>>(
    request: Request,
    partition: u32,
    revoked: Latch<()>,
    notice: Duration,
    start: impl FnOnce(u32, Arc<JobGuard>) -> J + Clone,
) -> Result<Option<T>, Error> {
    let client = request.service.client();
    while revoked.get().is_none() {
        let Ok(guard) = unless(revoked.wait(), request.clone().acquire()).await else { break };
        let mut guard = guard?;
        let released = guard.released();
        let guard = Arc::new(guard);
        if revoked.get().is_some() {
            break;
        }
        let term = EndOnDrop(guard.term().clone());
        let job = start.clone()(partition, Arc::clone(&guard));
        let notice_over = async {
            revoked.wait().await;
            term.0.request_stop();
            if Mutant::MovesUnderJob.active() {
                let delete = Op::Delete { path: term.0.fence().path, version: None };
                drop(term.0.txn(delete.into()));
            }
            client.sleep(notice).await;
        };
        if let Ok(Some(output)) = unless(notice_over, run_while_held(term.0.states(), job)).await {
            let output = output?;
            if term.0.is_uninterrupted() && !term.0.was_asked_to_stop() {
                return Ok(Some(output));
            }
        }
        drop((term, guard));
        check_released(released.await)?;
    }
    Ok(None)
}

/// Ends a term even if a job's thread still has its guard.
struct EndOnDrop(Term);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
