//! The handling of actions that the endpoint refuses, by the refusal's [`Disposition`].

use super::{Machine, Recipes};
use crate::{
    client::Error,
    dispatch::{ids::RecipeRequest, routes::Routes},
    id::Zxid,
    op::{Filter, OpError},
    recipes::{Failure, Input},
    request::{Disposition, Endpoint, RequestError, SubmitError},
};

/// An action that had no effect.
#[derive(Debug)]
pub(super) struct Refusal {
    /// The input that makes the recipe try again.
    retry: Input,
    error: SubmitError,
    /// Whether the recipe cannot succeed by trying again.
    is_fatal: bool,
}

impl Refusal {
    /// Describes a refused request. Returns `None` for one that the next sweep repeats.
    pub(super) fn of_request(request: RecipeRequest, error: SubmitError) -> Option<Self> {
        let zxid = Zxid::ZERO;
        let retry = match request {
            RecipeRequest::Submit => Input::Replied { zxid, result: Err(Failure::NotDone) },
            RecipeRequest::List => Input::Listed { zxid, result: Err(Failure::NotDone) },
            RecipeRequest::Get => Input::Read { zxid, result: Err(Failure::NotDone) },
            RecipeRequest::Exists(_) => return None,
        };
        Some(Self::new(retry, error))
    }

    /// Describes a refused watch.
    pub(super) fn of_watch(filter: Filter, error: SubmitError) -> Self {
        let retry = Input::WatchEnded(filter);
        // The recipe does not repeat such a watch: it reads again, and watches from there.
        if matches!(error, SubmitError::Compacted { .. }) {
            return Self { retry, error, is_fatal: false };
        }
        Self::new(retry, error)
    }

    fn new(retry: Input, error: SubmitError) -> Self {
        let is_fatal = match error.disposition() {
            Disposition::Retry | Disposition::Elsewhere => false,
            Disposition::SessionLost | Disposition::Permanent => true,
        };
        Self { retry, error, is_fatal }
    }
}

impl Recipes {
    /// Lets the recipe `id` try again, or ends the calls that wait for it.
    pub(super) fn handle_refusal(
        &mut self,
        id: u64,
        Refusal { retry, error, is_fatal }: Refusal,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        let Some(recipe) = self.running.get_mut(&id) else { return };
        let error = caller_error(error);
        if !is_fatal {
            // The call sees no error, so keep this one for the warning about a job that cannot run.
            if let Machine::Contender(contention) = &recipe.machine {
                contention.session.client().shared().retried.record(error, routes.now);
            }
            self.feed(id, retry);
            return;
        }
        match &recipe.machine {
            // Giving up would hand the lock over under a running job.
            Machine::Contender(contention) if contention.is_granted() => self.feed(id, retry),
            // The call fails. The contender may already have a znode, which it deletes as an
            // orphan.
            Machine::Contender(_) => {
                if let Some(Machine::Contender(contention)) = self.take(id, endpoint, routes) {
                    let session = contention.session.id();
                    let mut contender = contention.end(&error, Err(error.clone()));
                    contender.handle(retry);
                    contender.leave();
                    self.run(id, Machine::Orphan(Box::new(contender), session));
                }
            }
            Machine::Observer(..) => self.end_observer(id, error, endpoint, routes),
            // A shared queue fails on any refusal, and its contenders then list the queue
            // themselves.
            Machine::Queue(..) => self.feed(id, retry),
            // The same request would be refused again at once, so wait for the next sweep.
            Machine::Orphan(..) => recipe.at_next_sweep.push(retry),
        }
    }

    /// Ends the recipe `id` with `error`, if it is an observer.
    pub(in crate::dispatch) fn end_observer(
        &mut self,
        id: u64,
        error: Error,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        let machine = self.running.get(&id).map(|recipe| &recipe.machine);
        if let Some(Machine::Observer(_, _, stream)) = machine {
            stream.end(error);
            self.remove(id, endpoint, routes);
        }
    }
}

/// Returns the error for the caller. An exceeded limit gives the same error whether the member or
/// the state machine has enforced it.
fn caller_error(error: SubmitError) -> Error {
    if let SubmitError::Limit { limit, value, max } = error {
        return RequestError::Op(OpError::Limit { limit, value, max }).into();
    }
    error.into()
}
