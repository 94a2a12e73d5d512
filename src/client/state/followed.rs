//! The state that the host shares with the handles of a followed path (docs/design/service.md,
//! "Followers").
//!
//! A cell has a snapshot of its own, and reads the later changes from a [`Feed`], which it may
//! share with other cells. It moves to another feed when it is loaded again, or when the host
//! merges two watches of the same znodes. Its *version* counts its snapshots and transactions, and
//! tells a handle whether it has seen the newest state.
//!
//! The host records changes before it delivers any response that reflects them, so a reader sees
//! every write that was acknowledged to this client, unless the cell says that it is behind.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;

use crate::{
    base::{
        cost::{self, Unit},
        id::Zxid,
        op::{Detail, Event, EventKind, Filter, Identities, Stat},
        path::Path,
    },
    client::{
        Error,
        state::{
            feed::{Feed, NewData},
            snapshot::Snapshot,
            stream::Changes,
        },
    },
    core::request::{Caller, Watch},
    sys::task::Notify,
};

/// The state of one followed path, which the host writes and its handles read.
#[derive(Debug)]
pub(crate) struct FollowedCell {
    pub(crate) id: u64,
    pub(crate) path: Path,
    pub(crate) scope: Scope,
    pub(crate) freshness: Freshness,
    /// Whether the application has created the follower. The host then warns of a denial. A recipe
    /// decides itself what a denial means.
    pub(crate) is_of_application: bool,
    /// Notified when the version advances past the one that [`version`](Self::version) last
    /// returned, and when the denial, the lag or [`has_reports`](Self::has_reports) changes.
    pub(crate) changed: Notify,
    /// The identities against which ACLs are checked.
    who: Identities,
    /// Whether the last handle has been dropped.
    dropped: AtomicBool,
    state: Mutex<FollowedState>,
}

/// The znodes that are followed, relative to the path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// The znode at the path.
    Value,
    /// That znode and all its descendants.
    Subtree,
    /// Like `Subtree`, for a copy that is always exactly the readable subtree at one zxid.
    Mirror,
    /// Its direct children that are ephemeral, such as registrations or candidates.
    EphemeralChildren,
}

/// The state that a follower starts from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Freshness {
    /// The tree of a member that has caught up with the leader.
    CaughtUp,
    /// The member's tree as it is, which may be empty.
    Local,
}

#[derive(Debug, Default)]
struct FollowedState {
    /// The snapshot that readers have not applied yet.
    snapshot: Option<Snapshot>,
    /// The feeds with the changes after the last snapshot, oldest first. Only the last one grows.
    feeds: Vec<JoinedFeed>,
    /// The result of the first load, once there is one.
    loaded: Option<Result<(), Error>>,
    /// The error with which an ACL or a limit denies following the path.
    denial: Option<Error>,
    /// The reason why the recorded changes may lack acknowledged writes.
    lag: Option<Error>,
    /// The results of checks that readers have not applied yet.
    findings: Vec<Finding>,
    /// Whether a member reports the changes that an ACL hides from the watch.
    has_reports: bool,
    /// The reason why there will be no more changes.
    ended: Option<Error>,
}

/// A feed that a cell reads, with the offset between the versions of the two.
#[derive(Clone, Debug)]
struct JoinedFeed {
    feed: Arc<Feed>,
    /// The version of the feed when the cell joined it.
    feed_version: u64,
    /// The version of the cell at that moment.
    cell_version: u64,
}

/// The changes that readers have not applied yet.
#[derive(Debug)]
pub(crate) struct Update {
    /// Replaces all earlier state.
    pub(crate) snapshot: Option<Snapshot>,
    /// To be applied after the snapshot, in order.
    pub(crate) changes: Vec<NewData>,
    /// To be applied after the changes, which include all that precede these reads.
    pub(crate) findings: Vec<Finding>,
    /// The zxid of the state that results.
    pub(crate) zxid: Zxid,
}

/// The result of reading the znodes that a snapshot lacks, although the copy had them.
#[derive(Debug)]
pub(crate) struct Finding {
    /// The version of the cell at which the reader took that snapshot.
    pub(crate) version: u64,
    /// Those of the znodes that were deleted. The others exist.
    pub(crate) deleted: Vec<Path>,
}

impl FollowedCell {
    pub(crate) fn new(
        id: u64,
        path: Path,
        scope: Scope,
        freshness: Freshness,
        who: Identities,
    ) -> Self {
        Self {
            id,
            path,
            scope,
            freshness,
            is_of_application: false,
            changed: Notify::default(),
            who,
            dropped: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    /// Makes this a cell [of the application](Self::is_of_application).
    pub(crate) fn of_application(self) -> Self {
        Self { is_of_application: true, ..self }
    }

    /// Returns the watch that keeps this cell up to date. Its credit is unlimited, because a
    /// response could overtake the events of a watch that has run out.
    pub(crate) fn watch(&self) -> Watch {
        use EventKind::{AclChanged, Created, DataChanged, Deleted};
        Watch {
            caller: self.caller(),
            // A change of the ACL carries the data of a znode that has become readable.
            kinds: vec![Created, DataChanged, Deleted, AclChanged],
            // Each event has the content of its znode after the change, so no read is needed.
            detail: Detail::After,
            ..Watch::of(self.filter(), u32::MAX)
        }
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller::Plain(self.who.clone())
    }

    /// Returns whether the same events, snapshots and checks serve both cells.
    pub(crate) fn follows_same_as(&self, other: &Self) -> bool {
        self.path == other.path
            && self.scope == other.scope
            && self.who == other.who
            && self.is_of_application == other.is_of_application
    }

    /// Continues with the changes that `feed` records from now on, after replacing the state with
    /// `snapshot` if there is one. The previous feed must record no more changes.
    pub(crate) fn join(&self, feed: &Arc<Feed>, snapshot: Option<Snapshot>) {
        let mut state = self.state.lock();
        // A dropped cell would never leave the feed, which would keep its changes for ever.
        if self.is_dropped() {
            return;
        }
        let has_snapshot = snapshot.is_some();
        let previous_version =
            state.feeds.last().map_or(0, |last| last.version_at(last.feed.version()));
        let mut outdated = None;
        // The snapshot includes all changes that are still unread.
        if has_snapshot {
            let feeds = mem::take(&mut state.feeds);
            outdated = Some((mem::replace(&mut state.snapshot, snapshot), feeds));
        }
        // An earlier feed that has recorded nothing since the cell joined has nothing to read.
        state.feeds.retain(|joined| joined.feed.version() > joined.feed_version);
        state.feeds.push(JoinedFeed {
            feed: Arc::clone(feed),
            feed_version: feed.join(self.id, &self.changed),
            // A snapshot counts as one change.
            cell_version: previous_version + u64::from(has_snapshot),
        });
        drop(state);
        // Outside the lock: this may free the last view of an old tree.
        drop(outdated);
        if has_snapshot {
            self.changed.notify_all();
        }
    }

    /// Reports the result of loading. Only the first report counts.
    pub(crate) fn set_loaded(&self, result: Result<(), Error>) {
        if self.loaded().is_none() {
            self.state.lock().loaded = Some(result);
            self.changed.notify_all();
        }
    }

    /// Records the events of one transaction in `feed`, for all cells that follow the same znodes
    /// as this one. Adds the notifications that are due to `woken`. Returns `false` if the
    /// snapshot already reflects the transaction.
    pub(crate) fn record(&self, feed: &Feed, changes: Changes, woken: &mut Vec<Notify>) -> bool {
        if changes.zxid <= feed.snapshot_zxid {
            return false;
        }
        cost::count(Unit::Event, changes.events.len());
        let zxid = changes.zxid;
        let changes = changes.events.into_iter().map(|Event { kind, path, after, .. }| {
            let data = after.filter(|after| self.includes(&path, &after.stat)).map(Arc::from);
            // The feed drops a creation together with its deletion if no follower has read it. But
            // the cell of a single value may still hold an earlier znode, whose deletion an ACL has
            // hidden, and then needs the later deletion. So its creations are recorded as changes
            // of the data, which the feed does not drop.
            let may_replace = kind == EventKind::Created && self.scope == Scope::Value;
            let kind = if may_replace { EventKind::DataChanged } else { kind };
            (kind, (path, data))
        });
        feed.record(zxid, changes, woken);
        true
    }

    /// Reports that there will be no more changes.
    pub(crate) fn end(&self, reason: Error) {
        // This fails a call that still waits for the first load, and otherwise has no effect.
        self.set_loaded(Err(reason.clone()));
        self.state.lock().ended.get_or_insert(reason);
        self.changed.notify_all();
    }

    /// Takes the unread changes, with the version that they lead to. Calls must not overlap.
    pub(crate) fn take(&self) -> (Update, u64) {
        let mut state = self.state.lock();
        let snapshot = state.snapshot.take();
        let findings = mem::take(&mut state.findings);
        let feeds = mem::take(&mut state.feeds);
        // Only the last feed can get further changes, so the others are read for the last time.
        state.feeds.extend(feeds.last().cloned());
        // The host must not wait for the copying.
        drop(state);
        let mut changes = Vec::new();
        let mut version = 0;
        let mut zxid = Zxid::ZERO;
        for joined in feeds {
            let feed_version;
            (feed_version, zxid) = joined.feed.read(self.id, &mut changes);
            version = joined.version_at(feed_version);
        }
        (Update { snapshot, changes, findings, zxid }, version)
    }

    /// Records the result of a check, which counts as one change.
    pub(crate) fn add_finding(&self, finding: Finding) {
        let mut state = self.state.lock();
        let Some(last) = state.feeds.last_mut() else { return };
        last.cell_version += 1;
        state.findings.push(finding);
        drop(state);
        self.changed.notify_all();
    }

    /// Returns a number that grows with each change, and is 0 before the first load.
    /// [`changed`](Self::changed) is notified when it next grows.
    pub(crate) fn version(&self) -> u64 {
        let state = self.state.lock();
        let Some(last) = state.feeds.last() else { return 0 };
        last.version_at(last.feed.observe(self.id, &self.changed))
    }

    /// Returns the result of the first load, or `None` while that is in progress.
    pub(crate) fn loaded(&self) -> Option<Result<(), Error>> {
        self.state.lock().loaded.clone()
    }

    pub(crate) fn set_denial(&self, denial: Option<Error>) {
        let previous = mem::replace(&mut self.state.lock().denial, denial.clone());
        if previous != denial {
            self.changed.notify_all();
        }
    }

    pub(crate) fn set_lag(&self, lag: Option<Error>) {
        let previous = mem::replace(&mut self.state.lock().lag, lag.clone());
        if previous != lag {
            self.changed.notify_all();
        }
    }

    /// Returns the reason why the recorded changes may lack acknowledged writes. After `None`,
    /// [`take`](Self::take) has all that were acknowledged before.
    pub(crate) fn lag(&self) -> Option<Error> {
        self.state.lock().lag.clone()
    }

    pub(crate) fn set_has_reports(&self, has_reports: bool) {
        let previous = mem::replace(&mut self.state.lock().has_reports, has_reports);
        if previous != has_reports {
            self.changed.notify_all();
        }
    }

    /// Returns whether a member reports the changes that an ACL hides from this cell. None does
    /// while the cell has no watch.
    pub(crate) fn has_reports(&self) -> bool {
        self.state.lock().has_reports
    }

    pub(crate) fn denial(&self) -> Option<Error> {
        self.state.lock().denial.clone()
    }

    pub(crate) fn ended(&self) -> Option<Error> {
        self.state.lock().ended.clone()
    }

    /// Records that the last handle was dropped.
    pub(crate) fn set_dropped(&self) {
        self.dropped.store(true, Ordering::Release);
        let feeds = mem::take(&mut self.state.lock().feeds);
        // Earlier feeds no longer grow, so they need not be told.
        if let Some(last) = feeds.last() {
            last.feed.leave(self.id);
        }
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire)
    }

    pub(crate) fn filter(&self) -> Filter {
        match self.scope {
            Scope::Value => Filter::Node(self.path.clone()),
            Scope::Subtree | Scope::Mirror | Scope::EphemeralChildren => {
                Filter::Subtree(self.path.clone())
            }
        }
    }

    /// Returns whether a znode that the filter matches is in the scope. No filter selects only
    /// ephemeral children, so their watch covers the whole subtree.
    pub(crate) fn includes(&self, path: &Path, stat: &Stat) -> bool {
        self.scope != Scope::EphemeralChildren
            || (stat.owner.is_some() && path.parent_str() == Some(self.path.as_str()))
    }
}

impl JoinedFeed {
    /// Returns the version of the cell at a version of the feed.
    fn version_at(&self, feed_version: u64) -> u64 {
        self.cell_version + (feed_version - self.feed_version)
    }
}
