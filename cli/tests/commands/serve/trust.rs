//! Servers that authenticate each other with certificates and a secret, while they are killed and
//! their certificates are replaced.
//!
//! A certificate for 2021 has expired, and a member's must have the name `member.zookeeper`.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use testkit::{certificates::Authority, ports, wait};

/// Three servers; dropping it kills them.
struct Servers {
    data: tempfile::TempDir,
    /// Each server's address for ZooKeeper clients.
    clients: Vec<String>,
    /// Each server's address for the other servers.
    members: Vec<String>,
    running: Vec<Option<Child>>,
}

impl Servers {
    fn new() -> Self {
        Self {
            data: tempfile::tempdir().expect("a directory"),
            clients: ports::addresses::<3>().to_vec(),
            members: ports::addresses::<3>().to_vec(),
            running: vec![None, None, None],
        }
    }

    /// Starts a server with these certificate files, on the data directory named `data`.
    fn start(&mut self, member: usize, data: &str, [certificate, key, authorities]: &[PathBuf; 3]) {
        let peers: Vec<_> = (1..).zip(&self.members).map(|(id, at)| format!("{id}={at}")).collect();
        let child = crate::quorate()
            .arg("serve")
            .args(["--id", &(member + 1).to_string(), "--client", &self.clients[member]])
            .args(["--peer", &self.members[member], "--peers", &peers.join(",")])
            .args(["--found-at-once", "yes"])
            .arg("--data")
            .arg(self.data.path().join(data))
            .arg("--secret-file")
            .arg(self.data.path().join("secret"))
            .arg("--certificate")
            .arg(certificate)
            .arg("--key")
            .arg(key)
            .arg("--authorities")
            .arg(authorities)
            .stdout(Stdio::null())
            .stderr(fs::File::create(self.log(member)).expect("made"))
            .spawn();
        self.running[member] = Some(child.expect("it starts"));
    }

    fn log(&self, member: usize) -> PathBuf {
        self.data.path().join(format!("log-{member}"))
    }

    fn wait_for_log(&self, member: usize, text: &str) {
        wait::until_ok(text, || {
            let log = fs::read_to_string(self.log(member)).expect("text");
            log.contains(text).then_some(()).ok_or(log)
        });
    }

    fn kill(&mut self, member: usize) {
        let mut child = self.running[member].take().expect("it runs");
        child.kill().expect("its own child");
        child.wait().expect("its own child");
    }

    /// Returns the mode (leader or follower) that a server reports to ZooKeeper's command `srvr`,
    /// or `None` if it does not serve.
    fn mode(&self, member: usize) -> Option<String> {
        let mut socket = TcpStream::connect(&self.clients[member]).ok()?;
        socket.write_all(b"srvr").ok()?;
        let mut text = String::new();
        socket.read_to_string(&mut text).ok()?;
        Some(text.split_once("Mode: ")?.1.lines().next()?.to_owned())
    }

    /// Waits until all of `members` serve. `what` names the step if that fails.
    fn wait_for(&self, members: &[usize], what: &str) {
        wait::until_ok(what, || {
            match members.iter().find(|member| self.mode(**member).is_none()) {
                Some(member) => Err(format!("server {member} does not serve")),
                None => Ok(()),
            }
        });
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
#[ignore = "slow"]
fn servers_with_certificates_go_on_while_files_change_and_take_no_client_for_a_member() {
    let authority = Authority::new();
    let member = |n: usize, year| authority.write(&["member.zookeeper"], &format!("m{n}"), year);
    let mut servers = Servers::new();
    fs::write(servers.data.path().join("secret"), "0123456789abcdef\n").expect("written");
    for n in 0..3 {
        servers.start(n, &n.to_string(), &member(n, 2040));
    }
    servers.wait_for(&[0, 1, 2], "all serve");
    // A client's certificate from the same authority does not make a member, even with the secret
    // and a member's data.
    servers.kill(2);
    servers.start(2, "2", &authority.write(&["client"], "client", 2040));
    // The server must stay out. Five seconds are a generous time in which to join.
    for _ in 0..50 {
        assert_eq!(servers.mode(2), None, "a client's certificate is taken for a member's");
        thread::sleep(Duration::from_millis(100));
    }
    servers.wait_for_log(2, "the DNS name member.zookeeper");
    servers.wait_for_log(0, "warning: connection refused");
    servers.wait_for(&[0, 1], "the others go on");
    servers.kill(2);
    // A server with an expired certificate is refused, until it reloads the renewed files.
    let ended = member(2, 2021);
    servers.start(2, "2", &ended);
    // The server gets time in which it would join if its certificate were accepted.
    thread::sleep(Duration::from_secs(3));
    assert_eq!(servers.mode(2), None, "its certificate has ended");
    // This overwrites the expired files, at the same paths.
    member(2, 2040);
    servers.wait_for(&[2], "a new certificate is taken up while it runs");
    servers.kill(0);
    servers.wait_for(&[1, 2], "two are a majority");
    servers.start(0, "0", &member(0, 2040));
    servers.wait_for(&[0, 1, 2], "all serve again");
}

#[test]
#[ignore = "slow"]
fn a_server_alone_warns_of_the_end_of_the_certificate_that_its_clients_see() {
    let authority = Authority::new();
    let [certificate, key, authorities] = authority.write(&["localhost"], "server", 2021);
    let mut servers = Servers::new();
    let mut command = crate::quorate();
    command.arg("serve");
    command.args(["--id", "1", "--client", "127.0.0.1:0", "--secure-client", "127.0.0.1:0"]);
    command.arg("--data").arg(servers.data.path().join("0")).arg("--key").arg(key);
    command.arg("--certificate").arg(certificate).arg("--authorities").arg(authorities);
    command.stdout(Stdio::null()).stderr(fs::File::create(servers.log(0)).expect("made"));
    servers.running[0] = Some(command.spawn().expect("it starts"));
    servers.wait_for_log(0, "warning: the certificate of the zookeeper port has expired");
}
