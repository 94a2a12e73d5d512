//! The writes of `tests/stores/lasting`, which the rules of 0.10 apply differently.

use quorate::tree::{Lifetime, View};

use super::releases::path;

/// Checks the first round, which is in the snapshot, and the last, which is only in the log.
pub(super) fn check(view: &View) {
    for round in [1, 4] {
        let read = |name| view.read(&path(&format!("/lasting/{round}/{name}"))).expect("a znode");
        for name in ["was-ttl", "written"] {
            let (data, stat) = read(name);
            assert_eq!((data, stat.lifetime), ("stays".into(), Lifetime::Unlimited), "{name}");
        }
        assert_eq!(read("ephemeral").0, "first");
        assert_eq!(read("closed").1.children, 0);
    }
}
