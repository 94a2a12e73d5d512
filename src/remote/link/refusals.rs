//! Requests that a member refuses (docs/design/remote.md, "Refusals").
//!
//! Invariant: a session's write that has timed out is applied before its later ones, or the session
//! ends. It is never dropped. Asserted in `drop_unapplied`.

use std::time::Duration;

use super::{
    Link, LinkEvent,
    requests::{Operation, Pending},
};
use crate::{
    id::SessionId,
    request::{Detach, Disposition, Request, SubmitError, Ticket},
};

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
                self.retry_later(number, &error, RETRY_DELAY_MAX);
            }
            // The burst is the link's doing: the application made these requests over time.
            Disposition::Retry if pending.is_delayed || pending.given_up => {
                let delay = error.retry_after().unwrap_or(RETRY_DELAY);
                match pending.what.session() {
                    Some(_) => self.retry_later(number, &error, delay),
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

    /// Takes back a session's request and those behind it, to send them again in the same order.
    fn retry_later(&mut self, number: u64, error: &SubmitError, delay: Duration) {
        let Some(session) = self.pending.get(&number).and_then(|its| its.what.session()) else {
            return;
        };
        self.put_back(number);
        let later = self.pending.range_mut(number..).map(|(_, pending)| pending);
        for pending in later.filter(|pending| pending.what.session() == Some(session)) {
            pending.is_superseded = pending.in_flight;
            pending.is_delayed = true;
        }
        self.throttle(session, number, error, self.now.saturating_add(delay.min(RETRY_DELAY_MAX)));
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
        self.drop_unapplied(number);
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
                    seq.seq = free;
                    close = Some(number);
                }
                what if what.place().is_some_and(|(_, seq)| seq > free) => behind.push(number),
                _ => {}
            }
        }
        for number in behind {
            self.drop_unapplied(number);
            self.link_events.push_back(LinkEvent::Withheld(Ticket(number)));
        }
        close.into_iter().for_each(|close| self.send_request(close));
    }

    /// Removes a request that has had no effect.
    fn drop_unapplied(&mut self, number: u64) {
        let has_timed_out = self.remove(number).is_some_and(|pending| pending.given_up);
        debug_assert!(!has_timed_out, "write {number} is dropped after it has timed out");
    }
}

/// The number of members that may reject a request for lack of capacity before it fails.
const REFUSALS_MAX: u32 = 2;
/// The pause after a refusal that names none, and the longest pause.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
