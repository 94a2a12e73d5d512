//! Runs the recipes of handles: feeds them responses and events, and performs their actions.
//!
//! A recipe here is one of the sans-IO state machines of `crate::recipes`, such as the contender
//! for a lock. An input only marks its recipe as dirty. [`Recipes::pump`] then takes the recipe's
//! actions, submits them to the endpoint, and publishes the new state to the recipe's handles.
//!
//! A refusal by the endpoint is handled at the next tick, so that no recipe spins.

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
    sync::Arc,
    time::Duration,
};

use foldhash::fast::FixedState;

use self::{
    contention::Contention,
    joins::{JoinStage, Joins},
    machine::Machine,
    queues::Queues,
    refusals::Refusal,
    sweep::Sweep,
};
use crate::{
    client::{
        Error, NodeGone, Session, completion::Promise, ownership::Ownership, state::stream::Stream,
    },
    collections,
    dispatch::{
        ids::RecipeRequest,
        routes::{Routes, Waiter, Watching},
        sessions::session_over_error,
    },
    id::{SessionId, Zxid},
    op::{Event, Filter, Identities, List, OpError},
    recipes::{
        Action, Failure, Input, Leadership, Observer, contender::Contender, queue::SharedQueue,
    },
    request::{
        Caller, Consistency, Endpoint, Output, Read, ReadOp, ReadOutcome, Request, RequestError,
        SubmitError, WatchEnd, WatchId,
    },
};

/// All recipes of one host, by their ids.
#[derive(Debug, Default)]
pub(super) struct Recipes {
    running: HashMap<u64, Recipe, FixedState>,
    /// The ids of the contenders of each session.
    by_session: BTreeSet<(SessionId, u64)>,
    joins: Joins,
    queues: Queues,
    sweep: Sweep,
    /// The recipes that have had an input, and that the next [`pump`](Self::pump) visits.
    dirty: BTreeSet<u64>,
    /// The contenders and orphans that have a request in flight.
    in_flight: HashSet<u64, FixedState>,
    /// The requests that wait for room in `in_flight`, oldest first.
    backlog: VecDeque<(u64, Action)>,
    /// The refusals to handle at the next tick.
    deferred: Vec<(u64, Refusal)>,
    /// Recipes to run at the next tick: they wait for a renewal, or for the rate limit.
    suspended: BTreeSet<u64>,
    /// The start time and recipe id of each awaited release, oldest first.
    releasing: VecDeque<(Duration, u64)>,
}

/// One state machine, with the watches that it has on the endpoint.
#[derive(Debug)]
struct Recipe {
    id: u64,
    machine: Machine,
    join: JoinStage,
    watches: Vec<ArmedWatch>,
    /// The watches that the rate limit refused, each with its starting zxid.
    unarmed: Vec<(Filter, Zxid)>,
    /// The inputs that make an orphan repeat actions that were refused permanently.
    at_next_sweep: Vec<Input>,
}

/// A watch or a tracked claim that the endpoint has accepted.
#[derive(Debug)]
struct ArmedWatch {
    id: WatchId,
    filter: Filter,
    from: Zxid,
    /// Whether this tracks the contender's own znode, and the endpoint has found that znode.
    is_present_claim: bool,
}

/// The state of a recipe after it has handled all inputs.
enum RecipeStatus {
    Running,
    /// The contender is first in its queue, but the lock is not granted until the session is
    /// renewed.
    Suspended,
    /// The contender's handles are done with it, but its znode remains.
    Orphaned,
    /// The recipe has ended, and can be removed.
    Over,
}

impl Recipes {
    /// Starts a contender. One that has yet to join can get its position from a shared queue.
    pub(super) fn contend(
        &mut self,
        contender: Contender,
        session: Session,
        ownership: Arc<Ownership>,
        grant: Promise<()>,
    ) {
        let id = ownership.id;
        let shares_queue = contender.held().is_none()
            && self.queues.join(contender.path(), session.client().identities());
        let contention = Contention {
            contender,
            session,
            ownership,
            grant: Some(grant),
            released: Promise::default(),
            shares_queue,
            lists_next: false,
            skipped_sweeps: 0,
        };
        self.run(id, Machine::Contender(Box::new(contention)));
    }

    /// Starts observing an election.
    pub(super) fn observe(
        &mut self,
        id: u64,
        observer: Observer,
        identities: Identities,
        stream: Arc<Stream<Leadership>>,
    ) {
        self.run(id, Machine::Observer(Box::new(observer), identities, stream));
    }

    /// Removes a contender from its queue. `promise` is filled when its znode is deleted.
    pub(super) fn release(&mut self, id: u64, promise: Promise<()>, now: Duration) {
        let Some(contention) = self.running.get_mut(&id).and_then(Recipe::contention) else {
            // The contender and its znode are already gone.
            promise.fill(Ok(()));
            return;
        };
        contention.grant = None;
        if promise.has_completion() {
            debug_assert!(!contention.released.has_completion(), "a position is released once");
            contention.released = promise;
            self.releasing.push_back((now, id));
        }
        contention.contender.leave();
        self.dirty.insert(id);
    }

    /// Times out the releases that started before `cutoff`. The znodes are still deleted.
    pub(super) fn give_up(&mut self, cutoff: Duration) {
        while let Some(&(started, id)) = self.releasing.front() {
            if started >= cutoff {
                break;
            }
            self.releasing.pop_front();
            if let Some(contention) = self.running.get_mut(&id).and_then(Recipe::contention) {
                mem::take(&mut contention.released).fill(Err(Error::timed_out()));
            }
        }
    }

    /// Returns whether a release is in progress.
    pub(super) fn is_releasing(&self) -> bool {
        self.running.values().any(|recipe| match &recipe.machine {
            Machine::Contender(contention) => !contention.contender.contends(),
            _ => false,
        })
    }

    /// Ends the recipe `id`, and cancels its watches.
    pub(super) fn remove(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        self.take(id, endpoint, routes);
    }

    /// Feeds a recipe the response to its request.
    pub(super) fn answer(&mut self, id: u64, recipe_request: RecipeRequest, output: Output) {
        // This is the check of a sweep, which the state machine has not asked for.
        if let RecipeRequest::Exists(watch) = recipe_request {
            self.watched_znode_read(id, watch, &output);
            return;
        }
        self.in_flight.remove(&id);
        // The member leaves most names out of a contender's listing, and counts those that are
        // ahead (docs/design/service.md, "Long queues").
        if let Output::Read { result: Ok(ReadOutcome::Listed(page)), .. } = &output {
            if let Some(contention) = self.running.get_mut(&id).and_then(Recipe::contention) {
                contention.contender.handle_omitted(page.count.unwrap_or(0));
            }
        }
        if let Some(input) = to_input(recipe_request, output) {
            self.feed(id, input);
        }
    }

    /// Handles the late refusal of a request.
    pub(super) fn refused(&mut self, id: u64, recipe_request: RecipeRequest, error: SubmitError) {
        if let Some(refusal) = Refusal::of_request(recipe_request, error) {
            self.deferred.push((id, refusal));
            self.in_flight.remove(&id);
        }
    }

    /// Feeds a transaction's events.
    pub(super) fn events(&mut self, id: u64, events: Vec<Event>) {
        for event in events {
            self.feed(id, Input::Event(event));
        }
    }

    /// Handles the end of a recipe's watch.
    pub(super) fn watch_ended(&mut self, id: u64, watch: WatchId, cause: WatchEnd) {
        let Some(recipe) = self.running.get_mut(&id) else { return };
        let Some(ArmedWatch { filter, .. }) = recipe.take_watch(watch) else { return };
        // A watch that has fired has missed nothing.
        if cause != WatchEnd::Fired {
            self.feed(id, Input::WatchEnded(filter));
        }
    }

    /// Handles the late refusal of a recipe's watch.
    pub(super) fn watch_refused(&mut self, id: u64, watch: WatchId, error: SubmitError) {
        let Some(recipe) = self.running.get_mut(&id) else { return };
        let Some(ArmedWatch { filter, from, .. }) = recipe.take_watch(watch) else { return };
        match recipe.watch_refused(filter, from, error) {
            Some(refusal) => self.deferred.push((id, refusal)),
            None => {
                self.suspended.insert(id);
            }
        }
    }

    /// Ends all contenders of a session that is no longer attached here.
    pub(super) fn session_over(
        &mut self,
        session: SessionId,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        let keys = self.by_session.range((session, 0)..=(session, u64::MAX));
        let ids: Vec<u64> = keys.map(|&(_, id)| id).collect();
        for id in ids {
            if let Some(Machine::Contender(contention)) = self.take(id, endpoint, routes) {
                let error = session_over_error(contention.session.cell());
                // A pending release counts as done: this host can no longer write in the session,
                // and the znode lasts at most as long as the session.
                contention.end(&error, Ok(()));
            }
        }
    }

    /// Returns whether any recipe has work for the next tick.
    pub(super) fn waits_for_a_tick(&self) -> bool {
        !(self.deferred.is_empty() && self.suspended.is_empty()) || self.queues.has_waiting()
    }

    /// Runs the periodic checks, and handles the deferred refusals.
    pub(super) fn tick(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        self.sweep(endpoint, routes);
        self.dirty.append(&mut self.suspended);
        self.bypass_stalled_queues();
        for (id, refusal) in mem::take(&mut self.deferred) {
            self.handle_refusal(id, refusal, endpoint, routes);
        }
    }

    /// Performs the actions of the recipes. Returns whether any request was submitted.
    pub(super) fn pump(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) -> bool {
        let mut requested_any = false;
        while let Some(id) = self.dirty.pop_first() {
            requested_any |= self.perform_actions(id, endpoint, routes);
            self.answer_from_queue(id);
            self.retry_unarmed_watches(id, endpoint, routes);
            self.settle(id, endpoint, routes);
        }
        let sent_backlog = self.send_backlog(endpoint, routes);
        requested_any || sent_backlog
    }

    /// Performs or queues all pending actions of one recipe. Returns whether any request was
    /// submitted.
    fn perform_actions(
        &mut self,
        id: u64,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) -> bool {
        let mut requested_any = false;
        while let Some(action) = self.running.get_mut(&id).and_then(Recipe::action) {
            if self.query_shared_queue(id, &action) {
                continue;
            }
            let Some(recipe) = self.running.get_mut(&id) else { break };

            // Requests in a session pass through the backlog, so that a burst of contenders cannot
            // fill the session's window.
            let has_answer = action.has_answer();
            if has_answer && recipe.machine.session().is_some() {
                self.backlog.push_back((id, action));
                continue;
            }

            match recipe.perform(action, endpoint, routes) {
                Some(refusal) => self.deferred.push((id, refusal)),
                None => requested_any |= has_answer,
            }
        }
        requested_any
    }

    /// Asks again for the watches of one recipe that the rate limit has refused. Those that it
    /// refuses again wait for the next tick.
    fn retry_unarmed_watches(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let Some(recipe) = self.running.get_mut(&id) else { return };
        for (filter, from) in mem::take(&mut recipe.unarmed) {
            if let Some(refusal) = recipe.perform(Action::Watch { filter, from }, endpoint, routes)
            {
                self.deferred.push((id, refusal));
            }
        }
        if !recipe.unarmed.is_empty() {
            self.suspended.insert(id);
        }
    }

    /// Publishes the state of one recipe to its handles, and removes the recipe if it has ended.
    fn settle(&mut self, id: u64, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        let Some(recipe) = self.running.get_mut(&id) else { return };
        self.sweep.update(id, &recipe.machine);
        let status = recipe.settle();
        if recipe.join != JoinStage::Done && recipe.machine.joining_in().is_none() {
            self.finish_join(id);
        }
        match status {
            RecipeStatus::Over => self.remove(id, endpoint, routes),
            // The znode blocks all later contenders, so each sweep tries to delete it again.
            RecipeStatus::Orphaned => {
                if let Some(Machine::Contender(contention)) = self.take(id, endpoint, routes) {
                    let Contention { contender, session, .. } = *contention;
                    self.run(id, Machine::Orphan(Box::new(contender), session.id()));
                }
            }
            RecipeStatus::Suspended => {
                self.suspended.insert(id);
            }
            RecipeStatus::Running => {}
        }
    }

    /// Removes the recipe `id` from the [`Joins`], and starts the contender that takes its place.
    fn finish_join(&mut self, id: u64) {
        let Some(recipe) = self.running.get_mut(&id) else { return };
        if mem::replace(&mut recipe.join, JoinStage::Done) == JoinStage::Done {
            return;
        }
        let session = recipe.machine.session().expect("only contenders join");
        if let Some(next) = self.joins.leave(session, id) {
            let admitted = self.running.get_mut(&next).expect("an ended recipe does not wait");
            admitted.join = JoinStage::Admitted;
            self.dirty.insert(next);
        }
    }

    /// Sends the requests of contenders, as far as there is room. Returns whether any was sent.
    fn send_backlog(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) -> bool {
        let before = self.in_flight.len();
        while self.in_flight.len() < IN_FLIGHT_MAX {
            let Some((id, action)) = self.backlog.pop_front() else { break };
            let Some(recipe) = self.running.get_mut(&id) else { continue };
            match recipe.perform(action, endpoint, routes) {
                Some(refusal) => self.deferred.push((id, refusal)),
                None => {
                    self.in_flight.insert(id);
                }
            }
        }
        debug_assert!(self.in_flight.len() <= self.running.len(), "an ended recipe holds a slot");
        debug_assert!(self.by_session.len() <= self.running.len(), "an ended recipe has a session");
        self.in_flight.len() > before
    }

    /// Fails all recipes, because the endpoint has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        self.deferred.clear();
        self.dirty.clear();
        self.in_flight.clear();
        self.backlog.clear();
        self.by_session.clear();
        self.sweep.recipes.clear();
        self.joins = Joins::default();
        self.queues = Queues::default();

        // Callers are woken in the order of their calls, and not in that of the hash map.
        let mut recipes: Vec<_> = mem::take(&mut self.running).into_values().collect();
        collections::sort_by_key(&mut recipes, |recipe| recipe.id);
        for recipe in recipes {
            let error = gone.error(true);
            match recipe.machine {
                Machine::Observer(_, _, stream) => stream.end(error),
                Machine::Queue(..) | Machine::Orphan(..) => {}
                Machine::Contender(contention) => {
                    contention.end(&error, Err(error.clone()));
                }
            }
        }
    }

    /// Adds a recipe, whose first actions the next [`pump`](Self::pump) performs.
    fn run(&mut self, id: u64, machine: Machine) {
        if let Some(session) = machine.session() {
            self.by_session.insert((session, id));
        }
        let join = match machine.joining_in() {
            Some(session) => self.joins.enter(session, id),
            None => JoinStage::Done,
        };
        let recipe = Recipe {
            id,
            machine,
            join,
            watches: Vec::new(),
            unarmed: Vec::new(),
            at_next_sweep: Vec::new(),
        };
        self.running.insert(id, recipe);
        self.dirty.insert(id);
    }

    /// Removes a recipe and cancels its watches. Returns its state machine.
    fn take(
        &mut self,
        id: u64,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) -> Option<Machine> {
        self.finish_join(id);
        let recipe = self.running.remove(&id)?;
        self.in_flight.remove(&id);
        self.sweep.recipes.remove(&id);
        recipe.unwatch(endpoint, routes);
        if let Some(session) = recipe.machine.session() {
            self.by_session.remove(&(session, id));
        }

        // A shared queue ends with its last contender.
        if let Machine::Contender(contention) = &recipe.machine {
            if contention.shares_queue {
                if let Some(unused) = self.queues.leave(contention.contender.path()) {
                    self.remove(unused, endpoint, routes);
                }
            }
        }
        Some(recipe.machine)
    }

    /// Passes an input to a recipe, unless that has ended.
    fn feed(&mut self, id: u64, input: Input) {
        let Some(recipe) = self.running.get_mut(&id) else {
            return;
        };
        match &mut recipe.machine {
            Machine::Contender(contention) => {
                // The shared queue's zxid may be too old to watch from.
                contention.lists_next |= matches!(input, Input::WatchEnded(_));
                contention.contender.handle(input);
            }
            Machine::Queue(queue, _) => queue.handle(input),
            Machine::Orphan(contender, _) => contender.handle(input),
            Machine::Observer(observer, _, stream) => {
                if let Some(leadership) = observer.handle(input) {
                    stream.replace(leadership);
                }
            }
        }
        self.dirty.insert(id);
    }
}

impl Recipe {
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
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) -> Option<Refusal> {
        match action {
            Action::Submit(txn) => {
                let session = self.machine.session().expect("only contenders write");
                let submitted = routes
                    .sessions
                    .submit(endpoint, session, |seq| Request::SessionTxn { seq, txn });
                match submitted {
                    Ok((ticket, write)) => {
                        let waiter = Waiter::Recipe(self.id, RecipeRequest::Submit);
                        routes.expect(ticket, Some(write), waiter);
                        None
                    }
                    Err(error) => Refusal::of_request(RecipeRequest::Submit, error),
                }
            }
            Action::List { path, after, at_least } => {
                let mut list = List { after, ..List::of(path) };
                // A contender needs only its own name and its predecessor's from a long queue.
                let own = self.contention().and_then(|contention| contention.contender.seeking());
                if let Some(own) = own {
                    list = list.for_contender(own.path.name());
                }
                self.read(ReadOp::List(list), at_least, RecipeRequest::List, endpoint, routes)
            }
            Action::Get { path, at_least } => {
                self.read(ReadOp::Get(path), at_least, RecipeRequest::Get, endpoint, routes)
            }
            Action::Watch { filter, from } => {
                if let Some(claim) = self.claim_of(&filter, from) {
                    return self.track_claim(claim, endpoint, routes);
                }
                match endpoint.watch(self.machine.watch(filter.clone(), from)) {
                    Ok(id) => {
                        self.watches.push(ArmedWatch { id, filter, from, is_present_claim: false });
                        routes.watch(id, Watching::Recipe(self.id));
                        None
                    }
                    Err(error) => self.watch_refused(filter, from, error),
                }
            }
            Action::Unwatch(filter) => {
                self.unarmed.retain(|(unarmed, _)| *unarmed != filter);
                if let Some(index) = self.watches.iter().position(|watch| watch.filter == filter) {
                    routes.unwatch(self.watches.swap_remove(index).id, endpoint);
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
        recipe_request: RecipeRequest,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) -> Option<Refusal> {
        let caller = match &self.machine {
            // `at_least` covers this contender's create. In the session, the listing would also
            // wait for the writes of all other contenders, which costs a busy service one more
            // commit for each lock. A remote client keeps the session, whose share of the
            // connection protects the listing from a backlog of other reads.
            Machine::Contender(own)
                if own.contender.seeking().is_some() && !own.session.client().is_remote() =>
            {
                Caller::Plain(own.session.client().identities().clone())
            }
            machine => machine.caller(),
        };
        match endpoint.read(Read { caller, op, consistency: Consistency::AtLeast(at_least) }) {
            Ok(ticket) => {
                routes.expect(ticket, None, Waiter::Recipe(self.id, recipe_request));
                None
            }
            Err(error) => Refusal::of_request(recipe_request, error),
        }
    }

    fn unwatch(&self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        for watch in &self.watches {
            routes.unwatch(watch.id, endpoint);
        }
    }

    fn take_watch(&mut self, id: WatchId) -> Option<ArmedWatch> {
        let at = self.watches.iter().position(|watch| watch.id == id)?;
        Some(self.watches.swap_remove(at))
    }

    /// Returns the refusal of a watch, unless the watch is armed again at the next tick.
    fn watch_refused(&mut self, filter: Filter, from: Zxid, error: SubmitError) -> Option<Refusal> {
        // A recipe whose watch has ended reads again first. That read would use up the next request
        // that the rate limit allows, and the watch would be refused again.
        if matches!(error, SubmitError::RateLimited { .. }) {
            self.unarmed.push((filter, from));
            return None;
        }
        Some(Refusal::of_watch(filter, error))
    }

    /// Publishes the recipe's state to its handle.
    fn settle(&mut self) -> RecipeStatus {
        let has_present_claim = self.has_present_claim();
        match &mut self.machine {
            Machine::Contender(contention) => contention.settle(has_present_claim),
            Machine::Queue(queue, _) if queue.has_failed() => RecipeStatus::Over,
            Machine::Orphan(contender, _) if !contender.has_znode() => RecipeStatus::Over,
            Machine::Queue(..) | Machine::Orphan(..) => RecipeStatus::Running,
            Machine::Observer(observer, _, stream) => match observer.failure() {
                None => RecipeStatus::Running,
                Some(error) => {
                    stream.end(RequestError::Op(error.clone()).into());
                    RecipeStatus::Over
                }
            },
        }
    }
}

/// Converts a response to the input for the recipe that made the request.
fn to_input(recipe_request: RecipeRequest, output: Output) -> Option<Input> {
    Some(match (recipe_request, output) {
        (_, Output::Reply { zxid, result, .. }) => Input::Replied {
            zxid,
            result: match result {
                Ok(outcome) => Ok(outcome?),
                // The recipe's next read is in the same session, so it waits for the write.
                Err(error) if error.outcome_unknown() => Err(Failure::Unknown),
                Err(error) => Err(error.into()),
            },
        },
        (RecipeRequest::List, Output::Read { zxid, result, .. }) => Input::Listed {
            zxid,
            result: match result {
                Ok(ReadOutcome::Listed(page)) => {
                    let names = page.children.into_iter().map(|child| child.name);
                    Ok((names.collect(), page.resume.is_some()))
                }
                Ok(_) => return None,
                Err(error) => Err(error.into()),
            },
        },
        (_, Output::Read { zxid, result, .. }) => Input::Read {
            zxid,
            result: match result {
                Ok(ReadOutcome::Node { data, stat }) => Ok(Some((data, stat))),
                Ok(_) | Err(RequestError::Op(OpError::NoNode { .. })) => Ok(None),
                Err(error) => Err(error.into()),
            },
        },
        _ => return None,
    })
}

/// The most requests that contenders have in flight. A burst of them must leave room in a session's
/// default limits for its writes and for closing it.
const IN_FLIGHT_MAX: usize = 1024;
/// The credit of a recipe's watch.
const CREDIT: u32 = 16;
/// The ticks between two progress notifications of a remote waiter. It needs fewer than a link asks
/// for, because it only has to list the queue again if its watch cannot be resumed.
const WAITER_PROGRESS_TICKS: Option<NonZeroU32> = NonZeroU32::new(600);
