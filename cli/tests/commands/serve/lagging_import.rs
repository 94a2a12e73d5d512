//! Imports from a server that lagged behind the others.
//!
//! The lagging server has only `/old`, from transaction 2. Others also have `/new`.

use super::*;
use crate::import::files::{OPEN, Snapshot, Txn, Znode, write_log, znode};

/// Writes the files of the lagging server, and returns their directory.
fn write_lagging_files(servers: &Servers, name: impl ToString) -> PathBuf {
    let dir = servers.path(name).join("version-2");
    fs::create_dir_all(&dir).unwrap();
    Snapshot::default().write(&dir, 1);
    write_log(&dir, 2, &[Txn::create("/old", "old", OPEN, None)]);
    dir
}

fn import(servers: &Servers, n: usize, lines: &str, options: &[&str]) {
    let output = servers.configure(n, lines).arg("import").args(options).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_server_with_later_changes_never_helps_an_import_to_serve() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2, 3]);
    write_lagging_files(&servers, 1);
    // Server 2 has the change in a log, and server 3 in a snapshot from a new leader.
    write_log(&write_lagging_files(&servers, 2), 3, &[Txn::create("/new", "new", OPEN, None)]);
    let znodes = [Znode { zxid: 3, ..znode("/new") }, znode("/old")];
    let snapshot = Snapshot { znodes: &znodes, ..Snapshot::default() };
    snapshot.write(&write_lagging_files(&servers, 3), 0x1_0000_0000);
    import(&servers, 1, &lines, &[]);
    servers.start(1, &lines, &[]);
    // A restart changes nothing.
    for n in [2, 3, 2] {
        let log = servers.refused(n, &lines);
        assert!(log.contains("up to transaction 0x2") && log.contains("reach 0x3"), "{log}");
        assert!(log.contains("`quorate import --config"), "{log}");
    }
    servers.start(2, &lines, &["--bootstrap-empty"]);
    servers.wait_for_log(2, "reach 0x3");
    servers.wait_for_log(1, "until it has 2 voters (it has 1)");

    // These are the steps of the error.
    for n in 1..=3 {
        servers.kill(n);
        fs::remove_dir_all(servers.path(n).join("quorate")).unwrap();
    }
    import(&servers, 2, &lines, &[]);
    for n in 1..=3 {
        servers.start(n, &lines, &[]);
    }
    servers.wait_for_voters(&[1, 2, 3]);
    servers.wait_for(1, &["get", "/new"], "new");
}

#[test]
fn a_server_joins_once_its_later_changes_are_given_up() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2]);
    write_lagging_files(&servers, 1);
    let files = write_lagging_files(&servers, 2);
    write_log(&files, 3, &[Txn::create("/new", "new", OPEN, None)]);
    import(&servers, 1, &lines, &[]);
    servers.start(1, &lines, &[]);
    let log = servers.refused(2, &lines);
    assert!(log.contains(&format!("move {} away", files.display())), "{log}");
    fs::rename(files, servers.path("given-up")).unwrap();
    servers.start(2, &lines, &[]);
    servers.wait_for(2, &["get", "/old"], "old");
}

#[test]
fn sessions_a_new_epoch_and_damage_are_no_later_changes() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2]);
    write_lagging_files(&servers, 1);
    let files = write_lagging_files(&servers, 2);
    write_log(&files, 3, &[Txn::close(7, None)]);
    let znodes = [Znode { zxid: 2, ..znode("/old") }];
    Snapshot { znodes: &znodes, ..Snapshot::default() }.write(&files, 0x1_0000_0000);
    fs::write(files.join("log.100000001"), [0x55; 64]).unwrap();
    import(&servers, 1, &lines, &[]);
    servers.start(1, &lines, &[]);
    servers.start(2, &lines, &[]);
    servers.wait_for(2, &["get", "/old"], "old");
    servers.wait_for_log(2, "only the intact part of");
}

#[test]
fn a_server_does_not_serve_the_import_of_an_earlier_copy_of_its_files() {
    let mut servers = Servers::new();
    let copy = write_lagging_files(&servers, "copy");
    write_log(&write_lagging_files(&servers, 1), 3, &[Txn::create("/new", "new", OPEN, None)]);
    import(&servers, 1, "", &["--from-data", copy.to_str().unwrap()]);
    let log = servers.refused(1, "");
    assert!(log.contains("reach 0x3") && !log.contains("serving on"), "{log}");
}
