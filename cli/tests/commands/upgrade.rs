//! `finish-upgrade`, and the pending upgrade in `status`. `.ci/upgrade.sh` runs the command against
//! members of the previous release.
//!
//! The members start on the directories in `tests/stores/0.8/members`, and raise those to the rules
//! of 0.10 by themselves. The first three vote, and the fourth is a learner.

use std::{
    fs::{self, File},
    io,
    path::Path,
    process::Output,
};

use flate2::read::GzDecoder;
use quorate::{
    Member,
    tree::{DigestId, Identity},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{ports, wait};

use crate::{
    operating::Operated,
    processes::{Servers, assert_exit},
    quorate,
};

/// Copies of the stored members, of which some are running.
struct Stored {
    members: Vec<Member>,
    addresses: [String; 4],
    data: TempDir,
}

#[test]
fn an_upgrade_is_finished_once_no_member_holds_it_back() {
    let mut cluster = Stored::start_voters();
    let absent = cluster.addresses[3].clone();
    let refused = cluster.run(&["finish-upgrade"]);
    for part in ["the rules of 0.10 stay in force", "to 0.11 waits", &absent, "members remove"] {
        assert_exit(&refused, 1, part);
    }
    let status = cluster.json("status");
    assert_eq!((&status["release"], &status["upgrade"]["to"]), (&json!("0.10"), &json!("0.11")));
    assert!(cluster.text("status").contains("upgrade     to 0.11, held back by 1 member\n"));

    cluster.start_next();
    cluster.wait_for_all(|status| status.upgrade.is_some_and(|to| to.held_back_by.is_empty()));
    assert!(cluster.text("status").contains("`quorate finish-upgrade`"));
    let expected = "the rules of 0.11 are now in force, in place of those of 0.10\n";
    assert_eq!(cluster.text("finish-upgrade"), expected);
    cluster.wait_for_all(|status| status.release.to_string() == "0.11");
    assert_eq!(cluster.json("status")["upgrade"], Value::Null);

    // Repeating the command is harmless, even beside a member that is down.
    cluster.members.pop().expect("the learner").shutdown().wait().expect("it stops");
    assert_eq!(
        cluster.json("finish-upgrade"),
        json!({ "previous_release": "0.11", "release": "0.11", "changed": false, "upgrade": null })
    );
}

#[test]
fn a_new_cluster_has_no_upgrade_to_finish() {
    let text = Servers::start().succeed(&["finish-upgrade"]);
    assert!(text.ends_with("were already in force, and no upgrade is pending\n"), "{text}");
}

#[test]
fn the_permission_is_checked_even_without_a_pending_upgrade() {
    assert_exit(&Operated::start().run(&["finish-upgrade"]), 1, "requires a superuser");
}

#[test]
fn an_address_at_which_no_member_runs_is_passed_over() {
    let servers = Servers::start();
    // Server 4 has not started.
    let connect = format!("{},{}", servers.peers[3], servers.peers[0]);
    assert!(servers.succeed(&["--connect", &connect, "finish-upgrade"]).contains("already"));
    let nobody = servers.run(&["--connect", &servers.peers[3], "finish-upgrade"]);
    assert_exit(&nobody, 5, &servers.peers[3]);
}

impl Stored {
    fn start_voters() -> Self {
        let data = TempDir::new().expect("a directory");
        fs::write(data.path().join("password"), "test").expect("written");
        let mut cluster = Self { members: Vec::new(), addresses: ports::addresses(), data };
        for _ in 0..3 {
            cluster.start_next();
        }
        cluster.wait_for_all(|status| {
            let absent = Vec::from_iter(status.upgrade.iter().flat_map(|to| &to.held_back_by));
            let is_known = matches!(absent[..], [learner] if status.peers.contains_key(learner));
            is_known && status.check_ready().is_ok()
        });
        cluster
    }

    fn start_next(&mut self) {
        let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/stores/0.8/members");
        let index = self.members.len();
        let name = (index + 1).to_string();
        let dir = self.data.path().join(&name);
        unpack(&stored.join(&name), &dir);

        // The ports that the members remember may belong to another process now.
        let old_addresses = fs::read_to_string(stored.join("addresses")).expect("the addresses");
        let known = fs::read_to_string(dir.join("MEMBERS")).expect("the members");
        let replace = |word| match old_addresses.lines().position(|old| old == word) {
            Some(position) => self.addresses[position].as_str(),
            None => word,
        };
        let line = |line| Vec::from_iter(str::split(line, ' ').map(replace)).join(" ") + "\n";
        fs::write(dir.join("MEMBERS"), String::from_iter(known.lines().map(line))).expect("a copy");

        let builder = Member::builder("members").data(dir).listen(&self.addresses[index]);
        let superuser = DigestId::of_password("super", "test").expect("a valid name");
        let builder = builder.superuser(Identity::Digest(superuser));
        self.members.push(builder.founders(&self.addresses[..3]).start().expect("it opens"));
    }

    fn wait_for_all(&self, is_expected: impl Fn(quorate::status::Status) -> bool) {
        for member in &self.members {
            wait::until("the status", || member.client().status().wait().is_ok_and(&is_expected));
        }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = quorate();
        command.args(["--connect", &self.addresses[0], "--user", "super", "--password-file"]);
        command.arg(self.data.path().join("password")).args(arguments).output().expect("it runs")
    }

    fn text(&self, command: &str) -> String {
        let output = self.run(&[command]);
        assert_exit(&output, 0, "");
        String::from_utf8(output.stdout).expect("text")
    }

    fn json(&self, command: &str) -> Value {
        let output = self.run(&[command, "--json"]);
        assert_exit(&output, 0, "");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}

/// Copies a stored directory, and decompresses its files.
fn unpack(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a directory for the copy");
    for entry in fs::read_dir(from).expect("a store") {
        let entry = entry.expect("a file");
        let target = to.join(entry.file_name());
        if target.extension().is_some_and(|extension| extension == "gz") {
            let mut decoder = GzDecoder::new(File::open(entry.path()).expect("a readable file"));
            let mut file = File::create(target.with_extension("")).expect("a new file");
            io::copy(&mut decoder, &mut file).expect("valid gzip");
        } else {
            fs::copy(entry.path(), target).expect("space for the copy");
        }
    }
}
