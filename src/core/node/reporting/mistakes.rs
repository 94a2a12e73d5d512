//! Detection of mistakes in an application's own loop around a node or a host.
//!
//! A host ticks its node and returns credit by itself, so most checks apply only to a bare node.
//!
//! Under a host, a transport never sees the error with which the node rejects a message, so the
//! node reports a faulty transport itself. It does so only after a series of rejections without a
//! valid message from that sender, so a few late or damaged messages cause no report, however slow
//! the network is.

use std::fmt;

use crate::{
    base::id::NodeId,
    core::node::{Node, StepError, WatchId},
};

/// A mistake in the loop that drives a [`Node`] or a `Host`, as reported in
/// [`Status::mistakes`](crate::status::Status::mistakes) and in the log.
///
/// The `Display` output includes the remedy. A host also lists it in `Health::warnings`.
///
#[doc = include_str!("mistakes.md")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Mistake {
    /// A watch has undelivered events, but no credit. This is harmless if the application withholds
    /// credit on purpose, for backpressure.
    NoCredit(WatchId),
    /// Many calls of `Node::tick` in a row have had the same time, so no lease expires. If the time
    /// has never advanced, every call counts as a tick, which shortens the timeouts. If the time
    /// has advanced and then stopped, the calls do not count, so no timeout ends.
    FrozenClock,
    /// The time passed to `Host::turn` keeps gaining on the machine's clock, by more than stale
    /// readings explain. As the leader, this member expires leases early, so a lock can have two
    /// holders. Only a host can tell.
    FastClock,
    /// For an election timeout, the node has rejected every message from one sender. The transport
    /// names the wrong sender, misroutes the messages, or changes them.
    #[non_exhaustive]
    MessagesRejected {
        /// The sender that the transport names.
        from: NodeId,
        /// The cause and its remedy.
        why: &'static str,
    },
}

/// The evidence of mistakes.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Mistakes {
    /// The mistakes that stay in the status after their last occurrence, at most one of each kind.
    reports: Vec<LoggedMistake>,
    /// The earliest tick at which a lack of credit is logged again.
    next_credit_warning: u64,
    /// The current series of rejected messages. One sender suffices to name the mistake, so the
    /// others are not tracked meanwhile.
    rejections: Option<Rejections>,
}

/// A series of rejected messages from one sender, without a valid one in between.
#[derive(Debug)]
struct Rejections {
    /// The member whose valid message ends the series.
    sender: NodeId,
    /// The name that the transport gives it.
    from: NodeId,
    /// The cause of the latest rejection, and its remedy.
    why: &'static str,
    count: u64,
    first_tick: u64,
    last_tick: u64,
    /// The earliest tick at which the series is logged.
    next_warning: u64,
}

/// A mistake that has occurred, and the ticks at which it was last seen and logged.
#[derive(Debug)]
struct LoggedMistake {
    mistake: Mistake,
    /// The tick of the last occurrence.
    seen_tick: u64,
    logged_tick: u64,
}

impl Node {
    /// Shows `mistake` in the status for [`REPORT_TICKS`], and logs it once in that time.
    pub(crate) fn report_mistake(&mut self, mistake: Mistake) {
        let tick = self.clock.tick;
        let reports = &mut self.mistakes.reports;
        match reports.iter_mut().find(|report| report.mistake == mistake) {
            Some(report) => {
                report.seen_tick = tick;
                if tick < report.logged_tick + REPORT_TICKS {
                    return;
                }
                report.logged_tick = tick;
            }
            None => reports.push(LoggedMistake { mistake, seen_tick: tick, logged_tick: tick }),
        }
        slog::warn!(self.config.logger, "{}", mistake);
    }

    /// Records a message that the transport has delivered from `from`, and the node has rejected.
    pub(in crate::core::node) fn note_rejected(&mut self, from: NodeId, error: &StepError) {
        // The series belongs to the sender that the frame itself names. A transport may give two
        // members one name, and the valid messages of one would otherwise end the series of the
        // other. `address_of` turns the frame's member id into the name that the transport should
        // use.
        let sender = match *error {
            StepError::Address { from: sender, .. } => self.addressing.address_of(sender),
            _ => from,
        };
        let why = match *error {
            StepError::Address { .. } if sender != from => {
                "they have another sender: the transport must name the member that has sent a \
                 message, and not `Message::to`"
            }
            StepError::Address { .. } => {
                "they are addressed to another member: the transport must deliver each message to \
                 `Message::to`"
            }
            StepError::OtherCluster => {
                "they belong to another cluster: give all members the same `ClusterId`, and keep \
                 the messages of different clusters apart"
            }
            StepError::Frame(_) => {
                "they cannot be decoded: the transport must deliver each message whole and \
                 unchanged"
            }
            // The message was delivered correctly, so these are no mistakes of the transport.
            StepError::Refused { .. }
            | StepError::Message { .. }
            | StepError::Misuse(_)
            | StepError::Ended(_) => return,
        };

        let tick = self.clock.tick;
        let rejections = self.mistakes.rejections.get_or_insert(Rejections {
            sender,
            from,
            why,
            count: 0,
            first_tick: tick,
            last_tick: tick,
            next_warning: tick,
        });
        if rejections.sender != sender {
            return;
        }
        rejections.count += 1;
        rejections.from = from;
        rejections.why = why;
        rejections.last_tick = tick;
        if tick < rejections.next_warning {
            return;
        }
        if let Some(mistake) = rejections.mistake(self.config.election_ticks) {
            rejections.next_warning = tick + REPORT_TICKS;
            slog::warn!(self.config.logger, "{}", mistake; "error" => %error);
        }
    }

    /// Records a message from `from` that is intact and correctly addressed.
    pub(in crate::core::node) fn note_delivered(&mut self, from: NodeId) {
        if self.mistakes.rejections.as_ref().is_some_and(|rejections| rejections.sender == from) {
            self.mistakes.rejections = None;
        }
    }

    /// Logs the mistakes that have become evident, at a tick that the node has accepted.
    pub(in crate::core::node) fn tick_mistakes(&mut self) {
        let tick = self.clock.tick;
        let election_ticks = u64::from(self.config.election_ticks);
        // `has_moved` is set once two ticks have had different times. A few ticks with the same
        // time may come from a coarse clock, but not a whole election timeout of them. A clock that
        // has advanced and then stopped is detected in `handle_early_tick` instead.
        if !self.is_hosted && !self.tick_schedule.has_moved() && tick > election_ticks {
            self.report_mistake(Mistake::FrozenClock);
        }

        // A series also ends by silence. Once the transport has corrected a wrong name, no valid
        // message may ever come under that name.
        if let Some(rejections) = &self.mistakes.rejections {
            if tick > rejections.last_tick + QUIET_ELECTIONS * election_ticks {
                self.mistakes.rejections = None;
            }
        }

        // The check visits all watches, so it runs only once per election timeout.
        if !tick.is_multiple_of(election_ticks) || tick < self.mistakes.next_credit_warning {
            return;
        }
        if let Some(mistake) = self.lack_of_credit() {
            slog::warn!(self.config.logger, "{}", mistake);
            self.mistakes.next_credit_warning = tick + REPORT_TICKS;
        }
    }

    /// Returns the current mistakes, for the status.
    pub(in crate::core::node) fn mistakes(&self) -> Vec<Mistake> {
        let mut mistakes = Vec::new();
        for report in &self.mistakes.reports {
            // A loop that only reuses each reading many times has no frozen clock.
            if report.mistake == Mistake::FrozenClock && !self.tick_schedule.stands_still() {
                continue;
            }
            if self.clock.tick < report.seen_tick + REPORT_TICKS {
                mistakes.push(report.mistake);
            }
        }
        if let Some(rejections) = &self.mistakes.rejections {
            mistakes.extend(rejections.mistake(self.config.election_ticks));
        }
        mistakes.extend(self.lack_of_credit());
        mistakes
    }

    fn lack_of_credit(&self) -> Option<Mistake> {
        // A host withholds credit on purpose, on behalf of slow clients.
        if self.is_hosted {
            return None;
        }
        self.watches.first_without_credit().map(Mistake::NoCredit)
    }
}

impl Rejections {
    /// Returns `None` for a short series, which may consist of late or damaged copies.
    fn mistake(&self, election_ticks: u32) -> Option<Mistake> {
        let is_brief = self.last_tick - self.first_tick < u64::from(election_ticks);
        if is_brief || self.count < REJECTIONS_MIN {
            return None;
        }
        Some(Mistake::MessagesRejected { from: self.from, why: self.why })
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCredit(watch) => write!(
                f,
                "watch {} has stopped delivering events: call `Node::credit` for the events that \
                 have been processed",
                watch.0
            ),
            Self::FrozenClock => f.write_str(
                "the time passed to `Node::tick` does not advance, so timeouts are wrong and \
                 leases never expire: pass a monotonic clock, and tick at most once per reading",
            ),
            Self::FastClock => f.write_str(
                "the time passed to `Host::turn` runs faster than this machine's clock, so leases \
                 expire early and a lock can have two holders: pass `Host::now`, or use \
                 `HostBuilder::simulated` for virtual time",
            ),
            Self::MessagesRejected { from, why } => write!(
                f,
                "messages that are delivered as those of member {from} are rejected, because {why}"
            ),
        }
    }
}

/// The time for which a mistake is reported, and not logged again: a minute by default.
const REPORT_TICKS: u64 = 1_200;
/// The number of election timeouts without a rejected message after which a series has ended.
const QUIET_ELECTIONS: u64 = 10;
/// The number of rejections in a row that occasional damage does not explain.
const REJECTIONS_MIN: u64 = 5;
