//! The window of scan pages in flight (docs/design/watches.md, "Scans").
//!
//! Every requested page delays the responses that are sent behind it, such as those to writes.
//!
//! The window holds four full pages, for all scans of a client together. Later pages go before
//! first pages, so that running scans finish. A first page that has waited for long goes ahead,
//! unless the connection is overloaded (`PageWindow::choose`).
//!
//! Lists, and the first page of a scan that is made through a `Session`, are exempt from the limit.
//! If they waited, a later write of the session could overtake them, and show in their result. A
//! burst of such reads therefore delays the writes of that client.

use std::{collections::BTreeSet, time::Duration};

use crate::base::{
    collections::{NumericKey, SlabMap},
    flow::QueueTime,
    op::List,
};

/// The requests for pages that are in flight, and those that wait for room, by number.
#[derive(Debug, Default)]
pub(super) struct PageWindow {
    /// The requests that have been admitted, and whose pages have not arrived.
    in_flight: BTreeSet<u64>,
    /// The waiting requests in the order of their priority, each with the time at which it began to
    /// wait.
    waiting: SlabMap<(PageKind, u64), Duration>,
    /// The expected size of a page, once one has arrived since the page window was last empty.
    page_bytes: Option<usize>,
    /// The size to which the pages in flight may together be extended.
    fill_bytes: usize,
}

/// The position of a page in its scan. Later pages are sent first, so that scans finish.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum PageKind {
    Later,
    First,
}

impl NumericKey for PageKind {
    fn number(&self) -> u64 {
        *self as u64
    }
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
        if !self.has_room() {
            return None;
        }
        let key = self.choose(now, timeout)?;
        self.waiting.remove(&key);
        let (_, number) = key;
        self.in_flight.insert(number);
        Some(number)
    }

    /// Returns the key of the waiting request to send next. `timeout` is the request timeout.
    fn choose(&self, now: Duration, timeout: Duration) -> Option<(PageKind, u64)> {
        let mut later_pages = self.waiting.range(..(PageKind::First, 0));
        let mut first_pages = self.waiting.range((PageKind::First, 0)..);
        // Under overload, the oldest first page is always about to time out, so taking them in
        // order would let none succeed. The candidate is the oldest with half of its time left.
        let candidate =
            first_pages.clone().find(|(_, since)| now.saturating_sub(**since) < timeout / 2);

        let Some((&later_key, &later_since)) = later_pages.next() else {
            // If none has half of its time left, the newest has the best chance.
            return candidate.or(first_pages.next_back()).map(|(&key, _)| key);
        };

        // Long scans must not keep others from beginning, so a first page that has waited for an
        // eighth of the timeout passes them. That is only done while the later pages are few and
        // move quickly. Otherwise the link is full, and another scan would make all of them time
        // out.
        let overdue_after = timeout / 8;
        let has_capacity =
            now.saturating_sub(later_since) < overdue_after && later_pages.nth(LATER_MAX).is_none();
        match candidate {
            Some((&key, &since)) if has_capacity && now.saturating_sub(since) >= overdue_after => {
                Some(key)
            }
            _ => Some(later_key),
        }
    }

    /// Records the size of a page. A large one raises the expected size at once, so that fewer
    /// pages are in flight. A small one lowers it by at most a quarter, and not at all if it is
    /// only the last page of a longer scan (`is_remainder`).
    pub(super) fn record(&mut self, bytes: usize, is_remainder: bool) {
        // With nothing in flight, this page has bypassed the page window. The first page of a
        // session's scan does so, because its snapshot must not include the session's later writes.
        // Its size must not become the estimate for later scans.
        if !self.in_flight.is_empty() {
            let expected = self.expected_bytes();
            let least = if is_remainder { expected } else { expected / 4 * 3 };
            self.page_bytes = Some(bytes.max(least));
        }
    }

    /// Records that a page of `bytes` has taken `time`, on a link with this `round_trip`.
    ///
    /// The next pages may take a few round trips to transfer, so that the round trip between two
    /// pages costs little. That leaves the pages of a near member or a slow link as they are.
    pub(super) fn record_time(
        &mut self,
        bytes: usize,
        time: Duration,
        round_trip: Duration,
        queue: QueueTime,
    ) {
        let allowed = queue.limit(TRANSFER_TIME_MAX).min(TRANSFER_ROUND_TRIPS * round_trip);
        // A small page passes in a burst, which a large one cannot, so the growth is bounded.
        let taken = time.saturating_sub(round_trip).max(allowed / GROWTH_MAX);
        let fitting = (bytes as u128 * allowed.as_nanos()).checked_div(taken.as_nanos());
        self.fill_bytes = fitting.unwrap_or(0).min(WINDOW_BYTES as u128) as usize;
    }

    /// Extends a later page that is being sent, unless its caller has limited it.
    pub(super) fn extend(&self, list: &mut List) {
        if list.limit_in_force() == List::LIMIT_MAX as usize && list.scan_limit == u32::MAX {
            list.set_fill_bytes(self.fill_bytes / self.in_flight.len().max(1));
        }
    }

    /// Forgets a request that was answered or has failed.
    pub(super) fn remove(&mut self, number: u64, kind: PageKind) {
        self.in_flight.remove(&number);
        self.waiting.remove(&(kind, number));
        // The next scans may read other znodes, so they start with the cautious estimate again.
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
            // The kind matters only for a waiting request, which this is not.
            self.remove(number, PageKind::Later);
        }
    }

    /// Returns the expected size of a page. Without a measurement, that is the largest possible.
    fn expected_bytes(&self) -> usize {
        self.page_bytes.unwrap_or(List::BYTES_MAX)
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() * self.expected_bytes().max(PAGE_BYTES_MIN) < WINDOW_BYTES
    }
}

/// The expected size of all pages in flight. A few full pages keep the connection busy.
const WINDOW_BYTES: usize = 4 * List::BYTES_MAX;
/// The smallest expected size of a page, which limits the page window to 256 pages.
const PAGE_BYTES_MIN: usize = WINDOW_BYTES / 256;
/// The number of waiting later pages beyond which no first page passes them.
const LATER_MAX: usize = 64;
/// The longest time for which extended pages, or several chunks, may delay other responses.
pub(super) const TRANSFER_TIME_MAX: Duration = Duration::from_millis(100);
/// The number of round trips that the transfer of an extended page may take.
const TRANSFER_ROUND_TRIPS: u32 = 4;
/// The largest factor by which a page exceeds the previous one.
const GROWTH_MAX: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::path::Path;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the size to which `list` is extended after a page of 256 KiB has taken `time`.
    fn fill_kib(mut list: List, scans: u64, round_trip: Duration, time: Duration) -> usize {
        let mut window = PageWindow::default();
        window.record_time(256 << 10, time, round_trip, QueueTime::default());
        for number in 0..scans {
            assert!(window.admit(number, PageKind::Later, Duration::ZERO));
        }
        window.extend(&mut list);
        list.fill_bytes() >> 10
    }

    #[test]
    fn only_a_fast_and_distant_link_gets_larger_pages() {
        let all = || List::of(Path::root());
        // The page took 1 ms to transfer, and the next may take 40 ms, but grows only eightfold.
        assert_eq!(fill_kib(all(), 1, 10 * MS, 11 * MS), 2_048);
        assert_eq!(fill_kib(all(), 4, 10 * MS, 11 * MS), 512);
        assert_eq!(fill_kib(all(), 1, 10 * MS, 30 * MS), 512);
        // On a slow link, a page may take 100 ms, however long the round trip is.
        assert_eq!(fill_kib(all(), 1, 300 * MS, 500 * MS), 128);
        assert_eq!(fill_kib(all(), 1, MS / 10, 2 * MS), 0);
        assert_eq!(fill_kib(all(), 1, Duration::ZERO, Duration::ZERO), 0);
        for limited in [all().limit(100), all().scan_limit(5_000)] {
            assert_eq!(fill_kib(limited, 1, 10 * MS, 11 * MS), 0);
        }
    }
}
