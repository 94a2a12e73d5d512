//! `quorate import`, on files that the tests write and on those of a ZooKeeper 3.8.
//!
//! A `Migration` is a directory of ZooKeeper's files. A test fills it with the writers in `files`,
//! imports it, and starts a `Member` on the result to read the tree. A snapshot's name has the zxid
//! at which it began, and a log's name the zxid of its first transaction, both in hexadecimal. The
//! upper 32 bits of a zxid are its epoch, so `0x2_0000_0001` is the first of epoch 2.
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

mod damage;
pub(crate) mod files;
mod new_store;
mod running_cluster;

use std::{fs, path::Path, process::Command};

use quorate::{
    ClusterId, Config, Consistency, NodeId,
    driver::{Driver, Host, Inbox, MemoryNetwork},
    tree::{DigestId, Identities, Stat, View},
    zookeeper::{Listener, ListenerOptions},
};
use tempfile::TempDir;

use super::quorate;
use files::{Acl, OPEN, Snapshot, Txn, Znode, write_log, znode};

/// A directory for ZooKeeper's files, and for the store that an import creates.
struct Migration(TempDir);

impl Migration {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Creates a snapshot at zxid 1, and an empty log.
    fn of(snapshot: &Snapshot<'_>) -> Self {
        let migration = Self::new();
        snapshot.write(migration.dir(), 1);
        write_log(migration.dir(), 2, &[]);
        migration
    }

    fn dir(&self) -> &Path {
        self.0.path()
    }

    /// Imports the files into a new store. Returns the output, as an error if the command fails.
    fn import(&self, options: &[&str]) -> Result<String, String> {
        self.import_from(&["--from-data", self.dir().to_str().unwrap()], options)
    }

    /// Like `import`, with the arguments that name the `source`. It replaces the store of an
    /// earlier import, and checks that a failed import leaves none.
    fn import_from(&self, source: &[&str], options: &[&str]) -> Result<String, String> {
        let store = self.dir().join("store");
        let _ = fs::remove_dir_all(&store);
        let mut command = quorate();
        command.args(["import", "--id", "1", "--data"]).arg(&store).args(source).args(options);
        let result = run(&mut command);
        assert_eq!(store.exists(), result.is_ok(), "{result:?}");
        result
    }

    /// Imports the files into a running member.
    fn import_to(&self, member: &Member, options: &[&str]) -> Result<String, String> {
        let mut command = quorate();
        command.args(["import", "--to", &member.address(), "--user", "super"]);
        command.args(["--password-file", &self.password_file("test")]);
        run(command.arg("--from-data").arg(self.dir()).args(options))
    }

    /// Returns the path of a file with `password`. That of the superuser `super` is `test`.
    fn password_file(&self, password: &str) -> String {
        let file = self.dir().join(format!("{password}.password"));
        fs::write(&file, password).unwrap();
        file.display().to_string()
    }

    /// Starts a member on the store, which is new unless an import has created it.
    fn start(&self) -> Member {
        let id = NodeId::new(1).unwrap();
        // An import gives its store this cluster name by default.
        let config = Config::founding(ClusterId::named("zookeeper"), id, [id]).found_at_once(true);
        let inbox = Inbox::new();
        let network = MemoryNetwork::new().connect(id, inbox.clone());
        let host =
            Host::builder(config.limits(fixtures::cluster::patient_limits()).build().unwrap())
                .transport(network, inbox)
                .open(self.dir().join("store"));
        let driver = Driver::spawn(host.unwrap()).unwrap();
        let mut options = ListenerOptions::default();
        let superuser = DigestId::of_password("super", "test").unwrap();
        // This makes the credentials `SUPERUSER` valid.
        options.connection.super_digest = Some(format!("super:{}", superuser.hash()));
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = Listener::spawn(driver.client(), address, options).unwrap();
        Member { listener, driver }
    }
}

/// A single member in this process, with a ZooKeeper listener.
struct Member {
    listener: Listener,
    driver: Driver,
}

impl Member {
    fn address(&self) -> String {
        self.listener.local_addr().to_string()
    }

    /// Returns the current tree as the superuser sees it.
    fn view(&self) -> View {
        let client = self.driver.client().with_identities(Identities::superuser());
        // The linearizable read waits until the member has applied all committed writes.
        client.exists(&path("/"), Consistency::Linearizable).wait().unwrap();
        client.view().wait().unwrap()
    }

    fn stat(&self, at: &str) -> Option<Stat> {
        self.view().stat(&path(at)).unwrap()
    }

    fn data(&self, at: &str) -> String {
        String::from_utf8(self.view().read(&path(at)).unwrap().0.into()).unwrap()
    }

    fn acl(&self, at: &str) -> Vec<quorate::tree::Grant> {
        self.view().acl(&path(at)).unwrap().0.grants().to_vec()
    }

    /// Creates a sequential znode, and returns its path.
    fn create_next(&self, prefix: &str) -> String {
        let prefix = quorate::Path::sequential_prefix(prefix).unwrap();
        let mode = quorate::tree::CreateMode::PersistentSequential;
        let written = self.driver.client().create_sequential(prefix, "", mode).wait().unwrap();
        written.path().unwrap().to_string()
    }
}

fn path(text: &str) -> quorate::Path {
    text.parse().unwrap()
}

/// Returns both output streams of a command: as `Ok` for the exit code 0, and as `Err` for 1.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    match output.status.code() {
        Some(0) => Ok(text),
        Some(1) => Err(text),
        code => panic!("exit code {code:?}: {text}"),
    }
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// The high byte with which ZooKeeper marks a znode's `owner` as a TTL. The low 40 bits then have
/// the TTL in milliseconds.
const TTL: i64 = 0xff << 56;
/// An ACL with a scheme that quorate does not support. The permission bits 31 allow everything, and
/// 1 allows reading.
const SASL: Acl<'static> = &[(31, "sasl", "kafka"), (1, "world", "anyone")];
/// An ACL that has the same entry twice.
const DUPLICATES: Acl<'static> = &[(31, "digest", "ann:hash"), (31, "digest", "ann:hash")];
