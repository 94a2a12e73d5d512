//! Random calls of the recipes, and their checks (docs/design/testing.md, "The recipe workload").
//!
//! # Checks
//!
//! - `recipe holders`: Permits, readers and writers, leaders, scheduled runs and partition owners
//!   stay within their capacity, counting each job until its deadline. Tokens grow.
//! - `recipe updates`: Each addition to a counter is applied at most once, after all that were
//!   acknowledged before it.
//! - `recipe uniqueness`: No id, counter value, creation, requested run or at-most-once run occurs
//!   twice.
//! - `recipe schedules`: An at-least-once run starts only after all earlier due times were run to
//!   their end, unless they were given up, or the schedule began on a wrong clock and skips the
//!   times before the start of the simulation.
//! - `recipe barriers`: A barrier opens no more often than its arrivals allow.
//! - `recipe leader`: A leader finds its own value when it follows the election.
//! - `recipe transactions`: Transactions are serializable, and each run sees one state
//!   (`transactions.rs`).
//! - `recipe handover`: At the grant of a lock, a follower has the writes of the previous holder,
//!   or reports an error.
//! - `recipe names`: A transaction that requires a named registration sees its data.
//! - `recipe partitions`, `recipe results`: A call ends only with its documented results.
//! - `answers`: At the end, every wait for a lock has a result, and the partitions are all owned
//!   and balanced.
//!
//! Half of the calls have a failure policy, and jobs fail, panic and time out on purpose. Some runs
//! with fast links and disks have the short TTLs of a fast takeover. An operator evicts jobs,
//! drains processes and requests runs of schedules.

mod calls;
mod model;
mod operator;
mod transactions;

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use parking_lot::Mutex;

use self::calls::Call;
pub(super) use self::model::Model;
use super::{
    Options,
    tasks::{Schedule, Tasks},
};
use crate::{
    base::id::NodeId,
    client::Error,
    service::{Ids, Service},
    sim::{Instance, Rng},
};

/// One kind of call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Recipe {
    Semaphore,
    ReadWrite,
    Leader,
    Barrier,
    Counter,
    Ids,
    Create,
    Schedule,
    Partitions,
    /// An eviction, a drain or a request for a run.
    Operator,
    Transaction,
    Handover,
    Name,
}

/// The recipes that a run uses, with one bit for each `Recipe`.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Recipes(u64);

impl Recipes {
    #[cfg(test)]
    pub(in crate::sim) const ALL: Self = Self(u64::MAX);

    /// Includes each recipe with a probability of one half.
    pub(in crate::sim) fn random(rng: &mut Rng) -> Self {
        Self(rng.next())
    }

    fn contains(self, recipe: Recipe) -> bool {
        self.0 >> recipe as u32 & 1 == 1
    }
}

/// The recipe calls of one process.
pub(super) struct RecipeUser {
    node: NodeId,
    options: Options,
    model: Arc<Mutex<Model>>,
    rng: Rng,
    user: User,
    next_action: Duration,
    tasks: Tasks<Recipe>,
    /// The call of `partitions` that starts when the workload stops, and stays. With it, the final
    /// shares can be checked.
    last_membership: Tasks<Recipe>,
}

/// A service, with the state that lasts as long as it does.
#[derive(Clone)]
struct User {
    service: Service,
    ids: Ids,
    /// Whether the workload has closed the service, after which its calls may fail.
    is_closed: Arc<Mutex<bool>>,
}

impl RecipeUser {
    pub(super) fn new(at: &mut Instance<'_>, options: Options, model: Arc<Mutex<Model>>) -> Self {
        let mut rng = Rng::new(at.rng.next());
        let service = options.service(at.client, &mut rng);
        // The operator's drains address the process by this name.
        service.set_name(at.node.to_string()).expect("a number is a valid name");
        Self {
            node: at.node,
            options,
            model,
            user: User::new(service),
            rng,
            next_action: Duration::ZERO,
            tasks: Tasks::default(),
            last_membership: Tasks::default(),
        }
    }

    pub(super) fn poll(&mut self, is_stopping: bool) {
        let now = self.user.service.now();
        self.tasks.run(now, is_stopping);
        self.last_membership.run(now, is_stopping);
        if is_stopping {
            self.tasks.retain(|recipe| !recipe.may_never_return());
            if self.options.recipes.contains(Recipe::Partitions) && self.last_membership.len() == 0
            {
                let call = self.call(Recipe::Partitions);
                self.last_membership.spawn(Recipe::Partitions, Schedule::default(), call);
            }
        } else if now >= self.next_action {
            self.act(now);
            self.next_action = now + self.rng.exponential(self.options.pace);
        }
    }

    /// Describes a call without a result, or partitions that are not at rest.
    pub(super) fn unsettled(&self) -> Option<String> {
        if let Some(recipe) = self.tasks.calls().next() {
            return Some(format!("a call of {recipe:?} on member {} has no result", self.node));
        }
        let has_partitions = self.options.recipes.contains(Recipe::Partitions);
        has_partitions.then(|| self.model.lock().unbalanced(self.node)).flatten()
    }

    /// Starts a call of a random recipe, or rarely closes the service and starts another.
    fn act(&mut self, now: Duration) {
        if self.rng.chance(15_000) {
            *self.user.is_closed.lock() = true;
            drop(self.user.service.close());
            self.user = User::new(self.options.service(self.user.service.client(), &mut self.rng));
            return;
        }
        let recipe = self.rng.pick(&WEIGHTED).expect("not empty");
        let running = self.tasks.calls().filter(|call| *call == recipe).count();
        if !self.options.recipes.contains(recipe) || running >= recipe.calls_max() {
            return;
        }
        // Three calls in ten are cancelled early. Of the others, those that may never return are
        // cancelled within 12 s.
        let longest = match self.rng.below(10) {
            0 => Some(Duration::from_millis(10)),
            1 | 2 => Some(Duration::from_millis(300)),
            _ => recipe.may_never_return().then_some(Duration::from_secs(12)),
        };
        let cancel_at = longest.map(|longest| now + self.rng.between(Duration::ZERO, longest));
        let call = self.call(recipe);
        self.tasks.spawn(recipe, Schedule { cancel_at, ..Schedule::default() }, call);
    }

    /// Returns a future that makes one call, and checks that its error is one that it may have.
    fn call(&mut self, recipe: Recipe) -> impl Future<Output = ()> + use<> {
        let call = Call {
            node: self.node,
            service: self.user.service.clone(),
            ids: self.user.ids.clone(),
            model: Arc::clone(&self.model),
            rng: Arc::new(Mutex::new(Rng::new(self.rng.next()))),
            blocked_until: Arc::default(),
            timed_out: Arc::default(),
        };
        let is_reliable = self.options.is_reliable;
        let is_closed = Arc::clone(&self.user.is_closed);
        async move {
            let mut run = pin!(call.clone().run(recipe));
            // While a job blocks its thread, its call is not polled.
            let result = poll_fn(|cx| {
                if call.service.now() >= *call.blocked_until.lock() {
                    return run.as_mut().poll(cx);
                }
                cx.waker().wake_by_ref();
                Poll::Pending
            });
            let Err(error) = result.await else { return };
            let is_allowed = match &error {
                Error::ServiceClosed | Error::LockLost if *is_closed.lock() => true,
                // After an operator has tried an eviction, any call may lose its lock.
                Error::LockLost if call.model.lock().has_evicted => true,
                // A schedule conflicts with the time that it has stored in its znode `last` if a
                // fault has made the wall clock jump.
                Error::Conflict { path, .. } => !is_reliable && path.name() == "last",
                error => !is_reliable && error.is_transient(),
            };
            if !is_allowed {
                call.model.lock().fail("recipe results", format!("{recipe:?} returned {error:?}"));
            }
        }
    }
}

impl User {
    /// The ids come in blocks of two, so that new blocks are reserved often.
    fn new(service: Service) -> Self {
        Self { ids: service.ids("/recipes/ids", 2), service, is_closed: Arc::default() }
    }
}

impl Recipe {
    /// Returns whether a call may have no end, so that the workload must cancel it.
    fn may_never_return(self) -> bool {
        matches!(self, Self::Barrier | Self::Schedule | Self::Partitions | Self::Operator)
    }

    /// Returns the number of calls that a process may have at a time.
    fn calls_max(self) -> usize {
        if matches!(self, Self::Partitions | Self::Leader) { 1 } else { 2 }
    }
}

/// The recipes to draw from. Those that are listed twice are twice as likely.
const WEIGHTED: [Recipe; 18] = [
    Recipe::Semaphore,
    Recipe::Semaphore,
    Recipe::ReadWrite,
    Recipe::ReadWrite,
    Recipe::Leader,
    Recipe::Barrier,
    Recipe::Counter,
    Recipe::Counter,
    Recipe::Ids,
    Recipe::Create,
    Recipe::Schedule,
    Recipe::Partitions,
    Recipe::Operator,
    Recipe::Transaction,
    Recipe::Transaction,
    Recipe::Transaction,
    Recipe::Handover,
    Recipe::Name,
];
