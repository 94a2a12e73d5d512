//! Limits the contenders of a session that are creating their znodes (docs/design/service.md,
//! "Cancelled calls").
//!
//! A contender that still waits here has sent nothing, so it is simply forgotten when its caller
//! leaves.

use std::collections::BTreeSet;

use crate::base::{collections::SlabMap, id::SessionId};

/// The contenders that have no znode yet, by session. Each session has its own limit, so that one
/// whose writes are refused does not hold up the others.
#[derive(Debug, Default)]
pub(super) struct Joins(SlabMap<SessionId, SessionJoins>);

#[derive(Debug, Default)]
struct SessionJoins {
    /// The number of contenders that may send their creation. It is at most [`ADMITTED_MAX`].
    admitted: usize,
    /// The ids of the contenders that wait for admission. Ids grow in the order of the calls, so
    /// the first is the oldest.
    waiting: BTreeSet<u64>,
}

/// The progress of a contender towards its znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum JoinStage {
    /// The contender must send nothing until it is admitted.
    Waiting,
    /// The contender creates its znode, or finds out whether it has done so.
    Admitted,
    /// The contender has its znode or has given up. The other state machines, such as shared
    /// queues, create no znode and start in this stage.
    Done,
}

impl Joins {
    /// Adds the contender `id`, and returns its stage.
    pub(super) fn enter(&mut self, session: SessionId, id: u64) -> JoinStage {
        let joins = self.0.entry(session).or_default();
        if joins.admitted == ADMITTED_MAX {
            joins.waiting.insert(id);
            return JoinStage::Waiting;
        }
        debug_assert!(joins.waiting.is_empty(), "a contender waits although there is room");
        joins.admitted += 1;
        JoinStage::Admitted
    }

    /// Removes the contender `id`, which must have entered. Returns the contender that is admitted
    /// in its place.
    pub(super) fn leave(&mut self, session: SessionId, id: u64) -> Option<u64> {
        let joins = self.0.get_mut(&session).expect("the contender has entered");
        if joins.waiting.remove(&id) {
            return None;
        }
        // The contender was admitted. Its slot passes to the oldest waiter, if there is one.
        if let Some(next) = joins.waiting.pop_first() {
            return Some(next);
        }
        joins.admitted -= 1;
        if joins.admitted == 0 {
            self.0.remove(&session);
        }
        None
    }
}

/// The most contenders of a session that create their znodes at a time. The other half of the
/// requests that contenders may have in flight is left to listings and releases.
const ADMITTED_MAX: usize = super::IN_FLIGHT_MAX / 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_session_admits_its_waiters_in_order_and_skips_those_that_have_left() {
        let [busy, other] = [1, 2].map(|id| SessionId::new(id).unwrap());
        let limit = ADMITTED_MAX as u64;
        let mut joins = Joins::default();
        // Three contenders of the busy session have to wait: `limit`, `limit + 1` and `limit + 2`.
        for id in 0..limit + 3 {
            let expected = if id < limit { JoinStage::Admitted } else { JoinStage::Waiting };
            assert_eq!(joins.enter(busy, id), expected);
        }
        // Another session has a limit of its own. The id only has to differ from those above.
        assert_eq!(joins.enter(other, u64::MAX), JoinStage::Admitted);
        assert_eq!(joins.leave(other, u64::MAX), None);

        // The first waiter gives up, so the next two free slots go to the other waiters.
        assert_eq!(joins.leave(busy, limit), None);
        assert_eq!(joins.leave(busy, 0), Some(limit + 1));
        assert_eq!(joins.leave(busy, 1), Some(limit + 2));
        for id in (2..limit).chain([limit + 1, limit + 2]) {
            assert_eq!(joins.leave(busy, id), None);
        }
        assert!(joins.0.is_empty());
    }
}
