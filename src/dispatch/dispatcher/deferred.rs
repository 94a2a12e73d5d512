//! Results that a node usually returns at once, but that a remote client receives later.

use crate::{
    client::{Error, completion::Failure},
    dispatch::{
        Dispatcher,
        routes::{Routed, Waiter, Watching},
    },
    id::{Lineage, Zxid},
    namespace::View,
    remote::ZnodeEntry,
    request::{Endpoint, SubmitError, Ticket, WatchId},
};

impl Dispatcher {
    /// Fails a write that was not sent because an earlier write of its session was refused.
    pub(crate) fn withheld(&mut self, ticket: Ticket) {
        let Some((waiter, write)) = self.routes.refused(ticket) else { return };
        match waiter {
            Waiter::Recipe(id, recipe_request) => {
                self.recipes.refused(id, recipe_request, SubmitError::NoLeader);
            }
            waiter => {
                let write = write.filter(|_| waiter.is_looked_at());
                let unread = write.and_then(|write| self.routes.sessions.report_gap(write));
                waiter.fail(Failure::Refused(Error::Withheld, unread));
            }
        }
    }

    /// Completes the call that waits for a watch to be armed.
    pub(crate) fn armed(&mut self, watch: WatchId, zxid: Zxid, lineage: Lineage) {
        if let Some(Watching::Arming(..)) = self.routes.watching(watch) {
            if let Some(Watching::Arming(promise, buffer)) = self.routes.watch_ended(watch) {
                self.watcher(watch, View::absent(lineage, zxid), promise, buffer);
            }
        }
    }

    /// Loads the initial content of a followed path.
    pub(crate) fn content(&mut self, watch: WatchId, zxid: Zxid, nodes: Vec<ZnodeEntry>) {
        if let Some(&Watching::Follower(group)) = self.routes.watching(watch) {
            self.follows.load_znodes(group, zxid, nodes);
        }
    }

    /// Fails a request that the member has refused.
    pub(crate) fn refused(
        &mut self,
        ticket: Ticket,
        error: SubmitError,
        endpoint: &mut dyn Endpoint,
    ) {
        let Some((waiter, write)) = self.routes.refused(ticket) else { return };
        write.into_iter().for_each(|write| self.routes.sessions.take_back(write));
        let write = write.filter(|_| waiter.is_looked_at());
        let unread = write.and_then(|write| self.routes.sessions.report_gap(write));
        match waiter {
            Waiter::Barrier => {
                self.follows.barrier_done(ticket, Err(error.into()), endpoint, &mut self.routes);
            }
            Waiter::Recipe(id, recipe_request) => self.recipes.refused(id, recipe_request, error),
            Waiter::Connection(client, number) => {
                self.routes.route(client, Routed::Refused(number, error));
            }
            waiter => waiter.fail(Failure::Refused(error.into(), unread)),
        }
    }

    /// Removes a watch that could not be armed, and reports the error to its owner.
    pub(crate) fn unarmed(&mut self, watch: WatchId, error: SubmitError) {
        match self.routes.watch_ended(watch) {
            Some(Watching::Arming(promise, _)) => promise.fill(Err(error.into())),
            Some(Watching::Recipe(id)) => self.recipes.watch_refused(id, watch, error),
            Some(Watching::Follower(group)) => self.follows.failed(group, error.into()),
            _ => {}
        }
    }
}
