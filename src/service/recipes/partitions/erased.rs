//! Runs the jobs of partitions without knowing their types, so that the recipe is compiled in this
//! crate and not again for each call in the application.
//!
//! A job's output is wrapped in a closure, its [`ErasedValue`]. The call ends when a job returns
//! although it was not asked to stop. The recipe *accepts* that one output, which moves the value
//! into the caller's [`ResultSlot`].

use std::{future::ready, sync::Arc, thread};

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use parking_lot::Mutex;

use super::{Partitioning, member::GroupMember};
use crate::{
    client::Error,
    service::{Service, Term, job::JobGuard},
};

/// Takes part in the group at `path`. If this returns `Ok`, it has accepted the output of one job.
pub(super) fn run<'a>(
    service: &Service,
    path: &str,
    partitioning: Partitioning,
    job: BoxedJob<'a>,
) -> BoxFuture<'a, Result<(), Error>> {
    // The application's closure may own the `Member`, whose destructor waits for `GroupMember::run`
    // to end. If that future dropped the last clone of the closure, it would wait for itself. This
    // clone is therefore dropped only after that future has ended.
    let last_reference = job.clone();
    let accept = move |output: ErasedValue<'a>| {
        drop(last_reference);
        output.accept();
    };
    let start = move |partition, guard: Arc<JobGuard>| {
        // `Err` would mean that the job could not start, but an async one always does.
        job.start(partition, guard.term().clone()).map(Ok)
    };
    match GroupMember::new(service, path, partitioning) {
        Ok(member) => Box::pin(member.run(start).map_ok(accept)),
        Err(error) => Box::pin(ready(Err(error))),
    }
}

/// Like [`run`], but blocks, and gives each job a thread.
pub(super) fn run_blocking<'a>(
    service: &Service,
    path: &str,
    partitioning: Partitioning,
    job: &(dyn Fn(u32, Term) -> Option<ErasedValue<'a>> + Sync),
) -> Result<(), Error> {
    let member = GroupMember::new(service, path, partitioning)?;
    let client = service.client();
    thread::scope(|scope| {
        let start = move |partition, guard: Arc<JobGuard>| {
            // The output may borrow from the caller, which the result of a promise cannot. It
            // therefore passes through this slot, and the promise only signals the end.
            let output = Arc::new(Mutex::new(None));
            let slot = Arc::clone(&output);
            let (returned, promise) = client.promise();
            let thread = thread::Builder::new().name(format!("partition-{partition}"));
            // The thread owns the guard, so the claim is released only once the job returns.
            let spawned = thread.spawn_scoped(scope, move || {
                // After a panic or an error, the term has recorded the failure.
                let result = guard.term().catch(|| job(partition, guard.term().clone()));
                *slot.lock() = result.flatten();
                promise.fill(Ok(()));
            });
            let spawned =
                spawned.map(drop).map_err(|error| Error::NoThread { why: error.to_string() });
            async move {
                spawned?;
                returned.await.map(|()| output.lock().take())
            }
        };
        client.block_on_call(member.run(start)).map(ErasedValue::accept)
    })
}

/// The function that creates the future of a job. The application's closure need not be `Sync`, so
/// the tasks of the partitions share it through a mutex.
#[derive(Clone)]
pub(super) struct BoxedJob<'a>(Arc<Mutex<dyn Fn(u32, Term) -> JobFuture<'a> + Send + 'a>>);

/// Its output is `None` if the job has failed.
type JobFuture<'a> = BoxFuture<'a, Option<ErasedValue<'a>>>;

impl<'a> BoxedJob<'a> {
    pub(super) fn new(job: impl Fn(u32, Term) -> JobFuture<'a> + Send + 'a) -> Self {
        Self(Arc::new(Mutex::new(job)))
    }

    fn start(&self, partition: u32, term: Term) -> JobFuture<'a> {
        self.0.lock()(partition, term)
    }
}

/// The value that a job has returned. Dropping this drops the value.
pub(super) struct ErasedValue<'a>(Box<dyn FnOnce() + Send + 'a>);

impl ErasedValue<'_> {
    /// Makes the value the result of the call.
    fn accept(self) {
        (self.0)();
    }
}

/// Receives the result of a call. Many jobs can return a value, but only one of them ends the call.
pub(super) struct ResultSlot<T>(Arc<Mutex<Option<T>>>);

impl<T: Send> ResultSlot<T> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// Wraps `value`, which moves into this slot if it is accepted.
    pub(super) fn offer<'a>(&self, value: T) -> ErasedValue<'a>
    where
        T: 'a,
    {
        let slot = Arc::clone(&self.0);
        ErasedValue(Box::new(move || *slot.lock() = Some(value)))
    }

    pub(super) fn take(&self) -> T {
        self.0.lock().take().expect("a call that succeeds has accepted an output")
    }
}

impl<T> Clone for ResultSlot<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
