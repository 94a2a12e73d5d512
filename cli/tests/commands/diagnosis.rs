//! The answers that lead an operator from a symptom to its cause (cli/docs/jobs.md).
//!
//! Each test provokes a symptom on an `Operated` cluster, a single member in this process, and
//! reads the report of `quorate jobs` or another command. Restart delays of an hour keep a failed
//! job from restarting during a test.
#![expect(clippy::unwrap_used, reason = "a fixture that fails should fail its test")]

use std::{future::pending, process::Stdio, sync::mpsc, thread, time::Duration};

use fixtures::cluster::Founders;
use quorate::{
    Client, Consistency, Path, Service,
    internal::operating::RecentFailure,
    service::FailurePolicy,
    tree::{CreateMode, Quota, Rights},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::wait;

use crate::{
    operating::{Operated, path},
    processes::{Background, assert_exit},
    server::quorate,
};

impl Operated {
    /// Runs a command, and returns its standard output whatever its exit code is.
    fn text(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.run(arguments).stdout).unwrap()
    }

    /// Waits until the job at `path` has a single problem, which satisfies `is_expected`.
    fn sole_problem(&self, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        wait::until_ok("the problem", || {
            let jobs = self.json(&["jobs", "--problems"]);
            let job = jobs.iter().find(|job| job["path"] == path);
            match job.map(|job| job["problems"].as_array().unwrap().as_slice()) {
                Some([problem]) if is_expected(problem) => Ok(problem.clone()),
                _ => Err(format!("{jobs:?}")),
            }
        })
    }

    /// Writes the znodes of a schedule that has no candidate. `last` holds a time of 8 bytes.
    fn add_vacant_schedule(&self, path: &str) {
        self.member.put(path, "quorate:schedule").wait().unwrap();
        self.member.put(format!("{path}/last"), "12345678").wait().unwrap();
    }
}

#[test]
fn the_wait_of_a_holder_is_not_shown_as_the_time_that_it_has_held() {
    let cluster = Operated::start();
    // A bare session publishes no record, so the test can write one in its name.
    let session = cluster.member.client().open_session(wait::NEVER).wait().unwrap();
    cluster.contend(&session, "/lock/c-lock-", "");
    let holder = || cluster.json(&["jobs"])[0]["holders"][0].clone();
    cluster.member.put("/quorate/sessions", "").wait().unwrap();
    let record = path(&format!("/quorate/sessions/{}", session.id()));
    session.create(&record, "", CreateMode::Ephemeral).wait().unwrap();
    // The line `contended` names a lock for which the service has waited, by a checksum of its
    // path. `held` has the czxid of a claim and the time since its grant. `truncated` means that
    // the record omits lines.
    let contended = format!("contended {}\n", RecentFailure::checksum_of(&path("/lock")));
    let held = format!("{contended}held {} 0\n", holder()["czxid"].as_str().unwrap());
    // Each case is the further lines of the holder's record, whether `jobs` then knows when the
    // lock was granted, and whether it shows the holder as new, which means granted too recently to
    // be in the record. A service that has waited for a lock lists its claim under `held` once that
    // has lasted for a second.
    for (lines, is_exact, is_new) in [
        ("", true, false),
        (&contended, false, true),
        (&held, true, false),
        (&format!("{contended}truncated\n"), false, false),
    ] {
        let data = format!("quorate:session\nname web\nttl 1000\n{lines}");
        session.set(&record, data, None).wait().unwrap();
        assert_eq!(holder()["since_is_exact"], is_exact, "{lines}");
        assert_eq!(cluster.text(&["jobs"]).contains("  new  "), is_new, "{lines}");
    }
}

#[test]
fn a_script_learns_of_problems_and_of_a_misspelled_path_from_the_exit_code() {
    let cluster = Operated::start();
    // `/app` does not exist yet. The error explains that an idle lock has no znode either.
    for option in ["--problems", "--json", "--check"] {
        assert_exit(&cluster.run(&["jobs", "/app", option]), 3, "An idle lock");
    }
    let log = cluster.data.path().join("watch");
    let watch = Background::start(&mut cluster.command(&["jobs", "/app", "--watch"]), log);
    watch.wait_for("waiting: /app does not exist");
    assert_exit(&cluster.run(&["jobs", "--check"]), 0, "");

    cluster.add_vacant_schedule("/app/job");
    watch.wait_for("VACANT");
    assert_exit(&cluster.run(&["jobs", "--problems"]), 0, "");
    assert_exit(&cluster.run(&["jobs", "--check"]), 6, "found problems in 1 job");
    // A reader that has gone away, as in `jobs --check | head`, must not change the exit code.
    let mut unread = cluster.command(&["jobs", "--check"]);
    let mut unread = unread.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    drop(unread.stdout.take());
    assert_eq!(unread.wait().unwrap().code(), Some(6));

    // A check that cannot read the jobs must not pass.
    cluster.restrict("/app", Rights::ADMIN);
    assert_exit(&cluster.run(&["jobs", "--check"]), 1, "permission denied");
}

#[test]
fn a_job_that_awaits_its_restart_has_failed_and_is_not_vacant() {
    let cluster = Operated::start();
    cluster.member.set_name("web").unwrap();
    let hour = Duration::from_secs(3_600);
    let policy = FailurePolicy::restart(|_| {}).delays(hour, hour);
    let service = cluster.member.service().with_failure_policy(policy);
    // The leader's error has a terminal escape sequence, which the table must show escaped.
    let leader = service.clone();
    thread::spawn(move || leader.lead_blocking("/leader", |term| term.fail("no \u{1b}[2Jqueue")));
    thread::spawn(move || {
        // Of the three partitions, only number 1 fails.
        let group = service.partitions("/group", 3, |partition, term| async move {
            if partition == 1 {
                return term.fail("bad record");
            }
            pending().await
        });
        group.wait()
    });
    let problem = cluster.sole_problem("/group", |problem| problem["error"] == "bad record");
    let fields = ["problem", "partition", "partitions", "instance"].map(|key| &problem[key]);
    assert_eq!(json!(fields), json!(["failed", 1, [1], "web"]));
    cluster.sole_problem("/leader", |problem| problem["error"].is_string());
    let table = cluster.text(&["jobs"]);
    assert!(table.contains(r#"on web (1 in a row): "no \u{1b}[2Jqueue""#), "{table}");

    assert!(cluster.text(&["jobs", "/leader"]).contains("queue"));
    // The failure must not be stored as a child of the election's znode.
    assert_eq!(cluster.text(&["ls", "/leader"]), "", "Curator would take a child for the leader");

    // Without a policy, the failure outlasts the call and its session.
    let service = Service::new(cluster.member.client().clone());
    service.lead_blocking("/once", |term| term.fail("no disk")).unwrap_err();
    service.close().wait().unwrap();
    cluster.sole_problem("/once", |problem| problem["error"] == "no disk");
}

#[test]
#[cfg(unix)] // Windows has no `lead`.
fn a_command_that_keeps_crashing_has_failed_and_needs_no_further_permission() {
    let cluster = Operated::start();
    cluster.member.put("/app", "").wait().unwrap();
    cluster.restrict("/app", Rights::READ | Rights::CREATE | Rights::DELETE);
    let mut lead =
        cluster.command(&["lead", "/app/job", "--name", "web", "--", "sh", "-c", "exit 7"]);
    let _lead = Background::start(&mut lead, cluster.data.path().join("lead"));
    let is_repeated = |problem: &Value| {
        problem["error"].is_string() && !problem["detail"].to_string().contains("(1 in a row)")
    };
    let problem = cluster.sole_problem("/app/job", is_repeated);
    assert_eq!(problem["error"], "the command exited (exit status: 7)");
    assert_eq!(problem["instance"], "web");
}

#[test]
#[cfg(unix)] // Windows has no `lead`.
fn the_error_of_an_election_with_its_own_acl_is_neither_disclosed_nor_forged() {
    let cluster = Operated::start();
    cluster.member.put("/job", "").wait().unwrap();
    cluster.restrict("/job", Rights::READ | Rights::CREATE | Rights::DELETE);
    // A leader reports its failure in this sibling of the election, which is outside the ACL of
    // `/job`. The forged data has a header, an instance, a count of failures and a message.
    let znode = path("/job.quorate-failure");
    let forged = "quorate:failure\nweb\n1\nforged";
    let mode = CreateMode::Ttl(Duration::from_secs(3_600));
    cluster.member.client().create(&znode, forged, mode).wait().unwrap();
    assert_exit(&cluster.run(&["jobs", "--check"]), 0, "");

    let mut lead = cluster.command(&["lead", "/job", "--", "false"]);
    let _lead = Background::start(&mut lead, cluster.data.path().join("lead"));
    let problem = cluster.sole_problem("/job", |problem| problem["problem"] == "failed");
    // The report has neither the forged message nor the real one, and the leader has not written
    // its error to the sibling.
    assert_eq!(problem["error"], Value::Null);
    assert_eq!(cluster.member.get(znode.as_str()).wait().unwrap().unwrap(), forged);
}

#[test]
fn a_failure_never_takes_the_room_that_the_restart_needs() {
    let cluster = Operated::start();
    let hour = Duration::from_secs(3_600);
    let policy = FailurePolicy::restart(|_| {}).delays(hour, hour);
    // The error is stored only if the quota leaves room for 100 further znodes.
    for (tenant, znodes) in [("/tight", 3), ("/roomy", 200)] {
        let job = format!("{tenant}/job");
        cluster.member.put(job.as_str(), "").wait().unwrap();
        let quota = Quota { nodes_hard: Some(znodes), ..Quota::default() };
        cluster.member.client().set_quota(&path(tenant), Some(quota)).wait().unwrap();
        let service = cluster.member.service().with_failure_policy(policy.clone());
        thread::spawn(move || service.lead_blocking(job, |term| term.fail("no disk")));
    }
    cluster.sole_problem("/roomy/job", |problem| problem["error"] == "no disk");
    cluster.sole_problem("/tight/job", |problem| problem["problem"] == "failed");
    // A new candidate still fits into the quota.
    cluster.member.lead_blocking("/tight/job", |_| ()).unwrap();
}

#[test]
fn an_election_whose_job_has_finished_is_not_vacant() {
    let cluster = Operated::start();
    cluster.member.set_name("web").unwrap();
    let (finish, finished) = mpsc::channel::<()>();
    let service = cluster.member.service().clone();
    thread::spawn(move || service.lead_blocking("/migration", |_| finished.recv().unwrap()));
    wait::until("the leader", || cluster.text(&["jobs"]).contains("web ("));
    let log = cluster.data.path().join("watch");
    let watch = Background::start(&mut cluster.command(&["jobs", "--watch"]), log);
    watch.wait_for("/migration");
    finish.send(()).unwrap();
    watch.wait_for("there is no job");
}

#[test]
fn a_client_has_its_name_without_a_job_or_a_session() {
    let cluster = Operated::start();
    let remote = Client::connect([cluster.address()]).start().unwrap();
    // The remote client is renamed in the second round. The last client is the member's own.
    for (client, name) in [(&remote, "one"), (&remote, "two"), (cluster.member.client(), "own")] {
        Service::new(client.clone()).set_name(name).unwrap();
        let is_listed = || {
            let clients = cluster.json(&["clients", "--interval", "100ms"]);
            clients.iter().any(|client| client["name"] == name)
        };
        thread::scope(|scope| {
            // The client keeps making requests while `clients` samples the load.
            let operator = scope.spawn(|| wait::until(name, is_listed));
            while !operator.is_finished() {
                client.exists(&Path::root(), Consistency::Linearizable).wait().unwrap();
            }
        });
    }
}

#[test]
fn a_member_is_never_shown_by_its_id_alone() {
    for count in [1, 3] {
        let data = TempDir::new().unwrap();
        let founders = Founders::new("named", count, data.path());
        let members = founders.start(|builder| builder);
        let id_of = |member: &quorate::Member| {
            member.ready().wait().unwrap();
            member.client().status().wait().unwrap().id.to_string()
        };
        let ids = Vec::from_iter(members.iter().map(id_of));
        for asked in founders.addresses() {
            // There is no member 9, so the last command fails with a list of the members.
            for command in [&["health"][..], &["status"], &["members"], &["members", "remove", "9"]]
            {
                // A command looks up the addresses within a time limit, which a busy machine can
                // miss.
                wait::until_ok("addresses", || {
                    let output =
                        quorate().args(["--connect", asked]).args(command).output().unwrap();
                    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
                    // An id is bare if some line has it without the member's address.
                    let is_bare = |(id, address): (&String, &String)| {
                        text.lines().any(|line| line.contains(id) && !line.contains(address))
                    };
                    let has_id = ids.iter().any(|id| text.contains(id));
                    let has_bare_id = ids.iter().zip(founders.addresses()).any(is_bare);
                    if has_id && !has_bare_id { Ok(()) } else { Err(text) }
                });
            }
        }
    }
}
