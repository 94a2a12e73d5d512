//! Refused connections that stay open until their initiators have read the reason.
//!
//! Closing a socket that has unread data, or that receives more, resets the connection. Windows
//! then discards what the initiator has received but not yet read.

use std::{collections::VecDeque, time::Duration};

use crate::sys::net::Stream;

/// The connections with their deadlines, oldest first.
#[derive(Debug, Default)]
pub(super) struct Refused(VecDeque<(Stream, Duration)>);

impl Refused {
    /// Shuts down the write side of `stream`, and closes it later. If too many are kept, the oldest
    /// is closed at once. The caller must have removed `stream` from the event loop, because
    /// nothing handles its events any longer.
    pub(super) fn keep(&mut self, mut stream: Stream, now: Duration) {
        stream.finish();
        if self.0.len() == KEPT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((stream, now.saturating_add(KEPT_FOR)));
    }

    pub(super) fn close_due(&mut self, now: Duration) {
        self.0.retain(|(_, deadline)| now < *deadline);
    }

    pub(super) fn next_deadline(&self) -> Duration {
        self.0.front().map_or(Duration::MAX, |(_, deadline)| *deadline)
    }
}

/// The maximum number of refused connections that stay open. It is small, because their descriptors
/// count towards no other limit.
const KEPT_MAX: usize = 8;
/// The time for which a refused connection stays open: several of the longest supported round
/// trips. If that is too short, the initiator only misses the reason for the refusal.
const KEPT_FOR: Duration = Duration::from_secs(2);
