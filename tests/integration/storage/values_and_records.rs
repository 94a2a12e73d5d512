//! The values with a TTL, the short session and the reports that `tests/stores/write_0_5.rs` left
//! behind.
//!
//! A *report* is a znode for operators: that of a session, a drain marker, or the recent runs of a
//! schedule. The writer has made the same writes in four rounds. The tests in `releases.rs` call
//! these checks.

use std::time::Duration;

use quorate::{
    internal::operating::{Run, RunOutcome, SessionRecord, drain_marker},
    options::Release,
    tree::{Lifetime, List, View},
};

use super::releases::path;

/// Checks the state right after the stores were opened. The last round of the writer is only in the
/// log, and was applied by this build.
pub(crate) fn check_recovered(view: &View, release: Release) {
    for round in 1..=4 {
        check_values(view, &format!("/values/{round}"));
        let marker = drain_marker(&format!("old-{round}")).expect("a valid name");
        assert!(view.read(&marker).is_ok(), "{marker} is missing");
    }

    // The holder of the lock has the writer's short session, whose TTL is 500 ms.
    let claims = view.list(&List::of(path("/recipes/lock"))).expect("the lock").children;
    let claim = path(&format!("/recipes/lock/{}", claims[0].name));
    let owner = view.read(&claim).expect("a claim").1.owner.expect("an ephemeral znode");
    let lease = view.lease(owner).expect("the holder's session");
    assert_eq!(lease.ttl, Duration::from_millis(500));

    let (record, stat) = view.read(&SessionRecord::path(lease.session)).expect("its record");
    assert_eq!(stat.owner, Some(owner));
    assert_eq!(
        SessionRecord::parse(&record).expect("a valid record").version,
        format!("{release}.0")
    );

    let (runs, _) = view.read(&path("/recipes/schedule/quorate-runs")).expect("the recent runs");
    let runs = Run::parse_all(&runs);
    assert!(!runs.is_empty() && runs.iter().all(|run| run.outcome == RunOutcome::Ok), "{runs:?}");
}

/// Checks the values of one round. A name such as `was-ephemeral` says what the znode was before
/// the writer put it with a TTL of a day.
fn check_values(view: &View, root: &str) {
    let stat = |name: &str| view.stat(&path(&format!("{root}/{name}"))).expect("a readable znode");
    let day = Lifetime::Ttl(Duration::from_secs(86_400));
    for name in ["new", "was-persistent", "was-ephemeral", "was-container"] {
        let stat = stat(name).expect("a value with a TTL");
        assert_eq!((stat.lifetime, stat.owner), (day, None), "{root}/{name}");
    }
    // `moved` was put once more, under a lease, which has raised its version to 1. `expires-later`
    // was put with a TTL of 15 s, and `expired` with one of 100 ms.
    assert_eq!(stat("moved").expect("a leased value").version, 1, "{root}");
    assert!(stat("expires-later").is_some(), "{root}");
    assert_eq!(stat("expired"), None, "{root}");
}

/// Checks that the short TTLs have ended, and the others have not, once [`EXPIRY`] has passed.
pub(crate) fn check_expired(view: &View) {
    for round in 1..=4 {
        let exists = |name: &str| view.read(&path(&format!("/values/{round}/{name}"))).is_ok();
        assert!(exists("new") && !exists("expires-later"), "round {round}");
    }
    let records = view.list(&List::of(path("/quorate/sessions"))).map(|page| page.children);
    assert!(records.unwrap_or_default().is_empty(), "the short session has not expired");
}

/// The TTL of `expires-later`, which is 15 s, and a margin.
pub(crate) const EXPIRY: Duration = Duration::from_secs(16);
