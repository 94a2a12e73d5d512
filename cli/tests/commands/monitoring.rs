//! `health` and `watch` when the quorum is lost.

use testkit::{ports, wait};

use crate::{
    processes::{Background, Servers, assert_exit},
    quorate,
};

#[test]
fn health_and_watch_report_the_loss_of_the_quorum() {
    let mut servers = Servers::start();
    let watch = Background::start(&mut servers.command(&["watch", "/a"]), servers.path("watch"));
    watch.wait_for("does not exist yet");
    let health = servers.succeed(&["health", "--json"]);
    assert!(health.contains(r#""healthy":true"#) && health.contains(r#""ready":true"#), "{health}");

    servers.kill(2);
    servers.kill(3);
    watch.wait_for("warning: disconnected");
    // On a busy machine, the remaining server may not respond within the timeout.
    let health = wait::until_some("a response", || {
        let health = servers.run(&["health", "--json", "--timeout=3s"]);
        (health.status.code() != Some(5)).then_some(health)
    });
    assert_exit(&health, 1, "no leader");
    assert!(String::from_utf8_lossy(&health.stdout).contains(r#""healthy":false"#));

    servers.start_server(2);
    wait::until("a write", || servers.run(&["set", "/a", "-1"]).status.success());
    watch.wait_for("reconnected");
    watch.wait_for("created  /a -1");
}

#[test]
fn health_fails_if_no_member_is_reachable() {
    let [address] = ports::addresses();
    let output = quorate().args(["--connect", &address, "health", "--timeout=100ms"]).output();
    assert_exit(&output.expect("it runs"), 5, "no member");
}
