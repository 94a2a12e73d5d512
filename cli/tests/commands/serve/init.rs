//! `quorate init` when it is killed, or runs twice at once.

use std::process::Stdio;

use super::*;
use crate::processes::assert_exit;

#[test]
fn a_killed_command_leaves_no_request_and_two_at_once_both_succeed() {
    let mut servers = Servers::new();
    let data = servers.path(1);
    let init =
        || quorate().arg("init").arg("--data").arg(&data).stderr(Stdio::piped()).spawn().unwrap();
    fs::create_dir(&data).unwrap();
    let mut killed = init();
    wait::until("the request", || data.join("initialize").exists());
    killed.kill().unwrap();
    killed.wait().unwrap();

    let lines = servers.lines(&[1, 2]);
    (1..=2).for_each(|n| servers.start(n, &lines, &["--found-at-once", "no"]));
    wait::until("the request is gone", || !data.join("initialize").exists());
    // A server that had taken the request would have answered it.
    servers.wait_for_log(1, "nobody has asked");
    let names = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().file_name());
    let left: Vec<_> =
        names.filter(|name| name.to_string_lossy().starts_with("initialize")).collect();
    assert!(left.is_empty(), "{left:?}");

    for command in [init(), init()] {
        assert_exit(&command.wait_with_output().unwrap(), 0, "the cluster starts");
    }
    servers.wait_for_voters(&[1, 2]);
}
