//! The errors for wrong flags of `quorate serve`.

use std::{io, process::Stdio};

use crate::quorate;

/// An error is printed with `Display`, not with `Debug`.
#[test]
fn programs_say_what_is_wrong_and_what_helps() {
    let data = tempfile::tempdir().expect("a folder");
    let folder = data.path().to_str().expect("text");
    let says = |options: &[&str]| {
        let ended = quorate()
            .args(["serve", "--id", "1", "--client", "127.0.0.1:0", "--data", folder])
            .args(options)
            .stdin(Stdio::null())
            .output()
            .expect("it starts");
        assert!(matches!(ended.status.code(), Some(1 | 2)), "{options:?}");
        String::from_utf8(ended.stderr).expect("text")
    };
    // Each case has the options, and a part of the error that they must cause.
    for (options, part) in [
        (&["--peers", "1=127.0.0.1:1, 2=127.0.0.1"][..], "--peers: `2=127.0.0.1` is no member"),
        (&["--peers", ""], "--peers: "),
        (&["--words", "srvr, rouk"], "--words: no word is `rouk`"),
        (&["--tick-ms", "2 ticks"], "--tick-ms takes whole milliseconds"),
        (&["--id", "0"], "--id is 1 or more"),
        (
            &["--peer", "127.0.0.1:0", "--peers", "2=127.0.0.1:1"],
            "node 1 is not among the founding",
        ),
    ] {
        let said = says(options);
        assert!(said.starts_with("error: ") && said.contains(part), "{options:?}: {said}");
    }
    // An error of the library is also printed with `Display`, and so without the name of its
    // variant, `OtherNode`. To get one, let server 1 create its store, and then start server 2 on
    // it.
    let serves = quorate()
        .args(["serve", "--id", "1", "--client", "127.0.0.1:0", "--data", folder])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn();
    let mut serves = serves.expect("it starts");
    // The server prints its first line once it has created its store, so any few bytes will do.
    let mut said = [0; 8];
    let read = io::Read::read_exact(serves.stdout.as_mut().expect("piped"), &mut said);
    serves.kill().expect("its own child");
    serves.wait().expect("its own child");
    read.expect("it says where it serves");
    let said = says(&["--id", "2"]);
    assert!(said.contains("belongs to node 1, not to 2: give the right directory"), "{said}");
    assert!(said.starts_with("error: ") && !said.contains("OtherNode"), "{said}");
}
