//! Transport setup: options, member lists, and mismatches with the host.

use super::*;
use crate::{
    base::{
        config::Config,
        id::{Boot, StoreId},
    },
    core::node::Restored,
    driver::{Differs, Host, HostError, Log},
};

#[test]
fn refuses_an_invalid_configuration() {
    // `silence_max` must be at least twice `probe_interval`.
    let options = TcpOptions { silence_max: Duration::from_millis(10), ..patient() };
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    let refused = TcpTransport::bind_with(node(1), cluster(), listen, inbox(1).0, options);
    assert!(
        matches!(refused, Err(TcpError::OutOfRange { setting, .. }) if setting.contains("silence"))
    );
    let a = member(1, TcpOptions { peers_max: 1, ..patient() });
    let taken = a.transport.local_addr();
    let refused = TcpTransport::bind(node(2), cluster(), taken, inbox(1).0);
    assert!(matches!(refused, Err(TcpError::Listen { .. })));
    for address in ["", "localhost", "localhost:", ":80", "localhost:99999"] {
        let refused = a.transport.connect(node(2), address);
        assert!(matches!(refused, Err(TcpError::Address { .. })), "{address}");
    }
    assert!(matches!(a.transport.connect(node(1), taken), Err(TcpError::Itself { .. })));
    a.transport.connect(node(2), taken).expect("there is room");
    let refused = a.transport.connect(node(3), taken);
    assert!(matches!(refused, Err(TcpError::TooManyPeers { max: 1 })));
}

#[test]
fn reads_a_list_of_members() {
    let peers = parse_peers("2=[::1]:80, 1=localhost:7000").expect("well formed");
    let expected = [(node(1), "localhost:7000".into()), (node(2), "[::1]:80".into())];
    assert_eq!(peers, expected.into());
    let expected = [(node(1), "a:1".into()), (node(2), "b:2".into())].into();
    for typed in [
        "1=a:1, 2=b:2",
        "1=a:1,2=b:2,",
        "1=a:1;2=b:2",
        " 1 = a:1 , 2 = b:2 ",
        "1=a:1 2=b:2",
        "1=a:1\r\n2=b:2\r\n",
        "1=a:1,,2=b:2",
    ] {
        assert_eq!(parse_peers(typed).expect("it is plain"), expected, "{typed:?}");
    }
    // Each of these has at most one entry, so the error quotes the whole text.
    for wrong in [
        "",
        "1",
        "1=",
        "0=a:1",
        "x=a:1",
        "1=a",
        "1=:1",
        "-1=a:1",
        "1=a:x",
        "1=a:1:2",
        "1=http://a:1",
        "server.1=a:1",
        "1=2001:db8::1",
        "\"1=a:1\"",
        "1=a:70000",
    ] {
        let refused = parse_peers(wrong);
        assert!(matches!(refused, Err(TcpError::Peers { peers }) if peers == wrong), "{wrong}");
    }
    // A list, and the entry that its error quotes.
    for (list, wrong) in [
        ("1=a:1,1=b:1", "1=b:1"),
        ("1=a:1, 2=, 3=c:3", "2="),
        // This is ZooKeeper's form, with a second port and a client port.
        ("1=a:1:2;2181", "1=a:1:2"),
        ("1=a:1, b:2", "b:2"),
    ] {
        let refused = parse_peers(list);
        assert!(matches!(refused, Err(TcpError::Peers { peers }) if peers == wrong), "{list}");
    }
}

/// The transport and the host must have the same member id, cluster and inbox.
#[test]
fn a_transport_serves_the_host_that_it_was_made_for() {
    let cluster = cluster();
    // Returns what the host finds to differ in the transport, or `None` if it accepts it.
    let host = |transport: &dyn Fn(Inbox) -> TcpTransport, inbox: Inbox| {
        let config = Config::founding(cluster, node(1), [node(1)])
            .found_at_once(true)
            .build()
            .expect("in range");
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 1 });
        match Host::builder(config)
            .transport(transport(inbox.clone()), inbox)
            .open(Log::Memory.with(restored))
        {
            Ok(_) => None,
            Err(HostError::Transport(differs)) => Some(differs),
            Err(other) => panic!("{other}"),
        }
    };
    let bind = |n, cluster, inbox| {
        TcpTransport::bind(node(n), cluster, "127.0.0.1:0", inbox).expect("a free port")
    };
    let differs = host(&|inbox| bind(2, cluster, inbox), Inbox::new());
    assert_eq!(differs, Some(Differs::Member { made_for: node(2), id: node(1) }));
    let made_for = ClusterId::named("other");
    let differs = host(&|inbox| bind(1, made_for, inbox), Inbox::new());
    assert_eq!(differs, Some(Differs::Cluster { made_for, cluster }));
    let differs = host(&|_| bind(1, cluster, Inbox::new()), Inbox::new());
    assert_eq!(differs, Some(Differs::Inbox));
    assert_eq!(host(&|inbox| bind(1, cluster, inbox), Inbox::new()), None);
}
