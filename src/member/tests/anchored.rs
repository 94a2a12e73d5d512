//! Tests of real instances with an anchor. The protocol's scenarios are in `sim::anchored`.
//!
//! `drop` ends a member without leaving its cluster, which stands for a crash.

use std::{collections::BTreeSet, io, sync::atomic::AtomicBool};

use super::*;
use crate::base::{config::Limits, op::Identities};

/// An anchor in memory. Its clones share the record.
#[derive(Clone, Default)]
pub(in crate::member) struct InMemory {
    pub(super) record: Arc<Mutex<Option<String>>>,
    /// While this is set, a read that begins never completes.
    hangs: Arc<AtomicBool>,
    /// Makes the next read panic.
    panics: Arc<AtomicBool>,
}

impl Anchor for InMemory {
    async fn read(&mut self) -> io::Result<Option<String>> {
        assert!(!self.panics.swap(false, Ordering::SeqCst), "a bug in the anchor");
        if self.hangs.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        Ok(self.record.lock().clone())
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let mut record = self.record.lock();
        let matches = record.as_deref() == old;
        if matches {
            *record = Some(new.to_owned());
        }
        Ok(matches)
    }
}

/// Returns the options of an instance on a free port, whose calls to `anchor` get their own thread.
pub(super) fn builder(world: &World, dir: &str, anchor: &InMemory) -> Builder {
    world.builder(dir, "127.0.0.1:0").anchor(
        anchor.clone(),
        |calls| {
            thread::spawn(|| {
                tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(calls)
            })
        },
        &["/"],
    )
}

/// Returns the text and the zxid of the znode that describes the founding of the member's cluster.
/// The text ends with the origin of the tree, `empty` or `survivor`.
fn founded(member: &Member) -> (String, u64) {
    let path = "/quorate/founded".parse().unwrap();
    let (data, stat) = member.client().get(&path, Consistency::Linearizable).wait().unwrap();
    (String::from_utf8(data.to_vec()).unwrap(), stat.mzxid.as_u64())
}

#[test]
fn the_tree_outlives_its_first_instance_and_ids_outlive_the_tree() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    let first = builder(&world, "1", &anchor).start().unwrap();
    // `ids(path, 1)` reserves one unique id with each write. The ids start at the founding's zxid.
    let id = first.ids("/ids", 1).next().wait().unwrap();
    let (origin, first_zxid) = founded(&first);
    assert_eq!(id, first_zxid);
    assert!(first.put("/quorate/founded", "").wait().is_err());

    let second = builder(&world, "2", &anchor).start().unwrap();
    ready(&[&second]);
    assert_eq!(members(&second), (2, 2), "it is ready only with a vote");
    first.stop().unwrap();
    assert_eq!(second.ids("/ids", 1).next().wait().unwrap(), id + 1);
    // The last instance closes the cluster, so that the next one starts with an empty tree. On a
    // busy machine, 6 s may not suffice, and the restart then completes the closing.
    let _ = second.leave(Duration::from_secs(6));
    drop((first, second));
    // The future that makes a member's calls holds a clone of the anchor.
    until("the futures have ended", || (Arc::strong_count(&anchor.record) == 1).then_some(()));

    let next = builder(&world, "2", &anchor).start().unwrap();
    assert!(next.ids("/ids", 1).next().wait().unwrap() >= id + (1 << 40));
    assert!(founded(&next).0.ends_with(" empty") && founded(&next).0 != origin);
    // A cluster hands out ids from only the first half of its 2^40 zxids.
    let end = founded(&next).1 + (1 << 39);
    assert_eq!(next.ids("/ids", 1).starting_at(end - 1).next().wait().unwrap(), end - 1);
    assert!(next.ids("/ids", 1).next().wait().is_err(), "it could repeat in the next cluster");
    assert!(next.ids("/other", 1).starting_at(end + 1).next().wait().is_err());

    // With an anchor, no TTL may exceed 30 s, so both limits are cut to that. Only a superuser may
    // set them.
    let admin = next.client().with_identities(Identities::superuser());
    let limits = Limits { session_ttl_min: Duration::from_secs(40), ..Limits::default() };
    admin.set_limits(limits).wait().unwrap();
    let limits = admin.status().wait().unwrap().limits;
    assert_eq!([limits.session_ttl_min, limits.session_ttl_max], [Duration::from_secs(30); 2]);
}

#[test]
fn the_anchor_is_called_again_after_a_call_has_panicked_or_hung() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    anchor.panics.store(true, Ordering::SeqCst);
    anchor.hangs.store(true, Ordering::SeqCst);
    let member = builder(&world, "1", &anchor).start().unwrap();
    until("it says why", || member.waiting().filter(|why| why.contains("no answer within 5s")));
    anchor.hangs.store(false, Ordering::SeqCst);
    ready(&[&member]);
}

#[test]
fn options_and_stores_that_do_not_fit_an_anchor_are_refused() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    let anchored = |dir| builder(&world, dir, &anchor);
    let with_founder = |dir| world.builder(dir, "127.0.0.1:0").founders(["127.0.0.1:0"]);
    let refusal = |builder: Builder| builder.start().unwrap_err().to_string();
    let longest = Duration::from_secs(30);
    assert!(refusal(anchored("1").founders(["a:1"])).contains("exclude each other"));
    assert!(refusal(anchored("1").session_ttl(2 * longest)).contains("at most 30s"));
    assert!(
        refusal(Member::standalone().anchor(anchor.clone(), drop, &["/"])).contains("`anchor`")
    );

    // The directory `1` gets a cluster with an anchor, and `2` one with a founder.
    let member = anchored("1").session_ttl(longest).start().unwrap();
    ready(&[&member, &with_founder("2").start().unwrap()]);
    let seeds = [member.transport().local_addr()];
    let unanchored = world.builder("3", "127.0.0.1:0").seeds(seeds).start().unwrap();
    until("it says why", || unanchored.waiting().filter(|why| why.contains("has an anchor")));
    // This instance has an empty anchor of its own, and must not found beside the member at its
    // seed. It has to listen for that member first, which the instances of a `World` skip by
    // default.
    let other = builder(&world, "4", &InMemory::default()).found_at_once(false).seeds(seeds);
    let other = other.start().unwrap();
    until("it says why", || other.waiting().filter(|why| why.contains("answers at the seed")));
    assert_eq!(members(&member), (1, 1));
    drop(member);
    assert!(refusal(with_founder("1")).contains("a cluster with an anchor"));
    assert!(refusal(anchored("2")).contains("a cluster without an anchor"));

    // A damaged store is replaced even if there is no peer, so that a rescue can run there. The
    // instance then waits for the member at the address in the record.
    std::fs::write(world.data.path().join("1").join(crate::storage::wal::MANIFEST), [0; 200])
        .unwrap();
    let damaged = anchored("1").start().unwrap();
    until("it looks for its cluster", || damaged.waiting().filter(|why| why.contains("127.0.0.1")));
}

#[test]
fn a_survivor_recovers_and_keeps_passing_the_probe_for_its_load_balancer() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    let wait = Duration::from_secs(20);
    let start = |dir| builder(&world, dir, &anchor).recover_after(wait).start().unwrap();
    // `has_been_ready` is the probe for a load balancer. It fails until the member has been ready
    // once, and must then keep passing through a recovery.
    anchor.hangs.store(true, Ordering::SeqCst);
    let first = start("1");
    assert!(first.health().has_been_ready.is_err());
    anchor.hangs.store(false, Ordering::SeqCst);
    ready(&[&first]);
    let [second, third] = ["2", "3"].map(start);
    until("all three vote", || (members(&first) == (3, 3)).then_some(()));
    ready(&[&first, &second, &third]);
    until("a probe passes", || second.health().has_been_ready.ok());
    let lock = second.lock("/lock").acquire().wait().unwrap();
    lock.term().put("/written", "yes").wait().unwrap();

    drop((first, third));
    let health = until("the quorum is lost", || {
        Some(second.health()).filter(|health| health.ready.is_err())
    });
    assert_eq!(health.has_been_ready, Ok(()));
    // The member has no node for a moment of the recovery. A single probe in each poll would
    // probably miss that moment, so each makes 100.
    until("it has recovered", || {
        for _ in 0..100 {
            assert_eq!(second.health().has_been_ready, Ok(()));
        }
        second.health().ready.ok()
    });
    ready(&[&second]);
    assert!(!lock.term().is_held());
    assert!(founded(&second).0.ends_with(" survivor"));
    assert_eq!(second.get("/written").wait().unwrap().unwrap(), "yes");
    let remote = Client::connect([second.transport().local_addr()]).start().unwrap();
    assert_eq!(remote.status().wait().unwrap().recover_after, Some(wait));
}

#[test]
fn two_voters_keep_their_lock_without_the_anchor_and_say_so() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    let start = |dir| {
        let builder = builder(&world, dir, &anchor).recover_after(Duration::from_secs(20));
        let member = builder.outlast_anchor_outage(Duration::from_secs(300)).start().unwrap();
        ready(&[&member]);
        member
    };
    let pair = [start("1"), start("2")];
    let lock = pair[1].lock("/lock").acquire().wait().unwrap();
    // To outlast an outage, the leader writes a longer wait before a recovery to the record, here
    // the 300 s and a margin, and lists the voters with it. Those voters can then extend the
    // leader's permit by promising not to begin a recovery. A second record with the list shows
    // that the leader has got the reply to the first.
    let mut records = BTreeSet::new();
    until("the voters are listed", || {
        records.extend(anchor.record.lock().clone().filter(|text| text.contains("\nwait 330\n")));
        (records.len() > 1).then_some(())
    });

    until("equal options cause no warning", || {
        pair.iter().all(|member| member.health().warnings.is_empty()).then_some(())
    });
    let warns = || {
        let mut warnings = pair.iter().flat_map(|member| member.health().warnings);
        warnings.any(|warning| warning.contains("runs without its anchor, and pauses at about"))
    };
    anchor.hangs.store(true, Ordering::SeqCst);
    until("the last renewal has run out", || warns().then_some(()));
    lock.term().put("/written", "by promise").wait().unwrap();
    anchor.hangs.store(false, Ordering::SeqCst);
    until("the anchor is back", || (!warns()).then_some(()));
    assert!(lock.term().is_held());
}

#[test]
fn the_survivor_of_two_voters_keeps_its_cluster_and_its_lock() {
    for survivor in [0, 1] {
        let (world, anchor) = (World::new(&[]), InMemory::default());
        let mut pair = Vec::new();
        for dir in ["1", "2"] {
            pair.push(builder(&world, dir, &anchor).start().unwrap());
            ready(&[pair.last().unwrap()]);
        }
        // A tie-break needs an offer in the record, which both voters confirm in their log. The
        // write of the lock follows that confirmation, so the survivor can claim the offer.
        let survivor = pair.remove(survivor);
        let lock = survivor.lock("/lock").acquire().wait().unwrap();
        let origin = founded(&survivor);

        drop(pair);
        lock.term().put("/written", "alone").wait().unwrap();
        until("the other is demoted", || (members(&survivor).0 == 1).then_some(()));
        assert!(lock.term().is_held());
        assert_eq!(founded(&survivor), origin);
    }
}

#[test]
fn recovery_needs_an_anchor_a_wait_in_range_and_a_ttl_that_fits() {
    let (world, anchor) = (World::new(&[]), InMemory::default());
    let seconds = Duration::from_secs;
    let with_wait = |wait| builder(&world, "1", &anchor).recover_after(wait);
    for wait in [Duration::ZERO, Duration::from_millis(19_999), seconds(3_601), Duration::MAX] {
        let error = with_wait(wait).start().unwrap_err();
        assert!(error.to_string().contains("must be from 20s to 3600s"), "{error}");
    }
    // A TTL may be at most half of the wait.
    let error = with_wait(seconds(20)).session_ttl(seconds(11)).start().unwrap_err();
    assert!(matches!(error, MemberError::TtlTooLong { max, .. } if max == seconds(10)), "{error}");
    let error = with_wait(seconds(20)).outlast_anchor_outage(Duration::MAX).start().unwrap_err();
    assert!(error.to_string().contains("must be at most 3600s"), "{error}");
    let error = Member::standalone().recover_after(seconds(20)).start().unwrap_err();
    assert!(matches!(error, MemberError::RecoveryWithoutAnchor), "{error}");
    // The wait is rounded up to whole seconds, and 22 s allow this TTL.
    let longest = with_wait(Duration::from_millis(21_001)).outlast_anchor_outage(seconds(3_600));
    longest.session_ttl(seconds(11)).start().unwrap();
}
