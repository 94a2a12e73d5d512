//! A copy of a lock's queue that the contenders of one host share (docs/design/service.md, "Long
//! queues").
//!
//! Without it, each contender lists the whole queue when it joins and when its predecessor leaves.
//!
//! The copy must never miss a contender, so it is listed again after a [gap](super::gaps).

use std::{collections::VecDeque, mem};

use crate::{
    id::Zxid,
    mutant::Mutant,
    op::{Event, EventKind, Filter},
    path::Path,
    recipes::{
        Action, Failure, Input,
        gaps::GapDetector,
        layout::{is_curator_writer, is_reader, sequence},
        listing::Position,
    },
};

#[derive(Debug)]
pub(crate) struct SharedQueue {
    path: Path,
    phase: Phase,
    /// Sorted by number.
    entries: VecDeque<Entry>,
    /// The entries that are not readers.
    exclusive: VecDeque<Entry>,
    /// The zxid of the newest event or listing. Each entry has all its live predecessors in
    /// `entries` if it was created at or before this.
    zxid: Zxid,
    /// The zxid of the first page of the last listing.
    listed_at: Zxid,
    /// The zxid of its last page.
    listed_until: Zxid,
    gaps: GapDetector,
    /// The events that have arrived during the listing.
    backlog: Vec<Event>,
    is_watching: bool,
    actions: VecDeque<Action>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    FirstPage,
    LaterPage,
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
            path,
            phase: Phase::FirstPage,
            entries: VecDeque::new(),
            exclusive: VecDeque::new(),
            zxid: Zxid::ZERO,
            listed_at: Zxid::ZERO,
            listed_until: Zxid::ZERO,
            gaps: GapDetector::default(),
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
        &self.path
    }

    /// Returns whether the listing or the watch has failed. The copy is then useless.
    pub(crate) fn has_failed(&self) -> bool {
        self.phase == Phase::Failed
    }

    /// Returns the zxid that the copy has reached, unless it is loading or has failed.
    pub(crate) fn zxid(&self) -> Option<Zxid> {
        (self.phase == Phase::Current).then_some(self.zxid)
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
        self.phase = Phase::FirstPage;
        self.entries.clear();
        self.actions.push_back(Action::List { path: self.path.clone(), after: None, at_least });
    }

    fn listed(&mut self, zxid: Zxid, result: Result<(Vec<String>, bool), Failure>) {
        let (Ok((names, has_more)), false) = (result, self.has_failed()) else {
            self.phase = Phase::Failed;
            return;
        };
        if mem::replace(&mut self.phase, Phase::LaterPage) == Phase::FirstPage {
            self.zxid = zxid;
            self.listed_at = zxid;
        }
        if !mem::replace(&mut self.is_watching, true) {
            let filter = Filter::Children(self.path.clone());
            self.actions.push_back(Action::Watch { filter, from: zxid });
        }
        let after = names.last().filter(|_| has_more).cloned();
        self.entries.extend(names.into_iter().filter_map(Entry::new));
        if after.is_some() {
            self.actions.push_back(Action::List { path: self.path.clone(), after, at_least: zxid });
            return;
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
        if event.path == self.path {
            // The numbers start again if the lock's znode is created again.
            self.phase = Phase::Failed;
            return;
        }
        let entry = Entry::new(event.path.name().to_owned());
        let number = entry.as_ref().map(|entry| entry.number);
        let has_gap = event.kind == EventKind::Created && self.gaps.created(number);
        if has_gap && event.zxid > self.listed_at {
            return self.load(event.zxid);
        }
        match (event.kind, entry) {
            (EventKind::Created, Some(entry)) => {
                if !is_reader(&entry.name) {
                    entry.clone().insert_into(&mut self.exclusive);
                }
                entry.insert_into(&mut self.entries);
            }
            (EventKind::Deleted, Some(entry)) => {
                entry.remove_from(&mut self.exclusive);
                entry.remove_from(&mut self.entries);
            }
            _ => {}
        }
        self.zxid = self.zxid.max(event.zxid);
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
