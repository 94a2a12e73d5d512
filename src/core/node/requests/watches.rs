//! Watches: cursors over the history of changes (docs/design/watches.md).
//!
//! An up-to-date watch is notified of each transaction as it is applied, by [`Watches::notify`]. A
//! watch without credit *lags*: it stays at its position, and [`Watches::catch_up`] advances it
//! through the history when it gets more.

mod access;
mod deferred;
mod progress;
mod runnable;
mod sharing;

use std::{
    collections::{HashMap, VecDeque},
    iter, mem,
    time::Duration,
};

use foldhash::fast::FixedState;

use self::{
    access::{AccessTracker, HiddenChanges},
    deferred::Deferred,
    progress::{Due, ProgressSchedule},
    runnable::Runnable,
    sharing::{Sharing, Transaction},
};
use crate::{
    base::{
        collections::{SlabMap, SlabSet},
        cost::{self, Spent, Unit},
        flow::{Budget, Flow, Stage},
        id::{SessionId, Zxid},
        mutant::Mutant,
        op::{EventKind, EventList, Filter, Identities, Op, Txn},
        path::{Path, SubtreeRoots},
    },
    core::{
        namespace::{Change, Namespace, TxnAcls},
        request::{Access, Output, Watch, WatchEnd, WatchId},
    },
};

/// The watches that are registered on this member.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    cursors: SlabMap<WatchId, Cursor>,
    /// The watches that wait for the member to regain its state.
    deferred: Deferred,
    /// The indexes by watched path, one for each kind of filter. They have all watches that are up
    /// to date, and some that lag. Their order never affects a run.
    by_node: HashMap<Path, SlabSet<WatchId>, FixedState>,
    by_parent: HashMap<Path, SlabSet<WatchId>, FixedState>,
    by_subtree: HashMap<Path, SlabSet<WatchId>, FixedState>,
    subtree_roots: SubtreeRoots,
    runnable: Runnable,
    /// The watches that were up to date when the state was replaced, and have not caught up yet.
    resuming: SlabSet<WatchId>,
    /// Watches that end when their session is detached.
    by_session: SlabSet<(SessionId, WatchId)>,
    by_progress: ProgressSchedule,
    /// The reports for followers, until the host takes them.
    access_reports: VecDeque<(WatchId, Access)>,
    /// A reusable buffer for the filters that a transaction matches, each with the index of the
    /// matching change. A filter is represented by the lowest id among its watches.
    matches: Vec<(WatchId, usize)>,
    /// The long lists of events that several watches have in common.
    pub(in crate::core::node) sharing: Sharing,
    /// The current tick.
    tick: u64,
}

/// A watch and its position in the history.
#[derive(Debug)]
struct Cursor {
    watch: Watch,
    /// The identities for ACL checks. A session's identities do not change during an attachment,
    /// and the watch ends with the attachment.
    identities: Identities,
    /// Every event up to this zxid has been delivered or does not match.
    position: Zxid,
    /// Whether the watch must catch up from the history before it gets the events of new
    /// transactions.
    lags: bool,
    /// The client whose share of the budget the watch uses to catch up.
    flow: Flow,
    /// Whether the watch started from a state that may be older than one from before the member's
    /// restart. It then ends at its first event, which may not be new.
    is_provisional: bool,
    /// Whether the watch must end after an event, because it is a one-shot or provisional watch.
    fired: bool,
    /// Whether a progress notification has been requested.
    progress_requested: bool,
    /// The zxid of the last event or progress notification.
    notified: Zxid,
    /// The tick at which the interval for progress notifications has last restarted.
    notified_tick: u64,
    /// The key under which the watch is stored in `by_progress`.
    progress_due: Option<Due>,
    /// The state of the reports, if the watch belongs to a follower.
    access: Option<AccessTracker>,
}

impl Watches {
    /// Adds a watch for the changes after `from`. `identities` are those of its caller.
    pub(crate) fn insert(
        &mut self,
        id: WatchId,
        watch: Watch,
        identities: Identities,
        from: Zxid,
        flow: Flow,
        namespace: &Namespace,
    ) {
        self.enter_index(id, &watch.filter);
        let lags = from < namespace.zxid()
            && !has_no_events(&watch.filter, from, namespace)
            && !Mutant::WatchStartsLate.active();
        if lags && watch.credit > 0 {
            self.runnable.insert(id, flow);
        }
        if let Some(session) = watch.caller.session() {
            self.by_session.insert((session, id));
        }
        let due = watch.progress_ticks.map(|ticks| Due::AtTick(self.tick + u64::from(ticks.get())));
        if let Some(due) = due {
            self.by_progress.insert(id, due);
        }

        let cursor = Cursor {
            watch,
            identities,
            position: from,
            lags,
            flow,
            is_provisional: false,
            fired: false,
            progress_requested: false,
            notified: from,
            notified_tick: self.tick,
            progress_due: due,
            access: None,
        };
        self.cursors.insert(id, cursor);
    }

    pub(crate) fn remove(&mut self, id: WatchId) {
        let Some(cursor) = self.cursors.remove(&id) else {
            self.deferred.remove(id);
            return;
        };
        self.runnable.remove(id);
        self.resuming.remove(&id);
        if let Some(session) = cursor.watch.caller.session() {
            self.by_session.remove(&(session, id));
        }
        if let Some(due) = cursor.progress_due {
            self.by_progress.remove(id, due);
        }
        self.leave_index(id, &cursor.watch.filter);
    }

    /// Allows a watch to deliver `events` more events.
    pub(crate) fn credit(&mut self, id: WatchId, events: u32) {
        if let Some(cursor) = self.cursors.get_mut(&id) {
            cursor.watch.credit = cursor.watch.credit.saturating_add(events);
            if cursor.lags && cursor.watch.credit > 0 && !Mutant::WatchFallsSilent.active() {
                self.runnable.insert(id, cursor.flow);
            }
        }
    }

    /// Requests a progress notification. `zxid` is the last applied transaction.
    pub(crate) fn ask_progress(&mut self, id: WatchId, zxid: Zxid, out: &mut Vec<Output>) {
        let Some(cursor) = self.cursors.get_mut(&id) else {
            return;
        };
        cursor.progress_requested = true;
        if cursor.watch.credit == 0 && !cursor.lags {
            // The notification needs credit. Marking the watch as lagging lets new credit make it
            // runnable, so that it then catches up and reports its progress.
            cursor.position = cursor.position.max(zxid);
            cursor.lags = true;
        }
        cursor.send_progress(id, zxid, self.tick, out);
    }

    /// Sends progress notifications for watches that have been idle for their interval.
    pub(crate) fn tick(&mut self, tick: u64, zxid: Zxid, out: &mut Vec<Output>) {
        self.tick = tick;
        self.sharing.prune();
        if Mutant::EventsLate.active() {
            for (&id, cursor) in &self.cursors {
                self.runnable.insert(id, cursor.flow);
            }
        }

        for _ in 0..PROGRESS_PER_TICK {
            let Some(id) = self.by_progress.pop(tick, zxid) else { return };
            if let Some(cursor) = self.cursors.get_mut(&id) {
                let next_due = cursor.check_progress(id, zxid, tick, out);
                cursor.progress_due = Some(next_due);
                self.by_progress.insert(id, next_due);
            }
        }
    }

    /// Delivers one transaction to the matching watches, subject to ACLs. All `changes` must have
    /// the same zxid.
    pub(crate) fn notify(
        &mut self,
        changes: &[Change],
        namespace: &Namespace,
        out: &mut Vec<Output>,
    ) {
        if self.cursors.is_empty() {
            return;
        }
        let Some(zxid) = changes.first().map(|change| change.zxid) else {
            return;
        };

        let mut matches = mem::take(&mut self.matches);
        for (at, change) in changes.iter().enumerate() {
            // The change of a quota has no kind, because watches do not report it.
            let Some(kind) = change.kind else { continue };
            self.each_match(kind, &change.path, |ids| {
                // All watches in `ids` have the same filter, so one id stands for them.
                if let Some(&first) = ids.first() {
                    matches.push((first, at));
                }
            });
        }

        // Sorting groups the changes by filter, and keeps those of each filter in their order.
        matches.sort_unstable();
        let txn = Transaction { zxid, acls: TxnAcls::new(changes), namespace };
        for matched in matches.chunk_by(|one, next| one.0 == next.0) {
            let selected = matched.iter().map(|&(_, at)| &changes[at]);
            self.notify_filter(matched[0].0, &txn, &selected, out);
        }

        matches.clear();
        self.matches = matches;
    }

    /// Delivers `changes` to all watches that have the filter of the watch `first`.
    fn notify_filter<'a>(
        &mut self,
        first: WatchId,
        txn: &Transaction<'_>,
        changes: &(impl ExactSizeIterator<Item = &'a Change> + Clone),
        out: &mut Vec<Output>,
    ) {
        let filter = self.cursors[&first].watch.filter.clone();
        let index = match filter {
            Filter::Node(_) => &mut self.by_node,
            Filter::Children(_) => &mut self.by_parent,
            Filter::Subtree(_) => &mut self.by_subtree,
        };
        let ids = index.get_mut(filter.path()).expect("it has matched");

        let mut fired = Vec::new();
        cost::count(Unit::Visit, ids.len());
        ids.retain(|&id| {
            let cursor = self.cursors.get_mut(&id).expect("an indexed watch exists");
            let report = cursor.receive(id, txn, changes, self.tick, &mut self.sharing, out);
            self.access_reports.extend(report.map(|access| (id, access)));
            if cursor.fired {
                fired.push(id);
            }
            // A lagging watch leaves the index, so that a watch that nobody reads does not slow
            // down each later write. `advance` enters it again.
            !cursor.lags
        });
        if ids.is_empty() {
            index.remove(filter.path());
        }

        for id in fired {
            self.end_fired(id, out);
        }
    }

    /// Advances lagging watches through the history, in turn, as far as the budget allows.
    pub(crate) fn catch_up(
        &mut self,
        namespace: &Namespace,
        budget: &mut Budget,
        out: &mut Vec<Output>,
    ) {
        if self.runnable.is_empty() {
            return;
        }
        let began = Spent::now();
        while budget.allows(Stage::Events, began.elapsed()) {
            let Some(id) = self.runnable.pop() else { break };
            if self.advance(id, namespace, budget, began, out) {
                // Reads and applying wait for the watches in `resuming`. They must not wait for one
                // that has only run out of credit, because its reader may never return any.
                self.resuming.remove(&id);
            } else {
                self.runnable.insert(id, self.cursors[&id].flow);
            }
        }
        budget.charge(Stage::Events, began.elapsed());
    }

    /// Delivers whole transactions to a lagging watch. Returns `true` if the watch has caught up,
    /// ended or run out of credit, and `false` if the work since `began` has used up the budget
    /// first.
    fn advance(
        &mut self,
        id: WatchId,
        namespace: &Namespace,
        budget: &Budget,
        began: Spent,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(cursor) = self.cursors.get_mut(&id) else { return true };
        // The history no longer has the changes that follow the watch's position.
        let Some(history) = namespace.changes_after(cursor.position) else {
            self.remove(id);
            let cause = WatchEnd::Compacted { resume_at: namespace.watch_floor() };
            out.push(Output::WatchEnded { watch: id, cause });
            return true;
        };

        if !has_no_events(&cursor.watch.filter, cursor.position, namespace) {
            let mut history = history.peekable();
            while let Some(zxid) = history.peek().map(|change| change.zxid) {
                if cursor.watch.credit == 0 {
                    return true;
                }
                if !budget.allows(Stage::Events, began.elapsed()) {
                    return false;
                }
                // A transaction is delivered whole, even if it has more events than the watch has
                // credit.
                let changes = iter::from_fn(|| history.next_if(|change| change.zxid == zxid));
                let (events, hidden) =
                    cursor.past_events(zxid, changes.collect(), namespace, &mut self.sharing);
                let report = cursor.track_access(hidden, namespace);
                self.access_reports.extend(report.map(|access| (id, access)));
                cursor.position = zxid;
                cursor.deliver(id, zxid, events, self.tick, &mut self.sharing, out);
                if cursor.fired {
                    self.end_fired(id, out);
                    return true;
                }
            }
        }

        // A state that has replaced a diverged one can have other ACLs, without a change in its
        // history.
        let report = cursor.check_access(HiddenChanges::default(), namespace);
        self.access_reports.extend(report.map(|access| (id, access)));
        cursor.position = cursor.position.max(namespace.zxid());
        cursor.is_provisional &= !self.deferred.is_restored;
        // A watch that owes a progress notification keeps lagging, so that new credit runs it.
        cursor.lags = cursor.progress_requested && cursor.watch.credit == 0;
        cursor.send_progress(id, namespace.zxid(), self.tick, out);
        let filter = cursor.watch.filter.clone();
        self.enter_index(id, &filter);
        true
    }

    /// Estimates the time that this member needs for the events of `txn`. Returns zero if there are
    /// only a few. Flow control counts this time towards the cost of the command.
    pub(crate) fn work_of(&self, txn: &Txn) -> Duration {
        if self.len() <= FEW_WATCHES {
            return Duration::ZERO;
        }
        let mut events = 0;
        for op in txn.ops() {
            let created = match op {
                // The name of the new znode may not be known yet, so an arbitrary child of the
                // same parent stands in for it.
                Op::Create { path, .. } => {
                    Path::new(path.parent_str()).and_then(|parent| parent.join("a")).ok()
                }
                _ => None,
            };
            if let Some(path) = created.as_ref().or(changed_path(op)) {
                // A creation matches the filters on the znode, its parent and its ancestors, so it
                // serves as the estimate for every kind of change.
                self.each_match(EventKind::Created, path, |ids| events += ids.len());
            }
        }
        if events <= FEW_WATCHES {
            return Duration::ZERO;
        }
        // An event also wakes its reader, so it is estimated like a change of the tree, which costs
        // more than building an event.
        Unit::Change.time(events as u64)
    }

    /// Handles a snapshot that has replaced the tree. Both the old and the new tree include
    /// everything up to `zxid`. Every watch resumes from the snapshot's history, or ends if that
    /// does not reach back far enough.
    pub(crate) fn installed(&mut self, zxid: Zxid) {
        self.sharing.forget();
        for (&id, cursor) in &mut self.cursors {
            // An up-to-date watch has seen everything up to `zxid`, although its position moves
            // only when it gets an event.
            if !cursor.lags && !Mutant::EventTwice.active() {
                cursor.position = cursor.position.max(zxid);
            }
            let was_current = !mem::replace(&mut cursor.lags, true);
            if cursor.watch.credit > 0 {
                self.runnable.insert(id, cursor.flow);
                if was_current {
                    self.resuming.insert(id);
                }
            }
        }
    }

    /// Returns whether watches that were up to date are still catching up with an installed
    /// snapshot. Reads and applying wait for them, because an event must precede any response that
    /// shows its change.
    pub(crate) fn is_resuming(&self) -> bool {
        !self.resuming.is_empty()
    }

    /// Ends the watches of a session that was detached.
    pub(crate) fn detach(&mut self, session: SessionId, out: &mut Vec<Output>) {
        let of_session = (session, WatchId(0))..=(session, WatchId(u64::MAX));
        for (_, id) in self.by_session.range(of_session).copied().collect::<Vec<_>>() {
            self.remove(id);
            out.push(Output::WatchEnded { watch: id, cause: WatchEnd::Detached });
        }
    }

    /// Ends all watches because the node has stopped.
    pub(crate) fn end_all(&mut self, out: &mut Vec<Output>) {
        for watch in self.cursors.keys().copied().chain(self.deferred.ids()) {
            out.push(Output::WatchEnded { watch, cause: WatchEnd::NodeEnded });
        }
        // Queued outputs may still need their shared lists.
        *self = Self { sharing: mem::take(&mut self.sharing), ..Self::default() };
    }

    pub(crate) fn len(&self) -> usize {
        self.cursors.len() + self.deferred.len()
    }

    /// Returns the first watch that is behind, and cannot catch up for lack of credit. The node
    /// reports such a watch as a mistake of the application (`Mistake::NoCredit`).
    pub(crate) fn first_without_credit(&self) -> Option<WatchId> {
        let mut cursors = self.cursors.iter();
        cursors.find(|(_, cursor)| cursor.lags && cursor.watch.credit == 0).map(|(id, _)| *id)
    }

    /// Returns whether [`catch_up`](Self::catch_up) has work to do.
    pub(crate) fn wants_catch_up(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Ends a one-shot watch that has delivered its events, or a provisional one that has withheld
    /// them.
    fn end_fired(&mut self, id: WatchId, out: &mut Vec<Output>) {
        let cause = match self.cursors.get(&id) {
            Some(cursor) if cursor.is_provisional => {
                WatchEnd::Compacted { resume_at: cursor.position }
            }
            _ => WatchEnd::Fired,
        };
        self.remove(id);
        out.push(Output::WatchEnded { watch: id, cause });
    }

    fn index(&mut self, filter: &Filter) -> &mut HashMap<Path, SlabSet<WatchId>, FixedState> {
        match filter {
            Filter::Node(_) => &mut self.by_node,
            Filter::Children(_) => &mut self.by_parent,
            Filter::Subtree(_) => &mut self.by_subtree,
        }
    }

    fn enter_index(&mut self, id: WatchId, filter: &Filter) {
        if let Filter::Subtree(root) = filter {
            self.subtree_roots.add(root, self.by_subtree.keys());
        }
        self.index(filter).entry(filter.path().clone()).or_default().insert(id);
    }

    fn leave_index(&mut self, id: WatchId, filter: &Filter) {
        let index = self.index(filter);
        if let Some(ids) = index.get_mut(filter.path()) {
            ids.remove(&id);
            if ids.is_empty() {
                index.remove(filter.path());
            }
        }
    }

    /// Calls `visit` with the watches of each filter that matches a change.
    fn each_match(&self, kind: EventKind, path: &Path, mut visit: impl FnMut(&SlabSet<WatchId>)) {
        if let Some(ids) = self.by_node.get(path) {
            visit(ids);
        }
        if kind.changes_children() && !self.by_parent.is_empty() {
            if let Some(ids) = path.parent_str().and_then(|parent| self.by_parent.get(parent)) {
                visit(ids);
            }
            // A watch on the children of a znode also reports the deletion of that znode.
            if kind == EventKind::Deleted {
                if let Some(ids) = self.by_parent.get(path) {
                    visit(ids);
                }
            }
        }
        if !self.by_subtree.is_empty() {
            for ids in self.subtree_roots.above(path).filter_map(|root| self.by_subtree.get(root)) {
                visit(ids);
            }
        }
    }
}

impl Cursor {
    /// Handles a transaction that has just been applied, and returns the report that it causes. If
    /// the watch has events but no credit, it begins to lag.
    fn receive<'a>(
        &mut self,
        id: WatchId,
        txn: &Transaction<'_>,
        changes: &(impl ExactSizeIterator<Item = &'a Change> + Clone),
        tick: u64,
        sharing: &mut Sharing,
        out: &mut Vec<Output>,
    ) -> Option<Access> {
        if Mutant::EventsLate.active() {
            self.lags = true;
        }
        if self.lags || self.position >= txn.zxid {
            return None;
        }
        let (events, hidden) = sharing.events(txn, changes.clone(), &self.watch, &self.identities);
        if self.watch.credit > 0 {
            self.deliver(id, txn.zxid, events, tick, sharing, out);
            return self.track_access(hidden, txn.namespace);
        }
        // A remote follower has no credit while its snapshot is being sent. A report must wait like
        // an event, or the follower would take it for one that the snapshot has made obsolete.
        if !events.is_empty() || (self.access.is_some() && hidden.exist()) {
            // An up-to-date watch has already processed everything before this transaction.
            self.position = self.position.max(txn.zxid.before());
            self.lags = true;
        }
        None
    }

    /// Returns the report that a transaction with these hidden changes causes.
    fn track_access(&mut self, hidden: HiddenChanges, namespace: &Namespace) -> Option<Access> {
        // The usual write needs no lookup in the tree.
        if !self.access.as_ref()?.is_affected_by(hidden) {
            return None;
        }
        self.check_access(hidden, namespace)
    }

    /// Looks up the permission for the watched path, and returns the report that is due.
    fn check_access(&mut self, hidden: HiddenChanges, namespace: &Namespace) -> Option<Access> {
        let tracker = self.access.as_mut()?;
        tracker.record(hidden, namespace.denies_reading(self.watch.filter.path(), &self.identities))
    }

    /// Returns the events of this watch for a transaction in the history. `changes` must have all
    /// changes of the transaction, because the ACL checks depend on them.
    fn past_events(
        &self,
        zxid: Zxid,
        mut changes: Vec<&Change>,
        namespace: &Namespace,
        sharing: &mut Sharing,
    ) -> (EventList, HiddenChanges) {
        cost::count(Unit::Visit, changes.len());
        let txn = Transaction { zxid, acls: TxnAcls::new(changes.iter().copied()), namespace };
        changes.retain(|change| self.watch.sees(change));
        sharing.events(&txn, changes.into_iter(), &self.watch, &self.identities)
    }

    /// Sends a periodic progress notification, if the watch has been idle for its interval and the
    /// tree has changed. Returns the occasion of the next check.
    fn check_progress(&mut self, id: WatchId, zxid: Zxid, tick: u64, out: &mut Vec<Output>) -> Due {
        let interval = self.watch.progress_ticks.map_or(1, |ticks| u64::from(ticks.get()));
        if matches!(self.progress_due, Some(Due::AfterZxid(_))) {
            // The intervals have gone on during the rest. Otherwise the first change would make all
            // watches report at once.
            let rested = tick.saturating_sub(self.notified_tick + 1);
            self.notified_tick += rested - rested % interval;
        }
        if self.notified_tick + interval <= tick {
            // The interval restarts even if there is nothing to report.
            self.notified_tick = tick;
            if self.notified >= zxid {
                return Due::AfterZxid(zxid);
            }
            if !self.lags && self.watch.credit > 0 {
                self.progress_requested = true;
                self.send_progress(id, zxid, tick, out);
            }
        }
        Due::AtTick(self.notified_tick + interval)
    }

    /// Delivers the events of one transaction, if there are any.
    fn deliver(
        &mut self,
        id: WatchId,
        zxid: Zxid,
        events: EventList,
        tick: u64,
        sharing: &mut Sharing,
        out: &mut Vec<Output>,
    ) {
        if events.is_empty() {
            return;
        }
        self.position = if Mutant::EventTwice.active() { zxid.before() } else { zxid };
        if self.is_provisional {
            self.fired = true;
            return;
        }
        self.notified = zxid;
        self.notified_tick = tick;
        self.fired = self.watch.once;
        let count = u32::try_from(events.len()).unwrap_or(u32::MAX);
        self.watch.credit = self.watch.credit.saturating_sub(count);
        // The host routes each output in the same turn. For a small write under many watches, that
        // takes much longer than building the events.
        cost::count(Unit::Change, 1);
        out.push(sharing.output(id, zxid, events));
    }

    /// Sends a requested progress notification, if the watch is up to date and has credit.
    fn send_progress(&mut self, id: WatchId, zxid: Zxid, tick: u64, out: &mut Vec<Output>) {
        // The mutant's "mark" is this notification.
        let lags = self.lags && !Mutant::MarkTooEarly.active();
        if !self.progress_requested || lags || self.watch.credit == 0 {
            return;
        }
        self.progress_requested = false;
        self.position = self.position.max(zxid);
        self.notified = zxid;
        self.notified_tick = tick;
        self.watch.credit -= 1;
        out.push(Output::Progress { watch: id, zxid });
    }
}

/// Returns `true` only if no change after `from` matches `filter`. It does not read the history,
/// and returns `false` if the tree alone cannot tell.
///
/// Each contender for a lock watches its znode from that znode's creation. Reading the history for
/// each of them would make a burst of contenders take quadratic time.
fn has_no_events(filter: &Filter, from: Zxid, namespace: &Namespace) -> bool {
    matches!(filter, Filter::Node(path) if namespace.is_unchanged_since(path, from))
}

/// Returns the path of the single znode that `op` writes or deletes, unless `op` is a `Create`.
fn changed_path(op: &Op) -> Option<&Path> {
    match op {
        Op::Set { path, .. }
        | Op::Put { path, .. }
        | Op::PutLeased { path, .. }
        | Op::PutWithTtl { path, .. }
        | Op::Delete { path, .. }
        | Op::DeleteIfPresent { path }
        | Op::SetAcl { path, .. } => Some(path),
        _ => None,
    }
}

/// The number of watches whose events take no longer than applying a few writes.
const FEW_WATCHES: usize = 64;
/// The maximum number of watches checked for progress per tick. The rest wait for the next tick.
const PROGRESS_PER_TICK: usize = 1024;

#[cfg(test)]
mod tests;
