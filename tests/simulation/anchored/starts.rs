//! Starts of instances: with calls that do not wait for `ready`, in a crash loop, without disk
//! space, and with a slow anchor.

use std::{cell::RefCell, rc::Rc, time::Duration};

use futures_util::{FutureExt as _, TryFutureExt as _, future::join_all};

use super::{Deployment, PRODUCTION, recovery::seconds};
use crate::{Consistency, Error, Path, Service, sim::runner::Runner as _};

/// The results of the calls with which the process of a pod begins.
type Results = Rc<RefCell<Option<Vec<Result<(), Error>>>>>;

impl Deployment {
    /// Makes the next process of a pod begin with each kind of call that has a timeout.
    fn call_at_start(&mut self, pod: usize) -> Results {
        let results = Results::default();
        let shared = Rc::clone(&results);
        self.pods[&pod].application.borrow_mut().side_work = Some(Rc::new(move |client| {
            let results = Rc::clone(&shared);
            Box::pin(async move {
                let service = Service::new(client.clone());
                let calls = [
                    service.get("/config").map_ok(drop).boxed_local(),
                    service.put("/config", "").boxed_local(),
                    service.counter("/counter").add(1).map_ok(drop).boxed_local(),
                    service.grant_lease(seconds(5)).map_ok(drop).boxed_local(),
                    service
                        .lock("/migration")
                        .timeout(seconds(1))
                        .acquire()
                        .map_ok(drop)
                        .boxed_local(),
                    client
                        .exists(&Path::root(), Consistency::Linearizable)
                        .map_ok(drop)
                        .boxed_local(),
                    client.open_session(seconds(5)).map_ok(drop).boxed_local(),
                ];
                results.replace(Some(join_all(calls).await));
            })
        }));
        results
    }

    #[track_caller]
    fn assert_first_calls_succeed(&mut self, pod: usize) {
        let results = self.call_at_start(pod);
        let results = self.wait("the calls end", |_| results.take()).unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:#?}");
    }

    /// Leaves a closed record with a wait of 30 s.
    fn close_with_open_session(&mut self) {
        self.start_until_ready(1).unwrap();
        let client = self.cluster.client(self.cluster.machines[0].id).unwrap();
        let _session = client.open_session(seconds(30));
        self.stop_all(PRODUCTION).unwrap();
        assert_eq!(self.anchor().record().unwrap().wait, Some(seconds(30)));
    }
}

#[test]
fn first_calls_outlast_the_longer_wait_after_the_loss_of_all_voters() {
    let mut world = Deployment::ideal(true, 0);
    // This is the option `outlast_anchor_outage`. The anchor itself stays up.
    world.anchor_outage = Some(seconds(100));
    world.start_until_ready(2).unwrap();
    world.run_for(seconds(3)).unwrap();
    // The outage, 10 s for the longest TTL, and a margin of 20 s.
    assert_eq!(world.anchor().record().unwrap().wait, Some(seconds(130)));
    world.kill(1);
    world.replace(&[0]);
    world.assert_first_calls_succeed(0);
}

#[test]
fn first_calls_outlast_the_first_founding_and_each_kind_of_recovery() {
    let mut world = Deployment::ideal(true, 0);
    let pod = world.start(PRODUCTION);
    world.assert_first_calls_succeed(pod);
    world.replace(&[pod]);
    world.assert_first_calls_succeed(pod);

    // This process has a node at once, but no quorum.
    world.start_until_ready(1).unwrap();
    world.kill(pod);
    world.crash(1, Duration::ZERO);
    world.assert_first_calls_succeed(1);
}

#[test]
fn first_calls_outlast_the_leases_of_a_closed_cluster() {
    let mut world = Deployment::ideal(false, 0);
    world.close_with_open_session();
    let pod = world.start(PRODUCTION);
    world.assert_first_calls_succeed(pod);
}

#[test]
fn first_calls_time_out_with_the_reason_if_the_member_cannot_start() {
    // A call gets 40 s for the start of its member in addition to its 10 s, and `recover_after`
    // adds another 20 s.
    for (recovers, timeout) in [(false, 50), (true, 70)] {
        let mut world = Deployment::ideal(recovers, 0);
        world.anchor().refuses_reads = true;
        let pod = world.start(PRODUCTION);
        let results = world.call_at_start(pod);
        world.run_for(seconds(timeout - 1)).unwrap();
        assert!(results.borrow().is_none());
        world.run_for(seconds(4)).unwrap();
        for (call, result) in results.take().expect("all have ended").into_iter().enumerate() {
            let error = result.unwrap_err();
            assert!(error.to_string().contains("the connection was reset"), "{call}: {error}");
            assert!(error.is_retryable() && !error.outcome_unknown());
        }
        world.anchor().refuses_reads = false;
        world.settle(PRODUCTION).unwrap();
    }
}

#[test]
fn a_job_that_waits_for_the_start_warns_with_the_error_of_the_anchor() {
    let mut world = Deployment::ideal(false, 0);
    world.anchor().refuses_reads = true;
    let pod = world.start(PRODUCTION);
    let log = testkit::log::LogCapture::default();
    let logger = log.logger();
    world.pods[&pod].application.borrow_mut().side_work = Some(Rc::new(move |client| {
        client.shared().set_logger(logger.clone());
        Box::pin(Service::new(client.clone()).lead("/side", |_| async {}).map(drop))
    }));
    // The job's first request times out after 50 s.
    world.run_for(seconds(55)).unwrap();
    let warnings = log.take_warnings();
    let own = warnings.iter().find(|line| line.contains("path=/side"));
    assert!(own.is_some_and(|line| line.contains("the connection was reset")), "{warnings:?}");
}

#[test]
fn a_first_renewal_that_is_slow_but_succeeds_causes_no_warning() {
    let mut world = Deployment::ideal(true, 0);
    world.anchor().write_delay = seconds(2);
    let pod = world.start(PRODUCTION);
    let mut has_paused = false;
    for _ in 0..2_000 {
        world.run_for(Duration::from_millis(50)).unwrap();
        let Some(status) = world.status(pod) else { continue };
        has_paused |= status.waiting == Some(crate::core::node::Waiting::Anchor);
        assert!(!status.warnings.concat().contains("has paused"), "{:?}", status.warnings);
    }
    assert!(has_paused && world.is_ready(pod));
}

#[test]
fn a_restarted_member_that_will_not_recover_has_started_even_without_a_quorum() {
    let mut world = Deployment::ideal(false, 0);
    world.start_until_ready(2).unwrap();
    world.kill(0);
    world.crash(1, Duration::ZERO);
    let results = world.call_at_start(1);
    let results = world.wait("the calls end", |_| results.take()).unwrap();
    assert!(
        !results.iter().any(|result| matches!(result, Ok(()) | Err(Error::NotStarted { .. }))),
        "{results:#?}"
    );
}

#[test]
fn a_write_after_the_start_has_the_usual_timeout_even_behind_an_earlier_one() {
    let mut world = Deployment::ideal(false, 0);
    world.start_until_ready(2).unwrap();
    world.kill(0);
    world.anchor().refuses_reads = true;
    world.crash(1, Duration::ZERO);
    world.run_for(seconds(2)).unwrap();
    let service = Service::new(world.cluster.client(world.cluster.machines[1].id).unwrap());
    // The first write waits for the start. The second is made after it, without a quorum, and must
    // time out after the usual 10 s.
    let early = service.put("/early", "");
    world.run_for(seconds(1)).unwrap();
    world.anchor().refuses_reads = false;
    world.run_for(seconds(12)).unwrap();
    assert!(world.status(1).is_some() && !early.is_done());
    let late = service.put("/late", "");
    world.run_for(seconds(11)).unwrap();
    assert!(late.is_done());
}

#[test]
fn short_lived_pods_share_the_wait_of_a_closed_record_and_do_not_shorten_it() {
    // Each pod is replaced after `life` seconds. Only a life of 60 s covers the whole wait of 30 s.
    for life in [11, 20, 29, 60] {
        let mut world = Deployment::ideal(false, life);
        world.close_with_open_session();
        let closed_at = world.cluster.now;
        let pod = world.start(PRODUCTION);
        while world.run_until(seconds(life), |world| world.status(pod)).unwrap().is_none() {
            assert!(world.cluster.now < closed_at + seconds(90), "no pod of {life} s founds");
            world.replace(&[pod]);
        }
        let waited = world.cluster.now - closed_at;
        // A founder waits for one second more than the record says.
        assert!(waited > seconds(31) && (life < 60 || waited < seconds(35)), "{waited:?}");
    }
}

/// Two voters survive a loss only if the anchor can break their tie. Without it, the sole voter
/// promotes a second instance only after that has run for a minute (`PROBATION`).
#[test]
fn without_the_anchor_a_second_instance_is_ready_at_once_and_votes_after_a_minute() {
    let mut world = Deployment::ideal(false, 0);
    world.scale_to(2).unwrap();
    world.crash(1, seconds(10));
    world.wait_until("the first goes on", |world| world.voters(PRODUCTION) == [0]).unwrap();
    world.anchor().is_down = true;
    world.run_for(seconds(20)).unwrap();
    // The minute begins again with each process.
    world.crash(1, Duration::ZERO);
    world.run_for(seconds(59)).unwrap();
    assert!(world.is_ready(1));
    assert_eq!(world.voters(PRODUCTION), [0]);
    world.run_for(seconds(5)).unwrap();
    assert_eq!(world.voters(PRODUCTION), [0, 1]);
}

#[test]
fn the_second_and_the_third_instance_are_ready_only_with_a_vote() {
    // `old` is the number of earlier pods, and so the position of the new one.
    for (old, is_leaving) in [(1, false), (1, true), (2, false)] {
        let mut world = Deployment::ideal(false, 0);
        world.start_until_ready(old).unwrap();
        if is_leaving {
            world.stop(0);
        }
        world.start_until_ready(1).unwrap();
        let status = world.status(old).unwrap();
        assert!(status.members[&status.id].voter, "beside {old}");
        assert!(world.cluster.now < seconds(30));
    }
}

#[test]
fn an_instance_without_disk_space_leaves_the_founding_to_another() {
    let mut world = Deployment::ideal(false, 0);
    let sick = world.start(PRODUCTION);
    world.run_for(seconds(2)).unwrap();
    world.cluster.machines[sick].disk.set_full(true);
    world.run_for(seconds(20)).unwrap();
    assert!(world.waiting(sick).contains("has 0 MiB free and needs 4 MiB"), "{}", world.describe());
    world.start_until_ready(1).unwrap();
}

#[test]
fn a_newcomer_joins_although_each_call_to_the_anchor_takes_three_seconds() {
    for seed in 0..testkit::length::pick(2, 24) {
        let mut world = Deployment::ideal(seed % 2 == 1, seed);
        world.start_until_ready(3).unwrap();
        let lineage = world.lineage();
        // `slowness` delays the calls of each of these pods: the three that run, and the newcomer.
        world.anchor().slowness.extend((0..4).map(|at| (at, seconds(3))));
        // The seeds vary the moment of the start between the slow calls.
        world.run_for(seconds(8 + seed / 2)).unwrap();
        let pod = world.start(PRODUCTION);
        let joined = world.run_until(seconds(40), |world| world.is_ready(pod).then_some(()));
        assert_eq!(joined, Ok(Some(())), "seed {seed}: {}", world.describe());
        assert_eq!(world.lineage(), lineage);
    }
}
