//! What an operator sees of jobs, and does to them (cli/docs/jobs.md).
//!
//! This covers evictions, drains, the report of a session, and the log. A job is *promised* its
//! term until a deadline, and two instances overlap if both have a promise for the same job.

use std::time::SystemTime;

use testkit::{length, log::LogCapture};

use super::*;
use crate::{
    base::{
        op::{Acl, Grant, List, Op, Principal, Rights},
        path::Path,
    },
    client::LeaseState,
    core::request::Consistency,
    service::{
        FailurePolicy, Schedule,
        operating::{Eviction, LastFailure, RecentFailure, SessionRecord, evict},
    },
};

/// The TTL of the instances. It is short, because an eviction waits for it.
pub(super) const TTL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Lead,
    Lock,
    WriteLock,
    Permit,
    Partition,
    /// A run of a schedule.
    Run,
}

pub(super) const KINDS: [Kind; 6] =
    [Kind::Lead, Kind::Lock, Kind::WriteLock, Kind::Permit, Kind::Partition, Kind::Run];

/// The jobs of one instance, one of each kind. None of them returns.
pub(super) struct Jobs {
    pub(super) service: Service,
    terms: [Log<Term>; 6],
    _calls: Vec<Task<()>>,
}

impl Jobs {
    fn start(fleet: &mut Fleet, index: usize) -> Self {
        let service = Service::with_ttl(fleet.client(index), TTL);
        service.set_name(format!("instance-{index}")).unwrap();
        let terms = KINDS.map(|_| Log::new());
        let call = |(kind, terms): (Kind, Log<Term>)| {
            let service = service.clone();
            let job = move |term| {
                terms.push(term);
                pending::<()>()
            };
            fleet.spawn(async move {
                let every = Schedule::every(SECOND);
                let _ = match kind {
                    Kind::Lead => service.lead("/lead", job).await,
                    Kind::Lock => service.with_lock("/lock", job).await,
                    Kind::WriteLock => service.write_lock("/write").run(job).await,
                    Kind::Permit => service.semaphore("/permit", 1).run(job).await,
                    Kind::Partition => {
                        service.partitions("/group", 1, move |_, term| job(term)).await
                    }
                    Kind::Run => {
                        service.schedule("/schedule", every, move |_, term| job(term)).await
                    }
                };
            })
        };
        let calls = KINDS.into_iter().zip(terms.clone()).map(call).collect();
        Self { service, terms, _calls: calls }
    }

    pub(super) fn holds(&self, kind: Kind) -> bool {
        self.terms[kind as usize].entries().last().is_some_and(Term::is_held)
    }

    /// Returns the time for which the job of `kind` may rely on its term.
    fn promise(&self, kind: Kind) -> Duration {
        match self.terms[kind as usize].entries().last().map(Term::state) {
            Some(LeaseState::Held { until }) => until.saturating_sub(self.service.now()),
            _ => Duration::ZERO,
        }
    }

    /// Returns the evictions of all six claims, and of the instance's membership in the group.
    fn evictions(&self, fleet: &mut Fleet) -> Vec<Eviction> {
        let client = fleet.client(2);
        let mut eviction = |kind: Kind| {
            let path = self.terms[kind as usize].last().fence().path;
            let stat = fleet.wait(client.exists(&path, Consistency::Linearizable));
            let czxid = stat.unwrap().unwrap().czxid;
            if kind == Kind::Partition {
                Eviction::Partition(path, czxid)
            } else {
                Eviction::Place(path, czxid)
            }
        };
        let mut evictions = Vec::from(KINDS.map(&mut eviction));
        let members = fleet.wait(
            client.list(List::of(path("/group/members")).with_stat(), Consistency::Linearizable),
        );
        let members = members.unwrap().children.into_iter();
        // The oldest membership is that of the first instance.
        let first = members
            .filter(|child| child.name.ends_with("-member"))
            .min_by_key(|child| child.stat.unwrap().czxid);
        let first = first.unwrap();
        evictions.insert(
            0,
            Eviction::Membership(
                path(&format!("/group/members/{}", first.name)),
                first.stat.unwrap().czxid,
            ),
        );
        evictions
    }
}

/// Two instances, and the check that they never overlap. The one on machine 0 runs one job of each
/// of the `KINDS`, and the one on machine 1 waits for them.
pub(super) struct Pair {
    pub(super) fleet: Fleet,
    pub(super) jobs: [Jobs; 2],
    /// The time until which each instance's job of each kind was ever promised its term.
    promised: [[Duration; 6]; 2],
}

impl Pair {
    pub(super) fn new(builder: Builder) -> Self {
        let mut fleet = Fleet::of(builder);
        let first = Jobs::start(&mut fleet, 0);
        fleet.until(|| KINDS.iter().all(|kind| first.holds(*kind)));
        let second = Jobs::start(&mut fleet, 1);
        fleet.run_for(2 * SECOND);
        assert!(KINDS.iter().all(|kind| first.holds(*kind) && !second.holds(*kind)));
        Self { fleet, jobs: [first, second], promised: Default::default() }
    }

    /// Runs until `is_done`, and checks that the instances never overlap. If `are_blocked`, the
    /// jobs of the first instance cannot notice that their terms have ended, so the check assumes
    /// that they work until the latest deadline that they were ever promised.
    #[track_caller]
    pub(super) fn run(&mut self, are_blocked: bool, mut is_done: impl FnMut(&[Jobs; 2]) -> bool) {
        let Self { fleet, jobs, promised } = self;
        fleet.run(120 * SECOND, |cluster| {
            let now = cluster.now();
            for kind in KINDS {
                for (index, (jobs, promised)) in jobs.iter().zip(&mut *promised).enumerate() {
                    let until = &mut promised[kind as usize];
                    let kept = if are_blocked && index == 0 { *until } else { Duration::ZERO };
                    *until = kept.max(now + jobs.promise(kind));
                }
                assert!(
                    promised.iter().any(|until| until[kind as usize] <= now),
                    "{kind:?} overlaps"
                );
            }
            is_done(jobs)
        });
    }

    /// Blocks the jobs of the first instance, and begins to evict them.
    pub(super) fn evict(&mut self) -> Task<Result<usize, Error>> {
        let evictions = self.jobs[0].evictions(&mut self.fleet);
        // The calls of a holder that hangs are not polled, so they do not contend again. The first
        // instance's calls are the oldest tasks of the executor.
        self.fleet.executor.stall_oldest(KINDS.len());
        // This records their last promises.
        self.run(true, |_| true);
        self.fleet.spawn(evict(&self.fleet.client(1), evictions, TTL))
    }

    /// Runs until the second instance has all jobs.
    pub(super) fn await_takeover(&mut self) {
        self.run(true, |jobs| KINDS.iter().all(|kind| jobs[1].holds(*kind)));
    }
}

pub(super) fn path(text: &str) -> Path {
    text.parse().unwrap()
}

/// Runs `test` with a builder for each seed. The odd seeds have remote clients.
pub(super) fn each_way(test: impl Fn(Builder, u64)) {
    for seed in 0..length::pick(2, 24) {
        println!("seed {seed}");
        test(Fleet::members().seed(seed).outside(seed % 2 == 1), seed);
    }
}

#[test]
fn an_eviction_fences_at_once_and_hands_over_after_the_lease() {
    each_way(|builder, _| {
        let mut pair = Pair::new(builder);
        let fence = pair.jobs[0].terms[Kind::Lock as usize].last().fence();
        let start = pair.fleet.cluster.now();
        let eviction = pair.evict();
        pair.run(true, |jobs| KINDS.iter().all(|kind| !jobs[0].holds(*kind)));
        assert!(pair.fleet.cluster.now() - start < SECOND);
        let write = crate::base::op::Txn::new(Op::Exists { path: Path::root() }).guard(fence);
        assert!(pair.fleet.wait(pair.jobs[0].service.txn(write)).is_err());
        pair.await_takeover();
        pair.run(true, |_| eviction.is_finished());
        // These are the six claims and the membership.
        assert_eq!(eviction.take(), Ok(7));
        // A placeholder stays for five quarters of the TTL. The 3 s are slack for the takeover.
        assert!(pair.fleet.cluster.now() - start < TTL * 5 / 4 + 3 * SECOND);
    });
}

#[test]
#[ignore = "slow"]
fn an_eviction_causes_no_overlap_if_the_holder_is_cut_off_and_the_raft_leader_fails() {
    each_way(|builder, seed| {
        let mut pair = Pair::new(builder.nodes(5));
        let _eviction = pair.evict();
        // Depending on the seed, the failures come 0 to 11 ms into the eviction.
        let end = pair.jobs[1].service.now() + MS * (seed * 7 % 12) as u32;
        pair.run(true, |jobs| jobs[1].service.now() >= end);
        pair.fleet.isolate(0);
        let leader = *pair.fleet.nodes.last().unwrap();
        pair.fleet.cluster.crash(leader, None, 2 * SECOND);
        pair.await_takeover();
    });
}

#[test]
#[ignore = "slow"]
fn an_eviction_that_is_abandoned_still_waits_for_the_lease() {
    each_way(|builder, _| {
        let mut pair = Pair::new(builder);
        let eviction = pair.evict();
        pair.run(true, |jobs| KINDS.iter().all(|kind| !jobs[0].holds(*kind)));
        drop(eviction);
        pair.await_takeover();
    });
}

#[test]
#[ignore = "slow"]
fn an_eviction_causes_no_overlap_while_the_events_of_the_holder_lag_by_more_than_a_ttl() {
    let mut pair = Pair::new(Fleet::members().outside(true).bandwidth(10_000_000));
    let client = pair.fleet.client(0);
    // Followers of one path would share their events, so each of the 16 follows a different
    // ancestor of `busy`.
    let busy = "/busy".repeat(16);
    pair.fleet.wait(pair.jobs[1].service.put(&busy, "")).unwrap();
    let service = Service::new(client);
    let follow = |depth| pair.fleet.wait(service.follow_tree("/busy".repeat(depth))).unwrap();
    let followers: Vec<_> = (1..=16).map(follow).collect();
    let evictions = pair.jobs[0].evictions(&mut pair.fleet);
    let writer = pair.fleet.service(2);
    // With 16 followers, these events take about 10 s on the link.
    for number in 1..=8 {
        pair.fleet.wait(writer.put(&busy, vec![number; 100_000])).unwrap();
    }
    let start = pair.fleet.cluster.now();
    pair.fleet.executor.stall_oldest(KINDS.len());
    pair.run(true, |_| true);
    let _eviction = pair.fleet.spawn(evict(&pair.fleet.client(1), evictions, TTL));
    pair.run(true, |_| followers.iter().all(|tree| tree.latest()[&*busy].first() == Some(&8)));
    assert!(pair.fleet.cluster.now() - start > TTL, "the events have not lagged");
    pair.await_takeover();
}

#[test]
#[ignore = "slow"]
fn a_drain_moves_all_but_locks_without_an_overlap_also_during_a_failover() {
    each_way(|builder, seed| {
        let mut pair = Pair::new(builder);
        let operator = pair.jobs[1].service.clone();
        pair.fleet.wait(operator.put("/quorate/drained/instance-0", "")).unwrap();
        // The Raft leader crashes for about half of the seeds, both with local and with remote
        // clients. Seed 0 is included, so that a short run, which has only the seeds 0 and 1, has a
        // crash too.
        if seed % 4 >= 2 || seed == 0 {
            pair.fleet.cluster.crash(pair.fleet.nodes[2], None, SECOND);
        }
        let moves = |kind: &Kind| matches!(kind, Kind::Lead | Kind::Partition | Kind::Run);
        pair.run(false, |jobs| KINDS.iter().all(|kind| jobs[1].holds(*kind) == moves(kind)));
        assert!(KINDS.iter().all(|kind| pair.jobs[0].holds(*kind) != moves(kind)));

        pair.fleet.wait(operator.delete("/quorate/drained/instance-0")).unwrap();
        pair.fleet.wait(operator.put("/quorate/drained/instance-1", "")).unwrap();
        pair.run(false, |jobs| KINDS.iter().all(|kind| jobs[0].holds(*kind)));
    });
}

#[test]
#[ignore = "slow"]
fn a_drained_instance_takes_no_work_when_it_starts_and_returns_without_probation() {
    let mut fleet = Fleet::new();
    let operator = fleet.service(2);
    let marker = "/quorate/drained/instance-0";
    fleet.wait(operator.put(marker, "")).unwrap();
    let jobs = Jobs::start(&mut fleet, 0);
    fleet.run_for(3 * SECOND);
    // In the order of `KINDS`: only the three locks run.
    assert_eq!(jobs.terms.each_ref().map(Log::len), [0, 1, 1, 1, 0, 0]);
    for _ in 0..2 {
        fleet.wait(operator.delete(marker)).unwrap();
        fleet.expect(Duration::ZERO..=2 * PROMPT, || {
            jobs.holds(Kind::Lead) && jobs.holds(Kind::Partition)
        });
        let members =
            fleet.client(0).list(List::of(path("/group/members")), Consistency::Linearizable);
        let members = fleet.wait(members).unwrap().children;
        assert!(members.iter().all(|child| !child.name.ends_with("probation")), "{members:?}");
        fleet.wait(operator.put(marker, "")).unwrap();
        fleet.until(|| !jobs.holds(Kind::Lead) && !jobs.holds(Kind::Partition));
    }
    // The marker does not apply to another name.
    jobs.service.set_name("another").unwrap();
    fleet.expect(Duration::ZERO..=2 * PROMPT, || jobs.holds(Kind::Lead));
}

#[test]
fn a_name_must_fit_into_a_path_and_a_record() {
    let service = Fleet::new().service(0);
    // A name has at most 128 bytes.
    for name in ["", ".", "a/b", "a\nttl 1", "a\tb", &"x".repeat(129)] {
        assert!(matches!(service.set_name(name), Err(Error::InvalidArgument { .. })), "{name:?}");
    }
    service.set_name("x".repeat(128)).unwrap();
}

/// Returns the report of the session that holds `term`, if that has been written.
fn report(fleet: &mut Fleet, term: &Term) -> Option<(SessionRecord, crate::base::op::Stat)> {
    let client = fleet.client(2);
    let claim = fleet.wait(client.exists(&term.fence().path, Consistency::Linearizable));
    let session = claim.unwrap().unwrap().owner.unwrap().session();
    let read = fleet.wait(client.get(&SessionRecord::path(session), Consistency::Linearizable));
    read.ok().map(|(data, stat)| (SessionRecord::parse(&data).unwrap(), stat))
}

#[test]
fn an_uncontended_lock_costs_no_write_beyond_one_record_for_its_session() {
    let mut fleet = Fleet::new();
    let service = fleet.service(0);
    fleet.wait(service.put("/opens-the-session", "")).unwrap();
    let brief = service.sleep(200 * MS);
    fleet.wait(service.with_lock("/a", |_| brief)).unwrap().unwrap();
    fleet.run_for(2 * SECOND);
    assert_eq!(fleet.wait(service.get("/quorate/sessions")), Ok(None), "a brief job writes none");

    let terms = Log::new();
    let _first = fleet.lead(&service, "/first", &terms);
    fleet.run_for(SECOND);
    let _second = fleet.lead(&service, "/second", &terms);
    fleet.run_for(5 * SECOND);
    let (report, stat) = report(&mut fleet, &terms.last()).unwrap();
    // The report was written only once. `held` lists only claims that had to wait for their grant.
    assert_eq!((stat.version, report.ttl, report.held.len()), (0, Service::TTL, 0));
}

#[test]
fn the_record_shows_a_failure_that_has_ended_the_last_call_of_its_service() {
    let mut fleet = super::fixtures::sole_member();
    let service = fleet.service(0);
    let terms = Log::new();
    let call = fleet.lead(&service, "/job", &terms);
    fleet.run_for(SECOND);
    terms.last().fail("no database");
    fleet.run_for(3 * SECOND);
    assert!(call.is_finished());
    let names = fleet.wait(service.list("/quorate/sessions")).unwrap();
    let data = fleet.wait(service.get(format!("/quorate/sessions/{}", names[0]))).unwrap();
    assert_eq!(SessionRecord::parse(&data.unwrap()).unwrap().failures.len(), 1);
}

#[test]
#[ignore = "slow"]
fn the_record_dates_a_claim_that_has_waited_and_keeps_the_longest_ttl() {
    let mut fleet = Fleet::of(Fleet::members().config(|config| config.fast_takeover(500 * MS)));
    let terms = Log::new();
    let first = fleet.lead(&fleet.service(0), "/job", &terms);
    fleet.until(|| terms.len() == 1);
    let _second = fleet.lead(&fleet.service(1), "/job", &terms);
    fleet.run_for(4 * SECOND);
    drop(first);
    fleet.until(|| terms.len() == 2);
    let granted_ms = fleet.service(1).system_time().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    fleet.run_for(2 * SECOND);
    let (report, stat) = report(&mut fleet, &terms.last()).unwrap();
    // The report stores the age that a claim had when the report was written.
    let since = Duration::from_millis(stat.mtime_ms) - report.held[&terms.last().token()];
    assert!(since.abs_diff(granted_ms) < 2 * PROMPT, "{since:?} is not {granted_ms:?}");
    // A session for a fast takeover is opened with a TTL of 2 s, and then shortened.
    assert!(terms.last().ttl() == 500 * MS && report.ttl >= 2 * SECOND, "{report:?}");
}

#[test]
#[ignore = "slow"]
fn the_record_announces_a_wait_before_the_grant_and_then_dates_every_claim_at_that_path() {
    let mut fleet = Fleet::new();
    let terms = Log::new();
    let service = fleet.service(1);
    let _other = fleet.lead(&service, "/other", &terms);
    let first = fleet.lead(&fleet.service(0), "/job", &Log::new());
    fleet.run_for(2 * SECOND);
    let second = fleet.lead(&service, "/job", &terms);
    fleet.run_for(2 * SECOND);
    let (waiting, _) = report(&mut fleet, &terms.last()).unwrap();
    // A report names no paths, so it lists the contended recipes by their checksums.
    assert_eq!(waiting.contended, [RecentFailure::checksum_of(&path("/job"))].into());

    drop((second, first));
    fleet.run_for(2 * SECOND);
    let _uncontended = fleet.lead(&service, "/job", &terms);
    fleet.run_for(2 * SECOND);
    let (holding, _) = report(&mut fleet, &terms.last()).unwrap();
    assert_eq!(Vec::from_iter(holding.held.into_keys()), [terms.last().token()]);
}

#[test]
#[ignore = "slow"]
fn the_last_failure_stays_until_a_minute_after_the_restart() {
    let mut fleet = Fleet::new();
    let delay = 30 * SECOND;
    let policy = FailurePolicy::restart(|_| {}).delays(delay, delay);
    let service = fleet.service(0).with_failure_policy(policy);
    let terms = Log::new();
    let _call = fleet.lead(&service, "/job", &terms);
    fleet.until(|| terms.len() == 1);
    terms.last().fail("no disk");
    fleet.run_for(delay + LastFailure::RETENTION - SECOND);
    let data = fleet.wait(service.get("/job.quorate-failure")).unwrap().unwrap();
    assert_eq!(LastFailure::parse(&data).unwrap().message, "no disk");
    assert!(terms.last().is_held());
    fleet.run_for(5 * SECOND);
    assert_eq!(fleet.wait(service.get("/job.quorate-failure")), Ok(None));
}

/// Returns a fleet, and the log of its first machine.
fn logged() -> (Fleet, LogCapture) {
    let log = LogCapture::default();
    let fleet = Fleet::new();
    fleet.client(0).shared().set_logger(log.logger());
    (fleet, log)
}

#[test]
fn a_job_runs_although_an_acl_refuses_the_record_and_hides_the_drain_markers() {
    let (mut fleet, log) = logged();
    let service = fleet.service(0);
    fleet.wait(service.put("/quorate", "")).unwrap();
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).unwrap();
    fleet
        .wait(service.txn(Op::SetAcl { path: path("/quorate"), acl, version: None }.into()))
        .unwrap();
    let terms = Log::new();
    let _call = fleet.lead(&service, "/job", &terms);
    fleet.run_for(5 * SECOND);
    assert!(terms.len() == 1 && terms.last().is_held());
    assert_eq!(log.text().matches("cannot name this instance").count(), 1, "{}", log.text());
}

#[test]
#[ignore = "slow"]
fn the_log_says_what_has_happened_to_each_job_and_nothing_of_ordinary_locks() {
    let (mut fleet, log) = logged();
    let count = |text: &str| log.text().matches(text).count();
    let jobs = Jobs::start(&mut fleet, 0);
    fleet.until(|| KINDS.iter().all(|kind| jobs.holds(*kind)));
    assert_eq!((count("acquired a leadership"), count("partitions are moving")), (1, 1));
    assert_eq!(count("lost "), 0, "{}", log.text());

    let claim = jobs.terms[Kind::Lead as usize].last().fence().path;
    fleet.wait(jobs.service.delete(&claim)).unwrap();
    fleet.run_for(SECOND);
    assert_eq!((count("lost a leadership why=another client has deleted"), count("lost ")), (1, 1));

    fleet.isolate(0);
    fleet.run_for(2 * TTL);
    for claim in ["a leadership", "the leadership of a schedule", "the partitions of a group"] {
        assert_eq!(
            count(&format!("lost {claim} why=the session was not renewed")),
            1,
            "{}",
            log.text()
        );
    }
    // These are the lock, the write lock and the semaphore permit.
    assert_eq!(count("lost a lock why=the session was not renewed"), 3);
    fleet.cluster.heal();
    fleet.until(|| jobs.holds(Kind::Lead));
    assert_eq!(count("the session has expired, so"), 1, "{}", log.text());

    let losses = count("lost ");
    fleet.wait(jobs.service.close()).unwrap();
    assert_eq!(
        (count("gave up a leadership why=the service is shutting down"), count("lost ")),
        (1, losses)
    );
}

#[test]
fn a_changed_ttl_a_failure_and_a_bad_setting_are_logged() {
    let (mut fleet, log) = logged();
    // This is below the cluster's minimum TTL.
    let service = Service::with_ttl(fleet.client(0), 100 * MS);
    let failed = fleet.wait(service.lead("/job", |term| async move { term.fail("no disk") }));
    assert!(matches!(failed, Err(Error::JobFailed { .. })));
    assert_eq!(log.text().matches("the TTL is outside the cluster's limits").count(), 1);
    assert!(
        log.text().contains("a `FailurePolicy` would restart it why=failed: no disk"),
        "{}",
        log.text()
    );
    #[cfg(feature = "serde")]
    {
        let limit = fleet.wait(service.follow_json::<u32>("/limit")).unwrap();
        fleet.wait(service.put("/limit", "many")).unwrap();
        // The value is read twice, but the failure must be logged only once.
        assert_eq!((limit.latest(), limit.latest()), (None, None));
        assert_eq!(log.text().matches("does not decode").count(), 1, "{}", log.text());
    }
}

#[test]
#[ignore = "slow"]
fn an_eviction_spares_a_successor_and_the_placeholders_of_another() {
    let mut pair = Pair::new(Fleet::members());
    let outdated = pair.jobs[0].evictions(&mut pair.fleet);
    let client = pair.fleet.client(2);
    let _first = pair.evict();
    pair.run(true, |jobs| KINDS.iter().all(|kind| !jobs[0].holds(*kind)));
    let claim = path("/group/owners/0");
    let stat = pair.fleet.wait(client.exists(&claim, Consistency::Linearizable)).unwrap().unwrap();
    let placeholder = vec![Eviction::Partition(claim, stat.czxid)];
    // `evict` returns the number of claims that it has replaced. Its last argument is the TTL to
    // wait for.
    assert_eq!(pair.fleet.wait(evict(&client, placeholder, MS)), Ok(0));
    pair.await_takeover();
    assert_eq!(pair.fleet.wait(evict(&client, outdated, MS)), Ok(0));
    assert!(KINDS.iter().all(|kind| pair.jobs[1].holds(*kind)));
}

#[test]
fn a_queue_is_never_seen_without_the_claim_and_its_placeholder() {
    let mut pair = Pair::new(Fleet::members());
    let watch = pair.fleet.client(2).watch(crate::base::op::Filter::Subtree(path("/lock")), None);
    let mut watcher = pair.fleet.wait(watch).unwrap();
    let _eviction = pair.evict();
    let changes = pair.fleet.wait(async move { watcher.next().await }).unwrap().unwrap();
    // The first event creates the placeholder, whose name has this text, before the claim is
    // deleted.
    let first = format!("{:?}", changes.events[0]);
    assert!(first.contains("~evicted-"), "{first}");
}

#[test]
fn a_drained_instance_does_not_campaign_before_it_has_read_its_marker() {
    let mut fleet = Fleet::of(Fleet::members().outside(true).round_trips(|_, _| 40 * MS));
    let service = fleet.service(0);
    service.set_name("drained").unwrap();
    fleet.wait(service.put("/quorate/drained/drained", "")).unwrap();
    let _call = fleet.lead(&service, "/job", &Log::new());
    fleet.run_for(SECOND);
    // A campaign would have created the election's znode.
    assert_eq!(
        fleet.wait(service.client().exists(&path("/job"), Consistency::Linearizable)),
        Ok(None)
    );
}
