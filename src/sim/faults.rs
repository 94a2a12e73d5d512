//! The kinds of faults, their frequency and their duration.
//!
//! Faults are numbered events, and each kind has its own random stream. Omitting one event
//! therefore leaves the others unchanged, which makes it possible to shrink a failing run.

use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

use thiserror::Error;

use crate::sim::{Rng, Strengths};

/// A kind of fault that the simulator can inject.
///
/// Kinds marked *lasting* have a random duration of at most [`Faults::outage_max`]. Kinds marked
/// *destructive* affect only a minority of the members, chosen per seed, because a cluster cannot
/// survive the loss of a majority's data. The strengths given here are the defaults, which
/// [`Strengths`] changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
#[non_exhaustive]
pub enum FaultKind {
    /// Each frame is lost with a probability of 1 to 30 %. For one loss in ten, the receiver sees
    /// the connection close although the sender is running. Lasting.
    Loss,
    /// Each frame arrives twice with a probability of 1 to 50 %. Lasting.
    Duplication,
    /// Each frame is held back for up to 100 ms with a probability of 1 to 30 %, so that later
    /// frames overtake it. Lasting.
    Reordering,
    /// All frames are delayed by 5 to 150 ms on average, following a randomly chosen
    /// [`Distribution`](super::Distribution). Lasting.
    Delay,
    /// One link stalls in one direction, and then delivers all its frames at once. Lasting.
    Clog,
    /// One link drops all frames in one direction. Lasting.
    OneWay,
    /// The members are partitioned into two groups. Lasting.
    Halves,
    /// One member is partitioned from all others. Lasting.
    Isolation,
    /// The members are partitioned into two groups, and one member can reach both. Lasting.
    Bridge,
    /// Each member reaches only its neighbors in a ring, so each sees a different majority.
    /// Clusters of fewer than four members are a ring already. Lasting.
    MajorityRing,
    /// A member's clock runs up to 0.4 % too fast or too slow. Lasting.
    Drift,
    /// A member's monotonic clock jumps ahead, by 10 ms to 10 s, as after a suspend. A leader
    /// counts up to two election timeouts of a jump against the leases. The process is really
    /// paused for that part, so that no lease ends early.
    ClockJump,
    /// A member's wall clock jumps by up to an hour, either way.
    WallJump,
    /// A process crashes and restarts. Its writes survive in the page cache, and its peers see its
    /// connections close. Lasting.
    Crash,
    /// A machine loses power during a disk operation, and restarts. It keeps all unsynced data,
    /// none of it, or a random subset of the 512-byte sectors, file lengths and directory entries.
    /// Lasting.
    PowerLoss,
    /// A process is paused, and then resumes with its state intact. Lasting.
    Pause,
    /// One disk is slow: each read and each write takes 0.1 to 5 ms, and a sync 10 to 300 ms.
    /// Lasting.
    SlowDisk,
    /// A sync fails, and its pages are marked clean. The process exits and restarts.
    FailedSync,
    /// A write fails after half of it has reached the page cache. The process exits and restarts.
    FailedWrite,
    /// A disk has no space left. Lasting.
    FullDisk,
    /// The membership changes: a new machine joins and becomes a voter, and another member is
    /// removed. A leader transfers its leadership first. Dead members are removed before others.
    Churn,
    /// A bit flips in the durable contents of a file. Destructive.
    BitRot,
    /// A write lands at the wrong offset of its file. Destructive. Not part of
    /// [`swarm`](Faults::swarm), because the log assumes that sectors are written where requested.
    MisdirectedWrite,
    /// A member restarts on a copy of its disk from before its last start, provided that all other
    /// members are running and know of that start. Destructive.
    Rollback,
    /// A member restarts on a copy of its disk that is as old as the duration of this fault.
    /// Destructive. Lasting. Not part of [`swarm`](Faults::swarm), because only the peers to which
    /// the member had reported the lost data can detect this, and only until they restart.
    Rewind,
    /// A member restarts on an empty disk. Destructive.
    Wipe,
    /// One disk reports successful syncs without performing them, and then loses power.
    /// Destructive. Not part of [`swarm`](Faults::swarm), because no log survives this, and
    /// acknowledged writes may be lost.
    LyingSync,
    /// A forged frame arrives in a member's name: a heartbeat of term 0 that claims that entries
    /// are committed.
    Forgery,
    /// A bit flips in a member's in-memory state, in the modification time of the root. This
    /// happens once per run, to a member of the minority that destructive faults may affect. The
    /// member recovers from its peers' state.
    MemoryRot,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 29] = [
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::Delay,
        Self::Clog,
        Self::OneWay,
        Self::Halves,
        Self::Isolation,
        Self::Bridge,
        Self::MajorityRing,
        Self::Drift,
        Self::ClockJump,
        Self::WallJump,
        Self::Crash,
        Self::PowerLoss,
        Self::Pause,
        Self::SlowDisk,
        Self::FailedSync,
        Self::FailedWrite,
        Self::FullDisk,
        Self::Churn,
        Self::BitRot,
        Self::MisdirectedWrite,
        Self::Rollback,
        Self::Rewind,
        Self::Wipe,
        Self::LyingSync,
        Self::Forgery,
        Self::MemoryRot,
    ];

    /// Returns the name of the kind, in lower case with hyphens.
    pub fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplication => "duplication",
            Self::Reordering => "reordering",
            Self::Delay => "delay",
            Self::Clog => "clog",
            Self::OneWay => "one-way",
            Self::Halves => "halves",
            Self::Isolation => "isolation",
            Self::Bridge => "bridge",
            Self::MajorityRing => "majority-ring",
            Self::Drift => "drift",
            Self::ClockJump => "clock-jump",
            Self::WallJump => "wall-jump",
            Self::Crash => "crash",
            Self::PowerLoss => "power-loss",
            Self::Pause => "pause",
            Self::SlowDisk => "slow-disk",
            Self::FailedSync => "failed-sync",
            Self::FailedWrite => "failed-write",
            Self::FullDisk => "full-disk",
            Self::Churn => "churn",
            Self::BitRot => "bit-rot",
            Self::MisdirectedWrite => "misdirected-write",
            Self::Rollback => "rollback",
            Self::Rewind => "rewind",
            Self::Wipe => "wipe",
            Self::LyingSync => "lying-sync",
            Self::Forgery => "forgery",
            Self::MemoryRot => "memory-rot",
        }
    }

    /// Returns whether this kind destroys durable data.
    pub fn is_destructive(self) -> bool {
        use FaultKind::{BitRot, LyingSync, MisdirectedWrite, Rewind, Rollback, Wipe};
        matches!(self, BitRot | MisdirectedWrite | Rollback | Rewind | Wipe | LyingSync)
    }

    /// Returns whether [`Faults::swarm`] may choose this kind.
    pub fn is_survivable(self) -> bool {
        !matches!(self, Self::MisdirectedWrite | Self::LyingSync | Self::Rewind)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The faults to inject, and their frequency. Each kind must be enabled explicitly.
///
/// ```
/// use std::time::Duration;
/// use quorate::sim::{FaultKind, Faults};
/// let faults = Faults::none()
///     .every(FaultKind::PowerLoss, Duration::from_secs(20))
///     .every(FaultKind::Isolation, Duration::from_secs(30))
///     .outage_max(Duration::from_secs(5));
/// # drop(faults);
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "faults have no effect until a cluster is built with them"]
pub struct Faults {
    /// The mean interval between two faults, for each kind that is enabled.
    means: BTreeMap<FaultKind, Duration>,
    outage_max: Duration,
    pub(super) strengths: Strengths,
    /// Whether each seed enables further kinds.
    swarm: bool,
    /// Scripted events, latest first, so that the next one can be popped.
    script: Vec<FaultEvent>,
}

impl Faults {
    /// Returns a configuration without faults.
    pub fn none() -> Self {
        Self {
            means: BTreeMap::new(),
            outage_max: Duration::from_secs(8),
            strengths: Strengths::default(),
            swarm: false,
            script: Vec::new(),
        }
    }

    /// Returns a configuration in which each seed chooses the kinds of faults, and an average
    /// interval of 4 to 60 s for each.
    ///
    /// Some seeds have few kinds and some have nearly all, so faults that mask each other are also
    /// tested separately.
    ///
    /// No mix loses an acknowledged write, but some leave a cluster that
    /// [needs an operator](super::Cluster::needs_operator). [`heal`](super::Cluster::heal)
    /// provides one.
    pub fn swarm() -> Self {
        Self { swarm: true, ..Self::none() }
    }

    /// Returns whether no seed has any fault.
    pub(super) fn is_empty(&self) -> bool {
        self.means.is_empty() && !self.swarm && self.script.is_empty()
    }

    /// Injects `script` regardless of the seed. Times count from the end of the grace period,
    /// the initial time without faults.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn scripted(mut script: Vec<FaultEvent>) -> Self {
        script.sort_by_key(|event| std::cmp::Reverse(event.at));
        Self { script, ..Self::none() }
    }

    /// Injects `kind` somewhere in the cluster, at an average interval of `mean`.
    pub fn every(mut self, kind: FaultKind, mean: Duration) -> Self {
        self.means.insert(kind, mean);
        self
    }

    /// Sets the maximum duration of a lasting fault. Default: 8 s.
    pub fn outage_max(mut self, outage: Duration) -> Self {
        self.outage_max = outage;
        self
    }

    /// Sets the severity of the faults. Each value is clamped to its limits.
    pub fn strengths(mut self, strengths: Strengths) -> Self {
        self.strengths = strengths.bounded();
        self
    }

    /// Returns the configuration with the swarm's choices for `seed` filled in.
    pub(super) fn drawn(&self, seed: u64) -> Self {
        let mut drawn = self.clone();
        if !self.swarm {
            return drawn;
        }
        let mut rng = Rng::stream(seed, SWARM);
        // The probability with which this seed enables each kind: 10 to 80 %.
        let share = 100_000 + rng.below(700_000) as u32;
        for kind in FaultKind::ALL.into_iter().filter(|kind| kind.is_survivable()) {
            let taken = rng.chance(share);
            let mean = rng.between(Duration::from_secs(4), Duration::from_secs(60));
            // Only 30 % of the chosen destructive kinds are kept, or they would dominate the runs.
            let taken = taken && (!kind.is_destructive() || rng.chance(300_000));
            // An interval that the test has set with `every` takes precedence.
            if taken && !drawn.means.contains_key(&kind) {
                drawn.means.insert(kind, mean);
            }
        }
        drawn
    }
}

/// The id of one fault in a run: its kind and its sequence number.
///
/// ```
/// use quorate::sim::FaultId;
/// let id: FaultId = "power-loss:3".parse()?;
/// assert_eq!(id.to_string(), "power-loss:3");
/// # Ok::<(), quorate::sim::FaultIdError>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct FaultId {
    /// The kind.
    pub kind: FaultKind,
    /// The sequence number among the faults of this kind, starting at 0.
    pub number: u32,
}

impl fmt::Display for FaultId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.number)
    }
}

/// An error from parsing a [`FaultId`].
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("invalid fault id {text:?}: must be a kind and a number, such as crash:0")]
pub struct FaultIdError {
    text: String,
}

impl FromStr for FaultId {
    type Err = FaultIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (name, number) = text.split_once(':')?;
            let kind = FaultKind::ALL.into_iter().find(|kind| kind.name() == name)?;
            Some(Self { kind, number: number.parse().ok()? })
        };
        parse().ok_or_else(|| FaultIdError { text: text.to_owned() })
    }
}

/// One occurrence of a fault.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FaultEvent {
    /// The id of the fault.
    pub id: FaultId,
    /// The start time, since the start of the run. Once the fault has been injected, this is the
    /// time at which it really began, and not the scheduled one.
    pub at: Duration,
    /// The duration, if the kind is lasting.
    pub lasts: Duration,
    /// A random value that selects the members, the severity and the timing.
    pub draw: u64,
}

impl fmt::Display for FaultEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} at {:.3} s for {:.3} s",
            self.id,
            self.at.as_secs_f64(),
            self.lasts.as_secs_f64()
        )
    }
}

/// The generator of a run's faults, with an independent random stream for each kind.
#[derive(Debug)]
pub(super) struct Schedule {
    streams: Vec<Stream>,
    outage_max: Duration,
    script: Vec<FaultEvent>,
}

/// The faults of one kind.
#[derive(Debug)]
struct Stream {
    kind: FaultKind,
    mean: Duration,
    rng: Rng,
    next: FaultEvent,
}

impl Schedule {
    pub(super) fn new(faults: &Faults, seed: u64) -> Self {
        let outage_max = faults.outage_max;
        let stream = |(&kind, &mean): (&FaultKind, &Duration)| {
            let mut rng = Rng::stream(seed, SCHEDULE + kind as u64);
            let next = draw(kind, 0, Duration::ZERO, (mean, outage_max), &mut rng);
            Stream { kind, mean, rng, next }
        };
        let streams = faults.means.iter().map(stream).collect();
        Self { streams, outage_max, script: faults.script.clone() }
    }

    /// Returns the start time of the next fault.
    pub(super) fn next_at(&self) -> Option<Duration> {
        let drawn = self.streams.iter().map(|stream| stream.next.at);
        drawn.chain(self.script.last().map(|event| event.at)).min()
    }

    /// Removes and returns the next fault that is due at `now`.
    pub(super) fn take(&mut self, now: Duration) -> Option<FaultEvent> {
        if self.script.last().is_some_and(|event| event.at <= now) {
            return self.script.pop();
        }
        let stream = self.streams.iter_mut().min_by_key(|stream| stream.next.at)?;
        if stream.next.at > now {
            return None;
        }
        let at = stream.next.at;
        let number = stream.next.id.number + 1;
        let measures = (stream.mean, self.outage_max);
        let next = draw(stream.kind, number, at, measures, &mut stream.rng);
        Some(std::mem::replace(&mut stream.next, next))
    }
}

/// Draws the fault `number` of a kind, which follows the one at the time `after`.
fn draw(
    kind: FaultKind,
    number: u32,
    after: Duration,
    (mean, outage_max): (Duration, Duration),
    rng: &mut Rng,
) -> FaultEvent {
    // The extra millisecond keeps the faults of one kind apart, even if `mean` is zero.
    let at = after + rng.exponential(mean) + Duration::from_millis(1);
    // Two draws favor short outages, while long ones still occur.
    let longest = rng.between(Duration::from_millis(50), outage_max);
    let lasts = rng.between(Duration::from_millis(20), longest);
    FaultEvent { id: FaultId { kind, number }, at, lasts, draw: rng.next() }
}

// The purposes of the random streams (`Rng::stream`). Each kind of fault adds its number to
// `SCHEDULE`.
const SWARM: u64 = 1 << 32;
const SCHEDULE: u64 = 2 << 32;
