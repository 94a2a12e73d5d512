//! Membership that follows from `zoo.cfg`.
//!
//! Removing `path(n)` stands for the loss of a server's disk. The server then rejoins under a new
//! member id, and the leader removes the old one.

use super::*;

#[test]
fn every_disk_is_replaced_in_turn_without_a_command() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[0, 1, 2]);
    (0..3).for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for(0, &["set", "/a", "kept"], "");
    // In the last round, all three servers have already replaced their first member ids.
    for n in [2, 1, 0, 2] {
        servers.kill(n);
        fs::remove_dir_all(servers.path(n)).unwrap();
        servers.start(n, &lines, &[]);
        servers.wait_for_log(n, "rejoining as member");
        servers.wait_for_voters(&[n]);
        (0..3).for_each(|n| servers.wait_for(n, &["status"], "3, of which 3 vote"));
        // The leader must remove the old id before it promotes the new one. With four voters, of
        // which one is dead, another failure would cost the quorum.
        for log in (0..3).map(|n| servers.log(n)) {
            let is_removal = |line: &&str| line.starts_with("removed the replaced");
            let since_addition = log.rsplit_once("added member").map_or("", |it| it.1);
            let mut after_promotion =
                since_addition.lines().skip_while(|it| !it.contains("promoted"));
            assert_eq!(after_promotion.find(is_removal), None, "{log}");
        }
    }
    // A server stores its commit index with later entries. These writes make sure that the two
    // servers that restart below know of the last removal.
    [0, 2].into_iter().for_each(|n| servers.wait_for(n, &["set", "/b", "1"], ""));
    (0..3).for_each(|n| servers.kill(n));
    [0, 2].into_iter().for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for(2, &["get", "/a"], "kept");
    let status = String::from_utf8(servers.run(2, &["status"]).stdout).unwrap();
    // `status` must not warn that the voters differ from the configured ones, despite their new
    // ids.
    assert!(!status.contains("differ"), "{status}");
}

#[test]
fn a_server_catches_up_with_a_leader_that_its_configuration_does_not_list() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[0, 1, 2]);
    (0..3).for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for_voters(&[0, 1, 2]);
    servers.wait_for(2, &["get", "/zookeeper/config"], "server.2=");
    servers.kill(2);
    // Server 3 joins and becomes the leader while server 2, which does not list it, is down.
    let join = format!("1={}", servers.peers[1]);
    servers.start(3, &servers.lines(&[0, 1, 2, 3]), &["--join", &join]);
    servers.wait_for(1, &["members", "add", "3", &servers.peers[3]], "");
    servers.wait_for(1, &["members", "promote", "3"], "");
    servers.wait_for(1, &["transfer-leader", "3"], "");
    servers.start(2, &lines, &[]);
    servers.wait_for_mode(2, &["follower"]);
    // Only a server that has caught up can become the leader.
    servers.wait_for(3, &["transfer-leader", "2"], "");
}

#[test]
fn a_removed_server_is_told_so_after_all_others_have_new_ids() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[0, 1, 2, 3]);
    (0..4).for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for_voters(&[0, 1, 2, 3]);
    servers.kill(3);
    servers.wait_for(1, &["members", "remove", "3"], "");
    for n in 0..3 {
        servers.kill(n);
        fs::remove_dir_all(servers.path(n)).unwrap();
        servers.start(n, &lines, &[]);
        servers.wait_for_voters(&[n]);
        servers.wait_for(n, &["status"], "3, of which 3 vote");
    }
    assert!(servers.refused(3, &lines).contains("was removed from the cluster"));
}

#[test]
fn a_second_process_with_the_same_myid_does_not_replace_a_running_member() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2]);
    [1, 2].into_iter().for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for(1, &["set", "/a", "1"], "");
    // The second process uses the ports and the directory of number 3, but claims to be server 2.
    let elsewhere = lines.replace(&servers.peers[2], &servers.peers[3]);
    servers.start(3, &elsewhere, &["--id", "2"]);
    servers.wait_for_log(3, "waiting");
    servers.wait_for(1, &["set", "/a", "2"], "");
    servers.wait_for(1, &["status"], "2, of which 2 vote");
    assert!(!exchange(servers.clients[3], "srvr").contains("Mode"));
}

#[test]
fn an_observer_becomes_a_learner_and_stays_one_on_a_new_disk() {
    let mut servers = Servers::new();
    let lines = servers.lines(&[1, 2]) + &format!("server.3={}:3888:observer", servers.peers[3]);
    (1..=3).for_each(|n| servers.start(n, &lines, &[]));
    servers.wait_for_mode(3, &["observer"]);
    servers.wait_for(3, &["set", "/a", "1"], "");
    servers.kill(3);
    fs::remove_dir_all(servers.path(3)).unwrap();
    servers.start(3, &lines, &[]);
    servers.wait_for_mode(3, &["observer"]);
    servers.wait_for(1, &["status"], "3, of which 2 vote");
}

#[test]
fn a_wildcard_for_oneself_is_not_published() {
    let mut servers = Servers::new();
    let secret = servers.secret();
    for n in [1, 2] {
        // Each server lists itself as 0.0.0.0, so only the other one knows its real address.
        let own = &servers.peers[n];
        let lines = servers.lines(&[1, 2]).replace(own, &own.replace("127.0.0.1", "0.0.0.0"));
        let refusal = servers.refused(n, &lines);
        assert!(
            refusal.contains("needs a secret") && refusal.contains("--secret-file"),
            "{refusal}"
        );
        servers.start(n, &lines, &["--secret-file", &secret]);
    }
    // The published lines have the election port 0, because there is no such port.
    let [_, one, two, ..] = &servers.peers;
    let expected = format!("server.1={one}:0:participant\nserver.2={two}:0:participant");
    servers.wait_for(1, &["get", "/zookeeper/config", "--secret-file", &secret], &expected);
}

#[test]
fn a_server_that_is_only_listed_names_the_commands_that_add_it() {
    let mut servers = Servers::new();
    [1, 2].into_iter().for_each(|n| servers.start(n, &servers.lines(&[1, 2]), &[]));
    servers.wait_for_voters(&[1, 2]);
    servers.start(3, &servers.lines(&[1, 2, 3]), &[]);
    servers.wait_for_log(3, "have a cluster already: joining it");
    servers.wait_for_log(3, "quorate members add 3");
}
