//! One simulated machine: its disk, its clocks and its process.

use std::{collections::VecDeque, path::Path, sync::Arc, time::Duration};

use crate::{
    client::{
        Client,
        call::Call,
        state::remote_queue::{ConnectionEvent, RemoteQueue},
    },
    config::Config,
    driver::{BackgroundTask, Host, HostError, Inbox, Log, Writer},
    id::NodeId,
    node::{Message, Node},
    sim::{
        Application, Instance, Rng, clock::LocalClock, disk::Disk, network::SimTransport,
        remote_client::RemoteClient, rng::mix,
    },
    wal::{MemoryFs, Wal, WalOptions},
};

/// A machine.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) id: NodeId,
    seed: u64,
    pub(super) config: Config,
    disk_thread: bool,
    /// The size of the log's segments from the next start on.
    pub(super) segment_bytes: u64,
    pub(super) disk: Disk,
    pub(super) clock: LocalClock,
    pub(super) state: State,
    /// The time until which the process is paused.
    pub(super) paused_until: Duration,
    /// The number of times that the process has started.
    pub(super) lives: u64,
    /// The start count that peers are connected to, or 0 while the process is down.
    pub(super) connected: u64,
    /// The number of its connections that were broken manually.
    pub(super) disconnects: u64,
    /// Whether the process has just ended without closing its connections.
    pub(super) lost_power: bool,
    /// A copy of the disk from the end of an earlier boot.
    pub(super) image: Option<MemoryFs>,
    /// Whether a destructive fault has affected the member, so that it need not survive.
    pub(super) destroyed: bool,
    /// Whether the last replacement of its disk was an empty one.
    pub(super) wiped: bool,
    /// Whether a fault may have left an incomplete write on its disk.
    pub(super) is_torn: bool,
    /// Whether its next start has `accept_cut_tail` set.
    pub(super) accepts_cut_tail: bool,
}

#[derive(Debug)]
pub(super) enum State {
    Up(Box<Process>),
    /// Stopped until this time.
    Down(Duration),
    /// Stopped permanently, for this reason.
    Dead(String),
}

/// The user's process.
pub(super) struct Process {
    host: Host,
    inbox: Inbox,
    client: Client,
    application: Box<dyn Application>,
    /// The application's remote client, if it does not use the local member.
    pub(super) outside: Option<Box<RemoteClient>>,
    rng: Rng,
    line: SimTransport,
    chores: VecDeque<(Duration, BackgroundTask)>,
    /// The time of the next turn.
    turn_at: Duration,
    /// The time at which the application is polled next.
    poll_at: Duration,
    /// The time until which the disk is busy with the last turn.
    busy_until: Duration,
    /// The simulated disk thread, if there is one.
    writer: Option<Writer>,
    /// The time at which the disk thread finishes its current write.
    written_at: Option<Duration>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").field("host", &self.host).finish_non_exhaustive()
    }
}

/// The result of a turn.
pub(super) struct TurnOutput {
    /// The sent messages, each with its departure time.
    pub(super) sent: Vec<(Duration, Message)>,
    pub(super) ended: Option<crate::node::Ended>,
}

impl Member {
    pub(super) fn new(config: Config, seed: u64, disk: Disk, disk_thread: bool) -> Self {
        Self {
            id: config.id(),
            seed,
            config,
            disk_thread,
            segment_bytes: SEGMENT_BYTES,
            disk,
            clock: LocalClock::start(Duration::ZERO),
            state: State::Down(Duration::ZERO),
            paused_until: Duration::ZERO,
            lives: 0,
            connected: 0,
            disconnects: 0,
            lost_power: false,
            image: None,
            destroyed: false,
            wiped: false,
            is_torn: false,
            accepts_cut_tail: false,
        }
    }

    /// Starts the process.
    pub(super) fn start(
        &mut self,
        now: Duration,
        application: Box<dyn Application>,
        is_remote: bool,
    ) -> Result<(), HostError> {
        self.lives += 1;
        self.clock.restart(now);
        let mut rng = Rng::stream(self.seed, mix(self.id.as_u64()) ^ self.lives);
        let mut options = WalOptions::default();
        let mut entropy = [0; 32];
        entropy[..16].copy_from_slice(&rng.bytes());
        options.entropy = Some(entropy);
        options.segment_bytes = self.segment_bytes;
        options.stream_entries = true;
        let fs = Arc::new(self.disk.clone());
        let (cluster, id) = (self.config.cluster(), self.id);
        let (wal, restored) = Wal::open_with(fs, Path::new(DIR), cluster, id, options)?;
        let (inbox, line) = (Inbox::new(), SimTransport::new(self.disk.clone()));
        let log = Log::Wal(Box::new(wal));
        let mut config = self.config.clone();
        config.accept_cut_tail |= std::mem::take(&mut self.accepts_cut_tail);
        let host = Host::new(config, log, restored, line.clone(), inbox.clone())?;
        let mut secrets = Rng::new(rng.next());
        let mut host = host.simulated(self.clock.handle(), move || secrets.bytes());
        let writer = self.disk_thread.then(|| host.simulated_writer()).flatten();
        let client = host.client();
        let mut outside =
            || RemoteClient::new(self.clock.handle(), Rng::new(rng.next()), now, self.lives);
        let outside = if is_remote { Some(Box::new(outside())) } else { None };
        // Opening the store takes no time, unless the disk is slow.
        let opened = if self.disk.is_slow() { now + self.disk.busy() } else { now };
        self.state = State::Up(Box::new(Process {
            host,
            inbox,
            client,
            application,
            outside,
            rng,
            line,
            chores: VecDeque::new(),
            turn_at: opened,
            poll_at: opened,
            busy_until: opened,
            writer,
            written_at: None,
        }));
        Ok(())
    }

    pub(super) fn process(&self) -> Option<&Process> {
        match &self.state {
            State::Up(process) => Some(process),
            _ => None,
        }
    }

    pub(super) fn process_mut(&mut self) -> Option<&mut Process> {
        match &mut self.state {
            State::Up(process) => Some(process),
            _ => None,
        }
    }

    /// Returns the time of the member's next action.
    pub(super) fn next_at(&self) -> Option<Duration> {
        match &self.state {
            State::Up(up) => {
                let chore = up.chores.front().map_or(Duration::MAX, |chore| chore.0);
                let turn = up.turn_at.min(chore).max(up.busy_until);
                let written = up.written_at.unwrap_or(Duration::MAX);
                let outside = up.outside.as_ref().map_or(Duration::MAX, |it| it.next_at());
                let next = turn.min(written).min(up.poll_at).min(outside);
                Some(next.max(self.paused_until))
            }
            State::Down(until) => Some(*until),
            State::Dead(_) => None,
        }
    }

    /// Runs a turn of the host, if one is due.
    pub(super) fn turn(&mut self, now: Duration) -> Option<TurnOutput> {
        let State::Up(up) = &mut self.state else {
            return None;
        };
        if up.written_at.is_some_and(|at| at <= now) && self.paused_until <= now {
            up.written(now);
        }
        let chore_due = up.chores.front().is_some_and(|chore| chore.0 <= now);
        let due = up.turn_at <= now || chore_due;
        if !due || up.busy_until > now || self.paused_until > now {
            return None;
        }
        self.disk.begin_turn();
        while up.chores.front().is_some_and(|chore| chore.0 <= now) {
            let done = up.chores.pop_front().and_then(|(_, chore)| chore.run());
            if let Some(done) = done {
                up.host.background_task_done(done);
            }
        }
        if up.writer.is_some() {
            // Background tasks also have their own thread.
            self.disk.begin_turn();
        }
        // This turn handles everything that is pending.
        up.client.signal().poll_stopped();
        let turn = up.host.turn(self.clock.show(now));
        for chore in turn.housework {
            let at = now + up.rng.between(Duration::from_millis(1), CHORE_MAX);
            let at = up.chores.back().map_or(at, |last| at.max(last.0));
            up.chores.push_back((at, chore));
        }
        up.busy_until = now + self.disk.busy();
        up.write(now, &self.disk);
        up.turn_at = match turn.more || up.has_mail() {
            true => now + HOP,
            false => self.clock.when(up.host.sleep_until(turn.next_tick)),
        };
        if turn.told {
            up.poll_at = now;
        }
        let sent = up.line.take().into_iter();
        let sent = sent.map(|(after, message)| (now + after, message)).collect();
        Some(TurnOutput { sent, ended: turn.ended })
    }

    /// Polls the application, if that is due.
    pub(super) fn poll(&mut self, now: Duration) {
        if self.paused_until > now {
            return;
        }
        let State::Up(up) = &mut self.state else {
            return;
        };
        if up.poll_at <= now {
            up.poll_at = now + POLL_INTERVAL;
            let shown = self.clock.show(now).mono;
            let outside = up.outside.as_ref().map(|it| it.client().clone());
            up.application.poll(&mut Instance {
                client: outside.as_ref().unwrap_or(&up.client),
                node: self.id,
                life: self.lives,
                now: shown,
                rng: &mut up.rng,
            });
            up.wake(now);
            if let Some(outside) = &mut up.outside {
                outside.wake(now);
            }
        }
    }

    /// Reschedules the ticks after a change of the clock.
    pub(super) fn clock_changed(&mut self, now: Duration) {
        if let State::Up(up) = &mut self.state {
            up.turn_at = up.turn_at.min(now);
        }
    }
}

impl Process {
    pub(super) fn node(&self) -> &Node {
        self.host.node()
    }

    pub(super) fn counted_pause_max(&self) -> Duration {
        self.host.counted_pause_max()
    }

    /// Returns whether the host is still waiting for the disk in its last turn.
    pub(super) fn is_in_turn(&self, now: Duration) -> bool {
        self.busy_until > now
    }

    /// Returns the time at which the disk finishes the writes that have begun.
    pub(super) fn disk_busy_until(&self) -> Duration {
        self.busy_until.max(self.written_at.unwrap_or_default())
    }

    /// Flips a bit of the in-memory state.
    pub(super) fn rot_memory(&mut self) {
        self.host.node_mut().rot_memory();
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Wakes the host, if a call has been made on its client.
    pub(super) fn wake(&mut self, now: Duration) {
        if self.has_mail() {
            self.turn_at = self.turn_at.min(now + HOP);
        }
    }

    /// Delivers a frame. An empty one stands for the close of the connection.
    pub(super) fn deliver(&mut self, now: Duration, from: NodeId, bytes: bytes::Bytes) {
        if bytes.is_empty() {
            self.inbox.disconnected(from);
        } else {
            self.inbox.deliver(from, bytes);
        }
        if self.has_mail() {
            self.turn_at = self.turn_at.min(now);
        }
    }

    /// Delivers an event on a remote client's connection.
    pub(super) fn connection_events(
        &mut self,
        now: Duration,
        remote_queue: &Arc<RemoteQueue>,
        connection_event: (u64, ConnectionEvent),
    ) {
        let (remote_queue, connection_events) = (Arc::clone(remote_queue), vec![connection_event]);
        self.client.call(Call::Remote { remote_queue, connection_events });
        self.turn_at = self.turn_at.min(now);
    }

    /// Returns the remote client to the process after it has run. `told` is whether its handles may
    /// have been notified.
    pub(super) fn give_back(&mut self, outside: Box<RemoteClient>, now: Duration, told: bool) {
        self.outside = Some(outside);
        if told {
            self.poll_at = now;
        }
    }

    /// Returns whether the host has input that it can process now.
    fn has_mail(&self) -> bool {
        !self.host.node().is_blocked() && self.client.signal().has_work(false)
    }

    /// Lets the disk thread perform the pending writes, unless it is busy. The host is notified
    /// after the time that the disk took.
    fn write(&mut self, now: Duration, disk: &Disk) {
        if self.written_at.is_some() {
            return;
        }
        disk.begin_turn();
        if self.writer.as_mut().is_some_and(Writer::work) {
            let rests = self.writer.as_ref().map_or(HOP, Writer::rests);
            self.written_at = Some(now + disk.busy().max(HOP).max(rests));
        }
    }

    fn written(&mut self, now: Duration) {
        self.written_at = None;
        self.turn_at = self.turn_at.min(now);
        if let Some(writer) = &mut self.writer {
            writer.publish_results();
        }
    }
}

/// The data directory of a member.
pub(super) const DIR: &str = "/data";
/// Small, so that segments are changed often.
const SEGMENT_BYTES: u64 = 64 << 10;
/// The wake-up latency of a thread.
const HOP: Duration = Duration::from_micros(30);
/// The interval at which an idle application is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum duration of a background task.
const CHORE_MAX: Duration = Duration::from_millis(20);
