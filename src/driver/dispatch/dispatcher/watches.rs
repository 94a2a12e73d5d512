//! Arms the watches of handles, and routes the events of all watches to their owners.

use std::{cell::Cell, sync::Arc};

use super::Dispatcher;
use crate::{
    base::{id::Zxid, op::EventList},
    client::{
        Error, Watcher,
        completion::Promise,
        state::stream::{Delivery, Stream},
    },
    core::{
        namespace::View,
        request::{
            Access, Consistency, Endpoint, Read, ReadOp, SubmitError, Watch, WatchEnd, WatchId,
        },
    },
    driver::dispatch::{
        ids::ClientProtocol,
        routes::{Routed, Waiter, WatchOwner},
    },
};

impl Dispatcher {
    /// Arms the watch of a handle, and completes `promise` once that has happened.
    pub(super) fn watch(
        &mut self,
        watch: Watch,
        promise: Promise<Watcher>,
        endpoint: &mut dyn Endpoint,
    ) {
        let buffer = watch.credit;
        // A `Watcher` needs only the events. The watched znodes themselves are requested only for a
        // follower, which keeps a copy of them.
        let with_content = false;
        match endpoint.arm(watch.clone(), with_content) {
            // The member has not applied the starting zxid yet. Wait for that with a read, and then
            // try again.
            Err(SubmitError::Behind { from, .. }) => {
                let caller = watch.caller.clone();
                let read =
                    Read { caller, op: ReadOp::Barrier, consistency: Consistency::AtLeast(from) };
                let watch = Box::new(watch);
                self.routes.read(read, promise, |promise| Waiter::Watch(watch, promise), endpoint);
            }
            Err(error) => promise.fill(Err(error.into())),
            // A remote client, or a member that has just started, learns later that it is armed.
            Ok((id, None)) => self.routes.watch(id, WatchOwner::Arming(promise, buffer)),
            Ok((id, Some(view))) => self.complete_watch_call(id, view, promise, buffer),
        }
    }

    /// Completes `promise` with a `Watcher` for an armed watch, which can buffer `buffer` events.
    pub(in crate::driver::dispatch) fn complete_watch_call(
        &mut self,
        id: WatchId,
        view: View,
        promise: Promise<Watcher>,
        buffer: u32,
    ) {
        let stream = Arc::new(Stream::new());
        // The `Cell` counts the credit that the handle has yet to return.
        self.routes.watch(id, WatchOwner::Handle(Arc::clone(&stream), Cell::new(0)));
        let mailbox = Arc::clone(&self.shared.mailbox);
        promise.fill(Ok(Watcher::new(id, view, stream, mailbox, buffer)));
    }

    /// Passes the events of one transaction on to the owner of their watch.
    pub(super) fn route_events(
        &mut self,
        watch: WatchId,
        changes: Delivery,
        endpoint: &mut dyn Endpoint,
    ) {
        // `local_load` is the statistic of this process's own handles. The server counts the events
        // of each connection separately.
        if !matches!(self.routes.watch_owner(watch), None | Some(WatchOwner::Connection(..))) {
            self.routes.owners.local_load.events += changes.events.len() as u64;
        }
        let Some(owner) = self.routes.watch_owner(watch) else {
            return;
        };

        let event_count = u32::try_from(changes.events.len()).unwrap_or(u32::MAX);
        // The node shares one list among several watches, so its own budget for a turn does not
        // bound the work of copying that list for each follower.
        let is_shared = matches!(changes.events, EventList::Shared(_));
        match *owner {
            // The reader of the stream returns the credit.
            WatchOwner::Handle(ref stream, ref owed) => {
                // A progress notification has no events, but costs one credit.
                owed.set(owed.get() + u64::from(event_count.max(1)));
                stream.push(changes);
            }
            WatchOwner::Runner(id) => {
                self.runners.events(id, watch, changes.events.into_vec(), endpoint)
            }
            // Copying more events would make this turn too long, so the group's watch is ended,
            // which makes the group load a new snapshot. That takes only a view of the tree, which
            // each reader walks on its own thread.
            WatchOwner::Follower(group)
                if is_shared && self.copied_shared_events >= COPIED_SHARED_EVENTS_MAX =>
            {
                self.routes.unwatch(watch, endpoint);
                self.follows.watch_ended(group, endpoint, &mut self.routes);
            }
            WatchOwner::Follower(group) => {
                if is_shared {
                    self.copied_shared_events += changes.events.len();
                }
                endpoint.credit(watch, event_count);
                self.follows.record(group, changes, endpoint, &mut self.routes);
            }
            WatchOwner::Connection(client, number) => {
                // A remote client returns the credit itself. The clients of a gateway have no
                // credit in their protocol.
                if client.protocol == ClientProtocol::Gateway {
                    endpoint.credit(watch, event_count);
                }
                self.routes.route(client, Routed::Changes(number, changes));
            }
            // No events are delivered before the watch is armed.
            WatchOwner::Arming(..) => {}
        }
    }

    /// Tells the owner of a watch that it has had all events up to `zxid`.
    pub(super) fn route_progress(
        &mut self,
        watch: WatchId,
        zxid: Zxid,
        endpoint: &mut dyn Endpoint,
    ) {
        match self.routes.watch_owner(watch) {
            // A `Watcher` reports progress as a delivery without events.
            Some(WatchOwner::Handle(..)) => {
                self.route_events(watch, Delivery { zxid, events: Vec::new().into() }, endpoint);
            }
            Some(&WatchOwner::Follower(group)) => {
                // The first notification after a snapshot shows that the watch has caught up. The
                // watch of a follower starts with `u32::MAX` credit, and `route_events` returns the
                // credit for its events, so it can spare the one that a notification costs.
                self.follows.set_in_sync(group);
            }
            Some(&WatchOwner::Runner(id)) => self.runners.events(id, watch, Vec::new(), endpoint),
            Some(&WatchOwner::Connection(client, number)) => {
                self.routes.route(client, Routed::Progress(number, zxid));
            }
            Some(WatchOwner::Arming(..)) | None => {}
        }
    }

    /// Routes a node's reports of what ACLs hide from the watches of followers.
    pub(crate) fn deliver_access_reports(&mut self, endpoint: &mut dyn Endpoint) {
        while let Some((watch, access)) = endpoint.next_access_report() {
            self.route_access(watch, access);
        }
    }

    /// Passes a report on to the owner of its watch.
    pub(crate) fn route_access(&mut self, watch: WatchId, access: Access) {
        match self.routes.watch_owner(watch) {
            Some(&WatchOwner::Follower(group)) => {
                self.follows.access_reported(group, access, self.now);
            }
            Some(&WatchOwner::Connection(client, number)) => {
                self.routes.route(client, Routed::Access(number, access));
            }
            // The watch has been cancelled or replaced in the meantime.
            _ => {}
        }
    }

    /// Passes on the credit that a handle has returned.
    pub(super) fn credit(&mut self, watch: WatchId, events: u32, endpoint: &mut dyn Endpoint) {
        // `owed` is the credit that the handle has yet to return. Only this assertion needs it.
        if let Some(WatchOwner::Handle(_, owed)) = self.routes.watch_owner(watch) {
            debug_assert!(u64::from(events) <= owed.get(), "{watch:?} returns credit twice");
            owed.set(owed.get().saturating_sub(events.into()));
        }
        endpoint.credit(watch, events);
    }

    /// Tells the owner of a watch that the endpoint has ended it.
    pub(super) fn watch_ended(
        &mut self,
        watch: WatchId,
        cause: WatchEnd,
        endpoint: &mut dyn Endpoint,
    ) {
        match self.routes.take_watch_owner(watch) {
            // A one-time watch that has delivered its event ends without an error.
            Some(WatchOwner::Handle(stream, _)) if cause == WatchEnd::Fired => stream.finish(),
            Some(WatchOwner::Handle(stream, _)) => stream.end(Error::WatchEnded(cause)),
            Some(WatchOwner::Runner(id)) => self.runners.watch_ended(id, watch, cause),
            Some(WatchOwner::Follower(group)) => {
                self.follows.watch_ended(group, endpoint, &mut self.routes);
            }
            Some(WatchOwner::Connection(client, number)) => {
                self.routes.route(client, Routed::WatchEnded(number, cause));
            }
            Some(WatchOwner::Arming(promise, _)) => promise.fill(Err(Error::WatchEnded(cause))),
            None => {}
        }
    }
}

/// The most shared events that followers copy in one turn. Any further group of followers loads a
/// new snapshot instead.
const COPIED_SHARED_EVENTS_MAX: usize = 1 << 16;
