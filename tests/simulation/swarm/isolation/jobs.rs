//! The jobs of the bystanders. Each has a rival on another machine, and the two must never overlap.
//!
//! A job is an election with two candidates. An overlap is checked twice: a new term must not begin
//! while another machine's is held, and the future of an old term must not go on running once a new
//! one has begun.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures_util::future::join;

use super::{Phase, Shared};
use crate::{
    base::id::{NodeId, Zxid},
    client::Client,
    service::{
        Service, Term,
        operating::{Eviction, evict},
    },
    sim::{
        check::{Claim, Holders},
        sleep,
    },
};

/// An election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Job {
    /// The machine that leads first.
    pub(super) machine: NodeId,
    /// Whether its candidates have a fast takeover instead of the default TTL.
    pub(super) is_short: bool,
    /// Whether an operator evicts its holder during the offense, which removes that holder's claim.
    /// The holder has another job in the same session, which must go on.
    pub(super) is_evicted: bool,
}

/// The history of all jobs.
#[derive(Default)]
pub(super) struct Jobs(RefCell<BTreeMap<Job, History>>);

struct History {
    /// The newest term, and the machine that has got it.
    term: Term,
    holder: NodeId,
    /// The check that holders do not overlap, and that their tokens grow.
    holders: Holders,
    /// The number of terms so far.
    terms: u32,
    /// The time at which the first term has ended, on the clock of its machine.
    interrupted_at: Option<Duration>,
    /// The token of the term that the operator has chosen to evict.
    evicted: Option<Zxid>,
}

/// One term of a job, which ends when this is dropped.
struct Run<'a> {
    job: Job,
    jobs: &'a Jobs,
    client: &'a Client,
}

impl Job {
    /// Campaigns on `machine` for ever, and runs `work` in each term. A rival lets the job's own
    /// machine go first.
    pub(super) async fn campaign<F: Future<Output = ()>>(
        self,
        service: &Service,
        machine: NodeId,
        shared: &Shared,
        work: impl Fn(Term) -> F,
    ) {
        let client = service.client();
        // A rival waits for the job's first term, before which `ttl` returns `None`.
        while machine != self.machine && shared.jobs.ttl(self).is_none() {
            sleep(client, CHECK_INTERVAL).await;
        }
        let job = |term: Term| {
            let number = self.begin(&term, machine, shared);
            let run = Run { job: self, jobs: &shared.jobs, client };
            // The service drops this future when the term ends, so it must never see a later term.
            let check = async move {
                while run.is_term(number) {
                    sleep(client, CHECK_INTERVAL).await;
                }
                shared.fail(format!("{self:?} goes on on machine {machine} beside its successor"));
            };
            let both = join(work(term), check);
            async move { _ = both.await }
        };
        let path = format!("/jobs/{}-{}-{}", self.machine, self.is_short, self.is_evicted);
        let ended = service.lead(path, job).await;
        shared.fail(format!("{self:?} has ended on machine {machine} with {ended:?}"));
    }

    /// Records a new term, and returns its number.
    fn begin(self, term: &Term, holder: NodeId, shared: &Shared) -> u32 {
        let mut histories = shared.jobs.0.borrow_mut();
        let history = histories.entry(self).or_insert_with(|| History {
            term: term.clone(),
            holder,
            holders: Holders::default(),
            terms: 0,
            interrupted_at: None,
            evicted: None,
        });
        let mut rivals = Vec::new();
        // A previous term on the same machine is no rival. A holder whose lease was only suspended
        // starts a new term with the same claim.
        if history.holder != holder && history.term.is_held() {
            rivals.push(Claim::new(format!("machine {}", history.holder), history.term.token()));
        }
        let claim = Claim::new(format!("machine {holder}"), term.token());
        if let Err(why) = history.holders.hold(&claim, &rivals) {
            shared.fail(format!("{self:?}: {why}"));
        }
        history.term = term.clone();
        history.holder = holder;
        history.terms += 1;
        history.terms
    }
}

impl Jobs {
    /// Returns the TTL of the newest term of `job`, once it has started.
    pub(super) fn ttl(&self, job: Job) -> Option<Duration> {
        self.0.borrow().get(&job).map(|history| history.term.ttl())
    }

    /// Returns the time at which the first term of `job` has ended.
    pub(super) fn interrupted_at(&self, job: Job) -> Option<Duration> {
        self.0.borrow().get(&job)?.interrupted_at
    }

    /// Returns whether `job` was evicted, and has had a term with a later claim.
    pub(super) fn has_successor(&self, job: Job) -> bool {
        let histories = self.0.borrow();
        let Some(history) = histories.get(&job) else { return false };
        history.evicted.is_some_and(|evicted| history.term.token() > evicted)
    }

    /// Returns the evictions of the current holders, among the jobs with a fast takeover or among
    /// the others, and remembers their tokens.
    fn choose_evictions(&self, is_short: bool) -> Vec<Eviction> {
        let mut evictions = Vec::new();
        for (job, history) in self.0.borrow_mut().iter_mut() {
            if job.is_evicted && job.is_short == is_short {
                history.evicted = Some(history.term.token());
                // A `Place` names a claim in an election's queue by its path and its token.
                evictions.push(Eviction::Place(history.term.fence().path, history.term.token()));
            }
        }
        evictions
    }
}

impl Run<'_> {
    /// Returns whether the newest term of the job has this number.
    fn is_term(&self, number: u32) -> bool {
        self.jobs.0.borrow()[&self.job].terms == number
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if let Some(history) = self.jobs.0.borrow_mut().get_mut(&self.job) {
            history.interrupted_at.get_or_insert(self.client.now());
        }
    }
}

/// Evicts the holders of the jobs with `is_evicted`, once the offense has lasted for `delay`. This
/// runs on every machine, and returns early on all but the operator's.
pub(super) async fn operator(client: Client, machine: NodeId, delay: Duration, shared: &Shared) {
    while shared.phase.get() < Phase::Offense {
        sleep(&client, CHECK_INTERVAL).await;
    }
    if shared.operator.get() != Some(machine) {
        return;
    }
    sleep(&client, delay).await;
    let evict_all = async |is_short, ttl| {
        let evictions = shared.jobs.choose_evictions(is_short);
        // The operator's own session may be refused, or expire, during the offense.
        while !evictions.is_empty() && evict(&client, evictions.clone(), ttl).await.is_err() {
            sleep(&client, CHECK_INTERVAL).await;
        }
    };
    // An eviction waits until a lease of the given TTL has run out. A session with a fast takeover
    // starts with the shortest regular TTL, so that is the longest lease that it can have had.
    let first_ttl = crate::base::config::Limits::default().session_ttl_min;
    join(evict_all(false, Service::TTL), evict_all(true, first_ttl)).await;
}

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
