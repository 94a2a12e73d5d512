//! One turn of the run loop.
//!
//! Invariants: what must be durable first is sent only after its fsync; a tick is taken on a
//! drained node; no turn takes more than its share of what has arrived, and none
//! takes anything while the node waits for its disk.

mod drain;
mod ticks;

use std::{collections::BTreeSet, fmt, io, path::Path, sync::Arc, thread, time::Duration};

use thiserror::Error;

use crate::{
    client::{
        Client, Clock, Error, NodeGone, Shared,
        call::Call,
        mailbox::{Answerable, Arrivals},
    },
    config::Config,
    driver::{
        BackgroundTask, BackgroundTaskDone, Differs, HostContext, Inbox, Log, Meter, SystemClock,
        Transport,
        clock::TurnClock,
        disk::{Disk, Job, Queue},
        dispatcher::{Dispatcher, Entropy},
        transport::Sockets,
    },
    id::NodeId,
    net::LoopHandle,
    node::{Ended, Node, OpenError, Restored},
    op::Identities,
    time::Now,
    wal::{OsFs, WalError},
};

/// A node with its log, its transport and the requests of its handles.
///
/// [`Driver::spawn`](crate::driver::Driver::spawn) gives it a thread. To drive it by hand, call
/// [`turn`](Self::turn) when something has arrived, and when the next tick is due.
///
/// ```
/// use std::time::Duration;
/// use quorate::{ClusterId, Config, NodeId, Now};
/// use quorate::driver::{Host, Inbox, Log, MemoryNetwork};
/// # use quorate::{Boot, StoreId, node::Restored};
/// let id = NodeId::new(1).expect("not 0");
/// let config = Config::founding(ClusterId::named("alone"), id, [id]).found_at_once(true).build()?;
/// let inbox = Inbox::new();
/// let line = MemoryNetwork::new().connect(id, inbox.clone());
/// # let (log, restored) = (Log::Memory, Restored::new(
/// #     StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 1 }));
/// // `log` and `restored` come from opening the data directory.
/// let mut host = Host::new(config, log, restored, line, inbox)?;
/// let client = host.client();
/// let write = client.create(&"/a".parse()?, "1", quorate::CreateMode::Persistent);
/// let mut mono = Duration::ZERO;
/// while !write.is_done() {
///     let turn = host.turn(Now { mono, wall_ms: 0 });
///     mono = turn.next_tick; // virtual time: nobody waits for it
/// }
/// assert!(write.wait().is_ok());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Host {
    node: Node,
    disk: Disk,
    transport: Box<dyn Transport>,
    shared: Arc<Shared>,
    dispatcher: Dispatcher,
    clock: SystemClock,
    /// The handles' clock, while the application supplies the time of each turn.
    turn_clock: Option<TurnClock>,
    tick_interval: Duration,
    next_tick: Duration,
    /// For how many ticks it has not asked to be woken.
    deferred_ticks: u32,
    /// How long a call waits for its answer.
    request_timeout: Duration,
    id: NodeId,
    arrivals: Arrivals,
    /// Whether another host may come after this one, for the same handles.
    has_successor: bool,
    /// Of the transport, until a driver serves them.
    sockets: Option<Sockets>,
    background: Vec<BackgroundTask>,
    /// Until when views are published though nobody reads them.
    publish_until: Option<Duration>,
    /// Tasks of the log that were handed out and have not come back.
    log_tasks_out: usize,
    next_scrub: Duration,
    /// When the transport is asked next how it reaches the others.
    next_peers: Duration,
    meter: Meter,
    /// Whether this turn has told handles something.
    told: bool,
    over: bool,
}

/// Why a host cannot be opened.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HostError {
    /// The data directory cannot be opened.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// What it holds does not fit the configuration.
    #[error(transparent)]
    Node(#[from] OpenError),
    /// An inbox belongs to one host: make a new one for each, also to open a host again.
    #[error("the inbox belongs to another host already: make one for each")]
    InboxTaken,
    /// The transport was made for another host.
    #[error(transparent)]
    Transport(#[from] Differs),
}

/// What a turn has led to.
#[derive(Debug)]
#[non_exhaustive]
pub struct Turn {
    /// Whether there is more to do than one turn takes: turn again at once.
    pub more: bool,
    /// When the next turn is due, on the clock of [`Now::mono`]: for a tick, or because the time of
    /// something is over that a handle waits for.
    pub next_tick: Duration,
    /// Work for another thread; or run it here, when it delays nobody.
    pub housework: Vec<BackgroundTask>,
    /// Whether handles may know something new. Whoever turns the host in the thread of the
    /// application looks at its completions then.
    pub told: bool,
    /// Why the node has ended, if it has; further turns do nothing.
    pub ended: Option<Ended>,
}

impl Host {
    /// A host for the member that `config` describes, on the data directory `dir`, which is made
    /// if it is not there. `inbox` is where the transport delivers.
    ///
    /// # Errors
    ///
    /// [`HostError`] says what is wrong with the directory or the configuration, and the remedy.
    pub fn open(
        config: Config,
        dir: &Path,
        transport: impl Transport + 'static,
        inbox: Inbox,
    ) -> Result<Self, HostError> {
        let (log, restored) = Log::open(Arc::new(OsFs), dir, config.cluster(), config.id())?;
        Self::new(config, log, restored, transport, inbox)
    }

    /// A host for the member that `config` describes, as `log` has restored it. `inbox` is where
    /// the transport delivers.
    ///
    /// # Errors
    ///
    /// [`HostError`] when what was restored does not fit the configuration, or the inbox has a
    /// host.
    pub fn new(
        config: Config,
        log: Log,
        restored: Restored,
        transport: impl Transport + 'static,
        inbox: Inbox,
    ) -> Result<Self, HostError> {
        let turn_clock = TurnClock::default();
        let shared = Arc::new(Shared::new(Arc::clone(&inbox.mailbox), turn_clock.handle()));
        let host_context = HostContext { inbox, shared, clock: SystemClock::start() };
        let mut host = Self::with_context(config, log, restored, transport, &host_context)?;
        host.has_successor = false;
        host.turn_clock = Some(turn_clock);
        Ok(host)
    }

    /// One of several hosts that follow each other.
    pub(crate) fn with_context(
        config: Config,
        log: Log,
        restored: Restored,
        transport: impl Transport + 'static,
        host_context: &HostContext,
    ) -> Result<Self, HostError> {
        let HostContext { inbox, shared, clock } = host_context;
        let (shared, clock) = (Arc::clone(shared), *clock);
        let made_for = transport.made_for();
        made_for.differs(config.id(), config.cluster(), inbox).map_or(Ok(()), Err)?;
        if !inbox.mailbox.occupy() {
            return Err(HostError::InboxTaken);
        }
        let tick_interval = config.tick_interval();
        let request_timeout = tick_interval.saturating_mul(config.limits().request_ticks_max);
        *shared.request_timeout.lock() = request_timeout;
        let id = config.id();
        let node = Node::open(config, restored)?;
        let meter = Meter::new(id, &transport);
        let dispatcher = Dispatcher::new(Arc::clone(&shared), Entropy::new(random_bytes));
        Ok(Self {
            node,
            disk: Disk::new(log, id),
            transport: Box::new(transport),
            shared,
            dispatcher,
            clock,
            turn_clock: None,
            tick_interval,
            next_tick: Duration::ZERO,
            deferred_ticks: 0,
            request_timeout,
            id,
            arrivals: Arrivals::default(),
            has_successor: true,
            sockets: made_for.sockets,
            background: Vec::new(),
            publish_until: None,
            log_tasks_out: 0,
            next_scrub: Duration::ZERO,
            next_peers: Duration::ZERO,
            meter,
            told: false,
            over: false,
        })
    }

    /// Replaces what a simulator has its own of: the clock of the handles, which must be the one
    /// of the turns, and the source of session secrets and recipe ids. To be called before
    /// [`client`](Self::client).
    ///
    /// Its handles belong to the thread that turns it. If that waited for an answer, there would
    /// never be one: so to wait for what is not there panics.
    #[must_use]
    pub fn simulated(
        mut self,
        clock: Clock,
        mut entropy: impl FnMut() -> [u8; 16] + Send + 'static,
    ) -> Self {
        let mailbox = Arc::clone(&self.shared.mailbox);
        mailbox.simulate();
        self.shared = Arc::new(Shared::new(mailbox, clock));
        *self.shared.request_timeout.lock() = self.request_timeout;
        self.turn_clock = None;
        self.dispatcher =
            Dispatcher::new(Arc::clone(&self.shared), Entropy::new(move || Ok(entropy())));
        self
    }

    /// Replaces the source of session secrets and recipe ids.
    #[cfg(all(feature = "sim", feature = "tcp"))]
    pub(crate) fn drawing(
        mut self,
        mut generate: impl FnMut() -> [u8; 16] + Send + 'static,
    ) -> Self {
        self.dispatcher =
            Dispatcher::new(Arc::clone(&self.shared), Entropy::new(move || Ok(generate())));
        self
    }

    /// One turn: takes what has arrived, ticks when it is time, drains the node, and answers.
    /// Blocks for nothing but the log, and under a [`Driver`](crate::driver::Driver) not for that.
    ///
    /// [`Now::mono`] may have any origin: the handles' clock ([`Client::now`]) adopts it. It must
    /// keep pace with real time, as [`SystemClock`] does. If it falls behind, handles report their
    /// leases as suspended early. For virtual time, use [`simulated`](Self::simulated).
    pub fn turn(&mut self, now: Now) -> Turn {
        if let Some(clock) = &self.turn_clock {
            clock.align(now.mono);
        }
        self.shared.mailbox.begin_turn(now.mono);
        self.dispatcher.begin_turn(now.mono);
        if !self.over {
            self.node.set_disk(self.disk.disk_use());
            // Only a drained node takes a tick. Until its first one it dates requests at zero,
            // which is not the origin of the application's clock.
            let awaits_first_tick = self.turn_clock.is_some() && self.next_tick.is_zero();
            if self.settle_disk() || awaits_first_tick {
                self.drain(now);
            }
            self.tick(now);
            self.give_up(now.mono);
            let more = self.node.ended().is_none() && self.take();
            let more = self.drain(now) || more || (self.node.has_more() && !self.node.is_blocked());
            self.publish(now.mono);
            self.scrub(now.mono);
            let more = self.run_timers_and_tasks() || more;
            self.end_with_node();
            self.measure(now.mono);
            return self.done(more, now.mono);
        }
        self.done(false, now.mono)
    }

    /// Takes back what [`BackgroundTask::run`] returned. An error ends the
    /// member, with the next turn.
    pub fn background_task_done(&mut self, done: BackgroundTaskDone) {
        self.log_tasks_out = self.log_tasks_out.saturating_sub(1);
        self.disk.give(Job::ChoreDone(done.0));
    }

    /// The old name of [`background_task_done`](Self::background_task_done).
    #[deprecated(since = "0.2.0", note = "renamed to `background_task_done`")]
    pub fn housework_done(&mut self, done: BackgroundTaskDone) {
        self.background_task_done(done);
    }

    /// A handle without identities, which may do what the world may; see
    /// [`client`](crate::client).
    pub fn client(&self) -> Client {
        Client::new(Arc::clone(&self.shared), Identities::none())
    }

    /// The node, to look at.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The member's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The node, to make its memory go bad.
    #[cfg(feature = "sim")]
    pub(crate) fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    #[cfg(test)]
    pub(super) fn without_entropy(mut self) -> Self {
        self.dispatcher =
            Dispatcher::new(Arc::clone(&self.shared), Entropy::new(|| Err("none".into())));
        self
    }

    #[cfg(test)]
    pub(super) fn next_due(&self) -> Duration {
        self.next_tick
    }

    #[cfg(test)]
    pub(super) fn log_status(&self) -> Option<crate::wal::WalStatus> {
        match self.disk.log()? {
            Log::Wal(wal) => Some(wal.status()),
            Log::Memory => None,
        }
    }

    /// Whether there is something to do yet before an orderly end: others wait for what handles
    /// have given back, and for a leader.
    pub(crate) fn is_leaving(&mut self) -> bool {
        let calls = &self.arrivals.calls;
        !self.over
            && (self.shared.mailbox.gives_back()
                || calls.iter().any(|(_, call)| call.gives_back())
                || self.dispatcher.gives_back()
                || self.node.hand_over())
    }

    /// From now on this loop serves the sockets of its transport, if that has any.
    pub(super) fn move_sockets(&mut self, to: &LoopHandle) -> io::Result<()> {
        self.sockets.take().map_or(Ok(()), |sockets| sockets.move_to(to))
    }

    /// Takes the gauges that the host has published, so that they can be retired later.
    #[cfg(feature = "tcp")]
    pub(super) fn take_gauges(&mut self) -> super::Gauges {
        self.meter.take_gauges()
    }

    /// Returns the clock for all further turns.
    pub(super) fn take_clock(&mut self) -> SystemClock {
        self.turn_clock.take().map_or(self.clock, TurnClock::into_system)
    }

    /// From now on its writes are done by who calls [`Queue::work`].
    pub(super) fn offload_disk(&mut self) -> Option<Arc<Queue>> {
        self.disk.offload(self.tick_interval)
    }

    /// The same, of a simulator.
    #[cfg(feature = "sim")]
    pub(crate) fn simulated_writer(&mut self) -> Option<crate::driver::Writer> {
        self.offload_disk().and_then(crate::driver::Writer::new)
    }

    /// Answers whoever has waited for too long. While the node's time goes on it does so itself,
    /// and knows more; a node that waits for its disk can take nothing, and its time stands still.
    fn give_up(&mut self, now: Duration) {
        let waits = self.node.is_blocked();
        let request_timeout = if waits {
            self.request_timeout
        } else {
            self.request_timeout + self.request_timeout / 20
        };
        let late = now.saturating_sub(request_timeout);
        self.dispatcher.give_up(late);
        if !waits {
            return;
        }
        let refusal = self.node.blocked_error();
        let why = Error::Submit(refusal.clone());
        let mut holes = BTreeSet::new();
        let first = self.arrivals.pick(late, &why, &mut holes);
        let then = self.shared.mailbox.pick(late, &why, &mut holes);
        for Answerable { status, late } in [first, then] {
            self.told |= !(status.is_empty() && late.is_empty());
            self.meter.gave_up(&refusal, late.len());
            status.into_iter().for_each(|call| call.answer(&mut self.node));
            late.into_iter().for_each(|(call, why, adopt)| call.refuse_adopting(why, adopt));
        }
    }

    /// Takes a bounded share of what has arrived. Returns whether there is more.
    fn take(&mut self) -> bool {
        if self.node.is_blocked() {
            return false;
        }
        if self.arrivals.frames.is_empty() && self.arrivals.calls.is_empty() {
            self.shared.mailbox.take(&mut self.arrivals);
        }
        let frames = self.arrivals.frames.len().min(FRAMES_PER_TURN);
        for (from, bytes) in self.arrivals.frames.drain(..frames) {
            // The node counts what it refuses, and its logger says why.
            let _ = self.node.step(from, bytes);
        }
        let calls = self.arrivals.calls.len().min(CALLS_PER_TURN);
        self.told |= calls > 0;
        if calls > 0 {
            self.renew_view();
        }
        self.disk.count_inputs(frames);
        for (_, call) in self.arrivals.calls.drain(..calls) {
            self.disk.count_inputs(call.requests());
            match call {
                Call::Local(call) => call.answer(&mut self.node),
                call => self.dispatcher.call(call, &mut self.node),
            }
        }
        !(self.arrivals.frames.is_empty() && self.arrivals.calls.is_empty())
    }

    /// Shares the tree with readers, as long as there are any: sharing makes writes dearer.
    fn publish(&mut self, now: Duration) {
        let published = &self.shared.published;
        if published.take_wanted() {
            self.publish_until = Some(now.saturating_add(self.tick_interval * PUBLISH_TICKS));
        }
        match self.publish_until {
            None => {}
            Some(until) if now < until && !self.node.is_quarantined() => {
                drop(published.publish(Some(self.node.view())))
            }
            Some(_) => {
                self.publish_until = None;
                drop(published.publish(None));
            }
        }
    }

    /// Handles are about to be told something: nobody who knows of it may be shown an older tree.
    fn renew_view(&self) {
        if self.shared.published.is_older(self.node.zxid()) && !self.node.is_quarantined() {
            drop(self.shared.published.publish(Some(self.node.view())));
        }
    }

    /// Reading back what is at rest is the least urgent: only when nothing else is to be done.
    fn scrub(&mut self, now: Duration) {
        if now < self.next_scrub || self.log_tasks_out > 0 || self.node.is_blocked() {
            return;
        }
        self.next_scrub = now.saturating_add(SCRUB_INTERVAL);
        self.disk.give(Job::Scrub);
    }

    /// Returns whether a task ran, and so may have made calls.
    fn run_timers_and_tasks(&mut self) -> bool {
        self.told |= self.shared.timers.fire(&self.shared.clock);
        let ran = self.shared.tasks.run();
        self.told |= ran;
        ran
    }

    fn measure(&mut self, now: Duration) {
        if !self.over {
            let mailbox = &self.shared.mailbox;
            self.meter.publish(now, &self.node, &*self.transport, mailbox);
        }
    }

    fn end_with_node(&mut self) {
        if let Some(ended) = self.node.ended() {
            let why = ended.to_string();
            self.end(&why);
        }
    }

    /// Answers everything, and takes nothing more.
    fn end(&mut self, why: &str) {
        self.over = true;
        self.meter.end(&self.node, &*self.transport, &self.shared.mailbox);
        let is_last =
            !self.has_successor || self.shared.mailbox.is_stopped() || thread::panicking();
        let gone = if is_last { NodeGone::Closed(why.to_owned()) } else { NodeGone::Replaced };
        self.shared.mailbox.detach_host(&gone);
        self.shared.published.publish(None);
        let left = std::mem::take(&mut self.arrivals);
        left.calls.into_iter().for_each(|(_, call)| call.refuse(gone.error(false)));
        self.dispatcher.end(&gone);
        if is_last {
            self.shared.end(why);
        }
    }

    fn done(&mut self, more: bool, now: Duration) -> Turn {
        let next_tick = match self.node.is_blocked() {
            // There is nothing to do before the disk is done, and that is news of its own.
            true => self.next_tick.max(now.saturating_add(self.tick_interval)),
            false => self.next_tick,
        };
        Turn {
            more,
            next_tick: self.shared.timers.next_deadline(next_tick),
            housework: std::mem::take(&mut self.background),
            told: std::mem::take(&mut self.told) || self.over,
            ended: self.node.ended().cloned(),
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if !self.over {
            self.end(match thread::panicking() {
                true => "a panic ended the node: see the standard error of the process",
                false => "the node was stopped",
            });
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host")
            .field("id", &self.id)
            .field("next_tick", &self.next_tick)
            .field("over", &self.over)
            .finish_non_exhaustive()
    }
}

/// Sixteen bytes from the system.
fn random_bytes() -> Result<[u8; 16], String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Frames that one turn takes.
const FRAMES_PER_TURN: usize = 4096;
/// Requests that one turn takes.
const CALLS_PER_TURN: usize = 8192;
/// From one scrub, which may read 4 MiB, to the next; also how often a full disk is tried again.
const SCRUB_INTERVAL: Duration = Duration::from_secs(1);
/// For how many ticks views are published after the last one was read.
const PUBLISH_TICKS: u32 = 4;
