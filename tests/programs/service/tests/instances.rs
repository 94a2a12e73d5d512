//! Runs three instances with the same options under faults. Only one may count at a time, and no
//! count may be lost.
//!
//! Each instance of `service` prints `N instances live` when that number changes. The elected one
//! increments a counter in the cluster, and prints `counted N`.

mod ingest;

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, Sender, channel},
    thread,
    time::{Duration, Instant},
};

use testkit::wait::DEADLINE;

/// The instances and their output.
struct World {
    program: &'static str,
    data: tempfile::TempDir,
    founders: String,
    environment: Vec<(&'static str, PathBuf)>,
    running: BTreeMap<usize, Child>,
    lines: Receiver<(usize, String)>,
    sender: Sender<(usize, String)>,
    /// The last count that was printed.
    count: u64,
    /// The number of counts that were printed.
    counts: usize,
}

impl World {
    fn new(founders: &[String]) -> Self {
        let (sender, lines) = channel();
        Self {
            program: env!("CARGO_BIN_EXE_service"),
            data: tempfile::tempdir().expect("a directory"),
            founders: founders.join(","),
            environment: Vec::new(),
            running: BTreeMap::new(),
            lines,
            sender,
            count: 0,
            counts: 0,
        }
    }

    /// Starts an instance on the data directory named `dir`. If `leaves` is set, it leaves the
    /// cluster when it stops.
    fn start(&mut self, instance: usize, dir: &str, listen: &str, leaves: bool) {
        let mut command = Command::new(self.program);
        command.args([listen, &self.dir(dir).display().to_string(), &self.founders]);
        command.args(leaves.then_some("leave")).stdout(Stdio::piped());
        command.envs(self.environment.iter().cloned());
        let mut child = command.spawn().expect("it starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let sender = self.sender.clone();
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                let _ = sender.send((instance, line));
            }
        });
        self.running.insert(instance, child);
    }

    fn dir(&self, dir: &str) -> PathBuf {
        self.data.path().join(dir)
    }

    /// Stops an instance with a signal.
    fn end(&mut self, instance: usize, signal: &str) {
        let mut child = self.running.remove(&instance).expect("it runs");
        let id = child.id().to_string();
        let sent = Command::new("kill").args([signal, &id]).status().expect("its own child");
        assert!(sent.success());
        let ended =
            testkit::wait::until_some("it exits", || child.try_wait().expect("its own child"));
        assert!(signal == "-KILL" || ended.success(), "{instance} ended with {ended}");
    }

    /// Reads the output until an instance has printed `what`, and `more` further counts have
    /// arrived. Returns the instance that has printed the last count, which is the leader.
    fn until(&mut self, what: &str, more: usize) -> usize {
        let wanted = self.counts + more;
        let mut since = Instant::now();
        let (mut said, mut last) = (what.is_empty(), 0);
        while !said || self.counts < wanted {
            assert!(since.elapsed() < DEADLINE, "never: {what:?}, {more} counts");
            let Ok((who, line)) = self.lines.recv_timeout(Duration::from_millis(100)) else {
                continue;
            };
            said |= line.contains(what);
            if let Some(count) = line.strip_prefix("counted ") {
                let count: u64 = count.parse().expect("a number");
                // Two concurrent leaders would report the same count. A killed instance may have
                // counted once more than it reported, so the upper bound tolerates two unreported
                // counts.
                assert!(count > self.count, "{who} counts {count} after {}", self.count);
                assert!(count <= self.count + 3, "{who} counts {count} after {}", self.count);
                (self.count, last) = (count, who);
                self.counts += 1;
                // Only a count that is still needed is progress. Further ones must not extend the
                // wait for `what` forever.
                if self.counts <= wanted {
                    since = Instant::now();
                }
            }
        }
        last
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            // It may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn one_instance_works_at_a_time_under_faults() {
    let at = testkit::ports::addresses::<6>();
    let mut world = World::new(&at[..3]);
    (0..3).for_each(|it| world.start(it, &it.to_string(), &at[it], false));
    let leader = world.until("3 instances live", 5);
    world.end(leader, "-KILL");
    world.until("2 instances live", 5);
    world.start(leader, &leader.to_string(), &at[leader], false);
    world.until("3 instances live", 5);
    // Restart an instance with an empty disk.
    let other = (leader + 1) % 3;
    world.end(other, "-TERM");
    std::fs::remove_dir_all(world.dir(&other.to_string())).expect("it was there");
    world.start(other, &other.to_string(), &at[other], false);
    world.until("3 instances live", 5);
    // Restart an instance on another port.
    let third = (leader + 2) % 3;
    world.end(third, "-TERM");
    world.start(third, &third.to_string(), &at[3], false);
    world.until("3 instances live", 5);
    // Add two instances temporarily.
    world.start(4, "4", &at[4], true);
    world.start(5, "5", &at[5], true);
    world.until("5 instances live", 5);
    world.end(4, "-TERM");
    world.end(5, "-TERM");
    world.until("3 instances live", 5);
    let last = world.count;
    let ended: Vec<usize> = world.running.keys().copied().collect();
    ended.into_iter().for_each(|it| world.end(it, "-TERM"));
    // The values survive a restart of all instances.
    for it in 0..3 {
        world.start(it, &it.to_string(), if it == third { &at[3] } else { &at[it] }, false);
    }
    world.until("3 instances live", 5);
    assert!(world.count > last);
}

#[test]
fn the_superuser_takes_a_backup_with_the_client_secret() {
    let at = testkit::ports::addresses::<3>();
    let mut world = World::new(&at);
    for name in ["SECRET_FILE", "CLIENT_SECRET_FILE", "ADMIN_PASSWORD_FILE"] {
        std::fs::write(world.dir(name), format!("contents of {name}\n")).unwrap();
        world.environment.push((name, world.dir(name)));
    }
    (0..3).for_each(|it| world.start(it, &it.to_string(), &at[it], false));
    world.until("3 instances live", 1);
    let secret = quorate::tcp::ClusterSecret::from_file(world.dir("CLIENT_SECRET_FILE")).unwrap();
    let backup = |password| {
        let connect = quorate::client::Client::connect(&at).secret(secret.clone());
        connect.user("admin", password).start().unwrap().image().wait()
    };
    backup("contents of ADMIN_PASSWORD_FILE").unwrap();
    let refused = backup("guessed").unwrap_err();
    assert!(matches!(refused.op(), Some(quorate::tree::OpError::NoAuth { .. })), "{refused:?}");
}
