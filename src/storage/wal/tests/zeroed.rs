//! Acknowledged batches at the end of the log that are replaced by zeros (docs/design/storage.md,
//! "Watermark").
//!
//! The tests use a real disk, because `MemoryFs` does not keep the watermark. The segment's header
//! and each batch take one sector.

use tempfile::TempDir;

use super::*;
use crate::storage::wal::OsFs;

/// A store with 15 batches of one sector each, which fill the two 4 KiB blocks of its segment.
struct Store(TempDir);

impl Store {
    fn new() -> Self {
        let store = Self(tempfile::tempdir().expect("a directory"));
        let (mut wal, _) = store.open().expect("a new store");
        // Each batch has one entry, of term 1.
        for index in 1..=15 {
            wal.persist(&entries(index..=index, 1)).expect("an entry");
        }
        store
    }

    fn open(&self) -> Result<(Wal, Restored), WalError> {
        open_in(Arc::new(OsFs), self.0.path())
    }

    fn zero(&self, name: &str, offset: u64, length: usize) {
        let file = OsFs.open(&self.0.path().join(name)).expect("the file");
        file.write_at(&vec![0; length], offset).expect("it is overwritten");
    }
}

const SEGMENT: &str = "wal-0000000000000001.log";

/// Storage rule S4: zeros end the log only if no watermark lies beyond them.
#[test]
fn a_zeroed_last_block_is_corruption() {
    // The second block, and then the whole segment.
    for (offset, length) in [(4096, 4096), (0, 8192)] {
        let store = Store::new();
        store.zero(SEGMENT, offset, length);
        let error = store.open().expect_err("acknowledged batches are gone");
        assert!(error.is_damage() && error.to_string().contains("batch 15 was durable"), "{error}");
    }
}

/// Storage rule S5, which suspends a member's vote after an ambiguous truncation.
#[test]
fn a_zeroed_last_batch_is_an_ambiguous_truncation() {
    let store = Store::new();
    store.zero(SEGMENT, 8192 - 512, 512);
    // The second open ignores the watermark, which is then from an earlier boot. It still reports
    // the truncation, because the first open has recorded that in the manifest.
    for _ in 0..2 {
        let (_, restored) = store.open().expect("only the last batch is gone");
        assert!(restored.tail_cut);
        assert_eq!(restored.entries.len(), 14);
    }
}

#[test]
fn a_watermark_from_another_store_is_ignored() {
    let store = Store::new();
    for name in OsFs.list(store.0.path()).expect("the names") {
        if name != "LOCK" {
            OsFs.remove(&store.0.path().join(name)).expect("it is removed");
        }
    }
    // Other entropy gives the new store another id. 8192 is the size of a segment.
    let options = WalOptions { entropy: Some([8; 32]), ..options(8192) };
    // The first open creates an empty store, and would fail if it believed the old watermark of 15
    // batches. The write replaces that watermark, and the second open checks the log against the
    // new one.
    for _ in 0..2 {
        let opened = Wal::open_with(store.0.path(), cluster(), node(1), options.clone());
        let (mut wal, restored) = opened.expect("the new store");
        assert!(!restored.tail_cut);
        wal.persist(&hard(Hard { term: 1, vote: 1, commit: 0 })).expect("a hard state");
    }
}

/// Pins the limit that docs/design/storage.md states.
#[test]
fn a_zeroed_last_block_is_not_detected_if_the_watermark_is_lost_too() {
    let store = Store::new();
    store.zero(SEGMENT, 4096, 4096);
    store.zero("LOCK", 0, 512);
    let (_, restored) = store.open().expect("the log looks complete");
    assert!(!restored.tail_cut);
    // The first block holds the segment's header and seven batches.
    assert_eq!(restored.entries.len(), 7);
}

/// A segment's header is written together with its first batch, so without the watermark its loss
/// would look like a torn write of that batch.
#[test]
fn a_zeroed_header_before_the_only_batch_of_a_segment_is_an_ambiguous_truncation() {
    let store = Store::new();
    let (mut wal, _) = store.open().expect("the store");
    // The first segment is full, so this batch begins the second.
    wal.persist(&entries(16..=16, 1)).expect("an entry");
    drop(wal);
    store.zero("wal-0000000000000002.log", 0, 512);
    let (_, restored) = store.open().expect("only the last batch is gone");
    assert!(restored.tail_cut);
    assert_eq!(restored.entries.len(), 15);
}
