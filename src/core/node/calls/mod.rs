//! The calls that an application makes on a bare node (docs/design/run-loop.md, "The calls of a
//! node").
//!
//! [`Calls`] is to a node what a dispatcher and a service are to a host. It runs the rules of the
//! module `session`, and turns their results into events. It uses the node like any other client.
//!
//! A plain `u64` is the number of a call. Positions in the call order and the ids of runners come
//! from the same counter.
//!
//! A holder's deadline is a tick before the earliest expiry of its session, or a tenth of the TTL
//! if that is less. `Node::timeout` ends at that deadline, so a loop that oversleeps by less still
//! reports the loss in time.
//!
//! A node has no random source. The names of contenders and the secret of the session are digests
//! of the store, the boot and a counter. Anyone could compute that secret, so it is of a kind with
//! which no session can be attached.

mod api;
mod claims;
mod event;
mod leases;
mod order;
mod own_session;
mod routing;
mod watches;
mod writes;

use std::{
    collections::{HashMap, HashSet, VecDeque},
    mem,
    time::Duration,
};

use foldhash::fast::FixedState;
use slog::{Logger, warn};

pub use self::event::{CallId, Event, Fence};
use self::{
    claims::Claims,
    leases::Leases,
    order::Order,
    own_session::{SessionOptions, SessionState},
    routing::CallOwners,
    watches::Watches,
    writes::QueuedWrite,
};
use crate::{
    base::collections,
    core::{
        node::Node,
        request::RequestError,
        session::{Error, contenders::Runners, routes::Routes, write_order::WriteOrder},
    },
};

/// The unfinished calls of a node.
pub(in crate::core::node) struct Calls {
    options: SessionOptions,
    session: SessionState,
    routes: Routes<CallOwners>,
    runners: Runners,
    writes: WriteOrder<QueuedWrite>,
    order: Order,
    claims: Claims,
    leases: Leases,
    watches: Watches,
    /// The releases that may be unfinished, with their deadlines, earliest first.
    releases: VecDeque<(Duration, u64)>,
    /// The releases that have timed out for the application, and go on without an event.
    overdue_releases: HashSet<u64, FixedState>,
    /// The events that the application has yet to take.
    events: Vec<Event>,
    last_number: u64,
    boot_nonce: u64,
    /// The clock of the timeouts. It starts at zero, because a call may precede the first reading
    /// of the caller's clock, and it counts only the start of a pause.
    elapsed: Duration,
    /// Whether the caller's clock has been read. `routes.now` is its latest reading.
    knows_time: bool,
    /// A lower bound for the time at which anything that is held runs out, on the caller's clock.
    next_loss: Duration,
    request_timeout: Duration,
    logger: Logger,
}

/// A table of calls. It is iterated only through [`numbers`].
type ByNumber<T> = HashMap<u64, T, FixedState>;

/// The progress of the release of a claim or a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Release {
    NotRequested,
    /// The release waits for earlier calls.
    Queued,
    Started,
}

impl Node {
    /// Returns the calls, which a node has only once it needs them.
    fn calls_mut(&mut self) -> &mut Calls {
        let calls = self.calls.take().unwrap_or_else(|| Box::new(Calls::new(self)));
        self.calls.insert(calls)
    }

    /// Returns whether a drain would act on calls.
    #[cfg(all(quorate_dev, feature = "sim"))]
    pub(crate) fn has_new_calls(&self) -> bool {
        self.calls.is_some() && self.drain.is_due && !self.is_blocked()
    }

    /// Lets the calls, if there are any, use this node.
    pub(in crate::core::node) fn with_calls(&mut self, run: impl FnOnce(&mut Calls, &mut Self)) {
        if let Some(mut calls) = self.calls.take() {
            run(&mut calls, self);
            self.calls = Some(calls);
        }
    }
}

impl Calls {
    fn new(node: &Node) -> Self {
        let config = &node.config;
        let mut routes = Routes::default();
        routes.now = node.clock.now.mono;
        let is_remote = false;
        Self {
            options: SessionOptions::default(),
            session: SessionState::None,
            routes,
            runners: Runners::new(is_remote),
            writes: WriteOrder::default(),
            order: Order::default(),
            claims: Claims::default(),
            leases: Leases::default(),
            watches: Watches::default(),
            releases: VecDeque::new(),
            overdue_releases: HashSet::default(),
            events: Vec::new(),
            last_number: 0,
            boot_nonce: node.admission.incarnation().boot.nonce,
            elapsed: Duration::ZERO,
            knows_time: false,
            next_loss: Duration::MAX,
            request_timeout: config.tick_interval.saturating_mul(config.limits.request_ticks_max),
            logger: config.logger.clone(),
        }
    }

    /// Ends the calls whose time has run out. This needs no input to the node, and so also works
    /// while that is blocked.
    pub(in crate::core::node) fn advance_time(&mut self, now: Duration, node: &Node) {
        if mem::replace(&mut self.knows_time, true) {
            self.elapsed += now.saturating_sub(self.routes.now).min(node.config.turn_time_max());
        }
        self.routes.now = self.routes.now.max(now);

        // Looking a tick ahead moves a bound that renewals have outdated, before it wakes the loop.
        if self.routes.now.saturating_add(node.config.tick_interval) >= self.next_loss {
            self.next_loss = Duration::MAX;
            self.expire_claims();
            self.expire_leases();
        }
        let explain = |cause| if node.is_blocked() { node.blocked_error().into() } else { cause };
        while let Some(overdue) = self.writes.next_overdue(self.elapsed, explain) {
            self.finish_write(overdue, node);
        }
        self.expire_reads(&|| explain(RequestError::TimedOut.into()));
        self.expire_releases();
    }

    /// Fails the releases whose deadline has passed, so that a loop without a quorum can end.
    fn expire_releases(&mut self) {
        while let Some(&(at, call)) = self.releases.front() {
            let is_unfinished = self.claims.contains(call) || self.leases.contains(call);
            if is_unfinished {
                if at > self.elapsed {
                    return;
                }
                self.fail(call, Error::timed_out());
                self.overdue_releases.insert(call);
            }
            self.releases.pop_front();
        }
    }

    /// Sends the keep-alives that are due, and schedules the retries.
    pub(in crate::core::node) fn tick(&mut self, node: &mut Node) {
        self.routes.sessions.tick(node, self.routes.now);
        self.runners.tick(node, &mut self.routes);
        self.take_reports();
        self.tick_claims();
        self.tick_leases();
        self.tick_reads();
        self.tick_watches(node);
    }

    /// Submits all requests that may be made now.
    pub(in crate::core::node) fn pump(&mut self, node: &mut Node) {
        // A watch must start before the writes that were called after it are sent.
        self.pump_watches(node);
        loop {
            self.start_claims(node);
            // The delete of a released lock must precede the later writes.
            self.runners.pump(node, &mut self.routes);
            self.take_reports();
            self.send_writes(node);
            if !self.take_steps(node) {
                return;
            }
        }
    }

    pub(in crate::core::node) fn take_events(&mut self) -> Vec<Event> {
        mem::take(&mut self.events)
    }

    pub(in crate::core::node) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns the earliest time at which a loss may have to be reported.
    pub(in crate::core::node) fn next_loss(&self) -> Duration {
        self.next_loss
    }

    /// Ends all calls, because the node has stopped.
    pub(in crate::core::node) fn end(&mut self, node: &Node, why: &str) {
        let closed = |submitted| Error::Closed { why: why.to_owned(), submitted };
        self.session = SessionState::None;
        self.expire_claims();
        self.expire_leases();
        self.runners.clear();
        self.end_claims(&closed(false));
        self.end_leases(&closed(false));
        self.end_watches(&closed(false));
        self.end_reads(&closed(false));
        while let Some(position) = self.writes.oldest() {
            let failed = self.writes.fail(position, |_, is_in_flight| closed(is_in_flight));
            self.finish_write(failed, node);
        }
    }

    fn release(&mut self, call: u64, node: &mut Node) {
        if self.request_claim_release(call) || self.request_lease_release(call) {
            self.queue_release(call);
            self.releases.push_back((self.elapsed.saturating_add(self.request_timeout), call));
        } else {
            self.release_watch(call, node);
        }
    }

    /// Returns the number of unfinished calls. One that waits in the call order may count twice.
    fn len(&self) -> usize {
        let lasting = self.claims.len() + self.leases.len() + self.watches.len();
        lasting + self.writes.len() + self.order.len()
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn id(&self, number: u64) -> CallId {
        CallId { boot_nonce: self.boot_nonce, number }
    }

    /// Returns the number of a call, unless it was made on another node.
    fn number_of(&self, call: CallId) -> Option<u64> {
        (call.boot_nonce == self.boot_nonce).then_some(call.number)
    }

    /// Queues the event that `event` makes for a call.
    fn emit(&mut self, call: u64, event: impl FnOnce(CallId) -> Event) {
        // The only event after a release is its result.
        if !self.overdue_releases.remove(&call) {
            self.events.push(event(self.id(call)));
        }
    }

    fn fail(&mut self, call: u64, error: Error) {
        self.emit(call, |call| Event::Failed { call, error });
    }

    /// Fails a call that should have lasted. Its caller may only ask whether it is held, and would
    /// never learn why not, so the cause is also logged.
    fn fail_lasting(&mut self, call: u64, what: &dyn std::fmt::Display, error: Error) {
        // The node has logged its own end.
        if !matches!(error, Error::Closed { .. }) {
            warn!(self.logger, "a call has failed, and is not repeated";
                "for" => %what, "why" => %error);
        }
        self.fail(call, error);
    }
}

/// Returns the numbers of the calls that meet `condition`, oldest first.
fn numbers<T>(calls: &ByNumber<T>, condition: impl Fn(&T) -> bool) -> Vec<u64> {
    let selected = calls.iter().filter(|(_, call)| condition(call));
    let mut numbers: Vec<u64> = selected.map(|(&number, _)| number).collect();
    collections::sort(&mut numbers);
    numbers
}
