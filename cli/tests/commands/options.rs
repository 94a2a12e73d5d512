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

#[test]
fn a_switch_in_the_options_file_may_be_spelled_in_any_case() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let [address] = ports::addresses();
    std::fs::write(&file, format!("connect = {address}\njson = True\n")).expect("written");
    let output =
        quorate().arg("--config").arg(file.path()).args(["health", "--timeout=0"]).output();
    assert!(output.expect("it runs").stdout.starts_with(b"{"));
}
