//! Tests of reaping containers and TTL znodes (docs/design/sessions.md, "Reaping").
//!
//! All times are microseconds of the replicated clock. A deadline has a margin of one tick
//! (`tick_us`), as that of a lease does.

use std::time::Duration;

use super::tree::created;
use super::*;
use crate::base::{op::Lifetime, release::Release};

#[test]
fn a_container_is_reaped_once_it_had_children_and_is_empty() {
    let mut fixture = Fixture::with(Parameters { container_grace_us: 300, ..quick() });
    let czxid = fixture.plain(create("/c", "", CreateMode::Container)).zxid;
    fixture.advance(10_000);
    assert!(fixture.due().is_empty(), "a container that had no child yet stays");
    fixture.plain(create("/c/x", "", CreateMode::Persistent));
    fixture.plain(create("/c/y", "", CreateMode::Persistent));
    fixture.plain(delete("/c/x", None));
    fixture.advance(10_000);
    assert!(fixture.due().is_empty() && !fixture.ns.has_deadlines(), "it has a child");
    assert!(!fixture.reap("/c", czxid), "whatever a leader proposes");
    fixture.plain(delete("/c/y", None));
    assert!(fixture.ns.has_deadlines());
    fixture.advance(299);
    assert!(fixture.due().is_empty() && !fixture.reap("/c", czxid), "the grace is not over");
    // A write of its data does not restart the grace period.
    fixture.plain(set("/c", "x", None));
    fixture.advance(1);
    assert_eq!(fixture.due(), [(path("/c"), czxid)]);
    // The container gets a child again after the leader's proposal, and before that is applied.
    fixture.plain(create("/c/z", "", CreateMode::Persistent));
    assert!(!fixture.reap("/c", czxid));
    fixture.plain(delete("/c/z", None));
    fixture.advance(300);
    let zxid = fixture.ns.zxid();
    fixture.ns.drain_changes();
    assert!(fixture.reap("/c", czxid));
    let changes = fixture.ns.drain_changes();
    assert_eq!((changes.len(), changes[0].kind), (1, Some(EventKind::Deleted)));
    assert_eq!((fixture.ns.zxid(), changes[0].zxid), (zxid.next(), zxid.next()));
    assert!(fixture.ns.view().stat(&path("/c")) == Ok(None) && !fixture.ns.has_deadlines());
}

#[test]
fn a_ttl_counts_from_the_last_change_of_data_on_the_replicated_clock() {
    let mut fixture = Fixture::with(quick());
    let ttl = CreateMode::Ttl(Duration::from_millis(1));
    let reply = fixture.plain(create("/t", "", ttl));
    let Ok(Outcome::Created { stat, .. }) = reply.result else {
        panic!("{reply:?}");
    };
    assert_eq!(stat.lifetime, Lifetime::Ttl(Duration::from_millis(1)));
    fixture.advance(900);
    fixture.plain(set("/t", "x", None));
    fixture.advance(999);
    assert!(fixture.due().is_empty() && !fixture.reap("/t", reply.zxid));
    // The wall clock has no effect.
    fixture.ns.begin_entry(0, 1 << 50);
    assert!(fixture.due().is_empty());
    fixture.plain(create("/t/x", "", CreateMode::Persistent));
    fixture.advance(10_000);
    assert!(fixture.due().is_empty() && !fixture.reap("/t", reply.zxid), "it has a child");
    fixture.plain(delete("/t/x", None));
    assert_eq!(fixture.due(), [(path("/t"), reply.zxid)], "nothing but the child held it");
    assert!(!fixture.reap("/t", reply.zxid.next()), "another node of this name is not meant");
    assert!(!fixture.reap("/none", reply.zxid));
    assert!(fixture.reap("/t", reply.zxid));
    assert!(!fixture.reap("/t", reply.zxid), "a repeat does nothing");
    let names = created(&fixture.plain(create("/t-", "", CreateMode::SequentialTtl(SECOND))));
    // `/t` has taken the root's sequence number 0.
    assert_eq!(names, "/t-0000000001");
}

/// A leader waits for the margin under any rules. But it can propose a removal before it has
/// applied a write that restarts the time. The rules of 0.6 therefore check the margin again when
/// the command is applied, and those of 0.5 do not.
#[test]
fn ttl_znodes_and_containers_have_the_margin_of_a_lease() {
    const TICK_US: u64 = 50;
    for release in [Release::V0_5, Release::V0_6] {
        let parameters = Parameters { tick_us: TICK_US, container_grace_us: 1_000, ..quick() };
        let mut fixture = Fixture::with(parameters);
        fixture.ns.apply(Command::RaiseRelease { origin: None, release });
        let ttl = Duration::from_millis(1);
        let ops = [
            create("/container", "", CreateMode::Container),
            create("/container/child", "", CreateMode::Persistent),
            delete("/container/child", None),
            create("/created", "", CreateMode::Ttl(ttl)),
            Op::PutWithTtl { path: path("/put"), data: "".into(), ttl },
        ];
        let czxid = fixture.plain(Txn::all(ops)).zxid;
        let names = ["/container", "/created", "/put"];

        fixture.advance(1_000 + TICK_US - 1);
        assert_eq!(fixture.due(), [], "{release}");
        let reaped = names.map(|name| fixture.reap(name, czxid));
        assert_eq!(reaped, [release == Release::V0_5; 3], "{release}");

        if release == Release::V0_6 {
            fixture.advance(1);
            assert_eq!(fixture.due(), names.map(|name| (path(name), czxid)));
            assert_eq!(names.map(|name| fixture.reap(name, czxid)), [true; 3]);
        }
    }
}

/// Members read the grace period from the current limits, and do not store it with the container.
#[test]
fn a_new_grace_period_applies_to_a_container_that_is_already_empty() {
    let mut fixture = Fixture::with(Parameters { container_grace_us: 1_000_000, ..quick() });
    let ops = [create("/c", "", CreateMode::Container), put("/c/x", ""), delete("/c/x", None)];
    fixture.plain(Txn::all(ops)).result.unwrap();
    fixture.advance(300);
    assert_eq!(fixture.due(), []);
    let limits = Parameters { container_grace_us: 100, ..quick() };
    fixture.ns.apply(Command::SetLimits { origin: origin(9), limits });
    assert_eq!(fixture.due().len(), 1);
}

/// Members of earlier releases record the time of a deletion only if it leaves the container empty.
/// A member that recorded other deletions too would have another digest.
#[test]
fn a_container_that_keeps_a_child_does_not_record_when_it_lost_another() {
    // The child is deleted at time 0 or at time 7, and both states end at time 7.
    let digests = [(0, 7), (7, 0)].map(|(before_us, after_us)| {
        let mut fixture = Fixture::with(quick());
        let ops = [create("/c", "", CreateMode::Container), put("/c/x", ""), put("/c/y", "")];
        fixture.plain(Txn::all(ops)).result.unwrap();
        fixture.advance(before_us);
        fixture.plain(delete("/c/x", None)).result.unwrap();
        fixture.advance(after_us);
        fixture.ns.digest()
    });
    assert_eq!(digests[0], digests[1]);
}

/// A temporary error of a leader's wall clock does not affect the timestamps of later writes.
#[test]
fn a_wrong_date_does_not_outlast_itself() {
    let mut fixture = Fixture::new();
    fixture.ns.apply(Command::RaiseRelease { origin: None, release: Release::NEWEST_RULES });
    let mut written_at = |wall_ms, txn| {
        fixture.ns.begin_entry(0, wall_ms);
        fixture.plain(txn);
        fixture.ns = restored(&fixture.ns, 100);
        let stat = fixture.ns.view().stat(&path("/a")).unwrap().unwrap();
        (stat.ctime_ms, stat.mtime_ms)
    };
    assert_eq!(written_at(9_000, create("/a", "", CreateMode::Persistent)), (9_000, 9_000));
    assert_eq!(written_at(1_000, set("/a", "x", None)), (9_000, 1_000));
}

#[test]
fn a_time_to_live_is_bounded() {
    let mut fixture = Fixture::new();
    let max = CreateMode::TTL_MAX;
    assert!(fixture.plain(create("/longest", "", CreateMode::Ttl(max))).result.is_ok());
    // A TTL counts in whole milliseconds, from 1 to 2^40 - 1.
    for (ttl, value) in [
        (Duration::ZERO, 0),
        (Duration::from_micros(999), 0),
        (max + Duration::from_millis(1), 1 << 40),
        (Duration::MAX, u64::MAX),
    ] {
        let reply = fixture.plain(create("/x", "", CreateMode::Ttl(ttl)));
        let (limit, max) = (LimitName::NodeTtl, (1 << 40) - 1);
        assert_eq!(reply.result, Err(OpError::Limit { limit, value, max }));
    }
}

/// The znodes that are most overdue come first, up to the requested number.
#[test]
fn due_nodes_come_in_pages() {
    let mut fixture = Fixture::with(quick());
    for name in ["/c", "/a", "/b"] {
        fixture.plain(create(name, "", CreateMode::Ttl(Duration::from_millis(1))));
        fixture.advance(1);
    }
    fixture.advance(1_000);
    let all = [(path("/c"), Zxid::new(1)), (path("/a"), Zxid::new(2)), (path("/b"), Zxid::new(3))];
    assert_eq!(fixture.due(), all);
    assert_eq!(fixture.ns.due_nodes(fixture.ns.clock_us(), 2), all[..2]);
    // At time 1,000, only the first znode was due. The 9, here and in `Fixture::due`, is an
    // arbitrary limit on the results that no test reaches.
    assert_eq!(fixture.ns.due_nodes(1_000, 9), all[..1]);
    check_indexes(&restored(&fixture.ns, 64));
}

const SECOND: Duration = Duration::from_secs(1);

/// Returns parameters with which one entry can advance the clock far, and deadlines have no margin.
pub(super) fn quick() -> Parameters {
    Parameters { advance_us_max: 1 << 40, tick_us: 0, ..parameters() }
}

impl Fixture {
    pub(super) fn advance(&mut self, us: u64) {
        self.ns.begin_entry(us, 0);
    }

    /// Returns the path and `czxid` of each znode that a leader would now propose to reap.
    pub(super) fn due(&self) -> Vec<(Path, Zxid)> {
        self.ns.due_nodes(self.ns.clock_us(), 9)
    }

    /// Applies the command that reaps the znode `at` with this `czxid`. Returns whether it did.
    pub(super) fn reap(&mut self, at: &str, czxid: Zxid) -> bool {
        match self.ns.apply(Command::ReapNode { path: path(at), czxid }) {
            Applied::Reaped { path: it } if it == path(at) => true,
            Applied::NotReaped { path: it } if it == path(at) => false,
            other => panic!("{other:?}"),
        }
    }
}

/// The parents that a create makes (`with_parents`) are containers. Under the rules of 0.8, the
/// command that deletes the last child removes them too, without a grace period.
#[test]
fn a_command_removes_a_bounded_number_of_containers_and_only_under_the_rules_of_0_8() {
    // The expected znodes are the root and the remaining containers. Of the six containers, the
    // rules of 0.8 remove `subtree_nodes_max` at once.
    let cases = [(Release::V0_7, 1 + 6), (Release::V0_8, 1 + 2), (Release::V0_9, 1 + 6)];
    for (release, expected) in cases {
        let mut fixture = Fixture::with(Parameters { subtree_nodes_max: 4, ..parameters() });
        fixture.ns.state.release = release;
        // A container without a grace period is marked by a start at time 0. The clock must
        // leave 0, by any amount, so that a real grace period differs from that mark.
        fixture.advance(7);
        let holders = ["/a/b/c/x", "/d/e/f/x"];
        for at in holders {
            let join = Txn::new(create(at, "", CreateMode::Persistent)).with_parents(true);
            fixture.plain(join).result.unwrap();
        }
        fixture.plain(Txn::all(holders.map(|at| delete(at, None)))).result.unwrap();
        assert_eq!(fixture.ns.znodes().0, expected, "{release:?}");
        // The remaining containers have started a grace period, and will be reaped.
        assert!(fixture.ns.has_deadlines());
        check_indexes(&restored(&fixture.ns, 50));
    }
}

impl Fixture {
    /// Takes and releases a lock at `at`, with `while_held` in between.
    fn use_lock(&mut self, at: &str, while_held: impl IntoIterator<Item = Op>) {
        let holder = format!("{at}/holder");
        let join = Txn::new(create(&holder, "", CreateMode::Persistent)).with_parents(true);
        self.plain(join).result.unwrap();
        self.plain(Txn::all(while_held).then(delete(&holder, None))).result.unwrap();
    }

    fn has(&self, at: &str) -> bool {
        self.ns.view().stat(&path(at)).unwrap().is_some()
    }
}

#[test]
fn a_written_path_that_the_rules_of_0_8_have_kept_is_reaped_after_the_upgrade() {
    let mut fixture = Fixture::with(Parameters { container_grace_us: 100, ..quick() });
    fixture.ns.state.release = Release::V0_8;
    fixture.advance(7);
    fixture.use_lock("/lock", [Op::Set { path: path("/lock"), data: "a".into(), version: None }]);
    let czxid = fixture.ns.view().stat(&path("/lock")).unwrap().unwrap().czxid;
    fixture.advance(1_000);
    // A member of 0.8 would keep the znode, and stop at the command of 0.9.
    assert!(!fixture.ns.has_deadlines() && fixture.due().is_empty());
    assert!(!fixture.reap("/lock", czxid));
    assert_eq!(fixture.ns.unused_container_count(), 0);

    fixture.ns.apply(Command::RaiseRelease { origin: None, release: Release::V0_9 });
    assert!(fixture.ns.has_deadlines());
    assert_eq!(fixture.due(), [(path("/lock"), czxid)]);
    assert!(fixture.reap("/lock", czxid));
}

#[test]
fn only_the_path_of_a_recipe_that_is_still_unused_is_removed_early() {
    for release in [Release::V0_8, Release::V0_9] {
        let mut fixture = Fixture::with(quick());
        fixture.ns.state.release = Release::V0_9;
        fixture.advance(7);
        fixture.plain(create("/own", "", CreateMode::Container)).result.unwrap();
        let names = ["/unused", "/used-again", "/held", "/put", "/own"];
        for name in names {
            fixture.use_lock(name, []);
        }
        fixture.plain(create("/held/holder", "", CreateMode::Persistent)).result.unwrap();
        fixture.plain(Op::Put { path: path("/put"), data: "".into() }).result.unwrap();
        fixture.use_lock("/last", []);
        assert_eq!(fixture.ns.unused_container_count(), 3);
        let since = fixture.ns.zxid();
        fixture.use_lock("/used-again", []);

        fixture.ns.state.release = release;
        let before = fixture.ns.zxid();
        let paths = names.into_iter().chain(["/last", "/last", "/absent", "/"]).map(path).collect();
        fixture.ns.apply(Command::ReapUnused { paths, since });
        let is_removed = release == Release::V0_9;
        assert_eq!(names.map(|name| fixture.has(name)), [!is_removed, true, true, true, true]);
        assert_eq!(fixture.has("/last"), !is_removed);
        assert_eq!(fixture.ns.zxid(), if is_removed { before.next() } else { before });
        check_indexes(&restored(&fixture.ns, 50));
    }
}

#[test]
fn an_unused_container_tells_how_often_and_for_how_long_it_was_used() {
    let mut fixture = Fixture::with(Parameters { advance_us_max: u64::MAX, ..quick() });
    fixture.ns.state.release = Release::V0_9;
    for (second, name) in [(1, "/often"), (2, "/often"), (3, "/once"), (4, "/often")] {
        fixture.ns.begin_entry(1_000_000, second * 1_000);
        fixture.use_lock(name, []);
    }
    fixture.ns.begin_entry(5_000_000, 9_000);
    let unused = fixture.ns.unused_containers();
    let unused =
        Vec::from_iter(unused.iter().map(|one| (&**one.path, one.uses, one.period.as_secs())));
    assert_eq!(unused, [("/once", 1, 0), ("/often", 3, 3)]);
}
