//! `lock --permits`, `lock --shared` and `lock --write`.
//!
//! All jobs contend for `/job` on a single server, and `name` is the file that gets a job's output.
//! An `attempt` exits with 42 if it got the lock, with 124 if the lock was taken, with 1 if the
//! path is in use for another recipe, and with 5 if the server is down. A semaphore has Curator's
//! layout: holders are children of `/job/leases`, and waiters of `/job/locks`.
//!
//! An initial `ls` only checks that the server responds.

use std::{io::BufRead as _, process::Output};

use rustix::process::Signal;
use testkit::wait;

use crate::{
    Server,
    processes::{Background, assert_exit},
};

/// Starts a job that prints its token, and runs until it is signalled.
fn start(server: &Server, name: &str, options: &[&str]) -> Background {
    let mut command = server.command(&["lock", "/job"]);
    command.args(options).args(["--", "sh", "-c", "echo token $QUORATE_TOKEN; exec sleep 600"]);
    Background::start(&mut command, server.path(name))
}

/// Starts a job, and waits until it has the lock.
fn hold(server: &Server, name: &str, options: &[&str]) -> Background {
    let holder = start(server, name, options);
    holder.wait_for("token");
    holder
}

/// Ends a job with SIGTERM (15), which releases its lock.
fn release(mut holder: Background) {
    holder.signal(Signal::TERM);
    assert_eq!(holder.wait().code(), Some(128 + 15), "{}", holder.output());
}

/// Makes one attempt to run a command that exits with 42.
fn attempt(server: &Server, options: &[&str]) -> Output {
    server.run(&[&["lock", "/job", "--wait=0"], options, &["--", "sh", "-c", "exit 42"]].concat())
}

fn wait_for_children(server: &Server, path: &str, count: usize) {
    wait::until("the queue", || server.run(&["ls", path]).stdout.lines().count() == count);
}

const TIMED_OUT: &str = "timed out waiting for lock /job";

#[test]
fn permits_limit_the_number_of_jobs() {
    let server = Server::start();
    server.say(&["ls"]);
    let two = &["--permits=2"];
    let first = hold(&server, "first", two);
    assert_exit(&attempt(&server, two), 42, "");
    let second = hold(&server, "second", two);
    // Each holder has its own fencing token.
    assert_ne!(first.output(), second.output());
    assert_exit(&attempt(&server, two), 124, TIMED_OUT);
    // The path is a semaphore with the limit 2, so another limit and a plain lock are refused.
    assert_exit(&attempt(&server, &["--permits=3"]), 1, "semaphore 2");
    assert_exit(&attempt(&server, &[]), 1, "/job");

    let mut interrupted = start(&server, "interrupted", two);
    wait_for_children(&server, "/job/locks", 1);
    let third = start(&server, "third", two);
    wait_for_children(&server, "/job/locks", 2);
    assert_exit(&attempt(&server, two), 124, TIMED_OUT);
    interrupted.signal(Signal::TERM);
    assert_eq!(interrupted.wait().code(), Some(124));
    assert_eq!(third.output(), "");
    release(first);
    third.wait_for("token");
    [second, third].into_iter().for_each(release);
    assert_eq!(server.say(&["ls", "/job/leases"]), "");
}

#[test]
fn shared_jobs_overlap_each_other_but_no_plain_job() {
    let server = Server::start();
    server.say(&["ls"]);
    let shared = &["--shared"];
    let reader = hold(&server, "reader", shared);
    assert_exit(&attempt(&server, shared), 42, "");
    assert_exit(&attempt(&server, &[]), 124, TIMED_OUT);

    let writer = start(&server, "writer", &[]);
    wait_for_children(&server, "/job", 2);
    // A later reader does not overtake the writer.
    assert_exit(&attempt(&server, shared), 124, TIMED_OUT);
    assert_eq!(writer.output(), "");
    release(reader);
    writer.wait_for("token");
    assert_exit(&attempt(&server, shared), 124, TIMED_OUT);
    release(writer);
    assert_exit(&attempt(&server, shared), 42, "");
}

#[test]
fn a_write_lock_has_the_name_that_curator_expects_and_excludes_all_others() {
    let server = Server::start();
    server.say(&["ls"]);
    let writer = hold(&server, "writer", &["--write"]);
    let name = server.say(&["ls", "/job"]);
    // Curator recognizes the claim of a writer by this part of its name.
    assert!(name.contains("__WRIT__"), "{name}");
    for options in [&["--write"][..], &["--shared"], &[]] {
        assert_exit(&attempt(&server, options), 124, TIMED_OUT);
    }
    release(writer);
    for options in [&["--shared"][..], &[]] {
        let holder = hold(&server, "holder", options);
        assert_exit(&attempt(&server, &["--write"]), 124, TIMED_OUT);
        release(holder);
    }
    assert_exit(&attempt(&server, &["--write"]), 42, "");
    assert_exit(&attempt(&server, &["--write", "--shared"]), 2, "--write");
}

#[test]
fn a_job_is_killed_when_its_permit_or_shared_lock_is_lost() {
    for (option, parent) in [("--permits=2", "/job/leases"), ("--shared", "/job")] {
        let mut server = Server::start();
        let mut holder = hold(&server, "holder", &[option]);
        // This deletes the holder's claim, which is the only child of `parent`.
        let claim = format!("{parent}/{}", server.say(&["ls", parent]).trim());
        server.say(&["rm", "--force", &claim]);
        assert_eq!(holder.wait().code(), Some(124), "{}", holder.output());
        assert!(holder.output().contains("lost lock /job"), "{}", holder.output());

        server.process.kill().expect("it runs");
        assert_exit(&attempt(&server, &[option]), 5, TIMED_OUT);
    }
}

#[test]
fn invalid_permits_are_usage_errors() {
    for options in [&["--permits=0"][..], &["--permits=-1"], &["--permits=2", "--shared"]] {
        let output =
            crate::quorate().args(["lock", "/job"]).args(options).args(["--", "true"]).output();
        assert_exit(&output.expect("it runs"), 2, "--permits");
    }
}

#[test]
fn the_manuals_script_for_cron_runs_its_job_once_a_day() {
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/README.md");
    let manual = std::fs::read_to_string(manual).expect("it exists");
    let script = manual.split("```").find_map(|block| block.strip_prefix("sh\n#!/bin/sh\n"));
    let script = script.expect("the script").replace("./nightly-report.sh", "echo ran");
    let script = script.replace("quorate ", concat!(env!("CARGO_BIN_EXE_quorate"), " "));
    // The test passes the day as the first argument after the script, which `sh -c` puts into `$0`.
    let script = script.replace("$(date -u +%F)", "$0");
    let server = Server::start();
    for (day, output) in [("monday", "ran\n"), ("monday", ""), ("tuesday", "ran\n")] {
        assert_eq!(
            server.say(&["lock", "/job", "--wait=0", "--", "sh", "-c", &script, day]),
            output
        );
    }
}
