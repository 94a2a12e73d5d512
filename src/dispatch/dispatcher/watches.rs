//! Arms the watches of handles, and routes the events of all watches to their owners.

use std::{cell::Cell, sync::Arc};

use super::Dispatcher;
use crate::{
    client::{
        Error, Watcher,
        completion::Promise,
        state::stream::{Delivery, Stream},
    },
    dispatch::{
        ids::Protocol,
        routes::{Routed, Waiter, Watching},
    },
    namespace::View,
    op::EventList,
    request::{Consistency, Endpoint, Read, ReadOp, SubmitError, Watch, WatchEnd, WatchId},
};

impl Dispatcher {
    pub(super) fn watch(
        &mut self,
        watch: Watch,
        promise: Promise<Watcher>,
        endpoint: &mut dyn Endpoint,
    ) {
        let buffer = watch.credit;
        match endpoint.arm(watch.clone(), false) {
            Err(SubmitError::Behind { from, .. }) => {
                let caller = watch.caller.clone();
                let read =
                    Read { caller, op: ReadOp::Barrier, consistency: Consistency::AtLeast(from) };
                let waiter = |promise| Waiter::Watch(Box::new(watch), promise);
                self.routes.read(read, promise, waiter, endpoint);
            }
            Err(error) => promise.fill(Err(error.into())),
            Ok((id, None)) => self.routes.watch(id, Watching::Arming(promise, buffer)),
            Ok((id, Some(view))) => self.watcher(id, view, promise, buffer),
        }
    }

    /// Completes `promise` with a `Watcher` for an armed watch.
    pub(in crate::dispatch) fn watcher(
        &mut self,
        id: WatchId,
        view: View,
        promise: Promise<Watcher>,
        buffer: u32,
    ) {
        let stream = Arc::new(Stream::new());
        self.routes.watch(id, Watching::Handle(Arc::clone(&stream), Cell::new(0)));
        let mailbox = Arc::clone(&self.shared.mailbox);
        promise.fill(Ok(Watcher::new(id, view, stream, mailbox, buffer)));
    }

    pub(super) fn events(
        &mut self,
        watch: WatchId,
        changes: Delivery,
        endpoint: &mut dyn Endpoint,
    ) {
        if !matches!(self.routes.watching(watch), None | Some(Watching::Connection(..))) {
            self.routes.local_load.events += changes.events.len() as u64;
        }
        let Some(watching) = self.routes.watching(watch) else {
            return;
        };
        let taken = u32::try_from(changes.events.len()).unwrap_or(u32::MAX);
        let is_shared = matches!(changes.events, EventList::Shared(_));
        match *watching {
            // The reader of the stream returns the credit.
            Watching::Handle(ref stream, ref owed) => {
                owed.set(owed.get() + u64::from(taken.max(1)));
                stream.push(changes);
            }
            Watching::Recipe(id) => {
                endpoint.credit(watch, taken);
                self.recipes.events(id, changes.events.into_vec());
            }
            // A view takes no time to make, and each reader walks its own.
            Watching::Follower(group) if is_shared && self.followed_events >= FOLLOWED_MAX => {
                self.routes.unwatch(watch, endpoint);
                self.follows.watch_ended(group, endpoint, &mut self.routes);
            }
            Watching::Follower(group) => {
                self.followed_events += if is_shared { changes.events.len() } else { 0 };
                endpoint.credit(watch, taken);
                self.follows.record(group, changes, endpoint, &mut self.routes);
            }
            Watching::Connection(client, number) => {
                // A remote client returns the credit itself.
                if client.protocol == Protocol::Gateway {
                    endpoint.credit(watch, taken);
                }
                self.routes.route(client, Routed::Changes(number, changes));
            }
            // No events are delivered before the watch is armed.
            Watching::Arming(..) => {}
        }
    }

    /// Passes on the credit that a handle has returned.
    pub(super) fn credit(&mut self, watch: WatchId, events: u32, endpoint: &mut dyn Endpoint) {
        if let Some(Watching::Handle(_, owed)) = self.routes.watching(watch) {
            debug_assert!(u64::from(events) <= owed.get(), "{watch:?} returns credit twice");
            owed.set(owed.get().saturating_sub(events.into()));
        }
        endpoint.credit(watch, events);
    }

    pub(super) fn watch_ended(
        &mut self,
        watch: WatchId,
        cause: WatchEnd,
        endpoint: &mut dyn Endpoint,
    ) {
        match self.routes.watch_ended(watch) {
            Some(Watching::Handle(stream, _)) if cause == WatchEnd::Fired => stream.finish(),
            Some(Watching::Handle(stream, _)) => stream.end(Error::WatchEnded(cause)),
            Some(Watching::Recipe(id)) => {
                self.recipes.watch_ended(id, watch, cause);
                if cause == WatchEnd::RolledBack {
                    let error = Error::WatchEnded(cause);
                    self.recipes.end_observer(id, error, endpoint, &mut self.routes);
                }
            }
            Some(Watching::Follower(group)) => {
                self.follows.watch_ended(group, endpoint, &mut self.routes);
            }
            Some(Watching::Connection(client, number)) => {
                self.routes.route(client, Routed::WatchEnded(number, cause));
            }
            Some(Watching::Arming(promise, _)) => promise.fill(Err(Error::WatchEnded(cause))),
            None => {}
        }
    }
}

/// The shared events that followers copy in one turn. Further followers are loaded again instead.
const FOLLOWED_MAX: usize = 1 << 16;
