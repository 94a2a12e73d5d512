//! The member's responses to pending requests, which become outputs for the handles.
//!
//! Some failures describe only the current member or attachment. They are not passed on: the
//! request stays pending, and is sent again. `refusals` handles the requests that a member refuses.
//!
//! A member sends a `Reply` for each write and each failure, and for a read whose result could also
//! be that of an operation in a transaction. The results of other reads arrive as `Found`.

use super::{
    Link,
    requests::{Pending, PendingOperation},
};
use crate::{
    base::{
        flow::QueueTime,
        id::Zxid,
        op::{OpError, Outcome},
    },
    core::request::{Detach, Output, ReadOp, ReadOutcome, Request, RequestError, Ticket, Unknown},
};

impl Link {
    /// Handles a [`Reply`](crate::core::remote::ServerPayload::Reply), according to the kind of
    /// request that it answers.
    pub(super) fn handle_reply(
        &mut self,
        number: u64,
        zxid: Zxid,
        result: Result<Option<Outcome>, RequestError>,
    ) {
        let Some(pending) = self.pending.get(&number) else {
            // The link's own requests to attach a session again are not in `pending`.
            return self.attach_failed(number, result.err());
        };
        let ticket = Ticket(number);
        match (&pending.operation, result) {
            (PendingOperation::Read(_), Ok(Some(outcome))) => {
                let Some(outcome) = read_outcome(outcome) else {
                    return self.leave("it sent an unexpected response");
                };
                self.note_zxid(zxid);
                self.remove_request(number);
                self.emit(Output::Read { ticket, zxid, result: Ok(outcome) });
            }
            (PendingOperation::Read(_), Err(RequestError::Op(OpError::SessionEnded { .. }))) => {
                // The member may only have detached the session, so the read waits. A later
                // message, or the next connection, either ends the session or attaches it again.
                self.mark_for_resend(number);
            }
            (PendingOperation::Request(Request::OpenSession { .. }), Err(error)) => {
                // `attach_attempts` tracks the requests to open a session as well as those to
                // attach one.
                self.attach_attempts.remove(&number);
                self.fail_request(number, error);
            }
            // A successful attach is answered with `Attached`, so any reply is a failure.
            (PendingOperation::Request(Request::Attach { .. }), result) => {
                self.attach_failed(number, result.err());
            }
            (PendingOperation::Request(_), result) if pending.operation.sequence().is_some() => {
                self.handle_write_reply(number, zxid, result);
            }
            (_, Err(error)) => {
                // An error such as a missing znode reveals the state just as a result does.
                if matches!(error, RequestError::Op(_)) {
                    self.note_zxid(zxid);
                }
                self.fail_request(number, error);
            }
            // A write without a session, or a membership change.
            (PendingOperation::Request(_), Ok(outcome)) => {
                self.note_zxid(zxid);
                self.remove_request(number);
                self.emit(Output::Reply { ticket, zxid, result: Ok(outcome) });
            }
            (PendingOperation::Read(_), Ok(None)) => self.leave("it sent an unexpected response"),
        }
    }

    /// Handles the response to a session's write.
    fn handle_write_reply(
        &mut self,
        number: u64,
        zxid: Zxid,
        result: Result<Option<Outcome>, RequestError>,
    ) {
        match &result {
            // This member sends no further response. The next connection repeats the write under
            // the same sequence number, and so learns its result.
            Err(RequestError::Unknown(Unknown::TimedOut)) => {
                return self.leave("a write timed out");
            }
            // The member has detached the session, which may still exist.
            Err(
                RequestError::Unknown(Unknown::SessionEnded | Unknown::NodeEnded)
                | RequestError::Op(OpError::Moved { .. } | OpError::SessionEnded { .. }),
            ) => return self.mark_for_resend(number),
            _ => {}
        }

        self.note_zxid(zxid);
        let Some(pending) = self.remove_request(number) else { return };
        let Some((session, seq)) = pending.operation.sequence() else { return };
        // Remember the write. If a later attachment reports a lower last sequence number, the
        // cluster has lost it, which proves a rollback.
        if result.is_ok() {
            if let Some(state) = self.sessions.get_mut(&session) {
                state.applied_seq = state.applied_seq.max(seq);
            }
        }
        if let Ok(Some(Outcome::Granted { lease, ttl })) = &result {
            self.learn_lease(session, *lease, *ttl);
        }

        // The caller of a write that has timed out has had its response.
        if !pending.timeout_reported {
            self.emit(Output::Reply { ticket: Ticket(number), zxid, result });
        }
        if matches!(pending.operation, PendingOperation::Request(Request::CloseSession { .. })) {
            return self.end_session(session, Detach::Closed);
        }
        // A close waits for all earlier responses, because it discards the retained replies.
        // `send_request` holds the close back if a write is still unanswered.
        if let Some(close) = self.sessions.get(&session).and_then(|session| session.close_request) {
            self.send_request(close);
        }
    }

    /// Handles the result of a read that has no equivalent in a transaction, such as a probe or a
    /// page of a scan.
    pub(super) fn handle_found(&mut self, number: u64, zxid: Zxid, outcome: ReadOutcome) {
        // A probe is the link's own linearizable read. Its zxid also shows whether the cluster has
        // lost changes that this client has seen.
        if self.finish_probe(number) {
            return self.finish_rollback_check(zxid);
        }
        // No caller waits for the response to a read that has timed out, or to a ping.
        let Some(Pending { operation: PendingOperation::Read(read), requested_at, .. }) =
            self.pending.get(&number)
        else {
            return;
        };

        let is_page = read.op.list().is_some_and(|list| !list.selects_itself);
        if let (ReadOutcome::Scanned { page, .. }, true) = (&outcome, is_page) {
            let is_later = matches!(read.op, ReadOp::Scan { snapshot: Some(_), .. });
            // The sizes of pages decide how many may be in flight. The last of several pages is
            // usually short, and says little about the next scan.
            let is_remainder = is_later && page.head.resume.is_none();
            self.pages.record(page.children_bytes(), is_remainder);
            if page.head.resume.is_some() {
                let time = self.now.saturating_sub(*requested_at);
                let queue = QueueTime::for_ttl(self.ttl_min);
                self.pages.record_time(page.children_bytes(), time, self.round_trip(), queue);
            }
        }
        // The session may have been taken over with leases that its previous client has created.
        // The link learns their TTLs here, which it needs to renew them.
        if let ReadOutcome::Lease(stat) = &outcome {
            if let Some(session) = read.caller.session() {
                self.learn_lease(session, stat.lease, stat.ttl);
            }
        }

        self.note_zxid(zxid);
        self.remove_request(number);
        self.emit(Output::Read { ticket: Ticket(number), zxid, result: Ok(outcome) });
    }
}

/// Converts the result of a read that was answered like an operation of a transaction.
fn read_outcome(outcome: Outcome) -> Option<ReadOutcome> {
    Some(match outcome {
        Outcome::Node { data, stat } => ReadOutcome::Node { data, stat },
        Outcome::Exists(stat) => ReadOutcome::Exists(stat),
        Outcome::Listed(page) => ReadOutcome::Listed(page),
        Outcome::Acl { acl, stat } => ReadOutcome::Acl { acl, stat },
        _ => return None,
    })
}
