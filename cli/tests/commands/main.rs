//! The `quorate` program as an operator runs it: each test starts commands as child processes, and
//! checks their output and exit codes. This file covers the basic commands, restores and rescues;
//! its modules cover the rest.
//!
//! Most tests connect to a `Server`, a single `quorate serve` on loopback. Tests of `Member` use
//! `Founders`, which starts the first members of a cluster in this process. cli/README.md lists the
//! exit codes.

mod acls;
mod backups;
mod diagnosis;
mod export;
mod import;
// These tests read devices such as `/dev/zero`.
#[cfg(unix)]
mod input_output;
#[cfg(target_os = "linux")]
mod jobs;
mod membership;
mod monitoring;
mod operating;
mod options;
mod overload;
mod processes;
mod recovery;
// These tests run the commands of the manual in a Unix shell.
#[cfg(unix)]
mod securing;
mod serve;
mod server;
// Windows has no `lock`.
#[cfg(unix)]
mod shared_locks;
#[cfg(target_os = "linux")]
mod terminal;
mod upgrade;

use std::{
    fs,
    path::Path,
    process::{Child, Stdio},
};
#[cfg(unix)]
use std::{process::Command, thread, time::Duration};

use fixtures::cluster::Founders;
use tempfile::TempDir;
use testkit::{ports, wait};

use self::server::{Server, property, quorate};

/// Waits until a job has written a complete line to `file`, and returns the file's text.
#[cfg(unix)]
fn wait_for(file: &Path) -> String {
    let written = || fs::read_to_string(file).ok().filter(|text| text.ends_with('\n'));
    wait::until_some(&format!("a line in {}", file.display()), written)
}

/// Repeats a command until its success and its standard output satisfy `is_expected`.
fn wait_for_output(arguments: &[&str], is_expected: impl Fn(bool, &str) -> bool) {
    wait::until_ok(&format!("{arguments:?}"), || {
        let output = quorate().args(arguments).output().expect("it runs");
        let found = is_expected(output.status.success(), &String::from_utf8_lossy(&output.stdout));
        found.then_some(()).ok_or_else(|| format!("{output:?}"))
    });
}

#[test]
fn znodes_are_written_read_listed_and_removed() {
    let server = Server::start();
    server.say(&["set", "/config/color", "blue"]);
    assert_eq!(server.say(&["get", "/config/color"]), "blue");
    let json = server.say(&["get", "/config/color", "--json"]);
    assert!(
        json.contains(r#""data":{"text":"blue"}"#) && json.contains(r#""version":0"#),
        "{json}"
    );
    server.say(&["set", "/config/color", "red", "--version", "0"]);
    assert_eq!(server.run(&["set", "/config/color", "--version", "0", "x"]).status.code(), Some(1));
    assert_eq!(server.say(&["ls", "/config"]), "color\n");
    // The columns are the version, the size of the data, the children, the kind and the name.
    let table = server.say(&["ls", "-l", "/config"]);
    assert_eq!(
        table.lines().nth(1),
        Some("1        3      0         persistent  color"),
        "{table}"
    );
    // The state `asked` marks the member to which the command is connected.
    let members = server.say(&["members"]);
    assert_eq!(members.lines().nth(1), Some("1   leader  asked"), "{members}");
    let refused = server.run(&["rm", "/config"]);
    let refused = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused, "error: node /config has 1 children: -r removes them, too\n");
    let missing = server.run(&["get", "/nothing"]);
    assert_eq!(missing.status.code(), Some(3));
    assert_eq!(String::from_utf8_lossy(&missing.stderr), "error: no node /nothing\n");
    server.say(&["rm", "-r", "/config"]);
    // Like ZooKeeper, every server has `/zookeeper`.
    assert_eq!(server.say(&["ls"]), "zookeeper\n");
    // The test assumes that nothing listens on port 1.
    let nobody = server.run(&["--connect", "127.0.0.1:1", "ls"]);
    assert_eq!(nobody.status.code(), Some(5));
    assert!(String::from_utf8_lossy(&nobody.stderr).contains("127.0.0.1:1"));
}

#[test]
fn a_subtree_above_the_limit_of_a_transaction_is_removed_in_steps() {
    let data = TempDir::new().expect("a directory");
    let members = Founders::new("steps", 1, data.path()).start(|builder| builder);
    members[0].ready().wait().expect("it is alone");
    // 12,000 znodes are more than one transaction may delete by default.
    for batch in 0..12 {
        let put = |key| {
            let path = format!("/leaked/{batch}/{key}").parse().expect("valid");
            quorate::tree::Op::Put { path, data: "".into() }
        };
        members[0].txn(quorate::tree::Txn::all((0..1_000).map(put))).wait().expect("it fits");
    }
    let address = members[0].transport().local_addr().to_string();
    let remove = || quorate().args(["--connect", &address, "rm", "-r", "/leaked"]).output();
    let removed = remove().expect("it runs");
    assert!(removed.status.success() && removed.stderr.is_empty(), "{removed:?}");
    assert_eq!(remove().expect("it runs").status.code(), Some(3));
}

#[test]
fn options_come_from_flags_the_environment_and_a_file_in_this_order() {
    let server = Server::start();
    let file = server.path("options");
    fs::write(&file, format!("# mine\r\nconnect = \"127.0.0.1:{}\"\r\n", server.peer))
        .expect("written");
    // Returns the exit code of `ls` with the flags `before` and this `QUORATE_CONNECT`. Nothing
    // listens on port 1, so that address gives 5.
    let ls = |before: &[&str], connect: Option<&str>| {
        let mut command = quorate();
        command.args(before).args(["--config", &file, "ls"]);
        command.envs(connect.map(|it| ("QUORATE_CONNECT", it)));
        command.output().expect("it runs").status.code()
    };
    assert_eq!(ls(&[], None), Some(0));
    assert_eq!(ls(&[], Some("127.0.0.1:1")), Some(5));
    let right = format!("127.0.0.1:{}", server.peer);
    assert_eq!(ls(&["--connect", &right], Some("127.0.0.1:1")), Some(0));
    fs::write(&file, "conect = a:1\n").expect("written");
    assert_eq!(ls(&[], None), Some(2), "a wrong name is no option");
}

#[test]
#[cfg(unix)] // Windows has no `lock` or `lead`.
fn a_command_has_the_lock_as_long_as_it_runs() {
    let server = Server::start();
    let output = server.run(&["lock", "/locks/a", "--", "sh", "-c", "echo $QUORATE_TOKEN; exit 7"]);
    assert_eq!(output.status.code(), Some(7));
    let token: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().expect("a token");
    assert!(token > 0);
    // Killing the holder must end its command too, and frees the lock when the TTL is over.
    let (pid, out) = (server.path("pid"), "echo $$ > \"$0\"; exec sleep 100");
    let mut holder = server
        .command(&["lock", "/locks/a", "--ttl", "3s", "--", "sh", "-c", out, &pid])
        .spawn()
        .expect("it starts");
    let command = wait_for(Path::new(&pid));
    let waits = server.run(&["lock", "/locks/a", "--wait", "300ms", "--", "true"]);
    assert_eq!(waits.status.code(), Some(124));
    holder.kill().expect("it runs");
    holder.wait().expect("it has ended");
    let next = server.run(&["lock", "/locks/a", "--wait", "60s", "--", "true"]);
    assert_eq!(next.status.code(), Some(0), "{}", String::from_utf8_lossy(&next.stderr));
    // The state `Z` is that of a zombie: it has ended, but nobody has reaped it yet.
    if cfg!(target_os = "linux") {
        let state = fs::read_to_string(format!("/proc/{}/stat", command.trim()));
        assert!(state.is_err() || state.is_ok_and(|it| it.contains(") Z ")), "it still runs");
    }
}

#[test]
#[cfg(unix)] // Windows has no `lock` or `lead`.
fn a_command_ends_before_its_lock_can_be_anybody_elses() {
    let mut server = Server::start();
    let pid = server.path("pid");
    let began = "trap '' TERM; echo $$ > \"$0\"; while :; do sleep 0.1; done";
    // The job ignores SIGTERM, and its grace period is an hour, so only the end of the lease can
    // kill it. A unit test checks the deadlines.
    let mut holder = server
        .command(&["lock", "/locks/a", "--ttl=4s", "--grace=1h", "--", "sh", "-c", began, &pid])
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    wait_for(Path::new(&pid));
    server.process.kill().expect("it runs");
    let status = wait::until_some("the exit", || holder.try_wait().expect("a child"));
    assert_eq!(status.code(), Some(124));
}

#[test]
#[cfg(unix)] // Windows has no `lock` or `lead`.
fn one_machine_leads_and_the_next_one_takes_over() {
    let server = Server::start();
    // Each job writes its id, unless the other job still runs.
    let job = r#"if test -s "$1" && kill -0 "$(cat "$1")"
        then echo overlap; else echo $$; fi > "$0"
        exec sleep 600"#;
    let lead = |name: &str, other: &str| {
        server
            .command(&["lead", "/job", "--ttl", "2s", "--", "sh", "-c", job])
            .args([server.path(name), server.path(other)])
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts")
    };
    let mut first = lead("first", "second");
    wait_for(Path::new(&server.path("first")));
    let mut second = lead("second", "first");
    wait::until_ok("two candidates", || {
        let candidates = server.say(&["ls", "/job"]);
        (candidates.lines().count() == 2).then_some(()).ok_or(candidates)
    });
    // A candidate that wrongly leads needs some time to start its command.
    thread::sleep(Duration::from_millis(200));
    first.kill().expect("it runs");
    first.wait().expect("it has ended");
    let started = wait_for(Path::new(&server.path("second")));
    second.kill().expect("it runs");
    second.wait().expect("it has ended");
    assert_ne!(started, "overlap\n");
}

#[test]
#[cfg(windows)]
fn lock_and_lead_refuse_on_windows() {
    for arguments in
        [&["lock", "/a", "--wait", "1s", "--", "cmd"][..], &["lead", "/a", "--", "cmd"]]
    {
        let output = quorate().args(arguments).output().expect("it runs");
        processes::assert_exit(&output, 125, "is not available on Windows");
    }
}

#[test]
fn a_backup_begins_a_new_cluster_and_a_store_is_read_without_a_change() {
    let mut server = Server::start();
    server.say(&["set", "/config/color", "blue"]);
    let status = server.say(&["status"]);
    assert!(status.contains("leader      member 1, in term"), "{status}");
    assert_eq!(server.say(&["members"]), "ID  ROLE    STATE  ADDRESS\n1   leader  asked\n");
    let (backup, password) = (server.path("backup"), server.path("password"));
    // A backup contains all data regardless of ACLs, so it requires a superuser.
    let refused = server.run(&["backup", &backup]);
    assert_eq!(refused.status.code(), Some(1), "all data is in it");
    server.say(&["--user", "super", "--password-file", &password, "backup", &backup]);
    let data = server.path("quorate");
    assert_eq!(server.run(&["inspect", &data]).status.code(), Some(1), "its member runs");
    server.process.kill().expect("it runs");
    server.process.wait().expect("it has ended");

    let files = |dir: &str| {
        let files = fs::read_dir(dir).expect("a folder").map(|it| it.expect("a file").path());
        let mut files: Vec<_> =
            files.map(|it| (it.clone(), fs::read(&it).expect("read"))).collect();
        files.sort();
        files
    };
    let before = files(&data);
    assert!(server.say(&["inspect", &data]).contains("every checksum holds"));
    assert_eq!(files(&data), before);

    let new = server.path("new");
    // A restore must accept a directory that has only `lost+found`, as a new volume does.
    fs::create_dir_all(Path::new(&new).join("lost+found")).expect("the root of a volume");
    server.say(&["restore", &backup, "--data", &new]);
    // A second restore must not overwrite the store.
    assert_eq!(
        server.run(&["restore", &backup, "--name", "b", "--data", &new]).status.code(),
        Some(1)
    );
    assert!(server.say(&["inspect", &new]).contains("every checksum holds"));
    // Restart the server on the restored store.
    fs::remove_dir_all(&data).expect("it is a folder");
    fs::rename(&new, &data).expect("both are folders");
    server.process = quorate()
        .args(["serve", "--config", &server.path("zoo.cfg")])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    server.wait_until_healthy();
    assert_eq!(server.say(&["get", "/config/color"]), "blue");
    // Inspect a copy of the old store in which the sector after a log segment's header is
    // overwritten.
    let segment = before.iter().find(|it| it.0.to_string_lossy().contains("wal-")).expect("a log");
    let (damaged, mut bytes) = (server.path("damaged"), segment.1.clone());
    bytes[512..1_024].fill(0x55);
    fs::create_dir(&damaged).expect("it is new");
    for (path, content) in &before {
        let content = if *path == segment.0 { &bytes } else { content };
        let name = path.file_name().expect("a file has a name");
        fs::write(Path::new(&damaged).join(name), content).expect("written");
    }
    let name = segment.0.file_name().expect("a file has a name");
    let file = Path::new(&damaged).join(name);
    let expected = format!("{} is corrupt", file.display());
    processes::assert_exit(&server.run(&["inspect", &damaged]), 1, &expected);
}

/// Three servers with the same `--peers`, whose data directories are `1`, `2` and `3`.
struct Ensemble {
    folder: TempDir,
    peers: [String; 3],
    processes: Vec<Child>,
}

impl Ensemble {
    /// Restores a backup that has `/color` into the directories of the given servers.
    fn restored(ids: &[&str]) -> Self {
        let old = Server::start();
        old.say(&["set", "/color", "blue"]);
        let (backup, password) = (old.path("backup"), old.path("password"));
        old.say(&["--user", "super", "--password-file", &password, "backup", &backup]);
        let folder = tempfile::tempdir().expect("a folder");
        for id in ids {
            let data = folder.path().join(id).display().to_string();
            old.say(&["restore", &backup, "--id", id, "--data", &data]);
        }
        let peers = ports::addresses();
        Self { folder, peers, processes: Vec::new() }
    }

    fn start(&mut self, id: usize) {
        let [one, two, three] = &self.peers;
        let process = quorate()
            .args(["serve", "--id", &id.to_string(), "--client", "127.0.0.1:0"])
            .args(["--peer", &self.peers[id - 1], "--peers", &format!("1={one},2={two},3={three}")])
            .args(["--found-at-once", "yes", "--data"])
            .arg(self.folder.path().join(id.to_string()))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.processes.push(process.expect("it starts"));
    }

    fn stop(&mut self) {
        for mut process in self.processes.drain(..) {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Repeats a command at one server until its output contains `expected`.
    fn wait_for(&self, id: usize, arguments: &[&str], expected: &str) {
        let arguments = [&["--connect", &self.peers[id - 1]], arguments].concat();
        wait_for_output(&arguments, |success, output| success && output.contains(expected));
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn empty_servers_join_the_one_with_the_restored_backup() {
    // A restored cluster serves only with a majority of the three configured servers, or two
    // restores of one backup would cause split brain.
    let mut ensemble = Ensemble::restored(&["1"]);
    ensemble.start(1);
    ensemble.wait_for(1, &["status"], "accepts no writes until it has 2 voters");
    ensemble.wait_for(1, &["status"], "the voters (1) differ from the configured ones (1, 2, 3)");
    ensemble.wait_for(1, &["status"], "the cluster depends on one voter");
    ensemble.wait_for(1, &["status", "--json"], r#""depends_on_one_voter":true"#);
    [2, 3].into_iter().for_each(|id| ensemble.start(id));
    ensemble.wait_for(1, &["status"], "3, of which 3 vote");
    ensemble.wait_for(1, &["status", "--json"], r#""depends_on_one_voter":false"#);
    // A later write makes the commit of the last promotion durable, so that servers 2 and 3 know
    // after their restart that they are voters.
    ensemble.wait_for(3, &["set", "/shape", "round"], "");
    ensemble.stop();

    // Servers 2 and 3 must have the data and a quorum without the restored one.
    [2, 3].into_iter().for_each(|id| ensemble.start(id));
    // `zookeeper` is the default name of a cluster of servers.
    ensemble.wait_for(3, &["--cluster", "zookeeper", "get", "/color"], "blue");
    ensemble.wait_for(2, &["set", "/color", "red"], "");
}

#[test]
fn servers_that_each_restored_the_backup_report_the_conflict() {
    let mut ensemble = Ensemble::restored(&["1", "2"]);
    [1, 2].into_iter().for_each(|id| ensemble.start(id));
    // `id` counts from 1, but `other` is the other server's index in `peers`.
    for (id, other) in [(1, 1), (2, 0)] {
        let conflict = format!("{} has the same cluster name", ensemble.peers[other]);
        ensemble.wait_for(id, &["status"], &conflict);
    }
}

#[test]
fn an_empty_server_completes_only_one_of_two_restored_clusters() {
    let mut ensemble = Ensemble::restored(&["1", "2"]);
    [3, 1, 2].into_iter().for_each(|id| ensemble.start(id));
    ensemble.wait_for(3, &["set", "/color", "red"], "");
    let is_alone = |peer: &&String| {
        let status = quorate().args(["--connect", peer, "status"]).output().expect("it runs");
        String::from_utf8_lossy(&status.stdout).contains("1, of which 1 vote")
    };
    wait::until_some("a cluster of one", || ensemble.peers.iter().find(is_alone));
}

#[test]
#[cfg(unix)] // It sets modes and changes its user.
fn inspect_reads_only_the_store_and_needs_no_write_access() {
    use std::os::unix::{fs::PermissionsExt as _, process::CommandExt as _};

    let mut server = Server::start();
    server.say(&["set", "/a", "1"]);
    server.process.kill().expect("it runs");
    server.process.wait().expect("it has ended");
    let set_mode = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the mode is set");
    };
    let data = server.folder.path().join("quorate");
    for entry in fs::read_dir(&data).expect("a directory") {
        set_mode(&entry.expect("a file").path(), 0o444);
    }
    // `inspect` must not open this unreadable file, which is not part of the store.
    fs::write(data.join("private"), "").expect("written");
    set_mode(&data.join("private"), 0);
    set_mode(&data, 0o755);
    set_mode(server.folder.path(), 0o755);
    let mut command = quorate();
    if rustix::process::geteuid().is_root() {
        // Root ignores file modes. Another user may not be able to reach the build directory.
        let program = Path::new(env!("CARGO_BIN_EXE_quorate"));
        let copy = server.folder.path().join("program");
        fs::hard_link(program, &copy)
            .or_else(|_| fs::copy(program, &copy).map(drop))
            .expect("a copy");
        command = Command::new(copy);
        // The ids of the user `nobody`.
        command.uid(65_534).gid(65_534);
    }
    let output = command.arg("inspect").arg(&data).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_last_instance_of_three_goes_on_after_a_rescue() {
    let folder = tempfile::tempdir().expect("a folder");
    let founders = Founders::new("rescue", 3, folder.path());
    let places = founders.addresses();
    // `left` is the instance that survives.
    let [left, lost @ ..] =
        [0, 1, 2].map(|index| founders.founder(index).start().expect("it starts"));
    left.put("/kept", "1").wait().expect("all is well");
    wait::until("the write", || left.get("/kept").wait().expect("all is well").is_some());
    let [first, second] = lost;
    first.stop().expect("it runs");
    let silent = format!("does not answer at {}", places[1]);
    let status = ["--connect", &places[0], "status"];
    wait_for_output(&status, |_, output| output.contains(&silent));
    second.stop().expect("it runs");
    wait::until("the loss of the leader", || {
        left.client().status().wait().expect("it runs").leader.is_none()
    });
    let alone = quorate().args(status).output().expect("it runs").stdout;
    let alone = String::from_utf8_lossy(&alone).into_owned();
    assert!(alone.contains("no leader: nothing can be written"), "{alone}");
    // A rescue continues the cluster from one survivor, given the addresses of the lost members.
    let rescue = |data: &Path, lost: &[String]| {
        let output = quorate().arg("rescue").arg("--data").arg(data).args(lost).output();
        output.expect("it runs").status.code()
    };
    // The command fails for a directory without a store. The running survivor then finds the
    // request in its own directory.
    assert_eq!(rescue(&folder.path().join("none"), &places[1..]), Some(1));
    // A rescue ends with its command, also after the survivor has begun it.
    let is_rescuing = || left.waiting().is_some_and(|reason| reason.starts_with("rescuing"));
    let mut command = quorate();
    command.arg("rescue").arg("--data").arg(founders.directory(0)).args(&places[1..]);
    let mut killed = command.stderr(std::process::Stdio::null()).spawn().expect("it runs");
    wait::until("the rescue", is_rescuing);
    killed.kill().and_then(|()| killed.wait()).expect("it is a child");
    wait::until("the end of the rescue", || !is_rescuing());
    assert!(left.client().status().wait().expect("it runs").predecessors.is_empty());
    assert_eq!(rescue(&founders.directory(0), &places[1..]), Some(0));
    let get = ["--connect", &places[0], "get", "/kept"];
    wait_for_output(&get, |_, output| output == "1");
}
