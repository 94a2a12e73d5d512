//! The watched subtrees and followed elections of a node's calls.
//!
//! Each starts after a linearizable read, because the tree of a node that has just been opened
//! lacks its last writes. It belongs to no session, and so goes on when that is lost.
//!
//! These watches belong to no session, and so outlast its loss. A watch starts again if an ACL
//! changes in its subtree, or if the node reports a hidden change.

use std::mem;

use bytes::Bytes;

use super::{ByNumber, Calls, Event, numbers, routing::WatchOwner};
use crate::{
    base::{
        id::{Lineage, Zxid},
        op::{self, Detail, EventKind, Filter, List, OpError},
        path::Path,
    },
    core::{
        namespace::View,
        node::Node,
        recipes::layout::first_in_queue,
        request::{Caller, Disposition, ReadOp, RequestError, SubmitError, Watch, WatchId},
        session::Error,
    },
};

#[derive(Default)]
pub(super) struct Watches {
    by_call: ByNumber<WatchCall>,
    /// The calls whose watch is to be armed, or whose leader is to be looked up.
    due: Vec<u64>,
    /// The calls that the node has refused, which become due at the next tick.
    delayed: Vec<u64>,
    /// The watches whose caller may now read other znodes than their events have shown.
    outdated: Vec<WatchId>,
    /// The zxid at which all leaders were last looked up.
    checked_at: Zxid,
}

struct WatchCall {
    path: Path,
    watched: Watched,
    /// The watch, with the lineage of its zxids.
    armed: Option<(WatchId, Lineage)>,
    is_due: bool,
}

pub(super) enum Watched {
    Tree {
        /// The position from which the watch is to be armed.
        from: Option<(Lineage, Zxid)>,
    },
    Leader {
        /// The content of the last event.
        reported: Option<Option<(Bytes, Zxid)>>,
    },
}

impl Watches {
    pub(super) fn len(&self) -> usize {
        self.by_call.len()
    }

    fn make_due(&mut self, call: u64) {
        if self.by_call.get_mut(&call).is_some_and(|watch| !mem::replace(&mut watch.is_due, true)) {
            self.due.push(call);
        }
    }
}

impl Calls {
    pub(super) fn add_watch(&mut self, call: u64, path: Path, watched: Watched) {
        self.watches.by_call.insert(call, WatchCall { path, watched, armed: None, is_due: false });
        self.queue_read(call, ReadOp::Barrier);
    }

    /// Handles the result of the read with which a watch starts.
    pub(super) fn watch_may_start(&mut self, call: u64, result: Result<(), Error>) {
        match result {
            Ok(()) => self.watches.make_due(call),
            Err(error) => {
                if let Some(watch) = self.watches.by_call.remove(&call) {
                    self.fail_lasting(call, &watch.path, error);
                }
            }
        }
    }

    pub(super) fn pump_watches(&mut self, node: &mut Node) {
        for call in mem::take(&mut self.watches.due) {
            let Some(watch) = self.watches.by_call.get_mut(&call) else { continue };
            watch.is_due = false;
            match self.update_watch(call, node) {
                Ok(()) => {}
                // This member cannot serve for now, as in a quarantine.
                Err(Error::Submit(error)) if error.disposition() == Disposition::Elsewhere => {
                    self.watches.delayed.push(call);
                }
                Err(error) => {
                    let watch = self.remove_watch(call, node).expect("it was just found");
                    self.fail_lasting(call, &watch.path, error);
                }
            }
        }
    }

    /// Arms the watch if necessary, and reports the state that it starts from or a new leader.
    fn update_watch(&mut self, call: u64, node: &mut Node) -> Result<(), Error> {
        let caller = Caller::Plain(self.options.identities.clone());
        let view = node.view_of(&caller)?;
        let state = self.watches.by_call.get_mut(&call).expect("the caller has found it");
        let mut is_new = false;
        if state.armed.is_none() {
            let mut watch =
                Watch { caller, ..Watch::of(Filter::Subtree(state.path.clone()), u32::MAX) };
            let mut resumed = None;
            if let Watched::Tree { from } = &state.watched {
                watch.detail = Detail::After;
                if let Some((lineage, zxid)) = *from {
                    resumed =
                        Some(Watch { from: Some(zxid), lineage: Some(lineage), ..watch.clone() });
                }
            }
            let armed = match resumed.map(|watch| node.watch(watch)) {
                // The node is current, so a position ahead of it belongs to another history.
                None | Some(Err(SubmitError::Compacted { .. } | SubmitError::Behind { .. })) => {
                    is_new = true;
                    node.watch(watch)?
                }
                Some(armed) => armed?,
            };
            self.routes.watch(armed.id, WatchOwner::Call(call));
            if matches!(state.watched, Watched::Tree { .. }) {
                // The first report is about the root, which is checked below.
                node.watches.report_access(armed.id, &node.namespace);
            }
            state.armed = Some((armed.id, view.lineage()));
        }

        match &mut state.watched {
            Watched::Tree { from } => {
                *from = None;
                // A subtree that the ACL hides would otherwise look empty, and never change.
                drop(view.subtree(&state.path).map_err(RequestError::Op)?);
                if is_new {
                    self.emit(call, |call| Event::Loaded { call, view: Box::new(view) });
                }
            }
            Watched::Leader { reported } => {
                let leader = find_leader(&view, &state.path).map_err(RequestError::Op)?;
                if reported.replace(leader.clone()).as_ref() != Some(&leader) {
                    self.emit(call, |call| Event::Leader { call, leader });
                }
            }
        }
        Ok(())
    }

    pub(super) fn watch_changed(
        &mut self,
        call: u64,
        watch: WatchId,
        zxid: Zxid,
        changes: Vec<op::Event>,
        node: &mut Node,
    ) {
        node.credit(watch, u32::try_from(changes.len()).unwrap_or(u32::MAX));
        match self.watches.by_call.get(&call) {
            Some(&WatchCall {
                watched: Watched::Tree { .. }, armed: Some((_, lineage)), ..
            }) => {
                // A znode that becomes readable can reveal descendants that have no event.
                if changes.iter().any(|change| change.kind == EventKind::AclChanged) {
                    self.watches.outdated.push(watch);
                }
                self.emit(call, |call| Event::Changed { call, position: (lineage, zxid), changes });
            }
            _ => self.watches.make_due(call),
        }
    }

    /// Restarts the watches for which an ACL has hidden or revealed znodes. Returns whether there
    /// were any.
    pub(super) fn restart_outdated_watches(&mut self, node: &mut Node) -> bool {
        let is_own = |watch| self.routes.watch_owner(watch).is_some();
        let mut outdated = node.watches.take_reported(is_own);
        outdated.append(&mut self.watches.outdated);
        for &watch in &outdated {
            if let Some(&WatchOwner::Call(call)) = self.routes.watch_owner(watch) {
                self.routes.unwatch(watch, node);
                self.watch_ended(call);
            }
        }
        !outdated.is_empty()
    }

    /// Starts a watch again from the present state, because it may have missed changes.
    pub(super) fn watch_ended(&mut self, call: u64) {
        if let Some(watch) = self.watches.by_call.get_mut(&call) {
            watch.armed = None;
            self.watches.make_due(call);
        }
    }

    pub(super) fn tick_watches(&mut self, node: &Node) {
        let mut due = mem::take(&mut self.watches.delayed);
        // An ACL can hide the change of a leader from the watch.
        if node.clock.tick.is_multiple_of(LEADER_CHECK_TICKS)
            && mem::replace(&mut self.watches.checked_at, node.zxid()) != node.zxid()
        {
            due.extend(numbers(&self.watches.by_call, |watch| {
                watch.armed.is_some() && matches!(watch.watched, Watched::Leader { .. })
            }));
        }
        for call in due {
            self.watches.make_due(call);
        }
    }

    pub(super) fn release_watch(&mut self, call: u64, node: &mut Node) {
        if self.remove_watch(call, node).is_some() {
            self.emit(call, |call| Event::Released { call });
        }
    }

    fn remove_watch(&mut self, call: u64, node: &mut Node) -> Option<WatchCall> {
        let watch = self.watches.by_call.remove(&call)?;
        self.order.remove_read(call);
        if let Some((id, _)) = watch.armed {
            self.routes.unwatch(id, node);
        }
        Some(watch)
    }

    pub(super) fn end_watches(&mut self, error: &Error) {
        for call in numbers(&mem::take(&mut self.watches).by_call, |_| true) {
            self.order.remove_read(call);
            self.fail(call, error.clone());
        }
    }
}

/// Returns the value and the token of the leader of the election at `path`.
fn find_leader(view: &View, path: &Path) -> Result<Option<(Bytes, Zxid)>, OpError> {
    let candidates: Vec<_> = view.all_listed(List::of(path.clone()))?.collect();
    let first = first_in_queue(candidates.iter().map(|child| (child.name.as_str(), child)));
    let Some(znode) = first.and_then(|child| child.path(path).ok()) else { return Ok(None) };
    view.read(&znode).map(|(value, stat)| Some((value, stat.czxid)))
}

/// The ticks between two lookups of all followed leaders, a second by default.
const LEADER_CHECK_TICKS: u64 = 20;
