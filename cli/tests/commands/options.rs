//! Options, environment variables and shell completions.

use testkit::ports;

use crate::{Server, processes::assert_exit, quorate};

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
        // `supervise` is the hidden command with which `lock` and `lead` run a job.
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
    // No member responds, but the report is in JSON only if the switch was understood.
    assert!(output.expect("it runs").stdout.starts_with(b"{"));
}

#[test]
fn an_empty_variable_counts_as_unset() {
    let server = Server::start();
    let empty = |names: &[&str]| -> Vec<(String, &'static str)> {
        names.iter().map(|name| (format!("QUORATE_{name}"), "")).collect()
    };
    let mut command = server.command(&["ls"]);
    command.envs(empty(&["CONFIG", "CLUSTER", "USER", "MEMBER_HOSTS"]));
    assert_exit(&command.output().expect("it runs"), 0, "");

    let file = server.path("options");
    std::fs::write(&file, format!("connect = 127.0.0.1:{}\n", server.peer)).expect("written");
    let output = quorate().args(["--config", &file, "ls"]).envs(empty(&["CONNECT"])).output();
    assert_exit(&output.expect("it runs"), 0, "");

    let output = quorate().arg("serve").envs(empty(&["ID", "DATA", "PEERS", "HTTP"])).output();
    // `serve` must complain of a missing option, and not of an invalid value.
    assert_exit(&output.expect("it runs"), 1, "is missing");
}

#[test]
fn an_empty_variable_never_turns_a_protection_off() {
    let names = "SECRET_FILE ACCEPT_SECRET_FILE CLIENT_SECRET_FILE PASSWORD_FILE SUPER_DIGEST \
        CERTIFICATE KEY AUTHORITIES MEMBER_TLS";
    for name in names.split(' ').map(|name| format!("QUORATE_{name}")) {
        let output = quorate().arg("serve").env(&name, "").output();
        assert_exit(&output.expect("it runs"), 2, &format!("{name} is empty"));
    }
}

#[test]
fn a_secret_that_is_passed_in_place_of_its_file_is_not_printed() {
    const SECRET: &str = "c2VjcmV0MTIzNDU2Nzg5MGFiY2RlZg";
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret").display().to_string();
    std::fs::write(&file, format!("{SECRET}==\n")).unwrap();
    let key = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----");
    for arguments in [
        &["status", "--user", "ann", "--password-file", SECRET][..],
        &["status", "--config", &file],
        &["status", "--certificate", &file, "--authorities", &file, "--key", &key],
        &["help", "serve"],
    ] {
        let mut command = quorate();
        command.env("QUORATE_CONNECT", "127.0.0.1:1").args(arguments);
        if arguments[0] == "help" {
            command.env("QUORATE_SECRET_FILE", SECRET);
        }
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!text.is_empty() && !text.contains(SECRET), "{arguments:?}: {text}");
    }
}

#[test]
fn the_options_file_rejects_a_line_that_it_could_misread() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for line in [
        r"user = CORP\ann",
        r"user = CORP\tom",
        "user = ann  # on call",
        "user = 'ann'",
        "user = \"ann\" # or \"bob\"",
        "user = ann\\\ncluster = a",
        "json = no",
    ] {
        std::fs::write(&file, format!("json = yes\n{line}\n")).unwrap();
        let output =
            quorate().arg("--config").arg(file.path()).args(["completions", "bash"]).output();
        assert_exit(&output.unwrap(), 2, "line 2");
    }
}

#[test]
fn an_argument_cannot_start_a_line_of_a_message() {
    const FORGED: &str = "/missing\nforged";
    for arguments in [
        &["get", FORGED][..],
        &["get", "/a", "--missing\nforged"],
        &["load", FORGED],
        &["init", "--data", FORGED],
        &["health", "--timeout", FORGED],
        &["serve", "--id", FORGED],
    ] {
        let output = quorate().env("QUORATE_CONNECT", "127.0.0.1:1").args(arguments).output();
        let text = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(text.contains("\\nforged") && !text.contains("\nforged"), "{arguments:?}: {text}");
    }
}
