//! Fixtures: a command in the background, and an ensemble with a superuser.
//!
//! The superuser is `super` with the password `test`. Servers are numbered from 1, so the member
//! address of server `id` is `peers[id - 1]`.
#![cfg_attr(windows, allow(dead_code, reason = "the tests of jobs and signals use the rest"))]

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output},
};

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::{ports, wait};

use crate::quorate;

/// A process whose output goes to a file. Dropping it kills the process.
pub(crate) struct Background {
    child: Child,
    log: PathBuf,
}

impl Background {
    pub(crate) fn start(command: &mut Command, log: impl AsRef<Path>) -> Self {
        let file = File::create(&log).expect("the log is created");
        command.stdout(file.try_clone().expect("a descriptor")).stderr(file);
        Self { child: command.spawn().expect("it starts"), log: log.as_ref().to_owned() }
    }

    #[cfg(unix)]
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).expect("the log is text")
    }

    /// Waits until the output contains `expected`.
    pub(crate) fn wait_for(&self, expected: &str) {
        wait::until_ok(expected, || {
            let output = self.output();
            if output.contains(expected) { Ok(()) } else { Err(output) }
        });
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        wait::until_some("the exit", || self.child.try_wait().expect("it is a child"))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Servers 1 to 3, and an address for a fourth.
pub(crate) struct Servers {
    running: [Option<Background>; 4],
    pub(crate) peers: [String; 4],
    folder: TempDir,
}

impl Servers {
    /// Starts three servers, and waits until they have a leader.
    pub(crate) fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("password"), "test\n").expect("written");
        let mut servers = Self { running: Default::default(), peers: ports::addresses(), folder };
        (1..=3).for_each(|id| servers.start_server(id));
        wait::until("a leader", || servers.run(&["health"]).status.success());
        servers
    }

    /// Starts or restarts a server. The fourth joins the others.
    pub(crate) fn start_server(&mut self, id: usize) {
        let [one, two, three, _] = &self.peers;
        let mut command = quorate();
        command
            .args(["serve", "--id", &id.to_string(), "--client", "127.0.0.1:0"])
            .args(["--peer", &self.peers[id - 1], "--data", &self.path(&id.to_string())])
            .args([
                if id == 4 { "--join" } else { "--peers" },
                &format!("1={one},2={two},3={three}"),
            ])
            .args(["--found-at-once", "yes"])
            // This is ZooKeeper's digest of `super:test`.
            .args(["--super-digest", "super:D/InIHSb7yEEbrWz8b9l71RjZJU="]);
        self.running[id - 1] =
            Some(Background::start(&mut command, self.path(&format!("{id}.log"))));
    }

    /// Kills a server, by dropping its `Background`.
    pub(crate) fn kill(&mut self, id: usize) {
        self.running[id - 1] = None;
    }

    /// Returns a command that connects to the first three servers as the superuser.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate();
        command
            .env("QUORATE_CONNECT", self.peers[..3].join(","))
            .env("QUORATE_USER", "super")
            .env("QUORATE_PASSWORD_FILE", self.path("password"))
            .args(arguments);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("it runs")
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn succeed(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }
}

/// Returns an output on which every write blocks, and its other end, which must stay open.
#[cfg(unix)]
pub(crate) fn stalled_output() -> (std::os::fd::OwnedFd, std::os::unix::net::UnixStream) {
    use std::io::Write as _;

    let (mut writer, reader) = std::os::unix::net::UnixStream::pair().expect("a pair");
    writer.set_nonblocking(true).expect("it is a socket");
    // Fill the socket's buffer.
    while writer.write(&[0; 256]).is_ok() {}
    writer.set_nonblocking(false).expect("it is a socket");
    (writer.into(), reader)
}

/// Checks the exit code, and that standard error contains `message`.
#[track_caller]
pub(crate) fn assert_exit(output: &Output, code: i32, message: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{error}");
    assert!(error.contains(message), "{error}");
}
