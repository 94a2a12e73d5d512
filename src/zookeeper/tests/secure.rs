//! Tests of the TLS port, over real sockets.
//!
//! `Certificates::sample` takes the last year of a certificate's validity, so 2040 gives a valid
//! one and 2021 an expired one. A *record* is TLS's unit of encryption, and a *packet* is one
//! message of ZooKeeper's protocol.
#![expect(clippy::disallowed_types, reason = "the clients of a listener have sockets")]

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use rustls::{ClientConnection, StreamOwned};
use testkit::{certificates::Authority, log::LogCapture};

use super::listener::{
    ask, connect, dial, driver, ends_in_time, is_closed, listener, receive, resume_and_ping, send,
    settle, stalled,
};
use crate::{transport::tls::Certificates, zookeeper::*};

fn dial_secure(
    address: SocketAddr,
    certificates: &Certificates,
) -> StreamOwned<ClientConnection, TcpStream> {
    let name = "localhost".try_into().expect("a name");
    StreamOwned::new(certificates.connect(name).expect("sound"), dial(address))
}

/// Returns options with a TLS port beside the plaintext one.
fn options(certificates: Certificates) -> ListenerOptions {
    let address: SocketAddr = "127.0.0.1:0".parse().expect("an address");
    let secure = Some(SecurePort::new([address], certificates));
    ListenerOptions { secure, ..super::listener::patient() }
}

#[test]
fn options_with_other_certificates_are_not_equal() {
    let authority = Authority::new();
    let [ann, bob] =
        ["ann", "bob"].map(|name| Certificates::sample(&authority, &[name], name, 2040));
    assert_eq!(options(ann.clone()), options(ann.clone()));
    assert_ne!(options(ann), options(bob));
}

#[test]
fn a_port_beyond_loopback_must_require_certificates_by_default() {
    let driver = driver();
    let certificates = Certificates::sample(&Authority::new(), &["localhost"], "server", 2040);
    let open = [SocketAddr::from(([0, 0, 0, 0], 0))];
    let is_refused = |plain: &[SocketAddr], secure, allows_anonymous_clients| {
        let options = ListenerOptions {
            secure: Some(secure),
            allows_anonymous_clients,
            ..Default::default()
        };
        match Listener::spawn_on(driver.client(), plain, options) {
            Err(ListenerError::AnonymousClients { .. }) => true,
            other => other.map(|_| false).expect("a free port"),
        }
    };
    let required = SecurePort::new(open, certificates.clone());
    let optional = SecurePort { takes_anybody: true, ..required.clone() };
    let unified = SecurePort { shares_plain_ports: true, ..SecurePort::new([], certificates) };
    assert!(!is_refused(&[], required.clone(), false));
    for (plain, secure) in [(&open[..], required), (&[], optional), (&open, unified)] {
        assert!(is_refused(plain, secure.clone(), false), "{secure:?}");
        assert!(!is_refused(plain, secure, true));
    }
}

#[test]
#[allow(deprecated, reason = "only some releases of rustls deprecate this provider")]
fn a_custom_configuration_cannot_waive_the_required_certificate() {
    use rustls::{ClientConfig, RootCertStore, ServerConfig};
    use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

    let authority = Authority::new();
    let [certificate, key, root] = authority.write(&["localhost"], "server", 2040);
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(root).unwrap()).unwrap();
    let provider = || rustls::crypto::ring::default_provider().into();
    let server = ServerConfig::builder_with_provider(provider());
    let server = server.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let server = server.with_single_cert(chain, key).unwrap();
    let client = ClientConfig::builder_with_provider(provider());
    let client = client.with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    let certificates = Certificates::from_configs(client.into(), server.into());

    let driver = driver();
    let log = LogCapture::default();
    for (takes_anybody, expected) in [(true, "imok"), (false, "")] {
        let mut options = options(certificates.clone());
        let secure = options.secure.as_mut().unwrap();
        secure.takes_anybody = takes_anybody;
        secure.logger = log.logger();
        let listener = listener(&driver, options);
        let mut socket = dial_secure(listener.secure_addrs()[0], &certificates);
        socket.write_all(b"ruok").unwrap();
        let mut response = Vec::new();
        let _ = socket.read_to_end(&mut response);
        assert_eq!(response, expected.as_bytes());
    }
    testkit::wait::until("the warning", || log.text().contains("SecurePort::takes_anybody"));
}

#[test]
fn a_clients_certificate_is_who_it_is() {
    let (authority, driver) = (Authority::new(), driver());
    let listener = listener(
        &driver,
        options(Certificates::sample(&authority, &["localhost"], "server", 2040)),
    );
    settle(&driver);
    let address = listener.secure_addrs()[0];
    let mut ann = dial_secure(address, &Certificates::sample(&authority, &["ann"], "ann", 2040));
    assert_ne!(connect(&mut ann), 0);
    let mut packet = Vec::new();
    let Response::WhoAmI(who) = ask(&mut ann, &Request::WhoAmI, &mut packet) else { panic!() };
    let who = format!("{who:?}");
    assert!(who.contains("127.0.0.1") && who.contains("x509") && who.contains("CN=ann"), "{who}");
    // The data spans many records, which hold at most 16 KiB each.
    let data = vec![7; 900_000];
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "x509", id: "CN=ann" } }];
    let create = CreateRequest { path: "/anns", data: Some(&data), acl, flags: 0 };
    ask(&mut ann, &Request::Create(OpCode::Create, create), &mut packet);
    let get = Request::GetData(WatchedRequest { path: "/anns", watch: false });
    let Response::Node(node) = ask(&mut ann, &get, &mut packet) else { panic!("a node") };
    assert_eq!(node.data, Some(&data[..]), "large data comes whole");
    // Another client may not read the znode. -102 is ZooKeeper's code for `NoAuth`.
    let mut bob = dial_secure(address, &Certificates::sample(&authority, &["bob"], "bob", 2040));
    connect(&mut bob);
    let mut request = Vec::new();
    get.encode(5, &mut request);
    send(&mut bob, &request);
    let refused = receive(&mut bob);
    let (header, _) = Response::decode(Some(OpCode::GetData), &refused).expect("valid");
    assert_eq!(header.err, -102, "no rights");
    listener.stop();
    assert!(is_closed(&mut ann));
}

/// The client has abandoned its handshake by closing TLS, though not the socket. The member never
/// responds, so only that close can end the connection.
#[test]
fn a_resume_is_discarded_if_close_notify_arrives_with_it() {
    let authority = Authority::new();
    let server = Certificates::sample(&authority, &["localhost"], "server", 2040);
    let (_host, listener) = stalled(options(server.clone()));
    let StreamOwned { mut conn, mut sock } = dial_secure(listener.secure_addrs()[0], &server);
    conn.complete_io(&mut sock).expect("the certificates are trusted");
    conn.writer().write_all(&resume_and_ping(1)).expect("it is buffered");
    conn.send_close_notify();
    let mut sealed = Vec::new();
    conn.write_tls(&mut sealed).expect("it fits");
    assert!(!conn.wants_write());
    sock.write_all(&sealed).expect("it is open");
    assert!(ends_in_time(&mut sock));
}

#[test]
fn each_port_takes_its_own_and_no_bad_certificate() {
    let (authority, foreign, driver) = (Authority::new(), Authority::new(), driver());
    let server = Certificates::sample(&authority, &["localhost"], "server", 2040);
    let log = LogCapture::default();
    let mut options = options(server.clone());
    options.secure.as_mut().expect("it has a TLS port").logger = log.logger();
    let listener = listener(&driver, options);
    settle(&driver);
    let address = listener.secure_addrs()[0];
    let mut plain = dial(address);
    // This is the start of a plaintext handshake, on the TLS port. The limit of 20 bytes allows for
    // a TLS alert, but not for ZooKeeper's response. `sealed` then tries TLS on the plaintext port.
    plain.write_all(&[0, 0, 0, 45, 0, 0, 0, 0]).expect("it is open");
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer);
    assert!(answer.len() < 20, "an alert at most: {answer:?}");
    testkit::wait::until("a warning", || log.text().contains("the TLS handshake"));
    let mut sealed = dial_secure(listener.local_addr(), &server);
    assert!(sealed.write_all(&[0; 8]).and_then(|()| sealed.flush()).is_err());
    for wrong in [
        Certificates::sample(&authority, &["old"], "old", 2021),
        Certificates::sample(&foreign, &["ann"], "ann", 2040),
    ] {
        let mut socket = dial_secure(address, &wrong);
        let _ = socket.write_all(&[0; 8]);
        assert!(is_closed(&mut socket));
    }
    let mut good = dial_secure(address, &Certificates::sample(&authority, &["ann"], "ann", 2040));
    assert_ne!(connect(&mut good), 0);
}

/// The size of a socket's buffers is not known, so each client asks for a little more than the
/// last. For one of them, the last responses are in the TLS buffer when the session closes.
#[test]
fn responses_before_the_close_of_a_session_all_arrive() {
    let (authority, driver) = (Authority::new(), driver());
    let certificates = Certificates::sample(&authority, &["localhost"], "server", 2040);
    let listener = listener(&driver, options(certificates.clone()));
    settle(&driver);
    let (path, data) = ("/large".parse().unwrap(), vec![7; 200_000]);
    let created =
        driver.client().create(&path, data.clone(), crate::base::op::CreateMode::Persistent);
    created.wait().unwrap();
    let get = Request::GetData(WatchedRequest { path: "/large", watch: false });
    let start = |reads| {
        let mut socket = dial_secure(listener.secure_addrs()[0], &certificates);
        connect(&mut socket);
        for request in std::iter::repeat_n(&get, reads).chain([&Request::CloseSession]) {
            let mut packet = Vec::new();
            request.encode(5, &mut packet);
            send(&mut socket, &packet);
        }
        (reads, socket)
    };
    let clients: Vec<_> = (1..=25).map(start).collect();
    for (reads, mut socket) in clients {
        for _ in 0..reads {
            assert!(receive(&mut socket).len() > data.len());
        }
        let closed = receive(&mut socket);
        assert_eq!(Response::decode(Some(OpCode::CloseSession), &closed).unwrap().0.err, 0);
        assert!(is_closed(&mut socket));
    }
}

/// The Python client kazoo reads one packet whenever its socket is readable, and would not notice a
/// second packet in a record that it has already decrypted.
#[test]
fn each_packet_ends_a_record() {
    let authority = Authority::new();
    let driver = driver();
    let certificates = Certificates::sample(&authority, &["localhost"], "server", 2040);
    let listener = listener(&driver, options(certificates.clone()));
    settle(&driver);
    let large = "/large".parse().unwrap();
    driver
        .client()
        .create(&large, vec![7; 40_000], crate::base::op::CreateMode::Persistent)
        .wait()
        .unwrap();
    let mut socket = dial_secure(listener.secure_addrs()[0], &certificates);
    connect(&mut socket);
    let mut requests = Vec::new();
    for path in ["/", "/", "/large"].repeat(20) {
        let mut packet = Vec::new();
        Request::GetData(WatchedRequest { path, watch: false }).encode(5, &mut packet);
        send(&mut requests, &packet);
    }
    socket.write_all(&requests).unwrap();

    let StreamOwned { mut conn, mut sock } = socket;
    let mut packet = Vec::new();
    let mut packets = 0;
    while packets < 60 {
        // A record's header has five bytes, of which the last two are its length.
        let mut record = vec![0; 5];
        sock.read_exact(&mut record).unwrap();
        record.resize(5 + usize::from(u16::from_be_bytes([record[3], record[4]])), 0);
        sock.read_exact(&mut record[5..]).unwrap();
        let mut rest = &record[..];
        while !rest.is_empty() {
            conn.read_tls(&mut rest).unwrap();
        }
        let count = conn.process_new_packets().unwrap().plaintext_bytes_to_read();
        conn.reader().take(count as u64).read_to_end(&mut packet).unwrap();
        let Some(prefix) = packet.first_chunk() else { continue };
        let length = 4 + u32::from_be_bytes(*prefix) as usize;
        assert!(packet.len() <= length, "a record has parts of two packets");
        if packet.len() == length {
            packet.clear();
            packets += 1;
        }
    }
}

#[test]
fn a_shared_port_takes_both_kinds_of_client_and_no_bad_certificate() {
    let authority = Authority::new();
    let driver = driver();
    let certificates = Certificates::sample(&authority, &["localhost"], "server", 2040);
    // TLS has no address of its own here.
    let mut secure = SecurePort::new([], certificates.clone());
    secure.shares_plain_ports = true;
    let options = ListenerOptions { secure: Some(secure), ..super::listener::patient() };
    let listener = listener(&driver, options);
    settle(&driver);
    let address = listener.local_addr();
    // This client sends nothing until another is served, so its protocol is unknown for a while.
    let mut late = dial_secure(address, &certificates);
    assert_ne!(connect(&mut dial(address)), 0);
    assert_ne!(connect(&mut late), 0);
    let mut packet = Vec::new();
    assert!(format!("{:?}", ask(&mut late, &Request::WhoAmI, &mut packet)).contains("CN=server"));
    let mut expired =
        dial_secure(address, &Certificates::sample(&authority, &["old"], "old", 2021));
    let _ = expired.write_all(&[0; 8]);
    assert!(is_closed(&mut expired));
}

#[test]
fn records_that_the_peer_does_not_read_are_bounded() {
    let certificates = Certificates::sample(&Authority::new(), &["localhost"], "a", 2040);
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = dial_secure(port.local_addr().unwrap(), &certificates);
    let (mut socket, _) = port.accept().unwrap();
    // The argument is whether a client certificate is optional.
    let mut session = certificates.accept(false).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| client.conn.complete_io(&mut client.sock).unwrap());
        session.complete_io(&mut socket).unwrap();
    });
    socket.set_nonblocking(true).unwrap();
    let mut stream = crate::sys::net::Stream::new(mio::net::TcpStream::from_std(socket));
    stream.secure(session);
    let part = [7; 16 << 10];
    // This is 64 MiB, far more than the buffers of a socket. Their size is not known, so the bound
    // of 48 MiB is generous, and only shows that the stream stops taking data.
    let writes = (0..1_024).map(|_| stream.write_records([&part[..]; 4].into_iter()));
    assert!(writes.filter_map(Result::ok).sum::<usize>() < 48 << 20);
    assert!(stream.has_unsent() && !stream.is_writable());
}
