//! The life of a job on two instances, and the checks that hold at each of its steps.
//!
//! A *life* takes the job through each way of ending in turn: it returns, fails, is drained,
//! blocks, is evicted, is cancelled, and is shut down. The *subject* holds the job at the start of
//! each stage, while the *rival* waits for it.
//!
//! The subject runs on machine 0, the rival on machine 1, and an operator on machine 2.

use testkit::log::LogCapture;

use super::{
    fault::{Injector, admin, subtree},
    instance::{Instance, Order},
    *,
};
use crate::{
    base::config::Limits,
    client::{Completion, state::test_hooks::RequestCounts},
    service::operating::{drain_marker, evict},
    sim::{clients::Outside, machine::Machine},
};

pub(super) struct Life {
    cluster: Cluster,
    /// The machine of the operator, which is the first Raft leader.
    operator: NodeId,
    scene: Scene,
}

/// All that changes between two steps of the cluster.
struct Scene {
    kind: Kind,
    /// The instance whose requests fail.
    subject: Instance,
    rival: Instance,
    injector: Option<Injector>,
    /// The subject's requests so far, after each turn that has submitted any.
    turns: Vec<RequestCounts>,
    /// The number of jobs that have started on either instance.
    starts: usize,
    /// The fencing token of the latest job, which the next one must exceed.
    newest_token: Zxid,
    /// The time since which the job has been wanted, and has been held by nobody.
    idle_since: Duration,
    /// The time until which an eviction may hold the claim.
    evicted_until: Duration,
    log: LogCapture,
    /// The errors with which calls have ended.
    errors: Vec<String>,
}

impl Life {
    /// Runs a whole life. Returns the subject's requests after each turn that has submitted any.
    pub(super) fn run(kind: Kind, is_remote: bool, case: Option<Case>) -> Vec<RequestCounts> {
        let mut life = Self::new(kind, is_remote, case);
        life.end_job(Order::Return);
        life.end_job(Order::Fail);
        if kind.repeats {
            life.drain();
        }
        if kind.times_out {
            life.block();
        }
        life.evict();
        life.cancel();
        life.shut_down();
        let Scene { injector, log, turns, .. } = life.scene;
        match injector {
            Some(injector) => assert!(injector.has_begun(), "the life is not deterministic"),
            // Without a fault, no job may warn that it cannot run.
            None => assert!(!log.text().contains("cannot"), "a false alarm: {}", log.text()),
        }
        turns
    }

    fn new(kind: Kind, is_remote: bool, case: Option<Case>) -> Self {
        // A tick takes 50 ms.
        let request_ticks_max = (REQUEST_TIMEOUT.as_millis() / 50) as u32;
        let limits = Limits { request_ticks_max, ..Limits::default() };
        // With `outside`, the instances are remote clients of the members.
        let builder = Cluster::builder().outside(is_remote);
        let mut fleet = Fleet::of(builder.config(move |config| config.limits(limits.clone())));
        let operator = fleet.nodes[2];
        let setup = Service::new(admin(&fleet.cluster, operator));
        // `Fault::Quota` sets a quota of one znode and one byte on `ROOT`. That znode must exist,
        // and its data makes the quota full.
        fleet.wait(setup.put(ROOT, "data")).unwrap();
        // Polling idle applications less often saves most steps of the simulation. `until` wakes
        // the hosts for the test's own calls instead.
        fleet.cluster.poll_interval = SECOND;
        let log = LogCapture::default();
        for index in [0, 1] {
            fleet.client(index).shared().set_logger(log.logger());
            let process = fleet.cluster.machine_mut(fleet.nodes[index]).unwrap().process_mut();
            if let Some(Outside::Remote(remote)) = &mut process.unwrap().outside {
                remote.set_request_timeout(REQUEST_TIMEOUT);
            }
        }
        let scene = Scene {
            kind,
            subject: Instance::new(fleet.client(0), SUBJECT, kind.call),
            rival: Instance::new(fleet.client(1), "rival", kind.rival),
            injector: case.map(|case| Injector::new(case, fleet.nodes.clone())),
            turns: Vec::new(),
            starts: 0,
            newest_token: Zxid::ZERO,
            idle_since: fleet.cluster.now(),
            evicted_until: Duration::ZERO,
            log,
            errors: Vec::new(),
        };
        Self { cluster: fleet.cluster, operator, scene }
    }

    /// Lets the subject's job return or fail.
    fn end_job(&mut self, order: Order) {
        self.give_job_to_subject();
        self.scene.subject.job.order(Some(order));
        self.expect_next_job("a job follows one that has ended");
        self.scene.subject.job.order(None);
    }

    fn drain(&mut self) {
        self.give_job_to_subject();
        let marker = drain_marker(SUBJECT).unwrap();
        self.operate(|admin| Service::new(admin).put(&marker, ""));
        self.until("the job moves at a drain", |_, scene| scene.rival.term().is_some());
        self.operate(|admin| Service::new(admin).delete(&marker));
    }

    fn block(&mut self) {
        self.give_job_to_subject();
        self.scene.subject.is_blocked = true;
        self.until("a blocked run moves", |_, scene| scene.rival.term().is_some());
        self.scene.subject.is_blocked = false;
    }

    fn evict(&mut self) {
        let claim = self.give_job_to_subject().fence().path;
        let view = self.cluster.view(self.operator).unwrap();
        // The fault may have ended the term already.
        let Some(stat) = view.stat(&claim).unwrap() else { return };
        let eviction = (self.scene.kind.eviction)(claim, stat.czxid);
        let starts = self.scene.starts;
        let mut evicting = evict(&admin(&self.cluster, self.operator), vec![eviction], TTL);
        self.scene.evicted_until = Duration::MAX;
        let mut result = None;
        self.until("the eviction ends", |_, _| {
            result = evicting.try_take();
            result.is_some()
        });
        // The result is the number of claims that were evicted.
        if result == Some(Ok(1)) {
            self.scene.evicted_until = self.cluster.now();
            self.until("a job follows an evicted one", |_, scene| scene.starts > starts);
        } else {
            // The fault has struck the operator. Its placeholder, the znode that replaces the claim
            // and keeps other holders out, stays until the operator's session expires. `evict`
            // gives that session 2.5 times `TTL`.
            self.scene.evicted_until = self.cluster.now() + 3 * TTL;
        }
    }

    /// Drops both calls. Their sessions stay open, so nothing else removes a claim that is left.
    fn cancel(&mut self) {
        self.give_job_to_subject();
        self.scene.subject.cancel();
        self.expect_next_job("a job follows a cancelled one");
        self.scene.rival.cancel();
        self.expect_no_claims();
    }

    fn shut_down(&mut self) {
        self.give_job_to_subject();
        self.scene.subject.is_wanted = false;
        // The result is ignored, because a session that cannot be closed expires.
        let mut closing = self.scene.subject.service.close();
        self.until("the service closes", |_, _| closing.try_take().is_some());
        self.until("the job moves at a shutdown", |_, scene| {
            !(scene.subject.has_call() || scene.has_fault()) && scene.rival.term().is_some()
        });
        self.scene.rival.cancel();
        self.expect_no_claims();
    }

    /// Returns the subject's term, once the rival has had the time to line up behind it.
    fn give_job_to_subject(&mut self) -> Term {
        self.scene.subject.is_wanted = true;
        loop {
            if self.scene.subject.term().is_none() {
                self.scene.rival.cancel();
                self.until("the subject runs the job", |_, scene| scene.subject.term().is_some());
            }
            self.scene.rival.is_wanted = true;
            let end = self.cluster.now() + LINE_UP;
            self.until("the rival lines up", |cluster, _| cluster.now() >= end);
            if let Some(term) = self.scene.subject.term() {
                return term;
            }
            assert!(self.cluster.now() < LIFE_MAX, "the subject never keeps the job");
        }
    }

    fn expect_next_job(&mut self, what: &str) {
        let starts = self.scene.starts;
        self.until(what, |_, scene| scene.starts > starts);
    }

    fn expect_no_claims(&mut self) {
        let operator = self.operator;
        let mut next_look = Duration::ZERO;
        self.until("no claim is left behind", |cluster, _| {
            if cluster.now() < next_look {
                return false;
            }
            next_look = cluster.now() + LINE_UP;
            claims(cluster, operator).is_empty()
        });
    }

    /// Makes a write of the operator, as often as the fault requires.
    fn operate(&mut self, write: impl Fn(Client) -> Completion<()>) {
        let admin = admin(&self.cluster, self.operator);
        let mut pending = write(admin.clone());
        let mut retry_at = None;
        self.until("the operator's write succeeds", |cluster, _| {
            if retry_at.take_if(|at| cluster.now() >= *at).is_some() {
                pending = write(admin.clone());
            }
            let Some(result) = pending.try_take() else { return false };
            retry_at = Some(cluster.now() + SECOND);
            result.is_ok()
        });
    }

    /// Runs until `condition` holds, and checks each step. A failure names the stage by `what`.
    fn until(&mut self, what: &str, mut condition: impl FnMut(&Cluster, &Scene) -> bool) {
        let Self { cluster, scene, operator } = self;
        let result = cluster.run_until(STAGE_MAX, |cluster| {
            if let Err(violation) = scene.step(cluster) {
                return Some(Err(violation));
            }
            let is_reached = condition(cluster, scene);
            let now = cluster.now();
            for process in cluster.machines.iter_mut().filter_map(Machine::process_mut) {
                process.wake(now);
            }
            is_reached.then_some(Ok(()))
        });
        if let Err(violation) = result.unwrap_or_else(|violation| Err(violation.to_string())) {
            panic!(
                "{}, until {what}: {violation}\nclaims: {:?}\nerrors: {:?}\n{}",
                scene.kind.name,
                claims(cluster, *operator),
                scene.errors,
                scene.log.text(),
            );
        }
    }
}

impl Scene {
    /// Advances the fault and the calls, and checks them.
    fn step(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        let now = cluster.now();
        let submitted = *self.subject.service.client().shared().test_hooks.submitted.lock();
        if self.turns.last() != Some(&submitted) {
            self.turns.push(submitted);
        }
        if let Some(injector) = &mut self.injector {
            let had_begun = injector.has_begun();
            injector.advance(cluster, submitted.all);
            // A run that has timed out keeps its claim for a lease, so the job may already be idle
            // when the fault begins. The service cannot report a fault before it exists, so the
            // silence counts from the start of the fault.
            if injector.has_begun() && !had_begun {
                self.idle_since = now;
            }
        }
        for error in [self.subject.poll(now), self.rival.poll(now)].into_iter().flatten() {
            if !self.may_end_call(&error) {
                return Err(format!("a call has ended with: {error}"));
            }
            self.errors.push(error.to_string());
        }
        for token in [self.subject.job.take_tokens(), self.rival.job.take_tokens()].concat() {
            if token <= self.newest_token {
                return Err(format!("the token {token} follows {}", self.newest_token));
            }
            self.newest_token = token;
            self.starts += 1;
        }
        match [self.subject.term(), self.rival.term()] {
            [Some(one), Some(other)] => Err(format!("{one:?} overlaps with {other:?}")),
            [None, None] if self.is_due(now) => self.check_silence(now),
            _ => {
                self.idle_since = now;
                Ok(())
            }
        }
    }

    /// Returns whether a job should be running.
    fn is_due(&self, now: Duration) -> bool {
        (self.subject.is_wanted || self.rival.is_wanted) && now >= self.evicted_until
    }

    /// Returns whether the fault is in effect now.
    fn has_fault(&self) -> bool {
        self.injector.as_ref().is_some_and(Injector::is_active)
    }

    /// Returns the fault if it has begun, even if it is over.
    fn fault(&self) -> Option<Fault> {
        self.injector.as_ref().filter(|injector| injector.has_begun()).map(Injector::fault)
    }

    /// Returns whether a call may end with `error`. A call that repeats its job ends only at a
    /// shutdown or for an ACL. The call of a lock also ends with its job, and for a quota. The
    /// error of a fault must name its cause.
    fn may_end_call(&self, error: &Error) -> bool {
        match error {
            Error::ServiceClosed => !self.subject.is_wanted,
            Error::LockLost | Error::JobFailed { .. } => !self.kind.repeats,
            _ => self.fault().is_some_and(|fault| {
                let may_end = fault.is_permanent() || (fault == Fault::Quota && !self.kind.repeats);
                may_end && names_cause(&error.to_string(), fault)
            }),
        }
    }

    /// Checks that a job that has been due for `SILENCE_MAX`, without running, has its cause named
    /// in a warning or an error.
    fn check_silence(&mut self, now: Duration) -> Result<(), String> {
        if now - self.idle_since < SILENCE_MAX {
            return Ok(());
        }
        self.idle_since = now;
        let log = self.log.text();
        let warnings = log.lines().filter(|line| line.contains(&format!("path={PATH}")));
        let mut reports = warnings.chain(self.errors.iter().map(String::as_str));
        if self.fault().is_some_and(|fault| reports.any(|report| names_cause(report, fault))) {
            return Ok(());
        }
        Err(format!("the job has not run for {SILENCE_MAX:?}, and nothing names the cause"))
    }
}

fn names_cause(report: &str, fault: Fault) -> bool {
    fault.causes().iter().any(|cause| report.contains(cause))
}

/// Returns the ephemeral znodes of the job.
fn claims(cluster: &Cluster, node: NodeId) -> Vec<Path> {
    let view = cluster.view(node).unwrap();
    let mut paths = subtree(&view, ROOT.parse().unwrap());
    paths.retain(|path| view.stat(path).unwrap().is_some_and(|stat| stat.owner.is_some()));
    paths
}

const SUBJECT: &str = "subject";
/// The longest time for which a job may neither run nor have its cause named. It is the 10 s after
/// which a service warns, plus the time for which an earlier holder can keep the claim: its lease,
/// or the 5 s for which a shutdown tries to record the outcome of a run. The remaining second is a
/// margin.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(16);
/// The time that a new call gets to join the queue behind the holder.
const LINE_UP: Duration = Duration::from_millis(200);
/// The limit of each wait. It covers the longest fault, the longest delay of a retry after it, and
/// a lease.
const STAGE_MAX: Duration = Duration::from_secs(60);
/// The time after which a life that keeps losing its job fails the test.
const LIFE_MAX: Duration = Duration::from_secs(300);
