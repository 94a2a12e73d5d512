//! `lock` and `lead`: no process of a job outlives its lock.
//!
//! The *holder* is the process `quorate lock` or `quorate lead`. Its child is the *supervisor*,
//! whose child is the *job*, the user's command. Either of the first two must end the job if the
//! other fails. A job therefore finds its supervisor in `$PPID`. Scripts run with `sh -c`, so the
//! argument after a script is its `$0`.

use std::{
    fs::{self, File},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use quorate::{
    Client, Consistency,
    node::{ReadOp, ReadOutcome},
};
use rustix::process::{Pid, Signal, kill_process};
use testkit::wait;

use crate::{
    Server,
    processes::{Background, assert_exit, stalled_output},
    wait_for,
};

/// A script whose worker ignores all signals that it can, and starts a process session of its own.
/// The worker writes its id to the file `$0`. It exits when the test's directory is deleted.
/// `ulimit` keeps SIGQUIT from leaving a core dump.
const DETACHED_WORKER: &str = r#"
    ulimit -c 0
    echo $PPID > "$0.supervisor"
    setsid sh -c 'trap "" HUP INT QUIT TERM; echo $$ > "$0"
        while test -e "$0"; do sleep 0.2; done' "$0" &
    wait"#;

/// The TTL for a test that waits for its expiry.
const SHORT_TTL: &str = "4s";
/// A TTL that outlasts any test, so that a handover proves a release.
const LONG_TTL: &str = "900s";

/// Starts [`DETACHED_WORKER`] under the lock `/NAME`, and waits until the worker runs.
fn start_worker(server: &Server, name: &str, ttl: &str, stdin: Stdio) -> Background {
    let file = server.path(name);
    let mut command = server.command(&["lock", &format!("/{name}"), "--ttl", ttl, "--grace=200ms"]);
    command.args(["--", "sh", "-c", DETACHED_WORKER, &file]).stdin(stdin);
    // The holder gets its own process group, as it would from a shell. The tests' own group may be
    // orphaned, and the kernel sends SIGHUP to the stopped holders in such a group when a job that
    // shares it exits.
    command.process_group(0);
    let holder = Background::start(&mut command, format!("{file}.log"));
    wait_for(Path::new(&file));
    holder
}

/// Checks that the worker is gone at the moment when the next holder gets the lock.
#[track_caller]
fn assert_no_overlap(server: &Server, name: &str) {
    let check = r#"! test -e "/proc/$(cat "$0")""#;
    let next =
        server.run(&["lock", &format!("/{name}"), "--", "sh", "-c", check, &server.path(name)]);
    assert!(next.status.success(), "{name}: {next:?}");
}

/// If the tests were started with these signals ignored, the holders must not inherit that.
fn stop_ignoring_signals() {
    for signal in [Signal::HUP, Signal::INT, Signal::QUIT] {
        signal_hook::flag::register_conditional_default(signal.as_raw(), Arc::new(true.into()))
            .expect("a handler");
    }
}

/// Returns a new pseudo-terminal, for a holder whose standard input is a terminal.
fn terminal() -> Stdio {
    File::options().read(true).write(true).open("/dev/ptmx").expect("a terminal").into()
}

/// Returns the supervisor of the job `name`, whose id the job has written to a file.
fn supervisor(server: &Server, name: &str) -> Pid {
    pid_in(&server.path(&format!("{name}.supervisor")))
}

#[test]
fn no_process_outlives_the_lock_whatever_signal_the_holder_gets() {
    let server = Server::start();
    stop_ignoring_signals();
    let mut holders = Vec::new();
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::KILL, Signal::STOP]
    {
        for (kind, stdin) in [("null", Stdio::null()), ("terminal", terminal())] {
            let name = format!("{kind}-{}", signal.as_raw());
            let holder = start_worker(&server, &name, SHORT_TTL, stdin);
            holder.signal(signal);
            holders.push((name, signal, holder));
        }
    }
    for (name, signal, holder) in &mut holders {
        assert_no_overlap(&server, name);
        if *signal == Signal::STOP {
            holder.signal(Signal::CONT);
            assert_eq!(holder.wait().code(), Some(124), "{}", holder.output());
        }
    }
}

#[test]
fn the_holder_ends_the_job_if_the_supervisor_cannot() {
    let mut server = Server::start();
    let mut holder = start_worker(&server, "killed", LONG_TTL, Stdio::null());
    kill_process(supervisor(&server, "killed"), Signal::KILL).expect("it runs");
    assert_no_overlap(&server, "killed");
    assert_eq!(holder.wait().code(), Some(125), "{}", holder.output());

    let mut holder = start_worker(&server, "stopped", SHORT_TTL, Stdio::null());
    // Without the server, the lease ends, and the stopped supervisor cannot kill the job for that.
    kill_process(supervisor(&server, "stopped"), Signal::STOP).expect("it runs");
    server.process.kill().expect("it runs");
    assert_eq!(holder.wait().code(), Some(124), "{}", holder.output());
    let worker = wait_for(Path::new(&server.path("stopped")));
    assert!(!Path::new("/proc").join(worker.trim()).exists());
}

#[test]
fn signals_are_forwarded_unchanged() {
    stop_ignoring_signals();
    let server = Server::start();
    let script = r#"for s in USR1 USR2; do trap "echo got $s" $s; done
        trap "echo got INT; exit" INT
        echo started; while :; do sleep 0.1; done"#;
    let mut command = server.command(&["lead", "/job", "--", "sh", "-c", script]);
    let mut leader = Background::start(&mut command, server.path("log"));
    leader.wait_for("started");
    for (signal, name) in [(Signal::USR1, "USR1"), (Signal::USR2, "USR2"), (Signal::INT, "INT")] {
        leader.signal(signal);
        leader.wait_for(&format!("got {name}"));
    }
    assert!(leader.wait().success());
}

#[test]
fn lock_dies_of_a_sigint_that_ends_its_wait_or_kills_its_command() {
    stop_ignoring_signals();
    let server = Server::start();
    let start = |name: &str, setup: &str| {
        let script = format!("{setup}; echo started; while :; do sleep 0.1; done");
        let arguments = ["lock", "/job", "--ttl", LONG_TTL, "--", "sh", "-c", &script];
        Background::start(&mut server.command(&arguments), server.path(name))
    };
    let mut holder = start("holder", ":");
    holder.wait_for("started");
    let mut waiter = start("waiter", ":");
    wait::until("the waiter", || server.say(&["ls", "/job"]).lines().count() == 2);
    for process in [&mut waiter, &mut holder] {
        process.signal(Signal::INT);
        assert_eq!(process.wait().signal(), Some(Signal::INT.as_raw()), "{}", process.output());
    }
    assert!(waiter.output().contains("interrupted waiting"), "{}", waiter.output());

    // This job starts only if both others have left the queue. It handles SIGINT, so `lock` exits
    // with its code and does not die of the signal.
    let mut handler = start("handler", "trap 'exit 130' INT");
    handler.wait_for("started");
    handler.signal(Signal::INT);
    assert_eq!(handler.wait().code(), Some(130));
}

#[test]
fn signals_that_are_ignored_at_the_start_stay_ignored() {
    let server = Server::start();
    let run = |job: &str| {
        let mut command = Command::new("sh");
        let script = r#"trap "" INT TERM; HOLDER=$$ exec "$0" lock /a -- sh -c "$1""#;
        command.args(["-c", script, env!("CARGO_BIN_EXE_quorate"), job]);
        command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", server.peer));
        command.output().expect("it runs")
    };
    // The job signals the holder and itself, and both survive. In the second run, it restores the
    // default action, and dies of SIGINT (2).
    assert_exit(&run("kill -INT $HOLDER $$; kill -TERM $HOLDER $$; exit 7"), 7, "");
    assert_exit(&run("exec env --default-signal sh -c 'kill -INT $$'"), 130, "");
}

#[test]
fn a_taken_lock_can_have_another_exit_code_than_a_lost_one() {
    let server = Server::start();
    // `-E` is short for `--conflict-exit-code`, the exit code if another process has the lock.
    let arguments = ["lock", "/job", "-E", "75", "--", "sh", "-c", "echo started; exec sleep 900"];
    let mut holder = Background::start(&mut server.command(&arguments), server.path("log"));
    holder.wait_for("started");
    let attempt = |code| {
        server.run(&["lock", "/job", "--wait=0", "--conflict-exit-code", code, "--", "false"])
    };
    assert_exit(&attempt("75"), 75, "timed out waiting for lock /job");
    let expected = attempt("0");
    assert!(expected.status.success() && expected.stderr.is_empty(), "{expected:?}");
    // Deleting its znode makes the holder lose the lock, which `-E` does not cover.
    server.say(&["rm", "-r", "--force", "/job"]);
    assert_eq!(holder.wait().code(), Some(124), "{}", holder.output());
}

#[test]
fn a_ttl_that_cannot_be_renewed_in_time_is_raised() {
    let server = Server::start();
    let client = Client::connect([format!("127.0.0.1:{}", server.peer)]).start().expect("valid");
    // The test uses `lead`, which unlike `lock` tries again if a busy machine delays a renewal.
    let mut command = server.command(&["lead", "/job", "--ttl=1", "--", "sleep", "900"]);
    let leader = Background::start(&mut command, server.path("log"));
    leader.wait_for("warning: --ttl 1s leaves no time to renew the session; using 2s");
    let ttl = wait::until_some("its session", || {
        let name = String::from_utf8(server.run(&["ls", "/job"]).stdout).ok()?;
        let claim = format!("/job/{}", name.lines().next()?).parse().ok()?;
        let lease = client.exists(&claim, Consistency::Linearizable).wait().ok()??.owner?;
        let answer = client.read(ReadOp::Lease(lease), Consistency::Linearizable).wait().ok()?;
        let ReadOutcome::Lease(stat) = answer.outcome else { return None };
        Some(stat.ttl)
    });
    assert_eq!(ttl, Duration::from_secs(2));
}

#[test]
fn a_job_under_nohup_still_ignores_sighup() {
    let server = Server::start();
    let output = Command::new("nohup")
        .args([env!("CARGO_BIN_EXE_quorate"), "--connect", &format!("127.0.0.1:{}", server.peer)])
        .args(["lock", "/job", "--", "sh", "-c", "kill -HUP $$"])
        .output();
    assert_exit(&output.expect("it runs"), 0, "");
}

#[test]
fn the_child_of_a_script_has_time_to_clean_up() {
    let server = Server::start();
    // The job is a shell that runs `child`, and dies of SIGTERM (15) at once. The final `:` keeps
    // that shell from replacing itself with the child.
    let child =
        "trap 'sleep 0.3; echo cleaned; exit' TERM; echo started; while :; do sleep 0.1; done";
    let mut command =
        server.command(&["lock", "/job", "--", "sh", "-c", r#"sh -c "$0"; :"#, child]);
    let mut holder = Background::start(&mut command, server.path("log"));
    holder.wait_for("started");
    holder.signal(Signal::TERM);
    assert_eq!(holder.wait().code(), Some(128 + 15));
    assert!(holder.output().contains("cleaned"), "{}", holder.output());
}

#[test]
fn the_command_has_the_input_and_the_exit_code_of_lock() {
    let server = Server::start();
    let input = server.path("input");
    fs::write(&input, "text").expect("written");
    let mut command = server.command(&["lock", "/job", "--", "sh", "-c", "cat >&2; exit 42"]);
    let output = command.stdin(File::open(&input).expect("it exists")).output();
    assert_exit(&output.expect("it runs"), 42, "text");
    assert_exit(&server.run(&["lock", "/job", "--", &input]), 126, "input");
    assert_exit(&server.run(&["lock", "/job", "--", &server.path("none")]), 127, "none");
    // The server grants a TTL of at most a day, which is less than a tenth of this one. A job is
    // killed a tenth of the TTL before its lease ends, so this job runs only if `lock` computes
    // that from the granted TTL.
    assert_exit(&server.run(&["lock", "/job", "--ttl=1000h", "--", "sleep", "0.2"]), 0, "");
}

#[test]
fn a_wait_of_zero_makes_one_attempt() {
    let mut server = Server::start();
    server.say(&["ls"]);
    let attempt = ["lock", "/job", "--wait", "0", "--", "true"];
    assert_exit(&server.run(&attempt), 0, "");
    let holder = start_worker(&server, "job", LONG_TTL, Stdio::null());
    assert_exit(&server.run(&attempt), 124, "timed out waiting for lock /job");
    drop(holder);
    server.process.kill().expect("it runs");
    // This message shows that `--wait` has ended the attempt, and not the request timeout.
    assert_exit(&server.run(&attempt), 5, "timed out waiting for lock /job");
}

#[test]
fn a_standby_runs_its_job_after_an_upgrade() {
    let server = Server::start();
    let mut leader = start_worker(&server, "job", LONG_TTL, Stdio::null());
    let installed = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let program = installed.path().join("quorate");
    fs::hard_link(env!("CARGO_BIN_EXE_quorate"), &program).expect("the same file system");
    let options = server.path("options");
    fs::write(&options, format!("connect = 127.0.0.1:{}\n", server.peer)).expect("written");
    let mut command = Command::new(&program);
    command.env("QUORATE_CONFIG", &options).args(["lead", "/job", "--", "echo", "took over"]);
    let standby = Background::start(command.stdin(Stdio::null()), server.path("standby"));
    wait::until_ok("two candidates", || {
        let candidates = server.say(&["ls", "/job"]);
        (candidates.lines().count() == 2).then_some(()).ok_or(candidates)
    });
    // The upgrade removes the program and changes its options while the standby waits. The standby
    // must need neither file to start its supervisor.
    fs::remove_file(&program).expect("it exists");
    fs::write(&options, "option-of-the-next-release = 1\n").expect("written");
    leader.signal(Signal::TERM);
    leader.wait();
    standby.wait_for("took over");
}

#[test]
fn an_ignored_sigchld_does_not_hide_the_end_of_the_job() {
    let server = Server::start();
    let mut command = Command::new("bash");
    command.args(["-c", r#"trap "" CHLD; exec "$0" lock /a -- sh -c "exit 7""#]);
    command.arg(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", server.peer));
    assert_eq!(Background::start(&mut command, server.path("log")).wait().code(), Some(7));
}

/// A job whose cleanup takes a second, and which prints a line for each SIGTERM. It writes its id
/// to the file `$0`.
const COUNTING_JOB: &str = r#"
    trap 'echo got TERM; left=${left:-10}' TERM
    echo $PPID > "$0.supervisor"
    echo $$ > "$0"
    while test "$left" != 0 -a -e "$0"; do
        sleep 0.1
        test -z "$left" || left=$((left - 1))
    done"#;

/// Waits until `file` has a process id, and returns it.
fn pid_in(file: &str) -> Pid {
    Pid::from_raw(wait_for(Path::new(file)).trim().parse().expect("a number")).expect("not 0")
}

#[test]
fn a_signal_to_all_processes_of_a_service_reaches_the_job_once() {
    let server = Server::start();
    let mut holders = Vec::new();
    // In the second case, a shell runs the job as its child. That wrapper dies of the signal at
    // once, which must not cause another signal either.
    let wrapper = r#"echo $PPID > "$1.parent"; sh -c "$0" "$1"; :"#;
    for (name, prefix) in [("direct", &[][..]), ("wrapped", &[wrapper])] {
        let file = server.path(name);
        let mut command = server.command(&["lead", &format!("/{name}"), "--", "sh", "-c"]);
        // systemd sets `INVOCATION_ID`, and signals every process of a service itself.
        command.args(prefix).args([COUNTING_JOB, &file]).env("INVOCATION_ID", "1");
        let holder = Background::start(&mut command, format!("{file}.log"));
        let mut others = vec![supervisor(&server, name), pid_in(&file)];
        if !prefix.is_empty() {
            // The wrapped job has written the id of the wrapper as its parent, so this is the
            // supervisor.
            others.insert(0, pid_in(&format!("{file}.parent")));
        }
        holder.signal(Signal::TERM);
        others.into_iter().for_each(|pid| kill_process(pid, Signal::TERM).expect("it runs"));
        holders.push(holder);
    }
    for mut holder in holders {
        // `lead` exits with 0, because a signal is its normal end.
        assert!(holder.wait().success());
        assert_eq!(holder.output().matches("got TERM").count(), 1, "{}", holder.output());
    }
}

#[test]
fn a_signal_to_only_the_holder_and_the_supervisor_still_stops_the_job() {
    let server = Server::start();
    let file = server.path("job");
    let mut command = server.command(&["lock", "/job", "--grace=300ms", "--", "sh", "-c"]);
    command.args([COUNTING_JOB, &file]).env_remove("INVOCATION_ID");
    let mut holder = Background::start(&mut command, server.path("log"));
    let supervisor = supervisor(&server, "job");
    holder.signal(Signal::TERM);
    kill_process(supervisor, Signal::TERM).expect("it runs");
    holder.wait();
    assert_eq!(holder.output().matches("got TERM").count(), 1, "{}", holder.output());
}

#[test]
fn a_stalled_standard_error_does_not_keep_a_leader_from_its_job() {
    let server = Server::start();
    let (stalled, _reader) = stalled_output();
    let mut command = server.command(&["lead", "/job", "--", "sh", "-c"]);
    // The job stops the holder, which is the parent of its supervisor.
    command.arg(r#"kill "$(cut -d' ' -f4 /proc/$PPID/stat)"; exec sleep 60"#);
    let mut holder = command.stderr(stalled).spawn().expect("it starts");
    assert!(wait::until_some("the exit", || holder.try_wait().expect("a child")).success());
}

#[test]
fn a_stalled_standard_error_does_not_prolong_a_job_that_cannot_be_executed() {
    let server = Server::start();
    let (stalled, _reader) = stalled_output();
    let mut command = server.command(&["lock", "/job", "--", &server.path("missing")]);
    let mut holder = command.stderr(stalled).spawn().expect("it starts");
    let status = wait::until_some("the exit", || holder.try_wait().expect("a child"));
    assert_eq!(status.code(), Some(127));
}

#[test]
fn a_short_wait_does_not_sit_out_a_cluster_that_is_down() {
    let mut server = Server::start();
    server.process.kill().expect("it runs");
    server.process.wait().expect("it is a child");
    let start = |wait: &str| {
        let mut command = server.command(&["lock", "/job", "--wait", wait, "--", "true"]);
        command.stderr(Stdio::null()).spawn().expect("it starts")
    };
    // A wait of 0 means one attempt, for which the cluster gets some seconds to respond. That
    // process must therefore outlast the one that waits for 100 ms.
    let mut patient = start("0");
    assert_eq!(start("100ms").wait().expect("it is a child").code(), Some(5));
    assert_eq!(patient.try_wait().expect("it is a child"), None);
    assert_eq!(patient.wait().expect("it is a child").code(), Some(5));
}

#[test]
fn lead_exits_if_its_secret_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = fixtures::cluster::Founders::new("orders", 1, folder.path());
    let secret = quorate::tcp::ClusterSecret::new("0123456789abcdef").unwrap();
    let member = cluster.founder(0).secret(secret).start().unwrap();
    member.ready().wait().unwrap();
    let file = folder.path().join("secret");
    std::fs::write(&file, "fedcba9876543210").unwrap();
    let mut command = crate::server::quorate();
    command.args(["--connect", &cluster.addresses()[0], "--secret-file"]).arg(file);
    assert_exit(&command.args(["lead", "/job", "--", "true"]).output().unwrap(), 5, "secret");
}
