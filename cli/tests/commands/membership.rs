//! `members add|promote|remove` and `transfer-leader`. The test adds server 4, promotes it and
//! makes it the leader before it removes server 1.

use crate::{
    processes::{Servers, assert_exit},
    quorate, wait_for_output,
};

#[test]
fn the_leader_is_replaced_by_a_new_server() {
    let mut servers = Servers::start();
    let new = servers.peers[3].clone();
    for arguments in
        [&["members", "add", "4"][..], &["members", "remove", "3"], &["transfer-leader"]]
    {
        let anonymous = quorate().args(["--connect", &servers.peers[0]]).args(arguments).output();
        assert_exit(&anonymous.expect("it runs"), 1, "requires a superuser");
    }
    // The refusal below needs the addresses of the members, which the servers publish here.
    let config = ["--connect", &servers.peers[0], "get", "/zookeeper/config"];
    wait_for_output(&config, |_, output| output.contains("server.1="));
    let taken = servers.run(&["members", "add", "4", &servers.peers[0]]);
    assert_exit(&taken, 1, "the address of another member");
    assert_exit(&servers.run(&["members", "add", "2"]), 0, "already a voter");
    assert_exit(&servers.run(&["members", "add", "4", "a:1;b"]), 2, "must be HOST:PORT");
    assert_exit(&servers.run(&["members", "promote", "4"]), 1, "the members are 1, 2, 3");

    servers.succeed(&["members", "add", "4", &new]);
    // Repeating the command is harmless.
    servers.succeed(&["members", "add", "4", &new]);
    assert_exit(&servers.run(&["transfer-leader", "4"]), 1, "is a learner");
    // Server 4 has not started, so it cannot have caught up.
    assert_exit(&servers.run(&["members", "promote", "4", "--wait=0"]), 1, "entries behind");
    servers.start_server(4);
    servers.succeed(&["members", "promote", "4"]);
    servers.succeed(&["transfer-leader", "4"]);
    assert!(servers.succeed(&["health"]).starts_with("healthy: member 4 is the leader\n"));

    // Server 1 is to be removed while it leads, and through its own address.
    servers.succeed(&["transfer-leader", "1"]);
    servers.succeed(&["--connect", &servers.peers[0], "members", "remove", "1"]);
    let members = ["--connect", &new, "members"];
    wait_for_output(&members, |_, output| {
        // Each row after the heading begins with a member's id.
        output.lines().skip(1).map(|line| &line[..1]).eq(["2", "3", "4"])
    });
    assert_exit(&servers.run(&["members", "add", "1"]), 1, "cannot be reused");
}
