//! The znodes of a scan that may belong to recipes, selected by their names and stats alone.
//!
//! A scan has the size of each znode's data, but not the data, so `assemble.rs` confirms the
//! `candidates` with reads. The semaphores of kazoo have a layout of their own.
//!
//! The scan includes persistent znodes, because a schedule that nobody runs has no ephemeral ones.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{
    Client, Consistency, Error, Path,
    internal::operating::{Contender, Part, RecentFailure, SCOPED_MARKER_PREFIX, is_placeholder},
    tree::{Child, List, OpError, Stat},
};

use super::{Claim, failures::FailureZnode};
use crate::pipeline::send_all;

/// What a scan has found: the possible claims by their parent, and the other znodes that may belong
/// to jobs.
pub(super) struct Index {
    /// The possible claims, by their parent.
    pub(super) claims: BTreeMap<Path, Vec<Claim>>,
    /// The znodes whose data may describe a recipe.
    pub(super) candidates: BTreeSet<Path>,
    /// The checksums of the paths whose jobs have failed. They come from the znodes in which
    /// sessions describe themselves, which omit the paths because those could be secret.
    failed_checksums: BTreeSet<u32>,
    /// The paths of the jobs that have failed.
    pub(super) failed: Vec<Path>,
    /// The znodes that hold the error of a failed job.
    pub(super) failures: Vec<FailureZnode>,
    /// The znodes with which `quorate drain` tells instances to give up the jobs in a subtree.
    pub(super) drain_markers: Vec<Path>,
    /// The number of znodes that were scanned.
    pub(super) znodes: u64,
    /// The znodes whose subtrees an ACL hides.
    pub(super) hidden: Hidden,
}

/// The znodes that a scan may not read.
#[derive(Clone, Default)]
pub(crate) struct Hidden {
    pub(crate) count: u64,
    /// The first of them.
    pub(crate) example: Option<Path>,
}

impl Hidden {
    fn add(&mut self, path: Path) {
        self.count += 1;
        self.example.get_or_insert(path);
    }
}

impl Index {
    pub(super) fn new(failed_checksums: BTreeSet<u32>) -> Self {
        Self {
            claims: BTreeMap::new(),
            candidates: BTreeSet::new(),
            failed_checksums,
            failed: Vec::new(),
            failures: Vec::new(),
            znodes: 0,
            drain_markers: Vec::new(),
            hidden: Hidden::default(),
        }
    }

    /// Adds the subtrees at `roots`, which must not overlap.
    pub(super) fn scan(&mut self, client: &Client, roots: &[Path]) -> Result<(), Error> {
        let roots = BTreeSet::from_iter(roots);
        for roots in Vec::from_iter(roots).chunks(IN_FLIGHT_MAX) {
            // A scan returns only descendants, so the root's own stat takes another request.
            let stats = send_all(roots, |root| client.exists(root, Consistency::Linearizable));
            let scans = send_all(roots, |&root| {
                let list = List::of(root.clone()).recursive().with_stat();
                client.scan(list, Consistency::Linearizable)
            });
            for ((root, stat), scan) in roots.iter().zip(stats).zip(scans) {
                match stat.and_then(|stat| Ok((stat, scan?))) {
                    Ok((stat, mut scan)) => self.add_subtree(root, stat, scan.blocking())?,
                    Err(error) if matches!(error.op(), Some(OpError::NoNode { .. })) => {}
                    Err(error) if is_hidden(&error) => self.hidden.add((*root).clone()),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    fn add_subtree(
        &mut self,
        root: &Path,
        stat: Option<Stat>,
        scan: impl Iterator<Item = Result<Child, Error>>,
    ) -> Result<(), Error> {
        // The size of the data of each ancestor of the current znode.
        let mut sizes = vec![stat.map_or(0, |stat| stat.data_length)];
        self.note_if_failed(root);
        if let Some(stat) = &stat {
            self.failures.extend(FailureZnode::new(root, stat));
            self.note_if_drain_marker(root);
        }
        for child in scan {
            let child = child?;
            self.znodes += 1;
            // The scan is depth first, and a name is the path relative to the root.
            sizes.truncate(child.name.split('/').count());
            let parent_bytes = sizes.last().copied().unwrap_or(0);
            sizes.push(child.stat.map_or(0, |stat| stat.data_length));
            let path = child.path(root)?;
            self.note_if_drain_marker(&path);
            match child.stat {
                Some(stat) => self.add(path, &stat, parent_bytes),
                None => self.hidden.add(path),
            }
        }
        Ok(())
    }

    /// Classifies one znode. `parent_bytes` is the size of its parent's data.
    fn add(&mut self, path: Path, stat: &Stat, parent_bytes: u64) {
        self.note_if_failed(&path);
        let name = path.name();
        let parent = || path.parent().expect("a child has a parent");
        // A *part* is a child that recipes create under a fixed name, such as `owners`. The parent
        // is a candidate if the parent's data has the size of a recipe's description.
        if Part::parse(name).is_some() && DESCRIPTION_BYTES.contains(&parent_bytes) {
            self.candidates.insert(parent());
        }
        self.failures.extend(FailureZnode::new(&path, stat));
        let is_ephemeral = stat.owner.is_some();
        // This tests for the name of a claim in the queue of a lock or an election.
        let is_contender = Contender::parse(name).is_some();
        // A semaphore permit of kazoo is named by a UUID, and its parent's data is the limit. An
        // eviction may have replaced the permit with a *placeholder*: a znode with another name,
        // which keeps the next holder out until the lease of the evicted one has ended.
        let is_kazoo_semaphore_permit = is_ephemeral
            && !is_contender
            && KAZOO_LIMIT_BYTES.contains(&parent_bytes)
            && (is_placeholder(&path, stat) || is_uuid(name));
        if is_kazoo_semaphore_permit {
            self.candidates.insert(parent());
        }
        // The ephemeral children of a part are claims.
        let is_in_part = is_ephemeral && Part::parse(parent().name()).is_some();
        if is_contender || is_kazoo_semaphore_permit || is_in_part {
            self.claims.entry(parent()).or_default().push(Claim::new(path.clone(), stat));
        }
    }

    fn note_if_failed(&mut self, path: &Path) {
        let checksums = &self.failed_checksums;
        if !checksums.is_empty() && checksums.contains(&RecentFailure::checksum_of(path)) {
            self.failed.push(path.clone());
        }
    }

    fn note_if_drain_marker(&mut self, path: &Path) {
        if path.name().starts_with(SCOPED_MARKER_PREFIX) {
            self.drain_markers.push(path.clone());
        }
    }

    /// Takes the possible claims below `parent`.
    pub(super) fn take(&mut self, parent: &Path) -> Vec<Claim> {
        self.claims.remove(parent).unwrap_or_default()
    }
}

/// Returns the znodes that `list` selects, or `None` if an ACL hides their parent. A missing parent
/// has no children.
pub(super) fn children(
    client: &Client,
    list: List,
    consistency: Consistency,
) -> Result<Option<Vec<Child>>, Error> {
    match client.scan(list, consistency).wait() {
        Err(error) if is_denied(&error) => Ok(None),
        scan => scan?.blocking().collect::<Result<_, _>>().map(Some),
    }
}

pub(super) fn is_denied(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::NoAuth { .. }))
}

/// Returns whether a read has failed because the znode is missing, or an ACL hides it.
pub(super) fn is_hidden(error: &Error) -> bool {
    matches!(error.op(), Some(OpError::NoNode { .. } | OpError::NoAuth { .. }))
}

/// Returns the sibling in which the waiters of a kazoo semaphore at `path` queue, or `path` itself
/// if it can have no such sibling.
pub(super) fn kazoo_mutex(path: &Path) -> Path {
    if path.is_root() {
        return path.clone();
    }
    Path::new(&format!("{path}-__lock__")).unwrap_or_else(|_| path.clone())
}

/// Returns the paths that have no ancestor among `paths`.
pub(super) fn outermost(paths: impl Iterator<Item = Path>) -> Vec<Path> {
    let all: BTreeSet<Path> = paths.collect();
    let is_nested = |path: &Path| {
        std::iter::successors(path.parent(), Path::parent).any(|ancestor| all.contains(&ancestor))
    };
    all.iter().filter(|path| !is_nested(path)).cloned().collect()
}

/// Returns whether the znode may be a claim of a running job, judged by its name and stat alone.
pub(crate) fn may_be_claim(path: &Path, stat: &Stat) -> bool {
    let is_in_part = path.parent().is_some_and(|parent| Part::parse(parent.name()).is_some());
    let is_named = Contender::parse(path.name()).is_some() || is_uuid(path.name());
    stat.owner.is_some() && (is_named || is_in_part || is_placeholder(path, stat))
}

/// Returns whether `name` starts with a UUID in hexadecimal, without hyphens.
fn is_uuid(name: &str) -> bool {
    name.as_bytes().get(..32).is_some_and(|start| start.iter().all(u8::is_ascii_hexdigit))
}

/// The most requests in flight. Each scan among them may keep a snapshot on the member.
const IN_FLIGHT_MAX: usize = 16;
/// The sizes of the data with which a recipe names its kind, such as `quorate:schedule`, which is
/// the shortest. Semaphores and barriers append their size, and the upper end leaves room for that.
const DESCRIPTION_BYTES: std::ops::RangeInclusive<u64> = 16..=32;
/// The sizes of a `u32` in decimal.
const KAZOO_LIMIT_BYTES: std::ops::RangeInclusive<u64> = 1..=10;
