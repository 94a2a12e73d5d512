//! One simulated machine: its disk, its clocks, and what it runs.

use std::time::Duration;

#[cfg(quorate_dev)]
use crate::sim::process::{InstanceSettings, ServerSettings};
use crate::{
    base::{config::Config, id::NodeId},
    core::node::{MemberEntry, Node, Status},
    sim::{
        Rng,
        clock::LocalClock,
        disk::{Disk, Image},
        process::Process,
        rng::mix,
    },
};

/// A machine.
#[derive(Debug)]
pub(super) struct Machine {
    /// The name of the machine. For a host, it is also the name that the transport uses.
    pub(super) id: NodeId,
    /// The seed from which each of its processes derives its randomness.
    seed: u64,
    pub(super) setup: Setup,
    /// The configuration of its next start. An instance builds its own, and takes only the
    /// cluster's id and options such as the limits from this one.
    pub(super) config: Config,
    /// The id of the member that has run on it last.
    pub(super) member: Option<NodeId>,
    /// Whether a simulated thread writes the log, instead of the host within its turns.
    pub(super) disk_thread: bool,
    /// The size of the log's segments from the next start on.
    pub(super) segment_bytes: u64,
    pub(super) disk: Disk,
    pub(super) clock: LocalClock,
    pub(super) state: State,
    /// The time until which the process is paused.
    pub(super) paused_until: Duration,
    /// The end of the pause that belongs to the last jump of its clock. A leader cannot tell a jump
    /// from a pause, and counts a part of it against the leases, so that part is simulated as a
    /// real pause. `Cluster::heal` must not shorten that pause, or the clock of a leader would run
    /// fast.
    pub(super) jump_ends_at: Duration,
    /// The factor by which the work of its turns takes longer, as with a part of a core.
    pub(super) slowdown: u32,
    /// The number of times that the process has started.
    pub(super) lives: u64,
    /// The number of hosts that its processes have opened, which tells those hosts apart.
    pub(super) openings: u64,
    /// The value of `lives` that the network has last been told of, or 0 if it was told that the
    /// process is down.
    pub(super) connected: u64,
    /// The number of its connections that `Cluster::disconnect` has broken. The swarm's check of
    /// progress treats each like a restart.
    pub(super) disconnects: u64,
    /// Whether the process has just ended without closing its connections.
    pub(super) lost_power: bool,
    /// A copy of the disk from the end of an earlier boot, which the next `FaultKind::Rollback`
    /// restores.
    pub(super) image: Option<Image>,
    /// Whether a destructive fault has affected its member, which then may stop or fail to start.
    pub(super) destroyed: bool,
    /// Whether the last such fault has left an empty disk.
    pub(super) wiped: bool,
    /// Whether bit rot has hit the store on that emptied disk, which the next member inherits.
    pub(super) is_new_store_rotten: bool,
    /// Whether the disk has lost data since the last start. The checks then allow its member to go
    /// back to an earlier term, vote or index.
    pub(super) has_lost_data: bool,
    /// Whether a fault may have left an incomplete write on its disk.
    pub(super) is_torn: bool,
    /// Whether its member is a copy that runs beside another one of the same store. The checks of
    /// votes and logs leave it out.
    pub(super) is_duplicate: bool,
    /// Whether its next start has the option `accept_cut_tail`, which lets a member vote although
    /// it has truncated an incomplete write from its log.
    pub(super) accepts_cut_tail: bool,
    /// Whether its processes get no request to found a cluster.
    pub(super) is_unasked: bool,
}

/// The way in which a machine runs quorate.
#[derive(Debug)]
pub(super) enum Setup {
    /// A host with a transport and the log, as under a `Driver`.
    Host,
    /// A self-healing host on the application's own loop, with a `Store` or the log.
    HealingHost { uses_store: bool },
    /// The parts of a `Member`.
    #[cfg(quorate_dev)]
    Instance(Box<InstanceSettings>),
    /// The parts of `quorate serve`.
    #[cfg(quorate_dev)]
    Server(Box<ServerSettings>),
    /// A remote client or a `ClientHost`, and no member.
    Client,
}

/// The state of a machine's process.
#[derive(Debug)]
pub(super) enum State {
    Up(Box<Process>),
    /// Stopped until this time.
    Down(Duration),
    /// Stopped permanently, for this reason.
    Dead(String),
}

impl Machine {
    pub(super) fn new(setup: Setup, config: Config, seed: u64, disk: Disk) -> Self {
        let id = config.id();
        Self {
            id,
            seed,
            member: matches!(setup, Setup::Host).then_some(id),
            setup,
            config,
            disk_thread: true,
            segment_bytes: SEGMENT_BYTES,
            disk,
            clock: LocalClock::start(Duration::ZERO),
            state: State::Down(Duration::ZERO),
            paused_until: Duration::ZERO,
            jump_ends_at: Duration::ZERO,
            slowdown: 1,
            lives: 0,
            openings: 0,
            connected: 0,
            disconnects: 0,
            lost_power: false,
            image: None,
            destroyed: false,
            is_new_store_rotten: false,
            wiped: false,
            has_lost_data: false,
            is_torn: false,
            is_duplicate: false,
            accepts_cut_tail: false,
            is_unasked: false,
        }
    }

    /// Counts a start, and returns the randomness of the new process.
    pub(super) fn boot(&mut self, now: Duration) -> Rng {
        self.lives += 1;
        self.clock.restart(now);
        Rng::stream(self.seed, mix(self.id.as_u64()) ^ self.lives)
    }

    /// Kills the process, and starts the next one at `starts_at`.
    pub(super) fn kill(&mut self, starts_at: Duration) {
        self.state = State::Down(starts_at);
        self.paused_until = Duration::ZERO;
        self.jump_ends_at = Duration::ZERO;
        // `None` keeps the power on, so unsynced data survives.
        self.disk.crash(None);
    }

    /// Sets the time of the next start, if the process is down.
    #[cfg(quorate_dev)]
    pub(super) fn start_at(&mut self, time: Duration) {
        if let State::Down(starts_at) = &mut self.state {
            *starts_at = time;
        }
    }

    /// Gives the disk other contents. The process must be down.
    pub(super) fn replace_disk(&mut self, image: Image) {
        self.disk.replace(image);
        self.has_lost_data = true;
        self.is_new_store_rotten = false;
    }

    /// Empties the disk. The process must be down.
    pub(super) fn empty_disk(&mut self) {
        self.replace_disk(Image::default());
    }

    /// Records the id of the running member. `is_new` is whether no store has had it before.
    pub(super) fn set_member(&mut self, member: NodeId, is_new: bool) {
        if self.member.replace(member).is_some() && is_new {
            // The new member has a new store, so the damage to the previous one does not concern
            // it.
            self.destroyed = std::mem::take(&mut self.is_new_store_rotten);
            self.wiped = false;
            self.is_torn = false;
            self.image = None;
        }
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.node().map(|node| node.status())
    }

    /// Returns whether it rejoins under a new id after the loss of its data.
    pub(super) fn heals(&self) -> bool {
        !matches!(self.setup, Setup::Host)
    }

    pub(super) fn runs_member(&self) -> bool {
        !matches!(self.setup, Setup::Client)
    }

    pub(super) fn is_instance(&self) -> bool {
        match self.setup {
            #[cfg(quorate_dev)]
            Setup::Instance(_) => true,
            _ => false,
        }
    }

    /// Returns whether its transport dials member ids at addresses, instead of naming machines.
    pub(super) fn dials_members(&self) -> bool {
        #[cfg(quorate_dev)]
        if self.server_settings().is_some() {
            return true;
        }
        self.is_instance()
    }

    /// Returns the id under which the transports address its member: the member's id, or that of
    /// the machine.
    pub(super) fn address(&self) -> Option<NodeId> {
        if self.dials_members() { self.member } else { Some(self.id) }
    }

    /// Returns the entry of its member in the membership of `status`.
    pub(super) fn entry<'a>(&self, status: &'a Status) -> Option<&'a MemberEntry> {
        status.members.get(&self.member?)
    }

    /// Returns whether `status` lists its member as a voter.
    pub(super) fn votes_in(&self, status: &Status) -> bool {
        self.entry(status).is_some_and(|entry| entry.voter)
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

    /// Returns the node of its process. An instance has none while it looks for its cluster.
    pub(super) fn node(&self) -> Option<&Node> {
        self.process()?.node()
    }

    /// Returns the time of the machine's next action.
    pub(super) fn next_at(&self) -> Option<Duration> {
        match &self.state {
            State::Up(process) => Some(process.next_at().max(self.paused_until)),
            State::Down(until) => Some(*until),
            State::Dead(_) => None,
        }
    }

    /// Schedules a turn at once after a change of the clock, so that the process reschedules its
    /// ticks.
    pub(super) fn clock_changed(&mut self, now: Duration) {
        if let Some(process) = self.process_mut() {
            process.turn_by(now);
        }
    }
}

/// The data directory of a member.
pub(super) const DIR: &str = "/data";
/// The default size of the log's segments. It is small, so that the log starts new ones often.
const SEGMENT_BYTES: u64 = 64 << 10;
