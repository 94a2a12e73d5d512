//! The znodes that `tests/stores/ranges/mod.rs` left behind with the operations of release 0.4.
//!
//! The writer has deleted ranges of children, and put values under leases, in four rounds of the
//! same writes. The module `releases` opens the writer's stores, and calls this check.

use quorate::tree::{List, View};

use super::releases::path;

/// Checks each round of the writer. The last one is in no snapshot, so this build has applied its
/// operations from the log.
pub(crate) fn check(view: &View) {
    for round in 1..=4 {
        let root = format!("/ranges/{round}");
        let page = view.list(&List::of(path(&root)).recursive()).expect("a readable znode");
        let names: Vec<&str> = page.children.iter().map(|child| child.name.as_str()).collect();
        // The writer's range deletions have removed `b`, `c`, `e1` and `f`.
        let kept = ["a", "d", "d/child", "e2", "moved", "parent", "parent/created", "released"];
        assert_eq!(names, kept, "{root}");

        let owner = |name: &str| {
            let (data, stat) = view.read(&path(&format!("{root}/{name}"))).expect("a leased put");
            assert_eq!(data, "leased", "{root}/{name}");
            stat.owner
        };
        // `released` was put under a lease and then under none. `parent/created` has the session's
        // own lease, and `moved` another one of that session.
        assert_eq!(owner("released"), None, "{root}");
        let session = owner("parent/created").expect("the lease of the session");
        let additional = owner("moved").expect("an additional lease");
        assert_ne!(session, additional, "{root}");
    }
}
