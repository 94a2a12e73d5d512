//! Commands that send many requests at once, on a member that admits only a few.

#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

use std::fs;

use fixtures::cluster::{Founders, patient, patient_limits};
use quorate::{Member, tree::CreateMode};
use serde_json::json;
use tempfile::TempDir;
use testkit::wait;

use crate::server::quorate;

/// A cluster of one member with a low `pending_count_max`.
struct NarrowCluster {
    member: Member,
    data: TempDir,
}

impl NarrowCluster {
    fn start(pending_count_max: usize) -> Self {
        let data = TempDir::new().unwrap();
        let mut limits = patient_limits();
        limits.pending_count_max = pending_count_max;
        let founder = Founders::new("narrow", 1, data.path()).founder(0);
        let member = founder.configure(move |config| patient(config).limits(limits.clone()));
        let member = member.start().unwrap();
        wait::until_ok("it is ready", || member.health().ready);
        Self { member, data }
    }

    /// Runs a command that must succeed, and returns its output.
    fn say(&self, arguments: &[&str]) -> String {
        let address = self.member.transport().local_addr().to_string();
        let output = quorate().args(["--connect", &address]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
fn bulk_commands_finish_on_a_member_with_a_low_limit_on_requests_in_flight() {
    let cluster = NarrowCluster::start(32);
    let wide = (0..500).map(|number| format!("/tree/{number}"));
    let deep = (0..100).map(|number| format!("/tree/{number}/leaf"));
    let line = |path| format!("{}\n", json!({ "path": path, "data": { "text": "" } }));
    let file = cluster.data.path().join("tree");
    fs::write(&file, wide.chain(deep).map(line).collect::<String>()).unwrap();
    // The first load reads only the values, and the second also the ACLs.
    for _ in 0..2 {
        cluster.say(&["load", file.to_str().unwrap()]);
    }

    cluster.say(&["acl", "-r", "/tree", "world:anyone:ra"]);
    assert_eq!(cluster.say(&["export", "/tree"]).matches("world:anyone:ra\"").count(), 601);
}

#[test]
fn all_jobs_are_listed_by_a_member_with_a_low_limit_on_requests_in_flight() {
    let cluster = NarrowCluster::start(2);
    let session = cluster.member.client().open_session(wait::NEVER).wait().unwrap();
    let create = |path: String, data: &str, mode| {
        session.create(&path.parse().unwrap(), data.to_owned(), mode).wait().unwrap();
    };
    create("/jobs".to_owned(), "", CreateMode::Persistent);
    // These are the claims of another library, so the command must read each holder's name.
    for number in 0..40 {
        create(format!("/jobs/{number}"), "", CreateMode::Persistent);
        let claim = format!("/jobs/{number}/{number:032x}__lock__0000000000");
        create(claim, "some-host", CreateMode::Ephemeral);
    }

    let listed = cluster.say(&["jobs", "/jobs"]);
    assert_eq!(listed.matches("some-host").count(), 40, "{listed}");
}
