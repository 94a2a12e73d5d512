//! Observation of an election without taking part in it.
//!
//! The observer lists the candidates, reads the one with the lowest number, and watches that znode.
//! If there is no candidate, it watches the children of the election instead.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    id::Zxid,
    op::{Event, EventKind, Filter, OpError, Stat},
    path::Path,
    recipes::{Action, Failure, Input, layout::sequence},
};

/// An observer that tracks the leader of an election and its proposal.
///
/// It reports the latest leadership, and never one older than a leadership that it has already
/// reported. Intermediate proposals may be skipped. It needs no session.
///
/// ```
/// use quorate::node::recipes::{Action, Observer};
/// let mut observer = Observer::new("/app/leader".parse()?);
/// assert!(matches!(observer.action(), Some(Action::List { .. })));
/// assert_eq!(observer.leadership(), None);
/// # Ok::<(), quorate::tree::PathError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Observer {
    path: Path,
    phase: Phase,
    /// Whether a listing or a read is in flight.
    awaits_response: bool,
    watched: Option<Filter>,
    /// The pending `Watch` and `Unwatch` actions, which are returned before the request of the
    /// current phase.
    actions: VecDeque<Action>,
    /// The zxid that the observer has reached. Older responses and events are ignored.
    seen: Zxid,
    /// The last known leadership. It stays while the observer looks for the next leader.
    current: Option<Leadership>,
    /// The czxid and mzxid of the newest leadership reported.
    reported: (Zxid, Zxid),
}

/// The leader of an election and its proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Leadership {
    /// The path of the leader's znode.
    pub path: Path,
    /// The leader's fencing token, which increases with each leader.
    pub token: Zxid,
    /// The value that the leader has published.
    pub proposal: Bytes,
    /// The zxid of the transaction that last set the proposal.
    pub zxid: Zxid,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// Lists the candidates to find the leader.
    Listing {
        /// The name after which the next page starts.
        after: Option<String>,
        /// The zxid of the first page.
        since: Option<Zxid>,
        /// The number and name of the earliest candidate so far.
        lowest: Option<(i128, String)>,
    },
    /// Reads the leader's znode.
    Reading {
        path: Path,
        /// The zxid of the first page, if the znode was found in a listing whose pages have
        /// different zxids. Such a listing may lack any candidate that was created after that page.
        complete_as_of: Option<Zxid>,
    },
    /// Waits for an event.
    Watching,
    Failed(OpError),
}

impl Observer {
    /// Creates an observer for the election at `path`. It recognizes the names of the candidates'
    /// znodes in every `Layout`.
    pub fn new(path: Path) -> Self {
        Self {
            path,
            phase: NEW_LISTING,
            awaits_response: false,
            watched: None,
            actions: VecDeque::new(),
            seen: Zxid::ZERO,
            current: None,
            reported: (Zxid::ZERO, Zxid::ZERO),
        }
    }

    /// Processes a response or event. Returns the leadership if it is newer than the last one
    /// returned.
    pub fn handle(&mut self, input: Input) -> Option<Leadership> {
        match input {
            Input::Listed { zxid, result } if std::mem::take(&mut self.awaits_response) => {
                self.handle_page(zxid, result);
            }
            Input::Read { zxid, result } if std::mem::take(&mut self.awaits_response) => {
                return self.handle_read(zxid, result);
            }
            Input::Event(event) => self.handle_event(&event),
            // The watch may have missed an event, so the observer starts over.
            Input::WatchEnded(filter) if self.watched.as_ref() == Some(&filter) => {
                self.watched = None;
                self.phase = NEW_LISTING;
            }
            _ => {}
        }
        None
    }

    /// Returns the next action to perform, if any.
    #[must_use = "dropping an action leaves the recipe waiting for its response"]
    pub fn action(&mut self) -> Option<Action> {
        if let Some(action) = self.actions.pop_front() {
            return Some(action);
        }
        if self.awaits_response {
            return None;
        }
        let at_least = self.seen;
        let action = match &self.phase {
            Phase::Listing { after, .. } => {
                Action::List { path: self.path.clone(), after: after.clone(), at_least }
            }
            Phase::Reading { path, .. } => Action::Get { path: path.clone(), at_least },
            Phase::Watching | Phase::Failed(_) => return None,
        };
        self.awaits_response = true;
        Some(action)
    }

    /// Returns the last known leadership, or `None` if no leader is known.
    pub fn leadership(&self) -> Option<&Leadership> {
        self.current.as_ref()
    }

    /// Returns the error that stopped the observer, if any.
    pub fn failure(&self) -> Option<&OpError> {
        match &self.phase {
            Phase::Failed(error) => Some(error),
            _ => None,
        }
    }

    fn handle_page(&mut self, zxid: Zxid, result: Result<(Vec<String>, bool), Failure>) {
        if zxid < self.seen {
            // An older page could show a leader that has already been replaced.
            self.phase = NEW_LISTING;
            return;
        }
        self.seen = zxid;

        let (names, more) = match result {
            Ok(page) => page,
            Err(Failure::Op(OpError::NoNode { .. })) => (Vec::new(), false),
            Err(Failure::Op(error)) => {
                self.phase = Phase::Failed(error);
                return;
            }
            // The phase stays the same, so the page is requested again.
            Err(_) => return,
        };

        let Phase::Listing { after, since, lowest } = &mut self.phase else {
            return;
        };
        // The pages may have different zxids. A listing that started anew after each write would
        // never finish in a busy cluster.
        let first_zxid = *since.get_or_insert(zxid);
        for name in &names {
            let Some(number) = sequence(name) else { continue };
            if lowest.as_ref().is_none_or(|(least, _)| number < *least) {
                *lowest = Some((number, name.clone()));
            }
        }
        if more {
            if let Some(last) = names.last() {
                *after = Some(last.clone());
                return;
            }
        }

        let lowest = lowest.take();
        let spans_writes = first_zxid != zxid;
        match lowest.and_then(|(_, name)| self.path.join(&name).ok()) {
            Some(path) => {
                let complete_as_of = if spans_writes { Some(first_zxid) } else { None };
                self.phase = Phase::Reading { path, complete_as_of };
            }
            None => {
                self.current = None;
                self.phase = Phase::Watching;
                if spans_writes {
                    // A candidate may have appeared among the names that were already listed. If
                    // the present watch has delivered its creation, the listing phase has ignored
                    // that event, so a new watch must repeat the events since the first page.
                    self.unwatch();
                    self.seen = first_zxid;
                }
                self.watch(Filter::Children(self.path.clone()), first_zxid);
            }
        }
    }

    fn handle_read(
        &mut self,
        zxid: Zxid,
        result: Result<Option<(Bytes, Stat)>, Failure>,
    ) -> Option<Leadership> {
        // The response is older than an event. The phase stays the same, so the read is sent again.
        if zxid < self.seen {
            return None;
        }
        self.seen = zxid;
        let Phase::Reading { path, complete_as_of } = &self.phase else {
            return None;
        };
        let path = path.clone();
        match result {
            // This candidate is newer than the first page, so the listing may have missed one that
            // was created just before it.
            Ok(Some((_, stat))) if complete_as_of.is_some_and(|listed| stat.czxid > listed) => {
                self.phase = NEW_LISTING;
            }
            Ok(Some((proposal, stat))) => {
                self.phase = Phase::Watching;
                self.watch(Filter::Node(path.clone()), zxid);
                let leadership = Leadership { path, token: stat.czxid, proposal, zxid: stat.mzxid };
                self.current = Some(leadership.clone());
                // A later leader has a greater czxid, and a later proposal of one leader a greater
                // mzxid.
                let newest = (stat.czxid, stat.mzxid);
                if newest > self.reported {
                    self.reported = newest;
                    return Some(leadership);
                }
            }
            // The candidate has left since the listing.
            Ok(None) | Err(Failure::Op(OpError::NoNode { .. })) => self.phase = NEW_LISTING,
            Err(Failure::Op(error)) => self.phase = Phase::Failed(error),
            // The phase stays the same, so the read is sent again.
            Err(_) => {}
        }
        None
    }

    fn handle_event(&mut self, event: &Event) {
        if event.zxid <= self.seen
            || !self.watched.as_ref().is_some_and(|filter| filter.matches(event))
        {
            return;
        }
        // While listing or reading, it is enough to raise `seen`: if the response in flight is
        // older than this event, the request is repeated.
        self.seen = event.zxid;
        if self.phase != Phase::Watching {
            return;
        }
        self.phase = match event.kind {
            // The leader has replaced its proposal. Any other event may mean another leader.
            EventKind::DataChanged => {
                Phase::Reading { path: event.path.clone(), complete_as_of: None }
            }
            _ => NEW_LISTING,
        };
    }

    /// Replaces the observer's only watch, unless it already has this filter.
    fn watch(&mut self, filter: Filter, from: Zxid) {
        if self.watched.as_ref() == Some(&filter) {
            return;
        }
        self.unwatch();
        self.watched = Some(filter.clone());
        self.actions.push_back(Action::Watch { filter, from });
    }

    fn unwatch(&mut self) {
        if let Some(filter) = self.watched.take() {
            self.actions.push_back(Action::Unwatch(filter));
        }
    }
}

/// The phase at the start of a listing.
const NEW_LISTING: Phase = Phase::Listing { after: None, since: None, lowest: None };
