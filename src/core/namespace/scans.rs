//! The snapshots that a member keeps for scans (docs/design/watches.md, "Scans").
//!
//! A *snapshot* here is an in-memory view of the tree, and not a snapshot of the Raft log.
//! Snapshots are not replicated, and belong to no client: each page names its snapshot by zxid.
//! They are only a cache, so dropping one fails a scan at worst.
//!
//! A snapshot shares its memory with the tree, and so costs only the data that later changes have
//! replaced. Several snapshots can hold the same replaced data, which must count only once. Each
//! change is therefore charged to the newest snapshot. When a snapshot is dropped, the next older
//! one takes over the charge for the data that both held.
//!
//! The member drops all these views when it installs a snapshot, because each would then cost a
//! whole copy of the tree.
//!
//! A client reports a scan that ends early, so that the member can drop its snapshot. The member
//! ignores the report unless that connection has read from the snapshot, which after a failover can
//! belong to other clients' scans. Snapshots also time out, because a client may have died.

use std::{mem, time::Duration};

use crate::{
    base::{
        collections::SlabMap,
        id::{Lineage, Zxid},
        mutant::Mutant,
        op::{Acl, Identities, List, OpError, Page, Rights, Stat},
        path::Path,
    },
    core::namespace::{
        Change, Namespace, ScanPage, View, history::VALUE_BYTES, list::PageProgress,
        protos::put_child, znode::Value,
    },
};

/// The snapshots of the scans that are in progress.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    snapshots: SlabMap<Zxid, KeptSnapshot>,
    /// The work since the last call of `take_read_bytes`, as the size of the pages that would take
    /// as long to read. The node charges it to the budget of its turn.
    read_bytes: usize,
    /// Views to be dropped outside the run loop.
    dropped: Vec<View>,
}

#[derive(Debug)]
struct KeptSnapshot {
    view: View,
    /// An estimate of the scans that have neither read their last page nor ended early. A page
    /// does not name its scan, which may have begun on another member.
    readers: u64,
    /// Whether `readers` is known to have missed a scan. The end of one scan then does not drop the
    /// snapshot, because another may still need it.
    has_uncounted: bool,
    /// Whether a page other than the first was read. Many scans are abandoned before that.
    is_continued: bool,
    /// The time of the latest read.
    read_at: Duration,
    /// The number of changes between this snapshot and the next.
    changes: u64,
    /// The size of the values of this snapshot that those changes replaced.
    replaced_bytes: u64,
    /// The parts of `replaced_bytes` that earlier snapshots hold too. The key is the zxid of the
    /// earliest snapshot that holds the part.
    shared_bytes: SlabMap<Zxid, u64>,
}

/// The name by which a page requests its snapshot.
type KeptSnapshotId = (Lineage, Zxid);

/// A page that is read in parts, so that the run loop can do other work between them.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PageReader {
    /// The request for the rest of the page.
    list: List,
    /// `None` until the first part of a first page has chosen the current tree.
    snapshot: Option<KeptSnapshotId>,
    is_first_page: bool,
    /// The number of children, if the list asks for it. Only the first part counts them.
    count: Option<u64>,
    /// The encoded children so far.
    children: Vec<u8>,
    progress: PageProgress,
}

impl Scans {
    /// Examines up to `looks` more znodes for a page. Returns the page and its snapshot once it is
    /// complete.
    pub(crate) fn read(
        &mut self,
        namespace: &Namespace,
        who: &Identities,
        reader: &mut PageReader,
        looks: usize,
        now: Duration,
    ) -> Result<Option<(ScanPage, KeptSnapshotId)>, OpError> {
        let requested = reader.snapshot;
        let (lineage, zxid) = requested.unwrap_or((namespace.lineage(), namespace.zxid()));
        // The scan has begun in another cluster, where the same zxid means another state.
        if lineage != namespace.lineage() {
            return Err(OpError::ScanExpired { zxid });
        }
        if reader.list.selects_itself {
            let page = self.read_znode(namespace, who, &reader.list.path, zxid)?;
            return Ok(Some((page, (lineage, zxid))));
        }
        reader.snapshot = Some((lineage, zxid));
        // The snapshot is missing if the scan is new, has come from another member, or has paused
        // for too long. It is then rebuilt from the history.
        let snapshot = self.snapshots.remove(&zxid).or_else(|| self.rewind(namespace, zxid));
        let mut snapshot = snapshot.ok_or(OpError::ScanExpired { zxid })?;
        let sees_writes = Mutant::ScanSeesWrites.active();
        let view = if sees_writes { namespace.view() } else { snapshot.view.clone() };
        // If an ACL was replaced after the snapshot, the current ACLs must allow the read too.
        let current_tree =
            if namespace.acls_replaced > zxid { Some(&namespace.state.tree) } else { None };
        let earlier_work = reader.progress.work();
        let head = reader.read(&view.seen_now_by(who.clone(), current_tree), looks);
        let count = head.as_ref().map_or(0, |head| head.count.unwrap_or(0));
        // Counting a child reads only its name, and is charged as one byte.
        self.read_bytes += reader.progress.work() - earlier_work + count as usize;

        let has_next = head.as_ref().is_ok_and(|head| head.resume.is_some());
        snapshot.update_readers(requested.is_some(), has_next);
        snapshot.is_continued |= !reader.is_first_page;
        snapshot.read_at = now;
        // `readers` is only an estimate, so the snapshot of a scan with several pages stays even
        // after its last page. Most scans have one page, and leave nothing behind.
        if snapshot.readers > 0 || snapshot.is_continued {
            self.snapshots.insert(zxid, snapshot);
        } else {
            self.discard(snapshot);
        }
        if self.snapshots.len() > SNAPSHOTS_MAX {
            self.evict();
        }
        Ok(reader.end_part(head?).map(|page| (page, (lineage, zxid))))
    }

    /// Returns the page of [`List::of_znode`]. It needs no snapshot, so that the reads of a
    /// transaction leave nothing behind.
    fn read_znode(
        &mut self,
        namespace: &Namespace,
        who: &Identities,
        path: &Path,
        zxid: Zxid,
    ) -> Result<ScanPage, OpError> {
        let tree = &namespace.state.tree;
        let current = tree.get(path.as_str());
        let is_unchanged = match current {
            Some(znode) => znode.mzxid <= zxid,
            // The nearest ancestor has had no other children since then.
            None => {
                let ancestor = path.upward().find_map(|ancestor| tree.get(ancestor));
                ancestor.is_some_and(|znode| znode.listing().pzxid <= zxid)
            }
        };
        let mut found = current.map(|znode| (&**znode, znode.stat()));
        if !is_unchanged {
            if zxid < namespace.history_floor() {
                return Err(OpError::ScanExpired { zxid });
            }
            // The history is walked backwards, so the earliest change decides.
            for change in namespace.state.history.back_to(zxid) {
                self.read_bytes += COMPARED_BYTES;
                if change.kind.is_some() && change.path == *path {
                    let stat = |value: &Value| value.stat(change.listing, change.children);
                    found = change.before.as_ref().map(|value| (value, stat(value)));
                }
            }
        }

        let (value, stat) = found.unzip();
        let mut values = current.map(|znode| &**znode).into_iter().chain(value);
        if values.any(|value| !value.is_readable_by(who)) {
            return Err(OpError::NoAuth { path: path.clone(), right: Rights::READ });
        }
        let mut child = Vec::new();
        put_child("", stat.as_ref(), value.map(Value::data), None, &mut child);
        self.read_bytes += child.len();
        let head = Page { children: Vec::new(), resume: None, stat: Stat::default(), count: None };
        Ok(ScanPage::new(head, child.into()))
    }

    /// Records that a scan of the snapshot at `zxid` ends before its last page.
    #[cfg(any(test, feature = "driver"))]
    pub(crate) fn end(&mut self, zxid: Zxid) {
        let Some(snapshot) = self.snapshots.get_mut(&zxid) else { return };
        snapshot.readers = snapshot.readers.saturating_sub(1);
        if snapshot.readers == 0 && !snapshot.has_uncounted {
            self.remove(zxid);
        }
    }

    /// Accounts for the memory that the snapshots no longer share with the tree after `changes`.
    pub(crate) fn record(&mut self, changes: &[Change]) {
        if let Some((zxid, mut newest)) = self.snapshots.pop_last() {
            for change in changes {
                newest.record(change, &self.snapshots);
            }
            self.snapshots.insert(zxid, newest);
        }
    }

    /// Drops the snapshots that are idle, and those that exceed the bound on memory.
    pub(crate) fn tick(&mut self, now: Duration) {
        let is_idle = |snapshot: &&KeptSnapshot| now.saturating_sub(snapshot.read_at) >= IDLE_MAX;
        let idle = self.snapshots.values().filter(is_idle).map(|snapshot| snapshot.view.zxid());
        for zxid in idle.collect::<Vec<_>>() {
            self.remove(zxid);
        }
        while self.holds_too_much() {
            self.evict();
        }
    }

    /// Drops all snapshots, because the state that they share memory with is being replaced.
    pub(crate) fn clear(&mut self) {
        let snapshots = mem::take(&mut self.snapshots).into_values();
        self.dropped.extend(snapshots.map(|snapshot| snapshot.view));
    }

    /// Takes the views that are no longer kept, if there are any. Dropping them can be slow.
    pub(crate) fn take_dropped(&mut self) -> Option<Vec<View>> {
        (!self.dropped.is_empty()).then(|| mem::take(&mut self.dropped))
    }

    /// Returns the work since the last call, as the size of the pages that would take as long.
    pub(crate) fn take_read_bytes(&mut self) -> usize {
        mem::take(&mut self.read_bytes)
    }

    /// Returns the tree at `zxid`, unless too many changes have followed.
    fn rewind(&mut self, namespace: &Namespace, zxid: Zxid) -> Option<KeptSnapshot> {
        let later = || namespace.state.history.back_to(zxid);
        if zxid < namespace.history_floor() || later().nth(UNDONE_MAX).is_some() {
            return None;
        }
        let mut snapshot = KeptSnapshot {
            // The sessions would keep their cached replies in memory.
            view: namespace.past().at(zxid).ok()?.without_sessions(),
            readers: 0,
            has_uncounted: false,
            is_continued: false,
            read_at: Duration::ZERO,
            changes: 0,
            replaced_bytes: 0,
            shared_bytes: SlabMap::new(),
        };
        for change in later() {
            snapshot.record(change, &self.snapshots);
        }
        self.read_bytes += later().count() * UNDONE_BYTES;
        Some(snapshot)
    }

    /// Returns whether the snapshots together hold more than the sum of `SPARE_BYTES` and one copy
    /// of the largest tree. One scan alone is thus never dropped for its memory.
    fn holds_too_much(&self) -> bool {
        let held: u64 = self.snapshots.values().map(KeptSnapshot::held_bytes).sum();
        let tree_bytes = |snapshot: &KeptSnapshot| snapshot.values_bytes() + snapshot.index_bytes();
        held > self.snapshots.values().map(tree_bytes).max().unwrap_or(0) + SPARE_BYTES
    }

    /// Drops the snapshot that is least likely to be read again.
    fn evict(&mut self) {
        // `None` sorts first, so the snapshots of finished scans go before the most overdue one.
        let least = self.snapshots.values().min_by_key(|snapshot| snapshot.next_page_by());
        if let Some(zxid) = least.map(|snapshot| snapshot.view.zxid()) {
            self.remove(zxid);
        }
    }

    fn remove(&mut self, zxid: Zxid) {
        if let Some(snapshot) = self.snapshots.remove(&zxid) {
            self.discard(snapshot);
        }
    }

    /// Drops a snapshot that has been removed from `snapshots`. The next older snapshot is charged
    /// for the old values that both held.
    fn discard(&mut self, snapshot: KeptSnapshot) {
        let older = self.snapshots.range(..snapshot.view.zxid()).next_back().map(|(zxid, _)| *zxid);
        if let Some(previous) = older.and_then(|zxid| self.snapshots.get_mut(&zxid)) {
            previous.changes += snapshot.changes;
            let zxid = previous.view.zxid();
            for (&earliest, &bytes) in snapshot.shared_bytes.range(..=zxid) {
                previous.add_replaced(bytes, Some(earliest));
            }
        }
        // A snapshot without later changes shares everything with the next one, or with the tree,
        // so it is cheap to drop here.
        if snapshot.changes > 0 {
            self.dropped.push(snapshot.view);
        }
    }
}

impl PageReader {
    /// Creates a reader for a page from `snapshot`, or from a new one.
    pub(crate) fn new(list: List, snapshot: Option<KeptSnapshotId>) -> Self {
        Self {
            list,
            snapshot,
            is_first_page: snapshot.is_none(),
            count: None,
            children: Vec::new(),
            progress: PageProgress::default(),
        }
    }

    /// Reads the next part, and returns its fields other than the children. A missing znode has no
    /// children, so that its scan has a zxid to watch from.
    fn read(&mut self, view: &View, looks: usize) -> Result<Page, OpError> {
        self.progress.pause_after(looks);
        let head = view.visit_page(&self.list, &mut self.progress, &mut |child| {
            let data = child.value.map(Value::data);
            let acl = child.value.filter(|_value| self.list.with_acl).map(|value| {
                let acl = value.acl().cloned().unwrap_or_else(Acl::open);
                if acl.allows(view.identities(), Rights::ADMIN) { acl } else { acl.masked() }
            });
            put_child(child.name, child.stat.as_ref(), data, acl.as_ref(), &mut self.children);
        });
        match head {
            Err(OpError::NoNode { .. }) => {
                let count = self.list.with_count.then_some(0);
                Ok(Page { children: Vec::new(), resume: None, stat: Stat::default(), count })
            }
            // The scan stopped below a znode that is no longer readable. Continuing would return a
            // part of that znode's descendants as if it were all of them.
            Ok(_) if view.has_lost_position(&self.list) => {
                Err(OpError::ScanExpired { zxid: view.zxid() })
            }
            head => head,
        }
    }

    /// Returns the complete page if the part that was just read is its last, and otherwise prepares
    /// the request for the next part. `head` is the result of [`read`](Self::read).
    fn end_part(&mut self, head: Page) -> Option<ScanPage> {
        self.count = self.count.or(head.count);
        if self.progress.is_paused {
            self.list.after = head.resume;
            self.list.with_count = false;
            return None;
        }
        let children = mem::take(&mut self.children).into();
        Some(ScanPage::new(Page { count: self.count, ..head }, children))
    }
}

impl KeptSnapshot {
    /// Updates the estimate of the scans in progress after a read. `continues_scan` is whether the
    /// read named this snapshot, and `has_next` is whether another read will follow it.
    fn update_readers(&mut self, continues_scan: bool, has_next: bool) {
        if !continues_scan {
            self.readers += u64::from(has_next);
            return;
        }
        // A scan can continue here without having been counted, as after a failover.
        self.has_uncounted |= self.readers == 0;
        // A scan that goes on is a reader, even if it was not counted at its start.
        self.readers = if has_next { self.readers.max(1) } else { self.readers.saturating_sub(1) };
    }

    /// Accounts for a later change. If it replaced a value of this snapshot, the tree no longer
    /// shares that value. Those of the `others` that were taken after the value was written hold it
    /// too.
    fn record(&mut self, change: &Change, others: &SlabMap<Zxid, Self>) {
        self.changes += 1;
        if let Some(value) = change.before.as_ref().filter(|value| value.mzxid <= self.view.zxid())
        {
            let earliest = others.range(value.mzxid..).next().map(|(&zxid, _)| zxid);
            self.add_replaced(change.replaced_bytes(), earliest);
        }
    }

    /// Adds replaced values, which the snapshots from `earliest` on hold too.
    fn add_replaced(&mut self, bytes: u64, earliest: Option<Zxid>) {
        self.replaced_bytes += bytes;
        if let Some(earliest) = earliest.filter(|&earliest| earliest < self.view.zxid()) {
            *self.shared_bytes.entry(earliest).or_default() += bytes;
        }
    }

    /// Returns the time by which another page is expected, if any is.
    fn next_page_by(&self) -> Option<Duration> {
        let pause = if self.is_continued { LATER_PAUSE } else { FIRST_PAUSE };
        (self.readers > 0).then(|| self.read_at.saturating_add(pause))
    }

    /// Estimates the memory that this snapshot does not share with the next one, or with the tree.
    /// The estimate is capped at one copy of its tree, so a single snapshot never exceeds the
    /// bound.
    fn held_bytes(&self) -> u64 {
        let index = self.changes.saturating_mul(COPIED_BYTES).min(self.index_bytes());
        index + self.replaced_bytes.min(self.values_bytes())
    }

    /// Estimates the memory of all paths, data and attributes in this snapshot.
    fn values_bytes(&self) -> u64 {
        let tree = self.view.tree();
        tree.weight.bytes + tree.len() as u64 * VALUE_BYTES
    }

    /// Estimates the memory of the structures that find znodes: the table from paths to znodes, and
    /// each znode's set of the names of its children.
    fn index_bytes(&self) -> u64 {
        self.view.tree().len() as u64 * INDEX_BYTES
    }
}

/// The most snapshots that a member keeps.
pub(crate) const SNAPSHOTS_MAX: usize = 1_024;
/// The time for which a snapshot is kept after a page was read from it.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The memory that all snapshots may hold in addition to one copy of the tree.
const SPARE_BYTES: u64 = 64 << 20;
/// The pause after which a scan that has read one page is presumed to be abandoned. It only decides
/// which snapshot is dropped first when memory is short.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// The pause after which a scan that has read several pages is presumed to be abandoned.
const LATER_PAUSE: Duration = Duration::from_secs(10);
/// The number of changes that may be undone for one page, on the run loop.
const UNDONE_MAX: usize = 10_000;
/// The size of a page that takes about as long as undoing one change.
pub(super) const UNDONE_BYTES: usize = 256;
/// The size of a page that takes as long to read as comparing the path of one change.
const COMPARED_BYTES: usize = 8;
/// The approximate size of the parts of the table and the name sets that one change copies.
const COPIED_BYTES: u64 = 2 << 10;
/// The approximate size of the table and the name sets, per znode.
const INDEX_BYTES: u64 = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            id::{NodeId, Origin},
            op::{Op, Txn},
            path::Path,
        },
        core::{command::Command, namespace::tests::parameters},
    };

    /// The size of each value, beside which the rest of a snapshot is negligible.
    const DATA_BYTES: u64 = 100_000;

    fn put(namespace: &mut Namespace, scans: &mut Scans, path: &str) {
        let data = vec![0; DATA_BYTES as usize].into();
        write(namespace, scans, Op::Put { path: path.parse().unwrap(), data }.into());
    }

    fn write(namespace: &mut Namespace, scans: &mut Scans, txn: Txn) {
        let origin = Origin { node: NodeId::new(1).unwrap(), boot_nonce: 1, counter: 1 };
        namespace.apply(Command::PlainTxn { origin, identities: Identities::none(), txn });
        scans.record(&namespace.drain_changes());
    }

    /// Reads a page that is not the last, and returns its snapshot.
    fn read(
        namespace: &Namespace,
        scans: &mut Scans,
        snapshot: Option<KeptSnapshotId>,
    ) -> KeptSnapshotId {
        // The page has one of the root's children. 9 looks are enough to read it in one part.
        let mut reader = PageReader::new(List::of(Path::root()).limit(1), snapshot);
        let page = scans.read(namespace, &Identities::none(), &mut reader, 9, Duration::ZERO);
        page.unwrap().unwrap().1
    }

    /// Returns the number of values that each snapshot is charged for, oldest first.
    fn charges(scans: &Scans) -> Vec<u64> {
        scans.snapshots.values().map(|snapshot| snapshot.held_bytes() / DATA_BYTES).collect()
    }

    #[test]
    fn a_replaced_value_is_charged_once_for_as_long_as_any_snapshot_holds_it() {
        let mut namespace = Namespace::new(parameters());
        let mut scans = Scans::default();
        put(&mut namespace, &mut scans, "/a");
        put(&mut namespace, &mut scans, "/b");
        let older = read(&namespace, &mut scans, None);
        put(&mut namespace, &mut scans, "/c");
        let newer = read(&namespace, &mut scans, None);

        // Both snapshots hold `/a`, and only the newer one holds `/c`.
        for path in ["/a", "/c", "/c"] {
            put(&mut namespace, &mut scans, path);
        }
        assert_eq!(charges(&scans), [0, 2]);
        // The older snapshot takes over the charge for `/a`, and counts all four writes since it
        // was taken.
        scans.end(newer.1);
        assert_eq!(charges(&scans), [1]);
        assert_eq!(scans.snapshots[&older.1].changes, 4);

        // A snapshot that is rebuilt from the history is charged in the same way.
        scans.clear();
        read(&namespace, &mut scans, Some(older));
        assert_eq!(charges(&scans), [1]);
    }

    #[test]
    fn an_extended_page_goes_on_beyond_its_limits_up_to_its_own_size() {
        let mut namespace = Namespace::new(parameters());
        let mut scans = Scans::default();
        for index in 0..50 {
            put(&mut namespace, &mut scans, &format!("/{index:02}"));
        }
        // Each value has 100 kB. The last two lists end before the value that would be too much.
        for (limit, fill_bytes, expected) in
            [(2, 0, 2), (2, 256 << 10, 3), (0, 256 << 10, 10), (2, usize::MAX, 41)]
        {
            let mut list = List::of(Path::root()).with_data().limit(limit);
            list.set_fill_bytes(fill_bytes);
            let mut reader = PageReader::new(list, None);
            let who = Identities::none();
            let mut read = || scans.read(&namespace, &who, &mut reader, 7, Duration::ZERO).unwrap();
            let (page, _) = std::iter::repeat_with(&mut read).flatten().next().unwrap();
            let page = page.decode().unwrap();
            assert_eq!(page.children.len(), expected);
            assert_eq!(page.resume, Some(format!("{:02}", expected - 1)));
        }
    }

    #[test]
    fn many_changes_cost_a_snapshot_at_most_a_copy_of_its_tree() {
        let mut namespace = Namespace::new(parameters());
        let mut scans = Scans::default();
        put(&mut namespace, &mut scans, "/a");
        put(&mut namespace, &mut scans, "/b");
        read(&namespace, &mut scans, None);
        let small = Op::Put { path: "/c".parse().unwrap(), data: "x".into() };
        write(&mut namespace, &mut scans, Txn::all(vec![small; 200]));
        // Without the cap, 200 changes of `COPIED_BYTES` each would be charged as four values.
        assert_eq!(charges(&scans), [0]);
    }
}
