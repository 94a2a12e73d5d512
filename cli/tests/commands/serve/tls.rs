//! The TLS keys of `zoo.cfg`.
//!
//! Keys with the prefix `ssl.quorum.` secure the member port, and those with `ssl.` the client
//! port.

use testkit::certificates::Authority;

use super::*;

/// Writes a key store for `name`, and returns the keys with this prefix that refer to it.
fn stores(authority: &Authority, name: &str, prefix: &str) -> String {
    let [certificate, key, authorities] = authority.write(&[name], name, 2040);
    let both = [&key, &certificate].map(|it| fs::read_to_string(it).unwrap()).concat();
    fs::write(&certificate, both).unwrap();
    let (store, authorities) = (crate::property(&certificate), crate::property(&authorities));
    format!("{prefix}keyStore.location={store}\n{prefix}trustStore.location={authorities}\n")
}

#[test]
fn quorum_tls_accepts_certificates_for_the_listed_hosts_only() {
    let (mut servers, authority) = (Servers::new(), Authority::new());
    let lines = servers.lines(&[1, 2]) + "sslQuorum=true\n";
    let listed = lines.clone() + &stores(&authority, "127.0.0.1", "ssl.quorum.");
    servers.start(1, &listed, &[]);
    let unlisted = lines + &stores(&authority, "other", "ssl.quorum.");
    servers.start(2, &unlisted, &[]);
    servers.wait_for_log(2, "peers will refuse this member");
    servers.wait_for_log(1, "CN=other");
    servers.start(2, &listed, &[]);
    servers.wait_for_voters(&[1, 2]);
    // The command uses the member port, so it needs a certificate too.
    assert!(!servers.run(1, &["ls"]).status.success(), "it has no certificate");
    let files = authority.write(&["operator"], "operator", 2040).map(|it| it.display().to_string());
    let [certificate, key, authorities] = &files;
    let tls = ["--certificate", certificate, "--key", key, "--authorities", authorities];
    // `--member-hosts` makes the command accept members whose certificates name only their host.
    let names = ["--cluster", "zookeeper", "--member-hosts", "127.0.0.1", "ls"];
    servers.wait_for(1, &[&tls[..], &names].concat(), "zookeeper");

    let unverified = unlisted + "ssl.quorum.hostnameVerification=false";
    [1, 2].into_iter().for_each(|n| servers.start(n, &unverified, &[]));
    servers.wait_for_voters(&[1, 2]);
}

#[test]
fn a_key_store_for_clients_is_used_between_members_only_if_it_has_their_name() {
    let authority = Authority::new();
    // A member's certificate has the name `member.` followed by that of the cluster. A command
    // without a certificate succeeds only if the member port uses no TLS.
    for (name, is_plaintext) in [("localhost", true), ("member.zookeeper", false)] {
        let mut servers = Servers::new();
        servers.start(1, &(servers.lines(&[1]) + &stores(&authority, name, "ssl.")), &[]);
        servers.wait_for_voters(&[1]);
        assert_eq!(servers.run(1, &["ls"]).status.success(), is_plaintext, "{name}");
    }
}

#[test]
fn a_tls_only_server_has_no_plaintext_way_in_and_logs_refused_handshakes() {
    let (mut servers, authority, port) = (Servers::new(), Authority::new(), ports::port());
    let lines =
        format!("clientPort=0\nsecureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n");
    servers.start(
        1,
        &(lines + &servers.lines(&[1]) + &stores(&authority, "localhost", "ssl.")),
        &[],
    );
    servers.wait_for_log(1, "serving TLS on");
    assert!(!servers.log(1).contains("serving on"));
    // Without a plaintext client port, the member port refuses unauthenticated commands too.
    assert!(!servers.run(1, &["ls"]).status.success());
    assert!(!exchange(port, "srvr and more").contains("Mode"));
    servers.wait_for_log(1, "TLS handshake");
}

#[test]
fn an_unusable_tls_setting_is_named() {
    let (mut servers, authority) = (Servers::new(), Authority::new());
    let lines = format!("secureClientPort={}\n", ports::port()) + &stores(&authority, "a", "ssl.");
    let log = servers.refused(1, &(lines.clone() + "ssl.ciphersuites=TLS_RSA_WITH_RC4_128_SHA"));
    assert!(log.contains("ignoring unsupported TLS_RSA_WITH_RC4_128_SHA"), "{log}");
    assert!(log.contains("ssl.ciphersuites: ") && log.contains("TLS_AES_128_GCM_SHA256"), "{log}");
    let store = servers.path("store.jks");
    // The start of a Java key store, a format that the server does not read.
    fs::write(&store, [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2]).unwrap();
    let log =
        servers.refused(1, &format!("{lines}ssl.trustStore.location={}", crate::property(&store)));
    assert!(log.contains("ssl.trustStore.location: ") && log.contains("keytool"), "{log}");
    let log = servers.refused(1, &(servers.lines(&[1]) + "sslQuorum=true"));
    assert!(log.contains("sslQuorum requires ssl.quorum.keyStore.location"), "{log}");
}

#[test]
fn a_byte_order_mark_in_a_secret_is_reported() {
    let mut servers = Servers::new();
    let secret = servers.path("secret").display().to_string();
    fs::write(&secret, "\u{feff}0123456789abcdef\n").unwrap();
    servers.start(1, &servers.lines(&[1]), &["--secret-file", &secret]);
    servers.wait_for_log(1, "byte order mark");
    servers.wait_for(1, &["--secret-file", &secret, "ls"], "zookeeper");
}

/// Such a server does not know the name by which its peers list it, and so cannot check its own
/// certificate for that name.
#[test]
fn a_server_that_lists_itself_as_a_wildcard_does_not_expect_to_be_refused() {
    let mut servers = Servers::new();
    let authority = Authority::new();
    let secure = format!("sslQuorum=true\n{}", stores(&authority, "localhost", "ssl.quorum."));
    let lines = servers.lines(&[1]).replace("127.0.0.1", "0.0.0.0");
    servers.start(1, &(lines + &secure), &[]);
    servers.wait_for_voters(&[1]);
    assert!(!servers.log(1).contains("peers will refuse"), "{}", servers.log(1));
}

#[test]
fn a_unified_port_warns_and_never_serves_tls_without_a_restriction() {
    let mut servers = Servers::new();
    let authority = Authority::new();
    let usable = stores(&authority, "localhost", "ssl.");
    // A unified port serves both TLS and plaintext. The server cannot enforce `ssl.crl`, and in the
    // last case it has no key store.
    for (keys, warning, takes_tls) in [
        (usable.clone(), "lets clients choose", true),
        (usable + "ssl.crl=true", "refuses TLS, because ssl.crl", false),
        (String::new(), "refuses TLS: client.portUnification requires", false),
    ] {
        servers.start(1, &format!("client.portUnification=true\n{keys}"), &[]);
        servers.wait_for_voters(&[1]);
        servers.wait_for_log(1, warning);
        // The response to a damaged handshake is an alert.
        let mut socket = TcpStream::connect(("127.0.0.1", servers.clients[1])).unwrap();
        // A handshake record (0x16) with an empty `ClientHello`. An alert record starts with 0x15.
        socket.write_all(&[0x16, 3, 1, 0, 4, 1, 0, 0, 0]).unwrap();
        let mut response = Vec::new();
        let _ = socket.read_to_end(&mut response);
        assert_eq!(response.first() == Some(&0x15), takes_tls, "{keys}");
    }
}

#[test]
fn a_tls_port_beyond_loopback_needs_the_key_unless_it_requires_certificates() {
    let mut servers = Servers::new();
    let authority = Authority::new();
    let ports = format!("clientPort=0\nsecureClientPort={}\n", ports::port());
    let lines = ports + &stores(&authority, "localhost", "ssl.");
    for mode in ["want", "none"] {
        let log = servers.refused(1, &format!("{lines}ssl.clientAuth={mode}"));
        assert!(log.contains("secureClientPort *:"), "{log}");
        assert!(log.contains("quorate.allowAnonymousClients"), "{log}");
    }
    for rest in ["", "ssl.clientAuth=want\nquorate.allowAnonymousClients=true"] {
        servers.start(1, &format!("{lines}{rest}"), &[]);
        servers.wait_for_log(1, "serving TLS on");
    }
}
