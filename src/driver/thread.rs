//! [`Driver`], the public handle of the threads that run a host. `run_loop` has their code.

use std::{io, sync::atomic::Ordering};

#[cfg(feature = "tcp")]
use crate::driver::{HostContext, HostSequence, PlaceholderEndpoint};
use crate::{
    client::{Client, Completion},
    core::node::{Ended, bootstrap_check::REQUEST_LIFETIME},
    driver::{
        Host,
        disk::ClosedFlag,
        run_loop::{RunLoop, Threads},
    },
};

/// A running member: a thread that turns its [`Host`] and serves its sockets, one that writes its
/// log, and one for background tasks.
///
/// Stopping or dropping it first [closes](crate::service::Service::close) every service on this
/// member. It then commits the release of dropped guards and sessions, and transfers the Raft
/// leadership. Without a quorum, the sessions expire instead. The manual states
/// [how long this can take](crate::manual::jobs#the-time-of-a-shutdown).
///
/// ```no_run
/// # fn example(host: quorate::driver::Host) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::driver::Driver;
/// let driver = Driver::spawn(host)?;
/// let client = driver.client().clone();
/// println!("{:?}", client.status().wait()?);
/// driver.stop();
/// # Ok(())
/// # }
/// ```
///
/// # A server on TCP
///
/// If calls time out, `Client::status` says what the member waits for, and `TcpHandle::status`
/// shows the reachable peers.
///
/// ```no_run
/// use quorate::driver::{Driver, Inbox};
/// use quorate::tcp::{ClusterSecret, TcpOptions, TcpTransport};
/// use quorate::{ClusterId, Config, Host, NodeId, Service};
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let numbers = [1, 2, 3].map(|number| NodeId::new(number).expect("not 0"));
///     let cluster = ClusterId::named("orders");
///
///     // This is server 1.
///     let inbox = Inbox::new();
///     let mut options = TcpOptions::default();
///     options.secret = Some(ClusterSecret::from_file("/etc/orders.secret")?);
///     let network =
///         TcpTransport::bind_with(numbers[0], cluster, "10.0.0.1:7001", inbox.clone(), options)?;
///     network.connect(numbers[1], "10.0.0.2:7001")?;
///     network.connect(numbers[2], "10.0.0.3:7001")?;
///     let config = Config::founding(cluster, numbers[0], numbers).build()?;
///     let builder = Host::builder(config).self_healing().transport(network, inbox);
///     let driver = Driver::spawn(builder.open(std::path::Path::new("/var/lib/orders"))?)?;
///     // An operator passes this argument once, to one server, for the cluster's first start.
///     if std::env::args().any(|argument| argument == "init") {
///         driver.found().wait()?;
///     }
///
///     Service::new(driver.client().clone()).put("/price", "12").wait()?;
///     driver.stop(); // hands over its locks and the leadership
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Driver {
    client: Client,
    /// `None` once the threads have been stopped.
    threads: Option<Threads>,
    /// The flag that keeps the log from starting further disk work after [`stop`](Self::stop), when
    /// the caller may reopen the store. The successive hosts of a `Member` need none, because their
    /// data directory stays locked for as long as a log has it open.
    is_closed: Option<ClosedFlag>,
}

impl Driver {
    /// Starts the threads that run `host`.
    ///
    /// # Errors
    ///
    /// Fails if the operating system cannot provide a thread or a file descriptor, or if the host
    /// has no [transport](super::HostBuilder::transport).
    pub fn spawn(mut host: Host) -> io::Result<Self> {
        if host.is_manual() {
            let message = "the host has no transport: set one with `HostBuilder::transport`";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let client = host.client();
        let name = host.id().to_string();
        let clock = host.take_clock();
        let is_closed = host.closed_flag();
        let (mut run_loop, threads) = RunLoop::new(&name, client.signal(), clock)?;
        run_loop.attach_host(host)?;
        run_loop.spawn()?;
        Ok(Self { client, threads: Some(threads), is_closed })
    }

    /// Starts the threads of a `Member`, which runs a sequence of hosts. `placeholder` serves the
    /// handles whenever there is none, as at first.
    #[cfg(feature = "tcp")]
    pub(crate) fn spawn_without_host(
        host_context: &HostContext,
        name: &str,
        placeholder: PlaceholderEndpoint,
    ) -> io::Result<(Self, HostSequence)> {
        let client = host_context.client();
        let (mut run_loop, threads) = RunLoop::new(name, client.signal(), host_context.clock)?;
        let hosts = run_loop.attach_host_sequence(placeholder, host_context.clone());
        run_loop.spawn()?;
        Ok((Self { client, threads: Some(threads), is_closed: None }, hosts))
    }

    /// Returns a client of the node.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Asks for a new cluster, like [`Host::found`].
    pub fn found(&self) -> Completion<bool> {
        self.client.found(REQUEST_LIFETIME)
    }

    /// Returns whether the node is running. If it has ended, [`stop`](Self::stop) returns the
    /// cause.
    pub fn is_running(&self) -> bool {
        self.threads.as_ref().is_some_and(Threads::is_loop_running) && !self.client.is_forked()
    }

    /// Stops the node, completes all pending requests, and waits until its files and sockets are
    /// closed. Returns the cause if the node had already ended.
    ///
    /// If the disk hangs, this eventually returns with the files still open. The data
    /// directory then cannot be reopened until the disk recovers or the process exits. A
    /// [`Store`](crate::store::Store) starts no further commit, and is dropped when its current
    /// one returns. Do not reopen it before that.
    #[doc(alias = "shutdown")]
    pub fn stop(mut self) -> Option<Ended> {
        self.join()
    }

    /// Stops the member and waits for its threads. A second call does nothing.
    fn join(&mut self) -> Option<Ended> {
        if self.client.is_forked() {
            // The threads, and all that they own, are the parent's.
            std::mem::forget(self.threads.take());
        }
        // Closing the services blocks until the host has served them. That would never end on the
        // loop's own thread, where `may_wait` is `false`, and a simulated handle must not block at
        // all.
        if self.threads.as_ref()?.may_wait() && !self.client.signal().is_simulated() {
            self.client.close_services();
        }
        self.client.signal().stop();

        let threads = self.threads.take()?;
        let may_wait = threads.may_wait();
        let mut ended = threads.join();
        // A loop that has panicked, or that had no host at the time, has recorded no cause.
        if ended.is_none() && self.client.signal().has_panicked() {
            ended = Some(Ended::Panicked);
        }

        // The caller may now reopen the store, so a disk thread that still hangs must start no
        // further commit. On the loop's own thread, the host is still running and needs its log.
        if may_wait {
            if let Some(is_closed) = &self.is_closed {
                is_closed.store(true, Ordering::Release);
            }
        }
        ended
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.join();
    }
}
