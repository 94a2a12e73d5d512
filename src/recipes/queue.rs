//! A copy of a lock's queue that the contenders of one host share (docs/design/service.md, "Long
//! queues").
//!
//! Without it, each contender lists the whole queue when it joins and when its predecessor leaves.

use std::{collections::VecDeque, mem};

use crate::{
    id::Zxid,
    mutant::Mutant,
    op::{Event, Filter},
    path::Path,
    recipes::{
        Action, Failure, Input,
        follower::{Change, PageRequest, QueueFollower},
        layout::{is_curator_writer, is_reader, sequence},
        listing::Position,
    },
};

#[derive(Debug)]
pub(crate) struct SharedQueue {
    follower: QueueFollower,
    phase: Phase,
    /// Sorted by number.
    entries: VecDeque<Entry>,
    /// The entries that are not readers.
    exclusive: VecDeque<Entry>,
    /// The zxid of the last page of the latest listing.
    listed_until: Zxid,
    /// The events that have arrived during the listing.
    backlog: Vec<Event>,
    is_watching: bool,
    actions: VecDeque<Action>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Listing,
    Current,
    Failed,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Entry {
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
            Input::Listed { zxid, result } => self.listed(zxid, result),
            Input::Event(event) => self.event(event),
            Input::WatchEnded(_) => self.phase = Phase::Failed,
            _ => {}
        }
    }

    pub(crate) fn action(&mut self) -> Option<Action> {
        self.actions.pop_front().filter(|_| !self.has_failed())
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
        (self.phase == Phase::Current).then_some(self.follower.complete_to())
    }

    /// Returns the position of a contender that was created at or before [`zxid`](Self::zxid).
    pub(crate) fn position(&self, name: &str) -> Option<Position> {
        let as_of = self.zxid()?;
        let entry = Entry::new(name.to_owned())?;
        self.entries.binary_search(&entry).ok()?;
        let is_writer = is_curator_writer(name);
        let shares = is_reader(name) || (Mutant::WriterJoinsReaders.active() && is_writer);
        let rivals = if shares { &self.exclusive } else { &self.entries };
        let ahead = rivals.partition_point(|other| other.number < entry.number);
        // Pages from before and after a downgrade may show neither of its znodes, and its events
        // may not have arrived yet (docs/design/recipes.md, "Read-write lock").
        if is_writer && ahead == 0 && as_of < self.listed_until {
            return None;
        }
        let predecessor = ahead.checked_sub(1).map(|index| rivals[index].name.clone());
        Some(Position { ahead, predecessor, as_of })
    }

    fn load(&mut self, at_least: Zxid) {
        self.phase = Phase::Listing;
        self.entries.clear();
        let page = self.follower.start_listing(at_least);
        self.request(page);
    }

    fn request(&mut self, page: PageRequest) {
        let PageRequest { after, at_least } = page;
        self.actions.push_back(Action::List { path: self.path().clone(), after, at_least });
    }

    fn listed(&mut self, zxid: Zxid, result: Result<(Vec<String>, bool), Failure>) {
        let (Ok((names, has_more)), false) = (result, self.has_failed()) else {
            self.phase = Phase::Failed;
            return;
        };
        if !mem::replace(&mut self.is_watching, true) {
            let filter = Filter::Children(self.path().clone());
            self.actions.push_back(Action::Watch { filter, from: zxid });
        }
        let resume = names.last().filter(|_| has_more).cloned();
        self.entries.extend(names.into_iter().filter_map(Entry::new));
        if let Some(page) = self.follower.listed(zxid, resume) {
            return self.request(page);
        }
        self.entries.make_contiguous().sort_unstable();
        let exclusive = self.entries.iter().filter(|entry| !is_reader(&entry.name));
        self.exclusive = exclusive.cloned().collect();
        self.listed_until = zxid;
        self.phase = Phase::Current;
        for event in mem::take(&mut self.backlog) {
            self.event(event);
        }
    }

    /// Applies an event. That is harmless if the listing already reflects it.
    fn event(&mut self, event: Event) {
        if self.phase != Phase::Current {
            return self.backlog.push(event);
        }
        match (self.follower.follow(&event), Entry::new(event.path.name().to_owned())) {
            (Change::Parent, _) => self.phase = Phase::Failed,
            (Change::JoinedAfterGap, _) => self.load(event.zxid),
            (Change::Joined, Some(entry)) => {
                if !is_reader(&entry.name) {
                    entry.clone().insert_into(&mut self.exclusive);
                }
                entry.insert_into(&mut self.entries);
            }
            (Change::Left, Some(entry)) => {
                entry.remove_from(&mut self.exclusive);
                entry.remove_from(&mut self.entries);
            }
            _ => {}
        }
    }
}

impl Entry {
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
