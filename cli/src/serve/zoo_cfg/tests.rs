//! The meaning of `zoo.cfg` files.
//!
//! The tests write the value of a `server.N` key (see `ServerLine`) with short hosts and ports, as
//! in `a:1:2`. The host `*` stands for all interfaces.

use std::time::Duration;

use quorate::NodeId;

use super::*;

/// Parses `text` for the server with this `myid`. If `myid` is empty, that file is missing.
/// `ignored` has the keys of `--ignore-setting`.
fn parse_with(text: &str, myid: &str, ignored: &[&str], flags: Options) -> Result<ZooCfg, String> {
    let dir = tempfile::tempdir().unwrap();
    if !myid.is_empty() {
        std::fs::write(dir.path().join("myid"), myid).unwrap();
    }
    let data = dir.path().display().to_string().replace('\\', "/");
    let lines = properties::parse(&format!("dataDir={data}\n{text}")).unwrap();
    let ignored: Vec<_> = ignored.iter().map(|it| (*it).to_owned()).collect();
    let cfg = ZooCfg::parse(Keys::new(lines), &ignored, flags)?;
    // The argument tells whether the server has a metrics port, to which some restrictions apply.
    cfg.check_restrictions(cfg.http.is_some()).map(|()| cfg)
}

fn parse(text: &str) -> Result<ZooCfg, String> {
    parse_with(text, "1\n", &[], Options::default())
}

fn options(text: &str) -> Options {
    parse(text).unwrap().options
}

/// Formats addresses as `ID=ADDRESS`, each followed by a space.
fn listed(addresses: &Option<server::Addresses>) -> String {
    addresses.iter().flatten().map(|(id, it)| format!("{id}={it} ")).collect()
}

#[test]
fn the_client_port_binds_the_narrowest_address_that_is_named() {
    for (text, expected) in [
        ("clientPort=2181", "*:2181"),
        ("clientPort=2999\nclientPort=+2181\nclientPortAddress=0.0.0.0", "*:2181"),
        ("clientPort=2181\nclientPortAddress=0:0:0:0:0:0:0:1", "[0:0:0:0:0:0:0:1]:2181"),
        ("server.1=localhost:2888:3888;2181", "*:2181"),
        ("server.1=a:2888:3888:PARTICIPANT;0.0.0.0:2181", "*:2181"),
        ("clientPort=2181\nserver.1=a:2888:3888;127.0.0.1:2181", "127.0.0.1:2181"),
        ("clientPortAddress=127.0.0.1\nserver.1=a:2888:3888;2181", "127.0.0.1:2181"),
        ("server.1=[::1]:2888:3888;[::1]:2181", "[::1]:2181"),
    ] {
        assert_eq!(options(text).client.unwrap().value, expected, "{text}");
    }
    for text in
        ["secureClientPort=2281", "clientPort=0\nsecureClientPort=2281", "server.1=a:1:2;;2281"]
    {
        let options = options(text);
        assert_eq!((options.client, &*options.secure_client.unwrap().value), (None, "*:2281"));
    }
}

#[test]
fn an_ensemble_has_voters_observers_and_a_server_zero() {
    let text = "server.0=a:1:2;7\nserver.1=0.0.0.0:3:4;8\nserver.2=c:5:6:Observer;d:9";
    let options = options(text);
    // Raft has no id 0, so server 0 gets the member id 10^12. Ids that are equal modulo that number
    // belong to the same server.
    assert_eq!(listed(&options.peers), "1=0.0.0.0:3 1000000000000=a:1 ");
    assert_eq!(listed(&options.observers), "2=c:5 ");
    assert_eq!(listed(&options.clients), "1=0.0.0.0:8 2=d:9 1000000000000=a:7 ");
    // This `myid` has a byte order mark and the line ending of Windows.
    let zero = parse_with(text, "\u{feff}0\r\n", &[], Options::default()).unwrap().options;
    assert_eq!((zero.id.unwrap().as_u64(), &*zero.peer.unwrap().value), (1_000_000_000_000, "a:1"));
}

#[test]
fn a_standalone_server_needs_no_myid_and_publishes_no_client_address() {
    let cfg = parse_with("server.7=localhost:2888:3888;2181", "", &[], Options::default());
    let options = cfg.unwrap().options;
    // `clients` has the published addresses. That of a standalone server is often `localhost`.
    assert_eq!((options.id, options.clients), (NodeId::new(7), None));
    let two =
        parse_with("clientPort=1\nserver.1=a:1:2\nserver.2=b:1:2", "", &[], Options::default());
    assert!(two.unwrap_err().contains("myid must contain"));
}

#[test]
fn numbers_and_words_are_read_as_in_java() {
    // ZooKeeper reads `jute.maxbuffer` and `maxCnxns` as system properties, so `0x` starts a
    // hexadecimal number and `0` an octal one. Other numbers are decimal. A timeout of -1 means the
    // default, a limit of 0 means none, and the last value of a key counts.
    let cfg = parse(
        "clientPort=2181\nminSessionTimeout=-1\nmaxSessionTimeout=060000\njute.maxbuffer=0x400000\n\
         maxClientCnxns=2\nmaxClientCnxns=0\nmaxCnxns=010\nenforceQuota=FALSE\n\
         reconfigEnabled=false\n\
         4lw.commands.whitelist=ruok, reqs, x *\nmetricsProvider.httpPort=7001\nfoo=1\ninitLimit=5",
    );
    let ZooCfg { options, http, remarks, .. } = cfg.unwrap();
    assert_eq!(
        (options.session_min_ms, options.session_max_ms),
        (None, Some(Duration::from_secs(60)))
    );
    assert_eq!((options.jute_maxbuffer, options.connections), (Some(4 << 20), Some(8)));
    assert_eq!(options.connections_of_address, Some(i32::MAX as usize));
    assert_eq!((options.enforce_quota, options.reconfig), (Some(false), Some(false)));
    // The list enables four-letter words, which are monitoring commands. `srvr` is always on.
    assert_eq!(options.words, Some([Word::Ruok, Word::Srvr].into()));
    assert_eq!(http.unwrap().value, "*:7001");
    for part in ["unknown word reqs", "unknown key foo", "not needed here: initLimit"] {
        assert!(remarks.iter().any(|it| it.contains(part)), "{part}: {remarks:?}");
    }
}

#[test]
fn flags_override_the_file() {
    let flags = Options { id: NodeId::new(2), tick_ms: Some(Duration::ZERO), ..Options::default() };
    let text = "tickTime=2000\nclientPort=1\nserver.1=a:1:2\nserver.2=b:1:2";
    let options = parse_with(text, "1", &[], flags).unwrap().options;
    assert_eq!((&*options.peer.unwrap().value, options.tick_ms), ("b:1", Some(Duration::ZERO)));
    // No line has the id 4, so the address is that of the line for `myid`.
    let flags = Options { id: NodeId::new(4), ..Options::default() };
    let options = parse_with(text, "1", &[], flags).unwrap().options;
    assert_eq!((&*options.peer.unwrap().value, options.id), ("a:1", NodeId::new(4)));
}

#[test]
fn errors_name_the_key() {
    for line in [
        "dataDir=",
        "clientPort=70000",
        "clientPortAddress=a b",
        "tickTime=soon",
        "jute.maxbuffer=large",
        "server.x=a:1:2",
        "server.1=a:1",
        "server.1=a:1:2:leader",
        "sslQuorum=ture",
        "ssl.clientAuth=needed",
        "DigestAuthenticationProvider.superDigest=super",
    ] {
        let error = parse(&format!("clientPort=2181\n{line}")).unwrap_err();
        assert!(error.starts_with(line.split('=').next().unwrap()), "{line}: {error}");
    }
}

#[test]
fn a_restriction_that_cannot_be_enforced_stops_the_start_unless_it_is_waived() {
    // These lines open the TLS port, the member port and the metrics port, so that each restriction
    // below applies. The first key of a case is the one that the error must name.
    let base = "secureClientPort=2281\nserver.1=a:1:2\nmetricsProvider.httpPort=7000\n";
    for lines in [
        "sessionRequireClientSASLAuth=TRUE",
        "enforce.auth.enabled=true",
        "requireClientAuthScheme=sasl",
        "DigestAuthenticationProvider.enabled=false",
        "DigestAuthenticationProvider.digestAlg=SHA3-256",
        "quorum.auth.serverRequireSasl=true",
        "quorum.auth.learnerRequireSasl=true",
        "ssl.crl=true",
        "ssl.enabledProtocols=TLSv1.1",
        "ssl.authProvider=custom",
        "ssl.clientHostnameVerification=true",
        "ssl.context.supplier.class=Custom",
        "ssl.quorum.ocsp=true\nsslQuorum=true",
        "metricsProvider.ssl.need.client.auth=true",
    ] {
        let (text, key) = (format!("{base}{lines}"), lines.split('=').next().unwrap());
        let error = parse(&text).unwrap_err();
        assert!(error.ends_with(&format!("--ignore-setting {key}")), "{error}");
        parse_with(&text, "1", &[key], Options::default()).unwrap();
    }
}

#[test]
fn a_restriction_of_a_closed_port_or_one_that_is_met_does_not_stop_the_start() {
    parse("clientPort=1\nssl.crl=true\nssl.quorum.crl=true\nenforce.auth.enabled=false").unwrap();
    // A shared secret authenticates the members, which is the purpose of this key.
    let text = "clientPort=1\nserver.1=a:1:2\nquorum.auth.serverRequireSasl=true";
    let flags = Options { secret_file: Some("secret".into()), ..Options::default() };
    parse_with(text, "1", &[], flags).unwrap();
}

#[test]
fn tls_settings_are_applied() {
    let tls = |lines: &str| options(&format!("secureClientPort=2281\nserver.1=a:1:2\n{lines}"));
    for (mode, is_optional) in [("NEED", false), ("", false), ("Want", true), ("none", true)] {
        let options = tls(&format!("ssl.clientAuth={mode}"));
        assert_eq!(options.clients_without_certificate, Some(is_optional), "{mode}");
    }
    // The list of enabled protocols takes precedence over the single protocol.
    let settings = tls("ssl.protocol=TLSv1.2\nssl.enabledProtocols=TLSv1.3").zoo_cfg.client_tls;
    assert!(settings.disables_tls12 && !settings.disables_tls13);
    let options = tls("sslQuorum=true\nportUnification=true\nssl.quorum.keyStore.location=q.pem");
    // `portUnification` admits members without TLS, which have not proven their identity.
    assert_eq!(options.accept_unproven, Some(true));
    // By default, members' certificates are checked against the hosts of the `server.N` lines.
    assert_eq!(options.zoo_cfg.verified_hosts.unwrap(), ["a"]);
    assert_eq!(options.zoo_cfg.quorum_tls.unwrap().key_store, Some("q.pem".into()));
}

// Only Windows has drives.
#[cfg(windows)]
#[test]
fn a_data_directory_that_has_lost_its_backslashes_is_refused() {
    let error = parse("dataDir=C:\\zk\\data\nclientPort=2181").map(drop).unwrap_err();
    assert!(error.contains("C:zkdata") && error.contains("use slashes"), "{error}");
    let error = parse("dataLogDir=D:\\log\nclientPort=2181").map(drop).unwrap_err();
    assert!(error.contains("dataLogDir is D:log"), "{error}");
}

#[test]
fn a_packet_limit_above_the_maximum_is_lowered_with_a_warning() {
    let cfg = parse("clientPort=2181\njute.maxbuffer=0x7fffffff").unwrap();
    // The largest packet has 64 MiB.
    assert_eq!(cfg.options.jute_maxbuffer, Some(64 << 20));
    assert!(
        cfg.remarks
            .iter()
            .any(|remark| remark.starts_with("warning: jute.maxbuffer is 2147483647"))
    );
}

#[test]
fn only_the_word_that_zookeeper_takes_skips_acls() {
    for (value, skips) in [("yes", true), ("true", false), ("YES", false), ("no", false)] {
        let cfg = parse(&format!("clientPort=2181\nskipACL={value}")).unwrap();
        assert_eq!(cfg.options.zoo_cfg.skips_acls, skips, "{value}");
        // `yes` is reported because it turns the ACLs off, and the other values except `no` because
        // they look as if they did.
        assert_eq!(cfg.remarks.iter().any(|remark| remark.contains("skipACL")), value != "no");
    }
}

#[test]
fn an_error_in_the_dynamic_file_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().display().to_string().replace('\\', "/");
    let file = dir.path().join("zoo.cfg");
    let text = format!("dataDir={data}\nclientPort=2181\ndynamicConfigFile={data}/servers.dynamic");
    std::fs::write(&file, text).unwrap();
    std::fs::write(dir.path().join("myid"), "1").unwrap();
    // The cases are a missing port, an invalid number, no voter, and no line for this server.
    for lines in [
        "server.1=a:1",
        "server.x=a:1:2",
        "server.1=a:1:2:observer",
        "server.2=a:1:2\nserver.3=b:1:2",
    ] {
        std::fs::write(dir.path().join("servers.dynamic"), lines).unwrap();
        let error = ZooCfg::read(&file, &[], Options::default()).unwrap_err().to_string();
        assert!(error.contains("servers.dynamic"), "{lines}: {error}");
    }
}

#[test]
fn a_backslash_that_swallows_the_next_line_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("zoo.cfg");
    std::fs::write(&file, "# a\\\ndataDir=data\\\nclientPort=2181\n").unwrap();
    let error = ZooCfg::read(&file, &[], Options::default()).unwrap_err().to_string();
    assert!(error.contains("line 2 ends with a backslash"), "{error}");
}

#[test]
fn each_value_without_effect_gets_a_warning() {
    // The first key of each case is the one without effect. The value `hidden` is a password, which
    // no warning may repeat.
    for lines in [
        "client.portUnification=yes",
        "maxClientCnxns=",
        "tickTime=1000\ntickTime=2000",
        "maxCnxns=5",
        "secureClientPortAddress=127.0.0.1",
        "metricsProvider.httpHost=127.0.0.1",
        "metricsProvider.ssl.keyStore.password=hidden",
        "portUnification=true",
        "ssl.clientAuth=need",
        "ssl.crl=true",
        "ssl.keyStore.location=a.pem",
        "ssl.quorum.trustStore.location=a.pem",
        "ssl.quorum.clientAuth=none\nsslQuorum=true",
        "ssl.quorum.clientHostnameVerification=false\nsslQuorum=true",
        "ssl.hostnameVerification=true\nsecureClientPort=2",
        "ssl.keyStore.password=hidden\nsecureClientPort=2",
        "ssl.sslProvider=OPENSSL\nsecureClientPort=2",
        "ssl.enabledProtocols=TLSv1.1,TLSv1.2\nsecureClientPort=2",
        "ssl.protocol=TLSv1.2\nssl.enabledProtocols=TLSv1.3\nsecureClientPort=2",
    ] {
        // This flag overrides `maxCnxns`.
        let flags = Options { connections: Some(1), ..Options::default() };
        let text = format!("clientPort=1\nserver.1=a:1:2\n{lines}");
        let cfg = parse_with(&text, "1", &[], flags).unwrap();
        let remarks: Vec<_> = cfg.unused_restrictions().chain(cfg.remarks.clone()).collect();
        let [remark] = &remarks[..] else { panic!("{lines}: {remarks:?}") };
        let (key, _) = lines.split_once('=').unwrap();
        assert!(remark.starts_with(&format!("warning: {key}")), "{remark}");
        assert!(!remark.contains("hidden"), "{remark}");
    }
}

#[test]
fn values_that_take_effect_get_no_warning() {
    let cfg = parse(
        "clientPort=1\nclientPort=1\nserver.1=a:1:2\nclient.portUnification=TRUE\n\
         4lw.commands.whitelist=\nssl.keyStore.location=a.pem\nssl.keyStore.type=PEM\n\
         sslQuorum=true\nportUnification=true\nssl.quorum.clientAuth=need",
    );
    assert_eq!(cfg.unwrap().remarks, [""; 0]);
}

#[test]
fn only_a_value_that_is_used_must_be_utf_8() {
    let parse = |bytes: &[u8], ignored: &[&str]| {
        parse_with(&properties::decode(bytes), "1", ignored, Options::default()).map(drop)
    };
    assert_eq!(parse(b"# caf\xe9\nclientPort=2181\nowner=Ren\xe9", &[]), Ok(()));
    let log_dir = b"clientPort=2181\ndataLogDir=/donn\xe9es";
    assert_eq!(parse(log_dir, &["dataLogDir"]), Ok(()));
    // Beside Latin-1, bytes that look like UTF-8 may have been meant as either.
    let mixed = b"# caf\xe9\nclientPort=2181\ndataLogDir=/donn\xc3\xa9es";
    for (bytes, key) in [
        (&log_dir[..], "dataLogDir"),
        (mixed, "dataLogDir"),
        (b"clientPort=2181\xa0", "clientPort"),
    ] {
        let error = parse(bytes, &[]).unwrap_err();
        assert!(error.contains(&format!("{key} is not ASCII")), "{error}");
    }
}

#[test]
fn a_restriction_in_another_spelling_stops_the_start_unless_it_is_waived() {
    let base = "clientPort=2181\nsecureClientPort=2281\n";
    for (line, proper) in [
        ("-Dzookeeper.sessionRequireClientSASLAuth=true", "sessionRequireClientSASLAuth="),
        ("zookeeper.enforce.auth.enabled=true", "enforce.auth.enabled="),
        ("clientportaddress=127.0.0.1", "clientPortAddress="),
        ("client_port_address=127.0.0.1", "clientPortAddress="),
        ("SSLQuorum=true", "sslQuorum="),
        ("quorate.secret-file=secret", "quorate.secretFile="),
        ("-Dzookeeper.ssl.crl=true", "ssl.NAME="),
        ("JVMFLAGS=-Xmx1g -Dzookeeper.requireClientAuthScheme=sasl", "requireClientAuthScheme="),
    ] {
        let text = format!("{base}{line}");
        let (key, _) = line.split_once('=').unwrap();
        let error = parse(&text).unwrap_err();
        assert!(error.contains(&format!("`{proper}")), "{error}");
        assert!(error.ends_with(&format!("--ignore-setting {key}")), "{error}");
        parse_with(&text, "1", &[key], Options::default()).unwrap();
    }
    // These lines restrict nothing, or repeat a line that is applied.
    for lines in
        ["ticktime=1", "zookeeper.skipACL=yes", "reconfigEnabled=false\nreconfigenabled=false"]
    {
        parse(&format!("{base}{lines}")).unwrap();
    }
}

#[test]
fn a_comment_or_a_quote_does_not_become_part_of_a_new_directory() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().display().to_string().replace('\\', "/");
    for key in ["dataDir", "dataLogDir"] {
        for value in [format!("{data} # data"), format!("{data}\t#data"), format!("'{data}'")] {
            let error = parse(&format!("clientPort=1\n{key}={value}")).unwrap_err();
            assert!(error.starts_with(&format!("{key} is `{value}`")), "{error}");
        }
    }
    std::fs::create_dir(dir.path().join("disk #2")).unwrap();
    for name in ["disk #2", "disk#3", "my disk"] {
        parse(&format!("clientPort=1\ndataDir={data}/{name}")).unwrap();
    }
}
