//! Stores and backups of earlier releases open with their full contents and accept new writes.
//!
//! The programs in `tests/stores`, the *writers*, have created these stores and backups.
//!
//! Each release has a directory in `tests/stores`. `1` to `3` are the log directories of three
//! founders, `records` has such a cluster in the records of a `Store`, `backup` is a backup, and
//! `restored` is a cluster that the release restored from one. A file `expected` has what that
//! release itself read. The tests work on copies, on virtual time.
//!
//! Each writer has added contents to those of the release before it, so some checks apply only from
//! a certain release on. A restored cluster has the original as its one predecessor, which is its
//! *ancestry*.

#![expect(clippy::disallowed_methods, reason = "the stores are real files")]

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path as Dir, PathBuf},
    time::Duration,
};

use bytes::Buf as _;
use fixtures::world::{Server, World, numbers};
use flate2::read::GzDecoder;
use quorate::{
    Bytes, ClusterId, Config, Consistency, NodeId, Path, Service,
    driver::{Host, Inbox, MemoryNetwork, Storage},
    options::{Limits, Release},
    store::{Batch, BoxError, Change, Store},
    tree::{CreateMode, DigestId, Identities, Identity, List, View},
};
use tempfile::TempDir;

use super::{lasting, outcomes, ranges, recipes, values_and_records};

pub(crate) const V0_1: Release = Release { major: 0, minor: 1 };
pub(crate) const V0_2: Release = Release { major: 0, minor: 2 };
pub(crate) const V0_3: Release = Release { major: 0, minor: 3 };
pub(crate) const V0_4: Release = Release { major: 0, minor: 4 };
pub(crate) const V0_5: Release = Release { major: 0, minor: 5 };
pub(crate) const V0_6: Release = Release { major: 0, minor: 6 };
pub(crate) const V0_7: Release = Release { major: 0, minor: 7 };
pub(crate) const V0_8: Release = Release { major: 0, minor: 8 };
pub(crate) const V0_9: Release = Release { major: 0, minor: 9 };
pub(crate) const V0_10: Release = Release { major: 0, minor: 10 };
/// The rules to which a cluster on older ones raises itself before it serves.
pub(crate) const FLOOR: Release = V0_10;
/// The release to whose rules a cluster upgrades once all its members run this build.
pub(crate) const NEWEST_RULES: Release = Release { major: 0, minor: 11 };

for_releases!(V0_3.., a_restored_cluster_keeps_its_ancestry);

/// Checks a cluster that `release` restored from a backup, and then wrote to.
fn a_restored_cluster_keeps_its_ancestry(release: Release) {
    let stored = stores(release).join("restored");
    let data = tempfile::tempdir().expect("a directory");
    copy(&stored.join("1"), data.path());
    let id = NodeId::new(1).expect("not 0");
    let config = Config::founding(ClusterId::named("restored"), id, [id]).build();
    let mut cluster = open([config.expect("in range")], |_| data.path().into());
    check_recovered(&mut cluster, release, &stored);
    assert_eq!(first_host(&cluster).node().status().predecessors.len(), 1);

    let service = Service::new(first_host(&cluster).client());
    assert_eq!(cluster.finish(service.get("/restored")), Ok(Some("written later".into())));
    check_recipes(&mut cluster, release);
}

for_releases!(V0_1.., a_backup_is_restored_whole);

/// Restores the backup of `release` with this build, and checks its tree and ACLs.
fn a_backup_is_restored_whole(release: Release) {
    let stores = stores(release);
    let data = tempfile::tempdir().expect("a directory");
    let id = NodeId::new(1).expect("not 0");
    let backup = [fs::read(stores.join("backup")).expect("the backup").into()];
    let config = Config::restoring(ClusterId::named("restored"), id, [id], backup);
    // The restored member need not first listen for an existing cluster.
    let config = config.found_at_once(true).build().expect("a valid backup");
    let mut cluster = open([config], |_| data.path().into());

    // Founders of 0.10 must build the same initial state. It has the rules of the backup, and at
    // least those that can record a restore.
    cluster.turns_per_step = 1;
    cluster.until(|cluster| !cluster.status(id).predecessors.is_empty());
    assert_eq!(cluster.status(id).release, release.max(V0_3));
    cluster.turns_per_step = 8;

    // The writer gave `/secret` an ACL that admits only this identity.
    let owner = Identity::Digest(DigestId::new("ann", "hash").expect("valid"));
    let anonymous = first_host(&cluster).client();
    let client = anonymous.with_identities(Identities::new([owner]).expect("one identity"));
    cluster.finish(client.get(&Path::root(), Consistency::Linearizable)).expect("a leader");
    assert_eq!(first_host(&cluster).node().status().predecessors.len(), 1);
    let view = cluster.finish(client.view()).expect("a view");
    let expected = fs::read_to_string(stores.join("backup.expected")).expect("the listing");
    assert_eq!(listing(&view, &Path::root()), expected);

    let denied = cluster.finish(anonymous.get(&path("/secret"), Consistency::Linearizable));
    assert!(denied.is_err(), "the ACL was not restored");
    cluster.finish(client.create(&path("/after"), "", CreateMode::Persistent)).expect("a write");
    if release >= V0_3 {
        check_recipes(&mut cluster, release);
    }
}

for_releases!(V0_1.., stores_open_whole_and_are_upgraded);

fn stores_open_whole_and_are_upgraded(release: Release) {
    let stores = stores(release);
    let copies = tempfile::tempdir().expect("a directory");
    let cluster = open(founders(), |id| {
        copy(&stores.join(id), &copies.path().join(id));
        copies.path().join(id).into()
    });
    check_founders(cluster, release, &stores);
}

for_releases!(V0_3.., records_open_whole_and_are_upgraded);

fn records_open_whole_and_are_upgraded(release: Release) {
    let records = stores(release).join("records");
    let cluster = open(founders(), |id| Records::read(&records.join(id)).into());
    check_founders(cluster, release, &records);
}

pub(crate) fn founders() -> [Config; 3] {
    let ids = numbers();
    ids.map(|id| {
        // The limits of the stored cluster must apply. If those of this configuration did, the tree
        // would be too large for any new znode.
        let mut limits = Limits::default();
        limits.nodes_max = 5;
        let config = Config::founding(ClusterId::named("stores"), id, ids).limits(limits);
        config.upgrade_delay(Duration::from_secs(5)).build().expect("in range")
    })
}

/// Checks the three stored founders: their state, new writes, the upgrade and the recipes.
fn check_founders(mut cluster: World, release: Release, stored: &Dir) {
    check_recovered(&mut cluster, release, stored);
    if release >= V0_5 {
        values_and_records::check_recovered(&first_host(&cluster).node().view(), release);
    }
    if release >= V0_10 {
        lasting::check(&first_host(&cluster).node().view());
    }

    let client = cluster.client(numbers()[1]);
    let write = client.create(&path("/after"), "written later", CreateMode::Persistent);
    cluster.finish(write).expect("a write");
    // The writer created `/last` after its snapshot, so only the log has that znode.
    let read = client.get(&path("/last"), Consistency::Linearizable);
    let (data, _) = cluster.finish(read).expect("the log tail was applied");
    assert_eq!(data, "not in the snapshot");
    if release >= V0_4 {
        ranges::check(&cluster.finish(client.view()).expect("a view"));
    }

    // The upgrade delay is 5 s, after which the leader activates the newest rules. The rest of the
    // 12 s is a margin.
    cluster.run_for(Duration::from_secs(12));
    for Server { host, .. } in cluster.servers.values() {
        assert_eq!(host.node().status().release, NEWEST_RULES);
    }
    if release >= V0_5 {
        // This outlasts the TTL of the stored znode `expires-later`.
        cluster.run_for(values_and_records::EXPIRY);
        values_and_records::check_expired(&first_host(&cluster).node().view());
    }
    if release >= V0_3 {
        check_recipes(&mut cluster, release);
    }
}

/// A store that starts with the records in a file of `tests/stores/*/records`.
struct Records(BTreeMap<u64, Bytes>);

impl Records {
    /// Reads records that each consist of a key of 8 bytes, a length of 4 bytes and the data.
    fn read(file: &Dir) -> Self {
        let mut rest = Bytes::from(fs::read(file).expect("the records"));
        let mut records = BTreeMap::new();
        while !rest.is_empty() {
            let key = rest.get_u64();
            let length = rest.get_u32();
            records.insert(key, rest.split_to(length as usize));
        }
        Self(records)
    }
}

impl Store for Records {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        Ok(self.0.clone())
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        for change in batch {
            match change {
                Change::Put { key, record } => drop(self.0.insert(key, record)),
                Change::Remove { keys } => self.0.retain(|key, _| !keys.contains(key)),
            }
        }
        Ok(())
    }
}

/// Opens each member on the storage that `storage` returns for its id.
pub(crate) fn open(
    configs: impl IntoIterator<Item = Config>,
    storage: impl Fn(&str) -> Storage,
) -> World {
    let mut cluster = World::default();
    cluster.step_time = Duration::from_millis(50);
    cluster.turns_per_step = 8;
    // A fixed date in January 2027, so that the tests do not depend on the real one.
    cluster.wall_ms = Some(1_800_000_000_000);
    let network = MemoryNetwork::new();
    for config in configs {
        let id = config.id();
        let inbox = Inbox::new();
        let transport = network.connect(id, inbox.clone());
        cluster.add(Host::builder(config).transport(transport, inbox), storage(&id.to_string()));
    }
    cluster
}

/// Opens a copy of the store `name` of the single member that `tests/stores/single/mod.rs` runs,
/// and checks the recovered state.
pub(crate) fn open_single(release: Release, name: &str) -> (TempDir, World) {
    let stored = stores(release).join(name);
    let data = tempfile::tempdir().expect("a directory");
    copy(&stored.join("1"), data.path());
    let id = numbers()[0];
    let config = Config::founding(ClusterId::named("single"), id, [id]).build();
    let mut cluster = open([config.expect("in range")], |_| data.path().into());
    check_recovered(&mut cluster, release, &stored);
    (data, cluster)
}

/// Opens a copy of the store in a stage of a cluster with an anchor, and checks the
/// recovered state. The node runs without that anchor.
pub(crate) fn open_stage(release: Release, stage: &str) -> (TempDir, World) {
    let stored = stores(release).join(stage);
    let expected = fs::read_to_string(stored.join("expected")).expect("the status");
    // That file starts with the member's id.
    let number = expected.split(' ').next().and_then(|word| word.parse().ok());
    let id = number.and_then(NodeId::new).expect("the id of the member");
    let data = tempfile::tempdir().expect("a directory");
    copy(&stored.join("data"), data.path());
    let name = ClusterId::named("anchored");
    // In this stage, the saved store is that of the second voter, which is not a founder.
    let has_joined = stored.ends_with("two-voters");
    let config =
        if has_joined { Config::joining(name, id) } else { Config::founding(name, id, [id]) };
    let mut cluster = open([config.build().expect("in range")], |_| data.path().into());
    check_recovered(&mut cluster, release, &stored);
    (data, cluster)
}

/// Returns the number of children of a znode on the first member, or `None` if it is missing.
pub(crate) fn children(cluster: &World, parent: &str) -> Option<u64> {
    let stat = first_host(cluster).node().view().stat(&path(parent)).expect("a readable znode");
    stat.map(|stat| stat.children)
}

pub(crate) fn first_host(cluster: &World) -> &Host {
    &cluster.servers.values().next().expect("a running member").host
}

/// Checks that the state is the one that the earlier release recovered from the same stores. The
/// file `expected` has one line for each member, in the format below.
pub(crate) fn check_recovered(cluster: &mut World, release: Release, stored: &Dir) {
    let mut recovered = String::new();
    for Server { host, .. } in cluster.servers.values_mut() {
        // In a turn, a sole voter would elect itself, and append further entries.
        quorate::internal::replay(host);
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
    assert_eq!(recovered, fs::read_to_string(stored.join("expected")).expect("the status"));
}

fn check_recipes(cluster: &mut World, release: Release) {
    let service = Service::new(first_host(cluster).client());
    cluster.finish(recipes::check_persistent_state(&service)).expect("the recipes work");
    if release >= V0_6 {
        // The writer's virtual clock had reached almost 50 s, and this one has started again at 0.
        // A schedule's leader would not trust a clock that is behind the stored due times.
        cluster.run_for(Duration::from_secs(50).saturating_sub(service.now()));
    }
    cluster.finish(recipes::check_takeover(&service)).expect("the recipes work");
    if release >= V0_6 {
        let is_restored = !first_host(cluster).node().status().predecessors.is_empty();
        cluster.finish(outcomes::check(&service, is_restored)).expect("the schedule works");
    }
}

/// Returns the directory with the stores of a release.
pub(crate) fn stores(release: Release) -> PathBuf {
    Dir::new(env!("CARGO_MANIFEST_DIR")).join("stores").join(release.to_string())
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
