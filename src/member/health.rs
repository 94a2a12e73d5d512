//! The liveness, readiness and pre-stop probes of a [`Member`].
//!
//! These are the probes that an orchestrator sends, not those with which instances discover each
//! other. Each check blocks its thread, so the async methods run it on a thread of its own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use crossbeam_channel::Sender;
use parking_lot::Mutex;

use super::{
    Member,
    controller::{Controller, stop_request},
    runtime::Signal,
};
use crate::{
    base::{id::NodeId, mutant::Mutant},
    client::Client,
    core::node::{NotReady, Status, Waiting},
    driver::{
        Health, Unhealthy,
        probes::{Permission, RESPONSE_TIMEOUT, shared_check::SharedCheck, stopping},
    },
    transport::tcp::TcpHandle,
};

/// # Health
impl Member {
    /// Returns the reason why the instance cannot serve yet, with the remedy.
    pub fn waiting(&self) -> Option<String> {
        self.controller.lock().waiting().map(str::to_owned)
    }

    /// Returns the liveness and readiness of this member. Blocks for at most 1 s, or for 2 s the
    /// first time that the member is ready. In async code use [`health_async`](Self::health_async).
    ///
    /// ```no_run
    /// # fn example(member: &quorate::Member) {
    /// let health = member.health();
    /// let code = if health.ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub fn health(&self) -> Health {
        self.prober().health()
    }

    /// Returns the [`health`](Self::health) without blocking the caller, on any runtime.
    ///
    /// The check runs on a thread of its own, so that it also completes if the member's thread
    /// hangs. Concurrent calls share one check.
    ///
    /// ```no_run
    /// # async fn example(member: &quorate::Member) {
    /// let code = if member.health_async().await.ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub async fn health_async(&self) -> Health {
        let prober = self.prober();
        run_on_thread(&self.probes.health, move || prober.health()).await
    }

    /// Checks that the cluster keeps its quorum without this instance. For a pre-stop probe.
    ///
    /// Only one voter at a time gets permission to stop. The permission ends after a minute, or
    /// when the instance has restarted and is ready. A shutdown that begins within that minute
    /// keeps the permission until the instance has stopped, however long that takes. Learners may
    /// always stop.
    ///
    /// A voter whose disk has hung for half of the request timeout may stop if the others are a
    /// quorum. It then neither votes nor acknowledges writes for a minute, even if its disk
    /// recovers, so that no other voter gets permission to stop by counting on it.
    ///
    /// Usually returns after one write and one exchange with the leader. It waits for a voter that
    /// is running but has not caught up, for at most the request timeout (10 s by default).
    ///
    /// # Errors
    ///
    /// Returns the reason why the instance should not stop yet. Retry later.
    pub fn may_stop(&self) -> Result<(), String> {
        let decision =
            self.probes.may_stop.run(|reporter| reporter.report(self.prober().may_stop()));
        self.client.block_on(decision).expect(NO_PANIC)
    }

    /// Checks as [`may_stop`](Self::may_stop) does, without blocking the caller.
    ///
    /// Concurrent calls share one check. Dropping the future does not cancel it, so the instance
    /// may still get the permission.
    ///
    /// # Errors
    ///
    /// Returns the reason why the instance should not stop yet. Retry later.
    pub async fn may_stop_async(&self) -> Result<(), String> {
        let prober = self.prober();
        run_on_thread(&self.probes.may_stop, move || prober.may_stop()).await
    }

    fn prober(&self) -> Prober {
        Prober {
            client: self.client.clone(),
            controller: Arc::clone(&self.controller),
            transport: self.transport.clone(),
            signals: self.signals.clone(),
            state: Arc::clone(&self.probes),
        }
    }
}

/// The state that the probes of an instance share.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// This voter's permission to stop, which `may_stop` obtains. The cluster grants it to one
    /// voter at a time.
    pub(super) permission: Arc<Permission>,
    has_been_ready: AtomicBool,
    /// The checks in progress, which concurrent callers share.
    health: SharedCheck<Health>,
    may_stop: SharedCheck<Result<(), String>>,
}

impl Probes {
    pub(super) fn new(permission: Arc<Permission>) -> Self {
        Self { permission, ..Self::default() }
    }
}

/// The parts of a [`Member`] that its probes need. Dropping this does not stop the instance.
#[derive(Clone)]
struct Prober {
    client: Client,
    controller: Arc<Mutex<Controller>>,
    transport: TcpHandle,
    signals: Sender<Signal>,
    state: Arc<Probes>,
}

impl Prober {
    fn health(&self) -> Health {
        let mut warnings = Vec::new();
        let ready = match self.status() {
            Ok(status) => {
                // The status also repeats the controller's warnings. Those are added below instead,
                // so that they appear even without a node.
                warnings.clone_from(&status.own_warnings);
                self.check_ready(&status).map(|()| status.id)
            }
            Err(cause) => Err(cause),
        };
        if let Ok(id) = ready {
            self.release_permission_once(id);
        }
        // `for_node` is the part of the controller's report that the node repeats in its status.
        warnings.extend_from_slice(&self.controller.lock().report().for_node.warnings);
        Health::new(ready.err(), warnings, &self.state.has_been_ready)
    }

    /// Checks the readiness with the present state of the connections.
    fn check_ready(&self, status: &Status) -> Result<(), Unhealthy> {
        let peers = self.transport.status().peers;
        readiness(status, &self.controller.lock(), |id| {
            peers.iter().any(|peer| peer.peer == id && peer.connected)
        })
    }

    /// The first time that the member is ready, releases a permission to stop that it has obtained
    /// before its restart. The host would release it a moment later, but the caller may ask the
    /// next voter to stop as soon as this one is ready.
    fn release_permission_once(&self, id: NodeId) {
        if self.state.has_been_ready.swap(true, Ordering::SeqCst) {
            return;
        }
        let permission = &self.state.permission;
        permission.release(&self.client, id);
        self.client.block_on_timeout(Some(RESPONSE_TIMEOUT), permission.released());
    }

    fn may_stop(&self) -> Result<(), String> {
        // The instance is still checking that its store is no copy. Its node has not started, so no
        // status shows yet whether it is a voter.
        if self.controller.lock().is_verifying() {
            return Err("the instance is starting: retry".to_owned());
        }
        let status = self.status().map_err(|error| error.to_string())?;
        // Only a voter's stop can cost the quorum.
        if !status.members.get(&status.id).is_some_and(|member| member.voter) {
            return Ok(());
        }

        // The request calls the closure to make the controller take a turn.
        let request = stop_request(&self.client, Arc::clone(&self.controller), || {
            // A full channel already has a signal.
            let _ = self.signals.try_send(Signal::Wake);
        });
        let timeout = request.timeout();
        let decision = request.run(status.id, &self.state.permission);
        // The request keeps its own deadline, unless the node's thread hangs.
        let result = self.client.block_on_timeout(Some(timeout + RESPONSE_TIMEOUT), decision);
        result.unwrap_or_else(|| Err(stopping::timed_out(timeout)))
    }

    /// Returns the node's status, or the reason why there is none.
    fn status(&self) -> Result<Status, Unhealthy> {
        let result =
            self.client.status().wait_timeout(RESPONSE_TIMEOUT).ok_or(Unhealthy::Unresponsive)?;
        result.map_err(|error| {
            let controller = self.controller.lock();
            let message = controller.waiting().map_or_else(|| error.to_string(), str::to_owned);
            // The instance has stopped, whether or not it has left the cluster.
            if controller.has_left().is_some() {
                return Unhealthy::Stopped(message);
            }
            // The mailbox is closed because the node's thread has panicked. The controller does not
            // know that yet, and would only name what it was waiting for.
            if self.client.mailbox().is_closed() {
                return Unhealthy::Stopped(error.to_string());
            }
            // The member is replacing its node, so it reports a wait. A stop would fail not only
            // `Health::ready`, but also `alive` and `has_been_ready`. The orchestrator would then
            // restart the process, or take it out of its load balancer, during a recovery.
            Unhealthy::Waiting { cause: Waiting::Cluster(message.clone()), message }
        })
    }
}

/// Runs a blocking probe for an async caller.
///
/// The probe needs a thread: timers run on the node's thread, whose hang it has to report.
async fn run_on_thread<T: Clone + Send + Sync + 'static>(
    check: &SharedCheck<T>,
    probe: impl FnOnce() -> T + Clone + Send + 'static,
) -> T {
    let result = check.run(|reporter| {
        let work = move || reporter.report(probe());
        let builder = thread::Builder::new().name("quorate-probe".to_owned());
        if builder.spawn(work.clone()).is_err() {
            // Blocking is better than reporting a failure that the member does not have.
            work();
        }
    });
    result.await.expect(NO_PANIC)
}

/// Checks whether the member is ready.
///
/// This applies the node's rule, and adds what only the instance knows: the addresses of the
/// members, whether the connection to the leader is open at this moment, and whether the member is
/// about to become a voter.
pub(crate) fn readiness(
    status: &Status,
    controller: &Controller,
    is_connected: impl Fn(NodeId) -> bool,
) -> Result<(), Unhealthy> {
    let result = Unhealthy::check(status, is_connected, |cause| match controller.waiting() {
        Some(reason) => reason.to_owned(),
        None => controller.describe(cause),
    });
    // A node's commit is overdue if its cluster commits nothing. With an anchor, such a node may be
    // one of two voters that still hear each other but cannot commit, as when a disk is full. The
    // node would then blame an election or the transport, and the controller knows the real reason.
    let is_commit_overdue = status.is_commit_overdue && controller.settings().anchor.is_some();
    if is_commit_overdue && matches!(result, Err(Unhealthy::NoLeader | Unhealthy::NotReady(_))) {
        if let Some(reason) = controller.waiting() {
            let cause = Waiting::Cluster(reason.to_owned());
            return Err(Unhealthy::Waiting { cause, message: reason.to_owned() });
        }
    }
    result?;
    // Otherwise a rolling update would stop the next voter before this one has its vote.
    if controller.awaits_promotion(status) && !Mutant::ReadyBeforeVote.active() {
        return Err(Unhealthy::NotReady(NotReady::AwaitingPromotion));
    }
    Ok(())
}

const NO_PANIC: &str = "a probe does not panic";
