//! The order in which a turn serves client handles.
//!
//! Handles reach their host through a mailbox of calls, the write queues of services, timers and
//! tasks. Three loops serve these, and [`HandleLoop::serve_handles`] gives all of them the same
//! order of steps. They differ within the steps:
//!
//! - A `Host` fails overdue requests in every turn. It takes a bounded number of calls, and none
//!   while its node is blocked or has ended. In that case, calls can time out while they are still
//!   queued.
//! - A `LinkLoop` fails overdue requests only when it ticks, and always takes all calls. It
//!   delivers the link's events both before it takes input and directly after it has sent writes.
//! - A `PlaceholderEndpoint` has nowhere to submit requests. It never takes input, so calls stay
//!   queued until they time out. It answers status requests before it fails overdue writes, whereas
//!   a blocked `Host` answers them afterwards.

use std::sync::Arc;

use crate::client::{Shared, state::writes::WriteQueue};

/// A loop that serves client handles. An implementation supplies the steps of a turn, and calls
/// [`serve_handles`](Self::serve_handles) to run them.
///
/// The steps that return `bool` return whether they have left work for another turn. The default
/// steps do nothing, which suits a loop that never takes input.
pub(super) trait HandleLoop {
    /// The time of a turn. Only a node needs the wall clock.
    type Time: Copy;

    /// Returns the state that the loop shares with its handles.
    fn shared(&self) -> &Shared;

    /// Returns whether the loop can submit calls and writes at this moment.
    fn takes_input(&self) -> bool;

    /// Runs the ticks that are due, and fails the requests that have timed out.
    fn advance(&mut self, now: Self::Time) -> bool;

    /// Takes the calls from the mailbox, and submits them. `has_writes` is whether
    /// [`submit_writes`](Self::submit_writes) will get any queue.
    fn submit_calls(&mut self, _has_writes: bool) -> bool {
        false
    }

    /// Submits the writes that `queues` have accepted.
    fn submit_writes(&mut self, _queues: Vec<Arc<dyn WriteQueue>>) -> bool {
        false
    }

    /// Delivers the available responses, and wakes the handles that wait for them.
    fn deliver_responses(&mut self, _now: Self::Time) -> bool {
        false
    }

    /// Runs the steps of one turn.
    fn serve_handles(&mut self, now: Self::Time) -> Served {
        let mut has_more = self.advance(now);

        if self.takes_input() {
            // Writes are accepted before the mailbox is emptied, and are sent after its calls. A
            // write could otherwise overtake an earlier call, such as the release of a lock.
            let queues = self.shared().writes.accept();
            let has_writes = !queues.is_empty();
            has_more |= self.submit_calls(has_writes);
            has_more |= self.submit_writes(queues);
            // A queue may have made calls, for example to open a session. `false` says that the
            // loop is not blocked, so that any call counts as work.
            has_more |= has_writes && self.shared().signal.has_work(false);
        }

        has_more |= self.deliver_responses(now);

        // Tasks run last, so that those woken by a response or a timer run in the same turn.
        let shared = self.shared();
        let fired_timers = shared.timers.fire();
        let ran_tasks = shared.tasks.run();
        // A task may have made calls, and a write queue may have asked for a turn (been *woken*)
        // since `accept`.
        has_more |= ran_tasks || (self.takes_input() && shared.writes.has_woken());
        Served { has_more, ran_timers_or_tasks: fired_timers || ran_tasks }
    }
}

/// The result of [`HandleLoop::serve_handles`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Served {
    /// Whether work remains for another turn.
    pub(super) has_more: bool,
    /// Whether a timer has fired or a task has run. Either may have completed a handle's future.
    pub(super) ran_timers_or_tasks: bool,
}
