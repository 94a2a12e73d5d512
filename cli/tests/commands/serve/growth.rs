//! ZooKeeper's procedures for growing an ensemble. `tests/interop/growth.py` runs such procedures
//! both on Apache's servers and on `quorate serve`.
//!
//! The tests send ZooKeeper's `reconfig` request over a plain socket. Its `joining` has `server.N`
//! lines, its `leaving` has numbers, and its `members` replaces the whole list. A `config_id` of -1
//! makes it unconditional.

use quorate::internal::zookeeper::{
    ConnectRequest, ReconfigRequest, Request, Response, WatchedRequest,
};

use super::*;

/// Allows `reconfig`, also on a single server and without credentials.
const SETTINGS: &str = "reconfigEnabled=true\nstandaloneEnabled=false\nskipACL=yes\n";

impl Servers {
    /// Returns the `server.N` line of a server in this role, with its client address. The 0 is in
    /// the place of ZooKeeper's election port.
    fn line(&self, n: usize, role: &str) -> String {
        format!("server.{n}={}:0:{role};127.0.0.1:{}", self.peers[n], self.clients[n])
    }

    /// Starts a server that lists these servers and their roles.
    fn start_with(&mut self, n: usize, listed: &[(usize, &str)]) {
        let lines: String = listed.iter().map(|(n, role)| self.line(*n, role) + "\n").collect();
        self.start(n, &format!("{SETTINGS}{lines}"), &[]);
    }

    /// Sends a `reconfig` to server 1 without credentials, and returns the new configuration.
    fn reconfig(&self, joining: &str, leaving: &str) -> String {
        self.reconfig_at(1, ReconfigRequest { joining, leaving, members: "", config_id: -1 })
    }

    fn reconfig_at(&self, n: usize, request: ReconfigRequest<'_>) -> String {
        self.config_from(n, &Request::Reconfig(request))
    }

    /// Sends a request whose response is the configuration, and returns that.
    fn config_from(&self, n: usize, request: &Request<'_>) -> String {
        let mut socket = TcpStream::connect(("127.0.0.1", self.clients[n])).unwrap();
        let mut call = |packet: &[u8]| {
            let mut length = (packet.len() as u32).to_be_bytes();
            socket.write_all(&[&length[..], packet].concat()).unwrap();
            socket.read_exact(&mut length).unwrap();
            let mut response = vec![0; u32::from_be_bytes(length) as usize];
            socket.read_exact(&mut response).unwrap();
            response
        };
        let mut packet = Vec::new();
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout: 40_000,
            session: 0,
            password: Some(&[0; 16]),
            read_only: None,
        }
        .encode(&mut packet);
        call(&packet);
        packet.clear();
        request.encode(1, &mut packet);
        wait::until_ok("the reconfig", || {
            let response = call(&packet);
            match Response::decode(Some(request.op()), &response).unwrap() {
                (_, Response::Node(node)) => {
                    Ok(String::from_utf8(node.data.unwrap().to_vec()).unwrap())
                }
                // NewConfigNoQuorum and ReconfigInProgress pass by themselves, so the request is
                // repeated.
                (header, _) if [-13, -14].contains(&header.err) => Err(header.err),
                (header, _) => {
                    panic!("{header:?} for {request:?}: {}", self.log(n))
                }
            }
        })
    }
}

/// Server 1 as a voter, for the lists of `start_with`.
const ONE: (usize, &str) = (1, "participant");

/// Starts server 1 as the only member of a new cluster.
fn first_server() -> Servers {
    let mut servers = Servers::new();
    servers.start_with(1, &[ONE]);
    servers.wait_for_voters(&[1]);
    servers.wait_for_log(1, "warning: skipACL");
    servers
}

#[test]
fn a_joiner_may_list_itself_in_either_role() {
    let mut servers = first_server();
    servers.start_with(2, &[ONE, (2, "participant")]);
    servers.wait_for_log(2, "joining it");
    assert!(!exchange(servers.clients[2], "srvr").contains("Mode"));
    servers.reconfig(&servers.line(2, "participant"), "");
    servers.start_with(3, &[ONE, (2, "participant"), (3, "observer")]);
    servers.reconfig(&servers.line(3, "participant"), "");
    servers.wait_for_voters(&[1, 2, 3]);

    // Server 4 is added before it starts. Its role is that of the `reconfig`, not of its own file.
    servers.reconfig(&servers.line(4, "observer"), "");
    servers.start_with(4, &[ONE, (2, "participant"), (3, "participant"), (4, "participant")]);
    servers.wait_for_mode(4, &["observer"]);
}

#[test]
fn clients_see_the_number_of_a_server_whatever_its_member_id_is() {
    let mut servers = Servers::new();
    let listed = [0, 1, 2].map(|n| (n, "participant"));
    for n in 0..3 {
        servers.start_with(n, &listed);
    }
    servers.wait_for_voters(&[0, 1, 2]);
    servers.kill(2);
    fs::remove_dir_all(servers.path(2)).unwrap();
    servers.start_with(2, &listed);
    servers.wait_for_voters(&[2]);
    // The servers and the commands still need the member id, which differs from the number after
    // the loss of the disk. It is the number plus a multiple of 10^12, so it ends in zeros and a 2.
    servers.wait_for(2, &["get", "/zookeeper/config"], "00000002=");

    let lines = [0, 1, 2].map(|n| servers.line(n, "participant")).join("\n");
    let read = Request::GetData(WatchedRequest { path: "/zookeeper/config", watch: false });
    let config = wait::until_ok("the numbers", || {
        let config = servers.config_from(2, &read);
        if config.starts_with(&format!("{lines}\nversion=")) { Ok(config) } else { Err(config) }
    });
    wait::until_ok("the numbers in `conf`", || {
        let conf = exchange(servers.clients[2], "conf");
        if conf.contains("serverId=2\n") && conf.contains(&lines) { Ok(()) } else { Err(conf) }
    });

    // A client may send back what it has read.
    let request = ReconfigRequest { joining: "", leaving: "", members: &config, config_id: -1 };
    assert!(servers.reconfig_at(2, request).starts_with(&lines));
}

#[test]
fn an_observer_is_promoted_by_removing_and_adding_its_number() {
    let mut servers = Servers::new();
    let listed = [ONE, (2, "observer")];
    [1, 2].into_iter().for_each(|n| servers.start_with(n, &listed));
    servers.wait_for_mode(2, &["observer"]);
    assert!(!servers.reconfig("", "2").contains(&servers.peers[2]));
    // A server whose first admission was slow has logged the same wait before its removal.
    wait::until_ok("the wait after the removal", || {
        let log = servers.log(2);
        match log.split_once("waiting to be added again") {
            Some((_, later)) if later.contains("waiting to be added as an observer") => Ok(()),
            _ => Err(log),
        }
    });
    // A removed server sets its store aside in this directory.
    assert!(servers.path("2/quorate/removed/MANIFEST").exists());
    let status = servers.run(1, &["get", "/zookeeper/config"]);
    assert!(
        !String::from_utf8_lossy(&status.stdout).contains(&servers.peers[2]),
        "it stays removed"
    );
    servers.reconfig(&servers.line(2, "participant"), "");
    servers.wait_for_voters(&[1, 2]);
    let members = &[1, 2].map(|n| servers.line(n, "participant")).join(",");
    let all = ReconfigRequest { joining: "", leaving: "", members, config_id: -1 };
    assert!(servers.reconfig_at(1, all).contains(&format!("{}:0:participant", servers.peers[2])));

    // The number still names the server, also while that is down.
    assert!(!servers.reconfig("", "2").contains(&servers.peers[2]));
    servers.kill(2);
    servers.reconfig(&servers.line(2, "observer"), "");
    servers.start_with(2, &listed);
    servers.wait_for_mode(2, &["observer"]);
    servers.reconfig(&servers.line(2, "participant"), "");
    servers.wait_for_voters(&[1, 2]);
}

#[test]
fn skip_acl_leaves_the_member_port_closed() {
    // `skipACL` applies only to the ZooKeeper port. At the member port, a change of the membership
    // still needs a superuser.
    let servers = first_server();
    let mut command = quorate();
    let output =
        command.args(["--connect", &servers.peers[1], "members", "add", "2"]).output().unwrap();
    assert!(!output.status.success() && stderr(&output).contains("superuser"), "{output:?}");
}

#[test]
fn a_removed_first_server_never_bootstraps_again_and_can_be_added() {
    let mut servers = first_server();
    servers.start_with(2, &[ONE, (2, "observer")]);
    servers.reconfig(&servers.line(2, "participant"), "");
    servers.wait_for_voters(&[1, 2]);
    let change =
        |joining, leaving| ReconfigRequest { joining, leaving, members: "", config_id: -1 };
    let line = servers.line(1, "participant");
    servers.reconfig_at(2, change("", "1"));
    servers.wait_for_log(1, "waiting to be added again");
    servers.reconfig_at(2, change(&line, ""));
    servers.wait_for_voters(&[1, 2]);

    // A removed server moves its store into a subdirectory. A crash just after that leaves only
    // this subdirectory, which must keep the server from founding a new cluster.
    [1, 2].into_iter().for_each(|n| servers.kill(n));
    for entry in fs::read_dir(servers.path("1/quorate")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::remove_file(path).unwrap();
        }
    }
    servers.start_with(1, &[ONE]);
    servers.wait_for_log(1, "quorate members add 1");
    assert!(!servers.log(1).contains("bootstrapping"));
}
