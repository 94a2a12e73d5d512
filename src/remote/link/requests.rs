//! The tracking, retrying and timing out of pending requests.

use std::time::Duration;

use super::{
    Link, LinkEvent, PENDING_BYTES_MAX, PENDING_MAX, check_identities, pages::PageKind,
    sessions::LinkSession, throttle::Throttle,
};
use crate::{
    config::TXN_OPS_MAX,
    id::{SessionId, Zxid},
    mutant::Mutant,
    op::{LimitName, OpError, Outcome},
    path::Path,
    release::Release,
    remote::{ClientMessage, ClientPayload, PROTOCOL_VERSION},
    request::{
        Caller, Consistency, Detach, Output, Read, ReadOp, ReadOutcome, Request, RequestError, Seq,
        SubmitError, Ticket, Unknown,
    },
};

/// A request that has no response yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) what: Operation,
    pub(super) requested_at: Duration,
    pub(super) bytes: usize,
    /// Whether it may have reached a member.
    pub(super) sent: bool,
    /// Whether it was sent to the current member, or is queued for it.
    pub(super) in_flight: bool,
    /// Whether an unknown outcome was reported. The write keeps its position in its session.
    pub(super) given_up: bool,
    /// Whether the request timeout applies.
    pub(super) times_out: bool,
    /// Whether this opens a session and may use a new secret on retry.
    pub(super) draws_again: bool,
    /// The number of members that rejected it for lack of capacity.
    pub(super) refusals: u32,
    /// Whether it has waited in the link, or follows requests that have, and so may be in a burst.
    pub(super) is_delayed: bool,
    /// Whether it is in flight behind a refused request, and has to be sent again after that one.
    pub(super) is_superseded: bool,
}

impl Pending {
    /// Returns whether the request may be sent to another member after it has reached one.
    pub(super) fn is_repeatable(&self) -> bool {
        match &self.what {
            // A retry with the same secret could move the session that it has opened.
            Operation::Request(Request::OpenSession { .. }) => self.draws_again,
            Operation::Request(Request::Attach { .. }) | Operation::Read(_) => true,
            Operation::Request(_) => self.what.place().is_some(),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Request(Request),
    Read(Read),
}

impl Operation {
    /// Returns the session and sequence number, if this is a session's write.
    pub(super) fn place(&self) -> Option<(SessionId, u64)> {
        match self {
            Self::Request(Request::SessionTxn { seq, .. } | Request::CloseSession { seq }) => {
                Some((seq.session, seq.seq))
            }
            _ => None,
        }
    }

    /// Returns the kind of page that this reads, if it may be overtaken. The first page of a
    /// session's scan may not, because it places the snapshot among the session's requests.
    fn page(&self) -> Option<PageKind> {
        let Self::Read(Read { caller, op: ReadOp::Scan { snapshot, .. }, .. }) = self else {
            return None;
        };
        match snapshot {
            Some(_) => Some(PageKind::Later),
            None => caller.session().is_none().then_some(PageKind::First),
        }
    }

    pub(super) fn session(&self) -> Option<SessionId> {
        match self {
            Self::Read(read) => read.caller.session(),
            Self::Request(_) => self.place().map(|(session, _)| session),
        }
    }
}

impl Link {
    pub(super) fn take_request(&mut self, mut request: Request) -> Result<Ticket, SubmitError> {
        self.check_request_version(&request)?;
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
                self.check_attached(seq.session, seq.epoch)?;
                bytes = check_txn(txn)?;
            }
            Request::CloseSession { seq } => self.check_attached(seq.session, seq.epoch)?,
            _ => {}
        }
        self.take(Operation::Request(request), bytes)
    }

    /// Returns the highest sequence number whose reply may be acknowledged. A later write can fail
    /// first, for example with a timeout, while an earlier one still needs its retained reply.
    pub(super) fn acked_max(&self, session: SessionId) -> u64 {
        let oldest = self.awaited.range((session, 0)..=(session, u64::MAX)).next();
        let place = oldest.and_then(|(_, number)| self.pending.get(number)?.what.place());
        place.map_or(u64::MAX, |(_, seq)| seq.saturating_sub(1))
    }

    pub(super) fn take_read(&mut self, read: Read) -> Result<Ticket, SubmitError> {
        self.check_version(read_release(&read.op))?;
        if let Some(session) = read.caller.session() {
            self.check_attached(session, 0)?;
        }
        if let Some(list) = read.op.list() {
            // A member cannot decode a longer bound, and would close the connection.
            let value = list.name_bytes().into_iter().max().unwrap_or(0) as u64;
            let max = Path::BYTES_MAX as u64;
            if value > max {
                return Err(SubmitError::Limit { limit: LimitName::PathBytes, value, max });
            }
        }
        self.take(Operation::Read(read), 0)
    }

    /// Refuses a message that the connected member cannot decode.
    pub(super) fn check_payload(&self, payload: &ClientPayload) -> Result<(), SubmitError> {
        match payload {
            ClientPayload::Request(request) => self.check_request_version(request),
            ClientPayload::Read(read) => self.check_version(read_release(&read.op)),
            _ => Ok(()),
        }
    }

    fn check_request_version(&self, request: &Request) -> Result<(), SubmitError> {
        match request {
            Request::Txn { txn, .. } | Request::SessionTxn { txn, .. }
                if self.member_version < PROTOCOL_VERSION =>
            {
                self.check_version(txn.min_release())
            }
            _ => Ok(()),
        }
    }

    /// Fails unless the connected member runs `needed` or a later release. An earlier one would
    /// close the connection, or ignore a field.
    pub(super) fn check_version(&self, needed: Release) -> Result<(), SubmitError> {
        let known = match self.member_version {
            ..=1 => Release::V0_2,
            2 => Release::V0_3,
            3 => Release::V0_4,
            4.. => Release::V0_5,
        };
        if needed > known {
            return Err(SubmitError::NeedsRelease { needed, held_back_by: [].into() });
        }
        Ok(())
    }

    fn take(&mut self, what: Operation, bytes: usize) -> Result<Ticket, SubmitError> {
        let overloaded = |what, max| SubmitError::Overloaded { what, max: max as u64 };
        if self.pending.len() >= PENDING_MAX {
            return Err(overloaded("requests in flight", PENDING_MAX));
        }
        if self.pending_bytes > 0 && self.pending_bytes + bytes > PENDING_BYTES_MAX {
            return Err(overloaded("bytes in flight", PENDING_BYTES_MAX));
        }
        let is_throttled = what.session().is_some_and(|session| self.join_backlog(session));
        let number = self.next_number();
        self.awaited.extend(what.place().map(|(session, _)| (session, number)));
        self.pending_bytes += bytes;
        if let Operation::Request(Request::CloseSession { seq }) = &what {
            self.closes(seq.session, number);
        }
        let pending = Pending {
            what,
            requested_at: self.now,
            bytes,
            sent: false,
            in_flight: false,
            given_up: false,
            times_out: true,
            draws_again: false,
            refusals: 0,
            is_delayed: false,
            is_superseded: false,
        };
        self.pending.insert(number, pending);
        self.unanswered += 1;
        self.send_request(number);
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.is_delayed = is_throttled || !pending.in_flight;
        }
        Ok(Ticket(number))
    }

    /// Returns whether the member may be sent requests, whose responses could overtake events.
    pub(super) fn may_send(&self) -> bool {
        self.is_up() && !self.catches_up() && self.rollback_check.is_none()
    }

    /// Sends a request, unless it must wait for a connection or for its session.
    pub(super) fn send_request(&mut self, number: u64) {
        let may_ask = self.may_send();
        let Some(pending) =
            self.pending.get(&number).filter(|pending| may_ask && !pending.in_flight)
        else {
            return;
        };
        if let Some(session) = pending.what.session() {
            // Rule 7: no request overtakes a waiting close.
            let may_ask = |its: &LinkSession| {
                let is_open = its.closed_by.is_none_or(|close| number <= close);
                its.is_attached() && is_open
            };
            let is_throttled = self.throttles.get(&session).is_some_and(Throttle::has_backlog);
            if is_throttled || !self.sessions.get(&session).is_some_and(may_ask) {
                return;
            }
        }
        if pending.what.page().is_some_and(|kind| !self.pages.admit(number, kind, self.now)) {
            return;
        }
        let what = match pending.what.clone() {
            Operation::Read(read) => ClientPayload::Read(self.fresh(read)),
            Operation::Request(Request::OpenSession { secret, ttl, identities }) => {
                // Rule 1: a delayed copy of the previous attempt must not be mistaken for this one.
                let again = pending.sent && !Mutant::SecretKept.active();
                let drawn = if again { self.generate_secret() } else { Some(secret) };
                let Some(secret) = drawn else { return };
                ClientPayload::Request(Request::OpenSession { secret, ttl, identities })
            }
            // It would pass a close that waits, which then had an outdated epoch.
            Operation::Request(Request::Attach { session, .. })
                if self.sessions.get(&session).is_some_and(|own| own.closed_by.is_some()) =>
            {
                return;
            }
            Operation::Request(Request::Attach { session, secret, epoch, .. }) => {
                return self.take_up(number, session, secret, epoch);
            }
            // Rule 7: closing a session discards its retained replies.
            Operation::Request(Request::CloseSession { seq })
                if self.first_of(seq.session) != Some(number) && !Mutant::ClosesFirst.active() =>
            {
                return;
            }
            Operation::Request(mut request) => {
                if let Request::SessionTxn { seq, .. } | Request::CloseSession { seq } =
                    &mut request
                {
                    seq.epoch =
                        self.sessions.get(&seq.session).map_or(seq.epoch, |state| state.epoch);
                }
                ClientPayload::Request(request)
            }
        };
        self.mark_in_flight(number);
        self.out.push_back(ClientMessage { number, what });
    }

    /// Sends the waiting pages that the window has room for.
    pub(super) fn send_pages(&mut self) {
        let timeout = self.options.request_timeout;
        while let Some(number) =
            self.may_send().then(|| self.pages.next(self.now, timeout)).flatten()
        {
            self.send_request(number);
        }
    }

    pub(super) fn mark_in_flight(&mut self, number: u64) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.in_flight = true;
        }
    }

    /// Marks a request to be resent when its session is attached again.
    pub(super) fn put_back(&mut self, number: u64) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.in_flight = false;
        }
    }

    /// Sends all waiting requests, in order.
    pub(super) fn send_all(&mut self) {
        self.pending
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|number| self.send_request(number));
    }

    /// Sends a session's unanswered requests, in order.
    pub(super) fn send_all_of(&mut self, session: SessionId) {
        let numbers: Vec<u64> = self.requests_of(session).map(|(number, _)| number).collect();
        numbers.into_iter().for_each(|number| self.send_request(number));
    }

    /// Returns a session's unanswered requests with their numbers, in order.
    pub(super) fn requests_of(&self, session: SessionId) -> impl Iterator<Item = (u64, &Pending)> {
        let all = self.pending.iter().map(|(&number, pending)| (number, pending));
        all.filter(move |(_, pending)| pending.what.session() == Some(session))
    }

    /// Returns the position of a request in its session, if it is a session's write.
    pub(super) fn seq_mut(&mut self, number: u64) -> Option<&mut Seq> {
        match &mut self.pending.get_mut(&number)?.what {
            Operation::Request(Request::SessionTxn { seq, .. } | Request::CloseSession { seq }) => {
                Some(seq)
            }
            Operation::Request(_) | Operation::Read(_) => None,
        }
    }

    /// Handles a lost connection by failing the sent requests that are unsafe to retry.
    pub(super) fn mark_in_doubt(&mut self) {
        for pending in self.pending.values_mut() {
            pending.in_flight = false;
            pending.is_superseded = false;
            pending.is_delayed = true;
        }
        let lost =
            self.pending.iter().filter(|(_, pending)| pending.sent && !pending.is_repeatable());
        for number in lost.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.fail(number, RequestError::Unknown(Unknown::ConnectionLost));
        }
    }

    /// Returns whether a request is in flight that a failover would leave with an unknown outcome.
    pub(super) fn has_unrepeatable(&self) -> bool {
        self.pending
            .values()
            .any(|pending| pending.in_flight && pending.sent && !pending.is_repeatable())
    }

    /// Fails the requests that have timed out.
    pub(super) fn give_up(&mut self) {
        let now = self.now;
        let request_timeout = self.options.request_timeout;
        let late = self.pending.iter();
        let late = late
            .take_while(|(_, pending)| now.saturating_sub(pending.requested_at) >= request_timeout);
        let late = late
            .filter(|(_, pending)| pending.times_out && !pending.given_up)
            .map(|(&number, _)| number);
        for number in late.collect::<Vec<_>>() {
            let Some(pending) = self.pending.get_mut(&number) else { continue };
            let error = match (&pending.what, pending.sent) {
                (Operation::Read(_), _) => RequestError::TimedOut,
                (_, true) => RequestError::Unknown(Unknown::TimedOut),
                (pending, false) if pending.place().is_some() => {
                    RequestError::Unknown(Unknown::TimedOut)
                }
                (_, false) => RequestError::NoLeader,
            };
            if let Some((session, _)) = pending.what.place() {
                pending.given_up = true;
                self.awaited.remove(&(session, number));
                self.emit(Output::Reply {
                    ticket: Ticket(number),
                    zxid: self.seen,
                    result: Err(error),
                });
            } else if let Some(tried) = self.tried_members.clone().filter(|_| !pending.sent) {
                self.remove(number);
                let error = SubmitError::Unreachable { tried };
                self.link_events.push_back(LinkEvent::Refused(Ticket(number), error));
            } else {
                let awaits_page = self.window.has_sent(number) && pending.what.page().is_some();
                self.fail(number, error);
                if awaits_page {
                    self.pages.abandon(number);
                }
            }
        }
    }

    /// Fails a request and removes it.
    fn fail(&mut self, number: u64, error: RequestError) {
        let Some(pending) = self.remove(number) else { return };
        let ticket = Ticket(number);
        let zxid = self.seen;
        self.emit(match pending.what {
            Operation::Read(_) => Output::Read { ticket, zxid, result: Err(error) },
            Operation::Request(Request::OpenSession { .. } | Request::Attach { .. }) => {
                Output::Session { ticket, result: Err(error) }
            }
            Operation::Request(_) => Output::Reply { ticket, zxid, result: Err(error) },
        });
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Pending> {
        let pending = self.pending.remove(&number)?;
        self.pending_bytes -= pending.bytes;
        if let Some(kind) = pending.what.page() {
            self.pages.remove(number, kind);
        }
        if let Some((session, _)) = pending.what.place() {
            self.awaited.remove(&(session, number));
        }
        debug_assert!(!self.pending.is_empty() || self.pending_bytes == 0, "the window has leaked");
        Some(pending)
    }

    pub(super) fn replied(
        &mut self,
        number: u64,
        zxid: Zxid,
        result: Result<Option<Outcome>, RequestError>,
    ) {
        let Some(pending) = self.pending.get(&number) else {
            return self.attach_failed(number, result.err());
        };
        let ticket = Ticket(number);
        match (&pending.what, result) {
            (Operation::Read(_), Ok(Some(outcome))) => {
                let Some(outcome) = read_outcome(outcome) else {
                    return self.leave("it sent an unexpected response");
                };
                self.saw(zxid);
                self.remove(number);
                self.emit(Output::Read { ticket, zxid, result: Ok(outcome) });
            }
            (Operation::Read(_), Err(RequestError::Op(OpError::SessionEnded { .. }))) => {
                // The session's state is reported next, or on the next connection.
                self.put_back(number);
            }
            (Operation::Request(Request::OpenSession { .. }), Err(error)) => {
                self.fail(number, error);
            }
            (Operation::Request(Request::Attach { .. }), result) => {
                self.attach_failed(number, result.err());
            }
            (Operation::Request(_), result) if pending.what.place().is_some() => {
                self.write_answered(number, zxid, result);
            }
            (_, Err(error)) => {
                // An error such as a missing znode reveals the state just as a result does.
                if matches!(error, RequestError::Op(_)) {
                    self.saw(zxid);
                }
                self.fail(number, error);
            }
            (Operation::Request(_), Ok(outcome)) => {
                self.saw(zxid);
                self.remove(number);
                self.emit(Output::Reply { ticket, zxid, result: Ok(outcome) });
            }
            (Operation::Read(_), Ok(None)) => self.leave("it sent an unexpected response"),
        }
    }

    /// Handles the response to a session's write.
    fn write_answered(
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
            ) => return self.put_back(number),
            _ => {}
        }
        self.saw(zxid);
        let Some(pending) = self.remove(number) else { return };
        let Some((session, seq)) = pending.what.place() else { return };
        if let Some(its) = self.sessions.get_mut(&session).filter(|_| result.is_ok()) {
            its.applied_seq = its.applied_seq.max(seq);
        }
        if let Ok(Some(Outcome::Granted { lease, ttl })) = &result {
            self.learn_lease(session, *lease, *ttl);
        }
        if !pending.given_up {
            self.emit(Output::Reply { ticket: Ticket(number), zxid, result });
        }
        if matches!(pending.what, Operation::Request(Request::CloseSession { .. })) {
            return self.session_over(session, Detach::Closed);
        }
        // A close may have waited for this.
        if let Some(close) = self.sessions.get(&session).and_then(|session| session.closed_by) {
            self.send_request(close);
        }
    }

    pub(super) fn found(&mut self, number: u64, zxid: Zxid, outcome: ReadOutcome) {
        if self.is_probed(number) {
            return self.finish_rollback_check(zxid);
        }
        let Some(Pending { what: Operation::Read(read), .. }) = self.pending.get(&number) else {
            return;
        };
        if let ReadOutcome::Scanned { page, .. } = &outcome {
            let is_later = matches!(read.op, ReadOp::Scan { snapshot: Some(_), .. });
            self.pages.record(page.children_bytes(), is_later && page.head.resume.is_none());
        }
        if let ReadOutcome::Lease(stat) = &outcome {
            if let Some(session) = read.caller.session() {
                self.learn_lease(session, stat.lease, stat.ttl);
            }
        }
        self.saw(zxid);
        self.remove(number);
        self.emit(Output::Read { ticket: Ticket(number), zxid, result: Ok(outcome) });
    }

    /// Fails the requests of an ended session. The outcome of its writes is unknown.
    pub(super) fn end_requests_of(&mut self, session: SessionId, cause: Detach) {
        for number in self.requests_of(session).map(|(number, _)| number).collect::<Vec<_>>() {
            let Some(pending) = self.remove(number).filter(|pending| !pending.given_up) else {
                continue;
            };
            let ticket = Ticket(number);
            let zxid = self.seen;
            let ended = OpError::SessionEnded { session };
            let is_closed = cause != Detach::Moved;
            self.emit(match pending.what {
                Operation::Read(_) => Output::Read { ticket, zxid, result: Err(ended.into()) },
                // The close has achieved its purpose.
                Operation::Request(Request::CloseSession { .. }) if is_closed => {
                    Output::Reply { ticket, zxid, result: Ok(Some(Outcome::Closed)) }
                }
                Operation::Request(_) if is_closed && !pending.sent => {
                    Output::Reply { ticket, zxid, result: Err(ended.into()) }
                }
                Operation::Request(_) => {
                    let result = Err(RequestError::Unknown(Unknown::SessionEnded));
                    Output::Reply { ticket, zxid, result }
                }
            });
        }
    }

    /// Returns whether the request has no session.
    pub(super) fn is_plain(&self, number: u64) -> bool {
        self.pending.get(&number).is_some_and(|pending| pending.what.session().is_none())
    }

    /// Returns whether a caller is still waiting for a response.
    pub(crate) fn is_waited_for(&self) -> bool {
        // The caller of a request without a timeout keeps a handle for as long as it waits.
        !self.admin_requests.is_empty()
            || !self.arming.is_empty()
            || self.pending.values().any(|pending| pending.times_out && !pending.given_up)
    }

    /// Returns whether no session has a request in flight, or no member is connected.
    pub(crate) fn is_flushed(&self) -> bool {
        !self.is_up()
            || self
                .pending
                .values()
                .all(|pending| pending.given_up || pending.what.session().is_none())
    }

    /// Returns a session's first unanswered write.
    fn first_of(&self, session: SessionId) -> Option<u64> {
        let mut its = self.pending.iter();
        its.find(|(_, pending)| pending.what.place().is_some_and(|(owner, _)| owner == session))
            .map(|(&number, _)| number)
    }

    /// Raises a read's consistency so that it never returns an older state than was already seen.
    fn fresh(&self, read: Read) -> Read {
        let seen = self.seen;
        let consistency = match read.consistency {
            Consistency::Local if seen > Zxid::ZERO => Consistency::AtLeast(seen),
            Consistency::AtLeast(zxid) => Consistency::AtLeast(zxid.max(seen)),
            other => other,
        };
        let caller = match read.caller {
            Caller::Plain(_) => Caller::world(),
            session => session,
        };
        Read { caller, consistency, ..read }
    }
}

/// Returns the oldest release that can answer a read.
fn read_release(op: &ReadOp) -> Release {
    match op {
        ReadOp::List(list) => list.min_release(),
        ReadOp::Scan { .. } => Release::V0_4,
        ReadOp::Get(_)
        | ReadOp::Exists(_)
        | ReadOp::GetAcl(_)
        | ReadOp::Quota(_)
        | ReadOp::Lease(_)
        | ReadOp::Owned { .. }
        | ReadOp::Descendants { .. }
        | ReadOp::View
        | ReadOp::Barrier => Release::FIRST,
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

/// Rejects a transaction that every member would reject. Returns its size in bytes.
fn check_txn(txn: &crate::op::Txn) -> Result<usize, SubmitError> {
    txn.check_created_paths()?;
    // A member cannot decode such a transaction, and would close the connection.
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
