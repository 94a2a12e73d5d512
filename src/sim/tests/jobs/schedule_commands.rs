//! An operator's commands to a schedule (docs/schedules.md).
//!
//! The commands are znodes below `/job`, which these tests write directly. An empty
//! `quorate-paused` pauses the schedule. Writing `RESUME` to it skips the times of the pause, and
//! deleting it catches up with them. `quorate-run` requests one run now. The leader is that of the
//! schedule, except in the one test about the causes of Raft elections, which an operator also
//! sees.

use std::time::SystemTime;

use super::{
    operating::{TTL, each_way},
    *,
};
use crate::{
    base::op::{Acl, Grant, Op, Principal, Rights},
    service::{
        Schedule,
        operating::{RESUME, Run, RunOutcome},
    },
};

/// A schedule on two instances, whose runs take 300 ms and must not overlap.
struct Scheduled {
    fleet: Fleet,
    operator: Service,
    /// The due time of each run in milliseconds, or 0 if it has overlapped with another.
    runs: Log<u64>,
    _calls: [Task<Result<(), Error>>; 2],
}

impl Scheduled {
    /// Returns once the second run has begun.
    fn new(builder: Builder, schedule: Schedule) -> Self {
        let mut fleet = Fleet::of(builder);
        let runs = Log::new();
        let calls = Self::start(&mut fleet, &schedule, &runs);
        fleet.until(|| runs.len() == 2);
        Self { operator: fleet.service(0), fleet, runs, _calls: calls }
    }

    fn start(
        fleet: &mut Fleet,
        schedule: &Schedule,
        runs: &Log<u64>,
    ) -> [Task<Result<(), Error>>; 2] {
        let terms = Log::<Term>::new();
        [0, 1].map(|index| {
            let service = fleet.service(index);
            let (runs, terms, clock) = (runs.clone(), terms.clone(), service.clone());
            let job = move |due: SystemTime, term: Term| {
                let overlaps = terms.entries().iter().any(Term::is_held);
                terms.push(term);
                let due = due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64;
                runs.push(if overlaps { 0 } else { due });
                async move { drop(clock.sleep(300 * MS).await) }
            };
            fleet.spawn(service.schedule("/job", schedule.clone(), job))
        })
    }

    /// Writes the command `quorate-<name>`.
    fn put(&mut self, name: &str, data: &'static [u8]) {
        self.fleet.wait(self.operator.put(format!("/job/quorate-{name}"), data)).unwrap();
    }

    fn get(&mut self, name: &str) -> Option<bytes::Bytes> {
        self.fleet.wait(self.operator.get(format!("/job/{name}"))).unwrap()
    }

    /// Returns the distances between the due times so far, in seconds.
    fn gaps(&self) -> Vec<u64> {
        self.runs.entries().windows(2).map(|pair| (pair[1] - pair[0]) / 1_000).collect()
    }
}

#[test]
#[ignore = "slow"]
fn a_pause_lets_the_run_finish_and_its_times_are_skipped_or_caught_up() {
    for schedule in [Schedule::every(SECOND), Schedule::every(SECOND).at_most_once()] {
        let mut test = Scheduled::new(Fleet::members(), schedule);
        test.put("paused", b"");
        test.fleet.run_for(5_500 * MS);
        assert_eq!(test.runs.len(), 2);
        let history = Run::parse_all(&test.get("quorate-runs").unwrap());
        assert_eq!(history.iter().map(|run| run.outcome).collect::<Vec<_>>(), [RunOutcome::Ok; 2]);
        assert!(about(300 * MS).contains(&history[1].duration));

        test.put("paused", RESUME);
        test.fleet.until(|| test.runs.len() == 3);
        // The pause of 5.5 s has skipped five times, and the leader has deleted the command.
        assert_eq!((test.gaps(), test.get("quorate-paused")), (vec![1, 6], None));

        test.put("paused", b"");
        test.fleet.run_for(5 * SECOND);
        test.fleet.wait(test.operator.delete("/job/quorate-paused")).unwrap();
        test.fleet.expect(Duration::ZERO..=PROMPT, || test.runs.len() == 4);
        test.fleet.until(|| test.runs.len() == 10);
        // This time the schedule has caught up, and skipped nothing.
        assert_eq!(test.gaps()[2..], [1; 7]);
    }
}

#[test]
#[ignore = "slow"]
fn a_requested_run_happens_once_during_a_pause_and_leaves_the_record_alone() {
    let mut test = Scheduled::new(Fleet::members(), Schedule::every(SECOND));
    test.put("paused", b"");
    test.fleet.run_for(1_400 * MS);
    let last = test.get("last");
    test.put("run", b"");
    test.fleet.expect(Duration::ZERO..=PROMPT, || test.runs.len() == 3);
    test.fleet.run_for(8 * SECOND);
    assert_eq!((test.runs.len(), test.get("quorate-run"), test.get("last")), (3, None, last));
    let run = Run::parse_all(&test.get("quorate-runs").unwrap()).pop().unwrap();
    assert!(
        run.is_requested && run.due_ms == test.runs.last() && !run.due_ms.is_multiple_of(1_000),
        "{run:?}"
    );
}

#[test]
#[ignore = "slow"]
fn requested_runs_never_overlap_others_also_during_a_failover() {
    each_way(|builder, seed| {
        let mut test = Scheduled::new(builder, Schedule::every(SECOND));
        for request in 0..8 {
            // The requests fall at varying points between two due times.
            test.fleet.run_for(MS * (50 + 137 * (request + seed) % 900) as u32);
            test.put("run", b"");
            if request == 3 {
                test.fleet.cluster.crash(test.fleet.nodes[2], None, SECOND);
            }
            test.fleet.run_for(SECOND);
        }
        test.fleet.run_for(3 * SECOND);
        let runs = test.runs.entries();
        assert!(!runs.contains(&0), "{runs:?}");
        // A requested run has the time of its request, which is not a whole second.
        let (due, requested): (Vec<u64>, Vec<u64>) = runs.iter().partition(|due| *due % 1_000 == 0);
        // All requests use one znode, so those that wait during the failover may merge into one
        // run.
        assert!(requested.len() >= 6 && requested.is_sorted_by(|one, next| one < next), "{runs:?}");
        assert!(due.windows(2).all(|pair| pair[1] - pair[0] <= 1_000), "{runs:?}");
    });
}

#[test]
#[ignore = "slow"]
fn a_restore_does_not_repeat_a_requested_run() {
    let schedule = Schedule::every(SECOND).at_most_once();
    let mut test = Scheduled::new(Fleet::members(), schedule.clone());
    test.put("paused", b"");
    test.put("run", b"");
    // The backup has the request, which is carried out after it.
    let backup = test.fleet.backup();
    test.fleet.until(|| test.runs.len() == 3);
    test.fleet.restore(&backup);
    let _calls = Scheduled::start(&mut test.fleet, &schedule, &test.runs);
    test.fleet.run_for(15 * SECOND);
    test.operator = test.fleet.service(0);
    assert_eq!((test.runs.len(), test.get("quorate-run")), (3, None));
}

#[test]
#[ignore = "slow"]
fn the_list_of_runs_has_failures_timeouts_and_times_that_were_given_up() {
    let mut fleet = Fleet::new();
    // The policy restarts a failed job, and reports to a log that this test does not read.
    let policy = Log::new().policy().run_attempts(2).run_timeout(SECOND);
    let service = Service::with_ttl(fleet.client(0), TTL).with_failure_policy(policy);
    service.set_name("web 1").unwrap();
    let attempts = Log::new();
    let seen = attempts.clone();
    let job = move |_, term: Term| async move {
        seen.push(());
        match seen.len() {
            1 => term.fail("no\tdisk"),
            2 => pending().await,
            _ => {}
        }
    };
    let _call = fleet.spawn(service.schedule("/job", Schedule::every(10 * SECOND), job));
    fleet.until(|| attempts.len() == 3);
    fleet.run_for(SECOND);
    let runs = Run::parse_all(&fleet.wait(service.get("/job/quorate-runs")).unwrap().unwrap());
    let outcomes: Vec<&str> = runs.iter().map(|run| run.outcome.name()).collect();
    // The first time fails, times out and is given up. The second one succeeds.
    assert_eq!(outcomes, ["failed", "timed_out", "given_up", "ok"]);
    assert_eq!((&*runs[0].instance, &*runs[0].message), ("web 1", "no\\tdisk"));
}

#[test]
#[ignore = "slow"]
fn each_member_knows_why_it_has_lost_its_leader() {
    // Returns the first election that each running member has recorded after `fault`.
    let causes = |fault: fn(&mut Fleet)| {
        let mut fleet = Fleet::new();
        fault(&mut fleet);
        fleet.run_for(6 * SECOND);
        let first = |node: &NodeId| fleet.cluster.node(*node)?.status().elections.first().cloned();
        fleet.nodes.iter().filter_map(first).collect::<Vec<_>>()
    };
    let labels = |elections: &[crate::core::node::Election]| {
        elections.iter().map(|election| election.cause.clone()).collect::<Vec<_>>()
    };
    assert_eq!(causes(|_| {}), []);
    let transfer = causes(|fleet| {
        let successor = fleet.wait(fleet.client(0).status()).unwrap().id;
        fleet.wait(fleet.client(2).transfer_leader(successor)).unwrap();
    });
    assert_eq!(labels(&transfer), ["transfer"; 3]);
    assert!(transfer[2].why.ends_with("on request") && transfer[2].successor.is_some());
    assert_eq!(
        labels(&causes(|fleet| fleet.cluster.crash(fleet.nodes[2], None, 60 * SECOND))),
        ["disconnected"; 2]
    );
    // The causes are in the order of the machines, so the last is that of the old leader.
    assert_eq!(labels(&causes(|fleet| fleet.isolate(2))), ["silent", "silent", "no_quorum"]);
    let pause = causes(|fleet| fleet.cluster.pause(fleet.nodes[2], 3 * SECOND));
    assert_eq!(labels(&pause)[..2], ["silent"; 2]);
    assert!(pause[2].why.contains("this member had not run for"), "{pause:?}");
}

#[test]
#[ignore = "slow"]
fn a_pause_that_follows_a_resume_at_any_distance_holds() {
    let builder = Fleet::members().round_trips(|_, _| 20 * MS);
    let mut test = Scheduled::new(builder, Schedule::every(SECOND));
    test.put("paused", b"");
    // The pause follows the resumption after 0 to 110 ms, and so races with each step in which the
    // leader deletes the command.
    for delay in 0..12 {
        let _resume = test.operator.put("/job/quorate-paused", RESUME);
        test.fleet.run_for(10 * delay * MS);
        test.put("paused", b"");
        test.fleet.run_for(SECOND);
        assert_eq!(test.get("quorate-paused").as_deref(), Some(&b""[..]), "{delay}");
    }
}

#[test]
fn a_request_that_could_not_be_deleted_runs_once_the_permission_is_granted() {
    let mut test = Scheduled::new(Fleet::members(), Schedule::every(SECOND));
    let grant = |test: &mut Scheduled, rights| {
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        let op = Op::SetAcl { path: "/job".parse().unwrap(), acl, version: None };
        test.fleet.wait(test.operator.txn(op.into())).unwrap();
    };
    // A leader hands the schedule over only after a run, so the pause keeps the same leader
    // throughout.
    test.put("paused", b"");
    grant(&mut test, Rights::READ | Rights::WRITE | Rights::CREATE | Rights::ADMIN);
    test.put("run", b"");
    test.fleet.run_for(12 * SECOND);
    assert_eq!(test.runs.len(), 2);

    // The leader checks the permission every 10 s, so the next check is due in 8 s.
    grant(&mut test, Rights::ALL);
    test.fleet.expect(7 * SECOND..=11 * SECOND, || test.runs.len() == 3);
    assert_eq!(test.get("quorate-run"), None);
}

#[test]
#[ignore = "slow"]
fn a_schedule_that_may_not_delete_a_command_goes_on() {
    let mut test = Scheduled::new(Fleet::members(), Schedule::every(SECOND));
    let rights = Rights::READ | Rights::WRITE | Rights::CREATE;
    let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    let restrict = Op::SetAcl { path: "/job".parse().unwrap(), acl, version: None };
    test.fleet.wait(test.operator.txn(restrict.into())).unwrap();
    test.put("run", b"");
    test.put("paused", b"");
    test.fleet.run_for(5_500 * MS);
    test.put("paused", RESUME);
    test.fleet.until(|| test.runs.len() == 6);
    // The pause has skipped five times. The request has not run, because the leader must delete it
    // first.
    assert_eq!(test.gaps(), [1, 6, 1, 1, 1]);
}
