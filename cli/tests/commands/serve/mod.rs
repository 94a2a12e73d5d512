//! `quorate serve` and `quorate import` with a `zoo.cfg`.
//!
//! The four-letter word `srvr` reports a `Mode` only while the server serves clients.
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

mod data;
mod ensemble;
mod exposure;
mod flags;
mod founding;
mod growth;
mod http;
mod init;
mod lagging_import;
// These tests use signals and `ulimit`.
#[cfg(unix)]
mod process;
#[cfg(unix)]
mod sigterm;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "tls")]
mod trust;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::{Child, Command, Output},
};

use tempfile::TempDir;
use testkit::{ports, wait};

use super::quorate;

/// Servers with the numbers 0 to 4 on the loopback. The first argument of a method is a server's
/// number `n`, as in `myid` and `server.N`, and `lines` is text that is added to its `zoo.cfg`.
/// Every server has the superuser `super` with the password `test`. Dropping this kills them.
struct Servers {
    dir: TempDir,
    /// The member address of each server.
    peers: [String; 5],
    /// The ZooKeeper port of each server.
    clients: [u16; 5],
    running: BTreeMap<usize, Child>,
}

impl Servers {
    fn new() -> Self {
        let (dir, clients) = (tempfile::tempdir().unwrap(), [(); 5].map(|()| ports::port()));
        fs::write(dir.path().join("password"), "test").unwrap();
        Self { dir, peers: ports::addresses(), clients, running: BTreeMap::new() }
    }

    /// Returns a path in the temporary directory. That of `n` is the server's `dataDir`, with the
    /// store in the subdirectory `quorate`.
    fn path(&self, name: impl ToString) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    /// Returns the path of a file with a secret.
    fn secret(&self) -> String {
        fs::write(self.path("secret"), "the secret of the members").unwrap();
        self.path("secret").display().to_string()
    }

    /// Returns the `server.N` lines of these voters. ZooKeeper's election port, 3888, is not used.
    fn lines(&self, numbers: &[usize]) -> String {
        numbers.iter().map(|n| format!("server.{n}={}:3888\n", self.peers[*n])).collect()
    }

    /// Writes the `zoo.cfg` and `myid` of a server, and returns a command with that configuration.
    fn configure(&self, n: usize, lines: &str) -> Command {
        let (data, file) = (self.path(n), self.path(format!("{n}.cfg")));
        fs::create_dir_all(&data).unwrap();
        fs::write(data.join("myid"), n.to_string()).unwrap();
        // The digest is that of the superuser `super` with the password `test`. `property` escapes
        // the backslashes of a path.
        let text = format!(
            "dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\n\
             DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n{lines}",
            crate::property(&data),
            self.clients[n]
        );
        fs::write(&file, text).unwrap();
        let mut command = quorate();
        command.arg("--config").arg(file);
        command
    }

    /// Starts or restarts a server with further `options` of `serve`, and empties its log.
    fn start(&mut self, n: usize, lines: &str, options: &[&str]) {
        self.kill(n);
        let log = File::create(self.path(format!("{n}.log"))).unwrap();
        let mut command = self.configure(n, lines);
        // Founders would otherwise wait for a request, and listen for an existing cluster.
        command.env("QUORATE_FOUND_AT_ONCE", "yes").arg("serve").args(options);
        self.running
            .insert(n, command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    fn kill(&mut self, n: usize) {
        if let Some(mut child) = self.running.remove(&n) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Starts a server that must exit with an error, and returns its log.
    fn refused(&mut self, n: usize, lines: &str) -> String {
        self.start(n, lines, &[]);
        let child = self.running.get_mut(&n).unwrap();
        assert!(!wait::until_some("the exit", || child.try_wait().unwrap()).success());
        self.log(n)
    }

    fn log(&self, n: usize) -> String {
        fs::read_to_string(self.path(format!("{n}.log"))).unwrap()
    }

    fn wait_for_log(&self, n: usize, part: &str) {
        wait::until_ok(part, || {
            Some(self.log(n)).filter(|it| !it.contains(part)).map_or(Ok(()), Err)
        });
    }

    /// Waits until a server reports one of `modes`.
    fn wait_for_mode(&self, n: usize, modes: &[&str]) {
        wait::until_ok(&format!("server {n} as {modes:?}"), || {
            let report = exchange(self.clients[n], "srvr");
            let has_mode = modes.iter().any(|it| report.contains(&format!("Mode: {it}")));
            if has_mode { Ok(()) } else { Err(report + &self.log(n)) }
        });
    }

    /// Waits until each of these servers serves clients as a voter.
    fn wait_for_voters(&self, numbers: &[usize]) {
        numbers.iter().for_each(|n| self.wait_for_mode(*n, &["leader", "follower", "standalone"]));
    }

    /// Runs a command against a server, as the superuser.
    fn run(&self, n: usize, arguments: &[&str]) -> Output {
        let mut command = quorate();
        command.args(["--connect", &self.peers[n], "--user", "super", "--password-file"]);
        command.arg(self.path("password")).args(arguments).output().unwrap()
    }

    /// Repeats a command until it succeeds with `part` in its output.
    fn wait_for(&self, n: usize, arguments: &[&str], part: &str) {
        wait::until_ok(&format!("{part:?} from {arguments:?}"), || {
            let output = self.run(n, arguments);
            let is_expected = String::from_utf8_lossy(&output.stdout).contains(part);
            let logs = || {
                self.running.keys().map(|n| format!("{n}: {}", self.log(*n))).collect::<String>()
            };
            if output.status.success() && is_expected {
                Ok(())
            } else {
                Err(format!("{output:?}\n{}", logs()))
            }
        });
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        (0..self.peers.len()).for_each(|n| self.kill(n));
    }
}

/// Sends `request` to a port, and returns the response. It is empty after an error.
pub(crate) fn exchange(port: u16, request: &str) -> String {
    let mut response = String::new();
    if let Ok(mut socket) = TcpStream::connect(("127.0.0.1", port)) {
        let _ = socket
            .write_all(request.as_bytes())
            .and_then(|()| socket.read_to_string(&mut response));
    }
    response
}

fn is_alive(http: u16) -> bool {
    exchange(http, "GET /alive HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn errors_name_the_flag_the_variable_or_the_key() {
    let flag = quorate().args(["serve", "--tick-ms", "soon"]).output().unwrap();
    assert!(flag.status.code() == Some(2) && stderr(&flag).contains("--tick-ms takes"), "{flag:?}");
    let variable = quorate().arg("serve").env("QUORATE_TICK_MS", "soon").output().unwrap();
    assert!(stderr(&variable).contains("QUORATE_TICK_MS takes"), "{variable:?}");
    let mut servers = Servers::new();
    assert!(servers.refused(1, "tickTime=soon").contains("tickTime takes"));
    // The server has no SASL, and refuses to start with a restriction that it cannot enforce.
    let log = servers.refused(1, "sessionRequireClientSASLAuth=true");
    assert!(log.contains("--ignore-setting sessionRequireClientSASLAuth"), "{log}");
}

#[test]
fn the_znodes_of_zookeeper_cannot_be_deleted() {
    let mut servers = Servers::new();
    servers.start(1, &servers.lines(&[1]), &[]);
    servers.wait_for(1, &["ls", "/zookeeper"], "config\nquota");
    for arguments in [&["rm", "-r", "/zookeeper"][..], &["rm", "/zookeeper/quota"]] {
        let output = servers.run(1, arguments);
        assert!(stderr(&output).contains("reserved"), "{output:?}");
    }
}
