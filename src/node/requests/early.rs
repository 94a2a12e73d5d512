//! Requests that arrive before this member knows which release's rules are in force
//! (docs/design/releases.md, "Early requests").
//!
//! The applied state of a new, restarted or joining member names older rules than the cluster has.
//! A request that needs later ones waits here until they are applied, or until the member has
//! caught up with a leader. A session's requests never wait, because attaching it has caught up.

use std::{collections::VecDeque, mem};

use crate::{
    id::Lineage,
    node::{
        Node,
        requests::{pending::refuse_if, submit::sessionless_release},
    },
    release::Release,
    request::{Output, Request, RequestError, SubmitError, Ticket},
};

/// The requests that have a ticket, and have not been submitted yet.
#[derive(Debug, Default)]
pub(in crate::node) struct EarlyRequests {
    /// Oldest first.
    waiting: VecDeque<EarlyRequest>,
    /// Invariant: the total size of `waiting`.
    bytes: usize,
    /// The requests that were refused after they had waited, until the host takes them.
    refused: Vec<(Ticket, SubmitError)>,
}

#[derive(Debug)]
struct EarlyRequest {
    ticket: Ticket,
    request: Request,
    needed: Release,
    bytes: usize,
    tick: u64,
}

impl Node {
    /// Returns the rules that `request` needs, if it must wait. A transaction also waits behind
    /// earlier ones, so that it does not overtake them.
    pub(super) fn awaited_rules(&self, request: &Request) -> Option<Release> {
        let is_first = self.early.waiting.is_empty();
        if is_first && self.namespace.release() >= Release::NEWEST_RULES {
            return None;
        }
        let needed = sessionless_release(request)?;
        (!is_first || !self.can_decide(needed)).then_some(needed)
    }

    /// Makes a request wait for the rules of `needed`.
    pub(super) fn hold_early(
        &mut self,
        ticket: Ticket,
        request: Request,
        needed: Release,
    ) -> Result<(), SubmitError> {
        let mut bytes = 0;
        if let Request::Txn { txn, .. } = &request {
            self.check_txn(txn)?;
            bytes = txn.bytes();
        }
        let early = &mut self.early;
        let max = self.config.limits.pending_count_max;
        refuse_if(early.waiting.len() >= max, "pending_count_max", max)?;
        let max = self.config.limits.pending_bytes_max;
        refuse_if(early.bytes > 0 && early.bytes + bytes > max, "pending_bytes_max", max)?;
        early.bytes += bytes;
        let tick = self.clock.tick;
        early.waiting.push_back(EarlyRequest { ticket, request, needed, bytes, tick });
        Ok(())
    }

    /// Submits the requests that need wait no longer, and fails those that have timed out.
    pub(in crate::node) fn release_early(&mut self) {
        while self.may_release_early() {
            let EarlyRequest { ticket, request, .. } = self.early.pop();
            match self.submit_as(ticket, request) {
                Ok(()) => {}
                Err(error) if self.mistakes.is_hosted => self.early.refused.push((ticket, error)),
                // No output carries a rejection. The caller gets it when it retries.
                Err(_) => self.fail_early(ticket),
            }
        }
        let timeout_ticks = u64::from(self.config.limits.request_ticks_max);
        let now = self.clock.tick;
        while self.early.waiting.front().is_some_and(|first| now - first.tick >= timeout_ticks) {
            let ticket = self.early.pop().ticket;
            self.fail_early(ticket);
        }
    }

    /// Fails all waiting requests, because the node has stopped.
    pub(in crate::node) fn end_early(&mut self) {
        self.early.bytes = 0;
        for EarlyRequest { ticket, .. } in mem::take(&mut self.early.waiting) {
            self.fail_early(ticket);
        }
    }

    /// Takes the requests that were refused after they had received a ticket.
    #[cfg(feature = "driver")]
    pub(crate) fn take_late_refusals(&mut self) -> Vec<(Ticket, SubmitError)> {
        mem::take(&mut self.early.refused)
    }

    /// Returns whether the oldest waiting request can be submitted.
    pub(in crate::node) fn may_release_early(&self) -> bool {
        // Until the requests from before a snapshot are resolved, an old ticket would count as one.
        self.early.waiting.front().is_some_and(|first| self.can_decide(first.needed))
            && self.pending.installed_at.is_none()
            && !self.is_out()
    }

    /// Returns whether the applied state shows if the cluster has the rules of `needed`.
    fn can_decide(&self, needed: Release) -> bool {
        // The entry that gives a new cluster its lineage also raises its rules.
        let is_current = || self.namespace.lineage() != Lineage::NONE && self.lag().is_none();
        self.namespace.release() >= needed || is_current()
    }

    fn fail_early(&mut self, ticket: Ticket) {
        let zxid = self.namespace.zxid();
        let result = Err(RequestError::NoLeader);
        self.drain.outputs.push(Output::Reply { ticket, zxid, result });
    }
}

impl EarlyRequests {
    fn pop(&mut self) -> EarlyRequest {
        let first = self.waiting.pop_front().expect("the caller has checked the first request");
        self.bytes -= first.bytes;
        first
    }
}
