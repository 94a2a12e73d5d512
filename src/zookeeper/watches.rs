//! The watch table of a listener, with ZooKeeper's semantics (`WatchManager`, `DataTree`).
//!
//! Data and existence watches are the same kind. They fire once, as do child watches. Persistent
//! watches report data and child changes of one znode. Recursive watches report changes to the
//! znodes of a subtree, but not `NodeChildrenChanged`. A connection gets each event once, even if
//! several of its watches match.
//!
//! The watches of a connection that [lags](super::backlog) are in a separate [`Lane`], and are
//! triggered when a change leaves the backlog.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
};

use foldhash::fast::FixedState;

use crate::{
    base::{
        op::{Event, EventKind},
        path::{Path, SubtreeRoots},
    },
    zookeeper::code::{ErrorCode, EventType, WatcherType},
};

/// The watches of all connections of one listener, keyed by connection id.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    data: Index,
    children: Index,
    persistent: Index,
    recursive: Index,
    recursive_roots: SubtreeRoots,
    /// The same watches, indexed by connection.
    by_connection: HashMap<u64, Own, FixedState>,
    /// The total number of watches.
    count: usize,
    /// The memory used by the watches of all connections.
    held_bytes: usize,
    /// The number of watches that ZooKeeper would have in each of its [`TABLES`]. Only the
    /// monitoring commands use this.
    in_table: [usize; 2],
    /// The connections in [`Lane::Lagging`].
    lagging: BTreeSet<u64>,
    /// The connections that began to lag after the change at the front of the backlog. They were
    /// notified of that change directly, so it must not trigger their watches again.
    ahead: BTreeSet<u64>,
}

/// The connections that watch each path, by [`Lane`].
type Index = HashMap<Path, [BTreeSet<u64>; 2], FixedState>;

/// The time at which the watches of a connection are triggered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// When a change arrives from the member.
    Current,
    /// When a change leaves the backlog.
    Lagging,
}

/// The watches of one connection.
#[derive(Debug, Default)]
struct Own {
    all: BTreeSet<(Kind, Path)>,
    held_bytes: usize,
}

/// The kind of a watch. Other code relies on this order, in which the one-shot kinds come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub(super) enum Kind {
    Data,
    Children,
    Persistent,
    Recursive,
}

impl Watches {
    /// Sets a watch for a connection that may have at most `watches_max` of them. Duplicates have
    /// no effect.
    pub(super) fn add(
        &mut self,
        (connection, watches_max): (u64, usize),
        kind: Kind,
        path: Path,
    ) -> Result<(), ErrorCode> {
        let own = self.by_connection.entry(connection).or_default();
        let key = (kind, path.clone());
        // Setting a watch again succeeds even at the limit.
        if own.all.len() >= watches_max {
            return if own.all.contains(&key) { Ok(()) } else { Err(ErrorCode::QuotaExceeded) };
        }
        if own.all.insert(key) {
            own.held_bytes += held_by(&path);
            self.held_bytes += held_by(&path);
            self.count += 1;
            self.tally(connection, kind, &path, |count| *count += 1);
            let lane = self.lane_of(connection);
            if kind == Kind::Recursive {
                self.recursive_roots.add(&path, self.recursive.keys());
            }
            self.index(kind).entry(path).or_default()[lane as usize].insert(connection);
        }
        Ok(())
    }

    /// Removes a connection's matching watches on `path`. Returns whether there were any.
    pub(super) fn remove(
        &mut self,
        connection: u64,
        watcher_type: WatcherType,
        path: &Path,
    ) -> bool {
        let mut removed = false;
        for kind in kinds_of(watcher_type) {
            removed |= self.remove_one(connection, *kind, path);
        }
        removed
    }

    /// Returns whether a connection has a matching watch on `path`.
    pub(super) fn has(&self, connection: u64, watcher_type: WatcherType, path: &Path) -> bool {
        let own = self.by_connection.get(&connection);
        let has = |kind: &Kind| own.is_some_and(|own| own.all.contains(&(*kind, path.clone())));
        kinds_of(watcher_type).iter().any(has)
    }

    /// Returns whether a connection has only one-shot watches, and not many of them.
    pub(super) fn can_fire_only_a_few_times(&self, connection: u64) -> bool {
        let Some(own) = self.by_connection.get(&connection) else { return true };
        // The kinds that stay after they have fired sort last.
        let has_lasting = own.all.last().is_some_and(|(kind, _)| *kind >= Kind::Persistent);
        !has_lasting && own.all.len() <= FEW_ONE_SHOT_WATCHES
    }

    /// Moves a connection to [`Lane::Lagging`]. Its watches are not triggered there until
    /// [`resume`](Self::resume).
    pub(super) fn begin_lag(&mut self, connection: u64) {
        self.lagging.insert(connection);
        self.ahead.insert(connection);
        self.move_watches(connection, Lane::Current, Lane::Lagging);
    }

    /// Records that the backlog has reached the change at which a connection began to lag.
    pub(super) fn resume(&mut self, connection: u64) {
        self.ahead.remove(&connection);
    }

    /// Moves all connections back to [`Lane::Current`], and returns those that have lagged.
    pub(super) fn end_lag(&mut self) -> BTreeSet<u64> {
        let lagging = mem::take(&mut self.lagging);
        self.ahead.clear();
        for &connection in &lagging {
            self.move_watches(connection, Lane::Lagging, Lane::Current);
        }
        lagging
    }

    pub(super) fn has_lagging(&self) -> bool {
        !self.lagging.is_empty()
    }

    fn lane_of(&self, connection: u64) -> Lane {
        if self.lagging.contains(&connection) { Lane::Lagging } else { Lane::Current }
    }

    /// Returns the number of watches of lagging connections that `event` would trigger now.
    pub(super) fn count_lagging(&self, event: &Event) -> usize {
        let count = |index: &Index, path: &str| {
            index.get(path).map_or(0, |lanes| lanes[Lane::Lagging as usize].len())
        };
        let path = event.path.as_str();
        let mut total = count(&self.data, path) + count(&self.persistent, path);
        let roots = self.recursive_roots.above(&event.path);
        total += roots.map(|root| count(&self.recursive, root)).sum::<usize>();
        if event.kind.changes_children() {
            if let Some(parent) = event.path.parent_str() {
                total += count(&self.children, parent) + count(&self.persistent, parent);
            }
        }
        total
    }

    /// Removes all watches of a closed connection.
    pub(crate) fn leave(&mut self, connection: u64) {
        let own = self.by_connection.get(&connection);
        let all: Vec<(Kind, Path)> = own.into_iter().flat_map(|own| &own.all).cloned().collect();
        for (kind, path) in all {
            self.remove_one(connection, kind, &path);
        }
        self.by_connection.remove(&connection);
        self.lagging.remove(&connection);
        self.ahead.remove(&connection);
    }

    /// Triggers the watches that match `event`, and calls `notify` for each notification in
    /// ZooKeeper's order. Pass each one to [`Connection::event`](super::Connection::event).
    pub(crate) fn fire(&mut self, event: &Event, notify: impl FnMut(u64, EventType, &Path)) {
        self.fire_in(Lane::Current, event, notify);
    }

    /// Does what [`fire`](Self::fire) does, for the connections in `lane`.
    pub(super) fn fire_in(
        &mut self,
        lane: Lane,
        event: &Event,
        mut notify: impl FnMut(u64, EventType, &Path),
    ) {
        if self.is_empty() {
            return;
        }
        let path = &event.path;
        let kind = event.kind;
        let event_type = match kind {
            EventKind::Created => EventType::NodeCreated,
            EventKind::DataChanged => EventType::NodeDataChanged,
            EventKind::Deleted => EventType::NodeDeleted,
            // ZooKeeper has no event for this.
            EventKind::AclChanged => return,
        };
        let mut recipients = self.take(lane, Kind::Data, path);
        recipients.extend(self.triggered(lane, &self.persistent, path.as_str()));
        if !self.recursive.is_empty() {
            let roots = self.recursive_roots.above(path);
            recipients.extend(roots.flat_map(|root| self.triggered(lane, &self.recursive, root)));
        }
        // A deletion also triggers the child watches on the znode itself.
        if kind == EventKind::Deleted {
            recipients.extend(self.take(lane, Kind::Children, path));
        }
        for &connection in &recipients {
            notify(connection, event_type, path);
        }
        // Only a creation or a deletion changes the children of the parent.
        if kind == EventKind::DataChanged {
            return;
        }
        // No watch could report that, so save the cost of building the parent's path.
        if self.children.is_empty() && self.persistent.is_empty() {
            return;
        }
        if let Some(parent) = path.parent() {
            let mut recipients = self.take(lane, Kind::Children, &parent);
            recipients.extend(self.triggered(lane, &self.persistent, parent.as_str()));
            for &connection in &recipients {
                notify(connection, EventType::NodeChildrenChanged, &parent);
            }
        }
    }

    /// Returns the number of watches.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns whether no connection has a watch.
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the bytes used by all watches.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the bytes used by the watches of one connection.
    pub(super) fn held_bytes_of(&self, connection: u64) -> usize {
        self.by_connection.get(&connection).map_or(0, |own| own.held_bytes)
    }

    /// Returns the number of watches as ZooKeeper counts them, summed over its data and child
    /// tables.
    pub(super) fn len_in_tables(&self) -> usize {
        self.in_table.iter().sum()
    }

    /// Returns the numbers of connections, paths and watches in ZooKeeper's data table, which has
    /// all kinds except child watches.
    pub(super) fn summary(&self) -> (usize, usize, usize) {
        let is_in_data_table = |own: &&Own| {
            // The watches are sorted by kind, so if there are other kinds than child watches, one
            // is at either end.
            let ends = [own.all.first(), own.all.last()];
            ends.into_iter().flatten().any(|(kind, _)| *kind != Kind::Children)
        };
        let connections = self.by_connection.values().filter(is_in_data_table).count();
        let paths = self.paths_of_data().count();
        (connections, paths, self.in_table[0])
    }

    /// Returns each connection with the paths of its data and persistent watches.
    pub(super) fn by_connection(&self) -> impl Iterator<Item = (u64, impl Iterator<Item = &Path>)> {
        self.by_connection.iter().map(|(&connection, own)| {
            let of_data = own.all.iter().filter(|(kind, _)| *kind != Kind::Children);
            // A path may have watches of several kinds, and is listed only for the first of them.
            let has = |kind, path: &Path| own.all.contains(&(kind, path.clone()));
            let distinct = of_data.filter(move |(kind, path)| match kind {
                Kind::Data | Kind::Children => true,
                Kind::Persistent => !has(Kind::Data, path),
                Kind::Recursive => !has(Kind::Data, path) && !has(Kind::Persistent, path),
            });
            (connection, distinct.map(|(_, path)| path))
        })
    }

    /// Returns each path that has data or persistent watches, with the watching connections.
    pub(super) fn by_path(&self) -> impl Iterator<Item = (&Path, BTreeSet<u64>)> {
        self.paths_of_data().map(|path| {
            let indexes = [&self.data, &self.persistent, &self.recursive];
            let all = indexes.into_iter().filter_map(|index| index.get(path)).flatten().flatten();
            (path, all.copied().collect())
        })
    }

    /// Returns each path that has a watch other than a child watch, once.
    fn paths_of_data(&self) -> impl Iterator<Item = &Path> {
        let persistent = self.persistent.keys().filter(|path| !self.data.contains_key(*path));
        let recursive = self.recursive.keys();
        let recursive = recursive
            .filter(|path| !self.data.contains_key(*path) && !self.persistent.contains_key(*path));
        self.data.keys().chain(persistent).chain(recursive)
    }

    /// Returns the connections in `lane` whose watches on `path` are triggered by a change.
    fn triggered<'a>(
        &'a self,
        lane: Lane,
        index: &'a Index,
        path: &str,
    ) -> impl Iterator<Item = u64> + use<'a> {
        let watching = index.get(path).into_iter().flat_map(move |lanes| &lanes[lane as usize]);
        let is_triggered =
            move |connection: &u64| lane == Lane::Current || !self.ahead.contains(connection);
        watching.copied().filter(is_triggered)
    }

    fn move_watches(&mut self, connection: u64, from: Lane, to: Lane) {
        let Some(own) = self.by_connection.remove(&connection) else { return };
        for (kind, path) in &own.all {
            let lanes = self.index(*kind).get_mut(path).expect("each watch is in its index");
            lanes[from as usize].remove(&connection);
            lanes[to as usize].insert(connection);
        }
        self.by_connection.insert(connection, own);
    }

    /// Removes the one-shot watches on `path` that a change triggers in `lane`, and returns their
    /// connections.
    fn take(&mut self, lane: Lane, kind: Kind, path: &Path) -> BTreeSet<u64> {
        let Some(mut lanes) = self.index(kind).remove(path) else {
            return BTreeSet::new();
        };
        let mut taken = mem::take(&mut lanes[lane as usize]);
        // The watches of connections that are ahead of this change stay set.
        if lane == Lane::Lagging {
            lanes[lane as usize] = &taken & &self.ahead;
            taken.retain(|connection| !self.ahead.contains(connection));
        }
        if !lanes.iter().all(BTreeSet::is_empty) {
            self.index(kind).insert(path.clone(), lanes);
        }
        for connection in &taken {
            self.remove_entry(*connection, kind, path);
        }
        taken
    }

    /// Removes a watch from both indexes. Returns whether it existed.
    fn remove_one(&mut self, connection: u64, kind: Kind, path: &Path) -> bool {
        let removed = self.remove_entry(connection, kind, path);
        if removed {
            unlist(self.index(kind), path, connection);
        }
        removed
    }

    /// Removes a watch from the index by connection.
    fn remove_entry(&mut self, connection: u64, kind: Kind, path: &Path) -> bool {
        let Some(own) = self.by_connection.get_mut(&connection) else {
            return false;
        };
        if !own.all.remove(&(kind, path.clone())) {
            return false;
        }
        own.held_bytes -= held_by(path);
        self.held_bytes -= held_by(path);
        self.count -= 1;
        debug_assert_eq!(self.count == 0, self.held_bytes == 0, "watch accounting is inconsistent");
        self.tally(connection, kind, path, |count| *count -= 1);
        true
    }

    /// Updates `in_table` for an added or removed watch, by applying `count`, which increments or
    /// decrements. A table counts a connection once for each path, so its number changes only if
    /// the connection has no other watch of that table on the path.
    fn tally(&mut self, connection: u64, kind: Kind, path: &Path, count: impl Fn(&mut usize)) {
        // Without persistent or recursive watches, each table has only one kind, so the lookups can
        // be skipped.
        let involves_persistent =
            !self.persistent.is_empty() || !self.recursive.is_empty() || kind > Kind::Children;
        let own = if involves_persistent { self.by_connection.get(&connection) } else { None };
        for (table, in_table) in TABLES.iter().zip(&mut self.in_table) {
            let mut others = table.iter().filter(|other| **other != kind);
            let has =
                |other: &Kind| own.is_some_and(|own| own.all.contains(&(*other, path.clone())));
            if table.contains(&kind) && !others.any(has) {
                count(in_table);
            }
        }
    }

    fn index(&mut self, kind: Kind) -> &mut Index {
        match kind {
            Kind::Data => &mut self.data,
            Kind::Children => &mut self.children,
            Kind::Persistent => &mut self.persistent,
            Kind::Recursive => &mut self.recursive,
        }
    }
}

/// Removes a connection from the watchers of `path`, and the entry if it becomes empty.
fn unlist(index: &mut Index, path: &Path, connection: u64) {
    if let Some(lanes) = index.get_mut(path) {
        for connections in &mut *lanes {
            connections.remove(&connection);
        }
        if lanes.iter().all(BTreeSet::is_empty) {
            index.remove(path);
        }
    }
}

/// Estimates the memory of a watch: its path and its entries in both indexes.
fn held_by(path: &Path) -> usize {
    INDEX_ENTRIES_BYTES + path.as_str().len()
}

fn kinds_of(watcher_type: WatcherType) -> &'static [Kind] {
    match watcher_type {
        WatcherType::Children => &[Kind::Children],
        WatcherType::Data => &[Kind::Data],
        WatcherType::Persistent => &[Kind::Persistent],
        WatcherType::PersistentRecursive => &[Kind::Recursive],
        WatcherType::Any => &[Kind::Data, Kind::Children, Kind::Persistent, Kind::Recursive],
    }
}

/// The estimated memory of a watch's entries in the indexes by path and by connection.
const INDEX_ENTRIES_BYTES: usize = 384;
/// ZooKeeper's data and child watch tables. Persistent watches are in both. Each table has at most
/// one entry per connection and path.
const TABLES: [[Kind; 3]; 2] = [
    [Kind::Data, Kind::Persistent, Kind::Recursive],
    [Kind::Children, Kind::Persistent, Kind::Recursive],
];

/// A connection that has at most this many watches, all of them one-shot, never lags. Setting each
/// watch needed a request, which took longer than its notification will.
const FEW_ONE_SHOT_WATCHES: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_with_few_watches_that_are_all_one_shot_is_spared_the_backlog() {
        let mut watches = Watches::default();
        for number in 0..=FEW_ONE_SHOT_WATCHES {
            assert!(watches.can_fire_only_a_few_times(1));
            let path = Path::new(&format!("/{number}")).expect("valid");
            // The pair is the connection's id and its limit on watches.
            watches.add((1, usize::MAX), Kind::Children, path).expect("there is room");
        }
        assert!(!watches.can_fire_only_a_few_times(1));
        for (connection, kind) in [(2, Kind::Persistent), (3, Kind::Recursive)] {
            watches.add((connection, 1), kind, Path::root()).expect("there is room");
            assert!(!watches.can_fire_only_a_few_times(connection));
        }
    }

    #[test]
    fn each_table_counts_a_connection_and_a_node_once() {
        let path: Path = "/a".parse().expect("valid");
        let mut watches = Watches::default();
        // Connection 1 has a limit of 3 watches. The repeated one has no effect.
        for kind in [Kind::Data, Kind::Persistent, Kind::Children, Kind::Data] {
            watches.add((1, 3), kind, path.clone()).expect("there is room");
        }
        watches.add((2, 1), Kind::Recursive, path.clone()).expect("there is room");
        // The values are the watches, the entries of both tables, and the connections, paths and
        // entries of the data table. Each connection has one entry in each table.
        assert_eq!((watches.len(), watches.len_in_tables(), watches.summary()), (4, 4, (2, 1, 2)));
        assert!(watches.remove(1, WatcherType::Persistent, &path));
        // The data watch and the child watch keep connection 1 in both tables.
        assert_eq!((watches.len(), watches.len_in_tables(), watches.summary()), (3, 4, (2, 1, 2)));
        watches.take(Lane::Current, Kind::Data, &path);
        assert_eq!((watches.len(), watches.len_in_tables(), watches.summary()), (2, 3, (1, 1, 1)));
        watches.leave(1);
        watches.leave(2);
        assert_eq!((watches.len(), watches.len_in_tables(), watches.summary()), (0, 0, (0, 0, 0)));
        assert!(watches.is_empty() && watches.by_path().next().is_none());
    }
}
