//! The safeguards that keep a server with an empty disk from founding a second cluster beside the
//! real one.

use super::*;
use crate::processes::assert_exit;

#[test]
fn empty_servers_start_an_ensemble_only_once_and_on_request() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2]);
    let start = |servers: &mut Servers| {
        (1..=2).for_each(|n| servers.start(n, &lines, &["--found-at-once", "no"]));
    };
    let init =
        |servers: &Servers| quorate().arg("init").arg("--data").arg(servers.path(2)).output();
    start(&mut servers);
    servers.wait_for_log(1, "nobody has asked");
    assert_exit(&init(&servers).unwrap(), 0, "the cluster starts");
    servers.wait_for(1, &["set", "/a", "kept"], "");
    servers.wait_for_voters(&[1, 2]);
    assert_exit(&init(&servers).unwrap(), 1, "nothing has changed");

    // A server with data discards ZooKeeper's marker.
    let marker = servers.path(1).join("initialize");
    fs::write(&marker, "").unwrap();
    wait::until("the marker is gone", || !marker.exists());
    for n in 1..=2 {
        servers.kill(n);
        fs::remove_dir_all(servers.path(n).join("quorate")).unwrap();
    }
    start(&mut servers);
    servers.wait_for_log(1, "nobody has asked");

    // An old marker may be part of an image, or lie below a volume that is not mounted.
    let old = servers.path("old");
    File::create(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    fs::rename(old, &marker).unwrap();
    wait::until("the marker is gone", || !marker.exists());
    fs::write(&marker, "").unwrap();
    servers.wait_for_voters(&[1, 2]);
}

#[test]
fn a_single_server_waits_for_a_request_whenever_its_storage_is_empty() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1]);
    let options = ["--found-at-once", "no"];
    servers.start(1, &lines, &options);
    servers.wait_for_log(1, "nobody has asked");
    let health = servers.run(1, &["health", "--timeout", "2"]);
    let troubles = String::from_utf8_lossy(&health.stdout);
    assert!(!health.status.success() && troubles.contains("quorate init"), "{health:?}");
    let init = quorate().arg("init").arg("--data").arg(servers.path("1/quorate")).output();
    assert_exit(&init.unwrap(), 0, "the cluster starts");
    servers.wait_for(1, &["set", "/a", "kept"], "");
    servers.wait_for_log(1, "note: bootstrapping a new cluster");

    servers.kill(1);
    fs::rename(servers.path(1), servers.path("unmounted")).unwrap();
    servers.start(1, &lines, &options);
    servers.wait_for_log(1, "nobody has asked");
    assert!(!exchange(servers.clients[1], "srvr").contains("Mode"));

    servers.kill(1);
    fs::remove_dir_all(servers.path(1)).unwrap();
    fs::rename(servers.path("unmounted"), servers.path(1)).unwrap();
    servers.start(1, &lines, &options);
    servers.wait_for(1, &["get", "/a"], "kept");
}

#[test]
fn a_server_without_a_member_port_waits_for_a_request_too() {
    let mut servers = Servers::new();
    let http = ports::port();
    servers.start(1, "", &["--found-at-once", "no", "--http", &format!("127.0.0.1:{http}")]);
    servers.wait_for_log(1, "nobody has asked");
    assert!(exchange(servers.clients[1], "srvr").contains("quorate init"));
    wait::until("the reason", || {
        let response = exchange(http, "GET /ready HTTP/1.1\r\n\r\n");
        response.starts_with("HTTP/1.1 503") && response.contains("quorate init")
    });
    fs::write(servers.path("1/initialize"), "").unwrap();
    servers.wait_for_voters(&[1]);
    assert!(!servers.log(1).contains("listening for an existing cluster"), "{}", servers.log(1));
}

#[test]
fn the_secret_of_the_members_permits_a_backup_and_a_change_of_the_membership() {
    let mut servers = Servers::new();
    let (secret, of_clients) = (servers.secret(), servers.path("clients").display().to_string());
    fs::write(&of_clients, "the secret of the clients").unwrap();
    let options = ["--secret-file", &secret, "--client-secret-file", &of_clients];
    servers.start(1, &servers.lines(&[1]), &options);
    servers.wait_for_voters(&[1]);
    let backup = servers.path("backup").display().to_string();
    let add = ["members", "add", "2", &servers.peers[2]];
    for command in [&["backup", &backup][..], &add, &["members", "remove", "2"]] {
        let run = |file: &str| {
            let connect = ["--connect", &servers.peers[1], "--secret-file", file];
            quorate().args(connect).args(command).output().unwrap()
        };
        assert_exit(&run(&of_clients), 1, "the members' secret");
        assert_exit(&run(&secret), 0, "");
    }
}

#[test]
fn a_server_that_has_grown_its_ensemble_waits_for_it_on_an_empty_disk() {
    let mut servers = Servers::new();
    let file = servers.path("dynamic");
    fs::write(&file, servers.lines(&[1])).unwrap();
    let dynamic = format!("dynamicConfigFile={}", crate::property(&file));
    servers.start(1, &dynamic, &[]);
    servers.wait_for(1, &["set", "/a", "kept"], "");
    let join = format!("1={}", servers.peers[1]);
    servers.start(2, &servers.lines(&[1, 2]), &["--join", &join]);
    servers.wait_for(1, &["members", "add", "2", &servers.peers[2]], "");
    servers.wait_for(1, &["members", "promote", "2"], "");
    wait::until("the file lists it", || {
        let text = fs::read_to_string(&file).unwrap();
        text.lines().any(|line| line.starts_with("server.2=") && line.contains("participant"))
    });
    // If the file still listed only server 1, that server would found a new cluster on its empty
    // disk.
    (1..=2).for_each(|n| servers.kill(n));
    fs::remove_dir_all(servers.path(1)).unwrap();
    servers.start(1, &dynamic, &[]);
    servers.wait_for_log(1, "waiting");
    assert!(!exchange(servers.clients[1], "srvr").contains("Mode"));
}

#[test]
fn without_a_dynamic_file_the_operator_is_told_what_to_list() {
    let mut servers = Servers::new();
    servers.start(1, &servers.lines(&[1]), &[]);
    servers.wait_for(1, &["members", "add", "2", &servers.peers[2]], "");
    servers.wait_for_log(1, "there is no dynamicConfigFile");
    servers.wait_for_log(1, &format!("list `server.2={}", servers.peers[2]));
}

#[test]
fn a_restored_server_counts_the_voters_that_it_was_told_to_join() {
    let mut servers = Servers::new();
    servers.start(1, &servers.lines(&[1]), &[]);
    let backup = servers.path("backup");
    servers.wait_for(1, &["backup", backup.to_str().unwrap()], "");
    servers.kill(1);
    let mut restore = quorate();
    restore.arg("restore").arg(backup).args(["--id", "4", "--data"]);
    assert!(restore.arg(servers.path("4/quorate")).output().unwrap().status.success());
    // With its two absent peers, the server expects three voters, of which two are a majority.
    let join = format!("1={},2={}", servers.peers[1], servers.peers[2]);
    servers.start(4, "", &["--id", "4", "--peer", &servers.peers[4].clone(), "--join", &join]);
    servers.wait_for_log(4, "accepts no writes until it has 2 voters");
    assert!(!exchange(servers.clients[4], "srvr").contains("Mode"));
}

#[test]
fn a_peer_address_without_peers_is_a_warning() {
    let mut servers = Servers::new();
    servers.start(1, "", &["--id", "1", "--peer", &servers.peers[1].clone()]);
    servers.wait_for_log(1, "--peer is set without --peers");
    servers.wait_for_voters(&[1]);
}

#[test]
fn an_ensemble_has_the_name_and_the_secret_in_its_configuration() {
    let mut servers = Servers::new();
    let secret = servers.path("secret");
    fs::write(&secret, "a secret for staging alone").unwrap();
    let lines = servers.lines(&[1]);
    let keys =
        format!("quorate.clusterName=staging\nquorate.secretFile={}", crate::property(&secret));
    servers.start(1, &format!("{lines}{keys}"), &[]);
    let credentials = ["--secret-file", secret.to_str().unwrap(), "--cluster", "staging"];
    servers.wait_for(1, &[&credentials[..], &["set", "/a", "1"]].concat(), "");
    assert!(!servers.log(1).contains("unknown key"), "{}", servers.log(1));
    // Without `quorate.clusterName`, the server has the default name, which differs from the name
    // in its store.
    assert!(servers.refused(1, &lines).contains("quorate.clusterName"));
    assert!(servers.refused(1, "quorate.secretFile=").contains("must not be empty"));
}
