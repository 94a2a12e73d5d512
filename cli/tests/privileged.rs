//! Tests that need abilities which some systems deny: mount namespaces, other users, and IPv6 on
//! loopback.
//!
//! They run only when they are named, with `--test privileged`, and fail if an ability is missing.
//!
//! An empty file system at `/proc` stands for a container without one, and elsewhere for a disk
//! that is almost full. A job's parent (`$PPID`) is its supervisor, whose death makes `lock` exit
//! with 125.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

#[expect(dead_code, reason = "the tests of `commands` use the rest")]
#[path = "commands/import/files.rs"]
mod files;
#[expect(dead_code, reason = "the tests of `commands` use the rest")]
#[path = "commands/processes.rs"]
mod processes;
#[path = "commands/server.rs"]
mod server;

use std::{
    env, fs,
    net::{TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::Path,
    process::{Command, Stdio},
};

use testkit::{ports, wait};

use self::{
    files::{Snapshot, Znode, write_log, znode},
    processes::{Background, assert_exit},
    server::{Server, quorate},
};

#[test]
fn a_job_runs_without_proc() {
    let server = Server::start();
    let directory = Path::new(PROGRAM).parent().unwrap();
    let path = format!("{}:{}", directory.display(), env::var("PATH").unwrap());
    // `lock` starts the supervisor from its own program. Without `/proc`, it must find that by the
    // name with which it was called.
    for name in [PROGRAM, "./quorate", "quorate"] {
        let mut command = with_empty_mount(Path::new("/proc"), name);
        command.current_dir(directory).env("PATH", &path);
        command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", server.peer));
        let output = command.args(["lock", "/job", "--", "sh", "-c", "exit 7"]).output();
        assert_exit(&output.unwrap(), 7, "warning: /proc is missing");
    }
}

#[test]
fn without_proc_a_job_keeps_nohup_and_ends_whole_on_a_terminal() {
    let server = Server::start();
    // Returns a `lock` that runs `script`. It is started by the program `prefix`, where `env`
    // stands for none.
    let lock = |prefix: &str, script: &str| {
        let mut command = with_empty_mount(Path::new("/proc"), prefix);
        command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", server.peer));
        command.args([PROGRAM, "lock", "/job", "--grace=200ms", "--", "sh", "-c", script]);
        command
    };
    // The job must inherit from `nohup` that SIGHUP is ignored, and so survives this signal.
    assert_exit(&lock("nohup", "kill -HUP $$").output().unwrap(), 0, "/proc is missing");

    let file = server.path("child");
    // The job leaves a child behind, and writes its id to `file`. That child must end with the
    // lock.
    let script = r#"sleep 100 >/dev/null 2>&1 & echo $! > "$0""#;
    // Opening `/dev/ptmx` creates a pseudoterminal, which becomes the standard input.
    let terminal = fs::File::options().read(true).write(true).open("/dev/ptmx").unwrap();
    assert_exit(&lock("env", script).arg(&file).stdin(terminal).output().unwrap(), 0, "");
    // The state `Z` is that of a zombie: it has ended, but nobody has reaped it yet.
    let is_gone = || {
        let child = fs::read_to_string(&file).unwrap();
        let stat = fs::read_to_string(Path::new("/proc").join(child.trim()).join("stat"));
        stat.map_or(true, |stat| stat.contains(") Z "))
    };
    assert!(is_gone());

    // The child must also end if the job kills its supervisor.
    let script = format!("{script}; sleep 1; kill -KILL $PPID");
    assert_exit(&lock("env", &script).arg(&file).output().unwrap(), 125, "supervisor");
    wait::until("the end of the child", is_gone);
}

#[test]
fn a_server_without_a_secret_admits_only_its_own_user_and_root() {
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    // Other users may be unable to reach the build directory.
    let program = folder.path().join("quorate");
    fs::copy(PROGRAM, &program).unwrap();
    let run_as = |user: u32| {
        let mut command = Command::new(&program);
        command.uid(user).gid(user).current_dir(&folder);
        command
    };
    let [owner, stranger] = [60_001, 60_002];
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::port()));
    let serve = |user: u32, id: &str, peer: &str, peers: &str| {
        let mut command = run_as(user);
        command.args(["serve", "--id", id, "--data", &format!("data-{user}-{id}")]);
        command.args(["--client", &format!("127.0.0.1:{}", ports::port())]);
        command.args(["--peer", peer, "--peers", peers, "--found-at-once", "yes"]);
        Background::start(&mut command, folder.path().join(format!("log-{user}-{id}")))
    };
    let set = |user| run_as(user).args(["--connect", &first, "set", "/a", "1"]).output().unwrap();

    let alone = serve(owner, "1", &first, &format!("1={first}"));
    wait::until("its own user writes", || set(owner).status.success());
    assert_exit(&set(0), 0, "");
    assert_exit(&set(stranger), 5, "set a secret");
    drop(alone);

    // In its namespace, this server has the id under which it sees all other users.
    let mut unmapped = Command::new("unshare");
    unmapped.args(["--map-user=65534", "--map-group=65534", PROGRAM, "serve", "--id=1"]);
    unmapped
        .args(["--client=127.0.0.1:0", "--peer", &first, "--data"])
        .arg(folder.path().join("unmapped"));
    let unmapped = Background::start(&mut unmapped, folder.path().join("log-unmapped"));
    assert_exit(&set(stranger), 5, "set a secret");
    drop(unmapped);

    // A member does not talk to another user's process that listens at the address of a peer.
    // That process admits it, because it runs as root.
    let peers = format!("1={first},2={second}");
    let _squatter = serve(stranger, "2", &second, &peers);
    serve(0, "1", &first, &peers).wait_for("the address belongs to a process of user 60002");
}

#[test]
fn a_full_disk_is_named_by_import() {
    let source = tempfile::tempdir().unwrap();
    let large = |path| Znode { data: Some(&[7; VALUE_BYTES]), ..znode(path) };
    // These are ZooKeeper's files: a snapshot at zxid 1, and an empty log from zxid 2.
    Snapshot { znodes: &PATHS.map(large), ..Snapshot::default() }.write(source.path(), 1);
    write_log(source.path(), 2, &[]);
    let small = tempfile::tempdir().unwrap();
    let mut import = with_empty_mount(small.path(), PROGRAM);
    import.args(["import", "--id=1", "--from-data"]).arg(source.path());
    let output = import.arg("--data").arg(small.path().join("new")).output().unwrap();
    assert_exit(&output, 1, "space");
    assert_exit(&output, 1, "nothing was written");
}

#[test]
fn a_full_disk_is_named_by_restore() {
    let server = Server::start();
    let value = server.path("value");
    fs::write(&value, vec![7; VALUE_BYTES]).unwrap();
    for path in PATHS {
        server.say(&["set", path, "--file", &value]);
    }
    let backup = server.path("backup");
    server.say(&[
        "--user",
        "super",
        "--password-file",
        &server.path("password"),
        "backup",
        &backup,
    ]);
    let small = tempfile::tempdir().unwrap();
    let mut restore = with_empty_mount(small.path(), PROGRAM);
    restore.args(["restore", &backup, "--data"]).arg(small.path().join("new"));
    Background::start(&mut restore, server.path("output")).wait_for("free space");
}

#[test]
fn the_wildcard_of_either_family_serves_both() {
    TcpListener::bind("[::1]:0").expect("this test needs IPv6: enable it on the loopback device");
    let data = tempfile::tempdir().unwrap();
    let client = ports::port();
    let http = ports::port();
    let config = data.path().join("zoo.cfg");
    let lines = format!("dataDir={}\nclientPort={client}\n", data.path().display());
    fs::write(&config, lines + "clientPortAddress=0.0.0.0\nquorate.allowAnonymousClients=true\n")
        .unwrap();
    let mut serve = quorate();
    serve.args(["serve", "--id=1", &format!("--http=[::]:{http}"), "--config"]).arg(config);
    let _server = Background::start(&mut serve, data.path().join("log"));
    for port in [client, http] {
        for host in ["127.0.0.1", "::1"] {
            wait::until_ok(&format!("port {port} at {host}"), || TcpStream::connect((host, port)));
        }
    }
}

/// Returns a command that runs `program` with an empty file system of 5 MB at `target`.
fn with_empty_mount(target: &Path, program: &str) -> Command {
    let command = |program| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c"]);
        command.arg(r#"mount -t tmpfs -o size=5m none "$0" && exec "$@""#);
        command.arg(target).arg(program).stdin(Stdio::null());
        command
    };
    // A trial run tells a missing ability from a failure of the program under test.
    let trial = command("true").output();
    assert!(
        trial.as_ref().is_ok_and(|output| output.status.success()),
        "this test needs `unshare` and user namespaces: run it as root, or on Ubuntu allow them \
         with `sysctl kernel.apparmor_restrict_unprivileged_userns=0`: {trial:?}"
    );
    command(program)
}

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");
/// Together, the values of these znodes do not fit into the small file system.
const PATHS: [&str; 8] = ["/a", "/b", "/c", "/d", "/e", "/f", "/g", "/h"];
const VALUE_BYTES: usize = 1_000_000;

#[test]
fn lock_reports_sigint_as_the_first_process_of_a_namespace() {
    let server = Server::start();
    let mut command = Command::new("unshare");
    // Process 1 cannot kill itself with SIGINT, so `lock` must exit with 128 + 2 instead.
    // `env --default-signal` keeps it from inheriting an ignored SIGINT.
    command.args(["--map-root-user", "--pid", "--fork", "--mount-proc", "env", "--default-signal"]);
    command.args([env!("CARGO_BIN_EXE_quorate"), "lock", "/a", "--", "sh", "-c", "kill -INT $$"]);
    command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", server.peer));
    let output = command.output().expect("it runs");
    assert_eq!(output.status.code(), Some(130), "{output:?}");
}
