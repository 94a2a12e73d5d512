//! Tests of the log's guarantees, and the helpers that they share.
//!
//! "Storage rule S1" and the like refer to docs/design/storage.md, "Rules". Most tests run on a
//! `MemoryFs`. A *moment* is one of the copies of that disk that `MemoryFs::recorded` returns.

mod chores;
mod crash;
mod damage;
mod disk_space;
mod footprint;
mod model;
mod opening;
mod rules;
mod shared;
mod snapshots;
mod zeroed;

use std::{path::Path, sync::Arc};

use bytes::Bytes;

use crate::{
    base::id::{ClusterId, NodeId},
    core::{
        node::{Restored, SnapshotWrite, Write},
        wire::{EntryKind, HardState, LogEntry},
    },
    storage::wal::{Fs, MemoryFs, Wal, WalError, WalOptions},
};

const DIR: &str = "/store";
/// A segment of this size has a header sector and room for 15 batches of one sector.
const SMALL_SEGMENT_BYTES: u64 = 8192;

fn dir() -> &'static Path {
    Path::new(DIR)
}

fn cluster() -> ClusterId {
    ClusterId::named("tests")
}

fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("tests use small ids")
}

/// Returns options with fixed entropy, so that each run writes the same bytes.
fn options(segment_bytes: u64) -> WalOptions {
    WalOptions { entropy: Some([7; 32]), segment_bytes, ..WalOptions::default() }
}

/// Opens the log with small segments, so that a few entries span several of them.
fn open_small(fs: &MemoryFs) -> Result<(Wal, Restored), WalError> {
    open_in(Arc::new(fs.clone()), dir())
}

fn open_in(fs: Arc<dyn Fs>, dir: &Path) -> Result<(Wal, Restored), WalError> {
    Wal::open_on(fs, dir, cluster(), node(1), options(SMALL_SEGMENT_BYTES))
}

/// Returns an entry. Every fifth is a membership entry, so that all tests cover both kinds.
fn entry(index: u64, term: u64, data: &[u8]) -> LogEntry {
    let kind = match index % 5 {
        0 => EntryKind::Membership,
        _ => EntryKind::Normal,
    };
    LogEntry::new(index, term, kind, Bytes::copy_from_slice(data))
}

/// Returns a write of the entries with the indexes in `range`, each with 100 bytes of data.
fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Write {
    Write {
        entries: range.map(|index| entry(index, term, &[index as u8; 100])).collect(),
        ..Write::default()
    }
}

/// The fields of a hard state. `vote` is a member's id, or 0 for no vote.
struct Hard {
    term: u64,
    vote: u64,
    commit: u64,
}

/// Returns a write of only the hard state.
fn hard(Hard { term, vote, commit }: Hard) -> Write {
    Write { hard_state: Some(HardState::new(term, vote, commit)), ..Write::default() }
}

/// Returns the steps that write a snapshot in several chunks, without installing it.
fn staged(index: u64, term: u64, data: &[u8]) -> Vec<SnapshotWrite> {
    let mut steps = vec![SnapshotWrite::Begin { index, term }];
    for (nth, piece) in data.chunks(700).enumerate() {
        steps.push(SnapshotWrite::Chunk {
            offset: nth as u64 * 700,
            bytes: Bytes::copy_from_slice(piece),
        });
    }
    steps.push(SnapshotWrite::Finish { length: data.len() as u64, crc: crc32c::crc32c(data) });
    steps
}

/// The last entry that a snapshot covers.
struct At {
    index: u64,
    term: u64,
}

/// The effect of installing a snapshot on the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Log {
    /// The entries stay, as after a member's own snapshot.
    Kept,
    /// All entries are discarded, as after a snapshot from a leader.
    Reset,
}

/// Returns a write that stages a snapshot with `data`, and installs it.
fn installed(At { index, term }: At, data: &[u8], log: Log) -> Write {
    let reset_log = log == Log::Reset;
    let mut snapshot = staged(index, term, data);
    snapshot.push(SnapshotWrite::Install { index, term, reset_log });
    Write { snapshot, ..Write::default() }
}

/// Returns the index, the term and the data of the restored snapshot.
fn snapshot_bytes(restored: &Restored) -> Option<(u64, u64, Vec<u8>)> {
    let snapshot = restored.snapshot.as_ref()?;
    let bytes = snapshot.chunks.concat();
    Some((snapshot.index, snapshot.term, bytes))
}

/// Runs the background work that the log has pending.
fn run_chores(wal: &mut Wal) {
    while let Some(chore) = wal.chore() {
        wal.chore_done(chore.run()).expect("chores on a sound disk");
    }
}
