//! [`Host`], which connects a node to its log, its transport and its client handles, and one turn
//! of its run loop.
//!
//! This file has the state of a host, the outline of a turn, and the end of the node. The steps of
//! a turn are in `steps` (input and timeouts), `ticks` and `drain` (output), and those of optional
//! features in `healing`, `stopping` and `manual`. `builder`, `open` and `variants` create hosts.
//!
//! Invariants: a message that depends on a write is sent only after the fsync. Only a drained node
//! is ticked. A turn takes a bounded amount of input, and none while the node waits for its disk.

mod builder;
mod drain;
mod healing;
mod manual;
mod open;
mod steps;
mod stopping;
mod ticks;

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

pub use self::{builder::HostBuilder, manual::Woken, open::HostError};
use self::{healing::Healing, manual::Manual};
use crate::{
    base::{id::NodeId, op::Identities, time::Now},
    client::{Client, NodeGone, Shared, completion::Failure, mailbox::Calls},
    core::node::{Ended, Message, Mistake, Node},
    driver::{
        BackgroundTask, BackgroundTaskDone, Inbox, Meter, Probes, SystemClock, Transport,
        clock::TurnClock,
        disk::{ClosedFlag, Disk, Job, Queue},
        dispatch::Dispatcher,
        handle_loop::HandleLoop,
        inbox::Arrivals,
        loop_waker::LoopWaker,
        probes::Permission,
        random::RandomSource,
        server::Server,
        transport::{NameProbes, Sockets},
    },
    storage::disk::jobs::SCRUB_INTERVAL,
    sys::net::LoopHandle,
};

/// A node together with its log, its transport and the requests of its client handles.
///
/// Open one with [`Host::builder`], and turn it on your own loop as the
/// [manual](crate::manual::embedding) describes. With a [`Transport`], a
/// [`Driver`](crate::driver::Driver) can run it on a thread instead.
///
/// ```
/// use quorate::{ClusterId, Config, Host, NodeId, Service, store::MemoryStore};
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let id = NodeId::new(1).expect("not 0");
/// let config = Config::founding(ClusterId::named("demo"), id, [id]).found_at_once(true);
/// let mut host = Host::builder(config.build()?).open(MemoryStore::new())?;
/// let service = Service::new(host.client());
/// tokio::spawn(async move {
///     loop {
///         let turn = host.turn(host.now());
///         // Send `turn.messages`. Other tasks deliver the incoming ones to `host.inbox()`.
///         if let Some(ended) = turn.ended {
///             return ended;
///         }
///         let _ = tokio::time::timeout(turn.timeout, host.woken()).await;
///     }
/// });
/// service.put("/greeting", "hello").await?;
/// # Ok(()) }
/// ```
pub struct Host {
    node: Node,
    disk: Disk,
    transport: Box<dyn Transport>,
    /// The state that the host shares with its handles.
    shared: Arc<Shared>,
    dispatcher: Dispatcher,
    /// The member's side of remote clients, and of gateways such as the ZooKeeper listener.
    server: Server,
    /// The system's clock, even in a simulation. The handles' clock is in `shared`.
    clock: SystemClock,
    /// The handles' clock, while the application supplies the time of each turn.
    turn_clock: Option<TurnClock>,
    tick_interval: Duration,
    /// The time at which the node's next tick is due. It is zero until the first.
    next_tick: Duration,
    /// The number of ticks that the idle host is sleeping through.
    deferred_ticks: u32,
    request_timeout: Duration,
    /// The name that the transport has for this member. For a self-healing host, that is the server
    /// number, which may differ from the node's id.
    id: NodeId,
    inbox: Inbox,
    /// The frames and packets that were taken from the inbox, and exceeded the bound of a turn.
    arrivals: Arrivals,
    /// The same for the calls that were taken from the mailbox.
    calls: Calls,
    /// Whether another host may replace this one and take over its handles, as in a `Member`.
    has_successor: bool,
    /// The transport's sockets, until a driver serves them.
    sockets: Option<Sockets>,
    /// The tasks that the turns have produced, until they are run or taken.
    background_tasks: Vec<BackgroundTask>,
    /// The events of the calls that the project's simulations make on the node itself.
    #[cfg(quorate_dev)]
    pub(crate) call_events: Vec<crate::core::node::Event>,
    /// The time until which the host keeps publishing views after the last read of one. `None`
    /// while no view is published.
    publish_until: Option<Duration>,
    /// The number of outstanding background tasks of the log.
    outstanding_log_tasks: usize,
    next_scrub: Duration,
    /// The time at which the transport is next asked for the reachability of peers.
    next_peers_update: Duration,
    /// The Raft leader at the last tick.
    last_leader: Option<NodeId>,
    /// The transport's means to contact every address behind a member's DNS name, by which an empty
    /// node looks for an existing cluster.
    name_probes: Option<NameProbes>,
    next_name_probes: Duration,
    /// The metrics.
    meter: Meter,
    /// Whether this turn has notified any handle.
    woke_handles: bool,
    /// Whether the host has failed its pending requests for good. Further turns do nothing.
    has_ended: bool,
    /// Whether the first turn drains the node, so that the node can be ticked before it takes
    /// input. Until its first tick, it would date requests at time zero, which may be far from a
    /// clock that the application supplies.
    drains_before_first_tick: bool,
    random: RandomSource,
    /// `None` unless the host is [self-healing](HostBuilder::self_healing).
    healing: Option<Healing>,
    /// Created on first use, so that a host without probes does not copy its status for them.
    probes: OnceLock<Probes>,
    /// This process's record of whether the cluster has permitted it to stop, which only one voter
    /// at a time may do.
    stop_permission: Arc<Permission>,
    /// The earliest time of the next attempt to release a stale permission to stop: one that names
    /// this member but was not granted to this process, as after a restart.
    next_permission_release: Duration,
    /// The earliest time at which the permission to stop is renewed again.
    next_permission_renewal: Duration,
    /// The state of a manual host, whose messages the application sends. `None` if the host has a
    /// transport.
    manual: Option<Manual>,
    waker: LoopWaker,
}

/// The result of [`Host::turn`].
#[derive(Debug)]
#[non_exhaustive]
#[doc(alias = "Ready")]
pub struct Turn {
    /// The messages to send to other servers. Empty if the host has a [`Transport`].
    pub messages: Vec<Message>,
    /// The longest time to wait before the next turn. It is zero if work remains.
    pub timeout: Duration,
    /// The cause, if the node has ended. Further turns then do nothing.
    pub ended: Option<Ended>,
    /// The time of the next tick or of a handle's next timer, on the clock of [`Now::mono`]. It is
    /// for a loop in virtual time.
    pub next_tick: Duration,
    /// Whether work remains, so that `timeout` is zero.
    pub(crate) has_more: bool,
    /// Whether any handle may have been notified.
    #[cfg_attr(not(feature = "sim"), allow(dead_code, reason = "only the simulator polls"))]
    pub(crate) woke_handles: bool,
}

/// # Turning and inspecting
impl Host {
    /// Runs one iteration of the loop: takes input, ticks if due, drains the node, and responds.
    ///
    /// This blocks only on the log, and not at all under a [`Driver`](crate::driver::Driver) or
    /// with [disk jobs](HostBuilder::disk_jobs). The time between two turns counts for leases and
    /// elections. If it exceeds two election timeouts (together 1 s by default), it is taken as a
    /// pause: a Raft leader counts only those two towards the expiry of leases, and no election is
    /// hastened. The handles count the whole pause against their leases.
    ///
    /// [`Now::mono`] may have any origin: the handles' clock ([`Client::now`]) adopts it. It must
    /// keep pace with real time, as [`now`](Self::now) does. If it falls behind, as `Instant` does
    /// during a suspend, the host logs a warning and follows the machine's clock. The lost time
    /// counts against the leases that were obtained before it, and [`Client::now`] stays ahead by
    /// that much. If it runs fast, leases expire early, and the host reports
    /// [`Mistake::FastClock`]. For virtual time, use [`HostBuilder::simulated`].
    #[doc(alias = "poll")]
    pub fn turn(&mut self, now: Now) -> Turn {
        self.waker.begin_turn(&self.shared.signal);
        let mut turn = self.turn_without_tasks(now);
        self.run_background_tasks();
        self.waker.end_turn(&mut turn, &self.shared.signal, self.is_paused());
        turn
    }

    /// Runs a turn, and leaves the background tasks of a host with a transport to the caller.
    pub(crate) fn turn_without_tasks(&mut self, now: Now) -> Turn {
        if !self.has_ended {
            // This lets a handle detect that it would block the thread that must complete its call.
            self.shared.signal.loop_thread().note_turn();
        }
        // `lag` is the time by which the caller's clock has fallen behind the machine's.
        let lag = match &mut self.turn_clock {
            Some(clock) => clock.align(now.mono),
            None => Duration::ZERO,
        };
        let now = Now { mono: now.mono.saturating_add(lag), ..now };
        // A caller's clock that runs fast cannot be corrected, so the node reports it in its
        // status.
        if self.turn_clock.as_mut().is_some_and(TurnClock::take_is_fast) {
            self.node.report_mistake(Mistake::FastClock);
        }

        let mut turn = if self.is_manual() { self.manual_turn(now) } else { self.run_turn(now) };

        // The caller compares this time with its own clock, which is behind by `lag`.
        turn.next_tick = turn.next_tick.saturating_sub(lag);
        turn
    }

    /// Runs the part of a turn that is the same with and without a transport.
    fn run_turn(&mut self, now: Now) -> Turn {
        self.dispatcher.begin_turn(now.mono);
        if self.has_ended {
            // `false`: a host that has ended has no work left.
            return self.finish_turn(false, now.mono);
        }

        // Another thread or task of this member has panicked, and the member must not run without
        // it.
        if self.shared.signal.has_panicked() {
            self.node.end_after_panic();
        }
        let served = self.serve_handles(now);
        self.woke_handles |= served.ran_timers_or_tasks;
        let mut has_more = served.has_more;

        let has_client_work = self.server.transmit(now.mono);
        // A paused host reads no requests, so further turns would only spin.
        has_more |= has_client_work && !self.is_paused();

        // These two steps do something only on a self-healing host.
        self.supervise(now.mono);
        has_more |= self.rejoin();

        self.end_with_node();
        self.update_metrics_and_probes(now.mono);
        self.finish_turn(has_more, now.mono)
    }

    /// Takes the tasks that the caller must run, and report to
    /// [`background_task_done`](Self::background_task_done).
    pub(crate) fn take_background_tasks(&mut self) -> Vec<BackgroundTask> {
        std::mem::take(&mut self.background_tasks)
    }

    /// Runs the background tasks here, or as disk jobs.
    fn run_background_tasks(&mut self) {
        for task in self.take_background_tasks() {
            if let Some(done) = self.disk.run_task(task) {
                self.background_task_done(done);
            }
        }
    }

    /// Accepts the result of [`BackgroundTask::run`]. A failed task ends the node in the next turn.
    pub(crate) fn background_task_done(&mut self, done: BackgroundTaskDone) {
        self.outstanding_log_tasks = self.outstanding_log_tasks.saturating_sub(1);
        self.disk.submit(Job::ChoreDone(done.0));
    }

    /// Returns a client without identities, which has the permissions that ACLs grant to everyone.
    /// See [`client`](crate::client).
    pub fn client(&self) -> Client {
        if !self.has_ended {
            // If this thread blocks on the handle and no turn ever runs, an error is logged.
            self.shared.signal.loop_thread().note_client(&self.shared.logger());
        }
        Client::new(Arc::clone(&self.shared), Identities::none())
    }

    /// Returns the node, for inspection.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Asks for a new cluster, which founders with empty storage wait for. Call this on one of
    /// them, once, and not at every start. See [`Node::found`].
    #[doc(alias("init", "initialize", "bootstrap"))]
    pub fn found(&mut self) -> bool {
        self.node.found()
    }

    /// Returns the liveness, readiness and pre-stop probes. They stay valid if the host is moved
    /// into a task or a [`Driver`](crate::driver::Driver).
    #[doc(alias("health", "may_stop"))]
    pub fn probes(&self) -> Probes {
        let probes = self.probes.get_or_init(|| {
            let is_simulated = self.shared.signal.is_simulated();
            // Outside a simulation, the probes use the system's clock. The handles' clock stands
            // still until the first turn, so a host that is never turned would seem alive.
            let clock = if is_simulated { self.shared.clock.clone() } else { self.clock.handle() };
            // A self-healing host is known by its server number, and not by its member id.
            let is_numbered = self.healing.is_some();
            let permission = Arc::clone(&self.stop_permission);
            Probes::new(self.client(), &self.node, is_numbered, clock, self.sleep_max(), permission)
        });
        // `end` stops only the probes that exist at that time.
        if let Some(ended) = self.final_end() {
            probes.stop(&ended.to_string());
        }
        probes.clone()
    }

    /// Returns the member's id, or its server number if it is
    /// [self-healing](HostBuilder::self_healing). The transport knows it by this name.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Checks the invariants of the node, and of the channels to its clients.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        self.node.check_invariants()?;
        self.server.check_invariants()
    }

    /// Returns the node, for input before the first turn, and so that the simulator can corrupt its
    /// memory.
    #[cfg(any(feature = "sim", feature = "tcp"))]
    pub(crate) fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    #[cfg(test)]
    pub(super) fn without_entropy(mut self) -> Self {
        let none = crate::driver::dispatch::Entropy::new(|| Err("none".into()));
        self.dispatcher = Dispatcher::new(Arc::clone(&self.shared), none);
        self
    }

    #[cfg(test)]
    pub(super) fn next_due(&self) -> Duration {
        self.next_tick
    }

    #[cfg(test)]
    pub(super) fn log_status(&self) -> Option<crate::storage::wal::WalStatus> {
        match self.disk.log()? {
            super::Log::Wal(wal) => Some(wal.status()),
            _ => None,
        }
    }

    /// Starts a transfer of the Raft leadership, if this member has it, and then tells remote
    /// clients to move to another member. Returns `true` while that, or the release of a dropped
    /// guard or session, is in progress.
    ///
    /// For a graceful shutdown, [close](crate::service::Service::close) the services first. Then
    /// keep turning the host while this returns `true`, and drop it. Give up after a second, or
    /// after several if the members are far apart or their disks are slow.
    #[doc(alias = "shutdown")]
    pub fn prepare_to_stop(&mut self) -> bool {
        if self.has_ended {
            return false;
        }
        // Each step starts only when the previous one has finished: the releases of locks and
        // sessions, the transfer of the leadership, and the move of remote clients.
        self.is_releasing()
            || self.node.hand_over()
            || self.server.dismiss_clients(&mut self.node, self.dispatcher.routes.now)
    }

    /// Returns whether the release of a guard or a session is queued or in flight.
    fn is_releasing(&self) -> bool {
        self.shared.mailbox.is_releasing()
            || self.calls.iter().any(|(_, call)| call.is_release())
            || self.dispatcher.is_releasing()
    }

    /// Moves the transport's sockets, if any, to the given event loop.
    pub(super) fn move_sockets(&mut self, to: &LoopHandle) -> io::Result<()> {
        match self.sockets.take() {
            Some(sockets) => sockets.move_to(to),
            None => Ok(()),
        }
    }

    /// Takes the gauges that the host has published as metrics. They keep their last values until
    /// the caller retires them.
    #[cfg(feature = "tcp")]
    pub(super) fn take_gauges(&mut self) -> super::Gauges {
        self.meter.take_gauges()
    }

    /// Returns the clock with which a driver must run all further turns. It continues the time of
    /// any turns that the application has already run.
    pub(super) fn take_clock(&mut self) -> SystemClock {
        match self.turn_clock.take() {
            Some(turn_clock) => turn_clock.into_system(),
            None => self.clock,
        }
    }

    /// Moves the log's writes to the thread that calls [`Queue::work`].
    pub(super) fn offload_disk(&mut self) -> Option<Arc<Queue>> {
        self.disk.offload(self.tick_interval)
    }

    /// Returns the flag that, once set, keeps further jobs of the log from starting. Returns `None`
    /// if the log has left this thread.
    pub(super) fn closed_flag(&self) -> Option<ClosedFlag> {
        self.disk.closed_flag()
    }

    /// Returns whether the host takes no input until a write completes: its node is blocked, or is
    /// about to be replaced.
    pub(super) fn is_paused(&self) -> bool {
        self.node.is_blocked() || self.awaits_new_id()
    }

    /// Moves the log's writes to a simulated disk thread.
    #[cfg(feature = "sim")]
    pub(crate) fn simulated_writer(&mut self) -> Option<crate::driver::Writer> {
        self.offload_disk().and_then(crate::driver::Writer::new)
    }

    /// Sets whether the results of disk jobs are hidden, because the simulated disk is still busy.
    #[cfg(feature = "sim")]
    pub(crate) fn hold_disk_results(&mut self, is_held: bool) {
        if let Disk::Spawned(spawned) = &mut self.disk {
            spawned.holds_results = is_held;
        }
    }

    /// Publishes a view of the tree, which handles read without a turn. It does so only while there
    /// are readers, because sharing the tree slows writes.
    fn publish_view(&mut self, now: Duration) {
        let published = &self.shared.published;
        // A handle has read the view, or has asked for one, since the last turn.
        if published.take_was_requested() {
            self.publish_until = Some(now.saturating_add(self.tick_interval * PUBLISH_TICKS));
        }

        let Some(until) = self.publish_until else { return };
        if now < until && self.may_publish() {
            drop(published.publish(Some(self.node.view())));
        } else {
            self.publish_until = None;
            drop(published.publish(None));
        }
    }

    /// Returns whether handles may read the tree. They must not see one that has diverged from the
    /// cluster's (the node is then *quarantined*), or that is older than the tree of the previous
    /// host's node (the *read floor*).
    fn may_publish(&self) -> bool {
        !self.node.is_quarantined() && self.node.check_read_floor().is_ok()
    }

    /// Updates the published view, if there is one. Call this before handles are notified, so that
    /// they never see an older tree afterwards.
    fn renew_view(&self) {
        if self.shared.published.is_older(self.node.zxid()) && self.may_publish() {
            drop(self.shared.published.publish(Some(self.node.view())));
        }
    }

    /// Schedules a scrub of the stored files. It has the lowest priority, so the log must be idle.
    fn scrub(&mut self, now: Duration) {
        if now < self.next_scrub || self.outstanding_log_tasks > 0 || self.node.is_blocked() {
            return;
        }
        self.next_scrub = now.saturating_add(SCRUB_INTERVAL);
        self.disk.submit(Job::Scrub);
    }

    fn update_metrics_and_probes(&mut self, now: Duration) {
        if self.has_ended {
            return;
        }
        self.meter.publish(now, &self.node, &*self.transport, &self.shared.mailbox);
        if let Some(probes) = self.probes.get() {
            probes.observe(&self.node, &mut *self.transport);
        }
    }

    /// Ends the host if its node has ended, unless self-healing is about to replace that node.
    fn end_with_node(&mut self) {
        let Some(ended) = self.node.ended() else { return };
        if !self.awaits_new_id() {
            let why = ended.to_string();
            self.end(&why);
        }
    }

    /// Returns the cause of the node's end, once the host has ended too. A node that will be
    /// replaced is not reported.
    fn final_end(&self) -> Option<&Ended> {
        if self.has_ended { self.node.ended() } else { None }
    }

    /// Fails all pending requests, and stops taking input.
    fn end(&mut self, why: &str) {
        self.has_ended = true;
        // No result needs a turn any more, so this thread may block on a handle again.
        self.shared.signal.loop_thread().clear();
        if let Some(probes) = self.probes.get() {
            probes.stop(why);
        }
        self.meter.end(&self.node, &*self.transport, &self.shared.mailbox);

        // If another host follows, the handles stay open, and only their pending calls fail. None
        // follows a panic, so those calls must not be told to retry.
        let has_panicked = self.shared.signal.has_panicked() || thread::panicking();
        let is_last = !self.has_successor || self.shared.signal.is_stopped() || has_panicked;
        let gone = if is_last { NodeGone::Closed(why.to_owned()) } else { NodeGone::Replaced };
        self.shared.mailbox.detach_host(&gone);
        self.shared.published.publish(None);
        // The next host must not serve reads from a tree that is older than this one.
        *self.shared.read_position.lock() = Some(self.node.read_position());

        // Discard the frames. Their senders retransmit them.
        self.inbox.take_all();
        self.arrivals = Arrivals::default();
        for (_, call) in self.calls.drain(..) {
            call.fail(Failure::Gone(&gone));
        }
        self.dispatcher.end(&gone);
        self.server.end(&gone);
        if is_last {
            self.shared.end(why);
        }
    }

    /// Builds the result of a turn. `more` is whether work remains.
    fn finish_turn(&mut self, more: bool, now: Duration) -> Turn {
        let next_tick = if self.is_paused() {
            // Nothing can happen until the disk completes, which causes a turn of its own.
            self.next_tick.max(now.saturating_add(self.tick_interval))
        } else {
            self.next_tick
        };
        // A retransmission to a client, or a timer of a handle, may be due before the tick.
        let next_tick = self.shared.timers.next_deadline(next_tick.min(self.server.deadline()));
        Turn {
            messages: Vec::new(),
            timeout: if more { Duration::ZERO } else { next_tick.saturating_sub(now) },
            has_more: more,
            next_tick,
            woke_handles: std::mem::take(&mut self.woke_handles) || self.has_ended,
            ended: self.final_end().cloned(),
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(if thread::panicking() {
                "the node stopped because of a panic: see the standard error of the process"
            } else {
                "the node was stopped"
            });
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("id", &self.id)
            .field("next_tick", &self.next_tick)
            .field("over", &self.has_ended)
            .finish_non_exhaustive()
    }
}

/// The number of ticks for which views are published after the last one was read.
const PUBLISH_TICKS: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::Testbed;

    #[test]
    fn a_violated_invariant_ends_the_host() {
        // Three hosts that have bootstrapped their cluster. `now` is their virtual time.
        let mut testbed = Testbed::new();
        let mono = *testbed.now.lock().expect("it is not poisoned");
        let host = testbed.hosts[0].as_mut().expect("it runs");
        assert_eq!(host.check_invariants(), Ok(()));
        // The node stops as if its own check had found this violation. The text is arbitrary, as is
        // the wall clock of the turn below.
        host.node.end_with_violation("a gap".to_owned());
        let ended = host.turn(Now { mono, wall_ms: 7 }).ended.expect("it has ended");
        assert!(ended.to_string().contains("a gap"), "{ended}");
        assert_eq!(host.check_invariants(), Err("a gap".to_owned()));
    }
}
