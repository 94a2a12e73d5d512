//! Detection of a member that has stopped responding, and the measurements that lengthen the link's
//! timeouts (docs/design/remote.md, "Choosing a member").
//!
//! A link that waits for a response pings its member after 200 ms of silence, and leaves it after
//! another 500 ms plus an allowance for the latency. It does not ping while leaving would make the
//! outcome of a write unknown, while a ping would wait behind much data, or if the client knows no
//! other member.
//!
//! The *slack* lengthens the timeouts of an attach, a probe and a keep-alive, according to the
//! measured times of a commit and of a dial. It is meant for slow commits, and must not delay the
//! detection of a silent member. The slack could also outlast the lease, so it ends when two thirds
//! of the lease have passed, which leaves the last third for the move. The exception is a cluster
//! whose commits are so slow that no other member could renew the lease in time.
//!
//! The link starts to ping its member as soon as a keep-alive has exceeded its timeout without the
//! slack.

use std::time::Duration;

use super::{ConnectionState, Link, SILENCE_MAX};
use crate::{
    base::{flow::WINDOW_BYTES_MIN, time::doubled},
    core::{
        remote::{ClientMessage, ClientPayload},
        request::{Caller, Consistency, Read, ReadOp},
    },
};

/// The times at which the connected member was last heard from, and the measurements that determine
/// its timeouts.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The last time at which data arrived, or none was expected.
    quiet_since: Duration,
    /// The last time at which data arrived.
    pub(super) received_at: Duration,
    /// The send time of a ping after which nothing has arrived.
    pinged_at: Option<Duration>,
    /// The number of recent timeouts, each of which doubles the next.
    timeouts: u32,
    /// The time of the latest of those timeouts.
    timed_out_at: Duration,
    /// The number of connections since the last one to a usable member. Each doubles the delay
    /// before the next reconnect.
    pub(super) unusable_connections: u32,
    /// Whether the client knows of no other member.
    has_no_choice: bool,
    /// The time that it took to establish the connection, which is two round trips or more. It is
    /// lowered once a commit shows that the member is nearer than that.
    dial_time: Duration,
    /// The time that a request which needs a quorum takes, as last measured.
    pub(super) commit_time: Duration,
    /// The least time that such a request has taken on this connection.
    commit_time_min: Option<Duration>,
}

impl Liveness {
    /// Returns the time that a member gets to answer a ping.
    fn timeout(&self) -> Duration {
        doubled(self.first_timeout(), self.timeouts).min(SILENCE_MAX)
    }

    /// Returns the timeout of a ping before any doubling.
    fn first_timeout(&self) -> Duration {
        PING_TIMEOUT + self.dial_time.max(self.commit_time).min(LATENCY_MAX)
    }

    /// Returns the time that a member gets to report its state on a new connection. If there is no
    /// other member to try, it gets the maximum.
    pub(super) fn state_timeout(&self) -> Duration {
        if self.has_no_choice { SILENCE_MAX } else { (2 * self.timeout()).min(SILENCE_MAX) }
    }

    /// Returns the extra time for requests that need a quorum. Slow commits are slow on every
    /// member, so a client that kept moving would complete nothing.
    pub(super) fn slack(&self) -> Duration {
        let measured = self.dial_time.min(LATENCY_MAX).max(self.commit_time);
        // Half as much again allows for variation.
        (measured / 2 * 3).min(SLACK_MAX)
    }

    /// Returns the extra time for a keep-alive, which is twice the slack. The measured commit may
    /// have found all disks idle, while a later one waits for a preceding write on both the leader
    /// and a follower.
    pub(super) fn renewal_slack(&self) -> Duration {
        (2 * self.slack()).min(SLACK_MAX)
    }

    /// Corrects the commit time with the `time` that a keep-alive has taken. That also includes an
    /// unknown wait, because the leader commits keep-alives in periodic batches.
    pub(super) fn renewed_in(&mut self, time: Duration) {
        // The commit took between `time` less the longest wait and `time`, so the estimate moves
        // only if it lies outside that range.
        self.commit_time = self.commit_time.clamp(time.saturating_sub(BATCH_WAIT_MAX), time);
        self.note_commit(time);
    }

    /// Records the time that it took to open or attach a session.
    pub(super) fn attached_in(&mut self, time: Duration) {
        self.commit_time = time;
        self.note_commit(time);
    }

    fn note_commit(&mut self, time: Duration) {
        if self.commit_time_min.is_none_or(|least| time < least) {
            self.commit_time_min = Some(time);
        }
        // A dial that has lost a packet takes over a second. If that counted as distance for the
        // whole connection, the link would stay with a failed member until short leases have ended.
        // A commit takes at least one round trip, so it bounds the true time of a dial.
        self.dial_time = self.dial_time.min(time.saturating_mul(DIAL_ROUND_TRIPS_MAX));
    }

    /// Returns the least time to attach a session to another member. Returns `None` if there is no
    /// other member, or no measurement.
    pub(super) fn move_time(&self) -> Option<Duration> {
        if self.has_no_choice {
            return None;
        }
        Some(self.dial_time + self.commit_time_min?)
    }

    pub(super) fn dial_time(&self) -> Duration {
        self.dial_time
    }

    /// Forgets the fastest commit, which says nothing about the next member.
    pub(super) fn disconnected(&mut self) {
        self.commit_time_min = None;
    }

    /// Records a timeout, which doubles the next one.
    pub(super) fn timed_out(&mut self, now: Duration) {
        self.timeouts = DOUBLINGS_MAX.min(self.timeouts + 1);
        self.timed_out_at = now;
    }

    pub(super) fn is_pinging(&self) -> bool {
        self.pinged_at.is_some()
    }
}

impl Link {
    /// Records that data has arrived from the member, even if it is not a whole frame.
    pub(crate) fn note_data_received(&mut self) {
        self.liveness.received_at = self.now;
        self.end_silence();
    }

    /// Restarts the time after which the member is pinged.
    fn end_silence(&mut self) {
        self.liveness.quiet_since = self.now;
        self.liveness.pinged_at = None;
    }

    /// Sets whether the client knows of several members. If not, leaving one early gains nothing.
    pub(crate) fn set_has_choice(&mut self, has_choice: bool) {
        self.liveness.has_no_choice = !has_choice;
    }

    /// Sets the time that it took to establish the current connection.
    pub(crate) fn set_dial_time(&mut self, dial_time: Duration) {
        self.liveness.dial_time = dial_time;
    }

    /// Returns the longest random delay before the client reconnects. The delay spreads the load
    /// when all clients of a member move at once.
    pub(crate) fn reconnect_delay_max(&self) -> Duration {
        // If no caller waits, the delay only has to be short compared with `ttl_min`, the shortest
        // TTL of any session or lease.
        let delay = if self.pending.is_empty() { self.ttl_min / 32 } else { BUSY_RECONNECT_DELAY };
        doubled(delay, self.liveness.unusable_connections.min(DOUBLINGS_MAX))
            .min(RECONNECT_DELAY_MAX)
    }

    /// Pings a member that owes a response, and leaves it if it stays silent.
    pub(super) fn check_liveness(&mut self) {
        let now = self.now;
        // The doubled timeouts prevent constant moves while all members are slow. They are reset
        // once no timeout has occurred for a while.
        if now.saturating_sub(self.liveness.timed_out_at) >= TIMEOUTS_KEPT {
            self.liveness.timeouts = 0;
        }
        if !self.expects_prompt_response() {
            return self.end_silence();
        }
        match self.liveness.pinged_at {
            Some(at) if self.has_ping_timed_out(now.saturating_sub(at)) => {
                self.liveness.timed_out(now);
                self.leave("it does not respond");
            }
            None if now.saturating_sub(self.liveness.quiet_since) >= PING_AFTER => self.ping(),
            _ => {}
        }
    }

    fn has_ping_timed_out(&self, waited: Duration) -> bool {
        if waited >= self.liveness.timeout() {
            return true;
        }
        // A lease whose keep-alive is overdue, counted without slack, has no time for a doubled
        // timeout.
        waited >= self.liveness.first_timeout() && self.has_overdue_keep_alive(Duration::ZERO)
    }

    /// Returns whether the member owes a response, and its silence would be a reason to leave it.
    fn expects_prompt_response(&self) -> bool {
        let ConnectionState::Up { probe, .. } = self.connection else { return false };
        let is_waiting = probe.is_some()
            || !self.pending.is_empty()
            || !self.attach_attempts.is_empty()
            // The keep-alive gets no slack here: that is for slow commits, and does not excuse
            // silence.
            || self.has_overdue_keep_alive(Duration::ZERO);
        // A ping passes the requests that wait in the link, but not those in the network. The send
        // window limits the bytes of the latter, and is `WINDOW_BYTES_MIN` on an idle connection.
        // With more than twice that in flight, a healthy member could answer the ping late.
        let has_backlog = self.send_window.bytes() > 2 * WINDOW_BYTES_MIN;
        // A request that cannot be repeated on another member, such as a write without a session,
        // would have an unknown outcome if the link left.
        is_waiting && !has_backlog && !self.liveness.has_no_choice && !self.has_unrepeatable()
    }

    /// Sends a `Barrier`, a read without content, which the member answers by itself, even during
    /// an election.
    pub(super) fn ping(&mut self) {
        self.liveness.pinged_at = Some(self.now);
        let read =
            Read { caller: Caller::world(), op: ReadOp::Barrier, consistency: Consistency::Local };
        let number = self.next_number();
        self.outbox.push_back(ClientMessage { number, what: ClientPayload::Read(read) });
    }
}

/// The time without data after which a member that owes a response is pinged.
const PING_AFTER: Duration = Duration::from_millis(200);
/// The time that a member gets to answer a ping, before the measured latency is added.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
/// The most that a measurement adds to that timeout. A longer one includes a lost packet or an
/// election, and says little about the distance.
const LATENCY_MAX: Duration = Duration::from_millis(600);
/// The round trips of a dial that loses no packet: TCP, TLS, and the messages in which both sides
/// introduce and authenticate themselves.
const DIAL_ROUND_TRIPS_MAX: u32 = 5;
/// The longest wait of a keep-alive for the leader's next batch: the default interval of those
/// batches (500 ms) plus two ticks.
pub(super) const BATCH_WAIT_MAX: Duration = Duration::from_millis(600);
/// The most slack, so that one very slow commit does not tie the client to a failed member.
const SLACK_MAX: Duration = Duration::from_secs(6);
/// The most times that the timeout of a ping, or the delay before a reconnect, is doubled.
const DOUBLINGS_MAX: u32 = 3;
/// The time without a timeout after which the doubling is undone.
const TIMEOUTS_KEPT: Duration = Duration::from_secs(30);
/// The limit of the delay before a reconnect while requests are waiting, before any doubling.
const BUSY_RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// The limit of that delay in any case.
const RECONNECT_DELAY_MAX: Duration = Duration::from_millis(300);
