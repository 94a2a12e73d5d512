//! Linearizability of reads, writes, compare-and-set, creation and deletion of single znodes.
//!
//! Each znode is checked separately: a history of single-znode operations is linearizable if the
//! history of each znode is. For transactions, see [`Transactions`](super::Transactions).

use std::collections::BTreeMap;

use super::order::{Order, Span, order};

/// An operation on one znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Operation {
    /// Reads the data and the version.
    Read,
    /// Replaces the data.
    Set {
        /// The data, as a number.
        value: u64,
        /// The version that the znode must have, if any.
        expected: Option<u64>,
    },
    /// Creates the znode.
    Create {
        /// The data, as a number.
        value: u64,
    },
    /// Deletes the znode.
    Delete {
        /// The version that the znode must have, if any.
        expected: Option<u64>,
    },
}

/// The result of an [`Operation`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Seen {
    /// A read returned this data and version.
    Found(u64, u64),
    /// The znode does not exist.
    NoNode,
    /// The data was set, and the znode now has this version.
    Set(u64),
    /// The znode was created or deleted.
    Done,
    /// The znode does not have the expected version.
    BadVersion,
    /// The znode already exists.
    NodeExists,
    /// The outcome is unknown: the operation may have taken effect.
    Unknown,
}

/// A linearizability checker for operations on single znodes.
///
/// ```
/// use quorate::internal::simulation::check::{Linear, Operation, Seen};
/// let mut history = Linear::new();
/// let write = history.begin(1, Operation::Create { value: 7 });
/// let read = history.begin(1, Operation::Read);
/// history.end(write, Seen::Done);
/// history.end(read, Seen::NoNode); // it overlaps the write, so it may come before it
/// assert!(history.check().is_ok());
/// let late = history.begin(1, Operation::Read);
/// history.end(late, Seen::NoNode);
/// assert!(history.check().is_err());
/// ```
#[derive(Debug, Default)]
pub struct Linear {
    entries: Vec<Entry>,
    /// Counts the requests and responses. Only their order matters, so this serves as the time.
    clock: u64,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The number of the znode.
    node: u64,
    operation: Operation,
    began: u64,
    /// The time and the result of the response, or `None` while the operation is in flight.
    ended: Option<(u64, Seen)>,
    /// Whether the operation was refused, and had no effect.
    void: bool,
}

/// The data and version of a znode, if it exists.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct State(pub(super) Option<(u64, u64)>);

impl Linear {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the start of an operation on the znode `node`. Returns its id for
    /// [`end`](Self::end).
    pub fn begin(&mut self, node: u64, operation: Operation) -> usize {
        self.clock += 1;
        let began = self.clock;
        self.entries.push(Entry { node, operation, began, ended: None, void: false });
        self.entries.len() - 1
    }

    /// Records the result of an operation.
    pub fn end(&mut self, operation: usize, seen: Seen) {
        self.clock += 1;
        if let Some(entry) = self.entries.get_mut(operation) {
            entry.ended = Some((self.clock, seen)).filter(|(_, seen)| *seen != Seen::Unknown);
        }
    }

    /// Records that an operation was refused, and had no effect.
    pub fn refused(&mut self, operation: usize) {
        if let Some(entry) = self.entries.get_mut(operation) {
            entry.void = true;
        }
    }

    /// Returns the number of operations that have a response.
    pub fn answered(&self) -> usize {
        self.entries.iter().filter(|entry| entry.ended.is_some()).count()
    }

    /// Checks that the history is linearizable. Returns the number of znodes that were left
    /// undecided because there were too many orders to try.
    ///
    /// # Errors
    ///
    /// Names the znode whose history is not linearizable, and the operations around the point where
    /// the order that explains the most responses fails.
    pub fn check(&self) -> Result<u64, String> {
        let mut nodes: BTreeMap<u64, Vec<Entry>> = BTreeMap::new();
        for entry in self.entries.iter().filter(|entry| !entry.void) {
            nodes.entry(entry.node).or_default().push(*entry);
        }
        let mut undecided = 0;
        for (node, entries) in nodes {
            let spans: Vec<Span> = entries.iter().map(Entry::span).collect();
            let after = |at: usize, state: &State| {
                let seen = entries[at].ended.map(|(_, seen)| seen);
                state.after(entries[at].operation, seen)
            };
            match order(&spans, State::default(), after) {
                Order::Found => {}
                Order::Undecided => undecided += 1,
                Order::None { best, near } => {
                    let near: Vec<String> = near.iter().map(|at| entries[*at].tell()).collect();
                    let near = near.join("; ");
                    return Err(format!(
                        "znode {node} is not linearizable after {best} responses, near: \
                         {near}"
                    ));
                }
            }
        }
        Ok(undecided)
    }
}

impl Entry {
    fn span(&self) -> Span {
        Span { began: self.began, ended: self.ended.map(|(at, _)| at) }
    }

    /// Describes the operation, its times and its result, for the message of a violation.
    fn tell(&self) -> String {
        match self.ended {
            Some((at, seen)) => format!("{:?} {}..{at} = {seen:?}", self.operation, self.began),
            None => format!("{:?} {}..", self.operation, self.began),
        }
    }
}

impl State {
    /// Returns the state after the operation, and its result.
    pub(super) fn apply(self, operation: Operation) -> (Self, Seen) {
        match (operation, self.0) {
            (Operation::Read, None) => (self, Seen::NoNode),
            (Operation::Read, Some((value, version))) => (self, Seen::Found(value, version)),
            (Operation::Create { value }, None) => (Self(Some((value, 0))), Seen::Done),
            (Operation::Create { .. }, Some(_)) => (self, Seen::NodeExists),
            (Operation::Set { .. } | Operation::Delete { .. }, None) => (self, Seen::NoNode),
            (Operation::Set { expected, .. } | Operation::Delete { expected }, Some((_, now)))
                if expected.is_some_and(|expected| expected != now) =>
            {
                (self, Seen::BadVersion)
            }
            (Operation::Set { value, .. }, Some((_, now))) => {
                (Self(Some((value, now + 1))), Seen::Set(now + 1))
            }
            (Operation::Delete { .. }, Some(_)) => (Self(None), Seen::Done),
        }
    }

    /// Returns the state after the operation, if it can produce `seen` from this state.
    fn after(self, operation: Operation, seen: Option<Seen>) -> Option<Self> {
        let (next, answer) = self.apply(operation);
        match seen {
            Some(seen) => (seen == answer).then_some(next),
            // An operation without a response matters only if it changes the state.
            None => (next != self).then_some(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Operation = Operation::Read;

    fn set(value: u64, expected: Option<u64>) -> Operation {
        Operation::Set { value, expected }
    }

    /// Checks a history of (operation, start, end, result) on a znode that was created with the
    /// value 0.
    fn verdict(history: &[(Operation, u64, u64, Seen)]) -> bool {
        let mut linear = Linear::new();
        let create = linear.begin(1, Operation::Create { value: 0 });
        linear.end(create, Seen::Done);
        // Replay the starts (`true`) and the ends (`false`) in the order of their times.
        let mut moments: Vec<(u64, usize, bool)> = Vec::new();
        for (at, (_, began, ended, _)) in history.iter().enumerate() {
            moments.extend([(*began, at, true), (*ended, at, false)]);
        }
        moments.sort_unstable();
        let mut names = vec![0; history.len()];
        for (_, at, begins) in moments {
            match begins {
                true => names[at] = linear.begin(1, history[at].0),
                false => linear.end(names[at], history[at].3),
            }
        }
        linear.check().is_ok()
    }

    #[test]
    fn histories_that_some_order_explains_pass() {
        let good: [&[_]; 5] = [
            &[(set(1, None), 1, 2, Seen::Set(1)), (READ, 3, 4, Seen::Found(1, 1))],
            // A read that is concurrent with a write may see either value.
            &[(set(1, None), 1, 9, Seen::Set(1)), (READ, 2, 3, Seen::Found(0, 0))],
            &[(set(1, None), 1, 9, Seen::Set(1)), (READ, 2, 3, Seen::Found(1, 1))],
            // An operation with an unknown outcome may happen late, or never.
            &[
                (set(1, None), 1, 2, Seen::Unknown),
                (READ, 3, 4, Seen::Found(0, 0)),
                (READ, 5, 6, Seen::Found(1, 1)),
            ],
            &[(set(1, None), 1, 2, Seen::Unknown), (set(2, Some(0)), 3, 4, Seen::Set(1))],
        ];
        for history in good {
            assert!(verdict(history), "{history:?}");
        }
    }

    #[test]
    fn known_bad_histories_are_refused() {
        let bad: [&[_]; 9] = [
            // A stale read.
            &[(set(1, None), 1, 2, Seen::Set(1)), (READ, 3, 4, Seen::Found(0, 0))],
            // A read that goes back in time during a long write.
            &[
                (set(1, None), 1, 9, Seen::Set(1)),
                (READ, 2, 3, Seen::Found(1, 1)),
                (READ, 4, 5, Seen::Found(0, 0)),
            ],
            // A lost update: both replaced the same version.
            &[(set(1, Some(0)), 1, 5, Seen::Set(1)), (set(2, Some(0)), 2, 6, Seen::Set(1))],
            // A write that was applied twice.
            &[(set(1, None), 1, 2, Seen::Set(1)), (READ, 3, 4, Seen::Found(1, 2))],
            // A value that was never written.
            &[(READ, 1, 2, Seen::Found(7, 0))],
            // A znode that is missing although it was never deleted.
            &[(READ, 1, 2, Seen::NoNode)],
            // A refusal without a cause.
            &[(set(1, Some(0)), 1, 2, Seen::BadVersion)],
            // A creation that succeeds although the znode exists.
            &[(Operation::Create { value: 3 }, 1, 2, Seen::Done)],
            // A write with an unknown outcome that took effect before it was submitted.
            &[(READ, 1, 2, Seen::Found(1, 1)), (set(1, None), 3, 4, Seen::Unknown)],
        ];
        for history in bad {
            assert!(!verdict(history), "{history:?}");
        }
    }

    #[test]
    fn a_refused_operation_has_no_effect() {
        let mut linear = Linear::new();
        let create = linear.begin(1, Operation::Create { value: 1 });
        linear.refused(create);
        let read = linear.begin(1, READ);
        linear.end(read, Seen::NoNode);
        assert!(linear.check().is_ok());
        let create = linear.begin(2, Operation::Create { value: 1 });
        linear.refused(create);
        let read = linear.begin(2, READ);
        linear.end(read, Seen::Found(1, 0));
        assert!(linear.check().is_err());
    }
}
