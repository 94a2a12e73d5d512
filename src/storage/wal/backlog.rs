//! Reading a long log in pieces (docs/design/storage.md, "Opening").
//!
//! Recovery verifies the whole log, but keeps only the [`RetainedEntries`]. An entry that is
//! dropped from those is *released*. The released entries form the *backlog*, which is read a
//! second time while the node applies it.

use std::{collections::VecDeque, mem, path::PathBuf, sync::Arc};

use crate::{
    core::{node::ReplayBacklog, wire::LogEntry},
    storage::wal::{Fs, manifest::Manifest, recover},
};

/// The newest entries of the log, which recovery keeps in memory.
#[derive(Debug)]
pub(super) struct RetainedEntries {
    pub(super) entries: VecDeque<LogEntry>,
    /// Invariant: the total size of `entries`.
    bytes: usize,
    /// The size above which committed entries are released.
    bytes_max: usize,
    /// The index of the last entry that was released, or 0.
    pub(super) last_released: u64,
}

impl RetainedEntries {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, last_released: 0 }
    }

    /// Returns `true` if no entry is ever released, because the option `stream_entries` is off.
    pub(super) fn keeps_all(&self) -> bool {
        self.bytes_max == usize::MAX
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.entries.back().map(|entry| entry.index)
    }

    /// Appends entries, which replace those from the first one's index onwards.
    pub(super) fn append(&mut self, entries: Vec<LogEntry>) {
        let Some(first) = entries.first() else {
            return;
        };
        let kept = self.entries.partition_point(|entry| entry.index < first.index);
        self.bytes -= self.entries.drain(kept..).map(|entry| memory_bytes(&entry)).sum::<usize>();
        self.bytes += entries.iter().map(memory_bytes).sum::<usize>();
        self.entries.extend(entries);
    }

    /// Removes the oldest entry if too much is retained, and the entry is committed and not the
    /// last one. An uncommitted entry must stay, because a later batch may replace it. The last
    /// entry must stay, because recovery checks that the next batch follows on from it.
    pub(super) fn release(&mut self, commit: u64) -> Option<LogEntry> {
        let is_releasable = self.entries.len() > 1 && self.entries[0].index <= commit;
        if self.bytes <= self.bytes_max || !is_releasable {
            return None;
        }
        let entry = self.entries.pop_front()?;
        self.bytes -= memory_bytes(&entry);
        self.last_released = entry.index;
        Some(entry)
    }
}

/// Returns a reader for the entries after the current snapshot and up to index `last`, if there are
/// any. It passes them on in pieces of about `piece_bytes`.
pub(super) fn backlog(
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    manifest: Manifest,
    last: u64,
    piece_bytes: usize,
) -> Option<ReplayBacklog> {
    let covered = manifest.snapshots.first().map_or(0, |file| file.index);
    if last <= covered {
        return None;
    }

    let read = move |take: &mut dyn FnMut(Vec<LogEntry>)| {
        let mut piece = Vec::new();
        let mut bytes = 0;
        let mut next = covered + 1;
        let mut add = |entry: LogEntry| {
            // The snapshot covers the earlier entries, and the node already has those after `last`.
            if entry.index != next || entry.index > last {
                return;
            }
            next += 1;
            bytes += memory_bytes(&entry);
            piece.push(entry);
            if bytes >= piece_bytes || next > last {
                bytes = 0;
                take(mem::take(&mut piece));
            }
        };
        // A limit of 0 releases every entry as soon as it is committed. Opening has already checked
        // that no durable batch is missing, so this pass needs no watermark.
        let no_watermark = 0;
        let rest = recover::recover(
            &*fs,
            &dir,
            &manifest,
            no_watermark,
            RetainedEntries::new(0),
            &mut add,
        );
        // Recovery never releases the last entry or uncommitted ones, so they are still retained.
        for entry in rest.map_err(|error| error.to_string())?.retained.entries {
            add(entry);
        }
        if next <= last {
            return Err(format!("entry {next} has disappeared from {}", dir.display()));
        }
        Ok(())
    };
    Some(ReplayBacklog::new(read))
}

/// Returns the memory that an entry keeps alive.
fn memory_bytes(entry: &LogEntry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

/// The estimated memory of an entry beyond its data: the `LogEntry` itself, and its headers in the
/// buffer of its batch, which the data shares.
const ENTRY_OVERHEAD_BYTES: usize = 192;
