//! `serve` and `import` on data directories that already hold ZooKeeper's files or a store.
//!
//! In ZooKeeper's files, `/plain` has the value `two`, so reading that shows that the import has
//! reached a server.

use std::path::Path;

use super::*;

/// Copies the files of a ZooKeeper 3.8 into the `dataDir` of a server.
fn copy_zookeeper_files(servers: &Servers, n: usize) {
    let target = servers.path(n).join("version-2");
    fs::create_dir_all(&target).unwrap();
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/zookeeper/files");
    for entry in fs::read_dir(files).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), target.join(entry.file_name())).unwrap();
    }
}

#[test]
fn an_ensemble_waits_for_the_import_on_one_server_and_joins_it() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2, 3]);
    // Server 3 has none of ZooKeeper's files.
    [1, 2].into_iter().for_each(|n| copy_zookeeper_files(&servers, n));
    (1..=3).for_each(|n| servers.start(n, &lines, &[]));
    [1, 2].into_iter().for_each(|n| servers.wait_for_log(n, "`quorate import --config"));
    let import = |servers: &Servers| servers.configure(2, &lines).arg("import").output().unwrap();
    assert!(!import(&servers).status.success(), "the server still runs");
    servers.kill(2);
    let output = import(&servers);
    assert!(output.status.success(), "{output:?}");
    assert!(stderr(&import(&servers)).contains("already holds a cluster"));
    servers.start(2, &lines, &[]);
    servers.wait_for(2, &["status"], "3, of which 3 vote");
    (1..=3).for_each(|n| servers.wait_for(n, &["get", "/plain"], "two"));
    // Server 1 still has ZooKeeper's files, but now also a store, so it restarts normally.
    servers.start(1, &lines, &[]);
    servers.wait_for_voters(&[1]);
    // A server that loses its store must not return to ZooKeeper's data, or start an empty tree.
    servers.kill(2);
    fs::remove_dir_all(servers.path("2/quorate")).unwrap();
    servers.start(2, &lines, &[]);
    servers.wait_for(2, &["get", "/plain"], "two");
}

#[test]
fn a_standalone_server_starts_empty_only_on_request() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1]);
    copy_zookeeper_files(&servers, 1);
    let log = servers.refused(1, &lines);
    assert!(log.contains("quorate import") && log.contains("--bootstrap-empty"), "{log}");
    servers.start(1, &lines, &["--bootstrap-empty"]);
    servers.wait_for_voters(&[1]);
    let mut import = quorate();
    let password = servers.path(1).with_file_name("password");
    std::fs::write(&password, "test").unwrap();
    import.args(["import", "--user", "super", "--password-file"]).arg(password);
    import.arg("--from-data").arg(servers.path(1));
    let output = import.arg(format!("--to=127.0.0.1:{}", servers.clients[1])).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    servers.start(1, &lines, &[]);
    servers.wait_for(1, &["get", "/plain"], "two");
}

#[test]
fn a_failed_import_leaves_no_store() {
    let servers = Servers::new();
    copy_zookeeper_files(&servers, 1);
    // The files have values of more than 4 bytes.
    let output = servers.configure(1, "").args(["import", "--jute-maxbuffer", "4"]).output();
    assert_eq!(output.unwrap().status.code(), Some(1));
    assert!(!servers.path("1/quorate").exists());
}

#[test]
fn a_store_in_the_data_dir_itself_is_not_hidden() {
    let mut servers = Servers::new();
    let data = servers.path(1).display().to_string();
    servers.start(1, "", &["--data", &data]);
    servers.wait_for_voters(&[1]);
    // Without `--data`, the server would start an empty store in the subdirectory `quorate`.
    let log = servers.refused(1, "");
    assert!(log.contains(&format!("--data {data}")), "{log}");
}

#[test]
fn a_raised_jute_maxbuffer_applies_to_an_existing_cluster() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1]);
    // `jute.maxbuffer` is ZooKeeper's limit for a packet, and thus for a value.
    servers.start(1, &format!("{lines}jute.maxbuffer=1000"), &[]);
    let set = ["set", "/large", &"x".repeat(2_000)];
    servers.wait_for_voters(&[1]);
    assert!(!servers.run(1, &set).status.success());
    servers.start(1, &format!("{lines}jute.maxbuffer=4000"), &[]);
    servers.wait_for(1, &set, "");
}
