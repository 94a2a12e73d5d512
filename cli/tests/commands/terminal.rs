//! `lock` and `lead` below an interactive shell, on a terminal.
//!
//! Each test types into Bash through a pseudo-terminal, and waits for text on its screen. `$Q` is
//! the program. The prompt is the last exit code in brackets: `[0]` after a success, `[130]` after
//! SIGINT, and `[148]` when a command is stopped. `\x04` is Ctrl-D, which ends the input.
//!
//! A job *has the terminal* if its process group is in the foreground. `lock` hands the terminal
//! over at once to a *simple command*, which the shell runs directly and without a pipe or a
//! redirection, and otherwise when the job tries to read. Where a test says "whoever has the
//! terminal", it covers both a job that reads and one that does not.
//!
//! A long `--ttl` keeps the lock from expiring while the holder, the process `lock` or `lead`, is
//! stopped.
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

use std::{
    fs::File,
    io::{Read as _, Write as _},
    process::{Child, Command},
    sync::{Arc, Mutex},
    thread,
};

use rustix::{
    fs::{Mode, OFlags},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};
use testkit::wait;

use crate::Server;

/// An interactive Bash with job control.
struct Shell {
    process: Child,
    keyboard: File,
    screen: Arc<Mutex<String>>,
}

impl Shell {
    fn start(server: &Server) -> Self {
        let master =
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&master).and_then(|()| unlockpt(&master)).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let terminal =
            rustix::fs::open(ptsname(&master, []).unwrap(), flags, Mode::empty()).unwrap();
        let mut command = Command::new("env");
        // The tests may have been started in the background, with signals ignored, which `env`
        // undoes. `setsid` makes the terminal the controlling one, and `+H` turns history expansion
        // off.
        command.args([
            "--default-signal",
            "setsid",
            "--ctty",
            "bash",
            "--norc",
            "--noediting",
            "+H",
            "-i",
        ]);
        command.env("QUORATE_CONNECT", format!("127.0.0.1:{}", server.peer));
        command.env("Q", env!("CARGO_BIN_EXE_quorate")).env("HISTFILE", "").env("LC_ALL", "C");
        command.stdin(terminal.try_clone().unwrap()).stdout(terminal.try_clone().unwrap());
        let process = command.stderr(terminal).current_dir(server.folder.path()).spawn().unwrap();
        let keyboard = File::from(master);
        let mut output = keyboard.try_clone().unwrap();
        let screen = Arc::<Mutex<String>>::default();
        let shown = Arc::clone(&screen);
        thread::spawn(move || {
            let mut buffer = [0; 1024];
            while let Ok(count @ 1..) = output.read(&mut buffer) {
                shown.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..count]));
            }
        });
        let mut shell = Self { process, keyboard, screen };
        // Typed text must not appear on the screen, and a stopped job must be reported at once.
        shell.step("stty -echo; set -b; PS1='[$?]'\n", "[0]");
        shell
    }

    /// Types `keys`, and returns the output up to `expected`.
    #[track_caller]
    fn step(&mut self, keys: &str, expected: &str) -> String {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
        wait::until_ok(expected, || {
            let mut screen = self.screen.lock().unwrap();
            let end = screen.find(expected).ok_or_else(|| screen.clone())? + expected.len();
            Ok::<String, String>(screen.drain(..end).collect())
        })
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // When the shell dies, its jobs receive SIGHUP.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";
/// A job that echoes each line of its input.
const READER: &str = "sh -c 'echo ready; while read line; do echo got $line; done'";

#[test]
fn a_job_reads_from_the_terminal_and_a_script_gets_it_back() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    let script = r#"$Q lock /a -- head -n1 | tr a-z A-Z; echo next; read line; echo got $line"#;
    shell.step(&format!("sh -c '{script}'\nfirst\n"), "FIRST");
    shell.step("", "next");
    shell.step("second\n", "got second");
    shell.step("", "[0]");
}

#[test]
fn a_pager_in_the_pipeline_gets_the_terminal_while_the_job_runs() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    let job = "echo ready >&2; read line; echo $line; until test -e done; do sleep 0.1; done";
    let pager = "read line; echo piped $line; read key </dev/tty; echo key $key; touch done";
    shell.step(&format!("$Q lock /a -- sh -c '{job}' | sh -c '{pager}'\n"), "ready");
    shell.step("first\n", "piped first");
    shell.step("q\n", "key q");
    shell.step("", "[0]");
}

#[test]
fn ctrl_c_reaches_the_job_once_and_ends_lead_whoever_has_the_terminal() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    for first in ["true", "read line"] {
        // After the signal, the job sleeps for longer than the holder takes to forward one, so that
        // a second signal would show.
        let job = format!(
            r#"trap "echo interrupted; n=1" INT; echo started; {first}; echo ready
            until test -n "$n"; do sleep 0.1; done; sleep 1; echo over"#
        );
        shell.step(&format!("$Q lead /a -- sh -c '{job}' 2>log\n"), "started");
        shell.step(if first == "true" { "" } else { "line\n" }, "ready");
        // `lead` exits with 0, because a signal is the normal way to end it.
        let output = shell.step(CTRL_C, "[0]");
        assert!(output.matches("interrupted").count() == 1 && output.contains("over"), "{output}");
    }
}

#[test]
fn ctrl_c_ends_the_script_around_lock_whoever_has_the_terminal() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    for (first, input) in [("true", ""), ("read line", "line\n")] {
        let job = format!("echo started; {first}; echo ready; exec sleep 900");
        shell.step(&format!("bash -c '$Q lock /a -- sh -c \"{job}\"; echo next'\n"), "started");
        shell.step(input, "ready");
        let output = shell.step(CTRL_C, "]");
        assert!(output.ends_with("[130]") && !output.contains("next"), "{output}");
    }
}

#[test]
fn a_signal_to_the_process_group_reaches_the_job_once() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    // The job sleeps for a second after the signal, so that a forwarded second one would show.
    let job = r#"trap "echo signalled; n=1" INT; echo ready
        until test -n "$n"; do sleep 0.1; done; sleep 1; echo over"#;
    shell.step(&format!("$Q lock /a -- sh -c '{job}' &\n"), "ready");
    let output = shell.step("kill -INT %1\n", "over");
    assert_eq!(output.matches("signalled").count(), 1, "{output}");
}

#[test]
fn ctrl_z_stops_the_job_and_fg_continues_it_whoever_has_the_terminal() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    shell.step(&format!("$Q lock /a --ttl 100s -- {READER}\n"), "ready");
    shell.step("first\n", "got first");
    shell.step(CTRL_Z, "[148]");
    shell.step("fg\nsecond\n", "got second");
    shell.step("\x04", "[0]");

    let job = "echo $$ > pid; echo ready; exec sleep 100";
    shell.step(&format!("$Q lock /a --ttl 100s -- sh -c '{job}' 2>log\n"), "ready");
    shell.step(CTRL_Z, "[148]");
    let pid = crate::wait_for(&server.folder.path().join("pid"));
    // `T` is the state of a stopped process.
    let is_stopped =
        || std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap().contains(") T ");
    wait::until("a stopped job", is_stopped);
    // `fg` prints the command that it continues.
    shell.step("fg\n", "sleep 100");
    wait::until("a running job", || !is_stopped());
    shell.step(CTRL_C, "[130]");
}

#[test]
fn a_job_that_reads_in_the_background_stops_until_fg() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    shell.step(&format!("$Q lock /a --ttl 100s -- {READER} &\n"), "Stopped");
    shell.step("fg\nfirst\n", "got first");
    shell.step("\x04", "[0]");
}

#[test]
fn a_job_that_reads_without_a_shell_to_continue_it_does_not_keep_the_lock() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    let job = "echo ready; until test -e go; do sleep 0.1; done; read line </dev/tty";
    // The subshell exits at once, so no shell has the holder as a job.
    shell.step(&format!("($Q lock /a --ttl 900s -- sh -c '{job}' &)\n"), "ready");
    shell.step("touch go; $Q lock /a -- echo next\n", "next");
}

#[test]
fn a_job_gets_the_terminal_even_if_its_command_does_not_stop_for_it() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    // A read from the background stops only the reader. These wrappers keep running, so the
    // supervisor does not see its own child stop.
    for wrapper in ["timeout 900", "$Q lock /inner --"] {
        // With the redirection, the job gets the terminal only when it asks.
        shell.step(&format!("$Q lock /a -- {wrapper} {READER} 2>log\n"), "ready");
        shell.step("first\n", "got first");
        shell.step("\x04", "[0]");
    }
}

#[test]
fn a_job_that_stops_its_own_group_is_suspended() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    // The job sleeps first, because a SIGSTOP just after it has got the terminal is not taken for a
    // request to suspend it. The supervisor then stops the holder with SIGTSTP, hence `[148]`.
    let job = "echo ready; read line; sleep 1; kill -STOP 0; echo continued";
    shell.step(&format!("$Q lock /a --ttl 100s -- sh -c '{job}'\n"), "ready");
    shell.step("line\n", "[148]");
    shell.step("fg >/dev/null\n", "continued\r\n[0]");
}

#[test]
fn a_script_gets_the_terminal_back_from_a_job_whose_supervisor_is_killed() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    let job = "echo ready; read line; kill -KILL $PPID; sleep 900";
    std::fs::write(server.path("job"), job).unwrap();
    shell.step("sh -c '$Q lock /a -- sh job; echo code $?; read line; echo got $line'\n", "ready");
    // `lock` exits with 125 if its supervisor has failed.
    shell.step("first\n", "code 125");
    shell.step("second\n", "got second");
}

#[test]
fn a_simple_command_has_the_terminal_without_asking() {
    let server = Server::start();
    let mut shell = Shell::start(&server);
    // With SIGTTIN ignored, a read from the background fails instead of asking for the terminal.
    let job = r#"trap "" TTIN; echo ready; sleep 1; read line; echo got $line"#;
    shell.step(&format!("$Q lock /a -- sh -c '{job}'\n"), "ready");
    shell.step("first\n", "got first");
}

#[test]
fn jobs_fits_the_terminal_and_shows_problems_first_and_in_colour() {
    let server = Server::start();
    // These znodes look like a schedule without a candidate, and like a held lock.
    server.say(&["set", "/vacant", "quorate:schedule"]);
    server.say(&["set", "/vacant/last", "12345678"]);
    server.say(&["set", "/held/a-lock-0000000001", ""]);
    let piped = server.say(&["jobs"]);
    // Without a terminal, the problem is not moved to the top, and there is no colour.
    assert!(piped.find("/held") < piped.find("/vacant") && !piped.contains('\x1b'), "{piped}");

    let mut shell = Shell::start(&server);
    shell.step("unset NO_COLOR CLICOLOR CLICOLOR_FORCE; export TERM=xterm\n", "[0]");
    let coloured = shell.step("stty rows 24 cols 200; $Q jobs\n", "[0]");
    let problem = coloured.lines().find(|line| line.contains("VACANT")).unwrap();
    // This sequence selects red.
    assert!(problem.starts_with("\x1b[31m"), "{coloured:?}");
    for width in [30, 60] {
        let screen = shell.step(&format!("stty cols {width}; NO_COLOR=1 $Q jobs\n"), "[0]");
        assert!(screen.lines().all(|line| line.len() <= width), "{screen}");
        assert!(screen.find("VACANT").unwrap() < screen.find("/held").unwrap(), "{screen}");
        assert!(!screen.contains('\x1b'), "{screen:?}");
    }
}
