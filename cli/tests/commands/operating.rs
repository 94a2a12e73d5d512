//! The commands that show and control jobs (`jobs`, `drain`, `evict` and `schedule`), on holders
//! without a name and under ACLs. tests/operating covers the ordinary cases.
//!
//! A bare session publishes no report, so the tests use one in place of a ZooKeeper client. The
//! data `quorate:schedule` and a child `last` of 8 bytes make a znode look like a schedule.

use std::{
    process::{Command, Output},
    sync::mpsc,
    thread,
    time::{Duration, UNIX_EPOCH},
};

use fixtures::cluster::Founders;
use quorate::{
    Member, Path,
    service::{Layout, Schedule},
    tree::{Acl, CreateMode, Grant, Principal, Rights},
};
use serde_json::Value;
use tempfile::TempDir;
use testkit::wait;

use crate::{processes::assert_exit, server::quorate};

/// A cluster of one member in this process, to which the commands connect.
pub(crate) struct Operated {
    pub(crate) member: Member,
    pub(crate) data: TempDir,
}

impl Operated {
    pub(crate) fn start() -> Self {
        let data = TempDir::new().expect("a directory");
        let member = Founders::new("operated", 1, data.path()).start(|builder| builder).remove(0);
        member.ready().wait().expect("it is alone");
        Self { member, data }
    }

    pub(crate) fn address(&self) -> String {
        self.member.transport().local_addr().to_string()
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = quorate();
        command.args(["--connect", &self.address()]).args(arguments);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("it runs")
    }

    /// Runs a command with `--json`, and returns one value for each line. The command must succeed.
    pub(crate) fn json(&self, arguments: &[&str]) -> Vec<Value> {
        let output = self.run(&[arguments, &["--json"]].concat());
        assert!(output.status.success(), "{output:?}");
        let lines = String::from_utf8(output.stdout).expect("text");
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    /// Replaces the ACL of the znode at `text`, so that everyone has exactly `rights`.
    pub(crate) fn restrict(&self, text: &str, rights: Rights) {
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).expect("one entry");
        self.member.client().set_acl(&path(text), acl, None).wait().expect("it is open");
    }

    /// Joins a queue as a client of another library does, with a znode that begins with `prefix`.
    pub(crate) fn contend(&self, session: &quorate::Session, prefix: &str, data: &'static str) {
        let (queue, _) = prefix.rsplit_once('/').expect("it is absolute");
        self.member.create(queue, "").wait().expect("it is open");
        let prefix = Path::sequential_prefix(prefix).expect("it is valid");
        session.create_sequential(prefix, data, CreateMode::Ephemeral).wait().expect("it is open");
    }
}

pub(crate) fn path(text: &str) -> Path {
    text.parse().expect("it is valid")
}

#[test]
fn every_recipe_is_found_with_its_holders_and_waiters() {
    let cluster = Operated::start();
    let service = cluster.member.service();
    let kazoo = service.with_layout(Layout::Kazoo);
    // `permits` takes the limit and then the number to acquire, so the second claim at `/curator`
    // must wait. Each permit of the first claim counts as a holder.
    let locks = [
        ("/rw", service.read_lock("/rw")),
        ("/rw", service.read_lock("/rw")),
        ("/rw", service.write_lock("/rw")),
        ("/rw", service.read_lock("/rw")),
        ("/curator", service.permits("/curator", 3, 2)),
        ("/curator", service.permits("/curator", 3, 2)),
        ("/kazoo", kazoo.semaphore("/kazoo", 1)),
        ("/kazoo", kazoo.semaphore("/kazoo", 1)),
        ("/a/leader", kazoo.lock("/a/leader")),
    ];
    // Each claim is awaited before the next, which fixes the order of the queues.
    for (root, lock) in locks {
        let before = cluster.json(&["jobs"]);
        let claims = |jobs: &[Value]| {
            let job = jobs.iter().find(|job| job["path"] == root);
            let count = |key| job.and_then(|job| job[key].as_array()).map_or(0, Vec::len);
            count("holders") + count("waiters")
        };
        thread::spawn(move || lock.run(|_| std::future::pending::<()>()).wait());
        wait::until("the claim", || claims(&cluster.json(&["jobs"])) > claims(&before));
    }
    // One of the two participants arrives, and waits.
    let arrival = service.barrier("/gate", 2);
    thread::spawn(move || arrival.wait());
    // A child `last` alone does not make a schedule.
    service.put("/not/a/job/last", "12345678").wait().expect("it is open");
    let summary = |job: &Value| {
        let count = |key: &str| job[key].as_array().expect("a list").len();
        format!("{} {} {} {}", job["path"], job["kind"], count("holders"), count("waiters"))
            .replace('"', "")
    };
    // The path and kind of each job, and the numbers of its holders and waiters.
    let expected = [
        "/a/leader lock 1 0",
        "/curator semaphore 2 1",
        "/gate barrier 0 1",
        "/kazoo semaphore 1 1",
        "/rw rw-lock 2 2",
    ];
    wait::until_ok("all jobs", || {
        let found: Vec<String> = cluster.json(&["jobs"]).iter().map(summary).collect();
        (found == expected).then_some(()).ok_or(format!("{found:?}"))
    });
}

#[test]
fn a_holder_without_a_record_is_shown_by_its_data_and_evicted_after_its_real_ttl() {
    let cluster = Operated::start();
    let client = cluster.member.client();
    let session = client.open_session(Duration::from_secs(4)).wait().expect("there is room");
    // The holder's data has a terminal escape sequence, which the table must show escaped.
    cluster.contend(&session, "/lock/c-lock-", "old \u{1b}[2J");
    // A record counts only if its own session has created it.
    let forger = client.open_session(wait::NEVER).wait().expect("there is room");
    cluster.member.put("/quorate/sessions", "").wait().expect("it is open");
    let record = path(&format!("/quorate/sessions/{}", session.id()));
    let forged = "quorate:session\nname forged\nttl 1\n";
    forger.create(&record, forged, CreateMode::Ephemeral).wait().expect("it is open");

    let table = String::from_utf8(cluster.run(&["jobs"]).stdout).expect("text");
    assert!(table.contains(&format!("session {} \"old \\u{{1b}}[2J\"", session.id())), "{table}");
    // Without a record, only the time at which the holder began to wait is known, and not that of
    // the grant.
    assert_eq!(cluster.json(&["jobs"])[0]["holders"][0]["since_is_exact"], false);
    assert_exit(&cluster.run(&["drain", "forged"]), 1, "no running instance is named");
    assert_exit(&cluster.run(&["evict", "/nothing"]), 3, "there is no job at /nothing");

    // Listing the clients needs the ADMIN permission on the root. Without that list, the holder may
    // be a ZooKeeper client, which would not notice its eviction, so `--force` is required.
    cluster.restrict("/", Rights::READ);
    assert_exit(&cluster.run(&["clients"]), 1, "requires the ADMIN permission");
    assert_exit(&cluster.run(&["evict", "/lock", "--delay", "1ms"]), 1, "may not notice");
    // `--delay` is only a lower bound for the wait. The member reports the session's real TTL.
    let eviction = &cluster.json(&["evict", "/lock", "--delay", "1ms", "--force"])[0];
    assert_eq!((&eviction["evicted"], &eviction["ttl_ms"]), (&1.into(), &4_000.into()));
    assert_eq!(cluster.json(&["jobs"]), Vec::<Value>::new());
}

#[test]
fn a_schedule_with_an_unnamed_candidate_takes_commands_and_acls_hide_jobs() {
    let cluster = Operated::start();
    let service = cluster.member.service().clone();
    let hourly = Schedule::every(Duration::from_secs(3_600));
    thread::spawn(move || service.schedule_blocking("/hidden/job", hourly, |_, _| {}));
    wait::until("its leader", || {
        cluster.json(&["jobs"]).first().is_some_and(|job| job["holders"][0]["name"].is_string())
    });
    let session = cluster.member.client().open_session(wait::NEVER).wait().expect("there is room");
    cluster.contend(&session, "/hidden/job/leader/c-latch-", "quorate:scheduler v6-1-2");
    wait::until("the candidate", || cluster.json(&["jobs"])[0]["waiters"][0].is_object());
    assert_eq!(cluster.json(&["schedule", "resume", "/hidden/job"])[0]["changed"], false);
    assert_eq!(cluster.json(&["schedule", "pause", "/hidden/job"])[0]["changed"], true);
    assert_eq!(cluster.json(&["jobs"])[0]["problems"][0]["problem"], "paused");
    session.close().wait().expect("it is open");

    // Of these commands, only those that select an instance need the names.
    cluster.restrict("/quorate/sessions", Rights::CREATE | Rights::WRITE);
    cluster.restrict("/", Rights::READ);
    assert_eq!(cluster.json(&["schedule", "run", "/hidden/job"])[0]["changed"], true);
    for command in [["evict", "/hidden/job"], ["drain", "a"]] {
        assert_exit(&cluster.run(&command), 1, "require permission 'r' on /quorate/sessions");
    }

    cluster.restrict("/hidden", Rights::ADMIN);
    // The two hidden znodes are `/hidden` and `/quorate/sessions`.
    for command in ["jobs", "du"] {
        let output = cluster.run(&[command]);
        assert!(!String::from_utf8_lossy(&output.stdout).contains("/job"), "{output:?}");
        assert_exit(&output, 0, "ACLs hide the contents of 2 znodes");
    }
}

#[test]
fn a_lost_time_is_a_problem_until_it_is_run_again() {
    let cluster = Operated::start();
    // The schedule has been without an instance since before its two due times, which are 01:25 and
    // 01:30 on 2026-01-15. Its `last` time is 01:20.
    let first = UNIX_EPOCH + Duration::from_secs(1_768_440_300);
    let due = UNIX_EPOCH + Duration::from_secs(1_768_440_600);
    cluster.member.put("/job", "quorate:schedule").wait().expect("it is open");
    // `last` is written twice, because at version 0 it would count as a new schedule's, which no
    // leader has written yet.
    for last in [0, 1_768_440_000_000_u64] {
        cluster.member.put("/job/last", last.to_be_bytes().to_vec()).wait().expect("it is open");
    }
    let twice = Schedule::from_fn(move |after| [first, due].into_iter().find(|time| *time > after));
    let schedule = twice.max_delay(Duration::from_secs(60));
    let service = cluster.member.service().clone();
    let (ran, runs) = mpsc::channel();
    thread::spawn(move || service.schedule_blocking("/job", schedule, |due, _| _ = ran.send(due)));
    let problems = || cluster.json(&["jobs", "/job"])[0]["problems"].clone();
    wait::until("the loss", || problems()[0]["problem"] == "lost");
    let times = "2026-01-15T01:25:00Z to 2026-01-15T01:30:00Z";
    assert_eq!(problems()[0]["detail"], format!("each run from {times} was missed"));
    let table = String::from_utf8(cluster.run(&["schedule", "/job"]).stdout).expect("it is text");
    assert!(table.contains(&format!("{times}  missed")), "{table}");

    let run = |due| cluster.run(&["schedule", "run", "/job", "--due", due]);
    assert_exit(&run("2026-01-15 01:30:00"), 2, "must be in UTC");
    assert_exit(&run("2999-01-15T01:30:00Z"), 1, "not after now");
    let outcomes = || cluster.json(&["schedule", "/job"])[0]["outcomes"].clone();
    // The success of the first time does not make up for the loss of the second.
    assert!(run("2026-01-15T01:25:00Z").status.success());
    wait::until("the first run", || outcomes()[1]["outcome"] == "done");
    assert_eq!(problems()[0]["problem"], "lost");
    assert!(run("2026-01-15T01:30:00Z").status.success());
    wait::until("the second run", || outcomes()[2]["outcome"] == "done");
    assert_eq!(runs.try_iter().last(), Some(due));
    assert_eq!(problems(), Value::Array(Vec::new()));
    assert_eq!(outcomes()[0]["outcome"], "missed");

    for (command, is_paused) in [("pause", true), ("resume", false)] {
        // Repeating a command changes nothing.
        for has_changed in [true, false] {
            assert_eq!(cluster.json(&["schedule", command, "/job"])[0]["changed"], has_changed);
            assert_eq!(cluster.json(&["schedule", "/job"])[0]["paused"], is_paused);
        }
    }
}

#[test]
fn a_delay_does_not_shorten_a_published_ttl_and_a_placeholder_is_not_evicted() {
    let cluster = Operated::start();
    let service =
        quorate::Service::with_ttl(cluster.member.client().clone(), Duration::from_secs(3));
    thread::spawn(move || {
        service.partitions("/group", 1, |_, _| std::future::pending::<()>()).wait()
    });
    let holder = || cluster.json(&["jobs"]).first().map(|job| job["holders"][0].clone());
    wait::until("its owner", || holder().is_some_and(|holder| holder["name"].is_string()));
    thread::scope(|scope| {
        // The eviction must wait for the published TTL of 3 s. Meanwhile, its placeholder is shown
        // as a holder without a name.
        let first = scope.spawn(|| cluster.json(&["evict", "/group", "--delay", "1ms"]));
        wait::until("the placeholder", || holder().is_some_and(|holder| holder["name"].is_null()));
        let table = cluster.run(&["jobs"]).stdout;
        assert!(String::from_utf8_lossy(&table).contains("being evicted") || first.is_finished());
        assert_eq!(first.join().expect("it succeeds")[0]["ttl_ms"], 3_000);
    });
}

#[test]
fn odd_znodes_and_acls_do_not_defeat_the_commands() {
    let cluster = Operated::start();
    // The path of `last` just fits the limit of a path, but those of the schedule's other znodes
    // would not.
    let long = format!("/{}", "x".repeat(65_528));
    cluster.member.put(&*long, "quorate:schedule").wait().expect("it fits");
    cluster.member.put(format!("{long}/last"), "").wait().expect("it fits");
    assert_eq!(cluster.json(&["jobs"]), Vec::<Value>::new());

    // Without the WRITE permission, a repeated drain must still succeed.
    cluster.member.put("/quorate/drained", "").wait().expect("it is open");
    cluster.restrict("/quorate/drained", Rights::READ | Rights::CREATE | Rights::DELETE);
    for _ in 0..2 {
        assert_eq!(cluster.json(&["drain", "absent", "--force"])[0]["drained"], true);
    }

    cluster.member.put("/job", "quorate:schedule").wait().expect("it is open");
    cluster.member.put("/job/last", "12345678").wait().expect("it is open");
    // This znode pauses the schedule. If it cannot be read, the command must fail.
    cluster.member.put("/job/quorate-paused", "").wait().expect("it is open");
    cluster.restrict("/job/quorate-paused", Rights::WRITE);
    assert_exit(&cluster.run(&["schedule", "pause", "/job"]), 1, "permission");
}

#[test]
fn a_drain_without_acls_has_one_marker_for_all_jobs() {
    let cluster = Operated::start();
    // `--force` allows a name that no instance has.
    let drain = &cluster.json(&["drain", "--force", "web"])[0];
    assert_eq!(drain["markers"], serde_json::json!(["/quorate/drained/web"]));
    assert_eq!(cluster.json(&["undrain", "web"])[0]["was_drained"], true);
    assert_eq!(cluster.json(&["undrain", "web"])[0]["was_drained"], false);
}
