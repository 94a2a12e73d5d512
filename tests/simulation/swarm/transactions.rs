//! A workload of transactions over several znodes, with guards, two branches and reads.
//!
//! Each is drawn as a `Transaction` of the checker's model, and then converted into a request on
//! the znodes `/exchange-N`. At the end, `check::Transactions` searches for an order that explains
//! all responses.
//!
//! In the model, a znode is its number `N`, and operations and guards are pairs with that number.

use bytes::Bytes;

use crate::{
    base::{
        op::{Check, CreateMode, Guard, Op, OpError, Outcome, Stat, Txn},
        path::Path,
    },
    client::{Client, Completion, Error, Session, Written},
    sim::{
        Rng,
        check::{Operation, Seen, Test, Told, Transaction},
    },
};

use super::journal::Journal;

/// The transactions in flight.
#[derive(Debug, Default)]
pub(super) struct TxnWorkload {
    /// The pending transactions, each with its id in the checker's history.
    out: Vec<(usize, Completion<Written>)>,
}

impl TxnWorkload {
    /// Submits a transaction, with or without a session.
    pub(super) fn submit(
        &mut self,
        client: &Client,
        session: Option<&Session>,
        journal: &mut Journal,
        rng: &mut Rng,
    ) {
        if self.out.len() >= IN_FLIGHT_MAX {
            return;
        }
        let transaction = draw(journal, rng);
        let txn = submitted(&transaction);
        let entry = journal.transactions.begin(transaction);
        let write = match session {
            Some(session) => session.txn(txn),
            None => client.txn(txn),
        };
        self.out.push((entry, write));
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.out.is_empty()
    }

    /// Collects responses, and returns the transactions that took effect.
    pub(super) fn poll(&mut self, journal: &mut Journal) -> Vec<Written> {
        let mut made = Vec::new();
        self.out.retain_mut(|(entry, write)| {
            let Some(answer) = write.try_take() else {
                return true;
            };
            journal.answered += 1;
            // A transaction ends with a result, or with `None` if its outcome is unknown. One that
            // was not accepted has had no effect, and leaves the history.
            match &answer {
                Ok(written) => journal.transactions.end(*entry, done(&written.outcome)),
                Err(error) if error.outcome_unknown() => journal.transactions.end(*entry, None),
                Err(error) => match refused(error) {
                    Some(told) => journal.transactions.end(*entry, Some(told)),
                    None => journal.transactions.refused(*entry),
                },
            }
            made.extend(answer);
            false
        });
        made
    }
}

/// Generates a transaction, usually over two znodes. Versions are guessed below 4, and are often
/// right because deletions keep them low.
fn draw(journal: &mut Journal, rng: &mut Rng) -> Transaction {
    let one = rng.below(NODES) as usize;
    let other = rng.below(NODES) as usize;
    let version = |rng: &mut Rng| rng.below(4);
    let mut value = || {
        journal.next_value += 1;
        journal.next_value
    };
    let set = |value| Operation::Set { value, expected: None };
    match rng.below(10) {
        // Create a znode, or set it if it exists.
        0..3 => Transaction {
            then: vec![(one, Operation::Create { value: value() })],
            otherwise: Some(vec![(one, set(value())), (other, Operation::Read)]),
            guards: vec![(one, Test::Exists(false))],
        },
        // Set two znodes if the version is right, and otherwise read them.
        3..6 => Transaction {
            guards: vec![(one, Test::Version(version(rng)))],
            then: vec![(one, set(value())), (other, set(value()))],
            otherwise: Some(vec![(one, Operation::Read), (other, Operation::Read)]),
        },
        // Delete a znode under two guards, without a second branch. This also resets its version.
        6 => Transaction {
            guards: vec![(one, Test::Exists(true)), (other, Test::Version(version(rng)))],
            then: vec![(one, Operation::Delete { expected: None }), (other, Operation::Read)],
            otherwise: None,
        },
        // The creation often fails, which must undo the write before it.
        7 => Transaction {
            then: vec![
                (one, set(value())),
                (other, Operation::Create { value: value() }),
                (one, Operation::Read),
            ],
            ..Transaction::default()
        },
        _ => Transaction {
            then: vec![(one, Operation::Read), (other, Operation::Read)],
            ..Transaction::default()
        },
    }
}

/// Converts a transaction of the model into a request.
fn submitted(of: &Transaction) -> Txn {
    let path = |node: &usize| -> Path { format!("/exchange-{node}").parse().expect("valid") };
    let op = |(node, operation): &(usize, Operation)| match *operation {
        Operation::Read => Op::Get { path: path(node) },
        Operation::Set { value, expected } => {
            Op::Set { path: path(node), data: data(value), version: expected }
        }
        Operation::Create { value } => Op::Create {
            path: path(node).into(),
            data: data(value),
            mode: CreateMode::Persistent,
            acl: None,
        },
        Operation::Delete { expected } => Op::Delete { path: path(node), version: expected },
    };
    let mut txn = Txn::all(of.then.iter().map(op));
    if let Some(otherwise) = &of.otherwise {
        txn = txn.or_else(otherwise.iter().map(op));
    }
    of.guards.iter().fold(txn, |txn, (node, test)| {
        let check = match *test {
            Test::Exists(exists) => Check::Exists(exists),
            Test::Version(version) => Check::Version(version),
        };
        txn.guard(Guard { path: path(node), check })
    })
}

fn data(value: u64) -> Bytes {
    value.to_string().into()
}

/// Converts an outcome into a result of the model.
fn done(outcome: &Outcome) -> Option<Told> {
    // Data that is not a number becomes a value that was never written, so the check fails.
    let number = |data: &[u8]| String::from_utf8_lossy(data).parse().unwrap_or(u64::MAX);
    let seen = |outcome: &Outcome| match outcome {
        Outcome::Set { stat: Stat { version, .. } } => Seen::Set(*version),
        Outcome::Node { data, stat } => Seen::Found(number(data), stat.version),
        _ => Seen::Done,
    };
    match outcome {
        Outcome::Txn { held, results } => {
            Some(Told::Done { held: *held, seen: results.iter().map(seen).collect() })
        }
        _ => None,
    }
}

/// Converts an error into a result of the model, or `None` if the request was not accepted.
fn refused(error: &Error) -> Option<Told> {
    let seen = |error: &OpError| match error {
        OpError::NoNode { .. } => Some(Seen::NoNode),
        OpError::NodeExists { .. } => Some(Seen::NodeExists),
        OpError::BadVersion { .. } => Some(Seen::BadVersion),
        _ => None,
    };
    match error.op()? {
        OpError::GuardFailed { .. } => Some(Told::GuardFailed),
        OpError::InTxn { index, cause } => Some(Told::Refused(*index as usize, seen(cause)?)),
        // An error without an index is that of the first operation.
        other => Some(Told::Refused(0, seen(other)?)),
    }
}

/// The number of znodes. It is small, so that transactions conflict.
const NODES: u64 = 4;
/// The limit for each process. Overlapping transactions multiply the orders that the checker must
/// try.
const IN_FLIGHT_MAX: usize = 2;
