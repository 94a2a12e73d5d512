//! Tests of the space that a log takes on disk, and in memory while it is opened.

use super::*;

const NO_VOTE: u64 = 0;

fn open_streaming(fs: &MemoryFs) -> (Wal, Restored) {
    let options = WalOptions { stream_entries: true, ..options(SMALL_SEGMENT_BYTES) };
    Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), options).unwrap()
}

#[test]
fn a_streamed_log_has_the_same_entries_and_loads_only_its_end() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).unwrap();
    for term in 1..=100 {
        // Each write replaces the uncommitted half of the previous one.
        let commit = 5 * term;
        let hard_state = Some(HardState::new(term, NO_VOTE, commit));
        wal.persist(&Write { hard_state, ..entries(commit - 4..=commit + 5, term) }).unwrap();
    }
    // Term 11 has committed the entries 51 to 55, so the snapshot ends in the middle of a write.
    let snapshot_index = 52;
    wal.persist(&installed(At { index: snapshot_index, term: 11 }, b"state", Log::Kept)).unwrap();
    // The log ends at 505, and is committed up to 500. These entries stay uncommitted.
    wal.persist(&entries(506..=560, 100)).unwrap();
    drop(wal);
    let (wal, streamed) = open_streaming(&fs);
    assert_eq!(streamed.entries[0].index, 501, "uncommitted entries are always loaded");
    let mut all = Vec::new();
    let mut take = |piece: Vec<LogEntry>| {
        // The pieces are small, so the backlog is never in memory as a whole. A piece ends at a
        // quarter of the segment size, 2,048 bytes, and each entry counts as 292.
        assert!((1..=8).contains(&piece.len()));
        all.extend(piece);
    };
    streamed.backlog.as_ref().unwrap().read(&mut take).unwrap();
    all.extend(streamed.entries);
    drop(wal);
    let (_, mut loaded) = open_small(&fs).unwrap();
    assert!(loaded.backlog.is_none());
    // The backlog omits the entries that the snapshot covers.
    loaded.entries.retain(|entry| entry.index > snapshot_index);
    assert_eq!(all, loaded.entries);
}

#[test]
fn a_segment_that_disappears_before_the_replay_is_an_error() {
    let fs = MemoryFs::new();
    let (mut wal, _) = open_small(&fs).unwrap();
    wal.persist(&entries(1..=100, 1)).unwrap();
    wal.persist(&hard(Hard { term: 1, vote: NO_VOTE, commit: 100 })).unwrap();
    drop(wal);
    let (_wal, restored) = open_streaming(&fs);
    // The first segment has only committed entries, so they have not been loaded.
    fs.remove(&dir().join("wal-0000000000000001.log")).unwrap();
    assert!(restored.backlog.unwrap().read(&mut drop).is_err());
}

fn open_default(fs: &MemoryFs) -> Wal {
    Wal::open_on(Arc::new(fs.clone()), dir(), cluster(), node(1), Default::default()).unwrap().0
}

/// Appends 40 MiB of entries and compacts them. Returns the number of segments that were created.
fn fill_and_compact(wal: &mut Wal) -> usize {
    let last = wal.status().synced_index + 320;
    let mut created = 0;
    for index in last - 319..=last {
        let entries = vec![entry(index, 1, &vec![7; 128 << 10])];
        wal.persist(&Write { entries, ..Write::default() }).unwrap();
        created += usize::from(wal.status().spares == 0);
        run_chores(wal);
    }
    let snapshot = installed(At { index: last, term: 1 }, b"state", Log::Kept);
    wal.persist(&Write { compact_to: Some(last), ..snapshot }).unwrap();
    run_chores(wal);
    created
}

/// Makes the periodic checks of `seconds` seconds.
fn wait(wal: &mut Wal, seconds: usize) {
    for _ in 0..seconds {
        if let Some(chore) = wal.scrub() {
            wal.chore_done(chore.run()).unwrap();
        }
        run_chores(wal);
    }
}

fn stored_mib(fs: &MemoryFs) -> u64 {
    let length = |name: String| fs.open_read(&dir().join(name)).unwrap().len().unwrap();
    fs.list(dir()).unwrap().into_iter().map(length).sum::<u64>() >> 20
}

#[test]
fn a_busy_log_reuses_its_segments_and_a_quiet_one_keeps_few() {
    let fs = MemoryFs::new();
    let mut wal = open_default(&fs);
    assert!(fill_and_compact(&mut wal) >= 10);
    wait(&mut wal, 5);
    assert!(fill_and_compact(&mut wal) <= 1);
    wait(&mut wal, 10);
    // All entries are compacted, so only the active segment and two spares of 4 MiB may remain.
    assert!(stored_mib(&fs) <= 12, "{} MiB", stored_mib(&fs));
}

#[test]
fn a_busy_log_gives_up_its_spares_when_the_disk_fills() {
    let fs = MemoryFs::new();
    fs.set_capacity(1 << 30);
    let mut wal = open_default(&fs);
    fill_and_compact(&mut wal);
    let stored = stored_mib(&fs);
    assert!(stored >= 36, "{stored} MiB");
    fs.set_capacity((stored + 1) << 20);
    // A host runs no other task while it writes nothing, so the check itself returns the removal.
    let removal = wal.resume_chores().unwrap();
    wal.chore_done(removal.run()).unwrap();
    assert_eq!((stored_mib(&fs), wal.status().no_space), (12, false));
}
