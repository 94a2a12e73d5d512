//! The causes for which this member has lost its recent leaders (docs/design/operating.md,
//! "Elections").
//!
//! Raft reports only that the leader has changed. To explain why, the node remembers the latest
//! event that could end a leadership, such as a closed connection, and the latest delay of its own.
//! If the leader is lost soon afterwards, these give the cause. This affects only the status, the
//! log and the metrics.
//!
//! Without a recent event that explains the loss, the member infers the cause from the membership,
//! its own role, and the time of the Raft leader's last frame.

use std::{collections::VecDeque, time::Duration};

use crate::{
    base::id::NodeId,
    core::{
        consensus::is_transfer,
        node::{Node, Role},
        wire::RaftMessage,
    },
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

/// The recent losses of a leader, and the evidence with which the next one is explained.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Elections {
    /// The latest losses, oldest first.
    pub(in crate::core::node) recent: VecDeque<Election>,
    /// The time of the last loss, on the monotonic clock.
    lost_at: Duration,
    /// The latest event that may end the current leadership, and its tick.
    likely_cause: Option<(Cause, u64)>,
    /// The latest time for which this member was held up, and the tick at which that was seen.
    delay: Option<(Delay, u64)>,
}

/// The reason why a leader was lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core::node) enum Cause {
    /// The leadership was transferred. Only the old leader knows the purpose of the transfer.
    Transfer(Option<&'static str>),
    /// The connection from the leader has closed.
    Disconnected,
    /// A frame has arrived from a new boot of the leader.
    Restarted,
    /// The leader has stopped sending.
    Silent,
    /// This member was the leader, and has stepped down because no quorum responded.
    NoQuorum,
    /// The leader was removed or demoted.
    Removed,
    /// Other members have begun an election, for a reason that this member has not seen.
    Replaced,
}

/// A period in which this member could not take part in consensus.
#[derive(Clone, Copy, Debug)]
enum Delay {
    /// The process did not run, or did not tick the node.
    Pause(Duration),
    /// A write took this long.
    Disk(Duration),
}

impl Cause {
    #[cfg(feature = "metrics")]
    pub(in crate::core::node) const ALL: [Self; 7] = [
        Self::Transfer(None),
        Self::Disconnected,
        Self::Restarted,
        Self::Silent,
        Self::NoQuorum,
        Self::Removed,
        Self::Replaced,
    ];

    /// Returns the label of this cause in the metrics.
    pub(in crate::core::node) fn label(self) -> &'static str {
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
    /// Records `cause` as the explanation in case `leader` is lost soon. Does nothing unless that
    /// member is the current leader.
    pub(in crate::core::node) fn note_likely_cause(&mut self, leader: NodeId, cause: Cause) {
        // A leader that stops closes its connections right after its transfer, which must remain
        // the cause. Only a transfer with a known purpose replaces an earlier transfer.
        let is_explained = matches!(self.recent_likely_cause(), Some(Cause::Transfer(_)))
            && !matches!(cause, Cause::Transfer(Some(_)));
        if self.following.leader == Some(leader) && !is_explained {
            self.elections.likely_cause = Some((cause, self.clock.tick));
        }
    }

    /// Records a leadership transfer if `message` is a part of one.
    pub(in crate::core::node) fn note_raft_message(&mut self, message: &RaftMessage) {
        if !is_transfer(message) {
            return;
        }
        if let Some(leader) = self.following.leader {
            self.note_likely_cause(leader, Cause::Transfer(None));
        }
    }

    /// Records a write or a gap between two ticks that is long enough to matter for an election,
    /// which is half an election timeout.
    pub(in crate::core::node) fn note_delays(&mut self, missed_ticks: u64) {
        let tick = self.clock.tick;
        let threshold = self.ticks_to_duration(u64::from(self.config.election_ticks) / 2);
        // `waited` counts ticks, which stop while a write blocks the node. `blocked_for` covers
        // that period, because it is measured on the clock that the caller passes to the node.
        let write_time =
            self.disk.blocked_for().max(self.ticks_to_duration(self.disk.waited(tick)));
        // The gap before the first tick is the age of the clock, and not a pause of this node.
        let pause = if tick == 0 { Duration::ZERO } else { self.ticks_to_duration(missed_ticks) };
        // A node that its disk has blocked misses ticks too, which must not be reported as a pause.
        let was_blocked = matches!(self.elections.delay, Some((Delay::Disk(_), at)) if at == tick);
        if write_time >= threshold {
            self.elections.delay = Some((Delay::Disk(write_time), tick));
        } else if pause >= threshold && !was_blocked {
            self.elections.delay = Some((Delay::Pause(pause), tick));
        }
    }

    pub(in crate::core::node) fn ticks_to_duration(&self, ticks: u64) -> Duration {
        self.config.tick_interval.saturating_mul(ticks.try_into().unwrap_or(u32::MAX))
    }

    /// Records and logs that `leader` and `term` replace those that the node follows.
    pub(in crate::core::node) fn report_leader(&mut self, leader: Option<NodeId>, term: u64) {
        // A new term ends the previous leadership even if the same member leads again.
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
                // The leader has kept its term, so only this member had lost touch with it.
                if election.term == term {
                    self.elections.recent.pop_back();
                }
            }
            (Some(leader), None) => {
                slog::info!(logger, "following"; "leader" => leader.as_u64(), "term" => term);
            }
            (None, election) => slog::info!(logger, "no leader is known"; "term" => term,
                "why" => election.map_or("this member has started", |election| &election.why)),
        }
    }

    /// Adds the loss of the leader `previous` to the recent ones. `term` is the new term.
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
        elections.likely_cause = None;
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

    /// Returns the most likely cause for the loss of the leader `previous`. `term` is the new term.
    fn cause_of_loss(&self, previous: NodeId, term: u64) -> Cause {
        let is_same_term = term == self.following.term;
        if let Some(cause) = self.recent_likely_cause() {
            // A transfer that succeeds begins a new term, so in the same term it was not the cause.
            if !(is_same_term && matches!(cause, Cause::Transfer(_))) {
                return cause;
            }
        }

        // A member that is joining knows no voters yet.
        let voters = self.membership.voters();
        if !voters.is_empty() && !voters.contains(&previous) {
            return Cause::Removed;
        }
        // A leader steps down within its term if no quorum responds. A new term comes from another
        // member.
        if previous == self.config.id {
            return if is_same_term { Cause::NoQuorum } else { Cause::Replaced };
        }
        // A member campaigns by itself only after an election timeout without the leader.
        let is_campaigning = matches!(self.role(), Role::PreCandidate | Role::Candidate);
        if is_campaigning || !self.is_heard_recently(previous) {
            return Cause::Silent;
        }
        Cause::Replaced
    }

    /// Returns `true` if `member` has sent a frame within half an election timeout.
    ///
    /// Members differ by a tick or two in when they last heard from the leader. With a whole
    /// timeout, a member would miss a silence that has just made another member campaign.
    fn is_heard_recently(&self, member: NodeId) -> bool {
        self.heard.within(member, self.clock.tick, u64::from(self.config.election_ticks) / 2)
    }

    fn recent_likely_cause(&self) -> Option<Cause> {
        let (cause, tick) = self.elections.likely_cause?;
        if self.is_recent(tick) { Some(cause) } else { None }
    }

    /// Returns whether an event at `tick` can still explain the loss of a leader.
    fn is_recent(&self, tick: u64) -> bool {
        self.clock.tick - tick <= u64::from(self.config.election_ticks) * RECENT_ELECTIONS
    }
}

/// The tag of the log record that reports a new leader after the loss of an earlier one.
pub(crate) const ELECTION_TAG: &str = "election";
/// The number of losses that are kept for the status.
const RECENT_MAX: usize = 8;
/// The election timeouts for which an event can explain a loss. This covers the longest transfer,
/// which takes up to five for a target that lags, and one and a half for its campaign.
const RECENT_ELECTIONS: u64 = 7;
