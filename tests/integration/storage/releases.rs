//! Stores and backups of earlier releases open with their full contents and accept new writes.
//!
//! The programs in `tests/stores` wrote them.

#![expect(clippy::disallowed_methods, reason = "the stores are real files")]

use std::{
    fs::{self, File},
    io,
    path::{Path as Dir, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use flate2::read::GzDecoder;
use quorate::{
    ClusterId, Config, CreateMode, DigestId, Identities, Identity, Limits, List, NodeId, Now, Path,
    Release, View,
    client::{Clock, Completion, Error},
    driver::{Host, Inbox, MemoryNetwork},
    node::Consistency,
};

#[test]
fn stores_of_0_1_open_whole_and_are_upgraded() {
    check_stores(Release { major: 0, minor: 1 });
}

#[test]
fn stores_of_0_2_open_whole_and_are_upgraded() {
    check_stores(Release { major: 0, minor: 2 });
}

#[test]
fn a_backup_of_0_2_is_restored_whole() {
    let stores = stores(Release { major: 0, minor: 2 });
    let data = tempfile::tempdir().expect("a directory");
    let id = NodeId::new(1).expect("not 0");
    let backup = [fs::read(stores.join("backup")).expect("the backup").into()];
    let config = Config::restoring(ClusterId::named("restored"), id, [id], backup);
    let config = config.found_at_once(true).build().expect("a valid backup");
    let mut cluster = Cluster::open(data.path(), [config]);

    let owner = Identity::Digest(DigestId::new("ann", "hash").expect("valid"));
    let anonymous = cluster.hosts[0].client();
    let client = anonymous.with_identities(Identities::new([owner]).expect("one identity"));
    cluster.wait(client.get(&Path::root(), Consistency::Linearizable)).expect("a leader");
    assert_eq!(cluster.hosts[0].node().status().predecessors.len(), 1);
    let view = cluster.wait(client.view()).expect("a view");
    let expected = fs::read_to_string(stores.join("backup.expected")).expect("the listing");
    assert_eq!(listing(&view, &Path::root()), expected);

    let denied = cluster.wait(anonymous.get(&path("/secret"), Consistency::Linearizable));
    assert!(denied.is_err(), "the ACL was not restored");
    cluster.wait(client.create(&path("/after"), "", CreateMode::Persistent)).expect("a write");
}

fn check_stores(release: Release) {
    let stores = stores(release);
    let copies = tempfile::tempdir().expect("a directory");
    let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("not 0"));
    let configs = ids.map(|id| {
        copy(&stores.join(id.to_string()), &copies.path().join(id.to_string()));
        // The limits of the stored cluster apply, not those of this configuration.
        let mut limits = Limits::default();
        limits.nodes_max = 5;
        let config = Config::founding(ClusterId::named("stores"), id, ids).limits(limits);
        config.upgrade_delay(Duration::from_secs(5)).build().expect("in range")
    });
    let mut cluster = Cluster::open(copies.path(), configs);

    // Before anything else happens, the state is the one that the earlier release recovered.
    let mut recovered = String::new();
    for host in &mut cluster.hosts {
        host.turn(Now { mono: Duration::ZERO, wall_ms: 0 });
        let status = host.node().status();
        assert_eq!(status.release, release);
        recovered += &format!(
            "{} {} {} {:016x} {} {} {}\n",
            status.id,
            status.applied,
            status.zxid.as_u64(),
            status.digest,
            status.znodes,
            status.sessions,
            status.tree_bytes
        );
    }
    assert_eq!(recovered, fs::read_to_string(stores.join("expected")).expect("the status"));

    let client = cluster.hosts[1].client();
    let write = client.create(&path("/after"), "written later", CreateMode::Persistent);
    cluster.wait(write).expect("a write");
    let read = client.get(&path("/last"), Consistency::Linearizable);
    let (data, _) = cluster.wait(read).expect("the log tail was applied");
    assert_eq!(data, "not in the snapshot");

    // After the upgrade delay, the rules of this release are in force.
    (0..240).for_each(|_| cluster.step());
    let own = format!("{}.{}", env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"));
    for host in &cluster.hosts {
        assert_eq!(host.node().status().release.to_string(), own);
    }
}

/// Hosts on virtual time.
struct Cluster {
    hosts: Vec<Host>,
    now: Arc<Mutex<Duration>>,
}

impl Cluster {
    /// Opens each member in the subdirectory that is named after its id.
    fn open(dir: &Dir, configs: impl IntoIterator<Item = Config>) -> Self {
        let network = MemoryNetwork::new();
        let now = Arc::new(Mutex::new(Duration::ZERO));
        let open = |config: Config| {
            let id = config.id();
            let inbox = Inbox::new();
            let transport = network.connect(id, inbox.clone());
            let host = Host::open(config, &dir.join(id.to_string()), transport, inbox);
            let now = Arc::clone(&now);
            let clock = Clock::new(move || *now.lock().expect("one thread"));
            let mut random = id.as_u64();
            host.expect("a later release opens the store").simulated(clock, move || {
                random += 5_000;
                u128::from(random).to_le_bytes()
            })
        };
        Self { hosts: configs.into_iter().map(open).collect(), now }
    }

    fn step(&mut self) {
        let mono = {
            let mut now = self.now.lock().expect("one thread");
            *now += Duration::from_millis(50);
            *now
        };
        for _ in 0..8 {
            for host in &mut self.hosts {
                let turn = host.turn(Now { mono, wall_ms: 1_800_000_000_000 });
                for done in turn.housework.into_iter().filter_map(|task| task.run()) {
                    host.background_task_done(done);
                }
            }
        }
    }

    fn wait<T>(&mut self, mut completion: Completion<T>) -> Result<T, Error> {
        for _ in 0..1_000 {
            if let Some(result) = completion.try_take() {
                return result;
            }
            self.step();
        }
        panic!("no response in 50 s of virtual time");
    }
}

/// Returns the directory with the stores of a release.
pub(crate) fn stores(release: Release) -> PathBuf {
    Dir::new(env!("CARGO_MANIFEST_DIR")).join("tests/stores").join(release.to_string())
}

/// Copies a store, and decompresses the files that end in `.gz`.
pub(crate) fn copy(from: &Dir, to: &Dir) {
    fs::create_dir_all(to).expect("a directory for the copy");
    for entry in fs::read_dir(from).expect("a store") {
        let source = entry.expect("a file").path();
        let target = to.join(source.file_name().expect("a file has a name"));
        if source.extension().is_some_and(|extension| extension == "gz") {
            let mut decoder = GzDecoder::new(File::open(&source).expect("a readable file"));
            let mut file = File::create(target.with_extension("")).expect("a new file");
            io::copy(&mut decoder, &mut file).expect("valid gzip");
        } else {
            fs::copy(source, target).expect("space for the copy");
        }
    }
}

/// Lists a subtree in the format of `tests/stores/write_0_2.rs`.
pub(crate) fn listing(view: &View, root: &Path) -> String {
    let (data, stat) = view.read(root).expect("a readable znode");
    let mut text = format!(
        "{root} {} {} {} {:?} {:?}\n",
        stat.czxid.as_u64(),
        stat.mzxid.as_u64(),
        stat.version,
        stat.lifetime,
        String::from_utf8_lossy(&data)
    );
    for child in view.list(&List::of(root.clone())).expect("a readable znode").children {
        let child = format!("{}/{}", root.as_str().trim_end_matches('/'), child.name);
        text += &listing(view, &path(&child));
    }
    text
}

pub(crate) fn path(text: &str) -> Path {
    text.parse().expect("a valid path")
}
