//! A store in memory.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use super::{Batch, BoxError, Change, Store};

/// A [`Store`] in memory, for tests.
///
/// Clones share their records, so a test can restart a member on a clone of its store.
#[derive(Clone, Default)]
pub struct MemoryStore {
    records: Arc<Mutex<BTreeMap<u64, Bytes>>>,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn records(&self) -> MutexGuard<'_, BTreeMap<u64, Bytes>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The records are not shown, because they can contain the hashes of passwords.
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}

impl Store for MemoryStore {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        Ok(self.records().clone())
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        // The conformance check imitates a crash by unwinding from the batch's iterator. The
        // changes are collected first, so that such a commit changes nothing.
        let changes: Vec<Change> = batch.collect();
        let mut records = self.records();
        for change in changes {
            match change {
                Change::Put { key, record } => drop(records.insert(key, record)),
                Change::Remove { keys } => {
                    while let Some((&key, _)) = records.range(keys.clone()).next() {
                        records.remove(&key);
                    }
                }
            }
        }
        Ok(())
    }
}
