//! The pace of a session whose backlog a member has refused (docs/design/remote.md, "Refusals").
//!
//! A refusal costs two round trips in which nothing is accepted: one until the link learns of it,
//! and one until the requests sent meanwhile have been answered. The pace should therefore cause
//! few refusals.

use std::time::Duration;

use super::Link;
use crate::{
    base::{id::SessionId, mutant::Mutant},
    core::request::SubmitError,
};

/// The pace at which a session's waiting requests are sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throttle {
    /// The pace, in requests per second.
    per_second: u64,
    /// The member's rate limit, if a refusal has named one. The pace never exceeds it.
    limit: Option<RateLimit>,
    /// The time at which the next request may be sent, or at which the backlog has ended.
    due_at: Duration,
    /// The time of the next increase of the pace.
    grows_at: Duration,
    /// The pace is divided by this to get its next increase.
    growth_divisor: u64,
    /// The number of requests that wait. New ones are sent directly once it is zero.
    backlog: usize,
    /// The number of the last request that was sent at this pace.
    last_paced: u64,
}

/// The rate limit that a refusal has named.
#[derive(Clone, Copy, Debug)]
struct RateLimit {
    /// The name of the limit, for errors.
    what: &'static str,
    per_second: u64,
}

impl Throttle {
    /// Returns the throttle that follows the refusal `error`. `earlier` is the throttle under which
    /// the refused request was sent, if any.
    fn after(error: &SubmitError, earlier: Option<Self>, due_at: Duration) -> Self {
        let (per_second, limit) = match *error {
            SubmitError::RateLimited { what, max, .. } => {
                // The member's limit is the first try. If that is refused too, because the member
                // allows only a small burst, each further refusal takes off an eighth.
                let per_second = match earlier {
                    Some(Self { per_second, limit: Some(_), .. }) => {
                        (per_second - per_second.div_ceil(8)).min(max)
                    }
                    _ => max,
                };
                (per_second, Some(RateLimit { what, per_second: max }))
            }
            // Any other refusal says nothing about the right pace, so it is halved.
            _ => match earlier {
                Some(earlier) => (earlier.per_second / 2, earlier.limit),
                None => (FIRST_RATE, None),
            },
        };
        let per_second = per_second.clamp(1, RATE_MAX);
        // The right pace is probably near a named limit, so growth starts in small steps.
        let growth_divisor = if limit.is_some() { GROWTH_DIVISOR_MAX } else { GROWTH_DIVISOR_MIN };
        let grows_at = due_at.saturating_add(growth_interval(limit));
        Self { per_second, limit, due_at, grows_at, growth_divisor, backlog: 0, last_paced: 0 }
    }

    /// Returns whether the session's new requests have to wait.
    pub(super) fn has_backlog(&self) -> bool {
        self.backlog > 0
    }

    /// Returns how many of the `waiting` requests to send now.
    fn take_batch(&mut self, waiting: usize, now: Duration) -> usize {
        if now >= self.grows_at && !Mutant::PaceStaysLow.active() {
            self.grow(now);
        }
        // Making up for a long delay would cause another burst.
        self.due_at = self.due_at.max(now.saturating_sub(LAG_MAX));
        let end = now.saturating_add(BATCH_INTERVAL);
        let mut batch = 0;
        while batch < waiting && self.due_at < end {
            self.due_at = self.due_at.saturating_add(self.time_for(1));
            batch += 1;
        }
        self.backlog = waiting - batch;
        batch
    }

    /// Raises the pace, by more each time, so that it soon recovers from a series of refusals.
    fn grow(&mut self, now: Duration) {
        let max = match self.limit {
            Some(limit) => limit.per_second.clamp(1, RATE_MAX),
            None => RATE_MAX,
        };
        self.per_second = max.min(self.per_second + self.per_second.div_ceil(self.growth_divisor));
        self.growth_divisor = GROWTH_DIVISOR_MIN.max(self.growth_divisor / 2);
        self.grows_at = now.saturating_add(growth_interval(self.limit));
    }

    /// Returns the time that it takes to send this many requests at the current pace.
    fn time_for(&self, requests: usize) -> Duration {
        Duration::from_nanos(requests as u64 * 1_000_000_000 / self.per_second)
    }
}

impl Link {
    /// Pauses a session until `resume_at`, because its request number `refused` was refused with
    /// `error`.
    pub(super) fn throttle(
        &mut self,
        session: SessionId,
        refused: u64,
        error: &SubmitError,
        resume_at: Duration,
    ) {
        let names_limit = matches!(error, SubmitError::RateLimited { .. });
        let throttle = match self.throttles.get(&session).copied() {
            // The request was sent directly, after the backlog, so the pace is not at fault. The
            // pace is kept if both refusals have named a rate limit, or neither has.
            Some(earlier)
                if refused > earlier.last_paced && names_limit == earlier.limit.is_some() =>
            {
                Throttle { due_at: resume_at, ..earlier }
            }
            earlier => Throttle::after(error, earlier, resume_at),
        };
        let backlog = self.requests_of(session).count();
        self.throttles.insert(session, Throttle { backlog, ..throttle });
    }

    /// Fails if a rate limit would make a new request of `session` time out in its backlog. Such a
    /// request would still be sent, and so make every later one time out too.
    pub(super) fn check_throttle(&self, session: SessionId) -> Result<(), SubmitError> {
        let Some(throttle) = self.throttles.get(&session) else { return Ok(()) };
        // The last quarter of the timeout is left for the member's response.
        let wait_max = self.options.request_timeout / 4 * 3;
        let retry_after = throttle.time_for(throttle.backlog).saturating_sub(wait_max);
        match throttle.limit {
            Some(RateLimit { what, per_second: max }) if !retry_after.is_zero() => {
                Err(SubmitError::RateLimited { session, what, max, retry_after })
            }
            _ => Ok(()),
        }
    }

    /// Adds a new request of `session` to its backlog, if it has one. Returns whether the session
    /// has a throttle, which outlasts the backlog by `KEPT_AFTER_BACKLOG`. If so, the link retries
    /// a temporary refusal of the request instead of reporting it.
    pub(super) fn join_backlog(&mut self, session: SessionId) -> bool {
        let Some(throttle) = self.throttles.get_mut(&session) else { return false };
        if throttle.has_backlog() {
            throttle.backlog += 1;
        }
        true
    }

    /// Returns the time at which [`send_throttled`](Self::send_throttled) has work.
    pub(crate) fn throttled_until(&self) -> Option<Duration> {
        let waiting = self.throttles.values().filter(|throttle| throttle.has_backlog());
        waiting.map(|throttle| throttle.due_at).min()
    }

    /// Sends the requests of throttled sessions that are due.
    pub(crate) fn send_throttled(&mut self) {
        let now = self.now;
        self.throttles.retain(|session, throttle| {
            let is_recent = now.saturating_sub(throttle.due_at) < KEPT_AFTER_BACKLOG;
            (throttle.has_backlog() || is_recent) && self.sessions.contains_key(session)
        });

        let due = self
            .throttles
            .iter()
            .filter(|(_, throttle)| throttle.has_backlog() && throttle.due_at <= now);
        for session in due.map(|(&session, _)| session).collect::<Vec<_>>() {
            self.send_batch(session);
        }
    }

    /// Sends as many of a session's waiting requests as its pace allows.
    fn send_batch(&mut self, session: SessionId) {
        // The throttle is taken out meanwhile, because it would make `send_request` do nothing.
        let Some(mut throttle) = self.throttles.remove(&session) else { return };
        // A superseded request is sent again only after its response has arrived, and no later
        // request may overtake it.
        if !self.may_send() || self.requests_of(session).any(|(_, pending)| pending.is_superseded) {
            throttle.due_at = self.now.saturating_add(PAUSE);
            self.throttles.insert(session, throttle);
            return;
        }

        let waiting = self.requests_of(session).filter(|(_, pending)| !pending.in_flight);
        let waiting: Vec<u64> = waiting.map(|(number, _)| number).collect();
        // All writes before the oldest pending one have been answered.
        let oldest =
            self.requests_of(session).find_map(|(_, pending)| pending.operation.sequence());
        let count = throttle.take_batch(waiting.len(), self.now);
        for &number in &waiting[..count] {
            // The member retains only a limited number of unacknowledged replies. The write
            // therefore acknowledges all that have arrived by now. With the older acknowledgement
            // from the time of its call, it could be refused again.
            if let (Some((_, oldest)), Some(seq)) = (oldest, self.seq_mut(number)) {
                seq.acked = seq.acked.max(oldest.saturating_sub(1));
            }
            self.send_request(number);
            throttle.last_paced = number;
        }
        // If a close waits in the backlog, the handles no longer renew the session, so the link
        // must, or the session could expire before the backlog has been sent.
        self.keep_alive_until_close(session);
        self.throttles.insert(session, throttle);
    }
}

/// Returns the time between two increases of the pace. It exceeds the round trip of a refusal, and
/// is longer near a named limit, where there is little to gain.
fn growth_interval(limit: Option<RateLimit>) -> Duration {
    Duration::from_millis(if limit.is_some() { 2_000 } else { 500 })
}

/// The pace grows by at most an eighth at a time.
const GROWTH_DIVISOR_MIN: u64 = 8;
/// Near a named limit, the first increase is below one percent. Each further one is twice as large.
const GROWTH_DIVISOR_MAX: u64 = 128;
/// The first pace, in requests per second, if the refusal has named no rate. It is low, because
/// everything behind the next refusal is sent in vain.
const FIRST_RATE: u64 = 1_280;
/// The highest rate limit that a member can have.
const RATE_MAX: u64 = 10_000_000;
/// The shortest time between two batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(5);
/// The longest delay of a turn that the next batch makes up for.
const LAG_MAX: Duration = Duration::from_millis(100);
/// The time after which a session that could not send is tried again.
const PAUSE: Duration = Duration::from_millis(20);
/// The time for which a throttle is kept after its backlog has ended, so that a late refusal is
/// still retried. The last batch may be sent before the refusal of the first arrives. The backlog
/// also uses up the member's allowance for bursts, so a request just after it may be refused.
const KEPT_AFTER_BACKLOG: Duration = Duration::from_secs(2);
