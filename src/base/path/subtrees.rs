//! Finds the watched subtrees that contain a path, in time proportional to the path's length.
//!
//! A lookup of each ancestor would hash the path's first bytes once for each of its levels.

use std::{collections::HashSet, hash::BuildHasher as _};

use foldhash::fast::FixedState;

use super::Path;

/// A superset of the roots of some subtrees. Removed roots stay in it until it is next rebuilt.
#[derive(Debug, Default)]
pub(crate) struct SubtreeRoots {
    /// The hash of each root, which continues that of its parent.
    hashes: HashSet<u64, FixedState>,
    /// The length of the longest root.
    bytes_max: usize,
}

impl SubtreeRoots {
    /// Adds `root`. `others` are the roots that are still in use.
    pub(crate) fn add<'a>(&mut self, root: &Path, others: impl ExactSizeIterator<Item = &'a Path>) {
        if self.hashes.len() > 2 * others.len() {
            *self = Self::default();
            for other in others {
                self.insert(other);
            }
        }
        self.insert(root);
    }

    /// Returns the paths at and above `path` that may be roots, topmost first.
    pub(crate) fn above<'a>(&self, path: &'a Path) -> impl Iterator<Item = &'a str> {
        downward(path)
            .take_while(|(ancestor, _)| ancestor.len() <= self.bytes_max)
            .filter(|(_, hash)| self.hashes.contains(hash))
            .map(|(ancestor, _)| ancestor)
    }

    fn insert(&mut self, root: &Path) {
        self.hashes.extend(downward(root).last().map(|(_, hash)| hash));
        self.bytes_max = self.bytes_max.max(root.as_str().len());
    }
}

/// Iterates from the root to `path`, with the hash of each path on the way.
fn downward(path: &Path) -> impl Iterator<Item = (&str, u64)> {
    let text = path.as_str();
    let names = text[1..].split_terminator('/');
    let below_root = names.scan((0, 0), move |(end, hash), name| {
        *end += 1 + name.len();
        *hash = FixedState::default().hash_one((*hash, name));
        Some((&text[..*end], *hash))
    });
    std::iter::once(("/", 0)).chain(below_root)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Path {
        Path::new(text).expect("it is valid")
    }

    #[test]
    fn only_the_roots_above_a_path_are_found() {
        let all = ["/", "/a", "/a/b/c", "/ab", "/b", "/a/b/c/d/e"].map(path);
        let mut roots = SubtreeRoots::default();
        for (count, root) in all.iter().enumerate() {
            roots.add(root, all[..count].iter());
        }
        assert!(roots.above(&path("/a/b/c/d")).eq(["/", "/a", "/a/b/c"]));
        assert!(roots.above(&path("/b")).eq(["/", "/b"]));
        assert!(roots.above(&Path::root()).eq(["/"]));
    }

    #[test]
    fn roots_that_come_and_go_do_not_accumulate() {
        let kept = [path("/kept")];
        let mut roots = SubtreeRoots::default();
        roots.add(&kept[0], [].iter());
        for number in 0..100 {
            roots.add(&path(&format!("/brief-{number}")), kept.iter());
            assert!(roots.hashes.len() <= 3);
            assert!(roots.above(&kept[0]).eq(["/kept"]));
        }
    }
}
