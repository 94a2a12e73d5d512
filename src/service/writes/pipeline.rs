//! Sends queued writes in order, retries refused ones, and enforces their deadlines.
//!
//! After a refusal, the session withholds all later writes until that result is read. The pipeline
//! is the only reader, and reads in order. It then sends nothing until no write is in flight, and
//! starts again from the oldest unresolved one. So a retried write is never overtaken.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::{Callback, Entry, Origin, write::Write};
use crate::{
    client::{
        Client, Completion, Error, LeaseState, Written, call::Timeout, state::session::SessionCell,
        states::Observable,
    },
    request::{RequestError, SubmitError},
    service::{RETRY_DELAY, inner::Inner},
    task::{Subscription, Timer, wake},
};

#[derive(Default)]
pub(super) struct Pipeline {
    /// The unresolved writes, by their position in the queue.
    writes: BTreeMap<u64, Box<Write>>,
    /// The deadlines of the unresolved writes that have a timeout. They grow with the position.
    deadlines: VecDeque<Deadline>,
    /// The unresolved writes that have a term.
    fenced: BTreeSet<u64>,
    callbacks: BTreeMap<u64, Callback>,
    last_position: u64,
    /// The attempts without a response, including those whose write has timed out.
    in_flight: VecDeque<Attempt>,
    in_flight_bytes: usize,
    /// Whether sending is suspended until no attempt is in flight.
    is_draining: bool,
    /// The number of times that the window has been halved. Each attempt behind a refused one is
    /// wasted, so a refusal closes the window, and successes open it again.
    throttle: u32,
    retry_at: Duration,
    /// The reason why writes are waiting, which is reported if they time out unsent.
    obstacle: Option<Error>,
    subscription: Subscription,
    timer: Option<Timer>,
    /// The callers of resolved writes, which are woken together.
    wakers: Vec<Waker>,
}

#[derive(Clone, Copy)]
struct Deadline {
    position: u64,
    at: Duration,
}

struct Attempt {
    position: u64,
    bytes: usize,
    response: Completion<Written>,
}

impl Pipeline {
    /// Returns the number of unresolved writes.
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Accepts new entries, and makes all progress that is possible now.
    pub(super) fn advance(&mut self, service: &Inner, arrivals: Vec<Entry>, cx: &mut Context<'_>) {
        let client = &service.client;
        let now = client.now();
        self.subscription.set_waker(cx.waker());
        self.accept(arrivals, now.saturating_add(client.call_timeout()));
        loop {
            self.receive(service, now, cx);
            self.time_out(now);
            self.fail_lost_terms(client);
            if !self.send(service, now) {
                break;
            }
        }
        // Callbacks do not wait for claims, which have no timeout.
        let bounded =
            self.deadlines.front().map(|it| &it.position).into_iter().chain(self.fenced.first());
        let oldest = bounded.min().copied().unwrap_or(u64::MAX);
        while let Some(first) = self.callbacks.first_entry().filter(|first| *first.key() < oldest) {
            first.remove()();
        }
        self.set_timer(client, now, cx.waker());
        self.wakers.drain(..).for_each(wake);
    }

    fn accept(&mut self, arrivals: Vec<Entry>, deadline: Duration) {
        for entry in arrivals {
            self.last_position += 1;
            let position = self.last_position;
            match entry {
                Entry::Callback(callback) => {
                    self.callbacks.insert(position, callback);
                }
                Entry::Write(write) => {
                    match write.origin {
                        Origin::Term(_) => {
                            self.fenced.insert(position);
                        }
                        Origin::Claim(_) => {}
                        Origin::Service | Origin::Session(_) => {
                            self.deadlines.push_back(Deadline { position, at: deadline });
                        }
                    }
                    self.writes.insert(position, write);
                }
            }
        }
    }

    fn receive(&mut self, service: &Inner, now: Duration, cx: &mut Context<'_>) {
        while let Some(attempt) = self.in_flight.front_mut() {
            let Poll::Ready(result) = Pin::new(&mut attempt.response).poll(cx) else { return };
            let position = attempt.position;
            self.in_flight_bytes -= attempt.bytes;
            self.in_flight.pop_front();
            if matches!(result, Err(Error::Submit(SubmitError::DiskFull))) {
                service.fitness.report_full_disk();
            }
            self.handle_response(position, result, now);
        }
        debug_assert_eq!(self.in_flight_bytes, 0, "the window has leaked");
        self.is_draining = false;
    }

    fn handle_response(&mut self, position: u64, result: Result<Written, Error>, now: Duration) {
        match &result {
            Err(error) if error.op().is_none() || error.is_session_lost() => {
                self.is_draining = true;
                self.throttle = WINDOW.ilog2();
            }
            _ => {
                debug_assert!(
                    self.writes.keys().next().is_none_or(|&oldest| oldest >= position),
                    "write {position} overtook one that waits for a retry"
                );
                self.throttle = self.throttle.saturating_sub(1);
                self.obstacle = None;
            }
        }
        let Some(write) = self.writes.get_mut(&position) else { return };
        write.is_in_flight = false;
        if write.plan.advance(&result) {
            return;
        }
        match result {
            Err(Error::Withheld) => {}
            Err(error) if write.can_retry(&error) => self.pause(error, now),
            result => self.resolve(position, result),
        }
    }

    fn time_out(&mut self, now: Duration) {
        while let Some(&Deadline { position, .. }) =
            self.deadlines.front().filter(|it| it.at <= now)
        {
            let error = if self.writes.get(&position).is_some_and(|write| write.is_in_flight) {
                Error::timed_out()
            } else {
                self.obstacle.clone().unwrap_or(RequestError::NoLeader.into())
            };
            self.resolve(position, Err(error));
        }
    }

    /// Fails the writes of terms whose lease has run out. It is enough to watch the oldest one,
    /// because later writes have the same session or a newer one.
    fn fail_lost_terms(&mut self, client: &Client) {
        while let Some(&position) = self.fenced.first() {
            let Some(write) = self.writes.get(&position) else { return };
            let Some(term) = write.term() else { return };
            term.session().subscribe(client, &mut self.subscription);
            if matches!(term.session().state(client), LeaseState::Held { .. }) {
                return;
            }
            let error = term.lost(write.is_in_flight, None);
            self.resolve(position, Err(error));
        }
    }

    /// Sends as many writes as the window allows. Returns whether any was sent or resolved.
    fn send(&mut self, service: &Inner, now: Duration) -> bool {
        let mut progressed = false;
        while now >= self.retry_at {
            let next = self.in_flight.back().map_or(0, |attempt| attempt.position + 1);
            let Some((&position, write)) = self.writes.range(next..).next() else { break };
            if self.is_draining
                || self.in_flight.len() >= WINDOW >> self.throttle
                || self.in_flight_bytes >= WINDOW_BYTES
            {
                let max = self.in_flight.len() as u64;
                let full = SubmitError::Overloaded { what: "writes in flight", max };
                self.obstacle.get_or_insert(full.into());
                break;
            }
            let session = match &write.origin {
                Origin::Service => self.current_session(service),
                Origin::Session(session) | Origin::Claim(session) => Some(Ok(Arc::clone(session))),
                Origin::Term(term) => Some(Ok(Arc::clone(term.session()))),
            };
            match session {
                None => break,
                Some(Ok(session)) => self.send_one(position, &session, &service.client),
                Some(Err(error)) => self.handle_open_error(position, error, now),
            }
            progressed = true;
        }
        progressed
    }

    fn send_one(&mut self, position: u64, session: &Arc<SessionCell>, client: &Client) {
        let Some(write) = self.writes.get_mut(&position) else { return };
        debug_assert!(!write.is_in_flight, "write {position} is sent twice");
        self.is_draining = write.plan.is_multi_step();
        let txn = write.begin_attempt();
        let bytes = txn.bytes();
        let response = client.txn_of(session, txn, Timeout::Session);
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(Attempt { position, bytes, response });
    }

    fn current_session(&mut self, service: &Inner) -> Option<Result<Arc<SessionCell>, Error>> {
        let session = service.session.try_get(&service.client).or_else(|| {
            self.subscription.add(&service.session.changed);
            service.session.try_get(&service.client)
        })?;
        Some(session.map(|session| Arc::clone(session.cell())))
    }

    fn handle_open_error(&mut self, position: u64, error: Error, now: Duration) {
        // Whatever became of the request to open a session, the write was not sent.
        let error = match error {
            Error::Closed { why, .. } => Error::Closed { why, submitted: false },
            error if error.outcome_unknown() => RequestError::NoLeader.into(),
            error => error,
        };
        if self.writes.get(&position).is_some_and(|write| write.can_retry(&error)) {
            self.pause(error, now);
        } else {
            self.resolve(position, Err(error));
        }
    }

    fn pause(&mut self, error: Error, now: Duration) {
        self.retry_at = now.saturating_add(error.retry_after().unwrap_or(RETRY_DELAY));
        self.obstacle = Some(error);
    }

    fn resolve(&mut self, position: u64, result: Result<Written, Error>) {
        if let Ok(index) = self.deadlines.binary_search_by_key(&position, |it| it.position) {
            self.deadlines.remove(index);
        }
        self.fenced.remove(&position);
        if let Some(write) = self.writes.remove(&position) {
            write.resolve(result, &mut self.wakers);
        }
    }

    fn set_timer(&mut self, client: &Client, now: Duration, waker: &Waker) {
        if self.writes.is_empty() {
            self.timer = None;
            self.subscription = Subscription::default();
            return;
        }
        let retry = Some(self.retry_at).filter(|at| *at > now);
        let Some(due) = self.deadlines.front().map(|it| it.at).into_iter().chain(retry).min()
        else {
            return;
        };
        client.shared().timers.set(&mut self.timer, due, waker);
    }
}

/// The most writes in flight, and their size. Both leave room in a session's default limits for the
/// requests of locks.
const WINDOW: usize = 1024;
const WINDOW_BYTES: usize = 8 << 20;
