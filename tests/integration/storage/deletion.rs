//! A log whose files are deleted while it is open.

#![expect(clippy::disallowed_methods, reason = "the log has real files")]

use std::fs;

use quorate::{
    Bytes, ClusterId, NodeId,
    node::{EntryKind, LogEntry, Write},
    wal::{Wal, WalError},
};

fn write(index: u64, bytes: usize) -> Write {
    let mut write = Write::default();
    write.entries.push(LogEntry::new(index, 1, EntryKind::Normal, Bytes::from(vec![1; bytes])));
    write
}

/// The large write does not fit into the deleted segment, and would go to a new file.
#[test]
fn no_write_succeeds_after_the_files_were_deleted() {
    for bytes in [1, 2 << 20] {
        let directory = tempfile::tempdir().unwrap();
        let node = NodeId::new(1).unwrap();
        let (mut wal, _) = Wal::open(directory.path(), ClusterId::named("orders"), node).unwrap();
        wal.persist(&write(1, 1)).unwrap();
        for file in fs::read_dir(directory.path()).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
        let result = wal.persist(&write(2, bytes));
        assert!(matches!(result, Err(WalError::Missing { .. })), "{bytes} bytes: {result:?}");
    }
}
