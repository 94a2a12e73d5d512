//! The options of `quorate serve` and `tools/zookeeper_server`: the accepted spellings of values,
//! and the errors for wrong ones.
//!
//! The parsers are private to those programs, so their source files are included here. `--a` is a
//! made-up option, whose name each error must start with.

#[path = "../../cli/src/serve/server/listen.rs"]
mod listen;
#[path = "../../cli/src/serve/server/values.rs"]
mod values;

/// A stand-in for the module `console` of the programs, to which `listen.rs` logs.
mod console {
    pub(super) fn log(message: impl std::fmt::Display) {
        eprintln!("{message}");
    }
}

use std::{
    cell::Cell,
    io,
    net::SocketAddr,
    process::{Command, Stdio},
    sync::atomic::AtomicBool,
    time::Duration,
};

use testkit::example;

#[test]
fn values_are_taken_as_they_are_typed_and_refused_by_name() {
    for (typed, ms) in [
        ("2000", 2_000),
        (" 2_000 ms ", 2_000),
        ("2s", 2_000),
        ("1.5 s", 1_500),
        ("10 min", 600_000),
        ("1H", 3_600_000),
        ("2 days", 172_800_000),
        ("0", 0),
    ] {
        assert_eq!(values::duration("--a", typed), Ok(Duration::from_millis(ms)), "{typed}");
    }
    for typed in ["", "s", "2 ticks", "-1", "1,5 s", "0.5", "nan", "1e3", "2s3", "2000 2"] {
        let refused = values::duration("--a", typed).expect_err(typed);
        assert!(
            refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
            "{refused}"
        );
    }
    assert_eq!(values::number("--a", " 10_000 "), Ok(10_000_u32));
    for typed in ["", "1,000", "-1", "1.5", "x", "99999999999"] {
        let refused = values::number::<u32>("--a", typed).expect_err(typed);
        assert!(
            refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
            "{refused}"
        );
    }
    for typed in ["localhost:2181", " 10.0.0.1:2181 ", "[::1]:2181", "zk-1.zk.svc:0"] {
        assert_eq!(values::address("--a", typed), Ok(typed.trim()));
    }
    for typed in ["", "2181", ":2181", "a", "a:", "a:b", "a:1,b:2", "http://a:1", "a:70000"] {
        let refused = values::address("--a", typed).expect_err(typed);
        assert!(
            refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
            "{refused}"
        );
    }
}

#[test]
fn sizes_and_switches_are_taken_as_they_are_typed() {
    for (typed, bytes) in
        [("4194304", 4 << 20), (" 4M", 4 << 20), ("4 MiB", 4 << 20), ("512k", 512 << 10)]
    {
        assert_eq!(values::size("--a", typed), Ok(bytes), "{typed}");
    }
    // A size is a positive whole number, and its largest unit is the MiB.
    for typed in ["", "0", "M", "4G", "1.5M", "-1", "99999999999999999999"] {
        let refused = values::size("--a", typed).expect_err(typed);
        assert!(
            refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
            "{refused}"
        );
    }
    for (typed, wanted) in
        [("yes", true), (" Yes", true), ("true", true), ("no", false), ("off", false)]
    {
        assert_eq!(values::yes("--a", typed), Ok(wanted), "{typed}");
    }
    for typed in ["", "maybe", "2"] {
        let refused = values::yes("--a", typed).expect_err(typed);
        assert!(
            refused.starts_with("--a ") && refused.contains(&format!("`{typed}`")),
            "{refused}"
        );
    }
}

/// The name of a new pod does not resolve at once, and may first resolve to its predecessor.
#[test]
fn a_server_waits_for_its_own_name() {
    let (asked, here) = (Cell::new(0), SocketAddr::from(([127, 0, 0, 1], 7001)));
    // The first lookup fails, the second gives the old pod's address, and the third this one's.
    let look_up = |_: &str| match asked.replace(asked.get() + 1) {
        0 => Err(io::Error::other("it is not known")),
        1 => Ok(vec![SocketAddr::from(([192, 0, 2, 1], 7001))]),
        _ => Ok(vec![here]),
    };
    let bind = |found: &[SocketAddr]| match found {
        [found] if *found == here => Ok(*found),
        _ => Err(io::ErrorKind::AddrNotAvailable.into()),
    };
    let stop = AtomicBool::new(false);
    let bound = listen::listen(("--peer", "pod-1:7001"), &stop, look_up, bind);
    assert_eq!((bound, asked.get()), (Ok(here), 3));

    // Errors that waiting cannot fix are reported at once: a port that is in use, and a literal
    // address of another machine.
    let taken = |_: &[_]| Err::<(), _>(io::ErrorKind::AddrInUse.into());
    let refused = listen::listen(("--peer", "pod-1:7001"), &stop, look_up, taken);
    assert!(refused.is_err_and(|it| it.starts_with("--peer pod-1:7001: ")));
    let away = |_: &[_]| Err::<(), _>(io::ErrorKind::AddrNotAvailable.into());
    let refused = listen::listen(("--peer", "192.0.2.1:1"), &stop, listen::look_up, away);
    assert!(refused.is_err_and(|it| it.starts_with("--peer 192.0.2.1:1: ")));
    // A server that has been told to stop fails, although its address could be bound.
    let stop = AtomicBool::new(true);
    assert!(listen::listen(("--peer", "pod-1:7001"), &stop, look_up, bind).is_err());
}

/// An error is printed with `Display`, not with `Debug`.
#[test]
fn programs_say_what_is_wrong_and_what_helps() {
    let data = tempfile::tempdir().expect("a folder");
    let folder = data.path().to_str().expect("text");
    let server = example::executable("zookeeper_server");
    let says = |options: &[&str]| {
        let ended = Command::new(&server)
            .args(["--id", "1", "--client", "127.0.0.1:0", "--data", folder])
            .args(options)
            .stdin(Stdio::null())
            .output()
            .expect("it starts");
        assert_eq!(ended.status.code(), Some(1), "{options:?}");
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
    let serves = Command::new(&server)
        .args(["--id", "1", "--client", "127.0.0.1:0", "--data", folder])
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
