//! The fuzz target for the record, which is kept outside the cluster and so may be any text.

use std::time::Duration;

use super::{Record, State};
use crate::base::id::Lineage;

/// Parses `input` as a record.
///
/// # Panics
///
/// Panics if a record changes when it is written and read again, or an error is not plain text.
pub(crate) fn run(input: &[u8]) {
    match Record::parse(&String::from_utf8_lossy(input), CLUSTER) {
        Ok(record) => assert_eq!(Record::parse(&record.to_text(CLUSTER), CLUSTER), Ok(record)),
        Err(error) => assert!(!error.to_string().contains(char::is_control), "{error}"),
    }
}

/// Returns records as instances write them.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // The current cluster comes first, and then its predecessor.
    let lineages = vec![Lineage::from_bytes([2; 16]), Lineage::from_bytes([1; 16])];
    // `applicants` has the random nonces of the processes that ask to join.
    let running = Record {
        members: vec!["10.0.0.1:7001".to_owned(), "[::1]:7001".to_owned()],
        applicants: vec![7, u64::MAX],
        // Each founding adds 2^40 to the zxid, so this is the record of a second cluster.
        ..Record::new(State::Running, lineages, 1 << 41)
    };
    // A new cluster may replace a blank record, or one that is marked as `Rescuing`, after this
    // time without a renewal.
    let wait = Some(Duration::from_secs(30));
    // `allows_empty` lets the rescue start the next cluster with an empty tree.
    let records = [
        Record { wait, ..Record::new(State::Blank, Vec::new(), 0) },
        Record { wait, state: State::Rescuing { allows_empty: true }, ..running.clone() },
        running,
    ];
    records.iter().map(|record| record.to_text(CLUSTER).into_bytes()).collect()
}

const CLUSTER: &str = "orders";
