//! The places of the markers that drain an instance, and the jobs for which each one counts
//! (docs/design/operating.md, "The authority for a drain").
//!
//! To *contend* for a job is to create a znode below its path.

use super::{drain_marker, drain_markers};
use crate::{
    base::{
        op::{Acl, Grant, Principal, Rights},
        path::{Path, PathError},
    },
    client::{Client, Completion},
    core::request::Consistency,
};

/// The jobs to which a marker applies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DrainScope {
    /// The jobs whose ACLs let every client contend for them. The marker is below
    /// `/quorate/drained`.
    Open,
    /// The jobs at and below this znode, if [its ACL allows that](Self::has_authority). The marker
    /// is a child of the znode, so that the same ACL decides who creates and deletes the marker.
    Subtree(Path),
}

impl DrainScope {
    /// Returns the scopes in which an instance looks for a marker for `job`, widest first.
    pub fn all_for(job: &Path) -> Vec<Self> {
        // `upward` starts with the job itself, which is added last whatever its depth.
        let ancestors: Vec<&str> = job.upward().skip(1).collect();
        let mut scopes = vec![Self::Open];
        for ancestor in ancestors.into_iter().rev().take(ANCESTORS_MAX) {
            scopes.push(Self::Subtree(Path::new(ancestor).expect("an ancestor is a valid path")));
        }
        scopes.push(Self::Subtree(job.clone()));
        scopes
    }

    /// Returns the scope of the marker at `path` and the name that it drains, if it is a marker.
    pub fn parse_marker(path: &Path) -> Option<(Self, &str)> {
        if path.parent_str() == Some(drain_markers().as_str()) {
            return Some((Self::Open, path.name()));
        }
        let name = path.name().strip_prefix(SCOPED_MARKER_PREFIX)?.strip_suffix(MARKER_SUFFIX)?;
        Some((Self::Subtree(path.parent()?), name))
    }

    /// Returns the znode that drains the instances with this name.
    ///
    /// # Errors
    ///
    /// Fails if no instance can have this name, or the path is too long.
    pub fn marker(&self, name: &str) -> Result<Path, PathError> {
        match self {
            Self::Open => drain_marker(name),
            Self::Subtree(path) => {
                path.join(&format!("{SCOPED_MARKER_PREFIX}{name}{MARKER_SUFFIX}"))
            }
        }
    }

    /// Returns the znode whose ACL decides who can place a marker. Returns `None` for `Open`, whose
    /// marker is assumed to be open to every client: no ACL below `/quorate` is trusted, because
    /// that subtree starts out open to all.
    pub fn znode(&self) -> Option<&Path> {
        match self {
            Self::Open => None,
            Self::Subtree(path) => Some(path),
        }
    }

    /// Returns whether a marker counts for a job with the ACL `job`: everyone who can place or
    /// remove it must be able to contend for the job. A client that can only remove markers needs
    /// only the permission to delete the job's claims. `scope` is the ACL of the scope's
    /// [znode](Self::znode).
    pub fn has_authority(scope: Option<&Acl>, job: &Acl) -> bool {
        match scope {
            Some(scope) => scope.grants().iter().all(|grant| is_within_job_rights(grant, job)),
            // Anyone may be able to place this marker.
            None => may_contend(&Principal::World, job),
        }
    }

    /// Returns whether all contenders of a job with the ACL `job` may read the ACL `scope`, without
    /// which they cannot check the authority of a marker.
    pub fn is_readable(scope: &Acl, job: &Acl) -> bool {
        // The permission to create is what a contender needs.
        let mut contenders =
            job.grants().iter().filter(|grant| grant.rights.contains(Rights::CREATE));
        contenders.all(|grant| rights_of(&grant.principal, scope).contains(Rights::READ))
    }
}

/// Reads the ACL of `path`, or the one that it would inherit if it were created now. The znode of
/// an election exists only while it has candidates.
pub fn acl_in_force(client: &Client, path: &Path) -> Completion<Acl> {
    let handle = client.clone();
    let mut path = path.clone();
    client.run_cancellable(async move {
        loop {
            match (handle.get_acl(&path, Consistency::Local).await, path.parent()) {
                (Err(error), Some(parent)) if error.is_no_node() => path = parent,
                (result, _) => return result.map(|(acl, _)| acl),
            }
        }
    })
}

/// Returns whether a client that matches `principal` may contend for a job with the ACL `job`, or
/// may give itself that permission.
fn may_contend(principal: &Principal, job: &Acl) -> bool {
    let rights = rights_of(principal, job);
    rights.contains(Rights::CREATE) || rights.contains(Rights::ADMIN)
}

/// Returns whether `grant`, an entry in the ACL of a marker's parent, gives its clients no power
/// over a job that the job's own ACL `job` denies them.
fn is_within_job_rights(grant: &Grant, job: &Acl) -> bool {
    if may_contend(&grant.principal, job) {
        return true;
    }
    // Otherwise, each permission in the grant that can place or remove a marker must also be in the
    // job's ACL. For example, a grant that allows only deletions passes if its clients can also
    // delete the job's claims.
    let job_rights = rights_of(&grant.principal, job);
    let marker_rights = [Rights::CREATE, Rights::DELETE, Rights::ADMIN];
    marker_rights.iter().all(|right| !grant.rights.contains(*right) || job_rights.contains(*right))
}

/// Returns the permissions that `acl` gives to every client that matches `principal`.
fn rights_of(principal: &Principal, acl: &Acl) -> Rights {
    let mut rights = Rights::NONE;
    for grant in acl.grants() {
        let applies = match (&grant.principal, principal) {
            (Principal::World, _) => true,
            // The password hashes are masked for most readers of an ACL, so only the names can be
            // compared.
            (Principal::Digest(granted), Principal::Digest(own)) => granted.user() == own.user(),
            (granted, own) => granted == own,
        };
        if applies {
            rights = rights | grant.rights;
        }
    }
    rights
}

/// The start of the name of a marker whose scope is its parent's subtree.
pub const SCOPED_MARKER_PREFIX: &str = "quorate-drained-";
/// The end of such a name. The name of a contender ends with its sequence number, so without this,
/// the marker of an instance whose name ends with digits could be taken for one.
const MARKER_SUFFIX: &str = ".marker";
/// The most ancestors of a job, from the root down, that can be a scope. Each costs a watch on its
/// marker.
const ANCESTORS_MAX: usize = 6;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::op::DigestId, core::recipes::layout::sequence};

    /// Parses entries such as `ann:rc`. The user `*` is everyone. The letters stand for read,
    /// write, create, delete and admin, in the order of their bits.
    fn acl(text: &str) -> Acl {
        let grant = |entry: &str| {
            let (user, letters) = entry.split_once(':').unwrap();
            let principal = match user {
                "*" => Principal::World,
                _ => Principal::Digest(DigestId::new(user, "x").unwrap()),
            };
            let bits = letters.chars().map(|letter| 1u8 << "rwcda".find(letter).unwrap());
            Grant { principal, rights: Rights::from_bits(bits.sum()).unwrap() }
        };
        Acl::new(text.split(' ').map(grant)).unwrap()
    }

    #[test]
    fn a_marker_counts_only_if_all_who_can_change_it_may_change_the_job() {
        // The columns are the ACL of the scope's znode (`None` for `DrainScope::Open`), the ACL of
        // the job, and whether the marker counts.
        for (scope, job, expected) in [
            (None, "*:rwcda", true),
            (None, "*:rc", true),
            (None, "*:r ann:rwcd", false),
            (Some("*:r"), "ann:rwcd", true),
            (Some("*:rw"), "ann:rwcd", true),
            (Some("ann:rwcd bob:r"), "ann:rwcd", true),
            (Some("ann:rwcd bob:d"), "ann:rwcd bob:d", true),
            (Some("ann:rwcd bob:d"), "ann:rwcd bob:c", true),
            (Some("ann:rwcd bob:c"), "*:rwcda", true),
            (Some("ann:rwcd bob:c"), "ann:rwcd bob:a", true),
            (Some("*:rwcda"), "ann:rwcd", false),
            (Some("ann:rwcd bob:c"), "ann:rwcd bob:r", false),
            (Some("ann:rwcd bob:d"), "ann:rwcd", false),
            (Some("ann:rwcd bob:a"), "ann:rwcd", false),
        ] {
            let found = DrainScope::has_authority(scope.map(acl).as_ref(), &acl(job));
            assert_eq!(found, expected, "{scope:?} for {job}");
        }
        assert!(DrainScope::is_readable(&acl("ann:r"), &acl("ann:rwcd bob:r")));
        assert!(!DrainScope::is_readable(&acl("bob:r"), &acl("ann:rwcd bob:r")));
    }

    #[test]
    fn the_markers_of_a_job_are_bounded_and_are_not_contenders() {
        // The name of this instance looks like that of a contender.
        let name = "web-lock-0000000001";
        let scopes = DrainScope::all_for(&"/a/job".parse().unwrap());
        let markers: Vec<Path> = scopes.iter().map(|scope| scope.marker(name).unwrap()).collect();
        let parents: Vec<&str> = markers.iter().filter_map(Path::parent_str).collect();
        assert_eq!(parents, ["/quorate/drained", "/", "/a", "/a/job"]);
        for (scope, marker) in scopes.into_iter().zip(&markers) {
            assert_eq!(DrainScope::parse_marker(marker), Some((scope, name)));
        }
        assert_eq!(sequence(markers[3].name()), None);

        let deep: Path = "/a".repeat(100).parse().unwrap();
        let scopes = DrainScope::all_for(&deep);
        // The two further scopes are `Open` and the job itself.
        assert_eq!(scopes.len(), ANCESTORS_MAX + 2);
        assert_eq!(scopes.last(), Some(&DrainScope::Subtree(deep)));
    }
}
