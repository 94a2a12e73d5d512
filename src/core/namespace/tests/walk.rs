//! Tests that a traversal visits every znode once, however the child names are split into runs.
//!
//! A run has at most 960 bytes, which is room for 192 of the four-digit names below.

use std::collections::BTreeSet;

use super::*;
use crate::core::namespace::walk::Walk;

#[test]
fn a_walk_meets_every_node_below_once_parents_first_in_byte_order() {
    let mut paths = BTreeSet::from(["/a".to_owned(), "/a/b".into(), "/a/b/c".into(), "/a-".into()]);
    // Child counts at, just below and above the capacity of one run of names.
    for wide in [1, 191, 192, 193, 600] {
        paths.insert(format!("/w{wide}"));
        paths.extend((0..wide).map(|n| format!("/w{wide}/{n:04}")));
    }
    // A wide znode inside another, after which the walk has to resume in the middle of the names.
    paths.extend((0..300).map(|n| format!("/w600/0255/{n}")));
    let mut fixture = Fixture::new();
    for path in &paths {
        fixture.plain(create(path, "", CreateMode::Persistent)).result.unwrap();
    }
    let tree = &fixture.ns.state.tree;
    for top in ["/", "/a", "/w192", "/w193", "/w600", "/w600/0255", "/a/b/c"] {
        let mut walk = Walk::below(tree.get(top).unwrap());
        let met: Vec<&str> = std::iter::from_fn(|| walk.next(tree)).map(|it| it.path()).collect();
        let start = format!("{}/", top.trim_end_matches('/'));
        let mut below: Vec<_> = paths.iter().filter(|it| it.starts_with(&start)).collect();
        // In byte order "/a-" precedes "/a/b", but a traversal visits the descendants of "/a"
        // first.
        below.sort_by(|one, two| one.split('/').cmp(two.split('/')));
        assert!(met.iter().copied().eq(below), "below {top}: {met:?}");
    }
}
