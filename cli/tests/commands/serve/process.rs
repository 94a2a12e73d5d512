//! The server as a process: its file descriptors, its output and its signals.
//!
//! The server keeps a share of its limit of open files from its clients
//! (src/sys/net/descriptors.rs), so the tests lower that limit with `ulimit` and open more
//! connections than fit. `ruok`, `srvr` and `mntr` are ZooKeeper's four-letter words, which need no
//! session.

use std::{os::unix::net::UnixStream, process::Stdio};

use rustix::process::Signal;

use super::*;
use crate::processes::{Background, stalled_output};

/// Starts server 1 alone, after the shell command `limits`.
fn start_limited(servers: &Servers, limits: &str, http: u16) -> Background {
    let configured = servers.configure(1, &servers.lines(&[1]));
    let mut command = Command::new("sh");
    command.args(["-c", &format!(r#"{limits} && exec "$0" "$@""#)]);
    command.arg(configured.get_program()).args(configured.get_args()).stdin(Stdio::null());
    command.args(["serve", "--found-at-once=yes", &format!("--http=127.0.0.1:{http}")]);
    let server = Background::start(&mut command, servers.path("1.log"));
    servers.wait_for_voters(&[1]);
    server
}

fn connect(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(wait::DEADLINE)).unwrap();
    socket
}

/// Asks for `count` sessions, and returns the connections that got one.
fn open_sessions(port: u16, count: usize) -> Vec<TcpStream> {
    open_sessions_with(count, || connect(port))
}

fn open_sessions_with(count: usize, connect: impl Fn() -> TcpStream) -> Vec<TcpStream> {
    let timeout_ms = 40_000_u32.to_be_bytes();
    // A `ConnectRequest` of 44 bytes: the protocol version and last zxid, the timeout, no session
    // id, and a password of 16 zeros.
    let request = [&[0, 0, 0, 44][..], &[0; 12], &timeout_ms, &[0; 8], &[0, 0, 0, 16], &[0; 16]];
    let mut sockets = Vec::new();
    for _ in 0..count {
        let mut socket = connect();
        let _ = socket.write_all(&request.concat());
        sockets.push(socket);
    }
    sockets.retain_mut(|socket| socket.read_exact(&mut [0; 4]).is_ok());
    sockets
}

#[test]
fn clients_and_idle_connections_leave_descriptors_for_the_log_and_the_probes() {
    let servers = Servers::new();
    let http = ports::port();
    let _server = start_limited(&servers, "ulimit -n 128", http);
    servers.wait_for_log(1, "the limit of open files is 128");
    let client = servers.clients[1];
    // At least half of the 128 descriptors are kept from ZooKeeper sessions. The lower bound is
    // loose, because the server's own files and sockets use some of the other half.
    let sessions = open_sessions(client, 130);
    assert!((16..64).contains(&sessions.len()), "{} sessions", sessions.len());

    let idle: Vec<_> = (0..70).flat_map(|_| [connect(client), connect(http)]).collect();
    assert!(is_alive(http));
    assert_eq!(exchange(client, "ruok"), "imok");
    drop(idle);
    // Of the 130 + 70 connections to the client port, all that were not admitted count as rejected.
    // A connection is admitted if the number of its descriptor is below a ceiling. Besides the
    // sessions, that applies to an idle connection that reuses such a number.
    let admitted = sessions.len()..64;
    wait::until_ok("the count", || {
        let report = exchange(client, "mntr");
        let count = report.lines().find_map(|line| line.strip_prefix("zk_connection_rejected\t"));
        let rejected: usize = count.map_or(0, |count| count.parse().unwrap());
        if admitted.contains(&(130 + 70 - rejected)) { Ok(()) } else { Err(report) }
    });

    // An operator's commands still connect, and the log goes on to its next file.
    let value = servers.path("value");
    fs::write(&value, vec![b'x'; 1_000_000]).unwrap();
    let newest_segment = || {
        let names = fs::read_dir(servers.path("1/quorate")).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("wal-")).max().unwrap()
    };
    let first = newest_segment();
    wait::until("the next segment", || {
        servers.wait_for(1, &["set", "/a", "--file", value.to_str().unwrap()], "");
        newest_segment() != first
    });

    // Remote clients get only what the ZooKeeper clients have left of the same budget.
    let connect = || quorate::client::Client::connect([&servers.peers[1]]).start().unwrap();
    let remote: Vec<_> = (0..20).map(|_| connect()).collect();
    let _requests: Vec<_> = remote.iter().map(|client| client.status()).collect();
    servers.wait_for_log(1, "the connection limit is reached");
    drop((sessions, remote));
    wait::until("a free descriptor", || open_sessions(client, 1).len() == 1);
}

#[test]
fn a_server_at_a_connection_limit_answers_words_and_reports_the_refused_clients() {
    // The first key limits all connections, and the second those of one address.
    for key in ["maxCnxns", "maxClientCnxns"] {
        let mut servers = Servers::new();
        let http = ports::port();
        let lines = format!("{}{key}=3", servers.lines(&[1]));
        servers.start(1, &lines, &[&format!("--http=127.0.0.1:{http}")]);
        servers.wait_for(1, &["set", "/a", "1"], "");
        let client = servers.clients[1];
        let sessions = open_sessions(client, 8);
        assert_eq!(sessions.len(), 3);
        assert_eq!(exchange(client, "ruok"), "imok");
        // Five of the eight clients were refused.
        wait::until("the metric", || {
            let metrics = exchange(http, "GET /metrics HTTP/1.1\r\n\r\n");
            metrics.lines().any(|line| line.contains("zookeeper_full") && line.ends_with(" 5"))
        });
        servers.wait_for_log(1, &format!("({key})"));
        assert_eq!(servers.log(1).matches("refusing ZooKeeper clients").count(), 1);

        // Connections beyond the limit do not count towards it.
        let _idle = [connect(client), connect(client), connect(client)];
        assert_eq!(exchange(client, "ruok"), "imok");
        drop(sessions);
        wait::until("a free place", || open_sessions(client, 1).len() == 1);
    }
}

// macOS has only one loopback address.
#[cfg(not(target_vendor = "apple"))]
#[test]
fn a_host_that_leaks_connections_leaves_descriptors_for_other_hosts() {
    let servers = Servers::new();
    let _server = start_limited(&servers, "ulimit -n 512", ports::port());
    let port = servers.clients[1];
    let mut leaked = Vec::new();
    while let Some(session) = open_sessions(port, 1).pop() {
        leaked.push(session);
    }
    // One address may take most of the 512 descriptors, but the end of the clients' share is kept
    // for other addresses.
    assert!(leaked.len() > 256, "{} sessions", leaked.len());

    let other_host = || ports::connect_from([127, 0, 0, 2], ([127, 0, 0, 1], port).into());
    assert_eq!(open_sessions_with(5, other_host).len(), 5);
    servers.wait_for_log(1, "kept for other addresses");
}

#[test]
fn the_soft_limit_of_open_files_is_raised() {
    let servers = Servers::new();
    // The hard limit is 512. Under the soft limit of 64, 100 sessions would not fit.
    let _server = start_limited(&servers, "ulimit -n 512 && ulimit -S -n 64", ports::port());
    assert_eq!(open_sessions(servers.clients[1], 100).len(), 100);
}

#[test]
fn sighup_does_not_end_the_server() {
    let servers = Servers::new();
    let mut server = start_limited(&servers, "true", ports::port());
    server.signal(Signal::HUP);
    server.wait_for("ignoring SIGHUP");
    servers.wait_for(1, &["set", "/a", "1"], "");
    server.signal(Signal::TERM);
    assert!(server.wait().success());
}

/// On Linux, a read with a timeout fails with `EINTR` when its process continues after a pause.
#[test]
fn an_http_request_survives_a_pause_of_the_server() {
    let servers = Servers::new();
    let http = ports::port();
    let server = start_limited(&servers, "true", http);
    wait::until("the HTTP port", || is_alive(http));
    let mut socket = connect(http);
    socket.write_all(b"GET /alive HTTP/1.1\r\n").unwrap();
    // The first pause may come before the server has begun to wait for the rest of the request.
    for signal in [Signal::STOP, Signal::CONT].repeat(3) {
        std::thread::sleep(std::time::Duration::from_millis(20));
        server.signal(signal);
    }
    socket.write_all(b"\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response:?}");
}

#[test]
fn a_closed_or_stalled_log_affects_neither_the_service_nor_the_exit() {
    let (stalled, _reader) = stalled_output();
    let (closed, _) = UnixStream::pair().unwrap();
    for output in [stalled, closed.into()] {
        let mut servers = Servers::new();
        let http = ports::port();
        // The unknown key makes the server log a warning at its start.
        let mut command = servers.configure(1, &(servers.lines(&[1]) + "unknown=1"));
        command.args(["serve", "--found-at-once=yes", &format!("--http=127.0.0.1:{http}")]);
        command.stdout(output.try_clone().unwrap()).stderr(output.try_clone().unwrap());
        let child = command.spawn().unwrap();
        let pid = rustix::process::Pid::from_child(&child);
        servers.running.insert(1, child);
        wait::until("the server", || exchange(servers.clients[1], "srvr").contains("Mode"));
        assert!(is_alive(http));

        // A second server fails to bind, and must exit without delivering its message.
        servers.running.insert(2, command.spawn().unwrap());
        let mut exit = |n| {
            let child = servers.running.get_mut(&n).unwrap();
            wait::until_some("the exit", || child.try_wait().unwrap()).code()
        };
        assert_eq!(exit(2), Some(1));
        rustix::process::kill_process(pid, Signal::TERM).unwrap();
        assert_eq!(exit(1), Some(0));
    }
}

#[test]
fn text_from_the_configuration_cannot_forge_a_line_of_the_log() {
    let mut servers = Servers::new();
    // The parser of `zoo.cfg` turns these escapes into a terminal command and a line break.
    let log = servers.refused(1, "tickTime=\\u001b[31m\\nforged");
    assert!(log.contains("\\u{1b}[31m\\nforged"), "{log}");
    servers.start(1, "odd\\u009b\\nforged=1", &[]);
    servers.wait_for_log(1, "unknown key odd\\u{9b}\\nforged");
}

/// Only Linux has further loopback addresses by default.
#[cfg(target_os = "linux")]
#[test]
fn the_member_port_takes_unauthenticated_clients_only_at_the_client_address() {
    let mut servers = Servers::new();
    // The client ports are at 127.0.0.1, so the member port of server 2 is at another address.
    servers.peers[2] = format!("127.0.0.2:{}", ports::port());
    let lines = servers.lines(&[1, 2]);
    [1, 2].into_iter().for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for(1, &["set", "/a", "1"], "");
    servers.wait_for_log(2, "the member port refuses the other `quorate` commands except at");
    let refused = servers.run(2, &["set", "/a", "2"]);
    assert!(stderr(&refused).contains("only at other addresses"), "{refused:?}");

    let secret = servers.path("secret").display().to_string();
    fs::write(&secret, "0123456789abcdef").unwrap();
    // `--accept-unproven` admits server 1, which has no secret. It must not admit commands.
    servers.start(2, &lines, &["--secret-file", &secret, "--accept-unproven=yes"]);
    servers.wait_for(2, &["--secret-file", &secret, "get", "/a"], "1");
    assert!(!servers.run(2, &["get", "/a"]).status.success());

    // A member port on `localhost` is only for this machine, which reaches the client port too.
    servers.start(3, &(servers.lines(&[3]) + "clientPortAddress=127.0.0.2"), &[]);
    servers.wait_for(3, &["ls"], "zookeeper");
}
