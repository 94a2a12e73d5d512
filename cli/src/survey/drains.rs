//! The markers of drains, and the jobs for which they count (docs/design/operating.md, "The
//! authority for a drain").

use std::collections::{BTreeMap, BTreeSet};

use quorate::{
    Client, Consistency, Error, Path,
    internal::operating::{DrainScope, SCOPED_MARKER_PREFIX, acl_in_force, drain_markers},
    tree::{Acl, List},
};

use super::{Instances, Job, index};
use crate::{format, print};

/// A znode that drains the instances with one name.
pub(crate) struct Marker {
    pub(crate) name: String,
    pub(crate) scope: DrainScope,
    pub(crate) path: Path,
    /// The number of jobs in its scope that the instance still runs, because the marker has no
    /// authority over them.
    ignoring_jobs: usize,
}

/// A cache of the ACLs in force: a znode's own, or the one that a missing znode would inherit. An
/// ACL that this client may not read is `None`.
pub(crate) struct Acls<'a> {
    client: &'a Client,
    known: BTreeMap<Path, Option<Acl>>,
}

impl Marker {
    /// Returns its name with its scope. The result is safe on a terminal.
    pub(crate) fn label(&self) -> String {
        let mut label = print::line(&self.name);
        if let Some(path) = self.scope.znode().filter(|path| !path.is_root()) {
            label += &format!(" in {}", print::line(path.as_str()));
        }
        if self.ignoring_jobs > 0 {
            let jobs = format::count(self.ignoring_jobs, "job");
            label += &format!(" (except for {jobs} that ACLs protect)");
        }
        label
    }
}

impl<'a> Acls<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self { client, known: BTreeMap::new() }
    }

    /// Returns whether the instances of `job` obey a marker with this scope, as far as the ACLs
    /// that this client may read show that. The marker must have authority, and the instances must
    /// be able to read the scope's ACL to check that.
    pub(crate) fn is_obeyed(&mut self, scope: &DrainScope, job: &Path) -> Result<bool, Error> {
        let Some(job) = self.of(job)? else { return Ok(false) };
        // The scope of `/quorate/drained` has no ACL of its own: any client may be its author.
        let Some(znode) = scope.znode() else { return Ok(DrainScope::has_authority(None, &job)) };
        let Some(scope) = self.of(znode)? else { return Ok(false) };
        Ok(DrainScope::has_authority(Some(&scope), &job) && DrainScope::is_readable(&scope, &job))
    }

    fn of(&mut self, path: &Path) -> Result<Option<Acl>, Error> {
        if let Some(acl) = self.known.get(path) {
            return Ok(acl.clone());
        }
        let acl = match acl_in_force(self.client, path).wait() {
            Err(error) if index::is_denied(&error) => None,
            acl => Some(acl?),
        };
        self.known.insert(path.clone(), acl.clone());
        Ok(acl)
    }
}

/// Returns the markers that a scan of `root` has `found`, and those for wider scopes, by name.
pub(super) fn read(client: &Client, root: &Path, found: &[Path]) -> Result<Vec<Marker>, Error> {
    let mut paths = BTreeSet::from_iter(found.iter().cloned());
    // These are the scopes that cover `root`. In a subtree, a marker's name has a fixed prefix.
    for scope in DrainScope::all_for(root) {
        let (parent, prefix) = match scope {
            DrainScope::Open => (drain_markers(), ""),
            // `found` already has the markers of this scope.
            DrainScope::Subtree(path) if path == *root => continue,
            DrainScope::Subtree(path) => (path, SCOPED_MARKER_PREFIX),
        };
        let list = List::of(parent.clone()).prefix(prefix);
        for child in index::children(client, list, Consistency::Linearizable)?.unwrap_or_default() {
            paths.insert(child.path(&parent)?);
        }
    }
    let marker = |path: &Path| {
        let (scope, name) = DrainScope::parse_marker(path)?;
        Some(Marker { name: name.to_owned(), scope, path: path.clone(), ignoring_jobs: 0 })
    };
    let mut markers: Vec<Marker> = paths.iter().filter_map(marker).collect();
    markers.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(markers)
}

/// Fills `Job::drained` with the names of the instances that are drained of each job. `markers`
/// must be sorted by name.
pub(super) fn apply(
    client: &Client,
    markers: &mut [Marker],
    jobs: &mut [Job],
    instances: &Instances,
) -> Result<(), Error> {
    debug_assert!(markers.is_sorted_by(|one, other| one.name <= other.name));
    if markers.is_empty() {
        return Ok(());
    }
    let mut acls = Acls::new(client);
    for job in jobs {
        let scopes = DrainScope::all_for(&job.path);
        let reports = job.claims().filter_map(|claim| instances.report_of(claim));
        for name in BTreeSet::from_iter(reports.map(|report| &report.name)) {
            let first = markers.partition_point(|marker| marker.name < *name);
            let of_name = markers[first..].iter_mut().take_while(|marker| marker.name == *name);
            let mut in_scope: Vec<_> =
                of_name.filter(|marker| scopes.contains(&marker.scope)).collect();
            let mut is_drained = false;
            for marker in &in_scope {
                // A drain does not move a lock, a semaphore or a barrier. For those jobs, `drained`
                // is only displayed, and is not worth a request for the ACL.
                is_drained |= !job.can_move() || acls.is_obeyed(&marker.scope, &job.path)?;
            }
            if is_drained {
                job.drained.insert(name.clone());
            } else {
                for marker in &mut in_scope {
                    marker.ignoring_jobs += 1;
                }
            }
        }
    }
    Ok(())
}
