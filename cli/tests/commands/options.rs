//! Options that are checked without a cluster, and shell completions.

use testkit::ports;

use crate::{processes::assert_exit, quorate};

#[test]
fn incomplete_credentials_are_rejected() {
    let [address] = ports::addresses();
    for (given, missing) in [
        ("--authorities", "--certificate"),
        ("--member-hosts", "--certificate"),
        ("--key", "--certificate"),
        ("--password-file", "--user"),
        ("--user", "--password-file"),
    ] {
        let output = quorate().args(["--connect", &address, given, "value", "ls"]).output();
        assert_exit(&output.expect("it runs"), 2, &format!("{given} requires {missing}"));
    }
}

#[test]
fn completions_offer_the_public_commands() {
    for shell in ["bash", "zsh", "fish"] {
        let output = quorate().args(["completions", shell]).output().expect("it runs");
        assert_exit(&output, 0, "");
        let script = String::from_utf8_lossy(&output.stdout);
        assert!(script.contains("transfer-leader") && script.contains("secret-file"), "{shell}");
        assert!(!script.contains("supervise"), "{shell}");
    }
}
