//! Three members in this process, and commands that connect to them.

use std::{
    fs,
    net::SocketAddr,
    process::{Command, Stdio},
    thread,
};

use fixtures::{bench::members, cluster::Founders};
use quorate::{
    Member,
    tree::{DigestId, Identity},
};

use crate::{Outcome, Run};

pub(crate) struct Cluster {
    founders: Founders,
    /// The running members. The first has led since the cluster was founded.
    members: Vec<Member>,
}

impl Cluster {
    /// Founds a cluster, and waits until it has a leader.
    pub(crate) fn found(run: &Run<'_>) -> Outcome<Self> {
        fs::write(run.dir.join(PASSWORD_FILE), PASSWORD)?;
        let founders = Founders::new("bench", MEMBERS, run.dir).with_default_timeouts();
        let mut cluster = Self { founders, members: Vec::new() };
        cluster.start_members()?;
        let leader = members::leader(&cluster.members)?;
        cluster.members.swap(0, leader);
        Ok(cluster)
    }

    /// Starts the members, and waits until each has served a linearizable read. They start in
    /// parallel, as separate processes would.
    pub(crate) fn start_members(&mut self) -> Outcome {
        let superuser = Identity::Digest(DigestId::of_password(SUPERUSER, PASSWORD)?);
        let start = |index| self.founders.founder(index).superuser(superuser.clone()).start();
        let started = thread::scope(|scope| {
            let threads: [_; MEMBERS] =
                std::array::from_fn(|index| scope.spawn(move || start(index)));
            threads.map(|thread| thread.join().expect("a start does not panic"))
        });
        self.members = started.into_iter().collect::<Result<_, _>>()?;
        for member in &self.members {
            member.ready().wait()?;
            member.get("/probe").wait()?;
        }
        Ok(())
    }

    pub(crate) fn stop_members(&mut self) {
        // Otherwise the last member would wait for a quorum to close its session. A failure only
        // leaves the session to expire.
        for member in &self.members {
            let _ = member.close().wait();
        }
        self.members.clear();
    }

    pub(crate) fn leader(&self) -> &Member {
        &self.members[0]
    }

    pub(crate) fn follower(&self) -> &Member {
        &self.members[1]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop_members();
    }
}

/// Runs the program `quorate` against the member at `address`, in the directory of `run`.
pub(crate) fn command(run: &Run<'_>, address: SocketAddr, arguments: &[&str]) -> Outcome {
    let mut command = Command::new(run.program);
    command.args(["--connect", &address.to_string()]).args(arguments).current_dir(run.dir);
    let output = command.stdout(Stdio::null()).output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(format!("quorate {arguments:?} failed: {message}").into());
    }
    Ok(())
}

pub(crate) const MEMBERS: usize = 3;
/// The options with which a command runs as the superuser.
pub(crate) const LOGIN: [&str; 4] = ["--user", SUPERUSER, "--password-file", PASSWORD_FILE];
const SUPERUSER: &str = "admin";
const PASSWORD: &str = "benchmark";
const PASSWORD_FILE: &str = "password";
