//! Requests that a member refuses (docs/design/remote.md, "Refusals").
//!
//! A refusal also concerns the writes that were sent behind the refused request. If the link
//! retries the request, those are *superseded*: their responses are discarded, and they are sent
//! again. If it reports the refusal, they are withheld.
//!
//! `Detach::Moved` ends a session for this client only. The session remains until it expires.
//!
//! Invariant: a session's write that has timed out is applied before its later ones, or the session
//! ends. It is never dropped. Asserted in `drop_unapplied`.
//!
//! The responses to the requests behind a retried one are discarded, because a read among them
//! could have missed the effect of a write that precedes it. A read that is sent again, after a
//! refusal or a failover, may see later writes of its session. If the link reports the refusal of a
//! write, a pending close of the session does not fail, but is sent with the unused sequence
//! number.

use std::time::Duration;

use super::{Link, LinkEvent, requests::PendingOperation};
use crate::{
    base::id::SessionId,
    core::request::{Detach, Disposition, Request, SubmitError, Ticket},
};

impl Link {
    /// Handles a refusal: moves to another member, sends the request again later, or reports the
    /// error.
    pub(super) fn handle_refusal(&mut self, number: u64, error: SubmitError) {
        if self.watches.contains_key(&number) {
            return self.watch_refused(number, error);
        }
        let Some(pending) = self.pending.get_mut(&number) else {
            // Keep-alives and the link's own attach requests are not in `pending`.
            self.renewal_refused(number, &error);
            return self.attach_refused(number, &error);
        };
        // `attach_attempts` times the requests that open or attach a session. A refusal is a
        // response, so the timer must not make the link leave this member as too slow.
        self.attach_attempts.remove(&number);
        if matches!(error, SubmitError::OutOfSequence { .. } | SubmitError::Misuse(_)) {
            // The member expects another sequence number. A new attachment makes both sides agree.
            return self.leave("its state of the session differs");
        }

        match error.disposition() {
            Disposition::SessionLost => self.leave("it no longer serves the session"),
            // The cause concerns only this member, such as a full disk.
            Disposition::Elsewhere if pending.refusals < REFUSALS_MAX => {
                pending.refusals += 1;
                self.leave("it is not accepting requests");
            }
            // A write that has timed out must not be dropped, so it is tried again after a pause.
            Disposition::Elsewhere if pending.timeout_reported => {
                pending.refusals = 0;
                self.retry_later(number, &error, RETRY_DELAY_MAX);
            }
            // A request that has waited in the link (`is_delayed`) may have been refused only
            // because the link has sent it in a burst with others. The application did not cause
            // that, so the link retries the request. It also retries a write whose caller has got a
            // timeout (`timeout_reported`), because that write must not be dropped.
            Disposition::Retry if pending.is_delayed || pending.timeout_reported => {
                let delay = error.retry_after().unwrap_or(RETRY_DELAY);
                match pending.operation.session() {
                    Some(_) => self.retry_later(number, &error, delay),
                    // The link retries only the requests of a session, whose rate it can limit.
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
        let Some(pending) = self.pending.get_mut(&number) else { return false };
        if !pending.is_superseded {
            return false;
        }
        pending.is_superseded = false;
        pending.in_flight = false;
        true
    }

    /// Takes back a session's request and those behind it, to send them again in the same order.
    fn retry_later(&mut self, number: u64, error: &SubmitError, delay: Duration) {
        let Some(session) =
            self.pending.get(&number).and_then(|pending| pending.operation.session())
        else {
            return;
        };
        self.mark_for_resend(number);
        let later = self.pending.range_mut(number..).map(|(_, pending)| pending);
        for pending in later.filter(|pending| pending.operation.session() == Some(session)) {
            pending.is_superseded = pending.in_flight;
            pending.is_delayed = true;
        }
        // The throttle sends the session's requests after the delay, at a limited rate.
        self.throttle(session, number, error, self.now.saturating_add(delay.min(RETRY_DELAY_MAX)));
    }

    /// Passes a refusal on to the caller.
    fn report_refusal(&mut self, number: u64, error: SubmitError) {
        let Some(pending) = self.pending.get(&number) else { return };
        let is_close =
            matches!(pending.operation, PendingOperation::Request(Request::CloseSession { .. }));
        let sequence = pending.operation.sequence();
        if let Some((session, _)) = sequence {
            // A write that has timed out must be applied before any later one. That is impossible
            // if it is the refused write, or would be withheld behind it.
            if self
                .requests_of(session)
                .any(|(other, write)| other >= number && write.timeout_reported)
            {
                return self.end_session(session, Detach::Moved);
            }
        }

        self.drop_unapplied(number);
        self.link_events.push_back(LinkEvent::Refused(Ticket(number), error));
        match sequence {
            // The close has stopped the keep-alives, so the session cannot go on.
            Some((session, _)) if is_close => self.end_session(session, Detach::Moved),
            Some((session, seq)) => self.withhold(session, seq),
            None => {}
        }
    }

    /// Withholds a session's writes that follow a rejected one. A close is not withheld: it is sent
    /// with the sequence number that the rejected write has freed.
    fn withhold(&mut self, session: SessionId, freed_seq: u64) {
        let mut behind = Vec::new();
        let mut close = None;
        for (&number, pending) in &mut self.pending {
            if pending.operation.session() != Some(session) {
                continue;
            }
            match &mut pending.operation {
                PendingOperation::Request(Request::CloseSession { seq }) if close.is_none() => {
                    seq.seq = freed_seq;
                    close = Some(number);
                }
                operation if operation.sequence().is_some_and(|(_, seq)| seq > freed_seq) => {
                    behind.push(number)
                }
                _ => {}
            }
        }

        for number in behind {
            self.drop_unapplied(number);
            self.link_events.push_back(LinkEvent::Withheld(Ticket(number)));
        }
        if let Some(close) = close {
            self.send_request(close);
        }
    }

    /// Removes a request that has had no effect.
    fn drop_unapplied(&mut self, number: u64) {
        let has_timed_out =
            self.remove_request(number).is_some_and(|pending| pending.timeout_reported);
        debug_assert!(!has_timed_out, "write {number} is dropped after it has timed out");
    }
}

/// The number of times that one request makes the link move to another member. After that, the
/// cause is likely to be the same on all of them.
const REFUSALS_MAX: u32 = 2;
/// The pause after a refusal that names none, and the longest pause.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
