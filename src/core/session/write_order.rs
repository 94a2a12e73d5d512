//! The rule by which queued writes are applied in call order, although some are refused and retried
//! (docs/design/service.md, "Writes").
//!
//! A retried write is never overtaken. A remote client learns of a refusal late, and its link then
//! fails the writes that were sent behind the refused one with `Error::Withheld`. They have had no
//! effect, and stay in the queue.

use std::{collections::VecDeque, time::Duration};

use crate::{
    base::{collections::SlabMap, mutant::Mutant},
    core::{
        request::{RequestError, SubmitError},
        session::{Error, RETRY_DELAY, written::Written},
    },
};

/// A write, as far as its order depends on it.
pub(crate) trait OrderedWrite {
    /// Returns whether the write may go on in the next session if its own has ended.
    fn outlives_session(&self) -> bool;

    /// Returns whether the write must be sent again after `result`, although it may have been
    /// applied.
    fn is_repeated(&self, _result: &Result<Written, Error>) -> bool {
        false
    }
}

/// The unresolved writes of one client. Each has a *position*, which grows in call order.
pub(crate) struct WriteOrder<W> {
    writes: SlabMap<u64, Queued<W>>,
    /// The deadlines of the unresolved writes that have a timeout. They grow with the position.
    deadlines: VecDeque<Deadline>,
    /// The attempts whose result is not handled yet, including those whose write has timed out.
    /// Their positions grow.
    in_flight: VecDeque<Attempt>,
    /// The total size of those attempts.
    in_flight_bytes: usize,
    /// Whether sending is suspended until no attempt is in flight. That follows a refusal.
    is_paused: bool,
    /// The number of times that [`WINDOW_WRITES`] is halved to get the current write window. Each
    /// attempt behind a refused one is wasted, so a refusal shrinks the window to one attempt, and
    /// each other result doubles it again.
    window_halvings: u32,
    /// The time before which nothing is sent, after a refusal.
    retry_at: Duration,
    /// The reason why writes are waiting, which is reported if they time out unsent.
    obstacle: Option<Error>,
}

struct Queued<W> {
    write: W,
    /// Whether an attempt may still be applied. The outcome is unknown if the write fails while
    /// this is set.
    is_in_flight: bool,
    /// Whether the caller has withdrawn the write, which must then not be sent again.
    is_withdrawn: bool,
}

#[derive(Clone, Copy)]
struct Deadline {
    position: u64,
    at: Duration,
}

/// One transaction that has been sent for the write at `position`.
struct Attempt {
    position: u64,
    bytes: usize,
    /// The result, until it is handled. Results are handled in order, but a refusal can arrive
    /// before the results of earlier attempts.
    result: Option<Result<Written, Error>>,
}

/// A write that has left the queue, with the result for its caller.
pub(crate) struct Resolved<W> {
    pub(crate) position: u64,
    pub(crate) write: W,
    pub(crate) result: Result<Written, Error>,
}

impl<W> Default for WriteOrder<W> {
    fn default() -> Self {
        Self {
            writes: SlabMap::new(),
            deadlines: VecDeque::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            is_paused: false,
            window_halvings: 0,
            retry_at: Duration::ZERO,
            obstacle: None,
        }
    }
}

impl<W: OrderedWrite> WriteOrder<W> {
    /// Appends a write. Neither its position nor its deadline may be below that of an earlier one.
    pub(crate) fn push(&mut self, position: u64, write: W, deadline: Option<Duration>) {
        if let Some(at) = deadline {
            debug_assert!(
                self.deadlines.back().is_none_or(|last| last.at <= at),
                "write {position} would time out before an earlier one"
            );
            self.deadlines.push_back(Deadline { position, at });
        }
        self.writes.insert(position, Queued { write, is_in_flight: false, is_withdrawn: false });
    }

    /// Brings all later deadlines forward to `deadline`.
    pub(crate) fn limit_deadlines(&mut self, deadline: Duration) {
        for later in self.deadlines.iter_mut().rev().take_while(|later| later.at > deadline) {
            later.at = deadline;
        }
    }

    /// Returns the number of unresolved writes.
    pub(crate) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn get_mut(&mut self, position: u64) -> Option<&mut W> {
        Some(&mut self.writes.get_mut(&position)?.write)
    }

    /// Returns the position of the oldest unresolved write.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.writes.keys().next().copied()
    }

    /// Returns the position of the oldest unresolved write that has a deadline.
    pub(crate) fn oldest_timed(&self) -> Option<u64> {
        self.deadlines.front().map(|first| first.position)
    }

    /// Returns the position of the oldest write that waits to be sent.
    pub(crate) fn oldest_unsent(&self) -> Option<u64> {
        // That is the one behind the newest attempt, or the oldest if none is in flight.
        let next = self.in_flight.back().map_or(0, |attempt| attempt.position + 1);
        self.writes.range(next..).next().map(|(&position, _)| position)
    }

    /// Returns the time of the next timeout or retry, whichever is earlier.
    pub(crate) fn next_wakeup(&self, now: Duration) -> Option<Duration> {
        let retry_at = (self.retry_at > now && !self.is_empty()).then_some(self.retry_at);
        let deadline = self.deadlines.front().map(|first| first.at);
        [retry_at, deadline].into_iter().flatten().min()
    }

    /// Returns the position of the write that may be sent now, if any.
    pub(crate) fn next_to_send(&mut self, now: Duration) -> Option<u64> {
        if now < self.retry_at {
            return None;
        }
        let position = self.oldest_unsent()?;
        let has_room = !self.is_paused
            && self.in_flight.len() < WINDOW_WRITES >> self.window_halvings
            && self.in_flight_bytes < WINDOW_BYTES;
        if !has_room {
            let max = self.in_flight.len() as u64;
            let full = SubmitError::Overloaded { what: "writes in flight", max };
            // An earlier refusal explains the wait better, and is kept.
            self.obstacle.get_or_insert(full.into());
            return None;
        }
        Some(position)
    }

    /// Records that `bytes` are being sent for the write from [`next_to_send`](Self::next_to_send).
    /// The caller must [`record`](Self::record) the result, even if it is an immediate refusal.
    pub(crate) fn begin_attempt(&mut self, position: u64, bytes: usize) {
        let queued = self.writes.get_mut(&position).expect("it is unresolved");
        debug_assert!(!queued.is_in_flight, "write {position} is sent twice");
        debug_assert!(
            self.in_flight.back().is_none_or(|last| last.position < position),
            "write {position} is sent behind a later one"
        );
        queued.is_in_flight = true;
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(Attempt { position, bytes, result: None });
    }

    /// Records the result of an attempt. Call [`next_resolved`](Self::next_resolved) afterwards,
    /// until it returns `None`.
    pub(crate) fn record(&mut self, position: u64, result: Result<Written, Error>) {
        let found = self.in_flight.binary_search_by_key(&position, |attempt| attempt.position);
        // A queue that has ended has forgotten its attempts.
        let Ok(index) = found else { return };
        if is_refusal(&result) {
            // No later write may be sent, because it would overtake the retry of this one.
            if !Mutant::LaterTaken.active() {
                self.is_paused = true;
            }
            // The write may time out before this result is handled, and must then report an unknown
            // outcome only if this refusal has one.
            if let Some(queued) = self.writes.get_mut(&position) {
                queued.is_in_flight = result.as_ref().is_err_and(Error::outcome_unknown);
            }
        }
        let before = self.in_flight[index].result.replace(result);
        debug_assert!(before.is_none(), "write {position} has two results");
    }

    /// Handles the results of the oldest attempts, until one resolves its write. The others make
    /// their write wait for a retry.
    pub(crate) fn next_resolved(&mut self, now: impl Fn() -> Duration) -> Option<Resolved<W>> {
        while let Some(oldest) = self.in_flight.front_mut() {
            let result = oldest.result.take()?;
            let position = oldest.position;
            self.in_flight_bytes -= oldest.bytes;
            self.in_flight.pop_front();
            if let Some(resolved) = self.handle_result(position, result, &now) {
                return Some(resolved);
            }
        }
        debug_assert_eq!(self.in_flight_bytes, 0, "the window has leaked");
        // No attempt is in flight any more, so sending can resume from the oldest write.
        self.is_paused = false;
        None
    }

    fn handle_result(
        &mut self,
        position: u64,
        result: Result<Written, Error>,
        now: &impl Fn() -> Duration,
    ) -> Option<Resolved<W>> {
        if is_refusal(&result) {
            // Close the write window to a single write.
            self.window_halvings = WINDOW_WRITES.ilog2();
        } else {
            debug_assert!(
                self.oldest().is_none_or(|oldest| oldest >= position),
                "write {position} overtook one that waits for a retry"
            );
            self.window_halvings = self.window_halvings.saturating_sub(1);
            self.obstacle = None;
        }

        // The write has already been resolved if it has timed out, or its term was lost.
        let queued = self.writes.get_mut(&position)?;
        queued.is_in_flight = false;
        // A withdrawn write gets no retry.
        if queued.is_withdrawn {
            return Some(self.resolve(position, result));
        }
        if queued.write.is_repeated(&result) {
            return None;
        }
        match result {
            Ok(_) => Some(self.resolve(position, result)),
            Err(error) => self.retry_or_fail(position, error, now()),
        }
    }

    /// Handles the failure to open the session for which the write at `position` has waited.
    pub(crate) fn lacks_session(
        &mut self,
        position: u64,
        error: Error,
        now: Duration,
    ) -> Option<Resolved<W>> {
        // Whatever became of the request to open it, the write was not sent, so the error must not
        // report an unknown outcome.
        let error = match error {
            Error::Closed { why, .. } => Error::Closed { why, submitted: false },
            error if error.outcome_unknown() => RequestError::NoLeader.into(),
            error => error,
        };
        self.retry_or_fail(position, error, now)
    }

    /// Leaves the write in the queue if `error` proves that it has had no effect, and a later
    /// attempt may succeed.
    fn retry_or_fail(&mut self, position: u64, error: Error, now: Duration) -> Option<Resolved<W>> {
        // This write was sent behind a refused one, and was taken back without effect. It stays
        // queued, and the refused write has set the time of the retry.
        if error == Error::Withheld {
            return None;
        }
        let can_retry = if error.is_session_lost() {
            self.writes[&position].write.outlives_session()
        } else {
            // A full disk is not retried. Later writes wait behind a retry, and they may be the
            // deletes that free the space.
            error.is_retryable() && error != Error::Submit(SubmitError::DiskFull)
        };
        if !can_retry {
            return Some(self.resolve(position, Err(error)));
        }
        // Without a delay, the write would be refused again and again in this turn.
        let delay = error.retry_after().unwrap_or(RETRY_DELAY).max(Duration::from_micros(1));
        self.retry_at = now.saturating_add(delay);
        self.obstacle = Some(error);
        None
    }

    /// Keeps a write from being sent again, and fails it if it has had no effect so far.
    pub(crate) fn withdraw(&mut self, position: u64) -> Option<Resolved<W>> {
        let queued = self.writes.get_mut(&position)?;
        queued.is_withdrawn = true;
        // This error says that the write was not sent.
        (!queued.is_in_flight).then(|| self.resolve(position, Err(Error::Withheld)))
    }

    /// Fails the oldest write whose deadline has passed. One in flight may still be applied. Any
    /// other has had no effect, and gets the error that `explain` makes of the cause of its wait.
    pub(crate) fn next_overdue(
        &mut self,
        now: Duration,
        explain: impl FnOnce(Error) -> Error,
    ) -> Option<Resolved<W>> {
        let position = self.deadlines.front().filter(|first| first.at <= now)?.position;
        let cause = self.obstacle.clone().unwrap_or(RequestError::NoLeader.into());
        Some(self.fail(
            position,
            |_, is_in_flight| {
                if is_in_flight { Error::timed_out() } else { explain(cause) }
            },
        ))
    }

    /// Fails an unresolved write. `error` is told whether the write may still be applied.
    pub(crate) fn fail(
        &mut self,
        position: u64,
        error: impl FnOnce(&W, bool) -> Error,
    ) -> Resolved<W> {
        let queued = &self.writes[&position];
        let error = error(&queued.write, queued.is_in_flight);
        self.resolve(position, Err(error))
    }

    fn resolve(&mut self, position: u64, result: Result<Written, Error>) -> Resolved<W> {
        if let Ok(index) =
            self.deadlines.binary_search_by_key(&position, |deadline| deadline.position)
        {
            self.deadlines.remove(index);
        }
        let write = self.writes.remove(&position).expect("a write has one result").write;
        Resolved { position, write, result }
    }
}

/// Returns whether the attempt has failed without the state machine accepting or rejecting the
/// transaction itself. `op` is `Some` for a rejection, but the loss of the session counts as a
/// refusal even then.
fn is_refusal(result: &Result<Written, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.op().is_none() || error.is_session_lost())
}

/// The most attempts in flight, and their total size. Both are below the default limits on a
/// session's requests in flight, so that the requests of its locks still find room.
const WINDOW_WRITES: usize = 1024;
const WINDOW_BYTES: usize = 8 << 20;
/// The most unresolved calls of one client. It bounds the memory of a caller that keeps making
/// calls during an outage.
pub(crate) const QUEUED_MAX: usize = 1 << 17;
