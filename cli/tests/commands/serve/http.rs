//! The HTTP port of `quorate serve`: `/alive`, `/ready` and `/metrics`.

use super::*;

#[test]
fn the_http_port_serves_metrics_and_probes() {
    let (mut servers, port) = (Servers::new(), ports::port());
    let lines = servers.lines(&[1, 2]);
    let http = format!("metricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort={port}\n");
    // Without server 2, the cluster cannot be founded, so server 1 is alive but not ready.
    servers.start(1, &(http + &lines), &[]);
    let get = |path: &str| exchange(port, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n"));
    wait::until("the reason", || get("/ready").contains("to bootstrap the cluster"));
    assert!(get("/ready").starts_with("HTTP/1.1 503") && get("/alive").starts_with("HTTP/1.1 200"));
    // The metrics are served without a leader. Until the bootstrap, the only znode is the root.
    assert!(get("/metrics").contains("\nznode_count 1\n"), "it needs no leader");
    servers.start(2, &lines, &[]);
    wait::until("readiness", || get("/ready?verbose").starts_with("HTTP/1.1 200"));
    wait::until("the metric", || get("/metrics").contains("quorate_has_leader{member=\"1\"} 1"));
    let metrics = get("/metrics");
    // These are ZooKeeper's names. The four znodes are the root, `/zookeeper` and its two children,
    // and `quorum_size` is the number of voters.
    for sample in
        ["znode_count 4", "quorum_size 2", "num_alive_connections 0", "readlatency_count 0"]
    {
        assert!(metrics.lines().any(|line| line == sample), "{sample}: {metrics}");
    }
    // ZooKeeper reports these two as text, which is not valid in a metric.
    assert!(!metrics.contains("\nversion ") && !metrics.contains("\nserver_state "), "{metrics}");
    for kind in ["znode_count gauge", "readlatency summary", "snapshottime summary"] {
        assert!(metrics.contains(&format!("\n# TYPE {kind}\n")), "{kind}: {metrics}");
    }
    for name in ["election_time_count ", "fsynctime_sum "] {
        wait::until(name, || {
            let metrics = get("/metrics");
            let value = metrics.lines().find_map(|line| line.strip_prefix(name));
            value.unwrap().parse::<f64>().unwrap() > 0.0
        });
    }
    assert!(get("/other").starts_with("HTTP/1.1 404"));
    assert!(exchange(port, "\0\r\n\r\n").starts_with("HTTP/1.1 400"));
}

#[test]
fn a_restarted_server_is_ready_only_once_it_has_what_it_missed() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[0, 1, 2]);
    (0..3).for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for_voters(&[0, 1, 2]);
    servers.kill(2);
    let value = servers.path("value");
    // Server 2 misses 10 MiB of writes, so that catching up takes longer than a probe.
    fs::write(&value, vec![b'x'; 512 << 10]).unwrap();
    (0..20)
        .for_each(|_| servers.wait_for(0, &["set", "/a", "--file", value.to_str().unwrap()], ""));
    let clients = servers.clients;
    // The ZooKeeper command `hash` reports the local zxid, in hexadecimal before a colon, whether
    // or not the server is ready.
    let zxid =
        |n: usize| u64::from_str_radix(exchange(clients[n], "hash").split_once(':')?.0, 16).ok();
    let missed = wait::until_some("the last zxid", || zxid(0));

    let port = ports::port();
    servers.start(2, &lines, &["--http", &format!("127.0.0.1:{port}")]);
    let probe = || exchange(port, "GET /ready HTTP/1.1\r\nHost: a\r\n\r\n");
    wait::until("readiness", || probe().starts_with("HTTP/1.1 200"));
    assert!(wait::until_some("the zxid", || zxid(2)) >= missed);
}

/// The port accepts fewer connections than this test leaves idle, so it must close some for a
/// probe. A unit test checks that the probe does not wait for their timeout.
#[test]
fn idle_connections_give_way_to_a_probe() {
    let mut servers = Servers::new();
    let port = ports::port();
    servers.start(1, "", &["--http", &format!("127.0.0.1:{port}")]);
    wait::until("the port", || is_alive(port));
    let _idle: Vec<_> =
        (0..200).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
    assert!(is_alive(port));
}

/// IPv6, which some systems lack, is checked in `cli/tests/privileged.rs`.
#[test]
fn wildcards_serve_ipv4() {
    let mut servers = Servers::new();
    let port = ports::port();
    let lines = "clientPortAddress=0.0.0.0\nquorate.allowAnonymousClients=true";
    servers.start(1, lines, &["--http", &format!("*:{port}")]);
    servers.wait_for_voters(&[1]);
    wait::until("an answer", || is_alive(port));
}
