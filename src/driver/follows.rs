//! What handles follow: each has a watch, and another one when that ends.
//!
//! A watch that ends may have missed something. The next one is armed before anything else is
//! told, with all that is there at that moment.

use std::{collections::BTreeMap, mem, sync::Arc};

use crate::{
    client::{Error, NodeGone, completion::Promise, followed::FollowedCell},
    driver::routes::{Routes, Watching},
    request::{Endpoint, SubmitError, WatchId},
};

#[derive(Debug)]
pub(super) struct Follows {
    /// Those that have no watch, for it was refused, or the node has just begun: tried with the
    /// next tick.
    unarmed: Vec<Arc<FollowedCell>>,
    /// Who waits to be told what is there, by the watch that tells it.
    waiting: BTreeMap<WatchId, Promise<()>>,
}

impl Follows {
    /// The node before this one has left these.
    pub(super) fn new(left: Vec<Arc<FollowedCell>>) -> Self {
        Self { unarmed: left, waiting: BTreeMap::new() }
    }

    /// Somebody follows something from now on.
    pub(super) fn begin(
        &mut self,
        cell: &Arc<FollowedCell>,
        promise: Promise<()>,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        match arm(cell, endpoint, routes) {
            Ok(Some(watch)) => drop(self.waiting.insert(watch, promise)),
            Ok(None) => promise.fill(Ok(())),
            Err(error) => promise.fill(Err(error.into())),
        }
    }

    /// Whoever follows something by this watch was told what is there, or why it cannot be.
    /// Returns whether it waited for that.
    pub(super) fn begun(&mut self, watch: WatchId, result: Result<(), Error>) -> bool {
        let promise = self.waiting.remove(&watch);
        promise.map(|promise| promise.fill(result)).is_some()
    }

    /// The watch is over, and may have missed something.
    pub(super) fn watch_ended(
        &mut self,
        cell: Arc<FollowedCell>,
        endpoint: &mut dyn Endpoint,
        routes: &mut Routes,
    ) {
        if !cell.is_dropped() && arm(&cell, endpoint, routes).is_err() {
            self.unarmed.push(cell);
        }
    }

    /// The watch is refused for now.
    pub(super) fn put_off(&mut self, cell: Arc<FollowedCell>) {
        self.unarmed.push(cell);
    }

    pub(super) fn waits_for_a_tick(&self) -> bool {
        !self.unarmed.is_empty()
    }

    pub(super) fn tick(&mut self, endpoint: &mut dyn Endpoint, routes: &mut Routes) {
        for cell in mem::take(&mut self.unarmed) {
            self.watch_ended(cell, endpoint, routes);
        }
    }

    /// The endpoint has ended: gives all that is followed, with these, whose watches have ended.
    pub(super) fn end(
        &mut self,
        mut armed: Vec<Arc<FollowedCell>>,
        gone: &NodeGone,
    ) -> Vec<Arc<FollowedCell>> {
        mem::take(&mut self.waiting).into_values().for_each(|promise| promise.close(gone));
        armed.append(&mut self.unarmed);
        armed
    }
}

/// Gives the watch if what is there is told later.
fn arm(
    cell: &Arc<FollowedCell>,
    endpoint: &mut dyn Endpoint,
    routes: &mut Routes,
) -> Result<Option<WatchId>, SubmitError> {
    let (watch, view) = endpoint.arm(cell.watch(), true)?;
    routes.watch(watch, Watching::Follower(Arc::clone(cell)));
    let is_later = view.is_none();
    view.into_iter().for_each(|view| cell.start(view));
    if !cell.armed(watch) {
        routes.unwatch(watch, endpoint);
    }
    Ok(is_later.then_some(watch))
}
