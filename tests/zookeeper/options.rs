//! The effects of the options of `quorate serve`, as a ZooKeeper client sees them.
//!
//! Each `Server` is a process on loopback. The digest that the tests pass is that of the superuser
//! `super` with the password `test`. A quota is set as in ZooKeeper, by creating `zookeeper_limits`
//! below `/zookeeper/quota`.
#![expect(clippy::disallowed_types, reason = "the clients of a server have sockets")]

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream, ToSocketAddrs as _},
    process::{Child, Command, Stdio},
    time::Duration,
};

use quorate::internal::zookeeper::{ConnectRequest, ConnectResponse};
use tempfile::TempDir;
use testkit::{example, ports, wait::DEADLINE};
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions, EnsembleUpdate};

/// ZooKeeper does not limit the size of a subtree that gets a quota, so the server must not either.
#[test]
fn a_subtree_of_many_nodes_gets_a_quota() {
    let server = Server::start(&["--id", "1"]);
    run(async {
        let client = server.connect().await;
        client.create("/wide", b"", &OPEN).await.expect("made");
        // These 11,000 znodes exceed the library's default `subtree_nodes_max` of 10,000.
        for thousand in 0..11 {
            let mut writer = client.new_multi_writer();
            for number in 0..1_000 {
                let path = format!("/wide/{thousand}-{number}");
                writer.add_create(&path, b"", &OPEN).expect("valid");
            }
            writer.commit().await.expect("made");
        }
        let quota = "/zookeeper/quota/wide";
        client.create(quota, b"", &OPEN).await.expect("made");
        // The subtree has exactly this many znodes, counting `/wide`.
        let bounds = b"count=-1,bytes=-1;countHardLimit=11001";
        let set = client.create(&format!("{quota}/zookeeper_limits"), bounds, &OPEN).await;
        set.expect("it is counted");
        client.create("/wide/more", b"", &OPEN).await.expect_err("it is full");
    });
}

#[test]
fn only_the_length_of_a_packet_bounds_what_is_in_it() {
    let server = Server::start(&["--id", "1", "--jute-maxbuffer", "4M"]);
    run(async {
        let client = server.connect().await;
        // This value exceeds the default limit of about 1 MB, and fits into a packet of 4 MB.
        let data = vec![7; 3_000_000];
        client.create("/large", &data, &OPEN).await.expect("it has room");
        let mut writer = client.new_multi_writer();
        for number in 0..15_000 {
            writer.add_create(&format!("/n{number}"), b"", &OPEN).expect("valid");
        }
        writer.commit().await.expect("made");
    });
}

#[test]
fn hard_quotas_only_warn_if_the_cluster_was_founded_so() {
    let server = Server::start(&["--id", "1", "--enforce-quota", "no"]);
    run(async {
        let client = server.connect().await;
        for path in ["/q", "/zookeeper/quota/q"] {
            client.create(path, b"", &OPEN).await.expect("made");
        }
        // -1 turns the soft limits off. `/q` itself already reaches the hard limit.
        let bounds = b"count=-1,bytes=-1;countHardLimit=1";
        let limits = "/zookeeper/quota/q/zookeeper_limits";
        client.create(limits, bounds, &OPEN).await.expect("made");
        client.create("/q/more", b"", &OPEN).await.expect("it only warns");
    });
}

/// Session timeouts range from 2 to 20 of ZooKeeper's ticks (`--tick-ms`), but the cluster grants
/// no less than a second. The command `conf` must report the range that applies.
#[test]
fn short_ticks_make_short_sessions() {
    let server = Server::start(&["--id", "1", "--tick-ms", "100"]);
    for (asked_ms, granted_ms) in [(100, 1_000), (1_500, 1_500), (30_000, 2_000)] {
        assert_eq!(granted(&server.address, asked_ms), granted_ms);
    }
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    socket.write_all(b"conf").expect("it is open");
    let mut conf = String::new();
    socket.read_to_string(&mut conf).expect("it is closed behind the answer");
    for line in ["minSessionTimeout=1000", "maxSessionTimeout=2000"] {
        assert!(conf.lines().any(|it| it == line), "{line} in {conf}");
    }
}

#[test]
fn a_server_alone_that_says_where_it_is_gets_others() {
    let [first, second, unused] = ports::addresses();
    let digest = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
    // With this option, the first server founds a cluster without listening for an existing one.
    let at_once = ["--found-at-once", "yes"];
    let alone = ["--id", "1", "--peer", &first, "--super-digest", digest];
    let alone = Server::start(&[&alone[..], &at_once].concat());
    let others = format!("1={first}");
    let joining = Server::start(&["--id", "2", "--peer", &second, "--join", &others]);
    run(async {
        let client = alone.connect().await;
        client.auth("digest", b"super:test").await.expect("super");
        client.create("/before", b"", &OPEN).await.expect("made");
        // A line of the configuration is
        // `server.ID=HOST:PEER_PORT:ELECTION_PORT:ROLE;CLIENT_ADDRESS`. The server enters its own
        // line soon after its start, with 0 as the election port.
        let own = format!("server.1={first}:0:participant\n");
        while !client.get_config().await.expect("it is there").0.starts_with(own.as_bytes()) {
            sleep(PAUSE).await;
        }
        let (_, election) = unused.rsplit_once(':').expect("a port");
        let line = format!("server.2={second}:{election}:participant;{}", joining.address);
        let (joinings, leavings) = (Some(&*line).into_iter(), None.into_iter());
        let update = EnsembleUpdate::Incremental { joinings, leavings };
        let (config, _) = client.update_ensemble(update, None).await.expect("it joins");
        let config = String::from_utf8(config).expect("text");
        assert!(config.starts_with(&own) && config.contains(&line), "{config}");
        let other = joining.connect().await;
        assert!(other.check_stat("/before").await.expect("it serves").is_some());
    });
}

#[test]
fn reconfig_can_be_disabled() {
    let digest = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
    let server = Server::start(&["--id", "1", "--super-digest", digest, "--reconfig", "no"]);
    run(async {
        let client = server.connect().await;
        client.auth("digest", b"super:test").await.expect("super");
        let (joinings, leavings) = (None.into_iter(), Some("2").into_iter());
        let update = EnsembleUpdate::Incremental { joinings, leavings };
        let refused = client.update_ensemble(update, None).await;
        assert_eq!(refused.unwrap_err(), zookeeper_client::Error::ReconfigDisabled);
    });
}

/// A name may stand for several addresses, and clients try any of them.
#[test]
fn a_server_serves_on_all_addresses_of_its_name() {
    let server = Server::start(&["--id", "1", "--client", "localhost:0"]);
    let (_, port) = server.address.rsplit_once(':').expect("a port");
    let found: Vec<_> = format!("localhost:{port}").to_socket_addrs().expect("known").collect();
    assert!(found.iter().any(|it| it.to_string() == server.address));
    for address in found {
        // An address may be in `/etc/hosts` and not on this machine.
        if TcpListener::bind((address.ip(), 0)).is_ok() {
            assert_eq!(granted(&address.to_string(), 5_000), 5_000, "{address}");
        }
    }
}

/// Once `reconfig` has announced the founder's new address, the other servers connect to that.
#[test]
fn a_founder_that_has_moved_takes_part_again() {
    let [first, second, third] = ports::addresses();
    let peers = format!("1={first},2={second},3={third}");
    let start = |(id, peer): (usize, &String)| {
        Server::founder(id, peer, &peers, tempfile::tempdir().expect("a folder"))
    };
    let mut servers: Vec<_> = (1..).zip([&first, &second, &third]).map(start).collect();
    run(async {
        let client = servers[0].connect().await;
        client.auth("digest", b"super:test").await.expect("super");
        client.create("/before", b"", &OPEN).await.expect("made");
        let [moved] = ports::addresses();
        let data = servers.remove(2).stop();
        let peers = peers.replace(&third, &moved);
        servers.push(Server::founder(3, &moved, &peers, data));
        // The line of a server needs an election port, for which the old port is as good as any.
        let (_, port) = third.rsplit_once(':').expect("a port");
        let line = format!("server.3={moved}:{port}:participant;{}", servers[2].address);
        let (joinings, leavings) = (Some(&*line).into_iter(), None.into_iter());
        let update = EnsembleUpdate::Incremental { joinings, leavings };
        client.update_ensemble(update, None).await.expect("it is told");
        let there = servers[2].connect().await;
        assert!(there.check_stat("/before").await.expect("it serves").is_some());
        // Without server 2, a write needs the vote of the server that has moved.
        drop(servers.remove(1));
        there.create("/after", b"", &OPEN).await.expect("made");
    });
}

/// The addresses on the command lines must override the older ones that the cluster has stored.
#[test]
fn founders_that_have_all_moved_find_each_other() {
    let start = |data: [TempDir; 3]| {
        let places = ports::addresses::<3>();
        let peers = format!("1={},2={},3={}", places[0], places[1], places[2]);
        let places = places.iter().zip(1..).zip(data);
        let start =
            |((place, id), data): ((&String, _), _)| Server::founder(id, place, &peers, data);
        places.map(start).collect::<Vec<_>>()
    };
    let before = start([(); 3].map(|()| tempfile::tempdir().expect("a folder")));
    run(async {
        let client = before[0].connect().await;
        client.create("/before", b"", &OPEN).await.expect("made");
        // Waits until the cluster has stored the addresses.
        while !client.get_config().await.expect("it is there").0.starts_with(b"server.1=") {
            sleep(PAUSE).await;
        }
    });
    let data: Vec<_> = before.into_iter().map(Server::stop).collect();
    let after = start(data.try_into().expect("three"));
    run(async {
        let client = after[2].connect().await;
        assert!(client.check_stat("/before").await.expect("it serves").is_some());
    });
}

/// A running server. Dropping it kills it.
struct Server {
    child: Child,
    address: String,
    data: Option<TempDir>,
}

impl Server {
    /// Starts a server with a free port for clients, and a new data directory.
    fn start(arguments: &[&str]) -> Self {
        Self::start_with(arguments, tempfile::tempdir().expect("a folder"))
    }

    /// Starts one of the founders in `peers`, with `peer` as its own member address.
    fn founder(id: usize, peer: &str, peers: &str, data: TempDir) -> Self {
        let digest = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
        let id = id.to_string();
        let rest = ["--peer", peer, "--peers", peers];
        Self::start_with(&[&["--id", &id, "--super-digest", digest][..], &rest].concat(), data)
    }

    fn start_with(arguments: &[&str], data: TempDir) -> Self {
        let mut child = Command::new(example::command_line())
            .arg("serve")
            .args(["--client", "127.0.0.1:0", "--found-at-once", "yes"])
            .args(arguments)
            .arg("--data")
            .arg(data.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("piped");
        BufReader::new(stdout).read_line(&mut line).expect("it says where it serves");
        let address = line.trim().strip_prefix("serving on ").expect("an address").to_owned();
        Self { child, address, data: Some(data) }
    }

    /// Kills the server, and returns its data directory.
    fn stop(mut self) -> TempDir {
        self.data.take().expect("it is taken once")
    }

    /// Connects a client, and waits until the server has created `/zookeeper/config`.
    async fn connect(&self) -> Client {
        let connector = Client::connector().with_session_timeout(DEADLINE);
        let client = connector.connect(&self.address).await.expect("it serves");
        while client.check_stat("/zookeeper/config").await.expect("it serves").is_none() {
            sleep(PAUSE).await;
        }
        client
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Asks for a session of `timeout` milliseconds, and returns the timeout that is granted.
fn granted(address: &str, timeout: i32) -> i32 {
    let (mut packet, password) = (vec![0; 4], Some(&[0; 16][..]));
    let (protocol_version, last_zxid_seen, session, read_only) = (0, 0, 0, None);
    ConnectRequest { protocol_version, last_zxid_seen, timeout, session, password, read_only }
        .encode(&mut packet);
    // The first four bytes are the packet's length, which fits into the last of them.
    packet[3] = packet.len() as u8 - 4;
    let mut socket = TcpStream::connect(address).expect("it listens");
    socket.write_all(&packet).expect("it is open");
    // The response has its length, the version (4 bytes), the timeout (4), the session (8) and the
    // password (4 + 16).
    let mut answer = [0; 4 + 36];
    socket.read_exact(&mut answer).expect("it is answered");
    ConnectResponse::decode(&answer[4..]).expect("valid").timeout
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build();
    let ended = runtime.expect("threads").block_on(async { timeout(DEADLINE, test).await });
    ended.expect("it takes no longer");
}

const OPEN: CreateOptions<'_> = CreateMode::Persistent.with_acls(Acls::anyone_all());

const PAUSE: Duration = Duration::from_millis(20);
