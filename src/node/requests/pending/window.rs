//! The bound on the bytes that a member has sent to the leader and not yet applied
//! (docs/design/requests.md, "Flow control").

use std::{collections::VecDeque, time::Duration};

/// Admits as many bytes as were answered in the last second, plus a minimum. Commands therefore
/// queue for about a second on links, disks and the leader, whatever their speed. The rest of a
/// burst waits on its own member, where keep-alives pass it.
#[derive(Debug, Default)]
pub(super) struct Window {
    in_flight: usize,
    /// The bytes that were answered in each recent tick, oldest first.
    answered: VecDeque<(Duration, usize)>,
    /// Invariant: the sum of `answered`.
    answered_bytes: usize,
    now: Duration,
}

impl Window {
    pub(super) fn tick(&mut self, now: Duration) {
        self.now = now;
        let is_old = |(at, _): &&(Duration, usize)| now.saturating_sub(*at) > HORIZON;
        while let Some(&(_, bytes)) = self.answered.front().filter(is_old) {
            self.answered_bytes -= bytes;
            self.answered.pop_front();
        }
    }

    /// Returns whether another command may be sent. It may have any size, so that none is too
    /// large.
    pub(super) fn has_room(&self) -> bool {
        self.in_flight < BYTES_MIN + self.answered_bytes
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn send(&mut self, bytes: usize) {
        self.in_flight += bytes;
    }

    pub(super) fn answer(&mut self, bytes: usize) {
        self.withdraw(bytes);
        self.answered_bytes += bytes;
        match self.answered.back_mut() {
            Some((at, sum)) if *at == self.now => *sum += bytes,
            _ => self.answered.push_back((self.now, bytes)),
        }
    }

    /// Stops counting bytes that were lost or given up.
    pub(super) fn withdraw(&mut self, bytes: usize) {
        self.in_flight -= bytes;
    }
}

/// The window of an idle member. It takes 0.1 s at 10 Mbit/s.
pub(super) const BYTES_MIN: usize = 128 << 10;
/// Long enough that the window grows on the longest supported links, and short against a TTL.
const HORIZON: Duration = Duration::from_secs(1);
