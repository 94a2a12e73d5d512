//! Decides whether this instance should run a job (docs/design/service.md, "Instances that cannot
//! write").
//!
//! An instance is *unfit* for a leadership, a schedule or a partition if an operator has drained
//! it, or if its disk is full while the cluster can still write. Its keep-alives commit in both
//! cases, so its session does not expire, and the work would never move by itself. The recipes
//! therefore wait on [`Fitness::lost`] and [`Fitness::regained`]. No safety rule depends on this: a
//! wrong result only moves work.
//!
//! This file also has the [`monitor`], a task that runs while the service has jobs or waiting
//! calls. It checks the member's status, and drives the reports and warnings about those jobs.

use std::{
    mem,
    ops::{Bound, Deref},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_lite::future::or;
use parking_lot::Mutex;

use super::{drain_marker::Markers, inner::Inner};
use crate::{
    base::{collections::SlabMap, mutant::Mutant, path::Path},
    client::Client,
    core::node::{NotReady, Status, Waiting},
    sys::task::{Notify, Task},
};

/// Whether an instance should take on leaderships, schedules and partitions.
#[derive(Default)]
pub(super) struct Fitness(Arc<SharedFitness>);

/// The state that the service shares with the futures and tasks of its jobs.
#[derive(Default)]
struct SharedFitness {
    state: Mutex<FitnessState>,
    markers: Markers,
}

#[derive(Default)]
struct FitnessState {
    /// Whether this member's disk has been full for long enough that all jobs should move.
    is_disk_full: bool,
    /// The jobs that can move, by the path that the application has passed to the call. An entry
    /// outlives its last [`JobFitness`] until the next check, so that the next term can use it.
    jobs: SlabMap<Path, JobState>,
    /// Whether a write was refused for lack of space since the last check.
    was_write_refused: bool,
    /// The number of [`Monitored`] handles.
    monitored_count: usize,
    /// Whether the monitor has been started. This is set before `monitor` is, because the task is
    /// spawned outside the lock.
    is_monitor_started: bool,
    /// The task that runs [`monitor`]. It ends when no [`Monitored`] handle is left.
    monitor: Option<Task>,
}

/// The drain status of one job.
#[derive(Default)]
struct JobState {
    marker: MarkerState,
    /// The task that follows the markers.
    follower: Option<Task>,
    /// Notified when the fitness for this job may have changed. Each [`JobFitness`] holds a
    /// reference, so the reference count tells whether the entry is in use.
    changed: Arc<Notify>,
}

/// Whether an instance should run one job. The job's drain markers stay followed while this exists.
pub(super) struct JobFitness {
    fitness: Arc<SharedFitness>,
    job: Path,
    changed: Arc<Notify>,
}

/// What is known of the drain markers of a job.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum MarkerState {
    /// No task follows the markers.
    #[default]
    Unfollowed,
    /// The first check has not finished. The job must not start yet, because it may be drained.
    Loading,
    /// No marker drains the job.
    Absent,
    /// A marker drains the job.
    Present,
}

/// The state of the task that follows the markers of one job, and records the result.
struct MarkerFollower {
    fitness: Arc<SharedFitness>,
    job: Path,
    client: Client,
}

/// A handle to a service that keeps its [`monitor`] running.
pub(super) struct Monitored(Arc<Inner>);

/// The times at which the conditions that the monitor looks for began, or `None` for those that do
/// not hold. Each must last for a while before it has an effect.
#[derive(Default)]
struct Symptoms {
    /// The member's disk is full, and the leader's is not.
    full_since: Option<Duration>,
    /// The member's disk is not full.
    has_space_since: Option<Duration>,
    /// The session is suspended, and the member lacks entries that the cluster has committed.
    lagging_since: Option<Duration>,
}

impl Inner {
    /// Returns a handle that keeps the monitor running, and starts the monitor if necessary.
    pub(super) fn monitored(self: &Arc<Self>) -> Monitored {
        let mut state = self.fitness.0.state.lock();
        state.monitored_count += 1;
        if !state.is_monitor_started {
            state.is_monitor_started = true;
            // Starting a task calls wakers, and so must not hold the lock.
            drop(state);
            let task = self.client.spawn_cancellable(or(
                monitor(Arc::downgrade(self), self.client.clone()),
                Arc::clone(&self.fitness.0).check_marker_access(self.client.clone()),
            ));
            self.fitness.0.state.lock().monitor = Some(task);
        }
        Monitored(Arc::clone(self))
    }
}

impl Monitored {
    /// Makes the fitness for `job` depend on whether an operator has drained this instance.
    pub(super) fn follow_drain_markers(&self, job: &Path) -> JobFitness {
        let shared = &self.fitness.0;
        let fitness = self.fitness.for_job(job);

        let mut state = shared.state.lock();
        let entry = state.job_mut(job);
        // Another call or an earlier term of this job has already started the task.
        if entry.marker != MarkerState::Unfollowed {
            return fitness;
        }
        entry.marker = MarkerState::Loading;
        drop(state);

        let follower = MarkerFollower {
            fitness: Arc::clone(shared),
            job: job.clone(),
            client: self.client.clone(),
        };
        let task = self.client.spawn_cancellable(async move {
            let MarkerFollower { fitness, job, client } = &follower;
            let following = fitness.markers.follow(client, job, |drained| follower.report(drained));
            // The future never completes. Its task is cancelled when the job is no longer followed.
            match following.await {}
        });
        shared.state.lock().job_mut(job).follower = Some(task);
        fitness
    }
}

impl MarkerFollower {
    /// Records the result of a check of the markers, and wakes the calls that wait for it.
    fn report(&self, is_drained: bool) {
        let mut state = self.fitness.state.lock();
        let Some(entry) = state.jobs.get_mut(&self.job) else { return };
        // `Unfollowed` means that this task has just been cancelled. It must not leave a result
        // that nothing would update.
        if entry.marker != MarkerState::Unfollowed {
            entry.marker = if is_drained { MarkerState::Present } else { MarkerState::Absent };
        }
        let changed = Notify::clone(&entry.changed);
        drop(state);
        changed.notify_all();
    }
}

impl Drop for MarkerFollower {
    fn drop(&mut self) {
        // A host that stops drops its tasks. The calls that wait for the markers must go on, so
        // that they find out that the member has stopped.
        if self.client.is_stopped() {
            self.report(false);
        }
    }
}

impl FitnessState {
    fn job_mut(&mut self, job: &Path) -> &mut JobState {
        self.jobs.get_mut(job).expect("an entry stays while a `JobFitness` refers to it")
    }

    fn marker(&self, job: &Path) -> MarkerState {
        self.jobs.get(job).map_or(MarkerState::Unfollowed, |entry| entry.marker)
    }

    /// Returns the reason why the instance must not run `job`, if there is one.
    fn obstacle(&self, job: &Path) -> Option<&'static str> {
        if self.marker(job) == MarkerState::Present {
            Some("this instance is drained")
        } else if self.is_disk_full {
            Some("the disk of this member is full")
        } else {
            None
        }
    }

    /// Stops following the markers of the jobs that have ended, or of all jobs, and removes the
    /// entries of the former. Returns the followers, which must not be dropped under the lock.
    fn unfollow(&mut self, all_jobs: bool) -> Vec<Task> {
        let mut followers = Vec::new();
        self.jobs.retain(|_, entry| {
            let is_used = Arc::strong_count(&entry.changed) > 1;
            if all_jobs || !is_used {
                entry.marker = MarkerState::Unfollowed;
                followers.extend(entry.follower.take());
            }
            is_used
        });
        followers
    }
}

impl JobFitness {
    /// Waits until `condition` holds for this job.
    async fn until(self, condition: fn(&FitnessState, &Path) -> bool) {
        let reached = self.changed.wait_for(|| {
            let holds = condition(&self.fitness.state.lock(), &self.job);
            if holds { Some(()) } else { None }
        });
        reached.await;
    }
}

impl Fitness {
    /// Records that a write was refused for lack of space, which makes a remote client ask for its
    /// member's status.
    pub(super) fn report_full_disk(&self) {
        self.0.state.lock().was_write_refused = true;
    }

    /// Waits until the instance must give up `job`.
    pub(super) fn lost(&self, job: &Path) -> impl Future<Output = ()> + Send + use<> {
        self.for_job(job).until(|state, job| state.obstacle(job).is_some())
    }

    /// Waits until the instance may take on `job`.
    pub(super) fn regained(&self, job: &Path) -> impl Future<Output = ()> + Send + use<> {
        self.for_job(job).until(|state, job| {
            state.obstacle(job).is_none() && state.marker(job) != MarkerState::Loading
        })
    }

    /// Returns whether the instance must give up `job`, because it is drained or its disk is full.
    pub(super) fn is_lost(&self, job: &Path) -> bool {
        self.obstacle(job).is_some()
    }

    /// Returns the reason why the instance must not run `job`.
    pub(super) fn obstacle(&self, job: &Path) -> Option<&'static str> {
        self.0.state.lock().obstacle(job)
    }

    /// Returns whether an operator has drained this instance of `job`.
    pub(super) fn is_drained(&self, job: &Path) -> bool {
        self.0.state.lock().marker(job) == MarkerState::Present
    }

    /// Returns a handle to the entry of `job`, which is created if necessary.
    fn for_job(&self, job: &Path) -> JobFitness {
        let changed = Arc::clone(&self.0.state.lock().jobs.entry(job.clone()).or_default().changed);
        JobFitness { fitness: Arc::clone(&self.0), job: job.clone(), changed }
    }

    /// Records whether a full disk makes the instance unfit, and wakes all jobs if that has
    /// changed.
    fn set_disk_full(&self, is_disk_full: bool) {
        let mut state = self.0.state.lock();
        if state.is_disk_full == is_disk_full {
            return;
        }
        state.is_disk_full = is_disk_full;

        // Wakers must not be called under the lock.
        let waiters: Vec<Notify> =
            state.jobs.values().map(|entry| Notify::clone(&entry.changed)).collect();
        drop(state);
        for changed in waiters {
            changed.notify_all();
        }
    }

    /// Returns whether there is a sign of a full disk, and forgets the refused writes.
    fn take_disk_suspicion(&self) -> bool {
        let mut state = self.0.state.lock();
        let was_refused = mem::take(&mut state.was_write_refused);
        was_refused || state.is_disk_full
    }

    /// Returns whether a call runs a job or waits for one.
    pub(super) fn has_job_calls(&self) -> bool {
        self.0.state.lock().monitored_count > 0
    }

    /// Drops the state that no call needs any more. Returns whether that includes the monitor,
    /// which must then end.
    fn retire_unused(&self) -> bool {
        let mut state = self.0.state.lock();
        // If the monitor's task is not stored yet, it could not be removed here, and a later check
        // retires it.
        let is_unused = state.monitored_count == 0 && state.monitor.is_some();
        let mut tasks = state.unfollow(is_unused);
        if is_unused {
            tasks.extend(state.monitor.take());
            // Without a monitor nothing would clear a full disk, so the next one starts afresh.
            *state = FitnessState { jobs: mem::take(&mut state.jobs), ..FitnessState::default() };
        }

        // Dropping a task calls wakers, which must not happen under the lock.
        drop(state);
        drop(tasks);
        is_unused
    }
}

impl SharedFitness {
    /// Checks, one job after another, that the markers are readable, and warns if they are not. A
    /// marker that an ACL hides would pass for an absent one. Never completes.
    async fn check_marker_access(self: Arc<Self>, client: Client) {
        let mut previous = None;
        let next_job = || {
            let state = self.state.lock();
            let start = previous.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut later = state.jobs.range((start, Bound::Unbounded));
            // After the last job, start again with the first.
            let (job, _) = later.next().or(state.jobs.first_key_value())?;
            Some(previous.insert(job.clone()).clone())
        };
        // The call that has started the monitor adds its job only afterwards, so the first check
        // waits for that.
        client.sleep(CHECK_INTERVAL).await;
        self.markers.check_access(&client, next_job).await;
    }
}

impl Drop for Fitness {
    fn drop(&mut self) {
        // The futures of jobs share the state and can outlive the service, so the tasks have to be
        // cancelled explicitly.
        let mut state = self.0.state.lock();
        let mut tasks = Vec::from_iter(state.monitor.take());
        tasks.extend(state.jobs.values_mut().filter_map(|entry| entry.follower.take()));
        drop(state);
        drop(tasks);
    }
}

impl Deref for Monitored {
    type Target = Arc<Inner>;

    fn deref(&self) -> &Arc<Inner> {
        &self.0
    }
}

impl Drop for Monitored {
    fn drop(&mut self) {
        self.0.fitness.0.state.lock().monitored_count -= 1;
    }
}

/// Makes the periodic checks of a service, until it has no jobs and no waiting calls.
///
/// The task holds a strong reference only between its waits, so that it does not keep the service
/// alive.
async fn monitor(weak: Weak<Inner>, client: Client) {
    let mut symptoms = Symptoms::default();

    // The first write of the session's report does not wait for the first regular check. That
    // shortens the time for which the start of a job goes on changing the tree.
    client.sleep(FIRST_REPORT_DELAY).await;
    if let Some(service) = weak.upgrade() {
        service.reporter.check(&service);
    }

    // The first regular check still comes one interval after the start.
    let mut delay = CHECK_INTERVAL - FIRST_REPORT_DELAY;
    loop {
        client.sleep(mem::replace(&mut delay, CHECK_INTERVAL)).await;
        let Some(service) = weak.upgrade() else { return };
        if client.is_stopped() {
            // The calls that wait then find that the member has stopped.
            service.fitness.set_disk_full(false);
            return;
        }
        // The monitor ends once no call needs it. After a job has failed or finished, it first
        // stays until the report of the session shows that.
        if !service.reporter.has_recent_end(client.now()) && service.fitness.retire_unused() {
            return;
        }

        service.reporter.check(&service);
        // Warn of calls that wait for too long, and change to a longer TTL if renewals are late.
        service.waits.check(&service);
        if !Mutant::KeepsWorkUnfit.active() {
            service.check_renewals();
        }

        // A remote client needs a request to get the status, so it asks only if there is a sign of
        // a full disk. Such a client moves away from a member whose disk is full, so a refused
        // write means that it has found no member with space.
        let is_suspect = service.fitness.take_disk_suspicion() || symptoms.full_since.is_some();
        drop(service);
        if client.is_remote() && !is_suspect {
            continue;
        }

        // Without a status the fitness stays as it is, and the next check asks again.
        let Ok(status) = client.status().await else { continue };
        let Some(service) = weak.upgrade() else { continue };
        if !Mutant::KeepsWorkUnfit.active() {
            symptoms.check_disk(&status, &service);
            symptoms.check_lag(&status, &service);
        }
    }
}

impl Symptoms {
    /// Makes the instance unfit if its disk stays full while the leader can write, and fit again
    /// once the disk has had space for a while.
    fn check_disk(&mut self, status: &Status, service: &Inner) {
        let now = service.client.now();
        // A Raft leader with a full disk hands over if any voter has space. A full leader therefore
        // means that the whole cluster is full.
        let has_writable_leader =
            status.leader.is_some_and(|leader| !status.full_disks.contains(&leader));
        // If the whole cluster is full, no other instance could do the work either.
        let is_only_local = status.disk.is_full && has_writable_leader;
        if track_duration(&mut self.full_since, is_only_local, now) >= FULL_DISK_MIN {
            service.fitness.set_disk_full(true);
        }
        if track_duration(&mut self.has_space_since, !status.disk.is_full, now) >= FREE_SPACE_MIN {
            service.fitness.set_disk_full(false);
        }
    }

    /// Gives up the session of a member that sends requests but does not apply their results. Such
    /// a member keeps its session alive in the cluster, but sees its own lease as suspended. Its
    /// contenders would otherwise reach the head of their queues without ever learning of it.
    fn check_lag(&mut self, status: &Status, service: &Inner) {
        let is_suspended = service.session.is_suspended();
        let is_lagging = match status.check_ready() {
            Err(NotReady::Lagging { .. }) => true,
            // A member that waits for its disk learns nothing about the cluster, so this check
            // neither confirms a lag nor resets its time.
            Err(NotReady::Waiting(Waiting::Disk)) if is_suspended => return,
            _ => false,
        };
        let now = service.client.now();
        if track_duration(&mut self.lagging_since, is_suspended && is_lagging, now) >= LAG_TIME_MIN
        {
            // The keep-alives stop, so the session expires and its places in the queues are freed.
            service.session.abandon();
        }
    }
}

/// Updates `since`, the time from which a condition has held without a break, and returns how long
/// that is.
fn track_duration(since: &mut Option<Duration>, holds: bool, now: Duration) -> Duration {
    if !holds {
        *since = None;
        return Duration::ZERO;
    }
    now.saturating_sub(*since.get_or_insert(now))
}

/// The interval of the monitor's checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before the report of the session is first written. A job that ends sooner costs no
/// write.
const FIRST_REPORT_DELAY: Duration = Duration::from_millis(250);
/// The time for which the disk must be full before jobs move. It is long enough to learn of other
/// disks that have filled at the same time.
const FULL_DISK_MIN: Duration = Duration::from_millis(1_500);
/// The time for which the disk must have space before jobs return. It keeps a disk that hovers at
/// its limit from moving work back and forth.
const FREE_SPACE_MIN: Duration = Duration::from_secs(5);
/// The time for which a member must lag with a suspended lease before its session is given up. It
/// is long enough for a member to catch up after an outage of the whole cluster.
const LAG_TIME_MIN: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{
            config::Config,
            id::{ClusterId, NodeId},
        },
        driver::{Host, tests::Testbed},
        service::{Service, tests::sole_member},
        storage::store::MemoryStore,
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a service of member 1, and the status of that healthy member. The write opens the
    /// service's session.
    fn start(testbed: &mut Testbed, ttl: Duration) -> (Service, Status) {
        let service = Service::with_ttl(testbed.client(1), ttl);
        testbed.wait(service.put("/value", "")).unwrap();
        let status = testbed.wait(service.client().status()).unwrap();
        (service, status)
    }

    #[test]
    fn an_instance_is_unfit_while_its_disk_stays_full_and_that_of_the_leader_does_not() {
        let mut testbed = sole_member();
        let (service, healthy) = start(&mut testbed, Service::TTL);
        let mut full = healthy.clone();
        full.disk.is_full = true;
        let mut all_full = full.clone();
        all_full.full_disks.extend(healthy.leader);

        let mut symptoms = Symptoms::default();
        // Each status is seen once a second, for this many seconds. The first check starts the
        // clock, so `FULL_DISK_MIN` (1.5 s) is reached at the third consecutive check, and
        // `FREE_SPACE_MIN` (5 s) at the sixth.
        for (index, (status, seconds, is_unfit)) in [
            (&all_full, 9, false),
            (&full, 2, false),
            (&healthy, 1, false),
            (&full, 2, false),
            (&full, 1, true),
            (&healthy, 5, true),
            (&healthy, 1, false),
        ]
        .into_iter()
        .enumerate()
        {
            for _ in 0..seconds {
                *testbed.now.lock().unwrap() += SECOND;
                symptoms.check_disk(status, &service.inner);
            }
            assert_eq!(service.inner.fitness.is_lost(&Path::root()), is_unfit, "step {index}");
        }
    }

    #[test]
    fn a_session_is_given_up_only_after_its_member_has_lagged_for_5_s_without_a_lease() {
        // The test needs a value for `Status::lag`, and takes it from a member that has just
        // started.
        let config = Config::joining(ClusterId::named("new"), NodeId::new(1).unwrap());
        let host = Host::builder(config.build().unwrap()).open(MemoryStore::new()).unwrap();
        let mut lag = host.node().status().lag.unwrap();
        lag.entries = 1;

        // Each letter is the status at one check: healthy, lagging, or waiting for the disk. It is
        // a capital if the lease is held at that time. Checks are a second apart, so `LAG_TIME_MIN`
        // (5 s) is reached at the sixth.
        for (checks, is_given_up) in [
            ("llllll", true),
            ("lllddl", true),
            ("lllll", false),
            ("lllhll", false),
            ("hhhhhh", false),
            ("lllDll", false),
            ("LLLLLL", false),
        ] {
            let mut testbed = sole_member();
            let (held, _) = start(&mut testbed, 60 * SECOND);
            let (suspended, healthy) = start(&mut testbed, 3 * SECOND);
            // The clock advances without a turn of the host, so no keep-alive is sent. The lease of
            // 3 s runs out, and the lease of 60 s lasts through all checks.
            *testbed.now.lock().unwrap() += 3 * SECOND;

            let mut symptoms = Symptoms::default();
            for check in checks.chars() {
                let mut status = healthy.clone();
                match check.to_ascii_lowercase() {
                    'l' => status.lag = Some(lag),
                    'd' => status.waiting = Some(Waiting::Disk),
                    _ => {}
                }
                *testbed.now.lock().unwrap() += SECOND;
                let service = if check.is_uppercase() { &held } else { &suspended };
                symptoms.check_lag(&status, &service.inner);
            }
            assert_eq!(suspended.inner.session.current().is_none(), is_given_up, "{checks}");
            assert!(held.inner.session.current().is_some(), "{checks}");
        }
    }

    #[test]
    fn the_markers_of_a_job_and_the_monitor_are_kept_only_while_a_call_needs_them() {
        let mut testbed = sole_member();
        let (service, _) = start(&mut testbed, Service::TTL);
        let client = service.client().clone();
        // Counts the host's tasks, among which are the monitor and one follower for each job.
        let mut tasks_after_a_check = || {
            testbed.run(2 * CHECK_INTERVAL);
            client.shared().tasks.len()
        };
        let idle = tasks_after_a_check();
        let [kept, ended] = ["/kept", "/ended"].map(|text| Path::new(text).unwrap());

        let user = service.inner.monitored();
        let _outlives_the_call = user.follow_drain_markers(&kept);
        let with_one_job = tasks_after_a_check();
        drop(user.follow_drain_markers(&ended));
        assert_eq!(tasks_after_a_check(), with_one_job);
        drop(user);
        assert_eq!(tasks_after_a_check(), idle);

        let user = service.inner.monitored();
        let _outlives_the_service = user.follow_drain_markers(&kept);
        assert_eq!(tasks_after_a_check(), with_one_job);
        drop((user, service));
        assert_eq!(tasks_after_a_check(), 0);
    }

    #[test]
    fn frequent_calls_do_not_postpone_the_checks() {
        let mut testbed = sole_member();
        let (service, _) = start(&mut testbed, Service::TTL);
        let _user = service.inner.monitored();
        // The monitor's next check clears this report. The loop then starts a call twice in each
        // interval, for two intervals.
        service.inner.fitness.report_full_disk();
        for _ in 0..4 {
            testbed.run(CHECK_INTERVAL / 2);
            drop(service.inner.monitored());
        }
        assert!(!service.inner.fitness.take_disk_suspicion(), "no check has taken the report");
    }
}
