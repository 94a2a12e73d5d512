//! The detection of an instance that is drained, or cannot write while its cluster can
//! (docs/design/service.md, "Instances that cannot write").
//!
//! The keep-alives of either still commit, so its session does not expire. No safety rule
//! depends on this check: a wrong verdict only moves work.

use std::{
    collections::BTreeMap,
    mem,
    ops::{Bound, Deref},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;

use super::{drain_marker::Markers, inner::Inner};
use crate::{
    client::Client,
    mutant::Mutant,
    node::{NotReady, Status, Waiting},
    path::Path,
    task::{Notify, Task},
};

/// Whether an instance should take on leaderships, schedules and partitions.
#[derive(Default)]
pub(super) struct Fitness(Arc<SharedFitness>);

#[derive(Default)]
struct SharedFitness {
    state: Mutex<FitnessState>,
    markers: Arc<Markers>,
}

#[derive(Default)]
struct FitnessState {
    is_unfit: bool,
    /// The jobs that can move, by the path that the application has passed to the call. An entry
    /// outlives its last [`JobFitness`] until the next check, so that the next term can use it.
    jobs: BTreeMap<Path, JobState>,
    /// Whether a write was refused for lack of space since the last check.
    has_met_full_disk: bool,
    /// The number of [`Monitored`] handles.
    users: usize,
    is_monitored: bool,
    /// The task that checks, which ends when it finds no users.
    monitor: Option<Task>,
}

#[derive(Default)]
struct JobState {
    marker: Marker,
    /// The task that follows the markers.
    follower: Option<Task>,
    /// Each [`JobFitness`] has a reference.
    changed: Arc<Notify>,
}

/// Whether an instance should run one job. The job's drain markers stay followed while this exists.
pub(super) struct JobFitness {
    fitness: Arc<SharedFitness>,
    job: Path,
    changed: Arc<Notify>,
}

/// What is known of the znodes that drain this instance of a job.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Marker {
    #[default]
    Unfollowed,
    Loading,
    Absent,
    Present,
}

/// Lets the calls that wait for the marker find that the member has stopped.
struct Follower {
    fitness: Arc<SharedFitness>,
    job: Path,
    client: Client,
}

/// A service whose fitness is checked for as long as this exists.
pub(super) struct Monitored(Arc<Inner>);

/// The times at which the current conditions began.
#[derive(Default)]
struct Evidence {
    /// The member's disk is full, and the leader's is not.
    full_since: Option<Duration>,
    room_since: Option<Duration>,
    /// The session is suspended, and the member lacks entries that the cluster has committed.
    stalled_since: Option<Duration>,
}

impl Inner {
    pub(super) fn monitored(self: &Arc<Self>) -> Monitored {
        let mut state = self.fitness.0.state.lock();
        state.users += 1;
        if !mem::replace(&mut state.is_monitored, true) {
            // Starting a task calls wakers, and so must not hold the lock.
            drop(state);
            let task =
                self.client.spawn_cancellable(monitor(Arc::downgrade(self), self.client.clone()));
            self.fitness.0.state.lock().monitor = Some(task);
        }
        Monitored(Arc::clone(self))
    }
}

impl Monitored {
    /// Makes the fitness for `job` depend on whether an operator has drained this instance.
    pub(super) fn follow_drain_markers(&self, job: &Path) -> JobFitness {
        let shared = &self.fitness.0;
        let fitness = self.fitness.of(job);
        let mut state = shared.state.lock();
        let entry = state.job_mut(job);
        if entry.marker != Marker::Unfollowed {
            return fitness;
        }
        entry.marker = Marker::Loading;
        drop(state);
        let follower =
            Follower { fitness: Arc::clone(shared), job: job.clone(), client: self.client.clone() };
        let task = self.client.spawn_cancellable(async move {
            let Follower { fitness, job, client } = &follower;
            match fitness
                .markers
                .follow(client, job, |is_drained| follower.report(is_drained))
                .await {}
        });
        shared.state.lock().job_mut(job).follower = Some(task);
        fitness
    }
}

impl Follower {
    fn report(&self, is_drained: bool) {
        let mut state = self.fitness.state.lock();
        let Some(entry) = state.jobs.get_mut(&self.job) else { return };
        if entry.marker != Marker::Unfollowed {
            entry.marker = if is_drained { Marker::Present } else { Marker::Absent };
        }
        let changed = Notify::clone(&entry.changed);
        drop(state);
        changed.notify_all();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if self.client.is_stopped() {
            self.report(false);
        }
    }
}

impl FitnessState {
    fn job_mut(&mut self, job: &Path) -> &mut JobState {
        self.jobs.get_mut(job).expect("an entry stays while a `JobFitness` refers to it")
    }

    fn marker(&self, job: &Path) -> Marker {
        self.jobs.get(job).map_or(Marker::Unfollowed, |entry| entry.marker)
    }

    fn obstacle(&self, job: &Path) -> Option<&'static str> {
        if self.marker(job) == Marker::Present {
            Some("this instance is drained")
        } else if self.is_unfit {
            Some("the disk of this member is full")
        } else {
            None
        }
    }

    /// Stops following the markers of the jobs that have ended, or of all jobs. Returns the
    /// followers, which must not be dropped under the lock.
    fn unfollow(&mut self, all_jobs: bool) -> Vec<Task> {
        let mut followers = Vec::new();
        self.jobs.retain(|_, entry| {
            let is_used = Arc::strong_count(&entry.changed) > 1;
            if all_jobs || !is_used {
                entry.marker = Marker::Unfollowed;
                followers.extend(entry.follower.take());
            }
            is_used
        });
        followers
    }
}

impl JobFitness {
    async fn until(self, holds: fn(&FitnessState, &Path) -> bool) {
        let is_reached = || holds(&self.fitness.state.lock(), &self.job).then_some(());
        self.changed.wait_for(is_reached).await;
    }
}

impl Fitness {
    pub(super) fn report_full_disk(&self) {
        self.0.state.lock().has_met_full_disk = true;
    }

    /// Waits until the instance must give up `job`.
    pub(super) fn lost(&self, job: &Path) -> impl Future<Output = ()> + Send + use<> {
        self.of(job).until(|state, job| state.obstacle(job).is_some())
    }

    /// Waits until the instance may take on `job`.
    pub(super) fn regained(&self, job: &Path) -> impl Future<Output = ()> + Send + use<> {
        self.of(job).until(|state, job| {
            state.obstacle(job).is_none() && state.marker(job) != Marker::Loading
        })
    }

    pub(super) fn is_lost(&self, job: &Path) -> bool {
        self.obstacle(job).is_some()
    }

    /// Returns the reason why the instance must not run `job`.
    pub(super) fn obstacle(&self, job: &Path) -> Option<&'static str> {
        self.0.state.lock().obstacle(job)
    }

    pub(super) fn is_drained(&self, job: &Path) -> bool {
        self.0.state.lock().marker(job) == Marker::Present
    }

    fn of(&self, job: &Path) -> JobFitness {
        let changed = Arc::clone(&self.0.state.lock().jobs.entry(job.clone()).or_default().changed);
        JobFitness { fitness: Arc::clone(&self.0), job: job.clone(), changed }
    }

    fn set(&self, is_unfit: bool) {
        let mut state = self.0.state.lock();
        if mem::replace(&mut state.is_unfit, is_unfit) == is_unfit {
            return;
        }
        let waiters: Vec<Notify> =
            state.jobs.values().map(|entry| Notify::clone(&entry.changed)).collect();
        drop(state);
        for changed in waiters {
            changed.notify_all();
        }
    }

    /// Returns whether a call runs a job or waits for one.
    pub(super) fn has_users(&self) -> bool {
        self.0.state.lock().users > 0
    }

    /// Drops the state that no call needs any more. Returns whether that includes the monitor,
    /// which must then end.
    fn retire_unused(&self) -> bool {
        let mut state = self.0.state.lock();
        let is_unused = state.users == 0 && state.monitor.is_some();
        let mut tasks = state.unfollow(is_unused);
        if is_unused {
            tasks.extend(state.monitor.take());
            *state = FitnessState { jobs: mem::take(&mut state.jobs), ..FitnessState::default() };
        }
        drop(state);
        drop(tasks);
        is_unused
    }

    /// Checks that the markers of the job after `previous` are readable, and returns that job. One
    /// job at a time keeps the cost independent of their number.
    fn check_marker_access(&self, client: &Client, previous: Option<&Path>) -> Option<Path> {
        let state = self.0.state.lock();
        let start = previous.map_or(Bound::Unbounded, Bound::Excluded);
        let mut later = state.jobs.range::<Path, _>((start, Bound::Unbounded));
        let job = later.next().or(state.jobs.first_key_value())?.0.clone();
        drop(state);
        self.0.markers.check_access(client, &job);
        Some(job)
    }
}

impl Drop for Fitness {
    fn drop(&mut self) {
        // The futures of jobs can outlive the service.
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
        self.0.fitness.0.state.lock().users -= 1;
    }
}

/// Checks the jobs and the member's status at intervals. It keeps the service alive only between
/// its waits.
async fn monitor(weak: Weak<Inner>, client: Client) {
    let mut evidence = Evidence::default();
    let mut checked_job = None;
    let mut next_access_check = Duration::ZERO;
    // The record of the session follows its first job promptly, so that the tree is soon at rest.
    client.sleep(FIRST_REPORT_DELAY).await;
    if let Some(service) = weak.upgrade() {
        service.reporter.check(&service);
    }
    let mut delay = CHECK_INTERVAL - FIRST_REPORT_DELAY;
    loop {
        client.sleep(mem::replace(&mut delay, CHECK_INTERVAL)).await;
        let Some(service) = weak.upgrade() else { return };
        if client.is_stopped() {
            // The calls that wait then find that the member has stopped.
            return service.fitness.set(false);
        }
        if !service.reporter.has_recent_end(client.now()) && service.fitness.retire_unused() {
            return;
        }
        if client.now() >= next_access_check {
            checked_job = service.fitness.check_marker_access(&client, checked_job.as_ref());
            if checked_job.is_some() {
                next_access_check = client.now() + ACCESS_CHECK_INTERVAL;
            }
        }
        service.reporter.check(&service);
        service.waits.check(&service);
        if !Mutant::KeepsWorkUnfit.active() {
            service.check_renewals();
        }
        // A remote client changes members by itself, and a status costs it a request. It asks only
        // after it has found no member with space.
        let was_refused = mem::take(&mut service.fitness.0.state.lock().has_met_full_disk);
        let is_unfit = service.fitness.0.state.lock().is_unfit;
        let is_suspect = was_refused || evidence.full_since.is_some() || is_unfit;
        drop(service);
        if client.is_remote() && !is_suspect {
            continue;
        }
        // Without a status the verdict stays as it is, and the next check asks again.
        let status = client.status().await;
        if let Some((status, service)) = status.ok().zip(weak.upgrade()) {
            if !Mutant::KeepsWorkUnfit.active() {
                evidence.check_disk(&status, &service);
                evidence.check_lag(&status, &service);
            }
        }
    }
}

impl Evidence {
    fn check_disk(&mut self, status: &Status, service: &Inner) {
        let now = service.client.now();
        // A leader with a full disk hands over, unless no voter has space.
        let has_writable_leader =
            status.leader.is_some_and(|leader| !status.full_disks.contains(&leader));
        let is_left_out = status.disk.is_full && has_writable_leader;
        if lasted(&mut self.full_since, is_left_out, now) >= FULL_MIN {
            service.fitness.set(true);
        }
        if lasted(&mut self.room_since, !status.disk.is_full, now) >= ROOM_MIN {
            service.fitness.set(false);
        }
    }

    /// Gives up the session of a member that sends requests but does not apply their results. Its
    /// contenders would otherwise reach the head of their queues without ever learning of it.
    fn check_lag(&mut self, status: &Status, service: &Inner) {
        let is_suspended = service.session.is_suspended();
        let is_lagging = match status.check_ready() {
            Err(NotReady::Lagging { .. }) => true,
            // A member that waits for its disk learns nothing about the cluster.
            Err(NotReady::Waiting(Waiting::Disk)) if is_suspended => return,
            _ => false,
        };
        let now = service.client.now();
        if lasted(&mut self.stalled_since, is_suspended && is_lagging, now) >= STALL_MIN {
            service.session.abandon();
        }
    }
}

/// Returns the time for which a condition has held without a break.
fn lasted(since: &mut Option<Duration>, holds: bool, now: Duration) -> Duration {
    *since = holds.then(|| since.unwrap_or(now));
    since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
}

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A job that is over by then costs no write of the record.
const FIRST_REPORT_DELAY: Duration = Duration::from_millis(250);
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Long enough to hear of other disks that have filled at the same time.
const FULL_MIN: Duration = Duration::from_millis(1_500);
/// Keeps a disk that hovers at its limit from moving work back and forth.
const ROOM_MIN: Duration = Duration::from_secs(5);
/// Long enough for a member to catch up after an outage of the whole cluster.
const STALL_MIN: Duration = Duration::from_secs(5);
