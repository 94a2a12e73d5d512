//! Four-letter words, as monitoring tools use them.
//!
//! Tools parse the responses, so the expected strings are in ZooKeeper's formats. A tree starts
//! with four znodes: the root, `/zookeeper`, and its `config` and `quota`.
#![expect(clippy::disallowed_methods, reason = "real threads are waited for in real time")]
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

use super::listener::{
    ask, connect, dial, driver, listener, listener as serve, member, receive, settle, stalled,
};
use crate::{
    ClusterId, Config,
    base::id::{NodeId, Secret},
    driver::{Driver, Host, Inbox, Log, MemoryNetwork},
    storage::wal::{MemoryFs, Wal, WalOptions},
    zookeeper::{record::*, *},
};

/// Sends `word` on a new connection, and returns the response.
pub(super) fn word(address: SocketAddr, word: &str) -> String {
    let mut socket = dial(address);
    socket.write_all(word.as_bytes()).expect("it is open");
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("it is closed behind the answer");
    text
}

/// Returns the value of `key` in a response to `mntr`.
fn value(text: &str, key: &str) -> String {
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("zk_{key}\t")));
    line.unwrap_or_else(|| panic!("no {key} in {text}")).to_owned()
}

fn all_words() -> ListenerOptions {
    ListenerOptions { words: Word::list("*").expect("known"), ..ListenerOptions::default() }
}

fn watched(path: &str) -> Request<'_> {
    Request::GetData(WatchedRequest { path, watch: true })
}

/// Returns a client and its session. It creates `/a` and the ephemeral `/a/eph`, and watches the
/// data, the children and the subtree of `/a`. With the handshake, that makes six packets.
fn busy_client(at: SocketAddr) -> (TcpStream, i64) {
    let mut socket = dial(at);
    let session = connect(&mut socket);
    let mut packet = Vec::new();
    let acl = || vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    for (path, flags) in [("/a", 0), ("/a/eph", 1)] {
        let create = CreateRequest { path, data: Some(b"12345"), acl: acl(), flags };
        ask(&mut socket, &Request::Create(OpCode::Create, create), &mut packet);
    }
    ask(&mut socket, &watched("/a"), &mut packet);
    let children = Request::GetChildren(WatchedRequest { path: "/a", watch: true });
    ask(&mut socket, &children, &mut packet);
    let recursive = Request::AddWatch(WatchRequest { path: "/a", kind: 1 });
    ask(&mut socket, &recursive, &mut packet);
    (socket, session)
}

#[test]
fn words_tell_of_the_server_its_sessions_and_their_watches() {
    let driver = driver();
    let data_dir = Some("/var/data".into());
    let listener = listener(&driver, ListenerOptions { data_dir, ..all_words() });
    settle(&driver);
    let at = listener.local_addr();
    let (socket, session) = busy_client(at);
    let peer = socket.local_addr().expect("it is open");
    // `isro` asks whether the server is read-only, `gtmk` for its trace mask, and `dirs` for its
    // use of the disk. The words `wch*` list the data watches: in sum, by connection and by path.
    for (asked, expected) in [
        ("ruok", "imok".to_owned()),
        ("isro", "rw".to_owned()),
        ("gtmk", "0".to_owned()),
        ("wchs", "1 connections watching 1 paths\nTotal watches:1\n".to_owned()),
        ("wchc", format!("{session:#x}\n\t/a\n\n")),
        ("wchp", format!("/a\n\t{session:#x}\n\n")),
        ("dirs", "datadir_size: 0\nlogdir_size: 0\n".to_owned()),
        ("nope", String::new()),
    ] {
        assert_eq!(word(at, asked), expected, "{asked}");
    }
    let whole = word(at, "srvr");
    // The second connection is the one that asks.
    for line in ["Outstanding: 0", "Mode: standalone", "Node count: 6", "Connections: 2"] {
        assert!(whole.lines().any(|it| it == line), "{line} in {whole}");
    }
    assert!(whole.starts_with("Zookeeper version: 3.9.0") && whole.contains("\nZxid: 0x"));
    let clients = word(at, "stat");
    assert!(clients.contains(&format!("\nClients:\n /{peer}[1](queued=0,recved=6,sent=6)\n")));
    let connections = word(at, "cons");
    // `lop` is the last operation, and `lcxid` the last xid, which is 5 for all requests of `ask`.
    // `to` is the session's timeout in milliseconds: `connect` asks for more than the maximum of 40
    // s.
    let begin = format!(" /{peer}[1](queued=0,recved=6,sent=6,sid={session:#x},lop=ADDW,est=");
    assert!(connections.starts_with(&begin), "{connections}");
    assert!(connections.contains(",to=40000,lcxid=0x5,lzxid=0x") && connections.ends_with("\n\n"));
    let dump = word(at, "dump");
    assert!(dump.starts_with("SessionTracker dump:\nSession Sets (1)/(1):\n1 expire at "));
    let owned = format!("Sessions with Ephemerals (1):\n{session:#x}:\n\t/a/eph\n");
    assert!(dump.contains(&format!("\t{session:#x}\nephemeral nodes dump:\n{owned}")), "{dump}");
    let conf = word(at, "conf");
    let ours = ["dataDir=/var/data", "tickTime=2000", "maxSessionTimeout=40000", "serverId=1"];
    assert!(ours.iter().all(|line| conf.lines().any(|it| it == *line)), "{conf}");
    assert!(conf.starts_with(&format!("clientPort={}\n", at.port())));
    assert!(word(at, "envi").contains("\nhost.name="));
}

#[test]
fn what_monitors_read_is_in_zookeepers_names_and_units() {
    let driver = driver();
    let listener = listener(&driver, ListenerOptions::default());
    settle(&driver);
    let at = listener.local_addr();
    let _client = busy_client(at);
    let status = driver.client().status().wait().expect("it runs");
    let hash = format!("{:x}: {}\n", status.zxid.as_u64(), status.digest as i64);
    assert_eq!(word(at, "hash"), hash);
    let text = word(at, "mntr");
    // ZooKeeper counts the bytes of paths and data. These are the first four znodes, and the 1 is
    // the root's path.
    let bytes = "/zookeeper/config".len() + "/zookeeper/quota".len() + "/zookeeper".len() + 1;
    for (key, expected) in [
        ("server_state", "standalone".to_owned()),
        ("znode_count", "6".to_owned()),
        ("ephemerals_count", "1".to_owned()),
        // ZooKeeper counts a connection and path once for data watches, and once for child watches.
        // The recursive watch is in both tables, and adds nothing.
        ("watch_count", "2".to_owned()),
        ("global_sessions", "1".to_owned()),
        // The paths `/a` and `/a/eph`, and five bytes of data in each.
        ("approximate_data_size", (bytes + 2 + 6 + 10).to_string()),
        // The opening of the session, and the two creates.
        ("cnt_updatelatency", "3".to_owned()),
    ] {
        assert_eq!(value(&text, key), expected, "{key}");
    }
    // Windows has neither a count of descriptors nor a limit.
    if cfg!(windows) {
        return assert!(!text.contains("file_descriptor_count"), "{text}");
    }
    let open: u64 = value(&text, "open_file_descriptor_count").parse().expect("a number");
    let max: u64 = value(&text, "max_file_descriptor_count").parse().expect("a number");
    assert!(0 < open && open <= max);
}

#[test]
fn a_monitor_gets_the_values_of_mntr_and_is_not_ready_before_the_system_znodes() {
    let (_host, waiting) = stalled(ListenerOptions::default());
    assert_eq!(waiting.monitor().check_ready(), Err("/zookeeper/config is being created"));

    let driver = driver();
    let listener = listener(&driver, ListenerOptions::default());
    settle(&driver);
    let text = listener.monitor().values(testkit::wait::DEADLINE).expect("it is answered");
    assert_eq!(value(&text, "znode_count"), "4");
}

#[test]
fn by_default_no_word_shows_a_path() {
    let driver = driver();
    let listener = listener(&driver, ListenerOptions::default());
    settle(&driver);
    let _client = busy_client(listener.local_addr());
    for asked in Word::ALL {
        let text = word(listener.local_addr(), asked.letters());
        assert!(!text.lines().any(|line| ["/a", "/a/eph"].contains(&line.trim())), "{text}");
    }
}

#[test]
fn words_that_are_not_allowed_are_refused() {
    let driver = driver();
    let words = Word::list("srvr, isro").expect("known");
    let listener = listener(&driver, ListenerOptions { words, ..ListenerOptions::default() });
    settle(&driver);
    for asked in ["ruok", "wchc"] {
        let refused = word(listener.local_addr(), asked);
        let why = "is not executed because it is not in the whitelist.";
        assert_eq!(refused, format!("{asked} {why}\n"));
    }
    assert_eq!(word(listener.local_addr(), "isro"), "rw");
}

#[test]
fn what_is_counted_is_set_back_where_it_is_asked_for() {
    let driver = driver();
    let listener = listener(&driver, ListenerOptions::default());
    settle(&driver);
    let at = listener.local_addr();
    let mut socket = dial(at);
    connect(&mut socket);
    let mut packet = Vec::new();
    ask(&mut socket, &watched("/zookeeper"), &mut packet);
    let count = |key| value(&word(at, "mntr"), key).parse::<u64>().expect("a number");
    assert!(count("packets_received") > 2 && count("cnt_readlatency") == 1);
    assert_eq!(word(at, "srst"), "Server stats reset.\n");
    // The one packet since the reset is the `mntr` that asks.
    assert_eq!((count("packets_received"), count("cnt_readlatency")), (1, 0));
    assert!(word(at, "cons").contains("(queued=0,recved=2,sent=2,sid="), "that is not set back");
    assert_eq!(word(at, "crst"), "Connection stats reset.\n");
    let connections = word(at, "cons");
    let zeros = ",lzxid=0xffffffffffffffff,lresp=0,llat=0,minlat=0,avglat=0,maxlat=0)\n";
    assert!(connections.contains("(queued=0,recved=0,sent=0,sid="), "{connections}");
    assert!(connections.contains(",lop=NA,est=") && connections.contains(zeros));
    assert!(!connections.contains("lcxid"), "{connections}");
}

#[test]
fn without_a_leader_only_those_are_answered_that_ask_nobody() {
    let id = |n| NodeId::new(n).expect("not 0");
    // The second founder never starts, so there is no leader.
    let config = Config::founding(ClusterId::named("zk"), id(1), [id(1), id(2)]).build();
    let driver = member(&MemoryNetwork::new(), config.expect("valid"));
    let listener = listener(&driver, all_words());
    let at = listener.local_addr();
    assert_eq!((word(at, "ruok"), word(at, "isro")), ("imok".into(), "null".into()));
    for asked in ["srvr", "stat", "mntr", "cons", "dump", "conf", "wchs", "crst", "hash", "dirs"] {
        let not = "This ZooKeeper instance is not currently serving requests\n";
        assert!(word(at, asked).starts_with(not), "{asked}");
    }
}

#[test]
fn with_a_full_disk_the_probes_fail_and_monitoring_continues() {
    let id = NodeId::new(1).expect("not 0");
    let cluster = ClusterId::named("zk");
    let config = Config::founding(cluster, id, [id]).found_at_once(true).build().expect("valid");
    let disk = MemoryFs::new();
    let opened =
        Wal::open_on(Arc::new(disk.clone()), "/data".as_ref(), cluster, id, WalOptions::default());
    let (wal, restored) = opened.expect("an empty disk");
    let inbox = Inbox::new();
    let network = MemoryNetwork::new().connect(id, inbox.clone());
    let host = Host::builder(config)
        .transport(network, inbox)
        .open(Log::Wal(Box::new(wal)).with(restored));
    let driver = Driver::spawn(host.expect("it opens")).expect("there are threads");
    let listener = listener(&driver, ListenerOptions::default());
    let at = listener.local_addr();
    testkit::wait::until("it is ready", || word(at, "isro") == "rw");

    disk.set_capacity(0);
    testkit::wait::until("the reason", || {
        word(at, "srvr").contains("Waits: the disk is nearly full")
    });
    assert_eq!(word(at, "isro"), "null");
    assert_eq!(value(&word(at, "mntr"), "server_state"), "standalone");
}

#[test]
fn a_word_is_answered_however_it_is_sent_and_many_at_once() {
    let driver = driver();
    let listener = listener(&driver, ListenerOptions::default());
    settle(&driver);
    let at = listener.local_addr();
    let asked: Vec<_> = (0..200)
        .map(|n| {
            let mut socket = dial(at);
            socket.write_all(if n % 2 == 0 { b"srvr" } else { b"mntr" }).expect("it is open");
            // A client in a shell pipeline closes its side at once, or sends more than the word.
            match n % 3 {
                0 => socket.shutdown(Shutdown::Write).expect("it is open"),
                1 => socket.write_all(&[b'\n'; 3000]).expect("it is open"),
                _ => {}
            }
            socket
        })
        .collect();
    for mut socket in asked {
        let mut text = String::new();
        socket.read_to_string(&mut text).expect("it ends, and is not broken off");
        assert!(text.contains("standalone"), "{text}");
    }
    let mut slow = dial(at);
    for letter in b"ruok" {
        slow.write_all(&[*letter]).expect("it is open");
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut text = String::new();
    slow.read_to_string(&mut text).expect("it is closed behind the answer");
    assert_eq!(text, "imok");
}

#[test]
fn the_config_follows_the_members_and_tells_who_watches() {
    let id = |n| NodeId::new(n).expect("not 0");
    let switchboard = MemoryNetwork::new();
    let cluster = ClusterId::named("zk");
    let first = member(
        &switchboard,
        Config::founding(cluster, id(1), [id(1)]).found_at_once(true).build().expect("valid"),
    );
    let mut options = all_words();
    options.servers.insert(id(1), ServerAddress::new("a:2888").client("a:2181"));
    let listener = listener(&first, options.clone());
    settle(&first);
    let mut socket = dial(listener.local_addr());
    connect(&mut socket);
    let mut packet = Vec::new();
    // Waits until the configuration lists exactly the servers in `what`, and returns its version.
    let until = |socket: &mut _, packet: &mut _, what: &str| {
        testkit::wait::until_ok("the configuration", || {
            let config =
                Request::GetData(WatchedRequest { path: "/zookeeper/config", watch: false });
            let Response::Node(node) = ask(socket, &config, packet) else { panic!("a node") };
            let text = String::from_utf8_lossy(node.data.unwrap_or_default()).into_owned();
            match text.split_once("version=") {
                Some((lines, version)) if lines == what => {
                    Ok(u64::from_str_radix(version, 16).expect("hexadecimal"))
                }
                parts => {
                    assert!(parts.is_some() || text.is_empty(), "{text}");
                    Err(text)
                }
            }
        })
    };
    let alone = "server.1=a:2888:0:participant;a:2181\n";
    let before = until(&mut socket, &mut packet, alone);
    let mut watcher = dial(listener.local_addr());
    connect(&mut watcher);
    ask(&mut watcher, &watched("/zookeeper/config"), &mut packet);
    // Only the second member's own listener knows its address, and has to publish it.
    let second = member(&switchboard, Config::joining(cluster, id(2)).build().expect("valid"));
    first.client().add_learner(id(2)).wait().expect("it leads");
    options.servers = [(id(2), ServerAddress::new("[::1]:2889"))].into();
    let other = serve(&second, options);
    let both = format!("{alone}server.2=[::1]:2889:0:observer\n");
    let after = until(&mut socket, &mut packet, &both);
    assert!(after > before);
    let event = receive(&mut watcher);
    let (header, Response::Event(event)) = Response::decode(None, &event).expect("valid") else {
        panic!("an event");
    };
    assert_eq!((header.xid, event.path), (-1, "/zookeeper/config"));
    // The listeners check the membership every second. After this pause, the next update cannot be
    // a late effect of the earlier change.
    std::thread::sleep(Duration::from_millis(2_500));
    testkit::wait::until_ok("the promotion", || first.client().promote(id(2)).wait());
    let both = both.replace("observer", "participant");
    until(&mut socket, &mut packet, &both);
    let conf = word(listener.local_addr(), "conf");
    let ports = "electionPort=0\nquorumPort=2888\npeerType=0\nmembership: \nserver.1=a:2888:0:";
    assert!(conf.contains(ports), "{conf}");
    assert_eq!(value(&word(listener.local_addr(), "mntr"), "learners"), "1");
    assert!(word(other.local_addr(), "srvr").contains("\nMode: follower\n"));
    // The two sessions are those of `socket` and `watcher`.
    assert!(word(other.local_addr(), "dump").contains("\nGlobal Sessions(2):\n0x"));
}

/// Returns a connection without a member, which has received the bytes `sent`.
fn opened(options: ConnectionOptions, sent: &[u8]) -> Connection {
    let (peer, secret) = ([127, 0, 0, 1].into(), Secret::from_bytes([1; 16]));
    // The connection's id, 2, and the secret for the password of a session are arbitrary.
    let mut connection = Connection::new(Arc::new(options), (2, peer), secret, Duration::ZERO);
    connection.receive(sent, &mut Watches::default(), Duration::ZERO);
    connection
}

/// A length is a signed number, so one with the highest bit is invalid whatever the limit.
#[test]
fn a_negative_length_ends_a_connection_without_a_bound_for_packets() {
    let packet_bytes_max = usize::MAX;
    let options = ConnectionOptions { packet_bytes_max, ..ConnectionOptions::default() };
    assert!(opened(options.clone(), &[0xff; 4]).is_over());
    assert!(!opened(options, &[0x7f, 0xff, 0xff, 0xff]).is_over(), "it may come");
}

#[test]
fn who_takes_a_long_answer_slowly_gets_all_of_it() {
    let mut connection = opened(ConnectionOptions::default(), b"cons");
    assert_eq!(connection.take_word(), Some(*b"cons"));
    // The timeout is 4 s, but does not run while the member prepares the response.
    connection.tick(Duration::from_secs(5));
    connection.answer_word(vec![b'x'; 30].into());
    let traffic = connection.take_traffic();
    assert_eq!((traffic.received, traffic.sent), (1, 1));
    for second in 6..12 {
        connection.tick(Duration::from_secs(second));
        assert!(!connection.is_over(), "after {second} s");
        connection.sent(1, &mut Watches::default(), Duration::from_secs(second));
    }
    // The client last read at 11 s.
    connection.tick(Duration::from_secs(15));
    assert!(!connection.is_over());
    connection.tick(Duration::from_secs(16));
    assert!(connection.is_over(), "it takes nothing");
}
