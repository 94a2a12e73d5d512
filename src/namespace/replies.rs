//! The replies that a session caches until its client acknowledges them.

use std::{collections::VecDeque, sync::Arc};

use imbl::Vector;

use crate::op::{Outcome, Reply};

/// A queue of replies. Cloning is O(1).
///
/// Most replies are small and are acknowledged within a few writes. These are stored inline,
/// without their own allocation, and are copied by a clone.
#[derive(Clone, Default)]
pub(super) struct Replies {
    older: Vector<Arc<Reply>>,
    /// Invariant: at most [`NEWEST_MAX`], and each is cheap to clone.
    newest: VecDeque<Reply>,
}

impl Replies {
    pub(super) fn push(&mut self, reply: Reply) {
        use Outcome::{Created, Deleted, Set};
        debug_assert!(self.newest.len() <= NEWEST_MAX, "too many inline replies");
        if !matches!(reply.result, Ok(Created { .. } | Set { .. } | Deleted)) {
            self.older.extend(self.newest.drain(..).chain([reply]).map(Arc::new));
            return;
        }
        if self.newest.len() == NEWEST_MAX {
            self.older.extend(self.newest.pop_front().map(Arc::new));
        }
        self.newest.push_back(reply);
    }

    pub(super) fn drop_oldest(&mut self) {
        if self.older.pop_front().is_none() {
            self.newest.pop_front();
        }
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.newest.shrink_to_fit();
    }

    /// Returns the reply at `index`, counting from the oldest.
    pub(super) fn get(&self, index: usize) -> Option<&Reply> {
        match index.checked_sub(self.older.len()) {
            Some(index) => self.newest.get(index),
            None => self.older.get(index).map(Arc::as_ref),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.older.len() + self.newest.len()
    }

    #[cfg(test)]
    pub(super) fn oldest_mut(&mut self) -> Option<&mut Reply> {
        self.older.front_mut().map(Arc::make_mut).or(self.newest.front_mut())
    }
}

const NEWEST_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Zxid;

    #[test]
    fn replies_stay_in_order_wherever_they_are_kept() {
        let (mut replies, mut expected) = (Replies::default(), VecDeque::new());
        for n in 1..200 {
            let outcome = if n % 41 == 0 { Outcome::Checked } else { Outcome::Deleted };
            let reply = Reply { zxid: Zxid::new(n), result: Ok(outcome) };
            replies.push(reply.clone());
            expected.push_back(reply);
            if n % 3 == 0 {
                replies.drop_oldest();
                expected.pop_front();
            }
            assert!((0..).map_while(|at| replies.get(at)).eq(&expected));
            assert!(replies.len() == expected.len() && replies.newest.len() <= NEWEST_MAX);
        }
    }
}
