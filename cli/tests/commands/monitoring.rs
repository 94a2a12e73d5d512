//! `health` and `watch` when the quorum is lost, and the metrics of `ui`.

use testkit::{ports, wait};

use crate::{
    Server,
    processes::{Background, Servers, assert_exit},
    quorate,
    serve::exchange,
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
    // `-1` is the value, which must not be taken for an option.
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

#[test]
fn the_metrics_port_of_the_page_serves_nothing_else() {
    let server = Server::start();
    let token = "0123456789abcdef";
    std::fs::write(server.path("token"), token).expect("written");
    let port = ports::port();
    let address = format!("127.0.0.1:{port}");
    let arguments = ["ui", "--metrics-listen", &address, "--token-file", &server.path("token")];
    let _page = Background::start(&mut server.command(&arguments), server.path("log"));
    let get = |path: &str, host: &str| {
        exchange(port, &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n"))
    };
    // The gauge is 1 once `ui` has completed a *survey*, one scan of all jobs. The metrics need no
    // token, and accept any host name.
    wait::until("a survey", || get("/metrics", "ops.test").contains("\nquorate_jobs_fresh 1\n"));
    // The page accepts the host name `localhost`, so the name is not the reason for the refusal.
    for path in ["/", "/tree", &format!("/{token}/"), &format!("/{token}/tree")] {
        assert!(get(path, "localhost").starts_with("HTTP/1.1 404"), "{path}");
    }
    // A second `ui` finds the port taken.
    assert_exit(&server.run(&arguments), 1, &format!("cannot listen on {address}"));
}
