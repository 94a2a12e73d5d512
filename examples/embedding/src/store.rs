//! A quorate store in a table of a redb database.

use std::{collections::BTreeMap, path::Path};

use quorate::{
    Bytes,
    store::{Batch, BoxError, Change, Store},
};
use redb::{Database, ReadableTable as _, TableDefinition};

const RECORDS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("quorate");

/// A [`Store`] on redb. The application can keep its own tables in the same database.
#[derive(Debug)]
pub struct RedbStore(Database);

impl RedbStore {
    /// Opens or creates the database. redb locks the file against other processes.
    pub fn open(path: &Path) -> Result<Self, BoxError> {
        Ok(Self(Database::create(path)?))
    }
}

impl Store for RedbStore {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        // Unlike a read transaction, this creates the table if it is missing.
        let transaction = self.0.begin_write()?;
        let mut records = BTreeMap::new();
        for row in transaction.open_table(RECORDS)?.iter()? {
            let (key, record) = row?;
            records.insert(key.value(), Bytes::copy_from_slice(record.value()));
        }
        Ok(records)
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        let transaction = self.0.begin_write()?;
        let mut table = transaction.open_table(RECORDS)?;
        for change in batch {
            match change {
                Change::Put { key, record } => drop(table.insert(key, &*record)?),
                Change::Remove { keys } => table.retain_in(keys, |_, _| false)?,
            }
        }
        drop(table);
        // By default, redb syncs the file before this returns.
        Ok(transaction.commit()?)
    }
}
