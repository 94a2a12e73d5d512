//! Starting and stopping members without blocking the caller.

use std::{
    fmt,
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    thread,
};

use super::MemberError;
use crate::client::{Completion, Error};

/// A start or stop of members that is in progress. Await it on any runtime, or call
/// [`wait`](Self::wait).
///
/// The work runs on a thread of its own. Dropping this does not cancel it.
#[must_use = "the work continues in the background, and may fail"]
pub struct Transition<T = ()> {
    outcome: Completion<Outcome<T>>,
    /// A reference whose count tells the `Member`'s destructor that the application can still wait
    /// for the shutdown. The destructor then need not block on a long one.
    _reference: Option<Arc<()>>,
}

/// The result of the work, or its panic.
type Outcome<T> = thread::Result<Result<T, MemberError>>;

impl<T> Transition<T> {
    /// Runs `work` on a new thread.
    pub(super) fn spawn(work: impl FnOnce() -> Result<T, MemberError> + Send + 'static) -> Self
    where
        T: Send + 'static,
    {
        let (completion, promise) = Completion::pair();
        let thread = thread::Builder::new().name("quorate-transition".to_owned());
        let run = move || promise.fill(Ok(catch_unwind(AssertUnwindSafe(work))));
        let outcome = match thread.spawn(run) {
            Ok(_) => completion,
            Err(error) => {
                // This counts as an error of the work, and not as a panic.
                let outcome: Outcome<T> = Ok(Err(MemberError::Thread(error)));
                Completion::ready(Ok(outcome))
            }
        };
        Self { outcome, _reference: None }
    }

    /// Keeps `reference` until this is dropped.
    pub(super) fn holding(self, reference: Arc<()>) -> Self {
        Self { _reference: Some(reference), ..self }
    }

    /// Blocks until the work has finished.
    ///
    /// # Errors
    ///
    /// Fails as the call that returned this describes.
    pub fn wait(self) -> Result<T, MemberError> {
        finish(self.outcome.wait())
    }
}

impl<T> Future for Transition<T> {
    type Output = Result<T, MemberError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(cx).map(finish)
    }
}

impl<T> fmt::Debug for Transition<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transition").field("done", &self.outcome.is_done()).finish()
    }
}

/// Returns the result of the work, or resumes its panic on the caller's thread.
fn finish<T>(outcome: Result<Outcome<T>, Error>) -> Result<T, MemberError> {
    // The thread always fills the promise, so the completion fails only if its result was taken
    // before.
    let outcome = outcome.expect("a `Transition` must not be used after it has completed");
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}
