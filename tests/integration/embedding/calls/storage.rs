//! `Disk`: restarts, compaction, and failures of the storage.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate::{
    disk::DiskOpenError,
    store::{Batch, BoxError, Store},
};

use super::*;

fn sole_config() -> ConfigBuilder {
    Config::founding(ClusterId::named("one"), id(0), [id(0)]).found_at_once(true)
}

/// Runs a sole node until its next events.
fn next_events(node: &mut Node, disk: &mut Disk, now: &mut Duration) -> Vec<Event> {
    let (deadline, mut events) = (*now + 60 * SECOND, Vec::new());
    while events.is_empty() {
        assert!(*now < deadline, "timed out");
        *now += STEP;
        node.tick(Now { mono: *now, wall_ms: 0 }).unwrap();
        while let Some(ready) = node.ready() {
            disk.persist(node, ready.write);
            events.extend(ready.events);
        }
    }
    events
}

fn bytes_in(directory: &std::path::Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata().unwrap() {
        metadata if metadata.is_dir() => bytes_in(&entry.path()),
        metadata => metadata.len(),
    };
    std::fs::read_dir(directory).unwrap().map(|entry| size(entry.unwrap())).sum()
}

#[test]
fn a_directory_is_compacted_and_opens_again() {
    let data = tempfile::tempdir().unwrap();
    let open = || Disk::open(sole_config().build().unwrap(), data.path());
    let ((mut node, mut disk), mut now) = (open().unwrap(), Duration::ZERO);
    assert!(matches!(open(), Err(DiskOpenError::Wal(_))), "the directory is locked");
    for round in 0..800_u32 {
        node.put("/large", vec![round as u8; 500_000]).unwrap();
        assert!(matches!(next_events(&mut node, &mut disk, &mut now)[..], [Event::Written { .. }]));
        now += 20 * STEP;
    }
    assert!(bytes_in(data.path()) < 300_000_000, "{} of 400 MB", bytes_in(data.path()));

    drop((node, disk));
    let (mut node, mut disk) = open().unwrap();
    node.get("/large").unwrap();
    let events = next_events(&mut node, &mut disk, &mut now);
    let [Event::Value { znode: Some((data, _)), .. }] = &events[..] else { panic!("{events:?}") };
    assert_eq!(data[0], 799_u32 as u8);
}

#[test]
fn a_restart_of_all_nodes_keeps_the_writes_and_passes_the_lock_on() {
    let mut cluster = Cluster::ready();
    let before = cluster.node(1).lock("/lock").unwrap();
    let fence = cluster.acquired(before);
    cluster.ask(1, |node| node.put_fenced(&fence, "/a", "kept"));
    (0..3).for_each(|index| cluster.restart(index));
    let after = cluster.node(1).lock("/lock").unwrap();
    assert_eq!(cluster.value(2, "/a").unwrap(), "kept");
    assert!(cluster.acquired(after).token() > fence.token());
    // The calls have the same number on their nodes.
    cluster.node(1).release(before);
    assert!(cluster.held(1, before).is_none() && cluster.held(1, after).is_some());
}

struct FailingStore(MemoryStore, Arc<AtomicBool>);

impl Store for FailingStore {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.0.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        if self.1.load(Ordering::SeqCst) {
            Err("it is broken".into())
        } else {
            self.0.commit(batch)
        }
    }
}

#[test]
fn a_failed_store_ends_every_call_and_then_the_loop() {
    let fails = Arc::new(AtomicBool::new(false));
    let store = FailingStore(MemoryStore::new(), Arc::clone(&fails));
    let (mut node, mut disk) = Disk::open(sole_config().build().unwrap(), store).unwrap();
    let mut now = Duration::ZERO;
    let lasting = [
        node.lock("/lock"),
        node.grant_lease(5 * SECOND),
        node.lock("/lock"),
        node.watch_tree("/w"),
    ];
    let [lock, lease, waiter, watch] = lasting.map(Result::unwrap);
    let mut started = 0;
    while started < 3 {
        started += next_events(&mut node, &mut disk, &mut now).len();
    }

    fails.store(true, Ordering::SeqCst);
    let [write, read] = [node.put("/a", ""), node.get("/a")].map(Result::unwrap);
    let events = next_events(&mut node, &mut disk, &mut now);
    let of = |call| Vec::from_iter(events.iter().filter(|event| event.call() == Some(call)));
    assert!(matches!(of(write)[..], [Event::Failed { error, .. }] if error.outcome_unknown()));
    for call in [lock, lease] {
        assert_eq!(of(call), [&Event::Lost { call }]);
    }
    for call in [waiter, watch, read] {
        assert!(matches!(of(call)[..], [Event::Failed { .. }]), "{events:?}");
    }
    let ended = node.timeout(Now { mono: now, wall_ms: 0 }).unwrap_err();
    assert!(ended.to_string().contains("it is broken"), "{ended}");
    assert!(matches!(node.put("/a", ""), Err(Error::Closed { .. })));
}
