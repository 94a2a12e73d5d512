//! The safeguards that keep a server with an empty disk from founding a second cluster beside the
//! real one.

use super::*;

#[test]
fn never_found_keeps_an_empty_server_from_starting_anew() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1]);
    servers.start(1, &lines, &["--never-found"]);
    servers.wait_for_log(1, "`never_found` forbids");
    // The value `no` turns the option off, so the server bootstraps.
    servers.start(1, &lines, &["--never-found", "no"]);
    servers.wait_for(1, &["set", "/a", "kept"], "");
    servers.wait_for_log(1, "note: bootstrapping a new cluster");
    servers.start(1, &lines, &["--never-found"]);
    servers.wait_for(1, &["get", "/a"], "kept");
    assert!(!servers.log(1).contains("bootstrapping"));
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
