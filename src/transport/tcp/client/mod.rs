//! `Client::connect`, and the thread of a remote client.
//!
//! The thread turns a `LinkLoop`, whose link [`Sockets`] connects to the network. The trait
//! `net::Service` is unrelated to the crate's public `Service`.

mod sockets;
#[cfg(test)]
mod tests;

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::Builder,
    time::Duration,
};

use mio::event::Event;
use parking_lot::Mutex;
use slog::Logger;

use crate::{
    base::{config::address::is_address, id::ClusterId},
    client::{Client, exit},
    core::remote::{Dialer, LinkOptions, Password},
    driver::{HostContext, LinkLoop},
    sys::net::{EventLoop, NextTurn, Service},
    transport::tcp::{ClusterSecret, Streams, TcpError, TcpOptions, client::sockets::Sockets},
};

/// A builder for a remote client. See [`Client::connect`].
#[doc(alias("ConnectOptions", "CuratorFrameworkFactory"))]
#[derive(Clone, Debug)]
pub struct Connect {
    addresses: Vec<String>,
    cluster: Option<ClusterId>,
    /// The user name and password of the `digest` ACL scheme.
    login: Option<(String, Password)>,
    /// Whether a backup may come from a member without a leader.
    stale_images: bool,
    is_pinned: bool,
    link: LinkOptions,
    options: TcpOptions,
}

impl Client {
    /// Returns a builder for a remote client, which uses a cluster without being a member. It has
    /// the same handles and guarantees as a member's client: sessions, locks, watches and
    /// [`Service`](crate::service::Service).
    ///
    /// One member's address (`host:port`) is enough; the client discovers the others. It connects
    /// to one member at a time, and fails over if that member is unreachable, partitioned or
    /// stopped. Sessions, watches and requests in flight move with it. Operations that need the
    /// local tree (views and history) fail with an error that names the alternative.
    ///
    /// The client stays in the cluster that it contacts first, even if another cluster later takes
    /// over an address. Use [`Connect::cluster`] to check the first one too.
    ///
    /// The connection closes when the last handle is dropped. When `main` returns, the process
    /// waits up to 1 s for the cluster to release the sessions and locks that were dropped. That
    /// relies on thread-local destructors of the main thread, and does not work on Windows or with
    /// musl; waiting for [`Service::close`](crate::service::Service::close) works everywhere.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::{Client, Service};
    /// let client = Client::connect(["10.0.0.1:7001", "10.0.0.2:7001"]).start()?;
    /// let lock = Service::new(client).lock("/locks/report").acquire().wait()?;
    /// println!("held, fenced by token {}", lock.term().token());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Failover
    ///
    /// The client moves at once if the connection breaks. It leaves a silent member after about 0.8
    /// s if requests wait and all can be resent. Otherwise it leaves within
    /// 6 s<!--=connection::PROBE_INTERVAL+link::SILENCE_MAX-->, or within
    /// 13 s<!--=UNUSED_PROBE_INTERVAL+link::SILENCE_MAX--> if it is unused, and at the latest when
    /// about half of a session's TTL remains. Choose a TTL of over twice the time that a move
    /// takes.
    ///
    /// Reads are resent, as are a session's writes. A write through `Client` has no session, so it
    /// fails in a move, and may or may not have been applied. If no member responds for
    /// 10 s<!--=link::request_timeout-->, requests fail, and `Client::status` lists each address
    /// with its error. The client skips members whose release is too old. If all are, calls fail
    /// with `SubmitError::MemberTooOld` without waiting for their timeout.
    ///
    /// # Staying in one cluster
    ///
    /// The client follows its cluster through a restore or a rescue, but loses its sessions and
    /// watches. Restart the client if the cluster was bootstrapped again without a backup, because
    /// the new cluster does not descend from the remembered one. Nor does a second restore of a
    /// backup descend from the first.
    ///
    /// If the members' data directories are replaced with older copies, the client can often detect
    /// that the cluster has lost writes. It then ends its sessions and watches with `RolledBack`.
    /// Such a cluster may repeat fencing tokens and ids.
    #[doc(alias("connectString", "endpoints", "newClient"))]
    pub fn connect(addresses: impl IntoIterator<Item = impl ToString>) -> Connect {
        let addresses = addresses.into_iter().map(|address| address.to_string()).collect();
        let options = TcpOptions::default();
        let link = LinkOptions::DEFAULT;
        Connect {
            addresses,
            cluster: None,
            login: None,
            stale_images: false,
            is_pinned: false,
            link,
            options,
        }
    }
}

impl Connect {
    /// Sets the name of the cluster to connect to. Default: that of the first member that responds.
    ///
    /// The name is checked at first contact. From then on the client accepts only that cluster, or
    /// one that was restored or rescued from it under any name.
    #[must_use]
    pub fn cluster(mut self, name: &str) -> Self {
        self.cluster = Some(ClusterId::named(name));
        self
    }

    /// Authenticates with one of the cluster's [client secrets](TcpOptions::client_secrets), or
    /// with the secret of its members.
    #[must_use]
    pub fn secret(mut self, secret: ClusterSecret) -> Self {
        self.options.secret = Some(secret);
        self
    }

    /// Authenticates as a user of ZooKeeper's `digest` ACL scheme. The user name and password are
    /// sent to the members, so encrypt the connection with a secret or with TLS.
    #[doc(alias("digest", "login"))]
    #[must_use]
    pub fn user(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some((user.into(), Password::new(password.into())));
        self
    }

    /// Enables TLS with this client's certificate and the name of the cluster whose members it
    /// trusts. The certificate's subject is the client's identity in ACLs.
    #[cfg(feature = "tls-no-provider")]
    #[must_use]
    pub fn tls(mut self, certificates: crate::transport::tls::MemberCertificates) -> Self {
        self.options.certificates = Some(certificates);
        self
    }

    /// Connects through byte streams that the application dials, instead of TCP sockets.
    #[must_use]
    pub fn streams(mut self, streams: Streams) -> Self {
        self.options.streams = Some(streams);
        self
    }

    /// Lets [`Client::image`] use a member that has no leader, to back up a cluster that has lost
    /// its quorum. Such an image may lack committed writes. By default, the request fails over to a
    /// member that has a leader.
    #[must_use]
    pub fn allow_stale_images(mut self) -> Self {
        self.stale_images = true;
        self
    }

    /// Keeps the client from moving to members at other addresses than the given ones.
    pub(crate) fn pinned(self) -> Self {
        Self { is_pinned: true, ..self }
    }

    /// Sets the time after which a request fails, including the wait for a connection. It is
    /// clamped to between 100 ms and an hour. Default: 10 s.
    ///
    /// A member also fails a request after its own
    /// [timeout](crate::options::Limits::request_ticks_max). A write that times out may still be
    /// applied.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.link = self.link.with_request_timeout(timeout);
        self
    }

    /// Sets the logger. By default, records go to `tracing` or `log`.
    #[must_use]
    pub fn logger(mut self, logger: Logger) -> Self {
        self.options.logger = crate::base::config::escaping_logger(logger);
        self
    }

    /// Starts the client without waiting for a connection. Requests wait for one.
    ///
    /// # Errors
    ///
    /// Returns [`TcpError::Address`] if an address is invalid or none was given, and
    /// [`TcpError::Thread`] if a thread or file descriptor cannot be allocated.
    pub fn start(self) -> Result<Client, TcpError> {
        let invalid_address = |address: &str| TcpError::Address { address: address.to_owned() };
        if let Some(address) = self.addresses.iter().find(|address| !is_address(address)) {
            return Err(invalid_address(address));
        }
        if self.addresses.is_empty() {
            return Err(invalid_address(""));
        }

        let thread_error = |source| TcpError::Thread { source };
        let host_context = HostContext::remote();
        host_context.shared.set_logger(self.options.logger.clone());
        let mut host = LinkLoop::new(self.link, &host_context, crate::sys::random::bytes);
        if let Some(cluster) = self.cluster {
            host.link.expect_cluster(cluster);
        }
        if let Some((user, password)) = self.login {
            host.link.log_in(user, password);
        }
        if self.stale_images {
            host.link.allow_stale_images();
        }
        let client = host_context.client();
        // When `main` returns, the process waits briefly until this client has released its
        // sessions.
        exit::register(&host_context.shared);

        let event_loop = EventLoop::new().map_err(thread_error)?;
        client.signal().set_event_loop(event_loop.handle());
        let dialer = Dialer::new(self.addresses, self.options.logger.clone(), random_fraction)
            .pinned(self.is_pinned);
        // The sockets need the `Registration`, their handle to the event loop, which only `make`
        // receives. `made` carries them out of that closure.
        let mut made = None;
        let make = |registration| -> io::Result<Box<dyn Service>> {
            let sockets = Mutex::new(Sockets::new(dialer, self.options, registration));
            let shared = made.insert(Arc::new(Shared { sockets, has_socket_work: false.into() }));
            Ok(Box::new(LoopService(Arc::clone(shared))))
        };
        event_loop.handle().register(make).map_err(thread_error)?;
        let shared = made.ok_or_else(|| thread_error(io::ErrorKind::Other.into()))?;

        let thread = Builder::new().name("quorate-client".into());
        let thread = thread.spawn(move || run(host, &host_context, event_loop, &shared));
        thread.map(|_| client).map_err(thread_error)
    }
}

/// Runs the client's thread, which serves the handles and the sockets.
fn run(mut host: LinkLoop, context: &HostContext, event_loop: EventLoop, shared: &Shared) {
    // A panic is caught so that `host.end` can fail the open calls, which would otherwise wait for
    // ever.
    let served = catch_unwind(AssertUnwindSafe(|| serve(&mut host, context, event_loop, shared)));
    if served.is_err() || context.shared.signal.has_panicked() {
        host.end(LinkLoop::PANICKED);
    } else {
        host.end("all handles were dropped");
    }
}

/// Turns the client until no handle is left, or one of its tasks has panicked.
fn serve(host: &mut LinkLoop, context: &HostContext, mut event_loop: EventLoop, shared: &Shared) {
    let clock = context.clock;
    let signal = &context.shared.signal;
    // The client is wanted while it has a handle, a queued call or a caller that waits.
    while host.is_wanted() && !signal.has_panicked() {
        // This acknowledges the wake-up. Its result, whether a host must stop, is ignored, because
        // a remote client ends only with its last handle.
        signal.poll_stopped();
        let now = clock.now().mono;
        host.begin_turn(now);
        let mut sockets = shared.sockets.lock();
        // Receive, run the calls of the handles, and then send the requests that they have made.
        // `next` is the earliest time at which any part needs another turn.
        let next = sockets.turn(&mut host.link, now);
        #[cfg(feature = "tls-no-provider")]
        let next = next.min(sockets.reload_certificates(clock.now()));
        let turn = host.turn(now);
        sockets.send(&mut host.link, now);
        let next = next.min(sockets.next_dial(&host.link)).min(turn.next);
        drop(sockets);
        // If the link wants to leave its member, the next turn closes the connection and dials
        // another.
        let more = turn.more || host.link.reason_to_leave().is_some();
        let left = if more { Duration::ZERO } else { next.saturating_sub(clock.now().mono) };
        // A remote client has no disk to wait for.
        let is_blocked = false;
        let has_socket_work = || shared.has_socket_work.swap(false, Ordering::AcqRel);
        event_loop.serve_until(left, || has_socket_work() || signal.has_work(is_blocked));
    }
}

/// The state that the client's loop shares with its service on the event loop. Both run on one
/// thread, so the mutex and the atomic are needed only because a `net::Service` must be `Send`.
struct Shared {
    sockets: Mutex<Sockets>,
    /// Whether a socket has had an event, or the service was woken, since the client's last turn.
    has_socket_work: AtomicBool,
}

/// The event loop's side of the sockets. It only records that there is work, because the work needs
/// the link, which [`serve`] has.
struct LoopService(Arc<Shared>);

impl Service for LoopService {
    fn notice(&mut self, number: usize, event: &Event) {
        self.0.sockets.lock().notice(number, event);
        self.0.has_socket_work.store(true, Ordering::Release);
    }

    fn turn(&mut self) -> NextTurn {
        self.0.has_socket_work.store(true, Ordering::Release);
        // `serve` keeps the timeouts, so this service needs no timer.
        NextTurn::Within(Duration::MAX)
    }
}

/// Returns a random number from 0 to 1 for the jitter of reconnections, or one half if the system
/// provides no random bytes.
fn random_fraction() -> f64 {
    let drawn = crate::sys::random::bytes().map_or(1 << 31, u32::from_le_bytes);
    f64::from(drawn) / f64::from(u32::MAX)
}
