//! Commands that send many requests at once, on a member that admits only a few.

use std::fs;

use fixtures::cluster::{Founders, patient, patient_limits};
use serde_json::json;
use tempfile::TempDir;
use testkit::wait;

use crate::server::quorate;

#[test]
fn bulk_commands_finish_on_a_member_with_a_low_limit_on_requests_in_flight() {
    let data = TempDir::new().unwrap();
    let founders = Founders::new("narrow", 1, data.path());
    let mut limits = patient_limits();
    limits.pending_count_max = 32;
    let members = founders.start(|builder| {
        let limits = limits.clone();
        builder.configure(move |config| patient(config).limits(limits.clone()))
    });
    wait::until_ok("it is ready", || members[0].health().ready);
    let say = |arguments: &[&str]| {
        let mut command = quorate();
        let output = command.args(["--connect", &founders.addresses()[0]]).args(arguments).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let wide = (0..500).map(|number| format!("/tree/{number}"));
    let deep = (0..100).map(|number| format!("/tree/{number}/leaf"));
    let line = |path| format!("{}\n", json!({ "path": path, "data": { "text": "" } }));
    let file = data.path().join("tree");
    fs::write(&file, wide.chain(deep).map(line).collect::<String>()).unwrap();
    // The first load reads only the values, and the second also the ACLs.
    for _ in 0..2 {
        say(&["load", file.to_str().unwrap()]);
    }

    say(&["acl", "-r", "/tree", "world:anyone:ra"]);
    assert_eq!(say(&["export", "/tree"]).matches("world:anyone:ra\"").count(), 601);
}
