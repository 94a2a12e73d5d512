//! Turns a follower's snapshots and changes into updates of a copy, in which no znode that an ACL
//! hides looks deleted (docs/design/service.md, "Znodes that a snapshot lacks").
//!
//! A znode that the copy has and a new snapshot lacks is deleted if the snapshot has all children
//! of its ancestors. Without ACLs, that settles every case. Otherwise the copy is behind until a
//! read has found the znode absent or unreadable. Any client may make that read, so the answer
//! reveals nothing new, and no member has to name a hidden znode. A hidden znode keeps its last
//! value. No member reports its deletion to the new watch, so the reader repeats the reads, 256 of
//! them every 5 s.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
    sync::Arc,
};

use foldhash::fast::FixedState;

use crate::{
    base::{id::Zxid, op::Content, path::Path},
    client::{
        Client, Completion, Error,
        state::{
            followed::{Finding, FollowedCell, Scope},
            snapshot::Snapshot,
        },
    },
    core::request::Consistency,
    service::{
        RETRY_DELAY,
        hidden::{WAITER_CHECK_INTERVAL, is_denied},
    },
};

/// The state of one copy's reader: the znodes that the copy keeps although its last snapshot lacks
/// them.
#[derive(Debug, Default)]
pub(in crate::service) struct Reader {
    /// Those that may be deleted or hidden.
    unchecked: BTreeSet<Path>,
    /// Those that a read has found to exist.
    hidden: BTreeSet<Path>,
    /// The task that reads both, and the version of the cell at which it has started.
    check: Option<(Completion<()>, u64)>,
}

/// The steps that bring a copy up to date.
pub(in crate::service) struct Update<T> {
    /// Replaces the copy.
    pub(in crate::service) snapshot: Option<BTreeMap<Path, T>>,
    /// To be applied after the snapshot, in order.
    pub(in crate::service) changes: Vec<(Path, Option<T>)>,
    /// The znodes of the copy that have turned out to be hidden.
    pub(in crate::service) newly_hidden: Vec<Path>,
    pub(in crate::service) zxid: Zxid,
    pub(in crate::service) version: u64,
}

impl Reader {
    /// Takes the unread changes of `cell` for `copy`, which has the part of each znode that `keep`
    /// returns.
    pub(in crate::service) fn read<T: Clone>(
        &mut self,
        (cell, client): (&Arc<FollowedCell>, &Client),
        copy: &BTreeMap<Path, T>,
        keep: fn(Content) -> T,
    ) -> Update<T> {
        let (taken, version) = cell.take();
        let snapshot = taken.snapshot.map(|snapshot| self.load(cell, snapshot, copy, keep));
        let mut changes = Vec::with_capacity(taken.changes.len());
        for (path, content) in taken.changes {
            self.forget(&path);
            changes.push((path, content.map(|content| keep(Arc::unwrap_or_clone(content)))));
        }

        let mut newly_hidden = Vec::new();
        for finding in taken.findings {
            if self.check.as_ref().is_none_or(|(_, started_at)| *started_at != finding.version) {
                continue;
            }
            for path in finding.deleted {
                // A change of the same path is newer than the snapshot, and may be than the read.
                if self.forget(&path) {
                    changes.push((path, None));
                }
            }
            newly_hidden.extend(self.unchecked.difference(&self.hidden).cloned());
            self.hidden.append(&mut self.unchecked);
        }

        if self.unchecked.is_empty() && self.hidden.is_empty() {
            self.check = None;
        } else if self.check.is_none() {
            let paths = self.unchecked.iter().cloned().collect();
            let task = report_deletions(client.clone(), Arc::clone(cell), paths, version);
            self.check = Some((client.run_cancellable(task), version));
        }
        Update { snapshot, changes, newly_hidden, zxid: taken.zxid, version }
    }

    /// Returns whether the copy may have znodes that were deleted before its last snapshot.
    pub(in crate::service) fn is_checking(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// Returns the reason why the copy at `path` may differ from the tree, if it keeps znodes.
    pub(in crate::service) fn error(&self, path: &Path) -> Option<Error> {
        if self.is_checking() {
            return Some(Error::Behind { path: path.clone() });
        }
        let paths = Vec::from_iter(self.hidden.iter().cloned());
        (!paths.is_empty()).then_some(Error::Hidden { paths })
    }

    /// Returns the znodes of `snapshot`, and those of `copy` that it may lack because of an ACL.
    fn load<T: Clone>(
        &mut self,
        cell: &FollowedCell,
        snapshot: Snapshot,
        copy: &BTreeMap<Path, T>,
        keep: fn(Content) -> T,
    ) -> BTreeMap<Path, T> {
        // The host keeps a hidden single value, and a recipe decides itself what an absence means.
        let keeps_hidden = cell.is_of_application && cell.scope != Scope::Value && !copy.is_empty();
        let mut gaps = Gaps::new(snapshot.may_hide_root.then_some(&cell.path));
        let znodes = snapshot.into_znodes().inspect(|(path, content)| {
            if keeps_hidden {
                gaps.add(path, content.stat.children);
            }
        });
        let znodes = znodes.filter(|(path, content)| cell.includes(path, &content.stat));
        let mut znodes: BTreeMap<Path, T> =
            znodes.map(|(path, content)| (path, keep(content))).collect();

        self.check = None;
        self.unchecked.clear();
        if keeps_hidden && !gaps.is_empty() {
            for (path, znode) in copy {
                if !znodes.contains_key(path) && gaps.may_contain(path) {
                    znodes.insert(path.clone(), znode.clone());
                    self.unchecked.insert(path.clone());
                }
            }
        }
        self.hidden.retain(|path| self.unchecked.contains(path));
        znodes
    }

    /// Stops keeping the znode at `path`, and returns whether it was kept.
    fn forget(&mut self, path: &Path) -> bool {
        self.unchecked.remove(path) | self.hidden.remove(path)
    }
}

/// The places at which a snapshot lacks znodes that exist. A znode whose children are all in the
/// snapshot has no hidden one, so a reload usually needs no reads.
struct Gaps<'a> {
    /// The followed path, unless the snapshot has it or it is known to be absent.
    missing_root: Option<&'a Path>,
    /// The znodes of which the snapshot lacks children, each with their number.
    parents: HashMap<Path, u64, FixedState>,
}

impl<'a> Gaps<'a> {
    fn new(missing_root: Option<&'a Path>) -> Self {
        Self { missing_root, parents: HashMap::default() }
    }

    /// Records a znode of the snapshot, after its ancestors.
    fn add(&mut self, path: &Path, children: u64) {
        self.missing_root.take_if(|root| *root == path);
        if children > 0 {
            self.parents.insert(path.clone(), children);
        }
        let Some(parent) = path.parent_str() else { return };
        match self.parents.get_mut(parent) {
            Some(1) => drop(self.parents.remove(parent)),
            Some(missing) => *missing -= 1,
            None => {}
        }
    }

    fn is_empty(&self) -> bool {
        self.missing_root.is_none() && self.parents.is_empty()
    }

    fn may_contain(&self, path: &Path) -> bool {
        self.missing_root.is_some() || path.upward().any(|above| self.parents.contains_key(above))
    }
}

/// Reads all `paths`, and tells `cell` which of them were deleted. Then keeps reading the others,
/// because no member reports the deletion of a znode that was hidden before the watch began.
async fn report_deletions(
    client: Client,
    cell: Arc<FollowedCell>,
    mut paths: Vec<Path>,
    version: u64,
) -> Result<(), Error> {
    let mut deleted = BTreeSet::new();
    for part in paths.chunks(READS_MAX) {
        find_deleted(&client, &cell, part, &mut deleted).await?;
    }
    paths.retain(|path| !deleted.contains(path));
    cell.add_finding(Finding { version, deleted: deleted.into_iter().collect() });

    while !paths.is_empty() {
        for part in mem::take(&mut paths).chunks(READS_MAX) {
            client.sleep(WAITER_CHECK_INTERVAL).await;
            let mut deleted = BTreeSet::new();
            find_deleted(&client, &cell, part, &mut deleted).await?;
            paths.extend(part.iter().filter(|path| !deleted.contains(*path)).cloned());
            if !deleted.is_empty() {
                cell.add_finding(Finding { version, deleted: deleted.into_iter().collect() });
            }
        }
    }
    Ok(())
}

/// Adds those of `paths` to `deleted` that have no znode in the scope of `cell`.
async fn find_deleted(
    client: &Client,
    cell: &FollowedCell,
    paths: &[Path],
    deleted: &mut BTreeSet<Path>,
) -> Result<(), Error> {
    let read = |path: &Path| client.exists(path, Consistency::Linearizable);
    let mut reads = Vec::new();
    for path in paths {
        // The descendants of a deleted znode need no reads of their own.
        if path.parent_str().is_some_and(|parent| deleted.contains(parent)) {
            deleted.insert(path.clone());
        } else {
            reads.push((path, read(path)));
        }
    }
    for (path, mut pending) in reads {
        let exists = loop {
            match pending.await {
                Ok(stat) => break stat.is_some_and(|stat| cell.includes(path, &stat)),
                Err(error) if is_denied(&error) => break true,
                Err(error) if client.is_stopped() => return Err(error),
                Err(_) => client.sleep(RETRY_DELAY).await,
            }
            pending = read(path);
        };
        if !exists {
            deleted.insert(path.clone());
        }
    }
    Ok(())
}

/// The most reads of one copy in flight, and the most hidden znodes that one interval checks.
const READS_MAX: usize = 256;
