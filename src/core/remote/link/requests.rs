//! The reads and writes of a link, from their submission until they are answered or time out
//! (docs/design/remote.md, "Rules").
//!
//! A request is checked, and stored as [`Pending`]. It is sent as soon as the link has a member and
//! its session is attached there, and again after each failover if that is safe. `responses` and
//! `refusals` handle the member's answer.

use std::time::Duration;

use super::{
    Link, LinkEvent, PENDING_BYTES_MAX, PENDING_MAX, check_identities, pages::PageKind,
    throttle::Throttle,
};
use crate::{
    base::{
        config::TXN_OPS_MAX,
        id::{SessionId, Zxid},
        mutant::Mutant,
        op::{LimitName, OpError, Outcome, Txn},
        path::Path,
    },
    core::{
        remote::{ClientMessage, ClientPayload},
        request::{
            Caller, Consistency, Detach, Output, Read, ReadOp, Request, RequestError, Seq,
            SubmitError, Ticket, Unknown,
        },
    },
};

/// A request that has no response yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) operation: PendingOperation,
    pub(super) requested_at: Duration,
    /// The size of the transaction, or 0 for any other request.
    pub(super) bytes: usize,
    /// Whether the request may have reached any member.
    pub(super) was_sent: bool,
    /// Whether the request was sent to the current member, or is queued for it.
    pub(super) in_flight: bool,
    /// Whether this is a session's write whose caller was told that it has timed out. The write is
    /// still sent, because the session's later writes cannot be applied before it.
    pub(super) timeout_reported: bool,
    /// Whether the request timeout applies. The writes of a `Service` are exempt, because its queue
    /// has deadlines of its own, and must learn the outcome of each write.
    pub(super) has_timeout: bool,
    /// Whether this opens a session with a generated secret, so that a retry may use a new one.
    pub(super) has_generated_secret: bool,
    /// The number of members that have refused the request for a reason of their own, such as a
    /// full disk.
    pub(super) refusals: u32,
    /// Whether the request has waited in the link, or follows requests that have. It may then reach
    /// the member in a burst that the application did not cause.
    pub(super) is_delayed: bool,
    /// Whether the request is in flight behind a refused one of its session. Its response is
    /// discarded, and it is sent again after the refused one.
    pub(super) is_superseded: bool,
}

impl Pending {
    /// Returns whether the request may be sent to another member after it has reached one.
    pub(super) fn is_repeatable(&self) -> bool {
        match &self.operation {
            // A retry needs a new secret, which is impossible if the application has chosen it.
            // With the same secret, a delayed copy of the first attempt could move the session back
            // to the old member.
            PendingOperation::Request(Request::OpenSession { .. }) => self.has_generated_secret,
            PendingOperation::Request(Request::Attach { .. }) | PendingOperation::Read(_) => true,
            // Only a sequence number keeps a repeated write from being applied twice.
            PendingOperation::Request(_) => self.operation.sequence().is_some(),
        }
    }
}

/// The content of a pending request.
#[derive(Clone, Debug)]
pub(super) enum PendingOperation {
    Request(Request),
    Read(Read),
}

impl PendingOperation {
    /// Returns the session and sequence number, if this is a session's write.
    pub(super) fn sequence(&self) -> Option<(SessionId, u64)> {
        match self {
            Self::Request(Request::SessionTxn { seq, .. } | Request::CloseSession { seq }) => {
                Some((seq.session, seq.seq))
            }
            _ => None,
        }
    }

    /// Returns the kind of page that this reads, if it is a page of a scan that may wait while
    /// later requests are sent. The first page of a session's scan must not wait, because it takes
    /// the snapshot, which must not include the session's later writes.
    fn page(&self) -> Option<PageKind> {
        let Self::Read(Read { caller, op: ReadOp::Scan { list, snapshot }, .. }) = self else {
            return None;
        };
        match snapshot {
            // One znode is no larger than the response to a get.
            _ if list.selects_itself => None,
            Some(_) => Some(PageKind::Later),
            None if caller.session().is_none() => Some(PageKind::First),
            None => None,
        }
    }

    /// Returns the session among whose requests this one must keep its order.
    pub(super) fn session(&self) -> Option<SessionId> {
        match self {
            Self::Read(read) => read.caller.session(),
            Self::Request(_) => self.sequence().map(|(session, _)| session),
        }
    }
}

impl Link {
    /// Checks and accepts any request other than a read.
    pub(super) fn submit_request(&mut self, mut request: Request) -> Result<Ticket, SubmitError> {
        // The handles acknowledge every write that has had a result, even a timeout. That may
        // include the reply that an earlier, unanswered write still needs, so the link lowers
        // `acked`.
        if let Request::KeepAlive { session, acked, .. }
        | Request::SessionTxn { seq: Seq { session, acked, .. }, .. }
        | Request::CloseSession { seq: Seq { session, acked, .. } } = &mut request
        {
            *acked = self.acked_max(*session).min(*acked);
        }

        let mut bytes = 0;
        match &request {
            Request::KeepAlive { session, epoch, acked } => {
                return self.keep_alive(*session, *epoch, *acked);
            }
            Request::KeepLeaseAlive { session, epoch, lease } => {
                return self.renew(*session, *epoch, Some(*lease));
            }
            Request::SetLimits(_) => {
                return Err(SubmitError::NotHere {
                    what: "way to change the limits",
                    instead: "change them through a member",
                });
            }
            Request::Demote(_) => {
                return Err(SubmitError::NotHere {
                    what: "way to demote a voter",
                    instead: "demote it through a member",
                });
            }
            Request::OpenSession { identities, .. } | Request::Attach { identities, .. } => {
                check_identities(identities)?;
            }
            Request::Txn { identities, txn } => {
                check_identities(identities)?;
                bytes = check_txn(txn)?;
            }
            Request::SessionTxn { seq, txn } => {
                self.check_held(seq.session, seq.epoch)?;
                bytes = check_txn(txn)?;
            }
            Request::CloseSession { seq } => self.check_held(seq.session, seq.epoch)?,
            _ => {}
        }
        self.accept(PendingOperation::Request(request), bytes)
    }

    /// Returns the highest sequence number whose reply may be acknowledged. A later write can fail
    /// first, for example with a timeout, while an earlier one still needs its retained reply.
    pub(super) fn acked_max(&self, session: SessionId) -> u64 {
        let oldest = self.awaited_writes.range((session, 0)..=(session, u64::MAX)).next();
        match oldest.and_then(|(_, number)| self.pending.get(number)?.operation.sequence()) {
            Some((_, seq)) => seq.saturating_sub(1),
            None => u64::MAX,
        }
    }

    /// Checks and accepts a read. Its size counts as 0, because only transactions are large.
    pub(super) fn submit_read(&mut self, read: Read) -> Result<Ticket, SubmitError> {
        if let Some(session) = read.caller.session() {
            // A read has no epoch to name in the error.
            self.check_held(session, 0)?;
        }
        if let Some(list) = read.op.list() {
            // A member cannot decode a longer bound, and would close the connection.
            let value = list.name_bytes().into_iter().max().unwrap_or(0) as u64;
            let max = Path::BYTES_MAX as u64;
            if value > max {
                return Err(SubmitError::Limit { limit: LimitName::PathBytes, value, max });
            }
        }
        self.accept(PendingOperation::Read(read), 0)
    }

    /// Makes a checked request pending, and sends it if possible. Fails if too many are pending.
    fn accept(&mut self, operation: PendingOperation, bytes: usize) -> Result<Ticket, SubmitError> {
        if self.pending.len() >= PENDING_MAX {
            let max = PENDING_MAX as u64;
            return Err(SubmitError::Overloaded { what: "requests in flight", max });
        }
        // The first transaction is always admitted, and `check_txn` has limited its size.
        if self.pending_bytes > 0 && self.pending_bytes + bytes > PENDING_BYTES_MAX {
            let max = PENDING_BYTES_MAX as u64;
            return Err(SubmitError::Overloaded { what: "bytes in flight", max });
        }

        // After a refusal, a session's requests wait in a backlog, and are sent at a limited rate.
        let is_throttled = match operation.session() {
            Some(session) => self.join_backlog(session),
            None => false,
        };
        let number = self.next_number();
        if let Some((session, _)) = operation.sequence() {
            self.awaited_writes.insert((session, number));
        }
        self.pending_bytes += bytes;
        if let PendingOperation::Request(Request::CloseSession { seq }) = &operation {
            self.mark_closing(seq.session, number);
        }
        let pending = Pending {
            operation,
            requested_at: self.now,
            bytes,
            was_sent: false,
            in_flight: false,
            timeout_reported: false,
            has_timeout: true,
            has_generated_secret: false,
            refusals: 0,
            is_delayed: false,
            is_superseded: false,
        };
        self.pending.insert(number, pending);
        // The request counts until the host has taken its response with `next_event`.
        self.unanswered += 1;

        self.send_request(number);
        if let Some(pending) = self.pending.get_mut(&number) {
            // The link retries a temporary refusal of a delayed request, and reports that of any
            // other to the caller.
            pending.is_delayed = is_throttled || !pending.in_flight;
        }
        Ok(Ticket(number))
    }

    /// Returns whether requests may be sent. They wait while watches replay the events that they
    /// have missed in a failover, because the responses would overtake those events. They also wait
    /// while the link checks whether a member that is behind this client has lost data.
    pub(super) fn may_send(&self) -> bool {
        self.is_up() && !self.is_catching_up() && self.rollback_check.is_none()
    }

    /// Sends a request, unless it must wait for a connection or for its session.
    pub(super) fn send_request(&mut self, number: u64) {
        if !self.may_send() {
            return;
        }
        let Some(pending) = self.pending.get(&number) else { return };
        if pending.in_flight {
            return;
        }
        if pending
            .operation
            .session()
            .is_some_and(|session| !self.session_may_send(session, number))
        {
            return;
        }
        if let Some(kind) = pending.operation.page() {
            if !self.pages.admit(number, kind, self.now) {
                return;
            }
        }

        let what = match pending.operation.clone() {
            PendingOperation::Read(mut read) => {
                if let ReadOp::Scan { list, snapshot: Some(_) } = &mut read.op {
                    if pending.operation.page().is_some() && list.after.is_some() {
                        self.pages.extend(list);
                    }
                }
                ClientPayload::Read(self.make_monotonic(read))
            }
            PendingOperation::Request(Request::OpenSession { secret, ttl, identities }) => {
                // Rule 1: a delayed copy of the previous attempt must not be mistaken for this one.
                let is_retry = pending.was_sent && !Mutant::SecretKept.active();
                let secret = if is_retry { self.generate_secret() } else { Some(secret) };
                // Without random bytes, the request stays pending until it is sent again or times
                // out.
                let Some(secret) = secret else { return };
                ClientPayload::Request(Request::OpenSession { secret, ttl, identities })
            }
            // The attach waits for a pending close of its session. It would otherwise overtake that
            // close, whose epoch would then be outdated.
            PendingOperation::Request(Request::Attach { session, .. })
                if self.sessions.get(&session).is_some_and(|own| own.close_request.is_some()) =>
            {
                return;
            }
            // The application's attach takes the session from another client. That needs several
            // requests, which `take_over` sends itself.
            PendingOperation::Request(Request::Attach { session, secret, epoch, .. }) => {
                return self.take_over(number, session, secret, epoch);
            }
            // Rule 7: a close waits until all earlier writes are answered, because it discards the
            // session's retained replies.
            PendingOperation::Request(Request::CloseSession { seq })
                if self.first_write_of(seq.session) != Some(number)
                    && !Mutant::ClosesFirst.active() =>
            {
                return;
            }
            PendingOperation::Request(mut request) => {
                if let Request::SessionTxn { seq, .. } | Request::CloseSession { seq } =
                    &mut request
                {
                    // The handles do not know the epoch of the current attachment (rule 6).
                    if let Some(state) = self.sessions.get(&seq.session) {
                        seq.epoch = state.epoch;
                    }
                }
                ClientPayload::Request(request)
            }
        };
        self.mark_in_flight(number);
        self.outbox.push_back(ClientMessage { number, what });
    }

    /// Returns whether the state of `session` allows its request `number` to be sent now.
    fn session_may_send(&self, session: SessionId, number: u64) -> bool {
        if self.throttles.get(&session).is_some_and(Throttle::has_backlog) {
            return false;
        }
        let Some(state) = self.sessions.get(&session) else { return false };
        // Rule 7: no request overtakes a waiting close.
        state.is_attached() && state.close_request.is_none_or(|close| number <= close)
    }

    /// Sends the waiting pages that the window has room for.
    pub(super) fn send_pages(&mut self) {
        let timeout = self.options.request_timeout;
        while self.may_send() {
            let Some(number) = self.pages.next(self.now, timeout) else { break };
            self.send_request(number);
        }
    }

    /// Records that a request is queued for the current member, so that it is not sent twice.
    pub(super) fn mark_in_flight(&mut self, number: u64) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.in_flight = true;
        }
    }

    /// Marks a request as not in flight, so that it is sent again, for example when its session is
    /// attached.
    pub(super) fn mark_for_resend(&mut self, number: u64) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.in_flight = false;
        }
    }

    /// Sends all waiting requests, in order.
    pub(super) fn send_all(&mut self) {
        let numbers: Vec<u64> = self.pending.keys().copied().collect();
        for number in numbers {
            self.send_request(number);
        }
    }

    /// Sends a session's unanswered requests, in order.
    pub(super) fn send_all_of(&mut self, session: SessionId) {
        let numbers: Vec<u64> = self.requests_of(session).map(|(number, _)| number).collect();
        for number in numbers {
            self.send_request(number);
        }
    }

    /// Returns a session's unanswered requests with their numbers, in order.
    pub(super) fn requests_of(&self, session: SessionId) -> impl Iterator<Item = (u64, &Pending)> {
        let all = self.pending.iter().map(|(&number, pending)| (number, pending));
        all.filter(move |(_, pending)| pending.operation.session() == Some(session))
    }

    /// Returns the position of a request in its session, if it is a session's write.
    pub(super) fn seq_mut(&mut self, number: u64) -> Option<&mut Seq> {
        match &mut self.pending.get_mut(&number)?.operation {
            PendingOperation::Request(
                Request::SessionTxn { seq, .. } | Request::CloseSession { seq },
            ) => Some(seq),
            PendingOperation::Request(_) | PendingOperation::Read(_) => None,
        }
    }

    /// Handles a lost connection. The sent requests that are unsafe to repeat fail with an unknown
    /// outcome, and all others wait for the next member.
    pub(super) fn reset_requests(&mut self) {
        for pending in self.pending.values_mut() {
            pending.in_flight = false;
            pending.is_superseded = false;
            pending.is_delayed = true;
        }
        let lost =
            self.pending.iter().filter(|(_, pending)| pending.was_sent && !pending.is_repeatable());
        for number in lost.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.fail_request(number, RequestError::Unknown(Unknown::ConnectionLost));
        }
    }

    /// Returns whether a request is in flight that a failover would leave with an unknown outcome.
    pub(super) fn has_unrepeatable(&self) -> bool {
        self.pending
            .values()
            .any(|pending| pending.in_flight && pending.was_sent && !pending.is_repeatable())
    }

    /// Fails the requests that have timed out.
    pub(super) fn time_out_requests(&mut self) {
        let now = self.now;
        let request_timeout = self.options.request_timeout;
        // Requests are numbered in the order of their submission, so the oldest come first.
        let overdue: Vec<u64> = self
            .pending
            .iter()
            .take_while(|(_, pending)| now.saturating_sub(pending.requested_at) >= request_timeout)
            .filter(|(_, pending)| pending.has_timeout && !pending.timeout_reported)
            .map(|(&number, _)| number)
            .collect();
        for number in overdue {
            self.time_out_request(number);
        }
    }

    /// Refuses the requests that no member has received. Those of a session stay, because they must
    /// keep their order.
    pub(super) fn refuse_unsent_requests(&mut self, error: &SubmitError) {
        let unsent = self
            .pending
            .iter()
            .filter(|(_, pending)| !pending.was_sent && pending.operation.session().is_none());
        for number in unsent.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.remove_request(number);
            self.link_events.push_back(LinkEvent::Refused(Ticket(number), error.clone()));
        }
    }

    /// Forgets the reads that wait for a member although their callers have left. They would
    /// otherwise take the room of live requests, and be sent ahead of those.
    pub(crate) fn forget_abandoned_reads(&mut self, is_abandoned: impl Fn(Ticket) -> bool) {
        if self.is_up() {
            return;
        }
        let mut abandoned = Vec::new();
        for (&number, pending) in &self.pending {
            let is_waiting_read =
                matches!(pending.operation, PendingOperation::Read(_)) && !pending.in_flight;
            if is_waiting_read && is_abandoned(Ticket(number)) {
                abandoned.push(number);
            }
        }
        for number in abandoned {
            self.fail_request(number, RequestError::TimedOut);
        }
    }

    /// Tells the caller of an overdue request whether it may still take effect.
    fn time_out_request(&mut self, number: u64) {
        let Some(pending) = self.pending.get_mut(&number) else { return };

        // A session's write stays pending even if it was never sent, because the later writes of
        // the session need its sequence number to be used.
        if let Some((session, _)) = pending.operation.sequence() {
            pending.timeout_reported = true;
            self.awaited_writes.remove(&(session, number));
            let result = Err(RequestError::Unknown(Unknown::TimedOut));
            self.emit(Output::Reply { ticket: Ticket(number), zxid: self.seen_zxid, result });
            return;
        }

        // A request that was never sent has had no effect, and the failed addresses say why.
        if !pending.was_sent {
            if let Some(tried) = self.failed_addresses.clone() {
                self.remove_request(number);
                let error = SubmitError::Unreachable { tried };
                self.link_events.push_back(LinkEvent::Refused(Ticket(number), error));
                return;
            }
        }

        let error = match pending.operation {
            PendingOperation::Read(_) => RequestError::TimedOut,
            PendingOperation::Request(_) if pending.was_sent => {
                RequestError::Unknown(Unknown::TimedOut)
            }
            // Unlike a timeout, this error tells the caller that the write has had no effect.
            PendingOperation::Request(_) => RequestError::NoLeader,
        };
        // A page that is still on its way keeps its place among the pages in flight.
        let awaits_page = self.send_window.has_sent(number) && pending.operation.page().is_some();
        self.fail_request(number, error);
        if awaits_page {
            self.pages.abandon(number);
        }
    }

    /// Fails a request and removes it.
    pub(super) fn fail_request(&mut self, number: u64, error: RequestError) {
        let Some(pending) = self.remove_request(number) else { return };
        let ticket = Ticket(number);
        let zxid = self.seen_zxid;
        self.emit(match pending.operation {
            PendingOperation::Read(_) => Output::Read { ticket, zxid, result: Err(error) },
            PendingOperation::Request(Request::OpenSession { .. } | Request::Attach { .. }) => {
                Output::Session { ticket, result: Err(error) }
            }
            PendingOperation::Request(_) => Output::Reply { ticket, zxid, result: Err(error) },
        });
    }

    /// Removes a pending request. The caller reports its result.
    pub(super) fn remove_request(&mut self, number: u64) -> Option<Pending> {
        let pending = self.pending.remove(&number)?;
        self.pending_bytes -= pending.bytes;
        if let Some(kind) = pending.operation.page() {
            self.pages.remove(number, kind);
        }
        if let Some((session, _)) = pending.operation.sequence() {
            self.awaited_writes.remove(&(session, number));
        }
        debug_assert!(!self.pending.is_empty() || self.pending_bytes == 0, "the window has leaked");
        Some(pending)
    }

    /// Fails the requests of a session that has ended or moved. The outcome of a write that was
    /// sent is unknown.
    pub(super) fn end_requests_of(&mut self, session: SessionId, cause: Detach) {
        for number in self.requests_of(session).map(|(number, _)| number).collect::<Vec<_>>() {
            let Some(pending) = self.remove_request(number) else { continue };
            // The caller of a write that has timed out has had its response.
            if pending.timeout_reported {
                continue;
            }

            let ticket = Ticket(number);
            let zxid = self.seen_zxid;
            let ended = OpError::SessionEnded { session };
            // A session that has moved still exists, so its close has not succeeded.
            let has_ended = cause != Detach::Moved;
            self.emit(match pending.operation {
                PendingOperation::Read(_) => {
                    Output::Read { ticket, zxid, result: Err(ended.into()) }
                }
                // The session has ended, which is what the close has asked for.
                PendingOperation::Request(Request::CloseSession { .. }) if has_ended => {
                    Output::Reply { ticket, zxid, result: Ok(Some(Outcome::Closed)) }
                }
                PendingOperation::Request(_) if has_ended && !pending.was_sent => {
                    Output::Reply { ticket, zxid, result: Err(ended.into()) }
                }
                PendingOperation::Request(_) => {
                    let result = Err(RequestError::Unknown(Unknown::SessionEnded));
                    Output::Reply { ticket, zxid, result }
                }
            });
        }
    }

    /// Returns whether `number` is that of a pending request without a session.
    pub(super) fn is_sessionless(&self, number: u64) -> bool {
        self.pending.get(&number).is_some_and(|pending| pending.operation.session().is_none())
    }

    /// Returns whether a caller is still waiting for a response.
    pub(crate) fn has_waiting_caller(&self) -> bool {
        // A request without a timeout does not count. Its caller keeps a handle for as long as it
        // waits, and that keeps the client running.
        !self.admin_requests.is_empty()
            || !self.arming_watches.is_empty()
            || self.pending.values().any(|pending| pending.has_timeout && !pending.timeout_reported)
    }

    /// Returns whether a process that exits has nothing to wait for: no session has a request in
    /// flight, or no member is connected.
    pub(crate) fn is_flushed(&self) -> bool {
        !self.is_up()
            || self
                .pending
                .values()
                .all(|pending| pending.timeout_reported || pending.operation.session().is_none())
    }

    /// Returns a session's first unanswered write.
    fn first_write_of(&self, session: SessionId) -> Option<u64> {
        self.pending
            .iter()
            .find(|(_, pending)| {
                pending.operation.sequence().is_some_and(|(owner, _)| owner == session)
            })
            .map(|(&number, _)| number)
    }

    /// Raises a read's consistency so that it never returns an older state than was already seen.
    fn make_monotonic(&self, read: Read) -> Read {
        let seen = self.seen_zxid;
        let consistency = match read.consistency {
            Consistency::Local if seen > Zxid::ZERO => Consistency::AtLeast(seen),
            Consistency::AtLeast(zxid) => Consistency::AtLeast(zxid.max(seen)),
            other => other,
        };
        // The member takes the identities from the connection.
        let caller = match read.caller {
            Caller::Plain(_) => Caller::world(),
            session => session,
        };
        Read { caller, consistency, ..read }
    }
}

/// Rejects a transaction that every member would reject. Returns its size in bytes.
fn check_txn(txn: &Txn) -> Result<usize, SubmitError> {
    txn.check_created_paths()?;
    // A member cannot decode a transaction with too many operations, and would close the
    // connection. The limit on bytes is configurable, so it is left to the member.
    if let Some((limit, value, max)) = txn.excess_over(u64::MAX, TXN_OPS_MAX) {
        return Err(SubmitError::Limit { limit, value, max });
    }
    let value = txn.bytes() as u64;
    let max = PENDING_BYTES_MAX as u64;
    if value > max {
        return Err(SubmitError::Limit { limit: LimitName::TxnBytes, value, max });
    }
    Ok(txn.bytes())
}
