//! Requests that a member refuses (docs/design/remote.md, "Refusals").
//!
//! Invariant: a session's write that has timed out is applied before its later ones, or the session
//! ends. It is never dropped.

use std::time::Duration;

use super::{
    Link, LinkEvent,
    requests::{Operation, Pending},
};
use crate::{
    id::SessionId,
    request::{Detach, Disposition, Request, SubmitError, Ticket},
};

/// The pace at which a session's waiting requests are sent, after the member has refused one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throttle {
    resume_at: Duration,
    /// The number of requests to send next. It grows slowly, and a refusal halves it.
    batch: usize,
    grows_at: Duration,
}

impl Link {
    pub(super) fn refused(&mut self, number: u64, error: SubmitError) {
        if self.watches.contains_key(&number) {
            return self.watch_refused(number, error);
        }
        let Some(pending) = self.pending.get_mut(&number) else {
            self.renewal_refused(number, &error);
            return self.attach_refused(number, &error);
        };
        if matches!(error, SubmitError::OutOfSequence { .. } | SubmitError::Misuse(_)) {
            // Attaching to the next member resolves that.
            return self.leave("its state of the session differs");
        }
        match error.disposition() {
            Disposition::SessionLost => self.leave("it no longer serves the session"),
            Disposition::Elsewhere if pending.refusals < REFUSALS_MAX => {
                pending.refusals += 1;
                self.leave("it is not accepting requests");
            }
            Disposition::Elsewhere if pending.given_up => {
                pending.refusals = 0;
                self.retry_later(number, RETRY_DELAY_MAX);
            }
            // The burst is the link's doing: the application made these requests over time.
            Disposition::Retry if pending.is_delayed || pending.given_up => {
                match pending.what.session() {
                    Some(_) => self.retry_later(number, error.retry_after().unwrap_or(RETRY_DELAY)),
                    None => self.report_refusal(number, error),
                }
            }
            Disposition::Retry | Disposition::Elsewhere | Disposition::Permanent => {
                self.report_refusal(number, error);
            }
        }
    }

    /// Returns whether a response is to be discarded, because its request was sent behind a refused
    /// one. The request then waits to be sent again.
    pub(super) fn discard_if_superseded(&mut self, number: u64) -> bool {
        let Some(pending) = self.pending.get_mut(&number).filter(|its| its.is_superseded) else {
            return false;
        };
        pending.is_superseded = false;
        pending.in_flight = false;
        true
    }

    /// Sends the next batch of each throttled session whose pause is over.
    pub(super) fn send_throttled(&mut self) {
        let now = self.now;
        let due = self.sessions.iter().filter_map(|(&session, its)| {
            Some((session, its.throttle.filter(|throttle| throttle.resume_at <= now)?))
        });
        for (session, throttle) in due.collect::<Vec<_>>() {
            if self.may_send() && !self.requests_of(session).any(|(_, its)| its.is_superseded) {
                self.send_batch(session, throttle);
            }
        }
    }

    fn send_batch(&mut self, session: SessionId, throttle: Throttle) {
        let waiting = self.requests_of(session).filter(|(_, pending)| !pending.in_flight);
        let waiting: Vec<u64> = waiting.map(|(number, _)| number).collect();
        let oldest = self.requests_of(session).find_map(|(_, pending)| pending.what.place());
        self.set_throttle(session, None);
        for &number in waiting.iter().take(throttle.batch) {
            // The acknowledgement from the time of the call would not make room in the window.
            if let (Some((_, oldest)), Some(seq)) = (oldest, self.seq_mut(number)) {
                seq.acked = seq.acked.max(oldest.saturating_sub(1));
            }
            self.send_request(number);
        }
        if waiting.len() > throttle.batch {
            let mut next =
                Throttle { resume_at: self.now.saturating_add(BATCH_INTERVAL), ..throttle };
            if self.now >= throttle.grows_at {
                next.batch += throttle.batch / 8 + 1;
                next.grows_at = self.now.saturating_add(GROWTH_INTERVAL);
            }
            self.set_throttle(session, Some(next));
        } else if let Some(its) = self.sessions.get_mut(&session) {
            its.last_throttle = Some(Throttle { resume_at: self.now, ..throttle });
        }
    }

    /// Takes back a session's request and those behind it, to send them again in the same order.
    fn retry_later(&mut self, number: u64, delay: Duration) {
        let Some(session) = self.pending.get(&number).and_then(|its| its.what.session()) else {
            return;
        };
        self.put_back(number);
        let later = self.pending.range_mut(number..).map(|(_, pending)| pending);
        for pending in later.filter(|pending| pending.what.session() == Some(session)) {
            pending.is_superseded = pending.in_flight;
            pending.is_delayed = true;
        }
        let resume_at = self.now.saturating_add(delay.min(RETRY_DELAY_MAX));
        // On a long link, the last batch may be sent before the refusal of the first arrives.
        let is_recent =
            |last: &Throttle| self.now.saturating_sub(last.resume_at) < REFUSAL_DELAY_MAX;
        let its = self.sessions.get(&session);
        let earlier = its.and_then(|its| its.throttle.or(its.last_throttle.filter(is_recent)));
        let batch = earlier.map_or(FIRST_BATCH, |throttle| throttle.batch.div_ceil(2));
        let grows_at = resume_at.saturating_add(GROWTH_INTERVAL);
        self.set_throttle(session, Some(Throttle { resume_at, batch, grows_at }));
    }

    fn set_throttle(&mut self, session: SessionId, throttle: Option<Throttle>) {
        if let Some(its) = self.sessions.get_mut(&session) {
            its.throttle = throttle;
        }
    }

    /// Passes a refusal on to the caller.
    fn report_refusal(&mut self, number: u64, error: SubmitError) {
        let Some(pending) = self.pending.get(&number) else { return };
        let closes = matches!(pending.what, Operation::Request(Request::CloseSession { .. }));
        let place = pending.what.place();
        if let Some((session, _)) = place {
            let is_promised = |(its, pending): (u64, &Pending)| its >= number && pending.given_up;
            if self.requests_of(session).any(is_promised) {
                return self.session_over(session, Detach::Moved);
            }
        }
        self.remove(number);
        self.link_events.push_back(LinkEvent::Refused(Ticket(number), error));
        match place {
            // The session is no longer being renewed.
            Some((session, _)) if closes => self.session_over(session, Detach::Moved),
            Some((session, seq)) => self.withhold(session, seq),
            None => {}
        }
    }

    /// Withholds a session's writes that follow a rejected one. Only a close is kept, and takes the
    /// freed sequence number.
    fn withhold(&mut self, session: SessionId, free: u64) {
        let mut behind = Vec::new();
        let mut close = None;
        let all = self.pending.iter_mut();
        for (&number, pending) in all.filter(|(_, its)| its.what.session() == Some(session)) {
            match &mut pending.what {
                Operation::Request(Request::CloseSession { seq }) if close.is_none() => {
                    if self.awaited.remove(&(session, seq.seq)) {
                        self.awaited.insert((session, free));
                    }
                    seq.seq = free;
                    close = Some(number);
                }
                what if what.place().is_some_and(|(_, seq)| seq > free) => behind.push(number),
                _ => {}
            }
        }
        for number in behind {
            self.remove(number);
            self.link_events.push_back(LinkEvent::Withheld(Ticket(number)));
        }
        close.into_iter().for_each(|close| self.send_request(close));
    }
}

/// The number of members that may reject a request for lack of capacity before it fails.
const REFUSALS_MAX: u32 = 2;
/// The pause after a refusal that names none, and the longest pause.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
/// The time after a batch within which a refusal is attributed to it.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(1);
/// The shortest time between two batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(40);
/// Longer than a round trip, because a refusal takes one, and all that is sent meanwhile is in
/// vain.
const GROWTH_INTERVAL: Duration = Duration::from_millis(500);
/// Small, because everything behind the next refusal is sent in vain.
const FIRST_BATCH: usize = 128;
