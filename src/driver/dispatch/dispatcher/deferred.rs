//! Handles results that a node returns at once, but that a remote client receives later, such as
//! the refusal of a request or the confirmation of a watch. The host of a remote client calls these
//! methods.
//!
//! A *gap* is a write of a session that the member has refused, together with the later writes that
//! the link has withdrawn so that they do not overtake it.

use crate::{
    base::id::{Lineage, Zxid},
    client::{Error, completion::Failure, state::gate::UnreadRefusal},
    core::{
        namespace::View,
        remote::ZnodeEntry,
        request::{Endpoint, SubmitError, Ticket, WatchId},
        session::attached::SessionWrite,
    },
    driver::dispatch::{
        Dispatcher,
        routes::{Routed, Waiter, WatchOwner},
    },
};

impl Dispatcher {
    /// Fails a write that was not sent because an earlier write of its session was refused.
    pub(crate) fn withheld(&mut self, ticket: Ticket) {
        let Some((waiter, write)) = self.routes.take_refused(ticket) else { return };
        match waiter {
            Waiter::Runner(id, kind) => {
                // The runner only has to repeat its request. Any transient refusal makes it do
                // that, so `NoLeader` stands in for the real cause.
                self.runners.refused(id, kind, SubmitError::NoLeader);
            }
            waiter => {
                let unread = self.report_gap(&waiter, write);
                waiter.fail(Failure::Refused(Error::Withheld, unread));
            }
        }
    }

    /// Completes the call that waits for a watch to be *armed*, which means registered on the
    /// member.
    pub(crate) fn armed(&mut self, watch: WatchId, zxid: Zxid, lineage: Lineage) {
        // A remote client has no tree, so its view has only the lineage and the zxid from which the
        // watch starts.
        self.watch_started(watch, View::absent(lineage, zxid));
    }

    /// Tells the owner of a watch that it has started from `view`.
    pub(crate) fn watch_started(&mut self, watch: WatchId, view: View) {
        // Look before removing the entry, because a watch with any other owner must keep it.
        match self.routes.watch_owner(watch) {
            Some(WatchOwner::Arming(..)) => {
                if let Some(WatchOwner::Arming(promise, buffer)) =
                    self.routes.take_watch_owner(watch)
                {
                    self.complete_watch_call(watch, view, promise, buffer);
                }
            }
            Some(&WatchOwner::Connection(client, number)) => {
                self.routes.route(client, Routed::Armed(number, view.zxid(), view.lineage()));
            }
            _ => {}
        }
    }

    /// Loads the initial content of a followed path.
    pub(crate) fn content(&mut self, watch: WatchId, zxid: Zxid, nodes: Vec<ZnodeEntry>) {
        if let Some(&WatchOwner::Follower(group)) = self.routes.watch_owner(watch) {
            self.follows.load_znodes(group, zxid, nodes);
        }
    }

    /// Records that responses may overtake the events of a follower, until it has caught up.
    pub(crate) fn fell_behind(&mut self, watch: WatchId) {
        if let Some(&WatchOwner::Follower(group)) = self.routes.watch_owner(watch) {
            self.follows.fell_behind(group);
        }
    }

    /// Fails the load of a follower whose changes leave no room for its content.
    pub(crate) fn changes_too_fast(&mut self, watch: WatchId) {
        if let Some(WatchOwner::Follower(group)) = self.routes.take_watch_owner(watch) {
            self.follows.changes_too_fast(group, self.now);
        }
    }

    /// Fails a request that the member has refused.
    pub(crate) fn refused(
        &mut self,
        ticket: Ticket,
        error: SubmitError,
        endpoint: &mut dyn Endpoint,
    ) {
        let Some((waiter, write)) = self.routes.take_refused(ticket) else { return };
        if let Some(write) = write {
            // The refused write has not used up its sequence number, so the next write gets it.
            self.routes.sessions.open_gap(write);
        }
        let unread = self.report_gap(&waiter, write);
        match waiter {
            // A barrier is a read on behalf of followers.
            Waiter::Barrier => {
                self.follows.barrier_done(ticket, Err(error.into()), endpoint, &mut self.routes);
            }
            Waiter::Runner(id, kind) => self.runners.refused(id, kind, error),
            Waiter::Connection(client, number) => {
                self.routes.route(client, Routed::Refused(number, error));
            }
            waiter => waiter.fail(Failure::Refused(error.into(), unread)),
        }
    }

    /// Removes a watch that could not be armed, and reports the error to its owner.
    pub(crate) fn unarmed(&mut self, watch: WatchId, error: SubmitError) {
        match self.routes.take_watch_owner(watch) {
            Some(WatchOwner::Arming(promise, _)) => promise.fill(Err(error.into())),
            Some(WatchOwner::Runner(id)) => self.runners.watch_refused(id, watch, error),
            Some(WatchOwner::Follower(group)) => self.follows.load_failed(group, error.into()),
            // The owner has cancelled the watch in the meantime.
            _ => {}
        }
    }

    /// Reports that a member has no room to resume an established watch, if the watch is that of a
    /// follower. The link goes on looking for a member that has room. The owners of other watches
    /// learn of the cause from their other calls, which fail during that search.
    pub(crate) fn lacks_room(&mut self, watch: WatchId, error: SubmitError) {
        if let Some(&WatchOwner::Follower(group)) = self.routes.watch_owner(watch) {
            self.follows.report_lack_of_room(group, error.into(), self.now);
        }
    }

    /// Makes the result of a failed `write` report a gap in its session's writes. Later writes are
    /// withheld until the application has read that result, which drops the returned value.
    ///
    /// A result that the application never reads, such as that of a contender, cannot report a gap.
    fn report_gap(
        &mut self,
        waiter: &Waiter,
        write: Option<SessionWrite>,
    ) -> Option<UnreadRefusal> {
        if !waiter.is_read_by_application() {
            return None;
        }
        self.routes.sessions.report_gap(write?)
    }
}
