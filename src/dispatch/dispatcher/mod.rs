//! Translates the calls of handles into endpoint requests, and endpoint outputs into their results.
//!
//! Invariants: every promise is filled, by an output or when the endpoint ends. Waiters are woken
//! only after a whole batch of promises is filled. Otherwise each response would cost two thread
//! switches.

mod deferred;
mod watches;

use std::{sync::Arc, task::Waker, time::Duration};

use crate::{
    client::{
        Client, Error, Lease, NodeGone, Session, SessionKey, Shared,
        answer::{done, found, written},
        call::{Call, Start},
        completion::{Failure, Promise},
        lease::LeaseCell,
        local::NO_MEMBER,
        ownership::Ownership,
        state::{
            gate::Seen,
            session::SessionCell,
            stream::Delivery,
            writes::{Outlet, WriteQueue},
        },
    },
    dispatch::{
        follows::Follows,
        ids::ConnectionId,
        recipes::Recipes,
        routes::{Routed, Routes, Waiter, Watching},
        sessions::{Owner, first_keep_alive, over},
    },
    id::{LeaseId, Secret, SessionId},
    op::{Identities, Op, Outcome, Txn},
    recipes::{Observer, contender::Contender},
    request::{
        Attachment, Caller, ClaimStatus, Consistency, Detach, Endpoint, Output, Read, ReadOp,
        ReadOutcome, Request, SubmitError, Ticket,
    },
    task::wake,
};

pub(crate) struct Dispatcher {
    pub(super) shared: Arc<Shared>,
    entropy: Entropy,
    pub(crate) routes: Routes,
    pub(super) recipes: Recipes,
    pub(super) follows: Follows,
    /// The wakers of the promises that were filled in this batch.
    wakers: Vec<Waker>,
    /// The number of shared events that followers have copied in this turn.
    followed_events: usize,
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
            shared,
            entropy,
            routes: Routes::default(),
            recipes: Recipes::default(),
            wakers: Vec::new(),
            followed_events: 0,
            now: Duration::ZERO,
        }
    }

    /// Handles a call from a client handle.
    pub(crate) fn call(&mut self, call: Call, endpoint: &mut dyn Endpoint) {
        match call {
            Call::Submit { request, reply } => {
                self.submit(request, reply, Waiter::Reply, endpoint);
            }
            Call::SessionTxn { session, seen, txn, reply } => {
                self.write(&session, seen, txn, reply, Waiter::Reply, endpoint);
            }
            Call::Read { read, reply } => self.routes.read(read, reply, Waiter::Reply, endpoint),
            Call::Grant { session, seen, ttl, promise } => {
                let cell = Arc::clone(session.cell());
                let requested_at = self.now;
                let waiter = |promise| Waiter::Granted(promise, session, requested_at);
                let txn = Txn::new(Op::Grant { ttl });
                self.write(&cell, seen, txn, promise, waiter, endpoint);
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
            Call::Open { secret, is_reopening, ttl, identities, promise } => {
                let is_own = secret.is_some();
                let secret =
                    secret.map_or_else(|| self.entropy.random_bytes().map(Secret::from_bytes), Ok);
                let secret = match secret {
                    Ok(secret) => secret,
                    Err(error) => return promise.fill(Err(error)),
                };
                let who = identities.clone();
                let request = Request::OpenSession { secret, ttl, identities };
                let waiter = |promise| Waiter::Session(promise, secret, who);
                let submitted = if is_reopening {
                    endpoint.reopen_session(request)
                } else {
                    endpoint.submit(request)
                };
                let ticket = self.expect_response(submitted, promise, waiter);
                if let Some(ticket) = ticket.filter(|_| !is_own) {
                    endpoint.may_draw_again(ticket);
                }
            }
            Call::Attach { key: SessionKey { session, secret, epoch }, identities, promise } => {
                let who = identities.clone();
                let request = Request::Attach { session, secret, epoch, identities };
                let waiter = |promise| Waiter::Session(promise, secret, who);
                self.submit(request, promise, waiter, endpoint);
            }
            Call::Close { session, promise } => self.close(&session, promise, endpoint),
            Call::Shorten { session, ttl } => {
                self.routes.sessions.shorten(endpoint, &session, ttl, self.now);
            }
            Call::Leave(cell) => {
                cell.end(Detach::Moved);
                if self.routes.sessions.is_of_handle(&cell) {
                    let owner = self.routes.sessions.remove(cell.id);
                    endpoint.leave_session(cell.id);
                    self.detached(cell.id, owner, Detach::Moved, endpoint);
                }
            }
            Call::Contend { session, start, ownership, promise } => {
                self.contend(start, session, ownership, promise)
            }
            Call::Release { id, promise } => self.recipes.release(id, promise, self.now),
            Call::Observe { id, who, path, cell } => {
                self.recipes.observe(id, Observer::new(path), who, cell);
            }
            Call::Unobserve(id) => self.recipes.remove(id, endpoint, &mut self.routes),
            // The host of a member handles all other calls itself.
            call => call.fail(Error::from(NO_MEMBER).into()),
        }
    }

    /// Advances the write queues that the host has accepted. Returns the number of writes sent.
    pub(crate) fn send_writes(
        &mut self,
        queues: Vec<Arc<dyn WriteQueue>>,
        endpoint: &mut dyn Endpoint,
    ) -> usize {
        if queues.is_empty() {
            return 0;
        }
        // The deletes of earlier releases go first.
        self.recipes.pump(endpoint, &mut self.routes);
        let mut sent = 0;
        let mut submit = |session: &Arc<SessionCell>, txn, queued| {
            let (ticket, write) = self.routes.sessions.submit_of_handle(endpoint, session, txn)?;
            // The queue has deadlines of its own, and must learn each outcome in the end.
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
        match output {
            Output::Reply { ticket, .. }
            | Output::Read { ticket, .. }
            | Output::Session { ticket, .. } => self.answer(ticket, output, endpoint),
            Output::Renewed { session, epoch, until } => {
                match self.routes.sessions.owner(session, epoch) {
                    Some(Owner::Handle(handle)) => {
                        handle.cell.expiry.renew(until, &self.shared.clock);
                        let logger = || self.shared.logger();
                        self.routes.sessions.renewed(endpoint, session, self.now, logger);
                    }
                    Some(&Owner::Connection(client)) => {
                        // A session that has ended since is about to be detached.
                        let Some(ttl) = endpoint.session_ttl(session) else { return };
                        let asked =
                            until.saturating_sub(endpoint.earliest_end(Duration::ZERO, ttl));
                        self.routes.route(client, Routed::Renewed { session, until, asked, ttl });
                    }
                    None => {}
                }
            }
            Output::LeaseRenewed { session, epoch, lease, until } => {
                match self.routes.sessions.owner(session, epoch) {
                    Some(Owner::Handle(_)) => {
                        if let Some(cell) = self.routes.sessions.lease(session, lease) {
                            cell.expiry.renew(until, &self.shared.clock);
                        }
                    }
                    Some(&Owner::Connection(client)) => {
                        self.routes.route(client, Routed::LeaseRenewed { session, lease, until });
                    }
                    None => {}
                }
            }
            Output::LeaseEnded { session, epoch, lease } => {
                if let Some(&Owner::Connection(client)) = self.routes.sessions.owner(session, epoch)
                {
                    self.routes.route(client, Routed::LeaseEnded { session, lease });
                }
                self.routes.sessions.lease_ended(session, epoch, lease);
            }
            Output::Detached { session, epoch, cause } => {
                let owner = self.routes.sessions.detached(session, epoch);
                self.detached(session, owner, cause, endpoint);
            }
            Output::Events { watch, zxid, events } => {
                let is_shared = events.is_empty();
                let events = if is_shared { endpoint.take_shared_events() } else { events.into() };
                #[cfg(test)]
                if *self.shared.withholds_events.lock() {
                    return;
                }
                self.events(watch, Delivery { zxid, events }, endpoint);
            }
            Output::Progress { watch, zxid } => match self.routes.watching(watch) {
                Some(Watching::Handle(..)) => {
                    self.events(watch, Delivery { zxid, events: Vec::new().into() }, endpoint);
                }
                Some(&Watching::Follower(group)) => self.follows.set_loaded(group),
                // Without credit, a waiter would not hear that its predecessor has left.
                Some(Watching::Recipe(_)) => endpoint.credit(watch, 1),
                Some(&Watching::Connection(client, number)) => {
                    self.routes.route(client, Routed::Progress(number, zxid));
                }
                _ => {}
            },
            Output::WatchEnded { watch, cause } => self.watch_ended(watch, cause, endpoint),
        }
    }

    /// Routes the changes in the status of claims to their holders.
    pub(crate) fn deliver_claim_updates(&mut self, endpoint: &mut dyn Endpoint) {
        while let Some((watch, status)) = endpoint.next_claim_update() {
            match self.routes.watching(watch) {
                Some(&Watching::Recipe(id)) => self.recipes.claim_updated(id, watch, status),
                Some(&Watching::Connection(client, number)) => {
                    self.routes.route(client, Routed::Claim(number, status));
                }
                // The holder has released the claim in the meantime.
                _ => {}
            }
            if status != ClaimStatus::Present {
                self.routes.watch_ended(watch);
            }
        }
    }

    /// Wakes the waiters whose responses were delivered.
    pub(crate) fn wake(&mut self) {
        #[cfg(test)]
        {
            *self.shared.test_hooks.submitted.lock() = self.routes.submitted;
        }
        self.follows.wake();
        self.wakers.drain(..).for_each(wake);
    }

    /// Sets the time with which new requests are stamped.
    pub(crate) fn begin_turn(&mut self, now: Duration) {
        self.now = now;
        self.routes.now = now;
        self.followed_events = 0;
    }

    /// Runs the timers of recipes, followers and sessions.
    pub(crate) fn tick(&mut self, endpoint: &mut dyn Endpoint) {
        self.recipes.tick(endpoint, &mut self.routes);
        self.follows.tick(endpoint, &mut self.routes);
        self.routes.sessions.tick(endpoint, self.now);
    }

    /// Returns whether any work is deferred to the next tick.
    pub(crate) fn waits_for_a_tick(&self) -> bool {
        self.recipes.waits_for_a_tick() || self.follows.waits_for_a_tick()
    }

    /// Returns the time at which the next keep-alive of a handle is due.
    pub(crate) fn next_keep_alive(&self) -> Option<Duration> {
        self.routes.sessions.next_keep_alive()
    }

    /// Submits the pending requests of recipes and followers. Returns whether this gave the
    /// endpoint work.
    pub(crate) fn pump(&mut self, endpoint: &mut dyn Endpoint) -> bool {
        let recipes = self.recipes.pump(endpoint, &mut self.routes);
        let follows = self.follows.adopt(endpoint, &mut self.routes);
        recipes || follows
    }

    /// Times out the requests made before `late`. The endpoint does this itself while its clock
    /// advances.
    pub(crate) fn give_up(&mut self, late: Duration) {
        self.routes.give_up(late);
        self.recipes.give_up(late);
    }

    /// Returns whether the release of a guard or the closing of a session is in flight.
    pub(crate) fn gives_back(&self) -> bool {
        self.recipes.gives_back() || self.routes.closes()
    }

    /// Fails all pending calls, because the endpoint has stopped.
    pub(crate) fn end(&mut self, gone: &NodeGone) {
        self.routes.end(gone);
        self.recipes.end(gone);
        self.follows.end();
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
                promise.submitted();
                self.routes.expect(ticket, None, waiter(promise));
                Some(ticket)
            }
            Err(error) => {
                promise.fill(Err(error.into()));
                None
            }
        }
    }

    /// Submits a transaction of a session's handle, unless it would overtake a refused one.
    fn write<T>(
        &mut self,
        session: &Arc<SessionCell>,
        seen: Seen,
        txn: Txn,
        mut promise: Promise<T>,
        waiter: impl FnOnce(Promise<T>) -> Waiter,
        endpoint: &mut dyn Endpoint,
    ) {
        if session.withholds(seen) && self.routes.sessions.is_of_handle(session) {
            return promise.fill(Err(Error::Withheld));
        }
        match self.routes.sessions.submit_of_handle(endpoint, session, txn) {
            Ok((ticket, write)) => {
                promise.submitted();
                self.routes.expect(ticket, Some(write), waiter(promise));
            }
            Err(error @ Error::SessionOver { .. }) => promise.fill(Err(error)),
            Err(error) => promise.fail(Failure::Refused(error, Some(session.host_gate.refuse()))),
        }
    }

    fn close(
        &mut self,
        session: &Arc<SessionCell>,
        mut promise: Promise<()>,
        endpoint: &mut dyn Endpoint,
    ) {
        match self.routes.sessions.close(endpoint, session) {
            Ok((ticket, write)) => {
                promise.submitted();
                self.routes.expect(ticket, Some(write), Waiter::Closed(promise));
            }
            Err(error) => promise.fill(Err(error)),
        }
    }

    /// Starts a contender.
    fn contend(
        &mut self,
        start: Start,
        session: Session,
        ownership: Arc<Ownership>,
        grant: Promise<()>,
    ) {
        if !self.routes.sessions.is_of_handle(session.cell()) {
            return grant.fill(Err(over(session.cell())));
        }
        let contender = match start {
            Start::Adopt(znode) => Contender::holding(znode),
            Start::Join { layout, role, path, data } => {
                let id = match self.entropy.random_bytes() {
                    Ok(id) => id,
                    Err(error) => return grant.fill(Err(error)),
                };
                let mut contender = Contender::new(path);
                contender.contend(layout.prefix(role, id), data);
                contender
            }
        };
        self.recipes.contend(contender, session, ownership, grant);
    }

    fn answer(&mut self, ticket: Ticket, output: Output, endpoint: &mut dyn Endpoint) {
        let Some((waiter, waited)) = self.routes.answered(ticket, &output) else {
            return;
        };
        if matches!(
            output,
            Output::Reply { result: Ok(_), .. } | Output::Session { result: Ok(_), .. }
        ) {
            self.shared.write_latency.record(waited, self.now);
            self.follows.set_caught_up(endpoint, &mut self.routes);
        }
        let wakers = &mut self.wakers;
        match waiter {
            Waiter::Barrier => {
                let result = found(Ok(output)).map(drop);
                self.follows.barrier_done(ticket, result, endpoint, &mut self.routes);
            }
            Waiter::Queued(write) => write.respond(written(Ok(output)), wakers),
            Waiter::Reply(reply) => reply.fill_quietly(Ok(output), wakers),
            Waiter::Recipe(id, recipe_request) => self.recipes.answer(id, recipe_request, output),
            Waiter::Connection(client, number) => {
                self.routes.route(client, Routed::Answer(number, output));
            }
            Waiter::Closed(promise) => promise.fill(done(Ok(output))),
            Waiter::Session(promise, secret, who) => {
                promise.fill(match output {
                    Output::Session { result: Ok(attachment), .. } => {
                        Ok(self.attached(attachment, secret, who, endpoint))
                    }
                    Output::Session { result: Err(error), .. } => Err(error.into()),
                    _ => Err(Error::session_ended()),
                });
            }
            Waiter::Watch(watch, promise) => match found(Ok(output)) {
                Ok(_) => self.watch(*watch, promise, endpoint),
                Err(error) => promise.fill(Err(error)),
            },
            Waiter::Granted(promise, session, requested_at) => {
                promise.fill(written(Ok(output)).and_then(|written| match written.outcome {
                    Outcome::Granted { lease, ttl } => {
                        let until = endpoint.earliest_end(requested_at, ttl);
                        let cell = LeaseCell::new(lease, ttl, session, until);
                        Ok(self.keep(cell, first_keep_alive(until, ttl)))
                    }
                    _ => Err(Error::unexpected_response(true)),
                }));
            }
            Waiter::KeptLease(promise, session) => {
                promise.fill(found(Ok(output)).and_then(|answer| match answer.outcome {
                    ReadOutcome::Lease(stat) => {
                        // The lease is not guaranteed until a keep-alive commits, so send one now.
                        let until = Duration::ZERO;
                        let cell = LeaseCell::new(stat.lease, stat.ttl, session, until);
                        Ok(self.keep(cell, self.now))
                    }
                    _ => Err(Error::unexpected_response(false)),
                }));
            }
        }
    }

    /// Registers a session that a client in another process has attached.
    pub(crate) fn attach_connection(
        &mut self,
        client: ConnectionId,
        attachment: &Attachment,
        endpoint: &mut dyn Endpoint,
    ) {
        // A client that reattaches has ended its previous attachment itself.
        self.routes.sessions.release(attachment.session, client);
        let before = self.routes.sessions.attach(attachment, Owner::Connection(client));
        self.detached(attachment.session, before, Detach::Moved, endpoint);
    }

    /// Registers a session that a handle has attached.
    fn attached(
        &mut self,
        attachment: Attachment,
        secret: Secret,
        who: Identities,
        endpoint: &mut dyn Endpoint,
    ) -> Session {
        let secret = endpoint.session_secret(attachment.session).unwrap_or(secret);
        let key = SessionKey::new(attachment.session, secret, attachment.epoch);
        let cell = Arc::new(SessionCell::new(key, attachment.ttl, attachment.until));
        let before = self.routes.sessions.attach_handle(Arc::clone(&cell), &attachment);
        self.detached(attachment.session, before, Detach::Moved, endpoint);
        Session::new(cell, Client::new(Arc::clone(&self.shared), who))
    }

    /// Notifies the local owner, if any, that its attachment has ended.
    fn detached(
        &mut self,
        session: SessionId,
        owner: Option<Owner>,
        cause: Detach,
        endpoint: &mut dyn Endpoint,
    ) {
        match owner {
            Some(Owner::Handle(handle)) => {
                handle.cell.end(cause);
                self.recipes.session_over(session, endpoint, &mut self.routes);
            }
            Some(Owner::Connection(client)) => {
                self.routes.route(client, Routed::Detached { session, cause });
            }
            None => {}
        }
    }

    /// Creates a handle for a lease that was granted earlier.
    fn keep_lease(
        &mut self,
        session: Session,
        lease: LeaseId,
        promise: Promise<Lease>,
        endpoint: &mut dyn Endpoint,
    ) {
        if let Some(cell) = self.routes.sessions.lease(session.id(), lease) {
            return promise.fill(Ok(Lease::new(cell)));
        }
        let caller = Caller::Session(session.id());
        let read = Read { caller, op: ReadOp::Lease(lease), consistency: Consistency::Local };
        self.routes.read(read, promise, |promise| Waiter::KeptLease(promise, session), endpoint);
    }

    /// Sends keep-alives for a lease from `first` on, while the handle or a clone of it exists.
    fn keep(&mut self, cell: LeaseCell, first: Duration) -> Lease {
        let cell = Arc::new(cell);
        let lease = Lease::new(Arc::clone(&cell));
        self.routes.sessions.keep_lease(&cell, lease.session().id(), first);
        lease
    }
}
