//! What only the endpoint of a client outside the cluster tells: refusals that come later than the
//! request was taken, watches that stand later, sessions that move.

use std::time::Duration;

use crate::{
    client::Error,
    driver::{
        dispatcher::Dispatcher,
        routes::{Waiter, Watching},
    },
    namespace::View,
    remote::LinkEvent,
    request::{Endpoint, SubmitError, Ticket, WatchId},
};

impl Dispatcher {
    /// Hands what a link tells to whom it belongs.
    pub(super) fn handle_link_event(
        &mut self,
        link_event: LinkEvent,
        endpoint: &mut dyn Endpoint,
        now: Duration,
    ) {
        match link_event {
            LinkEvent::Output(output) => self.deliver(output, endpoint, now),
            LinkEvent::Refused(ticket, error) => self.refused(ticket, error, endpoint),
            LinkEvent::Withheld(ticket) => {
                let Some((waiter, write)) = self.routes.refused(ticket) else { return };
                match waiter {
                    Waiter::Recipe(id, recipe_request) => {
                        self.recipes.refused(id, recipe_request, SubmitError::NoLeader);
                    }
                    waiter => {
                        let write = write.filter(|_| waiter.is_looked_at());
                        let adopt = write.and_then(|write| self.routes.sessions.report_gap(write));
                        waiter.refuse(Error::Withheld, adopt);
                    }
                }
            }
            LinkEvent::Armed { watch, zxid, lineage } => {
                if let Some(Watching::Arming(..)) = self.routes.watching(watch) {
                    if let Some(Watching::Arming(promise, buffer)) = self.routes.watch_ended(watch)
                    {
                        self.watcher(watch, View::absent(lineage, zxid), promise, buffer);
                    }
                }
            }
            LinkEvent::Content { watch, zxid, nodes } => {
                if let Some(Watching::Follower(cell)) = self.routes.watching(watch) {
                    cell.load_znodes(zxid, nodes);
                }
            }
            LinkEvent::Unarmed(watch, error) => self.unarmed(watch, error),
            // Whoever has the link takes it.
            LinkEvent::Learned(..) => {}
        }
    }

    fn refused(&mut self, ticket: Ticket, error: SubmitError, endpoint: &mut dyn Endpoint) {
        let Some((waiter, write)) = self.routes.refused(ticket) else { return };
        write.into_iter().for_each(|write| self.routes.sessions.take_back(write));
        let write = write.filter(|_| waiter.is_looked_at());
        let adopt = write.and_then(|write| self.routes.sessions.report_gap(write));
        match waiter {
            Waiter::Barrier => {
                self.follows.barrier_done(ticket, Err(error.into()), endpoint, &mut self.routes);
            }
            Waiter::Recipe(id, recipe_request) => self.recipes.refused(id, recipe_request, error),
            waiter => waiter.refuse(error.into(), adopt),
        }
    }

    /// A watch cannot be armed, and is gone.
    fn unarmed(&mut self, watch: WatchId, error: SubmitError) {
        match self.routes.watch_ended(watch) {
            Some(Watching::Arming(promise, _)) => promise.fill(Err(error.into())),
            Some(Watching::Recipe(id)) => self.recipes.watch_ended(id, watch),
            Some(Watching::Follower(cell)) => self.follows.failed(cell.id, error.into()),
            _ => {}
        }
    }
}
