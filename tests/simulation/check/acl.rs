//! ACLs: no client receives data that it may not read.

use std::collections::{BTreeMap, BTreeSet};

/// A checker for data that is disclosed in violation of an ACL.
///
/// The test assigns one list of readers to each version of a znode. It must replace the ACL and the
/// data in one transaction, conditional on the version, so that it knows the new version.
///
/// ```
/// use quorate::internal::simulation::check::Leaks;
/// let mut leaks = Leaks::new();
/// leaks.allowed("/a", 1, ["ann"]);
/// assert!(leaks.told("ann", "/a", 1).is_ok());
/// assert!(leaks.told("bob", "/a", 1).is_err());
/// assert!(leaks.told("ann", "/a", 2).is_err()); // version 2 has no readers
/// ```
#[derive(Debug, Default)]
pub struct Leaks {
    /// The allowed readers, by the path and the version of a znode.
    readers: BTreeMap<(String, u64), BTreeSet<String>>,
    /// The number of recorded disclosures.
    told: u64,
}

impl Leaks {
    /// Creates a checker that allows no reads.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows the given readers to read this version of a znode, in addition to any allowed
    /// earlier.
    pub fn allowed<'a>(
        &mut self,
        node: &str,
        version: u64,
        readers: impl IntoIterator<Item = &'a str>,
    ) {
        let known = self.readers.entry((node.to_owned(), version)).or_default();
        known.extend(readers.into_iter().map(str::to_owned));
    }

    /// Records that `who` received information about a version of a znode: its data, its stat, a
    /// name that only this version has, or an event.
    ///
    /// # Errors
    ///
    /// Fails if `who` may not read this version.
    pub fn told(&mut self, who: &str, node: &str, version: u64) -> Result<(), String> {
        self.told += 1;
        let readers = self.readers.get(&(node.to_owned(), version));
        if !readers.is_some_and(|readers| readers.contains(who)) {
            return Err(format!(
                "{who} saw {node} at version {version}, which only {readers:?} may read"
            ));
        }
        Ok(())
    }

    /// Returns the number of recorded disclosures.
    pub fn seen(&self) -> u64 {
        self.told
    }
}
