//! The port reservation of `testkit`.
#![expect(clippy::disallowed_types, reason = "the test binds real sockets")]

use std::{collections::BTreeSet, net::TcpListener};

#[test]
fn reserved_ports_are_distinct_and_can_be_bound() {
    // `testkit` reserves ports in blocks of 32, so this takes several blocks.
    let addresses = testkit::ports::addresses::<70>();
    assert_eq!(addresses.iter().collect::<BTreeSet<_>>().len(), addresses.len());
    for address in addresses {
        TcpListener::bind(address).unwrap();
    }
}
