//! The connection of an anchor, which is replaced after an error or a dropped call.
//!
//! A member drops a call after 5 s, which can have two causes. If the connection is dead, the next
//! call must not wait for it. If the server is slow, connecting can take longer than 5 s, so that
//! no call would ever succeed. A call on a new connection, an *attempt*, therefore goes on in a
//! task when it is dropped, and leaves the connection to a later call. No later call waits for that
//! task.

use std::{
    io::{self, ErrorKind},
    panic::resume_unwind,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::TryFutureExt as _;
use tokio::{task::AbortHandle, time::timeout};

/// Holds a connection of type `C` between calls.
pub(crate) struct Link<C> {
    /// The connection, if its last request has succeeded.
    idle: Slot<C>,
    /// The tasks of the calls on new connections since the last success. There are at most two: the
    /// oldest that still runs, and the latest.
    attempts: Vec<Task>,
}

impl<C: Send + 'static> Link<C> {
    pub(crate) fn new() -> Self {
        Self { idle: Slot::new(None), attempts: Vec::new() }
    }

    /// Runs `request` on the idle connection if there is one and `is_open` accepts it, and
    /// otherwise on a new one from `connect`.
    ///
    /// The request owns the connection and returns it only on success, so an error or a drop closes
    /// it. If the connection were kept, all later calls could queue behind a response that never
    /// arrives, or go to a database server that is no longer the primary.
    pub(crate) async fn call<T, E, F>(
        &mut self,
        is_open: impl FnOnce(&C) -> bool,
        connect: impl Future<Output = Result<C, E>> + Send + 'static,
        request: impl FnOnce(C) -> F + Send + 'static,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<(C, T), E>> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        let idle = self.idle.clone();
        let use_and_keep = move |connection| async move {
            let (connection, response) = request(connection).await?;
            idle.put(connection);
            Ok::<T, E>(response)
        };
        let response = match self.idle.take().filter(is_open) {
            Some(connection) => use_and_keep(connection).await?,
            None => self.attempt(connect.and_then(use_and_keep)).await??,
        };
        // A connection works, so the other attempts are aborted.
        self.attempts.clear();
        Ok(response)
    }

    /// Runs `call` in a task, which outlives the returned future.
    async fn attempt<T: Send + 'static>(
        &mut self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        // Only the oldest running attempt is kept, because it is the closest to success. Dropping
        // the others aborts them: they would only load a slow server.
        self.attempts.retain(|task| !task.0.is_finished());
        self.attempts.truncate(1);
        let task = tokio::spawn(timeout(ATTEMPT_TIMEOUT, call));
        self.attempts.push(Task(task.abort_handle()));
        match task.await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(_)) => {
                let message = format!("no response within {ATTEMPT_TIMEOUT:?}");
                Err(io::Error::new(ErrorKind::TimedOut, message))
            }
            // A panic must reach the caller, as it would without the task.
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(error) => Err(error.into()),
        }
    }
}

/// A task that is aborted when this is dropped.
pub(crate) struct Task(pub(crate) AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A place in which a task leaves a value for a call. Its clones share that place.
pub(crate) struct Slot<T>(Arc<Mutex<Option<T>>>);

impl<T> Slot<T> {
    pub(crate) fn new(value: Option<T>) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    pub(crate) fn put(&self, value: T) {
        *self.lock() = Some(value);
    }

    pub(crate) fn take(&self) -> Option<T> {
        self.lock().take()
    }

    fn lock(&self) -> MutexGuard<'_, Option<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for Slot<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// The time limit of a call on a new connection. It is enough for ten round trips of 3 s. With TLS
/// and a password, PostgreSQL needs up to nine.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use std::future::pending;

    use testkit::wait::DEADLINE;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_connection_is_used_however_late_in_a_call_it_is_established() {
        // With the request of 3 s, 26 s is the longest time that ends before `ATTEMPT_TIMEOUT`.
        for seconds in 0..=26 {
            let mut link = Link::new();
            let connect_time = Duration::from_secs(seconds);
            let calls = async { while !call(&mut link, sleep(connect_time)).await {} };
            // The first request, the rest of a dropped call, and the request that succeeds.
            let limit = connect_time + Duration::from_secs(3 + 5 + 3);
            assert!(timeout(limit, calls).await.is_ok(), "connecting takes {seconds} s");
            // Connecting would hang, so this succeeds only on the kept connection.
            assert!(call(&mut link, pending()).await, "the connection was not kept");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_hangs_delays_no_fast_one_and_gives_way_to_a_slow_one() {
        let mut link = Link::new();
        assert!(!call(&mut link, pending()).await);
        assert!(call(&mut link, async {}).await);

        let mut link = Link::new();
        assert!(!call(&mut link, pending()).await);
        // Connecting takes longer than a call, so only the oldest attempt lives long enough. One of
        // these becomes the oldest when the attempt that hangs has timed out.
        let calls = async { while !call(&mut link, sleep(Duration::from_secs(9))).await {} };
        timeout(DEADLINE, calls).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn at_most_two_attempts_run_and_they_end_with_the_link() {
        // Each running attempt holds one reference, and the test holds another.
        let sockets = Arc::new(());
        let mut link = Link::new();
        for _ in 0..20 {
            let socket = Arc::clone(&sockets);
            let hang = async move {
                let _socket = socket;
                pending().await
            };
            assert!(!call(&mut link, hang).await);
            assert!(Arc::strong_count(&sockets) <= 3);
        }
        drop(link);
        sleep(Duration::from_millis(1)).await;
        assert_eq!(Arc::strong_count(&sockets), 1);
    }

    /// Makes a request of 3 s, and returns whether it has succeeded before a member would drop it.
    async fn call(link: &mut Link<()>, connect: impl Future<Output = ()> + Send + 'static) -> bool {
        let connect = async {
            connect.await;
            io::Result::Ok(())
        };
        let request = |connection| async move {
            sleep(Duration::from_secs(3)).await;
            Ok((connection, ()))
        };
        let call = link.call(|()| true, connect, request);
        matches!(timeout(Duration::from_secs(5), call).await, Ok(Ok(())))
    }
}
