//! Translates the calls of handles into endpoint requests, and endpoint outputs into their results.
//!
//! Invariants: every promise is filled, by an output or when the endpoint ends. The callers are
//! woken only after a whole batch of promises is filled. Otherwise each response would cost two
//! thread switches.

mod deferred;
mod sessions;
#[cfg(test)]
mod tests;
mod watches;

use std::{sync::Arc, task::Waker, time::Duration};

use crate::{
    base::op::Txn,
    client::{
        Error, NodeGone, Session, Shared,
        answer::{done, found, written},
        call::{Call, Start},
        completion::{Failure, Promise},
        local::NO_MEMBER,
        ownership::Ownership,
        state::{
            gate::Seen,
            session::SessionCell,
            stream::Delivery,
            writes::{Outlet, WriteQueue},
        },
    },
    core::{
        recipes::contender::Contender,
        request::{ClaimStatus, Endpoint, Output, Request, SubmitError, Ticket},
        session::contenders::Runners,
    },
    driver::dispatch::{
        follows::Follows,
        holders::Holders,
        routes::{Routed, Routes, Waiter, WatchOwner},
        sessions::session_over_error,
    },
    sys::task::wake,
};

/// The state that connects the handles of one host to its [`Endpoint`].
///
/// The host passes each call of a handle to [`call`](Self::call), and each output of the endpoint
/// to [`deliver`](Self::deliver). It calls [`wake`](Self::wake) after each batch of outputs.
pub(crate) struct Dispatcher {
    pub(super) shared: Arc<Shared>,
    /// The source of the secrets of sessions, and of the ids in the names of contenders.
    entropy: Entropy,
    pub(crate) routes: Routes,
    runners: Runners,
    holders: Holders,
    pub(super) follows: Follows,
    /// The wakers of the promises that were filled in this batch.
    wakers: Vec<Waker>,
    /// The number of events that followers have copied in this turn from lists that several watches
    /// share. A limit on it bounds the length of a turn.
    copied_shared_events: usize,
    /// The start of the current turn, a lower bound for the time of any new request.
    now: Duration,
}

/// A fallible source of random bytes.
pub(crate) struct Entropy(Box<dyn FnMut() -> Result<[u8; 16], String> + Send>);

impl Entropy {
    pub(crate) fn new(generate: impl FnMut() -> Result<[u8; 16], String> + Send + 'static) -> Self {
        Self(Box::new(generate))
    }

    fn random_bytes(&mut self) -> Result<[u8; 16], Error> {
        (self.0)().map_err(|why| Error::NoRandomness { why })
    }
}

impl Dispatcher {
    pub(crate) fn new(shared: Arc<Shared>, entropy: Entropy) -> Self {
        Self {
            follows: Follows::new(Arc::clone(&shared)),
            runners: Runners::new(shared.is_remote()),
            shared,
            entropy,
            routes: Routes::default(),
            holders: Holders::default(),
            wakers: Vec::new(),
            copied_shared_events: 0,
            now: Duration::ZERO,
        }
    }

    /// Handles a call from a client handle, which has been waiting `since` that time, if at all.
    pub(crate) fn call(
        &mut self,
        call: Call,
        since: Option<Duration>,
        endpoint: &mut dyn Endpoint,
    ) {
        // Unless that wait counts against the timeout, the call could take twice as long.
        if let Some(since) = since {
            self.routes.queued_for = self.now.saturating_sub(self.shared.start.counts_from(since));
        }
        self.execute(call, endpoint);
        self.routes.queued_for = Duration::ZERO;
    }

    fn execute(&mut self, call: Call, endpoint: &mut dyn Endpoint) {
        match call {
            Call::Submit { request, reply } => {
                self.submit(request, reply, Waiter::Reply, endpoint);
            }
            // `seen` counts the refusals that the caller had read when it made the write.
            Call::SessionTxn { session, seen, txn, reply } => {
                self.write(&session, seen, txn, reply, Waiter::Reply, endpoint);
            }
            Call::Read { read, reply } => self.routes.read(read, reply, Waiter::Reply, endpoint),
            Call::Grant { session, seen, ttl, promise } => {
                self.grant_lease(session, seen, ttl, promise, endpoint);
            }
            Call::KeepLease { session, lease, promise } => {
                self.keep_lease(session, lease, promise, endpoint);
            }
            Call::Watch { watch, promise } => self.watch(watch, promise, endpoint),
            Call::Progress(watch) => endpoint.progress(watch),
            Call::Credit(watch, events) => self.credit(watch, events, endpoint),
            Call::Unwatch(watch) => self.routes.unwatch(watch, endpoint),
            Call::EndScan(zxid) => endpoint.end_scan(zxid),
            Call::Unfollow(id) => self.follows.remove(id, endpoint, &mut self.routes),
            // A recipe has found that an ACL has hidden a change from this follower.
            Call::Reload(id) => self.follows.request_reload(id, self.now),
            Call::Open { secret, is_reopening, ttl, identities, promise } => {
                self.open_session(secret, is_reopening, ttl, identities, promise, endpoint);
            }
            Call::Attach { key, identities, promise } => {
                self.attach_session(key, identities, promise, endpoint);
            }
            Call::Close { session, promise } => self.close_session(&session, promise, endpoint),
            // The session asks for a TTL below the cluster's minimum, for `fast_takeover`.
            Call::Shorten { session, ttl } => {
                if self.routes.sessions.is_owned_by(&session) {
                    self.routes.sessions.shorten(endpoint, session.id, ttl, self.now);
                }
            }
            // This stops the keep-alives, but does not close the session.
            Call::Leave(cell) => self.leave_session(&cell, endpoint),
            Call::Contend { session, start, ownership, promise } => {
                self.contend(start, session, ownership, promise)
            }
            Call::Release { id, promise } => {
                self.holders.release(id, promise, self.now);
                self.runners.release(id);
            }
            // The other calls need a member in this process. A member's host handles them itself,
            // so only a remote client gets here.
            call => call.fail(Error::from(NO_MEMBER).into()),
        }
    }

    /// Submits the writes that are ready in the write queues of services. Returns their number.
    pub(crate) fn send_writes(
        &mut self,
        queues: Vec<Arc<dyn WriteQueue>>,
        endpoint: &mut dyn Endpoint,
    ) -> usize {
        if queues.is_empty() {
            return 0;
        }
        // Submit the deletes of locks that were released earlier first, so that later writes do not
        // overtake them.
        self.pump_runners(endpoint);

        let mut sent = 0;
        let mut submit = |session: &Arc<SessionCell>, txn, queued| {
            let (ticket, write) = self.routes.sessions.submit_for_handle(endpoint, session, txn)?;
            // The request timeout does not apply, because the service's queue has deadlines of its
            // own, and must eventually learn the outcome of each write.
            endpoint.disable_timeout(session.id, ticket);
            self.routes.expect(ticket, Some(write), Waiter::Queued(queued));
            sent += 1;
            Ok(())
        };
        for queue in queues {
            queue.advance(Outlet::Open(&mut submit));
        }
        sent
    }

    /// Routes an output to its owner.
    pub(crate) fn deliver(&mut self, output: Output, endpoint: &mut dyn Endpoint) {
        // This is a safety rule. If the output is a renewal, it must not reach the holder of a
        // claim that was removed before it, whether that is a handle or a remote client.
        self.deliver_claim_updates(endpoint);
        // If the output moved a remote watch past a hidden change, and the connection ended before
        // the report, no member would repeat that.
        self.deliver_access_reports(endpoint);
        match output {
            Output::Reply { ticket, .. }
            | Output::Read { ticket, .. }
            | Output::Session { ticket, .. } => self.answer(ticket, output, endpoint),
            Output::Renewed { session, epoch, until } => {
                self.session_renewed(session, epoch, until, endpoint);
            }
            Output::LeaseRenewed { session, epoch, lease, until } => {
                self.lease_renewed(session, epoch, lease, until);
            }
            Output::LeaseEnded { session, epoch, lease } => self.lease_ended(session, epoch, lease),
            Output::Detached { session, epoch, cause } => {
                let owner = self.routes.sessions.remove_attachment(session, epoch);
                self.report_detached(session, owner, cause, endpoint);
            }
            Output::Events { watch, zxid, events } => {
                // An empty list stands for the events of a large transaction that several watches
                // share, which the endpoint hands over separately.
                let is_shared = events.is_empty();
                let events = if is_shared { endpoint.take_shared_events() } else { events.into() };
                // Tests drop events here, to imitate a watch that misses them.
                #[cfg(test)]
                if *self.shared.withholds_events.lock() {
                    return;
                }
                self.route_events(watch, Delivery { zxid, events }, endpoint);
            }
            Output::Progress { watch, zxid } => self.route_progress(watch, zxid, endpoint),
            Output::WatchEnded { watch, cause } => self.watch_ended(watch, cause, endpoint),
        }
    }

    /// Routes the changes in the status of claims to their holders.
    pub(crate) fn deliver_claim_updates(&mut self, endpoint: &mut dyn Endpoint) {
        while let Some((watch, status)) = endpoint.next_claim_update() {
            match self.routes.watch_owner(watch) {
                Some(&WatchOwner::Runner(id)) => {
                    self.runners.claim_updated(id, watch, status);
                    self.update_holders();
                }
                Some(&WatchOwner::Connection(client, number)) => {
                    self.routes.route(client, Routed::Claim(number, status));
                }
                // The holder has released the claim in the meantime.
                _ => {}
            }
            // Every status other than `Present` is final, so the endpoint no longer tracks this
            // claim.
            if status != ClaimStatus::Present {
                self.routes.take_watch_owner(watch);
            }
        }
    }

    /// Wakes the waiters whose responses were delivered.
    pub(crate) fn wake(&mut self) {
        #[cfg(test)]
        {
            *self.shared.test_hooks.submitted.lock() = self.routes.owners.submitted;
        }
        self.follows.wake();
        for waker in self.wakers.drain(..) {
            wake(waker);
        }
    }

    /// Sets the time with which new requests are stamped.
    pub(crate) fn begin_turn(&mut self, now: Duration) {
        self.now = now;
        self.routes.now = now;
        self.copied_shared_events = 0;
    }

    /// Runs the timers of runners, followers and sessions.
    pub(crate) fn tick(&mut self, endpoint: &mut dyn Endpoint) {
        self.runners.tick(endpoint, &mut self.routes);
        self.update_holders();
        self.follows.tick(endpoint, &mut self.routes);
        self.routes.sessions.tick(endpoint, self.now);
    }

    /// Returns whether any work is deferred to the next tick.
    pub(crate) fn waits_for_a_tick(&self) -> bool {
        self.runners.waits_for_a_tick() || self.follows.waits_for_a_tick()
    }

    /// Returns the time at which the next keep-alive of a handle is due.
    pub(crate) fn next_keep_alive(&self) -> Option<Duration> {
        self.routes.sessions.next_keep_alive()
    }

    /// Submits the pending requests of runners and followers. Returns whether this gave the
    /// endpoint work.
    pub(crate) fn pump(&mut self, endpoint: &mut dyn Endpoint) -> bool {
        let has_requests = self.pump_runners(endpoint);
        // `adopt` starts the followers that handles have created, or that the member's previous
        // node has handed back.
        let has_new_followers = self.follows.adopt(endpoint, &mut self.routes);
        has_requests || has_new_followers
    }

    /// Performs the actions of the runners. Returns whether any request was submitted.
    fn pump_runners(&mut self, endpoint: &mut dyn Endpoint) -> bool {
        let has_requests = self.runners.pump(endpoint, &mut self.routes);
        self.update_holders();
        has_requests
    }

    /// Passes the reports of the runners on to their handles.
    fn update_holders(&mut self) {
        self.holders.update(&mut self.runners, self.now);
    }

    /// Times out the requests that were made before `cutoff`. The endpoint has timeouts of its own,
    /// but those do not pass while the host is blocked and gives it no ticks.
    pub(crate) fn give_up(&mut self, cutoff: Duration) {
        self.routes.give_up(cutoff, Waiter::give_up);
        self.holders.give_up(cutoff);
    }

    /// Returns whether the release of a claim or the closing of a session is in flight.
    pub(crate) fn is_releasing(&self) -> bool {
        self.runners.is_releasing() || self.routes.is_closing_session()
    }

    /// Fails all pending calls, because the endpoint has stopped.
    pub(crate) fn end(&mut self, gone: &NodeGone) {
        self.routes.end(gone);
        self.runners.clear();
        self.holders.end(gone);
        self.follows.end();
        // A panic may have ended the turn between a response and its wakeup.
        self.wake();
    }

    /// Submits a request that has no sequence number, and registers its waiter.
    fn submit<T>(
        &mut self,
        request: Request,
        promise: Promise<T>,
        waiter: impl FnOnce(Promise<T>) -> Waiter,
        endpoint: &mut dyn Endpoint,
    ) -> Option<Ticket> {
        self.expect_response(endpoint.submit(request), promise, waiter)
    }

    /// Registers the waiter of a submitted request, or reports its refusal.
    fn expect_response<T>(
        &mut self,
        submitted: Result<Ticket, SubmitError>,
        mut promise: Promise<T>,
        waiter: impl FnOnce(Promise<T>) -> Waiter,
    ) -> Option<Ticket> {
        match submitted {
            Ok(ticket) => {
                promise.mark_submitted();
                self.routes.expect(ticket, None, waiter(promise));
                Some(ticket)
            }
            Err(error) => {
                promise.fill(Err(error.into()));
                None
            }
        }
    }

    /// Submits a transaction of a session's handle, unless it would overtake a refused write that
    /// the caller had not `seen` yet.
    fn write<T>(
        &mut self,
        session: &Arc<SessionCell>,
        seen: Seen,
        txn: Txn,
        mut promise: Promise<T>,
        waiter: impl FnOnce(Promise<T>) -> Waiter,
        endpoint: &mut dyn Endpoint,
    ) {
        // `withholds` tells whether there is such an unseen refusal. If the handle has lost its
        // session, the submission below reports that loss instead.
        if session.withholds(seen) && self.routes.sessions.is_owned_by(session) {
            promise.fill(Err(Error::Withheld));
            return;
        }
        match self.routes.sessions.submit_for_handle(endpoint, session, txn) {
            Ok((ticket, write)) => {
                promise.mark_submitted();
                self.routes.expect(ticket, Some(write), waiter(promise));
            }
            // No later write of this handle can succeed, so none needs to be withheld.
            Err(error @ Error::SessionOver { .. }) => promise.fill(Err(error)),
            // Withhold later writes until the application has read this refusal.
            Err(error) => promise.fail(Failure::Refused(error, Some(session.host_gate.refuse()))),
        }
    }

    /// Starts a contender, and fills `grant` when it holds the lock.
    fn contend(
        &mut self,
        start: Start,
        session: Session,
        ownership: Arc<Ownership>,
        grant: Promise<()>,
    ) {
        if !self.routes.sessions.is_owned_by(session.cell()) {
            grant.fill(Err(session_over_error(session.cell())));
            return;
        }
        let contender = match start {
            // A transaction has already created the znode, as for a semaphore permit or a
            // partition.
            Start::Adopt(znode) => Contender::holding(znode),
            Start::Join { layout, role, path, data } => match self.entropy.random_bytes() {
                Ok(id) => Contender::joining(layout, role, path, id, data),
                Err(error) => return grant.fill(Err(error)),
            },
        };
        let identities = session.client().identities().clone();
        let logger = self.shared.logger();
        self.runners.contend(ownership.id, contender, session.id(), identities, logger);
        self.holders.insert(session, ownership, grant);
    }

    /// Passes the response to a request on to the request's waiter.
    fn answer(&mut self, ticket: Ticket, output: Output, endpoint: &mut dyn Endpoint) {
        let Some((waiter, latency)) = self.routes.take_answered(ticket, &output) else {
            return;
        };
        // The server counts the load of each connection separately.
        if !matches!(waiter, Waiter::Connection(..)) {
            self.routes.owners.local_load.count_response(&output);
        }
        // A write that has succeeded measures the latency of writes. It also shows that the
        // endpoint has applied everything that was committed before the write, so the followers may
        // be loaded from its tree.
        if matches!(
            output,
            Output::Reply { result: Ok(_), .. } | Output::Session { result: Ok(_), .. }
        ) {
            self.shared.write_latency.record(latency, self.now);
            self.follows.set_caught_up(endpoint, &mut self.routes);
        }

        // Below, `found`, `written` and `done` convert an output to the result of a read, of a
        // write and of a request without an outcome.
        let wakers = &mut self.wakers;
        match waiter {
            // Followers wait for a `Barrier`, a linearizable read, to know that the tree is
            // current.
            Waiter::Barrier => {
                let result = found(Ok(output)).map(drop);
                self.follows.barrier_done(ticket, result, endpoint, &mut self.routes);
            }
            Waiter::Queued(write) => write.respond(written(Ok(output)), wakers),
            // The caller is woken later, by `wake`, with the rest of the batch.
            Waiter::Reply(reply) => reply.fill_quietly(Ok(output), wakers),
            Waiter::Runner(id, kind) => self.runners.answer(id, kind, output),
            Waiter::Connection(client, number) => {
                self.routes.route(client, Routed::Answer(number, output));
            }
            Waiter::Closed(promise) => promise.fill(done(Ok(output))),
            Waiter::Opened(promise, secret, identities) => {
                self.session_opened(output, secret, identities, promise, endpoint);
            }
            Waiter::Attached(promise, secret, identities) => {
                promise.fill(self.session_attached(output, secret, identities, endpoint));
            }
            // The endpoint has now applied the zxid at which the watch starts.
            Waiter::Watch(watch, promise) => match found(Ok(output)) {
                Ok(_) => self.watch(*watch, promise, endpoint),
                Err(error) => promise.fill(Err(error)),
            },
            Waiter::Granted(promise, session, requested_at) => {
                promise.fill(self.lease_granted(output, session, requested_at, endpoint));
            }
            Waiter::KeptLease(promise, session) => promise.fill(self.lease_found(output, session)),
        }
    }
}
