//! The routing tables from an endpoint's tickets and watches to their owners. Each has exactly one,
//! so no response can reach another recipient.

use std::{collections::HashMap, mem, time::Duration};

use foldhash::fast::FixedState;

use crate::{
    base::{collections, id::SessionId, op::Txn},
    core::{
        namespace::outcome_bytes,
        request::{
            Output, Request, RequestError, SessionEndpoint, SubmitError, Ticket, Unknown, WatchId,
        },
        session::attached::{SessionOwner, SessionWrite, Sessions},
    },
};

/// The kinds of recipient that a host or a node has, with any state that they share.
pub(crate) trait Owners: Default {
    type Session: SessionOwner;
    /// The recipient of a response.
    type Waiter;
    /// The owner of a watch.
    type Watch;

    /// Returns the recipient that stands for the runner `id`, which runs a contender.
    fn runner_waiter(id: u64, kind: RequestKind) -> Self::Waiter;

    /// Returns the owner that stands for the runner `id`.
    fn runner_watch(id: u64) -> Self::Watch;

    /// Counts a request, so that a test can aim a fault at it.
    #[cfg(test)]
    fn count_request(&mut self, _waiter: &Self::Waiter, _is_session_write: bool) {}
}

/// The kind of request whose response a runner waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestKind {
    /// A transaction that creates or deletes a contender's znode.
    Submit,
    /// A page of the children of a lock or an election.
    List,
    /// The data and stat of one znode.
    Get,
    /// The periodic check that the znode under this watch has not changed without an event
    /// (`contenders/sweep.rs`).
    Exists(WatchId),
}

/// The owner of each session, request and watch on one endpoint.
pub(crate) struct Routes<O: Owners> {
    pub(crate) sessions: Sessions<O::Session>,
    pub(crate) owners: O,
    /// The requests in flight.
    requests: HashMap<Ticket, PendingRequest<O::Waiter>, FixedState>,
    watches: HashMap<WatchId, O::Watch, FixedState>,
    /// The time with which new requests are stamped.
    pub(crate) now: Duration,
    /// The part of its timeout that the call which is being submitted has spent in a queue.
    pub(crate) queued_for: Duration,
    /// A lower bound for [`PendingRequest::called_at`] of the requests that have not timed out.
    oldest_request_at: Duration,
}

/// A request in flight.
struct PendingRequest<W> {
    waiter: W,
    /// The sequence number, if the request is a write of a session.
    write: Option<SessionWrite>,
    /// The time from which the timeout counts.
    called_at: Duration,
    /// The time from which the latency counts.
    requested_at: Duration,
}

/// The part of [`Routes`] that runners use. It keeps them from being compiled for each kind of
/// owner.
pub(crate) trait RunnerRoutes {
    fn now(&self) -> Duration;

    /// Returns whether the owner of a session may rely on its lease.
    fn has_valid_lease(&self, session: SessionId) -> bool;

    /// Submits the next write of a session, whose response goes to the runner `id`.
    fn submit(
        &mut self,
        id: u64,
        session: SessionId,
        txn: Txn,
        endpoint: &mut dyn SessionEndpoint,
    ) -> Result<(), SubmitError>;

    /// Sends the response to a read to the runner `id`.
    fn expect_read(&mut self, ticket: Ticket, id: u64, kind: RequestKind);

    /// Sends the events of a watch to the runner `id`.
    fn expect_events(&mut self, watch: WatchId, id: u64);

    /// Cancels a watch.
    fn cancel_watch(&mut self, watch: WatchId, endpoint: &mut dyn SessionEndpoint);
}

impl<O: Owners> Default for Routes<O> {
    fn default() -> Self {
        Self {
            sessions: Sessions::default(),
            owners: O::default(),
            requests: HashMap::default(),
            watches: HashMap::default(),
            now: Duration::ZERO,
            queued_for: Duration::ZERO,
            oldest_request_at: Duration::ZERO,
        }
    }
}

impl<O: Owners> Routes<O> {
    /// Registers the recipient of a response.
    pub(crate) fn expect(
        &mut self,
        ticket: Ticket,
        write: Option<SessionWrite>,
        waiter: O::Waiter,
    ) {
        #[cfg(test)]
        self.owners.count_request(&waiter, write.is_some());
        let called_at = self.now.saturating_sub(self.queued_for);
        self.oldest_request_at = self.oldest_request_at.min(called_at);
        let request = PendingRequest { waiter, write, called_at, requested_at: self.now };
        let before = self.requests.insert(ticket, request);
        debug_assert!(before.is_none(), "{ticket:?} has two recipients");
    }

    /// Returns the recipient of the response to a request in flight.
    pub(crate) fn waiter(&self, ticket: Ticket) -> Option<&O::Waiter> {
        Some(&self.requests.get(&ticket)?.waiter)
    }

    /// Returns the recipients of all requests in flight, in no particular order.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = &O::Waiter> {
        self.requests.values().map(|pending| &pending.waiter)
    }

    /// Passes the waiters of requests made before `cutoff` to `time_out`. The requests stay in
    /// flight.
    pub(crate) fn give_up(&mut self, cutoff: Duration, time_out: fn(&mut O::Waiter)) {
        // Most calls find nothing to do, and need not visit every request.
        if self.oldest_request_at >= cutoff {
            return;
        }

        self.oldest_request_at = self.now;
        let mut tickets = Vec::new();
        for (&ticket, pending) in &self.requests {
            if pending.called_at < cutoff {
                tickets.push(ticket);
            } else {
                self.oldest_request_at = self.oldest_request_at.min(pending.called_at);
            }
        }

        // Fail the callers in the order of their requests, and not in that of the hash map.
        collections::sort(&mut tickets);
        for ticket in tickets {
            if let Some(pending) = self.requests.get_mut(&ticket) {
                time_out(&mut pending.waiter);
            }
        }
    }

    /// Takes the recipient of a response, and the time that it has waited. If the request was a
    /// session's write, the session's later commands tell the cluster that it can drop its cached
    /// copy of this response.
    pub(crate) fn take_answered(
        &mut self,
        ticket: Ticket,
        output: &Output,
    ) -> Option<(O::Waiter, Duration)> {
        let PendingRequest { waiter, write, requested_at, .. } = self.requests.remove(&ticket)?;
        if let Some(write) = write {
            match output {
                Output::Reply { result: Ok(Some(outcome)), .. } => {
                    self.sessions.replied(write, outcome_bytes(outcome), self.now);
                }
                Output::Reply { result: Err(RequestError::Unknown(Unknown::TimedOut)), .. } => {
                    self.sessions.timed_out(write);
                }
                // The size matters because the cluster caches each reply until it is acknowledged.
                // Errors and replies without an outcome are too small to count.
                _ => self.sessions.replied(write, 0, self.now),
            }
        }
        Some((waiter, self.now.saturating_sub(requested_at)))
    }

    /// Takes the recipient of a request that the endpoint has refused after accepting it, and the
    /// sequence number if the request was a session's write.
    pub(crate) fn take_refused(
        &mut self,
        ticket: Ticket,
    ) -> Option<(O::Waiter, Option<SessionWrite>)> {
        let PendingRequest { waiter, write, .. } = self.requests.remove(&ticket)?;
        Some((waiter, write))
    }

    /// Registers the owner of a watch.
    pub(crate) fn watch(&mut self, watch: WatchId, owner: O::Watch) {
        let before = self.watches.insert(watch, owner);
        debug_assert!(before.is_none(), "{watch:?} has two owners");
    }

    pub(crate) fn watch_owner(&self, watch: WatchId) -> Option<&O::Watch> {
        self.watches.get(&watch)
    }

    /// Removes a watch from the table without cancelling it, and returns its owner.
    pub(crate) fn take_watch_owner(&mut self, watch: WatchId) -> Option<O::Watch> {
        self.watches.remove(&watch)
    }

    /// Cancels a watch.
    pub(crate) fn unwatch(&mut self, watch: WatchId, endpoint: &mut dyn SessionEndpoint) {
        self.watches.remove(&watch);
        endpoint.unwatch(watch);
    }

    /// Forgets all requests and watches, and returns their owners, oldest first.
    pub(crate) fn take_all(&mut self) -> (Vec<O::Waiter>, Vec<O::Watch>) {
        let mut requests: Vec<_> = mem::take(&mut self.requests).into_iter().collect();
        collections::sort_by_key(&mut requests, |(ticket, _)| *ticket);
        let mut watches: Vec<_> = mem::take(&mut self.watches).into_iter().collect();
        collections::sort_by_key(&mut watches, |(watch, _)| *watch);
        let waiters = requests.into_iter().map(|(_, pending)| pending.waiter);
        (waiters.collect(), watches.into_iter().map(|(_, owner)| owner).collect())
    }
}

impl<O: Owners> RunnerRoutes for Routes<O> {
    fn now(&self) -> Duration {
        self.now
    }

    fn has_valid_lease(&self, session: SessionId) -> bool {
        self.sessions.owner(session).is_some_and(|owner| owner.has_valid_lease(self.now))
    }

    fn submit(
        &mut self,
        id: u64,
        session: SessionId,
        txn: Txn,
        endpoint: &mut dyn SessionEndpoint,
    ) -> Result<(), SubmitError> {
        let request = |seq| Request::SessionTxn { seq, txn };
        let (ticket, write) = self.sessions.submit(endpoint, session, request)?;
        self.expect(ticket, Some(write), O::runner_waiter(id, RequestKind::Submit));
        Ok(())
    }

    fn expect_read(&mut self, ticket: Ticket, id: u64, kind: RequestKind) {
        self.expect(ticket, None, O::runner_waiter(id, kind));
    }

    fn expect_events(&mut self, watch: WatchId, id: u64) {
        self.watch(watch, O::runner_watch(id));
    }

    fn cancel_watch(&mut self, watch: WatchId, endpoint: &mut dyn SessionEndpoint) {
        self.unwatch(watch, endpoint);
    }
}
