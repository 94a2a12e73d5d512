//! A copy of a lock's queue that the contenders of one host share (docs/design/service.md, "Long
//! queues").
//!
//! The copy may contain contenders that have left, but must never miss one. `QueueFollower` decides
//! what each event means for the copy.

use std::{collections::VecDeque, mem};

use crate::{
    base::{
        id::Zxid,
        mutant::Mutant,
        op::{Event, Filter},
        path::Path,
    },
    core::recipes::{
        Action, Failure, Input,
        follower::{CopyChange, PageRequest, QueueFollower},
        layout::{is_curator_writer, is_reader, sequence},
        listing::QueuePosition,
    },
};

/// The contenders of one lock or election, kept current by one listing and one watch.
#[derive(Debug)]
pub(crate) struct SharedQueue {
    follower: QueueFollower,
    phase: Phase,
    /// All contenders, sorted by sequence number once the listing is complete.
    entries: VecDeque<Entry>,
    /// The entries that are not readers, which are the only ones that a reader waits for.
    exclusive: VecDeque<Entry>,
    /// The zxid of the last page of the latest listing.
    listed_until: Zxid,
    /// The events that have arrived during the listing.
    backlog: Vec<Event>,
    /// Whether the watch has been requested. It also serves all later listings.
    is_watching: bool,
    actions: VecDeque<Action>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The pages are being read, and events wait in the backlog.
    Listing,
    /// The copy is complete, and events are applied as they arrive.
    Current,
    /// The copy is useless, and each contender lists the queue itself.
    Failed,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Entry {
    /// The sequence number in the name. It is negative if ZooKeeper's counter has wrapped.
    number: i128,
    name: String,
}

impl SharedQueue {
    /// Starts to load the queue at `path` from a tree that has applied `at_least`.
    pub(crate) fn new(path: Path, at_least: Zxid) -> Self {
        let mut queue = Self {
            follower: QueueFollower::new(path),
            phase: Phase::Listing,
            entries: VecDeque::new(),
            exclusive: VecDeque::new(),
            listed_until: Zxid::ZERO,
            backlog: Vec::new(),
            is_watching: false,
            actions: VecDeque::new(),
        };
        queue.load(at_least);
        queue
    }

    pub(crate) fn handle(&mut self, input: Input) {
        match input {
            Input::Listed { zxid, result } => self.handle_page(zxid, result),
            Input::Event(event) => self.handle_event(event),
            Input::WatchEnded(_) => self.phase = Phase::Failed,
            _ => {}
        }
    }

    /// Returns the next action to perform. A failed copy drops its remaining actions.
    pub(crate) fn action(&mut self) -> Option<Action> {
        let action = self.actions.pop_front()?;
        if self.has_failed() { None } else { Some(action) }
    }

    pub(crate) fn path(&self) -> &Path {
        self.follower.parent()
    }

    /// Returns whether the listing or the watch has failed. The copy is then useless.
    pub(crate) fn has_failed(&self) -> bool {
        self.phase == Phase::Failed
    }

    /// Returns the zxid that the copy has reached, unless it is loading or has failed.
    pub(crate) fn zxid(&self) -> Option<Zxid> {
        match self.phase {
            Phase::Current => Some(self.follower.complete_to()),
            Phase::Listing | Phase::Failed => None,
        }
    }

    /// Returns the position of a contender that was created at or before [`zxid`](Self::zxid).
    /// Returns `None` if the copy lacks that contender, or cannot decide its position yet.
    pub(crate) fn position(&self, name: &str) -> Option<QueuePosition> {
        let as_of = self.zxid()?;
        let entry = Entry::new(name.to_owned())?;
        self.entries.binary_search(&entry).ok()?;

        // A reader does not wait for other readers.
        let is_writer = is_curator_writer(name);
        let ignores_readers = is_reader(name) || (Mutant::WriterJoinsReaders.active() && is_writer);
        let rivals = if ignores_readers { &self.exclusive } else { &self.entries };
        let ahead = rivals.partition_point(|other| other.number < entry.number);
        // A writer of Curator downgrades by creating a reader with its own number, and then
        // deleting its writer's znode. A listing of several pages can miss both znodes. A writer
        // that sees no contender ahead must therefore wait for the events up to the last page
        // (docs/design/recipes.md, "Read-write lock").
        if is_writer && ahead == 0 && as_of < self.listed_until {
            return None;
        }
        let predecessor = ahead.checked_sub(1).map(|index| rivals[index].name.clone());
        Some(QueuePosition { ahead, predecessor, as_of })
    }

    /// Discards the copy, and starts a new listing.
    fn load(&mut self, at_least: Zxid) {
        self.phase = Phase::Listing;
        self.entries.clear();
        let page = self.follower.start_listing(at_least);
        self.request_page(page);
    }

    fn request_page(&mut self, page: PageRequest) {
        let PageRequest { after, at_least } = page;
        self.actions.push_back(Action::List { path: self.path().clone(), after, at_least });
    }

    fn handle_page(&mut self, zxid: Zxid, result: Result<(Vec<String>, bool), Failure>) {
        if self.has_failed() {
            return;
        }
        let Ok((names, has_more)) = result else {
            self.phase = Phase::Failed;
            return;
        };

        if !self.is_watching {
            // The watch starts at the first page, so no change during the listing is missed.
            self.is_watching = true;
            let filter = Filter::Children(self.path().clone());
            self.actions.push_back(Action::Watch { filter, from: zxid });
        }

        let resume = if has_more { names.last().cloned() } else { None };
        self.entries.extend(names.into_iter().filter_map(Entry::new));
        match self.follower.listed(zxid, resume) {
            Some(page) => self.request_page(page),
            None => self.finish_listing(zxid),
        }
    }

    /// Sorts the entries after the last page, which was read at `zxid`, and applies the backlog.
    fn finish_listing(&mut self, zxid: Zxid) {
        self.entries.make_contiguous().sort_unstable();
        let exclusive = self.entries.iter().filter(|entry| !is_reader(&entry.name));
        self.exclusive = exclusive.cloned().collect();
        self.listed_until = zxid;
        self.phase = Phase::Current;
        for event in mem::take(&mut self.backlog) {
            self.handle_event(event);
        }
    }

    /// Applies an event. That is harmless if the listing already reflects it.
    fn handle_event(&mut self, event: Event) {
        if self.phase != Phase::Current {
            self.backlog.push(event);
            return;
        }
        match (self.follower.follow(&event), Entry::new(event.path.name().to_owned())) {
            // The event is about the queue's own znode, which has been deleted.
            (CopyChange::Parent, _) => self.phase = Phase::Failed,
            // An ACL may have hidden the creation of a contender, so the queue is listed again.
            (CopyChange::JoinedAfterGap, _) => self.load(event.zxid),
            (CopyChange::Joined, Some(entry)) => {
                if !is_reader(&entry.name) {
                    entry.clone().insert_into(&mut self.exclusive);
                }
                entry.insert_into(&mut self.entries);
            }
            (CopyChange::Left, Some(entry)) => {
                entry.remove_from(&mut self.exclusive);
                entry.remove_from(&mut self.entries);
            }
            _ => {}
        }
    }
}

impl Entry {
    /// Returns `None` if the name is not that of a contender.
    fn new(name: String) -> Option<Self> {
        Some(Self { number: sequence(&name)?, name })
    }

    fn insert_into(self, sorted: &mut VecDeque<Self>) {
        if let Err(index) = sorted.binary_search(&self) {
            sorted.insert(index, self);
        }
    }

    fn remove_from(&self, sorted: &mut VecDeque<Self>) {
        if let Ok(index) = sorted.binary_search(self) {
            sorted.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::EventKind::{self, Created, Deleted};

    // The digit in each constant's name is its sequence number. The first letters of the values
    // give them another order by name than by number.
    const WRITER_1: &str = "d-__WRIT__0000000001";
    const READER_2: &str = "c-__READ__0000000002";
    const WRITER_3: &str = "b-__WRIT__0000000003";
    const READER_4: &str = "a-__READ__0000000004";
    const READER_5: &str = "e-__READ__0000000005";

    /// Returns a queue whose first request has been taken.
    fn loading() -> SharedQueue {
        let mut queue = SharedQueue::new("/q".parse().unwrap(), Zxid::ZERO);
        assert_eq!(actions(&mut queue), [list(None, 0)]);
        queue
    }

    /// Returns the request for the page that follows the name `after`, in a tree that has applied
    /// the zxid `at_least`.
    fn list(after: Option<&str>, at_least: u64) -> Action {
        let after = after.map(str::to_owned);
        Action::List { path: "/q".parse().unwrap(), after, at_least: Zxid::new(at_least) }
    }

    fn actions(queue: &mut SharedQueue) -> Vec<Action> {
        std::iter::from_fn(|| queue.action()).collect()
    }

    /// Returns a page that was read at `zxid`.
    fn page(zxid: u64, names: &[&str], has_more: bool) -> Input {
        let names = names.iter().map(ToString::to_string).collect();
        Input::Listed { zxid: Zxid::new(zxid), result: Ok((names, has_more)) }
    }

    /// Returns the event of the transaction `zxid` for the child `name`.
    fn event(zxid: u64, kind: EventKind, name: &str) -> Input {
        Input::Event(Event {
            zxid: Zxid::new(zxid),
            kind,
            path: format!("/q/{name}").parse().unwrap(),
            czxid: Zxid::new(zxid),
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        })
    }

    #[track_caller]
    fn assert_position(queue: &SharedQueue, name: &str, ahead: usize, predecessor: Option<&str>) {
        let position = queue.position(name).expect("the copy has the contender");
        assert_eq!((position.ahead, position.predecessor.as_deref()), (ahead, predecessor));
    }

    #[test]
    fn all_pages_are_listed_under_one_watch_and_ordered_by_number() {
        let mut queue = loading();
        queue.handle(page(10, &[READER_4, WRITER_3], true));
        let filter = Filter::Children(queue.path().clone());
        let watch = Action::Watch { filter, from: Zxid::new(10) };
        assert_eq!(actions(&mut queue), [watch, list(Some(WRITER_3), 10)]);
        assert_eq!(queue.position(WRITER_3), None, "a later page may have an earlier contender");

        queue.handle(page(10, &[READER_2, WRITER_1, "notes"], false));
        assert_eq!(actions(&mut queue), []);
        assert_position(&queue, WRITER_1, 0, None);
        assert_position(&queue, READER_2, 1, Some(WRITER_1));
        assert_position(&queue, WRITER_3, 2, Some(READER_2));
        assert_position(&queue, READER_4, 2, Some(WRITER_3));
        assert_eq!(queue.position(READER_5), None);
    }

    #[test]
    fn events_update_the_positions_even_if_they_arrive_during_the_listing() {
        let mut queue = loading();
        // The page below has this child too. Its event shows that the next number is 2.
        queue.handle(event(10, Created, WRITER_1));
        queue.handle(event(11, Created, READER_2));
        queue.handle(page(10, &[WRITER_1], false));
        queue.handle(event(12, Created, WRITER_3));
        queue.handle(event(13, Created, READER_4));
        queue.handle(event(14, Created, READER_5));
        assert_position(&queue, WRITER_3, 2, Some(READER_2));
        assert_position(&queue, READER_5, 2, Some(WRITER_3));

        queue.handle(event(15, Deleted, WRITER_1));
        assert_position(&queue, READER_2, 0, None);
        assert_position(&queue, WRITER_3, 1, Some(READER_2));
        assert_eq!(queue.position(WRITER_1), None);
    }

    #[test]
    fn a_gap_in_the_numbers_replaces_the_copy_with_a_new_listing() {
        let mut queue = loading();
        queue.handle(page(10, &[WRITER_1], false));
        actions(&mut queue);
        // The first event shows that the next number is 2, and the second skips that number.
        queue.handle(event(10, Created, WRITER_1));
        queue.handle(event(13, Created, WRITER_3));
        assert_eq!(actions(&mut queue), [list(None, 13)]);
        assert_eq!(queue.zxid(), None);

        queue.handle(page(14, &[WRITER_3, READER_2], false));
        assert_position(&queue, WRITER_3, 1, Some(READER_2));
    }

    /// The holder downgrades between two pages, so that neither page has a znode of it.
    #[test]
    fn a_writer_that_seems_to_be_first_waits_for_the_events_up_to_the_last_page() {
        let downgraded = "a-__READ__0000000001";
        let behind = "e-__WRIT__0000000004";
        let mut queue = loading();
        queue.handle(page(10, &[WRITER_3], true));
        queue.handle(page(12, &[behind], false));
        assert_eq!(queue.position(WRITER_3), None);
        assert_position(&queue, behind, 1, Some(WRITER_3));

        // This first creation counts as a gap, so the queue is listed again.
        queue.handle(event(11, Created, downgraded));
        queue.handle(page(12, &[downgraded, WRITER_3, behind], false));
        assert_position(&queue, WRITER_3, 1, Some(downgraded));

        // A downgrade does not hold up a reader.
        let mut queue = loading();
        queue.handle(page(10, &[READER_2], true));
        queue.handle(page(12, &[behind], false));
        assert_position(&queue, READER_2, 0, None);
    }

    #[test]
    fn a_failure_is_final_and_cancels_the_actions_that_were_not_taken() {
        let failures = [
            Input::Listed { zxid: Zxid::new(10), result: Err(Failure::NotDone) },
            Input::WatchEnded(Filter::Children("/q".parse().unwrap())),
        ];
        for failure in failures {
            let mut queue = loading();
            queue.handle(page(10, &[WRITER_3], true));
            queue.handle(failure);
            assert_eq!(actions(&mut queue), []);
            queue.handle(event(11, Created, READER_5));
            queue.handle(page(11, &[WRITER_1], false));
            assert!(queue.has_failed());
            assert_eq!(queue.position(WRITER_1), None);
        }
    }
}
