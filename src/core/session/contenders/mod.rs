//! Runs the contenders for locks and elections.
//!
//! These are sans-IO state machines of `crate::core::recipes`. A [`Runner`] drives one [`Machine`]:
//! it feeds the machine responses and events, and performs the machine's actions on the endpoint.
//!
//! An input only marks its runner as dirty. [`Runners::pump`] then takes the runner's actions,
//! submits them to the endpoint, and queues a [`Report`] for the caller of the contender.
//!
//! A refusal by the endpoint is handled at the next tick, so that no runner spins.

mod claims;
mod contention;
mod joins;
mod machine;
mod queues;
mod refusals;
mod sweep;

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    mem,
    num::NonZeroU32,
};

use foldhash::fast::FixedState;
use slog::Logger;

pub(crate) use self::contention::{Report, Standing};
use self::{
    contention::{Contention, Reports},
    joins::{JoinStage, Joins},
    machine::Machine,
    queues::Queues,
    refusals::RefusedAction,
    sweep::Sweep,
};
use crate::{
    base::{
        collections::SlabSet,
        id::{SessionId, Zxid},
        op::{Event, Filter, Identities, List, OpError},
    },
    core::{
        recipes::{Action, Failure, Input, contender::Contender, queue::SharedQueue},
        request::{
            Caller, Consistency, Output, Read, ReadOp, ReadOutcome, RequestError, SessionEndpoint,
            SubmitError, WatchEnd, WatchId,
        },
        session::{
            Error,
            routes::{RequestKind, RunnerRoutes},
        },
    },
};

/// All runners of one endpoint, by their ids. A contender has the id that its caller has chosen.
#[derive(Debug, Default)]
pub(crate) struct Runners {
    running: HashMap<u64, Runner, FixedState>,
    /// The ids of the contenders and orphans of each session.
    by_session: SlabSet<(SessionId, u64)>,
    /// The limit on the contenders that are creating their znodes.
    joins: Joins,
    /// The contenders of each path, and their shared queue.
    queues: Queues,
    sweep: Sweep,
    /// The runners that have had an input, and that the next [`pump`](Self::pump) visits.
    dirty: BTreeSet<u64>,
    /// The contenders and orphans that have a request in flight.
    in_flight: HashSet<u64, FixedState>,
    /// The requests that wait for room in `in_flight`, oldest first.
    backlog: VecDeque<(u64, Action)>,
    /// The refusals to handle at the next tick.
    refusals: Vec<(u64, RefusedAction)>,
    /// The runners that become dirty at the next tick. They wait for a renewal of their session, or
    /// for the rate limit to allow a watch.
    due_at_tick: BTreeSet<u64>,
    /// The reports that the callers have yet to take.
    reports: Reports,
    /// The number of shared queues so far, from which their ids are derived.
    queue_count: u64,
    /// Whether the endpoint is the link of a remote client.
    is_remote: bool,
}

/// One state machine, with the watches that it has on the endpoint.
#[derive(Debug)]
struct Runner {
    id: u64,
    machine: Machine,
    /// Whether the endpoint is the link of a remote client.
    is_remote: bool,
    /// The progress of a contender towards its znode.
    join: JoinStage,
    watches: Vec<ArmedWatch>,
    /// The watches that the rate limit refused, each with its starting zxid.
    rate_limited: Vec<(Filter, Zxid)>,
    /// The failures of an orphan's actions that were refused permanently. The next sweep feeds them
    /// to the orphan, which then repeats those actions.
    at_next_sweep: Vec<Input>,
}

/// A watch or a tracked claim that the endpoint has accepted.
#[derive(Debug)]
struct ArmedWatch {
    id: WatchId,
    filter: Filter,
    /// The zxid after which the watch has started. If a remote member's rate limit refuses the
    /// watch later, it is requested from there again.
    from: Zxid,
    /// Whether this tracks the contender's own znode, and the endpoint has found that znode.
    is_present_claim: bool,
}

/// The state of a runner after it has handled all inputs.
enum RunnerStatus {
    Running,
    /// The contender is first in its queue, but its session's lease is in doubt. The lock is
    /// granted only after a renewal, because a new holder must find it held.
    AwaitsRenewal,
    /// The contender's calls have ended, but its znode remains.
    Orphaned,
    /// The runner has ended, and can be removed.
    Over,
}

impl Runners {
    /// Creates the runners of a node, or with `is_remote` those of a link.
    pub(crate) fn new(is_remote: bool) -> Self {
        Self { is_remote, ..Self::default() }
    }

    /// Starts a contender in `session`, which has `identities`. Ids must grow from call to call.
    pub(crate) fn contend(
        &mut self,
        id: u64,
        contender: Contender,
        session: SessionId,
        identities: Identities,
        logger: Logger,
    ) {
        // A contender that takes over an existing znode, such as a semaphore's permit, holds it
        // from the start, and so needs no position.
        let shares_queue =
            contender.held().is_none() && self.queues.add_contender(contender.path(), &identities);
        let contention = Contention {
            id,
            contender,
            session,
            identities,
            logger,
            standing: Standing::Waiting(None),
            was_granted: false,
            shares_queue,
            must_list_itself: false,
            skipped_sweeps: 0,
        };
        self.start(id, Machine::Contender(Box::new(contention)));
    }

    /// Makes a contender leave its queue. It [ends](Report::Ended) when its znode is deleted.
    pub(crate) fn release(&mut self, id: u64) {
        if let Some(contention) = self.running.get_mut(&id).and_then(Runner::contention) {
            contention.contender.leave();
            self.dirty.insert(id);
        }
    }

    /// Takes the oldest report, with the id of its contender.
    ///
    /// The caller must take all reports before it passes on a renewal of a session. A holder would
    /// otherwise see the extended lease while a removed claim still looks held.
    pub(crate) fn next_report(&mut self) -> Option<(u64, Report)> {
        self.reports.pop_front()
    }

    /// Returns whether a contender has left its queue, and is still deleting its znode.
    pub(crate) fn is_releasing(&self) -> bool {
        self.running.values().any(|runner| match &runner.machine {
            Machine::Contender(contention) => !contention.contender.contends(),
            _ => false,
        })
    }

    /// Ends the runner `id`, and cancels its watches.
    fn remove(
        &mut self,
        id: u64,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        self.take(id, endpoint, routes);
    }

    /// Feeds a runner the response to its request.
    pub(crate) fn answer(&mut self, id: u64, kind: RequestKind, output: Output) {
        // `Exists` is the sweep's check of a watched znode, so the state machine does not expect a
        // response.
        if let RequestKind::Exists(watch) = kind {
            self.watched_znode_read(id, watch, &output);
            return;
        }
        self.in_flight.remove(&id);
        // The member leaves most names out of a contender's listing. `count` is the number of
        // omitted contenders that are ahead (docs/design/service.md, "Long queues").
        if let Output::Read { result: Ok(ReadOutcome::Listed(page)), .. } = &output {
            if let Some(contention) = self.running.get_mut(&id).and_then(Runner::contention) {
                contention.contender.handle_omitted(page.count.unwrap_or(0));
            }
        }
        if let Some(input) = to_input(kind, output) {
            self.feed(id, input);
        }
    }

    /// Handles a request that a remote client's link has accepted, and its member has refused.
    pub(crate) fn refused(&mut self, id: u64, kind: RequestKind, error: SubmitError) {
        if let Some(refusal) = RefusedAction::of_request(kind, error) {
            self.refusals.push((id, refusal));
            self.in_flight.remove(&id);
        }
    }

    /// Feeds a runner a delivery of its watch, and returns the credit that it has cost. A delivery
    /// without events is a progress notification.
    pub(crate) fn events(
        &mut self,
        id: u64,
        watch: WatchId,
        events: Vec<Event>,
        endpoint: &mut dyn SessionEndpoint,
    ) {
        endpoint.credit(watch, u32::try_from(events.len().max(1)).unwrap_or(u32::MAX));
        for event in events {
            self.feed(id, Input::Event(event));
        }
    }

    /// Handles the end of a runner's watch.
    pub(crate) fn watch_ended(&mut self, id: u64, watch: WatchId, cause: WatchEnd) {
        let Some(runner) = self.running.get_mut(&id) else { return };
        let Some(ArmedWatch { filter, .. }) = runner.take_watch(watch) else { return };
        // A one-time watch that has fired has delivered its event. After any other end, the machine
        // may have missed events, and must read again.
        if cause != WatchEnd::Fired {
            self.feed(id, Input::WatchEnded(filter));
        }
    }

    /// Handles a watch that a remote client's link has accepted, and its member has refused.
    pub(crate) fn watch_refused(&mut self, id: u64, watch: WatchId, error: SubmitError) {
        let Some(runner) = self.running.get_mut(&id) else { return };
        let Some(ArmedWatch { filter, from, .. }) = runner.take_watch(watch) else { return };
        match runner.watch_refused(filter, from, error) {
            Some(refusal) => self.refusals.push((id, refusal)),
            // The rate limit has refused the watch, which is requested again at the next tick.
            None => {
                self.due_at_tick.insert(id);
            }
        }
    }

    /// Ends all contenders of a session that is no longer attached here, for the reason `error`.
    pub(crate) fn session_over(
        &mut self,
        session: SessionId,
        error: &Error,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        let keys = self.by_session.range((session, 0)..=(session, u64::MAX));
        let ids: Vec<u64> = keys.map(|&(_, id)| id).collect();
        for id in ids {
            if let Some(Machine::Contender(contention)) = self.take(id, endpoint, routes) {
                // A pending release counts as done: this client can no longer write in the session,
                // and the znode lasts at most as long as the session.
                contention.end(error.clone(), Ok(()), &mut self.reports);
            }
        }
    }

    /// Returns whether any runner has work for the next tick.
    pub(crate) fn waits_for_a_tick(&self) -> bool {
        !(self.refusals.is_empty() && self.due_at_tick.is_empty()) || self.queues.has_waiting()
    }

    /// Runs the periodic checks, and handles the refusals since the last tick.
    pub(crate) fn tick(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        self.sweep(endpoint, routes);
        self.dirty.append(&mut self.due_at_tick);
        // Contenders stop waiting for a shared queue that has not advanced since the last tick.
        self.bypass_lagging_queues();
        for (id, refusal) in mem::take(&mut self.refusals) {
            self.handle_refusal(id, refusal, endpoint, routes);
        }
    }

    /// Performs the actions of the runners. Returns whether any request was submitted.
    pub(crate) fn pump(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) -> bool {
        let mut requested_any = false;
        while let Some(id) = self.dirty.pop_first() {
            requested_any |= self.perform_actions(id, endpoint, routes);
            // If this runner is a shared queue, it now gives waiting contenders their positions.
            self.answer_from_queue(id);
            self.retry_rate_limited_watches(id, endpoint, routes);
            self.settle(id, endpoint, routes);
        }
        let sent_backlog = self.send_backlog(endpoint, routes);
        requested_any || sent_backlog
    }

    /// Performs or queues all pending actions of one runner. Returns whether any request was
    /// submitted.
    fn perform_actions(
        &mut self,
        id: u64,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) -> bool {
        let mut requested_any = false;
        while let Some(action) = self.running.get_mut(&id).and_then(Runner::action) {
            // A listing that the shared queue will answer is not sent.
            if self.query_shared_queue(id, &action) {
                continue;
            }
            let Some(runner) = self.running.get_mut(&id) else { break };

            // Requests in a session pass through the backlog, so that a burst of contenders cannot
            // use up the session's limit on requests in flight. The other actions only change
            // watches.
            let is_request = action.has_answer();
            if is_request && runner.machine.session().is_some() {
                self.backlog.push_back((id, action));
                continue;
            }

            match runner.perform(action, endpoint, routes, &mut self.reports) {
                Some(refusal) => self.refusals.push((id, refusal)),
                None => requested_any |= is_request,
            }
        }
        requested_any
    }

    /// Asks again for the watches of one runner that the rate limit has refused. Those that it
    /// refuses again wait for the next tick.
    fn retry_rate_limited_watches(
        &mut self,
        id: u64,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        let Some(runner) = self.running.get_mut(&id) else { return };
        for (filter, from) in mem::take(&mut runner.rate_limited) {
            let watch = Action::Watch { filter, from };
            if let Some(refusal) = runner.perform(watch, endpoint, routes, &mut self.reports) {
                self.refusals.push((id, refusal));
            }
        }
        if !runner.rate_limited.is_empty() {
            self.due_at_tick.insert(id);
        }
    }

    /// Reports the state of one runner, and removes the runner if it has ended.
    fn settle(
        &mut self,
        id: u64,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) {
        let Some(runner) = self.running.get_mut(&id) else { return };
        // Adds the runner to the periodic sweep or removes it, as its new state requires.
        self.sweep.update(id, &runner.machine);
        let status = runner.settle(routes, &mut self.reports);
        // The contender has got its znode or has given up, so another may now create one.
        if runner.join != JoinStage::Done && runner.machine.joining_in().is_none() {
            self.finish_join(id);
        }
        match status {
            RunnerStatus::Over => self.remove(id, endpoint, routes),
            // The znode blocks all later contenders, so each sweep tries to delete it again.
            RunnerStatus::Orphaned => {
                if let Some(Machine::Contender(contention)) = self.take(id, endpoint, routes) {
                    let Contention { contender, session, .. } = *contention;
                    self.start(id, Machine::Orphan(Box::new(contender), session));
                }
            }
            RunnerStatus::AwaitsRenewal => {
                self.due_at_tick.insert(id);
            }
            RunnerStatus::Running => {}
        }
    }

    /// Removes the runner `id` from the [`Joins`], and starts the contender that takes its place.
    fn finish_join(&mut self, id: u64) {
        let Some(runner) = self.running.get_mut(&id) else { return };
        if mem::replace(&mut runner.join, JoinStage::Done) == JoinStage::Done {
            return;
        }
        let session = runner.machine.session().expect("only contenders join");
        if let Some(next) = self.joins.leave(session, id) {
            let admitted = self.running.get_mut(&next).expect("an ended runner does not wait");
            admitted.join = JoinStage::Admitted;
            self.dirty.insert(next);
        }
    }

    /// Sends the requests of contenders, as far as there is room. Returns whether any was sent.
    fn send_backlog(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) -> bool {
        let in_flight_before = self.in_flight.len();
        while self.in_flight.len() < IN_FLIGHT_MAX {
            let Some((id, action)) = self.backlog.pop_front() else { break };
            let Some(runner) = self.running.get_mut(&id) else { continue };
            match runner.perform(action, endpoint, routes, &mut self.reports) {
                Some(refusal) => self.refusals.push((id, refusal)),
                None => {
                    self.in_flight.insert(id);
                }
            }
        }
        debug_assert!(self.in_flight.len() <= self.running.len(), "an ended runner holds a slot");
        debug_assert!(self.by_session.len() <= self.running.len(), "an ended runner has a session");
        self.in_flight.len() > in_flight_before
    }

    /// Forgets all runners without a report, because the endpoint has stopped.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.is_remote);
    }

    /// Adds a runner, whose first actions the next [`pump`](Self::pump) performs.
    fn start(&mut self, id: u64, machine: Machine) {
        if let Some(session) = machine.session() {
            self.by_session.insert((session, id));
        }
        let join = match machine.joining_in() {
            Some(session) => self.joins.enter(session, id),
            None => JoinStage::Done,
        };
        let runner = Runner {
            id,
            machine,
            is_remote: self.is_remote,
            join,
            watches: Vec::new(),
            rate_limited: Vec::new(),
            at_next_sweep: Vec::new(),
        };
        self.running.insert(id, runner);
        self.dirty.insert(id);
    }

    /// Removes a runner and cancels its watches. Returns its state machine.
    fn take(
        &mut self,
        id: u64,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) -> Option<Machine> {
        self.finish_join(id);
        let runner = self.running.remove(&id)?;
        self.in_flight.remove(&id);
        self.sweep.runners.remove(&id);
        runner.unwatch(endpoint, routes);
        if let Some(session) = runner.machine.session() {
            self.by_session.remove(&(session, id));
        }

        // A shared queue ends with its last contender.
        if let Machine::Contender(contention) = &runner.machine {
            if contention.shares_queue {
                if let Some(unused) = self.queues.remove_contender(contention.contender.path()) {
                    self.remove(unused, endpoint, routes);
                }
            }
        }
        Some(runner.machine)
    }

    /// Passes an input to a runner, unless that has ended.
    fn feed(&mut self, id: u64, input: Input) {
        let Some(runner) = self.running.get_mut(&id) else {
            return;
        };
        match &mut runner.machine {
            Machine::Contender(contention) => {
                // After a watch has ended, the contender needs a recent zxid from which to watch
                // again. The shared queue's zxid may have left the history already.
                contention.must_list_itself |= matches!(input, Input::WatchEnded(_));
                contention.contender.handle(input);
            }
            Machine::Queue(queue, _) => queue.handle(input),
            Machine::Orphan(contender, _) => contender.handle(input),
        }
        self.dirty.insert(id);
    }
}

impl Runner {
    /// Takes the next action of the machine. A contender has none while it waits for `Joins` to let
    /// it create its znode.
    fn action(&mut self) -> Option<Action> {
        if self.join == JoinStage::Waiting { None } else { self.machine.action() }
    }

    fn contention(&mut self) -> Option<&mut Contention> {
        match &mut self.machine {
            Machine::Contender(contention) => Some(contention),
            _ => None,
        }
    }

    fn queue(&self) -> Option<&SharedQueue> {
        match &self.machine {
            Machine::Queue(queue, _) => Some(queue),
            _ => None,
        }
    }

    /// Performs an action, and returns the refusal if there is one.
    fn perform(
        &mut self,
        action: Action,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
        reports: &mut Reports,
    ) -> Option<RefusedAction> {
        match action {
            Action::Submit(txn) => {
                let session = self.machine.session().expect("only contenders write");
                let error = routes.submit(self.id, session, txn, endpoint).err()?;
                RefusedAction::of_request(RequestKind::Submit, error)
            }
            Action::List { path, after, at_least } => {
                let mut list = List { after, ..List::of(path) };
                // A contender needs only its own name and its predecessor's from a long queue.
                // `seeking` returns its znode while it is looking for its position.
                let own_znode =
                    self.contention().and_then(|contention| contention.contender.seeking());
                if let Some(own_znode) = own_znode {
                    list = list.for_contender(own_znode.path.name());
                }
                self.read(ReadOp::List(list), at_least, RequestKind::List, endpoint, routes)
            }
            Action::Get { path, at_least } => {
                self.read(ReadOp::Get(path), at_least, RequestKind::Get, endpoint, routes)
            }
            Action::Watch { filter, from } => {
                // A contender's own znode is tracked as a claim instead (see `claims`).
                if let Some(claim) = self.own_claim(&filter, from) {
                    return self.track_claim(claim, endpoint, routes, reports);
                }
                match endpoint.watch(self.machine.watch(filter.clone(), from, self.is_remote)) {
                    Ok(id) => {
                        self.watches.push(ArmedWatch { id, filter, from, is_present_claim: false });
                        routes.expect_events(id, self.id);
                        None
                    }
                    Err(error) => self.watch_refused(filter, from, error),
                }
            }
            Action::Unwatch(filter) => {
                self.rate_limited.retain(|(refused, _)| *refused != filter);
                if let Some(index) = self.watches.iter().position(|watch| watch.filter == filter) {
                    routes.cancel_watch(self.watches.swap_remove(index).id, endpoint);
                }
                None
            }
        }
    }

    /// Submits a read that sees at least the zxid `at_least`, and returns the refusal if there is
    /// one.
    fn read(
        &self,
        op: ReadOp,
        at_least: Zxid,
        kind: RequestKind,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
    ) -> Option<RefusedAction> {
        let caller = match &self.machine {
            // On a member, a contender lists its queue outside its session. `at_least` already
            // covers its own create. In the session, the listing would also wait for the writes of
            // all other contenders, which costs a busy service one more commit for each lock. A
            // remote client keeps the session, whose share of the connection protects the listing
            // from a backlog of other reads.
            Machine::Contender(contention)
                if contention.contender.seeking().is_some() && !self.is_remote =>
            {
                Caller::Plain(contention.identities.clone())
            }
            machine => machine.caller(),
        };
        match endpoint.read(Read { caller, op, consistency: Consistency::AtLeast(at_least) }) {
            Ok(ticket) => {
                routes.expect_read(ticket, self.id, kind);
                None
            }
            Err(error) => RefusedAction::of_request(kind, error),
        }
    }

    fn unwatch(&self, endpoint: &mut dyn SessionEndpoint, routes: &mut dyn RunnerRoutes) {
        for watch in &self.watches {
            routes.cancel_watch(watch.id, endpoint);
        }
    }

    fn take_watch(&mut self, id: WatchId) -> Option<ArmedWatch> {
        let index = self.watches.iter().position(|watch| watch.id == id)?;
        Some(self.watches.swap_remove(index))
    }

    /// Returns the refusal of a watch, unless the watch is armed again at the next tick.
    fn watch_refused(
        &mut self,
        filter: Filter,
        from: Zxid,
        error: SubmitError,
    ) -> Option<RefusedAction> {
        // An ordinary refusal makes the machine read again before it watches. That read would use
        // up the next request that the rate limit allows, and the watch would be refused again.
        if matches!(error, SubmitError::RateLimited { .. }) {
            self.rate_limited.push((filter, from));
            return None;
        }
        Some(RefusedAction::of_watch(filter, error))
    }

    /// Reports the runner's state to its caller.
    fn settle(&mut self, routes: &dyn RunnerRoutes, reports: &mut Reports) -> RunnerStatus {
        let has_present_claim = self.has_present_claim();
        match &mut self.machine {
            Machine::Contender(contention) => contention.settle(has_present_claim, routes, reports),
            // The next contender that needs a position starts a new shared queue.
            Machine::Queue(queue, _) if queue.has_failed() => RunnerStatus::Over,
            Machine::Orphan(contender, _) if !contender.has_znode() => RunnerStatus::Over,
            Machine::Queue(..) | Machine::Orphan(..) => RunnerStatus::Running,
        }
    }
}

/// Converts a response to the input for the machine that made the request. Returns `None` for a
/// response that does not fit the request, which only a faulty member sends.
fn to_input(kind: RequestKind, output: Output) -> Option<Input> {
    Some(match (kind, output) {
        (_, Output::Reply { zxid, result, .. }) => Input::Replied {
            zxid,
            result: match result {
                // Only the reply to a membership change has no outcome.
                Ok(outcome) => Ok(outcome?),
                // `Failure::Unknown` makes the contender find out with a read whether the write was
                // applied. That read is in the same session, so it waits for the write.
                Err(error) if error.outcome_unknown() => Err(Failure::Unknown),
                Err(error) => Err(failure(error)),
            },
        },
        (RequestKind::List, Output::Read { zxid, result, .. }) => Input::Listed {
            zxid,
            result: match result {
                Ok(ReadOutcome::Listed(page)) => {
                    let names = page.children.into_iter().map(|child| child.name);
                    let has_more_pages = page.resume.is_some();
                    Ok((names.collect(), has_more_pages))
                }
                Ok(_) => return None,
                Err(error) => Err(failure(error)),
            },
        },
        (_, Output::Read { zxid, result, .. }) => Input::Read {
            zxid,
            result: match result {
                Ok(ReadOutcome::Node { data, stat }) => Ok(Some((data, stat))),
                Ok(_) | Err(RequestError::Op(OpError::NoNode { .. })) => Ok(None),
                Err(error) => Err(failure(error)),
            },
        },
        _ => return None,
    })
}

/// Converts the error of a request that has had no effect.
fn failure(error: RequestError) -> Failure {
    match error {
        RequestError::Op(error) => Failure::Op(error),
        _ => Failure::NotDone,
    }
}

/// The most requests that contenders have in flight. Under a session's default limits, a burst of
/// contenders thus leaves room for the application's writes and for closing the session.
const IN_FLIGHT_MAX: usize = 1024;
/// The number of events that the watch of a contender may deliver before it needs more credit. The
/// credit is returned with each delivery, so a small number is enough.
const WATCH_CREDIT: u32 = 16;
/// The ticks between two progress notifications for the watch of a remote contender, 30 s by
/// default. Each gives the watch a recent zxid from which to resume after a failover. They are
/// rarer than for the other watches of a remote client, because a contender whose watch cannot be
/// resumed only has to list its queue again.
const WAITER_PROGRESS_TICKS: Option<NonZeroU32> = NonZeroU32::new(600);
