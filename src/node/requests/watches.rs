//! Watches: cursors over the history of changes.
//!
//! An up-to-date watch is notified of each transaction as it is applied. A watch without credit
//! stays at its position, and catches up from the bounded history when it gets more. If the history
//! no longer reaches back that far, the watch ends with `Compacted`, so events are never skipped
//! silently.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
};

use foldhash::fast::FixedState;

use crate::{
    cost::{self, Unit},
    id::{SessionId, Zxid},
    mutant::Mutant,
    namespace::{Change, Lists, Namespace},
    op::{Event, EventKind, Filter, Identities},
    path::Path,
    request::{Output, Watch, WatchEnd, WatchId},
};

#[derive(Debug, Default)]
pub(crate) struct Watches {
    cursors: BTreeMap<WatchId, Cursor>,
    /// Never iterated.
    by_node: HashMap<Path, BTreeSet<WatchId>, FixedState>,
    by_parent: HashMap<Path, BTreeSet<WatchId>, FixedState>,
    by_subtree: HashMap<Path, BTreeSet<WatchId>, FixedState>,
    /// Lagging watches that have credit to catch up.
    runnable: BTreeSet<WatchId>,
    /// Watches that end when their session is detached.
    by_session: BTreeSet<(SessionId, WatchId)>,
    /// Watches with periodic progress notifications, by the tick of their next check.
    by_progress: BTreeSet<(u64, WatchId)>,
    /// A reusable buffer for the watches that a transaction matches, with the index of each change.
    matches: Vec<(WatchId, usize)>,
    /// Changes that lagging watches have read in this drain.
    pub(in crate::node) caught_up: usize,
    tick: u64,
}

#[derive(Debug)]
struct Cursor {
    watch: Watch,
    /// The identities for ACL checks. A session's identities do not change during an attachment,
    /// and the watch ends with the attachment.
    who: Identities,
    /// Every event up to this zxid has been delivered or does not match.
    last: Zxid,
    lags: bool,
    /// Whether this is a one-shot watch that has fired.
    fired: bool,
    /// Whether a progress notification has been requested.
    progress_requested: bool,
    /// The zxid of the last event or progress notification.
    notified: Zxid,
    /// The tick of the last event or progress notification.
    notified_tick: u64,
    /// The tick under which the watch is stored in `by_progress`.
    progress_due: Option<u64>,
}

impl Watches {
    /// Adds a watch for the changes after `from`. `zxid` is the last applied transaction.
    pub(crate) fn insert(
        &mut self,
        id: WatchId,
        watch: Watch,
        who: Identities,
        from: Zxid,
        zxid: Zxid,
    ) {
        self.index(&watch.filter).entry(watch.filter.path().clone()).or_default().insert(id);
        let lags = from < zxid && !Mutant::WatchStartsLate.active();
        if lags && watch.credit > 0 {
            self.runnable.insert(id);
        }
        let session = watch.caller.session();
        self.by_session.extend(session.map(|session| (session, id)));
        let due = watch.progress_ticks.map(|ticks| self.tick + u64::from(ticks.get()));
        self.by_progress.extend(due.map(|due| (due, id)));
        let cursor = Cursor {
            watch,
            who,
            last: from,
            lags,
            fired: false,
            progress_requested: false,
            notified: from,
            notified_tick: self.tick,
            progress_due: due,
        };
        self.cursors.insert(id, cursor);
    }

    pub(crate) fn remove(&mut self, id: WatchId) {
        let Some(cursor) = self.cursors.remove(&id) else {
            return;
        };
        self.runnable.remove(&id);
        if let Some(session) = cursor.watch.caller.session() {
            self.by_session.remove(&(session, id));
        }
        if let Some(due) = cursor.progress_due {
            self.by_progress.remove(&(due, id));
        }
        let path = cursor.watch.filter.path();
        let index = self.index(&cursor.watch.filter);
        if let Some(ids) = index.get_mut(path) {
            ids.remove(&id);
            if ids.is_empty() {
                index.remove(path);
            }
        }
    }

    /// Allows a watch to deliver `events` more events.
    pub(crate) fn credit(&mut self, id: WatchId, events: u32) {
        if let Some(cursor) = self.cursors.get_mut(&id) {
            cursor.watch.credit = cursor.watch.credit.saturating_add(events);
            if cursor.lags && cursor.watch.credit > 0 && !Mutant::WatchFallsSilent.active() {
                self.runnable.insert(id);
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
            // Once it has credit, it catches up immediately and reports its progress.
            cursor.last = cursor.last.max(zxid);
            cursor.lags = true;
        }
        cursor.send_progress(id, zxid, self.tick, out);
    }

    /// Sends progress notifications for watches that have been idle for their interval.
    pub(crate) fn tick(&mut self, tick: u64, zxid: Zxid, out: &mut Vec<Output>) {
        self.tick = tick;
        if Mutant::EventsLate.active() {
            self.runnable.extend(self.cursors.keys());
        }
        for _ in 0..PROGRESS_PER_TICK {
            let Some(&(due, id)) = self.by_progress.first().filter(|(due, _)| *due <= tick) else {
                return;
            };
            self.by_progress.remove(&(due, id));
            let Some(cursor) = self.cursors.get_mut(&id) else {
                continue;
            };
            let ticks = cursor.watch.progress_ticks.map_or(1, |ticks| u64::from(ticks.get()));
            if cursor.notified_tick + ticks <= tick {
                if cursor.notified < zxid && !cursor.lags && cursor.watch.credit > 0 {
                    cursor.progress_requested = true;
                    cursor.send_progress(id, zxid, tick, out);
                }
                cursor.notified_tick = tick;
            }
            let due = cursor.notified_tick + ticks;
            cursor.progress_due = Some(due);
            self.by_progress.insert((due, id));
        }
    }

    /// Delivers one transaction to the matching watches, subject to ACLs. All `changes` must have
    /// the same zxid.
    pub(crate) fn fire(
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
            self.each_match(change, |id| matches.push((id, at)));
        }
        matches.sort_unstable();
        let lists = Lists::new(changes);
        for its in matches.chunk_by(|one, next| one.0 == next.0) {
            let id = its[0].0;
            let Some(cursor) = self.cursors.get_mut(&id) else {
                continue;
            };
            cursor.lags |= Mutant::EventsLate.active();
            if cursor.lags || cursor.last >= zxid {
                continue;
            }
            let any = cursor.watch.kinds.is_empty();
            let its = its.iter().map(|&(_, at)| &changes[at]);
            let its = its.filter(|change| any || cursor.watch.sees(change));
            let events = its.filter_map(|change| cursor.event(&lists, change, namespace));
            let events: Vec<Event> = events.collect();
            if events.is_empty() {
                continue;
            }
            if cursor.watch.credit == 0 {
                // An up-to-date watch has already processed everything before this transaction.
                cursor.last = cursor.last.max(zxid.before());
                cursor.lags = true;
                continue;
            }
            cursor.deliver(id, zxid, events, self.tick, out);
            if cursor.fired {
                self.end_fired(id, out);
            }
        }
        matches.clear();
        self.matches = matches;
    }

    /// Advances lagging watches through the history, up to the limit for one drain.
    pub(crate) fn catch_up(&mut self, namespace: &Namespace, out: &mut Vec<Output>) {
        while let Some(&id) = self.runnable.first() {
            if self.caught_up >= CATCH_UP_MAX {
                return;
            }
            let Some(cursor) = self.cursors.get_mut(&id) else {
                self.runnable.remove(&id);
                continue;
            };
            match namespace.changes_after(cursor.last) {
                Some(history) => {
                    // Each contender watches its znode from that znode's creation. Reading the
                    // history for each of them would make a burst take quadratic time.
                    let has_no_events = matches!(&cursor.watch.filter, Filter::Node(path)
                        if namespace.is_unchanged_since(path, cursor.last));
                    let history = history.take_while(|_| !has_no_events).peekable();
                    let tick = self.tick;
                    let read = &mut self.caught_up;
                    let done = cursor.replay_history(id, history, namespace, tick, read, out);
                    if done {
                        self.runnable.remove(&id);
                        if cursor.fired {
                            self.end_fired(id, out);
                        }
                    }
                }
                None => {
                    self.remove(id);
                    let cause = WatchEnd::Compacted { resume_at: namespace.watch_floor() };
                    out.push(Output::WatchEnded { watch: id, cause });
                }
            }
        }
    }

    /// Handles a snapshot that replaces the tree at `zxid`. Every watch resumes from the snapshot's
    /// history, or ends if that does not reach back far enough.
    pub(crate) fn installed(&mut self, zxid: Zxid) {
        for (&id, cursor) in &mut self.cursors {
            if !cursor.lags && !Mutant::EventTwice.active() {
                cursor.last = cursor.last.max(zxid);
            }
            cursor.lags = true;
            if cursor.watch.credit > 0 {
                self.runnable.insert(id);
            }
        }
    }

    /// Ends the watches of a session that was detached.
    pub(crate) fn detach(&mut self, session: SessionId, out: &mut Vec<Output>) {
        let its = (session, WatchId(0))..=(session, WatchId(u64::MAX));
        for (_, id) in self.by_session.range(its).copied().collect::<Vec<_>>() {
            self.remove(id);
            out.push(Output::WatchEnded { watch: id, cause: WatchEnd::Detached });
        }
    }

    /// Ends all watches because the node has stopped.
    pub(crate) fn end_all(&mut self, out: &mut Vec<Output>) {
        let ended = |&watch| Output::WatchEnded { watch, cause: WatchEnd::NodeEnded };
        out.extend(self.cursors.keys().map(ended));
        *self = Self::default();
    }

    pub(crate) fn len(&self) -> usize {
        self.cursors.len()
    }

    /// Returns the first watch that is behind, and cannot catch up for lack of credit.
    pub(crate) fn first_without_credit(&self) -> Option<WatchId> {
        let mut cursors = self.cursors.iter();
        cursors.find(|(_, it)| it.lags && it.watch.credit == 0).map(|(id, _)| *id)
    }

    pub(crate) fn wants_catch_up(&self) -> bool {
        !self.runnable.is_empty()
    }

    fn end_fired(&mut self, id: WatchId, out: &mut Vec<Output>) {
        self.remove(id);
        out.push(Output::WatchEnded { watch: id, cause: WatchEnd::Fired });
    }

    fn index(&mut self, filter: &Filter) -> &mut HashMap<Path, BTreeSet<WatchId>, FixedState> {
        match filter {
            Filter::Node(_) => &mut self.by_node,
            Filter::Children(_) => &mut self.by_parent,
            Filter::Subtree(_) => &mut self.by_subtree,
        }
    }

    fn each_match(&self, change: &Change, mut tell: impl FnMut(WatchId)) {
        let Some(kind) = change.kind else {
            return;
        };
        if let Some(ids) = self.by_node.get(&change.path) {
            ids.iter().copied().for_each(&mut tell);
        }
        if kind.is_of_parent() && !self.by_parent.is_empty() {
            let ids = change.path.parent_str().and_then(|parent| self.by_parent.get(parent));
            let own = self.by_parent.get(&change.path).filter(|_| kind == EventKind::Deleted);
            ids.into_iter().chain(own).flatten().copied().for_each(&mut tell);
        }
        if !self.by_subtree.is_empty() {
            let ids = change.path.upward().filter_map(|path| self.by_subtree.get(path));
            ids.flatten().copied().for_each(&mut tell);
        }
    }
}

impl Cursor {
    /// Delivers whole transactions while there is credit. Returns `true` if the watch has caught
    /// up, fired or run out of credit, and `false` if the limit for one drain was reached.
    fn replay_history<'a>(
        &mut self,
        id: WatchId,
        mut history: std::iter::Peekable<impl Iterator<Item = &'a Change>>,
        namespace: &Namespace,
        tick: u64,
        read: &mut usize,
        out: &mut Vec<Output>,
    ) -> bool {
        loop {
            let Some(at) = history.peek().map(|change| change.zxid) else {
                let zxid = namespace.zxid();
                self.last = self.last.max(zxid);
                self.lags = self.progress_requested && self.watch.credit == 0;
                self.send_progress(id, zxid, tick, out);
                return true;
            };
            if self.watch.credit == 0 || self.fired {
                return true;
            }
            if *read >= CATCH_UP_MAX {
                return false;
            }
            let txn: Vec<&Change> =
                std::iter::from_fn(|| history.next_if(|change| change.zxid == at)).collect();
            *read += txn.len();
            cost::count(Unit::Visit, txn.len());
            let (lists, mut events) = (Lists::new(txn.iter().copied()), Vec::new());
            for change in txn.into_iter().filter(|change| self.watch.sees(change)) {
                events.extend(self.event(&lists, change, namespace));
            }
            if events.is_empty() {
                self.last = at;
            } else {
                self.deliver(id, at, events, tick, out);
            }
        }
    }

    /// Returns the event for a change, if the ACLs allow the watcher to see it.
    fn event(&self, lists: &Lists<'_>, change: &Change, namespace: &Namespace) -> Option<Event> {
        cost::count(Unit::Event, 1);
        let may = namespace.learns(lists, change, &self.who)?;
        let mut event = change.event(self.watch.detail.min(may))?;
        if self.who.is_super() {
            event.acl = change.acl().cloned();
            let listed = event.kind.is_of_parent();
            event.acl_above = namespace.acl_above(lists, change).filter(|_| listed).cloned();
        }
        Some(event)
    }

    fn deliver(
        &mut self,
        id: WatchId,
        zxid: Zxid,
        events: Vec<Event>,
        tick: u64,
        out: &mut Vec<Output>,
    ) {
        self.last = if Mutant::EventTwice.active() { zxid.before() } else { zxid };
        (self.notified, self.notified_tick) = (zxid, tick);
        self.fired = self.watch.once;
        let count = u32::try_from(events.len()).unwrap_or(u32::MAX);
        self.watch.credit = self.watch.credit.saturating_sub(count);
        out.push(Output::Events { watch: id, zxid, events });
    }

    /// Sends a requested progress notification, if the watch is up to date and has credit.
    fn send_progress(&mut self, id: WatchId, zxid: Zxid, tick: u64, out: &mut Vec<Output>) {
        let lags = self.lags && !Mutant::MarkTooEarly.active();
        if !self.progress_requested || lags || self.watch.credit == 0 {
            return;
        }
        self.progress_requested = false;
        self.last = self.last.max(zxid);
        (self.notified, self.notified_tick) = (zxid, tick);
        self.watch.credit -= 1;
        out.push(Output::Progress { watch: id, zxid });
    }
}

/// The maximum number of changes that lagging watches read in one drain.
const CATCH_UP_MAX: usize = 16_384;
/// The maximum number of watches checked for progress per tick. The rest wait for the next tick.
const PROGRESS_PER_TICK: usize = 1024;
