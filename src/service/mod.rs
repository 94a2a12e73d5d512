//! Leader election, locks, shared values and service discovery, in one call each.
//!
//! ```no_run
//! # fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! # fn poll_the_queue(_: Option<bytes::Bytes>) {}
//! use quorate::service::Service;
//! let service = Service::new(client);
//! let _here = service.register("/workers", "10.0.0.1:8080").wait()?;
//! let pace = service.follow("/config/pace").wait()?;
//! service.lead_blocking("/leader", |term| {
//!     while term.is_held() {
//!         poll_the_queue(pace.latest());
//!     }
//! })?;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Service`] uses one session for all of this. If the session expires, the service opens
//! another, campaigns again and restores its registrations.
//!
//! Every call can be awaited on any runtime, or waited for without one. Background work runs on the
//! member's host, including one that is simulated or driven by the application.
//!
//! Each call states how long it can wait. The *request timeout* is 10 s by default; see
//! [`Completion`].

mod followed;
mod inner;
mod job;
mod registration;
mod session;
mod snapshots;
mod term;
#[cfg(test)]
mod tests;
mod values;
mod while_held;
mod writes;

use std::{fmt, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    client::{Client, Completion, Error, state::services::Shutdown},
    path::Path,
    recipes::Layout,
    request::SubmitError,
    service::{inner::Inner, job::Kind},
};

pub use followed::Followed;
pub use registration::Registration;
pub use term::Term;
pub use while_held::WhileHeld;

/// A handle for the coordination calls of one instance; see the [module](self). Clones are cheap,
/// and share one session.
///
/// Paths are strings or [`Path`]s. An invalid path is an error of the call, and missing parents are
/// created.
///
/// The session is closed once all clones, registrations and job futures have been dropped and all
/// writes have completed. [`close`](Self::close) closes it while clones still exist.
#[derive(Clone)]
pub struct Service {
    inner: Arc<Inner>,
    layout: Layout,
}

impl Service {
    /// The default TTL of the session. Other instances take over this long after a crash.
    pub const TTL: Duration = Duration::from_secs(10);

    /// Creates a service that uses `client` and its identities.
    ///
    /// ```no_run
    /// # fn example(driver: quorate::driver::Driver) {
    /// let service = quorate::service::Service::new(driver.client().clone());
    /// # }
    /// ```
    pub fn new(client: Client) -> Self {
        Self::with_ttl(client, Self::TTL)
    }

    /// Creates a service whose session has the given TTL, clamped to the cluster's limits.
    ///
    /// A shorter TTL makes failover faster, and makes it likelier that a pause costs the session.
    ///
    /// ```no_run
    /// # fn example(client: quorate::client::Client) {
    /// use std::time::Duration;
    /// let service = quorate::service::Service::with_ttl(client, Duration::from_secs(3));
    /// # }
    /// ```
    pub fn with_ttl(client: Client, ttl: Duration) -> Self {
        Self { inner: Inner::new(client, ttl), layout: Layout::default() }
    }

    /// Returns a clone whose locks and elections use the znode names of another client library. The
    /// default is Curator's layout (docs/sharing.md).
    ///
    /// ```no_run
    /// # async fn example(service: quorate::service::Service)
    /// # -> Result<(), quorate::client::Error> {
    /// use quorate::recipes::Layout;
    /// let beside_kazoo = service.with_layout(Layout::Kazoo);
    /// beside_kazoo.lead("/leader", |term| async move { println!("{term:?}") }).await
    /// # }
    /// ```
    #[must_use]
    pub fn with_layout(&self, layout: Layout) -> Self {
        Self { inner: Arc::clone(&self.inner), layout }
    }

    /// Runs `job` whenever this instance is the leader of the election at `path`.
    ///
    /// The returned future does nothing until it is awaited, spawned or
    /// [waited for](WhileHeld::wait). It waits for the leadership without a timeout, and checks the
    /// lease before each poll of the job. If the leadership is lost, it drops the job and campaigns
    /// again.
    ///
    /// If the job completes while it leads, this resigns and returns the job's output. Resigning
    /// waits for the service's earlier writes, and then for at most the request timeout. Dropping
    /// the future also resigns.
    ///
    /// Work that the job has handed off, such as a spawned task or a request to another system, is
    /// not stopped with it. Such work must check the [`Term`] or be fenced by its token.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, the service is closed or the member has stopped, or if an ACL
    /// denies `CREATE` or `READ` on `path`. Without `DELETE`, the job runs and the call then fails
    /// with [`Error::NotReleased`]. Transient errors are retried.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::service::Service)
    /// # -> Result<(), quorate::client::Error> {
    /// # async fn poll_the_queue(term: quorate::service::Term) {}
    /// service.lead("/leader", |term| poll_the_queue(term)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "election", alias = "campaign", alias = "LeaderSelector")]
    pub fn lead<F, J>(&self, path: impl AsRef<str>, job: F) -> WhileHeld<F, J>
    where
        F: FnMut(Term) -> J,
        J: Future,
    {
        WhileHeld::lead(self, parse_path(path), job)
    }

    /// Runs `job` on this thread whenever this instance is the leader. Waits as
    /// [`lead`](Self::lead) does.
    ///
    /// The job must check [`Term::is_held`] before each step, and return when that is false. Its
    /// output is then discarded, and this campaigns again. If the job returns while it leads, this
    /// resigns and returns its output.
    ///
    /// # Errors
    ///
    /// Fails as [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// # fn poll_the_queue() {}
    /// service.lead_blocking("/leader", |term| {
    ///     while term.is_held() {
    ///         poll_the_queue();
    ///     }
    /// })
    /// # }
    /// ```
    pub fn lead_blocking<T>(
        &self,
        path: impl AsRef<str>,
        mut job: impl FnMut(Term) -> T,
    ) -> Result<T, Error> {
        let path = parse_path(path)?;
        loop {
            if let Some(output) = job::run_blocking(self, Kind::Leadership, &path, &mut job)? {
                return Ok(output);
            }
        }
    }

    /// Acquires the fair lock at `path`, runs `work` once, and releases the lock.
    ///
    /// Waits for the lock without a timeout; drop the future to cancel. The lease is checked before
    /// each poll of the work and after the last. The release waits for the service's earlier
    /// writes, so the next holder sees them, and then for at most the request timeout.
    ///
    /// The lock is not reentrant, and must not share its path with an election.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::LockLost`] if the lease ran out or a shutdown began before the work
    /// completed. The work is then dropped, and its effects so far remain. Otherwise fails as
    /// [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::service::Service)
    /// # -> Result<(), quorate::client::Error> {
    /// # async fn send_report(fence: u64) {}
    /// service.with_lock("/locks/report", |held| send_report(held.token().as_u64())).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "mutex", alias = "InterProcessMutex")]
    pub fn with_lock<F, J>(&self, path: impl AsRef<str>, work: F) -> WhileHeld<F, J>
    where
        F: FnOnce(Term) -> J,
        J: Future,
    {
        WhileHeld::lock(self, parse_path(path), work)
    }

    /// Runs `work` on this thread under the lock at `path`. Waits as
    /// [`with_lock`](Self::with_lock) does. Long work must check [`Term::is_held`] before each
    /// step.
    ///
    /// # Errors
    ///
    /// Fails as [`with_lock`](Self::with_lock) does, and then discards the work's output.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// # fn send_report(fence: u64) {}
    /// service.with_lock_blocking("/locks/report", |held| send_report(held.token().as_u64()))
    /// # }
    /// ```
    pub fn with_lock_blocking<T>(
        &self,
        path: impl AsRef<str>,
        work: impl FnOnce(Term) -> T,
    ) -> Result<T, Error> {
        job::run_blocking(self, Kind::Lock, &parse_path(path)?, work)?.ok_or(Error::LockLost)
    }

    /// Creates an ephemeral znode with `data` below `parent`, which [`living`](Self::living) lists.
    /// It is created again after a lost session, and deleted when the [`Registration`] is dropped.
    ///
    /// Waits for a quorum without a timeout. Dropping the completion cancels the registration.
    ///
    /// # Errors
    ///
    /// Fails if `parent` is invalid, an ACL, quota or limit refuses the znode, the service is
    /// closed or the member has stopped.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// let here = service.register("/workers", "10.0.0.1:8080").wait()?;
    /// here.update("10.0.0.1:8081").wait()?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "ephemeral", alias = "PersistentNode", alias = "registerService")]
    pub fn register(
        &self,
        parent: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Completion<Registration> {
        with_path(parent, |parent| Registration::create(&self.inner, parent, data.into()))
    }

    /// Shuts down this service and its clones, so that other instances take over.
    ///
    /// 1. At once, [`Term::is_held`] becomes false. New writes, registrations and waits for a lock
    ///    fail with [`Error::ServiceClosed`]. Reads and followed values keep working.
    /// 2. Running jobs get 5 s to end. A blocking job ends when it returns, and an async job when
    ///    its [`WhileHeld`] is next polled or is dropped.
    /// 3. Earlier writes complete.
    /// 4. If all jobs have ended, the session is closed. Otherwise it is left to expire, so that no
    ///    other instance gets a lock before its lease has run out.
    ///
    /// Steps 3 and 4 each wait for at most the request timeout. Dropping the result does not cancel
    /// the shutdown.
    ///
    /// # Errors
    ///
    /// Fails if the cluster does not confirm the closing in time. The session then expires.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// service.close().wait()
    /// # }
    /// ```
    pub fn close(&self) -> Completion<()> {
        Arc::clone(&self.inner).shut_down(Error::ServiceClosed).session
    }

    /// Returns the client that this service uses.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("session", &self.inner.session).finish()
    }
}

fn parse_path(path: impl AsRef<str>) -> Result<Path, Error> {
    Path::new(path.as_ref()).map_err(|error| SubmitError::from(error).into())
}

/// Makes a call with the parsed path, or returns the parse error as its result.
fn with_path<T>(path: impl AsRef<str>, call: impl FnOnce(Path) -> Completion<T>) -> Completion<T> {
    parse_path(path).map_or_else(|error| Completion::ready(Err(error)), call)
}

/// The delay before a failed request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);
