//! Counters for the summary of an import.

use std::sync::atomic::{AtomicU64, Ordering};

use super::progress::say;

/// The outcome for one znode.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Made,
    Changed,
    Same,
    Ephemeral,
    Gone,
    Equal,
    OtherVersion,
    LowerSequence,
    HiddenKind,
    Differing,
    Unknown,
    Failed,
}

/// The number of znodes with each outcome.
#[derive(Default)]
pub(crate) struct Tally([AtomicU64; TEXTS.len()]);

impl Tally {
    pub(crate) fn count(&self, found: Outcome) {
        self.0[found as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an outcome, and prints it with the znode's path.
    pub(crate) fn report(&self, found: Outcome, path: &str, what: &str) {
        eprintln!("{path}: {what}");
        self.count(found);
    }

    /// Prints the summary. Returns `false` if the trees differ.
    pub(crate) fn print(&self) -> bool {
        for (text, count) in TEXTS.iter().zip(&self.0) {
            say(format_args!("{text:<44} {:>10}", count.load(Ordering::Relaxed)));
        }
        let none = |found: Outcome| self.0[found as usize].load(Ordering::Relaxed) == 0;
        [Outcome::Differing, Outcome::Unknown, Outcome::Failed].into_iter().all(none)
    }
}

/// The labels, in the order of [`Outcome`].
const TEXTS: [&str; 12] = [
    "copied: made",
    "copied: changed",
    "already equal",
    "skipped: ephemeral",
    "skipped: deleted while it was copied",
    "verified: equal",
    "verified: of these, with a different version",
    "verified: of these, lower sequence number",
    "verified: of these, kind not reported",
    "differing: see above",
    "only in the target: see above",
    "failed: see above",
];
