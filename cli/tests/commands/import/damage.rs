//! Imports from files that are damaged or have lost transactions. An import must fail, unless the
//! loss is accepted with `--accept-loss` or the files still prove that the tree is complete.
//!
//! ZooKeeper writes a snapshot while its tree changes, so the snapshot is *fuzzy*: it may have
//! parts of later transactions, and is consistent only once the log is replayed. A *digest* is
//! ZooKeeper's checksum of the whole tree, which newer servers log with each transaction.

use super::*;

/// Returns a migration with these files of a real ZooKeeper 3.8. Their last transaction is 0x1e.
/// The znode `/plain` is set to `two` in `log.11`.
fn real_files(names: &[&str]) -> Migration {
    let migration = Migration::new();
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/zookeeper/files");
    for name in names {
        fs::copy(files.join(name), migration.dir().join(name)).unwrap();
    }
    migration
}

fn edit(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_damaged_length_fails_the_import_unless_the_loss_is_accepted() {
    let migration = Migration::of(&Snapshot::default());
    let txns = ["/a", "/b", "/c"].map(|path| Txn::create(path, "", OPEN, None));
    write_log(migration.dir(), 2, &txns);
    edit(&migration.dir().join("log.2"), |log| {
        // The second entry follows the file's header (16 bytes) and the first entry: its checksum
        // and length (12), its body, whose length fits into one byte, and its end mark. The change
        // makes the second entry's length reach far beyond the end of the file.
        let second = 16 + 12 + usize::from(log[16 + 11]) + 1;
        log[second + 9] = 0x64;
    });
    assert_contains(&migration.import(&[]).unwrap_err(), "log.2: the length");
    let output = migration.import(&["--accept-loss", "transactions"]).unwrap();
    assert_contains(&output, "the trees differ only by the accepted losses");
    let member = migration.start();
    assert_eq!(["/a", "/b"].map(|path| member.stat(path).is_some()), [true, false]);
}

#[test]
fn an_older_snapshot_is_used_only_if_the_logs_lead_to_the_damaged_one() {
    let migration = Migration::new();
    let create = |path| Txn::create(path, "", OPEN, None);
    Snapshot::default().write(migration.dir(), 0x1_0000_0001);
    // The newest snapshot ends after its magic number, and its transaction is missing from the
    // logs. They continue in a new epoch, so only the name of that snapshot reveals the gap.
    fs::write(migration.dir().join("snapshot.100000003"), "ZKSN").unwrap();
    write_log(migration.dir(), 0x1_0000_0002, &[create("/a")]);
    write_log(migration.dir(), 0x2_0000_0001, &[create("/c")]);
    assert_contains(
        &migration.import(&[]).unwrap_err(),
        "do not lead to its transaction 0x100000003",
    );
    write_log(migration.dir(), 0x1_0000_0003, &[create("/b")]);
    migration.import(&[]).unwrap();
    assert!(migration.start().stat("/b").is_some());
}

#[test]
fn the_replay_is_checked_against_the_digests() {
    let migration = real_files(&["snapshot.0", "log.1", "log.11", "log.1a"]);
    let output = migration.import(&[]).unwrap();
    assert_contains(&output, "the tree matches ZooKeeper's digest at transaction 0x1e");
    // `uup` has the same Adler-32 checksum as `two`, so the entry itself still looks intact.
    edit(&migration.dir().join("log.11"), |log| {
        let at = log.windows(3).position(|bytes| bytes == b"two").unwrap();
        log[at..at + 3].copy_from_slice(b"uup");
    });
    assert_contains(&migration.import(&[]).unwrap_err(), "differs from ZooKeeper's digests");
}

#[test]
fn a_snapshot_that_is_ahead_of_its_logs_fails_the_import() {
    let migration = real_files(&["snapshot.10.gz", "log.1"]);
    assert_contains(&migration.import(&[]).unwrap(), "digest at transaction 0x10");
    // Under its new name, the snapshot seems to have begun at zxid 1. The replay then takes
    // `/plain` back to an older value, and the log ends long before 0x10.
    let dir = migration.dir();
    fs::rename(dir.join("snapshot.10.gz"), dir.join("snapshot.1.gz")).unwrap();
    write_log(dir, 2, &[Txn::set("/plain", "older", 0)]);
    assert_contains(&migration.import(&[]).unwrap_err(), "up to transaction 0x10, which the logs");
}

/// ZooKeeper 3.8 wrote this log for pipelined requests: a write to the ACL of the root, and creates
/// of `/a` and `/a/b`. It reports a mismatch of the last two digests when it loads the log itself.
#[test]
fn digests_that_zookeeper_has_computed_wrongly_are_no_damage_but_hide_none() {
    let migration = Migration::new();
    let log = migration.dir().join("log.1");
    fs::write(&log, include_bytes!("wrong-digests.bin")).unwrap();
    migration.import(&[]).unwrap();
    edit(&log, |log| {
        // `uup` has the same Adler-32 checksum as `two`, so only the digests reveal the change.
        let at = log.windows(3).position(|bytes| bytes == b"two").unwrap();
        log[at..at + 3].copy_from_slice(b"uup");
    });
    assert_contains(&migration.import(&[]).unwrap_err(), "differs from ZooKeeper's digests");
}

#[test]
fn a_new_store_whose_snapshot_is_damaged_does_not_fall_back_to_an_empty_tree() {
    let znodes = &[Znode { data: Some(b"precious"), ..znode("/a") }];
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    migration.import(&[]).unwrap();
    let store = migration.dir().join("store");
    for entry in fs::read_dir(&store).unwrap() {
        edit(&entry.unwrap().path(), |file| {
            let at = file.windows(8).position(|bytes| bytes == b"precious");
            at.into_iter().for_each(|at| file[at] ^= 1);
        });
    }
    let fs = std::sync::Arc::new(quorate::internal::OsFs);
    let id = NodeId::new(1).unwrap();
    assert!(
        quorate::internal::open_wal(
            fs,
            &store,
            ClusterId::named("zookeeper"),
            id,
            Default::default()
        )
        .is_err()
    );
}

#[test]
fn files_in_the_wrong_directory_fail_the_import_only_if_they_have_more_transactions() {
    let migration = Migration::of(&Snapshot::default());
    let dir = migration.dir();
    // The configuration expects logs here, and snapshots in `dir`.
    let logs = dir.join("logs/version-2");
    fs::create_dir_all(&logs).unwrap();
    let config = dir.join("zoo.cfg");
    let lines = format!("dataDir={0}\ndataLogDir={0}/logs\n", crate::property(dir));
    let port = format!("clientPortAddress=127.0.0.1\nclientPort={}\n", testkit::ports::port());
    fs::write(&config, lines + &port).unwrap();
    let import = || migration.import_from(&["--config", config.to_str().unwrap()], &[]);
    write_log(dir, 2, &[Txn::create("/a", "", OPEN, None)]);
    assert_contains(&import().unwrap_err(), "log.2 has transactions that are not read");
    // This snapshot covers the only transaction of the misplaced log.
    Snapshot { znodes: &[znode("/a")], ..Snapshot::default() }.write(dir, 2);
    import().unwrap();
    Snapshot::default().write(&logs, 9);
    assert_contains(&import().unwrap_err(), "snapshot.9 has transactions that are not read");
}

#[test]
fn a_write_to_a_znode_that_does_not_exist_shows_a_loss() {
    let migration = Migration::new();
    write_log(migration.dir(), 0x1_0000_0001, &[Txn::create("/app/x", "", OPEN, None)]);
    assert_contains(&migration.import(&[]).unwrap_err(), "the logs write to /app, which does not");

    let migration = Migration::of(&Snapshot::default());
    write_log(migration.dir(), 0x3_0000_0001, &[Txn::set("/b", "", 9)]);
    assert_contains(&migration.import(&[]).unwrap_err(), "the logs write to /b, which does not");
    // If `/b` is deleted later, a fuzzy snapshot may already lack it, so nothing is lost.
    write_log(migration.dir(), 0x3_0000_0002, &[Txn::close(7, Some(&["/b"]))]);
    migration.import(&[]).unwrap();
}

#[test]
fn a_snapshot_that_is_newer_than_the_logs_causes_a_warning() {
    let znodes = &[Znode { zxid: 0x500, ..znode("/a") }];
    let migration = Migration::of(&Snapshot { znodes, ..Snapshot::default() });
    // The snapshot began at zxid 1 but has a change of 0x500, and no log covers the range between.
    assert_contains(&migration.import(&[]).unwrap(), "0x500, so it may lack others since 0x1");
}

#[test]
fn the_name_of_an_empty_log_shows_a_gap() {
    let migration = Migration::of(&Snapshot::default());
    // A new epoch may follow any transaction, but within an epoch the zxids are consecutive.
    write_log(migration.dir(), 0x1_0000_0001, &[]);
    migration.import(&[]).unwrap();
    write_log(migration.dir(), 0x500, &[]);
    let output = migration.import(&[]).unwrap_err();
    assert_contains(&output, "transactions 0x2 to 0x4ff are missing");
    assert_contains(&output, "nothing was written");
}

#[test]
fn a_single_snapshot_that_lacks_changes_fails_the_import_unless_the_loss_is_accepted() {
    let mut bytes = Vec::new();
    let migration = real_files(&["snapshot.10.gz"]);
    let packed = fs::File::open(migration.dir().join("snapshot.10.gz")).unwrap();
    std::io::copy(&mut flate2::read::GzDecoder::new(packed), &mut bytes).unwrap();
    // The file ends with a digest, a checksum (8 bytes) and the string "/" (5 bytes). The digest is
    // changed and the checksum corrected, so that the tree seems to lack a change. The new name
    // says that the snapshot began before the transaction of its digest.
    let checksum = bytes.len() - 13;
    bytes[checksum - 1] ^= 1;
    let sum = u64::from(adler2::adler32_slice(&bytes[..checksum]));
    bytes[checksum..checksum + 8].copy_from_slice(&sum.to_be_bytes());
    let file = migration.dir().join("snapshot.1");
    fs::write(&file, bytes).unwrap();
    let source = ["--from-data", file.to_str().unwrap()];
    assert_contains(&migration.import_from(&source, &[]).unwrap_err(), "lacks some changes");
    migration.import_from(&source, &["--accept-loss", "transactions"]).unwrap();
}
