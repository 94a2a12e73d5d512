//! A copy of a semaphore's [`Queue`] that all waiters of a service share (docs/design/recipes.md,
//! "Semaphore").
//!
//! A task on the host lists the znodes and then applies their events, so a change costs the same
//! for any number of waiters. While all waiters are *distant*, with many uncovered places ahead of
//! them, the task only waits for a [`Milestone`].
//!
//! A [`QueueFollower`] matches the pages of a listing with the later events, and so ensures that
//! the copy misses no place that is ahead of a waiter. A missed permit is harmless, because the
//! transaction with which a waiter takes its permits counts the existing ones again.
//!
//! If every service with a waiter kept its copy current, each release would send an event to all of
//! them.

use std::{collections::BTreeMap, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use futures_lite::future::or;
use parking_lot::Mutex;

use super::{
    Znodes, capacity,
    queue::{Key, Part, Queue},
};
use crate::{
    base::{
        id::Zxid,
        op::{Children, Event, Filter, List, Stat},
        path::Path,
    },
    client::{Client, Completion, Error, Watcher, ownership::Ownership},
    core::{
        recipes::follower::{CopyChange, PageRequest, QueueFollower},
        request::{Consistency, ReadOp, ReadOutcome, SubmitError, Watch},
    },
    service::{
        RETRY_DELAY,
        hidden::WAITER_CHECK_INTERVAL,
        inner::{Inner, Latch},
        recipes::definition::{Size, foreign},
        registry::Registered,
    },
    sys::task::{Notify, Until},
};

/// The copy of one semaphore. Its task is cancelled when the last waiter has left.
pub(in crate::service) struct Monitor {
    state: Arc<Mutex<State>>,
    _task: Mutex<Completion<()>>,
}

/// The state that the task shares with the waiters.
#[derive(Default)]
struct State {
    /// `None` while the znodes are being listed.
    copy: Option<QueueCopy>,
    /// The permanent error that has ended the task.
    failure: Option<Error>,
    /// The place of each waiter, and the notification that wakes that waiter.
    waiters: BTreeMap<Key, Notify>,
    /// The first waiter, while the task waits for its milestone and does not update `copy`.
    first_distant_waiter: Option<Key>,
    /// Set by a waiter that finds the copy wrong, to make the task list the znodes again. Each
    /// listing gets a new latch.
    listing_request: Option<Latch<()>>,
}

/// The copy of a semaphore: one listing, and the events since then.
struct QueueCopy {
    queue: Queue,
    /// The data of the semaphore's znode, which has the limit.
    stored: Bytes,
    /// The zxid at which `stored` was read.
    stored_zxid: Zxid,
    /// The zxid of the first page of the places.
    listed_at: Zxid,
    /// The copy lacks no place that was created at or before this zxid.
    complete_to: Zxid,
    /// The number of places that had ever been deleted from the mutex, at the time of the listing.
    deletions: u64,
}

/// The point in the queue's progress at which a distant waiter comes close to being covered, so
/// that the task must follow the whole queue again.
struct Milestone {
    /// The milestone is reached when this place is deleted.
    place: Path,
    /// The zxid of the listing that has shown `place`.
    listed_at: Zxid,
    /// The zxid at which the limit was read. A later change of the limit also ends the wait.
    stored_zxid: Zxid,
    /// The milestone is also reached at this count of deleted places. If the owner of `place` is
    /// dead, that znode stays until its session expires, while later waiters take their semaphore
    /// permits.
    deletions: u64,
}

/// The registration of one caller with the [`Monitor`], which reports the coverage of its place.
pub(super) struct Waiter {
    monitor: Registered<Monitor>,
    key: Key,
    /// The zxid that has created the place.
    czxid: Zxid,
    changed: Notify,
}

/// The situation of a waiter, with the data of the semaphore's znode, which has the limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Coverage {
    /// The limit is enough for the semaphore permits, the earlier places and the waiter's place.
    Covered(Bytes),
    /// The waiter must wait for a release.
    Uncovered(Bytes),
    /// The waiter's place is newer than the copy, and is behind a waiter that is far from being
    /// covered.
    Distant,
}

impl Waiter {
    /// Registers the waiter at `place`, and starts the semaphore's monitor if the service has none.
    pub(super) fn new(service: &Inner, znodes: &Znodes, place: &Ownership) -> Self {
        let monitor = service
            .semaphores
            .get_or_create(&znodes.mutex, || Monitor::start(&service.client, znodes.clone()));
        let key = Key::new(Part::Mutex, place.path().name()).expect("a place is a contender");
        let changed = Notify::default();

        let mut state = monitor.state.lock();
        state.waiters.insert(key.clone(), changed.clone());
        // The milestone was chosen for a later place, so this one may be covered before then.
        let is_overlooked = state.first_distant_waiter.as_ref().is_some_and(|first| key < *first);
        drop(state);

        let waiter = Self { monitor, key, czxid: place.token(), changed };
        if is_overlooked {
            waiter.request_listing();
        }
        waiter
    }

    /// Waits until the waiter's coverage is known, and differs from `seen`.
    pub(super) async fn changed(&self, seen: Option<&Coverage>) -> Result<Coverage, Error> {
        self.changed.wait_for(|| self.new_coverage(seen)).await
    }

    /// Returns the waiter's coverage, or `None` if it is unknown or equal to `seen`.
    fn new_coverage(&self, seen: Option<&Coverage>) -> Option<Result<Coverage, Error>> {
        let state = self.monitor.state.lock();
        if let Some(error) = &state.failure {
            return Some(Err(error.clone()));
        }

        let copy = state.copy.as_ref()?;
        // A copy that has not reached the waiter's own place may miss an earlier one.
        let coverage = if copy.complete_to >= self.czxid {
            // `is_covered` returns `None` if the copy does not have the place.
            if copy.queue.is_covered(&self.key)? {
                Coverage::Covered(copy.stored.clone())
            } else {
                Coverage::Uncovered(copy.stored.clone())
            }
        } else if state.first_distant_waiter.is_some() {
            Coverage::Distant
        } else {
            return None;
        };
        if seen == Some(&coverage) { None } else { Some(Ok(coverage)) }
    }

    /// Makes the task list the znodes again, because the copy is wrong about this waiter.
    pub(super) fn request_listing(&self) {
        let request = self.monitor.state.lock().listing_request.take();
        if let Some(request) = request {
            request.set(());
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.monitor.state.lock().waiters.remove(&self.key);
    }
}

impl Monitor {
    fn start(client: &Client, znodes: Znodes) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let task = Task { client: client.clone(), znodes, state: Arc::clone(&state) };
        Self { state, _task: Mutex::new(client.run_cancellable(task.run())) }
    }
}

/// The task on the host that keeps the copy current.
struct Task {
    client: Client,
    znodes: Znodes,
    state: Arc<Mutex<State>>,
}

/// The position of the task in the events of its watches.
struct Cursor {
    /// The zxid of the newest event, or of the start of the watches. A listing must not be older.
    zxid: Zxid,
    places: QueueFollower,
    permits: QueueFollower,
}

/// The reason why the task has stopped following the queue, and must start over.
enum Restart {
    /// The task has waited for a milestone, and that wait is over.
    AfterMilestone,
    /// A watch has ended, or the host has stopped.
    AfterWatchEnded,
}

impl Task {
    /// Follows the semaphore, and starts over after each interruption, until a permanent error.
    async fn run(self) -> Result<(), Error> {
        loop {
            let result = self.follow().await;
            {
                let mut state = self.state.lock();
                state.copy = None;
                state.first_distant_waiter = None;
            }
            match result {
                Ok(Restart::AfterMilestone) => {}
                Ok(Restart::AfterWatchEnded) => self.client.sleep(RETRY_DELAY).await,
                Err(error) if !error.is_transient() => {
                    self.publish(|state| state.failure = Some(error));
                    return Ok(());
                }
                Err(error) => {
                    // No waiter sees this error. It is recorded so that the warning of a long wait
                    // can name the cause.
                    self.client.shared().retried.record(error, self.client.now());
                    self.client.sleep(RETRY_DELAY).await;
                }
            }
            if self.client.is_stopped() {
                return Ok(());
            }
        }
    }

    /// Keeps the copy current until a request fails or a watch ends. If all waiters are distant,
    /// waits for a milestone instead.
    async fn follow(&self) -> Result<Restart, Error> {
        let mut cursor = Cursor {
            zxid: Zxid::ZERO,
            places: QueueFollower::new(self.znodes.mutex.clone()),
            permits: QueueFollower::new(self.znodes.permits.clone()),
        };
        let mut watchers = self.start_watches(&mut cursor).await?;

        while !self.client.is_stopped() {
            let copy = self.load(&mut cursor).await?;
            let listing_request = Latch::new();
            self.publish(|state| {
                state.copy = Some(copy);
                state.listing_request = Some(listing_request.clone());
            });

            if let Some(milestone) = self.choose_milestone() {
                // Without these watches, a release no longer sends events to this client.
                drop(watchers);
                let waited = self.reach(milestone).until(listing_request.wait()).await;
                // `Err` means that a waiter has asked for a listing, which also ends the wait.
                if let Ok(reached) = waited {
                    reached?;
                }
                return Ok(Restart::AfterMilestone);
            }

            // Apply events until the znodes must be listed again. An ACL can hide a deletion, which
            // only a listing reveals, so that also happens when no event has arrived for
            // `WAITER_CHECK_INTERVAL`, and at the latest after `COPY_AGE_MAX`.
            let reload_at = self.client.now() + COPY_AGE_MAX;
            while self.client.now() < reload_at && listing_request.get().is_none() {
                let interrupt =
                    or(self.client.sleep(WAITER_CHECK_INTERVAL), listing_request.wait());
                let Ok(events) = next_events(&mut watchers).until(interrupt).await else { break };
                let Some(events) = events? else { return Ok(Restart::AfterWatchEnded) };
                if !self.apply(&events, &mut cursor) {
                    break;
                }
            }
        }
        Ok(Restart::AfterWatchEnded)
    }

    /// Watches all znodes of the semaphore, and advances `cursor` to the start of the watches.
    async fn start_watches(&self, cursor: &mut Cursor) -> Result<Vec<Watcher>, Error> {
        let path = &self.znodes.definition.path;
        let mut roots = vec![path];
        // In kazoo's layout, the mutex is a sibling of the semaphore's znode.
        if !path.contains(&self.znodes.mutex) {
            roots.push(&self.znodes.mutex);
        }

        let mut watchers = Vec::new();
        for root in roots {
            let watch = Watch::of(Filter::Subtree(root.clone()), CREDIT);
            // A watcher's view would keep an old version of the whole tree in memory.
            // `without_view` keeps only its zxid.
            let watcher = self.client.watch_with(watch).await?.without_view();
            cursor.zxid = cursor.zxid.max(watcher.view().zxid());
            watchers.push(watcher);
        }
        Ok(watchers)
    }

    /// If even the first waiter is far from being covered, marks all waiters as distant and returns
    /// the milestone of the first.
    fn choose_milestone(&self) -> Option<Milestone> {
        let mut state = self.state.lock();
        let first = state.waiters.keys().next()?.clone();
        let copy = state.copy.as_ref()?;
        // `position` is the number of uncovered places up to and including `place`.
        let (place, position) = copy.queue.milestone(&first)?;
        let milestone = Milestone {
            place: self.znodes.mutex.join(&place.name).ok()?,
            listed_at: copy.listed_at,
            stored_zxid: copy.stored_zxid,
            deletions: copy.deletions + position,
        };
        state.first_distant_waiter = Some(first);
        drop(state);
        // Wake the waiters that are newer than the listing, whose coverage is now `Distant`.
        self.publish(|_| {});
        Some(milestone)
    }

    /// Waits until the queue has reached `milestone`, or the limit has changed.
    async fn reach(&self, milestone: Milestone) -> Result<(), Error> {
        let watch = self.client.watch(Filter::Node(milestone.place), Some(milestone.listed_at));
        let mut watcher = match watch.await {
            // The place may have been deleted in the part of the history that is gone.
            Err(Error::Submit(SubmitError::Compacted { .. })) => return Ok(()),
            watcher => watcher?.without_view(),
        };

        // Any result of the watch ends the wait. Until then, each timeout of the wait polls the
        // other two conditions: the count of deleted places, and a change of the limit.
        while watcher.next().until(self.client.sleep(MILESTONE_INTERVAL)).await.is_err() {
            let mutex = self.client.exists(&self.znodes.mutex, Consistency::Local);
            let stored = self.client.exists(&self.znodes.definition.path, Consistency::Local);
            let is_reached =
                mutex.await?.is_none_or(|stat| deletions(&stat) >= milestone.deletions);
            if is_reached || stored.await?.is_none_or(|stat| stat.mzxid > milestone.stored_zxid) {
                break;
            }
        }
        Ok(())
    }

    /// Reads the semaphore from a tree that is no older than the watches.
    async fn load(&self, cursor: &mut Cursor) -> Result<QueueCopy, Error> {
        let Znodes { definition, permits, .. } = &self.znodes;
        let at_least = cursor.zxid;
        // One entry is enough to find out whether the semaphore permits have a persistent znode
        // among them.
        let persistent = List::of(permits.clone()).only(Children::Persistent).limit(1);
        let persistent = self.client.list(persistent, Consistency::AtLeast(at_least));

        // In this order, a place that becomes a semaphore permit meanwhile is counted twice, not
        // missed. The limit is read last, so that no waiter sees one that is older than its place.
        let mut keys = Vec::new();
        let deletions = self.list(Part::Mutex, &mut cursor.places, at_least, &mut keys).await?;
        let listed_at = cursor.places.listed_at();
        self.list(Part::Permits, &mut cursor.permits, listed_at, &mut keys).await?;
        let (stored_zxid, outcome) =
            self.read(ReadOp::Get(definition.path.clone()), cursor.permits.listed_at()).await?;
        let stored = match outcome {
            Some(ReadOutcome::Node { data, .. }) => data,
            // The semaphore's znode is gone. Waiters see that as a limit that they do not accept.
            _ => Bytes::new(),
        };

        // A persistent znode would take a semaphore permit for ever, so `foreign` reports it as a
        // conflict. If this listing alone has failed, the next load looks again.
        if let Some(child) = persistent.await.ok().and_then(|mut page| page.children.pop()) {
            return Err(foreign(&permits.join(&child.name)?, &definition.data()));
        }

        // `marker` is the prefix that identifies the data of a semaphore. Data without a limit
        // covers nothing. Each waiter checks the data, and reports the conflict.
        let limit = Size::parse(definition.marker, &stored).map_or(0, |size| size.value);
        // `capacity` is the limit, unless a mutant is active.
        let mut queue = Queue::new(capacity(limit));
        for key in keys {
            queue.insert(key);
        }
        // `settle` computes which znodes are covered. It need not report them, because the caller
        // wakes all waiters when it publishes the copy.
        queue.settle(|_| {});
        Ok(QueueCopy { queue, stored, stored_zxid, listed_at, complete_to: listed_at, deletions })
    }

    /// Adds the children of one part to `keys`. Returns the [`deletions`] of their parent at the
    /// time of the first page.
    async fn list(
        &self,
        part: Part,
        follower: &mut QueueFollower,
        at_least: Zxid,
        keys: &mut Vec<Key>,
    ) -> Result<u64, Error> {
        let mut first_deletions = None;
        let mut request = Some(follower.start_listing(at_least));
        while let Some(PageRequest { after, at_least }) = request {
            let list = ReadOp::List(List { after, ..List::of(follower.parent().clone()) });
            let (zxid, outcome) = self.read(list, at_least).await?;
            let mut resume = None;
            if let Some(ReadOutcome::Listed(page)) = outcome {
                first_deletions.get_or_insert(deletions(&page.stat));
                keys.extend(page.children.iter().filter_map(|child| Key::new(part, &child.name)));
                resume = page.resume;
            }
            request = follower.listed(zxid, resume);
        }
        Ok(first_deletions.unwrap_or(0))
    }

    /// Returns the result of a read, or `None` for a missing znode, with a zxid that it reflects.
    async fn read(&self, op: ReadOp, at_least: Zxid) -> Result<(Zxid, Option<ReadOutcome>), Error> {
        match self.client.read(op, Consistency::AtLeast(at_least)).await {
            Ok(answer) => Ok((answer.zxid, Some(answer.outcome))),
            Err(error) if error.is_no_node() => Ok((at_least, None)),
            Err(error) => Err(error),
        }
    }

    /// Applies events, and wakes the waiters that they concern. Returns `false` if the znodes must
    /// be listed again.
    fn apply(&self, events: &[Event], cursor: &mut Cursor) -> bool {
        let mut state = self.state.lock();
        let State { copy: slot, waiters, .. } = &mut *state;
        let copy = slot.as_mut().expect("events are applied only after a listing");
        let mut woken = Vec::new();
        let mut wake = |key: &Key| {
            if let Some(waiter) = waiters.get(key) {
                woken.push(waiter.clone());
            }
        };

        let mut is_valid = true;
        for event in events {
            cursor.zxid = cursor.zxid.max(event.zxid);
            is_valid &= copy.apply(&self.znodes, event, cursor, &mut wake);
        }
        if !is_valid {
            // Waiters must not decide from this copy until the znodes are listed again.
            *slot = None;
            return false;
        }
        copy.queue.settle(wake);
        drop(state);

        for waiter in &woken {
            waiter.notify_all();
        }
        true
    }

    /// Changes the state, and wakes all waiters.
    fn publish(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waiters: Vec<_> = state.waiters.values().cloned().collect();
        drop(state);
        for waiter in &waiters {
            waiter.notify_all();
        }
    }
}

impl QueueCopy {
    /// Applies an event, and reports a new place. Returns `false` if the copy is no longer valid.
    fn apply(
        &mut self,
        znodes: &Znodes,
        event: &Event,
        cursor: &mut Cursor,
        mut on_new_place: impl FnMut(&Key),
    ) -> bool {
        let (part, change) = match cursor.places.follow(event) {
            CopyChange::Unrelated => (Part::Permits, cursor.permits.follow(event)),
            change => (Part::Mutex, change),
        };
        self.complete_to = cursor.places.complete_to();
        match (change, Key::new(part, event.path.name())) {
            (CopyChange::Parent | CopyChange::Unrelated, _) => {
                // A change of the semaphore's own znode after it was read may have changed the
                // limit.
                let may_change_limit =
                    event.path == znodes.definition.path && event.zxid > self.stored_zxid;
                return !may_change_limit;
            }
            // A gap in the sequence numbers shows that an ACL may have hidden a creation. A hidden
            // place could be ahead of a waiter, whereas a hidden semaphore permit is harmless.
            (CopyChange::JoinedAfterGap, _) if part == Part::Mutex => return false,
            (CopyChange::Joined | CopyChange::JoinedAfterGap, Some(key)) => {
                if part == Part::Mutex {
                    // The waiter of a new place has no coverage until the copy has reached that
                    // place.
                    on_new_place(&key);
                }
                self.queue.insert(key);
            }
            (CopyChange::Left, Some(key)) => self.queue.remove(&key),
            _ => {}
        }
        true
    }
}

/// Returns the number of children of `parent` that have ever been deleted.
fn deletions(parent: &Stat) -> u64 {
    // `cversion` is the creations plus the deletions, and `children` is the creations minus the
    // deletions.
    parent.cversion.saturating_sub(parent.children) / 2
}

/// Waits for events, and returns all that have arrived. Returns `None` if a watch has ended.
async fn next_events(watchers: &mut [Watcher]) -> Result<Option<Vec<Event>>, Error> {
    poll_fn(|cx| {
        let mut events = Vec::new();
        for watcher in &mut *watchers {
            while let Poll::Ready(changes) = watcher.poll_next(cx) {
                let Some(changes) = changes.transpose()? else { return Poll::Ready(Ok(None)) };
                events.extend(changes.events);
            }
        }
        if events.is_empty() { Poll::Pending } else { Poll::Ready(Ok(Some(events))) }
    })
    .await
}

/// The interval at which a distant waiter checks for progress that its watch does not report.
const MILESTONE_INTERVAL: Duration = Duration::from_secs(1);
/// The credit of each watch: the most events that it buffers until the task reads them.
const CREDIT: u32 = 1 << 14;
/// The time after which the znodes are listed again even though events keep arriving.
const COPY_AGE_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::atomic::{AtomicBool, Ordering},
        task::{Context, Wake, Waker},
    };

    use super::*;
    use crate::{
        base::op::EventKind,
        core::recipes::Layout,
        service::{
            recipes::semaphore::{Semaphore, queue::place_prefix},
            registry::Registry,
            tests::sole_member,
        },
    };

    #[derive(Default)]
    struct Flag(AtomicBool);

    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the place with this sequence number, which waits for one semaphore permit.
    fn place(number: u32) -> Key {
        let name = format!("{}{number:010}", place_prefix(Layout::Curator, "ab", 1));
        Key::new(Part::Mutex, &name).unwrap()
    }

    /// Returns the waiter for one permit whose place has `number`, and was created at zxid 10. Its
    /// copy has the first `listed` places, and is complete up to `complete_to`. No task updates it.
    /// The semaphore's limit is 1.
    fn waiter(number: u32, listed: u32, complete_to: u64) -> Waiter {
        let mut queue = Queue::new(1);
        for number in 0..listed {
            queue.insert(place(number));
        }
        queue.settle(|_| {});
        let copy = QueueCopy {
            queue,
            stored: Bytes::new(),
            stored_zxid: Zxid::ZERO,
            listed_at: Zxid::ZERO,
            complete_to: Zxid::new(complete_to),
            deletions: 0,
        };
        let changed = Notify::default();
        let waiters = BTreeMap::from([(place(number), changed.clone())]);
        let state = State { copy: Some(copy), waiters, ..State::default() };
        let state = Arc::new(Mutex::new(state));
        let monitor = Monitor { state, _task: Mutex::new(Completion::ready(Ok(()))) };
        let monitor = Registry::default().get_or_create(&Path::root(), || monitor);
        Waiter { monitor, key: place(number), czxid: Zxid::new(10), changed }
    }

    /// Checks that `waiter` has no coverage until `step` of its task wakes it with `expected`.
    #[track_caller]
    fn assert_woken(waiter: &Waiter, step: impl FnOnce(&Task), expected: Coverage) {
        let testbed = sole_member();
        // The limit and the number of semaphore permits are both 1.
        let znodes = Semaphore::new(Layout::Curator, "/s".parse().unwrap(), 1, 1).unwrap().znodes;
        let task =
            Task { client: testbed.client(1), znodes, state: Arc::clone(&waiter.monitor.state) };
        let flag = Arc::new(Flag::default());
        let waker = Waker::from(Arc::clone(&flag));
        let mut context = Context::from_waker(&waker);
        let mut changed = pin!(waiter.changed(None));
        assert!(changed.as_mut().poll(&mut context).is_pending());
        step(&task);
        assert!(flag.0.load(Ordering::Relaxed));
        assert_eq!(changed.poll(&mut context), Poll::Ready(Ok(expected)));
    }

    /// A later page of a listing can have the waiter's place, while an earlier page lacks a place
    /// that is ahead of it.
    #[test]
    fn a_waiter_trusts_only_a_copy_that_has_reached_its_place() {
        let covered = Coverage::Covered(Bytes::new());
        // Both copies list the waiter's place, but only the first is complete up to its zxid, 10.
        assert_eq!(waiter(0, 1, 10).new_coverage(None), Some(Ok(covered)));
        assert_eq!(waiter(0, 1, 9).new_coverage(None), None);
    }

    #[test]
    fn a_waiter_that_is_newer_than_the_copy_learns_that_it_is_distant() {
        // With 19 uncovered places ahead, the waiter is beyond the 16 that count as near.
        let choose = |task: &Task| assert!(task.choose_milestone().is_some());
        assert_woken(&waiter(20, 20, 9), choose, Coverage::Distant);
    }

    #[test]
    fn a_waiter_that_is_newer_than_the_copy_is_woken_by_the_event_of_its_place() {
        let apply = |task: &Task| {
            let Znodes { mutex, permits, .. } = task.znodes.clone();
            let created = |number, zxid| Event {
                zxid: Zxid::new(zxid),
                kind: EventKind::Created,
                path: mutex.join(&place(number).name).unwrap(),
                czxid: Zxid::new(zxid),
                before: None,
                after: None,
                acl: None,
                acl_above: None,
            };
            // The listing was one page at zxid 9, so it has place 0 already, and only place 1 is
            // new.
            let mut places = QueueFollower::new(mutex.clone());
            places.listed(Zxid::new(9), None);
            let mut cursor =
                Cursor { zxid: Zxid::new(9), places, permits: QueueFollower::new(permits) };
            assert!(task.apply(&[created(0, 9), created(1, 10)], &mut cursor));
        };
        assert_woken(&waiter(1, 1, 9), apply, Coverage::Uncovered(Bytes::new()));
    }

    #[test]
    fn a_waiter_that_has_left_is_forgotten() {
        let waiter = waiter(0, 1, 10);
        let state = Arc::clone(&waiter.monitor.state);
        drop(waiter);
        assert!(state.lock().waiters.is_empty());
    }
}
