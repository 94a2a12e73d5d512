//! The handle of the threads around a host.

use std::io;

#[cfg(feature = "tcp")]
use crate::driver::{HostContext, HostSequence, PlaceholderEndpoint};
use crate::{
    client::Client,
    driver::{
        Host,
        run_loop::{RunLoop, Threads},
    },
    node::Ended,
};

/// A running member: a thread that turns its [`Host`] and serves its sockets, one that writes its
/// log, and one for background tasks.
///
/// Stopping or dropping it first [closes](crate::service::Service::close) every service on this
/// member, which takes at most 6 s plus the time in which queued writes keep completing. It then
/// waits up to 1 s to commit the release of dropped guards and sessions, and to transfer the Raft
/// leadership. Without a quorum, the sessions expire instead.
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
#[derive(Debug)]
pub struct Driver {
    client: Client,
    threads: Option<Threads>,
}

impl Driver {
    /// Starts the threads.
    ///
    /// # Errors
    ///
    /// When the system gives no thread, or no descriptor.
    pub fn spawn(mut host: Host) -> io::Result<Self> {
        let client = host.client();
        let name = host.id().to_string();
        let clock = host.take_clock();
        let (mut run_loop, threads) = RunLoop::new(&name, client.mailbox(), clock)?;
        run_loop.attach_host(host)?;
        run_loop.spawn()?;
        Ok(Self { client, threads: Some(threads) })
    }

    /// Starts the threads of a member whose hosts follow each other: the first one comes, too.
    #[cfg(feature = "tcp")]
    pub(crate) fn spawn_without_host(
        host_context: &HostContext,
        name: &str,
        placeholder: PlaceholderEndpoint,
    ) -> io::Result<(Self, HostSequence)> {
        let client = host_context.client();
        let (mut run_loop, threads) = RunLoop::new(name, client.mailbox(), host_context.clock)?;
        let hosts = run_loop.attach_host_sequence(placeholder, &host_context.shared);
        run_loop.spawn()?;
        Ok((Self { client, threads: Some(threads) }, hosts))
    }

    /// A handle of the node.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Whether the node still runs; one that has ended says why in [`stop`](Self::stop).
    pub fn is_running(&self) -> bool {
        self.threads.as_ref().is_some_and(Threads::loop_runs)
    }

    /// Stops the node and waits until its files and sockets are closed. Everything that waits for
    /// it is answered. Returns why the node had ended, if it had.
    ///
    /// A disk that hangs keeps the files open. Then this returns after 5 s all the same, and the
    /// data directory cannot be opened again before the disk goes on, or the process has ended.
    pub fn stop(mut self) -> Option<Ended> {
        self.join()
    }

    fn join(&mut self) -> Option<Ended> {
        if self.threads.as_ref()?.may_wait() && !self.client.mailbox().is_simulated() {
            self.client.close_services();
        }
        self.client.mailbox().stop();
        self.threads.take()?.join()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.join();
    }
}
