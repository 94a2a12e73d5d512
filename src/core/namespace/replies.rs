//! The replies that a session caches until its client acknowledges them (docs/design/sessions.md,
//! "Sequence numbers").
//!
//! A fingerprint costs 8 bytes for each cached reply. Only the member to which the session is
//! attached checks the fingerprint, when it takes the request. The state machine need not check it
//! again, because that member never sends two different commands with one number to the log.

use std::{collections::VecDeque, sync::Arc};

use imbl::Vector;

use crate::{
    base::op::{Outcome, Reply},
    core::namespace::digest::Fingerprint,
};

/// A queue of replies. Cloning is O(1).
///
/// Most sessions have only a few replies, for which a block of a persistent vector is too large.
/// The newest replies are therefore in a plain queue, and only the others in such a vector.
#[derive(Clone, Default)]
pub(super) struct Replies {
    older: Vector<Entry>,
    /// Invariant: at most [`NEWEST_MAX`].
    newest: VecDeque<Entry>,
}

#[derive(Clone)]
struct Entry {
    reply: Cached,
    /// `None` if the transaction was applied before the rules of 0.8.
    fingerprint: Option<Fingerprint>,
}

/// A reply that is cheap to clone. The usual ones need no allocation of their own.
#[derive(Clone)]
enum Cached {
    /// The reply to a simple write, which has a small, fixed size.
    Inline(Reply),
    /// Any other reply, which may hold pages or lists of results.
    Shared(Arc<Reply>),
}

impl Replies {
    pub(super) fn push(&mut self, reply: Reply, fingerprint: Option<Fingerprint>) {
        if self.newest.len() == NEWEST_MAX {
            let oldest = self.newest.pop_front().expect("the queue is full");
            self.older.push_back(oldest);
        }
        let reply = match reply.result {
            Ok(Outcome::Created { .. } | Outcome::Set { .. } | Outcome::Deleted) => {
                Cached::Inline(reply)
            }
            _ => Cached::Shared(Arc::new(reply)),
        };
        self.newest.push_back(Entry { reply, fingerprint });
        debug_assert!(self.newest.len() <= NEWEST_MAX, "the plain queue is bounded");
    }

    pub(super) fn drop_oldest(&mut self) {
        if self.older.pop_front().is_none() {
            self.newest.pop_front();
        }
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.newest.shrink_to_fit();
        // A vector that has been emptied may still hold its blocks.
        if self.older.is_empty() {
            self.older = Vector::new();
        }
    }

    /// Returns the reply at `index`, counting from the oldest, and its fingerprint.
    pub(super) fn get(&self, index: usize) -> Option<(&Reply, Option<Fingerprint>)> {
        let entry = match index.checked_sub(self.older.len()) {
            Some(index) => self.newest.get(index),
            None => self.older.get(index),
        }?;
        let reply: &Reply = match &entry.reply {
            Cached::Inline(reply) => reply,
            Cached::Shared(reply) => reply,
        };
        Some((reply, entry.fingerprint))
    }

    pub(super) fn len(&self) -> usize {
        self.older.len() + self.newest.len()
    }

    #[cfg(test)]
    pub(super) fn oldest_mut(&mut self) -> Option<&mut Reply> {
        Some(match &mut self.older.front_mut().or(self.newest.front_mut())?.reply {
            Cached::Inline(reply) => reply,
            Cached::Shared(reply) => Arc::make_mut(reply),
        })
    }
}

/// The most replies in the plain queue, which each clone copies.
const NEWEST_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::Zxid;

    #[test]
    fn replies_stay_in_order_wherever_they_are_kept() {
        let (mut replies, mut expected) = (Replies::default(), VecDeque::new());
        for n in 1..200 {
            // A few replies are `Shared`, and the others `Inline`. More are added than dropped, so
            // the queue grows beyond `NEWEST_MAX`.
            let outcome = if n % 41 == 0 { Outcome::Checked } else { Outcome::Deleted };
            let reply = Reply { zxid: Zxid::new(n), result: Ok(outcome) };
            replies.push(reply.clone(), None);
            expected.push_back(reply);
            if n % 3 == 0 {
                replies.drop_oldest();
                expected.pop_front();
            }
            assert!((0..).map_while(|at| Some(replies.get(at)?.0)).eq(&expected));
            assert!(replies.len() == expected.len() && replies.newest.len() <= NEWEST_MAX);
        }
    }
}
