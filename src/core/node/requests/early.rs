//! Requests that arrive before this member knows which rules and limits are in force
//! (docs/design/releases.md, "Early requests").
//!
//! A member has *caught up* once it has applied all entries that a leader had committed at a recent
//! time.
//!
//! Transactions, the opening and attaching of sessions, `SetLimits` and demotions wait until the
//! rules have reached the floor. If the request timeout passes first, they fail with `NoLeader`,
//! which says that a request has had no effect. A session's writes never wait, because the member
//! has reached the floor in order to attach the session.
//!
//! Two more kinds of request wait in the same way, until the member has caught up for the first
//! time since its start. One is a transaction that exceeds the limits that the member has applied,
//! which may be outdated. The other is a call of `finish_upgrade` while some member is not yet
//! known to support the new rules. These two wait only under a `Host`; a bare `Node` refuses them
//! at once, because it can return a `SubmitError` only from the submission itself.

use std::{collections::VecDeque, mem};

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::check_total;
use crate::{
    base::{flow::Source, id::Lineage},
    core::{
        node::{Node, requests::pending::refuse_if},
        request::{Output, Request, RequestError, SubmitError, Ticket},
    },
};

/// The requests that have a ticket, and have not been submitted yet.
#[derive(Debug, Default)]
pub(in crate::core::node) struct EarlyRequests {
    /// Oldest first.
    waiting: VecDeque<EarlyRequest>,
    /// Invariant: the total size of `waiting`. Checked by `check_invariants`.
    bytes: usize,
    /// The requests that were refused after they had waited, until the host takes them.
    refused: Vec<(Ticket, SubmitError)>,
}

#[derive(Debug)]
struct EarlyRequest {
    ticket: Ticket,
    request: Request,
    /// The sender, whose share of the capacity the request uses once it is submitted.
    source: Source,
    /// The size of the request's transaction, or 0 if it has none.
    bytes: usize,
    /// The tick at which the request arrived, from which its timeout is counted.
    tick: u64,
}

impl Node {
    /// Returns whether `request` must wait. A request that depends on the rules also waits behind
    /// earlier requests, so that it does not overtake them.
    pub(super) fn is_early_request(&self, request: &Request) -> bool {
        let may_overtake = !self.early.waiting.is_empty() && depends_on_rules(request);
        may_overtake || !self.is_decidable(request)
    }

    /// Queues a request until it can be decided. Fails if the queue is full, or if the request
    /// fails a check that need not wait.
    pub(super) fn hold_early_request(
        &mut self,
        ticket: Ticket,
        request: Request,
    ) -> Result<(), SubmitError> {
        let mut bytes = 0;
        if let Request::Txn { txn, .. } = &request {
            // `None` stands for a writer without a session. The checks against the replicated
            // limits are left for later if the applied limits may be outdated.
            self.check_txn_locally(txn, None)?;
            if !self.defers_limit_checks() {
                self.check_txn(txn, None)?;
            }
            bytes = txn.bytes();
        }

        let early = &mut self.early;
        let max = self.config.limits.pending_count_max;
        refuse_if(early.waiting.len() >= max, "pending_count_max", max)?;
        let max = self.config.limits.pending_bytes_max;
        // An empty queue accepts any size. A transaction that can never fit is rejected when it is
        // submitted, with an error that is not retried.
        refuse_if(early.bytes > 0 && early.bytes + bytes > max, "pending_bytes_max", max)?;

        early.bytes += bytes;
        let tick = self.clock.tick;
        early.waiting.push_back(EarlyRequest { ticket, request, source: self.source, bytes, tick });
        Ok(())
    }

    /// Submits the requests that need wait no longer, and fails those that have timed out.
    pub(in crate::core::node) fn submit_early_requests(&mut self) {
        while self.may_submit_early_request() {
            self.submit_oldest_early_request();
        }

        let timeout_ticks = u64::from(self.config.limits.request_ticks_max);
        let now = self.clock.tick;
        while self.early.waiting.front().is_some_and(|first| now - first.tick >= timeout_ticks) {
            let ticket = self.early.pop().ticket;
            self.fail_early_request(ticket);
        }
    }

    fn submit_oldest_early_request(&mut self) {
        let EarlyRequest { ticket, request, source, .. } = self.early.pop();
        // The request counts against its original sender's share of the capacity.
        let current = mem::replace(&mut self.source, source);
        let submitted = self.submit_with_ticket(ticket, request);
        self.source = current;

        let Err(error) = submitted else { return };
        let is_for_call = self.calls.as_ref().is_some_and(|calls| calls.has_requested(ticket));
        if self.is_hosted && !is_for_call {
            self.early.refused.push((ticket, error));
        } else {
            // No `Output` can carry a `SubmitError`. The caller gets the error when it retries.
            self.fail_early_request(ticket);
        }
    }

    /// Fails all waiting requests, because the node has stopped.
    pub(in crate::core::node) fn fail_early_requests(&mut self) {
        self.early.bytes = 0;
        for EarlyRequest { ticket, .. } in mem::take(&mut self.early.waiting) {
            self.fail_early_request(ticket);
        }
    }

    /// Takes the requests that were refused after they had received a ticket.
    #[cfg(feature = "driver")]
    pub(crate) fn take_late_refusals(&mut self) -> Vec<(Ticket, SubmitError)> {
        mem::take(&mut self.early.refused)
    }

    /// Returns whether the oldest waiting request can be submitted.
    pub(in crate::core::node) fn may_submit_early_request(&self) -> bool {
        // After a snapshot is installed, the commands with tickets up to
        // `last_ticket_before_snapshot` are answered from that snapshot, which may include them. An
        // early request has such a ticket but was never sent, so it waits until the field is
        // cleared.
        self.early.waiting.front().is_some_and(|first| self.is_decidable(&first.request))
            && self.pending.last_ticket_before_snapshot.is_none()
            && !self.is_stopped_or_quarantined()
    }

    /// Returns whether the applied state is good enough to accept or refuse `request`: the state
    /// has reached the floor, and either has the limits that the request needs or is current.
    fn is_decidable(&self, request: &Request) -> bool {
        if self.is_below_release_floor() && depends_on_rules(request) {
            return false;
        }
        if self.defers_limit_checks() && self.is_refused_by_state(request) {
            // Only a state that has caught up (`lag` is `None`) may refuse the request. A cluster
            // without a lineage is new, and the entry that gives it one also raises its rules.
            return self.namespace.lineage() != Lineage::NONE && self.lag().is_none();
        }
        true
    }

    /// Returns whether `request` exceeds the applied limits, or asks to activate newer rules that
    /// not all members are known to support.
    fn is_refused_by_state(&self, request: &Request) -> bool {
        match request {
            Request::Txn { txn, .. } => txn.excess(self.namespace.parameters()).is_some(),
            Request::FinishUpgrade => self.release_to_finish().is_err(),
            _ => false,
        }
    }

    /// Returns whether a request for which `is_refused_by_state` holds must wait, because this
    /// member has not caught up since it started. A node without a `Host` refuses such a request at
    /// once, because no `Output` can carry a later refusal. There, only missing rules cause a wait.
    fn defers_limit_checks(&self) -> bool {
        self.is_hosted && !self.freshness.has_been_current()
    }

    /// Responds with `NoLeader`, which tells the client that the request has had no effect.
    fn fail_early_request(&mut self, ticket: Ticket) {
        let zxid = self.namespace.zxid();
        let result = Err(RequestError::NoLeader);
        self.drain.outputs.push(Output::Reply { ticket, zxid, result });
    }
}

/// Returns whether `request` must not enter the log before the rules have reached the floor.
fn depends_on_rules(request: &Request) -> bool {
    match request {
        Request::Txn { .. }
        | Request::OpenSession { .. }
        | Request::Attach { .. }
        | Request::SetLimits(_)
        | Request::SetVoterList(_)
        | Request::Demote(_) => true,
        // These need an attachment, which no session gets below the floor.
        Request::SessionTxn { .. }
        | Request::CloseSession { .. }
        | Request::KeepAlive { .. }
        | Request::KeepLeaseAlive { .. } => false,
        // These are the same under all rules, and an operator may need them to reach the floor.
        Request::AddLearner(_)
        | Request::Promote(_)
        | Request::Remove(_)
        | Request::ForceRemove(_)
        | Request::FinishUpgrade => false,
    }
}

impl EarlyRequests {
    fn pop(&mut self) -> EarlyRequest {
        let first = self.waiting.pop_front().expect("the caller has checked the first request");
        self.bytes -= first.bytes;
        first
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(&self) -> Result<(), String> {
        let sizes = self.waiting.iter().map(|request| request.bytes);
        check_total("the size of the early requests", self.bytes, sizes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<EarlyRequests>(
            EarlyRequests::default,
            EarlyRequests::check_invariants,
            &[("recorded as 1, but is 0", |early| early.bytes += 1)],
        );
    }
}
