//! An instance continues from each record and directory that `tests/stores/anchored/mod.rs` saved.

#![expect(clippy::disallowed_methods, reason = "these members use real time, files and sockets")]

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use quorate::{Identities, Limits, Member, Release, member::Anchor};
use tempfile::TempDir;
use testkit::{ports, wait};

use super::releases::{V0_6, copy, stores};

#[test]
fn a_blank_record_of_0_6_gets_a_first_cluster() {
    let instance = Instance::resume(V0_6, "blank");
    instance.check_successor();
    instance.check_empty();
}

#[test]
fn a_founding_that_0_6_began_is_completed() {
    let instance = Instance::resume(V0_6, "founding");
    instance.check_same_cluster();
    instance.check_empty();
}

#[test]
fn an_anchored_member_of_0_6_keeps_its_cluster_and_data() {
    let instance = Instance::resume(V0_6, "running");
    instance.check_same_cluster();
    instance.check_data();
}

#[test]
fn a_rescue_that_0_6_began_keeps_the_data() {
    let instance = Instance::resume(V0_6, "rescuing");
    instance.check_successor();
    instance.check_data();
}

#[test]
fn a_cluster_is_founded_from_a_survivor_file_of_0_6() {
    let instance = Instance::resume(V0_6, "survivor");
    instance.check_same_cluster();
    instance.check_data();
}

#[test]
fn a_rescue_that_0_6_allowed_to_be_empty_needs_no_survivor() {
    let instance = Instance::resume(V0_6, "rescuing-or-empty");
    instance.check_successor();
    instance.check_empty();
}

#[test]
fn a_cluster_that_0_6_closed_or_began_to_close_gets_an_empty_successor() {
    for stage in ["closing", "closed"] {
        let instance = Instance::resume(V0_6, stage);
        instance.check_successor();
        instance.check_empty();
    }
}

struct Instance {
    member: Member,
    /// The record of the earlier release, and one that this instance has written in its place.
    old_record: String,
    new_record: String,
    _data: TempDir,
}

impl Instance {
    /// Starts an instance on a copy of a stage, and waits until its cluster runs.
    fn resume(release: Release, stage: &str) -> Self {
        let stored = stores(release).join("anchored").join(stage);
        let data = tempfile::tempdir().expect("a directory");
        copy(&stored.join("data"), data.path());
        let mut addresses = BTreeMap::new();
        let members = data.path().join("MEMBERS");
        if let Ok(text) = fs::read_to_string(&members) {
            fs::write(members, replace_addresses(&text, &mut addresses)).expect("a writable copy");
        }
        let text = fs::read_to_string(stored.join("record")).expect("the record");
        // The simulator checks the wait for old leases, which would take real time here.
        let old_record = replace_addresses(&text, &mut addresses).replace("wait 30", "wait 0");

        let record = Arc::new(Mutex::new(old_record.clone()));
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let member = Member::builder("anchored")
            .data(data.path())
            .listen("127.0.0.1:0")
            .found_at_once(true)
            .anchor(InMemory(Arc::clone(&record)), |calls| {
                thread::spawn(move || runtime.block_on(calls))
            })
            .start()
            .expect("a later release opens the directory");
        wait::until_ok("a ready member", || member.health().ready);
        let new_record = wait::until_some("a renewal of the record", || {
            let text = record.lock().expect("no panic").clone();
            let is_renewed = field(&text, "renewal") != field(&old_record, "renewal");
            (is_renewed && field(&text, "state") == ["running"]).then_some(text)
        });
        Self { member, old_record, new_record, _data: data }
    }

    fn check_same_cluster(&self) {
        for key in ["lineages", "generations"] {
            assert_eq!(field(&self.new_record, key), field(&self.old_record, key));
        }
        assert!(self.token() > self.old_zxid());
    }

    fn check_successor(&self) {
        assert_eq!(field(&self.new_record, "lineages")[1..], field(&self.old_record, "lineages"));
        assert!(self.token() > self.old_zxid() + (1 << 40));
    }

    fn check_empty(&self) {
        assert_eq!(self.member.get("/app/id").wait(), Ok(None));
    }

    fn check_data(&self) {
        let member = &self.member;
        assert_eq!(member.counter("/recipes/counter").add(1).wait(), Ok(42));
        let old_id = member.get("/app/id").wait().expect("a read").expect("the last id");
        let old_id: u64 = String::from_utf8_lossy(&old_id).parse().expect("a number");
        assert!(member.ids("/app/ids", 1).next().wait().expect("an id") > old_id);

        // The state still says that the cluster has an anchor, which limits its TTLs.
        let admin = member.client().with_identities(Identities::superuser());
        admin.set_limits(Limits::default()).wait().expect("a write");
        let limits = admin.status().wait().expect("a status").limits;
        assert_eq!(limits.session_ttl_max, Duration::from_secs(30));
    }

    fn token(&self) -> u64 {
        let token = self.member.with_lock_blocking("/recipes/lock", |term| term.token());
        token.expect("the lock").as_u64()
    }

    fn old_zxid(&self) -> u64 {
        field(&self.old_record, "zxid")[0].parse().expect("a number")
    }
}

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
fn field<'a>(record: &'a str, key: &str) -> Vec<&'a str> {
    let line = record.lines().find(|line| line.starts_with(key)).expect("a complete record");
    line.split(' ').skip(1).collect()
}

/// Replaces each address by an unused one, because its port may belong to another process now.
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
