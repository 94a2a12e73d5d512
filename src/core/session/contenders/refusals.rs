//! The handling of actions that the endpoint refuses, by the refusal's [`Disposition`].
//!
//! A state machine sees a refusal as an action that has failed with `NotDone`, and tries again. If
//! that cannot help, the calls that wait for the machine end with the error.

use super::{Machine, Report, Runners};
use crate::{
    base::{
        id::Zxid,
        op::{Filter, OpError},
    },
    core::{
        recipes::{Failure, Input},
        request::{Disposition, RequestError, SessionEndpoint, SubmitError},
        session::{
            Error,
            routes::{RequestKind, RunnerRoutes},
        },
    },
};

/// An action that the endpoint has refused, and that has therefore had no effect.
#[derive(Debug)]
pub(super) struct RefusedAction {
    /// The input that tells the machine of the failure, and so makes it try again.
    retry: Input,
    error: SubmitError,
    /// Whether the runner cannot succeed by trying again.
    is_fatal: bool,
}

impl RefusedAction {
    /// Describes a refused request. Returns `None` for a periodic check (see `sweep`), which is
    /// repeated anyway.
    pub(super) fn of_request(request: RequestKind, error: SubmitError) -> Option<Self> {
        // A refusal says nothing about the tree, so it has no zxid.
        let zxid = Zxid::ZERO;
        let retry = match request {
            RequestKind::Submit => Input::Replied { zxid, result: Err(Failure::NotDone) },
            RequestKind::List => Input::Listed { zxid, result: Err(Failure::NotDone) },
            RequestKind::Get => Input::Read { zxid, result: Err(Failure::NotDone) },
            RequestKind::Exists(_) => return None,
        };
        Some(Self::new(retry, error))
    }

    /// Describes a refused watch.
    pub(super) fn of_watch(filter: Filter, error: SubmitError) -> Self {
        let retry = Input::WatchEnded(filter);
        // The history no longer has the start of this watch. That is permanent for the watch, but
        // not for the machine, which reads again and watches from there.
        if matches!(error, SubmitError::Compacted { .. }) {
            return Self { retry, error, is_fatal: false };
        }
        Self::new(retry, error)
    }

    fn new(retry: Input, error: SubmitError) -> Self {
        let is_fatal = match error.disposition() {
            // `Elsewhere` means that this member cannot serve the request for now. It may recover,
            // and a remote client may move to another member.
            Disposition::Retry | Disposition::Elsewhere => false,
            Disposition::SessionLost | Disposition::Permanent => true,
        };
        Self { retry, error, is_fatal }
    }
}

impl Runners {
    /// Lets the runner `id` try again, or ends the calls that wait for it.
    pub(super) fn handle_refusal(
        &mut self,
        id: u64,
        RefusedAction { retry, error, is_fatal }: RefusedAction,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        let Some(runner) = self.running.get_mut(&id) else { return };
        let error = caller_error(error);
        if !is_fatal {
            if matches!(runner.machine, Machine::Contender(_)) {
                self.reports.push_back((id, Report::Retried(error)));
            }
            self.feed(id, retry);
            return;
        }
        match &runner.machine {
            // A holder keeps trying even after a fatal refusal. Giving up would delete its znode,
            // and so hand the lock over while its job runs.
            Machine::Contender(contention) if contention.is_granted() => self.feed(id, retry),
            // The call fails. The contender may already have a znode, so it goes on without its
            // call, as an orphan, until it has deleted that znode.
            Machine::Contender(_) => {
                if let Some(Machine::Contender(contention)) = self.take(id, endpoint, routes) {
                    let session = contention.session;
                    // A pending release fails with the same error as a pending acquire.
                    let released = Err(error.clone());
                    let mut contender = contention.end(error, released, &mut self.reports);
                    contender.handle(retry);
                    contender.leave();
                    self.start(id, Machine::Orphan(Box::new(contender), session));
                }
            }
            // A shared copy of a queue never tries again: `retry` makes it fail for good, and its
            // contenders then list the queue themselves.
            Machine::Queue(..) => self.feed(id, retry),
            // The orphan's request would be refused again at once, so it waits for the periodic
            // sweep, which comes every few seconds.
            Machine::Orphan(..) => runner.at_next_sweep.push(retry),
        }
    }
}

/// Returns the error for the caller. An exceeded limit gives the same error whether the member has
/// enforced it at the submission, or the replicated state machine when it applied the write.
fn caller_error(error: SubmitError) -> Error {
    if let SubmitError::Limit { limit, value, max } = error {
        return RequestError::Op(OpError::Limit { limit, value, max }).into();
    }
    error.into()
}
