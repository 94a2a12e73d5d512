//! The state that the host shares with the handles of a followed path.
//!
//! The host records changes before it delivers any response that reflects them, so a reader sees
//! every write that was acknowledged to this client. Only the newest unread state of each path is
//! kept.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    mem,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    client::Error,
    id::Zxid,
    namespace::{Contents, View},
    op::{Content, Detail, Event, EventKind, Filter, Identities, OpError},
    path::Path,
    remote::ZnodeEntry,
    request::{Caller, Watch},
    task::Notify,
};

#[derive(Debug)]
pub(crate) struct FollowedCell {
    pub(crate) id: u64,
    pub(crate) path: Path,
    pub(crate) scope: Scope,
    pub(crate) freshness: Freshness,
    /// Notified when [`version`](Self::version) changes.
    pub(crate) changed: Notify,
    who: Identities,
    dropped: AtomicBool,
    state: Mutex<FollowedState>,
}

/// The znodes that are followed, relative to the path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    Value,
    Subtree,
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
    unread: Update,
    version: u64,
    /// The zxid of the newest snapshot, which already reflects all events up to it.
    snapshot_zxid: Zxid,
    /// The result of the first load, once there is one.
    loaded: Option<Result<(), Error>>,
    /// The reason why there will be no more changes.
    ended: Option<Error>,
}

/// The changes that readers have not applied yet.
#[derive(Debug, Default)]
pub(crate) struct Update {
    /// Replaces all earlier state.
    pub(crate) snapshot: Option<Snapshot>,
    /// To be applied after the snapshot.
    pub(crate) changes: BTreeMap<Path, Change>,
}

#[derive(Debug)]
pub(crate) struct Change {
    /// `None` if the znode was deleted.
    pub(crate) data: Option<Bytes>,
    /// Whether the znode was created after the last read, so that deleting it cancels the change.
    is_new: bool,
}

/// The followed znodes at one zxid.
#[derive(Debug)]
pub(crate) struct Snapshot {
    first: Vec<ZnodeEntry>,
    /// The remainder of a large subtree, which is walked by the reader instead of the host.
    rest: Option<Box<Contents>>,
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
            changed: Notify::default(),
            who,
            dropped: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    /// Returns the watch that keeps this cell up to date. Its credit is unlimited, because a
    /// response could overtake the events of a watch that has run out.
    pub(crate) fn watch(&self) -> Watch {
        use EventKind::{AclChanged, Created, DataChanged, Deleted};
        Watch {
            caller: Caller::Plain(self.who.clone()),
            // A change of the ACL carries the data of a znode that has become readable.
            kinds: vec![Created, DataChanged, Deleted, AclChanged],
            detail: Detail::After,
            ..Watch::of(self.filter(), u32::MAX)
        }
    }

    /// Replaces the state with that of a member's own tree.
    pub(crate) fn load_view(&self, view: View) {
        let is_hidden = matches!(view.stat(&self.path), Err(OpError::NoAuth { .. }));
        if is_hidden && self.scope == Scope::Value && self.version() > 0 {
            // The last known value stays.
            self.state.lock().snapshot_zxid = view.zxid();
            return;
        }
        let zxid = view.zxid();
        let mut contents = Contents::new(view, &self.filter());
        let first = contents.by_ref().take(EAGER_ZNODES);
        let first: Vec<_> = first.map(|(path, content)| ZnodeEntry { path, content }).collect();
        let rest = (first.len() == EAGER_ZNODES).then(|| Box::new(contents));
        self.load(zxid, Snapshot { first, rest });
    }

    /// Replaces the state with the znodes that a member has sent.
    pub(crate) fn load_znodes(&self, zxid: Zxid, znodes: Vec<ZnodeEntry>) {
        self.load(zxid, Snapshot { first: znodes, rest: None });
    }

    /// Reports the result of loading. Only the first report counts.
    pub(crate) fn set_loaded(&self, result: Result<(), Error>) {
        if self.loaded().is_none() {
            self.state.lock().loaded = Some(result);
            self.changed.notify_all();
        }
    }

    /// Records the events of one transaction.
    pub(crate) fn apply(&self, events: Vec<Event>) {
        let mut state = self.state.lock();
        let before = state.version;
        for Event { zxid, kind, path, after, .. } in events {
            if zxid <= state.snapshot_zxid {
                continue;
            }
            state.version = before + 1;
            let data = after.filter(|after| self.includes(&path, after)).map(|after| after.data);
            match state.unread.changes.entry(path) {
                Entry::Occupied(entry) if data.is_none() && entry.get().is_new => {
                    entry.remove();
                }
                Entry::Occupied(mut entry) => entry.get_mut().data = data,
                Entry::Vacant(entry) => {
                    let is_new = kind == EventKind::Created && self.scope != Scope::Value;
                    entry.insert(Change { data, is_new });
                }
            }
        }
        let has_changed = state.version > before;
        drop(state);
        if has_changed {
            self.changed.notify_all();
        }
    }

    /// Reports that there will be no more changes.
    pub(crate) fn end(&self, reason: Error) {
        self.set_loaded(Err(reason.clone()));
        self.state.lock().ended.get_or_insert(reason);
        self.changed.notify_all();
    }

    /// Takes the unread changes, with the version that they lead to.
    pub(crate) fn take(&self) -> (Update, u64) {
        let mut state = self.state.lock();
        (mem::take(&mut state.unread), state.version)
    }

    /// Reads a snapshot of this cell into a map.
    pub(crate) fn read(&self, snapshot: Snapshot) -> BTreeMap<Path, Bytes> {
        let first = snapshot.first.into_iter().map(|znode| (znode.path, znode.content));
        first
            .chain(snapshot.rest.into_iter().flatten())
            .filter(|(path, content)| self.includes(path, content))
            .map(|(path, content)| (path, content.data))
            .collect()
    }

    /// Returns a number that grows with each change, and is 0 before the first load.
    pub(crate) fn version(&self) -> u64 {
        self.state.lock().version
    }

    pub(crate) fn loaded(&self) -> Option<Result<(), Error>> {
        self.state.lock().loaded.clone()
    }

    pub(crate) fn ended(&self) -> Option<Error> {
        self.state.lock().ended.clone()
    }

    /// Records that the last handle was dropped.
    pub(crate) fn set_dropped(&self) {
        self.dropped.store(true, Ordering::Release);
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Acquire)
    }

    fn load(&self, zxid: Zxid, snapshot: Snapshot) {
        let update = Update { snapshot: Some(snapshot), changes: BTreeMap::new() };
        let mut state = self.state.lock();
        state.snapshot_zxid = zxid;
        state.version += 1;
        let outdated = mem::replace(&mut state.unread, update);
        drop(state);
        // Outside the lock: this may free the last view of an old tree.
        drop(outdated);
        self.changed.notify_all();
    }

    fn filter(&self) -> Filter {
        match self.scope {
            Scope::Value => Filter::Node(self.path.clone()),
            Scope::Subtree | Scope::EphemeralChildren => Filter::Subtree(self.path.clone()),
        }
    }

    fn includes(&self, path: &Path, content: &Content) -> bool {
        self.scope != Scope::EphemeralChildren
            || (content.stat.owner.is_some() && path.parent_str() == Some(self.path.as_str()))
    }
}

/// A subtree below this size is copied at once, so that an unread follower retains no old tree.
const EAGER_ZNODES: usize = 256;
