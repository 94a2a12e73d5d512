//! Linearizability of transactions over several znodes, with guards, two branches and reads.
//!
//! Checking each znode separately is not enough: if a transaction changes two znodes, no client may
//! see the new value of one and then the old value of the other.

use super::{
    linear::{Operation, Seen, State},
    order::{Order, Span, order},
};

/// A transaction. If all guards hold, `then` runs in order, and otherwise `otherwise` does. If any
/// operation fails, the transaction has no effect. Znodes are numbered from 0.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Transaction {
    /// The conditions, each with the znode that it applies to.
    pub guards: Vec<(usize, Test)>,
    /// The operations to run if all guards hold.
    pub then: Vec<(usize, Operation)>,
    /// The operations to run if a guard fails. With `None`, the transaction fails instead.
    pub otherwise: Option<Vec<(usize, Operation)>>,
}

/// The condition of a guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Test {
    /// The znode exists (`true`), or does not (`false`).
    Exists(bool),
    /// The znode exists and has this version.
    Version(u64),
}

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Told {
    /// The transaction took effect.
    Done {
        /// Whether the first branch was taken.
        held: bool,
        /// The results of the branch's operations, in order.
        seen: Vec<Seen>,
    },
    /// A guard did not hold, and there is no second branch.
    GuardFailed,
    /// The operation at this index of the branch failed, so the whole transaction failed.
    Refused(usize, Seen),
}

/// A linearizability checker for transactions.
///
/// ```
/// use quorate::internal::simulation::check::{Operation, Seen, Told, Transaction, Transactions};
/// let mut history = Transactions::new();
/// let create = |value| Operation::Create { value };
/// let both = Transaction { then: vec![(0, create(7)), (1, create(7))], ..Default::default() };
/// let both = history.begin(both);
/// let look = |node| Transaction { then: vec![(node, Operation::Read)], ..Default::default() };
/// let done = |seen| Some(Told::Done { held: true, seen });
/// let one = history.begin(look(0));
/// history.end(one, done(vec![Seen::Found(7, 0)]));
/// history.end(both, done(vec![Seen::Done, Seen::Done]));
/// assert!(history.check().is_ok());
/// let other = history.begin(look(1));
/// history.end(other, Some(Told::Refused(0, Seen::NoNode)));
/// assert!(history.check().is_err()); // one znode exists, but the other does not
/// ```
#[derive(Debug, Default)]
pub struct Transactions {
    entries: Vec<Entry>,
    /// Counts the requests and responses. Only their order matters, so this serves as the time.
    clock: u64,
}

#[derive(Debug)]
struct Entry {
    transaction: Transaction,
    began: u64,
    /// The time and the result of the response, or `None` if it is pending or unknown.
    ended: Option<(u64, Told)>,
    /// Whether `refused` was called for the transaction, which leaves it out of the check.
    void: bool,
}

impl Transactions {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the start of a transaction. Returns its id for [`end`](Self::end).
    pub fn begin(&mut self, transaction: Transaction) -> usize {
        self.clock += 1;
        let began = self.clock;
        self.entries.push(Entry { transaction, began, ended: None, void: false });
        self.entries.len() - 1
    }

    /// Records the result of a transaction, or `None` if its outcome is unknown.
    pub fn end(&mut self, transaction: usize, told: Option<Told>) {
        self.clock += 1;
        if let Some(entry) = self.entries.get_mut(transaction) {
            entry.ended = told.map(|told| (self.clock, told));
        }
    }

    /// Records that a transaction had no effect, for a reason that `Told` does not describe, such
    /// as an overload. Unlike `Told::Refused`, this says nothing about the znodes.
    pub fn refused(&mut self, transaction: usize) {
        if let Some(entry) = self.entries.get_mut(transaction) {
            entry.void = true;
        }
    }

    /// Returns the number of transactions that have a response.
    pub fn answered(&self) -> usize {
        self.entries.iter().filter(|entry| entry.ended.is_some()).count()
    }

    /// Checks that the history is linearizable. Returns `false` if it was left undecided because
    /// there were too many orders to try.
    ///
    /// # Errors
    ///
    /// Fails if the history is not linearizable, and describes where the best order fails.
    pub fn check(&self) -> Result<bool, String> {
        let entries: Vec<&Entry> = self.entries.iter().filter(|entry| !entry.void).collect();
        let span = |entry: &&Entry| Span {
            began: entry.began,
            ended: entry.ended.as_ref().map(|(at, _)| *at),
        };
        let spans: Vec<Span> = entries.iter().map(span).collect();
        let nodes = entries.iter().map(|entry| entry.transaction.nodes()).max().unwrap_or(0);
        let after = |at: usize, state: &Vec<State>| {
            let (next, told) = entries[at].transaction.apply(state);
            match &entries[at].ended {
                Some((_, seen)) => (*seen == told).then_some(next),
                // A transaction without a response matters only if it changes the state.
                None => (next != *state).then_some(next),
            }
        };
        match order(&spans, vec![State::default(); nodes], after) {
            Order::Found => Ok(true),
            Order::Undecided => Ok(false),
            Order::None { best, near } => {
                let near: Vec<String> =
                    near.iter().map(|at| format!("{:?}", entries[*at])).collect();
                Err(format!(
                    "transactions are not linearizable after {best} responses, near: {}",
                    near.join("; ")
                ))
            }
        }
    }
}

impl Transaction {
    /// Returns the highest znode number plus one.
    fn nodes(&self) -> usize {
        let branches = self.then.iter().chain(self.otherwise.iter().flatten());
        let all = self.guards.iter().map(|(node, _)| *node).chain(branches.map(|(node, _)| *node));
        all.max().map_or(0, |highest| highest + 1)
    }

    /// Runs the transaction on the model, which has one state for each znode. Returns the new
    /// states and the result.
    fn apply(&self, state: &[State]) -> (Vec<State>, Told) {
        let held = self.guards.iter().all(|(node, test)| match (*test, state[*node].0) {
            (Test::Exists(exists), node) => node.is_some() == exists,
            (Test::Version(version), node) => node.is_some_and(|node| node.1 == version),
        });
        let branch = match (&self.otherwise, held) {
            (_, true) => &self.then,
            (Some(otherwise), false) => otherwise,
            (None, false) => return (state.to_vec(), Told::GuardFailed),
        };
        let mut next = state.to_vec();
        let mut seen = Vec::new();
        for (at, (node, operation)) in branch.iter().enumerate() {
            let (after, answer) = next[*node].apply(*operation);
            if matches!(answer, Seen::NoNode | Seen::NodeExists | Seen::BadVersion) {
                return (state.to_vec(), Told::Refused(at, answer));
            }
            next[*node] = after;
            seen.push(answer);
        }
        (next, Told::Done { held, seen })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A transaction with its start, end and result.
    #[derive(Clone, Debug)]
    struct Moment(Transaction, u64, u64, Option<Told>);

    const READ: Operation = Operation::Read;
    /// The results of a transaction that sets both znodes for the first time, which gives each the
    /// version 1.
    const BOTH: [Seen; 2] = [Seen::Set(1), Seen::Set(1)];

    /// Returns a transaction without guards. Each operation comes with the number of its znode.
    fn all(then: &[(usize, Operation)]) -> Transaction {
        Transaction { then: then.to_vec(), ..Transaction::default() }
    }

    fn set(node: usize, value: u64) -> (usize, Operation) {
        (node, Operation::Set { value, expected: None })
    }

    fn done(seen: &[Seen]) -> Option<Told> {
        Some(Told::Done { held: true, seen: seen.to_vec() })
    }

    /// Returns the result of a read. In these histories, a znode's version equals its value.
    fn found(value: u64) -> Seen {
        Seen::Found(value, value)
    }

    /// Checks a history on znodes 0 and 1, which were created with the value 0.
    fn verdict(history: &[Moment]) -> bool {
        let mut transactions = Transactions::new();
        let create = Operation::Create { value: 0 };
        let made = transactions.begin(all(&[(0, create), (1, create)]));
        transactions.end(made, done(&[Seen::Done, Seen::Done]));
        // Replay the starts (`true`) and the ends (`false`) in the order of their times.
        let mut moments: Vec<(u64, usize, bool)> = Vec::new();
        for (at, Moment(_, began, ended, _)) in history.iter().enumerate() {
            moments.extend([(*began, at, true), (*ended, at, false)]);
        }
        moments.sort_unstable();
        let mut names = vec![0; history.len()];
        for (_, at, begins) in moments {
            match begins {
                true => names[at] = transactions.begin(history[at].0.clone()),
                false => transactions.end(names[at], history[at].3.clone()),
            }
        }
        transactions.check().is_ok()
    }

    /// Sets both znodes to 1, at some time from 1 to 9.
    fn write() -> Moment {
        Moment(all(&[set(0, 1), set(1, 1)]), 1, 9, done(&BOTH))
    }

    /// Reads both znodes in one transaction that starts at `from`, and finds the values `seen`.
    fn look(from: u64, seen: [u64; 2]) -> Moment {
        Moment(all(&[(0, READ), (1, READ)]), from, from + 1, done(&seen.map(found)))
    }

    /// Reads one znode in a transaction that starts at `from`, and finds `value`.
    fn read(node: usize, value: u64, from: u64) -> Moment {
        Moment(all(&[(node, READ)]), from, from + 1, done(&[found(value)]))
    }

    /// Sets both znodes, unless the first one has been set.
    fn guarded(value: u64) -> Transaction {
        Transaction {
            guards: vec![(0, Test::Version(0))],
            then: vec![set(0, value), set(1, value)],
            otherwise: Some(vec![(1, READ)]),
        }
    }

    /// Deletes the first znode and sets the second.
    fn swap() -> Moment {
        let swap = all(&[(0, Operation::Delete { expected: Some(0) }), set(1, 1)]);
        Moment(swap, 1, 2, done(&[Seen::Done, Seen::Set(1)]))
    }

    /// Checks pairs of a linearizable history and a similar one that is not.
    fn judge(pairs: &[(&[Moment], &[Moment])]) {
        for (good, bad) in pairs {
            assert!(verdict(good), "{good:?}");
            assert!(!verdict(bad), "{bad:?}");
        }
    }

    #[test]
    fn a_partially_visible_transaction_is_detected() {
        let unknown = || Moment(all(&[set(0, 1), set(1, 1)]), 1, 2, None);
        judge(&[
            // A read that sees half of a transaction.
            (&[write(), look(2, [1, 1])], &[write(), look(2, [1, 0])]),
            // One read sees the transaction, and a later read of the other znode does not. Each
            // znode alone is linearizable.
            (&[write(), read(1, 0, 2), read(0, 1, 4)], &[write(), read(0, 1, 2), read(1, 0, 4)]),
            // An acknowledged transaction is not visible.
            (&[write(), look(10, [1, 1])], &[write(), look(10, [0, 0])]),
            // A transaction with an unknown outcome happens late and whole, or not at all.
            (
                &[unknown(), read(0, 0, 3), look(5, [1, 1])],
                &[unknown(), read(0, 1, 3), look(5, [1, 0])],
            ),
            (
                &[unknown(), read(0, 0, 3), read(1, 0, 5)],
                &[unknown(), read(0, 1, 3), read(1, 0, 5)],
            ),
            // A deletion without the rest of its transaction.
            (&[swap(), read(1, 1, 3)], &[swap(), read(0, 0, 3)]),
        ]);
    }

    #[test]
    fn guards_and_branches_are_looked_at() {
        let not_held = |value| Some(Told::Done { held: false, seen: vec![found(value)] });
        let clash = all(&[set(0, 1), (1, Operation::Create { value: 5 })]);
        let clash = || Moment(clash.clone(), 1, 2, Some(Told::Refused(1, Seen::NodeExists)));
        let once = |value| Transaction {
            guards: vec![(0, Test::Exists(false))],
            ..all(&[(0, Operation::Create { value })])
        };
        let made = || Moment(once(1), 3, 6, done(&[Seen::Done]));
        judge(&[
            // Two transactions pass the same guard: a lost update.
            (
                &[Moment(guarded(1), 1, 9, done(&BOTH)), Moment(guarded(2), 2, 8, not_held(1))],
                &[Moment(guarded(1), 1, 9, done(&BOTH)), Moment(guarded(2), 2, 8, done(&BOTH))],
            ),
            // The wrong branch.
            (&[Moment(guarded(1), 1, 2, done(&BOTH))], &[Moment(guarded(1), 1, 2, not_held(0))]),
            // A refused transaction has an effect.
            (&[clash(), read(0, 0, 3)], &[clash(), read(0, 1, 3)]),
            // A znode that is created twice without a deletion.
            (
                &[swap(), made(), Moment(once(2), 4, 5, Some(Told::GuardFailed))],
                &[swap(), made(), Moment(once(2), 4, 5, done(&[Seen::Done]))],
            ),
        ]);
    }

    #[test]
    fn a_refused_transaction_has_no_effect() {
        let mut transactions = Transactions::new();
        let made = transactions.begin(all(&[(0, Operation::Create { value: 1 })]));
        transactions.refused(made);
        let read = transactions.begin(all(&[(0, READ)]));
        transactions.end(read, done(&[Seen::Found(1, 0)]));
        assert!(transactions.check().is_err());
    }
}
