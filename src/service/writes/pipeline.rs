//! The host's side of a service's write queue. `WriteOrder` decides when each write is sent, and
//! this adds the sessions, the terms, and the reads and callbacks that wait for writes.

use std::{collections::BTreeSet, sync::Arc, task::Waker, time::Duration};

use super::{Arrival, Callback, WriteOrigin, reads::WaitingReads, write::ServiceWrite};
use crate::{
    base::collections::SlabMap,
    client::{
        Client, Error, LeaseState, NodeGone, Written,
        state::{
            session::SessionCell,
            writes::{Outlet, QueuedWrite},
        },
        states::Observable,
    },
    core::{
        request::SubmitError,
        session::write_order::{Resolved, WriteOrder},
    },
    service::inner::Inner,
    sys::task::{Subscription, Timer, wake},
};

/// The writes and callbacks that the host has accepted. Each has a position, which is its number in
/// call order.
#[derive(Default)]
pub(super) struct Pipeline {
    writes: WriteOrder<Box<ServiceWrite>>,
    /// The positions of the unresolved writes that were made through a `Term`.
    fenced: BTreeSet<u64>,
    /// The callbacks that wait for the writes at earlier positions.
    callbacks: SlabMap<u64, Callback>,
    reads: WaitingReads,
    /// The writes that have been withdrawn, and that the next turn resolves unless they are in
    /// flight.
    withdrawn: Vec<u64>,
    /// The position of the newest entry.
    last_position: u64,
    /// The time since which writes have waited for a host that takes no input.
    blocked_since: Option<Duration>,
    /// Wakes the queue when a session changes. This and the timer hold a reference to the service,
    /// so they are set only while a write is unresolved.
    subscription: Subscription,
    timer: Option<Timer>,
}

impl Pipeline {
    /// Appends new entries.
    pub(super) fn accept(&mut self, arrivals: Vec<Arrival>, client: &Client) {
        if arrivals.is_empty() {
            return;
        }
        let now = client.now();
        let deadline = client.call_deadline(now);
        // A write during the member's start gets a later deadline. Deadlines must grow with the
        // position, so such writes lose that extra time once the member has started.
        self.writes.limit_deadlines(deadline);
        for arrival in arrivals {
            self.last_position += 1;
            let position = self.last_position;
            match arrival {
                Arrival::Read(request) => self.reads.push(position, request, now),
                Arrival::Callback(callback) => {
                    self.callbacks.insert(position, callback);
                }
                // The write arrived before its withdrawal, so its position is set.
                Arrival::Withdrawal(position) => self.withdrawn.extend(position.get()),
                Arrival::Write(write) => {
                    // The caller shares this cell, so that it can name the write in a withdrawal.
                    if let Some(shared) = &write.position {
                        shared.get_or_init(|| position);
                    }
                    let deadline = match write.origin {
                        // This write has no timeout. It fails when the term's lease runs out.
                        WriteOrigin::Term(_) => {
                            self.fenced.insert(position);
                            None
                        }
                        // A timeout would leave it unknown whether the claim's znode exists, so
                        // this write waits for its result.
                        WriteOrigin::Claim(_) => None,
                        WriteOrigin::Service | WriteOrigin::Session(_) => Some(deadline),
                    };
                    self.writes.push(position, write, deadline);
                }
            }
        }
    }

    /// Makes all progress that is possible now. Returns the number of writes that this call has
    /// resolved. All of them have failed, because a success arrives only through `respond`.
    pub(super) fn advance(
        &mut self,
        service: &Arc<Inner>,
        mut outlet: Outlet<'_>,
        wakers: &mut Vec<Waker>,
    ) -> usize {
        let client = &service.client;
        let now = client.now();
        let unresolved = self.writes.len();
        let waker = Waker::from(Arc::clone(service));
        self.subscription.set_waker(&waker);
        let blocked = match outlet {
            Outlet::Open(_) => None,
            Outlet::Blocked(why) => Some(why),
        };
        let waits_for_host = self.waits_for_host(blocked.is_some(), client, now);

        self.resolve_withdrawn(wakers);
        self.time_out(client, now, blocked, wakers);
        self.reads.time_out(client, now, wakers);
        // A refusal can resolve writes or reveal the loss of a session, so check the terms again
        // after each.
        loop {
            self.fail_lost_terms(client, wakers);
            if waits_for_host || !self.send(service, &mut outlet, now, wakers) {
                break;
            }
        }

        if let Some(due) = self.next_wakeup(client, now) {
            client.shared().timers.set(&mut self.timer, due, &waker);
        }
        unresolved - self.writes.len()
    }

    /// Records whether the host is blocked, and returns whether the writes should wait for it.
    ///
    /// A host is often blocked for a moment, so the writes wait for up to the request timeout.
    /// After that, `send` refuses them with the host's reason.
    fn waits_for_host(&mut self, is_blocked: bool, client: &Client, now: Duration) -> bool {
        if !is_blocked {
            self.blocked_since = None;
            return false;
        }
        let since = *self.blocked_since.get_or_insert(now);
        now.saturating_sub(since) < *client.shared().request_timeout.lock()
    }

    /// Returns the time of the next timeout or retry, whichever is earlier.
    fn next_wakeup(&self, client: &Client, now: Duration) -> Option<Duration> {
        [self.writes.next_wakeup(now), self.reads.next_deadline(client)].into_iter().flatten().min()
    }

    /// Records the result of an attempt, and handles those that are now the oldest.
    pub(super) fn respond(
        &mut self,
        service: &Inner,
        position: u64,
        result: Result<Written, Error>,
        wakers: &mut Vec<Waker>,
    ) {
        // This makes the service check whether its jobs should move to another instance.
        if matches!(result, Err(Error::Submit(SubmitError::DiskFull))) {
            service.fitness.report_full_disk();
        }
        self.writes.record(position, result);
        while let Some(resolved) = self.writes.next_resolved(|| service.client.now()) {
            self.resolve(resolved, wakers);
        }
    }

    /// Runs the callbacks and sends the reads whose earlier writes are resolved. Drops the timer
    /// and the subscription if no write is left.
    pub(super) fn release_waiters(&mut self, client: &Client) {
        // Both wait for the writes that have a deadline or a term. The others create or delete
        // claims and have no timeout, so an outage would hold up a callback without bound.
        let oldest_timed = self.writes.oldest_timed().unwrap_or(u64::MAX);
        let oldest_fenced = self.fenced.first().copied().unwrap_or(u64::MAX);
        let oldest = oldest_timed.min(oldest_fenced);
        while let Some(first) = self.callbacks.first_entry() {
            if *first.key() >= oldest {
                break;
            }
            let callback = first.remove();
            callback();
        }
        self.reads.send_before(oldest, client);

        if self.writes.is_empty() {
            debug_assert!(self.fenced.is_empty());
            self.blocked_since = None;
            self.timer = None;
            self.subscription = Subscription::default();
        }
    }

    /// Fails all writes, because the host has stopped for good.
    pub(super) fn end(mut self, gone: &NodeGone, client: &Client) {
        let mut wakers = Vec::new();
        while let Some(position) = self.writes.oldest() {
            let failed = self.writes.fail(position, |_, is_in_flight| gone.error(is_in_flight));
            self.resolve(failed, &mut wakers);
        }
        self.release_waiters(client);
        for waker in wakers {
            wake(waker);
        }
    }

    /// Returns the number of unresolved writes.
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether any write, read or callback remains, which a result may have unblocked.
    pub(super) fn has_work(&self) -> bool {
        !(self.writes.is_empty() && self.callbacks.is_empty() && self.reads.is_empty())
    }

    /// Fails the withdrawn writes that have had no effect so far.
    fn resolve_withdrawn(&mut self, wakers: &mut Vec<Waker>) {
        for position in std::mem::take(&mut self.withdrawn) {
            if let Some(failed) = self.writes.withdraw(position) {
                self.resolve(failed, wakers);
            }
        }
    }

    /// Fails the writes whose deadline has passed.
    fn time_out(
        &mut self,
        client: &Client,
        now: Duration,
        blocked: Option<&Error>,
        wakers: &mut Vec<Waker>,
    ) {
        // `timeout_error` replaces the cause with `NotStarted` while the member is still starting.
        let explain =
            |cause| client.shared().start.timeout_error(blocked.cloned().unwrap_or(cause));
        while let Some(overdue) = self.writes.next_overdue(now, explain) {
            self.resolve(overdue, wakers);
        }
    }

    /// Fails the writes of terms whose lease has run out. It is enough to watch the session of
    /// the oldest fenced write, because later writes have the same session or a newer one.
    fn fail_lost_terms(&mut self, client: &Client, wakers: &mut Vec<Waker>) {
        while let Some(&position) = self.fenced.first() {
            let write = self.writes.get_mut(position).expect("it is unresolved");
            let term = write.term().expect("a fenced write has a term");
            term.session().subscribe(client, &mut self.subscription);
            if matches!(term.session().state(client), LeaseState::Held { .. }) {
                return;
            }
            let term = term.clone();
            let refusal = None;
            let lost =
                self.writes.fail(position, |_, is_in_flight| term.lost(is_in_flight, refusal));
            self.resolve(lost, wakers);
        }
    }

    /// Sends as many writes as the write window allows. Returns `true` if it has stopped at a
    /// refusal, and must be called again.
    fn send(
        &mut self,
        service: &Arc<Inner>,
        outlet: &mut Outlet<'_>,
        now: Duration,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        while let Some(position) = self.writes.next_to_send(now) {
            let write = self.writes.get_mut(position).expect("it is unresolved");
            let session = match &write.origin {
                WriteOrigin::Service => self.current_session(service),
                WriteOrigin::Session(session) | WriteOrigin::Claim(session) => {
                    Some(Ok(Arc::clone(session)))
                }
                WriteOrigin::Term(term) => Some(Ok(Arc::clone(term.session()))),
            };
            match session {
                // The session is being opened. The subscription wakes the queue when it is ready.
                None => break,
                Some(Ok(session)) => {
                    if let Err(error) = self.send_one(position, &session, service, outlet) {
                        self.respond(service, position, Err(error), wakers);
                        return true;
                    }
                }
                Some(Err(error)) => {
                    if let Some(failed) = self.writes.lacks_session(position, error, now) {
                        self.resolve(failed, wakers);
                    }
                    return true;
                }
            }
        }
        false
    }

    /// Sends one write. The attempt is recorded even if it is refused at once, so
    /// the caller must pass an error to [`respond`](Self::respond).
    fn send_one(
        &mut self,
        position: u64,
        session: &Arc<SessionCell>,
        service: &Arc<Inner>,
        outlet: &mut Outlet<'_>,
    ) -> Result<(), Error> {
        let write = self.writes.get_mut(position).expect("it is unresolved");
        let txn = write.next_txn();
        // A transaction of the application may create an ephemeral znode or a lease. The service
        // must then not close the session for being unused.
        if matches!(write.origin, WriteOrigin::Service | WriteOrigin::Term(_)) {
            service.session.keep_open_for(&txn);
        }

        self.writes.begin_attempt(position, txn.bytes());
        match outlet {
            Outlet::Open(submit) => {
                let queue = Arc::downgrade(service);
                submit(session, txn, QueuedWrite { queue, position })
            }
            Outlet::Blocked(why) => Err((*why).clone()),
        }
    }

    /// Returns the service's session, or `None` while it is being opened.
    fn current_session(&mut self, service: &Inner) -> Option<Result<Arc<SessionCell>, Error>> {
        let session = match service.session.try_get(&service.client) {
            Some(session) => session,
            None => {
                // Ask again after subscribing, or a change in between would be missed.
                self.subscription.add(&service.session.changed);
                service.session.try_get(&service.client)?
            }
        };
        Some(session.map(|session| Arc::clone(session.cell())))
    }

    /// Gives the caller of a write its result.
    fn resolve(&mut self, resolved: Resolved<Box<ServiceWrite>>, wakers: &mut Vec<Waker>) {
        self.fenced.remove(&resolved.position);
        resolved.write.resolve(resolved.result, wakers);
    }
}
