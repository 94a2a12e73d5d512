//! Tests of the bounds on the snapshots that are kept for scans (docs/design/watches.md, "Scans").
//!
//! A missing snapshot is rebuilt from the history, so most tests limit the history to one change:
//! reading "old" then proves that the snapshot was kept. A page is read in parts of one znode each.

use std::time::Duration;

use super::*;
use crate::base::op::{Grant, List, Principal, Rights};

/// The identity of a snapshot, which a client sends with each later page.
type Snapshot = (Lineage, Zxid);

/// A member with the znodes `/a` to `/c`, whose scans have pages of one znode.
struct Member {
    fixture: Fixture,
    scans: Scans,
    now: Duration,
}

impl Member {
    /// Returns a member whose history holds this many changes. Its three znodes have the data
    /// "old".
    fn new(history_count_max: u64) -> Self {
        let mut fixture = Fixture::with(Parameters { history_count_max, ..parameters() });
        fixture.plain(Txn::all(["/a", "/b", "/c"].map(|at| put(at, "old"))));
        fixture.ns.drain_changes();
        Self { fixture, scans: Scans::default(), now: Duration::ZERO }
    }

    fn write(&mut self, txn: impl Into<Txn>) {
        self.fixture.plain(txn).result.unwrap();
        self.scans.record(&self.fixture.ns.drain_changes());
    }

    /// Makes changes that a short history does not retain.
    fn overwrite(&mut self) {
        self.write(Txn::all(["/a", "/b", "/c"].map(|at| put(at, "new"))));
    }

    /// Starts a scan, and reads its first page, which is `/a`.
    fn begin(&mut self) -> Snapshot {
        let list = List::of(Path::root()).limit(1);
        self.read(&mut PageReader::new(list, None)).unwrap().unwrap().1
    }

    /// Returns the data of the znode after `name`.
    fn next(&mut self, snapshot: Snapshot, name: &str) -> Result<Bytes, OpError> {
        let list = List::of(Path::root()).limit(1).with_data().after(name);
        let (page, _) = self.read(&mut PageReader::new(list, Some(snapshot)))?.unwrap();
        Ok(page.decode().unwrap().children[0].data.clone().unwrap())
    }

    /// Examines one znode for a page. Returns the page and its snapshot once it is complete.
    fn read(&mut self, reader: &mut PageReader) -> Result<Option<(ScanPage, Snapshot)>, OpError> {
        self.scans.read(&self.fixture.ns, &Identities::none(), reader, 1, self.now)
    }

    /// Advances the clock, and lets `Scans` enforce its bounds.
    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.scans.tick(self.now);
    }

    /// Returns the number of snapshots that were dropped since the last call.
    fn dropped(&mut self) -> usize {
        self.scans.take_dropped().map_or(0, |views| views.len())
    }
}

fn expired((_, zxid): Snapshot) -> Result<Bytes, OpError> {
    Err(OpError::ScanExpired { zxid })
}

#[test]
fn the_parts_of_a_page_have_one_snapshot_which_a_scan_of_one_page_then_drops() {
    let mut member = Member::new(1);
    let list = List::of(Path::root()).with_data().with_count();
    let expected = member.fixture.ns.view().list(&list).unwrap();
    let mut reader = PageReader::new(list, None);
    assert_eq!(member.read(&mut reader), Ok(None));
    member.overwrite();
    let (page, _) = (0..3).find_map(|_| member.read(&mut reader).unwrap()).unwrap();
    assert_eq!(page.decode(), Some(expected));
    assert_eq!(member.dropped(), 1);
}

#[test]
fn the_limit_on_bytes_applies_to_a_whole_page() {
    let mut member = Member::new(1);
    for at in ["/a", "/b", "/c"] {
        member.write(put(at, &"x".repeat(List::BYTES_MAX / 3)));
    }
    let mut reader = PageReader::new(List::of(Path::root()).with_data(), None);
    let (page, _) = (0..3).find_map(|_| member.read(&mut reader).unwrap()).unwrap();
    let page = page.decode().unwrap();
    // With their names and overhead, only two of the three values fit.
    assert_eq!((page.children.len(), page.resume.as_deref()), (2, Some("b")));
}

#[test]
fn a_last_page_does_not_drop_the_snapshot_of_another_scan() {
    let mut member = Member::new(1);
    let snapshot = member.begin();
    // A page does not name its scan. These last pages (the one after `/b`) may be repetitions, or
    // belong to scans that have failed over, so the scan that began above may still be running.
    member.next(snapshot, "b").unwrap();
    member.next(snapshot, "b").unwrap();
    member.overwrite();
    member.pass(59);
    assert_eq!(member.next(snapshot, "a").unwrap(), "old");
}

#[test]
fn finished_and_stale_scans_are_evicted_before_a_new_one() {
    // Scans that stop after `/b` are presumed abandoned after 10 s. Those that read `/c` are
    // finished.
    for (after, pause) in [("a", 20), ("b", 0)] {
        let mut member = Member::new(1);
        for _ in 0..1_024 {
            let snapshot = member.begin();
            member.next(snapshot, after).unwrap();
            member.overwrite();
        }
        member.pass(pause);
        let snapshot = member.begin();
        member.overwrite();
        // The new snapshot was kept, or it could not be read after the overwrite. It has "new",
        // because it was taken after the overwrites of the loop.
        assert_eq!(member.next(snapshot, "a").unwrap(), "new");
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_scan_is_not_charged_for_values_that_it_never_held() {
    let large = |at: &str| Op::Put { path: path(at), data: vec![0; 1_000_000].into() };
    let mut member = Member::new(1);
    // These znodes make the tree large, so that a snapshot could be charged up to 30 MB.
    (0..30).for_each(|number| member.write(large(&format!("/z{number}"))));
    let mut slow = Vec::new();
    for _ in 0..6 {
        let snapshot = member.begin();
        member.next(snapshot, "a").unwrap();
        slow.push(snapshot);
        // Each of these values is held only by a later scan that is abandoned. In all they are 240
        // MB, far more than snapshots may hold.
        for _ in 0..40 {
            member.write(large("/c"));
            member.begin();
            member.pass(0);
        }
        member.write(large("/c"));
    }
    slow.into_iter().for_each(|snapshot| assert_eq!(member.next(snapshot, "a").unwrap(), "old"));
}

#[test]
fn only_an_idle_snapshot_expires() {
    let mut member = Member::new(1);
    let snapshot = member.begin();
    member.overwrite();
    for _ in 0..3 {
        member.pass(59);
        assert_eq!(member.next(snapshot, "a").unwrap(), "old");
    }
    member.pass(60);
    assert_eq!(member.dropped(), 1);
    assert_eq!(member.next(snapshot, "b"), expired(snapshot));
}

#[test]
fn abandoned_scans_are_bounded_in_number_and_do_not_displace_a_running_one() {
    let mut member = Member::new(1);
    let running = member.begin();
    member.next(running, "a").unwrap();
    for _ in 0..1_100 {
        member.overwrite();
        member.begin();
    }
    // The running scan and the 1,100 others each have a snapshot.
    assert_eq!(member.dropped(), 1_101 - 1_024);
    assert_eq!(member.next(running, "b").unwrap(), "old");
}

#[test]
#[ignore = "slow"]
fn abandoned_scans_are_bounded_in_memory_and_do_not_displace_a_running_one() {
    let mut member = Member::new(1);
    let running = member.begin();
    member.next(running, "a").unwrap();
    let large = Op::Put { path: path("/c"), data: vec![0; 1_000_000].into() };
    for _ in 0..100 {
        member.write(large.clone());
        member.begin();
        member.pass(0);
    }
    let dropped = member.dropped();
    // About 64 MiB are kept.
    assert!((25..40).contains(&dropped), "{dropped} of 100 MB were dropped");
    assert_eq!(member.next(running, "b").unwrap(), "old");
}

#[test]
fn missing_snapshots_are_rebuilt_from_the_history_with_bounded_work_for_each() {
    let mut member = Member::new(100_000);
    let snapshot = member.begin();
    // Up to 10,000 changes may be undone for a page: 6,000 succeed twice, and 12,000 fail.
    member.write(Txn::all(vec![put("/c", "new"); 6_000]));
    for _ in 0..2 {
        member.scans.clear();
        assert_eq!(member.next(snapshot, "b").unwrap(), "old");
    }
    // Each undone change is reported as `UNDONE_BYTES` of work.
    assert_eq!(
        member.scans.take_read_bytes() / crate::core::namespace::scans::UNDONE_BYTES,
        12_000
    );
    member.write(Txn::all(vec![put("/c", "new"); 6_000]));
    member.scans.clear();
    assert_eq!(member.next(snapshot, "b"), expired(snapshot));
    let foreign = (Lineage::from_bytes([7; 16]), snapshot.1);
    assert_eq!(member.next(foreign, "b"), expired(foreign));
}

#[test]
fn a_snapshot_is_dropped_when_its_last_scan_ends_early() {
    let mut member = Member::new(1);
    let snapshot = member.begin();
    assert_eq!(member.begin(), snapshot);
    member.overwrite();
    member.scans.end(snapshot.1);
    assert_eq!(member.next(snapshot, "a").unwrap(), "old");
    member.scans.end(snapshot.1);
    assert_eq!(member.dropped(), 1);
}

#[test]
fn scans_that_have_failed_over_keep_their_snapshot_if_one_of_them_ends() {
    // The history holds one overwrite, so the snapshot can be rebuilt until the two below.
    let mut member = Member::new(3);
    let snapshot = member.begin();
    // This member has never seen the scans' first pages, as after a failover.
    member.scans.clear();
    // Two scans each read their second page here, and then one of them ends.
    (0..2).for_each(|_| assert_eq!(member.next(snapshot, "a").unwrap(), "old"));
    member.scans.end(snapshot.1);
    (0..2).for_each(|_| member.overwrite());
    assert_eq!(member.next(snapshot, "b").unwrap(), "old");
}

#[test]
fn the_later_pages_of_one_scan_do_not_hide_another_scan_of_its_snapshot() {
    let mut member = Member::new(1);
    let snapshot = member.begin();
    member.begin();
    member.overwrite();
    member.next(snapshot, "a").unwrap();
    member.scans.end(snapshot.1);
    assert_eq!(member.next(snapshot, "a").unwrap(), "old");
}

#[test]
fn a_snapshot_of_another_lineage_is_not_confused_with_one_at_the_same_zxid() {
    let mut member = Member::new(1);
    let (_, zxid) = member.begin();
    let foreign = (Lineage::from_bytes([7; 16]), zxid);
    assert_eq!(member.next(foreign, "a"), expired(foreign));
}

#[test]
fn an_acl_that_is_set_during_a_scan_applies_to_its_later_pages() {
    let mut member = Member::new(100);
    member.write(Txn::all([put("/a/x", "old"), put("/a/y", "old")]));
    let snapshot = member.begin();
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap();
    member.write(Op::SetAcl { path: path("/a"), acl, version: None });

    let children = List::of(path("/a")).after("x");
    let result = member.read(&mut PageReader::new(children, Some(snapshot)));
    assert_eq!(result, Err(OpError::NoAuth { path: path("/a"), right: Rights::READ }));
    // Skipping the rest of `/a` would present a part of its children as all of them.
    let subtree = List::of(Path::root()).recursive().after("a/x");
    let result = member.read(&mut PageReader::new(subtree, Some(snapshot)));
    assert_eq!(result, Err(OpError::ScanExpired { zxid: snapshot.1 }));
}
