//! `quorate import` on files of a ZooKeeper 3.8, which `tests/interop/files.sh` has written.
//!
//! `tests/interop/files.py` makes the writes whose results `check` expects. A test copies some of
//! the files, and imports them into a running cluster through the ZooKeeper listener of a member.

use std::{
    fs,
    path::Path as Directory,
    process::{Command, Output},
};

use quorate::{
    Consistency,
    client::Client,
    tree::{Acl, Lifetime, Stat},
};
use tempfile::TempDir;
use testkit::example;

use crate::cluster::{Cluster, path};

/// Each snapshot gives the same tree with the logs after it. `snapshot.0` is almost empty, and the
/// other two are compressed.
#[test]
fn the_tree_of_a_zookeeper_is_read_from_its_files() {
    for begins in ["snapshot.0", "gz", "snappy"] {
        let data = files(|name| !name.starts_with("snapshot") || name.ends_with(begins));
        let cluster = Cluster::start();
        // `one(0)` is the address of the ZooKeeper listener of member 0.
        let ended = import(data.path(), &cluster.one(0), &[]);
        let said = String::from_utf8_lossy(&ended.stdout);
        assert!(ended.status.success() && said.contains("the trees are equal"), "{ended:?}");
        check(cluster.handle(1));
    }
}

/// Checks that the cluster has the tree that the script left in ZooKeeper.
fn check(client: &Client) {
    let node = |at: &str| {
        let found = client.get(&path(at), Consistency::Linearizable).wait();
        found.unwrap_or_else(|error| panic!("{at}: {error}"))
    };
    let hour = Lifetime::Ttl(std::time::Duration::from_secs(3600));
    for (at, data, version, lifetime) in [
        ("/plain", &b"two"[..], 1, Lifetime::Unlimited),
        ("/container", b"c", 0, Lifetime::Container),
        ("/container/inner", b"", 0, Lifetime::Container),
        ("/container/inner/hour", b"\0\xff", 0, hour),
        ("/hour", b"later", 1, hour),
        ("/mine", b"plain now", 0, Lifetime::Unlimited),
        ("/together", b"2", 1, Lifetime::Unlimited),
    ] {
        let (found, Stat { version: has, lifetime: lives, .. }) = node(at);
        assert_eq!((&found[..], has, lives), (data, version, lifetime), "{at}");
    }
    // The script has deleted the first two. `/never` is from a failed transaction, and `/theirs`
    // was ephemeral.
    for gone in ["/gone", "/container/child", "/never", "/theirs"] {
        let found = client.exists(&path(gone), Consistency::Linearizable).wait();
        assert!(found.expect("read").is_none(), "{gone}");
    }
    // The script has added the user `ann` to this ACL.
    let acl = client.get_acl(&path("/plain"), Consistency::Linearizable).wait().expect("read");
    assert_ne!(acl.0, Acl::open(), "ann has a line of her own");
    // The script has created the numbers 0 to 5 here, and has deleted two of them.
    let prefix = quorate::Path::sequential_prefix("/busy/n-").expect("valid");
    let next =
        client.create_sequential(prefix, "", quorate::tree::CreateMode::PersistentSequential);
    let next = next.wait().expect("made");
    assert_eq!(next.path().map(|it| it.name()), Some("n-0000000006"), "it goes on counting");
}

#[test]
fn files_that_are_missing_or_damaged_are_told() {
    // Each import fails before it connects to its target.
    let nowhere = "127.0.0.1:1";
    let refused = |data: &Directory, options: &[&str], part: &str| {
        let ended = import(data, nowhere, options);
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(!ended.status.success() && said.contains(part), "{part}: {said}");
    };
    let all = files(|_| true);
    refused(&all.path().join("nowhere"), &[], "nowhere");
    refused(
        files(|name| !name.starts_with("log")).path(),
        &[],
        "name `dataLogDir` with --from-log",
    );
    // `--from` names a running ZooKeeper as the source, and `import` always passes `--from-data`.
    refused(
        files(|name| name.starts_with("log.")).path(),
        &["--from", "a:1"],
        "exclude each other",
    );
    let names = names(&all);
    let logs: Vec<_> = names.iter().filter(|it| it.starts_with("log.")).collect();
    // Without the second of the three logs, there is a gap in the transactions.
    let middle = logs[1];
    refused(
        files(|name| name == "snapshot.0" || name != middle && name.starts_with("log")).path(),
        &[],
        "are missing before",
    );
    // Without the later snapshots, the import must read the first log, in which one bit is flipped.
    let cut = files(|name| !name.ends_with("snappy") && !name.ends_with("gz"));
    let log = cut.path().join(logs[0]);
    let mut bytes = fs::read(&log).expect("it is there");
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    fs::write(&log, bytes).expect("written");
    refused(cut.path(), &[], "the checksum of a transaction is wrong");
}

/// Returns a directory with copies of the files whose names are `wanted`.
fn files(wanted: impl Fn(&str) -> bool) -> TempDir {
    let copy = tempfile::tempdir().expect("a folder");
    for entry in fs::read_dir(FILES).expect("they are there") {
        let entry = entry.expect("they can be listed");
        if entry.file_name().to_str().is_some_and(&wanted) {
            fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("copied");
        }
    }
    copy
}

/// Returns the file names, sorted by length first, which puts the logs in the order of their zxids.
fn names(folder: &TempDir) -> Vec<String> {
    let entries = fs::read_dir(folder.path()).expect("it is there");
    let name = |it: fs::DirEntry| it.file_name().into_string().expect("ASCII");
    let mut names: Vec<_> = entries.map(|it| name(it.expect("listed"))).collect();
    names.sort_by_key(|name| (name.len(), name.clone()));
    names
}

fn import(data: &Directory, to: &str, options: &[&str]) -> Output {
    let import = Command::new(example::command_line())
        .args(["import", "--to", to, "--from-data"])
        .arg(data)
        .args(options)
        .output();
    import.expect("it starts")
}

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/files");
