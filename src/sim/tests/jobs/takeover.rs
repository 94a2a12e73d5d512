//! The times of a fast takeover, with syncs of 5 ms (docs/jobs.md, "Fast takeover").
//!
//! A session is opened with the cluster's minimum TTL and then shortened, so its first deadline is
//! still 2 s away.

use testkit::{length, log::LogCapture};

use super::*;
use crate::client::LeaseState;

/// The short TTLs under test. The first is the shortest allowed: ten ticks of 50 ms.
const TTLS: [Duration; 2] = [Duration::from_millis(500), SECOND];

fn builder(ttl: Duration, seed: u64) -> Builder {
    let builder = Fleet::members().seed(seed).commit_latency(5 * MS);
    builder.config(move |config| config.fast_takeover(ttl))
}

/// Starts a leader's job, and waits until the session's first deadline, from its TTL of 2 s, has
/// passed. From then on, only the short TTL protects the job.
fn hold(fleet: &mut Fleet, service: &Service, path: &str) -> (Term, Task<Result<(), Error>>) {
    let terms = Log::new();
    let call = fleet.lead(service, path, &terms);
    fleet.until(|| terms.len() == 1);
    fleet.run_for(3 * SECOND);
    (terms.entries()[0].clone(), call)
}

/// Returns the longest time after `fault` until the job of machine `index` runs elsewhere.
fn takeover(ttl: Duration, index: usize, fault: fn(&mut Cluster, NodeId)) -> Duration {
    let phases = length::pick(1, 24);
    let time = |phase: u32| {
        let mut fleet = Fleet::of(builder(ttl, phase.into()));
        let service = fleet.service(index);
        let (term, _holder) = hold(&mut fleet, &service, "/job");
        let next = Log::new();
        let _next = fleet.lead(&fleet.service(1), "/job", &next);
        // The faults are spread over the interval of the keep-alives, which is a third of the TTL.
        fleet.run_for(SECOND + ttl / 3 * phase / phases);
        let LeaseState::Held { until } = term.state() else { panic!("it was interrupted") };
        assert_eq!(term.ttl(), ttl);
        let promised = until - service.now();
        fault(&mut fleet.cluster, fleet.nodes[index]);
        let took = fleet.until(|| next.len() == 1);
        assert!(took >= promised, "the jobs overlap");
        took
    };
    (0..phases).map(time).max().unwrap()
}

/// Ends a process, which its peers notice at once.
fn kill(cluster: &mut Cluster, node: NodeId) {
    // `None` is a crash without a loss of power. The process stays down for the rest of the test.
    cluster.crash(node, None, 60 * SECOND);
}

/// Pauses a process, which its peers notice only by a timeout.
fn silence(cluster: &mut Cluster, node: NodeId) {
    cluster.pause(node, 60 * SECOND);
}

#[test]
#[ignore = "slow"]
fn the_job_of_a_killed_member_or_a_silent_follower_moves_within_five_quarters_of_its_ttl() {
    for ttl in TTLS {
        let times = [takeover(ttl, 0, kill), takeover(ttl, 2, kill), takeover(ttl, 0, silence)];
        println!("{ttl:?}: {times:?}");
        // The session expires after a TTL. The further quarter allows for committing that expiry
        // and starting the next job.
        assert!(times.iter().all(|time| *time <= ttl * 5 / 4), "{ttl:?}: {times:?}");
    }
}

#[test]
#[ignore = "slow"]
fn the_job_of_a_silent_raft_leader_moves_after_an_election() {
    for ttl in TTLS {
        let time = takeover(ttl, 2, silence);
        println!("{ttl:?}: {time:?}");
        // The further time is for the election timeout and the election.
        assert!(time <= ttl + 1_100 * MS, "{ttl:?}: {time:?}");
    }
}

#[test]
#[ignore = "slow"]
fn no_healthy_job_is_interrupted_under_a_steady_leader() {
    for ttl in TTLS {
        let mut fleet = Fleet::of(builder(ttl, 0));
        let jobs = [0, 1, 2].map(|index| {
            let service = fleet.service(index);
            hold(&mut fleet, &service, &format!("/job-{index}"))
        });
        fleet.run_for(length::pick(5, 3_600) * SECOND);
        assert!(jobs.iter().all(|(term, _)| term.is_held() && term.ttl() == ttl), "{ttl:?}");
    }
}

#[test]
#[ignore = "slow"]
fn no_healthy_job_is_interrupted_while_raft_leaders_are_killed() {
    for ttl in TTLS {
        let mut fleet = Fleet::of(builder(ttl, 0));
        let end = fleet.cluster.now() + length::pick(15, 3_600) * SECOND;
        let mut phase = Duration::ZERO;
        while fleet.cluster.now() < end {
            let leader = fleet.cluster.leader().unwrap();
            // This keeps the current Raft leader at index 2, so that the jobs run on the survivors.
            fleet.nodes.sort_by_key(|node| *node == leader);
            let jobs = [0, 1].map(|index| {
                let service = fleet.service(index);
                hold(&mut fleet, &service, &format!("/job-{index}"))
            });
            // The kills fall at varying points between two keep-alives.
            phase = (phase + 37 * MS).checked_sub(ttl).unwrap_or(phase + 37 * MS);
            fleet.run_for(phase);
            fleet.cluster.crash(leader, None, SECOND);
            fleet.run_for(3 * SECOND);
            let at = fleet.cluster.now();
            assert!(
                jobs.iter().all(|(term, _)| term.is_held() && term.ttl() == ttl),
                "{ttl:?}, at {at:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn only_a_session_that_asks_is_short_and_only_then_does_the_leader_write_more() {
    let mut fleet = Fleet::of(builder(TTLS[0], 0));
    let entries_in_5_s = |fleet: &mut Fleet| {
        let last_index = |fleet: &Fleet| fleet.cluster.status(fleet.nodes[2]).unwrap().last_index;
        let before = last_index(fleet);
        fleet.run_for(5 * SECOND);
        last_index(fleet) - before
    };
    let regular = Service::with_ttl(fleet.client(0), TTLS[0]);
    let (term, _job) = hold(&mut fleet, &regular, "/regular");
    assert_eq!(term.ttl(), 2 * SECOND);
    // The leader appends an entry with its time twice a second. While a short session exists, it
    // does so ten times per TTL.
    assert!((9..=12).contains(&entries_in_5_s(&mut fleet)));
    // The TTL that the service asks for, the one that it gets, and the entries in 5 s. A TTL below
    // ten ticks is raised to that.
    for (asked, granted, entries) in [(MS, TTLS[0], 100), (SECOND, SECOND, 50)] {
        let short = Service::with_fast_takeover(fleet.client(1), asked);
        let (term, _job) = hold(&mut fleet, &short, "/short");
        assert_eq!(term.ttl(), granted);
        assert!(entries_in_5_s(&mut fleet).abs_diff(entries) <= 3);
        fleet.wait(short.close()).unwrap();
    }
    assert!((9..=12).contains(&entries_in_5_s(&mut fleet)));
    assert!(term.is_held());
}

#[test]
#[ignore = "slow"]
fn a_shorter_ttl_keeps_the_promise_of_the_first_one() {
    let mut fleet = Fleet::of(builder(TTLS[0], 0));
    let service = fleet.service(0);
    let terms = Log::new();
    let _holder = fleet.lead(&service, "/job", &terms);
    fleet.until(|| terms.len() == 1 && terms.last().ttl() == TTLS[0]);
    let LeaseState::Held { until } = terms.last().state() else { panic!("it was interrupted") };
    // The deadline is still that of the TTL of 2 s. The next job must not start before it.
    assert!(until > service.now() + SECOND);
    let _next = fleet.lead(&fleet.service(1), "/job", &terms);
    fleet.isolate(0);
    fleet.until(|| terms.len() == 2);
    assert!(service.now() >= until);
}

#[test]
#[ignore = "slow"]
fn a_remote_client_gets_a_short_ttl_once_a_member_has_allowed_it_and_keeps_it_on_another() {
    // The clients are remote, and no member has the option `fast_takeover` at first. The session
    // therefore keeps the TTL of 2 s, and the client warns once.
    let mut fleet = Fleet::of(Cluster::builder().outside(true).commit_latency(5 * MS));
    let log = LogCapture::default();
    fleet.client(0).shared().set_logger(log.logger());
    let service = Service::with_fast_takeover(fleet.client(0), SECOND);
    let (term, _holder) = hold(&mut fleet, &service, "/job");
    fleet.run_for(2 * SECOND);
    assert_eq!(term.ttl(), 2 * SECOND);
    assert_eq!(log.text().matches("`fast_takeover`").count(), 1, "{}", log.text());

    fleet.cluster.machine_mut(fleet.nodes[1]).unwrap().config.fast_takeover = Some(SECOND);
    fleet.restart(1);
    fleet.until(|| term.ttl() == SECOND);
    // The restarts make the client change its member. Its TTL must stay short.
    for index in [2, 1] {
        fleet.run_for(3 * SECOND);
        fleet.restart(index);
    }
    fleet.run_for(3 * SECOND);
    let LeaseState::Held { until } = term.state() else { panic!("it was interrupted") };
    assert!(until <= service.now() + SECOND);
    let next = Log::new();
    let _next = fleet.lead(&fleet.service(1), "/job", &next);
    fleet.run_for(SECOND);
    // This also ends the remote client of that machine. Its job moves after about one TTL.
    kill(&mut fleet.cluster, fleet.nodes[0]);
    fleet.expect(SECOND / 2..=SECOND * 3 / 2, || next.len() == 1);
}

#[test]
#[ignore = "slow"]
fn a_backup_with_short_sessions_is_restored() {
    let mut fleet = Fleet::of(builder(TTLS[0], 0));
    let terms = Log::new();
    let call = fleet.lead(&fleet.service(0), "/job", &terms);
    fleet.until(|| terms.len() == 1 && terms.last().ttl() == TTLS[0]);
    let backup = fleet.backup();
    drop(call);
    fleet.restore(&backup);
    let _call = fleet.lead(&fleet.service(0), "/job", &terms);
    fleet.until(|| terms.len() > 1 && terms.last().ttl() == TTLS[0]);
}

#[test]
#[ignore = "slow"]
fn a_ttl_below_ten_ticks_is_refused() {
    let error = builder(499 * MS, 0).build().map(drop).unwrap_err();
    let expected = "TTL of the fast takeover in ms must be from 500 to 3600000, not 499";
    assert_eq!(error.to_string(), expected);
}
