//! The causes for which this member has lost its recent leaders (docs/design/operating.md,
//! "Elections").

use std::{collections::VecDeque, time::Duration};

use crate::{
    consensus::is_transfer,
    id::NodeId,
    node::{Node, Role},
    wire::RaftMessage,
};

/// The loss of a leader, as one member has seen it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Election {
    /// The term of the lost leader.
    pub term: u64,
    /// The lost leader.
    pub previous: NodeId,
    /// The next leader that the member has seen, and the time until then.
    pub successor: Option<(NodeId, Duration)>,
    /// The time of the loss in milliseconds since the Unix epoch, or 0 without a wall clock.
    pub at_ms: u64,
    /// The label of the cause in `quorate_leader_losses_total`.
    pub cause: String,
    /// The cause as a sentence, with any pause or slow write that has preceded it.
    pub why: String,
}

#[derive(Debug, Default)]
pub(in crate::node) struct Elections {
    /// Oldest first.
    pub(in crate::node) recent: VecDeque<Election>,
    /// The time of the last loss, on the monotonic clock.
    lost_at: Duration,
    /// The latest event that may end the current leadership, and its tick.
    sign: Option<(Cause, u64)>,
    /// The latest time for which this member was held up, and the tick at which that was seen.
    delay: Option<(Delay, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node) enum Cause {
    /// With its purpose, which only the leader knows.
    Transfer(Option<&'static str>),
    Disconnected,
    Restarted,
    Silent,
    NoQuorum,
    Removed,
    Replaced,
}

#[derive(Clone, Copy, Debug)]
enum Delay {
    Pause(Duration),
    Disk(Duration),
}

impl Cause {
    #[cfg(feature = "metrics")]
    pub(in crate::node) const ALL: [Self; 7] = [
        Self::Transfer(None),
        Self::Disconnected,
        Self::Restarted,
        Self::Silent,
        Self::NoQuorum,
        Self::Removed,
        Self::Replaced,
    ];

    pub(in crate::node) fn label(self) -> &'static str {
        match self {
            Self::Transfer(_) => "transfer",
            Self::Disconnected => "disconnected",
            Self::Restarted => "restarted",
            Self::Silent => "silent",
            Self::NoQuorum => "no_quorum",
            Self::Removed => "removed",
            Self::Replaced => "replaced",
        }
    }

    fn description(self) -> String {
        match self {
            Self::Transfer(Some(purpose)) => {
                return format!("the leadership was transferred {purpose}");
            }
            Self::Transfer(None) => "the leadership was transferred",
            Self::Disconnected => "the leader's connection has closed, as when its process ends",
            Self::Restarted => "the leader has restarted",
            Self::Silent => "nothing arrived from the leader for an election timeout",
            Self::NoQuorum => "this leader did not hear from a quorum for an election timeout",
            Self::Removed => "the leader is no longer a voter",
            Self::Replaced => "other members have begun an election, and know its cause",
        }
        .to_owned()
    }
}

impl Node {
    /// Records an event that explains the loss of `leader`, if that is the leader and is lost soon.
    pub(in crate::node) fn note_sign(&mut self, leader: NodeId, cause: Cause) {
        // A leader that stops closes its connections right after its transfer.
        let is_explained = matches!(self.recent_sign(), Some(Cause::Transfer(_)))
            && !matches!(cause, Cause::Transfer(Some(_)));
        if self.following.leader == Some(leader) && !is_explained {
            self.elections.sign = Some((cause, self.clock.tick));
        }
    }

    pub(in crate::node) fn note_raft_message(&mut self, message: &RaftMessage) {
        if let Some(leader) = self.following.leader.filter(|_| is_transfer(message)) {
            self.note_sign(leader, Cause::Transfer(None));
        }
    }

    /// Records a write or a gap between two ticks that is long enough to matter for an election.
    pub(in crate::node) fn note_delays(&mut self, missed_ticks: u64) {
        let time = |ticks: u64| {
            self.config.tick_interval.saturating_mul(ticks.try_into().unwrap_or(u32::MAX))
        };
        let tick = self.clock.tick;
        let least = time(u64::from(self.config.election_ticks) / 2);
        let disk = self.disk.blocked_for().max(time(self.disk.waited(tick)));
        // A blocked node misses ticks too.
        let was_blocked = matches!(self.elections.delay, Some((Delay::Disk(_), at)) if at == tick);
        if disk >= least {
            self.elections.delay = Some((Delay::Disk(disk), tick));
        } else if time(missed_ticks) >= least && !was_blocked {
            self.elections.delay = Some((Delay::Pause(time(missed_ticks)), tick));
        }
    }

    /// Records and logs that `leader` and `term` replace those that the node follows.
    pub(in crate::node) fn report_leader(&mut self, leader: Option<NodeId>, term: u64) {
        if let Some(previous) = self.following.leader {
            self.record_loss(previous, term);
        }
        let outage = self.clock.now.mono.saturating_sub(self.elections.lost_at);
        let election = self.elections.recent.back_mut();
        let logger = &self.config.logger;
        match (leader, election) {
            (Some(leader), Some(election)) => {
                election.successor = Some((leader, outage));
                slog::info!(logger, #ELECTION_TAG, "following"; "leader" => leader.as_u64(),
                    "term" => term, "why" => &election.why);
            }
            (Some(leader), None) => {
                slog::info!(logger, "following"; "leader" => leader.as_u64(), "term" => term);
            }
            (None, election) => slog::info!(logger, "no leader is known"; "term" => term,
                "why" => election.map_or("this member has started", |election| &election.why)),
        }
    }

    fn record_loss(&mut self, previous: NodeId, term: u64) {
        let cause = self.cause_of_loss(previous, term);
        let mut why = cause.description();
        let delay = self.elections.delay.take().filter(|(_, tick)| self.is_recent(*tick));
        match delay.map(|(delay, _)| delay) {
            Some(Delay::Pause(time)) => {
                why +=
                    &format!("; this member had not run for {time:.1?}: check its CPU and memory");
            }
            Some(Delay::Disk(time)) => {
                why += &format!("; a write of this member had taken {time:.1?}: check its disk");
            }
            None => {}
        }
        #[cfg(feature = "metrics")]
        self.counts.lost_leader(cause);
        let elections = &mut self.elections;
        elections.sign = None;
        elections.lost_at = self.clock.now.mono;
        if elections.recent.len() == RECENT_MAX {
            elections.recent.pop_front();
        }
        elections.recent.push_back(Election {
            term: self.following.term,
            previous,
            successor: None,
            at_ms: self.clock.now.wall_ms,
            cause: cause.label().to_owned(),
            why,
        });
    }

    fn cause_of_loss(&self, previous: NodeId, term: u64) -> Cause {
        let voters = self.membership.voters();
        let is_same_term = term == self.following.term;
        let is_campaigning = matches!(self.role(), Role::PreCandidate | Role::Candidate);
        match self.recent_sign() {
            // A transfer that succeeds begins a new term.
            Some(cause) if !(is_same_term && matches!(cause, Cause::Transfer(_))) => cause,
            _ if !voters.is_empty() && !voters.contains(&previous) => Cause::Removed,
            _ if previous == self.config.id && is_same_term => Cause::NoQuorum,
            _ if previous != self.config.id
                && (is_campaigning || !self.is_heard_recently(previous)) =>
            {
                Cause::Silent
            }
            _ => Cause::Replaced,
        }
    }

    /// Members differ by a tick or two in the time at which they have last heard the leader.
    fn is_heard_recently(&self, member: NodeId) -> bool {
        self.heard.within(member, self.clock.tick, u64::from(self.config.election_ticks) / 2)
    }

    fn recent_sign(&self) -> Option<Cause> {
        self.elections.sign.filter(|(_, tick)| self.is_recent(*tick)).map(|(cause, _)| cause)
    }

    fn is_recent(&self, tick: u64) -> bool {
        self.clock.tick - tick <= u64::from(self.config.election_ticks) * RECENT_ELECTIONS
    }
}

/// The tag of the log record of a new leader, unless that is the first.
pub(crate) const ELECTION_TAG: &str = "election";
const RECENT_MAX: usize = 8;
/// The longest transfer, in election timeouts.
const RECENT_ELECTIONS: u64 = 5;
