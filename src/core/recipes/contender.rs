//! The state machine of one contender in the queue of a lock or election.
//!
//! A contender creates an ephemeral sequential znode, lists the queue, and watches its predecessor.
//! When the predecessor is deleted, the contender lists the queue again, until no znode is ahead of
//! its own.
//!
//! The first listing is at least as new as the contender's own znode. After that, contenders with a
//! lower number only disappear, so a stale listing shows too many of them and never too few. The
//! exception is a downgrade of Curator's read-write lock (see `handle_queue_page`).

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    base::{
        id::Zxid,
        op::{
            Check, Event, EventKind, Filter, Guard, LimitName, Op, OpError, Outcome, Rights, Stat,
            Txn,
        },
        path::{Path, PathPrefix},
    },
    core::recipes::{
        Action, Failure, Input, creation,
        layout::{ContenderRole, Layout, sequence},
        listing::{Listing, QueuePosition},
    },
};

/// One participant in a queue of sequential znodes.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    /// The path of the lock or election, which is the parent of the queue's znodes.
    path: Path,
    layout: Layout,
    /// The path of the contender's znode without its sequence number. Its name contains a random
    /// id. It is `None` if the contender creates no znode.
    prefix: Option<PathPrefix>,
    data: Bytes,
    phase: Phase,
    /// The contender's znode, as long as it may exist.
    own: Option<OwnZnode>,
    /// Whether the contender should stay in the queue. If not, its znode is deleted.
    is_wanted: bool,
    /// Whether an action that expects a response is in flight.
    awaits_response: bool,
    /// Whether the contender's znode must be read again because the watch on it has ended.
    recheck_own: bool,
    /// Whether a container may have been created that has not had a child yet. The cluster deletes
    /// an empty container only after it has had a child, so the znode is created, and then deleted,
    /// even if the contender has left meanwhile.
    owes_child: bool,
    /// Whether to delete the contender's znode without a guard on its czxid, because that guard
    /// needs the `READ` permission. This is safe, because the random id in the name also identifies
    /// the znode.
    deletes_unguarded: bool,
    /// The error to report once the contender's znode is deleted.
    failure: Option<OpError>,
    /// The current watches: on the contender's own znode, and on its predecessor.
    watched: Vec<Filter>,
    /// The actions that are returned before the request of the current phase.
    actions: VecDeque<Action>,
}

/// The znode that a contender has created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OwnZnode {
    pub(crate) path: Path,
    /// The czxid of the znode, which is the fencing token.
    pub(crate) token: Zxid,
}

/// The step that a contender is taking. Each phase has at most one request in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Idle,
    /// Creates the contender's znode.
    Creating,
    /// Creates the ancestor this many levels above the lock's znode, after a create has failed for
    /// a missing parent. Starting from the bottom needs no permission on ancestors that exist.
    Parents(usize),
    /// Searches for the znode after a create with an unknown outcome.
    Finding {
        /// The name after which the next page starts.
        after: Option<String>,
        /// The zxid that the member must have applied, so that it has the znode if that exists.
        at_least: Zxid,
        /// The name of the znode, once a page has had it.
        found: Option<String>,
    },
    /// Reads the znode that the search found at this zxid, to learn its czxid.
    Adopting(Path, Zxid),
    /// Lists the queue to find the predecessor.
    Listing(Listing),
    /// Watches the predecessor.
    Waiting {
        /// The number of contenders that this one waits for.
        ahead: usize,
    },
    /// No contender is ahead, so this one holds the lock or leads.
    Held,
    /// Deletes the contender's znode.
    Deleting,
    /// The znode or the session is gone, although the contender was to stay.
    Lost,
    /// The cluster has rejected an operation.
    Failed(OpError),
}

impl Contender {
    fn new(layout: Layout, path: Path) -> Self {
        Self {
            path,
            layout,
            prefix: None,
            data: Bytes::new(),
            phase: Phase::Idle,
            own: None,
            is_wanted: false,
            awaits_response: false,
            recheck_own: false,
            owes_child: false,
            deletes_unguarded: false,
            failure: None,
            watched: Vec::new(),
            actions: VecDeque::new(),
        }
    }

    /// Creates the holder of an ephemeral znode that a transaction of its session has created.
    pub(crate) fn holding(own: OwnZnode) -> Self {
        // The layout does not matter, because this contender creates nothing.
        let mut contender =
            Self::new(Layout::default(), own.path.parent().unwrap_or_else(Path::root));
        contender.watch(Filter::Node(own.path.clone()), own.token);
        Self { phase: Phase::Held, own: Some(own), is_wanted: true, ..contender }
    }

    /// Creates a contender that joins the queue at `path`. The random `id` lets it recognize its
    /// znode if the response to the creation is lost.
    pub(crate) fn joining(
        layout: Layout,
        role: ContenderRole,
        path: Path,
        id: [u8; 16],
        data: Bytes,
    ) -> Self {
        let text = creation::prefixed(&path, &layout.prefix(role, id));
        let prefix = Path::sequential_prefix(&text).ok();
        let is_wanted = prefix.is_some();
        let phase = if is_wanted { Phase::Creating } else { Phase::Failed(too_long(&text)) };
        Self { prefix, is_wanted, phase, data, ..Self::new(layout, path) }
    }

    /// Leaves the queue. Can be called in any phase.
    pub(crate) fn leave(&mut self) {
        self.failure = None;
        self.is_wanted = false;
        if self.is_over() {
            self.phase = Phase::Idle;
        }
        self.advance();
    }

    /// Processes a response or event. A response that no request is waiting for is ignored.
    pub(crate) fn handle(&mut self, input: Input) {
        match input {
            Input::Replied { zxid, result } if self.take_response() => {
                self.handle_reply(zxid, result)
            }
            Input::Listed { zxid, result } if self.take_response() => {
                self.handle_page(zxid, result)
            }
            Input::Read { zxid, result } if self.take_response() => self.handle_read(zxid, result),
            Input::Event(event) => self.handle_event(&event),
            Input::WatchEnded(filter) => self.watch_ended(&filter),
            Input::Replied { .. } | Input::Listed { .. } | Input::Read { .. } => {}
        }
    }

    /// Handles the deletion of the contender's own znode.
    pub(crate) fn own_znode_deleted(&mut self) {
        // The response to the contender's own delete follows, and completes the release.
        if self.phase != Phase::Deleting {
            self.lose_position();
        }
    }

    /// Answers the pending [`Action::List`] with the position that the listing would show. It
    /// comes from a copy of the queue that several contenders share.
    pub(crate) fn handle_position(&mut self, position: QueuePosition) {
        if self.take_response() {
            if self.seeking().is_some() {
                self.take_position(position);
            }
            self.advance();
        }
    }

    /// Counts the contenders ahead that the member has omitted from the next page of the listing. A
    /// member does that so that it need not send a long queue to a remote client.
    pub(crate) fn handle_omitted(&mut self, count: u64) {
        if let Phase::Listing(listing) = &mut self.phase {
            listing.add_omitted(count);
        }
    }

    /// Returns the contender's znode while its position is being determined.
    pub(crate) fn seeking(&self) -> Option<&OwnZnode> {
        match self.phase {
            Phase::Listing(_) => self.own.as_ref(),
            _ => None,
        }
    }

    /// Returns the watch on the predecessor, while the contender waits for it.
    pub(crate) fn predecessor(&self) -> Option<&Filter> {
        let Phase::Waiting { .. } = self.phase else { return None };
        let own = self.own.as_ref()?;
        self.watched.iter().find(|filter| *filter.path() != own.path)
    }

    /// Returns whether `filter` watches the contender's own znode.
    pub(crate) fn is_own(&self, filter: &Filter) -> bool {
        self.own.as_ref().is_some_and(|own| own.path == *filter.path())
    }

    /// Returns whether the contender creates its znode, or searches for one that it may have
    /// created.
    pub(crate) fn is_joining(&self) -> bool {
        matches!(
            self.phase,
            Phase::Creating | Phase::Parents(_) | Phase::Finding { .. } | Phase::Adopting(..)
        )
    }

    /// Returns whether the contender's znode may exist.
    pub(crate) fn has_znode(&self) -> bool {
        self.own.is_some()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the next action to perform, if any.
    pub(crate) fn action(&mut self) -> Option<Action> {
        if let Some(action) = self.actions.pop_front() {
            return Some(action);
        }
        if self.awaits_response {
            return None;
        }
        let action = self.next_request()?;
        self.awaits_response = true;
        Some(action)
    }

    pub(crate) fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Returns whether the contender is in the queue, or is joining it.
    pub(crate) fn contends(&self) -> bool {
        self.is_wanted
    }

    /// Returns the contender's znode if it is the holder.
    pub(crate) fn held(&self) -> Option<&OwnZnode> {
        match self.phase {
            Phase::Held => self.own.as_ref(),
            _ => None,
        }
    }

    /// Returns the number of contenders that were ahead at the last check.
    pub(crate) fn ahead(&self) -> Option<usize> {
        match &self.phase {
            Phase::Waiting { ahead } => Some(*ahead),
            Phase::Listing(listing) => listing.previously_ahead,
            _ => None,
        }
    }

    /// Returns whether the contender has no further step to take.
    fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Idle | Phase::Lost | Phase::Failed(_))
    }

    /// Records the arrival of a response. Returns whether one was expected.
    fn take_response(&mut self) -> bool {
        std::mem::take(&mut self.awaits_response)
    }

    /// Returns the request that the current phase needs.
    fn next_request(&self) -> Option<Action> {
        Some(match &self.phase {
            Phase::Creating => {
                let prefix = self.prefix.clone()?;
                Action::Submit(creation::join(self.layout, &self.path, prefix, &self.data)?)
            }
            Phase::Parents(levels) => {
                // With the flag, a container counts as that of a recipe.
                let parent = creation::parent(self.layout, &self.path, *levels)?;
                Action::Submit(Txn::new(parent).with_parents(true))
            }
            Phase::Finding { after, at_least, .. } => self.list_request(after.clone(), *at_least),
            Phase::Adopting(path, at_least) => {
                Action::Get { path: path.clone(), at_least: *at_least }
            }
            Phase::Listing(listing) => self.list_request(listing.after.clone(), listing.at_least),
            Phase::Deleting => {
                let own = self.own.as_ref()?;
                let delete = Txn::new(Op::Delete { path: own.path.clone(), version: None });
                Action::Submit(if self.deletes_unguarded {
                    delete
                } else {
                    delete.guard(own.fence())
                })
            }
            Phase::Waiting { .. } | Phase::Held if self.recheck_own => {
                let own = self.own.as_ref()?;
                Action::Get { path: own.path.clone(), at_least: own.token }
            }
            Phase::Idle | Phase::Waiting { .. } | Phase::Held | Phase::Lost | Phase::Failed(_) => {
                return None;
            }
        })
    }

    fn list_request(&self, after: Option<String>, at_least: Zxid) -> Action {
        Action::List { path: self.path.clone(), after, at_least }
    }

    /// Takes the next step towards leaving the queue, if the contender is not to stay.
    ///
    /// Does nothing while a response is outstanding, so it is called again after each response.
    fn advance(&mut self) {
        // In any other phase the create has been tried or has become impossible, so a contender
        // that has left need no longer go on for the sake of a new container.
        if !matches!(self.phase, Phase::Parents(_) | Phase::Creating) {
            self.owes_child = false;
        }
        if self.awaits_response || self.owes_child || self.is_wanted {
            return;
        }

        self.unwatch_all();
        if self.own.is_some() {
            self.phase = Phase::Deleting;
        } else if matches!(self.phase, Phase::Finding { .. } | Phase::Adopting(..)) {
            // The znode may exist, so the search must finish first.
        } else if let Some(error) = self.failure.take() {
            self.phase = Phase::Failed(error);
        } else if !matches!(self.phase, Phase::Lost | Phase::Failed(_)) {
            self.phase = Phase::Idle;
        }
    }

    fn handle_reply(&mut self, zxid: Zxid, result: Result<Outcome, Failure>) {
        match (&self.phase, creation::last_result(result)) {
            // The write had no effect. The phase stays the same, so its request is sent again.
            (_, Err(Failure::NotDone)) => {}
            (_, Err(Failure::Op(OpError::SessionEnded { .. }))) => {
                return self.session_over(false);
            }
            (_, Err(Failure::Op(OpError::Moved { .. }))) => return self.session_over(true),
            (Phase::Creating, Ok(Outcome::Created { path, stat })) => self.take_znode(path, &stat),
            // A second create could leave two znodes in the queue, of which one is never deleted.
            (Phase::Creating, Err(Failure::Unknown)) => self.start_search(zxid),
            (Phase::Creating, Err(Failure::Op(OpError::NoNode { .. }))) => {
                // The parent is missing. Level 0 is the lock's own znode.
                self.phase = Phase::Parents(0);
            }
            // Creating a parent twice is harmless, so the request is sent again.
            (Phase::Parents(_), Err(Failure::Unknown)) => {}
            (Phase::Parents(levels), Ok(_) | Err(Failure::Op(OpError::NodeExists { .. }))) => {
                self.owes_child = true;
                self.phase = match levels.checked_sub(1) {
                    Some(levels) => Phase::Parents(levels),
                    None => Phase::Creating,
                };
            }
            (Phase::Parents(levels), Err(Failure::Op(OpError::NoNode { .. }))) => {
                self.phase = Phase::Parents(levels + 1);
            }
            // A retry cannot delete another znode, because the czxid or the random id in the name
            // identifies this one.
            (Phase::Deleting, Err(Failure::Unknown)) => {}
            // The guard needs the read permission, so the delete is repeated without the guard.
            (Phase::Deleting, Err(Failure::Op(OpError::NoAuth { right: Rights::READ, .. })))
                if !self.deletes_unguarded =>
            {
                self.deletes_unguarded = true;
            }
            (Phase::Deleting, Err(Failure::Op(error @ OpError::NoAuth { .. }))) => {
                // The znode stays. The next call to `leave` tries again.
                self.is_wanted = false;
                self.phase = Phase::Failed(self.failure.take().unwrap_or(error));
                return;
            }
            // Success, a missing znode and a failed guard all mean that the znode is gone.
            (Phase::Deleting, _) => {
                self.own = None;
                self.phase = Phase::Idle;
            }
            (_, Err(Failure::Op(error))) => self.fail(error),
            _ => {}
        }
        // If the contender has left while the write was in flight, it can act on that now.
        self.advance();
    }

    /// Records the contender's znode, and starts to list the queue.
    fn take_znode(&mut self, path: Path, stat: &Stat) {
        let own = OwnZnode { path, token: stat.czxid };
        self.start_listing(own.token, None);
        let filter = Filter::Node(own.path.clone());
        if self.is_wanted {
            self.watch(filter, own.token);
        }
        self.own = Some(own);
        self.deletes_unguarded = false;
    }

    /// Stops contending because the cluster rejected an operation.
    fn fail(&mut self, error: OpError) {
        // `advance` may have to delete the znode first, which replaces the phase. A contender that
        // has already left reports no error.
        self.failure = if self.is_wanted { Some(error.clone()) } else { None };
        self.phase = Phase::Failed(error);
        self.is_wanted = false;
    }

    fn start_search(&mut self, at_least: Zxid) {
        self.phase = Phase::Finding { after: None, at_least, found: None };
    }

    fn start_listing(&mut self, at_least: Zxid, previously_ahead: Option<usize>) {
        self.phase = Phase::Listing(Listing::new(at_least, previously_ahead));
    }

    fn handle_page(&mut self, zxid: Zxid, result: Result<(Vec<String>, bool), Failure>) {
        let (names, more) = match result {
            Ok(page) => page,
            // No parent, so no children.
            Err(Failure::Op(OpError::NoNode { .. })) => (Vec::new(), false),
            Err(Failure::Op(error)) => {
                self.fail(error);
                return self.advance();
            }
            // The phase stays the same, so the page is requested again.
            Err(_) => return self.advance(),
        };

        if matches!(self.phase, Phase::Finding { .. }) {
            self.handle_search_page(zxid, &names, more);
        } else {
            self.handle_queue_page(zxid, &names, more);
            self.advance();
        }
    }

    /// Looks for the contender's own znode in a page, by the random id in its prefix.
    fn handle_search_page(&mut self, zxid: Zxid, names: &[String], more: bool) {
        let Phase::Finding { after, found, .. } = &mut self.phase else { return };
        if found.is_none() {
            let prefix = self.prefix.as_ref().expect("a search follows a create").name();
            *found = names
                .iter()
                .find(|name| name.starts_with(prefix) && sequence(name).is_some())
                .cloned();
        }
        if more && found.is_none() {
            if let Some(last) = names.last() {
                *after = Some(last.clone());
                return;
            }
        }

        self.phase = match found.as_ref().and_then(|name| self.path.join(name).ok()) {
            Some(path) => Phase::Adopting(path, zxid),
            // The create was not applied, so it is safe to repeat.
            None => Phase::Creating,
        };
        self.advance();
    }

    /// Adds a page to the listing of the queue, and takes the position after the last page.
    fn handle_queue_page(&mut self, zxid: Zxid, names: &[String], more: bool) {
        let Phase::Listing(listing) = &mut self.phase else { return };
        let Some(own) = &self.own else { return };
        listing.add_page(own.path.name(), zxid, names);
        // The listing goes on with the next page, or starts over if it may have missed the holder.
        // A Curator client downgrades its write lock by replacing its znode with a reader's znode
        // of the same number. If it does so between two pages, they may show neither znode.
        if (more && !names.is_empty()) || listing.restart_to_confirm(own.path.name()) {
            return;
        }
        match listing.position() {
            Some(position) => self.take_position(position),
            None => self.lose_position(),
        }
    }

    /// Waits for the predecessor, or becomes the holder if there is none.
    fn take_position(&mut self, position: QueuePosition) {
        match position.predecessor.and_then(|name| self.path.join(&name).ok()) {
            Some(path) => {
                self.phase = Phase::Waiting { ahead: position.ahead };
                self.watch(Filter::Node(path), position.as_of);
            }
            None => self.phase = Phase::Held,
        }
    }

    fn handle_read(&mut self, zxid: Zxid, result: Result<Option<(Bytes, Stat)>, Failure>) {
        let result = match result {
            Err(Failure::Op(OpError::NoNode { .. })) => Ok(None),
            result => result,
        };
        match (&self.phase, result) {
            (Phase::Held, Err(Failure::Op(OpError::NoAuth { path, .. }))) => {
                // The znode exists, but the holder may no longer read it. Failing would delete the
                // znode and hand the lock over under a running job, so the holder only watches it
                // again.
                self.recheck_own = false;
                self.watch(Filter::Node(path), zxid);
            }
            (_, Err(Failure::Op(error))) => self.fail(error),
            // The phase stays the same, so the read is sent again.
            (_, Err(_)) => {}
            (Phase::Adopting(path, _), Ok(Some((_, stat)))) => {
                let path = path.clone();
                self.take_znode(path, &stat);
            }
            // The znode that the search found has been deleted since.
            (Phase::Adopting(..), Ok(None)) => self.start_search(zxid),
            (_, Ok(znode)) => self.resume_own_watch(zxid, znode.map(|(_, stat)| stat)),
        }
        self.advance();
    }

    /// Watches the contender's znode again, if a read at `zxid` shows that it still exists.
    fn resume_own_watch(&mut self, zxid: Zxid, stat: Option<Stat>) {
        if !self.recheck_own {
            return;
        }
        let Some(own) = self.own.clone() else { return };
        self.recheck_own = false;
        match stat {
            // A znode with another czxid is a later one with the same path.
            Some(stat) if stat.czxid == own.token => self.watch(Filter::Node(own.path), zxid),
            _ => self.lose_position(),
        }
    }

    fn handle_event(&mut self, event: &Event) {
        if event.kind != EventKind::Deleted {
            return;
        }
        if self.own.as_ref().is_some_and(|own| own.path == event.path) {
            self.own_znode_deleted();
        } else {
            self.recheck_position(&Filter::Node(event.path.clone()), event.zxid);
        }
    }

    fn watch_ended(&mut self, filter: &Filter) {
        let Some(at) = self.watched.iter().position(|watched| watched == filter) else {
            return;
        };
        let Some(own) = &self.own else { return };
        // The watch may have missed a deletion, which only a read can reveal.
        if own.path == *filter.path() {
            self.watched.swap_remove(at);
            self.recheck_own = true;
        } else {
            self.recheck_position(filter, own.token);
        }
    }

    /// Lists the queue again, because the predecessor may have been deleted.
    fn recheck_position(&mut self, filter: &Filter, zxid: Zxid) {
        let Some(at) = self.watched.iter().position(|watched| watched == filter) else {
            return;
        };
        self.watched.swap_remove(at);
        self.actions.push_back(Action::Unwatch(filter.clone()));
        if let Phase::Waiting { ahead } = self.phase {
            self.start_listing(zxid, Some(ahead));
        }
    }

    /// Gives up the position, because the contender's znode is gone.
    fn lose_position(&mut self) {
        self.unwatch_all();
        self.own = None;
        self.recheck_own = false;
        if self.is_wanted {
            self.is_wanted = false;
            self.phase = Phase::Lost;
        } else {
            self.phase = Phase::Idle;
        }
    }

    /// Gives up the position, because the session has ended or `moved` to another attachment.
    fn session_over(&mut self, moved: bool) {
        let own = self.own.take();
        let was_wanted = self.is_wanted;
        self.owes_child = false;
        self.lose_position();
        // A moved session keeps its znodes.
        if moved {
            self.own = own;
        }
        // A contender that was in the queue reports the loss. One that had left goes on to delete
        // its znode.
        if !was_wanted {
            self.advance();
        }
    }

    fn watch(&mut self, filter: Filter, from: Zxid) {
        self.watched.push(filter.clone());
        self.actions.push_back(Action::Watch { filter, from });
    }

    fn unwatch_all(&mut self) {
        for filter in self.watched.drain(..) {
            self.actions.push_back(Action::Unwatch(filter));
        }
    }
}

impl OwnZnode {
    /// Returns a guard that passes as long as this znode has not been deleted or replaced.
    pub(crate) fn fence(&self) -> Guard {
        Guard { path: self.path.clone(), check: Check::Czxid(self.token) }
    }
}

/// Returns the error for a path that is too long once it has its sequence number of 10 digits.
fn too_long(text: &str) -> OpError {
    OpError::Limit {
        limit: LimitName::PathBytes,
        value: text.len() as u64 + 10,
        max: Path::BYTES_MAX as u64,
    }
}
