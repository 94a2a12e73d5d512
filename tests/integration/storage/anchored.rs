//! An instance continues from each record and directory that `tests/stores/anchored/mod.rs` saved.
//!
//! A *stage* is one saved point in the life of a cluster; that module has a table of them. Each
//! test starts this build on a copy of a stage. It must either continue the same cluster or found a
//! successor with higher tokens, and must either keep the tree or start empty.
//!
//! The tests read the lines of the record (docs/design/anchor.md, "The record").

#![expect(clippy::disallowed_methods, reason = "these members use real time, files and sockets")]

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use quorate::{
    Member,
    member::Anchor,
    options::{Limits, Release},
    tree::Identities,
};
use tempfile::TempDir;
use testkit::{ports, wait};

use super::releases::{FLOOR, copy, stores};

for_releases!(V0_6.., a_blank_record_gets_a_first_cluster);

fn a_blank_record_gets_a_first_cluster(release: Release) {
    let instance = Instance::resume(release, "blank");
    instance.check_successor();
    instance.check_empty();
}

for_releases!(V0_6.., a_founding_is_completed);

fn a_founding_is_completed(release: Release) {
    let instance = Instance::resume(release, "founding");
    instance.check_same_cluster();
    instance.check_empty();
}

for_releases!(V0_6.., a_member_keeps_its_cluster_and_data);

fn a_member_keeps_its_cluster_and_data(release: Release) {
    let instance = Instance::resume(release, "running");
    instance.check_same_cluster();
    instance.check_data();
}

for_releases!(V0_6.., a_rescue_that_has_begun_keeps_the_data);

fn a_rescue_that_has_begun_keeps_the_data(release: Release) {
    let instance = Instance::resume(release, "rescuing");
    instance.check_successor();
    instance.check_data();
}

for_releases!(V0_6.., a_cluster_is_founded_from_a_survivor_file);

/// The file `SURVIVOR` has the state of a cluster that has ended. At this stage, the record already
/// names the cluster that is to be founded from that state.
fn a_cluster_is_founded_from_a_survivor_file(release: Release) {
    let instance = Instance::resume(release, "survivor");
    instance.check_same_cluster();
    instance.check_data();
}

for_releases!(V0_6.., a_rescue_that_may_be_empty_needs_no_survivor);

fn a_rescue_that_may_be_empty_needs_no_survivor(release: Release) {
    let instance = Instance::resume(release, "rescuing-or-empty");
    instance.check_successor();
    instance.check_empty();
}

for_releases!(V0_6.., a_closed_or_closing_cluster_gets_an_empty_successor);

fn a_closed_or_closing_cluster_gets_an_empty_successor(release: Release) {
    for stage in ["closing", "closed"] {
        let instance = Instance::resume(release, stage);
        instance.check_successor();
        instance.check_empty();
    }
}

for_releases!(V0_7.., two_voters_keep_their_votes_and_data);

fn two_voters_keep_their_votes_and_data(release: Release) {
    check_two_voters(&Stage::load(release, "anchored/two-voters"));
}

for_releases!(V0_7.., the_successor_of_a_closed_cluster_knows_the_downtime);

fn the_successor_of_a_closed_cluster_knows_the_downtime(release: Release) {
    Instance::resume(release, "closed").check_downtime();
}

for_releases!(V0_6.., a_stored_tree_gets_automatic_recovery);

/// The rules of 0.6 ignore the command that sets `recover_after`, so it must follow the raise.
fn a_stored_tree_gets_automatic_recovery(release: Release) {
    let recover_after = Some(Duration::from_secs(20));
    for name in ["running", "rescuing", "survivor"] {
        let mut stage = Stage::load(release, &format!("anchored/{name}"));
        stage.recover_after = recover_after;
        let instance = stage.resume(Some("data"));
        wait::until("the setting in the state and in the record", || {
            let status = instance.member.client().status().wait().expect("a status");
            let record = stage.record.lock().expect("no panic");
            status.recover_after == recover_after && field(&record, "wait") == ["20"]
        });
        instance.check_data();
    }
}

/// Restarts both voters of a stage, each at a new address.
pub(crate) fn check_two_voters(stage: &Stage) -> [Instance; 2] {
    // The file `MEMBERS` has a line for each member, which starts with its id.
    let known = fs::read_to_string(stage.stored.join("data/MEMBERS")).expect("the members");
    let started = ["data", "other-data"].map(|name| stage.start(Some(name)));
    let instances = started.map(|started| stage.await_running(started));
    for instance in &instances {
        instance.check_same_cluster();
        // A member that had discarded its store would have joined under a new id.
        let status = instance.member.client().status().wait().expect("a status");
        assert!(known.lines().any(|line| line.starts_with(&format!("{} ", status.id))));
        assert_eq!(status.members.len(), 2);
        assert!(status.members.values().all(|member| member.voter));
    }
    instances[0].check_data();
    // `check_data` has raised the counter to 42.
    assert_eq!(instances[1].member.counter("/recipes/counter").add(1).wait(), Ok(43));
    instances
}

/// A stored stage, and an anchor that starts with its record.
pub(crate) struct Stage {
    stored: PathBuf,
    /// The stored addresses, and the unused ones that stand in for them.
    addresses: RefCell<BTreeMap<String, String>>,
    old_record: String,
    record: Arc<Mutex<String>>,
    /// The `recover_after` with which instances are started.
    pub(crate) recover_after: Option<Duration>,
}

impl Stage {
    pub(crate) fn load(release: Release, stage: &str) -> Self {
        let stored = stores(release).join(stage);
        let mut addresses = BTreeMap::new();
        let text = fs::read_to_string(stored.join("record")).expect("the record");
        // A stored wait of 30 s lets the leases of the old cluster end. It would take real time
        // here, so it is left to the simulator.
        let old_record = replace_addresses(&text, &mut addresses).replace("wait 30", "wait 0");
        let record = Arc::new(Mutex::new(old_record.clone()));
        Self { stored, addresses: addresses.into(), old_record, record, recover_after: None }
    }

    /// Starts an instance on a copy of the directory with this name or on an empty one, and waits
    /// until its cluster runs.
    pub(crate) fn resume(&self, directory: Option<&str>) -> Instance {
        self.await_running(self.start(directory))
    }

    fn start(&self, directory: Option<&str>) -> (Member, TempDir) {
        let data = tempfile::tempdir().expect("a directory");
        if let Some(name) = directory {
            copy(&self.stored.join(name), data.path());
        }
        let members = data.path().join("MEMBERS");
        if let Ok(text) = fs::read_to_string(&members) {
            let text = replace_addresses(&text, &mut self.addresses.borrow_mut());
            fs::write(members, text).expect("a writable copy");
        }

        // The runtime makes the calls to the anchor, on a thread of its own.
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut builder = Member::builder("anchored")
            .data(data.path())
            .listen("127.0.0.1:0")
            // This skips the 15 s for which an empty instance listens for an existing cluster.
            .found_at_once(true)
            .anchor(
                InMemory(Arc::clone(&self.record)),
                |calls| thread::spawn(move || runtime.block_on(calls)),
                &["/"],
            );
        if let Some(wait) = self.recover_after {
            builder = builder.recover_after(wait);
        }
        (builder.start().expect("a later release opens the directory"), data)
    }

    /// Waits until the member is ready, and has written the record as that of a running cluster.
    fn await_running(&self, (member, data): (Member, TempDir)) -> Instance {
        let old_record = self.old_record.clone();
        wait::until_ok("a ready member", || member.health().ready);
        assert!(member.client().status().wait().expect("a status").release >= FLOOR);
        let new_record = wait::until_some("a renewal of the record", || {
            let text = self.record.lock().expect("no panic").clone();
            let is_renewed = field(&text, "renewal") != field(&old_record, "renewal");
            (is_renewed && field(&text, "state") == ["running"]).then_some(text)
        });
        Instance { member, old_record, new_record, _data: data }
    }
}

/// A running instance that was started on a copy of a stage.
pub(crate) struct Instance {
    pub(crate) member: Member,
    /// The record of the earlier release, and one that this instance has written in its place.
    pub(crate) old_record: String,
    pub(crate) new_record: String,
    _data: TempDir,
}

impl Instance {
    /// Starts an instance on a copy of a stage, and waits until its cluster runs.
    fn resume(release: Release, stage: &str) -> Self {
        Stage::load(release, &format!("anchored/{stage}")).resume(Some("data"))
    }

    /// Checks that the record names the same cluster as before, and that tokens have not fallen.
    pub(crate) fn check_same_cluster(&self) {
        for key in ["lineages", "generations"] {
            assert_eq!(field(&self.new_record, key), field(&self.old_record, key));
        }
        assert!(self.token() > self.old_zxid());
    }

    /// Checks that the record has one new lineage before the old ones. A new cluster starts its
    /// zxids 2^40 above the recorded one, so that its tokens exceed all earlier ones.
    pub(crate) fn check_successor(&self) {
        assert_eq!(field(&self.new_record, "lineages")[1..], field(&self.old_record, "lineages"));
        assert!(self.token() > self.old_zxid() + (1 << 40));
    }

    /// Checks that the tree is new. Every saved tree has `/app/id`.
    pub(crate) fn check_empty(&self) {
        assert_eq!(self.member.get("/app/id").wait(), Ok(None));
    }

    /// Checks that the tree has survived. The writer left the counter at 41, and stored the last id
    /// that it took in `/app/id`.
    pub(crate) fn check_data(&self) {
        let member = &self.member;
        // A tree is raised no further by itself, even in a successor, so that 0.10 can take it
        // back.
        assert_eq!(member.client().status().wait().expect("a status").release, FLOOR);
        assert_eq!(member.counter("/recipes/counter").add(1).wait(), Ok(42));
        let old_id = member.get("/app/id").wait().expect("a read").expect("the last id");
        let old_id: u64 = String::from_utf8_lossy(&old_id).parse().expect("a number");
        assert!(member.ids("/app/ids", 1).next().wait().expect("an id") > old_id);

        // The state must still say that the cluster has an anchor. Such a cluster limits TTLs to 30
        // s, even when it is given the default limits.
        let admin = member.client().with_identities(Identities::superuser());
        admin.set_limits(Limits::default()).wait().expect("a write");
        let limits = admin.status().wait().expect("a status").limits;
        assert_eq!(limits.session_ttl_max, Duration::from_secs(30));
    }

    /// Checks the *downtime*, the period between the old cluster and the new one. Its znode has the
    /// start and the end, and the start must be the old record's `active`.
    pub(crate) fn check_downtime(&self) {
        let downtime = self.member.get("/quorate/founded/downtime").wait().expect("a read");
        let downtime = String::from_utf8(downtime.expect("the downtime").into()).expect("text");
        assert_eq!(downtime.split(' ').next(), Some(field(&self.old_record, "active")[0]));
    }

    /// Checks that the cluster's `recover_after` is `wait`, and that the line `wait` of its record
    /// has the same value.
    pub(crate) fn check_setting(&self, wait: Option<Duration>) {
        assert_eq!(self.member.client().status().wait().expect("a status").recover_after, wait);
        let text = wait.map_or("endless".to_owned(), |wait| wait.as_secs().to_string());
        assert_eq!(field(&self.new_record, "wait"), [text]);
    }

    /// Returns the fencing token of a new holder of a lock.
    fn token(&self) -> u64 {
        let token = self.member.with_lock_blocking("/recipes/lock", |term| term.token());
        token.expect("the lock").as_u64()
    }

    fn old_zxid(&self) -> u64 {
        field(&self.old_record, "zxid")[0].parse().expect("a number")
    }
}

/// An anchor whose record the test can read.
struct InMemory(Arc<Mutex<String>>);

impl Anchor for InMemory {
    async fn read(&mut self) -> io::Result<Option<String>> {
        Ok(Some(self.0.lock().expect("no panic").clone()))
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let mut record = self.0.lock().expect("no panic");
        if old != Some(record.as_str()) {
            return Ok(false);
        }
        new.clone_into(&mut record);
        Ok(true)
    }
}

/// Returns the further words of the line of `record` that starts with `key`.
pub(crate) fn field<'a>(record: &'a str, key: &str) -> Vec<&'a str> {
    let line = record.lines().find(|line| line.starts_with(key)).expect("a complete record");
    line.split(' ').skip(1).collect()
}

/// Replaces each address by an unused one, because its port may belong to another process.
/// `replacements` keeps the choices, so that all files of a stage agree.
fn replace_addresses(text: &str, replacements: &mut BTreeMap<String, String>) -> String {
    let mut replaced = String::new();
    for piece in text.split_inclusive([' ', '\n']) {
        let word = piece.trim_end();
        if word.starts_with("127.0.0.1:") {
            let [unused] = ports::addresses();
            replaced += &piece.replace(word, replacements.entry(word.to_owned()).or_insert(unused));
        } else {
            replaced += piece;
        }
    }
    replaced
}
