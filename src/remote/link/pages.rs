//! The window of scan pages in flight (docs/design/watches.md, "Scans").
//!
//! Responses arrive in order, so every requested page delays the writes and keep-alives behind it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::op::List;

/// The requests for pages that are in flight, and those that wait for room, by number.
#[derive(Debug, Default)]
pub(super) struct PageWindow {
    in_flight: BTreeSet<u64>,
    /// Each with the time since which it waits.
    waiting: BTreeMap<(PageKind, u64), Duration>,
    /// The expected size of a page, once one has arrived since the window was last empty.
    page_bytes: Option<usize>,
}

/// The position of a page in its scan. Later pages are sent first, so that scans finish.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum PageKind {
    Later,
    First,
}

impl PageWindow {
    /// Returns whether the request may be sent now. Otherwise it waits for [`next`](Self::next).
    pub(super) fn admit(&mut self, number: u64, kind: PageKind, now: Duration) -> bool {
        if self.has_room() && self.waiting.is_empty() {
            self.in_flight.insert(number);
        }
        let is_admitted = self.in_flight.contains(&number);
        if !is_admitted {
            self.waiting.entry((kind, number)).or_insert(now);
        }
        is_admitted
    }

    /// Admits and returns the next waiting request, if there is room.
    pub(super) fn next(&mut self, now: Duration, timeout: Duration) -> Option<u64> {
        let key = self.has_room().then(|| self.choose(now, timeout))??;
        self.waiting.remove(&key);
        let (_, number) = key;
        self.in_flight.insert(number);
        Some(number)
    }

    fn choose(&self, now: Duration, timeout: Duration) -> Option<(PageKind, u64)> {
        let has_waited = |since: &Duration, time| now.saturating_sub(*since) >= time;
        let mut later = self.waiting.range(..(PageKind::First, 0));
        let mut first = self.waiting.range((PageKind::First, 0)..);
        // Under overload the oldest is always about to time out, so none would succeed.
        let fresh = first.clone().find(|(_, since)| !has_waited(since, timeout / 2));
        let is_overdue = |(_, since): (_, &Duration)| has_waited(since, timeout / 8);
        let oldest_later = later.next();
        // Long scans must not keep others from beginning, unless they already fill the link.
        let has_capacity = !oldest_later.is_some_and(is_overdue) && later.nth(LATER_MAX).is_none();
        let passing = fresh.filter(|first| has_capacity && is_overdue(*first));
        passing.or(oldest_later).or(fresh).or(first.next_back()).map(|(&key, _)| key)
    }

    /// Records the size of a page. A large one shrinks the window at once; small ones widen it
    /// gradually, unless they are only the remainder of a scan with larger pages.
    pub(super) fn record(&mut self, bytes: usize, is_remainder: bool) {
        if !self.in_flight.is_empty() {
            let expected = self.expected_bytes();
            let least = if is_remainder { expected } else { expected / 4 * 3 };
            self.page_bytes = Some(bytes.max(least));
        }
    }

    pub(super) fn remove(&mut self, number: u64, kind: PageKind) {
        self.in_flight.remove(&number);
        self.waiting.remove(&(kind, number));
        if self.in_flight.is_empty() && self.waiting.is_empty() {
            self.page_bytes = None;
        }
    }

    /// Keeps the place of a request that has timed out, because its page is still on its way.
    pub(super) fn abandon(&mut self, number: u64) {
        self.in_flight.insert(number);
    }

    /// Frees the place of an abandoned request, if `number` is one.
    pub(super) fn answered_late(&mut self, number: u64) {
        if self.in_flight.contains(&number) {
            self.remove(number, PageKind::Later);
        }
    }

    fn expected_bytes(&self) -> usize {
        self.page_bytes.unwrap_or(List::BYTES_MAX)
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() * self.expected_bytes().max(PAGE_BYTES_MIN) < WINDOW_BYTES
    }
}

/// The expected size of all pages in flight.
const WINDOW_BYTES: usize = 4 * List::BYTES_MAX;
/// The smallest expected size of a page, which limits the window to 256 pages.
const PAGE_BYTES_MIN: usize = WINDOW_BYTES / 256;
/// The number of waiting later pages beyond which no first page passes them.
const LATER_MAX: usize = 64;
