//! The host's side of a service's write queue. It sends the writes in order, retries refused ones,
//! and enforces their deadlines (docs/design/service.md, "Writes").
//!
//! A retried write is never overtaken. A remote client learns of a refusal late, and its link then
//! fails the writes that were sent behind the refused one with `Error::Withheld`. They have had no
//! effect, and stay in the queue.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    task::Waker,
    time::Duration,
};

use super::{Arrival, Callback, WriteOrigin, reads::WaitingReads, write::ServiceWrite};
use crate::{
    client::{
        Client, Error, LeaseState, NodeGone, Written,
        state::{
            session::SessionCell,
            writes::{Outlet, QueuedWrite},
        },
        states::Observable,
    },
    mutant::Mutant,
    request::{RequestError, SubmitError},
    service::{RETRY_DELAY, inner::Inner},
    task::{Subscription, Timer, wake},
};

/// The writes and callbacks that the host has accepted. Each has a position, which is its number in
/// call order.
#[derive(Default)]
pub(super) struct Pipeline {
    /// The unresolved writes, by their position in the queue.
    writes: BTreeMap<u64, Box<ServiceWrite>>,
    /// The deadlines of the unresolved writes that have a timeout. They grow with the position.
    deadlines: VecDeque<Deadline>,
    /// The positions of the unresolved writes that were made through a `Term`.
    fenced: BTreeSet<u64>,
    /// The callbacks that wait for the writes at earlier positions.
    callbacks: BTreeMap<u64, Callback>,
    reads: WaitingReads,
    /// The writes that have been withdrawn, and that the next turn resolves unless they are in
    /// flight.
    withdrawn: Vec<u64>,
    /// The position of the newest entry.
    last_position: u64,
    /// The attempts whose result is not handled yet, including those whose write has timed out.
    /// Their positions grow.
    in_flight: VecDeque<WriteAttempt>,
    /// The total size of those attempts.
    in_flight_bytes: usize,
    /// Whether sending is suspended until no attempt is in flight. That follows a refusal, and a
    /// step of a write that may need further steps.
    is_paused: bool,
    /// The number of times that [`WINDOW_WRITES`] is halved to get the current write window. Each
    /// attempt behind a refused one is wasted, so a refusal shrinks the window to one attempt, and
    /// each other result doubles it again.
    window_halvings: u32,
    /// The time before which nothing is sent, after a refusal.
    retry_at: Duration,
    /// The reason why writes are waiting, which is reported if they time out unsent.
    obstacle: Option<Error>,
    /// The time since which writes have waited for a host that takes no input.
    blocked_since: Option<Duration>,
    /// Wakes the queue when a session changes. This and the timer hold a reference to the service,
    /// so they are set only while a write is unresolved.
    subscription: Subscription,
    timer: Option<Timer>,
}

#[derive(Clone, Copy)]
struct Deadline {
    position: u64,
    at: Duration,
}

/// One transaction that has been sent for the write at `position`.
struct WriteAttempt {
    position: u64,
    bytes: usize,
    /// The result, until it is handled. Results are handled in order, but a refusal can arrive
    /// before the results of earlier attempts.
    result: Option<Result<Written, Error>>,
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
        for earlier in self.deadlines.iter_mut().rev() {
            if earlier.at <= deadline {
                break;
            }
            earlier.at = deadline;
        }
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
                    match write.origin {
                        // This write has no timeout. It fails when the term's lease runs out.
                        WriteOrigin::Term(_) => {
                            self.fenced.insert(position);
                        }
                        // A timeout would leave it unknown whether the claim's znode exists, so
                        // this write waits for its result.
                        WriteOrigin::Claim(_) => {}
                        WriteOrigin::Service | WriteOrigin::Session(_) => {
                            debug_assert!(
                                self.deadlines.back().is_none_or(|last| last.at <= deadline),
                                "write {position} would time out before an earlier one"
                            );
                            self.deadlines.push_back(Deadline { position, at: deadline });
                        }
                    }
                    self.writes.insert(position, write);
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
        let awaits_retry = self.retry_at > now && !self.writes.is_empty();
        let retry_at = if awaits_retry { Some(self.retry_at) } else { None };
        let deadline = self.deadlines.front().map(|first| first.at);
        [retry_at, deadline, self.reads.next_deadline(client)].into_iter().flatten().min()
    }

    /// Records the result of an attempt, and handles those that are now the oldest.
    pub(super) fn respond(
        &mut self,
        service: &Inner,
        position: u64,
        result: Result<Written, Error>,
        wakers: &mut Vec<Waker>,
    ) {
        let found = self.in_flight.binary_search_by_key(&position, |attempt| attempt.position);
        // A queue that has ended has forgotten its attempts.
        let Ok(index) = found else { return };
        if is_refusal(&result) {
            // No later write may be sent, because it would overtake the retry of this one.
            if !Mutant::LaterTaken.active() {
                self.is_paused = true;
            }
            // The write may time out before this result is handled, and must then report an unknown
            // outcome only if this refusal has one.
            if let Some(write) = self.writes.get_mut(&position) {
                write.is_in_flight = result.as_ref().is_err_and(Error::outcome_unknown);
            }
        }
        let before = self.in_flight[index].result.replace(result);
        debug_assert!(before.is_none(), "write {position} has two results");

        while let Some(oldest) = self.in_flight.front_mut() {
            let Some(result) = oldest.result.take() else { return };
            let position = oldest.position;
            self.in_flight_bytes -= oldest.bytes;
            self.in_flight.pop_front();
            self.handle_result(service, position, result, wakers);
        }
        debug_assert_eq!(self.in_flight_bytes, 0, "the window has leaked");
        // No attempt is in flight any more, so sending can resume from the oldest write.
        self.is_paused = false;
    }

    /// Runs the callbacks and sends the reads whose earlier writes are resolved. Drops the timer
    /// and the subscription if no write is left.
    pub(super) fn release_waiters(&mut self, client: &Client) {
        // Both wait for the writes that have a deadline or a term. The others create or delete
        // claims and have no timeout, so an outage would hold up a callback without bound.
        let oldest_timed = self.deadlines.front().map_or(u64::MAX, |first| first.position);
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
            debug_assert!(self.deadlines.is_empty() && self.fenced.is_empty());
            self.blocked_since = None;
            self.timer = None;
            self.subscription = Subscription::default();
        }
    }

    /// Fails all writes, because the host has stopped for good.
    pub(super) fn end(mut self, gone: &NodeGone, client: &Client) {
        let mut wakers = Vec::new();
        while let Some((&position, write)) = self.writes.first_key_value() {
            self.resolve(position, Err(gone.error(write.is_in_flight)), &mut wakers);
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

    /// Handles the result of the oldest attempt. Its write moves to its next step, waits for a
    /// retry, or is resolved.
    fn handle_result(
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
        if is_refusal(&result) {
            // Close the write window to a single write.
            self.window_halvings = WINDOW_WRITES.ilog2();
        } else {
            debug_assert!(
                self.writes.keys().next().is_none_or(|&oldest| oldest >= position),
                "write {position} overtook one that waits for a retry"
            );
            self.window_halvings = self.window_halvings.saturating_sub(1);
            self.obstacle = None;
        }

        // The write has already been resolved if it has timed out, or its term was lost.
        let Some(write) = self.writes.get_mut(&position) else { return };
        write.is_in_flight = false;
        // A withdrawn write gets neither a further step nor a retry. For any other, `advance`
        // returns whether its plan has a further step, for which the write stays queued.
        if write.is_withdrawn {
            self.resolve(position, result, wakers);
        } else if !write.plan.advance(&result) {
            self.retry_or_resolve(position, result, &service.client, wakers);
        }
    }

    /// Fails the withdrawn writes that have had no effect so far.
    fn resolve_withdrawn(&mut self, wakers: &mut Vec<Waker>) {
        for position in std::mem::take(&mut self.withdrawn) {
            let Some(write) = self.writes.get_mut(&position) else { continue };
            write.is_withdrawn = true;
            if !write.is_in_flight {
                // This error says that the write was not sent.
                self.resolve(position, Err(Error::Withheld), wakers);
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
        while let Some(&Deadline { position, at }) = self.deadlines.front() {
            if at > now {
                break;
            }
            // A write in flight may still be applied. Any other has had no effect, and reports the
            // cause of its wait. `timeout_error` replaces that cause with `NotStarted` while the
            // member is still starting.
            let error = if self.writes[&position].is_in_flight {
                Error::timed_out()
            } else {
                let cause = blocked.or(self.obstacle.as_ref()).cloned();
                client.shared().start.timeout_error(cause.unwrap_or(RequestError::NoLeader.into()))
            };
            self.resolve(position, Err(error), wakers);
        }
    }

    /// Fails the writes of terms whose lease has run out. It is enough to watch the session of
    /// the oldest fenced write, because later writes have the same session or a newer one.
    fn fail_lost_terms(&mut self, client: &Client, wakers: &mut Vec<Waker>) {
        while let Some(&position) = self.fenced.first() {
            let write = &self.writes[&position];
            let term = write.term().expect("a fenced write has a term");
            term.session().subscribe(client, &mut self.subscription);
            if matches!(term.session().state(client), LeaseState::Held { .. }) {
                return;
            }
            let refusal = None;
            let error = term.lost(write.is_in_flight, refusal);
            self.resolve(position, Err(error), wakers);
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
        while now >= self.retry_at {
            // Continue behind the newest attempt, or with the oldest write if none is in flight.
            let next = self.in_flight.back().map_or(0, |attempt| attempt.position + 1);
            let Some((&position, write)) = self.writes.range(next..).next() else { break };
            if !self.has_room() {
                let max = self.in_flight.len() as u64;
                let full = SubmitError::Overloaded { what: "writes in flight", max };
                // An earlier refusal explains the wait better, and is kept.
                self.obstacle.get_or_insert(full.into());
                break;
            }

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
                    let error = unsent_error(error);
                    self.retry_or_resolve(position, Err(error), &service.client, wakers);
                    return true;
                }
            }
        }
        false
    }

    /// Returns whether another attempt may be sent.
    fn has_room(&self) -> bool {
        !self.is_paused
            && self.in_flight.len() < WINDOW_WRITES >> self.window_halvings
            && self.in_flight_bytes < WINDOW_BYTES
    }

    /// Sends the next step of one write. The attempt is recorded even if it is refused at once, so
    /// the caller must pass an error to [`respond`](Self::respond).
    fn send_one(
        &mut self,
        position: u64,
        session: &Arc<SessionCell>,
        service: &Arc<Inner>,
        outlet: &mut Outlet<'_>,
    ) -> Result<(), Error> {
        let write = self.writes.get_mut(&position).expect("it is unresolved");
        debug_assert!(!write.is_in_flight, "write {position} is sent twice");
        // A write that is sent behind this one would overtake its next step.
        self.is_paused = write.plan.is_multi_step();
        let txn = write.begin_attempt();
        // A transaction of the application may create an ephemeral znode or a lease. The service
        // must then not close the session for being unused.
        if matches!(write.origin, WriteOrigin::Service | WriteOrigin::Term(_)) {
            service.session.keep_open_for(&txn);
        }

        debug_assert!(
            self.in_flight.back().is_none_or(|last| last.position < position),
            "write {position} is sent behind a later one"
        );
        let bytes = txn.bytes();
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(WriteAttempt { position, bytes, result: None });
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

    /// Leaves the write in the queue if `result` allows a retry, and otherwise resolves it.
    fn retry_or_resolve(
        &mut self,
        position: u64,
        result: Result<Written, Error>,
        client: &Client,
        wakers: &mut Vec<Waker>,
    ) {
        match result {
            // This write was sent behind a refused one, and was taken back without effect. It stays
            // queued, and the refused write has set the time of the retry.
            Err(Error::Withheld) => {}
            Err(error) if self.writes[&position].can_retry(&error) => {
                // Without a delay, the write would be refused again and again in this turn.
                let delay =
                    error.retry_after().unwrap_or(RETRY_DELAY).max(Duration::from_micros(1));
                self.retry_at = client.now().saturating_add(delay);
                self.obstacle = Some(error);
            }
            result => self.resolve(position, result, wakers),
        }
    }

    /// Removes the write from the queue, and gives its caller `result`.
    fn resolve(&mut self, position: u64, result: Result<Written, Error>, wakers: &mut Vec<Waker>) {
        if let Ok(index) =
            self.deadlines.binary_search_by_key(&position, |deadline| deadline.position)
        {
            self.deadlines.remove(index);
        }
        self.fenced.remove(&position);
        self.writes.remove(&position).expect("a write has one result").resolve(result, wakers);
    }
}

/// Returns whether the attempt has failed without the state machine accepting or rejecting the
/// transaction itself. `op` is `Some` for a rejection, but the loss of the session counts as a
/// refusal even then.
fn is_refusal(result: &Result<Written, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.op().is_none() || error.is_session_lost())
}

/// Converts the failure to open a session to the error of a write that has waited for it. Whatever
/// became of the request to open it, the write was not sent, so the error must not report an
/// unknown outcome.
fn unsent_error(error: Error) -> Error {
    match error {
        Error::Closed { why, .. } => Error::Closed { why, submitted: false },
        error if error.outcome_unknown() => RequestError::NoLeader.into(),
        error => error,
    }
}

/// The most attempts in flight, and their total size. Both are below the default limits on a
/// session's requests in flight, so that the requests of its locks still find room.
const WINDOW_WRITES: usize = 1024;
const WINDOW_BYTES: usize = 8 << 20;
