//! The mistakes that an application's loop can make, in virtual time where possible.
//!
//! Each test makes one of the mistakes in the documentation of `Mistake`. It names the row in a doc
//! comment that starts with `Mistake:`, which the test in this file compares with the table.
//! `Nodes` is a correct loop around bare nodes, and `Hosts` one around hosts. Both take the number
//! of members, and identify a member by its index, which is its id minus one.

mod clocks;
mod contract;
mod hosts;
mod nodes;
mod numbers;
mod ticks;
mod transports;
mod waits;

use std::{collections::BTreeSet, time::Duration};

use quorate::{Bytes, ClusterId, Config, NodeId, options::ConfigBuilder};

#[test]
fn the_tests_commit_exactly_the_mistakes_of_the_manual() {
    let table = include_str!("../../../../src/core/node/reporting/mistakes.md");
    let rows = table.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    // The first row is the header of the table.
    let documented: BTreeSet<&str> = rows.skip(1).collect();
    let sources = [
        include_str!("clocks.rs"),
        include_str!("contract.rs"),
        include_str!("numbers.rs"),
        include_str!("ticks.rs"),
        include_str!("transports.rs"),
        include_str!("waits.rs"),
    ];
    let lines = sources.into_iter().flat_map(str::lines);
    let tested: BTreeSet<&str> =
        lines.filter_map(|line| line.strip_prefix("/// Mistake: ")).collect();
    assert_eq!(tested, documented);
}

/// A message on its way, with the sender that the transport will name.
struct Packet {
    from: NodeId,
    to: NodeId,
    bytes: Bytes,
}

/// A transport, which may change or drop each message.
type Route = fn(Packet) -> Option<Packet>;

fn id(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1).unwrap()
}

fn index(id: NodeId) -> usize {
    usize::try_from(id.as_u64() - 1).unwrap()
}

/// Returns the configuration of one of `count` founders.
fn config(index: usize, count: usize) -> ConfigBuilder {
    Config::founding(ClusterId::named(CLUSTER), id(index), (0..count).map(id))
}

const CLUSTER: &str = "mistakes";
const TICK: Duration = Duration::from_millis(50);
