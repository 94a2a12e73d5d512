//! Ports beyond loopback that would admit strangers.

use super::*;

const KEY: &str = "quorate.allowAnonymousClients=true";

#[test]
fn a_plaintext_client_port_beyond_loopback_needs_the_key() {
    let mut servers = Servers::new();
    let open = "clientPortAddress=0.0.0.0\n";
    for lines in ["", "client.portUnification=true", "quorate.allowAnonymousClients=false"] {
        let log = servers.refused(1, &format!("{open}{lines}"));
        assert!(log.contains("clientPort *:") && log.contains(KEY), "{log}");
        assert!(!servers.path("1/quorate").exists());
    }
    for (lines, options) in [(KEY, &[][..]), ("", &["--allow-anonymous-clients"])] {
        servers.start(1, &format!("{open}{lines}"), options);
        servers.wait_for_voters(&[1]);
        assert!(!servers.log(1).contains("unknown key"), "{}", servers.log(1));
    }
}

#[test]
#[cfg(unix)]
fn one_error_names_both_ports_and_its_command_makes_a_private_secret() {
    use std::os::unix::fs::MetadataExt as _;

    let mut servers = Servers::new();
    let lines = servers.lines(&[1]).replace("127.0.0.1", "0.0.0.0") + "clientPortAddress=0.0.0.0";
    let log = servers.refused(1, &lines);
    assert!(log.contains("quorate.secretFile") && log.contains(KEY), "{log}");
    let command = log.split('`').find(|part| part.contains("openssl rand")).unwrap();
    // The function stands in for OpenSSL, which need not be installed.
    let script = format!("openssl() {{ echo secret; }}; umask 022; {command}");
    let made = Command::new("sh").args(["-c", &script]).current_dir(servers.path("")).status();
    assert!(made.unwrap().success());
    assert_eq!(fs::metadata(servers.path("secret")).unwrap().mode() & 0o077, 0);
}
