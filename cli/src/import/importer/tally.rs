//! Counters for the summary of an import.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{
    policy::{Loss, Policy},
    progress::say,
};
use crate::console;

/// The outcome for one znode. The copying pass and the verifying pass each count their own.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    /// It was missing in the target, and was created.
    Made,
    /// It was in the target, and was updated.
    Changed,
    /// It was in the target, and needed no write.
    Same,
    /// It is ephemeral, and so is not copied.
    Ephemeral,
    /// It was deleted from the source after its parent was listed.
    Gone,
    /// It is the top of a subtree in `--skip`.
    Skipped,
    /// It cannot be copied, and the user accepts that.
    Abandoned,
    /// It is a descendant of an abandoned znode.
    BelowAbandoned,
    /// It is a container or TTL znode whose copy the target has already deleted.
    Expired,
    /// Its copy was verified. The next three outcomes are counted in addition to this one.
    Equal,
    /// Its copy has another version or ACL version, and the user accepts that.
    OtherVersion,
    /// Its copy has a lower sequence number, and the user accepts that.
    LowerSequence,
    /// One side does not report whether it is a container or TTL znode.
    HiddenKind,
    /// Its copy is missing or differs.
    Differing,
    /// It exists only in the target.
    OnlyInTarget,
    /// It was not copied because of an error that the user has not accepted.
    Failed,
}

/// The number of znodes with each outcome.
#[derive(Default)]
pub(crate) struct Tally([AtomicU64; TEXTS.len()]);

impl Tally {
    pub(crate) fn count(&self, outcome: Outcome) {
        self.add(outcome, 1);
    }

    /// Counts the created znodes as verified, for an import into a new store. Such a store is built
    /// directly from the source's tree, so that import has no verifying pass.
    pub(crate) fn count_made_as_equal(&self) {
        self.add(Outcome::Equal, self.get(Outcome::Made));
    }

    /// Counts an outcome, and prints it with the znode's path.
    pub(crate) fn report(&self, outcome: Outcome, path: &str, what: &str) {
        console::log(format_args!("{path}: {what}"));
        self.count(outcome);
    }

    /// Reports a znode that cannot be copied, and is left out with its descendants. This fails the
    /// import, unless the user accepts the loss. `descendants` returns the number of descendants.
    pub(crate) fn abandon(
        &self,
        policy: &Policy,
        path: &str,
        cause: &str,
        descendants: impl FnOnce() -> usize,
    ) {
        let problem = format!("{path}: {cause}");
        match policy.accept(Loss::Znodes, &problem, "to leave it out, name it with --skip") {
            Ok(()) => {
                self.count(Outcome::Abandoned);
                self.add(Outcome::BelowAbandoned, descendants() as u64);
            }
            Err(error) => {
                console::log(error);
                self.count(Outcome::Failed);
            }
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        [Outcome::Differing, Outcome::OnlyInTarget, Outcome::Failed]
            .into_iter()
            .any(|one| self.has(one))
    }

    /// Prints the summary. Fails if the trees differ in a way that the user has not accepted.
    pub(crate) fn conclude(&self, policy: &Policy) -> Result<(), &'static str> {
        policy.warn_of_unused_rules();
        // The rows in this range are printed only if they are not zero. All others always appear,
        // because scripts may rely on them.
        let optional = Outcome::Skipped as usize..=Outcome::Expired as usize;
        for (row, (text, count)) in TEXTS.iter().zip(&self.0).enumerate() {
            let count = count.load(Ordering::Relaxed);
            if count > 0 || !optional.contains(&row) {
                say(format_args!("{text:<44} {count:>10}"));
            }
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
        self.get(outcome) > 0
    }

    fn get(&self, outcome: Outcome) -> u64 {
        self.0[outcome as usize].load(Ordering::Relaxed)
    }

    fn add(&self, outcome: Outcome, count: u64) {
        self.0[outcome as usize].fetch_add(count, Ordering::Relaxed);
    }
}

/// The labels, in the order of [`Outcome`].
const TEXTS: [&str; 16] = [
    "copied: made",
    "copied: changed",
    "already equal",
    "skipped: ephemeral",
    "skipped: deleted while it was copied",
    "skipped: subtrees in --skip",
    "skipped: subtrees that cannot be copied",
    "skipped: their known descendants",
    "expired in the target",
    "verified: equal",
    "verified: of these, with a different version",
    "verified: of these, lower sequence number",
    "verified: of these, kind not reported",
    "differing: see above",
    "only in the target: see above",
    "failed: see above",
];
