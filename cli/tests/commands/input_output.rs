//! Input that is too large or looks wrong, and output that is unsafe or cannot be written.
//! `/dev/zero` stands for an input without an end.

use std::{
    fs::{self, File},
    os::{fd::OwnedFd, unix::net::UnixStream},
};

use crate::{Server, processes::assert_exit, quorate};

#[test]
fn endless_input_is_refused_at_its_limit() {
    let folder = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink("/dev/zero", folder.path().join("myid")).expect("a link");
    fs::write(folder.path().join("zoo.cfg"), "dataDir=.\nclientPort=1\n").expect("written");
    // Files of options, secrets and ids may have 1 MiB, and the value of a znode 64 MiB. In the
    // last case, `myid` serves as an endless certificate.
    let small = "limit of 1048576 bytes";
    for (line, code, message) in [
        ("set /a --file -", 1, "limit of 67108864 bytes"),
        ("set /a --file /dev/zero", 1, "limit of 67108864 bytes"),
        ("--config /dev/zero ls", 2, small),
        ("--secret-file /dev/zero ls", 2, "limit of 16777216 bytes"),
        ("--user a --password-file /dev/zero ls", 2, "limit of 16777216 bytes"),
        ("serve --config /dev/zero", 2, small),
        ("serve --config zoo.cfg", 2, small),
        ("restore - --data new", 1, "not a valid backup"),
        ("restore /dev/zero --data new", 1, "not a valid backup"),
        #[cfg(feature = "tls")]
        ("--cluster c --certificate myid --key myid --authorities myid ls", 2, "exceeds the limit"),
    ] {
        let mut command = quorate();
        command.args(line.split(' ')).current_dir(&folder);
        command.stdin(File::open("/dev/zero").expect("it exists"));
        assert_exit(&command.output().expect("it runs"), code, message);
    }
}

#[test]
fn invisible_characters_of_a_password_count_and_are_reported() {
    let server = Server::start();
    server.say(&["ls"]);
    let file = server.path("password");
    // Only a final line break is not part of the password. A backup requires the right one.
    for (text, code, message) in [
        ("test \n", 1, "ends with a space"),
        ("\u{feff}test", 1, "byte order mark"),
        ("test\r\n", 0, ""),
    ] {
        fs::write(&file, text).expect("written");
        let output = server.run(&["--user=super", "--password-file", &file, "backup", "-"]);
        assert_exit(&output, code, message);
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("warning"), code != 0);
    }
}

#[test]
fn json_and_usage_errors_escape_control_characters() {
    let server = Server::start();
    // U+202E reverses the direction of text, U+009B starts a terminal command, and U+007F is DEL.
    server.say(&["set", "/a\u{202e}", "\u{9b}31m\u{7f}"]);
    assert!(server.say(&["--json", "get", "/a\u{202e}"]).contains(r#""\u009b31m\u007f""#));
    assert!(server.say(&["--json", "ls"]).contains(r#""a\u202e""#));
    assert_exit(&server.run(&["lock", "/a", "--ttl=\u{9b}", "--", "true"]), 2, "'\\u{9b}'");
}

#[test]
fn a_closed_standard_error_does_not_change_the_exit_code() {
    for (arguments, code) in [(["inspect", "/dev/null"], 1), (["get", "invalid"], 2)] {
        // The other end is dropped at once, so every write fails.
        let (closed, _) = UnixStream::pair().expect("a pair");
        let status = quorate().args(arguments).stderr(OwnedFd::from(closed)).status();
        assert_eq!(status.expect("it runs").code(), Some(code));
    }
}
