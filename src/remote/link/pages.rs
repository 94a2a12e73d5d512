//! The window of scan pages in flight (docs/design/watches.md, "Scans").
//!
//! Responses arrive in order, so every requested page delays the writes and keep-alives behind it.

use std::collections::BTreeSet;

use crate::op::List;

/// The requests for pages that are in flight, and those that wait for room, by number.
#[derive(Debug, Default)]
pub(super) struct PageWindow {
    in_flight: BTreeSet<u64>,
    waiting: BTreeSet<(PageKind, u64)>,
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
    pub(super) fn admit(&mut self, number: u64, kind: PageKind) -> bool {
        if self.has_room() && self.waiting.is_empty() {
            self.in_flight.insert(number);
        }
        let is_admitted = self.in_flight.contains(&number);
        if !is_admitted {
            self.waiting.insert((kind, number));
        }
        is_admitted
    }

    /// Admits and returns the next waiting request, if there is room.
    ///
    /// The newest scan begins first. Under overload the oldest is always about to time out, so none
    /// would succeed.
    pub(super) fn next(&mut self) -> Option<u64> {
        let (_, number) = match self.waiting.first().filter(|_| self.has_room())? {
            (PageKind::Later, _) => self.waiting.pop_first()?,
            (PageKind::First, _) => self.waiting.pop_last()?,
        };
        self.in_flight.insert(number);
        Some(number)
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
