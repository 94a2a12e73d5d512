//! The detection of an instance that is drained, or cannot write while its cluster can
//! (docs/design/service.md, "Instances that cannot write").
//!
//! The keep-alives of either still commit, so its session does not expire. No safety rule
//! depends on this check: a wrong verdict only moves work.

use std::{
    mem,
    ops::Deref,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;

use super::{drain_marker, inner::Inner};
use crate::{
    client::Client,
    mutant::Mutant,
    node::{NotReady, Status, Waiting},
    task::{Notify, Task},
};

/// Whether an instance should take on leaderships, schedules and partitions.
#[derive(Default)]
pub(super) struct Fitness(Arc<SharedFitness>);

#[derive(Default)]
struct SharedFitness {
    state: Mutex<FitnessState>,
    changed: Notify,
}

#[derive(Default)]
struct FitnessState {
    is_unfit: bool,
    marker: Marker,
    /// The task that follows the marker. Only a service with work that can move needs it.
    follower: Option<Task>,
    /// Whether a write was refused for lack of space since the last check.
    has_met_full_disk: bool,
    /// The number of [`Monitored`] handles.
    users: usize,
    is_monitored: bool,
    /// The task that checks, which ends when it finds no users.
    monitor: Option<Task>,
}

/// What is known of the znode that drains this instance.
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
    /// Makes the fitness depend on whether an operator has drained this instance.
    pub(super) fn follow_drain_marker(&self) {
        let shared = &self.fitness.0;
        let mut state = shared.state.lock();
        if state.marker != Marker::Unfollowed {
            return;
        }
        state.marker = Marker::Loading;
        drop(state);
        let follower = Follower { fitness: Arc::clone(shared), client: self.client.clone() };
        let task = self.client.spawn_cancellable(async move {
            match drain_marker::follow(&follower.client, |exists| follower.report(exists)).await {}
        });
        shared.state.lock().follower = Some(task);
    }
}

impl Follower {
    fn report(&self, is_drained: bool) {
        let mut state = self.fitness.state.lock();
        if state.marker != Marker::Unfollowed {
            state.marker = if is_drained { Marker::Present } else { Marker::Absent };
        }
        drop(state);
        self.fitness.changed.notify_all();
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
    fn obstacle(&self) -> Option<&'static str> {
        let is_drained = self.marker == Marker::Present;
        let drained = is_drained.then_some("this instance is drained");
        drained.or(self.is_unfit.then_some("the disk of this member is full"))
    }
}

impl Fitness {
    pub(super) fn report_full_disk(&self) {
        self.0.state.lock().has_met_full_disk = true;
    }

    /// Waits until the instance must give up its work.
    pub(super) fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        self.until(|state| state.obstacle().is_some())
    }

    /// Waits until the instance may take on work.
    pub(super) fn regained(&self) -> impl Future<Output = ()> + Send + use<> {
        self.until(|state| state.obstacle().is_none() && state.marker != Marker::Loading)
    }

    pub(super) fn is_lost(&self) -> bool {
        self.obstacle().is_some()
    }

    /// Returns the reason why the instance must not work.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        self.0.state.lock().obstacle()
    }

    pub(super) fn is_drained(&self) -> bool {
        self.0.state.lock().marker == Marker::Present
    }

    fn until(&self, holds: fn(&FitnessState) -> bool) -> impl Future<Output = ()> + Send + use<> {
        let shared = Arc::clone(&self.0);
        async move {
            let is_reached = || holds(&shared.state.lock()).then_some(());
            shared.changed.wait_for(is_reached).await;
        }
    }

    fn set(&self, is_unfit: bool) {
        if mem::replace(&mut self.0.state.lock().is_unfit, is_unfit) != is_unfit {
            self.0.changed.notify_all();
        }
    }

    /// Returns the state, with the monitor's own handle, if that has no users and so must end.
    fn retire_monitor(&self) -> Option<FitnessState> {
        let mut state = self.0.state.lock();
        (state.users == 0 && state.monitor.is_some()).then(|| mem::take(&mut *state))
    }
}

impl Drop for Fitness {
    fn drop(&mut self) {
        // The futures of jobs can outlive the service.
        let mut state = self.0.state.lock();
        let tasks = [state.monitor.take(), state.follower.take()];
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
    loop {
        client.sleep(CHECK_INTERVAL).await;
        let Some(service) = weak.upgrade() else { return };
        if client.is_stopped() {
            // The calls that wait then find that the member has stopped.
            return service.fitness.set(false);
        }
        if service.fitness.retire_monitor().is_some() {
            return;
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
/// Long enough to hear of other disks that have filled at the same time.
const FULL_MIN: Duration = Duration::from_millis(1_500);
/// Keeps a disk that hovers at its limit from moving work back and forth.
const ROOM_MIN: Duration = Duration::from_secs(5);
/// Long enough for a member to catch up after an outage of the whole cluster.
const STALL_MIN: Duration = Duration::from_secs(5);
