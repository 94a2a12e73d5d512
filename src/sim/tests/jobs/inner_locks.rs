//! A job that must move while the job of a lock runs within it (see `Service::with_lock`).
//!
//! In `Pair::each`, the notice begins 0.5 s after the job has started, and the expected times count
//! from then. A payment that is `charged` but not `recorded` was cut off halfway.

#![expect(clippy::disallowed_methods, reason = "blocking jobs need threads")]

use std::thread;

use futures_util::future::{join, try_join3};
use testkit::{length, wait};

use super::*;
use crate::service::{Partitioning, Schedule};

/// A reason for a job to leave its instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Move {
    DrainedLeader,
    DrainedRun,
    DrainedPartition,
    /// The plan gives the partition to an instance that joins.
    Rebalance,
}

/// A job on the first instance, which the second would continue.
struct Pair {
    fleet: Fleet,
    reason: Move,
    own: Service,
    rival: Service,
    call: Task<Result<(), Error>>,
    /// The terms of the second instance.
    successors: Log<Term>,
    rival_call: Option<Task<Result<(), Error>>>,
}

impl Move {
    const ALL: [Self; 4] =
        [Self::DrainedLeader, Self::DrainedRun, Self::DrainedPartition, Self::Rebalance];

    /// Runs `job` as the kind of job that this reason moves.
    fn call<J: Future<Output = ()> + Send + 'static>(
        self,
        fleet: &mut Fleet,
        service: &Service,
        job: impl FnOnce(Term) -> J + Clone + Send + 'static,
    ) -> Task<Result<(), Error>> {
        match self {
            Self::DrainedLeader => fleet.spawn(service.lead_with("/job", "", job)),
            Self::DrainedRun => {
                fleet.spawn(service.schedule("/job", Schedule::every(SECOND), |_, term| job(term)))
            }
            Self::DrainedPartition | Self::Rebalance => {
                // The members are listed oldest first, so the only partition goes to the newest
                // instance.
                let newest = Partitioning::new(1).strategy(|group| vec![group.members.len() - 1]);
                fleet.spawn(service.partitions("/job", newest, |_, term| job(term)))
            }
        }
    }
}

impl Pair {
    /// Runs `test` for each reason, half a second after `job` has started. `job` gets its service,
    /// its term, and a log of its steps, which `test` also gets.
    fn each<J: Future<Output = ()> + Send + 'static>(
        job: impl FnOnce(Service, Term, Log<&'static str>) -> J + Clone + Send + 'static,
        test: impl Fn(&mut Self, &Log<&'static str>),
    ) {
        for (index, reason) in Move::ALL.into_iter().enumerate() {
            // By default, the reasons alternate between local and remote clients. At full length,
            // each has both.
            let is_odd = index % 2 == 1;
            for &is_remote in length::pick(&[is_odd][..], &[false, true]) {
                println!("{reason:?}, remote: {is_remote}");
                let mut fleet = Fleet::of(Cluster::builder().outside(is_remote));
                let [own, rival] = [0, 1].map(|index| fleet.service(index));
                own.set_name("own").unwrap();
                rival.set_name("rival").unwrap();
                let steps = Log::new();
                let (job, service, logged) = (job.clone(), own.clone(), steps.clone());
                let call = reason.call(&mut fleet, &own, |term| {
                    logged.push("started");
                    job(service, term, logged)
                });
                fleet.until(|| !steps.is_empty());
                fleet.run_for(SECOND / 2);
                let successors = Log::new();
                test(
                    &mut Self { fleet, reason, own, rival, call, successors, rival_call: None },
                    &steps,
                );
            }
        }
    }

    /// Gives the job notice, and returns the time until the second instance runs it.
    fn hand_over(&mut self) -> Duration {
        if self.reason != Move::Rebalance {
            self.fleet.wait(self.rival.put("/quorate/drained/own", "")).unwrap();
        }
        let successors = self.successors.clone();
        self.rival_call = Some(self.reason.call(&mut self.fleet, &self.rival, move |term| {
            successors.push(term);
            pending()
        }));
        let took = self.fleet.until(|| !self.successors.is_empty());
        assert!(!self.call.is_finished(), "the call has ended with {:?}", self.call.take());
        took
    }

    #[track_caller]
    fn expect_handover(&mut self, after: Duration) {
        let took = self.hand_over();
        // The margin covers the round trips of the release and of the next grant.
        assert!(took.abs_diff(after) < 4 * PROMPT, "it has moved after {took:?}");
    }
}

/// Makes one payment after another, each under a lock and in 2 s, and ignores notice and errors.
async fn pay(service: &Service, lock: &str, steps: &Log<&'static str>) {
    loop {
        let payment = |_| async {
            steps.push("charged");
            service.sleep(2 * SECOND).await.unwrap();
            steps.push("recorded");
        };
        let _ = service.with_lock(lock, payment).await;
    }
}

fn count(steps: &Log<&'static str>, step: &str) -> usize {
    steps.entries().into_iter().filter(|logged| *logged == step).count()
}

#[test]
#[ignore = "slow"]
fn a_job_that_takes_a_lock_again_and_again_moves_between_two_of_them() {
    Pair::each(
        |service, _, steps| async move { pay(&service, "/invoices", &steps).await },
        |pair, steps| {
            // The notice is over at 5.5 s of the job's time, during the payment that ends at 6 s.
            pair.expect_handover(5_500 * MS);
            assert_eq!([count(steps, "charged"), count(steps, "recorded")], [3, 3]);
        },
    );
}

/// There is never a moment at which this job holds no lock, unless the later ones are refused.
#[test]
#[ignore = "slow"]
fn a_job_whose_locks_overlap_moves_when_those_of_its_notice_have_ended() {
    Pair::each(
        |service, _, steps| async move {
            let refunds = async {
                service.sleep(SECOND).await.unwrap();
                pay(&service, "/refunds", &steps).await;
            };
            join(pay(&service, "/invoices", &steps), refunds).await;
        },
        |pair, steps| {
            // The last refund began at 5 s of the job's time, and ends at 7 s.
            pair.expect_handover(6_500 * MS);
            assert_eq!([count(steps, "charged"), count(steps, "recorded")], [6, 6]);
        },
    );
}

#[test]
#[ignore = "slow"]
fn a_lock_within_a_lock_gets_its_own_time_and_is_refused_after_the_notice() {
    Pair::each(
        |service, _, steps| async move {
            let _ = service.with_lock("/batch", |_| pay(&service, "/invoices", &steps)).await;
        },
        |pair, steps| {
            pair.expect_handover(5_500 * MS);
            assert_eq!([count(steps, "charged"), count(steps, "recorded")], [3, 3]);
        },
    );
}

#[test]
#[ignore = "slow"]
fn a_lock_keeps_its_own_time_when_a_lock_within_it_ends_after_the_notice() {
    Pair::each(
        |service, _, steps| async move {
            service.sleep(4_500 * MS).await.unwrap();
            let batch = async |_| {
                let _ = service.with_lock("/invoices", |_| service.sleep(2 * SECOND)).await;
                service.sleep(SECOND).await.unwrap();
                steps.push("recorded");
                let _ = service.with_lock("/invoices", async |_| steps.push("too late")).await;
            };
            let _ = service.with_lock("/batch", batch).await;
        },
        |pair, steps| {
            // The batch began 4 s into the notice, and has 5 s from then. Its last request for a
            // lock comes too late, and fails only when that time is over.
            pair.expect_handover(9 * SECOND);
            assert_eq!(steps.entries(), ["started", "recorded"]);
        },
    );
}

/// Like [`pay`], but returns the first error.
async fn try_pay(service: &Service, lock: &str, steps: &Log<&'static str>) -> Result<(), Error> {
    loop {
        let payment = async |_| {
            steps.push("charged");
            service.sleep(2 * SECOND).await.unwrap();
            steps.push("recorded");
        };
        service.with_lock(lock, payment).await?;
    }
}

/// The shutdown begins at 1.5 s, and refuses locks from 3 s on, when `/refunds`, the last lock from
/// before its start, has ended. `/late` is requested at 3.5 s, during a payment. An error at that
/// point would make `try_join3` drop the payment halfway.
#[test]
fn a_lock_that_a_shutdown_refuses_does_not_make_its_job_drop_another() {
    for is_nested in [false, true] {
        let mut fleet = Fleet::of(Cluster::builder());
        let service = fleet.service(0);
        let steps = Log::new();
        let (own, logged) = (service.clone(), steps.clone());
        let call = fleet.spawn(service.lead_with("/job", "", async move |_| {
            let earlier = async {
                own.sleep(SECOND).await?;
                own.with_lock("/refunds", |_| own.sleep(2 * SECOND)).await?
            };
            let late = async || {
                own.sleep(SECOND).await?;
                own.with_lock("/late", async |_| ()).await
            };
            let refused = async {
                own.sleep(2_500 * MS).await?;
                if is_nested { own.with_lock("/batch", |_| late()).await? } else { late().await }
            };
            try_join3(try_pay(&own, "/invoices", &logged), earlier, refused).await
        }));
        fleet.run_for(1_500 * MS);
        fleet.wait(service.close()).unwrap();
        assert!(call.is_finished());
        assert_eq!(count(&steps, "charged"), count(&steps, "recorded"), "nested: {is_nested}");
    }
}

#[test]
fn a_job_that_retries_a_lock_that_a_shutdown_refuses_is_still_dropped() {
    let mut fleet = Fleet::of(Cluster::builder());
    let service = fleet.service(0);
    let own = service.clone();
    let call = fleet.spawn(service.with_lock("/outer", async move |_| {
        // By then, the notice of the shutdown is over and new locks are refused.
        own.sleep(5_500 * MS).await.unwrap();
        for _ in 0..1_000 {
            assert_eq!(own.with_lock("/inner", async |_| ()).await, Err(Error::ServiceClosed));
        }
    }));
    fleet.run_for(PROMPT);
    let closed = service.close();
    // This lock is taken during the notice, so the shutdown waits another 5 s for it. The outer job
    // is thus still polled at 5.5 s.
    let _late = fleet.spawn(service.with_lock("/late", |_| pending::<()>()));
    fleet.wait(closed).unwrap();
    // The job was dropped before it could finish its retries.
    assert_eq!(call.take(), Err(Error::LockLost));
}

/// The leader never checks for notice, so the shutdown waits only for the lock within it, whose job
/// takes 1 s to save its work.
#[test]
fn a_shutdown_gives_notice_to_a_lock_of_another_service_and_then_ends_the_leader() {
    let mut fleet = Fleet::of(Cluster::builder());
    let [service, other] = [0, 0].map(|index| fleet.service(index));
    let steps = Log::new();
    let logged = steps.clone();
    let call = fleet.spawn(service.lead_with("/job", "", async move |_| {
        let save = async |term: Term| {
            term.stopping().await;
            other.sleep(SECOND).await.unwrap();
            logged.push("saved");
        };
        let _ = other.with_lock("/invoices", save).await;
        pending::<()>().await;
    }));
    fleet.run_for(PROMPT);
    let closed = fleet.spawn(service.close());
    fleet.expect(about(SECOND), || closed.is_finished());
    assert_eq!(steps.entries(), ["saved"]);
    assert_eq!(call.take(), Err(Error::ServiceClosed));
}

#[test]
fn a_lock_that_is_lost_without_notice_does_not_interrupt_the_job_around_it() {
    let mut fleet = Fleet::of(Cluster::builder());
    let service = fleet.service(0);
    let own = service.clone();
    let call = service.with_lock("/outer", async move |_| {
        let evicted = async |term: Term| {
            own.client().delete(&term.fence().path, None).await.unwrap();
            pending::<()>().await;
        };
        own.with_lock("/inner", evicted).await
    });
    assert_eq!(fleet.wait(call), Ok(Err(Error::LockLost)));
}

#[test]
#[ignore = "slow"]
fn a_lock_that_hangs_gets_5_s_from_the_notice_or_from_its_own_start() {
    // The second lock is taken 4 s into the notice.
    for (delay, moves_after) in [(Duration::ZERO, 5 * SECOND), (4_500 * MS, 9 * SECOND)] {
        Pair::each(
            move |service, _, _| async move {
                service.sleep(delay).await.unwrap();
                let _ = service.with_lock("/invoices", |_| pending::<()>()).await;
            },
            |pair, _| {
                pair.expect_handover(moves_after);
                // The lock of the job that hung must be free again.
                pair.fleet.wait(pair.own.try_lock("/invoices").run(async |_| ())).unwrap();
            },
        );
    }
}

/// The outer job returns only because of the notice, which it has not looked at itself. If that
/// counted as its result, the call of a leader or of partitions would end.
#[test]
#[ignore = "slow"]
fn a_notice_reaches_nested_locks_and_interrupts_the_jobs_around_them() {
    Pair::each(
        |service, _, steps| async move {
            let debit = |_| service.with_lock("/accounts/b", |term| term.stopping());
            if service.with_lock("/accounts/a", debit).await == Err(Error::LockLost) {
                steps.push("interrupted");
            }
        },
        |pair, steps| {
            pair.expect_handover(Duration::ZERO);
            assert_eq!(steps.entries(), ["started", "interrupted"]);
        },
    );
}

#[test]
#[ignore = "slow"]
fn a_blocking_job_moves_if_its_lock_hangs_is_taken_again_or_is_never_granted() {
    type Job = fn(&Service) -> Result<(), Error>;
    // The three jobs are in the order of the test's name. The rival holds `/taken`.
    let jobs: [Job; 3] = [
        |service| {
            service.with_lock_blocking("/free", |term| wait::until("its end", || !term.is_held()))
        },
        |service| loop {
            service.with_lock_blocking("/free", drop)?;
        },
        |service| service.with_lock_blocking("/taken", drop),
    ];
    for job in jobs {
        let mut fleet = Fleet::of(Cluster::builder());
        let [own, rival] = [0, 1].map(|index| fleet.service(index));
        own.set_name("own").unwrap();
        rival.set_name("rival").unwrap();
        let _holder = fleet.spawn(rival.with_lock("/taken", |_| pending::<()>()));
        fleet.run_for(PROMPT);
        // The handles of a simulated host otherwise panic on a blocking wait.
        own.client().signal().allow_blocking();
        let terms = Log::new();
        let results = Log::new();
        let (service, started, ended) = (own.clone(), terms.clone(), results.clone());
        let leader = thread::spawn(move || {
            service.lead_blocking("/job", |term| {
                started.push(term);
                ended.push(job(&service));
            })
        });
        // The job's thread runs in real time, so this advances the simulation while it waits for
        // that thread.
        let run_until = |fleet: &mut Fleet, what, condition: &dyn Fn() -> bool| {
            wait::until(what, || {
                fleet.run_for(SECOND / 5);
                condition()
            });
        };
        run_until(&mut fleet, "the first term", &|| terms.len() == 1);
        let _rival = fleet.lead(&rival, "/job", &terms);
        fleet.wait(rival.put("/quorate/drained/own", "")).unwrap();
        run_until(&mut fleet, "the second term", &|| terms.len() == 2);
        assert_eq!(results.entries(), [Err(Error::LockLost)]);
        drop(own.close());
        run_until(&mut fleet, "the end of the call", &|| leader.is_finished());
        assert_eq!(leader.join().unwrap(), Err(Error::ServiceClosed));
    }
}
