//! Counters for the summary of an import.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{
    policy::{Loss, Policy},
    progress::say,
};
use crate::console;

/// The outcome for one znode.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Made,
    Changed,
    Same,
    Ephemeral,
    Gone,
    Skipped,
    Abandoned,
    Expired,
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
        console::log(format_args!("{path}: {what}"));
        self.count(found);
    }

    /// Reports a znode that cannot be copied. This fails the import, unless the user accepts it.
    pub(crate) fn abandon(&self, policy: &Policy, path: &str, cause: &str) {
        let problem = format!("{path}: {cause}");
        match policy.accept(Loss::Znodes, &problem, "to leave it out, name it with --skip") {
            Ok(()) => self.count(Outcome::Abandoned),
            Err(error) => {
                console::log(error);
                self.count(Outcome::Failed);
            }
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        [Outcome::Differing, Outcome::Unknown, Outcome::Failed].into_iter().any(|one| self.has(one))
    }

    /// Prints the summary. Fails if the trees differ in a way that the user has not accepted.
    pub(crate) fn conclude(&self, policy: &Policy) -> Result<(), &'static str> {
        // A new store has no second pass.
        let applies = |text: &str| self.has(Outcome::Equal) || !text.starts_with("verified");
        for (text, count) in TEXTS.iter().zip(&self.0).filter(|(text, _)| applies(text)) {
            say(format_args!("{text:<44} {:>10}", count.load(Ordering::Relaxed)));
        }
        if self.has_failures() {
            say(format_args!("the trees differ"));
            return Err("the import is incomplete: see the znodes above");
        }
        if policy.has_accepted_loss() || self.has(Outcome::Skipped) {
            say(format_args!("the trees differ only by the accepted losses"));
        } else {
            say(format_args!("the trees are equal"));
        }
        Ok(())
    }

    fn has(&self, outcome: Outcome) -> bool {
        self.0[outcome as usize].load(Ordering::Relaxed) > 0
    }
}

/// The labels, in the order of [`Outcome`].
const TEXTS: [&str; 15] = [
    "copied: made",
    "copied: changed",
    "already equal",
    "skipped: ephemeral",
    "skipped: deleted while it was copied",
    "skipped: subtrees in --skip",
    "skipped: subtrees that cannot be copied",
    "expired in the target",
    "verified: equal",
    "verified: of these, with a different version",
    "verified: of these, lower sequence number",
    "verified: of these, kind not reported",
    "differing: see above",
    "only in the target: see above",
    "failed: see above",
];
