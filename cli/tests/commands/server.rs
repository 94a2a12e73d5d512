//! Fixtures: the program, and a single server.
//!
//! The server is member 1 of the cluster `zookeeper`. Its superuser is `super`, whose password
//! `test` is in the file `password`. Its store is the directory `quorate`.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Output, Stdio},
};

use tempfile::TempDir;
use testkit::{ports, wait};

/// A server of its own for each test, on the loopback.
pub(crate) struct Server {
    pub(crate) folder: TempDir,
    /// The member port, to which the commands connect.
    pub(crate) peer: u16,
    pub(crate) process: Child,
}

impl Server {
    /// Starts the server, and waits until it is healthy.
    pub(crate) fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let (client, peer) = (ports::port(), ports::port());
        let data = property(folder.path());
        // The lines end as in a file that was edited on Windows. The digest is that of
        // `super:test`, and ZooKeeper's election port, 3888, is not used.
        let zoo_cfg = format!(
            "tickTime=2000\r\ninitLimit=10\r\ndataDir={data}\r\nclientPort={client}\r\n\
             clientPortAddress=127.0.0.1\r\nserver.1=127.0.0.1:{peer}:3888\r\n\
             DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\r\n"
        );
        fs::write(folder.path().join("zoo.cfg"), zoo_cfg).expect("written");
        fs::write(folder.path().join("myid"), "1\n").expect("written");
        fs::write(folder.path().join("password"), "test\n").expect("written");
        let process = quorate()
            .args(["serve", "--config"])
            .arg(folder.path().join("zoo.cfg"))
            // The server would otherwise listen for an existing cluster first.
            .args(["--found-at-once", "yes"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        let server = Self { folder, peer, process };
        server.wait_until_healthy();
        server
    }

    /// Waits for the start, which can take longer than the timeout of a command.
    pub(crate) fn wait_until_healthy(&self) {
        wait::until("a healthy server", || self.run(&["health"]).status.success());
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate();
        command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", self.peer)).args(arguments);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("it runs")
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn say(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{arguments:?}: {error}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Returns the path of the file `name` in the server's temporary directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns a command for the program under test, without arguments or input.
pub(crate) fn quorate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.stdin(Stdio::null());
    command
}

/// Returns a path as a value in `zoo.cfg`, in which a backslash begins an escape.
pub(crate) fn property(path: &Path) -> String {
    path.display().to_string().replace('\\', r"\\")
}
