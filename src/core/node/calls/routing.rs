//! Takes the outputs that belong to calls out of a node's batch. The others are for the
//! application's own requests.

use super::{Calls, own_session::Deadline};
use crate::core::{
    node::Node,
    request::{ClaimStatus, Output, Ticket},
    session::{
        Error,
        routes::{Owners, RequestKind},
        written::written,
    },
};

#[derive(Default)]
pub(super) struct CallOwners;

pub(super) enum Waiter {
    /// The request that opens the session.
    Session,
    /// The write at this position.
    Write(u64),
    Read(u64),
    Runner(u64, RequestKind),
}

#[derive(Clone, Copy)]
pub(super) enum WatchOwner {
    Call(u64),
    Runner(u64),
}

impl Owners for CallOwners {
    type Session = Deadline;
    type Waiter = Waiter;
    type Watch = WatchOwner;

    fn runner_waiter(id: u64, kind: RequestKind) -> Waiter {
        Waiter::Runner(id, kind)
    }

    fn runner_watch(id: u64) -> WatchOwner {
        WatchOwner::Runner(id)
    }
}

impl Calls {
    /// Handles the removals of claims, and then the outputs that belong to calls. Returns whether
    /// the calls may have work that no output has announced.
    pub(in crate::core::node) fn route(
        &mut self,
        outputs: &mut Vec<Output>,
        node: &mut Node,
    ) -> bool {
        // This is a safety rule: a renewal must not extend a claim that was removed before it.
        let updates = node.claims.take_updates(|watch| self.routes.watch_owner(watch).is_some());
        for &(watch, status) in &updates {
            if let Some(WatchOwner::Runner(id)) = self.routes.take_watch_owner(watch) {
                debug_assert_ne!(status, ClaimStatus::Present, "a node reports only the end");
                self.runners.claim_updated(id, watch, status);
            }
        }
        self.take_reports();

        for output in std::mem::take(outputs) {
            if self.owns(&output) {
                self.deliver(output, node);
            } else {
                outputs.push(output);
            }
        }
        let has_restarted = self.restart_outdated_watches(node);
        has_restarted || !updates.is_empty()
    }

    /// Returns whether a request was made for a call.
    pub(in crate::core::node) fn has_requested(&self, ticket: Ticket) -> bool {
        self.routes.waiter(ticket).is_some()
    }

    fn owns(&self, output: &Output) -> bool {
        match *output {
            Output::Reply { ticket, .. }
            | Output::Read { ticket, .. }
            | Output::Session { ticket, .. } => self.has_requested(ticket),
            Output::Renewed { session, .. }
            | Output::LeaseRenewed { session, .. }
            | Output::LeaseEnded { session, .. }
            | Output::Detached { session, .. } => self.open_session() == Some(session),
            Output::Events { watch, .. }
            | Output::Progress { watch, .. }
            | Output::WatchEnded { watch, .. } => self.routes.watch_owner(watch).is_some(),
        }
    }

    fn deliver(&mut self, output: Output, node: &mut Node) {
        match output {
            Output::Reply { ticket, .. }
            | Output::Read { ticket, .. }
            | Output::Session { ticket, .. } => self.answer(ticket, output, node),
            Output::Renewed { session, until, .. } => self.session_renewed(session, until, node),
            Output::LeaseRenewed { session, lease, until, .. } => {
                self.lease_renewed(session, lease, until);
            }
            Output::LeaseEnded { session, lease, .. } => self.lease_ended(session, lease),
            Output::Detached { session, cause, .. } => self.session_ended(session, cause, node),
            Output::Events { watch, zxid, events } => match self.routes.watch_owner(watch) {
                Some(&WatchOwner::Runner(id)) => self.runners.events(id, watch, events, node),
                Some(&WatchOwner::Call(call)) => {
                    self.watch_changed(call, watch, zxid, events, node)
                }
                None => {}
            },
            // None of these watches asks for progress.
            Output::Progress { .. } => {}
            Output::WatchEnded { watch, cause } => match self.routes.take_watch_owner(watch) {
                Some(WatchOwner::Runner(id)) => self.runners.watch_ended(id, watch, cause),
                Some(WatchOwner::Call(call)) => self.watch_ended(call),
                None => {}
            },
        }
    }

    fn answer(&mut self, ticket: Ticket, output: Output, node: &mut Node) {
        let Some((waiter, _)) = self.routes.take_answered(ticket, &output) else { return };
        match (waiter, output) {
            (Waiter::Session, Output::Session { result, .. }) => {
                self.session_opened(result.map_err(Error::from), node);
            }
            // A request that has waited in vain for the cluster's rules gets a plain reply.
            (Waiter::Session, Output::Reply { result: Err(error), .. }) => {
                self.session_opened(Err(error.into()), node);
            }
            (Waiter::Read(call), Output::Read { result, .. }) => {
                self.read_answered(call, result.map_err(Error::from));
            }
            (Waiter::Write(position), output) => {
                self.write_answered(position, written(Ok(output)), node);
            }
            (Waiter::Runner(id, kind), output) => self.runners.answer(id, kind, output),
            (Waiter::Session | Waiter::Read(_), output) => {
                debug_assert!(false, "{output:?} does not fit its request");
            }
        }
    }
}
