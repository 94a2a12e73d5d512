//! The window of a response that arrives in chunks, each of which the link must request.

use std::{collections::VecDeque, time::Duration};

/// The chunks of one response that are in flight.
#[derive(Debug, Default)]
pub(super) struct ChunkWindow {
    /// The time of each request for a chunk that has not arrived.
    requests: VecDeque<Duration>,
    /// The number of chunks to have in flight.
    size: usize,
}

impl ChunkWindow {
    /// Records the arrival of a chunk, and returns the number of further ones to request, so that
    /// at most `max` are in flight. `fastest` is the shortest time that such a chunk has taken.
    ///
    /// Responses queue behind the requested chunks. The window therefore doubles with each round
    /// trip only until the chunks take longer, which shows that the link is full.
    pub(super) fn advance(
        &mut self,
        now: Duration,
        fastest: &mut Option<Duration>,
        max: usize,
    ) -> usize {
        // The first chunk comes without a request.
        let is_queued = self.requests.pop_front().is_some_and(|requested_at| {
            let time = now.saturating_sub(requested_at);
            let least = fastest.map_or(time, |fastest| fastest.min(time));
            *fastest = Some(least);
            time > least + least / 2 + JITTER
        });
        let size = if is_queued { self.size - 1 } else { self.size + 1 };
        self.size = size.clamp(1, max);
        let count = self.size.saturating_sub(self.requests.len());
        self.requests.extend(std::iter::repeat_n(now, count));
        count
    }
}

/// The delay of a chunk that a busy machine explains as well as a queue.
const JITTER: Duration = Duration::from_millis(25);
